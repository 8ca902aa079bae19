//! The request handlers of the transaction coordinator, one file per API.

mod add_offsets_to_txn;
mod add_partitions_to_txn;
mod describe_transactions;
mod end_txn;
mod init_producer_id;
mod list_transactions;

pub use list_transactions::{TransactionFilter, TransactionStateName};

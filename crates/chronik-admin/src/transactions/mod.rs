//! Transactions: their state at the coordinators, the producers of partitions, and hanging transactions (KIP-664).

mod coordinators;
mod hanging;
mod producers;

pub use coordinators::{
    Transaction, TransactionPartitions, describe_transaction, list_transactions, terminate_transaction,
    validate_termination,
};
pub use hanging::{abort_transaction, commit_transaction, find_hanging, owning_transaction, validate_abort};
pub(crate) use producers::leader;
pub use producers::{ActiveProducer, describe_producers};

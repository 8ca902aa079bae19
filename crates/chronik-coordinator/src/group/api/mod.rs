//! The request handlers of the group coordinator, one file per API.

mod consumer_group_describe;
mod consumer_group_heartbeat;
mod delete_groups;
mod describe_groups;
mod heartbeat;
mod join_group;
mod leave_group;
mod list_groups;
mod offset_commit;
mod offset_copy;
mod offset_delete;
mod offset_expiry;
mod offset_fetch;
mod share_group_describe;
mod share_group_heartbeat;
mod share_group_offsets;
mod streams_group_describe;
mod streams_group_heartbeat;
mod sync_group;
mod txn_offset_commit;
mod undeletion;

pub use offset_copy::CopiedOffset;
pub use offset_fetch::{offset_fetch_error, offset_fetch_groups, offset_fetch_response};

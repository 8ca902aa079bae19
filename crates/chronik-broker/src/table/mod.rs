//! Iceberg tables.
#![allow(warnings, clippy::all, clippy::pedantic, reason = "skeleton")]
mod publish;
mod status;
pub use publish::{PublishDone, Publisher};
pub use status::{TableState, TableStatus};

/// `Broker::tables`. Its task will be `Task::Tables`. `RemoteConfig` will get `table_memory_bytes: u64`, and
/// `reader_url: Option<String>` (default: the store's location).
pub struct Tables;
impl Tables {
    /// The tables that this node writes, by id.
    pub fn statuses(&self) -> Vec<TableStatus> {
        todo!()
    }
    /// Where a table is stored, if this node has a bucket.
    pub fn place(&self, id: chronik_types::TopicId) -> Option<chronik_table::Place> {
        todo!()
    }
    /// Call it once, before the node's tasks run.
    pub fn set_publisher(&self, publisher: std::sync::Arc<dyn Publisher>) {
        todo!()
    }
    pub fn set_pool(&self, pool: chronik_executor::Pool) {
        todo!()
    }
}

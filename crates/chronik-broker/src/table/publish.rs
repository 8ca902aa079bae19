//! Publishes the versions of tables to another catalog.

/// Called once, on any thread. An error is one line with the cause and the remedy, and has no secret.
pub type PublishDone = Box<dyn FnOnce(Result<(), String>) + Send>;

/// The client of `iceberg.catalog.url`. It gets at most four calls at once, and one for each table.
pub trait Publisher: Send + Sync {
    /// Makes one attempt to point the table `name` to a metadata file. It never blocks, and ends within a deadline.
    fn publish(&self, name: &str, metadata_url: &str, done: PublishDone);
}

//! The background threads: one per task of the node, the sync pool, the log cleaner's, and the metadata log's.

mod audit;
mod cleaner;
mod directory_watch;
mod disk_health;
pub(crate) mod initial_topics;
mod job_pool;
mod kerberos;
mod metadata;
mod passwords;
mod sync_pool;
mod token_keys;
mod worker;

pub(crate) use audit::AuditWriter;
pub use cleaner::start_cleaner;
pub(crate) use directory_watch::start_directory_watch;
pub(crate) use disk_health::{DiskWatch, monitor_disk, start_disk_watch};
pub(crate) use job_pool::JobPool;
pub(crate) use kerberos::{check_kerberos, start_kerberos};
pub use metadata::{MetadataThread, start_metadata};
pub(crate) use passwords::start_passwords;
pub(crate) use sync_pool::start_sync_pool;
pub(crate) use token_keys::{read_keys, start_token_keys};
pub use worker::{BackgroundTask, OnFailure, OnPanic, Waker, Worker};

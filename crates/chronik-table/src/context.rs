//! What a table's writer gets from its node.

use std::io;
use std::sync::Arc;

use chronik_disk::DiskFile;
use chronik_executor::Executor;
use chronik_metadata::{RemoteHead, TABLE_TYPES_FORMAT};
use chronik_remote::{Reader, Store};
use chronik_schema::{Schema, SchemaId};
use chronik_types::{Now, TopicId};
use futures_util::future::BoxFuture;

use crate::config::Config;

/// The prefix of all tables.
pub const TABLES: &str = "iceberg/";

/// Where a table is stored. The names of its files are relative to this.
#[derive(Clone, Debug)]
pub struct Place {
    /// The bucket.
    pub store: Store,
    /// The id that the topic had when the table was created.
    pub id: TopicId,
    /// The table's absolute URL for readers, without a trailing slash.
    pub location: String,
}

impl Place {
    /// The place of a table in the bucket that readers know as `bucket_url`.
    pub fn new(store: Store, bucket_url: &str, id: TopicId) -> Self {
        Self { store, id, location: format!("{}/{TABLES}{:032x}", bucket_url.trim_end_matches('/'), id.0) }
    }

    /// The key of a file or a directory.
    pub fn key(&self, name: &str) -> String {
        format!("{TABLES}{:032x}/{name}", self.id.0)
    }

    /// The absolute URL of a file.
    pub fn url(&self, name: &str) -> String {
        format!("{}/{name}", self.location)
    }
}

/// A topic, as one metadata image has it.
#[derive(Clone, Debug)]
pub struct Topic {
    /// Its current id.
    pub id: TopicId,
    /// Its current name.
    pub name: Arc<str>,
    /// The generation of the bucket.
    pub generation: u64,
    /// The cluster's data format.
    pub data_format: u32,
    /// The configs of its table.
    pub config: Config,
    /// The head of each partition, which is empty if it has none.
    pub heads: Vec<Arc<RemoteHead>>,
}

impl Topic {
    /// Whether the data format lets a table store what earlier releases do not know.
    pub(crate) fn allows_new_properties(&self) -> bool {
        TABLE_TYPES_FORMAT <= self.data_format
    }
}

/// A part of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// Its key.
    Key,
    /// Its value.
    Value,
}

/// The registry's schemas in a topic's context. An error says why a record has no usable schema.
pub trait Schemas: Send + Sync {
    /// The schema that a record names, or else the latest of the subject `<topic>-key` or `<topic>-value`, and its id.
    /// A newer schema has a higher id.
    fn find(&self, part: Part, id: Option<SchemaId>) -> Result<(i32, Arc<Schema>), String>;
}

/// Borrowed memory. Dropping it returns that.
pub type Loan = Box<dyn Send + Sync>;

/// The node, as one table sees it.
pub trait Host: Send + Sync {
    /// The time.
    fn now(&self) -> Now;

    /// A random number.
    fn random(&self) -> u64;

    /// Fails with the reason during a hold, or if the node should no longer change this table.
    fn may_write(&self) -> Result<(), String>;

    /// The current head of a partition. The objects of earlier heads may be deleted.
    fn head(&self, partition: i32) -> Arc<RemoteHead>;

    /// A new file on the node's disk, which vanishes when it is dropped. Fails if there is no room for this size. It can
    /// wait for the disk.
    fn temporary_file(&self, size_bytes: u64) -> io::Result<Arc<dyn DiskFile>>;

    /// The memory of another step, if no table waits for it.
    fn borrow_memory(&self) -> Option<Loan>;

    /// All schemas that were registered before this call. Fails while the registry is unavailable.
    fn schemas(&self) -> BoxFuture<'static, Result<Arc<dyn Schemas>, String>>;
}

/// The resources of a table's writer.
#[derive(Clone)]
pub struct Context {
    /// The table.
    pub place: Place,
    /// The node.
    pub host: Arc<dyn Host>,
    /// Reads the topic's objects.
    pub reader: Arc<Reader>,
    /// Its pool does all work that takes CPU time, in short jobs, so that other tables get their turn.
    pub executor: Arc<Executor>,
    /// The memory that one step may hold, and each loan adds. Only a single large record or batch exceeds it.
    pub memory_bytes: usize,
    /// The number of the pool's threads.
    pub thread_count: usize,
    /// A commit uses another thread for each backlog of this size. Each thread writes its own files.
    pub thread_backlog_bytes: u64,
}

//! Partition storage: [`Log`] is the log of one partition, and [`LogManager`] owns all logs of a broker.
//!
//! The files use Kafka's formats, byte for byte: segments of v2 batches, their indexes, producer snapshots and leader
//! epoch checkpoints. In addition, each log directory has a Chronik-specific checkpoint and journal, so that a restart
//! needs to scan only recently appended data.
//!
//! | Topic | Modules |
//! |---|---|
//! | Writing | `validate`, `appender`, `producer_state`, `flush` |
//! | Reading | `reader`, `lookup`, `tail_ring`, `txn_index` |
//! | Removing data | `truncate`, `retention`, `cleaner` |
//! | Restarting | `checkpoint`, `journal`, `startup`, `recovery` |
//! | Remote storage | `remote` |
//! | Log directories | `dirs` |
//! | Corruption | `scrub`, `repair` |
//! | Lost files and records | `missing_files`, `gaps`, `set_aside` |
//!
//! This crate does not know which broker leads a partition, and it never reads a clock.

// Settings, errors and counters.
mod config;
mod error;
mod stats;
mod throttle;

// File formats.
mod bytes_io;
mod checkpoint;
mod epoch_file;
mod format;
mod holes;
mod index;
mod io_mutex;
mod journal;
mod kafka_checkpoint;
mod marker;
mod names;
mod partition_metadata;
mod scan;
mod txn_index;

// One log.
mod active_files;
mod append;
mod appender;
mod cleaner;
mod creation;
mod epoch_cache;
mod file_cache;
mod flush;
mod gaps;
mod log;
mod lookup;
mod missing_files;
mod offload;
mod open_transactions;
mod page_cache;
mod producer_state;
mod reader;
mod recovery;
mod remote;
mod repair;
mod retention;
mod scrub;
mod segment;
mod set_aside;
mod synced_topics;
mod tail_ring;
mod topic_id_sync;
mod truncate;
mod validate;
mod visibility;

// Directories, and all logs in them.
mod change_listener;
mod changes;
mod dir;
mod dirs;
mod maintenance;
mod manager;
mod partition_queue;
mod removal;
mod repeated_warning;
mod startup;

pub use append::{
    AppendOrigin, AppendResults, Appended, PendingBatch, ReplicaAppended, TransactionNumber, UNKNOWN_OFFSET,
    VerificationGuard,
};
pub use chronik_config::CleanupPolicy;
pub use cleaner::{Cleaner, CleanerOptions, CleanerWorker, CompactedOffsetDone, OtherReplicas};
pub use config::{DirOptions, LogConfig, ManagerOptions};
pub use dirs::{DirRules, FutureReplica, Impairment, LogDirDescription, LogDirs, MoveError, Mover};
pub use error::{AppendError, LogError, RejectedRecords, SchemaViolations};
pub use flush::{FlushDone, FlushQueue, SyncClass, SyncExecutor, SyncJob, SyncedBatch, TopicIdSyncDone};
pub use format::LogFormat;
pub use gaps::LostTail;
pub use io_mutex::{IoMutex, LockWaiter, set_lock_waiter, wait_for_lock};
pub use log::{EpochEndOffset, Log};
pub use lookup::{OffsetQuery, TimestampAndOffset};
pub use manager::{ConfigSource, LogManager};
pub use names::{
    DIR_IDENTITY, KAFKA_META_PROPERTIES, NEW_DISK, PLACEMENT, is_chronik_file, is_kafka_checkpoint,
};
pub use producer_state::{ProducerSummary, ProducerUser, is_sequence_ahead};
pub use reader::{FETCH_READ_AHEAD_BYTES_MAX, FileRegion, ReadData, ReadRequest, ReadResult, ReadSource};
pub use remote::{CleaningPause, RemoteBounds, SegmentSummary};
pub use repair::Repair;
pub use repeated_warning::{RepeatedWarning, Unlogged};
pub use scrub::{Corruption, ScrubStep, Scrubber, ScrubberOptions};
pub use set_aside::{
    Absence, Dropped, Evidence, SetAsideChunk, SetAsideFile, StrayDir, read_set_aside_batches,
};
pub use startup::StartingLogManager;
pub use stats::{LogCounters, LogStats};
pub use tail_ring::MemoryBudget;
pub use txn_index::AbortedTransaction;
pub use validate::ValidatedBatch;
pub use visibility::has_visible_records;

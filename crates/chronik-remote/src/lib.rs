//! Remote storage without IO: the layout and formats of a bucket, and the algorithms that read and maintain it.
//!
//! Partition leaders upload offset ranges as immutable objects. The metadata log holds one
//! [`RemoteHead`](chronik_metadata::RemoteHead) per partition, which names a [`Manifest`] of these objects. All access
//! goes through the [`Bucket`] trait, and all waiting is in futures that the caller polls, so the simulator can
//! run this code deterministically.

pub mod audit;
mod bucket;
pub mod checkpoint;
pub mod cleanup;
mod envelope;
mod error;
pub mod evidence;
pub mod flush;
pub mod hold;
pub mod inspect;
pub mod keys;
mod manifest;
mod memory;
mod object;
pub mod owner;
mod reader;
pub mod restore;
pub mod rollback;
mod salvage;
pub mod takeover;
pub mod undelete;
pub mod verify;

pub use bucket::{Bucket, BucketDone, BucketError, BucketErrorKind, Listed, PutMode, Store};
pub use error::RemoteError;
pub use manifest::{Manifest, ObjectEntry, PAGE_ENTRIES, Page, PageEntry, Span};
pub use memory::MemoryBucket;
pub use object::{Aborted, BLOCK_BYTES, Block, ObjectBuilder, Trailer};
pub use reader::{FoundRecord, Reader, ReaderStats, RemoteRead, RemoteRequest};

//! The rules of a link, as state machines without IO (ADR 52, ADR 58).
//!
//! - [`copy::PartitionCopy`] decides what the leader of a mirror fetches and appends, and [`recovery`] what it does if
//!   the logs do not match.
//! - [`fetch_session::FetchSession`] builds the requests to one broker of the source.
//! - [`promotion::Promotion`] decides when mirrors can become writable.
//!
//! This crate never accesses a log, a socket or a clock. The broker's `link` module does that.

pub mod batches;
pub mod copy;
pub mod epochs;
mod error;
pub mod fetch_session;
pub mod findings;
pub mod legacy;
pub mod offsets;
pub mod promotion;
pub mod rate;
pub mod recovery;

use std::sync::Arc;

pub use error::{LOSS, LinkError, StopReason, describe_error};

/// The versions of `Fetch`. Kafka 2.1 has the first, and the last names topics by id.
pub const FETCH_VERSIONS: (i16, i16) = (10, 13);

/// The host and port of a broker of the source.
pub type Address = (String, u16);
/// A topic name and a partition index.
pub type SourcePartition = (Arc<str>, i32);

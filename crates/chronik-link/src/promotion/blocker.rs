//! What a promotion waits for.

#![expect(missing_docs, reason = "each message documents its variant")]

use std::sync::Arc;

use thiserror::Error;

use super::QUIET_MS;
use crate::SourcePartition;
use crate::error::list;

/// Why a partition cannot be promoted yet.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Cause {
    #[error("has no leader here")]
    NoLeader,
    #[error("cannot be copied: {0}")]
    Failing(String),
    #[error("has a lag of {0} records")]
    Lag(i64),
    #[error("has not been compared with the source yet")]
    Unverified,
    #[error("has an open transaction at offset {0} at the source; let its producer commit or abort it")]
    Transaction(i64),
    #[error("is still being written to at the source; stop its producers, or use --deny-writes")]
    Written,
}

/// Why the mirrors cannot be promoted yet.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Blocker {
    #[error("{}-{} {cause}{}", .partition.0, .partition.1, also(.other_topics))]
    Partition { partition: SourcePartition, cause: Cause, other_topics: Vec<Arc<str>> },
    #[error("the source has not been quiet for {} s; stop its producers, use --deny-writes, or raise --wait", QUIET_MS / 1_000)]
    NotQuiet,
}

fn also(topics: &[Arc<str>]) -> String {
    if topics.is_empty() { String::new() } else { format!(" (also waiting for {})", list(topics)) }
}

/// Fails with the first cause, and the topics of the others.
pub(super) fn check<'a>(
    mut causes: impl Iterator<Item = (&'a SourcePartition, Cause)>,
) -> Result<(), Blocker> {
    let Some((partition @ (first, _), cause)) = causes.next() else { return Ok(()) };
    let mut other_topics: Vec<_> =
        causes.map(|((topic, _), _)| topic).filter(|it| *it != first).cloned().collect();
    other_topics.sort_unstable();
    other_topics.dedup();
    Err(Blocker::Partition { partition: partition.clone(), cause, other_topics })
}

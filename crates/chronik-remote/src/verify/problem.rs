//! The findings of a verification, with their remedies.

use std::ops::Range;
use std::sync::Arc;

use crate::checkpoint::{self, CheckpointId};
use crate::error::RemoteError;
use crate::keys::DATA;

/// How many findings are kept. The others are only counted.
const LISTED_MAX: usize = 1_000;

/// The kinds of findings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProblemKind {
    /// The object does not exist.
    Missing,
    /// Its bytes are not those that were written.
    Corrupt,
    /// It could not be read.
    Unchecked,
    /// The cluster has uploaded no records for these offsets.
    Gap,
}

/// A finding about one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Its kind.
    pub kind: ProblemKind,
    /// The object's key.
    pub key: String,
    /// The topic and the partition index, unless it concerns the whole bucket.
    pub partition: Option<(Arc<str>, i32)>,
    /// The offsets that it affects in the partition.
    pub offsets: Range<i64>,
    /// The cause.
    pub cause: String,
    /// What the operator can do.
    pub remedy: &'static str,
}

impl Problem {
    fn new(kind: ProblemKind, key: &str, cause: &str, remedy: &'static str) -> Self {
        Self { kind, key: key.to_owned(), partition: None, offsets: 0..0, cause: cause.to_owned(), remedy }
    }

    pub(super) fn of(key: &str, error: &RemoteError) -> Self {
        match error {
            RemoteError::Corrupt { reason, .. } => Self::corrupt(key, reason),
            _ if error.is_not_found() => Self::missing(key),
            RemoteError::Bucket(_) | RemoteError::UnknownVersion { .. } => Self::new(
                ProblemKind::Unchecked,
                key,
                &error.to_string(),
                "remove the cause, and check again",
            ),
        }
    }

    pub(super) fn missing(key: &str) -> Self {
        Self::new(ProblemKind::Missing, key, "the bucket has no such object", repair(key))
    }

    pub(super) fn corrupt(key: &str, cause: &str) -> Self {
        // A flush compares only the sizes of objects.
        let replace = "restore it from the bucket's versions or from a copy; if the cluster still has the records, you can \
            instead move it out of the prefix and run 'chronik remote flush'";
        Self::new(ProblemKind::Corrupt, key, cause, if key.starts_with(DATA) { replace } else { repair(key) })
    }

    pub(super) fn expired(id: CheckpointId) -> Self {
        let remedy = "check again; if this persists, raise remote.checkpoint.retention.ms";
        Self::new(
            ProblemKind::Unchecked,
            &id.key(),
            "the cluster has deleted the checkpoint meanwhile",
            remedy,
        )
    }

    pub(super) fn gap(key: &str) -> Self {
        let remedy =
            "consumers skip these offsets; unless the topic was compacted, their records were lost earlier";
        Self::new(ProblemKind::Gap, key, "the cluster has uploaded no records for these offsets", remedy)
    }
}

fn repair(key: &str) -> &'static str {
    if key.starts_with(checkpoint::PREFIX) {
        "restore it from the bucket's versions or from a copy, or delete it; a restore uses another checkpoint instead"
    } else if key.starts_with(DATA) {
        "run 'chronik remote flush' if the cluster still has the records, or restore the object from the bucket's \
         versions or from a copy; the topic config remote.lost.objects.skip=true gives its records up"
    } else {
        "restore it from the bucket's versions or from a copy"
    }
}

/// A bounded list of findings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// The first ones.
    pub listed: Vec<Problem>,
    /// The number of all.
    pub count: usize,
}

impl Findings {
    pub(super) fn add(&mut self, problem: Problem) {
        self.merge(Self { listed: vec![problem], count: 1 });
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.listed.extend(other.listed);
        self.listed.truncate(LISTED_MAX);
    }

    pub(super) fn sorted(mut self) -> Self {
        self.listed.sort_by_key(|it| (it.partition.clone(), it.offsets.start));
        self
    }
}

//! The broker-side assignors of consumer groups, share groups and streams groups. Each is a pure function.

mod range;
pub(crate) mod simple;
pub(crate) mod sticky;
mod subscriptions;
#[cfg(test)]
mod testing;
mod uniform;

use std::collections::{BTreeMap, BTreeSet};

use chronik_config::Assignor;
use chronik_types::TopicId;

/// Partitions by topic. No topic has an empty set.
pub(crate) type Assignment = BTreeMap<TopicId, BTreeSet<i32>>;

/// One member, as an assignor sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subscriber<'a> {
    pub(crate) member_id: &'a str,
    pub(crate) instance_id: Option<&'a str>,
    /// The existing topics that it subscribes to, sorted and without duplicates.
    pub(crate) topics: &'a [TopicId],
    /// Its previous target, which may include partitions that no longer exist or that another member has too.
    pub(crate) target: &'a Assignment,
}

/// Returns the new target of each member, in the order of `members`.
///
/// A topic that is missing from `partition_counts` has no partitions.
pub(crate) fn assign(
    assignor: Assignor,
    members: &[Subscriber<'_>],
    partition_counts: &BTreeMap<TopicId, i32>,
) -> Vec<Assignment> {
    match assignor {
        Assignor::Uniform => uniform::assign(members, partition_counts),
        Assignor::Range => range::assign(members, partition_counts),
    }
}

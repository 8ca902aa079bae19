//! The broker-side assignors of consumer groups, share groups and streams groups. Each is a pure function.

mod range;
pub(crate) mod simple;
pub(crate) mod sticky;
mod subscriptions;
#[cfg(test)]
mod testing;
mod uniform;

use std::collections::{BTreeMap, BTreeSet};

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

/// A value of `group.consumer.assignors`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Assignor {
    /// Gives each member an even share, and moves as few partitions as possible.
    Uniform,
    /// Gives each member a contiguous range of each topic, so that topics of equal size are co-partitioned.
    Range,
}

impl Assignor {
    /// The name that clients use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// Returns the new target of each member, in the order of `members`.
    ///
    /// A topic that is missing from `partition_counts` has no partitions.
    pub(crate) fn assign(
        self,
        members: &[Subscriber<'_>],
        partition_counts: &BTreeMap<TopicId, i32>,
    ) -> Vec<Assignment> {
        match self {
            Self::Uniform => uniform::assign(members, partition_counts),
            Self::Range => range::assign(members, partition_counts),
        }
    }
}

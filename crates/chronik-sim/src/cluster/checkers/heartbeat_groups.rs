//! C10, GROUP-1 and GROUP-2 for consumer-protocol and streams groups, whose members change their epochs one by one.

use super::{Checkers, Rule};

/// A group and one of its partitions.
type GroupPartition = (&'static str, i32);

/// The member that has received a partition.
#[derive(Clone, Debug)]
pub(in crate::cluster) struct Owner {
    pub(in crate::cluster) member: String,
    pub(in crate::cluster) epoch: i32,
    /// Before this time, it has neither revoked the partition nor can it have been removed.
    pub(in crate::cluster) until_ms: u64,
}

/// The observations of one partition in one group.
#[derive(Default)]
pub(super) struct PartitionHistory {
    /// The owner with the highest epoch.
    owner: Option<Owner>,
    /// The offset of the next commit.
    next_offset: i64,
}

impl Checkers {
    /// The member that has received a partition in the highest epoch.
    pub(in crate::cluster) fn owner(&self, key: GroupPartition) -> Option<&Owner> {
        self.assignments.get(&key)?.owner.as_ref()
    }

    /// Checks that a member may own a partition.
    pub(in crate::cluster) fn owns(&mut self, now_ms: u64, key: GroupPartition, new: Owner) {
        let owner = &mut self.assignments.entry(key).or_default().owner;
        // A response may arrive after its member was removed.
        if owner.as_ref().is_some_and(|old| new.epoch < old.epoch) {
            return;
        }
        if let Some(old) = owner.replace(new.clone())
            && old.member != new.member
            && (old.epoch == new.epoch || now_ms < old.until_ms)
        {
            self.report(Rule::Groups, format!("{key:?} has two owners at {now_ms} ms: {old:?} and {new:?}"));
        }
    }

    /// Records that a member no longer relies on owning a partition.
    pub(in crate::cluster) fn revoked(&mut self, key: GroupPartition, member: &str) {
        if let Some(owner) = self.assignments.get_mut(&key).and_then(|it| it.owner.as_mut())
            && owner.member == member
        {
            owner.until_ms = 0;
        }
    }

    /// Returns a new offset for a commit that is about to be sent.
    pub(in crate::cluster) fn next_commit(&mut self, key: GroupPartition) -> i64 {
        let next_offset = &mut self.assignments.entry(key).or_default().next_offset;
        std::mem::replace(next_offset, *next_offset + 1)
    }
}

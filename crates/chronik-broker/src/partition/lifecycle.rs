//! The lifecycle state of a partition on this broker, held in one atomic value.
//!
//! | from | event | to |
//! |---|---|---|
//! | `NotLeading`, `Leading` | a role change | `NotLeading` or `Leading` |
//! | `NotLeading`, `Leading` | the topic is deleted | `Deleted` |
//! | any | the partition is reassigned to other brokers | `Reassigned` |
//!
//! No other transition exists. In particular, a role change that races with the removal of the partition
//! cannot make it a leader again.

use std::sync::atomic::{AtomicU8, Ordering};

/// The lifecycle state of a partition. A removal can only raise the discriminant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Lifecycle {
    /// This broker is a follower, or has no role yet.
    NotLeading = 0,
    /// This broker is the leader.
    Leading = 1,
    /// The topic was deleted.
    Deleted = 2,
    /// The partition was reassigned, and this broker is no longer a replica.
    Reassigned = 3,
}

/// A [`Lifecycle`] that threads share. It starts as [`Lifecycle::NotLeading`].
#[derive(Debug, Default)]
pub(super) struct AtomicLifecycle(AtomicU8);

impl AtomicLifecycle {
    pub(super) fn get(&self) -> Lifecycle {
        match self.0.load(Ordering::Acquire) {
            0 => Lifecycle::NotLeading,
            1 => Lifecycle::Leading,
            2 => Lifecycle::Deleted,
            _ => Lifecycle::Reassigned,
        }
    }

    /// Returns whether the partition was deleted or reassigned.
    pub(super) fn is_removed(&self) -> bool {
        matches!(self.get(), Lifecycle::Deleted | Lifecycle::Reassigned)
    }

    /// Records a role change. Does nothing if the partition was removed.
    pub(super) fn set_leading(&self, is_leading: bool) {
        let next = if is_leading { Lifecycle::Leading } else { Lifecycle::NotLeading };
        let unless_removed = |state: u8| (state < Lifecycle::Deleted as u8).then_some(next as u8);
        let _previous = self.0.fetch_update(Ordering::AcqRel, Ordering::Acquire, unless_removed);
    }

    /// Records that the topic was deleted. A reassigned partition stays reassigned.
    pub(super) fn set_deleted(&self) {
        self.0.fetch_max(Lifecycle::Deleted as u8, Ordering::AcqRel);
    }

    /// Records that the partition was reassigned to other brokers.
    pub(super) fn set_reassigned(&self) {
        self.0.store(Lifecycle::Reassigned as u8, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn role_changes_do_not_undo_a_removal() {
        let lifecycle = AtomicLifecycle::default();
        let after_role_changes = || {
            [true, false].map(|is_leading| {
                lifecycle.set_leading(is_leading);
                lifecycle.get()
            })
        };
        assert_eq!(lifecycle.get(), Lifecycle::NotLeading);
        assert_eq!(after_role_changes(), [Lifecycle::Leading, Lifecycle::NotLeading]);
        assert!(!lifecycle.is_removed());
        lifecycle.set_deleted();
        assert_eq!(after_role_changes(), [Lifecycle::Deleted; 2]);
        assert!(lifecycle.is_removed());
        lifecycle.set_reassigned();
        lifecycle.set_deleted();
        assert_eq!(after_role_changes(), [Lifecycle::Reassigned; 2]);
        assert!(lifecycle.is_removed());
    }
}

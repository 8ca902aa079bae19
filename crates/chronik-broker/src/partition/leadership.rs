//! What requests read about a partition's role. It takes no lock.

use std::sync::atomic::Ordering;

use chronik_replication::{Lease, RoleView};
use chronik_types::{ErrorCode, LeaderEpoch, MonotonicMs};

use super::Partition;

/// What a request needs to know that no other broker has been elected.
#[derive(Clone, Copy)]
pub(crate) enum Proof {
    /// Nothing. Its result is right under any leader, or leader epochs protect it.
    None,
    /// The quorum lease, or all replicas in sync and fetching. Its response must follow a commit or a confirmation of the
    /// epoch (ADR 98).
    LeaseOrReplicas,
    /// The quorum lease (ADR 13).
    Lease,
}

impl Partition {
    pub(crate) fn role(&self) -> RoleView {
        RoleView::from_bits(self.role.load(Ordering::Acquire))
    }

    /// Returns the current leader epoch, or −1 before the first role change.
    pub(crate) fn leader_epoch(&self) -> LeaderEpoch {
        self.role().epoch
    }

    /// Returns the epoch in which this broker leads.
    pub(crate) fn check_leader(&self, proof: Proof) -> Result<LeaderEpoch, ErrorCode> {
        self.role().check_leader(|| match proof {
            Proof::None => true,
            Proof::LeaseOrReplicas => self.lease(self.now().monotonic) != Lease::Expired,
            Proof::Lease => self.has_lease(self.now().monotonic),
        })
    }

    /// Returns whether another broker may have been elected without this one's knowledge.
    pub(crate) fn may_be_deposed(&self) -> bool {
        self.role().is_replicated && !self.has_lease(self.now().monotonic)
    }

    fn has_lease(&self, now: MonotonicMs) -> bool {
        now <= self.services.metadata.contact_until()
    }

    pub(super) fn lease(&self, now: MonotonicMs) -> Lease {
        if self.has_lease(now) {
            Lease::Valid
        } else if self.serves_without_lease(now) {
            Lease::Waived
        } else {
            Lease::Expired
        }
    }

    /// Validates a client's leader epoch against the current one (KIP-320). −1 skips the check.
    pub(crate) fn check_leader_epoch(&self, known: i32) -> Result<(), ErrorCode> {
        let current = self.leader_epoch().get();
        if known == LeaderEpoch::NONE.get() || known == current {
            Ok(())
        } else if known < current {
            Err(ErrorCode::FencedLeaderEpoch)
        } else {
            Err(ErrorCode::UnknownLeaderEpoch)
        }
    }
}

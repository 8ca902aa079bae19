//! A role as other threads see it. It fits into one atomic, so no reader can mix two roles.

use chronik_types::{ErrorCode, LeaderEpoch};

/// The state of a [`Role`](super::Role), without its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Just opened, without a leader, resigned, or elected as an earlier incarnation.
    Idle,
    /// Another broker leads.
    Following {
        /// Whether a truncation loses nothing committed.
        may_truncate: bool,
    },
    /// Elected, but without some uploaded records.
    Adopting,
    /// This replica leads.
    Leading {
        /// Whether only a link may append.
        is_mirror: bool,
    },
    /// The topic was deleted.
    Deleted,
    /// This broker is no longer a replica.
    Reassigned,
}

/// A snapshot of a [`Role`](super::Role).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub struct RoleView {
    /// The leader epoch, or −1 before the first role.
    pub epoch: LeaderEpoch,
    /// The state.
    pub phase: Phase,
    /// Whether the partition has other replicas, which could become its leader.
    pub is_replicated: bool,
    /// Whether this incarnation is registered and in the ISR.
    pub is_in_sync: bool,
    /// Whether a disk error has prevented the last role change that ran.
    pub has_failed: bool,
    /// Whether the last role change could not get a lock in time.
    pub is_postponed: bool,
    /// Whether appends are paused or sealed.
    pub is_paused: bool,
    /// Whether another broker may be elected at any moment.
    pub is_handing_over: bool,
}

impl RoleView {
    /// The epoch is the upper half. The lower one has the flags, and then the phase in three bits.
    #[inline]
    pub fn to_bits(self) -> u64 {
        let Self {
            epoch,
            phase,
            is_replicated,
            is_in_sync,
            has_failed,
            is_postponed,
            is_paused,
            is_handing_over,
        } = self;
        let phase = match phase {
            Phase::Idle => 0,
            Phase::Adopting => 1,
            Phase::Following { may_truncate } => 2 + u64::from(may_truncate),
            Phase::Leading { is_mirror } => 4 + u64::from(is_mirror),
            Phase::Deleted => 6,
            Phase::Reassigned => 7,
        };
        let flags = [is_replicated, is_in_sync, has_failed, is_postponed, is_paused, is_handing_over];
        let flags = (3..).zip(flags).fold(0, |bits, (at, flag)| bits | u64::from(flag) << at);
        u64::from(epoch.get().cast_unsigned()) << 32 | flags | phase
    }

    /// The inverse of [`Self::to_bits`].
    #[inline]
    pub fn from_bits(bits: u64) -> Self {
        let bit = |at: u32| bits >> at & 1 == 1;
        let phase = match bits & 7 {
            0 => Phase::Idle,
            1 => Phase::Adopting,
            2 | 3 => Phase::Following { may_truncate: bit(0) },
            4 | 5 => Phase::Leading { is_mirror: bit(0) },
            6 => Phase::Deleted,
            _ => Phase::Reassigned,
        };
        Self {
            epoch: LeaderEpoch(((bits >> 32) as u32).cast_signed()),
            phase,
            is_replicated: bit(3),
            is_in_sync: bit(4),
            has_failed: bit(5),
            is_postponed: bit(6),
            is_paused: bit(7),
            is_handing_over: bit(8),
        }
    }

    /// Whether this replica leads, as far as it knows.
    #[inline]
    pub fn is_leading(self) -> bool {
        matches!(self.phase, Phase::Leading { .. })
    }

    /// The same, in this epoch.
    #[inline]
    pub fn leads_in(self, epoch: LeaderEpoch) -> bool {
        self.is_leading() && self.epoch == epoch
    }

    /// Whether another broker leads.
    #[inline]
    pub fn is_following(self) -> bool {
        matches!(self.phase, Phase::Following { .. })
    }

    /// Whether this follower may truncate records that it has acknowledged.
    #[inline]
    pub fn may_truncate(self) -> bool {
        self.phase == Phase::Following { may_truncate: true }
    }

    /// Whether no role will follow.
    #[inline]
    pub fn is_removed(self) -> bool {
        matches!(self.phase, Phase::Deleted | Phase::Reassigned)
    }

    /// Whether appends stay queued. Any role but the leader's refuses them instead.
    #[inline]
    pub fn holds_appends(self) -> bool {
        self.is_leading() && self.is_paused
    }

    /// Returns the epoch in which this replica leads. If another one could have been elected, `is_proven` decides.
    #[inline]
    pub fn check_leader(self, is_proven: impl FnOnce() -> bool) -> Result<LeaderEpoch, ErrorCode> {
        if self.is_leading() && (!self.is_replicated || is_proven()) {
            Ok(self.epoch)
        } else if self.phase == Phase::Deleted {
            Err(ErrorCode::UnknownTopicOrPartition)
        } else {
            Err(ErrorCode::NotLeaderOrFollower)
        }
    }
}

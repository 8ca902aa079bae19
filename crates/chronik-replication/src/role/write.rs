//! Decides whether a batch is written, and when it is acknowledged.

use chronik_types::LeaderEpoch;

use super::{Phase, RoleView};

/// When an append is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirmation {
    /// When it is in the leader's log (`acks` 0 and 1).
    Appended,
    /// When all in-sync replicas have it (`acks=all`).
    Committed,
}

/// What the sender of a batch requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteTerms {
    /// The earliest acknowledgement that it accepts.
    pub confirmation: Confirmation,
    /// The only leader epoch in which the batch may be written. `None` allows any.
    pub only_in: Option<LeaderEpoch>,
}

/// The node's quorum lease, for one partition. It expires without an event, so it is not a part of the role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lease {
    /// No other leader can have been elected.
    Valid,
    /// It has expired, but all replicas are in sync and still fetch (ADR 98).
    Waived,
    /// Another broker may lead.
    Expired,
}

/// What happens to a queued batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It waits for the end of a pause.
    StayQueued,
    /// It is not written.
    Refuse,
    /// It is written, and acknowledged like this.
    Write(Confirmation),
}

/// Decides about a batch. Ask before the write, and again before an acknowledgement that does not wait for the commit.
#[inline]
pub fn decide_write(role: RoleView, terms: WriteTerms, lease: impl FnOnce() -> Lease) -> Verdict {
    if role.holds_appends() {
        return Verdict::StayQueued;
    }
    if role.phase != (Phase::Leading { is_mirror: false }) || terms.only_in.is_some_and(|it| it != role.epoch)
    {
        return Verdict::Refuse;
    }
    if terms.confirmation == Confirmation::Committed {
        return Verdict::Write(Confirmation::Committed);
    }
    match if role.is_replicated { lease() } else { Lease::Valid } {
        Lease::Expired => Verdict::Refuse,
        Lease::Valid if !role.is_handing_over => Verdict::Write(Confirmation::Appended),
        Lease::Valid | Lease::Waived => Verdict::Write(Confirmation::Committed),
    }
}

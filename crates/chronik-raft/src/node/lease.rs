//! The quorum lease: how long this node may trust its view of the cluster. The public API calls it "contact".
//!
//! A partitioned or paused node is replaced without being notified. So each node periodically sends a barrier that no
//! caller waits for. A reply proves that, after the request was sent, a majority still recognized the leader and the
//! leader had received a message from this node. No other leader had been elected by then, and no leader, old or new,
//! fences this node for at least [`CONTACT_TIMEOUT_MS`]. The lease runs from the request, not from the reply, because a
//! reply can wait in a socket while the process is paused.
//!
//! | silent node | is fenced by | at the earliest, counted from the last confirmed request |
//! |---|---|---|
//! | a follower | the leader, which received its heartbeat at most [`HEARTBEAT_MS`](super::HEARTBEAT_MS) earlier | the remainder of [`SESSION_TIMEOUT_MS`](super::SESSION_TIMEOUT_MS) |
//! | the leader | the next leader, elected after a majority received nothing for an election timeout | the election timeout plus [`FORMER_LEADER_MS`](super::FORMER_LEADER_MS) |

use std::collections::BTreeMap;

use chronik_metadata::{CommandBatch, CommandKind};
use chronik_types::{MonotonicMs, NodeId};

use super::RaftNode;
use crate::store::raft_id;

/// The default length of the quorum lease (`quorum.lease.ms`). It expires before the node can be fenced, so a
/// partition's old leader stops before the new one starts.
pub const CONTACT_TIMEOUT_MS: u64 = 1_500;

/// How often this node renews its quorum lease. Several renewals fit into one lease, so losing one is harmless.
pub const CONTACT_INTERVAL_MS: u64 = 250;

/// A short lease is renewed more often. A long one is not renewed less often: each request counts as a heartbeat, which
/// keeps this broker unfenced by a controller that has a shorter session timeout.
const REQUESTS_PER_LEASE_MIN: u64 = 6;

/// The state of this node's quorum lease.
#[derive(Default)]
pub(super) struct Lease {
    /// When the latest confirmed renewal was requested.
    confirmed_at: Option<MonotonicMs>,
    /// When the pending renewal was requested.
    pending_since: Option<MonotonicMs>,
}

/// The term and index of the last entry with which this node, as the leader, has proposed to fence each node.
///
/// A majority with slow disks confirms barriers long before it commits such an entry. A node that returns in between
/// must not get a lease that outlasts its fencing.
#[derive(Default)]
pub(super) struct Fencings(BTreeMap<u64, (u64, u64)>);

impl Fencings {
    /// Records the fencings in a new entry.
    pub(super) fn record(&mut self, batch: &CommandBatch, term: u64, index: u64) {
        for command in &batch.commands {
            if let Some(CommandKind::FenceBroker(fence)) = &command.kind {
                self.0.insert(raft_id(NodeId(fence.broker_id)), (term, index));
            }
        }
    }

    /// The index that a node must apply before it renews its lease. A read index covers the entries of earlier terms.
    pub(super) fn index_of(&self, node: u64, term: u64) -> u64 {
        self.0.get(&node).filter(|(proposed_in, _)| *proposed_in == term).map_or(0, |(_, index)| *index)
    }
}

impl RaftNode {
    /// The end of this node's quorum lease: the time until which it may trust its image. A sole voter's lease never
    /// expires.
    pub fn contact_until(&self) -> MonotonicMs {
        if self.is_only_voter() {
            return MonotonicMs(u64::MAX);
        }
        self.lease.confirmed_at.map_or(MonotonicMs(0), |at| at.plus_ms(self.timeouts.lease_ms()))
    }

    /// Returns whether a renewal is due, and if so records it as requested.
    pub(super) fn is_renewal_due(&mut self, now: MonotonicMs) -> bool {
        if self.is_only_voter() {
            return false;
        }
        let lease_ms = self.timeouts.lease_ms();
        let interval_ms = CONTACT_INTERVAL_MS.min(lease_ms / REQUESTS_PER_LEASE_MIN);
        let since = self.lease.pending_since;
        let is_open = since.is_some_and(|since| now.since_ms(since) < lease_ms);
        let is_recent = self.lease.confirmed_at.is_some_and(|at| now.since_ms(at) < interval_ms);
        if is_open || is_recent {
            return false;
        }
        self.lease.pending_since = Some(now);
        true
    }

    /// Extends the lease after a request sent at `requested_at` was confirmed.
    pub(super) fn renew_lease(&mut self, requested_at: MonotonicMs) {
        self.lease.confirmed_at = self.lease.confirmed_at.max(Some(requested_at));
        if self.lease.pending_since.is_some_and(|since| since <= requested_at) {
            self.lease.pending_since = None;
        }
    }
}

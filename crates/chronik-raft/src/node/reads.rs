//! Barriers: linearizable reads, which wait until this node's image includes every proposal that any node has
//! acknowledged.
//!
//! The barriers that arrive between two steps form a round. A round requests the leader's commit index, which the
//! leader returns once a majority has confirmed its leadership (`ReadIndex`, Raft thesis section 6.4). The round
//! completes when this node has applied that index. Messages can be lost, and raft silently drops these requests until
//! the leader has committed an entry in its term, so a round retries until it gets a reply.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Buf, BufMut};
use chronik_metadata::{BarrierDone, ProposeError};
use chronik_types::{LogIndex, MonotonicMs};
use raft::ReadState;

use super::{Leadership, RaftNode};
use crate::frame::Body;
use crate::store::raft_id;

/// The maximum number of pending barriers. Further ones fail with [`ProposeError::Busy`].
const BARRIERS_WAITING_MAX: usize = 16_384;

/// The retry interval of a round.
const RETRY_MS: u64 = 50;

/// The pending barriers.
#[derive(Default)]
pub(super) struct Reads {
    gathered: Vec<BarrierDone>,
    rounds: BTreeMap<u64, Round>,
    next_round: u64,
    waiting_count: usize,
}

struct Round {
    waiting: Vec<BarrierDone>,
    started_at: MonotonicMs,
    deadline: MonotonicMs,
    stage: Stage,
}

#[derive(Clone, Copy)]
enum Stage {
    Requested { of: Leadership, retry_at: MonotonicMs },
    Confirmed { index: LogIndex },
}

/// The purpose of a `ReadIndex` request.
#[derive(Clone, Copy)]
pub(super) enum ReadPurpose {
    /// A round of barriers.
    Barrier { round: u64 },
    /// A rejoin request from a node that has lost its metadata, with the last index of its log.
    Rejoin { last_index: u64 },
}

impl Reads {
    pub(super) fn next_deadline(&self) -> Option<MonotonicMs> {
        let due = self.rounds.values().map(|round| match round.stage {
            Stage::Requested { of, retry_at } if of.leader != 0 => retry_at.min(round.deadline),
            Stage::Requested { .. } | Stage::Confirmed { .. } => round.deadline,
        });
        due.min()
    }

    fn take_all(&mut self) -> Vec<BarrierDone> {
        let mut all = std::mem::take(&mut self.gathered);
        all.extend(std::mem::take(&mut self.rounds).into_values().flat_map(|round| round.waiting));
        self.waiting_count = 0;
        all
    }
}

impl RaftNode {
    /// Calls `done` with an image that includes every proposal that any node has acknowledged so far.
    pub fn barrier(&mut self, done: BarrierDone) {
        if BARRIERS_WAITING_MAX <= self.reads.waiting_count {
            return done(Err(ProposeError::Busy));
        }
        self.reads.waiting_count = self.reads.waiting_count.saturating_add(1);
        self.reads.gathered.push(done);
    }

    /// Starts the next round, and retries the unconfirmed ones. Returns whether there may be something to send.
    pub(super) fn pump_reads(&mut self, now: MonotonicMs) -> bool {
        let leadership = self.leadership();
        let mut requests = Vec::new();
        let is_renewal_due = self.is_renewal_due(now);
        if is_renewal_due || !self.reads.gathered.is_empty() {
            let round = self.reads.next_round;
            self.reads.next_round = round.saturating_add(1);
            let waiting = std::mem::take(&mut self.reads.gathered);
            // A round that only renews the lease is useless once the lease would have expired.
            let wait_ms =
                if waiting.is_empty() { self.timeouts.lease_ms() } else { self.config.proposal_timeout_ms };
            let deadline = now.plus_ms(wait_ms);
            let stage = Stage::Requested { of: Leadership::default(), retry_at: now };
            self.reads.rounds.insert(round, Round { waiting, started_at: now, deadline, stage });
        }
        for (number, round) in &mut self.reads.rounds {
            if let Stage::Requested { of, retry_at } = &mut round.stage
                && (*of != leadership || *retry_at <= now)
            {
                // Without a leader, no request is sent and no retry wakes the node.
                (*of, *retry_at) = (leadership, now.plus_ms(RETRY_MS));
                // A stalled node could not apply up to the returned index.
                if leadership.leader != 0 && self.stalled.is_none() {
                    requests.push(*number);
                }
            }
        }
        let incarnation = self.config.incarnation;
        for round in &requests {
            if leadership.leader == raft_id(self.config.node_id) {
                self.request_read_index(
                    leadership.leader,
                    incarnation,
                    ReadPurpose::Barrier { round: *round },
                );
            } else {
                // A dropped request is retried.
                self.send_frame(leadership.leader, Body::Barrier { incarnation, round: *round });
            }
        }
        !requests.is_empty()
    }

    /// Starts a `ReadIndex` leadership check on behalf of this node or another.
    pub(super) fn request_read_index(&mut self, requester: u64, incarnation: u64, wanted: ReadPurpose) {
        if self.stalled.is_some() || !self.is_leader() {
            return;
        }
        let (is_barrier, number) = match wanted {
            ReadPurpose::Barrier { round } => (1, round),
            ReadPurpose::Rejoin { last_index } => (0, last_index),
        };
        let mut context = Vec::with_capacity(33);
        context.put_u64(requester);
        context.put_u64(incarnation);
        context.put_u64(self.now.0);
        context.put_u8(is_barrier);
        context.put_u64(number);
        self.raw.read_index(context);
    }

    /// Handles the `ReadIndex` requests for which a majority has confirmed this node's leadership.
    pub(super) fn on_read_states(&mut self, states: Vec<ReadState>) {
        for state in states {
            let mut context = state.request_ctx.as_slice();
            let (Ok(requester), Ok(incarnation), Ok(requested_at), Ok(is_barrier), Ok(number)) = (
                context.try_get_u64(),
                context.try_get_u64(),
                context.try_get_u64(),
                context.try_get_u8(),
                context.try_get_u64(),
            ) else {
                continue;
            };
            // The confirmation also renews this node's lease, regardless of which node requested it.
            self.renew_lease(MonotonicMs(requested_at));
            if is_barrier == 0 {
                self.accept_rejoin(requester, incarnation, number);
            } else if requester == raft_id(self.config.node_id) {
                self.on_barrier_reply(incarnation, number, state.index);
            } else {
                let index = state.index.max(self.fencings.index_of(requester, self.raw.raft.term));
                let reply = Body::BarrierReply { incarnation, round: number, index };
                self.send_frame(requester, reply);
            }
        }
    }

    /// Records a round's read index: every proposal acknowledged before the round started is at or below it.
    pub(super) fn on_barrier_reply(&mut self, incarnation: u64, round: u64, index: u64) {
        if incarnation == self.config.incarnation
            && let Some(round) = self.reads.rounds.get_mut(&round)
        {
            round.stage = Stage::Confirmed { index: LogIndex(index) };
        }
    }

    /// Completes the rounds whose read index has been applied, and renews the lease from the start of the latest one.
    pub(super) fn finish_reads(&mut self) {
        let applied_index = self.image.applied_index();
        let reached = self.reads.rounds.extract_if(.., |_, round| match round.stage {
            Stage::Requested { .. } => false,
            Stage::Confirmed { index } => index <= applied_index,
        });
        let (starts, waiting): (Vec<MonotonicMs>, Vec<Vec<BarrierDone>>) =
            reached.map(|(_, round)| (round.started_at, round.waiting)).unzip();
        let reached: Vec<BarrierDone> = waiting.into_iter().flatten().collect();
        self.reads.waiting_count = self.reads.waiting_count.saturating_sub(reached.len());
        if let Some(started_at) = starts.into_iter().max() {
            self.renew_lease(started_at);
        }
        for done in reached {
            done(Ok(Arc::clone(&self.image)));
        }
    }

    /// Fails the barriers that have timed out. They wrote nothing, so the error is retriable.
    pub(super) fn expire_reads(&mut self, now: MonotonicMs) {
        let leader = self.leader();
        let over = self.reads.rounds.extract_if(.., |_, round| round.deadline <= now);
        let over: Vec<BarrierDone> = over.flat_map(|(_, round)| round.waiting).collect();
        self.reads.waiting_count = self.reads.waiting_count.saturating_sub(over.len());
        for done in over {
            done(Err(ProposeError::NotLeader { leader }));
        }
    }

    /// Fails all barriers, because the node is stopping.
    pub(super) fn fail_reads(&mut self, reason: &str) {
        for done in self.reads.take_all() {
            done(Err(ProposeError::Stopped { reason: reason.to_owned() }));
        }
    }
}

//! Tracks this node's proposals, and forwards them to the leader.
//!
//! | stage      | meaning                          | ends when                                      |
//! |------------|----------------------------------|------------------------------------------------|
//! | `NoLeader` | no leader is known               | a leader is known                              |
//! | `Waiting`  | the last attempt failed          | a retry is due, or the leader changes          |
//! | `Sent`     | it was forwarded to the leader   | the leader replies, times out or changes       |
//! | `Accepted` | it is in that term leader's log  | the leader changes                             |
//!
//! In any stage, a proposal completes when this node applies an entry with its request id, from any leader, or when it
//! times out. It may be appended more than once; the state machine deduplicates it. Outcomes are never sent between
//! nodes: each node computes them by applying the batch.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_metadata::{
    Applied, BatchOutcome, COMMANDS_PER_BATCH_MAX, CommandBatch, CommandKind, FORMAT_VERSION_MAX,
    ProposalDone, ProposeError, REQUESTS_OUTSTANDING_MAX, RequestId, RequestStatus,
};
use chronik_types::{LogIndex, MonotonicMs, Term};
use prost::Message as _;

use super::{Leadership, PROPOSAL_BYTES_MAX, RaftNode};
use crate::frame::{Body, ForwardStatus};
use crate::store::{node_id, raft_id};

/// The retry delay after the leader did not accept a proposal.
const RETRY_MS: u64 = 20;

/// The delay before resending a proposal that got no reply. It doubles with each attempt.
const RESEND_MS: u64 = 200;
/// Caps the resend delay at eight times [`RESEND_MS`].
const RESEND_DOUBLINGS_MAX: u32 = 3;

/// After a commit that came too late, proposals get twice its time for this long, and at most this long. Otherwise a
/// caller that needs the outcome would retry forever on slow disks (ADR 97).
const LATE_COMMIT_MS_MAX: u64 = 60_000;
/// The number of expired proposals that are remembered for that.
const EXPIRED_COUNT_MAX: usize = 64;

/// The proposals that have not completed.
pub(super) struct Proposals {
    incarnation: u64,
    next_sequence: u64,
    outstanding: BTreeMap<u64, Outstanding>,
    /// When the next retry is due.
    due: Option<MonotonicMs>,
    /// The leadership under which all proposals were last checked.
    seen: Leadership,
    /// The start times of the latest proposals that have timed out.
    expired: BTreeMap<u64, MonotonicMs>,
    /// When one of them was last committed after all, and how long that took in milliseconds.
    late_commit: Option<(MonotonicMs, u64)>,
}

struct Outstanding {
    batch: CommandBatch,
    started_at: MonotonicMs,
    deadline: MonotonicMs,
    done: ProposalDone,
    /// If set, only this node may append the proposal, as the leader of this term.
    only_term: Option<Term>,
    stage: Stage,
    sent_count: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    NoLeader,
    Waiting { retry_at: MonotonicMs },
    Sent { to: Leadership, resend_at: MonotonicMs },
    Accepted { by: Leadership },
}

impl Proposals {
    pub(super) fn new(incarnation: u64) -> Self {
        Self {
            incarnation,
            next_sequence: 1,
            outstanding: BTreeMap::new(),
            due: None,
            seen: Leadership::default(),
            expired: BTreeMap::new(),
            late_commit: None,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.outstanding.len()
    }

    /// The leadership under which all proposals were last checked.
    pub(super) fn seen(&self) -> Leadership {
        self.seen
    }

    /// The time of the next retry or timeout.
    pub(super) fn next_deadline(&self) -> Option<MonotonicMs> {
        let oldest = self.outstanding.values().next().map(|proposal| proposal.deadline);
        [oldest, self.due].into_iter().flatten().min()
    }

    /// Every proposal below this sequence number has completed.
    fn completed_below(&self) -> u64 {
        self.outstanding.keys().next().copied().unwrap_or(self.next_sequence)
    }

    fn wake_at(&mut self, at: MonotonicMs) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    /// Removes the proposals that match `which`, and returns their callbacks.
    fn take_all(&mut self, which: impl Fn(&Outstanding) -> bool) -> Vec<ProposalDone> {
        let taken = self.outstanding.extract_if(.., |_, proposal| which(proposal));
        taken.map(|(_, proposal)| proposal.done).collect()
    }
}

impl RaftNode {
    /// Proposes a batch under a new request id, forwarding it to the leader if necessary. `done` is called from here if
    /// the batch is rejected immediately, and otherwise from [`RaftNode::advance`] or [`RaftNode::expire`].
    ///
    /// With `only_term`, the batch is proposed only if this node is the leader in that term, and is never forwarded.
    pub fn propose(
        &mut self,
        now: MonotonicMs,
        mut batch: CommandBatch,
        only_term: Option<Term>,
        done: ProposalDone,
    ) {
        if only_term.is_some_and(|term| !self.is_leader() || term != self.term()) {
            return done(Err(ProposeError::NotLeader { leader: self.leader() }));
        }
        if self.stalled.is_some() {
            return done(Err(ProposeError::DiskFull));
        }
        let sequence = self.proposals.next_sequence;
        if REQUESTS_OUTSTANDING_MAX <= sequence.saturating_sub(self.proposals.completed_below()) {
            return done(Err(ProposeError::Busy));
        }
        let incarnation = self.proposals.incarnation;
        batch.request_id = Some(RequestId { node_id: self.config.node_id.get(), incarnation, sequence });
        batch.format_version = self.image.format_version();
        if let Err(error) = check_batch(&batch) {
            return done(Err(error));
        }
        self.proposals.next_sequence = sequence.saturating_add(1);
        let late_commit = self.proposals.late_commit.filter(|(at, _)| now.since_ms(*at) < LATE_COMMIT_MS_MAX);
        let extended_ms =
            late_commit.map_or(0, |(_, took_ms)| took_ms.saturating_mul(2).min(LATE_COMMIT_MS_MAX));
        let deadline = now.plus_ms(self.config.proposal_timeout_ms.max(extended_ms));
        let stage = Stage::NoLeader;
        self.proposals.outstanding.insert(
            sequence,
            Outstanding { batch, started_at: now, deadline, done, only_term, stage, sent_count: 0 },
        );
        self.attempt(now, sequence);
    }

    /// Submits a proposal to the current leader.
    fn attempt(&mut self, now: MonotonicMs, sequence: u64) {
        let leadership = self.leadership();
        let completed_below = self.proposals.completed_below();
        let Some(proposal) = self.proposals.outstanding.get_mut(&sequence) else { return };
        if leadership.leader == 0 {
            proposal.stage = Stage::NoLeader;
            return;
        }
        proposal.batch.answered_below = completed_below;
        let encoded = proposal.batch.encode_to_vec();
        let retry_at = now.plus_ms(RETRY_MS);
        if leadership.leader == raft_id(self.config.node_id) {
            match self.raw.propose(Vec::new(), encoded) {
                Ok(()) => {
                    proposal.sent_count = proposal.sent_count.saturating_add(1);
                    proposal.stage = Stage::Accepted { by: leadership };
                    // Nodes that write inline confirm no barrier while they wait for the disk.
                    if self.writer.is_some() {
                        self.fencings.record(
                            &proposal.batch,
                            leadership.term,
                            self.raw.raft.raft_log.last_index(),
                        );
                    }
                }
                // Too many entries are uncommitted, or a leadership transfer is in progress.
                Err(raft::Error::ProposalDropped) if proposal.only_term.is_none() => {
                    proposal.stage = Stage::Waiting { retry_at };
                    self.proposals.wake_at(retry_at);
                }
                Err(error) => {
                    let failure = if error == raft::Error::ProposalDropped {
                        ProposeError::Busy
                    } else {
                        ProposeError::Stopped { reason: error.to_string() }
                    };
                    if let Some(proposal) = self.proposals.outstanding.remove(&sequence) {
                        (proposal.done)(Err(failure));
                    }
                }
            }
            return;
        }
        let doublings = proposal.sent_count.min(RESEND_DOUBLINGS_MAX);
        proposal.sent_count = proposal.sent_count.saturating_add(1);
        let sent = self.send_frame(leadership.leader, Body::Forward { batch: Bytes::from(encoded) });
        let at = if sent { now.plus_ms(RESEND_MS << doublings) } else { retry_at };
        if let Some(proposal) = self.proposals.outstanding.get_mut(&sequence) {
            proposal.stage = if sent {
                Stage::Sent { to: leadership, resend_at: at }
            } else {
                Stage::Waiting { retry_at: at }
            };
        }
        self.proposals.wake_at(at);
    }

    /// Retries every proposal that is due or whose leader has changed. Returns whether there may be something to write
    /// or send.
    pub(super) fn pump_proposals(&mut self, now: MonotonicMs) -> bool {
        let leadership = self.leadership();
        let changed = leadership != self.proposals.seen;
        if self.stalled.is_some() || !changed && self.proposals.due.is_none_or(|due| now < due) {
            return false;
        }
        self.proposals.seen = leadership;
        self.proposals.due = None;
        // Leader-only proposals are never retried.
        let lost = self.proposals.take_all(|proposal| {
            proposal.only_term.is_some() && proposal.stage != Stage::Accepted { by: leadership }
        });
        for done in lost {
            done(Err(ProposeError::LeadershipLost));
        }
        let mut ready = Vec::new();
        for (sequence, proposal) in &self.proposals.outstanding {
            let at = match proposal.stage {
                Stage::NoLeader if leadership.leader == 0 => continue,
                Stage::Accepted { by } if by == leadership || leadership.term < by.term => continue,
                Stage::NoLeader | Stage::Accepted { .. } => now,
                Stage::Waiting { .. } if changed => now,
                Stage::Waiting { retry_at } => retry_at,
                Stage::Sent { to, .. } if to != leadership => now,
                Stage::Sent { resend_at, .. } => resend_at,
            };
            if at <= now {
                ready.push(*sequence);
            } else {
                self.proposals.due = Some(self.proposals.due.map_or(at, |due| due.min(at)));
            }
        }
        for sequence in &ready {
            self.attempt(now, *sequence);
        }
        !ready.is_empty()
    }

    /// Handles a proposal from a node that considers this one the leader.
    pub(super) fn on_forwarded(&mut self, from: u64, batch: &Bytes) {
        let decoded = match CommandBatch::decode(batch.clone()) {
            Ok(decoded) => decoded,
            Err(error) => {
                let from = node_id(from);
                tracing::warn!(?from, %error, "dropped a forwarded proposal that cannot be decoded");
                return;
            }
        };
        let own = decoded.request_id.filter(|id| node_id(from).is_some_and(|node| node.get() == id.node_id));
        let Some(id) = own.filter(|id| {
            id.sequence.saturating_sub(decoded.answered_below) < REQUESTS_OUTSTANDING_MAX
                && decoded.answered_below <= id.sequence
        }) else {
            let from = node_id(from);
            tracing::warn!(?from, "dropped a forwarded proposal without a valid request id from its sender");
            return;
        };
        let taken = ForwardStatus::Accepted { term: self.raw.raft.term };
        let status = if !self.is_leader() || self.stalled.is_some() {
            ForwardStatus::Retry
        } else {
            match self.image.request_status(id) {
                RequestStatus::Applied { .. } => taken,
                // The sender no longer waits for a reply.
                RequestStatus::Expired => return,
                RequestStatus::New => match check_batch(&decoded) {
                    Err(error) => ForwardStatus::Unacceptable { reason: error.to_string() },
                    Ok(()) => match self.raw.propose(Vec::new(), batch.to_vec()) {
                        Ok(()) => taken,
                        Err(_) => ForwardStatus::Retry,
                    },
                },
            }
        };
        let RequestId { incarnation, sequence, .. } = id;
        self.send_frame(from, Body::ForwardReply { incarnation, sequence, status });
    }

    /// Handles the leader's reply to a forwarded proposal.
    pub(super) fn on_forward_reply(
        &mut self,
        now: MonotonicMs,
        from: u64,
        (incarnation, sequence): (u64, u64),
        status: ForwardStatus,
    ) {
        if incarnation != self.proposals.incarnation {
            return;
        }
        let Some(proposal) = self.proposals.outstanding.get_mut(&sequence) else { return };
        let Stage::Sent { to, .. } = proposal.stage else { return };
        if to.leader != from {
            return;
        }
        match status {
            ForwardStatus::Accepted { term } if to.term <= term => {
                proposal.stage = Stage::Accepted { by: Leadership { leader: from, term } };
            }
            // Accepted in an earlier term, so the entry may be lost.
            ForwardStatus::Accepted { .. } => {}
            ForwardStatus::Retry => {
                let retry_at = now.plus_ms(RETRY_MS);
                proposal.stage = Stage::Waiting { retry_at };
                self.proposals.wake_at(retry_at);
            }
            ForwardStatus::Unacceptable { reason } => {
                if let Some(proposal) = self.proposals.outstanding.remove(&sequence) {
                    (proposal.done)(Err(ProposeError::Unacceptable { reason }));
                }
            }
        }
    }

    /// Completes the proposal of an applied entry, if it belongs to this process.
    pub(super) fn complete_proposal(
        &mut self,
        id: Option<RequestId>,
        first_index: LogIndex,
        outcome: BatchOutcome,
    ) {
        let own = id.filter(|id| {
            id.node_id == self.config.node_id.get() && id.incarnation == self.proposals.incarnation
        });
        if let Some(started_at) = own.and_then(|id| self.proposals.expired.remove(&id.sequence)) {
            self.proposals.late_commit = Some((self.now, self.now.since_ms(started_at)));
        }
        let Some(proposal) = own.and_then(|id| self.proposals.outstanding.remove(&id.sequence)) else {
            return;
        };
        let took_ms = self.now.since_ms(proposal.started_at);
        self.proposals.late_commit.take_if(|_| took_ms < self.config.proposal_timeout_ms / 2);
        self.metrics.proposal_latency_ms.record(took_ms);
        (proposal.done)(match outcome {
            BatchOutcome::Applied(outputs) => Ok(Applied { index: first_index, outputs }),
            BatchOutcome::Refused { command_position, error } => {
                Err(ProposeError::Refused { command_position, error })
            }
        });
    }

    /// Completes the proposals that were applied as part of a snapshot, whose entries this node never saw.
    pub(super) fn complete_from_image(&mut self) {
        let (node_id, incarnation) = (self.config.node_id.get(), self.proposals.incarnation);
        let sequences: Vec<u64> = self.proposals.outstanding.keys().copied().collect();
        for sequence in sequences {
            let id = RequestId { node_id, incarnation, sequence };
            if let RequestStatus::Applied { index, outcome } = self.image.request_status(id) {
                self.complete_proposal(Some(id), index, outcome);
            }
        }
    }

    /// Fails the proposals that have timed out.
    pub(super) fn expire_proposals(&mut self, now: MonotonicMs) {
        let leader = self.leader();
        while let Some(oldest) = self.proposals.outstanding.first_entry()
            && oldest.get().deadline <= now
        {
            let (sequence, proposal) = oldest.remove_entry();
            self.proposals.expired.insert(sequence, proposal.started_at);
            if EXPIRED_COUNT_MAX < self.proposals.expired.len() {
                self.proposals.expired.pop_first();
            }
            let timeout_ms = proposal.deadline.since_ms(proposal.started_at);
            (proposal.done)(Err(if proposal.sent_count == 0 {
                ProposeError::NotLeader { leader }
            } else {
                ProposeError::TimedOut { timeout_ms }
            }));
        }
    }

    /// Fails all proposals, because the node is stopping.
    pub(super) fn fail_proposals(&mut self, reason: &str) {
        for done in self.proposals.take_all(|_| true) {
            done(Err(ProposeError::Stopped { reason: reason.to_owned() }));
        }
    }
}

/// Rejects a batch that is too large for an entry, or that this build could not apply. Committing the latter would stop
/// every node that runs this build.
fn check_batch(batch: &CommandBatch) -> Result<(), ProposeError> {
    let len_bytes = batch.encoded_len();
    if PROPOSAL_BYTES_MAX < len_bytes || COMMANDS_PER_BATCH_MAX < batch.commands.len() {
        return Err(ProposeError::TooLarge {
            len_bytes,
            command_count: batch.commands.len(),
            max_bytes: PROPOSAL_BYTES_MAX,
            max_count: COMMANDS_PER_BATCH_MAX,
        });
    }
    let unknown_command = batch.commands.iter().position(|command| command.kind.is_none());
    if FORMAT_VERSION_MAX < batch.format_version || unknown_command.is_some() {
        return Err(ProposeError::UnknownFormat {
            found: batch.format_version,
            known: FORMAT_VERSION_MAX,
            unknown_command,
        });
    }
    let mut in_force = batch.format_version;
    for command in &batch.commands {
        let needed = command.format_version();
        if in_force < needed {
            return Err(ProposeError::FormatNotInForce { command: command.name(), needed, in_force });
        }
        // The commands after this one are applied only by nodes that support its format.
        if let Some(CommandKind::SetFormatVersion(raise)) = &command.kind {
            in_force = in_force.max(raise.format_version);
        }
    }
    Ok(())
}

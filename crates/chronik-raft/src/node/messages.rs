//! Receives and sends the messages between nodes.

use bytes::Bytes;
use chronik_types::{MonotonicMs, NodeId};
use raft::SnapshotStatus;
use raft::eraftpb::{Message, MessageType};

use super::reads::ReadPurpose;
use super::rejoin::PRIORITY_OF_ONE_OF_TWO;
use super::{RaftNode, StepError};
use crate::frame::{Body, Frame};
use crate::store::{node_id, raft_id};
use crate::transport::PeerMessage;
use crate::wire;

impl RaftNode {
    /// Reports that a peer is unreachable, so the last messages to it are lost.
    pub fn peer_unreachable(&mut self, peer: NodeId) {
        if self.stalled.is_none() {
            self.raw.report_unreachable(raft_id(peer));
        }
        // An in-flight snapshot is lost too. Without this report, raft would send nothing more to that follower.
        self.snapshot_finished(peer, false);
    }

    /// Reports that a snapshot transfer to a peer has completed or failed.
    pub fn snapshot_finished(&mut self, peer: NodeId, arrived: bool) {
        if self.stalled.is_some() {
            // Raft must not be called during a `Ready`, but would wait forever without the report, so defer it.
            self.deferred_snapshot_reports.insert(raft_id(peer), arrived);
            return;
        }
        let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.raw.report_snapshot(raft_id(peer), status);
    }

    /// Handles a message from a peer.
    pub fn step(&mut self, now: MonotonicMs, from: NodeId, bytes: Bytes) -> Result<(), StepError> {
        self.now = now;
        let frame = Frame::decode(bytes).map_err(|source| StepError::Wire { from, source })?;
        let own_id = raft_id(self.config.node_id);
        if frame.from != raft_id(from) || frame.to != own_id {
            let (claimed_from, claimed_to) = (frame.from, frame.to);
            return Err(StepError::Misdirected { from, claimed_from, claimed_to });
        }
        self.record_replica_message(from);
        self.record_leader_message(from);
        match frame.body {
            Body::Raft(message) => return self.step_raft(*message),
            Body::Forward { batch } => self.on_forwarded(frame.from, &batch),
            Body::ForwardReply { incarnation, sequence, status } => {
                self.on_forward_reply(now, frame.from, (incarnation, sequence), status);
            }
            Body::Barrier { incarnation, round } => {
                self.on_lease_request(from);
                self.request_read_index(frame.from, incarnation, ReadPurpose::Barrier { round });
            }
            Body::BarrierReply { incarnation, round, index } => {
                self.on_barrier_reply(incarnation, round, index);
            }
            Body::Heartbeat { broker_epoch, incarnation, applied_index } => {
                self.on_heartbeat(frame.from, (broker_epoch, incarnation, applied_index));
            }
            Body::Rejoin { incarnation, last_index } if self.is_one_of_two() => {
                self.accept_rejoin(frame.from, incarnation, last_index);
            }
            Body::Rejoin { incarnation, last_index } => {
                self.request_read_index(frame.from, incarnation, ReadPurpose::Rejoin { last_index });
            }
            Body::RejoinReply { incarnation, committed } => {
                return self.on_rejoin_accepted(incarnation, committed);
            }
            Body::KnownFormat { .. } => {}
            Body::Paths(delays) => self.on_path_report(from, delays),
        }
        Ok(())
    }

    fn step_raft(&mut self, mut message: Message) -> Result<(), StepError> {
        if self.stalled.is_some() || self.in_flight.is_some() && !self.admit_during_write(&mut message) {
            // Drop the message, as if the network had lost it.
            return Ok(());
        }
        if !self.has_same_recovery(&mut message)? || self.must_ignore(&message)? {
            return Ok(());
        }
        self.track_leader_applied(&message);
        self.probe_after_committed(&message);
        self.compare_candidate_log(&message);
        if !self.admit_to_election(&message) {
            return Ok(());
        }
        if message.get_msg_type() == MessageType::MsgHeartbeat && self.is_log_empty() {
            // Do not confirm a `ReadIndex` request: the lost log may have come from a newer leader.
            message.context = Bytes::new();
        }
        match self.raw.step(message) {
            Ok(()) => Ok(()),
            // The message is stale, or from a removed node.
            Err(raft::Error::StepPeerNotFound | raft::Error::ProposalDropped | raft::Error::StepLocalMsg) => {
                Ok(())
            }
            Err(error) => Err(StepError::Fatal(error.into())),
        }
    }

    /// Derives a lower bound on the leader's applied index in its term from one of its messages.
    ///
    /// A periodic heartbeat is created at the start of a step, so its commit index was applied in an earlier step. A
    /// leader that transfers leadership keeps running until it has applied its commit index. Other messages prove
    /// nothing: a `ReadIndex` heartbeat (one with a context) is created mid-step, and appends are sent before applying.
    fn track_leader_applied(&mut self, message: &Message) {
        if message.term < self.raw.raft.term || self.image.applied_term().get() != message.term {
            return;
        }
        let kind = message.get_msg_type();
        let is_periodic = kind == MessageType::MsgHeartbeat && message.context.is_empty();
        if is_periodic || kind == MessageType::MsgTimeoutNow {
            self.leader_applied_index = self.leader_applied_index.max(message.commit);
        }
    }

    pub(super) fn send(&mut self, messages: Vec<Message>) {
        // A candidate sends all its pre-vote requests at once.
        if messages.iter().any(|message| message.get_msg_type() == MessageType::MsgRequestPreVote) {
            self.metrics.elections_started_count = self.metrics.elections_started_count.saturating_add(1);
        }
        for mut message in messages {
            let Some(to) = node_id(message.to).filter(|_| wire::is_sendable(&message)) else { continue };
            let is_vote_request = matches!(
                message.get_msg_type(),
                MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
            );
            if is_vote_request && self.is_one_of_two() {
                message.priority = PRIORITY_OF_ONE_OF_TWO;
            }
            if message.get_msg_type() == MessageType::MsgTimeoutNow {
                // Raft ignores this field here. Everything up to this index is applied in the current step.
                message.commit = self.raw.raft.raft_log.committed;
            }
            self.add_recovery_number(&mut message);
            let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
            let message = PeerMessage { bytes: wire::encode_message(&message), is_snapshot };
            if self.transport.send(to, message).is_err() {
                let id = raft_id(to);
                self.raw.report_unreachable(id);
                if is_snapshot {
                    self.raw.report_snapshot(id, SnapshotStatus::Failure);
                }
            }
        }
    }

    /// Sends a non-Raft frame. Returns `false` if it was dropped.
    pub(super) fn send_frame(&mut self, to: u64, body: Body) -> bool {
        let from = raft_id(self.config.node_id);
        let Some(node) = node_id(to) else { return false };
        let message = PeerMessage { bytes: Frame { to, from, body }.encode(), is_snapshot: false };
        self.transport.send(node, message).is_ok()
    }
}

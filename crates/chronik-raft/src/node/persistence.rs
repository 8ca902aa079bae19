//! Persists raft's state, and keeps the node working while a write is in flight (ADR 83).
//!
//! There is one write at a time, and no `Ready` is taken until it completes. New entries and the messages that promise
//! them stay inside raft until then, and share the next write.
//!
//! | during a write | because |
//! |---|---|
//! | votes, vote requests and append acknowledgements wait | they promise durability (RAFT-4) |
//! | a leader does not count its own copy of an entry | the same |
//! | a leader of a durable term sends as usual | its messages promise nothing about its disk |
//! | a follower responds to heartbeats, and rejects appends | that shows only that it knows no later term |
//! | committed entries are applied | they are durable on a majority, and leases and barriers need them |

use chronik_metadata::{MetadataImage, SnapshotError};
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{GetEntriesContext, ProgressState, Ready};

use super::compaction::AppliedState;
use super::{RaftError, RaftNode};
use crate::store::{StoreError, Write, Written};
use crate::writer::RaftWriter;

/// The maximum number of messages that wait for the next write. The oldest are dropped, which Raft tolerates.
const HELD_MESSAGES_MAX: usize = 128;

/// A follower drops appends while this many bytes of entries wait for the next write.
const UNWRITTEN_BYTES_MAX: usize = 64 << 20;

/// The write that the [`RaftWriter`] has.
pub(super) struct InFlight {
    purpose: Purpose,
    /// The term that was durable before it.
    durable_term: u64,
    /// The state when it began. All its entries are durable once it completes, unlike those of a later state.
    applied: AppliedState,
}

/// The reason for a write.
pub(super) enum Purpose {
    /// The entries and the hard state of a `Ready`.
    Append(Append),
    /// A snapshot at this index.
    Compaction { index: u64 },
}

/// A `Ready` whose entries and hard state are in the store's memory, but not yet durable.
pub(super) struct Append {
    number: u64,
    entries: Vec<Entry>,
    /// Sent after the write.
    messages: Vec<Message>,
}

/// A write that failed because the disk is full.
pub(super) enum Retry {
    Append(Append),
    Install(Box<Ready>),
}

/// Whether a message can be sent before the state that preceded it is durable.
fn promises_nothing(message: &Message, durable_term: u64) -> bool {
    use MessageType::{
        MsgAppend, MsgAppendResponse, MsgHeartbeat, MsgHeartbeatResponse, MsgSnapshot, MsgTimeoutNow,
    };
    let kind = message.get_msg_type();
    // A sole voter leads before its term is durable, and could lead the same term again after a crash.
    matches!(kind, MsgAppend | MsgHeartbeat | MsgSnapshot | MsgTimeoutNow) && message.term <= durable_term
        || kind == MsgHeartbeatResponse
        || kind == MsgAppendResponse && message.reject
}

impl RaftNode {
    /// See [`RaftDriver::write_in_background`](crate::RaftDriver::write_in_background).
    pub(crate) fn write_in_background(&mut self, wake: Box<dyn Fn() + Send + Sync>) -> RaftWriter {
        self.writer.get_or_insert_with(|| RaftWriter::new(wake)).clone()
    }

    /// Completes the write in flight if it has run, or repeats one that found the disk full.
    pub(super) fn resume_write(&mut self) -> Result<(), RaftError> {
        if let Some(written) = self.writer.as_ref().and_then(RaftWriter::take_written)
            && let Some(InFlight { purpose, applied, .. }) = self.in_flight.take()
        {
            let is_append = matches!(purpose, Purpose::Append(_));
            self.finish_write(written, purpose)?;
            // Under constant load, this is the only moment without a write in flight.
            return if is_append && self.stalled.is_none() { self.compact(&applied) } else { Ok(()) };
        }
        match self.stalled.take() {
            Some(Retry::Append(append)) => {
                let written = self.raw.mut_store().begin_append(&append.entries).run();
                self.finish_write(written, Purpose::Append(append))
            }
            Some(Retry::Install(ready)) => self.install(*ready),
            None => Ok(()),
        }
    }

    /// Starts to persist a `Ready`.
    pub(super) fn persist(&mut self, ready: Ready) -> Result<(), RaftError> {
        if !ready.snapshot().is_empty() {
            return self.install(ready);
        }
        let (must_sync, durable_term) = (ready.must_sync(), self.raw.store().current_term());
        self.raw.mut_store().stage(ready.hs(), ready.entries());
        let append = self.accept(ready);
        if !must_sync {
            self.on_durable(append);
            return Ok(());
        }
        let write = self.raw.mut_store().begin_append(&append.entries);
        self.start_write(write, Purpose::Append(append), durable_term)
    }

    /// Gives a write to the writer, or runs it here.
    ///
    /// A node that bootstraps, rejoins or recovers the quorum serves no clients yet, and always runs it here. Its state
    /// files and restarts of raft therefore never overlap with a write.
    pub(super) fn start_write(
        &mut self,
        write: Write,
        mut purpose: Purpose,
        durable_term: u64,
    ) -> Result<(), RaftError> {
        let is_member = self.cluster_id().is_some() && !self.is_rejoining() && self.recovery.is_none();
        let Some(writer) = self.writer.as_ref().filter(|_| is_member) else {
            return self.finish_write(write.run(), purpose);
        };
        writer.submit(write);
        if let Purpose::Append(Append { messages, .. }) = &mut purpose {
            self.send(messages.extract_if(.., |message| promises_nothing(message, durable_term)).collect());
        }
        self.in_flight = Some(InFlight { purpose, durable_term, applied: self.applied_state() });
        Ok(())
    }

    fn finish_write(&mut self, written: Written, purpose: Purpose) -> Result<(), RaftError> {
        // Raft's applied index covers only durable entries, so it may still read some that the image includes.
        let needed_after = self.raw.raft.raft_log.applied;
        let outcome = self.raw.mut_store().finish(written, needed_after);
        match purpose {
            Purpose::Append(append) => {
                if self.had_space(outcome)? {
                    self.on_durable(append);
                } else {
                    self.stalled = Some(Retry::Append(append));
                }
                Ok(())
            }
            Purpose::Compaction { index } => self.on_compacted(index, outcome),
        }
    }

    /// Replaces the log with the leader's snapshot, on this thread: a node that is so far behind cannot renew its lease.
    fn install(&mut self, ready: Ready) -> Result<(), RaftError> {
        // Decode before writing: the node must not replace its state with a snapshot that it cannot use.
        let image = MetadataImage::decode_snapshot(&ready.snapshot().data)?;
        let (index, applied) = (ready.snapshot().get_metadata().index, image.applied_index());
        if index != applied.get() {
            let reason =
                format!("it replaces the log up to entry {index}, but has the image at entry {applied}");
            return Err(SnapshotError::Inconsistent { reason }.into());
        }
        self.check_cluster(&image)?;
        let outcome = self.raw.mut_store().install(ready.snapshot(), ready.hs(), ready.entries());
        if !self.had_space(outcome)? {
            self.stalled = Some(Retry::Install(Box::new(ready)));
            return Ok(());
        }
        self.apply_conf_state(ready.snapshot().get_metadata().get_conf_state().clone());
        // No node takes a snapshot before the two-voter quorum is confirmed.
        self.is_pair_confirmed = true;
        tracing::info!(index = %image.applied_index(), "metadata snapshot installed");
        self.metrics.snapshots_installed_count = self.metrics.snapshots_installed_count.saturating_add(1);
        self.publish(image, None);
        self.complete_from_image();
        let append = self.accept(ready);
        self.on_durable(append);
        Ok(())
    }

    /// Returns a `Ready` to raft once its contents can be read from the store.
    fn accept(&mut self, mut ready: Ready) -> Append {
        let (entries, messages) = (ready.take_entries(), ready.take_persisted_messages());
        let append = Append { number: ready.number(), entries, messages };
        self.raw.advance_append_async(ready);
        append
    }

    fn on_durable(&mut self, append: Append) {
        self.send(append.messages);
        self.raw.on_persist_ready(append.number);
        self.raw.advance_apply();
    }

    /// Returns `false` if a write found the disk full, and logs when that changes.
    fn had_space(&mut self, outcome: Result<(), StoreError>) -> Result<bool, RaftError> {
        let was_full = std::mem::replace(&mut self.is_full_logged, outcome.is_err());
        match outcome {
            Ok(()) if was_full => tracing::info!("the metadata log has disk space again"),
            Err(StoreError::NoSpace { path, source }) if !was_full => {
                tracing::error!(path = %path.display(), error = %source, "the metadata log is waiting for disk space");
            }
            Ok(()) | Err(StoreError::NoSpace { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(!self.is_full_logged)
    }

    /// Sends and applies everything that does not depend on the write in flight, if there is one.
    pub(super) fn advance_during_write(&mut self) -> Result<(), RaftError> {
        let Some(InFlight { durable_term, .. }) = self.in_flight else { return Ok(()) };
        // Applying a configuration change can commit further entries.
        loop {
            let states = std::mem::take(&mut self.raw.raft.read_states);
            self.on_read_states(states);
            let held = &mut self.raw.raft.msgs;
            let messages = held.extract_if(.., |message| promises_nothing(message, durable_term)).collect();
            held.drain(..held.len().saturating_sub(HELD_MESSAGES_MAX));
            self.send(messages);
            let (log, applied_index) = (&self.raw.raft.raft_log, self.image.applied_index().get());
            if log.committed <= applied_index || self.raw.snap().is_some() {
                return Ok(());
            }
            let (first, end) = (applied_index.saturating_add(1), log.committed.saturating_add(1));
            let entries = log.slice(first, end, None, GetEntriesContext::empty(false))?;
            self.apply(entries)?;
        }
    }

    /// Lets the leader continue after the entries that a follower reports as committed. A follower with a stalled disk
    /// acknowledges no probe, so it would get the same entries again and again.
    pub(super) fn probe_after_committed(&mut self, message: &Message) {
        let next_index = message.commit.min(self.raw.raft.raft_log.committed).saturating_add(1);
        if message.get_msg_type() == MessageType::MsgHeartbeatResponse
            && message.term == self.raw.raft.term
            && let Some(progress) = self.raw.raft.mut_prs().get_mut(message.from)
            && progress.state == ProgressState::Probe
        {
            progress.next_idx = progress.next_idx.max(next_index);
        }
    }

    /// Whether an election would make this node the leader before its log is durable, which raft forbids.
    pub(super) fn would_lead_too_early(&self) -> bool {
        self.in_flight.is_some() && self.raw.raft.prs().is_singleton()
    }

    /// Whether a vote of this node, for itself or another, waits for a write.
    pub(super) fn is_syncing_vote(&self) -> bool {
        let written = match &self.in_flight {
            Some(InFlight { purpose: Purpose::Append(append), .. }) => append.messages.as_slice(),
            Some(_) => &[],
            None => return false,
        };
        written.iter().chain(&self.raw.raft.msgs).any(|message| {
            let kind = message.get_msg_type();
            kind == MessageType::MsgRequestVote
                || kind == MessageType::MsgRequestVoteResponse && !message.reject
        })
    }

    /// Prepares a message that arrives during a write. Returns `false` if it must be dropped.
    pub(super) fn admit_during_write(&self, message: &mut Message) -> bool {
        let (log, kind) = (&self.raw.raft.raft_log, message.get_msg_type());
        if kind != MessageType::MsgAppend {
            return kind != MessageType::MsgTimeoutNow || !self.would_lead_too_early();
        }
        // After an election or a lost message, the leader resends from the last acknowledged entry. Raft ignores an
        // append that starts below the commit index, so skip that part.
        if let Some(at) = message.entries.iter().position(|entry| entry.index == log.committed) {
            (message.index, message.log_term) = (log.committed, message.entries[at].term);
            message.entries = message.entries.as_slice()[at + 1..].into();
        }
        log.unstable.entries_size < UNWRITTEN_BYTES_MAX
    }
}

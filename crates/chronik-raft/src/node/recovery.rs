//! Quorum recovery after a majority is permanently lost, such as one of two voters: an operator makes the node with the
//! longest log the sole voter.
//!
//! The node first listens to its peers. It refuses to recover if there is a leader, because then nothing is lost, or if
//! another node has a longer log. Entries that only the lost nodes had are discarded. A node that later returns with
//! its old log learns of the recovery, drops its metadata and rejoins.

use std::cmp::Reverse;
use std::str::FromStr;

use chronik_metadata::reported_cluster_id;
use chronik_metadata::{CommandBatch, MetadataImage};
use chronik_types::{LogIndex, MonotonicMs, NodeId, Term};
use raft::GetEntriesContext;
use raft::eraftpb::{EntryType, Message, MessageType};

use super::rejoin::PRIORITY_OF_ONE_OF_TWO;
use super::{RaftError, RaftNode, StepError, raw_node};
use crate::store::{LogStore, node_id};

/// How long a node listens before it recovers the quorum, in milliseconds. A node without a leader requests votes every
/// second.
const LISTEN_MS: u64 = 10_000;

/// Messages carry the recovery number in the upper half of their priority field, which raft does not use. Builds
/// without quorum recovery send 0.
const NUMBER_SHIFT: u32 = 32;
const NUMBER_MAX: u64 = (1 << 31) - 1;

/// The value of `quorum.recover`: a cluster id and a recovery number. The number prevents a second recovery if the node
/// restarts with the same setting.
///
/// `abc` is the first recovery of cluster `abc`, and `abc:2` the second.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumRecovery {
    /// The cluster id.
    pub cluster_id: String,
    /// The recovery number, starting at 1.
    pub number: u64,
}

impl FromStr for QuorumRecovery {
    type Err = std::convert::Infallible;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let numbered = text.rsplit_once(':');
        let numbered = numbered.and_then(|(cluster_id, number)| Some((cluster_id, number.parse().ok()?)));
        let (cluster_id, number) = numbered.unwrap_or((text, 1));
        Ok(Self { cluster_id: cluster_id.to_owned(), number })
    }
}

impl std::fmt::Display for QuorumRecovery {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.cluster_id)?;
        if self.number == 1 { Ok(()) } else { write!(f, ":{}", self.number) }
    }
}

/// A pending quorum recovery.
pub(super) struct Recovery {
    /// When the listening period ends.
    recovers_at: Option<MonotonicMs>,
    /// A node whose log is longer than this one's.
    longer: Option<NodeId>,
}

fn refused(reason: String) -> RaftError {
    RaftError::NotRecovered { reason }
}

impl Recovery {
    /// Validates the requested recovery. Returns `None` if there is none, or if it is already complete.
    pub(super) fn of(wanted: Option<&QuorumRecovery>, store: &LogStore) -> Result<Option<Self>, RaftError> {
        let Some(wanted) = wanted else { return Ok(None) };
        let own = store.cluster_id().map(|own| &**own);
        if own.is_none_or(|own| ![own, reported_cluster_id(own)].contains(&wanted.cluster_id.as_str())) {
            let own = own.unwrap_or("no cluster");
            return Err(refused(format!(
                "this data directory belongs to {own}, not to {}",
                wanted.cluster_id
            )));
        }
        let done = store.recovery();
        if wanted.number <= done {
            tracing::warn!(
                "Quorum recovery {} is already complete; remove the quorum.recover setting",
                wanted.number
            );
            return Ok(None);
        }
        let next = QuorumRecovery { cluster_id: wanted.cluster_id.clone(), number: done.saturating_add(1) };
        if wanted.number != next.number {
            return Err(refused(format!("the value for the next recovery is {next}")));
        }
        tracing::warn!(
            "Quorum recovery: listening to other nodes for {} s, then this node becomes the only voter",
            LISTEN_MS / 1_000
        );
        Ok(Some(Self { recovers_at: None, longer: None }))
    }
}

impl RaftNode {
    /// The number of the last quorum recovery of this node's metadata.
    pub(super) fn recovery(&self) -> u64 {
        self.raw.store().recovery()
    }

    /// Compares a candidate's log with this node's.
    pub(super) fn compare_candidate_log(&mut self, message: &Message) {
        let is_vote_request =
            matches!(message.get_msg_type(), MessageType::MsgRequestVote | MessageType::MsgRequestPreVote);
        let log = &self.raw.raft.raft_log;
        // With equal logs, the node with the lower id recovers.
        let own = (log.last_term(), log.last_index(), Reverse(self.raw.raft.id));
        let is_longer = own < (message.log_term, message.index, Reverse(message.from));
        if let Some(recovery) = &mut self.recovery
            && is_vote_request
            && is_longer
        {
            recovery.longer = node_id(message.from);
        }
    }

    /// Performs a pending recovery once the listening period has passed without a leader or a longer log.
    pub(super) fn advance_recovery(&mut self) -> Result<(), RaftError> {
        let Some(recovery) = &mut self.recovery else { return Ok(()) };
        let recovers_at = *recovery.recovers_at.get_or_insert(self.now.plus_ms(LISTEN_MS));
        let longer = recovery.longer;
        if let Some(leader) = self.leader() {
            return Err(refused(format!("a majority is available, and node {leader} is the leader")));
        }
        if let Some(longer) = longer {
            return Err(refused(format!(
                "node {longer} has more metadata, or as much and a lower id, so recover that node instead"
            )));
        }
        if self.now < recovers_at || self.stalled.is_some() {
            return Ok(());
        }
        self.recovery = None;
        self.become_sole_voter()
    }

    fn become_sole_voter(&mut self) -> Result<(), RaftError> {
        let image = self.image_of_whole_log()?;
        let mut store = self.raw.mut_store().take();
        store.recover(&image)?;
        self.raw = raw_node(&self.config, &self.timeouts, store, &image)?;
        let conf_state = raft::Storage::initial_state(self.raw.store())?.conf_state;
        self.apply_conf_state(conf_state);
        self.log_recovery(&image);
        self.publish(image, None);
        self.complete_from_image();
        self.raw.campaign()?;
        Ok(())
    }

    /// Applies all entries of this node's log, including uncommitted ones, to a copy of the image.
    fn image_of_whole_log(&self) -> Result<MetadataImage, RaftError> {
        let mut image = MetadataImage::clone(&self.image);
        let log = &self.raw.raft.raft_log;
        let first = image.applied_index().get().saturating_add(1);
        let end = log.last_index().saturating_add(1);
        if end <= first {
            return Ok(image);
        }
        for entry in log.slice(first, end, None, GetEntriesContext::empty(false))? {
            let (index, term) = (LogIndex(entry.index), Term(entry.term));
            let is_batch = entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty();
            image = if is_batch {
                image.apply(index, term, &CommandBatch::decode_entry(index, &entry.data)?)?.image
            } else {
                image.skip(index, term)
            };
        }
        Ok(image)
    }

    /// Logs the recovery, and the partitions whose ISR does not include this node.
    fn log_recovery(&self, image: &MetadataImage) {
        let own = self.config.node_id;
        let waiting = image.topics().flat_map(|topic| {
            let partitions = topic.partitions().filter(|(_, state)| !state.isr.contains(&own));
            partitions.map(|(index, _)| format!("{}-{index}", topic.name)).collect::<Vec<_>>()
        });
        let names: Vec<String> = waiting.collect();
        tracing::warn!(
            "Quorum recovery: this node is the only voter from entry {} on",
            image.applied_index()
        );
        if !names.is_empty() {
            tracing::warn!(
                "These partitions need an in-sync replica to return, or an unclean leader election: {}",
                names.join(", ")
            );
        }
    }

    /// Adds this node's recovery number to a message.
    pub(super) fn add_recovery_number(&self, message: &mut Message) {
        let number = self.recovery().min(NUMBER_MAX);
        message.priority |= number.cast_signed() << NUMBER_SHIFT;
    }

    /// Strips a message's recovery number, and returns whether it equals this node's. A sender with a lower number
    /// learns of the recovery from the leader's messages.
    pub(super) fn has_same_recovery(&mut self, message: &mut Message) -> Result<bool, StepError> {
        let number = message.priority.cast_unsigned() >> NUMBER_SHIFT;
        message.priority &= !(NUMBER_MAX.cast_signed() << NUMBER_SHIFT);
        // No checksum covers a node's number, so only a node with all committed entries can make this one drop its log.
        let is_trusted = message.priority == PRIORITY_OF_ONE_OF_TWO
            || self.is_log_empty()
            || matches!(
                message.get_msg_type(),
                MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot
            );
        // During a write, the recovery file waits for a later message.
        if self.recovery() < number && is_trusted && self.in_flight.is_none() {
            self.mark_superseded(number).map_err(StepError::Fatal)?;
        }
        Ok(self.recovery() == number)
    }

    /// Handles a recovery that other nodes performed without this node's log.
    fn mark_superseded(&mut self, number: u64) -> Result<(), RaftError> {
        let is_new = self.is_log_empty();
        self.raw.mut_store().mark_superseded(number, is_new)?;
        if is_new { Ok(()) } else { Err(RaftError::Superseded) }
    }
}

//! A majority that is gone for good, as one of two nodes: an operator has the node with the longest log decide alone.
//!
//! The node listens first. Where anybody leads nothing is lost, and where another node's log is longer that one is to go on. What
//! only the lost nodes had decided is gone. Those that come back later with what they had are told so, and begin anew.

use std::cmp::Reverse;
use std::str::FromStr;

use chronik_metadata::{CommandBatch, MetadataImage};
use chronik_types::{LogIndex, MonotonicMs, NodeId, Term};
use raft::GetEntriesContext;
use raft::eraftpb::{EntryType, Message, MessageType};

use super::{RaftError, RaftNode, StepError, raw_node};
use crate::store::{LogStore, node_id};

/// How long a node listens before it decides alone, in milliseconds. One that finds no leader asks for votes every second.
const LISTEN_MS: u64 = 10_000;

/// Where the number of a recovery stands in a message: raft has no use for the upper half of a priority, and builds that know of no
/// recovery send 0.
const NUMBER_SHIFT: u32 = 32;
const NUMBER_MAX: u64 = (1 << 31) - 1;

/// An operator's word that a majority is lost: the cluster, and which recovery of it this is. So it does not happen again when the
/// node is started with the same word a second time.
///
/// `abc` stands for the first recovery of cluster `abc`, and `abc:2` for the second.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumRecovery {
    /// The cluster.
    pub cluster_id: String,
    /// Its number, from 1.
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

/// A recovery that is to come.
pub(super) struct Recovery {
    /// When the node has listened for long enough.
    decides_at: Option<MonotonicMs>,
    /// A node whose log is longer than this one's.
    longer: Option<NodeId>,
}

fn refused(reason: String) -> RaftError {
    RaftError::NotRecovered { reason }
}

impl Recovery {
    /// What is to be done about an operator's word, if it has not been done yet.
    pub(super) fn of(wanted: Option<&QuorumRecovery>, store: &LogStore) -> Result<Option<Self>, RaftError> {
        let Some(wanted) = wanted else { return Ok(None) };
        let own = store.cluster_id();
        if own.is_none_or(|own| **own != *wanted.cluster_id) {
            let own = own.map_or("no cluster", |own| own);
            return Err(refused(format!(
                "this data directory belongs to {own}, and not to {}",
                wanted.cluster_id
            )));
        }
        let done = store.recovery();
        if wanted.number <= done {
            tracing::warn!(
                "Recovery {} of the quorum is over: remove quorum.recover from the settings",
                wanted.number
            );
            return Ok(None);
        }
        let next = QuorumRecovery { cluster_id: wanted.cluster_id.clone(), number: done.saturating_add(1) };
        if wanted.number != next.number {
            return Err(refused(format!("the next one is called {next}")));
        }
        tracing::warn!("This node listens for {} s, and decides alone from then on", LISTEN_MS / 1_000);
        Ok(Some(Self { decides_at: None, longer: None }))
    }
}

impl RaftNode {
    /// The last recovery from a lost majority that this node's metadata has gone through.
    pub(super) fn recovery(&self) -> u64 {
        self.raw.store().recovery()
    }

    /// Looks at the log of a node that asks for votes.
    pub(super) fn note_candidate(&mut self, message: &Message) {
        let asks =
            matches!(message.get_msg_type(), MessageType::MsgRequestVote | MessageType::MsgRequestPreVote);
        let log = &self.raw.raft.raft_log;
        // Of two that have the same, the one with the lower id goes on.
        let own = (log.last_term(), log.last_index(), Reverse(self.raw.raft.id));
        let is_longer = own < (message.log_term, message.index, Reverse(message.from));
        if let Some(recovery) = &mut self.recovery
            && asks
            && is_longer
        {
            recovery.longer = node_id(message.from);
        }
    }

    /// Decides alone once it is clear that nobody else does.
    pub(super) fn pursue_recovery(&mut self) -> Result<(), RaftError> {
        let Some(recovery) = &mut self.recovery else { return Ok(()) };
        let decides_at = *recovery.decides_at.get_or_insert(self.now.plus_ms(LISTEN_MS));
        let longer = recovery.longer;
        if let Some(leader) = self.leader() {
            return Err(refused(format!("a majority is there, and node {leader} leads it")));
        }
        if let Some(longer) = longer {
            return Err(refused(format!(
                "node {longer} has more metadata, or as much and a lower id: start that one with it"
            )));
        }
        if self.now < decides_at || self.stalled.is_some() {
            return Ok(());
        }
        self.recovery = None;
        self.decide_alone()
    }

    fn decide_alone(&mut self) -> Result<(), RaftError> {
        let image = self.image_of_all()?;
        let mut store = self.raw.mut_store().take();
        store.recover(&image)?;
        self.raw = raw_node(&self.config, &self.timeouts, store, &image)?;
        let conf_state = raft::Storage::initial_state(self.raw.store())?.conf_state;
        self.follow_quorum(conf_state);
        self.tell_waiting(&image);
        self.publish(image, None);
        self.answer_from_image();
        self.raw.campaign()?;
        Ok(())
    }

    /// What all entries of this node's log lead to, committed or not.
    fn image_of_all(&self) -> Result<MetadataImage, RaftError> {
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

    /// Names the partitions of which this node has no replica in sync.
    fn tell_waiting(&self, image: &MetadataImage) {
        let own = self.config.node_id;
        let waiting = image.topics().flat_map(|topic| {
            let partitions = topic.partitions().filter(|(_, state)| !state.isr.contains(&own));
            partitions.map(|(index, _)| format!("{}-{index}", topic.name)).collect::<Vec<_>>()
        });
        let names: Vec<String> = waiting.collect();
        tracing::warn!("This node decides alone from entry {} on", image.applied_index());
        if !names.is_empty() {
            tracing::warn!(
                "These partitions wait for a node with a replica in sync, or for an unclean election: {}",
                names.join(", ")
            );
        }
    }

    /// Says in a message which recovery this node has gone through.
    pub(super) fn stamp(&self, message: &mut Message) {
        let number = self.recovery().min(NUMBER_MAX);
        message.priority |= number.cast_signed() << NUMBER_SHIFT;
    }

    /// Whether a message is of the same metadata as this node's. A sender that lags behind is told so by whoever leads.
    pub(super) fn is_of_same_metadata(&mut self, message: &mut Message) -> Result<bool, StepError> {
        let number = message.priority.cast_unsigned() >> NUMBER_SHIFT;
        message.priority &= !(NUMBER_MAX.cast_signed() << NUMBER_SHIFT);
        if self.recovery() < number {
            self.give_way(number).map_err(StepError::Fatal)?;
        }
        Ok(self.recovery() == number)
    }

    /// Others have gone on after a majority was lost, without what this node has.
    fn give_way(&mut self, number: u64) -> Result<(), RaftError> {
        let is_new = self.has_nothing();
        self.raw.mut_store().give_way(number, is_new)?;
        if is_new { Ok(()) } else { Err(RaftError::Superseded) }
    }
}

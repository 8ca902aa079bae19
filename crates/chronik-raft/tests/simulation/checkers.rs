//! Checks the invariants after every step.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use chronik_disk::SimDisk;
use chronik_metadata::{Delta, MetadataImage, PartitionImage};
use chronik_raft::RaftNode;
use chronik_raft::inspect::{LogSummary, MessageKind, MessageSummary, summarize_log};
use chronik_types::{LogIndex, NodeId, PartitionEpoch, Term, TopicId};

/// The invariants from `docs/ARCHITECTURE.md`, plus liveness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// RAFT-1.
    OneLeaderPerTerm,
    /// RAFT-2.
    LogsMatch,
    /// RAFT-3.
    CommittedSurvives,
    /// RAFT-4.
    PromisesAreDurable,
    /// META-1.
    EqualImages,
    /// META-2.
    PartitionEpochs,
    /// META-3.
    IsrWithinReplicas,
    /// META-4.
    AssignedOnce,
    /// An acknowledged request has taken effect exactly once, and a rejected one never.
    ExactlyOnce,
    /// A barrier's image includes every request that was acknowledged before it.
    Barrier,
    /// A cluster without faults elects, commits and catches up.
    Liveness,
}

#[derive(Clone, Debug)]
pub(crate) struct Violation {
    pub(crate) rule: Rule,
    #[expect(dead_code, reason = "it is printed")]
    pub(crate) text: String,
}

/// The identity of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Seen {
    term: u64,
    data_crc: u32,
}

#[derive(Default)]
pub(crate) struct Checkers {
    pub(crate) violations: Vec<Violation>,
    /// If set, only this rule is checked, for runs that violate others first.
    only: Option<Rule>,
    leaders: BTreeMap<Term, NodeId>,
    /// For each index and term, the entry's CRC and the previous entry's term.
    logs: BTreeMap<(u64, u64), (u32, Option<u64>)>,
    /// Each committed entry, and the lowest term in which a node knew that it was committed.
    committed: BTreeMap<u64, (Seen, Term)>,
    images: BTreeMap<LogIndex, u32>,
    /// Each partition's state at each of its epochs.
    partitions: BTreeMap<(TopicId, PartitionEpoch), Arc<PartitionImage>>,
    replicas: BTreeMap<TopicId, Arc<[NodeId]>>,
    /// Each node's state at its last check.
    last_checked: BTreeMap<NodeId, (bool, Term, LogIndex, LogIndex)>,
    /// Each node's durable state, with the disk's operation count at that time.
    durable: BTreeMap<NodeId, (u64, LogSummary)>,
}

impl Checkers {
    pub(crate) fn new(only: Option<Rule>) -> Self {
        Self { only, ..Self::default() }
    }

    pub(crate) fn report(&mut self, rule: Rule, text: String) {
        // One is enough to fail, and a broken run has thousands.
        if self.violations.len() < 20 && self.only.is_none_or(|only| only == rule) {
            self.violations.push(Violation { rule, text });
        }
    }

    /// Forgets a node's durable state after its disk is replaced.
    pub(crate) fn forget_disk(&mut self, id: NodeId) {
        self.durable.remove(&id);
    }

    pub(crate) fn term_max(&self) -> u64 {
        self.leaders.keys().next_back().map_or(0, |term| term.get())
    }

    /// META-1, for each image that a node publishes.
    pub(crate) fn image(&mut self, node: NodeId, image: &MetadataImage) {
        let index = image.applied_index();
        let crc = chronik_types::crc32c(&image.encode_snapshot());
        let known = *self.images.entry(index).or_insert(crc);
        if known != crc {
            self.report(Rule::EqualImages, format!("node {node} has a different image at entry {index}"));
        }
    }

    /// META-2 to META-4, for each change that a node publishes. Every topic has one partition here.
    pub(crate) fn partitions(&mut self, node: NodeId, delta: &Delta) {
        for change in &delta.partitions_changed {
            self.partition(node, change.topic_id, change.old.as_ref(), &change.new);
        }
    }

    pub(crate) fn partition(
        &mut self,
        node: NodeId,
        topic_id: TopicId,
        old: Option<&Arc<PartitionImage>>,
        new: &Arc<PartitionImage>,
    ) {
        let known =
            Arc::clone(self.partitions.entry((topic_id, new.partition_epoch)).or_insert(Arc::clone(new)));
        if known != *new || old.is_some_and(|old| new.partition_epoch <= old.partition_epoch) {
            let text = format!("node {node}: {old:?} became {new:?}, and {known:?} has that epoch");
            self.report(Rule::PartitionEpochs, text);
        }
        if new.isr.iter().any(|member| !new.replicas.contains(member))
            || new.leader.is_some_and(|leader| !new.isr.contains(&leader))
        {
            self.report(Rule::IsrWithinReplicas, format!("node {node}: {topic_id} is {new:?}"));
        }
        let replicas = self.replicas.entry(topic_id).or_insert(Arc::clone(&new.replicas));
        if *replicas != new.replicas {
            let text = format!("node {node}: {topic_id} was assigned to {replicas:?} and is {new:?}");
            self.report(Rule::AssignedOnce, text);
        }
    }

    /// RAFT-1 to RAFT-3, after each step of a node.
    pub(crate) fn node(&mut self, id: NodeId, node: &RaftNode) {
        let quorum = node.quorum();
        let now = (quorum.is_leader, quorum.term, quorum.commit_index, node.last_index());
        if self.last_checked.insert(id, now) == Some(now) {
            return;
        }
        let last_index = node.last_index().get();
        // A sole voter leads before its first write. If it crashes then, it leads the same term again with other entries.
        // The first ones must not reach another node, whose log is checked.
        let has_written = node.log_entry(quorum.commit_index).is_some_and(|(term, _)| term == quorum.term);
        if has_written || quorum.voters != [id] {
            self.logs(id, node, (quorum.commit_index, quorum.term), last_index);
        }
        if quorum.is_leader {
            let known = *self.leaders.entry(quorum.term).or_insert(id);
            if known != id {
                self.report(
                    Rule::OneLeaderPerTerm,
                    format!("nodes {known} and {id} both lead term {}", quorum.term),
                );
            }
            self.leader_has_all(id, node, quorum.term, last_index);
        }
    }

    fn logs(
        &mut self,
        id: NodeId,
        node: &RaftNode,
        (commit_index, node_term): (LogIndex, Term),
        last_index: u64,
    ) {
        let mut before = None;
        for index in last_index.saturating_sub(12)..=last_index {
            let Some((term, data)) = node.log_entry(LogIndex(index)) else { continue };
            let before = before.replace(term.get());
            let data_crc = chronik_types::crc32c(&data);
            let known = self.logs.entry((index, term.get())).or_insert((data_crc, before));
            let same_before = known.1.is_none() || before.is_none() || known.1 == before;
            if known.0 != data_crc || !same_before {
                self.report(
                    Rule::LogsMatch,
                    format!("node {id} differs at or before entry {index} of term {term}"),
                );
            }
            if index <= commit_index.get() {
                let seen = Seen { term: term.get(), data_crc };
                let (known, known_in) = self.committed.entry(index).or_insert((seen, node_term));
                *known_in = node_term.min(*known_in);
                let known = *known;
                if known != seen {
                    self.report(
                        Rule::CommittedSurvives,
                        format!("entry {index} was committed as {known:?}, and node {id} has {seen:?}"),
                    );
                }
            }
        }
    }

    /// A leader has every entry that was committed up to its term. A stale leader may lack later ones.
    fn leader_has_all(&mut self, id: NodeId, node: &RaftNode, term: Term, last_index: u64) {
        let due = self.committed.iter().rev().filter(|(_, (_, known_in))| *known_in <= term);
        let recent: Vec<(u64, Seen)> = due.take(12).map(|(index, (seen, _))| (*index, *seen)).collect();
        for (index, seen) in recent {
            let found = node.log_entry(LogIndex(index));
            let found =
                found.map(|(term, data)| Seen { term: term.get(), data_crc: chronik_types::crc32c(&data) });
            if last_index < index || found.is_some_and(|found| found != seen) {
                self.report(
                    Rule::CommittedSurvives,
                    format!(
                        "entry {index} was committed as {seen:?}; leader {id} has {found:?} and ends at {last_index}"
                    ),
                );
            }
        }
    }

    /// RAFT-4, for each outgoing message: whatever it acknowledges is already durable.
    pub(crate) fn message(&mut self, id: NodeId, message: &MessageSummary, disk: &SimDisk, dir: &Path) {
        let promises = match message.kind {
            MessageKind::AppendResponse | MessageKind::VoteResponse => !message.reject,
            MessageKind::Vote => true,
            MessageKind::Append
            | MessageKind::PreVote
            | MessageKind::PreVoteResponse
            | MessageKind::Snapshot
            | MessageKind::Heartbeat
            | MessageKind::HeartbeatResponse
            | MessageKind::TransferLeader
            | MessageKind::TimeoutNow
            | MessageKind::Forward
            | MessageKind::ForwardReply
            | MessageKind::Barrier
            | MessageKind::BarrierReply
            | MessageKind::BrokerHeartbeat
            | MessageKind::Lost
            | MessageKind::TakenBack
            | MessageKind::KnownFormat => false,
        };
        if !promises || self.only.is_some_and(|only| only != Rule::PromisesAreDurable) {
            return;
        }
        let operation_count = disk.operation_count();
        let known = self.durable.get(&id).filter(|(count, _)| *count == operation_count);
        let durable = if let Some((_, durable)) = known {
            durable.clone()
        } else {
            match summarize_log(Arc::new(disk.durable_copy()), dir, id) {
                Ok(durable) => durable,
                Err(error) => {
                    self.report(
                        Rule::PromisesAreDurable,
                        format!("node {id} would not start again: {error}"),
                    );
                    return;
                }
            }
        };
        self.durable.insert(id, (operation_count, durable.clone()));
        let kept = match message.kind {
            MessageKind::AppendResponse => {
                message.term <= durable.term && message.index <= durable.last_index
            }
            MessageKind::VoteResponse => {
                message.term < durable.term
                    || (message.term == durable.term && durable.voted_for == message.to)
            }
            // A candidate promises not to vote for another node.
            MessageKind::Vote
            | MessageKind::Append
            | MessageKind::PreVote
            | MessageKind::PreVoteResponse
            | MessageKind::Snapshot
            | MessageKind::Heartbeat
            | MessageKind::HeartbeatResponse
            | MessageKind::TransferLeader
            | MessageKind::TimeoutNow
            | MessageKind::Forward
            | MessageKind::ForwardReply
            | MessageKind::Barrier
            | MessageKind::BarrierReply
            | MessageKind::BrokerHeartbeat
            | MessageKind::Lost
            | MessageKind::TakenBack
            | MessageKind::KnownFormat => {
                message.term < durable.term || (message.term == durable.term && durable.voted_for == Some(id))
            }
        };
        if !kept {
            self.report(
                Rule::PromisesAreDurable,
                format!("node {id} sends {message:?} and has only {durable:?} on its disk"),
            );
        }
    }
}

//! Partition records: assignment, leader and in-sync replicas.
//!
//! | command | leader | ISR | leader epoch | partition epoch |
//! |---|---|---|---|---|
//! | `AssignPartition` | none | empty | the topic's first, minus 1 | 0 |
//! | `SetPartitionLeader` from the ISR | as given | same | +1 | +1 |
//! | `SetPartitionLeader`, ISR empty or `unclean` | as given | only the leader | +1 | +1 |
//! | `SetPartitionLeader` from the ELR | as given | only the leader; the others join the ELR | +1 | +1 |
//! | `SetPartitionLeader` to none | none | same | +1 | +1 |
//! | `UpdateIsr` | same | as given | same | +1 |
//!
//! An election from outside the ISR and the ELR starts leader recovery (KIP-704). So does the return of a last known
//! leader that may have lost records. The leader ends the recovery with an `UpdateIsr`.
//!
//! A command that changes nothing does not bump an epoch.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_types::{BrokerEpoch, LeaderEpoch, NodeId, PartitionEpoch, PartitionIndex, TopicId};
use prost::Message;

use super::reassignment::REPLICA_COUNT_FORMAT;
use super::{
    ElectedLog, GUARANTEE_FORMAT, LogReport, PartitionKey, RECOVERY_FORMAT, Reassignment, Record,
    SCHEMA_REGISTRY_FORMAT, split,
};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::snapshot::{SnapshotError, inconsistent};

/// In [`UpdateIsr`], marks a broker whose epoch is unknown.
const ANY_BROKER_EPOCH: i64 = -1;

/// Adds a topic's next partition, with no leader, an empty ISR and partition epoch 0.
#[derive(Clone, PartialEq, Message)]
pub struct AssignPartition {
    /// The upper half of the topic's id.
    #[prost(fixed64, tag = "1")]
    pub topic_id_high: u64,
    /// The lower half.
    #[prost(fixed64, tag = "2")]
    pub topic_id_low: u64,
    /// The partition index, which must equal the topic's current partition count.
    #[prost(int32, tag = "3")]
    pub partition: i32,
    /// The replicas, without duplicates, preferred leader first.
    #[prost(int32, repeated, tag = "4")]
    pub replicas: Vec<i32>,
    /// The replica count set by an operator; absent to use the topic's replication factor.
    #[prost(uint32, optional, tag = "5")]
    pub wanted: Option<u32>,
}

impl AssignPartition {
    /// Places a partition on these nodes, the preferred leader first.
    pub fn new(topic_id: TopicId, partition: PartitionIndex, replicas: &[NodeId]) -> Self {
        let (topic_id_high, topic_id_low) = split(topic_id.0);
        Self {
            topic_id_high,
            topic_id_low,
            partition: partition.get(),
            replicas: replicas.iter().map(|node| node.get()).collect(),
            wanted: None,
        }
    }

    /// Sets the replica count chosen by an operator.
    #[must_use]
    pub fn with_wanted(mut self, wanted: Option<u32>) -> Self {
        self.wanted = wanted;
        self
    }
}

impl Record for AssignPartition {
    fn format_version(&self, first: u32) -> u32 {
        if self.wanted.is_some() { REPLICA_COUNT_FORMAT } else { first }
    }

    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let replicas: Arc<[NodeId]> = self.replicas.iter().copied().map(NodeId).collect();
        let distinct = has_no_duplicates(&replicas);
        if replicas.is_empty() || !distinct || replicas.iter().any(|node| node.get() < 0) {
            return Err(CommandError::InvalidReplicas { replicas: self.replicas.clone() });
        }
        for node in replicas.iter() {
            if draft.next.broker(*node).is_none() {
                return Err(CommandError::UnknownBroker { node: *node });
            }
        }
        let partition = PartitionIndex(self.partition);
        let topic = draft.topic_mut(self.topic_id())?;
        let next = topic.next_partition();
        if partition < next {
            return Err(CommandError::PartitionAssigned { topic: topic.name.to_string(), partition });
        }
        if next < partition {
            return Err(CommandError::PartitionGap { topic: topic.name.to_string(), partition, next });
        }
        let assigned = Arc::new(PartitionImage {
            replicas,
            isr: Arc::default(),
            elr: Arc::default(),
            leader: None,
            is_recovering: false,
            recovery_count: 0,
            recovery_epoch: None,
            elected_logs: Arc::default(),
            last_leader: None,
            reports: Arc::default(),
            rebooted: Arc::default(),
            last_in_sync: None,
            moving: None,
            wanted: self.wanted,
            dropped: Arc::default(),
            leader_epoch: LeaderEpoch(topic.first_leader_epoch().get().saturating_sub(1)),
            partition_epoch: PartitionEpoch(0),
        });
        topic.partitions.push_back_mut(assigned);
        draft.touched.partitions.insert((self.topic_id(), partition));
        Ok(CommandOutput::Done)
    }
}

/// Sets or clears a partition's leader and bumps its leader epoch. The leader must be in the ISR or the ELR, unless the
/// partition is new or `unclean` is set. A leader from outside the ISR becomes its only member. If it comes from the
/// ELR, the former ISR members join the ELR.
#[derive(Clone, PartialEq, Message)]
pub struct SetPartitionLeader {
    /// The upper half of the topic's id.
    #[prost(fixed64, tag = "1")]
    pub topic_id_high: u64,
    /// The lower half.
    #[prost(fixed64, tag = "2")]
    pub topic_id_low: u64,
    /// The partition index.
    #[prost(int32, tag = "3")]
    pub partition: i32,
    /// The leader; absent for none.
    #[prost(int32, optional, tag = "4")]
    pub leader: Option<i32>,
    /// The expected partition epoch; absent for any.
    #[prost(int32, optional, tag = "5")]
    pub partition_epoch: Option<i32>,
    /// Allows a leader from outside the ISR and the ELR, which may lose records (KIP-106). The partition is then
    /// recovering until an [`UpdateIsr`] reports that it has recovered (KIP-704).
    #[prost(bool, tag = "6")]
    pub unclean: bool,
    /// Bumps the leader epoch even if the leader is unchanged, as after an unclean restart.
    #[prost(bool, tag = "7")]
    pub always_new_epoch: bool,
}

impl SetPartitionLeader {
    /// Creates a clean election that accepts any partition epoch.
    pub fn new(topic_id: TopicId, partition: PartitionIndex, leader: Option<NodeId>) -> Self {
        let (topic_id_high, topic_id_low) = split(topic_id.0);
        Self {
            topic_id_high,
            topic_id_low,
            partition: partition.get(),
            leader: leader.map(NodeId::get),
            partition_epoch: None,
            unclean: false,
            always_new_epoch: false,
        }
    }
}

impl Record for SetPartitionLeader {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let (topic_id, index) = (self.topic_id(), PartitionIndex(self.partition));
        let (leader, key) = (self.leader.map(NodeId), PartitionKey { topic_id, index });
        let was_lost = leader.map_or(Ok(false), |leader| draft.admit_leader(leader, key, self.unclean))?;
        draft.change_partition(topic_id, index, self.partition_epoch, |topic, partition| {
            if leader == partition.leader && !self.always_new_epoch {
                return Ok(false);
            }
            if let Some(leader) = leader
                && (!partition.isr.contains(&leader) || was_lost)
            {
                if !partition.replicas.contains(&leader) {
                    return Err(CommandError::NotReplica {
                        topic: topic.to_owned(),
                        partition: index,
                        node: leader,
                    });
                }
                let is_eligible = partition.elr.contains(&leader);
                if !partition.is_new() && !self.unclean && !is_eligible {
                    return Err(CommandError::LeaderNotInSync {
                        topic: topic.to_owned(),
                        partition: index,
                        leader,
                        isr: partition.isr.to_vec(),
                    });
                }
                let holds = |node: &NodeId| partition.isr.contains(node) || partition.elr.contains(node);
                partition.is_recovering |= !partition.is_new() && !is_eligible;
                partition.elr = if is_eligible {
                    partition.replicas.iter().copied().filter(|node| *node != leader && holds(node)).collect()
                } else {
                    Arc::default()
                };
                partition.isr = Arc::new([leader]);
                partition.last_in_sync = None;
            }
            partition.leader = leader;
            let leader_epoch = partition.leader_epoch.get().checked_add(1);
            partition.leader_epoch =
                LeaderEpoch(leader_epoch.ok_or_else(|| CommandError::EpochExhausted {
                    topic: topic.to_owned(),
                    partition: index,
                })?);
            partition.dropped = Arc::default();
            Ok(true)
        })
    }
}

/// Sets a partition's ISR (KIP-497). It must be a non-empty subset of the replicas that includes the leader. While the
/// partition is recovering, it can have only one member.
#[derive(Clone, PartialEq, Message)]
pub struct UpdateIsr {
    /// The upper half of the topic's id.
    #[prost(fixed64, tag = "1")]
    pub topic_id_high: u64,
    /// The lower half.
    #[prost(fixed64, tag = "2")]
    pub topic_id_low: u64,
    /// The partition index.
    #[prost(int32, tag = "3")]
    pub partition: i32,
    /// The in-sync replicas, without duplicates.
    #[prost(int32, repeated, tag = "4")]
    pub isr: Vec<i32>,
    /// The expected partition epoch; absent for any.
    #[prost(int32, optional, tag = "5")]
    pub partition_epoch: Option<i32>,
    /// The expected leader epoch; absent for any.
    #[prost(int32, optional, tag = "6")]
    pub leader_epoch: Option<i32>,
    /// The broker epochs of `isr`, in the same order, with −1 for unknown; empty to skip the check. The command is
    /// rejected if one of these brokers has since been fenced or has registered again (KIP-841, KIP-903).
    #[prost(sint64, repeated, tag = "7")]
    pub broker_epochs: Vec<i64>,
    /// The new eligible leader replicas (KIP-966), disjoint from the ISR.
    #[prost(int32, repeated, tag = "8")]
    pub elr: Vec<i32>,
    /// Whether the leader has completed recovery after an election that may have lost records (KIP-704).
    #[prost(bool, tag = "9")]
    pub has_recovered: bool,
}

impl UpdateIsr {
    /// Creates an ISR update. `partition_epoch` is the expected epoch, or `None` for any.
    pub fn new(
        topic_id: TopicId,
        partition: PartitionIndex,
        isr: &[NodeId],
        partition_epoch: Option<PartitionEpoch>,
    ) -> Self {
        let (topic_id_high, topic_id_low) = split(topic_id.0);
        Self {
            topic_id_high,
            topic_id_low,
            partition: partition.get(),
            isr: isr.iter().map(|node| node.get()).collect(),
            partition_epoch: partition_epoch.map(PartitionEpoch::get),
            leader_epoch: None,
            broker_epochs: Vec::new(),
            elr: Vec::new(),
            has_recovered: false,
        }
    }

    /// Also ends leader recovery if `has_recovered` is set.
    #[must_use]
    pub fn with_recovery(mut self, has_recovered: bool) -> Self {
        self.has_recovered = has_recovered;
        self
    }

    /// Sets the eligible leader replicas.
    #[must_use]
    pub fn with_elr(mut self, elr: &[NodeId]) -> Self {
        self.elr = elr.iter().map(|node| node.get()).collect();
        self
    }

    /// Requires each ISR member to be active, in the broker epoch given at its position. `None` accepts any epoch.
    #[must_use]
    pub fn with_broker_epochs(
        mut self,
        broker_epochs: impl IntoIterator<Item = Option<BrokerEpoch>>,
    ) -> Self {
        self.broker_epochs =
            broker_epochs.into_iter().map(|epoch| epoch.map_or(ANY_BROKER_EPOCH, BrokerEpoch::get)).collect();
        self
    }

    /// The ISR members whose eligibility is checked, each with its required broker epoch, if any.
    pub fn eligibility(&self) -> impl Iterator<Item = (NodeId, Option<BrokerEpoch>)> {
        let epochs = self
            .broker_epochs
            .iter()
            .map(|epoch| (*epoch != ANY_BROKER_EPOCH).then_some(BrokerEpoch(*epoch)));
        self.isr.iter().copied().map(NodeId).zip(epochs)
    }
}

impl Record for UpdateIsr {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let (topic_id, index) = (self.topic_id(), PartitionIndex(self.partition));
        let ineligible = self.eligibility().find_map(|(node, epoch)| {
            let broker = draft.next.broker(node).filter(|broker| broker.is_active());
            let is_eligible = broker.is_some_and(|broker| epoch.is_none_or(|epoch| epoch == broker.epoch));
            (!is_eligible).then_some(node)
        });
        let has_fault = |node: &NodeId| {
            draft
                .next
                .registration(*node)
                .is_some_and(|it| it.fault(PartitionKey { topic_id, index }).is_some())
        };
        let faulty: Vec<NodeId> = self.isr.iter().copied().map(NodeId).filter(has_fault).collect();
        draft.change_partition(topic_id, index, self.partition_epoch, |topic, partition| {
            if let Some(node) =
                ineligible.or_else(|| faulty.into_iter().find(|it| !partition.isr.contains(it)))
            {
                let topic = topic.to_owned();
                return Err(CommandError::IneligibleReplica { topic, partition: index, node });
            }
            let current = partition.leader_epoch.get();
            if let Some(proposed) = self.leader_epoch
                && proposed != current
            {
                let topic = topic.to_owned();
                return Err(CommandError::StaleLeaderEpoch { topic, partition: index, proposed, current });
            }
            let isr: Vec<NodeId> = self.isr.iter().copied().map(NodeId).collect();
            if let Some(node) = isr.iter().find(|node| !partition.replicas.contains(node)) {
                let topic = topic.to_owned();
                return Err(CommandError::NotReplica { topic, partition: index, node: *node });
            }
            if isr.is_empty() || !has_no_duplicates(&isr) {
                let topic = topic.to_owned();
                return Err(CommandError::InvalidIsr { topic, partition: index, isr: self.isr.clone() });
            }
            if let Some(leader) = partition.leader.filter(|leader| !isr.contains(leader)) {
                let topic = topic.to_owned();
                return Err(CommandError::LeaderNotInSync { topic, partition: index, leader, isr });
            }
            let elr: Vec<NodeId> = self.elr.iter().copied().map(NodeId).collect();
            if let Some(node) = elr.iter().find(|node| !partition.replicas.contains(node)) {
                let topic = topic.to_owned();
                return Err(CommandError::NotReplica { topic, partition: index, node: *node });
            }
            if !has_no_duplicates(&elr) || elr.iter().any(|node| isr.contains(node)) {
                let topic = topic.to_owned();
                return Err(CommandError::InvalidIsr { topic, partition: index, isr: self.isr.clone() });
            }
            let is_recovering = partition.is_recovering && !self.has_recovered;
            if is_recovering && isr.len() > 1 {
                let topic = topic.to_owned();
                return Err(CommandError::InvalidIsr { topic, partition: index, isr: self.isr.clone() });
            }
            if *partition.isr == *isr && *partition.elr == *elr && partition.is_recovering == is_recovering {
                return Ok(false);
            }
            partition.retain_rebooted(|old, node| old.isr.contains(node) || !isr.contains(node));
            partition.is_recovering = is_recovering;
            partition.last_in_sync = None;
            if *partition.elr != *elr {
                partition.elr = elr.into();
            }
            // Usually all replicas are in sync, so the two lists can share one allocation.
            partition.isr =
                if *partition.replicas == *isr { Arc::clone(&partition.replicas) } else { isr.into() };
            Ok(true)
        })
    }
}

impl Draft<'_> {
    /// Removes a broker that may have lost records from every ISR and ELR, and revokes its leaderships (KIP-966).
    ///
    /// If it is the only replica known to have had all records, it stays in the ISR as the last known leader, because
    /// no candidate is better. A broker with an empty disk is the exception: the other replicas would truncate their
    /// logs to match it. For such a broker, `emptied` is the last broker epoch in which it had data.
    ///
    /// In the `synced` topics, it is only distrusted.
    pub(super) fn handle_lost_records(
        &mut self,
        node: NodeId,
        emptied: Option<BrokerEpoch>,
        synced: &BTreeSet<TopicId>,
    ) -> Result<(), CommandError> {
        let is_affected = |state: &PartitionImage| state.isr.contains(&node) || state.elr.contains(&node);
        self.change_partitions(is_affected, |topic_id, partition| {
            if synced.contains(&topic_id) {
                distrust_replica(partition, node)
            } else {
                lose_replica(partition, node, emptied)
            }
        })
    }

    /// Distrusts the replicas of a broker that has found no damage after an unclean exit. A partition with one replica
    /// has no log to compare it with.
    pub(super) fn handle_unclean_exit(&mut self, node: NodeId) -> Result<(), CommandError> {
        self.change_partitions(
            |state| 1 < state.replicas.len() && (state.isr.contains(&node) || state.elr.contains(&node)),
            |_, partition| distrust_replica(partition, node),
        )
    }

    /// Does the same as [`Self::handle_lost_records`] for one replica, whose log directory has failed. The partition may no longer exist.
    pub(super) fn handle_offline_replica(
        &mut self,
        node: NodeId,
        key: PartitionKey,
    ) -> Result<(), CommandError> {
        if self.base.topic_by_id(key.topic_id).and_then(|topic| topic.partition(key.index)).is_none() {
            return Ok(());
        }
        let change = |topic: &str, partition: &mut PartitionImage| {
            let exhausted = || CommandError::EpochExhausted { topic: topic.to_owned(), partition: key.index };
            lose_replica(partition, node, None).ok_or_else(exhausted)
        };
        self.change_partition(key.topic_id, key.index, None, change).map(drop)
    }

    /// Handles a broker that returns with its old disk, last used in `epoch`, after running with an empty one. It
    /// rejoins the ISR of the partitions for which that disk was the last in-sync replica.
    pub(super) fn handle_returned_disk(
        &mut self,
        node: NodeId,
        epoch: BrokerEpoch,
    ) -> Result<(), CommandError> {
        self.change_partitions(
            |state| state.last_in_sync == Some(epoch),
            |_, partition| {
                partition.isr = Arc::new([node]);
                partition.last_in_sync = None;
                Some(true)
            },
        )
    }

    /// Finds a partition with a replica on `node`, including the batch's changes so far.
    pub(super) fn partition_of(&self, node: NodeId) -> Option<(String, PartitionIndex)> {
        let untouched =
            self.base.topics().filter(|topic| !self.topics.contains_key(&topic.id)).map(|topic| &**topic);
        untouched.chain(self.topics.values().flatten()).find_map(|topic| {
            let mut partitions = topic.partitions();
            let (index, _) = partitions.find(|(_, partition)| partition.replicas.contains(&node))?;
            Some((topic.name.to_string(), index))
        })
    }

    /// Runs `change` on all matching partitions. `change` returns `None` if the leader epoch would overflow.
    fn change_partitions(
        &mut self,
        is_affected: impl Fn(&PartitionImage) -> bool,
        change: impl Fn(TopicId, &mut PartitionImage) -> Option<bool>,
    ) -> Result<(), CommandError> {
        let affected: Vec<(TopicId, Vec<PartitionIndex>)> = self
            .base
            .topics()
            .map(|topic| {
                let partitions = topic.partitions().filter(|(_, state)| is_affected(state));
                (topic.id, partitions.map(|(index, _)| index).collect::<Vec<_>>())
            })
            .filter(|(_, partitions)| !partitions.is_empty())
            .collect();
        for (topic_id, partitions) in affected {
            for index in partitions {
                self.change_partition(topic_id, index, None, |topic, partition| {
                    change(topic_id, partition).ok_or_else(|| CommandError::EpochExhausted {
                        topic: topic.to_owned(),
                        partition: index,
                    })
                })?;
            }
        }
        Ok(())
    }

    /// Checks the expected partition epoch, runs `change`, and bumps the epoch if it changed anything.
    pub(super) fn change_partition(
        &mut self,
        topic_id: TopicId,
        index: PartitionIndex,
        expected_epoch: Option<i32>,
        change: impl FnOnce(&str, &mut PartitionImage) -> Result<bool, CommandError>,
    ) -> Result<CommandOutput, CommandError> {
        let counts_recoveries = SCHEMA_REGISTRY_FORMAT <= self.base.format_version();
        let has_recovery_epochs = RECOVERY_FORMAT <= self.base.format_version();
        let has_elected_logs = GUARANTEE_FORMAT <= self.base.format_version();
        let topic = self.topic_mut(topic_id)?;
        let name = Arc::clone(&topic.name);
        let slot = usize::try_from(index.get()).ok().and_then(|place| topic.partitions.get_mut(place));
        let slot =
            slot.ok_or_else(|| CommandError::UnknownPartition { topic: name.to_string(), partition: index })?;
        let current = slot.partition_epoch.get();
        if let Some(proposed) = expected_epoch
            && proposed != current
        {
            let topic = name.to_string();
            return Err(CommandError::StalePartitionEpoch { topic, partition: index, proposed, current });
        }
        let partition = Arc::make_mut(slot);
        let (was_recovering, leader, leader_epoch) =
            (partition.is_recovering, partition.leader, partition.leader_epoch);
        if change(&name, partition)? {
            if counts_recoveries && partition.is_recovering && !was_recovering {
                partition.recovery_count = partition.recovery_count.wrapping_add(1);
            }
            if partition.leader_epoch != leader_epoch {
                if has_recovery_epochs && partition.may_leader_lack_records() {
                    partition.recovery_epoch = Some(partition.leader_epoch);
                }
                if has_elected_logs && partition.leader != leader {
                    partition.record_elected_log();
                    partition.last_leader =
                        leader.filter(|_| partition.leader.is_none()).map(|node| (node, leader_epoch));
                }
                partition.reports = Arc::default();
            }
            partition.retain_rebooted(|new, node| {
                new.leader != Some(*node) && (new.isr.contains(node) || new.elr.contains(node))
            });
            // META-2.
            partition.partition_epoch =
                PartitionEpoch(current.checked_add(1).ok_or_else(|| CommandError::EpochExhausted {
                    topic: name.to_string(),
                    partition: index,
                })?);
            self.touched.partitions.insert((topic_id, index));
        }
        Ok(CommandOutput::Done)
    }
}

/// Keeps a member that should have all committed records, but lets it lead only after a comparison of the logs (ADR 94).
/// The last member becomes the base of a recovery, which compares it with all other replicas.
fn distrust_replica(partition: &mut PartitionImage, node: NodeId) -> Option<bool> {
    if partition.isr.len().saturating_add(partition.elr.len()) == 1 {
        return lose_replica(partition, node, None);
    }
    let others = partition.rebooted.iter().copied().filter(|other| *other != node);
    partition.rebooted = others.chain([node]).collect();
    end_leadership(partition, node).map(|_| true)
}

/// Returns whether the partition changed, or `None` if the leader epoch would overflow.
fn lose_replica(partition: &mut PartitionImage, node: NodeId, emptied: Option<BrokerEpoch>) -> Option<bool> {
    let others = |nodes: &[NodeId]| -> Arc<[NodeId]> {
        nodes.iter().copied().filter(|other| *other != node).collect()
    };
    let mut changed = partition.remove_report(node) || partition.elr.contains(&node);
    partition.elr = others(&partition.elr);
    if partition.isr.contains(&node) {
        let in_sync = others(&partition.isr);
        if !in_sync.is_empty() {
            partition.isr = in_sync;
            changed = true;
        } else if !partition.elr.is_empty() {
            // The ELR has the same committed records, and one of its members is elected as soon as it is active.
            partition.isr = std::mem::take(&mut partition.elr);
            partition.is_recovering = false;
            changed = true;
        } else if emptied.is_some() && partition.replicas.len() > 1 {
            // Only an unclean election can choose a leader now.
            partition.isr = Arc::default();
            partition.last_in_sync = emptied;
            partition.is_recovering = true;
            changed = true;
        } else {
            changed |= !partition.is_recovering;
            partition.is_recovering = true;
        }
    }
    // The replica that has left may have more than a last member that has rebooted.
    let is_last_rebooted = partition.elr.is_empty()
        && partition.isr.len() == 1
        && partition.rebooted.iter().any(|it| partition.isr.contains(it));
    partition.is_recovering |= changed && is_last_rebooted;
    Some(end_leadership(partition, node)? || changed)
}

/// Even if a node that has lost records stays in the ISR, its next writes must belong to a new leader epoch.
fn end_leadership(partition: &mut PartitionImage, node: NodeId) -> Option<bool> {
    let leads = partition.leader == Some(node);
    if leads {
        partition.leader = None;
        partition.leader_epoch = LeaderEpoch(partition.leader_epoch.get().checked_add(1)?);
        partition.dropped = Arc::default();
    }
    Some(leads)
}

/// Lists up to this length are compared pairwise, which needs no allocation.
const PAIRWISE_NODES_MAX: usize = 16;

pub(super) fn has_no_duplicates(nodes: &[NodeId]) -> bool {
    if PAIRWISE_NODES_MAX < nodes.len() {
        return nodes.iter().collect::<BTreeSet<_>>().len() == nodes.len();
    }
    nodes.iter().enumerate().all(|(position, node)| !nodes.iter().take(position).any(|other| other == node))
}

/// One partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionImage {
    /// The replicas, preferred leader first. Never empty.
    pub replicas: Arc<[NodeId]>,
    /// The in-sync subset of the replicas (META-3). Empty only before the first election, or after its last member has
    /// returned with an empty disk.
    pub isr: Arc<[NodeId]>,
    /// The eligible leader replicas: those that left the ISR while it had fewer than `min.insync.replicas` members, or
    /// that shrank it below that (KIP-966). The high watermark cannot advance while there are any, so each has all
    /// committed records and can be elected cleanly.
    pub elr: Arc<[NodeId]>,
    /// The leader, a member of the ISR.
    pub leader: Option<NodeId>,
    /// Whether a leader may have lacked committed records, and no leader has reported recovery since (KIP-704). Until
    /// one does, the ISR has at most one member.
    pub is_recovering: bool,
    /// How many such recoveries have begun, from [`SCHEMA_REGISTRY_FORMAT`] on.
    pub recovery_count: u32,
    /// The leader epoch of the last recovery's election, from [`RECOVERY_FORMAT`] on. Records of earlier epochs may
    /// have been committed even if the leader lacks them.
    pub recovery_epoch: Option<LeaderEpoch>,
    /// The logs of the latest leaders that were elected although they may have lost records, oldest first. From
    /// [`GUARANTEE_FORMAT`] on.
    pub elected_logs: Arc<[ElectedLog]>,
    /// The former leader of a partition that has none, and its last epoch. From [`GUARANTEE_FORMAT`] on.
    pub last_leader: Option<(NodeId, LeaderEpoch)>,
    /// What the replicas have reported about their logs since the partition lost its leader.
    pub reports: Arc<[LogReport]>,
    /// The members of the ISR and the ELR that have kept their place after an unclean exit, until they lead or rejoin the
    /// ISR. They were killed, or have lost power and sync every record.
    pub rebooted: Arc<[NodeId]>,
    /// Set if the ISR is empty because its last member returned with an empty disk: the broker epoch in which that
    /// member had all records. It identifies the old disk, which may still come back.
    pub last_in_sync: Option<BrokerEpoch>,
    /// The reassignment in progress, if any.
    pub moving: Option<Arc<Reassignment>>,
    /// The replica count set by an operator; absent to use the topic's replication factor.
    pub wanted: Option<u32>,
    /// The replicas that were removed in the current leader epoch (MOVE-3).
    pub dropped: Arc<[NodeId]>,
    /// Counts the leaders from [`super::TopicImage::first_leader_epoch`] on; one less before the first.
    pub leader_epoch: LeaderEpoch,
    /// META-2: counts the changes of this partition.
    pub partition_epoch: PartitionEpoch,
}

impl PartitionImage {
    /// Whether META-3 holds.
    pub(crate) fn is_consistent(&self) -> bool {
        self.isr.iter().all(|node| self.replicas.contains(node))
            && self.leader.is_none_or(|leader| self.isr.contains(&leader))
            && self.elr.iter().all(|node| self.replicas.contains(node) && !self.isr.contains(node))
            && (!self.is_recovering || self.isr.len() <= 1)
            && (self.last_in_sync.is_none() || self.isr.is_empty())
            && self.moving.as_ref().is_none_or(|moving| {
                moving.origin.iter().chain(moving.target.iter()).all(|node| self.replicas.contains(node))
            })
    }

    /// Whether a reassignment is adding `node` and it has not caught up yet. Such a replica does not make the partition
    /// under-replicated. An added replica that has moved from the ISR to the ELR counts as caught up.
    pub fn is_copying(&self, node: NodeId) -> bool {
        let is_given = self.moving.as_ref().is_some_and(|moving| !moving.origin.contains(&node));
        is_given && !self.isr.contains(&node) && !self.elr.contains(&node)
    }

    /// The target replicas of the reassignment, or the current replicas if there is none.
    pub fn target(&self) -> &[NodeId] {
        self.moving.as_ref().map_or(&self.replicas, |moving| &moving.target)
    }

    /// The number of replicas, excluding those in their initial sync.
    pub fn settled_count(&self) -> usize {
        self.replicas.iter().filter(|node| !self.is_copying(**node)).count()
    }

    /// Whether it was assigned and has never had a replica in sync.
    pub fn is_new(&self) -> bool {
        self.isr.is_empty() && !self.is_recovering
    }

    /// Computes the ELR that goes with the new ISR `isr`. It is empty if `isr` has at least `min_insync` members, or
    /// all replicas. Otherwise it has the current ISR and ELR members that are not in `isr`.
    pub fn elr_after(&self, isr: &[NodeId], min_insync: usize) -> Vec<NodeId> {
        if min_insync.min(self.settled_count()) <= isr.len() {
            return Vec::new();
        }
        let holds = |node: &NodeId| self.isr.contains(node) || self.elr.contains(node);
        self.replicas.iter().copied().filter(|node| holds(node) && !isr.contains(node)).collect()
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct PartitionMessage {
    #[prost(int32, repeated, tag = "1")]
    replicas: Vec<i32>,
    #[prost(int32, repeated, tag = "2")]
    isr: Vec<i32>,
    #[prost(int32, optional, tag = "3")]
    leader: Option<i32>,
    #[prost(sint32, tag = "4")]
    leader_epoch: i32,
    #[prost(int32, tag = "5")]
    partition_epoch: i32,
    #[prost(int32, repeated, tag = "6")]
    elr: Vec<i32>,
    #[prost(bool, tag = "7")]
    is_recovering: bool,
    #[prost(int64, optional, tag = "8")]
    last_in_sync: Option<i64>,
    #[prost(int32, repeated, tag = "9")]
    origin: Vec<i32>,
    #[prost(int32, repeated, tag = "10")]
    target: Vec<i32>,
    #[prost(int32, repeated, tag = "11")]
    dropped: Vec<i32>,
    #[prost(uint32, optional, tag = "12")]
    wanted: Option<u32>,
    #[prost(bool, tag = "13")]
    is_automatic: bool,
    #[prost(uint32, tag = "14")]
    recovery_count: u32,
    #[prost(int32, optional, tag = "15")]
    recovery_epoch: Option<i32>,
    #[prost(message, repeated, tag = "16")]
    reports: Vec<LogReport>,
    #[prost(int32, repeated, tag = "17")]
    rebooted: Vec<i32>,
    #[prost(message, repeated, tag = "18")]
    elected_logs: Vec<ElectedLog>,
    #[prost(int32, optional, tag = "19")]
    last_leader: Option<i32>,
    #[prost(int32, tag = "20")]
    last_leader_epoch: i32,
}

impl PartitionImage {
    pub(super) fn to_message(&self) -> PartitionMessage {
        let numbers = |nodes: &[NodeId]| nodes.iter().map(|node| node.get()).collect();
        PartitionMessage {
            replicas: numbers(&self.replicas),
            isr: numbers(&self.isr),
            elr: numbers(&self.elr),
            leader: self.leader.map(NodeId::get),
            is_recovering: self.is_recovering,
            recovery_count: self.recovery_count,
            recovery_epoch: self.recovery_epoch.map(LeaderEpoch::get),
            elected_logs: self.elected_logs.to_vec(),
            last_leader: self.last_leader.map(|(node, _)| node.get()),
            last_leader_epoch: self.last_leader.map_or(0, |(_, epoch)| epoch.get()),
            reports: self.reports.to_vec(),
            rebooted: numbers(&self.rebooted),
            last_in_sync: self.last_in_sync.map(BrokerEpoch::get),
            origin: self.moving.as_ref().map_or_else(Vec::new, |moving| numbers(&moving.origin)),
            target: self.moving.as_ref().map_or_else(Vec::new, |moving| numbers(&moving.target)),
            dropped: numbers(&self.dropped),
            wanted: self.wanted,
            is_automatic: self.moving.as_ref().is_some_and(|moving| moving.is_automatic),
            leader_epoch: self.leader_epoch.get(),
            partition_epoch: self.partition_epoch.get(),
        }
    }

    pub(super) fn from_message(message: &PartitionMessage, topic: &str) -> Result<Self, SnapshotError> {
        let nodes = |ids: &[i32]| -> Arc<[NodeId]> { ids.iter().copied().map(NodeId).collect() };
        let replicas = nodes(&message.replicas);
        let moving = Reassignment {
            origin: nodes(&message.origin),
            target: nodes(&message.target),
            is_automatic: message.is_automatic,
        };
        let isr = if message.isr == message.replicas {
            Arc::clone(&replicas)
        } else {
            message.isr.iter().copied().map(NodeId).collect()
        };
        let partition = Self {
            replicas,
            isr,
            elr: nodes(&message.elr),
            leader: message.leader.map(NodeId),
            is_recovering: message.is_recovering,
            recovery_count: message.recovery_count,
            recovery_epoch: message.recovery_epoch.map(LeaderEpoch),
            last_leader: message
                .last_leader
                .map(|node| (NodeId(node), LeaderEpoch(message.last_leader_epoch))),
            elected_logs: if message.elected_logs.is_empty() {
                Arc::default()
            } else {
                message.elected_logs.as_slice().into()
            },
            reports: if message.reports.is_empty() {
                Arc::default()
            } else {
                message.reports.as_slice().into()
            },
            last_in_sync: message.last_in_sync.map(BrokerEpoch),
            moving: (!moving.target.is_empty()).then(|| Arc::new(moving)),
            rebooted: if message.rebooted.is_empty() { Arc::default() } else { nodes(&message.rebooted) },
            wanted: message.wanted,
            dropped: nodes(&message.dropped),
            leader_epoch: LeaderEpoch(message.leader_epoch),
            partition_epoch: PartitionEpoch(message.partition_epoch),
        };
        if partition.replicas.is_empty() || !partition.is_consistent() {
            return Err(inconsistent(format!("invalid partition of topic '{topic}': {partition:?}")));
        }
        Ok(partition)
    }
}

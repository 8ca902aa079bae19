//! Builds the planner's input from the metadata and from the nodes' reports.

use std::collections::{BTreeMap, BTreeSet};

use chronik_metadata::{MetadataImage, Standing, TopicImage};
use chronik_types::{NodeId, PartitionIndex, TopicId};

use super::types::{Disk, LeadershipCost, Move, Node, NodeState, Partition, Plan};
use crate::ranking::low_standings;
use crate::topics::is_internal_topic;

/// Planner input that is not in the metadata.
#[derive(Clone, Debug, Default)]
pub struct NodeReports {
    /// State overrides, such as for leaving or lost nodes. Any other node receives replicas if its broker is active,
    /// and otherwise keeps the ones that it has.
    pub states: BTreeMap<NodeId, NodeState>,
    /// The disks of the nodes that have reported.
    pub disks: BTreeMap<NodeId, Disk>,
    /// The reported partition sizes.
    pub bytes: BTreeMap<(TopicId, PartitionIndex), u64>,
}

/// A snapshot of the cluster for the planner.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BalanceInput {
    /// The registered nodes.
    pub nodes: Vec<Node>,
    /// The partitions of all topics.
    pub partitions: Vec<Partition>,
    /// The standings other than normal.
    pub standings: BTreeMap<NodeId, Standing>,
}

impl BalanceInput {
    /// Builds the input, treating reassignments in progress as complete.
    ///
    /// A partition's desired replica count is the one set by an operator, or else its topic's replication factor, and
    /// never less than its current count. For example, a topic created with replication factor 3 on a single node has
    /// `[1]`, `[1]`, and both partitions want three replicas. After an operator reassigns partition 0 to `[2]`, only
    /// partition 1 does.
    pub fn new(image: &MetadataImage, reports: &NodeReports) -> Self {
        let nodes = image.brokers().map(|broker| {
            // A broker without the cluster's bucket could neither upload records nor serve evicted ones.
            let has_bucket = image
                .remote_state()
                .is_none_or(|it| image.remote_location_of(broker.id) == Some(&*it.location));
            // A broker with a failed disk keeps what it has until that is resolved.
            let has_offline = broker.directories.faults.keys().any(|key| broker.is_offline(*key));
            let is_whole = !broker.directories.is_cordoned && !has_offline;
            let usual = if broker.is_active() && has_bucket && is_whole {
                NodeState::Active
            } else {
                NodeState::Frozen
            };
            Node {
                id: broker.id,
                rack: broker.rack.clone(),
                disk: reports.disks.get(&broker.id).copied(),
                state: reports.states.get(&broker.id).copied().unwrap_or(usual),
            }
        });
        let partitions = image.topics().flat_map(|topic| {
            let leadership_cost = leadership_cost(topic);
            topic.partitions().map(move |(index, partition)| {
                let replicas = partition.target().to_vec();
                Partition {
                    topic: topic.id,
                    index,
                    wanted: topic.wanted_replica_count(partition).max(replicas.len()),
                    replicas,
                    bytes: reports.bytes.get(&(topic.id, index)).copied(),
                    leadership_cost,
                }
            })
        });
        Self { nodes: nodes.collect(), partitions: partitions.collect(), standings: low_standings(image) }
    }

    /// Runs all steps of the planner.
    pub fn plan(&self) -> Plan {
        super::plan(&self.nodes, &self.partitions)
    }

    /// Plans only the re-replication. A move is [harmful](Self::is_harmful) only if no other node can take the replica.
    pub fn repair(&self) -> Plan {
        let mut plan = super::repair(&self.nodes, &self.partitions);
        if !plan.moves.iter().any(|change| self.is_harmful(change)) {
            return plan;
        }
        let Plan { moves, unplaced } = super::repair(&self.sound_nodes(None), &self.partitions);
        let unplaced: BTreeSet<_> = unplaced.iter().map(|it| (it.topic, it.index)).collect();
        let mut others: BTreeMap<_, _> = moves.into_iter().map(|it| ((it.topic, it.index), it)).collect();
        for change in plan.moves.iter_mut().filter(|change| self.is_harmful(change)) {
            let key = (change.topic, change.index);
            if let Some(other) = others.remove(&key).filter(|_| !unplaced.contains(&key)) {
                *change = other;
            }
        }
        plan
    }

    /// Plans moving replicas off a full disk, without [harmful](Self::is_harmful) moves.
    pub fn relieve_disk(&self, full: NodeId) -> Plan {
        let plan = super::relieve_disk(&self.nodes, &self.partitions, full);
        if !plan.moves.iter().any(|change| self.is_harmful(change)) {
            return plan;
        }
        super::relieve_disk(&self.sound_nodes(Some(full)), &self.partitions, full)
    }

    /// The nodes, of which those with a low standing are frozen, apart from `source`.
    fn sound_nodes(&self, source: Option<NodeId>) -> Vec<Node> {
        let mut nodes = self.nodes.clone();
        for node in nodes.iter_mut().filter(|it| self.standings.contains_key(&it.id) && Some(it.id) != source)
        {
            node.state = node.state.max(NodeState::Frozen);
        }
        nodes
    }

    /// LEAD-5: whether a move adds a replica on a degraded node, or leaves only replicas with a low standing.
    pub fn is_harmful(&self, change: &Move) -> bool {
        let is_low = |node: &NodeId| self.standings.contains_key(node);
        change.added().any(|node| {
            self.standings.get(&node) == Some(&Standing::Degraded) || change.target.iter().all(is_low)
        })
    }
}

/// Whether a replica is on a leaving or lost node, or a partition lacks a replica that some broker could hold. If not,
/// [`BalanceInput::repair`] has no moves. `states` is as in [`NodeReports`]. Visits no partition.
pub fn may_need_repair(image: &MetadataImage, states: &BTreeMap<NodeId, NodeState>) -> bool {
    let stays = |node: NodeId| {
        image.broker(node).is_some() && states.get(&node).is_none_or(|state| *state <= NodeState::Frozen)
    };
    let staying_count = image.brokers().filter(|broker| stays(broker.id)).count();
    image.replica_holders().any(|(node, counts)| 0 < counts.targets && !stays(node))
        || image.smallest_incomplete_replica_count().is_some_and(|count| count < staying_count)
}

fn leadership_cost(topic: &TopicImage) -> LeadershipCost {
    if is_internal_topic(&topic.name) {
        LeadershipCost::Coordinator
    } else if is_round_robin(topic) {
        LeadershipCost::RoundRobin
    } else {
        LeadershipCost::Low
    }
}

/// Whether the topic is assigned round-robin, like `[1,2,3]`, `[2,3,1]`, `[3,1,2]`: each partition's second replica
/// leads the next partition, and so on. A single partition has no such order.
fn is_round_robin(topic: &TopicImage) -> bool {
    let leader = |index: usize| {
        let index = PartitionIndex(i32::try_from(index).ok()?);
        topic.partition(index)?.target().first().copied()
    };
    let mut partitions = topic.partitions().map(|(_, partition)| partition).enumerate();
    1 < topic.partition_count()
        && partitions.all(|(index, partition)| {
            let mut replicas = partition.target().iter().enumerate();
            replicas.all(|(position, node)| leader(index + position).is_none_or(|leader| leader == *node))
        })
}

#[cfg(test)]
mod tests {
    use chronik_metadata::{
        AssignPartition, Command, CommandBatch, CreateTopic, Endpoint, FenceBroker, InMemoryMetadata,
        MetadataLog, Reassignment, RegisterBroker, SetFormatVersion, SetReplicas, UnfenceBroker,
    };

    use chronik_types::PartitionEpoch;

    use super::*;
    use crate::OFFSETS_TOPIC;
    use crate::balance::{Cause, DiskReport, Move, Summary};

    /// Four active nodes. The topics `turn`, `mixed` and `__consumer_offsets` are on the first three.
    fn log() -> InMemoryMetadata {
        let log = InMemoryMetadata::new(NodeId(1));
        for id in (1..=4).map(NodeId) {
            let endpoint = Endpoint {
                listener: "PLAINTEXT".to_owned(),
                host: "h".to_owned(),
                port: 1,
                security_protocol: 0,
            };
            apply(&log, vec![RegisterBroker::new(id, 1, vec![endpoint]).into()]);
            apply(&log, vec![UnfenceBroker::new(id, None).into()]);
        }
        let round_robin = [[1, 2, 3], [2, 3, 1], [3, 1, 2]];
        let topics = [
            ("turn", round_robin),
            ("mixed", [[1, 2, 3], [1, 3, 2], [2, 3, 1]]),
            (OFFSETS_TOPIC, round_robin),
        ];
        for (id, (name, lists)) in (1..).map(TopicId).zip(topics) {
            let mut commands: Vec<Command> = vec![CreateTopic::new(name.to_owned(), id, 3, 3).into()];
            for (index, nodes) in (0..).map(PartitionIndex).zip(lists) {
                commands.push(AssignPartition::new(id, index, &nodes.map(NodeId)).into());
            }
            apply(&log, commands);
        }
        log
    }

    fn apply(log: &InMemoryMetadata, commands: Vec<Command>) {
        log.propose(CommandBatch::new(commands), Box::new(|outcome| assert!(outcome.is_ok(), "{outcome:?}")));
    }

    #[test]
    fn a_fourth_node_gets_a_quarter() {
        let bytes =
            (1..=3).flat_map(|id| (0..3).map(move |index| ((TopicId(id), PartitionIndex(index)), 2_000)));
        let reports = NodeReports { bytes: bytes.collect(), ..NodeReports::default() };
        let observed = BalanceInput::new(&log().image(), &reports);
        let summary = Summary::new(&observed.plan());
        assert_eq!(format!("{}: {summary}", Cause::Joined(NodeId(4))), "node 4 joined: 6 replicas, 12 kB");
        let costs: Vec<LeadershipCost> =
            observed.partitions.iter().step_by(3).map(|partition| partition.leadership_cost).collect();
        // Topics are sorted by name.
        assert_eq!(costs, [LeadershipCost::Coordinator, LeadershipCost::Low, LeadershipCost::RoundRobin]);
    }

    #[test]
    fn replica_moves_to_a_demoted_node_only_if_no_other_can_take_it() {
        let log = log();
        let mut commands: Vec<Command> = vec![CreateTopic::new("single".to_owned(), TopicId(9), 6, 1).into()];
        for index in (0..6).map(PartitionIndex) {
            commands.push(AssignPartition::new(TopicId(9), index, &[NodeId(1)]).into());
        }
        apply(&log, commands);
        let states = BTreeMap::from([(NodeId(1), NodeState::Leaving)]);
        let mut observed = BalanceInput::new(&log.image(), &NodeReports { states, ..NodeReports::default() });
        observed.standings.insert(NodeId(4), Standing::Demoted);
        let moves = observed.repair().moves;
        assert_eq!(moves.len(), 15);
        for change in moves {
            assert_eq!(change.target.contains(&NodeId(4)), change.topic != TopicId(9), "{change:?}");
        }
    }

    /// Format 2 did not record an operator's replica count, so the current count is taken as intended.
    #[test]
    fn a_partition_shrunk_before_format_3_is_not_re_replicated() {
        let log = log();
        for topic in [TopicId(1), TopicId(3)] {
            let one = SetReplicas::new(topic, PartitionIndex(1), PartitionEpoch(0), &[NodeId(2)], None);
            apply(&log, vec![one.into()]);
        }
        apply(&log, vec![SetFormatVersion::new(3).into()]);
        let repaired = BalanceInput::new(&log.image(), &NodeReports::default()).repair().moves;
        let repaired: Vec<_> = repaired.iter().map(|change| (change.topic, change.target.len())).collect();
        assert_eq!(repaired, [(TopicId(3), 3)], "internal topics keep their configured factor");
    }

    #[test]
    fn a_replica_count_set_for_one_partition_does_not_affect_the_others() {
        let log = log();
        apply(&log, vec![SetFormatVersion::new(3).into()]);
        let topic = TopicId(9);
        let mut commands: Vec<Command> = vec![CreateTopic::new("single".to_owned(), topic, 3, 1).into()];
        for index in (0..3).map(PartitionIndex) {
            commands.push(AssignPartition::new(topic, index, &[NodeId(1)]).into());
        }
        apply(&log, commands);
        let wanted = || {
            let observed = BalanceInput::new(&log.image(), &NodeReports::default());
            let partitions = observed.partitions.iter().filter(|partition| partition.topic == topic);
            partitions.map(|partition| partition.wanted).collect::<Vec<_>>()
        };
        assert_eq!(wanted(), [1, 1, 1]);
        let three = [1, 2, 3].map(NodeId);
        let raised = SetReplicas::new(topic, PartitionIndex(0), PartitionEpoch(0), &three, None);
        apply(&log, vec![raised.with_wanted(Some(3)).into()]);
        assert_eq!(wanted(), [3, 1, 1]);
    }

    /// Node 4 joins with varying amounts of free disk space.
    #[test]
    fn balancing_counts_does_not_overfill_a_disk() {
        let log = log();
        let gigabytes = |count: u64| count * 1_000_000_000;
        let held = |node: i32| {
            let image = log.image();
            let partitions = image.topics().flat_map(|topic| {
                let with_id = |(index, state): (PartitionIndex, _)| ((topic.id, index), state);
                topic.partitions().map(with_id).collect::<Vec<_>>()
            });
            let held = partitions.filter(|(_, state)| state.replicas.contains(&NodeId(node)));
            held.map(|(key, _)| (key, gigabytes(10))).collect::<BTreeMap<_, _>>()
        };
        let disk_reports = |free_by_node: &[u64]| {
            let disk = |free| Disk { free_bytes: gigabytes(free), size_bytes: gigabytes(1_000) };
            let report =
                |(node, free)| (NodeId(node), DiskReport { disk: disk(free), replica_bytes: held(node) });
            (1..).zip(free_by_node.iter().copied()).map(report).collect::<BTreeMap<_, _>>()
        };
        let given = |free_of_fourth: u64, free_of_others: u64| {
            let free = [free_of_others, free_of_others, free_of_others, free_of_fourth];
            let reports = NodeReports::default().with_disks(&log.image(), &disk_reports(&free));
            let plan = BalanceInput::new(&log.image(), &reports).plan();
            plan.moves.iter().flat_map(Move::added).filter(|node| *node == NodeId(4)).count()
        };
        assert_eq!(given(900, 900), 6, "its share");
        assert_eq!(given(225, 900), 2, "up to 80 %");
        assert_eq!(given(205, 900), 0);
        assert_eq!(given(100, 20), 6, "the others are fuller");
        assert_eq!(given(19, 10), 0, "the disk is too full to copy to");
    }

    #[test]
    fn bytes_yet_to_be_copied_do_not_count_as_free_space() {
        let log = log();
        let (topic, index) = (TopicId(1), PartitionIndex(0));
        let [origin, target] = [[1, 2, 3], [1, 2, 4]].map(|nodes| nodes.map(NodeId).as_slice().into());
        let moving = Reassignment { origin, target, is_automatic: true };
        let replicas = [1, 2, 4, 3].map(NodeId);
        apply(&log, vec![SetReplicas::new(topic, index, PartitionEpoch(0), &replicas, Some(&moving)).into()]);
        let free = |held_by_fourth: Option<u64>| {
            let disk = Disk { free_bytes: 100 - held_by_fourth.unwrap_or(0), size_bytes: 100 };
            let report = |bytes: Option<u64>| DiskReport {
                disk,
                replica_bytes: bytes.map(|bytes| ((topic, index), bytes)).into_iter().collect(),
            };
            let disk_reports = [(NodeId(1), report(Some(10))), (NodeId(4), report(held_by_fourth))];
            let reports = NodeReports::default().with_disks(&log.image(), &disk_reports.into());
            assert_eq!(reports.bytes[&(topic, index)], 10);
            reports.disks[&NodeId(4)].free_bytes
        };
        assert_eq!([free(None), free(Some(2)), free(Some(10))], [90, 90, 90]);
    }

    #[test]
    fn an_offline_node_keeps_its_replicas_unless_it_is_lost() {
        let log = log();
        apply(&log, vec![FenceBroker::new(NodeId(4), None).into()]);
        let state = |reports: &NodeReports| BalanceInput::new(&log.image(), reports).nodes[3].state;
        assert_eq!(state(&NodeReports::default()), NodeState::Frozen);
        // Node 1 leads too many partitions of the topic that is not round-robin, and one moves to node 3.
        let plan = BalanceInput::new(&log.image(), &NodeReports::default()).plan();
        assert_eq!(Summary::new(&plan).to_string(), "1 leader");
        let states = BTreeMap::from([(NodeId(4), NodeState::Gone)]);
        assert_eq!(state(&NodeReports { states, ..NodeReports::default() }), NodeState::Gone);
    }
}

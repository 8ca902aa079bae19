//! Property tests for the balancer's planner.

use std::collections::{BTreeMap, BTreeSet};

use chronik_controller::balance::{
    Disk, LeadershipCost, Node, NodeState, Partition, Plan, UnplacedReason, plan,
};
use chronik_types::{NodeId, PartitionIndex, TopicId};
use proptest::prelude::*;

/// The planner's view of a cluster.
#[derive(Clone, Debug)]
struct Cluster {
    nodes: Vec<Node>,
    partitions: Vec<Partition>,
}

impl Cluster {
    /// Executes a plan, checking that each change starts from the current list and that no partition changes twice.
    fn follow(&mut self, plan: &Plan) {
        let mut places: BTreeMap<_, _> = self
            .partitions
            .iter_mut()
            .map(|partition| ((partition.topic, partition.index), partition))
            .collect();
        for change in &plan.moves {
            let partition = places.remove(&(change.topic, change.index)).expect("each partition moves once");
            assert_eq!(partition.replicas, change.origin);
            assert_ne!(change.target, change.origin, "a reassignment changes the list");
            let bytes = partition.bytes.unwrap_or(0);
            for node in &mut self.nodes {
                let Some(disk) = &mut node.disk else { continue };
                if change.origin.contains(&node.id) && !change.target.contains(&node.id) {
                    disk.free_bytes += bytes;
                }
                if !change.origin.contains(&node.id) && change.target.contains(&node.id) {
                    disk.free_bytes -= bytes;
                }
            }
            partition.replicas.clone_from(&change.target);
        }
    }

    /// Plans, executes the plan, and checks that a second plan is empty.
    fn settle(&mut self) -> Plan {
        let first = plan(&self.nodes, &self.partitions);
        self.follow(&first);
        let second = plan(&self.nodes, &self.partitions);
        assert_eq!(second.moves, [], "a second plan finds more to do");
        assert_eq!(second.unplaced, first.unplaced);
        first
    }

    fn with_state(&self, states: &[NodeState]) -> BTreeSet<NodeId> {
        self.nodes.iter().filter(|node| states.contains(&node.state)).map(|node| node.id).collect()
    }

    fn active_nodes(&self) -> BTreeSet<NodeId> {
        self.with_state(&[NodeState::Active])
    }

    fn replica_counts(&self) -> Vec<usize> {
        self.counts(self.partitions.iter().flat_map(|partition| partition.replicas.iter().copied()))
    }

    fn leader_counts(&self) -> Vec<usize> {
        self.counts(self.partitions.iter().filter_map(|partition| partition.replicas.first().copied()))
    }

    /// Counts the occurrences of each active node.
    fn counts(&self, nodes: impl Iterator<Item = NodeId>) -> Vec<usize> {
        let mut counts: BTreeMap<NodeId, usize> =
            self.active_nodes().into_iter().map(|node| (node, 0)).collect();
        for node in nodes {
            counts.entry(node).and_modify(|count| *count += 1);
        }
        counts.into_values().collect()
    }

    /// Every non-empty subset of the active nodes.
    fn groups(&self) -> impl Iterator<Item = BTreeSet<NodeId>> {
        let active_nodes = self.active_nodes();
        (1_u32..1 << active_nodes.len()).map(move |bits| {
            (0..)
                .zip(&active_nodes)
                .filter(|(place, _)| bits >> place & 1 == 1)
                .map(|(_, node)| *node)
                .collect()
        })
    }

    /// The minimum number of copies that balances the replica counts to within one. A group of nodes must receive what
    /// it lacks of its shares. The other nodes must receive the missing replicas that the group cannot take because it
    /// already has those partitions.
    ///
    /// For example, the partitions are `[1,2,4]`, `[3]`, `[3]` and `[3]`, and node 4 is removed. Nodes 1 and 2 each
    /// lack one of their share of 2, and only node 3 can replace node 4: that is 3 copies.
    fn copies_min(&self) -> usize {
        let active_nodes = self.active_nodes();
        let total: usize = self.partitions.iter().map(|partition| partition.wanted).sum();
        let (each, more) = (total / active_nodes.len(), total % active_nodes.len());
        let counts: BTreeMap<NodeId, usize> =
            active_nodes.iter().copied().zip(self.replica_counts()).collect();
        let copies = |group: BTreeSet<NodeId>| {
            let lacks: Vec<usize> = group.iter().filter_map(|node| each.checked_sub(counts[node])).collect();
            // The larger shares go first to other nodes, and to those that already have that many.
            let larger_count = more.saturating_sub(active_nodes.len() - lacks.len());
            let elsewhere = self.partitions.iter().map(|partition| {
                let staying_count =
                    partition.replicas.iter().filter(|node| active_nodes.contains(node)).count();
                let able_count = group.iter().filter(|node| !partition.replicas.contains(node)).count();
                partition.wanted.saturating_sub(staying_count + able_count)
            });
            lacks.iter().sum::<usize>() + larger_count + elsewhere.sum::<usize>()
        };
        self.groups().map(copies).max().unwrap_or(0)
    }

    /// The best possible minimum and maximum leader counts for these lists. A group of nodes leads at least the
    /// partitions that only it has, which bounds its maximum from below. It leads at most the partitions that it has at
    /// all, which bounds its minimum from above.
    fn leader_bounds(&self) -> (usize, usize) {
        let (mut most, mut least) = (0, usize::MAX);
        for group in self.groups() {
            let (is_in, size) = (|node: &NodeId| group.contains(node), group.len());
            let lists = || self.partitions.iter().map(|partition| &partition.replicas);
            most = most.max(lists().filter(|list| list.iter().all(is_in)).count().div_ceil(size));
            least = least.min(lists().filter(|list| list.iter().any(is_in)).count() / size);
        }
        (least, most)
    }
}

fn spread(counts: &[usize]) -> usize {
    counts.iter().max().unwrap_or(&0) - counts.iter().min().unwrap_or(&0)
}

fn copy_count(plan: &Plan) -> usize {
    plan.moves.iter().map(|change| change.added().count()).sum()
}

fn node(id: i32, state: NodeState) -> Node {
    Node { id: NodeId(id), rack: None, disk: None, state }
}

fn partition(topic: u128, index: i32, replicas: Vec<NodeId>) -> Partition {
    Partition {
        topic: TopicId(topic),
        index: PartitionIndex(index),
        wanted: replicas.len(),
        replicas,
        bytes: None,
        leadership_cost: LeadershipCost::Low,
    }
}

/// Topics with partitions on any of `nodes`, each node once.
fn topics(nodes: Vec<NodeId>, replicas_max: usize) -> impl Strategy<Value = Vec<Partition>> {
    let replicas_max = replicas_max.min(nodes.len());
    let topic = (1..=replicas_max, 1..20_usize).prop_flat_map(move |(factor, count)| {
        let list = Just(nodes.clone()).prop_shuffle().prop_map(move |mut nodes| {
            nodes.truncate(factor);
            nodes
        });
        prop::collection::vec(list, count)
    });
    prop::collection::vec(topic, 1..12).prop_map(|topics| {
        let topics = (0..).zip(topics);
        let partitions = topics.flat_map(|(topic, lists)| {
            (0..).zip(lists).map(move |(index, replicas)| partition(topic, index, replicas))
        });
        partitions.collect()
    })
}

/// Clusters of active nodes without racks and with random assignments, already balanced if `is_even`.
fn clusters(is_even: bool) -> impl Strategy<Value = Cluster> {
    (2..8_i32)
        .prop_flat_map(|count| {
            topics((1..=count).map(NodeId).collect(), 4).prop_map(move |partitions| {
                let nodes = (1..=count).map(|id| node(id, NodeState::Active)).collect();
                Cluster { nodes, partitions }
            })
        })
        .prop_map(move |mut cluster| {
            if is_even {
                cluster.settle();
            }
            cluster
        })
}

/// Clusters with nodes in any state, optional racks and disks, and partitions with too many or too few replicas.
fn any_clusters() -> impl Strategy<Value = Cluster> {
    let state = prop_oneof![
        5 => Just(NodeState::Active),
        1 => Just(NodeState::Frozen),
        1 => Just(NodeState::Leaving),
        1 => Just(NodeState::Gone),
    ];
    let disk = prop::option::weighted(0.9, (0..=100_u64).prop_map(|free| (free + 100) * 10));
    let nodes = prop::collection::vec((state, "[abc]", disk), 1..9);
    (nodes, any::<bool>(), any::<bool>()).prop_flat_map(|(nodes, has_racks, has_disks)| {
        let nodes: Vec<Node> = (1..)
            .zip(nodes)
            .map(|(id, (state, rack, free_bytes))| {
                let disk = free_bytes.map(|free_bytes| Disk { free_bytes, size_bytes: 2500 });
                Node { rack: has_racks.then_some(rack), disk: disk.filter(|_| has_disks), ..node(id, state) }
            })
            .collect();
        // Include one node that is not in the node list.
        let ids = (1..=i32::try_from(nodes.len()).expect("they are few") + 1).map(NodeId).collect();
        let extras = prop::collection::vec((0..5_usize, prop::option::of(0..40_u64)), 240);
        (Just(nodes), topics(ids, 4), extras).prop_map(|(nodes, mut partitions, extras)| {
            for (partition, (wanted, bytes)) in partitions.iter_mut().zip(extras) {
                partition.wanted = if wanted == 0 { partition.replicas.len() } else { wanted };
                partition.bytes = bytes;
            }
            Cluster { nodes, partitions }
        })
    })
}

/// Node 2 had 8 replicas. Five belong to partitions on nodes 1 and 5, and can only move to nodes 3 and 4. Nodes 1 and 5
/// still lack 3 and 4 of their share of 16, so no plan has fewer than 5 + 3 + 4 copies.
#[test]
fn replicas_that_only_full_nodes_can_take_cost_further_copies() {
    let topics = [
        "3 4 1 3 3 5 3 3 4",
        "3 1 4",
        "351 245",
        "521 251 251 153 512 431 453 354 125 324 254",
        "4 4 3 1",
        "3 4 1 3 4 3 1 4 3 4",
    ];
    let nodes = (1..=5).map(|id| node(id, if id == 2 { NodeState::Gone } else { NodeState::Active }));
    let partitions = (0..).zip(topics).flat_map(|(topic, lists)| {
        let replicas = |list: &str| list.bytes().map(|digit| NodeId(i32::from(digit - b'0'))).collect();
        (0..).zip(lists.split(' ')).map(move |(index, list)| partition(topic, index, replicas(list)))
    });
    let mut cluster = Cluster { nodes: nodes.collect(), partitions: partitions.collect() };
    assert_eq!((cluster.replica_counts(), cluster.copies_min()), (vec![13, 17, 15, 12], 12));
    assert_eq!(copy_count(&cluster.settle()), 12);
    assert_eq!(spread(&cluster.replica_counts()), 1);
}

proptest! {
    #[test]
    fn a_node_that_joins_gets_its_share_with_the_fewest_copies(mut cluster in clusters(true), more in 1..3_i32) {
        let count = i32::try_from(cluster.nodes.len()).unwrap();
        cluster.nodes.extend((1..=more).map(|id| node(count + id, NodeState::Active)));
        let copies_min = cluster.copies_min();
        let plan = cluster.settle();
        prop_assert_eq!(copy_count(&plan), copies_min);
        prop_assert!(spread(&cluster.replica_counts()) <= 1);
    }

    #[test]
    fn a_removed_node_is_drained_with_the_fewest_copies(mut cluster in clusters(true), place in 0..8_usize, is_gone: bool) {
        let place = place % cluster.nodes.len();
        cluster.nodes[place].state = if is_gone { NodeState::Gone } else { NodeState::Leaving };
        let nodes_left = cluster.nodes.len() - 1;
        let removed = cluster.nodes[place].id;
        // Another test covers partitions that have no other replica or need all nodes.
        cluster.partitions.retain(|partition| partition.wanted < nodes_left && partition.replicas != [removed]);
        let copies_min = cluster.copies_min();
        let plan = cluster.settle();
        prop_assert_eq!(&plan.unplaced, &[]);
        prop_assert!(spread(&cluster.replica_counts()) <= 1);
        prop_assert_eq!(copy_count(&plan), copies_min);
        prop_assert!(cluster.partitions.iter().all(|partition| !partition.replicas.contains(&removed)));
    }

    #[test]
    fn replica_and_leader_counts_are_balanced_from_any_assignment(mut cluster in clusters(false)) {
        let copies_min = cluster.copies_min();
        let plan = cluster.settle();
        prop_assert!(spread(&cluster.replica_counts()) <= 1);
        prop_assert_eq!(copy_count(&plan), copies_min);
        let leaders = cluster.leader_counts();
        let (least, most) = cluster.leader_bounds();
        prop_assert_eq!((leaders.iter().min(), leaders.iter().max()), (Some(&least), Some(&most)));
    }

    #[test]
    fn each_partition_is_fully_replicated_or_reported_with_a_reason(mut cluster in any_clusters()) {
        let before = cluster.clone();
        let plan = cluster.settle();
        let staying = cluster.with_state(&[NodeState::Active, NodeState::Frozen]);
        let leaving = cluster.with_state(&[NodeState::Leaving]);
        let active_nodes = cluster.active_nodes();
        let unplaced: BTreeMap<_, _> =
            plan.unplaced.iter().map(|unplaced| ((unplaced.topic, unplaced.index), unplaced)).collect();
        for (partition, before) in cluster.partitions.iter().zip(&before.partitions) {
            let replicas: BTreeSet<NodeId> = partition.replicas.iter().copied().collect();
            prop_assert_eq!(replicas.len(), partition.replicas.len(), "a node is there twice");
            let staying_count = replicas.intersection(&staying).count();
            let Some(unplaced) = unplaced.get(&(partition.topic, partition.index)) else {
                prop_assert!(replicas.is_subset(&staying), "{:?}", partition);
                prop_assert!(partition.wanted <= staying_count);
                continue;
            };
            prop_assert_eq!(unplaced.missing, partition.wanted - staying_count);
            match unplaced.reason {
                UnplacedReason::AllReplicasLost => {
                    prop_assert!(before.replicas.iter().all(|node| !staying.contains(node) && !leaving.contains(node)));
                    prop_assert_eq!(&partition.replicas, &before.replicas);
                }
                UnplacedReason::TooFewNodes => prop_assert!(active_nodes.is_subset(&replicas)),
                UnplacedReason::DisksFull => prop_assert!(!active_nodes.is_subset(&replicas)),
            }
        }
    }

    #[test]
    fn partitions_span_as_many_racks_as_possible(
        mut cluster in clusters(false),
        racks in prop::collection::vec(0..3_usize, 8),
        gone in 0..8_usize,
    ) {
        for (node, rack) in cluster.nodes.iter_mut().zip(&racks) {
            node.rack = Some(rack.to_string());
        }
        if 1 < cluster.nodes.len() && let Some(node) = cluster.nodes.get_mut(gone) {
            node.state = NodeState::Leaving;
        }
        cluster.settle();
        let rack = |id: &NodeId| cluster.nodes.iter().find(|node| node.id == *id).and_then(|node| node.rack.clone());
        let active_nodes = cluster.active_nodes();
        let rack_count = active_nodes.iter().map(rack).collect::<BTreeSet<_>>().len();
        for partition in &cluster.partitions {
            let replicas = partition.replicas.iter().filter(|node| active_nodes.contains(node));
            let used: BTreeSet<_> = replicas.clone().map(rack).collect();
            prop_assert_eq!(used.len(), rack_count.min(replicas.count()));
        }
    }

    #[test]
    fn racks_of_equal_size_give_balanced_counts(mut cluster in clusters(false), rack_count in 1..4_usize) {
        let even = cluster.nodes.len() / rack_count * rack_count;
        prop_assume!(0 < even && cluster.partitions.iter().all(|partition| partition.wanted <= even));
        for (number, node) in cluster.nodes.iter_mut().enumerate() {
            node.rack = Some((number % rack_count).to_string());
            node.state = if number < even { NodeState::Active } else { NodeState::Leaving };
        }
        cluster.settle();
        prop_assert!(spread(&cluster.replica_counts()) <= 1, "{:?}", cluster.replica_counts());
    }

    #[test]
    fn the_order_of_the_input_does_not_matter(cluster in any_clusters()) {
        let mut reversed = cluster.clone();
        reversed.nodes.reverse();
        reversed.partitions.reverse();
        prop_assert_eq!(plan(&cluster.nodes, &cluster.partitions), plan(&reversed.nodes, &reversed.partitions));
    }
}

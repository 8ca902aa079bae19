//! The planner's working copy of the assignment, indexed by node and topic so that planning time is proportional to the
//! number of changes.
//!
//! Nodes and partitions are identified by dense indexes, in id order. A partition's `replicas` are on nodes that remain
//! in the cluster. Replicas on leaving or lost nodes are `leftovers`: they do not count, and are dropped as soon as
//! they have replacements.

use std::collections::{BTreeMap, BTreeSet};

use chronik_types::NodeId;

use super::path::Hop;
use super::types::{Disk, LeadershipCost, Move, Node, NodeState, Partition, Plan, Unplaced, least_free};

/// Balancing counts or racks never fills a disk beyond this percentage, which leaves space for ongoing writes.
pub(super) const FILL_PERCENT_MAX: i128 = 80;
/// Above that limit, a replica may still move to a disk that is at most this much fuller than its source, because the
/// nodes of a small cluster may share a disk. In [`FILL_PARTS`].
const FILL_PARTS_ALIKE: i128 = 10_000;
/// Disk usage is compared in millionths, so that a 1 MB replica still counts on a 1 TB disk.
const FILL_PARTS: i128 = 1_000_000;

/// A node.
pub(super) struct LayoutNode {
    pub(super) id: NodeId,
    pub(super) state: NodeState,
    /// The index of its rack. Without racks, each node is its own rack.
    pub(super) rack: usize,
    disk: Option<Disk>,
    /// The bytes that the plan adds to it, minus those that it removes.
    gained_bytes: i128,
    /// Its disk usage, in [`FILL_PARTS`]; 0 unless all active nodes have reported.
    fill: i128,
    /// The partitions of which it has a replica.
    pub(super) held: BTreeSet<usize>,
    /// The subset of `held` that this round has added, and that it has no data for yet.
    pub(super) gained: BTreeSet<usize>,
    /// Its replica count per topic.
    of_topic: BTreeMap<usize, usize>,
}

/// A partition.
pub(super) struct LayoutPartition {
    /// Its index in the input.
    pub(super) input: usize,
    /// The index of its topic.
    pub(super) topic: usize,
    pub(super) wanted: usize,
    pub(super) bytes: Option<u64>,
    pub(super) leadership_cost: LeadershipCost,
    pub(super) replicas: Vec<usize>,
    pub(super) leftovers: Vec<usize>,
}

/// The assignment of partitions to nodes.
pub(super) struct Layout {
    pub(super) nodes: Vec<LayoutNode>,
    pub(super) parts: Vec<LayoutPartition>,
    /// The nodes that can receive replicas.
    pub(super) active_nodes: Vec<usize>,
    are_disks_known: bool,
}

impl Layout {
    pub(super) fn new(nodes: &[Node], partitions: &[Partition]) -> Self {
        let mut known: BTreeMap<NodeId, Option<&Node>> = BTreeMap::new();
        for node in nodes {
            known.entry(node.id).or_insert(Some(node));
        }
        for node in partitions.iter().flat_map(|partition| &partition.replicas) {
            known.entry(*node).or_insert(None);
        }
        let racks = racks(known.values().flatten().copied());
        let entry = |(number, (id, node)): (usize, (NodeId, Option<&Node>))| LayoutNode {
            id,
            state: node.map_or(NodeState::Gone, |node| node.state),
            rack: node.and_then(|node| racks.get(node.rack.as_deref()?).copied()).unwrap_or(number),
            disk: node.and_then(|node| node.disk),
            gained_bytes: 0,
            fill: 0,
            held: BTreeSet::new(),
            gained: BTreeSet::new(),
            of_topic: BTreeMap::new(),
        };
        let entries: Vec<LayoutNode> =
            known.iter().map(|(id, node)| (*id, *node)).enumerate().map(entry).collect();
        let numbers: BTreeMap<NodeId, usize> = known.into_keys().zip(0..).collect();
        let active_nodes: Vec<usize> =
            (0..entries.len()).filter(|node| entries[*node].state == NodeState::Active).collect();
        let are_disks_known = active_nodes.iter().all(|node| entries[*node].disk.is_some());
        let mut layout =
            Self { nodes: entries, parts: parts(partitions, &numbers), active_nodes, are_disks_known };
        layout.index_replicas();
        layout
    }

    /// Separates replicas from leftovers, and indexes the replicas by node.
    fn index_replicas(&mut self) {
        let mut held: Vec<Vec<usize>> = vec![Vec::new(); self.nodes.len()];
        for (number, part) in self.parts.iter_mut().enumerate() {
            let stays = |node: &usize| self.nodes[*node].state <= NodeState::Frozen;
            part.leftovers = part.replicas.iter().copied().filter(|node| !stays(node)).collect();
            part.replicas.retain(stays);
            for node in &part.replicas {
                held[*node].push(number);
                *self.nodes[*node].of_topic.entry(part.topic).or_default() += 1;
            }
        }
        for (node, held) in held.into_iter().enumerate() {
            self.nodes[node].held = held.into_iter().collect();
            self.update_fill(node);
        }
    }

    /// Starts a round: clears each node's `gained` set and returns [`Self::lists`].
    pub(super) fn begin_round(&mut self) -> Vec<usize> {
        for entry in &mut self.nodes {
            entry.gained.clear();
        }
        self.lists()
    }

    /// All replica lists, flattened, each terminated by `usize::MAX`.
    pub(super) fn lists(&self) -> Vec<usize> {
        let list = |part: &LayoutPartition| part.replicas.len() + part.leftovers.len() + 1;
        let mut lists = Vec::with_capacity(self.parts.iter().map(list).sum());
        for part in &self.parts {
            lists.extend(part.replicas.iter().chain(&part.leftovers).copied().chain([usize::MAX]));
        }
        lists
    }

    /// Returns the differences from the input as a plan.
    pub(super) fn into_plan(self, partitions: &[Partition], unplaced: Vec<Unplaced>) -> Plan {
        let mut moves: Vec<_> = self.parts.iter().filter_map(|part| self.change(part, partitions)).collect();
        // The sort is stable, so partitions of equal size stay in topic and index order.
        moves.sort_by_key(|(urgency, _)| *urgency);
        Plan { moves: moves.into_iter().map(|(_, change)| change).collect(), unplaced }
    }

    /// A partition's reassignment, with its sort key: the number of surviving replicas if some are lost, then the size,
    /// unknown sizes last.
    fn change(&self, part: &LayoutPartition, partitions: &[Partition]) -> Option<((usize, bool, u64), Move)> {
        let input = &partitions[part.input];
        let list = part.replicas.iter().chain(&part.leftovers);
        let mut target: Vec<NodeId> = list.map(|node| self.nodes[*node].id).collect();
        if !part.leftovers.is_empty() {
            target = self.keep_lost_positions(target, &input.replicas);
        }
        if target == input.replicas {
            return None;
        }
        let alive_count = input.replicas.iter().filter(|id| self.is_alive(**id)).count();
        let urgency = if alive_count < part.wanted { alive_count } else { usize::MAX };
        let origin = input.replicas.clone();
        let change = Move { topic: input.topic, index: input.index, origin, target, bytes: part.bytes };
        Some(((urgency, part.bytes.is_none(), part.bytes.unwrap_or(0)), change))
    }

    /// If the plan adds no replica, keeps lost nodes at their positions in the list, because they may return. `[3,1,2]`
    /// stays as it is while node 3 is lost and there is no fourth node; reordering it to `[1,2,3]` would gain nothing.
    fn keep_lost_positions(&self, target: Vec<NodeId>, before: &[NodeId]) -> Vec<NodeId> {
        if target.len() != before.len() || target.iter().any(|node| !before.contains(node)) {
            return target;
        }
        let mut others = target.into_iter().filter(|node| self.is_alive(*node));
        before
            .iter()
            .map(|node| if self.is_alive(*node) { others.next().unwrap_or(*node) } else { *node })
            .collect()
    }

    fn is_alive(&self, id: NodeId) -> bool {
        let entry = self.nodes.binary_search_by_key(&id, |entry| entry.id);
        entry.is_ok_and(|entry| self.nodes[entry].state != NodeState::Gone)
    }

    /// A sort key for nodes: replica count, then disk usage.
    pub(super) fn load(&self, node: usize) -> (usize, i128, usize) {
        (self.count(node), self.nodes[node].fill, node)
    }

    /// How many replicas a node has.
    pub(super) fn count(&self, node: usize) -> usize {
        self.nodes[node].held.len()
    }

    /// How many more replicas of `topic` are on `node` than on `other`.
    pub(super) fn topic_surplus(&self, topic: usize, node: usize, other: usize) -> isize {
        let count = |node: usize| self.nodes[node].of_topic.get(&topic).copied().unwrap_or(0);
        count(node).cast_signed() - count(other).cast_signed()
    }

    /// Whether `node`'s disk is fuller than `other`'s. Always false while some disks are unknown.
    pub(super) fn is_fuller(&self, node: usize, other: usize) -> bool {
        self.nodes[other].fill < self.nodes[node].fill
    }

    /// Whether a node stays within [`FILL_PERCENT_MAX`] with another replica. An unknown size counts as zero.
    pub(super) fn has_space(&self, node: usize, bytes: Option<u64>) -> bool {
        self.disk_with(node, bytes).is_none_or(|(free, size)| (size - free) * 100 <= size * FILL_PERCENT_MAX)
    }

    /// Whether `to` has enough disk space for a replica that moves from `from`.
    fn has_space_for_move(&self, from: usize, to: usize, bytes: Option<u64>) -> bool {
        let is_alike = || self.nodes[to].fill <= self.nodes[from].fill + FILL_PARTS_ALIKE;
        self.has_space(to, bytes) || self.are_disks_known && is_alike() && self.can_hold(to, bytes)
    }

    /// Whether a replica can be copied to a node at all.
    pub(super) fn can_hold(&self, node: usize, bytes: Option<u64>) -> bool {
        self.disk_with(node, bytes).is_none_or(|(free, size)| least_free(size) <= free)
    }

    /// The node's free bytes after adding a replica, and its disk size.
    pub(super) fn disk_with(&self, node: usize, bytes: Option<u64>) -> Option<(i128, i128)> {
        let entry = &self.nodes[node];
        let free = i128::from(entry.disk?.free_bytes) - entry.gained_bytes - i128::from(bytes.unwrap_or(0));
        Some((free, i128::from(entry.disk?.size_bytes)))
    }

    /// Whether a replica can move without reducing the number of racks that its partition spans.
    pub(super) fn can_move(&self, hop: Hop) -> bool {
        self.parts[hop.part].replicas.contains(&hop.from)
            && self.can_change_rack(hop.part, hop.from, self.nodes[hop.to].rack)
            && self.can_receive(hop)
    }

    /// Whether the destination has no replica of the partition, and has disk space for one.
    pub(super) fn can_receive(&self, Hop { part, from, to }: Hop) -> bool {
        let part = &self.parts[part];
        !part.replicas.contains(&to) && self.has_space_for_move(from, to, part.bytes)
    }

    /// Whether moving `from`'s replica to `to_rack` preserves the partition's rack count. It does if the rack is the
    /// same or new to the partition, or if the source rack has another replica.
    pub(super) fn can_change_rack(&self, part: usize, from: usize, to_rack: usize) -> bool {
        let others = self.parts[part].replicas.iter().filter(|node| **node != from);
        let is_used = |rack: usize| others.clone().any(|node| self.nodes[*node].rack == rack);
        !is_used(to_rack) || is_used(self.nodes[from].rack)
    }

    /// Adds a replica on a node.
    pub(super) fn add(&mut self, part: usize, node: usize) {
        self.parts[part].replicas.push(node);
        self.record_added(part, node);
    }

    /// Replaces one node with another in a replica list.
    pub(super) fn replace(&mut self, hop: Hop) {
        let Hop { part, from, to } = hop;
        let Some(slot) = self.parts[part].replicas.iter_mut().find(|node| **node == from) else { return };
        *slot = to;
        let LayoutPartition { topic, bytes, .. } = self.parts[part];
        let entry = &mut self.nodes[from];
        entry.held.remove(&part);
        entry.gained.remove(&part);
        entry.gained_bytes -= i128::from(bytes.unwrap_or(0));
        entry.of_topic.entry(topic).and_modify(|count| *count = count.saturating_sub(1));
        self.update_fill(from);
        self.record_added(part, to);
    }

    fn record_added(&mut self, part: usize, node: usize) {
        let LayoutPartition { topic, bytes, .. } = self.parts[part];
        let entry = &mut self.nodes[node];
        entry.held.insert(part);
        entry.gained.insert(part);
        entry.gained_bytes += i128::from(bytes.unwrap_or(0));
        *entry.of_topic.entry(topic).or_default() += 1;
        self.update_fill(node);
    }

    fn update_fill(&mut self, node: usize) {
        let disk = self.disk_with(node, None).filter(|_| self.are_disks_known);
        self.nodes[node].fill = disk.map_or(0, |(free, size)| (size - free) * FILL_PARTS / size.max(1));
    }
}

/// Assigns an index to each rack. Returns no racks if any remaining node has none.
fn racks<'a>(nodes: impl Iterator<Item = &'a Node>) -> BTreeMap<&'a str, usize> {
    let staying = nodes.filter(|node| node.state <= NodeState::Frozen);
    let names: Option<BTreeSet<&str>> = staying.map(|node| node.rack.as_deref()).collect();
    names.unwrap_or_default().into_iter().zip(0..).collect()
}

/// The partitions in topic and index order, regardless of the input order.
fn parts(partitions: &[Partition], numbers: &BTreeMap<NodeId, usize>) -> Vec<LayoutPartition> {
    let mut order: Vec<usize> = (0..partitions.len()).collect();
    order.sort_by_key(|input| (partitions[*input].topic, partitions[*input].index));
    let mut parts: Vec<LayoutPartition> = Vec::with_capacity(order.len());
    for input in order {
        let partition = &partitions[input];
        let topic = parts
            .last()
            .map_or(0, |last| last.topic + usize::from(partitions[last.input].topic != partition.topic));
        let mut replicas: Vec<usize> = Vec::with_capacity(partition.replicas.len());
        for node in partition.replicas.iter().filter_map(|node| numbers.get(node)) {
            if !replicas.contains(node) {
                replicas.push(*node);
            }
        }
        let (wanted, bytes, leadership_cost) =
            (partition.wanted.max(1), partition.bytes, partition.leadership_cost);
        parts.push(LayoutPartition {
            input,
            topic,
            wanted,
            bytes,
            leadership_cost,
            replicas,
            leftovers: Vec::new(),
        });
    }
    parts
}

//! Who holds what, kept by node and by topic, so that a plan takes as long as what it moves.
//!
//! Nodes and partitions have numbers here, in the order of their ids. A partition's `replicas` are those on nodes that take or keep
//! them. Those on nodes that leave or are gone are `leftovers`: they count for nothing, and go as soon as there are others.

use std::collections::{BTreeMap, BTreeSet};

use chronik_types::NodeId;

use super::types::{Disk, Lead, Move, Node, NodeState, Partition, Plan, Unplaced, least_free};
use super::way::Hop;

/// No disk is filled beyond this to even out counts or racks, in percent: it needs room for what is written meanwhile.
pub(super) const FILL_PERCENT_MAX: i128 = 80;
/// Where all are fuller than that, replicas still go to a disk that is no fuller than the one they come from, or hardly: the nodes of a
/// small cluster may share one. In [`FILL_PARTS`].
const FILL_PARTS_ALIKE: i128 = 10_000;
/// Disks are compared in millionths: a replica of 1 MB still counts on one of 1 TB.
const FILL_PARTS: i128 = 1_000_000;

/// A node.
pub(super) struct Place {
    pub(super) id: NodeId,
    pub(super) state: NodeState,
    /// The number of its rack; without racks, each node is in one of its own.
    pub(super) rack: usize,
    disk: Option<Disk>,
    /// What it gets by the plan, less what it gives.
    gained_bytes: i128,
    /// How full the disk is, in [`FILL_PARTS`]; 0 for all unless all have reported.
    fill: i128,
    /// The partitions that it holds.
    pub(super) held: BTreeSet<usize>,
    /// Those of them that it gets by this round, and has no copy of yet.
    pub(super) gained: BTreeSet<usize>,
    /// How many of each topic.
    of_topic: BTreeMap<usize, usize>,
}

/// A partition.
pub(super) struct Part {
    /// Where it is in the input.
    pub(super) input: usize,
    /// The number of its topic.
    pub(super) topic: usize,
    pub(super) wanted: usize,
    pub(super) bytes: Option<u64>,
    pub(super) lead: Lead,
    pub(super) replicas: Vec<usize>,
    pub(super) leftovers: Vec<usize>,
}

/// Who holds what.
pub(super) struct Layout {
    pub(super) nodes: Vec<Place>,
    pub(super) parts: Vec<Part>,
    /// The nodes that take replicas.
    pub(super) takers: Vec<usize>,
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
        let place = |(number, (id, node)): (usize, (NodeId, Option<&Node>))| Place {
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
        let places: Vec<Place> = known.iter().map(|(id, node)| (*id, *node)).enumerate().map(place).collect();
        let numbers: BTreeMap<NodeId, usize> = known.into_keys().zip(0..).collect();
        let takers: Vec<usize> =
            (0..places.len()).filter(|node| places[*node].state == NodeState::Takes).collect();
        let are_disks_known = takers.iter().all(|node| places[*node].disk.is_some());
        let mut layout = Self { nodes: places, parts: parts(partitions, &numbers), takers, are_disks_known };
        layout.sort_out();
        layout
    }

    /// Parts replicas from leftovers, and files the replicas with their nodes.
    fn sort_out(&mut self) {
        let mut held: Vec<Vec<usize>> = vec![Vec::new(); self.nodes.len()];
        for (number, part) in self.parts.iter_mut().enumerate() {
            let stays = |node: &usize| self.nodes[*node].state <= NodeState::Keeps;
            part.leftovers = part.replicas.iter().copied().filter(|node| !stays(node)).collect();
            part.replicas.retain(stays);
            for node in &part.replicas {
                held[*node].push(number);
                *self.nodes[*node].of_topic.entry(part.topic).or_default() += 1;
            }
        }
        for (node, held) in held.into_iter().enumerate() {
            self.nodes[node].held = held.into_iter().collect();
            self.weigh(node);
        }
    }

    /// Takes what each node has for what it had from the first, and gives all lists as they are now, each with a last number that no
    /// node has.
    pub(super) fn begin_round(&mut self) -> Vec<usize> {
        for place in &mut self.nodes {
            place.gained.clear();
        }
        self.lists()
    }

    /// All lists as they are now.
    pub(super) fn lists(&self) -> Vec<usize> {
        let list = |part: &Part| part.replicas.len() + part.leftovers.len() + 1;
        let mut lists = Vec::with_capacity(self.parts.iter().map(list).sum());
        for part in &self.parts {
            lists.extend(part.replicas.iter().chain(&part.leftovers).copied().chain([usize::MAX]));
        }
        lists
    }

    /// What has changed since the input.
    pub(super) fn into_plan(self, partitions: &[Partition], unplaced: Vec<Unplaced>) -> Plan {
        let mut moves: Vec<_> = self.parts.iter().filter_map(|part| self.change(part, partitions)).collect();
        // Stable: partitions of one size stay in the order of their topics and numbers.
        moves.sort_by_key(|(urgency, _)| *urgency);
        Plan { moves: moves.into_iter().map(|(_, change)| change).collect(), unplaced }
    }

    /// A partition's move with its place among all: how many replicas are left where some are lost, and the size, unknown ones last.
    fn change(&self, part: &Part, partitions: &[Partition]) -> Option<((usize, bool, u64), Move)> {
        let input = &partitions[part.input];
        let list = part.replicas.iter().chain(&part.leftovers);
        let mut target: Vec<NodeId> = list.map(|node| self.nodes[*node].id).collect();
        if !part.leftovers.is_empty() {
            target = self.with_gone_in_place(target, &input.replicas);
        }
        if target == input.replicas {
            return None;
        }
        let living_count = input.replicas.iter().filter(|id| self.is_living(**id)).count();
        let urgency = if living_count < part.wanted { living_count } else { usize::MAX };
        let origin = input.replicas.clone();
        let change = Move { topic: input.topic, index: input.index, origin, target, bytes: part.bytes };
        Some(((urgency, part.bytes.is_none(), part.bytes.unwrap_or(0)), change))
    }

    /// The list where nobody has got a replica: nodes that are gone keep their places in it, as they may come back. So `[3,1,2]` stays
    /// that while node 3 is gone and there is no fourth, and `[1,2,3]` would be another order for nothing.
    fn with_gone_in_place(&self, target: Vec<NodeId>, before: &[NodeId]) -> Vec<NodeId> {
        if target.len() != before.len() || target.iter().any(|node| !before.contains(node)) {
            return target;
        }
        let mut others = target.into_iter().filter(|node| self.is_living(*node));
        before
            .iter()
            .map(|node| if self.is_living(*node) { others.next().unwrap_or(*node) } else { *node })
            .collect()
    }

    fn is_living(&self, id: NodeId) -> bool {
        let place = self.nodes.binary_search_by_key(&id, |place| place.id);
        place.is_ok_and(|place| self.nodes[place].state != NodeState::Gone)
    }

    /// Orders nodes by how much they have: replicas, then bytes.
    pub(super) fn load(&self, node: usize) -> (usize, i128, usize) {
        (self.count(node), self.nodes[node].fill, node)
    }

    /// How many replicas a node has.
    pub(super) fn count(&self, node: usize) -> usize {
        self.nodes[node].held.len()
    }

    /// How many more partitions of a topic one node has than another.
    pub(super) fn lead_in_topic(&self, topic: usize, node: usize, other: usize) -> isize {
        let count = |node: usize| self.nodes[node].of_topic.get(&topic).copied().unwrap_or(0);
        count(node).cast_signed() - count(other).cast_signed()
    }

    /// Whether one disk is fuller than another; never while some are unknown.
    pub(super) fn is_fuller(&self, node: usize, other: usize) -> bool {
        self.nodes[other].fill < self.nodes[node].fill
    }

    /// Whether a node stays below [`FILL_PERCENT_MAX`] with another replica. Of one of unknown size that is said by what is there.
    pub(super) fn has_room(&self, node: usize, bytes: Option<u64>) -> bool {
        self.disk_with(node, bytes).is_none_or(|(free, size)| (size - free) * 100 <= size * FILL_PERCENT_MAX)
    }

    /// Whether a node's disk may take a replica that leaves another's.
    fn has_room_for_that_of(&self, from: usize, to: usize, bytes: Option<u64>) -> bool {
        let is_alike = || self.nodes[to].fill <= self.nodes[from].fill + FILL_PARTS_ALIKE;
        self.has_room(to, bytes) || self.are_disks_known && is_alike() && self.can_hold(to, bytes)
    }

    /// Whether a replica can be copied to a node at all.
    pub(super) fn can_hold(&self, node: usize, bytes: Option<u64>) -> bool {
        self.disk_with(node, bytes).is_none_or(|(free, size)| least_free(size) <= free)
    }

    /// What is free with another replica, and the size of the disk.
    pub(super) fn disk_with(&self, node: usize, bytes: Option<u64>) -> Option<(i128, i128)> {
        let place = &self.nodes[node];
        let free = i128::from(place.disk?.free_bytes) - place.gained_bytes - i128::from(bytes.unwrap_or(0));
        Some((free, i128::from(place.disk?.size_bytes)))
    }

    /// Whether a replica may go from one node to another, and the partition stands in as many racks as before.
    pub(super) fn may_go(&self, hop: Hop) -> bool {
        self.parts[hop.part].replicas.contains(&hop.from)
            && self.may_change_rack(hop.part, hop.from, self.nodes[hop.to].rack)
            && self.may_get(hop)
    }

    /// Whether a node has none of a partition, and room for it.
    pub(super) fn may_get(&self, Hop { part, from, to }: Hop) -> bool {
        let part = &self.parts[part];
        !part.replicas.contains(&to) && self.has_room_for_that_of(from, to, part.bytes)
    }

    /// Whether a partition stands in as many racks as before when a node's replica goes to this rack. So it may always stay in the same
    /// one, or go to one that is new for it; and to any from a rack that has another.
    pub(super) fn may_change_rack(&self, part: usize, from: usize, to_rack: usize) -> bool {
        let others = self.parts[part].replicas.iter().filter(|node| **node != from);
        let is_used = |rack: usize| others.clone().any(|node| self.nodes[*node].rack == rack);
        !is_used(to_rack) || is_used(self.nodes[from].rack)
    }

    /// Gives a node another replica.
    pub(super) fn add(&mut self, part: usize, node: usize) {
        self.parts[part].replicas.push(node);
        self.file(part, node);
    }

    /// Has one node take the place of another in a list.
    pub(super) fn replace(&mut self, hop: Hop) {
        let Hop { part, from, to } = hop;
        let Some(slot) = self.parts[part].replicas.iter_mut().find(|node| **node == from) else { return };
        *slot = to;
        let Part { topic, bytes, .. } = self.parts[part];
        let place = &mut self.nodes[from];
        place.held.remove(&part);
        place.gained.remove(&part);
        place.gained_bytes -= i128::from(bytes.unwrap_or(0));
        place.of_topic.entry(topic).and_modify(|count| *count = count.saturating_sub(1));
        self.weigh(from);
        self.file(part, to);
    }

    fn file(&mut self, part: usize, node: usize) {
        let Part { topic, bytes, .. } = self.parts[part];
        let place = &mut self.nodes[node];
        place.held.insert(part);
        place.gained.insert(part);
        place.gained_bytes += i128::from(bytes.unwrap_or(0));
        *place.of_topic.entry(topic).or_default() += 1;
        self.weigh(node);
    }

    fn weigh(&mut self, node: usize) {
        let disk = self.disk_with(node, None).filter(|_| self.are_disks_known);
        self.nodes[node].fill = disk.map_or(0, |(free, size)| (size - free) * FILL_PARTS / size.max(1));
    }
}

/// Numbers for racks, or none where a node that stays does not say where it stands.
fn racks<'a>(nodes: impl Iterator<Item = &'a Node>) -> BTreeMap<&'a str, usize> {
    let staying = nodes.filter(|node| node.state <= NodeState::Keeps);
    let names: Option<BTreeSet<&str>> = staying.map(|node| node.rack.as_deref()).collect();
    names.unwrap_or_default().into_iter().zip(0..).collect()
}

/// The partitions in the order of their topics and numbers, whatever the order of the input.
fn parts(partitions: &[Partition], numbers: &BTreeMap<NodeId, usize>) -> Vec<Part> {
    let mut order: Vec<usize> = (0..partitions.len()).collect();
    order.sort_by_key(|input| (partitions[*input].topic, partitions[*input].index));
    let mut parts: Vec<Part> = Vec::with_capacity(order.len());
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
        let (wanted, bytes, lead) = (partition.wanted.max(1), partition.bytes, partition.lead);
        parts.push(Part { input, topic, wanted, bytes, lead, replicas, leftovers: Vec::new() });
    }
    parts
}

//! Step 4: balances preferred leaderships so that the nodes' counts differ by at most one. No data is copied.
//!
//! A leadership moves by swapping the first replica with another one. The cheapest leaderships move first, and costlier
//! ones only if those do not suffice.
//!
//! Then each topic is balanced too, as far as that leaves the totals balanced: for each leadership that moves, a chain of
//! others moves back, none of which makes its own topic less balanced. Internal topics take part, because the totals would
//! otherwise give their skew to the other topics.

use std::collections::{BTreeMap, VecDeque};

use super::layout::Layout;
use super::path::{Hop, Search};
use super::types::{LeadershipCost, NodeState};

/// Balances the preferred leaderships.
pub(super) fn balance(layout: &mut Layout) {
    let mut balancer = LeaderBalancer::of(layout);
    for cost in [LeadershipCost::Low, LeadershipCost::RoundRobin, LeadershipCost::Coordinator] {
        balancer.add_candidates(layout, cost);
        let mut search = Search::new(layout.nodes.len());
        while let Some(path) = balancer.path(layout, &mut search) {
            for hop in path {
                balancer.transfer(layout, hop);
            }
        }
    }
    let mut by_topic = BTreeMap::<usize, Vec<usize>>::new();
    for (number, part) in
        layout.parts.iter().enumerate().filter(|(_, it)| it.leadership_cost != LeadershipCost::RoundRobin)
    {
        by_topic.entry(part.topic).or_default().push(number);
    }
    // One topic's chain can unblock another's. Every chain reduces the imbalance, so this ends.
    while by_topic.values().filter(|parts| 1 < parts.len() && balancer.balance_topic(layout, parts)).count()
        != 0
    {}
}

struct LeaderBalancer {
    /// How many partitions each node leads.
    counts: Vec<usize>,
    /// The same by topic and node.
    topic_counts: BTreeMap<(usize, usize), usize>,
    /// For each pair of nodes, the partitions that the first leads and the second could lead, by cost. Entries become
    /// stale when a leadership moves, and are dropped lazily.
    candidates: Vec<BTreeMap<usize, BTreeMap<LeadershipCost, Vec<usize>>>>,
}

impl LeaderBalancer {
    fn of(layout: &Layout) -> Self {
        let (mut counts, mut topic_counts) = (vec![0; layout.nodes.len()], BTreeMap::new());
        for (topic, leader) in
            layout.parts.iter().filter_map(|part| Some((part.topic, *part.replicas.first()?)))
        {
            counts[leader] += 1;
            *topic_counts.entry((topic, leader)).or_default() += 1;
        }
        Self { counts, topic_counts, candidates: vec![BTreeMap::new(); layout.nodes.len()] }
    }

    /// Also allows leaderships of this cost to move.
    fn add_candidates(&mut self, layout: &Layout, cost: LeadershipCost) {
        for (number, part) in layout.parts.iter().enumerate() {
            if part.leadership_cost == cost {
                self.add_candidate(layout, number);
            }
        }
    }

    fn add_candidate(&mut self, layout: &Layout, number: usize) {
        let part = &layout.parts[number];
        let mut active_nodes =
            part.replicas.iter().filter(|node| layout.nodes[**node].state == NodeState::Active);
        let Some(leader) = active_nodes.next().filter(|node| part.replicas.first() == Some(node)) else {
            return;
        };
        for other in active_nodes {
            self.candidates[*leader]
                .entry(*other)
                .or_default()
                .entry(part.leadership_cost)
                .or_default()
                .push(number);
        }
    }

    fn path(&mut self, layout: &Layout, search: &mut Search) -> Option<Vec<Hop>> {
        let (counts, candidates) = (&self.counts, &mut self.candidates);
        search.path(
            &layout.active_nodes,
            |node| counts[node],
            |from, is_new| {
                let others = candidates[from].iter_mut().filter(|(to, _)| is_new(**to));
                let hop = |(to, by_cost): (&usize, &mut BTreeMap<LeadershipCost, Vec<usize>>)| {
                    let part = by_cost.values_mut().find_map(|parts| {
                        while parts
                            .last()
                            .is_some_and(|part| layout.parts[*part].replicas.first() != Some(&from))
                        {
                            parts.pop();
                        }
                        parts.last().copied()
                    })?;
                    Some(Hop { part, from, to: *to })
                };
                others.filter_map(hop).collect()
            },
        )
    }

    fn count_in(&self, topic: usize, node: usize) -> usize {
        self.topic_counts.get(&(topic, node)).copied().unwrap_or(0)
    }

    /// Balances the leaderships of the topic with these partitions. Returns whether any has moved.
    fn balance_topic(&mut self, layout: &mut Layout, parts: &[usize]) -> bool {
        let (topic, mut search, mut has_moved) =
            (layout.parts[parts[0]].topic, Search::new(layout.nodes.len()), false);
        loop {
            let hops = |from: usize, is_new: &dyn Fn(usize) -> bool| {
                let led = parts.iter().filter(|part| layout.parts[**part].replicas.first() == Some(&from));
                let all = led.flat_map(|part| layout.parts[*part].replicas.iter().map(|to| (*to, *part)));
                let by_node: BTreeMap<usize, usize> = all
                    .filter(|(to, _)| is_new(*to) && layout.nodes[*to].state == NodeState::Active)
                    .collect();
                by_node.into_iter().map(|(to, part)| Hop { part, from, to }).collect()
            };
            let Some(path) = search.path(&layout.active_nodes, |node| self.count_in(topic, node), hops)
            else {
                return has_moved;
            };
            let (receiver, giver) = (path[0].to, path[path.len() - 1].from);
            let lists: Vec<_> = path.iter().map(|hop| layout.parts[hop.part].replicas.clone()).collect();
            for hop in &path {
                self.transfer(layout, *hop);
            }
            if let Some(chain) = self.compensation(layout, receiver, giver) {
                for hop in chain {
                    self.transfer(layout, hop);
                }
                has_moved = true;
                continue;
            }
            for (Hop { part, from, to }, list) in path.into_iter().zip(lists) {
                self.transfer(layout, Hop { part, from: to, to: from });
                layout.parts[part].replicas = list;
            }
            search.settle(giver);
        }
    }

    /// After `receiver` has got a leadership from `giver`, finds a chain from it to a node that may keep one more.
    fn compensation(&self, layout: &Layout, receiver: usize, giver: usize) -> Option<Vec<Hop>> {
        // These end with no more than the giver had.
        let may_keep = |node: usize| self.counts[node] - usize::from(node == receiver) <= self.counts[giver];
        let mut hop_to: Vec<Option<Hop>> = vec![None; layout.nodes.len()];
        let mut next = VecDeque::from([receiver]);
        while let Some(from) = next.pop_front() {
            if may_keep(from) {
                return Some(std::iter::successors(hop_to[from], |hop| hop_to[hop.from]).collect());
            }
            for (&to, by_cost) in &self.candidates[from] {
                if to == receiver || hop_to[to].is_some() {
                    continue;
                }
                let is_harmless = |part: &&usize| {
                    let part = &layout.parts[**part];
                    part.replicas.first() == Some(&from)
                        && self.count_in(part.topic, to) < self.count_in(part.topic, from)
                };
                let costs = [LeadershipCost::Low, LeadershipCost::Coordinator];
                let mut parts =
                    costs.iter().filter_map(|cost| by_cost.get(cost)).flat_map(|it| it.iter().rev());
                hop_to[to] = parts.find(is_harmless).map(|part| Hop { part: *part, from, to });
                next.extend(hop_to[to].map(|hop| hop.to));
            }
        }
        None
    }

    fn transfer(&mut self, layout: &mut Layout, hop: Hop) {
        let replicas = &mut layout.parts[hop.part].replicas;
        if let Some(position) = replicas.iter().position(|node| *node == hop.to) {
            replicas.swap(0, position);
            self.counts[hop.from] -= 1;
            self.counts[hop.to] += 1;
            let topic = layout.parts[hop.part].topic;
            *self.topic_counts.entry((topic, hop.from)).or_default() -= 1;
            *self.topic_counts.entry((topic, hop.to)).or_default() += 1;
            self.add_candidate(layout, hop.part);
        }
    }
}

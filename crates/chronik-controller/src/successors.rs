//! Chooses the new leaders of a failover together, so that the remaining brokers lead similar numbers of partitions.

use std::collections::{BTreeMap, BTreeSet};

use chronik_metadata::{Command, CommandKind, MetadataImage, SetPartitionLeader};
use chronik_types::NodeId;

use crate::balance::path::{Hop, Search};

/// The commands of a failover, whose leaders are not final yet.
pub(crate) struct Failover {
    commands: Vec<Command>,
    /// The active brokers, sorted. The other fields refer to them by position.
    nodes: Vec<NodeId>,
    leader_counts: Vec<usize>,
    elections: Vec<Election>,
}

struct Election {
    command_position: usize,
    candidates: Vec<usize>,
    leader: usize,
}

impl Failover {
    pub(crate) fn new(image: &MetadataImage, active: &BTreeSet<NodeId>) -> Self {
        let counts = active.iter().map(|node| image.node_counts(*node).leaders);
        // Counts differ by one even in a balanced cluster, so such brokers count as equal.
        let even_count = counts.clone().min().unwrap_or(0) + 1;
        Self {
            commands: Vec::new(),
            nodes: active.iter().copied().collect(),
            leader_counts: counts.map(|count| count.max(even_count)).collect(),
            elections: Vec::new(),
        }
    }

    pub(crate) fn command_count(&self) -> usize {
        self.commands.len()
    }

    pub(crate) fn push(&mut self, command: Command) {
        self.commands.push(command);
    }

    /// Adds a `SetPartitionLeader` whose leader may be replaced with any of `candidates`. The first one wins a tie.
    pub(crate) fn push_election(&mut self, command: Command, candidates: &[NodeId]) {
        let candidates: Vec<usize> =
            candidates.iter().filter_map(|node| self.nodes.binary_search(node).ok()).collect();
        if let Some(leader) = candidates.iter().copied().min_by_key(|node| self.leader_counts[*node]) {
            self.leader_counts[leader] += 1;
            self.elections.push(Election { command_position: self.commands.len(), candidates, leader });
        }
        self.push(command);
    }

    pub(crate) fn into_commands(mut self) -> Vec<Command> {
        self.rebalance();
        for election in &self.elections {
            if let Some(CommandKind::SetPartitionLeader(command)) =
                &mut self.commands[election.command_position].kind
            {
                command.leader = Some(self.nodes[election.leader].get());
            }
        }
        self.commands
    }

    /// Like [`Self::into_commands`], if all commands are elections.
    pub(crate) fn into_elections(self) -> Vec<SetPartitionLeader> {
        let elections = self.into_commands().into_iter().filter_map(|command| {
            if let Some(CommandKind::SetPartitionLeader(election)) = command.kind {
                Some(election)
            } else {
                None
            }
        });
        elections.collect()
    }

    /// Revises choices until no chain of revisions moves a leadership to a broker with at least two fewer. An early
    /// election may have taken the only broker that suits a later one.
    fn rebalance(&mut self) {
        // For each two brokers, the elections that the first has won and the second could win. Stale entries are
        // dropped lazily.
        let mut movable = vec![BTreeMap::<usize, Vec<usize>>::new(); self.nodes.len()];
        let mut changed: Vec<usize> = (0..self.elections.len()).collect();
        let (nodes, mut search) = ((0..self.nodes.len()).collect::<Vec<_>>(), Search::new(self.nodes.len()));
        while !changed.is_empty() {
            for part in changed.drain(..) {
                let Election { candidates, leader, .. } = &self.elections[part];
                for other in candidates.iter().filter(|other| *other != leader) {
                    movable[*leader].entry(*other).or_default().push(part);
                }
            }
            let hops = |from: usize, is_new: &dyn Fn(usize) -> bool| {
                let others = movable[from].iter_mut().filter(|(to, _)| is_new(**to));
                let hops = others.filter_map(|(to, parts)| {
                    while parts.pop_if(|part| self.elections[*part].leader != from).is_some() {}
                    Some(Hop { part: *parts.last()?, from, to: *to })
                });
                hops.collect()
            };
            let path = search.path(&nodes, |node| self.leader_counts[node], hops);
            for Hop { part, from, to } in path.unwrap_or_default() {
                self.elections[part].leader = to;
                self.leader_counts[from] -= 1;
                self.leader_counts[to] += 1;
                changed.push(part);
            }
        }
    }
}

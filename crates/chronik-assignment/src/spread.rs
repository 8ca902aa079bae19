//! Varies each leader's followers, so that a failed broker's leaderships can move to all other brokers.
//!
//! Partitions are assigned in rounds, in which each broker leads at most one. All followers of a round are shifted along
//! the ring by the same distance, so a complete round gives each broker the same number of replicas. A round takes the
//! shift whose leaders and followers share the fewest partitions so far. On nine brokers, broker 1 leads `[1,2,3]`,
//! `[1,4,5]`, `[1,6,7]` and `[1,8,9]`.
//!
//! If the racks differ in size, no shift gives equal counts, and each partition takes its own.

use std::collections::BTreeMap;

use chronik_types::NodeId;

use crate::ring::{self, Slot};

/// Clusters of up to this many brokers keep the plain rotation.
const UNSHIFTED_BROKERS_MAX: usize = 3;

/// The number of partitions for each pair of preferred leader and follower. A missing entry is 0.
pub type FollowerCounts = BTreeMap<(NodeId, NodeId), usize>;

/// Like [`ring::assign`], with the same leaders.
pub(crate) fn assign(
    ring: &[Slot],
    start: usize,
    count: usize,
    replica_count: usize,
    existing: &FollowerCounts,
) -> Vec<Vec<NodeId>> {
    let has_choice = (2..ring.len()).contains(&replica_count) && ring.iter().all(|slot| slot.is_active);
    if ring.len() <= UNSHIFTED_BROKERS_MAX || !has_choice {
        return ring::assign(ring, start, count, replica_count);
    }
    let rack_count = ring::rack_count(ring).min(replica_count);
    let round = |shift| -> Vec<Vec<usize>> {
        let leaders = (0..ring.len()).cycle().skip(start).take(ring.len().min(count));
        leaders.map(|leader| choose_replicas(ring, leader, shift, rack_count, replica_count)).collect()
    };
    let rounds: Vec<_> = (0..ring.len() - 1).map(round).collect();
    let mut load = Load::new(ring, existing);
    let mut placed = Vec::with_capacity(count);
    let step = if are_racks_equal(ring) { ring.len() } else { 1 };
    for first in (0..count).step_by(step) {
        let rounds = rounds.iter().map(|round| &round[first % ring.len()..][..step.min(count - first)]);
        for replicas in rounds.min_by_key(|round| load.cost(round, replica_count)).unwrap_or_default() {
            for follower in &replicas[1..] {
                load.add(replicas[0], *follower, 1);
            }
            placed.push(replicas.iter().map(|position| ring[*position].node).collect());
        }
    }
    placed
}

fn are_racks_equal(ring: &[Slot]) -> bool {
    let mut sizes = BTreeMap::<usize, usize>::new();
    for slot in ring {
        *sizes.entry(slot.rack).or_default() += 1;
    }
    sizes.values().min() == sizes.values().max()
}

/// Returns ring positions: the leader, followers in further racks until `rack_count` are covered, and then any others.
fn choose_replicas(
    ring: &[Slot],
    leader: usize,
    shift: usize,
    rack_count: usize,
    replica_count: usize,
) -> Vec<usize> {
    let other_count = ring.len() - 1;
    let others = (0..other_count).map(|step| (leader + 1 + (shift + step) % other_count) % ring.len());
    let mut replicas = vec![leader];
    for chosen_count in 1..replica_count {
        let conflicts = |one: usize, other: usize| {
            one == other || chosen_count < rack_count && ring[one].rack == ring[other].rack
        };
        let next = others.clone().find(|other| !replicas.iter().any(|chosen| conflicts(*chosen, *other)));
        replicas.extend(next);
    }
    replicas
}

/// Partition counts by ring position.
struct Load {
    by_pair: Vec<Vec<usize>>,
    by_follower: Vec<usize>,
}

impl Load {
    fn new(ring: &[Slot], existing: &FollowerCounts) -> Self {
        let positions: BTreeMap<NodeId, usize> = ring.iter().map(|slot| slot.node).zip(0..).collect();
        let mut load =
            Self { by_pair: vec![vec![0; ring.len()]; ring.len()], by_follower: vec![0; ring.len()] };
        for ((leader, follower), count) in existing {
            let Some(&follower) = positions.get(follower) else { continue };
            match positions.get(leader) {
                Some(leader) => load.add(*leader, follower, *count),
                None => load.by_follower[follower] += count,
            }
        }
        load
    }

    fn add(&mut self, leader: usize, follower: usize, count: usize) {
        self.by_pair[leader][follower] += count;
        self.by_follower[follower] += count;
    }

    /// Adds the partitions that a round's leaders and followers already share, and the followers' excess replicas.
    ///
    /// Differences that an incomplete round causes do not count. Small topics therefore keep one shift until they have
    /// completed a round together.
    fn cost(&self, round: &[Vec<usize>], replica_count: usize) -> usize {
        let tolerated = self.by_follower.iter().min().unwrap_or(&0) + replica_count - 1;
        let (mut shared, mut excess) = (0, 0);
        for replicas in round {
            for follower in &replicas[1..] {
                shared += self.by_pair[replicas[0]][*follower];
                excess += self.by_follower[*follower].saturating_sub(tolerated);
            }
        }
        shared / round.len() + excess
    }
}

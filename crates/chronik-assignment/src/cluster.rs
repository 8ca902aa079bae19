//! Round robin: replica *r* of partition *p* is node *(start + p + r) mod n* in id order.
//!
//! Where every broker names its rack, and there is more than one, the order deals the racks out in turn (first node
//! of each rack, second node of each, …) and a partition takes the next nodes in it from racks that it has no
//! replica in, as long as there are such racks. With racks of one size this is the plain rule on another order.
//!
//! Brokers that are away hold replicas where those in service are too few, or stand in too few racks, as on Kafka. So
//! with node 2 of three away, partitions with two replicas go to nodes 1 and 3, and those with three to all: `[1,2,3]`,
//! `[2,3,1]`, `[3,1,2]`, as if node 2 were there.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use chronik_types::NodeId;

use super::{AssignmentError, Candidate};

/// Which node the first of the new partitions begins at; each of the others begins at the next.
#[derive(Clone, Copy, Debug)]
pub enum Start<'a> {
    /// A new topic. Where its partitions are a multiple of the nodes, each node leads as many of them as any other, and
    /// the first node begins. Any other topic begins at the node in service that is the preferred leader of the fewest
    /// partitions by these counts (0 for a node without any); of several the one with the lowest id.
    NewTopic(&'a BTreeMap<NodeId, usize>),
    /// A topic that grows, whose last partition begins at this node.
    After(NodeId),
}

/// Places `count` partitions with `replication_factor` replicas each on registered brokers, at least one of them in
/// service. The first node of each list is the preferred leader.
pub fn assign(
    registered: &[Candidate],
    count: i32,
    replication_factor: i32,
    start: Start<'_>,
) -> Result<Vec<Vec<NodeId>>, AssignmentError> {
    let count = usize::try_from(count).map_err(|_| AssignmentError::InvalidPartitionCount { count })?;
    let candidates: BTreeMap<NodeId, &Candidate> =
        registered.iter().map(|candidate| (candidate.node, candidate)).collect();
    let wanted = usize::try_from(replication_factor).ok().filter(|wanted| 0 < *wanted);
    let wanted = wanted.ok_or(AssignmentError::ReplicationFactorTooSmall { asked: replication_factor })?;
    if candidates.len() < wanted {
        return Err(AssignmentError::ReplicationFactorTooLarge {
            asked: replication_factor,
            registered_count: candidates.len(),
        });
    }
    if !candidates.values().any(|candidate| candidate.is_active) {
        return Err(AssignmentError::NoneInService);
    }
    let all = deal(&candidates);
    let order = without_unneeded(&all, wanted);
    let first = match start {
        Start::NewTopic(preferred_counts) => first_of_new_topic(&order, count, preferred_counts),
        Start::After(last) => first_after(&order, &all, last),
    };
    // The lists repeat after one round.
    let round: Vec<Vec<NodeId>> = (0..order.len().min(count))
        .map(|partition| {
            let from_start: Vec<Place> =
                order.iter().cycle().skip(first + partition).take(order.len()).copied().collect();
            choose(&from_start, wanted)
        })
        .collect();
    Ok(round.iter().cycle().take(count).cloned().collect())
}

/// The replication factor that an auto-created topic gets: what is configured, and no more than there are registered
/// brokers, but never less than one.
pub fn clamp_replication_factor(configured: i32, registered_count: usize) -> i32 {
    configured.min(i32::try_from(registered_count).unwrap_or(i32::MAX)).max(1)
}

/// A node and the number of its rack; nodes without racks are each in one of their own.
#[derive(Clone, Copy)]
struct Place {
    node: NodeId,
    rack: usize,
    is_active: bool,
}

/// The order in which partitions go round.
fn deal(candidates: &BTreeMap<NodeId, &Candidate>) -> Vec<Place> {
    let mut by_rack: BTreeMap<&str, VecDeque<&Candidate>> = BTreeMap::new();
    for candidate in candidates.values() {
        if let Some(rack) = &candidate.rack {
            by_rack.entry(rack).or_default().push_back(candidate);
        }
    }
    let place =
        |rack, candidate: &Candidate| Place { node: candidate.node, rack, is_active: candidate.is_active };
    let all_named = candidates.values().all(|candidate| candidate.rack.is_some());
    if !all_named || by_rack.len() < 2 {
        return candidates.values().enumerate().map(|(rack, candidate)| place(rack, candidate)).collect();
    }
    let mut order = Vec::with_capacity(candidates.len());
    while order.len() < candidates.len() {
        for (rack, nodes) in by_rack.values_mut().enumerate() {
            order.extend(nodes.pop_front().map(|candidate| place(rack, candidate)));
        }
    }
    order
}

/// The order without the brokers that are away, where those in service are enough and in enough racks: [`choose`] would
/// pass over them, and the nodes behind them would lead more than others.
fn without_unneeded(all: &[Place], wanted: usize) -> Vec<Place> {
    let racks = |places: &[Place]| places.iter().map(|place| place.rack).collect::<BTreeSet<_>>().len();
    let active: Vec<Place> = all.iter().copied().filter(|place| place.is_active).collect();
    let is_enough = wanted <= active.len() && racks(all).min(wanted) <= racks(&active);
    if is_enough { active } else { all.to_vec() }
}

/// The position in the order that a new topic begins at.
fn first_of_new_topic(order: &[Place], count: usize, preferred_counts: &BTreeMap<NodeId, usize>) -> usize {
    if count.is_multiple_of(order.len()) {
        return 0;
    }
    let in_service = order.iter().enumerate().filter(|(_, place)| place.is_active);
    let least = in_service
        .min_by_key(|(_, place)| (preferred_counts.get(&place.node).copied().unwrap_or(0), place.node));
    least.map_or(0, |(position, _)| position)
}

/// The position in the order of the node that comes after `last` among all.
fn first_after(order: &[Place], all: &[Place], last: NodeId) -> usize {
    let behind = all.iter().position(|place| place.node == last).map_or(0, |position| position + 1);
    let mut next = all.iter().cycle().skip(behind).take(all.len());
    next.find_map(|place| order.iter().position(|found| found.node == place.node)).unwrap_or(0)
}

/// The replicas of a partition that begins at the first place. Those from racks of their own stand before the others,
/// and among those that are chosen are as many racks as can be, then as many brokers in service as can be.
fn choose(from_start: &[Place], wanted: usize) -> Vec<NodeId> {
    // For each rack the node that is chosen for it: the first in service, or else the first.
    let mut of_racks: BTreeMap<usize, &Place> = BTreeMap::new();
    for place in from_start {
        let chosen = of_racks.entry(place.rack).or_insert(place);
        if !chosen.is_active && place.is_active {
            *chosen = place;
        }
    }
    let (mut firsts, mut others) = (Vec::new(), Vec::new());
    for place in from_start {
        let is_first = of_racks.get(&place.rack).is_some_and(|chosen| chosen.node == place.node);
        if is_first { &mut firsts } else { &mut others }.push(place);
    }
    let list: Vec<&Place> = firsts.iter().chain(&others).copied().collect();
    let rank = |position: usize, place: &Place| (firsts.len() <= position, !place.is_active, position);
    let mut ranked: Vec<usize> = (0..list.len()).collect();
    ranked.sort_by_key(|position| list.get(*position).map(|place| rank(*position, place)));
    ranked.truncate(wanted);
    ranked.sort_unstable();
    ranked.into_iter().filter_map(|position| list.get(position).map(|place| place.node)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidates(ids: &[i32]) -> Vec<Candidate> {
        ids.iter().map(|id| Candidate::without_rack(NodeId(*id))).collect()
    }

    /// Nodes 1 to `count`, of which some are away.
    fn without(count: i32, away: &[i32]) -> Vec<Candidate> {
        let candidate =
            |id| Candidate { is_active: !away.contains(&id), ..Candidate::without_rack(NodeId(id)) };
        (1..=count).map(candidate).collect()
    }

    fn place(registered: &[Candidate], count: i32, factor: i32) -> Vec<Vec<i32>> {
        ids(&assign(registered, count, factor, Start::NewTopic(&BTreeMap::new())).unwrap())
    }

    fn ids(placed: &[Vec<NodeId>]) -> Vec<Vec<i32>> {
        placed.iter().map(|nodes| nodes.iter().map(|node| node.get()).collect()).collect()
    }

    #[test]
    fn nine_partitions_on_three_nodes_are_placed_as_promised() {
        let round = [vec![1, 2, 3], vec![2, 3, 1], vec![3, 1, 2]];
        let table = [round.clone(), round.clone(), round.clone()].concat();
        // The leaders of other topics do not matter.
        let counts = BTreeMap::from([(NodeId(1), 7)]);
        let placed = assign(&candidates(&[1, 2, 3]), 9, 3, Start::NewTopic(&counts)).unwrap();
        assert_eq!(ids(&placed), table);
        assert_eq!(place(&candidates(&[1, 2, 3]), 3, 1), [[1], [2], [3]]);
        // Nor does a node that is away.
        assert_eq!(place(&without(3, &[2]), 9, 3), table);
        // Ids need not be consecutive, nor told in order, nor once.
        assert_eq!(place(&candidates(&[2_000_000_000, 0, 7, 0]), 2, 2), [[0, 7], [7, 2_000_000_000]]);
    }

    #[test]
    fn small_topics_begin_at_the_node_that_leads_least() {
        let three = candidates(&[1, 2, 3]);
        let check = |counts: [usize; 3], count, expected: &[[i32; 2]]| {
            let counts = (1..).map(NodeId).zip(counts).collect();
            let placed = assign(&three, count, 2, Start::NewTopic(&counts)).unwrap();
            assert_eq!(ids(&placed), expected, "{counts:?}");
        };
        check([1, 0, 0], 1, &[[2, 3]]);
        check([1, 1, 0], 1, &[[3, 1]]);
        check([1, 1, 1], 1, &[[1, 2]]);
        check([5, 6, 2], 4, &[[3, 1], [1, 2], [2, 3], [3, 1]]);
        // One that is away leads nothing, and is no place to begin at.
        let counts = BTreeMap::from([(NodeId(1), 3), (NodeId(3), 4)]);
        let placed = assign(&without(3, &[2]), 1, 3, Start::NewTopic(&counts)).unwrap();
        assert_eq!(ids(&placed), [[1, 2, 3]]);
    }

    #[test]
    fn a_topic_that_grows_goes_on_where_it_ends() {
        let after = |registered: &[Candidate], last, factor| {
            ids(&assign(registered, 3, factor, Start::After(NodeId(last))).unwrap())
        };
        assert_eq!(after(&candidates(&[1, 2, 3]), 3, 3), [[1, 2, 3], [2, 3, 1], [3, 1, 2]]);
        assert_eq!(after(&candidates(&[1, 2, 3]), 1, 1), [[2], [3], [1]]);
        // A node that has joined since is next.
        assert_eq!(after(&candidates(&[1, 2, 3, 4]), 3, 1), [[4], [1], [2]]);
        // The last one is away, or was never there.
        assert_eq!(after(&without(3, &[2]), 2, 1), [[3], [1], [3]]);
        assert_eq!(after(&without(3, &[2]), 1, 1), [[3], [1], [3]]);
        assert_eq!(after(&candidates(&[1, 2, 3]), 9, 1), [[1], [2], [3]]);
    }

    /// As Kafka's `StripedReplicaPlacer`: brokers that are away come last.
    #[test]
    fn brokers_that_are_away_hold_what_the_others_are_too_few_for() {
        assert_eq!(place(&without(3, &[2]), 4, 1), [[1], [3], [1], [3]]);
        assert_eq!(place(&without(3, &[2]), 2, 2), [[1, 3], [3, 1]]);
        assert_eq!(place(&without(3, &[2, 3]), 3, 2), [[1, 2], [2, 1], [3, 1]]);
        let five = [[1, 2, 3, 4], [2, 3, 4, 1], [3, 4, 1, 2], [4, 1, 2, 3], [5, 1, 2, 3]];
        assert_eq!(place(&without(5, &[4, 5]), 5, 4), five);
    }

    #[test]
    fn what_cannot_be_placed_is_said() {
        let place = |registered: &[Candidate], count, factor| {
            assign(registered, count, factor, Start::NewTopic(&BTreeMap::new()))
        };
        let three = candidates(&[1, 2, 3]);
        let error = place(&three, 1, 4).unwrap_err();
        assert_eq!(error, AssignmentError::ReplicationFactorTooLarge { asked: 4, registered_count: 3 });
        assert!(error.to_string().contains("4 is larger than the number of registered brokers, 3"));
        assert!(matches!(place(&three, 1, 0), Err(AssignmentError::ReplicationFactorTooSmall { .. })));
        assert!(matches!(place(&[], 1, 1), Err(AssignmentError::ReplicationFactorTooLarge { .. })));
        assert_eq!(place(&without(3, &[1, 2, 3]), 1, 1), Err(AssignmentError::NoneInService));
        assert_eq!(place(&three, -1, 1), Err(AssignmentError::InvalidPartitionCount { count: -1 }));
        assert_eq!(place(&three, 0, 1).unwrap(), Vec::<Vec<NodeId>>::new());
    }

    #[test]
    fn auto_creation_takes_what_the_cluster_has() {
        for (configured, registered_count, expected) in
            [(3, 1, 1), (3, 3, 3), (1, 3, 1), (3, 0, 1), (0, 2, 1)]
        {
            assert_eq!(clamp_replication_factor(configured, registered_count), expected);
        }
    }

    #[test]
    fn racks_are_dealt_in_turn() {
        let in_rack = |(id, rack): (i32, &str)| Candidate {
            rack: Some(rack.to_owned()),
            ..Candidate::without_rack(NodeId(id))
        };
        let even: Vec<_> = [(1, "a"), (2, "a"), (3, "b"), (4, "b"), (5, "c"), (6, "c")].map(in_rack).into();
        assert_eq!(place(&even, 6, 3)[..3], [[1, 3, 5], [3, 5, 2], [5, 2, 4]]);
        // The lone node of rack b is in every partition, and still leads its share only.
        let uneven: Vec<_> = [(1, "a"), (2, "a"), (3, "a"), (4, "b")].map(in_rack).into();
        assert_eq!(place(&uneven, 4, 2), [[1, 4], [4, 2], [2, 4], [3, 4]]);
        // One node that does not say where it stands, and the plain rule holds for all.
        let mut partly = even.clone();
        partly[0].rack = None;
        assert_eq!(place(&partly, 1, 3), [[1, 2, 3]]);
        // Another node of the same rack stands in for one that is away, and none of another rack for a whole one.
        let mut away = even;
        away[0].is_active = false;
        assert_eq!(place(&away, 5, 3)[..3], [[3, 5, 2], [5, 2, 4], [2, 4, 6]]);
        let mut away = uneven;
        away[3].is_active = false;
        assert_eq!(place(&away, 4, 2), [[1, 4], [4, 2], [2, 4], [3, 4]]);
    }
}

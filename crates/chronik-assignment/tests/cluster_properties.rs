//! Property tests of `cluster::assign` and `cluster::assign_spread`.

use std::collections::{BTreeMap, BTreeSet};

use chronik_assignment::cluster::{Broker, Start, assign, assign_spread};
use chronik_types::NodeId;
use proptest::prelude::*;

fn clusters() -> impl Strategy<Value = Vec<Broker>> {
    prop::collection::btree_map(0..=i32::MAX, prop::option::weighted(0.9, "[abcd]"), 1..12).prop_map(
        |nodes| {
            let candidate = |(id, rack)| Broker { rack, ..Broker::without_rack(NodeId(id)) };
            nodes.into_iter().map(candidate).collect()
        },
    )
}

/// A new topic in a cluster that has no partitions.
const FRESH: Start<'_> = Start::NewTopic(&BTreeMap::new());

/// Counts how often each broker appears in `nodes`, including brokers that never do.
fn counts(live: &[Broker], nodes: impl Iterator<Item = NodeId>) -> Vec<usize> {
    let mut counts: BTreeMap<NodeId, usize> = live.iter().map(|candidate| (candidate.node, 0)).collect();
    for node in nodes {
        *counts.get_mut(&node).expect("only live nodes are chosen") += 1;
    }
    counts.into_values().collect()
}

fn spread(counts: &[usize]) -> usize {
    counts.iter().max().unwrap_or(&0) - counts.iter().min().unwrap_or(&0)
}

proptest! {
    #[test]
    fn placements_are_complete_distinct_and_balanced(
        live in clusters(),
        count in 0..100_i32,
        factor in 1..6_i32,
        is_spread in any::<bool>(),
    ) {
        let placed = if is_spread {
            assign_spread(&live, count, factor, FRESH, &BTreeMap::new())
        } else {
            assign(&live, count, factor, FRESH)
        };
        if live.len() < usize::try_from(factor).unwrap() {
            prop_assert!(placed.is_err());
            return Ok(());
        }
        let placed = placed.unwrap();
        prop_assert_eq!(placed.len(), usize::try_from(count).unwrap());
        let racks: BTreeMap<NodeId, Option<String>> =
            live.iter().map(|candidate| (candidate.node, candidate.rack.clone())).collect();
        let rack_names: BTreeSet<_> = racks.values().collect();
        let rack_aware = !rack_names.contains(&None) && 1 < rack_names.len();
        for replicas in &placed {
            prop_assert_eq!(replicas.len(), usize::try_from(factor).unwrap());
            let distinct: BTreeSet<_> = replicas.iter().collect();
            prop_assert_eq!(distinct.len(), replicas.len());
            if rack_aware {
                let used: BTreeSet<_> = replicas.iter().map(|node| &racks[node]).collect();
                prop_assert_eq!(used.len(), rack_names.len().min(replicas.len()));
            }
        }
        let leaders = counts(&live, placed.iter().map(|replicas| replicas[0]));
        prop_assert!(spread(&leaders) <= 1, "leaders {:?}", leaders);
        let rack_sizes: BTreeSet<usize> = rack_names
            .iter()
            .map(|name| racks.values().filter(|rack| rack == name).count())
            .collect();
        // Racks of different sizes cannot be both balanced and kept apart.
        if !rack_aware || rack_sizes.len() == 1 {
            let replicas = counts(&live, placed.iter().flatten().copied());
            prop_assert!(spread(&replicas) <= usize::try_from(factor).unwrap(), "replicas {:?}", replicas);
            if usize::try_from(count).unwrap().is_multiple_of(live.len()) {
                prop_assert_eq!(spread(&replicas), 0);
            }
        }
    }

    #[test]
    fn adding_partitions_or_reordering_brokers_keeps_the_assignment(
        live in clusters(),
        first in 1..50_i32,
        more in 0..50_i32,
    ) {
        let factor = i32::try_from(live.len().min(3)).unwrap();
        let mut parts = assign(&live, first, factor, FRESH).unwrap();
        let mut reversed = live.clone();
        reversed.reverse();
        let last = parts[parts.len() - 1][0];
        parts.extend(assign(&reversed, more, factor, Start::After(last)).unwrap());
        // Compare with creating all partitions at once, starting at the same broker.
        let others = live.iter().filter(|candidate| candidate.node != parts[0][0]);
        let counts = others.map(|candidate| (candidate.node, 1)).collect();
        let whole = assign(&live, first + more, factor, Start::NewTopic(&counts)).unwrap();
        if whole[0] == parts[0] {
            prop_assert_eq!(whole, parts);
        }
    }

    #[test]
    fn offline_brokers_are_chosen_last_and_racks_stay_spread(
        live in clusters(),
        offline in prop::collection::vec(any::<bool>(), 12),
        count in 0..40_i32,
        factor in 1..6_i32,
        is_spread in any::<bool>(),
    ) {
        let registered: Vec<Broker> = live
            .into_iter()
            .zip(offline)
            .map(|(candidate, is_offline)| Broker { is_active: !is_offline, ..candidate })
            .collect();
        let active: BTreeSet<NodeId> =
            registered.iter().filter(|candidate| candidate.is_active).map(|candidate| candidate.node).collect();
        let wanted = usize::try_from(factor).unwrap();
        let placed = if is_spread {
            assign_spread(&registered, count, factor, FRESH, &BTreeMap::new())
        } else {
            assign(&registered, count, factor, FRESH)
        };
        prop_assert_eq!(placed.is_ok(), wanted <= registered.len() && !active.is_empty());
        let racks: BTreeMap<NodeId, Option<String>> =
            registered.iter().map(|candidate| (candidate.node, candidate.rack.clone())).collect();
        let rack_names: BTreeSet<_> = racks.values().collect();
        let rack_aware = !rack_names.contains(&None) && 1 < rack_names.len();
        for replicas in placed.unwrap_or_default() {
            let distinct: BTreeSet<_> = replicas.iter().collect();
            prop_assert_eq!(distinct.len(), wanted);
            let active_count = replicas.iter().filter(|node| active.contains(node)).count();
            prop_assert!(0 < active_count, "{:?} cannot be led", replicas);
            if rack_aware {
                let used: BTreeSet<_> = replicas.iter().map(|node| &racks[node]).collect();
                prop_assert_eq!(used.len(), rack_names.len().min(wanted));
            } else {
                prop_assert_eq!(active_count, wanted.min(active.len()));
            }
        }
    }

    #[test]
    fn without_racks_the_assignment_follows_the_formula(node_count in 1..20_usize, count in 0..60_i32) {
        let live: Vec<Broker> =
            (0..node_count).map(|id| Broker::without_rack(NodeId(i32::try_from(id).unwrap()))).collect();
        let factor = node_count.min(3);
        let placed = assign(&live, count, i32::try_from(factor).unwrap(), FRESH).unwrap();
        for (partition, replicas) in placed.iter().enumerate() {
            for (replica, node) in replicas.iter().enumerate() {
                let expected = (partition + replica) % node_count;
                prop_assert_eq!(node.get(), i32::try_from(expected).unwrap());
            }
        }
    }
}

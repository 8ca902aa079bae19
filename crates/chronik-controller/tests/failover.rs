//! Placement and elections together: how a broker's leaderships spread over the other brokers of a cluster of nine.

#![cfg(test)]

use std::collections::BTreeSet;

use chronik_controller::balance::{BalanceInput, NodeReports};
use chronik_controller::{BrokerChanges, Placer, Preferences, TopicRules, Withdrawal, elections};
use chronik_metadata::{
    BatchOutcome, Command, CommandBatch, CreateTopic, Endpoint, MetadataImage, RegisterBroker, UnfenceBroker,
};
use chronik_types::{LogIndex, NodeId, Term, TopicId};

fn nodes() -> impl Iterator<Item = NodeId> {
    (1..=9).map(NodeId)
}

fn apply(image: &MetadataImage, commands: Vec<Command>) -> MetadataImage {
    let index = LogIndex(image.applied_index().get() + 1);
    let result = image.apply(index, Term(1), &CommandBatch::new(commands)).unwrap();
    assert!(matches!(result.outcome, BatchOutcome::Applied(_)), "{:?}", result.outcome);
    result.image
}

fn cluster(rack_count: i32) -> MetadataImage {
    nodes().fold(MetadataImage::default(), |image, node| {
        let endpoint = Endpoint { host: "h".to_owned(), port: 1, ..Endpoint::default() };
        let mut register = RegisterBroker::new(node, 1, vec![endpoint]);
        register.rack = node.get().checked_rem(rack_count).map(|rack| rack.to_string());
        apply(&image, vec![register.into(), UnfenceBroker::new(node, None).into()])
    })
}

fn with_topic(image: &MetadataImage, replicas: &[Vec<NodeId>]) -> MetadataImage {
    let id = TopicId(image.applied_index().get().into());
    let mut commands = vec![CreateTopic::new(format!("t{}", id.0), id, 1, 1).into()];
    commands.extend(Placer::new(image).assignment_commands(id, 0, replicas, None));
    apply(image, commands)
}

/// Places topics, given by partition count and replication factor.
fn with_placed(image: MetadataImage, topics: &[(i32, usize)]) -> MetadataImage {
    topics.iter().fold(image, |image, (count, factor)| {
        with_topic(&image, &Placer::new(&image).place_topic(*count, *factor).unwrap())
    })
}

fn with_manual(lists: &[&[i32]]) -> MetadataImage {
    let lists: Vec<_> = lists.iter().map(|list| list.iter().copied().map(NodeId).collect()).collect();
    with_topic(&cluster(0), &lists)
}

/// 270 partitions whose followers are the two brokers after the leader.
fn with_rotation() -> MetadataImage {
    let list = |partition: i32| (0..3).map(|replica| NodeId((partition + replica) % 9 + 1)).collect();
    with_topic(&cluster(0), &(0..270).map(list).collect::<Vec<_>>())
}

/// The leaderships that each other broker gains if `node` is fenced, shuts down, or has a full disk.
fn gains(image: &MetadataImage, node: NodeId) -> [Vec<usize>; 3] {
    let elect =
        |changes| elections(image, &changes, &|_| TopicRules { is_unclean_allowed: false, min_insync: 1 });
    let led = |image: &MetadataImage, node| {
        let partitions = image.topics().flat_map(|topic| topic.partitions());
        partitions.filter(|(_, state)| state.leader == Some(node)).count()
    };
    let plans = [
        elect(BrokerChanges { fenced: [node].into(), ..BrokerChanges::default() }),
        elect(BrokerChanges { stopping: [node].into(), ..BrokerChanges::default() }),
        Withdrawal {
            node,
            is_total: true,
            incomplete: &BTreeSet::new(),
            uncommitted: &BTreeSet::new(),
            preferences: &Preferences::default(),
            min_insync: &|_| 1,
        }
        .commands(image),
    ];
    plans.map(|commands| {
        let after = apply(image, commands);
        nodes().filter(|other| *other != node).map(|other| led(&after, other) - led(image, other)).collect()
    })
}

fn gap(counts: &[usize]) -> usize {
    counts.iter().max().unwrap() - counts.iter().min().unwrap()
}

fn replica_gap(image: &MetadataImage) -> usize {
    gap(&nodes().map(|node| image.node_counts(node).replicas).collect::<Vec<_>>())
}

#[track_caller]
fn assert_spread(image: &MetadataImage, successor_count: usize, gap_max: usize, case: &str) {
    for mut gains in nodes().flat_map(|node| gains(image, node)) {
        gains.retain(|gain| 0 < *gain);
        assert!(successor_count <= gains.len() && gap(&gains) <= gap_max, "{case}: {gains:?}");
    }
}

/// With three racks, the two other brokers in a leader's rack hold none of its partitions.
#[test]
fn leaderships_spread_evenly_and_the_balancer_keeps_the_placement() {
    for (rack_count, successor_count) in [(0, 8), (3, 6), (9, 8)] {
        for (topic_count, count, factor) in
            [(1, 72, 3), (1, 270, 3), (72, 1, 3), (90, 3, 3), (30, 9, 3), (72, 1, 2)]
        {
            // The first topic stands for `__meta`, which adds one leadership to the even shares.
            let topics = [vec![(1, factor)], vec![(count, factor); topic_count]].concat();
            let image = with_placed(cluster(rack_count), &topics);
            let case = format!("{rack_count} racks, {topic_count} topics of {count}, factor {factor}");
            assert_spread(&image, successor_count, 2, &case);
            if (rack_count, count) == (3, 3) {
                // Topics start in node order, which is not the order of interleaved racks, so their rounds overlap.
                assert!(replica_gap(&image) <= 3, "{case}: {}", replica_gap(&image));
            } else {
                assert_eq!(BalanceInput::new(&image, &NodeReports::default()).plan().moves, [], "{case}");
            }
        }
    }
}

#[test]
fn leaderships_of_topics_with_mixed_sizes_and_factors_spread_over_all_brokers() {
    for pattern in
        [&[(9, 3), (9, 1)][..], &[(1, 3), (6, 3), (2, 2), (12, 3)], &[(2, 3), (5, 3), (4, 3)], &[(6, 3)]]
    {
        let image = with_placed(cluster(0), &pattern.repeat(24));
        assert_spread(&image, 8, 2, &format!("{pattern:?}"));
        assert!(replica_gap(&image) <= 4, "{pattern:?}: {}", replica_gap(&image));
    }
}

/// Equal replica counts take precedence, so the brokers of the largest rack gain more.
#[test]
fn leaderships_spread_over_racks_of_different_sizes() {
    for (rack_count, topic_count, count) in [(2, 1, 270), (2, 270, 1), (4, 1, 270), (4, 90, 3)] {
        let image = with_placed(cluster(rack_count), &vec![(count, 3); topic_count]);
        let case = format!("{rack_count} racks, {topic_count} topics");
        assert_spread(&image, 6, 5, &case);
        assert!(replica_gap(&image) <= 9, "{case}: {}", replica_gap(&image));
    }
}

#[test]
fn leaderships_of_a_plain_rotation_are_split_between_both_followers() {
    assert_eq!(gains(&with_rotation(), NodeId(1)), [[15, 15, 0, 0, 0, 0, 0, 0]; 3]);
}

#[test]
fn new_topics_avoid_the_followers_of_a_plain_rotation() {
    let image = with_placed(with_rotation(), &[(3, 3); 90]);
    assert_eq!(gains(&image, NodeId(1)), [[15, 15, 5, 5, 5, 5, 5, 5]; 3]);
}

#[test]
fn an_early_choice_is_revised_if_a_later_partition_needs_its_broker() {
    let image = with_manual(&[&[1, 3, 4], &[1, 2, 3], &[1, 2]]);
    assert_eq!(gains(&image, NodeId(1)), [[1, 1, 1, 0, 0, 0, 0, 0]; 3]);
}

#[test]
fn replica_order_decides_unless_a_follower_has_two_more_leaderships() {
    assert_eq!(gains(&with_manual(&[&[1, 2, 3], &[2]]), NodeId(1))[0][..2], [1, 0]);
    assert_eq!(gains(&with_manual(&[&[1, 2, 3], &[2], &[2]]), NodeId(1))[0][..2], [0, 1]);
}

/// Rules for the replicas that a broker reports as offline, lost or full.
mod directories {
    use chronik_controller::{ElectionError, ElectionType, RequestedElections};
    use chronik_metadata::{
        BrokerDirectories, PartitionKey, ReplicaFault, SetBrokerDirectories, SetPartitionLeader, UpdateIsr,
    };
    use chronik_types::PartitionIndex;

    use super::*;

    fn first(image: &MetadataImage) -> PartitionKey {
        PartitionKey { topic_id: image.topics().next().unwrap().id, index: PartitionIndex(0) }
    }

    /// Reports a fault of broker 1 for partition 0.
    fn report(image: &MetadataImage, fault: Option<ReplicaFault>) -> MetadataImage {
        let faults = fault.map(|fault| (first(image), fault)).into_iter().collect();
        let directories = BrokerDirectories { faults, is_cordoned: false };
        let image = apply(image, vec![SetBrokerDirectories::new(NodeId(1), None, &directories).into()]);
        assert_eq!(
            MetadataImage::decode_snapshot(&image.encode_snapshot()).unwrap().broker(NodeId(1)),
            image.broker(NodeId(1))
        );
        image
    }

    fn elect(image: &MetadataImage) -> MetadataImage {
        let rules = TopicRules { is_unclean_allowed: true, min_insync: 1 };
        apply(image, elections(image, &BrokerChanges::default(), &|_| rules))
    }

    /// The leader and the ISR of each partition.
    fn states(image: &MetadataImage) -> Vec<(Option<i32>, Vec<i32>)> {
        let partitions = image.topics().flat_map(|topic| topic.partitions());
        partitions
            .map(|(_, it)| (it.leader.map(NodeId::get), it.isr.iter().map(|node| node.get()).collect()))
            .collect()
    }

    fn is_refused(image: &MetadataImage, command: Command) -> bool {
        let applied = image.apply(LogIndex(1_000), Term(1), &CommandBatch::new(vec![command])).unwrap();
        matches!(applied.outcome, BatchOutcome::Refused { .. })
    }

    #[test]
    fn faulty_replica_leaves_only_its_partition_and_cannot_rejoin() {
        for fault in [ReplicaFault::Offline, ReplicaFault::Lost, ReplicaFault::Full] {
            let image = elect(&report(&with_manual(&[&[1, 2], &[1, 2]]), Some(fault)));
            let (none, preferences) = (BTreeSet::new(), Preferences::default());
            let withdrawal = Withdrawal {
                node: NodeId(1),
                is_total: false,
                incomplete: &BTreeSet::new(),
                uncommitted: &none,
                preferences: &preferences,
                min_insync: &|_| 1,
            };
            let image = apply(&image, withdrawal.commands(&image));
            assert_eq!(states(&image), [(Some(2), vec![2]), (Some(1), vec![1, 2])], "{fault:?}");
            let is_emptied = image.broker(NodeId(1)).unwrap().emptied_at.is_some();
            assert_eq!(
                is_emptied,
                fault == ReplicaFault::Lost,
                "an unclean election must prefer other replicas"
            );
            let key = first(&image);
            let rejoin = || UpdateIsr::new(key.topic_id, key.index, &[NodeId(1), NodeId(2)], None).into();
            assert!(
                is_refused(&image, rejoin()) && !is_refused(&report(&image, None), rejoin()),
                "{fault:?}"
            );
        }
    }

    #[test]
    fn last_replica_leads_again_only_with_its_disk_or_on_request() {
        for fault in [ReplicaFault::Offline, ReplicaFault::Lost] {
            let image = elect(&report(&with_manual(&[&[1]]), Some(fault)));
            let key = first(&image);
            assert_eq!(states(&image), [(None, vec![1])]);
            assert!(is_refused(
                &image,
                SetPartitionLeader::new(key.topic_id, key.index, Some(NodeId(1))).into()
            ));
            assert_eq!(states(&elect(&report(&image, None))), [(Some(1), vec![1])]);

            let preferences = Preferences::default();
            let mut requested = RequestedElections::new(&image, &preferences, ElectionType::Unclean);
            let outcome = requested.elect(&image.topics().next().unwrap().name, key.index);
            if fault == ReplicaFault::Offline {
                assert_eq!(outcome, Err(ElectionError::EligibleLeadersNotAvailable));
            } else {
                let image =
                    apply(&image, requested.into_elections().into_iter().map(Command::from).collect());
                assert_eq!(states(&image), [(Some(1), vec![1])]);
                assert!(!image.is_replica_offline(NodeId(1), key.topic_id, key.index));
            }
        }
    }
}

#[test]
fn main_topics_of_services_that_each_create_three_topics_get_different_leaders() {
    let image = with_placed(cluster(0), &[(1, 3); 81]);
    let mut topics: Vec<_> = image.topics().collect();
    topics.sort_by_key(|topic| topic.id);
    let leaders =
        topics.iter().step_by(3).flat_map(|topic| topic.partitions()).map(|(_, state)| state.leader);
    assert_eq!(leaders.collect::<BTreeSet<_>>().len(), 9);
    assert!(nodes().all(|node| image.node_counts(node).leaders == 9));
}

#[test]
fn four_such_services_spread_over_three_brokers_that_have_an_internal_topic() {
    let fenced = (4..=9).map(|node| chronik_metadata::FenceBroker::new(NodeId(node), None).into());
    let image = with_placed(apply(&cluster(0), fenced.collect()), &[(1, 3); 13]);
    let mut topics: Vec<_> = image.topics().collect();
    topics.sort_by_key(|topic| topic.id);
    let leaders =
        topics[1..].iter().step_by(3).flat_map(|topic| topic.partitions()).map(|(_, state)| state.leader);
    assert_eq!(leaders.collect::<BTreeSet<_>>().len(), 3);
}

//! Tests for the default of `min.insync.replicas`.

use super::*;

fn enable(is_enabled: bool) -> Vec<Command> {
    vec![SetSafeMinIsr { is_enabled }.into()]
}

/// Gives a partition of `orders` these replicas, with a reassignment from `origin` to `target` unless they are empty.
fn set_replicas(image: &MetadataImage, index: i32, [replicas, origin, target]: [&[i32]; 3]) -> ApplyResult {
    let (state, index) = (partition(image, index), PartitionIndex(index));
    let kept = [state.leader.unwrap()];
    let image = accept(image, vec![UpdateIsr::new(ORDERS, index, &kept, None).into()]);
    let epoch = partition(&image, index.get()).partition_epoch;
    let moving =
        Reassignment { origin: nodes(origin).into(), target: nodes(target).into(), is_automatic: false };
    let command = SetReplicas::new(ORDERS, index, epoch, &nodes(replicas), Some(&moving));
    let result = step(&image, vec![command.into()]);
    assert!(matches!(result.outcome, BatchOutcome::Applied(_)), "{:?}", result.outcome);
    result
}

#[test]
fn finalizing_an_upgrade_keeps_the_default_of_one() {
    let image = accept(&orders(), vec![SetFormatVersion::new(FORMAT_VERSION_MAX).into()]);
    assert_eq!((image.default_min_isr("orders"), image.default_min_isr_of_new_topic(3)), (1, 1));
}

#[test]
fn new_topic_gets_two_from_three_replicas_on() {
    let image = accept(&brokers(), enable(true));
    for (replicas, expected) in [(&[1][..], 1), (&[1, 2], 1), (&[1, 2, 3], 2)] {
        assert_eq!(image.default_min_isr_of_new_topic(replicas.len()), expected);
        let created = accept(&image, vec![create("orders", ORDERS), assign(0, replicas)]);
        assert_eq!(created.default_min_isr("orders"), expected, "{replicas:?}");
    }
}

#[test]
fn changing_the_choice_changes_the_configs_of_existing_topics() {
    let mut image = orders();
    for (is_enabled, expected) in [(true, 2), (false, 1)] {
        let result = step(&image, enable(is_enabled));
        assert_eq!(result.delta.configs_changed, [ConfigResource::Topic("orders".into())]);
        image = result.image;
        assert_eq!(image.default_min_isr("orders"), expected);
    }
}

#[test]
fn default_follows_the_smallest_partition_once_its_reassignment_is_complete() {
    let mut image = accept(&orders(), enable(true));
    for (index, replicas, expected) in [
        // Partition 0 shrinks, and so does partition 1.
        (0, [&[1, 2, 3][..], &[1, 2, 3], &[1, 2]], 2),
        (0, [&[1, 2], &[], &[]], 1),
        (1, [&[2, 3], &[], &[]], 1),
        (1, [&[2, 3, 1], &[], &[]], 1),
        // Partition 0 moves.
        (0, [&[1, 3, 2], &[1, 2], &[1, 3]], 1),
        (0, [&[1, 3], &[], &[]], 1),
        // It grows.
        (0, [&[1, 3, 2], &[1, 3], &[1, 3, 2]], 1),
        (0, [&[1, 3, 2], &[], &[]], 2),
    ] {
        let has_changed = image.default_min_isr("orders") != expected;
        let result = set_replicas(&image, index, replicas);
        image = result.image;
        assert_eq!(image.default_min_isr("orders"), expected, "{replicas:?}");
        assert_eq!(result.delta.configs_changed.len(), usize::from(has_changed), "{replicas:?}");
    }
}

#[test]
fn topic_that_is_created_again_does_not_inherit_the_default() {
    let image = accept(&brokers(), enable(true));
    let image = accept(&image, vec![create("orders", TopicId(5))]);
    let image =
        accept(&image, vec![AssignPartition::new(TopicId(5), PartitionIndex(0), &nodes(&[1])).into()]);
    let again = vec![DeleteTopic::new(TopicId(5)).into(), create("orders", ORDERS), assign(0, &[1, 2, 3])];
    assert_eq!(accept(&image, again).default_min_isr("orders"), 2);
}

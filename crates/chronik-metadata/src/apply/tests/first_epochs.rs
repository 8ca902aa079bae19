//! Tests for the leader epochs of a topic whose name was used before. Each step passes through a snapshot.

use super::*;
use crate::records::first_epochs::{DELETED_NAMES_MAX, FIRST_EPOCH_MAX};

fn in_format(format: u32) -> MetadataImage {
    accept(&orders(), vec![SetFormatVersion::new(format).into()])
}

fn add_partition(id: TopicId, index: i32) -> Vec<Command> {
    let index = PartitionIndex(index);
    vec![
        AssignPartition::new(id, index, &[NodeId(1)]).into(),
        SetPartitionLeader::new(id, index, Some(NodeId(1))).into(),
    ]
}

fn new_topic(name: &str, id: u128) -> Vec<Command> {
    [vec![create(name, TopicId(id))], add_partition(TopicId(id), 0)].concat()
}

fn delete(id: TopicId) -> Vec<Command> {
    vec![DeleteTopic::new(id).into()]
}

/// Begins an epoch in the second partition of `orders`.
fn raise(leader_epoch: i32) -> Vec<Command> {
    let partition = PartitionKey { topic_id: ORDERS, index: PartitionIndex(1) }.into();
    vec![BeginLeaderEpoch { partition, leader_epoch }.into()]
}

fn epochs(image: &MetadataImage, name: &str) -> Vec<i32> {
    image.topic(name).unwrap().partitions().map(|(_, state)| state.leader_epoch.get()).collect()
}

#[test]
fn recreated_topic_and_its_added_partitions_begin_above_all_epochs_of_the_name() {
    let mut image = accept(&in_format(FIRST_EPOCH_FORMAT), [raise(7), delete(ORDERS)].concat());
    for commands in [new_topic("orders", 2), new_topic("other", 3), add_partition(TopicId(2), 1)] {
        image = accept(&image, commands);
    }
    assert_eq!((epochs(&image, "orders"), epochs(&image, "other")), (vec![8, 8], vec![0]));
    let image = accept(&image, [delete(TopicId(2)), new_topic("orders", 4)].concat());
    assert_eq!(epochs(&image, "orders"), [9]);
}

#[test]
fn topic_without_partitions_passes_the_epochs_of_its_name_on() {
    let unassigned = [delete(ORDERS), vec![create("orders", TopicId(2))]].concat();
    let image = accept(&in_format(FIRST_EPOCH_FORMAT), unassigned);
    let image = accept(&image, [delete(TopicId(2)), new_topic("orders", 3)].concat());
    assert_eq!(epochs(&image, "orders"), [1]);
}

#[test]
fn deletion_in_an_earlier_format_stores_nothing() {
    let image = accept(&in_format(FIRST_EPOCH_FORMAT - 1), delete(ORDERS));
    assert_eq!(image.sections.first_epochs, MetadataImage::default().sections.first_epochs);
    assert_eq!(epochs(&accept(&image, new_topic("orders", 2)), "orders"), [0]);
}

#[test]
fn too_many_deleted_names_are_merged_into_one_floor() {
    let mut image = accept(&in_format(FIRST_EPOCH_FORMAT), [raise(7), delete(ORDERS)].concat());
    let size_bytes = image.encode_snapshot().len();
    let ids: Vec<u128> = (100..).take(DELETED_NAMES_MAX).collect();
    for ids in ids.chunks(2_500) {
        let used =
            ids.iter().flat_map(|id| [new_topic(&format!("t{id}"), *id), delete(TopicId(*id))].concat());
        image = accept(&image, used.collect());
    }
    assert!(image.encode_snapshot().len() < size_bytes + 10);
    let image = accept(&image, [new_topic("orders", 2), new_topic("other", 3)].concat());
    assert_eq!((epochs(&image, "orders"), epochs(&image, "other")), (vec![8], vec![8]));
}

#[test]
fn a_name_that_has_used_half_of_the_epochs_begins_again() {
    for (last, first) in [(FIRST_EPOCH_MAX - 1, FIRST_EPOCH_MAX), (FIRST_EPOCH_MAX, 0), (i32::MAX, 0)] {
        let image = accept(&in_format(FIRST_EPOCH_FORMAT), [raise(last), delete(ORDERS)].concat());
        assert_eq!(epochs(&accept(&image, new_topic("orders", 2)), "orders"), [first]);
    }
}

#[test]
fn undeleted_topic_treats_only_the_epochs_of_its_replacement_as_foreign() {
    let deleted = DeletedTopic {
        topic_id: TopicId(1).into(),
        partitions: vec![DeletedPartition { leader_epoch: 2, ..DeletedPartition::default() }],
        ..DeletedTopic::default()
    };
    let listed = vec![RestoreDeletedTopic { deleted: Some(Box::new(deleted)) }.into()];
    let image = accept(&in_format(FIRST_EPOCH_FORMAT), [listed, raise(7), delete(ORDERS)].concat());
    let undelete = UndeleteTopic { deleted_id: TopicId(1).into(), topic_id: TopicId(2).into() };
    for (name, epoch, foreign) in [("orders", 9, 3..8), ("other", 3, 0..0)] {
        let image = accept(&image, [new_topic(name, 2), vec![undelete.into()]].concat());
        assert_eq!(epochs(&image, name), [epoch]);
        assert_eq!(image.topic(name).unwrap().foreign_epochs, foreign);
    }
}

//! Coordinators and fetchers while the image is ahead of the apply thread.

use std::thread;

use chronik_controller::OFFSETS_TOPIC;
use chronik_metadata::{AssignPartition, CreateTopic, DeleteTopic, SetPartitionLeader, UpdateIsr};
use chronik_types::{ErrorCode, NodeId, PartitionIndex, TopicId};

use super::groups::{commit, committed, coordinating};
use super::leadership::{apply, elect_leader, produce, three_brokers};
use super::{Fixture, NODE};
use crate::node::Task;

/// Deletes the topic `t` and creates it again, in two entries.
fn recreate_topic(fixture: &Fixture) {
    let (old_id, new_id) = (fixture.image().topic("t").unwrap().id, TopicId(600));
    apply(fixture, vec![DeleteTopic::new(old_id).into()]);
    let mut commands = vec![CreateTopic::new("t", new_id, 2, 1).into()];
    for index in [0, 1].map(PartitionIndex) {
        commands.push(AssignPartition::new(new_id, index, &[NODE]).into());
        commands.push(SetPartitionLeader::new(new_id, index, Some(NODE)).into());
        commands.push(UpdateIsr::new(new_id, index, &[NODE], None).into());
    }
    apply(fixture, commands);
}

#[test]
fn an_offset_committed_for_a_recreated_topic_survives_the_deletion_of_the_old_one() {
    let fixture = coordinating();
    assert_eq!(commit(&fixture, "g", None, 100), ErrorCode::None);
    fixture.hold_applies();
    recreate_topic(&fixture);
    assert_eq!(commit(&fixture, "g", None, 7), ErrorCode::None);
    fixture.run(Task::Apply);
    assert_eq!(committed(&fixture, &["g"]), [7]);
}

#[test]
fn a_recreated_topic_does_not_inherit_the_offsets_of_the_old_one() {
    let fixture = coordinating();
    assert_eq!(commit(&fixture, "g", None, 100), ErrorCode::None);
    fixture.hold_applies();
    recreate_topic(&fixture);
    assert_eq!(committed(&fixture, &["g"]), [-1]);
}

#[test]
fn a_coordinator_that_was_elected_before_a_deletion_applies_it() {
    let fixture = coordinating();
    assert_eq!(commit(&fixture, "g", None, 100), ErrorCode::None);
    fixture.hold_applies();
    let topic_id = fixture.image().topic(OFFSETS_TOPIC).unwrap().id;
    let index = PartitionIndex(chronik_coordinator::partition_for("g", 50).unwrap());
    for leader in [None, Some(NODE)] {
        apply(&fixture, vec![SetPartitionLeader::new(topic_id, index, leader).into()]);
    }
    recreate_topic(&fixture);
    fixture.run(Task::Apply);
    for _ in 0..20 {
        fixture.advance(10);
    }
    assert_eq!(committed(&fixture, &["g"]), [-1]);
}

#[test]
fn a_follower_fetches_from_the_new_leader_only_after_its_postponed_role_change() {
    let fixture = three_brokers();
    let partition = fixture.partition("shared", 0);
    let fetched_leader = || fixture.broker.fetchers.fetched_leader((partition.topic_id, partition.index));
    let _first = produce(&fixture, 9);
    fixture.hold_applies();
    let blocked_write = fixture.disk.block_next_write();
    let during_write = thread::scope(|scope| {
        scope.spawn(|| drop(produce(&fixture, 9)));
        blocked_write.wait_until_started();
        elect_leader(&fixture, 2);
        fixture.run(Task::Apply);
        let during_write = fetched_leader();
        blocked_write.release();
        during_write
    });
    assert_eq!(during_write, None, "the log end offset is not final yet");
    assert_eq!(fixture.run(Task::Apply), None);
    assert_eq!(fetched_leader(), Some(NodeId(2)));
}

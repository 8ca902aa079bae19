//! A broker whose disk is full or stalled fails its partitions over, and rejoins afterwards.

use chronik_disk::DiskState;
use chronik_metadata::{DeleteTopic, UnfenceBroker};
use chronik_types::{NodeId, TopicId};

use super::leadership::{INDEX, TOPIC, apply, create_shared, produce, replica_fetch, three_brokers};
use super::{Fixture, NODE, Task};

/// The leader and the ISR of `shared-0`, after the broker has had time to act on the state of its disk.
fn settle(fixture: &Fixture, state: DiskState) -> (Option<i32>, Vec<i32>) {
    for _ in 0..4 {
        fixture.broker.controller.follow_disk(state);
        fixture.run(Task::Controller);
        fixture.advance(100);
    }
    let image = fixture.image();
    let partition = image.topic("shared").unwrap().partition(INDEX).unwrap();
    (partition.leader.map(NodeId::get), partition.isr.iter().map(|node| node.get()).collect())
}

fn sends_heartbeats(fixture: &Fixture) -> bool {
    *fixture.metadata.incarnation.lock() == Some(fixture.broker.cluster.incarnation)
}

#[test]
fn a_full_leader_hands_over_once_its_followers_have_all_records() {
    let fixture = three_brokers();
    let _written = produce(&fixture, 9);
    replica_fetch(&fixture, 3, 1, 0);
    assert_eq!(settle(&fixture, DiskState::Full), (Some(1), vec![1, 2, 3]));
    replica_fetch(&fixture, 2, 1, 0);
    assert_eq!(settle(&fixture, DiskState::Full), (Some(2), vec![2, 3]));
    assert!(fixture.broker.cluster.is_unfenced() && sends_heartbeats(&fixture));
}

#[test]
fn a_full_broker_also_withdraws_from_a_topic_that_is_created_later() {
    let fixture = three_brokers();
    assert_eq!(settle(&fixture, DiskState::Healthy), (Some(1), vec![1, 2, 3]));
    assert_eq!(settle(&fixture, DiskState::Full), (Some(2), vec![2, 3]));
    apply(&fixture, vec![DeleteTopic::new(TOPIC).into()]);
    apply(&fixture, create_shared(TopicId(8)));
    assert_eq!(settle(&fixture, DiskState::Full), (Some(2), vec![2, 3]));
}

#[test]
fn a_withdrawal_that_is_lost_is_proposed_again() {
    let fixture = three_brokers();
    settle(&fixture, DiskState::Healthy);
    fixture.metadata.hold();
    assert_eq!(settle(&fixture, DiskState::Full), (Some(1), vec![1, 2, 3]));
    assert_eq!(fixture.metadata.reject_held(), 1);
    assert_eq!(settle(&fixture, DiskState::Full), (Some(2), vec![2, 3]));
}

#[test]
fn a_stalled_broker_fences_itself_and_sends_no_heartbeats_until_the_disk_returns() {
    let fixture = three_brokers();
    assert_eq!(settle(&fixture, DiskState::Stalled), (Some(2), vec![2, 3]));
    assert!(!fixture.broker.cluster.is_unfenced() && !sends_heartbeats(&fixture));
    assert!(fixture.broker.controller.is_withdrawn_for_stalled_disk());
    settle(&fixture, DiskState::Healthy);
    assert!(sends_heartbeats(&fixture) && !fixture.broker.controller.is_withdrawn_for_stalled_disk());
    apply(&fixture, vec![UnfenceBroker::new(NODE, None).into()]);
    settle(&fixture, DiskState::Healthy);
    assert!(fixture.broker.cluster.is_unfenced());
}

#[test]
fn a_stalled_broker_fences_itself_again_if_its_proposal_never_completes() {
    let fixture = three_brokers();
    fixture.metadata.hold();
    fixture.broker.controller.follow_disk(DiskState::Stalled);
    assert_eq!(fixture.metadata.end_hold(|_, _| ()), 1);
    fixture.advance(1_000);
    assert_eq!(settle(&fixture, DiskState::Stalled), (Some(2), vec![2, 3]));
}

#[test]
fn a_stalled_broker_fences_itself_without_a_lease() {
    let fixture = three_brokers();
    *fixture.metadata.lease_until.lock() = fixture.broker.cluster.clock.now().monotonic;
    fixture.advance(1_000);
    fixture.broker.controller.follow_disk(DiskState::Stalled);
    assert!(!fixture.broker.cluster.is_unfenced());
}

#[test]
fn a_single_node_stays_unfenced_with_a_full_or_stalled_disk() {
    let fixture = Fixture::new();
    fixture.create_topic("shared", 1, &[]);
    for state in [DiskState::Full, DiskState::Stalled] {
        assert_eq!(settle(&fixture, state), (Some(1), vec![1]));
        assert!(fixture.broker.cluster.is_unfenced() && sends_heartbeats(&fixture));
    }
}

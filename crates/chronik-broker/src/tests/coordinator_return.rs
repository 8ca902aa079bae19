//! When groups go back to their preferred coordinators.

use chronik_controller::OFFSETS_TOPIC;
use chronik_metadata::{
    AssignPartition, CreateTopic, FenceBroker, SetPartitionLeader, UnfenceBroker, UpdateIsr,
};
use chronik_types::{NodeId, TopicId};

use super::Fixture;
use super::groups::join;
use super::leadership::{INDEX, apply, three_brokers_with};
use crate::config::BrokerConfig;

const OFFSETS: TopicId = TopicId(9);

/// Broker 1, which is the controller too, and 3 are in service. All groups are in a partition that broker 2 is preferred for.
fn led_by(leader: i32) -> Fixture {
    // The others do not fetch here, and stay in sync all the same.
    let config = BrokerConfig { replica_lag_time_max_ms: 600_000, ..BrokerConfig::default() };
    let fixture = three_brokers_with(config);
    // The controller has seen broker 2 in service.
    oversee(&fixture, 100);
    let replicas = [2, 1, 3].map(NodeId);
    apply(
        &fixture,
        vec![
            CreateTopic::new(OFFSETS_TOPIC, OFFSETS, 1, 3).into(),
            AssignPartition::new(OFFSETS, INDEX, &replicas).into(),
            SetPartitionLeader::new(OFFSETS, INDEX, Some(NodeId(leader))).into(),
            UpdateIsr::new(OFFSETS, INDEX, &replicas, None).into(),
            FenceBroker::new(NodeId(2), None).into(),
        ],
    );
    oversee(&fixture, 500);
    fixture
}

/// Broker 2 is in service again.
fn return_preferred(fixture: &Fixture) {
    let isr = UpdateIsr::new(OFFSETS, INDEX, &[2, 1, 3].map(NodeId), None);
    apply(fixture, vec![UnfenceBroker::new(NodeId(2), None).into(), isr.into()]);
}

fn leader(fixture: &Fixture) -> Option<i32> {
    fixture.image().topic(OFFSETS_TOPIC).unwrap().partition(INDEX).unwrap().leader.map(NodeId::get)
}

fn oversee(fixture: &Fixture, ms: u64) {
    for _ in 0..ms / 100 {
        fixture.pass(100);
        fixture.broker.controller.run(fixture.broker.cluster.clock.now());
    }
}

/// A member asks for an id to come back with, as at the beginning of every rebalance that a new member causes.
fn begin_to_join(fixture: &Fixture) {
    fixture.send(9, &join("", None));
}

#[test]
fn groups_at_rest_go_back_once_clients_can_have_found_their_coordinator() {
    let fixture = led_by(1);
    return_preferred(&fixture);
    oversee(&fixture, 2_900);
    assert_eq!(leader(&fixture), Some(1), "it has just come");
    oversee(&fixture, 400);
    assert_eq!(leader(&fixture), Some(2));
}

#[test]
fn groups_stay_while_a_member_joins() {
    let fixture = led_by(1);
    begin_to_join(&fixture);
    return_preferred(&fixture);
    oversee(&fixture, 8_000);
    assert_eq!(leader(&fixture), Some(1), "a member is about to join");
    // It has not come within its session timeout, and is forgotten.
    oversee(&fixture, 3_000);
    assert_eq!(leader(&fixture), Some(2));
}

#[test]
fn groups_that_are_never_at_rest_go_back_after_a_minute() {
    let fixture = led_by(1);
    return_preferred(&fixture);
    for _ in 0..12 {
        begin_to_join(&fixture);
        oversee(&fixture, 5_000);
        assert_eq!(leader(&fixture), Some(1));
    }
    begin_to_join(&fixture);
    oversee(&fixture, 9_000);
    assert_eq!(leader(&fixture), Some(2));
}

/// As in a rolling upgrade from a release whose brokers do not give groups back.
#[test]
fn a_coordinator_that_does_not_give_groups_back_is_relieved_after_a_minute() {
    let fixture = led_by(3);
    return_preferred(&fixture);
    oversee(&fixture, 55_000);
    assert_eq!(leader(&fixture), Some(3));
    oversee(&fixture, 14_000);
    assert_eq!(leader(&fixture), Some(2));
}

//! When groups move back to their preferred coordinators.

use chronik_config::Settings;
use chronik_controller::OFFSETS_TOPIC;
use chronik_metadata::{AssignPartition, CreateTopic, FenceBroker, SetPartitionLeader, UpdateIsr};
use chronik_types::{NodeId, TopicId};

use super::Fixture;
use super::groups::join;
use super::leadership::{INDEX, apply, return_in_sync, three_brokers_with};
use crate::config::BrokerConfig;

const OFFSETS: TopicId = TopicId(9);

/// Brokers 1 (the controller) and 3 are unfenced. All groups are in one partition, whose preferred leader is broker 2.
fn led_by(leader: i32) -> Fixture {
    // The followers never fetch in these tests, but must stay in the ISR.
    let config = BrokerConfig {
        settings: Settings { replica_lag_time_max_ms: 600_000, ..Settings::default() }.into(),
        ..BrokerConfig::default()
    };
    let fixture = three_brokers_with(config);
    // Let the controller see broker 2 unfenced first.
    run_controller(&fixture, 100);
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
    run_controller(&fixture, 500);
    fixture
}

fn leader(fixture: &Fixture) -> Option<i32> {
    fixture.image().topic(OFFSETS_TOPIC).unwrap().partition(INDEX).unwrap().leader.map(NodeId::get)
}

fn run_controller(fixture: &Fixture, ms: u64) {
    for _ in 0..ms / 100 {
        fixture.advance(100);
        fixture.broker.controller.run(fixture.broker.cluster.clock.now());
    }
}

/// A new member requests its member id, which is the first step of the rebalance that it causes.
fn begin_to_join(fixture: &Fixture) {
    fixture.send(9, &join("", None));
}

#[test]
fn stable_groups_move_back_once_clients_can_have_discovered_the_preferred_coordinator() {
    let fixture = led_by(1);
    return_in_sync(&fixture, 2);
    run_controller(&fixture, 2_900);
    assert_eq!(leader(&fixture), Some(1), "broker 2 has only just returned");
    run_controller(&fixture, 400);
    assert_eq!(leader(&fixture), Some(2));
}

#[test]
fn groups_stay_while_a_member_joins() {
    let fixture = led_by(1);
    begin_to_join(&fixture);
    return_in_sync(&fixture, 2);
    run_controller(&fixture, 8_000);
    assert_eq!(leader(&fixture), Some(1), "a member is about to join");
    // The member does not rejoin within its session timeout, and is removed.
    run_controller(&fixture, 3_000);
    assert_eq!(leader(&fixture), Some(2));
}

#[test]
fn groups_that_are_never_stable_move_back_after_a_minute() {
    let fixture = led_by(1);
    return_in_sync(&fixture, 2);
    for _ in 0..12 {
        begin_to_join(&fixture);
        run_controller(&fixture, 5_000);
        assert_eq!(leader(&fixture), Some(1));
    }
    begin_to_join(&fixture);
    run_controller(&fixture, 9_000);
    assert_eq!(leader(&fixture), Some(2));
}

/// This happens in a rolling upgrade from a release whose brokers do not move groups back.
#[test]
fn the_controller_moves_groups_back_after_a_minute_if_their_coordinator_does_not() {
    let fixture = led_by(3);
    return_in_sync(&fixture, 2);
    run_controller(&fixture, 55_000);
    assert_eq!(leader(&fixture), Some(3));
    run_controller(&fixture, 14_000);
    assert_eq!(leader(&fixture), Some(2));
}

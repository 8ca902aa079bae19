//! The state of a group after a coordinator failover.

use chronik_config::Settings;
use chronik_coordinator::{Coordinator as _, GroupConfig};
use chronik_types::{ErrorCode, TimestampMs};

use crate::common::{Harness, Join};

/// The session timeout of all members here, in milliseconds.
const SESSION_MS: u64 = 10_000;

/// Rejoins the members, and returns their generation if all of them got a response.
fn rejoin(harness: &mut Harness, members: &[String]) -> Option<i32> {
    let joins: Vec<_> =
        members.iter().map(|id| harness.send_join(&Join { member_id: id, ..Join::default() })).collect();
    joins.iter().all(|join| harness.response(*join).is_some()).then(|| {
        let generations: Vec<i32> = joins.iter().map(|join| harness.joined(*join).generation_id).collect();
        assert!(generations.windows(2).all(|pair| pair[0] == pair[1]), "{generations:?}");
        generations[0]
    })
}

#[test]
fn next_coordinator_does_not_wait_for_a_member_that_left() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 3);
    let leave = harness.send_leave("g", &[(&members[2], None)]);
    assert_eq!(harness.left(leave).members[0].error_code, 0);
    harness.advance(0);
    harness.fail_over();
    harness.advance(1);
    // The third member's partitions have no owner, so the others must rebalance.
    assert_eq!(harness.heartbeat("g", 1, &members[0]), ErrorCode::RebalanceInProgress);
    assert_eq!(rejoin(&mut harness, &members[..2]), Some(2));
}

#[test]
fn departure_survives_two_failovers() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 3);
    harness.send_leave("g", &[(&members[2], None)]);
    for _ in 0..2 {
        harness.advance(0);
        harness.fail_over();
        harness.advance(1);
    }
    assert_eq!(rejoin(&mut harness, &members[..2]), Some(2));
}

#[test]
fn next_coordinator_does_not_wait_for_an_expired_member() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 3);
    harness.advance(SESSION_MS - 1);
    for member in &members[..2] {
        assert_eq!(harness.heartbeat("g", 1, member), ErrorCode::None);
    }
    harness.advance(1);
    assert_eq!(harness.state("g"), "PreparingRebalance");
    harness.fail_over();
    harness.advance(1);
    assert_eq!(rejoin(&mut harness, &members[..2]), Some(2));
}

#[test]
fn failover_in_the_sync_phase_does_not_wait_for_an_evicted_member() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 3);
    harness.send_leave("g", &[(&members[2], None)]);
    harness.send_join(&Join { member_id: &members[0], ..Join::default() });
    // The second member sends heartbeats, but does not rejoin within the rebalance timeout.
    for _ in 0..12 {
        harness.advance(5_000);
        harness.heartbeat("g", 1, &members[1]);
    }
    assert_eq!(harness.state("g"), "CompletingRebalance");
    harness.advance(0);
    harness.fail_over();
    harness.advance(1);
    assert_eq!(
        rejoin(&mut harness, &members[..1]),
        Some(3),
        "generation 2 is in the log, and has no assignment"
    );
}

#[test]
fn slow_member_keeps_its_session_across_a_failover() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 3);
    harness.send_leave("g", &[(&members[2], None)]);
    harness.advance(0);
    harness.fail_over();
    harness.advance(1);
    assert_eq!(rejoin(&mut harness, &members[..1]), None, "the second member has a full session");
    harness.advance(SESSION_MS - 2);
    assert_eq!(rejoin(&mut harness, &members[..2]), Some(2));
}

#[test]
fn leave_is_answered_after_the_departure_is_committed() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 3);
    harness.auto_commit = false;
    let leave = harness.send_leave("g", &[(&members[2], None)]);
    assert!(harness.response(leave).is_none(), "GROUP-1");
    harness.commit_all();
    assert_eq!(harness.left(leave).members[0].error_code, 0);
}

#[test]
fn many_departures_are_coalesced_into_few_records() {
    let config = GroupConfig {
        settings: Settings { group_initial_rebalance_delay_ms: 0, ..Settings::default() }.into(),
        ..GroupConfig::default()
    };
    let mut harness = Harness::with(config);
    let members = harness.stable_group("g", 101);
    let before = harness.log.len();
    for member in &members[1..] {
        harness.send_leave("g", &[(member, None)]);
        harness.advance(3);
    }
    let count = harness.log.len() - before;
    assert!((5..25).contains(&count), "{count} records of 100 departures within 300 ms");
    harness.fail_over();
    harness.advance(1);
    assert_eq!(rejoin(&mut harness, &members[..1]), Some(2));
}

#[test]
fn leave_fails_if_a_deposed_coordinator_cannot_write_it() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 3);
    harness.append_error = Some(ErrorCode::NotLeaderOrFollower);
    let leave = harness.send_leave("g", &[(&members[2], None)]);
    assert_eq!(
        harness.left(leave).error_code,
        ErrorCode::NotCoordinator.code(),
        "the next coordinator would wait for the member"
    );
}

#[test]
fn departures_that_cannot_be_written_are_written_later() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 3);
    harness.append_error = Some(ErrorCode::NotEnoughReplicas);
    let leave = harness.send_leave("g", &[(&members[2], None)]);
    // The member has left, and a retry would get `UNKNOWN_MEMBER_ID`.
    assert_eq!(harness.left(leave).members[0].error_code, 0);
    harness.advance(5_000);
    harness.fail_over();
    harness.advance(1);
    assert_eq!(rejoin(&mut harness, &members[..2]), Some(2));
}

#[test]
fn emptied_group_is_quiescent_only_once_that_is_written() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 1);
    harness.append_error = Some(ErrorCode::KafkaStorageError);
    harness.send_leave("g", &[(&members[0], None)]);
    assert!(!harness.is_at_rest(), "the next coordinator would wait for the member");
    harness.append_error = None;
    harness.advance(5_000);
    assert!(harness.is_at_rest());
}

#[test]
fn completed_rebalance_clears_the_departure() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 3);
    harness.send_leave("g", &[(&members[2], None)]);
    harness.advance(0);
    assert_eq!(rejoin(&mut harness, &members[..2]), Some(2));
    harness.settle("g", 2, &members[..2]);
    let before = harness.log.len();
    harness.advance(1_000);
    assert_eq!(harness.log.len(), before);
    harness.fail_over();
    harness.advance(1_000);
    assert_eq!(harness.heartbeat("g", 2, &members[0]), ErrorCode::None, "no rebalance is pending");
}

#[test]
fn groups_are_quiescent_only_if_a_failover_disturbs_no_member() {
    let mut harness = Harness::new();
    assert!(harness.is_at_rest());
    let first = harness.send_join(&Join::default());
    assert!(!harness.is_at_rest(), "a pending member is about to rejoin");
    let id = harness.joined(first).member_id;
    harness.send_join(&Join { member_id: &id, ..Join::default() });
    harness.advance(3_000);
    assert!(!harness.is_at_rest(), "the assignment is pending");
    harness.settle("g", 1, std::slice::from_ref(&id));
    assert!(!harness.is_at_rest(), "the member is fetching its offsets");
    harness.advance(2_000);
    assert!(harness.is_at_rest());
    harness.fail_over();
    harness.advance(2_000);
    assert!(!harness.is_at_rest(), "the member may have left during the failover");
    assert_eq!(harness.heartbeat("g", 1, &id), ErrorCode::None);
    assert!(harness.is_at_rest());
    let leave = harness.send_leave("g", &[(&id, None)]);
    assert_eq!(harness.left(leave).error_code, 0);
    assert!(harness.is_at_rest(), "an empty group has no member to disturb");
    drop(harness.coordinator.unload());
    assert!(!harness.is_at_rest());
}

/// The wall clock is corrected by an hour, one second after a rebalance. The group must still be quiescent two seconds
/// after the rebalance.
#[test]
fn wall_clock_jump_does_not_affect_quiescence() {
    for off_by_ms in [-3_600_000, 3_600_000] {
        let mut harness = Harness::new();
        harness.stable_group("g", 2);
        harness.advance(1_000);
        harness.now.wall = TimestampMs(harness.now.wall.get() + off_by_ms);
        assert!(!harness.is_at_rest(), "{off_by_ms}: the members are fetching their offsets");
        harness.now.monotonic = harness.now.monotonic.plus_ms(1_000);
        assert!(harness.is_at_rest(), "{off_by_ms}");
    }
}

//! What a group looks like to the coordinator that takes over from another.

use chronik_coordinator::{Coordinator as _, GroupConfig};
use chronik_types::{ErrorCode, TimestampMs};

use crate::common::{Harness, Join};

/// The session timeout of all members here, in milliseconds.
const SESSION_MS: u64 = 10_000;

/// Members join again under their ids, and the generation that they are told of.
fn join_again(harness: &mut Harness, members: &[String]) -> Option<i32> {
    let joins: Vec<_> =
        members.iter().map(|id| harness.send_join(&Join { member_id: id, ..Join::default() })).collect();
    joins.iter().all(|join| harness.answer(*join).is_some()).then(|| {
        let generations: Vec<i32> = joins.iter().map(|join| harness.joined(*join).generation_id).collect();
        assert!(generations.windows(2).all(|pair| pair[0] == pair[1]), "{generations:?}");
        generations[0]
    })
}

#[test]
fn who_has_left_is_not_waited_for_by_the_next_coordinator() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 3);
    let leave = harness.send_leave("g", &[(&members[2], None)]);
    assert_eq!(harness.left(leave).members[0].error_code, 0);
    harness.advance(0);
    harness.fail_over();
    harness.advance(1);
    // The partitions of the third are nobody's, and the others are told to share them out.
    assert_eq!(harness.heartbeat("g", 1, &members[0]), ErrorCode::RebalanceInProgress);
    assert_eq!(join_again(&mut harness, &members[..2]), Some(2));
}

#[test]
fn who_has_left_stays_left_over_a_second_move() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 3);
    harness.send_leave("g", &[(&members[2], None)]);
    for _ in 0..2 {
        harness.advance(0);
        harness.fail_over();
        harness.advance(1);
    }
    assert_eq!(join_again(&mut harness, &members[..2]), Some(2));
}

#[test]
fn whose_session_has_ended_is_not_waited_for_by_the_next_coordinator() {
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
    assert_eq!(join_again(&mut harness, &members[..2]), Some(2));
}

#[test]
fn who_did_not_join_again_is_not_waited_for_while_the_leader_assigns() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 3);
    harness.send_leave("g", &[(&members[2], None)]);
    harness.send_join(&Join { member_id: &members[0], ..Join::default() });
    // The second tells that it lives, and does not join within the rebalance timeout.
    for _ in 0..12 {
        harness.advance(5_000);
        harness.heartbeat("g", 1, &members[1]);
    }
    assert_eq!(harness.state("g"), "CompletingRebalance");
    harness.advance(0);
    harness.fail_over();
    harness.advance(1);
    assert_eq!(
        join_again(&mut harness, &members[..1]),
        Some(3),
        "generation 2 is in the log, and has no assignment"
    );
}

#[test]
fn a_member_that_is_slow_keeps_its_session_over_a_move() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 3);
    harness.send_leave("g", &[(&members[2], None)]);
    harness.advance(0);
    harness.fail_over();
    harness.advance(1);
    assert_eq!(join_again(&mut harness, &members[..1]), None, "the second has all of its session");
    harness.advance(SESSION_MS - 2);
    assert_eq!(join_again(&mut harness, &members[..2]), Some(2));
}

#[test]
fn a_departure_is_answered_once_it_is_in_the_log() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 3);
    harness.commits_at_once = false;
    let leave = harness.send_leave("g", &[(&members[2], None)]);
    assert!(harness.answer(leave).is_none(), "GROUP-1");
    harness.commit_all();
    assert_eq!(harness.left(leave).members[0].error_code, 0);
}

#[test]
fn the_log_is_told_of_many_departures_at_once() {
    let config = GroupConfig { group_initial_rebalance_delay_ms: 0, ..GroupConfig::default() };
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
    assert_eq!(join_again(&mut harness, &members[..1]), Some(2));
}

#[test]
fn a_departure_that_a_deposed_coordinator_cannot_write_is_refused() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 3);
    harness.append_error = Some(ErrorCode::NotLeaderOrFollower);
    let leave = harness.send_leave("g", &[(&members[2], None)]);
    assert_eq!(
        harness.left(leave).error_code,
        ErrorCode::NotCoordinator.code(),
        "the next one would wait for it"
    );
}

#[test]
fn departures_that_cannot_be_written_are_written_later() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 3);
    harness.append_error = Some(ErrorCode::NotEnoughReplicas);
    let leave = harness.send_leave("g", &[(&members[2], None)]);
    // It has left, and would be unknown if it asked again.
    assert_eq!(harness.left(leave).members[0].error_code, 0);
    harness.advance(5_000);
    harness.fail_over();
    harness.advance(1);
    assert_eq!(join_again(&mut harness, &members[..2]), Some(2));
}

#[test]
fn a_group_that_is_done_with_a_departure_says_no_more_of_it() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 3);
    harness.send_leave("g", &[(&members[2], None)]);
    harness.advance(0);
    assert_eq!(join_again(&mut harness, &members[..2]), Some(2));
    harness.settle("g", 2, &members[..2]);
    let before = harness.log.len();
    harness.advance(1_000);
    assert_eq!(harness.log.len(), before);
    harness.fail_over();
    harness.advance(1_000);
    assert_eq!(harness.heartbeat("g", 2, &members[0]), ErrorCode::None, "nothing is left to share out");
}

#[test]
fn groups_are_at_rest_when_another_coordinator_would_know_all_of_them() {
    let mut harness = Harness::new();
    assert!(harness.is_at_rest());
    let first = harness.send_join(&Join::default());
    assert!(!harness.is_at_rest(), "a member is about to come back with its id");
    let id = harness.joined(first).member_id;
    harness.send_join(&Join { member_id: &id, ..Join::default() });
    harness.advance(3_000);
    assert!(!harness.is_at_rest(), "the leader has to assign");
    harness.settle("g", 1, std::slice::from_ref(&id));
    assert!(!harness.is_at_rest(), "it asks where to go on");
    harness.advance(2_000);
    assert!(harness.is_at_rest());
    harness.fail_over();
    harness.advance(2_000);
    assert!(!harness.is_at_rest(), "it may have gone while nobody listened");
    assert_eq!(harness.heartbeat("g", 1, &id), ErrorCode::None);
    assert!(harness.is_at_rest());
    let leave = harness.send_leave("g", &[(&id, None)]);
    assert_eq!(harness.left(leave).error_code, 0);
    assert!(harness.is_at_rest(), "an empty group is the same everywhere");
    drop(harness.coordinator.unload());
    assert!(!harness.is_at_rest());
}

/// A clock that is an hour fast is put right a second after a rebalance: the group is at rest two seconds after that, not an hour.
#[test]
fn a_wall_clock_that_is_put_right_keeps_no_group_from_rest() {
    for off_by_ms in [-3_600_000, 3_600_000] {
        let mut harness = Harness::new();
        harness.stable_group("g", 2);
        harness.advance(1_000);
        harness.now.wall = TimestampMs(harness.now.wall.get() + off_by_ms);
        assert!(!harness.is_at_rest(), "{off_by_ms}: they ask where to go on");
        harness.now.monotonic = harness.now.monotonic.plus_ms(1_000);
        assert!(harness.is_at_rest(), "{off_by_ms}");
    }
}

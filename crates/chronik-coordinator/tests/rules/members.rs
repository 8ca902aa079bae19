//! Heartbeats, sessions and departures.

use chronik_protocol::messages::LeaveGroupRequest;
use chronik_types::ErrorCode;

use crate::common::{Harness, Join};

#[test]
fn heartbeat_must_come_from_a_member_of_the_generation() {
    let mut harness = Harness::new();
    assert_eq!(harness.heartbeat("", 1, "who"), ErrorCode::InvalidGroupId);
    assert_eq!(harness.heartbeat("g", 1, "who"), ErrorCode::UnknownMemberId);
    let members = harness.stable_group("g", 1);
    assert_eq!(harness.heartbeat("g", 1, "who"), ErrorCode::UnknownMemberId);
    assert_eq!(harness.heartbeat("g", 2, &members[0]), ErrorCode::IllegalGeneration);
    assert_eq!(harness.heartbeat("g", 1, &members[0]), ErrorCode::None);
}

#[test]
fn session_expires_without_heartbeats() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 2);
    for _ in 0..5 {
        harness.advance(9_999);
        for member in &members {
            assert_eq!(harness.heartbeat("g", 1, member), ErrorCode::None);
        }
    }
    harness.advance(5_000);
    assert_eq!(harness.heartbeat("g", 1, &members[0]), ErrorCode::None);
    harness.advance(5_000);
    assert_eq!(harness.heartbeat("g", 1, &members[1]), ErrorCode::UnknownMemberId);
    assert_eq!(harness.heartbeat("g", 1, &members[0]), ErrorCode::RebalanceInProgress);
    let join = harness.send_join(&Join { member_id: &members[0], ..Join::default() });
    assert_eq!(harness.joined(join).generation_id, 2);
}

#[test]
fn member_with_a_parked_request_needs_no_heartbeat() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 2);
    let waiting = harness.send_join(&Join { member_id: &members[0], ..Join::default() });
    // The other one keeps the group waiting for most of its rebalance timeout.
    for _ in 0..11 {
        harness.advance(5_000);
        assert_eq!(harness.heartbeat("g", 1, &members[1]), ErrorCode::RebalanceInProgress);
    }
    assert!(harness.response(waiting).is_none());
    harness.send_join(&Join { member_id: &members[1], ..Join::default() });
    assert_eq!(harness.joined(waiting).generation_id, 2);
}

#[test]
fn new_member_that_waits_too_long_is_evicted() {
    let mut harness = Harness::new();
    let join = Join { rebalance_timeout_ms: 1_000_000, ..Join::default() };
    let (request, old) = harness.send_new(&join);
    harness.advance(3_000);
    assert_eq!(harness.joined(request).error_code, 0);
    let sync = harness.send_sync("g", 1, &old, &[(&old, "all")]);
    assert_eq!(harness.synced(sync).error_code, 0);
    let (new, _) = harness.send_new(&join);
    for _ in 0..59 {
        harness.advance(5_000);
        assert_eq!(harness.heartbeat("g", 1, &old), ErrorCode::RebalanceInProgress);
    }
    assert!(harness.response(new).is_none());
    harness.advance(5_000);
    assert_eq!(harness.joined(new).error_code, ErrorCode::UnknownMemberId.code());
}

#[test]
fn sessions_restart_after_a_failover() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 2);
    harness.advance(9_000);
    harness.fail_over();
    harness.advance(9_999);
    assert_eq!(harness.heartbeat("g", 1, &members[0]), ErrorCode::None);
    harness.advance(1);
    assert_eq!(harness.heartbeat("g", 1, &members[1]), ErrorCode::UnknownMemberId);
}

#[test]
fn last_member_leaving_persists_an_empty_group() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 2);
    let leave = harness.send_leave("g", &[(&members[0], None), ("who", None)]);
    let response = harness.left(leave);
    assert_eq!(response.error_code, 0);
    let errors: Vec<i16> = response.members.iter().map(|member| member.error_code).collect();
    assert_eq!(errors, [0, ErrorCode::UnknownMemberId.code()]);
    assert_eq!(harness.heartbeat("g", 1, &members[1]), ErrorCode::RebalanceInProgress);

    harness.auto_commit = false;
    let leave = harness.send_leave("g", &[(&members[1], None)]);
    assert!(harness.response(leave).is_none(), "GROUP-1");
    harness.commit_all();
    assert_eq!(harness.left(leave).members[0].error_code, 0);
    assert_eq!(harness.state("g"), "Empty");
    harness.fail_over();
    assert_eq!(harness.state("g"), "Empty");
}

#[test]
fn leave_of_the_only_member_is_answered_after_commit() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 1);
    harness.auto_commit = false;
    let leave = harness.send_leave("g", &[(&members[0], None)]);
    assert!(harness.response(leave).is_none(), "GROUP-1");
    harness.commit_all();
    assert_eq!(harness.left(leave).members[0].error_code, 0);

    // If the write fails, the leave gets an error, and the write is retried later.
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 1);
    harness.append_error = Some(ErrorCode::NotEnoughReplicas);
    let leave = harness.send_leave("g", &[(&members[0], None)]);
    assert_eq!(harness.left(leave).error_code, ErrorCode::CoordinatorNotAvailable.code());
    let before = harness.log.len();
    harness.advance(5_000);
    assert_eq!(harness.log.len(), before + 1);
    harness.fail_over();
    assert_eq!(harness.state("g"), "Empty");
}

#[test]
fn up_to_version_2_a_leave_names_one_member() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 1);
    let mut leave = |member: &str| {
        let context = harness.context_v(2);
        let request = LeaveGroupRequest {
            group_id: "g".to_owned(),
            member_id: member.to_owned(),
            ..LeaveGroupRequest::default()
        };
        let effects = harness.coordinator.leave_group(harness.now, &context, &request);
        harness.execute(effects);
        let response = harness.left(context.request_id);
        assert!(response.members.is_empty());
        response.error_code
    };
    assert_eq!(leave("who"), ErrorCode::UnknownMemberId.code());
    assert_eq!(leave(&members[0]), 0);
}

#[test]
fn leave_of_an_unknown_group_or_member_is_rejected() {
    let mut harness = Harness::new();
    let leave = harness.send_leave("", &[("who", None)]);
    assert_eq!(harness.left(leave).error_code, ErrorCode::InvalidGroupId.code());
    let leave = harness.send_leave("g", &[("who", None)]);
    let response = harness.left(leave);
    assert_eq!(response.error_code, 0);
    assert_eq!(response.members[0].error_code, ErrorCode::UnknownMemberId.code());
}

#[test]
fn pending_member_can_leave_without_a_rebalance() {
    let mut harness = Harness::new();
    harness.stable_group("g", 1);
    let first = harness.send_join(&Join::default());
    let pending = harness.joined(first).member_id;
    let leave = harness.send_leave("g", &[(&pending, None)]);
    assert_eq!(harness.left(leave).members[0].error_code, 0);
    let join = harness.send_join(&Join { member_id: &pending, ..Join::default() });
    assert_eq!(harness.joined(join).error_code, ErrorCode::UnknownMemberId.code());
    assert_eq!(harness.state("g"), "Stable", "no rebalance started");
}

#[test]
fn leaving_fails_the_members_parked_requests_with_unknown_member_id() {
    let mut harness = Harness::new();
    let (join, id) = harness.send_new(&Join::default());
    harness.send_leave("g", &[(&id, None)]);
    assert_eq!(harness.joined(join).error_code, ErrorCode::UnknownMemberId.code());

    let (_, leader) = harness.send_new(&Join { group: "h", ..Join::default() });
    let (_, follower) = harness.send_new(&Join { group: "h", ..Join::default() });
    harness.advance(9_000);
    let sync = harness.send_sync("h", 1, &follower, &[]);
    harness.send_leave("h", &[(&follower, None)]);
    assert_eq!(harness.synced(sync).error_code, ErrorCode::UnknownMemberId.code());
    assert_eq!(harness.heartbeat("h", 1, &leader), ErrorCode::RebalanceInProgress);
}

#[test]
fn join_phase_does_not_wait_for_a_member_that_left() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 3);
    let leaving = harness.send_join(&Join {
        member_id: &members[1],
        protocols: &[("range", b"new")],
        ..Join::default()
    });
    harness.send_leave("g", &[(&members[1], None)]);
    assert_eq!(harness.joined(leaving).error_code, ErrorCode::UnknownMemberId.code());
    let first = harness.send_join(&Join { member_id: &members[0], ..Join::default() });
    assert!(harness.response(first).is_none());
    let second = harness.send_join(&Join { member_id: &members[2], ..Join::default() });
    for join in [first, second] {
        assert_eq!(harness.joined(join).generation_id, 2, "the last join completes the phase");
    }
}

#[test]
fn session_starts_with_the_join_response() {
    let mut harness = Harness::new();
    let (join, id) = harness.send_new(&Join::default());
    harness.advance(3_000);
    assert_eq!(harness.joined(join).error_code, 0);
    harness.advance(9_999);
    assert_eq!(harness.state("g"), "CompletingRebalance");
    harness.advance(1);
    assert_eq!(harness.state("g"), "Empty");
    assert_eq!(harness.heartbeat("g", 1, &id), ErrorCode::UnknownMemberId);
}

/// As in Kafka. Some clients send heartbeats only once they have their assignment, so this is their first request since
/// the join.
#[test]
fn late_sync_restarts_the_session() {
    let mut harness = Harness::new();
    let join = Join::default();
    let joins: Vec<_> = (0..2).map(|_| harness.send_new(&join)).collect();
    harness.advance(9_000);
    let joined = harness.joined(joins[0].0);
    assert_eq!((joined.error_code, joined.generation_id), (0, 1));
    let leader = joined.leader;
    let follower = joins.iter().map(|(_, id)| id.clone()).find(|id| *id != leader).unwrap();
    let led = harness.send_sync("g", 1, &leader, &[(&leader, "one"), (&follower, "two")]);
    assert_eq!(harness.synced(led).assignment, "one");
    // Sessions started when the join phase ended, and last ten seconds.
    let beat = |harness: &mut Harness, ms: u64| {
        for _ in 0..ms / 500 {
            harness.advance(500);
            assert_eq!(harness.heartbeat("g", 1, &leader), ErrorCode::None);
        }
    };
    beat(&mut harness, 5_000);
    let late = harness.send_sync("g", 1, &follower, &[]);
    assert_eq!((harness.synced(late).error_code, harness.synced(late).assignment), (0, "two".into()));
    beat(&mut harness, 6_000);
    assert_eq!(harness.heartbeat("g", 1, &follower), ErrorCode::None, "it synced six seconds ago");
}

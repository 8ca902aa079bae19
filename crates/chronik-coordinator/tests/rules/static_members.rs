//! Static members (KIP-345).

use chronik_types::ErrorCode;

use crate::common::{Harness, Join};

const STATIC: Join<'static> = Join {
    group: "g",
    member_id: "",
    instance: Some("one"),
    protocol_type: "consumer",
    protocols: &[("range", crate::common::SUBSCRIBED_TO_T0)],
    session_timeout_ms: 10_000,
    rebalance_timeout_ms: 60_000,
};

/// Creates a stable group of the instances `one` (the leader) and `two`, and returns their member ids.
fn stable_pair(harness: &mut Harness) -> Vec<String> {
    let one = harness.send_join(&STATIC);
    let two = harness.send_join(&Join { instance: Some("two"), ..STATIC });
    assert!(harness.response(one).is_none(), "a static member gets no MEMBER_ID_REQUIRED");
    harness.advance(9_000);
    let members = vec![harness.joined(one).member_id, harness.joined(two).member_id];
    assert!(members[0].starts_with("one-"));
    assert_eq!(harness.joined(one).leader, members[0]);
    harness.settle("g", 1, &members);
    members
}

#[test]
fn restarted_static_member_rejoins_without_a_rebalance() {
    let mut harness = Harness::new();
    let members = stable_pair(&mut harness);
    harness.auto_commit = false;
    let back = harness.send_join(&Join { instance: Some("two"), ..STATIC });
    assert!(harness.response(back).is_none(), "GROUP-1");
    harness.commit_all();
    let response = harness.joined(back);
    assert_eq!((response.error_code, response.generation_id), (0, 1));
    assert_ne!(response.member_id, members[1]);
    assert!(!response.skip_assignment);
    assert_eq!(harness.state("g"), "Stable");
    assert_eq!(
        harness.heartbeat_as("g", 1, &members[1], Some("two")),
        ErrorCode::FencedInstanceId,
        "the old member id is fenced"
    );
    let sync = harness.send_sync("g", 1, &response.member_id, &[]);
    assert_eq!(harness.synced(sync).assignment, format!("part of {}", members[1]).into_bytes());
    harness.fail_over();
    assert_eq!(harness.heartbeat_as("g", 1, &response.member_id, Some("two")), ErrorCode::None);
}

#[test]
fn restarted_static_leader_skips_the_assignment() {
    let mut harness = Harness::new();
    let members = stable_pair(&mut harness);
    let back = harness.send_join(&STATIC);
    let response = harness.joined(back);
    assert_eq!(response.leader, response.member_id);
    assert!(response.skip_assignment);
    assert_eq!(response.members.len(), 2);

    // Before version 9 it must not consider itself the leader.
    harness.api_version = 8;
    let back = harness.send_join(&STATIC);
    let older = harness.joined(back);
    assert_eq!(older.leader, response.member_id);
    assert_ne!(older.leader, older.member_id);
    assert!(older.members.is_empty() && !older.skip_assignment);
    assert_ne!(older.member_id, members[0]);
    // It is still the leader: rejoining with its id starts a rebalance.
    let again = harness.send_join(&Join { member_id: &older.member_id, ..STATIC });
    assert!(harness.response(again).is_none());
    assert_eq!(harness.state("g"), "PreparingRebalance");
}

#[test]
fn replacement_is_rolled_back_if_its_write_fails() {
    let mut harness = Harness::new();
    let members = stable_pair(&mut harness);
    harness.append_error = Some(ErrorCode::NotLeaderOrFollower);
    let back = harness.send_join(&STATIC);
    assert_eq!(harness.joined(back).error_code, ErrorCode::NotCoordinator.code());
    assert_eq!(harness.heartbeat_as("g", 1, &members[0], Some("one")), ErrorCode::None);
    let sync = harness.send_sync("g", 1, &members[0], &[]);
    assert_eq!(harness.synced(sync).assignment, format!("part of {}", members[0]).into_bytes());
    // The old member is the leader again, too.
    let again = harness.send_join(&Join { member_id: &members[0], ..STATIC });
    assert!(harness.response(again).is_none());
    assert_eq!(harness.state("g"), "PreparingRebalance");
}

#[test]
fn replacement_has_a_session_timer_even_if_its_write_is_slow() {
    let mut harness = Harness::new();
    let members = stable_pair(&mut harness);
    for is_committed_late in [true, false] {
        harness.auto_commit = false;
        harness.config.offsets_commit_timeout_ms = 5_000;
        let back = harness.send_join(&Join { session_timeout_ms: 6_000, instance: Some("two"), ..STATIC });
        harness.advance(4_999);
        assert_eq!(harness.heartbeat_as("g", 1, &members[0], Some("one")), ErrorCode::None);
        if !is_committed_late {
            harness.advance(1);
            assert_eq!(harness.joined(back).error_code, ErrorCode::CoordinatorNotAvailable.code());
        }
        harness.commit_all();
        harness.auto_commit = true;
        if is_committed_late {
            assert_eq!(harness.joined(back).error_code, 0);
        }
        assert_eq!(harness.state("g"), "Stable");
    }
    // It never sends a heartbeat, so its session expires.
    harness.advance(6_000);
    assert_eq!(harness.state("g"), "PreparingRebalance");
}

#[test]
fn replacement_that_changes_the_selected_protocol_triggers_a_rebalance() {
    let mut harness = Harness::new();
    let both: &[(&str, &[u8])] = &[("range", b""), ("sticky", b"")];
    let one = harness.send_join(&Join { protocols: both, ..STATIC });
    harness.advance(3_000);
    let member = harness.joined(one).member_id;
    harness.settle("g", 1, &[member]);
    let back = harness.send_join(&Join { protocols: &[("sticky", b""), ("range", b"")], ..STATIC });
    let response = harness.joined(back);
    assert_eq!(response.generation_id, 2);
    assert_eq!(response.protocol_name.as_deref(), Some("sticky"));
}

#[test]
fn replacement_during_a_rebalance_fences_the_parked_join() {
    let mut harness = Harness::new();
    let members = stable_pair(&mut harness);
    let waiting = harness.send_join(&Join { member_id: &members[0], ..STATIC });
    assert_eq!(harness.state("g"), "PreparingRebalance");
    let back = harness.send_join(&STATIC);
    let fenced = harness.joined(waiting);
    assert_eq!(fenced.error_code, ErrorCode::FencedInstanceId.code());
    assert_eq!(fenced.member_id, members[0]);
    let two = harness.send_join(&Join { member_id: &members[1], instance: Some("two"), ..STATIC });
    let response = harness.joined(back);
    assert_eq!(response.generation_id, 2);
    assert_eq!(response.leader, response.member_id);
    assert_eq!(harness.joined(two).generation_id, 2);
}

#[test]
fn replacement_during_the_sync_phase_triggers_a_rebalance() {
    let mut harness = Harness::new();
    harness.send_join(&STATIC);
    let two = harness.send_join(&Join { instance: Some("two"), ..STATIC });
    harness.advance(9_000);
    let two = harness.joined(two).member_id;
    let sync = harness.send_sync("g", 1, &two, &[]);
    let back = harness.send_join(&Join { instance: Some("two"), ..STATIC });
    assert_eq!(harness.synced(sync).error_code, ErrorCode::FencedInstanceId.code());
    assert!(harness.response(back).is_none());
    assert_eq!(harness.state("g"), "PreparingRebalance");
}

#[test]
fn replacement_syncs_instead_of_the_replaced_member() {
    let mut harness = Harness::new();
    let join = Join { rebalance_timeout_ms: 8_000, session_timeout_ms: 60_000, ..STATIC };
    let one = harness.send_join(&join);
    harness.send_join(&Join { instance: Some("two"), ..join.clone() });
    harness.advance(6_000);
    let one = harness.joined(one).member_id;
    // Instance two restarts before it has synced.
    let sync = harness.send_sync("g", 1, &one, &[(&one, "all")]);
    assert_eq!(harness.synced(sync).error_code, 0);
    let back = harness.send_join(&Join { instance: Some("two"), ..join });
    let two = harness.joined(back).member_id;
    let sync = harness.send_sync("g", 1, &two, &[]);
    assert_eq!(harness.synced(sync).error_code, 0);
    harness.advance(20_000);
    assert_eq!(harness.state("g"), "Stable", "no member missed the sync timeout");
}

#[test]
fn member_with_another_members_instance_id_is_fenced() {
    let mut harness = Harness::new();
    let members = stable_pair(&mut harness);
    let wrong = harness.send_join(&Join { member_id: &members[0], instance: Some("two"), ..STATIC });
    assert_eq!(harness.joined(wrong).error_code, ErrorCode::FencedInstanceId.code());
    let unknown = harness.send_join(&Join { member_id: &members[0], instance: Some("three"), ..STATIC });
    assert_eq!(harness.joined(unknown).error_code, ErrorCode::UnknownMemberId.code());
    assert_eq!(harness.heartbeat_as("g", 1, "who", Some("two")), ErrorCode::FencedInstanceId);
    let leave = harness.send_leave("g", &[("who", Some("one")), ("", Some("three"))]);
    let errors: Vec<i16> = harness.left(leave).members.iter().map(|member| member.error_code).collect();
    assert_eq!(errors, [ErrorCode::FencedInstanceId.code(), ErrorCode::UnknownMemberId.code()]);
}

#[test]
fn static_member_can_be_removed_by_instance_id_alone() {
    let mut harness = Harness::new();
    let members = stable_pair(&mut harness);
    let leave = harness.send_leave("g", &[("", Some("two"))]);
    let response = harness.left(leave);
    assert_eq!(response.members[0].error_code, 0);
    assert_eq!(response.members[0].group_instance_id.as_deref(), Some("two"));
    assert_eq!(harness.heartbeat_as("g", 1, &members[1], Some("two")), ErrorCode::UnknownMemberId);
}

#[test]
fn static_member_stays_in_the_group_if_it_misses_a_rebalance() {
    let mut harness = Harness::new();
    let members = stable_pair(&mut harness);
    let join = Join { member_id: &members[0], session_timeout_ms: 120_000, ..STATIC };
    let two = Join { member_id: &members[1], instance: Some("two"), session_timeout_ms: 120_000, ..STATIC };
    // Both members enter generation 2 with long sessions.
    let first = harness.send_join(&join);
    harness.send_join(&two);
    assert_eq!(harness.joined(first).generation_id, 2);
    harness.settle("g", 2, &members);

    let first = harness.send_join(&join);
    harness.advance(60_000);
    let response = harness.joined(first);
    assert_eq!((response.generation_id, response.members.len()), (3, 2), "the absent member is still listed");
    let sync = harness.send_sync("g", 3, &members[0], &[(&members[0], "a"), (&members[1], "b")]);
    assert_eq!(harness.synced(sync).error_code, 0);
    let sync = harness.send_sync("g", 3, &members[1], &[]);
    assert_eq!(&harness.synced(sync).assignment[..], b"b");
}

#[test]
fn group_waits_if_all_its_static_members_are_offline() {
    let mut harness = Harness::new();
    let members = stable_pair(&mut harness);
    let join = Join { session_timeout_ms: 600_000, rebalance_timeout_ms: 20_000, ..STATIC };
    for (id, instance) in members.iter().zip(["one", "two"]) {
        harness.send_join(&Join { member_id: id, instance: Some(instance), ..join.clone() });
    }
    harness.settle("g", 2, &members);
    // A dynamic member joins and leaves, and no static member rejoins.
    let (request, passing) = harness.send_new(&Join { rebalance_timeout_ms: 20_000, ..Join::default() });
    harness.send_leave("g", &[(&passing, None)]);
    assert_eq!(harness.joined(request).error_code, ErrorCode::UnknownMemberId.code());
    harness.advance(100_000);
    assert_eq!(harness.state("g"), "PreparingRebalance");
    let back = harness.send_join(&Join { member_id: &members[1], instance: Some("two"), ..join.clone() });
    harness.advance(20_000);
    let response = harness.joined(back);
    assert_eq!(response.generation_id, 3);
    assert_eq!(response.leader, members[1]);
    assert_eq!(response.members.len(), 2);
}

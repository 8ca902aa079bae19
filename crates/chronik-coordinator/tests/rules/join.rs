//! `JoinGroup` and the join phase.

use chronik_config::Settings;
use chronik_coordinator::{Coordinator as _, GroupConfig};
use chronik_types::ErrorCode;

use crate::common::{Harness, Join, error};

fn join_error(harness: &mut Harness, join: &Join<'_>) -> ErrorCode {
    let id = harness.send_join(join);
    error(harness.joined(id).error_code)
}

#[test]
fn invalid_joins_are_rejected() {
    let mut harness = Harness::new();
    let check = |harness: &mut Harness, join: &Join<'_>, expected: ErrorCode| {
        assert_eq!(join_error(harness, join), expected);
        assert_eq!(harness.state("g"), "Dead", "a rejected join leaves no group behind");
    };
    check(&mut harness, &Join { group: "", ..Join::default() }, ErrorCode::InvalidGroupId);
    let too_short = Join { session_timeout_ms: 5_999, ..Join::default() };
    check(&mut harness, &too_short, ErrorCode::InvalidSessionTimeout);
    let too_long = Join { session_timeout_ms: 1_800_001, ..Join::default() };
    check(&mut harness, &too_long, ErrorCode::InvalidSessionTimeout);
    let unknown = Join { member_id: "who", ..Join::default() };
    check(&mut harness, &unknown, ErrorCode::UnknownMemberId);
    let no_protocols = Join { protocols: &[], ..Join::default() };
    check(&mut harness, &no_protocols, ErrorCode::InconsistentGroupProtocol);
    let no_type = Join { protocol_type: "", ..Join::default() };
    check(&mut harness, &no_type, ErrorCode::InconsistentGroupProtocol);
}

#[test]
fn dynamic_member_gets_member_id_required_from_version_4() {
    let mut harness = Harness::new();
    harness.api_version = 4;
    let id = harness.send_join(&Join::default());
    let response = harness.joined(id);
    assert_eq!(response.error_code, ErrorCode::MemberIdRequired.code());
    assert!(response.member_id.starts_with("client-"));
    assert_eq!(response.protocol_name, Some(String::new()), "below version 7 there is no null");
    assert_eq!(harness.state("g"), "Empty");

    harness.api_version = 3;
    let id = harness.send_join(&Join { group: "old", ..Join::default() });
    assert!(harness.response(id).is_none());
    harness.advance(3_000);
    assert_eq!(harness.joined(id).error_code, 0);
}

#[test]
fn unused_pending_member_id_expires() {
    let mut harness = Harness::new();
    let first = harness.send_join(&Join::default());
    let pending = harness.joined(first).member_id;
    harness.advance(10_000);
    assert_eq!(
        join_error(&mut harness, &Join { member_id: &pending, ..Join::default() }),
        ErrorCode::UnknownMemberId
    );
}

#[test]
fn join_phase_waits_for_a_pending_member() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 1);
    let first = harness.send_join(&Join::default());
    let pending = harness.joined(first).member_id;
    // The leader rejoins, and the group waits for the pending member.
    let again = harness.send_join(&Join { member_id: &members[0], ..Join::default() });
    assert!(harness.response(again).is_none());
    let join = harness.send_join(&Join { member_id: &pending, ..Join::default() });
    assert_eq!(harness.joined(again).generation_id, 2);
    assert_eq!(harness.joined(join).generation_id, 2);
}

#[test]
fn members_that_start_together_join_one_generation() {
    let mut harness = Harness::new();
    let (first, first_id) = harness.send_new(&Join::default());
    harness.advance(2_999);
    assert!(harness.response(first).is_none());
    let (second, second_id) = harness.send_new(&Join::default());
    harness.advance(1);
    assert!(harness.response(first).is_none(), "a new member extends the delay");
    harness.advance(3_000);
    let (first, second) = (harness.joined(first), harness.joined(second));
    assert_eq!((first.generation_id, second.generation_id), (1, 1));
    assert_eq!((&first.leader, &second.leader), (&first_id, &first_id), "the first to join leads");
    let mut named: Vec<&str> = first.members.iter().map(|member| member.member_id.as_str()).collect();
    named.sort_unstable();
    let mut expected = [first_id.as_str(), second_id.as_str()];
    expected.sort_unstable();
    assert_eq!(named, expected);
    assert!(second.members.is_empty(), "only the leader gets the member list");
    assert_eq!(first.protocol_type.as_deref(), Some("consumer"));
    assert_eq!(first.protocol_name.as_deref(), Some("range"));
    assert_eq!(harness.state("g"), "CompletingRebalance");
}

#[test]
fn initial_delay_is_capped_by_the_rebalance_timeout() {
    let mut harness = Harness::new();
    let join = Join { rebalance_timeout_ms: 7_000, ..Join::default() };
    let (first, _) = harness.send_new(&join);
    for _ in 0..3 {
        harness.advance(2_000);
        harness.send_new(&join);
        assert!(harness.response(first).is_none());
    }
    harness.advance(1_000);
    assert_eq!(harness.joined(first).members.len(), 4);
}

#[test]
fn without_an_initial_delay_the_first_generation_starts_immediately() {
    let mut harness = Harness::with(GroupConfig {
        settings: Settings { group_initial_rebalance_delay_ms: 0, ..Settings::default() }.into(),
        ..Default::default()
    });
    let (join, _) = harness.send_new(&Join::default());
    harness.advance(0);
    assert_eq!(harness.joined(join).generation_id, 1);
}

#[test]
fn common_protocol_with_the_most_votes_is_selected() {
    let mut harness = Harness::new();
    let protocols: [&[(&str, &[u8])]; 3] = [
        &[("range", b""), ("sticky", b"1"), ("roundrobin", b"")],
        &[("sticky", b"2"), ("roundrobin", b"")],
        &[("roundrobin", b""), ("sticky", b"3"), ("other", b"")],
    ];
    let joins: Vec<_> =
        protocols.iter().map(|protocols| harness.send_new(&Join { protocols, ..Join::default() })).collect();
    harness.advance(12_000);
    let leader = harness.joined(joins[0].0);
    assert_eq!(leader.protocol_name.as_deref(), Some("sticky"));
    let mut metadata: Vec<&[u8]> = leader.members.iter().map(|member| &member.metadata[..]).collect();
    metadata.sort_unstable();
    assert_eq!(metadata, [b"1", b"2", b"3"]);

    let unknown = Join { protocols: &[("range", b"")], ..Join::default() };
    assert_eq!(join_error(&mut harness, &unknown), ErrorCode::InconsistentGroupProtocol);
    let other_type = Join { protocol_type: "connect", protocols: &[("sticky", b"")], ..Join::default() };
    assert_eq!(join_error(&mut harness, &other_type), ErrorCode::InconsistentGroupProtocol);
}

#[test]
fn new_member_makes_the_others_rejoin() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 2);
    let (new, new_id) = harness.send_new(&Join::default());
    assert_eq!(harness.state("g"), "PreparingRebalance");
    assert_eq!(harness.heartbeat("g", 1, &members[0]), ErrorCode::RebalanceInProgress);
    let joins: Vec<_> =
        members.iter().map(|member_id| harness.send_join(&Join { member_id, ..Join::default() })).collect();
    for join in joins.iter().chain([&new]) {
        assert_eq!(harness.joined(*join).generation_id, 2);
    }
    assert_eq!(harness.joined(joins[0]).leader, members[0], "the leader stays");
    let all = [members[0].clone(), members[1].clone(), new_id];
    harness.settle("g", 2, &all);
}

#[test]
fn members_that_do_not_rejoin_in_time_are_evicted() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 3);
    let join = Join { rebalance_timeout_ms: 60_000, ..Join::default() };
    let second = harness.send_join(&Join { member_id: &members[1], protocols: &[("range", b"new")], ..join });
    // The others only send heartbeats.
    for _ in 0..11 {
        harness.advance(5_000);
        for member in [&members[0], &members[2]] {
            assert_eq!(harness.heartbeat("g", 1, member), ErrorCode::RebalanceInProgress);
        }
        assert!(harness.response(second).is_none());
    }
    harness.advance(5_000);
    let response = harness.joined(second);
    assert_eq!((response.generation_id, response.members.len()), (2, 1));
    assert_eq!(response.leader, members[1], "another leader takes over");
    assert_eq!(harness.heartbeat("g", 1, &members[0]), ErrorCode::UnknownMemberId);
}

#[test]
fn unchanged_follower_that_rejoins_gets_the_current_generation() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 2);
    let follower = harness.send_join(&Join { member_id: &members[1], ..Join::default() });
    let response = harness.joined(follower);
    assert_eq!((response.generation_id, response.error_code), (1, 0));
    assert!(response.members.is_empty());
    assert_eq!(harness.state("g"), "Stable");

    // Changed metadata triggers a rebalance.
    let changed = Join { member_id: &members[1], protocols: &[("range", b"more")], ..Join::default() };
    let id = harness.send_join(&changed);
    assert!(harness.response(id).is_none());
    assert_eq!(harness.state("g"), "PreparingRebalance");
}

#[test]
fn rejoining_leader_triggers_a_rebalance() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 2);
    let leader = harness.send_join(&Join { member_id: &members[0], ..Join::default() });
    assert!(harness.response(leader).is_none());
    assert_eq!(harness.state("g"), "PreparingRebalance");
}

#[test]
fn join_retried_during_the_sync_phase_gets_the_same_response() {
    let mut harness = Harness::new();
    let (join, id) = harness.send_new(&Join::default());
    harness.advance(3_000);
    let again = harness.send_join(&Join { member_id: &id, ..Join::default() });
    assert_eq!(harness.joined(again), harness.joined(join));
    assert_eq!(harness.state("g"), "CompletingRebalance");

    let changed = Join { member_id: &id, protocols: &[("range", b"more")], ..Join::default() };
    let changed = harness.send_join(&changed);
    assert_eq!(harness.joined(changed).generation_id, 2);
}

#[test]
fn second_join_of_a_member_fails_the_first_with_a_retriable_error() {
    let mut harness = Harness::new();
    let (first, id) = harness.send_new(&Join::default());
    let second = harness.send_join(&Join { member_id: &id, ..Join::default() });
    assert_eq!(harness.joined(first).error_code, ErrorCode::RebalanceInProgress.code());
    harness.advance(3_000);
    assert_eq!(harness.joined(second).generation_id, 1);
}

#[test]
fn full_group_rejects_new_members() {
    let mut harness = Harness::with(GroupConfig {
        settings: Settings { group_max_size: 2, ..Settings::default() }.into(),
        ..GroupConfig::default()
    });
    let members = harness.stable_group("g", 2);
    assert_eq!(join_error(&mut harness, &Join::default()), ErrorCode::GroupMaxSizeReached);
    let member = harness.send_join(&Join { member_id: &members[1], ..Join::default() });
    assert_eq!(harness.joined(member).error_code, 0, "existing members are accepted");
}

#[test]
fn oversized_loaded_group_shrinks_to_the_limit() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 3);
    harness.config.group_max_size = 2;
    harness.fail_over();
    assert_eq!(harness.state("g"), "PreparingRebalance");
    let joins: Vec<_> =
        members.iter().map(|id| harness.send_join(&Join { member_id: id, ..Join::default() })).collect();
    assert_eq!(harness.joined(joins[2]).error_code, ErrorCode::GroupMaxSizeReached.code());
    for join in &joins[..2] {
        assert_eq!(harness.joined(*join).generation_id, 2);
    }
}

#[test]
fn version_0_uses_the_session_timeout_for_rebalances() {
    let mut harness = Harness::new();
    harness.api_version = 0;
    let join = Join { rebalance_timeout_ms: -1, ..Join::default() };
    let first = harness.send_join(&join);
    harness.advance(3_000);
    let member = harness.joined(first).leader;
    let sync = harness.send_sync("g", 1, &member, &[(&member, "all")]);
    assert_eq!(harness.synced(sync).error_code, 0);
    let second = harness.send_join(&join);
    // The first member only sends heartbeats, and is evicted after its session timeout.
    harness.advance(5_000);
    assert_eq!(harness.heartbeat("g", 1, &member), ErrorCode::RebalanceInProgress);
    assert!(harness.response(second).is_none());
    harness.advance(5_000);
    assert_eq!(harness.joined(second).generation_id, 2);
}

#[test]
fn loading_or_unloaded_coordinator_rejects_requests() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 1);
    let (join, _) = harness.send_new(&Join::default());
    let effects = harness.coordinator.unload();
    harness.execute(effects);
    assert_eq!(harness.joined(join).error_code, ErrorCode::NotCoordinator.code());
    assert_eq!(join_error(&mut harness, &Join::default()), ErrorCode::NotCoordinator);
    assert_eq!(harness.heartbeat("g", 1, &members[0]), ErrorCode::NotCoordinator);

    harness.coordinator = crate::common::replayed(&harness.log, &harness.config, 9);
    assert_eq!(join_error(&mut harness, &Join::default()), ErrorCode::CoordinatorLoadInProgress);
    assert_eq!(harness.heartbeat("g", 1, &members[0]), ErrorCode::None, "heartbeats succeed while loading");
    let sync = harness.send_sync("g", 1, &members[0], &[]);
    let actual = error(harness.synced(sync).error_code);
    assert_eq!(actual, ErrorCode::RebalanceInProgress, "the Java consumer treats a load error as fatal");
    let effects = harness.coordinator.loaded(harness.now);
    harness.execute(effects);
    assert_eq!(harness.heartbeat("g", 1, &members[0]), ErrorCode::None);
}

//! Joining, reconciliation, fencing, timeouts and static members.

use chronik_types::log_event::RebalanceCause;

use super::*;

/// Detects this bug: a member receives a partition that its previous owner has not yet confirmed as revoked.
#[test]
fn partition_moves_only_after_its_owner_has_reported_a_list_without_it() {
    let mut group = Group::new();
    assert_eq!(group.call(&join("a")), assigned(2, ALL));
    assert_eq!(group.call(&join("b")), assigned(3, &[]));
    assert_eq!(group.call(&beat("a", 2)), assigned(2, &[0, 1]));
    for unconfirmed in [beat("a", 2), owning("a", 2, &[0, 1, 3])] {
        assert_eq!(group.call(&unconfirmed), Ok((2, None)));
        assert_eq!(group.call(&beat("b", 3)), Ok((3, None)));
    }
    assert_eq!(group.listed().unwrap(), "consumer Reconciling");
    group.assert_survives_failover();
    assert_eq!(group.call(&owning("a", 2, &[0, 1])), Ok((3, None)));
    assert_eq!(group.call(&beat("b", 3)), assigned(3, &[2, 3]));
    assert_eq!(group.listed().unwrap(), "consumer Stable");
}

/// Detects this bug: a member is fenced because it repeats a heartbeat or misses a response.
#[test]
fn lost_responses_do_not_fence_a_member_even_if_the_group_moves_on() {
    let mut group = Group::of_two();
    assert_eq!(group.call(&beat("b", -1)), Ok((-1, None)));
    assert_eq!(group.call(&beat("a", 3)), assigned(4, ALL));
    assert_eq!(group.call(&join("c")), assigned(5, &[]));
    for retry in [owning("a", 3, &[0, 1]), beat("a", 3), owning("a", 3, &[0, 1])] {
        assert_eq!(group.call(&retry), assigned(4, ALL));
    }
    assert_eq!(group.call(&beat("a", 4)), assigned(4, &[0, 1]));
}

/// Detects this bug: a fenced member is refused when it joins again with the same member id.
#[test]
fn member_with_a_wrong_epoch_is_fenced_and_rejoins_with_its_id() {
    let mut group = Group::of_two();
    for wrong in [beat("a", 4), owning("a", 1, &[0]), owning("a", 2, &[0, 2])] {
        assert_eq!(group.call(&wrong), Err(ErrorCode::FencedMemberEpoch));
    }
    assert_eq!(group.call(&beat("c", 3)), Err(ErrorCode::UnknownMemberId));
    assert_eq!(group.call(&join("a")), assigned(3, &[0, 1]));
}

/// Detects this bug: each new target assignment gives a blocked member more time to revoke.
#[test]
fn new_targets_do_not_extend_the_time_to_revoke() {
    let mut group = Group::new();
    group.call(&join("a")).unwrap();
    group.call(&join("b")).unwrap();
    assert_eq!(group.call(&beat("a", 2)), assigned(2, &[0, 1]));
    group.advance(REBALANCE_MS - 1);
    group.call(&join("c")).unwrap();
    assert_eq!(group.call(&owning("a", 2, ALL)), Ok((2, None)));
    group.advance(1);
    assert_eq!(group.member_ids(), ["b", "c"]);
    assert_eq!(group.call(&beat("b", 3)), assigned(5, &[0, 1]));
}

#[test]
fn timers_of_sessions_and_revocations_continue_on_a_new_coordinator() {
    let mut group = Group::new();
    group.call(&join("a")).unwrap();
    group.call(&join("b")).unwrap();
    group.call(&beat("a", 2)).unwrap();
    group.fail_over();
    group.advance(REBALANCE_MS);
    assert_eq!(group.member_ids(), ["b"]);
    group.advance(SESSION_MS - REBALANCE_MS);
    assert_eq!(group.listed().unwrap(), "consumer Empty");
    let counts = [RebalanceCause::Joined, RebalanceCause::Timeout].map(|it| group.config.rebalances.get(it));
    assert_eq!(counts, [2, 2]);
}

/// Detects this bug: a static member's repeated join fails with `UNRELEASED_INSTANCE_ID`.
#[test]
fn static_member_hands_its_partitions_to_its_successor_without_a_rebalance() {
    let mut group = Group::new();
    let join_as = |member| as_instance("i", join(member));
    assert_eq!(group.call(&join_as("a")), assigned(2, ALL));
    assert_eq!(group.call(&join_as("a")), assigned(2, ALL), "a retry of the join");
    assert_eq!(group.call(&join_as("b")), Err(ErrorCode::UnreleasedInstanceId));
    assert_eq!(group.call(&as_instance("i", beat("a", -2))), Ok((-2, None)));
    group.assert_survives_failover();
    assert_eq!(group.call(&join_as("b")), assigned(2, ALL));
    assert_eq!(group.call(&as_instance("i", beat("a", 2))), Err(ErrorCode::FencedInstanceId));
    group.assert_survives_failover();
    group.call(&as_instance("i", beat("b", -2))).unwrap();
    group.advance(SESSION_MS);
    assert_eq!(group.listed().unwrap(), "consumer Empty");
}

/// Detects this bug: a full group rejects one of its own members.
#[test]
fn size_limit_rejects_only_additional_members() {
    let mut group = Group::with(Settings { group_consumer_max_size: 1, ..Settings::default() });
    group.call(&as_instance("i", join("a"))).unwrap();
    assert_eq!(group.call(&join("b")), Err(ErrorCode::GroupMaxSizeReached));
    group.call(&as_instance("i", join("a"))).unwrap();
    group.call(&as_instance("i", beat("a", -2))).unwrap();
    assert_eq!(group.call(&as_instance("i", join("c"))), assigned(2, ALL));
}

#[test]
fn memory_limits_refuse_only_new_state_and_a_deleted_group_releases_it() {
    let mut group = Group::of_two();
    let limits = group.config.limits.clone();
    limits.members.set_max(limits.members.used() / 2);
    assert_eq!(group.call(&join("c")), Err(ErrorCode::PolicyViolation));
    let other = Request { group_id: "other".to_owned(), ..join("c") };
    assert_eq!(group.call(&other), Err(ErrorCode::PolicyViolation));
    assert_eq!(group.call(&join("a")), assigned(3, &[0, 1]));
    group.advance(SESSION_MS);
    group.delete_groups(&["g"]);
    assert_eq!([&limits.groups, &limits.members].map(|limit| limit.used()), [0; 2]);
}

#[test]
fn rejected_join_creates_no_group() {
    let mut group = Group::new();
    let huge = Some((0..4_000).map(|at| format!("{at:0249}")).collect());
    for (request, expected) in [
        (join(""), ErrorCode::InvalidRequest),
        (Request { rebalance_timeout_ms: -1, ..join("a") }, ErrorCode::InvalidRequest),
        (Request { topic_partitions: None, ..join("a") }, ErrorCode::InvalidRequest),
        (Request { subscribed_topic_names: None, ..join("a") }, ErrorCode::InvalidRequest),
        (beat("a", -2), ErrorCode::InvalidRequest),
        (beat("a", -3), ErrorCode::InvalidRequest),
        (beat("a", 1), ErrorCode::GroupIdNotFound),
        (Request { server_assignor: Some("x".repeat(32_767)), ..join("a") }, ErrorCode::UnsupportedAssignor),
        (Request { subscribed_topic_names: huge, ..join("a") }, ErrorCode::PolicyViolation),
    ] {
        let id = group.send(&request);
        assert_eq!(group.outcome(id), Err(expected));
        assert!(group.received(id).unwrap().error_message.as_ref().is_some_and(|text| text.len() <= 2_000));
    }
    assert_eq!((group.listed(), group.log.len()), (None, 0));
}

/// Detects this bug: the assignor runs for every join of a burst.
#[test]
fn hundred_joins_within_a_second_cause_few_assignments() {
    let mut group = Group::new();
    for number in 0..100 {
        group.call(&join(&format!("m{number}"))).unwrap();
    }
    assert_eq!((group.describe().group_epoch, group.describe().assignment_epoch), (101, 21));
    group.advance(1_000);
    group.call(&join("m99")).unwrap();
    assert_eq!(group.describe().assignment_epoch, 101);
}

#[test]
fn stable_and_waiting_members_get_kafkas_heartbeat_interval_unless_it_is_configured() {
    let mut group = Group::new();
    let interval_ms = |group: &mut Group, request: Request| {
        let id = group.send(&request);
        group.received(id).unwrap().heartbeat_interval_ms
    };
    assert_eq!([join("a"), join("b")].map(|request| interval_ms(&mut group, request)), [5_000; 2]);
    for (configured_ms, expected_ms) in [(7_000, 7_000), (99_000, 15_000)] {
        group.catalog.0.write().unwrap().overrides.heartbeat_interval_ms = Some(configured_ms);
        assert_eq!(interval_ms(&mut group, beat("b", 3)), expected_ms);
    }
}

#[test]
fn stable_heartbeats_write_nothing() {
    let mut group = Group::of_two();
    let before = group.log.len();
    group.set_topic("unrelated", TopicId(9), 1);
    group.fail_over();
    assert_eq!(group.call(&owning("a", 3, &[0, 1])), Ok((3, None)));
    assert_eq!(group.log.len(), before);
}

#[test]
fn a_group_is_not_safe_to_move_just_after_a_member_has_received_partitions() {
    let mut group = Group::of_two();
    group.call(&beat("b", -1)).unwrap();
    group.advance(5_000);
    assert_eq!(group.call(&beat("a", 3)), assigned(4, ALL));
    assert!(!group.coordinator.is_quiescent(group.now));
    group.advance(2_000);
    assert!(group.coordinator.is_quiescent(group.now));
}

#[test]
fn only_dynamic_members_are_removed_after_a_disconnect() {
    let mut group = Group::new();
    let mut config = group.config.clone();
    config.group_disconnected_member_timeout_ms = 1_000;
    group.harness = Harness::with(config);
    group.call(&join("a")).unwrap();
    group.call(&Request { instance_id: Some("one".to_owned()), ..join("b") }).unwrap();
    let now = group.now;
    group.coordinator.connection_closed(now, 0);
    group.advance(1_000);
    assert_eq!(group.member_ids(), ["b"]);
}

//! Joins, epochs, revocations, standbys, static members, statuses and endpoints.

use chronik_protocol::messages::streams_group_heartbeat_request_v1::Endpoint;

use super::*;

fn with_standbys() -> Group {
    Group::with(Settings { group_streams_num_standby_replicas: 1, ..Settings::default() })
}

#[test]
fn task_moves_only_after_its_owner_has_revoked_it() {
    let mut group = Group::new();
    group.call(&join("a")).unwrap();
    group.call(&join("b")).unwrap();
    assert_eq!(group.call(&beat("a", 2)), assigned(2, "0_0"));
    for unconfirmed in [beat("a", 2), owning("a", 2, "0_0 0_1")] {
        assert_eq!(group.call(&unconfirmed), Ok((2, None)));
        assert_eq!(group.call(&beat("b", 3)), Ok((3, None)));
    }
    assert_eq!(group.listed(), "streams Reconciling");
    assert_eq!(group.call(&owning("a", 2, "0_0")), Ok((3, None)));
    assert_eq!(group.call(&beat("b", 3)), assigned(3, "0_1"));
    assert_eq!(group.listed(), "streams Stable");
}

#[test]
fn heartbeat_of_a_stable_member_writes_nothing() {
    let mut group = Group::of_two();
    let record_count = group.log.len();
    group.set_topic("unrelated", 1);
    assert_eq!(group.call(&owning("a", 3, "0_0")), Ok((3, None)));
    assert_eq!((group.log.len(), group.last.partitions_by_user_endpoint.is_none()), (record_count, true));
}

#[test]
fn previous_epoch_is_accepted_only_with_tasks_that_the_member_holds() {
    let mut group = Group::of_two();
    assert_eq!(group.call(&owning("a", 2, "0_0")), assigned(3, "0_0"));
    for fenced in [owning("a", 2, "0_0 0_1"), owning("a", 2, "0_0 s0_1"), beat("a", 1), beat("a", 4)] {
        assert_eq!(group.call(&fenced), Err(ErrorCode::FencedMemberEpoch));
    }
    assert_eq!(group.call(&beat("c", 3)), Err(ErrorCode::UnknownMemberId));
    assert_eq!(group.call(&join("a")), assigned(3, "0_0"));
}

#[test]
fn assignment_is_repeated_if_the_member_has_missed_it_within_its_epoch() {
    let mut group = Group::of_two();
    assert_eq!(group.call(&owning("b", 3, "")), Ok((3, None)));
    assert_eq!(group.call(&beat("b", 3)), assigned(3, "0_1"));
    assert_eq!(group.call(&beat("b", 3)), Ok((3, None)));
}

#[test]
fn heartbeat_from_an_abandoned_connection_releases_no_task() {
    let mut group = Group::new();
    group.send_on(1, 1, &join("a"));
    group.send_on(1, 3, &beat("a", 2));
    group.call(&join("b")).unwrap();
    let late = group.send_on(1, 2, &owning("a", 2, ""));
    assert_eq!(group.outcome(late), Err(ErrorCode::NotCoordinator));
    assert_eq!(group.call(&beat("b", 3)), Ok((3, None)));
}

#[test]
fn silent_member_and_member_that_does_not_revoke_are_removed() {
    let mut group = Group::new();
    group.call(&join("a")).unwrap();
    group.call(&join("b")).unwrap();
    group.call(&beat("a", 2)).unwrap();
    group.advance(REBALANCE_MS - 1);
    group.call(&join("c")).unwrap();
    group.call(&owning("a", 2, "0_0 0_1")).unwrap();
    group.advance(1);
    assert_eq!(group.member_ids(), ["b", "c"]);
    group.advance(SESSION_MS - REBALANCE_MS);
    assert_eq!(group.member_ids(), ["c"]);
    assert_eq!(group.call(&beat("c", 4)), assigned(6, "0_0 0_1"));
}

#[test]
fn roles_change_without_leaving_the_member() {
    let mut group = with_standbys();
    assert_eq!(group.call(&join("a")), assigned(2, "0_0 0_1"));
    assert_eq!(group.call(&join("b")), assigned(3, "s0_0"));
    assert_eq!(group.call(&beat("a", 2)), assigned(2, "0_0 s0_1"));
    group.assert_survives_failover();
    assert_eq!(group.call(&owning("b", 3, "s0_0")), Ok((3, None)));
    assert_eq!(group.call(&owning("a", 2, "0_0 s0_1")), Ok((3, None)));
    assert_eq!(group.call(&beat("b", 3)), assigned(3, "0_1 s0_0"));
    group.call(&beat("a", -1)).unwrap();
    assert_eq!(group.call(&beat("b", 3)), assigned(4, "0_0 0_1"));
}

#[test]
fn active_task_waits_for_a_standby_in_the_same_process() {
    let mut group = with_standbys();
    for request in [join("a"), join("b"), owning("a", 2, "0_0"), beat("b", 3), beat("a", -1)] {
        group.call(&request).unwrap();
    }
    assert_eq!(group.call(&in_process("b", join("c"))), assigned(5, ""));
    assert_eq!(group.call(&beat("b", 3)), assigned(3, "0_1"));
    assert_eq!(group.call(&beat("c", 5)), Ok((5, None)));
    group.call(&owning("b", 3, "0_1")).unwrap();
    assert_eq!(group.call(&beat("c", 5)), assigned(5, "0_0"));
}

#[test]
fn changed_standby_count_raises_the_epoch() {
    let mut group = Group::of_two();
    group.configure(|overrides| overrides.standby_replicas = Some(1));
    assert_eq!(group.call(&beat("a", 3)), assigned(4, "0_0 s0_1"));
    // Both are clamped to `group.streams.max.standby.replicas`.
    for count in [2, 9] {
        group.configure(|overrides| overrides.standby_replicas = Some(count));
        group.call(&join("a")).unwrap();
        assert_eq!(group.describe().group_epoch, 5);
    }
}

#[test]
fn static_member_is_replaced_without_a_rebalance_after_it_has_left() {
    let mut group = Group::new();
    let joining = |member| as_instance("i", in_process("p", join(member)));
    for _ in 0..2 {
        assert_eq!(group.call(&joining("old")), assigned(2, "0_0 0_1"));
    }
    assert_eq!(group.call(&joining("new")), Err(ErrorCode::UnreleasedInstanceId));
    assert_eq!(group.call(&as_instance("i", beat("old", -2))), Ok((-2, None)));
    group.assert_survives_failover();
    assert_eq!(group.call(&joining("new")), assigned(2, "0_0 0_1"));
    assert_eq!(group.call(&as_instance("i", beat("old", 2))), Err(ErrorCode::FencedInstanceId));
    group.assert_survives_failover();
}

/// Detects this bug: a full group rejects one of its own members.
#[test]
fn full_group_rejects_only_new_members() {
    let mut group = Group::with(Settings { group_streams_max_size: 2, ..Settings::default() });
    for request in [join("a"), as_instance("i", join("b")), join("a"), as_instance("i", beat("b", -2))] {
        group.call(&request).unwrap();
    }
    assert_eq!(group.call(&join("c")), Err(ErrorCode::GroupMaxSizeReached));
    group.call(&as_instance("i", join("c"))).unwrap();
    assert_eq!(group.member_ids(), ["a", "c"]);
}

#[test]
fn first_assignment_waits_for_the_initial_delay() {
    let mut group = Group::new();
    group.configure(|overrides| overrides.initial_rebalance_delay_ms = None);
    assert_eq!(group.call(&join("a")), assigned(1, ""));
    group.advance(2_999);
    assert_eq!(group.call(&join("b")), assigned(1, ""));
    group.assert_status(Status::AssignmentDelayed, "initial rebalance delay");
    group.advance(1);
    assert_eq!(
        [group.call(&beat("a", 1)), group.call(&beat("b", 1))],
        [assigned(3, "0_0"), assigned(3, "0_1")]
    );
    assert!(group.has_no_status());
}

#[test]
fn shutdown_request_lasts_until_the_group_is_empty() {
    let mut group = Group::of_two();
    group.call(&Request { shutdown_application: true, ..beat("a", -1) }).unwrap();
    group.call(&Request { shutdown_application: true, ..beat("b", 3) }).unwrap();
    group.assert_status(Status::ShutdownApplication, "Member a ");
    group.call(&beat("b", -1)).unwrap();
    group.call(&join("a")).unwrap();
    assert!(group.has_no_status());
}

/// Detects this bug: a version 0 streams client gets a status code that only version 1 defines.
#[test]
fn missing_client_tags_are_reported_only_from_version_1() {
    let mut group = Group::new();
    group.configure(|overrides| overrides.rack_aware_tags = Some(names(&["row", "zone"])));
    group.call(&Request { client_tags: Some(vec![tag("row", "1")]), ..join("a") }).unwrap();
    group.assert_status(Status::MissingClientTags, "tags zone.");
    let old_client = group.send_on(0, 0, &beat("a", 2));
    assert_eq!(group.received(old_client).unwrap().status, Some(Vec::new()));
}

#[test]
fn endpoints_are_sent_after_each_change_and_by_a_new_coordinator() {
    /// The number of active partitions of each endpoint, if the response has them.
    fn poll(group: &mut Group, epoch: i32) -> Option<Vec<usize>> {
        let endpoint_information_epoch = group.last.endpoint_information_epoch;
        group.call(&Request { endpoint_information_epoch, ..beat("a", epoch) }).unwrap();
        let endpoints = group.last.partitions_by_user_endpoint.as_ref()?.iter();
        Some(
            endpoints
                .map(|it| it.active_partitions.iter().map(|topic| topic.partitions.len()).sum())
                .collect(),
        )
    }

    let mut group = Group::of_two();
    let user_endpoint = Some(Endpoint { host: "b".to_owned(), port: 1 });
    group.send(&Request { user_endpoint, ..beat("b", 3) });
    assert_eq!([poll(&mut group, 3), poll(&mut group, 4)], [Some(vec![1]), None]);
    group.fail_over();
    assert_eq!([poll(&mut group, 4), poll(&mut group, 4)], [Some(vec![1]), None]);
    group.send(&beat("b", -1));
    assert_eq!(poll(&mut group, 4), Some(Vec::new()));
}

#[test]
fn invalid_heartbeats_change_nothing() {
    let mut group = Group::of_two();
    let before = group.describe();
    for request in [
        join(" "),
        as_instance("", join("c")),
        Request { topology: None, ..join("c") },
        Request { rebalance_timeout_ms: -1, ..join("c") },
        Request { warmup_tasks: None, ..owning("a", 3, "") },
        Request { member_epoch: 3, ..join("a") },
        Request { active_tasks: owning("c", 0, "0_0").active_tasks, ..join("c") },
        in_process("other", owning("a", 3, "0_2")),
        owning("a", 3, "s0_-1"),
        owning("a", 3, "1_0"),
        beat("a", -2),
        beat("a", -3),
    ] {
        assert_eq!(group.call(&request), Err(ErrorCode::InvalidRequest), "{request:?}");
        assert!(group.last.error_message.is_some());
    }
    assert_eq!(group.describe(), before);
}

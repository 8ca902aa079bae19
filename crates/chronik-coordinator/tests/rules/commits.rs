//! The first record of a new group, and writes that fail or time out.

use chronik_coordinator::Coordinator as _;
use chronik_types::ErrorCode;

use crate::common::{Harness, Join};

#[test]
fn new_group_is_visible_only_after_commit() {
    let mut harness = Harness::new();
    harness.auto_commit = false;
    let join = harness.send_join(&Join::default());
    assert!(harness.response(join).is_none(), "GROUP-1");
    assert_eq!(harness.state("g"), "Dead");
    assert_eq!(harness.coordinator.list_groups(&[], &[]).unwrap(), []);
    harness.commit_all();
    assert_eq!(harness.joined(join).error_code, ErrorCode::MemberIdRequired.code());
    assert_eq!(harness.state("g"), "Empty");
    harness.fail_over();
    assert_eq!(harness.state("g"), "Empty");
}

#[test]
fn group_is_not_created_if_its_first_record_fails() {
    let mut harness = Harness::new();
    harness.append_error = Some(ErrorCode::NotEnoughReplicas);
    let join = harness.send_join(&Join::default());
    assert_eq!(harness.joined(join).error_code, ErrorCode::CoordinatorNotAvailable.code());
    assert_eq!(harness.state("g"), "Dead");

    // The same for a static member, which is added without a second round trip.
    harness.append_error = Some(ErrorCode::NotLeaderOrFollower);
    let join = harness.send_join(&Join { instance: Some("one"), ..Join::default() });
    assert_eq!(harness.joined(join).error_code, ErrorCode::NotCoordinator.code());
    assert_eq!(harness.state("g"), "Dead");
    harness.advance(100_000);
    assert_eq!(harness.state("g"), "Dead");
    // The group id can be used again.
    harness.stable_group("g", 2);
}

#[test]
fn later_members_stay_if_the_first_record_fails() {
    let mut harness = Harness::new();
    harness.auto_commit = false;
    let first = harness.send_join(&Join { instance: Some("one"), ..Join::default() });
    let second = harness.send_join(&Join { instance: Some("two"), ..Join::default() });
    harness.fail_all(ErrorCode::NotEnoughReplicas);
    assert_eq!(harness.joined(first).error_code, ErrorCode::CoordinatorNotAvailable.code());
    harness.auto_commit = true;
    harness.advance(9_000);
    let response = harness.joined(second);
    assert_eq!((response.generation_id, response.members.len()), (1, 1));
    harness.settle("g", 1, &[response.member_id]);
    harness.fail_over();
    assert_eq!(harness.state("g"), "Stable");
}

#[test]
fn join_response_waits_for_the_groups_first_record() {
    let mut harness = Harness::new();
    harness.config.group_initial_rebalance_delay_ms = 0;
    harness.fail_over();
    harness.auto_commit = false;
    let join = harness.send_join(&Join { instance: Some("one"), ..Join::default() });
    harness.advance(0);
    assert!(harness.response(join).is_none(), "GROUP-1");
    harness.commit_all();
    assert_eq!(harness.joined(join).generation_id, 1);
}

#[test]
fn late_failure_of_the_first_record_ends_the_generation() {
    for others in [0, 1] {
        let mut harness = Harness::new();
        harness.config.group_initial_rebalance_delay_ms = 0;
        harness.fail_over();
        harness.auto_commit = false;
        let first = harness.send_join(&Join { instance: Some("one"), ..Join::default() });
        let second =
            (others == 1).then(|| harness.send_join(&Join { instance: Some("two"), ..Join::default() }));
        harness.advance(0);
        harness.fail_all(ErrorCode::NotEnoughReplicas);
        harness.auto_commit = true;
        harness.commit_all();
        assert_eq!(harness.joined(first).error_code, ErrorCode::CoordinatorNotAvailable.code());
        let Some(second) = second else {
            assert_eq!(harness.state("g"), "Empty");
            continue;
        };
        // The second member's response waited for the same record. It stays in the group, and must rejoin.
        assert_eq!(harness.joined(second).error_code, ErrorCode::CoordinatorNotAvailable.code());
        assert_eq!(harness.state("g"), "PreparingRebalance");
        let back = harness.send_join(&Join { instance: Some("two"), ..Join::default() });
        harness.advance(60_000);
        let response = harness.joined(back);
        assert_eq!((response.error_code, response.members.len()), (0, 1));
    }
}

#[test]
fn unload_fails_waiting_requests_with_not_coordinator() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 1);
    harness.auto_commit = false;
    let leave = harness.send_leave("g", &[(&members[0], None)]);
    let commit = harness.send_commit(&crate::common::Commit { group: "h", ..Default::default() });
    let effects = harness.coordinator.unload();
    harness.execute(effects);
    assert_eq!(harness.left(leave).error_code, ErrorCode::NotCoordinator.code());
    assert_eq!(harness.commit_error(commit), Some(ErrorCode::NotCoordinator));
    assert_eq!(harness.coordinator.next_deadline(), None);
}

#[test]
fn pending_writes_are_bounded_if_nothing_commits() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 1);
    harness.auto_commit = false;
    let commit = crate::common::Commit { group: "h", ..Default::default() };
    for _ in 0..20_000 {
        harness.send_commit(&commit);
    }
    let refused = harness.send_commit(&commit);
    assert_eq!(harness.commit_error(refused), Some(ErrorCode::CoordinatorNotAvailable));
    assert_eq!(
        harness.heartbeat("g", 1, &members[0]),
        ErrorCode::None,
        "requests that write nothing still succeed"
    );
    harness.commit_all();
    let granted = harness.send_commit(&commit);
    harness.commit_all();
    assert_eq!(harness.commit_error(granted), Some(ErrorCode::None));
}

#[test]
fn request_fails_instead_of_waiting_for_a_timed_out_write() {
    let mut harness = Harness::new();
    harness.auto_commit = false;
    // Version 3 has no `MEMBER_ID_REQUIRED` round trip, so the first join creates the group.
    harness.api_version = 3;
    let first = harness.send_join(&Join::default());
    harness
        .advance(harness.config.offsets_commit_timeout_ms + harness.config.group_initial_rebalance_delay_ms);
    assert_eq!(harness.joined(first).error_code, ErrorCode::CoordinatorNotAvailable.code());
    let second = harness.send_join(&Join::default());
    harness.advance(harness.config.group_initial_rebalance_delay_ms * 2);
    let refused = harness.response(second).is_some();
    assert!(refused, "the join would wait forever for the group's first record");
}

//! Joining, leaving, and the initialization of partitions.

use super::*;

#[test]
fn members_beyond_the_partition_count_share_partitions_without_revoking() {
    let mut group = Group::of_one();
    assert_eq!(group.call(&join("b")), Ok((4, Some(vec![1]))));
    assert_eq!(group.call(&beat("a", 3)), Ok((4, Some(vec![0]))));
    assert_eq!(group.call(&join("c")).unwrap().1.unwrap().len(), 1);
    let before = group.harness.coordinator.describe_share_group("g");
    group.harness.fail_over();
    assert_eq!(group.harness.coordinator.describe_share_group("g"), before);
    assert_eq!((group.initialized(), group.started_change()), (vec![(T0, vec![0, 1])], None));
}

/// Detects these bugs: a member is fenced because it repeats a heartbeat or misses a response; a fenced member is
/// refused when it joins again with the same member id.
#[test]
fn a_lost_response_is_repeated_and_a_fenced_member_rejoins() {
    let mut group = Group::of_one();
    group.call(&join("b")).unwrap();
    assert_eq!(group.call(&beat("a", 2)), Ok((3, Some(vec![0, 1]))));
    assert_eq!(group.call(&beat("a", 3)), Ok((4, Some(vec![0]))));
    assert_eq!(group.call(&beat("a", 2)), Err(ErrorCode::FencedMemberEpoch));
    assert_eq!(group.call(&join("a")), Ok((4, Some(vec![0]))));
}

/// Detects this bug: a full group rejects one of its own members.
#[test]
fn the_size_limit_rejects_only_new_members() {
    let mut group = Group::with(Settings { group_share_max_size: 1, ..Settings::default() });
    group.call(&join("a")).unwrap();
    assert_eq!(group.call(&join("b")), Err(ErrorCode::GroupMaxSizeReached));
    assert!(group.call(&join("a")).is_ok());
}

#[test]
fn a_silent_member_is_removed_and_its_memory_released() {
    let mut group = Group::of_one();
    let with_member = group.harness.config.limits.members.used();
    group.harness.advance(45_000);
    assert_eq!(group.call(&beat("a", 3)), Err(ErrorCode::UnknownMemberId));
    let limits = &group.harness.config.limits;
    assert!(limits.members.used() < with_member);
}

/// Detects this bug: the initialization of a share partition is lost, or several of them fence each other.
#[test]
fn one_initialization_runs_after_its_intent_is_committed_and_survives_failures() {
    let mut group = Group::new();
    group.harness.auto_commit = false;
    assert_eq!(group.call(&join("a")), Err(ErrorCode::RequestTimedOut), "the response waits");
    assert_eq!(group.started_change(), None);
    group.harness.auto_commit = true;
    group.harness.commit_all();
    let lost = group.started_change().unwrap();
    group.call(&join("b")).unwrap();
    assert_eq!(group.started_change(), None);

    group.harness.fail_over();
    group.report(&lost, ErrorCode::None);
    group.complete_change(ErrorCode::CoordinatorNotAvailable);
    assert_eq!((group.initialized(), group.started_change()), (Vec::new(), None));
    group.harness.advance(1_000);
    assert_eq!(group.complete_change(ErrorCode::None), [(0, initialize(3, -1)), (1, initialize(3, -1))]);
    assert_eq!(group.call(&beat("a", 2)), Ok((4, Some(vec![0]))));
}

/// Detects these bugs: a recreated topic is read from the offsets of the deleted one; partitions that are added to a
/// topic are never assigned.
#[test]
fn added_partitions_and_recreated_topics_get_new_state() {
    let mut group = Group::of_one();
    group.catalog.set("t0", Some((T0, 3)));
    assert_eq!(group.call(&beat("a", 3)), Ok((4, None)));
    assert_eq!(group.complete_change(ErrorCode::None), [(2, initialize(4, 0))]);
    assert_eq!(group.call(&beat("a", 4)), Ok((5, Some(vec![0, 1, 2]))));
    group.catalog.set("t0", Some((TopicId(9), 1)));
    assert_eq!(group.call(&beat("a", 5)), Ok((6, Some(Vec::new()))));
    assert_eq!(group.complete_change(ErrorCode::None), [(0, initialize(6, -1))]);
    assert_eq!(group.initialized(), [(TopicId(9), vec![0])]);
}

#[test]
fn a_partition_added_under_an_empty_group_starts_at_its_first_record_also_after_failures() {
    let mut group = Group::emptied();
    group.catalog.set("t0", Some((T0, 3)));
    group.harness.fail_over();
    group.call(&join("a")).unwrap();
    assert_eq!(group.complete_change(ErrorCode::CoordinatorNotAvailable), [(2, initialize(5, 0))]);
    group.harness.fail_over();
    assert_eq!(group.complete_change(ErrorCode::None), [(2, initialize(5, 0))]);
}

#[test]
fn a_partition_of_a_new_topic_does_not_count_as_added_if_only_its_initialization_fails() {
    let mut group = Group::new();
    group.call(&join("a")).unwrap();
    let (change, results) = (group.started_change().unwrap(), [ErrorCode::None, ErrorCode::NotCoordinator]);
    let effects = group.harness.coordinator.share_state_changed(group.harness.now, &change, &results);
    group.harness.execute(effects);
    group.harness.fail_over();
    assert_eq!(group.complete_change(ErrorCode::None), [(0, initialize(2, -1)), (1, initialize(2, -1))]);
}

#[test]
fn a_subscription_with_too_many_partitions_is_refused_and_creates_no_group() {
    let mut group = Group::new();
    group.catalog.set("t0", Some((T0, 300_000)));
    assert_eq!(group.call(&join("a")), Err(ErrorCode::PolicyViolation));
    assert!(
        group.harness.log.is_empty() && group.harness.coordinator.list_groups(&[], &[]).unwrap().is_empty()
    );
}

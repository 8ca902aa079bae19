//! Limits on groups, members and offsets, and requests whose records exceed one batch.

use chronik_coordinator::{Coordinator as _, RequestId};
use chronik_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use chronik_types::ErrorCode;

use crate::common::{Commit, Harness, Join, TestTopics, error};

const OK: ErrorCode = ErrorCode::None;
const REJECTED: ErrorCode = ErrorCode::PolicyViolation;
/// Longer than `offsets.retention.minutes` and two checks for expired offsets.
const EXPIRY_MS: u64 = 8 * 86_400_000;

fn commit_to(harness: &mut Harness, group: &str) -> ErrorCode {
    harness.commit(&Commit { group, ..Commit::default() })
}

/// The immediate response to the `JoinGroup` of a new member.
fn join(harness: &mut Harness, join: &Join<'_>) -> ErrorCode {
    let request = harness.send_join(join);
    error(harness.joined(request).error_code)
}

fn used(harness: &Harness) -> [u64; 3] {
    let limits = &harness.config.limits;
    [limits.groups.used(), limits.members.used(), limits.offsets.used()]
}

#[test]
fn at_the_group_limit_only_new_groups_are_rejected_until_one_is_deleted() {
    let mut harness = Harness::new();
    harness.config.limits.groups.set_max(2);
    harness.stable_group("a", 1);
    assert_eq!(commit_to(&mut harness, "b"), OK);
    assert_eq!(commit_to(&mut harness, "c"), REJECTED);
    assert_eq!(join(&mut harness, &Join { group: "c", ..Join::default() }), REJECTED);
    assert_eq!(harness.config.limits.groups.refused_count(), 2);
    assert_eq!(harness.commit(&Commit { group: "b", partition: 1, ..Commit::default() }), OK);
    assert_eq!(join(&mut harness, &Join { group: "a", ..Join::default() }), ErrorCode::MemberIdRequired);
    harness.delete_groups(&["b"]);
    assert_eq!(commit_to(&mut harness, &"c".repeat(1_000)), REJECTED, "a long id counts more than once");
    assert_eq!(commit_to(&mut harness, "c"), OK);
}

#[test]
fn state_above_the_limits_is_loaded_and_counted_and_expiry_releases_it() {
    let mut harness = Harness::new();
    let members = harness.stable_group("a", 2);
    let commit =
        Commit { group: "a", generation: 1, member_id: &members[0], metadata: "note", ..Commit::default() };
    assert_eq!((harness.commit(&commit), commit_to(&mut harness, "b")), (OK, OK));
    let before = used(&harness);
    assert!(before.iter().all(|used| 0 < *used));
    let limits = harness.config.limits.clone();
    for limit in [&limits.groups, &limits.members, &limits.offsets] {
        limit.set_max(1);
    }
    harness.fail_over();
    assert_eq!(used(&harness), before);
    assert_eq!((harness.heartbeat("a", 1, &members[1]), harness.commit(&commit)), (OK, OK));
    let rejoin = Join { group: "a", member_id: &members[1], ..Join::default() };
    assert_eq!(join(&mut harness, &rejoin), OK);
    harness.advance(EXPIRY_MS);
    assert_eq!(used(&harness), [0; 3]);
}

#[test]
fn existing_groups_add_offsets_up_to_twice_the_limit_and_always_replace_them() {
    let mut harness = Harness::new();
    assert_eq!(commit_to(&mut harness, "g"), OK);
    let limit = harness.config.limits.offsets.used();
    harness.config.limits.offsets.set_max(limit);
    assert_eq!(commit_to(&mut harness, "new"), REJECTED);
    let refused =
        (1..100).find(|&partition| harness.commit(&Commit { partition, ..Commit::default() }) == REJECTED);
    assert!(refused.is_some_and(|partition| 1 < partition), "{refused:?}");
    assert!(harness.config.limits.offsets.used() <= 2 * limit);
    assert_eq!(harness.commit(&Commit { offset: 7, metadata: "short", ..Commit::default() }), OK);
    assert_eq!(harness.commit(&Commit { metadata: &"x".repeat(4_000), ..Commit::default() }), REJECTED);
    assert_eq!(harness.fetched("g", "t0", 0), 7);
}

#[test]
fn member_metadata_and_assignments_are_bounded_and_leaving_releases_them() {
    let mut harness = Harness::new();
    harness.config.limits.members.set_max(10_000);
    let members = harness.stable_group("g", 1);
    let large = "x".repeat(20_000);
    let protocols = [("range", large.as_bytes())];
    for member_id in ["", &members[0]] {
        assert_eq!(
            join(&mut harness, &Join { member_id, protocols: &protocols, ..Join::default() }),
            REJECTED
        );
    }
    assert_eq!(harness.state("g"), "Stable");
    assert_eq!(join(&mut harness, &Join { member_id: &members[0], ..Join::default() }), OK);
    let sync = harness.send_sync("g", 2, &members[0], &[(&members[0], &large)]);
    assert_eq!(error(harness.synced(sync).error_code), REJECTED);
    harness.send_leave("g", &[(&members[0], None)]);
    assert_eq!(used(&harness)[1], 0);
    let refused = (0..100).find(|_| join(&mut harness, &Join::default()) == REJECTED);
    assert!(refused.is_some(), "pending member ids count too");
    harness.advance(10_001);
    assert_eq!(used(&harness)[1], 0);
}

/// Sends a commit of 100 partitions whose records take 3 MB, and returns the group id with the request.
fn send_large_commit(harness: &mut Harness) -> (String, RequestId) {
    let group = "g".repeat(30_000);
    let mut request = Commit { group: &group, offset: 5, ..Commit::default() }.request();
    let partitions = &mut request.topics[0].partitions;
    partitions.resize(100, partitions[0].clone());
    for (index, partition) in (0..).zip(partitions) {
        partition.partition_index = index;
    }
    let context = harness.context_v(8);
    let effects = harness.coordinator.offset_commit(harness.now, &context, &request, &TestTopics);
    harness.execute(effects);
    (group, context.request_id)
}

#[test]
fn large_commits_and_deletions_are_split_into_batches_that_the_log_accepts() {
    let mut harness = Harness::new();
    harness.auto_commit = false;
    let commit_batches = |harness: &mut Harness| {
        assert_eq!(harness.appended.len(), 3);
        for write in &harness.appended {
            assert!(write.records().iter().map(|record| record.key.len()).sum::<usize>() < 1 << 20);
        }
        harness.commit_all();
    };
    let (group, request) = send_large_commit(&mut harness);
    assert_eq!(harness.commit_error(request), None);
    commit_batches(&mut harness);
    assert_eq!((harness.commit_error(request), harness.fetched(&group, "t0", 99)), (Some(OK), 5));
    let deletion = harness.delete_groups(&[&group]);
    commit_batches(&mut harness);
    assert_eq!((harness.deleted(deletion), used(&harness)), (vec![OK], [0; 3]));
}

/// GROUP-1.
#[test]
fn split_commit_fails_if_its_first_batch_fails() {
    let mut harness = Harness::new();
    harness.append_error = Some(ErrorCode::NotEnoughReplicas);
    let (_, request) = send_large_commit(&mut harness);
    assert_eq!(harness.commit_error(request), Some(ErrorCode::CoordinatorNotAvailable));
    let effects = harness.coordinator.unload();
    harness.execute(effects);
    assert_eq!(used(&harness), [0; 3]);
}

#[test]
fn offset_with_metadata_is_returned_once_however_often_it_is_requested() {
    let mut harness = Harness::new();
    harness.commit(&Commit { metadata: "note", ..Commit::default() });
    let topic = OffsetFetchRequestTopics {
        name: "t0".to_owned(),
        partition_indexes: vec![0; 100],
        ..Default::default()
    };
    let request = OffsetFetchRequestGroup {
        group_id: "g".to_owned(),
        topics: Some(vec![topic; 10]),
        ..Default::default()
    };
    let response = harness.coordinator.offset_fetch(8, &request, false, &TestTopics);
    assert_eq!(response.topics.iter().map(|topic| topic.partitions.len()).sum::<usize>(), 1);
}

#[test]
fn too_many_pending_member_ids_cause_a_retriable_error() {
    let mut harness = Harness::new();
    let mut errors = std::iter::repeat_with(|| join(&mut harness, &Join::default()));
    let rejection = errors.find(|error| *error != ErrorCode::MemberIdRequired);
    assert_eq!(rejection, Some(ErrorCode::CoordinatorLoadInProgress));
    harness.advance(10_001);
    assert_eq!(join(&mut harness, &Join::default()), ErrorCode::MemberIdRequired);
}

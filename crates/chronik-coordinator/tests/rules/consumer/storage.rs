//! Failed writes, and logs that compaction has changed.

use chronik_coordinator::Record;

use super::*;
use crate::common::Commit;

/// Detects this bug: after a failed append, members receive an epoch that the log lacks.
#[test]
fn no_response_shows_an_epoch_before_it_is_in_the_log() {
    let mut group = Group::new();
    group.auto_commit = false;
    let (first, repeated) = (group.send(&join("a")), group.send(&join("a")));
    assert_eq!((group.received(first), group.received(repeated)), (None, None));
    group.fail_all(ErrorCode::NotEnoughReplicas);
    assert_eq!(
        [first, repeated].map(|id| group.outcome(id).unwrap_err()),
        [ErrorCode::CoordinatorNotAvailable; 2]
    );
    let retry = group.send(&join("a"));
    assert_eq!(group.received(retry), None);
    group.commit_all();
    assert_eq!(group.outcome(retry), assigned(2, ALL));
    group.assert_survives_failover();
}

#[test]
fn failed_write_fails_later_responses_and_is_repeated_without_a_request() {
    use chronik_coordinator::Coordinator as _;

    let mut group = Group::of_two();
    group.auto_commit = false;
    let (left, took_over) = (group.send(&beat("b", -1)), group.send(&beat("a", 3)));
    let (lost, now) = (group.appended.pop_front().unwrap().id, group.now);
    let effects = group.coordinator.failed(now, lost, ErrorCode::KafkaStorageError);
    group.execute(effects);
    group.commit_all();
    assert_eq!([left, took_over].map(|id| group.outcome(id).unwrap_err()), [ErrorCode::NotCoordinator; 2]);
    group.auto_commit = true;
    group.advance(1_000);
    group.assert_survives_failover();
    assert_eq!(group.call(&beat("a", 3)), assigned(4, ALL));
}

/// Detects this bug: after a failed append, members receive an epoch that the log lacks.
#[test]
fn epoch_of_an_append_that_fails_at_once_is_in_the_log_before_a_response_shows_it() {
    let mut group = Group::of_two();
    group.set_topic("t0", T0, 5);
    for _ in 0..2 {
        group.append_error = Some(ErrorCode::NotEnoughReplicas);
        assert_eq!(group.call(&beat("b", 3)), Err(ErrorCode::CoordinatorNotAvailable));
    }
    assert_eq!(group.call(&beat("a", 3)), Ok((4, None)));
    group.assert_survives_failover();
    assert_eq!(group.call(&beat("a", 4)), Ok((4, None)));
}

#[test]
fn large_rebalance_is_split_into_batches_that_fit() {
    let mut group = Group::new();
    group.set_topic("t0", T0, 100_000);
    group.auto_commit = false;
    let joined = group.send(&join("a"));
    let bytes = |record: &Record| record.key.len() + record.value.as_ref().map_or(0, bytes::Bytes::len);
    assert_eq!(group.appended.len(), 2);
    assert!(group.appended.iter().all(|write| write.records().iter().map(bytes).sum::<usize>() < 1 << 20));
    group.commit_all();
    assert_eq!(group.outcome(joined).unwrap().1.unwrap().len(), 100_000);
}

/// Detects this bug: a load fails if compaction has left an offset as the group's first record.
#[test]
fn offsets_that_precede_the_groups_records_do_not_make_it_classic() {
    let mut group = Group::of_two();
    group.commit(&Commit { api_version: 9, member_id: "a", generation: 3, offset: 7, ..Commit::default() });
    group.log.rotate_right(1);
    group.assert_survives_failover();
    assert_eq!(group.fetched("g", "t0", 0), 7);
}

/// Detects this bug: a load fails if compaction has removed the tombstone of an upgrade.
#[test]
fn consumer_records_replace_a_classic_group_whose_tombstone_is_missing() {
    let mut classic = Harness::new();
    classic.stable_group("g", 1);
    let mut group = Group::of_two();
    group.log.splice(0..0, classic.log);
    group.assert_survives_failover();
}

/// Detects this bug: a load fails at a tombstone whose value it has not seen.
#[test]
fn tombstones_of_unknown_groups_and_members_are_ignored() {
    let mut deleted = Group::of_two();
    deleted.advance(SESSION_MS);
    deleted.delete_groups(&["g"]);
    let mut group = Group::of_two();
    group.log.splice(0..0, deleted.harness.log.into_iter().filter(|record| record.value.is_none()));
    group.assert_survives_failover();
}

/// Detects this bug: a load misses a revocation, and then fails or assigns the partition too early.
#[test]
fn partition_with_two_owners_in_the_log_is_free_only_when_both_have_released_it() {
    let mut group = Group::of_two();
    // Remove the records in which `a` gives up 2 and 3.
    let is_current_of_a = |record: &Record| record.key[1] == 8 && record.key.ends_with(b"a");
    let mut count = 0;
    group.log.retain(|record| {
        count += usize::from(is_current_of_a(record));
        count < 2 || !is_current_of_a(record)
    });
    group.fail_over();
    group.call(&beat("b", -1)).unwrap();
    assert_eq!(group.call(&join("c")), assigned(5, &[]));
    assert_eq!(group.call(&owning("a", 2, &[0, 1])), assigned(5, &[0, 1]));
    assert_eq!(group.call(&beat("c", 5)), assigned(5, &[2, 3]));
}

#[test]
fn group_does_not_grow_while_its_writes_fail() {
    let mut group = Group::of_two();
    group.append_error = Some(ErrorCode::NotEnoughReplicas);
    group.call(&beat("b", -1)).unwrap_err();
    let with_regex = Request { subscribed_topic_regex: Some("t".to_owned()), ..beat("a", 3) };
    for request in [join("c"), with_regex] {
        assert_eq!(group.call(&request), Err(ErrorCode::CoordinatorNotAvailable));
    }
    assert_eq!(group.member_ids(), ["a"]);
    group.advance(1_000);
    group.call(&join("c")).unwrap();
}

#[test]
fn write_after_a_failed_one_has_the_changes_of_both() {
    let mut group = Group::of_two();
    group.auto_commit = false;
    group.send(&beat("b", -1));
    group.send(&beat("a", 3));
    group.appended.pop_front().unwrap();
    let later = group.appended.pop_front().unwrap();
    group.log.extend(later.records().iter().cloned());
    group.auto_commit = true;
    group.fail_over();
    assert_eq!(group.member_ids(), ["a"]);
}

#[test]
fn burst_of_joins_writes_few_records_per_member() {
    let mut group = Group::new();
    group.auto_commit = false;
    for number in 0..300 {
        group.send(&join(&format!("m{number}")));
    }
    let count: usize = group.appended.iter().map(|write| write.records().len()).sum();
    assert!((900..3_000).contains(&count), "{count}");
}

#[test]
fn missing_tombstones_of_a_downgrade_are_written_after_a_load() {
    let mut classic = Harness::new();
    classic.stable_group("g", 1);
    let mut group = Group::of_two();
    group.log.extend(classic.log);
    group.fail_over();
    let last_values: BTreeMap<_, _> = group.log.iter().map(|record| (&record.key, &record.value)).collect();
    assert!(last_values.iter().all(|(key, value)| value.is_some() == (key[1] == 2)));
}

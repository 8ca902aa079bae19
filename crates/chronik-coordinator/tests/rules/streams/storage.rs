//! Failed writes, and logs that compaction has changed.

use chronik_coordinator::{Coordinator as _, Record};

use super::*;
use crate::common::Commit;

const TOPOLOGY_TYPE: u8 = 23;

/// The last record of each key, in log order, without tombstones.
pub(super) fn compacted(log: &[Record]) -> Vec<Record> {
    let last: BTreeMap<_, _> = log.iter().enumerate().map(|(at, record)| (&record.key, at)).collect();
    let kept =
        log.iter().enumerate().filter(|(at, record)| last[&record.key] == *at && record.value.is_some());
    kept.map(|(_, record)| record.clone()).collect()
}

#[test]
fn no_response_shows_tasks_before_they_are_in_the_log() {
    let mut group = Group::new();
    group.auto_commit = false;
    let (first, repeated) = (group.send(&join("a")), group.send(&join("a")));
    assert_eq!((group.received(first), group.received(repeated)), (None, None));
    group.fail_all(ErrorCode::NotEnoughReplicas);
    assert_eq!(
        [first, repeated].map(|id| group.outcome(id).unwrap_err()),
        [ErrorCode::CoordinatorNotAvailable; 2]
    );
    assert_eq!(group.call(&join("b")), Err(ErrorCode::CoordinatorNotAvailable));
    let retry = group.send(&join("a"));
    assert_eq!(group.received(retry), None);
    group.commit_all();
    assert_eq!(group.outcome(retry), assigned(2, "0_0 0_1"));
    group.assert_survives_failover();
}

#[test]
fn failed_write_is_repeated_and_the_member_still_gets_its_tasks() {
    let mut group = Group::of_two();
    group.call(&beat("b", -1)).unwrap();
    group.append_error = Some(ErrorCode::NotEnoughReplicas);
    assert_eq!(group.call(&beat("a", 3)), Err(ErrorCode::CoordinatorNotAvailable));
    group.advance(1_000);
    group.assert_survives_failover();
    assert_eq!(group.call(&owning("a", 3, "0_0")), assigned(4, "0_0 0_1"));
}

#[test]
fn new_coordinator_continues_a_revocation_with_a_new_timer_and_no_new_epoch() {
    let mut group = Group::new();
    for request in [join("a"), join("b"), beat("a", 2)] {
        group.call(&request).unwrap();
    }
    group.assert_survives_failover();
    assert_eq!(group.call(&owning("b", 3, "")), Ok((3, None)));
    group.advance(REBALANCE_MS);
    assert_eq!(group.call(&beat("b", 3)), assigned(4, "0_0 0_1"));
}

/// Detects this bug: a load fails if compaction has left an offset as the group's first record.
#[test]
pub(super) fn compacted_log_loads_in_any_order_even_if_an_offset_is_first() {
    let mut group = Group::of_two();
    group.commit(&Commit { api_version: 9, member_id: "a", generation: 3, offset: 7, ..Commit::default() });
    group.call(&join("c")).unwrap();
    group.call(&beat("b", -1)).unwrap();
    group.log = compacted(&group.log);
    for _ in 0..group.log.len() {
        group.log.rotate_right(1);
        group.assert_survives_failover();
        assert_eq!(group.fetched("g", "t0", 0), 7);
    }
}

#[test]
fn deletion_leaves_no_record_and_allows_another_topology() {
    let mut group = Group::of_two();
    let refused = group.delete_groups(&["g"]);
    assert_eq!(group.deleted(refused), [ErrorCode::NonEmptyGroup]);
    group.advance(SESSION_MS);
    group.delete_groups(&["g"]);
    assert_eq!(compacted(&group.log), []);
    assert_eq!(group.call(&join_with("a", vec![reading(&["changelog"])])), assigned(2, "0_0 0_1"));
    group.assert_survives_failover();
    // Compaction has removed the first group's values, but not its tombstones.
    let first_tombstone = group.log.iter().position(|record| record.value.is_none()).unwrap();
    group.log.drain(..first_tombstone);
    group.assert_survives_failover();
}

#[test]
fn group_whose_log_lacks_the_topology_gets_it_from_a_rejoining_member() {
    let mut group = Group::of_two();
    group.log.retain(|record| record.key[1] != TOPOLOGY_TYPE);
    group.fail_over();
    assert_eq!(group.listed(), "streams NotReady");
    assert_eq!(group.call(&beat("a", 3)), Err(ErrorCode::FencedMemberEpoch));
    assert_eq!(group.call(&join("a")), assigned(3, "0_0"));
    group.assert_survives_failover();
}

#[test]
fn corrupt_topology_in_the_log_does_not_panic() {
    let mut group = Group::new();
    let first = Subtopology { repartition_sink_topics: names(&["x"]), ..reading(&["t0"]) };
    let second = Subtopology { repartition_source_topics: vec![internal("x", 2)], ..stateful(reading(&[])) };
    group.set_topic("x", 2);
    group.call(&join_with("a", vec![first, second])).unwrap();
    let log = group.log.clone();
    let Record { key, value } = log.iter().find(|record| record.key[1] == TOPOLOGY_TYPE).unwrap();
    let (value, mut served_count) = (value.as_ref().unwrap(), 0);
    for at in 0..value.len() * 8 {
        let mut flipped = value.to_vec();
        flipped[at / 8] ^= 1 << (at % 8);
        let record = Record { key: key.clone(), value: Some(flipped.into()) };
        let mut coordinator = crate::common::replayed(&log, &group.config, 1);
        if coordinator.replay(chronik_types::Offset(100), None, &record).is_ok() {
            drop(coordinator.loaded(group.now));
            group.coordinator = coordinator;
            served_count += usize::from(group.call(&beat("a", 2)).is_ok());
        }
    }
    assert!(100 < served_count, "{served_count}");
}

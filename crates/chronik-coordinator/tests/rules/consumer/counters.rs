//! A consumer group's epochs at their limit.

use super::*;
use crate::common::{Commit, Join};

const LAST: i32 = i32::MAX;

fn commit(member_id: &str, generation: i32, partition: i32) -> Commit<'_> {
    Commit { api_version: 9, member_id, generation, partition, ..Commit::default() }
}

/// An empty group in this epoch.
fn in_epoch(epoch: i32) -> Group {
    let mut group = Group::new();
    group.call(&join("first")).unwrap();
    group.call(&beat("first", -1)).unwrap();
    group.age(&[3, 6], 2, epoch);
    group
}

#[test]
fn the_epoch_wraps_while_commits_and_retries_are_in_flight() {
    let mut group = in_epoch(LAST - 1);
    assert_eq!(group.call(&join("a")), assigned(LAST, ALL));
    group.auto_commit = false;
    let (committed, joined) = (group.send_commit(&commit("a", LAST, 3)), group.send(&join("b")));
    group.commit_all();
    group.auto_commit = true;
    assert_eq!(
        (group.commit_error(committed), group.outcome(joined)),
        (Some(ErrorCode::None), assigned(2, &[]))
    );
    group.assert_survives_failover();
    assert_eq!(group.call(&beat("a", LAST)), assigned(LAST, &[0, 1]));
    assert_eq!(group.call(&owning("a", LAST, &[0, 1])), Ok((2, None)));
    assert_eq!(group.call(&owning("a", LAST, &[0, 1])), assigned(2, &[0, 1]), "the response was lost");
    assert_eq!(group.call(&beat("b", 2)), assigned(2, &[2, 3]));
    let (ok, stale) = (ErrorCode::None, ErrorCode::StaleMemberEpoch);
    let late = [commit("a", LAST, 0), commit("a", LAST, 2), commit("b", LAST, 2), commit("a", 3, 0)];
    assert_eq!(late.map(|it| group.commit(&it)), [ok, stale, stale, stale]);

    group.call(&beat("b", -1)).unwrap();
    assert_eq!(group.listed().unwrap(), "consumer Assigning");
    assert_eq!(group.call(&beat("a", 2)), assigned(3, ALL));
    assert_eq!([0, 2].map(|partition| group.commit(&commit("a", 2, partition))), [ok, stale]);
}

#[test]
fn a_classic_member_must_rejoin_after_the_epoch_wraps() {
    let mut group = in_epoch(LAST - 2);
    assert_eq!(group.call(&join("a")), assigned(LAST - 1, ALL));
    let (joined, classic) = group.send_new(&Join::default());
    assert_eq!(group.joined(joined).generation_id, LAST);
    assert_eq!(group.call(&join("b")).unwrap().0, 2);
    assert_eq!(group.heartbeat("g", LAST, &classic), ErrorCode::RebalanceInProgress);
    let joined = group.send_join(&Join { member_id: &classic, ..Join::default() });
    assert_eq!(group.joined(joined).generation_id, 2);
}

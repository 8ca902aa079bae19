//! Expiry of unused offsets and groups (KIP-211).

use std::collections::BTreeSet;

use chronik_coordinator::Coordinator as _;
use chronik_types::ErrorCode;

use crate::common::{Commit, Harness, Join};

const DAY_MS: u64 = 86_400_000;

/// Retention counts from when the group became empty, not from the commit.
#[test]
fn retention_starts_when_the_group_becomes_empty() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 1);
    harness.commit(&Commit { generation: 1, member_id: &members[0], offset: 5, ..Commit::default() });
    harness.send_leave("g", &[(&members[0], None)]);
    harness.advance(7 * DAY_MS - 1);
    assert_eq!(harness.fetched("g", "t0", 0), 5);
    harness.advance(600_000);
    assert_eq!(harness.fetched("g", "t0", 0), -1);
    assert_eq!(harness.state("g"), "Dead", "a group without offsets is deleted");
    harness.fail_over();
    assert_eq!((harness.state("g").as_str(), harness.fetched("g", "t0", 0)), ("Dead", -1));
}

/// The time at which the group became empty is in the log.
#[test]
fn retention_start_survives_a_failover() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 1);
    harness.commit(&Commit { generation: 1, member_id: &members[0], offset: 5, ..Commit::default() });
    harness.send_leave("g", &[(&members[0], None)]);
    harness.advance(6 * DAY_MS);
    harness.fail_over();
    harness.advance(DAY_MS + 600_000);
    assert_eq!(harness.fetched("g", "t0", 0), -1);
}

#[test]
fn offsets_of_subscribed_topics_do_not_expire() {
    let mut harness = Harness::new();
    let join = Join { session_timeout_ms: 1_800_000, ..Join::default() };
    let (request, member) = harness.send_new(&join);
    harness.advance(3_000);
    assert_eq!(harness.joined(request).error_code, 0);
    let members = [member];
    harness.settle("g", 1, &members);
    for topic in ["t0", "t1"] {
        let commit = Commit { topic, generation: 1, member_id: &members[0], offset: 5, ..Commit::default() };
        assert_eq!(harness.commit(&commit), ErrorCode::None);
    }
    for _ in 0..8 * 50 {
        harness.advance(DAY_MS / 50);
        assert_eq!(harness.heartbeat("g", 1, &members[0]), ErrorCode::None);
    }
    assert_eq!((harness.fetched("g", "t0", 0), harness.fetched("g", "t1", 0)), (5, -1));
}

#[test]
fn no_offset_expires_if_subscriptions_are_unreadable() {
    for (protocol_type, metadata) in [("connect", &b"\0"[..]), ("consumer", &b"\0"[..])] {
        let mut harness = Harness::new();
        let protocols = [("range", metadata)];
        let join =
            Join { session_timeout_ms: 1_800_000, protocol_type, protocols: &protocols, ..Join::default() };
        let (request, member) = harness.send_new(&join);
        harness.advance(3_000);
        assert_eq!(harness.joined(request).error_code, 0);
        harness.settle("g", 1, std::slice::from_ref(&member));
        harness.commit(&Commit { generation: 1, member_id: &member, offset: 5, ..Commit::default() });
        for _ in 0..8 * 50 {
            harness.advance(DAY_MS / 50);
            harness.heartbeat("g", 1, &member);
        }
        assert_eq!(harness.fetched("g", "t0", 0), 5, "{protocol_type}");
    }
}

#[test]
fn retention_of_a_simple_group_starts_at_the_commit() {
    let mut harness = Harness::new();
    harness.commit(&Commit { offset: 5, ..Commit::default() });
    harness.advance(4 * DAY_MS);
    harness.commit(&Commit { partition: 1, offset: 6, ..Commit::default() });
    harness.advance(3 * DAY_MS + 600_000);
    assert_eq!((harness.fetched("g", "t0", 0), harness.fetched("g", "t0", 1)), (-1, 6));
    harness.advance(4 * DAY_MS + 600_000);
    assert_eq!(harness.state("g"), "Dead");
}

#[test]
fn offset_with_its_own_retention_time_uses_that() {
    let mut harness = Harness::new();
    let commit = Commit { api_version: 4, retention_ms: 3_600_000, offset: 5, ..Commit::default() };
    harness.commit(&commit);
    harness.fail_over();
    harness.advance(3_600_000 - 1);
    assert_eq!(harness.fetched("g", "t0", 0), 5);
    harness.advance(600_000);
    assert_eq!(harness.fetched("g", "t0", 0), -1);
}

#[test]
fn offset_with_a_pending_commit_does_not_expire() {
    let mut harness = Harness::new();
    harness.commit(&Commit { offset: 5, ..Commit::default() });
    harness.advance(7 * DAY_MS - 1_000);
    harness.auto_commit = false;
    harness.send_commit(&Commit { offset: 6, ..Commit::default() });
    harness.advance(600_000);
    harness.commit_all();
    harness.auto_commit = true;
    assert_eq!(harness.fetched("g", "t0", 0), 6);
    harness.advance(DAY_MS);
    assert_eq!(harness.fetched("g", "t0", 0), 6);
}

#[test]
fn group_with_a_pending_member_does_not_expire() {
    let mut harness = Harness::new();
    harness.advance(600_000 - 1_000);
    let join = harness.send_join(&Join::default());
    let id = harness.joined(join).member_id;
    harness.advance(2_000);
    let join = harness.send_join(&Join { member_id: &id, ..Join::default() });
    harness.advance(3_000);
    assert_eq!(harness.joined(join).generation_id, 1);
}

#[test]
fn offsets_of_deleted_topics_are_removed_immediately() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 1);
    for topic in ["t0", "t1"] {
        let commit = Commit { topic, generation: 1, member_id: &members[0], offset: 5, ..Commit::default() };
        assert_eq!(harness.commit(&commit), ErrorCode::None);
    }
    let effects =
        harness.coordinator.topics_deleted(harness.now, &BTreeSet::from(["t0".to_owned(), "t9".to_owned()]));
    harness.execute(effects);
    assert_eq!((harness.fetched("g", "t0", 0), harness.fetched("g", "t1", 0)), (-1, 5));
    harness.fail_over();
    assert_eq!((harness.fetched("g", "t0", 0), harness.fetched("g", "t1", 0)), (-1, 5));
}

#[test]
fn large_expiry_is_split_into_batches() {
    let mut harness = Harness::new();
    for partition in 0..100 {
        for topic in 0..45 {
            let topic = format!("t{topic}");
            let commit = Commit { topic: &topic, partition, ..Commit::default() };
            assert_eq!(harness.commit(&commit), ErrorCode::None);
        }
    }
    harness.auto_commit = false;
    harness.advance(7 * DAY_MS + 600_000);
    let sizes: Vec<usize> = harness.appended.iter().map(|write| write.records().len()).collect();
    assert_eq!(sizes, [3_464, 1_037], "4,500 offsets and the group, in batches of up to 100 kB");
    // If a batch fails, its offsets remain, and so does the group through which they expire.
    let failed = harness.appended.remove(0).unwrap();
    let effects = harness.coordinator.failed(harness.now, failed.id, ErrorCode::NotEnoughReplicas);
    harness.execute(effects);
    harness.commit_all();
    assert_eq!(harness.state("g"), "Empty");
    harness.advance(600_000);
    harness.commit_all();
    assert_eq!(harness.state("g"), "Dead");
}

/// Detects this bug: an offset that was just reset, or committed by a consumer with manual assignment, expires because the
/// group's last member left long ago.
#[test]
fn commit_to_an_empty_group_restarts_the_retention() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 1);
    harness.commit(&Commit { generation: 1, member_id: &members[0], offset: 5, ..Commit::default() });
    harness.send_leave("g", &[(&members[0], None)]);
    harness.advance(6 * DAY_MS);
    harness.commit(&Commit { offset: 6, ..Commit::default() });
    harness.advance(7 * DAY_MS - 1);
    assert_eq!(harness.fetched("g", "t0", 0), 6);
    harness.advance(600_000);
    assert_eq!(harness.fetched("g", "t0", 0), -1);
}

#[test]
fn own_retention_time_starts_when_the_subscription_ends() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 1);
    let own = Commit { api_version: 4, retention_ms: 3_600_000, offset: 5, ..Commit::default() };
    harness.commit(&Commit { generation: 1, member_id: &members[0], ..own });
    for _ in 0..1_000 {
        harness.advance(9_000);
        assert_eq!(harness.heartbeat("g", 1, &members[0]), ErrorCode::None);
    }
    harness.send_leave("g", &[(&members[0], None)]);
    harness.advance(3_600_000 - 1);
    assert_eq!(harness.fetched("g", "t0", 0), 5);
    harness.advance(600_000);
    assert_eq!(harness.fetched("g", "t0", 0), -1);
}

/// A later rebalance does not extend the retention.
#[test]
fn retention_of_a_dropped_topic_starts_when_its_subscription_ends() {
    const TO_T1: &[u8] = b"\0\0\0\0\0\x01\0\x02t1\xff\xff\xff\xff";
    for fails_over in [false, true] {
        let mut harness = Harness::new();
        let join = Join { session_timeout_ms: 1_800_000, ..Join::default() };
        let (_, member) = harness.send_new(&join);
        harness.advance(3_000);
        harness.settle("g", 1, std::slice::from_ref(&member));
        harness.commit(&Commit { generation: 1, member_id: &member, offset: 5, ..Commit::default() });
        let pass_hours = |harness: &mut Harness, generation, count| {
            for _ in 0..count * 3 {
                harness.advance(1_200_000);
                assert_eq!(harness.heartbeat("g", generation, &member), ErrorCode::None);
            }
        };
        let rejoin = |harness: &mut Harness, generation| {
            harness.send_join(&Join { member_id: &member, protocols: &[("range", TO_T1)], ..join.clone() });
            harness.settle("g", generation, std::slice::from_ref(&member));
        };
        pass_hours(&mut harness, 1, 8 * 24);
        rejoin(&mut harness, 2);
        if fails_over {
            harness.fail_over();
        }
        pass_hours(&mut harness, 2, 6 * 24);
        rejoin(&mut harness, 3);
        pass_hours(&mut harness, 3, 23);
        assert_eq!(harness.fetched("g", "t0", 0), 5);
        pass_hours(&mut harness, 3, 2);
        assert_eq!(harness.fetched("g", "t0", 0), -1);
    }
}

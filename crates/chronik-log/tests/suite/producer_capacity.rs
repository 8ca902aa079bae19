//! When producers expire, and who may add one at a limit.

use crate::common::*;
use bytes::BytesMut;
use chronik_disk::Crash;
use chronik_log::{AppendOrigin, Log, LogConfig, PendingBatch, ProducerUser};
use chronik_protocol::records::BatchOptions;
use chronik_types::{LeaderEpoch, ProducerEpoch, ProducerId};

const HOUR_MS: u64 = 3_600_000;
const OLD_MS: i64 = BASE_MS - 3 * 86_400_000;

fn node() -> Node {
    Node::new(LogConfig { retention_ms: None, message_timestamp_after_max_ms: None, ..LogConfig::default() })
}

fn first_batch(producer: i64, timestamp: i64) -> BytesMut {
    let (producer_id, producer_epoch) = (ProducerId(producer), ProducerEpoch(0));
    let options = BatchOptions { producer_id, producer_epoch, base_sequence: 0, ..BatchOptions::default() };
    batch_with(options, timestamp, &[b"v"])
}

fn copy(log: &Log, offset: i64, timestamp: i64) {
    log.append_as_follower(now_at(0), copied(first_batch(offset, timestamp), offset, 0), LeaderEpoch(0))
        .unwrap();
}

fn producers_after(node: &Node, hours: u64) -> Vec<i64> {
    node.manager.maintain(now_at(hours * HOUR_MS));
    node.log().active_producers().iter().map(|it| it.producer_id.get()).collect()
}

#[test]
fn a_producer_expires_a_day_after_its_append_whatever_its_timestamp() {
    for timestamp in [OLD_MS, BASE_MS, BASE_MS + 30 * 86_400_000] {
        for (is_follower, restart) in [(false, 0), (true, 0), (false, 1), (true, 2)] {
            let mut node = node();
            if is_follower {
                copy(&node.log(), 0, timestamp);
            } else {
                append(&node.log(), first_batch(0, timestamp)).unwrap();
            }
            if restart == 2 {
                // This writes a checkpoint. Without one, recovery reads the batch.
                node.manager.maintain(now_at(HOUR_MS));
            }
            if 0 < restart {
                node = node.restart(Crash::Process, "boot-1");
            }
            let case = (timestamp, is_follower, restart);
            assert_eq!([1, 23].map(|hours| producers_after(&node, hours)), [[0], [0]], "{case:?}");
            assert_eq!(node.log().active_producers()[0].last_timestamp.get(), timestamp, "{case:?}");
            assert!(append(&node.log(), first_batch(0, timestamp)).unwrap().is_duplicate, "{case:?}");
            assert!(producers_after(&node, if restart == 1 { 25 } else { 24 }).is_empty(), "{case:?}");
        }
    }
}

#[test]
fn a_copied_history_keeps_only_its_latest_producers_near_a_limit() {
    for (limit, expected) in [(1_000, 0..300), (400, 199..300)] {
        let node = node();
        node.manager.producer_limits()[1].set_max(limit);
        for offset in 0..300 {
            copy(&node.log(), offset, if offset == 299 { BASE_MS } else { OLD_MS });
        }
        assert_eq!(producers_after(&node, 1), expected.collect::<Vec<_>>());
    }
}

/// The leader has expired producer 0, so compaction may have removed its later batches.
#[test]
fn an_old_producer_before_a_compaction_gap_is_not_kept() {
    let node = node();
    for (offset, timestamp) in [(0, OLD_MS), (1, BASE_MS), (9, OLD_MS)] {
        copy(&node.log(), offset, timestamp);
    }
    assert_eq!(producers_after(&node, 1), [1, 9]);
}

/// Tries 200 new producers, and returns how many are accepted.
fn leak(log: &Log, user: &str) -> usize {
    let is_accepted = |_: &i32| {
        let batch = first_batch(log.log_end_offset().get(), BASE_MS);
        let pending = PendingBatch {
            user: ProducerUser::named(user),
            ..PendingBatch::new(batch, AppendOrigin::Client)
        };
        log.append_many(now_at(0), vec![pending], LeaderEpoch(0))[0].is_ok()
    };
    (0..200).filter(is_accepted).count()
}

#[test]
fn other_topics_and_users_share_the_reserve_of_the_node() {
    let node = node();
    let [_, limit] = node.manager.producer_limits();
    limit.set_max(128);
    let (leaking, other) = (node.logs("leaking", 2), node.log());
    for day in 1..=2 {
        let attempts =
            [(&leaking[0], "a"), (&leaking[1], "a"), (&other, "a"), (&leaking[0], "b"), (&other, "b")];
        assert_eq!(attempts.map(|(log, user)| leak(log, user)), [128, 0, 16, 8, 4]);
        let many: usize = (0..20).map(|user| leak(&other, &user.to_string())).sum();
        assert_eq!((many, limit.used()), (4, 160));
        node.manager.maintain(now_at(day * 25 * HOUR_MS));
        assert_eq!(limit.used(), 0);
    }
}

#[test]
fn other_users_share_the_reserve_of_a_partition() {
    let node = node();
    node.manager.producer_limits()[0].set_max(128);
    assert_eq!(["a", "b", "a", "c"].map(|user| leak(&node.log(), user)), [128, 16, 0, 8]);
}

#[test]
fn replicated_producers_far_beyond_the_limit_leave_the_reserve_to_other_topics() {
    let node = node();
    node.manager.producer_limits()[1].set_max(128);
    let followed = node.logs("leaking", 1);
    (0..500).for_each(|offset| copy(&followed[0], offset, BASE_MS));
    assert_eq!(leak(&node.log(), "a"), 16);
}

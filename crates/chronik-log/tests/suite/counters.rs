//! Offsets at their limits, and the producers of an old log. See `docs/contributing/counters.md`.

use crate::common::*;
use chronik_disk::Crash;
use chronik_log::{AppendError, AppendOrigin, LogConfig, PendingBatch};
use chronik_types::{ErrorCode, LeaderEpoch, Offset};

fn offsets(node: &Node, from: i64) -> Vec<i64> {
    all_records(&node.log(), from, 1_000).into_iter().map(|(offset, _)| offset).collect()
}

/// Appends three batches of two records with one write, and returns their offsets or errors.
fn append_three_from(node: &Node, start: i64) -> Vec<Result<i64, String>> {
    let log = node.log();
    log.truncate_fully_and_start_at(now_at(0), Offset(start)).unwrap();
    let pending = |at| PendingBatch::new(idempotent(at, 0, 0, &[b"a", b"b"]), AppendOrigin::Client);
    let results = log.append_many(now_at(0), (0..3).map(pending).collect(), LeaderEpoch(0));
    results.into_iter().map(|it| it.map(|it| it.first_offset.get()).map_err(|it| it.to_string())).collect()
}

#[test]
fn offsets_cross_31_and_32_bits_within_one_write() {
    for start in [(1 << 31) - 3, (1 << 32) - 3] {
        let node = Node::new(LogConfig::default());
        assert_eq!(append_three_from(&node, start), [Ok(start), Ok(start + 2), Ok(start + 4)]);
        let node = node.restart(Crash::Process, "boot-1");
        assert_eq!(offsets(&node, start), (start..start + 6).collect::<Vec<_>>());
    }
}

/// A link's source decides where a mirror's offsets start.
#[test]
fn a_batch_beyond_the_last_offset_is_refused_and_the_earlier_ones_stay_readable() {
    let (node, start) = (Node::new(LogConfig::default()), i64::MAX - 5);
    let refused = Err("the log has reached the maximum offset".to_owned());
    assert_eq!(append_three_from(&node, start), [Ok(start), Ok(start + 2), refused]);
    let last = [i64::MAX - 1, i64::MAX].map(|offset| copied(batch(BASE_MS, &[b"v"]), offset, 0));
    let appended = node.log().append_as_follower(now_at(0), last.concat().into(), LeaderEpoch(0));
    assert!(matches!(appended, Err(AppendError::OffsetsExhausted)), "{appended:?}");
    let node = node.restart(Crash::Process, "boot-1");
    assert_eq!(offsets(&node, start), (start..i64::MAX).collect::<Vec<_>>());
}

#[test]
fn a_segment_rolls_within_one_write_before_a_relative_offset_overflows() {
    let node = Node::new(LogConfig { index_interval_bytes: 1, ..LogConfig::default() });
    let last = i64::from(i32::MAX);
    let all = [0, last - 1, last, last + 1, last + 2];
    let batches = all.map(|offset| copied(batch(BASE_MS, &[b"v"]), offset, 0));
    node.log().append_as_follower(now_at(0), batches.concat().into(), LeaderEpoch(0)).unwrap();
    assert_eq!(bases(&node.disk), [0, last + 1]);
    let node = node.restart(Crash::Process, "boot-1");
    assert_eq!((offsets(&node, 0), offsets(&node, last)), (all.to_vec(), all[2..].to_vec()));
}

/// ADR 14: the log cannot tell this producer from a new one whose first batch waits at the previous leader.
#[test]
fn after_an_election_an_expired_producer_waits_for_a_minute_and_then_continues() {
    const ELECTED_MS: u64 = 25 * 3_600_000;
    let node = Node::new(LogConfig { retention_ms: None, ..LogConfig::default() });
    let log = node.log();
    append(&log, idempotent(1, 0, 0, &[b"v"])).unwrap();
    node.manager.maintain(now_at(ELECTED_MS));
    log.record_election(now_at(ELECTED_MS));
    let append_after = |ms| {
        let next = idempotent(1, 0, 1, &[b"v"]);
        let appended = log.append(now_at(ELECTED_MS + ms), next, AppendOrigin::Client, LeaderEpoch(1));
        appended.map(|appended| appended.first_offset).map_err(|error| error.error_code())
    };
    assert_eq!([0, 59_999].map(append_after), [Err(ErrorCode::LeaderNotAvailable); 2]);
    assert_eq!(append_after(60_000), Ok(Offset(1)));
}

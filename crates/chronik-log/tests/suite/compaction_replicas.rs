//! Expired tombstones and transaction markers stay until every replica has compacted past them.

use std::sync::Arc;

use crate::common::compaction::*;
use crate::common::*;
use chronik_disk::Crash;
use chronik_log::{
    Cleaner, CleanerWorker, CleanupPolicy, CompactedOffsetDone, Log, LogConfig, OtherReplicas,
};
use chronik_protocol::records::{BatchHeader, BatchOptions};
use chronik_types::{LeaderEpoch, Offset, ProducerEpoch};
use parking_lot::Mutex;

/// The other replicas' lowest compacted offset. With `None` the queries wait in the list.
struct Others(Mutex<Option<i64>>, Mutex<Vec<CompactedOffsetDone>>);

impl OtherReplicas for Others {
    fn query_compacted_offset(self: Arc<Self>, _log: &Log, done: CompactedOffsetDone) {
        match *self.0.lock() {
            Some(offset) => done(Offset(offset)),
            None => self.1.lock().push(done),
        }
    }
}

struct Replica {
    node: Node,
    others: Arc<Others>,
    worker: CleanerWorker,
    now_ms: u64,
}

impl Replica {
    fn new(others: Option<i64>) -> Self {
        let node = file_backed(LogConfig {
            segment_bytes: 2_000,
            cleanup_policy: CleanupPolicy::COMPACT,
            min_cleanable_dirty_ratio: 0.0,
            delete_retention_ms: 1_000,
            retention_ms: None,
            ..LogConfig::default()
        });
        let others = Arc::new(Others(Mutex::new(others), Mutex::default()));
        let replicas = Arc::clone(&others) as Arc<dyn OtherReplicas>;
        let cleaner = Cleaner::with_replicas(Arc::clone(&node.manager), small_steps(), replicas);
        Self { node, others, worker: cleaner.worker(), now_ms: 0 }
    }

    /// Runs the cleaner for a minute.
    fn run(&mut self) {
        let end_ms = self.now_ms + 60_000;
        while self.now_ms < end_ms {
            self.now_ms = self.worker.step(now_at(self.now_ms)).0;
        }
    }

    /// Makes the log dirty and cleans it often enough for everything to expire.
    fn run_passes(&mut self) {
        for _ in 0..4 {
            roll_segment(&self.node.log());
            self.run();
        }
    }

    fn offsets(&self) -> Vec<i64> {
        let records = all_consumed(&self.node.log(), 4_000).into_iter();
        records
            .filter(|(_, record)| record.key.as_deref() != Some(b"filler"))
            .map(|(offset, _)| offset)
            .collect()
    }
}

/// Leaves a tombstone at offset 1, an abort marker at 3, and at 5 the commit marker of a transaction that is
/// overwritten at 6.
fn write_history(log: &Log) {
    append_keyed(log, None, &["deleted"], Some("value"));
    append_keyed(log, None, &["deleted"], None);
    append_keyed(log, Some(7), &["k"], Some("aborted"));
    append_marker(log, 7, false);
    append_keyed(log, Some(8), &["k"], Some("committed"));
    append_marker(log, 8, true);
    append_keyed(log, None, &["k"], Some("last"));
}

#[test]
fn a_transaction_stays_ended_if_its_marker_is_removed_before_the_next_checkpoint() {
    let mut replica = Replica::new(Some(i64::MAX));
    let log = replica.node.log();
    append_keyed(&log, Some(7), &["k"], Some("aborted"));
    for ms in [0, 120_000] {
        replica.now_ms = ms;
        replica.node.manager.maintain(now_at(ms));
    }
    // The coordinator fences the producer, so none of its batches has to stay.
    let fenced = BatchOptions { producer_epoch: ProducerEpoch(1), ..transactional(7) };
    append_committed(&log, control_batch(fenced, BASE_MS, false));
    append_keyed(&log, Some(8), &["k"], Some("committed"));
    append_marker(&log, 8, true);
    for key in ["a", "b", "c", "d"] {
        append_keyed(&log, None, &[key], Some(&"x".repeat(1_900)));
        replica.run();
    }
    assert_eq!(replica.offsets(), [2, 3, 4, 5, 6, 7]);
    append_keyed(&log, Some(9), &["k"], Some("open"));
    let node = restart(replica.node, Crash::Process, "boot-1");
    let open = node.log().open_transactions();
    assert_eq!(open.iter().map(|it| it.producer_id.get()).collect::<Vec<_>>(), [9]);
}

#[test]
fn tombstones_and_markers_are_retained_for_a_lagging_replica_and_removed_without_new_writes() {
    for others in [Some(1), None] {
        let mut replica = Replica::new(others);
        write_history(&replica.node.log());
        // A producer's last batches stay until it expires.
        replica.now_ms = 200_000_000;
        replica.node.manager.maintain(now_at(replica.now_ms));
        replica.run_passes();
        assert_eq!(replica.offsets(), [1, 3, 5, 6], "older values are still compacted");
        let pass_count = replica.node.manager.stats().clean_count;
        replica.run();
        assert_eq!(replica.node.manager.stats().clean_count, pass_count, "waiting costs no passes");
        for (offset, left, retaining_count) in [(3, vec![3, 5, 6], 1), (4, vec![5, 6], 1), (6, vec![6], 0)] {
            *replica.others.0.lock() = Some(offset);
            replica.run();
            assert_eq!(
                (replica.offsets(), replica.node.manager.stats().retaining_count),
                (left, retaining_count)
            );
        }
    }
}

#[test]
fn a_replica_that_is_added_later_holds_back_removal_again() {
    let mut replica = Replica::new(Some(i64::MAX));
    write_history(&replica.node.log());
    roll_segment(&replica.node.log());
    replica.run();
    *replica.others.0.lock() = Some(0);
    replica.run_passes();
    assert!(replica.offsets().contains(&1));
}

#[test]
fn a_response_that_is_too_late_for_one_pass_counts_for_the_next() {
    let mut replica = Replica::new(None);
    write_history(&replica.node.log());
    replica.run_passes();
    assert!(replica.offsets().contains(&1));
    for done in std::mem::take(&mut *replica.others.1.lock()) {
        done(Offset(i64::MAX));
    }
    replica.run();
    assert!(!replica.offsets().contains(&1));
}

/// A follower fetches the tombstone with the leader's delete horizon, which may have passed.
#[test]
fn an_expired_tombstone_outlives_the_pass_that_removes_its_older_values() {
    let (mut leader, mut follower) = (Replica::new(Some(0)), Replica::new(Some(i64::MAX)));
    write_history(&leader.node.log());
    let value = all_batches(&leader.node.log(), 4_000).swap_remove(0);
    leader.run_passes();
    let log = follower.node.log();
    for batch in [value].into_iter().chain(all_batches(&leader.node.log(), 4_000)) {
        assert!(log.log_end_offset() <= BatchHeader::parse(&batch).unwrap().base_offset);
        log.append_as_follower(now_at(0), batch.into(), LeaderEpoch(0)).unwrap();
    }
    log.set_high_watermark(log.log_end_offset());
    follower.now_ms = leader.now_ms;
    while log.cleaned_up_to().is_none() {
        follower.worker.step(now_at(follower.now_ms));
    }
    assert_eq!(follower.offsets().first(), Some(&1));
    follower.run();
    assert_eq!(follower.offsets().first(), Some(&3));
}

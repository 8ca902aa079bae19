//! A disk operation delays only the requests that need it (ADR 84). The simulated disk caches nothing, so every quiet
//! log is cold.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use chronik_log::{SyncClass, SyncExecutor, SyncJob};
use chronik_metadata::DeleteTopic;
use chronik_protocol::messages::ProduceResponse;
use chronik_types::{ErrorCode, Offset};
use parking_lot::Mutex;

use super::disk_syncs::{base_offset, produce};
use super::followers::replicate_first_record;
use super::groups::{commit, committed, coordinating, heartbeat, one_member};
use super::leadership::{self, apply, elect_leader, three_brokers};
use super::reassignment::{reassign, remove_local_replica};
use super::{Fixture, code, take_response, without_deadlock};
use crate::node::Task;

const QUIET_MS: u64 = 1_000;

/// Disk threads whose jobs run when a test says so. Syncs stay with the fixture.
#[derive(Default)]
pub(super) struct DiskThreads {
    jobs: Mutex<Vec<SyncJob>>,
    forbids_appends: AtomicBool,
    is_stopped: AtomicBool,
}

impl SyncExecutor for DiskThreads {
    fn execute(&self, class: SyncClass, _: &Arc<str>, job: SyncJob) -> bool {
        let is_taken = matches!(class, SyncClass::Request { .. } | SyncClass::Task)
            && !self.is_stopped.load(Ordering::Relaxed);
        self.jobs.lock().extend(is_taken.then_some(job));
        is_taken
    }

    fn may_caller_append(&self) -> bool {
        !self.forbids_appends.load(Ordering::Relaxed)
    }
}

impl DiskThreads {
    /// Lets all logs become cold, and then takes the fixture's jobs.
    pub(super) fn after_a_pause(fixture: &Fixture) -> Arc<Self> {
        fixture.advance(QUIET_MS);
        let threads = Arc::<Self>::default();
        fixture.threads.divert_disk_jobs(Arc::clone(&threads) as Arc<dyn SyncExecutor>);
        threads
    }

    /// Runs the queued jobs, and returns their number.
    pub(super) fn run(&self) -> usize {
        let jobs = std::mem::take(&mut *self.jobs.lock());
        jobs.into_iter().fold(0, |count, job| {
            job();
            count + 1
        })
    }
}

/// A broker whose topic `a` has one record in each of its cold partitions.
fn with_cold_topic(partition_count: i32) -> (Fixture, Arc<DiskThreads>) {
    let fixture = Fixture::new();
    fixture.create_topic("a", partition_count, &[]);
    for index in 0..partition_count {
        base_offset(&produce(&fixture, "a", index));
    }
    let threads = DiskThreads::after_a_pause(&fixture);
    (fixture, threads)
}

#[test]
fn each_cold_log_gets_one_job_which_keeps_the_order_and_leaves_it_warm() {
    let (fixture, threads) = with_cold_topic(20);
    let pending: Vec<_> = (0..40).map(|number| produce(&fixture, "a", number / 2)).collect();
    assert!(pending.iter().all(|it| it.lock().is_none()));
    assert_eq!(threads.run(), 20);
    assert_eq!(pending.iter().map(base_offset).collect::<Vec<_>>(), [1, 2].repeat(20));
    assert_eq!(base_offset(&produce(&fixture, "a", 0)), 3);
}

#[test]
fn a_thread_that_must_not_block_appends_only_after_the_disk_threads_have_stopped() {
    let (fixture, threads) = with_cold_topic(1);
    threads.forbids_appends.store(true, Ordering::Relaxed);
    for offset in [1, 2] {
        let pending = produce(&fixture, "a", 0);
        assert_eq!((threads.run(), base_offset(&pending)), (1, offset));
    }
    threads.is_stopped.store(true, Ordering::Relaxed);
    assert_eq!(base_offset(&produce(&fixture, "a", 0)), 3);
}

#[test]
fn an_offloaded_batch_is_rejected_without_the_disk_if_its_leader_is_deposed() {
    let fixture = three_brokers();
    let _first = leadership::produce(&fixture, 9);
    let threads = DiskThreads::after_a_pause(&fixture);
    let pending = leadership::produce(&fixture, 9);
    elect_leader(&fixture, 2);
    let response: ProduceResponse = take_response(&pending, 9);
    assert_ne!(code(response.responses[0].partition_responses[0].error_code), ErrorCode::None);
    assert_eq!((threads.run(), fixture.partition("shared", 0).log().log_end_offset()), (1, Offset(1)));
}

#[test]
fn a_blocked_offset_commit_delays_no_heartbeat_and_no_timer() {
    without_deadlock(|| {
        let fixture = coordinating();
        let member = one_member(&fixture);
        let write = fixture.disk.block_next_write();
        thread::scope(|scope| {
            // Its timer expires during the write.
            scope.spawn(|| assert_ne!(commit(&fixture, "g", Some(&member), 7), ErrorCode::None));
            write.wait_until_started();
            for _ in 0..3 {
                fixture.advance(5_000);
                assert_eq!(heartbeat(&fixture, &member), ErrorCode::None);
            }
            write.release();
        });
        assert_eq!(committed(&fixture, &["g"]), [7]);
    });
}

#[test]
fn a_blocked_deletion_delays_only_the_next_logs_with_its_names() {
    without_deadlock(|| {
        let (fixture, threads) = with_cold_topic(2);
        apply(&fixture, vec![DeleteTopic::new(fixture.image().topic("a").unwrap().id).into()]);
        let write = fixture.disk.block_next_write();
        thread::scope(|scope| {
            scope.spawn(|| threads.run());
            write.wait_until_started();
            fixture.create_topic("a", 3, &[]);
            let open = |index| fixture.broker.partitions.partition_by_name("a", index).err();
            let retry = Some(ErrorCode::NotLeaderOrFollower);
            assert_eq!([0, 1, 2].map(open), [retry, retry, None]);
            write.release();
        });
        assert_eq!(base_offset(&produce(&fixture, "a", 0)), 0);
    });
}

#[test]
fn a_replica_that_returns_during_its_deletion_is_followed_only_afterwards() {
    let fixture = three_brokers();
    fixture.broker.partitions.clean_up_stray_logs();
    elect_leader(&fixture, 2);
    replicate_first_record(&fixture, "deleted");
    let partition = fixture.partition("shared", 0);
    let is_followed =
        || fixture.broker.fetchers.fetched_leader((partition.topic_id, partition.index)).is_some();
    let threads = DiskThreads::after_a_pause(&fixture);
    remove_local_replica(&fixture);
    let write = fixture.disk.block_next_write();
    thread::scope(|scope| {
        scope.spawn(|| threads.run());
        write.wait_until_started();
        scope.spawn(|| reassign(&fixture, &[2, 3, 1]));
        // Only a thread that does not wait could make progress in this time.
        thread::park_timeout(std::time::Duration::from_millis(200));
        assert!(!is_followed());
        write.release();
    });
    fixture.run(Task::Apply);
    assert!(is_followed());
    assert_eq!(fixture.partition("shared", 0).log().log_end_offset(), Offset::ZERO);
}

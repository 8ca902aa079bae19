//! The append queue, with two producers, disk threads, a handover and a role change.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_replication::{Phase, Role, RoleView};
use chronik_types::LeaderEpoch;
use shuttle::rand::{Rng as _, thread_rng};
use shuttle::sync::atomic::AtomicU64;
use shuttle::thread::{self, JoinHandle};

use crate::append_queue::{AppendQueue, Host, Jobs};
use crate::sync::Mutex;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    /// The holder of the append lock takes its second look at the queue before it releases the lock.
    DrainBeforeUnlock,
    DrainBeforeResume,
    /// A handover takes an empty queue for the end of the writes.
    IgnoreWriteInProgress,
}

/// A producer, and the number of its batch.
type Batch = (u8, u8);

struct Partition {
    queue: AppendQueue<Batch>,
    role: AtomicU64,
    log: Mutex<Vec<Batch>>,
    completed: Mutex<Vec<Batch>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl Host for Arc<Partition> {
    type Job = Batch;
    type Written = Jobs<Batch>;

    fn role(&self) -> RoleView {
        RoleView::from_bits(self.role.load(Ordering::SeqCst))
    }

    fn must_delegate(&self, may_wait: bool) -> bool {
        !may_wait && thread_rng().gen_ratio(1, 3)
    }

    fn delegate(&self) -> bool {
        let has_threads = thread_rng().gen_ratio(3, 4);
        if has_threads {
            self.spawn(|it| _ = it.queue.run_delegated(it));
        }
        has_threads
    }

    fn write(&self, role: RoleView, jobs: Jobs<Batch>) -> Jobs<Batch> {
        assert_eq!(role.epoch, self.role().epoch, "the role has changed during a write");
        self.log.lock().extend(jobs.iter().filter(|_| role.is_leading()));
        jobs
    }

    fn settle(&self, jobs: Jobs<Batch>) {
        self.completed.lock().extend(jobs);
    }
}

impl Partition {
    fn spawn(self: &Arc<Self>, run: impl FnOnce(&Arc<Self>) + Send + 'static) {
        let partition = Arc::clone(self);
        let thread = thread::spawn(move || run(&partition));
        self.threads.lock().push(thread);
    }

    fn change(&self, change: impl Fn(RoleView) -> RoleView) {
        let change = |bits| Some(change(RoleView::from_bits(bits)).to_bits());
        assert!(self.role.fetch_update(Ordering::SeqCst, Ordering::SeqCst, change).is_ok());
    }

    fn produce(self: &Arc<Self>, producer: u8) {
        for number in 0..2 {
            self.queue.backlog.lock().jobs.push((producer, number));
            self.queue.drain(self);
        }
    }

    fn hand_over(self: &Arc<Self>, bug: Option<Bug>) {
        self.change(|role| RoleView { is_paused: true, ..role });
        let backlog = self.queue.backlog.lock();
        let is_idle = if bug == Some(Bug::IgnoreWriteInProgress) {
            backlog.jobs.is_empty()
        } else {
            !backlog.is_writing
        };
        drop(backlog);
        let end = self.log.lock().len();
        thread::yield_now();
        assert!(!is_idle || self.log.lock().len() == end, "a paused log has grown");
        if bug == Some(Bug::DrainBeforeResume) {
            self.queue.drain(self);
        }
        self.change(|role| RoleView { is_paused: false, ..role });
        if bug != Some(Bug::DrainBeforeResume) {
            self.queue.drain(self);
        }
    }

    fn change_role(self: &Arc<Self>, bug: Option<Bug>) {
        if thread_rng().gen_ratio(1, 3) {
            // A resignation or a removal does not wait for the lock.
            self.change(|role| RoleView { phase: Phase::Idle, ..role });
        }
        let appending = self.queue.appending.lock();
        let phase = if thread_rng().gen_ratio(1, 2) { Phase::Idle } else { LEADING };
        self.change(|role| RoleView { epoch: LeaderEpoch(1), phase, ..role });
        let held = (bug == Some(Bug::DrainBeforeUnlock)).then_some(appending);
        self.queue.drain(self);
        drop(held);
    }
}

const LEADING: Phase = Phase::Leading { is_mirror: false };

fn scenario(bug: Option<Bug>) {
    let role = RoleView { epoch: LeaderEpoch(0), phase: LEADING, ..Role::default().view() };
    let partition = Arc::new(Partition {
        queue: AppendQueue::default(),
        role: AtomicU64::new(role.to_bits()),
        log: Mutex::default(),
        completed: Mutex::default(),
        threads: Mutex::default(),
    });
    for producer in 0..2 {
        partition.spawn(move |it| it.produce(producer));
    }
    partition.spawn(move |it| it.hand_over(bug));
    partition.spawn(move |it| it.change_role(bug));
    let next_thread = || partition.threads.lock().pop();
    while let Some(thread) = next_thread() {
        assert!(thread.join().is_ok());
    }
    let mut completed = partition.completed.lock().clone();
    completed.sort_unstable();
    assert_eq!(completed, [(0, 0), (0, 1), (1, 0), (1, 1)], "each batch completes once");
    let log = partition.log.lock().clone();
    for producer in 0..2 {
        assert!(log.iter().filter(|it| it.0 == producer).is_sorted(), "{log:?}");
    }
    let backlog = partition.queue.backlog.lock();
    assert!(!backlog.is_writing && !backlog.is_delegated);
}

#[test]
fn each_batch_completes_once_and_in_order() {
    crate::search(scenario, &[Bug::DrainBeforeUnlock, Bug::DrainBeforeResume, Bug::IgnoreWriteInProgress]);
}

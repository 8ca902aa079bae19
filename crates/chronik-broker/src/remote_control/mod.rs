//! The cluster-wide side of remote storage: the claim on the bucket, checkpoints, cleanup, restore and flushes.
//!
//! Every node runs the tasks of `admission`, `verification` and `flush`. The controller also runs `claim`, which leads to the
//! others. All are futures on the executor of [`Remote`], and `chronik-remote` has their algorithms.

mod admission;
mod checkpoints;
mod claim;
mod cleanup;
mod flush;
mod reclaim;
mod restore;
mod restore_request;
mod retention_settings;
mod rollback;
mod silence;
mod verification;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chronik_metadata::{Command, MetadataImage, REMOTE_FORMAT, RemoteState, SetRemoteState};
use chronik_remote::Store;
use chronik_remote::evidence::Examiner;
use chronik_types::{LogIndex, MonotonicMs, Now, Term};
use futures_channel::oneshot;
use futures_util::future::{join4, select};
use parking_lot::Mutex;

use crate::cluster::Cluster;
use crate::partitions::Partitions;
use crate::remote::Remote;

use admission::Admission;

/// How often a task checks a condition that no change of the metadata announces.
const POLL_MS: u64 = 20;
/// The longest delay before failed work is repeated.
const RETRY_MS_MAX: u64 = 2_000;
/// The maximum number of partitions in one proposal.
const COMMANDS_MAX: usize = 2_000;

/// The tasks that wait for a change of the metadata.
#[derive(Default)]
struct Waiters {
    /// The applied index, and the term in which this node is the controller, at the last run.
    seen: (LogIndex, Option<Term>),
    /// Each task has at most one entry. Dropping the sender wakes it.
    deadlines: Vec<(MonotonicMs, oneshot::Sender<()>)>,
}

/// Runs this node's part in the cluster's use of a bucket.
pub(crate) struct RemoteControl {
    cluster: Arc<Cluster>,
    partitions: Arc<Partitions>,
    remote: Arc<Remote>,
    is_started: AtomicBool,
    waiters: Mutex<Waiters>,
    admission: Mutex<Admission>,
    examiner: futures_util::lock::Mutex<Examiner>,
    /// The term for whose checkpoints this node has committed a token.
    writer_term: Mutex<Option<Term>>,
    /// Whether the metadata has had another data directory for this node since it started.
    has_new_directory: AtomicBool,
}

impl RemoteControl {
    pub(crate) fn new(partitions: &Arc<Partitions>, remote: &Arc<Remote>) -> Arc<Self> {
        Arc::new(Self {
            cluster: Arc::clone(&partitions.cluster),
            partitions: Arc::clone(partitions),
            remote: Arc::clone(remote),
            is_started: AtomicBool::new(false),
            waiters: Mutex::default(),
            admission: Mutex::default(),
            examiner: futures_util::lock::Mutex::default(),
            writer_term: Mutex::default(),
            has_new_directory: AtomicBool::new(false),
        })
    }

    /// Runs all due work of remote storage, and returns when to run it again.
    pub(crate) fn run(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        let image = self.image();
        if !self.is_started.load(Ordering::Acquire) {
            if !self.remote.is_in_use(&image) {
                return None;
            }
            self.is_started.store(true, Ordering::Release);
            self.remote.executor.spawn(Arc::clone(self).support_restores());
            self.remote.executor.spawn(Arc::clone(self).run_node());
            self.remote.executor.spawn(Arc::clone(self).run_controller());
        }
        let seen = (image.applied_index(), self.controller_term());
        let mut waiters = self.waiters.lock();
        let has_changed = std::mem::replace(&mut waiters.seen, seen) != seen;
        waiters.deadlines.retain(|(at, sender)| !has_changed && now.monotonic < *at && !sender.is_canceled());
        drop(waiters);
        let next = self.remote.run(now);
        let waiters = self.waiters.lock();
        waiters.deadlines.iter().map(|(at, _)| *at).chain(next).min()
    }

    async fn run_node(self: Arc<Self>) {
        // Until then, the image may lack entries that were committed before this node started.
        while self.partitions.logs.are_deletions_paused() {
            self.wait_for_change(POLL_MS).await;
        }
        self.admit().await;
        if self.is_admitted() {
            self.wait_until(|image| image.cluster_identity().is_some()).await;
            join4(
                self.report_bucket(),
                self.watch_bucket(),
                self.join_flushes(),
                self.remote.audit_in_turn(),
            )
            .await;
        }
    }

    async fn run_controller(self: Arc<Self>) {
        loop {
            self.wait_until(|image| {
                self.controller_term().is_some() && REMOTE_FORMAT <= image.format_version()
            })
            .await;
            let Some(term) = self.controller_term() else { continue };
            self.run_while(|_| self.controller_term() == Some(term), self.lead(term)).await;
        }
    }

    fn image(&self) -> Arc<MetadataImage> {
        self.cluster.metadata.image()
    }

    /// The term in which this node is the controller, once it has applied all entries of earlier terms.
    fn controller_term(&self) -> Option<Term> {
        let quorum = self.cluster.metadata.quorum();
        (quorum.is_leader && quorum.term <= self.image().applied_term()).then_some(quorum.term)
    }

    fn interval_ms(&self) -> u64 {
        self.cluster.config.remote_log_manager_task_interval_ms
    }

    /// Completes when the metadata or the controller changes, and at the latest after a delay.
    async fn wait_for_change(&self, delay_ms: u64) {
        let (sender, receiver) = oneshot::channel();
        self.waiters.lock().deadlines.push((self.remote.now().monotonic.plus_ms(delay_ms), sender));
        let _woken = receiver.await;
    }

    /// Makes the tasks check their conditions, after a change outside the metadata.
    fn wake_waiters(&self) {
        self.waiters.lock().deadlines.clear();
    }

    async fn wait_until(&self, condition: impl Fn(&MetadataImage) -> bool) {
        while !condition(&self.image()) {
            self.wait_for_change(RETRY_MS_MAX).await;
        }
    }

    /// Waits for a condition, at most until a deadline. Returns whether it holds.
    async fn wait_until_or(&self, deadline: MonotonicMs, condition: impl Fn(&MetadataImage) -> bool) -> bool {
        while !condition(&self.image()) {
            match deadline.since_ms(self.remote.now().monotonic) {
                0 => return false,
                left_ms => self.wait_for_change(left_ms).await,
            }
        }
        true
    }

    /// Runs `work`, and cancels it once a condition no longer holds.
    async fn run_while(&self, condition: impl Fn(&MetadataImage) -> bool, work: impl Future<Output = ()>) {
        select(pin!(self.wait_until(|image| !condition(image))), Box::pin(work)).await;
    }

    /// The delay before failed work is repeated.
    fn retry_ms(&self) -> u64 {
        self.interval_ms().min(RETRY_MS_MAX)
    }

    async fn pause(&self) {
        self.cluster.sleep_ms(self.retry_ms()).await;
    }

    /// A store that reports each failed read of `work`, and repeats only that read.
    fn retrying(&self, store: &Store, work: &'static str) -> Store {
        let (remote, delay_ms) = (Arc::clone(&self.remote), self.retry_ms());
        store.retrying(move |error| {
            let remote = Arc::clone(&remote);
            remote.report_failure(work, error);
            Box::pin(async move { remote.cluster.sleep_ms(delay_ms).await })
        })
    }
}

/// The commands that begin a claim. An earlier one ends first, which removes its heads.
fn replace_claim(image: &MetadataImage, state: RemoteState) -> Vec<Command> {
    let end =
        image.remote_state().map(|old| SetRemoteState { expected_generation: old.generation, state: None });
    end.into_iter()
        .chain([SetRemoteState { expected_generation: 0, state: Some(state) }])
        .map(Into::into)
        .collect()
}

//! The bucket that all nodes share, and its faults.
//!
//! An operation takes effect at one time and is answered at another. Every operation is answered. A write that was sent
//! takes effect even if its process has exited since.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_metadata::MetadataLog as _;
use chronik_remote::{BucketDone, BucketError, BucketErrorKind, MemoryBucket};

use super::BucketPlan;
use super::bucket::{Call, Operation, Output};
use crate::cluster::checkers::Rule;
use crate::cluster::effects::{Incarnation, node_id};
use crate::cluster::event::Event;
use crate::cluster::node::START_MS;
use crate::cluster::tables::version_at;
use crate::cluster::world::World;
use crate::rng::Rng;

/// The longest that a slow operation takes, and that a failed write can be late.
pub(super) const LATE_MS_MAX: u64 = 2_000;
/// How long the bucket works before the outage of a quiet history.
const BEFORE_OUTAGE_MS: u64 = 700;

type CallResult = Result<Output, BucketError>;

/// An event of the bucket.
#[derive(Clone, Copy)]
pub(in crate::cluster) enum BucketEvent {
    /// An operation takes effect.
    Arrival { id: u64 },
    /// A process receives the result of an operation.
    Response { id: u64, incarnation: Incarnation },
    /// An outage begins.
    Outage,
}

/// The state of the bucket.
pub(in crate::cluster) struct SharedBucket {
    rng: Rng,
    pub(super) store: MemoryBucket,
    /// The operations that have not taken effect yet, and whether their senders learn the result.
    pub(super) arriving: BTreeMap<u64, (Incarnation, Operation, bool)>,
    /// The unanswered operations, and their results if they have one.
    pub(super) waiting: BTreeMap<u64, (BucketDone<Output>, Option<CallResult>)>,
    next_id: u64,
    /// The successful writes, if another world checks them.
    pub(super) writes: Option<Vec<Operation>>,
    /// The end of each node's outage.
    down_until_ms: BTreeMap<usize, u64>,
    /// How many downloads of each object were chosen for corruption, by node.
    corruption_counts: BTreeMap<(usize, String), u32>,
}

impl SharedBucket {
    pub(in crate::cluster) fn new(seed: u64) -> Self {
        Self {
            rng: Rng::new(seed ^ 0xb0c4_e700),
            store: MemoryBucket::default(),
            arriving: BTreeMap::new(),
            waiting: BTreeMap::new(),
            next_id: 0,
            writes: None,
            down_until_ms: BTreeMap::new(),
            corruption_counts: BTreeMap::new(),
        }
    }

    /// The objects.
    pub(in crate::cluster) fn store(&self) -> &MemoryBucket {
        &self.store
    }

    /// Ends all outages, and forgets the senders of all operations.
    pub(super) fn disconnect(&mut self) {
        self.down_until_ms.clear();
        self.waiting.clear();
    }

    /// Three corrupt downloads count as a corrupt object, which is a damaged bucket. Other readers may succeed between them.
    fn allows_corruption(&mut self, node: usize, key: &str) -> bool {
        let count = self.corruption_counts.entry((node, key.to_owned())).or_default();
        *count += 1;
        *count < 3
    }

    /// The metadata files of tables have no checksums, so they are only truncated.
    fn corrupt(&mut self, key: &str, bytes: &Bytes) -> Bytes {
        let (position, mut copy) = (self.rng.index(bytes.len()), bytes.to_vec());
        match copy.get_mut(position).filter(|_| self.rng.chance(50) && version_at(key).is_none()) {
            Some(byte) => *byte ^= 1 << self.rng.below(8),
            None => copy.truncate(position),
        }
        copy.into()
    }
}

impl World {
    /// The bucket's current fault rates. A restore runs into faults from its beginning.
    fn bucket_faults(&self) -> Option<BucketPlan> {
        let remote = self.plan.remote.as_ref()?;
        (self.network.is_faulty || remote.origin.is_some() && !self.is_healed).then_some(remote.bucket)
    }

    /// Schedules the first outage.
    pub(in crate::cluster) fn begin_outages(&mut self) {
        let Some(remote) = &self.plan.remote else { return };
        let random = remote.bucket.outage_pause_ms.map(|mean_ms| self.bucket.rng.below(mean_ms * 2));
        if let Some(pause_ms) = if remote.is_quiet { Some(BEFORE_OUTAGE_MS) } else { random } {
            self.at(self.now_ms + pause_ms, Event::Bucket(BucketEvent::Outage));
        }
    }

    fn begin_outage(&mut self) {
        if self.bucket_faults().is_none() {
            return;
        }
        let (is_quiet, rng) = (self.plan.remote.as_ref().is_some_and(|it| it.is_quiet), &mut self.bucket.rng);
        let (one, duration_ms) = (rng.index(self.plan.node_count), 100 + rng.below(2_500));
        let nodes = if is_quiet || rng.chance(50) { 0..self.plan.node_count } else { one..one + 1 };
        let until_ms = if is_quiet { u64::MAX } else { self.now_ms + duration_ms };
        self.trace
            .record(format_args!("{} OUTAGE of the bucket for {nodes:?} until {until_ms}", self.now_ms));
        self.bucket.down_until_ms.extend(nodes.map(|node| (node, until_ms)));
        self.counts.remote.outages += 1;
        if !is_quiet {
            self.begin_outages();
        }
    }

    /// Decides whether and when an operation takes effect, and when it is answered.
    pub(in crate::cluster) fn call_bucket(&mut self, Call { incarnation, mut operation, done }: Call) {
        if let Operation::Delete { .. } = operation
            && let Some(process) = self.process(Some(incarnation))
        {
            let image = process.handle.image();
            self.checkers.deletion_sent(&image);
        }
        self.check_table_operation(incarnation, &operation);
        let is_table_down = self.is_table_down(operation.key());
        let Some(remote) = &self.plan.remote else { return };
        let (faults, delay_ms_max) = (self.bucket_faults(), remote.bucket.delay_ms_max);
        let bucket = &mut self.bucket;
        let until_ms = bucket.down_until_ms.get(&incarnation.node);
        let is_down =
            is_table_down || faults.is_some() && until_ms.is_some_and(|until_ms| self.now_ms < *until_ms);
        let rng = &mut bucket.rng;
        let [there_ms, back_ms] = [(); 2].map(|()| {
            let is_slow =
                faults.is_some_and(|faults| rng.chance(if is_down { 20 } else { faults.slow_percent }));
            1 + rng.below(if is_slow { LATE_MS_MAX / 2 } else { delay_ms_max })
        });
        let fails = is_down || faults.is_some_and(|faults| rng.chance(faults.failed_percent));
        let arrival_ms = match rng.below(3) {
            _ if !fails => Some(there_ms),
            0 if operation.is_write() && !is_down => Some(there_ms),
            1 if operation.is_write() && !is_down => Some(there_ms + back_ms + rng.below(LATE_MS_MAX)),
            _ => None,
        };
        if fails && let Operation::Delete { keys } = &mut operation {
            keys.retain(|_| rng.chance(70));
        }
        if fails {
            let node = node_id(incarnation.node);
            self.trace.record(format_args!(
                "{} node {node}: {operation} fails, and takes effect after {arrival_ms:?} ms",
                self.now_ms
            ));
            self.counts.remote.failures += 1;
        }
        bucket.next_id += 1;
        let id = bucket.next_id;
        bucket.waiting.insert(id, (done, None));
        if let Some(arrival_ms) = arrival_ms {
            bucket.arriving.insert(id, (incarnation, operation, !fails));
            self.at(self.now_ms + arrival_ms, Event::Bucket(BucketEvent::Arrival { id }));
        }
        self.at(self.now_ms + there_ms + back_ms, Event::Bucket(BucketEvent::Response { id, incarnation }));
        if is_down {
            self.block_on_bucket(incarnation.node);
        }
    }

    /// Completes a request to another service, like one to the bucket: not during a pause, and never after an exit.
    pub(in crate::cluster) fn respond_after(
        &mut self,
        delay_ms: u64,
        incarnation: Incarnation,
        done: impl FnOnce() + Send + 'static,
    ) {
        self.bucket.next_id += 1;
        let id = self.bucket.next_id;
        self.bucket.waiting.insert(id, (Box::new(move |_| done()), None));
        self.at(self.now_ms + delay_ms, Event::Bucket(BucketEvent::Response { id, incarnation }));
    }

    pub(in crate::cluster) fn on_bucket_event(&mut self, event: BucketEvent) {
        match event {
            BucketEvent::Arrival { id } => self.perform(id),
            BucketEvent::Response { id, incarnation } => {
                if let Some((done, result)) = self.bucket.waiting.remove(&id)
                    && self.process(Some(incarnation)).is_some()
                {
                    let failure = || BucketError::new(BucketErrorKind::Failed, "the bucket did not respond");
                    done(result.unwrap_or_else(|| Err(failure())));
                }
            }
            BucketEvent::Outage => self.begin_outage(),
        }
    }

    fn perform(&mut self, id: u64) {
        let Some((incarnation, operation, is_answered)) = self.bucket.arriving.remove(&id) else { return };
        // A late write would put an object back into a replaced bucket, and no node can tell that from the right bucket.
        let is_abandoned = !self.bucket.waiting.contains_key(&id);
        if is_abandoned
            && matches!(&operation, Operation::Put { key, .. } if key.ends_with(".data") && self.operator.mistake.has_replaced(key))
        {
            return;
        }
        let operation = self.alter_operation(operation);
        self.trace.record(format_args!("{} node {}: {operation}", self.now_ms, node_id(incarnation.node)));
        let other = self
            .operator
            .mistake
            .other_bucket_of(incarnation)
            .filter(|_| self.bucket.waiting.contains_key(&id));
        if other.is_some() && operation.is_write() {
            self.checkers.report(Rule::Proof, format!("{operation} has reached another bucket"));
        }
        let mut result = operation.clone().perform(other.unwrap_or(&self.bucket.store));
        if let Some(writes) = self.bucket.writes.as_mut().filter(|_| operation.is_write() && result.is_ok()) {
            writes.push(operation.clone());
        }
        if operation.is_write() && result.is_ok() && self.is_wrong_bucket_mounted() {
            self.checkers.table_file_diverged(operation.key());
        }
        let is_late = is_abandoned || self.process(Some(incarnation)).is_none();
        let (faults, counts) = (self.bucket_faults(), &mut self.counts.remote);
        counts.late_writes += u64::from(is_late && operation.is_write());
        match (&operation, &mut result) {
            (Operation::Put { key, .. }, Ok(_)) => {
                counts.puts += 1;
                self.checkers.object_written(&self.bucket.store, key);
                let wall_ms = START_MS.saturating_add_unsigned(self.now_ms);
                self.checkers.table_file_written(&self.bucket.store.objects(), key, incarnation, wall_ms);
            }
            (Operation::Put { key, .. }, Err(_)) => {
                self.checkers.tables.counts.conflicts += u64::from(version_at(key).is_some());
            }
            (Operation::Delete { keys }, _) => {
                counts.deleted += keys.len() as u64;
                self.checkers.objects_deleted(&self.bucket.store, keys);
                self.checkers.table_files_deleted(keys);
            }
            (Operation::Get { key, .. }, Ok(output)) => {
                self.checkers.object_read(&self.bucket.store, key);
                counts.gets += 1;
                let is_chosen = faults.is_some_and(|faults| self.bucket.rng.chance(faults.corrupt_percent));
                if is_chosen && self.bucket.allows_corruption(incarnation.node, key) {
                    self.trace.record(format_args!("{} its response is corrupt", self.now_ms));
                    output.bytes = self.bucket.corrupt(key, &output.bytes);
                    counts.corrupt_reads += 1;
                }
            }
            _ => {}
        }
        if let Some((_, slot)) = self.bucket.waiting.get_mut(&id).filter(|_| is_answered) {
            *slot = Some(result);
        }
    }
}

//! Which batches may open a transaction in a partition (KIP-890).
//!
//! A batch that would open its producer's transaction waits here until the transaction's coordinator has confirmed that the partition
//! belongs to it, or has taken the partition in. The producer's batches that come meanwhile wait behind it, as they would be out of
//! order without it. Say that batches 0 and 1 of a producer come in two requests: the coordinator is asked once, and both are appended
//! in their order.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chronik_coordinator::Producer;
use chronik_disk::DiskState;
use chronik_log::{Admission, AppendOrigin};
use chronik_protocol::records::{BatchAttributes, BatchHeader};
use chronik_types::{
    ErrorCode, LeaderEpoch, MonotonicMs, Now, Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId,
    TopicPartition,
};
use parking_lot::Mutex;

use crate::cluster::Cluster;
use crate::partition::Partition;
use crate::timers::Expire;

/// `add.partitions.to.txn.retry.backoff.ms`: how long to wait before a coordinator is asked again that has not finished the
/// producer's last transaction.
const RETRY_MS: u64 = 20;
/// `add.partitions.to.txn.retry.backoff.max.ms`: for how long it is asked again.
const RETRIES_MS_MAX: u64 = 100;

/// Whoever finds the coordinators of transactions.
pub(crate) trait Coordinators: Send + Sync {
    /// Asks the coordinator of a transaction. `code` is called once, from any thread, before this returns perhaps, and at the latest
    /// when no client would wait any longer.
    fn verify(&self, now: Now, request: VerificationRequest, done: VerificationCallback);
}

/// What a coordinator is asked, as with `AddPartitionsToTxn` from version 4 on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VerificationRequest {
    pub(crate) transactional_id: Arc<str>,
    pub(crate) producer: Producer,
    pub(crate) partitions: Vec<TopicPartition>,
    /// Whether partitions that are not in the transaction are taken in. Else that is an error.
    pub(crate) adds: bool,
}

/// Called with the error code of each partition, in the order of the question: what the coordinator says, or `NETWORK_EXCEPTION` where
/// it cannot be reached.
pub(crate) type VerificationCallback = Box<dyn FnOnce(Now, Vec<ErrorCode>) + Send>;

/// The request that a batch comes with, which says what it may ask for and which errors its client knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// A `Produce` of this version.
    Produce(i16),
    /// A `TxnOffsetCommit` of this version.
    TxnOffsetCommit(i16),
}

impl RequestKind {
    /// Whether the client leaves it to partitions to join its transactions, whose epochs rise then (`transaction.version` 2).
    pub(crate) fn adds(self) -> bool {
        match self {
            Self::Produce(version) => 12 <= version,
            Self::TxnOffsetCommit(version) => 5 <= version,
        }
    }

    /// What the client hears of an answer of the coordinator.
    pub(crate) fn error(self, code: ErrorCode) -> ErrorCode {
        let knows_abortable = match self {
            Self::Produce(version) => 11 <= version,
            Self::TxnOffsetCommit(version) => 4 <= version,
        };
        match (self, code) {
            (_, ErrorCode::ProducerFenced) => ErrorCode::InvalidProducerEpoch,
            (_, ErrorCode::TransactionAbortable) if !knows_abortable => ErrorCode::InvalidTxnState,
            // Tried again, without a look for another leader.
            (
                Self::Produce(_),
                ErrorCode::NetworkException
                | ErrorCode::CoordinatorLoadInProgress
                | ErrorCode::CoordinatorNotAvailable
                | ErrorCode::NotCoordinator,
            ) => ErrorCode::NotEnoughReplicas,
            (Self::Produce(_), ErrorCode::ConcurrentTransactions) if !self.adds() => {
                ErrorCode::NotEnoughReplicas
            }
            (Self::TxnOffsetCommit(_), ErrorCode::NetworkException) => ErrorCode::CoordinatorLoadInProgress,
            (_, code) => code,
        }
    }
}

/// Why a batch may not open its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NotAdmitted {
    /// What the client is told.
    pub(crate) code: ErrorCode,
    /// What the coordinator has said.
    pub(crate) coordinator_error: ErrorCode,
}

/// Appends a batch, or tells its client why not.
pub(crate) type Append = Box<dyn FnOnce(Now, Result<AppendOrigin, NotAdmitted>) + Send>;

/// A batch of a transaction, and where it goes.
pub(crate) struct TransactionalBatch {
    pub(crate) partition: Arc<Partition>,
    pub(crate) header: BatchHeader,
    pub(crate) append: Append,
}

impl TransactionalBatch {
    fn key(&self) -> Key {
        (self.header.producer_id, self.partition.topic_id, self.partition.index)
    }
}

/// The header of a batch with offsets that a coordinator of groups writes for a producer.
pub(crate) fn header_of_offsets(
    now: Now,
    producer_id: ProducerId,
    producer_epoch: ProducerEpoch,
) -> BatchHeader {
    BatchHeader {
        base_offset: Offset::ZERO,
        size_bytes: 0,
        partition_leader_epoch: LeaderEpoch::NONE,
        crc: 0,
        attributes: BatchAttributes(BatchAttributes::TRANSACTIONAL),
        last_offset_delta: 0,
        base_timestamp: now.wall,
        max_timestamp: now.wall,
        producer_id,
        producer_epoch,
        base_sequence: -1,
        record_count: 1,
    }
}

/// What a batch needs to be appended with, if its coordinator has to be asked first.
fn needed(partition: &Partition, header: &BatchHeader, kind: RequestKind) -> Option<Admission> {
    let log = partition.log();
    if log.has_open_transaction(header.producer_id, header.producer_epoch) {
        return None;
    }
    let admission = log.needs_admission(header, partition.leader_epoch())?;
    Some(if kind.adds() { admission.beginning_at_zero() } else { admission })
}

/// A producer in a partition.
type Key = (ProducerId, TopicId, PartitionIndex);

/// A batch that waits for its coordinator, or for one before it that does.
struct Waiting {
    batch: TransactionalBatch,
    kind: RequestKind,
    transactional_id: Arc<str>,
}

impl Waiting {
    fn front(&self) -> Front {
        Front { partition: Arc::clone(&self.batch.partition), header: self.batch.header, kind: self.kind }
    }
}

/// What is to be known of the first batch that waits, which stays where it is.
struct Front {
    partition: Arc<Partition>,
    header: BatchHeader,
    kind: RequestKind,
}

impl Front {
    fn needed(&self) -> Option<Admission> {
        needed(&self.partition, &self.header, self.kind)
    }
}

/// What comes next where a question has been answered.
enum Next {
    /// A batch that the answer is about.
    Decided(Waiting),
    /// One of another epoch, with a question of its own.
    Undecided(PendingVerification, Front),
}

/// The batches that wait. Bounded by the requests that connections may have under way.
pub(crate) struct Admissions {
    cluster: Arc<Cluster>,
    coordinators: Mutex<Arc<dyn Coordinators>>,
    /// Whoever begins a queue asks about its first batch; whoever is told the answer goes on with the next one. So one question is under
    /// way for each queue.
    waiting: Mutex<BTreeMap<Key, VecDeque<Waiting>>>,
    /// Whether any do, so that others need not look.
    has_any: AtomicBool,
}

impl Admissions {
    pub(crate) fn new(cluster: Arc<Cluster>, coordinators: Arc<dyn Coordinators>) -> Arc<Self> {
        Arc::new(Self {
            cluster,
            coordinators: Mutex::new(coordinators),
            waiting: Mutex::default(),
            has_any: AtomicBool::new(false),
        })
    }

    /// From now on others are asked.
    #[cfg(test)]
    pub(crate) fn set_coordinators(&self, coordinators: Arc<dyn Coordinators>) {
        *self.coordinators.lock() = coordinators;
    }

    /// Appends the batches of one request, all of one producer, as soon as their transaction allows. The coordinator is asked once for
    /// all partitions in which they would open it.
    pub(crate) fn admit(
        self: &Arc<Self>,
        now: Now,
        kind: RequestKind,
        transactional_id: &Arc<str>,
        batches: Vec<TransactionalBatch>,
    ) {
        let mut pending: Option<PendingVerification> = None;
        for batch in batches {
            let waiting = Waiting { batch, kind, transactional_id: Arc::clone(transactional_id) };
            let Some(waiting) = self.wait_behind(waiting) else { continue };
            match needed(&waiting.batch.partition, &waiting.batch.header, kind) {
                None => (waiting.batch.append)(now, Ok(AppendOrigin::Client)),
                Some(admission) => {
                    let key = waiting.batch.key();
                    let pending =
                        pending.get_or_insert_with(|| PendingVerification::new(self, now, &waiting));
                    let partition = Arc::clone(&waiting.batch.partition);
                    if self.begin_queue(key, waiting) {
                        pending.add(&partition, key, admission);
                    }
                }
            }
        }
        if let Some(pending) = pending.filter(|pending| !pending.queues.is_empty()) {
            Arc::new(pending).expire(now);
        }
    }

    /// Puts a batch behind others of its producer that wait for the same partition; gives it back where there are none.
    fn wait_behind(&self, waiting: Waiting) -> Option<Waiting> {
        if !self.has_any.load(Ordering::Acquire) {
            return Some(waiting);
        }
        match self.waiting.lock().get_mut(&waiting.batch.key()) {
            Some(others) => others.push_back(waiting),
            None => return Some(waiting),
        }
        None
    }

    /// Has a batch wait for its coordinator; false where another one has begun to meanwhile, behind which it waits.
    fn begin_queue(&self, key: Key, waiting: Waiting) -> bool {
        let mut all = self.waiting.lock();
        self.has_any.store(true, Ordering::Release);
        let is_first = !all.contains_key(&key);
        all.entry(key).or_default().push_back(waiting);
        is_first
    }

    /// What the first batch that waits needs, where that is not what its coordinator was asked for.
    fn needed_instead(&self, key: Key, requested: Admission) -> Option<(Arc<Partition>, Admission)> {
        let front = self.waiting.lock().get(&key)?.front()?.front();
        let admission = front.needed().filter(|needed| *needed != requested)?;
        Some((front.partition, admission))
    }

    /// Lets go what has waited for an answer about this epoch of a producer. What comes behind it in another epoch is another matter.
    fn decide(
        self: &Arc<Self>,
        now: Now,
        key: Key,
        epoch: ProducerEpoch,
        decided: Result<AppendOrigin, ErrorCode>,
    ) {
        let (mut pending, front) = loop {
            match self.next(now, key, epoch) {
                Some(Next::Decided(Waiting { batch, kind, .. })) => {
                    let not_admitted =
                        |error| NotAdmitted { code: kind.error(error), coordinator_error: error };
                    (batch.append)(now, decided.map_err(not_admitted));
                }
                Some(Next::Undecided(pending, front)) => break (pending, front),
                None => return,
            }
        };
        match front.needed() {
            Some(admission) => {
                pending.add(&front.partition, key, admission);
                Arc::new(pending).expire(now);
            }
            // The log says what is the matter with it.
            None => self.decide(now, key, front.header.producer_epoch, Ok(AppendOrigin::Client)),
        }
    }

    /// The first batch that waits. The queue is there until the last one is appended, so that nobody overtakes those in it; who comes
    /// after that begins another one, and asks for himself.
    fn next(self: &Arc<Self>, now: Now, key: Key, epoch: ProducerEpoch) -> Option<Next> {
        let mut all = self.waiting.lock();
        let others = all.get_mut(&key)?;
        if others.is_empty() {
            all.remove(&key);
            self.has_any.store(!all.is_empty(), Ordering::Release);
            return None;
        }
        if let Some(decided) = others.pop_front_if(|next| next.batch.header.producer_epoch == epoch) {
            return Some(Next::Decided(decided));
        }
        others.front().map(|next| Next::Undecided(PendingVerification::new(self, now, next), next.front()))
    }
}

/// A question that is under way.
struct PendingVerification {
    admissions: Arc<Admissions>,
    request: VerificationRequest,
    /// Where batches wait for each partition's answer, and what they are appended with.
    queues: Vec<(Key, Admission)>,
    /// Up to when it is asked again.
    retried_until: MonotonicMs,
    /// Whether its answer is taken as it is, whatever markers have come meanwhile.
    is_last: bool,
}

impl PendingVerification {
    /// A question about the transaction of a batch, and no partition yet.
    fn new(admissions: &Arc<Admissions>, now: Now, waiting: &Waiting) -> Self {
        let BatchHeader { producer_id: id, producer_epoch: epoch, .. } = waiting.batch.header;
        let request = VerificationRequest {
            transactional_id: Arc::clone(&waiting.transactional_id),
            producer: Producer { id, epoch },
            partitions: Vec::new(),
            adds: waiting.kind.adds(),
        };
        let retried_until = now.monotonic.plus_ms(RETRIES_MS_MAX);
        Self {
            admissions: Arc::clone(admissions),
            request,
            queues: Vec::new(),
            retried_until,
            is_last: false,
        }
    }

    fn add(&mut self, partition: &Partition, key: Key, admission: Admission) {
        let name = TopicPartition { topic: Arc::clone(&partition.topic), partition: partition.index };
        self.request.partitions.push(name);
        self.queues.push((key, admission));
    }

    fn on_response(self: Arc<Self>, now: Now, codes: &[ErrorCode]) {
        let is_busy = codes.contains(&ErrorCode::ConcurrentTransactions);
        if self.request.adds && is_busy && now.monotonic < self.retried_until {
            // The coordinator is about to finish the transaction before. That a client tries again takes longer.
            let timers = &self.admissions.cluster.timers;
            timers.arm(now.monotonic.plus_ms(RETRY_MS), Arc::clone(&self) as Arc<dyn Expire>);
            return;
        }
        let mut again = Self {
            admissions: Arc::clone(&self.admissions),
            request: VerificationRequest { partitions: Vec::new(), ..self.request.clone() },
            queues: Vec::new(),
            retried_until: self.retried_until,
            is_last: true,
        };
        let codes = codes.iter().copied().chain(std::iter::repeat(ErrorCode::NetworkException));
        // A node that cannot write its metadata log does not learn that it was replaced, and may have asked its own outdated shard.
        let may_be_outdated = self.admissions.cluster.disk_state() != DiskState::Healthy;
        let codes = codes.map(|code| {
            let is_about_state = matches!(code, ErrorCode::TransactionAbortable | ErrorCode::InvalidTxnState);
            if may_be_outdated && is_about_state { ErrorCode::CoordinatorNotAvailable } else { code }
        });
        for ((key, admission), code) in self.queues.iter().zip(codes) {
            // A coordinator that was busy agrees after the marker of the transaction before, which has voided what was asked for. Only the
            // coordinator can tell that marker from this transaction's own.
            if code.is_none()
                && !self.is_last
                && let Some((partition, admission)) = self.admissions.needed_instead(*key, *admission)
            {
                again.add(&partition, *key, admission);
                continue;
            }
            let decided = if code.is_none() { Ok(AppendOrigin::Admitted(*admission)) } else { Err(code) };
            self.admissions.decide(now, *key, self.request.producer.epoch, decided);
        }
        if !again.queues.is_empty() {
            Arc::new(again).expire(now);
        }
    }
}

impl Expire for PendingVerification {
    /// Asks, for the first time or again.
    fn expire(self: Arc<Self>, now: Now) {
        let coordinators = Arc::clone(&self.admissions.coordinators.lock());
        let request = self.request.clone();
        coordinators.verify(now, request, Box::new(move |now, codes| self.on_response(now, &codes)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What `Produce` makes of the answers is in the tests of the broker.
    #[test]
    fn offsets_are_refused_in_the_words_of_group_coordinators() {
        let cases = [
            (3, ErrorCode::TransactionAbortable, ErrorCode::InvalidTxnState),
            (4, ErrorCode::TransactionAbortable, ErrorCode::TransactionAbortable),
            (4, ErrorCode::NetworkException, ErrorCode::CoordinatorLoadInProgress),
            (5, ErrorCode::ProducerFenced, ErrorCode::InvalidProducerEpoch),
            (5, ErrorCode::NotCoordinator, ErrorCode::NotCoordinator),
        ];
        for (version, code, expected) in cases {
            assert_eq!(RequestKind::TxnOffsetCommit(version).error(code), expected, "{code} in {version}");
        }
        assert!(!RequestKind::TxnOffsetCommit(4).adds() && RequestKind::TxnOffsetCommit(5).adds());
    }
}

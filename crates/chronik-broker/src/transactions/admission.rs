//! Holds transactional batches until the coordinator has verified their transaction (KIP-890).
//!
//! A batch that would open a transaction in a partition waits here until the coordinator confirms that the partition
//! belongs to the transaction, or adds it. Later batches of the same producer queue behind it, to keep their order. If
//! batches 0 and 1 arrive in two requests, the coordinator gets one verification request, and both are appended in
//! order.
//!
//! The next marker invalidates the verification, so a delayed batch cannot open a hanging transaction.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use arc_swap::ArcSwap;
use chronik_coordinator::Producer;
use chronik_disk::DiskState;
use chronik_log::{AppendOrigin, VerificationGuard};
use chronik_protocol::records::{BatchAttributes, BatchHeader};
use chronik_types::{
    ErrorCode, LeaderEpoch, MonotonicMs, Now, Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId,
    TopicPartition,
};
use parking_lot::MutexGuard;

use crate::cluster::Cluster;
use crate::partition::Partition;
use crate::sharded::Sharded;
use crate::timers::Expire;

/// `add.partitions.to.txn.retry.backoff.ms`: the retry delay while the coordinator is still completing the producer's
/// previous transaction.
const RETRY_MS: u64 = 20;
/// `add.partitions.to.txn.retry.backoff.max.ms`: how long such retries continue.
const RETRIES_MS_MAX: u64 = 100;

/// Sends verification requests to transaction coordinators.
pub(crate) trait Coordinators: Send + Sync {
    /// Sends a request to the transaction's coordinator. Calls `done` once, from any thread, possibly before this
    /// returns and at the latest when the client has timed out.
    fn verify(&self, now: Now, request: VerificationRequest, done: VerificationCallback);
}

/// A request to verify or add partitions, as in `AddPartitionsToTxn` from version 4.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VerificationRequest {
    pub(crate) transactional_id: Arc<str>,
    pub(crate) producer: Producer,
    pub(crate) partitions: Vec<TopicPartition>,
    /// Whether to add partitions that are not in the transaction. Otherwise they fail.
    pub(crate) adds: bool,
}

/// Called with each partition's error code, in request order: the coordinator's result, or `NETWORK_EXCEPTION` if it is
/// unreachable.
pub(crate) type VerificationCallback = Box<dyn FnOnce(Now, Vec<ErrorCode>) + Send>;

/// The API and version that carried a batch. They determine whether partitions are added, and which errors the client
/// understands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// A `Produce` of this version.
    Produce(i16),
    /// A `TxnOffsetCommit` of this version.
    TxnOffsetCommit(i16),
}

impl RequestKind {
    /// Returns whether the client relies on the broker to add partitions to its transaction, and has its epoch bumped
    /// with each transaction (`transaction.version` 2).
    pub(crate) fn adds(self) -> bool {
        match self {
            Self::Produce(version) => 12 <= version,
            Self::TxnOffsetCommit(version) => 5 <= version,
        }
    }

    /// Translates a coordinator's error for the client.
    pub(crate) fn error(self, code: ErrorCode) -> ErrorCode {
        let knows_abortable = match self {
            Self::Produce(version) => 11 <= version,
            Self::TxnOffsetCommit(version) => 4 <= version,
        };
        match (self, code) {
            (_, ErrorCode::ProducerFenced) => ErrorCode::InvalidProducerEpoch,
            (_, ErrorCode::TransactionAbortable) if !knows_abortable => ErrorCode::InvalidTxnState,
            // The client retries this error without looking for a new leader.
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
    /// The error for the client.
    pub(crate) code: ErrorCode,
    /// The error that the coordinator returned.
    pub(crate) coordinator_error: ErrorCode,
}

/// Appends a batch, or returns the error to its client.
pub(crate) type Append = Box<dyn FnOnce(Now, Result<AppendOrigin, NotAdmitted>) + Send>;

/// A transactional batch and its partition.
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

/// Returns the header of the batch that the group coordinator writes for a transactional offset commit.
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

/// Returns the admission that a batch needs, or `None` if it needs no verification.
fn needed(partition: &Partition, header: &BatchHeader, kind: RequestKind) -> Option<VerificationGuard> {
    let log = partition.log();
    if log.has_open_transaction(header.producer_id, header.producer_epoch) {
        return None;
    }
    let admission = log.needs_verification(header, partition.leader_epoch())?;
    Some(if kind.adds() { admission.require_zero_sequence() } else { admission })
}

/// A producer in a partition.
type Key = (ProducerId, TopicId, PartitionIndex);

/// A batch that waits for its own verification, or behind a batch that does.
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

/// A copy of the properties of a queue's first batch, which stays queued.
struct Front {
    partition: Arc<Partition>,
    header: BatchHeader,
    kind: RequestKind,
}

impl Front {
    fn needed(&self) -> Option<VerificationGuard> {
        needed(&self.partition, &self.header, self.kind)
    }
}

/// The next step for a queue after a verification response.
enum Next {
    /// A batch that the response covers.
    Decided(Waiting),
    /// A batch of another producer epoch, which needs its own verification.
    Undecided(PendingVerification, Front),
}

/// The batches that wait for verification. Bounded by the requests in flight on all connections.
pub(crate) struct Admissions {
    cluster: Arc<Cluster>,
    coordinators: ArcSwap<Arc<dyn Coordinators>>,
    /// The thread that creates a queue sends the request for its first batch, and the thread that gets the response
    /// continues with the next. Each queue thus has one request in flight.
    waiting: Sharded<BTreeMap<Key, VecDeque<Waiting>>>,
}

impl Admissions {
    pub(crate) fn new(cluster: Arc<Cluster>, coordinators: Arc<dyn Coordinators>) -> Arc<Self> {
        Arc::new(Self {
            cluster,
            coordinators: ArcSwap::from_pointee(coordinators),
            waiting: Sharded::default(),
        })
    }

    /// Locks the shard with the queues of a producer.
    fn queues_of(&self, (producer_id, ..): Key) -> MutexGuard<'_, BTreeMap<Key, VecDeque<Waiting>>> {
        self.waiting.lock(producer_id.get().unsigned_abs())
    }

    /// Replaces the coordinators.
    #[cfg(test)]
    pub(crate) fn set_coordinators(&self, coordinators: Arc<dyn Coordinators>) {
        self.coordinators.store(Arc::new(coordinators));
    }

    /// Appends the batches of one request, which all have the same producer, as soon as their transaction allows. Sends
    /// one verification request for all partitions that need it.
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

    /// Queues a batch behind its producer's earlier batches for the partition. Returns it if there are none.
    fn wait_behind(&self, waiting: Waiting) -> Option<Waiting> {
        let key = waiting.batch.key();
        match self.queues_of(key).get_mut(&key) {
            Some(others) => others.push_back(waiting),
            None => return Some(waiting),
        }
        None
    }

    /// Queues a batch for verification. Returns false if another thread has just created the queue, so that the batch
    /// waits behind that thread's.
    fn begin_queue(&self, key: Key, waiting: Waiting) -> bool {
        let mut all = self.queues_of(key);
        let is_first = !all.contains_key(&key);
        all.entry(key).or_default().push_back(waiting);
        is_first
    }

    /// Returns the admission that the queue's first batch needs now, if it differs from the `requested` one.
    fn needed_instead(
        &self,
        key: Key,
        requested: VerificationGuard,
    ) -> Option<(Arc<Partition>, VerificationGuard)> {
        let front = self.queues_of(key).get(&key)?.front()?.front();
        let admission = front.needed().filter(|needed| *needed != requested)?;
        Some((front.partition, admission))
    }

    /// Releases the queued batches of one producer epoch with the verification's result. A following batch of another
    /// epoch is verified separately.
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
            // No verification is needed, and the log accepts or rejects the batch.
            None => self.decide(now, key, front.header.producer_epoch, Ok(AppendOrigin::Client)),
        }
    }

    /// Returns the next step for a queue. The queue exists until its last batch is appended, so that no new batch can
    /// overtake it. A batch that arrives later creates a new queue and its own request.
    fn next(self: &Arc<Self>, now: Now, key: Key, epoch: ProducerEpoch) -> Option<Next> {
        let mut all = self.queues_of(key);
        let others = all.get_mut(&key)?;
        if others.is_empty() {
            all.remove(&key);
            return None;
        }
        if let Some(decided) = others.pop_front_if(|next| next.batch.header.producer_epoch == epoch) {
            return Some(Next::Decided(decided));
        }
        others.front().map(|next| Next::Undecided(PendingVerification::new(self, now, next), next.front()))
    }
}

/// A verification request in flight.
struct PendingVerification {
    admissions: Arc<Admissions>,
    request: VerificationRequest,
    /// For each partition, its queue and the admission to append with.
    queues: Vec<(Key, VerificationGuard)>,
    /// The deadline for retries.
    retried_until: MonotonicMs,
    /// Whether to accept the response even if markers were written since the request.
    is_last: bool,
}

impl PendingVerification {
    /// Creates a request for a batch's transaction, with no partitions yet.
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

    fn add(&mut self, partition: &Partition, key: Key, admission: VerificationGuard) {
        let name = TopicPartition { topic: Arc::clone(&partition.topic), partition: partition.index };
        self.request.partitions.push(name);
        self.queues.push((key, admission));
    }

    fn on_response(self: Arc<Self>, now: Now, codes: &[ErrorCode]) {
        let is_busy = codes.contains(&ErrorCode::ConcurrentTransactions);
        if self.request.adds && is_busy && now.monotonic < self.retried_until {
            // The coordinator is about to complete the previous transaction. Retrying here is faster than a client
            // retry.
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
        // A node that cannot write its metadata log does not learn that it was deposed, and may have queried its own
        // stale shard.
        let may_be_outdated = self.admissions.cluster.disk_state() != DiskState::Healthy;
        let codes = codes.map(|code| {
            let is_about_state = matches!(code, ErrorCode::TransactionAbortable | ErrorCode::InvalidTxnState);
            if may_be_outdated && is_about_state { ErrorCode::CoordinatorNotAvailable } else { code }
        });
        for ((key, admission), code) in self.queues.iter().zip(codes) {
            // A busy coordinator agrees only after writing the previous transaction's marker, which invalidates the
            // requested admission. Only the coordinator can distinguish that marker from this transaction's own, so
            // verify again.
            if code.is_none()
                && !self.is_last
                && let Some((partition, admission)) = self.admissions.needed_instead(*key, *admission)
            {
                again.add(&partition, *key, admission);
                continue;
            }
            let decided = if code.is_none() { Ok(AppendOrigin::Verified(*admission)) } else { Err(code) };
            self.admissions.decide(now, *key, self.request.producer.epoch, decided);
        }
        if !again.queues.is_empty() {
            Arc::new(again).expire(now);
        }
    }
}

impl Expire for PendingVerification {
    /// Sends the request, initially or as a retry.
    fn expire(self: Arc<Self>, now: Now) {
        let coordinators = self.admissions.coordinators.load_full();
        let request = self.request.clone();
        coordinators.verify(now, request, Box::new(move |now, codes| self.on_response(now, &codes)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The broker's tests cover the translation for `Produce`.
    #[test]
    fn txn_offset_commit_errors_are_translated_for_the_client_version() {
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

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
    /// Asks the coordinator of a transaction. `told` is called once, from any thread, before this returns perhaps, and at the latest
    /// when no client would wait any longer.
    fn ask(&self, now: Now, question: Question, told: Told);
}

/// What a coordinator is asked, as with `AddPartitionsToTxn` from version 4 on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Question {
    pub(crate) transactional_id: Arc<str>,
    pub(crate) producer: Producer,
    pub(crate) partitions: Vec<TopicPartition>,
    /// Whether partitions that are not in the transaction are taken in. Else that is an error.
    pub(crate) adds: bool,
}

/// Called with the error code of each partition, in the order of the question: what the coordinator says, or `NETWORK_EXCEPTION` where
/// it cannot be reached.
pub(crate) type Told = Box<dyn FnOnce(Now, Vec<ErrorCode>) + Send>;

/// The request that a batch comes with, which says what it may ask for and which errors its client knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asker {
    /// A `Produce` of this version.
    Produce(i16),
    /// A `TxnOffsetCommit` of this version.
    TxnOffsetCommit(i16),
}

impl Asker {
    /// Whether the client leaves it to partitions to join its transactions, whose epochs rise then (`transaction.version` 2).
    pub(crate) fn adds(self) -> bool {
        match self {
            Self::Produce(version) => 12 <= version,
            Self::TxnOffsetCommit(version) => 5 <= version,
        }
    }

    /// What the client hears of an answer of the coordinator.
    pub(crate) fn error(self, told: ErrorCode) -> ErrorCode {
        let knows_abortable = match self {
            Self::Produce(version) => 11 <= version,
            Self::TxnOffsetCommit(version) => 4 <= version,
        };
        match (self, told) {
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
            (_, told) => told,
        }
    }
}

/// Why a batch may not open its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NotAdmitted {
    /// What the client is told.
    pub(crate) code: ErrorCode,
    /// What the coordinator has said.
    pub(crate) told: ErrorCode,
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
fn needed(partition: &Partition, header: &BatchHeader, asker: Asker) -> Option<Admission> {
    let log = partition.log();
    if log.has_open_transaction(header.producer_id, header.producer_epoch) {
        return None;
    }
    let admission = log.needs_admission(header, partition.leader_epoch())?;
    Some(if asker.adds() { admission.beginning_at_zero() } else { admission })
}

/// A producer in a partition.
type Key = (ProducerId, TopicId, PartitionIndex);

/// A batch that waits for its coordinator, or for one before it that does.
struct Waiting {
    batch: TransactionalBatch,
    asker: Asker,
    transactional_id: Arc<str>,
}

impl Waiting {
    fn front(&self) -> Front {
        Front { partition: Arc::clone(&self.batch.partition), header: self.batch.header, asker: self.asker }
    }
}

/// What is to be known of the first batch that waits, which stays where it is.
struct Front {
    partition: Arc<Partition>,
    header: BatchHeader,
    asker: Asker,
}

impl Front {
    fn needed(&self) -> Option<Admission> {
        needed(&self.partition, &self.header, self.asker)
    }
}

/// What comes next where a question has been answered.
enum Next {
    /// A batch that the answer is about.
    Decided(Waiting),
    /// One of another epoch, with a question of its own.
    Undecided(Asked, Front),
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
    pub(crate) fn ask_others(&self, coordinators: Arc<dyn Coordinators>) {
        *self.coordinators.lock() = coordinators;
    }

    /// Appends the batches of one request, all of one producer, as soon as their transaction allows. The coordinator is asked once for
    /// all partitions in which they would open it.
    pub(crate) fn admit(
        self: &Arc<Self>,
        now: Now,
        asker: Asker,
        transactional_id: &Arc<str>,
        batches: Vec<TransactionalBatch>,
    ) {
        let mut question: Option<Asked> = None;
        for batch in batches {
            let waiting = Waiting { batch, asker, transactional_id: Arc::clone(transactional_id) };
            let Some(waiting) = self.wait_behind(waiting) else { continue };
            match needed(&waiting.batch.partition, &waiting.batch.header, asker) {
                None => (waiting.batch.append)(now, Ok(AppendOrigin::Client)),
                Some(admission) => {
                    let key = waiting.batch.key();
                    let question = question.get_or_insert_with(|| Asked::new(self, now, &waiting));
                    let partition = Arc::clone(&waiting.batch.partition);
                    if self.begin_queue(key, waiting) {
                        question.add(&partition, key, admission);
                    }
                }
            }
        }
        if let Some(question) = question.filter(|question| !question.places.is_empty()) {
            Arc::new(question).expire(now);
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
    fn needed_instead(&self, key: Key, asked_for: Admission) -> Option<(Arc<Partition>, Admission)> {
        let front = self.waiting.lock().get(&key)?.front()?.front();
        let admission = front.needed().filter(|needed| *needed != asked_for)?;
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
        let (mut question, front) = loop {
            match self.next(now, key, epoch) {
                Some(Next::Decided(Waiting { batch, asker, .. })) => {
                    let told = |told| NotAdmitted { code: asker.error(told), told };
                    (batch.append)(now, decided.map_err(told));
                }
                Some(Next::Undecided(question, front)) => break (question, front),
                None => return,
            }
        };
        match front.needed() {
            Some(admission) => {
                question.add(&front.partition, key, admission);
                Arc::new(question).expire(now);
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
        others.front().map(|next| Next::Undecided(Asked::new(self, now, next), next.front()))
    }
}

/// A question that is under way.
struct Asked {
    admissions: Arc<Admissions>,
    question: Question,
    /// Where batches wait for each partition's answer, and what they are appended with.
    places: Vec<(Key, Admission)>,
    /// Up to when it is asked again.
    retried_until: MonotonicMs,
    /// Whether its answer is taken as it is, whatever markers have come meanwhile.
    is_last: bool,
}

impl Asked {
    /// A question about the transaction of a batch, and no partition yet.
    fn new(admissions: &Arc<Admissions>, now: Now, waiting: &Waiting) -> Self {
        let BatchHeader { producer_id: id, producer_epoch: epoch, .. } = waiting.batch.header;
        let question = Question {
            transactional_id: Arc::clone(&waiting.transactional_id),
            producer: Producer { id, epoch },
            partitions: Vec::new(),
            adds: waiting.asker.adds(),
        };
        let retried_until = now.monotonic.plus_ms(RETRIES_MS_MAX);
        Self {
            admissions: Arc::clone(admissions),
            question,
            places: Vec::new(),
            retried_until,
            is_last: false,
        }
    }

    fn add(&mut self, partition: &Partition, key: Key, admission: Admission) {
        let name = TopicPartition { topic: Arc::clone(&partition.topic), partition: partition.index };
        self.question.partitions.push(name);
        self.places.push((key, admission));
    }

    fn answered(self: Arc<Self>, now: Now, told: &[ErrorCode]) {
        let is_busy = told.contains(&ErrorCode::ConcurrentTransactions);
        if self.question.adds && is_busy && now.monotonic < self.retried_until {
            // The coordinator is about to finish the transaction before. That a client tries again takes longer.
            let timers = &self.admissions.cluster.timers;
            timers.arm(now.monotonic.plus_ms(RETRY_MS), Arc::clone(&self) as Arc<dyn Expire>);
            return;
        }
        let mut again = Self {
            admissions: Arc::clone(&self.admissions),
            question: Question { partitions: Vec::new(), ..self.question.clone() },
            places: Vec::new(),
            retried_until: self.retried_until,
            is_last: true,
        };
        let told = told.iter().copied().chain(std::iter::repeat(ErrorCode::NetworkException));
        // A node that cannot write its metadata log does not learn that it was replaced, and may have asked its own outdated shard.
        let may_be_outdated = self.admissions.cluster.disk_state() != DiskState::Healthy;
        let told = told.map(|told| {
            let is_about_state = matches!(told, ErrorCode::TransactionAbortable | ErrorCode::InvalidTxnState);
            if may_be_outdated && is_about_state { ErrorCode::CoordinatorNotAvailable } else { told }
        });
        for ((key, admission), told) in self.places.iter().zip(told) {
            // A coordinator that was busy agrees after the marker of the transaction before, which has voided what was asked for. Only the
            // coordinator can tell that marker from this transaction's own.
            if told.is_none()
                && !self.is_last
                && let Some((partition, admission)) = self.admissions.needed_instead(*key, *admission)
            {
                again.add(&partition, *key, admission);
                continue;
            }
            let decided = if told.is_none() { Ok(AppendOrigin::Admitted(*admission)) } else { Err(told) };
            self.admissions.decide(now, *key, self.question.producer.epoch, decided);
        }
        if !again.places.is_empty() {
            Arc::new(again).expire(now);
        }
    }
}

impl Expire for Asked {
    /// Asks, for the first time or again.
    fn expire(self: Arc<Self>, now: Now) {
        let coordinators = Arc::clone(&self.admissions.coordinators.lock());
        let question = self.question.clone();
        coordinators.ask(now, question, Box::new(move |now, told| self.answered(now, &told)));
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
        for (version, told, expected) in cases {
            assert_eq!(Asker::TxnOffsetCommit(version).error(told), expected, "{told} in {version}");
        }
        assert!(!Asker::TxnOffsetCommit(4).adds() && Asker::TxnOffsetCommit(5).adds());
    }
}

//! Holds a produced batch until it has passed the checks that can take time, and keeps each sender's order (ADR 78).
//!
//! Most batches pass at once, and are never queued. Otherwise a sender has one queue per partition, whose head passes
//! these checks in turn:
//!
//! 1. If it would open a transaction, the coordinator must agree (`transaction`).
//! 2. If the log's pass over it could not accept its schemas, a worker must (`schemas`).
//!
//! A head is owned by whatever it waits for, and the thread that completes it continues with the next batch. A
//! transaction's marker does not wait here, because an unavailable registry would then block consumers. The log rejects
//! a batch that arrives after its transaction's end.

mod queues;
mod schemas;
mod transaction;

use std::sync::Arc;

use arc_swap::ArcSwap;
use chronik_controller::ApiError;
use chronik_log::{AppendError, AppendOrigin, ValidatedBatch, VerificationGuard};
use chronik_types::{Now, PartitionIndex, ProducerId, TopicId};

use crate::config::SchemaRules;
use crate::connection::ConnectionId;
use crate::partition::Partition;
use crate::partitions::Partitions;
use crate::registry::Registry;
use crate::schema_validation::RulesCache;
use crate::transactions::Coordinators;
use queues::{Full, Queues};
pub(crate) use transaction::{RequestKind, Transaction, Unverified, header_of_offsets};

/// Whose batches keep their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sender {
    /// An idempotent producer, on any connection.
    Producer(ProducerId),
    /// Any other producer.
    Connection(ConnectionId),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key(Sender, TopicId, PartitionIndex);

impl From<Key> for u64 {
    /// The key's shard.
    fn from(Key(sender, ..): Key) -> Self {
        match sender {
            Sender::Producer(id) => id.get().unsigned_abs(),
            Sender::Connection(id) => id.0,
        }
    }
}

/// A batch, with the checks that it has yet to pass.
pub(crate) struct Batch {
    pub(crate) partition: Arc<Partition>,
    pub(crate) sender: Sender,
    pub(crate) transaction: Option<Transaction>,
    pub(crate) rules: Option<Arc<SchemaRules>>,
    /// The result of the log's pass. `None` for a transaction's offsets, whose batch the group coordinator builds.
    pub(crate) records: Option<Result<ValidatedBatch, AppendError>>,
    /// The origin to append with, or the error of the first check. It precedes an error of the records.
    pub(crate) origin: Result<AppendOrigin, ApiError>,
}

impl Batch {
    fn key(&self) -> Key {
        Key(self.sender, self.partition.topic_id, self.partition.index)
    }

    /// Runs the checks in turn, and removes those that pass. Returns `None` once the batch has passed or failed.
    fn check(&mut self) -> Option<Wait> {
        self.origin.as_ref().ok()?;
        if let Some(guard) = self.transaction.as_ref().and_then(|it| it.needed_guard(&self.partition)) {
            return Some(Wait::Coordinator(guard));
        }
        self.transaction = None;
        (self.rules.is_some() && matches!(self.records, Some(Ok(_)))).then_some(Wait::Worker)
    }

    /// Rejects the records with a retriable error, because they cannot be checked now.
    fn fail(&mut self, cause: &dyn std::fmt::Display) {
        if let Some(records @ Ok(_)) = &mut self.records {
            *records = Err(AppendError::SchemasUnchecked(cause.to_string().into()));
        }
    }
}

/// A queued batch.
struct Waiting {
    batch: Batch,
    done: Box<dyn FnOnce(Now, Batch) + Send>,
}

/// What the head of a queue waits for.
enum Wait {
    /// The guard to append with, if the coordinator agrees.
    Coordinator(VerificationGuard),
    Worker,
}

/// The batches that wait for a check.
pub(crate) struct Admissions {
    partitions: Arc<Partitions>,
    registry: Arc<Registry>,
    coordinators: ArcSwap<Arc<dyn Coordinators>>,
    queues: Queues<Key, Waiting>,
    pub(crate) rules: RulesCache,
}

impl Admissions {
    pub(crate) fn new(
        partitions: &Arc<Partitions>,
        registry: &Arc<Registry>,
        coordinators: Arc<dyn Coordinators>,
    ) -> Arc<Self> {
        Arc::new(Self {
            partitions: Arc::clone(partitions),
            registry: Arc::clone(registry),
            coordinators: ArcSwap::from_pointee(coordinators),
            queues: Queues::new(partitions.cluster.config.parked_batch_bytes_max),
            rules: RulesCache::default(),
        })
    }

    /// Replaces the coordinators.
    #[cfg(test)]
    pub(crate) fn set_coordinators(&self, coordinators: Arc<dyn Coordinators>) {
        self.coordinators.store(Arc::new(coordinators));
    }

    /// Calls `done` with a batch once it has passed or failed its checks, in its sender's order. Returns whether it was
    /// queued. After the last batch of a request, the caller must pass `unverified` to [`Self::verify`].
    pub(crate) fn admit(
        self: &Arc<Self>,
        now: Now,
        mut batch: Batch,
        unverified: &mut Unverified,
        done: impl FnOnce(Now, Batch) + Send + 'static,
    ) -> bool {
        let key = batch.key();
        if !self.queues.contains(&key) && batch.check().is_none() {
            done(now, batch);
            return false;
        }
        // Without rules, a transaction's batch waits only briefly, and the requests in flight bound its memory.
        let is_brief = batch.transaction.is_some() && batch.rules.is_none();
        if let Some(full) = self.queues.check_space(&key).err().filter(|full| *full != Full::All || !is_brief)
        {
            batch.fail(&full);
            done(now, batch);
            return false;
        }
        batch.records = batch.records.map(|records| records.map(ValidatedBatch::with_own_buffer));
        let size_bytes = batch.records.iter().flatten().map(ValidatedBatch::size_bytes).sum();
        if let Some(mut head) = self.queues.push(key, Waiting { batch, done: Box::new(done) }, size_bytes) {
            match head.batch.check() {
                Some(Wait::Coordinator(guard)) => unverified.0.push((head, guard)),
                Some(Wait::Worker) | None => self.advance(now, Some(head)),
            }
        }
        true
    }

    /// Completes the batches of a queue, from its head, until one must wait.
    fn advance(self: &Arc<Self>, now: Now, mut next: Option<Waiting>) {
        while let Some(mut head) = next {
            match head.batch.check() {
                Some(Wait::Coordinator(guard)) => return self.verify(now, Unverified(vec![(head, guard)])),
                Some(Wait::Worker) => return self.check_schemas(head),
                None => next = self.complete(now, head),
            }
        }
    }

    /// Completes a queue's head, and returns the next one. The queue outlives the head's append, so that no new batch
    /// overtakes it.
    fn complete(&self, now: Now, Waiting { batch, done }: Waiting) -> Option<Waiting> {
        let key = batch.key();
        done(now, batch);
        self.queues.next(&key)
    }
}

//! Checks that produced records have the schemas that their topic requires.
//!
//! The log's own pass over a batch looks up its ids in this node's snapshot of the registry. That pass can only accept.
//! Any other batch waits for the payload worker, which may parse schemas, and which catches up with the registry once
//! before it rejects an id. The producer's later batches for the partition queue behind it.
//!
//! A transaction's marker does not wait for a parked batch, because an unavailable registry would then block consumers.
//! The log rejects that batch like any other that arrives after its transaction's end.

mod queues;
mod records;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_log::{AppendError, PendingBatch, ValidatedBatch};
use chronik_metadata::{ConfigResource, MetadataImage};
use chronik_registry::State;
use chronik_types::{Now, PartitionIndex, ProducerId, TopicId};
use parking_lot::Mutex;

use crate::clock::SharedClock;
use crate::cluster::Cluster;
use crate::config::{SchemaRules, VALIDATION_SWITCHES};
use crate::connection::ConnectionId;
use crate::partition::Partition;
use crate::registry::Registry;
use queues::Queues;
use records::{IdCheck, Verdict};

/// Whose batches keep their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sender {
    /// An idempotent producer, on any connection.
    Producer(ProducerId),
    /// Any other producer.
    Connection(ConnectionId),
}

/// Appends a batch, or returns the error to its client.
type Done = Box<dyn FnOnce(Now, Result<ValidatedBatch, AppendError>) + Send>;
type Key = (Sender, TopicId, PartitionIndex);

struct Parked {
    partition: Arc<Partition>,
    batch: ValidatedBatch,
    /// `None` if the batch only waits for its predecessors.
    rules: Option<Arc<SchemaRules>>,
    done: Done,
}

impl Parked {
    fn complete(self, now: Now, result: impl FnOnce(ValidatedBatch) -> Result<ValidatedBatch, AppendError>) {
        (self.done)(now, result(self.batch));
        self.partition.parked_batch_count.fetch_sub(1, Ordering::AcqRel);
    }
}

/// The batches that wait for validation.
pub(crate) struct SchemaValidation {
    registry: Arc<Registry>,
    clock: SharedClock,
    /// Only partitions with parked batches take this lock.
    queues: Mutex<Queues<Key, Parked>>,
}

/// The rules of a partition's topic, if it requires schemas. They are read again when its configs have changed.
pub(crate) fn rules_of(image: &MetadataImage, partition: &Partition) -> Option<Arc<SchemaRules>> {
    if !VALIDATION_SWITCHES.iter().any(|name| image.is_config_in_use(name)) {
        return None;
    }
    let configs = image.configs(&ConfigResource::Topic(Arc::clone(&partition.topic)))?;
    let cached = partition.schema_rules.load_full().filter(|rules| Arc::ptr_eq(&rules.configs, configs));
    let rules = cached.unwrap_or_else(|| {
        let rules = Arc::new(SchemaRules::read(&partition.topic, configs));
        partition.schema_rules.store(Some(Arc::clone(&rules)));
        rules
    });
    rules.strategies.iter().any(Option::is_some).then_some(rules)
}

impl SchemaValidation {
    pub(crate) fn new(registry: &Arc<Registry>, cluster: &Cluster) -> Arc<Self> {
        Arc::new(Self {
            registry: Arc::clone(registry),
            clock: Arc::clone(&cluster.clock),
            queues: Mutex::new(Queues::new(cluster.config.parked_batch_bytes_max)),
        })
    }

    /// Validates a client's batch, and calls `done` with it, in its sender's order. Returns whether it was parked.
    pub(crate) fn validate(
        self: &Arc<Self>,
        now: Now,
        (sender, partition): (Sender, &Arc<Partition>),
        pending: PendingBatch,
        rules: Option<Arc<SchemaRules>>,
        done: impl FnOnce(Now, Result<ValidatedBatch, AppendError>) + Send + 'static,
    ) -> bool {
        let (validated, rules) = match rules {
            Some(rules) if IdCheck::suffices(&rules) => {
                let state = self.registry.state();
                let mut check = IdCheck::new(&rules, &state);
                let validated =
                    partition.log().validate_with(now, pending, &mut |record| check.visit(record));
                let is_accepted = check.is_accepted();
                (validated, (!is_accepted).then_some(rules))
            }
            rules => (partition.log().validate(now, pending), rules),
        };
        match validated {
            Ok(batch) if rules.is_some() || 0 < partition.parked_batch_count.load(Ordering::Acquire) => {
                let (partition, batch) = (Arc::clone(partition), batch.with_own_buffer());
                self.park(now, sender, Parked { partition, batch, rules, done: Box::new(done) })
            }
            validated => {
                done(now, validated);
                false
            }
        }
    }

    /// Queues a batch, unless it needs no check and its sender has no queue, or there is no space. Returns whether it did.
    fn park(self: &Arc<Self>, now: Now, sender: Sender, parked: Parked) -> bool {
        let key = (sender, parked.partition.topic_id, parked.partition.index);
        let mut queues = self.queues.lock();
        let must_wait = parked.rules.is_some() || queues.contains(&key);
        let full = queues.check_space(&key).err().filter(|_| must_wait);
        if !must_wait || full.is_some() {
            drop(queues);
            (parked.done)(now, full.map_or(Ok(parked.batch), |full| Err(unchecked(&full))));
            return false;
        }
        parked.partition.parked_batch_count.fetch_add(1, Ordering::AcqRel);
        let size_bytes = parked.batch.size_bytes();
        let first = queues.push(key, parked, size_bytes);
        drop(queues);
        if first.is_some() {
            Turn { validation: Arc::clone(self), key, first, is_over: false }.submit(None);
        }
        true
    }
}

/// The retriable error of a batch that cannot be checked now.
fn unchecked(cause: &dyn std::fmt::Display) -> AppendError {
    AppendError::SchemasUnchecked(cause.to_string().into())
}

/// Works through one queue. If it is dropped early, by a panic or a stopped worker, it fails the remaining batches.
struct Turn {
    validation: Arc<SchemaValidation>,
    key: Key,
    first: Option<Parked>,
    /// Whether the queue has been removed.
    is_over: bool,
}

impl Turn {
    /// Checks the first batch on a worker. `current` is the registry's state after a catch-up. Each batch is a job of its
    /// own, so that senders take turns.
    fn submit(self, current: Option<Arc<State>>) {
        let registry = Arc::clone(&self.validation.registry);
        registry.run_payload_job(Box::new(move || self.check(current)));
    }

    fn check(mut self, current: Option<Arc<State>>) {
        let (registry, is_current) = (Arc::clone(&self.validation.registry), current.is_some());
        let state = current.unwrap_or_else(|| registry.state());
        let verdict = match &self.first {
            Some(Parked { partition, batch, rules: Some(rules), .. }) => {
                records::check(partition, rules, (&state, &registry.cache), batch, is_current)
            }
            Some(_) | None => Verdict::Valid,
        };
        match verdict {
            Verdict::Valid => self.complete_first(Ok),
            // A retry of a batch that is in the log gets its offset, whatever the rules are now.
            Verdict::Invalid(error) => self.complete_first(|batch| batch.reject_unless_duplicate(error)),
            Verdict::Unknown => return self.catch_up(&registry),
        }
        if !self.is_over {
            self.submit(None);
        }
    }

    fn catch_up(mut self, registry: &Arc<Registry>) {
        let space = self.validation.queues.lock().await_registry(&self.key);
        if let Err(full) = space {
            return self.fail(&full);
        }
        registry.catch_up(Box::new(move |state| match state {
            Ok(state) => self.submit(Some(state)),
            Err(cause) => self.fail(&format_args!("the schema registry is unavailable: {cause}")),
        }));
    }

    /// Fails all batches. The producer retries the first, so those behind it must not be appended.
    fn fail(&mut self, cause: &dyn std::fmt::Display) {
        while !self.is_over {
            self.complete_first(|_| Err(unchecked(cause)));
        }
    }

    /// The queue outlives the first batch's append, so that no new batch overtakes it.
    fn complete_first(&mut self, result: impl FnOnce(ValidatedBatch) -> Result<ValidatedBatch, AppendError>) {
        if let Some(first) = self.first.take() {
            first.complete(self.validation.clock.now(), result);
        }
        self.first = self.validation.queues.lock().next(&self.key);
        self.is_over = self.first.is_none();
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.fail(&"their check was interrupted; try again, and see the broker's log");
    }
}

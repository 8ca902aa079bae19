//! Tracks rejected first batches of idempotent producers, which must be resent before any later batch (ADR 14).
//!
//! A log with no state for a producer accepts any sequence number. With several batches in flight, the first may be
//! rejected with a transient error and the second accepted just after. The first is then permanently out of order, and
//! librdkafka takes the second's acknowledgement for both (KAFKA-15591).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use chronik_protocol::produce::TopicRef;
use chronik_types::{MonotonicMs, PartitionIndex, ProducerEpoch, ProducerId, validate_topic_name};

use crate::sharded::Sharded;

/// How long a rejected batch blocks later ones: as long as clients may take to retry. After that, a producer that has
/// dropped the batch continues, as on Kafka.
const WAIT_MS_MAX: u64 = 60_000;
/// The maximum number of tracked batches. Beyond it, later batches are not blocked, as on Kafka.
const WAITING_MAX: usize = 10_000;

type Key = (ProducerId, TopicRef, PartitionIndex);

/// A batch's producer, epoch and base sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sequence {
    pub(crate) producer: ProducerId,
    pub(crate) epoch: ProducerEpoch,
    pub(crate) base: i32,
}

/// A rejected first batch.
#[derive(Clone, Copy, Debug)]
struct Refused {
    epoch: ProducerEpoch,
    since: MonotonicMs,
}

/// The rejected first batches that have not been resent.
#[derive(Debug, Default)]
pub(crate) struct FirstBatches {
    /// Sharded by producer id.
    waiting: Sharded<BTreeMap<Key, Refused>>,
    /// The number of entries. It avoids the locks while there are none, which is nearly always.
    count: AtomicUsize,
}

impl FirstBatches {
    /// Records a batch that was rejected with a retriable error, if it is its producer's first.
    pub(crate) fn rejected(
        &self,
        now: MonotonicMs,
        topic: &TopicRef,
        index: PartitionIndex,
        sequence: Option<Sequence>,
    ) {
        let Some(Sequence { producer, epoch, base: 0 }) = sequence else { return };
        if matches!(topic, TopicRef::Name(name) if validate_topic_name(name).is_err()) {
            return;
        }
        let mut waiting = self.waiting.lock(producer.get().unsigned_abs());
        let key = (producer, topic.clone(), index);
        // A batch of an earlier epoch is stale, and will not be resent.
        let is_late = waiting.get(&key).is_some_and(|newer| epoch < newer.epoch);
        if self.count.load(Ordering::Acquire) < WAITING_MAX
            && !is_late
            && waiting.insert(key, Refused { epoch, since: now }).is_none()
        {
            self.count.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// Drops expired entries. Most of these batches were resent to another broker.
    pub(crate) fn forget_old(&self, now: MonotonicMs) {
        if !self.has_any() {
            return;
        }
        for shard in self.waiting.all() {
            let mut waiting = shard.lock();
            let count = waiting.len();
            waiting.retain(|_, rejected| now.since_ms(rejected.since) < WAIT_MS_MAX);
            self.count.fetch_sub(count - waiting.len(), Ordering::AcqRel);
        }
    }

    /// Returns whether any batch is tracked.
    pub(crate) fn has_any(&self) -> bool {
        0 < self.count.load(Ordering::Acquire)
    }

    /// Returns whether a batch must be rejected because its producer's first batch is outstanding. The entry is dropped
    /// once the first batch arrives here or has reached another leader; `is_known` reports whether the log has records
    /// of the producer's epoch.
    pub(crate) fn is_early(
        &self,
        now: MonotonicMs,
        topic: &TopicRef,
        index: PartitionIndex,
        sequence: Sequence,
        is_known: impl FnOnce() -> bool,
    ) -> bool {
        let key = (sequence.producer, topic.clone(), index);
        let shard = sequence.producer.get().unsigned_abs();
        let Some(rejected) = self.waiting.lock(shard).get(&key).copied() else { return false };
        if sequence.epoch < rejected.epoch {
            // A stale batch does not affect the entry of a newer epoch.
            return false;
        }
        // `is_known` may block on the log, so the lock is not held.
        let is_early = sequence.epoch == rejected.epoch
            && sequence.base > 0
            && now.since_ms(rejected.since) < WAIT_MS_MAX
            && !is_known();
        if !is_early && self.waiting.lock(shard).remove(&key).is_some() {
            self.count.fetch_sub(1, Ordering::AcqRel);
        }
        is_early
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INDEX: PartitionIndex = PartitionIndex(0);

    fn topic() -> TopicRef {
        TopicRef::Name("orders".to_owned())
    }

    fn sequence(producer: i64, epoch: i16, base: i32) -> Sequence {
        Sequence { producer: ProducerId(producer), epoch: ProducerEpoch(epoch), base }
    }

    fn reject(batches: &FirstBatches, at_ms: u64, sequence: Sequence) {
        batches.rejected(MonotonicMs(at_ms), &topic(), INDEX, Some(sequence));
    }

    fn is_early(batches: &FirstBatches, at_ms: u64, sequence: Sequence) -> bool {
        batches.is_early(MonotonicMs(at_ms), &topic(), INDEX, sequence, || false)
    }

    #[test]
    fn later_batches_are_rejected_until_the_first_arrives_or_expires() {
        let batches = FirstBatches::default();
        assert!(!is_early(&batches, 0, sequence(1, 0, 5)), "an unknown producer");
        reject(&batches, 0, sequence(1, 0, 5));
        batches.rejected(MonotonicMs(0), &topic(), INDEX, None);
        assert!(!is_early(&batches, 0, sequence(1, 0, 10)), "only a first batch is tracked");
        for _ in 0..2 {
            reject(&batches, 0, sequence(1, 0, 0));
            assert!(is_early(&batches, 1, sequence(1, 0, 5)));
            assert!(!is_early(&batches, 1, sequence(2, 0, 5)), "other producers are unaffected");
            assert!(!is_early(&batches, 2, sequence(1, 0, 0)), "the first batch is accepted");
            assert!(!is_early(&batches, 2, sequence(1, 0, 5)));
        }
        reject(&batches, 0, sequence(1, 0, 0));
        assert!(is_early(&batches, 1, sequence(1, 0, 5)));
        let is_known = batches.is_early(MonotonicMs(1), &topic(), INDEX, sequence(1, 0, 5), || true);
        assert!(!is_known, "the first batch reached another leader");
        assert!(!is_early(&batches, 1, sequence(1, 0, 5)));
        reject(&batches, 0, sequence(1, 0, 0));
        assert!(is_early(&batches, WAIT_MS_MAX - 1, sequence(1, 0, 5)));
        assert!(!is_early(&batches, WAIT_MS_MAX, sequence(1, 0, 5)));
        assert!(!batches.has_any());
    }

    #[test]
    fn each_epoch_of_a_producer_has_a_first_batch() {
        let batches = FirstBatches::default();
        reject(&batches, 0, sequence(1, 3, 0));
        reject(&batches, 0, sequence(1, 2, 0));
        assert!(!is_early(&batches, 1, sequence(1, 2, 5)), "the log rejects a stale epoch");
        assert!(is_early(&batches, 1, sequence(1, 3, 5)));
        assert!(!is_early(&batches, 1, sequence(1, 4, 0)), "the old epoch will not be resent");
        assert!(!batches.has_any());
    }

    #[test]
    fn tracked_batches_are_bounded_in_number_and_time() {
        let batches = FirstBatches::default();
        let no_topic = TopicRef::Name("no topic".to_owned());
        batches.rejected(MonotonicMs(0), &no_topic, INDEX, Some(sequence(1, 0, 0)));
        assert!(!batches.has_any(), "an invalid topic name is not tracked");
        let number = |at: usize| i64::try_from(at).unwrap_or(0);
        for producer in 0..=WAITING_MAX {
            reject(&batches, 0, sequence(number(producer), 0, 0));
        }
        assert!(!is_early(&batches, 1, sequence(number(WAITING_MAX), 0, 5)));
        batches.forget_old(MonotonicMs(WAIT_MS_MAX - 1));
        assert!(is_early(&batches, 1, sequence(0, 0, 5)));
        batches.forget_old(MonotonicMs(WAIT_MS_MAX));
        assert!(!batches.has_any(), "expired entries are dropped");
    }
}

//! Tracks rejected first batches of idempotent producers, which must be resent before any later batch (ADR 14).
//!
//! A log with no state for a producer accepts any sequence number. With several batches in flight, the first may be
//! rejected with a transient error and the second accepted just after. The first is then permanently out of order, and
//! librdkafka takes the second's acknowledgement for both (KAFKA-15591). The first batch has sequence 0, unless the
//! producer's state has expired.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use chronik_log::is_sequence_ahead;
use chronik_protocol::produce::TopicRef;
use chronik_types::{ErrorCode, MonotonicMs, PartitionIndex, ProducerEpoch, ProducerId, validate_topic_name};

use crate::sharded::Sharded;

/// How long a rejected batch blocks later ones: as long as clients may take to retry. After that, a producer that has
/// dropped the batch continues, as on Kafka.
const WAIT_MS_MAX: u64 = 60_000;
/// The maximum number of tracked batches. Further ones set their partition's [`Overflow`].
pub(crate) const WAITING_MAX: usize = 10_000;

type Key = (ProducerId, TopicRef, PartitionIndex);

/// A batch's producer, epoch and base sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sequence {
    pub(crate) producer: ProducerId,
    pub(crate) epoch: ProducerEpoch,
    pub(crate) base: i32,
}

/// A producer's earliest rejected batch.
#[derive(Clone, Copy, Debug)]
struct Refused {
    sequence: Sequence,
    since: MonotonicMs,
}

impl Refused {
    /// Returns whether this batch is still awaited after `other`: a later batch, or a stale one of an earlier epoch.
    fn outlasts(&self, now: MonotonicMs, other: Sequence) -> bool {
        let Sequence { epoch, base, .. } = self.sequence;
        now.since_ms(self.since) < WAIT_MS_MAX
            && (other.epoch < epoch || other.epoch == epoch && is_sequence_ahead(other.base, base))
    }
}

/// Until when a partition awaits batches that exceeded [`WAITING_MAX`]. Their producers are not recorded, so every
/// unknown producer must start at sequence 0 or wait.
#[derive(Debug, Default)]
pub(crate) struct Overflow(AtomicU64);

impl Overflow {
    pub(crate) fn is_active(&self, now: MonotonicMs) -> bool {
        now.0 < self.0.load(Ordering::Acquire)
    }
}

impl Clone for Overflow {
    fn clone(&self) -> Self {
        Self(self.0.load(Ordering::Acquire).into())
    }
}

/// The rejected first batches that have not been resent.
#[derive(Debug, Default)]
pub(crate) struct FirstBatches {
    /// Sharded by producer id.
    waiting: Sharded<BTreeMap<Key, Refused>>,
    /// The number of entries. It avoids the locks while there are none, which is nearly always.
    count: AtomicUsize,
    /// The overflow of the partitions that are not open. Each inherits it when it opens.
    pub(crate) unopened: Overflow,
}

impl FirstBatches {
    /// Records a rejected batch. If the error is retriable, it is awaited, unless an earlier one already is.
    pub(crate) fn rejected(
        &self,
        now: MonotonicMs,
        (topic, index): (&TopicRef, PartitionIndex),
        sequence: Option<Sequence>,
        code: ErrorCode,
        overflow: &Overflow,
    ) {
        let Some(sequence) = sequence.filter(|it| 0 <= it.base) else { return };
        if matches!(topic, TopicRef::Name(name) if validate_topic_name(name).is_err()) {
            return;
        }
        let mut waiting = self.waiting.lock(sequence.producer.get().unsigned_abs());
        let refused = Refused { sequence, since: now };
        match waiting.entry((sequence.producer, topic.clone(), index)) {
            Entry::Occupied(entry) if entry.get().outlasts(now, sequence) => {}
            Entry::Occupied(mut entry) if code.is_retriable() => *entry.get_mut() = refused,
            Entry::Occupied(entry) => {
                entry.remove();
                self.count.fetch_sub(1, Ordering::AcqRel);
            }
            Entry::Vacant(_) if !code.is_retriable() => {}
            Entry::Vacant(entry) if self.count.load(Ordering::Acquire) < WAITING_MAX => {
                entry.insert(refused);
                self.count.fetch_add(1, Ordering::AcqRel);
            }
            // A batch that only waits for earlier ones must not prolong its own wait.
            Entry::Vacant(_) if code == ErrorCode::LeaderNotAvailable && 0 < sequence.base => {}
            Entry::Vacant(_) => {
                overflow.0.fetch_max(now.plus_ms(WAIT_MS_MAX).0, Ordering::AcqRel);
            }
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
    /// once the first batch arrives here or has reached another leader; `is_known` is whether the log has records
    /// of the producer's epoch.
    pub(crate) fn is_early(
        &self,
        now: MonotonicMs,
        topics: &[TopicRef],
        index: PartitionIndex,
        sequence: Sequence,
        is_known: bool,
    ) -> bool {
        let mut waiting = self.waiting.lock(sequence.producer.get().unsigned_abs());
        let mut is_early = false;
        for topic in topics {
            let Entry::Occupied(entry) = waiting.entry((sequence.producer, topic.clone(), index)) else {
                continue;
            };
            if sequence.epoch < entry.get().sequence.epoch {
                continue;
            }
            if !is_known && entry.get().outlasts(now, sequence) {
                is_early = true;
            } else {
                entry.remove();
                self.count.fetch_sub(1, Ordering::AcqRel);
            }
        }
        is_early
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INDEX: PartitionIndex = PartitionIndex(0);
    const RETRIABLE: ErrorCode = ErrorCode::KafkaStorageError;

    fn topic() -> TopicRef {
        TopicRef::Name("orders".to_owned())
    }

    fn sequence(producer: i64, epoch: i16, base: i32) -> Sequence {
        Sequence { producer: ProducerId(producer), epoch: ProducerEpoch(epoch), base }
    }

    fn reject(batches: &FirstBatches, at_ms: u64, sequence: Sequence) {
        batches.rejected(MonotonicMs(at_ms), (&topic(), INDEX), Some(sequence), RETRIABLE, &batches.unopened);
    }

    fn is_early(batches: &FirstBatches, at_ms: u64, sequence: Sequence) -> bool {
        batches.is_early(MonotonicMs(at_ms), &[topic()], INDEX, sequence, false)
    }

    #[test]
    fn later_batches_are_rejected_until_the_first_arrives_or_expires() {
        let batches = FirstBatches::default();
        assert!(!is_early(&batches, 0, sequence(1, 0, 5)), "an unknown producer");
        batches.rejected(MonotonicMs(0), (&topic(), INDEX), None, RETRIABLE, &batches.unopened);
        assert!(!batches.has_any());
        for _ in 0..2 {
            reject(&batches, 0, sequence(1, 0, 0));
            assert!(is_early(&batches, 1, sequence(1, 0, 5)));
            assert!(!is_early(&batches, 1, sequence(2, 0, 5)), "other producers are unaffected");
            assert!(!is_early(&batches, 2, sequence(1, 0, 0)), "the first batch is accepted");
            assert!(!is_early(&batches, 2, sequence(1, 0, 5)));
        }
        reject(&batches, 0, sequence(1, 0, 0));
        assert!(is_early(&batches, 1, sequence(1, 0, 5)));
        let is_known = batches.is_early(MonotonicMs(1), &[topic()], INDEX, sequence(1, 0, 5), true);
        assert!(!is_known, "the first batch reached another leader");
        assert!(!is_early(&batches, 1, sequence(1, 0, 5)));
        reject(&batches, 0, sequence(1, 0, 0));
        assert!(is_early(&batches, WAIT_MS_MAX - 1, sequence(1, 0, 5)));
        assert!(!is_early(&batches, WAIT_MS_MAX, sequence(1, 0, 5)));
        assert!(!batches.has_any());
    }

    #[test]
    fn the_earliest_batch_is_awaited_until_it_fails_permanently() {
        let batches = FirstBatches::default();
        for base in [7, 5, 9] {
            reject(&batches, 0, sequence(1, 0, base));
        }
        for (failed, is_awaited) in [(7, true), (5, false)] {
            let (failed, code) = (Some(sequence(1, 0, failed)), ErrorCode::InvalidRecord);
            batches.rejected(MonotonicMs(1), (&topic(), INDEX), failed, code, &batches.unopened);
            assert_eq!(is_early(&batches, 1, sequence(1, 0, 7)), is_awaited);
        }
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
        batches.rejected(
            MonotonicMs(0),
            (&no_topic, INDEX),
            Some(sequence(1, 0, 0)),
            RETRIABLE,
            &batches.unopened,
        );
        assert!(!batches.has_any(), "an invalid topic name is not tracked");
        let number = |at: usize| i64::try_from(at).unwrap_or(0);
        for producer in 0..=WAITING_MAX {
            reject(&batches, 0, sequence(number(producer), 0, 0));
        }
        assert_eq!(batches.count.load(Ordering::Acquire), WAITING_MAX);
        let (untracked, code) = (Some(sequence(number(WAITING_MAX), 0, 5)), ErrorCode::LeaderNotAvailable);
        batches.rejected(MonotonicMs(1), (&topic(), INDEX), untracked, code, &batches.unopened);
        assert_eq!(
            [WAIT_MS_MAX - 1, WAIT_MS_MAX].map(|ms| batches.unopened.is_active(MonotonicMs(ms))),
            [true, false]
        );
        batches.forget_old(MonotonicMs(WAIT_MS_MAX - 1));
        assert!(is_early(&batches, 1, sequence(0, 0, 5)));
        batches.forget_old(MonotonicMs(WAIT_MS_MAX));
        assert!(!batches.has_any(), "expired entries are dropped");
    }
}

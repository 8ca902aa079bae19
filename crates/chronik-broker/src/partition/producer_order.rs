//! Keeps an idempotent producer's batches behind its rejected first batch (ADR 14).
//!
//! A batch may be queued while its predecessor fails on another thread. So it is checked under the append lock, and a
//! failed append is recorded before that lock is released.

use chronik_log::AppendError;
use chronik_protocol::produce::TopicRef;
use chronik_types::{ErrorCode, Now};

use super::{AppendJob, Partition};
use crate::first_batches::Sequence;

impl Partition {
    /// The topic's id and name. A request that came before the partition was opened may have had only the name.
    fn topic_refs(&self) -> [TopicRef; 2] {
        [TopicRef::Id(self.topic_id), TopicRef::Name(self.topic.to_string())]
    }

    /// Records that a batch was not appended, so that its producer's later batches cannot overtake its retry.
    pub(crate) fn record_rejection(&self, sequence: Option<Sequence>, code: ErrorCode) {
        let (now, first_batches) = (self.services.clock.now().monotonic, &self.services.first_batches);
        // One entry blocks the later batches, but a permanent error must clear both.
        for topic in self.topic_refs().iter().take(if code.is_retriable() { 1 } else { 2 }) {
            first_batches.rejected(now, (topic, self.index), sequence, code, &self.first_batch_overflow);
        }
    }

    /// Makes the log reject the batches that would overtake a retry. The caller holds the append lock.
    pub(super) fn reject_early_batches(&self, now: Now, jobs: &mut [AppendJob]) {
        let first_batches = &self.services.first_batches;
        let has_overflow = self.first_batch_overflow.is_active(now.monotonic);
        if !first_batches.has_any() && !has_overflow {
            return;
        }
        let topics = self.topic_refs();
        for job in jobs {
            let (Some(sequence), Some(batch)) = (job.terms.sequence, &mut job.batch) else { continue };
            let Sequence { producer, epoch, base } = sequence;
            let is_known = self.log.knows_producer(producer, epoch);
            if first_batches.is_early(now.monotonic, &topics, self.index, sequence, is_known)
                || has_overflow && !is_known && 0 < base
            {
                batch.reject(AppendError::SequenceAhead {
                    producer_id: producer,
                    sequence: base,
                    last_sequence: -1,
                });
            }
        }
    }
}

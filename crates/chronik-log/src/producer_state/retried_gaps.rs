//! Tells the batches that are lost or forgotten from those that are still in flight to an earlier leader (ADR 14).
//!
//! All leave a sequence gap. But a producer retries a rejected batch only after the earlier ones have had a response, and
//! sends those first. So if it keeps retrying the same batch, it considers all earlier ones acknowledged.

use std::collections::BTreeMap;

use chronik_protocol::records::BatchHeader;
use chronik_types::{ProducerEpoch, ProducerId};

use super::is_sequence_ahead;

/// The rejections of a batch that show that no earlier one is in flight. One is not enough, because the retry of an
/// earlier batch may have failed before it reached the log.
const REJECTIONS_MAX: u8 = 2;
/// The maximum number of tracked producers. Further ones wait for the full time.
const PRODUCERS_MAX: usize = 1_000;

/// A producer's earliest batch that has followed a gap.
#[derive(Clone, Copy)]
struct Rejected {
    epoch: ProducerEpoch,
    sequence: i32,
    count: u8,
}

/// The batches that a leader has rejected since its election.
#[derive(Default)]
pub(crate) struct RetriedGaps {
    rejected: BTreeMap<ProducerId, Rejected>,
}

impl RetriedGaps {
    /// Counts a batch that follows a gap. Returns whether its producer has no earlier batch left to send.
    pub(crate) fn is_gap_final(&mut self, header: &BatchHeader) -> bool {
        let (epoch, sequence) = (header.producer_epoch, header.base_sequence);
        if PRODUCERS_MAX <= self.rejected.len() && !self.rejected.contains_key(&header.producer_id) {
            return false;
        }
        let new = Rejected { epoch, sequence, count: 0 };
        let earliest = self.rejected.entry(header.producer_id).or_insert(new);
        if earliest.epoch == epoch && is_sequence_ahead(sequence, earliest.sequence) {
            return false;
        }
        if (earliest.epoch, earliest.sequence) != (epoch, sequence) {
            *earliest = new;
        }
        earliest.count = earliest.count.saturating_add(1);
        REJECTIONS_MAX < earliest.count
    }

    /// Forgets the rejections of a producer whose batch follows no gap.
    pub(crate) fn forget(&mut self, producer_id: ProducerId) {
        self.rejected.remove(&producer_id);
    }
}

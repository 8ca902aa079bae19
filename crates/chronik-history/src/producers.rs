//! The values that producers have sent to a partition, and the assertions about them.

use std::collections::BTreeMap;

use crate::partition::PartitionHistory;
use crate::violation::Report;
use crate::{Assertion, Call, Delivery, Outcome, Produce, Read, Value};

/// The calls that have sent the same values.
pub(crate) struct Batch<'a> {
    pub(crate) produce: &'a Produce,
    /// The start of the first call.
    pub(crate) start_ms: u64,
    /// The number of calls that may have stored the values.
    unrefused_count: u32,
    /// The highest offset at which one of the values was seen.
    last_offset: Option<i64>,
}

/// The batches of a partition, by their first value.
pub(crate) struct Batches<'a>(BTreeMap<Value, Batch<'a>>);

impl<'a> Batches<'a> {
    pub(crate) fn new(calls: &[&'a Call]) -> Self {
        let mut batches = BTreeMap::new();
        for (call, produce) in calls.iter().filter_map(|call| Some((call, call.produce()?))) {
            let new = Batch { produce, start_ms: call.start_ms, unrefused_count: 0, last_offset: None };
            let batch = batches.entry(produce.first).or_insert(new);
            batch.start_ms = batch.start_ms.min(call.start_ms);
            batch.unrefused_count += u32::from(call.outcome != Outcome::Refusal);
        }
        Self(batches)
    }

    pub(crate) fn get(&self, value: Value) -> Option<&Batch<'a>> {
        let (first, batch) = self.0.range(..=value).next_back()?;
        let has_value =
            first.producer == value.producer && value.number - first.number < batch.produce.count.into();
        has_value.then_some(batch)
    }

    /// Records the offset of a value, in ascending order, and returns its key.
    pub(crate) fn place(&mut self, value: Value, offset: i64) -> Option<u64> {
        let first = self.get(value)?.produce.first;
        let batch = self.0.get_mut(&first)?;
        batch.last_offset = Some(offset);
        batch.produce.key
    }

    pub(crate) fn transaction_of(&self, value: Value) -> Option<u64> {
        if let Delivery::Transactional(number) = self.get(value)?.produce.delivery {
            Some(number)
        } else {
            None
        }
    }

    /// A transaction also writes its marker to a partition that it has added and never written to.
    pub(crate) fn may_have_markers(&self) -> bool {
        self.0.is_empty()
            || self.0.values().any(|batch| matches!(batch.produce.delivery, Delivery::Transactional(_)))
    }

    /// The most that the log can hold from an offset on, at this time.
    pub(crate) fn bytes_from(&self, offset: i64, at_ms: u64) -> u64 {
        let later = self
            .0
            .values()
            .filter(|it| it.start_ms <= at_ms && it.last_offset.is_none_or(|last| offset <= last));
        let copy_count =
            |it: &Batch<'_>| if it.produce.delivery == Delivery::Plain { it.unrefused_count } else { 1 };
        later.map(|it| it.produce.size_bytes * u64::from(copy_count(it))).sum()
    }
}

impl PartitionHistory<'_> {
    pub(crate) fn check_producers(&self, report: &mut Report<'_>) {
        self.check_sent(report);
        // A broker forgets a producer with its records, and then stores a retry again. So records that may have been
        // deleted are compared only if one scan has them both.
        let retained_from = if self.retention.has_limit(u64::MAX) {
            i64::MAX
        } else {
            self.retention.deleted_before(u64::MAX)
        };
        let all = self.records.iter().map(|((offset, value), seen)| (*offset, *value, seen.at_ms));
        self.check_order(all.filter(|(offset, ..)| retained_from <= *offset), report);
        for call in self.calls {
            if let Some(scan) = call.scan() {
                if scan.offsets.start < retained_from {
                    self.check_order(
                        scan.records().map(|(offset, value)| (offset, value, call.end_ms)),
                        report,
                    );
                }
                for (value, _) in self.unplaced.iter().filter(|(_, at_ms)| **at_ms <= call.start_ms) {
                    if !self.may_lack(call, scan, *value) {
                        let problem = format_args!("was acknowledged, but is missing");
                        report.add_record(Assertion::Acknowledged, call.end_ms, (None, *value), problem);
                    }
                }
            }
            if let Some(produce) = call.produce().filter(|produce| produce.is_out_of_sequence)
                && !self.may_be_forgotten(call, produce.first)
            {
                let problem =
                    format_args!("was rejected as out of order, although no earlier batch was outstanding");
                report.add_record(Assertion::Sequence, call.end_ms, (None, produce.first), problem);
            }
        }
    }

    fn check_sent(&self, report: &mut Report<'_>) {
        let mut copies: BTreeMap<Value, (u32, u64)> = BTreeMap::new();
        for ((offset, value), seen) in &self.records {
            let record = (Some(*offset), *value);
            match self.batches.get(*value) {
                None => {
                    report.add_record(
                        Assertion::Sent,
                        seen.at_ms,
                        record,
                        format_args!("was never sent there"),
                    );
                }
                Some(batch) if batch.unrefused_count == 0 => {
                    report.add_record(Assertion::Sent, seen.at_ms, record, format_args!("was refused"));
                }
                Some(batch) if batch.produce.delivery == Delivery::Plain => {
                    let (count, at_ms) = copies.entry(*value).or_default();
                    (*count, *at_ms) = (*count + 1, seen.at_ms.max(*at_ms));
                    if batch.unrefused_count < *count {
                        let problem = format_args!("is stored more often than it was sent");
                        report.add_record(Assertion::Retries, *at_ms, record, problem);
                    }
                }
                Some(_) => {}
            }
        }
    }

    /// Checks records in the order of their offsets. Each has the time at which it was seen.
    fn check_order(&self, records: impl Iterator<Item = (i64, Value, u64)>, report: &mut Report<'_>) {
        let mut last = BTreeMap::new();
        for (offset, value, at_ms) in records {
            let at_ms = match self.batches.get(value).map(|batch| batch.produce.delivery) {
                Some(Delivery::Idempotent) => Some(at_ms),
                Some(Delivery::Transactional(it)) => {
                    self.transactions.committed_ms(it).map(|ms| ms.max(at_ms))
                }
                Some(Delivery::Plain) | None => None,
            };
            if let Some(at_ms) = at_ms
                && let Some((number, earlier, earlier_ms)) =
                    last.insert(value.producer, (value.number, offset, at_ms))
                && value.number <= number
            {
                let problem = format_args!("comes after its record {number} at offset {earlier}");
                report.add_record(Assertion::Order, at_ms.max(earlier_ms), (Some(offset), value), problem);
            }
        }
    }

    /// Whether a deletion or compaction explains that a scan lacks a value whose offset is unknown.
    fn may_lack(&self, call: &Call, scan: &Read, value: Value) -> bool {
        let values = || scan.records().map(|(_, value)| value);
        let is_earlier = |other: Value| other.producer == value.producer && other.number < value.number;
        let key_of = |value| self.batches.get(value)?.produce.key;
        let is_superseded = self.retention.config(call.end_ms).is_compacted
            && key_of(value).is_some()
            && values().any(|other| key_of(other) == key_of(value) && !is_earlier(other));
        let may_delete =
            0 < self.retention.deleted_before(call.end_ms) || self.retention.has_limit(call.end_ms);
        let is_hidden =
            self.batches.transaction_of(value).is_some_and(|it| self.transactions.committed_ms(it).is_none());
        is_superseded || is_hidden || may_delete && 0 < scan.offsets.start && !values().any(is_earlier)
    }

    /// Whether a batch may have been stored by an earlier call, and be missing in the leader's local log.
    fn may_be_forgotten(&self, call: &Call, value: Value) -> bool {
        let Some(batch) = self.batches.get(value).filter(|batch| 0 < batch.unrefused_count) else {
            return false;
        };
        let config = self.retention.config(call.end_ms);
        if config.is_compacted {
            // Compaction keeps the last batch of each producer.
            let mut later = self
                .calls
                .iter()
                .filter_map(|other| other.produce().filter(|_| other.start_ms <= call.end_ms));
            if later.any(|other| other.first.producer == value.producer && value.number < other.first.number)
            {
                return true;
            }
        }
        let Some(offset) = batch.last_offset else {
            let mut scans = self.calls.iter().filter(|scan| call.end_ms <= scan.start_ms);
            let may_delete =
                0 < self.retention.deleted_before(call.end_ms) || self.retention.has_limit(call.end_ms);
            return (config.is_tiered || may_delete)
                && scans.all(|it| it.scan().is_none_or(|scan| self.may_lack(it, scan, value)));
        };
        config.is_tiered || self.retained_before(offset.saturating_add(1), call.end_ms).next().is_none()
    }
}

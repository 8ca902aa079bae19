//! The records that clients have seen in a partition, and the assertions about its consumers.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::producers::Batches;
use crate::retention::Retention;
use crate::transactions::Transactions;
use crate::violation::Report;
use crate::{Assertion, Call, Operation, Outcome, Read, Run, Value};

const FIRST_VALUE: Value = Value { producer: 0, number: 0 };

/// What clients know about a value at an offset.
#[derive(Clone, Copy)]
pub(crate) struct Seen {
    /// When it was first acknowledged or read there.
    pub(crate) at_ms: u64,
    is_acknowledged: bool,
}

/// The calls of one partition, and what they show together.
pub(crate) struct PartitionHistory<'a> {
    pub(crate) calls: &'a [&'a Call],
    pub(crate) retention: Retention,
    pub(crate) transactions: &'a Transactions<'a>,
    pub(crate) batches: Batches<'a>,
    pub(crate) records: BTreeMap<(i64, Value), Seen>,
    /// The values that were acknowledged without an offset and never read, with the time of that acknowledgement.
    pub(crate) unplaced: BTreeMap<Value, u64>,
    /// The highest offset of each key.
    latest: BTreeMap<u64, i64>,
}

impl<'a> PartitionHistory<'a> {
    pub(crate) fn new(
        calls: &'a [&'a Call],
        retention: Retention,
        transactions: &'a Transactions<'a>,
    ) -> Self {
        let mut records = BTreeMap::new();
        let mut see = |run: Run, at_ms: u64, is_acknowledged| {
            for record in run.records() {
                let seen = records.entry(record).or_insert(Seen { at_ms, is_acknowledged });
                *seen = Seen {
                    at_ms: at_ms.min(seen.at_ms),
                    is_acknowledged: is_acknowledged | seen.is_acknowledged,
                };
            }
        };
        let mut unplaced = BTreeMap::new();
        for call in calls {
            for run in call.read().iter().flat_map(|read| &read.runs) {
                see(*run, call.end_ms, false);
            }
            let Some(produce) = call.produce() else { continue };
            if let Some(offset) = produce.offset.filter(|_| call.outcome == Outcome::Success) {
                see(Run { offset, first: produce.first, count: produce.count }, call.end_ms, true);
            } else if call.outcome == Outcome::Success {
                unplaced.extend(produce.first.sequence(produce.count).map(|value| (value, call.end_ms)));
            }
        }
        let (mut batches, mut latest) = (Batches::new(calls), BTreeMap::new());
        for ((offset, value), seen) in &mut records {
            seen.is_acknowledged |= unplaced.remove(value).is_some();
            latest.extend(batches.place(*value, *offset).map(|key| (key, *offset)));
        }
        Self { calls, retention, transactions, batches, records, unplaced, latest }
    }

    fn within(&self, offsets: Range<i64>) -> impl Iterator<Item = (i64, Value, Seen)> {
        let keys = (offsets.start, FIRST_VALUE)..(offsets.end.max(offsets.start), FIRST_VALUE);
        self.records.range(keys).map(|((offset, value), seen)| (*offset, *value, *seen))
    }

    pub(crate) fn check_reads(&self, report: &mut Report<'_>) {
        self.check_one_value(report);
        let last_scan =
            self.calls.iter().filter(|call| call.scan().is_some()).max_by_key(|call| call.start_ms);
        let has_markers = self.batches.may_have_markers();
        for call in self.calls {
            if let Some(read) = call.read() {
                self.check_received(call, read, report);
            }
            if let Operation::Fetch(read) = &call.operation {
                let later_scan = last_scan.copied().filter(|scan| call.end_ms <= scan.start_ms);
                let is_complete = self.check_passed(call, read, later_scan, report);
                if is_complete && !has_markers && !self.retention.config(call.end_ms).is_compacted {
                    check_no_gap(call, read, report);
                }
            } else if let Operation::Scan(read) = &call.operation {
                self.check_start(call, read.offsets.start, report);
                self.check_passed(call, read, Some(call), report);
            } else if let Operation::StartOffset(_, start) = call.operation {
                self.check_start(call, start, report);
            } else if let Operation::OutOfRange(_, offset) = call.operation {
                self.check_out_of_range(call, offset, report);
            }
        }
    }

    fn check_one_value(&self, report: &mut Report<'_>) {
        for (one, other) in self.records.iter().zip(self.records.iter().skip(1)) {
            let (((offset, earlier), _), ((other_offset, later), seen)) =
                if one.1.at_ms <= other.1.at_ms { (one, other) } else { (other, one) };
            if offset == other_offset {
                let problem = format_args!("was replaced by {later}");
                report.add_record(Assertion::OneValue, seen.at_ms, (Some(*offset), *earlier), problem);
            }
        }
    }

    /// Checks the records that a consumer has received.
    fn check_received(&self, call: &Call, read: &Read, report: &mut Report<'_>) {
        let mut previous = None;
        for (offset, value) in read.records() {
            let record = (Some(offset), value);
            if let Some(previous) = previous.replace(offset).filter(|previous| offset <= *previous) {
                let problem = format_args!("was received after offset {previous}");
                report.add_record(Assertion::NoSkips, call.end_ms, record, problem);
            }
            if read.is_read_committed
                && let Some(transaction) = self.batches.transaction_of(value)
                && let Some((assertion, cause)) = self.transactions.forbids_read(transaction, call.end_ms)
            {
                report.add_record(assertion, call.end_ms, record, format_args!("is visible, but {cause}"));
            }
        }
    }

    /// Checks that a consumer has received the records that it has passed, and returns whether it has.
    ///
    /// Compaction may remove a record in favour of one that no client has seen. That is ruled out only from the start
    /// offset of a later scan on.
    fn check_passed(
        &self,
        call: &Call,
        read: &Read,
        later_scan: Option<&Call>,
        report: &mut Report<'_>,
    ) -> bool {
        let is_compacted = self.retention.config(call.end_ms).is_compacted;
        let scanned_from = later_scan.and_then(Call::scan).map(|scan| scan.offsets.start);
        let proved_ms = later_scan.filter(|_| is_compacted).map_or(call.end_ms, |scan| scan.end_ms);
        let is_superseded = |offset: i64, value| {
            self.batches.get(value).and_then(|batch| batch.produce.key).is_some_and(|key| {
                scanned_from.is_none_or(|start| offset < start) || self.latest.get(&key) > Some(&offset)
            })
        };
        let mut received: Vec<_> = read.records().collect();
        received.sort_unstable();
        let (end, mut is_complete) = (if call.scan().is_some() { i64::MAX } else { read.offsets.end }, true);
        for (offset, value, seen) in self.within(read.offsets.start..end) {
            if received.binary_search(&(offset, value)).is_ok()
                || read.offsets.end <= offset && call.start_ms <= seen.at_ms
                || is_compacted && is_superseded(offset, value)
            {
                continue;
            }
            let (mut at_ms, mut missing) = (proved_ms.max(seen.at_ms), missing_in(call, seen));
            // Compaction removes aborted records for both isolation levels.
            if let Some(transaction) = self.batches.transaction_of(value)
                && (read.is_read_committed || is_compacted)
            {
                let Some(committed_ms) = self.transactions.committed_ms(transaction) else { continue };
                at_ms = at_ms.max(committed_ms);
                missing = (Assertion::Atomicity, "belongs to a committed transaction, but is missing");
            }
            report.add_record(missing.0, at_ms, (Some(offset), value), format_args!("{}", missing.1));
            is_complete = false;
        }
        is_complete
    }

    /// The records before a start offset that neither a deletion nor retention explains at this time.
    pub(crate) fn retained_before(&self, start: i64, at_ms: u64) -> impl Iterator<Item = (i64, Value, Seen)> {
        let config = self.retention.config(at_ms);
        let is_too_large =
            config.retention_bytes.is_some_and(|limit| limit <= self.batches.bytes_from(start, at_ms));
        let first = if is_too_large { start } else { self.retention.deleted_before(at_ms) };
        self.within(first..start).filter(move |(_, value, _)| {
            let limit = config.retention_ms.zip(self.batches.get(*value));
            limit.is_none_or(|(limit_ms, batch)| at_ms < batch.start_ms.saturating_add(limit_ms))
        })
    }

    fn check_start(&self, call: &Call, start: i64, report: &mut Report<'_>) {
        for (offset, value, seen) in self.retained_before(start, call.end_ms) {
            let problem = format_args!("is gone: the log starts at {start}, beyond any requested deletion");
            report.add_record(
                missing_in(call, seen).0,
                call.end_ms.max(seen.at_ms),
                (Some(offset), value),
                problem,
            );
        }
    }

    /// An offset is in range if the log may neither start after it nor end before it.
    fn check_out_of_range(&self, call: &Call, offset: i64, report: &mut Report<'_>) {
        let mut later = self.within(offset.saturating_sub(1)..i64::MAX);
        if self.retained_before(offset.saturating_add(1), call.end_ms).next().is_some()
            && let Some((at, value, _)) = later.find(|(_, _, seen)| seen.at_ms <= call.start_ms)
        {
            let problem = format_args!("is gone: offset {offset} is out of range");
            report.add_record(Assertion::StableReads, call.end_ms, (Some(at), value), problem);
        }
    }
}

/// The assertion that a call violates if it lacks a record, and a description.
fn missing_in(call: &Call, seen: Seen) -> (Assertion, &'static str) {
    if call.scan().is_none() {
        (Assertion::NoSkips, "was skipped")
    } else if seen.is_acknowledged {
        (Assertion::Acknowledged, "was acknowledged, but the log lacks it")
    } else {
        (Assertion::StableReads, "was read, but the log lacks it")
    }
}

/// Without compaction and markers, each offset has a record, even if no client has seen it.
fn check_no_gap(call: &Call, read: &Read, report: &mut Report<'_>) {
    let Range { start, end } = read.offsets;
    let count: u64 = read.runs.iter().map(|run| u64::from(run.count)).sum();
    if start < end && count < end.abs_diff(start) {
        let text = format_args!("offsets were skipped: only {count} records are between {start} and {end}");
        report.add(Assertion::NoSkips, call.end_ms, text);
    }
}

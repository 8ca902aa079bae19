//! Gives a member locks on the available records among those that the broker has read.

use std::sync::Arc;

use chronik_types::MonotonicMs;

use super::{Settings, SharePartition, State};

/// The offsets of one record batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The first offset.
    pub first: i64,
    /// The last offset, inclusive.
    pub last: i64,
    /// Whether its records are never delivered: it is a marker, or it was aborted and the group reads committed records.
    pub is_skipped: bool,
}

/// What a member asks for.
#[derive(Clone, Copy, Debug)]
pub struct Demand<'a> {
    /// The member's id.
    pub member: &'a Arc<str>,
    /// The number of records.
    pub max_records: i64,
    /// Whether `max_records` may be exceeded up to the end of a batch.
    pub completes_batches: bool,
    /// Whether its response has no records of other partitions yet.
    pub is_first: bool,
}

/// Offsets that a member has acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acquired {
    /// The first offset.
    pub first: i64,
    /// The last offset, inclusive.
    pub last: i64,
    /// The number of this delivery, from 1.
    pub delivery_count: i16,
}

impl Acquired {
    /// Whether the records have failed so often that a response must have no others.
    pub fn is_isolated(&self, settings: &Settings) -> bool {
        isolated_count(1, self.delivery_count - 1, settings).is_some()
    }
}

impl SharePartition {
    /// The first offset that a member could acquire, or `None` if the window is full.
    pub fn next_offset(&self, settings: &Settings) -> Option<i64> {
        self.next_available(self.start_offset, settings).map(|(first, ..)| first)
    }

    /// The first available offsets from `offset` on, and how often they were delivered.
    fn next_available(&self, offset: i64, settings: &Settings) -> Option<(i64, i64, i16)> {
        let from = self.spans.range(..=offset).next_back().map_or(offset, |(first, _)| *first);
        let available =
            self.spans.range(from..).find(|(_, span)| span.state == State::Available && offset <= span.last);
        let in_window = available.map(|(first, span)| (offset.max(*first), span.last, span.delivery_count));
        let limit = self.start_offset.saturating_add(settings.record_locks_max);
        in_window.or((self.end_offset < limit).then_some((self.end_offset, limit - 1, 0)))
    }

    /// Archives the available records from `first` to `last`, because they do not exist or must not be delivered. They
    /// never reach the dead-letter queue. `first` must not lie beyond the end of the window.
    pub fn skip(&mut self, first: i64, last: i64) {
        if last < first || self.end_offset < first || last == i64::MAX {
            return;
        }
        self.extend_to(last);
        let version = super::Version(self.version.0 + 1);
        let mut is_changed = false;
        for span in self.spans_of(first, last).filter(|span| span.state == State::Available) {
            (span.state, span.changed_in, is_changed) = (State::Archived, version, true);
        }
        if is_changed {
            self.version = version;
            self.advance_start();
        }
    }

    /// Acquires records of `batches`, which are all batches of the log from offset `read_from` up to the last of them.
    pub fn acquire(
        &mut self,
        now: MonotonicMs,
        demand: Demand<'_>,
        (read_from, batches): (i64, &[Batch]),
        settings: &Settings,
    ) -> Vec<Acquired> {
        let mut acquired: Vec<Acquired> = Vec::new();
        let (mut offset, mut remaining) = (read_from, demand.max_records);
        while let Some((first, mut last, delivery_count)) = self.next_available(offset, settings) {
            let rest = &batches[batches.partition_point(|batch| batch.last < first)..];
            let Some(batch) = rest.first().filter(|_| read_from <= first) else { break };
            if first < batch.first || batch.is_skipped {
                offset = if first < batch.first { batch.first } else { batch.last.saturating_add(1) };
                self.skip(first, offset - 1);
                continue;
            }
            let isolated = isolated_count(last - first + 1, delivery_count, settings);
            if remaining <= 0 || isolated.is_some() && !(demand.is_first && acquired.is_empty()) {
                break;
            }
            let wanted = first.saturating_add(remaining - 1);
            last = last.min(end_of_run(rest, wanted, demand.completes_batches));
            last = isolated.map_or(last, |count| last.min(first + count - 1));
            let delivery_count = delivery_count.saturating_add(1);
            let until = now.plus_ms(settings.lock_duration_ms);
            self.extend_to(last);
            for span in self.spans_of(first, last) {
                (span.state, span.delivery_count) =
                    (State::Acquired { member: Arc::clone(demand.member), until }, delivery_count);
            }
            match acquired.last_mut().filter(|it| it.last + 1 == first && it.delivery_count == delivery_count)
            {
                Some(previous) => previous.last = last,
                None => acquired.push(Acquired { first, last, delivery_count }),
            }
            if isolated.is_some() {
                break;
            }
            (offset, remaining) = (last + 1, remaining - (last - first + 1));
        }
        acquired
    }
}

/// The last offset to deliver of the adjoining batches at the start of `batches`, if `wanted` is the last one asked for.
fn end_of_run(batches: &[Batch], wanted: i64, completes_batches: bool) -> i64 {
    let mut last = None;
    for batch in batches {
        if batch.is_skipped || last.is_some_and(|last: i64| wanted <= last || last + 1 != batch.first) {
            break;
        }
        last = Some(batch.last);
    }
    last.map_or(wanted, |last| if completes_batches { last } else { last.min(wanted) })
}

/// If records have failed so often that one of them may crash its consumers, the number of them to deliver without any
/// others. It is halved with each delivery, and the last delivery is of one record, so that its neighbours survive.
fn isolated_count(length: i64, delivery_count: i16, settings: &Settings) -> Option<i64> {
    let limit = settings.delivery_count_limit;
    let threshold = (limit / 2 + limit % 2).max(2);
    if delivery_count < threshold {
        None
    } else if limit - 1 <= delivery_count {
        Some(1)
    } else {
        Some((length >> (delivery_count - threshold + 1).min(32)).max(1))
    }
}

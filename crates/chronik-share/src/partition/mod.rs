//! The records in flight of one share partition, at its leader (ADR 49).
//!
//! The window runs from the start offset to the end of what was ever acquired. It is a sequence of spans, each with one
//! state, which are split on demand. A change applies at once and raises the version. The broker stores the changes
//! until it succeeds, and confirms an acknowledgement only when its version is stored (SHARE-2).

mod acknowledge;
mod acquire;
mod backoff;
mod storage;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_types::MonotonicMs;

pub use acknowledge::{AcknowledgeError, AcknowledgeType, Acknowledgement};
pub use acquire::{Acquired, Batch, Demand};
pub use backoff::Backoff;
pub use storage::DeadLetters;

/// A group's effective configs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `share.record.lock.duration.ms`.
    pub lock_duration_ms: u64,
    /// `share.delivery.count.limit`.
    pub delivery_count_limit: i16,
    /// `share.partition.max.record.locks`: the maximum length of the window.
    pub record_locks_max: i64,
    /// Whether the group names a dead-letter queue.
    pub has_dead_letter_queue: bool,
    /// The delay between deliveries.
    pub backoff: Backoff,
}

/// Counts the changes to the durable state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(u64);

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    Available,
    Acquired { member: Arc<str>, until: MonotonicMs },
    Delayed { since: MonotonicMs, until: MonotonicMs },
    Acknowledged,
    Archiving { is_rejected: bool },
    Archived,
}

/// Consecutive offsets with one state. The first offset is its key in the window.
#[derive(Clone, Debug)]
struct Span {
    last: i64,
    state: State,
    delivery_count: i16,
    /// The version in which its durable state last changed.
    changed_in: Version,
}

impl Span {
    fn is_complete(&self) -> bool {
        matches!(self.state, State::Acknowledged | State::Archived)
    }

    /// Ends a delivery that was not accepted.
    fn release(&mut self, now: MonotonicMs, is_rejected: bool, settings: &Settings) {
        self.state = if !is_rejected && self.delivery_count < settings.delivery_count_limit {
            settings.backoff.state(now, now, self.delivery_count)
        } else if settings.has_dead_letter_queue {
            State::Archiving { is_rejected }
        } else {
            State::Archived
        };
    }
}

/// One partition, as one share group consumes it.
#[derive(Clone, Debug)]
pub struct SharePartition {
    start_offset: i64,
    /// The offset after the window.
    end_offset: i64,
    /// Covers the window without holes. The first span is not complete.
    spans: BTreeMap<i64, Span>,
    version: Version,
    stored_version: Version,
}

impl SharePartition {
    /// All earlier records are done.
    pub fn start_offset(&self) -> i64 {
        self.start_offset
    }

    /// The offset after all records in flight.
    pub fn end_offset(&self) -> i64 {
        self.end_offset
    }

    /// The number of records that members hold.
    pub fn acquired_count(&self) -> i64 {
        self.count(|span| matches!(span.state, State::Acquired { .. }))
    }

    /// The number of records below `end_offset` that are not done.
    pub fn lag(&self, end_offset: i64) -> i64 {
        (end_offset - self.start_offset - self.count(Span::is_complete)).max(0)
    }

    /// When the first lock or delay ends.
    pub fn next_deadline(&self) -> Option<MonotonicMs> {
        let deadline = |span: &Span| {
            if let State::Acquired { until, .. } | State::Delayed { until, .. } = span.state {
                Some(until)
            } else {
                None
            }
        };
        self.spans.values().filter_map(deadline).min()
    }

    /// Releases the records whose locks have expired. Returns their number.
    pub fn expire_locks(&mut self, now: MonotonicMs, settings: &Settings) -> i64 {
        self.release_where(now, settings, |_, until| until <= now)
    }

    /// Releases the records of a member whose session has ended. Returns their number.
    pub fn release_member(&mut self, now: MonotonicMs, member: &str, settings: &Settings) -> i64 {
        self.release_where(now, settings, |holder, _| holder == member)
    }

    fn release_where(
        &mut self,
        now: MonotonicMs,
        settings: &Settings,
        is_over: impl Fn(&str, MonotonicMs) -> bool,
    ) -> i64 {
        let (next_version, mut count) = (Version(self.version.0 + 1), 0);
        for (first, span) in &mut self.spans {
            if matches!(&span.state, State::Acquired { member, until } if is_over(member, *until)) {
                span.release(now, false, settings);
                (span.changed_in, self.version) = (next_version, next_version);
                count += span.last - first + 1;
            }
        }
        self.advance_start();
        count
    }

    fn count(&self, is_counted: impl Fn(&Span) -> bool) -> i64 {
        self.spans
            .iter()
            .filter(|(_, span)| is_counted(span))
            .map(|(first, span)| span.last - first + 1)
            .sum()
    }

    fn raise_version(&mut self) -> Version {
        self.version.0 += 1;
        self.version
    }

    /// The spans of exactly these offsets, as far as they are in the window.
    fn spans_of(&mut self, first: i64, last: i64) -> impl Iterator<Item = &mut Span> {
        let end = last.saturating_add(1).max(first);
        for offset in [first, end] {
            if let Some((_, span)) =
                self.spans.range_mut(..offset).next_back().filter(|(_, span)| offset <= span.last)
            {
                let rest = span.clone();
                span.last = offset - 1;
                self.spans.insert(offset, rest);
            }
        }
        self.spans.range_mut(first..end).map(|(_, span)| span)
    }

    /// Extends the window up to `last` with records that were never delivered.
    fn extend_to(&mut self, last: i64) {
        if self.end_offset <= last {
            let span =
                Span { last, state: State::Available, delivery_count: 0, changed_in: Version::default() };
            self.spans.insert(self.end_offset, span);
            self.end_offset = last + 1;
        }
    }

    /// Drops the complete records at the start of the window.
    fn advance_start(&mut self) {
        while let Some(entry) = self.spans.first_entry().filter(|entry| entry.get().is_complete()) {
            self.start_offset = entry.remove().last + 1;
        }
    }
}

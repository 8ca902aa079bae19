//! Counts the records between offsets (ADR 81).
//!
//! Transaction markers, aborted records and compaction leave offsets that a consumer never receives. Only partitions
//! that can have such offsets are read, within a budget. An offset that was not read counts as a record.

mod scan;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::iter::Sum;
use std::time::Duration;

use chronik_client::{Client, Deadline};
use chronik_types::TopicPartition;

use crate::layout::Layout;
use crate::text::{counted, with_separators};

/// How long a result is reused. Compaction changes a count without changing any offset.
const LIFETIME: Duration = Duration::from_mins(1);
/// Counting may take one part in this many of the remaining time.
const TIME_DIVISOR: u32 = 3;

/// A number of records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    /// The number.
    pub records: u64,
    /// Whether the number is only an upper bound.
    pub is_bound: bool,
}

impl Count {
    /// Formats the number with its noun: `1 record`, `at most 60 records`.
    pub fn describe(self) -> String {
        format!("{}{}", if self.is_bound { "at most " } else { "" }, counted(self.records, "record"))
    }
}

impl fmt::Display for Count {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.is_bound { "≤ " } else { "" }, with_separators(self.records))
    }
}

impl Sum for Count {
    fn sum<I: Iterator<Item = Self>>(counts: I) -> Self {
        counts.fold(Self::default(), |sum, count| Self {
            records: sum.records.saturating_add(count.records),
            is_bound: sum.is_bound || count.is_bound,
        })
    }
}

/// The offsets between which records are to be counted.
#[derive(Debug, Default)]
pub struct Boundaries(BTreeMap<TopicPartition, BTreeSet<i64>>);

impl Boundaries {
    /// Adds the range `from..until` of a partition whose high watermark is `end`.
    pub fn add(&mut self, id: &TopicPartition, from: i64, until: i64, end: i64) {
        if from < until {
            self.0.entry(id.clone()).or_default().extend([from, until, end]);
        }
    }
}

/// What is known about the records of partitions.
#[derive(Clone, Debug, Default)]
pub struct RecordCounts(BTreeMap<TopicPartition, Examined>);

#[derive(Clone, Debug)]
struct Examined {
    /// The high watermark.
    end: i64,
    kind: Kind,
    /// Adjacent ranges, in ascending order.
    parts: Vec<Part>,
    expiry: Deadline,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Nothing suggests that an offset has no record.
    Plain,
    Transactional,
    Compacted,
}

/// The range `from..until`, which has `records` records before `next`, and has not been read from there on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Part {
    from: i64,
    until: i64,
    next: i64,
    records: u64,
}

impl RecordCounts {
    /// Counts the records between the boundaries, continuing from these results. Failures only leave offsets unread.
    #[must_use]
    pub fn update(
        &self,
        client: &Client,
        layout: &Layout,
        boundaries: Boundaries,
        deadline: Deadline,
    ) -> Self {
        let (mut counts, new, grown) = self.carry_over(boundaries);
        let deadline = deadline.at_most(deadline.remaining().unwrap_or_default() / TIME_DIVISOR);
        let scanner = scan::Scanner { client, layout, deadline };
        scanner.classify(&mut counts.0, &new, &grown);
        scanner.read(&mut counts.0);
        counts
    }

    /// Divides the partitions at the boundaries, and keeps the results that still apply. Also returns the partitions that
    /// have no results, and the plain ones that have grown.
    fn carry_over(&self, boundaries: Boundaries) -> (Self, Vec<TopicPartition>, Vec<TopicPartition>) {
        let (mut counts, mut new, mut grown) = (BTreeMap::new(), Vec::new(), Vec::new());
        for (id, offsets) in boundaries.0 {
            let Some(&end) = offsets.last() else { continue };
            let known = self.0.get(&id).filter(|it| it.end <= end && it.expiry.remaining().is_some());
            let parts = offsets.iter().zip(offsets.iter().skip(1)).map(|(&from, &until)| {
                let begun = known
                    .and_then(|it| it.parts.get(it.parts.partition_point(|part| part.from < from)))
                    .filter(|it| it.from == from && it.next <= until);
                begun.map_or(Part { from, until, next: from, records: 0 }, |it| Part { until, ..*it })
            });
            let parts = parts.collect();
            match known {
                None => new.push(id.clone()),
                Some(known) if known.kind == Kind::Plain && known.end < end => grown.push(id.clone()),
                Some(_) => {}
            }
            let (kind, expiry) =
                known.map_or((Kind::Plain, Deadline::after(LIFETIME)), |it| (it.kind, it.expiry));
            counts.insert(id, Examined { end, kind, parts, expiry });
        }
        (Self(counts), new, grown)
    }

    /// Adds newer results for some partitions.
    pub(crate) fn extend(&mut self, newer: Self) {
        self.0.extend(newer.0);
    }

    /// Returns the number of records in `from..until` that a `read_committed` consumer receives.
    pub fn between(&self, id: &TopicPartition, from: i64, until: i64) -> Count {
        let offsets = u64::try_from(until.saturating_sub(from)).unwrap_or(0);
        let Some(examined) = self.0.get(id).filter(|it| it.kind != Kind::Plain) else {
            return Count { records: offsets, is_bound: false };
        };
        let parts = || examined.parts.iter().filter(|part| from <= part.from && part.next <= until);
        let unread = offsets.saturating_sub(parts().map(|part| part.next.abs_diff(part.from)).sum());
        let records: u64 = parts().map(|part| part.records).sum();
        Count { records: records.saturating_add(unread), is_bound: unread > 0 }
    }
}

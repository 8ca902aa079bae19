//! Isolation levels, and the records that open transactions hold back from a `read_committed` reader.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use chronik_client::{Client, Deadline};
use chronik_types::TopicPartition;

use super::Range;
use crate::error::AdminError;
use crate::layout::Layout;
use crate::offsets::{OffsetSpec, missing_offset_error, offsets_at};
use crate::text::{abbreviated_list, counted};

/// The interval between lookups of the last stable offsets.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Kafka's `isolation.level`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Isolation {
    /// Skips aborted transactions, and stops at the first open one.
    #[default]
    ReadCommitted,
    /// Reads all records below the high watermark.
    ReadUncommitted,
}

impl FromStr for Isolation {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.to_ascii_lowercase().replace('-', "_").as_str() {
            "read_committed" => Ok(Self::ReadCommitted),
            "read_uncommitted" => Ok(Self::ReadUncommitted),
            _ => Err(format!("the isolation level must be read_committed or read_uncommitted, not '{text}'")),
        }
    }
}

impl Isolation {
    /// The offset up to which a partition can be read.
    pub const fn end(self) -> OffsetSpec {
        match self {
            Self::ReadCommitted => OffsetSpec::StableEnd,
            Self::ReadUncommitted => OffsetSpec::End,
        }
    }
}

/// The wanted ranges that reach beyond the last stable offset, each with that offset.
#[derive(Debug, Default)]
pub struct HeldBack(BTreeMap<TopicPartition, (Range, i64)>);

impl HeldBack {
    /// How long an export waits for transactions to end. A busy transactional producer always has a short one open.
    pub const WAIT: Duration = Duration::from_secs(2);

    /// Finds the ranges that cannot be read to their end, after waiting up to `wait` for their transactions.
    pub fn find(
        client: &Client,
        layout: &Layout,
        wanted: &[(TopicPartition, Range)],
        isolation: Isolation,
        wait: Duration,
        timeout: Duration,
    ) -> Result<Self, AdminError> {
        let wanted = wanted
            .iter()
            .filter(|(_, range)| isolation == Isolation::ReadCommitted && range.from < range.until);
        let mut held = Self(wanted.map(|(id, range)| (id.clone(), (*range, range.from))).collect());
        let waiting = Deadline::after(wait);
        loop {
            let deadline = Deadline::after(timeout);
            let stable = offsets_at(client, layout, held.0.keys().cloned(), OffsetSpec::StableEnd, deadline)?;
            for (id, (_, offset)) in &mut held.0 {
                *offset =
                    stable.get(id).ok_or_else(|| missing_offset_error(client, layout, id, deadline))?.offset;
            }
            held.0.retain(|_, (range, stable)| *stable < range.until);
            if held.is_empty() || !waiting.pause(POLL_INTERVAL) {
                return Ok(held);
            }
        }
    }

    /// Returns whether all ranges can be read.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Shortens a wanted range to the part that can be read.
    pub fn readable(&self, id: &TopicPartition, range: Range) -> Range {
        self.0.get(id).map_or(range, |(_, stable)| Range { from: range.from, until: range.from.max(*stable) })
    }

    /// Removes the ranges that a reader at these positions has completed, because their transactions have ended.
    pub fn release(&mut self, positions: &BTreeMap<TopicPartition, i64>) {
        self.0.retain(|id, (range, _)| positions.get(id).is_some_and(|next| *next < range.until));
    }

    /// Keeps only the partitions for which `is_kept` returns true.
    pub fn retain(&mut self, is_kept: impl Fn(&TopicPartition) -> bool) {
        self.0.retain(|id, _| is_kept(id));
    }
}

impl fmt::Display for HeldBack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = self.0.values().map(|(range, stable)| range.until.abs_diff(range.from.max(*stable)));
        let records = counted(counts.fold(0, u64::saturating_add), "record");
        let positions: Vec<String> =
            self.0.iter().map(|(id, (_, stable))| format!("{id} from offset {stable}")).collect();
        write!(f, "an open transaction holds back up to {records}, in {}", abbreviated_list(&positions))
    }
}

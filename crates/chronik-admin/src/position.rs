//! Parses positions such as `start`, `5192`, `-10` or `2h`, and selects the partitions that a command applies to.

use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};
use chronik_types::{TimestampMs, TopicPartition};

use crate::error::AdminError;
use crate::groups::describe_group;
use crate::layout::Layout;
use crate::offsets::{OffsetSpec, missing_offset_error, offsets_at};
use crate::records::Isolation;
use crate::text::{counted, parse_integer};
use crate::time::{iso_time, parse_timestamp};

/// A position in a partition, as a user enters it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// The log start offset.
    Start,
    /// The log end offset.
    End,
    /// An offset.
    Offset(i64),
    /// A signed number of offsets from a base that depends on the command.
    Shift(i64),
    /// A time.
    Time(TimestampMs),
}

impl Position {
    /// Parses a position. A time such as `2h` counts back from `now`.
    pub fn parse(text: &str, now: TimestampMs) -> Result<Self, String> {
        let text = text.trim();
        match text.to_ascii_lowercase().as_str() {
            "start" | "beginning" | "earliest" => return Ok(Self::Start),
            "end" | "latest" => return Ok(Self::End),
            _ => {}
        }
        if let Some(number) = parse_integer::<i64>(text) {
            return Ok(if text.starts_with(['+', '-']) { Self::Shift(number) } else { Self::Offset(number) });
        }
        let expected = if text.starts_with('@') {
            "expected milliseconds since 1970, such as @1797888600000, not seconds or microseconds"
        } else {
            "expected 'start', 'end', an offset such as 5192, a shift such as -10, or a time such as 2h, 21:30, \
             2026-12-21T21:30 or @1797888600000"
        };
        parse_timestamp(text, now).map(Self::Time).ok_or_else(|| expected.to_owned())
    }
}

/// A partition's offsets, and the offset of a position in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resolved {
    /// The log start offset.
    pub start: i64,
    /// The high watermark.
    pub end: i64,
    /// The position's offset, which may be outside `start..=end`.
    pub wanted: i64,
}

impl Resolved {
    /// Returns the existing offset that is nearest to the position.
    pub fn clamped(self) -> i64 {
        self.wanted.min(self.end).max(self.start)
    }
}

impl Position {
    /// Returns the time in ISO 8601 if this position is a time, to show how the argument was interpreted.
    pub fn as_iso_time(self) -> Option<String> {
        if let Self::Time(time) = self { iso_time(time) } else { None }
    }

    /// Whether both positions are offsets, or both are times, and this one is later.
    pub fn is_after(self, other: Self) -> bool {
        match (self, other) {
            (Self::Offset(one), Self::Offset(other)) => one > other,
            (Self::Time(one), Self::Time(other)) => one.0 > other.0,
            _ => false,
        }
    }

    /// Resolves this position in each partition. A shift counts forward from the start, or back from the end.
    pub fn resolve(
        self,
        client: &Client,
        layout: &Layout,
        ids: &[TopicPartition],
        deadline: Deadline,
    ) -> Result<BTreeMap<TopicPartition, Resolved>, AdminError> {
        self.resolve_with(client, layout, ids, Isolation::ReadCommitted, deadline)
    }

    /// Like [`Self::resolve`]. With `read_uncommitted`, a time is also found beyond the last stable offset.
    pub fn resolve_with(
        self,
        client: &Client,
        layout: &Layout,
        ids: &[TopicPartition],
        isolation: Isolation,
        deadline: Deadline,
    ) -> Result<BTreeMap<TopicPartition, Resolved>, AdminError> {
        let find = |spec| {
            let found = offsets_at(client, layout, ids.iter().cloned(), spec, deadline)?;
            let offset = |id| found.get(id).ok_or_else(|| missing_offset_error(client, layout, id, deadline));
            ids.iter().map(|id| Ok(offset(id)?.offset)).collect::<Result<Vec<i64>, AdminError>>()
        };
        let (starts, ends) = (find(OffsetSpec::Start)?, find(OffsetSpec::End)?);
        let wanted = match self {
            Self::Start => starts.clone(),
            Self::End => ends.clone(),
            Self::Offset(offset) => vec![offset; ids.len()],
            Self::Shift(by) => {
                let bases = if by < 0 { &ends } else { &starts };
                bases.iter().map(|base| base.saturating_add(by)).collect()
            }
            Self::Time(time) if isolation == Isolation::ReadUncommitted => {
                let found = find(OffsetSpec::UncommittedTime(time))?.into_iter().zip(&ends);
                found.map(|(offset, end)| if offset < 0 { *end } else { offset }).collect()
            }
            Self::Time(time) => {
                // The lookup returns -1 if no record below the last stable offset is that new. Records above it may be.
                let stable_ends = find(OffsetSpec::StableEnd)?;
                let found = find(OffsetSpec::Time(time))?.into_iter().zip(stable_ends);
                found.map(|(offset, stable_end)| if offset < 0 { stable_end } else { offset }).collect()
            }
        };
        let offsets = starts.into_iter().zip(ends).zip(wanted);
        let resolved = offsets.map(|((start, end), wanted)| Resolved { start, end, wanted });
        Ok(ids.iter().cloned().zip(resolved).collect())
    }

    /// Describes a number that is past the end of all partitions, or of one that `is_affected` selects.
    pub fn past_end(
        self,
        resolved: &BTreeMap<TopicPartition, Resolved>,
        is_affected: impl Fn(&TopicPartition, &Resolved) -> bool,
    ) -> Option<String> {
        let (Self::Offset(number) | Self::Shift(number)) = self else { return None };
        let is_past_all = resolved.values().all(|it| it.wanted > it.end);
        let (id, found) =
            resolved.iter().find(|(id, it)| it.wanted > it.end && (is_past_all || is_affected(id, it)))?;
        // Ten digits are a time in seconds, and thirteen a time in milliseconds.
        let remedy = match number.checked_ilog10() {
            Some(9) => format!("for a time in seconds, write @{number}000"),
            Some(12) => format!("for a time in milliseconds, write @{number}"),
            Some(_) | None if is_past_all => "use a smaller offset, or 'end'".to_owned(),
            Some(_) | None => "select partitions with -p, or use 'end'".to_owned(),
        };
        Some(format!(
            "offset {} is past the end of {id}, which is offset {}; {remedy}",
            found.wanted, found.end
        ))
    }
}

/// The partitions that a command applies to.
#[derive(Clone, Copy, Debug)]
pub struct Selection<'a> {
    /// The topics. If empty, all topics that the group consumes.
    pub topics: &'a [String],
    /// The partitions of each topic. If empty, all partitions.
    pub partitions: &'a [i32],
    /// The consumer group, if any.
    pub group: Option<&'a str>,
}

impl Selection<'_> {
    /// Fetches the metadata of the selected topics.
    pub fn layout(&self, client: &Client, deadline: Deadline) -> Result<Layout, AdminError> {
        match self.group {
            Some(group) if self.topics.is_empty() => {
                let group = describe_group(client, group, deadline)?;
                let topics: std::collections::BTreeSet<String> =
                    group.partitions.iter().map(|partition| partition.topic.to_string()).collect();
                Layout::fetch(client, topics, deadline)
            }
            Some(_) | None => Layout::fetch(client, self.topics, deadline),
        }
    }

    /// Returns the selected partitions. Fails if one does not exist.
    pub fn ids(&self, layout: &Layout) -> Result<Vec<TopicPartition>, AdminError> {
        for wanted in self.partitions {
            if let Some(topic) =
                layout.topics.iter().find(|(_, topic)| topic.partitions.iter().all(|it| it.index != *wanted))
            {
                let count = topic.1.partitions.len();
                return Err(AdminError::Invalid(format!(
                    "partition {wanted} does not exist: {} has {}",
                    topic.0,
                    counted(count, "partition")
                )));
            }
        }
        let is_selected =
            |id: &TopicPartition| self.partitions.is_empty() || self.partitions.contains(&id.partition.0);
        Ok(layout.ids().filter(is_selected).collect())
    }
}

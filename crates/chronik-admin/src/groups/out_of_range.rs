//! Finds the positions of a group that are outside the log. The lag counts only existing records, so it hides them.

use std::collections::BTreeMap;
use std::ops::Range;

use chronik_types::TopicPartition;
use serde::Serialize;

use super::{Group, STREAMS};
use crate::layout::Layout;
use crate::offsets::Offsets;
use crate::text::{counted, shell_quote, with_separators};

/// The partitions that a suggested reset names.
const RESET_PARTITIONS_MAX: usize = 20;

/// Where a group's offset is, if it is outside a partition's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Outside {
    /// Retention or a trim has deleted unread offsets.
    BeforeStart,
    /// The log has lost offsets, or the offset belongs to another log.
    AfterEnd,
}

impl Outside {
    /// Compares an offset with the bounds of its log, as far as they are known.
    pub(super) fn of(offset: i64, start: Option<i64>, end: Option<i64>) -> Option<Self> {
        if start.is_some_and(|start| offset < start) {
            Some(Self::BeforeStart)
        } else {
            end.is_some_and(|end| (0..offset).contains(&end)).then_some(Self::AfterEnd)
        }
    }
}

/// Why a group's consumers cannot continue at its offsets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct OutOfRange {
    /// The offsets that were deleted before the group read them. They may include markers and acknowledged records.
    pub deleted_offset_count: u64,
    /// The partitions in which the group's offset is beyond the log end.
    pub beyond_end_count: usize,
    /// The offsets, and where the consumers continue.
    pub reason: String,
    /// A command that moves the offsets into the log, or an instruction.
    pub remedy: String,
}

impl OutOfRange {
    /// Returns a few words for a table.
    pub fn label(&self) -> String {
        match self.deleted_offset_count {
            0 => "beyond the log end".to_owned(),
            count => format!("{} deleted", counted(count, "unread offset")),
        }
    }
}

/// Offsets of one partition.
type Span<'a> = (&'a TopicPartition, Range<i64>);

fn number(offset: i64) -> String {
    with_separators(offset.unsigned_abs())
}

fn offset_count(spans: &[Span<'_>]) -> u64 {
    spans.iter().map(|(_, range)| range.end.abs_diff(range.start)).fold(0, u64::saturating_add)
}

/// Names the first span, and counts the others: `offsets 10 to 99 of orders-0 and 5 offsets of 2 other partitions`.
fn describe(spans: &[Span<'_>]) -> Option<String> {
    let ((id, range), others) = spans.split_first()?;
    let first = if range.start + 1 == range.end {
        format!("offset {} of {id}", number(range.start))
    } else {
        format!("offsets {} to {} of {id}", number(range.start), number(range.end - 1))
    };
    Some(match others.len() {
        0 => first,
        count => {
            format!(
                "{first} and {} of {}",
                counted(offset_count(others), "offset"),
                counted(count, "other partition")
            )
        }
    })
}

impl Group {
    /// Returns the offsets that are outside their logs. Fetch `starts` before the group and `ends` after it, or a group
    /// that commits meanwhile seems to have some.
    pub fn out_of_range(&self, starts: &Offsets, ends: &Offsets) -> Option<OutOfRange> {
        self.out_of_range_in(|_| true, starts, ends)
    }

    /// Like [`Self::out_of_range`], in the selected topics.
    pub fn out_of_range_in(
        &self,
        is_selected: impl Fn(&str) -> bool,
        starts: &Offsets,
        ends: &Offsets,
    ) -> Option<OutOfRange> {
        let (mut deleted, mut beyond) = (Vec::new(), Vec::new());
        for (id, &offset) in self.commits.iter().flatten().filter(|(id, _)| is_selected(&id.topic)) {
            let (start, end) = (starts.get(id).map(|it| it.offset), ends.get(id).map(|it| it.offset));
            match Outside::of(offset, start, end) {
                Some(Outside::BeforeStart) => deleted.push((id, offset..start?)),
                Some(Outside::AfterEnd) => beyond.push((id, end?..offset)),
                None => {}
            }
        }
        let deleted_offset_count = offset_count(&deleted);
        let (reason, remedy) = if let Some(offsets) = describe(&deleted) {
            let were = if deleted_offset_count == 1 {
                "was deleted before it was"
            } else {
                "were deleted before they were"
            };
            let read = if self.is_share() { "acknowledged" } else { "read" };
            (format!("{offsets} {were} {read}; {}", self.reset_effect()), self.remedy(&deleted, "start"))
        } else {
            let (id, range) = beyond.first()?;
            let others = match beyond.len() - 1 {
                0 => String::new(),
                count => format!(", as in {}", counted(count, "other partition")),
            };
            let effect = if self.is_share() { "the lag may be too low" } else { self.reset_effect() };
            let (offset, end) = (number(range.end), number(range.start));
            let reason = format!("offset {offset} of {id} is beyond the log end {end}{others}; {effect}");
            (reason, self.remedy(&beyond, "end"))
        };
        Some(OutOfRange { deleted_offset_count, beyond_end_count: beyond.len(), reason, remedy })
    }

    /// Returns the unread offsets that the group loses if `deleted` are removed from the starts of their logs.
    fn unread_among<'a>(&self, deleted: &'a BTreeMap<TopicPartition, Range<i64>>) -> Vec<Span<'a>> {
        let topics = self.topics();
        let read = deleted.iter().filter(|(id, _)| topics.contains(&id.topic));
        let unread = read.filter_map(|(id, range)| Some((id, self.next_offset(id, range.start)?..range.end)));
        unread.filter(|(_, range)| !range.is_empty()).collect()
    }

    /// Returns the partitions in which deleting these offsets removes some that the group has not read, and a warning.
    pub fn loss_by_trim<'a>(
        &self,
        deleted: &'a BTreeMap<TopicPartition, Range<i64>>,
    ) -> Option<(Vec<&'a TopicPartition>, String)> {
        let unread = self.unread_among(deleted);
        let read = if self.is_share() { "acknowledged" } else { "read" };
        let warning = format!(
            "{} has not {read} {}; after the trim, {}",
            self.id,
            describe(&unread)?,
            self.reset_effect()
        );
        Some((unread.into_iter().map(|(id, _)| id).collect(), warning))
    }

    /// Says where consumers continue if they have no offset in the log.
    fn reset_effect(&self) -> &'static str {
        if self.is_share() {
            "its consumers continue at the log start"
        } else if self.kind == STREAMS {
            "auto.offset.reset applies, and earliest, the default of Kafka Streams, continues at the log start"
        } else {
            "auto.offset.reset applies, and latest, the consumer's default, skips all remaining records"
        }
    }

    /// Suggests a reset of the affected partitions of the first topic. One of all partitions would move the others too.
    fn remedy(&self, spans: &[Span<'_>], to: &str) -> String {
        if self.is_active() {
            return "wait until its consumers commit, or stop them and reset the group".to_owned();
        }
        let topic = spans.first().map_or("", |(id, _)| &id.topic);
        let affected = spans.iter().take_while(|(id, _)| *id.topic == *topic).take(RESET_PARTITIONS_MAX);
        let partitions: Vec<String> = affected.map(|(id, _)| id.partition.0.to_string()).collect();
        let (group, topic) = (shell_quote(&self.id), shell_quote(topic));
        format!("chronik group reset {group} --topic {topic} -p {} --to {to}", partitions.join(","))
    }

    /// Returns what tells consumption from the other causes of a falling lag.
    pub fn progress(&self, layout: &Layout, starts: &Offsets) -> Progress {
        let mut progress = Progress { committed: (!self.is_share()).then_some(0), deleted: 0 };
        for id in self.partitions(layout) {
            let Some(next) = self.next_offset(&id, 0) else { continue };
            progress.committed = progress.committed.map(|sum| sum.wrapping_add(next));
            let deleted = starts.get(&id).map_or(0, |start| start.offset.saturating_sub(next).max(0));
            progress.deleted = progress.deleted.wrapping_add(deleted);
        }
        progress
    }
}

/// Sums over a group's partitions. Only their changes have a meaning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The committed offsets. A share group has none, because it can acknowledge records without moving its offset.
    pub committed: Option<i64>,
    /// The deleted offsets after the group's positions.
    pub deleted: i64,
}

//! Replays dead letters: writes their records again, with new timestamps, to the partitions that they came from.
//!
//! The plan reads all selected letters and checks each against its target. The run reads them again, so memory use does
//! not depend on their number. It reads only the offsets of the plan, and therefore not the letters of records that fail
//! again. The letters stay in their queue.

mod offsets;
mod originals;
mod target;
mod writer;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chronik_client::{Client, Deadline};
use chronik_types::{TimestampMs, TopicPartition};
use serde::Serialize;

use super::dead_letter::{dead_letter_origin, with_error_headers};
use super::producer::target_layout;
use super::{
    Filter, HeldBack, Isolation, NewRecord, PartitionSource, Partitioner, Producer, Range, Reader, Record,
    WriteCheck, WriteTool,
};
use crate::error::AdminError;
use crate::layout::Layout;
use crate::position::{Position, Selection};
use crate::schemas::{Decoded, Decoder, RegistryError};
use crate::text::{counted, with_separators};
pub use offsets::OffsetRanges;
pub use originals::Originals;
use target::Target;
pub use writer::ReplayProgress;
use writer::Writer;

/// What to replay.
#[derive(Clone, Debug, Default)]
pub struct ReplayOptions {
    /// The dead-letter queue.
    pub queue: String,
    /// The partitions of the queue. If empty, all.
    pub partitions: Vec<i32>,
    /// The first position, by default the start.
    pub from: Option<Position>,
    /// The position to stop before, by default the end.
    pub until: Option<Position>,
    /// Exact offsets, instead of the partitions and positions.
    pub offsets: Option<OffsetRanges>,
    /// Selects letters by their records, and the headers that describe their failure.
    pub filter: Filter,
    /// The target of all letters, instead of the topic in their headers.
    pub target: Option<String>,
    /// Whether the records get the headers that describe their failure.
    pub keeps_error_headers: bool,
    /// Whether all records are partitioned by key, even if their letters name a partition of the target.
    pub by_key: bool,
    /// The partitioner, if the user has chosen one.
    pub partitioner: Option<Partitioner>,
    /// The tool that replays.
    pub tool: WriteTool,
}

/// The letters that a replay will write.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ReplayPlan {
    /// The letters of each target topic, sorted by name.
    pub targets: Vec<PlannedReplay>,
    /// The offsets from the first to the last letter of each partition.
    pub offsets: OffsetRanges,
    /// The number of letters that were read, including those that the filter excludes.
    pub scanned_count: usize,
    /// The number of records that are partitioned by key. The others return to their partitions.
    pub by_key_count: usize,
    /// How the records may differ from those of the targets' producers, and which partitions are unavailable.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The letters for one topic.
#[derive(Clone, Debug, Serialize)]
pub struct PlannedReplay {
    /// The target topic.
    pub topic: String,
    /// The number of letters.
    pub record_count: usize,
    /// The offsets in the queue from the first to the last of them.
    pub offsets: OffsetRanges,
}

impl ReplayPlan {
    /// Returns the number of letters.
    pub fn record_count(&self) -> usize {
        self.targets.iter().map(|target| target.record_count).sum()
    }
}

/// A replay that has not written all records of its plan.
#[derive(Debug)]
pub struct IncompleteReplay {
    /// What it has written.
    pub progress: ReplayProgress,
    planned_count: usize,
    cause: AdminError,
}

impl IncompleteReplay {
    /// Converts it to an error. `continuation` says how to replay the offsets that remain.
    pub fn to_error(&self, continuation: &str) -> AdminError {
        let ReplayProgress { written_count, rest, repeat_count } = &self.progress;
        let operation = format!(
            "replayed only {} of {}",
            with_separators(*written_count as u64),
            counted(self.planned_count, "dead letter")
        );
        let cause = &self.cause;
        let reason = match repeat_count {
            _ if rest.is_empty() => cause.to_string(),
            0 => format!("{cause}. To continue, {continuation}"),
            count => format!(
                "{cause}. To continue, which may write {} twice, {continuation}",
                counted(*count, "record")
            ),
        };
        if cause.is_unavailable() {
            AdminError::Unavailable { operation, reason }
        } else if matches!(cause, AdminError::NotPermitted { .. }) {
            AdminError::NotPermitted { operation, reason }
        } else {
            AdminError::Rejected { operation, reason }
        }
    }
}

/// Is called for each letter that is read. An error stops the replay, and is the reason.
type Proceed<'a> = &'a mut dyn FnMut() -> Result<(), String>;

/// One replay.
#[derive(Debug)]
pub struct Replay {
    client: Client,
    decoder: Decoder,
    options: ReplayOptions,
    timeout: Duration,
    originals: Originals,
    targets: BTreeMap<String, Target>,
    checks: BTreeMap<String, WriteCheck>,
    /// The warnings about targets that lack a partition which a letter names.
    shrunk: BTreeSet<String>,
    /// The number of share groups' letters whose copy has replaced the original.
    copy_count: usize,
}

impl Replay {
    /// Creates a replay. `decoder` gives the filter its text, and `timeout` applies to each request.
    pub fn new(client: Client, decoder: Decoder, options: ReplayOptions, timeout: Duration) -> Self {
        let originals = Originals::new(client.clone(), timeout);
        let (targets, checks, shrunk) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        Self { client, decoder, options, timeout, originals, targets, checks, shrunk, copy_count: 0 }
    }

    /// Reads the letters, and fails if one cannot be replayed. `proceed` is called for each, and may stop the plan.
    pub fn plan(&mut self, proceed: Proceed<'_>) -> Result<ReplayPlan, AdminError> {
        if let Some(topic) = self.options.target.clone() {
            if topic == self.options.queue {
                return Err(AdminError::Invalid(format!(
                    "cannot replay {topic} into itself; name another target topic"
                )));
            }
            self.target(&topic)?;
        }
        let (mut reader, partitioner) = (self.select()?, self.options.partitioner.unwrap_or_default());
        let (mut plan, mut targets) = (ReplayPlan::default(), BTreeMap::new());
        self.copy_count = 0;
        while let Some(letter) = reader.next(self.timeout)? {
            proceed().map_err(AdminError::Invalid)?;
            plan.scanned_count += 1;
            let Some((topic, record)) = self.convert(&letter)? else { continue };
            let target = self.target(&topic)?;
            target
                .check(&record)
                .map_err(|cause| refusal(&letter, &format!("{topic} {cause}; change the topic's config")))?;
            if let Some(cause) = target.outage(&record, partitioner) {
                return Err(AdminError::Unavailable {
                    operation: format!(
                        "cannot replay {}-{}:{}",
                        letter.topic, letter.partition, letter.offset
                    ),
                    reason: format!("{cause}; run 'chronik status' for details"),
                });
            }
            plan.warnings.extend(self.check(&topic)?.warnings(&record, PartitionSource::Letter));
            plan.by_key_count += usize::from(record.partition.is_none());
            let planned = targets.entry(topic.clone()).or_insert_with(|| PlannedReplay {
                topic,
                record_count: 0,
                offsets: OffsetRanges::default(),
            });
            planned.record_count += 1;
            planned.offsets.extend_to(letter.partition, letter.offset);
            plan.offsets.extend_to(letter.partition, letter.offset);
        }
        if let Some(notice) = reader.take_deletion_notice() {
            return Err(self.rejected(format!("{notice}; try again")));
        }
        plan.targets = targets.into_values().collect();
        let outages = self.targets.values().flat_map(|target| target.unavailable.values());
        plan.warnings.extend(outages.map(|cause| format!("{cause}, but no selected letter goes there")));
        plan.warnings.extend(self.shrunk.iter().cloned());
        plan.warnings.extend(WriteCheck::lost_headers_warning(self.copy_count));
        Ok(plan)
    }

    /// Writes the records of a plan from [`Self::plan`]. `proceed` is called for each letter, and may stop the replay.
    pub fn run(
        &mut self,
        plan: &ReplayPlan,
        now: &dyn Fn() -> TimestampMs,
        proceed: Proceed<'_>,
    ) -> Result<(), Box<IncompleteReplay>> {
        let (mut writer, planned_count) = (Writer::new(plan.offsets.clone()), plan.record_count());
        let cause = match self.write(plan, &mut writer, now, proceed) {
            Ok(()) if writer.progress.written_count >= planned_count => return Ok(()),
            Ok(()) => {
                writer.progress.rest = OffsetRanges::default();
                AdminError::Invalid(format!(
                    "the others were deleted from {} after the plan",
                    self.options.queue
                ))
            }
            Err(cause) => cause,
        };
        Err(Box::new(IncompleteReplay { progress: writer.progress, planned_count, cause }))
    }

    fn write(
        &mut self,
        plan: &ReplayPlan,
        writer: &mut Writer,
        now: &dyn Fn() -> TimestampMs,
        proceed: Proceed<'_>,
    ) -> Result<(), AdminError> {
        let timeout = self.timeout;
        let deadline = || Deadline::after(timeout);
        for (topic, target) in &self.targets {
            let producer = Producer::new(self.client.clone(), topic, now().0.unsigned_abs(), deadline())?;
            let producer = producer.with_partitioner(self.options.partitioner.unwrap_or_default());
            writer.producers.insert(topic.clone(), producer.with_compression(target.compression));
        }
        // A record that is sent alone is rejected alone, so that the replay can continue exactly there.
        let sends_each = self.targets.values().any(Target::may_reject);
        let queue = self.options.queue.clone();
        let layout = Layout::fetch(&self.client, [&queue], deadline())?;
        let ranges =
            plan.offsets.0.iter().map(|(index, range)| (TopicPartition::new(queue.as_str(), *index), *range));
        let mut reader = Reader::new(self.client.clone(), layout, ranges);
        while let Some(letter) = reader.next(timeout)? {
            if let Err(reason) = proceed() {
                writer.send(now(), deadline())?;
                return Err(AdminError::Invalid(reason));
            }
            let Some((topic, record)) = self.convert(&letter)? else { continue };
            if writer.add((letter.partition, letter.offset), &topic, record)? || sends_each {
                writer.send(now(), deadline())?;
            }
        }
        writer.send(now(), deadline())
    }

    /// Returns a reader of the selected offsets, which ends at the queue's current end.
    fn select(&self) -> Result<Reader, AdminError> {
        let (client, deadline) = (&self.client, Deadline::after(self.timeout));
        let ReplayOptions { queue, partitions, from, until, offsets, .. } = &self.options;
        let partitions =
            offsets.as_ref().map_or_else(|| partitions.clone(), |it| it.0.keys().copied().collect());
        let selection =
            Selection { topics: std::slice::from_ref(queue), partitions: &partitions, group: None };
        let layout = selection.layout(client, deadline)?;
        let ids = selection.ids(&layout)?;
        let resolve = |position: Position| {
            let found = position.resolve_with(client, &layout, &ids, Isolation::ReadUncommitted, deadline)?;
            position.past_end(&found, |_, _| false).map_or(Ok(found), |problem| Err(self.rejected(problem)))
        };
        let (firsts, ends) =
            (resolve(from.unwrap_or(Position::Start))?, resolve(until.unwrap_or(Position::End))?);
        let mut ranges = Vec::new();
        for ((id, first), end) in firsts.into_iter().zip(ends.into_values()) {
            let found = Range { from: first.clamped(), until: end.clamped() };
            let wanted = offsets.as_ref().and_then(|it| it.0.get(&id.partition.0)).copied().unwrap_or(found);
            if wanted.from < found.from || found.until < wanted.until {
                return Err(self.rejected(format!(
                    "{id} starts at offset {} and ends before offset {}; select offsets within that range",
                    found.from, found.until
                )));
            }
            ranges.push((id, wanted));
        }
        let held =
            HeldBack::find(client, &layout, &ranges, Isolation::ReadCommitted, HeldBack::WAIT, self.timeout)?;
        if !held.is_empty() {
            return Err(
                self.rejected(format!("{held}; try again when it has ended, or select earlier offsets"))
            );
        }
        Ok(Reader::new(client.clone(), layout, ranges))
    }

    fn rejected(&self, reason: String) -> AdminError {
        AdminError::Rejected { operation: format!("cannot replay {}", self.options.queue), reason }
    }

    fn target(&mut self, topic: &str) -> Result<&mut Target, AdminError> {
        Ok(match self.targets.entry(topic.to_owned()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert(Target::open(&self.client, topic, Deadline::after(self.timeout))?)
            }
        })
    }

    fn check(&mut self, topic: &str) -> Result<&mut WriteCheck, AdminError> {
        Ok(match self.checks.entry(topic.to_owned()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let (client, registry) = (self.client.clone(), Some(self.decoder.registry().clone()));
                let (tool, partitioner) = (self.options.tool, self.options.partitioner);
                let deadline = Deadline::after(self.timeout);
                let layout = target_layout(&client, topic, deadline)?;
                entry.insert(WriteCheck::with_layout(
                    client,
                    registry,
                    topic,
                    layout,
                    tool,
                    partitioner,
                    deadline,
                ))
            }
        })
    }

    /// Returns the partition of the target that a letter's record returns to, unless it is partitioned by key.
    fn partition(&mut self, letter: &Record, topic: &str) -> Result<Option<i32>, AdminError> {
        // A target that the user has named is open already.
        self.target(topic).map_err(|error| {
            if matches!(error, AdminError::Invalid(_) | AdminError::Rejected { .. }) {
                refusal(letter, &format!("{error}. Replay this letter to another topic (--to)"))
            } else {
                error
            }
        })?;
        if self.options.by_key {
            return Ok(None);
        }
        match self.check(topic)?.letter_partition(letter) {
            Ok(partition) => Ok(partition),
            Err(warning) => {
                self.shrunk.insert(warning);
                Ok(None)
            }
        }
    }

    /// Returns the target topic and the record of a letter, unless the filter excludes it.
    fn convert(&mut self, letter: &Record) -> Result<Option<(String, NewRecord)>, AdminError> {
        if !self.is_selected(letter)? {
            return Ok(None);
        }
        let topic = match self.options.target.as_deref().or_else(|| dead_letter_origin(letter)) {
            None => {
                return Err(refusal(
                    letter,
                    "no header names the topic of its record; name a target topic (--to)",
                ));
            }
            Some(topic) if *topic == *letter.topic => {
                return Err(refusal(letter, "its headers name the queue itself; name a target topic (--to)"));
            }
            Some(topic) => topic.to_owned(),
        };
        let mut record = match self.originals.record_of(letter) {
            Err(AdminError::Invalid(cause)) => {
                return Err(refusal(letter, &format!("{cause}; start after it")));
            }
            found => found?,
        };
        self.copy_count += usize::from(WriteCheck::has_lost_headers(letter, &record));
        if self.options.keeps_error_headers {
            record = with_error_headers(record, letter);
        }
        let Record { key, value, headers, .. } = record;
        let record =
            NewRecord { partition: self.partition(letter, &topic)?, timestamp: None, key, value, headers };
        Ok(Some((topic, record)))
    }

    fn is_selected(&mut self, letter: &Record) -> Result<bool, AdminError> {
        if self.options.filter.is_empty() {
            return Ok(true);
        }
        let record = match self.originals.record_of(letter) {
            Err(AdminError::Invalid(_)) => letter.clone(),
            found => with_error_headers(found?, letter),
        };
        let result = self.decoder.decode_record(record);
        let outage = self.decoder.outage();
        // A key that is a number can name a schema that the user may not read.
        for part in [Some(&result.value), outage.and(Some(&result.key))].into_iter().flatten() {
            if let Decoded::Failed { reason, is_blocked: true, .. } = part
                && !matches!(outage, Some(RegistryError::Missing))
            {
                return Err(self.rejected(format!("the filter needs the schemas of the letters: {reason}")));
            }
        }
        Ok(self.options.filter.matches(&result.readable()))
    }
}

/// Builds the error for a letter that cannot be replayed. `reason` ends with a remedy.
fn refusal(letter: &Record, reason: &str) -> AdminError {
    let Record { topic, partition, offset, .. } = letter;
    AdminError::Rejected {
        operation: format!("cannot replay {topic}-{partition}:{offset}"),
        reason: format!("{reason}, or exclude it with a filter"),
    }
}

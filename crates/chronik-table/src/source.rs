//! How far a table has read its topic.

use std::future::poll_fn;

use chronik_metadata::{PartitionKey, RemoteHead};
use chronik_protocol::records::BatchHeader;
use chronik_remote::RemoteRequest;
use chronik_remote::restore::LEADER_EPOCH_MARGIN;
use chronik_types::PartitionIndex;
use serde::{Deserialize, Serialize};

use crate::context::{Context, Topic};
use crate::error::TableError;
use crate::rows::Presences;

/// Above this number of gaps, a new one is joined with the last one of its partition.
const GAPS_MAX: usize = 64;
/// The counts of [`Recent`] are halved at this number of values.
const RECENT_MAX: u64 = 128;

/// How far a table has read one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The log start offset when the table began. It can change until the first record is read.
    pub first_offset: i64,
    /// The offset after the last record that was read, or 0.
    pub read_offset: i64,
    /// The leader epoch of that record.
    pub last_epoch: i32,
    /// Where reading continues. It exceeds `read_offset` after a gap.
    pub next_offset: i64,
    /// The [`RemoteHead::cleared_version`] of the head that was last read.
    pub cleared_version: u64,
}

impl Position {
    /// The number of offsets that are checkpointed or deleted, but not read.
    pub(crate) fn lag(self, head: &RemoteHead) -> u64 {
        let end_offset = head.checkpointed_end_offset.max(head.start_offset);
        u64::try_from(end_offset.saturating_sub(self.next_offset)).unwrap_or(0)
    }

    pub(crate) fn advance(&mut self, offset: i64, epoch: i32) {
        (self.read_offset, self.next_offset, self.last_epoch) = (offset, offset, epoch);
    }

    /// Whether the last record that was read is lost, or a record from after a restore has its offset. Other differences
    /// of the epoch prove nothing, because compaction moves the starts of epochs.
    fn has_diverged(self, head: &RemoteHead) -> bool {
        let epochs = head.contents.as_ref().map_or(&[][..], |contents| &contents.epochs);
        let found = epochs.iter().rfind(|it| it.start_offset < self.read_offset).or(epochs.first());
        // The margin counts from the restored checkpoint, which elections may have followed.
        let is_rewritten =
            found.is_some_and(|it| LEADER_EPOCH_MARGIN / 2 <= it.epoch.saturating_sub(self.last_epoch));
        head.start_offset < self.read_offset && (head.end_offset() < self.read_offset || is_rewritten)
    }

    /// Whether the partition was uploaded again, with a batch of a later leader epoch at an offset that was already read.
    /// A link causes that when it truncates its mirror, or copies it again.
    async fn is_overwritten(
        self,
        context: &Context,
        key: PartitionKey,
        head: &RemoteHead,
    ) -> Result<bool, TableError> {
        let end_offset = self.read_offset.min(head.end_offset());
        if head.cleared_version == self.cleared_version || end_offset <= head.start_offset {
            return Ok(false);
        }
        // Compaction may have removed the last batch.
        for offset in [end_offset - 1, head.start_offset] {
            let request =
                RemoteRequest { offset, max_bytes: 0, at_least_one_batch: true, prefetch_end_offset: 0 };
            let read = poll_fn(|task| context.reader.poll_read(key, head, request, task.waker())).await?;
            if let Some(header) = read.and_then(|read| BatchHeader::parse(read.batches.first()?).ok())
                && header.base_offset.get() < end_offset
            {
                return Ok(self.last_epoch < header.partition_leader_epoch.get());
            }
        }
        Ok(false)
    }
}

/// Offsets that the topic deleted or lost before the table read them, or whose batch is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The partition.
    pub partition: i32,
    /// The first offset.
    pub start_offset: i64,
    /// The offset after the last one.
    pub end_offset: i64,
}

/// Counts of values, in which earlier ones weigh less.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recent {
    /// All values.
    pub count: u64,
    /// Those of which nothing could be decoded.
    pub undecoded_count: u64,
}

impl Recent {
    pub(crate) fn add(&mut self, is_undecoded: bool) {
        if RECENT_MAX <= self.count {
            (self.count, self.undecoded_count) = (self.count / 2, self.undecoded_count / 2);
        }
        self.count += 1;
        self.undecoded_count = self.undecoded_count.saturating_add(is_undecoded.into());
    }
}

/// What a version of a table has of its topic. It is stored as JSON in the table property `chronik.progress`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// By partition. A missing one is at offset 0.
    pub positions: Vec<Position>,
    /// The gaps. If there are many, some are joined, and then also cover offsets that have rows.
    pub gaps: Vec<Gap>,
    /// The number of offsets that were skipped.
    pub skipped_count: u64,
    /// The number of rows that were written with a `kafka_error`.
    pub invalid_count: u64,
    /// The latest values, if the data format allows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recent: Option<Recent>,
    /// When the records have had each field, if the table tracks that.
    #[serde(default, skip_serializing_if = "Presences::is_empty")]
    pub presences: Presences,
    /// Whether compaction has removed records that an upsert table had not read within `delete.retention.ms`.
    pub may_lack_tombstones: bool,
    /// The generation and the topic id for which the positions are verified.
    pub source: String,
    /// A source from which the table has diverged, and the cause. It is stored, because retention removes the evidence.
    pub divergence: Option<(String, String)>,
    /// When the table began, in milliseconds since the epoch.
    pub began_ms: i64,
    /// When it last had no lag.
    pub caught_up_ms: i64,
}

impl Progress {
    /// For a new or rebuilt table.
    pub fn start(topic: &Topic) -> Self {
        let at = |offset| Position { first_offset: offset, next_offset: offset, ..Position::default() };
        let positions = topic.heads.iter().map(|head| at(head.start_offset)).collect();
        Self { positions, source: source_of(topic), ..Self::default() }
    }

    /// The checkpointed offsets that are not read yet. If it is 0, there is nothing to append.
    pub fn lag(&self, topic: &Topic) -> u64 {
        let positions = self.positions.iter().copied().chain(std::iter::repeat(Position::default()));
        positions.zip(&topic.heads).map(|(position, head)| position.lag(head)).fold(0, u64::saturating_add)
    }

    /// Estimates the size of those records.
    pub fn lag_bytes(&self, topic: &Topic) -> u64 {
        let sizes = topic.heads.iter().enumerate().filter_map(|(index, head)| {
            let contents = head.contents.as_ref()?;
            let (from, end) = (contents.size.from_offset, contents.end_offset);
            let next = self.positions.get(index).map_or(0, |it| it.next_offset).max(from);
            let offset_bytes = contents.size.bytes.div_ceil(end.abs_diff(from).max(1));
            Some(offset_bytes.saturating_mul(end.saturating_sub(next).try_into().ok()?))
        });
        sizes.fold(0, u64::saturating_add)
    }

    /// Fails with `Paused` if the topic no longer has the records that the table has read, as after a restore to a time.
    /// Call it before every commit.
    pub async fn verify(&mut self, context: &Context, topic: &Topic) -> Result<(), TableError> {
        if self.began_ms == 0 {
            self.began_ms = context.host.now().wall.get();
            self.caught_up_ms = self.began_ms;
        }
        let source = source_of(topic);
        let result = match self.divergence.take() {
            Some((diverged_from, cause)) if diverged_from == source => Err(TableError::Paused(cause)),
            Some(_) | None => self.compare(context, topic).await,
        };
        if let Err(TableError::Paused(cause)) = &result {
            self.divergence = Some((source, cause.clone()));
        }
        result
    }

    async fn compare(&mut self, context: &Context, topic: &Topic) -> Result<(), TableError> {
        for ((partition, position), head) in (0..).zip(&self.positions).zip(&topic.heads) {
            let key = PartitionKey { topic_id: topic.id, index: PartitionIndex(partition) };
            if position.is_overwritten(context, key, head).await? {
                return Err(TableError::Paused(format!(
                    "the table has records of partition {partition} that the topic has replaced, as after a link's \
                     truncation; copy the rows that you need, and run `chronik table rebuild`"
                )));
            }
        }
        let (source, none) = (source_of(topic), RemoteHead::default());
        if self.source == source {
            return Ok(());
        }
        let heads = || topic.heads.iter().map(|head| &**head).chain(std::iter::repeat(&none));
        if let Some(partition) =
            self.positions.iter().zip(heads()).position(|(it, head)| it.has_diverged(head))
        {
            return Err(TableError::Paused(format!(
                "the table has records of partition {partition} that the restored topic does not have; copy the rows that \
                 you need, and run `chronik table rebuild`"
            )));
        }
        // A log start offset takes effect before a checkpoint has it, so a restore can bring skipped offsets back.
        for ((partition, position), head) in (0..).zip(&mut self.positions).zip(heads()) {
            position.next_offset = position.next_offset.min(head.start_offset).max(position.read_offset);
            position.first_offset = position.first_offset.min(position.next_offset);
            for gap in self.gaps.iter_mut().filter(|gap| gap.partition == partition) {
                let end_offset = gap.end_offset.min(position.next_offset).max(gap.start_offset);
                self.skipped_count = self.skipped_count.saturating_sub(gap.end_offset.abs_diff(end_offset));
                gap.end_offset = end_offset;
            }
        }
        self.gaps.retain(|gap| gap.start_offset < gap.end_offset);
        self.source = source;
        Ok(())
    }

    /// Records a gap from the position of a partition to `end_offset`, if that is ahead.
    pub(crate) fn skip(&mut self, partition: i32, position: &mut Position, end_offset: i64) {
        let (start_offset, is_full) = (position.next_offset, GAPS_MAX <= self.gaps.len());
        if end_offset <= start_offset {
            return;
        }
        position.next_offset = end_offset;
        self.skipped_count = self.skipped_count.saturating_add(end_offset.abs_diff(start_offset));
        match self.gaps.iter_mut().rfind(|gap| gap.partition == partition) {
            Some(last) if is_full || last.end_offset == start_offset => last.end_offset = end_offset,
            Some(_) | None => self.gaps.push(Gap { partition, start_offset, end_offset }),
        }
    }
}

fn source_of(topic: &Topic) -> String {
    format!("{}-{:032x}", topic.generation, topic.id.0)
}

//! The state of one mirrored partition on its leader.
//!
//! A partition is *assigned* to its leader at the source, and is *verified* once its last batch was found there. Only
//! then are records appended. Any failure unassigns it.

#[cfg(test)]
mod tests;

use bytes::{Buf as _, Bytes};
use chronik_protocol::messages::fetch_response::PartitionData;
use chronik_protocol::records::BatchHeader;
use chronik_types::{ErrorCode, LeaderEpoch, MonotonicMs, Offset, TimestampMs, TopicId};

use crate::batches::{first_header, inspect, is_same};
use crate::legacy::Converted;
use crate::recovery::Suspect;
use crate::{Address, LinkError};

/// A partition is not fetched while it has about twice this many uncommitted bytes, so that its followers stay in sync.
const WINDOW_BYTES: usize = 8 << 20;
/// After this many responses without records below its high watermark, a compacted partition may end with a gap.
const EMPTY_FETCHES_MAX: u32 = 4;
/// How long a caught-up mirror may have a transaction open that has ended at the source.
const UNSTABLE_MS_MAX: u64 = 30_000;

/// A mirror's local log at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub struct MirrorLog {
    /// The epoch in which this broker leads it, unless it has another leader or is promoted.
    pub leader_epoch: Option<LeaderEpoch>,
    /// The local log start offset.
    pub start: Offset,
    /// The log end offset.
    pub end: Offset,
    /// The high watermark.
    pub high_watermark: Offset,
    /// The start and end of the offsets that it has lost, and that only the source can still supply.
    pub lost: Option<(Offset, Offset)>,
    /// Whether `cleanup.policy` includes `compact`.
    pub is_compacted: bool,
    /// `delete.retention.ms`.
    pub delete_retention_ms: u64,
}

/// Where a partition is fetched.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    /// Its leader at the source.
    pub address: Address,
    /// That leader's epoch.
    pub leader_epoch: i32,
    /// The topic's id at the source, or zero.
    pub topic_id: TopicId,
}

/// A fetch of one partition, and the state for which its response is valid.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fetch {
    /// Where it is sent.
    pub assignment: Assignment,
    /// The fetch offset.
    pub offset: Offset,
    /// The local leader epoch.
    pub epoch: LeaderEpoch,
    log_end: Offset,
}

/// The source's offsets in a response.
#[derive(Clone, Copy, Debug)]
struct SourceOffsets {
    start: Offset,
    last_stable: Offset,
    end: Offset,
}

/// What to do with a partition's response.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The same fetch continues.
    Unchanged,
    /// Append the batches, if there are any, and fetch after them.
    Append {
        /// The batches.
        batches: Option<Bytes>,
        /// Whether they leave out offsets.
        has_gap: bool,
        /// Why the records after them cannot be copied.
        error: Option<LinkError>,
    },
    /// The partition has changed since the fetch, so the response proves nothing.
    Stale,
    /// The source's offsets show what to do.
    Suspect(Suspect),
}

/// A partition that this broker leads in one epoch.
#[derive(Debug, Default)]
pub struct PartitionCopy {
    /// Why it is not copied, until a fetch succeeds.
    pub problem: Option<LinkError>,
    epoch: LeaderEpoch,
    assignment: Option<Assignment>,
    is_verified: bool,
    source: Option<SourceOffsets>,
    fetched_at: Option<TimestampMs>,
    /// Whether it was not fetched for so long that the source may have dropped tombstones, and has not caught up since.
    may_miss_tombstones: bool,
    /// The log end offset that must be committed before the next window begins.
    window_start: Offset,
    /// The bytes appended after that offset.
    window_bytes: usize,
    /// The number of fetches in a row that have found no batch below the source's high watermark.
    empty_count: u32,
    unstable_since: Option<MonotonicMs>,
}

impl PartitionCopy {
    /// Begins a leader epoch. The log's last append stands in for the last fetch.
    pub fn new(epoch: LeaderEpoch, appended_at: Option<TimestampMs>) -> Self {
        Self { epoch, fetched_at: appended_at, ..Self::default() }
    }

    /// The local leader epoch.
    pub const fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// The broker from which it is fetched.
    pub fn address(&self) -> Option<&Address> {
        self.assignment.as_ref().map(|it| &it.address)
    }

    /// Whether its last batch was found at the source since it was assigned.
    pub const fn is_verified(&self) -> bool {
        self.is_verified
    }

    /// The source's high watermark at the last fetch.
    pub fn source_end(&self) -> Option<Offset> {
        self.source.map(|source| source.end)
    }

    /// The number of offsets that the source had at the last fetch, and that are not committed here.
    pub fn lag(&self, high_watermark: Offset) -> u64 {
        let lag = self.source.map_or(0, |it| it.end.get().saturating_sub(high_watermark.max(it.start).get()));
        lag.max(0).cast_unsigned()
    }

    /// Whether an assignment should replace the current one. One with an older epoch comes from outdated metadata, and
    /// the shorter log of a deposed leader would look like a truncation.
    pub fn needs(&self, assignment: &Assignment) -> bool {
        self.assignment
            .as_ref()
            .is_none_or(|it| it != assignment && it.leader_epoch <= assignment.leader_epoch)
    }

    /// Starts to fetch, from the last batch.
    pub fn assign(&mut self, assignment: Assignment) {
        (self.assignment, self.is_verified) = (Some(assignment), false);
    }

    /// Stops fetching. Without a new problem, the earlier one stays.
    pub fn unassign(&mut self, problem: Option<LinkError>) {
        (self.assignment, self.is_verified) = (None, false);
        self.problem = problem.or(self.problem.take());
    }

    /// Continues from the log end offset, because the source has nothing left to compare the last batch with.
    pub fn skip_verification(&mut self) {
        (self.is_verified, self.problem) = (true, None);
    }

    fn fetch(&self, log: &MirrorLog) -> Option<Fetch> {
        let offset = if self.is_verified { log.end } else { Offset(log.end.get() - 1).max(log.start) };
        Some(Fetch { assignment: self.assignment.clone()?, offset, epoch: self.epoch, log_end: log.end })
    }

    /// The next fetch, unless the partition is unassigned or waits for its followers.
    pub fn next_fetch(&mut self, log: &MirrorLog) -> Option<Fetch> {
        // Followers cannot fetch past lost records.
        if WINDOW_BYTES <= self.window_bytes && log.lost.is_none() {
            if log.high_watermark < self.window_start {
                return None;
            }
            (self.window_start, self.window_bytes) = (log.end, 0);
        }
        self.fetch(log)
    }

    /// Whether a fetch belongs to this epoch and assignment.
    pub fn has_sent(&self, fetch: &Fetch) -> bool {
        self.epoch == fetch.epoch && self.assignment.as_ref() == Some(&fetch.assignment)
    }

    /// Whether nothing has changed since a fetch. A deposed leader's log changes as it follows the next one.
    pub fn is_current(&self, fetch: &Fetch, log: &MirrorLog) -> bool {
        log.leader_epoch == Some(self.epoch) && self.fetch(log).as_ref() == Some(fetch)
    }

    /// Handles a response, whose records are `converted`. `last_header` is of the local batch at the fetch offset.
    pub fn on_response(
        &mut self,
        now: TimestampMs,
        fetch: &Fetch,
        log: &MirrorLog,
        data: &PartitionData,
        converted: Converted,
        last_header: Result<Option<BatchHeader>, LinkError>,
    ) -> Result<Outcome, LinkError> {
        if !self.is_current(fetch, log) {
            return Ok(Outcome::Stale);
        } else if data.error_code == ErrorCode::OffsetOutOfRange.code() {
            return Ok(Outcome::Suspect(Suspect::OutOfRange));
        } else if data.error_code != 0 {
            return Err(LinkError::Code(data.error_code));
        }
        let source = *self.source.insert(SourceOffsets {
            start: Offset(data.log_start_offset),
            last_stable: Offset(data.last_stable_offset),
            end: Offset(data.high_watermark),
        });
        let (Converted { mut batches, mut error }, was_verified) = (converted, self.is_verified);
        if let Some(error) = error.take_if(|_| batches.is_empty()) {
            return Err(error);
        }
        if !was_verified {
            let away_ms = self.fetched_at.map_or(0, |at| now.get().saturating_sub(at.get()));
            self.may_miss_tombstones |= log.is_compacted
                && log.start < log.end
                && log.delete_retention_ms < away_ms.max(0).cast_unsigned();
            match first_header(&batches)? {
                None if source.end < log.end => return Ok(Outcome::Suspect(Suspect::OutOfRange)),
                // The response had no room for the batch, or the source has compacted it away.
                None if fetch.offset < log.end => return Ok(Outcome::Unchanged),
                Some(theirs) if fetch.offset < log.end && theirs.base_offset < log.end => {
                    let differs = |ours| !is_same(&ours, &theirs, log.is_compacted);
                    if theirs.last_offset() != Some(fetch.offset) || last_header?.is_some_and(differs) {
                        // A corrupt batch would look like a truncation.
                        theirs.check_crc(&batches).map_err(LinkError::InvalidBatch)?;
                        return Ok(Outcome::Suspect(Suspect::Diverged));
                    }
                    batches.advance(theirs.size_bytes);
                }
                Some(_) | None => {}
            }
        }
        // The mirror is trimmed past records that the source has deleted.
        if !was_verified && log.lost.is_some_and(|(_, end)| source.start.min(log.high_watermark) < end) {
            return Ok(Outcome::Suspect(Suspect::LostRecords));
        }
        let found = inspect(&batches, log.end);
        if self.may_miss_tombstones && (found.has_gap || found.has_cleaned_batch) {
            return Ok(Outcome::Suspect(Suspect::MissedTombstones));
        }
        let batches = first_header(&batches)?.map(|_| batches);
        (self.is_verified, self.problem, self.fetched_at) = (true, None, Some(now));
        self.may_miss_tombstones &= found.end < source.end;
        match &batches {
            None if was_verified => return Ok(Outcome::Unchanged),
            None => {}
            Some(batches) => (self.window_bytes, self.empty_count) = (self.window_bytes + batches.len(), 0),
        }
        Ok(Outcome::Append { batches, has_gap: found.has_gap, error })
    }

    /// Counts a response without records, and returns whether the source may end with a gap.
    pub fn on_empty_response(&mut self, log: &MirrorLog) -> bool {
        self.empty_count = self.empty_count.saturating_add(1);
        log.is_compacted && (!self.is_verified || Some(log.end) < self.source_end())
    }

    /// Whether to ask the source about such a gap now. The count of empty responses then starts again.
    pub fn take_probe(&mut self) -> bool {
        let is_due = EMPTY_FETCHES_MAX <= self.empty_count;
        if is_due {
            self.empty_count = 0;
        }
        is_due
    }

    /// The offset before which the mirror should have no records.
    pub fn wanted_start(&self, log: &MirrorLog) -> Option<Offset> {
        Some(self.verified_source(log)?.start.min(log.high_watermark))
    }

    /// Whether a caught-up mirror has kept a transaction open for too long after the source has ended it.
    pub fn lacks_marker(&mut self, now: MonotonicMs, log: &MirrorLog, last_stable: Offset) -> bool {
        let is_unstable = self
            .verified_source(log)
            .is_some_and(|it| it.end <= log.high_watermark && last_stable < it.last_stable);
        self.unstable_since = is_unstable.then(|| self.unstable_since.unwrap_or(now));
        self.unstable_since.is_some_and(|since| UNSTABLE_MS_MAX <= now.since_ms(since))
    }

    fn verified_source(&self, log: &MirrorLog) -> Option<SourceOffsets> {
        self.source.filter(|_| self.is_verified && log.leader_epoch == Some(self.epoch))
    }
}

//! The records of a partition that are not uploaded yet, and when to upload them.

use chronik_log::{Log, SegmentSummary};
use chronik_types::{Now, Offset};

use crate::config::{RemoteSettings, TimeAndSize};

/// If a segment was written this far in the future, the clock has been set back. Its age is then unknown, so no copy lag
/// postpones its upload.
const CLOCK_STEP_MS: i64 = 10_000;

/// The local records from the end of the uploaded ones.
pub(super) struct Backlog {
    pub(super) from: Offset,
    /// The size of the first one counts only from that offset.
    pub(super) segments: Vec<SegmentSummary>,
    /// The ends of those that were rolled for their size.
    full_ends: Vec<Offset>,
}

/// Remembers where a backlog starts within its segment, because finding that out reads the disk.
#[derive(Clone, Copy, Default)]
pub(super) struct Position(Option<(Offset, Option<Offset>, u64)>);

/// How much of a backlog to upload now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    /// Everything that is stable when the upload begins.
    All,
    /// The same, from the log's start.
    Replacement,
    /// Everything below this offset.
    Until(Offset),
    /// Only as much as fills whole objects, below this offset.
    WholeObjects(Offset),
}

/// The conditions for an upload, apart from the backlog.
pub(super) struct Conditions<'a> {
    pub(super) settings: &'a RemoteSettings,
    pub(super) last_stable_offset: Offset,
    pub(super) object_bytes: u64,
    /// Whether the records have waited for the upload interval.
    pub(super) has_waited: bool,
    /// Whether an upload that their size did not demand has begun within that interval. No second one does.
    pub(super) is_recent: bool,
    pub(super) is_flushing: bool,
}

/// Whether a segment was rolled for its size, rather than for its timestamps.
fn is_full(log: &Log, segment: &SegmentSummary) -> bool {
    !segment.is_active && log.config().segment_bytes / 2 <= segment.size_bytes
}

/// Where an object of a tiered log ends at the latest: with its segment, which keeps retention as fine as Kafka's. Small
/// segments with the records of one upload interval share an object.
pub(super) fn object_end(now: Now, log: &Log, from: Offset, interval_ms: u64) -> Option<Offset> {
    let segments = log.segments_from(now, from);
    let first = segments.first()?;
    let is_joined = |[earlier, later]: &&[SegmentSummary; 2]| {
        !is_full(log, earlier)
            && !is_full(log, later)
            && later.retention_ms.abs_diff(first.retention_ms) <= interval_ms
    };
    Some(segments.array_windows().take_while(is_joined).last().map_or(first, |[_, last]| last).end_offset)
}

impl Extent {
    pub(super) fn end(self, last_stable_offset: Offset) -> Offset {
        match self {
            Self::All | Self::Replacement => last_stable_offset,
            Self::Until(end) | Self::WholeObjects(end) => end,
        }
    }
}

impl Backlog {
    pub(super) fn of(now: Now, log: &Log, uploaded_end: i64, position: &mut Position) -> Self {
        let from = Offset(uploaded_end).max(log.log_start_offset());
        let mut segments = log.segments_from(now, from);
        let full_ends = segments.iter().filter(|it| is_full(log, it)).map(|it| it.end_offset).collect();
        if let Some(first) = segments.first_mut().filter(|first| first.base_offset < from) {
            // Compaction moves the batches.
            let cleaned = log.cleaned_up_to();
            let known = position.0.filter(|known| (known.0, known.1) == (from, cleaned));
            position.0 = known.or_else(|| Some((from, cleaned, log.bytes_before(from).ok()?)));
            first.size_bytes = first.size_bytes.saturating_sub(position.0.map_or(0, |known| known.2)).max(1);
        }
        Self { from, segments, full_ends }
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.size_bytes).sum()
    }

    /// The wall-clock time at which the backlog becomes due by its age, apart from the upload interval.
    pub(super) fn due_at_ms(&self, settings: &RemoteSettings) -> Option<i64> {
        let (segment, wait_ms) = match settings.copy_lag {
            Some(lag) => (self.segments.first()?, lag.ms?),
            // An idle partition's last records cannot be evicted before they are uploaded.
            None if settings.is_tiered && settings.local_retention.bytes == Some(0) => {
                (self.segments.last()?, 0)
            }
            None => (self.segments.last()?, settings.local_retention.ms.filter(|_| settings.is_tiered)?),
        };
        Some(segment.eviction_ms.saturating_add_unsigned(wait_ms))
    }

    /// The part that is due, if any.
    pub(super) fn due(&self, now: Now, conditions: &Conditions<'_>) -> Option<Extent> {
        let (settings, stable) = (conditions.settings, conditions.last_stable_offset);
        let has_expired = || self.due_at_ms(settings).is_some_and(|at_ms| at_ms <= now.wall.get());
        let last_full = |end: Offset| self.full_ends.iter().copied().rfind(|full| *full <= end);
        let last_closed = self.segments.iter().rfind(|it| !it.is_active && it.end_offset <= stable);
        let has_rolled_by_time = last_full(stable) < last_closed.map(|it| it.end_offset);
        let extent = match (settings.copy_lag, last_full(stable)) {
            _ if conditions.is_flushing => Extent::All,
            (Some(lag), _) => {
                let end = self.lagging_end(now, lag)?.min(stable);
                Extent::Until(if conditions.is_recent { last_full(end)? } else { end })
            }
            _ if conditions.has_waited || !conditions.is_recent && (has_expired() || has_rolled_by_time) => {
                Extent::All
            }
            (None, Some(end)) => Extent::Until(end),
            _ if conditions.object_bytes <= self.size_bytes() => Extent::WholeObjects(stable),
            _ => return None,
        };
        let end = extent.end(stable);
        self.segments.first().is_some_and(|first| first.base_offset.max(self.from) < end).then_some(extent)
    }

    /// The end of the first segments that are old enough, or that enough bytes follow (KIP-1241).
    fn lagging_end(&self, now: Now, lag: TimeAndSize) -> Option<Offset> {
        let mut later_bytes = self.size_bytes();
        let is_due = |segment: &&SegmentSummary| {
            later_bytes -= segment.size_bytes;
            lag.bytes.is_some_and(|bytes| bytes <= later_bytes)
                || lag.ms.is_some_and(|ms| {
                    segment.eviction_ms.saturating_add_unsigned(ms) <= now.wall.get()
                        || CLOCK_STEP_MS < segment.eviction_ms.saturating_sub(now.wall.get())
                })
        };
        self.segments.iter().take_while(is_due).last().map(|segment| segment.end_offset)
    }
}

//! The records of a partition that are not uploaded yet, and when to upload them.

use chronik_log::{Log, SegmentSummary};
use chronik_types::{Now, Offset};

use crate::config::{RemoteSettings, TimeAndSize};

/// The local records from the end of the uploaded ones.
pub(super) struct Backlog {
    pub(super) from: Offset,
    /// The size of the first one counts only from that offset.
    pub(super) segments: Vec<SegmentSummary>,
}

/// Remembers where a backlog starts within its segment, because finding that out reads the disk.
#[derive(Clone, Copy, Default)]
pub(super) struct Position(Option<(Offset, Option<Offset>, u64)>);

/// How much of a backlog to upload now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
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
    pub(super) is_flushing: bool,
}

impl Backlog {
    pub(super) fn of(now: Now, log: &Log, uploaded_end: i64, position: &mut Position) -> Self {
        let from = Offset(uploaded_end).max(log.log_start_offset());
        let mut segments = log.segments_from(now, from);
        if let Some(first) = segments.first_mut().filter(|first| first.base_offset < from) {
            // Compaction moves the batches.
            let cleaned = log.cleaned_up_to();
            let known = position.0.filter(|known| (known.0, known.1) == (from, cleaned));
            position.0 = known.or_else(|| Some((from, cleaned, log.bytes_before(from).ok()?)));
            first.size_bytes = first.size_bytes.saturating_sub(position.0.map_or(0, |known| known.2)).max(1);
        }
        Self { from, segments }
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
        let extent = match settings.copy_lag {
            _ if conditions.is_flushing => Extent::Until(stable),
            Some(lag) => Extent::Until(self.lagging_end(now, lag)?.min(stable)),
            None if conditions.has_waited || has_expired() => Extent::Until(stable),
            None => match self.segments.iter().rfind(|it| !it.is_active && it.end_offset <= stable) {
                Some(closed) => Extent::Until(closed.end_offset),
                None if conditions.object_bytes <= self.size_bytes() => Extent::WholeObjects(stable),
                None => return None,
            },
        };
        let (Extent::Until(end) | Extent::WholeObjects(end)) = extent;
        self.segments.first().is_some_and(|first| first.base_offset.max(self.from) < end).then_some(extent)
    }

    /// The end of the first segments that are old enough, or that enough bytes follow (KIP-1241).
    fn lagging_end(&self, now: Now, lag: TimeAndSize) -> Option<Offset> {
        let mut later_bytes = self.size_bytes();
        let is_due = |segment: &&SegmentSummary| {
            later_bytes -= segment.size_bytes;
            lag.bytes.is_some_and(|bytes| bytes <= later_bytes)
                || lag.ms.is_some_and(|ms| segment.eviction_ms.saturating_add_unsigned(ms) <= now.wall.get())
        };
        self.segments.iter().take_while(is_due).last().map(|segment| segment.end_offset)
    }
}

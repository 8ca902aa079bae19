//! Decides about a partition that cannot simply continue: the source starts later, ends earlier, or has other records.
//!
//! Records that the source has truncated are removed only if the operator has allowed that (LINK-3).

use std::ops::Range;

use chronik_protocol::records::BatchHeader;
use chronik_types::Offset;

use crate::StopReason;
use crate::batches::is_same;
use crate::copy::MirrorLog;

/// Why a partition's response was not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suspect {
    /// The source does not have the fetch offset.
    OutOfRange,
    /// The source has another batch where the mirror has its last one.
    Diverged,
    /// The source has compacted records that the mirror has not copied in time, and may have dropped tombstones.
    MissedTombstones,
    /// The mirror has lost records, and the source has its last batch.
    LostRecords,
}

/// What to do about it.
#[derive(Debug, PartialEq, Eq)]
pub enum Remedy {
    /// Fetch from the log end offset. The source has deleted the batch before it.
    Continue,
    /// Verify the last batch again.
    Retry,
    /// Empty the log, and continue at the source's start, which has passed the log's end.
    SkipTo(Offset),
    /// Empty the log, and copy it again from the source's start.
    CopyAgain(Offset),
    /// Truncate the log at the first lost record, and copy the rest again.
    CopyAgainFrom(Offset),
    /// Truncate the log where it begins to differ.
    Truncate(Search),
    /// Stop the mirror.
    Stop(StopReason),
}

/// Decides from the source's start and end offsets.
pub fn remedy(
    suspect: Suspect,
    partition: i32,
    log: &MirrorLog,
    source: Range<Offset>,
    may_truncate: bool,
) -> Remedy {
    let end = log.end;
    let reason = match suspect {
        Suspect::MissedTombstones => return Remedy::CopyAgain(source.start),
        Suspect::LostRecords => {
            return match log.lost.map(|(first, _)| first).filter(|_| end <= source.end) {
                None => Remedy::Retry,
                // The source may have dropped the tombstones of records before the loss.
                Some(first) if log.is_compacted || first <= source.start => Remedy::CopyAgain(source.start),
                Some(first) => Remedy::CopyAgainFrom(first),
            };
        }
        Suspect::OutOfRange if end < source.start => return Remedy::SkipTo(source.start),
        Suspect::OutOfRange if end == source.start && log.lost.is_some() => return Remedy::SkipTo(end),
        Suspect::OutOfRange if end == source.start => return Remedy::Continue,
        Suspect::OutOfRange if end <= source.end => return Remedy::Retry,
        Suspect::OutOfRange => StopReason::Shorter { partition, source_end: source.end, end },
        Suspect::Diverged => StopReason::Diverged { partition, end },
    };
    if !may_truncate {
        Remedy::Stop(reason)
    } else if log.is_compacted {
        // Compaction may have removed records here in favour of the ones that are discarded.
        Remedy::CopyAgain(source.start)
    } else {
        Remedy::Truncate(Search { low: log.start.max(source.start), high: end.min(source.end) })
    }
}

/// A binary search for the offset from which two logs differ.
#[derive(Debug, PartialEq, Eq)]
pub struct Search {
    low: Offset,
    high: Offset,
}

impl Search {
    /// The offset whose batches are to be compared next, unless the search is over.
    pub fn probe(&self) -> Option<Offset> {
        (self.low < self.high).then(|| Offset(self.low.get().midpoint(self.high.get())))
    }

    /// Takes the first batch of each log at or after that offset.
    pub fn compare(&mut self, ours: Option<BatchHeader>, theirs: Option<BatchHeader>) {
        let Some(middle) = self.probe() else { return };
        match [ours, theirs].map(|header| header.filter(|it| it.base_offset <= middle)) {
            [None, None] => self.low = middle.next(),
            [Some(ours), Some(theirs)] if is_same(&ours, &theirs, false) => {
                self.low = ours.last_offset().unwrap_or(middle).max(middle).next();
            }
            _ => self.high = middle,
        }
    }

    /// The result, once the search is over.
    pub const fn common_end(&self) -> Offset {
        self.high
    }
}

#[cfg(test)]
mod tests {
    use super::Suspect::{Diverged, LostRecords, MissedTombstones, OutOfRange};
    use super::*;
    use crate::batches::filler;

    #[test]
    fn records_that_the_source_has_truncated_are_removed_only_if_allowed() {
        let (partition, end) = (0, Offset(10));
        let shorter = StopReason::Shorter { partition, source_end: Offset(7), end };
        for (suspect, source, is_compacted, may_truncate, expected) in [
            (OutOfRange, 12..20, false, false, Remedy::SkipTo(Offset(12))),
            (OutOfRange, 10..20, false, false, Remedy::Continue),
            (OutOfRange, 0..10, false, true, Remedy::Retry),
            (OutOfRange, 0..7, false, false, Remedy::Stop(shorter)),
            (OutOfRange, 2..7, false, true, Remedy::Truncate(Search { low: Offset(2), high: Offset(7) })),
            (Diverged, 0..20, true, false, Remedy::Stop(StopReason::Diverged { partition, end })),
            (Diverged, 2..20, true, true, Remedy::CopyAgain(Offset(2))),
            (MissedTombstones, 2..20, true, false, Remedy::CopyAgain(Offset(2))),
            (LostRecords, 2..10, false, false, Remedy::CopyAgainFrom(Offset(4))),
            (LostRecords, 2..10, true, false, Remedy::CopyAgain(Offset(2))),
            (LostRecords, 6..20, false, false, Remedy::CopyAgain(Offset(6))),
            (LostRecords, 2..9, false, true, Remedy::Retry),
        ] {
            let lost = (suspect == LostRecords).then_some((Offset(4), Offset(7)));
            let log = MirrorLog { end, lost, is_compacted, ..MirrorLog::default() };
            let source = Offset(source.start)..Offset(source.end);
            assert_eq!(remedy(suspect, partition, &log, source, may_truncate), expected);
        }
    }

    #[test]
    fn search_finds_the_first_differing_batch() {
        for first in (0..=9).map(Offset) {
            let mut search = Search { low: Offset(0), high: Offset(9) };
            while let Some(offset) = search.probe() {
                let ours = BatchHeader::parse(&filler(offset)).unwrap();
                search.compare(
                    Some(ours),
                    Some(if offset < first { ours } else { BatchHeader { base_sequence: 7, ..ours } }),
                );
            }
            assert_eq!(search.common_end(), first);
        }
    }
}

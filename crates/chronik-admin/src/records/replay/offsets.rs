//! Offset ranges as text: `0:15-20,3:7` means offsets 15 to 20 of partition 0, and offset 7 of partition 3.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Serialize, Serializer};

use crate::records::Range;
use crate::text::parse_integer;

/// One range of offsets for each of some partitions. No range is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OffsetRanges(pub(super) BTreeMap<i32, Range>);

impl OffsetRanges {
    /// Whether there is no offset.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Extends a partition's range to a later offset.
    pub(super) fn extend_to(&mut self, partition: i32, offset: i64) {
        let until = offset.saturating_add(1);
        self.0.entry(partition).or_insert(Range { from: offset, until }).until = until;
    }

    /// Removes a partition's offsets up to and including this one.
    pub(super) fn remove_through(&mut self, partition: i32, offset: i64) {
        let Some(range) = self.0.get_mut(&partition) else { return };
        range.from = offset.saturating_add(1);
        if range.from >= range.until {
            self.0.remove(&partition);
        }
    }
}

impl FromStr for OffsetRanges {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let read = |entry: &String| {
            let (partition, offsets) = entry.trim().split_once(':')?;
            let (first, last) = offsets.split_once('-').unwrap_or((offsets, offsets));
            let range =
                Range { from: parse_integer(first)?, until: parse_integer::<i64>(last)?.checked_add(1)? };
            (range.from < range.until).then_some((partition.parse::<i32>().ok()?, range))
        };
        // A comma begins an entry only before a partition. Otherwise it separates thousands.
        let pieces: Vec<&str> = text.split(',').collect();
        let entries: Vec<String> =
            pieces.chunk_by(|_, next| !next.contains(':')).map(|it| it.join(",")).collect();
        let ranges: Option<BTreeMap<i32, Range>> = entries.iter().map(read).collect();
        ranges.filter(|ranges| ranges.len() == entries.len()).map(Self).ok_or_else(|| {
            "expected PARTITION:FIRST-LAST or PARTITION:OFFSET, once for each partition, as in 0:15-20,3:7".to_owned()
        })
    }
}

impl fmt::Display for OffsetRanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (partition, Range { from, until })) in self.0.iter().enumerate() {
            write!(f, "{}{partition}:{from}", if index > 0 { "," } else { "" })?;
            if *from < until - 1 {
                write!(f, "-{}", until - 1)?;
            }
        }
        Ok(())
    }
}

impl Serialize for OffsetRanges {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_round_trip_and_invalid_ones_are_rejected() {
        let ranges: OffsetRanges = "3:7, 0:15-20".parse().unwrap();
        assert_eq!(ranges.0[&0], Range { from: 15, until: 21 });
        assert_eq!(ranges.to_string(), "0:15-20,3:7");
        for text in ["", "5", "0:", "0:9-8", "0:-1", "0:1,0:5", "0:9223372036854775807"] {
            assert!(text.parse::<OffsetRanges>().is_err(), "{text}");
        }
    }
}

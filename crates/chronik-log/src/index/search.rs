//! Searches an index file in few reads.
//!
//! Offsets and positions usually grow evenly, so the search reads a window of entries around an interpolated guess.
//! Each miss narrows the range and enlarges the window. The third window holds the whole index of a default segment.

use std::io;
use std::marker::PhantomData;
use std::ops::Range;
use std::sync::Arc;

use chronik_disk::DiskFile;

use super::IndexEntry;

/// The entries that the first read covers around its guess.
const FIRST_WINDOW_ENTRIES: u32 = 1024;
/// The factor by which the window grows after a miss.
const WINDOW_GROWTH: u32 = 16;
/// The largest window: the offset index of 1 GiB at the default `index.interval.bytes`.
const WINDOW_BYTES_MAX: usize = 2 << 20;
/// Each read includes this many further entries, which cover at least 1 MiB at the default `index.interval.bytes`. The
/// search for the end of a fetch then needs no read.
const LOOKAHEAD_ENTRIES: u32 = 260;

/// An index file and the window that was read last.
pub(crate) struct IndexSearch<E> {
    file: Arc<dyn DiskFile>,
    count: u32,
    /// The numbers of the entries in `bytes`.
    window: Range<u32>,
    bytes: Vec<u8>,
    entry: PhantomData<E>,
}

impl<E: IndexEntry> IndexSearch<E> {
    /// Searches the first `count` entries of `file`.
    pub(crate) fn new(file: Arc<dyn DiskFile>, count: u32) -> Self {
        Self { file, count, window: 0..0, bytes: Vec::new(), entry: PhantomData }
    }

    /// Returns the number of entries whose key is at most `target`, and the last of them. Missing and invalid entries
    /// count as larger. `keys` estimates the range of all keys, and `guess` the result; they affect only the cost.
    pub(crate) fn find(
        &mut self,
        key: impl Fn(&E) -> i64,
        target: i64,
        mut keys: Range<i64>,
        mut guess: Option<u32>,
    ) -> io::Result<(u32, Option<E>)> {
        let (mut low, mut high, mut last) = (0, self.count, None);
        let entries_max = u32::try_from(WINDOW_BYTES_MAX / E::BYTES).unwrap_or(u32::MAX);
        let mut entries = FIRST_WINDOW_ENTRIES;
        loop {
            while low.max(self.window.start) < high.min(self.window.end) {
                let middle = low.max(self.window.start).midpoint(high.min(self.window.end));
                match self.entry(middle) {
                    Some(entry) if key(&entry) <= target => {
                        (low, keys.start, last) = (middle + 1, key(&entry), Some(entry));
                    }
                    entry => (high, keys.end) = (middle, entry.as_ref().map_or(keys.end, &key)),
                }
            }
            if low == high {
                return Ok((low, last));
            }
            let center = guess.take().unwrap_or_else(|| low + interpolate(target, &keys, high - low));
            let start = center.saturating_sub(entries / 2).min(high.saturating_sub(entries)).max(low);
            let end = start.saturating_add(entries).min(high);
            self.load(start.saturating_sub(1)..end.saturating_add(LOOKAHEAD_ENTRIES))?;
            entries = entries.saturating_mul(WINDOW_GROWTH).min(entries_max);
        }
    }

    /// Reads the entries that the next search tries first.
    pub(crate) fn load(&mut self, mut window: Range<u32>) -> io::Result<()> {
        window.end = window.end.min(self.count);
        let mut bytes = vec![0; window.len() * E::BYTES];
        let read = self.file.read_at(&mut bytes, u64::from(window.start) * E::BYTES as u64)?;
        bytes.truncate(read);
        (self.window, self.bytes) = (window, bytes);
        Ok(())
    }

    fn entry(&self, number: u32) -> Option<E> {
        E::decode(self.bytes.chunks_exact(E::BYTES).nth(number.checked_sub(self.window.start)? as usize)?)
    }
}

/// Where `target` would be among `count` keys that are spread evenly over `keys`.
fn interpolate(target: i64, keys: &Range<i64>, count: u32) -> u32 {
    let distance = |key: i64| i128::from(key) - i128::from(keys.start);
    let number = distance(target) * i128::from(count) / distance(keys.end).max(1);
    u32::try_from(number.min(count.into())).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use chronik_disk::{Disk as _, OpenMode, SimDisk};

    use super::*;
    use crate::index::{OffsetEntry, encode_all};

    #[test]
    fn wrong_estimates_and_a_short_file_do_not_change_the_result() {
        let entries: Vec<_> =
            (1..40_000).map(|at| OffsetEntry { relative_offset: at, position: at * at }).collect();
        let file = SimDisk::new().open(Path::new("/index"), OpenMode::Create).unwrap();
        file.write_all_at(&encode_all(&entries), 0).unwrap();
        let key = |entry: &OffsetEntry| i64::from(entry.position);
        for (count, keys, guess) in [
            (39_999, 0..1 << 31, None),
            (50_000, 0..0, Some(u32::MAX)),
            (39_999, i64::MIN..i64::MAX, Some(0)),
        ] {
            let mut search = IndexSearch::new(Arc::clone(&file), count);
            for target in (0..300).map(|at| (at * 7_919 % 41_000_i64).pow(2) - at % 2) {
                let expected = &entries[..entries.partition_point(|entry| key(entry) <= target)];
                let (found, last) = search.find(key, target, keys.clone(), guess).unwrap();
                assert_eq!((found as usize, last.as_ref()), (expected.len(), expected.last()));
            }
        }
    }
}

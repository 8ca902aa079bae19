//! Reads the records that the dead letters of share groups refer to.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_client::{Client, Deadline};
use chronik_types::{TimestampMs, TopicPartition};

use crate::error::AdminError;
use crate::layout::Layout;
use crate::position::Position;
use crate::records::dead_letter::ShareLetter;
use crate::records::{Isolation, NewRecord, Range, Reader};

/// The offsets that one read covers. The next letters usually refer to the following records.
const READ_AHEAD: i64 = 500;
/// The size of the cached records.
const CACHE_BYTES_MAX: usize = 16 << 20;
/// How far a producer's clock may be ahead. A record that is newer than its letter belongs to a recreated topic.
const CLOCK_SKEW_MAX_MS: i64 = 60_000;

#[derive(Debug)]
pub(super) struct Originals {
    client: Client,
    timeout: Duration,
    /// The offsets of each partition. They are empty if it is missing, or the user may not read it.
    ranges: BTreeMap<TopicPartition, Range>,
    cache: BTreeMap<(TopicPartition, i64), NewRecord>,
    cache_bytes: usize,
}

impl Originals {
    pub(super) const fn new(client: Client, timeout: Duration) -> Self {
        Self { client, timeout, ranges: BTreeMap::new(), cache: BTreeMap::new(), cache_bytes: 0 }
    }

    /// Returns the record of a letter that was written at `time`: the original, or else the letter's copy.
    pub(super) fn record(
        &mut self,
        letter: ShareLetter,
        time: TimestampMs,
    ) -> Result<Option<NewRecord>, AdminError> {
        let ShareLetter { id, offset, copy } = letter;
        let position = (id.clone(), offset);
        let may_exist = self.ranges.get(&id).is_none_or(|range| (range.from..range.until).contains(&offset));
        if may_exist && !self.cache.contains_key(&position) {
            match self.read(&id, offset) {
                Ok(()) => {}
                Err(error) if error.is_unavailable() => return Err(error),
                Err(_) => {
                    self.ranges.insert(id, Range { from: 0, until: 0 });
                }
            }
        }
        let original = self.cache.get(&position).filter(|original| match &copy {
            Some(copy) => {
                copy.key == original.key
                    && copy.value.as_deref().unwrap_or_default()
                        == original.value.as_deref().unwrap_or_default()
            }
            None => original.timestamp.is_none_or(|own| own.0 <= time.0.saturating_add(CLOCK_SKEW_MAX_MS)),
        });
        Ok(original.map(|original| NewRecord { timestamp: None, ..original.clone() }).or(copy))
    }

    fn read(&mut self, id: &TopicPartition, offset: i64) -> Result<(), AdminError> {
        let deadline = Deadline::after(self.timeout);
        let layout = Layout::fetch(&self.client, [&*id.topic], deadline)?;
        if layout.partition(id).is_none() {
            return Err(AdminError::Invalid(format!("{id} does not exist")));
        }
        let found = Position::Start.resolve(&self.client, &layout, std::slice::from_ref(id), deadline)?;
        let Some(found) = found.get(id) else { return Ok(()) };
        self.ranges.insert(id.clone(), Range { from: found.start, until: found.end });
        if self.cache_bytes > CACHE_BYTES_MAX {
            (self.cache, self.cache_bytes) = (BTreeMap::new(), 0);
        }
        let range =
            Range { from: offset.max(found.start), until: offset.saturating_add(READ_AHEAD).min(found.end) };
        // The record was delivered, whatever has become of its transaction.
        let mut reader = Reader::new(self.client.clone(), layout, [(id.clone(), range)])
            .with_isolation(Isolation::ReadUncommitted);
        let first = reader.next(self.timeout)?;
        for record in first.into_iter().chain(std::iter::from_fn(|| reader.pop())) {
            let (key, value, headers) = (record.key, record.value, record.headers);
            let original =
                NewRecord { partition: None, timestamp: Some(record.timestamp), key, value, headers };
            self.cache_bytes += original.size_bytes();
            self.cache.insert((id.clone(), record.offset), original);
        }
        Ok(())
    }

    /// Returns whether the original of the letter that was last looked up could not be read.
    pub(super) fn is_missing(&self, letter: ShareLetter) -> bool {
        !self.cache.contains_key(&(letter.id, letter.offset))
    }
}

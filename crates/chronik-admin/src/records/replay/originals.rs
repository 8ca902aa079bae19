//! Reads the records that the dead letters of share groups refer to.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_client::{Client, Deadline};
use chronik_types::{TimestampMs, TopicPartition};

use crate::error::AdminError;
use crate::layout::Layout;
use crate::position::Position;
use crate::records::dead_letter::{ShareLetter, is_error_header};
use crate::records::{Isolation, NewRecord, Range, Reader, Record};

/// The offsets that one read covers. The next letters usually refer to the following records.
const READ_AHEAD: i64 = 500;
/// The size of the cached records.
const CACHE_BYTES_MAX: usize = 16 << 20;
/// The number of partitions whose start offsets are cached. Any producer can name new ones in a letter.
const STARTS_MAX: usize = 10_000;
/// For how long no record is read after a read has timed out, so that a view does not wait for each letter.
const OUTAGE_LIFETIME: Duration = Duration::from_secs(10);
/// For how long an offset that a read has not found counts as missing. It is short, because the partition may grow.
const ABSENCE_LIFETIME: Duration = Duration::from_secs(1);
/// How far a producer's clock may be ahead. A record that is newer than its letter belongs to a recreated topic.
const CLOCK_SKEW_MAX_MS: i64 = 60_000;

/// Finds the records of dead letters. It caches what its user may read, so different users must not share it.
#[derive(Debug)]
pub struct Originals {
    client: Client,
    timeout: Duration,
    /// The start offset of each partition. It is `i64::MAX` if that is missing, or the user may not read it.
    starts: BTreeMap<TopicPartition, i64>,
    cache: BTreeMap<(TopicPartition, i64), NewRecord>,
    cache_bytes: usize,
    /// The offsets that the latest read of each partition has covered, and until when those not in the cache are missing.
    covered: BTreeMap<TopicPartition, (Range, Deadline)>,
    /// Why the latest read has failed, and until when that is assumed to last.
    outage: Option<(String, Deadline)>,
}

impl Originals {
    /// Creates a reader of originals. `timeout` applies to each request.
    pub const fn new(client: Client, timeout: Duration) -> Self {
        Self {
            client,
            timeout,
            starts: BTreeMap::new(),
            cache: BTreeMap::new(),
            cache_bytes: 0,
            covered: BTreeMap::new(),
            outage: None,
        }
    }

    /// Returns the record that has failed, without the headers that describe the failure. Its position is that of the
    /// original if that was read, and otherwise that of the letter.
    ///
    /// Fails with [`AdminError::Invalid`] if the letter has no copy, and the original is deleted or denied.
    pub fn record_of(&mut self, letter: &Record) -> Result<Record, AdminError> {
        let mut record = Record { headers: Vec::new(), ..letter.clone() };
        if let Some(share) = ShareLetter::of(letter) {
            if let Some(NewRecord { timestamp, key, value, headers, .. }) =
                self.original(&share, letter.timestamp)?
            {
                let (topic, partition, offset) = (share.id.topic, share.id.partition.0, share.offset);
                let timestamp = timestamp.unwrap_or(letter.timestamp);
                record = Record { topic, partition, offset, timestamp, key, value, headers };
            } else if let Some(copy) = share.copy {
                (record.key, record.value) = (copy.key, copy.value);
            } else {
                return Err(AdminError::Invalid(format!(
                    "it has no copy of its record, and {}:{} was deleted or may not be read",
                    share.id, share.offset
                )));
            }
        }
        let own: Vec<_> = letter.headers.iter().filter(|it| !is_error_header(it)).cloned().collect();
        if !own.is_empty() {
            record.headers = own;
        }
        Ok(record)
    }

    /// Returns the original of a letter that was written at `time`.
    fn original(&mut self, letter: &ShareLetter, time: TimestampMs) -> Result<Option<NewRecord>, AdminError> {
        let (id, offset) = (&letter.id, letter.offset);
        let position = (id.clone(), offset);
        let may_exist = self.starts.get(id).is_none_or(|start| *start <= offset);
        let is_covered = self.covered.get(id).is_some_and(|(range, expiry)| {
            (range.from..range.until).contains(&offset) && expiry.remaining().is_some()
        });
        if may_exist && !is_covered && !self.cache.contains_key(&position) {
            if let Some((reason, _)) = self.outage.clone().filter(|(_, end)| end.remaining().is_some()) {
                return Err(AdminError::Unavailable {
                    operation: format!("cannot read {id}:{offset}"),
                    reason,
                });
            }
            if self.starts.len() >= STARTS_MAX {
                self.starts.clear();
                self.covered.clear();
            }
            match self.read(id, offset) {
                Ok(()) => {}
                Err(error) if error.is_unavailable() => {
                    self.outage = Some((error.to_string(), Deadline::after(OUTAGE_LIFETIME)));
                    return Err(error);
                }
                Err(_) => {
                    self.starts.insert(id.clone(), i64::MAX);
                }
            }
        }
        let original = self.cache.get(&position).filter(|original| match &letter.copy {
            Some(copy) => {
                copy.key == original.key
                    && copy.value.as_deref().unwrap_or_default()
                        == original.value.as_deref().unwrap_or_default()
            }
            None => original.timestamp.is_none_or(|own| own.0 <= time.0.saturating_add(CLOCK_SKEW_MAX_MS)),
        });
        Ok(original.cloned())
    }

    fn read(&mut self, id: &TopicPartition, offset: i64) -> Result<(), AdminError> {
        let deadline = Deadline::after(self.timeout);
        let layout = Layout::fetch(&self.client, [&*id.topic], deadline)?;
        if layout.partition(id).is_none() {
            return Err(AdminError::Invalid(format!("{id} does not exist")));
        }
        let found = Position::Start.resolve(&self.client, &layout, std::slice::from_ref(id), deadline)?;
        let Some(found) = found.get(id) else { return Ok(()) };
        self.starts.insert(id.clone(), found.start);
        if self.cache_bytes > CACHE_BYTES_MAX {
            (self.cache, self.cache_bytes) = (BTreeMap::new(), 0);
            self.covered.clear();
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
        // A read that starts before the end does not cover the records that are about to be written.
        let until = if offset < found.end {
            reader.positions().get(id).copied().unwrap_or(range.until)
        } else {
            offset.saturating_add(READ_AHEAD)
        };
        self.covered.insert(id.clone(), (Range { from: offset, until }, Deadline::after(ABSENCE_LIFETIME)));
        Ok(())
    }
}

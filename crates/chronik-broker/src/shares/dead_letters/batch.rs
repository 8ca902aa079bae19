//! Builds a batch of dead letters that meets its topic's rules for sizes, keys and timestamps.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::BytesMut;
use chronik_log::{LogConfig, ReadRequest};
use chronik_protocol::records::{
    BATCH_HEADER_BYTES, BatchBuilder, BatchHeader, BatchOptions, Header, RecordIter, TimestampType,
    patch_max_timestamp,
};
use chronik_share::DeadLetters;
use chronik_types::{ErrorCode, Now, Offset};

use super::{DEAD_LETTERS_MAX, DeadLetterError};
use crate::partition::Isolation;
use crate::partition_reader::PartitionReader;
use crate::remote::Remote;
use crate::shares::ShareLeader;

/// The size from which a write gets no further records.
const WRITE_BYTES_MAX: usize = 1 << 20;
/// The maximum size of a decompressed batch from which records are copied.
const INFLATED_BYTES_MAX: usize = 64 << 20;
/// The overhead of a record and of its six headers in a batch, at most.
const RECORD_OVERHEAD_BYTES: usize = 64;
/// The position of the base timestamp in a batch.
const BASE_TIMESTAMP: Range<usize> = 27..35;

/// What a write changes after refusals. Only the queue's leader knows its own defaults, and the size after compression.
#[derive(Clone, Copy, Debug)]
pub(super) struct Adaptation {
    letters_max: usize,
    omits_contents: bool,
    adds_keys: bool,
}

impl Adaptation {
    pub(super) const NONE: Self =
        Self { letters_max: DEAD_LETTERS_MAX, omits_contents: false, adds_keys: false };

    /// The next attempt after a batch was refused. Each is stricter than the last, so there are at most ten.
    pub(super) fn after(self, error: ErrorCode, letter_count: usize) -> Result<Self, DeadLetterError> {
        let is_too_large = matches!(error, ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge);
        if error == ErrorCode::InvalidRecord && !self.adds_keys {
            Ok(Self { adds_keys: true, ..self })
        } else if !is_too_large {
            Err(DeadLetterError::Write(error))
        } else if 1 < letter_count {
            Ok(Self { letters_max: letter_count / 2, ..self })
        } else if self.omits_contents {
            Err(DeadLetterError::TooLarge)
        } else {
            Ok(Self { omits_contents: true, ..self })
        }
    }
}

/// Gives the dead letters of another broker this broker's time, so that neither its clock nor the time in transit can
/// violate the topic's timestamp limits. Leaves an invalid batch unchanged.
pub(crate) fn restamp_dead_letters(now: Now, batch: &mut [u8]) {
    if BatchHeader::parse(batch)
        .is_ok_and(|header| header.size_bytes == batch.len() && header.check_crc(batch).is_ok())
        && let Some(field) = batch.get_mut(BASE_TIMESTAMP)
    {
        field.copy_from_slice(&now.wall.get().to_be_bytes());
        patch_max_timestamp(batch, TimestampType::CreateTime, now.wall);
    }
}

/// A batch, and its records as single offsets.
pub(super) struct Built {
    pub(super) batch: BytesMut,
    pub(super) letters: Vec<DeadLetters>,
    /// The number of records that lack the key and value that they should have.
    pub(super) truncated_count: i64,
}

/// A record's key and value.
type Contents = (Option<Vec<u8>>, Option<Vec<u8>>);

/// The share partition whose records become dead letters.
pub(super) struct Source<'a> {
    pub(super) leader: &'a ShareLeader,
    pub(super) remote: &'a Remote,
    pub(super) copies: bool,
}

impl Source<'_> {
    /// Builds a batch of the first letters that fit, and of at least one. A record that no longer exists gets only its
    /// headers.
    pub(super) fn build(
        &self,
        now: Now,
        letters: &[DeadLetters],
        queue: &LogConfig,
        adaptation: Adaptation,
    ) -> Result<Built, DeadLetterError> {
        let each = letters.iter().flat_map(|all| {
            (all.first..=all.last).map(|offset| DeadLetters { first: offset, last: offset, ..*all })
        });
        let mut each: Vec<_> = each.take(adaptation.letters_max).collect();
        let mut contents = BTreeMap::new();
        if self.copies && !adaptation.omits_contents {
            let read_end = self.read_contents(&each, &mut contents)?;
            each.retain(|letter| letter.first < read_end);
        }
        let size_max =
            usize::try_from(queue.segment_bytes).unwrap_or(usize::MAX).min(queue.max_message_bytes);
        let (mut builder, mut size_bytes) = (BatchBuilder::new(BatchOptions::default()), BATCH_HEADER_BYTES);
        let (mut letters, mut truncated_count) = (Vec::new(), 0);
        let unencodable = || DeadLetterError::Write(ErrorCode::UnknownServerError);
        for letter in each {
            let copy = contents.remove(&letter.first);
            let is_truncated = self.copies && copy.is_none();
            let (mut key, mut value) = copy.unwrap_or_default();
            if queue.cleanup_policy.compact || adaptation.adds_keys {
                // Compaction keeps a record that has a unique key and is no tombstone.
                key.get_or_insert_with(|| format!("{}:{}", self.leader.id(), letter.first).into_bytes());
                value.get_or_insert_default();
            }
            let texts = self.headers(&letter);
            size_bytes += RECORD_OVERHEAD_BYTES
                + texts.iter().map(|(name, text)| name.len() + text.len()).sum::<usize>()
                + key.iter().chain(&value).map(Vec::len).sum::<usize>();
            if !letters.is_empty() && size_max.min(WRITE_BYTES_MAX) < size_bytes {
                break;
            } else if size_max.max(WRITE_BYTES_MAX).saturating_mul(2) < size_bytes
                && !adaptation.omits_contents
            {
                // The queue's leader decides about other sizes. This one could exceed its limit on requests.
                return self.build(now, &[letter], queue, Adaptation { omits_contents: true, ..adaptation });
            }
            let headers = texts
                .each_ref()
                .map(|(name, text)| Header { key: name.as_bytes(), value: Some(text.as_bytes()) });
            builder
                .append(now.wall, key.as_deref(), value.as_deref(), &headers)
                .map_err(|_| unencodable())?;
            letters.push(letter);
            truncated_count += i64::from(is_truncated);
        }
        Ok(Built { batch: builder.finish().map_err(|_| unencodable())?, letters, truncated_count })
    }

    /// Kafka's headers, with Kafka's messages.
    fn headers(&self, letter: &DeadLetters) -> [(&'static str, String); 6] {
        let id = self.leader.id();
        let message = if letter.is_rejected {
            "Offset rejected by client."
        } else {
            "Offset delivery count exceeded the threshold."
        };
        [
            ("__dlq.errors.topic", self.leader.partition().topic.to_string()),
            ("__dlq.errors.partition", id.index.to_string()),
            ("__dlq.errors.offset", letter.first.to_string()),
            ("__dlq.errors.group", id.group.to_string()),
            ("__dlq.errors.delivery.count", letter.delivery_count.to_string()),
            ("__dlq.errors.message", message.to_owned()),
        ]
    }

    /// Reads the records of the first letters, which are single offsets, in one read. Returns the offset up to which it
    /// has looked for them, which is beyond the first.
    fn read_contents(
        &self,
        letters: &[DeadLetters],
        contents: &mut BTreeMap<i64, Contents>,
    ) -> Result<i64, DeadLetterError> {
        let partition = self.leader.partition();
        let reader = PartitionReader {
            partition,
            // The records were delivered, whatever has become of their transactions.
            isolation: Isolation::ReadUncommitted,
            remote: Some(self.remote),
            memory: None,
            preceding_bytes: 0,
            partition_count: 1,
            download_waker: None,
        };
        let (first, start_offset) =
            (letters.first().map_or(0, |letter| letter.first), reader.start_offset().get());
        if first < start_offset {
            return Ok(start_offset);
        }
        let request = ReadRequest {
            start_offset: Offset(first),
            max_bytes: WRITE_BYTES_MAX,
            at_least_one_batch: true,
            upper_bound_offset: partition.high_watermark(),
        };
        let records = reader.read(request).map_err(DeadLetterError::Read)?.ok_or(DeadLetterError::Pending)?;
        // A new leader's high watermark may still be below the records.
        if records.read.len_bytes == 0
            && (records.read.is_held_back || request.upper_bound_offset <= request.start_offset)
        {
            return Err(DeadLetterError::Pending);
        }
        let is_wanted = |from: i64, to: i64| {
            letters.get(letters.partition_point(|it| it.first < from)).is_some_and(|it| it.first <= to)
        };
        let (mut copied_bytes, mut read_end) = (0, records.read.next_offset.get().max(first + 1));
        let visited = records.batches().visit(partition, |batch| {
            // A batch that cannot be decoded may be why its records were rejected. They get only their headers.
            if is_wanted(batch.first, batch.last)
                && let Ok(mut decoded) = RecordIter::new(batch.bytes, INFLATED_BYTES_MAX)
            {
                while let Ok(Some(record)) = decoded.next_record() {
                    let offset = record.offset.get();
                    if is_wanted(offset, offset) {
                        copied_bytes +=
                            record.key.iter().chain(&record.value).map(|bytes| bytes.len()).sum::<usize>();
                        contents.insert(
                            offset,
                            (record.key.map(<[u8]>::to_vec), record.value.map(<[u8]>::to_vec)),
                        );
                    }
                    if WRITE_BYTES_MAX <= copied_bytes {
                        read_end = offset + 1;
                        return false;
                    }
                }
            }
            is_wanted(batch.last + 1, i64::MAX)
        });
        visited.map(|()| read_end).map_err(DeadLetterError::Read)
    }
}

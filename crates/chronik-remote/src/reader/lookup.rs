//! Finds records by timestamp. Only the pages, objects and blocks whose largest timestamp allows a match are read.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use chronik_metadata::{PartitionKey, RemoteHead};
use chronik_protocol::records::{RECORDS_INFLATED_BYTES_MAX, find_record};
use chronik_types::{Offset, TimestampMs};

use super::chunk::{Located, batches};
use super::{FoundRecord, Reader, RemoteRequest};
use crate::error::RemoteError;
use crate::manifest::{ObjectEntry, Span};
use crate::object::BLOCK_BYTES;

#[derive(Clone, Copy)]
enum Goal {
    /// The first record that is recent enough.
    First,
    /// The first of the most recent records.
    Largest,
}

/// Records that may contain the result.
enum Candidate {
    Page(String),
    Object(ObjectEntry),
    Block(Range<i64>),
    Record(FoundRecord),
}

/// Orders candidates by the best result that they can contain.
type Rank = (Reverse<i64>, i64);

/// A search that always opens the most promising candidate, until that is a record.
struct Search {
    goal: Goal,
    offsets: Range<i64>,
    min_timestamp: i64,
    /// Their offsets are disjoint, so their ranks differ.
    candidates: BTreeMap<Rank, Candidate>,
}

impl Reader {
    /// The first record within `offsets` whose timestamp is at least `timestamp`.
    pub async fn find_timestamp(
        self: &Arc<Self>,
        partition: PartitionKey,
        head: &RemoteHead,
        offsets: Range<i64>,
        timestamp: i64,
    ) -> Result<Option<FoundRecord>, RemoteError> {
        self.search(partition, head, Search::new(Goal::First, head, offsets, timestamp)).await
    }

    /// The first record with the largest timestamp within `offsets`, if that is at least `at_least` and not negative.
    pub async fn find_max_timestamp(
        self: &Arc<Self>,
        partition: PartitionKey,
        head: &RemoteHead,
        offsets: Range<i64>,
        at_least: i64,
    ) -> Result<Option<FoundRecord>, RemoteError> {
        self.search(partition, head, Search::new(Goal::Largest, head, offsets, at_least.max(0))).await
    }

    async fn search(
        self: &Arc<Self>,
        partition: PartitionKey,
        head: &RemoteHead,
        mut search: Search,
    ) -> Result<Option<FoundRecord>, RemoteError> {
        let Some(contents) = head.contents.as_ref().filter(|_| !search.offsets.is_empty()) else {
            return Ok(None);
        };
        let partition = head.storage_key(partition);
        let manifest = self.manifest(partition, &contents.manifest).await?;
        for page in &manifest.pages {
            search.add_span(page.span, || Candidate::Page(page.name.clone()));
        }
        search.add_objects(&manifest.objects);
        drop(manifest);
        while let Some((_, candidate)) = search.candidates.pop_first() {
            match candidate {
                Candidate::Page(name) => search.add_objects(&self.page(partition, &name).await?.objects),
                Candidate::Object(object) => {
                    let mut base_offset = object.span.base_offset;
                    for block in &self.trailer(partition, &object).await?.blocks {
                        let offsets = base_offset..block.end_offset;
                        search.add(offsets.clone(), block.max_timestamp, || Candidate::Block(offsets));
                        base_offset = block.end_offset;
                    }
                }
                Candidate::Block(offsets) => {
                    let request = RemoteRequest {
                        offset: offsets.start.max(search.offsets.start),
                        max_bytes: usize::try_from(BLOCK_BYTES).unwrap_or(usize::MAX),
                        at_least_one_batch: true,
                        prefetch_end_offset: 0,
                    };
                    let read =
                        poll_fn(|cx| self.update(|state| state.read(partition, head, request, cx.waker())));
                    if let Some(read) = read.await? {
                        search.add_best_record(&read.batches, offsets.end);
                    }
                }
                Candidate::Record(record) => return Ok(Some(record)),
            }
        }
        Ok(None)
    }
}

impl Search {
    fn new(goal: Goal, head: &RemoteHead, offsets: Range<i64>, min_timestamp: i64) -> Self {
        let offsets = offsets.start.max(head.start_offset)..offsets.end.min(head.end_offset());
        Self { goal, offsets, min_timestamp, candidates: BTreeMap::new() }
    }

    /// The rank of some records, unless they cannot contain the result.
    fn rank(&self, offsets: Range<i64>, max_timestamp: i64) -> Option<Rank> {
        let overlaps = offsets.start < self.offsets.end && self.offsets.start < offsets.end;
        (overlaps && self.min_timestamp <= max_timestamp).then_some(match self.goal {
            Goal::First => (Reverse(0), offsets.start),
            Goal::Largest => (Reverse(max_timestamp), offsets.start),
        })
    }

    fn add(&mut self, offsets: Range<i64>, max_timestamp: i64, candidate: impl FnOnce() -> Candidate) {
        if let Some(rank) = self.rank(offsets, max_timestamp) {
            self.candidates.insert(rank, candidate());
        }
    }

    fn add_span(&mut self, span: Span, candidate: impl FnOnce() -> Candidate) {
        self.add(span.base_offset..span.end_offset, span.max_timestamp, candidate);
    }

    fn add_objects(&mut self, objects: &[ObjectEntry]) {
        for object in objects {
            self.add_span(object.span, || Candidate::Object(object.clone()));
        }
    }

    /// Adds the best record of the batches below an offset. It opens as few batches as it can, which may be compressed.
    fn add_best_record(&mut self, slices: &[Bytes], end_offset: i64) {
        let mut ranked = BTreeMap::new();
        for bytes in slices {
            for batch in batches(bytes, 0).take_while(|batch| batch.end_offset <= end_offset) {
                let offsets = batch.header.base_offset.get()..batch.end_offset;
                ranked.extend(
                    self.rank(offsets, batch.header.max_timestamp.get()).map(|rank| (rank, (batch, bytes))),
                );
            }
        }
        let mut best: Option<(Rank, FoundRecord)> = None;
        for (bound, (batch, bytes)) in ranked {
            if best.is_some_and(|(rank, _)| rank < bound) {
                break;
            }
            let found = match self.goal {
                Goal::First => self.first_record(&batch, bytes, self.min_timestamp),
                Goal::Largest => self.largest_record(&batch, bytes),
            };
            let found = found.and_then(|it| Some((self.rank(it.offset..it.offset + 1, it.timestamp)?, it)));
            best = best.into_iter().chain(found).min_by_key(|(rank, _)| *rank);
        }
        self.candidates.extend(best.map(|(rank, record)| (rank, Candidate::Record(record))));
    }

    /// The first record of a batch that is within the offsets and at least as recent as a timestamp.
    fn first_record(&self, batch: &Located, bytes: &[u8], timestamp: i64) -> Option<FoundRecord> {
        let (header, start) = (&batch.header, Offset(self.offsets.start));
        let records = bytes.get(batch.range.clone())?;
        // As in a local log, a batch that cannot be read counts as one record with its largest timestamp.
        let (timestamp, offset) =
            find_record(records, TimestampMs(timestamp), start, RECORDS_INFLATED_BYTES_MAX)
                .unwrap_or(Some((header.max_timestamp, header.base_offset.max(start))))?;
        let leader_epoch = header.partition_leader_epoch.get();
        let record = FoundRecord { offset: offset.get(), timestamp: timestamp.get(), leader_epoch };
        (record.offset < self.offsets.end).then_some(record)
    }

    /// The first of the most recent records of a batch that are within the offsets.
    fn largest_record(&self, batch: &Located, bytes: &[u8]) -> Option<FoundRecord> {
        let mut too_large = batch.header.max_timestamp.get();
        if let Some(record) = self.first_record(batch, bytes, too_large) {
            return Some(record);
        }
        // The record with the header's timestamp is outside the offsets, or was compacted. Bisect the smaller timestamps.
        let mut best = self.first_record(batch, bytes, self.min_timestamp)?;
        while 1 < too_large - best.timestamp {
            let middle = best.timestamp.midpoint(too_large);
            match self.first_record(batch, bytes, middle).filter(|record| middle <= record.timestamp) {
                Some(record) => best = record,
                None => too_large = middle,
            }
        }
        Some(best)
    }
}

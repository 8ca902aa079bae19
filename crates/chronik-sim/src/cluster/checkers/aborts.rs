//! Checks that each replica's transaction index lists exactly the aborted transactions in its log.

use std::collections::{BTreeMap, BTreeSet};

use chronik_log::{Log, LogError, ReadRequest};
use chronik_protocol::records::{BatchHeader, BatchIter};

use super::super::clients::is_abort_marker;
use super::replicas::Stored;

/// A producer id, the first offset of its transaction, and the offset of the abort marker.
type Abort = (i64, i64, i64);

/// Describes the first difference between the index and the log, if there is one.
pub(super) fn find_mismatch(log: &Log, stored: &[Stored]) -> Option<String> {
    let start = log.log_start_offset().get();
    let local = &stored[stored.partition_point(|batch| batch.end_offset <= start)..];
    let expected = in_batches(local);
    let indexed = match indexed(log) {
        Ok(indexed) => indexed.into_iter().filter_map(|abort| without_evicted(abort, start, local)).collect(),
        Err(error) => return Some(format!("the aborted transactions cannot be read: {error}")),
    };
    let different = expected.symmetric_difference(&indexed).next()?;
    let source = if indexed.contains(different) { "index" } else { "log" };
    Some(format!("the aborted transaction {different:?} is only in the {source}"))
}

/// The part of a transaction that is in the local batches, which begin at `start`, if it has any records there.
fn without_evicted((producer, first, marker): Abort, start: i64, local: &[Stored]) -> Option<Abort> {
    if start <= first {
        return Some((producer, first, marker));
    }
    let mut headers = local.iter().filter_map(|batch| BatchHeader::parse(&batch.bytes).ok());
    let first = headers.find(|header| header.producer_id.get() == producer)?.base_offset.get();
    (first < marker).then_some((producer, first, marker))
}

fn indexed(log: &Log) -> Result<BTreeSet<Abort>, LogError> {
    let mut indexed = BTreeSet::new();
    let mut start_offset = log.log_start_offset();
    loop {
        let request = ReadRequest {
            start_offset,
            max_bytes: 1 << 20,
            at_least_one_batch: true,
            upper_bound_offset: log.log_end_offset(),
        };
        let (read, aborted) = log.read_committed(request)?;
        if read.len_bytes == 0 {
            return Ok(indexed);
        }
        let parts = aborted
            .iter()
            .map(|abort| (abort.producer_id.get(), abort.first_offset.get(), abort.marker_offset.get()));
        indexed.extend(parts);
        start_offset = read.next_offset;
    }
}

fn in_batches(stored: &[Stored]) -> BTreeSet<Abort> {
    let mut open = BTreeMap::new();
    let mut aborts = BTreeSet::new();
    for batch in stored.iter().filter_map(|stored| BatchIter::new(&stored.bytes).next()?.ok()) {
        let producer = batch.header.producer_id.get();
        let base_offset = batch.header.base_offset.get();
        if !batch.header.attributes.is_control() {
            if batch.header.attributes.is_transactional() {
                open.entry(producer).or_insert(base_offset);
            }
            continue;
        }
        let Some(first_offset) = open.remove(&producer) else { continue };
        if is_abort_marker(batch.bytes) {
            aborts.insert((producer, first_offset, base_offset));
        }
    }
    aborts
}

//! Compares the replicas of compacted logs. A superseded record may be missing, on some replicas or all.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_protocol::records::{BatchHeader, ControlType, EndTxnMarker, RecordIter};

use super::replicas::{INFLATED_BYTES_MAX, Stored};
use super::{Checkers, Value};

/// The latest offset of each key. Empty if the log is not compacted.
#[derive(Default)]
pub(super) struct Newest(BTreeMap<u8, i64>);

impl Newest {
    /// Whether a later record with the same key supersedes the record at this offset.
    pub(super) fn is_superseded(&self, offset: i64, value: Value) -> bool {
        self.0.get(&value.key()).is_some_and(|newest| offset < *newest)
    }
}

impl Checkers {
    pub(super) fn newest(&self, found: &BTreeMap<i64, Value>) -> Newest {
        let found = found.iter().filter(|_| self.is_compacted);
        Newest(found.map(|(offset, value)| (value.key(), *offset)).collect())
    }
}

type Record = (Option<Bytes>, Option<Bytes>);

/// Describes a difference between two replicas of a compacted log, from offset `begin` on: different records at the
/// same offset, or different latest offsets of a key. A deleted key counts as missing, because each replica drops its
/// tombstones in its own time. A replica that still has a value for such a key differs. After a loss, a replica may
/// have compacted a record in favour of one that is lost since, so only the first comparison applies.
pub(super) fn difference(one: &[Stored], other: &[Stored], begin: i64, is_lossy: bool) -> Option<String> {
    let (one, other) = (records(one, begin), records(other, begin));
    let differs = one.iter().find(|(offset, record)| other.get(offset).is_some_and(|other| other != *record));
    if let Some((offset, record)) = differs {
        return Some(format!("offset {offset} holds {record:?} and {:?}", other.get(offset)));
    }
    let (one, other) = (last_offsets(&one), last_offsets(&other));
    let keys = one.keys().chain(other.keys());
    let differs = keys.into_iter().find(|key| !is_lossy && one.get(*key) != other.get(*key));
    differs.map(|key| {
        format!("the latest record of key {key:?} is at {:?} and {:?}", one.get(key), other.get(key))
    })
}

fn last_offsets(records: &BTreeMap<i64, Record>) -> BTreeMap<&Option<Bytes>, i64> {
    let mut last: BTreeMap<_, _> = records.iter().map(|(offset, (key, _))| (key, *offset)).collect();
    last.retain(|_, offset| records[offset].1.is_some());
    last
}

/// The records from `begin` on, without markers and aborted records, which one replica may already have compacted away.
fn records(stored: &[Stored], begin: i64) -> BTreeMap<i64, Record> {
    let mut found = BTreeMap::new();
    // For each producer, whether its next marker is an abort.
    let mut aborts = BTreeMap::new();
    for batch in stored.iter().rev() {
        let Ok(header) = BatchHeader::parse(&batch.bytes) else { continue };
        let Ok(mut records) = RecordIter::new(&batch.bytes, INFLATED_BYTES_MAX) else { continue };
        let producer = header.producer_id.get();
        if header.attributes.is_control() {
            let marker =
                records.next_record().ok().flatten().and_then(|it| EndTxnMarker::from_record(&it).ok()?);
            aborts.insert(producer, marker.is_some_and(|marker| marker.control_type == ControlType::Abort));
            continue;
        }
        if header.attributes.is_transactional() && aborts.get(&producer) == Some(&true) {
            continue;
        }
        while let Ok(Some(record)) = records.next_record() {
            let copied = |bytes: Option<&[u8]>| bytes.map(Bytes::copy_from_slice);
            if begin <= record.offset.get() {
                found.insert(record.offset.get(), (copied(record.key), copied(record.value)));
            }
        }
    }
    found
}

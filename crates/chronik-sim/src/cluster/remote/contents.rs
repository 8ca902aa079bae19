//! Decodes the records that a remote head refers to, independently of the brokers' reader.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use chronik_metadata::{PartitionKey, RemoteHead};
use chronik_protocol::records::{BatchHeader, BatchIter, RecordIter};
use chronik_remote::keys::object_key;
use chronik_remote::{Manifest, MemoryBucket, ObjectEntry, Page, RemoteError, Span, Trailer};

/// The maximum decompressed size of a batch.
const INFLATED_BYTES_MAX: usize = 1 << 20;

/// A record or a marker.
#[derive(Clone, PartialEq, Eq)]
pub(in crate::cluster) struct Record {
    pub(in crate::cluster) key: Option<Bytes>,
    pub(in crate::cluster) value: Option<Bytes>,
    pub(in crate::cluster) timestamp: i64,
    pub(in crate::cluster) is_control: bool,
    pub(in crate::cluster) is_aborted: bool,
}

impl fmt::Debug for Record {
    /// Shows the value's checksum, because most of a value is padding.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, value, timestamp, is_control, is_aborted } = self;
        let checksum = value.as_deref().map(chronik_types::crc32c);
        write!(
            f,
            "{key:?} = {checksum:x?} at {timestamp}, is_control: {is_control}, is_aborted: {is_aborted}"
        )
    }
}

/// The records of a batch, with their offsets.
pub(in crate::cluster) fn records_of(
    header: &BatchHeader,
    batch: &[u8],
    is_aborted: bool,
) -> Result<Vec<(i64, Record)>, String> {
    let mut found = Vec::new();
    let mut records = RecordIter::new(batch, INFLATED_BYTES_MAX).map_err(|error| error.to_string())?;
    let is_control = header.attributes.is_control();
    while let Some(record) = records.next_record().map_err(|error| error.to_string())? {
        let (key, value) = (record.key.map(Bytes::copy_from_slice), record.value.map(Bytes::copy_from_slice));
        let is_aborted = is_aborted && header.attributes.is_transactional() && !is_control;
        let timestamp = record.timestamp.get();
        found.push((record.offset.get(), Record { key, value, timestamp, is_control, is_aborted }));
    }
    Ok(found)
}

/// A data object.
pub(in crate::cluster) struct Object {
    pub(in crate::cluster) key: String,
    pub(in crate::cluster) span: Span,
    pub(in crate::cluster) batches: Bytes,
    /// Its trailer decides which of them are aborted.
    pub(in crate::cluster) records: Vec<(i64, Record)>,
}

/// Everything that a manifest refers to.
#[derive(Default)]
pub(in crate::cluster) struct Contents {
    /// The keys of the manifest and its pages, and the start offsets from which they are no longer needed.
    indexes: Vec<(String, i64)>,
    objects: Vec<Arc<Object>>,
}

impl Contents {
    /// Objects without records, from their base and end offsets. Their keys are their base offsets.
    #[cfg(test)]
    pub(in crate::cluster) fn of_spans(spans: &[(i64, i64)], size_bytes: u64) -> Arc<Self> {
        let objects = spans.iter().map(|&(base_offset, end_offset)| {
            let span = Span { base_offset, end_offset, size_bytes, ..Span::default() };
            Arc::new(Object {
                key: base_offset.to_string(),
                span,
                batches: Bytes::new(),
                records: Vec::new(),
            })
        });
        Arc::new(Self { indexes: Vec::new(), objects: objects.collect() })
    }

    /// The objects with records at or above an offset.
    pub(in crate::cluster) fn objects(&self, start: i64) -> impl Iterator<Item = &Arc<Object>> {
        self.objects.iter().filter(move |object| start < object.span.end_offset)
    }

    /// The records at or above an offset.
    pub(in crate::cluster) fn records(&self, start: i64) -> impl Iterator<Item = &(i64, Record)> {
        self.objects(start).flat_map(|object| &object.records).filter(move |(offset, _)| start <= *offset)
    }

    /// The keys that a read from an offset needs.
    pub(in crate::cluster) fn keys(&self, start: i64) -> impl Iterator<Item = &String> {
        let indexes = self.indexes.iter().filter(move |(_, end)| start < *end).map(|(key, _)| key);
        indexes.chain(self.objects(start).map(|object| &object.key))
    }
}

/// The objects that were decoded so far. They never change, so each is decoded once.
#[derive(Default)]
pub(in crate::cluster) struct Catalog {
    manifests: BTreeMap<String, Arc<Contents>>,
    pub(in crate::cluster) objects: BTreeMap<String, Arc<Object>>,
    /// The objects that a mistake has taken from the bucket.
    pub(in crate::cluster) lost: BTreeMap<String, Bytes>,
}

impl Catalog {
    /// The contents of a head, or why they cannot be read from its start offset on.
    pub(in crate::cluster) fn read(
        &mut self,
        store: &MemoryBucket,
        partition: PartitionKey,
        head: &RemoteHead,
    ) -> Result<Arc<Contents>, String> {
        let Some(uploaded) = &head.contents else { return Ok(Arc::default()) };
        let partition = head.storage_key(partition);
        let (key, start) = (object_key(partition, &uploaded.manifest), head.start_offset);
        let objects = store.objects();
        if let Some(contents) = self.manifests.get(&key) {
            let missing =
                contents.keys(start).find(|key| !objects.contains_key(*key) && !self.lost.contains_key(*key));
            return missing.map_or_else(|| Ok(Arc::clone(contents)), |key| Err(format!("{key} is missing")));
        }
        let get = |key: &str| {
            objects.get(key).or_else(|| self.lost.get(key)).ok_or_else(|| format!("{key} is missing"))
        };
        let mut manifest = Manifest::decode(&key, get(&key)?).map_err(describe)?;
        manifest.remove_below(start);
        let mut contents = Contents { indexes: vec![(key.clone(), i64::MAX)], objects: Vec::new() };
        let mut entries = Vec::new();
        for page in manifest.pages {
            let key = object_key(partition, &page.name);
            entries.extend(Page::decode(&key, get(&key)?).map_err(describe)?.objects);
            contents.indexes.push((key, page.span.end_offset));
        }
        for entry in entries.iter().chain(&manifest.objects).filter(|entry| start < entry.span.end_offset) {
            let key = object_key(partition, &entry.name);
            let bytes = get(&key)?;
            let object = match self.objects.get(&key) {
                Some(object) => Arc::clone(object),
                None => Arc::new(decode_object(key.clone(), entry, bytes)?),
            };
            contents.objects.push(Arc::clone(self.objects.entry(key).or_insert(object)));
        }
        if contents.objects.last().map(|last| last.span.end_offset) != Some(uploaded.end_offset) {
            return Err(format!("{key} does not end at offset {}", uploaded.end_offset));
        }
        Ok(Arc::clone(self.manifests.entry(key).or_insert(Arc::new(contents))))
    }
}

fn describe(error: RemoteError) -> String {
    error.to_string()
}

fn decode_object(key: String, entry: &ObjectEntry, bytes: &Bytes) -> Result<Object, String> {
    let size = usize::try_from(entry.span.size_bytes).unwrap_or(usize::MAX).min(bytes.len());
    let (batches, trailer) =
        (bytes.slice(..size), Trailer::decode(&key, entry, &bytes[size..]).map_err(describe)?);
    let mut records = Vec::new();
    for batch in BatchIter::new(&batches) {
        let batch = batch.map_err(|error| format!("{key}: {error}"))?;
        batch.header.check_crc(batch.bytes).map_err(|error| format!("{key}: {error}"))?;
        let is_aborted = trailer.aborted.iter().any(|aborted| {
            aborted.producer_id == batch.header.producer_id.get()
                && (aborted.first_offset..aborted.marker_offset).contains(&batch.header.base_offset.get())
        });
        records.extend(records_of(&batch.header, batch.bytes, is_aborted)?);
    }
    Ok(Object { key, span: entry.span, batches, records })
}

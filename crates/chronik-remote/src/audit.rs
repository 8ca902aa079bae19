//! Finds the objects that a partition's head refers to, but that the bucket has lost. Nothing here is cached or written.

use std::collections::BTreeMap;
use std::ops::Range;

use chronik_metadata::{PartitionKey, RemoteHead};

use crate::bucket::Store;
use crate::error::RemoteError;
use crate::keys::{object_key, partition_prefix};
use crate::manifest::{Manifest, ObjectEntry, Page, Span};
use crate::object::Trailer;

/// How often an object is downloaded before it counts as corrupt. The damage may have happened in transit.
const READ_ATTEMPTS_MAX: u32 = 3;

/// An object that is missing or corrupt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lost {
    /// Its name, within the partition's prefix.
    pub name: String,
    /// The retained offsets that cannot be read without it.
    pub offsets: Range<i64>,
    /// The entry of a data object. `None` for a manifest or a page.
    pub entry: Option<ObjectEntry>,
}

/// The objects of one head.
#[derive(Clone, Debug, Default)]
pub struct Audit {
    /// The manifest, unless it is lost or nothing is uploaded.
    pub manifest: Option<Manifest>,
    /// The data objects that exist and have their size, in order.
    pub found: Vec<ObjectEntry>,
    /// The lost objects, in order.
    pub lost: Vec<Lost>,
    /// The sizes of all objects in the partition's prefix, by name.
    pub(crate) listed: BTreeMap<String, u64>,
}

impl Audit {
    /// Reads a head's manifest and pages, and compares them with a listing. Fails only if the bucket does.
    pub async fn run(store: &Store, key: PartitionKey, head: &RemoteHead) -> Result<Self, RemoteError> {
        let Some(contents) = &head.contents else { return Ok(Self::default()) };
        let key = head.storage_key(key);
        let prefix = partition_prefix(key);
        let listed = store.list(&prefix).await?.into_iter();
        let listed = listed.filter_map(|it| Some((it.key.strip_prefix(&prefix)?.to_owned(), it.size_bytes)));
        let mut audit = Self { listed: listed.collect(), ..Self::default() };
        let offsets = head.start_offset..contents.end_offset;
        match unless_lost(read_manifest(store, key, &contents.manifest).await)? {
            Some(manifest) => {
                audit.add_manifest(store, key, &manifest, head.start_offset).await?;
                audit.manifest = Some(manifest);
            }
            None => audit.lost.push(Lost { name: contents.manifest.clone(), offsets, entry: None }),
        }
        Ok(audit)
    }

    /// Adds the objects of a manifest that have records at or above an offset.
    pub(crate) async fn add_manifest(
        &mut self,
        store: &Store,
        key: PartitionKey,
        manifest: &Manifest,
        start_offset: i64,
    ) -> Result<(), RemoteError> {
        for entry in &manifest.pages {
            let offsets = retained(entry.span, start_offset);
            if offsets.is_empty() {
                continue;
            }
            match unless_lost(read_page(store, key, &entry.name).await)? {
                Some(page) => self.add_objects(&page.objects, start_offset),
                None => self.lost.push(Lost { name: entry.name.clone(), offsets, entry: None }),
            }
        }
        self.add_objects(&manifest.objects, start_offset);
        Ok(())
    }

    fn add_objects(&mut self, objects: &[ObjectEntry], start_offset: i64) {
        for entry in objects.iter().filter(|it| start_offset < it.span.end_offset).cloned() {
            if self.listed.get(&entry.name) == Some(&entry.trailer_range().end) {
                self.found.push(entry);
            } else {
                self.lost.push(lost_data(entry, start_offset));
            }
        }
    }

    /// Downloads the object from which an offset is read, and counts it as lost unless all its checksums are right.
    pub async fn check_contents(
        &mut self,
        store: &Store,
        key: PartitionKey,
        head: &RemoteHead,
        offset: i64,
    ) -> Result<(), RemoteError> {
        let position = self.found.partition_point(|it| it.span.end_offset <= offset);
        let is_decided =
            offset < head.start_offset || self.lost.iter().any(|it| it.offsets.contains(&offset));
        let Some(entry) = self.found.get(position).filter(|_| !is_decided) else { return Ok(()) };
        let key = head.storage_key(key);
        let verify = |key: &str, bytes: &[u8]| entry.verify(key, bytes);
        if unless_lost(read_checked(store, &object_key(key, &entry.name), None, verify).await)?.is_none() {
            self.lost.push(lost_data(self.found.remove(position), head.start_offset));
            self.lost.sort_by_key(|it| it.offsets.start);
        }
        Ok(())
    }
}

fn retained(span: Span, start_offset: i64) -> Range<i64> {
    span.base_offset.max(start_offset)..span.end_offset
}

fn lost_data(entry: ObjectEntry, start_offset: i64) -> Lost {
    Lost { name: entry.name.clone(), offsets: retained(entry.span, start_offset), entry: Some(entry) }
}

/// Reads the manifest, the pages and the trailers that some uploaded offsets need. Returns the first of the offsets that
/// depends on a lost object.
pub async fn first_lost_offset(
    store: &Store,
    key: PartitionKey,
    head: &RemoteHead,
    offsets: Range<i64>,
) -> Result<Option<i64>, RemoteError> {
    let Some(contents) = head.contents.as_ref().filter(|it| offsets.end <= it.end_offset) else {
        return Ok(Some(offsets.start));
    };
    let key = head.storage_key(key);
    let Some(manifest) = unless_lost(read_manifest(store, key, &contents.manifest).await)? else {
        return Ok(Some(offsets.start));
    };
    let is_needed = |span: Span| offsets.start < span.end_offset && span.base_offset < offsets.end;
    let mut objects = Vec::new();
    for entry in &manifest.pages {
        if is_needed(entry.span) {
            let Some(page) = unless_lost(read_page(store, key, &entry.name).await)? else {
                return Ok(Some(offsets.start));
            };
            objects.extend(page.objects);
        }
    }
    objects.extend(manifest.objects);
    objects.retain(|entry| is_needed(entry.span));
    for entry in &objects {
        let decode = |key: &str, bytes: &[u8]| Trailer::decode(key, entry, bytes);
        let trailer =
            read_checked(store, &object_key(key, &entry.name), Some(entry.trailer_range()), decode).await;
        if unless_lost(trailer)?.is_none() {
            return Ok(Some(retained(entry.span, offsets.start).start));
        }
    }
    Ok(None)
}

/// Downloads a manifest.
pub async fn read_manifest(store: &Store, key: PartitionKey, name: &str) -> Result<Manifest, RemoteError> {
    read_checked(store, &object_key(key, name), None, Manifest::decode).await
}

/// Downloads a page.
pub async fn read_page(store: &Store, key: PartitionKey, name: &str) -> Result<Page, RemoteError> {
    read_checked(store, &object_key(key, name), None, Page::decode).await
}

/// Downloads and decodes an object or a range of it, repeatedly if it is corrupt.
pub async fn read_checked<T>(
    store: &Store,
    key: &str,
    range: Option<Range<u64>>,
    decode: impl Fn(&str, &[u8]) -> Result<T, RemoteError>,
) -> Result<T, RemoteError> {
    let mut attempt = 1;
    loop {
        let bytes = store.get(key, range.clone()).await?;
        match decode(key, &bytes) {
            Err(RemoteError::Corrupt { .. }) if attempt < READ_ATTEMPTS_MAX => attempt += 1,
            result => return result,
        }
    }
}

/// Turns the error of a missing or corrupt object into `None`.
pub(crate) fn unless_lost<T>(result: Result<T, RemoteError>) -> Result<Option<T>, RemoteError> {
    match result {
        Err(error) if error.is_unusable() => Ok(None),
        result => result.map(Some),
    }
}

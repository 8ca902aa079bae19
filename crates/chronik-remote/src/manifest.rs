//! Manifests, which list a partition's data objects. The older entries are in immutable pages, so that a commit writes
//! little however long the partition is.

use std::ops::Range;

use bytes::Bytes;
use prost::Message;

use crate::envelope::{Magic, open, seal};
use crate::error::RemoteError;
use crate::keys::commit_of;

const MANIFEST_MAGIC: Magic = *b"CHKM";
const PAGE_MAGIC: Magic = *b"CHKP";

/// The number of entries in a page.
pub const PAGE_ENTRIES: usize = 256;

/// The offsets and totals of one or more consecutive objects.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Span {
    /// The base offset of the first batch.
    #[prost(int64, tag = "1")]
    pub base_offset: i64,
    /// The offset after the last batch. The next span starts here, or later if there is a gap.
    #[prost(int64, tag = "2")]
    pub end_offset: i64,
    /// The size of the batches.
    #[prost(uint64, tag = "3")]
    pub size_bytes: u64,
    /// The largest timestamp of the batches, or −1.
    #[prost(int64, tag = "4")]
    pub max_timestamp: i64,
    /// The time from which `retention.ms` counts: the largest timestamp, or else the time of the upload.
    #[prost(int64, tag = "5")]
    pub retention_ms: i64,
}

impl Span {
    /// This span and the `next` one together.
    #[must_use]
    pub fn join(self, next: Self) -> Self {
        Self {
            base_offset: self.base_offset,
            end_offset: next.end_offset,
            size_bytes: self.size_bytes.saturating_add(next.size_bytes),
            max_timestamp: self.max_timestamp.max(next.max_timestamp),
            retention_ms: self.retention_ms.max(next.retention_ms),
        }
    }
}

/// A data object.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ObjectEntry {
    /// Its name, within the partition's prefix.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Its batches.
    #[prost(message, required, tag = "2")]
    pub span: Span,
    /// The size of its trailer.
    #[prost(uint64, tag = "3")]
    pub trailer_bytes: u64,
    /// The leader epoch of its last batch.
    #[prost(int32, tag = "4")]
    pub last_epoch: i32,
}

impl ObjectEntry {
    /// The position of the trailer within the object.
    pub fn trailer_range(&self) -> Range<u64> {
        self.span.size_bytes..self.span.size_bytes.saturating_add(self.trailer_bytes)
    }
}

/// A reference to a [`Page`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PageEntry {
    /// Its name, within the partition's prefix.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Its objects.
    #[prost(message, required, tag = "2")]
    pub span: Span,
}

/// Consecutive entries that have left a manifest.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Page {
    /// The entries, in order.
    #[prost(message, repeated, tag = "1")]
    pub objects: Vec<ObjectEntry>,
}

impl Page {
    /// Encodes the page.
    pub fn encode(&self) -> Bytes {
        seal(PAGE_MAGIC, self)
    }

    /// Verifies and decodes the object `key`.
    pub fn decode(key: &str, bytes: &[u8]) -> Result<Self, RemoteError> {
        let page: Self = open(PAGE_MAGIC, key, bytes)?;
        check_entries(key, page.objects.iter().map(|it| (&it.name, it.span)))?;
        Ok(page)
    }
}

/// All objects of one version of a partition. Those that lie wholly below the head's start offset may be deleted
/// already, and so may such pages.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Manifest {
    /// The pages, in order.
    #[prost(message, repeated, tag = "1")]
    pub pages: Vec<PageEntry>,
    /// The objects that follow the pages, in order. The last object is always here.
    #[prost(message, repeated, tag = "2")]
    pub objects: Vec<ObjectEntry>,
    /// The state of the producers whose batches are all uploaded, as a producer snapshot in Kafka's format.
    #[prost(bytes = "bytes", tag = "3")]
    pub producers: Bytes,
    /// The name of the manifest whose retained objects this one has kept, or empty. It spares the cleanup a listing.
    #[prost(string, tag = "4")]
    pub extended: String,
}

impl Manifest {
    /// Encodes the manifest.
    pub fn encode(&self) -> Bytes {
        seal(MANIFEST_MAGIC, self)
    }

    /// Verifies and decodes the object `key`.
    pub fn decode(key: &str, bytes: &[u8]) -> Result<Self, RemoteError> {
        let manifest: Self = open(MANIFEST_MAGIC, key, bytes)?;
        let pages = manifest.pages.iter().map(|it| (&it.name, it.span));
        check_entries(key, pages.chain(manifest.objects.iter().map(|it| (&it.name, it.span))))?;
        Ok(manifest)
    }

    /// The number of data objects, including those in pages.
    pub fn object_count(&self) -> usize {
        self.pages.len() * PAGE_ENTRIES + self.objects.len()
    }

    /// Removes the pages and objects that lie wholly below an offset.
    pub fn remove_below(&mut self, offset: i64) {
        self.pages.retain(|page| offset < page.span.end_offset);
        self.objects.retain(|object| offset < object.span.end_offset);
    }

    /// Moves the oldest entries into a new page, if there are more than a page holds.
    pub fn spill(&mut self, name: impl FnOnce() -> String) -> Option<(String, Page)> {
        if self.objects.len() <= PAGE_ENTRIES {
            return None;
        }
        let objects: Vec<_> = self.objects.drain(..PAGE_ENTRIES).collect();
        let (name, span) = (name(), objects.iter().map(|object| object.span).reduce(Span::join)?);
        self.pages.push(PageEntry { name: name.clone(), span });
        Some((name, Page { objects }))
    }
}

/// Checks that there are entries, that they are in order, and that their names stay within the partition's prefix.
fn check_entries<'a>(
    key: &str,
    entries: impl Iterator<Item = (&'a String, Span)>,
) -> Result<(), RemoteError> {
    let mut end_offset = 0;
    for (name, span) in entries {
        if commit_of(name).is_none() || span.base_offset < end_offset || span.end_offset <= span.base_offset {
            return Err(RemoteError::corrupt(key, "it has an invalid entry"));
        }
        end_offset = span.end_offset;
    }
    (0 < end_offset).then_some(()).ok_or_else(|| RemoteError::corrupt(key, "it has no entries"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::envelope::tests::{assert_damage_is_detected, hex};

    fn object(base_offset: i64) -> ObjectEntry {
        let end_offset = base_offset + 10;
        let span = Span {
            base_offset,
            end_offset,
            size_bytes: 100,
            max_timestamp: end_offset,
            retention_ms: end_offset + 1,
        };
        ObjectEntry { name: format!("1-{base_offset}-0.data"), span, trailer_bytes: 30, last_epoch: 2 }
    }

    fn manifest() -> Manifest {
        let pages = vec![PageEntry { name: "1-1-0.page".to_owned(), span: object(10).span }];
        Manifest {
            pages,
            objects: vec![object(25)],
            producers: Bytes::from_static(b"ids"),
            extended: String::new(),
        }
    }

    #[test]
    fn manifest_has_stable_bytes_and_detects_damage() {
        let bytes = manifest().encode();
        assert_eq!(
            hex(&bytes),
            "43484b4d00000001c456c5010a180a0a312d312d302e70616765120a080a1014186420142815121d0a0b312d\
             32352d302e64617461120a08191023186420232824181e20021a03696473"
        );
        assert_eq!(Manifest::decode("key", &bytes), Ok(manifest()));
        assert_damage_is_detected(&bytes, |bytes| Manifest::decode("key", bytes));
    }

    #[test]
    fn page_has_stable_bytes_and_detects_damage() {
        let page = Page { objects: vec![object(10), object(25)] };
        let bytes = page.encode();
        assert_eq!(
            hex(&bytes),
            "43484b5000000001e3b2a96d0a1d0a0b312d31302d302e64617461120a080a1014186420142815181e20020a\
             1d0a0b312d32352d302e64617461120a08191023186420232824181e2002"
        );
        assert_eq!(Page::decode("key", &bytes), Ok(page));
        assert!(Manifest::decode("key", &bytes).is_err());
        assert_damage_is_detected(&bytes, |bytes| Page::decode("key", bytes));
    }

    #[test]
    fn invalid_entries_are_rejected() {
        let foreign = ObjectEntry { name: "../0/1-1-0.data".to_owned(), ..object(0) };
        let empty = ObjectEntry { span: Span { end_offset: 5, ..object(5).span }, ..object(5) };
        for objects in
            [vec![], vec![foreign], vec![empty], vec![object(0), object(9)], vec![object(20), object(0)]]
        {
            let manifest = Manifest { objects: objects.clone(), ..Manifest::default() };
            assert!(Manifest::decode("key", &manifest.encode()).is_err(), "{objects:?}");
            assert!(Page::decode("key", &Page { objects }.encode()).is_err());
        }
        let overlaps_page = Manifest { objects: vec![object(19)], ..manifest() };
        assert!(Manifest::decode("key", &overlaps_page.encode()).is_err());
    }

    #[test]
    fn spill_moves_a_full_page_and_keeps_the_last_object() {
        let objects: Vec<_> = (0..).step_by(10).take(PAGE_ENTRIES + 1).map(object).collect();
        let (full, last) = objects.split_at(PAGE_ENTRIES);
        let mut manifest = Manifest { objects: full.to_vec(), ..Manifest::default() };
        assert_eq!(manifest.spill(|| unreachable!()), None);
        manifest.objects.extend_from_slice(last);
        let (name, page) = manifest.spill(|| "1-1-0.page".to_owned()).unwrap();
        assert_eq!((&*page.objects, &*manifest.objects), (full, last));
        let span = Span {
            base_offset: 0,
            end_offset: 2560,
            size_bytes: 25_600,
            max_timestamp: 2560,
            retention_ms: 2561,
        };
        assert_eq!(manifest.pages, [PageEntry { name, span }]);
        assert_eq!(Manifest::decode("key", &manifest.encode()), Ok(manifest));
    }

    #[test]
    fn only_entries_wholly_below_an_offset_are_removed() {
        for (offset, counts) in [(19, (1, 1)), (20, (0, 1)), (34, (0, 1)), (35, (0, 0))] {
            let mut manifest = manifest();
            manifest.remove_below(offset);
            assert_eq!((manifest.pages.len(), manifest.objects.len()), counts, "{offset}");
        }
    }
}

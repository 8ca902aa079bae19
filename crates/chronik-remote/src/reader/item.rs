//! The items of the cache: their keys, how they are downloaded, and how one leads to the next.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use chronik_metadata::{PartitionKey, RemoteHead};

use super::chunk::{Chunk, Plan};
use crate::error::RemoteError;
use crate::keys::object_key;
use crate::manifest::{Manifest, ObjectEntry, Page, PageEntry};
use crate::object::{Aborted, Block, Trailer};

/// The memory that an item needs apart from its contents: its entry, its keys and its places in the maps.
const ENTRY_BYTES: u64 = 768;

/// The memory that is reserved for a manifest or a page, whose size is unknown until it arrives.
const LIST_ESTIMATE_BYTES: u64 = 128 << 10;

/// The memory of an encoded and a decoded trailer, in multiples of the former.
const TRAILER_EXPANSION: u64 = 5;

/// The versions of a partition's head that only append to each other. An offset has the same batch in all of them, so
/// they share cached blocks and can use each other's manifests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lineage {
    pub(super) partition: PartitionKey,
    generation: u64,
    cleared_version: u64,
    full_upload_ms: i64,
}

/// An offset within a lineage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) lineage: Lineage,
    pub(super) offset: i64,
}

impl Position {
    /// The position from which a read of `offset` starts.
    pub(super) fn new(partition: PartitionKey, head: &RemoteHead, offset: i64) -> Self {
        let full_upload_ms = head.contents.as_ref().map_or(0, |contents| contents.full_upload_ms);
        let (generation, cleared_version) = (head.generation, head.cleared_version);
        let lineage = Lineage { partition, generation, cleared_version, full_upload_ms };
        Self { lineage, offset: offset.max(head.start_offset) }
    }

    /// Another offset of the same lineage.
    pub(super) fn at(self, offset: i64) -> Self {
        Self { offset, ..self }
    }
}

/// A manifest, and the offsets for which it lists all objects.
#[derive(Clone)]
pub(super) struct Version {
    pub(super) manifest: Arc<str>,
    pub(super) offsets: Range<i64>,
}

impl Version {
    pub(super) fn of(head: &RemoteHead) -> Self {
        Self { manifest: manifest_name(head).into(), offsets: head.start_offset..head.end_offset() }
    }
}

/// The name of a head's manifest, or an empty one.
pub(super) fn manifest_name(head: &RemoteHead) -> &str {
    head.contents.as_ref().map_or("", |contents| &contents.manifest)
}

/// Identifies an item. Chunks are found by offset, so a hit needs no index.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Manifest(PartitionKey, Arc<str>),
    Page(PartitionKey, Arc<str>),
    Trailer(PartitionKey, Arc<str>),
    Chunk { end: Position, base_offset: i64 },
}

/// The downloaded and verified form of an item.
#[derive(Clone)]
pub(super) enum Value {
    Manifest(Arc<Manifest>),
    Page(Arc<Page>),
    Trailer(Arc<Trailer>),
    Chunk(Arc<Chunk>),
}

impl Value {
    /// The memory that it needs in the cache.
    pub(super) fn size_bytes(&self) -> u64 {
        let objects = |objects: &Vec<ObjectEntry>| {
            objects.capacity() * size_of::<ObjectEntry>()
                + objects.iter().map(|it| it.name.capacity()).sum::<usize>()
        };
        let contents = match self {
            Self::Manifest(manifest) => {
                manifest.pages.capacity() * size_of::<PageEntry>()
                    + manifest.pages.iter().map(|it| it.name.capacity()).sum::<usize>()
                    + objects(&manifest.objects)
                    + manifest.producers.len()
            }
            Self::Page(page) => objects(&page.objects),
            Self::Trailer(trailer) => {
                trailer.blocks.capacity() * size_of::<Block>()
                    + trailer.aborted.capacity() * size_of::<Aborted>()
            }
            Self::Chunk(chunk) => return chunk.plan.memory_bytes().saturating_add(ENTRY_BYTES),
        };
        contents as u64 + ENTRY_BYTES
    }
}

enum Part {
    Manifest,
    Page,
    Trailer(ObjectEntry),
    Blocks(Arc<Plan>),
}

/// The subject of one GET.
pub(super) struct Item {
    pub(super) key: Key,
    pub(super) partition: PartitionKey,
    pub(super) name: Arc<str>,
    part: Part,
}

impl Item {
    pub(super) fn manifest(partition: PartitionKey, name: &str) -> Self {
        Self::index(Key::Manifest, partition, name, Part::Manifest)
    }

    pub(super) fn page(partition: PartitionKey, name: &str) -> Self {
        Self::index(Key::Page, partition, name, Part::Page)
    }

    pub(super) fn trailer(partition: PartitionKey, object: &ObjectEntry) -> Self {
        Self::index(Key::Trailer, partition, &object.name, Part::Trailer(object.clone()))
    }

    fn index(
        key: fn(PartitionKey, Arc<str>) -> Key,
        partition: PartitionKey,
        name: &str,
        part: Part,
    ) -> Self {
        let name = Arc::<str>::from(name);
        Self { key: key(partition, Arc::clone(&name)), partition, name, part }
    }

    pub(super) fn chunk(lineage: Lineage, plan: Plan) -> Self {
        let end = Position { lineage, offset: plan.offsets.end };
        Self {
            key: Key::Chunk { end, base_offset: plan.offsets.start },
            partition: lineage.partition,
            name: Arc::clone(&plan.object),
            part: Part::Blocks(Arc::new(plan)),
        }
    }

    /// The object, if this is its trailer.
    pub(super) fn object(&self) -> Option<&ObjectEntry> {
        if let Part::Trailer(object) = &self.part { Some(object) } else { None }
    }

    /// The blocks, if this is a chunk.
    pub(super) fn plan(&self) -> Option<&Plan> {
        if let Part::Blocks(plan) = &self.part { Some(plan) } else { None }
    }

    pub(super) fn object_key(&self) -> String {
        object_key(self.partition, &self.name)
    }

    pub(super) fn range(&self) -> Option<Range<u64>> {
        self.object().map(ObjectEntry::trailer_range).or_else(|| self.plan().map(Plan::range))
    }

    /// The memory to reserve before the GET. A size that is only a guess is at most `guess_bytes_max`.
    pub(super) fn reservation_bytes(&self, guess_bytes_max: u64) -> u64 {
        let contents = match &self.part {
            Part::Manifest | Part::Page => LIST_ESTIMATE_BYTES.min(guess_bytes_max),
            Part::Trailer(object) => object.trailer_bytes.saturating_mul(TRAILER_EXPANSION),
            Part::Blocks(plan) => plan.memory_bytes(),
        };
        contents.saturating_add(ENTRY_BYTES)
    }

    /// Verifies and decodes the result of the GET.
    pub(super) fn decode(&self, bytes: Bytes) -> Result<Value, RemoteError> {
        let key = self.object_key();
        Ok(match &self.part {
            Part::Manifest => Value::Manifest(Arc::new(Manifest::decode(&key, &bytes)?)),
            Part::Page => Value::Page(Arc::new(Page::decode(&key, &bytes)?)),
            Part::Trailer(object) => Value::Trailer(Arc::new(Trailer::decode(&key, object, &bytes)?)),
            Part::Blocks(plan) => Value::Chunk(Arc::new(Chunk::verify(&key, Arc::clone(plan), bytes)?)),
        })
    }

    /// The next item on the way to a position, given the value of this index. A trailer leads to a single block.
    pub(super) fn next(&self, value: &Value, position: Position) -> Option<Self> {
        let trailer = |objects: &[ObjectEntry]| {
            let object = objects.get(objects.partition_point(|it| it.span.end_offset <= position.offset))?;
            Some(Self::trailer(self.partition, object))
        };
        match value {
            Value::Manifest(manifest) => {
                let pages = &manifest.pages;
                let page = pages.get(pages.partition_point(|it| it.span.end_offset <= position.offset));
                page.map(|page| Self::page(self.partition, &page.name)).or_else(|| trailer(&manifest.objects))
            }
            Value::Page(page) => trailer(&page.objects),
            Value::Trailer(trailer) => Plan::new(self.object()?, trailer, position.offset..i64::MAX, 0)
                .map(|plan| Self::chunk(position.lineage, plan)),
            Value::Chunk(_) => None,
        }
    }
}

//! The entries of the cache and their memory: admission of downloads, pins and eviction.
//!
//! Memory is *held* while it is reserved for a download or pinned for a reader; all other memory can be evicted. Indexes
//! and chunks have separate queues, and chunks cannot hold the whole budget, so an index does not wait for them.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use chronik_metadata::PartitionKey;
use chronik_types::MonotonicMs;
use futures_channel::oneshot;

use super::chunk::Chunk;
use super::item::{Item, Key, Lineage, Position, Value, Version};
use crate::error::RemoteError;
use crate::manifest::Manifest;

/// The maximum number of concurrent GETs of indexes, and also that of chunks.
pub(super) const GETS_MAX: usize = 128;

/// No prefetch starts while this many GETs of its kind are in flight.
const PREFETCH_GETS_MAX: usize = 96;

/// Chunks can neither hold nor displace the part of the budget that is one in this many.
const INDEX_SHARE: u64 = 8;

/// A chunk that has been queued for this long is downloaded only if a reader asks for it again. Otherwise the readers that
/// have given up would fill the cache with pins, and so make more readers give up.
pub(super) const CONFIRM_MS: u64 = 200;

/// A prefetch does not evict an entry that was used this recently, unless a sequential reader has passed it.
const RECENT_MS: u64 = 1000;

/// An entry is freed if it is not used for this long.
pub(super) const IDLE_MS: u64 = 5 * 60_000;

pub(super) type Listener = oneshot::Sender<Result<Value, RemoteError>>;

/// The steps in the life of an entry. Tickets and serial numbers come from one counter.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Queued {
        ticket: u64,
        is_confirmed: bool,
    },
    /// Its turn has come, and it keeps the ticket in case a reader returns.
    Unconfirmed {
        ticket: u64,
    },
    Loading,
    Pinned,
    Cached {
        serial: u64,
        is_passed: bool,
    },
}

pub(super) struct Entry {
    item: Arc<Item>,
    stage: Stage,
    size_bytes: u64,
    /// When it was last requested or used.
    used_at: MonotonicMs,
    value: Option<Value>,
    /// For a manifest: the offsets that it is known to cover.
    coverage: Option<(Lineage, Range<i64>)>,
    pub(super) is_prefetch: bool,
    /// The waits that need it. They pin a downloaded chunk.
    pub(super) waits: Vec<Position>,
    pub(super) listeners: Vec<Listener>,
}

/// The entries of one kind: indexes or chunks.
#[derive(Default)]
struct Lane {
    queue: BTreeMap<u64, Key>,
    loading_count: usize,
    held_bytes: u64,
    cached_bytes: u64,
    /// The cached entries, least recently used first.
    order: BTreeMap<u64, Key>,
}

#[derive(Default)]
pub(super) struct Cache {
    budget_bytes: u64,
    now: MonotonicMs,
    entries: BTreeMap<Key, Entry>,
    indexes: Lane,
    chunks: Lane,
    /// The chunks that a sequential reader has finished. They are in no lane's order.
    passed: BTreeMap<u64, Key>,
    /// Admitted downloads that the bucket has not been asked for yet. [`GETS_MAX`] bounds them.
    starts: VecDeque<Arc<Item>>,
    counter: u64,
}

impl Cache {
    pub(super) fn new(budget_bytes: u64) -> Self {
        Self { budget_bytes, ..Self::default() }
    }

    pub(super) fn set_time(&mut self, now: MonotonicMs) {
        self.now = self.now.max(now);
    }

    pub(super) fn now(&self) -> MonotonicMs {
        self.now
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.held_bytes().saturating_add(self.indexes.cached_bytes + self.chunks.cached_bytes)
    }

    /// The memory that all prefetch windows share.
    pub(super) fn prefetch_bytes(&self) -> u64 {
        self.budget_bytes / 2
    }

    pub(super) fn queued_index_count(&self) -> usize {
        self.indexes.queue.len()
    }

    pub(super) fn next_start(&mut self) -> Option<Arc<Item>> {
        self.starts.pop_front()
    }

    pub(super) fn contains(&self, key: &Key) -> bool {
        self.entries.contains_key(key)
    }

    /// Whether an entry's turn came at least `age_ms` ago, and no reader has asked for it since.
    pub(super) fn is_abandoned(&self, key: &Key, age_ms: u64) -> bool {
        self.entries.get(key).is_some_and(|entry| {
            matches!(entry.stage, Stage::Unconfirmed { .. }) && age_ms <= self.now.since_ms(entry.used_at)
        })
    }

    /// The value of an entry, if it is downloaded. This counts as a use.
    pub(super) fn get(&mut self, key: &Key) -> Option<Value> {
        let value = self.entries.get(key)?.value.clone()?;
        self.mark_used(key, false);
        Some(value)
    }

    /// The chunk of an entry, if it is downloaded.
    pub(super) fn chunk(&self, key: &Key) -> Option<Arc<Chunk>> {
        if let Value::Chunk(chunk) = self.entries.get(key)?.value.as_ref()? {
            Some(Arc::clone(chunk))
        } else {
            None
        }
    }

    /// The first chunk, in any stage, that ends after a position.
    pub(super) fn chunk_after(&self, position: Position) -> Option<&Arc<Item>> {
        let from = Key::Chunk { end: position.at(position.offset.checked_add(1)?), base_offset: i64::MIN };
        let (key, entry) = self.entries.range(from..).next()?;
        matches!(key, Key::Chunk { end, .. } if end.lineage == position.lineage).then_some(&entry.item)
    }

    /// The chunk, in any stage, that contains a position.
    pub(super) fn chunk_at(&self, position: Position) -> Option<Arc<Item>> {
        let contains =
            |item: &&Arc<Item>| item.plan().is_some_and(|plan| plan.offsets.start <= position.offset);
        self.chunk_after(position).filter(contains).cloned()
    }

    /// Records the use of a downloaded entry.
    pub(super) fn mark_used(&mut self, key: &Key, is_passed: bool) {
        if let Some(mut entry) = self.take(key) {
            if entry.value.is_some() {
                entry.used_at = self.now;
                entry.stage = if entry.waits.is_empty() {
                    Stage::Cached { serial: self.next_number(), is_passed }
                } else {
                    Stage::Pinned
                };
            }
            self.put(entry);
        }
    }

    /// Queues an item unless it has an entry, and lets `join` add a wait or a listener.
    pub(super) fn request<T>(&mut self, item: &Arc<Item>, join: impl FnOnce(&mut Entry) -> T) -> T {
        let mut entry = self.take(&item.key).unwrap_or_else(|| {
            let ticket = self.next_number();
            self.new_entry(item, Stage::Queued { ticket, is_confirmed: false })
        });
        let result = join(&mut entry);
        entry.used_at = self.now;
        if let Stage::Unconfirmed { ticket } = entry.stage {
            entry.stage = Stage::Queued { ticket, is_confirmed: true };
        } else if entry.value.is_some() && !entry.waits.is_empty() {
            entry.stage = Stage::Pinned;
        }
        self.put(entry);
        result
    }

    /// Removes a wait from an entry. The last one releases the pin, or cancels a download that has not begun.
    pub(super) fn leave(&mut self, key: &Key, position: Position) {
        let Some(mut entry) = self.take(key) else { return };
        entry.waits.retain(|it| *it != position);
        if entry.waits.is_empty() && entry.listeners.is_empty() {
            match entry.stage {
                Stage::Queued { .. } | Stage::Unconfirmed { .. } => return,
                Stage::Pinned => entry.stage = Stage::Cached { serial: self.next_number(), is_passed: false },
                Stage::Loading | Stage::Cached { .. } => {}
            }
        }
        self.put(entry);
    }

    /// Starts the download of an item that has no entry, unless that would delay or displace anything in demand.
    pub(super) fn prefetch(&mut self, item: &Arc<Item>) -> bool {
        let entry = Entry { is_prefetch: true, ..self.new_entry(item, Stage::Loading) };
        let is_admitted = self.indexes.queue.is_empty()
            && self.chunks.queue.is_empty()
            && self.lane(&item.key).loading_count < PREFETCH_GETS_MAX
            && self.held_bytes().saturating_add(entry.size_bytes) <= self.prefetch_bytes()
            && self.free_unused(entry.size_bytes);
        if is_admitted {
            self.starts.push_back(Arc::clone(item));
            self.put(entry);
        }
        is_admitted
    }

    /// Starts the queued downloads that fit, in turn. Returns the waits that must confirm their interest first.
    pub(super) fn admit(&mut self) -> Vec<Position> {
        let mut unconfirmed = Vec::new();
        while let Some(mut entry) = self.next_in_turn().and_then(|key| self.take(&key)) {
            if let Stage::Queued { ticket, is_confirmed: false } = entry.stage
                && entry.item.plan().is_some()
                && CONFIRM_MS <= self.now.since_ms(entry.used_at)
            {
                (entry.stage, entry.used_at) = (Stage::Unconfirmed { ticket }, self.now);
                unconfirmed.extend(&entry.waits);
            } else {
                self.free(entry.size_bytes);
                entry.stage = Stage::Loading;
                self.starts.push_back(Arc::clone(&entry.item));
            }
            self.put(entry);
        }
        unconfirmed
    }

    fn next_in_turn(&self) -> Option<Key> {
        let first = |lane: &Lane| {
            let (ticket, key) = lane.queue.first_key_value().filter(|_| lane.loading_count < GETS_MAX)?;
            Some((*ticket, key.clone(), self.entries.get(key)?.size_bytes))
        };
        let (index, chunk) = (first(&self.indexes), first(&self.chunks));
        let holds_no_chunk = self.chunks.held_bytes == 0;
        // Indexes go first, except that they do not overtake a chunk which only they can keep waiting.
        if let Some((ticket, key, size_bytes)) = index
            && !(holds_no_chunk && chunk.as_ref().is_some_and(|(earlier, ..)| *earlier < ticket))
        {
            return self.can_hold(size_bytes).then_some(key);
        }
        let (_, key, size_bytes) = chunk?;
        let share_bytes = self.budget_bytes - self.budget_bytes / INDEX_SHARE;
        let is_in_share = holds_no_chunk || self.chunks.held_bytes.saturating_add(size_bytes) <= share_bytes;
        (is_in_share && self.can_hold(size_bytes)).then_some(key)
    }

    /// Ends a download, and returns its entry with the waits and listeners. The value, if any, is cached if there is room.
    /// There always is for a chunk, whose waits pin it.
    pub(super) fn finish(&mut self, key: &Key, value: Option<&Value>) -> Option<Entry> {
        let mut entry = self.take(key)?;
        if let Some(value) = value {
            let is_wanted = !entry.waits.is_empty() || !entry.listeners.is_empty();
            let waits = if matches!(value, Value::Chunk(_)) { entry.waits.clone() } else { Vec::new() };
            let kept = Entry {
                waits,
                coverage: entry.coverage.take(),
                ..self.new_entry(&entry.item, Stage::Pinned)
            };
            self.keep(kept, value.clone(), entry.size_bytes, entry.is_prefetch && !is_wanted);
        }
        Some(entry)
    }

    fn keep(&mut self, mut entry: Entry, value: Value, reserved_bytes: u64, is_prefetch: bool) {
        entry.size_bytes = value.size_bytes();
        if reserved_bytes < entry.size_bytes {
            let fits = if is_prefetch {
                self.free_unused(entry.size_bytes)
            } else {
                self.can_hold(entry.size_bytes)
            };
            if !fits {
                return;
            }
            self.free(entry.size_bytes);
        }
        if let Some((lineage, offsets)) = &entry.coverage {
            self.drop_older_manifests(*lineage, offsets.end);
        }
        if entry.waits.is_empty() {
            entry.stage = Stage::Cached { serial: self.next_number(), is_passed: false };
        }
        entry.value = Some(value);
        self.put(entry);
    }

    /// Frees the entries that have been idle for [`IDLE_MS`].
    pub(super) fn expire(&mut self) {
        while let Some(key) = self.oldest([&self.passed, &self.chunks.order, &self.indexes.order], IDLE_MS) {
            self.take(&key);
        }
    }

    /// The manifest to use for a position. Any of the lineage that covers it will do, so readers do not follow every upload.
    pub(super) fn choose_manifest(&self, position: Position, version: &Version) -> Item {
        let partition = position.lineage.partition;
        let covers = |entry: &&Entry| {
            entry.item.name == version.manifest
                || entry.coverage.as_ref().is_some_and(|(lineage, offsets)| {
                    *lineage == position.lineage && offsets.contains(&position.offset)
                })
        };
        let rank = |entry: &&Entry| (entry.value.is_some(), entry.item.name == version.manifest);
        let best = self.manifests(partition).filter(covers).max_by_key(rank);
        Item::manifest(partition, best.map_or(&version.manifest, |entry| &entry.item.name))
    }

    /// Records what a head says about its manifest, if that has an entry.
    pub(super) fn note_version(&mut self, lineage: Lineage, version: &Version) {
        let key = Key::Manifest(lineage.partition, Arc::clone(&version.manifest));
        if let Some(entry) = self.entries.get_mut(&key) {
            entry.coverage.get_or_insert((lineage, version.offsets.clone()));
        }
    }

    /// Stops using a partition's manifests for other heads than their own.
    pub(super) fn distrust_manifests(&mut self, partition: PartitionKey) {
        let keys: Vec<_> = self.manifests(partition).map(|entry| entry.item.key.clone()).collect();
        for key in keys {
            self.entries.entry(key).and_modify(|entry| entry.coverage = None);
        }
    }

    pub(super) fn replace_manifest(
        &mut self,
        partition: PartitionKey,
        old_name: Option<&str>,
        name: &str,
        manifest: Arc<Manifest>,
    ) {
        let old_key = old_name.map(|old_name| Key::Manifest(partition, old_name.into()));
        let old_key = old_key.filter(|key| self.entries.get(key).is_some_and(|entry| entry.value.is_some()));
        // A reader may still have the previous head. The new manifest serves it if it only appends to the old one.
        let coverage = old_key.and_then(|key| self.take(&key)).and_then(|old| {
            let ((lineage, offsets), Value::Manifest(old)) = (old.coverage?, old.value?) else { return None };
            let first = manifest
                .pages
                .first()
                .map(|page| page.span)
                .or(manifest.objects.first().map(|it| it.span))?;
            let offsets = offsets.start.max(first.base_offset)..manifest.objects.last()?.span.end_offset;
            manifest.objects.contains(old.objects.last()?).then_some((lineage, offsets))
        });
        let item = Arc::new(Item::manifest(partition, name));
        if let Some(known) = self.entries.get_mut(&item.key) {
            known.coverage = known.coverage.take().or(coverage);
        } else {
            let entry = Entry { coverage, ..self.new_entry(&item, Stage::Pinned) };
            self.keep(entry, Value::Manifest(manifest), 0, false);
        }
    }

    fn manifests(&self, partition: PartitionKey) -> impl Iterator<Item = &Entry> {
        let from = self.entries.range(Key::Manifest(partition, Arc::default())..);
        from.map_while(move |(key, entry)| {
            matches!(key, Key::Manifest(of, _) if *of == partition).then_some(entry)
        })
    }

    fn drop_older_manifests(&mut self, lineage: Lineage, end_offset: i64) {
        let is_older = |entry: &&Entry| {
            entry.value.is_some()
                && entry
                    .coverage
                    .as_ref()
                    .is_some_and(|(of, offsets)| *of == lineage && offsets.end < end_offset)
        };
        let older = self.manifests(lineage.partition).filter(is_older);
        for key in older.map(|entry| entry.item.key.clone()).collect::<Vec<_>>() {
            self.take(&key);
        }
    }

    fn held_bytes(&self) -> u64 {
        self.indexes.held_bytes + self.chunks.held_bytes
    }

    /// Whether eviction can make room. An item that exceeds the budget needs the cache to itself.
    fn can_hold(&self, size_bytes: u64) -> bool {
        self.held_bytes() == 0 || self.held_bytes().saturating_add(size_bytes) <= self.budget_bytes
    }

    fn has_room(&self, size_bytes: u64) -> bool {
        self.used_bytes().saturating_add(size_bytes) <= self.budget_bytes
    }

    /// Evicts entries until there is room, or none are left.
    fn free(&mut self, size_bytes: u64) {
        while !self.has_room(size_bytes) {
            let (chunks, indexes) = (&self.chunks.order, &self.indexes.order);
            let key = self.oldest([&self.passed], 0).or_else(|| {
                if self.budget_bytes / INDEX_SHARE < self.indexes.cached_bytes {
                    self.oldest([chunks, indexes], 0)
                } else {
                    self.oldest([chunks], 0).or_else(|| self.oldest([indexes], 0))
                }
            });
            let Some(key) = key else { return };
            self.take(&key);
        }
    }

    /// Evicts entries that no reader is using until there is room. Returns whether there is.
    fn free_unused(&mut self, size_bytes: u64) -> bool {
        while !self.has_room(size_bytes) {
            let idle = || self.oldest([&self.chunks.order, &self.indexes.order], RECENT_MS);
            let Some(key) = self.oldest([&self.passed], 0).or_else(idle) else { return false };
            self.take(&key);
        }
        true
    }

    /// The least recently used entry of some orders, if it has been idle for `idle_ms`.
    fn oldest<const N: usize>(&self, orders: [&BTreeMap<u64, Key>; N], idle_ms: u64) -> Option<Key> {
        let is_idle = |(_, key): &(&u64, &Key)| {
            self.entries.get(*key).is_some_and(|entry| idle_ms <= self.now.since_ms(entry.used_at))
        };
        orders
            .into_iter()
            .filter_map(BTreeMap::first_key_value)
            .filter(is_idle)
            .min()
            .map(|(_, key)| key.clone())
    }

    fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    fn new_entry(&self, item: &Arc<Item>, stage: Stage) -> Entry {
        Entry {
            item: Arc::clone(item),
            stage,
            size_bytes: item.reservation_bytes(self.budget_bytes / INDEX_SHARE / 4),
            used_at: self.now,
            value: None,
            coverage: None,
            is_prefetch: false,
            waits: Vec::new(),
            listeners: Vec::new(),
        }
    }

    fn lane(&mut self, key: &Key) -> &mut Lane {
        if matches!(key, Key::Chunk { .. }) { &mut self.chunks } else { &mut self.indexes }
    }

    fn order(&mut self, key: &Key, is_passed: bool) -> &mut BTreeMap<u64, Key> {
        if is_passed { &mut self.passed } else { &mut self.lane(key).order }
    }

    /// Adds an entry. Only this and [`take`](Self::take) change the totals, queues and orders.
    fn put(&mut self, entry: Entry) {
        let key = entry.item.key.clone();
        let lane = self.lane(&key);
        match entry.stage {
            Stage::Queued { ticket, .. } => drop(lane.queue.insert(ticket, key.clone())),
            Stage::Unconfirmed { .. } => {}
            Stage::Loading | Stage::Pinned => {
                lane.held_bytes += entry.size_bytes;
                lane.loading_count += usize::from(entry.stage == Stage::Loading);
            }
            Stage::Cached { serial, is_passed } => {
                lane.cached_bytes += entry.size_bytes;
                self.order(&key, is_passed).insert(serial, key.clone());
            }
        }
        self.entries.insert(key, entry);
    }

    fn take(&mut self, key: &Key) -> Option<Entry> {
        let entry = self.entries.remove(key)?;
        let lane = self.lane(key);
        match entry.stage {
            Stage::Queued { ticket, .. } => drop(lane.queue.remove(&ticket)),
            Stage::Unconfirmed { .. } => {}
            Stage::Loading | Stage::Pinned => {
                lane.held_bytes -= entry.size_bytes;
                lane.loading_count -= usize::from(entry.stage == Stage::Loading);
            }
            Stage::Cached { serial, is_passed } => {
                lane.cached_bytes -= entry.size_bytes;
                self.order(key, is_passed).remove(&serial);
            }
        }
        Some(entry)
    }
}

//! The bucket, the clock, the uploaded partitions and the consumers of a test.

use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::task::{Context, Poll, Wake, Waker};

use bytes::Bytes;
use chronik_metadata::{PartitionKey, RemoteContents, RemoteHead};
use chronik_protocol::records::{BatchBuilder, BatchHeader, BatchOptions, patch_append};
use chronik_types::{LeaderEpoch, MonotonicMs, Offset, PartitionIndex, TimestampMs, TopicId};
use parking_lot::Mutex;

use crate::keys::{Kind, object_key, object_name};
use crate::{
    Aborted, Bucket, BucketDone, BucketError, BucketErrorKind, Listed, Manifest, MemoryBucket, ObjectBuilder,
    ObjectEntry, PutMode, Reader, RemoteError, RemoteRead, RemoteRequest, Store,
};

pub(super) const KIB: u64 = 1 << 10;
pub(super) const MIB: u64 = 1 << 20;

/// The offsets of a batch that [`batch`] builds.
pub(super) const BATCH_RECORDS: i64 = 2;

/// The ways in which a GET can go wrong.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Failed,
    Missing,
    Short,
    Corrupt,
}

pub(super) const FAULTS: [Fault; 4] = [Fault::Failed, Fault::Missing, Fault::Short, Fault::Corrupt];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Get {
    pub(super) key: String,
    pub(super) range: Option<(u64, u64)>,
    pub(super) is_block: bool,
}

impl Get {
    pub(super) fn size_bytes(&self) -> u64 {
        self.range.map_or(0, |(start, end)| end - start)
    }
}

struct InFlight {
    get: Get,
    started_ms: u64,
    done: BucketDone<Bytes>,
}

/// A downloaded buffer, which is counted while any slice of it exists.
struct Counted(Bytes, Arc<AtomicU64>);

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.1.fetch_sub(self.0.len() as u64, SeqCst);
    }
}

#[derive(Default)]
struct ManualBucket {
    memory: Arc<MemoryBucket>,
    now_ms: Arc<AtomicU64>,
    in_flight: Mutex<Vec<InFlight>>,
    history: Mutex<Vec<Get>>,
}

impl Bucket for ManualBucket {
    fn location(&self) -> &str {
        self.memory.location()
    }

    fn get(&self, key: &str, range: Option<Range<u64>>, done: BucketDone<Bytes>) {
        let range = range.map(|range| (range.start, range.end));
        let size_bytes = self.memory.objects().get(key).map(|bytes| bytes.len() as u64);
        let is_block = range.zip(size_bytes).is_some_and(|((_, end), size_bytes)| end < size_bytes);
        let get = Get { key: key.to_owned(), range, is_block };
        self.history.lock().push(get.clone());
        self.in_flight.lock().push(InFlight { get, started_ms: self.now_ms.load(SeqCst), done });
    }

    fn put(&self, _: &str, _: Bytes, _: PutMode, _: BucketDone<()>) {
        panic!("a reader does not write");
    }

    fn list(&self, _: &str, _: BucketDone<Vec<Listed>>) {
        panic!("a reader does not list");
    }

    fn list_prefixes(&self, _: &str, _: BucketDone<Vec<String>>) {
        panic!("a reader does not list");
    }

    fn delete(&self, _: Vec<String>, _: BucketDone<()>) {
        panic!("a reader does not delete");
    }
}

/// A waker that counts its calls.
#[derive(Default)]
pub(super) struct Wakes(AtomicUsize);

impl Wakes {
    pub(super) fn count(&self) -> usize {
        self.0.load(SeqCst)
    }
}

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, SeqCst);
    }
}

pub(super) type Polled = Poll<Result<Option<RemoteRead>, RemoteError>>;

pub(super) fn request(offset: i64) -> RemoteRequest {
    RemoteRequest { offset, max_bytes: 1 << 20, at_least_one_batch: true, prefetch_end_offset: i64::MAX }
}

/// A batch of a little less than `size_bytes`.
pub(super) fn batch(base_offset: i64, size_bytes: u64) -> Vec<u8> {
    let mut builder =
        BatchBuilder::new(BatchOptions { base_offset: Offset(base_offset), ..BatchOptions::default() });
    builder
        .append(TimestampMs(1), None, Some(&vec![7; usize::try_from(size_bytes).unwrap() - 90]), &[])
        .unwrap();
    builder.append(TimestampMs(1), None, None, &[]).unwrap();
    builder.finish().unwrap().into()
}

/// A partition, as its leader uploads it.
#[derive(Clone)]
pub(super) struct Partition {
    pub(super) key: PartitionKey,
    pub(super) head: RemoteHead,
    pub(super) manifest: Manifest,
    bucket: Arc<MemoryBucket>,
}

impl Partition {
    pub(super) fn manifest_name(&self) -> &str {
        &self.head.contents.as_ref().unwrap().manifest
    }

    fn put(&self, name: &str, bytes: Bytes) {
        self.bucket.objects().insert(object_key(self.key, name), bytes);
    }

    /// Another partition with the same objects, which share their memory.
    pub(super) fn copy(&self, index: i32) -> Self {
        let copy = Self { key: PartitionKey { index: PartitionIndex(index), ..self.key }, ..self.clone() };
        for name in self.manifest.objects.iter().map(|it| &*it.name).chain([self.manifest_name()]) {
            let bytes = self.bucket.objects()[&object_key(self.key, name)].clone();
            copy.put(name, bytes);
        }
        copy
    }

    pub(super) fn delete(&self, name: &str) {
        self.bucket.objects().remove(&object_key(self.key, name)).unwrap();
    }

    /// Writes an object, without committing it.
    pub(super) fn write(&mut self, batches: &[Vec<u8>], aborted: &[Aborted]) -> ObjectEntry {
        let mut builder = ObjectBuilder::default();
        for batch in batches {
            let header = BatchHeader::parse(batch).unwrap();
            builder.add(&header, header.last_offset().unwrap().get() + 1);
        }
        let random = self.bucket.objects().len() as u64;
        let name = |kind| object_name(1, self.head.version + 1, random, kind);
        let (entry, bytes) = builder.finish(name(Kind::Data), batches.concat(), aborted.to_vec(), 0).unwrap();
        self.put(&entry.name, bytes);
        self.manifest.objects.push(entry.clone());
        if let Some((name, page)) = self.manifest.spill(|| name(Kind::Page)) {
            self.put(&name, page.encode());
        }
        entry
    }

    pub(super) fn commit(&mut self) {
        self.head.version += 1;
        let manifest = object_name(1, self.head.version, 0, Kind::Manifest);
        self.manifest.remove_below(self.head.start_offset);
        self.put(&manifest, self.manifest.encode());
        let end_offset = self.manifest.objects.last().unwrap().span.end_offset;
        self.head.contents =
            Some(RemoteContents { manifest, end_offset, ..self.head.contents.take().unwrap_or_default() });
    }

    /// Appends objects of equal batches, and commits them.
    pub(super) fn upload(&mut self, object_count: usize, batch_count: usize, batch_bytes: u64) {
        let (mut offset, mut batches) = (self.head.end_offset(), vec![batch(0, batch_bytes); batch_count]);
        for _ in 0..object_count {
            for batch in &mut batches {
                patch_append(batch, Offset(offset), LeaderEpoch::NONE);
                offset += BATCH_RECORDS;
            }
            self.write(&batches, &[]);
        }
        self.commit();
    }
}

pub(super) struct World {
    pub(super) reader: Arc<Reader>,
    bucket: Arc<ManualBucket>,
    buffer_bytes: Arc<AtomicU64>,
    change_count: Arc<AtomicU64>,
}

impl World {
    pub(super) fn new(cache_bytes: u64) -> Self {
        let bucket = Arc::new(ManualBucket::default());
        let (now_ms, change_count) = (Arc::clone(&bucket.now_ms), Arc::<AtomicU64>::default());
        let counter = Arc::clone(&change_count);
        let clock = Box::new(move || {
            counter.fetch_add(1, SeqCst);
            MonotonicMs(now_ms.load(SeqCst))
        });
        let reader = Reader::new(Store::new(Arc::clone(&bucket) as _), clock, cache_bytes);
        Self { reader, bucket, buffer_bytes: Arc::default(), change_count }
    }

    /// How often the reader has taken its lock: for each change, which reads the clock once, and after each GET's start.
    pub(super) fn lock_count(&self) -> u64 {
        self.change_count.load(SeqCst) + self.history().len() as u64
    }

    /// Another reader of the same objects, whose GETs complete at once.
    pub(super) fn immediate_reader(&self, cache_bytes: u64) -> Arc<Reader> {
        Reader::new(
            Store::new(Arc::clone(&self.bucket.memory) as _),
            Box::new(|| MonotonicMs(0)),
            cache_bytes,
        )
    }

    pub(super) fn empty_partition(&self, index: i32) -> Partition {
        Partition {
            key: PartitionKey { topic_id: TopicId(5), index: PartitionIndex(index) },
            head: RemoteHead { generation: 1, ..RemoteHead::default() },
            manifest: Manifest::default(),
            bucket: Arc::clone(&self.bucket.memory),
        }
    }

    pub(super) fn partition(
        &self,
        index: i32,
        object_count: usize,
        batch_count: usize,
        batch_bytes: u64,
    ) -> Partition {
        let mut partition = self.empty_partition(index);
        partition.upload(object_count, batch_count, batch_bytes);
        partition
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.bucket.now_ms.load(SeqCst)
    }

    /// Advances the clock, and ticks at every full second.
    pub(super) fn pass(&self, ms: u64) {
        let end_ms = self.now_ms() + ms;
        for second in self.now_ms() / 1000 + 1..=end_ms / 1000 {
            self.bucket.now_ms.store(second * 1000, SeqCst);
            self.reader.tick();
        }
        self.bucket.now_ms.store(end_ms, SeqCst);
    }

    /// Advances the clock, and completes the GETs that have taken `latency_ms`.
    pub(super) fn step(&self, ms: u64, latency_ms: u64) {
        self.pass(ms);
        let is_due = |it: &InFlight| it.started_ms + latency_ms <= self.now_ms();
        while self.bucket.in_flight.lock().first().is_some_and(is_due) {
            self.complete(0, None);
        }
    }

    pub(super) fn history(&self) -> Vec<Get> {
        self.bucket.history.lock().clone()
    }

    pub(super) fn block_gets(&self) -> Vec<Get> {
        self.history().into_iter().filter(|get| get.is_block).collect()
    }

    pub(super) fn in_flight(&self) -> Vec<Get> {
        self.bucket.in_flight.lock().iter().map(|it| it.get.clone()).collect()
    }

    /// The bytes that are requested or downloaded and still in memory, independently of the reader's own count.
    pub(super) fn buffer_bytes(&self) -> u64 {
        let requested: u64 = self.bucket.in_flight.lock().iter().map(|it| it.get.size_bytes()).sum();
        requested + self.buffer_bytes.load(SeqCst)
    }

    /// Completes one of the GETs in flight.
    pub(super) fn complete(&self, index: usize, fault: Option<Fault>) {
        let InFlight { get, done, .. } = self.bucket.in_flight.lock().remove(index);
        let counter = Arc::clone(&self.buffer_bytes);
        let finish = move |result: Result<Bytes, BucketError>| {
            done(result.and_then(|bytes| match fault {
                None => {
                    counter.fetch_add(bytes.len() as u64, SeqCst);
                    Ok(Bytes::from_owner(Counted(bytes, counter)))
                }
                Some(Fault::Failed) => Err(BucketError::new(BucketErrorKind::Failed, "failed")),
                Some(Fault::Missing) => Err(BucketError::new(BucketErrorKind::NotFound, "missing")),
                Some(Fault::Short) => Ok(bytes.slice(..bytes.len() - 1)),
                Some(Fault::Corrupt) => {
                    let mut bytes = bytes.to_vec();
                    *bytes.last_mut().unwrap() ^= 1;
                    Ok(bytes.into())
                }
            }));
        };
        self.bucket.memory.get(&get.key, get.range.map(|(start, end)| start..end), Box::new(finish));
    }

    /// Completes the GETs that match, including those that they lead to.
    pub(super) fn complete_matching(&self, matches: impl Fn(&Get) -> bool) {
        while let Some(index) = self.in_flight().iter().position(&matches) {
            self.complete(index, None);
        }
    }

    pub(super) fn complete_all(&self) {
        self.complete_matching(|_| true);
    }

    pub(super) fn poll_with(
        &self,
        partition: &Partition,
        request: RemoteRequest,
        wakes: &Arc<Wakes>,
    ) -> Polled {
        self.reader.poll_read(partition.key, &partition.head, request, &Arc::clone(wakes).into())
    }

    pub(super) fn poll(&self, partition: &Partition, offset: i64) -> Polled {
        self.reader.poll_read(partition.key, &partition.head, request(offset), Waker::noop())
    }

    /// Reads, and completes all GETs if that has to wait. One wake must be enough.
    pub(super) fn try_read(
        &self,
        partition: &Partition,
        request: RemoteRequest,
    ) -> Result<Option<RemoteRead>, RemoteError> {
        let wakes = Arc::default();
        if let Poll::Ready(result) = self.poll_with(partition, request, &wakes) {
            return result;
        }
        self.complete_all();
        assert_eq!(wakes.count(), 1);
        let Poll::Ready(result) = self.poll_with(partition, request, &wakes) else {
            panic!("woken too early")
        };
        result
    }

    pub(super) fn read(&self, partition: &Partition, offset: i64) -> RemoteRead {
        self.try_read(partition, request(offset)).unwrap().unwrap()
    }

    /// Runs a future to its end.
    pub(super) fn finish<T>(&self, future: impl Future<Output = T> + Send) -> T {
        let (mut future, wakes) = (pin!(future), Arc::<Wakes>::default());
        loop {
            let count = wakes.count();
            if let Poll::Ready(output) =
                future.as_mut().poll(&mut Context::from_waker(&Arc::clone(&wakes).into()))
            {
                return output;
            }
            self.complete_all();
            assert!(count < wakes.count(), "the future is stuck");
        }
    }
}

/// A consumer of one partition. It polls only when a fetch begins and when it is woken.
pub(super) struct Consumer {
    pub(super) offset: i64,
    pub(super) read_count: usize,
    pub(super) error_count: usize,
    /// The waker and the deadline of its parked fetch.
    parked: Option<(Arc<Wakes>, u64)>,
    wait_ms: u64,
}

impl Consumer {
    pub(super) fn new(offset: i64, wait_ms: u64) -> Self {
        Self { offset, read_count: 0, error_count: 0, parked: None, wait_ms }
    }

    /// Whether its next poll begins a new fetch.
    pub(super) fn is_between_fetches(&self, world: &World) -> bool {
        self.parked.as_ref().is_none_or(|(_, deadline_ms)| *deadline_ms <= world.now_ms())
    }

    /// Polls if it is time to, and returns whether it has received batches.
    pub(super) fn run(&mut self, world: &World, partition: &Partition) -> bool {
        let deadline_ms = match &self.parked {
            Some((wakes, _)) if !self.is_between_fetches(world) && wakes.count() == 0 => return false,
            Some((_, deadline_ms)) if !self.is_between_fetches(world) => *deadline_ms,
            _ => world.now_ms().saturating_add(self.wait_ms),
        };
        let wakes = Arc::default();
        self.parked = None;
        match world.poll_with(partition, request(self.offset), &wakes) {
            Poll::Pending => self.parked = Some((wakes, deadline_ms)),
            Poll::Ready(Err(_)) => self.error_count += 1,
            Poll::Ready(Ok(None)) => {}
            Poll::Ready(Ok(Some(read))) => {
                let first = BatchHeader::parse(&read.batches[0]).unwrap().base_offset.get();
                assert_eq!((first, read.first_offset), (self.offset - self.offset % BATCH_RECORDS, first));
                (self.offset, self.read_count) = (read.next_offset, self.read_count + 1);
                return true;
            }
        }
        false
    }
}

/// A repeatable sequence of numbers.
pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn below(&mut self, limit: i64) -> i64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33).cast_signed() % limit
    }
}

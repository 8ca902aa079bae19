//! A topic in a bucket with faults, and a node with virtual time.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};

use bytes::Bytes;
use chronik_disk::{Disk as _, DiskFile, OpenMode, SimDisk};
use chronik_metadata::{EpochStart, PartitionKey, RemoteHead, TABLE_FIELDS_FORMAT};
use chronik_protocol::records::{BatchBuilder, BatchHeader, BatchOptions};
use chronik_remote::keys::{Kind, object_key, object_name};
use chronik_remote::{
    Aborted, Bucket, BucketDone, BucketError, BucketErrorKind, Listed, Manifest, MemoryBucket, ObjectBuilder,
    PutMode, Reader, Store,
};
use chronik_table::{Config, Context, Host, Layout, Loan, Mode, Partitioning, Place, Schemas, Topic};
use chronik_types::{LeaderEpoch, MonotonicMs, Now, Offset, PartitionIndex, TimestampMs, TopicId};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

pub(crate) const TOPIC_ID: TopicId = TopicId(0xab);
pub(crate) const APPEND: Layout =
    Layout { mode: Mode::Text, is_upsert: false, partitioning: Partitioning::Day };
pub(crate) const UPSERT: Layout =
    Layout { mode: Mode::Text, is_upsert: true, partitioning: Partitioning::None };

/// A timestamp, a key and a value.
pub(crate) type NewRecord<'a> = (i64, Option<&'a str>, Option<&'a str>);

/// What happens to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// It fails without an effect.
    Refuse,
    /// It takes effect, and then fails.
    LoseResponse,
    /// It waits for [`World::release`].
    Delay,
}

/// Gets the operation (`put`, `get`, `list` or `delete`) and its first key.
type Faults = Box<dyn FnMut(&str, &str) -> Option<Fault> + Send>;

pub(crate) struct World {
    pub(crate) bucket: Arc<MemoryBucket>,
    pub(crate) topic: Mutex<Topic>,
    pub(crate) now: Mutex<Now>,
    pub(crate) hold: Mutex<Option<String>>,
    /// The operation and the key of each request.
    pub(crate) requests: Mutex<Vec<(&'static str, String)>>,
    /// The registry, unless it is unavailable.
    pub(crate) schemas: Mutex<Option<Arc<dyn Schemas>>>,
    pub(crate) disk: SimDisk,
    /// The files that were created on it.
    pub(crate) temporary: Mutex<Vec<Weak<dyn DiskFile>>>,
    /// The number of steps whose memory a commit can borrow.
    pub(crate) spare_steps: Mutex<usize>,
    /// Each loan has a clone.
    pub(crate) loans: Arc<()>,
    faults: Mutex<Faults>,
    delayed: Mutex<Vec<Box<dyn FnOnce() + Send>>>,
    manifests: Mutex<Vec<Manifest>>,
    random: Mutex<u64>,
}

impl World {
    pub(crate) fn new(partition_count: usize, layout: Layout) -> Arc<Self> {
        let config = Config {
            layout,
            commit_interval_ms: 1_000,
            retention_ms: None,
            snapshot_retention_ms: 10_000,
            tombstone_retention_ms: None,
        };
        let heads = (0..partition_count).map(|_| Arc::default()).collect();
        Arc::new(Self {
            bucket: Arc::default(),
            topic: Mutex::new(Topic {
                id: TOPIC_ID,
                name: "clicks".into(),
                generation: 1,
                data_format: TABLE_FIELDS_FORMAT,
                config,
                heads,
            }),
            now: Mutex::new(Now { monotonic: MonotonicMs(1), wall: TimestampMs(1_800_000_000_000) }),
            hold: Mutex::default(),
            requests: Mutex::default(),
            schemas: Mutex::default(),
            disk: SimDisk::new(),
            temporary: Mutex::default(),
            spare_steps: Mutex::default(),
            loans: Arc::default(),
            faults: Mutex::new(Box::new(|_, _| None)),
            delayed: Mutex::default(),
            manifests: Mutex::new(vec![Manifest::default(); partition_count]),
            random: Mutex::new(1),
        })
    }

    /// The context of a node that has just started.
    pub(crate) fn context(self: &Arc<Self>) -> Context {
        let (store, world) = (Store::new(self.clone()), Arc::clone(self));
        Context {
            place: Place::new(store.clone(), "s3://bucket", TOPIC_ID),
            host: self.clone(),
            reader: Reader::new(store, Box::new(move || world.now().monotonic), 16 << 20),
            executor: Arc::default(),
            memory_bytes: 64 << 20,
            thread_count: 8,
            thread_backlog_bytes: 1,
        }
    }

    pub(crate) fn topic(&self) -> Topic {
        self.topic.lock().clone()
    }

    pub(crate) fn advance(&self, ms: u64) {
        let mut now = self.now.lock();
        *now = Now {
            monotonic: MonotonicMs(now.monotonic.0 + ms),
            wall: TimestampMs(now.wall.get() + ms.cast_signed()),
        };
    }

    pub(crate) fn set_faults(&self, faults: impl FnMut(&str, &str) -> Option<Fault> + Send + 'static) {
        *self.faults.lock() = Box::new(faults);
    }

    /// Performs the delayed requests.
    pub(crate) fn release(&self) {
        let delayed = std::mem::take(&mut *self.delayed.lock());
        for request in delayed {
            request();
        }
    }

    pub(crate) fn change_head(&self, partition: usize, change: impl FnOnce(&mut RemoteHead)) {
        change(Arc::make_mut(&mut self.topic.lock().heads[partition]));
    }

    /// The options of a partition's next batch.
    pub(crate) fn next_batch(&self, partition: usize) -> BatchOptions {
        let base_offset = Offset(self.topic.lock().heads[partition].end_offset());
        BatchOptions { base_offset, partition_leader_epoch: LeaderEpoch(0), ..BatchOptions::default() }
    }

    /// Uploads and checkpoints records.
    pub(crate) fn produce(&self, partition: usize, records: &[NewRecord<'_>]) {
        self.upload(partition, &[batch(self.next_batch(partition), records)], Vec::new());
    }

    /// Uploads and checkpoints one object.
    pub(crate) fn upload(&self, partition: usize, batches: &[Vec<u8>], aborted: Vec<Aborted>) {
        let key = PartitionKey { topic_id: TOPIC_ID, index: PartitionIndex(partition.try_into().unwrap()) };
        let put = |name: &str, bytes| self.bucket.objects().insert(object_key(key, name), bytes);
        self.change_head(partition, |head| {
            head.version += 1;
            let name = |kind| object_name(1, head.version, 0, kind);
            let (contents, mut builder) = (head.contents.get_or_insert_default(), ObjectBuilder::default());
            for header in batches.iter().map(|batch| BatchHeader::parse(batch).unwrap()) {
                contents.end_offset = header.last_offset().unwrap().get() + 1;
                let epoch = header.partition_leader_epoch.get();
                contents.epochs.push(EpochStart { epoch, start_offset: header.base_offset.get() });
                contents.epochs.dedup_by_key(|it| it.epoch);
                builder.add(&header, contents.end_offset);
            }
            let (entry, bytes) = builder.finish(name(Kind::Data), batches.concat(), aborted, 0).unwrap();
            put(&entry.name, bytes);
            let manifest = &mut self.manifests.lock()[partition];
            manifest.remove_below(head.start_offset);
            manifest.objects.retain(|it| it.span.end_offset <= entry.span.base_offset);
            manifest.objects.push(entry);
            if let Some((name, page)) = manifest.spill(|| name(Kind::Page)) {
                put(&name, page.encode());
            }
            (contents.manifest, head.checkpointed_end_offset) = (name(Kind::Manifest), contents.end_offset);
            put(&contents.manifest, manifest.encode());
        });
    }

    fn request<T: 'static>(
        &self,
        (operation, key): (&'static str, &str),
        done: BucketDone<T>,
        perform: impl FnOnce(&MemoryBucket, &str, BucketDone<T>) + Send + 'static,
    ) {
        let (bucket, key) = (Arc::clone(&self.bucket), key.to_owned());
        self.requests.lock().push((operation, key.clone()));
        let fault = self.faults.lock()(operation, &key);
        let failed = || BucketError::new(BucketErrorKind::Failed, "503 Slow Down");
        match fault {
            None => perform(&bucket, &key, done),
            Some(Fault::Refuse) => done(Err(failed())),
            Some(Fault::LoseResponse) => perform(&bucket, &key, Box::new(move |_| done(Err(failed())))),
            Some(Fault::Delay) => self.delayed.lock().push(Box::new(move || perform(&bucket, &key, done))),
        }
    }
}

impl Bucket for World {
    fn location(&self) -> &'static str {
        "s3://bucket"
    }

    fn put(&self, key: &str, bytes: Bytes, mode: PutMode, done: BucketDone<()>) {
        self.request(("put", key), done, move |bucket, key, done| bucket.put(key, bytes, mode, done));
    }

    fn get(&self, key: &str, range: Option<Range<u64>>, done: BucketDone<Bytes>) {
        self.request(("get", key), done, |bucket, key, done| bucket.get(key, range, done));
    }

    fn list(&self, prefix: &str, done: BucketDone<Vec<Listed>>) {
        self.request(("list", prefix), done, MemoryBucket::list);
    }

    fn list_prefixes(&self, prefix: &str, done: BucketDone<Vec<String>>) {
        self.request(("list", prefix), done, MemoryBucket::list_prefixes);
    }

    fn delete(&self, keys: Vec<String>, done: BucketDone<()>) {
        let first = keys.first().cloned().unwrap_or_default();
        self.request(("delete", &first), done, |bucket, _, done| bucket.delete(keys, done));
    }
}

impl Host for World {
    fn now(&self) -> Now {
        *self.now.lock()
    }

    fn random(&self) -> u64 {
        let mut random = self.random.lock();
        *random = random.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(1);
        *random
    }

    fn may_write(&self) -> Result<(), String> {
        self.hold.lock().clone().map_or(Ok(()), Err)
    }

    fn head(&self, partition: i32) -> Arc<RemoteHead> {
        Arc::clone(&self.topic.lock().heads[usize::try_from(partition).unwrap()])
    }

    fn borrow_memory(&self) -> Option<Loan> {
        (Arc::strong_count(&self.loans) <= *self.spare_steps.lock())
            .then(|| Box::new(self.loans.clone()) as Loan)
    }

    fn schemas(&self) -> BoxFuture<'static, Result<Arc<dyn Schemas>, String>> {
        Box::pin(std::future::ready(
            self.schemas.lock().clone().ok_or("the registry has no leader".to_owned()),
        ))
    }

    fn temporary_file(&self, _: u64) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.disk.open(Path::new("/index"), OpenMode::CreateNew)?;
        self.temporary.lock().push(Arc::downgrade(&file));
        self.disk.remove_file(Path::new("/index")).map(|()| file)
    }
}

pub(crate) fn batch(options: BatchOptions, records: &[NewRecord<'_>]) -> Vec<u8> {
    let mut builder = BatchBuilder::new(options);
    for (timestamp, key, value) in records {
        builder
            .append(TimestampMs(*timestamp), key.map(str::as_bytes), value.map(str::as_bytes), &[])
            .unwrap();
    }
    builder.finish().unwrap().to_vec()
}

/// Polls a future until it completes, or waits for a delayed request.
pub(crate) fn try_run<F: Future>(future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    (0..10_000).find_map(|_| match future.as_mut().poll(&mut std::task::Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    })
}

pub(crate) fn run<F: Future + Send>(future: F) -> F::Output {
    try_run(future).expect("no request is delayed")
}

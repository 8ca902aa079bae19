//! Remote storage on one node, with a bucket in memory.

mod adoption;
mod followers;
mod gaps;
mod in_flight;
mod lost_objects;
mod operations;
mod proof;
mod reads;
mod request_counts;
mod restores;
mod retention;
mod schemas;
mod tables;
mod undelete;
mod uploads;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use chronik_config::Settings;
use chronik_metadata::{FORMAT_VERSION_MAX, RemoteHead, SetFormatVersion, SetPartitionLeader};
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use chronik_protocol::messages::fetch_response::PartitionData;
use chronik_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use chronik_protocol::messages::{FetchRequest, FetchResponse, ListOffsetsRequest, ListOffsetsResponse};
use chronik_protocol::records::{BatchIter, BatchOptions};
use chronik_remote::keys::{commit_of, split_key};
use chronik_remote::{
    Bucket, BucketDone, BucketError, BucketErrorKind, Listed, MemoryBucket, PutMode, Store,
};
use chronik_types::ErrorCode;

use super::leadership::apply;
use super::{Fixture, NODE, Pending, code, take_response};
use crate::clock::Clock as _;
use crate::config::{BrokerConfig, RemoteConfig};
use crate::node::Task;
use crate::partition::Partition;
use crate::remote::RemoteStats;

const TOPIC: &str = "a";
const UPLOAD_INTERVAL_MS: u64 = 10_000;
/// Long enough for an upload, a checkpoint and the log's retention check.
const EVICTION_MS: u64 = 320_000;
const TIERED: [(&str, &str); 3] =
    [("remote.storage.enable", "true"), ("local.retention.ms", "1000"), ("retention.ms", "-1")];

/// A bucket that can be made to fail.
#[derive(Default)]
struct TestBucket {
    inner: MemoryBucket,
    location: Option<&'static str>,
    is_down: AtomicBool,
    /// If this is set, the number of operations so far. Every fourth one fails.
    flaky_count: parking_lot::Mutex<Option<u32>>,
    /// While this is set, each write of a partition's object completes only when a test takes it from here.
    held_puts: parking_lot::Mutex<Option<Vec<HeldPut>>>,
}

/// A write that has taken effect, but has not completed.
struct HeldPut {
    key: String,
    size_bytes: u64,
    done: BucketDone<()>,
}

impl TestBucket {
    fn unless_down<T>(&self, done: BucketDone<T>, operation: impl FnOnce(BucketDone<T>)) {
        let fails = self.flaky_count.lock().as_mut().is_some_and(|count| {
            *count += 1;
            count.is_multiple_of(4)
        });
        if fails || self.is_down.load(Ordering::Relaxed) {
            done(Err(BucketError::new(BucketErrorKind::Failed, "the bucket is down")));
        } else {
            operation(done);
        }
    }
}

impl Bucket for TestBucket {
    fn location(&self) -> &str {
        self.location.unwrap_or(self.inner.location())
    }

    fn put(&self, key: &str, bytes: Bytes, mode: PutMode, done: BucketDone<()>) {
        // Like a real bucket, it does not keep the writer's buffer.
        let bytes = Bytes::copy_from_slice(&{ bytes });
        if let Some(held) = self.held_puts.lock().as_mut().filter(|_| split_key(key).is_some()) {
            held.push(HeldPut { key: key.to_owned(), size_bytes: bytes.len() as u64, done });
            return self.inner.put(key, bytes, mode, Box::new(drop));
        }
        self.unless_down(done, |done| self.inner.put(key, bytes, mode, done));
    }

    fn get(&self, key: &str, range: Option<Range<u64>>, done: BucketDone<Bytes>) {
        self.unless_down(done, |done| self.inner.get(key, range, done));
    }

    fn list(&self, prefix: &str, done: BucketDone<Vec<Listed>>) {
        self.unless_down(done, |done| self.inner.list(prefix, done));
    }

    fn list_prefixes(&self, prefix: &str, done: BucketDone<Vec<String>>) {
        self.unless_down(done, |done| self.inner.list_prefixes(prefix, done));
    }

    fn delete(&self, keys: Vec<String>, done: BucketDone<()>) {
        self.unless_down(done, |done| self.inner.delete(keys, done));
    }
}

/// A node with one partition of [`TOPIC`].
struct Setup {
    fixture: Fixture,
    bucket: Arc<TestBucket>,
}

impl Setup {
    fn new(configs: &[(&str, &str)]) -> Self {
        Self::in_format(FORMAT_VERSION_MAX, configs)
    }

    fn in_format(format: u32, configs: &[(&str, &str)]) -> Self {
        let setup = Self::without_topic(format, |_| ());
        setup.fixture.create_topic(TOPIC, 1, configs);
        setup
    }

    fn without_topic(format: u32, change: impl FnOnce(&mut BrokerConfig)) -> Self {
        let bucket = Arc::<TestBucket>::default();
        let remote = RemoteConfig {
            store: Some(Store::new(Arc::clone(&bucket) as Arc<dyn Bucket>)),
            object_bytes: 8_000,
            ..RemoteConfig::default()
        };
        let mut config = BrokerConfig {
            settings: Settings {
                remote_log_manager_task_interval_ms: 2_000,
                remote_upload_interval_ms: UPLOAD_INTERVAL_MS,
                log_retention_check_interval_ms: 2_000,
                ..Settings::default()
            }
            .into(),
            remote,
            ..BrokerConfig::default()
        };
        change(&mut config);
        let setup = Self { fixture: Fixture::with_config(config), bucket };
        apply(&setup.fixture, vec![SetFormatVersion::new(format).into()]);
        setup.pass(1_000);
        setup
    }

    /// Advances the clock in steps, and runs the background tasks after each.
    fn pass(&self, ms: u64) {
        let step_ms = (ms / 100).max(250).min(ms);
        for _ in 0..ms.div_ceil(step_ms) {
            self.fixture.advance(step_ms);
            for _ in 0..1_000 {
                self.fixture.run(Task::Sync);
                self.fixture.run(Task::Apply);
                let next = [Task::Remote, Task::Remote, Task::Tables].map(|task| self.fixture.run(task));
                if next.iter().flatten().all(|at| self.fixture.clock.now().monotonic < *at) {
                    break;
                }
            }
            self.fixture.run(Task::Maintenance);
        }
    }

    fn set_down(&self, is_down: bool) {
        self.bucket.is_down.store(is_down, Ordering::Relaxed);
    }

    fn stats(&self) -> RemoteStats {
        self.fixture.broker.remote.stats().unwrap()
    }

    /// The keys with an extension, in the order of their commits.
    fn keys(&self, extension: &str) -> Vec<String> {
        let mut keys: Vec<_> =
            self.bucket.inner.objects().keys().filter(|key| key.ends_with(extension)).cloned().collect();
        keys.sort_by_key(|key| split_key(key).and_then(|(_, name)| commit_of(name)));
        keys
    }

    /// Has objects of two records each uploaded.
    fn upload(&self, object_count: usize) {
        for _ in 0..object_count {
            self.append(2);
            self.pass(2 * UPLOAD_INTERVAL_MS);
        }
    }

    /// Kills the process, and starts one with changed settings.
    fn restart_with(self, change: impl FnOnce(&mut BrokerConfig)) -> Self {
        let mut stopped = self.fixture.crash(chronik_disk::Crash::Process);
        change(&mut stopped.config);
        Self { fixture: stopped.start(), bucket: self.bucket }
    }

    fn now_ms(&self) -> i64 {
        self.fixture.clock.now().wall.get()
    }

    /// Appends batches of one record each.
    fn append(&self, count: usize) {
        for _ in 0..count {
            self.fixture.append(TOPIC, 0, &[self.now_ms()], BatchOptions::default());
        }
    }

    fn head(&self) -> Arc<RemoteHead> {
        self.fixture.image().remote_head(self.fixture.partition(TOPIC, 0).key()).cloned().unwrap_or_default()
    }

    fn local_offsets(&self) -> Range<i64> {
        let partition = self.fixture.partition(TOPIC, 0);
        partition.log().log_start_offset().get()..partition.log().log_end_offset().get()
    }

    fn set_leader(&self, leads: bool) {
        self.set_leader_of(&self.fixture.partition(TOPIC, 0), leads);
    }

    fn set_leader_of(&self, partition: &Partition, leads: bool) {
        let election = SetPartitionLeader::new(partition.topic_id, partition.index, leads.then_some(NODE));
        apply(&self.fixture, vec![election.into()]);
    }

    /// Lets time pass until a request is complete.
    fn await_reply(&self, pending: &Pending) {
        for _ in 0..200 {
            if pending.lock().is_some() {
                return;
            }
            self.pass(250);
        }
    }

    /// A `read_committed` fetch that does not wait for new records.
    fn fetch(&self, fetch_offset: i64) -> PartitionData {
        let partition = FetchPartition { fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() };
        let topics =
            vec![FetchTopic { topic: TOPIC.to_owned(), partitions: vec![partition], ..Default::default() }];
        let request = FetchRequest { replica_id: -1, isolation_level: 1, topics, ..Default::default() };
        let pending = self.fixture.send(12, &request);
        self.await_reply(&pending);
        take_response::<FetchResponse>(&pending, 12).responses.remove(0).partitions.remove(0)
    }

    /// The base offsets of all batches from an offset on.
    fn consume(&self, mut offset: i64) -> Vec<i64> {
        let mut offsets = Vec::new();
        for _ in 0..1_000 {
            let found = self.fetch(offset);
            assert_eq!(code(found.error_code), ErrorCode::None, "at offset {offset}");
            if found.high_watermark <= offset {
                return offsets;
            }
            for batch in BatchIter::new(&found.records.unwrap_or_default()).map(Result::unwrap) {
                offsets.push(batch.header.base_offset.get());
                offset = batch.header.last_offset().unwrap().next().get();
            }
        }
        panic!("the consumer is stuck at offset {offset}");
    }

    /// The offset and the leader epoch that `ListOffsets` returns.
    fn list_offset(&self, timestamp: i64) -> Result<(i64, i32), ErrorCode> {
        let partitions = vec![ListOffsetsPartition { timestamp, ..Default::default() }];
        let topics = vec![ListOffsetsTopic { name: TOPIC.to_owned(), partitions }];
        let pending =
            self.fixture.send(11, &ListOffsetsRequest { replica_id: -1, topics, ..Default::default() });
        self.await_reply(&pending);
        let found = take_response::<ListOffsetsResponse>(&pending, 11).topics.remove(0).partitions.remove(0);
        if found.error_code == 0 {
            Ok((found.offset, found.leader_epoch))
        } else {
            Err(code(found.error_code))
        }
    }
}

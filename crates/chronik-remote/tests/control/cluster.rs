//! A cluster without brokers, and a bucket whose operations can fail.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use chronik_metadata::{
    AssignPartition, Command, CommandBatch, CommitRemote, CreateTopic, Endpoint, InMemoryMetadata,
    MetadataImage, MetadataLog as _, NoteCheckpoint, PartitionKey, REMOTE_FORMAT, RegisterBroker,
    RemoteContents, RemoteHead, RemoteState, SetClusterId, SetFormatVersion, SetLogStart, SetPartitionLeader,
    SetRemoteState,
};
use chronik_remote::checkpoint::{Checkpoint, CheckpointId, CheckpointInfo};
use chronik_remote::keys::{Kind, object_key, object_name};
use chronik_remote::{
    Bucket, BucketDone, BucketError, BucketErrorKind, Listed, Manifest, MemoryBucket, ObjectEntry, Page,
    PutMode, Span, Store, flush,
};
use chronik_types::{NodeId, PartitionIndex, TopicId};
use futures_util::FutureExt as _;
use parking_lot::Mutex;

pub(crate) const UPLOAD_INTERVAL_MS: i64 = 1_000;
/// The number of records in an object.
pub(crate) const RECORDS: i64 = 10;

/// The result of work on a bucket in memory.
pub(crate) fn run<T>(work: impl Future<Output = T>) -> T {
    work.now_or_never().unwrap()
}

#[derive(Default)]
pub(crate) struct TestBucket {
    pub(crate) memory: MemoryBucket,
    /// The requests, such as `get owner/1`.
    pub(crate) requests: Mutex<Vec<String>>,
    /// The requests that start with this fail. A write still takes effect.
    pub(crate) failing: Mutex<Option<String>>,
}

impl TestBucket {
    fn check<T: 'static>(&self, request: String, done: BucketDone<T>) -> BucketDone<T> {
        let fails = self.failing.lock().as_ref().is_some_and(|start| request.starts_with(start));
        self.requests.lock().push(request);
        if fails {
            Box::new(|_| done(Err(BucketError::new(BucketErrorKind::Failed, "injected"))))
        } else {
            done
        }
    }

    pub(crate) fn store(self: &Arc<Self>) -> Store {
        Store::new(Arc::clone(self) as Arc<dyn Bucket>)
    }

    pub(crate) fn keys(&self, prefix: &str) -> BTreeSet<String> {
        self.memory.objects().keys().filter(|key| key.starts_with(prefix)).cloned().collect()
    }

    pub(crate) fn write(&self, key: &str, bytes: impl Into<Bytes>) -> Option<Bytes> {
        self.memory.objects().insert(key.to_owned(), bytes.into())
    }

    pub(crate) fn read(&self, key: &str) -> Bytes {
        self.memory.objects().get(key).unwrap_or_else(|| panic!("{key} is missing")).clone()
    }

    /// The keys of the objects that an image needs. All must exist.
    pub(crate) fn referenced_by(&self, image: &MetadataImage) -> BTreeSet<String> {
        let mut keys = BTreeSet::new();
        for (partition, head) in image.remote_heads() {
            let Some(contents) = &head.contents else { continue };
            let mut read = |name: &str| {
                keys.insert(object_key(partition, name));
                self.read(&object_key(partition, name))
            };
            let mut manifest = Manifest::decode("", &read(&contents.manifest)).unwrap();
            manifest.remove_below(head.start_offset);
            for page in &manifest.pages {
                manifest.objects.extend(Page::decode("", &read(&page.name)).unwrap().objects);
            }
            for object in manifest.objects.iter().filter(|object| head.start_offset < object.span.end_offset)
            {
                read(&object.name);
            }
        }
        keys
    }
}

impl Bucket for TestBucket {
    fn location(&self) -> &str {
        self.memory.location()
    }

    fn put(&self, key: &str, bytes: Bytes, mode: PutMode, done: BucketDone<()>) {
        self.memory.put(key, bytes, mode, self.check(format!("put {key}"), done));
    }

    fn get(&self, key: &str, range: Option<Range<u64>>, done: BucketDone<Bytes>) {
        self.memory.get(key, range, self.check(format!("get {key}"), done));
    }

    fn list(&self, prefix: &str, done: BucketDone<Vec<Listed>>) {
        self.memory.list(prefix, self.check(format!("list {prefix}"), done));
    }

    fn list_prefixes(&self, prefix: &str, done: BucketDone<Vec<String>>) {
        self.memory.list_prefixes(prefix, self.check(format!("prefixes {prefix}"), done));
    }

    fn delete(&self, mut keys: Vec<String>, done: BucketDone<()>) {
        let request = format!("delete {}", keys.first().unwrap());
        keys.retain(|_| self.failing.lock().as_ref().is_none_or(|start| !request.starts_with(start)));
        self.memory.delete(keys, self.check(request, done));
    }
}

pub(crate) fn partition(topic: u128, index: i32) -> PartitionKey {
    PartitionKey { topic_id: TopicId(topic), index: PartitionIndex(index) }
}

/// The commands that place partitions on node 1.
pub(crate) fn assign(topic_id: TopicId, indexes: Range<i32>) -> Vec<Command> {
    let commands = |index| {
        let leader = SetPartitionLeader::new(topic_id, index, Some(NodeId(1)));
        [AssignPartition::new(topic_id, index, &[NodeId(1)]).into(), leader.into()]
    };
    indexes.map(PartitionIndex).flat_map(commands).collect()
}

pub(crate) struct Cluster {
    pub(crate) bucket: Arc<TestBucket>,
    pub(crate) now_ms: i64,
    log: InMemoryMetadata,
    history: Mutex<Vec<Vec<Command>>>,
    name_count: u64,
}

impl Cluster {
    pub(crate) fn new() -> Self {
        Self::claiming(Arc::default(), "old", 1)
    }

    fn empty(bucket: Arc<TestBucket>) -> Self {
        Self {
            bucket,
            now_ms: 0,
            log: InMemoryMetadata::new(NodeId(1)),
            history: Mutex::default(),
            name_count: 0,
        }
    }

    /// A cluster from copies of the data directories, with the same bucket.
    pub(crate) fn copy(&self) -> Self {
        let copy = Self::empty(Arc::clone(&self.bucket));
        self.history.lock().iter().for_each(|commands| copy.apply(commands.clone()));
        copy
    }

    pub(crate) fn claiming(bucket: Arc<TestBucket>, identity: &str, generation: u64) -> Self {
        let cluster = Self::empty(bucket);
        run(chronik_remote::owner::create(&cluster.store(), generation, identity)).unwrap();
        let state = Some(RemoteState { generation, ..RemoteState::default() });
        let endpoint = Endpoint {
            listener: "PLAINTEXT".into(),
            host: "node-1".into(),
            port: 9_092,
            security_protocol: 0,
        };
        cluster.apply(vec![
            SetFormatVersion::new(REMOTE_FORMAT).into(),
            SetClusterId::new(identity).into(),
            RegisterBroker::new(NodeId(1), 1, vec![endpoint]).into(),
            SetRemoteState { expected_generation: 0, state }.into(),
        ]);
        cluster
    }

    pub(crate) fn store(&self) -> Store {
        self.bucket.store()
    }

    pub(crate) fn image(&self) -> Arc<MetadataImage> {
        self.log.image()
    }

    pub(crate) fn head(&self, key: PartitionKey) -> Arc<RemoteHead> {
        self.image().remote_head(key).cloned().unwrap_or_default()
    }

    pub(crate) fn leader_epoch(&self, key: PartitionKey) -> i32 {
        self.image().topic_by_id(key.topic_id).unwrap().partition(key.index).unwrap().leader_epoch.get()
    }

    pub(crate) fn apply(&self, commands: Vec<Command>) {
        self.history.lock().push(commands.clone());
        self.log.propose(CommandBatch::new(commands), Box::new(|outcome| drop(outcome.unwrap())));
    }

    pub(crate) fn create_topic(&self, name: &str, id: u128, partition_count: i32) {
        self.apply(vec![CreateTopic::new(name, TopicId(id), partition_count, 3).into()]);
        self.apply(assign(TopicId(id), 0..partition_count));
    }

    /// Writes the objects of the next commit, and returns that commit. `replaces` starts a new manifest.
    pub(crate) fn write_objects(&mut self, key: PartitionKey, object_count: i64, replaces: bool) -> Command {
        let (head, generation) = (self.head(key), self.image().remote_generation());
        let version = head.version + 1;
        let mut new_name = |kind| {
            self.name_count += 1;
            object_name(generation, version, self.name_count, kind)
        };
        let base = head.contents.clone().filter(|_| !replaces);
        let read =
            |base: &RemoteContents| Manifest::decode("", &self.bucket.read(&object_key(key, &base.manifest)));
        let mut manifest = base.as_ref().map(read).transpose().unwrap().unwrap_or_default();
        manifest.remove_below(head.start_offset);
        manifest.extended = base.as_ref().map_or_default(|base| base.manifest.clone());
        let mut end_offset = head.end_offset();
        for _ in 0..object_count {
            let span = Span { base_offset: end_offset, end_offset: end_offset + RECORDS, ..Span::default() };
            let name = new_name(Kind::Data);
            self.bucket.write(&object_key(key, &name), "batches");
            manifest.objects.push(ObjectEntry { name, span, trailer_bytes: 7, ..ObjectEntry::default() });
            if let Some((name, page)) = manifest.spill(|| new_name(Kind::Page)) {
                self.bucket.write(&object_key(key, &name), page.encode());
            }
            end_offset = span.end_offset;
        }
        let name = new_name(Kind::Manifest);
        self.bucket.write(&object_key(key, &name), manifest.encode());
        let full_upload_ms = base.map_or(version.cast_signed(), |base| base.full_upload_ms);
        let contents =
            Some(RemoteContents { manifest: name, end_offset, full_upload_ms, ..RemoteContents::default() });
        let (partition, leader_epoch) = (key.into(), self.leader_epoch(key));
        CommitRemote { partition, leader_epoch, generation, version, start_offset: 0, contents }.into()
    }

    pub(crate) fn upload(&mut self, key: PartitionKey, object_count: i64) {
        let commit = self.write_objects(key, object_count, false);
        self.apply(vec![commit]);
    }

    pub(crate) fn set_start(&self, key: PartitionKey, start_offset: i64) {
        let (partition, leader_epoch) = (key.into(), self.leader_epoch(key));
        let command = SetLogStart {
            partition,
            leader_epoch,
            start_offset,
            is_tiered: true,
            size: None,
            size_version: 0,
        };
        self.apply(vec![command.into()]);
    }

    /// Writes a checkpoint after a delay.
    pub(crate) fn checkpoint(&mut self, delay_ms: i64) -> CheckpointId {
        self.now_ms += delay_ms;
        let id @ CheckpointId { generation, index } = self.put_checkpoint();
        self.apply(vec![NoteCheckpoint { generation, index, taken_at_ms: self.now_ms }.into()]);
        id
    }

    /// Writes a checkpoint without recording it.
    pub(crate) fn put_checkpoint(&self) -> CheckpointId {
        let image = MetadataImage::clone(&self.image());
        let info = CheckpointInfo {
            taken_at_ms: self.now_ms,
            is_complete: flush::is_complete(&image),
            interval_ms: 30_000,
            upload_interval_ms: UPLOAD_INTERVAL_MS.cast_unsigned(),
        };
        let checkpoint = Checkpoint { info, image };
        let id = checkpoint.id();
        self.bucket.write(&id.key(), checkpoint.encode().unwrap());
        id
    }
}

//! The cleanup deletes all garbage, and nothing that a retained checkpoint refers to (TIER-3, TIER-4).

use std::collections::BTreeSet;

use chronik_metadata::{DeleteTopic, PartitionKey, RaiseLeaderEpoch, RemoteState, SetRemoteState};
use chronik_remote::checkpoint;
use chronik_remote::cleanup::{Cleanup, Report};
use chronik_remote::keys::{DATA, object_key, topic_prefix};
use chronik_remote::{PAGE_ENTRIES, RemoteError};
use chronik_types::{MonotonicMs, PartitionIndex, TopicId};
use proptest::prelude::*;

use crate::cluster::{Cluster, RECORDS, partition, run};

const INTERVAL_MS: i64 = 100;
/// The retention, in intervals.
const RETAINED: i64 = 3;
const ORDERS: PartitionKey = PartitionKey { topic_id: TopicId(1), index: PartitionIndex(0) };
#[expect(clippy::cast_possible_wrap, reason = "it is small")]
const PAGE: i64 = PAGE_ENTRIES as i64;

pub(crate) struct Controller {
    pub(crate) cluster: Cluster,
    cleanup: Cleanup,
}

impl Controller {
    pub(crate) fn of(cluster: Cluster) -> Self {
        Self { cleanup: Cleanup::new(cluster.store(), (RETAINED * INTERVAL_MS).cast_unsigned()), cluster }
    }

    /// A cluster whose only partition has one object, after the first sweep.
    fn new() -> Self {
        let mut controller = Self::of(Cluster::new());
        controller.cluster.create_topic("orders", 1, 1);
        controller.cluster.upload(ORDERS, 1);
        controller.settle();
        controller
    }

    fn pass(&mut self) -> Result<Report, RemoteError> {
        let (now, image) = (MonotonicMs(self.cluster.now_ms.cast_unsigned()), self.cluster.image());
        run(self.cleanup.pass(now, &image, async { Some(self.cluster.image()) }))
    }

    /// Writes a checkpoint, runs a pass, and checks that all checkpoints are still readable.
    fn tick(&mut self) -> Result<Report, RemoteError> {
        self.cluster.checkpoint(INTERVAL_MS);
        let (report, store) = (self.pass(), self.cluster.store());
        let requests = std::mem::take(&mut *self.cluster.bucket.requests.lock());
        for id in run(checkpoint::list(&store)).unwrap() {
            self.cluster.bucket.referenced_by(&run(checkpoint::read(&store, id)).unwrap().image);
        }
        *self.cluster.bucket.requests.lock() = requests;
        report
    }

    pub(crate) fn settle(&mut self) {
        for _ in 0..RETAINED + 2 {
            assert_eq!(self.tick().unwrap().failure, None);
        }
    }

    pub(crate) fn garbage(&self) -> BTreeSet<String> {
        &self.cluster.bucket.keys(DATA) - &self.cluster.bucket.referenced_by(&self.cluster.image())
    }
}

/// Detects these bugs: failed uploads leave objects behind; a killed uploader leaves an orphan.
#[test]
fn leftovers_of_failed_uploads_are_deleted_once_a_later_attempt_has_committed() {
    let mut controller = Controller::new();
    for _ in 0..3 {
        controller.cluster.write_objects(ORDERS, 2, false);
    }
    controller.settle();
    assert_eq!(controller.garbage().len(), 9, "any of these uploads may still commit");
    controller.cluster.upload(ORDERS, 1);
    controller.settle();
    assert_eq!(controller.garbage(), BTreeSet::new());
}

/// Detects this bug: a leader that is deposed between its PUT and its commit leaves objects behind.
#[test]
fn upload_of_a_deposed_leader_is_deleted_even_if_it_lands_after_the_pass() {
    let mut controller = Controller::new();
    let commit = controller.cluster.write_objects(ORDERS, 1, false);
    let late = controller.garbage().pop_first().unwrap();
    controller
        .cluster
        .apply(vec![RaiseLeaderEpoch { partition: ORDERS.into(), leader_epoch: 0 }.into(), commit]);
    controller.cluster.upload(ORDERS, 1);
    controller.settle();
    assert_eq!(controller.garbage(), BTreeSet::new());
    controller.cluster.bucket.write(&late, "batches");
    for _ in 0..24 * RETAINED {
        controller.tick().unwrap();
    }
    assert_eq!(controller.garbage(), BTreeSet::new());
}

/// Detects this bug: a topic that is deleted while its replicas are down leaves objects behind.
#[test]
fn prefix_of_a_deleted_topic_empties_even_if_no_checkpoint_had_the_topic() {
    let mut controller = Controller::new();
    controller.cluster.create_topic("brief", 2, 1);
    controller.cluster.upload(partition(2, 0), 1);
    controller.cluster.apply(vec![DeleteTopic::new(TopicId(1)).into(), DeleteTopic::new(TopicId(2)).into()]);
    controller.settle();
    assert_eq!(controller.garbage(), BTreeSet::new());
}

#[test]
fn garbage_is_deleted_although_the_controller_changes_before_every_pass() {
    let mut controller = Controller::new();
    controller.cluster.create_topic("other", 2, 1);
    controller.cluster.upload(partition(2, 0), 1);
    controller.cluster.upload(partition(2, 0), 1);
    controller.cluster.apply(vec![DeleteTopic::new(TopicId(1)).into()]);
    for _ in 0..=RETAINED {
        controller = Controller::of(controller.cluster);
        controller.tick().unwrap();
    }
    assert_eq!(controller.garbage(), BTreeSet::new());
}

#[test]
fn deleted_topic_keeps_its_objects_until_it_expires_and_idle_passes_list_no_topics() {
    use chronik_metadata::{BeginDeletion, ExpireDeletedTopic, FinishDeletion};
    let (mut controller, topic_id) = (Controller::new(), ORDERS.topic_id.into());
    let finish = FinishDeletion { topic_id, ..FinishDeletion::default() };
    controller.cluster.apply(vec![BeginDeletion { topic_id }.into(), finish.into()]);
    controller.settle();
    controller.cluster.bucket.requests.lock().clear();
    controller.pass().unwrap();
    assert!(!controller.cluster.bucket.requests.lock().iter().any(|request| request.contains(DATA)));
    assert_eq!(controller.cluster.bucket.keys(DATA).len(), 2);
    controller.cluster.apply(vec![ExpireDeletedTopic { deleted_id: topic_id }.into()]);
    controller.pass().unwrap();
    assert_eq!(controller.cluster.bucket.keys(DATA), BTreeSet::new());
}

#[test]
fn prefix_that_stays_listed_without_objects_is_not_visited_again() {
    let mut controller = Controller::new();
    // A key that is not Chronik's keeps the prefix listed, as an empty folder does.
    controller.cluster.bucket.write(&object_key(ORDERS, "folder"), "");
    controller.cluster.apply(vec![DeleteTopic::new(TopicId(1)).into()]);
    for _ in 0..3 {
        controller.settle();
    }
    controller.cluster.bucket.requests.lock().clear();
    controller.settle();
    controller.settle();
    let prefix = topic_prefix(TopicId(1));
    assert!(!controller.cluster.bucket.requests.lock().iter().any(|request| request.contains(&prefix)));
    assert_eq!(controller.cluster.bucket.keys(DATA).len(), 1);
}

#[test]
fn topic_that_only_the_barrier_shows_keeps_its_objects() {
    let mut controller = Controller::new();
    let stale = controller.cluster.image();
    controller.cluster.create_topic("new", 2, 1);
    controller.cluster.upload(partition(2, 0), 1);
    let mut cleanup = Cleanup::new(controller.cluster.store(), 1);
    for current in [None, Some(controller.cluster.image())] {
        run(cleanup.pass(MonotonicMs(0), &stale, async { current })).unwrap();
        assert_eq!(controller.cluster.bucket.keys(&topic_prefix(TopicId(2))).len(), 2);
    }
}

#[test]
fn foreign_keys_and_kept_topics_stay() {
    let mut controller = Controller::new();
    let kept_topics = vec![8_u128.to_be_bytes().into()];
    let state = Some(RemoteState { generation: 1, kept_topics, ..RemoteState::default() });
    controller.cluster.apply(vec![SetRemoteState { expected_generation: 1, state }.into()]);
    let keys = BTreeSet::from([
        object_key(ORDERS, "notes.txt"),
        object_key(ORDERS, "copy/1-1-00.data"),
        object_key(partition(7, 0), "1-1-00.data.bak"),
        object_key(partition(8, 0), "1-1-00.data"),
        "data/photos/0/1-1-00.data".to_owned(),
    ]);
    for key in &keys {
        controller.cluster.bucket.write(key, "");
    }
    controller.cluster.upload(ORDERS, 1);
    controller = Controller::of(controller.cluster);
    controller.settle();
    assert_eq!(controller.garbage(), keys);
}

#[test]
fn objects_and_pages_below_the_start_offset_are_deleted_although_the_manifest_lists_them() {
    let mut controller = Controller::new();
    controller.cluster.upload(ORDERS, 2 * PAGE + 5);
    for object_count in [3, PAGE + 1, 2 * PAGE + 5, 2 * PAGE + 6] {
        controller.cluster.set_start(ORDERS, object_count * RECORDS);
        controller.settle();
        assert_eq!(controller.garbage(), BTreeSet::new(), "{object_count}");
    }
    assert_eq!(controller.cluster.bucket.keys(DATA), BTreeSet::new());
}

#[test]
fn pass_reads_only_the_changed_partition_and_none_of_its_old_pages() {
    let mut controller = Controller::new();
    controller.cluster.create_topic("idle", 2, 50);
    (0..50).for_each(|index| controller.cluster.upload(partition(2, index), 1));
    controller.cluster.upload(ORDERS, 3 * PAGE);
    controller.settle();
    controller.cluster.upload(ORDERS, 1);
    controller.cluster.bucket.requests.lock().clear();
    controller.settle();
    let mut requests = controller.cluster.bucket.requests.lock().clone();
    requests.retain(|request| request.contains(" data/0"));
    assert_eq!(requests.len(), 3, "both manifests and the deletion: {requests:?}");
    assert_eq!(controller.garbage(), BTreeSet::new());
}

#[test]
fn garbage_of_a_failed_pass_is_deleted_by_a_later_one() {
    for failing in ["delete checkpoints", "delete data", "list data", "get data"] {
        let mut controller = Controller::new();
        controller.cluster.upload(ORDERS, 1);
        *controller.cluster.bucket.failing.lock() = Some(failing.to_owned());
        let results: Vec<_> = (0..RETAINED + 2).map(|_| controller.tick()).collect();
        assert!(results.last().unwrap().as_ref().map_or(true, |it| it.failure.is_some()), "{failing}");
        assert_eq!(controller.garbage().len(), 1, "{failing}");
        *controller.cluster.bucket.failing.lock() = None;
        controller.tick().unwrap();
        assert_eq!(controller.garbage(), BTreeSet::new(), "{failing}");
    }
}

#[test]
fn corrupt_manifest_stops_the_deletions_of_its_partition_only() {
    let mut controller = Controller::new();
    controller.cluster.create_topic("other", 2, 1);
    for key in [ORDERS, partition(2, 0), partition(2, 0)] {
        controller.cluster.upload(key, 1);
    }
    let manifest = controller.cluster.head(ORDERS).contents.clone().unwrap().manifest;
    controller.cluster.bucket.write(&object_key(ORDERS, &manifest), "damaged");
    controller.cluster.checkpoint(1);
    controller.cluster.checkpoint(RETAINED * INTERVAL_MS);
    assert!(matches!(controller.pass().unwrap().failure, Some(RemoteError::Corrupt { .. })));
    let count = |id| controller.cluster.bucket.keys(&topic_prefix(TopicId(id))).len();
    assert_eq!((count(1), count(2)), (4, 3));
}

#[test]
fn corrupt_oldest_checkpoint_stops_deletions_only_until_the_next_one_is_the_oldest() {
    for kept_bytes in [2, 100] {
        let mut controller = Controller::new();
        controller.cluster.upload(ORDERS, 1);
        let key = controller.cluster.checkpoint(RETAINED * INTERVAL_MS).key();
        controller.cluster.bucket.write(&key, controller.cluster.bucket.read(&key).slice(..kept_bytes));
        controller.cluster.checkpoint(RETAINED * INTERVAL_MS);
        drop(controller.pass());
        assert_eq!(controller.garbage().len(), 1);
        controller.cluster.checkpoint(RETAINED * INTERVAL_MS);
        controller.pass().unwrap();
        assert_eq!((controller.garbage().len(), controller.cluster.bucket.keys(&key).len()), (0, 0));
    }
}

#[test]
fn requests_for_a_partition_with_thousands_of_objects_follow_what_has_expired() {
    let mut controller = Controller::new();
    controller.cluster.upload(ORDERS, 12 * PAGE);
    controller.settle();
    controller.cluster.bucket.requests.lock().clear();
    for round in 1..=10 {
        (0..3).for_each(|_| controller.cluster.upload(ORDERS, 1));
        controller.cluster.set_start(ORDERS, round * 30 * RECORDS);
        controller.tick().unwrap();
    }
    controller.settle();
    let requests = controller.cluster.bucket.requests.lock().clone();
    let count = |start| requests.iter().filter(|request| request.starts_with(start)).count();
    // Four manifests and one page in each round, and the second page once the start crosses into it.
    assert_eq!(["list data/0", "get data/0", "delete data/0"].map(count), [0, 51, 10]);
    assert_eq!(controller.garbage(), BTreeSet::new());
}

#[test]
fn earlier_generation_stays_whole_for_a_retention_period_and_then_leaves_even_partitions_without_a_head() {
    let bucket = Controller::new().cluster.bucket;
    let earlier = bucket.keys("");
    let mut controller = Controller::of(Cluster::claiming(bucket, "new", 2));
    controller.cluster.now_ms = 1_000 * INTERVAL_MS;
    controller.cluster.create_topic("orders", 1, 1);
    (0..RETAINED).for_each(|_| drop(controller.tick().unwrap()));
    assert!(earlier.is_subset(&controller.cluster.bucket.keys("")));
    controller.tick().unwrap();
    assert_eq!(controller.garbage(), BTreeSet::new());
}

#[test]
fn checkpoints_are_thinned_before_the_first_one_expires() {
    let mut cluster = Cluster::new();
    let mut cleanup = Cleanup::new(cluster.store(), 86_400_000);
    let first = cluster.checkpoint(0);
    for _ in 0..1_000 {
        cluster.checkpoint(30_000);
    }
    run(cleanup.pass(MonotonicMs(0), &cluster.image(), async { None })).unwrap();
    let left = run(checkpoint::list(&cluster.store())).unwrap();
    assert!((150..200).contains(&left.len()) && left.contains(&first), "{}", left.len());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn no_referenced_object_is_ever_deleted(steps in prop::collection::vec((0..9_u8, 0..2_i32, 1..150_i64), 1..40)) {
        let mut controller = Controller::of(Cluster::new());
        controller.cluster.create_topic("orders", 1, 2);
        let mut delayed = Vec::new();
        for (step, index, count) in steps {
            let (cluster, key) = (&mut controller.cluster, partition(1, index));
            match step {
                0 | 1 => cluster.upload(key, count),
                2 => delayed.push(cluster.write_objects(key, count, count % 2 == 0)),
                3 => cluster.apply(delayed.pop().into_iter().collect()),
                4 => cluster.set_start(key, cluster.head(key).end_offset() * count / 140),
                5 => controller = Controller::of(controller.cluster),
                6 => drop(cluster.checkpoint(count * 3)),
                _ => drop(controller.tick().unwrap()),
            }
        }
        (0..2).for_each(|index| controller.cluster.upload(partition(1, index), 1));
        controller.settle();
        // In large partitions, only a sweep finds the leftovers of failed uploads.
        controller = Controller::of(controller.cluster);
        controller.tick().unwrap();
        prop_assert_eq!(controller.garbage(), BTreeSet::new());
    }
}

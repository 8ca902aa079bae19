//! The choice of checkpoints, and the commands of a restore.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_metadata::{
    AclMessage, AddAcl, Command, ConfigResource, GUARANTEE_FORMAT, MetadataImage, NoteFlush, PartitionKey,
    QuotaEntityMessage, QuotaNameMessage, SHARE_VERSION, SetClientQuota, SetConfig, SetFeatureLevel,
    SetFormatVersion, SetSafeMinIsr, SetScramCredential,
};
use chronik_remote::flush::heads_digest;
use chronik_remote::inspect;
use chronik_remote::keys::object_key;
use chronik_remote::restore::{Place, Source, SourceError, check_cluster_id, next_batch, settings_batches};
use chronik_types::{NodeId, PartitionIndex, TopicId};

use crate::cleanup::Controller;
use crate::cluster::{Cluster, RECORDS, UPLOAD_INTERVAL_MS, assign, partition, run};

const ORDERS: PartitionKey = PartitionKey { topic_id: TopicId(1), index: PartitionIndex(0) };
const OFFSETS: PartitionKey = PartitionKey { topic_id: TopicId(2), index: PartitionIndex(0) };

struct OneNode;

impl Place for OneNode {
    fn place(&mut self, topic_id: TopicId, first: i32, count: i32, _: i32) -> Option<Vec<Command>> {
        Some(assign(topic_id, first..first + count))
    }
}

fn lost_cluster() -> Cluster {
    let cluster = Cluster::new();
    cluster.create_topic("orders", 1, 2);
    cluster.create_topic("__consumer_offsets", 2, 1);
    cluster.create_topic("__transaction_state", 3, 1);
    cluster
}

/// Uploads one object of both topics, and writes a checkpoint one upload interval after the last.
fn work(cluster: &mut Cluster) {
    cluster.upload(ORDERS, 1);
    cluster.upload(OFFSETS, 1);
    cluster.checkpoint(UPLOAD_INTERVAL_MS);
}

/// Restores a cluster, with a new controller for each batch.
fn restore(old: &Cluster) -> Cluster {
    restore_at(old, None)
}

pub(crate) fn restore_at(old: &Cluster, time_ms: Option<i64>) -> Cluster {
    let ids = run(Source::choose_at(&old.store(), time_ms)).unwrap().ids();
    let mut new = Cluster::claiming(Arc::clone(&old.bucket), "new", ids.generation + 1);
    new.now_ms = old.now_ms;
    loop {
        let source = run(Source::read(&new.store(), ids)).unwrap();
        for batch in settings_batches(&source, &new.image()) {
            new.apply(batch);
        }
        let batch = next_batch(&source, &new.image(), &mut OneNode).unwrap();
        if batch.is_empty() {
            return new;
        }
        new.apply(batch);
    }
}

/// The number of objects of the two topics after a restore.
fn restored_counts(old: &Cluster) -> [i64; 2] {
    let topics = inspect::topics(&run(Source::choose(&old.store())).unwrap());
    [1, 2].map(|id| {
        topics.iter().find(|topic| topic.id == TopicId(id)).unwrap().partitions[0].end_offset / RECORDS
    })
}

#[test]
fn topics_return_with_their_ids_and_heads_in_new_epochs() {
    let mut old = lost_cluster();
    old.create_topic("wide", 4, 1_200);
    old.upload(partition(4, 1_199), 2);
    old.set_start(partition(4, 1_199), 5);
    work(&mut old);
    let new = restore(&old);
    let image = new.image();
    let topics: Vec<_> = image.topics().map(|it| (&*it.name, it.id.0, it.partition_count())).collect();
    assert_eq!(topics, [("__consumer_offsets", 2, 1), ("orders", 1, 2), ("wide", 4, 1_200)]);
    assert_eq!(image.topic("orders").unwrap().requested_replication_factor, 3);
    let (before, after) = (old.head(partition(4, 1_199)), new.head(partition(4, 1_199)));
    assert_eq!((&after.contents, after.start_offset, after.is_tiered), (&before.contents, 5, true));
    assert_eq!((after.generation, after.version, after.checkpointed_end_offset), (2, 2, 2 * RECORDS));
    assert!(1_000 < new.leader_epoch(partition(1, 1)) && 1_000_000 < image.next_producer_id().get());
    assert_eq!(MetadataImage::decode_snapshot(&image.encode_snapshot()).unwrap(), *image);
}

#[test]
fn settings_return_unless_they_name_the_lost_nodes() {
    let mut old = lost_cluster();
    let (all, topic) = (ConfigResource::BrokerDefault, ConfigResource::Topic("orders".into()));
    let configs = [
        (&all, "log.retention.ms", true),
        (&all, "cluster.nodes.leaving", false),
        (&all, "remote.flush.request", false),
        (&topic, "retention.ms", true),
        (&topic, "leader.replication.throttled.replicas", false),
        (&ConfigResource::Broker(NodeId(1)), "log.retention.ms", false),
        (&ConfigResource::Group("g".into()), "consumer.session.timeout.ms", true),
    ];
    old.apply(
        configs.map(|(resource, name, _)| SetConfig::new(resource, name, Some("7".to_owned())).into()).into(),
    );
    let (name, principal, host) = ("orders".to_owned(), "User:alice".to_owned(), "*".to_owned());
    let acl =
        AclMessage { resource_type: 2, pattern_type: 3, name, principal, host, operation: 3, permission: 3 };
    let (user, salt, stored_key, server_key) = ("alice".to_owned(), vec![1], vec![2], vec![3]);
    let entity =
        Some(QuotaEntityMessage { user: Some(QuotaNameMessage { name: None }), client_id: None, ip: None });
    old.apply(vec![
        AddAcl { acl: Some(acl) }.into(),
        SetScramCredential { user, mechanism: 1, salt, iterations: 4_096, stored_key, server_key }.into(),
        SetClientQuota { entity, key: "producer_byte_rate".to_owned(), value: Some(5.0) }.into(),
        SetFeatureLevel::new(SHARE_VERSION.name, 0).into(),
    ]);
    old.checkpoint(0);
    let (before, after) = (old.image(), restore(&old).image());
    for (resource, name, is_restored) in configs {
        assert_eq!(after.config(resource, name), is_restored.then_some("7"), "{name} of {resource}");
    }
    assert_eq!((after.acls(), after.feature_level(&SHARE_VERSION)), (before.acls(), 0));
    assert!(after.scram_credentials().eq(before.scram_credentials()));
    assert!(after.all_client_quotas().eq(before.all_client_quotas()));
}

#[test]
fn restored_cluster_has_the_default_minimum_isr_of_the_lost_one() {
    let choice = |is_enabled| {
        vec![SetFormatVersion::new(GUARANTEE_FORMAT).into(), SetSafeMinIsr { is_enabled }.into()]
    };
    for is_enabled in [false, true] {
        let (mut old, new) = (lost_cluster(), Cluster::new());
        old.apply(choice(is_enabled));
        old.checkpoint(0);
        new.apply(choice(!is_enabled));
        for batch in settings_batches(&run(Source::choose(&old.store())).unwrap(), &new.image()) {
            new.apply(batch);
        }
        assert_eq!(new.image().has_safe_min_isr(), is_enabled);
    }
}

#[test]
fn offsets_are_two_upload_intervals_older_or_else_the_oldest_that_exist() {
    let mut old = lost_cluster();
    old.checkpoint(0);
    let counts = [(); 5].map(|()| {
        work(&mut old);
        restored_counts(&old)
    });
    assert_eq!(counts, [[1, 1], [2, 1], [3, 1], [4, 2], [5, 3]]);
}

#[test]
fn offsets_of_a_complete_checkpoint_are_used_until_newer_ones_are_old_enough() {
    let mut old = lost_cluster();
    (0..4).for_each(|_| work(&mut old));
    old.apply(vec![NoteFlush { digest: Some(heads_digest(&old.image())) }.into()]);
    old.checkpoint(1);
    assert_eq!(restored_counts(&old), [4, 4]);
    work(&mut old);
    assert_eq!(restored_counts(&old), [5, 4]);
}

#[test]
fn older_checkpoint_whose_offsets_are_deleted_is_skipped() {
    let mut old = lost_cluster();
    work(&mut old);
    let manifest = object_key(OFFSETS, &old.head(OFFSETS).contents.clone().unwrap().manifest);
    (0..2).for_each(|_| work(&mut old));
    old.bucket.memory.objects().remove(&manifest);
    assert_eq!(restored_counts(&old), [3, 2]);
}

#[test]
fn cleanup_after_a_restore_keeps_the_older_offsets_and_deletes_what_was_lost() {
    let mut old = lost_cluster();
    (0..4).for_each(|_| work(&mut old));
    old.upload(ORDERS, 1);
    let mut controller = Controller::of(restore(&old));
    assert_eq!(controller.cluster.head(OFFSETS).end_offset(), 2 * RECORDS);
    assert!(old.head(OFFSETS).version < controller.cluster.head(OFFSETS).version);
    controller.settle();
    assert_eq!(controller.garbage(), BTreeSet::new());
}

#[test]
fn log_ends_of_earlier_restores_are_remembered() {
    let mut old = lost_cluster();
    work(&mut old);
    let mut second = restore(&old);
    second.upload(partition(1, 1), 1);
    work(&mut second);
    let image = restore(&second).image();
    let limits = |key| [1, 2].map(|restore_count| image.lowest_restored_end(key, restore_count));
    assert_eq!((limits(ORDERS), limits(partition(1, 1))), ([2 * RECORDS, RECORDS], [RECORDS, 0]));
}

#[test]
fn corrupt_newest_checkpoint_is_skipped_but_a_failing_bucket_is_not() {
    let mut old = lost_cluster();
    assert_eq!(run(Source::choose(&old.store())).unwrap_err(), SourceError::Empty);
    let (first, second) = (old.checkpoint(1), old.checkpoint(1));
    *old.bucket.failing.lock() = Some(format!("get {second}"));
    assert!(matches!(run(Source::choose(&old.store())), Err(SourceError::Remote(_))));
    *old.bucket.failing.lock() = None;
    old.bucket.write(&second.key(), "damaged");
    let source = run(Source::choose(&old.store())).unwrap();
    assert_eq!((source.newest.id(), source.skipped.len()), (first, 1));
    old.bucket.write(&first.key(), "damaged");
    assert!(matches!(run(Source::choose(&old.store())), Err(SourceError::Corrupt(_))));
}

#[test]
fn cluster_id_must_be_that_of_an_owner() {
    let old = lost_cluster();
    let new = Cluster::claiming(Arc::clone(&old.bucket), "new+suffix", 2);
    let results = ["old", "new", "other"].map(|id| run(check_cluster_id(&new.store(), id)));
    assert_eq!(results, [Ok(()), Ok(()), Err(SourceError::OtherCluster("new".to_owned()))]);
}

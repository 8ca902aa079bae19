//! Verifying a bucket that is damaged, fails, or is cleaned up meanwhile.

use std::cell::{Cell, RefCell};
use std::ops::Range;

use chronik_metadata::{CommitRemote, PartitionKey, RemoteContents};
use chronik_protocol::records::{BatchBuilder, BatchHeader, BatchOptions, empty_batch, patch_append};
use chronik_remote::keys::{Kind, object_key, object_name};
use chronik_remote::verify::{Depth, Findings, ProblemKind, Verification, verify};
use chronik_remote::{Manifest, ObjectBuilder, inspect};
use chronik_types::{LeaderEpoch, Offset, TimestampMs};

use crate::cluster::{Cluster, UPLOAD_INTERVAL_MS, partition, run};

const DEPTHS: [Depth; 3] = [Depth::Listing, Depth::Indexes, Depth::Records];

fn batch(offset: i64, value: &[u8]) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(TimestampMs(0), None, Some(value), &[]).unwrap();
    let mut bytes = builder.finish().unwrap().to_vec();
    patch_append(&mut bytes, Offset(offset), LeaderEpoch(0));
    bytes
}

/// An object for each offset.
fn objects(offsets: Range<i64>) -> Vec<Vec<Vec<u8>>> {
    offsets.map(|offset| vec![batch(offset, b"value")]).collect()
}

/// Commits objects with these batches. Returns their keys, followed by those of the new pages and of the manifest.
fn upload(cluster: &Cluster, key: PartitionKey, objects: Vec<Vec<Vec<u8>>>) -> Vec<String> {
    let (head, mut keys) = (cluster.head(key), Vec::new());
    let version = head.version + 1;
    let read = |it: &RemoteContents| {
        Manifest::decode("", &cluster.bucket.read(&object_key(key, &it.manifest))).unwrap()
    };
    let mut manifest = head.contents.as_ref().map_or_default(read);
    let mut write = |name: &str, bytes: bytes::Bytes| {
        keys.push(object_key(key, name));
        cluster.bucket.write(&object_key(key, name), bytes);
    };
    for (number, batches) in (0..).zip(objects) {
        let mut builder = ObjectBuilder::default();
        for header in batches.iter().map(|batch| BatchHeader::parse(batch).unwrap()) {
            builder.add(&header, header.base_offset.get() + 1);
        }
        let (entry, bytes) =
            builder.finish(object_name(1, version, number, Kind::Data), batches.concat(), vec![], 0).unwrap();
        write(&entry.name, bytes);
        manifest.objects.push(entry);
    }
    if let Some((name, page)) = manifest.spill(|| object_name(1, version, 0, Kind::Page)) {
        write(&name, page.encode());
    }
    let (name, end_offset) =
        (object_name(1, version, 0, Kind::Manifest), manifest.objects.last().unwrap().span.end_offset);
    write(&name, manifest.encode());
    let contents = Some(RemoteContents { manifest: name, end_offset, ..RemoteContents::default() });
    let (partition, leader_epoch) = (key.into(), cluster.leader_epoch(key));
    cluster.apply(vec![
        CommitRemote { partition, leader_epoch, generation: 1, version, start_offset: 0, contents }.into(),
    ]);
    keys
}

fn cluster_with(topic: &str, objects: Vec<Vec<Vec<u8>>>) -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::new();
    cluster.create_topic(topic, 1, 2);
    let keys = upload(&cluster, partition(1, 1), objects);
    cluster.checkpoint(10);
    (cluster, keys)
}

fn check(cluster: &Cluster, depth: Depth) -> Verification {
    run(verify(&cluster.store(), None, depth, &drop)).unwrap()
}

fn listed(findings: &Findings) -> Vec<(ProblemKind, &str, Range<i64>)> {
    findings.listed.iter().map(|it| (it.kind, it.key.as_str(), it.offsets.clone())).collect()
}

fn remove(cluster: &Cluster, key: &str) {
    cluster.bucket.memory.objects().remove(key);
}

fn request_count(cluster: &Cluster, start: &str) -> usize {
    cluster.bucket.requests.lock().iter().filter(|request| request.starts_with(start)).count()
}

#[test]
fn each_depth_reads_only_its_part_and_writes_nothing() {
    let (cluster, keys) =
        cluster_with("orders", vec![(0..5).map(|offset| batch(offset, &vec![7; 900_000])).collect()]);
    for (depth, read_count) in DEPTHS.into_iter().zip([0, 1, 3]) {
        cluster.bucket.requests.lock().clear();
        let Verification { problems, gaps, progress, .. } = check(&cluster, depth);
        assert_eq!(
            (problems.count, gaps.count, progress.object_count, progress.done_partition_count),
            (0, 0, 1, 1)
        );
        let counts =
            [&format!("get {}", keys[0]), "put", "delete"].map(|start| request_count(&cluster, start));
        assert_eq!(counts, [read_count, 0, 0]);
    }
}

#[test]
fn missing_or_resized_object_is_named_with_its_offsets() {
    let (cluster, keys) = cluster_with("orders", objects(0..258));
    let cases = [
        (&*keys[3], 3..4),
        (&keys[257], 257..258),
        (&keys[258], 0..256),
        (&keys[259], 0..258),
        ("owner/1", 0..0),
    ];
    for (key, offsets) in cases {
        let intact = cluster.bucket.read(key);
        for depth in DEPTHS {
            remove(&cluster, key);
            let problems = check(&cluster, depth).problems;
            assert_eq!(listed(&problems), [(ProblemKind::Missing, key, offsets.clone())]);
            assert_eq!(problems.listed[0].partition, (key != "owner/1").then(|| ("orders".into(), 1)));
            for resized in [intact[..9].to_vec(), [&intact[..], &[0]].concat()] {
                cluster.bucket.write(key, resized);
                assert_eq!(
                    listed(&check(&cluster, depth).problems),
                    [(ProblemKind::Corrupt, key, offsets.clone())]
                );
            }
        }
        cluster.bucket.write(key, intact);
    }
}

#[test]
fn every_changed_byte_of_an_object_is_found() {
    let (cluster, keys) = cluster_with("orders", objects(0..1));
    let intact = cluster.bucket.read(&keys[0]);
    for position in 0..intact.len() {
        let mut bytes = intact.to_vec();
        bytes[position] ^= 1;
        cluster.bucket.write(&keys[0], bytes);
        assert_eq!(check(&cluster, Depth::Records).problems.count, 1, "{position}");
    }
}

#[test]
fn intact_objects_with_wrong_contents_are_corrupt() {
    let mut damaged = batch(0, b"value");
    *damaged.last_mut().unwrap() ^= 1;
    let (mut cluster, keys) =
        cluster_with("orders", vec![vec![damaged], vec![batch(1, b"a"), batch(1, b"b")]]);
    assert_eq!(check(&cluster, Depth::Records).problems.count, 2);
    let later = upload(&cluster, partition(1, 1), objects(2..3));
    cluster.checkpoint(10);
    cluster.bucket.write(&later[1], cluster.bucket.read(&keys[2]));
    assert_eq!(listed(&check(&cluster, Depth::Indexes).problems), [(ProblemKind::Corrupt, &*later[1], 0..3)]);
}

#[test]
fn offsets_without_records_are_gaps_unless_the_topic_is_compacted() {
    let empty = empty_batch(&BatchHeader::parse(&batch(6, b"")).unwrap()).to_vec();
    let all = [objects(0..1), objects(5..6), vec![vec![empty]]].concat();
    let (cluster, keys) = cluster_with("orders", all.clone());
    let Verification { problems, gaps, .. } = check(&cluster, Depth::Records);
    assert_eq!(listed(&gaps), [(ProblemKind::Gap, &*keys[1], 1..5), (ProblemKind::Gap, &keys[2], 6..7)]);
    assert_eq!(
        problems.count + check(&cluster_with("__consumer_offsets", all).0, Depth::Records).gaps.count,
        0
    );
}

#[test]
fn time_selects_the_objects_and_a_corrupt_checkpoint_is_a_problem() {
    let (mut cluster, keys) = cluster_with("orders", objects(0..258));
    cluster.set_start(partition(1, 1), 2);
    cluster.checkpoint(10);
    remove(&cluster, &keys[1]);
    assert_eq!(check(&cluster, Depth::Indexes).problems.count, 0);
    assert_eq!(run(verify(&cluster.store(), Some(15), Depth::Indexes, &drop)).unwrap().problems.count, 1);
    let newest = cluster.checkpoint(10).key();
    cluster.bucket.write(&newest, "damaged");
    assert_eq!(listed(&check(&cluster, Depth::Indexes).problems), [(ProblemKind::Corrupt, &*newest, 0..0)]);
    assert_eq!(run(inspect::times_ms(&cluster.store())), Ok(Some((10, 20))));
}

#[test]
fn offsets_are_checked_by_their_own_checkpoint_even_if_a_restore_would_skip_it() {
    let (mut cluster, keys) = cluster_with("__consumer_offsets", objects(0..1));
    let later = upload(&cluster, partition(1, 1), objects(1..2));
    cluster.checkpoint(2 * UPLOAD_INTERVAL_MS);
    assert_eq!(check(&cluster, Depth::Records).problems.count, 0);
    assert_eq!(request_count(&cluster, &format!("get {}", later[0])), 0);
    remove(&cluster, &keys[1]);
    assert_eq!(listed(&check(&cluster, Depth::Records).problems), [(ProblemKind::Missing, &*keys[1], 0..1)]);
}

#[test]
fn failing_bucket_leaves_objects_unchecked_with_bounded_requests_and_findings() {
    let (mut cluster, keys) = cluster_with("orders", objects(0..250));
    upload(&cluster, partition(1, 1), objects(250..1_500));
    cluster.checkpoint(10);
    let failing = format!("get {}1-1-", keys[0].split_once("1-1-").unwrap().0);
    *cluster.bucket.failing.lock() = Some(failing.clone());
    let problems = check(&cluster, Depth::Records).problems;
    assert!(1_500 <= problems.count && problems.listed.iter().all(|it| it.kind == ProblemKind::Unchecked));
    assert_eq!((problems.listed.len(), request_count(&cluster, &failing)), (1_000, 100));
}

/// Deletes the records before an offset, with their objects and checkpoints.
fn expire(cluster: &mut Cluster, keys: &[String], offset: usize) {
    let expired = cluster.bucket.keys("checkpoints/");
    cluster.set_start(partition(1, 1), offset.try_into().unwrap());
    cluster.checkpoint(10);
    expired.iter().chain(&keys[..offset]).for_each(|key| remove(cluster, key));
}

#[test]
fn cleanup_during_the_check_is_no_problem_and_hides_none() {
    for is_damaged in [false, true] {
        let (cluster, keys) = cluster_with("orders", objects(0..20));
        if is_damaged {
            remove(&cluster, &keys[15]);
        }
        let (store, cluster, has_cleaned) = (cluster.store(), RefCell::new(cluster), Cell::new(false));
        let clean = |_| {
            if !has_cleaned.replace(true) {
                upload(&cluster.borrow(), partition(1, 1), objects(20..21));
                expire(&mut cluster.borrow_mut(), &keys, 10);
            }
        };
        let result = run(verify(&store, None, Depth::Records, &clean)).unwrap();
        assert_eq!(
            listed(&result.problems),
            Vec::from_iter(is_damaged.then(|| (ProblemKind::Missing, &*keys[15], 15..16)))
        );
        assert!(result.later_checkpoint.is_some() && 11 <= result.progress.object_count);
        assert_eq!(
            request_count(&cluster.borrow(), &format!("get {}", keys[19])),
            2,
            "it is downloaded once"
        );
    }
}

#[test]
fn check_that_cannot_keep_up_with_the_cleanup_is_incomplete() {
    let (cluster, keys) = cluster_with("orders", objects(0..1));
    let (store, state) = (cluster.store(), RefCell::new((cluster, keys)));
    let replace_manifest = |_| {
        let (cluster, keys) = &mut *state.borrow_mut();
        let end = cluster.head(partition(1, 1)).end_offset();
        let replaced = std::mem::replace(keys, upload(cluster, partition(1, 1), objects(end..end + 1)));
        expire(cluster, &[], 0);
        remove(cluster, &replaced[1]);
    };
    let problems = run(verify(&store, None, Depth::Records, &replace_manifest)).unwrap().problems;
    assert_eq!((problems.count, problems.listed[0].kind), (1, ProblemKind::Unchecked));
}

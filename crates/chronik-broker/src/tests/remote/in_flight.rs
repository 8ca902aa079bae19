//! The writes that uploads have in flight, the rates that follow from them, and their failures.
//!
//! A batch fills an object, and stands for 32 MiB.

use chronik_log::AppendOrigin;
use chronik_metadata::FORMAT_VERSION_MAX;
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_remote::audit::Audit;
use chronik_remote::{BucketError, BucketErrorKind};
use chronik_types::TimestampMs;
use futures_util::FutureExt as _;

use super::adoption::lose_from;
use super::retention::set_config;
use super::{EVICTION_MS, HeldPut, Setup, TOPIC};
use crate::clock::Clock as _;

const OBJECT_BYTES: u64 = 8_000;
/// With the trailer.
const STORED_BYTES: u64 = OBJECT_BYTES + 40;
const REAL_OBJECT_BYTES: u64 = 32 << 20;
/// The objects that nodes with 4, 16 and 128 GiB upload at once.
const SMALL: u64 = 4;
const MEDIUM: u64 = 16;
const LARGE: u64 = 128;

/// The resolution of the model, and the time of a commit in the metadata.
const STEP_MS: u64 = 50;
/// A slow bucket: the time of a request without bytes, and the rate of one connection.
const LATENCY_MS: u64 = 100;
const CONNECTION_MB_PER_S: u64 = 21;
/// The client's deadline for a whole object.
const DEADLINE_MS: u64 = 63_000;
/// A network of 25 Gbit/s.
const FAST_MB_PER_S: u64 = 3_000;

fn node(upload_objects_max: u64, partition_count: i32) -> Setup {
    let setup = Setup::without_topic(FORMAT_VERSION_MAX, |config| {
        config.remote.upload_objects_max = upload_objects_max;
        config.remote_checkpoint_retention_ms = 4_000;
    });
    setup.fixture.create_topic(TOPIC, partition_count, &[]);
    setup
}

fn append(setup: &Setup, index: i32, batch_count: u64, value_bytes: usize) {
    let (partition, now) = (setup.fixture.partition(TOPIC, index), setup.fixture.clock.now());
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(TimestampMs(setup.now_ms()), None, Some(&vec![7; value_bytes]), &[]).unwrap();
    let batch = builder.finish().unwrap();
    for _ in 0..batch_count {
        partition.append(now, batch.clone(), AppendOrigin::Client, Box::new(|_, it| assert!(it.is_ok())));
    }
}

fn append_objects(setup: &Setup, index: i32, count: u64) {
    append(setup, index, count, 7_930);
}

/// Takes the writes that have begun since the last call, and holds the next ones.
fn take_puts(setup: &Setup) -> Vec<HeldPut> {
    setup.bucket.held_puts.lock().replace(Vec::new()).unwrap_or_default()
}

fn fail(setup: &Setup, put: HeldPut) {
    setup.bucket.inner.objects().remove(&put.key);
    (put.done)(Err(BucketError::new(BucketErrorKind::Failed, "the write has failed")));
}

#[derive(Debug, Default)]
struct Counts {
    /// From the appends to the last commit.
    mb_per_s: u64,
    writes_max: u64,
    bytes_max: u64,
    timeout_count: u64,
}

/// Uploads a backlog of `object_count` objects in each partition, through a network of `network_mb_per_s`.
fn upload_backlog(setup: &Setup, partition_count: i32, object_count: u64, network_mb_per_s: u64) -> Counts {
    (0..partition_count).for_each(|index| append_objects(setup, index, object_count));
    let committed_count = || -> u64 {
        setup.fixture.image().remote_heads().map(|(_, head)| head.end_offset().cast_unsigned()).sum()
    };
    let (total_count, earlier_count) =
        (u64::try_from(partition_count).unwrap() * object_count, committed_count());
    // Each write has its start, and the bytes that are left to send.
    let (mut counts, mut writes, mut now_ms) = (Counts::default(), Vec::new(), 0);
    while committed_count() < earlier_count + total_count {
        for put in take_puts(setup) {
            let size_bytes = if put.key.contains(".data") { put.size_bytes } else { 0 };
            writes.push((now_ms, size_bytes * REAL_OBJECT_BYTES / OBJECT_BYTES, put));
        }
        let data: Vec<_> = writes.iter().filter(|(.., put)| put.key.contains(".data")).collect();
        counts.writes_max = counts.writes_max.max(data.len() as u64);
        counts.bytes_max = counts.bytes_max.max(data.iter().map(|(.., put)| put.size_bytes).sum());
        let bytes_per_ms =
            (1_000 * network_mb_per_s / data.len().max(1) as u64).min(1_000 * CONNECTION_MB_PER_S);
        now_ms += STEP_MS;
        for (began_ms, mut left_bytes, put) in std::mem::take(&mut writes) {
            if LATENCY_MS < now_ms - began_ms {
                left_bytes = left_bytes.saturating_sub(bytes_per_ms * STEP_MS);
            }
            if LATENCY_MS <= now_ms - began_ms && left_bytes == 0 {
                (put.done)(Ok(()));
            } else if DEADLINE_MS <= now_ms - began_ms {
                counts.timeout_count += 1;
                fail(setup, put);
            } else {
                writes.push((began_ms, left_bytes, put));
            }
        }
        setup.fixture.metadata.release();
        setup.fixture.metadata.hold();
        setup.pass(STEP_MS);
        assert!(now_ms < 1_000_000, "the uploads stall: {counts:?}");
    }
    setup.fixture.metadata.release();
    Counts { mb_per_s: total_count * REAL_OBJECT_BYTES / now_ms / 1_000, ..counts }
}

#[test]
fn large_node_uploads_a_gigabyte_per_second_from_many_partitions() {
    // With one object each, the manifest and the commit take their largest part of a permit's time.
    for (partition_count, object_count) in [(150, 8), (1_000, 1)] {
        let counts =
            upload_backlog(&node(LARGE, partition_count), partition_count, object_count, FAST_MB_PER_S);
        assert!(1_000 < counts.mb_per_s, "{counts:?}");
        assert!(counts.writes_max == LARGE && counts.bytes_max <= LARGE * STORED_BYTES, "{counts:?}");
    }
}

#[test]
fn one_partition_uses_all_upload_memory_and_no_more() {
    for (objects_max, mb_per_s_min) in [(SMALL, 60), (MEDIUM, 250), (LARGE, 1_000)] {
        // The first backlog opens the window. The model takes no time to read the log.
        let setup = node(objects_max, 1);
        let [_, counts] = [(); 2].map(|()| upload_backlog(&setup, 1, 4 * objects_max, FAST_MB_PER_S));
        assert!(mb_per_s_min < counts.mb_per_s, "{counts:?}");
        assert_eq!(counts.writes_max, objects_max);
    }
}

#[test]
fn small_node_has_at_most_four_objects_in_flight() {
    let counts = upload_backlog(&node(SMALL, 6), 6, 8, FAST_MB_PER_S);
    assert!(counts.writes_max == SMALL && counts.bytes_max <= SMALL * STORED_BYTES, "{counts:?}");
}

#[test]
fn slow_network_gets_only_the_writes_that_meet_their_deadline() {
    for (partition_count, object_count, mb_per_s, writes_max) in [(40, 1, 12, 2 * SMALL), (1, 3, 1, 1)] {
        let counts = upload_backlog(&node(LARGE, partition_count), partition_count, object_count, mb_per_s);
        assert!(counts.timeout_count == 0 && counts.writes_max <= writes_max, "{counts:?}");
    }
}

#[test]
fn window_closes_while_nothing_is_written() {
    let setup = node(LARGE, 100);
    assert!(8 * SMALL < upload_backlog(&setup, 100, 1, FAST_MB_PER_S).writes_max);
    setup.pass(60_000);
    (0..100).for_each(|index| append_objects(&setup, index, 1));
    setup.pass(1_000);
    assert_eq!(take_puts(&setup).len() as u64, SMALL);
}

#[test]
fn uploads_allocate_one_buffer_per_write_in_flight_and_free_them_when_idle() {
    for objects_max in [SMALL, MEDIUM] {
        let setup = node(objects_max, 100);
        upload_backlog(&setup, 100, 1, FAST_MB_PER_S);
        setup.pass(6_000);
        assert_eq!(setup.fixture.broker.remote.buffer_counts(), (objects_max, 0));
    }
}

/// A partition with six committed objects, and the writes of its next four.
fn overlapping() -> (Setup, [HeldPut; 4]) {
    let setup = node(SMALL, 1);
    append_objects(&setup, 0, 6);
    setup.pass(500);
    take_puts(&setup);
    append_objects(&setup, 0, 4);
    setup.pass(500);
    let puts = take_puts(&setup).try_into().unwrap_or_else(|puts: Vec<_>| panic!("{} writes", puts.len()));
    (setup, puts)
}

/// Checks that the bucket alone has all records in order, and that the cleanup leaves no other data object.
fn assert_complete_and_clean(setup: &Setup, end_offset: i64) {
    *setup.bucket.held_puts.lock() = None;
    setup.pass(EVICTION_MS);
    let (store, key) =
        (setup.fixture.broker.remote.store().unwrap(), setup.fixture.partition(TOPIC, 0).key());
    let audit = Audit::run(store, key, &setup.head()).now_or_never().unwrap().unwrap();
    assert_eq!((audit.found.len(), audit.lost.len()), (setup.keys(".data").len(), 0));
    lose_from(setup, 0);
    setup.pass(5_000);
    assert_eq!(setup.consume(0), (0..end_offset).collect::<Vec<_>>());
}

#[test]
fn writes_that_complete_in_reverse_order_are_committed_together_and_in_order() {
    let (setup, puts) = overlapping();
    for put in puts.into_iter().rev() {
        assert!(take_puts(&setup).is_empty(), "the manifest waits for all objects");
        (put.done)(Ok(()));
        setup.pass(500);
    }
    let manifest = take_puts(&setup).pop().unwrap();
    assert_eq!(setup.head().end_offset(), 6);
    (manifest.done)(Ok(()));
    setup.pass(500);
    assert_eq!(setup.head().end_offset(), 10);
    assert_complete_and_clean(&setup, 10);
}

/// Fails a write, and both of its retries.
fn fail_permanently(setup: &Setup, put: HeldPut) {
    fail(setup, put);
    for _ in 0..2 {
        setup.pass(1_000);
        fail(setup, take_puts(setup).pop().unwrap());
    }
}

#[test]
fn failure_of_an_earlier_object_commits_no_later_one_and_leaks_none() {
    let (setup, [first, second, third, fourth]) = overlapping();
    (second.done)(Ok(()));
    (fourth.done)(Ok(()));
    fail_permanently(&setup, first);
    setup.pass(20_000);
    assert!(take_puts(&setup).is_empty(), "the next attempt waits for the memory of the last write");
    (third.done)(Ok(()));
    setup.pass(100);
    assert!(take_puts(&setup).is_empty(), "no manifest is written");
    assert_eq!((setup.head().end_offset(), setup.keys(".data").len()), (6, 9));
    assert_complete_and_clean(&setup, 10);
}

#[test]
fn deposed_leader_commits_none_of_its_writes_in_flight_and_leaks_none() {
    let (setup, puts) = overlapping();
    setup.set_leader(false);
    setup.set_leader(true);
    for put in puts {
        (put.done)(Ok(()));
    }
    setup.pass(100);
    assert!(take_puts(&setup).is_empty(), "no manifest is written");
    assert_eq!((setup.head().end_offset(), setup.keys(".data").len()), (6, 10));
    assert_complete_and_clean(&setup, 10);
}

#[test]
fn partition_with_overlapping_writes_yields_their_memory_to_another() {
    let (setup, [_first, second, _third, _fourth]) = overlapping();
    append_objects(&setup, 0, 4);
    setup.fixture.create_topic("other", 1, &[]);
    setup.fixture.append("other", 0, &[setup.now_ms()], BatchOptions::default());
    setup.pass(20_000);
    assert!(take_puts(&setup).is_empty());
    (second.done)(Ok(()));
    setup.pass(100);
    let other = chronik_remote::keys::partition_prefix(setup.fixture.partition("other", 0).key());
    assert!(take_puts(&setup).pop().unwrap().key.starts_with(&other));
}

#[test]
fn lost_manifest_is_rebuilt_beside_the_later_object_of_a_failed_attempt() {
    let setup = Setup::new(&[("remote.storage.enable", "true")]);
    append_objects(&setup, 0, 3);
    setup.pass(500);
    take_puts(&setup);
    // Objects of five batches. After the failure they have two, so that only their last offset is a common boundary.
    append(&setup, 0, 10, 1_530);
    setup.pass(500);
    let Ok([first, second]) = <[_; 2]>::try_from(take_puts(&setup)) else { panic!("no overlap") };
    (second.done)(Ok(()));
    fail_permanently(&setup, first);
    *setup.bucket.held_puts.lock() = None;
    set_config(&setup, "local.retention.ms", "1");
    setup.pass(EVICTION_MS);
    assert_eq!((setup.local_offsets(), setup.keys(".data").len()), (13..13, 3 + 1 + 5));
    let setup = setup.restart_with(|_| ());
    let manifest = setup.keys(".manifest").pop().unwrap();
    setup.bucket.inner.objects().remove(&manifest);
    setup.pass(EVICTION_MS);
    assert_eq!(setup.stats().first_damage, None);
    assert_eq!(setup.consume(0), (0..13).collect::<Vec<_>>());
}

//! Objects that disappear from the bucket, or change in it.

use std::path::Path;

use bytes::Bytes;
use chronik_metadata::{EpochStart, RemoteHead};
use chronik_protocol::records::BatchOptions;
use chronik_remote::audit::Audit;
use chronik_types::ErrorCode;
use futures_util::FutureExt as _;

use super::adoption::lose_from;
use super::retention::{delete_records, set_config};
use super::uploads::{COMPACTED, put};
use super::{EVICTION_MS, Setup, TIERED, TOPIC, code};
use crate::node::Task;
use crate::tests::LOG_DIR;
use crate::tests::gaps::{remove_segment, use_small_segments};

/// Long enough for a routine check and for the retries of an adoption.
const REPAIR_MS: u64 = 120_000;

/// Deletes the object at a position among those with an extension.
fn lose(setup: &Setup, extension: &str, position: usize) -> (String, Bytes) {
    let key = setup.keys(extension).remove(position);
    setup.bucket.inner.objects().remove_entry(&key).unwrap()
}

fn lost_count(setup: &Setup) -> usize {
    let (store, key) =
        (setup.fixture.broker.remote.store().unwrap(), setup.fixture.partition(TOPIC, 0).key());
    Audit::run(store, key, &setup.head()).now_or_never().unwrap().unwrap().lost.len()
}

/// Five objects, and a process that has not cached them.
fn uploaded(configs: &[(&str, &str)]) -> Setup {
    let setup = Setup::new(configs);
    setup.upload(5);
    setup.restart_with(|_| ())
}

/// An empty leader that waits for the object at a position, and that object.
fn stalled(position: usize) -> (Setup, (String, Bytes)) {
    let setup = uploaded(&[]);
    let object = lose(&setup, ".data", position);
    lose_from(&setup, 0);
    setup.pass(REPAIR_MS);
    assert_eq!((setup.stats().adopting_count, setup.stats().damaged_count), (1, 1));
    (setup, object)
}

#[test]
fn leader_repairs_objects_again_once_its_log_has_no_gap_any_more() {
    let setup = Setup::new(&[]);
    use_small_segments(&setup.fixture.partition(TOPIC, 0));
    setup.upload(5);
    let setup = setup.restart_with(|_| ());
    remove_segment(&setup.fixture.disk, TOPIC, 0);
    for task in [Task::Scrub, Task::Scrub, Task::Controller] {
        setup.fixture.run(task);
    }
    assert!(setup.fixture.partition(TOPIC, 0).log().hole().is_some());
    lose(&setup, ".data", 4);
    delete_records(&setup, 4);
    setup.pass(REPAIR_MS);
    assert_eq!(lost_count(&setup), 0);
}

#[test]
fn only_the_lost_object_of_an_idle_backup_is_uploaded_again() {
    for position in [0, 2, 4] {
        let setup = uploaded(&[]);
        let before = setup.head().contents.clone().unwrap();
        lose(&setup, ".data", position);
        setup.pass(REPAIR_MS);
        let after = setup.head().contents.clone().unwrap();
        assert_eq!((lost_count(&setup), setup.keys(".data").len()), (0, 5));
        assert_eq!((after.size, after.epochs), (before.size, before.epochs));
        lose_from(&setup, 0);
        setup.pass(5_000);
        assert_eq!(setup.consume(0), (0..10).collect::<Vec<_>>());
    }
}

#[test]
fn a_repair_does_not_drop_the_records_behind_a_corrupt_header() {
    let setup = uploaded(&[]);
    let (key, bytes) = lose(&setup, ".data", 0);
    let segment = Path::new(LOG_DIR).join(format!("{TOPIC}-0/{:020}.log", 0));
    setup.fixture.disk.corrupt(&segment, 6, 1).unwrap();
    setup.pass(REPAIR_MS);
    setup.fixture.disk.corrupt(&segment, 6, 1).unwrap();
    setup.bucket.inner.objects().insert(key, bytes);
    lose_from(&setup, 0);
    setup.pass(REPAIR_MS);
    assert_eq!(setup.consume(0), (0..10).collect::<Vec<_>>());
}

#[test]
fn adopting_tiered_leader_keeps_its_records_while_their_object_is_lost() {
    let setup = uploaded(&[("remote.storage.enable", "true")]);
    let (key, bytes) = lose(&setup, ".data", 0);
    lose_from(&setup, 4);
    setup.pass(1_000);
    assert_eq!((setup.local_offsets(), setup.stats().damaged_count), (0..4, 1));
    setup.bucket.inner.objects().insert(key, bytes);
    setup.pass(REPAIR_MS);
    assert_eq!(setup.consume(0), (0..10).collect::<Vec<_>>());
}

#[test]
fn compacted_backup_with_a_lost_object_is_replaced_as_a_whole() {
    let setup = Setup::new(&[("cleanup.policy", "compact")]);
    for key in ["a", "b"] {
        put(&setup, key, Some(b"value"));
        setup.pass(20_000);
    }
    lose(&setup, ".data", 1);
    setup.pass(REPAIR_MS);
    lose(&setup, ".data", 0);
    assert_eq!((lost_count(&setup), setup.head().end_offset()), (0, 2));
}

#[test]
fn records_are_evicted_only_after_their_deleted_or_overwritten_object_is_replaced() {
    for is_overwritten in [false, true] {
        let setup = uploaded(&[("remote.storage.enable", "true")]);
        let (key, bytes) = lose(&setup, ".data", 2);
        if is_overwritten {
            setup.bucket.inner.objects().insert(key, vec![7; bytes.len()].into());
        }
        set_config(&setup, "local.retention.ms", "1");
        setup.pass(10_000);
        assert_eq!((setup.local_offsets(), setup.consume(0)), (10..10, (0..10).collect()));
    }
}

#[test]
fn lost_manifests_of_evicted_records_are_rebuilt_from_the_objects_since_the_last_intact_one() {
    for lost in [1, 2, 5] {
        let setup = uploaded(&TIERED);
        assert_eq!(setup.local_offsets(), 10..10);
        (0..lost).for_each(|_| drop(lose(&setup, ".manifest", 5 - lost)));
        setup.pass(REPAIR_MS);
        // The object of the intact manifest's own commit is copied too. Its attempt may have failed.
        let copy_count = 5.min(lost + 1);
        assert_eq!((setup.consume(0), setup.keys(".data").len()), ((0..10).collect(), 5 + copy_count));
    }
}

#[test]
fn flush_repeats_a_salvage_that_has_found_a_corrupt_object() {
    let setup = uploaded(&TIERED);
    lose(&setup, ".manifest", 4);
    let (key, bytes) = lose(&setup, ".data", 4);
    setup.bucket.inner.objects().insert(key.clone(), vec![7; bytes.len()].into());
    setup.pass(REPAIR_MS);
    assert_eq!(setup.stats().damaged_count, 1);
    setup.bucket.inner.objects().insert(key, bytes);
    setup.fixture.broker.remote.request_all_audits();
    setup.pass(5_000);
    assert_eq!(setup.stats().damaged_count, 0);
    assert_eq!(setup.consume(0), (0..10).collect::<Vec<_>>());
}

#[test]
fn manifest_of_a_repair_is_rebuilt_too() {
    let setup = uploaded(&[]);
    lose(&setup, ".data", 1);
    setup.pass(REPAIR_MS);
    lose(&setup, ".manifest", 5);
    let setup = setup.restart_with(|_| ());
    lose_from(&setup, 0);
    setup.pass(15_000);
    assert_eq!(setup.consume(0), (0..10).collect::<Vec<_>>());
}

#[test]
fn lost_page_of_evicted_records_is_rebuilt() {
    let setup = Setup::new(&[&TIERED[..], &[("segment.ms", "1")]].concat());
    for timestamp in 1..=260 {
        setup.fixture.append(TOPIC, 0, &[10_001 * timestamp], BatchOptions::default());
    }
    setup.pass(EVICTION_MS);
    assert_eq!(setup.local_offsets(), 260..260);
    lose(&setup, ".page", 0);
    setup.pass(EVICTION_MS);
    assert_eq!(setup.consume(0), (0..260).collect::<Vec<_>>());
}

#[test]
fn lost_evicted_records_are_reported_and_stop_eviction_until_their_object_returns() {
    let setup = uploaded(&TIERED);
    let (key, bytes) = lose(&setup, ".data", 2);
    setup.pass(REPAIR_MS);
    let message = setup.stats().first_damage.unwrap();
    assert!(message.starts_with("a-0 lacks offsets 4 to 5") && message.contains(&key), "{message}");
    let setup = setup.restart_with(|_| ());
    setup.upload(1);
    assert_eq!((setup.local_offsets(), setup.head().end_offset()), (10..12, 12));
    setup.bucket.inner.objects().insert(key, bytes);
    setup.pass(REPAIR_MS);
    assert_eq!((setup.stats().damaged_count, setup.local_offsets()), (0, 12..12));
    assert_eq!(setup.consume(0), (0..12).collect::<Vec<_>>());
}

#[test]
fn waiting_leader_continues_when_the_object_is_put_back() {
    let (setup, (key, bytes)) = stalled(2);
    assert_eq!(code(setup.fetch(0).error_code), ErrorCode::NotLeaderOrFollower);
    setup.bucket.inner.objects().insert(key, bytes);
    setup.pass(REPAIR_MS);
    assert_eq!((setup.consume(0), setup.stats().damaged_count), ((0..10).collect(), 0));
}

#[test]
fn waiting_leader_can_be_trimmed_past_the_object() {
    let (setup, _) = stalled(2);
    assert_eq!([setup.list_offset(-2), setup.list_offset(-1)], [Ok((0, -1)), Ok((10, -1))]);
    assert_eq!(delete_records(&setup, 6), 6);
    setup.pass(15_000);
    assert_eq!((setup.consume(6), setup.stats().damaged_count), (vec![6, 7, 8, 9], 0));
}

#[test]
fn skipping_gives_up_only_the_lost_records_and_reuses_no_offset() {
    for (position, inside) in [(0, 1), (2, 5), (4, 9)] {
        let (setup, _) = stalled(position);
        set_config(&setup, "remote.lost.objects.skip", "true");
        setup.pass(15_000);
        setup.append(1);
        // One empty batch has both offsets.
        assert_eq!(setup.consume(0), (0..11).filter(|offset| *offset != inside).collect::<Vec<_>>());
        assert_eq!((setup.stats().damaged_count, lost_count(&setup)), (0, 0));
    }
}

#[test]
fn empty_leader_rebuilds_a_lost_manifest() {
    let setup = uploaded(&[]);
    lose(&setup, ".manifest", 4);
    lose_from(&setup, 0);
    setup.pass(15_000);
    assert_eq!(setup.consume(0), (0..10).collect::<Vec<_>>());
}

#[test]
fn empty_leader_tells_compacted_offsets_from_lost_ones_when_it_rebuilds_a_manifest() {
    for is_object_lost in [false, true] {
        let setup = Setup::new(&COMPACTED);
        for _ in 0..40 {
            put(&setup, "key", Some(b"value"));
        }
        setup.fixture.clean_logs();
        setup.pass(20_000);
        put(&setup, "other", Some(b"value"));
        setup.pass(20_000);
        let (setup, last) = (setup.restart_with(|_| ()), |setup: &Setup, kind| setup.keys(kind).len() - 1);
        let offsets = setup.consume(0);
        assert!(offsets.len() < 5, "{offsets:?}");
        lose(&setup, ".manifest", last(&setup, ".manifest"));
        if is_object_lost {
            lose(&setup, ".data", last(&setup, ".data"));
        }
        lose_from(&setup, 0);
        setup.pass(REPAIR_MS);
        assert_eq!(setup.stats().damaged_count, usize::from(is_object_lost));
        assert!(is_object_lost || setup.consume(0) == offsets);
    }
}

#[test]
fn salvage_ignores_objects_of_another_leader_epoch() {
    let setup = uploaded(&[]);
    lose(&setup, ".manifest", 4);
    let (store, key) =
        (setup.fixture.broker.remote.store().unwrap(), setup.fixture.partition(TOPIC, 0).key());
    // By this head, a deposed leader has written the last two objects, and the manifest that lists the first of them.
    let mut head = RemoteHead::clone(&setup.head());
    head.contents.as_mut().unwrap().epochs.push(EpochStart { epoch: 9, start_offset: 6 });
    let mut audit = Audit::run(store, key, &head).now_or_never().unwrap().unwrap();
    let manifest = audit.lost[0].clone();
    let salvaged = audit.salvage(store, (key, &head), manifest, false, 0).now_or_never().unwrap().unwrap();
    assert_eq!((audit.found.len(), salvaged.len(), audit.lost[0].offsets.clone()), (3, 0, 6..10));
}

//! When records are uploaded and evicted.

use chronik_disk::Crash;
use chronik_log::AppendOrigin;
use chronik_metadata::{ConfigResource, FORMAT_VERSION_MAX, RaiseLeaderEpoch, SetConfig};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_remote::Manifest;
use chronik_types::{ProducerEpoch, ProducerId, TimestampMs};

use super::{EVICTION_MS, Setup, TIERED, TOPIC, UPLOAD_INTERVAL_MS};
use crate::clock::Clock as _;
use crate::tests::leadership::{self, apply, create_shared, produce, replica_fetch};
use crate::tests::manual_pool::ManualPool;

#[test]
fn slow_read_of_one_log_delays_no_other_upload_and_a_deposed_leader_discards_it() {
    let (setup, pool) = (Setup::new(&[]), ManualPool::default());
    setup.fixture.threads.divert_pool_jobs(pool.submitter());
    let run_jobs = || {
        for _ in 0..4 {
            setup.pass(UPLOAD_INTERVAL_MS);
            pool.run_all();
        }
    };
    setup.append(3);
    setup.pass(2 * UPLOAD_INTERVAL_MS);
    let slow_read = pool.take().pop().unwrap();
    setup.fixture.create_topic("other", 1, &[]);
    setup.fixture.append("other", 0, &[setup.now_ms()], BatchOptions::default());
    run_jobs();
    let other = setup.fixture.partition("other", 0).key();
    assert_eq!(setup.fixture.image().remote_head(other).unwrap().end_offset(), 1);
    setup.set_leader(false);
    slow_read();
    run_jobs();
    assert_eq!(setup.head().end_offset(), 0);
    setup.set_leader(true);
    run_jobs();
    assert_eq!(setup.head().end_offset(), 3);
}

#[test]
fn few_records_wait_for_the_upload_interval() {
    let setup = Setup::new(&[]);
    setup.append(3);
    setup.pass(UPLOAD_INTERVAL_MS - 1_000);
    assert_eq!(setup.head().end_offset(), 0);
    assert!(0 < setup.fixture.broker.remote.stats().unwrap().upload_lag_bytes);
    setup.pass(2_000);
    assert_eq!(setup.head().end_offset(), 3);
    assert_eq!(setup.fixture.broker.remote.stats().unwrap().upload_lag_bytes, 0);
}

#[test]
fn whole_objects_are_uploaded_at_once_and_the_rest_waits() {
    let setup = Setup::new(&[]);
    setup.append(250);
    setup.pass(1_000);
    assert!((200..250).contains(&setup.head().end_offset()), "{:?}", setup.head());
}

#[test]
fn backed_up_topic_is_never_evicted() {
    let setup = Setup::new(&[("local.retention.ms", "1000")]);
    setup.append(3);
    setup.pass(EVICTION_MS);
    assert_eq!((setup.head().checkpointed_end_offset, setup.local_offsets()), (3, 0..3));
    assert_eq!(setup.list_offset(-5), Ok((-1, -1)));
}

#[test]
fn topic_without_a_backup_is_not_uploaded() {
    let setup = Setup::new(&[("remote.backup.enable", "false")]);
    setup.append(3);
    setup.pass(2 * UPLOAD_INTERVAL_MS);
    assert!(setup.bucket.inner.objects().keys().all(|key| !key.starts_with("data/")));
}

#[test]
fn nothing_is_evicted_until_the_bucket_returns() {
    let setup = Setup::new(&TIERED);
    setup.set_down(true);
    setup.append(3);
    setup.pass(EVICTION_MS);
    assert_eq!(setup.local_offsets(), 0..3);
    assert!(setup.fixture.broker.remote.stats().unwrap().upload_overdue_ms > EVICTION_MS / 2);
    setup.set_down(false);
    setup.pass(EVICTION_MS);
    assert_eq!((setup.local_offsets(), setup.consume(0)), (3..3, vec![0, 1, 2]));
}

#[test]
fn open_transaction_holds_back_the_upload() {
    let setup = Setup::new(&[]);
    setup.append(2);
    let options = BatchOptions {
        producer_id: ProducerId(1),
        producer_epoch: ProducerEpoch(0),
        is_transactional: true,
        ..BatchOptions::default()
    };
    setup.fixture.append(TOPIC, 0, &[setup.now_ms()], options);
    setup.append(2);
    setup.pass(3 * UPLOAD_INTERVAL_MS);
    assert_eq!(setup.head().end_offset(), 2);
}

#[test]
fn copy_lag_postpones_the_upload() {
    let setup = Setup::new(&[("remote.storage.enable", "true"), ("remote.copy.lag.ms", "60000")]);
    setup.append(3);
    setup.pass(50_000);
    assert_eq!(setup.head().end_offset(), 0);
    setup.pass(20_000);
    assert_eq!(setup.head().end_offset(), 3);
}

#[test]
fn copy_lag_does_not_wait_for_a_clock_that_was_set_back() {
    let setup = Setup::new(&[("remote.storage.enable", "true"), ("remote.copy.lag.ms", "1000")]);
    let mut ahead = setup.fixture.clock.now();
    ahead.wall = TimestampMs(ahead.wall.get() + 3_600_000);
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(ahead.wall, None, Some(b"value"), &[]).unwrap();
    let (partition, batch) = (setup.fixture.partition(TOPIC, 0), builder.finish().unwrap());
    partition.append(ahead, batch, AppendOrigin::Client, Box::new(|_, it| assert!(it.is_ok())));
    setup.pass(5_000);
    assert_eq!(setup.head().end_offset(), 1);
}

#[test]
fn manifest_with_pages_serves_every_record() {
    let setup = Setup::new(&[&TIERED[..], &[("segment.ms", "1")]].concat());
    for timestamp in 1..=300 {
        setup.fixture.append(TOPIC, 0, &[10_001 * timestamp], BatchOptions::default());
    }
    setup.pass(EVICTION_MS);
    assert!(setup.bucket.inner.objects().keys().any(|key| key.contains(".page")));
    assert_eq!((setup.local_offsets(), setup.consume(0)), (300..300, (0..300).collect()));
    assert_eq!(setup.list_offset(995_000), Ok((99, 0)));
}

#[test]
fn lost_manifest_is_replaced_while_the_log_has_all_records() {
    let setup = Setup::new(&[]);
    setup.append(3);
    setup.pass(2 * UPLOAD_INTERVAL_MS);
    setup.bucket.inner.objects().retain(|key, _| !key.starts_with("data/"));
    let setup = Setup { fixture: setup.fixture.crash(Crash::Process).start(), bucket: setup.bucket };
    setup.append(2);
    setup.pass(60_000);
    let size_bytes = setup.fixture.partition(TOPIC, 0).log().size_bytes();
    assert_eq!(
        setup.head().contents.as_ref().map(|it| (it.end_offset, it.size.bytes)),
        Some((5, size_bytes))
    );
}

pub(super) fn put(setup: &Setup, key: &str, value: Option<&[u8]>) {
    setup.fixture.advance(10);
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(TimestampMs(setup.now_ms()), Some(key.as_bytes()), value, &[]).unwrap();
    let (partition, now) = (setup.fixture.partition(TOPIC, 0), setup.fixture.clock.now());
    partition.append(
        now,
        builder.finish().unwrap(),
        AppendOrigin::Client,
        Box::new(|_, it| assert!(it.is_ok())),
    );
}

pub(super) const COMPACTED: [(&str, &str); 4] = [
    ("cleanup.policy", "compact"),
    ("segment.ms", "1"),
    ("delete.retention.ms", "1"),
    ("min.cleanable.dirty.ratio", "0"),
];

#[test]
fn tombstone_stays_until_it_is_uploaded() {
    let setup = Setup::new(&COMPACTED);
    put(&setup, "deleted", Some(b"value"));
    setup.pass(2 * UPLOAD_INTERVAL_MS);
    setup.set_down(true);
    put(&setup, "deleted", None);
    let clean = || {
        for _ in 0..4 {
            put(&setup, "other", Some(b"value"));
            setup.pass(5_000);
            setup.fixture.clean_logs();
        }
    };
    clean();
    assert_eq!(setup.consume(0).first(), Some(&1), "the value is compacted away, but not its tombstone");
    setup.set_down(false);
    clean();
    clean();
    assert!(Some(&1) < setup.consume(0).first());
}

/// If the first commit was late, nothing has kept the tombstones that follow it.
#[test]
fn second_upload_replaces_the_first_if_tombstones_may_have_expired_since() {
    for (retention_ms, is_replaced) in [("1", true), ("86400000", false)] {
        let [policy, segment, _, ratio] = COMPACTED;
        let setup = Setup::new(&[policy, segment, ("delete.retention.ms", retention_ms), ratio]);
        put(&setup, "first", Some(b"value"));
        setup.pass(2 * UPLOAD_INTERVAL_MS);
        let full_upload_ms = || setup.head().contents.as_ref().unwrap().full_upload_ms;
        let first = full_upload_ms();
        setup.set_down(true);
        for key in ["second", "third"] {
            put(&setup, key, Some(b"value"));
            setup.pass(1_000);
        }
        setup.set_down(false);
        setup.pass(20_000);
        assert_eq!((setup.head().end_offset(), first < full_upload_ms()), (3, is_replaced));
    }
}

#[test]
fn backup_of_a_compacted_log_is_replaced_when_it_has_doubled() {
    let setup = Setup::new(&COMPACTED);
    for _ in 0..40 {
        put(&setup, "key", Some(b"value"));
    }
    setup.pass(2 * UPLOAD_INTERVAL_MS);
    let size_bytes = || setup.head().contents.as_ref().unwrap().size.bytes;
    let before = size_bytes();
    setup.fixture.clean_logs();
    setup.pass(5_000);
    assert!(size_bytes() < before / 10, "{} of {before}", size_bytes());
    assert_eq!(setup.head().end_offset(), 40);
}

#[test]
fn backup_of_a_compacted_log_is_replaced_when_it_has_many_small_objects() {
    for (value_bytes, object_count) in [(10, 8), (3_000, 40)] {
        let setup = Setup::without_topic(FORMAT_VERSION_MAX, |config| config.remote.object_bytes = 1 << 20);
        setup.fixture.create_topic(TOPIC, 1, &COMPACTED);
        for key in 0..40 {
            put(&setup, &key.to_string(), Some(&vec![0; value_bytes]));
            setup.pass(2 * UPLOAD_INTERVAL_MS);
        }
        let key = setup.keys(".manifest").pop().unwrap();
        let manifest = Manifest::decode(&key, &setup.bucket.inner.objects()[&key]).unwrap();
        assert_eq!(manifest.object_count(), object_count);
        assert_eq!((manifest.objects[0].span.base_offset, setup.head().end_offset()), (0, 40));
    }
}

#[test]
fn compacted_log_is_uploaded_only_once_the_high_watermark_has_reached_the_leaders_epoch() {
    let setup = Setup::new(&[]);
    let (fixture, followers) = (&setup.fixture, [2, 3]);
    for node in followers {
        fixture.add_broker(node, false);
    }
    apply(fixture, create_shared(leadership::TOPIC));
    let _pending = [produce(fixture, 9), produce(fixture, 9)];
    let key = fixture.partition("shared", 0).key();
    let compact =
        SetConfig::new(&ConfigResource::Topic("shared".into()), "cleanup.policy", Some("compact".into()));
    apply(fixture, vec![compact.into(), RaiseLeaderEpoch { partition: key.into(), leader_epoch: 0 }.into()]);
    for (replicated, uploaded) in [(1, 0), (2, 2)] {
        for node in followers {
            replica_fetch(fixture, node, replicated, 0);
        }
        setup.pass(3_000);
        assert_eq!(fixture.partition("shared", 0).high_watermark().get(), replicated);
        assert_eq!(fixture.image().remote_head(key).map_or(0, |head| head.end_offset()), uploaded);
    }
}

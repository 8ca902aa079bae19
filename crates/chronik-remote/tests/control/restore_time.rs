//! Restores that name a time.

use chronik_metadata::DeleteTopic;
use chronik_remote::cleanup::Cleanup;
use chronik_remote::restore::{Source, SourceError, format_time, parse_time};
use chronik_types::{MonotonicMs, TopicId};

use crate::cluster::{Cluster, partition, run};
use crate::restore::restore_at;

const HOUR_MS: i64 = 3_600_000;

fn chosen_ms(cluster: &Cluster, time_ms: i64) -> Result<i64, SourceError> {
    let source = run(Source::choose_at(&cluster.store(), Some(time_ms)))?;
    cluster.bucket.referenced_by(&source.newest.image);
    Ok(source.newest.info.taken_at_ms)
}

#[test]
fn time_needs_its_offset_and_keeps_its_milliseconds() {
    assert_eq!(parse_time("1970-01-01T02:00:01+02:00"), Ok(1_000));
    assert_eq!(parse_time(&format_time(1_234)), Ok(1_234));
    assert!(["1970-01-01T00:00:00", "1970-01-01", "1000", ""].iter().all(|text| parse_time(text).is_err()));
}

#[test]
fn newest_intact_checkpoint_at_or_before_the_time_is_chosen() {
    let mut old = Cluster::new();
    let [_, second, _] = [100; 3].map(|delay_ms| old.checkpoint(delay_ms));
    assert_eq!([100, 199, 200, 999].map(|time_ms| chosen_ms(&old, time_ms).unwrap()), [100, 100, 200, 300]);
    assert_eq!(chosen_ms(&old, 99), Err(SourceError::TooEarly { time_ms: 99, oldest_ms: 100 }));
    *old.bucket.failing.lock() = Some(format!("get {second}"));
    assert!(matches!(chosen_ms(&old, 200), Err(SourceError::Remote(_))));
    *old.bucket.failing.lock() = None;
    old.bucket.write(&second.key(), "damaged");
    let source = run(Source::choose_at(&old.store(), Some(200))).unwrap();
    assert_eq!((source.newest.info.taken_at_ms, source.skipped.len()), (100, 1));
}

#[test]
fn later_states_stay_restorable_for_a_retention_period_after_a_restore_to_a_wrong_time() {
    let mut old = Cluster::new();
    old.create_topic("orders", 1, 1);
    old.upload(partition(1, 0), 1);
    old.checkpoint(100);
    old.create_topic("payments", 2, 1);
    old.upload(partition(1, 0), 1);
    old.upload(partition(2, 0), 1);
    old.checkpoint(100);
    old.apply(vec![DeleteTopic::new(TopicId(2)).into()]);
    old.checkpoint(100);
    old.now_ms += 100 * HOUR_MS;
    let mut new = restore_at(&old, Some(100));
    let mut cleanup = Cleanup::new(new.store(), 24 * HOUR_MS.cast_unsigned());
    for hour in 0..50 {
        new.checkpoint(HOUR_MS);
        run(cleanup.pass(MonotonicMs(new.now_ms.cast_unsigned()), &new.image(), async { Some(new.image()) }))
            .unwrap();
        if hour < 24 {
            assert_eq!([200, 300].map(|time_ms| chosen_ms(&new, time_ms)), [Ok(200), Ok(300)], "hour {hour}");
        }
    }
    assert!(matches!(chosen_ms(&new, 200), Err(SourceError::TooEarly { .. })));
}

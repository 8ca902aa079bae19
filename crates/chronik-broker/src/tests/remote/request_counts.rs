//! A partition is uploaded at most once in an interval, unless its size demands more.

use chronik_protocol::records::BatchOptions;

use super::{Setup, TIERED, TOPIC, UPLOAD_INTERVAL_MS};

#[test]
fn partitions_that_get_records_while_they_wait_for_their_turn_are_uploaded_once_per_interval() {
    // More than are uploaded at once.
    const PARTITIONS: u16 = 80;
    let setup = Setup::new(&[]);
    setup.fixture.create_topic("many", PARTITIONS.into(), &[]);
    // Three intervals, and the time that the last uploads take. Each write takes half a second.
    for _ in 0..38 {
        for index in 0..PARTITIONS {
            setup.fixture.append("many", index.into(), &[setup.now_ms()], BatchOptions::default());
        }
        for _ in 0..2 {
            let held = setup.bucket.held_puts.lock().replace(Vec::new());
            held.into_iter().flatten().for_each(|put| (put.done)(Ok(())));
            setup.pass(500);
        }
    }
    assert_eq!([".data", ".manifest"].map(|kind| setup.keys(kind).len()), [3 * usize::from(PARTITIONS); 2]);
}

#[test]
fn old_timestamps_and_short_segments_cause_one_upload_per_interval() {
    for config in [
        ("retention.bytes", "-1"),
        ("segment.ms", "1"),
        ("local.retention.bytes", "0"),
        ("remote.copy.lag.ms", "500"),
    ] {
        let setup = Setup::new(&[&TIERED[..], &[config]].concat());
        for step in 0..3 * UPLOAD_INTERVAL_MS / 500 {
            setup.fixture.append(TOPIC, 0, &[10 * step.cast_signed()], BatchOptions::default());
            setup.pass(500);
        }
        assert_eq!([".data", ".manifest"].map(|kind| setup.keys(kind).len()), [3; 2], "{config:?}");
        setup.pass(2 * UPLOAD_INTERVAL_MS);
        assert_eq!(setup.local_offsets(), 60..60, "{config:?}");
    }
}

//! Total retention, `DeleteRecords`, and turning tiering off.

use chronik_metadata::{Command, CommitRemote, ConfigResource, SetConfig, SetLogStart};
use chronik_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use chronik_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse};
use chronik_types::ErrorCode;

use super::{EVICTION_MS, Setup, TIERED, TOPIC, UPLOAD_INTERVAL_MS, apply, code};

pub(super) fn set_config(setup: &Setup, name: &str, value: &str) {
    let command =
        SetConfig::new(&ConfigResource::Topic(TOPIC.into()), name.to_owned(), Some(value.to_owned()));
    apply(&setup.fixture, vec![command.into()]);
}

/// Four evicted objects of two records each, which were written ten seconds apart.
fn evicted() -> Setup {
    let setup = Setup::new(&TIERED);
    for _ in 0..4 {
        setup.append(2);
        setup.pass(10_000);
    }
    setup.pass(EVICTION_MS);
    assert_eq!(setup.local_offsets(), 8..8);
    setup
}

pub(super) fn delete_records(setup: &Setup, offset: i64) -> i64 {
    let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset }];
    let topics = vec![DeleteRecordsTopic { name: TOPIC.to_owned(), partitions }];
    let response: DeleteRecordsResponse =
        setup.fixture.call(2, &DeleteRecordsRequest { topics, timeout_ms: 1_000 });
    response.topics[0].partitions[0].low_watermark
}

#[test]
fn size_retention_counts_both_tiers_once() {
    let setup = evicted();
    let object_bytes = setup.head().contents.as_ref().unwrap().size.bytes / 4;
    setup.append(2);
    set_config(&setup, "retention.bytes", &(2 * object_bytes).to_string());
    setup.pass(10_000);
    assert_eq!(setup.consume(setup.list_offset(-2).unwrap().0), [6, 7, 8, 9]);
    assert_eq!(setup.head().contents.as_ref().unwrap().size.bytes, 2 * object_bytes);
}

#[test]
fn time_retention_removes_objects_in_order() {
    let setup = evicted();
    set_config(&setup, "retention.ms", &(EVICTION_MS + 29_000).to_string());
    setup.pass(3_000);
    assert_eq!(setup.list_offset(-2), Ok((4, 0)));
    assert_eq!(code(setup.fetch(3).error_code), ErrorCode::OffsetOutOfRange);
}

#[test]
fn retention_frees_the_disk_during_an_outage() {
    let setup = evicted();
    setup.set_down(true);
    setup.append(2);
    set_config(&setup, "retention.ms", "5000");
    setup.pass(10_000);
    assert_eq!((setup.local_offsets(), setup.head().start_offset), (10..10, 10));
    assert_eq!(setup.fixture.partition(TOPIC, 0).log().size_bytes(), 0);
}

#[test]
fn delete_records_within_the_evicted_records_needs_no_bucket() {
    let setup = evicted();
    setup.set_down(true);
    assert_eq!((delete_records(&setup, 3), delete_records(&setup, 1)), (3, 3));
    assert_eq!(code(setup.fetch(2).error_code), ErrorCode::OffsetOutOfRange);
    setup.set_down(false);
    setup.pass(10_000);
    assert_eq!(setup.consume(3), [3, 4, 5, 6, 7]);
}

#[test]
fn records_deleted_before_tiering_stay_deleted() {
    let setup = Setup::new(&[]);
    setup.append(4);
    setup.pass(2 * UPLOAD_INTERVAL_MS);
    assert_eq!(delete_records(&setup, 2), 2);
    set_config(&setup, "remote.storage.enable", "true");
    assert_eq!(setup.list_offset(-2), Ok((2, 0)));
    setup.pass(1_000);
    assert_eq!((setup.head().is_tiered, setup.list_offset(-2)), (true, Ok((2, 0))));
}

/// The leader has evicted them just as an earlier period of tiering ended, and no other replica knew.
#[test]
fn records_that_neither_the_leader_nor_an_object_has_are_out_of_range() {
    // Without fresh evidence, the metadata may have been rolled back to before their upload.
    for (down_ms, start_offset) in [(1_000, 2), (60_000, 0)] {
        let setup = Setup::new(&TIERED);
        setup.pass(1_000);
        setup.set_down(true);
        setup.append(4);
        setup.pass(down_ms);
        assert!(setup.head().is_tiered && setup.head().contents.is_none());
        setup.fixture.partition(TOPIC, 0).log().delete_records(chronik_types::Offset(2)).unwrap();
        setup.pass(20_000);
        assert_eq!(setup.head().start_offset, start_offset, "{down_ms}");
        setup.set_down(false);
        setup.pass(60_000);
        assert_eq!((setup.head().start_offset, setup.head().end_offset()), (2, 4));
        assert_eq!(code(setup.fetch(1).error_code), ErrorCode::OffsetOutOfRange);
    }
}

/// The leader has proposed each while tiering was off, and it is committed after tiering is on again.
#[test]
fn delayed_end_of_tiering_deletes_no_evicted_record() {
    for abandons in [false, true] {
        let setup = evicted();
        let (leader, head) = (setup.fixture.partition(TOPIC, 0), setup.head());
        let (partition, leader_epoch) = (leader.key().into(), leader.leader_epoch().get());
        let command: Command = if abandons {
            let (generation, version) = (head.generation, head.version + 1);
            CommitRemote { partition, leader_epoch, generation, version, start_offset: 0, contents: None }
                .into()
        } else {
            SetLogStart { partition, leader_epoch, is_tiered: false, ..SetLogStart::default() }.into()
        };
        apply(&setup.fixture, vec![command]);
        setup.pass(10_000);
        assert_eq!((setup.head().start_offset, setup.head().end_offset()), (0, 8), "abandons: {abandons}");
        assert_eq!(setup.consume(0), (0..8).collect::<Vec<_>>());
    }
}

#[test]
fn turning_tiering_off_moves_the_start_to_the_local_start() {
    let setup = evicted();
    setup.append(2);
    set_config(&setup, "remote.storage.enable", "false");
    assert_eq!(setup.list_offset(-2), Ok((8, 0)));
    setup.pass(EVICTION_MS);
    assert_eq!((setup.head().start_offset, setup.local_offsets()), (8, 8..10));
}

#[test]
fn turning_tiering_off_deletes_the_evicted_records_even_if_it_is_on_again_before_the_leader_acts() {
    let setup = evicted();
    setup.append(2);
    let leader = setup.fixture.partition(TOPIC, 0);
    let (partition, leader_epoch) = (leader.key().into(), leader.leader_epoch().get());
    for value in ["false", "true"] {
        set_config(&setup, "remote.storage.enable", value);
        assert_eq!(setup.list_offset(-2), Ok((8, 0)), "{value}");
    }
    let delayed = SetLogStart { partition, leader_epoch, is_tiered: true, ..SetLogStart::default() };
    apply(&setup.fixture, vec![delayed.into()]);
    assert_eq!(code(setup.fetch(7).error_code), ErrorCode::OffsetOutOfRange);
    setup.pass(EVICTION_MS);
    assert_eq!((setup.head().start_offset, setup.local_offsets()), (8, 10..10));
    assert_eq!(setup.consume(8), [8, 9]);
}

//! Fetches and offset lookups across both tiers.

use chronik_disk::Crash;
use chronik_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use chronik_protocol::messages::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};
use chronik_protocol::records::BatchOptions;
use chronik_types::ErrorCode;

use super::{EVICTION_MS, Setup, TIERED, TOPIC, code};

/// Offsets 0 to 2 are evicted, and 3 and 4 are local.
fn in_both_tiers() -> Setup {
    let setup = Setup::new(&TIERED);
    for timestamp in [100, 900, 300] {
        setup.fixture.append(TOPIC, 0, &[timestamp], BatchOptions::default());
    }
    setup.pass(EVICTION_MS);
    for timestamp in [400, 500] {
        setup.fixture.append(TOPIC, 0, &[timestamp], BatchOptions::default());
    }
    assert_eq!(setup.local_offsets(), 3..5);
    setup
}

#[test]
fn consumer_reads_across_both_tiers_also_after_a_crash() {
    let setup = in_both_tiers();
    assert_eq!((setup.consume(0), setup.fetch(4).log_start_offset), (vec![0, 1, 2, 3, 4], 0));
    let setup = Setup { fixture: setup.fixture.crash(Crash::Process).start(), bucket: setup.bucket };
    assert_eq!(setup.list_offset(-2), Ok((0, 0)));
    assert_eq!(setup.consume(1), [1, 2, 3, 4]);
}

#[test]
fn special_offsets_tell_the_tiers_apart() {
    let setup = in_both_tiers();
    let offsets = [-1, -2, -4, -5, -6].map(|timestamp| setup.list_offset(timestamp).unwrap());
    assert_eq!(offsets, [(5, 0), (0, 0), (3, 0), (2, 0), (3, 0)]);
}

#[test]
fn lookups_by_time_search_both_tiers() {
    let setup = in_both_tiers();
    let offsets = [0, 101, 450, 901, -3].map(|timestamp| setup.list_offset(timestamp).unwrap().0);
    assert_eq!(offsets, [0, 1, 1, -1, 1]);
}

#[test]
fn failing_bucket_gives_a_retriable_error_and_leaves_local_records_readable() {
    let setup = in_both_tiers();
    setup.set_down(true);
    assert_eq!(code(setup.fetch(0).error_code), ErrorCode::KafkaStorageError);
    assert_eq!(setup.list_offset(0), Err(ErrorCode::KafkaStorageError));
    assert_eq!((setup.consume(3), setup.list_offset(901)), (vec![3, 4], Ok((-1, -1))));
    setup.set_down(false);
    setup.pass(10_000);
    assert_eq!(setup.consume(0).len(), 5);
}

#[test]
fn evicted_leader_epoch_keeps_its_end_offset() {
    let setup = Setup::new(&TIERED);
    setup.append(2);
    setup.set_leader(false);
    setup.set_leader(true);
    setup.append(2);
    let end_of_first_epoch = || {
        let partitions = vec![OffsetForLeaderPartition { leader_epoch: 1, ..Default::default() }];
        let topics = vec![OffsetForLeaderTopic { topic: TOPIC.to_owned(), partitions }];
        let request = OffsetForLeaderEpochRequest { topics, ..Default::default() };
        let mut response: OffsetForLeaderEpochResponse = setup.fixture.call(4, &request);
        let found = response.topics.remove(0).partitions.remove(0);
        (found.leader_epoch, found.end_offset)
    };
    assert_eq!(end_of_first_epoch(), (0, 2));
    setup.pass(EVICTION_MS);
    assert_eq!((setup.local_offsets(), end_of_first_epoch()), (4..4, (0, 2)));
}

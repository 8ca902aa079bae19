//! Fetches and offset lookups across both tiers.

use chronik_disk::Crash;
use chronik_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use chronik_protocol::messages::{
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, ShareFetchRequest,
};
use chronik_protocol::records::BatchOptions;
use chronik_share::StateRequest;
use chronik_types::ErrorCode;

use super::{EVICTION_MS, Setup, TIERED, TOPIC, code, take_response};
use crate::tests::shares::{REJECT, change_state, configure, delivered, fetch};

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
fn read_that_waits_for_memory_lets_stalled_clients_be_closed() {
    let setup = in_both_tiers().restart_with(|config| config.response_record_bytes_max = 0);
    setup.fetch(3);
    assert!(!setup.fixture.broker.lacks_response_memory(), "local records are sent from their files");
    for _ in 0..3 {
        setup.fetch(0);
        setup.pass(250);
    }
    assert!(setup.fixture.broker.lacks_response_memory());
    setup.pass(10_000);
    assert!(!setup.fixture.broker.lacks_response_memory());
}

#[test]
fn share_fetches_and_dead_letters_read_both_tiers() {
    let setup = in_both_tiers();
    let (fixture, topic_id) = (&setup.fixture, setup.fixture.image().topic(TOPIC).unwrap().id);
    fixture.create_topic("dlq.a", 1, &[("errors.deadletterqueue.group.enable", "true")]);
    configure(fixture, "errors.deadletterqueue.topic.name", "dlq.a");
    configure(fixture, "errors.deadletterqueue.copy.record.enable", "true");
    change_state(fixture, topic_id, StateRequest::Initialize { state_epoch: 1, start_offset: 0 });
    for (epoch, acquired) in [(0, (0, 2)), (1, (3, 4))] {
        let request =
            ShareFetchRequest { min_bytes: 0, max_wait_ms: 9_000, ..fetch(topic_id, "a", epoch, &[]) };
        let pending = fixture.send(2, &request);
        setup.await_reply(&pending);
        assert_eq!(delivered(&take_response(&pending, 2)).0, [acquired]);
    }
    delivered(&fixture.call(2, &fetch(topic_id, "a", 2, &[(0, 4, REJECT)])));
    setup.pass(2_000);
    let stats = fixture.broker.shares.stats();
    assert_eq!((stats.written_dead_letters, stats.truncated_dead_letters), (5, 0));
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

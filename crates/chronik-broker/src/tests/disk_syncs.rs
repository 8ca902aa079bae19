//! Network threads never wait for a disk sync, which can take seconds if another program writes heavily. This includes
//! the syncs before the first record of a partition, of a recreated topic and of a group.

use std::path::PathBuf;
use std::thread;

use chronik_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use chronik_protocol::messages::{
    DeleteRecordsRequest, DeleteRecordsResponse, DeleteTopicsRequest, DeleteTopicsResponse,
    OffsetCommitResponse, ProduceResponse,
};

use super::groups::{commit_request, find_coordinator};
use super::produce::{keyed, request};
use super::{Fixture, Pending, take_response};
use crate::node::Task;

/// A broker whose sync thread runs only when a test runs it.
fn with_held_syncs() -> Fixture {
    let fixture = Fixture::new();
    fixture.hold_syncs();
    fixture
}

/// Runs the queued syncs on another thread.
fn sync(fixture: &Fixture) {
    thread::scope(|scope| scope.spawn(|| fixture.run(Task::Sync)).join()).unwrap();
}

pub(super) fn produce(fixture: &Fixture, topic: &str, index: i32) -> Pending {
    let now = fixture.broker.cluster.clock.now().wall.get();
    fixture.send(8, &request(-1, &[(topic, index, &keyed(now))]))
}

pub(super) fn base_offset(pending: &Pending) -> i64 {
    let response: ProduceResponse = take_response(pending, 8);
    let found = &response.responses[0].partition_responses[0];
    assert_eq!(found.error_code, 0);
    found.base_offset
}

fn delete_records(fixture: &Fixture, topic: &str) -> Pending {
    let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: -1 }];
    let topics = vec![DeleteRecordsTopic { name: topic.to_owned(), partitions }];
    fixture.send(2, &DeleteRecordsRequest { topics, timeout_ms: 1_000 })
}

#[test]
fn network_threads_never_sync() {
    let fixture = with_held_syncs();
    fixture.create_topic("a", 2, &[("segment.bytes", "1048576")]);
    fixture.create_topic("t", 2, &[]);
    find_coordinator(&fixture);
    let nothing = Vec::<PathBuf>::new();
    fixture.disk.take_own_syncs();

    let first = produce(&fixture, "a", 0);
    let second = produce(&fixture, "a", 0);
    assert!(first.lock().is_none(), "the log's topic id is not durable yet");
    sync(&fixture);
    assert_eq!([base_offset(&first), base_offset(&second)], [0, 1]);
    // This partition keeps working while another one waits for its sync.
    let other = produce(&fixture, "a", 1);
    assert_eq!(base_offset(&produce(&fixture, "a", 0)), 2);
    assert!(other.lock().is_none());
    assert_eq!(fixture.disk.take_own_syncs(), nothing);
    sync(&fixture);
    assert_eq!(base_offset(&other), 0);

    // Segments roll, and records are deleted.
    let before = fixture.partition("a", 0).log().segment_count();
    for _ in 0..12_000 {
        base_offset(&produce(&fixture, "a", 0));
    }
    assert!(before < fixture.partition("a", 0).log().segment_count());
    let truncated: DeleteRecordsResponse = take_response(&delete_records(&fixture, "a"), 2);
    assert_eq!(truncated.topics[0].partitions[0].low_watermark, 12_003);
    let committed = fixture.send(8, &commit_request("t", "g", None, 7, ""));
    assert!(committed.lock().is_none(), "the commit is the first record of the group's partition");
    assert_eq!(fixture.disk.take_own_syncs(), nothing);
    sync(&fixture);
    let committed: OffsetCommitResponse = take_response(&committed, 8);
    assert_eq!(committed.topics[0].partitions[0].error_code, 0);

    // The topic is deleted and recreated.
    let names = vec!["a".to_owned()];
    let deleted: DeleteTopicsResponse =
        fixture.call(5, &DeleteTopicsRequest { topic_names: names, timeout_ms: 1_000, ..Default::default() });
    assert_eq!(deleted.responses[0].error_code, 0);
    fixture.create_topic("a", 1, &[]);
    let next = produce(&fixture, "a", 0);
    assert!(next.lock().is_none());
    assert_eq!(fixture.disk.take_own_syncs(), nothing);
    sync(&fixture);
    assert_eq!(base_offset(&next), 0);
}

/// If a process was killed before its first checkpoint, its log is synced before records are deleted from it.
#[test]
fn delete_records_after_a_crash_does_not_sync_on_the_network_thread() {
    let fixture = Fixture::new();
    fixture.create_topic("a", 1, &[]);
    base_offset(&produce(&fixture, "a", 0));
    let fixture = fixture.kill_and_restart(std::sync::Arc::new(crate::NoPeerClient));
    fixture.hold_syncs();
    fixture.partition("a", 0);
    fixture.disk.take_own_syncs();
    let truncated = delete_records(&fixture, "a");
    assert!(truncated.lock().is_none());
    assert_eq!(fixture.disk.take_own_syncs(), Vec::<PathBuf>::new());
    sync(&fixture);
    let truncated: DeleteRecordsResponse = take_response(&truncated, 2);
    assert_eq!(truncated.topics[0].partitions[0].low_watermark, 1);
}

//! Group requests that race with other events: topic deletion and recreation, added partitions and a slow disk.
#![expect(clippy::disallowed_methods, reason = "concurrent threads need real time")]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use chronik_controller::OFFSETS_TOPIC;
use chronik_metadata::{CommandBatch, Delta, MetadataImage, MetadataLog as _, SetPartitionLeader};
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, encode_request};
use chronik_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use chronik_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, DeleteTopicsRequest, DeleteTopicsResponse,
    HeartbeatRequest, JoinGroupResponse, Message, OffsetCommitResponse,
};
use chronik_types::{ErrorCode, LogIndex, NodeId, PartitionIndex};

use super::groups::{commit, commit_request, committed, coordinating, heartbeat, one_member};
use super::{Fixture, NODE, Pending, code, connection, take_response};
use crate::clock::Clock as _;

fn group_partition(group: &str) -> PartitionIndex {
    PartitionIndex(chronik_coordinator::partition_for(group, 50).unwrap())
}

fn set_leader(fixture: &Fixture, index: PartitionIndex, leader: Option<NodeId>) {
    let topic_id = fixture.image().topic(OFFSETS_TOPIC).unwrap().id;
    let batch = CommandBatch::new(vec![SetPartitionLeader::new(topic_id, index, leader).into()]);
    fixture.metadata.propose(batch, Box::new(|outcome| assert!(outcome.is_ok(), "{outcome:?}")));
}

fn delete_topic(fixture: &Fixture, name: &str) {
    let request =
        DeleteTopicsRequest { topic_names: vec![name.to_owned()], timeout_ms: 1_000, ..Default::default() };
    let response: DeleteTopicsResponse = fixture.call(5, &request);
    assert_eq!(response.responses[0].error_code, 0);
}

/// A client that runs on its own thread.
struct Client<'a> {
    fixture: &'a Fixture,
    connection: Arc<crate::connection::Connection>,
}

impl Client<'_> {
    /// Sends a request and waits up to 20 seconds for the response.
    fn call<Q: Message, R: Message>(&self, version: i16, request: &Q) -> R {
        let pending = Pending::default();
        let slot = Arc::clone(&pending);
        let responder = Box::new(move |reply| {
            let earlier = slot.lock().replace(reply);
            assert!(earlier.is_none(), "a request must get only one reply");
        });
        let frame = encode_request(77, Some("tests"), request, version).unwrap().slice(FRAME_LENGTH_BYTES..);
        let now = self.fixture.clock.now();
        self.fixture.broker.handle(now, &self.connection, BytesMut::from(frame.as_ref()), responder);
        let begun = Instant::now();
        while pending.lock().is_none() {
            assert!(begun.elapsed() < Duration::from_secs(20), "{} gets no response", Q::NAME);
            thread::yield_now();
        }
        take_response(&pending, version)
    }
}

fn committed_by(client: &Client<'_>, group: &str) -> Result<i64, ErrorCode> {
    use chronik_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
    use chronik_protocol::messages::{OffsetFetchRequest, OffsetFetchResponse};

    let group = OffsetFetchRequestGroup { group_id: group.to_owned(), topics: None, ..Default::default() };
    let request = OffsetFetchRequest { groups: vec![group], ..Default::default() };
    let response: OffsetFetchResponse = client.call(8, &request);
    let group = &response.groups[0];
    if group.error_code == 0 {
        Ok(group.topics.first().map_or(-1, |topic| topic.partitions[0].committed_offset))
    } else {
        Err(code(group.error_code))
    }
}

/// A lagging node receives a snapshot. In the entries that it missed, a topic was deleted and recreated, a group
/// committed an offset for the new topic, and this node was elected as the group's coordinator.
#[test]
fn a_snapshot_with_a_recreated_topic_keeps_the_new_topics_offsets() {
    let fixture = coordinating();
    let seen = fixture.image();
    // These steps stand for the work of another coordinator, whose log this broker replicates.
    delete_topic(&fixture, "t");
    fixture.create_topic("t", 2, &[]);
    assert_eq!(commit(&fixture, "g", None, 7), ErrorCode::None);
    set_leader(&fixture, group_partition("g"), None);
    // The snapshot's image, which this broker receives as a single delta.
    let topic_id = seen.topic(OFFSETS_TOPIC).unwrap().id;
    let before = fixture.image();
    let election =
        CommandBatch::new(vec![SetPartitionLeader::new(topic_id, group_partition("g"), Some(NODE)).into()]);
    let index = LogIndex(before.applied_index().get() + 1);
    let image: Arc<MetadataImage> =
        Arc::new(before.apply(index, before.applied_term(), &election).unwrap().image);
    *fixture.metadata.unannounced_image.lock() = Some(Arc::clone(&image));
    fixture.broker.metadata_changed(&image, &Delta::between(&seen, &image));
    fixture.broker.apply_metadata();
    for _ in 0..20 {
        fixture.advance(10);
    }
    assert_eq!(committed(&fixture, &["g"]), [7]);
}

/// A group's partition is the hash of its id, modulo the partition count.
#[test]
fn adding_partitions_to_the_offsets_topic_loses_no_offsets() {
    let fixture = coordinating();
    let groups: Vec<String> = (0..20).map(|number| format!("group-{number}")).collect();
    let groups: Vec<&str> = groups.iter().map(String::as_str).collect();
    for group in &groups {
        assert_eq!(commit(&fixture, group, None, 7), ErrorCode::None);
    }
    let request = CreatePartitionsRequest {
        topics: vec![CreatePartitionsTopic { name: OFFSETS_TOPIC.to_owned(), count: 60, assignments: None }],
        timeout_ms: 1_000,
        ..Default::default()
    };
    let response: CreatePartitionsResponse = fixture.call(3, &request);
    assert_eq!(response.results[0].error_code, ErrorCode::InvalidPartitions.code());
    for _ in 0..20 {
        fixture.advance(10);
    }
    assert_eq!(committed(&fixture, &groups), vec![7; groups.len()]);
}

/// A heartbeat arrives in time, but waits for its group while the group waits for a slow disk.
#[test]
fn a_delayed_heartbeat_renews_the_session_from_when_it_is_processed() {
    let fixture = coordinating();
    let joined = one_member(&fixture);
    fixture.advance(3_000);
    // The request is read from its socket now, and acquires the group's lock 6.9 seconds later.
    let taken_at = fixture.clock.now();
    *fixture.clock.0.lock() += 6_900;
    let request = HeartbeatRequest {
        group_id: "g".to_owned(),
        generation_id: joined.generation_id,
        member_id: joined.member_id.clone(),
        ..Default::default()
    };
    let frame = encode_request(77, Some("tests"), &request, 4).unwrap().slice(FRAME_LENGTH_BYTES..);
    let pending = Pending::default();
    let slot = Arc::clone(&pending);
    let responder = Box::new(move |reply| drop(slot.lock().replace(reply)));
    fixture.broker.handle(taken_at, &fixture.connection, BytesMut::from(frame.as_ref()), responder);
    let response: chronik_protocol::messages::HeartbeatResponse = take_response(&pending, 4);
    assert_eq!(code(response.error_code), ErrorCode::None);
    // The next heartbeat comes three seconds after that response. The session timeout is ten seconds.
    fixture.advance(3_150);
    assert_eq!(heartbeat(&fixture, &joined), ErrorCode::None);
}

/// Each invalid UTF-8 byte in a client id is replaced by U+FFFD, which takes three bytes.
#[test]
fn a_long_client_id_with_invalid_utf8_does_not_block_the_groups_assignment() {
    const CLIENT_ID_BYTES: usize = 11_000;
    let fixture = coordinating();
    let (leader, leader_join) = super::groups::start_join(&fixture);
    let send = |request: &chronik_protocol::messages::JoinGroupRequest| {
        let frame = encode_request(77, Some(&"~".repeat(CLIENT_ID_BYTES)), request, 9).unwrap();
        let mut frame = frame.slice(FRAME_LENGTH_BYTES..).to_vec();
        frame.iter_mut().filter(|byte| **byte == b'~').for_each(|byte| *byte = 0xff);
        fixture.send_frame(&frame.into())
    };
    let handshake: JoinGroupResponse = take_response(&send(&super::groups::join("", None)), 9);
    assert_eq!(code(handshake.error_code), ErrorCode::MemberIdRequired);
    let second_join = send(&super::groups::join(&handshake.member_id, None));
    for _ in 0..3 {
        fixture.advance(super::groups::DELAY_MS);
    }
    let joined: JoinGroupResponse = take_response(&leader_join, 9);
    assert_eq!((code(joined.error_code), &joined.leader), (ErrorCode::None, &leader));
    assert!(second_join.lock().is_some());
    let synced = super::groups::sync(&fixture, &joined, &[(&leader, "all")]);
    let synced: chronik_protocol::messages::SyncGroupResponse = take_response(&synced, 5);
    assert_eq!(code(synced.error_code), ErrorCode::None);
}

/// An offset committed during a topic's deletion must not carry over to the next topic with that name.
#[test]
fn a_commit_concurrent_with_a_topic_deletion_leaves_no_offset() {
    use chronik_protocol::messages::create_topics_request::CreatableTopic;
    use chronik_protocol::messages::{CreateTopicsRequest, CreateTopicsResponse};

    let fixture = coordinating();
    fixture.create_topic("x", 2, &[]);
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let (fixture, is_done) = (&fixture, &is_done);
        for number in 0..4_u64 {
            scope.spawn(move || {
                let client = Client { fixture, connection: connection(500 + number) };
                while !is_done.load(Ordering::Acquire) {
                    let _: OffsetCommitResponse = client.call(8, &commit_request("x", "g", None, 7, ""));
                }
            });
        }
        let admin = scope.spawn(move || {
            let client = Client { fixture, connection: connection(510) };
            for round in 0..1_500 {
                let request = DeleteTopicsRequest {
                    topic_names: vec!["x".to_owned()],
                    timeout_ms: 30_000,
                    ..Default::default()
                };
                let _: DeleteTopicsResponse = client.call(5, &request);
                // Commits that started before the deletion may still be in flight.
                let begun = Instant::now();
                while committed_by(&client, "g") != Ok(-1) {
                    assert!(
                        begun.elapsed() < Duration::from_secs(20),
                        "an offset is left after {round} deletions"
                    );
                    thread::sleep(Duration::from_millis(1));
                }
                let topic = CreatableTopic {
                    name: "x".to_owned(),
                    num_partitions: 2,
                    replication_factor: 1,
                    ..Default::default()
                };
                let request =
                    CreateTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() };
                let _: CreateTopicsResponse = client.call(7, &request);
                thread::sleep(Duration::from_millis(1));
            }
        });
        let outcome = admin.join();
        is_done.store(true, Ordering::Release);
        outcome.unwrap();
    });
}

//! Repair of corrupt batches on this broker's disk from other replicas.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use chronik_disk::Disk as _;
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, encode_response};
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ReplicaState};
use chronik_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use chronik_protocol::messages::{FetchRequest, FetchResponse};
use chronik_types::{ErrorCode, NodeId, Offset};
use parking_lot::Mutex;

use super::fetchers::request_of;
use super::followers::{answer, batch, stamped, take};
use super::leadership::{TOPIC, lead, three_brokers};
use super::{Fixture, LOG_DIR, code, response};
use crate::clock::Clock as _;
use crate::node::Task;
use crate::partition::LeaderResponse;
use crate::{PeerCallback, PeerChannel, PeerClient};

/// Two batches, which are below the follower's high watermark.
fn records() -> [Bytes; 2] {
    [stamped(batch("first"), 0, 1), stamped(batch("second"), 1, 1)]
}

/// A follower of broker 2 that has [`records`].
fn follower() -> Fixture {
    let fixture = three_brokers();
    lead(&fixture, 2);
    let records = records().concat().into();
    assert_eq!(take(&fixture, LeaderResponse { records, ..answer(1, 0, 2) }), (2, 1));
    fixture
}

/// Mock brokers that hold repair requests until a test responds to them.
#[derive(Default)]
struct Asked(Mutex<Vec<(NodeId, FetchRequest, PeerCallback)>>);

impl PeerClient for Asked {
    fn call(&self, to: NodeId, lane: PeerChannel, _address: (String, u16), frame: Bytes, done: PeerCallback) {
        if lane == PeerChannel::Repairs {
            self.0.lock().push((to, request_of(&frame), done));
        }
    }
}

/// Repairs fetch with replica id -2, like Kafka's replica verification tool.
#[test]
fn a_follower_serves_committed_records_to_the_debugging_replica_id() {
    let fixture = follower();
    for (replica_id, expected) in [(-1, ErrorCode::NotLeaderOrFollower), (-2, ErrorCode::None)] {
        for version in [12, 16] {
            let partition = FetchPartition {
                current_leader_epoch: -1,
                last_fetched_epoch: -1,
                partition_max_bytes: 1 << 20,
                ..Default::default()
            };
            let request = FetchRequest {
                replica_id: if version < 15 { replica_id } else { -1 },
                replica_state: ReplicaState {
                    replica_id: if version < 15 { -1 } else { replica_id },
                    ..Default::default()
                },
                max_bytes: 1 << 20,
                session_epoch: -1,
                topics: vec![FetchTopic {
                    topic: "shared".to_owned(),
                    topic_id: TOPIC,
                    partitions: vec![partition],
                }],
                ..Default::default()
            };
            let answer: FetchResponse = response(&fixture.send(version, &request), version);
            let found = &answer.responses[0].partitions[0];
            assert_eq!(code(found.error_code), expected, "version {version}");
            let len_bytes = found.records.as_ref().map_or(0, Bytes::len);
            let expected_bytes = if expected.is_none() { records().concat().len() } else { 0 };
            assert_eq!(len_bytes, expected_bytes, "version {version}");
        }
    }
}

/// The broker tries the leader first, and then another replica.
#[test]
fn a_corrupt_batch_is_overwritten_from_another_replica() {
    let fixture = follower();
    fixture.pass(60_000);
    fixture.run(Task::Maintenance);
    let asked = Arc::new(Asked::default());
    let fixture = fixture.killed(Arc::clone(&asked) as Arc<dyn PeerClient>);
    let path = Path::new(LOG_DIR).join("shared-0/00000000000000000000.log");
    let [first, second] = records();
    let sound = [first, second.clone()].concat();
    assert_eq!(fixture.partition("shared", 0).high_watermark(), Offset(2));
    fixture.disk.corrupt_reversibly(&path, sound.len() as u64 - 3, 4).unwrap();
    let scrub = |fixture: &Fixture| {
        for _ in 0..200 {
            fixture.broker.fetchers.scrub(fixture.clock.now());
            fixture.pass(10);
        }
    };
    for (expected, records) in [(NodeId(2), None), (NodeId(3), Some(second))] {
        scrub(&fixture);
        let mut requests = std::mem::take(&mut *asked.0.lock());
        let (to, request, done) = requests.pop().expect("a repair request was sent");
        assert!(requests.is_empty(), "only one repair request is in flight");
        let wanted = &request.topics[0].partitions[0];
        assert_eq!((to, request.replica_state.replica_id, wanted.fetch_offset), (expected, -2, 1));
        assert_ne!(fixture.disk.read_file(&path).unwrap(), sound);
        let data = PartitionData { records, ..Default::default() };
        let topic = FetchableTopicResponse { topic_id: TOPIC, partitions: vec![data], ..Default::default() };
        let body = FetchResponse { responses: vec![topic], ..Default::default() };
        done(Ok(encode_response(0, &body, 16).unwrap().slice(FRAME_LENGTH_BYTES..)));
    }
    assert_eq!(fixture.disk.read_file(&path).unwrap(), sound);
    scrub(&fixture);
    assert!(asked.0.lock().is_empty(), "the batch is repaired");
}

/// Two partitions are corrupt, and every repair request fails. Each partition must still try both other replicas.
#[test]
fn every_replica_is_tried_for_every_corrupt_batch() {
    let fixture = three_brokers();
    let other_topic = chronik_types::TopicId(8);
    let mut commands = super::leadership::create_shared(other_topic);
    commands[0] = chronik_metadata::CreateTopic::new("other", other_topic, 1, 3).into();
    super::leadership::apply(&fixture, commands);
    lead(&fixture, 2);
    super::leadership::lead_topic(&fixture, other_topic, 2);
    let now = fixture.clock.now();
    for topic in ["other", "shared"] {
        let log = Arc::clone(fixture.partition(topic, 0).log());
        let records = records().concat().into();
        log.append_as_follower(now, records, chronik_types::LeaderEpoch(1)).unwrap();
        log.set_high_watermark(Offset(2));
    }
    fixture.pass(60_000);
    fixture.run(Task::Maintenance);
    let asked = Arc::new(Asked::default());
    let fixture = fixture.killed(Arc::clone(&asked) as Arc<dyn PeerClient>);
    let [first, second] = records();
    for topic in ["other", "shared"] {
        let path = Path::new(LOG_DIR).join(format!("{topic}-0/00000000000000000000.log"));
        fixture.disk.corrupt_reversibly(&path, (first.len() + second.len()) as u64 - 3, 4).unwrap();
    }
    let mut who = std::collections::BTreeMap::<_, Vec<i32>>::new();
    for _ in 0..2_000 {
        let now = fixture.clock.now();
        let next = fixture.broker.fetchers.scrub(now);
        for (to, request, done) in std::mem::take(&mut *asked.0.lock()) {
            // Fail every request. The test only checks where the requests go.
            who.entry(request.topics[0].topic_id).or_default().push(to.get());
            done(Err(crate::PeerError("no matching batch".to_owned())));
        }
        fixture.pass(next.0.saturating_sub(now.monotonic.0).max(1));
    }
    for (topic, who) in who {
        assert!(
            who.contains(&2) && who.contains(&3),
            "for {topic} only broker {:?} was tried, {} times",
            who[0],
            who.len()
        );
    }
}

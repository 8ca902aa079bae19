//! Rack-aware fetching from the closest replica (KIP-392). This broker is in rack `a`, and brokers 2 and 3 are in rack
//! `b`. It leads `shared-0` in some tests, and follows broker 2 in others.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use chronik_config::Settings;
use chronik_metadata::{
    AssignPartition, ConfigResource, CreateTopic, Endpoint, FenceBroker, NODES_DEMOTED_CONFIG,
    RegisterBroker, STANDING_FORMAT, SetConfig, SetFormatVersion, SetPartitionLeader, UnfenceBroker,
    UpdateIsr,
};
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ReplicaState};
use chronik_protocol::messages::fetch_response::PartitionData;
use chronik_protocol::messages::{FetchRequest, FetchResponse};
use chronik_protocol::records::BatchOptions;
use chronik_replication::follower::EpochEnd;
use chronik_types::{ErrorCode, LeaderEpoch, MonotonicMs, NodeId, Offset, TopicId};

use super::followers::{
    apply_response, as_stored, batch, empty_response, only_partition, restart_with_hole, update_isr, write,
};
use super::leadership::{INDEX, TOPIC, apply, create_shared, elect_leader, replica_fetch};
use super::{Fixture, Pending, code, take_response};
use crate::config::{BrokerConfig, ClusterNode};
use crate::partition::LeaderResponse;
use crate::{ControllerChannel, ForwardCallback};

/// The fetch version of consumers in these tests. Requests have a rack id from version 11.
const VERSION: i16 = 12;

fn fixture() -> Fixture {
    let node = |id: i32| ClusterNode { id: NodeId(id), host: "h".to_owned(), kafka_port: 2, raft_port: 1 };
    let fixture = Fixture::with_config(BrokerConfig {
        settings: Settings { rack: Some("a".to_owned()), ..Settings::default() }.into(),
        cluster_nodes: [1, 2, 3].map(node).to_vec(),
        ..BrokerConfig::default()
    });
    for id in [2, 3] {
        let endpoint = Endpoint {
            listener: "PLAINTEXT".to_owned(),
            host: format!("host-{id}"),
            port: 9092,
            security_protocol: 0,
        };
        let mut register = RegisterBroker::new(NodeId(id), 5, vec![endpoint]);
        register.rack = Some("b".to_owned());
        apply(&fixture, vec![register.into(), UnfenceBroker::new(NodeId(id), None).into()]);
    }
    apply(&fixture, create_shared(TOPIC));
    fixture
}

/// A leader with `count` committed records.
fn leading(count: i64) -> Fixture {
    let fixture = fixture();
    for _ in 0..count {
        write(&fixture, batch("value")).unwrap();
    }
    for node in [2, 3] {
        replica_fetch(&fixture, node, count, 0);
    }
    assert_eq!(fixture.partition("shared", 0).high_watermark(), Offset(count));
    fixture
}

/// A follower with three records and a high watermark of 2.
fn following() -> Fixture {
    let fixture = fixture();
    elect_leader(&fixture, 2);
    apply_response(&fixture, records(0..2, 2));
    apply_response(&fixture, records(2..3, 2));
    fixture
}

/// A response from the leader of epoch 1, with records at `offsets`.
fn records(offsets: std::ops::Range<i64>, high_watermark: i64) -> LeaderResponse {
    let from = offsets.start;
    let records = offsets.map(|offset| as_stored(batch("value"), offset, 1)).collect::<Vec<Bytes>>();
    LeaderResponse { records: records.concat().into(), ..empty_response(1, from, high_watermark) }
}

fn request(rack: &str, fetch_offset: i64, max_wait_ms: i32) -> FetchRequest {
    let partition = FetchPartition {
        current_leader_epoch: -1,
        fetch_offset,
        last_fetched_epoch: -1,
        partition_max_bytes: 1 << 20,
        ..Default::default()
    };
    FetchRequest {
        replica_id: -1,
        max_wait_ms,
        min_bytes: 1,
        max_bytes: 1 << 20,
        session_epoch: -1,
        rack_id: rack.to_owned(),
        topics: vec![FetchTopic {
            topic: "shared".to_owned(),
            partitions: vec![partition],
            ..Default::default()
        }],
        ..Default::default()
    }
}

/// The error code, the preferred read replica, and the size of the records.
type FetchResult = (ErrorCode, i32, usize);

fn fetch_result(partition: &PartitionData) -> FetchResult {
    let len_bytes = partition.records.as_ref().map_or(0, Bytes::len);
    (code(partition.error_code), partition.preferred_read_replica, len_bytes)
}

fn take_result(pending: &Pending) -> FetchResult {
    fetch_result(&only_partition(take_response(pending, VERSION)))
}

/// The immediate result of a consumer fetch that is allowed to wait.
fn fetch_now(fixture: &Fixture, rack: &str, offset: i64) -> FetchResult {
    take_result(&fixture.send(VERSION, &request(rack, offset, 10_000)))
}

fn size(count: usize) -> usize {
    count * batch("value").len()
}

const fn redirect_to(node: i32) -> FetchResult {
    (ErrorCode::None, node, 0)
}

/// A redirect to the leader, broker 2.
const REDIRECT_TO_LEADER: FetchResult = (ErrorCode::NotLeaderOrFollower, 2, 0);

#[test]
fn a_leader_redirects_a_consumer_to_its_rack_and_returns_no_records() {
    let fixture = leading(2);
    assert_eq!(fetch_now(&fixture, "b", 0), redirect_to(3));
    assert_eq!(
        fetch_now(&fixture, "b", 2),
        redirect_to(3),
        "also at the log end, where the fetch would wait"
    );
    for rack in ["a", "c", ""] {
        assert_eq!(fetch_now(&fixture, rack, 0), (ErrorCode::None, -1, size(2)), "rack {rack:?}");
    }
    let partition = only_partition(fixture.call(VERSION, &request("b", 0, 0)));
    assert_eq!(
        (partition.high_watermark, partition.last_stable_offset, partition.log_start_offset),
        (2, 2, 0)
    );
}

#[test]
fn versions_without_a_rack_id_are_served_by_the_leader() {
    let fixture = leading(2);
    for (version, expected) in [(10, -1), (11, 3), (12, 3), (18, 3)] {
        let mut request = request(if version < 11 { "" } else { "b" }, 0, 0);
        if version >= 13 {
            request.topics[0] =
                FetchTopic { topic: String::new(), topic_id: TOPIC, ..request.topics[0].clone() };
        }
        let partition = only_partition(fixture.call(version, &request));
        assert_eq!(partition.preferred_read_replica, expected, "version {version}");
        assert_eq!(partition.records.is_some_and(|records| !records.is_empty()), expected < 0);
    }
}

#[test]
fn the_in_sync_replica_that_is_furthest_ahead_is_preferred() {
    let fixture = leading(2);
    write(&fixture, batch("value")).unwrap();
    replica_fetch(&fixture, 2, 3, 0);
    assert_eq!(fetch_now(&fixture, "b", 2), redirect_to(2));
    assert_eq!(fetch_now(&fixture, "b", 3), redirect_to(2), "broker 3 lacks the preceding record");
    update_isr(&fixture, &[1, 3]);
    assert_eq!(fetch_now(&fixture, "b", 2), redirect_to(3), "KAFKA-14372");
    update_isr(&fixture, &[1]);
    assert_eq!(fetch_now(&fixture, "b", 0).1, -1);
}

#[test]
fn no_replica_is_preferred_if_it_lacks_the_offset_or_the_offset_is_out_of_range() {
    let fixture = leading(3);
    for node in [2, 3] {
        replica_fetch(&fixture, node, 3, 2);
    }
    assert_eq!(
        fetch_now(&fixture, "b", 1),
        (ErrorCode::None, -1, size(2)),
        "only the leader still has the offset"
    );
    assert_eq!(fetch_now(&fixture, "b", 2), redirect_to(3));
    for node in [2, 3] {
        replica_fetch(&fixture, node, 3, 0);
    }
    fixture.partition("shared", 0).log().delete_records(Offset(1)).unwrap();
    assert_eq!(
        fetch_now(&fixture, "b", 0),
        (ErrorCode::OffsetOutOfRange, -1, 0),
        "only the followers still have the offset"
    );
    assert_eq!(fetch_now(&fixture, "b", 4), (ErrorCode::OffsetOutOfRange, -1, 0));
}

/// A controller channel that can report a lost connection to broker 3.
struct Channel(AtomicBool);

impl ControllerChannel for Channel {
    fn forward(&self, _to: NodeId, _frame: Bytes, done: ForwardCallback) {
        done(None);
    }

    fn has_just_lost(&self, node: NodeId) -> bool {
        node == NodeId(3) && self.0.load(Ordering::Relaxed)
    }
}

#[test]
fn a_disconnected_or_fenced_broker_is_not_preferred() {
    let fixture = leading(2);
    let channel = Arc::new(Channel(AtomicBool::new(true)));
    fixture.broker.cluster.set_controller_channel(Arc::clone(&channel) as Arc<dyn ControllerChannel>);
    assert_eq!(fetch_now(&fixture, "b", 0), redirect_to(2), "broker 3 is disconnected but not fenced yet");
    channel.0.store(false, Ordering::Relaxed);
    assert_eq!(fetch_now(&fixture, "b", 0), redirect_to(3));
    apply(&fixture, vec![FenceBroker::new(NodeId(3), None).into()]);
    assert_eq!(fetch_now(&fixture, "b", 0), redirect_to(2));
}

#[test]
fn a_demoted_follower_gets_no_consumers() {
    let demote = |fixture: &Fixture, nodes: &str| {
        let demote =
            SetConfig::new(&ConfigResource::BrokerDefault, NODES_DEMOTED_CONFIG, Some(nodes.to_owned()));
        apply(fixture, vec![SetFormatVersion::new(STANDING_FORMAT).into(), demote.into()]);
    };
    let (leader, follower) = (leading(2), following());
    for (nodes, expected) in
        [("2", redirect_to(3)), ("3", redirect_to(2)), ("2,3", (ErrorCode::None, -1, size(2)))]
    {
        demote(&leader, nodes);
        assert_eq!(fetch_now(&leader, "b", 0), expected, "{nodes}");
    }
    demote(&follower, "1");
    assert_eq!(fetch_now(&follower, "a", 0), REDIRECT_TO_LEADER);
}

#[test]
fn a_leader_without_a_quorum_lease_redirects_no_consumer() {
    let fixture = leading(2);
    *fixture.metadata.lease_until.lock() = MonotonicMs(500);
    // Its followers have stopped fetching too.
    fixture.advance(2_000);
    assert_eq!(
        fetch_now(&fixture, "b", 0),
        (ErrorCode::None, -1, size(2)),
        "committed records are valid under any leader"
    );
    assert_eq!(fetch_now(&fixture, "b", 2), (ErrorCode::NotLeaderOrFollower, -1, 0));
}

/// KIP-227: a partition that an incremental response omits counts as unchanged.
#[test]
fn a_session_repeats_the_preferred_replica_in_every_response() {
    let fixture = leading(2);
    let fetch_now = |session_id, session_epoch, topics| -> FetchResponse {
        let request = FetchRequest { session_id, session_epoch, topics, ..request("b", 0, 0) };
        fixture.call(VERSION, &request)
    };
    let first = fetch_now(0, 0, request("b", 0, 0).topics);
    assert_eq!(fetch_result(&only_partition(first.clone())), redirect_to(3));
    for epoch in 1..3 {
        assert_eq!(
            fetch_result(&only_partition(fetch_now(first.session_id, epoch, Vec::new()))),
            redirect_to(3)
        );
    }
}

#[test]
fn a_follower_serves_its_rack_up_to_its_high_watermark() {
    let fixture = following();
    assert_eq!(fetch_now(&fixture, "a", 0), (ErrorCode::None, -1, size(2)));
    for rack in ["b", "c", ""] {
        assert_eq!(fetch_now(&fixture, rack, 0), REDIRECT_TO_LEADER, "rack {rack:?}");
    }
    let partition =
        only_partition(fixture.call(VERSION, &FetchRequest { isolation_level: 1, ..request("a", 1, 0) }));
    assert_eq!(fetch_result(&partition), (ErrorCode::None, -1, size(1)));
    assert_eq!((partition.high_watermark, partition.last_stable_offset), (2, 2));
    assert_eq!(partition.aborted_transactions, Some(Vec::new()), "an empty list, as from the leader");
}

#[test]
fn a_follower_redirects_a_consumer_that_new_metadata_would_not_move() {
    let fixture = following();
    let fetch = |version, replica_id, leader_epoch| {
        let mut request = FetchRequest { replica_id, ..request("", 0, 0) };
        request.topics[0].partitions[0].current_leader_epoch = leader_epoch;
        fetch_result(&only_partition(fixture.call(version, &request)))
    };
    assert_eq!(fetch(11, -1, 1), REDIRECT_TO_LEADER, "the current leader epoch");
    assert_eq!(fetch(11, -1, -1), REDIRECT_TO_LEADER, "librdkafka before 2.1 sends no epoch");
    assert_eq!(fetch(11, -1, 0), (ErrorCode::FencedLeaderEpoch, -1, 0), "stale metadata");
    assert_eq!(fetch(10, -1, 1), (ErrorCode::NotLeaderOrFollower, -1, 0), "a version without the field");
    assert_eq!(fetch(11, 3, 1), (ErrorCode::NotLeaderOrFollower, -1, 0), "another follower");
}

#[test]
fn a_fetch_at_a_follower_waits_for_records_to_be_committed() {
    let fixture = following();
    let [one, many] = [1, size(3)].map(|min_bytes| {
        let min_bytes = i32::try_from(min_bytes).unwrap();
        fixture.send(VERSION, &FetchRequest { min_bytes, ..request("a", 2, 10_000) })
    });
    apply_response(&fixture, records(3..4, 2));
    apply_response(&fixture, records(4..5, 2));
    assert!(one.lock().is_none(), "the new records are not committed yet");
    apply_response(&fixture, empty_response(1, 5, 4));
    assert_eq!(take_result(&one), (ErrorCode::None, -1, size(2)));
    assert!(many.lock().is_none(), "`min_bytes` is not reached");
    apply_response(&fixture, empty_response(1, 5, 5));
    assert_eq!(take_result(&many), (ErrorCode::None, -1, size(3)));
}

/// Redpanda #31580: a consumer that gets an immediate error retries immediately, in a busy loop.
#[test]
fn a_fetch_ahead_of_a_follower_waits_before_it_gets_offset_not_available() {
    let fixture = following();
    for offset in [3, 9] {
        let pending = fixture.send(VERSION, &request("a", offset, 500));
        fixture.advance(499);
        assert!(pending.lock().is_none());
        fixture.advance(1);
        assert_eq!(take_result(&pending), (ErrorCode::OffsetNotAvailable, 2, 0), "offset {offset}");
    }
    let pending = fixture.send(VERSION, &request("a", 3, 500));
    apply_response(&fixture, records(3..4, 4));
    assert_eq!(take_result(&pending), (ErrorCode::None, -1, size(1)));
    // A fetch without a wait time gets the error immediately.
    assert_eq!(
        fetch_result(&only_partition(fixture.call(VERSION, &request("a", 9, 0)))),
        (ErrorCode::OffsetNotAvailable, 2, 0)
    );
}

/// Records in one partition must not redirect a consumer that is slightly ahead of the follower in another.
#[test]
fn records_in_another_partition_do_not_fail_a_fetch_ahead_of_the_follower() {
    let fixture = following();
    let (id, own) = (TopicId(8), [NodeId(1)]);
    apply(
        &fixture,
        vec![
            CreateTopic::new("other", id, 1, 1).into(),
            AssignPartition::new(id, INDEX, &own).into(),
            SetPartitionLeader::new(id, INDEX, Some(NodeId(1))).into(),
            UpdateIsr::new(id, INDEX, &own, None).into(),
        ],
    );
    let other = fixture.send(VERSION, &{
        let mut request = request("a", 3, 500);
        request.topics.push(FetchTopic { topic: "other".to_owned(), ..request.topics[0].clone() });
        request.topics[1].partitions[0].fetch_offset = 0;
        request
    });
    fixture.append("other", 0, &[1], BatchOptions::default());
    let response: FetchResponse = take_response(&other, VERSION);
    let [shared, other] = [0, 1].map(|at| fetch_result(&response.responses[at].partitions[0]));
    assert_eq!((shared, other.0), ((ErrorCode::None, -1, 0), ErrorCode::None));
    assert!(other.2 > 0);
}

#[test]
fn only_the_leader_returns_offset_out_of_range() {
    let fixture = following();
    fixture.partition("shared", 0).log().delete_records(Offset(1)).unwrap();
    assert_eq!(fetch_now(&fixture, "a", 0), REDIRECT_TO_LEADER);
}

#[test]
fn a_follower_with_a_hole_serves_no_records() {
    let fixture = restart_with_hole(following(), 1);
    assert_eq!(fetch_now(&fixture, "a", 0), REDIRECT_TO_LEADER, "although the follower is still in the ISR");
}

#[test]
fn a_follower_that_leaves_the_isr_redirects_consumers_to_the_leader() {
    let fixture = following();
    let waiting = fixture.send(VERSION, &request("a", 2, 10_000));
    update_isr(&fixture, &[2, 3]);
    assert_eq!(take_result(&waiting), REDIRECT_TO_LEADER);
    assert_eq!(
        fetch_now(&fixture, "a", 0),
        REDIRECT_TO_LEADER,
        "its high watermark may stay stale for a long time"
    );
    update_isr(&fixture, &[1, 2, 3]);
    assert_eq!(fetch_now(&fixture, "a", 0), (ErrorCode::None, -1, size(2)));
}

/// ADR 13.
#[test]
fn a_follower_whose_quorum_lease_expires_redirects_consumers_to_the_leader() {
    let fixture = following();
    *fixture.metadata.lease_until.lock() = MonotonicMs(500);
    fixture.advance(500);
    let waiting = fixture.send(VERSION, &request("a", 2, 10_000));
    assert!(waiting.lock().is_none());
    fixture.advance(1);
    assert_eq!(take_result(&waiting), REDIRECT_TO_LEADER);
    assert_eq!(fetch_now(&fixture, "a", 0), REDIRECT_TO_LEADER);
}

/// KIP-320: the leader epoch shows whether the consumer or the broker has stale metadata.
#[test]
fn an_election_fences_fetches_at_a_follower_that_have_the_old_epoch() {
    let fixture = following();
    let under = |epoch: i32, max_wait_ms: i32| {
        let mut request = request("a", 2, max_wait_ms);
        request.topics[0].partitions[0].current_leader_epoch = epoch;
        fixture.send(VERSION, &request)
    };
    assert_eq!(take_result(&under(2, 0)).0, ErrorCode::UnknownLeaderEpoch);
    let waiting = under(1, 10_000);
    assert!(waiting.lock().is_none());
    elect_leader(&fixture, 3);
    assert_eq!(take_result(&waiting).0, ErrorCode::FencedLeaderEpoch);
    assert_eq!(take_result(&under(2, 0)), (ErrorCode::None, -1, 0), "the broker follows the new leader");
}

/// After an unclean election, the log is truncated below the offsets that consumers have read.
#[test]
fn a_truncated_follower_serves_only_its_remaining_records_and_recounts_min_bytes() {
    let fixture = following();
    elect_leader(&fixture, 3);
    let end = EpochEnd { leader_epoch: LeaderEpoch(1), end_offset: Offset(1) };
    apply_response(&fixture, LeaderResponse { diverging: Some(end), ..empty_response(2, 3, 0) });
    assert_eq!(fetch_now(&fixture, "a", 0), (ErrorCode::None, -1, size(1)));
    let min_bytes = i32::try_from(size(1)).unwrap();
    let waiting = fixture.send(VERSION, &FetchRequest { min_bytes, ..request("a", 1, 10_000) });
    let next = as_stored(batch("value"), 1, 2);
    apply_response(&fixture, LeaderResponse { records: next, ..empty_response(2, 1, 1) });
    assert!(waiting.lock().is_none());
    apply_response(&fixture, empty_response(2, 2, 2));
    assert_eq!(take_result(&waiting), (ErrorCode::None, -1, size(1)));
}

fn redirect_consumer_to_broker_2(fixture: &Fixture) {
    fixture.advance(1);
    replica_fetch(fixture, 2, 1, 0);
    assert_eq!(fetch_now(fixture, "b", 0), redirect_to(2), "broker 2 was the last to reach the log end");
}

/// A fetch from broker 2 in its session.
fn follower_fetch(fixture: &Fixture, session_id: i32, session_epoch: i32, offset: i64) -> Pending {
    let mut request = request("", offset, 10_000);
    request.topics[0].partitions[0].current_leader_epoch = 0;
    request.topics[0].topic_id = TOPIC;
    let replica_state = ReplicaState { replica_id: 2, replica_epoch: -1 };
    fixture.send(16, &FetchRequest { replica_state, session_id, session_epoch, ..request })
}

/// Otherwise its consumers would see each record only with the next one, or half a second later.
#[test]
fn a_follower_with_consumers_gets_high_watermark_changes_immediately() {
    for has_consumers in [false, true] {
        let fixture = leading(1);
        if has_consumers {
            redirect_consumer_to_broker_2(&fixture);
        }
        let first: FetchResponse = take_response(&follower_fetch(&fixture, 0, 0, 0), 16);
        let waiting = follower_fetch(&fixture, first.session_id, 1, 1);
        assert!(waiting.lock().is_none(), "the follower is up to date");
        write(&fixture, batch("value")).unwrap();
        assert_eq!(
            only_partition(take_response(&waiting, 16)).high_watermark,
            1,
            "the record is not committed yet"
        );
        replica_fetch(&fixture, 3, 2, 0);
        // This fetch commits the record.
        let waiting = follower_fetch(&fixture, first.session_id, 2, 2);
        assert_eq!(fixture.partition("shared", 0).high_watermark(), Offset(2));
        assert_eq!(waiting.lock().is_some(), has_consumers);
        if has_consumers {
            assert_eq!(only_partition(take_response(&waiting, 16)).high_watermark, 2);
            assert!(
                follower_fetch(&fixture, first.session_id, 3, 2).lock().is_none(),
                "each change is sent once"
            );
        }
    }
}

#[test]
fn a_parked_follower_fetch_completes_when_another_follower_advances_the_high_watermark() {
    let fixture = leading(1);
    redirect_consumer_to_broker_2(&fixture);
    let first: FetchResponse = take_response(&follower_fetch(&fixture, 0, 0, 0), 16);
    write(&fixture, batch("value")).unwrap();
    let waiting = follower_fetch(&fixture, first.session_id, 1, 2);
    assert!(waiting.lock().is_none());
    replica_fetch(&fixture, 3, 2, 0);
    assert_eq!(only_partition(take_response(&waiting, 16)).high_watermark, 2);
}

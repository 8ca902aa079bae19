//! Consumers that name their rack, and read from a replica there (KIP-392). This broker stands in rack `a`, brokers 2 and 3 in
//! rack `b`; it leads `shared-0`, and later follows broker 2.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use chronik_metadata::{
    AssignPartition, CreateTopic, Endpoint, FenceBroker, RegisterBroker, SetPartitionLeader, UnfenceBroker,
    UpdateIsr,
};
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ReplicaState};
use chronik_protocol::messages::fetch_response::PartitionData;
use chronik_protocol::messages::{FetchRequest, FetchResponse};
use chronik_protocol::records::BatchOptions;
use chronik_replication::follower::EpochEnd;
use chronik_types::{ErrorCode, LeaderEpoch, MonotonicMs, NodeId, Offset, TopicId};

use super::followers::{answer, batch, only, restart_with_hole, stamped, take, update_isr, write};
use super::leadership::{INDEX, TOPIC, apply, create_shared, fetched, lead};
use super::{Fixture, Pending, code, response};
use crate::config::{BrokerConfig, ClusterNode};
use crate::partition::LeaderResponse;
use crate::{ControllerLink, ForwardCallback};

/// What consumers ask with. Racks are told from version 11 on.
const VERSION: i16 = 12;

fn fixture() -> Fixture {
    let node = |id: i32| ClusterNode { id: NodeId(id), host: "h".to_owned(), kafka_port: 2, raft_port: 1 };
    let fixture = Fixture::with_config(BrokerConfig {
        cluster_nodes: [1, 2, 3].map(node).to_vec(),
        rack: Some("a".to_owned()),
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

/// The same with some committed records.
fn leading(count: i64) -> Fixture {
    let fixture = fixture();
    for _ in 0..count {
        write(&fixture, batch("value")).unwrap();
    }
    for node in [2, 3] {
        fetched(&fixture, node, count, 0);
    }
    assert_eq!(fixture.partition("shared", 0).high_watermark(), Offset(count));
    fixture
}

/// A follower that has three records, two of them committed as far as it knows.
fn following() -> Fixture {
    let fixture = fixture();
    lead(&fixture, 2);
    take(&fixture, records(0..2, 2));
    take(&fixture, records(2..3, 2));
    fixture
}

/// What the leader of epoch 1 answers: records of these offsets, and what is committed.
fn records(offsets: std::ops::Range<i64>, high_watermark: i64) -> LeaderResponse {
    let from = offsets.start;
    let records = offsets.map(|offset| stamped(batch("value"), offset, 1)).collect::<Vec<Bytes>>();
    LeaderResponse { records: records.concat().into(), ..answer(1, from, high_watermark) }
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

/// The error, the replica to go to, and how many bytes of records there are.
type Told = (ErrorCode, i32, usize);

fn told(partition: &PartitionData) -> Told {
    let len_bytes = partition.records.as_ref().map_or(0, Bytes::len);
    (code(partition.error_code), partition.preferred_read_replica, len_bytes)
}

fn told_later(pending: &Pending) -> Told {
    told(&only(response(pending, VERSION)))
}

/// What a consumer hears at once that would wait.
fn ask(fixture: &Fixture, rack: &str, offset: i64) -> Told {
    told_later(&fixture.send(VERSION, &request(rack, offset, 10_000)))
}

fn size(count: usize) -> usize {
    count * batch("value").len()
}

const fn go_to(node: i32) -> Told {
    (ErrorCode::None, node, 0)
}

/// Sent back to the leader, which is broker 2.
const SENT_BACK: Told = (ErrorCode::NotLeaderOrFollower, 2, 0);

#[test]
fn a_leader_sends_a_consumer_to_its_rack_and_reads_nothing_for_it() {
    let fixture = leading(2);
    assert_eq!(ask(&fixture, "b", 0), go_to(3));
    assert_eq!(ask(&fixture, "b", 2), go_to(3), "at the end too, where it would wait");
    for rack in ["a", "c", ""] {
        assert_eq!(ask(&fixture, rack, 0), (ErrorCode::None, -1, size(2)), "rack {rack:?}");
    }
    let partition = only(fixture.call(VERSION, &request("b", 0, 0)));
    assert_eq!(
        (partition.high_watermark, partition.last_stable_offset, partition.log_start_offset),
        (2, 2, 0)
    );
}

#[test]
fn versions_that_know_no_racks_are_served_by_the_leader() {
    let fixture = leading(2);
    for (version, expected) in [(10, -1), (11, 3), (12, 3), (18, 3)] {
        let mut request = request(if version < 11 { "" } else { "b" }, 0, 0);
        if version >= 13 {
            request.topics[0] =
                FetchTopic { topic: String::new(), topic_id: TOPIC, ..request.topics[0].clone() };
        }
        let partition = only(fixture.call(version, &request));
        assert_eq!(partition.preferred_read_replica, expected, "version {version}");
        assert_eq!(partition.records.is_some_and(|records| !records.is_empty()), expected < 0);
    }
}

#[test]
fn of_several_replicas_the_one_in_sync_that_is_furthest_ahead_is_named() {
    let fixture = leading(2);
    write(&fixture, batch("value")).unwrap();
    fetched(&fixture, 2, 3, 0);
    assert_eq!(ask(&fixture, "b", 2), go_to(2));
    assert_eq!(ask(&fixture, "b", 3), go_to(2), "the other lacks the record before");
    update_isr(&fixture, &[1, 3]);
    assert_eq!(ask(&fixture, "b", 2), go_to(3), "KAFKA-14372");
    update_isr(&fixture, &[1]);
    assert_eq!(ask(&fixture, "b", 0).1, -1);
}

#[test]
fn a_replica_that_lacks_the_offset_is_not_named_and_nobody_for_what_is_deleted() {
    let fixture = leading(3);
    for node in [2, 3] {
        fetched(&fixture, node, 3, 2);
    }
    assert_eq!(ask(&fixture, "b", 1), (ErrorCode::None, -1, size(2)), "only the leader has it still");
    assert_eq!(ask(&fixture, "b", 2), go_to(3));
    for node in [2, 3] {
        fetched(&fixture, node, 3, 0);
    }
    fixture.partition("shared", 0).log().delete_records(Offset(1)).unwrap();
    assert_eq!(
        ask(&fixture, "b", 0),
        (ErrorCode::OffsetOutOfRange, -1, 0),
        "only the followers have it still"
    );
    assert_eq!(ask(&fixture, "b", 4), (ErrorCode::OffsetOutOfRange, -1, 0));
}

/// The way to broker 3 has just ended, if so.
struct Link(AtomicBool);

impl ControllerLink for Link {
    fn forward(&self, _to: NodeId, _frame: Bytes, done: ForwardCallback) {
        done(None);
    }

    fn has_just_lost(&self, node: NodeId) -> bool {
        node == NodeId(3) && self.0.load(Ordering::Relaxed)
    }
}

#[test]
fn nobody_is_sent_to_a_broker_that_is_gone() {
    let fixture = leading(2);
    let link = Arc::new(Link(AtomicBool::new(true)));
    fixture.broker.cluster.set_controller_link(Arc::clone(&link) as Arc<dyn ControllerLink>);
    assert_eq!(ask(&fixture, "b", 0), go_to(2), "the controller has not heard of it yet");
    link.0.store(false, Ordering::Relaxed);
    assert_eq!(ask(&fixture, "b", 0), go_to(3));
    apply(&fixture, vec![FenceBroker::new(NodeId(3), None).into()]);
    assert_eq!(ask(&fixture, "b", 0), go_to(2));
}

#[test]
fn a_leader_that_may_have_been_replaced_sends_nobody_anywhere() {
    let fixture = leading(2);
    *fixture.metadata.contact_until.lock() = MonotonicMs(500);
    fixture.pass(501);
    assert_eq!(ask(&fixture, "b", 0), (ErrorCode::None, -1, size(2)), "it is committed, whoever leads");
    assert_eq!(ask(&fixture, "b", 2), (ErrorCode::NotLeaderOrFollower, -1, 0));
}

/// KIP-227: what a session is silent about is as it was.
#[test]
fn a_session_tells_of_the_replica_each_time() {
    let fixture = leading(2);
    let ask = |session_id, session_epoch, topics| -> FetchResponse {
        let request = FetchRequest { session_id, session_epoch, topics, ..request("b", 0, 0) };
        fixture.call(VERSION, &request)
    };
    let first = ask(0, 0, request("b", 0, 0).topics);
    assert_eq!(told(&only(first.clone())), go_to(3));
    for epoch in 1..3 {
        assert_eq!(told(&only(ask(first.session_id, epoch, Vec::new()))), go_to(3));
    }
}

#[test]
fn a_follower_serves_its_rack_as_far_as_it_knows_that_records_are_committed() {
    let fixture = following();
    assert_eq!(ask(&fixture, "a", 0), (ErrorCode::None, -1, size(2)));
    for rack in ["b", "c"] {
        assert_eq!(ask(&fixture, rack, 0), SENT_BACK, "rack {rack}");
    }
    assert_eq!(ask(&fixture, "", 0), (ErrorCode::NotLeaderOrFollower, -1, 0));
    let partition = only(fixture.call(VERSION, &FetchRequest { isolation_level: 1, ..request("a", 1, 0) }));
    assert_eq!(told(&partition), (ErrorCode::None, -1, size(1)));
    assert_eq!((partition.high_watermark, partition.last_stable_offset), (2, 2));
    assert_eq!(partition.aborted_transactions, Some(Vec::new()), "as the leader says it");
}

#[test]
fn a_consumer_waits_at_a_follower_for_what_will_be_committed() {
    let fixture = following();
    let [one, many] = [1, size(3)].map(|min_bytes| {
        let min_bytes = i32::try_from(min_bytes).unwrap();
        fixture.send(VERSION, &FetchRequest { min_bytes, ..request("a", 2, 10_000) })
    });
    take(&fixture, records(3..4, 2));
    take(&fixture, records(4..5, 2));
    assert!(one.lock().is_none(), "there is more, and it may yet be lost");
    take(&fixture, answer(1, 5, 4));
    assert_eq!(told_later(&one), (ErrorCode::None, -1, size(2)));
    assert!(many.lock().is_none(), "it wants more");
    take(&fixture, answer(1, 5, 5));
    assert_eq!(told_later(&many), (ErrorCode::None, -1, size(3)));
}

/// Redpanda #31580: whoever is answered at once comes again at once.
#[test]
fn what_a_follower_has_not_heard_of_is_waited_for_before_the_consumer_goes_back() {
    let fixture = following();
    for offset in [3, 9] {
        let pending = fixture.send(VERSION, &request("a", offset, 500));
        fixture.pass(499);
        assert!(pending.lock().is_none());
        fixture.pass(1);
        assert_eq!(told_later(&pending), (ErrorCode::OffsetNotAvailable, 2, 0), "offset {offset}");
    }
    let pending = fixture.send(VERSION, &request("a", 3, 500));
    take(&fixture, records(3..4, 4));
    assert_eq!(told_later(&pending), (ErrorCode::None, -1, size(1)));
    // Whoever does not wait hears so at once.
    assert_eq!(
        told(&only(fixture.call(VERSION, &request("a", 9, 0)))),
        (ErrorCode::OffsetNotAvailable, 2, 0)
    );
}

/// Records of one partition must not send the consumer of another away that is a little ahead of the follower.
#[test]
fn other_partitions_do_not_cut_the_wait_short() {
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
    let answer: FetchResponse = response(&other, VERSION);
    let [shared, other] = [0, 1].map(|at| told(&answer.responses[at].partitions[0]));
    assert_eq!((shared, other.0), ((ErrorCode::None, -1, 0), ErrorCode::None));
    assert!(other.2 > 0);
}

#[test]
fn only_the_leader_says_that_an_offset_is_gone() {
    let fixture = following();
    fixture.partition("shared", 0).log().delete_records(Offset(1)).unwrap();
    assert_eq!(ask(&fixture, "a", 0), SENT_BACK);
}

#[test]
fn a_follower_that_lacks_records_serves_none() {
    let fixture = restart_with_hole(following(), 1);
    assert_eq!(ask(&fixture, "a", 0), SENT_BACK, "it is in the ISR still");
}

#[test]
fn whoever_waits_at_a_follower_that_leaves_the_isr_goes_back_to_the_leader() {
    let fixture = following();
    let waiting = fixture.send(VERSION, &request("a", 2, 10_000));
    update_isr(&fixture, &[2, 3]);
    assert_eq!(told_later(&waiting), SENT_BACK);
    assert_eq!(ask(&fixture, "a", 0), SENT_BACK, "what is committed it might not hear of for long");
    update_isr(&fixture, &[1, 2, 3]);
    assert_eq!(ask(&fixture, "a", 0), (ErrorCode::None, -1, size(2)));
}

/// ADR 13.
#[test]
fn whoever_waits_at_a_follower_that_loses_contact_goes_back_to_the_leader() {
    let fixture = following();
    *fixture.metadata.contact_until.lock() = MonotonicMs(500);
    fixture.pass(500);
    let waiting = fixture.send(VERSION, &request("a", 2, 10_000));
    assert!(waiting.lock().is_none());
    fixture.pass(1);
    assert_eq!(told_later(&waiting), SENT_BACK);
    assert_eq!(ask(&fixture, "a", 0), SENT_BACK);
}

/// KIP-320: the epochs say who has old news.
#[test]
fn an_election_sends_consumers_of_a_follower_to_look_for_the_leader() {
    let fixture = following();
    let under = |epoch: i32, max_wait_ms: i32| {
        let mut request = request("a", 2, max_wait_ms);
        request.topics[0].partitions[0].current_leader_epoch = epoch;
        fixture.send(VERSION, &request)
    };
    assert_eq!(told_later(&under(2, 0)).0, ErrorCode::UnknownLeaderEpoch);
    let waiting = under(1, 10_000);
    assert!(waiting.lock().is_none());
    lead(&fixture, 3);
    assert_eq!(told_later(&waiting).0, ErrorCode::FencedLeaderEpoch);
    assert_eq!(told_later(&under(2, 0)), (ErrorCode::None, -1, 0), "it follows the next one");
}

/// After an unclean election the log is cut below what consumers have read.
#[test]
fn what_a_follower_has_cut_away_is_not_read_and_waits_count_anew() {
    let fixture = following();
    lead(&fixture, 3);
    let end = EpochEnd { leader_epoch: LeaderEpoch(1), end_offset: Offset(1) };
    take(&fixture, LeaderResponse { diverging: Some(end), ..answer(2, 3, 0) });
    assert_eq!(ask(&fixture, "a", 0), (ErrorCode::None, -1, size(1)));
    let min_bytes = i32::try_from(size(1)).unwrap();
    let waiting = fixture.send(VERSION, &FetchRequest { min_bytes, ..request("a", 1, 10_000) });
    let next = stamped(batch("value"), 1, 2);
    take(&fixture, LeaderResponse { records: next, ..answer(2, 1, 1) });
    assert!(waiting.lock().is_none());
    take(&fixture, answer(2, 2, 2));
    assert_eq!(told_later(&waiting), (ErrorCode::None, -1, size(1)));
}

fn send_reader_to_second(fixture: &Fixture) {
    fixture.pass(1);
    fetched(fixture, 2, 1, 0);
    assert_eq!(ask(fixture, "b", 0), go_to(2), "it was at the end last");
}

/// A fetch of broker 2 in its session.
fn follower_fetch(fixture: &Fixture, session_id: i32, session_epoch: i32, offset: i64) -> Pending {
    let mut request = request("", offset, 10_000);
    request.topics[0].partitions[0].current_leader_epoch = 0;
    request.topics[0].topic_id = TOPIC;
    let replica_state = ReplicaState { replica_id: 2, replica_epoch: -1 };
    fixture.send(16, &FetchRequest { replica_state, session_id, session_epoch, ..request })
}

/// Otherwise they would hear of each record with the next one only, or half a second later.
#[test]
fn a_follower_that_consumers_read_from_hears_at_once_what_is_committed() {
    for has_readers in [false, true] {
        let fixture = leading(1);
        if has_readers {
            send_reader_to_second(&fixture);
        }
        let first: FetchResponse = response(&follower_fetch(&fixture, 0, 0, 0), 16);
        let waiting = follower_fetch(&fixture, first.session_id, 1, 1);
        assert!(waiting.lock().is_none(), "it knows all");
        write(&fixture, batch("value")).unwrap();
        assert_eq!(only(response(&waiting, 16)).high_watermark, 1, "the record is not committed yet");
        fetched(&fixture, 3, 2, 0);
        // The fetch that commits it.
        let waiting = follower_fetch(&fixture, first.session_id, 2, 2);
        assert_eq!(fixture.partition("shared", 0).high_watermark(), Offset(2));
        assert_eq!(waiting.lock().is_some(), has_readers);
        if has_readers {
            assert_eq!(only(response(&waiting, 16)).high_watermark, 2);
            assert!(follower_fetch(&fixture, first.session_id, 3, 2).lock().is_none(), "once");
        }
    }
}

#[test]
fn a_follower_that_waits_for_records_hears_what_another_has_committed() {
    let fixture = leading(1);
    send_reader_to_second(&fixture);
    let first: FetchResponse = response(&follower_fetch(&fixture, 0, 0, 0), 16);
    write(&fixture, batch("value")).unwrap();
    let waiting = follower_fetch(&fixture, first.session_id, 1, 2);
    assert!(waiting.lock().is_none());
    fetched(&fixture, 3, 2, 0);
    assert_eq!(only(response(&waiting, 16)).high_watermark, 2);
}

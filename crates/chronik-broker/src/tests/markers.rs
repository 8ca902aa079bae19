//! Transaction markers in replicated partitions: sending them to other leaders, and leader changes.

use std::sync::Arc;

use bytes::Bytes;
use chronik_controller::TRANSACTIONS_TOPIC;
use chronik_metadata::{AssignPartition, CreateTopic, SetPartitionLeader, UpdateIsr};
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, encode_response};
use chronik_protocol::messages::describe_producers_request::TopicRequest;
use chronik_protocol::messages::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use chronik_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use chronik_protocol::messages::{
    DescribeProducersRequest, DescribeProducersResponse, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use chronik_protocol::records::BatchOptions;
use chronik_types::{ErrorCode, NodeId, PartitionIndex, TopicId};
use parking_lot::Mutex;

use super::leadership::{apply, elect_leader, idempotent_options, replica_fetch, three_brokers};
use super::transaction_coordinator::{add, add_as, begin, begin_as, end, end_as, state, state_of};
use super::{Fixture, Pending, code, take_response};
use crate::{PeerCallback, PeerChannel, PeerClient};

const NONE: ErrorCode = ErrorCode::None;
const TOPIC_A: TopicId = TopicId(21);

/// Mock leaders that hold `WriteTxnMarkers` requests until a test responds to them.
#[derive(Default)]
struct MockLeaders(Mutex<Vec<(PeerChannel, PeerCallback)>>);

impl PeerClient for MockLeaders {
    fn call(
        &self,
        _to: NodeId,
        channel: PeerChannel,
        _address: (String, u16),
        _frame: Bytes,
        done: PeerCallback,
    ) {
        if matches!(channel, PeerChannel::Markers | PeerChannel::SlowMarkers) {
            self.0.lock().push((channel, done));
        }
    }
}

impl MockLeaders {
    /// Responds to the newest request, which has one marker.
    fn respond(&self, partition_index: i32, code: ErrorCode) {
        let (_, done) = self.0.lock().pop().expect("a marker was sent");
        let partitions = vec![WritableTxnMarkerPartitionResult { partition_index, error_code: code.code() }];
        let topics = vec![WritableTxnMarkerTopicResult { name: "a".to_owned(), partitions }];
        let markers = vec![WritableTxnMarkerResult { topics, ..Default::default() }];
        let frame = encode_response(0, &WriteTxnMarkersResponse { markers }, 2).unwrap();
        done(Ok(frame.slice(FRAME_LENGTH_BYTES..)));
    }

    fn channels(&self) -> Vec<PeerChannel> {
        self.0.lock().iter().map(|(channel, _)| *channel).collect()
    }
}

/// Creates a topic of two partitions whose only replica is on `node`.
fn create_on(fixture: &Fixture, name: &str, topic_id: TopicId, node: NodeId) {
    let mut commands = vec![CreateTopic::new(name, topic_id, 2, 1).into()];
    for index in [0, 1].map(PartitionIndex) {
        commands.push(AssignPartition::new(topic_id, index, &[node]).into());
        commands.push(SetPartitionLeader::new(topic_id, index, Some(node)).into());
        commands.push(UpdateIsr::new(topic_id, index, &[node], None).into());
    }
    apply(fixture, commands);
}

/// This broker coordinates all transactions, and broker 2 leads `a`.
fn coordinator() -> (Fixture, Arc<MockLeaders>) {
    let leaders = Arc::new(MockLeaders::default());
    let fixture = three_brokers().kill_and_restart(Arc::clone(&leaders) as Arc<dyn PeerClient>);
    create_on(&fixture, TRANSACTIONS_TOPIC, TopicId(20), NodeId(1));
    create_on(&fixture, "a", TOPIC_A, NodeId(2));
    fixture.advance(1);
    (fixture, leaders)
}

#[test]
fn a_marker_waits_until_its_partition_has_a_leader() {
    let (fixture, leaders) = coordinator();
    let elect =
        |leader| apply(&fixture, vec![SetPartitionLeader::new(TOPIC_A, PartitionIndex(0), leader).into()]);
    let producer = begin(&fixture);
    assert_eq!(add(&fixture, producer, &[0]), [NONE]);
    elect(None);
    assert_eq!(end(&fixture, producer, true), NONE);
    fixture.advance(60_000);
    assert_eq!((&*state(&fixture), leaders.channels()), ("PrepareCommit", vec![]));
    elect(Some(NodeId(2)));
    fixture.advance(1);
    leaders.respond(0, NONE);
    assert_eq!(state(&fixture), "CompleteCommit");
}

#[test]
fn a_partition_that_is_slow_to_commit_markers_delays_only_its_own_transactions() {
    let (fixture, leaders) = coordinator();
    let commit = |id, partition| {
        let producer = begin_as(&fixture, id);
        assert_eq!(add_as(&fixture, id, producer, &[partition]), [NONE]);
        assert_eq!(end_as(&fixture, id, producer, true), NONE);
    };
    commit("stuck", 1);
    leaders.respond(1, ErrorCode::RequestTimedOut);
    fixture.advance(100);
    commit("free", 0);
    assert_eq!(leaders.channels(), [PeerChannel::SlowMarkers, PeerChannel::Markers]);
    leaders.respond(0, NONE);
    assert_eq!(["stuck", "free"].map(|id| state_of(&fixture, id)), ["PrepareCommit", "CompleteCommit"]);
    leaders.respond(1, NONE);
    assert_eq!(state_of(&fixture, "stuck"), "CompleteCommit");
}

/// This broker leads `shared-0`, whose first record has opened a transaction and is committed.
fn leader() -> Fixture {
    let fixture = three_brokers();
    let records = super::leadership::batch(BatchOptions { is_transactional: true, ..idempotent_options(0) });
    let (now, origin) = (fixture.broker.cluster.clock.now(), chronik_log::AppendOrigin::Coordinator);
    fixture.partition("shared", 0).append(now, records[..].into(), origin, Box::new(|_, _| ()));
    replicate(&fixture, 1);
    fixture
}

fn replicate(fixture: &Fixture, end_offset: i64) {
    for node in [2, 3] {
        replica_fetch(fixture, node, end_offset, 0);
    }
}

/// Aborts that transaction. A coordinator sends the expected leader epoch, and Kafka's `Admin` sends none.
fn abort(fixture: &Fixture, leader_epochs: Vec<i32>) -> Pending {
    let topics =
        vec![WritableTxnMarkerTopic { name: "shared".to_owned(), partition_indexes: vec![0], leader_epochs }];
    let marker = WritableTxnMarker {
        producer_id: idempotent_options(0).producer_id.get(),
        topics,
        ..Default::default()
    };
    fixture.send(2, &WriteTxnMarkersRequest { markers: vec![marker] })
}

fn outcome(pending: &Pending) -> ErrorCode {
    let response: WriteTxnMarkersResponse = take_response(pending, 2);
    code(response.markers[0].topics[0].partitions[0].error_code)
}

#[test]
fn a_slow_marker_times_out_quickly_and_the_last_stable_offset_waits_for_its_commit() {
    let fixture = leader();
    let partition = fixture.partition("shared", 0);
    let first = abort(&fixture, vec![partition.leader_epoch().get()]);
    fixture.advance(500);
    assert_eq!((outcome(&first), partition.last_stable_offset().get()), (ErrorCode::RequestTimedOut, 0));
    let again = abort(&fixture, vec![partition.leader_epoch().get()]);
    assert!(again.lock().is_none());
    replicate(&fixture, 2);
    assert_eq!((outcome(&again), partition.last_stable_offset().get()), (NONE, 2));
}

/// Kafka's Admin does not retry `REQUEST_TIMED_OUT`.
#[test]
fn an_operators_abort_waits_for_slow_followers() {
    let fixture = leader();
    let pending = abort(&fixture, Vec::new());
    fixture.advance(2_000);
    replicate(&fixture, 2);
    assert_eq!(outcome(&pending), NONE);
}

#[test]
fn an_open_transaction_survives_leader_changes() {
    let fixture = leader();
    let partition = fixture.partition("shared", 0);
    let elect_again = || [2, 1].map(|node| elect_leader(&fixture, node));
    elect_again();
    replicate(&fixture, 1);
    assert_eq!((partition.last_stable_offset().get(), partition.high_watermark().get()), (0, 1));
    let pending = abort(&fixture, vec![partition.leader_epoch().get()]);
    replicate(&fixture, 2);
    assert_eq!(outcome(&pending), NONE);
    elect_again();
    assert_eq!(partition.last_stable_offset().get(), 2);
}

/// `kafka-transactions.sh find-hanging --broker-id` queries one broker for all of its replicas.
#[test]
fn a_follower_describes_its_producers() {
    let fixture = leader();
    elect_leader(&fixture, 2);
    create_on(&fixture, "a", TOPIC_A, NodeId(2));
    let topics =
        ["shared", "a"].map(|name| TopicRequest { name: name.to_owned(), partition_indexes: vec![0] });
    let response: DescribeProducersResponse =
        fixture.call(0, &DescribeProducersRequest { topics: topics.to_vec() });
    let [followed, elsewhere] = [0, 1].map(|at| &response.topics[at].partitions[0]);
    assert_eq!(
        (code(followed.error_code), code(elsewhere.error_code)),
        (NONE, ErrorCode::NotLeaderOrFollower)
    );
    assert_eq!(followed.active_producers[0].current_txn_start_offset, 0);
}

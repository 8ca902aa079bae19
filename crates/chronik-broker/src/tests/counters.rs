//! Counters that reach their limits while requests are in flight. See `docs/contributing/counters.md`.

use std::sync::mpsc;

use chronik_metadata::{
    CommandBatch, MetadataLog as _, PartitionKey, ProposeError, QuorumState, RaiseLeaderEpoch,
    RaiseProducerId, SetFormatVersion, SetPartitionLeader,
};
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, encode_request};
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use chronik_protocol::messages::{
    DescribeQuorumRequest, DescribeQuorumResponse, FetchRequest, FetchResponse, InitProducerIdRequest,
    InitProducerIdResponse, ProduceResponse, describe_quorum_request,
};
use chronik_protocol::records::BatchOptions;
use chronik_types::{ErrorCode, LeaderEpoch, NodeId, PartitionIndex, ProducerEpoch, ProducerId, Term};

use super::leadership::{TOPIC, apply, idempotent_options, produce_with, replica_fetch, three_brokers};
use super::{Fixture, Pending, code, take_response};
use crate::reply::{Reply, ResponsePart};

const INDEX: PartitionIndex = PartitionIndex(0);

/// Lets the followers catch up, and returns the offset or the error of each produce request.
fn replicate(fixture: &Fixture, requests: &[Pending]) -> Vec<Result<i64, ErrorCode>> {
    for node in [2, 3] {
        replica_fetch(fixture, node, fixture.partition("shared", 0).log().log_end_offset().get(), 0);
    }
    let result = |pending| {
        let response: ProduceResponse = take_response(pending, 9);
        let partition = &response.responses[0].partition_responses[0];
        if partition.error_code == 0 { Ok(partition.base_offset) } else { Err(code(partition.error_code)) }
    };
    requests.iter().map(result).collect()
}

/// A fetch of `t-0` from offset 0 that waits for records.
fn fetch(session_id: i32, session_epoch: i32) -> FetchRequest {
    let partitions = vec![FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = vec![FetchTopic { topic: "t".to_owned(), partitions, ..Default::default() }];
    FetchRequest { max_wait_ms: 1_000, min_bytes: 1, session_id, session_epoch, topics, ..Default::default() }
}

#[test]
fn sequences_wrap_while_batches_and_their_retries_are_in_flight() {
    let fixture = three_brokers();
    let sequences = [i32::MAX - 1, i32::MAX, 0, 1, i32::MAX, 0, 2];
    let requests = sequences.map(|sequence| produce_with(&fixture, 9, idempotent_options(sequence)));
    assert!(requests.iter().all(|pending| pending.lock().is_none()));
    assert_eq!(replicate(&fixture, &requests), [0, 1, 2, 3, 1, 2, 4].map(Ok));
}

/// The client bumps the epoch itself, and takes a new id after the last one.
#[test]
fn an_idempotent_producer_uses_its_last_epoch_while_earlier_batches_are_in_flight() {
    let fixture = three_brokers();
    let batches =
        [(9, i16::MAX - 1, 0), (9, i16::MAX, 0), (9, i16::MAX - 1, 1), (9, i16::MAX, 1), (10, 0, 0)];
    let requests = batches.map(|(id, epoch, sequence)| {
        let (producer_id, producer_epoch) = (ProducerId(id), ProducerEpoch(epoch));
        produce_with(
            &fixture,
            9,
            BatchOptions { producer_id, producer_epoch, ..idempotent_options(sequence) },
        )
    });
    let expected = [Ok(0), Ok(1), Err(ErrorCode::InvalidProducerEpoch), Ok(2), Ok(3)];
    assert_eq!(replicate(&fixture, &requests), expected);
}

#[test]
fn an_election_after_the_last_leader_epoch_is_refused_and_the_leader_keeps_serving() {
    let fixture = three_brokers();
    let partition = PartitionKey { topic_id: TOPIC, index: INDEX }.into();
    apply(&fixture, vec![SetFormatVersion::new(9).into()]);
    apply(&fixture, vec![RaiseLeaderEpoch { partition, leader_epoch: i32::MAX }.into()]);
    let before = produce_with(&fixture, 9, idempotent_options(0));
    let elect = SetPartitionLeader::new(TOPIC, INDEX, Some(NodeId(2)));
    let restore = RaiseLeaderEpoch { partition, leader_epoch: 0 };
    for command in [elect.into(), restore.into()] {
        let (sender, outcome) = mpsc::channel();
        fixture
            .metadata
            .propose(CommandBatch::new(vec![command]), Box::new(move |it| sender.send(it).unwrap()));
        let Ok(Err(ProposeError::Refused { error, .. })) = outcome.try_recv() else { panic!("not refused") };
        assert_eq!(error.to_string(), "an epoch of shared-0 has reached its maximum value");
    }
    let after = produce_with(&fixture, 9, idempotent_options(1));
    assert_eq!(replicate(&fixture, &[before, after]), [Ok(0), Ok(1)]);
    assert_eq!(fixture.partition("shared", 0).log().latest_epoch(), Some(LeaderEpoch(i32::MAX)));
}

#[test]
fn a_fetch_session_epoch_wraps_to_one_while_a_fetch_is_parked() {
    let fixture = Fixture::new();
    fixture.create_topic("t", 1, &[]);
    let id = fixture.call::<_, FetchResponse>(11, &FetchRequest { max_wait_ms: 0, ..fetch(0, 0) }).session_id;
    fixture.broker.fetch_sessions.set_epoch(id, i32::MAX);
    let parked = fixture.send(11, &fetch(id, i32::MAX));
    let repeated: FetchResponse = fixture.call(11, &fetch(id, i32::MAX));
    assert_eq!(code(repeated.error_code), ErrorCode::InvalidFetchSessionEpoch);
    assert!(parked.lock().is_none());
    fixture.append("t", 0, &[1], BatchOptions::default());
    for pending in [parked, fixture.send(11, &fetch(id, 1))] {
        let response: FetchResponse = take_response(&pending, 11);
        assert_eq!((response.error_code, response.session_id), (0, id));
        assert!(response.responses[0].partitions[0].records.as_ref().is_some_and(|it| !it.is_empty()));
    }
}

#[test]
fn parked_requests_get_their_correlation_ids_across_the_wrap() {
    let fixture = Fixture::new();
    fixture.create_topic("t", 1, &[]);
    let ids = [i32::MAX, i32::MIN, -1, 0];
    let requests = ids.map(|id| {
        let frame = encode_request(id, None, &fetch(0, -1), 11).unwrap();
        fixture.send_frame(&frame.slice(FRAME_LENGTH_BYTES..))
    });
    assert!(requests.iter().all(|pending| pending.lock().is_none()));
    fixture.append("t", 0, &[1], BatchOptions::default());
    let returned = requests.map(|pending| {
        let Some(Reply::Response(response)) = pending.lock().take() else { panic!("no response") };
        let ResponsePart::Bytes(frame) = &response.parts[0] else { panic!("no header") };
        i32::from_be_bytes(frame[FRAME_LENGTH_BYTES..][..4].try_into().unwrap())
    });
    assert_eq!(returned, ids);
}

/// An import or a restore decides where the ids continue.
#[test]
fn the_last_block_of_producer_ids_serves_waiting_requests_and_later_ones_are_refused() {
    let fixture = Fixture::new();
    apply(&fixture, vec![SetFormatVersion::new(9).into()]);
    apply(&fixture, vec![RaiseProducerId { next_producer_id: i64::MAX - 1_000 }.into()]);
    let send = || fixture.send(5, &InitProducerIdRequest { transactional_id: None, ..Default::default() });
    let result = |pending: &Pending| {
        let response: InitProducerIdResponse = take_response(pending, 5);
        (code(response.error_code), response.producer_id)
    };
    fixture.metadata.hold();
    let requests: Vec<_> = (0..1_001).map(|_| send()).collect();
    fixture.metadata.release();
    let refused = (ErrorCode::CoordinatorLoadInProgress, -1);
    let expected = (i64::MAX - 1_000..i64::MAX).map(|id| (ErrorCode::None, id)).chain([refused]);
    assert!(requests.iter().map(result).eq(expected));
    assert_eq!(result(&send()), refused);
}

#[test]
fn a_raft_term_beyond_31_bits_is_described_as_the_maximum_epoch() {
    let fixture = Fixture::new();
    let quorum = QuorumState { term: Term(1 << 31), ..fixture.metadata.quorum() };
    *fixture.metadata.quorum.lock() = Some(quorum);
    let partitions = vec![describe_quorum_request::PartitionData { partition_index: 0 }];
    let topic =
        describe_quorum_request::TopicData { topic_name: "__cluster_metadata".to_owned(), partitions };
    let response: DescribeQuorumResponse = fixture.call(1, &DescribeQuorumRequest { topics: vec![topic] });
    assert_eq!(response.topics[0].partitions[0].leader_epoch, i32::MAX);
}

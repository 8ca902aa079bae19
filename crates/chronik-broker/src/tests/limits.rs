//! Limits on the memory of one request, on transactional ids and on producer ids. The coordinator's tests cover
//! the limits on groups.

use std::sync::Arc;

use chronik_protocol::frame::{FRAME_LENGTH_BYTES, encode_request};
use chronik_protocol::messages::describe_configs_request::DescribeConfigsResource;
use chronik_protocol::messages::describe_producers_request::TopicRequest;
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use chronik_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use chronik_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use chronik_protocol::messages::{
    DeleteTopicsRequest, DeleteTopicsResponse, DescribeConfigsRequest, DescribeConfigsResponse,
    DescribeGroupsRequest, DescribeProducersRequest, DescribeProducersResponse, DescribeTransactionsRequest,
    DescribeTransactionsResponse, FetchRequest, FetchResponse, FindCoordinatorRequest, InitProducerIdRequest,
    InitProducerIdResponse, OffsetCommitRequest, OffsetFetchRequest, OffsetFetchResponse, ProduceResponse,
};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_types::{ErrorCode, Limit, LimitKind, ProducerEpoch, ProducerId};

use super::groups::coordinating;
use super::transaction_coordinator::begin_as;
use super::{Fixture, Pending, Task, code, produce, take_response};
use crate::peer::CLIENT_ID;
use crate::reply::Reply;

const OK: ErrorCode = ErrorCode::None;
const REJECTED: ErrorCode = ErrorCode::PolicyViolation;
const DAY_MS: u64 = 86_400_000;

fn set(fixture: &Fixture, kind: LimitKind, max: u64) -> Arc<Limit> {
    let limit = fixture.broker.limits().into_iter().find(|limit| limit.kind() == kind).unwrap();
    limit.set_max(max);
    limit
}

fn is_closed_as_too_large(pending: &Pending) -> bool {
    matches!(&*pending.lock(), Some(Reply::Close(reason)) if reason.contains("max.request.memory.bytes"))
}

#[test]
fn an_offset_fetch_above_the_memory_limit_gets_an_error_for_each_group() {
    let fixture = coordinating();
    let limit = set(&fixture, LimitKind::RequestMemory, 1 << 20);
    let old = |count: i32| {
        let topic = OffsetFetchRequestTopic { name: "t".to_owned(), partition_indexes: (0..count).collect() };
        OffsetFetchRequest { group_id: "g".to_owned(), topics: Some(vec![topic]), ..Default::default() }
    };
    let response: OffsetFetchResponse = fixture.call(7, &old(7_000));
    assert_eq!((code(response.error_code), response.topics[0].partitions.len()), (OK, 7_000));
    let response: OffsetFetchResponse = fixture.call(7, &old(9_000));
    assert_eq!((code(response.error_code), response.topics.len()), (REJECTED, 0));
    assert!(is_closed_as_too_large(&fixture.send(1, &old(9_000))), "version 1 has no error for a group");

    let topic = OffsetFetchRequestTopics {
        name: "t".to_owned(),
        partition_indexes: (0..9_000).collect(),
        ..Default::default()
    };
    let group = |id: &str| OffsetFetchRequestGroup {
        group_id: id.to_owned(),
        topics: Some(vec![topic.clone()]),
        ..Default::default()
    };
    let request = OffsetFetchRequest { groups: vec![group("a"), group("b")], ..Default::default() };
    let response: OffsetFetchResponse = fixture.call(9, &request);
    let errors: Vec<_> =
        response.groups.iter().map(|group| (group.group_id.as_str(), code(group.error_code))).collect();
    assert_eq!(errors, [("a", REJECTED), ("b", REJECTED)]);
    assert_eq!(limit.refused_count(), 3);
}

#[test]
fn other_requests_above_the_memory_limit_close_their_connection() {
    let fixture = coordinating();
    let limit = set(&fixture, LimitKind::RequestMemory, 1 << 20);
    let groups = |groups| DescribeGroupsRequest { groups, ..Default::default() };
    let keys = FindCoordinatorRequest { coordinator_keys: vec![String::new(); 5_000], ..Default::default() };
    let partitions = vec![OffsetCommitRequestPartition::default(); 100];
    let topics = vec![OffsetCommitRequestTopic { name: "t".to_owned(), partitions, ..Default::default() }];
    let commit = OffsetCommitRequest { group_id: "g".repeat(30_000), topics, ..Default::default() };
    let sent = [
        fixture.send(5, &groups(vec!["g".to_owned(); 5_000])),
        fixture.send(5, &groups(vec!["g".repeat(30_000); 20])),
        fixture.send(4, &keys),
        fixture.send(
            0,
            &DescribeProducersRequest {
                topics: vec![TopicRequest {
                    name: "t".repeat(30_000),
                    partition_indexes: (0..100).collect(),
                }],
            },
        ),
        fixture.send(8, &commit),
        fixture.send(9, &produce::request(1, &vec![("t", 0, &[][..]); 5_000])),
    ];
    assert_eq!(sent.each_ref().map(is_closed_as_too_large), [true; 6]);
    assert_eq!(limit.refused_count(), 6);
}

#[test]
fn a_low_memory_limit_does_not_reject_inter_broker_requests() {
    let fixture = Fixture::new();
    set(&fixture, LimitKind::RequestMemory, 1 << 20);
    let partitions = (0..10_000).map(|partition| FetchPartition { partition, ..Default::default() });
    let topic = FetchTopic { topic: "t".to_owned(), partitions: partitions.collect(), ..Default::default() };
    let request = FetchRequest { topics: vec![topic], ..Default::default() };
    assert!(is_closed_as_too_large(&fixture.send(12, &request)));
    let frame = encode_request(77, Some(CLIENT_ID), &request, 12).unwrap();
    let fetched: FetchResponse = take_response(&fixture.send_frame(&frame.slice(FRAME_LENGTH_BYTES..)), 12);
    assert_eq!(fetched.responses[0].partitions.len(), 10_000);
}

#[test]
fn large_descriptions_are_not_repeated_and_configs_stop_at_the_memory_limit() {
    let fixture = coordinating();
    let topic = TopicRequest { name: "t".to_owned(), partition_indexes: vec![0, 1] };
    let response: DescribeProducersResponse =
        fixture.call(0, &DescribeProducersRequest { topics: vec![topic; 3] });
    assert_eq!(response.topics.iter().map(|topic| topic.partitions.len()).sum::<usize>(), 2);
    let request = DescribeTransactionsRequest { transactional_ids: vec!["id".to_owned(); 3] };
    assert_eq!(fixture.call::<_, DescribeTransactionsResponse>(0, &request).transaction_states.len(), 1);

    fixture.create_topic("u", 1, &[]);
    set(&fixture, LimitKind::RequestMemory, 2_000);
    let topic = |name: &str| DescribeConfigsResource {
        resource_type: 2,
        resource_name: name.to_owned(),
        configuration_keys: None,
    };
    let request = DescribeConfigsRequest { resources: vec![topic("t"), topic("u")], ..Default::default() };
    let response: DescribeConfigsResponse = fixture.call(4, &request);
    assert_eq!(
        response.results.iter().map(|result| code(result.error_code)).collect::<Vec<_>>(),
        [OK, REJECTED]
    );
}

fn init(fixture: &Fixture, id: &str) -> ErrorCode {
    let request = InitProducerIdRequest {
        transactional_id: Some(id.to_owned()),
        transaction_timeout_ms: 10_000,
        ..Default::default()
    };
    code(fixture.call::<_, InitProducerIdResponse>(4, &request).error_code)
}

#[test]
fn new_transactional_ids_are_rejected_at_the_limit_until_others_expire() {
    let fixture = Fixture::new();
    begin_as(&fixture, "a");
    begin_as(&fixture, "b");
    set(&fixture, LimitKind::TransactionalIds, 2);
    assert_eq!((init(&fixture, "c"), init(&fixture, "a")), (REJECTED, OK));
    let limit = set(&fixture, LimitKind::TransactionalIds, 1);
    let fixture = fixture.restart();
    set(&fixture, LimitKind::TransactionalIds, 1);
    for _ in 0..100 {
        fixture.advance(1);
        init(&fixture, "a");
        init(&fixture, "b");
    }
    assert_eq!([init(&fixture, "a"), init(&fixture, "b"), init(&fixture, "c")], [OK, OK, REJECTED]);
    let before = limit.used();
    fixture.advance(8 * DAY_MS);
    assert_eq!(limit.used(), before - 2);
}

/// Produces one record of an idempotent producer to partition `index` of `t`.
fn produce_as(fixture: &Fixture, producer_id: i64, sequence: i32, index: i32) -> (ErrorCode, String) {
    let options = BatchOptions {
        producer_id: ProducerId(producer_id),
        producer_epoch: ProducerEpoch(0),
        base_sequence: sequence,
        ..Default::default()
    };
    let mut batch = BatchBuilder::new(options);
    batch.append(fixture.broker.cluster.clock.now().wall, None, Some(b"value"), &[]).unwrap();
    let mut response: ProduceResponse =
        fixture.call(9, &produce::request(1, &[("t", index, &batch.finish().unwrap())]));
    let partition = response.responses[0].partition_responses.remove(0);
    (code(partition.error_code), partition.error_message.unwrap_or_default())
}

#[test]
fn new_producers_are_rejected_at_the_partition_or_node_limit_until_others_expire() {
    let fixture = Fixture::new();
    fixture.create_topic("t", 2, &[]);
    set(&fixture, LimitKind::PartitionProducers, 2);
    let states = set(&fixture, LimitKind::ProducerStates, 3);
    assert_eq!([1, 2].map(|id| produce_as(&fixture, id, 0, 0).0), [OK; 2]);
    let (error, message) = produce_as(&fixture, 3, 0, 0);
    assert!(error == REJECTED && message.contains("max.producers.per.partition=2"), "{error} {message}");
    assert_eq!(produce_as(&fixture, 3, 0, 1).0, OK);
    let (error, message) = produce_as(&fixture, 4, 0, 1);
    assert!(error == REJECTED && message.contains("max.producer.states=3"), "{error} {message}");
    assert_eq!(produce_as(&fixture, 1, 1, 0).0, OK, "a known producer");
    assert_eq!(produce_as(&fixture, -1, -1, 0).0, OK, "a producer without an id");
    fixture.advance(DAY_MS);
    fixture.run(Task::Maintenance);
    assert_eq!((states.used(), produce_as(&fixture, 4, 0, 0).0), (0, OK));
}

#[test]
fn recovered_producers_above_the_limit_keep_working_until_their_topic_is_deleted() {
    let fixture = Fixture::new();
    fixture.create_topic("t", 1, &[]);
    assert_eq!([1, 2].map(|id| produce_as(&fixture, id, 0, 0).0), [OK; 2]);
    let fixture = fixture.restart();
    let states = set(&fixture, LimitKind::ProducerStates, 1);
    assert_eq!(
        [(3, 0), (1, 1), (2, 1)].map(|(id, sequence)| produce_as(&fixture, id, sequence, 0).0),
        [REJECTED, OK, OK]
    );
    assert_eq!(states.used(), 2);
    let request =
        DeleteTopicsRequest { topic_names: vec!["t".to_owned()], timeout_ms: 1_000, ..Default::default() };
    let _: DeleteTopicsResponse = fixture.call(5, &request);
    fixture.advance(60_000);
    fixture.run(Task::Maintenance);
    assert_eq!(states.used(), 0);
}

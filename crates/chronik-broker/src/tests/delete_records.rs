//! `DeleteRecords`, and the traffic counters.

use chronik_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use chronik_protocol::messages::{
    DeleteRecordsRequest, DeleteRecordsResponse, DeleteTopicsRequest, DeleteTopicsResponse,
};
use chronik_protocol::records::BatchOptions;
use chronik_types::ErrorCode;

use super::{Fixture, code};

pub(super) fn delete(
    fixture: &Fixture,
    version: i16,
    topic: &str,
    index: i32,
    offset: i64,
) -> (ErrorCode, i64) {
    let partitions = vec![DeleteRecordsPartition { partition_index: index, offset }];
    let request = DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic { name: topic.to_owned(), partitions }],
        timeout_ms: 1_000,
    };
    let response: DeleteRecordsResponse = fixture.call(version, &request);
    let [topic_result] = &response.topics[..] else { panic!("{response:?}") };
    assert_eq!(topic_result.name, topic);
    let [result] = &topic_result.partitions[..] else { panic!("{response:?}") };
    assert_eq!(result.partition_index, index);
    (code(result.error_code), result.low_watermark)
}

#[test]
fn delete_records_advances_the_log_start_in_every_version() {
    for version in 0..=2 {
        let fixture = Fixture::new();
        fixture.create_topic("a", 1, &[]);
        fixture.append("a", 0, &[1, 2, 3, 4, 5], BatchOptions::default());
        let start = || fixture.partition("a", 0).log().log_start_offset().get();
        assert_eq!(delete(&fixture, version, "a", 0, 2), (ErrorCode::None, 2));
        assert_eq!(start(), 2);
        assert_eq!(
            delete(&fixture, version, "a", 0, 1),
            (ErrorCode::None, 2),
            "the log start never decreases"
        );
        assert_eq!(delete(&fixture, version, "a", 0, 6), (ErrorCode::OffsetOutOfRange, -1));
        assert_eq!(delete(&fixture, version, "a", 0, -2), (ErrorCode::OffsetOutOfRange, -1));
        assert_eq!(start(), 2);
        assert_eq!(delete(&fixture, version, "a", 0, -1), (ErrorCode::None, 5), "up to the high watermark");
        assert_eq!(start(), 5);
        assert_eq!(delete(&fixture, version, "a", 0, 5), (ErrorCode::None, 5));
        assert_eq!(fixture.append("a", 0, &[6], BatchOptions::default()), 5, "offsets are not reused");
    }
}

#[test]
fn unknown_partitions_and_internal_topics_are_rejected() {
    let fixture = Fixture::new();
    fixture.create_topic("a", 1, &[]);
    fixture.create_topic("__consumer_offsets", 1, &[]);
    assert_eq!(delete(&fixture, 2, "missing", 0, 0), (ErrorCode::UnknownTopicOrPartition, -1));
    assert_eq!(delete(&fixture, 2, "a", 1, 0), (ErrorCode::UnknownTopicOrPartition, -1));
    assert_eq!(delete(&fixture, 2, "a", -1, 0), (ErrorCode::UnknownTopicOrPartition, -1));
    assert_eq!(delete(&fixture, 2, "__consumer_offsets", 0, 0), (ErrorCode::InvalidTopicException, -1));
    assert_eq!(delete(&fixture, 2, "__transaction_state", 0, 0), (ErrorCode::UnknownTopicOrPartition, -1));
}

#[test]
fn only_compact_only_topics_reject_delete_records() {
    let fixture = Fixture::new();
    for (name, policy, expected) in [
        ("compacted", "compact", (ErrorCode::PolicyViolation, -1)),
        ("both", "compact,delete", (ErrorCode::None, 0)),
        ("kept-for-ever", "", (ErrorCode::None, 0)),
    ] {
        fixture.create_topic(name, 1, &[("cleanup.policy", policy)]);
        assert_eq!(delete(&fixture, 2, name, 0, 0), expected, "{name}");
    }
}

#[test]
fn delete_records_for_a_partition_on_another_broker_gets_not_leader() {
    let fixture = Fixture::new();
    fixture.add_broker(2, false);
    fixture.create_topic("a", 2, &[]);
    let image = fixture.image();
    let topic = image.topic("a").unwrap();
    let elsewhere = topic.partitions().find(|(_, found)| !found.replicas.contains(&super::NODE)).unwrap().0;
    assert_eq!(delete(&fixture, 2, "a", elsewhere.get(), 0), (ErrorCode::NotLeaderOrFollower, -1));
}

#[test]
fn traffic_is_counted_per_topic_and_totals_survive_a_deletion() {
    let fixture = Fixture::new();
    fixture.create_topic("a", 2, &[]);
    fixture.create_topic("b", 1, &[]);
    fixture.append("a", 0, &[1, 2, 3], BatchOptions::default());
    fixture.append("a", 1, &[4], BatchOptions::default());
    fixture.append("b", 0, &[5], BatchOptions::default());
    let traffic = fixture.broker.partitions.traffic();
    let messages =
        |topic: &str| traffic.topics.get(topic).map(|topic| (topic.messages_in, topic.produce_requests));
    assert_eq!((messages("a"), messages("b")), (Some((4, 2)), Some((1, 1))));
    assert_eq!(traffic.total.messages_in, 5);
    assert_eq!(traffic.total.bytes_in, traffic.topics.values().map(|topic| topic.bytes_in).sum::<u64>());

    let request =
        DeleteTopicsRequest { topic_names: vec!["a".to_owned()], timeout_ms: 1_000, ..Default::default() };
    let _: DeleteTopicsResponse = fixture.call(5, &request);
    let traffic = fixture.broker.partitions.traffic();
    assert!(!traffic.topics.contains_key("a"));
    assert_eq!(traffic.total.messages_in, 5, "totals never decrease");
}

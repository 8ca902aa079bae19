//! Admin requests that wait for slow metadata proposals.

use std::sync::Arc;

use chronik_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use chronik_protocol::messages::create_topics_request::CreatableTopic;
use chronik_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse,
};
use chronik_types::{ErrorCode, TopicId};

use super::{Fixture, code, take_response};

fn request(names: &[&str], timeout_ms: i32) -> CreateTopicsRequest {
    let topics = names
        .iter()
        .map(|name| CreatableTopic {
            name: (*name).to_owned(),
            num_partitions: 1,
            replication_factor: 1,
            ..Default::default()
        })
        .collect();
    CreateTopicsRequest { topics, timeout_ms, ..Default::default() }
}

#[test]
fn the_response_waits_until_all_proposals_are_applied() {
    let fixture = Fixture::new();
    let idle_count = fixture.timer_count();
    fixture.metadata.hold();
    let pending = fixture.send(7, &request(&["a", "b"], 1_000));
    fixture.advance(999);
    assert!(pending.lock().is_none());
    assert_eq!(fixture.metadata.release(), 2, "each topic has its own proposal");
    let response: CreateTopicsResponse = take_response(&pending, 7);
    assert!(response.topics.iter().all(|result| result.error_code == 0 && result.topic_id != TopicId::ZERO));
    assert_eq!(fixture.timer_count(), idle_count);
    fixture.advance(10);
    assert!(pending.lock().is_none(), "the timeout sends no second response");
}

#[test]
fn a_proposal_that_times_out_returns_request_timed_out_and_is_still_applied() {
    let fixture = Fixture::new();
    fixture.create_topic("old", 1, &[]);
    fixture.metadata.hold();
    let created = fixture.send(7, &request(&["a", "no/slash"], 1_000));
    let topics = vec![CreatePartitionsTopic { name: "old".to_owned(), count: 2, assignments: None }];
    let grown = fixture.send(3, &CreatePartitionsRequest { topics, timeout_ms: 1_000, validate_only: false });
    let topic_names = vec!["old".to_owned(), "missing".to_owned()];
    let deleted =
        fixture.send(5, &DeleteTopicsRequest { topic_names, timeout_ms: 1_000, ..Default::default() });
    fixture.advance(1_000);
    let created: CreateTopicsResponse = take_response(&created, 7);
    assert_eq!(code(created.topics[0].error_code), ErrorCode::RequestTimedOut);
    assert_eq!((created.topics[0].topic_id, created.topics[0].num_partitions), (TopicId::ZERO, -1));
    assert_eq!(code(created.topics[1].error_code), ErrorCode::InvalidTopicException);
    let grown: CreatePartitionsResponse = take_response(&grown, 3);
    assert_eq!(code(grown.results[0].error_code), ErrorCode::RequestTimedOut);
    let deleted: DeleteTopicsResponse = take_response(&deleted, 5);
    let error = |name: &str| {
        deleted.responses.iter().find(|result| result.name.as_deref() == Some(name)).unwrap().error_code
    };
    assert_eq!(code(error("old")), ErrorCode::RequestTimedOut);
    assert_eq!(code(error("missing")), ErrorCode::UnknownTopicOrPartition);
    fixture.metadata.release();
    assert!(fixture.image().topic("a").is_some(), "the proposal was still applied");
    assert!(fixture.image().topic("old").is_none());
}

/// Matches Kafka, whose controller drops operations that it has not started by the deadline.
#[test]
fn a_request_with_a_non_positive_timeout_changes_nothing() {
    let fixture = Fixture::new();
    fixture.create_topic("old", 1, &[]);
    let before = fixture.image();
    let late = |number: i16| assert_eq!(code(number), ErrorCode::RequestTimedOut);
    let grown = vec![CreatePartitionsTopic { name: "old".to_owned(), count: 2, assignments: None }];
    let old = || vec!["old".to_owned()];
    for timeout_ms in [0, -1, i32::MIN] {
        let response: CreateTopicsResponse = fixture.call(7, &request(&["a", "no/slash"], timeout_ms));
        assert_eq!(response.topics.len(), 2);
        late(response.topics[0].error_code);
        late(response.topics[1].error_code);
        let request = CreatePartitionsRequest { topics: grown.clone(), timeout_ms, validate_only: false };
        let response: CreatePartitionsResponse = fixture.call(3, &request);
        late(response.results[0].error_code);
        let request = DeleteTopicsRequest { topic_names: old(), timeout_ms, ..Default::default() };
        let response: DeleteTopicsResponse = fixture.call(5, &request);
        late(response.responses[0].error_code);
    }
    assert_eq!(fixture.image(), before);
    let response: CreateTopicsResponse = fixture.call(7, &request(&[], 0));
    assert!(response.topics.is_empty());
}

/// The image for planning a request may arrive late, for example while the quorum has no leader.
#[test]
fn a_request_that_times_out_before_planning_changes_nothing() {
    let fixture = Fixture::new();
    fixture.create_topic("old", 1, &[]);
    let before = fixture.image();
    fixture.metadata.hold_barriers();
    let created = fixture.send(7, &request(&["a"], 1_000));
    let topics = vec![CreatePartitionsTopic { name: "old".to_owned(), count: 2, assignments: None }];
    let grown = fixture.send(3, &CreatePartitionsRequest { topics, timeout_ms: 1_000, validate_only: false });
    let topic_names = vec!["old".to_owned()];
    let deleted =
        fixture.send(5, &DeleteTopicsRequest { topic_names, timeout_ms: 1_000, ..Default::default() });
    fixture.advance(1_000);
    assert_eq!(fixture.metadata.release_barriers(), 3);
    let late = |number: i16| assert_eq!(code(number), ErrorCode::RequestTimedOut);
    late(take_response::<CreateTopicsResponse>(&created, 7).topics[0].error_code);
    late(take_response::<CreatePartitionsResponse>(&grown, 3).results[0].error_code);
    late(take_response::<DeleteTopicsResponse>(&deleted, 5).responses[0].error_code);
    assert_eq!(fixture.image(), before);
}

#[test]
fn the_second_of_two_concurrent_creations_gets_topic_already_exists() {
    let fixture = Fixture::new();
    fixture.metadata.hold();
    let first = fixture.send(7, &request(&["a"], 1_000));
    let second = fixture.send(7, &request(&["a"], 1_000));
    fixture.metadata.release();
    let first: CreateTopicsResponse = take_response(&first, 7);
    assert_eq!(code(first.topics[0].error_code), ErrorCode::None);
    let second: CreateTopicsResponse = take_response(&second, 7);
    assert_eq!(code(second.topics[0].error_code), ErrorCode::TopicAlreadyExists);
    assert_eq!((second.topics[0].topic_id, second.topics[0].num_partitions), (TopicId::ZERO, -1));
    assert!(!second.topics[0].error_message.as_deref().unwrap().is_empty());
}

#[test]
fn a_disconnect_cancels_the_clients_waiting_request() {
    let fixture = Fixture::new();
    let idle_count = fixture.timer_count();
    fixture.metadata.hold();
    let pending = fixture.send(7, &request(&["a"], 1_000));
    let pending_count = Arc::strong_count(&pending);
    assert_eq!(fixture.timer_count(), idle_count + 1);
    fixture.broker.connection_closed(&fixture.connection);
    assert_eq!(fixture.timer_count(), idle_count);
    assert_eq!(Arc::strong_count(&pending), pending_count - 1, "the responder is dropped");
    fixture.metadata.release();
    assert!(pending.lock().is_none());
    // A request that is handled after the disconnect arms no timer.
    fixture.metadata.hold();
    fixture.send(7, &request(&["b"], 1_000));
    assert_eq!(fixture.timer_count(), idle_count);
}

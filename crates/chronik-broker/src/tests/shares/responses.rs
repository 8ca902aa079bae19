//! When a `ShareFetch` without records is completed, and which partitions it lists.

use super::*;

fn listed(response: ShareFetchResponse) -> Vec<(TopicId, ErrorCode)> {
    response
        .responses
        .into_iter()
        .map(|topic| (topic.topic_id, code(topic.partitions[0].error_code)))
        .collect()
}

#[test]
fn an_idle_partition_is_listed_once_when_it_is_added_and_when_its_error_has_cleared() {
    let TwoTopics { fixture, topic_ids: [first, second] } = TwoTopics::new(0);
    let call = |topic_id, epoch| listed(fixture.call(2, &fetch(topic_id, "a", epoch, &[])));
    let elect =
        |leader| change(&fixture, vec![SetPartitionLeader::new(first, PartitionIndex(0), leader).into()]);
    assert_eq!(call(first, 0), [(first, ErrorCode::None)]);
    assert_eq!(call(first, 1), []);
    assert_eq!(call(second, 2), [(second, ErrorCode::None)]);
    elect(None);
    assert_eq!(call(second, 3), [(first, ErrorCode::NotLeaderOrFollower)]);
    elect(Some(NODE));
    assert_eq!(call(second, 4), [(first, ErrorCode::None)]);
    assert_eq!(call(second, 5), []);
}

#[test]
fn min_bytes_0_does_not_wait_for_records() {
    let (fixture, topic_id) = broker_with(BrokerConfig::default(), 0);
    let request = ShareFetchRequest { min_bytes: 0, max_wait_ms: 2_000, ..fetch(topic_id, "a", 0, &[]) };
    assert_eq!(listed(fixture.call(2, &request)), [(topic_id, ErrorCode::None)]);
}

#[test]
fn unknown_partitions_fail_at_once_unless_another_one_may_get_records() {
    let (fixture, topic_id) = broker_with(BrokerConfig::default(), 0);
    let waiting =
        |topic_id, epoch| ShareFetchRequest { max_wait_ms: 2_000, ..fetch(topic_id, "a", epoch, &[]) };
    assert_eq!(listed(fixture.call(2, &waiting(TopicId(99), 0))), [(TopicId(99), ErrorCode::UnknownTopicId)]);
    let mut request = waiting(topic_id, 0);
    request.topics[0].partitions[0].partition_index = 7;
    assert_eq!(listed(fixture.call(2, &request)), [(topic_id, ErrorCode::UnknownTopicOrPartition)]);
    assert!(fixture.send(2, &waiting(topic_id, 1)).lock().is_none());
}

//! Share groups on one broker: what the external suite cannot provoke or observe.

mod backoff;
mod counters;
mod dead_letters;
mod lost_records;
mod responses;

use std::path::Path;

use chronik_metadata::{ConfigResource, SetConfig, SetFormatVersion, SetPartitionLeader};
use chronik_protocol::api::ApiKey;
use chronik_protocol::messages::share_fetch_request::{AcknowledgementBatch, FetchPartition, FetchTopic};
use chronik_protocol::messages::{self as m, ShareFetchRequest, ShareFetchResponse};
use chronik_protocol::records::{BatchIter, BatchOptions};
use chronik_share::{SharePartitionId, ShareState, StateRequest};
use chronik_types::{ErrorCode, PartitionIndex, TopicId};

use super::authorization::change;
use super::{Fixture, LOG_DIR, NODE, code, connection, take_response};
use crate::config::BrokerConfig;
use crate::share_state::messages::StateMessage;

const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
pub(super) const REJECT: i8 = 3;

fn partition_id(topic_id: TopicId) -> SharePartitionId {
    SharePartitionId { group: "g".into(), topic_id, index: 0 }
}

fn call_state<M: StateMessage>(
    fixture: &Fixture,
    topic_id: TopicId,
    request: &StateRequest,
) -> (ApiKey, ErrorCode) {
    let request = M::from_requests("g", [(&partition_id(topic_id), request)].into_iter());
    let result = M::results(fixture.call(M::MAX_VERSION, &request)).remove(0).1;
    (ApiKey::from_key(M::API_KEY).unwrap(), result.err().unwrap_or(ErrorCode::None))
}

/// Calls APIs 76 to 87 for the group `g`.
pub(super) fn call_member_and_state_apis(fixture: &Fixture) -> Vec<(ApiKey, ErrorCode)> {
    let (group, topic_id) = (|| "g".to_owned(), TopicId(1));
    let heartbeat: m::ShareGroupHeartbeatResponse =
        fixture.call(1, &m::ShareGroupHeartbeatRequest { group_id: group(), ..Default::default() });
    let described: m::ShareGroupDescribeResponse =
        fixture.call(1, &m::ShareGroupDescribeRequest { group_ids: vec![group()], ..Default::default() });
    let fetched: ShareFetchResponse =
        fixture.call(2, &ShareFetchRequest { group_id: Some(group()), ..Default::default() });
    let acknowledged: m::ShareAcknowledgeResponse =
        fixture.call(2, &m::ShareAcknowledgeRequest { group_id: Some(group()), ..Default::default() });
    let initialize = StateRequest::Initialize { state_epoch: 0, start_offset: 0 };
    vec![
        (ApiKey::ShareGroupHeartbeat, code(heartbeat.error_code)),
        (ApiKey::ShareGroupDescribe, code(described.groups[0].error_code)),
        (ApiKey::ShareFetch, code(fetched.error_code)),
        (ApiKey::ShareAcknowledge, code(acknowledged.error_code)),
        call_state::<m::InitializeShareGroupStateRequest>(fixture, topic_id, &initialize),
        call_state::<m::ReadShareGroupStateRequest>(
            fixture,
            topic_id,
            &StateRequest::Read { leader_epoch: 0 },
        ),
        call_state::<m::WriteShareGroupStateRequest>(
            fixture,
            topic_id,
            &StateRequest::Write(ShareState::default()),
        ),
        call_state::<m::DeleteShareGroupStateRequest>(fixture, topic_id, &StateRequest::Delete),
        call_state::<m::ReadShareGroupStateSummaryRequest>(fixture, topic_id, &StateRequest::Summarize),
    ]
}

/// Calls APIs 90 to 92 for the group `g`.
pub(super) fn call_offset_apis(fixture: &Fixture) -> Vec<(ApiKey, ErrorCode)> {
    use m::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup as Group;
    let (group_id, topics) = (|| "g".to_owned(), None);
    let described: m::DescribeShareGroupOffsetsResponse = fixture.call(
        1,
        &m::DescribeShareGroupOffsetsRequest { groups: vec![Group { group_id: group_id(), topics }] },
    );
    let altered: m::AlterShareGroupOffsetsResponse =
        fixture.call(0, &m::AlterShareGroupOffsetsRequest { group_id: group_id(), topics: Vec::new() });
    let deleted: m::DeleteShareGroupOffsetsResponse =
        fixture.call(0, &m::DeleteShareGroupOffsetsRequest { group_id: group_id(), topics: Vec::new() });
    vec![
        (ApiKey::DescribeShareGroupOffsets, code(described.groups[0].error_code)),
        (ApiKey::AlterShareGroupOffsets, code(altered.error_code)),
        (ApiKey::DeleteShareGroupOffsets, code(deleted.error_code)),
    ]
}

/// A broker on which the group `g` starts at offset 0 of `t`, which has `batch_count` batches of two records.
fn broker_with(config: BrokerConfig, batch_count: usize) -> (Fixture, TopicId) {
    let fixture = Fixture::with_config(config);
    change(&fixture, vec![SetFormatVersion::new(9).into()]);
    let topic_id = add_topic(&fixture, "t", batch_count);
    (fixture, topic_id)
}

/// Sets a config of the group `g`.
pub(super) fn configure(fixture: &Fixture, name: &str, value: &str) {
    change(
        fixture,
        vec![SetConfig::new(&ConfigResource::Group("g".into()), name, Some(value.to_owned())).into()],
    );
}

/// Advances the clock in steps, so that timers can arm further ones.
fn pass(fixture: &Fixture, ms: u64) {
    (0..ms / 250).for_each(|_| fixture.advance(250));
}

/// Makes this broker the leader of a topic's partition in a new epoch.
fn reelect(fixture: &Fixture, topic_id: TopicId) {
    for leader in [None, Some(NODE)] {
        change(fixture, vec![SetPartitionLeader::new(topic_id, PartitionIndex(0), leader).into()]);
    }
}

fn add_topic(fixture: &Fixture, name: &str, batch_count: usize) -> TopicId {
    fixture.create_topic(name, 1, &[]);
    for _ in 0..batch_count {
        fixture.append(name, 0, &[1, 1], BatchOptions::default());
    }
    let topic_id = fixture.image().topic(name).unwrap().id;
    change_state(fixture, topic_id, StateRequest::Initialize { state_epoch: 1, start_offset: 0 });
    topic_id
}

/// Changes the state of a topic's partition, as the group coordinator would.
pub(super) fn change_state(fixture: &Fixture, topic_id: TopicId, request: StateRequest) {
    let (sender, results) = std::sync::mpsc::channel();
    let now = fixture.broker.cluster.clock.now();
    fixture
        .broker
        .share_states
        .call(now, partition_id(topic_id), request, move |_, result| sender.send(result).unwrap());
    (0..5).for_each(|_| fixture.advance(100));
    results.try_recv().unwrap().unwrap();
}

pub(super) fn fetch(
    topic_id: TopicId,
    member: &str,
    epoch: i32,
    acknowledged: &[(i64, i64, i8)],
) -> ShareFetchRequest {
    let batch = |&(first_offset, last_offset, kind)| AcknowledgementBatch {
        first_offset,
        last_offset,
        acknowledge_types: vec![kind],
    };
    let partition = FetchPartition {
        acknowledgement_batches: acknowledged.iter().map(batch).collect(),
        ..Default::default()
    };
    ShareFetchRequest {
        group_id: Some("g".to_owned()),
        member_id: Some(member.to_owned()),
        share_session_epoch: epoch,
        min_bytes: 1,
        max_records: 10_000,
        topics: vec![FetchTopic { topic_id, partitions: vec![partition] }],
        ..Default::default()
    }
}

/// The acquired ranges, and the first offsets of the batches in the response.
pub(super) fn delivered(response: &ShareFetchResponse) -> (Vec<(i64, i64)>, Vec<i64>) {
    let Some(partition) = response.responses.first().map(|topic| &topic.partitions[0]) else {
        return Default::default();
    };
    assert_eq!((partition.error_code, partition.acknowledge_error_code), (0, 0));
    let records = partition.records.clone().unwrap();
    let batches = BatchIter::new(&records).map(|batch| batch.unwrap().header.base_offset.get());
    (
        partition.acquired_records.iter().map(|range| (range.first_offset, range.last_offset)).collect(),
        batches.collect(),
    )
}

#[test]
fn a_response_has_only_the_batches_of_its_records_whether_they_come_from_memory_or_a_file() {
    for response_record_bytes_max in [1 << 20, 0] {
        let (fixture, topic_id) =
            broker_with(BrokerConfig { response_record_bytes_max, ..BrokerConfig::default() }, 400);
        let all = delivered(&fixture.call(2, &fetch(topic_id, "a", 0, &[])));
        assert_eq!(all, (vec![(0, 799)], (0..800).step_by(2).collect()));
        let released = [(3, 4, RELEASE), (701, 701, RELEASE)];
        let again = delivered(&fixture.call(2, &fetch(topic_id, "a", 1, &released)));
        assert_eq!(again, (vec![(3, 4), (701, 701)], vec![2, 4, 700]));
    }
}

/// Detects this bug: a parked `ShareFetch` keeps waiting after an acknowledgement has moved the window.
#[test]
fn an_acknowledgement_that_makes_room_in_the_window_wakes_a_parked_fetch() {
    let (mut fixture, topic_id) = broker_with(BrokerConfig::default(), 1_001);
    assert_eq!(delivered(&fixture.call(2, &fetch(topic_id, "a", 0, &[]))).0, [(0, 1_999)]);
    let first = std::mem::replace(&mut fixture.connection, connection(7));
    let parked = fixture.send(2, &ShareFetchRequest { max_wait_ms: 60_000, ..fetch(topic_id, "b", 0, &[]) });
    assert!(parked.lock().is_none());
    fixture.connection = first;
    let acknowledgement = ShareFetchRequest { max_records: 0, ..fetch(topic_id, "a", 1, &[(0, 9, ACCEPT)]) };
    delivered(&fixture.call(2, &acknowledgement));
    assert_eq!(delivered(&take_response(&parked, 2)).0, [(2_000, 2_001)]);
}

#[test]
fn an_idle_share_partition_is_dropped_but_not_while_a_member_holds_records() {
    let (fixture, topic_id) = broker_with(BrokerConfig::default(), 1);
    delivered(&fixture.call(2, &fetch(topic_id, "a", 0, &[])));
    fixture.advance(20_000);
    assert_eq!(fixture.broker.shares.stats().in_flight, [(partition_id(topic_id), 2)]);
    delivered(&fixture.call(2, &fetch(topic_id, "a", 1, &[(0, 0, ACCEPT)])));
    (0..4).for_each(|_| fixture.advance(5_000));
    let stats = fixture.broker.shares.stats();
    assert_eq!((stats.in_flight, stats.lock_timeouts, stats.session_count), (Vec::new(), 1, 1));
    assert_eq!(delivered(&fixture.call(2, &fetch(topic_id, "a", 2, &[]))).0, [(1, 1)]);
}

#[test]
fn a_session_with_too_many_partitions_is_refused_and_others_continue() {
    let (fixture, topic_id) = broker_with(BrokerConfig::default(), 1);
    let mut greedy = ShareFetchRequest { max_records: 0, ..fetch(topic_id, "greedy", 0, &[]) };
    let mut errors = Vec::new();
    for epoch in 0..6 {
        let partition = |at| FetchPartition { partition_index: epoch * 10_000 + at, ..Default::default() };
        (greedy.share_session_epoch, greedy.topics[0].partitions) =
            (epoch, (0..10_000).map(partition).collect());
        errors.push(code(fixture.call::<_, ShareFetchResponse>(2, &greedy).error_code));
    }
    assert_eq!(errors[4..], [ErrorCode::None, ErrorCode::ShareSessionLimitReached]);
    assert_eq!(delivered(&fixture.call(2, &fetch(topic_id, "a", 0, &[]))).0, [(0, 1)]);
}

/// A client that has unsubscribed keeps its session, and with it the leader's state.
#[test]
fn a_group_that_is_created_again_gets_all_records_although_an_old_session_is_open() {
    for is_same_member in [false, true] {
        let (fixture, topic_id) = broker_with(BrokerConfig::default(), 1);
        delivered(&fixture.call(2, &fetch(topic_id, "a", 0, &[])));
        delivered(&fixture.call(2, &fetch(topic_id, "a", 1, &[(0, 1, ACCEPT)])));
        change_state(&fixture, topic_id, StateRequest::Delete);
        change_state(&fixture, topic_id, StateRequest::Initialize { state_epoch: 1, start_offset: 0 });
        fixture.append("t", 0, &[1, 1], BatchOptions::default());
        let (member, mut epoch) = if is_same_member { ("a", 2) } else { ("b", 0) };
        if is_same_member {
            assert_eq!(delivered(&fixture.call(2, &fetch(topic_id, "a", 2, &[]))).0, [(2, 3)]);
            let accept = ShareFetchRequest { max_records: 0, ..fetch(topic_id, "a", 3, &[(2, 3, ACCEPT)]) };
            let refused: ShareFetchResponse = fixture.call(2, &accept);
            assert_eq!(
                code(refused.responses[0].partitions[0].acknowledge_error_code),
                ErrorCode::NotLeaderOrFollower
            );
            epoch = 4;
        }
        let all = (epoch..epoch + 2)
            .flat_map(|epoch| delivered(&fixture.call(2, &fetch(topic_id, member, epoch, &[]))).0);
        assert_eq!(all.collect::<Vec<_>>(), [(0, 3)]);
    }
}

#[test]
fn a_member_that_keeps_fetching_nothing_notices_a_reset() {
    let (fixture, topic_id) = broker_with(BrokerConfig::default(), 1);
    delivered(&fixture.call(2, &fetch(topic_id, "a", 0, &[])));
    delivered(&fixture.call(2, &fetch(topic_id, "a", 1, &[(0, 1, ACCEPT)])));
    change_state(&fixture, topic_id, StateRequest::Initialize { state_epoch: 2, start_offset: 1 });
    let all = (2..10).flat_map(|epoch| {
        fixture.advance(1_000);
        delivered(&fixture.call(2, &fetch(topic_id, "a", epoch, &[]))).0
    });
    assert_eq!(all.collect::<Vec<_>>(), [(1, 1)]);
}

/// A member of `g` that fetches partition 0 of two topics.
struct TwoTopics {
    fixture: Fixture,
    topic_ids: [TopicId; 2],
}

impl TwoTopics {
    fn new(batch_count: usize) -> Self {
        let (fixture, first) = broker_with(BrokerConfig::default(), batch_count);
        Self { topic_ids: [first, add_topic(&fixture, "u", batch_count)], fixture }
    }

    /// Returns the topics that have records.
    fn fetch(&self, epoch: i32, max_records: i32) -> Vec<TopicId> {
        let mut request = ShareFetchRequest { max_records, ..fetch(self.topic_ids[0], "a", epoch, &[]) };
        request.topics.extend(fetch(self.topic_ids[1], "a", epoch, &[]).topics);
        let topics = self.fixture.call::<_, ShareFetchResponse>(2, &request).responses.into_iter();
        topics
            .filter(|topic| !topic.partitions[0].acquired_records.is_empty())
            .map(|topic| topic.topic_id)
            .collect()
    }
}

#[test]
fn partitions_take_turns_although_every_second_request_only_acknowledges() {
    let member = TwoTopics::new(10);
    let served: Vec<_> =
        (0..4).flat_map(|epoch| member.fetch(epoch, if epoch % 2 == 0 { 2 } else { 0 })).collect();
    assert!(served.len() == 2 && served[0] != served[1], "{served:?}");
}

/// Detects this bug: valid records reach the delivery limit together with a poison record.
#[test]
fn records_that_keep_failing_are_delivered_without_those_of_other_partitions() {
    let member = TwoTopics::new(1);
    let crash = |_| {
        let topic_count = member.fetch(0, 100).len();
        member.fetch(-1, 0);
        topic_count
    };
    assert_eq!((0..5).map(crash).collect::<Vec<_>>(), [2, 2, 2, 1, 1]);
}

/// Detects this bug: records stay locked after their consumer has disconnected.
#[test]
fn closing_a_session_releases_the_records_of_a_forgotten_partition() {
    let (fixture, topic_id) = broker_with(BrokerConfig::default(), 1);
    delivered(&fixture.call(2, &fetch(topic_id, "a", 0, &[])));
    let forgotten_topics_data =
        vec![m::share_fetch_request::ForgottenTopic { topic_id, partitions: vec![0] }];
    delivered(&fixture.call(2, &ShareFetchRequest { forgotten_topics_data, ..fetch(topic_id, "a", 1, &[]) }));
    delivered(&fixture.call(2, &fetch(topic_id, "a", -1, &[])));
    assert_eq!(delivered(&fixture.call(2, &fetch(topic_id, "b", 0, &[]))).0, [(0, 1)]);
}

/// Detects this bug: the parked fetch of a closing connection acquires the records that the connection releases.
#[test]
fn closing_a_connection_with_two_sessions_uses_up_no_delivery() {
    let (mut fixture, topic_id) = broker_with(BrokerConfig::default(), 1);
    delivered(&fixture.call(2, &fetch(topic_id, "a", 0, &[])));
    drop(fixture.send(2, &ShareFetchRequest { max_wait_ms: 60_000, ..fetch(topic_id, "b", 0, &[]) }));
    let closed = std::mem::replace(&mut fixture.connection, connection(7));
    fixture.broker.connection_closed(&closed);
    let response: ShareFetchResponse = fixture.call(2, &fetch(topic_id, "c", 0, &[]));
    assert_eq!(response.responses[0].partitions[0].acquired_records[0].delivery_count, 2);
}

#[test]
fn a_corrupt_batch_is_neither_delivered_nor_archived() {
    let config = BrokerConfig { response_record_bytes_max: 0, ..BrokerConfig::default() };
    let (fixture, topic_id) = broker_with(config, 1);
    let path = Path::new(LOG_DIR).join("t-0/00000000000000000000.log");
    // The attribute that marks a control batch.
    fixture.disk.corrupt(&path, 22, 0x20).unwrap();
    let response: ShareFetchResponse = fixture.call(2, &fetch(topic_id, "a", 0, &[]));
    assert_eq!(code(response.responses[0].partitions[0].error_code), ErrorCode::KafkaStorageError);
    assert_eq!(fixture.broker.share_states.summaries()[0].1.start_offset, 0);
}

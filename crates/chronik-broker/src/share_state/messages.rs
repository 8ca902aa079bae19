//! Converts between the requests of the share coordinator and the messages of APIs 83 to 87, in both directions.

use std::sync::Arc;

use chronik_coordinator::StateResult;
use chronik_protocol::messages::{self as m, Message};
use chronik_share::{NO_EPOCH, SharePartitionId, ShareState, StateBatch, StateRequest, convert_batches};
use chronik_types::{ErrorCode, TopicId};

/// A partition of a topic.
pub(crate) type TopicPartition = (TopicId, i32);

/// The request of one of the APIs. All have a group id and a list of partitions by topic.
pub(crate) trait StateMessage: Message {
    type Response: Message;

    /// Builds the message. All requests must be of its kind.
    fn from_requests<'a>(
        group: &str,
        requests: impl Iterator<Item = (&'a SharePartitionId, &'a StateRequest)>,
    ) -> Self;
    fn into_requests(self) -> Vec<(SharePartitionId, StateRequest)>;
    fn response(results: impl Iterator<Item = (TopicPartition, StateResult)>) -> Self::Response;
    fn results(response: Self::Response) -> Vec<(TopicPartition, StateResult)>;
}

/// Groups neighbours of the same topic.
pub(crate) fn by_topic<T>(items: impl IntoIterator<Item = (TopicId, T)>) -> Vec<(TopicId, Vec<T>)> {
    let mut topics: Vec<(TopicId, Vec<T>)> = Vec::new();
    for (topic_id, item) in items {
        match topics.last_mut().filter(|(last, _)| *last == topic_id) {
            Some((_, items)) => items.push(item),
            None => topics.push((topic_id, vec![item])),
        }
    }
    topics
}

fn message_of(error: ErrorCode) -> Option<String> {
    let messages = [
        (
            ErrorCode::InvalidRequest,
            "The share partition is not initialized, or the request has an invalid field.",
        ),
        (ErrorCode::FencedLeaderEpoch, "A later leader of the partition has read this state."),
        (ErrorCode::FencedStateEpoch, "The state was reset in a later epoch of the group."),
    ];
    let message =
        messages.iter().find(|(code, _)| *code == error).map_or(error.name(), |(_, message)| message);
    (!error.is_none()).then(|| message.to_owned())
}

/// Implements [`StateMessage`]. The four closures convert the fields that differ between the APIs.
macro_rules! state_message {
    (
        $request:ident in $request_module:ident::$topic:ident => $response:ident in $response_module:ident::$result:ident,
        encode: |$kind:pat_param| { $($field:ident: $value:expr),* $(,)? },
        decode: |$data:pat_param| $decoded:expr,
        respond: |$state:pat_param| { $($result_field:ident: $result_value:expr),* $(,)? },
        read: |$found:pat_param| $read:expr $(,)?
    ) => {
        impl StateMessage for m::$request {
            type Response = m::$response;

            fn from_requests<'a>(group: &str, requests: impl Iterator<Item = (&'a SharePartitionId, &'a StateRequest)>) -> Self {
                let partitions = requests.filter_map(|(id, request)| {
                    let $kind = request else { return None };
                    Some((id.topic_id, m::$request_module::PartitionData { partition: id.index, $($field: $value),* }))
                });
                let topic = |(topic_id, partitions)| m::$request_module::$topic { topic_id, partitions };
                Self { group_id: group.to_owned(), topics: by_topic(partitions).into_iter().map(topic).collect() }
            }

            fn into_requests(self) -> Vec<(SharePartitionId, StateRequest)> {
                let group: Arc<str> = self.group_id.into();
                let mut requests = Vec::new();
                for m::$request_module::$topic { topic_id, partitions } in self.topics {
                    for data in partitions {
                        let id = SharePartitionId { group: Arc::clone(&group), topic_id, index: data.partition };
                        let $data = data;
                        requests.push((id, $decoded));
                    }
                }
                requests
            }

            fn response(results: impl Iterator<Item = (TopicPartition, StateResult)>) -> m::$response {
                let partitions = results.map(|((topic_id, partition), result)| {
                    let error = result.as_ref().err().copied().unwrap_or(ErrorCode::None);
                    let (error_code, error_message) = (error.code(), message_of(error));
                    let $state = result.unwrap_or(ShareState::UNINITIALIZED);
                    (topic_id, m::$response_module::PartitionResult { partition, error_code, error_message, $($result_field: $result_value),* })
                });
                let topic = |(topic_id, partitions)| m::$response_module::$result { topic_id, partitions };
                m::$response { results: by_topic(partitions).into_iter().map(topic).collect() }
            }

            fn results(response: m::$response) -> Vec<(TopicPartition, StateResult)> {
                let mut results = Vec::new();
                for m::$response_module::$result { topic_id, partitions } in response.results {
                    for found in partitions {
                        let error = ErrorCode::from_code(found.error_code).unwrap_or(ErrorCode::UnknownServerError);
                        let partition = (topic_id, found.partition);
                        let $found = found;
                        results.push((partition, if error.is_none() { Ok($read) } else { Err(error) }));
                    }
                }
                results
            }
        }
    };
}

state_message! {
    InitializeShareGroupStateRequest in initialize_share_group_state_request::InitializeStateData
        => InitializeShareGroupStateResponse in initialize_share_group_state_response::InitializeStateResult,
    encode: |StateRequest::Initialize { state_epoch, start_offset }| { state_epoch: *state_epoch, start_offset: *start_offset },
    decode: |data| StateRequest::Initialize { state_epoch: data.state_epoch, start_offset: data.start_offset },
    respond: |_| {},
    read: |_| ShareState::default(),
}

state_message! {
    ReadShareGroupStateRequest in read_share_group_state_request::ReadStateData
        => ReadShareGroupStateResponse in read_share_group_state_response::ReadStateResult,
    encode: |StateRequest::Read { leader_epoch }| { leader_epoch: *leader_epoch },
    decode: |data| StateRequest::Read { leader_epoch: data.leader_epoch },
    respond: |state| {
        state_epoch: state.state_epoch,
        start_offset: state.start_offset,
        state_batches: convert_batches!(state.batches => m::read_share_group_state_response::StateBatch),
    },
    read: |found| ShareState {
        state_epoch: found.state_epoch,
        start_offset: found.start_offset,
        batches: convert_batches!(found.state_batches => StateBatch),
        ..ShareState::UNINITIALIZED
    },
}

state_message! {
    WriteShareGroupStateRequest in write_share_group_state_request::WriteStateData
        => WriteShareGroupStateResponse in write_share_group_state_response::WriteStateResult,
    encode: |(StateRequest::Write(state) | StateRequest::WriteAfterRead(state))| {
        state_epoch: state.state_epoch,
        leader_epoch: state.leader_epoch,
        start_offset: state.start_offset,
        delivery_complete_count: state.complete_count,
        state_batches: convert_batches!(&state.batches => m::write_share_group_state_request::StateBatch),
    },
    decode: |data| StateRequest::Write(ShareState {
        state_epoch: data.state_epoch,
        leader_epoch: data.leader_epoch,
        start_offset: data.start_offset,
        complete_count: data.delivery_complete_count,
        batches: convert_batches!(data.state_batches => StateBatch),
    }),
    respond: |_| {},
    read: |_| ShareState::default(),
}

state_message! {
    DeleteShareGroupStateRequest in delete_share_group_state_request::DeleteStateData
        => DeleteShareGroupStateResponse in delete_share_group_state_response::DeleteStateResult,
    encode: |StateRequest::Delete| {},
    decode: |_| StateRequest::Delete,
    respond: |_| {},
    read: |_| ShareState::default(),
}

state_message! {
    ReadShareGroupStateSummaryRequest in read_share_group_state_summary_request::ReadStateSummaryData
        => ReadShareGroupStateSummaryResponse in read_share_group_state_summary_response::ReadStateSummaryResult,
    encode: |StateRequest::Summarize| { leader_epoch: NO_EPOCH },
    decode: |_| StateRequest::Summarize,
    respond: |state| {
        state_epoch: state.state_epoch,
        leader_epoch: state.leader_epoch,
        start_offset: state.start_offset,
        delivery_complete_count: state.complete_count,
    },
    read: |found| ShareState {
        state_epoch: found.state_epoch,
        leader_epoch: found.leader_epoch,
        start_offset: found.start_offset,
        complete_count: found.delivery_complete_count,
        batches: Vec::new(),
    },
}

//! Reads the offsets and states of groups from their coordinator at the source.

use chronik_link::{Address, LinkError};
use chronik_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use chronik_protocol::messages::list_groups_response::ListedGroup;
use chronik_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use chronik_protocol::messages::{
    DescribeGroupsRequest, DescribeGroupsResponse, DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsResponse, OffsetFetchRequest, OffsetFetchResponse,
};
use futures_util::future::join_all;

use crate::link::Session;
use crate::source_client::SourceChannel;

/// The first version of `OffsetFetch` with several groups, which is also the last that is used.
const BATCH_VERSION: i16 = 8;
/// The first version of `OffsetFetch` that can wait for transactions.
const STABLE_VERSION: i16 = 7;
/// Before `BATCH_VERSION`, each group needs a request. A further connection is used for every this many groups.
const GROUPS_PER_CONNECTION: usize = 12;
/// The maximum number of those connections to all brokers of a source together, if it has fewer brokers.
const CONNECTIONS_MAX: usize = 48;

/// A group of the source.
pub(super) struct Group {
    pub(super) id: String,
    pub(super) is_share: bool,
    pub(super) offsets: Vec<SourceOffset>,
    pub(super) error_code: i16,
}

pub(super) struct SourceOffset {
    /// The topic's name.
    pub(super) name: String,
    pub(super) partition: i32,
    /// The offset, or an error code.
    pub(super) offset: Result<i64, i16>,
    pub(super) metadata: String,
}

/// Converts the topics of either form of an `OffsetFetch` response.
macro_rules! group_of {
    ($id:expr, $response:expr) => {{
        let offsets = $response.topics.into_iter().flat_map(|topic| {
            topic.partitions.into_iter().map(move |it| {
                let offset = if it.error_code == 0 { Ok(it.committed_offset) } else { Err(it.error_code) };
                SourceOffset {
                    name: topic.name.clone(),
                    partition: it.partition_index,
                    offset,
                    metadata: it.metadata.unwrap_or_default(),
                }
            })
        });
        Group { id: $id, is_share: false, offsets: offsets.collect(), error_code: $response.error_code }
    }};
}

pub(super) async fn committed_offsets(
    session: &Session,
    address: &Address,
    ids: &[String],
    is_stable: bool,
) -> Result<Vec<Group>, LinkError> {
    let (source, to) = (&session.source, (address, SourceChannel::Groups));
    let version = source.version::<OffsetFetchRequest>(to, (2, BATCH_VERSION)).await?;
    let base =
        OffsetFetchRequest { require_stable: is_stable && STABLE_VERSION <= version, ..Default::default() };
    if version == BATCH_VERSION {
        let all_topics = |id: &String| OffsetFetchRequestGroup {
            group_id: id.clone(),
            topics: None,
            ..Default::default()
        };
        let request = OffsetFetchRequest { groups: ids.iter().map(all_topics).collect(), ..base };
        let response: OffsetFetchResponse = source.call_in(to, version, &request).await?;
        return Ok(response.groups.into_iter().map(|group| group_of!(group.group_id, group)).collect());
    }
    let allowed = CONNECTIONS_MAX / source.broker_count().max(1);
    let (connection_count, mut calls) = ((ids.len() / GROUPS_PER_CONNECTION).min(allowed).max(1), Vec::new());
    for (position, id) in ids.iter().enumerate() {
        let request = OffsetFetchRequest { group_id: id.clone(), topics: None, ..base.clone() };
        let to = (address, SourceChannel::Offsets(position % connection_count));
        calls.push(async move {
            let response: OffsetFetchResponse = source.call_in(to, version, &request).await?;
            Ok(group_of!(request.group_id, response))
        });
    }
    join_all(calls).await.into_iter().collect()
}

/// The ids of those groups that have members.
pub(super) async fn active_groups(
    session: &Session,
    address: &Address,
    listed: Vec<ListedGroup>,
) -> Result<Vec<String>, LinkError> {
    let (source, to) = (&session.source, (address, SourceChannel::Groups));
    let mut states: Vec<_> = listed.into_iter().map(|it| (it.group_id, it.group_state)).collect();
    // Before Kafka 2.6, the list has no states.
    let groups: Vec<_> = states.extract_if(.., |(_, state)| state.is_empty()).map(|(id, _)| id).collect();
    if !groups.is_empty() {
        let version = source.version::<DescribeGroupsRequest>(to, (0, 5)).await?;
        let response: DescribeGroupsResponse =
            source.call_in(to, version, &DescribeGroupsRequest { groups, ..Default::default() }).await?;
        states.extend(response.groups.into_iter().map(|it| (it.group_id, it.group_state)));
    }
    states.retain(|(_, state)| !["", "Empty", "Dead"].iter().any(|idle| state.eq_ignore_ascii_case(idle)));
    Ok(states.into_iter().map(|(id, _)| id).collect())
}

pub(super) async fn share_offsets(
    session: &Session,
    address: &Address,
    ids: &[String],
) -> Result<Vec<Group>, LinkError> {
    let (source, to) = (&session.source, (address, SourceChannel::Groups));
    let version = source.version::<DescribeShareGroupOffsetsRequest>(to, (0, 0)).await?;
    let groups = ids
        .iter()
        .map(|id| DescribeShareGroupOffsetsRequestGroup { group_id: id.clone(), topics: None })
        .collect();
    let response: DescribeShareGroupOffsetsResponse =
        source.call_in(to, version, &DescribeShareGroupOffsetsRequest { groups }).await?;
    let groups = response.groups.into_iter().map(|group| {
        let offsets = group.topics.into_iter().flat_map(|topic| {
            topic.partitions.into_iter().map(move |it| {
                let offset = if it.error_code == 0 { Ok(it.start_offset) } else { Err(it.error_code) };
                SourceOffset {
                    name: topic.topic_name.clone(),
                    partition: it.partition_index,
                    offset,
                    metadata: String::new(),
                }
            })
        });
        Group { id: group.group_id, is_share: true, offsets: offsets.collect(), error_code: group.error_code }
    });
    Ok(groups.collect())
}

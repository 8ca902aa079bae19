//! The start offsets and lag of share groups (KIP-932).

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_client::{Client, ClientError, Deadline};
use chronik_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use chronik_protocol::messages::describe_share_group_offsets_response::DescribeShareGroupOffsetsResponseGroup;
use chronik_protocol::messages::{DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse};
use chronik_types::TopicPartition;

use super::{Group, SHARE};
use crate::counts::Count;
use crate::error::{reason, to_error};

/// Start offsets may take one part in this many of the remaining time. The coordinator waits for share coordinators and
/// partition leaders, so an offline node would otherwise leave no time for the caller's next requests.
const TIME_DIVISOR: u32 = 3;

/// The maximum number of groups in one request. Kafka looks up each share partition separately, and continues after the
/// client has given up. With small requests, a timeout leaves partial results and little work for the broker.
const GROUPS_PER_REQUEST_MAX: usize = 20;

/// The lag that the coordinator reports for a share partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShareLag {
    /// The number of records from the start offset on whose delivery is not complete.
    Records(u64),
    /// The coordinator reports no lag, because it is too old or the partition has no start offset.
    Unreported,
    /// The coordinator reports an error.
    Failed,
}

/// Builds a request for all partitions of the given groups.
pub(crate) fn offsets_request(ids: Vec<String>) -> DescribeShareGroupOffsetsRequest {
    let groups =
        ids.into_iter().map(|group_id| DescribeShareGroupOffsetsRequestGroup { group_id, topics: None });
    DescribeShareGroupOffsetsRequest { groups: groups.collect() }
}

/// Fetches the start offsets and lag of the share groups among `groups`, from all coordinators concurrently.
pub(super) fn add_start_offsets(client: &Client, groups: &mut [Group], deadline: Deadline) {
    let deadline = deadline.at_most(deadline.remaining().unwrap_or_default() / TIME_DIVISOR);
    add_start_offsets_with(groups, |requests| client.each(requests, deadline));
}

fn add_start_offsets_with(
    groups: &mut [Group],
    mut send: impl FnMut(
        BTreeMap<i32, DescribeShareGroupOffsetsRequest>,
    ) -> BTreeMap<i32, Result<DescribeShareGroupOffsetsResponse, ClientError>>,
) {
    let mut pending = Group::ids_by_coordinator(groups, Group::is_share);
    let (mut described, mut failures) = (BTreeMap::new(), BTreeMap::new());
    while !pending.is_empty() {
        let requests = pending.iter_mut().map(|(node, ids)| {
            (*node, offsets_request(ids.drain(..ids.len().min(GROUPS_PER_REQUEST_MAX)).collect()))
        });
        for (node, response) in send(requests.collect()) {
            match response {
                Ok(response) => {
                    described.extend(response.groups.into_iter().map(|it| (it.group_id.clone(), it)));
                }
                Err(error) => drop(failures.insert(node, error.to_string())),
            }
        }
        pending.retain(|node, ids| !ids.is_empty() && !failures.contains_key(node));
    }
    for group in groups.iter_mut().filter(|group| group.is_share()) {
        (group.commits, group.offsets_error, group.share_lags) = (None, None, BTreeMap::new());
        match described.remove(&group.id) {
            Some(response) => group.read_start_offsets(response),
            None => group.offsets_error = failures.get(&group.coordinator).cloned(),
        }
    }
}

impl Group {
    /// Returns whether this is a share group.
    pub fn is_share(&self) -> bool {
        self.kind == SHARE
    }

    fn read_start_offsets(&mut self, response: DescribeShareGroupOffsetsResponseGroup) {
        if to_error(response.error_code).is_some() {
            self.offsets_error = Some(reason(response.error_code, response.error_message.as_deref()));
            return;
        }
        let start_offsets = self.commits.insert(BTreeMap::new());
        for topic in response.topics {
            let name: Arc<str> = topic.topic_name.into();
            for partition in topic.partitions {
                let id = TopicPartition::new(Arc::clone(&name), partition.partition_index);
                if to_error(partition.error_code).is_some() {
                    let why = reason(partition.error_code, partition.error_message.as_deref());
                    self.offsets_error.get_or_insert_with(|| format!("{id}: {why}"));
                    self.share_lags.insert(id, ShareLag::Failed);
                    continue;
                }
                if partition.start_offset >= 0 {
                    start_offsets.insert(id.clone(), partition.start_offset);
                }
                let lag = u64::try_from(partition.lag).map_or(ShareLag::Unreported, ShareLag::Records);
                self.share_lags.insert(id, lag);
            }
        }
    }
}

/// Returns the lag of a share partition, given the number of records in the log from its start offset on. The reported
/// lag omits acknowledged records, but includes those that retention has deleted, so the smaller number applies.
pub(super) fn share_lag(reported: Option<&ShareLag>, remaining: Count) -> Option<Count> {
    match reported {
        Some(ShareLag::Records(lag)) if *lag < remaining.records => {
            Some(Count { records: *lag, is_bound: remaining.is_bound && *lag > 0 })
        }
        Some(ShareLag::Records(_) | ShareLag::Unreported) | None => Some(remaining),
        Some(ShareLag::Failed) => None,
    }
}

#[cfg(test)]
mod tests {
    use chronik_protocol::messages::describe_share_group_offsets_response::{
        DescribeShareGroupOffsetsResponsePartition as Described, DescribeShareGroupOffsetsResponseTopic,
    };
    use chronik_types::{ErrorCode, TimestampMs};

    use super::*;
    use crate::counts::RecordCounts;
    use crate::groups::GroupDetail;
    use crate::layout::{Layout, Partition, Topic};
    use crate::offsets::{OffsetAndTimestamp, Offsets};

    /// Describes a share group on a topic with one partition, whose log has the offsets 10 to 29.
    fn detail(group_error: ErrorCode, partition: Described) -> GroupDetail {
        let topic = DescribeShareGroupOffsetsResponseTopic {
            topic_name: "jobs".into(),
            partitions: vec![partition],
            ..Default::default()
        };
        let mut group = Group { kind: SHARE.into(), ..Group::default() };
        group.read_start_offsets(DescribeShareGroupOffsetsResponseGroup {
            error_code: group_error.code(),
            topics: vec![topic],
            ..Default::default()
        });
        let topic = Topic { is_internal: false, partitions: vec![Partition::default()] };
        let layout = Layout { topics: [("jobs".into(), topic)].into(), ..Layout::default() };
        let at = |offset| {
            let found = OffsetAndTimestamp { offset, timestamp: TimestampMs::NONE };
            Offsets::from([(TopicPartition::new("jobs", 0), found)])
        };
        GroupDetail::assemble(group, &layout, &at(10), &at(30), &RecordCounts::default())
    }

    #[test]
    fn lag_excludes_acknowledged_and_deleted_records() {
        for (start_offset, lag, wanted) in [(15, 9, 9), (15, -1, 15), (2, 28, 20), (30, 0, 0), (-1, -1, 0)] {
            let group = detail(ErrorCode::None, Described { start_offset, lag, ..Default::default() });
            let partitions: Vec<_> = group.partitions.iter().map(|it| (it.committed, it.lag)).collect();
            assert_eq!(partitions, [((start_offset >= 0).then_some(start_offset), Some(wanted))]);
            assert_eq!(group.lag, Some(wanted), "start offset {start_offset}, reported lag {lag}");
        }
    }

    #[test]
    fn requests_are_batched_and_a_failed_coordinator_keeps_its_earlier_results() {
        let group = |id: i32| Group {
            id: id.to_string(),
            kind: SHARE.into(),
            coordinator: id % 2,
            ..Group::default()
        };
        let mut groups: Vec<Group> = (0..100).map(group).collect();
        let mut sent = Vec::new();
        add_start_offsets_with(&mut groups, |requests| {
            let responses = requests.into_iter().map(|(node, request)| {
                sent.push((node, request.groups.len()));
                if node == 1 && sent.len() > 2 {
                    return (node, Err(ClientError::NodeAway(node)));
                }
                let groups = request.groups.into_iter().map(|it| DescribeShareGroupOffsetsResponseGroup {
                    group_id: it.group_id,
                    ..Default::default()
                });
                (
                    node,
                    Ok(DescribeShareGroupOffsetsResponse { groups: groups.collect(), ..Default::default() }),
                )
            });
            responses.collect()
        });
        assert_eq!(sent, [(0, 20), (1, 20), (0, 20), (1, 20), (0, 10)]);
        assert_eq!(groups.iter().filter(|it| it.commits.is_some()).count(), 70);
        assert!(groups.iter().all(|it| it.commits.is_some() != it.offsets_error.is_some()));
    }

    #[test]
    fn errors_make_the_lag_unknown() {
        let failed = Described { error_code: ErrorCode::NotLeaderOrFollower.code(), ..Default::default() };
        let group = detail(ErrorCode::None, failed);
        assert_eq!((group.lag, group.partitions[0].committed, group.partitions[0].lag), (None, None, None));
        assert_eq!(group.offsets_error.as_deref(), Some("jobs-0: NOT_LEADER_OR_FOLLOWER"));
        let group = detail(ErrorCode::UnsupportedVersion, Described::default());
        assert_eq!((group.lag, group.offsets_error.as_deref()), (None, Some("UNSUPPORTED_VERSION")));
    }
}

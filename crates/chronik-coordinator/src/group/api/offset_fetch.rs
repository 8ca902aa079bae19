//! `OffsetFetch` (9), versions 1–10. A partition without a committed offset returns −1 and no error.
//!
//! From version 8 a request names several groups, which may be in different shards. The broker splits it with
//! [`offset_fetch_groups`], queries each group's shard, and merges the results with [`offset_fetch_response`].

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use chronik_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use chronik_protocol::messages::{OffsetFetchRequest, OffsetFetchResponse};
use chronik_types::{ErrorCode, TopicId};

use crate::group::coordinator::GroupCoordinator;
use crate::group::offsets::CommittedOffset;
use crate::group::topics::Topics;

/// The first version that names several groups.
const BATCH_VERSION: i16 = 8;
/// The first version that names topics by id.
const TOPIC_ID_VERSION: i16 = 10;
/// The first version with an error for the whole group.
const GROUP_ERROR_VERSION: i16 = 2;

/// The groups of a request, converted to the latest version's format.
pub fn offset_fetch_groups(request: OffsetFetchRequest, api_version: i16) -> Vec<OffsetFetchRequestGroup> {
    if api_version >= BATCH_VERSION {
        return request.groups;
    }
    let topics = request.topics.map(|topics| {
        let topic = |topic: OffsetFetchRequestTopic| OffsetFetchRequestTopics {
            name: topic.name,
            partition_indexes: topic.partition_indexes,
            ..Default::default()
        };
        topics.into_iter().map(topic).collect()
    });
    vec![OffsetFetchRequestGroup { group_id: request.group_id, topics, ..Default::default() }]
}

/// Builds the response for a version. Before version 8 there is only one group.
pub fn offset_fetch_response(groups: Vec<OffsetFetchResponseGroup>, api_version: i16) -> OffsetFetchResponse {
    if api_version >= BATCH_VERSION {
        return OffsetFetchResponse { groups, ..Default::default() };
    }
    let Some(group) = groups.into_iter().next() else { return OffsetFetchResponse::default() };
    let partition = |partition: OffsetFetchResponsePartitions| OffsetFetchResponsePartition {
        partition_index: partition.partition_index,
        committed_offset: partition.committed_offset,
        // Older versions lack this field.
        committed_leader_epoch: if api_version < 5 { -1 } else { partition.committed_leader_epoch },
        metadata: partition.metadata,
        error_code: partition.error_code,
    };
    let topic = |topic: OffsetFetchResponseTopics| OffsetFetchResponseTopic {
        name: topic.name,
        partitions: topic.partitions.into_iter().map(partition).collect(),
    };
    OffsetFetchResponse {
        topics: group.topics.into_iter().map(topic).collect(),
        error_code: if api_version < GROUP_ERROR_VERSION { 0 } else { group.error_code },
        ..Default::default()
    }
}

impl GroupCoordinator {
    /// Fetches the offsets of one group. With `require_stable` (version 7, KIP-447), a partition with a pending offset
    /// returns `UNSTABLE_OFFSET_COMMIT`.
    pub fn offset_fetch(
        &self,
        api_version: i16,
        request: &OffsetFetchRequestGroup,
        require_stable: bool,
        topics: &dyn Topics,
    ) -> OffsetFetchResponseGroup {
        let group = self.modern.get(request.group_id.as_str());
        let check_member = || {
            group
                .map_or(Ok(()), |group| group.check_fetch(request.member_id.as_deref(), request.member_epoch))
        };
        if let Err(error) = self.check_serving().and_then(|()| check_member()) {
            return offset_fetch_error(request, api_version, error);
        }
        let by_id = api_version >= TOPIC_ID_VERSION;
        let topics = match &request.topics {
            Some(requested) => {
                let mut with_metadata = BTreeSet::new();
                let topic = |topic| {
                    self.fetch_topic(
                        &request.group_id,
                        topic,
                        by_id,
                        require_stable,
                        topics,
                        &mut with_metadata,
                    )
                };
                requested.iter().map(topic).collect()
            }
            None => self.fetch_all(&request.group_id, by_id, require_stable, topics),
        };
        OffsetFetchResponseGroup { group_id: request.group_id.clone(), topics, ..Default::default() }
    }

    /// Fetches the offsets of one topic. An offset with metadata is returned only once, however often it is requested,
    /// so that 4 request bytes cannot become 4 kB of response. `with_metadata` tracks those already returned.
    fn fetch_topic(
        &self,
        group: &str,
        requested: &OffsetFetchRequestTopics,
        by_id: bool,
        require_stable: bool,
        topics: &dyn Topics,
        with_metadata: &mut BTreeSet<(Arc<str>, i32)>,
    ) -> OffsetFetchResponseTopics {
        let name: Option<Arc<str>> =
            if by_id { topics.name_of(requested.topic_id) } else { Some(requested.name.as_str().into()) };
        let is_allowed = name.as_deref().is_none_or(|name| topics.is_allowed(name));
        let current_id = name.as_deref().and_then(|name| topics.id_of(name));
        let partition = |index: &i32| {
            let Some(name) = &name else { return none(*index, ErrorCode::UnknownTopicId) };
            if !is_allowed {
                return none(*index, ErrorCode::TopicAuthorizationFailed);
            }
            if require_stable && self.offsets.is_unstable(group, name, *index) {
                return none(*index, ErrorCode::UnstableOffsetCommit);
            }
            match self.offsets.committed(group, name, *index) {
                Some(committed) if is_of_topic(committed, current_id) => {
                    self.raise_restored(group, name, found(*index, committed))
                }
                _ => none(*index, ErrorCode::None),
            }
        };
        let mut partitions = Vec::with_capacity(requested.partition_indexes.len());
        partitions.extend(requested.partition_indexes.iter().map(partition).filter(
            |found: &OffsetFetchResponsePartitions| {
                let has_metadata = found.metadata.as_ref().is_some_and(|metadata| !metadata.is_empty());
                let name = name.as_ref().filter(|_| has_metadata);
                name.is_none_or(|name| with_metadata.insert((Arc::clone(name), found.partition_index)))
            },
        ));
        OffsetFetchResponseTopics { topic_id: requested.topic_id, partitions, name: requested.name.clone() }
    }

    /// The offset at which a consumer would continue, if `committed` gives it one.
    pub(crate) fn position(
        &self,
        group: &str,
        topic: &str,
        index: i32,
        committed: &CommittedOffset,
    ) -> Option<i64> {
        let offset = self.raise_restored(group, topic, found(index, committed)).committed_offset;
        let topic_id = self.config.catalog.topic(topic).map(|(id, _)| id);
        (0 <= offset && is_of_topic(committed, topic_id)).then_some(offset)
    }

    /// Raises an offset from before a restore to the log start offset. A restore rewinds groups, and a consumer below
    /// the start would reset to the end by default. Retention may pass the offset even after the coordinator has loaded.
    fn raise_restored(
        &self,
        group: &str,
        topic: &str,
        mut found: OffsetFetchResponsePartitions,
    ) -> OffsetFetchResponsePartitions {
        let (catalog, index) = (&self.config.catalog, found.partition_index);
        if self
            .offsets
            .committed_at(group, topic, index)
            .is_some_and(|at| self.restored_ends.precedes_restore(at))
            && let Some(start) = catalog.topic(topic).map(|(id, _)| catalog.start_offset(id, index))
            && (0..start).contains(&found.committed_offset)
        {
            (found.committed_offset, found.committed_leader_epoch) = (start, -1);
        }
        found
    }

    fn fetch_all(
        &self,
        group: &str,
        by_id: bool,
        require_stable: bool,
        topics: &dyn Topics,
    ) -> Vec<OffsetFetchResponseTopics> {
        let mut results: Vec<OffsetFetchResponseTopics> = Vec::new();
        for (name, index, committed, is_unstable) in self.offsets.of_group(group) {
            let partition = if require_stable && is_unstable {
                none(index, ErrorCode::UnstableOffsetCommit)
            } else if let Some(committed) = committed.filter(|it| is_of_topic(it, topics.id_of(name))) {
                self.raise_restored(group, name, found(index, committed))
            } else {
                continue;
            };
            match results.last_mut() {
                Some(topic) if *topic.name == **name => topic.partitions.push(partition),
                _ => results.push(OffsetFetchResponseTopics {
                    topic_id: if by_id { topics.id_of(name).unwrap_or(TopicId::ZERO) } else { TopicId::ZERO },
                    partitions: vec![partition],
                    name: name.to_string(),
                }),
            }
        }
        // A deleted topic has no id, so a response by id omits it.
        results.retain(|topic| (!by_id || topic.topic_id != TopicId::ZERO) && topics.is_allowed(&topic.name));
        results
    }
}

/// An offset does not apply to a recreated topic of the same name. Older records have no topic id.
fn is_of_topic(committed: &CommittedOffset, current_id: Option<TopicId>) -> bool {
    committed.topic_id == TopicId::ZERO || current_id.is_none_or(|id| id == committed.topic_id)
}

fn found(partition_index: i32, committed: &CommittedOffset) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: committed.offset,
        committed_leader_epoch: committed.leader_epoch.max(-1),
        metadata: Some(committed.metadata.to_string()),
        error_code: 0,
    }
}

fn none(partition_index: i32, error: ErrorCode) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: -1,
        committed_leader_epoch: -1,
        metadata: Some(String::new()),
        error_code: error.code(),
    }
}

/// The error response for one group. Version 1 has no group-level error, so the error is set on each partition.
pub fn offset_fetch_error(
    request: &OffsetFetchRequestGroup,
    api_version: i16,
    error: ErrorCode,
) -> OffsetFetchResponseGroup {
    let topic = |topic: &OffsetFetchRequestTopics| OffsetFetchResponseTopics {
        name: topic.name.clone(),
        partitions: topic.partition_indexes.iter().map(|index| none(*index, error)).collect(),
        ..Default::default()
    };
    let topics = if api_version < GROUP_ERROR_VERSION {
        request.topics.iter().flatten().map(topic).collect()
    } else {
        Vec::new()
    };
    OffsetFetchResponseGroup { group_id: request.group_id.clone(), topics, error_code: error.code() }
}

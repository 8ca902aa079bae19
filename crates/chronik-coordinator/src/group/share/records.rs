//! The records of share groups in `__consumer_offsets`, in Kafka's format.

use std::sync::Arc;

use bytes::Bytes;
use chronik_protocol::messages::share_group_current_member_assignment_value::TopicPartitions;
use chronik_protocol::messages::share_group_state_partition_metadata_value::{
    TopicInfo, TopicPartitionsInfo,
};
use chronik_protocol::messages::share_group_target_assignment_member_value::TopicPartition;
use chronik_protocol::messages::{
    ShareGroupCurrentMemberAssignmentValue, ShareGroupMemberMetadataValue, ShareGroupMetadataValue,
    ShareGroupStatePartitionMetadataValue, ShareGroupTargetAssignmentMemberValue,
    ShareGroupTargetAssignmentMetadataValue,
};
use chronik_types::TopicId;

use super::state_changes::StatePartitions;
use super::{Current, Metadata, ShareGroup};
use crate::group::assignor::Assignment;
use crate::group::consumer::member::by_topic;
use crate::group::modern::key::Key;
use crate::group::records::{ReplayError, read_value, value};

const KIND: &str = "share group";
/// The state of every member: it has nothing to revoke and nothing to wait for.
const STABLE: i8 = 0;

impl ShareGroup {
    /// The current value of a key, or `None` if its record is a tombstone.
    pub(super) fn encode_value(&self, key: &Key) -> Option<Bytes> {
        Some(match key {
            Key::Classic | Key::Regex(_) => return None,
            Key::Epoch => {
                value(&ShareGroupMetadataValue { epoch: self.epoch, metadata_hash: self.metadata_hash })
            }
            Key::TargetEpoch => value(&ShareGroupTargetAssignmentMetadataValue {
                assignment_epoch: self.assignment_epoch,
                assignment_timestamp: self.assignment_timestamp,
            }),
            Key::Topics => value(&partitions_value(&self.partitions)),
            Key::Member(id) => {
                let metadata = &self.members.get(id)?.metadata;
                value(&ShareGroupMemberMetadataValue {
                    rack_id: metadata.rack_id.clone(),
                    client_id: metadata.client_id.clone(),
                    client_host: metadata.client_host.clone(),
                    subscribed_topic_names: metadata.topics.iter().map(ToString::to_string).collect(),
                })
            }
            Key::Target(id) => {
                let topics = listed(&self.members.get(id)?.target);
                let topics = topics.map(|(topic_id, partitions)| TopicPartition { topic_id, partitions });
                value(&ShareGroupTargetAssignmentMemberValue { topic_partitions: topics.collect() })
            }
            Key::Current(id) => {
                let current = &self.members.get(id)?.current;
                let topics = listed(&current.assigned);
                value(&ShareGroupCurrentMemberAssignmentValue {
                    member_epoch: current.epoch,
                    previous_member_epoch: current.previous_epoch,
                    state: STABLE,
                    assigned_partitions: topics
                        .map(|(topic_id, partitions)| TopicPartitions { topic_id, partitions })
                        .collect(),
                })
            }
        })
    }

    pub(super) fn apply_value(&mut self, key: &Key, bytes: &Bytes) -> Result<(), ReplayError> {
        match key {
            Key::Classic | Key::Regex(_) => {}
            Key::Epoch => {
                let read: ShareGroupMetadataValue = read_value(bytes, &self.id, KIND)?;
                (self.epoch, self.metadata_hash) = (read.epoch, read.metadata_hash);
            }
            Key::TargetEpoch => {
                let read: ShareGroupTargetAssignmentMetadataValue = read_value(bytes, &self.id, KIND)?;
                (self.assignment_epoch, self.assignment_timestamp) =
                    (read.assignment_epoch, read.assignment_timestamp);
            }
            Key::Topics => self.partitions = read_partitions(read_value(bytes, &self.id, KIND)?),
            Key::Member(id) => {
                let read: ShareGroupMemberMetadataValue = read_value(bytes, &self.id, KIND)?;
                let metadata = Metadata {
                    rack_id: read.rack_id.filter(|rack| !rack.is_empty()),
                    client_id: read.client_id,
                    client_host: read.client_host,
                    topics: Arc::new(read.subscribed_topic_names.into_iter().map(Arc::from).collect()),
                };
                self.set_metadata(id, metadata);
            }
            Key::Target(id) => {
                let read: ShareGroupTargetAssignmentMemberValue = read_value(bytes, &self.id, KIND)?;
                let topics =
                    read.topic_partitions.into_iter().map(|topic| (topic.topic_id, topic.partitions));
                self.ensure_member(id).target = assignment(topics);
            }
            Key::Current(id) => {
                let read: ShareGroupCurrentMemberAssignmentValue = read_value(bytes, &self.id, KIND)?;
                let topics =
                    read.assigned_partitions.into_iter().map(|topic| (topic.topic_id, topic.partitions));
                self.ensure_member(id).current = Current {
                    epoch: read.member_epoch,
                    previous_epoch: read.previous_member_epoch,
                    assigned: assignment(topics),
                };
            }
        }
        Ok(())
    }

    pub(super) fn apply_tombstone(&mut self, key: &Key) {
        match key {
            Key::Classic | Key::Regex(_) | Key::Epoch | Key::TargetEpoch => {}
            Key::Topics => self.partitions = StatePartitions::default(),
            Key::Member(id) => drop(self.take_member(id)),
            Key::Target(id) => {
                drop(self.members.get_mut(id).map(|member| std::mem::take(&mut member.target)));
            }
            Key::Current(id) => {
                drop(self.members.get_mut(id).map(|member| std::mem::take(&mut member.current)));
            }
        }
    }
}

/// The topics of an assignment, as the protocol lists them.
pub(crate) fn listed(assignment: &Assignment) -> impl Iterator<Item = (TopicId, Vec<i32>)> {
    assignment.iter().map(|(topic_id, indexes)| (*topic_id, indexes.iter().copied().collect()))
}

fn assignment(topics: impl Iterator<Item = (TopicId, Vec<i32>)>) -> Assignment {
    by_topic(topics.flat_map(|(topic_id, indexes)| indexes.into_iter().map(move |index| (topic_id, index))))
}

fn partitions_value(state: &StatePartitions) -> ShareGroupStatePartitionMetadataValue {
    let name = |topic_id| state.names.get(&topic_id).map_or_default(ToString::to_string);
    let topics = |assignment| {
        let topic =
            |(topic_id, partitions)| TopicPartitionsInfo { topic_id, topic_name: name(topic_id), partitions };
        listed(assignment).map(topic).collect()
    };
    ShareGroupStatePartitionMetadataValue {
        initializing_topics: topics(&state.initializing),
        initialized_topics: topics(&state.initialized),
        deleting_topics: state
            .deleting
            .iter()
            .map(|&topic_id| TopicInfo { topic_id, topic_name: name(topic_id) })
            .collect(),
    }
}

fn read_partitions(read: ShareGroupStatePartitionMetadataValue) -> StatePartitions {
    let mut state = StatePartitions::default();
    let with_partitions = read.initializing_topics.iter().chain(&read.initialized_topics);
    let names = with_partitions.map(|topic| (topic.topic_id, &topic.topic_name));
    let names = names.chain(read.deleting_topics.iter().map(|topic| (topic.topic_id, &topic.topic_name)));
    state.names = names.map(|(topic_id, name)| (topic_id, name.as_str().into())).collect();
    let topics = |topics: Vec<TopicPartitionsInfo>| {
        assignment(topics.into_iter().map(|it| (it.topic_id, it.partitions)))
    };
    state.deleting = read.deleting_topics.iter().map(|topic| topic.topic_id).collect();
    state.initialized = topics(read.initialized_topics);
    state.initializing = topics(read.initializing_topics);
    // Kafka also lists a partition as initializing while it resets its offset. Initializing it again would lose that.
    for (topic_id, indexes) in &mut state.initializing {
        indexes.retain(|index| state.initialized.get(topic_id).is_none_or(|done| !done.contains(index)));
    }
    state.initializing.retain(|_, indexes| !indexes.is_empty());
    state
}

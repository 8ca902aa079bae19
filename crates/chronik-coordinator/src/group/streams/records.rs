//! The records of streams groups in `__consumer_offsets`, in Kafka's format.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chronik_protocol::messages::streams_group_current_member_assignment_value::TaskIds as HeldTaskIds;
use chronik_protocol::messages::streams_group_member_metadata_value::{Endpoint, KeyValue};
use chronik_protocol::messages::streams_group_metadata_value::LastAssignmentConfig;
use chronik_protocol::messages::streams_group_target_assignment_member_value::TaskIds;
use chronik_protocol::messages::{
    StreamsGroupCurrentMemberAssignmentValue, StreamsGroupMemberMetadataValue, StreamsGroupMetadataValue,
    StreamsGroupTargetAssignmentMemberValue, StreamsGroupTargetAssignmentMetadataValue,
};

use super::StreamsGroup;
use super::member::{Current, Held, MemberState, Metadata, Role, Task, Tasks, from_lists, to_lists};
use super::topology::Topology;
use crate::group::modern::key::Key;
use crate::group::records::{ReplayError, read_value, value};

const KIND: &str = "streams group";

impl StreamsGroup {
    /// The current value of a key, or `None` if its record is a tombstone.
    pub(super) fn encode_value(&self, key: &Key) -> Option<Bytes> {
        Some(match key {
            Key::Classic | Key::Regex(_) => return None,
            Key::Epoch => {
                let configs = self.assignment_configs.clone().into_iter();
                value(&StreamsGroupMetadataValue {
                    epoch: self.epoch,
                    metadata_hash: self.metadata_hash,
                    validated_topology_epoch: self.validated_topology_epoch,
                    last_assignment_configs: Some(
                        configs.map(|(key, value)| LastAssignmentConfig { key, value }).collect(),
                    ),
                })
            }
            Key::Topics => value(&self.topology.as_ref()?.record),
            Key::TargetEpoch => value(&StreamsGroupTargetAssignmentMetadataValue {
                assignment_epoch: self.assignment_epoch,
                assignment_timestamp: self.assignment_timestamp,
            }),
            Key::Member(id) => value(&metadata_value(&self.members.get(id)?.metadata)),
            Key::Target(id) => {
                let roles = self.members.get(id)?.target.iter().map(|(task, role)| (task, *role));
                let [active_tasks, standby_tasks, warmup_tasks] =
                    to_lists(&roles, |subtopology_id, partitions| TaskIds { subtopology_id, partitions });
                value(&StreamsGroupTargetAssignmentMemberValue { active_tasks, standby_tasks, warmup_tasks })
            }
            Key::Current(id) => value(&current_value(&self.members.get(id)?.current)),
        })
    }

    pub(super) fn apply_value(&mut self, key: &Key, bytes: &Bytes) -> Result<(), ReplayError> {
        match key {
            Key::Classic | Key::Regex(_) => {}
            Key::Epoch => {
                let read: StreamsGroupMetadataValue = read_value(bytes, &self.id, KIND)?;
                (self.epoch, self.metadata_hash) = (read.epoch, read.metadata_hash);
                self.validated_topology_epoch = read.validated_topology_epoch;
                let configs = read.last_assignment_configs.into_iter().flatten();
                self.assignment_configs = configs.map(|config| (config.key, config.value)).collect();
            }
            Key::Topics => self.topology = Some(Topology::new(read_value(bytes, &self.id, KIND)?)),
            Key::TargetEpoch => {
                let read: StreamsGroupTargetAssignmentMetadataValue = read_value(bytes, &self.id, KIND)?;
                self.assignment_epoch = read.assignment_epoch;
                self.assignment_timestamp = read.assignment_timestamp;
            }
            Key::Member(id) => {
                let metadata = read_metadata(read_value(bytes, &self.id, KIND)?);
                self.ensure_member(id);
                self.set_metadata(id, metadata);
            }
            Key::Target(id) => {
                let read: StreamsGroupTargetAssignmentMemberValue = read_value(bytes, &self.id, KIND)?;
                let lists = [&read.active_tasks, &read.standby_tasks, &read.warmup_tasks].map(Vec::as_slice);
                self.ensure_member(id);
                self.set_target(id, from_lists(lists, |it| (&it.subtopology_id, &it.partitions)));
            }
            Key::Current(id) => {
                let current = read_current(&read_value(bytes, &self.id, KIND)?);
                self.ensure_member(id);
                self.set_current(id, current);
            }
        }
        Ok(())
    }

    pub(super) fn apply_tombstone(&mut self, key: &Key) {
        match key {
            Key::Classic | Key::Regex(_) | Key::Epoch | Key::TargetEpoch => {}
            Key::Topics => self.topology = None,
            Key::Member(id) => drop(self.take_member(id)),
            Key::Target(id) => self.set_target(id, Tasks::new()),
            Key::Current(id) => self.set_current(id, Current::default()),
        }
    }
}

/// Names every field: in this schema, the default of a nullable string is not null.
fn metadata_value(metadata: &Metadata) -> StreamsGroupMemberMetadataValue {
    let tag = |(key, value): (&String, &String)| KeyValue { key: key.clone(), value: value.clone() };
    StreamsGroupMemberMetadataValue {
        instance_id: metadata.instance_id.as_deref().map(str::to_owned),
        rack_id: metadata.rack_id.clone(),
        client_id: metadata.client_id.clone(),
        client_host: metadata.client_host.clone(),
        rebalance_timeout_ms: metadata.rebalance_timeout_ms,
        topology_epoch: metadata.topology_epoch,
        process_id: metadata.process_id.to_string(),
        user_endpoint: metadata.endpoint.clone().map(|(host, port)| Endpoint { host, port }),
        client_tags: metadata.tags.iter().map(tag).collect(),
    }
}

fn read_metadata(value: StreamsGroupMemberMetadataValue) -> Metadata {
    let non_empty = |text: Option<String>| text.filter(|text| !text.is_empty());
    Metadata {
        instance_id: non_empty(value.instance_id).map(Arc::from),
        rack_id: non_empty(value.rack_id),
        client_id: value.client_id,
        client_host: value.client_host,
        rebalance_timeout_ms: value.rebalance_timeout_ms,
        topology_epoch: value.topology_epoch,
        process_id: value.process_id.into(),
        endpoint: value.user_endpoint.map(|endpoint| (endpoint.host, endpoint.port)),
        tags: Arc::new(value.client_tags.into_iter().map(|tag| (tag.key, tag.value)).collect()),
    }
}

fn current_value(current: &Current) -> StreamsGroupCurrentMemberAssignmentValue {
    let lists = |tasks: &BTreeMap<Task, Held>| {
        let roles = tasks.iter().map(|(task, held)| (task, held.role));
        let entry =
            |subtopology_id, partitions| HeldTaskIds { subtopology_id, partitions, ..Default::default() };
        let [mut active, standby, warmup] = to_lists(&roles, entry);
        let mut epochs = tasks.values().filter(|held| held.role == Role::Active).map(|held| held.since);
        for entry in &mut active {
            entry.assignment_epochs = Some(epochs.by_ref().take(entry.partitions.len()).collect());
        }
        [active, standby, warmup]
    };
    let [active_tasks, standby_tasks, warmup_tasks] = lists(&current.assigned);
    let [active_tasks_pending_revocation, standby_tasks_pending_revocation, warmup_tasks_pending_revocation] =
        lists(&current.revoking);
    StreamsGroupCurrentMemberAssignmentValue {
        member_epoch: current.epoch,
        previous_member_epoch: current.previous_epoch,
        // Consumer groups number these states from 0.
        state: match current.state {
            MemberState::Stable => 1,
            MemberState::Unrevoked => 2,
            MemberState::Unreleased => 3,
            MemberState::Unknown => 127,
        },
        active_tasks,
        standby_tasks,
        warmup_tasks,
        active_tasks_pending_revocation,
        standby_tasks_pending_revocation,
        warmup_tasks_pending_revocation,
    }
}

fn read_current(value: &StreamsGroupCurrentMemberAssignmentValue) -> Current {
    let held = |lists: [&Vec<HeldTaskIds>; 3]| {
        let mut tasks = BTreeMap::new();
        for (role, list) in Role::ALL.into_iter().zip(lists).rev() {
            for entry in list {
                let id: Arc<str> = entry.subtopology_id.as_str().into();
                // Older versions of Kafka wrote no assignment epochs.
                let epochs =
                    entry.assignment_epochs.as_ref().filter(|all| all.len() == entry.partitions.len());
                for (at, partition) in entry.partitions.iter().enumerate() {
                    let epoch = epochs.and_then(|epochs| epochs.get(at)).copied();
                    let held = Held::new(role, epoch.unwrap_or(value.member_epoch.max(0)));
                    tasks.insert((Arc::clone(&id), *partition), held);
                }
            }
        }
        tasks
    };
    Current {
        epoch: value.member_epoch,
        previous_epoch: value.previous_member_epoch,
        state: match value.state {
            1 => MemberState::Stable,
            2 => MemberState::Unrevoked,
            3 => MemberState::Unreleased,
            _ => MemberState::Unknown,
        },
        assigned: held([&value.active_tasks, &value.standby_tasks, &value.warmup_tasks]),
        revoking: held([
            &value.active_tasks_pending_revocation,
            &value.standby_tasks_pending_revocation,
            &value.warmup_tasks_pending_revocation,
        ]),
    }
}

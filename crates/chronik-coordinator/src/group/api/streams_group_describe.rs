//! `StreamsGroupDescribe` (89), versions 0–1. A request may name groups of several shards.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_protocol::messages::streams_group_describe_response_v1::{
    Assignment, DescribedGroup, Endpoint, KeyValue, Member as DescribedMember, Subtopology, TaskIds,
    TaskOffset, TopicInfo, Topology as DescribedTopology,
};
use chronik_protocol::messages::streams_group_topology_value as stored;

use crate::group::assignor::sticky;
use crate::group::coordinator::GroupCoordinator;
use crate::group::modern::{GroupType, ModernGroup as _, Rejection};
use crate::group::response::bounded_message;
use crate::group::streams::layout::Layout;
use crate::group::streams::member::{Member, Role, Task, to_lists};
use crate::group::streams::topology::Topology;

impl GroupCoordinator {
    /// Describes one streams group. The broker checks its topics' ACLs, and adds the authorized operations.
    pub fn describe_streams_group(&self, group_id: &str) -> DescribedGroup {
        let described = DescribedGroup { group_id: group_id.to_owned(), ..Default::default() };
        let group = self.check_serving().map_err(Rejection::from).and_then(|()| {
            self.modern.streams.get(group_id).ok_or_else(|| self.not_found(GroupType::Streams, group_id))
        });
        match group {
            Ok(group) => DescribedGroup {
                group_state: group.state_name().to_owned(),
                group_epoch: group.epoch,
                assignment_epoch: group.assignment_epoch,
                topology: group.topology.as_ref().map(|topology| describe_topology(topology, &group.layout)),
                members: group.members().map(|(id, member)| describe_member(id, member)).collect(),
                assignor_name: Some(sticky::NAME.to_owned()),
                ..described
            },
            Err(Rejection(error, message)) => DescribedGroup {
                error_code: error.code(),
                error_message: message.map(bounded_message),
                ..described
            },
        }
    }
}

/// Shows the actual partition counts of internal topics once the group is ready.
fn describe_topology(topology: &Topology, layout: &Layout) -> DescribedTopology {
    let topic = |topic: &stored::TopicInfo| TopicInfo {
        name: topic.name.clone(),
        partitions: layout
            .partition_count(&topic.name)
            .filter(|_| layout.is_ready())
            .unwrap_or(topic.partitions),
        replication_factor: topic.replication_factor,
        topic_configs: topic
            .topic_configs
            .iter()
            .map(|config| key_value((&config.key, &config.value)))
            .collect(),
    };
    let subtopologies = topology.record.subtopologies.iter().map(|subtopology| Subtopology {
        subtopology_id: subtopology.subtopology_id.clone(),
        source_topics: subtopology.source_topics.clone(),
        repartition_sink_topics: subtopology.repartition_sink_topics.clone(),
        state_changelog_topics: subtopology.state_changelog_topics.iter().map(topic).collect(),
        repartition_source_topics: subtopology.repartition_source_topics.iter().map(topic).collect(),
    });
    DescribedTopology { epoch: topology.record.epoch, subtopologies: Some(subtopologies.collect()) }
}

fn describe_member(
    id: &Arc<str>,
    Member { metadata, target, current, offsets, .. }: &Member,
) -> DescribedMember {
    DescribedMember {
        member_id: id.to_string(),
        member_epoch: current.epoch,
        instance_id: metadata.instance_id.as_deref().map(str::to_owned),
        rack_id: metadata.rack_id.clone(),
        client_id: metadata.client_id.clone(),
        client_host: metadata.client_host.clone(),
        topology_epoch: metadata.topology_epoch,
        process_id: metadata.process_id.to_string(),
        user_endpoint: metadata.endpoint.clone().map(|(host, port)| Endpoint { host, port }),
        client_tags: metadata.tags.iter().map(key_value).collect(),
        task_offsets: describe_offsets(&offsets.positions),
        task_end_offsets: describe_offsets(&offsets.ends),
        assignment: describe_tasks(&current.roles()),
        target_assignment: describe_tasks(&target.iter().map(|(task, role)| (task, *role))),
        is_classic: false,
    }
}

fn describe_tasks<'a>(tasks: &(impl Iterator<Item = (&'a Task, Role)> + Clone)) -> Assignment {
    let [active_tasks, standby_tasks, warmup_tasks] =
        to_lists(tasks, |subtopology_id, partitions| TaskIds { subtopology_id, partitions });
    Assignment { active_tasks, standby_tasks, warmup_tasks }
}

fn describe_offsets(offsets: &BTreeMap<Task, i64>) -> Vec<TaskOffset> {
    let entry = |((id, partition), offset): (&Task, &i64)| TaskOffset {
        subtopology_id: id.to_string(),
        partition: *partition,
        offset: *offset,
    };
    offsets.iter().map(entry).collect()
}

fn key_value((key, value): (&String, &String)) -> KeyValue {
    KeyValue { key: key.clone(), value: value.clone() }
}

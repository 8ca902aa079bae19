//! `kafka-topics --describe`.

use std::collections::BTreeMap;

use chronik_admin::{Config, Resource, Source, describe_configs};
use chronik_protocol::messages::describe_topic_partitions_request::{Cursor, TopicRequest};
use chronik_protocol::messages::describe_topic_partitions_response::DescribeTopicPartitionsResponsePartition;
use chronik_protocol::messages::list_partition_reassignments_response::OngoingPartitionReassignment;
use chronik_protocol::messages::{DescribeTopicPartitionsRequest, ListPartitionReassignmentsRequest};

use super::Call;
use super::connect::Cluster;
use super::error::{ToolError, check, fail};
use super::flags::Flags;
use super::print::join;
use super::topics::{name_of, select_existing};

type Partition = DescribeTopicPartitionsResponsePartition;

/// The flags that restrict the output to some partitions.
pub(super) const FILTERS: [&str; 4] = [
    "under-replicated-partitions",
    "unavailable-partitions",
    "under-min-isr-partitions",
    "at-min-isr-partitions",
];
/// Kafka's default for the number of partitions per response.
const PARTITIONS_PER_RESPONSE: i32 = 2000;

pub(super) fn run(call: &mut Call, cluster: &Cluster, flags: &Flags) -> Result<(), ToolError> {
    let topics = if let Some(id) = flags.one("topic-id")? {
        let mut topics = cluster.metadata()?.topics;
        topics.retain(|topic| topic.topic_id.to_string() == id);
        if topics.is_empty() && !flags.has("if-exists") {
            return fail(format!("TopicId '{id}' does not exist as expected"));
        }
        topics
    } else {
        select_existing(cluster, flags)?
    };
    let resources: Vec<_> = topics.iter().map(|topic| Resource::Topic(name_of(topic).to_owned())).collect();
    let configs = describe_configs(&cluster.client, &resources, None, cluster.deadline())?;
    let reassignments = reassignments(cluster);
    let is_filtered = FILTERS.iter().any(|filter| flags.has(filter));
    for (topic, configs) in topics.iter().zip(configs) {
        let (name, configs) = (name_of(topic), configs.map_err(ToolError::Failed)?);
        let partitions = partitions(cluster, name)?;
        let reassignment =
            |partition: &Partition| reassignments.get(&(name.to_owned(), partition.partition_index));
        let replication_factor = |partition: &Partition| {
            let adding = reassignment(partition).map_or(0, |it| it.adding_replicas.len());
            partition.replica_nodes.len().saturating_sub(adding)
        };
        let overrides = configs.iter().filter(|config| config.source != Source::Default);
        let overrides =
            join(overrides.map(|it| format!("{}={}", it.name, it.value.as_deref().unwrap_or("null"))), ",");
        let is_hidden = is_filtered || (flags.has("topics-with-overrides") && overrides.is_empty());
        if !is_hidden {
            call.out.line(&format!(
                "Topic: {name}\tTopicId: {}\tPartitionCount: {}\tReplicationFactor: {}\tConfigs: {overrides}",
                topic.topic_id,
                partitions.len(),
                partitions.first().map_or(0, replication_factor),
            ));
        }
        for partition in partitions.iter().filter(|_| !flags.has("topics-with-overrides")) {
            let (in_sync, is_offline, min) =
                (partition.isr_nodes.len(), partition.leader_id < 0, min_isr(&configs));
            let matches = [
                in_sync < replication_factor(partition),
                is_offline,
                is_offline || in_sync < min,
                in_sync == min,
            ];
            if !is_filtered
                || FILTERS.iter().zip(matches).any(|(filter, matches)| matches && flags.has(filter))
            {
                call.out.line(&partition_line(name, partition, reassignment(partition)));
            }
        }
    }
    Ok(())
}

fn min_isr(configs: &[Config]) -> usize {
    let config = configs.iter().find(|config| config.name == "min.insync.replicas");
    config.and_then(|config| config.value.as_deref()?.parse().ok()).unwrap_or(1)
}

fn partition_line(
    topic: &str,
    partition: &Partition,
    reassignment: Option<&OngoingPartitionReassignment>,
) -> String {
    let ids = |ids: &Vec<i32>| join(ids, ",");
    let optional = |list: &Option<Vec<i32>>| list.as_ref().map_or_else(|| "N/A".to_owned(), ids);
    let leader = if partition.leader_id < 0 { "none".to_owned() } else { partition.leader_id.to_string() };
    let moving = reassignment.map(|it| {
        format!(
            "\tAdding Replicas: {}\tRemoving Replicas: {}",
            ids(&it.adding_replicas),
            ids(&it.removing_replicas)
        )
    });
    format!(
        "\tTopic: {topic}\tPartition: {}\tLeader: {leader}\tReplicas: {}\tIsr: {}{}\tElr: {}\tLastKnownElr: {}",
        partition.partition_index,
        ids(&partition.replica_nodes),
        ids(&partition.isr_nodes),
        moving.unwrap_or_default(),
        optional(&partition.eligible_leader_replicas),
        optional(&partition.last_known_elr),
    )
}

fn partitions(cluster: &Cluster, topic: &str) -> Result<Vec<Partition>, ToolError> {
    let mut request = DescribeTopicPartitionsRequest {
        topics: vec![TopicRequest { name: topic.to_owned() }],
        response_partition_limit: PARTITIONS_PER_RESPONSE,
        cursor: None,
    };
    let (mut partitions, deadline) = (Vec::new(), cluster.deadline());
    loop {
        let response = cluster.client.any(&request, deadline)?;
        for topic in response.topics {
            check(topic.error_code, None)?;
            partitions.extend(topic.partitions);
        }
        let Some(next) = response.next_cursor else { return Ok(partitions) };
        request.cursor = Some(Cursor { topic_name: next.topic_name, partition_index: next.partition_index });
    }
}

/// Returns the reassignments in progress. As in Kafka, a user who may not list them sees none.
fn reassignments(cluster: &Cluster) -> BTreeMap<(String, i32), OngoingPartitionReassignment> {
    let request = ListPartitionReassignmentsRequest { timeout_ms: cluster.timeout_ms(), topics: None };
    let topics = cluster.client.any(&request, cluster.deadline()).map_or_default(|it| it.topics);
    let partitions = topics.into_iter().flat_map(|topic| {
        topic
            .partitions
            .into_iter()
            .map(move |partition| ((topic.name.clone(), partition.partition_index), partition))
    });
    partitions.collect()
}

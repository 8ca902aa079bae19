//! `kafka-topics`: lists, creates, expands and deletes topics.

use std::time::Duration;

use chronik_client::Deadline;
use chronik_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsTopic,
};
use chronik_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use chronik_protocol::messages::metadata_response::MetadataResponseTopic;
use chronik_protocol::messages::{CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest};
use chronik_types::ErrorCode;

use super::connect::{self, Cluster, RETRY_BACKOFF, topic_request};
use super::error::{ToolError, check, fail};
use super::flags::Flags;
use super::topic_filter::TopicFilter;
use super::{Call, topics_describe};
use crate::output::note;

const FLAGS: &str = "list create alter describe delete topic= topic-id= partitions= replication-factor= config= \
                     replica-assignment= if-exists if-not-exists exclude-internal under-replicated-partitions \
                     unavailable-partitions under-min-isr-partitions at-min-isr-partitions topics-with-overrides \
                     partition-size-limit-per-response= zookeeper=";
/// How long to wait for all brokers to learn of a new topic.
const PROPAGATION_MAX: Duration = Duration::from_secs(2);

pub(super) fn run(call: &mut Call) -> Result<(), ToolError> {
    let flags = Flags::parse(call, &[connect::FLAGS, FLAGS])?;
    let action = flags.action(&["list", "describe", "create", "alter", "delete"])?;
    check_flags(&flags, action)?;
    let properties = connect::properties(call, &flags)?;
    connect::bootstrap(&properties)?;
    let result = Cluster::with_properties(&properties).and_then(|cluster| match action {
        "list" => list(call, &cluster, &flags),
        "create" => create(call, &cluster, &flags),
        "alter" => alter(&cluster, &flags),
        "delete" => delete(&cluster, &flags),
        _ => topics_describe::run(call, &cluster, &flags),
    });
    let Err(ToolError::Failed(text)) = result else { return result };
    // Kafka prints the error on both streams.
    call.out.line(&format!("Error while executing topic command : {text}"));
    note(&format!("ERROR {text}"));
    Err(ToolError::Reported)
}

fn check_flags(flags: &Flags, action: &str) -> Result<(), ToolError> {
    let reject_unless = |actions: &[&str], names: &[&str]| {
        if actions.contains(&action) { Ok(()) } else { flags.reject_with(action, names) }
    };
    if action == "alter" && flags.has("config") {
        return fail("--alter cannot change configs; use kafka-configs or 'chronik topic alter'");
    }
    reject_unless(&["create"], &["config", "replication-factor", "if-not-exists"])?;
    reject_unless(&["create", "alter"], &["partitions", "replica-assignment"])?;
    reject_unless(&["alter", "delete", "describe"], &["if-exists"])?;
    reject_unless(&["list", "describe"], &["exclude-internal"])?;
    reject_unless(&["describe"], &topics_describe::FILTERS)?;
    reject_unless(&["describe"], &["topics-with-overrides"])?;
    if !["list", "describe"].contains(&action) {
        flags.required("topic")?;
    }
    if action == "alter" {
        flags.required("partitions")?;
    }
    if action == "create" && flags.has("replica-assignment") {
        flags.reject_with("replica-assignment", &["partitions", "replication-factor"])?;
    }
    Ok(())
}

/// Returns the topics that the flags select.
fn select(cluster: &Cluster, flags: &Flags) -> Result<Vec<MetadataResponseTopic>, ToolError> {
    let filter = flags.one("topic")?.map(TopicFilter::include_list).transpose()?;
    let mut topics = Vec::new();
    for topic in cluster.metadata()?.topics {
        if !(topic.is_internal && flags.has("exclude-internal"))
            && filter.as_ref().map_or(Ok(true), |filter| filter.matches(name_of(&topic)))?
        {
            topics.push(topic);
        }
    }
    Ok(topics)
}

/// Like [`select`], but fails if `--topic` matches nothing and `--if-exists` is absent.
pub(super) fn select_existing(
    cluster: &Cluster,
    flags: &Flags,
) -> Result<Vec<MetadataResponseTopic>, ToolError> {
    let topics = select(cluster, flags)?;
    match flags.one("topic")? {
        Some(name) if topics.is_empty() && !name.is_empty() && !flags.has("if-exists") => {
            fail(format!("Topic '{name}' does not exist as expected"))
        }
        _ => Ok(topics),
    }
}

pub(super) fn name_of(topic: &MetadataResponseTopic) -> &str {
    topic.name.as_deref().unwrap_or_default()
}

fn list(call: &mut Call, cluster: &Cluster, flags: &Flags) -> Result<(), ToolError> {
    let topics = select(cluster, flags)?;
    for topic in &topics {
        call.out.line(name_of(topic));
    }
    if topics.is_empty() {
        call.out.line("");
    }
    Ok(())
}

fn create(call: &mut Call, cluster: &Cluster, flags: &Flags) -> Result<(), ToolError> {
    let name = flags.required("topic")?;
    if name.contains(['.', '_']) {
        call.out.line(
            "WARNING: Due to limitations in metric names, topics with a period ('.') or underscore ('_') could \
             collide. To avoid issues it is best to use either, but not both.",
        );
    }
    let partitions: Option<i32> = flags.number("partitions")?;
    let replicas: Option<i16> = flags.number("replication-factor")?;
    if replicas.is_some_and(|count| count < 1) {
        return fail("The replication factor must be between 1 and 32767 inclusive");
    }
    if partitions.is_some_and(|count| count < 1) {
        return fail("The partitions must be greater than 0");
    }
    let assignments = (0..).zip(assignment(flags)?);
    let configs = flags.pairs("config")?.into_iter().map(|(name, value)| (name, value.trim().to_owned()));
    // If a name is repeated, its last value counts.
    let configs: connect::Properties = configs.collect();
    let topic = CreatableTopic {
        name: name.to_owned(),
        num_partitions: partitions.unwrap_or(-1),
        replication_factor: replicas.unwrap_or(-1),
        assignments: assignments
            .map(|(partition_index, broker_ids)| CreatableReplicaAssignment { partition_index, broker_ids })
            .collect(),
        configs: configs
            .into_iter()
            .map(|(name, value)| CreatableTopicConfig { name, value: Some(value) })
            .collect(),
    };
    let request =
        CreateTopicsRequest { topics: vec![topic], timeout_ms: cluster.timeout_ms(), validate_only: false };
    let deadline = cluster.deadline();
    let result = loop {
        let Some(result) = cluster.client.any(&request, deadline)?.topics.pop() else {
            return fail(format!("the broker returned no result for topic {name}"));
        };
        if result.error_code != ErrorCode::NotController.code() || !deadline.pause(RETRY_BACKOFF) {
            break result;
        }
    };
    if result.error_code == ErrorCode::TopicAlreadyExists.code() {
        if flags.has("if-not-exists") {
            return Ok(());
        }
        // Scripts search the output for either line.
        call.out.line(&format!("Error while executing topic command : Topic '{name}' already exists."));
        note(&format!(
            "ERROR org.apache.kafka.common.errors.TopicExistsException: Topic '{name}' already exists."
        ));
        return Err(ToolError::Reported);
    }
    check(result.error_code, result.error_message.as_deref())?;
    await_propagation(cluster, name);
    call.out.line(&format!("Created topic {name}."));
    Ok(())
}

/// Waits briefly until every reachable broker knows a topic. With Kafka's scripts, the start of the next command's JVM
/// hides that delay.
fn await_propagation(cluster: &Cluster, topic: &str) {
    let (nodes, deadline) = (cluster.client.nodes(), Deadline::after(PROPAGATION_MAX));
    let is_unknown =
        |topic: &MetadataResponseTopic| topic.error_code == ErrorCode::UnknownTopicOrPartition.code();
    let is_pending = || {
        let requests = nodes.iter().map(|node| (node.id, topic_request(topic, false)));
        let responses = cluster.client.each(requests.collect(), deadline);
        responses.into_values().flatten().any(|response| response.topics.iter().any(is_unknown))
    };
    while nodes.len() > 1 && is_pending() && deadline.pause(RETRY_BACKOFF) {}
}

/// Parses `--replica-assignment 1:2,2:3`.
fn assignment(flags: &Flags) -> Result<Vec<Vec<i32>>, ToolError> {
    let Some(text) = flags.one("replica-assignment")?.filter(|text| !text.is_empty()) else {
        return Ok(Vec::new());
    };
    let partitions =
        text.split(',').map(|partition| partition.split(':').map(|id| id.trim().parse()).collect());
    partitions.collect::<Result<_, std::num::ParseIntError>>().or_else(|_| {
        fail(format!("invalid replica assignment '{text}'; expected broker ids such as 1:2,2:3"))
    })
}

fn alter(cluster: &Cluster, flags: &Flags) -> Result<(), ToolError> {
    let (count, assignment) = (flags.number("partitions")?.unwrap_or_default(), assignment(flags)?);
    let topics = select_existing(cluster, flags)?.into_iter().map(|topic| {
        let added = assignment.iter().skip(topic.partitions.len());
        let added = added.map(|ids| CreatePartitionsAssignment { broker_ids: ids.clone() });
        let assignments = (!assignment.is_empty()).then(|| added.collect());
        CreatePartitionsTopic { name: name_of(&topic).to_owned(), count, assignments }
    });
    let request = CreatePartitionsRequest {
        topics: topics.collect(),
        timeout_ms: cluster.timeout_ms(),
        validate_only: false,
    };
    if request.topics.is_empty() {
        return Ok(());
    }
    let results = cluster.client.any(&request, cluster.deadline())?.results;
    results.iter().try_for_each(|result| check(result.error_code, result.error_message.as_deref()))
}

fn delete(cluster: &Cluster, flags: &Flags) -> Result<(), ToolError> {
    let topic_names: Vec<String> =
        select_existing(cluster, flags)?.into_iter().filter_map(|it| it.name).collect();
    if topic_names.is_empty() {
        return Ok(());
    }
    let request = DeleteTopicsRequest { topic_names, timeout_ms: cluster.timeout_ms(), ..Default::default() };
    let results = cluster.client.any(&request, cluster.deadline())?.responses;
    results.iter().try_for_each(|result| check(result.error_code, result.error_message.as_deref()))
}

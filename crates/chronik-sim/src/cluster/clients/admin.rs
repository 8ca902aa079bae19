//! The admin client. It creates the topics. Under load, it deletes and recreates topics, deletes records, changes
//! `min.insync.replicas`, reassigns partitions and decommissions a node.

use std::collections::BTreeMap;

use chronik_controller::balance::NODES_JOINING_CONFIG;
use chronik_metadata::NODES_LEAVING_CONFIG;
use chronik_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use chronik_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use chronik_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use chronik_protocol::messages::delete_topics_request::DeleteTopicState;
use chronik_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use chronik_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, CreateTopicsRequest,
    CreateTopicsResponse, DeleteRecordsRequest, DeleteRecordsResponse, DeleteTopicsRequest,
    DeleteTopicsResponse, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use chronik_types::{ErrorCode, NodeId, PartitionIndex, TopicId};

use super::Context;
use super::member::OWNED_PARTITIONS;
use super::routing::Routing;
use super::transactor::{OUTPUT_PARTITIONS, OUTPUT_TOPIC};
use crate::cluster::checkers::{PartitionKey, Target};
use crate::cluster::effects::node_id;
use crate::cluster::network::Response;
use crate::cluster::plan::{AdminPlan, Plan};
use crate::cluster::planted_bugs::PlantedBug;
use crate::cluster::remote::{KEYS_TOPIC, RemotePlan, SCHEMAS_TOPIC, TopicConfigs};
use crate::cluster::shares::{DEAD_LETTER_TOPIC, DeadLetterQueue, SHARE_GROUP, STATE_TOPIC};

const CREATE_VERSION: i16 = 7;
const DELETE_VERSION: i16 = 6;
const RECORDS_VERSION: i16 = 2;
const ALTER_VERSION: i16 = 1;
const REASSIGN_VERSION: i16 = 1;
const ROUTING: u64 = 0;
/// The request timeout, which covers the longest that the broker may take.
const REQUEST_TIMEOUT_MS: u64 = 3_000;
/// Kafka's codes for the topic, broker and group resource types, and for the config operation `SET`.
const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;
const GROUP_RESOURCE: i8 = 32;
const SET: i8 = 0;

#[derive(Clone, PartialEq, Eq)]
enum RequestKind {
    Create(String),
    Delete(String),
    Records(PartitionKey),
    Alter,
    ConfigureGroup,
    Reassign { name: String, index: u64, target: Target },
    Leave(NodeId),
}

pub(in crate::cluster) struct Admin {
    plan: AdminPlan,
    node_count: usize,
    partition_count: i32,
    replication_factor: i16,
    min_insync: i16,
    names: Vec<String>,
    routing: Routing,
    has_share_group: bool,
    has_registry: bool,
    remote: Option<RemotePlan>,
    topic_configs: BTreeMap<String, TopicConfigs>,
    /// The share group's configs, until they are set. That happens first, so a broker that knows a topic knows them too.
    group_configs: Vec<(&'static str, String)>,
    /// The topics that still have to be created.
    missing: Vec<String>,
    in_flight: BTreeMap<u64, RequestKind>,
    next_token: u64,
    /// The node to decommission, until the cluster accepts the request.
    leaving: Option<NodeId>,
    /// Whether that node has been seen as a member.
    was_member: bool,
    /// The node to add to `cluster.nodes.joining`.
    pub(super) joining: Option<NodeId>,
    /// Whether it only creates the topics for now.
    pub(in crate::cluster) is_waiting: bool,
    is_finishing: bool,
}

impl Admin {
    pub(super) fn new(plan: &Plan, bug: Option<PlantedBug>) -> Self {
        let names: Vec<String> = (0..plan.topic_count).map(|topic| format!("t{topic}")).collect();
        let mut missing = names.clone();
        // Offsets are committed for a separate topic, which is never deleted.
        missing.push("kept".to_owned());
        missing.extend(plan.has_keys_topic().then(|| KEYS_TOPIC.to_owned()));
        missing.extend(plan.remote.iter().flat_map(|remote| remote.operator.topics()));
        if plan.has_output_topic() {
            missing.push(OUTPUT_TOPIC.to_owned());
        }
        if plan.shares.is_some_and(|shares| shares.queue == DeadLetterQueue::CreatedByAdmin) {
            missing.insert(0, DEAD_LETTER_TOPIC.to_owned());
        }
        Self {
            plan: plan.admin,
            has_share_group: plan.shares.is_some(),
            has_registry: plan.registry.is_some(),
            remote: plan.remote.clone(),
            topic_configs: missing.iter().map(|name| (name.clone(), plan.topic_configs(name))).collect(),
            group_configs: plan.shares.map_or_default(|shares| shares.group_configs(bug)),
            node_count: plan.node_count,
            partition_count: plan.partition_count,
            replication_factor: plan.replication_factor,
            min_insync: plan.min_insync,
            routing: Routing::new(names.clone()),
            names,
            missing,
            in_flight: BTreeMap::new(),
            next_token: 1,
            leaving: None,
            was_member: false,
            joining: None,
            is_waiting: plan.is_old,
            is_finishing: false,
        }
    }

    pub(super) fn finish(&mut self) {
        self.is_finishing = true;
    }

    pub(super) fn remove(&mut self, node: NodeId) {
        self.leaving = Some(node);
    }

    /// Creates a topic again that the operator has deleted.
    pub(in crate::cluster) fn recreate(&mut self, name: &str) {
        self.missing.push(name.to_owned());
    }

    /// Whether all topics have been created and no request is in flight.
    pub(in crate::cluster) fn is_idle(&self) -> bool {
        self.missing.is_empty() && self.in_flight.is_empty()
    }

    pub(super) fn wake(&mut self, context: &mut Context<'_>) {
        if self.in_flight.is_empty() {
            if !self.group_configs.is_empty() {
                self.configure_group(context);
            } else if let Some(name) = self.missing.first().cloned() {
                self.create(context, name);
            } else if let Some(node) = self.leaving
                && (self.is_finishing || context.rng.chance(30))
            {
                self.set_node_config(context, NODES_LEAVING_CONFIG, node, RequestKind::Leave(node));
            } else if let Some(node) = self.joining.take() {
                self.set_node_config(context, NODES_JOINING_CONFIG, node, RequestKind::Alter);
            } else if !self.is_waiting && !self.is_finishing && !context.checkers.awaits_restore() {
                self.routing.refresh(context, ROUTING);
                self.random_operation(context);
            }
        }
        let pause_ms = if self.missing.is_empty() { 100 + context.rng.below(600) } else { 30 };
        context.wake_in(pause_ms);
    }

    fn token(&mut self, kind: RequestKind) -> u64 {
        self.next_token += 1;
        self.in_flight.insert(self.next_token, kind);
        self.next_token
    }

    fn configure_group(&mut self, context: &mut Context<'_>) {
        let resource = (GROUP_RESOURCE, SHARE_GROUP.to_owned());
        self.set_configs(context, resource, self.group_configs.clone(), RequestKind::ConfigureGroup);
    }

    fn set_configs(
        &mut self,
        context: &mut Context<'_>,
        (resource_type, resource_name): (i8, String),
        configs: TopicConfigs,
        kind: RequestKind,
    ) {
        let configs = configs.into_iter().map(|(name, value)| AlterableConfig {
            name: name.to_owned(),
            config_operation: SET,
            value: Some(value),
        });
        let request = IncrementalAlterConfigsRequest {
            resources: vec![AlterConfigsResource {
                resource_type,
                resource_name,
                configs: configs.collect(),
            }],
            ..IncrementalAlterConfigsRequest::default()
        };
        let (token, node) = (self.token(kind), context.any_node());
        context.call_with_timeout(node, ALTER_VERSION, &request, token, REQUEST_TIMEOUT_MS);
    }

    fn create(&mut self, context: &mut Context<'_>, name: String) {
        let partition_count = match name.as_str() {
            "kept" => i32::from(OWNED_PARTITIONS),
            KEYS_TOPIC | SCHEMAS_TOPIC => 1,
            OUTPUT_TOPIC => OUTPUT_PARTITIONS,
            _ => self.partition_count,
        };
        let own_configs = self.topic_configs.get(&name).cloned().unwrap_or_default();
        context.checkers.configures(&name, &own_configs);
        // A compacted topic would refuse dead letters without a key.
        let queue_configs = [("errors.deadletterqueue.group.enable", "true"), ("cleanup.policy", "delete")];
        let configs = queue_configs
            .into_iter()
            .filter(|_| name == DEAD_LETTER_TOPIC)
            .map(|(name, value)| (name, value.to_owned()))
            .chain(own_configs)
            .map(|(name, value)| CreatableTopicConfig { name: name.to_owned(), value: Some(value) });
        let is_late = name == SCHEMAS_TOPIC && context.bug == Some(PlantedBug::UploadSchemasLate);
        let late =
            CreatableTopicConfig { name: "remote.upload.first".to_owned(), value: Some(false.to_string()) };
        let request = CreateTopicsRequest {
            topics: vec![CreatableTopic {
                name: name.clone(),
                num_partitions: partition_count,
                replication_factor: self.replication_factor,
                configs: configs.chain(is_late.then_some(late)).collect(),
                ..CreatableTopic::default()
            }],
            timeout_ms: 2_000,
            ..CreateTopicsRequest::default()
        };
        let token = self.token(RequestKind::Create(name));
        let node = context.any_node();
        context.call_with_timeout(node, CREATE_VERSION, &request, token, REQUEST_TIMEOUT_MS);
    }

    fn random_operation(&mut self, context: &mut Context<'_>) {
        let name = self.names[context.rng.index(self.names.len())].clone();
        if let Some(remote) = self.remote.as_ref().filter(|it| it.alters_tiering && context.rng.chance(50)) {
            let configs = remote.random_change(context.rng);
            context.trace.record(format_args!("{} setting {configs:?} on {name}", context.now_ms));
            context.checkers.configures(&name, &configs);
            return self.set_configs(context, (TOPIC_RESOURCE, name), configs, RequestKind::Alter);
        }
        let node = context.any_node();
        match context.rng.below(6) {
            3..=5 if self.plan.reassigns || context.bug == Some(PlantedBug::DeleteByReplay) => {
                self.reassign(context, name);
            }
            0 if self.plan.recreates || context.bug == Some(PlantedBug::DeleteTopicsUnrequested) => {
                let topic = DeleteTopicState { name: Some(name.clone()), topic_id: TopicId::ZERO };
                let request = DeleteTopicsRequest {
                    topics: vec![topic],
                    timeout_ms: 2_000,
                    ..DeleteTopicsRequest::default()
                };
                context.trace.record(format_args!("{} deleting {name}", context.now_ms));
                if context.bug != Some(PlantedBug::DeleteTopicsUnrequested) {
                    context.checkers.deletion_requested(&name);
                }
                let token = self.token(RequestKind::Delete(name));
                context.call_with_timeout(node, DELETE_VERSION, &request, token, REQUEST_TIMEOUT_MS);
            }
            1 if self.plan.deletes_records
                || matches!(
                    context.bug,
                    Some(PlantedBug::DeleteUnrequested | PlantedBug::DeleteElsewhere)
                ) =>
            {
                self.delete_records(context, &name);
            }
            2 if self.plan.alters_min_insync => {
                let value = 1 + context.rng.below(self.min_insync.unsigned_abs().into());
                let request = IncrementalAlterConfigsRequest {
                    resources: vec![AlterConfigsResource {
                        resource_type: TOPIC_RESOURCE,
                        resource_name: name,
                        configs: vec![AlterableConfig {
                            name: "min.insync.replicas".to_owned(),
                            config_operation: SET,
                            value: Some(value.to_string()),
                        }],
                    }],
                    ..IncrementalAlterConfigsRequest::default()
                };
                let token = self.token(RequestKind::Alter);
                context.call_with_timeout(node, ALTER_VERSION, &request, token, REQUEST_TIMEOUT_MS);
            }
            _ => {}
        }
    }

    /// Reassigns a partition, possibly of an internal topic, or cancels its reassignment. The target has at least
    /// `min.insync.replicas` replicas.
    fn reassign(&mut self, context: &mut Context<'_>, name: String) {
        let name = match context.rng.below(8) {
            0 => "__consumer_offsets".to_owned(),
            1 => "kept".to_owned(),
            2 if self.has_share_group => STATE_TOPIC.to_owned(),
            3 | 4 if self.has_registry => SCHEMAS_TOPIC.to_owned(),
            _ => name,
        };
        let partition_count = if name.starts_with('_') { 1 } else { self.partition_count };
        let index = context.rng.below(partition_count.unsigned_abs().into());
        let mut nodes: Vec<i32> = (0..self.node_count).map(|node| node_id(node).get()).collect();
        let (least, most) = (self.min_insync.unsigned_abs(), self.replication_factor.unsigned_abs());
        let count = usize::from(least) + context.rng.index(usize::from(most - least) + 1);
        let mut target = Vec::new();
        while target.len() < count && !nodes.is_empty() {
            target.push(nodes.swap_remove(context.rng.index(nodes.len())));
        }
        let replicas = (!context.rng.chance(25)).then_some(target);
        self.request_reassignment(context, name, index, replicas);
    }

    /// Sends a reassignment request. `None` cancels the reassignment.
    fn request_reassignment(
        &mut self,
        context: &mut Context<'_>,
        name: String,
        index: u64,
        mut replicas: Option<Vec<i32>>,
    ) {
        let target = replicas.as_ref().map(|nodes| nodes.iter().copied().map(NodeId).collect());
        if let Some(nodes) = replicas.as_mut().filter(|_| context.bug == Some(PlantedBug::MoveElsewhere)) {
            nodes.reverse();
        }
        context.trace.record(format_args!("{} reassigning {name}-{index} to {replicas:?}", context.now_ms));
        let partition_index = i32::try_from(index).unwrap_or(0);
        let request = AlterPartitionReassignmentsRequest {
            topics: vec![ReassignableTopic {
                name: name.clone(),
                partitions: vec![ReassignablePartition { partition_index, replicas }],
            }],
            timeout_ms: 2_000,
            ..AlterPartitionReassignmentsRequest::default()
        };
        let token = self.token(RequestKind::Reassign { name, index, target });
        let node = context.any_node();
        context.call_with_timeout(node, REASSIGN_VERSION, &request, token, REQUEST_TIMEOUT_MS);
    }

    /// Sets a cluster-wide broker config to a node id.
    fn set_node_config(&mut self, context: &mut Context<'_>, config: &str, node: NodeId, kind: RequestKind) {
        let request = IncrementalAlterConfigsRequest {
            resources: vec![AlterConfigsResource {
                resource_type: BROKER_RESOURCE,
                resource_name: String::new(),
                configs: vec![AlterableConfig {
                    name: config.to_owned(),
                    config_operation: SET,
                    value: Some(node.to_string()),
                }],
            }],
            ..IncrementalAlterConfigsRequest::default()
        };
        let token = self.token(kind);
        let via = context.any_node();
        context.call_with_timeout(via, ALTER_VERSION, &request, token, REQUEST_TIMEOUT_MS);
    }

    fn delete_records(&mut self, context: &mut Context<'_>, name: &str) {
        let Some(topic) = self.routing.topics.get(name) else { return };
        let index = context.rng.index(topic.leaders.len());
        let Some(leader) = topic.leaders.get(index).and_then(|leader| leader.node) else { return };
        let key = PartitionKey { topic: topic.id, partition: i32::try_from(index).unwrap_or(0) };
        let Some(end) = context.checkers.known_end(key) else { return };
        let first = context.checkers.first_offset(key).min(end);
        let offset = first + context.rng.below(end.abs_diff(first)).cast_signed();
        match context.bug {
            Some(PlantedBug::DeleteUnrequested) => {}
            Some(PlantedBug::DeleteElsewhere) => {
                context.checkers.deletes_records(name, key.partition + 1, offset);
            }
            _ => context.checkers.deletes_records(name, key.partition, offset),
        }
        let request = DeleteRecordsRequest {
            topics: vec![DeleteRecordsTopic {
                name: name.to_owned(),
                partitions: vec![DeleteRecordsPartition { partition_index: key.partition, offset }],
            }],
            timeout_ms: 1_000,
        };
        context
            .trace
            .record(format_args!("{} deleting records of {name}-{index} before {offset}", context.now_ms));
        let token = self.token(RequestKind::Records(key));
        context.call_with_timeout(leader, RECORDS_VERSION, &request, token, REQUEST_TIMEOUT_MS);
    }

    pub(super) fn on_response(&mut self, context: &mut Context<'_>, token: u64, received: Option<&Response>) {
        if token == ROUTING {
            self.routing.on_response(context, received);
            return;
        }
        let Some(kind) = self.in_flight.remove(&token) else { return };
        match kind {
            RequestKind::Create(name) => {
                let response = context.read::<CreateTopicsResponse>(received, CREATE_VERSION);
                let result = response.as_ref().and_then(|response| response.topics.first());
                let error = result.and_then(|topic| ErrorCode::from_code(topic.error_code));
                if matches!(error, Some(ErrorCode::None | ErrorCode::TopicAlreadyExists)) {
                    if let Some(result) = result.filter(|result| result.error_code == 0) {
                        let is_old = context.bug == Some(PlantedBug::ReuseTopicIds);
                        let id = if is_old { TopicId::ZERO } else { result.topic_id };
                        context.checkers.topic_created(&name, id);
                    }
                    self.missing.retain(|missing| *missing != name);
                    self.routing.invalidate();
                }
                context
                    .trace
                    .record(format_args!("{} CreateTopics response for {name}: {error:?}", context.now_ms));
            }
            RequestKind::Delete(name) => {
                let response = context.read::<DeleteTopicsResponse>(received, DELETE_VERSION);
                let error =
                    response.as_ref().and_then(|response| Some(response.responses.first()?.error_code));
                context
                    .trace
                    .record(format_args!("{} DeleteTopics response for {name}: {error:?}", context.now_ms));
                context.counts.topics_deleted += u64::from(error == Some(0));
                // Recreate the topic whether or not the deletion succeeded, so that it exists at the end.
                self.missing.push(name);
                self.routing.invalidate();
            }
            RequestKind::Records(key) => {
                let response = context.read::<DeleteRecordsResponse>(received, RECORDS_VERSION);
                let part = response.as_ref().and_then(|response| response.topics.first()?.partitions.first());
                if let Some(part) = part {
                    context.trace.record(format_args!(
                        "{} DeleteRecords response for {key}: error {}, low watermark {}",
                        context.now_ms, part.error_code, part.low_watermark
                    ));
                }
                self.routing.invalidate();
            }
            RequestKind::Alter => {}
            RequestKind::ConfigureGroup => {
                let response = context.read::<IncrementalAlterConfigsResponse>(received, ALTER_VERSION);
                if response.is_some_and(|it| it.responses.first().is_some_and(|it| it.error_code == 0)) {
                    self.group_configs.clear();
                }
            }
            RequestKind::Leave(node) => {
                let response = context.read::<IncrementalAlterConfigsResponse>(received, ALTER_VERSION);
                let (Some(result), Some(received)) =
                    (response.as_ref().and_then(|response| response.responses.first()), received)
                else {
                    return;
                };
                let is_member = received.image.member(node).is_some();
                self.was_member |= is_member;
                // If an earlier response was lost, the node may already have left.
                if result.error_code == 0 || self.was_member && !is_member {
                    self.leaving = None;
                }
                let error_message = result.error_message.as_deref().unwrap_or_default();
                context.trace.record(format_args!(
                    "{} decommission response for node {node}: error {} {error_message}",
                    context.now_ms, result.error_code
                ));
            }
            RequestKind::Reassign { name, index, target } => {
                self.reassigned(context, (name, index), target, received);
            }
        }
    }

    fn reassigned(
        &mut self,
        context: &mut Context<'_>,
        (name, index): (String, u64),
        target: Target,
        received: Option<&Response>,
    ) {
        let response = context.read::<AlterPartitionReassignmentsResponse>(received, REASSIGN_VERSION);
        let part = response.as_ref().and_then(|response| response.responses.first()?.partitions.first());
        let (error, is_cancel) = (part.map(|part| part.error_code), target.is_none());
        context.trace.record(format_args!("{} reassignment response for {name}: {error:?}", context.now_ms));
        context.counts.moves_cancelled += u64::from(is_cancel && error == Some(0));
        context.counts.partitions_moved += u64::from(error == Some(0));
        let partition = PartitionIndex(i32::try_from(index).unwrap_or(0));
        match error.and_then(ErrorCode::from_code).zip(received) {
            Some((ErrorCode::None, received)) => {
                context.checkers.reassignment_acknowledged(&received.image, (&name, partition), target);
            }
            Some((
                ErrorCode::InvalidReplicaAssignment
                | ErrorCode::NoReassignmentInProgress
                | ErrorCode::UnknownTopicOrPartition,
                _,
            )) => {}
            Some(_) | None => context.checkers.reassignment_in_doubt((name.clone(), partition), target),
        }
        if self.plan.cancels_at_once && !is_cancel && context.rng.chance(70) {
            self.request_reassignment(context, name, index, None);
        }
    }
}

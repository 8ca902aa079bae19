//! The forms of Kafka's requests in which the tools of 0.3.0 and 0.4.0 send Chronik's own operations (ADR 89). They
//! never change, and a new operation gets none.

use std::marker::PhantomData;
use std::sync::Arc;

use chronik_controller::ApiError;
use chronik_protocol::messages::DescribeConfigsResponse;
use chronik_protocol::messages::create_topics_request::CreatableTopic;
use chronik_protocol::messages::describe_builds_response::DescribedBuild;
use chronik_protocol::messages::describe_configs_request::DescribeConfigsResource;
use chronik_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use chronik_protocol::messages::describe_deleted_topics_response::DeletedTopicSummary;
use chronik_remote::undelete::UNDELETE_CONFIG;
use chronik_types::{ErrorCode, TopicId};

use super::create_topics::{self, CreateTopics, Planning};
use super::describe_configs::{self, DescribeConfigs, authorize_resource};
use super::entry::{Api, Operation, Quota, RequiredAcl};
use super::incremental_alter_configs::{self, IncrementalAlterConfigs};
use super::{mirror_list, undelete, upgrade};
use crate::broker::Broker;
use crate::config::resource_type::BROKER;
use crate::config::{ConfigRequest, are_flush_configs};
use crate::context::RequestContext;

// The resource types of the listings. Kafka's types are powers of two.
const DELETED_TOPICS: i8 = 100;
const BUILDS: i8 = 110;
const MIRRORS: i8 = 120;

/// One of Kafka's APIs that carries such forms.
pub(super) trait Adapter: Api {
    /// Handles these forms, and passes other requests to [`Api::handle`].
    fn adapt(broker: &Arc<Broker>, context: RequestContext, request: Self::Request);
}

/// The table entry of an [`Adapter`].
pub(super) struct WithReleasedForms<A>(PhantomData<A>);

impl<A: Adapter> Api for WithReleasedForms<A> {
    type Request = A::Request;
    type Response = A::Response;

    const VERSIONS: (i16, i16) = A::VERSIONS;
    const RUNS_CONCURRENTLY: bool = A::RUNS_CONCURRENTLY;
    const REQUIRED_ACL: Option<RequiredAcl> = A::REQUIRED_ACL;
    const QUOTA: Quota = A::QUOTA;

    fn too_large(request: A::Request, version: i16, error: ErrorCode) -> Option<A::Response> {
        A::too_large(request, version, error)
    }

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: A::Request) {
        A::adapt(broker, context, request);
    }
}

/// `UndeleteTopic`, as the creation of a topic with a single config.
impl Adapter for CreateTopics {
    fn adapt(broker: &Arc<Broker>, context: RequestContext, request: Self::Request) {
        let deleted_id = |topic: &CreatableTopic| {
            let [config] = &topic.configs[..] else { return None };
            TopicId::parse(config.value.as_deref().filter(|_| config.name == UNDELETE_CONFIG)?)
        };
        let is_valid = match &request.topics[..] {
            all if all.iter().all(|it| deleted_id(it).is_none()) => {
                return Self::handle(broker, context, request);
            }
            [it] => (it.num_partitions, it.replication_factor, it.assignments.len()) == (-1, -1, 0),
            _ => false,
        };
        let plan = move |planning: Planning<'_>, topic: &CreatableTopic| match deleted_id(topic) {
            None => create_topics::plan_empty(planning, topic),
            Some(id) if is_valid => undelete::plan(planning, &topic.name, id),
            Some(_) => undelete::check_support(planning.image).and(Err(ApiError::new(
                ErrorCode::InvalidRequest,
                "A request to undelete a topic must have no other topic, and set no partitions or replicas.",
            ))),
        };
        create_topics::run(broker, context, request, Box::new(plan), create_topics::reply);
    }
}

/// `AlterRemoteOperation`, as a change of the configs that store it.
impl Adapter for IncrementalAlterConfigs {
    fn adapt(broker: &Arc<Broker>, context: RequestContext, request: Self::Request) {
        if !request.resources.iter().any(|it| are_flush_configs(it.configs.iter().map(|it| &it.name))) {
            return Self::handle(broker, context, request);
        }
        incremental_alter_configs::alter(broker, context, request, |kind, wanted| match (kind, wanted) {
            (BROKER, ConfigRequest::Change(all)) if are_flush_configs(all.iter().map(|it| &it.name)) => {
                Some(Operation::Alter)
            }
            _ => Some(Operation::AlterConfigs),
        });
    }
}

/// The listings, as resource types, and `DescribeRemoteOperation`, as a read of the configs that store it.
impl Adapter for DescribeConfigs {
    fn adapt(broker: &Arc<Broker>, context: RequestContext, request: Self::Request) {
        match &request.resources[..] {
            [it] if it.resource_type == DELETED_TOPICS => {
                undelete::list(broker, context, it.resource_name.clone(), |context, listed| {
                    reply(context, DELETED_TOPICS, listed.map(|all| all.into_iter().map(deleted_topic)));
                });
            }
            [it] if it.resource_type == BUILDS => {
                let permissions = broker.access_control.permissions(&context);
                let authorized = authorize_resource(&permissions, Operation::Describe, BUILDS, "");
                reply(context, BUILDS, authorized.map(|()| upgrade::builds(broker).into_iter().map(build)));
            }
            [it] if it.resource_type == MIRRORS => {
                let mirrors = mirror_list::list(broker, &context);
                let mut result = result(mirrors.iter().map(|it| (&*it.topic, Some(it.link.clone()))));
                for config in &mut result.configs {
                    config.read_only = true;
                }
                reply(context, MIRRORS, Ok([result].into_iter()));
            }
            all if all.iter().any(is_flush) => describe_configs::respond(broker, context, request, |it| {
                if is_flush(it) { Operation::Describe } else { Operation::DescribeConfigs }
            }),
            _ => Self::handle(broker, context, request),
        }
    }
}

fn is_flush(resource: &DescribeConfigsResource) -> bool {
    resource.resource_type == BROKER && are_flush_configs(resource.configuration_keys.iter().flatten())
}

fn reply(
    context: RequestContext,
    resource_type: i8,
    listed: Result<impl Iterator<Item = DescribeConfigsResult>, ApiError>,
) {
    let results = match listed {
        Ok(all) => all.map(|it| DescribeConfigsResult { resource_type, ..it }).collect(),
        Err(error) => {
            let (error_code, error_message) = (error.code.code(), Some(error.message));
            vec![DescribeConfigsResult { error_code, error_message, resource_type, ..Default::default() }]
        }
    };
    context.reply(&DescribeConfigsResponse { results, ..Default::default() });
}

fn result<'a>(fields: impl Iterator<Item = (&'a str, Option<String>)>) -> DescribeConfigsResult {
    let config = |name, value| DescribeConfigsResourceResult { name, value, ..Default::default() };
    let configs = fields.map(|(name, value)| config(name.to_owned(), value)).collect();
    DescribeConfigsResult { configs, ..Default::default() }
}

fn deleted_topic(topic: DeletedTopicSummary) -> DescribeConfigsResult {
    let fields = [
        ("name", topic.name.clone()),
        ("id", topic.topic_id.to_string()),
        ("deleted.at.ms", topic.deleted_at_ms.to_string()),
        ("expires.at.ms", topic.expires_at_ms.to_string()),
        ("partitions", topic.partition_count.to_string()),
        ("records", topic.record_count.to_string()),
        ("groups", topic.group_count.to_string()),
        ("checked.partitions", topic.checked_count.to_string()),
        ("losses", topic.losses.join("\n")),
        ("missing", topic.missing.join("\n")),
    ];
    let fields = fields.into_iter().chain(topic.undeleted_as.map(|name| ("undeleted.as", name)));
    DescribeConfigsResult { resource_name: topic.name, ..result(fields.map(|(name, it)| (name, Some(it)))) }
}

fn build(node: DescribedBuild) -> DescribeConfigsResult {
    let is_registered = node.version.is_some();
    let fields = [
        ("node", Some(node.node_id.to_string())),
        ("version", node.version),
        ("commit", node.commit),
        ("format.max", Some(node.format_max.to_string())),
        ("upgrade.auto.finalize", Some(node.auto_finalizes.to_string())),
    ];
    result(fields.into_iter().filter(|(name, _)| is_registered || *name == "node"))
}

//! `DescribeConfigs` (key 32, versions 1–4): returns the configs of topics, groups and this broker.
//!
//! Topic configs come from [`TOPIC_CONFIGS`], group configs from [`GROUP_CONFIGS`], and broker configs from the entries
//! that the server builds at startup. Synonyms (from version 1) list the sources of a value in order of precedence.
//! Type and documentation (from version 3) follow KIP-569. A non-empty key list restricts the response to those keys.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_controller::ApiError;
use chronik_metadata::{ConfigMap, ConfigResource, group_config_format};
use chronik_protocol::messages::describe_configs_request::DescribeConfigsResource;
use chronik_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use chronik_protocol::messages::{DescribeConfigsRequest, DescribeConfigsResponse};
use chronik_security::Resource as AclResource;
use chronik_types::{ErrorCode, validate_topic_name};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::authorization::{Permissions, rejection};
use crate::broker::Broker;
use crate::config::{
    BrokerConfigEntry, BrokerValues, ConfigSource, ConfigType, DescribedConfig, GROUP_CONFIGS, Loggers,
    SUBSCRIPTION_CONFIGS, Synonym, TOPIC_CONFIGS, TopicConfigDef, TopicOverrides, entry_if_set,
    resource_type,
};
use crate::context::RequestContext;

/// The optional details to return with each config.
#[derive(Clone, Copy, Debug)]
struct Detail {
    synonyms: bool,
    documentation: bool,
}

/// The maximum number of characters of an invalid name that an error message repeats.
const NAME_SHOWN_CHARS_MAX: usize = 249;

/// The bytes that each returned config counts toward `max.request.memory.bytes`. Its synonyms and its documentation
/// each count the same again. The default limit allows 10,000 topics with all three.
const CONFIG_COST_BYTES: usize = 128;

/// The configs that Kafka lists only while they are set. Its tools parse any listed value as a number.
const THROTTLE_RATES: [&str; 3] = [
    "follower.replication.throttled.rate",
    "leader.replication.throttled.rate",
    "replica.alter.log.dirs.io.max.bytes.per.second",
];

/// The handler of this API.
pub(super) struct DescribeConfigs;

impl Api for DescribeConfigs {
    type Request = DescribeConfigsRequest;
    type Response = DescribeConfigsResponse;

    const VERSIONS: (i16, i16) = (1, 4);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::DescribeConfigs, resource: Resource::Resource });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: DescribeConfigsRequest) {
        respond(broker, context, request, |_| Operation::DescribeConfigs);
    }
}

/// Describes the resources on which the client has the required operation.
pub(super) fn respond(
    broker: &Broker,
    context: RequestContext,
    request: DescribeConfigsRequest,
    required_operation: fn(&DescribeConfigsResource) -> Operation,
) {
    let detail = Detail { synonyms: request.include_synonyms, documentation: request.include_documentation };
    let config_cost = 1 + usize::from(detail.synonyms) + usize::from(detail.documentation);
    // An unknown resource type fails every resource of the request.
    let unknown =
        request.resources.iter().find(|resource| !is_known(resource.resource_type)).map(|resource| {
            let kind = resource.resource_type;
            let name: String = resource.resource_name.chars().take(NAME_SHOWN_CHARS_MAX).collect();
            ApiError::new(
                ErrorCode::InvalidRequest,
                format!("Unexpected resource type {kind} for resource {name}"),
            )
        });
    // Skip duplicate resources, so that repetition cannot inflate the response.
    let mut seen = BTreeSet::new();
    let mut described_cost = 0_usize;
    let cost_max = context.memory_bytes_max() / CONFIG_COST_BYTES;
    let mut limit_reached = None;
    let permissions = broker.access_control.permissions(&context);
    let results = request
        .resources
        .into_iter()
        .filter(|resource| seen.insert((resource.resource_type, resource.resource_name.clone())))
        .map(|resource| {
            let described = match &unknown {
                Some(rejection) => Err(rejection.clone()),
                None if cost_max <= described_cost => {
                    let reached = *limit_reached.get_or_insert_with(|| context.count_too_large());
                    Err(ApiError::new(
                        reached.error_code(),
                        format!("The request asks for too many configs: {reached}."),
                    ))
                }
                None => authorize_resource(
                    &permissions,
                    required_operation(&resource),
                    resource.resource_type,
                    &resource.resource_name,
                )
                .and_then(|()| describe(broker, &resource, detail)),
            };
            let (code, error_message, configs) = match described {
                Ok(configs) => {
                    described_cost = described_cost.saturating_add(configs.len().saturating_mul(config_cost));
                    (ErrorCode::None, String::new(), configs)
                }
                Err(ApiError { code, message }) => (code, message, Vec::new()),
            };
            DescribeConfigsResult {
                error_code: code.code(),
                error_message: Some(error_message),
                resource_type: resource.resource_type,
                resource_name: resource.resource_name,
                configs,
            }
        })
        .collect();
    context.reply(&DescribeConfigsResponse { results, ..Default::default() });
}

/// Authorizes an operation on a config resource. Topics and groups have their own ACLs; brokers, loggers and all other
/// types use the cluster's.
pub(super) fn authorize_resource(
    permissions: &Permissions<'_>,
    operation: Operation,
    kind: i8,
    name: &str,
) -> Result<(), ApiError> {
    let resource = match kind {
        resource_type::TOPIC => AclResource::topic(name),
        resource_type::GROUP => AclResource::group(name),
        _ => AclResource::CLUSTER,
    };
    if permissions.authorize(operation, resource) {
        return Ok(());
    }
    let (error, text) = rejection(resource.resource_type);
    Err(ApiError::new(error, text.to_owned()))
}

fn is_known(kind: i8) -> bool {
    resource_type::ALL.contains(&kind)
}

fn describe(
    broker: &Broker,
    resource: &DescribeConfigsResource,
    detail: Detail,
) -> Result<Vec<DescribeConfigsResourceResult>, ApiError> {
    let name = resource.resource_name.as_str();
    let invalid = |message: String| Err(ApiError::new(ErrorCode::InvalidRequest, message));
    let wanted = |key: &str| match resource.configuration_keys.as_deref() {
        None | Some([]) => true,
        Some(keys) => keys.iter().any(|wanted| wanted == key),
    };
    match resource.resource_type {
        resource_type::TOPIC => describe_topic(broker, name, &wanted, detail),
        resource_type::BROKER if name.is_empty() => Ok(describe_all_brokers(broker, &wanted, detail)),
        resource_type::BROKER => {
            let own_id = broker.cluster.node_id();
            if broker_id(name)? != own_id.get() {
                return invalid(format!(
                    "Unexpected broker id, expected {own_id} or empty string, but received {name}"
                ));
            }
            let values = broker.cluster.configs.values();
            let entries = broker.cluster.configs.entries().iter().filter(|entry| wanted(&entry.name));
            let known = entries
                .filter(|entry| values.lists(&entry.name, &TopicOverrides::new()))
                .map(|entry| broker_config(broker, entry, &values, detail))
                .filter(|config| config.value.is_some() || !THROTTLE_RATES.contains(&config.name.as_str()));
            let unknown =
                broker.cluster.configs.unknown_names(&values).into_iter().filter(|name| wanted(name));
            let unknown = unknown.map(|name| match entry_if_set(name) {
                Some(entry) => broker_config(broker, &entry, &values, detail),
                None => unknown_config(name, broker.cluster.configs.describe_unknown(name, &values), detail),
            });
            Ok(known.chain(unknown).collect())
        }
        resource_type::BROKER_LOGGER if name.is_empty() => invalid("Broker id must not be empty".to_owned()),
        resource_type::BROKER_LOGGER => {
            let own_id = broker.cluster.node_id();
            if broker_id(name)? != own_id.get() {
                return invalid(format!("Unexpected broker id, expected {own_id} but received {name}"));
            }
            Ok(describe_loggers(broker, &wanted))
        }
        resource_type::CLIENT_METRICS if name.is_empty() => {
            invalid("Client metrics subscription name must not be empty".to_owned())
        }
        resource_type::GROUP if name.is_empty() => invalid("Group name must not be empty".to_owned()),
        resource_type::GROUP => Ok(describe_group(broker, name, &wanted, detail)),
        _ => Ok(describe_subscription(broker, name, &wanted, detail)),
    }
}

fn broker_id(name: &str) -> Result<i32, ApiError> {
    name.parse().map_err(|_| {
        ApiError::new(ErrorCode::InvalidRequest, format!("Broker id must be an integer, but it is: {name}"))
    })
}

fn describe_topic(
    broker: &Broker,
    name: &str,
    wanted: &dyn Fn(&str) -> bool,
    detail: Detail,
) -> Result<Vec<DescribeConfigsResourceResult>, ApiError> {
    if let Err(error) = validate_topic_name(name) {
        return Err(ApiError::new(
            ErrorCode::InvalidTopicException,
            format!("Topic name is invalid: {error}"),
        ));
    }
    let image = broker.cluster.metadata.image();
    let Some(topic) = image.topic(name) else {
        let message = format!("Topic '{name}' does not exist.");
        return Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, message));
    };
    let none = TopicOverrides::new();
    let overrides =
        image.configs(&ConfigResource::Topic(Arc::clone(&topic.name))).map_or(&none, |found| found);
    let values = broker.cluster.configs.values().for_topic(&image, name);
    let defs =
        TOPIC_CONFIGS.iter().filter(|def| wanted(def.name) && values.lists_for_topic(def.name, overrides));
    Ok(defs.map(|def| topic_config(broker, def, overrides, &values, detail)).collect())
}

fn topic_config(
    broker: &Broker,
    def: &TopicConfigDef,
    overrides: &TopicOverrides,
    values: &BrokerValues,
    detail: Detail,
) -> DescribeConfigsResourceResult {
    let described = broker.cluster.configs.describe_topic(def, overrides, values);
    DescribeConfigsResourceResult {
        // MirrorMaker copies no read-only config. Every other cluster would reject this one.
        read_only: def.name == chronik_metadata::SCHEMA_REGISTRY_MANAGED,
        name: def.name.to_owned(),
        config_type: def.config_type() as i8,
        documentation: detail.documentation.then(|| def.documentation.to_owned()),
        ..result(described, detail)
    }
}

/// Describes a group's configs. The group need not exist.
fn describe_group(
    broker: &Broker,
    group_id: &str,
    wanted: &dyn Fn(&str) -> bool,
    detail: Detail,
) -> Vec<DescribeConfigsResourceResult> {
    let image = broker.cluster.metadata.image();
    let none = ConfigMap::new();
    let configs = image.group_configs(group_id).map_or(&none, |found| found);
    let values = broker.cluster.configs.values();
    // Format 6 has all of Kafka's configs. Later ones are listed once they can be set, because tools write the list back.
    let format = image.format_version().max(6);
    GROUP_CONFIGS
        .iter()
        .filter(|def| wanted(def.name) && group_config_format(def.name) <= format)
        .map(|def| (def, broker.cluster.configs.describe_group(def, configs, &values)))
        .filter(|(def, described)| !def.is_internal || described.source != ConfigSource::Default)
        .map(|(def, described)| DescribeConfigsResourceResult {
            name: def.name.to_owned(),
            config_type: def.allowed.config_type() as i8,
            documentation: detail.documentation.then(|| def.documentation.to_owned()),
            ..result(described, detail)
        })
        .collect()
}

/// Describes a client metrics subscription, which need not exist.
fn describe_subscription(
    broker: &Broker,
    name: &str,
    wanted: &dyn Fn(&str) -> bool,
    detail: Detail,
) -> Vec<DescribeConfigsResourceResult> {
    let (image, resource) = (broker.cluster.metadata.image(), ConfigResource::ClientMetrics(name.into()));
    let configs = SUBSCRIPTION_CONFIGS.iter().filter(|(name, ..)| wanted(name));
    let describe = configs.map(|(name, default, allowed, documentation)| {
        let set = image.config(&resource, name);
        let source = if set.is_some() { ConfigSource::DynamicClientMetrics } else { ConfigSource::Default };
        let synonym =
            |value: &str| Synonym { name: (*name).to_owned(), value: Some(value.to_owned()), source };
        let value = Some(set.unwrap_or(default).to_owned());
        DescribeConfigsResourceResult {
            name: (*name).to_owned(),
            config_type: allowed.config_type() as i8,
            documentation: detail.documentation.then(|| (*documentation).to_owned()),
            ..result(
                DescribedConfig { value, source, synonyms: set.map(synonym).into_iter().collect() },
                detail,
            )
        }
    });
    describe.collect()
}

fn broker_config(
    broker: &Broker,
    entry: &BrokerConfigEntry,
    values: &BrokerValues,
    detail: Detail,
) -> DescribeConfigsResourceResult {
    let described = broker.cluster.configs.describe(entry, values);
    DescribeConfigsResourceResult {
        name: entry.name.clone(),
        read_only: entry.dynamic.is_none(),
        is_sensitive: entry.is_sensitive,
        config_type: entry.config_type as i8,
        documentation: detail.documentation.then(|| entry.documentation.clone()),
        ..result(described, detail)
    }
}

/// Describes an unknown config. Kafka assumes that it belongs to a plugin, and reports it as read-only and sensitive.
fn unknown_config(name: &str, described: DescribedConfig, detail: Detail) -> DescribeConfigsResourceResult {
    DescribeConfigsResourceResult {
        name: name.to_owned(),
        read_only: true,
        is_sensitive: true,
        config_type: ConfigType::Unknown as i8,
        ..result(described, detail)
    }
}

/// Describes the cluster-wide dynamic broker defaults.
fn describe_all_brokers(
    broker: &Broker,
    wanted: &dyn Fn(&str) -> bool,
    detail: Detail,
) -> Vec<DescribeConfigsResourceResult> {
    let values = broker.cluster.configs.values();
    let mut results = Vec::new();
    for (source, layer) in values.layers().filter(|(source, _)| *source == ConfigSource::DynamicDefaultBroker)
    {
        for (name, value) in layer.iter().filter(|(name, _)| wanted(name)) {
            let if_set = entry_if_set(name);
            let Some(entry) = broker.cluster.configs.entry(name).or(if_set.as_ref()) else {
                let mut described = broker.cluster.configs.describe_unknown(name, &values);
                described.source = source;
                described.synonyms.retain(|synonym| synonym.source == source);
                results.push(unknown_config(name, described, detail));
                continue;
            };
            let mut described = broker.cluster.configs.describe(entry, &values);
            described.value = (!entry.is_sensitive).then_some(value.clone());
            described.source = source;
            described.synonyms.retain(|synonym| synonym.source == source);
            results.push(DescribeConfigsResourceResult {
                name: name.clone(),
                is_sensitive: entry.is_sensitive,
                config_type: entry.config_type as i8,
                documentation: detail.documentation.then(|| entry.documentation.clone()),
                ..result(described, detail)
            });
        }
    }
    results
}

fn describe_loggers(broker: &Broker, wanted: &dyn Fn(&str) -> bool) -> Vec<DescribeConfigsResourceResult> {
    let levels = broker.cluster.configs.loggers().map_or_default(Loggers::levels);
    let shown = levels.into_iter().filter(|(name, _)| wanted(name));
    shown
        .map(|(name, level)| DescribeConfigsResourceResult {
            name,
            value: Some(level.name().to_owned()),
            config_source: ConfigSource::DynamicBrokerLogger as i8,
            config_type: ConfigType::Unknown as i8,
            ..Default::default()
        })
        .collect()
}

/// Builds the fields that all config types share.
fn result(described: DescribedConfig, detail: Detail) -> DescribeConfigsResourceResult {
    let synonyms = described.synonyms.into_iter().map(|synonym| DescribeConfigsSynonym {
        name: synonym.name,
        value: synonym.value,
        source: synonym.source as i8,
    });
    DescribeConfigsResourceResult {
        value: described.value,
        config_source: described.source as i8,
        synonyms: if detail.synonyms { synonyms.collect() } else { Vec::new() },
        ..Default::default()
    }
}

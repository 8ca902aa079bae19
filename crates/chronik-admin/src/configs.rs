//! Describes and alters the configs of topics, nodes and groups.

mod consequences;
mod defaults;
mod effects;
mod names;
mod review;

use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::describe_configs_request::DescribeConfigsResource;
use chronik_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use chronik_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use chronik_protocol::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};
use serde::Serialize;

pub use consequences::{Alteration, config_consequences};
pub(crate) use effects::{ignored_reason, ignored_warnings, topic_warnings};
pub(crate) use names::BrokerSettings;
pub use names::THROTTLE_RATES;
pub use review::{ConfigReview, review_configs};

use crate::error::{AdminError, reason, to_error};

/// A resource that has configs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// A topic.
    Topic(String),
    /// One node.
    Node(i32),
    /// The cluster-wide defaults, which apply to nodes without their own value.
    AllNodes,
    /// A group of any type.
    Group(String),
}

impl Resource {
    pub(crate) fn alteration(&self, changes: &[(String, Option<String>)]) -> AlterConfigsResource {
        const SET: i8 = 0;
        const DELETE: i8 = 1;
        let (resource_type, resource_name) = self.to_wire();
        let configs = changes.iter().map(|(name, value)| AlterableConfig {
            name: name.clone(),
            config_operation: if value.is_some() { SET } else { DELETE },
            value: value.clone(),
        });
        AlterConfigsResource { resource_type, resource_name, configs: configs.collect() }
    }

    /// Returns the resource type and name used in Kafka requests.
    pub(crate) fn to_wire(&self) -> (i8, String) {
        match self {
            Self::Topic(name) => (2, name.clone()),
            Self::Node(id) => (4, id.to_string()),
            Self::AllNodes => (4, String::new()),
            Self::Group(name) => (32, name.clone()),
        }
    }

    /// Returns the name used in messages, such as `topic orders`.
    pub fn display_name(&self) -> String {
        match self {
            Self::Topic(name) => format!("topic {name}"),
            Self::Node(id) => format!("node {id}"),
            Self::AllNodes => "all nodes".to_owned(),
            Self::Group(name) => format!("group {name}"),
        }
    }
}

/// The source of a config value, in order of precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// A topic override.
    Topic,
    /// A group override.
    Group,
    /// A dynamic config of this node.
    Node,
    /// A dynamic cluster-wide config.
    Cluster,
    /// The node's static configuration.
    #[serde(rename = "start")]
    Static,
    /// The built-in default.
    Default,
    /// A source that this client does not recognize.
    Other,
}

/// A config entry.
#[derive(Clone, Debug, Serialize)]
pub struct Config {
    /// The config name.
    pub name: String,
    /// The value, or `None` if it is null or sensitive.
    pub value: Option<String>,
    /// The source of the value.
    pub source: Source,
    /// Whether changing it requires a restart.
    pub is_read_only: bool,
    /// The broker's description of the config.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub documentation: Option<String>,
}

/// Returns the configs of each resource, in request order. If `names` is given, only those configs are returned.
pub fn describe_configs(
    client: &Client,
    resources: &[Resource],
    names: Option<&[&str]>,
    deadline: Deadline,
) -> Result<Vec<Result<Vec<Config>, String>>, AdminError> {
    let described =
        fetch_configs(client, resources, names, deadline)?.into_iter().map(|result| {
            match to_error(result.error_code) {
                None => Ok(result.configs.into_iter().map(Config::read).collect()),
                Some(_) => Err(reason(result.error_code, result.error_message.as_deref())),
            }
        });
    Ok(described.collect())
}

/// Returns all configs of one resource.
pub fn configs_of(
    client: &Client,
    resource: Resource,
    deadline: Deadline,
) -> Result<Vec<Config>, AdminError> {
    let operation = format!("cannot describe the configs of {}", resource.display_name());
    let Some(result) = fetch_configs(client, &[resource], None, deadline)?.pop() else {
        return Err(AdminError::Rejected { operation, reason: "the cluster has returned none".to_owned() });
    };
    match to_error(result.error_code) {
        None => Ok(result.configs.into_iter().map(Config::read).collect()),
        Some(_) => Err(AdminError::rejected(operation, result.error_code, result.error_message.as_deref())),
    }
}

fn fetch_configs(
    client: &Client,
    resources: &[Resource],
    names: Option<&[&str]>,
    deadline: Deadline,
) -> Result<Vec<DescribeConfigsResult>, AdminError> {
    let described = |resource: &Resource| {
        let (resource_type, resource_name) = resource.to_wire();
        let keys = names.map(|names| names.iter().map(|name| (*name).to_owned()).collect());
        DescribeConfigsResource { resource_type, resource_name, configuration_keys: keys }
    };
    let request = |resources: &[Resource]| DescribeConfigsRequest {
        resources: resources.iter().map(described).collect(),
        include_synonyms: false,
        include_documentation: names.is_some_and(|names| names.len() == 1),
    };
    let mut results = Vec::with_capacity(resources.len());
    if let [Resource::Node(id)] = resources {
        // A node's configs must be requested from that node.
        results = client.node(*id, &request(resources), deadline)?.results;
    } else if !resources.is_empty() {
        results = client.any(&request(resources), deadline)?.results;
    }
    // Kafka returns the resources that the user may not describe last.
    let positions: BTreeMap<(i8, String), usize> = resources.iter().map(Resource::to_wire).zip(0..).collect();
    if positions.len() == resources.len() {
        results
            .sort_by_cached_key(|it| positions.get(&(it.resource_type, it.resource_name.clone())).copied());
    }
    Ok(results)
}

impl Source {
    const fn from_wire(code: i8) -> Self {
        match code {
            1 => Self::Topic,
            2 => Self::Node,
            3 => Self::Cluster,
            4 => Self::Static,
            5 => Self::Default,
            8 => Self::Group,
            _ => Self::Other,
        }
    }
}

impl Config {
    fn read(config: DescribeConfigsResourceResult) -> Self {
        let source = Source::from_wire(config.config_source);
        Self {
            name: config.name,
            value: config.value,
            source,
            is_read_only: config.read_only,
            documentation: config.documentation,
        }
    }
}

/// Sets configs of a resource, and unsets those whose value is `None`. With `validate_only`, nothing is changed.
pub fn alter_configs(
    client: &Client,
    resource: &Resource,
    changes: &[(String, Option<String>)],
    validate_only: bool,
    deadline: Deadline,
) -> Result<(), AdminError> {
    let request =
        IncrementalAlterConfigsRequest { resources: vec![resource.alteration(changes)], validate_only };
    let response = match resource {
        Resource::Node(id) => client.node(*id, &request, deadline)?,
        Resource::Topic(_) | Resource::AllNodes | Resource::Group(_) => client.any(&request, deadline)?,
    };
    let failed = response.responses.iter().find(|response| to_error(response.error_code).is_some());
    failed.map_or(Ok(()), |failed| {
        let operation = format!("cannot change the configs of {}", resource.display_name());
        Err(AdminError::rejected(operation, failed.error_code, failed.error_message.as_deref()))
    })
}

//! Sends Chronik's own requests. A broker that does not announce them gets the forms of Kafka's requests that 0.3.0
//! and 0.4.0 understand (ADR 89).

use chronik_client::{Ask, Client, ClientError, Deadline};
use chronik_protocol::messages as m;
use chronik_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use chronik_protocol::messages::describe_builds_response::DescribedBuild;
use chronik_protocol::messages::describe_configs_request::DescribeConfigsResource;
use chronik_protocol::messages::describe_configs_response::DescribeConfigsResult;
use chronik_protocol::messages::describe_deleted_topics_response::DeletedTopicSummary;
use chronik_protocol::messages::list_mirrors_response::ListedMirror;
use chronik_remote::flush;
use chronik_remote::undelete::UNDELETE_CONFIG;
use chronik_types::{ErrorCode, TopicId};

use crate::changes::send_to_controller;
use crate::configs::Resource;
use crate::error::AdminError;

// The resource types of the listings. A broker that lacks one returns `INVALID_REQUEST`.
const DELETED_TOPICS: i8 = 100;
const BUILDS: i8 = 110;
const MIRRORS: i8 = 120;

/// The broker that gets a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    Any,
    Controller,
    Node(i32),
}

/// Where a request goes, and until when.
pub(crate) struct Route<'a> {
    pub(crate) client: &'a Client,
    pub(crate) target: Target,
    pub(crate) deadline: Deadline,
}

/// A request that has a released form.
pub(crate) trait Released: Ask {
    /// Sends that form, and converts the response.
    fn send_released(&self, route: &Route<'_>) -> Result<Self::Answer, AdminError>;
}

impl Route<'_> {
    /// Sends a request in the form that the broker understands.
    pub(crate) fn send<Q: Released>(&self, request: &Q) -> Result<Q::Answer, AdminError> {
        // The error of an unreachable controller hides that the other nodes lack the API.
        let may_lack_api = |error: &ClientError| {
            matches!(error, ClientError::Unsupported { .. })
                || (self.target == Target::Controller && error.is_unsent())
        };
        match self.send_as_is(request) {
            Err(AdminError::Client(error)) if may_lack_api(&error) => request.send_released(self),
            response => response,
        }
    }

    fn send_as_is<Q: Ask>(&self, request: &Q) -> Result<Q::Answer, AdminError> {
        match self.target {
            Target::Any => Ok(self.client.any(request, self.deadline)?),
            Target::Controller => send_to_controller(self.client, request, self.deadline),
            Target::Node(id) => Ok(self.client.node(id, request, self.deadline)?),
        }
    }

    /// Returns the error code, the error message and the results for one resource.
    fn describe(
        &self,
        (resource_type, resource_name): (i8, String),
        configuration_keys: Option<Vec<String>>,
    ) -> Result<(i16, Option<String>, Vec<DescribeConfigsResult>), AdminError> {
        let resources = vec![DescribeConfigsResource { resource_type, resource_name, configuration_keys }];
        let results =
            self.send_as_is(&m::DescribeConfigsRequest { resources, ..Default::default() })?.results;
        Ok(match results.iter().find(|it| it.error_code != 0) {
            Some(failed) => (failed.error_code, failed.error_message.clone(), Vec::new()),
            None => (0, None, results),
        })
    }
}

fn value<'a>(result: &'a DescribeConfigsResult, name: &str) -> Option<&'a str> {
    result.configs.iter().find(|it| it.name == name)?.value.as_deref()
}

impl Released for m::DescribeDeletedTopicsRequest {
    fn send_released(&self, route: &Route<'_>) -> Result<Self::Answer, AdminError> {
        let (error_code, error_message, results) =
            route.describe((DELETED_TOPICS, self.name.clone()), None)?;
        let topics = results.iter().map(|it| {
            Some(DeletedTopicSummary {
                name: value(it, "name")?.to_owned(),
                topic_id: TopicId::parse(value(it, "id")?)?,
                deleted_at_ms: value(it, "deleted.at.ms")?.parse().ok()?,
                expires_at_ms: value(it, "expires.at.ms")?.parse().ok()?,
                partition_count: value(it, "partitions")?.parse().ok()?,
                record_count: value(it, "records")?.parse().ok()?,
                group_count: value(it, "groups")?.parse().ok()?,
                undeleted_as: value(it, "undeleted.as").map(str::to_owned),
                missing: value(it, "missing")?.lines().map(str::to_owned).collect(),
                warnings: Vec::new(),
                checked_count: value(it, "checked.partitions")?.parse().ok()?,
                losses: value(it, "losses")?.lines().map(str::to_owned).collect(),
            })
        });
        Ok(match topics.collect() {
            Some(topics) => Self::Answer { error_code, error_message, topics, ..Default::default() },
            None => Self::Answer { error_code: ErrorCode::InvalidRequest.code(), ..Default::default() },
        })
    }
}

impl Released for m::UndeleteTopicRequest {
    fn send_released(&self, route: &Route<'_>) -> Result<Self::Answer, AdminError> {
        let value = Some(self.deleted_topic_id.to_string());
        let topics = vec![CreatableTopic {
            name: self.name.clone(),
            num_partitions: -1,
            replication_factor: -1,
            assignments: Vec::new(),
            configs: vec![CreatableTopicConfig { name: UNDELETE_CONFIG.to_owned(), value }],
        }];
        let request =
            m::CreateTopicsRequest { topics, timeout_ms: self.timeout_ms, validate_only: self.validate_only };
        let (error_code, error_message) = match route.send_as_is(&request)?.topics.pop() {
            Some(result) => (result.error_code, result.error_message),
            None => (ErrorCode::UnknownServerError.code(), Some("the broker has returned no result".into())),
        };
        Ok(Self::Answer { error_code, error_message, ..Default::default() })
    }
}

impl Released for m::DescribeBuildsRequest {
    fn send_released(&self, route: &Route<'_>) -> Result<Self::Answer, AdminError> {
        let (error_code, error_message, results) = route.describe((BUILDS, String::new()), None)?;
        let nodes = results.iter().filter_map(|it| {
            Some(DescribedBuild {
                node_id: value(it, "node")?.parse().ok()?,
                version: value(it, "version").map(str::to_owned),
                commit: value(it, "commit").map(str::to_owned),
                format_max: value(it, "format.max").and_then(|it| it.parse().ok()).unwrap_or(0),
                auto_finalizes: value(it, "upgrade.auto.finalize") == Some("true"),
            })
        });
        Ok(Self::Answer { error_code, error_message, nodes: nodes.collect(), ..Default::default() })
    }
}

impl Released for m::ListMirrorsRequest {
    fn send_released(&self, route: &Route<'_>) -> Result<Self::Answer, AdminError> {
        let (error_code, _, results) = route.describe((MIRRORS, String::new()), None)?;
        let configs = results.into_iter().flat_map(|it| it.configs);
        let mirrors = configs.filter_map(|it| Some(ListedMirror { topic: it.name, link: it.value? }));
        Ok(Self::Answer { error_code, mirrors: mirrors.collect(), ..Default::default() })
    }
}

impl Released for m::AlterRemoteOperationRequest {
    fn send_released(&self, route: &Route<'_>) -> Result<Self::Answer, AdminError> {
        let change = flush::config_change(self).map_err(|cause| AdminError::Invalid(cause.to_owned()))?;
        let resources = vec![Resource::AllNodes.alteration(&[change])];
        let request = m::IncrementalAlterConfigsRequest { resources, validate_only: self.validate_only };
        let it = route.send_as_is(&request)?.responses.pop().unwrap_or_default();
        Ok(Self::Answer { error_code: it.error_code, error_message: it.error_message, ..Default::default() })
    }
}

/// `has_bucket` is valid only for [`Target::Node`]: a node with a bucket lists the configs even if they are not set.
impl Released for m::DescribeRemoteOperationRequest {
    fn send_released(&self, route: &Route<'_>) -> Result<Self::Answer, AdminError> {
        let resource =
            if let Target::Node(id) = route.target { Resource::Node(id) } else { Resource::AllNodes };
        let names = [flush::pending_config(self.is_reclaim), flush::RESULT_CONFIG];
        let (mut error_code, error_message, results) =
            route.describe(resource.to_wire(), Some(names.map(str::to_owned).into()))?;
        let values = names.map(|name| value(results.first()?, name));
        // 0.3.0 cannot reclaim.
        if let (Resource::Node(_), [None, Some(_)]) = (resource, values) {
            error_code = ErrorCode::UnsupportedVersion.code();
        }
        Ok(Self::Answer { error_code, error_message, ..flush::describe(values[0].is_some(), values) })
    }
}

//! Chronik's own routes: the status of the registry, and the adoption and release of its topic.

use std::sync::Arc;

use chronik_log::CleanupPolicy;
use chronik_metadata::{Command, ConfigResource, SCHEMA_REGISTRY_MANAGED, SetConfig};
use chronik_registry::{Permissions as _, Request, Response, State};
use serde_json::{Value, json};

use super::requests::codes;
use super::topic::{Located, TopicOwner};
use super::writer::audit;
use super::{Registry, RegistryCaller, Unavailable, WAIT_MS_MAX};
use crate::audit::{Activity, Resources};
use crate::controller::MANAGED_SCHEMA_TOPIC_CONFIGS;

/// A route that Confluent's API does not have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OwnRoute {
    Status,
    /// The status, if the caller may adopt, release and import. Dry runs request it.
    AuthorizedStatus,
    Adopt,
    Release,
}

impl OwnRoute {
    pub(super) fn of(request: &Request) -> Option<Self> {
        match (request.method.as_str(), request.target.strip_prefix("/chronik/")?.split('?').next()?) {
            ("GET", "status") if request.target.ends_with("?authorize=true") => Some(Self::AuthorizedStatus),
            ("GET", "status") => Some(Self::Status),
            ("POST", "adopt") => Some(Self::Adopt),
            ("POST", "release") => Some(Self::Release),
            _ => None,
        }
    }

    const fn route(self) -> &'static str {
        match self {
            Self::Status | Self::AuthorizedStatus => "GET /chronik/status",
            Self::Adopt => "POST /chronik/adopt",
            Self::Release => "POST /chronik/release",
        }
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Status | Self::AuthorizedStatus => "status",
            Self::Adopt => "adopt",
            Self::Release => "release",
        }
    }
}

impl Registry {
    pub(super) fn audit_own(&self, route: OwnRoute, caller: &RegistryCaller, response: &Response) {
        if !route.route().starts_with("GET") {
            let topic =
                Resources::one("topic", self.locate(&self.cluster.metadata.image()).name, Value::Null);
            self.report(caller, (route.route(), Activity::Update), &topic, response, true);
        }
    }

    pub(super) async fn run_own(
        self: &Arc<Self>,
        route: OwnRoute,
        caller: &RegistryCaller,
    ) -> Result<Response, Response> {
        if route != OwnRoute::Status && !self.permissions(caller, route.route()).authorize_cluster() {
            let text = "To adopt or release the registry's topic, or to import schemas, a user needs ALTER_CONFIGS on the \
                        cluster.";
            return Err(Response::error(codes::DENIED, text));
        }
        let snapshot = self.current(self.now().plus_ms(WAIT_MS_MAX)).await?;
        let image = self.cluster.metadata.image();
        let located = self.locate(&image);
        let (name, verb) = (located.name, if route == OwnRoute::Adopt { "Adopted" } else { "Released" });
        let commands = self.plan(route, &located).map_err(|cause| {
            Response::error(codes::NOT_PERMITTED, &format!("Cannot {} {name}. {cause}", route.name()))
        })?;
        if !commands.is_empty() {
            let proposed = self.within(WAIT_MS_MAX, self.cluster.propose(commands)).await;
            let proposed =
                proposed.ok_or_else(|| Unavailable("the controller does not respond".to_owned()))?;
            proposed.map_err(|error| Unavailable(error.to_string()))?;
            audit(&format!("{verb} the schema registry's topic {name}"), caller);
        }
        Ok(self.status(&snapshot.state))
    }

    fn plan(&self, route: OwnRoute, located: &Located<'_>) -> Result<Vec<Command>, String> {
        let resource = ConfigResource::Topic(located.name.into());
        // A concurrent change of these configs rejects the proposal.
        let set = |key: &str, value: Option<&str>| {
            let current = located.image.configs(&resource).and_then(|configs| configs.get(key));
            SetConfig::new(&resource, key, value.map(str::to_owned)).expecting(current).into()
        };
        match (route, located.owner) {
            (OwnRoute::Status | OwnRoute::AuthorizedStatus, _)
            | (OwnRoute::Adopt, TopicOwner::Managed)
            | (OwnRoute::Release, TopicOwner::External) => Ok(Vec::new()),
            (_, TopicOwner::Missing) => {
                Err("The topic does not exist. The first registration creates it.".to_owned())
            }
            (_, TopicOwner::Mirror) => {
                Err("It is a mirror. Promote it with `chronik link promote` first.".to_owned())
            }
            (OwnRoute::Release, TopicOwner::Managed) => Ok(vec![set(SCHEMA_REGISTRY_MANAGED, None)]),
            (OwnRoute::Adopt, TopicOwner::External) => {
                let obstacles: Vec<_> =
                    located.format_obstacle().into_iter().chain(self.topic_problems(located)).collect();
                if !obstacles.is_empty() {
                    return Err(obstacles.join(" "));
                }
                Ok(MANAGED_SCHEMA_TOPIC_CONFIGS.iter().map(|(key, value)| set(key, Some(value))).collect())
            }
        }
    }

    /// The reasons why the topic cannot keep schemas safely, each with its remedy.
    fn topic_problems(&self, located: &Located<'_>) -> Vec<String> {
        let Some(topic) = located.topic else { return Vec::new() };
        let (name, mut problems) = (&topic.name, Vec::new());
        if let count @ 2.. = topic.partition_count() {
            problems.push(format!(
                "The topic {name} has {count} partitions, but a registry reads only the first. Export the schemas, delete \
                 the topic, and import them with `chronik schema import`."
            ));
        }
        if self.cluster.log_config_of(located.image, name).cleanup_policy != CleanupPolicy::COMPACT {
            problems.push(format!(
                "Retention deletes the schemas in the topic {name}. Set its cleanup.policy to compact."
            ));
        }
        problems
    }

    fn status(&self, state: &State) -> Response {
        let (image, counts) = (self.cluster.metadata.image(), state.counts());
        let located = self.locate(&image);
        let (name, settings, mut problems) =
            (located.name, &self.cluster.config, self.topic_problems(&located));
        if settings.schema_registry_port.is_some() && settings.schema_registry_topic != name {
            problems.push(format!(
                "Node {} has schema.registry.topic={}, but the cluster's registry uses {name}. Correct the setting.",
                self.cluster.node_id(),
                settings.schema_registry_topic
            ));
        }
        if let count @ 1.. = counts.skipped_records {
            problems.push(format!(
                "The registry has skipped {count} records of the topic {name}, which are malformed or repeat an id. The \
                 node's log names them; register their schemas again if they are in use."
            ));
        }
        if state.is_importing() {
            problems.push(
                "The registry is in the mode IMPORT, so clients cannot register schemas. If `chronik schema import` was \
                 interrupted, run it again. After another import, run `chronik schema mode --set readwrite`."
                    .to_owned(),
            );
        }
        let status = json!({
            "topic": name,
            "owner": located.owner.name(),
            "writable": located.write_obstacle().is_none(),
            "write_obstacle": located.write_obstacle(),
            "adoption_obstacle": self.plan(OwnRoute::Adopt, &located).err(),
            "stored_bytes_max": self.limit.max(),
            "problems": problems,
            "subjects": counts.subjects,
            "schemas": counts.schemas,
            "skipped_records": counts.skipped_records,
        });
        Response { status: 200, body: status.to_string().into() }
    }
}

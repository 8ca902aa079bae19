//! Write operations, for users who have the console key or have logged in. They call the same `chronik-admin` functions
//! as the CLI.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chronik_admin::{
    AdminError, Boundaries, Layout, Position, RecordCounts, Resource, add_partitions, alter_configs,
    config_consequences, counted, create_topics, delete_topics, plan_replication_factor, reassign,
    reassignments, review_configs, trim,
};
use chronik_client::{Client, Deadline};
use chronik_types::{TimestampMs, TopicPartition};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::access_changes;
use crate::collector::Collector;
use crate::groups::{Deletion, Reset};
use crate::response::ConsoleResponse;
use crate::route::Change;

/// The timeout for a change.
pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewTopic {
    topic: String,
    partitions: Option<i32>,
    replicas: Option<i16>,
    #[serde(default)]
    is_compacted: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Setting {
    name: String,
    /// `None` restores the cluster default.
    value: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Count {
    count: i32,
}

/// The resource name, which must be typed again to confirm a permanent deletion.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Confirmed {
    name: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Trim {
    name: String,
    before: String,
}

/// Applies a change to the topic or group `object`, and responds with a description of the result.
pub(crate) fn handle(
    collector: &Arc<Collector>,
    change: Change,
    object: &str,
    body: &[u8],
) -> ConsoleResponse {
    let client = match collector.client() {
        Ok(client) => client,
        Err(reason) => return ConsoleResponse::error(503, &reason),
    };
    let context = Context { client, now: collector.host().now(), deadline: Deadline::after(CHANGE_TIMEOUT) };
    match context.apply(change, object, body) {
        Ok(done) => ConsoleResponse::json(&json!({ "done": done })),
        Err(error) => ConsoleResponse::failure(&error, 409),
    }
}

struct Context {
    client: Client,
    now: TimestampMs,
    deadline: Deadline,
}

impl Context {
    fn apply(&self, change: Change, object: &str, body: &[u8]) -> Result<String, AdminError> {
        let (client, deadline) = (&self.client, self.deadline);
        let (topic, group) = (object, object);
        Ok(match change {
            Change::CreateTopic => self.create(&parse_body(body)?)?,
            Change::SetConfig => {
                let Setting { name, value } = parse_body(body)?;
                let done = match &value {
                    Some(value) => format!("Set {name} of {topic} to {value}."),
                    None => format!("Reset {name} of {topic} to the cluster default."),
                };
                let resource = Resource::Topic(topic.to_owned());
                let convert = |text: String| {
                    chronik_admin::without_units(&name, text.trim()).map_err(|cause| {
                        AdminError::Invalid(format!("invalid value '{text}' for {name}: {cause}"))
                    })
                };
                let value = value.map(convert).transpose()?;
                let changes = [(name, value)];
                let mut review = review_configs(client, &resource, &changes, deadline)?;
                let altered = [(resource.clone(), changes.to_vec())];
                review.warnings.extend(config_consequences(
                    client,
                    &altered,
                    self.now,
                    deadline.at_most(CHANGE_TIMEOUT / 3),
                ));
                alter_configs(client, &resource, &changes, false, deadline)?;
                with_warnings(&done, &review.warnings)
            }
            Change::AddPartitions => {
                let Count { count } = parse_body(body)?;
                add_partitions(client, topic, count, false, deadline)?;
                format!("{topic} now has {count} partitions.")
            }
            Change::SetReplicas => {
                let Count { count } = parse_body(body)?;
                // The list of all topics would only omit one that the user may not describe.
                Layout::fetch(client, [topic], deadline)?;
                let layout = Layout::fetch_all(client, deadline)?;
                let targets = plan_replication_factor(&layout, topic, usize::try_from(count).unwrap_or(0))?;
                if targets.is_empty() {
                    return Ok(format!("{topic} already has the replication factor {count}."));
                }
                let targets = targets.into_iter().map(|(id, nodes)| (id, Some(nodes)));
                reassign(client, &targets.collect(), deadline)?;
                format!(
                    "Changing the replication factor of {topic} to {count}; the Nodes page shows the progress."
                )
            }
            Change::Trim => self.trim(topic, &parse_body(body)?)?,
            Change::DeleteTopic => {
                confirm(topic, &parse_body::<Confirmed>(body)?.name)?;
                delete_topics(client, &[topic.to_owned()], deadline)?;
                format!("Deleted topic {topic}.")
            }
            Change::ResetGroup => parse_body::<Reset>(body)?.apply(client, group, self.now, deadline)?,
            Change::DeleteGroup => parse_body::<Deletion>(body)?.apply(client, group, deadline)?,
            Change::CancelMoves => {
                let cancellations = reassignments(client, deadline)?.into_iter();
                let cancellations: BTreeMap<_, _> = cancellations
                    .map(|it| (TopicPartition::new(it.topic.as_str(), it.partition), None))
                    .collect();
                if cancellations.is_empty() {
                    return Ok("No reassignment is in progress; nothing was changed.".to_owned());
                }
                reassign(client, &cancellations, deadline)?;
                format!("Cancelled {}.", counted(cancellations.len(), "reassignment"))
            }
            Change::Access(change) => access_changes::apply(client, change, body, deadline)?,
        })
    }

    fn create(&self, wanted: &NewTopic) -> Result<String, AdminError> {
        let configs = [("cleanup.policy".to_owned(), Some("compact".to_owned()))];
        let configs = if wanted.is_compacted { &configs[..] } else { &[] };
        let names = [wanted.topic.trim().to_owned()];
        create_topics(
            &self.client,
            &names,
            wanted.partitions,
            wanted.replicas,
            configs,
            false,
            self.deadline,
        )?;
        Ok(format!("Created topic {}.", names.concat()))
    }

    fn trim(&self, topic: &str, wanted: &Trim) -> Result<String, AdminError> {
        confirm(topic, &wanted.name)?;
        let (client, text) = (&self.client, wanted.before.trim());
        // The form shows no plan, and an offset is a different point in each partition.
        let Ok(before @ (Position::Start | Position::End | Position::Time(_))) =
            Position::parse(text, self.now)
        else {
            return Err(AdminError::Invalid(format!(
                "invalid position '{text}'; expected start, end, or a time such as 2h, 21:30 or 2026-12-21T21:30"
            )));
        };
        let layout = Layout::fetch(client, [topic], self.deadline)?;
        let mut positions =
            before.resolve(client, &layout, &layout.ids().collect::<Vec<_>>(), self.deadline)?;
        positions.retain(|_, found| found.start < found.clamped());
        if positions.is_empty() {
            return Ok(format!("{topic} has no records before that position; nothing was changed."));
        }
        let mut boundaries = Boundaries::default();
        for (id, found) in &positions {
            boundaries.add(id, found.start, found.clamped(), found.end);
        }
        let counts = RecordCounts::default().update(client, &layout, boundaries, self.deadline);
        let deleted: chronik_admin::Count =
            positions.iter().map(|(id, it)| counts.between(id, it.start, it.clamped())).sum();
        let offsets: BTreeMap<_, _> =
            positions.into_iter().map(|(id, found)| (id, found.clamped())).collect();
        trim(client, &layout, &offsets, self.deadline)?;
        Ok(format!("Deleted {} from {topic}.", deleted.describe()))
    }
}

/// Appends warnings to the description of a result.
pub(crate) fn with_warnings(done: &str, warnings: &[String]) -> String {
    if warnings.is_empty() { done.to_owned() } else { format!("{done} Warning: {}.", warnings.join("; ")) }
}

pub(crate) fn parse_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, AdminError> {
    serde_json::from_slice(body)
        .map_err(|error| AdminError::Invalid(format!("invalid request body: {error}")))
}

/// Fails unless the user has typed the name of what is deleted.
pub(crate) fn confirm(name: &str, typed: &str) -> Result<(), AdminError> {
    if typed == name {
        return Ok(());
    }
    Err(AdminError::Invalid(format!("nothing was deleted: the confirmation did not match '{name}'")))
}

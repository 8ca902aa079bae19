//! Write operations, for users who have the console key or have logged in. They call the same `chronik-admin` functions
//! as the CLI.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chronik_admin::{
    AdminError, Layout, OffsetSpec, Offsets, Resource, active_members_error, add_partitions, alter_configs,
    commit_offsets, counted, create_topics, delete_group, delete_topics, describe_group, offsets_at,
    parse_timestamp, plan_replication_factor, reassign, reassignments, reset_share_offsets, review_configs,
    trim,
};
use chronik_client::{Client, Deadline};
use chronik_types::{TimestampMs, TopicPartition};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::access_changes;
use crate::collector::Collector;
use crate::response::ConsoleResponse;

/// The timeout for a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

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

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Reset {
    to: String,
    topic: Option<String>,
}

/// Applies a change and responds with a description of the result.
pub(crate) fn handle(collector: &Arc<Collector>, segments: &[&str], body: &[u8]) -> ConsoleResponse {
    let client = match collector.client() {
        Ok(client) => client,
        Err(reason) => return ConsoleResponse::error(503, &reason),
    };
    let change = Change { client, now: collector.host().now(), deadline: Deadline::after(CHANGE_TIMEOUT) };
    match change.apply(segments, body) {
        Ok(Some(done)) => ConsoleResponse::json(&json!({ "done": done })),
        Ok(None) => ConsoleResponse::error(404, "Unknown operation."),
        Err(error) => ConsoleResponse::failure(&error, 409),
    }
}

struct Change {
    client: Client,
    now: TimestampMs,
    deadline: Deadline,
}

impl Change {
    fn apply(&self, segments: &[&str], body: &[u8]) -> Result<Option<String>, AdminError> {
        let (client, deadline) = (&self.client, self.deadline);
        Ok(Some(match segments {
            ["topics"] => self.create(&parse_body(body)?)?,
            ["topics", topic, "configs"] => {
                let Setting { name, value } = parse_body(body)?;
                let done = match &value {
                    Some(value) => format!("Set {name} of {topic} to {value}."),
                    None => format!("Reset {name} of {topic} to the cluster default."),
                };
                let resource = Resource::Topic((*topic).to_owned());
                let changes = [(name, value)];
                let review = review_configs(client, &resource, &changes, deadline)?;
                alter_configs(client, &resource, &changes, false, deadline)?;
                with_warnings(&done, &review.warnings)
            }
            ["topics", topic, "partitions"] => {
                let Count { count } = parse_body(body)?;
                add_partitions(client, topic, count, false, deadline)?;
                format!("{topic} now has {count} partitions.")
            }
            ["topics", topic, "replicas"] => {
                let Count { count } = parse_body(body)?;
                let layout = Layout::fetch_all(client, deadline)?;
                let targets = plan_replication_factor(&layout, topic, usize::try_from(count).unwrap_or(0))?;
                if targets.is_empty() {
                    return Ok(Some(format!("{topic} already has the replication factor {count}.")));
                }
                let targets = targets.into_iter().map(|(id, nodes)| (id, Some(nodes)));
                reassign(client, &targets.collect(), deadline)?;
                format!(
                    "Changing the replication factor of {topic} to {count}; the Nodes page shows the progress."
                )
            }
            ["topics", topic, "trim"] => self.trim(topic, &parse_body(body)?)?,
            ["topics", topic, "delete"] => {
                confirm(topic, &parse_body(body)?)?;
                delete_topics(client, &[(*topic).to_owned()], deadline)?;
                format!("Deleted topic {topic}.")
            }
            ["groups", group, "reset"] => self.reset(group, &parse_body(body)?)?,
            ["groups", group, "delete"] => {
                confirm(group, &parse_body(body)?)?;
                delete_group(client, group, deadline)?;
                format!("Deleted group {group}.")
            }
            ["moves", "cancel"] => {
                let cancellations = reassignments(client, deadline)?.into_iter();
                let cancellations: BTreeMap<_, _> = cancellations
                    .map(|it| (TopicPartition::new(it.topic.as_str(), it.partition), None))
                    .collect();
                reassign(client, &cancellations, deadline)?;
                format!("Cancelled {}.", counted(cancellations.len(), "reassignment"))
            }
            _ => return access_changes::apply(client, segments, body, deadline),
        }))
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

    /// Returns each partition's start offset and the requested position, clamped to the partition's range.
    fn positions(
        &self,
        layout: &Layout,
        wanted: &str,
    ) -> Result<BTreeMap<TopicPartition, (i64, i64)>, AdminError> {
        let find = |position| offsets_at(&self.client, layout, layout.ids(), position, self.deadline);
        let (starts, ends) = (find(OffsetSpec::Start)?, find(OffsetSpec::End)?);
        let found: Offsets = match wanted.trim() {
            "start" => starts.clone(),
            "end" => ends.clone(),
            text => {
                let time = parse_timestamp(text, self.now);
                let time = time.ok_or_else(|| {
                    AdminError::Invalid(format!(
                        "invalid position '{text}'; expected start, end, or a time such as 2h, 21:30 or \
                         2026-12-21T21:30"
                    ))
                })?;
                // The lookup sees only committed records. Without a match, stop before any open transaction, whose
                // records may be newer.
                let mut found = find(OffsetSpec::StableEnd)?;
                let matches = find(OffsetSpec::Time(time))?;
                found.retain(|id, _| matches.contains_key(id));
                found.extend(matches.into_iter().filter(|(_, found)| found.offset >= 0));
                found
            }
        };
        let position = |id: TopicPartition| {
            let (start, end) = (starts.get(&id)?.offset, ends.get(&id)?.offset);
            let wanted = found.get(&id)?.offset;
            Some((id, (start, wanted.min(end).max(start))))
        };
        let positions: BTreeMap<_, _> = layout.ids().filter_map(position).collect();
        if positions.len() < layout.ids().count() {
            let operation = "cannot look up the target offsets".to_owned();
            return Err(AdminError::Unavailable {
                operation,
                reason: "a partition leader is not responding".to_owned(),
            });
        }
        Ok(positions)
    }

    fn trim(&self, topic: &str, wanted: &Trim) -> Result<String, AdminError> {
        confirm(topic, &Confirmed { name: wanted.name.clone() })?;
        let layout = Layout::fetch(&self.client, [topic], self.deadline)?;
        let positions = self.positions(&layout, &wanted.before)?;
        let deleted: i64 = positions.values().map(|(start, position)| position - start).sum();
        let offsets = positions.into_iter().filter(|(_, (start, position))| start < position);
        let offsets: BTreeMap<_, _> = offsets.map(|(id, (_, position))| (id, position)).collect();
        if !offsets.is_empty() {
            trim(&self.client, &layout, &offsets, self.deadline)?;
        }
        Ok(format!("Deleted {} from {topic}.", counted(deleted, "record")))
    }

    fn reset(&self, group: &str, wanted: &Reset) -> Result<String, AdminError> {
        let detail = describe_group(&self.client, group, self.deadline)?;
        if let Some(rejection) = active_members_error(&detail) {
            return Err(rejection);
        }
        // An explicitly named topic does not need an existing commit.
        let topics = wanted.topic.clone().map_or_else(|| detail.reset_topics(), |topic| [topic].into());
        if topics.is_empty() {
            let kind = if detail.is_share() { "start" } else { "committed" };
            return Err(AdminError::Invalid(format!("{group} has no {kind} offsets; specify a topic")));
        }
        let layout = Layout::fetch(&self.client, &topics, self.deadline)?;
        let positions = self.positions(&layout, &wanted.to)?;
        let offsets: BTreeMap<_, _> =
            positions.into_iter().map(|(id, (_, position))| (id, position)).collect();
        let reset = if detail.is_share() { reset_share_offsets } else { commit_offsets };
        reset(&self.client, group, &offsets, self.deadline)?;
        Ok(format!("Reset {group} to {} in {}.", wanted.to.trim(), counted(offsets.len(), "partition")))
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

fn confirm(name: &str, confirmed: &Confirmed) -> Result<(), AdminError> {
    if confirmed.name == name {
        return Ok(());
    }
    Err(AdminError::Invalid(format!("nothing was deleted: the confirmation did not match '{name}'")))
}

//! Resets and deletes groups, with the plans of the CLI.

use std::sync::Arc;

use chronik_admin::{
    AdminError, GroupChange, OffsetTarget, PlanError, Position, Removal, ResetPlan, ResetScope, Selection,
    counted, delete_group, describe_group,
};
use chronik_client::{Client, Deadline};
use chronik_types::TimestampMs;
use serde::Deserialize;
use serde_json::json;

use crate::changes::{CHANGE_TIMEOUT, confirm};
use crate::collector::Collector;
use crate::query::Query;
use crate::response::ConsoleResponse;
use crate::skip::past_next_record;

/// The position after a group's next record.
const NEXT: &str = "next";

/// How the forms name the CLI's options.
const OPTIONS: [(&str, &str); 3] = [
    ("add --remove-members", "select \"Remove the members first\" (remove_members)"),
    ("select topics with --topic", "specify a topic"),
    ("select partitions with -p", "specify partitions"),
];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Reset {
    to: String,
    topic: Option<String>,
    #[serde(default)]
    partitions: Vec<i32>,
    #[serde(default)]
    remove_members: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Deletion {
    name: String,
    #[serde(default)]
    remove_members: bool,
}

/// Converts an error, and replaces the CLI's options in its remedy.
fn in_form_terms(error: impl Into<PlanError>) -> AdminError {
    let reword =
        |text: String| OPTIONS.iter().fold(text, |text, (option, field)| text.replace(option, field));
    match error.into() {
        PlanError::Usage(problem) => AdminError::Invalid(reword(problem)),
        PlanError::Failed(AdminError::Rejected { operation, reason }) => {
            AdminError::Rejected { operation, reason: reword(reason) }
        }
        PlanError::Failed(error) => error,
    }
}

impl Reset {
    fn from_query(query: &Query) -> Result<Self, AdminError> {
        if let Some(name) = query.unknown(&["to", "topic", "partitions", "remove_members"]) {
            return Err(AdminError::Invalid(format!(
                "unknown parameter '{name}'; use to, topic, partitions or remove_members"
            )));
        }
        let list = query.get("partitions").unwrap_or_default();
        let partitions: Result<Vec<i32>, _> =
            list.split([',', ' ']).filter(|word| !word.is_empty()).map(str::parse).collect();
        Ok(Self {
            to: query.get("to").unwrap_or_default().to_owned(),
            topic: query.get("topic").map(ToOwned::to_owned),
            partitions: partitions.map_err(|_| {
                AdminError::Invalid(format!("invalid partitions '{list}'; expected numbers such as 0,1"))
            })?,
            remove_members: query.get("remove_members").is_some_and(|value| value != "false"),
        })
    }

    /// Returns the plan, and its position in the form that `chronik group reset` accepts.
    fn plan(
        &self,
        client: &Client,
        group: &str,
        now: TimestampMs,
        deadline: Deadline,
    ) -> Result<(ResetPlan, String), AdminError> {
        let text = self.to.trim();
        let to = (text != NEXT).then(|| Position::parse(text, now)).transpose();
        let to =
            to.map_err(|expected| AdminError::Invalid(format!("invalid position '{text}'; {expected}")))?;
        let target =
            OffsetTarget::find(client, group, false, self.remove_members, deadline).map_err(in_form_terms)?;
        if target.group.is_none() {
            return Err(AdminError::Invalid(format!("group {group} does not exist")));
        }
        let topics: Vec<String> = self.topic.iter().map(|topic| topic.trim().to_owned()).collect();
        let (to, text, notes) = if let Some(to) = to {
            (to, text.to_owned(), Vec::from_iter(to.as_iso_time().map(|time| format!("the time is {time}"))))
        } else {
            let selection = Selection { topics: &topics, partitions: &self.partitions, group: None };
            let (shift, notes) = past_next_record(client, &target, selection, deadline)?;
            (Position::Shift(shift), format!("{shift:+}"), notes)
        };
        let scope = ResetScope { to, topics: &topics, partitions: &self.partitions };
        let mut plan = ResetPlan::new(client, target, scope, deadline).map_err(in_form_terms)?;
        plan.notes.extend(notes);
        Ok((plan, text))
    }

    pub(crate) fn apply(
        &self,
        client: &Client,
        group: &str,
        now: TimestampMs,
        deadline: Deadline,
    ) -> Result<String, AdminError> {
        let (plan, to) = self.plan(client, group, now, deadline)?;
        plan.apply(client, deadline)?;
        let partitions = counted(plan.changes.len(), "partition");
        Ok(match plan.changes.as_slice() {
            _ if plan.changes.iter().all(|it| it.committed == Some(it.becomes)) => {
                format!("Reset {group} to {to} in {partitions}; no offset has changed.")
            }
            [only] => format!(
                "Reset {group} to {to} in {partitions}. {}-{}: {}.",
                only.topic, only.partition, only.effect
            ),
            _ => format!("Reset {group} to {to} in {partitions}."),
        })
    }
}

/// Responds with the plan of a reset, and changes nothing.
pub(crate) fn reset_plan(collector: &Arc<Collector>, group: &str, query: &Query) -> ConsoleResponse {
    let client = match collector.client() {
        Ok(client) => client,
        Err(reason) => return ConsoleResponse::error(503, &reason),
    };
    let (now, deadline) = (collector.host().now(), Deadline::after(CHANGE_TIMEOUT));
    match Reset::from_query(query).and_then(|reset| reset.plan(&client, group, now, deadline)) {
        Ok((plan, _)) => {
            let effects: Vec<&str> = plan.changes.iter().map(|change| change.effect.as_str()).collect();
            ConsoleResponse::json(
                &json!({ "changes": plan.changes, "effects": effects, "notes": plan.notes }),
            )
        }
        Err(error) => ConsoleResponse::failure(&error, 409),
    }
}

impl Deletion {
    pub(crate) fn apply(
        &self,
        client: &Client,
        group: &str,
        deadline: Deadline,
    ) -> Result<String, AdminError> {
        confirm(group, &self.name)?;
        let described = describe_group(client, group, deadline)?;
        let removal = Removal::plan(client, &described, GroupChange::Delete, self.remove_members, deadline);
        removal.map_err(in_form_terms)?.apply(client, deadline)?;
        delete_group(client, group, deadline)?;
        Ok(format!("Deleted group {group}."))
    }
}

//! `topic alter`: changes topic settings, partition counts and replication factors.

use std::collections::BTreeMap;

use chronik_admin::{
    Layout, Resource, add_partitions, alter_configs, config_consequences, describe_topics,
    plan_replication_factor, reassign, replica_consequences, review_configs, validate_reassignments,
};
use clap::Args;
use clap_complete::engine::ArgValueCompleter;
use serde::Serialize;

use super::topic_delete::existing;
use crate::clock::now;
use crate::completion::topics;
use crate::confirm::{Confirmation, Plan};
use crate::error::{CliError, Exit};
use crate::output::{Table, dash, note, warn};
use crate::session::Session;
use crate::settings::{format_value, split, take_count};

const MIN_IN_SYNC: &str = "min.insync.replicas";

/// Change the settings, partition count or replication factor of topics.
#[derive(Debug, Args)]
#[command(
    after_help = "SETTING= without a value restores the cluster default. If the replication factor changes, existing \
     replicas stay in place as far as possible. New replicas go to racks without one first, then to the nodes \
     with the fewest replicas. Warnings say which records and replicas the change deletes.\n\nExamples:\n  \
     chronik topic alter orders retention=14d --yes\n  chronik topic alter orders clicks partitions=24 --dry-run"
)]
pub(crate) struct Arguments {
    /// Name the topics and the changes to apply to each: SETTING=VALUE, partitions=N or replicas=N.
    #[arg(required = true, value_name = "TOPIC|SETTING=VALUE", add = ArgValueCompleter::new(topics))]
    words: Vec<String>,
    /// Set the number of partitions, like partitions=N.
    #[arg(short, long, value_name = "N", value_parser = crate::arguments::integer::<i32>)]
    partitions: Option<i32>,
    /// Set the replication factor, like replicas=N.
    #[arg(short, long, alias = "replication-factor", value_name = "N")]
    replicas: Option<i16>,
    /// Skip topics that do not exist instead of failing.
    #[arg(long)]
    if_exists: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

#[derive(Serialize)]
struct Change {
    topic: String,
    setting: String,
    is: Option<String>,
    /// `None` if the setting reverts to the cluster default.
    becomes: Option<String>,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let usage = |text: &str| CliError::Usage(text.to_owned());
    let mut words = arguments.words.clone();
    words.extend(arguments.partitions.map(|count| format!("partitions={count}")));
    words.extend(arguments.replicas.map(|count| format!("replicas={count}")));
    let (mut names, mut changes) = split(&words)?;
    if names.is_empty() || changes.is_empty() {
        return Err(usage(
            "a topic and a change are required, for example: chronik topic alter orders retention=14d",
        ));
    }
    let partitions = take_count::<i32>(&mut changes, "partitions").map_err(CliError::Usage)?;
    let replicas = take_count::<usize>(&mut changes, "replicas").map_err(CliError::Usage)?;
    if arguments.if_exists {
        names = existing(&session.execute(Layout::fetch_all)?, &names, true)?;
        if names.is_empty() {
            return Confirmation::nothing_to_do(session);
        }
    }

    let topics = session.execute(|client, deadline| describe_topics(client, &names, deadline))?;
    let mut plan = Plan {
        changes: Vec::new(),
        table: Table::new(&["TOPIC", "SETTING", ">CURRENT", ">NEW"]),
        deletes: Vec::new(),
    };
    for topic in &topics {
        let count = partitions
            .map(|count| ("partitions", Some(topic.partitions.len().to_string()), Some(count.to_string())));
        let settings = changes
            .iter()
            .map(|(name, value)| (name.as_str(), topic.config(name).map(ToOwned::to_owned), value.clone()));
        let replica_change = replicas
            .map(|count| ("replicas", Some(topic.replica_count.to_string()), Some(count.to_string())));
        for (setting, is, becomes) in count.into_iter().chain(replica_change).chain(settings) {
            let text = |value: &Option<String>| value.as_ref().map(|value| format_value(setting, value));
            let cells = [topic.topic.clone(), setting.to_owned(), dash(text(&is))];
            plan.table.row(
                cells.into_iter().chain([text(&becomes).unwrap_or_else(|| "cluster default".to_owned())]),
            );
            plan.changes.push(Change {
                topic: topic.topic.clone(),
                setting: setting.to_owned(),
                is,
                becomes,
            });
        }
    }

    let min_in_sync =
        changes.iter().find(|it| it.0 == MIN_IN_SYNC).and_then(|it| it.1.as_ref()?.parse().ok());
    // This runs as a dry run first, so that an invalid value fails before the prompt and before any change is applied.
    let apply = |session: &mut Session, validate_only: bool| {
        session.execute(|client, deadline| {
            let mut warnings = Vec::new();
            for name in &names {
                let resource = Resource::Topic(name.clone());
                if !changes.is_empty() && validate_only {
                    warnings.extend(review_configs(client, &resource, &changes, deadline)?.warnings);
                } else if !changes.is_empty() {
                    alter_configs(client, &resource, &changes, false, deadline)?;
                }
                if let Some(count) = partitions {
                    add_partitions(client, name, count, validate_only, deadline)?;
                }
            }
            if let Some(count) = replicas {
                // Fetch the metadata again, to include the partitions that were just added.
                let layout = Layout::fetch_all(client, deadline)?;
                let mut targets = BTreeMap::new();
                for name in &names {
                    let assignments = plan_replication_factor(&layout, name, count)?;
                    targets.extend(assignments.into_iter().map(|(id, nodes)| (id, Some(nodes))));
                }
                if !targets.is_empty() && validate_only {
                    validate_reassignments(client, &targets, deadline)?;
                    warnings.extend(replica_consequences(client, &layout, &targets, min_in_sync, deadline));
                } else if !targets.is_empty() {
                    reassign(client, &targets, deadline)?;
                    note("reassignment started; follow it with 'chronik move list --watch'");
                }
            }
            warn(warnings);
            Ok(())
        })
    };
    apply(session, true)?;
    let altered = topics.iter().map(|topic| {
        // `replica_consequences` has compared the minimum with the new replication factor.
        let is_resized = replicas.is_some_and(|count| count != topic.replica_count);
        let others = changes.iter().filter(|(name, _)| !(is_resized && name == MIN_IN_SYNC));
        (Resource::Topic(topic.topic.clone()), others.cloned().collect())
    });
    let altered: Vec<_> = altered.collect();
    warn(session.execute(|client, deadline| Ok(config_consequences(client, &altered, now(), deadline)))?);
    arguments.confirmation.confirm_and_apply(session, &plan, |session| apply(session, false))
}

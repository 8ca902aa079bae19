//! `topic alter`

use std::collections::BTreeMap;

use chronik_admin::{Layout, Resource, add_partitions, alter_configs, describe_topics, reassign, spread};
use clap::Args;
use clap_complete::engine::ArgValueCompleter;
use serde::Serialize;

use crate::completion::topics;
use crate::confirm::{Consent, Plan};
use crate::error::{CliError, Exit};
use crate::output::{Table, dash, note};
use crate::session::Session;
use crate::settings::{shown, split, take_count};

/// Changes settings of topics, and how many partitions and replicas they have. Copies stay where they are as far as that goes; others go
/// to the nodes that hold least, to racks without one first.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  chronik topic alter orders retention=14d --yes\n  chronik topic alter orders clicks partitions=24 --dry-run"
)]
pub(crate) struct Arguments {
    /// Names, and what all of them get: SETTING=VALUE, SETTING= to have it from the cluster again, partitions=N or replicas=N.
    #[arg(required = true, value_name = "TOPIC|SETTING=VALUE", add = ArgValueCompleter::new(topics))]
    words: Vec<String>,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Serialize)]
struct Change {
    topic: String,
    setting: String,
    is: Option<String>,
    /// Nothing where the cluster's value holds again.
    becomes: Option<String>,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let usage = |text: &str| CliError::Usage(text.to_owned());
    let (names, mut changes) = split(&arguments.words).map_err(CliError::Usage)?;
    if names.is_empty() || changes.is_empty() {
        return Err(usage("it takes a topic and a change: chronik topic alter orders retention=14d"));
    }
    let partitions = take_count::<i32>(&mut changes, "partitions").map_err(CliError::Usage)?;
    let replicas = take_count::<usize>(&mut changes, "replicas").map_err(CliError::Usage)?;

    let topics = session.ask(|client, deadline| describe_topics(client, &names, deadline))?;
    let mut plan = Plan {
        changes: Vec::new(),
        table: Table::new(&["TOPIC", "SETTING", ">IS", ">BECOMES"]),
        deletes: Vec::new(),
    };
    for topic in &topics {
        let count = partitions
            .map(|count| ("partitions", Some(topic.partitions.len().to_string()), Some(count.to_string())));
        let settings = changes
            .iter()
            .map(|(name, value)| (name.as_str(), topic.config(name).map(ToOwned::to_owned), value.clone()));
        let copies = replicas
            .map(|count| ("replicas", Some(topic.replica_count.to_string()), Some(count.to_string())));
        for (setting, is, becomes) in count.into_iter().chain(copies).chain(settings) {
            let text = |value: &Option<String>| value.as_ref().map(|value| shown(setting, value));
            let cells = [topic.topic.clone(), setting.to_owned(), dash(text(&is))];
            plan.table.row(
                cells
                    .into_iter()
                    .chain([text(&becomes).unwrap_or_else(|| "as the cluster has it".to_owned())]),
            );
            plan.changes.push(Change {
                topic: topic.topic.clone(),
                setting: setting.to_owned(),
                is,
                becomes,
            });
        }
    }

    // The cluster may refuse a value; then it does so before anybody is asked, and before a part is done.
    let apply = |session: &mut Session, is_rehearsal: bool| {
        session.ask(|client, deadline| {
            for name in &names {
                if !changes.is_empty() {
                    alter_configs(client, &Resource::Topic(name.clone()), &changes, is_rehearsal, deadline)?;
                }
                if let Some(count) = partitions {
                    add_partitions(client, name, count, is_rehearsal, deadline)?;
                }
            }
            if let Some(count) = replicas {
                // New partitions are there by now.
                let layout = Layout::of_all(client, deadline)?;
                let mut targets = BTreeMap::new();
                for name in &names {
                    let spread = spread(&layout, name, count)?;
                    targets.extend(spread.into_iter().map(|(id, nodes)| (id, Some(nodes))));
                }
                if !is_rehearsal && !targets.is_empty() {
                    reassign(client, &targets, deadline)?;
                    note("copies are made in the background: chronik move list --watch");
                }
            }
            Ok(())
        })
    };
    apply(session, true)?;
    arguments.consent.carry_out(session, &plan, |session| apply(session, false))
}

//! `events`: prints recent cluster events and their causes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chronik_admin::{Event, Events, events};
use chronik_client::Deadline;
use clap::Args;

use crate::error::{CliError, Exit};
use crate::output::{Table, note};
use crate::session::Session;

/// The polling interval of `--follow`.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Show recent leader, ISR, group, node and configuration changes with their causes.
#[derive(Debug, Args)]
#[command(
    after_help = "Requires the HTTP ports of Chronik nodes. Each node keeps its latest 2,000 events. A change of many \
 partitions is one line with counts, and each offline topic has a line of its own. Exits with code 1 if no events can be \
 read.\n\nExamples:\n  chronik \
 events billing\n  chronik events -n 100 --format json"
)]
pub(crate) struct Arguments {
    /// Show only events that mention one of these groups, topics or nodes.
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// Show this many of the latest events.
    #[arg(short = 'n', long, default_value = "30", value_name = "COUNT", value_parser = crate::arguments::integer::<usize>)]
    count: usize,
    /// Also show each partition's changes, as a topic's name and --format json always do.
    #[arg(long)]
    details: bool,
    /// Keep printing new events as they occur.
    #[arg(short = 'F', long)]
    follow: bool,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let mut seen = SeenEvents::default();
    let mut is_first = true;
    let mut noted: Vec<String> = Vec::new();
    let has_details = arguments.details || session.is_json();
    loop {
        let mut found = match session.execute(events) {
            Err(error @ CliError::Unreachable { .. }) if !is_first => {
                note(&format!("waiting: {error}"));
                Events::default()
            }
            found => found?,
        };
        if is_first && found.events.is_empty() && !found.missing.is_empty() {
            return Err(CliError::no_data("cannot list the events", &found.missing));
        }
        for missing in found.missing.iter().filter(|missing| !noted.contains(*missing)) {
            note(missing);
        }
        noted.clone_from(&found.missing);
        seen.retain_new(&mut found.events);
        let names = &arguments.names;
        found.events.retain(|event| names.is_empty() || names.iter().any(|name| event.mentions(name)));
        found.events.retain(|event| {
            has_details || !event.is_detail || names.iter().any(|name| event.is_in_summary(Some(name)))
        });
        if is_first {
            found.events.drain(..found.events.len().saturating_sub(arguments.count));
            if found.events.is_empty() && found.missing.is_empty() && !arguments.follow {
                note("no matching events since the nodes started");
            }
        }
        print(session, &found.events, is_first)?;
        if !arguments.follow {
            return Ok(Exit::Success);
        }
        session.output.flush()?;
        is_first = false;
        Deadline::after(Duration::MAX).pause(POLL_INTERVAL);
    }
}

/// The number and time of each event in a node's last response. The time is needed because numbering restarts at 1 when
/// a node restarts.
#[derive(Default)]
struct SeenEvents(BTreeMap<i32, BTreeSet<(u64, String)>>);

impl SeenEvents {
    fn retain_new(&mut self, events: &mut Vec<Event>) {
        let mut latest = Self::default();
        events.retain(|event| {
            let key = (event.number, event.time.clone());
            let is_new = self.0.get(&event.node).is_none_or(|seen| !seen.contains(&key));
            latest.0.entry(event.node).or_default().insert(key);
            is_new
        });
        self.0.append(&mut latest.0);
    }
}

fn print(session: &mut Session, events: &[Event], has_header: bool) -> Result<(), CliError> {
    if session.is_json() {
        for event in events {
            session.output.json(event)?;
        }
        return Ok(());
    }
    let mut table = Table::new(&["TIME (UTC)", ">NODE", "EVENT"]);
    if !has_header {
        table = table.continued();
    }
    for event in events {
        let sign = if event.is_warning { "! " } else { "" };
        let text = Event { about: None, ..event.clone() };
        let about = event.about.as_ref().filter(|about| !text.mentions(about));
        let about = about.map_or_default(|about| format!("{about}: "));
        let time = event.time.replace('T', " ").replace('Z', "");
        table.row([time, event.node.to_string(), format!("{sign}{about}{}", event.text)]);
    }
    if !table.is_empty() {
        session.output.table(&table)?;
    }
    Ok(())
}

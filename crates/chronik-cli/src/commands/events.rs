//! `events`: what has happened, and why.

use std::time::Duration;

use chronik_admin::{Event, events};
use chronik_client::Deadline;
use clap::Args;

use crate::error::{CliError, Exit};
use crate::output::{Table, note};
use crate::session::Session;

/// Between two looks of `--follow`.
const LOOK_PAUSE: Duration = Duration::from_secs(1);

/// Shows what has happened in the cluster, with its causes: leaders, replicas in sync, groups, nodes, settings. It asks the HTTP ports of
/// Chronik's nodes, each of which keeps its last 2,000 events.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  chronik events billing\n  chronik events -n 100 --format json")]
pub(crate) struct Arguments {
    /// Only what mentions one of these groups, topics or nodes.
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// How many, the newest.
    #[arg(short = 'n', long, default_value = "30", value_name = "COUNT")]
    count: usize,
    /// Go on with what happens from now on.
    #[arg(short = 'F', long)]
    follow: bool,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let mut shown: Vec<(i32, u64)> = Vec::new();
    let mut is_first = true;
    loop {
        let mut found = session.ask(events)?;
        found.events.retain(|event| {
            let is_wanted =
                arguments.names.is_empty() || arguments.names.iter().any(|name| event.mentions(name));
            // Nodes count their events; a node that has started anew begins again.
            is_wanted && !shown.contains(&(event.node, event.number))
        });
        if is_first {
            let more = found.events.len().saturating_sub(arguments.count);
            found.events.drain(..more).for_each(|event| shown.push((event.node, event.number)));
            for missing in &found.missing {
                note(missing);
            }
            if found.events.is_empty() && !arguments.follow {
                note("nothing of that kind has happened since the nodes started");
            }
        }
        print(session, &found.events, is_first)?;
        shown.extend(found.events.iter().map(|event| (event.node, event.number)));
        if !arguments.follow {
            return Ok(Exit::Done);
        }
        session.output.flush()?;
        is_first = false;
        Deadline::after(Duration::MAX).pause(LOOK_PAUSE);
    }
}

fn print(session: &mut Session, events: &[Event], has_head: bool) -> Result<(), CliError> {
    if session.is_json() {
        for event in events {
            session.output.json(event)?;
        }
        return Ok(());
    }
    let mut table = Table::new(&["TIME (UTC)", ">NODE", "WHAT HAPPENED"]);
    if !has_head {
        table = table.continued();
    }
    for event in events {
        let sign = if event.is_warning { "! " } else { "" };
        let about = event.about.as_ref().filter(|about| !event.text.contains(about.as_str()));
        let about = about.map(|about| format!("{about}: ")).unwrap_or_default();
        let time = event.time.replace('T', " ").replace('Z', "");
        table.row([time, event.node.to_string(), format!("{sign}{about}{}", event.text)]);
    }
    if !table.is_empty() {
        session.output.table(&table)?;
    }
    Ok(())
}

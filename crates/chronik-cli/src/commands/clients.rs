//! `clients`: who is connected.

use std::net::IpAddr;

use chronik_admin::{Layout, clients, gather_groups};
use clap::Args;
use clap_complete::engine::ArgValueCompleter;

use crate::completion::topics;
use crate::error::{CliError, Exit};
use crate::output::{Table, ids};
use crate::session::Session;

/// Shows who is connected, with which library, from where and as whom. Nodes that copy records from others have no name. It asks the
/// HTTP ports of Chronik's nodes.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  chronik clients\n  chronik clients librdkafka --format json")]
pub(crate) struct Arguments {
    /// Only those in whose name, library, address or user this stands.
    #[arg(value_name = "TEXT")]
    find: Option<String>,
    /// Only the consumers that a group has given partitions of this topic. Nodes do not note what producers write to.
    #[arg(long, value_name = "TOPIC", add = ArgValueCompleter::new(topics))]
    topic: Option<String>,
    /// Show it anew every 2 s.
    #[arg(short, long)]
    watch: bool,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    session.show(arguments.watch, |session| {
        let mut found = session.ask(clients)?;
        if let Some(text) = &arguments.find {
            found.clients.retain(|it| {
                [&it.client_id, &it.software, &it.host, &it.user]
                    .iter()
                    .any(|word| word.contains(text.as_str()))
            });
        }
        if let Some(topic) = &arguments.topic {
            let gathered = session.ask(|client, deadline| {
                Layout::of(client, [topic], deadline).map(|_| gather_groups(client, deadline))
            })?;
            let members = gathered.groups.iter().flat_map(|group| &group.members);
            let readers: Vec<_> =
                members.filter(|it| it.partitions.iter().any(|id| *id.topic == **topic)).collect();
            let address =
                |host: &str| host.trim_start_matches('/').parse().ok().map(|ip: IpAddr| ip.to_canonical());
            found.clients.retain(|it| {
                readers.iter().any(|reader| {
                    reader.client_id == it.client_id && address(&reader.host) == address(&it.host)
                })
            });
            found.missing.extend(gathered.missing);
        }
        if session.is_json() {
            session.output.json(&found)?;
            return Ok(Exit::Done);
        }
        let mut table = Table::new(&["CLIENT", "SOFTWARE", "HOST", "USER", ">CONNECTIONS", "NODES"]);
        let known = |word: &String| if word.is_empty() { "-".to_owned() } else { word.clone() };
        for it in &found.clients {
            table.row([
                known(&it.client_id),
                known(&it.software),
                it.host.clone(),
                it.user.clone(),
                it.connection_count.to_string(),
                ids(&it.nodes),
            ]);
        }
        session.output.table(&table)?;
        for missing in &found.missing {
            session.output.remark(missing)?;
        }
        Ok(Exit::Done)
    })
}

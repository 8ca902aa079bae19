//! `clients`: lists connected clients.

use std::net::IpAddr;

use chronik_admin::{ClientSummary, Clients, Layout, clients, fetch_groups};
use clap::Args;
use clap_complete::engine::ArgValueCompleter;

use crate::completion::topics;
use crate::error::{CliError, Exit};
use crate::output::{Table, ids};
use crate::session::Session;

/// List connected clients with their library, host and user.
#[derive(Debug, Args)]
#[command(
    after_help = "Requires the HTTP ports of Chronik nodes. Replication connections from other nodes have no client id. \
 --topic cannot find producers, because nodes do not track the topics they write to.\n\nExamples:\n  chronik \
 clients\n  chronik clients librdkafka --format json"
)]
pub(crate) struct Arguments {
    /// Show only clients whose id, library, host or user contains this text.
    #[arg(value_name = "TEXT")]
    find: Option<String>,
    /// Show only group members that are assigned partitions of this topic.
    #[arg(long, value_name = "TOPIC", add = ArgValueCompleter::new(topics))]
    topic: Option<String>,
    /// Refresh every 2 s.
    #[arg(short, long)]
    watch: bool,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    session.show(arguments.watch, |session| {
        let mut found = session.execute(clients)?;
        if found.clients.is_empty() && !found.missing.is_empty() && !arguments.watch {
            if session.is_json() {
                session.output.json(&found)?;
            }
            return Err(CliError::no_data("cannot list the clients", &found.missing));
        }
        if let Some(text) = &arguments.find {
            found.clients.retain(|it| {
                [it.client_id.as_str(), &it.software, &it.host, &it.user, user(it)]
                    .iter()
                    .any(|word| word.contains(text.as_str()))
            });
        }
        if let Some(topic) = &arguments.topic {
            let listed = session.execute(|client, deadline| {
                Layout::fetch(client, [topic], deadline).map(|_| fetch_groups(client, deadline))
            })?;
            let members = listed.groups.iter().flat_map(|group| &group.members);
            let readers: Vec<_> =
                members.filter(|it| it.partitions.iter().any(|id| *id.topic == **topic)).collect();
            let address =
                |host: &str| host.trim_start_matches('/').parse().ok().map(|ip: IpAddr| ip.to_canonical());
            found.clients.retain(|it| {
                readers.iter().any(|reader| {
                    reader.client_id == it.client_id && address(&reader.host) == address(&it.host)
                })
            });
            found.lacks_node |= !listed.missing.is_empty();
            found.missing.extend(listed.missing);
        }
        if session.is_json() {
            session.output.json(&found)?;
        } else {
            session.output.table(&table(&found))?;
        }
        if found.lacks_node {
            return super::listing::finish(
                session,
                "cannot list all clients",
                &found.missing,
                arguments.watch,
            );
        }
        // The list has all clients that the user may see.
        found.missing.iter().try_for_each(|omission| session.output.remark(omission))?;
        Ok(Exit::Success)
    })
}

/// Nodes authenticate to each other without a principal.
fn user(client: &ClientSummary) -> &str {
    if client.is_node { "replication" } else { &client.user }
}

fn table(found: &Clients) -> Table {
    let mut table = Table::new(&["CLIENT", "SOFTWARE", "HOST", "USER", ">CONNECTIONS", "NODES"]);
    let known = |word: &String| if word.is_empty() { "-".to_owned() } else { word.clone() };
    for it in &found.clients {
        table.row([
            known(&it.client_id),
            known(&it.software),
            it.host.clone(),
            user(it).to_owned(),
            it.connection_count.to_string(),
            ids(&it.nodes),
        ]);
    }
    table
}

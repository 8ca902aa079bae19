//! `clients`: who is connected.

use chronik_admin::clients;
use clap::Args;

use crate::error::{CliError, Exit};
use crate::output::{Table, ids, note};
use crate::session::Session;

/// Shows who is connected, with which library, from where and as whom. Nodes that copy records from others have no name. It asks the
/// HTTP ports of Chronik's nodes.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  chronik clients\n  chronik clients librdkafka --format json")]
pub(crate) struct Arguments {
    /// Only those in whose name, library, address or user this stands.
    #[arg(value_name = "TEXT")]
    find: Option<String>,
    /// Show it anew every 2 s.
    #[arg(long)]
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
            note(missing);
        }
        Ok(Exit::Done)
    })
}

//! `node list`

use chronik_admin::{MemberNode, member_nodes};
use clap::Args;

use crate::error::{CliError, Exit};
use crate::output::{Table, dash};
use crate::session::Session;

/// Lists the nodes that belong to the cluster, also those that are away or about to leave.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  chronik node list\n  chronik node list --format json")]
pub(crate) struct Arguments {
    /// Show it anew every 2 s.
    #[arg(short, long)]
    watch: bool,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    session.show(arguments.watch, |session| {
        let nodes = session.ask(member_nodes)?;
        if session.is_json() {
            session.output.json(&nodes)?;
        } else {
            session.output.table(&table(&nodes))?;
        }
        Ok(Exit::Done)
    })
}

/// Nodes for people.
pub(super) fn table(nodes: &[MemberNode]) -> Table {
    let mut table = Table::new(&["NODE", "ADDRESS", "STATE", "METADATA", ">LEADS", ">REPLICAS"]);
    for node in nodes {
        let state = match (node.is_in_service, node.is_leaving) {
            (true, false) => "in service",
            (true, true) => "leaving",
            (false, false) => "away",
            (false, true) => "away, leaving",
        };
        table.row([
            node.node.to_string(),
            dash(node.address.as_ref()),
            state.to_owned(),
            node.role.word().to_owned(),
            node.leader_count.to_string(),
            node.replica_count.to_string(),
        ]);
    }
    table
}

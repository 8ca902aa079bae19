//! `node list`: lists the cluster's nodes.

use chronik_admin::{MemberNode, NodeState, member_nodes};
use clap::Args;

use crate::error::{CliError, Exit};
use crate::output::{Table, dash};
use crate::session::Session;

/// List the cluster's nodes, including offline and leaving ones.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  chronik node list\n  chronik node list --format json")]
pub(crate) struct Arguments {
    /// Refresh every 2 s.
    #[arg(short, long)]
    watch: bool,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    session.show(arguments.watch, |session| {
        let nodes = session.execute(member_nodes)?;
        if session.is_json() {
            session.output.json(&nodes)?;
        } else {
            session.output.table(&table(&nodes))?;
            if let Some(warning) = nodes.first().and_then(|node| node.stale_warning.as_ref()) {
                session.output.remark(warning)?;
            }
        }
        Ok(Exit::Success)
    })
}

/// Builds the table of nodes.
pub(super) fn table(nodes: &[MemberNode]) -> Table {
    let mut table = Table::new(&[
        "NODE",
        "ADDRESS",
        "STATE",
        "QUORUM ROLE",
        ">LEADERS",
        ">REPLICAS",
        "VERSION",
        ">DATA FORMAT",
        "STANDING",
    ]);
    for node in nodes {
        let state = match (node.state, node.is_leaving) {
            (NodeState::Ready, false) => "active".to_owned(),
            (NodeState::Ready, true) => "leaving".to_owned(),
            (state, false) => state.label().to_owned(),
            (state, true) => format!("{}, leaving", state.label()),
        };
        table.row([
            node.node.to_string(),
            dash(node.address.as_ref()),
            format!("{state}{}", if node.is_controller_only { " (controller only)" } else { "" }),
            node.role.label().to_owned(),
            node.leader_count.to_string(),
            node.replica_count.to_string(),
            dash(node.build.as_ref()),
            dash(node.data_format),
            dash(node.standing.as_ref().map(|it| &it.standing)),
        ]);
    }
    table
}

//! `node remove`

use std::time::Duration;

use chronik_admin::{member_nodes, remove_node};
use chronik_client::Deadline;
use clap::Args;
use clap_complete::engine::ArgValueCompleter;

use super::node_list::table;
use crate::completion::nodes;
use crate::confirm::{Consent, Plan};
use crate::error::{CliError, Exit};
use crate::output::note;
use crate::session::Session;

/// Between two looks at how far the node has come.
const LOOK_PAUSE: Duration = Duration::from_secs(1);
/// In how many looks one after the other a node has to stay before it is taken for kept. A look is made of several answers, and the node
/// may be forgotten between two of them: it is still in the first then, and its wish to leave not in the second any more.
const KEPT_LOOKS: u32 = 3;

/// Has a node leave the cluster, whether it lives or not: its partitions move to the other nodes, and then it is forgotten. It goes on
/// by itself; `chronik config unset cluster.nodes.leaving` keeps the node after all.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  chronik node remove 4 --dry-run\n  chronik node remove 4 --yes --no-wait"
)]
pub(crate) struct Arguments {
    /// The node's id.
    #[arg(value_name = "NODE", add = ArgValueCompleter::new(nodes))]
    node: i32,
    /// Do not wait until it has left.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let node = arguments.node;
    // All that keeps it is told before anybody is asked.
    session.ask(|client, deadline| remove_node(client, node, true, deadline))?;
    let mut found = session.ask(member_nodes)?;
    found.retain(|member| member.node == node);
    let table = table(&found);
    let plan = Plan { changes: found, table, deletes: vec![format!("node {node}")] };
    arguments.consent.carry_out(session, &plan, |session| {
        session.ask(|client, deadline| remove_node(client, node, false, deadline))?;
        if arguments.no_wait { Ok(()) } else { wait(session, node) }
    })
}

/// Waits until the node has left, and says how far it is. A cluster that is silent for a while is not the end.
fn wait(session: &mut Session, node: i32) -> Result<(), CliError> {
    let mut told = None;
    let mut kept = KeptLooks::default();
    loop {
        match session.ask(member_nodes) {
            Ok(nodes) => {
                let Some(member) = nodes.iter().find(|member| member.node == node) else { return Ok(()) };
                if kept.is_kept(member.is_leaving) {
                    let text = format!(
                        "node {node} was kept after all: cluster.nodes.leaving does not name it any more"
                    );
                    return Err(CliError::Usage(text));
                }
                if member.is_leaving && told != Some(member.replica_count) {
                    note(&format!("node {node} still has {} replicas", member.replica_count));
                    told = Some(member.replica_count);
                }
            }
            Err(error @ CliError::Silent { .. }) => note(&error.to_string()),
            Err(error) => return Err(error),
        }
        Deadline::after(Duration::MAX).pause(LOOK_PAUSE);
    }
}

/// Counts the looks that find the node without a wish to leave.
#[derive(Debug, Default)]
struct KeptLooks(u32);

impl KeptLooks {
    /// Takes in another look; says whether somebody has ended the wish.
    fn is_kept(&mut self, is_leaving: bool) -> bool {
        self.0 = if is_leaving { 0 } else { self.0.saturating_add(1) };
        KEPT_LOOKS <= self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_forgotten_during_a_look_is_not_kept() {
        let mut looks = KeptLooks::default();
        assert!([true, false, true, false, false].into_iter().all(|is_leaving| !looks.is_kept(is_leaving)));
        assert!(looks.is_kept(false));
    }
}

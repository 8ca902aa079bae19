//! `node remove`

use std::time::Duration;

use chronik_admin::{AdminError, counted, lost_rack, member_nodes, remove_node};
use chronik_client::Deadline;
use clap::Args;
use clap_complete::engine::ArgValueCompleter;

use super::node_list::table;
use crate::clock::now;
use crate::completion::nodes;
use crate::confirm::{Consent, Plan};
use crate::error::{CliError, Exit};
use crate::output::note;
use crate::session::Session;

/// Between two looks at how far the node has come.
const LOOK_PAUSE: Duration = Duration::from_secs(1);
/// In how many looks one after the other a node has to stay before it is taken for kept. The answers of a look come from
/// several nodes, and one of them may not have applied yet that the node is forgotten.
const KEPT_LOOKS: u32 = 3;
/// The same for a node that only the metadata quorum still names: a dead one stays its learner for 5 s after it is forgotten.
const UNREGISTERED_KEPT_LOOKS: u32 = 60;
/// After how long without progress the command says where the reason is told, in milliseconds.
const STALL_MS: u64 = 60_000;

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
    if let Some(rack) = session.ask(|client, deadline| lost_rack(client, node, deadline))? {
        note(&format!(
            "without node {node} no node in service is in rack {rack}: replicas will be in fewer racks"
        ));
    }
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
    let (began, mut first_count, mut told) = (now(), None, None);
    let (mut kept, mut stall) = (KeptLooks::default(), Stall::default());
    loop {
        match session.ask(member_nodes) {
            Ok(nodes) => {
                let Some(member) = nodes.iter().find(|member| member.node == node) else { return Ok(()) };
                if kept.is_kept(member.is_leaving, member.address.is_some()) {
                    let text = format!(
                        "node {node} was kept after all: cluster.nodes.leaving does not name it any more"
                    );
                    return Err(CliError::Refused(AdminError::Wrong(text)));
                }
                let elapsed_ms = now().0.abs_diff(began.0);
                if member.is_leaving && told != Some(member.replica_count) {
                    let first_count = *first_count.get_or_insert(member.replica_count);
                    note(&progress(node, first_count, member.replica_count, elapsed_ms));
                    told = Some(member.replica_count);
                }
                if stall.is_to_tell(member.replica_count, elapsed_ms) {
                    note(&format!(
                        "node {node} has made no progress for a minute. GET /cluster on the controller's HTTP port shows the \
                         copies under way, and under waits_because what holds the removal up; the controller's log has that \
                         as \"Balancing waits\""
                    ));
                }
            }
            Err(error @ CliError::Silent { .. }) => note(&error.to_string()),
            Err(error) => return Err(error),
        }
        Deadline::after(Duration::MAX).pause(LOOK_PAUSE);
    }
}

/// How far the node is, and how long the rest takes at the pace so far.
fn progress(node: i32, first_count: usize, count: usize, elapsed_ms: u64) -> String {
    let moved = first_count.saturating_sub(count) as u64;
    let left_ms = elapsed_ms.saturating_mul(count as u64).checked_div(moved).filter(|ms| *ms > 0);
    let left = left_ms.map(|ms| format!(", about {} s left", ms.div_ceil(1_000))).unwrap_or_default();
    format!("node {node} still has {}{left}", counted(count, "replica"))
}

/// Watches for a minute in which the node's count of replicas stays the same.
#[derive(Debug, Default)]
struct Stall {
    count: Option<usize>,
    changed_at_ms: u64,
    is_told: bool,
}

impl Stall {
    /// Takes in another look; true once, at the end of the first such minute.
    fn is_to_tell(&mut self, count: usize, elapsed_ms: u64) -> bool {
        if self.count.replace(count) != Some(count) {
            self.changed_at_ms = elapsed_ms;
        }
        let is_to_tell = !self.is_told && STALL_MS <= elapsed_ms.saturating_sub(self.changed_at_ms);
        self.is_told |= is_to_tell;
        is_to_tell
    }
}

/// Counts the looks that find the node without a wish to leave.
#[derive(Debug, Default)]
struct KeptLooks(u32);

impl KeptLooks {
    /// Takes in another look; says whether somebody has ended the wish.
    fn is_kept(&mut self, is_leaving: bool, is_registered: bool) -> bool {
        self.0 = if is_leaving { 0 } else { self.0.saturating_add(1) };
        self.0 >= if is_registered { KEPT_LOOKS } else { UNREGISTERED_KEPT_LOOKS }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_follows_the_pace() {
        assert_eq!(progress(4, 30, 30, 900), "node 4 still has 30 replicas");
        assert_eq!(progress(4, 30, 20, 5_000), "node 4 still has 20 replicas, about 10 s left");
    }

    #[test]
    fn a_minute_without_progress_is_told_once() {
        let mut stall = Stall::default();
        let looks =
            [(9, 0), (9, 59_000), (8, 60_000), (8, 119_000), (8, 120_000), (7, 121_000), (7, 300_000)];
        let told = looks.map(|(count, elapsed_ms)| stall.is_to_tell(count, elapsed_ms));
        assert_eq!(told, [false, false, false, false, true, false, false]);
    }

    #[test]
    fn a_node_that_is_forgotten_during_a_look_is_not_kept() {
        let mut looks = KeptLooks::default();
        assert!(
            [true, false, true, false, false].into_iter().all(|is_leaving| !looks.is_kept(is_leaving, true))
        );
        assert!(looks.is_kept(false, true));
    }

    #[test]
    fn a_node_that_only_the_quorum_names_is_waited_for_a_minute() {
        let mut looks = KeptLooks::default();
        assert_eq!((1..100).find(|_| looks.is_kept(false, false)), Some(60));
    }
}

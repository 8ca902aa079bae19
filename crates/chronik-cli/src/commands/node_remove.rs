//! `node remove`: decommissions a node and reports progress.

use std::time::Duration;

use chronik_admin::{AdminError, SetAside, counted, member_nodes, removal_consequences, remove_node};
use chronik_client::Deadline;
use clap::Args;
use clap_complete::engine::ArgValueCompleter;

use super::node_list::table;
use crate::clock::now;
use crate::completion::nodes;
use crate::confirm::{Confirmation, Plan};
use crate::error::{CliError, Exit};
use crate::output::{bytes, note, warn};
use crate::session::Session;

/// The interval between progress polls.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of consecutive polls in which the node must be present but not leaving before the removal counts as
/// cancelled. One poll combines responses from several nodes, and some may not have applied the unregistration yet.
const CANCELLED_POLLS: u32 = 3;
/// The same threshold for a node that only the metadata quorum still lists. A dead node remains a learner for 5 s after
/// it is unregistered.
const UNREGISTERED_CANCELLED_POLLS: u32 = 60;
/// The time without progress after which the command prints a hint, in milliseconds.
const STALL_MS: u64 = 60_000;

/// Decommission a node, online or offline.
#[derive(Debug, Args)]
#[command(
    after_help = "The cluster reassigns the node's partitions to other nodes and then unregisters it. The removal \
     continues if this command exits. To cancel it, run 'chronik config unset \
     cluster.nodes.leaving'.\n\nExamples:\n  chronik node remove 4 --dry-run\n  chronik node remove 4 --yes \
     --no-wait"
)]
pub(crate) struct Arguments {
    /// Remove the node with this id.
    #[arg(value_name = "NODE", add = ArgValueCompleter::new(nodes))]
    node: i32,
    /// Return without waiting for the removal to finish.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let node = arguments.node;
    let mut found = session.execute(member_nodes)?;
    if found.iter().any(|member| member.stale_warning.is_some()) {
        warn([
            "the metadata quorum is lost, and a removal needs it; 'chronik status' names the nodes to start"
                .to_owned(),
        ]);
    }
    // Every obstacle is reported before the confirmation prompt.
    session.execute(|client, deadline| remove_node(client, node, true, deadline))?;
    warn(removal_consequences(&session.connect()?, &found, node));
    found.retain(|member| member.node == node);
    // A node that has never registered, or is only a controller, has no records.
    if found.iter().any(|member| member.address.is_some() && !member.is_controller_only) {
        warn_about_stranded_records(session, node);
    }
    let table = table(&found);
    let plan = Plan { changes: found, table, deletes: vec![format!("node {node}")] };
    arguments.confirmation.confirm_and_apply(session, &plan, |session| {
        session.execute(|client, deadline| remove_node(client, node, false, deadline))?;
        if arguments.no_wait {
            note(&format!(
                "the removal has started; it is complete when 'chronik node list' omits node {node}"
            ));
            return Ok(());
        }
        wait(session, node)
    })
}

/// Warns about the node's records that belong to no replica. A failure to list them must not prevent the removal.
fn warn_about_stranded_records(session: &mut Session, node: i32) {
    const CONSEQUENCE: &str = "do not move to other nodes";
    let listed = session.execute(|client, deadline| SetAside::list(client, None, Some(node), deadline));
    let SetAside { files, stray_directories, missing, .. } =
        listed.unwrap_or_else(|error| SetAside { missing: vec![error.to_string()], ..SetAside::default() });
    super::set_aside::warn_about(files.iter(), CONSEQUENCE);
    warn(stray_directories.iter().map(|it| {
        format!("the records in the stray directory {} ({}) {CONSEQUENCE}", it.path, bytes(it.size_bytes))
    }));
    warn(missing.first().map(|reason| {
        format!(
            "cannot tell whether the node has set-aside records or stray directories, which {CONSEQUENCE}: {reason}; \
             keep its disk if you may need them"
        )
    }));
}

/// Waits until the node has left the cluster and prints progress. Retries while the cluster is unreachable.
fn wait(session: &mut Session, node: i32) -> Result<(), CliError> {
    let (began, mut first_count, mut last_reported) = (now(), None, None);
    let (mut cancellation, mut stall) = (CancellationDetector::default(), StallDetector::default());
    loop {
        match session.execute(member_nodes) {
            Ok(nodes) => {
                let Some(member) = nodes.iter().find(|member| member.node == node) else { return Ok(()) };
                if cancellation.is_cancelled(member.is_leaving, member.address.is_some()) {
                    let text = format!(
                        "the removal of node {node} was cancelled: cluster.nodes.leaving no longer lists it"
                    );
                    return Err(CliError::Rejected(AdminError::Invalid(text)));
                }
                let elapsed_ms = now().0.abs_diff(began.0);
                if member.is_leaving && last_reported != Some(member.replica_count) {
                    let first_count = *first_count.get_or_insert(member.replica_count);
                    note(&progress(node, first_count, member.replica_count, elapsed_ms));
                    last_reported = Some(member.replica_count);
                }
                if stall.should_report(member.replica_count, elapsed_ms) {
                    note(&format!(
                        "the removal of node {node} has made no progress for a minute. GET /cluster on the \
                         controller's HTTP port lists the reassignments in progress, and the cause under \
                         waits_because; the controller logs the same cause as \"Balancing is stalled\""
                    ));
                }
            }
            Err(error @ CliError::Unreachable { .. }) => note(&error.to_string()),
            Err(error) => return Err(error),
        }
        Deadline::after(Duration::MAX).pause(POLL_INTERVAL);
    }
}

/// Formats the remaining replicas and estimates the remaining time from the rate so far.
fn progress(node: i32, first_count: usize, count: usize, elapsed_ms: u64) -> String {
    let moved = first_count.saturating_sub(count) as u64;
    let left_ms = elapsed_ms.saturating_mul(count as u64).checked_div(moved).filter(|ms| *ms > 0);
    let left = left_ms.map_or_default(|ms| format!(", about {} s left", ms.div_ceil(1_000)));
    format!("node {node} still has {}{left}", counted(count, "replica"))
}

/// Detects a minute in which the node's replica count does not change.
#[derive(Debug, Default)]
struct StallDetector {
    count: Option<usize>,
    changed_at_ms: u64,
    is_reported: bool,
}

impl StallDetector {
    /// Records a poll. Returns true once, at the end of the first minute without progress.
    fn should_report(&mut self, count: usize, elapsed_ms: u64) -> bool {
        if self.count.replace(count) != Some(count) {
            self.changed_at_ms = elapsed_ms;
        }
        let should_report = !self.is_reported && STALL_MS <= elapsed_ms.saturating_sub(self.changed_at_ms);
        self.is_reported |= should_report;
        should_report
    }
}

/// Counts consecutive polls in which the node is present but not marked as leaving.
#[derive(Debug, Default)]
struct CancellationDetector(u32);

impl CancellationDetector {
    /// Records a poll. Returns whether the removal has been cancelled.
    fn is_cancelled(&mut self, is_leaving: bool, is_registered: bool) -> bool {
        self.0 = if is_leaving { 0 } else { self.0.saturating_add(1) };
        self.0 >= if is_registered { CANCELLED_POLLS } else { UNREGISTERED_CANCELLED_POLLS }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_time_is_estimated_from_the_rate() {
        assert_eq!(progress(4, 30, 30, 900), "node 4 still has 30 replicas");
        assert_eq!(progress(4, 30, 20, 5_000), "node 4 still has 20 replicas, about 10 s left");
    }

    #[test]
    fn stall_is_reported_once() {
        let mut stall = StallDetector::default();
        let polls =
            [(9, 0), (9, 59_000), (8, 60_000), (8, 119_000), (8, 120_000), (7, 121_000), (7, 300_000)];
        let reported = polls.map(|(count, elapsed_ms)| stall.should_report(count, elapsed_ms));
        assert_eq!(reported, [false, false, false, false, true, false, false]);
    }

    #[test]
    fn unregistration_during_a_poll_is_not_a_cancellation() {
        let mut detector = CancellationDetector::default();
        assert!(
            [true, false, true, false, false]
                .into_iter()
                .all(|is_leaving| !detector.is_cancelled(is_leaving, true))
        );
        assert!(detector.is_cancelled(false, true));
    }

    #[test]
    fn node_listed_only_by_the_quorum_gets_sixty_polls() {
        let mut detector = CancellationDetector::default();
        assert_eq!((1..100).find(|_| detector.is_cancelled(false, false)), Some(60));
    }
}

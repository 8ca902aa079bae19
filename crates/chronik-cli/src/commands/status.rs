//! `status`: reports cluster health.

use std::time::Duration;

use chronik_admin::{NodeState, Overview, RemoteStatus, Snapshot, format_span, with_separators};
use chronik_client::Deadline;
use clap::Args;
use clap_complete::engine::ArgValueCompleter;

use crate::arguments::span;
use crate::completion::nodes;
use crate::error::{CliError, Exit};
use crate::output::{Table, bytes, dash, note};
use crate::session::Session;

/// The polling interval of `--wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Check cluster health and list the nodes.
#[derive(Debug, Args)]
#[command(
    after_help = "Exits with code 10 if the cluster is unhealthy.\n\nExamples:\n  chronik status --wait 1m\n  chronik status \
 --format json"
)]
pub(crate) struct Arguments {
    /// Wait up to this long for the cluster to become healthy.
    #[arg(long, value_parser = span, value_name = "TIME")]
    wait: Option<Duration>,
    /// Check whether this node is safe to stop now.
    #[arg(long, value_name = "NODE", add = ArgValueCompleter::new(nodes))]
    without: Option<i32>,
    /// Refresh every 2 s.
    #[arg(short, long, conflicts_with = "wait")]
    watch: bool,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    if let Some(limit) = arguments.wait {
        let overview = wait(session, arguments.without, Deadline::after(limit))?;
        return print(session, &overview, arguments.without.is_some());
    }
    session.show(arguments.watch, |session| {
        let overview = fetch_overview(session, arguments.without)?;
        print(session, &overview, arguments.without.is_some())
    })
}

fn fetch_overview(session: &mut Session, without: Option<i32>) -> Result<Overview, CliError> {
    let mut snapshot = session.execute(Snapshot::take)?;
    let Some(node) = without else {
        let operations = snapshot.operations;
        snapshot.set_remote(
            session.execute(|client, deadline| {
                Ok(RemoteStatus::fetch(client, operations, None, None, deadline))
            })?,
        );
        session.execute(|client, deadline| {
            snapshot.scrape_losses(client, deadline);
            Ok(())
        })?;
        return Ok(Overview::new(&snapshot));
    };
    if !snapshot.layout.has_node(node)
        && !snapshot.dedicated_controllers.contains_key(&node)
        && !snapshot.offline_nodes().contains(&node)
    {
        return Err(CliError::Usage(format!(
            "invalid --without: node {node} does not exist; run 'chronik node list' to see all nodes"
        )));
    }
    Ok(Overview::without_node(&snapshot, node))
}

/// Polls until the cluster is healthy or the deadline passes, and returns the last result. Prints the verdict whenever
/// it changes.
fn wait(session: &mut Session, without: Option<i32>, deadline: Deadline) -> Result<Overview, CliError> {
    let mut last_message = String::new();
    loop {
        let result = fetch_overview(session, without);
        let message = match &result {
            Ok(overview) if overview.is_well => return result,
            Ok(overview) => {
                let first = overview.findings.first().map(|finding| finding.sentence.as_str());
                format!("{} {}", overview.verdict, first.unwrap_or_default())
            }
            Err(error @ CliError::Unreachable { .. }) => error.to_string(),
            Err(_) => return result,
        };
        if message != last_message {
            note(&format!("waiting: {message}"));
            last_message = message;
        }
        if !deadline.pause(POLL_INTERVAL) {
            return result;
        }
    }
}

fn print(session: &mut Session, overview: &Overview, is_stop_check: bool) -> Result<Exit, CliError> {
    let exit = Exit::from_health(overview.is_well);
    let is_json = session.is_json();
    let output = &mut session.output;
    if is_json {
        output.json(overview)?;
        return Ok(exit);
    }
    output.line(&overview.verdict)?;
    if !is_stop_check {
        let headers = ["NODE", "ADDRESS", "STATE", ">LEADERS", ">REPLICAS", ">LOG SIZE", ">DISK FREE"];
        let mut table = Table::new(&headers);
        for node in &overview.nodes {
            let free = node.disk_free_bytes.zip(node.disk_bytes.filter(|total| *total > 0));
            let is_offline = node.state == NodeState::Offline;
            let low = node.standing.as_ref().filter(|it| it.is_low());
            table.row([
                format!("{}{}", node.node, if node.is_controller { "*" } else { "" }),
                dash(node.address.as_ref()),
                format!(
                    "{}{}{}",
                    node.state.label(),
                    low.map_or_default(|it| format!(", {}", it.standing)),
                    if node.is_controller_only { " (controller only)" } else { "" }
                ),
                dash((!is_offline).then_some(node.leader_count)),
                node.replica_count.to_string(),
                dash(node.log_bytes.map(bytes)),
                dash(free.map(|(free, total)| format!("{} %", free.saturating_mul(100) / total))),
            ]);
        }
        output.table(&table)?;
        if let Some(versions) = &overview.versions {
            output.line(&versions.to_string())?;
        }
    }
    for line in overview.remote_storage.iter().flat_map(remote_lines) {
        output.line(&line)?;
    }
    output.findings(&overview.findings, false)?;
    Ok(exit)
}

/// Summarizes remote storage: its location, sizes, upload lag, checkpoint age and last error.
fn remote_lines(remote: &RemoteStatus) -> Vec<String> {
    let Some(summary) = &remote.summary else {
        let reason = remote.missing.first().map_or("no node has reported yet", String::as_str);
        return vec![format!("Remote storage: unknown: {reason}")];
    };
    let seconds = |ms: u64| format!("{} s", with_separators(ms / 1_000));
    let bucket = &summary.bucket;
    let checkpoint = if bucket.has_checkpoint {
        format!("checkpoint age {}", seconds(bucket.checkpoint_age_ms))
    } else {
        "no checkpoint yet".to_owned()
    };
    let mut lines = vec![format!(
        "Remote storage{}: {} tiered, {} backup only; upload lag {}, {}; {checkpoint}",
        bucket.location.as_ref().map_or_default(|location| format!(" {location}")),
        bytes(bucket.remote_bytes),
        bytes(bucket.backup_bytes),
        bytes(summary.upload_lag_bytes),
        seconds(summary.upload_lag_ms),
    )];
    lines.extend(summary.last_error.as_ref().map(|error| {
        let message = error.message.as_deref().unwrap_or("see its log");
        format!("  last error, {} ago on node {}: {message}", format_span(error.age_ms), error.node)
    }));
    lines.extend(remote.missing.iter().map(|reason| format!("  not included: {reason}")));
    lines
}

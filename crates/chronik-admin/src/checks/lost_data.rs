//! Reports the data that nodes have lost since their start. Each node has that in its health report.

use std::time::Duration;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::DescribeHealthResponse;
use chronik_protocol::messages::describe_health_response::LostRecords;

use super::scrape::{labelled, metric};
use super::{Finding, data, disks};
use crate::assessment::Report;
use crate::http_port::get_from_others;
use crate::snapshot::Snapshot;
use crate::text::abbreviated_list;

/// How long to wait for HTTP ports, which a firewall may block.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    let reported = snapshot.assessment.health().flat_map(|(node, health)| describe(node, health));
    reported.chain(snapshot.scraped_losses.iter().cloned()).collect()
}

impl Snapshot {
    /// Adds the losses of nodes that run 0.6.0 or earlier, which report them only in their metrics.
    pub fn scrape_losses(&mut self, client: &Client, deadline: Deadline) {
        let reports = &self.assessment.reports;
        let lacks_report = |node: &i32| matches!(reports.get(node), Some(Report::Unsupported));
        if !self.operations.may_describe_events() || !reports.keys().any(lacks_report) {
            return;
        }
        let responses = get_from_others(client, None, "/metrics", deadline.at_most(SCRAPE_TIMEOUT));
        let scrapes = responses.into_iter().filter(|(node, _)| lacks_report(node));
        let losses = scrapes.filter_map(|(node, it)| Some((node, from_metrics(&it.ok()?.body))));
        self.scraped_losses = losses.flat_map(|(node, health)| describe(node, &health)).collect();
    }
}

/// Returns a report that has only the losses.
pub(super) fn from_metrics(text: &str) -> DescribeHealthResponse {
    let lost = labelled(text, "chronik_log_lost_offsets").filter_map(|(labels, count)| {
        let (topic, partition) = labels.split_once("\",partition=\"")?;
        let (partition_index, offset_count) = (partition.parse().ok()?, count.trim().parse().ok()?);
        Some(LostRecords { topic: topic.to_owned(), partition_index, offset_count })
    });
    DescribeHealthResponse {
        lost_records: lost.collect(),
        recreated_log_count: metric(text, "chronik_recreated_logs").unwrap_or(0),
        has_seen_unissued_id: metric(text, "chronik_unissued_id_seen") == Some(1),
        ..Default::default()
    }
}

fn describe(node: i32, health: &DescribeHealthResponse) -> impl Iterator<Item = Finding> + use<> {
    let unissued = health.has_seen_unissued_id.then(|| describe_unissued(node));
    let recreated =
        (0 < health.recreated_log_count).then(|| describe_recreated(node, health.recreated_log_count));
    [describe_lost(node, &health.lost_records), recreated, unissued].into_iter().flatten()
}

fn describe_lost(node: i32, lost: &[LostRecords]) -> Option<Finding> {
    let count = lost.iter().map(|it| it.offset_count).reduce(i64::saturating_add)?;
    let names: Vec<String> = lost.iter().map(|it| format!("{}-{}", it.topic, it.partition_index)).collect();
    let sentence = format!(
        "node {node} has lost {count} offsets of {}, and no other replica had them: consumers miss their records",
        abbreviated_list(&names)
    );
    let advice = "find the offsets in the node's log, and produce them again; a restart clears this error";
    Some(Finding::error(data::CHECK, sentence).advise_restart(node, advice))
}

fn describe_recreated(node: i32, count: i64) -> Finding {
    let sentence = format!(
        "node {node} started without the only log of {count} of its partitions: their records are lost unless they are in \
         remote storage"
    );
    let advice =
        "find the partitions in the node's log, and produce the records again; a restart clears this warning";
    Finding::warning(disks::CHECK, sentence).advise_restart(node, advice)
}

fn describe_unissued(node: i32) -> Finding {
    let sentence = format!(
        "a client of node {node} uses an id that this cluster has never issued: the cluster may have started without its \
         volume, or on an older copy of its data"
    );
    let advice =
        "check the data directory, and find the client in the node's log; a restart clears this warning";
    Finding::warning(data::CHECK, sentence).advise_restart(node, advice)
}

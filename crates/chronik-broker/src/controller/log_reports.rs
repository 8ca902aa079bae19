//! Reports this broker's logs of the partitions without a leader, so that an election can compare them (ADR 94).
//!
//! A log is synced first, so a winner keeps what it has reported.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_controller::compares_logs;
use chronik_log::Log;
use chronik_metadata::{
    Command, CommandBatch, EpochStart, LogGap, LogReport, MetadataImage, PartitionKey, PartitionRef,
    ProposeError, RECOVERY_FORMAT, ReportLog,
};
use chronik_types::{LogIndex, MonotonicMs, Now, Offset, TopicPartition};
use parking_lot::Mutex;

use super::Controller;
use crate::partition::Partition;

/// The polling interval while reports are due, in milliseconds.
const RETRY_MS: u64 = 50;
/// How long partitions are offline before the reports that only a requested election needs, in milliseconds. Most get a
/// leader sooner.
const OFFLINE_MS: u64 = 1_000;
/// The most reports in one proposal.
const REPORTS_PER_PROPOSAL_MAX: usize = 2_000;
/// The most leader epochs in a report. A log is not known to contain a base that ends before them.
const EPOCHS_MAX: usize = 256;
/// The most gaps in a report. The last one then covers the rest.
const GAPS_MAX: usize = 64;

#[derive(Default)]
pub(super) struct LogReports(Mutex<State>);

#[derive(Default)]
struct State {
    is_proposing: bool,
    next_at: MonotonicMs,
    /// The last image that needed no report.
    settled_at: Option<LogIndex>,
    /// Since when a partition has been without a leader and a report.
    unreported_since: Option<MonotonicMs>,
}

impl Controller {
    /// Syncs and reports the logs that are due. Returns when to run again.
    pub(super) fn report_logs(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        let (image, node) = (self.cluster.metadata.image(), self.cluster.node_id());
        let epoch = self.cluster.epoch_in(&image).filter(|_| RECOVERY_FORMAT <= image.format_version())?;
        image.broker(node).filter(|own| own.is_active())?;
        let (mut state, again) = (self.log_reports.0.lock(), now.monotonic.plus_ms(RETRY_MS));
        if state.settled_at == Some(image.applied_index()) {
            return None;
        }
        if state.is_proposing || now.monotonic < state.next_at {
            return Some(again);
        }
        let unreported = image.leaderless().filter(|(topic, index, state)| {
            compares_logs(&image, state)
                && state.replicas.contains(&node)
                && state.report_of(node).is_none()
                && !image.is_replica_offline(node, topic.id, *index)
        });
        let mut unreported = unreported.peekable();
        state.unreported_since = unreported.peek().map(|_| state.unreported_since.unwrap_or(now.monotonic));
        state.settled_at = state.unreported_since.is_none().then(|| image.applied_index());
        let are_all_due = OFFLINE_MS <= now.monotonic.since_ms(state.unreported_since?);
        state.next_at = again;
        drop(state);
        let logs = &self.partitions.logs;
        let failed = logs.failed().into_iter().map(|(name, _)| name);
        let unreadable: BTreeSet<_> =
            failed.chain(logs.impaired().into_iter().map(|(name, _, _)| name)).collect();
        let due = unreported.filter(|(topic, _, state)| {
            state.is_recovering
                || state.rebooted.contains(&node)
                || are_all_due
                || self.cluster.topic_rules(&image, &topic.name).is_unclean_allowed
        });
        let commands = due.filter_map(|(topic, index, state)| {
            let report = self.synced_report(&image, (topic, index, state), &unreadable)?;
            let (key, report) =
                (PartitionKey { topic_id: topic.id, index }, LogReport { broker_id: node.get(), ..report });
            Some(ReportLog::new(key, state.leader_epoch, epoch, report).into())
        });
        let commands: Vec<Command> = commands.take(REPORTS_PER_PROPOSAL_MAX).collect();
        if !commands.is_empty() {
            self.log_reports.0.lock().is_proposing = true;
            let controller = Arc::clone(self);
            let done = Box::new(move |outcome: Result<_, ProposeError>| {
                if let Err(error) = outcome {
                    tracing::debug!("Cannot report the logs of offline partitions; will retry: {error}");
                }
                controller.log_reports.0.lock().is_proposing = false;
            });
            self.cluster.metadata.propose(CommandBatch::new(commands), done);
        }
        Some(again)
    }

    /// Describes a log that has stopped changing and is synced. Otherwise requests the sync.
    fn synced_report(
        &self,
        image: &MetadataImage,
        (topic, index, state): PartitionRef<'_>,
        unreadable: &BTreeSet<TopicPartition>,
    ) -> Option<LogReport> {
        if self.partitions.log_of(image, PartitionKey { topic_id: topic.id, index }).is_none() {
            let name = TopicPartition { topic: Arc::clone(&topic.name), partition: index };
            return (!unreadable.contains(&name)).then(LogReport::default);
        }
        // In this epoch, no fetch response is applied any more.
        let partition = self.partitions.partition_of(topic, index).ok();
        let partition = partition.filter(|it| it.leader_epoch() == state.leader_epoch)?;
        let log = partition.log();
        log.check_usable().ok()?;
        if log.recovery_point() < log.log_end_offset() {
            self.partitions.logs.flush_queue().request(log, log.log_end_offset(), None);
            return None;
        }
        let (mut report, node) = (describe(&partition), self.cluster.node_id());
        if !state.isr.contains(&node) && !state.elr.contains(&node) {
            end_at_unconfirmed_gap(&mut report, log);
        }
        Some(report)
    }
}

/// Omits everything from the first gap above the high watermark on. Those records may never have been committed, so they must
/// not win an election, and make consumers skip the gap. Neither must a batch whose base offset may be corrupt.
fn end_at_unconfirmed_gap(report: &mut LogReport, log: &Log) {
    let uncommitted =
        report.gaps.iter().map(|gap| gap.start_offset).filter(|it| log.committed_below().get() <= *it);
    let Some(end) = uncommitted.chain(log.hole_inside_segment().map(Offset::get)).min() else { return };
    report.gaps.retain(|gap| gap.start_offset < end);
    report.epochs.retain(|epoch| epoch.start_offset < end);
    (report.start_offset, report.end_offset) = (report.start_offset.min(end), end);
}

fn describe(partition: &Partition) -> LogReport {
    let log = partition.log();
    let start = log.log_start_offset();
    let lost_start = log.hole().map(|hole| hole..start);
    let mut gaps: Vec<LogGap> = Vec::new();
    for gap in lost_start.into_iter().chain(log.gaps()) {
        let (start_offset, end_offset) = (gap.start.max(partition.uploaded_end()).get(), gap.end.get());
        let is_full = gaps.len() == GAPS_MAX;
        match gaps.last_mut() {
            _ if end_offset <= start_offset => {}
            Some(last) if is_full || start_offset <= last.end_offset => last.end_offset = end_offset,
            Some(_) | None => gaps.push(LogGap { start_offset, end_offset }),
        }
    }
    let epochs = log.newest_epochs(EPOCHS_MAX).into_iter();
    let epochs =
        epochs.map(|(epoch, start)| EpochStart { epoch: epoch.get(), start_offset: start.get() }).collect();
    LogReport {
        start_offset: start.get(),
        end_offset: log.log_end_offset().get(),
        epochs,
        gaps,
        ..LogReport::default()
    }
}

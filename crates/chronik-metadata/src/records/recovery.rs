//! The records with which replicas compare their logs before an election that may lose records (ADR 94).
//!
//! A report is part of its partition's state. It is removed when the leader epoch changes, its broker registers again,
//! or its replica goes offline. So an election that expects a partition epoch fails if a report is no longer valid.

use std::sync::Arc;

use chronik_types::{BrokerEpoch, LeaderEpoch, NodeId, Offset, TopicId};
use prost::Message;

use super::{EpochStart, PartitionImage, PartitionKey, PartitionMessage, Record, TopicIdMessage};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;

/// The format in which elections compare logs, and replicas set records aside.
pub const RECOVERY_FORMAT: u32 = 14;

/// The most elected logs that a partition keeps.
const ELECTED_LOGS_MAX: usize = 4;

/// Offsets that a log lacks.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct LogGap {
    /// The first one.
    #[prost(int64, tag = "1")]
    pub start_offset: i64,
    /// The offset after the last one.
    #[prost(int64, tag = "2")]
    pub end_offset: i64,
}

/// The synced contents of a replica whose partition has no leader.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LogReport {
    /// The replica's broker.
    #[prost(int32, tag = "1")]
    pub broker_id: i32,
    /// The log start offset.
    #[prost(int64, tag = "2")]
    pub start_offset: i64,
    /// The log end offset.
    #[prost(int64, tag = "3")]
    pub end_offset: i64,
    /// The newest leader epochs, in order.
    #[prost(message, repeated, tag = "4")]
    pub epochs: Vec<EpochStart>,
    /// The lost offsets, in order. They may precede the start offset.
    #[prost(message, repeated, tag = "5")]
    pub gaps: Vec<LogGap>,
}

impl LogReport {
    /// The offset of the last record. A log that has lost its last segment ends later.
    pub fn last_offset(&self) -> Option<i64> {
        let trailing = self.gaps.last().filter(|gap| self.end_offset <= gap.end_offset);
        let end = trailing.map_or(self.end_offset, |gap| gap.start_offset);
        end.checked_sub(1).filter(|last| self.start_offset <= *last)
    }

    /// The leader epoch of an offset.
    pub fn epoch_at(&self, offset: i64) -> Option<i32> {
        self.epochs.iter().rfind(|it| it.start_offset <= offset).map(|it| it.epoch)
    }

    /// Orders logs by the epoch of their last record, also if retention has deleted it, and then by their end offset.
    pub fn rank(&self) -> (Option<i32>, i64) {
        let is_expired = 0 < self.end_offset && self.gaps.is_empty();
        let last = self.last_offset().or(is_expired.then_some(self.end_offset));
        (last.and_then(|last| self.epoch_at(last)), self.end_offset)
    }
}

/// The log with which a recovering or distrusted replica became the leader (ADR 95).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ElectedLog {
    #[prost(int32, tag = "1")]
    leader_epoch: i32,
    /// Empty if the replica had not reported.
    #[prost(message, required, tag = "2")]
    report: LogReport,
    /// The election cannot have lost records of earlier epochs.
    #[prost(int32, tag = "3")]
    first_epoch: i32,
}

impl ElectedLog {
    /// Whether the log lacked a record that the leader of `matched_in` had. `None` if it had deleted or evicted that offset, or
    /// has not reported its epoch.
    fn lacks(&self, epoch: LeaderEpoch, offset: i64, matched_in: LeaderEpoch) -> Option<bool> {
        let LogReport { start_offset, end_offset, epochs, gaps, .. } = &self.report;
        if epoch.get() < self.first_epoch {
            return None;
        }
        if *end_offset <= offset
            || gaps.iter().any(|gap| (gap.start_offset..gap.end_offset).contains(&offset))
        {
            return Some(true);
        }
        let own = self.report.epoch_at(offset).filter(|_| *start_offset <= offset)?;
        // A follower counts a compaction gap toward the next epoch. But it has matched each leader of its epochs until then.
        let has_matched = own <= matched_in.get() && epochs.iter().any(|it| it.epoch == matched_in.get());
        Some(own != epoch.get() && !has_matched)
    }
}

/// Adds or replaces a replica's report. An outdated one is ignored, so that it does not fail the rest of its batch.
#[derive(Clone, PartialEq, Message)]
pub struct ReportLog {
    #[prost(message, required, tag = "1")]
    partition: PartitionMessage,
    #[prost(int32, tag = "2")]
    leader_epoch: i32,
    #[prost(int64, tag = "3")]
    broker_epoch: i64,
    #[prost(message, required, tag = "4")]
    report: LogReport,
}

impl ReportLog {
    /// Creates the command for a report that was made in these epochs.
    pub fn new(
        key: PartitionKey,
        leader_epoch: LeaderEpoch,
        broker_epoch: BrokerEpoch,
        report: LogReport,
    ) -> Self {
        Self {
            partition: key.into(),
            leader_epoch: leader_epoch.get(),
            broker_epoch: broker_epoch.get(),
            report,
        }
    }
}

impl Record for ReportLog {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let (key, node) = (self.partition.key(), NodeId(self.report.broker_id));
        let exists = draft.base.topic_by_id(key.topic_id).and_then(|it| it.partition(key.index)).is_some();
        if draft.broker(node, Some(self.broker_epoch))?.is_offline(key) || !exists {
            return Ok(CommandOutput::Done);
        }
        draft.change_partition(key.topic_id, key.index, None, |_, partition| {
            let is_new = partition.leader.is_none()
                && partition.leader_epoch.get() == self.leader_epoch
                && partition.replicas.contains(&node)
                && partition.report_of(node) != Some(&self.report);
            if is_new {
                partition.remove_report(node);
                partition.reports = partition.reports.iter().chain([&self.report]).cloned().collect();
            }
            Ok(is_new)
        })
    }
}

/// Precedes a registration after a reboot, in its batch. The broker has acknowledged only synced records of these
/// topics, so their replicas stay in the ISR and the ELR.
#[derive(Clone, PartialEq, Message)]
pub struct KeepSyncedReplicas {
    #[prost(message, repeated, tag = "1")]
    topics: Vec<TopicIdMessage>,
}

impl KeepSyncedReplicas {
    /// Creates the command for these topics.
    pub fn new(topics: impl IntoIterator<Item = TopicId>) -> Self {
        Self { topics: topics.into_iter().map(Into::into).collect() }
    }
}

impl Record for KeepSyncedReplicas {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        draft.synced_topics = self.topics.iter().map(|topic| topic.get()).collect();
        Ok(CommandOutput::Done)
    }
}

impl PartitionImage {
    /// What this replica has reported in the current leader epoch and its current broker epoch.
    pub fn report_of(&self, node: NodeId) -> Option<&LogReport> {
        self.reports.iter().find(|report| report.broker_id == node.get())
    }

    /// Whether the leader that was just elected is recovering, or has rebooted and is not known to be as good as another
    /// member. A better log loses the election if its broker has been fenced since its report.
    pub(super) fn may_leader_lack_records(&self) -> bool {
        self.leader.is_some_and(|leader| {
            let own = self.report_of(leader).map(LogReport::rank);
            let reports = self.rebooted.iter().filter_map(|node| self.report_of(*node));
            let compared = reports.filter(|report| Some(report.rank()) <= own);
            self.is_recovering || self.rebooted.contains(&leader) && compared.count() < 2
        })
    }

    /// Keeps the report of a leader that was just elected, unless it is trusted to have all committed records.
    ///
    /// Enough distrusted members have them all together, and the uncommitted records of a late one must raise no alert.
    /// So its records count as lost only if the last leader has written them, and lacks them now.
    pub(super) fn record_elected_log(&mut self) {
        let Some(leader) = self.leader else { return };
        let first_epoch = match self.last_leader {
            _ if self.may_leader_lack_records() => 0,
            Some((last, epoch)) if self.rebooted.contains(&leader) && self.report_of(last).is_some() => {
                epoch.get()
            }
            _ => return,
        };
        let report = self.report_of(leader).cloned().unwrap_or_default();
        // An earlier recovery matters only for the records that this one does not describe.
        let earlier = self.elected_logs.iter().filter(|it| {
            it.first_epoch == 0 && (0 < first_epoch || it.report.start_offset < report.start_offset)
        });
        let mut logs: Vec<_> = earlier.cloned().collect();
        logs.drain(..logs.len().saturating_sub(ELECTED_LOGS_MAX - 1));
        logs.push(ElectedLog { leader_epoch: self.leader_epoch.get(), report, first_epoch });
        self.elected_logs = logs.into();
    }

    /// The last leader epoch whose leader was not trusted to have all committed records.
    pub fn untrusted_epoch(&self) -> Option<LeaderEpoch> {
        self.elected_logs.last().map(|it| LeaderEpoch(it.leader_epoch)).max(self.recovery_epoch)
    }

    /// Whether such a leader may have lacked a record of `epoch` when it was elected. Elections up to the leader epoch
    /// `matched_in` do not count.
    pub fn may_have_lost(&self, epoch: LeaderEpoch, offset: Offset, matched_in: LeaderEpoch) -> bool {
        let since = epoch.max(matched_in);
        if self.elected_logs.iter().all(|it| 0 < it.first_epoch) && Some(since) < self.recovery_epoch {
            return true;
        }
        let mut later = self.elected_logs.iter().rev().take_while(|it| since.get() < it.leader_epoch);
        later.find_map(|it| it.lacks(epoch, offset.get(), since)).unwrap_or(false)
    }

    /// The lowest log end offset with which such a leader was elected after `epoch`, if it has reported one.
    pub fn elected_end_after(&self, epoch: LeaderEpoch) -> Option<Offset> {
        let later = self.elected_logs.iter().filter(|it| epoch.get() < it.leader_epoch);
        later.filter(|it| it.report != LogReport::default()).map(|it| Offset(it.report.end_offset)).min()
    }

    pub(super) fn retain_rebooted(&mut self, stays: impl Fn(&Self, &NodeId) -> bool) {
        if !self.rebooted.is_empty() {
            self.rebooted = self.rebooted.iter().copied().filter(|node| stays(self, node)).collect();
        }
    }

    /// Returns whether this replica had a report.
    pub(super) fn remove_report(&mut self, node: NodeId) -> bool {
        let has_report = self.report_of(node).is_some();
        if has_report {
            let others = self.reports.iter().filter(|report| report.broker_id != node.get());
            self.reports = others.cloned().collect::<Arc<_>>();
        }
        has_report
    }
}

impl Draft<'_> {
    /// Removes the reports of a broker's earlier process.
    pub(super) fn remove_reports(&mut self, node: NodeId) -> Result<(), CommandError> {
        let reported = self.base.leaderless().filter(|(_, _, state)| state.report_of(node).is_some());
        for (topic, index, _) in reported {
            self.change_partition(topic.id, index, None, |_, partition| Ok(partition.remove_report(node)))?;
        }
        Ok(())
    }
}

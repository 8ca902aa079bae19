//! Chooses a leader from the replicas' reports when no replica is known to have all committed records (ADR 94).
//!
//! The last known leader is the *base*. The winner contains its log, so it has every committed record that the base
//! has. An unclean election has no base.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use chronik_metadata::{LogGap, LogReport, MetadataImage, PartitionImage, PartitionKey, RECOVERY_FORMAT};
use chronik_types::{LeaderEpoch, MonotonicMs, NodeId};

/// How long an election waits for the other replicas once the base has reported.
pub const REPORT_WAIT_MS: u64 = 30_000;

/// Whether this partition's elections compare logs if they may lose records.
pub fn compares_logs(image: &MetadataImage, state: &PartitionImage) -> bool {
    RECOVERY_FORMAT <= image.format_version() && 1 < state.replicas.len() && !state.is_new()
}

/// The replicas whose reports an election waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Awaited {
    All,
    Active,
    None,
}

/// The comparison of one partition's logs.
pub(crate) struct Comparison<'a> {
    pub(crate) image: &'a MetadataImage,
    pub(crate) key: PartitionKey,
    pub(crate) state: &'a PartitionImage,
    /// The active brokers whose replicas are online.
    pub(crate) online: &'a BTreeSet<NodeId>,
}

impl Comparison<'_> {
    /// A replica in its initial sync may have almost no data, and an offline one cannot report.
    fn participants(&self) -> impl Iterator<Item = NodeId> {
        self.state.replicas.iter().copied().filter(|node| {
            !self.state.is_copying(*node)
                && self.image.broker(*node).is_some_and(|it| !it.is_offline(self.key))
        })
    }

    fn report_of(&self, node: NodeId) -> Option<&LogReport> {
        self.state.report_of(node).filter(|_| self.online.contains(&node))
    }

    /// Whether all awaited replicas have reported, and can lead.
    pub(crate) fn is_complete(&self, awaited: Awaited) -> bool {
        let is_awaited = |node: &NodeId| match awaited {
            Awaited::All => true,
            Awaited::Active => self.online.contains(node),
            Awaited::None => false,
        };
        self.participants().filter(is_awaited).all(|node| self.report_of(node).is_some())
    }

    /// The best of the members that have rebooted, once `count` of them have reported, or all members have.
    ///
    /// Each should have all committed records. But a disk may lose synced ones without a trace, and one such disk must
    /// not cost a record.
    pub(crate) fn rebooted_winner(&self, count: usize) -> Option<NodeId> {
        let reported: BTreeSet<_> =
            self.state.rebooted.iter().copied().filter(|it| self.report_of(*it).is_some()).collect();
        let has_enough = count.min(self.state.isr.len() + self.state.elr.len()) <= reported.len();
        Comparison { online: &reported, ..*self }.winner(None).filter(|_| has_enough)
    }

    /// The best replica that has reported. There is none before the base has.
    pub(crate) fn winner(&self, base: Option<NodeId>) -> Option<NodeId> {
        let base_log = match base {
            Some(base) => Some(self.report_of(base)?),
            None => None,
        };
        let reports = self.participants().filter_map(|node| Some((node, self.report_of(node)?)));
        let candidates = reports.filter(|(_, log)| base_log.is_none_or(|base| contains(log, base)));
        let best = candidates.min_by_key(|(node, log)| {
            let lost_count =
                log.gaps.iter().map(|gap| i128::from(gap.end_offset) - i128::from(gap.start_offset));
            let emptied_at = self.image.broker(*node).and_then(|broker| broker.emptied_at);
            (Reverse(log.rank()), lost_count.sum::<i128>(), Some(*node) != base, emptied_at)
        });
        best.map(|(node, _)| node)
    }
}

/// Whether `log` has each record of `base`, or has deleted it on purpose.
fn contains(log: &LogReport, base: &LogReport) -> bool {
    let agrees_at = |last| last < log.start_offset || log.epoch_at(last) == base.epoch_at(last);
    let is_lost_in_base = |gap: &LogGap| {
        let (start, end) = (gap.start_offset.max(base.start_offset), gap.end_offset.min(base.end_offset));
        end <= start || base.gaps.iter().any(|it| it.start_offset <= start && end <= it.end_offset)
    };
    base.end_offset <= log.end_offset
        && base.last_offset().is_none_or(agrees_at)
        && log.gaps.iter().all(is_lost_in_base)
}

/// The controller's deadlines for reports. A wait begins with the first report, and again with that of the base.
#[derive(Debug, Default)]
pub struct ReportDeadlines {
    deadlines: BTreeMap<(PartitionKey, LeaderEpoch, bool), MonotonicMs>,
    next: Option<MonotonicMs>,
}

impl ReportDeadlines {
    /// Follows the image, and returns the partitions that have waited for long enough.
    pub fn update(&mut self, image: &MetadataImage, now: MonotonicMs) -> BTreeSet<PartitionKey> {
        let reported = image.leaderless().filter(|(_, _, state)| !state.reports.is_empty());
        let deadlines = reported.map(|(topic, index, state)| {
            let has_base = state.isr.iter().chain(&*state.elr).any(|base| state.report_of(*base).is_some());
            let wait = (PartitionKey { topic_id: topic.id, index }, state.leader_epoch, has_base);
            (wait, self.deadlines.get(&wait).copied().unwrap_or(now.plus_ms(REPORT_WAIT_MS)))
        });
        self.deadlines = deadlines.collect();
        self.next = self.deadlines.values().copied().filter(|at| now < *at).min();
        self.deadlines.iter().filter(|(_, at)| **at <= now).map(|((key, _, _), _)| *key).collect()
    }

    /// The first deadline after the last update.
    pub fn next(&self) -> Option<MonotonicMs> {
        self.next
    }
}

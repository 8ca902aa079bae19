//! Finds groups that consume more slowly than their topics are written.

use chronik_types::TopicPartition;

use super::groups::CHECK;
use super::{Finding, Subject};
use crate::doctor::SecondSample;
use crate::groups::{Group, ShareLag};
use crate::snapshot::Snapshot;
use crate::text::{counted, shell_quote, with_separators};

/// A group is reported below this percentage of the write rate. One that keeps up commits 5 s of records between the
/// samples.
const CONSUMED_PERCENT_MIN: u64 = 70;
/// Fewer new records between the samples give no usable rate.
const WRITTEN_MIN: u64 = 20;

/// Reports the active groups that fall behind. Only partitions count in which a group has not reached the first sample's
/// end by the second, so the rhythm of its commits is no finding.
pub(super) fn check(snapshot: &Snapshot, second: &SecondSample) -> Vec<Finding> {
    let findings = snapshot.groups.groups.iter().filter(|group| group.is_active()).filter_map(|first| {
        let later = second.groups.get(&first.id)?;
        let partitions = later.commits.as_ref()?.keys().filter_map(|id| {
            let (end, later_end) = (snapshot.ends.get(id)?.offset, second.ends.get(id)?.offset);
            let (from, to) = (position(first, id, end)?, position(later, id, later_end)?);
            // A consumer that has not committed is stalled, or commits rarely. A lower offset is a reset.
            let has_consumed = from < to || (first.is_share() && from == to);
            (has_consumed && to < end).then(|| (later_end.abs_diff(end), to.abs_diff(from), later_end.abs_diff(to)))
        });
        let (mut count, mut written, mut consumed, mut lag) = (0_usize, 0_u64, 0_u64, 0_u64);
        for (new, done, left) in partitions {
            count += 1;
            (written, consumed, lag) =
                (written.saturating_add(new), consumed.saturating_add(done), lag.saturating_add(left));
        }
        if written < WRITTEN_MIN || written.saturating_mul(CONSUMED_PERCENT_MIN) <= consumed.saturating_mul(100) {
            return None;
        }
        let rate = |count: u64| with_separators(count.saturating_mul(1_000).div_ceil(second.elapsed_ms.max(1)));
        let sentence = format!(
            "{} is falling behind on {}: producers write {} records per second, and it consumes {}; its lag there is {}",
            first.id,
            counted(count, "partition"),
            rate(written),
            rate(consumed),
            with_separators(lag)
        );
        let advice =
            format!("add consumers, or make them faster; for the partitions, run chronik group describe {}", shell_quote(&first.id));
        Some(Finding::warning(CHECK, sentence).advise(advice).about(Subject::Group(first.id.clone())))
    });
    findings.collect()
}

/// Returns how far a group has come in a partition. One unfinished record holds back the start offset of a share group, so
/// its lag decides.
fn position(group: &Group, id: &TopicPartition, end: i64) -> Option<i64> {
    match group.share_lags.get(id) {
        Some(ShareLag::Records(lag)) => Some(end.saturating_sub_unsigned(*lag)),
        Some(ShareLag::Unreported | ShareLag::Failed) => None,
        None => group.commits.as_ref()?.get(id).copied(),
    }
}

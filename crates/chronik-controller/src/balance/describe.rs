//! Formats a plan and its cause for the log.

use std::fmt;

use chronik_types::NodeId;

use super::types::{Plan, UnplacedReason};

/// Why a plan was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// This node joined the cluster.
    Joined(NodeId),
    /// This node was considered permanently lost, and has returned.
    Returned(NodeId),
    /// This node's rack changed, and partitions could now span more racks.
    RackChanged(NodeId),
    /// This node is being decommissioned.
    Leaving(NodeId),
    /// This node is permanently lost.
    Gone(NodeId),
    /// Some partitions have fewer replicas than their replication factor.
    TooFewReplicas,
    /// This node's disk stays nearly full while another has free space.
    FullDisk(NodeId),
    /// One node is the preferred leader of many more partitions than another.
    LeaderImbalance,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Joined(node) => write!(f, "node {node} joined"),
            Self::Returned(node) => write!(f, "node {node} is back"),
            Self::RackChanged(node) => write!(f, "the rack of node {node} changed"),
            Self::Leaving(node) => write!(f, "node {node} is leaving"),
            Self::Gone(node) => write!(f, "node {node} is gone"),
            Self::TooFewReplicas => f.write_str("partitions have too few replicas"),
            Self::FullDisk(node) => write!(f, "the disk of node {node} is nearly full"),
            Self::LeaderImbalance => f.write_str("leadership is unbalanced"),
        }
    }
}

/// A plan's totals. With its cause it forms a log line: `node 4 joined: 7,500 replicas, 12 GB`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The number of replicas to copy.
    pub copy_count: usize,
    /// The total size of those whose size is known.
    pub copy_bytes: u64,
    /// The number of those whose size is unknown.
    pub unknown_count: usize,
    /// The number of partitions whose preferred leader changes.
    pub leader_count: usize,
    /// The number of partitions that cannot be placed, and the reason for the first.
    pub unplaced: Option<(usize, UnplacedReason)>,
}

impl Summary {
    /// Computes a plan's totals.
    pub fn new(plan: &Plan) -> Self {
        let first = plan.unplaced.first();
        let mut summary =
            Self { unplaced: first.map(|first| (plan.unplaced.len(), first.reason)), ..Self::default() };
        for change in &plan.moves {
            let copy_count = change.added().count();
            summary.copy_count += copy_count;
            summary.leader_count += usize::from(change.origin.first() != change.target.first());
            if let Some(bytes) = change.bytes {
                let bytes = bytes.saturating_mul(u64::try_from(copy_count).unwrap_or(u64::MAX));
                summary.copy_bytes = summary.copy_bytes.saturating_add(bytes);
            } else {
                summary.unknown_count += copy_count;
            }
        }
        summary
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.copy_count, self.leader_count) {
            (0, 0) => f.write_str("no changes")?,
            (0, leaders) => write!(f, "{}", counted(leaders, "leader"))?,
            (copies, _) => write!(f, "{}", counted(copies, "replica"))?,
        }
        if self.unknown_count < self.copy_count {
            let at_least = if self.unknown_count == 0 { "" } else { "at least " };
            write!(f, ", {at_least}{}", size(self.copy_bytes))?;
        }
        if let Some((count, reason)) = self.unplaced {
            write!(f, "; {} cannot be placed: {reason}", counted(count, "partition"))?;
        }
        Ok(())
    }
}

fn counted(count: usize, what: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{} {what}{plural}", grouped(count))
}

/// `7,500` for 7500.
fn grouped(count: usize) -> String {
    let digits = count.to_string();
    let mut grouped = String::with_capacity(digits.len() + digits.len() / 3);
    for (position, digit) in digits.chars().enumerate() {
        if 0 < position && (digits.len() - position).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped
}

/// Formats a size in the largest unit that fits, rounded down.
fn size(bytes: u64) -> String {
    let units = [(1_000_000_000_000, "TB"), (1_000_000_000, "GB"), (1_000_000, "MB"), (1000, "kB")];
    let unit = units.into_iter().find(|(unit, _)| *unit <= bytes);
    unit.map_or_else(|| format!("{bytes} bytes"), |(unit, name)| format!("{} {name}", bytes / unit))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(summary: Summary, expected: &str) {
        assert_eq!(summary.to_string(), expected);
    }

    #[test]
    fn a_summary_formats_as_a_log_line() {
        let summary = Summary { copy_count: 7500, copy_bytes: 12_400_000_000, ..Summary::default() };
        assert_eq!(
            format!("{}: {summary}", Cause::Joined(NodeId(4))),
            "node 4 joined: 7,500 replicas, 12 GB"
        );
        check(Summary { leader_count: 7, ..summary }, "7,500 replicas, 12 GB");
        check(Summary { unknown_count: 1, ..summary }, "7,500 replicas, at least 12 GB");
        check(Summary { unknown_count: 7500, copy_bytes: 0, ..summary }, "7,500 replicas");
        check(Summary::default(), "no changes");
        check(Summary { leader_count: 1, ..Summary::default() }, "1 leader");
        let unplaced = Some((1_234_567, UnplacedReason::TooFewNodes));
        check(
            Summary { unplaced, ..Summary::default() },
            "no changes; 1,234,567 partitions cannot be placed: there are too few nodes",
        );
        check(Summary { copy_count: 1, copy_bytes: 999, ..Summary::default() }, "1 replica, 999 bytes");
    }
}

//! What a plan comes to, in the words of a log line.

use std::fmt;

use chronik_types::NodeId;

use super::types::{Plan, Reason};

/// Why a plan was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// This node is new.
    Joined(NodeId),
    /// This node was taken for gone, and is back.
    Returned(NodeId),
    /// This node has a different rack, and partitions could be in more racks than they are.
    RackChanged(NodeId),
    /// This node is to leave.
    Leaves(NodeId),
    /// This node is gone for good.
    Gone(NodeId),
    /// Some partitions have fewer replicas than they are to have.
    TooFewReplicas,
    /// This node's disk stays nearly full while another has room.
    FullDisk(NodeId),
    /// One node is to lead many more partitions than another.
    UnevenLeads,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Joined(node) => write!(f, "node {node} joined"),
            Self::Returned(node) => write!(f, "node {node} is back"),
            Self::RackChanged(node) => write!(f, "the rack of node {node} changed"),
            Self::Leaves(node) => write!(f, "node {node} leaves"),
            Self::Gone(node) => write!(f, "node {node} is gone"),
            Self::TooFewReplicas => f.write_str("partitions have too few replicas"),
            Self::FullDisk(node) => write!(f, "the disk of node {node} is nearly full"),
            Self::UnevenLeads => f.write_str("leaders are spread unevenly"),
        }
    }
}

/// What a plan comes to. With its cause it is a log line: `node 4 joined: 7,500 replicas, 12 GB`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// How many replicas are copied.
    pub copy_count: usize,
    /// How much that is, as far as it is known.
    pub copy_bytes: u64,
    /// Of how many of these replicas the size is unknown.
    pub unknown_count: usize,
    /// How many partitions are to have another leader.
    pub leader_count: usize,
    /// How many partitions cannot be as they should, and why the first of them cannot.
    pub unplaced: Option<(usize, Reason)>,
}

impl Summary {
    /// Adds up a plan.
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
            (0, 0) => f.write_str("nothing moves")?,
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
    for (place, digit) in digits.chars().enumerate() {
        if 0 < place && (digits.len() - place).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped
}

/// A size in the largest unit of which there is one at least, rounded down.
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
    fn a_plan_is_a_line_of_a_log() {
        let summary = Summary { copy_count: 7500, copy_bytes: 12_400_000_000, ..Summary::default() };
        assert_eq!(
            format!("{}: {summary}", Cause::Joined(NodeId(4))),
            "node 4 joined: 7,500 replicas, 12 GB"
        );
        check(Summary { leader_count: 7, ..summary }, "7,500 replicas, 12 GB");
        check(Summary { unknown_count: 1, ..summary }, "7,500 replicas, at least 12 GB");
        check(Summary { unknown_count: 7500, copy_bytes: 0, ..summary }, "7,500 replicas");
        check(Summary::default(), "nothing moves");
        check(Summary { leader_count: 1, ..Summary::default() }, "1 leader");
        let unplaced = Some((1_234_567, Reason::TooFewNodes));
        check(
            Summary { unplaced, ..Summary::default() },
            "nothing moves; 1,234,567 partitions cannot be placed: there are too few nodes",
        );
        check(Summary { copy_count: 1, copy_bytes: 999, ..Summary::default() }, "1 replica, 999 bytes");
    }
}

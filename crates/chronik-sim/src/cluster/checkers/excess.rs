//! The partitions whose fault budget a history has exceeded, as its plan has declared, and the calls that still have
//! the whole guarantee there: those that began afterwards. `survivors.rs` checks the earlier ones.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use chronik_history::{Call, Delivery, Operation, Outcome, Partition, Read, Value};
use chronik_types::Offset;

use super::history::key_of;
use super::{Checkers, PartitionKey, Rule};
use crate::cluster::remote::UNDELETED_TOPIC;

#[derive(Default)]
pub(super) struct Excess {
    /// Whether the plan lets the clients' topics lose committed records, and whether by unclean elections too.
    is_declared: bool,
    has_unclean_elections: bool,
    /// When each budget was last exceeded, by topic name and index, because a mirror has another id than its source.
    exceeded_ms: BTreeMap<(String, i32), u64>,
    /// The start and end offsets of the gaps that recoveries have found in those partitions.
    gaps: BTreeSet<(String, i32, i64, i64)>,
}

impl Checkers {
    /// Takes over the plan's declaration.
    pub(in crate::cluster) fn declare_losses(&mut self, is_lossy: bool, has_unclean_elections: bool) {
        (self.excess.is_declared, self.excess.has_unclean_elections) = (is_lossy, has_unclean_elections);
    }

    pub(super) fn may_lose_records(&self) -> bool {
        self.excess.is_declared
    }

    /// Whether the plan lets this partition exceed its budget. The internal topics never may.
    pub(super) fn is_declared(&self, key: PartitionKey) -> bool {
        self.excess.is_declared && !self.topic_name(key).starts_with('_')
    }

    /// The names that have a partition's records.
    fn names_of(&self, key: PartitionKey) -> Vec<String> {
        let name = self.topic_name(key);
        [name].into_iter().chain((name == "t0").then_some(UNDELETED_TOPIC)).map(str::to_owned).collect()
    }

    /// Records that too many replicas of a partition are damaged. That has no effect unless the plan has declared it.
    pub(in crate::cluster) fn budget_exceeded(&mut self, key: PartitionKey) {
        if self.is_declared(key) {
            let (names, now_ms) = (self.names_of(key), self.now_ms);
            self.excess.exceeded_ms.extend(names.into_iter().map(|name| ((name, key.partition), now_ms)));
        }
    }

    pub(super) fn elected_uncleanly(&mut self, key: PartitionKey) {
        if self.excess.has_unclean_elections {
            self.budget_exceeded(key);
        }
    }

    /// Adds the excesses of a link's source, or of the cluster from which this one is restored.
    pub(in crate::cluster) fn inherit_losses(&mut self, origin: &Self) {
        self.excess.exceeded_ms.extend(origin.excess.exceeded_ms.clone());
        self.excess.gaps.extend(origin.excess.gaps.iter().cloned());
    }

    fn exceeded_ms(&self, key: PartitionKey) -> Option<u64> {
        let name = self.names.get(&key.topic).filter(|_| self.excess.is_declared)?;
        self.excess.exceeded_ms.get(&(name.clone(), key.partition)).copied()
    }

    /// Whether a partition has always stayed inside its budget.
    pub(in crate::cluster) fn is_guaranteed(&self, key: PartitionKey) -> bool {
        self.exceeded_ms(key).is_none()
    }

    /// Reports a violation of a rule that holds only inside the budget.
    pub(super) fn report_if_guaranteed(&mut self, key: PartitionKey, rule: Rule, text: String) {
        if self.is_guaranteed(key) {
            self.report(rule, text);
        }
    }

    /// Records offsets that a recovered log lacks before its end.
    pub(super) fn gap_recovered(&mut self, key: PartitionKey, gap: Range<Offset>) {
        if !self.is_guaranteed(key) {
            let names = self.names_of(key).into_iter();
            self.excess.gaps.extend(names.map(|it| (it, key.partition, gap.start.get(), gap.end.get())));
            self.tables.lose(key.topic, key.partition, gap.start.get()..gap.end.get());
        }
    }

    /// Whether such a gap covers these offsets. If no replica has them, they stay missing in the logs and in the bucket.
    pub(in crate::cluster) fn is_in_gap(&self, key: PartitionKey, missing: Range<i64>) -> bool {
        let (name, first) = (self.names.get(&key.topic), missing.start.max(self.deleted_before(key)));
        self.excess.gaps.iter().any(|(topic, partition, start, end)| {
            (Some(topic), *partition) == (name, key.partition) && *start <= first && missing.end <= *end
        })
    }

    /// Whether such a gap follows this offset.
    pub(super) fn precedes_gap(&self, key: PartitionKey, offset: i64) -> bool {
        let name = self.names.get(&key.topic);
        self.excess.gaps.iter().any(|(topic, partition, start, _)| {
            (Some(topic), *partition) == (name, key.partition) && offset < *start
        })
    }

    /// Whether a partition of this topic has had a leader that may have lacked records.
    pub(in crate::cluster) fn has_recovered(&self, topic: &str) -> bool {
        self.partitions.iter().any(|((id, _, _), state)| {
            state.recovery_epoch.is_some() && self.names.get(id).is_some_and(|name| name == topic)
        })
    }

    /// The history without what clients have learned about a partition before its budget was last exceeded.
    ///
    /// An earlier write may have been stored or not, but a later acknowledgement of its retry must be true. A producer
    /// may learn of the loss from one rejection.
    pub(super) fn guaranteed_calls(&self) -> Vec<Call> {
        let exceeded_ms = |partition| self.exceeded_ms(key_of(partition));
        let is_early = |call: &Call, partition| exceeded_ms(partition).is_some_and(|ms| call.start_ms <= ms);
        let (mut early, mut transactional) = (BTreeSet::new(), BTreeSet::new());
        // The first offset of each partition that was written afterwards.
        let mut new_from: BTreeMap<Partition, i64> = BTreeMap::new();
        for call in &self.history.calls {
            let Operation::Produce(it) = &call.operation else { continue };
            if is_early(call, it.partition) {
                early.insert((it.partition, it.first));
                transactional.extend(
                    matches!(it.delivery, Delivery::Transactional(_)).then_some((it.partition, it.first)),
                );
            } else if let Some(offset) = it.offset.filter(|_| !early.contains(&(it.partition, it.first))) {
                new_from.entry(it.partition).and_modify(|from| *from = offset.min(*from)).or_insert(offset);
            }
        }
        let is_new = |read: &Read| {
            let first =
                read.runs.first().map_or(read.offsets.start, |run| run.offset.min(read.offsets.start));
            exceeded_ms(read.partition).is_none()
                || new_from.get(&read.partition).is_some_and(|from| *from <= first)
        };
        let mut rejected: BTreeSet<(Partition, u32)> = BTreeSet::new();
        let mut keeps = |call: &mut Call| {
            let original = call.clone();
            match &mut call.operation {
                Operation::Produce(it) if transactional.contains(&(it.partition, it.first)) => false,
                Operation::Produce(it) if is_early(&original, it.partition) => {
                    (it.delivery, it.offset, it.is_out_of_sequence) = (Delivery::Plain, None, false);
                    if call.outcome == Outcome::Success {
                        call.outcome = Outcome::Unknown;
                    }
                    true
                }
                Operation::Produce(it) if it.is_out_of_sequence && exceeded_ms(it.partition).is_some() => {
                    let Value { producer, .. } = it.first;
                    it.is_out_of_sequence = !rejected.insert((it.partition, producer));
                    true
                }
                Operation::Fetch(read) if !is_new(read) => false,
                Operation::Fetch(read) | Operation::Scan(read) => {
                    read.runs.retain(|run| !transactional.contains(&(read.partition, run.first)));
                    !is_early(&original, read.partition)
                }
                Operation::StartOffset(partition, _) | Operation::OutOfRange(partition, _) => {
                    !is_early(&original, *partition)
                }
                _ => true,
            }
        };
        self.history.calls.iter().cloned().filter_map(|mut call| keeps(&mut call).then_some(call)).collect()
    }
}

#[cfg(test)]
mod tests {
    use chronik_history::Produce;
    use chronik_types::TopicId;

    use super::*;
    use crate::cluster::checkers::Value;

    const LOST: PartitionKey = PartitionKey { topic: TopicId(1), partition: 0 };
    const EXCEEDED_MS: u64 = 10;

    /// The violation if two values are acknowledged at one offset, and the budget of one partition is exceeded.
    fn violation(is_declared: bool, partition: i32, start_ms: [u64; 2]) -> Option<Rule> {
        let mut checkers = Checkers { now_ms: EXCEEDED_MS, ..Checkers::default() };
        checkers.declare_losses(is_declared, false);
        checkers.topic_created("t0", LOST.topic);
        checkers.budget_exceeded(LOST);
        for (number, start_ms) in (0..).zip(start_ms) {
            let produce =
                Value { producer: 0, number, topic: LOST.topic }.produce(partition, Delivery::Plain, 0);
            checkers.record(
                start_ms,
                Outcome::Success,
                Operation::Produce(Produce { offset: Some(0), ..produce }),
            );
        }
        checkers.check_history();
        checkers.finding().map(|finding| finding.rule)
    }

    #[test]
    fn only_earlier_writes_to_a_declared_partition_lose_the_guarantee() {
        let (before, after) = (EXCEEDED_MS, EXCEEDED_MS + 1);
        assert_eq!(violation(true, 0, [before, after]), None);
        assert_eq!(violation(true, 0, [after, after]), Some(Rule::OneValue));
        assert_eq!(violation(true, 1, [before, after]), Some(Rule::OneValue));
        assert_eq!(violation(false, 0, [before, after]), Some(Rule::OneValue));
    }
}

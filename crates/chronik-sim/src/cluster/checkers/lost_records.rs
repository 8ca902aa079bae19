//! The evidence that a partition may have lost committed records, in a history whose topics allow that.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use chronik_log::LogManager;
use chronik_types::{NodeId, Offset};

use super::{Checkers, PartitionKey, Rule};
use crate::cluster::clients::OUTPUT_TOPIC;
use crate::cluster::double_faults::DoubleFault;
use crate::cluster::remote::UNDELETED_TOPIC;

/// The end offset and the hole of each log.
type Ends = BTreeMap<PartitionKey, (Offset, Option<Offset>)>;

#[derive(Default)]
pub(super) struct LostRecords {
    /// The time of the first evidence, by topic name and index, because a mirror has another topic id than its source.
    partitions: BTreeMap<(String, i32), u64>,
    /// The start and end offsets of the gaps that recoveries have found in those partitions.
    gaps: BTreeSet<(String, i32, i64, i64)>,
    /// The logs with which each node's last process exited.
    ends: BTreeMap<NodeId, Ends>,
}

fn ends_of(logs: &LogManager) -> Ends {
    let ends = logs.logs().into_iter().map(|log| {
        let key = PartitionKey { topic: log.topic_id(), partition: log.topic_partition().partition.get() };
        (key, (log.log_end_offset(), log.hole()))
    });
    ends.collect()
}

impl Checkers {
    /// Records evidence of a loss. The internal topics allow none.
    pub(in crate::cluster) fn records_lost(&mut self, key: PartitionKey) {
        if let Some(name) =
            self.names.get(&key.topic).filter(|name| self.is_lossy() && !name.starts_with('_'))
        {
            self.lost.partitions.entry((name.clone(), key.partition)).or_insert(self.now_ms);
            if name == "t0" {
                self.lost
                    .partitions
                    .entry((UNDELETED_TOPIC.to_owned(), key.partition))
                    .or_insert(self.now_ms);
            }
        }
    }

    /// Adds the evidence of a link's source, or of the cluster from which this one is restored.
    pub(in crate::cluster) fn inherit_losses(&mut self, origin: &Self) {
        self.lost.partitions.extend(origin.lost.partitions.clone());
        self.lost.gaps.extend(origin.lost.gaps.iter().cloned());
    }

    /// Records offsets that a recovered log lacks before its end.
    pub(super) fn gap_recovered(&mut self, key: PartitionKey, gap: Range<Offset>) {
        if let Some(name) = self.names.get(&key.topic).filter(|_| self.has_lost_records(key)) {
            let names = [name.as_str()].into_iter().chain((name == "t0").then_some(UNDELETED_TOPIC));
            self.lost
                .gaps
                .extend(names.map(|it| (it.to_owned(), key.partition, gap.start.get(), gap.end.get())));
        }
    }

    /// Attributes missing offsets to a recovered gap that covers them. If no replica has them, they stay missing in the
    /// logs and in the bucket.
    pub(in crate::cluster) fn attribute_to_gap(&mut self, key: PartitionKey, missing: Range<i64>) -> bool {
        let (name, first) = (self.names.get(&key.topic), missing.start.max(self.deleted_before(key)));
        let is_covered = self.lost.gaps.iter().any(|(topic, partition, start, end)| {
            (Some(topic), *partition) == (name, key.partition) && *start <= first && missing.end <= *end
        });
        is_covered && self.attribute_to_loss(key)
    }

    /// Records the logs of a process that exits.
    pub(in crate::cluster) fn logs_closed(&mut self, node: NodeId, logs: &LogManager) {
        self.lost.ends.insert(node, ends_of(logs));
        self.record_missed_removals(node, logs);
    }

    /// Records the logs that differ after recovery.
    pub(super) fn compare_recovered(&mut self, node: NodeId, logs: &LogManager) {
        let (before, after) = (self.lost.ends.remove(&node).unwrap_or_default(), ends_of(logs));
        for key in before.keys().chain(after.keys()).filter(|key| before.get(key) != after.get(key)) {
            self.records_lost(*key);
        }
    }

    pub(super) fn has_lost_records(&self, key: PartitionKey) -> bool {
        self.lost_since_ms(key).is_some()
    }

    pub(super) fn lost_since_ms(&self, key: PartitionKey) -> Option<u64> {
        let name = self.names.get(&key.topic).filter(|_| self.is_lossy())?;
        self.lost.partitions.get(&(name.clone(), key.partition)).copied()
    }

    /// Whether a partition of this topic has had a leader that may have lacked records.
    pub(in crate::cluster) fn has_recovered(&self, topic: &str) -> bool {
        self.partitions.iter().any(|((id, _, _), state)| {
            state.recovery_epoch.is_some() && self.names.get(id).is_some_and(|name| name == topic)
        })
    }

    /// Whether any partition that transactions write to has lost records.
    pub(in crate::cluster) fn has_lost_output(&self) -> bool {
        self.output_lost_since_ms().is_some()
    }

    pub(super) fn output_lost_since_ms(&self) -> Option<u64> {
        self.lost
            .partitions
            .iter()
            .filter(|((name, _), _)| name == OUTPUT_TOPIC)
            .map(|(_, at_ms)| *at_ms)
            .min()
    }

    /// Attributes an anomaly to the loss of a partition's records, if there is evidence of one.
    pub(in crate::cluster) fn attribute_to_loss(&mut self, key: PartitionKey) -> bool {
        let is_lost = self.has_lost_records(key);
        if is_lost {
            self.double_faults.recognize(DoubleFault::LostRecords);
        }
        is_lost
    }

    /// Reports a violation that the loss of this partition's records would explain.
    pub(in crate::cluster) fn report_unless_lost(&mut self, key: PartitionKey, rule: Rule, text: String) {
        if !self.attribute_to_loss(key) {
            self.report(rule, text);
        }
    }
}

#[cfg(test)]
mod tests {
    use chronik_history::{Delivery, Operation, Outcome, Produce};
    use chronik_types::TopicId;

    use super::*;
    use crate::cluster::checkers::Value;

    const LOST: PartitionKey = PartitionKey { topic: TopicId(1), partition: 0 };

    fn violation_after_loss(act: impl Fn(&mut Checkers)) -> Option<Rule> {
        let mut checkers = Checkers::default();
        checkers.remote.is_lossy = true;
        checkers.topic_created("t0", LOST.topic);
        checkers.records_lost(LOST);
        act(&mut checkers);
        checkers.check_history();
        checkers.finding().map(|finding| finding.rule)
    }

    #[test]
    fn loss_explains_a_replaced_record_only_in_its_partition() {
        let replace = |key| {
            violation_after_loss(|it| {
                (0..2).for_each(|number| it.read(key, 0, Value { producer: 0, number, topic: LOST.topic }));
            })
        };
        assert_eq!([LOST, PartitionKey { partition: 1, ..LOST }].map(replace), [None, Some(Rule::OneValue)]);
    }

    #[test]
    fn loss_explains_no_violation_of_the_history_that_precedes_it() {
        let replace_at = |now_ms| {
            violation_after_loss(|it| {
                it.now_ms = 10;
                it.records_lost(PartitionKey { partition: 1, ..LOST });
                it.now_ms = now_ms;
                for number in 0..2 {
                    let produce =
                        Value { producer: 0, number, topic: LOST.topic }.produce(1, Delivery::Plain, 0);
                    it.record(
                        0,
                        Outcome::Success,
                        Operation::Produce(Produce { offset: Some(0), ..produce }),
                    );
                }
            })
        };
        assert_eq!([9, 10].map(replace_at), [Some(Rule::OneValue), None]);
    }

    #[test]
    fn loss_explains_neither_a_shared_producer_id_nor_a_record_in_the_wrong_topic() {
        assert_eq!(violation_after_loss(|it| (0..2).for_each(|_| it.producer_id(7, 0))), Some(Rule::Order));
        let foreign = Value { producer: 0, number: 0, topic: TopicId(2) };
        assert_eq!(violation_after_loss(|it| it.read(LOST, 0, foreign)), Some(Rule::OneValue));
    }
}

//! REPL-6: no record is lost silently, also beyond the fault budget.
//!
//! An acknowledged record is served, or `status` lists it as set aside, unless a fault has destroyed its last copy. If
//! that leaves a gap in the log, `status` reports the gap. It also reports a transaction that has changed its outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use chronik_history::{Call, Delivery, Operation, Outcome, Produce, Read};
use chronik_log::{LogManager, SetAsideFile, read_set_aside_batches};
use chronik_protocol::records::BatchIter;
use chronik_types::{LeaderEpoch, PartitionIndex};

use super::history::key_of;
use super::replicas::values_in;
use super::{Checkers, PartitionKey};
use crate::cluster::corruption::{contents, segments};
use crate::cluster::disks::LOG_DIRS;
use crate::cluster::node::Node;
use crate::cluster::remote::Mistake;

type Value = chronik_history::Value;

/// What a batch holds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Item {
    Record(Value),
    /// A transaction's marker, by its offset and leader epoch.
    Marker(i64, i32),
}

/// The contents of some partitions.
#[derive(Default)]
pub(in crate::cluster) struct Items(BTreeSet<(PartitionKey, Item)>);

impl Items {
    /// Adds the batches of a file, up to the first corrupt one.
    fn add(&mut self, key: PartitionKey, bytes: &[u8]) {
        let batches = BatchIter::new(bytes).map_while(Result::ok);
        for batch in batches.take_while(|it| it.header.check_crc(it.bytes).is_ok()) {
            let marker =
                Item::Marker(batch.header.base_offset.get(), batch.header.partition_leader_epoch.get());
            self.0.extend(batch.header.attributes.is_control().then_some((key, marker)));
            self.0.extend(values_in(batch.bytes).into_iter().map(|(_, it)| (key, Item::Record(it.into()))));
        }
    }
}

#[derive(Default)]
pub(super) struct Survivors {
    /// The items whose last copy a fault has destroyed.
    destroyed: Items,
    /// The partitions for which `status` has reported lost offsets.
    reported: BTreeSet<PartitionKey>,
    /// The leader epochs that unclean elections have begun.
    pub(super) unclean_epochs: BTreeMap<PartitionKey, BTreeSet<LeaderEpoch>>,
}

impl Checkers {
    /// What any disk has of the partitions that may lose records.
    pub(in crate::cluster) fn stored_records(&self, nodes: &[Node]) -> Items {
        let mut items = Items::default();
        for (key, _) in self.partition_states().filter(|(key, _)| self.is_declared(*key)) {
            for node in nodes {
                self.add_stored(&mut items, node, key, true);
            }
        }
        items
    }

    fn add_stored(&self, items: &mut Items, node: &Node, key: PartitionKey, with_log: bool) {
        let name = format!("{}-{}", self.topic_name(key), key.partition);
        for path in segments(&node.disk, &name).into_iter().filter(|_| with_log) {
            items.add(key, &contents(&node.disk, &path));
        }
        for dir in LOG_DIRS.map(Path::new) {
            let batches = read_set_aside_batches(&node.disk, dir, key.topic, PartitionIndex(key.partition));
            items.add(key, &batches.unwrap_or_default());
        }
    }

    /// Compares the disks with what they had before a fault.
    pub(in crate::cluster) fn records_destroyed(&mut self, before: Items, nodes: &[Node]) {
        let mut after = Items::default();
        for (key, _) in self.partition_states().filter(|(key, _)| self.is_declared(*key)) {
            // Without its topic id, nothing proves whose records a log has.
            let name = format!("{}-{}", self.topic_name(key), key.partition);
            for node in nodes {
                let has_id = |dir| {
                    let text = contents(&node.disk, &Path::new(dir).join(&name).join("partition.metadata"));
                    String::from_utf8_lossy(&text).contains(&key.topic.to_string())
                };
                self.add_stored(&mut after, node, key, LOG_DIRS.into_iter().any(has_id));
            }
        }
        self.survivors.destroyed.0.extend(before.0.difference(&after.0));
    }

    pub(super) fn observe_reports(&mut self, logs: &LogManager) {
        let reported = logs.logs_with_losses().into_iter().filter(|log| 0 < log.lost_offset_count());
        self.survivors.reported.extend(reported.map(|log| PartitionKey::of(&log)));
    }

    /// Describes a partition for which `status` has reported lost offsets.
    pub(in crate::cluster) fn find_reported_loss(&self) -> Option<String> {
        let key = self.survivors.reported.first()?;
        Some(format!("{}-{}: a loss is reported inside the budget", self.topic_name(*key), key.partition))
    }

    /// Describes a loss that `status` does not report, or a record that is set aside needlessly.
    pub(in crate::cluster) fn find_silent_loss(&self, nodes: &[Node]) -> Option<String> {
        let scans = self.history.calls.iter().filter_map(|call| match &call.operation {
            Operation::Scan(read) => Some((key_of(read.partition), read)),
            _ => None,
        });
        let scans: BTreeMap<_, _> = scans.filter(|(key, _)| self.partition_state(*key).is_some()).collect();
        scans.into_iter().find_map(|(key, scan)| {
            let text = self.find_in_partition(nodes, key, scan)?;
            Some(format!("{}-{}: {text}", self.topic_name(key), key.partition))
        })
    }

    fn find_in_partition(&self, nodes: &[Node], key: PartitionKey, scan: &Read) -> Option<String> {
        let at_offset: BTreeMap<_, _> = scan.runs.iter().map(|run| (run.offset, run.first)).collect();
        let served: BTreeSet<_> = at_offset.values().copied().collect();
        let set_aside = set_aside_records(nodes, key);
        let writes = self.writes_to(key);
        // A retry may have stored a record again, even at the same offset.
        let is_needless = |(offset, value): &&(i64, Value)| {
            let mut attempts =
                writes.iter().filter(|(call, it)| it.first == *value && call.outcome != Outcome::Refusal);
            at_offset.get(offset) == Some(value) && attempts.nth(1).is_none()
        };
        // The operator may have put lost objects back, and a second unclean election returns what the first has lost.
        let mistake = self.remote.plan.as_ref().and_then(|plan| plan.operator.mistake);
        let is_loss_final = mistake.is_none_or(Mistake::is_of_one_node)
            && self.survivors.unclean_epochs.get(&key).is_none_or(|epochs| epochs.len() < 2);
        if let Some((offset, value)) = set_aside.iter().find(is_needless).filter(|_| is_loss_final) {
            return Some(format!("{value} is set aside, although it is served at offset {offset}"));
        }
        let is_reported = listed_files(nodes, key).next().is_some() || self.survivors.reported.contains(&key);
        let mut kept = Items(set_aside.iter().map(|(_, value)| (key, Item::Record(*value))).collect());
        // A node that has left the cluster has taken its records along.
        for node in nodes.iter().filter(|node| node.membership.is_gone()) {
            self.add_stored(&mut kept, node, key, true);
        }
        let destroyed = &self.survivors.destroyed.0;
        let has_lost_marker =
            destroyed.iter().any(|it| matches!(it, (other, Item::Marker(..)) if *other == key));
        let commits = self.commit_outcomes();
        writes.iter().filter(|(call, _)| call.outcome == Outcome::Success).find_map(|&(call, write)| {
            let (value, item) = (write.first, (key, Item::Record(write.first)));
            if let Delivery::Transactional(number) = write.delivery {
                let is_changed = match commits.get(&number) {
                    Some(Outcome::Success) => !served.contains(&value) && !destroyed.contains(&item),
                    Some(Outcome::Unknown) => false,
                    Some(Outcome::Refusal) | None => served.contains(&value),
                };
                let is_silent = is_changed && !is_reported && !has_lost_marker && !kept.0.contains(&item);
                return (is_silent && !self.is_removed(&writes, call, write))
                    .then(|| format!("the transaction of {value} has silently changed its outcome"));
            }
            let offset = write.offset?;
            if served.contains(&value) || kept.0.contains(&item) || self.is_removed(&writes, call, write) {
                None
            } else if !destroyed.contains(&item) {
                Some(format!("{value} at offset {offset} has survived, but is neither served nor set aside"))
            } else {
                // The record that has taken its offset may have been deleted since.
                let is_taken = at_offset.contains_key(&offset)
                    || writes.iter().any(|(later, it)| {
                        it.offset == write.offset && it.first != value && call.end_ms < later.end_ms
                    });
                let is_gap = offset < scan.offsets.end && !is_taken && !self.is_compacted;
                (is_gap && !is_reported)
                    .then(|| format!("{value} is lost, and the gap at {offset} is not reported"))
            }
        })
    }

    fn writes_to(&self, key: PartitionKey) -> Vec<(&Call, &Produce)> {
        let writes = self.history.calls.iter().filter_map(|call| match &call.operation {
            Operation::Produce(write) if key_of(write.partition) == key => Some((call, write)),
            _ => None,
        });
        writes.collect()
    }

    /// The most certain outcome of each transaction whose commit was requested.
    fn commit_outcomes(&self) -> BTreeMap<u64, Outcome> {
        let mut outcomes = BTreeMap::new();
        for call in self.history.calls.iter().filter(|call| call.outcome != Outcome::Refusal) {
            if let Operation::CommitTransaction { transaction, .. } = call.operation {
                let outcome = outcomes.entry(transaction).or_insert(call.outcome);
                *outcome = if call.outcome == Outcome::Success { call.outcome } else { *outcome };
            }
        }
        outcomes
    }

    /// Whether retention, compaction or a deletion may have removed a record. A deletion that was requested after another
    /// record had taken its offset has not.
    fn is_removed(&self, writes: &[(&Call, &Produce)], call: &Call, write: &Produce) -> bool {
        let (key, offset) = (key_of(write.partition), write.offset.unwrap_or(i64::MIN));
        let others = || writes.iter().filter(|(_, other)| other.first != write.first);
        // A retry is acknowledged with the offset at which an earlier attempt has stored the record.
        let attempts = writes.iter().filter(|(_, other)| other.first == write.first);
        let sent_ms = attempts.fold(call.start_ms, |ms, (attempt, _)| ms.min(attempt.start_ms));
        let is_superseded = self.is_compacted
            && write.key.is_some()
            && others().any(|(later, other)| {
                other.key == write.key && (sent_ms <= later.end_ms || later.outcome == Outcome::Unknown)
            });
        let replaced = others().filter(|(later, it)| it.offset == write.offset && call.end_ms < later.end_ms);
        let replaced_ms = replaced.map(|(later, _)| later.end_ms).min().unwrap_or(u64::MAX);
        let is_deleted = self.history.calls.iter().any(|deletion| {
            matches!(&deletion.operation, Operation::DeleteRecords { name, index, before }
                if name == self.topic_name(key) && *index == key.partition && offset < *before)
                && deletion.start_ms <= replaced_ms
        });
        is_superseded || is_deleted || offset < self.remote.expired_before(key)
    }
}

/// The set-aside files that `status` lists.
fn listed_files(nodes: &[Node], key: PartitionKey) -> impl Iterator<Item = (&LogManager, SetAsideFile)> {
    let managers = nodes.iter().flat_map(|node| &node.process).map(|process| &*process.logs);
    let files = managers.flat_map(|logs| logs.set_aside_files().into_iter().map(move |file| (logs, file)));
    files.filter(move |(_, it)| {
        (it.topic_id, it.partition.get()) == (key.topic, key.partition) && !it.is_pending
    })
}

/// The records in those files, with their offsets.
fn set_aside_records(nodes: &[Node], key: PartitionKey) -> Vec<(i64, Value)> {
    let mut records = Vec::new();
    for (logs, file) in listed_files(nodes, key) {
        let mut position = Some(0);
        while let Some(chunk) = position.and_then(|position| logs.read_set_aside(&file, position).ok()) {
            let batches = BatchIter::new(&chunk.batches).map_while(Result::ok);
            records.extend(batches.flat_map(|it| values_in(it.bytes)).map(|(at, it)| (at, it.into())));
            position = chunk.next_position;
        }
    }
    records
}

#[cfg(test)]
mod tests {
    use chronik_history::Run;
    use chronik_types::TopicId;

    use super::*;

    const KEY: PartitionKey = PartitionKey { topic: TopicId(1), partition: 0 };
    const VALUE: Value = Value { producer: 0, number: 0 };

    /// The finding if a record was acknowledged at offset 0, and a scan up to offset 1 finds these values.
    fn find(delivery: Delivery, served: &[Value], prepare: impl Fn(&mut Checkers)) -> Option<String> {
        let mut checkers = Checkers::default();
        let write = super::super::Value { producer: 0, number: 0, topic: KEY.topic }.produce(0, delivery, 0);
        checkers.record(0, Outcome::Success, Operation::Produce(Produce { offset: Some(0), ..write }));
        prepare(&mut checkers);
        let runs = served.iter().map(|&first| Run { offset: 0, first, count: 1 }).collect();
        let scan = Read { partition: KEY.into(), is_read_committed: true, offsets: 0..1, runs };
        checkers.find_in_partition(&[], KEY, &scan)
    }

    fn destroy(checkers: &mut Checkers) {
        checkers.survivors.destroyed.0.insert((KEY, Item::Record(VALUE)));
    }

    fn report(checkers: &mut Checkers) {
        checkers.survivors.reported.insert(KEY);
    }

    #[test]
    fn only_a_destroyed_record_may_be_missing_and_its_gap_must_be_reported() {
        let other = [Value { number: 1, ..VALUE }];
        assert!(find(Delivery::Idempotent, &other, report).unwrap().contains("has survived"));
        assert_eq!(find(Delivery::Idempotent, &other, destroy), None);
        assert!(find(Delivery::Idempotent, &[], destroy).unwrap().contains("is not reported"));
        let both = |checkers: &mut Checkers| {
            destroy(checkers);
            report(checkers);
        };
        assert_eq!(find(Delivery::Idempotent, &[], both), None);
    }

    #[test]
    fn transaction_may_change_its_outcome_only_with_a_report() {
        let delivery = Delivery::Transactional(1);
        let commit = |checkers: &mut Checkers| {
            let operation =
                Operation::CommitTransaction { id: String::new(), producer: (0, 0), transaction: 1 };
            checkers.record(0, Outcome::Success, operation);
        };
        assert!(find(delivery, &[], commit).is_some() && find(delivery, &[VALUE], |_| {}).is_some());
        assert_eq!([find(delivery, &[VALUE], commit), find(delivery, &[VALUE], report)], [None, None]);
    }
}

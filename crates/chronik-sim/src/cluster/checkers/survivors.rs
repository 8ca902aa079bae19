//! REPL-6: an acknowledged record that has survived a power loss on any disk is served or set aside.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use chronik_log::{LogManager, read_set_aside_batches};
use chronik_protocol::records::BatchIter;
use chronik_types::{NodeId, PartitionIndex};

use super::replicas::values_in;
use super::{Checkers, PartitionKey, Rule, Value};
use crate::cluster::corruption::{contents, segments};
use crate::cluster::double_faults::DoubleFault;
use crate::cluster::effects::position;
use crate::cluster::node::{DATA_DIR, Node};

/// The acknowledged records that each node has recovered, by offset, and whether that replica was already removed.
pub(super) type Survivors = BTreeMap<PartitionKey, BTreeMap<(i64, Value, NodeId), bool>>;

fn all_values(batches: &[u8]) -> Vec<(i64, Value)> {
    BatchIter::new(batches).map_while(Result::ok).flat_map(|batch| values_in(batch.bytes)).collect()
}

/// The records in the directories that a node has renamed as stray.
fn stray_values(node: &Node) -> BTreeSet<Value> {
    let is_stray = |path: &&PathBuf| path.parent().is_some_and(|it| it.to_string_lossy().ends_with("-stray"));
    let files = segments(&node.disk);
    let values = files.iter().filter(is_stray).flat_map(|path| all_values(&contents(&node.disk, path)));
    values.map(|(_, value)| value).collect()
}

impl Checkers {
    /// Records the logs of a process that exits although the removal of their replicas is already committed.
    pub(super) fn record_missed_removals(&mut self, node: NodeId, logs: &LogManager) {
        self.missed_removals.retain(|(_, other)| *other != node);
        for log in logs.logs() {
            let (topic, index) = (log.topic_id(), log.topic_partition().partition);
            let state =
                self.partitions.range((topic, index, i32::MIN)..=(topic, index, i32::MAX)).next_back();
            if state.is_some_and(|(_, state)| !state.replicas.contains(&node)) {
                self.missed_removals.insert((PartitionKey { topic, partition: index.get() }, node));
            }
        }
    }

    /// Records the logs of a node that has started with only synced data.
    pub(in crate::cluster) fn record_survivors(&mut self, node: &Node) {
        let files = segments(&node.disk);
        for log in node.process.iter().flat_map(|process| process.logs.logs()) {
            let key =
                PartitionKey { topic: log.topic_id(), partition: log.topic_partition().partition.get() };
            let Some(acknowledged) = self.acknowledged.get(&key) else { continue };
            let own = files.iter().filter(|path| path.starts_with(log.path()));
            let values = own.flat_map(|path| all_values(&contents(&node.disk, path)));
            let survivors = values.filter(|(offset, value)| acknowledged.get(offset) == Some(value));
            let is_removed = self.missed_removals.contains(&(key, node.id));
            self.survivors
                .entry(key)
                .or_default()
                .extend(survivors.map(|(offset, value)| ((offset, value, node.id), is_removed)));
        }
    }

    /// Checks them against the final records of a partition.
    pub(super) fn final_survivors(
        &mut self,
        nodes: &[Node],
        key: PartitionKey,
        served: &BTreeMap<i64, Value>,
    ) {
        let Some(survivors) = self.survivors.get(&key) else { return };
        let read = |node: &Node| {
            let batches = read_set_aside_batches(
                &node.disk,
                Path::new(DATA_DIR),
                key.topic,
                PartitionIndex(key.partition),
            );
            all_values(&batches.unwrap_or_default())
        };
        // A retry may have stored a record again at another offset.
        let kept: BTreeSet<_> =
            nodes.iter().flat_map(read).map(|(_, value)| value).chain(served.values().copied()).collect();
        let strays: Vec<_> = nodes.iter().map(stray_values).collect();
        let missing = survivors.iter().filter(|((offset, value, node), _)| {
            self.deleted_before(key) <= *offset
                && !kept.contains(value)
                && !nodes[position(*node)].membership.is_gone()
        });
        let (removed, lost): (Vec<_>, Vec<_>) = missing.partition(|((_, value, node), is_removed)| {
            **is_removed || strays[position(*node)].contains(value)
        });
        if !removed.is_empty() {
            self.double_faults.recognize(DoubleFault::UndoneRemoval);
        }
        if let Some(((offset, value, node), _)) = lost.first() {
            let text = format!(
                "{key} offset {offset}: {value:?} survived on node {node}, but is neither served nor set aside"
            );
            self.report(Rule::Survivors, text);
        }
    }
}

//! REPL-2 and LOG-3: periodic checks of broker state that clients cannot observe.

use std::sync::Arc;

use chronik_broker::Clock as _;
use chronik_metadata::{MetadataLog as _, PartitionKey};
use chronik_types::{NodeId, TopicPartition};

use super::super::double_faults::DoubleFault;
use super::super::effects::{Task, position};
use super::super::node::Node;
use super::{Checkers, Rule};

pub(super) struct MirrorCopy {
    /// The highest end offset.
    longest: i64,
    /// The leader at that time.
    leader: NodeId,
    /// The leader before that one.
    former: NodeId,
}

impl Checkers {
    /// Checks every running process.
    pub(in crate::cluster) fn check_nodes(&mut self, nodes: &[Node]) {
        let applied =
            nodes.iter().filter_map(|node| Some(node.process.as_ref()?.handle.image().applied_index()));
        let Some(newest) = applied.max() else { return };
        for node in nodes {
            let Some(process) = &node.process else { continue };
            let has_failed = node.failed_syncs_before < node.disk.failed_sync_count();
            // A failed background write of the metadata log ends the process once the Raft task has seen it.
            let is_unseen = process.writer.is_some()
                && process.due_ms[Task::Raft.number()] <= node.clock.now().monotonic.0;
            if has_failed && !is_unseen && process.logs.dirs().offline().is_empty() {
                let text = format!("node {}: a sync failed, but its log directory is still online", node.id);
                self.report(Rule::FailedSync, text);
            }
            self.observe_untiering(&process.logs);
            // A process that has just started has an old image, and does not act as leader on it.
            let image = process.handle.image();
            if !process.startup.is_serving() || image.applied_index() < newest {
                continue;
            }
            for topic in image.topics() {
                for (index, state) in topic.partitions().filter(|(_, state)| state.leader == Some(node.id)) {
                    let name = TopicPartition { topic: Arc::clone(&topic.name), partition: index };
                    let log = process.logs.get(&name).filter(|log| log.topic_id() == topic.id);
                    let Some(log) = log else { continue };
                    let high_watermark = log.high_watermark().get();
                    self.check_new_replicas(nodes, (topic, index), state, high_watermark);
                    // A new leader adopts the uploaded records that it lacks (TIER-2).
                    let head = image.remote_head(PartitionKey { topic_id: topic.id, index });
                    if head.is_some_and(|head| high_watermark <= head.end_offset()) {
                        continue;
                    }
                    // A mirror that restarts at its source's start offset has no committed record yet (ADR 61).
                    let is_mirror = image.read_only_mirror(topic).is_some();
                    if is_mirror && high_watermark == log.log_start_offset().get() {
                        self.empty_mirrors.insert((topic.id, index), (node.id, high_watermark));
                        continue;
                    }
                    let missing = state.isr.iter().find_map(|member| {
                        let other = nodes.get(position(*member))?;
                        let process = other.process.as_ref()?;
                        // A node that may have lost data reports this when it registers, and is then removed from the
                        // ISR.
                        if other.has_lost && process.broker.cluster.registration(&image) != Some(false) {
                            return None;
                        }
                        if other.is_rebooted_without_segment(&name, state) {
                            return None;
                        }
                        // A node that has applied the topic's deletion no longer has the log. Its image may still show
                        // the topic, because a restarted process learns only later how far the metadata log is
                        // committed.
                        if self.has_deleted(*member, topic.id) {
                            return None;
                        }
                        // The same applies to a replica that a later state dropped. Every process that applied that
                        // state may have exited since.
                        let later =
                            (topic.id, index, state.partition_epoch.get())..=(topic.id, index, i32::MAX);
                        if self.partitions.range(later).any(|(_, later)| !later.replicas.contains(member)) {
                            return None;
                        }
                        // The end offset is unknown if the process had no disk space to recover the log.
                        if process.logs.failed().iter().any(|(failed, _)| *failed == name) {
                            return None;
                        }
                        let log = process.logs.get(&name).filter(|log| log.topic_id() == topic.id);
                        let end = log.as_ref().map_or(0, |log| log.log_end_offset().get());
                        if self.is_compacted && is_mirror {
                            let MirrorCopy { longest, leader, former } = self
                                .mirror_copies
                                .entry((topic.id, index, *member))
                                .or_insert(MirrorCopy { longest: end, leader: node.id, former: node.id });
                            if *longest <= end {
                                *former = if *leader == node.id { *former } else { *leader };
                                (*longest, *leader) = (end, node.id);
                            } else if log.is_some_and(|log| log.log_start_offset().get() == end) {
                                // It has discarded the whole copy that it had from the former leader.
                                *leader = if *leader == node.id { *former } else { *leader };
                            }
                            if end < high_watermark && high_watermark <= *longest && *leader != node.id {
                                // It had these records, and an earlier leader has begun to copy them again.
                                self.double_faults.recognize(DoubleFault::EarlierCopyLeads);
                                return None;
                            }
                        }
                        (end < high_watermark).then_some((*member, end))
                    });
                    // An earlier leader has skipped past all of these records, because the source had deleted them.
                    let is_skipped =
                        |(leader, start): &(NodeId, i64)| *leader != node.id && high_watermark < *start;
                    if missing.is_some()
                        && is_mirror
                        && self.empty_mirrors.get(&(topic.id, index)).is_some_and(is_skipped)
                    {
                        self.double_faults.recognize(DoubleFault::EarlierCopyLeads);
                    } else if let Some((member, end)) = missing {
                        let text = format!(
                            "{name}: the high watermark on node {} is {high_watermark}, but the log of ISR \
                             member {member} ends at {end}",
                            node.id
                        );
                        self.report_unless_lost(
                            PartitionKey { topic_id: topic.id, index }.into(),
                            Rule::InSync,
                            text,
                        );
                    }
                }
            }
        }
    }
}

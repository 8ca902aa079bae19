//! REPL-2 and LOG-3: periodic checks of broker state that clients cannot observe.

use std::sync::Arc;

use chronik_broker::Clock as _;
use chronik_log::Log;
use chronik_metadata::{MetadataLog as _, PartitionKey};
use chronik_types::{Offset, TopicId, TopicPartition};

use super::super::effects::{Task, position};
use super::super::node::Node;
use super::{Checkers, Rule};

impl Checkers {
    /// An offset of a log, after the resets of its mirror that it must make before it leads or follows (ADR 105).
    fn after_resets(&self, key: PartitionKey, log: Option<&Log>, offset_of: fn(&Log) -> Offset) -> i64 {
        let (offset, end) =
            log.map_or((Offset::ZERO, Offset::ZERO), |log| (offset_of(log), log.log_end_offset()));
        let resets = self.mirror_resets.get(&key.into());
        match resets.and_then(|it| it.missed_by(log.and_then(Log::latest_epoch), end)) {
            Some(reset) if reset.empties => reset.offset,
            Some(reset) => reset.offset.min(offset.get()),
            None => offset.get(),
        }
    }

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
            self.observe_reports(&process.logs);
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
                    let key = PartitionKey { topic_id: topic.id, index };
                    let high_watermark = self.after_resets(key, Some(&log), Log::high_watermark);
                    self.check_new_replicas(nodes, (topic, index), state, high_watermark);
                    // A new leader adopts the uploaded records that it lacks (TIER-2).
                    let head = image.remote_head(key);
                    if head.is_some_and(|head| high_watermark <= head.end_offset())
                        || high_watermark <= log.log_start_offset().get()
                    {
                        continue;
                    }
                    let missing = state.isr.iter().find_map(|member| {
                        let other = nodes.get(position(*member))?;
                        let process = other.process.as_ref()?;
                        // A node that may have lost data reports this when it registers. It then leaves the ISR, or
                        // leads only after a comparison of the logs (ADR 94).
                        if other.is_damaged(key.into())
                            && (process.broker.cluster.registration(&image) != Some(false)
                                || state.rebooted.contains(member))
                        {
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
                        // The topic claims a log that has lost its id.
                        let is_own = |log: &Arc<Log>| [topic.id, TopicId::ZERO].contains(&log.topic_id());
                        let log = process.logs.get(&name).filter(is_own);
                        let end = self.after_resets(key, log.as_deref(), Log::log_end_offset);
                        (end < high_watermark).then_some((*member, end))
                    });
                    if let Some((member, end)) = missing {
                        let text = format!(
                            "{name}: the high watermark on node {} is {high_watermark}, but the log of ISR \
                             member {member} ends at {end}",
                            node.id
                        );
                        self.report(Rule::InSync, text);
                    }
                }
            }
        }
    }
}

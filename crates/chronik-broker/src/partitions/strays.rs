//! Cleans up the logs that a start has found, and that the metadata does not assign to this broker.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_log::Log;
use chronik_types::{Now, PartitionIndex, TopicId, TopicPartition};

use super::{Partitions, topic_of_log};

impl Partitions {
    /// Handles the logs that the image does not assign to this broker. Called once at startup, before the first
    /// request.
    ///
    /// | the log belongs to | action |
    /// |---|---|
    /// | a topic whose deletion preceded the broker's start; an operator may have put it back (MOVE-5) | renamed as stray |
    /// | a partition that was reassigned away while this broker caught up with the metadata | set aside, and deleted |
    /// | any other partition of other nodes, as in or after a forced recovery, whose metadata may be wrong | renamed as stray |
    /// | an earlier topic with an existing name, or a partition that its topic does not have | renamed as stray |
    /// | no known topic: this node may have lost its metadata, or an operator copied it there | left unchanged |
    pub fn clean_up_stray_logs(&self) {
        // These come first, so that a log whose recovery ends meanwhile is in at least one of the lists.
        let failed: BTreeSet<TopicPartition> = self.logs.failed().into_iter().map(|(name, _)| name).collect();
        let deleted = {
            let mut removals = self.removals.lock();
            removals.is_image_current = true;
            removals.unrecovered.clone_from(&failed);
            removals.missed_deletions.clone()
        };
        let now = self.cluster.clock.now();
        for topic_id in deleted {
            self.logs.discard_set_aside_of(topic_id);
        }
        self.clean_up_unrecovered_logs(now, &failed);
        for log in self.logs.logs() {
            self.clean_up_log(now, &log);
        }
    }

    /// Does the same for the logs whose recovery has ended since, because it had to wait for disk space.
    pub(crate) fn clean_up_recovered_logs(&self, now: Now) {
        let waiting = self.removals.lock().unrecovered.clone();
        for name in waiting.iter().filter(|name| !self.logs.is_failed(name)) {
            self.removals.lock().unrecovered.remove(name);
            if let Some(log) = self.logs.get(name) {
                self.clean_up_log(now, &log);
            }
        }
    }

    fn clean_up_log(&self, now: Now, log: &Arc<Log>) {
        let name = log.topic_partition();
        // Another thread may have set this log aside to open a new topic's partition with the same name.
        let _changing = self.lock_changing();
        if !self.logs.get(name).is_some_and(|found| Arc::ptr_eq(&found, log)) {
            return;
        }
        let image = self.cluster.metadata.image();
        if self.awaits_deletion(log.topic_id()) {
            return;
        }
        let owner = topic_of_log(&image, name, log.topic_id());
        let state = owner.and_then(|topic| topic.partition(name.partition));
        if state.is_some_and(|state| state.replicas.contains(&self.cluster.node_id())) {
            return;
        }
        if let Some((topic, state)) = owner.zip(state)
            && self.was_reassigned(topic.id, name.partition)
        {
            self.remove_log(now, (topic.id, name), state, None);
        } else if image.topic(&name.topic).is_none()
            && !self.removals.lock().missed_deletions.contains(&log.topic_id())
        {
            if log.mark_unclaimed() {
                tracing::warn!(
                    path = %log.path().display(),
                    "this directory belongs to no known topic; it is left unchanged and may be deleted"
                );
            }
        } else if self.retire_stray(now, name) {
            tracing::warn!(
                topic = &*name.topic,
                partition = name.partition.get(),
                "set aside the log of a partition that {}",
                if state.is_some() { "was reassigned to other nodes" } else { "no longer exists" }
            );
        }
    }

    fn was_reassigned(&self, topic_id: TopicId, index: PartitionIndex) -> bool {
        self.removals.lock().reassigned.contains(&(topic_id, index))
    }

    /// Renames a log's directory to `…-stray`, and returns whether that succeeded.
    pub(super) fn retire_stray(&self, now: Now, name: &TopicPartition) -> bool {
        let Err(error) = self.logs.retire_stray(now, name) else { return true };
        let (topic, partition) = (&*name.topic, name.partition.get());
        tracing::error!(topic, partition, "cannot set aside a log: {error}");
        false
    }

    /// Removes or renames the unrecovered logs of other nodes' partitions. Only a broker with several directories
    /// knows their topic ids.
    fn clean_up_unrecovered_logs(&self, now: Now, failed: &BTreeSet<TopicPartition>) {
        for (name, topic_id, _) in
            self.logs.impaired().into_iter().filter(|(name, _, _)| failed.contains(name))
        {
            let _changing = self.lock_changing();
            let image = self.cluster.metadata.image();
            // A log whose topic id is unknown is at most renamed.
            let state = topic_of_log(&image, &name, topic_id).and_then(|it| it.partition(name.partition));
            let Some(state) = state.filter(|state| !state.replicas.contains(&self.cluster.node_id())) else {
                continue;
            };
            if self.was_reassigned(topic_id, name.partition) {
                self.remove_log(now, (topic_id, &name), state, None);
            } else {
                self.retire_stray(now, &name);
            }
        }
    }
}

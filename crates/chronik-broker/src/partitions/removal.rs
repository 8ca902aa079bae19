//! Closes the partitions that the metadata has removed from this broker, and deletes their logs.
//!
//! A disk thread does this. The apply thread waits for it only briefly, so a slow
//! disk delays no other metadata change (ADR 84).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use chronik_metadata::{Delta, PartitionChange, TopicImage};
use chronik_types::{PartitionIndex, TopicId, TopicPartition};
use parking_lot::{Condvar, Mutex, MutexGuard, ReentrantMutexGuard};

use super::Partitions;

/// The removals that have not finished. The metadata that they come from bounds them.
#[derive(Default)]
pub(super) struct RemovalQueue {
    state: Mutex<State>,
    ended: Condvar,
}

#[derive(Default)]
struct State {
    topics: VecDeque<Arc<TopicImage>>,
    replicas: BTreeMap<(TopicId, PartitionIndex), PartitionChange>,
    current_replica: Option<(TopicId, PartitionIndex)>,
    /// The log that is being deleted.
    deleting: Option<TopicPartition>,
    is_running: bool,
}

impl RemovalQueue {
    pub(super) fn is_running(&self) -> bool {
        self.state.lock().is_running
    }

    /// Whether the log with this name is being deleted, and must not be opened. Call it under `changing`.
    pub(super) fn is_deleting(&self, name: &TopicPartition) -> bool {
        self.state.lock().deleting.as_ref() == Some(name)
    }
}

impl Partitions {
    /// Starts the removals in `delta`, and waits up to `wait` for them. Called on the apply thread.
    pub(crate) fn remove(self: &Arc<Self>, delta: &Delta, wait: Duration) {
        let queue = &self.removal_queue;
        let mut state = queue.state.lock();
        state.topics.extend(delta.topics_deleted.iter().cloned());
        for change in delta.partitions_changed.iter().filter(|change| self.is_reassigned_away(change)) {
            state.replicas.insert((change.topic_id, change.partition), change.clone());
        }
        if state.topics.is_empty() && state.replicas.is_empty()
            || std::mem::replace(&mut state.is_running, true)
        {
            return;
        }
        let partitions = Arc::clone(self);
        MutexGuard::unlocked(&mut state, || self.logs.offload(move || partitions.run_removals()));
        queue.ended.wait_while_for(&mut state, |state| state.is_running, wait);
    }

    /// Cancels the removal of the replicas that `delta` gives back to this broker, or waits for it if it has begun. A fetch
    /// from the end of such a log would acknowledge records that are about to be deleted.
    pub(super) fn await_removal_of_returning(&self, delta: &Delta) {
        let (queue, node) = (&self.removal_queue, self.cluster.node_id());
        for change in &delta.partitions_changed {
            if change.new.replicas.contains(&node) || self.is_reassigned_away(change) {
                let key = (change.topic_id, change.partition);
                let mut state = queue.state.lock();
                state.replicas.remove(&key);
                queue.ended.wait_while(&mut state, |state| state.current_replica == Some(key));
            }
        }
    }

    fn run_removals(&self) {
        let queue = &self.removal_queue;
        let mut state = queue.state.lock();
        loop {
            if let Some(topic) = state.topics.pop_front() {
                MutexGuard::unlocked(&mut state, || self.remove_topic(&topic));
            } else if let Some((key, change)) = state.replicas.pop_first() {
                state.current_replica = Some(key);
                MutexGuard::unlocked(&mut state, || self.remove_reassigned(&change));
                state.current_replica = None;
                queue.ended.notify_all();
            } else {
                break;
            }
        }
        state.is_running = false;
        queue.ended.notify_all();
    }

    fn remove_topic(&self, topic: &TopicImage) {
        for (index, _) in topic.partitions() {
            self.retire(topic.id, &TopicPartition { topic: Arc::clone(&topic.name), partition: index });
        }
        self.logs.discard_set_aside_of(topic.id);
        self.removals.lock().deleted_topics.remove(&topic.id);
    }

    /// Closes a partition of a deleted topic, and deletes its log.
    fn retire(&self, topic_id: TopicId, name: &TopicPartition) {
        let now = self.cluster.clock.now();
        if let Some(partition) = self.get(topic_id, name.partition) {
            partition.retire(now);
        }
        let changing = self.lock_changing();
        self.close((topic_id, name.partition));
        self.unlock_and_delete(changing, name, || self.delete_log(now, topic_id, name));
    }

    /// Closes a partition that was reassigned away, and deletes its log. Entries replayed at startup may remove a
    /// partition that later came back, so until the image is current the log is left for
    /// [`clean_up_stray_logs`](Self::clean_up_stray_logs).
    fn remove_reassigned(&self, change: &PartitionChange) {
        let (now, key) = (self.cluster.clock.now(), (change.topic_id, change.partition));
        // A later entry may have assigned the partition to this broker again, and its log may be in the ISR by now.
        let is_back = || {
            let image = self.cluster.metadata.image();
            let state = image.topic_by_id(key.0).and_then(|topic| topic.partition(key.1));
            state.is_some_and(|state| state.replicas.contains(&self.cluster.node_id()))
        };
        let partition = {
            let _changing = self.lock_changing();
            if is_back() {
                return;
            }
            self.get(key.0, key.1)
        };
        if let Some(partition) = &partition {
            partition.mark_reassigned(now);
        }
        let changing = self.lock_changing();
        if partition.is_some() {
            self.close(key);
        }
        let is_image_current = self.removals.lock().is_image_current;
        if is_image_current && !is_back() && self.get(key.0, key.1).is_none() {
            let name = TopicPartition { topic: Arc::clone(&change.topic), partition: change.partition };
            let in_sync = change.old.as_ref().filter(|old| old.isr.contains(&self.cluster.node_id()));
            let matched_in = in_sync.map(|old| old.leader_epoch).max(partition.map(|it| it.matched_in()));
            self.unlock_and_delete(changing, &name, || {
                self.remove_log(now, (key.0, &name), &change.new, matched_in);
            });
        }
    }

    /// Calls `delete` for a log, while other partitions can be opened.
    fn unlock_and_delete(
        &self,
        changing: ReentrantMutexGuard<'_, ()>,
        name: &TopicPartition,
        delete: impl FnOnce(),
    ) {
        self.removal_queue.state.lock().deleting = Some(name.clone());
        drop(changing);
        delete();
        self.removal_queue.state.lock().deleting = None;
    }
}

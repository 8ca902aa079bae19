//! Lists in the registration file the topics of which this process acknowledges only synced records. Their replicas
//! stay in the ISR after a power loss (ADR 94).
//!
//! The config alone is no evidence, because it may be newer than the records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_log::LogConfig;
use chronik_metadata::{Command, Delta, KeepSyncedReplicas, MetadataImage, RECOVERY_FORMAT};
use chronik_types::{BrokerEpoch, MonotonicMs, Now, TopicId};
use parking_lot::Mutex;

use super::Controller;

/// The most topics in the file. For further ones, a power loss counts as a loss of records.
const SYNCED_TOPICS_MAX: usize = 20_000;
/// The shortest time between two writes of the file, in milliseconds.
const WRITE_INTERVAL_MS: u64 = 100;

#[derive(Default)]
pub(super) struct SyncedTopics(Mutex<State>);

#[derive(Default)]
struct State {
    /// The topics with `flush.messages=1`.
    configured: BTreeSet<TopicId>,
    /// Whether the file may have other topics.
    is_outdated: bool,
    is_writing: bool,
    /// The broker epoch of the last write, and whether all logs could be synced then.
    written_under: Option<(BrokerEpoch, bool)>,
    next_write_at: MonotonicMs,
}

impl Controller {
    /// Follows the changes of `flush.messages`, given the topic configs that are already resolved for `delta`. Called
    /// on the apply thread.
    pub(crate) fn follow_flush_configs(
        &self,
        image: &MetadataImage,
        delta: &Delta,
        mut configs: BTreeMap<TopicId, Arc<LogConfig>>,
    ) {
        for topic in &delta.topics_created {
            configs.entry(topic.id).or_insert_with(|| self.cluster.log_config_of(image, &topic.name));
        }
        let changed = configs.iter().map(|(id, config)| (*id, config.flush_messages == Some(1)));
        let (mut state, mut has_changed) = (self.synced_topics.0.lock(), false);
        for (id, is_synced) in changed.chain(delta.topics_deleted.iter().map(|topic| (topic.id, false))) {
            has_changed |= if is_synced { state.configured.insert(id) } else { state.configured.remove(&id) };
        }
        state.is_outdated |= has_changed;
        drop(state);
        // The controller may have run for this metadata change already.
        if has_changed && let Some(wake) = self.waker.get() {
            wake();
        }
    }

    /// Has a disk thread update the file if necessary. Returns when to run again.
    pub(super) fn record_synced_topics(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        let image = self.cluster.metadata.image();
        let epoch = self.cluster.epoch_in(&image).filter(|_| RECOVERY_FORMAT <= image.format_version())?;
        let logs = &self.partitions.logs;
        let is_in_use = !self.synced_topics.0.lock().configured.is_empty();
        let can_sync = is_in_use && logs.failed().is_empty() && logs.dirs().offline().is_empty();
        let (mut state, again) = (self.synced_topics.0.lock(), now.monotonic.plus_ms(WRITE_INTERVAL_MS));
        state.is_outdated |= is_in_use && state.written_under != Some((epoch, can_sync));
        if state.is_writing || !state.is_outdated || now.monotonic < state.next_write_at {
            return (state.is_writing || state.is_outdated).then_some(again);
        }
        (state.is_writing, state.is_outdated, state.next_write_at) = (true, false, again);
        state.written_under = Some((epoch, can_sync));
        let topics =
            state.configured.iter().copied().take(if can_sync { SYNCED_TOPICS_MAX } else { 0 }).collect();
        drop(state);
        let controller = Arc::clone(self);
        self.partitions.logs.offload(move || {
            let is_written = controller.write_synced_topics(epoch, &topics);
            let mut state = controller.synced_topics.0.lock();
            state.is_writing = false;
            state.is_outdated |= !is_written;
        });
        Some(again)
    }

    /// Returns false if it has to be repeated.
    fn write_synced_topics(&self, epoch: BrokerEpoch, topics: &BTreeSet<TopicId>) -> bool {
        let persist = || self.restart_state.registration_file.set_synced_topics(epoch, topics).is_ok();
        self.partitions.logs.set_synced_topics(topics, persist).unwrap_or(false)
    }

    /// The command that precedes a registration after a reboot, if the previous process has listed undamaged topics.
    pub(super) fn keep_synced_replicas(&self) -> Option<Command> {
        let (logs, mut topics) = (&self.partitions.logs, self.restart_state.synced_topics.clone());
        if topics.is_empty() || logs.has_lost_records() || !logs.failed().is_empty() {
            return None;
        }
        for log in logs.logs().iter().filter(|log| log.hole().is_some()) {
            topics.remove(&log.topic_id());
        }
        (RECOVERY_FORMAT <= self.cluster.metadata.image().format_version())
            .then(|| KeepSyncedReplicas::new(topics).into())
    }
}

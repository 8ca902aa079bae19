//! Keeps `flush.messages=1` in force for as long as the broker's disk says that it is (ADR 94).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_types::TopicId;

use crate::{Log, LogConfig, LogError, LogManager};

/// The topics whose logs sync every record.
#[derive(Default)]
pub(crate) struct SyncedTopics {
    /// The `flush.messages` in each topic's config.
    configured: BTreeMap<TopicId, Option<u64>>,
    /// The topics whose logs must be synced before the list is persisted.
    unsynced: BTreeSet<TopicId>,
}

fn with_flush_messages(config: Arc<LogConfig>, flush_messages: Option<u64>) -> Arc<LogConfig> {
    if config.flush_messages == flush_messages {
        return config;
    }
    Arc::new(LogConfig { flush_messages, ..LogConfig::clone(&config) })
}

impl Log {
    /// Replaces the settings.
    pub fn update_config(&self, config: Arc<LogConfig>) {
        self.configure(&mut self.dir.shared.synced_topics.lock(), config);
    }

    fn configure(&self, synced: &mut SyncedTopics, mut config: Arc<LogConfig>) {
        if let Some(configured) = synced.configured.get_mut(&self.topic_id()) {
            *configured = config.flush_messages;
            config = with_flush_messages(config, Some(1));
        }
        self.set_config(config);
    }

    /// Makes a new log sync every record if its topic's other logs do.
    pub(crate) fn join_synced_topic(&self) {
        let mut synced = self.dir.shared.synced_topics.lock();
        if synced.configured.contains_key(&self.topic_id()) {
            self.set_config(with_flush_messages(self.config(), Some(1)));
            if self.recovery_point() < self.log_end_offset() {
                synced.unsynced.insert(self.topic_id());
            }
        }
    }
}

impl LogManager {
    /// Makes the logs of `topics` sync every record, whatever their config says, and syncs those of new topics. It then
    /// calls `persist`. If that succeeds, the logs of other topics follow their configs again.
    pub fn set_synced_topics(
        &self,
        topics: &BTreeSet<TopicId>,
        persist: impl FnOnce() -> bool,
    ) -> Result<bool, LogError> {
        let mut synced = self.shared.synced_topics.lock();
        let added: BTreeSet<_> =
            topics.iter().filter(|topic| !synced.configured.contains_key(topic)).collect();
        synced.configured.extend(added.iter().map(|topic| (**topic, Some(1))));
        let mut unsynced: BTreeSet<_> =
            synced.unsynced.extract_if(.., |topic| topics.contains(topic)).collect();
        unsynced.extend(added.iter().copied());
        let mut logs = if unsynced.is_empty() { Vec::new() } else { self.logs() };
        logs.retain(|log| unsynced.contains(&log.topic_id()));
        for log in logs.iter().filter(|log| added.contains(&log.topic_id())) {
            log.configure(&mut synced, log.config());
        }
        drop(synced);
        let sync = |log: &Arc<Log>| {
            // An append with the previous config ends first.
            drop(log.writer.lock());
            log.sync().map(drop)
        };
        let is_persisted = logs.iter().try_for_each(sync).map(|()| persist());
        let mut synced = self.shared.synced_topics.lock();
        if !matches!(is_persisted, Ok(true)) {
            synced.unsynced.extend(unsynced);
            return is_persisted;
        }
        synced.unsynced.retain(|topic| topics.contains(topic));
        let removed: BTreeMap<_, _> =
            synced.configured.extract_if(.., |topic, _| !topics.contains(topic)).collect();
        for log in if removed.is_empty() { Vec::new() } else { self.logs() } {
            if let Some(configured) = removed.get(&log.topic_id()) {
                log.set_config(with_flush_messages(log.config(), *configured));
            }
        }
        Ok(true)
    }
}

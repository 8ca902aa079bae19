//! Keeps `flush.messages=1` in force for as long as the broker's disk says that it is (ADR 94).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_types::TopicId;

use crate::{Log, LogConfig, LogError, LogManager};

/// The topics whose logs sync every record, each with its configured `flush.messages`.
pub(crate) type SyncedTopics = BTreeMap<TopicId, Option<u64>>;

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
        if let Some(configured) = synced.get_mut(&self.topic_id()) {
            *configured = config.flush_messages;
            config = with_flush_messages(config, Some(1));
        }
        self.set_config(config);
    }

    /// Makes a new log sync every record if its topic's other logs do.
    pub(crate) fn join_synced_topic(&self) {
        let synced = self.dir.shared.synced_topics.lock();
        if synced.contains_key(&self.topic_id()) {
            self.set_config(with_flush_messages(self.config(), Some(1)));
        }
    }
}

impl LogManager {
    /// Syncs the logs of `topics`, which sync every record from then on, whatever their config says. It then calls
    /// `persist`. If that succeeds, the logs of other topics follow their configs again.
    pub fn set_synced_topics(
        &self,
        topics: &BTreeSet<TopicId>,
        persist: impl FnOnce() -> bool,
    ) -> Result<bool, LogError> {
        let mut synced = self.shared.synced_topics.lock();
        let added: BTreeSet<_> = topics.iter().filter(|topic| !synced.contains_key(topic)).collect();
        synced.extend(added.iter().map(|topic| (**topic, Some(1))));
        let mut logs = self.logs();
        logs.retain(|log| topics.contains(&log.topic_id()));
        for log in logs.iter().filter(|log| added.contains(&log.topic_id())) {
            log.configure(&mut synced, log.config());
        }
        drop(synced);
        for log in logs {
            // An append with the previous config ends first.
            drop(log.writer.lock());
            log.sync()?;
        }
        if !persist() {
            return Ok(false);
        }
        let mut synced = self.shared.synced_topics.lock();
        let removed: SyncedTopics = synced.extract_if(.., |topic, _| !topics.contains(topic)).collect();
        for log in if removed.is_empty() { Vec::new() } else { self.logs() } {
            if let Some(configured) = removed.get(&log.topic_id()) {
                log.set_config(with_flush_messages(log.config(), *configured));
            }
        }
        Ok(true)
    }
}

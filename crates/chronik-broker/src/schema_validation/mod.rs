//! Checks that produced records have the schemas that their topic requires.
//!
//! The log's own pass over a batch looks up its ids in this node's snapshot of the registry. That pass can only accept.
//! Any other batch waits in `admission` for the payload worker, which may parse schemas.

mod records;

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_log::{AppendError, PendingBatch, ValidatedBatch};
use chronik_metadata::{ConfigResource, MetadataImage};
use chronik_types::{Now, TopicId};

use crate::config::{SchemaRules, VALIDATION_SWITCHES};
use crate::partition::Partition;
use crate::registry::Registry;
use crate::sharded::{Sharded, thread_key};
use records::IdCheck;
pub(crate) use records::{Verdict, check};

/// The rules of each topic at its last produce. Each thread has its own, so that threads share no lock.
#[derive(Default)]
pub(crate) struct RulesCache(Sharded<BTreeMap<TopicId, Arc<SchemaRules>>>);

impl RulesCache {
    /// The rules of a partition's topic, if it requires schemas. They are read again when its configs have changed.
    pub(crate) fn get(&self, image: &MetadataImage, partition: &Partition) -> Option<Arc<SchemaRules>> {
        if !VALIDATION_SWITCHES.iter().any(|name| image.is_config_in_use(name)) {
            return None;
        }
        let configs = image.configs(&ConfigResource::Topic(Arc::clone(&partition.topic)))?;
        let mut cache = self.0.lock(thread_key());
        // Most entries then belong to deleted topics.
        if 2 * image.topic_count() < cache.len() {
            cache.clear();
        }
        let read = || Arc::new(SchemaRules::read(&partition.topic, configs));
        let rules = cache.entry(partition.topic_id).or_insert_with(read);
        if !Arc::ptr_eq(&rules.configs, configs) {
            *rules = read();
        }
        rules.strategies.iter().any(Option::is_some).then(|| Arc::clone(rules))
    }
}

/// Runs the log's pass over a client's batch. Clears `rules` if that pass suffices to accept its schemas.
pub(crate) fn validate(
    now: Now,
    registry: &Registry,
    partition: &Partition,
    pending: PendingBatch,
    rules: &mut Option<Arc<SchemaRules>>,
) -> Result<ValidatedBatch, AppendError> {
    let Some(by_id) = rules.as_deref().filter(|rules| IdCheck::suffices(rules)) else {
        return partition.log().validate(now, pending);
    };
    let state = registry.state();
    let (validated, is_accepted) = {
        let mut check = IdCheck::new(by_id, &state);
        (partition.log().validate_with(now, pending, &mut |record| check.visit(record)), check.is_accepted())
    };
    rules.take_if(|_| is_accepted);
    validated
}

//! Decides whether a configuration with `zookeeper.connect` may start. It does not name the other brokers, so it can only
//! describe a single node.

use super::{Config, ConfigError, Directory};

const OFFSETS_FACTOR: &str = "offsets.topic.replication.factor";

impl Config {
    /// Refuses a broker that expects other brokers, since each of them would become a cluster of its own.
    pub(super) fn check_zookeeper(&mut self) -> Result<(), ConfigError> {
        let Some(zookeeper) = self.values.zookeeper().cloned() else { return Ok(()) };
        let has_quorum = ["controller.quorum.voters", "controller.quorum.bootstrap.servers"]
            .iter()
            .any(|name| self.values.is_set(name));
        if self.is_clustered() || has_quorum {
            self.values.warn(format!("{zookeeper} has no effect: Chronik does not use ZooKeeper"));
            return Ok(());
        }
        // A node that was allowed to store data under these settings keeps starting.
        let directory = Directory::inspect(&self.data_dir);
        let explicit = self.explicit_replicas().filter(|_| !directory.is_earlier_single_node());
        if let Some(reason) = explicit.or(self.implied_replicas().filter(|_| !directory.is_single_node)) {
            return Err(ConfigError::Contradiction(format!(
                "{reason}, but {zookeeper} cannot form a cluster, because Chronik does not use ZooKeeper; set \
                 controller.quorum.voters on every node, or use a replication factor of 1 for a single broker"
            )));
        }
        self.values.warn(format!(
            "{zookeeper} has no effect: Chronik does not use ZooKeeper, so this node runs alone. To form a cluster, \
             set controller.quorum.voters"
        ));
        Ok(())
    }

    /// Describes a setting that asks for several replicas.
    fn explicit_replicas(&self) -> Option<String> {
        let factors = [
            ("replication.factor", self.replication_factor),
            (OFFSETS_FACTOR, self.offsets_topic_replication_factor),
            ("transaction.state.log.replication.factor", self.transaction_state_log_replication_factor),
        ];
        let (name, factor) =
            factors.into_iter().find(|(name, factor)| self.values.is_set(name) && *factor > 1)?;
        Some(format!("{} is '{factor}'", self.values.written(name)))
    }

    /// Describes another sign that the broker expects several replicas.
    fn implied_replicas(&self) -> Option<String> {
        let values = &self.values;
        if let Some(topic) = values.image.topics.iter().find(|topic| topic.replicas > 1) {
            return Some(format!("KAFKA_CREATE_TOPICS gives {} {} replicas", topic.name, topic.replicas));
        }
        // Many single brokers for wurstmeister's image have none of its own variables, and no id either.
        let has_kafkas_default = values.is_set("node.id") && !values.image.defaults_to_one_replica;
        (has_kafkas_default && !values.is_set(OFFSETS_FACTOR))
            .then(|| format!("{OFFSETS_FACTOR} (KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR) is 3 by default"))
    }
}

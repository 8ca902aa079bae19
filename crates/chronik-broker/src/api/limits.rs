//! The limits on requests and on the state that they create (ADR 35).

use std::sync::Arc;

use chronik_coordinator::GroupLimits;
use chronik_types::Limit;

use crate::broker::Broker;
use crate::config::CONFIGURED_GROUPS_MAX;

impl Broker {
    /// All limits on clients. They allow everything until the process sets their values.
    pub fn limits(&self) -> [Arc<Limit>; 10] {
        let request_memory = Arc::clone(&self.quotas.request_memory);
        let GroupLimits { groups, members, offsets, .. } = self.cluster.config.group_limits.clone();
        let transactional_ids = Arc::clone(&self.cluster.config.transactional_id_limit);
        let [partition_producers, producer_states] = self.partitions.logs.producer_limits();
        let tokens = Arc::clone(&self.authenticator.delegation_tokens.limit);
        let client_metrics = Arc::clone(&self.telemetry.limit);
        [
            request_memory,
            groups,
            members,
            offsets,
            transactional_ids,
            partition_producers,
            producer_states,
            tokens,
            client_metrics,
            Arc::clone(&self.registry.limit),
        ]
    }

    /// The name, usage and maximum of the other limits that clients can approach. A fixed one has no setting's name.
    pub fn other_limits(&self) -> [(&'static str, (usize, usize)); 3] {
        let [sessions, partitions] = self.shares.session_usage();
        let configured_groups = self.cluster.metadata.image().configured_groups_weight();
        [
            ("group.share.max.share.sessions", sessions),
            ("share-session-partitions", partitions),
            ("configured-groups", (configured_groups, CONFIGURED_GROUPS_MAX)),
        ]
    }
}

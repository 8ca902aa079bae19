//! The schema registry in a history with `--registry`: its parameters, its statistics and its final check.

pub(super) mod api;
pub(super) mod planted_bugs;

use std::fmt;
use std::ops::AddAssign;

use chronik_broker::BrokerConfig;
use chronik_protocol::messages::SchemaRegistryResponse;
use chronik_types::NodeId;

use super::checkers::Rule;
use super::plan::Plan;
use super::world::World;
use crate::rng::Rng;
use api::{Call, VERSION, Version};

/// The parameters of the schema registry.
#[derive(Clone, Copy, Debug)]
pub(super) struct RegistryPlan {
    /// The node without the registry's port. It may still lead the topic.
    node_without_port: Option<NodeId>,
    /// Whether a link mirrors the topic.
    is_mirrored: bool,
    /// For how long the link runs before the operator promotes the topic with `--failover`.
    pub(super) failover_after_ms: Option<u64>,
}

impl RegistryPlan {
    /// Draws the parameters with a generator of its own.
    pub(super) fn draw(seed: u64, plan: &Plan, within_budget: bool) -> Self {
        let rng = &mut Rng::new(seed ^ 0x5c4e_3a58);
        Self {
            // A cluster may be restored to node 1 alone.
            node_without_port: rng.chance(25).then_some(NodeId(2)),
            is_mirrored: plan.link.is_some(),
            failover_after_ms: (rng.chance(50) && plan.link.is_some() && !within_budget)
                .then(|| rng.below(plan.load_ms / 2)),
        }
    }

    /// Sets the broker configs of the registry.
    pub(super) fn configure(self, config: &mut BrokerConfig) {
        config.schema_registry_port = (self.node_without_port != Some(config.node_id)).then_some(8_081);
        // A mirror that lags by more than this misses tombstones.
        if self.is_mirrored {
            config.topic_values.insert("log.cleaner.delete.retention.ms".to_owned(), 86_400_000.to_string());
        }
    }
}

/// The use of the schema registry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RegistryCounts {
    /// Registrations that were acknowledged.
    pub registered: u64,
    /// Those that were acknowledged after an attempt with an unknown outcome.
    pub retried: u64,
    /// Registrations that were refused as incompatible.
    pub refused: u64,
    /// Permanent deletions that were acknowledged.
    pub removed: u64,
    /// Reads that found an acknowledged schema.
    pub found: u64,
    /// Changes of the topic's leader between two acknowledged registrations.
    pub new_leaders: u64,
    /// Processes that started after compaction had removed records of the topic.
    pub compacted_starts: u64,
    /// Registries that a link's destination took over completely.
    pub promotions: u64,
    /// Registries that a link's destination took over with `--failover`.
    pub failovers: u64,
    /// Acknowledged versions that a restore returned.
    pub restored: u64,
    /// Acknowledged versions that a restore lacked.
    pub lost: u64,
}

impl AddAssign for RegistryCounts {
    fn add_assign(&mut self, other: Self) {
        self.registered += other.registered;
        self.retried += other.retried;
        self.refused += other.refused;
        self.removed += other.removed;
        self.found += other.found;
        self.new_leaders += other.new_leaders;
        self.compacted_starts += other.compacted_starts;
        self.promotions += other.promotions;
        self.failovers += other.failovers;
        self.restored += other.restored;
        self.lost += other.lost;
    }
}

impl fmt::Display for RegistryCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { registered, retried, refused, removed, found, new_leaders, compacted_starts, .. } = self;
        let Self { promotions, failovers, restored, lost, .. } = self;
        write!(
            f,
            "{registered} registrations, {retried} after a retry, {refused} incompatible, {removed} permanent deletions, \
             {found} reads, {new_leaders} new leaders, {compacted_starts} starts after compaction, {promotions} \
             promotions, {failovers} link failovers, {restored} versions restored and {lost} lost"
        )
    }
}

impl World {
    /// Checks that all nodes list the same versions, which include the acknowledged ones.
    pub(super) fn check_registry(&mut self) {
        if self.plan.registry.is_none() || !self.checkers.is_ok() {
            return;
        }
        // A change whose client has given up may still take effect between two lists.
        let agreed = self.retry(|world| {
            let mut first = None;
            for node in 0..world.plan.node_count {
                if world.nodes[node].membership.is_gone() {
                    continue;
                }
                let (id, listed) = (world.nodes[node].id, world.list_versions(node)?);
                let (other, theirs) = first.get_or_insert_with(|| (id, listed.clone()));
                let differs = |version: &&Version| !listed.contains(version) || !theirs.contains(version);
                if let Some(version) = listed.iter().chain(&*theirs).find(differs) {
                    return Err(format!("only one of the nodes {other} and {id} lists {version}"));
                }
            }
            Ok(first.map_or_default(|(_, listed)| listed))
        });
        match agreed {
            Ok(listed) => self.checkers.final_versions(&listed),
            Err(text) => self.checkers.report(Rule::SchemaReads, text),
        }
    }

    fn list_versions(&mut self, node: usize) -> Result<Vec<Version>, String> {
        let slot = self.submit(Some(node), VERSION, &Call::List.request());
        let response: SchemaRegistryResponse = self.response(&slot, VERSION)?;
        Version::parse_list(&response.body).ok_or_else(|| {
            format!("node {} lists {}", self.nodes[node].id, String::from_utf8_lossy(&response.body))
        })
    }
}

//! Keeps the metadata quorum in line with the cluster membership. The controller proposes one change at a time, based
//! on the result of the previous one.
//!
//! Clusters of 1, 2, 3, 4 and more members have 1, 2, 3, 3 and 5 voters. The other members are learners (ADR 22).

use std::collections::BTreeMap;

use chronik_controller::{
    ALIVE_TIMEOUT_MS, MemberStatus, NodeHealth, QuorumView, Ranking, holds_replicas, next_change,
};
use chronik_metadata::{MetadataImage, QuorumChange, QuorumState, Roles, Standing};
use chronik_types::{BrokerEpoch, MonotonicMs, NodeId, Now, Term};
use parking_lot::Mutex;

use super::Controller;

/// How often the controller checks for a needed change, in milliseconds.
const CHECK_INTERVAL_MS: u64 = 1_000;
/// The delay before the next check after a proposal, in milliseconds.
const RETRY_MS: u64 = 100;

/// This controller's observations of the quorum's nodes.
#[derive(Debug, Default)]
pub(super) struct QuorumMaintenance(Mutex<Seen>);

#[derive(Debug, Default)]
struct Seen {
    /// The term that this node leads, and since when.
    led: Option<(Term, MonotonicMs)>,
    /// The active nodes, with their epochs and the times when they became active.
    active: BTreeMap<NodeId, (BrokerEpoch, MonotonicMs)>,
}

impl Seen {
    /// Updates the term and the active brokers. Returns when this node became leader.
    fn update(&mut self, now: MonotonicMs, term: Term, image: &MetadataImage) -> MonotonicMs {
        let led_since = match self.led {
            Some((known, since)) if known == term => since,
            _ => {
                *self = Self { led: Some((term, now)), ..Self::default() };
                now
            }
        };
        let before = std::mem::take(&mut self.active);
        let active = image.registrations().filter(|node| node.is_active()).map(|broker| {
            let known = before.get(&broker.id).filter(|(epoch, _)| *epoch == broker.epoch);
            (broker.id, known.copied().unwrap_or((broker.epoch, now)))
        });
        self.active = active.collect();
        led_since
    }

    /// Returns the health of the quorum's nodes. Silence is measured from this node's election at the earliest, because
    /// it received no heartbeats before.
    fn health(&self, now: MonotonicMs, quorum: &QuorumState) -> BTreeMap<NodeId, NodeHealth> {
        let led_since = self.led.map_or(now, |(_, since)| since);
        let health = quorum.replicas.iter().map(|replica| {
            let served_since = self.active.get(&replica.node).map_or(now, |(_, since)| *since);
            let health = NodeHealth {
                silent_ms: now.since_ms(replica.last_fetch.unwrap_or(led_since)),
                is_caught_up: replica.last_caught_up.is_some_and(|at| now.since_ms(at) < ALIVE_TIMEOUT_MS),
                active_ms: now.since_ms(served_since),
            };
            (replica.node, health)
        });
        health.collect()
    }
}

impl Controller {
    /// Returns a voter that can take over at once, and stands better than this node.
    fn better_controller(
        &self,
        image: &MetadataImage,
        quorum: &QuorumState,
        health: &BTreeMap<NodeId, NodeHealth>,
    ) -> Option<NodeId> {
        let own = self.cluster.node_id();
        if image.standing(own) == Standing::Normal {
            return None;
        }
        let leaving = image.leaving();
        let is_ready =
            |node: &NodeId| !leaving.contains(node) && health.get(node).is_some_and(|it| it.is_caught_up);
        let voters: Vec<NodeId> = quorum.voters.iter().copied().filter(is_ready).collect();
        Ranking::new(image, &self.preferences()).controller_successor(own, false, &voters)
    }

    /// Proposes the next quorum change, if any. Returns when to run again. A cluster without members in its metadata
    /// keeps its initial voters.
    pub(super) fn maintain_quorum(&self, now: Now) -> Option<MonotonicMs> {
        let (quorum, image) = (self.cluster.metadata.quorum(), self.cluster.metadata.image());
        if !quorum.is_leader || image.members().len() == 0 {
            return None;
        }
        let now = now.monotonic;
        let mut seen = self.quorum_maintenance.0.lock();
        let settled_at = seen.update(now, quorum.term, &image).plus_ms(ALIVE_TIMEOUT_MS);
        let health = seen.health(now, &quorum);
        drop(seen);
        let leaving = image.leaving();
        let status_of = |node: NodeId| {
            if image.roles(node) == Some(Roles::Broker) {
                MemberStatus::Observer
            } else if leaving.contains(&node) {
                MemberStatus::Leaving { has_replicas: holds_replicas(&image, node) }
            } else if image.registration(node).is_none() && !quorum.voters.contains(&node) {
                MemberStatus::Joining
            } else {
                MemberStatus::Active
            }
        };
        let members = image.members().map(|member| (member.id, status_of(member.id))).collect();
        let racks = image.registrations().filter_map(|node| Some((node.id, node.rack.as_deref()?))).collect();
        let view = QuorumView {
            leader: self.cluster.node_id(),
            voters: &quorum.voters,
            learners: &quorum.learners,
            racks: &racks,
        };
        let change =
            next_change(&members, self.cluster.config.cluster_voters_max, view, &health).or_else(|| {
                self.better_controller(&image, &quorum, &health).map(QuorumChange::TransferLeadership)
            });
        // By `settled_at` every live voter has contacted the controller. Adding a learner need not wait, because it has
        // no vote.
        let is_join =
            matches!(change, Some(QuorumChange::AddLearner(node)) if !quorum.voters.contains(&node));
        if now < settled_at && !is_join {
            return Some(settled_at);
        }
        let Some(change) = change else { return Some(now.plus_ms(CHECK_INTERVAL_MS)) };
        tracing::debug!(?change, "Changing the metadata quorum");
        let done = move |outcome: Result<(), _>| {
            if let Err(error) = outcome {
                tracing::debug!(?change, "Cannot change the metadata quorum; will retry: {error}");
            }
        };
        self.cluster.metadata.change_quorum(quorum.term, change, Box::new(done));
        Some(now.plus_ms(RETRY_MS))
    }
}

//! Follows the nodes' standings, and acts on them (ADR 96).
//!
//! The controller stores which nodes are unstable or degraded. A node that stands badly hands over its leaderships and the
//! controller role itself, because the other nodes may be unable to reach its Kafka port.

use std::cell::Cell;
use std::sync::Arc;

use chronik_controller::{NodeHistory, Preferences, Ranking, demotion_elections, describe_impairment};
use chronik_metadata::{CommandBatch, STANDING_FORMAT, SetImpairment, SetPartitionLeader, Standing};
use chronik_types::{LogIndex, MonotonicMs, NodeId, Now};
use parking_lot::Mutex;

use super::Controller;
use super::leader_election::{PREFERRED_PER_STEP_MAX, PREFERRED_STEP_MS};
use super::preferred_leaders::StepDown;

/// For how long after this node lacked its quorum lease fencings do not count as instability, in milliseconds.
const QUORUM_LOSS_MS: u64 = 5_000;
/// The pause after a handover that has moved nothing, in milliseconds. Each attempt may pause appends.
const HANDOVER_RETRY_MS: u64 = 2_000;

#[derive(Debug, Default)]
pub(super) struct Standings(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    history: NodeHistory,
    /// When this node was last seen without its quorum lease.
    leaseless_at: Option<MonotonicMs>,
    next_verdict_at: MonotonicMs,
    is_proposing: bool,
    /// When this node may next try to hand over.
    next_handover_at: Option<MonotonicMs>,
    is_handing_over: bool,
    /// The number of handovers in a row that have moved nothing.
    failed_handover_count: u32,
    /// The image in which it found nothing to hand over.
    handed_over_in: Option<LogIndex>,
}

impl Controller {
    /// Returns the inputs of the ranking that are not in the image.
    pub fn preferences(&self) -> Preferences {
        let static_racks = self.cluster.config.leader_racks.join(",");
        Preferences { settling: self.standings.0.lock().history.settling(), static_racks }
    }

    /// When the last broker that has just returned can settle.
    pub(super) fn settles_at(&self, now: MonotonicMs) -> Option<MonotonicMs> {
        self.standings.0.lock().history.settles_at(now)
    }

    /// Records that this node has no quorum lease.
    pub(crate) fn on_lease_lost(&self, now: Now) {
        self.standings.0.lock().leaseless_at = Some(now.monotonic);
    }

    /// Observes the image, and on the controller changes the impairments that are due. Returns when to run again.
    pub(super) fn follow_standings(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        let (cluster, now) = (&self.cluster, now.monotonic);
        let (quorum, image, mut state) =
            (cluster.metadata.quorum(), cluster.metadata.image(), self.standings.0.lock());
        if !cluster.has_quorum_lease(now) {
            state.leaseless_at = Some(now);
        }
        let counts_fencings = state.leaseless_at.is_none_or(|at| QUORUM_LOSS_MS < now.since_ms(at));
        state.history.observe(now, &image, counts_fencings, cluster.config.standing_period_ms);
        let settles_at = state.history.settles_at(now);
        if !quorum.is_leader
            || image.applied_term() != quorum.term
            || image.format_version() < STANDING_FORMAT
        {
            state.history.forget_paths();
            return settles_at;
        }
        if state.next_verdict_at <= now && !state.is_proposing {
            state.next_verdict_at = now.plus_ms(cluster.config.probe_interval_ms);
            let reports = cluster.metadata.path_reports();
            if let Some(change) =
                state.history.next_change(now, &image, &reports, cluster.demotion_settings())
            {
                state.is_proposing = true;
                drop(state);
                let (controller, batch) = (Arc::clone(self), CommandBatch::new(vec![change.clone().into()]));
                let done = move |outcome: Result<_, _>| {
                    controller.standings.0.lock().is_proposing = false;
                    match outcome {
                        Ok(_) => log_impairment(&change),
                        Err(error) => tracing::debug!("Cannot change a node's standing; will retry: {error}"),
                    }
                };
                cluster.metadata.propose_as_leader(quorum.term, batch, Box::new(done));
                return Some(now.plus_ms(cluster.config.probe_interval_ms));
            }
        }
        Some(state.next_verdict_at.max(now.plus_ms(super::CHECK_MS)))
    }

    /// Hands over this node's leaderships if it is demoted, unstable or degraded. Returns when to run again.
    pub(super) fn step_down(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        let (image, own, now) = (self.cluster.metadata.image(), self.cluster.node_id(), now.monotonic);
        let standing = image.standing(own);
        if standing == Standing::Normal || image.node_counts(own).leaders == 0 || !self.cluster.is_unfenced()
        {
            self.standings.0.lock().failed_handover_count = 0;
            return None;
        }
        let preferences = self.preferences();
        let state = self.standings.0.lock();
        if state.handed_over_in == Some(image.applied_index()) {
            return None;
        }
        let again = Some(now.plus_ms(PREFERRED_STEP_MS));
        if state.is_handing_over
            || state.next_handover_at.is_some_and(|at| now < at)
            || !self.cluster.has_quorum_lease(now)
        {
            return again;
        }
        drop(state);
        let has_kept = Cell::new(false);
        let may_hand_over = |key, successor| {
            let is_allowed = self.may_hand_over(&image, key, successor);
            has_kept.set(has_kept.get() || !is_allowed);
            is_allowed
        };
        let ranking = Ranking::new(&image, &preferences);
        let elections = demotion_elections(&ranking, own, PREFERRED_PER_STEP_MAX, may_hand_over);
        let mut state = self.standings.0.lock();
        (state.next_handover_at, state.is_handing_over) = (again, !elections.is_empty());
        if elections.is_empty() && has_kept.get() {
            state.next_handover_at = Some(now.plus_ms(HANDOVER_RETRY_MS));
            return state.next_handover_at;
        }
        if elections.is_empty() {
            // The end of a node's settling changes no image.
            state.handed_over_in = preferences.settling.is_empty().then(|| image.applied_index());
            state.failed_handover_count = 0;
            return None;
        }
        let step_down = StepDown { standing, failed_count: state.failed_handover_count };
        drop(state);
        tracing::debug!("This node is {standing}: handing over {} leaderships", elections.len());
        let (controller, planned) = (Arc::clone(self), elections.clone());
        let done = Box::new(move |_| controller.end_handover(&planned));
        self.elect_successors(image, elections, step_down, done);
        again
    }

    fn end_handover(&self, planned: &[SetPartitionLeader]) {
        let has_progress = self.is_any_fulfilled(planned);
        let mut state = self.standings.0.lock();
        state.is_handing_over = false;
        if has_progress {
            state.failed_handover_count = 0;
        } else {
            state.failed_handover_count = state.failed_handover_count.saturating_add(1);
            state.next_handover_at = Some(self.cluster.clock.now().monotonic.plus_ms(HANDOVER_RETRY_MS));
        }
    }
}

fn log_impairment(change: &SetImpairment) {
    let node = NodeId(change.broker_id);
    match &change.impairment {
        Some(it) if it.is_enforced => {
            tracing::warn!("Moving leaderships, because {}", describe_impairment(node, it));
        }
        Some(it) => {
            tracing::warn!(
                "Keeping leaderships (cluster.demote.enabled=false), although {}",
                describe_impairment(node, it)
            );
        }
        None => tracing::info!("Node {node} is no longer degraded or unstable"),
    }
}

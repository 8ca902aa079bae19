//! Automatic re-replication and rebalancing: restores missing replicas and spreads load evenly over the nodes.
//!
//! | event | when | action |
//! |---|---|---|
//! | a partition has too few replicas, and a node can take one | at once | add a replica |
//! | a node is being decommissioned | at once | move its replicas; if that is cancelled, treat the node as returned |
//! | a node is offline | after `cluster.replace.after.ms` | move its replicas; cancel moves that are unfinished when it returns |
//! | a node joined, returned or was replaced | once it has settled | rebalance replicas, then leaderships |
//! | a node changed its rack, and partitions could span more racks | once it has settled | the same |
//! | a disk is over 80 % full, and another is 20 points lower | after 10 minutes ([`Drift`]) | move replicas until it is below 75 % |
//! | leadership counts differ by more than 3 and 10 % | after 5 minutes | reorder replica lists, except manual ones |
//!
//! The controller acts only on these events, so manual placement is preserved between them. It rebalances only while
//! all nodes are online, none is degraded and no manual reassignment is running: a rolling restart moves nothing, and an
//! operator's plan is not disturbed.
//!
//! A new controller continues where the previous one stopped. Running and cancelled reassignments and the nodes that
//! are to receive replicas (`cluster.nodes.joining`) are in the metadata, and every node tracks the other events
//! ([`Events`]).
//!
//! Balancing never fills a disk, because brokers report their usage ([`Disks`]). If a decommission or re-replication
//! cannot proceed, the controller reports why ([`Stalls`]).

mod disks;
mod drift;
mod events;
mod racks;
mod stalls;
mod work;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chronik_controller::RequestedReassignments;
use chronik_controller::balance::{
    BalanceInput, Cause, Move, NodeReports, NodeState, Partition, UnplacedReason, balance_leaders, cancelled,
    may_need_repair, set_cancelled, set_joining,
};
use chronik_metadata::{
    CommandBatch, Delta, MetadataImage, PartitionChange, PartitionImage, ProposeError, SetConfig, Standing,
};
use chronik_types::{MonotonicMs, NodeId, Now, PartitionIndex, Term, TopicId};
use parking_lot::Mutex;

use super::Controller;
use crate::cluster::Planned;

use disks::Disks;
use drift::Drift;
use events::Events;
use stalls::{Stall, Stalls};
use work::{Work, can_move};

/// The first metadata format that distinguishes automatic from manual reassignments.
const BALANCE_FORMAT: u32 = 3;
/// The minimum time between two plans, in milliseconds, because each may scan all partitions.
const PLAN_PAUSE_MS: u64 = 1_000;
/// The polling interval while a proposal is in flight, in milliseconds.
const RETRY_MS: u64 = 100;
/// How often an obstacle is logged again, in milliseconds. Operators forget to remove throttles.
const REMINDER_MS: u64 = 86_400_000;
/// The topic configs that list throttled replicas.
const THROTTLE_LISTS: [&str; 2] =
    ["follower.replication.throttled.replicas", "leader.replication.throttled.replicas"];

type Key = (TopicId, PartitionIndex);

/// The state of automatic balancing.
#[derive(Debug, Default)]
pub(super) struct Balance {
    /// Whether an input of planning has changed.
    has_changes: AtomicBool,
    is_proposing: AtomicBool,
    /// The target replicas of each started move. A different target means that an operator has taken the partition
    /// over.
    started: Mutex<BTreeMap<Key, Vec<NodeId>>>,
    disks: Disks,
    /// Held by the controller's thread while it plans.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    events: Events,
    drift: Drift,
    work: Option<Work>,
    /// The inputs of the last plan, apart from the partitions.
    planned_for: Option<PlanInputs>,
    planned_at: Option<MonotonicMs>,
    /// Whether the last plan lacked disk space for a replica. Only disk reports, not metadata changes, show new space.
    lacks_disk_space: bool,
    /// The partitions that an operator has taken over. Cleared by the next node event.
    excluded: BTreeSet<Key>,
    /// Whether this node was the controller at the last run. Otherwise `excluded` follows the metadata.
    is_controller: bool,
    /// Why the last plan could not place urgent replicas.
    stalls: Stalls,
    /// The current obstacle, and when it was logged.
    obstacle: Option<(Obstacle, MonotonicMs)>,
}

/// The state of automatic balancing, as shown to operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BalanceStatus {
    /// `cluster.balance.enabled`.
    pub is_enabled: bool,
    /// The cause of the current plan, if there is one.
    pub cause: Option<Cause>,
    /// The number of moves that have not started.
    pub waiting_count: usize,
    /// Why a decommission or re-replication is stalled, with a remedy. Otherwise, why rebalancing is postponed.
    pub obstacle: Option<String>,
}

/// The inputs whose change requires a new plan.
#[derive(Clone, Debug, PartialEq, Eq)]
struct PlanInputs {
    states: BTreeMap<NodeId, NodeState>,
    causes: Vec<Cause>,
}

/// A reason to postpone rebalancing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Obstacle {
    Offline(NodeId),
    Degraded(NodeId),
    Reassignment,
    Throttle,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Offline(node) => write!(f, "node {node} is offline"),
            Self::Degraded(node) => write!(f, "node {node} is degraded"),
            Self::Reassignment => f.write_str("a manual reassignment is in progress"),
            Self::Throttle => f.write_str(
                "replication is throttled. Remove the throttle with kafka-reassign-partitions.sh --verify, \
                 or delete the topic configs *.replication.throttled.replicas",
            ),
        }
    }
}

impl Obstacle {
    /// Returns the first obstacle to a plan with this cause. Lost nodes and nodes being decommissioned do not count.
    fn of(image: &MetadataImage, states: &BTreeMap<NodeId, NodeState>, cause: Cause) -> Option<Self> {
        let mut staying = image.brokers().filter(|broker| !states.contains_key(&broker.id));
        let offline = staying.find_map(|broker| match (broker.is_active(), broker.automatic_standing()) {
            (false, _) => Some(Self::Offline(broker.id)),
            // A filling disk cannot wait for a repair.
            (true, Standing::Degraded) if !matches!(cause, Cause::FullDisk(_)) => {
                Some(Self::Degraded(broker.id))
            }
            (true, _) => None,
        });
        let has_reassignment = || image.moving().any(|(_, _, state)| is_moved_by_operator(state));
        let is_throttled = || THROTTLE_LISTS.iter().any(|name| image.is_config_in_use(name));
        offline
            .or_else(|| has_reassignment().then_some(Self::Reassignment))
            .or_else(|| is_throttled().then_some(Self::Throttle))
    }
}

fn is_moved_by_operator(state: &PartitionImage) -> bool {
    state.moving.as_ref().is_some_and(|moving| !moving.is_automatic)
}

impl Balance {
    pub(super) fn new(stored: &MetadataImage) -> Self {
        let state = State { events: Events::new(stored), ..State::default() };
        Self { state: Mutex::new(state), ..Self::default() }
    }

    /// Flags the metadata changes that may require a new plan, or unblock the current one.
    pub(super) fn follow_image(&self, delta: &Delta) {
        let has_moved = |change: &PartitionChange| {
            change.old.as_ref().is_none_or(|old| {
                (&old.moving, &old.replicas) != (&change.new.moving, &change.new.replicas)
                    // A completed initial sync unblocks the partition's next step, even if its reassignment cannot
                    // finish.
                    || old.moving.is_some() && old.isr != change.new.isr
                    || can_move(old) != can_move(&change.new)
            })
        };
        if !delta.brokers_changed.is_empty()
            || !delta.configs_changed.is_empty()
            || delta.partitions_changed.iter().any(has_moved)
        {
            self.has_changes.store(true, Ordering::Release);
        }
    }

    /// Returns the partitions that an operator has reassigned since their automatic move started.
    fn taken_over(&self, image: &MetadataImage) -> Vec<Key> {
        let mut taken_over = Vec::new();
        let mut started = self.started.lock();
        // Adopt the moves of earlier controllers. Skip cancelled moves, which stay automatic but target their origin.
        for (topic, index, state) in image.moving() {
            if state
                .moving
                .as_ref()
                .is_some_and(|moving| moving.is_automatic && moving.target != moving.origin)
            {
                started.insert((topic.id, index), state.target().to_vec());
            }
        }
        started.retain(|key, target| {
            let state = image.topic_by_id(key.0).and_then(|topic| topic.partition(key.1));
            let Some(state) = state else { return false };
            let is_in_progress = state.moving.as_ref().is_some_and(|moving| moving.is_automatic);
            let is_as_planned = state.target() == &**target;
            if !is_as_planned {
                taken_over.push(*key);
            }
            is_as_planned && is_in_progress
        });
        taken_over
    }
}

impl State {
    /// Returns the moves of the current plan to start now, or `None` if there is no plan or it has finished.
    fn advance(&mut self, now: MonotonicMs, image: &MetadataImage, inputs: &PlanInputs) -> Option<Vec<Move>> {
        let work = self.work.as_mut()?;
        let cause = work.cause;
        let obstacle = Obstacle::of(image, &inputs.states, cause).filter(|_| !work.is_urgent);
        if let Some(obstacle) = obstacle {
            self.wait_for(now, cause, obstacle);
            return Some(Vec::new());
        }
        self.obstacle = None;
        let started = work.begin(image);
        // A move to a lost node may never finish, even if that node once had the partition. The next plan picks another
        // node.
        let targets_lost_node = |state: &PartitionImage| {
            state.target().iter().any(|node| inputs.states.get(node) == Some(&NodeState::Gone))
        };
        let is_moving = image.moving().any(|(_, _, state)| {
            !is_moved_by_operator(state) && can_move(state) && !targets_lost_node(state)
        });
        if !started.is_empty() || is_moving || work.waiting_count() > 0 {
            return Some(started);
        }
        tracing::info!("Balancing finished: {cause}");
        self.end_work(now);
        None
    }

    fn end_work(&mut self, now: MonotonicMs) {
        let Some(Work { cause, is_urgent, .. }) = self.work.take() else { return };
        // Urgent moves ignore balance, so rebalance now.
        if is_urgent && cause != Cause::TooFewReplicas {
            self.events.schedule_rebalance(now, cause);
        }
    }

    /// Excludes partitions that an operator has reassigned or cancelled from planning, until the next node event.
    fn exclude(&mut self, taken_over: Vec<Key>) {
        if self.events.take_new_event() && !self.excluded.is_empty() {
            self.excluded.clear();
            self.planned_for = None;
        }
        self.excluded.extend(taken_over);
    }

    /// Adopts the exclusions of another controller. Only the events after them end them.
    fn adopt_excluded(&mut self, image: &MetadataImage) {
        let stored = cancelled(image);
        if stored != self.excluded {
            self.events.take_new_event();
            self.excluded = stored;
        }
    }

    /// Returns whether a plan could have moves. Only then are partitions scanned and their sizes requested.
    fn may_move(&self, now: MonotonicMs, image: &MetadataImage, inputs: &PlanInputs) -> bool {
        may_need_repair(image, &inputs.states)
            || match inputs.causes.first() {
                None => !self.drift.due(now).is_empty(),
                Some(cause) => Obstacle::of(image, &inputs.states, *cause).is_none(),
            }
    }

    /// Updates the status if no plan could have moves.
    fn skip_plan(&mut self, now: MonotonicMs, image: &MetadataImage, inputs: &PlanInputs) {
        self.lacks_disk_space = false;
        self.stalls = Stalls::default();
        match inputs
            .causes
            .first()
            .and_then(|cause| Some((*cause, Obstacle::of(image, &inputs.states, *cause)?)))
        {
            Some((cause, obstacle)) => self.wait_for(now, cause, obstacle),
            None => self.obstacle = None,
        }
    }

    /// Returns the next plan, if any is needed.
    fn plan(
        &mut self,
        now: MonotonicMs,
        image: &MetadataImage,
        inputs: &PlanInputs,
        reports: NodeReports,
    ) -> Option<Work> {
        let reports = NodeReports { states: inputs.states.clone(), ..reports };
        let observed = BalanceInput::new(image, &reports);
        let is_free = |change: &Move| {
            let state = image.topic_by_id(change.topic).and_then(|topic| topic.partition(change.index));
            let is_excluded = self.excluded.contains(&(change.topic, change.index));
            state.is_some_and(|state| Stall::of(state, is_excluded).is_none())
        };
        let mut repair = observed.repair();
        self.lacks_disk_space =
            repair.unplaced.iter().any(|unplaced| unplaced.reason == UnplacedReason::DisksFull);
        self.stalls.update(Stalls::of_repair(image, &inputs.states, &repair, &self.excluded));
        repair.moves.retain(is_free);
        let cause = repair.moves.iter().map(|change| cause_of(change, &inputs.states)).min();
        if let Some(cause) = cause {
            return Some(Work::new(cause, true, repair, reports.disks));
        }
        // A move off a node that has just returned would be cancelled as obsolete, and then planned again.
        let is_settling = |node: NodeId| {
            !inputs.states.contains_key(&node) && image.broker(node).is_some_and(|broker| broker.is_active())
        };
        if self.events.just_returned(now).any(is_settling) {
            return None;
        }
        let Some(&cause) = inputs.causes.first() else {
            return self.plan_for_drift(now, image, &observed, reports);
        };
        if let Some(obstacle) = Obstacle::of(image, &inputs.states, cause) {
            self.wait_for(now, cause, obstacle);
            return None;
        }
        self.obstacle = None;
        let mut plan = observed.plan();
        plan.moves.retain(|change| is_free(change) && !observed.is_harmful(change));
        if plan.moves.is_empty() {
            self.events.mark_done(&inputs.causes);
            return None;
        }
        Some(Work::new(cause, false, plan, reports.disks))
    }

    /// Checks for full disks and uneven leaderships. Returns whether to plan again.
    fn has_drifted(&mut self, now: MonotonicMs, image: &MetadataImage, disks: &Disks) -> bool {
        if self.work.is_some() || image.moving().any(|(_, _, state)| can_move(state)) {
            self.drift.forget_all();
            return false;
        }
        self.drift.check(now, image, |node| disks.recent(now, node))
    }

    /// Plans for a full disk or uneven leaderships. Called if no node event is pending.
    fn plan_for_drift(
        &mut self,
        now: MonotonicMs,
        image: &MetadataImage,
        observed @ BalanceInput { nodes, partitions, .. }: &BalanceInput,
        reports: NodeReports,
    ) -> Option<Work> {
        let is_placed_by_operator = |partition: &Partition| {
            let state = image.topic_by_id(partition.topic).and_then(|topic| topic.partition(partition.index));
            state.is_some_and(|state| state.wanted.is_some())
        };
        for cause in self.drift.due(now) {
            let plan = if let Cause::FullDisk(node) = cause {
                observed.relieve_disk(node)
            } else {
                balance_leaders(nodes, partitions, is_placed_by_operator)
            };
            if plan.moves.is_empty() {
                self.drift.forget(cause);
                continue;
            }
            if let Some(obstacle) = Obstacle::of(image, &reports.states, cause) {
                self.wait_for(now, cause, obstacle);
                return None;
            }
            return Some(Work::new(cause, false, plan, reports.disks));
        }
        self.obstacle = None;
        None
    }

    fn wait_for(&mut self, now: MonotonicMs, cause: Cause, obstacle: Obstacle) {
        let is_logged =
            self.obstacle.is_some_and(|(logged, at)| logged == obstacle && now < at.plus_ms(REMINDER_MS));
        if !is_logged {
            tracing::info!("Balancing is postponed ({cause}): {obstacle}");
            self.obstacle = Some((obstacle, now));
        }
    }
}

/// Returns why a move replaces or adds a replica.
fn cause_of(change: &Move, states: &BTreeMap<NodeId, NodeState>) -> Cause {
    let replaced = change.origin.iter().filter(|node| !change.target.contains(node));
    let cause = replaced.filter_map(|node| match states.get(node)? {
        NodeState::Leaving => Some(Cause::Leaving(*node)),
        NodeState::Gone => Some(Cause::Gone(*node)),
        NodeState::Active | NodeState::Frozen => None,
    });
    cause.min().unwrap_or(Cause::TooFewReplicas)
}

/// Returns the moves off lost or decommissioning nodes that are obsolete because the node has returned.
fn obsolete_moves(
    image: &MetadataImage,
    states: &BTreeMap<NodeId, NodeState>,
    returned: &BTreeSet<NodeId>,
) -> Vec<Key> {
    let moving = image.moving().filter(|(_, _, state)| {
        let Some(moving) = state.moving.as_ref().filter(|moving| moving.is_automatic) else { return false };
        let is_to_go = |node: &NodeId| returned.contains(node) && !moving.target.contains(node);
        let has_come = |node: &NodeId| !moving.origin.contains(node) && state.isr.contains(node);
        moving.origin.iter().any(is_to_go)
            && moving.origin.iter().all(|node| !states.contains_key(node))
            && !moving.target.iter().any(has_come)
    });
    moving.map(|(topic, index, _)| (topic.id, index)).collect()
}

impl Controller {
    /// Returns the current plan's progress and any obstacle.
    pub(crate) fn balance_status(&self) -> BalanceStatus {
        let state = self.balance.state.lock();
        BalanceStatus {
            is_enabled: self.cluster.balance_config().is_enabled,
            cause: state.work.as_ref().map(|work| work.cause),
            waiting_count: state.work.as_ref().map_or(0, Work::waiting_count),
            obstacle: state
                .stalls
                .describe()
                .or_else(|| state.obstacle.map(|(obstacle, _)| obstacle.to_string())),
        }
    }

    /// Starts the moves that are due. Returns when to run again.
    pub(super) fn balance(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        // Read before the image: an image that lacks the moves of the last proposal would show them as cancelled.
        let is_proposing = self.balance.is_proposing.load(Ordering::Acquire);
        let (quorum, image) = (self.cluster.metadata.quorum(), self.cluster.metadata.image());
        if quorum.term != image.applied_term() {
            return None;
        }
        let (now, config) = (now.monotonic, self.cluster.balance_config());
        let mut state = self.balance.state.lock();
        let next = state.events.update(now, &image, &config);
        let reminder = state.obstacle.map(|(_, logged_at)| logged_at.plus_ms(REMINDER_MS));
        let next = next.into_iter().chain(reminder).min();
        if !std::mem::replace(&mut state.is_controller, true) {
            state.adopt_excluded(&image);
        }
        if !quorum.is_leader || image.format_version() < BALANCE_FORMAT {
            state.events.forget_old(now);
            let State { events, excluded, .. } = std::mem::take(&mut *state);
            *state = State { events, excluded, ..State::default() };
            self.balance.started.lock().clear();
            self.balance.disks.forget();
            self.balance.has_changes.store(true, Ordering::Release);
            return None;
        }
        let again = Some(now.plus_ms(RETRY_MS));
        if is_proposing {
            return again;
        }
        state.exclude(self.balance.taken_over(&image));
        let joining = set_joining(&image, &state.events.joining_nodes());
        if let Some(command) = joining.or_else(|| set_cancelled(&image, &state.excluded)) {
            self.propose_list(quorum.term, command);
            return again;
        }
        if !config.is_enabled {
            state.work = None;
            state.drift.forget_all();
            state.stalls.update(Stalls::while_disabled(&image));
            return None;
        }
        let inputs = PlanInputs { states: state.events.states(&image), causes: state.events.due(now) };
        let may_move = state.work.is_some() || state.may_move(now, &image, &inputs);
        let next = self.request_disk_reports(now, &image, may_move).into_iter().chain(next).min();
        let has_drifted = state.has_drifted(now, &image, &self.balance.disks);
        let may_have_disk_space = state.lacks_disk_space && self.balance.disks.has_changes();
        let has_changes =
            self.balance.has_changes.swap(false, Ordering::AcqRel) || has_drifted || may_have_disk_space;
        let is_other = state.planned_for.as_ref() != Some(&inputs);
        let is_to_remind = reminder.is_some_and(|at| at <= now);
        if !has_changes && !is_other && !is_to_remind {
            return next;
        }
        let returned: BTreeSet<NodeId> = state.events.just_returned(now).collect();
        let obsolete_moves = obsolete_moves(&image, &inputs.states, &returned);
        if !obsolete_moves.is_empty() {
            self.cancel_moves(quorum.term, &image, obsolete_moves);
            return again;
        }
        if is_other {
            // The set of lost or decommissioning nodes has changed since the remaining moves were planned.
            state.end_work(now);
        }
        if let Some(work) = &mut state.work
            && let Some(reports) = self.balance.disks.new_reports(&image)
        {
            work.disks = reports.disks;
        }
        if let Some(started) = state.advance(now, &image, &inputs) {
            if !started.is_empty() {
                self.begin(quorum.term, &image, started);
                return again;
            }
            return next;
        }
        let pause_ends = state.planned_at.map(|at| at.plus_ms(PLAN_PAUSE_MS)).filter(|at| now < *at);
        if let Some(waits_until) = pause_ends.or_else(|| self.balance.disks.awaited_until(now).and(again)) {
            self.balance.has_changes.store(true, Ordering::Release);
            return Some(waits_until);
        }
        state.planned_at = Some(now);
        if may_move {
            state.work = state.plan(now, &image, &inputs, self.balance.disks.reports(&image));
        } else {
            state.skip_plan(now, &image, &inputs);
        }
        state.planned_for = Some(inputs);
        let Some(work) = &mut state.work else { return next };
        tracing::info!("Balancing started: {}: {}", work.cause, work.summary);
        let started = work.begin(&image);
        self.begin(quorum.term, &image, started);
        again
    }

    /// Proposes a new list of joining nodes or cancelled moves.
    fn propose_list(self: &Arc<Self>, term: Term, list: SetConfig) {
        self.balance.is_proposing.store(true, Ordering::Release);
        let controller = Arc::clone(self);
        let done = move |outcome: Result<_, ProposeError>| {
            if let Err(error) = outcome {
                tracing::debug!("Cannot store the state of balancing; will retry: {error}");
            }
            controller.balance.has_changes.store(true, Ordering::Release);
            controller.balance.is_proposing.store(false, Ordering::Release);
        };
        let batch = CommandBatch::new(vec![list.into()]);
        self.cluster.metadata.propose_as_leader(term, batch, Box::new(done));
    }

    /// Starts the reassignments for `moves`.
    fn begin(self: &Arc<Self>, term: Term, image: &MetadataImage, moves: Vec<Move>) {
        let controller = Arc::clone(self);
        let plan = move |image: &MetadataImage, _is_last| {
            let min_insync_of = |topic: &str| controller.cluster.min_insync_replicas(image, &topic.into());
            let mut requested = RequestedReassignments::new(image, true, &min_insync_of);
            let mut started: Vec<(Key, Vec<NodeId>)> = Vec::with_capacity(moves.len());
            for Move { topic, index, origin, target, .. } in &moves {
                let Some(topic) = image.topic_by_id(*topic) else { continue };
                if topic.partition(*index).is_some_and(|state| state.target() == &**origin) {
                    requested.balance(topic, *index, target);
                    started.push(((topic.id, *index), target.clone()));
                }
            }
            Planned { commands: requested.into_commands(), outcome: started }
        };
        self.propose_moves(term, image, plan);
    }

    /// Cancels the reassignments of these partitions.
    fn cancel_moves(self: &Arc<Self>, term: Term, image: &MetadataImage, keys: Vec<Key>) {
        tracing::info!(
            "Cancelling the reassignment of {} partitions: the node that was lost or being decommissioned is back",
            keys.len()
        );
        self.balance.started.lock().retain(|key, _| !keys.contains(key));
        let controller = Arc::clone(self);
        let plan = move |image: &MetadataImage, _is_last| {
            let min_insync_of = |topic: &str| controller.cluster.min_insync_replicas(image, &topic.into());
            let mut requested = RequestedReassignments::new(image, true, &min_insync_of);
            for (topic, index) in &keys {
                let Some(topic) = image.topic_by_id(*topic) else { continue };
                // A manual reassignment may have overtaken the first attempt of this proposal.
                if topic.partition(*index).is_some_and(|state| is_moved_by_operator(state)) {
                    continue;
                }
                if let Err(rejection) = requested.reassign(&topic.name, *index, None) {
                    tracing::debug!(
                        "Cannot cancel the reassignment of {}-{index}: {}",
                        topic.name,
                        rejection.message
                    );
                }
            }
            Planned { commands: requested.into_commands(), outcome: Vec::new() }
        };
        self.propose_moves(term, image, plan);
    }

    fn propose_moves(
        self: &Arc<Self>,
        term: Term,
        image: &MetadataImage,
        plan: impl FnMut(&MetadataImage, bool) -> Planned<Vec<(Key, Vec<NodeId>)>> + Send + 'static,
    ) {
        self.balance.is_proposing.store(true, Ordering::Release);
        let controller = Arc::clone(self);
        let done = move |outcome: Result<Vec<_>, ProposeError>| {
            match outcome {
                Ok(started) => controller.balance.started.lock().extend(started),
                Err(error) => tracing::debug!("Cannot start reassignments; will retry: {error}"),
            }
            controller.balance.has_changes.store(true, Ordering::Release);
            controller.balance.is_proposing.store(false, Ordering::Release);
        };
        self.cluster.propose_planned(Some(term), image, Box::new(plan), Box::new(done));
    }
}

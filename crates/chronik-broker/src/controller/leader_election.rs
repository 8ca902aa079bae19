//! The controller's automatic leader elections, which keep every partition on an active leader.
//!
//! Fencing moves leaderships in its own proposal. This module handles the remaining cases: brokers that register again
//! without having been fenced, partitions that wait for their last ISR member, and concurrent changes. It also runs
//! periodic preferred leader elections. Those for `__consumer_offsets` follow the rules in `coordinator_return.rs`.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_controller::{BrokerChanges, OFFSETS_TOPIC, ReportDeadlines, elections, preferred_elections};
use chronik_metadata::{Command, CommandBatch, MetadataImage, PartitionKey, ReplicaFault};
use chronik_types::{BrokerEpoch, MonotonicMs, NodeId, Now, Term};
use parking_lot::Mutex;
use rpds::RedBlackTreeMapSync;

use super::Controller;

use super::coordinator_return::CoordinatorReturns;
use super::preferred_leaders::is_elected;

/// The interval between preferred leader elections, in milliseconds.
const PREFERRED_LEADERS_MS: u64 = 5_000;

/// The maximum number of preferred leader elections per step. Each partition pauses until its clients and followers
/// find the new leader, which takes longer if many move together.
const PREFERRED_PER_STEP_MAX: usize = 500;

/// The time between two such steps, in milliseconds.
const PREFERRED_STEP_MS: u64 = 250;

/// The minimum time that a returned broker must be active before it regains leaderships, in milliseconds.
///
/// Clients back off from an unreachable broker, and would not reach their new leader there. librdkafka backs off for up
/// to 2 s after half a second of failures, and for 10 s at most. The settling time therefore grows with the time
/// offline.
const SETTLED_MS_MIN: u64 = 3_000;

/// How long a returned broker is skipped in elections if another replica can lead, in milliseconds. librdkafka resets
/// its backoff after this time (`reconnect.backoff.max.ms`).
const RECONNECT_BACKOFF_MS: u64 = 10_000;

/// The polling interval while a proposal is in flight, in milliseconds.
const RETRY_MS: u64 = 100;

/// The state of automatic leader elections.
#[derive(Debug, Default)]
pub(crate) struct LeaderElection(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The inputs for which no election is needed.
    settled: Option<ElectionInputs>,
    report_deadlines: ReportDeadlines,
    is_proposing: bool,
    preferred_at: Option<MonotonicMs>,
    /// Whether preferred elections are in flight. They wait for other brokers, so they must not delay a failover.
    is_rebalancing: bool,
    /// The active brokers with their epochs, and their return if this process observed one.
    active: BTreeMap<NodeId, (BrokerEpoch, Option<Return>)>,
    /// When each formerly active broker went offline.
    offline_since: BTreeMap<NodeId, MonotonicMs>,
    /// All brokers that this process has seen active.
    known: BTreeSet<NodeId>,
    coordinators: CoordinatorReturns,
}

/// The return of a broker.
#[derive(Clone, Copy, Debug)]
struct Return {
    at: MonotonicMs,
    /// When the broker may regain leaderships.
    settled_at: MonotonicMs,
}

impl Return {
    fn after(offline_ms: u64, now: MonotonicMs) -> Self {
        let settling_ms = offline_ms.saturating_mul(4).clamp(SETTLED_MS_MIN, RECONNECT_BACKOFF_MS);
        Self { at: now, settled_at: now.plus_ms(settling_ms) }
    }
}

impl State {
    /// Updates the set of active brokers. Returns when the last returned broker settles, if that is in the future.
    fn track_active_brokers(&mut self, now: MonotonicMs, image: &MetadataImage) -> Option<MonotonicMs> {
        let is_active = |node: &NodeId, epoch: &BrokerEpoch| {
            image.broker(*node).is_some_and(|broker| broker.is_active() && broker.epoch == *epoch)
        };
        self.active.retain(|node, (epoch, _)| {
            let is_active = is_active(node, epoch);
            if !is_active {
                self.offline_since.insert(*node, now);
            }
            is_active
        });
        for broker in image.active_brokers() {
            if let Entry::Vacant(entry) = self.active.entry(broker.id) {
                // No client is in reconnect backoff for a broker that this process sees for the first time: it may lead
                // at once.
                let has_returned = !self.known.insert(broker.id);
                let offline_ms = self.offline_since.remove(&broker.id).map_or(0, |since| now.since_ms(since));
                entry.insert((broker.epoch, has_returned.then(|| Return::after(offline_ms, now))));
            }
        }
        self.returns().map(|(_, returned)| returned.settled_at).filter(|at| now < *at).max()
    }

    fn returns(&self) -> impl Iterator<Item = (NodeId, Return)> {
        self.active.iter().filter_map(|(node, (_, returned))| Some((*node, (*returned)?)))
    }

    /// Returns the brokers that returned too recently to regain leaderships.
    fn unsettled(&self, now: MonotonicMs) -> BTreeSet<NodeId> {
        self.returns().filter(|(_, returned)| now < returned.settled_at).map(|(node, _)| node).collect()
    }

    /// Returns the brokers that returned within the last `ms` milliseconds, with their return times.
    fn returned_within(&self, ms: u64, now: MonotonicMs) -> BTreeMap<NodeId, MonotonicMs> {
        let returned = self.returns().map(|(node, returned)| (node, returned.at));
        returned.filter(|(_, since)| now.since_ms(*since) < ms).collect()
    }
}

/// The inputs of elections. Partitions are not scanned again while these are unchanged.
#[derive(Debug, PartialEq, Eq)]
struct ElectionInputs {
    term: Term,
    /// Each broker's id, epoch, and whether it is fenced or in controlled shutdown.
    brokers: Vec<(NodeId, BrokerEpoch, bool, bool)>,
    /// Each broker's offline replicas. One that was recovered late may lead again without a new registration.
    faults: Vec<RedBlackTreeMapSync<PartitionKey, ReplicaFault>>,
}

impl ElectionInputs {
    fn of(term: Term, image: &MetadataImage) -> Self {
        let brokers = image
            .brokers()
            .map(|broker| (broker.id, broker.epoch, broker.fenced, broker.in_controlled_shutdown))
            .collect();
        let faults = image.brokers().map(|broker| broker.directories.faults.clone()).collect();
        Self { term, brokers, faults }
    }
}

impl LeaderElection {
    /// Forces a new scan. Called if a metadata change may require an election.
    pub(crate) fn invalidate(&self) {
        self.0.lock().settled = None;
    }

    /// When the next election stops waiting for reports.
    pub(super) fn report_deadline(&self, now: Now) -> Option<MonotonicMs> {
        self.0.lock().report_deadlines.next().filter(|at| now.monotonic < *at)
    }

    /// Calls `access` with the coordinator return state locked.
    pub(super) fn with_coordinators<T>(&self, access: impl FnOnce(&mut CoordinatorReturns) -> T) -> T {
        access(&mut self.0.lock().coordinators)
    }
}

impl Controller {
    /// Runs the elections that are due. Returns when to run again.
    pub(super) fn run_elections(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        // Read the image under the lock, so that it is at least as new as the change that invalidated the last scan.
        let mut state = self.leader_election.0.lock();
        let (quorum, image) = (self.cluster.metadata.quorum(), self.cluster.metadata.image());
        let settled_at = state.track_active_brokers(now.monotonic, &image);
        if !quorum.is_leader || image.applied_term() != quorum.term {
            state.coordinators.forget_waiting();
            return None;
        }
        let again = Some(now.monotonic.plus_ms(RETRY_MS));
        if state.is_proposing {
            return again;
        }
        let inputs = ElectionInputs::of(quorum.term, &image);
        if state.settled.as_ref() != Some(&inputs)
            || state.report_deadlines.next().is_some_and(|at| at <= now.monotonic)
        {
            state.settled = None;
            let overdue = state.report_deadlines.update(&image, now.monotonic);
            let returned = state.returned_within(RECONNECT_BACKOFF_MS, now.monotonic);
            let broker_changes = BrokerChanges { returned, overdue, ..BrokerChanges::default() };
            let commands =
                elections(&image, &broker_changes, &|topic| self.cluster.topic_rules(&image, topic));
            if commands.is_empty() {
                state.settled = Some(inputs);
            } else {
                tracing::debug!("Electing leaders from the active replicas: {} changes", commands.len());
                state.is_proposing = true;
                drop(state);
                self.propose_elections(quorum.term, commands);
                return again;
            }
        }
        if !self.cluster.config.auto_leader_rebalance_enable {
            return None;
        }
        let interval_ms =
            self.cluster.config.leader_imbalance_check_interval_seconds.map(|it| it.saturating_mul(1_000));
        let next_check = now.monotonic.plus_ms(interval_ms.unwrap_or(PREFERRED_LEADERS_MS));
        let due = *state.preferred_at.get_or_insert(next_check);
        if now.monotonic < due {
            return Some(due);
        }
        if state.is_rebalancing {
            return again;
        }
        let unsettled = state.unsettled(now.monotonic);
        let may_return = |node: NodeId| !unsettled.contains(&node);
        // Without a fixed interval, coordinators return once their groups are stable.
        let others =
            image.displaced().filter(|(topic, _, _)| interval_ms.is_some() || &*topic.name != OFFSETS_TOPIC);
        let mut elections: Vec<_> =
            preferred_elections(&image, others, &may_return).take(PREFERRED_PER_STEP_MAX + 1).collect();
        let next = if PREFERRED_PER_STEP_MAX < elections.len() {
            now.monotonic.plus_ms(PREFERRED_STEP_MS)
        } else {
            settled_at.filter(|_| interval_ms.is_none()).unwrap_or(next_check)
        };
        state.preferred_at = Some(next);
        elections.truncate(PREFERRED_PER_STEP_MAX);
        if interval_ms.is_none() {
            elections.extend(state.coordinators.overdue(now.monotonic, &image, &may_return));
        }
        if !elections.is_empty() {
            tracing::debug!("Electing the preferred leaders of {} partitions", elections.len());
            state.is_rebalancing = true;
            drop(state);
            let controller = Arc::clone(self);
            let planned = elections.clone();
            let done = move |outcome| {
                if let Err(error) = outcome {
                    tracing::debug!("Preferred leader election failed; will retry: {error}");
                }
                let (cluster, mut state) = (&controller.cluster, controller.leader_election.0.lock());
                state.is_rebalancing = false;
                let image = cluster.metadata.image();
                if !planned.iter().any(|election| is_elected(&image, election)) {
                    // The next step would only repeat the same elections.
                    let retry_at = cluster.clock.now().monotonic.plus_ms(PREFERRED_LEADERS_MS);
                    state.preferred_at = state.preferred_at.max(Some(retry_at));
                }
            };
            self.elect_preferred(Arc::clone(&image), elections, Box::new(done));
        }
        Some(next)
    }

    /// Returns the brokers that returned so recently that clients may still be in reconnect backoff, with their return
    /// times.
    pub(super) fn just_returned(&self) -> BTreeMap<NodeId, MonotonicMs> {
        self.leader_election
            .0
            .lock()
            .returned_within(RECONNECT_BACKOFF_MS, self.cluster.clock.now().monotonic)
    }

    /// Returns the brokers that returned too recently to regain leaderships.
    pub(super) fn unsettled(&self, now: MonotonicMs) -> BTreeSet<NodeId> {
        self.leader_election.0.lock().unsettled(now)
    }

    fn propose_elections(self: &Arc<Self>, term: Term, commands: Vec<Command>) {
        let controller = Arc::clone(self);
        self.cluster.metadata.propose_as_leader(
            term,
            CommandBatch::new(commands),
            Box::new(move |outcome| {
                if let Err(error) = outcome {
                    tracing::debug!("Leader election failed; will retry: {error}");
                }
                controller.leader_election.0.lock().is_proposing = false;
            }),
        );
    }
}

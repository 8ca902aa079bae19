//! The controller's automatic leader elections, which keep every partition on an active leader.
//!
//! Fencing moves leaderships in its own proposal. This module handles the remaining cases: brokers that register again
//! without having been fenced, partitions that wait for their last ISR member, and concurrent changes. It also runs
//! periodic preferred leader elections. Those for `__consumer_offsets` follow the rules in `coordinator_return.rs`.

use std::sync::Arc;

use chronik_controller::{
    BrokerChanges, OFFSETS_TOPIC, Preferences, Ranking, ReportDeadlines, elections, preferred_elections,
};
use chronik_metadata::{
    Command, CommandBatch, MetadataImage, PartitionKey, PartitionRef, ReplicaFault, SetPartitionLeader,
};
use chronik_types::{BrokerEpoch, LogIndex, MonotonicMs, NodeId, Now, Term};
use parking_lot::Mutex;
use rpds::RedBlackTreeMapSync;

use super::Controller;

use super::coordinator_return::CoordinatorReturns;

/// The interval between preferred leader elections, in milliseconds.
const PREFERRED_LEADERS_MS: u64 = 5_000;

/// The maximum number of preferred leader elections per step. Each partition pauses until its clients and followers
/// find the new leader, which takes longer if many move together.
pub(super) const PREFERRED_PER_STEP_MAX: usize = 500;

/// The time between two such steps, in milliseconds.
pub(super) const PREFERRED_STEP_MS: u64 = 250;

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
    /// The image in which no partition needed a leader in another rack.
    racks_checked_in: Option<LogIndex>,
    coordinators: CoordinatorReturns,
}

impl State {
    /// Plans the next step of preferred elections, and one more if another step has to follow.
    fn plan_preferred(
        &mut self,
        now: MonotonicMs,
        image: &MetadataImage,
        preferences: &Preferences,
        waits_for_groups: bool,
    ) -> Vec<SetPartitionLeader> {
        let ranking = Ranking::new(image, preferences);
        let is_included =
            |(topic, _, _): &PartitionRef<'_>| !waits_for_groups || &*topic.name != OFFSETS_TOPIC;
        let count_max = PREFERRED_PER_STEP_MAX + 1;
        // The index of displaced partitions knows no racks.
        let mut elections = if ranking.has_racks() && self.racks_checked_in == Some(image.applied_index()) {
            Vec::new()
        } else if ranking.has_racks() {
            let all = image
                .topics()
                .flat_map(|topic| topic.partitions().map(move |(index, it)| (topic, index, it)));
            let elections = preferred_elections(&ranking, all.filter(is_included), count_max);
            self.racks_checked_in =
                (elections.is_empty() && preferences.settling.is_empty()).then(|| image.applied_index());
            elections
        } else {
            preferred_elections(&ranking, image.displaced().filter(is_included), count_max)
        };
        if waits_for_groups && elections.len() < count_max {
            elections.extend(self.coordinators.overdue(now, image, &ranking));
        }
        elections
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
            let broker_changes =
                BrokerChanges { preferences: self.preferences(), overdue, ..BrokerChanges::default() };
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
        // Without a fixed interval, coordinators return once their groups are stable.
        let mut elections =
            state.plan_preferred(now.monotonic, &image, &self.preferences(), interval_ms.is_none());
        let next = if PREFERRED_PER_STEP_MAX < elections.len() {
            now.monotonic.plus_ms(PREFERRED_STEP_MS)
        } else {
            self.settles_at(now.monotonic).filter(|_| interval_ms.is_none()).unwrap_or(next_check)
        };
        state.preferred_at = Some(next);
        elections.truncate(PREFERRED_PER_STEP_MAX);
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
                let has_progress = controller.is_any_fulfilled(&planned);
                let (cluster, mut state) = (&controller.cluster, controller.leader_election.0.lock());
                state.is_rebalancing = false;
                if !has_progress {
                    // The next step would only repeat the same elections.
                    let retry_at = cluster.clock.now().monotonic.plus_ms(PREFERRED_LEADERS_MS);
                    state.preferred_at = state.preferred_at.max(Some(retry_at));
                }
            };
            self.elect_preferred(Arc::clone(&image), elections, Box::new(done));
        }
        Some(next)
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

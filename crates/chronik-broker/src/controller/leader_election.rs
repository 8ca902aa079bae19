//! Elections that the controller begins by itself: a partition's leader must be in service.
//!
//! Fencing moves leaders in its own proposal. What that misses is found here: brokers that register anew without having
//! been fenced, partitions that wait for the last of their ISR, changes that crossed on the way. And from time to time
//! partitions go back to their preferred leaders; those of groups have rules of their own (`coordinator_return.rs`).

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_controller::{BrokerChanges, OFFSETS_TOPIC, elections, preferred_elections};
use chronik_metadata::{Command, CommandBatch, MetadataImage};
use chronik_types::{BrokerEpoch, MonotonicMs, NodeId, Now, Term};
use parking_lot::Mutex;

use super::Controller;

use super::coordinator_return::CoordinatorReturns;

/// How often partitions go back to their preferred leaders, in milliseconds.
const PREFERRED_LEADERS_MS: u64 = 5_000;

/// The most partitions that go back to their preferred leaders in one step. Each pauses until its clients and followers have
/// found the new leader, which takes longer the more partitions move together.
const PREFERRED_PER_STEP_MAX: usize = 500;

/// The time between two such steps, in milliseconds.
const PREFERRED_STEP_MS: u64 = 250;

/// How long a broker that has returned is in service at least before partitions go back to it, in milliseconds. Clients that could
/// not reach it leave it alone for longer each time they try, and would find their leader gone there: librdkafka for up to 2 s
/// after half a second of failures, and for 10 s at the most. So one that was away for longer settles for longer.
const SETTLED_MS_MIN: u64 = 3_000;

/// For how long one that has returned is passed over where others can lead, in milliseconds. After that time without an attempt
/// librdkafka begins anew (`reconnect.backoff.max.ms`).
const RECONNECT_BACKOFF_MS: u64 = 10_000;

/// How soon it looks again while a proposal is under way, in milliseconds.
const RETRY_MS: u64 = 100;

/// What has been seen to.
#[derive(Debug, Default)]
pub(crate) struct LeaderElection(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The state of inputs in which nothing is left to do.
    settled: Option<ElectionInputs>,
    is_proposing: bool,
    preferred_at: Option<MonotonicMs>,
    /// The brokers in service by their registration, and what is known of those that this process has seen come back.
    active: BTreeMap<NodeId, (BrokerEpoch, Option<Return>)>,
    /// Since when brokers are out of service that were in it.
    offline_since: BTreeMap<NodeId, MonotonicMs>,
    /// All that have ever been in service.
    known: BTreeSet<NodeId>,
    coordinators: CoordinatorReturns,
}

/// The return of a broker.
#[derive(Clone, Copy, Debug)]
struct Return {
    at: MonotonicMs,
    /// From then on partitions go back to it.
    settled_at: MonotonicMs,
}

impl Return {
    fn after(offline_ms: u64, now: MonotonicMs) -> Self {
        let settling_ms = offline_ms.saturating_mul(4).clamp(SETTLED_MS_MIN, RECONNECT_BACKOFF_MS);
        Self { at: now, settled_at: now.plus_ms(settling_ms) }
    }
}

impl State {
    /// Notes who is in service; when the last of them will have been for long enough, if that is to come.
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
                // No client is in reconnect backoff for a broker that this process sees for the first time: it may lead at once.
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

    /// Who has come back into service so lately that no partition goes back to them yet.
    fn unsettled(&self, now: MonotonicMs) -> BTreeSet<NodeId> {
        self.returns().filter(|(_, returned)| now < returned.settled_at).map(|(node, _)| node).collect()
    }

    /// Who has come back into service in the last so many milliseconds, and when.
    fn returned_within(&self, ms: u64, now: MonotonicMs) -> BTreeMap<NodeId, MonotonicMs> {
        let returned = self.returns().map(|(node, returned)| (node, returned.at));
        returned.filter(|(_, since)| now.since_ms(*since) < ms).collect()
    }
}

/// What elections depend on: with the same of it they are not looked at again.
#[derive(Debug, PartialEq, Eq)]
struct ElectionInputs {
    term: Term,
    /// Whether each is in service, and whether it stays there.
    brokers: Vec<(NodeId, BrokerEpoch, bool, bool)>,
}

impl ElectionInputs {
    fn of(term: Term, image: &MetadataImage) -> Self {
        let brokers = image
            .brokers()
            .map(|broker| (broker.id, broker.epoch, broker.fenced, broker.in_controlled_shutdown))
            .collect();
        Self { term, brokers }
    }
}

impl LeaderElection {
    /// Configs have changed, and with them perhaps who may lead; or a partition is new, or has no leader in service.
    pub(crate) fn invalidate(&self) {
        self.0.lock().settled = None;
    }

    /// Looks at, or notes, what waits for groups to come to rest.
    pub(super) fn with_coordinators<T>(&self, access: impl FnOnce(&mut CoordinatorReturns) -> T) -> T {
        access(&mut self.0.lock().coordinators)
    }
}

impl Controller {
    /// Sees to it that partitions are led by brokers in service; says when to look again.
    pub(super) fn run_elections(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        // An image that is looked at under the lock is as new as whatever has asked for another look.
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
        if state.settled.as_ref() != Some(&inputs) {
            let returned = state.returned_within(RECONNECT_BACKOFF_MS, now.monotonic);
            let broker_changes = BrokerChanges { returned, ..BrokerChanges::default() };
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
        let due = *state.preferred_at.get_or_insert(now.monotonic.plus_ms(PREFERRED_LEADERS_MS));
        if now.monotonic < due {
            return Some(due);
        }
        let unsettled = state.unsettled(now.monotonic);
        let may_return = |node: NodeId| !unsettled.contains(&node);
        let others = image.topics().filter(|topic| &*topic.name != OFFSETS_TOPIC);
        let elections = preferred_elections(&image, others, &may_return);
        let next = if PREFERRED_PER_STEP_MAX < elections.len() {
            now.monotonic.plus_ms(PREFERRED_STEP_MS)
        } else {
            settled_at.unwrap_or_else(|| now.monotonic.plus_ms(PREFERRED_LEADERS_MS))
        };
        state.preferred_at = Some(next);
        let mut commands: Vec<Command> =
            elections.into_iter().take(PREFERRED_PER_STEP_MAX).map(Command::from).collect();
        commands.extend(state.coordinators.overdue(now.monotonic, &image, &may_return));
        if !commands.is_empty() {
            tracing::debug!("Electing the preferred leaders of {} partitions", commands.len());
            state.is_proposing = true;
            drop(state);
            self.propose_elections(quorum.term, commands);
        }
        Some(next)
    }

    /// Who has come back into service so lately that some clients do not try to reach it yet, and when.
    pub(super) fn just_returned(&self) -> BTreeMap<NodeId, MonotonicMs> {
        self.leader_election
            .0
            .lock()
            .returned_within(RECONNECT_BACKOFF_MS, self.cluster.clock.now().monotonic)
    }

    /// Who has come back into service so lately that no partition goes back to them yet.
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

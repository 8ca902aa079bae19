//! When the automatic standings begin and end (ADR 96).
//!
//! | standing | begins | ends |
//! |---|---|---|
//! | settling | the node returns | after 3 to 10 s, once it has caught up everywhere; at most after 10 minutes |
//! | unstable | at its third unplanned fencing in 10 minutes | after two periods without one |
//! | degraded | it is blamed for its paths (`paths.rs`) | after one period of good paths |
//!
//! A period has 30 s. Each relapse doubles it, and no standing waits for more than 30 periods. Every node keeps this
//! history, so that a new controller has it too.

mod paths;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use chronik_metadata::{
    BrokerImage, Impairment, MetadataImage, PathReports, Roles, SetImpairment, Standing, UNREACHABLE_MS,
};
use chronik_types::{BrokerEpoch, MonotonicMs, NodeId};

use paths::Paths;

/// The minimum time that a returned broker settles, in milliseconds.
///
/// Clients back off from an unreachable broker, and would not reach their new leader there. librdkafka backs off for up
/// to 2 s after half a second of failures, and for 10 s at most. The settling time therefore grows with the time
/// offline.
const SETTLING_MS_MIN: u64 = 3_000;
/// librdkafka's `reconnect.backoff.max.ms`.
const RECONNECT_BACKOFF_MS: u64 = 10_000;
/// How long a broker settles if it does not catch up, in milliseconds.
const SETTLING_MS_MAX: u64 = 600_000;

/// A node is unstable after this many unplanned fencings within this many periods.
const UNSTABLE_FENCING_COUNT: usize = 3;
const FENCING_PERIODS: u64 = 20;
/// The longest wait for the end of a standing, and the time after its end in which a new one is a relapse.
const PERIODS_MAX: u64 = 30;
/// A node is degraded once it has been blamed for this fraction of a period. Reports do not arrive together.
const BLAME_PERIOD_DIVISOR: u64 = 15;
/// A node is not blamed for this fraction of a period after the others were slow too. Medians do not recover together.
const SHARED_DELAY_PERIOD_DIVISOR: u64 = 5;
/// How many times slower than the others' paths those of a node must be for it to become degraded, and to stay so.
const BLAME_FACTOR: u32 = 5;
const RETAIN_FACTOR: u32 = 2;

/// The settings of automatic demotion.
#[derive(Clone, Copy, Debug)]
pub struct DemotionSettings {
    /// `cluster.demote.enabled`.
    pub is_enabled: bool,
    /// `cluster.demote.latency.ms`.
    pub latency_ms: u32,
    /// The length of a period, in milliseconds.
    pub period_ms: u64,
}

/// What one process has observed of all nodes.
#[derive(Debug, Default)]
pub struct NodeHistory(BTreeMap<NodeId, Observed>);

#[derive(Debug, Default)]
struct Observed {
    /// Its epoch, while it is active.
    active_in: Option<BrokerEpoch>,
    /// When it stopped being active, if this process has seen it active.
    offline_since: Option<MonotonicMs>,
    settling: Option<Settling>,
    /// Its last unplanned fencings, oldest first.
    fencings: VecDeque<MonotonicMs>,
    /// Since when it is impaired.
    impaired_since: Option<MonotonicMs>,
    /// When its last impairment ended.
    recovered_at: Option<MonotonicMs>,
    relapse_count: u32,
    /// On the controller, since when it has been blamed, or has had good paths although it is degraded.
    blamed_since: Option<MonotonicMs>,
    good_since: Option<MonotonicMs>,
    /// On the controller, when its paths were last slow, but not much slower than the slow paths of the others.
    shared_delay_at: Option<MonotonicMs>,
}

#[derive(Clone, Copy, Debug)]
struct Settling {
    since: MonotonicMs,
    /// When clients can be expected to reach the broker.
    reachable_at: MonotonicMs,
}

impl NodeHistory {
    /// Observes an image. `counts_fencings` is false after this node has lost the quorum, which fences healthy nodes.
    pub fn observe(
        &mut self,
        now: MonotonicMs,
        image: &MetadataImage,
        counts_fencings: bool,
        period_ms: u64,
    ) {
        self.0.retain(|node, _| image.registration(*node).is_some());
        for broker in image.registrations() {
            let observed = self.0.entry(broker.id).or_default();
            observed.follow_activity(now, broker, counts_fencings);
            // It may have stopped before this process started, and will have to catch up.
            if !broker.is_active() && 0 < image.node_counts(broker.id).out_of_sync {
                observed.offline_since.get_or_insert(now);
            }
            observed.settling.take_if(|it| {
                it.reachable_at <= now && has_caught_up(image, broker)
                    || SETTLING_MS_MAX <= now.since_ms(it.since)
            });
            observed.follow_impairment(now, broker, period_ms);
        }
    }

    /// The settling brokers, and when they returned.
    pub fn settling(&self) -> BTreeMap<NodeId, MonotonicMs> {
        self.0.iter().filter_map(|(node, observed)| Some((*node, observed.settling?.since))).collect()
    }

    /// When the last broker that clients may not reach yet can settle.
    pub fn settles_at(&self, now: MonotonicMs) -> Option<MonotonicMs> {
        self.0.values().filter_map(|it| Some(it.settling?.reachable_at)).filter(|at| now < *at).max()
    }

    /// On the controller, returns the next change of an impairment. Call it regularly, with the image that was last
    /// observed. There is one change at a time, so that LEAD-3 is checked against all earlier ones.
    pub fn next_change(
        &mut self,
        now: MonotonicMs,
        image: &MetadataImage,
        reports: &PathReports,
        settings: DemotionSettings,
    ) -> Option<SetImpairment> {
        let (paths, mut change) = (Paths::new(now, image, reports), None);
        for broker in image.registrations() {
            let Some(observed) = self.0.get_mut(&broker.id) else { continue };
            let degraded = observed
                .degradation(now, broker, &paths, settings)
                .filter(|_| may_be_degraded(image, broker));
            let is_unstable =
                observed.is_unstable(now, broker, settings.period_ms) && may_be_unstable(image, broker);
            let unstable = || is_unstable.then(Impairment::default);
            let wanted =
                degraded.or_else(unstable).map(|it| Impairment { is_enforced: settings.is_enabled, ..it });
            if wanted != broker.impairment {
                change.get_or_insert(SetImpairment::new(broker.id, wanted));
            }
        }
        change
    }

    /// Forgets the controller's verdicts on paths, because this node is not the controller.
    pub fn forget_paths(&mut self) {
        for observed in self.0.values_mut() {
            (observed.blamed_since, observed.good_since) = (None, None);
        }
    }
}

impl Observed {
    fn follow_activity(&mut self, now: MonotonicMs, broker: &BrokerImage, counts_fencings: bool) {
        let active_in = broker.is_active().then_some(broker.epoch);
        if active_in == self.active_in {
            return;
        }
        if self.active_in.is_some() {
            (self.offline_since, self.settling) = (Some(now), None);
            // A dedicated controller does not announce its graceful shutdown.
            if counts_fencings && !broker.in_controlled_shutdown && broker.roles() != Roles::Controller {
                self.fencings.push_back(now);
                self.fencings.drain(..self.fencings.len().saturating_sub(UNSTABLE_FENCING_COUNT));
            }
        }
        self.active_in = active_in;
        // No client is in reconnect backoff for a broker that this process sees for the first time.
        if let Some(since) = self.offline_since.filter(|_| active_in.is_some()) {
            let backoff_ms =
                now.since_ms(since).saturating_mul(4).clamp(SETTLING_MS_MIN, RECONNECT_BACKOFF_MS);
            self.settling = Some(Settling { since: now, reachable_at: now.plus_ms(backoff_ms) });
        }
    }

    fn follow_impairment(&mut self, now: MonotonicMs, broker: &BrokerImage, period_ms: u64) {
        if broker.impairment.is_some() && self.impaired_since.is_none() {
            let is_relapse = self.recovered_at.is_some_and(|at| now.since_ms(at) < PERIODS_MAX * period_ms);
            self.relapse_count = if is_relapse { self.relapse_count.saturating_add(1) } else { 0 };
            self.impaired_since = Some(now);
        } else if broker.impairment.is_none() && self.impaired_since.take().is_some() {
            (self.recovered_at, self.blamed_since) = (Some(now), None);
        }
    }

    /// The length of `count` periods after the relapses so far, in milliseconds.
    fn wait_ms(&self, count: u64, period_ms: u64) -> u64 {
        2_u64.saturating_pow(self.relapse_count).saturating_mul(count).min(PERIODS_MAX) * period_ms
    }

    fn is_unstable(&self, now: MonotonicMs, broker: &BrokerImage, period_ms: u64) -> bool {
        let last = self.fencings.back().copied();
        let is_recent = |at: MonotonicMs| now.since_ms(at) < self.wait_ms(2, period_ms);
        if broker.impairment.as_ref().is_some_and(|it| it.standing() == Standing::Unstable) {
            return last.max(self.impaired_since).is_some_and(is_recent);
        }
        self.fencings.len() == UNSTABLE_FENCING_COUNT
            && self.recovered_at < last
            && last.zip(self.fencings.front()).is_some_and(|(last, first)| {
                is_recent(last) && last.since_ms(*first) <= FENCING_PERIODS * period_ms
            })
    }

    /// Returns the impairment of a node that becomes or stays degraded.
    fn degradation(
        &mut self,
        now: MonotonicMs,
        broker: &BrokerImage,
        paths: &Paths,
        settings: DemotionSettings,
    ) -> Option<Impairment> {
        let evidence = paths.evidence(broker.id);
        let is_measured = evidence.is_some();
        let evidence = evidence.filter(|it| settings.latency_ms < it.wait_ms);
        let others_ms = evidence.as_ref().and_then(|_| paths.median_without(broker.id));
        let ratio = evidence.as_ref().zip(others_ms).map(|(it, others_ms)| it.wait_ms / others_ms.max(1));
        if let Some(current) = degradation_of(broker) {
            // A dead node must not keep others from being degraded (LEAD-3).
            let is_good = broker.fenced
                || is_measured && (evidence.is_none() || ratio.is_some_and(|it| it < RETAIN_FACTOR));
            self.good_since = is_good.then(|| self.good_since.unwrap_or(now));
            let wait_ms = self.wait_ms(1, settings.period_ms);
            // The first evidence stays, unless the probes that were slow have failed since.
            let unreachable_ms = evidence.map(|it| it.wait_ms).filter(|it| *it == UNREACHABLE_MS);
            let kept = Impairment { wait_ms: unreachable_ms.unwrap_or(current.wait_ms), ..current.clone() };
            return self.good_since.is_none_or(|since| now.since_ms(since) < wait_ms).then_some(kept);
        }
        if Some(settings.latency_ms) < others_ms && ratio < Some(BLAME_FACTOR) {
            self.shared_delay_at = Some(now);
        }
        let is_recent = |at| now.since_ms(at) < settings.period_ms / SHARED_DELAY_PERIOD_DIVISOR;
        let is_excused = self.settling.is_some() || self.shared_delay_at.is_some_and(is_recent);
        let blame = evidence.filter(|it| 2 <= it.waiting.len() && Some(BLAME_FACTOR) <= ratio && !is_excused);
        (self.blamed_since, self.good_since) =
            (blame.as_ref().map(|_| self.blamed_since.unwrap_or(now)), None);
        let blame = blame.filter(|_| {
            self.blamed_since
                .is_some_and(|since| settings.period_ms / BLAME_PERIOD_DIVISOR <= now.since_ms(since))
        })?;
        let mut waiting_nodes: Vec<i32> = blame.waiting.into_iter().map(NodeId::get).collect();
        waiting_nodes.sort_unstable();
        Some(Impairment { waiting_nodes, wait_ms: blame.wait_ms, is_enforced: false })
    }
}

/// The impairment of a degraded broker, enforced or not.
fn degradation_of(broker: &BrokerImage) -> Option<&Impairment> {
    broker.impairment.as_ref().filter(|it| it.standing() == Standing::Degraded)
}

/// Whether a broker is in all ISRs, except those of new replicas and of replicas that are offline or full.
fn has_caught_up(image: &MetadataImage, broker: &BrokerImage) -> bool {
    let behind_count =
        image.node_counts(broker.id).out_of_sync.saturating_sub(broker.directories.faults.size());
    behind_count == 0
        || behind_count <= image.moving().filter(|(_, _, state)| state.is_copying(broker.id)).count()
}

/// LEAD-3: degraded nodes are a minority of the brokers, and are one node or in one rack.
fn may_be_degraded(image: &MetadataImage, broker: &BrokerImage) -> bool {
    let others = image.brokers().filter(|it| it.id != broker.id && degradation_of(it).is_some());
    let racks: Vec<_> = others.map(|other| other.rack.as_ref()).collect();
    2 * (racks.len() + 1) < image.brokers().count()
        && racks.iter().all(|rack| rack.is_some() && *rack == broker.rack.as_ref())
}

/// Unstable nodes are a minority too. Otherwise an overloaded cluster would move all leaderships to one node.
fn may_be_unstable(image: &MetadataImage, broker: &BrokerImage) -> bool {
    let others = image.brokers().filter(|it| it.id != broker.id && it.impairment.is_some());
    2 * (others.count() + 1) < image.brokers().count()
}

/// Describes an impairment with its evidence, as in "node 3 is degraded: nodes 1 and 2 wait 400 ms for it".
pub fn describe_impairment(node: NodeId, impairment: &Impairment) -> String {
    let Some((last, others)) = impairment.waiting_nodes.split_last() else {
        return format!(
            "node {node} is unstable: it was fenced {UNSTABLE_FENCING_COUNT} times within 10 minutes"
        );
    };
    let others: Vec<String> = others.iter().map(ToString::to_string).collect();
    let nodes = format!("node {node} is degraded: nodes {} and {last}", others.join(", "));
    match impairment.wait_ms {
        UNREACHABLE_MS => format!("{nodes} cannot reach its Kafka port, or it cannot reach theirs"),
        wait_ms => format!("{nodes} wait {wait_ms} ms for it, more than cluster.demote.latency.ms"),
    }
}

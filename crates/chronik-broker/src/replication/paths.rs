//! Measures how long this broker waits for each other one, and reports that to the controller (ADR 96).
//!
//! Each interval gives one sample of a probe's round trip, and one of the time that the other broker took to replicate.
//! The report has their medians. A broker's samples are dropped when it stops being active, so a restart leaves none.
//!
//! No probe counts as faster than this broker's own timer was late. Otherwise two brokers that pause at the same moments
//! would seem fast to each other, and blame a third that is no slower.
//!
//! A path may drop only large packets, as with a wrong MTU. So some probes are large in both directions: the first, every
//! tenth, each after a failed one, and all from or to an impaired node.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use chronik_metadata::{PathDelay, STANDING_FORMAT, UNREACHABLE_MS};
use chronik_protocol::frame::encode_request;
use chronik_protocol::messages::OffsetForLeaderEpochRequest;
use chronik_protocol::messages::offset_for_leader_epoch_request::OffsetForLeaderTopic;
use chronik_types::{BrokerEpoch, MonotonicMs, NodeId};
use parking_lot::Mutex;

use super::ReplicaFetchers;
use crate::peer::{CLIENT_ID, PeerChannel, endpoint_of};

/// The number of samples in a median. A path is reported once it has more than half of them.
const SAMPLES_MAX: usize = 10;
/// Fewer brokers cannot tell which of them is to blame.
const BROKERS_MIN: usize = 3;
/// How far the timer that measures lateness moves within each interval, in thousandths. The golden ratio matches no
/// period of pauses.
const PHASE_STEP: u64 = 618;
const PROBE_VERSION: i16 = 4;
/// The size of a large probe. It exceeds a jumbo frame, but fits into TCP's initial window.
const LARGE_PROBE_BYTES: usize = 10_000;
/// The number of small probes between two large ones.
const SMALL_PROBE_COUNT: u8 = 9;
/// A broker counts as unreachable once a probe has waited for this many intervals.
const STALLED_INTERVALS: u64 = 5;

/// The paths to the other active brokers.
#[derive(Default)]
pub(super) struct Paths(Mutex<State>);

#[derive(Default)]
struct State {
    next_sample_at: MonotonicMs,
    /// Where in the interval the last timer was due, in thousandths.
    phase: u64,
    /// How late it was.
    late_ms: u32,
    by_node: BTreeMap<(NodeId, BrokerEpoch), Path>,
}

#[derive(Default)]
struct Path {
    probe: Probe,
    /// Whether the last probe that has ended failed.
    has_failed: bool,
    /// Whether that probe was large.
    was_large: bool,
    /// The number of small probes before the next large one.
    small_count: u8,
    /// The samples of the probe and of the replication, oldest first.
    samples: VecDeque<[u32; 2]>,
}

impl Path {
    /// Whether this broker could fetch from the other one, if that is known.
    fn is_usable(&self, now: MonotonicMs, stalled_ms: u64) -> Option<bool> {
        let is_stalled = matches!(self.probe, Probe::SentAt(at) if stalled_ms <= now.since_ms(at));
        if self.has_failed || is_stalled { Some(false) } else { self.was_large.then_some(true) }
    }

    /// Starts a probe, and returns whether it is large.
    fn begin_probe(&mut self, now: MonotonicMs, is_suspected: bool) -> bool {
        let is_large = is_suspected || self.has_failed || self.small_count == 0;
        self.small_count = if is_large { SMALL_PROBE_COUNT } else { self.small_count - 1 };
        self.probe = Probe::SentAt(now);
        is_large
    }
}

#[derive(Clone, Copy, Default)]
enum Probe {
    #[default]
    None,
    SentAt(MonotonicMs),
    TookMs(u32),
}

/// The followers' delays in the partitions that one check has visited.
#[derive(Default)]
pub(super) struct ReplicationDelays(BTreeMap<NodeId, Vec<u32>>);

impl ReplicationDelays {
    pub(super) fn record(&mut self, follower: NodeId, delay_ms: u64) {
        self.0.entry(follower).or_default().push(bounded(delay_ms));
    }
}

fn bounded(delay_ms: u64) -> u32 {
    u32::try_from(delay_ms).unwrap_or(UNREACHABLE_MS)
}

/// The lower median, or 0.
fn median(mut values: Vec<u32>) -> u32 {
    let middle = values.len().saturating_sub(1) / 2;
    if values.is_empty() { 0 } else { *values.select_nth_unstable(middle).1 }
}

impl ReplicaFetchers {
    /// If the interval has ended, takes the samples, reports the medians, and sends the next probes.
    pub(super) fn measure_paths(self: &Arc<Self>, now: MonotonicMs, mut delays: ReplicationDelays) {
        let (image, mut state) = (self.cluster.metadata.image(), self.paths.0.lock());
        if now < state.next_sample_at {
            return;
        }
        state.next_sample_at = now.plus_ms(self.cluster.config.probe_interval_ms);
        let active: Vec<_> = image.active_brokers().map(|broker| (broker.id, broker.epoch)).collect();
        let own = self.cluster.epoch_in(&image).map(|epoch| (self.cluster.node_id(), epoch));
        let is_measuring = STANDING_FORMAT <= image.format_version()
            && 1 < active.len()
            && own.is_some_and(|own| active.contains(&own));
        let is_impaired = |node| image.broker(node).is_some_and(|it| it.impairment.is_some());
        let late_ms = std::mem::take(&mut state.late_ms);
        state.phase = (state.phase + PHASE_STEP) % 1_000;
        let due_at = now.plus_ms(self.cluster.config.probe_interval_ms * state.phase / 1_000);
        let mut before = std::mem::take(&mut state.by_node);
        let (mut report, mut idle) = (Vec::new(), Vec::new());
        for key @ (node, _) in active.into_iter().filter(|other| is_measuring && Some(*other) != own) {
            let path = state.by_node.entry(key).or_insert(before.remove(&key).unwrap_or_default());
            let probe_ms = match path.probe {
                Probe::None => None,
                _ if path.has_failed => Some(UNREACHABLE_MS),
                Probe::SentAt(at) => Some(bounded(now.since_ms(at))),
                Probe::TookMs(took_ms) => Some(took_ms),
            };
            let probe_ms = probe_ms.map(|it| it.max(late_ms));
            path.samples.extend(probe_ms.map(|it| [it, median(delays.0.remove(&node).unwrap_or_default())]));
            path.samples.drain(..path.samples.len().saturating_sub(SAMPLES_MAX));
            if SAMPLES_MAX / 2 < path.samples.len() {
                let [probe_ms, replication_ms] =
                    [0, 1].map(|at| median(path.samples.iter().map(|it| it[at]).collect()));
                report.push(PathDelay { to: node, probe_ms, replication_ms });
            }
            if !matches!(path.probe, Probe::SentAt(_)) {
                let is_large =
                    path.begin_probe(now, is_impaired(node) || is_impaired(self.cluster.node_id()));
                idle.extend(endpoint_of(&image, node).map(|address| (key, address, is_large)));
            }
        }
        let stalled_ms = STALLED_INTERVALS * self.cluster.config.probe_interval_ms;
        let known = state.by_node.iter().filter_map(|(key, it)| Some((*key, it.is_usable(now, stalled_ms)?)));
        *self.cluster.usable_paths.lock() = known.collect();
        drop(state);
        if is_measuring {
            self.measure_lateness(due_at);
        }
        if !report.is_empty() && BROKERS_MIN <= image.brokers().count() {
            self.cluster.metadata.report_paths(report);
        }
        for (key, address, is_large) in idle {
            self.probe(key, address, now, is_large);
        }
    }

    fn measure_lateness(self: &Arc<Self>, due_at: MonotonicMs) {
        let fetchers = Arc::downgrade(self);
        self.cluster.timers.run_at(due_at, move |now| {
            if let Some(fetchers) = fetchers.upgrade() {
                fetchers.paths.0.lock().late_ms = bounded(now.monotonic.since_ms(due_at));
            }
        });
    }

    /// Sends a request without partitions, whose response repeats its topic names. `ApiVersions` would mark the connection
    /// as a client's, and so subject it to the connection limits.
    fn probe(
        self: &Arc<Self>,
        key: (NodeId, BrokerEpoch),
        address: (String, u16),
        sent_at: MonotonicMs,
        is_large: bool,
    ) {
        let padding = || OffsetForLeaderTopic { topic: "-".repeat(LARGE_PROBE_BYTES), ..Default::default() };
        let topics = is_large.then(padding).into_iter().collect();
        let request = OffsetForLeaderEpochRequest { topics, ..Default::default() };
        let Ok(frame) = encode_request(0, Some(CLIENT_ID), &request, PROBE_VERSION) else { return };
        let fetchers = Arc::downgrade(self);
        let done = move |response: Result<_, _>| {
            let Some(fetchers) = fetchers.upgrade() else { return };
            let took_ms = bounded(fetchers.cluster.clock.now().monotonic.since_ms(sent_at));
            if let Some(path) = fetchers.paths.0.lock().by_node.get_mut(&key) {
                path.probe = Probe::TookMs(took_ms);
                (path.has_failed, path.was_large) = (response.is_err(), is_large);
            }
        };
        self.peers.call(key.0, PeerChannel::Probes, address, frame, Box::new(done));
    }
}

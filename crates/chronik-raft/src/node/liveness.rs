//! Broker liveness: every node sends broker heartbeats to the leader, which compares them with the image.
//!
//! The leader takes no action itself. It reports each difference to a listener, repeatedly until it is resolved, and
//! the listener proposes fencing or unfencing. So a lost proposal is retried, and a new leader needs no state from the
//! old one.
//!
//! A new leader gives every broker a full session timeout, and a leader that was paused does not count the pause: it
//! must not mistake its own absence for theirs. Only heartbeats from the registered incarnation count. A delayed
//! message from an earlier process keeps no session alive, and a later process counts only once it has registered.

use std::collections::{BTreeMap, BTreeSet};

use chronik_metadata::{BrokerImage, LivenessChange, PathDelay, PathReports};
use chronik_types::{BrokerEpoch, MonotonicMs, NodeId, Term};

use super::RaftNode;
use crate::frame::Body;
use crate::store::{node_id, raft_id};

/// The default heartbeat interval of an unfenced broker: a sixth of the session timeout, so that five may be lost.
pub const HEARTBEAT_MS: u64 = 300;

/// The heartbeat interval of a fenced broker that is waiting to be unfenced.
pub const FENCED_HEARTBEAT_MS: u64 = 100;

/// The default broker session timeout. Including the failover that follows, a client with a one-second request timeout
/// reaches the new leader with its third request.
pub const SESSION_TIMEOUT_MS: u64 = 1_800;

/// The interval for reporting an unresolved liveness change again.
pub const LIVENESS_CHECK_MS: u64 = 500;

/// The session timeout that a new leader gives the previous leader's broker, from when it takes over. The session never
/// ends before the longest possible lease from that node's last message. It can be short because the node has already
/// been silent for an election timeout, and a live broker sends a heartbeat to a new leader immediately.
pub const FORMER_LEADER_MS: u64 = 1_000;

/// A leader whose thread did not run for longer than this counts as having been paused.
const PAUSE_MS: u64 = 500;

/// The state for sending and tracking broker heartbeats.
#[derive(Default)]
pub(super) struct Liveness {
    /// The incarnation of this node's broker, once it is set.
    own_incarnation: Option<u128>,
    last_heartbeat: Option<MonotonicMs>,
    /// The receiver of the last heartbeat.
    heartbeat_to: u64,
    /// The current term, and when this node learned of it.
    term_since: (Term, MonotonicMs),
    last_heartbeats: BTreeMap<NodeId, LastHeartbeat>,
    /// The term and the broker epoch of each broker's last heartbeat, also from before the tracking began.
    heard: BTreeMap<NodeId, (Term, BrokerEpoch)>,
    /// The brokers whose processes have exited, with the broker epoch and the time of detection. The epoch keeps an old
    /// observation, made under another leader, from applying to a later process.
    gone: BTreeMap<NodeId, (BrokerEpoch, MonotonicMs)>,
    /// The leader that this node last followed, and the time of its last message.
    former_leader: Option<(NodeId, MonotonicMs)>,
    /// The term in which this node tracks heartbeats as the leader, and since when.
    tracking: Option<(Term, MonotonicMs)>,
    last_run: Option<MonotonicMs>,
    /// When each liveness change was last reported.
    reported: BTreeMap<LivenessChange, MonotonicMs>,
    /// Whether a heartbeat or an image change has arrived since the last comparison.
    stale: bool,
    next_check: Option<MonotonicMs>,
    /// The delays that have arrived since the driver last took them.
    path_reports: PathReports,
}

/// The last heartbeat of a broker.
#[derive(Clone, Copy)]
struct LastHeartbeat {
    at: MonotonicMs,
    incarnation: u128,
    broker_epoch: i64,
    /// Whether the broker was fenced at the time. A heartbeat from before the fencing does not show that it has
    /// returned.
    fenced: bool,
    /// The commit index at its first heartbeat in this state, until it has applied that index.
    catching_up_to: Option<u64>,
}

impl RaftNode {
    /// Sets the incarnation of this node's broker. Heartbeats start once that incarnation has registered.
    pub fn set_broker_incarnation(&mut self, incarnation: u128) {
        self.liveness.own_incarnation = Some(incarnation);
        self.liveness.last_heartbeat = None;
    }

    /// Reports that a node's process has exited: its connection closed and a reconnect was refused.
    pub fn peer_gone(&mut self, node: NodeId) {
        if let Some(broker) = self.image.registration(node) {
            self.liveness.gone.insert(node, (broker.epoch, self.now));
            self.liveness.stale = true;
        }
    }

    /// The registration of this node's broker, if it belongs to the running process.
    pub(super) fn own_registration(&self) -> Option<&BrokerImage> {
        let broker = self.image.registration(self.config.node_id)?;
        (Some(broker.incarnation) == self.liveness.own_incarnation).then_some(broker)
    }

    /// Sends a broker heartbeat to the leader if one is due.
    pub(super) fn pump_heartbeat(&mut self, now: MonotonicMs) -> bool {
        if self.liveness.term_since.0 != self.term() {
            self.liveness.term_since = (self.term(), now);
        }
        let leader = self.leadership().leader;
        let Some(broker) = self.own_registration() else { return false };
        let (broker_epoch, incarnation) = (broker.epoch.get(), broker.incarnation);
        let (to, due) = (self.liveness.heartbeat_to, self.heartbeat_due());
        // A new leader has not received any heartbeat yet.
        let is_due = to != leader || due.is_none_or(|due| due <= now);
        if leader == 0 || leader == raft_id(self.config.node_id) || !is_due {
            return false;
        }
        self.liveness.heartbeat_to = leader;
        let applied_index = self.image.applied_index().get();
        let is_sent = self.send_frame(leader, Body::Heartbeat { broker_epoch, incarnation, applied_index });
        self.liveness.last_heartbeat = is_sent.then_some(now);
        is_sent
    }

    /// Counts a lease request as a heartbeat, because the broker extends its lease when it gets the reply (ADR 13).
    pub(super) fn on_lease_request(&mut self, node: NodeId) {
        let now = self.now;
        if let Some(latest) = self.liveness.last_heartbeats.get_mut(&node) {
            latest.at = now;
        }
    }

    /// When the next heartbeat is due, after one that was sent.
    fn heartbeat_due(&self) -> Option<MonotonicMs> {
        let (fenced, last) = (self.own_registration()?.fenced, self.liveness.last_heartbeat?);
        let interval_ms_max = if fenced {
            FENCED_HEARTBEAT_MS
        } else if last < self.liveness.term_since.1.plus_ms(SESSION_TIMEOUT_MS) {
            // A new controller may have the default session timeout, and counts lease requests only after a heartbeat.
            HEARTBEAT_MS
        } else {
            u64::MAX
        };
        Some(last.plus_ms(self.timeouts.heartbeat_ms().min(interval_ms_max)))
    }

    /// Handles a broker heartbeat.
    pub(super) fn on_heartbeat(&mut self, from: u64, heartbeat: (i64, u128, u64)) {
        let (broker_epoch, incarnation, applied_index) = heartbeat;
        let Some(node) = node_id(from).filter(|_| self.is_leader()) else { return };
        let Some(registered) = self
            .image
            .registration(node)
            .filter(|broker| broker.incarnation == incarnation && broker.epoch.get() == broker_epoch)
        else {
            return;
        };
        self.liveness.heard.insert(node, (self.term(), registered.epoch));
        let first = LastHeartbeat {
            at: self.now,
            incarnation,
            broker_epoch,
            fenced: registered.fenced,
            catching_up_to: Some(self.raw.raft.raft_log.committed),
        };
        let latest = self.liveness.last_heartbeats.entry(node).or_insert(first);
        let same_broker = latest.incarnation == incarnation && latest.broker_epoch == broker_epoch;
        if !same_broker || latest.fenced != first.fenced {
            *latest = first;
        }
        latest.at = self.now;
        if latest.catching_up_to.is_some_and(|target| target <= applied_index) {
            latest.catching_up_to = None;
        }
        self.liveness.gone.remove(&node);
        self.liveness.stale = true;
    }

    /// See [`MetadataLog::report_paths`](chronik_metadata::MetadataLog::report_paths).
    pub(crate) fn report_paths(&mut self, now: MonotonicMs, delays: Vec<PathDelay>) {
        if self.is_leader() {
            self.liveness.path_reports.insert(self.config.node_id, (now, delays));
        } else if self.leader().is_some() {
            self.send_frame(self.leadership().leader, Body::Paths(delays));
        }
    }

    pub(super) fn on_path_report(&mut self, from: NodeId, delays: Vec<PathDelay>) {
        if self.image.broker(from).is_some() {
            self.liveness.path_reports.insert(from, (self.now, delays));
        }
    }

    pub(crate) fn take_path_reports(&mut self) -> PathReports {
        std::mem::take(&mut self.liveness.path_reports)
    }

    /// See [`MetadataLog::unheard_brokers`](chronik_metadata::MetadataLog::unheard_brokers). Other messages do not
    /// count, because a later process with an empty disk may have sent them.
    pub(crate) fn unheard_brokers(&self) -> BTreeSet<NodeId> {
        let is_heard = |broker: &BrokerImage| {
            self.own_registration().is_some_and(|own| own.id == broker.id)
                || self.liveness.heard.get(&broker.id) == Some(&(self.term(), broker.epoch))
        };
        let brokers = self.is_leader().then(|| self.image.live_brokers()).into_iter().flatten();
        brokers.filter(|broker| !is_heard(broker)).map(|broker| broker.id).collect()
    }

    /// Records the time of a message from the leader, for use after a leader change.
    pub(super) fn record_leader_message(&mut self, from: NodeId) {
        if self.leader() == Some(from) {
            self.liveness.former_leader = Some((from, self.now));
        }
    }

    /// When `node`'s session expires, if it is the previous leader.
    fn former_leader_silent_at(&self, node: NodeId, since: MonotonicMs) -> Option<MonotonicMs> {
        let (_, last_message_at) = self.liveness.former_leader.filter(|(former, _)| *former == node)?;
        let lease_ms_max = self.timeouts.session_ms().saturating_sub(self.timeouts.heartbeat_ms());
        Some(since.plus_ms(FORMER_LEADER_MS.min(lease_ms_max)).max(last_message_at.plus_ms(lease_ms_max)))
    }

    /// Schedules a comparison, because an image change may have added or removed brokers.
    pub(super) fn on_image_changed(&mut self) {
        self.liveness.stale = true;
    }

    /// Returns the differences between the brokers' observed liveness and the image that are due to be reported.
    pub fn liveness_changes(&mut self, now: MonotonicMs) -> Vec<LivenessChange> {
        let pause_ms = self.liveness.last_run.replace(now).map_or(0, |last| now.since_ms(last));
        let term = self.term();
        // A leader does not know the commit index until it has applied the first entry of its term.
        if !self.is_leader() || self.stalled.is_some() || self.image.applied_term() != term {
            self.liveness.tracking = None;
            self.liveness.next_check = None;
            return Vec::new();
        }
        let since = match self.liveness.tracking {
            Some((tracking, since)) if tracking == term => {
                if PAUSE_MS < pause_ms && !self.is_only_voter() {
                    self.discount_pause(now, pause_ms, since)
                } else {
                    since
                }
            }
            Some(_) | None => {
                self.liveness.tracking = Some((term, now));
                self.liveness.last_heartbeats.clear();
                self.liveness.reported.clear();
                // Older exits were the previous leader's responsibility, and may have been false alarms.
                let session_ms = self.timeouts.session_ms();
                self.liveness.gone.retain(|_, (_, at)| now.since_ms(*at) < session_ms);
                self.liveness.stale = true;
                now
            }
        };
        if !self.liveness.stale && self.liveness.next_check.is_none_or(|next| now < next) {
            return Vec::new();
        }
        self.liveness.stale = false;
        let (differences, next_silence) = self.differences(now, since);
        self.liveness.reported.retain(|change, _| differences.contains(change));
        let mut due = Vec::new();
        let mut next_check = next_silence;
        for change in differences {
            let reported_at = self.liveness.reported.get(&change).copied();
            let at = reported_at.map_or(now, |at| at.plus_ms(LIVENESS_CHECK_MS));
            let again_at = if at <= now {
                self.liveness.reported.insert(change, now);
                due.push(change);
                now.plus_ms(LIVENESS_CHECK_MS)
            } else {
                at
            };
            next_check = Some(next_check.map_or(again_at, |next| next.min(again_at)));
        }
        self.liveness.next_check = next_check;
        due
    }

    /// Excludes a pause from every broker's silence; silence before the pause still counts. Returns the adjusted start
    /// of tracking.
    fn discount_pause(&mut self, now: MonotonicMs, pause_ms: u64, since: MonotonicMs) -> MonotonicMs {
        for latest in self.liveness.last_heartbeats.values_mut() {
            latest.at = latest.at.plus_ms(pause_ms).min(now);
        }
        let since = since.plus_ms(pause_ms).min(now);
        self.liveness.tracking = Some((self.term(), since));
        self.liveness.stale = true;
        since
    }

    /// Returns all differences, and when the next session will expire.
    fn differences(
        &mut self,
        now: MonotonicMs,
        since: MonotonicMs,
    ) -> (BTreeSet<LivenessChange>, Option<MonotonicMs>) {
        let mut differences = BTreeSet::new();
        let mut next_silence: Option<MonotonicMs> = None;
        let (image, session_ms) = (&self.image, self.timeouts.session_ms());
        self.liveness.last_heartbeats.retain(|node, _| image.registration(*node).is_some());
        self.liveness.heard.retain(|node, _| image.registration(*node).is_some());
        self.liveness.gone.retain(|node, (epoch, _)| {
            image.registration(*node).is_some_and(|broker| broker.epoch == *epoch)
        });
        for broker in self.image.registrations() {
            let node = broker.id;
            let is_own = node == self.config.node_id;
            let is_own_alive = is_own && Some(broker.incarnation) == self.liveness.own_incarnation;
            let latest = self.liveness.last_heartbeats.get(&node).filter(|latest| {
                latest.incarnation == broker.incarnation && latest.broker_epoch == broker.epoch.get()
            });
            if broker.fenced {
                // A broker that has since gone silent or exited has not returned.
                let is_back = latest.is_some_and(|latest| {
                    latest.fenced
                        && latest.catching_up_to.is_none()
                        && now.since_ms(latest.at) < session_ms
                        && !self.liveness.gone.contains_key(&node)
                });
                if is_own_alive || is_back {
                    differences.insert(LivenessChange::Returned { node });
                }
                continue;
            }
            if is_own_alive {
                continue;
            }
            if self.liveness.gone.contains_key(&node) {
                differences.insert(LivenessChange::Gone { node });
                continue;
            }
            let silent_at = match latest {
                Some(latest) => latest.at.plus_ms(session_ms),
                None => {
                    self.former_leader_silent_at(node, since).unwrap_or_else(|| since.plus_ms(session_ms))
                }
            };
            if silent_at <= now {
                differences.insert(LivenessChange::Silent { node });
            } else {
                next_silence = Some(next_silence.map_or(silent_at, |next| next.min(silent_at)));
            }
        }
        (differences, next_silence)
    }

    /// When the next heartbeat or comparison is due.
    pub(super) fn next_liveness(&self) -> Option<MonotonicMs> {
        let heartbeat = self.heartbeat_due().filter(|_| !self.is_leader() && self.leader().is_some());
        let check = self.liveness.next_check.filter(|_| self.is_leader());
        [heartbeat, check].into_iter().flatten().min()
    }
}

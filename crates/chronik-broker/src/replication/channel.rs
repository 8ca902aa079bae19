//! A fetch channel: one connection to one leader, and the partitions fetched over it.
//!
//! Each channel has at most one request in flight. The thread that receives the response applies it, holding only the
//! partitions' locks, and then sends the next request.

mod first_records;
mod moves;
mod response;
mod sync_wait;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use chronik_replication::{FetchPosition, Fetcher};
use chronik_types::{MonotonicMs, Now};

use super::request::{Bounds, encode};
use super::spread::Load;
use super::throttle::{Rates, response_bytes_max};
use super::window::Window;
use super::{Channel, ChannelKind, Key, ReplicaFetchers};
use crate::peer::{PeerError, endpoint_of};
use crate::timers::{Expire, TimerKey};
use first_records::FirstRecords;

/// The backoff after the first failure, in milliseconds. Each further failure doubles it.
const BACKOFF_MS_MIN: u64 = 20;
/// The longest backoff, which bounds the time to notice that a leader is back.
const BACKOFF_MS_MAX: u64 = 500;
/// How long the leader may park a catch-up fetch. Caught-up partitions join the main channel only with its next
/// request, and until then a producer may wait this long for them.
const CATCH_UP_WAIT_MS: i32 = 10;

/// The state of one channel.
#[derive(Default)]
pub(super) struct ChannelState {
    fetcher: Fetcher<Key>,
    /// The caught-up partitions that are ready for the main channel.
    caught_up: BTreeSet<Key>,
    /// The partitions that lacked committed records in the leader's last response for them. A later response may omit
    /// such a partition, or have no records for it, only because it was full.
    pub(super) behind: BTreeSet<Key>,
    /// The partitions that are throttled until they first catch up, with their rates.
    pub(super) throttled: BTreeMap<Key, Rates>,
    /// The throttled partitions whose last response did not reduce their lag.
    not_gaining: BTreeSet<Key>,
    pub(super) rates_cached_at: Option<MonotonicMs>,
    /// The partitions of a catch-up or initial sync channel that the last request or response listed. They are caught
    /// up if the next response omits them, unless they are `behind`.
    unconfirmed: BTreeSet<Key>,
    /// The records of held partitions that wait for the sync of their topic id.
    first_records: BTreeMap<Key, FirstRecords>,
    /// The partitions that move to another fetcher before the next request, with its number.
    leaving: BTreeMap<Key, u8>,
    /// When a partition was last held for a disk sync.
    held_at: MonotonicMs,
    /// Until when the next request waits for the held partitions.
    linger_until: MonotonicMs,
    window: Window,
    /// The work in the current period.
    load: Option<Load>,
    /// How often a partition was examined for a response.
    visit_count: u64,
    /// When the last request was sent.
    pub(super) requested_at: MonotonicMs,
    /// The shortest round-trip time on this connection, in milliseconds.
    round_trip_ms: Option<u64>,
    failure_count: u32,
    /// The end of the current backoff.
    not_before: Option<MonotonicMs>,
    timer: Option<TimerKey>,
}

impl ChannelState {
    pub(super) fn follow(&mut self, key: Key, position: FetchPosition) {
        self.caught_up.remove(&key);
        self.behind.remove(&key);
        self.throttled.remove(&key);
        self.not_gaining.remove(&key);
        self.first_records.remove(&key);
        self.fetcher.follow(key, position);
    }

    /// Follows a partition at throttled rates.
    pub(super) fn follow_throttled(&mut self, key: Key, position: FetchPosition, rates: Rates) {
        self.follow(key, position);
        self.throttled.insert(key, rates);
    }

    /// Records whether the last response reduced a throttled partition's lag.
    pub(super) fn record_gain(&mut self, key: Key, has_gained: bool) {
        if has_gained {
            self.not_gaining.remove(&key);
        } else if self.throttled.contains_key(&key) {
            self.not_gaining.insert(key);
        }
    }

    pub(super) fn delay_all(&mut self, keys: &[Key], until: MonotonicMs) {
        for key in keys {
            self.fetcher.delay(key, until);
        }
    }

    /// Delays each throttled partition until the time that `until` returns, given its rates and whether it is gaining.
    pub(super) fn delay_throttled(&mut self, until: impl Fn(&Rates, bool) -> Option<MonotonicMs>) {
        for (key, rates) in &self.throttled {
            if let Some(until) = until(rates, !self.not_gaining.contains(key)) {
                self.fetcher.delay(key, until);
            }
        }
    }

    /// Returns the size limit for the response to the current request, if all its partitions are throttled. Other
    /// responses are not limited, because producers may wait for them. On the initial sync channel, a partition that
    /// has caught up does not lift the limit for the others: it leaves the channel with this response.
    fn throttled_bytes_max(&self, kind: ChannelKind) -> Option<i32> {
        if self.throttled.is_empty() {
            return None;
        }
        let counts = |key: &Key| kind != ChannelKind::InitialSync || self.throttled.contains_key(key);
        let bytes_max = self.fetcher.requested().filter(counts).try_fold(0, |most: u64, key| {
            Some(most.max(response_bytes_max(self.throttled.get(&key)?, self.round_trip_ms.unwrap_or(0))?))
        });
        bytes_max.filter(|bytes| 0 < *bytes)?.try_into().ok()
    }

    /// Removes a partition, and returns its position if this channel had it.
    pub(super) fn stop(&mut self, key: &Key) -> Option<FetchPosition> {
        self.caught_up.remove(key);
        self.behind.remove(key);
        self.throttled.remove(key);
        self.not_gaining.remove(key);
        self.unconfirmed.remove(key);
        self.first_records.remove(key);
        self.leaving.remove(key);
        let position = self.fetcher.position(key);
        self.fetcher.stop(key);
        position
    }

    #[cfg(test)]
    pub(super) fn visit_count(&self) -> u64 {
        self.visit_count + self.fetcher.visit_count()
    }

    /// Ends the backoff, because the metadata has changed.
    pub(super) fn try_at_once(&mut self) {
        self.not_before = None;
        self.failure_count = 0;
    }

    fn failed(&mut self, now: MonotonicMs) {
        self.fetcher.on_failure();
        self.round_trip_ms = None;
        let pause_ms = BACKOFF_MS_MIN.checked_shl(self.failure_count.min(8)).unwrap_or(BACKOFF_MS_MAX);
        self.failure_count = self.failure_count.saturating_add(1);
        self.not_before = Some(now.plus_ms(pause_ms.min(BACKOFF_MS_MAX)));
    }
}

/// The timer that resumes a channel after a delay.
struct Retry {
    fetchers: Weak<ReplicaFetchers>,
    channel: Channel,
}

impl Expire for Retry {
    fn expire(self: Arc<Self>, now: Now) {
        if let Some(fetchers) = self.fetchers.upgrade() {
            self.channel.lock().timer = None;
            fetchers.send_next(now, &self.channel);
        }
    }
}

impl ReplicaFetchers {
    /// Sends a channel's next request, if it has partitions to fetch and no request in flight.
    pub(super) fn send_next(self: &Arc<Self>, now: Now, channel: &Channel) {
        if self.cluster.is_stopping() {
            return;
        }
        self.move_leaving(now, channel);
        if channel.kind == ChannelKind::Main {
            self.promote_caught_up(channel);
        }
        let mut state = channel.lock();
        if state.fetcher.is_in_flight() {
            return;
        }
        let is_connecting = channel.is_connecting();
        if state.is_unused() && !is_connecting {
            self.windows.reset(&mut state.window);
            state.load = None;
            return;
        }
        let leader = channel.leader.node;
        let image = self.cluster.metadata.image();
        let Some(address) = endpoint_of(&image, leader) else { return };
        // Until this incarnation is registered, the leader would mistake it for the previous one.
        let Some(own) =
            image.broker(self.cluster.node_id()).filter(|own| own.incarnation == self.cluster.incarnation)
        else {
            return;
        };
        if let Some(until) =
            state.not_before.max(state.lingers_until()).filter(|until| now.monotonic < *until)
        {
            self.rearm(&mut state, channel, until);
            return;
        }
        state.not_before = None;
        self.delay_throttled(now.monotonic, &image, &mut state);
        if channel.kind == ChannelKind::InitialSync {
            self.pause_if_disk_is_low(now.monotonic, &mut state);
        }
        let plan = state.fetcher.next_request(now.monotonic);
        let Some(plan) = plan.or_else(|| is_connecting.then(|| state.fetcher.begin_request())) else {
            if let Some(resume) = state.fetcher.next_resume() {
                self.rearm(&mut state, channel, resume);
            }
            return;
        };
        state.requested_at = now.monotonic;
        let max_wait_ms = if channel.kind == ChannelKind::Main {
            self.cluster.config.replica_fetch_wait_max_ms
        } else {
            state.unconfirmed.extend(plan.fetch.iter().map(|(key, _)| *key));
            CATCH_UP_WAIT_MS
        };
        let max_wait_ms = if is_connecting { 0 } else { max_wait_ms };
        let [partition_bytes, response_bytes] =
            self.windows.limits(&state.window, self.initial_response_bytes(channel));
        let throttled_bytes = state.throttled_bytes_max(channel.kind);
        let bounds = Bounds {
            max_wait_ms: max_wait_ms.min(state.held_wait_ms_max(now.monotonic).unwrap_or(i32::MAX)),
            max_bytes: response_bytes.min(throttled_bytes.unwrap_or(i32::MAX)),
        };
        // A throttled partition gets no more than its rate allows, however far the others have grown the window.
        let partition_max_bytes = |key: &Key| {
            let by_rate = state
                .throttled
                .get(key)
                .and_then(|rates| response_bytes_max(rates, state.round_trip_ms.unwrap_or(0)));
            let by_rate = by_rate.and_then(|bytes| i32::try_from(bytes).ok()).unwrap_or(i32::MAX);
            partition_bytes.min(by_rate.max(self.cluster.config.replica_fetch_max_bytes))
        };
        let broker_epoch = self.cluster.fetch_epoch(own.epoch);
        let frame = match encode(self.cluster.node_id(), broker_epoch, bounds, &plan, partition_max_bytes) {
            Ok(frame) => frame,
            Err(error) => {
                tracing::error!("cannot encode a fetch request for broker {leader}: {error}");
                state.failed(now.monotonic);
                let until = state.not_before.unwrap_or(now.monotonic);
                self.rearm(&mut state, channel, until);
                return;
            }
        };
        drop(state);
        let (fetchers, sent_on) = (Arc::downgrade(self), channel.clone());
        let done = Box::new(move |response: Result<Bytes, PeerError>| {
            if let Some(fetchers) = fetchers.upgrade() {
                fetchers.on_response(&sent_on, response);
            }
        });
        self.peers.call(leader, channel.peer_channel(), address, frame, done);
    }

    /// Returns a channel's response limit before its window grows.
    fn initial_response_bytes(&self, channel: &Channel) -> u64 {
        let count =
            if channel.kind == ChannelKind::InitialSync { 1 } else { self.fetcher_count(&channel.leader) };
        self.windows.initial_response_bytes(count)
    }

    fn rearm(self: &Arc<Self>, state: &mut ChannelState, channel: &Channel, at: MonotonicMs) {
        if let Some(timer) = state.timer.take() {
            self.cluster.timers.disarm(timer);
        }
        let retry = Retry { fetchers: Arc::downgrade(self), channel: channel.clone() };
        state.timer = Some(self.cluster.timers.arm(at, Arc::new(retry)));
    }

    /// Moves a partition to the channel `next`, where it still waits for any sync. Returns false if `from` does not
    /// have the partition.
    pub(super) fn transfer(
        self: &Arc<Self>,
        key: Key,
        from: &mut ChannelState,
        next: &Channel,
        next_state: &mut ChannelState,
    ) -> bool {
        let is_held = from.fetcher.is_held(&key);
        let first_records = from.first_records.remove_entry(&key);
        let leaving = from.leaving.remove_entry(&key);
        let Some(position) = from.stop(&key) else { return false };
        next_state.follow(key, position);
        next_state.leaving.extend(leaving);
        if is_held {
            next_state.first_records.extend(first_records);
            self.hold_while_syncing(next, next_state, key);
        }
        true
    }

    /// Moves caught-up partitions to the main channel.
    fn promote_caught_up(self: &Arc<Self>, main: &Channel) {
        let catch_up = main.sibling(ChannelKind::CatchUp);
        let (mut from, mut to) = (catch_up.lock(), main.lock());
        if to.fetcher.is_in_flight() {
            return;
        }
        for key in std::mem::take(&mut from.caught_up) {
            self.transfer(key, &mut from, main, &mut to);
        }
        // If its last partitions were held, the catch-up channel has no request whose response would do this.
        if from.fetcher.is_empty() && !from.fetcher.is_in_flight() {
            self.windows.reset(&mut from.window);
            from.load = None;
        }
    }

    /// Moves partitions that lack committed records from the main channel to the catch-up channel, so that they do not
    /// fill responses that producers wait for. No producer waits for them, because an in-sync replica has all committed
    /// records.
    fn demote_lagging(self: &Arc<Self>, main: &Channel, keys: &[Key]) {
        let catch_up = main.sibling(ChannelKind::CatchUp);
        let (mut to, mut from) = (catch_up.lock(), main.lock());
        for key in keys {
            if self.transfer(*key, &mut from, &catch_up, &mut to) {
                to.behind.insert(*key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;
    use std::time::Duration;

    use chronik_types::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId};

    use super::*;
    use crate::tests::leadership::three_brokers;

    /// Long enough for a thread to block on a lock.
    const PAUSE: Duration = Duration::from_millis(100);

    fn key() -> Key {
        (TopicId(77), PartitionIndex(0))
    }

    fn position() -> FetchPosition {
        FetchPosition {
            fetch_offset: Offset(0),
            log_start_offset: Offset(0),
            current_leader_epoch: LeaderEpoch(5),
            last_fetched_epoch: LeaderEpoch::NONE,
        }
    }

    /// Stops a partition while it is being moved between channels.
    fn stop_while(begins_in: ChannelKind, go_over: impl Fn(&Arc<ReplicaFetchers>, &Channel) + Sync) {
        let fixture = three_brokers();
        let fetchers = &fixture.broker.fetchers;
        let leader = NodeId(2);
        let position = position();
        let epoch = position.current_leader_epoch;
        // Nothing is ever sent, so `recv_timeout` acts as a sleep.
        let (_silent, receiver) = mpsc::channel::<()>();
        for held in 0..2 {
            let catch_up = fetchers.assign(key(), leader, epoch, false);
            let channels = [ChannelKind::CatchUp, ChannelKind::Main].map(|kind| catch_up.sibling(kind));
            {
                let channel = catch_up.sibling(begins_in);
                let mut channel = channel.lock();
                channel.fetcher.follow(key(), position);
                channel.caught_up.insert(key());
            }
            thread::scope(|scope| {
                let held = channels[held].lock();
                scope.spawn(|| fetchers.stop(&key()));
                assert!(receiver.recv_timeout(PAUSE).is_err());
                scope.spawn(|| go_over(fetchers, &channels[1]));
                assert!(receiver.recv_timeout(PAUSE).is_err());
                drop(held);
            });
            for channel in &channels {
                assert_eq!(channel.lock().fetcher.position(&key()), None);
            }
        }
    }

    #[test]
    fn partition_stopped_during_promotion_is_in_no_channel() {
        stop_while(ChannelKind::CatchUp, ReplicaFetchers::promote_caught_up);
    }

    #[test]
    fn partition_stopped_during_demotion_is_in_no_channel() {
        stop_while(ChannelKind::Main, |fetchers, main| fetchers.demote_lagging(main, &[key()]));
    }
}

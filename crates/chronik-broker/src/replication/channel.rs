//! A fetch channel: one connection to one leader, and the partitions fetched over it.
//!
//! Each channel has at most one request in flight. The thread that receives the response applies it, holding only the
//! partitions' locks, and then sends the next request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use chronik_replication::{FetchPosition, Fetcher, follower};
use chronik_types::{ErrorCode, MonotonicMs, NodeId, Now};

use super::request::{Bounds, DecodedResponse, decode, encode, to_leader_response};
use super::throttle::{Rates, response_bytes_max};
use super::{Channels, Key, ReplicaFetchers};
use crate::partition::Applied;
use crate::peer::{PeerChannel, PeerError, endpoint_of};
use crate::timers::{Expire, TimerKey};

/// The backoff after the first failure, in milliseconds. Each further failure doubles it.
const BACKOFF_MS_MIN: u64 = 20;
/// The longest backoff, which bounds the time to notice that a leader is back.
const BACKOFF_MS_MAX: u64 = 500;
/// How long the leader may park a catch-up fetch. Caught-up partitions join the main channel only with its next
/// request, and until then a producer may wait this long for them.
const CATCH_UP_WAIT_MS: i32 = 10;

/// How often a partition that is being flushed is checked, in milliseconds.
const SYNC_CHECK_MS: u64 = 5;

/// The state of one channel.
#[derive(Default)]
pub(super) struct ChannelState {
    fetcher: Fetcher<Key>,
    /// The caught-up partitions that are ready for the main channel.
    caught_up: BTreeSet<Key>,
    /// The partitions that lacked committed records in the leader's last response for them. A later response may omit
    /// such a partition, or have no records for it, only because it was full.
    behind: BTreeSet<Key>,
    /// The partitions that are throttled until they first catch up, with their rates.
    pub(super) throttled: BTreeMap<Key, Rates>,
    /// The throttled partitions whose last response did not reduce their lag.
    not_gaining: BTreeSet<Key>,
    pub(super) rates_cached_at: Option<MonotonicMs>,
    /// The partitions that are not fetched until their flush completes.
    syncing: BTreeSet<Key>,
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
        self.syncing.remove(&key);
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

    /// Delays each throttled partition until the time that `until` returns, given its rates and whether it is gaining.
    pub(super) fn delay_throttled(&mut self, until: impl Fn(&Rates, bool) -> Option<MonotonicMs>) {
        for (key, rates) in &self.throttled {
            if let Some(until) = until(rates, !self.not_gaining.contains(key)) {
                self.fetcher.delay(key, until);
            }
        }
    }

    /// Returns the size limit for the response to the current request, if all its partitions are throttled. Other
    /// responses are not limited, because producers may wait for them.
    fn throttled_bytes_max(&self) -> Option<i32> {
        let bytes_max = self.fetcher.requested().try_fold(0, |most: u64, key| {
            Some(most.max(response_bytes_max(self.throttled.get(&key)?, self.round_trip_ms.unwrap_or(0))?))
        });
        bytes_max?.try_into().ok()
    }

    /// Stops fetching a partition until its flush completes.
    pub(super) fn wait_for_sync(&mut self, key: Key) {
        self.syncing.insert(key);
    }

    /// Delays the partitions that are still being flushed.
    fn delay_unflushed(&mut self, now: MonotonicMs, is_syncing: impl Fn(Key) -> bool) {
        self.syncing.retain(|key| is_syncing(*key));
        for key in &self.syncing {
            self.fetcher.delay(key, now.plus_ms(SYNC_CHECK_MS));
        }
    }

    pub(super) fn stop(&mut self, key: &Key) {
        self.caught_up.remove(key);
        self.behind.remove(key);
        self.throttled.remove(key);
        self.not_gaining.remove(key);
        self.syncing.remove(key);
        self.fetcher.stop(key);
    }

    /// Moves a partition to the channel `next`, including any pending flush. Returns false if this channel does not
    /// have the partition.
    pub(super) fn transfer(&mut self, key: Key, next: &mut Self) -> bool {
        let Some(position) = self.fetcher.position(&key) else { return false };
        next.follow(key, position);
        if self.syncing.contains(&key) {
            next.wait_for_sync(key);
        }
        self.stop(&key);
        true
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
    leader: NodeId,
    channel: PeerChannel,
}

impl Expire for Retry {
    fn expire(self: Arc<Self>, now: Now) {
        if let Some(fetchers) = self.fetchers.upgrade() {
            fetchers.channel(self.leader, self.channel).lock().timer = None;
            fetchers.send_next(now, self.leader, self.channel);
        }
    }
}

impl ReplicaFetchers {
    /// Sends a channel's next request, if it has partitions to fetch and no request in flight.
    pub(super) fn send_next(self: &Arc<Self>, now: Now, leader: NodeId, channel: PeerChannel) {
        if self.cluster.is_stopping() {
            return;
        }
        if channel == PeerChannel::Main {
            self.promote_caught_up(leader);
        }
        let image = self.cluster.metadata.image();
        let Some(address) = endpoint_of(&image, leader) else { return };
        // Until this incarnation is registered, the leader would mistake it for the previous one.
        let Some(own) =
            image.broker(self.cluster.node_id()).filter(|own| own.incarnation == self.cluster.incarnation)
        else {
            return;
        };
        let mut bounds = Bounds {
            max_wait_ms: if channel == PeerChannel::Main {
                self.cluster.config.replica_fetch_wait_max_ms
            } else {
                CATCH_UP_WAIT_MS
            },
            max_bytes: self.cluster.config.replica_fetch_response_max_bytes,
            partition_max_bytes: self.cluster.config.replica_fetch_max_bytes,
        };
        let frame = {
            let state = self.channel(leader, channel);
            let mut state = state.lock();
            if let Some(until) = state.not_before.filter(|until| now.monotonic < *until) {
                self.rearm(&mut state, leader, channel, until);
                return;
            }
            state.not_before = None;
            self.delay_throttled(now.monotonic, &image, &mut state);
            if channel == PeerChannel::InitialSync {
                self.pause_if_disk_is_low(now.monotonic, &mut state);
            }
            state.delay_unflushed(now.monotonic, |key| self.partitions.is_syncing(key));
            let Some(plan) = state.fetcher.next_request(now.monotonic) else {
                if let Some(resume) = state.fetcher.next_resume().filter(|_| !state.fetcher.is_in_flight()) {
                    self.rearm(&mut state, leader, channel, resume);
                }
                return;
            };
            state.requested_at = now.monotonic;
            bounds.max_bytes = bounds.max_bytes.min(state.throttled_bytes_max().unwrap_or(i32::MAX));
            match encode(self.cluster.node_id(), self.cluster.fetch_epoch(own.epoch), bounds, &plan) {
                Ok(frame) => frame,
                Err(error) => {
                    tracing::error!("cannot encode a fetch request for broker {leader}: {error}");
                    state.failed(now.monotonic);
                    let until = state.not_before.unwrap_or(now.monotonic);
                    self.rearm(&mut state, leader, channel, until);
                    return;
                }
            }
        };
        let fetchers = Arc::downgrade(self);
        let done = Box::new(move |response: Result<Bytes, PeerError>| {
            if let Some(fetchers) = fetchers.upgrade() {
                fetchers.on_response(leader, channel, response);
            }
        });
        self.peers.call(leader, channel, address, frame, done);
    }

    fn rearm(
        self: &Arc<Self>,
        state: &mut ChannelState,
        leader: NodeId,
        channel: PeerChannel,
        at: MonotonicMs,
    ) {
        if let Some(timer) = state.timer.take() {
            self.cluster.timers.disarm(timer);
        }
        let retry = Retry { fetchers: Arc::downgrade(self), leader, channel };
        state.timer = Some(self.cluster.timers.arm(at, Arc::new(retry)));
    }

    /// Moves caught-up partitions to the main channel.
    fn promote_caught_up(&self, leader: NodeId) {
        self.with_channels(leader, |Channels { catch_up, main, .. }| {
            if main.fetcher.is_in_flight() {
                return;
            }
            for key in std::mem::take(&mut catch_up.caught_up) {
                catch_up.transfer(key, main);
            }
        });
    }

    /// Moves partitions that lack committed records from the main channel to the catch-up channel, so that they do not
    /// fill responses that producers wait for. No producer waits for them, because an in-sync replica has all committed
    /// records.
    fn demote_lagging(&self, leader: NodeId, keys: &[Key]) {
        self.with_channels(leader, |Channels { catch_up, main, .. }| {
            for key in keys {
                if main.transfer(*key, catch_up) {
                    catch_up.behind.insert(*key);
                }
            }
        });
    }

    fn on_response(
        self: &Arc<Self>,
        leader: NodeId,
        channel: PeerChannel,
        response: Result<Bytes, PeerError>,
    ) {
        let now = self.cluster.clock.now();
        let decoded = response.and_then(|frame| {
            decode(&frame).map_err(|error| PeerError(format!("cannot decode its response: {error}")))
        });
        let state = self.channel(leader, channel);
        match decoded {
            Ok(decoded) if decoded.error.is_none() => {
                let session_id = decoded.session_id;
                self.process_response(now, leader, channel, decoded);
                let mut state = state.lock();
                state.fetcher.on_response(session_id);
                state.failure_count = 0;
                let took_ms = now.monotonic.since_ms(state.requested_at);
                state.round_trip_ms = Some(state.round_trip_ms.map_or(took_ms, |ms| ms.min(took_ms)));
                drop(state);
                if let Some(lasted_ms) = self.unreachable.succeeded(now.monotonic, leader) {
                    tracing::info!("Broker {leader} is reachable again after {} s", lasted_ms / 1_000);
                }
            }
            Ok(DecodedResponse { error, .. }) => {
                tracing::debug!("broker {leader} rejected a fetch: {error}");
                let mut state = state.lock();
                let is_session = matches!(
                    error,
                    ErrorCode::FetchSessionIdNotFound
                        | ErrorCode::InvalidFetchSessionEpoch
                        | ErrorCode::FetchSessionTopicIdError
                );
                if is_session {
                    // Create a new session without a backoff.
                    state.fetcher.on_failure();
                } else {
                    state.failed(now.monotonic);
                    drop(state);
                    let reason = format!("it rejects fetch requests: {error}");
                    self.unreachable.failed(now.monotonic, leader, reason);
                }
            }
            Err(error) => {
                tracing::debug!("no response from broker {leader}: {error}");
                state.lock().failed(now.monotonic);
                self.unreachable.failed(now.monotonic, leader, error.0);
            }
        }
        let now = self.cluster.clock.now();
        self.send_next(now, leader, channel);
        let main_is_idle = channel == PeerChannel::CatchUp && {
            let main = self.channel(leader, PeerChannel::Main);
            let main = main.lock();
            !main.fetcher.is_in_flight()
        };
        if main_is_idle {
            self.send_next(now, leader, PeerChannel::Main);
        }
    }

    /// Applies each partition's part of the response, and updates its fetch position and channel.
    fn process_response(
        self: &Arc<Self>,
        now: Now,
        leader: NodeId,
        channel: PeerChannel,
        decoded: DecodedResponse,
    ) {
        let state = self.channel(leader, channel);
        let image = self.cluster.metadata.image();
        let mut named = BTreeSet::new();
        let mut fallen_behind = Vec::new();
        let mut synced = Vec::new();
        for (key, data) in decoded.partitions {
            if channel != PeerChannel::Main {
                named.insert(key);
            }
            let Some(requested) = state.lock().fetcher.sent_position(&key) else { continue };
            let response = to_leader_response(requested, data);
            let high_watermark = response.high_watermark;
            let size_bytes = response.records.len() as u64;
            let is_served = response.is_served();
            let is_caught_up =
                is_served && response.records.is_empty() && high_watermark <= requested.fetch_offset;
            let (topic_id, index) = key;
            let Some(topic) = image.topic_by_id(topic_id) else { continue };
            let applied = if is_caught_up && self.partitions.is_untouched(topic, index, requested) {
                // Do not open a partition that was never written, so that idle partitions stay cheap.
                Applied::At(requested)
            } else {
                match self.partitions.partition_of(topic, index) {
                    Ok(partition) => {
                        let node = self.cluster.node_id();
                        let is_added = topic.partition(index).is_some_and(|state| state.is_copying(node));
                        partition.apply_from(now, leader, is_added, response)
                    }
                    Err(error) => {
                        tracing::debug!("cannot follow {}-{index}: {error}", topic.name);
                        let delay_ms = follower::STORAGE_BACKOFF_MS;
                        Applied::Wait { position: requested, delay_ms }
                    }
                }
            };
            let is_syncing = self.partitions.is_syncing(key);
            let end = match &applied {
                Applied::At(position) => position.fetch_offset.get(),
                Applied::Wait { .. } | Applied::Over => requested.fetch_offset.get(),
            };
            let missing = high_watermark.get().saturating_sub(end);
            if channel == PeerChannel::InitialSync && 0 < size_bytes {
                let record_count = end.saturating_sub(requested.fetch_offset.get());
                let gained_bytes = self.initial_syncs.gained_bytes(&key, size_bytes, record_count, missing);
                self.charge_gained(now.monotonic, &state, key, gained_bytes);
            }
            let mut state = state.lock();
            self.charge_fetched(now.monotonic, &image, &mut state, &key, size_bytes);
            if is_syncing {
                state.wait_for_sync(key);
            }
            match applied {
                Applied::At(position) => {
                    state.fetcher.update_position(&key, position);
                    let is_behind = position.fetch_offset < high_watermark;
                    match channel {
                        PeerChannel::Main if is_behind => fallen_behind.push(key),
                        PeerChannel::CatchUp | PeerChannel::InitialSync if is_behind => {
                            state.behind.insert(key);
                            state.caught_up.remove(&key);
                            if channel == PeerChannel::InitialSync {
                                self.warn_if_not_gaining(now.monotonic, &image, key, missing);
                            }
                        }
                        PeerChannel::CatchUp | PeerChannel::InitialSync if !is_served => {
                            state.behind.remove(&key);
                        }
                        // After the flush, the next fetch shows whether more records remain. That fetch may admit this
                        // replica to the ISR, where producers wait for it, so stop throttling it.
                        PeerChannel::CatchUp | PeerChannel::InitialSync if is_syncing => {
                            state.behind.remove(&key);
                            state.throttled.remove(&key);
                        }
                        PeerChannel::InitialSync => {
                            state.behind.remove(&key);
                            synced.push(key);
                        }
                        PeerChannel::CatchUp => {
                            state.behind.remove(&key);
                            state.throttled.remove(&key);
                            // Promote it even if the response had records, because a producer may already wait for the
                            // next ones.
                            state.caught_up.insert(key);
                        }
                        // The main channel needs no action here, and the others carry no replica fetches.
                        PeerChannel::Main
                        | PeerChannel::Repairs
                        | PeerChannel::Bounds
                        | PeerChannel::Compaction
                        | PeerChannel::Disks
                        | PeerChannel::Markers
                        | PeerChannel::SlowMarkers
                        | PeerChannel::Verification(_) => {}
                    }
                }
                Applied::Wait { position, delay_ms } => {
                    state.fetcher.update_position(&key, position);
                    if delay_ms > 0 {
                        state.fetcher.delay(&key, now.monotonic.plus_ms(delay_ms));
                    }
                }
                // The image will name the new leader. Back off until this broker follows it, to avoid useless fetches.
                Applied::Over => {
                    let is_same_epoch = |position: FetchPosition| {
                        position.current_leader_epoch == requested.current_leader_epoch
                    };
                    if state.fetcher.position(&key).is_some_and(is_same_epoch) {
                        state.fetcher.delay(&key, now.monotonic.plus_ms(follower::BACKOFF_MS));
                    }
                }
            }
        }
        if matches!(channel, PeerChannel::CatchUp | PeerChannel::InitialSync) {
            // An incremental response omits the partitions that have no changes.
            let mut state = state.lock();
            let silent =
                state.fetcher.requested().filter(|key| !named.contains(key) && !state.behind.contains(key));
            let silent: Vec<Key> = silent.collect();
            if channel == PeerChannel::InitialSync {
                synced.extend(silent);
            } else {
                state.caught_up.extend(silent);
            }
        }
        if !synced.is_empty() {
            self.promote_synced(leader, &synced);
        }
        if !fallen_behind.is_empty() {
            self.demote_lagging(leader, &fallen_behind);
            self.send_next(now, leader, PeerChannel::CatchUp);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;
    use std::time::Duration;

    use chronik_types::{LeaderEpoch, Offset, PartitionIndex, TopicId};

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
    fn stop_while(begins_in: PeerChannel, go_over: impl Fn(&ReplicaFetchers, NodeId) + Sync) {
        let fixture = three_brokers();
        let fetchers = &fixture.broker.fetchers;
        let leader = NodeId(2);
        let position = position();
        let epoch = position.current_leader_epoch;
        let channels =
            [PeerChannel::CatchUp, PeerChannel::Main].map(|channel| fetchers.channel(leader, channel));
        // Nothing is ever sent, so `recv_timeout` acts as a sleep.
        let (_silent, receiver) = mpsc::channel::<()>();
        for held in &channels {
            fetchers.followed.lock().insert(key(), (leader, epoch));
            {
                let channel = fetchers.channel(leader, begins_in);
                let mut channel = channel.lock();
                channel.fetcher.follow(key(), position);
                channel.caught_up.insert(key());
            }
            thread::scope(|scope| {
                let held = held.lock();
                scope.spawn(|| fetchers.stop(&key()));
                assert!(receiver.recv_timeout(PAUSE).is_err());
                scope.spawn(|| go_over(fetchers, leader));
                assert!(receiver.recv_timeout(PAUSE).is_err());
                drop(held);
            });
            for channel in &channels {
                assert_eq!(channel.lock().fetcher.position(&key()), None);
            }
        }
    }

    #[test]
    fn demoted_partition_still_waits_for_its_flush() {
        let fixture = three_brokers();
        let fetchers = &fixture.broker.fetchers;
        let main = fetchers.channel(NodeId(2), PeerChannel::Main);
        main.lock().follow(key(), position());
        main.lock().wait_for_sync(key());
        fetchers.demote_lagging(NodeId(2), &[key()]);
        assert_eq!(fetchers.channel(NodeId(2), PeerChannel::CatchUp).lock().syncing, [key()].into());
    }

    #[test]
    fn partition_stopped_during_promotion_is_in_no_channel() {
        stop_while(PeerChannel::CatchUp, ReplicaFetchers::promote_caught_up);
    }

    #[test]
    fn partition_stopped_during_demotion_is_in_no_channel() {
        stop_while(PeerChannel::Main, |fetchers, leader| fetchers.demote_lagging(leader, &[key()]));
    }
}

//! Applies a fetch response, and decides on which channel each of its partitions continues.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use chronik_metadata::TopicImage;
use chronik_replication::{FetchPosition, follower};
use chronik_types::{ErrorCode, Now, PartitionIndex};

use super::first_records::FirstRecords;
use crate::partition::{Applied, LeaderResponse, Partition};
use crate::peer::{PeerError, REPLICA_FETCHERS_MAX};
use crate::replication::initial_syncs::estimate_missing_bytes;
use crate::replication::request::{DecodedResponse, decode, to_leader_response};
use crate::replication::spread::Load;
use crate::replication::window::Round;
use crate::replication::{Channel, ChannelKind, ReplicaFetchers};

/// A fetcher is given up after this many failures in a row. The first may only show that an unused connection was closed.
const FAILURES_MAX: u32 = 2;

impl ReplicaFetchers {
    /// Handles the outcome of a request, and sends the next one.
    pub(super) fn on_response(self: &Arc<Self>, channel: &Channel, response: Result<Bytes, PeerError>) {
        let (now, leader) = (self.cluster.clock.now(), channel.leader.node);
        let decoded = response.and_then(|frame| {
            decode(&frame).map_err(|error| PeerError(format!("cannot decode its response: {error}")))
        });
        match decoded {
            Ok(decoded) if decoded.error.is_none() => self.on_success(now, channel, decoded),
            Ok(DecodedResponse { error, .. }) => {
                tracing::debug!("broker {leader} rejected a fetch: {error}");
                let is_session = matches!(
                    error,
                    ErrorCode::FetchSessionIdNotFound
                        | ErrorCode::InvalidFetchSessionEpoch
                        | ErrorCode::FetchSessionTopicIdError
                );
                if is_session {
                    // Create a new session without a backoff.
                    channel.lock().fetcher.on_failure();
                } else {
                    self.on_failure(now, channel, format!("it rejects fetch requests: {error}"));
                }
            }
            Err(error) => {
                tracing::debug!("no response from broker {leader}: {error}");
                self.on_failure(now, channel, error.0);
            }
        }
        let now = self.cluster.clock.now();
        // An idle main channel takes the caught-up partitions first, or both channels would fetch their next records.
        if channel.kind == ChannelKind::CatchUp {
            self.send_next(now, &channel.sibling(ChannelKind::Main));
        }
        self.send_next(now, channel);
    }

    fn on_failure(self: &Arc<Self>, now: Now, channel: &Channel, reason: String) {
        self.unreachable.failed(now.monotonic, channel.leader.node, reason);
        channel.leader.has_failed.store(true, Ordering::Release);
        let mut state = channel.lock();
        state.failed(now.monotonic);
        self.windows.reset(&mut state.window);
        let has_failed_again = FAILURES_MAX <= state.failure_count;
        drop(state);
        if has_failed_again {
            self.change_spread(now, channel, |spread| spread.give_up(now.monotonic, channel.fetcher));
        }
    }

    fn on_success(self: &Arc<Self>, now: Now, channel: &Channel, decoded: DecodedResponse) {
        let (leader, session_id) = (channel.leader.node, decoded.session_id);
        let sizes =
            decoded.partitions.iter().filter_map(|(_, data)| Some(data.records.as_ref()?.len() as u64));
        let (partition_bytes, response_bytes) = (sizes.clone().max().unwrap_or(0), sizes.sum());
        let is_small = self.windows.is_small(response_bytes);
        let transfer_ms = if is_small { 0 } else { self.peers.transfer_ms(leader, channel.peer_channel()) };
        self.process_response(now, channel, decoded);
        let applied_at = self.cluster.clock.now().monotonic;
        let mut state = channel.lock();
        state.fetcher.on_response(session_id);
        state.failure_count = 0;
        let took_ms = now.monotonic.since_ms(state.requested_at);
        state.round_trip_ms = Some(state.round_trip_ms.map_or(took_ms, |ms| ms.min(took_ms)));
        let round = Round {
            partition_bytes,
            response_bytes,
            wait_ms: took_ms.saturating_sub(transfer_ms),
            total_ms: applied_at.since_ms(state.requested_at),
        };
        self.windows.adapt(applied_at, &mut state.window, self.initial_response_bytes(channel), round);
        if channel.kind == ChannelKind::Main {
            state.linger_for_syncs(applied_at, now.monotonic);
        }
        let requested_at = state.requested_at;
        state.load.get_or_insert(Load::new(requested_at)).add(self.windows.busy_ms(round), response_bytes);
        let load = state.load.take_if(|load| load.is_complete(applied_at));
        let config = &self.cluster.config;
        // More fetchers are of no use to a single partition.
        let count_max =
            if 1 < state.fetcher.len() { config.replica_fetchers.min(REPLICA_FETCHERS_MAX) } else { 1 };
        drop(state);
        // While partitions wait to move, a channel's load says nothing about the present number of fetchers.
        if let Some(load) = load.filter(|_| !channel.leader.is_connecting()) {
            self.change_spread(self.cluster.clock.now(), channel, |spread| {
                spread.adapt(applied_at, load, config.replica_fetcher_bytes_per_ms, count_max);
            });
        }
        self.set_connected(now, channel);
        if channel.leader.has_failed.swap(false, Ordering::AcqRel)
            && let Some(lasted_ms) = self.unreachable.succeeded(now.monotonic, leader)
        {
            tracing::info!("Broker {leader} is reachable again after {} s", lasted_ms / 1_000);
        }
    }

    /// Applies one partition's part of a response. Also returns the partition, if it is open, and any records that
    /// must wait for the sync of its topic id.
    fn apply(
        &self,
        now: Now,
        channel: &Channel,
        topic: &TopicImage,
        index: PartitionIndex,
        requested: FetchPosition,
        response: LeaderResponse,
    ) -> (Applied, Option<Arc<Partition>>, Option<FirstRecords>) {
        let is_caught_up = response.is_served()
            && response.records.is_empty()
            && response.high_watermark <= requested.fetch_offset;
        // A leader that has not applied a new topic or an election yet.
        let is_early = matches!(response.error, ErrorCode::UnknownTopicId | ErrorCode::UnknownLeaderEpoch);
        if (is_caught_up || is_early) && self.partitions.is_untouched(topic, index, requested) {
            // Do not open a partition that was never written, so that idle partitions stay cheap.
            let wait = Applied::Wait { position: requested, delay_ms: follower::backoff_ms(response.error) };
            return (if is_early { wait } else { Applied::At(requested) }, None, None);
        }
        let partition = match self.partitions.partition_of(topic, index) {
            Ok(partition) => partition,
            Err(error) => {
                tracing::debug!("cannot follow {}-{index}: {error}", topic.name);
                return (
                    Applied::Wait { position: requested, delay_ms: follower::STORAGE_BACKOFF_MS },
                    None,
                    None,
                );
            }
        };
        let is_added = topic.partition(index).is_some_and(|state| state.is_copying(self.cluster.node_id()));
        // No producer waits for the initial sync channel, which also evicts what it has written.
        if partition.sync_topic_id_for(&response)
            || channel.kind != ChannelKind::InitialSync && partition.warm_up_for(now, &response)
        {
            let first_records = self.keep_first_records(&partition, requested, is_added, response);
            return (Applied::Wait { position: requested, delay_ms: 0 }, Some(partition), first_records);
        }
        (partition.apply_from(now, channel.leader.node, is_added, response), Some(partition), None)
    }

    /// Applies each partition's part of the response, and updates its fetch position and channel.
    fn process_response(self: &Arc<Self>, now: Now, channel: &Channel, decoded: DecodedResponse) {
        let image = self.cluster.metadata.image();
        let mut named = BTreeSet::new();
        let mut fallen_behind = Vec::new();
        let (mut synced, mut sizes) = (Vec::new(), Vec::new());
        for (key, data) in decoded.partitions {
            let Some(requested) = channel.lock().fetcher.sent_position(&key) else { continue };
            if channel.kind != ChannelKind::Main {
                named.insert(key);
            }
            let response = to_leader_response(requested, data);
            let high_watermark = response.high_watermark;
            let size_bytes = response.records.len() as u64;
            let is_served = response.is_served();
            let Some(topic) = image.topic_by_id(key.0) else { continue };
            let (applied, partition, first_records) =
                self.apply(now, channel, topic, key.1, requested, response);
            let is_flushing = partition.as_deref().is_some_and(Partition::is_flushing_initial_sync);
            let end = match &applied {
                Applied::At(position) => position.fetch_offset.get(),
                Applied::Wait { .. } | Applied::Over => requested.fetch_offset.get(),
            };
            let missing = high_watermark.get().saturating_sub(end);
            if channel.kind == ChannelKind::InitialSync && 0 < size_bytes {
                let record_count = end.saturating_sub(requested.fetch_offset.get());
                sizes.extend(estimate_missing_bytes(size_bytes, record_count, missing).map(|it| (key, it)));
                let gained_bytes = match first_records {
                    Some(_) => size_bytes,
                    None => self.initial_syncs.gained_bytes(&key, size_bytes, record_count, missing),
                };
                self.charge_gained(now.monotonic, channel, key, gained_bytes);
            }
            let mut state = channel.lock();
            state.visit_count += 1;
            self.charge_fetched(now.monotonic, &image, &mut state, &key, size_bytes);
            if partition.as_deref().is_some_and(Partition::is_syncing) {
                self.hold_while_syncing(channel, &mut state, key);
            }
            match applied {
                Applied::At(position) => {
                    state.fetcher.update_position(&key, position);
                    let is_behind = position.fetch_offset < high_watermark;
                    match channel.kind {
                        ChannelKind::Main => fallen_behind.extend(is_behind.then_some(key)),
                        _ if is_behind => {
                            state.behind.insert(key);
                            state.caught_up.remove(&key);
                            if channel.kind == ChannelKind::InitialSync {
                                self.warn_if_not_gaining(now.monotonic, &image, key, missing);
                            }
                        }
                        _ if !is_served => {
                            state.behind.remove(&key);
                        }
                        // After the flush, the next fetch shows whether more records remain. That fetch may admit this
                        // replica to the ISR, where producers wait for it, so stop throttling it.
                        _ if is_flushing => {
                            state.behind.remove(&key);
                            state.throttled.remove(&key);
                        }
                        ChannelKind::InitialSync => {
                            state.behind.remove(&key);
                            synced.push(key);
                        }
                        ChannelKind::CatchUp => {
                            state.behind.remove(&key);
                            state.throttled.remove(&key);
                            // Promote it even if the response had records, because a producer may already wait for the
                            // next ones.
                            state.caught_up.insert(key);
                        }
                    }
                }
                Applied::Wait { position, delay_ms } => {
                    state.fetcher.update_position(&key, position);
                    if delay_ms > 0 {
                        state.fetcher.delay(&key, now.monotonic.plus_ms(delay_ms));
                    }
                    if channel.kind != ChannelKind::Main && position.fetch_offset < high_watermark {
                        state.behind.insert(key);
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
            match first_records {
                Some(first) if state.fetcher.is_held(&key) => drop(state.first_records.insert(key, first)),
                Some(first) => {
                    drop(state);
                    self.apply_first_records(channel, key, &first);
                }
                None => {}
            }
        }
        if channel.kind != ChannelKind::Main {
            // An incremental response omits the partitions that have no changes.
            let mut state = channel.lock();
            let mut silent = std::mem::take(&mut state.unconfirmed);
            state.visit_count += silent.len() as u64;
            silent.retain(|key| {
                !named.contains(key) && !state.behind.contains(key) && state.fetcher.is_requested(key)
            });
            state.unconfirmed = named;
            if channel.kind == ChannelKind::InitialSync {
                synced.extend(silent);
            } else {
                state.caught_up.extend(silent);
            }
        }
        if !synced.is_empty() {
            self.promote_synced(channel, &synced);
        }
        if !sizes.is_empty() {
            self.resize_syncs(channel, &sizes);
        }
        if !fallen_behind.is_empty() {
            self.demote_lagging(channel, &fallen_behind);
            self.send_next(now, &channel.sibling(ChannelKind::CatchUp));
        }
    }
}

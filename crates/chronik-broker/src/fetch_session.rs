//! Incremental fetch sessions (KIP-227).
//!
//! A session caches the partitions that a client fetches and the offsets last sent for each, so that requests and
//! responses contain only changes. This module only keeps that state. The Fetch handler reads the logs and builds the
//! response.
//!
//! | request (session id, epoch) | meaning |
//! |---|---|
//! | (0, −1) | a full fetch without a session |
//! | (0, 0) | a full fetch that creates a session |
//! | (id, 0) | closes `id`, then as (0, 0) |
//! | (id, −1) | closes `id`, then as (0, −1) |
//! | (id, n) | the n-th incremental fetch of `id`; any other epoch is `INVALID_FETCH_SESSION_EPOCH` |
//!
//! Partitions are served round-robin: one that returned data moves to the back. As in Kafka, a partition added to a
//! consumer's session starts at the back, because consumers remove and add partitions constantly. A partition added to
//! a follower's session has priority until its first turn. A producer may be waiting for it, whereas partitions that
//! fill whole responses are only catching up.
//!
//! A request visits only the *active* partitions (ADR 43). A partition becomes idle when a visit finds nothing to send,
//! and active again when the client names it or its [`Subscription`] reports a change.

mod cache;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_types::{BrokerEpoch, ErrorCode, LogIndex, MonotonicMs, NodeId, TopicId};

use crate::connection::ConnectionId;
use crate::partition::{Isolation, Partition, Reader, Slot, Subscriber, Subscription};

pub(crate) use cache::{FetchContext, FetchSessions, SessionRequest};

/// The topic name length that one partition's memory covers. No real topic has a longer name, but a client can send up
/// to 32767 bytes, which then count as several partitions.
const NAME_BYTES_PER_PARTITION: usize = 250;

/// Identifies a partition in a session: by topic name up to Fetch version 12, and by topic id afterwards.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SessionKey {
    pub(crate) topic_id: TopicId,
    pub(crate) topic: Arc<str>,
    pub(crate) partition: i32,
}

impl SessionKey {
    /// Returns how many partitions this key counts as toward the memory limit.
    fn weight(&self) -> usize {
        1 + self.topic.len() / NAME_BYTES_PER_PARTITION
    }
}

/// The fetch parameters of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartitionFetch {
    pub(crate) current_leader_epoch: i32,
    pub(crate) fetch_offset: i64,
    pub(crate) last_fetched_epoch: i32,
    pub(crate) log_start_offset: i64,
    pub(crate) max_bytes: i32,
}

/// A partition that an incremental fetch must visit.
pub(crate) type Active = (SessionKey, PartitionFetch, Slot);

/// One partition that a fetch visits.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) key: SessionKey,
    /// Its slot in the session of an incremental fetch, which saves lookups by key.
    pub(crate) slot: Option<Slot>,
    pub(crate) fetch: PartitionFetch,
    /// The partition, or the error from resolving it.
    pub(crate) partition: Result<Arc<Partition>, ErrorCode>,
}

/// A consumer's rack, relative to this broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Rack {
    /// The client sent no rack id or is not a consumer. Only leaders serve it.
    Unnamed,
    /// This broker is in the consumer's rack, and serves it as leader or follower.
    Own,
    /// Another rack, with its brokers that the consumer can reach.
    Other(Vec<NodeId>),
}

/// Everything outside a partition that decides its result. A change makes all partitions of a session active.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Conditions {
    /// ACLs depend on the connection's host.
    pub(crate) connection: ConnectionId,
    pub(crate) reader: Reader,
    pub(crate) broker_epoch: Option<BrokerEpoch>,
    pub(crate) any_replica: bool,
    pub(crate) rack: Rack,
    pub(crate) acls_changed_at: LogIndex,
    pub(crate) has_quorum_lease: bool,
}

/// Whether the next request visits a partition.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Activity {
    Active,
    /// Idle, but still in [`FetchSession::listed`].
    Listed,
    Idle,
}

/// One partition of a session.
struct CachedPartition {
    key: SessionKey,
    fetch: PartitionFetch,
    /// The value last sent to the client. −1 forces the next response to include the partition.
    sent_high_watermark: i64,
    sent_log_start_offset: i64,
    /// The partition's position in the serving order. It moves to the back after returning data, so that a busy
    /// partition cannot starve the others.
    turn: u64,
    /// Whether a follower added it after the session was created, and it has not had a turn yet.
    is_newcomer: bool,
    /// Whether it changed while the current fetch was parked. Only a new request reports a follower's progress, so the
    /// partition stays active until then.
    needs_next_request: bool,
    activity: Activity,
    /// `None` until an incremental fetch has resolved the partition. It stays active for that long.
    subscription: Option<Subscription>,
}

impl CachedPartition {
    /// Makes the next request visit the partition. Returns whether it was idle.
    fn activate(&mut self, slot: Slot, listed: &mut Vec<Slot>) -> bool {
        let before = std::mem::replace(&mut self.activity, Activity::Active);
        if before == Activity::Idle {
            listed.push(slot);
        }
        before != Activity::Active
    }
}

/// One session. The epoch is the number that the next request must carry.
pub(crate) struct FetchSession {
    id: i32,
    epoch: i32,
    uses_topic_ids: bool,
    is_follower: bool,
    slots: BTreeMap<SessionKey, Slot>,
    /// A partition's slot is its first turn. The values are boxed because the nodes of the tree are half empty.
    partitions: BTreeMap<Slot, Box<CachedPartition>>,
    /// The total weight of the keys.
    weight: usize,
    /// The slots of the active partitions, and of those that have become idle or were removed since the last request.
    listed: Vec<Slot>,
    next_turn: u64,
    subscriber: Arc<Subscriber>,
    /// The conditions of the last incremental fetch.
    conditions: Option<Conditions>,
}

impl FetchSession {
    /// Creates a session with these partitions, in this order.
    fn new(
        id: i32,
        uses_topic_ids: bool,
        is_follower: bool,
        partitions: impl Iterator<Item = (SessionKey, PartitionFetch)>,
    ) -> Self {
        let mut session = Self {
            id,
            epoch: 1,
            uses_topic_ids,
            is_follower,
            slots: BTreeMap::new(),
            partitions: BTreeMap::new(),
            weight: 0,
            listed: Vec::new(),
            next_turn: 0,
            // `begin` sets the time and the reader before the first subscription.
            subscriber: Subscriber::new(MonotonicMs(0), Reader::Consumer(Isolation::default())),
            conditions: None,
        };
        for (key, fetch) in partitions {
            session.upsert(key, fetch, false);
        }
        session
    }

    fn upsert(&mut self, key: SessionKey, fetch: PartitionFetch, is_newcomer: bool) {
        let slot = *self.slots.entry(key.clone()).or_insert(self.next_turn);
        let cached = self.partitions.entry(slot).or_insert_with(|| {
            self.next_turn += 1;
            self.weight += key.weight();
            Box::new(CachedPartition {
                key,
                fetch,
                sent_high_watermark: -1,
                sent_log_start_offset: -1,
                turn: slot,
                is_newcomer,
                needs_next_request: false,
                activity: Activity::Idle,
                subscription: None,
            })
        });
        cached.fetch = fetch;
        cached.activate(slot, &mut self.listed);
    }

    fn remove(&mut self, key: &SessionKey) {
        if self.slots.remove(key).and_then(|slot| self.partitions.remove(&slot)).is_some() {
            self.weight -= key.weight();
        }
    }

    /// Starts an incremental fetch, and returns the partitions that it must visit.
    pub(crate) fn begin(&mut self, now: MonotonicMs, conditions: Conditions) -> Vec<Active> {
        self.subscriber.record_fetch(now, conditions.reader);
        for slot in self.subscriber.take_changed() {
            if let Some(cached) = self.partitions.get_mut(&slot) {
                cached.activate(slot, &mut self.listed);
            }
        }
        if self.conditions.as_ref() != Some(&conditions) {
            self.conditions = Some(conditions);
            for (slot, cached) in &mut self.partitions {
                cached.activate(*slot, &mut self.listed);
            }
        }
        self.active_partitions()
    }

    /// Returns the active partitions in serving order: newcomers alternate with the others, and each kind is first in,
    /// first out. However many newcomers there are, the others get half of each response.
    fn active_partitions(&mut self) -> Vec<Active> {
        let mut found = Vec::with_capacity(self.listed.len());
        self.listed.retain(|slot| {
            let Some(cached) = self.partitions.get_mut(slot) else { return false };
            if cached.activity == Activity::Active {
                found.push(((cached.is_newcomer, cached.turn), (cached.key.clone(), cached.fetch, *slot)));
            } else {
                cached.activity = Activity::Idle;
            }
            cached.activity == Activity::Active
        });
        // The memory limit counts only the partitions that the session still has.
        self.listed.shrink_to(2 * self.partitions.len());
        found.sort_unstable_by_key(|(position, _)| *position);
        let other_count = found.partition_point(|((is_newcomer, _), _)| !is_newcomer);
        if other_count < found.len() {
            for (at, (position, _)) in (0_u64..).zip(&mut found) {
                let rank = at.checked_sub(other_count as u64).map_or(2 * at + 1, |at| 2 * at);
                *position = (false, rank);
            }
            found.sort_unstable_by_key(|(position, _)| *position);
        }
        found.into_iter().map(|(_, active)| active).collect()
    }

    /// Subscribes to the partitions from [`Self::begin`], after they are resolved and authorized and before they are
    /// read. Returns whether the session has any partition that the client can wait for.
    pub(crate) fn subscribe(&mut self, targets: &[Target]) -> bool {
        let mut failed_count = 0;
        for target in targets {
            let Some(slot) = target.slot else { continue };
            let Some(cached) = self.partitions.get_mut(&slot) else { continue };
            cached.needs_next_request = false;
            match (&target.partition, &cached.subscription) {
                (Ok(partition), Some(subscription)) if subscription.is_to(partition) => {
                    subscription.renew();
                }
                (Ok(partition), _) => {
                    cached.subscription = Some(Subscription::new(partition, &self.subscriber, slot));
                }
                (Err(_), _) => {
                    cached.subscription = None;
                    cached.activate(slot, &mut self.listed);
                    failed_count += 1;
                }
            }
        }
        failed_count < self.partitions.len()
    }

    /// Adds the idle partitions that have changed to the targets of the current, parked fetch.
    pub(crate) fn add_changed(&mut self, targets: &mut Vec<Target>) {
        for slot in self.subscriber.take_changed() {
            let Some(cached) = self.partitions.get_mut(&slot) else { continue };
            cached.needs_next_request = true;
            let partition = cached.subscription.as_ref().and_then(Subscription::renew);
            if cached.activate(slot, &mut self.listed) {
                let partition = partition.ok_or(ErrorCode::NotLeaderOrFollower);
                let (key, fetch) = (cached.key.clone(), cached.fetch);
                targets.push(Target { key, slot: Some(slot), fetch, partition });
            }
        }
    }

    /// Records a partition's result, and returns whether the response must include it: always if it has data, an error
    /// or a redirect, and otherwise only if an offset changed.
    pub(crate) fn update(&mut self, target: &Target, summary: &PartitionSummary) -> bool {
        let Some(slot) = target.slot.or_else(|| self.slots.get(&target.key).copied()) else { return true };
        let Some(cached) = self.partitions.get_mut(&slot) else { return true };
        let mut must_send = summary.turn == Turn::Records || summary.is_redirect;
        if summary.turn == Turn::Records || summary.turn == Turn::Nothing && cached.is_newcomer {
            (cached.is_newcomer, cached.turn) = (false, self.next_turn);
            self.next_turn += 1;
        }
        if summary.turn != Turn::Nothing || cached.needs_next_request || cached.subscription.is_none() {
            cached.activate(slot, &mut self.listed);
        } else if cached.activity == Activity::Active {
            cached.activity = Activity::Listed;
        }
        if cached.sent_high_watermark != summary.high_watermark {
            must_send = true;
            cached.sent_high_watermark = summary.high_watermark;
        }
        if cached.sent_log_start_offset != summary.log_start_offset {
            must_send = true;
            cached.sent_log_start_offset = summary.log_start_offset;
        }
        if summary.is_error {
            // Force the partition into the next response too, so that the client sees the error clear.
            must_send = true;
            cached.sent_high_watermark = -1;
        }
        must_send
    }

    /// Returns the high watermark last sent for a partition, or −1 if it must be sent again.
    pub(crate) fn sent_high_watermark(&self, key: &SessionKey) -> i64 {
        self.slots
            .get(key)
            .and_then(|slot| self.partitions.get(slot))
            .map_or(-1, |cached| cached.sent_high_watermark)
    }

    /// Returns the session id.
    pub(crate) fn id(&self) -> i32 {
        self.id
    }

    /// Returns whether the request with this epoch is the session's latest. A client that pipelines fetches also has
    /// earlier ones in flight, and those must not change the session.
    pub(crate) fn is_current(&self, request_epoch: i32) -> bool {
        self.epoch == next_epoch(request_epoch)
    }

    /// Returns the subscriber that wakes the session's parked fetch.
    pub(crate) fn subscriber(&self) -> &Arc<Subscriber> {
        &self.subscriber
    }
}

/// Epochs wrap from 2147483647 to 1, because 0 and −1 are reserved.
fn next_epoch(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(1)
}

/// The result of a partition's turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    /// The partition returned records.
    Records,
    /// The partition had no records to return.
    Nothing,
    /// The partition had no turn, because the response was full or there was an error.
    None,
}

/// The parts of a partition's result that a session tracks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartitionSummary {
    pub(crate) high_watermark: i64,
    pub(crate) log_start_offset: i64,
    pub(crate) turn: Turn,
    /// Whether the client must continue at another offset or on another replica.
    pub(crate) is_redirect: bool,
    pub(crate) is_error: bool,
}

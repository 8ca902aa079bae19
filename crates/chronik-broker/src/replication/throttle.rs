//! Throttles the replication of replicas that are being added to this broker.
//!
//! `cluster.move.bytes.per.second` limits each broker's inbound and outbound reassignment traffic. Kafka's replication
//! throttles override it (KIP-73): `kafka-reassign-partitions.sh --throttle` sets rates on the brokers, and lists the
//! throttled replicas on the topics. A replica that is in sync or has caught up once is never throttled, because
//! producers may wait for it.
//!
//! At 1 MB/s, a response with 500 kB of throttled data delays the next fetch of all partitions at that rate by half a
//! second. A leader's outbound rate is divided among the brokers that sync from it: with 50 MB/s and two brokers, each
//! fetches at 25 MB/s.
//!
//! Responses are kept small, so that the rate also holds over milliseconds. The threads that send and write them also
//! serve producers and in-sync replicas.

use std::collections::{BTreeMap, BTreeSet};

use chronik_metadata::{ConfigResource, MetadataImage, PartitionImage};
use chronik_types::{MonotonicMs, NodeId, PartitionIndex};
use parking_lot::Mutex;

use super::channel::ChannelState;
use super::{Channel, Key, ReplicaFetchers};
use crate::config::MOVE_BYTES_PER_SECOND;

/// Kafka's throttle configs: the topic configs that list replicas, and the broker configs that set rates in bytes per
/// second.
const RECEIVED_REPLICAS: &str = "follower.replication.throttled.replicas";
const SENT_REPLICAS: &str = "leader.replication.throttled.replicas";
const RECEIVED_RATE: &str = "follower.replication.throttled.rate";
const SENT_RATE: &str = "leader.replication.throttled.rate";

/// The longest delay before a throttle is checked again, in milliseconds. A changed rate takes effect within this time.
const PAUSE_MS_MAX: u64 = 10_000;
/// How long the rates and the counts of syncing brokers are cached, in milliseconds.
const RATES_CACHE_MS: u64 = 1_000;
/// A response holds the data that the rate allows in this many milliseconds, or in two round trips if that is longer.
const RESPONSE_MS: u64 = 5;
/// Smaller responses would not reduce producer latency, and would need more requests.
const RESPONSE_BYTES_MIN: u64 = 128 << 10;

/// A budget that throttled bytes are charged to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Account {
    /// This broker's inbound traffic.
    Received,
    /// A leader's outbound traffic to this broker.
    Sent(NodeId),
    /// This broker's CPU, charged for the net gain of syncs (`headroom.rs`). Kafka's throttles do not use it, nor does a
    /// partition with fewer in-sync replicas than its replication factor.
    Cores,
}

/// The rate of each account, in bytes per second. Only partitions with the same rate share a budget, so a manually
/// throttled partition does not slow the others.
pub(super) type Rates = BTreeMap<Account, u64>;

/// Tracks when the bytes charged so far are paid off, by account and rate.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// In microseconds, because a small response costs less than a millisecond.
    free_at_us: Mutex<BTreeMap<(Account, u64), u64>>,
    syncing_brokers: Mutex<Option<(MonotonicMs, BTreeMap<NodeId, u64>)>>,
}

impl Throttle {
    /// Charges bytes from the time of their request, so that the transfer time counts toward the delay.
    fn spend(&self, requested_at: MonotonicMs, bytes: u64, rates: impl IntoIterator<Item = (Account, u64)>) {
        let mut accounts = self.free_at_us.lock();
        accounts
            .retain(|_, free_at_us| requested_at < MonotonicMs(*free_at_us / 1_000).plus_ms(PAUSE_MS_MAX));
        for (account, rate) in rates {
            let free_at_us = accounts.entry((account, rate)).or_default();
            let from_us = requested_at.0.saturating_mul(1_000).max(*free_at_us);
            *free_at_us = from_us.saturating_add(bytes.saturating_mul(1_000_000) / rate.max(1));
        }
    }

    /// Returns when to fetch or check again, or `None` if a fetch is allowed now.
    fn held_until(
        &self,
        now: MonotonicMs,
        rates: impl IntoIterator<Item = (Account, u64)>,
    ) -> Option<MonotonicMs> {
        let accounts = self.free_at_us.lock();
        let free_at_us = rates.into_iter().filter_map(|account| accounts.get(&account)).max()?;
        let free_at = MonotonicMs(free_at_us / 1_000);
        (now < free_at).then(|| free_at.min(now.plus_ms(PAUSE_MS_MAX)))
    }

    /// Returns the number of brokers that are syncing reassigned partitions from `leader`.
    fn syncing_broker_count(&self, now: MonotonicMs, image: &MetadataImage, leader: NodeId) -> u64 {
        let mut known = self.syncing_brokers.lock();
        let is_old = |at: MonotonicMs| RATES_CACHE_MS <= now.since_ms(at);
        if known.as_ref().is_none_or(|(at, _)| is_old(*at)) {
            *known = Some((now, syncing_brokers(image)));
        }
        known.as_ref().and_then(|(_, counts)| counts.get(&leader)).copied().unwrap_or(1).max(1)
    }
}

/// Returns the accounts and rates to charge. Includes the CPU account only if `with_cores`.
fn accounts(rates: &Rates, with_cores: bool) -> impl Iterator<Item = (Account, u64)> {
    let all = rates.iter().map(|(account, rate)| (*account, *rate));
    all.filter(move |(account, _)| with_cores || *account != Account::Cores)
}

/// Returns the response size limit for a partition with these rates, or `None` if it is not throttled.
pub(super) fn response_bytes_max(rates: &Rates, round_trip_ms: u64) -> Option<u64> {
    let ms = RESPONSE_MS.max(round_trip_ms.saturating_mul(2));
    Some((rates.values().min()?.saturating_mul(ms) / 1_000).max(RESPONSE_BYTES_MIN))
}

fn syncing_brokers(image: &MetadataImage) -> BTreeMap<NodeId, u64> {
    let copying = image.moving().flat_map(|(_, _, state)| {
        let to = state.replicas.iter().copied().filter(|node| state.is_copying(*node));
        state.leader.into_iter().flat_map(move |leader| to.clone().map(move |to| (leader, to)))
    });
    let pairs: BTreeSet<(NodeId, NodeId)> = copying.collect();
    let mut counts = BTreeMap::new();
    for (leader, _) in pairs {
        *counts.entry(leader).or_default() += 1;
    }
    counts
}

/// Returns whether a list of `partition:broker` pairs, or `*` for all, includes this replica.
fn names(list: &str, index: PartitionIndex, node: NodeId) -> bool {
    list.trim() == "*" || list.split(',').any(|pair| pair.trim() == format!("{index}:{node}"))
}

/// Returns the config that an operator must raise to speed up a partition's sync.
pub(super) fn throttle_name(image: &MetadataImage, (topic_id, _): Key) -> &'static str {
    let topic = image.topic_by_id(topic_id).map(|topic| ConfigResource::Topic(topic.name.clone()));
    let has = |name: &str| {
        topic.as_ref().is_some_and(|topic| image.config(topic, name).is_some_and(|list| !list.is_empty()))
    };
    match (has(RECEIVED_REPLICAS), has(SENT_REPLICAS)) {
        (true, _) => RECEIVED_RATE,
        (false, true) => SENT_RATE,
        (false, false) => MOVE_BYTES_PER_SECOND,
    }
}

impl ReplicaFetchers {
    /// Returns the throttle rates for a partition that is out of sync on this broker. A partition that is not being
    /// reassigned is throttled only by an explicit Kafka throttle.
    pub(super) fn throttle_rates(&self, image: &MetadataImage, (topic_id, index): Key) -> Rates {
        let own = self.cluster.node_id();
        let topic = image.topic_by_id(topic_id);
        let state = topic.and_then(|topic| topic.partition(index)).filter(|state| !state.isr.contains(&own));
        let Some(((topic, state), leader)) =
            topic.zip(state).and_then(|found| Some((found, found.1.leader?)))
        else {
            return Rates::new();
        };
        let of_topic = |name: &str| image.config(&ConfigResource::Topic(topic.name.clone()), name);
        let rate_of = |node: NodeId, name: &str| -> Option<u64> {
            let set = image.config(&ConfigResource::Broker(node), name);
            set.or_else(|| image.config(&ConfigResource::BrokerDefault, name))?.parse().ok()
        };
        let received = of_topic(RECEIVED_REPLICAS)
            .filter(|list| names(list, index, own))
            .and_then(|_| rate_of(own, RECEIVED_RATE));
        // Each follower enforces its own share of the leader's rate.
        let sent = of_topic(SENT_REPLICAS)
            .filter(|list| names(list, index, leader))
            .and_then(|_| rate_of(leader, SENT_RATE));
        let default = (received.is_none() && sent.is_none()).then(|| self.default_rate(state)).flatten();
        let share = |rate: u64| {
            let now = self.cluster.clock.now().monotonic;
            (rate / self.throttle.syncing_broker_count(now, image, leader)).max(1)
        };
        let rates = [
            (Account::Received, received.or(default)),
            (Account::Sent(leader), sent.or(default).map(share)),
            (Account::Cores, default.filter(|_| state.target().len() <= state.isr.len())),
        ];
        rates.into_iter().filter_map(|(account, rate)| Some((account, rate?))).collect()
    }

    /// Returns the default rate for a replica that is being added, which applies if no Kafka throttle is set.
    fn default_rate(&self, state: &PartitionImage) -> Option<u64> {
        let is_added = state.is_copying(self.cluster.node_id());
        is_added.then(|| self.cluster.balance_config().move_bytes_per_second)
    }

    /// Charges the fetched bytes of a throttled partition.
    pub(super) fn charge_fetched(
        &self,
        now: MonotonicMs,
        image: &MetadataImage,
        state: &mut ChannelState,
        key: &Key,
        size_bytes: u64,
    ) {
        self.look_up_rates(now, image, state);
        if let Some(rates) = state.throttled.get(key) {
            self.throttle.spend(state.requested_at, size_bytes, accounts(rates, false));
        }
    }

    /// Charges the CPU account for the part of a response that reduced a sync's lag. A sync that gained nothing is
    /// exempt from that account, or it would keep falling behind its producers while other syncs gain.
    pub(super) fn charge_gained(&self, now: MonotonicMs, channel: &Channel, key: Key, gained_bytes: u64) {
        let (requested_at, rate) = {
            let mut state = channel.lock();
            state.record_gain(key, 0 < gained_bytes);
            (
                state.requested_at,
                state.throttled.get(&key).and_then(|rates| rates.get(&Account::Cores).copied()),
            )
        };
        // The channel's lock is released first: the gauge may read a file, and the apply thread takes that lock too.
        if let Some(rate) = rate {
            let charged_bytes = self.headroom.charged_bytes(now, rate, gained_bytes);
            self.throttle.spend(requested_at, charged_bytes, [(Account::Cores, rate)]);
        }
    }

    fn look_up_rates(&self, now: MonotonicMs, image: &MetadataImage, state: &mut ChannelState) {
        let is_known = |at: MonotonicMs| now.since_ms(at) < RATES_CACHE_MS;
        if state.throttled.is_empty() || state.rates_cached_at.is_some_and(is_known) {
            return;
        }
        for (key, rates) in &mut state.throttled {
            *rates = self.throttle_rates(image, *key);
        }
        state.rates_cached_at = Some(now);
    }

    /// Delays each throttled partition that has used up its rate.
    pub(super) fn delay_throttled(&self, now: MonotonicMs, image: &MetadataImage, state: &mut ChannelState) {
        self.look_up_rates(now, image, state);
        state.delay_throttled(|rates, is_gaining| self.throttle.held_until(now, accounts(rates, is_gaining)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> MonotonicMs {
        MonotonicMs(ms)
    }

    fn received(bytes_per_second: u64) -> [(Account, u64); 1] {
        [(Account::Received, bytes_per_second)]
    }

    #[test]
    fn partitions_with_the_same_rate_share_a_budget() {
        let throttle = Throttle::default();
        let rates = received(1_000_000);
        assert_eq!(throttle.held_until(at(0), rates), None);
        throttle.spend(at(0), 500_000, rates);
        throttle.spend(at(100), 500_000, rates);
        assert_eq!(throttle.held_until(at(100), rates), Some(at(1_000)));
        assert_eq!(throttle.held_until(at(1_000), rates), None);
        throttle.spend(at(5_000), 1_000, rates);
        assert_eq!(
            throttle.held_until(at(5_000), rates),
            Some(at(5_001)),
            "unused budget does not accumulate"
        );
        let slow = received(1);
        throttle.spend(at(6_000), 1 << 30, slow);
        assert_eq!(throttle.held_until(at(6_000), slow), Some(at(16_000)), "the rate may be raised");
        assert_eq!(throttle.held_until(at(16_000), slow), Some(at(26_000)), "the rate is unchanged");
        assert_eq!(throttle.held_until(at(17_000), rates), None);
        throttle.spend(at(17_000), 1, received(0));
        assert_eq!(throttle.held_until(at(0), []), None, "it is not throttled");
    }

    /// One leader serves one partition at a manual rate of 1 MB/s and another at 2 MB/s. Checking one rate must not
    /// clear the other's debt.
    #[test]
    fn each_rate_has_its_account() {
        let throttle = Throttle::default();
        let sent = |rate| [(Account::Sent(NodeId(1)), rate), (Account::Received, 4_000_000)];
        let (slow, fast) = (sent(1_000_000), sent(2_000_000));
        throttle.spend(at(0), 1_000_000, slow);
        throttle.spend(at(0), 1_000_000, fast);
        assert_eq!(throttle.held_until(at(0), fast), Some(at(500)));
        assert_eq!(throttle.held_until(at(0), slow), Some(at(1_000)));
        assert_eq!(throttle.held_until(at(500), fast), None);
        assert_eq!(throttle.held_until(at(500), slow), Some(at(1_000)));
    }

    #[test]
    fn responses_below_a_millisecond_add_up() {
        let (throttle, rates) = (Throttle::default(), received(50_000_000));
        for _ in 0..100 {
            throttle.spend(at(0), 40_000, rates);
        }
        assert_eq!(throttle.held_until(at(0), rates), Some(at(80)));
    }

    #[test]
    fn replica_lists_use_kafkas_format() {
        let is_named = |list| names(list, PartitionIndex(1), NodeId(23));
        assert!(is_named("*") && is_named("0:1,1:23") && is_named("0:1, 1:23"));
        assert!(!is_named("") && !is_named("1:2,11:23,1:234"));
    }
}

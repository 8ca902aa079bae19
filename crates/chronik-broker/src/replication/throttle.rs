//! How fast this broker copies partitions that it is given.
//!
//! `cluster.move.bytes.per.second` bounds what each broker takes in of partitions that move, and what it sends. Where an operator has set a
//! rate that takes its place (KIP-73): `kafka-reassign-partitions.sh --throttle` sets rates on the brokers, and names on the topics whom
//! they are for. A replica that is in sync, or has had everything once, is never held up: producers may wait for it.
//!
//! At 1 MB/s an answer with 500 kB of a partition that is copied has the next one asked for half a second later, for it and all others
//! that are copied. What a leader may send is shared out among those that copy from it: with 50 MB/s and two of them each takes 25 MB/s.
//!
//! Answers are small, so that the rate holds over milliseconds too: the threads that send and write them also serve producers and replicas
//! in sync, which wait meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use chronik_metadata::{ConfigResource, MetadataImage, PartitionImage};
use chronik_types::{MonotonicMs, NodeId, PartitionIndex};
use parking_lot::Mutex;

use super::channel::ChannelState;
use super::{Followers, Key};
use crate::config::MOVE_BYTES_PER_SECOND;

/// Kafka's throttles: the configs of topics that name replicas, and those of brokers that say how fast, in bytes per second.
const RECEIVED_REPLICAS: &str = "follower.replication.throttled.replicas";
const SENT_REPLICAS: &str = "leader.replication.throttled.replicas";
const RECEIVED_RATE: &str = "follower.replication.throttled.rate";
const SENT_RATE: &str = "leader.replication.throttled.rate";

/// The longest time until somebody looks again, in milliseconds. A rate that is changed counts by then at the latest.
const PAUSE_MS_MAX: u64 = 10_000;
/// For how long it is taken for known how fast partitions may be copied, and who copies from whom, in milliseconds.
const RATES_KNOWN_MS: u64 = 1_000;
/// An answer holds what may be copied in this time, in milliseconds, or in two round trips to a leader that is further away.
const RESPONSE_MS: u64 = 5;
/// Smaller answers would save producers no time, and cost more requests.
const RESPONSE_BYTES_MIN: u64 = 128 << 10;

/// Whose time copies take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Account {
    /// That of this broker, which takes them in.
    Received,
    /// That of a leader, which sends them here.
    Sent(NodeId),
    /// That of this broker's cores, for the ground that copies gain (`headroom.rs`). Kafka's throttles have no such account.
    Cores,
}

/// Bytes per second, by account. Partitions of one rate share it: what an operator has slowed down takes nothing of what others may have.
pub(super) type Rates = BTreeMap<Account, u64>;

/// When what was copied so far will have taken its time, by account and rate.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// In microseconds: a small answer takes less than a millisecond.
    free_at_us: Mutex<BTreeMap<(Account, u64), u64>>,
    copiers: Mutex<Option<(MonotonicMs, BTreeMap<NodeId, u64>)>>,
}

impl Throttle {
    /// Counts bytes from when they were asked for, so that their time on the way is a part of the pause.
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

    /// Until when nothing is to be asked for, or when to look again; `None` where it may be now.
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

    /// How many brokers copy partitions from a leader, as far as these move.
    fn copier_count(&self, now: MonotonicMs, image: &MetadataImage, leader: NodeId) -> u64 {
        let mut known = self.copiers.lock();
        let is_old = |at: MonotonicMs| RATES_KNOWN_MS <= now.since_ms(at);
        if known.as_ref().is_none_or(|(at, _)| is_old(*at)) {
            *known = Some((now, copiers(image)));
        }
        known.as_ref().and_then(|(_, counts)| counts.get(&leader)).copied().unwrap_or(1).max(1)
    }
}

/// The accounts of a copy with their rates; that of the cores only `with_cores`.
fn accounts(rates: &Rates, with_cores: bool) -> impl Iterator<Item = (Account, u64)> {
    let all = rates.iter().map(|(account, rate)| (*account, *rate));
    all.filter(move |(account, _)| with_cores || *account != Account::Cores)
}

/// How large an answer may be for a partition that is copied at these rates; `None` where no rate bounds it.
pub(super) fn response_bytes_max(rates: &Rates, round_trip_ms: u64) -> Option<u64> {
    let ms = RESPONSE_MS.max(round_trip_ms.saturating_mul(2));
    Some((rates.values().min()?.saturating_mul(ms) / 1_000).max(RESPONSE_BYTES_MIN))
}

fn copiers(image: &MetadataImage) -> BTreeMap<NodeId, u64> {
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

/// Whether a list of `partition:broker` pairs, or `*` for all, names this replica.
fn names(list: &str, index: PartitionIndex, node: NodeId) -> bool {
    list.trim() == "*" || list.split(',').any(|pair| pair.trim() == format!("{index}:{node}"))
}

/// What an operator would change for a partition to be copied faster.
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

impl Followers {
    /// How fast a partition may be copied that this broker does not have in sync. Nothing bounds one that does not move, unless an
    /// operator has said so.
    pub(super) fn copy_rates(&self, image: &MetadataImage, (topic_id, index): Key) -> Rates {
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
        // Whoever copies from a leader knows its rate too, and keeps to its share.
        let sent = of_topic(SENT_REPLICAS)
            .filter(|list| names(list, index, leader))
            .and_then(|_| rate_of(leader, SENT_RATE));
        let usual = (received.is_none() && sent.is_none()).then(|| self.usual_rate(state)).flatten();
        let share = |rate: u64| {
            let now = self.cluster.clock.now().monotonic;
            (rate / self.throttle.copier_count(now, image, leader)).max(1)
        };
        let rates = [
            (Account::Received, received.or(usual)),
            (Account::Sent(leader), sent.or(usual).map(share)),
            (Account::Cores, usual),
        ];
        rates.into_iter().filter_map(|(account, rate)| Some((account, rate?))).collect()
    }

    /// What bounds partitions that move where nobody has set a throttle.
    fn usual_rate(&self, state: &PartitionImage) -> Option<u64> {
        let is_added = state.is_copying(self.cluster.node_id());
        is_added.then(|| self.cluster.balance_config().move_bytes_per_second)
    }

    /// Counts what has come of a partition that is copied.
    pub(super) fn count_copied(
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

    /// Counts the part of an answer that has brought a copy nearer to the end of its log. The cores hold up no copy that has gained
    /// nothing, or it would lose ground to its writers for as long as other copies gain some.
    pub(super) fn count_gained(
        &self,
        now: MonotonicMs,
        channel: &Mutex<ChannelState>,
        key: Key,
        gained_bytes: u64,
    ) {
        let (requested_at, rate) = {
            let mut state = channel.lock();
            state.record_gain(key, 0 < gained_bytes);
            (
                state.requested_at,
                state.throttled.get(&key).and_then(|rates| rates.get(&Account::Cores).copied()),
            )
        };
        // The gauge may read a file, and the lane of the replicas in sync takes this lane's lock too.
        if let Some(rate) = rate {
            let charged_bytes = self.headroom.charged_bytes(now, rate, gained_bytes);
            self.throttle.spend(requested_at, charged_bytes, [(Account::Cores, rate)]);
        }
    }

    fn look_up_rates(&self, now: MonotonicMs, image: &MetadataImage, state: &mut ChannelState) {
        let is_known = |at: MonotonicMs| now.since_ms(at) < RATES_KNOWN_MS;
        if state.throttled.is_empty() || state.rates_known_at.is_some_and(is_known) {
            return;
        }
        for (key, rates) in &mut state.throttled {
            *rates = self.copy_rates(image, *key);
        }
        state.rates_known_at = Some(now);
    }

    /// Leaves alone what is copied, each partition while there was enough at its rate.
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
    fn all_that_is_copied_at_one_rate_shares_it() {
        let throttle = Throttle::default();
        let rates = received(1_000_000);
        assert_eq!(throttle.held_until(at(0), rates), None);
        throttle.spend(at(0), 500_000, rates);
        throttle.spend(at(100), 500_000, rates);
        assert_eq!(throttle.held_until(at(100), rates), Some(at(1_000)));
        assert_eq!(throttle.held_until(at(1_000), rates), None);
        throttle.spend(at(5_000), 1_000, rates);
        assert_eq!(throttle.held_until(at(5_000), rates), Some(at(5_001)), "nothing is saved up");
        let slow = received(1);
        throttle.spend(at(6_000), 1 << 30, slow);
        assert_eq!(throttle.held_until(at(6_000), slow), Some(at(16_000)), "somebody may raise the rate");
        assert_eq!(throttle.held_until(at(16_000), slow), Some(at(26_000)), "nobody has");
        assert_eq!(throttle.held_until(at(17_000), rates), None);
        throttle.spend(at(17_000), 1, received(0));
        assert_eq!(throttle.held_until(at(0), []), None, "nothing bounds it");
    }

    /// Of one leader a partition comes at 1 MB/s, as an operator has said, and another at 2 MB/s: what is owed at one rate is forgotten by
    /// no look at the other.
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
    fn answers_that_take_less_than_a_millisecond_add_up() {
        let (throttle, rates) = (Throttle::default(), received(50_000_000));
        for _ in 0..100 {
            throttle.spend(at(0), 40_000, rates);
        }
        assert_eq!(throttle.held_until(at(0), rates), Some(at(80)));
    }

    #[test]
    fn the_lists_name_replicas_as_kafka_writes_them() {
        let is_named = |list| names(list, PartitionIndex(1), NodeId(23));
        assert!(is_named("*") && is_named("0:1,1:23") && is_named("0:1, 1:23"));
        assert!(!is_named("") && !is_named("1:2,11:23,1:234"));
    }
}

//! Limits on the number of producer ids that logs track (ADR 35). Only a leader enforces them, on a producer's first
//! batch in a partition. Replication and recovery accept all producers in the log.
//!
//! Each limit has a reserve beyond it. A user's producers of one topic may use the reserve while they are fewer than its
//! free places. So the application that has filled a limit is rejected, and those with few producers are not.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_types::{Limit, LimitKind, LimitReached, MonotonicMs, ProducerId, TopicPartition, Usage};
use parking_lot::Mutex;

use super::{ProducerEntry, ProducerState};
use crate::LogManager;

/// A limit divided by this is the size of its reserve.
const RESERVE_DIVISOR: u64 = 4;

/// The hash of the user that has brought a producer into a log. The default stands for anonymous clients, and for
/// producers that replication or recovery has added. It is never stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProducerUser(u32);

impl ProducerUser {
    pub(super) const UNKNOWN: Self = Self(0);

    /// The authenticated user with this name.
    pub fn named(name: &str) -> Self {
        Self(chronik_types::crc32c(name.as_bytes()))
    }
}

/// A number of producers in one log, which also counts toward a total of the node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Count {
    value: u64,
    is_attached: bool,
    usage: Usage,
}

impl Count {
    fn add(&mut self, change: i64) {
        self.value = self.value.saturating_add_signed(change);
        self.usage.set(self.value);
    }
}

/// The numbers of a log's producers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ProducerCounts {
    all: Count,
    in_reserve: Count,
    by_user: BTreeMap<ProducerUser, Count>,
}

impl ProducerCounts {
    /// Counts a new producer with a `change` of 1, or a removed one with −1.
    pub(super) fn add(&mut self, entry: &ProducerEntry, change: i64) {
        self.all.add(change);
        self.in_reserve.add(if entry.is_in_reserve { change } else { 0 });
        let of_user = self.by_user.entry(entry.user).or_default();
        of_user.add(change);
        if of_user.value == 0 {
            self.by_user.remove(&entry.user);
        }
    }
}

/// The number of producers of each topic and user on this node.
#[derive(Debug, Default)]
struct Shares {
    totals: BTreeMap<(Arc<str>, ProducerUser), Arc<Limit>>,
    /// The size at which the totals that no log refers to are removed.
    prune_at: usize,
}

impl Shares {
    fn total(&mut self, topic: &Arc<str>, user: ProducerUser) -> Arc<Limit> {
        if self.prune_at <= self.totals.len() {
            self.totals.retain(|_, total| 1 < Arc::strong_count(total));
            self.prune_at = 2 * self.totals.len() + 1;
        }
        let total = self.totals.entry((Arc::clone(topic), user));
        Arc::clone(total.or_insert_with(|| Limit::new(LimitKind::ProducerStates)))
    }
}

/// The limits that all logs of a node share.
#[derive(Debug)]
pub(crate) struct ProducerLimits {
    partition: Arc<Limit>,
    node: Arc<Limit>,
    /// The producers that were admitted beyond a limit.
    in_reserve: Arc<Limit>,
    shares: Mutex<Shares>,
}

impl Default for ProducerLimits {
    fn default() -> Self {
        Self {
            partition: Limit::new(LimitKind::PartitionProducers),
            node: Limit::new(LimitKind::ProducerStates),
            in_reserve: Limit::new(LimitKind::ProducerStates),
            shares: Mutex::default(),
        }
    }
}

impl ProducerLimits {
    /// Counts the producers of a log. Recovery and truncation build a state that is not counted yet, so every append
    /// and every expiry calls this. `user` is that of the latest batch.
    pub(crate) fn count(
        &self,
        partition: &TopicPartition,
        producers: &mut ProducerState,
        user: ProducerUser,
    ) {
        let ProducerCounts { all, in_reserve, by_user } = &mut producers.counts;
        all.usage.attach(&self.node);
        in_reserve.usage.attach(&self.in_reserve);
        self.partition.record_peak(all.value);
        for user in [ProducerUser::UNKNOWN, user] {
            if let Some(count) = by_user.get_mut(&user).filter(|count| !count.is_attached) {
                count.usage.attach(&self.shares.lock().total(&partition.topic, user));
                count.is_attached = true;
            }
        }
    }

    /// Whether the log or the node has used half of its limit.
    pub(crate) fn is_half_used(&self, producers: &ProducerState) -> bool {
        self.partition.max() / 2 <= producers.counts.all.value || self.node.max() / 2 <= self.node.used()
    }

    /// Checks that the log already knows the producer, or has capacity for one more. Gives a new `entry` its user.
    pub(crate) fn admit(
        &self,
        now: MonotonicMs,
        partition: &TopicPartition,
        producers: &mut ProducerState,
        (producer_id, user): (ProducerId, ProducerUser),
        entry: &mut ProducerEntry,
    ) -> Result<(), LimitReached> {
        if producers.contains(producer_id) {
            return Ok(());
        }
        self.count(partition, producers, user);
        entry.user = user;
        let ProducerCounts { all, in_reserve, by_user } = &producers.counts;
        let mut use_reserve = |limit: &Limit, share: u64, used: u64| {
            entry.is_in_reserve = true;
            if share.saturating_add(used) < limit.max().div_ceil(RESERVE_DIVISOR) {
                return Ok(());
            }
            Err(limit.refuse(now, |reached| {
                tracing::warn!(
                    "Rejected the first batch of producer {producer_id} for {partition}: {reached}"
                );
            }))
        };
        if self.partition.max() <= all.value {
            use_reserve(
                &self.partition,
                by_user.get(&user).map_or(0, |count| count.value),
                in_reserve.value,
            )?;
        }
        if !self.node.allows(1) {
            let share = self.shares.lock().total(&partition.topic, user).used();
            use_reserve(&self.node, share, self.in_reserve.used())?;
        }
        Ok(())
    }
}

impl LogManager {
    /// The limits on producer ids: of each partition, and of the node.
    pub fn producer_limits(&self) -> [Arc<Limit>; 2] {
        let ProducerLimits { partition, node, .. } = &self.shared.producer_limits;
        [Arc::clone(partition), Arc::clone(node)]
    }
}

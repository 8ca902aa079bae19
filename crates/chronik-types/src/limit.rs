//! Limits on the memory that clients can make a node use, and the current usage of each limit (ADR 35).

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::{ErrorCode, MonotonicMs};

/// The minimum time between two logged rejections for one limit, in milliseconds.
const LOG_INTERVAL_MS: u64 = 10_000;
/// A group or transactional id counts once more for each multiple of this length, so that a limit on ids also bounds
/// their memory.
const ID_BYTES_PER_COUNT: u64 = 512;

/// The resource that a [`Limit`] bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitKind {
    /// The estimated memory for processing one request, in bytes.
    RequestMemory,
    /// The groups that a node coordinates.
    Groups,
    /// The memory of their members, in bytes.
    GroupMembers,
    /// The memory of their committed offsets, in bytes.
    GroupOffsets,
    /// The transactional ids that a node coordinates.
    TransactionalIds,
    /// The producer ids of one partition.
    PartitionProducers,
    /// The producer ids of all partitions of a node; one producer counts once for each partition.
    ProducerStates,
    /// The delegation tokens of the cluster.
    DelegationTokens,
    /// The memory of the metrics that clients have pushed to a node, in bytes.
    ClientMetrics,
    /// The memory of the schema registry's contents, in bytes.
    Schemas,
}

impl LimitKind {
    /// The name of the setting.
    pub const fn setting(self) -> &'static str {
        match self {
            Self::RequestMemory => "max.request.memory.bytes",
            Self::Groups => "max.groups",
            Self::GroupMembers => "max.group.members.bytes",
            Self::GroupOffsets => "max.group.offsets.bytes",
            Self::TransactionalIds => "max.transactional.ids",
            Self::PartitionProducers => "max.producers.per.partition",
            Self::ProducerStates => "max.producer.states",
            Self::DelegationTokens => "max.delegation.tokens",
            Self::ClientMetrics => "max.client.metrics.bytes",
            Self::Schemas => "max.schemas.bytes",
        }
    }

    const fn remedy(self) -> &'static str {
        match self {
            Self::RequestMemory => "split the request",
            Self::Groups | Self::GroupOffsets => "delete unused groups, lower offsets.retention.minutes",
            Self::DelegationTokens => "expire unused tokens, lower delegation.token.expiry.time.ms",
            Self::ClientMetrics => "subscribe to fewer metrics or clients",
            Self::Schemas => "delete unused subjects permanently",
            Self::GroupMembers => "stop unused consumers",
            Self::TransactionalIds => "reuse transactional ids, lower transactional.id.expiration.ms",
            Self::PartitionProducers | Self::ProducerStates => {
                "reuse producers, lower producer.id.expiration.ms"
            }
        }
    }
}

/// One limit of a node. Checking and counting are separate steps, so concurrent requests may exceed it slightly.
#[derive(Debug)]
pub struct Limit {
    kind: LimitKind,
    max: AtomicU64,
    used: AtomicU64,
    refused_count: AtomicU64,
    next_log_ms: AtomicU64,
}

/// Limits are equal if they are configured equally.
impl PartialEq for Limit {
    fn eq(&self, other: &Self) -> bool {
        (self.kind, self.max()) == (other.kind, other.max())
    }
}

impl Eq for Limit {}

impl Limit {
    /// A limit that allows everything until [`set_max`](Self::set_max) is called.
    pub fn new(kind: LimitKind) -> Arc<Self> {
        Arc::new(Self {
            kind,
            max: AtomicU64::new(u64::MAX),
            used: AtomicU64::new(0),
            refused_count: AtomicU64::new(0),
            next_log_ms: AtomicU64::new(0),
        })
    }

    /// The weight of a group or transactional id: 1, unless the id is very long.
    pub fn count_of_id(id: &str) -> u64 {
        1 + id.len() as u64 / ID_BYTES_PER_COUNT
    }

    /// The resource that this limit bounds.
    pub fn kind(&self) -> LimitKind {
        self.kind
    }

    /// The configured maximum.
    pub fn max(&self) -> u64 {
        self.max.load(Ordering::Relaxed)
    }

    /// Changes the limit. State that exceeds the new value is kept.
    pub fn set_max(&self, max: u64) {
        self.max.store(max, Ordering::Relaxed);
    }

    /// The sum of all [`Usage`]s, or the highest value given to [`record_peak`](Self::record_peak).
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Records one value of a limit that applies to each request or partition separately.
    pub fn record_peak(&self, value: u64) {
        if self.used() < value {
            self.used.fetch_max(value, Ordering::Relaxed);
        }
    }

    /// Whether usage can grow by `amount` without exceeding the limit.
    pub fn allows(&self, amount: u64) -> bool {
        self.used().saturating_add(amount) <= self.max()
    }

    /// The number of rejections so far.
    pub fn refused_count(&self) -> u64 {
        self.refused_count.load(Ordering::Relaxed)
    }

    /// Counts a rejection, and calls `log` unless one was logged recently.
    pub fn refuse(&self, now: MonotonicMs, log: impl FnOnce(LimitReached)) -> LimitReached {
        self.refused_count.fetch_add(1, Ordering::Relaxed);
        let reached = LimitReached { kind: self.kind, max: self.max() };
        let postpone = |next_ms| (next_ms <= now.0).then(|| now.plus_ms(LOG_INTERVAL_MS).0);
        if self.next_log_ms.try_update(Ordering::Relaxed, Ordering::Relaxed, postpone).is_ok() {
            log(reached);
        }
        reached
    }
}

/// The error for a request that a [`Limit`] rejected. The message names the setting and the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LimitReached {
    kind: LimitKind,
    max: u64,
}

impl LimitReached {
    /// The error code for the client. It is not retriable: capacity returns only with a deletion or an expiry.
    pub const fn error_code(self) -> ErrorCode {
        ErrorCode::PolicyViolation
    }
}

impl fmt::Display for LimitReached {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the limit {}={} is reached; {}, or raise the limit",
            self.kind.setting(),
            self.max,
            self.kind.remedy()
        )
    }
}

impl std::error::Error for LimitReached {}

/// One owner's share of a limit's usage, released on drop. The default value counts toward no limit.
#[derive(Debug, Default)]
pub struct Usage {
    limit: Option<Arc<Limit>>,
    amount: u64,
}

impl Usage {
    /// Counts toward `limit` from now on, unless it is attached to one already.
    pub fn attach(&mut self, limit: &Arc<Limit>) {
        if self.limit.is_none() {
            limit.used.fetch_add(self.amount, Ordering::Relaxed);
            self.limit = Some(Arc::clone(limit));
        }
    }

    /// Sets the amount, whether or not the limit allows it.
    pub fn set(&mut self, amount: u64) {
        if let Some(limit) = self.limit.as_ref().filter(|_| amount != self.amount) {
            // Adding the wrapped difference subtracts if the amount shrinks.
            limit.used.fetch_add(amount.wrapping_sub(self.amount), Ordering::Relaxed);
        }
        self.amount = amount;
    }

    /// Replaces a part `before` of the amount by `after`.
    pub fn change(&mut self, before: u64, after: u64) {
        self.set(self.amount.saturating_add(after).saturating_sub(before));
    }
}

/// Cloned state takes memory too, so the clone counts toward the limit as well.
impl Clone for Usage {
    fn clone(&self) -> Self {
        let mut copy = Self { limit: self.limit.clone(), amount: 0 };
        copy.set(self.amount);
        copy
    }
}

/// Usages are equal if their amounts are, attached or not.
impl PartialEq for Usage {
    fn eq(&self, other: &Self) -> bool {
        self.amount == other.amount
    }
}

impl Eq for Usage {}

impl Drop for Usage {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_counts_from_attachment_until_drop() {
        let limit = Limit::new(LimitKind::Groups);
        limit.set_max(10);
        let mut usage = Usage::default();
        usage.set(7);
        usage.attach(&limit);
        usage.attach(&limit);
        assert!(limit.allows(3) && !limit.allows(4));
        usage.change(5, 1);
        let copy = usage.clone();
        assert_eq!(limit.used(), 6);
        drop((usage, copy));
        assert_eq!(limit.used(), 0);
    }

    #[test]
    fn every_rejection_is_counted_and_one_per_interval_is_logged() {
        let limit = Limit::new(LimitKind::Groups);
        let mut logged = Vec::new();
        for ms in [0, 1, LOG_INTERVAL_MS - 1, LOG_INTERVAL_MS] {
            limit.refuse(MonotonicMs(ms), |_| logged.push(ms));
        }
        assert_eq!((logged, limit.refused_count()), (vec![0, LOG_INTERVAL_MS], 4));
    }
}

//! Handles the expiry of the quorum lease.
//!
//! A broker loses its lease if it is partitioned from the cluster, if it was paused, or if there is no quorum. The
//! controller may then have replaced it without its knowledge. It keeps serving a partition whose replicas are all in sync
//! and still fetch (`partition/leaseless.rs`):
//!
//! | request | such a partition | any other |
//! |---|---|---|
//! | produce, including parked ones | acknowledged once it is committed, also with `acks=1` | `NOT_LEADER_OR_FOLLOWER` |
//! | fetch below the high watermark | the records, which are committed under any leader | the same |
//! | fetch at the end of the log | waits | `NOT_LEADER_OR_FOLLOWER`, because only the current leader knows |
//! | offset lookup, `OffsetFetch`, fetch out of range | after the replicas have confirmed the epoch | the same error |
//! | membership, commits and descriptions of consumer groups | served | `NOT_COORDINATOR`; the shard is reloaded later |
//! | `Metadata`, `FindCoordinator` | names this broker | names no leader |
//! | leaders and ISRs for admin tools | only the brokers that this one can still reach | the same, and no leader |
//! | transactions, share groups, deletions, follower reads | refused | refused |
//! | replica fetch | unchanged, because leader epochs protect it | the same |
//!
//! A partition without other replicas cannot have a new leader, and is served as usual. A client that keeps
//! looking for a leader is sent to another broker (`api/referrals.rs`).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use chronik_types::{MonotonicMs, Now};

use crate::broker::Broker;
use crate::timers::Expire;

/// How often a broker without a lease fails requests that were parked since the last check, in milliseconds. A renewed
/// lease takes effect at once, without a check.
const CHECK_MS: u64 = 250;

/// The longest time between two checks, in milliseconds.
const CHECK_MS_MAX: u64 = 1_000;

/// The result of the last check.
#[derive(Debug, Default)]
pub(crate) struct QuorumLease {
    is_lost: AtomicBool,
    /// Whether the last check without a lease found a partition that is still served.
    is_serving: AtomicBool,
}

impl Broker {
    /// Starts the timer that fails parked requests when the lease expires. Call it once.
    pub(crate) fn start_lease_checks(self: &Arc<Self>, now: Now) {
        // A node that starts alone may become part of a cluster while it runs.
        if !self.cluster.config.cluster_nodes.is_empty() {
            self.cluster
                .timers
                .arm(now.monotonic.plus_ms(CHECK_MS), Arc::new(LeaseCheck(Arc::downgrade(self))));
        }
    }

    /// Whether this broker has a quorum lease, or keeps serving its partitions without one.
    pub fn serves_partitions(&self) -> bool {
        self.cluster.has_quorum_lease(self.cluster.clock.now().monotonic)
            || self.quorum_lease.is_serving.load(Ordering::Acquire)
    }

    /// The time since the quorum has last confirmed this node's metadata, or `None` if it never has.
    pub fn metadata_age_ms(&self) -> Option<u64> {
        let until = self.cluster.metadata.contact_until();
        let renewed_until = self.cluster.clock.now().monotonic.plus_ms(self.cluster.config.quorum_lease_ms);
        (until != MonotonicMs(0)).then(|| renewed_until.0.saturating_sub(until.0))
    }

    /// Fails all parked requests that another broker may have to serve now.
    fn fail_waiting_requests(self: &Arc<Self>, now: Now) {
        if !self.quorum_lease.is_lost.swap(true, Ordering::AcqRel) {
            tracing::warn!(
                "This node lost contact with the metadata quorum; rejecting writes to partitions that may \
                 have a new leader, unless all their replicas are in sync and still fetch"
            );
        }
        self.controller.on_lease_lost(now);
        let partitions = self.partitions.open_partitions();
        let served_count = partitions.iter().filter(|it| it.on_lease_lost(now)).count();
        let mut led = partitions.iter().filter(|it| it.role().is_leading()).peekable();
        let leads_only_single_replicas = led.peek().is_some() && led.all(|it| !it.may_be_deposed());
        self.quorum_lease.is_serving.store(0 < served_count || leads_only_single_replicas, Ordering::Release);
        // Repeated on every check, because the lease may have returned briefly and loaded shards. Shards come last,
        // because one may block on its log's disk.
        self.groups.on_lease_lost(now);
        self.transactions.on_lease_lost(now);
        self.share_states.on_lease_lost(now);
    }
}

/// The timer that checks the lease when it is due to expire.
struct LeaseCheck(Weak<Broker>);

impl Expire for LeaseCheck {
    fn expire(self: Arc<Self>, now: Now) {
        let Some(broker) = self.0.upgrade().filter(|broker| !broker.cluster.is_stopping()) else { return };
        let until = broker.cluster.metadata.contact_until();
        // At startup the broker has had no lease yet, and serves no requests.
        let next = if until == MonotonicMs(0) {
            now.monotonic.plus_ms(CHECK_MS)
        } else if broker.cluster.has_quorum_lease(now.monotonic) {
            if broker.quorum_lease.is_lost.swap(false, Ordering::AcqRel) {
                broker.quorum_lease.is_serving.store(false, Ordering::Release);
                tracing::info!("This node regained contact with the metadata quorum");
                // Start the members' session timeouts now, whether or not they reconnect.
                broker.groups.load(now);
                broker.transactions.load(now);
                broker.share_states.load(now);
            }
            until.plus_ms(1).min(now.monotonic.plus_ms(CHECK_MS_MAX))
        } else {
            broker.fail_waiting_requests(now);
            now.monotonic.plus_ms(CHECK_MS)
        };
        broker.cluster.timers.arm(next, self);
    }
}

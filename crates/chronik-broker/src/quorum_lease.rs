//! A broker that the cluster may have replaced without its knowing: it is cut off, was asleep, or there is no majority.
//!
//! | asked for | answered |
//! |---|---|
//! | records below the high watermark | the records: they are committed, whoever leads |
//! | whether there is more, or whether an offset exists | `NOT_LEADER_OR_FOLLOWER`: only the leader knows |
//! | anything of a partition that it follows (KIP-392) | the same |
//! | to write, and whoever waits for that | the same: a client that asks another broker finds the leader |
//! | who leads what this broker has led | nobody |
//! | by an operator's tools, who leads and who is in sync | only those whom this broker can still reach |
//! | a group or transactional id that it has coordinated | `NOT_COORDINATOR`; its log is read again if the lead turns out to have stayed here |
//! | a follower's fetch | as always: the epochs decide |
//!
//! What nobody else has a replica of cannot have been given to anybody, and is served as always.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use chronik_types::{MonotonicMs, Now};

use crate::broker::Broker;
use crate::timers::Expire;

/// How often a broker without contact looks for those who have begun to wait in the last moment, in milliseconds. It has
/// contact again at once, without looking.
const CHECK_MS: u64 = 250;

/// The longest pause between two looks, in milliseconds.
const CHECK_MS_MAX: u64 = 1_000;

/// Whether the operator has been told that there is no contact.
#[derive(Debug, Default)]
pub(crate) struct QuorumLease {
    is_lost: AtomicBool,
}

impl Broker {
    /// From now on those who wait for this broker are told when it may have been replaced. Called once.
    pub(crate) fn start_lease_checks(self: &Arc<Self>, now: Now) {
        if self.cluster.is_in_cluster() {
            self.cluster
                .timers
                .arm(now.monotonic.plus_ms(CHECK_MS), Arc::new(LeaseCheck(Arc::downgrade(self))));
        }
    }

    /// Tells everybody who waits for this broker to look elsewhere.
    fn fail_waiting_requests(self: &Arc<Self>, now: Now) {
        if !self.quorum_lease.is_lost.swap(true, Ordering::AcqRel) {
            tracing::warn!(
                "This node lost contact with the metadata quorum; rejecting writes to partitions that may \
                 have a new leader"
            );
        }
        for partition in self.partitions.open_partitions() {
            partition.on_lease_lost(now);
        }
        // At each look: contact may have come back since the last one, and groups with it. They come last, as a shard may wait for
        // its own log's disk.
        self.groups.on_lease_lost(now);
        self.transactions.on_lease_lost(now);
    }
}

/// Looks whether contact is lost, when it would be if nothing were heard.
struct LeaseCheck(Weak<Broker>);

impl Expire for LeaseCheck {
    fn expire(self: Arc<Self>, now: Now) {
        let Some(broker) = self.0.upgrade().filter(|broker| !broker.cluster.is_stopping()) else { return };
        let until = broker.cluster.metadata.contact_until();
        // At the start there has been no contact yet, and nobody is served.
        let next = if until == MonotonicMs(0) {
            now.monotonic.plus_ms(CHECK_MS)
        } else if broker.cluster.is_in_contact(now.monotonic) {
            if broker.quorum_lease.is_lost.swap(false, Ordering::AcqRel) {
                tracing::info!("This node regained contact with the metadata quorum");
                // Members' sessions run from now on, whether they come back or not.
                broker.groups.load(now);
                broker.transactions.load(now);
            }
            until.plus_ms(1).min(now.monotonic.plus_ms(CHECK_MS_MAX))
        } else {
            broker.fail_waiting_requests(now);
            now.monotonic.plus_ms(CHECK_MS)
        };
        broker.cluster.timers.arm(next, self);
    }
}

//! The connection limits that can be changed at run time.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use chronik_broker::config::BrokerValues;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::{CreationRate, Limits};

/// `max.connections`, `max.connections.per.ip` and `max.connection.creation.rate`. Lowering a limit closes no
/// connection; new ones are admitted once enough have closed.
#[derive(Debug)]
pub struct LiveLimits {
    permits: Arc<Semaphore>,
    /// The permits reserved for other nodes.
    node_permits: Arc<Semaphore>,
    has_peers: bool,
    connections: Mutex<Connections>,
    connections_per_ip_max: AtomicU32,
    connections_per_ip_overrides: RwLock<BTreeMap<IpAddr, u32>>,
    creation_rate: CreationRate,
}

#[derive(Debug)]
struct Connections {
    max: usize,
    /// Permits in use that are discarded on release, because the limit was lowered.
    surplus_count: usize,
}

impl LiveLimits {
    pub(super) fn new(limits: &Limits) -> Arc<Self> {
        let max = limits.connections_max.min(Semaphore::MAX_PERMITS);
        Arc::new(Self {
            permits: Arc::new(Semaphore::new(max)),
            node_permits: Arc::new(Semaphore::new(limits.node_connections_max.min(Semaphore::MAX_PERMITS))),
            has_peers: 0 < limits.node_connections_max,
            connections: Mutex::new(Connections { max, surplus_count: 0 }),
            connections_per_ip_max: AtomicU32::new(limits.connections_per_ip_max),
            connections_per_ip_overrides: RwLock::new(limits.connections_per_ip_overrides.clone()),
            creation_rate: CreationRate::new(limits.creation_rate_max),
        })
    }

    /// Creates the `max.connections` of one listener.
    pub fn of_listener(connections_max: usize) -> Arc<Self> {
        Self::new(&Limits { connections_max, ..Limits::default() })
    }

    /// Applies the dynamic broker configs, falling back to the values at startup.
    pub fn follow(&self, at_start: &Limits, values: &BrokerValues) {
        let set = |name: &str| values.get(name).and_then(|value| value.parse::<u32>().ok());
        let max = set("max.connections").and_then(|max| usize::try_from(max).ok());
        // The limit on open files, as found at startup, is never exceeded.
        let max = max.map_or(at_start.connections_max, |max| max.min(at_start.connections_possible_max));
        self.set_connections_max(max);
        let per_ip_max = set("max.connections.per.ip").unwrap_or(at_start.connections_per_ip_max);
        self.set_connections_per_ip_max(per_ip_max);
        self.creation_rate.set(set("max.connection.creation.rate").unwrap_or(at_start.creation_rate_max));
    }

    pub(super) fn creation_rate(&self) -> &CreationRate {
        &self.creation_rate
    }

    /// Changes how many clients may be connected.
    pub fn set_connections_max(&self, max: usize) {
        let max = max.min(Semaphore::MAX_PERMITS);
        let mut connections = self.connections.lock();
        if connections.max < max {
            let more = max - connections.max;
            let kept = more.min(connections.surplus_count);
            connections.surplus_count -= kept;
            self.permits.add_permits(more - kept);
        } else {
            let less = connections.max - max;
            connections.surplus_count += less - self.permits.forget_permits(less);
        }
        connections.max = max;
    }

    /// The client permits that are taken, and how many clients may be connected.
    pub(super) fn connection_usage(&self) -> (usize, usize) {
        let connections = self.connections.lock();
        let issued = connections.max + connections.surplus_count;
        (issued.saturating_sub(self.permits.available_permits()), connections.max)
    }

    /// Changes how many clients may be connected from one address.
    pub fn set_connections_per_ip_max(&self, max: u32) {
        self.connections_per_ip_max.store(max, Ordering::Relaxed);
    }

    /// Replaces `max.connections.per.ip.overrides`.
    pub fn set_connections_per_ip_overrides(&self, overrides: BTreeMap<IpAddr, u32>) {
        *self.connections_per_ip_overrides.write() = overrides;
    }

    pub(super) fn connections_per_ip_max(&self, ip: IpAddr) -> u32 {
        let own = self.connections_per_ip_overrides.read().get(&ip.to_canonical()).copied();
        own.unwrap_or_else(|| self.connections_per_ip_max.load(Ordering::Relaxed))
    }

    /// Waits for a client permit.
    pub(super) async fn acquire(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.permits).acquire_owned().await.ok()
    }

    /// Takes a client permit if one is free.
    pub(super) fn try_acquire(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.permits).try_acquire_owned().ok()
    }

    /// Takes a node permit if one is free.
    pub(super) fn try_acquire_for_node(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.node_permits).try_acquire_owned().ok()
    }

    /// Whether other nodes may connect.
    pub(super) fn has_peers(&self) -> bool {
        self.has_peers
    }

    /// Releases a permit from [`acquire`](Self::acquire).
    pub(super) fn release(&self, permit: OwnedSemaphorePermit) {
        let mut connections = self.connections.lock();
        if connections.surplus_count == 0 {
            drop(permit);
        } else {
            connections.surplus_count -= 1;
            permit.forget();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_connections_follows_its_limit() {
        let limits = LiveLimits::new(&Limits { connections_max: 3, ..Limits::default() });
        let available = || limits.permits.available_permits();
        let take = || Arc::clone(&limits.permits).try_acquire_owned();
        let held: Vec<_> = (0..3).map(|_| take().expect("a permit")).collect();
        limits.set_connections_max(1);
        assert_eq!(available(), 0);
        let mut held = held.into_iter();
        limits.release(held.next().expect("held"));
        assert_eq!(available(), 0, "two are left, and one is allowed");
        limits.set_connections_max(2);
        limits.release(held.next().expect("held"));
        assert_eq!(available(), 1);
        limits.set_connections_max(5);
        assert_eq!(available(), 4);
        limits.release(held.next().expect("held"));
        assert_eq!(available(), 5);
        let at_start = Limits { connections_max: 3, connections_possible_max: 4, ..Limits::default() };
        let follow = |value: Option<&str>| {
            let set = value.map(|value| ("max.connections".to_owned(), value.to_owned()));
            limits.follow(&at_start, &set.into_iter().collect());
            available()
        };
        assert_eq!((follow(None), follow(Some("2")), follow(Some("9"))), (3, 2, 4));
        limits.set_connections_max(0);
        assert_eq!(available(), 0);
        assert!(take().is_err());
    }
}

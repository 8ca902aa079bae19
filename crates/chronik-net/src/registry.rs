//! Tracks the open connections, and notifies them of shutdown.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use chronik_broker::{ConnectionId, Connections};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::live::LiveLimits;
use crate::outbox::Outbox;

/// The shutdown phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// Normal operation.
    Open,
    /// No further requests are read; those in flight complete.
    Draining,
    /// Connections close immediately.
    Aborting,
}

/// All connections of the process.
#[derive(Debug)]
pub(crate) struct Registry {
    limits: Arc<LiveLimits>,
    phase: AtomicU8,
    state: Mutex<State>,
    connection_closed: Notify,
}

#[derive(Debug, Default)]
struct State {
    last_id: u64,
    connections: BTreeMap<u64, Arc<Outbox>>,
    per_ip: BTreeMap<IpAddr, u32>,
}

impl Registry {
    pub(crate) fn new(limits: Arc<LiveLimits>) -> Arc<Self> {
        Arc::new(Self {
            limits,
            phase: AtomicU8::new(Phase::Open as u8),
            state: Mutex::default(),
            connection_closed: Notify::new(),
        })
    }

    /// Registers a connection from `ip`, unless that address has reached its limit.
    pub(crate) fn admit(self: &Arc<Self>, ip: IpAddr) -> Option<Registration> {
        let mut state = self.state.lock();
        let from_ip = state.per_ip.entry(ip).or_insert(0);
        if *from_ip >= self.limits.connections_per_ip_max(ip) {
            if *from_ip == 0 {
                state.per_ip.remove(&ip);
            }
            return None;
        }
        *from_ip += 1;
        Some(self.add(&mut state, Some(ip)))
    }

    /// Registers a connection from another node, which is exempt from the per-address limit.
    pub(crate) fn admit_node(self: &Arc<Self>) -> Registration {
        self.add(&mut self.state.lock(), None)
    }

    fn add(self: &Arc<Self>, state: &mut State, ip: Option<IpAddr>) -> Registration {
        state.last_id += 1;
        let id = state.last_id;
        let outbox = Arc::new(Outbox::default());
        state.connections.insert(id, Arc::clone(&outbox));
        Registration { registry: Arc::clone(self), id, ip, outbox }
    }

    pub(crate) fn connection_count(&self) -> usize {
        self.state.lock().connections.len()
    }

    pub(crate) fn phase(&self) -> Phase {
        match self.phase.load(Ordering::SeqCst) {
            0 => Phase::Open,
            1 => Phase::Draining,
            _ => Phase::Aborting,
        }
    }

    /// Advances to a later phase and wakes all connections.
    pub(crate) fn enter(&self, phase: Phase) {
        self.phase.fetch_max(phase as u8, Ordering::SeqCst);
        let all: Vec<_> = self.state.lock().connections.values().cloned().collect();
        for outbox in all {
            outbox.poke();
        }
    }

    /// Waits until no connection is left.
    pub(crate) async fn emptied(&self) {
        loop {
            let connection_closed = self.connection_closed.notified();
            if self.connection_count() == 0 {
                return;
            }
            connection_closed.await;
        }
    }
}

impl Connections for Registry {
    fn end(&self, connection: ConnectionId) {
        let outbox = self.state.lock().connections.get(&connection.0).cloned();
        if let Some(outbox) = outbox {
            outbox.end();
        }
    }

    fn resume(&self, connection: ConnectionId) {
        let outbox = self.state.lock().connections.get(&connection.0).cloned();
        if let Some(outbox) = outbox {
            outbox.poke();
        }
    }
}

/// One connection's entry in the registry, removed on drop.
#[derive(Debug)]
pub(crate) struct Registration {
    registry: Arc<Registry>,
    id: u64,
    /// The address whose limit it counts against.
    ip: Option<IpAddr>,
    outbox: Arc<Outbox>,
}

impl Registration {
    pub(crate) fn id(&self) -> ConnectionId {
        ConnectionId(self.id)
    }

    pub(crate) fn outbox(&self) -> &Arc<Outbox> {
        &self.outbox
    }

    pub(crate) fn phase(&self) -> Phase {
        self.registry.phase()
    }

    /// Whether its address may open no further connection.
    pub(crate) fn is_address_full(&self) -> bool {
        self.ip.is_some_and(|ip| {
            let count = self.registry.state.lock().per_ip.get(&ip).copied().unwrap_or(0);
            self.registry.limits.connections_per_ip_max(ip) <= count
        })
    }

    /// Stops counting the connection against its address, because the peer is a node.
    pub(crate) fn convert_to_node(&mut self) {
        if let Some(ip) = self.ip.take() {
            self.registry.state.lock().leave(ip);
        }
    }
}

impl State {
    fn leave(&mut self, ip: IpAddr) {
        if let Some(from_ip) = self.per_ip.get_mut(&ip) {
            *from_ip = from_ip.saturating_sub(1);
            if *from_ip == 0 {
                self.per_ip.remove(&ip);
            }
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        {
            let mut state = self.registry.state.lock();
            state.connections.remove(&self.id);
            if let Some(ip) = self.ip {
                state.leave(ip);
            }
        }
        self.registry.connection_closed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Limits;

    fn limits() -> Arc<LiveLimits> {
        LiveLimits::new(&Limits { connections_per_ip_max: 2, ..Limits::default() })
    }

    #[test]
    fn the_per_address_limit_is_enforced_and_freed_on_close() {
        let limits = limits();
        let registry = Registry::new(Arc::clone(&limits));
        let [here, there]: [IpAddr; 2] = [[127, 0, 0, 1].into(), [127, 0, 0, 2].into()];
        let first = registry.admit(here).expect("one");
        let second = registry.admit(here).expect("two");
        assert!(registry.admit(here).is_none());
        assert!(registry.admit(there).is_some());
        assert_ne!(first.id(), second.id());
        drop(first);
        assert!(registry.admit(here).is_some());
        limits.set_connections_per_ip_max(1);
        assert!(registry.admit(here).is_none());
        limits.set_connections_per_ip_max(3);
        assert!(registry.admit(here).is_some());
        let node = registry.admit_node();
        let mut third = registry.admit(here).expect("nodes do not count");
        third.convert_to_node();
        assert_eq!(registry.state.lock().per_ip.get(&here), Some(&1));
        drop((third, node));
        drop(second);
        assert_eq!(registry.connection_count(), 0);
        assert!(registry.state.lock().per_ip.is_empty());
    }

    #[test]
    fn phases_only_go_forward() {
        let registry = Registry::new(limits());
        registry.enter(Phase::Aborting);
        registry.enter(Phase::Draining);
        assert_eq!(registry.phase(), Phase::Aborting);
    }
}

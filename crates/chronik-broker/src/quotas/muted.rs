//! The connections that quotas have muted, so that a change of quotas can unmute them.

use std::sync::{Arc, Weak};

use chronik_types::MonotonicMs;
use parking_lot::Mutex;

use crate::connection::Connection;

/// The list is not searched for ended throttles while it is shorter than this.
const PRUNE_LEN_MIN: usize = 64;

/// Throttles that may still be in force. A muted connection is not read, so it has no more entries than requests in
/// flight.
#[derive(Default)]
pub(super) struct MutedConnections(Mutex<State>);

#[derive(Default)]
struct State {
    throttles: Vec<(MonotonicMs, Weak<Connection>)>,
    /// The length at which ended throttles are removed next.
    prune_len: usize,
}

impl State {
    fn prune(&mut self, now: MonotonicMs) {
        self.throttles.retain(|(until, connection)| now < *until && 0 < connection.strong_count());
        self.prune_len = self.throttles.len().saturating_mul(2).max(PRUNE_LEN_MIN);
    }
}

impl MutedConnections {
    /// Mutes a connection for `throttle_ms`, unless that is 0.
    pub(super) fn mute(&self, connection: &Arc<Connection>, now: MonotonicMs, throttle_ms: u64) {
        if throttle_ms == 0 {
            return;
        }
        let until = now.plus_ms(throttle_ms);
        connection.mute(until);
        let mut state = self.0.lock();
        if state.prune_len <= state.throttles.len() {
            state.prune(now);
        }
        state.throttles.push((until, Arc::downgrade(connection)));
    }

    /// The connections that are muted now. One may be listed more than once.
    pub(super) fn list(&self, now: MonotonicMs) -> Vec<Arc<Connection>> {
        let mut state = self.0.lock();
        state.prune(now);
        let connections = state.throttles.iter().filter_map(|(_, connection)| connection.upgrade());
        connections.filter(|connection| now < connection.muted_until()).collect()
    }
}

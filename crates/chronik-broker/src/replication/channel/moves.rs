//! Moves partitions from one fetcher to another (ADR 119).
//!
//! A partition leaves a channel only between a response and the next request. So that channel has applied all that it
//! has asked for, and the other fetcher's first request carries the acknowledgement. A partition that is in sync enters an
//! idle main channel. Otherwise it enters through the catch-up channel, because the main one's request may be parked.
//!
//! No partition moves until the unused channels that may receive one have had a response to an empty request. So producers
//! never wait for a name lookup or a handshake because of a move.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_types::Now;

use super::ChannelState;
use crate::replication::{Channel, ChannelKind, Key, ReplicaFetchers};

impl ChannelState {
    /// Sets the fetcher to which a partition moves, if any. Returns false if this channel does not have the partition.
    pub(in crate::replication) fn set_leaving(&mut self, key: Key, fetcher: Option<u8>) -> bool {
        let is_here = self.fetcher.position(&key).is_some();
        match fetcher.filter(|_| is_here) {
            Some(fetcher) => self.leaving.insert(key, fetcher),
            None => self.leaving.remove(&key),
        };
        is_here
    }

    /// Whether this channel has no partitions, and so may have no connection.
    pub(in crate::replication) fn is_unused(&self) -> bool {
        self.fetcher.is_empty()
    }

    fn can_move(&self, channel: &Channel) -> bool {
        !self.leaving.is_empty() && !self.fetcher.is_in_flight() && !channel.leader.is_connecting()
    }
}

impl ReplicaFetchers {
    /// Moves the partitions that are assigned to other fetchers, unless the channel has a request in flight.
    pub(super) fn move_leaving(self: &Arc<Self>, now: Now, channel: &Channel) {
        if !channel.lock().can_move(channel) {
            return;
        }
        let mut followed = self.followed.lock();
        let mut from = channel.lock();
        if !from.can_move(channel) {
            return;
        }
        let mut fetchers = BTreeSet::new();
        for (key, fetcher) in std::mem::take(&mut from.leaving) {
            // A partition that is being stopped is looked for on its present fetcher.
            let Some(followed) = followed.get_mut(&key) else { continue };
            followed.catch_up = channel.leader.channel(ChannelKind::CatchUp, fetcher);
            let main = followed.catch_up.sibling(ChannelKind::Main);
            let idle_main = (channel.kind == ChannelKind::Main)
                .then(|| (&main, main.lock()))
                .filter(|(_, state)| !state.fetcher.is_in_flight());
            let (next, mut to) = idle_main.unwrap_or_else(|| (&followed.catch_up, followed.catch_up.lock()));
            let (behind, throttled) = (from.behind.take(&key), from.throttled.remove_entry(&key));
            self.transfer(key, &mut from, next, &mut to);
            to.behind.extend(behind);
            to.throttled.extend(throttled);
            fetchers.insert(fetcher);
        }
        drop((from, followed));
        for fetcher in fetchers {
            for kind in [ChannelKind::Main, ChannelKind::CatchUp] {
                self.send_next(now, &channel.leader.channel(kind, fetcher));
            }
        }
    }
}

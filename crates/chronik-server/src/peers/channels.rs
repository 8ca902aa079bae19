//! The channels to all other nodes, which follow the cluster's membership.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_raft::{Dropped, PeerMessage, Transport};
use chronik_types::NodeId;
use parking_lot::RwLock;

use super::channel::Channel;
use crate::config::Peer;

/// The channels, by node id.
#[derive(Debug, Default)]
pub(crate) struct Channels(RwLock<BTreeMap<NodeId, Arc<Channel>>>);

impl Channels {
    /// Adds a channel to a node that has none, and returns it. `listed` is the node's address in the peer list.
    pub(crate) fn add(&self, peer: Peer, listed: Option<Peer>) -> Option<Arc<Channel>> {
        match self.0.write().entry(peer.id) {
            Entry::Occupied(_) => None,
            Entry::Vacant(slot) => Some(Arc::clone(slot.insert(Arc::new(Channel::new(peer, listed))))),
        }
    }

    /// The channel to one node.
    pub(crate) fn get(&self, node: NodeId) -> Option<Arc<Channel>> {
        self.0.read().get(&node).cloned()
    }

    /// All channels, by ascending node id.
    pub(crate) fn all(&self) -> Vec<Arc<Channel>> {
        self.0.read().values().cloned().collect()
    }

    /// Updates the channels to match `peers`, and returns the new ones. Channels to other nodes are closed, except for those
    /// in `kept`.
    pub(crate) fn follow(
        &self,
        peers: impl Iterator<Item = Peer>,
        kept: &BTreeSet<NodeId>,
    ) -> Vec<Arc<Channel>> {
        let (mut new, mut named) = (Vec::new(), kept.clone());
        let mut channels = self.0.write();
        for peer in peers {
            named.insert(peer.id);
            if let Some(channel) = channels.get(&peer.id) {
                channel.set_metadata_address(peer);
            } else {
                let channel = Arc::new(Channel::new(peer, None));
                channels.insert(channel.id, Arc::clone(&channel));
                new.push(channel);
            }
        }
        channels.retain(|node, channel| {
            let stays = named.contains(node);
            if !stays {
                channel.end();
            }
            stays
        });
        new
    }
}

/// The Raft thread's end of the queues.
#[derive(Debug)]
pub struct PeerTransport(pub(super) Arc<Channels>);

impl Transport for PeerTransport {
    fn send(&mut self, to: NodeId, message: PeerMessage) -> Result<(), Dropped> {
        self.0.0.read().get(&to).ok_or(Dropped)?.send(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channels_follow_the_membership() {
        let at =
            |id: i32, host: &str| Peer { id: NodeId(id), host: host.to_owned(), kafka_port: 1, raft_port: 2 };
        let channels = Channels::default();
        let added = [at(2, "b"), at(3, "c"), at(3, "again")].map(|peer| channels.add(peer, None).is_some());
        assert_eq!(added, [true, true, false]);
        let ids =
            |channels: &[Arc<Channel>]| channels.iter().map(|channel| channel.id.get()).collect::<Vec<_>>();
        let (second, third) = (channels.get(NodeId(2)).unwrap(), channels.get(NodeId(3)).unwrap());
        let new = channels.follow([at(2, "moved"), at(4, "d")].into_iter(), &BTreeSet::from([NodeId(3)]));
        assert_eq!(
            (ids(&new), ids(&channels.all())),
            (vec![4], vec![2, 3, 4]),
            "3 has not learned of its removal yet"
        );
        assert_eq!(second.target().0.host, "moved");
        assert!(channels.follow([at(2, "moved"), at(4, "d")].into_iter(), &BTreeSet::new()).is_empty());
        assert_eq!(ids(&channels.all()), [2, 4]);
        assert!(third.has_ended() && !second.has_ended());
    }
}

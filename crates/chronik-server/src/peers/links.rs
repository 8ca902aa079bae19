//! The links to all other nodes, which follow the cluster's membership.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_raft::{Dropped, PeerMessage, Transport};
use chronik_types::NodeId;
use parking_lot::RwLock;

use super::link::Link;
use crate::config::Peer;

/// The links, by node id.
#[derive(Debug, Default)]
pub(crate) struct Links(RwLock<BTreeMap<NodeId, Arc<Link>>>);

impl Links {
    /// Adds a link to a node that has none, and returns it. `listed` is the node's address in the peer list.
    pub(crate) fn add(&self, peer: Peer, listed: Option<Peer>) -> Option<Arc<Link>> {
        match self.0.write().entry(peer.id) {
            Entry::Occupied(_) => None,
            Entry::Vacant(slot) => Some(Arc::clone(slot.insert(Arc::new(Link::new(peer, listed))))),
        }
    }

    /// The link to one node.
    pub(crate) fn get(&self, node: NodeId) -> Option<Arc<Link>> {
        self.0.read().get(&node).cloned()
    }

    /// All links, by ascending node id.
    pub(crate) fn all(&self) -> Vec<Arc<Link>> {
        self.0.read().values().cloned().collect()
    }

    /// Updates the links to match `peers`, and returns the new ones. Links to other nodes are closed, except for those
    /// in `kept`.
    pub(crate) fn follow(
        &self,
        peers: impl Iterator<Item = Peer>,
        kept: &BTreeSet<NodeId>,
    ) -> Vec<Arc<Link>> {
        let (mut new, mut named) = (Vec::new(), kept.clone());
        let mut links = self.0.write();
        for peer in peers {
            named.insert(peer.id);
            if let Some(link) = links.get(&peer.id) {
                link.set_metadata_address(peer);
            } else {
                let link = Arc::new(Link::new(peer, None));
                links.insert(link.id, Arc::clone(&link));
                new.push(link);
            }
        }
        links.retain(|node, link| {
            let stays = named.contains(node);
            if !stays {
                link.end();
            }
            stays
        });
        new
    }
}

/// The Raft thread's end of the queues.
#[derive(Debug)]
pub struct PeerTransport(pub(super) Arc<Links>);

impl Transport for PeerTransport {
    fn send(&mut self, to: NodeId, message: PeerMessage) -> Result<(), Dropped> {
        self.0.0.read().get(&to).ok_or(Dropped)?.send(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_follow_the_membership() {
        let at =
            |id: i32, host: &str| Peer { id: NodeId(id), host: host.to_owned(), kafka_port: 1, raft_port: 2 };
        let links = Links::default();
        let added = [at(2, "b"), at(3, "c"), at(3, "again")].map(|peer| links.add(peer, None).is_some());
        assert_eq!(added, [true, true, false]);
        let ids = |links: &[Arc<Link>]| links.iter().map(|link| link.id.get()).collect::<Vec<_>>();
        let (second, third) = (links.get(NodeId(2)).unwrap(), links.get(NodeId(3)).unwrap());
        let new = links.follow([at(2, "moved"), at(4, "d")].into_iter(), &BTreeSet::from([NodeId(3)]));
        assert_eq!(
            (ids(&new), ids(&links.all())),
            (vec![4], vec![2, 3, 4]),
            "3 has not learned of its removal yet"
        );
        assert_eq!(second.target().0.host, "moved");
        assert!(links.follow([at(2, "moved"), at(4, "d")].into_iter(), &BTreeSet::new()).is_empty());
        assert_eq!(ids(&links.all()), [2, 4]);
        assert!(third.has_ended() && !second.has_ended());
    }
}

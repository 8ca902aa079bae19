//! Chooses the addresses at which a node dials the members of its cluster after addresses have changed.
//!
//! A directory that starts with new addresses for itself and for all listed members has either moved with its whole
//! cluster or is a restored copy. The node need not distinguish the two: in both cases it never contacts the former
//! addresses again, where the original cluster may still run.

use chronik_metadata::BrokerImage;
use chronik_types::NodeId;

use crate::peer::{Peer, field, find, format_peers, parse_peers};

/// How a node's addresses differ from those in its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AddressChange {
    /// The addresses are unchanged.
    None,
    /// This node has moved from the given address, and its cluster has stayed.
    Node(Peer),
    /// This node has moved from the given address, and so have all members in its peer list.
    Cluster(Peer),
}

/// The state that a node persists beside its metadata log across restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IdentityFile {
    /// The cluster that was found when the directory was empty. The directory never bootstraps another.
    pub found_cluster_id: Option<String>,
    /// The peer list of the last start.
    list: Vec<Peer>,
    /// The addresses that the members had before the whole cluster moved.
    former: Vec<Peer>,
    /// The addresses that the members in `former` have reported to this process. A list of voters has no Kafka ports.
    reported: Vec<Peer>,
}

impl IdentityFile {
    /// Reads the file. A missing or unreadable key is empty.
    pub fn decode(text: &str) -> Self {
        let peers = |key| field(text, key).and_then(parse_peers).unwrap_or_default();
        let found_cluster_id = field(text, "found").filter(|id| !id.is_empty()).map(str::to_owned);
        Self { found_cluster_id, list: peers("list"), former: peers("former"), reported: Vec::new() }
    }

    /// The contents of the file.
    pub fn encode(&self) -> String {
        let found = self.found_cluster_id.as_deref().unwrap_or_default();
        format!("found={found}\nlist={}\nformer={}\n", format_peers(&self.list), format_peers(&self.former))
    }

    /// The nodes that vote if the metadata log is empty: those of the list, unless a cluster exists already.
    pub fn first_voters(&self, list: &[Peer]) -> Vec<NodeId> {
        list.iter().filter(|_| self.found_cluster_id.is_none()).map(|peer| peer.id).collect()
    }

    /// The cluster that a node with an empty metadata log presents as its own. A node that is alone in its list was
    /// dialled as a member, and has no list in common with the others. Any other node is admitted by the members that
    /// it dials.
    pub fn admitted_to(&self, list: &[Peer]) -> Option<String> {
        self.found_cluster_id.clone().filter(|_| list.len() == 1)
    }

    /// Records a start at `own` with this peer list. `members` are the addresses in the stored metadata.
    pub fn start(&mut self, own: &Peer, list: &[Peer], members: &[Peer]) -> AddressChange {
        let last_list = std::mem::replace(&mut self.list, list.to_vec());
        let has =
            |peers: &[Peer], peer: &Peer| find(peers, peer.id).is_some_and(|it| it.has_address_of(peer));
        let stored = find(members, own.id).filter(|stored| !stored.has_address_of(own));
        let mut listed =
            list.iter().filter(|peer| peer.id != own.id && find(members, peer.id).is_some()).peekable();
        // An entry that was in the last list too is outdated, not new: that member has moved on its own.
        let are_all_new =
            listed.peek().is_some() && listed.all(|peer| !has(members, peer) && !has(&last_list, peer));
        let is_whole_cluster = members.len() == 1 && list.len() == 1;
        if stored.is_some() && (are_all_new || is_whole_cluster) {
            self.former = members.to_vec();
        }
        self.former.retain(|former| !has(list, former));
        self.reported = vec![own.clone()];
        match stored {
            None => AddressChange::None,
            Some(stored) if self.is_former(stored) => AddressChange::Cluster(stored.clone()),
            Some(stored) => AddressChange::Node(stored.clone()),
        }
    }

    /// A member's addresses since the whole cluster moved.
    fn current(&self, node: NodeId) -> Option<&Peer> {
        find(&self.list, node).filter(|listed| listed.has_kafka_port()).or_else(|| find(&self.reported, node))
    }

    /// Whether the node's former address is still avoided.
    pub fn has_moved(&self, node: NodeId) -> bool {
        find(&self.former, node).is_some()
    }

    fn is_former(&self, member: &Peer) -> bool {
        find(&self.former, member.id).is_some_and(|former| former.has_address_of(member))
    }

    /// Where to dial a member that the metadata has at this address; `None` if no current address is known.
    pub fn route(&self, member: &Peer) -> Option<Peer> {
        if self.is_former(member) { find(&self.list, member.id).cloned() } else { Some(member.clone()) }
    }

    /// Whether a broker's endpoint is from before the whole cluster moved. No request and no client may be sent there.
    pub fn is_former_endpoint(&self, node: NodeId, host: &str, kafka_port: u16) -> bool {
        find(&self.former, node).is_some_and(|former| {
            let is_kept = |now: &Peer| now.kafka_port == kafka_port && now.host == former.host;
            former.kafka_port == kafka_port
                && former.host.eq_ignore_ascii_case(host)
                && !self.current(node).is_some_and(is_kept)
        })
    }

    /// Whether a broker's registration is from before the whole cluster moved. A broker that has registered at its new
    /// address may still advertise the former one to clients.
    pub fn is_former_registration(&self, broker: &BrokerImage) -> bool {
        let endpoints = || {
            broker.endpoints.iter().filter_map(|it| Some((it.host.as_str(), u16::try_from(it.port).ok()?)))
        };
        let is_at_listed_address = self.current(broker.id).is_some_and(|listed| {
            endpoints()
                .any(|(host, port)| listed.kafka_port == port && listed.host.eq_ignore_ascii_case(host))
        });
        !is_at_listed_address
            && endpoints().any(|(host, port)| self.is_former_endpoint(broker.id, host, port))
    }

    /// Records that a member has connected from `node_address`, and returns whether the file has changed. A node at a
    /// former address that knows this node's new address belongs to this cluster, not to the original.
    pub fn confirm(&mut self, node_address: &Peer) -> bool {
        if self.has_moved(node_address.id) {
            self.reported.retain(|reported| reported.id != node_address.id);
            self.reported.push(node_address.clone());
        }
        let was_former = self.is_former(node_address);
        self.former.retain(|former| !was_former || former.id != node_address.id);
        was_former
    }
}

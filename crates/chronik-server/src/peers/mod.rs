//! How nodes of a cluster reach each other: the messages of the metadata log over TCP.
//!
//! Each node listens on its Raft port and keeps one outgoing connection to every peer; what it receives comes in on
//! the connections of the others. Snapshots go on connections of their own, so that heartbeats never wait behind
//! them. The tasks run on threads of their own, which write no records and so never wait for a disk; the Raft thread
//! puts messages into queues and is handed what arrives, and waits for neither.
//!
//! A connection that closes is tried again at once. If that is refused, the process at the other end is gone: a
//! follower of it need not wait for its election timeout, and a leader can fence it.

mod addresses;
mod bootstrap;
mod checks;
mod frame;
mod handshake;
mod incoming;
mod join;
mod link;
mod links;
mod members;
mod outgoing;
mod probe;
mod replica_guard;
mod requests;
mod validation;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use chronik_identity::{AddressChange, Process};
use chronik_metadata::{MetadataImage, MetadataLog as _};
use chronik_net::tls::NodeProof;
use chronik_net::{Clock, Service, canonical};
use chronik_raft::RaftHandle;
use chronik_types::{BrokerEpoch, DiskId, NodeId};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};

use crate::config::{Contact, Peer, Peers};
use crate::threads::OnFailure;
use addresses::Addresses;
pub(crate) use bootstrap::find_cluster;
use handshake::{Refusal, RefusalKind, Stream};
use links::Links;
pub use links::PeerTransport;
pub(crate) use replica_guard::ReplicaGuard;

/// After a peer has refused this node, how long others have to agree with it, in milliseconds. A node that a majority
/// agrees with is right, and goes on.
const DISAGREEMENT_GRACE_MS: u64 = 1_000;

/// How long the first of the followers waits with an election when the leader is gone, in milliseconds. The others hold
/// their votes back until they too have found out that it is, which takes them as long as it took this one.
const CAMPAIGN_DELAY_MS: u64 = 30;

/// The queues to all peers. They exist before the Raft thread does, which sends into them.
#[derive(Clone, Debug)]
pub struct PeerLinks {
    links: Arc<Links>,
    addresses: Arc<Addresses>,
    members_changed: Arc<Notify>,
}

impl PeerLinks {
    /// Reads what the data directory has stored about this node's identity. `found_cluster_id` is the cluster that was found for
    /// an empty directory. Fails if the directory belongs to a second cluster that was stopped.
    pub fn open(
        data_dir: &std::path::Path,
        own: &Peer,
        list: Option<&Peers>,
        found_cluster_id: Option<String>,
    ) -> Result<Self, String> {
        let addresses = Arc::new(Addresses::read(data_dir, own, list, found_cluster_id)?);
        Ok(Self { links: Arc::default(), addresses, members_changed: Arc::default() })
    }

    /// The nodes that vote if the metadata log is empty.
    pub fn first_voters(&self) -> Vec<NodeId> {
        self.addresses.first_voters()
    }

    /// Adds a queue for every other node that is known at the start, once the metadata log is open.
    pub fn add_known_nodes(&self, remembered: Option<&Peers>, image: &MetadataImage) {
        let members = match remembered {
            Some(remembered) => remembered.as_slice().to_vec(),
            None => image.members().map(|member| Peer::of(member)).collect(),
        };
        for (peer, listed) in self.addresses.start(&members) {
            self.links.add(peer, listed);
        }
    }

    /// What the Raft thread sends through.
    pub fn transport(&self) -> PeerTransport {
        PeerTransport(Arc::clone(&self.links))
    }

    /// The metadata may have other members.
    pub fn members_changed(&self) {
        self.members_changed.notify_one();
    }
}

/// Who this node is for the others.
#[derive(Clone, Debug)]
pub struct Identity {
    /// Where they reach it.
    pub place: Peer,
    /// The disk of its metadata log.
    pub disk_id: DiskId,
    /// Its own list of peers, if it was given one.
    pub peers: Option<Peers>,
    /// Whom it asks to be taken into their cluster.
    pub contacts: Vec<Contact>,
    /// For how many others there is room.
    pub peer_count: usize,
    /// What tells its process from another with the same id.
    pub process: Process,
    /// How it proves that it belongs to the cluster.
    pub proof: NodeProof,
}

/// Why this node cannot be part of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disagreement {
    /// Whether it has been removed, and does not help to start it again.
    pub is_removed: bool,
    /// What to write, or to do.
    pub text: String,
}

/// The connections to and from all peers.
pub struct PeerNetwork {
    shared: Arc<Shared>,
    runtime: tokio::runtime::Handle,
    disagreed: watch::Receiver<Option<Disagreement>>,
}

/// What the tasks share.
struct Shared {
    own_id: NodeId,
    place: Peer,
    disk_id: DiskId,
    /// The list of peers, which those who found a cluster must have in common.
    peers: Option<Peers>,
    contacts: Vec<Contact>,
    peer_count: usize,
    proof: NodeProof,
    process: Process,
    links: Arc<Links>,
    addresses: Arc<Addresses>,
    /// False while a node that has moved looks for its original. It neither opens nor accepts connections meanwhile.
    is_connecting: AtomicBool,
    /// Whether the checks of the start have passed.
    is_checked: watch::Sender<bool>,
    /// Whether a conflict with another cluster ends the process.
    is_stopping: AtomicBool,
    /// Ends the process.
    on_failure: OnFailure,
    /// This node wants to be taken into a cluster.
    join_wanted: Notify,
    /// The cluster that has taken it in, until its metadata says so.
    taken_in_by: Mutex<Option<String>>,
    raft: RaftHandle,
    /// The newest incoming connection of each peer and kind; notified when a newer one takes its place.
    incoming: Mutex<BTreeMap<(NodeId, Stream), Arc<Notify>>>,
    /// How many connections each peer's messages are being read from.
    receiving: Mutex<BTreeMap<NodeId, isize>>,
    /// Peers that have agreed to speak with this node.
    agreed: Mutex<BTreeSet<NodeId>>,
    /// What peers have said when they refused, so that each is logged once.
    refusals: Mutex<BTreeSet<(NodeId, String)>>,
    disagreement: watch::Sender<Option<Disagreement>>,
    /// This end of each connection that introduces itself now: one that comes in from there is this node's own.
    introducing: Mutex<BTreeSet<SocketAddr>>,
    /// What answers the requests that peers pass on, once there is a broker.
    service: OnceLock<Arc<dyn Service>>,
    clock: Clock,
}

impl PeerNetwork {
    /// Starts to listen and to connect, on the current tokio runtime.
    pub fn start(
        sockets: Vec<TcpListener>,
        links: &PeerLinks,
        identity: Identity,
        raft: RaftHandle,
        clock: Clock,
        on_failure: OnFailure,
    ) -> Self {
        let (disagreement, disagreed) = watch::channel(None);
        let Identity { place, disk_id, peers, contacts, peer_count, process, proof } = identity;
        let is_new = raft.cluster_id().is_none();
        let shared = Arc::new(Shared {
            own_id: place.id,
            place,
            disk_id,
            peers,
            contacts,
            peer_count,
            proof,
            links: Arc::clone(&links.links),
            process,
            addresses: Arc::clone(&links.addresses),
            is_connecting: AtomicBool::new(!matches!(links.addresses.change(), AddressChange::Node(_))),
            is_checked: watch::Sender::new(false),
            is_stopping: AtomicBool::new(false),
            on_failure,
            join_wanted: Notify::new(),
            taken_in_by: Mutex::new(links.addresses.admitted_to().filter(|_| is_new)),
            raft,
            incoming: Mutex::default(),
            receiving: Mutex::default(),
            agreed: Mutex::default(),
            refusals: Mutex::default(),
            disagreement,
            introducing: Mutex::default(),
            service: OnceLock::new(),
            clock,
        });
        // Links that are added from now on are opened by the task that adds them.
        let known = links.links.all();
        for socket in incoming::sockets(sockets, &shared) {
            tokio::spawn(socket.accept());
        }
        let members_changed = Arc::clone(&links.members_changed);
        let starting = Arc::clone(&shared);
        tokio::spawn(async move {
            if !checks::before_connecting(&starting).await {
                return;
            }
            for link in known {
                starting.open(link);
            }
            tokio::spawn(members::follow(Arc::clone(&starting), members_changed));
            tokio::spawn(join::run(Arc::clone(&starting)));
            if is_new && !starting.contacts.is_empty() {
                starting.join_wanted.notify_one();
            }
            checks::before_serving(&starting).await;
        });
        Self { shared, runtime: tokio::runtime::Handle::current(), disagreed }
    }

    /// Sets what answers the requests that peers pass on. Only the first call counts.
    pub fn serve(&self, service: Arc<dyn Service>) {
        if self.shared.service.set(service).is_err() {
            tracing::debug!("requests of peers are answered already");
        }
    }

    /// Waits until it is clear that this node's configuration is not that of its peers, or that it was removed, and says what
    /// to do. A node that serves already goes on where its configuration is at odds; one that is starting should stop.
    pub async fn disagreement(&self) -> Disagreement {
        self.disagreed_if(|_| true).await
    }

    /// Waits until the checks of the start have passed. If one fails, [`PeerNetwork::disagreement`] returns instead.
    pub async fn checked(&self) {
        // The sender lives as long as `self`.
        drop(self.shared.is_checked.subscribe().wait_for(|is_checked| *is_checked).await);
    }

    /// Whether a broker is registered at an address that it had before the whole cluster moved.
    pub fn is_at_former_address(&self, broker: &chronik_metadata::BrokerImage) -> bool {
        self.shared.addresses.is_former_registration(broker)
    }

    /// Waits until this node has been removed from its cluster, and says what to do.
    pub async fn removal(&self) -> String {
        self.disagreed_if(|disagreement| disagreement.is_removed).await.text
    }

    async fn disagreed_if(&self, is_meant: impl Fn(&Disagreement) -> bool) -> Disagreement {
        let mut disagreed = self.disagreed.clone();
        let told = disagreed.wait_for(|told| told.as_ref().is_some_and(&is_meant)).await;
        match told.map(|told| told.clone()) {
            Ok(Some(disagreement)) => disagreement,
            // The network has ended, and has nothing to say any more.
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }

    /// The peers that are connected now, ascending.
    pub fn connected(&self) -> Vec<NodeId> {
        let links = self.shared.links.all();
        links.iter().filter(|link| link.is_connected()).map(|link| link.id).collect()
    }

    /// The peers that are not connected now, and where they are looked for, ascending.
    pub fn missing(&self) -> Vec<String> {
        let links = self.shared.links.all();
        links.iter().filter(|link| !link.is_connected()).map(|link| link.peer().to_string()).collect()
    }
}

/// Ends of connections that are remembered while they introduce themselves: one for each peer and kind is usual.
const INTRODUCING_MAX: usize = 256;

impl Shared {
    /// Notes this end of a connection that is about to introduce itself.
    fn introduces(&self, own_end: SocketAddr) {
        let mut introducing = self.introducing.lock();
        if introducing.len() == INTRODUCING_MAX {
            // Those that were given up half way are still in it.
            introducing.clear();
        }
        introducing.insert(canonical(own_end));
    }

    /// Whether a connection from this address is this node's own.
    fn is_own_end(&self, address: SocketAddr) -> bool {
        self.introducing.lock().contains(&canonical(address))
    }

    /// Nothing that this node could do by itself makes it part of the cluster.
    fn give_up(&self, refusal: Refusal) {
        let is_removed = refusal.kind == RefusalKind::Removed;
        if is_removed {
            // Nobody speaks with it any more.
            self.links.all().iter().for_each(|link| link.end());
        }
        self.disagreement.send_replace(Some(Disagreement { is_removed, text: refusal.text }));
    }

    /// A peer speaks with this node.
    fn agreed(&self, peer: NodeId) {
        self.agreed.lock().insert(peer);
    }

    /// A peer does not speak with this node.
    fn refused(self: &Arc<Self>, peer: NodeId, refusal: Refusal) {
        if refusal.kind == RefusalKind::Stranger {
            self.join_wanted.notify_one();
            return;
        }
        self.note_refusal(peer, &refusal);
        if matches!(refusal.kind, RefusalKind::Removed | RefusalKind::Unfit) {
            self.give_up(refusal);
            return;
        }
        let shared = Arc::clone(self);
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(DISAGREEMENT_GRACE_MS)).await;
            let agreed_count = shared.agreed.lock().len() + 1;
            if agreed_count <= shared.node_count() / 2 {
                shared.give_up(refusal);
            }
        });
    }

    /// Of how many nodes a majority is one: those who vote, or who are to found a cluster.
    fn node_count(&self) -> usize {
        if self.cluster_id().is_some() {
            return self.raft.quorum().voters.len();
        }
        self.peers.as_ref().map_or(1, |peers| peers.as_slice().len())
    }

    /// This node has reached itself at the address of another: whatever its peers say, it must not go on under this id,
    /// unless the other may be elsewhere.
    fn reached_itself_as(&self, other: NodeId) {
        if self.links.get(other).is_some_and(|link| link.has_several_places()) {
            return;
        }
        let own_id = self.own_id;
        let text = format!(
            "CHRONIK_NODE_ID is '{own_id}' here, but CHRONIK_CLUSTER_PEERS gives this node's address to node {other}; \
             set CHRONIK_NODE_ID={other}, or correct the list"
        );
        self.give_up(Refusal { kind: RefusalKind::Node, text });
    }

    /// Logs a refusal, given or received, the first time.
    fn note_refusal(&self, peer: NodeId, refusal: &Refusal) {
        if self.is_new(peer, &refusal.text) {
            tracing::warn!("Nodes {} and {peer} do not speak: {}", self.own_id, refusal.text);
        }
    }

    /// Whether nothing was logged yet in these words about a peer.
    fn is_new(&self, peer: NodeId, text: &str) -> bool {
        let mut refusals = self.refusals.lock();
        // As many as there are nodes and settings to get wrong; more are the same over again.
        refusals.len() < REFUSALS_REMEMBERED_MAX && refusals.insert((peer, text.to_owned()))
    }

    /// Notes that a connection with a peer's messages is read from now on, or no longer.
    fn receiving_from(&self, peer: NodeId, change: isize) {
        let mut receiving = self.receiving.lock();
        let count = receiving.entry(peer).or_default();
        *count = count.saturating_add(change);
    }

    fn registered_epoch(&self, peer: NodeId) -> Option<BrokerEpoch> {
        self.raft.image().broker(peer).map(|broker| broker.epoch)
    }

    /// A peer's process is gone: its port refuses connections.
    fn gone(self: &Arc<Self>, peer: NodeId) {
        // A follower is told as well: it may be the next leader, and knows then whom to fence.
        let registered = self.registered_epoch(peer);
        let shared = Arc::clone(self);
        tokio::spawn(async move {
            // What it sent before it ended is heard first: it must not sound like a return.
            for _ in 0..LAST_WORDS_CHECKS_MAX {
                if shared.receiving.lock().get(&peer).is_none_or(|count| *count <= 0) {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(LAST_WORDS_CHECK_MS)).await;
            }
            // One that has registered anew meanwhile is another process.
            if shared.registered_epoch(peer) == registered {
                shared.raft.peer_gone(peer);
            }
        });
        let quorum = self.raft.quorum();
        if quorum.leader != Some(peer) {
            return;
        }
        let is_first = quorum.voters.iter().find(|voter| **voter != peer) == Some(&self.own_id);
        let shared = Arc::clone(self);
        tokio::spawn(async move {
            if is_first {
                tokio::time::sleep(Duration::from_millis(CAMPAIGN_DELAY_MS)).await;
            }
            if shared.raft.quorum().leader == Some(peer) {
                shared.raft.leader_gone();
            }
        });
    }
}

/// How often to look whether the last words of a peer that is gone have been read, in milliseconds. The system has closed
/// its end already, so that this takes no longer than reading them.
const LAST_WORDS_CHECK_MS: u64 = 5;
/// How many times to look at most: half a second.
const LAST_WORDS_CHECKS_MAX: u64 = 100;

/// Distinct refusals that are remembered.
const REFUSALS_REMEMBERED_MAX: usize = 256;

#[cfg(test)]
mod tests;

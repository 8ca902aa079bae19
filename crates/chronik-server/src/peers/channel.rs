//! The outgoing queue and the candidate addresses of one peer.
//!
//! The Raft thread enqueues messages without blocking, and the connection's task dequeues them. Nothing is queued while
//! the peer is disconnected, because fresh messages are more useful once it returns.

use std::os::fd::OwnedFd;

use bytes::Bytes;
use chronik_identity::Route;
use chronik_raft::{Dropped, PeerMessage, PeerQueue};
use chronik_types::{MonotonicMs, NodeId};
use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use tokio::sync::{Notify, watch};

use crate::config::Peer;

/// How long a connection counts as just lost, in milliseconds. This is the most that a cluster needs to agree that a
/// broker, possibly the controller, has exited.
const JUST_LOST_MS: u64 = 500;

/// The channel to one peer.
#[derive(Debug)]
pub(crate) struct Channel {
    /// The peer.
    pub(crate) id: NodeId,
    state: Mutex<State>,
    addresses: Mutex<PeerAddresses>,
    /// A message waits.
    pub(crate) message_queued: Notify,
    /// A snapshot waits.
    pub(crate) snapshot_queued: Notify,
    /// Set when the peer is no longer a member.
    ended: watch::Sender<bool>,
}

#[derive(Debug, Default)]
struct State {
    is_connected: bool,
    /// A duplicate of the socket, for detecting a close.
    socket: Option<OwnedFd>,
    /// When the last connection closed.
    lost_at: Option<MonotonicMs>,
    queue: PeerQueue,
    snapshot: Snapshot,
}

/// The candidate addresses of a peer. A peer that has moved reports its new address when it connects, and this node's
/// metadata may be older.
///
/// Example: the metadata has `localhost:9192`, and the peer reports `127.0.0.1:9292`. The reported address is dialled
/// next. If that fails, the address from the metadata is tried, then the one from this node's peer list if it differs,
/// and so on in rotation.
#[derive(Debug)]
struct PeerAddresses {
    /// The address that the peer has reported.
    reported: Option<Peer>,
    /// The address in the metadata, or in the peer list until there is metadata.
    listed: Peer,
    /// The address in this node's peer list, or the previous address.
    earlier: Option<Peer>,
    /// The number of consecutive failed attempts.
    failed_count: usize,
    /// The address of the last successful connection.
    reached: Option<Peer>,
}

impl PeerAddresses {
    /// All distinct addresses, the preferred one first.
    fn candidates(&self) -> Vec<&Peer> {
        let mut candidates: Vec<&Peer> = Vec::new();
        for node_address in self.reported.iter().chain([&self.listed]).chain(&self.earlier) {
            if candidates.iter().all(|known| !is_same_address(known, node_address)) {
                candidates.push(node_address);
            }
        }
        candidates
    }
}

fn is_same_address(one: &Peer, other: &Peer) -> bool {
    (&one.host, one.raft_port) == (&other.host, other.raft_port)
}

/// A peer is sent one snapshot at a time.
#[derive(Debug, Default)]
enum Snapshot {
    #[default]
    None,
    Waiting(Bytes),
    InFlight,
}

impl Channel {
    /// Creates a channel from the peer's address in the metadata and, optionally, its address in the peer list.
    pub(crate) fn new(listed: Peer, earlier: Option<Peer>) -> Self {
        Self {
            id: listed.id,
            state: Mutex::default(),
            addresses: Mutex::new(PeerAddresses {
                reported: None,
                listed,
                earlier,
                failed_count: 0,
                reached: None,
            }),
            message_queued: Notify::new(),
            snapshot_queued: Notify::new(),
            ended: watch::Sender::new(false),
        }
    }

    /// The peer's address in the metadata, regardless of what the peer reports.
    pub(crate) fn peer(&self) -> Peer {
        self.addresses.lock().listed.clone()
    }

    /// Updates the address from the metadata.
    pub(crate) fn set_metadata_address(&self, peer: Peer) {
        let mut addresses = self.addresses.lock();
        if addresses.listed != peer {
            let earlier = std::mem::replace(&mut addresses.listed, peer);
            addresses.earlier.get_or_insert(earlier);
            addresses.failed_count = 0;
        }
    }

    /// Records the address that the peer reports.
    pub(crate) fn set_reported_address(&self, reported: &Peer) {
        let mut addresses = self.addresses.lock();
        addresses.reported = (!is_same_address(reported, &addresses.listed)).then(|| reported.clone());
        addresses.failed_count = 0;
    }

    /// Records the address of a successful connection.
    pub(crate) fn set_reached_address(&self, peer: &Peer) {
        self.addresses.lock().reached = Some(peer.clone());
    }

    /// The address for additional connections: the one at which the message connection reached the peer. The peer's
    /// reported address may be unreachable from here.
    pub(crate) fn connection_address(&self) -> Peer {
        let reached = self.addresses.lock().reached.clone();
        reached.unwrap_or_else(|| self.target().0)
    }

    /// The address to dial next, and whether it is the preferred one.
    pub(crate) fn target(&self) -> (Peer, bool) {
        let addresses = self.addresses.lock();
        let candidates = addresses.candidates();
        let turn = addresses.failed_count.checked_rem(candidates.len()).unwrap_or(0);
        (
            candidates
                .get(turn)
                .map_or_else(|| addresses.listed.clone(), |node_address| (*node_address).clone()),
            turn == 0,
        )
    }

    /// Where the peer is expected, and where it is connected.
    pub(crate) fn route(&self) -> Route {
        let is_connected = self.is_connected();
        let addresses = self.addresses.lock();
        let expected = addresses.reported.as_ref().unwrap_or(&addresses.listed).clone();
        Route { expected, connected: addresses.reached.clone().filter(|_| is_connected) }
    }

    /// The peer's reported address, if it differs from the metadata.
    #[cfg(test)]
    pub(crate) fn reported(&self) -> Option<Peer> {
        self.addresses.lock().reported.clone()
    }

    /// Whether the peer may be at one of several addresses.
    pub(crate) fn has_several_addresses(&self) -> bool {
        1 < self.addresses.lock().candidates().len()
    }

    /// Records a failed attempt, so that the next address is tried.
    pub(crate) fn not_found(&self) {
        let mut addresses = self.addresses.lock();
        addresses.failed_count = addresses.failed_count.wrapping_add(1);
    }

    /// Closes the channel, because the peer is no longer a member.
    pub(crate) fn end(&self) {
        self.ended.send_replace(true);
    }

    /// Whether the channel is closed.
    #[cfg(test)]
    pub(crate) fn has_ended(&self) -> bool {
        *self.ended.borrow()
    }

    /// Waits until the channel is closed.
    pub(crate) async fn ended(&self) {
        let mut ended = self.ended.subscribe();
        // The channel owns the sender, so this cannot fail.
        drop(ended.wait_for(|ended| *ended).await);
    }

    /// Queues a message for the peer.
    pub(crate) fn send(&self, message: PeerMessage) -> Result<(), Dropped> {
        let mut state = self.state.lock();
        if !state.is_connected {
            return Err(Dropped);
        }
        if message.is_snapshot {
            if !matches!(state.snapshot, Snapshot::None) {
                return Err(Dropped);
            }
            state.snapshot = Snapshot::Waiting(message.bytes);
            drop(state);
            self.snapshot_queued.notify_one();
        } else {
            state.queue.push(message)?;
            drop(state);
            self.message_queued.notify_one();
        }
        Ok(())
    }

    /// Starts accepting messages.
    pub(crate) fn connected(&self, socket: Option<OwnedFd>) {
        let mut state = self.state.lock();
        state.socket = socket;
        state.queue.clear();
        state.is_connected = true;
    }

    /// Drops the queued messages, and all further ones.
    pub(crate) fn disconnected(&self, now: MonotonicMs) {
        let mut state = self.state.lock();
        state.is_connected = false;
        state.socket = None;
        state.lost_at = Some(now);
        state.queue.clear();
        if matches!(state.snapshot, Snapshot::Waiting(_)) {
            state.snapshot = Snapshot::None;
        }
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.state.lock().is_connected
    }

    /// Whether the connection closed a moment ago. The kernel knows before the connection's task does, and a client
    /// that lost its own connection to the same process may send a request at once.
    pub(crate) fn was_just_lost(&self, now: MonotonicMs) -> bool {
        let state = self.state.lock();
        if state.is_connected {
            return state.socket.as_ref().is_some_and(has_ended);
        }
        state.lost_at.is_some_and(|lost_at| now < lost_at.plus_ms(JUST_LOST_MS))
    }

    /// Takes the oldest queued message.
    pub(crate) fn next_message(&self) -> Option<Bytes> {
        self.state.lock().queue.pop().map(|message| message.bytes)
    }

    /// Takes the queued snapshot. No other is accepted until [`Channel::snapshot_ended`].
    pub(crate) fn next_snapshot(&self) -> Option<Bytes> {
        let mut state = self.state.lock();
        match std::mem::take(&mut state.snapshot) {
            Snapshot::Waiting(bytes) => {
                state.snapshot = Snapshot::InFlight;
                Some(bytes)
            }
            other @ (Snapshot::None | Snapshot::InFlight) => {
                state.snapshot = other;
                None
            }
        }
    }

    /// The snapshot was delivered or abandoned.
    pub(crate) fn snapshot_ended(&self) {
        self.state.lock().snapshot = Snapshot::None;
    }
}

/// Whether the peer has closed the connection. It never sends anything on it otherwise.
fn has_ended(socket: &OwnedFd) -> bool {
    !matches!(recv(socket, &mut [0], RecvFlags::PEEK | RecvFlags::DONTWAIT), Err(Errno::AGAIN | Errno::INTR))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(len_bytes: usize, is_snapshot: bool) -> PeerMessage {
        PeerMessage { bytes: Bytes::from(vec![0; len_bytes]), is_snapshot }
    }

    #[test]
    fn the_reported_and_former_addresses_of_a_moved_peer_are_tried_in_turn() {
        let at =
            |host: &str, raft_port| Peer { id: NodeId(2), host: host.to_owned(), kafka_port: 1, raft_port };
        let channel = Channel::new(at("old", 2), None);
        assert_eq!(channel.target(), (at("old", 2), true));
        channel.not_found();
        assert_eq!(channel.target(), (at("old", 2), true));
        channel.set_reported_address(&at("new", 2));
        assert_eq!(channel.target(), (at("new", 2), true));
        channel.not_found();
        assert_eq!(
            channel.target(),
            (at("old", 2), false),
            "a refusal at this address does not mean that the peer has exited"
        );
        channel.not_found();
        assert_eq!(channel.target(), (at("new", 2), true));
        channel.set_reported_address(&at("old", 2));
        assert!(channel.reported().is_none() && channel.target() == (at("old", 2), true));
        assert!(!channel.has_several_addresses());
        channel.set_metadata_address(at("newer", 2));
        assert_eq!(channel.target(), (at("newer", 2), true));
        channel.not_found();
        assert_eq!(channel.target(), (at("old", 2), false), "the list may know better than the metadata");
    }

    #[test]
    fn nothing_is_queued_for_a_disconnected_peer() {
        let peer = Peer { id: NodeId(2), host: "localhost".to_owned(), kafka_port: 1, raft_port: 2 };
        let channel = Channel::new(peer, None);
        assert_eq!(channel.send(message(1, false)), Err(Dropped));
        channel.connected(None);
        assert_eq!(channel.send(message(1, false)), Ok(()));
        assert_eq!(channel.send(message(9, true)), Ok(()));
        assert_eq!(channel.send(message(9, true)), Err(Dropped), "one snapshot at a time");
        assert_eq!(channel.next_snapshot().map(|bytes| bytes.len()), Some(9));
        assert_eq!((channel.next_snapshot(), channel.send(message(9, true))), (None, Err(Dropped)));
        channel.snapshot_ended();
        assert_eq!(channel.send(message(8, true)), Ok(()));
        channel.disconnected(MonotonicMs(0));
        channel.connected(None);
        assert_eq!((channel.next_message(), channel.next_snapshot()), (None, None));
        for _ in 0..PeerQueue::MESSAGES_MAX {
            assert_eq!(channel.send(message(1, false)), Ok(()));
        }
        assert_eq!(channel.send(message(1, false)), Err(Dropped), "the queue is bounded");
    }
}

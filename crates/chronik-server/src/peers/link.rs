//! What waits to be sent to one peer.
//!
//! The Raft thread puts messages in and never waits; the connection's task takes them out. While there is no
//! connection nothing is kept: what is new when the peer returns serves it better.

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

/// How long a connection counts as just lost, in milliseconds: what a cluster needs at most to agree on a broker that has ended,
/// the controller perhaps.
const JUST_LOST_MS: u64 = 500;

/// The way to one peer.
#[derive(Debug)]
pub(crate) struct Link {
    /// The peer.
    pub(crate) id: NodeId,
    state: Mutex<State>,
    way: Mutex<Way>,
    /// A message waits.
    pub(crate) message_queued: Notify,
    /// A snapshot waits.
    pub(crate) snapshot_queued: Notify,
    /// The peer belongs to the cluster no longer.
    ended: watch::Sender<bool>,
}

#[derive(Debug, Default)]
struct State {
    is_connected: bool,
    /// The connection, to look at it.
    socket: Option<OwnedFd>,
    /// When the last one ended.
    lost_at: Option<MonotonicMs>,
    queue: PeerQueue,
    snapshot: Snapshot,
}

/// Where the peer is looked for. One that has moved says so when it connects, and what this node knows of it may be older.
///
/// Example: the metadata has `localhost:9192` and the peer says that it is at `127.0.0.1:9292`. That is dialled next; if nobody
/// answers there, the address of the metadata, that of this node's own list if it is another, and so on in turn.
#[derive(Debug)]
struct Way {
    /// Where the peer says that it is.
    told: Option<Peer>,
    /// Where the metadata has it, or the list of peers until there is some.
    listed: Peer,
    /// Where this node's own list has it, or where it was before.
    earlier: Option<Peer>,
    /// How many addresses were tried in vain, one after the other.
    failed_count: usize,
    /// Where it was found last.
    reached: Option<Peer>,
}

impl Way {
    /// All addresses, the one that is believed most first.
    fn places(&self) -> Vec<&Peer> {
        let mut places: Vec<&Peer> = Vec::new();
        for place in self.told.iter().chain([&self.listed]).chain(&self.earlier) {
            if places.iter().all(|known| !is_same_place(known, place)) {
                places.push(place);
            }
        }
        places
    }
}

fn is_same_place(one: &Peer, other: &Peer) -> bool {
    (&one.host, one.raft_port) == (&other.host, other.raft_port)
}

/// A peer is sent one snapshot at a time.
#[derive(Debug, Default)]
enum Snapshot {
    #[default]
    None,
    Waiting(Bytes),
    UnderWay,
}

impl Link {
    /// The way to a peer that this node has here in its metadata, and perhaps elsewhere in its list.
    pub(crate) fn new(listed: Peer, earlier: Option<Peer>) -> Self {
        Self {
            id: listed.id,
            state: Mutex::default(),
            way: Mutex::new(Way { told: None, listed, earlier, failed_count: 0, reached: None }),
            message_queued: Notify::new(),
            snapshot_queued: Notify::new(),
            ended: watch::Sender::new(false),
        }
    }

    /// The peer as this node knows of it, whatever it says itself.
    pub(crate) fn peer(&self) -> Peer {
        self.way.lock().listed.clone()
    }

    /// The metadata has the peer at this address from now on.
    pub(crate) fn is_listed_at(&self, peer: Peer) {
        let mut way = self.way.lock();
        if way.listed != peer {
            let earlier = std::mem::replace(&mut way.listed, peer);
            way.earlier.get_or_insert(earlier);
            way.failed_count = 0;
        }
    }

    /// The peer says that it is at this address.
    pub(crate) fn is_at(&self, told: &Peer) {
        let mut way = self.way.lock();
        way.told = (!is_same_place(told, &way.listed)).then(|| told.clone());
        way.failed_count = 0;
    }

    /// The peer was found at this address.
    pub(crate) fn reached_at(&self, peer: &Peer) {
        self.way.lock().reached = Some(peer.clone());
    }

    /// Where further connections go beside the one for messages: to where that one has found the peer. What the peer says of
    /// itself may not lead there from here.
    pub(crate) fn place(&self) -> Peer {
        let reached = self.way.lock().reached.clone();
        reached.unwrap_or_else(|| self.target().0)
    }

    /// The peer with the address to dial now, and whether that is the one that is believed most.
    pub(crate) fn target(&self) -> (Peer, bool) {
        let way = self.way.lock();
        let places = way.places();
        let turn = way.failed_count.checked_rem(places.len()).unwrap_or(0);
        (places.get(turn).map_or_else(|| way.listed.clone(), |place| (*place).clone()), turn == 0)
    }

    /// Where the peer is expected, and where it is connected.
    pub(crate) fn route(&self) -> Route {
        let is_connected = self.is_connected();
        let way = self.way.lock();
        let expected = way.told.as_ref().unwrap_or(&way.listed).clone();
        Route { expected, connected: way.reached.clone().filter(|_| is_connected) }
    }

    /// Where the peer says that it is, if this node knows it elsewhere.
    #[cfg(test)]
    pub(crate) fn told(&self) -> Option<Peer> {
        self.way.lock().told.clone()
    }

    /// Whether the peer may be at one of several addresses.
    pub(crate) fn has_several_places(&self) -> bool {
        1 < self.way.lock().places().len()
    }

    /// The peer was not found: its next address is tried, where there are several.
    pub(crate) fn not_found(&self) {
        let mut way = self.way.lock();
        way.failed_count = way.failed_count.wrapping_add(1);
    }

    /// The peer belongs to the cluster no longer.
    pub(crate) fn end(&self) {
        self.ended.send_replace(true);
    }

    /// Whether it does not.
    #[cfg(test)]
    pub(crate) fn has_ended(&self) -> bool {
        *self.ended.borrow()
    }

    /// Waits until it does not.
    pub(crate) async fn ended(&self) {
        let mut ended = self.ended.subscribe();
        // The sender is this link's own.
        drop(ended.wait_for(|ended| *ended).await);
    }

    /// Takes a message for the peer.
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

    /// From now on messages are taken.
    pub(crate) fn connected(&self, socket: Option<OwnedFd>) {
        let mut state = self.state.lock();
        state.socket = socket;
        state.queue.clear();
        state.is_connected = true;
    }

    /// From now on messages are dropped, as are those that wait.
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

    /// Whether the connection has ended a moment ago. The system knows that before the connection's task does, and a client that
    /// has lost its own to the same process may ask at once.
    pub(crate) fn was_just_lost(&self, now: MonotonicMs) -> bool {
        let state = self.state.lock();
        if state.is_connected {
            return state.socket.as_ref().is_some_and(has_ended);
        }
        state.lost_at.is_some_and(|lost_at| now < lost_at.plus_ms(JUST_LOST_MS))
    }

    /// The oldest message that waits.
    pub(crate) fn next_message(&self) -> Option<Bytes> {
        self.state.lock().queue.pop().map(|message| message.bytes)
    }

    /// The snapshot that waits; no other is taken until [`Link::snapshot_ended`].
    pub(crate) fn next_snapshot(&self) -> Option<Bytes> {
        let mut state = self.state.lock();
        match std::mem::take(&mut state.snapshot) {
            Snapshot::Waiting(bytes) => {
                state.snapshot = Snapshot::UnderWay;
                Some(bytes)
            }
            other @ (Snapshot::None | Snapshot::UnderWay) => {
                state.snapshot = other;
                None
            }
        }
    }

    /// The snapshot has arrived or been given up.
    pub(crate) fn snapshot_ended(&self) {
        self.state.lock().snapshot = Snapshot::None;
    }
}

/// Whether a peer has closed a connection, on which it says nothing otherwise.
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
    fn a_peer_that_has_moved_is_looked_for_where_it_says_and_where_it_was_in_turn() {
        let at =
            |host: &str, raft_port| Peer { id: NodeId(2), host: host.to_owned(), kafka_port: 1, raft_port };
        let link = Link::new(at("old", 2), None);
        assert_eq!(link.target(), (at("old", 2), true));
        link.not_found();
        assert_eq!(link.target(), (at("old", 2), true));
        link.is_at(&at("new", 2));
        assert_eq!(link.target(), (at("new", 2), true));
        link.not_found();
        assert_eq!(link.target(), (at("old", 2), false), "nobody there says nothing of the peer");
        link.not_found();
        assert_eq!(link.target(), (at("new", 2), true));
        link.is_at(&at("old", 2));
        assert!(link.told().is_none() && link.target() == (at("old", 2), true));
        assert!(!link.has_several_places());
        link.is_listed_at(at("newer", 2));
        assert_eq!(link.target(), (at("newer", 2), true));
        link.not_found();
        assert_eq!(link.target(), (at("old", 2), false), "the list may know better than the metadata");
    }

    #[test]
    fn nothing_is_kept_for_a_peer_that_is_away() {
        let peer = Peer { id: NodeId(2), host: "localhost".to_owned(), kafka_port: 1, raft_port: 2 };
        let link = Link::new(peer, None);
        assert_eq!(link.send(message(1, false)), Err(Dropped));
        link.connected(None);
        assert_eq!(link.send(message(1, false)), Ok(()));
        assert_eq!(link.send(message(9, true)), Ok(()));
        assert_eq!(link.send(message(9, true)), Err(Dropped), "one snapshot at a time");
        assert_eq!(link.next_snapshot().map(|bytes| bytes.len()), Some(9));
        assert_eq!((link.next_snapshot(), link.send(message(9, true))), (None, Err(Dropped)));
        link.snapshot_ended();
        assert_eq!(link.send(message(8, true)), Ok(()));
        link.disconnected(MonotonicMs(0));
        link.connected(None);
        assert_eq!((link.next_message(), link.next_snapshot()), (None, None));
        for _ in 0..PeerQueue::MESSAGES_MAX {
            assert_eq!(link.send(message(1, false)), Ok(()));
        }
        assert_eq!(link.send(message(1, false)), Err(Dropped), "the queue is bounded");
    }
}

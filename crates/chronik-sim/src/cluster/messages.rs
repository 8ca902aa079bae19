//! The delivery of Raft messages, requests and responses, and the opening and closing of connections.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use chronik_broker::{PeerError, Reply, ResponsePart};
use chronik_metadata::MetadataLog as _;

use super::effects::{Task, node_id};
use super::event::Event;
use super::network::{Endpoint, Pending, Port, Requester, Response};
use super::planted_bugs::PlantedBug;
use super::removal::Membership;
use super::shares::planted_bugs::alter_request;
use super::world::World;

/// The connect timeout, as in the server.
const CONNECT_TIMEOUT_MS: u64 = 2_000;
/// The base interval between attempts to connect to a peer's Raft port.
pub(super) const RECONNECT_MS: u64 = 100;
/// The delay between successive followers' elections after the leader is gone, as in the server.
const CAMPAIGN_STAGGER_MS: u64 = 150;
/// The size of a frame's length prefix.
pub(super) const LENGTH_BYTES: usize = 4;

impl World {
    pub(super) fn lose_peer(&mut self, at: usize, peer: usize) {
        self.up.set(at, peer, false);
        if let Some(process) = &self.nodes[at].process {
            process.handle.peer_unreachable(node_id(peer));
            self.effects.due(process.incarnation, Task::Raft, 0);
        }
        self.at(self.now_ms + 20, Event::PeerTried { at, peer });
    }

    /// Connects a node to a peer's Raft port, or handles the failure and schedules a retry.
    pub(super) fn try_peer(&mut self, at: usize, peer: usize) {
        let (here, there) = (Endpoint::Node(at), Endpoint::Node(peer));
        let Some(process) = &self.nodes[at].process else { return };
        if self.up.is_up(at, peer) && self.nodes[peer].process.is_some()
            || self.nodes[peer].membership == Membership::Left
        {
            return;
        }
        let is_cut = self.network.is_blocked(self.now_ms, here, there)
            || self.network.is_blocked(self.now_ms, there, here)
            || self.now_ms < self.network.closed_until_ms(here, peer, Port::Raft)
            || self.nodes[peer].is_off;
        if self.nodes[peer].process.is_some() && !is_cut {
            self.up.set(at, peer, true);
            return;
        }
        if !is_cut {
            let (handle, incarnation, id) = (process.handle.clone(), process.incarnation, node_id(peer));
            let quorum = handle.quorum();
            if quorum.is_leader {
                handle.peer_gone(id);
                self.effects.due(incarnation, Task::Raft, 0);
            }
            if quorum.leader == Some(id) {
                let others = quorum.voters.iter().filter(|voter| **voter != id);
                let rank = others.take_while(|voter| **voter < node_id(at)).count();
                let wait_ms = CAMPAIGN_STAGGER_MS * u64::try_from(rank).unwrap_or(0);
                self.at(self.now_ms + wait_ms, Event::Campaign { at, peer });
            }
        }
        let pause_ms = 20 + self.rng.below(RECONNECT_MS * 3);
        self.at(self.now_ms + pause_ms, Event::PeerTried { at, peer });
    }

    pub(super) fn send_raft_message(&mut self, from: usize, to: usize, message: &chronik_raft::PeerMessage) {
        // A process that is killed in a write sees an error first. With several disks it would report a failed one.
        if 1 < self.plan.disk_count && self.nodes[from].is_stopping {
            return;
        }
        let (here, there) = (Endpoint::Node(from), Endpoint::Node(to));
        let plan = self.network.plan;
        let is_faulty = self.network.is_faulty;
        let sent_ms = self.now_ms.max(self.network.closed_until_ms(here, to, Port::Raft));
        let is_cut = self.network.is_blocked(self.now_ms, here, there) || self.now_ms < sent_ms;
        // A network partition loses most messages. The rest wait in the sender's socket buffer.
        let is_lost = is_faulty && self.rng.chance(plan.lost_percent) || is_cut && self.rng.chance(80);
        if is_lost {
            self.counts.messages.lost += 1;
            if message.is_snapshot
                && let Some(process) = &self.nodes[from].process
            {
                process.handle.snapshot_finished(node_id(to), false);
            }
            return;
        }
        let copies = if is_faulty && self.rng.chance(plan.duplicated_percent) { 2_u64 } else { 1 };
        self.counts.messages.duplicated += copies - 1;
        for _ in 0..copies {
            let mut at_ms = self.network.arrival_ms(&mut self.rng, sent_ms, here, there);
            if is_faulty && self.rng.chance(plan.late_percent) {
                at_ms += 20 + self.rng.below(800);
                self.counts.messages.late += 1;
            }
            let mut bytes = message.bytes.clone();
            if let Some(bug) = self.bug {
                bytes = bug.raft_message(bytes, &mut self.rng);
            }
            self.at(at_ms, Event::Raft { from, to, bytes, is_snapshot: message.is_snapshot });
        }
    }

    pub(super) fn on_raft_message(&mut self, from: usize, to: usize, bytes: Bytes, is_snapshot: bool) {
        let arrived = self.nodes[to].process.as_ref();
        if let Some(process) = arrived {
            process.handle.receive(node_id(from), bytes);
            self.effects.due(process.incarnation, Task::Raft, 0);
        }
        if is_snapshot && let Some(sender) = &self.nodes[from].process {
            sender.handle.snapshot_finished(node_id(to), self.nodes[to].process.is_some());
            self.effects.due(sender.incarnation, Task::Raft, 0);
        }
    }

    /// Opens a connection. Returns `None` if it is refused.
    pub(super) fn connect(&mut self, from: Endpoint, to: usize, port: Port) -> Option<u64> {
        let node = &self.nodes[to];
        let there = Endpoint::Node(to);
        let is_cut = self.network.is_blocked(self.now_ms, from, there)
            || self.network.is_blocked(self.now_ms, there, from)
            || self.now_ms < self.network.closed_until_ms(from, to, port)
            || node.is_off;
        let process = match port {
            Port::Kafka => node.serving(),
            Port::Raft => node.process.as_ref(),
        };
        let incarnation = process.filter(|_| !is_cut).map(|process| process.incarnation);
        if incarnation.is_none() && !is_cut {
            return None;
        }
        Some(self.network.open(self.now_ms, from, to, port, incarnation))
    }

    /// Sends a request over a connection. Without a connection, the request fails shortly afterwards.
    pub(super) fn send_request(
        &mut self,
        stream: Option<u64>,
        requester: Requester,
        frame: Bytes,
        timeout_ms: u64,
    ) {
        let request = self.network.next_id();
        let Some(id) = stream else {
            self.network.pending.insert(request, Pending { stream: 0, requester });
            let pause_ms = 1 + self.rng.below(3);
            self.at(self.now_ms + pause_ms, Event::Refused { request });
            return;
        };
        self.network.pending.insert(request, Pending { stream: id, requester });
        let stream = self.network.streams.get(&id);
        let Some((from, to, port, up_at_ms)) = stream
            .filter(|stream| stream.incarnation.is_some())
            .map(|stream| (stream.from, stream.to, stream.port, stream.up_at_ms))
        else {
            self.at(self.now_ms + timeout_ms.min(CONNECT_TIMEOUT_MS), Event::Timeout { request });
            return;
        };
        self.at(self.now_ms + timeout_ms, Event::Timeout { request });
        let stall_ms = self.network.stall_ms(&mut self.rng);
        let slow_ms = self.bug.map_or(0, PlantedBug::delay_ms);
        let sent_ms = self.now_ms.max(self.network.closed_until_ms(from, to, port));
        let at_ms = self.network.arrival_ms(&mut self.rng, sent_ms, from, Endpoint::Node(to));
        let at_ms = (at_ms + stall_ms + slow_ms).max(up_at_ms);
        if let Some(stream) = self.network.streams.get_mut(&id) {
            stream.up_at_ms = at_ms;
        }
        self.at(at_ms, Event::Request { stream: id, request, frame });
    }

    pub(super) fn on_request(&mut self, id: u64, request: u64, frame: &Bytes) {
        let Some(stream) = self.network.streams.get_mut(&id) else { return };
        let Some(incarnation) = stream.incarnation else { return };
        let node = &self.nodes[incarnation.node];
        let Some(process) = node.process.as_ref().filter(|process| process.incarnation == incarnation) else {
            // The process has exited, so the port is closed or the machine no longer knows the connection.
            return;
        };
        if stream.port == Port::Raft && !process.handle.is_leader() {
            self.at(self.now_ms + 1, Event::Broken { stream: id });
            return;
        }
        stream.waiting.push_back((request, None));
        let (connection, from) = (Arc::clone(&stream.server), stream.from);
        self.counts.messages.late_requests += u64::from(!self.network.pending.contains_key(&request));
        self.network.served.insert(request, id);
        let now = chronik_broker::Clock::now(&node.clock);
        let broker = Arc::clone(&process.broker);
        self.observe_share_request(id, request, frame);
        let altered = self.bug.and_then(|bug| alter_request(bug, frame));
        let body = BytesMut::from(altered.as_ref().unwrap_or(frame).get(LENGTH_BYTES..).unwrap_or_default());
        let responder = self.effects.responder(request);
        let handle = move || broker.handle(now, &connection, body, responder);
        if self.may_overlap(from, frame) {
            self.overlap_with_append(incarnation, Box::new(handle));
        } else {
            handle();
        }
    }

    pub(super) fn on_reply(&mut self, request: u64, reply: Reply) {
        self.observe_share_reply(request, &reply);
        let Some(id) = self.network.served.remove(&request) else { return };
        let Some(stream) = self.network.streams.get_mut(&id) else { return };
        let Some(process) = stream.incarnation.and_then(|incarnation| {
            self.nodes[incarnation.node].process.as_ref().filter(|process| process.incarnation == incarnation)
        }) else {
            return;
        };
        let is_last = matches!(reply, Reply::Last(..));
        let frame = match reply {
            Reply::Response(response) | Reply::Last(response, _) => joined(&response.parts),
            Reply::Nothing => Some(Bytes::new()),
            Reply::Close(reason) => {
                self.trace.record(format_args!("{} connection {id} is closed: {reason}", self.now_ms));
                None
            }
        };
        let response =
            frame.map(|frame| Response { frame, image: process.handle.image(), node: stream.to, is_last });
        if let Some(slot) = stream.waiting.iter_mut().find(|(waiting, _)| *waiting == request) {
            slot.1 = Some(response);
        }
        let (from, to, port) = (stream.from, stream.to, stream.port);
        let sent_ms = self.now_ms.max(self.network.closed_until_ms(from, to, port));
        while let Some((request, response)) =
            self.network.streams.get_mut(&id).and_then(|stream| match stream.waiting.front() {
                Some((_, Some(_))) => stream.waiting.pop_front(),
                Some((_, None)) | None => None,
            })
        {
            let len_bytes = response.iter().flatten().map(|it| it.frame.len()).sum();
            let sent_ms = sent_ms.max(self.network.dropped_until_ms(to, from, port, len_bytes));
            let at_ms = self.network.arrival_ms(&mut self.rng, sent_ms, Endpoint::Node(to), from);
            let Some(stream) = self.network.streams.get_mut(&id) else { return };
            let at_ms = at_ms.max(stream.down_at_ms);
            stream.down_at_ms = at_ms;
            match response.flatten() {
                Some(response) => {
                    let is_last = response.is_last;
                    self.at(at_ms, Event::Response { stream: id, request, response });
                    if is_last {
                        self.at(at_ms, Event::Broken { stream: id });
                    }
                }
                None => self.at(at_ms, Event::Broken { stream: id }),
            }
        }
    }

    /// Closes the server side of a connection.
    pub(super) fn on_closed(&mut self, id: u64) {
        let Some(stream) = self.network.streams.remove(&id) else { return };
        if let (Endpoint::Client(client), Some(incarnation)) = (stream.from, stream.incarnation) {
            self.observe_share_disconnect(client, incarnation);
        }
        if let Some(process) = self.process(stream.incarnation) {
            process.broker.connection_closed(&stream.server);
        }
    }

    /// Closes the client side of a connection, and fails its pending requests. Requests already sent may still arrive.
    pub(super) fn close(&mut self, id: u64) {
        let Some(stream) = self.network.streams.get(&id) else { return };
        let (from, to, up_at_ms) = (stream.from, stream.to, stream.up_at_ms);
        let at_ms = self.network.arrival_ms(&mut self.rng, self.now_ms, from, Endpoint::Node(to));
        self.at(at_ms.max(up_at_ms), Event::Closed { stream: id });
        for requester in self.network.give_up(id) {
            self.on_response(requester, None);
        }
    }

    pub(super) fn on_response(&mut self, requester: Requester, response: Option<Response>) {
        match requester {
            Requester::Client { client, token } => {
                self.with_client(client, |client, context| client.on_response(context, token, response));
            }
            Requester::Follower { incarnation, to, channel, done } => {
                if self.process(Some(incarnation)).is_none() {
                    return;
                }
                if response.is_none() {
                    self.network.follower_streams.remove(&(incarnation.node, to, channel));
                }
                let frame =
                    response.map(|response| response.frame.slice(LENGTH_BYTES.min(response.frame.len())..));
                let frame = match self.bug {
                    Some(bug) => frame.map(|frame| bug.follower_response(channel, frame, &mut self.rng)),
                    None => frame,
                };
                done(frame.ok_or_else(|| PeerError("the connection is closed".to_owned())));
            }
            Requester::Link(done) => done(response.map(|response| response.frame)),
            Requester::Node { incarnation, done } => {
                if self.process(Some(incarnation)).is_some() {
                    done(response.map(|response| response.frame));
                }
            }
        }
    }
}

/// Concatenates the parts of a response, reading file regions from disk.
pub(super) fn joined(parts: &[ResponsePart]) -> Option<Bytes> {
    if let [ResponsePart::Bytes(only)] = parts {
        return Some(only.clone());
    }
    let mut whole = BytesMut::new();
    for part in parts {
        match part {
            ResponsePart::Bytes(bytes) => whole.extend_from_slice(bytes),
            ResponsePart::File { file, position, len_bytes } => {
                let mut region = vec![0; usize::try_from(*len_bytes).ok()?];
                // As in the server, a region that cannot be read closes the connection.
                let read = file.read_at(&mut region, *position).ok()?;
                if read < region.len() {
                    return None;
                }
                whole.extend_from_slice(&region);
            }
        }
    }
    Some(whole.freeze())
}

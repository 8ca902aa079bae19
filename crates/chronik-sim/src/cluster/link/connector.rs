//! Carries the requests of the destination's brokers to the source, and the responses back.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chronik_broker::{SourceCallback, SourceChannel, SourceClient, SourceConnector};
use parking_lot::Mutex;

use super::planted_bugs::alter_response;
use crate::cluster::effects::{Effect, Effects, Incarnation};
use crate::cluster::event::Event;
use crate::cluster::messages::LENGTH_BYTES;
use crate::cluster::network::{Endpoint, Port, Requester};
use crate::cluster::node::Node;
use crate::cluster::world::World;

/// The timeout of a request to the source.
const TIMEOUT_MS: u64 = 3_000;

/// A request of a destination's process to the source.
pub(in crate::cluster) struct SourceCall {
    incarnation: Incarnation,
    host: String,
    channel: SourceChannel,
    frame: Bytes,
    done: SourceCallback,
}

/// A process's connections to sources.
#[derive(Clone)]
pub(in crate::cluster) struct NodeConnector {
    pub(in crate::cluster) incarnation: Incarnation,
    pub(in crate::cluster) effects: Effects,
}

impl SourceConnector for NodeConnector {
    fn open(&self, _: &BTreeMap<String, Vec<u8>>) -> Result<Arc<dyn SourceClient>, String> {
        Ok(Arc::new(self.clone()))
    }
}

impl SourceClient for NodeConnector {
    fn call(&self, (host, _): &(String, u16), channel: SourceChannel, frame: Bytes, done: SourceCallback) {
        let (incarnation, host) = (self.incarnation, host.clone());
        self.effects.push(Effect::Source(SourceCall { incarnation, host, channel, frame, done }));
    }
}

/// The responses that the destination has not received yet.
#[derive(Clone, Default)]
pub(super) struct Responses(Arc<Mutex<Vec<Event>>>);

impl Responses {
    pub(super) fn deliver(&self, destination: &mut World) {
        for event in std::mem::take(&mut *self.0.lock()) {
            destination.at(0, event);
        }
    }
}

impl World {
    /// Sends a request to this cluster. The link shares the admin client's network faults.
    pub(super) fn call_source(&mut self, call: SourceCall, responses: &Responses) {
        let SourceCall { incarnation, host, channel, frame, done } = call;
        // A broker advertises its own IP address, and the names of the others.
        let is_meant = |node: &Node| node.host == host || format!("10.0.0.{}", node.id) == host;
        let stream = self.nodes.iter().position(is_meant).and_then(|node| {
            let key = (incarnation, channel, node);
            let known = self.network.link_streams.get(&key).copied();
            let stream = known.or_else(|| self.connect(Endpoint::Client(0), node, Port::Kafka))?;
            self.network.link_streams.insert(key, stream);
            Some(stream)
        });
        let (bug, request, responses) = (self.bug, frame.clone(), responses.clone());
        let respond = move |response: Option<Bytes>| {
            let response = response.map(|frame| frame.slice(LENGTH_BYTES.min(frame.len())..));
            let altered = bug.zip(response.as_ref()).and_then(|(bug, it)| alter_response(bug, &request, it));
            let response = altered.or(response);
            responses.0.lock().push(Event::SourceResponse { incarnation, response, done });
        };
        self.send_request(stream, Requester::Link(Box::new(respond)), frame, TIMEOUT_MS);
    }
}

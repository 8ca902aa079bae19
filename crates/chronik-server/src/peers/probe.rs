//! Queries the node at an address for its disk, cluster and status. A probe changes nothing on that node.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use chronik_identity::{NodeStatus, Probe};
use chronik_net::tls::NodeAuthentication;
use tokio::time::timeout;

use super::Shared;
use super::frame::read_frame;
use super::handshake::{self, Greeting, HandshakeError, Hello, Stream};
use super::outgoing::{NotConnected, connect_authenticated, hello};
use crate::config::{Contact, Peer};

/// How long a probe may take, in milliseconds. Another node's handshake may wait for two of them. Between
/// continents, the round trips of a secured one take 1.5 s.
pub(super) const PROBE_MS_MAX: u64 = 2_000;
/// How much of that time connecting may take. An open connection without a response means that a process is there.
const DIAL_MS_MAX: u64 = 700;
/// The longest status. The incarnations that it lists take less than 3 KB.
const STATUS_BYTES_MAX: usize = 16 << 10;

/// The response to a probe. An older build sends no status.
type Response = (Greeting, Option<NodeStatus>);

/// Probes a node.
pub(super) async fn probe(shared: &Shared, node_address: &Peer) -> Probe {
    classify(request(&shared.proof, &hello(shared, node_address.id, Stream::Probe), node_address).await)
}

/// Probes a node, and returns the cause if it does not respond.
pub(super) async fn try_probe(shared: &Shared, node_address: &Peer) -> io::Result<Response> {
    Ok(request(&shared.proof, &hello(shared, node_address.id, Stream::Probe), node_address).await?)
}

/// Sends the `hello` of a probe.
pub(super) async fn request(
    proof: &NodeAuthentication,
    hello: &Hello,
    node_address: &Peer,
) -> Result<Response, NotConnected> {
    let (greeting, status) = exchange(proof, hello, &Contact::of(node_address)).await?;
    Ok((greeting, status.and_then(|bytes| NodeStatus::decode(&bytes))))
}

/// Sends the `hello` of a probe, and returns the greeting and the frame that follows it.
pub(super) async fn exchange(
    proof: &NodeAuthentication,
    hello: &Hello,
    contact: &Contact,
) -> Result<(Greeting, Option<Bytes>), NotConnected> {
    let requesting = async {
        let mut stream = connect_authenticated(proof, contact, DIAL_MS_MAX).await?;
        let verdict = handshake::send_hello(&mut stream, hello).await.map_err(NotConnected::Other)?;
        let greeting = verdict.map_err(NotConnected::Refused)?;
        Ok((greeting, read_frame(&mut stream, STATUS_BYTES_MAX).await.ok()))
    };
    // A name that is still being looked up must not pass for an absent node.
    crate::resolver::prepare(&contact.host).await;
    let response = timeout(Duration::from_millis(PROBE_MS_MAX), requesting).await;
    response.unwrap_or(Err(NotConnected::Other(HandshakeError::Unresponsive)))
}

pub(super) fn classify(response: Result<Response, NotConnected>) -> Probe {
    match response {
        Ok((Greeting { disk_id, cluster_id }, status)) => Probe::Found { disk_id, cluster_id, status },
        Err(NotConnected::Other(HandshakeError::Unresponsive)) => Probe::Unresponsive,
        Err(_) => Probe::Absent,
    }
}

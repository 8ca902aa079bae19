//! Queries the node at an address for its disk, cluster and status. A probe changes nothing on that node.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use chronik_identity::{NodeStatus, Probe};
use chronik_net::tls::NodeAuthentication;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::Shared;
use super::frame::read_frame;
use super::handshake::{self, Greeting, HandshakeError, Hello, Stream};
use super::outgoing::{NotConnected, connect_authenticated, hello};
use crate::config::{Contact, Peer};

/// How long a first probe may take, in milliseconds. Between continents, the round trips of a secured one take 1.5 s.
pub(super) const PROBE_MS_MAX: u64 = 2_000;
/// The limits after no, one and more timeouts. Each fits into the next attempt of a handshake that waits for it, and
/// the last one twice into the longest.
const LIMITS_MS: [u64; 3] = [PROBE_MS_MAX, 3_500, 7_000];
/// The most addresses whose timeouts are remembered.
const SLOW_CONTACTS_MAX: usize = 1_024;
/// How much of that time connecting may take. An open connection without a response means that a process is there.
const DIAL_MS_MAX: u64 = 700;
/// The longest status. The incarnations that it lists take less than 3 KB.
const STATUS_BYTES_MAX: usize = 16 << 10;

/// The number of probes of each address that have timed out since one was fast, or failed otherwise.
static TIMEOUT_COUNTS: Mutex<BTreeMap<Contact, usize>> = Mutex::new(BTreeMap::new());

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
    let count = TIMEOUT_COUNTS.lock().get(contact).map_or(0, |count| (*count).min(LIMITS_MS.len() - 1));
    let began = Instant::now();
    let response = timeout(Duration::from_millis(LIMITS_MS[count]), requesting).await;
    let mut counts = TIMEOUT_COUNTS.lock();
    if response.is_err() {
        if SLOW_CONTACTS_MAX <= counts.len() {
            counts.pop_first();
        }
        counts.insert(contact.clone(), count + 1);
    } else if matches!(response, Ok(Err(_))) || began.elapsed() < Duration::from_millis(PROBE_MS_MAX) {
        counts.remove(contact);
    }
    response.unwrap_or(Err(NotConnected::Other(HandshakeError::Unresponsive)))
}

/// Whether a probe of this node has timed out, and the next one gets more time.
pub(super) fn gets_more_time(node_address: &Peer) -> bool {
    TIMEOUT_COUNTS.lock().get(&Contact::of(node_address)).is_some_and(|count| *count < LIMITS_MS.len())
}

pub(super) fn classify(response: Result<Response, NotConnected>) -> Probe {
    match response {
        Ok((Greeting { disk_id, cluster_id }, status)) => Probe::Found { disk_id, cluster_id, status },
        Err(NotConnected::Other(HandshakeError::Unresponsive)) => Probe::Unresponsive,
        Err(_) => Probe::Absent,
    }
}

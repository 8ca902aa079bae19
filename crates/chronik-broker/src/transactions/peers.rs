//! Sends inter-broker transaction requests.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_protocol::frame::{decode_response, encode_request};
use chronik_protocol::messages::Message;
use chronik_types::{NodeId, Now};
use parking_lot::Mutex;

use crate::cluster::Cluster;
use crate::peer::{CLIENT_ID, PeerChannel, PeerClient, endpoint_of};

/// A typed client for requests to other brokers.
pub(crate) struct Peers {
    cluster: Arc<Cluster>,
    client: Arc<dyn PeerClient>,
}

impl Peers {
    pub(crate) fn new(cluster: &Arc<Cluster>, client: Arc<dyn PeerClient>) -> Arc<Self> {
        Arc::new(Self { cluster: Arc::clone(cluster), client })
    }

    /// Sends a request to a broker. Calls `done` once, possibly before this returns, with `None` if there is no valid
    /// response.
    pub(super) fn send<Q: Message, R: Message>(
        &self,
        to: NodeId,
        channel: PeerChannel,
        request: &Q,
        version: i16,
        done: impl FnOnce(Now, Option<R>) + Send + 'static,
    ) {
        let address = endpoint_of(&self.cluster.metadata.image(), to);
        let (Some(address), Ok(frame)) = (address, encode_request(0, Some(CLIENT_ID), request, version))
        else {
            done(self.cluster.clock.now(), None);
            return;
        };
        let cluster = Arc::clone(&self.cluster);
        let on_response = move |result| {
            let decoded = match result {
                Ok(frame) => match decode_response(&frame, version) {
                    Ok((_, response)) => Some(response),
                    Err(error) => {
                        tracing::warn!("cannot decode a transaction response from broker {to}: {error}");
                        None
                    }
                },
                Err(error) => {
                    tracing::debug!("no transaction response from broker {to}: {error}");
                    None
                }
            };
            done(cluster.clock.now(), decoded);
        };
        self.client.call(to, channel, address, frame, Box::new(on_response));
    }
}

/// The items queued for each broker. One request takes all queued items, and `N` requests may be in flight per broker.
pub(super) struct Queues<T, const N: usize>(Mutex<BTreeMap<NodeId, Queue<T, N>>>);

struct Queue<T, const N: usize> {
    waiting: Vec<T>,
    is_busy: [bool; N],
}

impl<T, const N: usize> Default for Queues<T, N> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T, const N: usize> Queues<T, N> {
    pub(super) fn push(&self, to: NodeId, item: T) {
        let mut queues = self.0.lock();
        let queue = queues.entry(to).or_insert_with(|| Queue { waiting: Vec::new(), is_busy: [false; N] });
        queue.waiting.push(item);
    }

    /// Reserves a free channel, and returns its index with the queued items. Returns `None` if all channels are busy or
    /// nothing is queued.
    pub(super) fn take(&self, to: NodeId) -> Option<(usize, Vec<T>)> {
        let mut queues = self.0.lock();
        let queue = queues.get_mut(&to).filter(|queue| !queue.waiting.is_empty())?;
        let at = queue.is_busy.iter().position(|is_busy| !is_busy)?;
        if let Some(is_busy) = queue.is_busy.get_mut(at) {
            *is_busy = true;
        }
        Some((at, std::mem::take(&mut queue.waiting)))
    }

    /// Frees a channel after its request has completed or failed.
    pub(super) fn release(&self, to: NodeId, at: usize) {
        let mut queues = self.0.lock();
        if let Some(is_busy) = queues.get_mut(&to).and_then(|queue| queue.is_busy.get_mut(at)) {
            *is_busy = false;
        }
    }
}

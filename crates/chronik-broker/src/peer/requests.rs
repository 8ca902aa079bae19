//! Sends typed requests to other brokers, and queues them while their channels are busy.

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
    pub(crate) fn send<Q: Message, R: Message>(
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
                        tracing::warn!("cannot decode the {} of broker {to}: {error}", R::NAME);
                        None
                    }
                },
                Err(error) => {
                    tracing::debug!("no {} from broker {to}: {error}", R::NAME);
                    None
                }
            };
            done(cluster.clock.now(), decoded);
        };
        self.client.call(to, channel, address, frame, Box::new(on_response));
    }
}

/// The items queued for each broker. One request takes all queued items, and `N` requests may be in flight per broker.
pub(crate) struct Queues<T, const N: usize>(Mutex<BTreeMap<NodeId, Queue<T, N>>>);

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
    pub(crate) fn push(&self, to: NodeId, item: T) {
        let mut queues = self.0.lock();
        let queue = queues.entry(to).or_insert_with(|| Queue { waiting: Vec::new(), is_busy: [false; N] });
        queue.waiting.push(item);
    }

    /// Removes the queued items that match.
    pub(crate) fn remove_where(&self, to: NodeId, matches: impl Fn(&T) -> bool) -> Vec<T> {
        let mut queues = self.0.lock();
        queues
            .get_mut(&to)
            .map_or_default(|queue| queue.waiting.extract_if(.., |item| matches(item)).collect())
    }

    fn len(&self, to: NodeId) -> usize {
        self.0.lock().get(&to).map_or(0, |queue| queue.waiting.len())
    }

    /// Reserves a free channel, and returns its index with the queued items. Returns `None` if all channels are busy or
    /// nothing is queued.
    pub(crate) fn take(&self, to: NodeId) -> Option<(usize, Vec<T>)> {
        self.take_some(to, std::mem::take)
    }

    /// Like [`Self::take`], with the items that `select` removes from the queue. It must remove at least one.
    pub(crate) fn take_some(
        &self,
        to: NodeId,
        select: impl FnOnce(&mut Vec<T>) -> Vec<T>,
    ) -> Option<(usize, Vec<T>)> {
        let mut queues = self.0.lock();
        let queue = queues.get_mut(&to).filter(|queue| !queue.waiting.is_empty())?;
        let at = queue.is_busy.iter().position(|is_busy| !is_busy)?;
        if let Some(is_busy) = queue.is_busy.get_mut(at) {
            *is_busy = true;
        }
        Some((at, select(&mut queue.waiting)))
    }

    /// Frees a channel after its request has completed or failed.
    pub(crate) fn release(&self, to: NodeId, at: usize) {
        let mut queues = self.0.lock();
        if let Some(is_busy) = queues.get_mut(&to).and_then(|queue| queue.is_busy.get_mut(at)) {
            *is_busy = false;
        }
    }
}

/// The maximum number of requests that wait for a [`SerialChannel`] to one broker. Further ones fail at once.
const SERIAL_REQUESTS_MAX: usize = 1_000;

/// Sends a queued request.
type Start = Box<dyn FnOnce(Arc<SerialChannel>) + Send>;

/// Sends requests over one channel to each broker, one after the other.
pub(crate) struct SerialChannel {
    peers: Arc<Peers>,
    channel: PeerChannel,
    queues: Queues<Start, 1>,
}

impl SerialChannel {
    pub(crate) fn new(peers: &Arc<Peers>, channel: PeerChannel) -> Arc<Self> {
        Arc::new(Self { peers: Arc::clone(peers), channel, queues: Queues::default() })
    }

    /// Like [`Peers::send`], after the earlier requests to that broker.
    pub(crate) fn send<Q: Message, R: Message>(
        self: &Arc<Self>,
        to: NodeId,
        request: Q,
        version: i16,
        done: impl FnOnce(Now, Option<R>) + Send + 'static,
    ) {
        if SERIAL_REQUESTS_MAX <= self.queues.len(to) {
            return done(self.peers.cluster.clock.now(), None);
        }
        let start = move |serial: Arc<Self>| {
            let (peers, channel) = (Arc::clone(&serial.peers), serial.channel);
            peers.send(to, channel, &request, version, move |now, response| {
                serial.queues.release(to, 0);
                serial.send_next(to);
                done(now, response);
            });
        };
        self.queues.push(to, Box::new(start));
        self.send_next(to);
    }

    /// Like [`Self::send`], with a second attempt: the first one after a broker's restart finds its connection closed.
    pub(crate) fn send_twice<Q: Message, R: Message>(
        self: &Arc<Self>,
        to: NodeId,
        request: Q,
        version: i16,
        done: impl FnOnce(Now, Option<R>) + Send + 'static,
    ) {
        let serial = Arc::clone(self);
        self.send(to, request.clone(), version, move |now, response: Option<R>| match response {
            Some(response) => done(now, Some(response)),
            None => serial.send(to, request, version, done),
        });
    }

    fn send_next(self: &Arc<Self>, to: NodeId) {
        for start in self
            .queues
            .take_some(to, |waiting| vec![waiting.remove(0)])
            .into_iter()
            .flat_map(|(_, starts)| starts)
        {
            start(Arc::clone(self));
        }
    }
}

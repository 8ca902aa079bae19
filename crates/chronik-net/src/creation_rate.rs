//! Limits the rate at which clients open connections (KIP-612). The limits apply before the TLS handshake, so they
//! bound its cost.
//!
//! | Setting | Scope | A connection over the limit |
//! |---|---|---|
//! | `connection_creation_rate` | an address | is delayed by the throttle time, then closed |
//! | `max.connection.creation.rate` | a listener, and the node | waits for its turn |
//!
//! Kafka leaves waiting clients in the listen backlog. Here they wait as accepted connections, because the other nodes
//! of the cluster use the same port and are exempt.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use chronik_security::{BURST_MS, QuotaMeter};
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use crate::admission_queue;
use crate::close_reason::CloseReason;
use crate::connection::{Accepted, Shared};
use crate::limits::CREATION_RATE_UNLIMITED;
use crate::listener_security::FIRST_BYTES_MS_MAX;

/// The longest that a connection over its address's rate is held, in milliseconds: one quota window, as in Kafka.
const HELD_MS_MAX: u64 = 1_000;

/// `max.connection.creation.rate` of the node or of one listener.
#[derive(Debug)]
pub struct CreationRate {
    per_second: AtomicU32,
    /// The lock is fair, so that connections pass in the order of their arrival.
    meter: Mutex<QuotaMeter>,
}

impl CreationRate {
    /// Allows `per_second` connections a second, with a burst of ten seconds' worth.
    pub fn new(per_second: u32) -> Self {
        Self { per_second: AtomicU32::new(per_second), meter: Mutex::default() }
    }

    /// Changes the rate.
    pub fn set(&self, per_second: u32) {
        self.per_second.store(per_second, Ordering::Relaxed);
    }

    /// The rate, or `None` if unlimited. Kafka delays a connection by a second at most, so 0 means the same as 1.
    fn limit(&self) -> Option<u32> {
        Some(self.per_second.load(Ordering::Relaxed).max(1)).filter(|rate| *rate < CREATION_RATE_UNLIMITED)
    }

    /// Waits for a connection's turn. A client that disconnects while waiting is not charged, or its retries would
    /// starve the queue.
    async fn wait(&self, shared: &Shared, stream: &TcpStream) -> Result<(), CloseReason> {
        let meter = self.meter.lock().await;
        while let Some(rate) = self.limit() {
            let now = shared.clock.monotonic();
            let Err(early_ms) = meter.try_spend(now.0, 1.0, f64::from(rate), BURST_MS) else { break };
            // A new socket is writable, so this returns at once.
            let ready = stream.ready(Interest::READABLE | Interest::WRITABLE).await;
            if ready.map_err(CloseReason::Receive)?.is_read_closed() {
                return Err(CloseReason::ClientClosed);
            }
            sleep(Duration::from_millis(early_ms)).await;
        }
        Ok(())
    }
}

/// Delays a new connection until all rate limits allow it, or returns the reason to close it.
pub(super) async fn pass(shared: &Shared, accepted: &Accepted) -> Result<(), CloseReason> {
    let Accepted { stream, origin } = accepted;
    let rates = [origin.security.creation_rate.as_deref(), Some(shared.live.creation_rate())];
    if !shared.service.has_quotas() && rates.iter().flatten().all(|rate| rate.limit().is_none()) {
        return Ok(());
    }
    let passing = async {
        if shared.live.has_peers() && is_node(shared, accepted).await {
            return Ok(());
        }
        if let Some(early_ms) = shared.service.connection_delay_ms(shared.clock.monotonic(), origin.peer.ip())
        {
            sleep(Duration::from_millis(early_ms.min(HELD_MS_MAX))).await;
            return Err(CloseReason::AddressQuota);
        }
        for rate in rates.into_iter().flatten() {
            rate.wait(shared, stream).await?;
        }
        Ok(())
    };
    let queued = shared.throttled.enter(Some(origin.peer.ip()));
    tokio::select! {
        biased;
        outcome = passing => outcome,
        () = queued.evicted() => Err(CloseReason::CreationRate),
    }
}

/// Whether a connection's first bytes are those of a node. In a secured cluster, authentication follows, which a client
/// fails.
async fn is_node(shared: &Shared, Accepted { stream, origin }: &Accepted) -> bool {
    let result = async {
        origin.security.peek_is_node(stream).await == Some(true)
            || origin.security.trusts_unauthenticated_nodes()
                && admission_queue::is_node(stream, &*shared.service).await == Some(true)
    };
    timeout(Duration::from_millis(FIRST_BYTES_MS_MAX), result).await.unwrap_or(false)
}

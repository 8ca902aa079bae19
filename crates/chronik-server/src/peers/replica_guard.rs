//! Keeps a copied directory from sending replica fetches and transaction markers to the original cluster.
//!
//! A broker acts on its stored metadata from its start, and that names the Kafka ports of the original. So its requests
//! wait until a quorum has accepted this node, and never go to an address from before the whole cluster moved.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_broker::{PeerCallback, PeerChannel, PeerClient, PeerError};
use chronik_metadata::{BrokerImage, MetadataLog as _};
use chronik_raft::RaftHandle;
use chronik_types::{MonotonicMs, NodeId};
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

use super::RaftChannels;
use super::addresses::Addresses;

/// How long a request waits for the quorum before it fails and the broker retries, in milliseconds.
const WAIT_MS_MAX: u64 = 1_000;
/// The polling interval during that wait, in milliseconds.
const CHECK_MS: u64 = 10;

/// Wraps the client for other brokers.
pub(crate) struct ReplicaGuard {
    client: Arc<dyn PeerClient>,
    /// Whether the client authenticates. A controller-only node may have no credentials for the brokers.
    has_credentials: bool,
    addresses: Arc<Addresses>,
    raft: RaftHandle,
    runtime: Handle,
}

impl ReplicaGuard {
    pub(crate) fn new(
        client: Arc<dyn PeerClient>,
        has_credentials: bool,
        channels: &RaftChannels,
        raft: RaftHandle,
        runtime: Handle,
    ) -> Self {
        Self { client, has_credentials, addresses: Arc::clone(&channels.addresses), raft, runtime }
    }
}

/// Whether this process has ever had a quorum lease.
fn is_accepted(raft: &RaftHandle) -> bool {
    raft.contact_until() != MonotonicMs(0)
}

impl PeerClient for ReplicaGuard {
    fn call(
        &self,
        to: NodeId,
        channel: PeerChannel,
        address: (String, u16),
        frame: Bytes,
        done: PeerCallback,
    ) {
        let (host, port) = &address;
        let image = self.raft.image();
        let is_former = image.broker(to).is_some_and(|broker| self.addresses.has_former_epoch(broker));
        if is_former || self.addresses.is_former_endpoint(to, host, *port) {
            let error =
                PeerError(format!("{host}:{port} is the broker's address from before the cluster moved"));
            self.runtime.spawn(async move { done(Err(error)) });
            return;
        }
        let is_protected =
            |broker: &Arc<BrokerImage>| broker.endpoints.iter().any(|it| it.security_protocol != 0);
        if !self.has_credentials && image.broker(to).is_some_and(is_protected) {
            let error = PeerError(format!(
                "{host}:{port} requires authentication; give the inter-broker listener the same protocol on every broker"
            ));
            self.runtime.spawn(async move { done(Err(error)) });
            return;
        }
        if is_accepted(&self.raft) {
            self.client.call(to, channel, address, frame, done);
            return;
        }
        let (client, raft) = (Arc::clone(&self.client), self.raft.clone());
        self.runtime.spawn(async move {
            let accepted = async {
                while !is_accepted(&raft) {
                    sleep(Duration::from_millis(CHECK_MS)).await;
                }
            };
            match timeout(Duration::from_millis(WAIT_MS_MAX), accepted).await {
                Ok(()) => client.call(to, channel, address, frame, done),
                Err(_) => done(Err(PeerError("this node has not reached a controller yet".to_owned()))),
            }
        });
    }

    fn transfer_ms(&self, to: NodeId, channel: PeerChannel) -> u64 {
        self.client.transfer_ms(to, channel)
    }
}

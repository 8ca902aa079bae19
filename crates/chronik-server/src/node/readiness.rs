//! Waits until a node may serve, and until it may stop.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use chronik_broker::node::{Node, Startup};
use chronik_metadata::MetadataImage;
use chronik_net::Clock;
use tokio::time::sleep;

use super::LOGGER;
use crate::config::ExpectedClusterId;
use crate::health::Health;
use crate::peers::{Disagreement, PeerNetwork};
use crate::process::NotReady;

/// How often a starting node polls for readiness, in milliseconds.
const READY_CHECK_MS: u64 = 20;
/// How long a starting node waits before it logs what it is waiting for, in milliseconds. A cluster whose nodes start
/// together is ready sooner.
const WAITING_LOGGED_MS: u64 = 3_000;
/// How long a new node waits for [`is_bootstrapped`], in milliseconds. That takes a few round trips. A cluster with
/// older nodes never reaches it, so the wait must be short.
const BOOTSTRAP_MS_MAX: u64 = 1_000;

/// Why a node that starts on a full disk waits.
const NEEDS_DISK_SPACE: &str =
    "This node cannot join its cluster until it has disk space to recover its logs: free or add disk space";

/// Waits until this broker is registered and unfenced, and its cluster is bootstrapped. It waits for a majority without
/// a timeout, but fails if the other nodes have a conflicting configuration.
pub(super) async fn become_ready(
    node: Arc<Node>,
    clock: Clock,
    network: Option<Arc<PeerNetwork>>,
    cluster_id: ExpectedClusterId,
    missing_security_error: Option<String>,
    is_secured: impl Fn() -> bool,
    health: Arc<Health>,
) -> Result<(), NotReady> {
    let entering = enter_service(&node, clock, network.as_deref(), &cluster_id, &health);
    let disagreement = async {
        match &network {
            Some(network) => network.disagreement().await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        outcome = entering => {
            outcome.map_err(NotReady::Failed)?;
            match missing_security_error.filter(|_| is_secured()) {
                None => Ok(()),
                Some(text) => Err(NotReady::Failed(text.into())),
            }
        }
        Disagreement { is_removed, text } = disagreement => {
            Err(if is_removed { NotReady::Removed(text) } else { NotReady::Failed(text.into()) })
        }
    }
}

async fn enter_service(
    node: &Node,
    clock: Clock,
    network: Option<&PeerNetwork>,
    cluster_id: &ExpectedClusterId,
    health: &Health,
) -> Result<(), Box<dyn Error>> {
    let started = clock.monotonic();
    let is_new = node.broker.cluster.is_in_cluster() && node.image().cluster_id().is_none();
    let mut startup = Startup::default();
    let mut has_logged = false;
    let mut has_logged_full = false;
    loop {
        if let Some(found) = node.image().cluster_identity() {
            cluster_id.check(found)?;
        }
        if node.advance_startup(&mut startup, clock.now())? {
            break;
        }
        if let Some(text) = node.remote_refusal() {
            return Err(text.into());
        }
        if node.is_controller_with_replicas() {
            let id = node.broker.cluster.node_id();
            return Err(format!(
                "process.roles is 'controller', but node {id} holds partition replicas; start it with both roles, and \
                 reassign its replicas first"
            )
            .into());
        }
        health.set_wait_reason(wait_reason(node, network));
        health.set_unconnected(network.map_or_default(PeerNetwork::missing_ids));
        if !has_logged_full && node.broker.controller.waits_for_disk_space() {
            has_logged_full = true;
            tracing::warn!(target: LOGGER, "{NEEDS_DISK_SPACE}");
        }
        if !has_logged && !node.is_restoring() && WAITING_LOGGED_MS <= clock.monotonic().since_ms(started) {
            has_logged = true;
            let missing = network.map_or_default(PeerNetwork::missing);
            tracing::info!(
                target: LOGGER,
                "Waiting for a majority of the cluster's nodes; not connected yet: {}",
                if missing.is_empty() { "none".to_owned() } else { missing.join(", ") }
            );
        }
        sleep(Duration::from_millis(READY_CHECK_MS)).await;
    }
    let deadline = clock.monotonic().plus_ms(BOOTSTRAP_MS_MAX);
    while is_new && !is_bootstrapped(&node.image()) && clock.monotonic() < deadline {
        sleep(Duration::from_millis(READY_CHECK_MS)).await;
    }
    if let Some(network) = network {
        network.checked().await;
        hide_former_addresses(node, network).await;
    }
    Ok(())
}

/// What a starting node is waiting for, if that is known.
fn wait_reason(node: &Node, network: Option<&PeerNetwork>) -> Option<String> {
    if node.broker.controller.waits_for_disk_space() {
        return Some(NEEDS_DISK_SPACE.to_owned());
    }
    let restoring = || "The cluster is being restored from remote storage".to_owned();
    let own =
        || node.broker.controller.missing_log_wait_reason().or_else(|| node.is_restoring().then(restoring));
    network.and_then(PeerNetwork::wait_reason).or_else(own)
}

/// Waits until no client would be sent to an address from before the whole cluster moved. The cluster that this one was
/// copied from may run there. Each such broker either registers at its new address or is fenced.
async fn hide_former_addresses(node: &Node, network: &PeerNetwork) {
    loop {
        let image = node.image();
        let former: Vec<_> = image.brokers().filter(|broker| network.is_at_former_address(broker)).collect();
        if former.iter().all(|broker| broker.fenced) {
            for broker in former {
                node.broker.cluster.stop_listing(broker.id);
            }
            return;
        }
        sleep(Duration::from_millis(READY_CHECK_MS)).await;
    }
}

/// Whether a new cluster accepts membership changes. Its first topic appears a few log entries earlier. This stays
/// false before format 3, so the wait for it needs a deadline.
fn is_bootstrapped(image: &MetadataImage) -> bool {
    image.members().len() != 0
}

/// Waits until this node has been removed from its cluster, and returns the message for the operator.
pub(super) async fn removed(network: Option<Arc<PeerNetwork>>) -> String {
    match network {
        Some(network) => network.removal().await,
        None => std::future::pending().await,
    }
}

/// Hands over this node's leaderships. Does nothing on a single node.
pub(super) async fn leave(
    node: Arc<Node>,
    clock: Clock,
    network: Option<Arc<PeerNetwork>>,
    hand_over_ms_max: u64,
) {
    let Some(network) = network.filter(|_| node.broker.cluster.is_in_cluster()) else { return };
    let mut exit = node.begin_shutdown(clock.now()).with_hand_over_limit(hand_over_ms_max);
    while let Some(next) = node.advance_shutdown(&mut exit, &network.connected(), clock.now()) {
        sleep(Duration::from_millis(next.since_ms(clock.monotonic()))).await;
    }
}

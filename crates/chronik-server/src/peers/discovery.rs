//! Asks the bootstrap servers before a controller with an empty directory starts. [`Discovery`] decides.

use std::sync::Arc;
use std::time::Duration;

use chronik_identity::{ANY_NODE, Discovered, Discovery, Introduction, ServerState};
use chronik_net::tls::NodeAuthentication;
use chronik_types::DiskId;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::bootstrap::{DECIDE_MS, PROBE_PAUSE_MS, listen};
use super::handshake::{CallerInfo, HandshakeError, Hello, Stream};
use super::outgoing::NotConnected;
use super::probe::exchange;
use crate::config::{Config, Contact, Peer};
use crate::health::Health;

/// How long a node waits before it logs why, in milliseconds. Nodes that start together are done sooner.
const WAITING_LOGGED_MS: u64 = 3_000;

/// This node's response to a probe for any node.
pub(crate) fn introduction(config: &Config, token: u128) -> Introduction {
    let servers =
        config.kraft.iter().filter(|kraft| kraft.are_servers_voters).flat_map(|kraft| &kraft.servers);
    let servers: Vec<String> = servers.map(ToString::to_string).collect();
    Introduction { id: config.node_id, token, servers: servers.join(",") }
}

/// Asks `servers` until there is a decision other than to wait.
pub(super) async fn discover(
    servers: &[Contact],
    (own, introduction): (&Peer, &Introduction),
    sockets: &[TcpListener],
    proof: &NodeAuthentication,
    health: &Health,
) -> Discovered {
    let addresses = servers.iter().map(|server| (server.host.clone(), server.raft_port));
    let discovery = Arc::new(Mutex::new(Discovery::new(introduction.clone(), addresses)));
    let hello = Hello {
        stream: Stream::Probe,
        from: own.id,
        to: ANY_NODE,
        cluster_id: None,
        peers: String::new(),
        info: Some(CallerInfo { disk_id: DiskId::UNKNOWN, node_address: own.clone() }),
    };
    // Dropping the set ends the probes.
    let mut probes = JoinSet::new();
    for (position, server) in servers.iter().cloned().enumerate() {
        let (discovery, proof, hello) = (Arc::clone(&discovery), proof.clone(), hello.clone());
        probes.spawn(async move {
            loop {
                let state = ask(&proof, &hello, &server).await;
                discovery.lock().record(position, state);
                sleep(Duration::from_millis(PROBE_PAUSE_MS)).await;
            }
        });
    }
    tokio::select! {
        biased;
        decision = decide(&discovery, health) => decision,
        never = listen(sockets, None, proof, introduction) => match never {},
    }
}

async fn ask(proof: &NodeAuthentication, hello: &Hello, server: &Contact) -> ServerState {
    match exchange(proof, hello, server).await {
        Ok((greeting, frame)) => {
            match (greeting.cluster_id, frame.and_then(|it| Introduction::decode(&it))) {
                (Some(cluster_id), _) => ServerState::Member(cluster_id),
                (None, Some(introduction)) => ServerState::Empty(introduction),
                (None, None) => ServerState::Unresponsive,
            }
        }
        Err(NotConnected::Other(HandshakeError::Unresponsive)) => ServerState::Unresponsive,
        Err(error) => ServerState::Absent(std::io::Error::from(error).to_string()),
    }
}

async fn decide(discovery: &Mutex<Discovery>, health: &Health) -> Discovered {
    let started = Instant::now();
    let mut logged = None;
    loop {
        let elapsed_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let decision = discovery.lock().decide(elapsed_ms);
        let Discovered::Wait(reason) = decision else { return decision };
        if WAITING_LOGGED_MS <= elapsed_ms && logged.as_ref() != Some(&reason) {
            let text = format!(
                "No cluster runs at controller.quorum.bootstrap.servers, and this node cannot bootstrap one yet: {reason}. \
                 Start all of the servers, or name the first voters in initial.controllers"
            );
            tracing::warn!("{text}");
            health.set_wait_reason(Some(text));
            logged = Some(reason);
        }
        sleep(Duration::from_millis(DECIDE_MS)).await;
    }
}

//! Looks for an existing cluster before a node with an empty directory may bootstrap one. [`Survey`] decides.

use std::convert::Infallible;
use std::error::Error;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use chronik_identity::{ANY_NODE, Bootstrap, Discovered, Introduction, Probe, Survey, abbreviated_identity};
use chronik_net::tls::NodeAuthentication;
use chronik_types::DiskId;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::addresses::Addresses;
use super::discovery;
use super::frame::write_frame;
use super::handshake::{self, CallerInfo, Greeting, HandshakeError, Hello, Rejection, RejectionKind, Stream};
use super::incoming::{ACCEPT_PAUSE_MS, peek_first_byte, read_hello};
use super::outgoing::{CONNECT_MS_MAX, NotConnected};
use super::probe::{PROBE_MS_MAX, classify, request};
use crate::config::{Config, Directory, Peer};
use crate::health::Health;
use crate::os::open_files::HANDSHAKES_MAX;
use crate::os::system;

/// How often the survey is evaluated, in milliseconds.
pub(super) const DECIDE_MS: u64 = 5;
/// The pause between two probes of one node, in milliseconds.
pub(super) const PROBE_PAUSE_MS: u64 = 200;
/// An `ApiVersions` v0 request with correlation id 1, which a broker serves before authentication.
const API_VERSIONS_REQUEST: [u8; 14] = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0xff, 0xff];
/// How a TLS listener's alert begins.
const TLS_ALERT: [u8; 2] = [0x15, 0x03];

/// Returns the id of the cluster that this node must join instead of bootstrapping one, and completes `config` with
/// what the bootstrap servers report. Returns at once unless the directory is empty and the settings allow a bootstrap.
/// Fails if that cluster has another id than `cluster.id`.
pub(crate) async fn find_cluster(
    config: &mut Config,
    sockets: &[TcpListener],
    proof: &NodeAuthentication,
    health: &Health,
) -> Result<Option<String>, Box<dyn Error>> {
    let Some(own) = config.own_address.clone() else { return Ok(None) };
    let servers = config.kraft.as_ref().map_or_default(|kraft| kraft.servers.clone());
    let token = system::random_seed()?.first_chunk().copied().map_or(0, u128::from_le_bytes);
    let introduction = discovery::introduction(config, token);
    let has_found_cluster = Addresses::has_found_cluster(&config.data_dir);
    let mut found = None;
    health.set_wait_reason(Some("the node is looking for an existing cluster".to_owned()));
    if !servers.is_empty() {
        if !has_found_cluster {
            match discovery::discover(&servers, (&own, &introduction), sockets, proof, health).await {
                Discovered::Cluster(cluster_id) => found = Some(cluster_id),
                Discovered::Voters(voters) => config.set_first_voters(voters),
                Discovered::Nothing | Discovered::Wait(_) => {}
            }
        }
        if has_found_cluster || found.is_some() {
            config.join_bootstrap_servers();
        }
    }
    let may_bootstrap =
        config.contacts().is_empty() && !has_found_cluster && !Directory::inspect(&config.data_dir).has_log;
    // A node that starts alone does not wait for members to dial it. If one does later, the conflict stops it.
    if may_bootstrap && !config.starts_alone() {
        found = survey(config, &introduction, sockets, proof, health).await;
    }
    health.set_wait_reason(None);
    if let Some(cluster_id) = &found {
        config.expected_cluster_id().check(cluster_id)?;
        let cluster_id = abbreviated_identity(cluster_id);
        tracing::info!("The data directory is empty and cluster {cluster_id} exists: this node joins it");
    }
    Ok(found)
}

/// Probes the nodes of the peer list, and returns the cluster that exists.
async fn survey(
    config: &Config,
    introduction: &Introduction,
    sockets: &[TcpListener],
    proof: &NodeAuthentication,
    health: &Health,
) -> Option<String> {
    let (own, list) = config.own_address.as_ref().zip(config.cluster_peers.as_ref())?;
    let survey = Arc::new(Mutex::new(Survey::new(own.id, list.as_slice())));
    // Dropping the set ends the probes.
    let mut probes = JoinSet::new();
    for peer in list.as_slice().iter().filter(|peer| peer.id != own.id) {
        let hello = Hello {
            stream: Stream::Probe,
            from: own.id,
            to: peer.id,
            cluster_id: None,
            peers: list.to_string(),
            info: Some(CallerInfo { disk_id: DiskId::UNKNOWN, node_address: own.clone() }),
        };
        probes.spawn(keep_probing(Arc::clone(&survey), proof.clone(), hello, peer.clone()));
    }
    tokio::select! {
        biased;
        found = decide(&survey, health) => found,
        never = listen(sockets, Some(&survey), proof, introduction) => match never {},
    }
}

async fn decide(survey: &Mutex<Survey>, health: &Health) -> Option<String> {
    let started = Instant::now();
    let mut has_logged = false;
    loop {
        let decision = survey.lock().decide(u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX));
        match decision {
            Bootstrap::Proceed => return None,
            Bootstrap::Join(cluster_id) => return Some(cluster_id),
            Bootstrap::WaitForStandalone(Peer { id, host, kafka_port, .. }) if !has_logged => {
                has_logged = true;
                let text = format!(
                    "Not bootstrapping a cluster: node {id} runs as a single node at {host}:{kafka_port}. Restart it with \
                     CHRONIK_CLUSTER_ENABLED, this peer list and its CHRONIK_DATA_DIR, and this node joins it. To start without \
                     it, stop it and restart this node"
                );
                tracing::warn!("{text}");
                health.set_wait_reason(Some(text));
            }
            Bootstrap::Wait | Bootstrap::WaitForStandalone(_) => {}
        }
        sleep(Duration::from_millis(DECIDE_MS)).await;
    }
}

async fn keep_probing(survey: Arc<Mutex<Survey>>, proof: NodeAuthentication, hello: Hello, peer: Peer) {
    loop {
        let probe = match request(&proof, &hello, &peer).await {
            Err(NotConnected::PortClosed) if peer.has_kafka_port() && is_broker(&peer).await => {
                Probe::Standalone
            }
            response => classify(response),
        };
        survey.lock().record_probe(peer.id, probe);
        sleep(Duration::from_millis(PROBE_PAUSE_MS)).await;
    }
}

/// Whether a broker responds on the node's Kafka port. An open port is not enough: a container's port forwarding
/// accepts too.
async fn is_broker(peer: &Peer) -> bool {
    let requesting = async {
        let mut socket =
            crate::resolver::connect(&peer.host, peer.kafka_port, Duration::from_millis(PROBE_MS_MAX))
                .await?;
        socket.write_all(&API_VERSIONS_REQUEST).await?;
        // A broker sends a length, then the correlation id.
        let length = socket.read_u32().await?;
        Ok::<_, std::io::Error>(length.to_be_bytes().starts_with(&TLS_ALERT) || socket.read_u32().await? == 1)
    };
    matches!(timeout(Duration::from_millis(PROBE_MS_MAX), requesting).await, Ok(Ok(true)))
}

/// Accepts connections on the Raft port until it is dropped.
pub(super) async fn listen(
    sockets: &[TcpListener],
    survey: Option<&Arc<Mutex<Survey>>>,
    proof: &NodeAuthentication,
    own: &Introduction,
) -> Infallible {
    let permits = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        let accepting = std::future::poll_fn(|context| {
            sockets
                .iter()
                .map(|socket| socket.poll_accept(context))
                .find(Poll::is_ready)
                .unwrap_or(Poll::Pending)
        });
        let Ok((socket, _)) = accepting.await else {
            sleep(Duration::from_millis(ACCEPT_PAUSE_MS)).await;
            continue;
        };
        let (survey, proof, own) = (survey.cloned(), proof.clone(), own.clone());
        tokio::spawn(async move {
            if peek_first_byte(&socket).await.is_some()
                && let Ok(Err(error)) =
                    timeout(Duration::from_millis(CONNECT_MS_MAX), respond(socket, survey, proof, own)).await
            {
                tracing::debug!("A connection to the Raft port ended: {error}");
            }
            drop(permit);
        });
    }
    // The semaphore is never closed.
    std::future::pending().await
}

/// Records the node that dialled this one, and refuses it with "retry later".
async fn respond(
    socket: TcpStream,
    survey: Option<Arc<Mutex<Survey>>>,
    proof: NodeAuthentication,
    own: Introduction,
) -> Result<(), HandshakeError> {
    let (mut stream, hello, is_authenticated) = read_hello(&proof, socket).await?;
    let is_trusted = is_authenticated || !proof.is_required();
    if let Some(survey) = survey.filter(|_| is_trusted && hello.stream == Stream::Messages) {
        survey.lock().record_call(hello.to, hello.cluster_id.as_deref());
    }
    if hello.info.is_none() {
        // Version 1 has no rejection that means "retry".
        return Ok(());
    }
    let verdict = if is_trusted && hello.stream == Stream::Probe && [own.id, ANY_NODE].contains(&hello.to) {
        Ok(Greeting::default())
    } else {
        Err(Rejection::new(
            RejectionKind::NotYet,
            format!("node {} is looking for an existing cluster", own.id),
        ))
    };
    handshake::send_verdict(&mut stream, &hello, &verdict).await?;
    if verdict.is_ok() && hello.to == ANY_NODE {
        write_frame(&mut stream, own.encode().as_bytes()).await?;
        stream.flush().await?;
    }
    Ok(())
}

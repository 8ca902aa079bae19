//! Looks for an existing cluster before a node with an empty directory may bootstrap one. [`Survey`] decides.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use chronik_broker::node::METADATA_DIR;
use chronik_disk::{Disk as _, RealDisk};
use chronik_identity::{Bootstrap, Probe, Survey};
use chronik_net::tls::NodeAuthentication;
use chronik_types::DiskId;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::addresses::Addresses;
use super::handshake::{self, CallerInfo, Greeting, HandshakeError, Hello, Rejection, RejectionKind, Stream};
use super::incoming::{ACCEPT_PAUSE_MS, HELLO_MS_MAX, read_hello};
use super::outgoing::NotConnected;
use super::probe::{PROBE_MS_MAX, classify, request};
use crate::config::{Config, Peer};
use crate::os::open_files::HANDSHAKES_MAX;

/// How often the survey is evaluated, in milliseconds.
const DECIDE_MS: u64 = 5;
/// The pause between two probes of one node, in milliseconds.
const PROBE_PAUSE_MS: u64 = 200;
/// The prefix of the metadata log's files.
const WAL_PREFIX: &str = "wal-";
/// An `ApiVersions` v0 request with correlation id 1, which a broker serves before authentication.
const API_VERSIONS_REQUEST: [u8; 14] = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0xff, 0xff];
/// How a TLS listener's alert begins.
const TLS_ALERT: [u8; 2] = [0x15, 0x03];

/// Returns the id of the cluster that this node must join instead of bootstrapping one. Returns at once unless the
/// directory is empty and the settings allow a bootstrap.
pub(crate) async fn find_cluster(
    config: &Config,
    sockets: &[TcpListener],
    proof: &NodeAuthentication,
) -> Option<String> {
    let (own, list) = config.own_address.as_ref().zip(config.cluster_peers.as_ref())?;
    let files = RealDisk.read_dir(&config.data_dir.join(METADATA_DIR)).unwrap_or_default();
    let has_log = files.iter().any(|file| file.name.starts_with(WAL_PREFIX));
    if has_log || config.cluster_join.is_some() || Addresses::has_found_cluster(&config.data_dir) {
        return None;
    }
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
        found = decide(&survey) => found,
        () = listen(sockets, &survey, proof, own) => None,
    }
}

async fn decide(survey: &Mutex<Survey>) -> Option<String> {
    let started = Instant::now();
    let mut has_logged = false;
    loop {
        let decision = survey.lock().decide(u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX));
        match decision {
            Bootstrap::Proceed => return None,
            Bootstrap::Join(cluster_id) => {
                tracing::info!(
                    "The data directory is empty and cluster {cluster_id} exists: this node joins it"
                );
                return Some(cluster_id);
            }
            Bootstrap::WaitForStandalone(Peer { id, host, kafka_port, .. }) if !has_logged => {
                has_logged = true;
                tracing::warn!(
                    "Not bootstrapping a cluster: node {id} runs as a single node at {host}:{kafka_port}. Restart it with \
                     CHRONIK_CLUSTER_ENABLED, this peer list and its CHRONIK_DATA_DIR, and this node joins it. To start without \
                     it, stop it and restart this node"
                );
            }
            Bootstrap::Wait | Bootstrap::WaitForStandalone(_) => {}
        }
        sleep(Duration::from_millis(DECIDE_MS)).await;
    }
}

async fn keep_probing(survey: Arc<Mutex<Survey>>, proof: NodeAuthentication, hello: Hello, peer: Peer) {
    loop {
        let probe = match request(&proof, &hello, &peer).await {
            Err(NotConnected::PortClosed) if is_broker(&peer).await => Probe::Standalone,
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
        let mut socket = TcpStream::connect((peer.host.as_str(), peer.kafka_port)).await?;
        socket.write_all(&API_VERSIONS_REQUEST).await?;
        // A broker sends a length, then the correlation id.
        let length = socket.read_u32().await?;
        Ok::<_, std::io::Error>(length.to_be_bytes().starts_with(&TLS_ALERT) || socket.read_u32().await? == 1)
    };
    matches!(timeout(Duration::from_millis(PROBE_MS_MAX), requesting).await, Ok(Ok(true)))
}

/// Accepts connections on the Raft port until it is dropped.
async fn listen(
    sockets: &[TcpListener],
    survey: &Arc<Mutex<Survey>>,
    proof: &NodeAuthentication,
    own: &Peer,
) {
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
        let responding = respond(socket, Arc::clone(survey), proof.clone(), own.clone());
        tokio::spawn(async move {
            if let Ok(Err(error)) = timeout(Duration::from_millis(HELLO_MS_MAX), responding).await {
                tracing::debug!("A connection to the Raft port ended: {error}");
            }
            drop(permit);
        });
    }
}

/// Records the node that dialled this one, and refuses it with "retry later".
async fn respond(
    socket: TcpStream,
    survey: Arc<Mutex<Survey>>,
    proof: NodeAuthentication,
    own: Peer,
) -> Result<(), HandshakeError> {
    let (mut stream, hello, is_authenticated) = read_hello(&proof, socket).await?;
    let is_trusted = is_authenticated || !proof.is_required();
    if is_trusted && hello.stream == Stream::Messages {
        survey.lock().record_call(hello.to, hello.cluster_id.as_deref());
    }
    if hello.info.is_none() {
        // Version 1 has no rejection that means "retry".
        return Ok(());
    }
    let verdict = if is_trusted && hello.stream == Stream::Probe && hello.to == own.id {
        Ok(Greeting::default())
    } else {
        Err(Rejection::new(
            RejectionKind::NotYet,
            format!("node {} is looking for an existing cluster", own.id),
        ))
    };
    handshake::send_verdict(&mut stream, &hello, &verdict).await
}

//! Admits a node to a running cluster.
//!
//! 1. The node sends a join request to any member, at an address from `cluster.join` or its peer list. A member that is
//!    not the leader redirects it to the leader.
//! 2. The leader probes the node's advertised address, because an unreachable member could never receive anything.
//! 3. The leader adds the node to the metadata and responds with all members. The node soon becomes a learner, receives
//!    a snapshot, registers and serves.
//!
//! Every step is idempotent: a node that restarts in between repeats its request and is accepted as an existing member.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chronik_identity::{JoinPlan, abbreviated_identity, check_admission, plan_join};
use chronik_metadata::{
    AdmitNode, CommandBatch, CommandError, MEMBERS_FORMAT, MemberImage, MetadataLog as _, ProposeError,
};
use chronik_net::tls::Stream;
use chronik_types::DiskId;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::Shared;
use super::frame::{read_frame, write_frame};
use super::handshake::{self, CallerInfo, HandshakeError, Hello, Rejection, RejectionKind};
use super::outgoing::{ADMISSION_MS_MAX, NotConnected, request_join};
use super::probe::{gets_more_time, probe, try_probe};
use super::validation::compare_cluster_ids;
use crate::config::{Contact, Peer, Peers};

/// How long the leader tries to reach a joining node, in milliseconds. The node's DNS name may be brand new, and a
/// wrong address should be refused within 5 s. One that accepts connections, but stays silent, gets longer probes first.
const REACH_MS_MAX: u64 = 4_000;
/// The pause between two attempts, in milliseconds.
const REACH_PAUSE_MS: u64 = 250;
/// The pause before all contacts are tried again, in milliseconds.
const RETRY_PAUSE_MS: u64 = 500;
/// The maximum number of consecutive redirects.
const REDIRECTS_MAX: usize = 4;
/// The maximum size of a join response. A list of a thousand nodes fits.
const JOIN_RESPONSE_BYTES_MAX: usize = 256 << 10;

/// The response to a successful join request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct JoinResponse {
    pub(super) cluster_id: String,
    pub(super) members: Peers,
}

impl JoinResponse {
    fn encode(&self) -> String {
        format!("{}\n{}", self.cluster_id, self.members)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (cluster_id, members) = std::str::from_utf8(bytes).ok()?.split_once('\n')?;
        Some(Self { cluster_id: cluster_id.to_owned(), members: Peers::parse_members(members)? })
    }
}

/// Requests admission whenever `join_wanted` is notified, for as long as the runtime runs.
pub(super) async fn run(shared: Arc<Shared>) {
    loop {
        shared.join_wanted.notified().await;
        let mut logged = None;
        loop {
            match join_any(&shared).await {
                Ok(response) => {
                    let cluster_id = abbreviated_identity(&response.cluster_id);
                    tracing::info!("This node was admitted to cluster {cluster_id}");
                    shared.obstacles.lock().remove(&shared.own_id);
                    shared.on_admitted(response);
                    break;
                }
                Err(reason) if reason.is_final => {
                    shared.give_up(reason.rejection);
                    return;
                }
                Err(reason) => {
                    let text = reason.rejection.text;
                    if logged.as_ref() != Some(&text) {
                        let line = format!("This node is waiting to be admitted to a cluster: {text}");
                        tracing::info!("{line}");
                        shared.obstacles.lock().insert(shared.own_id, line);
                        logged = Some(text);
                    }
                }
            }
            sleep(Duration::from_millis(RETRY_PAUSE_MS)).await;
        }
    }
}

/// The reason this node was not admitted.
struct JoinFailure {
    rejection: Rejection,
    /// Whether retrying is pointless.
    is_final: bool,
}

/// Tries each contact in turn, until one admits this node or refuses it permanently.
async fn join_any(shared: &Shared) -> Result<JoinResponse, JoinFailure> {
    let text = "no node of a cluster is known".to_owned();
    let mut last =
        JoinFailure { rejection: Rejection { kind: RejectionKind::NotYet, text }, is_final: false };
    for contact in shared.contacts() {
        match join_via(shared, contact).await {
            Ok(response) => return Ok(response),
            Err(reason) if reason.is_final => return Err(reason),
            Err(reason) => last = reason,
        }
    }
    Err(last)
}

async fn join_via(shared: &Shared, first: Contact) -> Result<JoinResponse, JoinFailure> {
    let mut contact = first;
    let retry_later = |contact: &Contact, why: &dyn std::fmt::Display| {
        let text = format!("{contact}: {why}");
        Err(JoinFailure { rejection: Rejection { kind: RejectionKind::NotYet, text }, is_final: false })
    };
    for _ in 0..REDIRECTS_MAX {
        let rejection = match request_join(shared, &contact).await {
            Ok(mut stream) => {
                let response = read_frame(&mut stream, JOIN_RESPONSE_BYTES_MAX).await;
                return match response.map(|bytes| JoinResponse::decode(&bytes)) {
                    Ok(Some(response)) => Ok(response),
                    Ok(None) => retry_later(&contact, &"its response is malformed"),
                    Err(error) => retry_later(&contact, &error),
                };
            }
            Err(NotConnected::Refused(rejection)) => rejection,
            Err(NotConnected::PortClosed) => return retry_later(&contact, &"connection refused"),
            Err(NotConnected::Other(error)) => return retry_later(&contact, &error),
        };
        match rejection.kind {
            RejectionKind::Redirect => match rejection.text.parse() {
                Ok(leader) => contact = leader,
                Err(error) => return retry_later(&contact, &error),
            },
            RejectionKind::NotYet
            | RejectionKind::NotMember
            | RejectionKind::Peers
            | RejectionKind::Secret => {
                return retry_later(&contact, &rejection.text);
            }
            RejectionKind::Cluster
            | RejectionKind::Node
            | RejectionKind::Removed
            | RejectionKind::Misconfigured => {
                return Err(JoinFailure { rejection, is_final: true });
            }
        }
    }
    retry_later(&contact, &"its cluster has no leader at the moment")
}

/// Handles a join request.
pub(super) async fn handle_request(shared: &Arc<Shared>, hello: &Hello, mut stream: Stream) {
    let admitting = admit(shared, hello);
    let admitted = timeout(Duration::from_millis(ADMISSION_MS_MAX), admitting).await;
    let admitted = admitted.unwrap_or_else(|_| not_yet("the admission timed out"));
    let responding = async {
        let verdict = admitted.as_ref().map(|_| shared.greeting()).map_err(Rejection::clone);
        handshake::send_verdict(&mut stream, hello, &verdict).await?;
        if let Ok(response) = &admitted {
            write_frame(&mut stream, response.encode().as_bytes()).await?;
            stream.flush().await?;
        }
        Ok::<_, HandshakeError>(())
    };
    if let Err(error) = responding.await {
        tracing::debug!("Cannot send the join response to node {}: {error}", hello.from);
    }
}

fn not_yet<T>(text: &str) -> Result<T, Rejection> {
    Err(Rejection { kind: RejectionKind::NotYet, text: text.to_owned() })
}

fn reject<T>(kind: RejectionKind, text: String) -> Result<T, Rejection> {
    Err(Rejection { kind, text })
}

/// Admits a node to this node's cluster, if this node is the leader.
async fn admit(shared: &Arc<Shared>, hello: &Hello) -> Result<JoinResponse, Rejection> {
    let Some(info) = &hello.info else { return not_yet("it uses an older protocol version") };
    if shared.cluster_id().is_some() {
        compare_cluster_ids(shared, hello)?;
    }
    if shared.settings.starts_alone && !shared.has_members() && hello.cluster_id.is_none() {
        become_cluster(shared, info).await?;
    }
    let (image, quorum) = (shared.raft.image(), shared.raft.quorum());
    let JoinPlan { cluster_id, member, existing } =
        plan_join(&image, &quorum, info, hello.cluster_id.as_deref())?;
    if existing != Some(&member) {
        // The channels follow the metadata a moment later: a member that has just been admitted has none yet.
        let address = |known: &MemberImage| {
            shared
                .channels
                .get(known.id)
                .map_or_else(|| Peer::of(known), |channel| channel.connection_address())
        };
        let probed = match existing.filter(|known| known.disk_id != member.disk_id).map(address) {
            Some(address) => Some((probe(shared, &address).await, address)),
            None => None,
        };
        check_admission(&image, info, probed.as_ref().map(|(probe, address)| (address, probe)))?;
        reach(shared, info).await?;
        let replaced = existing.map_or(DiskId::UNKNOWN, |known| known.disk_id);
        propose_member(shared, quorum.term, &member, replaced).await?;
        tracing::info!("Node {} at {}:{} joins the cluster", member.id, member.host, member.raft_port);
    }
    let members = Peers::from(shared.members());
    Ok(JoinResponse { cluster_id: cluster_id.to_owned(), members })
}

/// Makes a node that has run alone the first member of its cluster, for the first node that can join it.
async fn become_cluster(shared: &Shared, joining: &CallerInfo) -> Result<(), Rejection> {
    let (image, quorum) = (shared.raft.image(), shared.raft.quorum());
    if !quorum.is_leader || image.broker(shared.own_id).is_none() {
        return not_yet("it is still starting");
    }
    if image.format_version() < MEMBERS_FORMAT {
        return not_yet("its data format cannot admit nodes: run 'chronik upgrade finalize' there");
    }
    if joining.node_address.id == shared.own_id {
        return Err(Rejection::id_in_use(&image, &shared.own_address));
    }
    reach(shared, joining).await?;
    let Peer { id, host, kafka_port, raft_port } = shared.own_address.clone();
    let own = MemberImage { id, disk_id: shared.disk_id, host, kafka_port, raft_port };
    propose_member(shared, quorum.term, &own, DiskId::UNKNOWN).await
}

/// Checks that the joining node is reachable at its advertised address.
async fn reach(shared: &Shared, info: &CallerInfo) -> Result<(), Rejection> {
    let Peer { id, host, raft_port, .. } = &info.node_address;
    let deadline = Instant::now() + Duration::from_millis(REACH_MS_MAX);
    loop {
        let began = Instant::now();
        let why = match try_probe(shared, &info.node_address).await {
            Ok((greeting, _)) if greeting.disk_id == info.disk_id => return Ok(()),
            Ok(_) => "another node is there".to_owned(),
            Err(_) if gets_more_time(&info.node_address) => {
                return not_yet("this node has not responded to the controller's probe in time");
            }
            Err(error) => error.to_string(),
        };
        // Skip an attempt that would end after the deadline if it took as long as the last one.
        if deadline <= Instant::now() + Duration::from_millis(REACH_PAUSE_MS) + began.elapsed() {
            let text = format!(
                "cannot join: the controller, node {}, does not reach node {id} at {host}:{raft_port} ({why}); open that port \
                 (CHRONIK_RAFT_PORT selects it), or set a reachable host in CHRONIK_ADVERTISE, CHRONIK_CLUSTER_PEERS or \
                 advertised.listeners",
                shared.own_id
            );
            return reject(RejectionKind::Misconfigured, text);
        }
        sleep(Duration::from_millis(REACH_PAUSE_MS)).await;
    }
}

/// Proposes the member record and waits for it to commit.
async fn propose_member(
    shared: &Shared,
    term: chronik_types::Term,
    member: &MemberImage,
    replaced: DiskId,
) -> Result<(), Rejection> {
    let (sender, decided) = oneshot::channel();
    let command = AdmitNode::new(member).replacing(replaced);
    let on_commit = Box::new(move |outcome| {
        // The receiver is gone only after a timeout.
        drop(sender.send(outcome));
    });
    shared.raft.propose_as_leader(term, CommandBatch::new(vec![command.into()]), on_commit);
    match decided.await {
        Ok(Ok(_)) => Ok(()),
        // Another node with the same id was admitted first.
        Ok(Err(ProposeError::Refused { error: CommandError::OtherDisk { node, .. }, .. })) => {
            let node_address = shared.members().into_iter().find(|peer| peer.id == node);
            match node_address {
                Some(node_address) => Err(Rejection::id_in_use(&shared.raft.image(), &node_address)),
                None => not_yet("another node has joined under its id"),
            }
        }
        Ok(Err(error @ ProposeError::Refused { .. })) => {
            let cause =
                std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string);
            reject(RejectionKind::Misconfigured, cause)
        }
        Ok(Err(error)) => not_yet(&error.to_string()),
        Err(_) => not_yet("its leader is shutting down"),
    }
}

/// Removes duplicate contacts, keeping their order.
pub(super) fn distinct(contacts: impl Iterator<Item = Contact>) -> Vec<Contact> {
    let mut seen = BTreeSet::new();
    contacts.filter(|contact| seen.insert(contact.clone())).collect()
}

//! One machine: its settings, data directory and process, assembled as in `chronik-server`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use chronik_controller::{MemberStatus, NodeHealth, QuorumView, next_change};
use chronik_disk::SimDisk;
use chronik_identity::{
    AddressChange, Bootstrap, IdentityFile, LocalNode, Peer, Process, Survey, check_duplicate,
};
use chronik_metadata::{
    AdmitNode, Command, CommandBatch, Endpoint, FORMAT_VERSION_MAX, MemberImage, MetadataLog as _,
    RegisterBroker, SetClusterId, SetFormatVersion,
};
use chronik_raft::{Dropped, PeerMessage, RaftConfig, RaftDriver, RaftHandle, Transport};
use chronik_types::{BrokerEpoch, DiskId, MonotonicMs, NodeId};
use parking_lot::Mutex;

use super::network::Link;
use super::world::{Checked, PlantedBug, World};

/// How often a broker repeats its proposals, in milliseconds.
const PROPOSE_MS: u64 = 200;
/// The first metadata format that has members.
const MEMBERS_FORMAT: u32 = 3;

/// The purpose that the operator intends for a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// A member of the first cluster.
    Member,
    /// A node of a cluster that was restored from copies.
    Restored,
    /// A node that must be refused.
    Intruder,
}

/// A data directory.
pub(super) struct Directory {
    disk: SimDisk,
    has_log: bool,
    pub(super) identity: IdentityFile,
    members: Vec<Peer>,
    registration: Option<BrokerEpoch>,
    incarnations: Vec<u128>,
    pub(super) has_conflict: bool,
}

impl Directory {
    pub(super) fn empty() -> Self {
        Self {
            disk: SimDisk::new(),
            has_log: false,
            identity: IdentityFile::default(),
            members: Vec::new(),
            registration: None,
            incarnations: Vec::new(),
            has_conflict: false,
        }
    }

    pub(super) fn copy(&self) -> Self {
        Self {
            disk: self.disk.durable_copy(),
            identity: IdentityFile::decode(&self.identity.encode()),
            members: self.members.clone(),
            incarnations: self.incarnations.clone(),
            ..*self
        }
    }
}

pub(super) struct Machine {
    pub(super) role: Role,
    pub(super) node_address: Peer,
    /// Its peer list. A machine without one joins through the members.
    pub(super) list: Vec<Peer>,
    pub(super) votes_after_loss: bool,
    pub(super) directory: Directory,
    pub(super) state: State,
    pub(super) is_paused: bool,
}

pub(super) enum State {
    Stopped,
    /// The process exited by itself, for this reason.
    Refused(String),
    /// The process has been looking for a cluster since this time.
    Surveying(Survey, u64),
    Running(Box<Running>),
}

pub(super) struct Running {
    driver: RaftDriver,
    pub(super) raft: RaftHandle,
    pub(super) outbox: Outbox,
    pub(super) process: Process,
    /// The peer list that it was started with.
    pub(super) list: Vec<Peer>,
    persisted_members: Vec<Peer>,
    pub(super) admitted_to: Option<String>,
    pub(super) links: BTreeMap<NodeId, Link>,
}

#[derive(Clone, Default)]
pub(super) struct Outbox(pub(super) Arc<Mutex<Vec<(NodeId, PeerMessage)>>>);

impl Transport for Outbox {
    fn send(&mut self, to: NodeId, message: PeerMessage) -> Result<(), Dropped> {
        self.0.lock().push((to, message));
        Ok(())
    }
}

impl Machine {
    pub(super) fn new(role: Role, node_address: Peer, list: Vec<Peer>) -> Self {
        let directory = Directory::empty();
        Self {
            role,
            node_address,
            list,
            votes_after_loss: false,
            directory,
            state: State::Stopped,
            is_paused: false,
        }
    }

    pub(super) fn running(&self) -> Option<&Running> {
        if let State::Running(running) = &self.state { Some(running) } else { None }
    }

    pub(super) fn running_mut(&mut self) -> Option<&mut Running> {
        if let State::Running(running) = &mut self.state { Some(running) } else { None }
    }

    /// Calls a decision function with the process's state, if the process is running.
    pub(super) fn decide<T>(&self, decision: impl FnOnce(&LocalNode<'_>) -> T) -> Option<T> {
        let running = self.running()?;
        Some(decision(&LocalNode {
            node_address: &self.node_address,
            process: &running.process,
            list: &running.list,
            persisted_members: &running.persisted_members,
            stored_cluster_id: running.raft.cluster_id().as_deref(),
            admitted_to: running.admitted_to.as_deref(),
            image: &running.raft.image(),
            quorum: &running.raft.quorum(),
        }))
    }

    /// The id of the cluster in which this machine would acknowledge records now.
    pub(super) fn serves(&self, now_ms: u64) -> Option<String> {
        let running = self.running().filter(|running| now_ms < running.raft.contact_until().0)?;
        let image = running.raft.image();
        image.broker(self.node_address.id).filter(|broker| broker.incarnation == running.process.id)?;
        image.cluster_id().map(str::to_owned)
    }
}

pub(super) fn member(node_address: &Peer, disk_id: DiskId) -> MemberImage {
    let Peer { id, host, kafka_port, raft_port } = node_address.clone();
    MemberImage { id, disk_id, host, kafka_port, raft_port }
}

impl World {
    pub(super) fn start(&mut self, index: usize) -> Checked {
        self.record(index, "starts");
        let (now_ms, skips_survey) = (self.now_ms, self.has_bug(PlantedBug::SkipSurvey));
        let machine = &mut self.machines[index];
        let Directory { has_log, identity, has_conflict, .. } = &machine.directory;
        if *has_conflict {
            self.refuse(index, "its directory belongs to a second cluster");
        } else if *has_log || identity.found_cluster_id.is_some() || machine.list.is_empty() || skips_survey {
            self.open(index)?;
        } else {
            machine.state = State::Surveying(Survey::new(machine.node_address.id, &machine.list), now_ms);
        }
        Ok(())
    }

    pub(super) fn stop(&mut self, index: usize) {
        self.record(index, "stops");
        self.machines[index].state = State::Stopped;
    }

    pub(super) fn refuse(&mut self, index: usize, reason: &str) {
        self.record(index, &format!("exits: {reason}"));
        self.machines[index].state = State::Refused(reason.to_owned());
    }

    pub(super) fn survey(&mut self, index: usize) -> Checked {
        if !matches!(self.machines[index].state, State::Surveying(..)) {
            return Ok(());
        }
        let probes: Vec<_> =
            self.machines[index].list.iter().map(|peer| (peer.id, self.probe(index, peer))).collect();
        let machine = &mut self.machines[index];
        let State::Surveying(survey, since_ms) = &mut machine.state else { return Ok(()) };
        for (node, probe) in probes {
            survey.record_probe(node, probe);
        }
        match survey.decide(self.now_ms - *since_ms) {
            Bootstrap::Wait | Bootstrap::WaitForStandalone(_) => return Ok(()),
            Bootstrap::Join(cluster_id) => machine.directory.identity.found_cluster_id = Some(cluster_id),
            Bootstrap::Proceed => {}
        }
        self.open(index)
    }

    fn open(&mut self, index: usize) -> Checked {
        let (random, dials_former) = (self.rng.next_u64(), self.has_bug(PlantedBug::DialFormerAddresses));
        let Machine { node_address, list, directory, votes_after_loss, .. } = &mut self.machines[index];
        let voters = directory.identity.first_voters(list);
        let config = RaftConfig {
            votes_after_loss: *votes_after_loss,
            ..RaftConfig::new(node_address.id, voters, random)
        };
        let outbox = Outbox::default();
        let disk = Arc::new(directory.disk.clone());
        let mut driver = RaftDriver::open(config, disk, Path::new("/raft"), Box::new(outbox.clone()))
            .map_err(|error| format!("LIVENESS: {node_address} cannot open its metadata log: {error}"))?;
        driver
            .poll(MonotonicMs(self.now_ms))
            .map_err(|error| format!("LIVENESS: {node_address}: {error}"))?;
        let raft = driver.handle();
        let process = Process {
            id: random.into(),
            registration: directory.registration,
            incarnations: directory.incarnations.clone(),
        };
        directory.incarnations.push(process.id);
        raft.set_broker_incarnation(process.id);
        let change = if dials_former {
            AddressChange::None
        } else {
            directory.identity.start(node_address, list, &directory.members)
        };
        let known = if directory.members.is_empty() { &*list } else { &directory.members };
        let routed = known
            .iter()
            .filter(|peer| peer.id != node_address.id)
            .filter_map(|peer| directory.identity.route(peer));
        let listed = |id| list.iter().find(|peer| peer.id == id).cloned();
        let links = routed.map(|peer| (peer.id, Link::new(peer.clone(), listed(peer.id)))).collect();
        let admitted_to = directory.identity.admitted_to(list).filter(|_| raft.cluster_id().is_none());
        let running = Running {
            driver,
            raft,
            outbox,
            process,
            list: list.clone(),
            persisted_members: directory.members.clone(),
            admitted_to,
            links,
        };
        self.machines[index].state = State::Running(Box::new(running));
        self.record(index, &format!("has opened its metadata log: {change:?}"));
        if let AddressChange::Node(former) = change
            && !self.has_bug(PlantedBug::TrustNewAddress)
        {
            let probe = self.probe(index, &former);
            if let Some(Err(rejection)) =
                self.machines[index].decide(|local| check_duplicate(local, &former, &probe))
            {
                self.refuse(index, &rejection.text);
            }
        }
        Ok(())
    }

    /// Runs the metadata log and the broker of a machine for one tick.
    pub(super) fn poll(&mut self, index: usize) -> Checked {
        let Machine { node_address, directory, state: State::Running(running), .. } =
            &mut self.machines[index]
        else {
            return Ok(());
        };
        if self.now_ms.is_multiple_of(PROPOSE_MS) {
            running.propose(node_address, self.now_ms);
        }
        running
            .driver
            .poll(MonotonicMs(self.now_ms))
            .map_err(|error| format!("LIVENESS: {node_address}: {error}"))?;
        let image = running.raft.image();
        directory.has_log |= running.raft.cluster_id().is_some();
        if let Some(broker) =
            image.broker(node_address.id).filter(|broker| broker.incarnation == running.process.id)
        {
            directory.registration = Some(broker.epoch);
        }
        if image.members().len() != 0 {
            directory.members = image.members().map(|member| Peer::of(member)).collect();
            let others = directory.members.iter().filter(|peer| peer.id != node_address.id);
            running.follow(others.filter_map(|peer| directory.identity.route(peer)));
        }
        self.deliver(index);
        Ok(())
    }
}

impl Running {
    /// Keeps a link to each of these members.
    pub(super) fn follow(&mut self, members: impl Iterator<Item = Peer>) {
        for peer in members {
            self.links.entry(peer.id).or_insert_with(|| Link::new(peer.clone(), None)).is_listed_at(peer);
        }
    }

    /// Makes the proposals of a broker and its controller: registration, members and quorum changes.
    fn propose(&self, node_address: &Peer, now_ms: u64) {
        let (image, quorum) = (self.raft.image(), self.raft.quorum());
        let propose = |commands: Vec<Command>| self.raft.propose(CommandBatch::new(commands), Box::new(drop));
        if quorum.leader.is_none() {
            return;
        }
        if image.cluster_id().is_none() {
            if quorum.is_leader {
                let id = SetClusterId::new(format!("cluster-{:x}", self.process.id));
                propose(vec![id.into(), SetFormatVersion::new(FORMAT_VERSION_MAX).into()]);
            }
            return;
        }
        if image.broker(node_address.id).is_none_or(|broker| broker.incarnation != self.process.id) {
            let (host, port) = (node_address.host.clone(), node_address.kafka_port.into());
            let endpoint = Endpoint { listener: "PLAINTEXT".to_owned(), host, port, security_protocol: 0 };
            propose(vec![RegisterBroker::new(node_address.id, self.process.id, vec![endpoint]).into()]);
        }
        if let Some(known) = image.member(node_address.id) {
            let disk_id =
                Some(self.raft.disk_id()).filter(|id| *id != DiskId::UNKNOWN).unwrap_or(known.disk_id);
            if member(node_address, disk_id) != **known {
                propose(vec![AdmitNode::new(&member(node_address, disk_id)).replacing(known.disk_id).into()]);
            }
        }
        if !quorum.is_leader || image.format_version() < MEMBERS_FORMAT {
            return;
        }
        if image.members().len() == 0 {
            propose(
                self.list.iter().map(|peer| AdmitNode::new(&member(peer, DiskId::UNKNOWN)).into()).collect(),
            );
            return;
        }
        let members = image.members().map(|member| (member.id, MemberStatus::Active)).collect();
        let health = quorum.replicas.iter().map(|replica| {
            let has_all =
                replica.last_caught_up.is_some_and(|at| MonotonicMs(now_ms).since_ms(at) < PROPOSE_MS * 2);
            (replica.node, NodeHealth { silent_ms: 0, is_caught_up: has_all, active_ms: u64::MAX })
        });
        let view = QuorumView {
            leader: node_address.id,
            voters: &quorum.voters,
            learners: &quorum.learners,
            racks: &BTreeMap::new(),
        };
        if let Some(change) = next_change(&members, 3, view, &health.collect()) {
            self.raft.change_quorum(quorum.term, change, Box::new(drop));
        }
    }
}

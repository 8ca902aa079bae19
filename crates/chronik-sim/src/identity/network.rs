//! Connections by address: probes, handshakes, requests for admission, and the messages of the metadata log.

use chronik_identity::{
    Caller, CallerInfo, Peer, Probe, Rejection, RejectionKind, Resolution, Route, Verdict, check_admission,
    format_peers, resolve_conflict, validate, verify,
};
use chronik_metadata::{AdmitNode, CommandBatch, MetadataLog as _};
use chronik_types::{DiskId, NodeId};

use super::node::{Machine, Role, State, member};
use super::world::{PlantedBug, World};

/// The longest pause between two attempts to connect, in milliseconds, as in the server.
const REDIAL_MS_MAX: u64 = 500;

/// A process's connection state for one member.
pub(super) struct Link {
    /// The address that the member has reported.
    reported: Option<Peer>,
    /// Its address in the metadata.
    listed: Peer,
    /// Its address in the peer list, or an earlier one.
    earlier: Option<Peer>,
    attempt_count: usize,
    redial_at_ms: u64,
    /// The address that was dialled last.
    pub(super) dialled: Option<Peer>,
    /// The process that has accepted the connection.
    accepted_by: Option<u128>,
}

impl Link {
    pub(super) fn new(listed: Peer, earlier: Option<Peer>) -> Self {
        Self {
            reported: None,
            listed,
            earlier,
            attempt_count: 0,
            redial_at_ms: 0,
            dialled: None,
            accepted_by: None,
        }
    }

    pub(super) fn is_listed_at(&mut self, peer: Peer) {
        if self.listed != peer {
            self.earlier.get_or_insert(std::mem::replace(&mut self.listed, peer));
        }
    }

    fn next_address(&mut self) -> Peer {
        let addresses: Vec<&Peer> = self.reported.iter().chain([&self.listed]).chain(&self.earlier).collect();
        let address = addresses[self.attempt_count % addresses.len()].clone();
        self.attempt_count += 1;
        address
    }
}

impl World {
    /// The machine whose process listens at an address.
    fn listening_at(&self, address: &Peer) -> Option<usize> {
        self.machines.iter().position(|machine| {
            machine.node_address.has_address_of(address)
                && matches!(machine.state, State::Surveying(..) | State::Running(_))
        })
    }

    /// The machine at the other end of an open connection.
    fn connected(&self, link: &Link) -> Option<&Machine> {
        let machine = &self.machines[self.listening_at(link.dialled.as_ref()?)?];
        (link.accepted_by == Some(machine.running()?.process.id)).then_some(machine)
    }

    pub(super) fn probe(&self, from: usize, address: &Peer) -> Probe {
        let Some(machine) = self.listening_at(address).map(|index| &self.machines[index]) else {
            return Probe::Absent;
        };
        if machine.is_paused {
            return Probe::Unresponsive;
        }
        if machine.node_address.id != address.id {
            return Probe::Absent;
        }
        Probe::Found {
            disk_id: machine.running().map_or(DiskId::UNKNOWN, |running| running.raft.disk_id()),
            cluster_id: machine.decide(|local| local.cluster_id().map(str::to_owned)).flatten(),
            status: machine.decide(|local| local.status_for(&self.machines[from].node_address)),
        }
    }

    /// Dials each member to which a machine has no connection.
    pub(super) fn dial_links(&mut self, index: usize) {
        let Some(running) = self.machines[index].running() else { return };
        let is_due = |link: &Link| link.redial_at_ms <= self.now_ms && self.connected(link).is_none();
        let due: Vec<NodeId> =
            running.links.iter().filter(|(_, link)| is_due(link)).map(|(id, _)| *id).collect();
        for id in due {
            let redial_at_ms = self.now_ms + self.rng.below(REDIAL_MS_MAX);
            let Some(link) = self.link(index, id) else { return };
            let address = link.next_address();
            (link.redial_at_ms, link.dialled) = (redial_at_ms, Some(address.clone()));
            let accepted_by = self.handshake(index, &address);
            if let Some(link) = self.link(index, id) {
                link.accepted_by = accepted_by;
            }
        }
    }

    fn link(&mut self, index: usize, to: NodeId) -> Option<&mut Link> {
        self.machines[index].running_mut()?.links.get_mut(&to)
    }

    /// Returns the process that accepts the connection.
    fn handshake(&mut self, from: usize, address: &Peer) -> Option<u128> {
        let to = self.listening_at(address).filter(|to| !self.machines[*to].is_paused)?;
        let cluster_id = self.machines[from].decide(|local| local.cluster_id().map(str::to_owned))?;
        if let State::Surveying(survey, _) = &mut self.machines[to].state {
            survey.record_call(address.id, cluster_id.as_deref());
            return None;
        }
        let node_address = self.machines[from].node_address.clone();
        if let Err(rejection) = self.validate(from, to, address.id, cluster_id.as_deref())? {
            self.record(from, &format!("is refused by {address}: {:?}", rejection.kind));
            if rejection.kind == RejectionKind::Cluster {
                self.resolve(to, &node_address, address.id == self.machines[to].node_address.id);
                self.resolve(from, address, false);
            } else if rejection.kind == RejectionKind::Misconfigured
                && self.machines[from].serves(self.now_ms).is_none()
            {
                self.refuse(from, &rejection.text);
            }
            return None;
        }
        let acceptor = &mut self.machines[to];
        acceptor.directory.identity.confirm(&node_address);
        let their_cluster = acceptor.decide(|local| local.cluster_id().map(str::to_owned))?;
        let accepting = acceptor.running_mut()?;
        let link =
            accepting.links.entry(node_address.id).or_insert_with(|| Link::new(node_address.clone(), None));
        link.reported = Some(node_address).filter(|node_address| *node_address != link.listed);
        link.attempt_count = 0;
        let accepted_by = accepting.process.id;
        let dialling = self.machines[from].running_mut()?;
        if their_cluster.is_some() && dialling.raft.cluster_id().is_none() {
            dialling.admitted_to = their_cluster;
        }
        Some(accepted_by)
    }

    fn validate(
        &self,
        from: usize,
        to: usize,
        dialled: NodeId,
        cluster_id: Option<&str>,
    ) -> Option<Result<(), Rejection>> {
        let (dialling, acceptor) = (&self.machines[from], &self.machines[to]);
        let info = CallerInfo {
            disk_id: dialling.running()?.raft.disk_id(),
            node_address: dialling.node_address.clone(),
        };
        let route = acceptor.running()?.links.get(&info.node_address.id).map(|link| Route {
            expected: link.reported.as_ref().unwrap_or(&link.listed).clone(),
            connected: self.connected(link).and(link.dialled.clone()),
        });
        let list = format_peers(&dialling.running()?.list);
        let (id, info) = (info.node_address.id, Some(&info));
        let caller =
            Caller { id, to: dialled, cluster_id, list: &list, info, is_address_usable: true, route };
        acceptor.decide(|local| match validate(local, &caller)? {
            Verdict::Verify { member, caller: node_address }
                if !self.has_bug(PlantedBug::TrustNewAddress) =>
            {
                verify(local, &caller, &self.probe(to, &member), &self.probe(to, &node_address))
            }
            Verdict::Verify { .. } | Verdict::Accept => Ok(()),
        })
    }

    /// Makes a machine resolve its conflict with a node of another cluster.
    fn resolve(&mut self, index: usize, other: &Peer, has_dialled: bool) {
        if self.has_bug(PlantedBug::IgnoreConflict) {
            return;
        }
        let probe = self.probe(index, other);
        match self.machines[index].decide(|local| resolve_conflict(local, other, &probe, has_dialled)) {
            Some(Resolution::StopPermanently(reason)) => {
                self.machines[index].directory.has_conflict = true;
                self.refuse(index, &reason);
            }
            Some(Resolution::Stop(reason)) => self.refuse(index, &reason),
            Some(Resolution::Continue | Resolution::Undecided | Resolution::NoConflict) | None => {}
        }
    }

    /// Requests admission from the members' controller, for an empty machine without a peer list.
    pub(super) fn request_admission(&mut self, index: usize) -> Option<()> {
        let joining = self.machines[index].running().filter(|running| running.list.is_empty())?;
        if joining.admitted_to.is_some() || joining.raft.cluster_id().is_some() {
            return None;
        }
        let info = CallerInfo {
            disk_id: joining.raft.disk_id(),
            node_address: self.machines[index].node_address.clone(),
        };
        let leads = |machine: &Machine| {
            machine.role == Role::Member
                && !machine.is_paused
                && machine.running().is_some_and(|it| it.raft.is_leader())
        };
        let leader = self.machines.iter().position(leads)?;
        let raft = self.machines[leader].running()?.raft.clone();
        let image = Some(raft.image()).filter(|image| image.members().len() != 0)?;
        let (known, wanted) = (image.member(info.node_address.id), member(&info.node_address, info.disk_id));
        if known.is_some_and(|known| **known == wanted) {
            let joining = self.machines[index].running_mut()?;
            joining.admitted_to = image.cluster_id().map(str::to_owned);
            joining.follow(
                image.members().filter(|member| member.id != wanted.id).map(|member| Peer::of(member)),
            );
            return Some(());
        }
        let probed =
            known.map(|known| Peer::of(known)).map(|address| (self.probe(leader, &address), address));
        let checked =
            check_admission(&image, &info, probed.as_ref().map(|(probe, address)| (address, probe)));
        if let Err(rejection) = checked
            && !self.has_bug(PlantedBug::SkipAdmissionCheck)
        {
            self.refuse(index, &rejection.text);
            return None;
        }
        let command = AdmitNode::new(&wanted).replacing(known.map_or(DiskId::UNKNOWN, |known| known.disk_id));
        raft.propose_as_leader(raft.quorum().term, CommandBatch::new(vec![command.into()]), Box::new(drop));
        None
    }

    /// Delivers a machine's outgoing Raft messages to the processes that it is connected to.
    pub(super) fn deliver(&self, index: usize) {
        let machine = &self.machines[index];
        let Some(running) = machine.running() else { return };
        for (to, message) in std::mem::take(&mut *running.outbox.0.lock()) {
            let receiver = running.links.get(&to).and_then(|link| self.connected(link));
            let receiver = receiver.filter(|receiver| !receiver.is_paused).and_then(Machine::running);
            if message.is_snapshot {
                running.raft.snapshot_finished(to, receiver.is_some());
            }
            match receiver {
                Some(receiver) => receiver.raft.receive(machine.node_address.id, message.bytes),
                None => running.raft.peer_unreachable(to),
            }
        }
    }
}

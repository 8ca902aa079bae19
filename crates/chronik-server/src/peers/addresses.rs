//! Keeps a node's [`IdentityFile`] and conflict file in its data directory.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use chronik_disk::{Disk, RealDisk};
use chronik_identity::{AddressChange, CONFLICT_FILE, IdentityFile};
use chronik_metadata::{BrokerImage, MetadataImage};
use chronik_types::{BrokerEpoch, NodeId};
use parking_lot::Mutex;

use crate::config::{Peer, Peers};

/// The file below the data directory. Older builds ignore it.
const IDENTITY_FILE: &str = "raft/identity";

/// This node's address, and the addresses at which it dials the members.
#[derive(Debug)]
pub(super) struct Addresses {
    data_dir: PathBuf,
    own: Peer,
    list: Vec<Peer>,
    file: Mutex<IdentityFile>,
    /// The file's content on disk. Locked during a write.
    written: Mutex<String>,
    change: OnceLock<AddressChange>,
    /// The members as they were stored at the start.
    persisted_members: OnceLock<Vec<Peer>>,
    /// The registrations from before the whole cluster moved, if the peer list has no Kafka ports to recognize them by.
    former_epochs: OnceLock<Vec<(NodeId, BrokerEpoch)>>,
}

fn read_text(path: &Path) -> String {
    RealDisk.read_file(path).ok().and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or_default()
}

impl Addresses {
    /// Fails with the recorded reason if a conflict has stopped this directory at this address.
    pub(super) fn read(
        data_dir: &Path,
        own: &Peer,
        list: Option<&Peers>,
        found_cluster_id: Option<String>,
    ) -> Result<Self, String> {
        // A directory that was mounted on the wrong node still starts on its own.
        if let Some((node_address, reason)) = read_text(&data_dir.join(CONFLICT_FILE)).split_once('\n')
            && Peer::parse(node_address).is_some_and(|node_address| node_address.has_address_of(own))
        {
            return Err(reason.trim().to_owned());
        }
        let written = read_text(&data_dir.join(IDENTITY_FILE));
        let mut file = IdentityFile::decode(&written);
        file.found_cluster_id = found_cluster_id.or(file.found_cluster_id);
        Ok(Self {
            data_dir: data_dir.to_owned(),
            own: own.clone(),
            list: list.map_or_else(Vec::new, |list| list.as_slice().to_vec()),
            file: Mutex::new(file),
            written: Mutex::new(written),
            change: OnceLock::new(),
            persisted_members: OnceLock::new(),
            former_epochs: OnceLock::new(),
        })
    }

    /// Whether an earlier start has found a cluster for this directory.
    pub(super) fn has_found_cluster(data_dir: &Path) -> bool {
        IdentityFile::decode(&read_text(&data_dir.join(IDENTITY_FILE))).found_cluster_id.is_some()
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.data_dir.join(name)
    }

    pub(super) fn first_voters(&self) -> Vec<NodeId> {
        self.file.lock().first_voters(&self.list)
    }

    pub(super) fn admitted_to(&self) -> Option<String> {
        self.file.lock().admitted_to(&self.list)
    }

    /// Records this start. Returns the other nodes to dial, each with its address in the peer list.
    pub(super) fn start(&self, members: &[Peer], image: &MetadataImage) -> Vec<(Peer, Option<Peer>)> {
        self.persisted_members.get_or_init(|| members.to_vec());
        let change = self.change.get_or_init(|| self.file.lock().start(&self.own, &self.list, members));
        if let AddressChange::Cluster(former) = change {
            tracing::warn!(
                "This node has moved from {}, and its peer list has new addresses for all members. It will not contact the \
                 former addresses. If nodes still run there, this is a copy of their cluster with the same cluster id: do not \
                 advertise their addresses",
                former.raft_address()
            );
            if !self.list.iter().all(Peer::has_kafka_port) {
                self.former_epochs
                    .get_or_init(|| image.brokers().map(|broker| (broker.id, broker.epoch)).collect());
            }
        }
        self.write();
        let known = if members.is_empty() { &self.list } else { members };
        let others = known.iter().filter(|peer| peer.id != self.own.id).filter_map(|peer| self.route(peer));
        others
            .map(|peer| (peer.clone(), self.list.iter().find(|listed| listed.id == peer.id).cloned()))
            .collect()
    }

    pub(super) fn persisted_members(&self) -> &[Peer] {
        self.persisted_members.get().map_or(&[], Vec::as_slice)
    }

    pub(super) fn change(&self) -> AddressChange {
        self.change.get().cloned().unwrap_or(AddressChange::None)
    }

    /// See [`IdentityFile::route`].
    pub(super) fn route(&self, member: &Peer) -> Option<Peer> {
        self.file.lock().route(member)
    }

    /// See [`IdentityFile::is_former_endpoint`].
    pub(super) fn is_former_endpoint(&self, node: NodeId, host: &str, kafka_port: u16) -> bool {
        self.file.lock().is_former_endpoint(node, host, kafka_port)
    }

    /// See [`IdentityFile::is_former_registration`].
    pub(super) fn is_former_registration(&self, broker: &BrokerImage) -> bool {
        self.has_former_epoch(broker) || self.file.lock().is_former_registration(broker)
    }

    /// Whether a broker has not registered since a cluster with Kafka's quorum settings moved. Its inter-broker host may
    /// differ from the host that the members know it by.
    pub(super) fn has_former_epoch(&self, broker: &BrokerImage) -> bool {
        self.former_epochs.get().is_some_and(|epochs| epochs.contains(&(broker.id, broker.epoch)))
            && self.file.lock().has_moved(broker.id)
    }

    /// See [`IdentityFile::confirm`].
    pub(super) fn confirm(self: &Arc<Self>, node_address: &Peer) {
        if self.file.lock().confirm(node_address) {
            let addresses = Arc::clone(self);
            tokio::task::spawn_blocking(move || addresses.write());
        }
    }

    /// A node starts on a full disk too, so a failure is only logged.
    fn write(&self) {
        let mut written = self.written.lock();
        let text = self.file.lock().encode();
        if *written == text {
            return;
        }
        let path = self.path(IDENTITY_FILE);
        match RealDisk.replace_file(&path, text.as_bytes()) {
            Ok(()) => *written = text,
            Err(error) => {
                tracing::warn!("Cannot write {}: {error}; the next start tries again", path.display());
            }
        }
    }

    /// Keeps this directory from starting at this address again.
    pub(super) async fn record_conflict(&self, reason: &str) {
        let (path, text) = (self.path(CONFLICT_FILE), format!("{}\n{reason}\n", self.own));
        let writing = tokio::task::spawn_blocking(move || RealDisk.replace_file(&path, text.as_bytes()));
        if let Ok(Err(error)) = writing.await {
            tracing::error!(
                "Cannot write {CONFLICT_FILE}: {error}; do not restart this node on its data directory"
            );
        }
    }
}

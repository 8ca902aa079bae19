//! A node's local state, and the status that it reports to a probe.

use chronik_metadata::{MetadataImage, QuorumState};
use chronik_types::{BrokerEpoch, DiskId};

use crate::peer::{Peer, field, find};

/// The values that are fixed for the lifetime of a node's process.
#[derive(Clone, Debug, Default)]
pub struct Process {
    /// Drawn at random when the process starts.
    pub id: u128,
    /// The last broker registration that the data directory had recorded at the start.
    pub registration: Option<BrokerEpoch>,
    /// The incarnations that have started on this directory since then. One of them may have registered without
    /// recording it.
    pub incarnations: Vec<u128>,
}

/// The state of the local node, which is the input of its decisions.
#[derive(Clone, Copy, Debug)]
pub struct LocalNode<'a> {
    /// Its id and addresses.
    pub node_address: &'a Peer,
    /// Its process.
    pub process: &'a Process,
    /// Its configured peer list; empty if it has none.
    pub list: &'a [Peer],
    /// The members' addresses as stored before this start. After a crash they can be newer than the replayed metadata.
    pub persisted_members: &'a [Peer],
    /// The cluster that its metadata log belongs to.
    pub stored_cluster_id: Option<&'a str>,
    /// The cluster that accepted it while its metadata log was empty.
    pub admitted_to: Option<&'a str>,
    /// Its metadata.
    pub image: &'a MetadataImage,
    /// Its view of the metadata quorum.
    pub quorum: &'a QuorumState,
}

impl<'a> LocalNode<'a> {
    /// The cluster that the node belongs to.
    pub fn cluster_id(&self) -> Option<&'a str> {
        self.stored_cluster_id.or(self.admitted_to)
    }

    /// The number of nodes in its cluster.
    pub fn member_count(&self) -> usize {
        self.image.members().len().max(self.quorum.voters.len())
    }

    /// The response to a probe from `requester`.
    pub fn status_for(&self, requester: &Peer) -> NodeStatus {
        let is_persisted_address =
            find(self.persisted_members, requester.id).is_some_and(|peer| peer.has_address_of(requester));
        let member = self.image.member(requester.id);
        let member =
            member.filter(|member| is_persisted_address || Peer::of(member).has_address_of(requester));
        let membership = match (member, self.image.registration(requester.id)) {
            (None, _) => Membership::None,
            (Some(_), None) => Membership::NeverRegistered,
            (Some(_), Some(_)) => Membership::Registered,
        };
        let applied = self.image.registration(self.node_address.id).map(|broker| broker.epoch);
        NodeStatus {
            node_address: self.node_address.clone(),
            process_id: self.process.id,
            registration: self.process.registration.max(applied),
            incarnations: self.process.incarnations.clone(),
            member_count: self.member_count(),
            has_leader: self.quorum.leader.is_some(),
            is_requester_only_voter: self.quorum.voters == [requester.id],
            membership,
            lists_requester: find(self.list, requester.id).is_some_and(|peer| peer.has_address_of(requester)),
        }
    }
}

/// The membership, in a cluster's metadata, of a node at the address where it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Membership {
    /// The cluster has no such member.
    None,
    /// The node is a member whose broker has never registered.
    NeverRegistered,
    /// The node is a member whose broker has registered.
    Registered,
}

impl Membership {
    const ALL: [Self; 3] = [Self::None, Self::NeverRegistered, Self::Registered];

    fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::NeverRegistered => "never-registered",
            Self::Registered => "registered",
        }
    }
}

/// A node's response to a probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// The addresses that it is configured with.
    pub node_address: Peer,
    /// See [`Process::id`].
    pub process_id: u128,
    /// The newest registration of its broker that it knows of.
    pub registration: Option<BrokerEpoch>,
    /// See [`Process::incarnations`].
    pub incarnations: Vec<u128>,
    /// The number of nodes in its cluster.
    pub member_count: usize,
    /// Whether its cluster has a controller.
    pub has_leader: bool,
    /// Whether the requester is the only voter of its cluster.
    pub is_requester_only_voter: bool,
    /// The requester's membership in its metadata.
    pub membership: Membership,
    /// Whether its peer list has the requester.
    pub lists_requester: bool,
}

impl NodeStatus {
    /// Writes `key=value` lines, so that a later version can add keys.
    pub fn encode(&self) -> String {
        let incarnations: Vec<String> = self.incarnations.iter().map(ToString::to_string).collect();
        format!(
            "place={}\nprocess={}\nregistration={}\nincarnations={}\nmembers={}\nleader={}\nonly-voter={}\nmembership={}\nlisted={}\n",
            self.node_address,
            self.process_id,
            self.registration.map_or_default(|epoch| epoch.get().to_string()),
            incarnations.join(","),
            self.member_count,
            self.has_leader,
            self.is_requester_only_voter,
            self.membership.name(),
            self.lists_requester,
        )
    }

    /// Reads what [`NodeStatus::encode`] writes.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(bytes).ok()?;
        let membership = field(text, "membership")?;
        Some(Self {
            node_address: Peer::parse(field(text, "place")?)?,
            process_id: field(text, "process")?.parse().ok()?,
            registration: field(text, "registration")?.parse().ok().map(BrokerEpoch),
            incarnations: field(text, "incarnations")?
                .split(',')
                .filter_map(|one| one.parse().ok())
                .collect(),
            member_count: field(text, "members")?.parse().ok()?,
            has_leader: field(text, "leader")?.parse().ok()?,
            is_requester_only_voter: field(text, "only-voter")?.parse().ok()?,
            membership: Membership::ALL.into_iter().find(|known| known.name() == membership)?,
            lists_requester: field(text, "listed")?.parse().ok()?,
        })
    }
}

/// The result of a probe for one node id at one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Probe {
    /// The address is unreachable, or something else is there.
    Absent,
    /// The port accepts connections and does not respond: the process is paused, or recovers its logs.
    Unresponsive,
    /// The Raft port is closed, and a broker responds on the Kafka port.
    Standalone,
    /// The node responds.
    Found {
        /// The disk of its metadata log.
        disk_id: DiskId,
        /// Its cluster, if it belongs to one.
        cluster_id: Option<String>,
        /// Missing if it runs an older version, or has not opened its metadata log yet.
        status: Option<NodeStatus>,
    },
}

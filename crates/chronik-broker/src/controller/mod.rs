//! What this broker does as the controller of its cluster, and for its own place in it: it proposes what `chronik-controller`
//! decides, again where the metadata has changed meanwhile.

mod append_pause;
mod balance;
mod change_lines;
mod controlled_shutdown;
mod coordinator_return;
mod disk_failover;
mod fencing;
mod initialization;
mod leader_election;
mod log_lines;
mod membership;
mod new_partitions;
mod quorum;
mod reassignments;
mod registration;
mod secured;
mod topic_creation;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use chronik_metadata::{Delta, MetadataImage};
use chronik_types::{BrokerEpoch, LogIndex, NodeId, Term};

use crate::cluster::Cluster;
use crate::groups::Groups;
use crate::partitions::Partitions;
use crate::registration_file::PreviousLife;
use crate::replication::Followers;

use balance::Balance;
pub use balance::BalanceStatus;
use change_lines::ChangeLines;
pub use controlled_shutdown::HandoverCallback;
use disk_failover::DiskFailover;
use initialization::Initialization;
use leader_election::LeaderElection;
use log_lines::AssignmentLines;
use membership::Membership;
use quorum::QuorumMaintenance;
use reassignments::Reassignments;
pub(crate) use topic_creation::CreationTrigger;

/// What is known of the processes of this node before this one.
pub(crate) struct RestartState {
    /// Under what the logs were last written, if nothing of them can have been lost since.
    pub(crate) previous_registration: Option<PreviousLife>,
    /// Whether no process of this node has ever been registered with these log directories.
    pub(crate) is_first_incarnation: bool,
    /// The last registration that these log directories know of, whatever they have lost since.
    pub(crate) disk_epoch: Option<BrokerEpoch>,
}

/// The controller's part of this broker.
pub struct Controller {
    cluster: Arc<Cluster>,
    partitions: Arc<Partitions>,
    groups: Arc<Groups>,
    fetchers: Arc<Followers>,
    restart_state: RestartState,
    disk_failover: DiskFailover,
    initialization: Initialization,
    leader_election: LeaderElection,
    reassignments: Reassignments,
    balance: Balance,
    membership: Membership,
    quorum_maintenance: QuorumMaintenance,
    assignment_lines: AssignmentLines,
    change_lines: ChangeLines,
    /// This broker was registered, and may find that an earlier life of it is all the same.
    has_registered: AtomicBool,
    is_registering: AtomicBool,
}

impl Controller {
    pub(crate) fn new(
        groups: Arc<Groups>,
        fetchers: Arc<Followers>,
        restart_state: RestartState,
        partitions: &Arc<Partitions>,
    ) -> Self {
        Self {
            cluster: Arc::clone(&partitions.cluster),
            partitions: Arc::clone(partitions),
            groups,
            fetchers,
            restart_state,
            disk_failover: DiskFailover::default(),
            initialization: Initialization::default(),
            leader_election: LeaderElection::default(),
            reassignments: Reassignments::default(),
            balance: Balance::new(&partitions.cluster.metadata.image()),
            membership: Membership::default(),
            quorum_maintenance: QuorumMaintenance::default(),
            assignment_lines: AssignmentLines::default(),
            change_lines: ChangeLines::default(),
            has_registered: AtomicBool::new(false),
            is_registering: AtomicBool::new(false),
        }
    }

    /// The metadata log of this node ended at this entry of this term when the process started: what follows is new.
    pub(crate) fn set_replayed_to(&self, index: LogIndex, term: Term) {
        self.assignment_lines.set_replayed_to(index, term);
    }

    /// Whether the last entry of this image was in this node's log when the process started.
    pub(crate) fn is_replayed(&self, image: &MetadataImage) -> bool {
        self.assignment_lines.is_replayed(image)
    }

    /// Tells in the log what a change of the image assigns and elects.
    pub(crate) fn log_changes(&self, image: &MetadataImage, delta: &Delta, is_replayed: bool) {
        self.assignment_lines.log(&self.cluster, image, delta);
        self.change_lines.log(&self.cluster, image, delta, is_replayed);
        if !is_replayed && self.cluster.metadata.is_leader() {
            membership::log_removed_members(image, delta);
        }
    }

    /// Looks at elections again where a change of the image may have left something to do.
    pub(crate) fn follow_image(&self, image: &MetadataImage, delta: &Delta) {
        self.balance.follow_image(delta);
        if !delta.configs_changed.is_empty() || may_need_election(image, delta) {
            self.leader_election.invalidate();
        }
    }
}

/// Whether a partition is new, or has no leader in service now. What was planned before a broker was fenced may count on it,
/// and nobody would come back to that.
fn may_need_election(image: &MetadataImage, delta: &Delta) -> bool {
    let is_active = |leader: NodeId| image.broker(leader).is_some_and(|broker| broker.is_active());
    let mut changed = delta.partitions_changed.iter();
    changed.any(|change| change.old.is_none() || !change.new.leader.is_some_and(is_active))
}

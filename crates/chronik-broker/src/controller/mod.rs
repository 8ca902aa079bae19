//! The broker's controller work, both as the cluster's controller and for its own registration and partitions.
//!
//! `chronik-controller` makes the decisions. This module proposes them to the metadata log, and replans after
//! concurrent changes.

mod append_pause;
mod balance;
mod change_lines;
mod change_summary;
mod configured_topics;
mod controlled_shutdown;
mod coordinator_return;
mod copies;
mod directories;
mod disk_failover;
mod fencing;
mod finalization;
mod initialization;
mod leader_election;
mod log_lines;
mod log_reports;
mod membership;
mod new_partitions;
mod preferred_leaders;
mod quorum;
mod reassignments;
mod registration;
mod secured;
mod standings;
mod synced_topics;
mod topic_creation;

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use chronik_metadata::{ConfigResource, Delta, MetadataImage};
use chronik_types::{BrokerEpoch, LogIndex, MonotonicMs, NodeId, Now, Term, TopicId};
use parking_lot::Mutex;

use crate::cluster::Cluster;
use crate::groups::Groups;
use crate::partitions::Partitions;
use crate::peer::PeerChannel;
use crate::peer::requests::{Peers, SerialChannel};
use crate::registration_file::{PreviousRegistration, RegistrationFile};
use crate::replication::ReplicaFetchers;

use balance::Balance;
pub use balance::BalanceStatus;
use change_lines::ChangeLines;
pub use controlled_shutdown::HandoverCallback;
use copies::Copies;
pub(crate) use copies::copy_position;
use directories::DirectoryReports;
use disk_failover::DiskFailover;
use initialization::Initialization;
use leader_election::LeaderElection;
use log_lines::AssignmentLines;
use log_reports::LogReports;
use membership::Membership;
use quorum::QuorumMaintenance;
use reassignments::Reassignments;
use standings::Standings;
use synced_topics::SyncedTopics;
pub(crate) use topic_creation::{CreationTrigger, MANAGED_SCHEMA_TOPIC_CONFIGS};

/// The polling interval, in milliseconds.
const CHECK_MS: u64 = 50;

/// The state left by this node's earlier incarnations.
pub(crate) struct RestartState {
    /// The registration under which the logs were last written, unless they may have lost records since.
    pub(crate) previous_registration: Option<PreviousRegistration>,
    /// Whether the previous process shut down gracefully, and its checkpoints show that too.
    pub(crate) was_graceful: bool,
    /// Whether this node has never been registered with these log directories.
    pub(crate) is_first_incarnation: bool,
    /// The last broker epoch recorded in these log directories, even if records were lost since.
    pub(crate) disk_epoch: Option<BrokerEpoch>,
    /// The topics of which the previous process has acknowledged only synced records.
    pub(crate) synced_topics: BTreeSet<TopicId>,
    pub(crate) registration_file: RegistrationFile,
    /// The incarnations that have used these log directories since that epoch.
    pub(crate) disk_incarnations: Vec<u128>,
    /// Called if the broker cannot continue after a disk failure.
    pub(crate) on_failure: Arc<dyn Fn() + Send + Sync>,
}

/// The broker's controller component.
pub struct Controller {
    cluster: Arc<Cluster>,
    partitions: Arc<Partitions>,
    groups: Arc<Groups>,
    fetchers: Arc<ReplicaFetchers>,
    restart_state: RestartState,
    copies: Copies,
    disk_failover: DiskFailover,
    directory_reports: DirectoryReports,
    initialization: Initialization,
    leader_election: LeaderElection,
    standings: Standings,
    log_reports: LogReports,
    synced_topics: SyncedTopics,
    election_channel: Arc<SerialChannel>,
    reassignments: Reassignments,
    balance: Balance,
    membership: Membership,
    quorum_maintenance: QuorumMaintenance,
    assignment_lines: AssignmentLines,
    change_lines: ChangeLines,
    /// The epoch of this incarnation's last registration. A delayed proposal of an earlier one can still replace it.
    own_epoch: Mutex<Option<BrokerEpoch>>,
    is_registering: AtomicBool,
    waker: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Controller {
    pub(crate) fn new(
        groups: Arc<Groups>,
        fetchers: Arc<ReplicaFetchers>,
        restart_state: RestartState,
        partitions: &Arc<Partitions>,
        peers: &Arc<Peers>,
    ) -> Self {
        Self {
            cluster: Arc::clone(&partitions.cluster),
            partitions: Arc::clone(partitions),
            groups,
            fetchers,
            copies: Copies::new(&partitions.cluster, restart_state.is_first_incarnation),
            restart_state,
            disk_failover: DiskFailover::default(),
            directory_reports: DirectoryReports::default(),
            initialization: Initialization::default(),
            leader_election: LeaderElection::default(),
            standings: Standings::default(),
            log_reports: LogReports::default(),
            synced_topics: SyncedTopics::default(),
            election_channel: SerialChannel::new(peers, PeerChannel::Elections),
            reassignments: Reassignments::default(),
            balance: Balance::new(&partitions.cluster.metadata.image()),
            membership: Membership::default(),
            quorum_maintenance: QuorumMaintenance::default(),
            assignment_lines: AssignmentLines::default(),
            change_lines: ChangeLines::default(),
            own_epoch: Mutex::default(),
            is_registering: AtomicBool::new(false),
            waker: OnceLock::new(),
        }
    }

    /// Sets the function that schedules [`Self::run`]. Only the first call has an effect.
    pub(crate) fn set_waker(&self, wake: Box<dyn Fn() + Send + Sync>) {
        self.waker.get_or_init(|| wake);
    }

    /// Runs all controller work that is due. Returns when to run again unless the metadata changes first.
    pub fn run(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        let security = self.persist_secured_flag(now);
        let directories = self.report_directories(now);
        let fingerprint = self.record_fingerprint(now);
        let gaps = self.check_gaps(now);
        if !self.cluster.is_in_cluster() {
            return [security, directories, fingerprint, gaps].into_iter().flatten().min();
        }
        let registration = self.check_registration(now, &self.cluster.metadata.image());
        let standings = self.follow_standings(now);
        let stepped_down = self.step_down(now);
        let withdrawn = self.withdraw(now);
        let synced = self.record_synced_topics(now);
        let reported = self.report_logs(now);
        let initialized = self.initialize(now);
        // After a full outage, only a broker that has not returned still looks active. Elections wait until it sends a
        // heartbeat or is fenced; otherwise it would be left as the only member of every ISR.
        let elections = if self.cluster.metadata.unheard_brokers().is_empty() {
            self.run_elections(now)
        } else {
            Some(now.monotonic.plus_ms(CHECK_MS))
        };
        let returned = self.return_coordinators(now);
        let moved = self.complete_reassignments(now);
        let balanced = self.balance(now);
        let members = self.maintain_membership(now);
        let quorum = self.maintain_quorum(now);
        let finalized = self.finalize_automatically(now);
        [
            security,
            directories,
            fingerprint,
            registration,
            gaps,
            standings,
            stepped_down,
            withdrawn,
            initialized,
            synced,
            reported,
            elections,
            self.leader_election.report_deadline(now),
            returned,
            moved,
            balanced,
            members,
            quorum,
            finalized,
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Sets the index and term of the metadata log's last entry at startup. Later entries are new, not replayed.
    pub(crate) fn set_replayed_to(&self, index: LogIndex, term: Term) {
        self.assignment_lines.set_replayed_to(index, term);
    }

    /// Returns whether the image's last entry was already in this node's log at startup.
    pub(crate) fn is_replayed(&self, image: &MetadataImage) -> bool {
        self.assignment_lines.is_replayed(image)
    }

    /// Logs the assignments, elections and removed members of a metadata change.
    pub(crate) fn log_changes(&self, image: &MetadataImage, delta: &Delta, is_replayed: bool) {
        self.assignment_lines.log(&self.cluster, image, delta);
        self.change_lines.log(&self.cluster, image, delta, is_replayed);
        if !is_replayed && self.cluster.metadata.is_leader() {
            membership::log_removed_members(image, delta);
        }
    }

    /// Schedules balancing and elections if a metadata change may require them.
    pub(crate) fn follow_image(&self, image: &MetadataImage, delta: &Delta) {
        self.balance.follow_image(delta);
        self.disk_failover.invalidate();
        if may_need_election(image, delta) {
            self.leader_election.invalidate();
        }
    }
}

/// Returns whether a changed partition has no leader or an inactive ISR member, or whether configs of existing
/// partitions have changed, which may allow an unclean election. A proposal planned before a broker was fenced may still
/// make it leader, and nothing else would correct that.
fn may_need_election(image: &MetadataImage, delta: &Delta) -> bool {
    let active: BTreeSet<NodeId> = image.active_brokers().map(|broker| broker.id).collect();
    let created: BTreeSet<ConfigResource> =
        delta.topics_created.iter().map(|topic| ConfigResource::Topic(Arc::clone(&topic.name))).collect();
    let mut changed = delta.partitions_changed.iter().map(|change| &change.new);
    delta.configs_changed.iter().any(|resource| !created.contains(resource))
        || changed.any(|state| state.leader.is_none() || state.isr.iter().any(|node| !active.contains(node)))
}

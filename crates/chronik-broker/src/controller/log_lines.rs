//! Logs partition assignments. Do not reword these lines: external checks match them exactly.
//!
//! Every node logs each new partition's leader when it applies the assignment, and the controller logs more detail.
//! Replayed entries are not logged again.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use chronik_metadata::{Delta, MetadataImage, PartitionChange};
use chronik_types::log_event::PROGRESS;
use chronik_types::{LogIndex, NodeId, Term};

use crate::cluster::Cluster;

/// The maximum number of new partitions logged individually per change. The rest are only counted, because writing tens
/// of thousands of lines would block the thread.
const PARTITIONS_LOGGED_MAX: usize = 256;

/// Logs assignments as they are applied.
#[derive(Debug, Default)]
pub(crate) struct AssignmentLines {
    /// Set after the first change, which contains the whole state at startup.
    has_started: AtomicBool,
    /// The end of the metadata log at startup. Entries up to there count as logged by an earlier process, even if it
    /// crashed just before applying them.
    replayed_to: OnceLock<(LogIndex, Term)>,
}

impl AssignmentLines {
    /// Sets the end of the metadata log at startup. Later calls are ignored.
    pub(crate) fn set_replayed_to(&self, index: LogIndex, term: Term) {
        if self.replayed_to.set((index, term)).is_err() {
            tracing::debug!("the end of the replayed metadata log is already set");
        }
    }

    /// Returns whether the image's last entry was already in this node's log at startup.
    pub(crate) fn is_replayed(&self, image: &MetadataImage) -> bool {
        let is_earlier = |(index, term): &(LogIndex, Term)| {
            image.applied_index() <= *index && image.applied_term() <= *term
        };
        self.replayed_to.get().is_some_and(is_earlier)
    }

    /// Logs the partitions that a metadata change assigns.
    pub(crate) fn log(&self, cluster: &Cluster, image: &MetadataImage, delta: &Delta) {
        if !self.has_started.swap(true, Ordering::Relaxed) || !cluster.is_in_cluster() {
            return;
        }
        if self.is_replayed(image) {
            return;
        }
        let is_new = |change: &&PartitionChange| change.old.is_none();
        let new: Vec<&PartitionChange> = delta.partitions_changed.iter().filter(is_new).collect();
        if new.is_empty() {
            return;
        }
        let is_controller = cluster.metadata.is_leader();
        let mut logged_count = 0;
        for partitions in new.chunk_by(|one, other| one.topic_id == other.topic_id) {
            let logged_max = PARTITIONS_LOGGED_MAX.saturating_sub(logged_count).min(partitions.len());
            logged_count += logged_max;
            log_topic(partitions, logged_max, is_controller);
        }
    }
}

fn log_topic(partitions: &[&PartitionChange], logged_max: usize, is_controller: bool) {
    let Some(first) = partitions.first() else { return };
    let (topic, count) = (&*first.topic, partitions.len());
    let (logged, others) = partitions.split_at(logged_max);
    if is_controller {
        let factor = first.new.replicas.len();
        tracing::info!(name: PROGRESS, "Assigning topic '{topic}': {count} partitions, RF={factor}");
    }
    for change in logged {
        if let Some(leader) = change.new.leader {
            tracing::info!(
                name: PROGRESS,
                "Assigned partition {topic}/{} to node {leader} (leader)", change.partition
            );
        }
    }
    if !others.is_empty() {
        tracing::info!(name: PROGRESS, "Assigned {} more partitions of topic '{topic}'", others.len());
    }
    if !is_controller {
        return;
    }
    tracing::info!(name: PROGRESS, "Successfully assigned {count} partitions for topic '{topic}'");
    for change in logged {
        let state = &change.new;
        tracing::info!(
            name: PROGRESS,
            "✓ Initialized Raft partition metadata for {topic}-{}: replicas={}, leader={}, ISR={}",
            change.partition,
            list(&state.replicas),
            state.leader.map_or(-1, NodeId::get),
            list(&state.isr),
        );
    }
    tracing::info!(
        name: PROGRESS,
        "✓ Completed Raft partition metadata initialization for topic '{topic}' (leader node)"
    );
}

/// Formats node ids as `[1, 2, 3]`.
pub(super) fn list(nodes: &[NodeId]) -> String {
    let ids: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    format!("[{}]", ids.join(", "))
}

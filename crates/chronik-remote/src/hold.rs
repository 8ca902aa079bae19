//! The decision whether a node may evict records and delete objects (TIER-5).

use chronik_metadata::MetadataImage;
use chronik_types::{MonotonicMs, NodeId};
use thiserror::Error;

use crate::evidence::Doubt;

/// Evidence is fresh for two intervals between examinations, and for this long in addition.
const GRACE_MS: u64 = 5_000;

/// The outcome of a node's latest examination of its bucket.
#[derive(Clone, Debug, Default)]
pub struct Evidence {
    /// The generation for which it holds, or 0.
    pub generation: u64,
    /// When it began.
    pub at: MonotonicMs,
    /// What it has found.
    pub doubt: Option<Doubt>,
}

/// Why a node neither evicts records nor deletes objects. The texts give the remedy.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Hold {
    /// The cluster has no claim, is restored or recovered, or has no checkpoint in this generation yet.
    #[error("the cluster has not begun to write checkpoints; read the controller's log if this lasts")]
    Starting,
    /// The evidence is not fresh.
    #[error("the bucket has not been examined recently; check its availability")]
    Unverified,
    /// The bucket cannot be trusted.
    #[error(transparent)]
    Doubt(Doubt),
    /// A running node has no URL, or another one.
    #[error("node {0} does not have the cluster's remote.storage.url; set the same one on all nodes")]
    OtherUrl(NodeId),
    /// A running node reaches another bucket under the same URL.
    #[error(
        "node {0} reaches another bucket; check its endpoint, or that a file:// directory is mounted and shared"
    )]
    OtherBucket(NodeId),
}

impl Hold {
    /// Decides for a node that examines its bucket every `interval_ms`. `None` is the proof that eviction and deletion need.
    pub fn find(
        image: &MetadataImage,
        evidence: &Evidence,
        now: MonotonicMs,
        interval_ms: u64,
    ) -> Option<Self> {
        let Some(state) = image.remote_state().filter(|state| state.restore.is_none()) else {
            return Some(Self::Starting);
        };
        let is_current = evidence.generation == state.generation;
        // An offline node reads and writes nothing, and reports again when it starts.
        let running = || image.registrations().filter(|node| !node.fenced).map(|node| node.id);
        if let Some(node) = running().find(|node| image.remote_location_of(*node) != Some(&state.location)) {
            Some(Self::OtherUrl(node))
        } else if state.is_contested {
            Some(Self::Doubt(Doubt::Forked))
        } else if let Some(doubt) = evidence.doubt.as_ref().filter(|_| is_current) {
            Some(Self::Doubt(doubt.clone()))
        } else if let Some(node) = running().find(|node| image.bucket_report(*node).is_other_bucket) {
            Some(Self::OtherBucket(node))
        } else if state.is_rolled_back || state.checkpointed_index == 0 {
            Some(Self::Starting)
        } else {
            let is_fresh =
                now.since_ms(evidence.at) <= interval_ms.saturating_mul(2).saturating_add(GRACE_MS);
            (!is_current || !is_fresh).then_some(Self::Unverified)
        }
    }

    /// The cause's name in metrics and JSON.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Starting | Self::Doubt(Doubt::Ahead) => "starting",
            Self::Unverified => "unverified",
            Self::Doubt(Doubt::Unrecognized) => "unrecognized_bucket",
            Self::Doubt(Doubt::Outdated) => "outdated_bucket",
            Self::Doubt(Doubt::TakenOver(_)) => "taken_over",
            Self::Doubt(Doubt::Forked) => "copied_cluster",
            Self::OtherUrl(_) => "other_url",
            Self::OtherBucket(_) => "other_bucket",
        }
    }

    /// Whether it lasts until an operator acts. The others end once the bucket responds.
    pub fn needs_operator(&self) -> bool {
        !matches!(self, Self::Starting | Self::Unverified | Self::Doubt(Doubt::Ahead))
    }
}

//! This node's evidence about its bucket. Every eviction and every deletion of objects is checked against it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use chronik_metadata::MetadataImage;
use chronik_remote::evidence::Doubt;
use chronik_remote::hold::{Evidence, Hold};
use chronik_remote::owner::{self, Owner};
use parking_lot::Mutex;

use super::{Failure, Remote};
use crate::cluster::Cluster;

/// The latest evidence, which `remote_control` renews.
pub(crate) struct Proof {
    cluster: Arc<Cluster>,
    evidence: Mutex<Evidence>,
    /// Whether a request has contradicted the evidence.
    is_contradicted: AtomicBool,
    /// The generation that this node has left to a copy of the cluster, or 0. Before format 9, no metadata records it.
    conceded_generation: AtomicU64,
}

impl Proof {
    pub(super) fn new(cluster: &Arc<Cluster>) -> Arc<Self> {
        Arc::new(Self {
            cluster: Arc::clone(cluster),
            evidence: Mutex::default(),
            is_contradicted: false.into(),
            conceded_generation: AtomicU64::new(0),
        })
    }

    /// Why this node must keep all records and objects now, if it must.
    pub(crate) fn hold(&self) -> Option<Hold> {
        let (image, now) = (self.cluster.metadata.image(), self.cluster.clock.now().monotonic);
        let conceded = self.conceded_generation.load(Ordering::Acquire);
        if image.remote_state().is_some_and(|state| state.is_rolled_back && state.generation == conceded) {
            return Some(Hold::Doubt(Doubt::Forked));
        }
        Hold::find(&image, &self.evidence(), now, self.cluster.config.remote_log_manager_task_interval_ms)
            .or_else(|| self.is_contradicted().then_some(Hold::Unverified))
    }

    /// Records that a running copy of the cluster uses the bucket.
    pub(crate) fn concede(&self, generation: u64) {
        self.conceded_generation.store(generation, Ordering::Release);
    }

    pub(crate) fn evidence(&self) -> Evidence {
        self.evidence.lock().clone()
    }

    /// Replaces the evidence, and returns the former one.
    pub(crate) fn replace(&self, evidence: Evidence) -> Evidence {
        let former = std::mem::replace(&mut *self.evidence.lock(), evidence);
        self.is_contradicted.store(false, Ordering::Release);
        former
    }

    /// Whether the bucket is to be examined ahead of time.
    pub(crate) fn is_contradicted(&self) -> bool {
        self.is_contradicted.load(Ordering::Acquire)
    }
}

impl Remote {
    /// The generation in which this node may write to the bucket, if it may. A write destroys nothing, so the evidence
    /// need not be fresh.
    pub(crate) fn writable_generation(&self, image: &MetadataImage) -> Option<u64> {
        let state = image.remote_state().filter(|state| !state.is_rolled_back && state.restore.is_none())?;
        let evidence = self.proof.evidence.lock();
        (evidence.generation == state.generation && evidence.doubt.as_ref().is_none_or(Doubt::allows_writes))
            .then_some(state.generation)
    }

    /// Fails unless the bucket has the cluster's owner object at this moment.
    pub(crate) async fn confirm_bucket(&self) -> Result<(), Failure> {
        let (own, store) = (Owner::of(&self.cluster.metadata.image()), &self.access()?.store);
        if owner::read(store, own.generation).await? == Some(own) {
            return Ok(());
        }
        self.proof.is_contradicted.store(true, Ordering::Release);
        Err(Doubt::Unrecognized.into())
    }
}

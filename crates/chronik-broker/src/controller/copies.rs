//! Skips the producer ids and schema ids that the original of a copied data directory may have issued (ADR 77).
//!
//! Each node records the fingerprint of its directory in the metadata. A node that finds another one in its own
//! metadata log runs on a copy, and raises the next producer id in the batch of its registration. The new id encodes a
//! [position](copy_position) that grows with the time, so two restores from one backup get different ids. The schema
//! registry skips as many ids as the position has advanced.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chronik_metadata::{
    Command, CommandBatch, MetadataImage, REMOTE_TRUST_FORMAT, RaiseProducerId, ReportBucket,
};
use chronik_registry::IDS_SKIPPED_PER_LOSS;
use chronik_types::{MonotonicMs, Now, TimestampMs};

use super::Controller;
use crate::cluster::Cluster;

/// The producer id at position 0. Links choose their floor below it.
const FIRST_PRODUCER_ID: i64 = 1 << 52;
/// The producer ids per position, as a power of two. Ids stay below 2^53, so that JavaScript reads them exactly.
const POSITION_BITS: u32 = 22;
/// The time at position 0, in seconds: the start of 2026.
const ORIGIN_S: i64 = 1_767_225_600;
/// The most seconds that count, so that a wrong clock leaves half of the schema ids.
const ELAPSED_S_MAX: i64 = 1_000_000_000;
/// The retry interval after a failed proposal, in milliseconds.
const RETRY_MS: u64 = 1_000;

/// What a node knows about the origin of its data directory.
pub(super) struct Copies {
    is_copy: bool,
    is_reporting: AtomicBool,
}

impl Copies {
    /// The image must still be that of the node's own disk, which has no fingerprint if the disk is new.
    pub(super) fn new(cluster: &Cluster, is_first_incarnation: bool) -> Self {
        let recorded = cluster.metadata.image().bucket_report(cluster.node_id()).directory_fingerprint;
        // A node with a bucket records the second.
        let own = [cluster.config.metadata_fingerprint, cluster.config.remote.directory_fingerprint];
        let is_copy = !is_first_incarnation && recorded != 0 && !own.contains(&recorded);
        Self { is_copy, is_reporting: AtomicBool::new(false) }
    }
}

/// How far restores from copies have advanced the cluster's ids. It is 0 if there was none.
pub(crate) fn copy_position(image: &MetadataImage) -> i64 {
    image.next_producer_id().get().saturating_sub(FIRST_PRODUCER_ID).max(0) >> POSITION_BITS
}

fn next_producer_id(position: i64, now: TimestampMs) -> i64 {
    let elapsed_s = (now.0 / 1_000 - ORIGIN_S).clamp(0, ELAPSED_S_MAX);
    // A recent copy has left the position ahead of the clock, and the time must still count.
    let start = if elapsed_s < position { position + elapsed_s % IDS_SKIPPED_PER_LOSS } else { elapsed_s };
    let position = start + IDS_SKIPPED_PER_LOSS;
    FIRST_PRODUCER_ID.saturating_add(position.saturating_mul(1 << POSITION_BITS))
}

impl Controller {
    /// Returns the command that skips ids, if this is the first registration of a process that runs on a copy.
    pub(super) fn skip_ids_of_original(&self) -> Option<Command> {
        (self.copies.is_copy && self.own_epoch.lock().is_none()).then(|| {
            tracing::warn!(
                "The data directory is a copy, or its file system has changed its inode numbers, as some network and FUSE \
                 mounts do. The cluster skips the producer ids and schema ids that an original may have issued; records \
                 are not affected"
            );
            let position = copy_position(&self.cluster.metadata.image());
            let next_producer_id = next_producer_id(position, self.cluster.clock.now().wall);
            RaiseProducerId { next_producer_id }.into()
        })
    }

    /// Records the fingerprint after the registration. With a bucket, remote storage does that once it trusts the bucket.
    pub(super) fn record_fingerprint(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        let (config, image) = (&self.cluster.config, self.cluster.metadata.image());
        let (recorded, own) = (image.bucket_report(config.node_id), config.metadata_fingerprint);
        if [0, recorded.directory_fingerprint].contains(&own)
            || config.remote.store.is_some()
            || image.remote_state().is_some()
            || image.format_version() < REMOTE_TRUST_FORMAT
            || self.cluster.epoch_in(&image).is_none()
        {
            return None;
        }
        if !self.copies.is_reporting.swap(true, Ordering::AcqRel) {
            let controller = Arc::clone(self);
            let done = Box::new(move |outcome: Result<_, _>| {
                if let Err(error) = outcome {
                    tracing::debug!(
                        "Cannot record the fingerprint of the data directory; will retry: {error}"
                    );
                }
                controller.copies.is_reporting.store(false, Ordering::Release);
            });
            let report = ReportBucket { directory_fingerprint: own, ..recorded };
            self.cluster.metadata.propose(CommandBatch::new(vec![report.into()]), done);
        }
        Some(now.monotonic.plus_ms(RETRY_MS))
    }
}

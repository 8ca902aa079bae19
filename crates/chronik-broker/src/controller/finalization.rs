//! Decides when the metadata format may rise, which ends the possibility of a rollback (ADR 63).

use std::collections::BTreeSet;

use chronik_metadata::{
    Command, CommandBatch, GUARANTEE_FORMAT, MetadataImage, SetFormatVersion, SetSafeMinIsr,
};
use chronik_types::{MonotonicMs, NodeId, Now};

use super::Controller;

/// The retry interval of an automatic finalization, in milliseconds.
const RETRY_MS: u64 = 1_000;

impl Controller {
    /// Returns the commands that raise the format in the batch of this node's registration, if any. A new cluster gets
    /// its format and that format's defaults with its id, so the batch is refused if the image was outdated.
    pub(super) fn format_at_registration(&self, is_new_cluster: bool) -> Vec<Command> {
        let config = &self.cluster.config;
        let format = if is_new_cluster {
            config.initial_format
        } else if config.build.auto_finalizes && !self.cluster.is_in_cluster() {
            config.build.format_max
        } else {
            return Vec::new();
        };
        let (current, mut commands) = (self.cluster.metadata.image().format_version(), Vec::new());
        if current < format {
            commands.push(SetFormatVersion::new(format).into());
        }
        if is_new_cluster && GUARANTEE_FORMAT <= format.max(current) && !config.has_kafka_defaults {
            commands.push(SetSafeMinIsr { is_enabled: true }.into());
        }
        commands
    }

    /// Describes each node that prevents `format`. An offline node may already have been rolled back.
    pub(crate) fn finalization_blockers(&self, image: &MetadataImage, format: u32) -> Vec<String> {
        let mut nodes: BTreeSet<NodeId> = image.registrations().map(|node| node.id).collect();
        if self.cluster.is_in_cluster() {
            nodes.extend(self.cluster.nodes(image));
        }
        let blocker = |id: NodeId| {
            let Some(node) = image.registration(id).filter(|node| node.is_active()) else {
                return Some(format!("node {id} is offline: start or remove it"));
            };
            let is_supported = node.build().is_some_and(|build| format <= build.format_max);
            (!is_supported)
                .then(|| format!("node {id} runs an older release without data format {format}: upgrade it"))
        };
        nodes.into_iter().filter_map(blocker).collect()
    }

    /// On the controller, raises the format if every node has `upgrade.auto.finalize`. Returns when to run again.
    pub(super) fn finalize_automatically(&self, now: Now) -> Option<MonotonicMs> {
        let (image, quorum) = (self.cluster.metadata.image(), self.cluster.metadata.quorum());
        if !self.cluster.config.build.auto_finalizes
            || !quorum.is_leader
            || image.applied_term() < quorum.term
        {
            return None;
        }
        let wanted = image.registrations().map(|node| {
            node.build().filter(|build| build.auto_finalizes).map_or(0, |build| build.format_max)
        });
        let format = wanted.min().filter(|format| image.format_version() < *format)?;
        if self.cluster.metadata.unheard_brokers().is_empty()
            && self.finalization_blockers(&image, format).is_empty()
        {
            let done = Box::new(move |outcome: Result<_, _>| match outcome {
                Ok(_) => tracing::info!("Finalized the upgrade: the cluster uses data format {format}"),
                Err(error) => tracing::debug!("Cannot finalize the upgrade; will retry: {error}"),
            });
            let batch = CommandBatch::new(vec![SetFormatVersion::new(format).into()]);
            self.cluster.metadata.propose_as_leader(quorum.term, batch, done);
        }
        Some(now.monotonic.plus_ms(RETRY_MS))
    }
}

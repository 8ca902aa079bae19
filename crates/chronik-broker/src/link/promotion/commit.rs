//! The metadata batch that promotes mirrors, and the failover, which consists of that batch alone.

use std::sync::Arc;

use chronik_link::offsets::is_offset_failure;
use chronik_link::promotion::Offsets;
use chronik_link::{LOSS, LinkError, epochs};
use chronik_metadata::{
    BeginLeaderEpoch, Command, MetadataImage, MirrorImage, MirrorState, PartitionKey, SetMirror,
};

use super::Driver;
use crate::link::source::View;

/// How long the source is watched for records that arrive after the promotion.
const WATCH_MS: i64 = 10 * 60 * 1000;
/// The maximum number of failed offset copies that a failover reports, so that the records are reported too.
const OFFSET_FAILURES_MAX: usize = 10;

impl Driver<'_> {
    /// Promotes the mirrors as they are, and returns what they may lack.
    pub(super) async fn fail_over(&self) -> Result<Vec<String>, LinkError> {
        let reports =
            self.guarded("collecting the brokers' reports", self.links.reports(self.session, None)).await?;
        let failures = reports.warnings.iter().filter(|it| is_offset_failure(it)).take(OFFSET_FAILURES_MAX);
        let failures =
            failures.map(|it| format!("Groups may continue at outdated offsets, or have none. {it}"));
        let (image, mut warnings) = (self.links.image(), failures.collect::<Vec<_>>());
        let mut caught_up = Vec::new();
        for topic in self.topics.iter().filter_map(|name| image.topic(name)) {
            for (index, _) in topic.partitions() {
                let name = format!("{}-{index}", topic.name);
                let Some(found) = reports.partition(&topic.name, index.get()) else {
                    warnings.push(format!("{name} has no leader here, so it is unknown what it lacks"));
                    continue;
                };
                let (end, source_end) = (found.log_end_offset, found.source_end_offset);
                if 0 <= found.first_unstable_offset {
                    let first = found.first_unstable_offset;
                    let text = format!(
                        "{name} has an open transaction at offset {first}, which is aborted here but may be committed elsewhere"
                    );
                    warnings.insert(0, text);
                }
                if let Some(loss) = found.problem.as_ref().filter(|it| it.starts_with(LOSS)) {
                    warnings.insert(0, format!("{name}: {loss}"));
                }
                if end < source_end {
                    warnings.push(format!(
                        "{name} lacks at least the {} records from offset {end}",
                        source_end - end
                    ));
                } else {
                    caught_up.push(format!("{name} may lack records from offset {end} on"));
                }
            }
        }
        // The list may be cut off, so the known losses come first.
        warnings.append(&mut caught_up);
        if !self.request.validate_only {
            self.commit(None).await?;
        }
        Ok(warnings)
    }

    /// Proposes the batch that promotes the mirrors. Their leader epochs become higher than the source's, so that
    /// clients that have seen those accept this cluster's metadata.
    ///
    /// `source` has the last poll's results, and the image from before it. A later reset may have removed records.
    pub(super) async fn commit(
        &self,
        source: Option<(&View, &Offsets, &MetadataImage)>,
    ) -> Result<(), LinkError> {
        let plan = |image: &MetadataImage| {
            self.check_awaited("the promotion")?;
            let mut commands: Vec<Command> = Vec::new();
            for mut mirror in self.mirrors(image)? {
                let Some(topic) = image.topic(&mirror.topic) else { continue };
                for (index, state) in topic.partitions() {
                    let key = PartitionKey { topic_id: topic.id, index };
                    let at_source = source.and_then(|(view, ..)| view.leader(&topic.name, index.get()));
                    let leader_epoch =
                        epochs::promoted(state.leader_epoch.get(), at_source.map(|(_, epoch)| epoch));
                    commands.push(BeginLeaderEpoch { partition: key.into(), leader_epoch }.into());
                    mirror.promoted_epochs.push(leader_epoch);
                    if let Some((_, ends, polled)) = source {
                        if polled.mirror_resets(key) != image.mirror_resets(key) {
                            return Err(LinkError::CopiedAgain(mirror.topic));
                        }
                        let end = ends.get(&(Arc::clone(&topic.name), index.get()));
                        mirror
                            .promoted_offsets
                            .push(*end.ok_or_else(|| LinkError::NewPartitions(mirror.topic.clone()))?);
                    }
                }
                mirror.set_state(MirrorState::Promoted);
                let deadline_ms = source.map_or(0, |_| self.links.now().wall.get() + WATCH_MS);
                let mirror =
                    MirrorImage { deadline_ms, reason: String::new(), may_truncate: false, ..mirror };
                commands.push(SetMirror { mirror, removes: false }.into());
            }
            Ok(commands)
        };
        match self.links.change(plan).await {
            Err(unknown @ LinkError::OutcomeUnknown(_)) => match self.settle().await {
                Ok(true) => Ok(()),
                Ok(false) => Err(LinkError::NotCommitted),
                Err(_) => Err(unknown),
            },
            result => result,
        }
    }

    /// Returns whether a batch with an unknown outcome has promoted the mirrors. It first raises the version of one of
    /// them, so that the batch is rejected if it arrives later.
    async fn settle(&self) -> Result<bool, LinkError> {
        let first =
            |image: &MetadataImage| Some(MirrorImage::clone(image.mirror_named(self.topics.first()?)?));
        let touch = |mirror| SetMirror { mirror, removes: false }.into();
        self.links.change(|image| Ok(first(image).map(touch).into_iter().collect())).await?;
        let image = self.links.image();
        Ok(self
            .topics
            .iter()
            .all(|name| image.mirror_named(name).is_some_and(|it| it.state() == MirrorState::Promoted)))
    }
}

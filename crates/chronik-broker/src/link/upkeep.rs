//! The controller's periodic work for a link.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_link::LinkError;
use chronik_metadata::{MirrorImage, MirrorState};
use chronik_types::MonotonicMs;

use super::copy::mismatch;
use super::source::Position;
use super::topics::Scope;
use super::{Links, Session, mirrors};

/// The interval at which deadlines and promoted topics are checked.
const CHECK_MS: u64 = 2_000;
/// The interval at which new topics and partitions are looked for.
const TOPICS_MS: u64 = 4_000;
/// The interval at which configs are copied.
const CONFIGS_MS: u64 = 20_000;

impl Links {
    /// Does the controller's work for a link while this node is the controller, until the session ends.
    pub(super) async fn keep_up(self: Arc<Self>, session: Arc<Session>) {
        let (mut topics_at, mut configs_at, mut warnings) = (MonotonicMs(0), MonotonicMs(0), None);
        while self.pause(&session, CHECK_MS).await {
            if !self.is_active() || !self.cluster.metadata.is_leader() {
                continue;
            }
            let now = self.now();
            let has_expired = |mirror: &MirrorImage| (1..now.wall.get()).contains(&mirror.deadline_ms);
            let mut result = self.end_promotions(&session, &has_expired).await;
            result = result.and(self.report_late_records(&session).await);
            if topics_at <= now.monotonic {
                let scope = if configs_at <= now.monotonic { Scope::AllTopics } else { Scope::NewTopics };
                topics_at = now.monotonic.plus_ms(TOPICS_MS);
                let refreshed = self.refresh_topics(&session, scope).await.map(|changed| changed.warnings);
                // Only a refresh of all topics stores the warnings.
                let are_new = |found: &Vec<String>| {
                    scope == Scope::NewTopics && warnings.replace(found.clone()).as_ref() != Some(found)
                };
                if refreshed.as_ref().is_ok_and(are_new) {
                    configs_at = now.monotonic;
                } else if scope == Scope::AllTopics && refreshed.is_ok() {
                    configs_at = now.monotonic.plus_ms(CONFIGS_MS);
                }
                result = result.and(refreshed.map(drop));
            }
            if let Err(cause) = result {
                tracing::debug!("Link '{}' is not up to date: {cause}", session.link.name);
            }
        }
    }

    /// Records it as the reason of a recently promoted mirror if the source has received records since.
    async fn report_late_records(&self, session: &Session) -> Result<(), LinkError> {
        let (image, link, now_ms) = (self.image(), &session.link.name, self.now().wall.get());
        let is_watched =
            |mirror: &MirrorImage| mirror.state() == MirrorState::Promoted && now_ms < mirror.deadline_ms;
        let watched: Vec<_> = mirrors(&image, link).filter(|(mirror, _)| is_watched(mirror)).collect();
        if watched.is_empty() {
            return Ok(());
        }
        let view = session
            .source
            .view(Some(watched.iter().map(|(mirror, _)| mirror.topic.clone()).collect()))
            .await?;
        let same = watched.iter().filter(|(mirror, _)| mismatch(session, &view, mirror).is_none());
        let partitions = same.flat_map(|(mirror, topic)| {
            (0..).zip(&mirror.promoted_offsets).map(|(index, end)| ((Arc::clone(&topic.name), index), *end))
        });
        let promoted: BTreeMap<_, _> = partitions.collect();
        let mut late = BTreeMap::<_, Vec<_>>::new();
        for (partition, end) in session.source.offsets(&view, promoted.keys().cloned(), Position::End).await {
            if let Some(first) = promoted.get(&partition).filter(|first| end.is_ok_and(|end| **first < end)) {
                late.entry(partition.0)
                    .or_default()
                    .push(format!("from offset {first} of partition {}", partition.1));
            }
        }
        let report = |mirror: &mut MirrorImage| {
            let Some(places) = late.get(&*mirror.topic).filter(|_| is_watched(mirror)) else { return };
            let places = places.iter().take(10).cloned().collect::<Vec<_>>().join(", ");
            let reason = format!(
                "late records were written to the source after the promotion, {places}; they may be missing here, so stop or move their producer"
            );
            if mirror.reason != reason {
                tracing::warn!("Topic '{}' of link '{link}': {reason}", mirror.topic);
                mirror.reason = reason;
            }
        };
        self.update_mirrors(link, report).await
    }
}

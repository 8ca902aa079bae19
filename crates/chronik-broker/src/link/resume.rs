//! Restarts stopped mirrors.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_controller::{TopicOperation, check};
use chronik_link::LinkError;
use chronik_metadata::{Command, DeleteTopic, MetadataImage, MirrorImage, MirrorState, SetMirror};

use super::copy::mismatch;
use super::topics::Scope;
use super::{Changed, Links, Session};

/// How long the response waits for the leaders to compare their logs with the source.
const VERIFICATION_WAIT_MS: u64 = 8_000;
const POLL_MS: u64 = 100;
/// How long the leaders may truncate their logs, unless all are done sooner.
const TRUNCATION_MS: i64 = 60_000;

impl Links {
    /// Resumes the named mirrors, or all that are stopped. A mirror that was deleted here is copied again if it is named.
    pub(crate) async fn resume(
        self: &Arc<Self>,
        session: &Session,
        named: &[String],
        (truncates, validate_only): (bool, bool),
    ) -> Result<Changed, LinkError> {
        let (link, image) = (&session.link.name, self.image());
        if let Some(unknown) =
            named.iter().find(|name| image.mirror_named(name).is_none_or(|it| it.link != *link))
        {
            return Err(LinkError::NotMirror { topic: unknown.clone(), link: link.clone() });
        }
        let exists =
            |image: &MetadataImage, mirror: &MirrorImage| image.topic_by_id(mirror.topic_id.get()).is_some();
        let named: BTreeSet<_> = named.iter().collect();
        let is_meant = |mirror: &&Arc<MirrorImage>| {
            named.contains(&mirror.topic)
                || named.is_empty() && mirror.state() == MirrorState::Stopped && exists(&image, mirror)
        };
        let topics: Vec<_> =
            image.mirrors_of(link).filter(is_meant).map(|mirror| mirror.topic.clone()).collect();
        if topics.is_empty() {
            return Ok(Changed::default());
        }
        let view = self.within(VERIFICATION_WAIT_MS, session.source.view(Some(topics.clone()))).await?;
        let deadline_ms = self.now().wall.get() + TRUNCATION_MS;
        let plan = |image: &MetadataImage| {
            let mut commands: Vec<Command> = Vec::new();
            for mirror in topics.iter().filter_map(|name| image.mirror_named(name)) {
                let (name, mut mirror) = (&mirror.topic, MirrorImage::clone(mirror));
                let may_replace = truncates && view.cluster_id == session.link.source_cluster_id;
                let removes = match (mirror.state(), mismatch(session, &view, &mirror)) {
                    _ if view.topics.get(&**name).is_none_or(|topic| topic.leaders.is_empty()) => {
                        return Err(LinkError::MissingAtSource(name.clone()));
                    }
                    _ if !exists(image, &mirror) => true,
                    (MirrorState::Promoted, _) => {
                        return Err(LinkError::AlreadyPromoted(name.clone()));
                    }
                    (MirrorState::Mirroring | MirrorState::Promoting, _) => continue,
                    (MirrorState::Stopped, Some(cause)) if !may_replace => {
                        return Err(LinkError::Differs { topic: name.clone(), reason: cause });
                    }
                    (MirrorState::Stopped, cause) => cause.is_some(),
                };
                if removes && exists(image, &mirror) {
                    check(image, &**name, TopicOperation::Delete).map_err(|error| {
                        LinkError::Protected(error.message.trim_end_matches('.').to_owned())
                    })?;
                    commands.push(DeleteTopic::new(mirror.topic_id.get()).into());
                }
                mirror.set_state(MirrorState::Mirroring);
                mirror.deadline_ms = if truncates { deadline_ms } else { mirror.deadline_ms };
                commands.push(
                    SetMirror {
                        mirror: MirrorImage { reason: String::new(), may_truncate: truncates, ..mirror },
                        removes,
                    }
                    .into(),
                );
            }
            Ok(commands)
        };
        if validate_only {
            return plan(&image).map(|_| Changed { topics, ..Changed::default() });
        }
        self.change(plan).await?;
        // The mirrors are resumed now, and the controller repeats this if it fails.
        let refreshed =
            self.within(VERIFICATION_WAIT_MS, self.refresh_topics(session, Scope::AllTopics)).await;
        let verified = self.await_verification(session, &topics).await;
        // After a failure, no leader may truncate later.
        if verified.as_ref().map_or(true, Vec::is_empty) {
            let is_own = |mirror: &MirrorImage| mirror.may_truncate && mirror.deadline_ms == deadline_ms;
            self.end_promotions(session, &is_own).await.ok();
        }
        let mut warnings = verified?;
        warnings.extend(refreshed.err().map(|cause| format!("The topics are not refreshed yet: {cause}")));
        Ok(Changed { topics, warnings, uncopied: None })
    }

    /// Waits until the leaders have found their last batches at the source. Fails if a mirror stops again.
    async fn await_verification(
        self: &Arc<Self>,
        session: &Session,
        topics: &[String],
    ) -> Result<Vec<String>, LinkError> {
        let deadline = self.now().monotonic.plus_ms(VERIFICATION_WAIT_MS);
        loop {
            self.cluster.sleep_ms(POLL_MS).await;
            let (reports, image) = (self.reports(session, None).await, self.image());
            let mut mirrors = topics.iter().filter_map(|name| image.mirror_named(name));
            if let Some(mirror) = mirrors.find(|mirror| mirror.state() == MirrorState::Stopped) {
                return Err(LinkError::StoppedAgain {
                    topic: mirror.topic.clone(),
                    reason: mirror.reason.clone(),
                });
            }
            let is_verified = |name: &&String| {
                let mut partitions = image.topic(name).into_iter().flat_map(|topic| topic.partitions());
                partitions
                    .all(|(index, _)| reports.partition(name, index.get()).is_some_and(|it| it.is_verified))
            };
            match topics.iter().find(|name| !is_verified(name)) {
                None => return Ok(Vec::new()),
                Some(name) if deadline <= self.now().monotonic => {
                    return Ok(vec![format!("Topic '{name}' has not been compared with the source yet")]);
                }
                Some(_) => {}
            }
        }
    }
}

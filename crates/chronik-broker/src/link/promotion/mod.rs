//! Promotes mirrors, which makes them writable.
//!
//! 1. Once the mirrors keep up, they become `promoting`, and writes to the source are denied if that is requested.
//! 2. The source's end offsets must stay the same for the quiet period, with no transaction open.
//! 3. All records must be committed here, and the configs and group offsets are copied a last time.
//! 4. One metadata batch promotes all of them, and begins new leader epochs.
//!
//! Any failure before that batch returns them to `mirroring`. If this broker dies, the controller does that. The
//! batch is never proposed after the client has stopped waiting.

mod commit;
mod lease;
mod poll;

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_link::LinkError;
use chronik_link::findings::{Findings, may_concern};
use chronik_link::promotion::{self, Step};
use chronik_metadata::{COMMANDS_PER_BATCH_MAX, MetadataImage, MirrorState};
use chronik_types::MonotonicMs;
use parking_lot::Mutex;

use super::report::Reports;
use super::topics::Scope;
use super::{Changed, Links, Session, bounded, mirrors};
use crate::connection::Connection;

/// How long the step in progress may continue after `--wait`. The command waits more than 20 s longer.
const GRACE_MS: u64 = 9_000;
/// The interval between two polls of both clusters.
const POLL_MS: u64 = 150;
/// The longest time for one request to the source.
const SOURCE_WAIT_MS: u64 = 8_000;
/// How long the response waits for the leaders to accept records.
const WRITABLE_WAIT_MS: u64 = 5_000;

/// A requested promotion.
pub(crate) struct Promotion {
    /// None means all.
    pub(crate) topics: Vec<String>,
    pub(crate) timeout_ms: u64,
    pub(crate) received_at: MonotonicMs,
    /// Closing it cancels the promotion.
    pub(crate) connection: Arc<Connection>,
    pub(crate) denies_writes: bool,
    pub(crate) is_failover: bool,
    pub(crate) validate_only: bool,
}

impl Promotion {
    const fn deadline(&self) -> MonotonicMs {
        self.received_at.plus_ms(self.timeout_ms)
    }

    /// Refuses a promotion of all topics if a refresh has found one that cannot be mirrored.
    fn check_complete(&self, refreshed: &Changed) -> Result<(), LinkError> {
        match &refreshed.uncopied {
            Some(warning) if self.topics.is_empty() => Err(LinkError::Incomplete(warning.clone())),
            Some(_) | None => Ok(()),
        }
    }
}

/// Why a promotion does not proceed.
enum Obstacle {
    /// It may go away.
    Temporary(LinkError),
    Permanent(LinkError),
}

use Obstacle::{Permanent, Temporary};

impl From<Obstacle> for LinkError {
    fn from((Temporary(cause) | Permanent(cause)): Obstacle) -> Self {
        cause
    }
}

/// A promotion in progress.
struct Driver<'a> {
    links: &'a Arc<Links>,
    session: &'a Session,
    request: &'a Promotion,
    /// The topics that are not promoted yet, sorted.
    topics: Vec<String>,
    /// The deadline that this promotion has last given its mirrors, which identifies them as its own.
    lease_ms: Mutex<Option<i64>>,
}

/// The named topics of a link, or all of them, sorted.
pub(super) fn select_topics(
    image: &MetadataImage,
    link: &str,
    named: &[String],
) -> Result<Vec<String>, LinkError> {
    let mut topics: Vec<_> = mirrors(image, link).map(|(mirror, _)| mirror.topic.clone()).collect();
    if let Some(unknown) = named.iter().find(|name| topics.binary_search(name).is_err()) {
        return Err(LinkError::NotMirror { topic: unknown.clone(), link: link.to_owned() });
    }
    let named: BTreeSet<_> = named.iter().collect();
    topics.retain(|topic| named.is_empty() || named.contains(topic));
    Ok(topics)
}

impl Links {
    /// Promotes mirrors, or returns why none was promoted.
    pub(crate) async fn promote(
        self: &Arc<Self>,
        session: &Session,
        request: &Promotion,
    ) -> Result<Changed, LinkError> {
        let link = &session.link.name;
        if !request.is_failover && !request.validate_only {
            // The source may have a new topic. If it is unreachable, the first poll reports that, and the last step
            // checks again.
            let refreshed = self.within(SOURCE_WAIT_MS, self.refresh_topics(session, Scope::NewTopics)).await;
            refreshed.map_or(Ok(()), |changed| request.check_complete(&changed))?;
        }
        let image = self.image();
        let named = select_topics(&image, link, &request.topics)?;
        let is_left =
            |topic: &&String| image.mirror_named(topic).is_some_and(|it| it.state() != MirrorState::Promoted);
        let topics: Vec<_> = named.iter().filter(is_left).cloned().collect();
        let partition_count: usize =
            topics.iter().filter_map(|it| image.topic(it)).map(|it| it.partition_count() + 1).sum();
        if COMMANDS_PER_BATCH_MAX < partition_count {
            return Err(LinkError::TooManyPartitions(COMMANDS_PER_BATCH_MAX).naming(&topics));
        }
        let driver = Driver { links: self, session, request, topics, lease_ms: Mutex::default() };
        let mut warnings = Box::pin(driver.drive()).await.map_err(|cause| cause.naming(&driver.topics))?;
        if request.topics.is_empty() {
            let image = self.image();
            let added = mirrors(&image, link).filter(|(it, _)| named.binary_search(&it.topic).is_err());
            let not_promoted = added.map(|(it, _)| {
                format!(
                    "Topic '{}' became a mirror during the promotion, and is not promoted; promote it too",
                    it.topic
                )
            });
            warnings.splice(..0, not_promoted);
        }
        // These lists have their own limits, so that the warnings about partitions do not displace them.
        warnings = bounded(warnings);
        if !request.validate_only || request.is_failover {
            let stored = self.image().link(link).map(|it| it.topic_warnings.clone());
            warnings.extend(driver.relevant(stored.unwrap_or_default()));
        }
        warnings.extend(self.group_config_warnings(link, Some(&named)));
        if !request.validate_only
            && self.within(WRITABLE_WAIT_MS, self.await_writable(session, &named)).await.is_err()
        {
            warnings.insert(0, "Some partitions do not accept records yet; see `chronik status`".to_owned());
        }
        Ok(Changed { topics: named, warnings, uncopied: None })
    }

    /// Waits until all leaders accept records.
    async fn await_writable(self: &Arc<Self>, session: &Session, topics: &[String]) -> Result<(), LinkError> {
        loop {
            let (reports, image) = (self.reports(session, None).await, self.image());
            let is_writable = |name: &String| {
                let mut partitions = image.topic(name).into_iter().flat_map(|topic| topic.partitions());
                partitions
                    .all(|(index, _)| reports.partition(name, index.get()).is_some_and(|it| it.is_writable))
            };
            if topics.iter().all(is_writable) {
                return Ok(());
            }
            self.cluster.sleep_ms(POLL_MS / 3).await;
        }
    }
}

impl Driver<'_> {
    /// Returns the warnings.
    async fn drive(&self) -> Result<Vec<String>, LinkError> {
        if self.topics.is_empty() {
            Ok(Vec::new())
        } else if self.request.is_failover {
            self.fail_over().await
        } else if self.request.validate_only {
            self.validate().await
        } else {
            match self.run().await {
                Ok(warnings) => Ok(warnings),
                Err(cause) => Err(self.release(cause).await),
            }
        }
    }

    async fn run(&self) -> Result<Vec<String>, LinkError> {
        let mut state = promotion::Promotion::default();
        loop {
            match self.step(&mut state).await {
                Ok(Some(warnings)) => return Ok(warnings),
                Ok(None) => {}
                Err(Permanent(cause)) => return Err(cause),
                Err(Temporary(cause)) if self.request.deadline() <= self.links.now().monotonic => {
                    return Err(LinkError::TimedOut {
                        timeout_ms: self.request.timeout_ms,
                        cause: cause.into(),
                    });
                }
                Err(Temporary(_)) => self.links.cluster.sleep_ms(POLL_MS).await,
            }
        }
    }

    /// Reports what a promotion would wait for, and what it would report about groups.
    async fn validate(&self) -> Result<Vec<String>, LinkError> {
        let (view, poll) = self.poll().await?;
        if self.request.denies_writes {
            self.denied_topics(&view).await?;
            self.links.within(SOURCE_WAIT_MS, self.session.source.check_may_deny(&view.origin)).await?;
        }
        let topic_warnings = self.guarded("the check of the topics", Box::pin(self.check_topics())).await??;
        let copied = self.copy_offsets().await?;
        let waits = poll.blockers().map(|cause| format!("The promotion would wait, because {cause}"));
        Ok(topic_warnings.into_iter().chain(waits).chain(copied.warnings).collect())
    }

    /// Fails if a topic cannot be copied. Returns the current warnings about the topics.
    async fn check_topics(&self) -> Result<Vec<String>, LinkError> {
        let (view, mut findings) = (self.session.source.view(None).await?, Findings::default());
        let changed = self.links.plan_topics(self.session, &view, Scope::AllTopics).await?.changed;
        self.request.check_complete(&changed)?;
        self.links.preflight((self.session, &view), &self.topics, false, &mut findings).await;
        findings.check().map(|()| self.relevant(changed.warnings))
    }

    /// Omits the warnings about topics that the request does not name.
    fn relevant(&self, mut warnings: Vec<String>) -> Vec<String> {
        warnings.retain(|it| self.request.topics.is_empty() || may_concern(it, &self.topics));
        warnings
    }

    /// Takes one step. Returns the warnings if it was the last.
    async fn step(&self, state: &mut promotion::Promotion) -> Result<Option<Vec<String>>, Obstacle> {
        let polled = self.poll().await.inspect_err(|_| state.on_failed_poll());
        if matches!(polled, Err(Temporary(_))) && self.request.denies_writes && self.lease().is_some() {
            // The next poll reports it if this fails.
            self.guarded("restoring access", self.restore_access()).await.ok();
        }
        let (view, poll) = polled?;
        match state.on_poll(self.links.now().monotonic, &poll).map_err(|it| Temporary(it.into()))? {
            Step::Begin => self.begin(&view).await.map(|()| None),
            Step::Finish => self.finish(state).await.map(Some),
        }
    }

    async fn copy_offsets(&self) -> Result<Reports, Obstacle> {
        self.guarded("the copy of the group offsets", self.links.reports(self.session, Some(&self.topics)))
            .await
    }

    /// Copies the configs and offsets, and promotes the mirrors if the source is still unchanged.
    async fn finish(&self, state: &mut promotion::Promotion) -> Result<Vec<String>, Obstacle> {
        let refresh = self.links.refresh_topics(self.session, Scope::AllTopics);
        let refreshed = self.guarded("the copy of the configs", refresh).await?.map_err(Temporary)?;
        self.request.check_complete(&refreshed).map_err(Permanent)?;
        let copied = self.copy_offsets().await?;
        if !copied.is_complete {
            let cause = copied.warnings.into_iter().next().unwrap_or_default();
            return Err(Temporary(LinkError::OffsetsNotCopied(cause)));
        }
        let before_poll = self.links.image();
        let (view, poll) = self.poll().await?;
        state
            .confirm(self.links.now().monotonic, &copied.partitions, &poll)
            .map_err(|it| Temporary(it.into()))?;
        self.check_denied(&view).await?;
        self.commit(Some((&view, &poll.ends, &before_poll))).await.map_err(Permanent)?;
        Ok(copied.warnings)
    }
}

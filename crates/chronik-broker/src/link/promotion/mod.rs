//! Promotes mirrors, which makes them writable.
//!
//! 1. Once the mirrors keep up, they become `promoting`, and writes to the source are denied if that is requested.
//! 2. The source's end offsets must stay the same for the quiet period, with no transaction open.
//! 3. All records must be committed here, and the configs and group offsets are copied a last time.
//! 4. One metadata batch promotes all of them, and begins new leader epochs.
//!
//! Any failure before that batch returns them to `mirroring`. If this broker dies, the controller does that.

mod commit;
mod lease;
mod look;

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_metadata::{COMMANDS_PER_BATCH_MAX, MetadataImage, MirrorImage, MirrorState};
use chronik_types::MonotonicMs;

use super::topics::Scope;
use super::{Changed, Links, Session, bounded, deny, mirrors};

use look::{Ends, behind};

/// How long the source's end offsets must stay the same.
const QUIET_MS: u64 = 3_000;
/// The interval between two looks at both clusters.
const POLL_MS: u64 = 150;
/// The mirrors keep up if they have the records that the source had this long ago.
const LAG_MS_MAX: u64 = 1_000;
/// The longest time for one look at the source.
const SOURCE_WAIT_MS: u64 = 8_000;
/// How long the response waits for the leaders to accept records.
const WRITABLE_WAIT_MS: u64 = 5_000;

/// A requested promotion.
pub(crate) struct Promotion {
    /// None means all.
    pub(crate) topics: Vec<String>,
    pub(crate) timeout_ms: u64,
    pub(crate) denies_writes: bool,
    pub(crate) is_failover: bool,
    pub(crate) validate_only: bool,
}

impl Promotion {
    /// Refuses a promotion of all topics if a refresh has found one that cannot be mirrored.
    fn check_complete(&self, refreshed: &Changed) -> Result<(), String> {
        match &refreshed.uncopied {
            Some(warning) if self.topics.is_empty() => Err(format!(
                "not all topics are mirrored. {warning}; correct that, exclude it with --topics, or name the topics to \
                 promote"
            )),
            Some(_) | None => Ok(()),
        }
    }
}

/// Why a promotion does not proceed.
enum Obstacle {
    /// It may go away.
    Temporary(String),
    Permanent(String),
}

use Obstacle::{Permanent, Temporary};

/// A promotion in progress.
struct Driver<'a> {
    links: &'a Arc<Links>,
    session: &'a Session,
    request: &'a Promotion,
    /// The topics that are not promoted yet, sorted.
    topics: Vec<String>,
    /// The deadline that this promotion has last given its mirrors, which identifies them as its own.
    lease_ms: Option<i64>,
    /// The last end offsets, and since when they have been the same.
    quiet: Option<(Ends, MonotonicMs)>,
    /// Recent end offsets that the mirrors have to reach, and when they were read.
    goal: Option<(Ends, MonotonicMs)>,
}

/// The named topics of a link, or all of them, sorted.
pub(super) fn select_topics(
    image: &MetadataImage,
    link: &str,
    named: &[String],
) -> Result<Vec<String>, String> {
    let mut topics: Vec<_> = mirrors(image, link).map(|(mirror, _)| mirror.topic.clone()).collect();
    if let Some(unknown) = named.iter().find(|name| topics.binary_search(name).is_err()) {
        return Err(format!(
            "topic '{unknown}' is not a mirror of this link; see `chronik link status {link}`"
        ));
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
    ) -> Result<Changed, String> {
        let (link, deadline) = (&session.link.name, self.now().monotonic.plus_ms(request.timeout_ms));
        if !request.is_failover && !request.validate_only {
            // The source may have a new topic. If it is unreachable, the first look reports that, and the last step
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
            return Err(format!(
                "one promotion can have {COMMANDS_PER_BATCH_MAX} partitions; name fewer topics"
            ));
        }
        let mut driver =
            Driver { links: self, session, request, topics, lease_ms: None, quiet: None, goal: None };
        let mut warnings = if driver.topics.is_empty() {
            Vec::new()
        } else if request.is_failover {
            driver.fail_over().await?
        } else if request.validate_only {
            driver.validate().await?
        } else {
            let result = driver.run(deadline).await;
            if result.is_err() {
                let (lease_ms, topics) = (driver.lease_ms, &driver.topics);
                let is_own = |it: &MirrorImage| {
                    Some(it.deadline_ms) == lease_ms && topics.binary_search(&it.topic).is_ok()
                };
                self.end_promotions(session, &is_own).await.ok();
            }
            result?
        };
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
            // They name the topics that are not mirrored, and so not promoted.
            warnings.extend(image.link(link).into_iter().flat_map(|it| it.topic_warnings.clone()));
        }
        if !request.validate_only && !self.await_writable(session, &named).await {
            warnings.insert(0, "Some partitions do not accept records yet; see `chronik status`".to_owned());
        }
        Ok(Changed { topics: named, warnings: bounded(warnings), uncopied: None })
    }

    /// Returns whether all leaders accept records in time.
    async fn await_writable(self: &Arc<Self>, session: &Session, topics: &[String]) -> bool {
        let deadline = self.now().monotonic.plus_ms(WRITABLE_WAIT_MS);
        while self.now().monotonic < deadline {
            let (reports, image) = (self.reports(session, None).await, self.image());
            let is_writable = |name: &String| {
                let mut partitions = image.topic(name).into_iter().flat_map(|topic| topic.partitions());
                partitions
                    .all(|(index, _)| reports.partition(name, index.get()).is_some_and(|it| it.is_writable))
            };
            if topics.iter().all(is_writable) {
                return true;
            }
            self.cluster.sleep_ms(POLL_MS / 3).await;
        }
        false
    }
}

impl Driver<'_> {
    async fn run(&mut self, deadline: MonotonicMs) -> Result<Vec<String>, String> {
        loop {
            match self.step().await {
                Ok(warnings) => return Ok(warnings),
                Err(Permanent(cause)) => return Err(cause),
                Err(Temporary(cause)) if deadline <= self.links.now().monotonic => {
                    return Err(format!(
                        "after {} s, {cause}; mirroring continues",
                        self.request.timeout_ms / 1_000
                    ));
                }
                Err(Temporary(_)) => self.links.cluster.sleep_ms(POLL_MS).await,
            }
        }
    }

    /// Reports what a promotion would wait for.
    async fn validate(&mut self) -> Result<Vec<String>, String> {
        let look = self.look().await.map_err(|(Temporary(cause) | Permanent(cause))| cause)?;
        if self.request.denies_writes {
            deny::denied_topics(self.session, &look.view.origin).await?;
        }
        let causes = look.open_transaction.iter().cloned().chain(behind(&look.ends, &look.reports));
        Ok(causes.map(|cause| format!("The promotion would wait, because {cause}")).collect())
    }

    /// Takes the promotion as far as it can go now.
    async fn step(&mut self) -> Result<Vec<String>, Obstacle> {
        self.renew_lease().await?;
        let look = self.look().await.inspect_err(|_| self.quiet = None);
        if matches!(look, Err(Temporary(_))) && self.request.denies_writes && self.lease_ms.is_some() {
            // The next look reports it if this fails.
            self.links.within(SOURCE_WAIT_MS, self.restore_access()).await.ok();
        }
        let look = look?;
        let now = self.links.now().monotonic;
        if self.lease_ms.is_none() {
            let goal = self.goal.take().filter(|(_, at)| now.since_ms(*at) <= LAG_MS_MAX + POLL_MS);
            let (goal, _) = self.goal.insert(goal.unwrap_or_else(|| (look.ends.clone(), now)));
            if let Some(cause) =
                behind(goal, &look.reports).filter(|_| behind(&look.ends, &look.reports).is_some())
            {
                return Err(Temporary(cause));
            }
            self.begin(&look.view).await?;
        }
        let earlier = self.quiet.take();
        let moved = earlier
            .as_ref()
            .and_then(|(ends, _)| look.ends.iter().find(|(it, end)| ends.get(*it) != Some(*end)));
        let cause = moved
            .map(|((topic, index), _)| format!("{topic}-{index} is still being written to at the source"));
        let since =
            earlier.filter(|_| cause.is_none()).map_or(self.links.now().monotonic, |(_, since)| since);
        self.quiet = Some((look.ends.clone(), since));
        let is_quiet = QUIET_MS <= now.since_ms(since);
        let waiting = || {
            format!(
                "the source has not been quiet for {} s; stop its producers, use --deny-writes, or raise --wait",
                QUIET_MS / 1_000
            )
        };
        let cause = look
            .open_transaction
            .clone()
            .or_else(|| cause.map(|cause| format!("{cause}; stop its producers, or use --deny-writes")));
        if let Some(cause) =
            cause.or_else(|| behind(&look.ends, &look.reports)).or_else(|| (!is_quiet).then(waiting))
        {
            return Err(Temporary(cause));
        }
        self.finish(&look.ends).await
    }

    /// Copies the configs and offsets, and promotes the mirrors if the source is still unchanged.
    async fn finish(&mut self, ends: &Ends) -> Result<Vec<String>, Obstacle> {
        let (links, session, topics) = (self.links, self.session, self.topics.clone());
        let refresh = links.within(SOURCE_WAIT_MS, links.refresh_topics(session, Scope::AllTopics));
        let refreshed = self.while_renewing(refresh).await?.map_err(Temporary)?;
        self.request.check_complete(&refreshed).map_err(Permanent)?;
        let copied = self.while_renewing(links.reports(session, Some(&topics))).await?;
        if !copied.is_complete {
            let cause = copied.warnings.into_iter().next().unwrap_or_default();
            return Err(Temporary(format!("the group offsets are not copied. {cause}")));
        }
        let look = self.look().await?;
        // A leader that was replaced meanwhile may have capped the offsets at an older high watermark.
        let changed = (look.ends != *ends).then(|| "the source is still being written to".to_owned());
        if let Some(cause) = changed
            .or(look.open_transaction)
            .or_else(|| behind(ends, &copied).or_else(|| behind(ends, &look.reports)))
        {
            return Err(Temporary(cause));
        }
        self.commit(Some((&look.view, ends))).await.map_err(Permanent)?;
        Ok(copied.warnings)
    }
}

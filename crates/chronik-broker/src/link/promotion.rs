//! Promotes mirrors, which makes them writable.
//!
//! 1. Once the mirrors keep up, they become `promoting`, and writes to the source are denied if that is requested.
//! 2. The source's end offsets must stay the same for the quiet period, with no transaction open.
//! 3. All records must be committed here, and the configs and group offsets are copied a last time.
//! 4. One metadata batch promotes all of them, and begins new leader epochs.
//!
//! Any failure before that batch returns them to `mirroring`. If this broker dies, the controller does that.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use chronik_metadata::{
    BeginLeaderEpoch, COMMANDS_PER_BATCH_MAX, Command, MetadataImage, MirrorImage, MirrorState, PartitionKey,
    SetMirror,
};
use chronik_types::{ErrorCode, MonotonicMs};
use futures_util::future::{Either, join3, select};

use super::copy::mismatch;
use super::report::Reports;
use super::source::{Position, SourcePartition, View};
use super::topics::Scope;
use super::{Changed, Links, Session, bounded, deny, mirrors};

/// How long the source's end offsets must stay the same.
const QUIET_MS: u64 = 3_000;
/// The interval between two looks at both clusters.
const POLL_MS: u64 = 150;
/// The mirrors keep up if they have the records that the source had this long ago.
const LAG_MS_MAX: u64 = 1_000;
/// The longest time for one look at the source.
const SOURCE_WAIT_MS: u64 = 8_000;
/// The time after its last sign of life at which the controller ends a promotion. It is renewed after a third of that.
const LEASE_MS: i64 = 12_000;
/// How long the response waits for the leaders to accept records.
const WRITABLE_WAIT_MS: u64 = 5_000;
/// How long the source is watched for records that arrive after the promotion.
const WATCH_MS: i64 = 10 * 60 * 1000;

/// How far the leader epochs are raised if the source's are unknown.
const UNKNOWN_EPOCHS_MARGIN: i32 = 10_000;

/// A requested promotion.
pub(crate) struct Promotion {
    /// None means all.
    pub(crate) topics: Vec<String>,
    pub(crate) timeout_ms: u64,
    pub(crate) denies_writes: bool,
    pub(crate) is_failover: bool,
    pub(crate) validate_only: bool,
}

/// The end offsets of the source's partitions.
type Ends = BTreeMap<SourcePartition, i64>;

/// One look at both clusters.
struct Look {
    view: View,
    ends: Ends,
    reports: Reports,
    /// An open transaction at the source.
    open_transaction: Option<String>,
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
            // The source may have a new topic. If it is unreachable, the first look reports that.
            let refreshed = self.within(SOURCE_WAIT_MS, self.refresh_topics(session, Scope::NewTopics)).await;
            if let Some(warning) =
                refreshed.ok().and_then(|it| it.uncopied).filter(|_| request.topics.is_empty())
            {
                return Err(format!(
                    "not all topics are mirrored. {warning}; correct that, exclude it with --topics, or name the topics \
                     to promote"
                ));
            }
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
            // They name the topics that are not mirrored, and so not promoted.
            warnings.extend(self.image().link(link).into_iter().flat_map(|it| it.topic_warnings.clone()));
        }
        if !request.validate_only && !self.await_writable(session, &named).await {
            warnings.insert(0, "Some partitions do not accept records yet; see `chronik status`".to_owned());
        }
        Ok(Changed { topics: named, warnings: bounded(warnings), uncopied: None })
    }

    /// Returns the mirrors of failed promotions to `mirroring`, and removes their DENY from the source.
    pub(super) async fn end_promotions(
        &self,
        session: &Session,
        is_failed: &(impl Fn(&MirrorImage) -> bool + Sync),
    ) -> Result<(), String> {
        let (link, is_failed) =
            (&session.link.name, |it: &MirrorImage| it.state() != MirrorState::Promoted && is_failed(it));
        let resume = |mirror: &mut MirrorImage| {
            if is_failed(mirror) {
                if mirror.state() == MirrorState::Promoting {
                    mirror.set_state(MirrorState::Mirroring);
                }
                // The deadline stays until the DENY is removed, so that the controller tries that again.
                mirror.may_truncate = false;
                mirror.deadline_ms = if mirror.denies_writes { mirror.deadline_ms } else { 0 };
            }
        };
        self.update_mirrors(link, resume).await?;
        let is_denied = |mirror: &MirrorImage| {
            is_failed(mirror) && mirror.denies_writes && mirror.state() != MirrorState::Promoting
        };
        let denied: Vec<_> = self.image().mirrors_of(link).filter(|it| is_denied(it)).cloned().collect();
        if denied.is_empty() {
            return Ok(());
        }
        let acls = denied.iter().flat_map(|mirror| deny::added_acls(mirror)).collect();
        let remove =
            async { deny::remove(session, &session.source.view(Some(Vec::new())).await?.origin, acls).await };
        self.within(SOURCE_WAIT_MS, remove).await?;
        let clear = |mirror: &mut MirrorImage| {
            if is_denied(mirror) && denied.iter().any(|it| it.topic == mirror.topic) {
                (mirror.denies_writes, mirror.allows_everyone, mirror.deadline_ms) = (false, false, 0);
            }
        };
        self.update_mirrors(link, clear).await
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

    async fn renew_lease(&mut self) -> Result<(), Obstacle> {
        if self.lease_ms.is_some_and(|lease_ms| lease_ms - self.links.now().wall.get() < LEASE_MS * 2 / 3) {
            self.hold(&[]).await?;
        }
        Ok(())
    }

    /// Waits for work that may take longer than the lease.
    async fn while_renewing<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Obstacle> {
        let (links, mut work) = (self.links, pin!(work));
        loop {
            let outcome = match select(work.as_mut(), pin!(links.cluster.sleep_ms(POLL_MS))).await {
                Either::Left((outcome, _)) => Some(outcome),
                Either::Right(_) => None,
            };
            self.renew_lease().await?;
            if let Some(outcome) = outcome {
                return Ok(outcome);
            }
        }
    }

    /// Makes the mirrors `promoting`, and denies writes to the source if that is requested.
    async fn begin(&mut self, view: &View) -> Result<(), Obstacle> {
        if !self.request.denies_writes {
            return self.hold(&[]).await;
        }
        let existing = deny::denied_topics(self.session, &view.origin).await.map_err(Permanent)?;
        let denied: Vec<_> = self.topics.iter().filter(|topic| !existing.contains(*topic)).cloned().collect();
        self.hold(&denied).await?;
        if denied.is_empty() {
            Ok(())
        } else {
            deny::add(self.session, &view.origin, denied.iter().map(|it| deny::deny_of(it)).collect())
                .await
                .map_err(Permanent)
        }
    }

    /// Allows everything but writes again on the topics that were open to everyone until they got the DENY.
    async fn restore_access(&self) -> Result<(), String> {
        let (session, mirrors) = (self.session, self.mirrors(&self.links.image())?);
        let view = session.source.view(Some(self.topics.clone())).await?;
        let is_locked = |mirror: &MirrorImage| {
            let code = view.topics.get(&*mirror.topic).map(|topic| topic.error_code);
            mirror.denies_writes && code == Some(ErrorCode::TopicAuthorizationFailed.code())
        };
        let mut topics: Vec<_> = mirrors.into_iter().filter(is_locked).map(|it| it.topic).collect();
        if !topics.is_empty() {
            topics = deny::without_other_acls(session, &view.origin, topics).await?;
        }
        if topics.is_empty() {
            return Ok(());
        }
        let mark = |mirror: &mut MirrorImage| mirror.allows_everyone |= topics.contains(&mirror.topic);
        self.links.update_mirrors(&session.link.name, mark).await?;
        deny::add(session, &view.origin, topics.iter().map(|it| deny::allow_of(it)).collect()).await
    }

    /// Makes the mirrors `promoting` for another lease, and records that the `denied` ones get the DENY.
    async fn hold(&mut self, denied: &[String]) -> Result<(), Obstacle> {
        let deadline_ms = self.links.now().wall.get() + LEASE_MS;
        let plan = |image: &MetadataImage| {
            let hold = |mut mirror: MirrorImage| {
                mirror.set_state(MirrorState::Promoting);
                mirror.denies_writes |= denied.contains(&mirror.topic);
                SetMirror {
                    mirror: MirrorImage { deadline_ms, may_truncate: false, ..mirror },
                    removes: false,
                }
                .into()
            };
            Ok(self.mirrors(image)?.into_iter().map(hold).collect())
        };
        self.links.change(plan).await.map_err(Permanent)?;
        self.lease_ms = Some(deadline_ms);
        Ok(())
    }

    /// The mirrors of the promotion, if it can still go on. It takes them over from another promotion at its beginning.
    fn mirrors(&self, image: &MetadataImage) -> Result<Vec<MirrorImage>, String> {
        let check = |name: &String| {
            let mirror = image.topic(name).and_then(|topic| image.read_only_mirror(topic));
            let mirror =
                mirror.ok_or_else(|| format!("topic '{name}' was promoted or deleted by another request"))?;
            let is_held =
                mirror.state() == MirrorState::Promoting && Some(mirror.deadline_ms) == self.lease_ms;
            if mirror.state() == MirrorState::Stopped && !self.request.is_failover {
                Err(format!("topic '{name}' is stopped, because {}", mirror.reason))
            } else if self.lease_ms.is_some() && !is_held {
                Err(format!(
                    "the promotion of '{name}' was interrupted by another one, or has stalled; repeat it"
                ))
            } else {
                Ok(MirrorImage::clone(mirror))
            }
        };
        self.topics.iter().map(check).collect()
    }

    async fn look(&self) -> Result<Look, Obstacle> {
        let (links, session) = (self.links, self.session);
        let unreachable = |cause| Temporary(format!("{cause}; if it is gone, use --failover"));
        let mirrors = self.mirrors(&links.image()).map_err(Permanent)?;
        let view = links
            .within(SOURCE_WAIT_MS, session.source.view(Some(self.topics.clone())))
            .await
            .map_err(unreachable)?;
        let (image, mut partitions) = (links.image(), Vec::new());
        for mirror in &mirrors {
            if let Some(cause) = mismatch(session, &view, mirror) {
                return Err(Permanent(format!("'{}' differs from its source: {cause}", mirror.topic)));
            }
            let Some(topic) = image.topic(&mirror.topic) else { continue };
            if view
                .topics
                .get(&topic.name)
                .is_some_and(|source| topic.partition_count() < source.leaders.len())
            {
                if !self.request.validate_only {
                    links
                        .within(SOURCE_WAIT_MS, links.refresh_topics(session, Scope::NewTopics))
                        .await
                        .map_err(Temporary)?;
                }
                return Err(Temporary(format!("'{}' has new partitions at the source", topic.name)));
            }
            partitions.extend(topic.partitions().map(|(index, _)| (Arc::clone(&topic.name), index.get())));
        }
        let offsets = |position| {
            let lookup = session.source.offsets(&view, partitions.clone().into_iter(), position);
            links.within(SOURCE_WAIT_MS, async {
                let named = |(it, offset): (SourcePartition, Result<i64, String>)| match offset {
                    Ok(offset) => Ok((it, offset)),
                    Err(cause) => {
                        Err(format!("the end of {}-{} at the source is unknown: {cause}", it.0, it.1))
                    }
                };
                lookup.await.into_iter().map(named).collect::<Result<Ends, _>>()
            })
        };
        let (stable, ends, reports) =
            join3(offsets(Position::LastStable), offsets(Position::End), links.reports(session, None)).await;
        let (stable, ends) = (stable.map_err(Temporary)?, ends.map_err(Temporary)?);
        // The two lookups differ while records arrive, so only an offset that stays behind shows a transaction.
        let was_below_end = |it: &SourcePartition, first: &i64| {
            self.quiet.as_ref().and_then(|quiet| quiet.0.get(it)).or(ends.get(it)) > Some(first)
        };
        let open_transaction = stable.iter().find(|(it, first)| ends.get(*it) > Some(*first) && was_below_end(it, first)).map(|((topic, index), first)| {
            format!("{topic}-{index} has an open transaction at offset {first} at the source; let its producer commit or abort it")
        });
        Ok(Look { view, ends, reports, open_transaction })
    }

    /// Copies the configs and offsets, and promotes the mirrors if the source is still unchanged.
    async fn finish(&mut self, ends: &Ends) -> Result<Vec<String>, Obstacle> {
        let (links, session, topics) = (self.links, self.session, self.topics.clone());
        let refresh = links.within(SOURCE_WAIT_MS, links.refresh_topics(session, Scope::AllTopics));
        self.while_renewing(refresh).await?.map_err(Temporary)?;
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

    /// Promotes the mirrors as they are, and returns what they may lack.
    async fn fail_over(&self) -> Result<Vec<String>, String> {
        let (reports, image, mut warnings) =
            (self.links.reports(self.session, None).await, self.links.image(), Vec::new());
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
    async fn commit(&self, source: Option<(&View, &Ends)>) -> Result<(), String> {
        let plan = |image: &MetadataImage| {
            let mut commands: Vec<Command> = Vec::new();
            for mut mirror in self.mirrors(image)? {
                let Some(topic) = image.topic(&mirror.topic) else { continue };
                for (index, state) in topic.partitions() {
                    let at_source = source.and_then(|(view, _)| view.leader(&topic.name, index.get()));
                    let own = state.leader_epoch.get();
                    let highest =
                        at_source.map_or(own.saturating_add(UNKNOWN_EPOCHS_MARGIN), |it| own.max(it.1));
                    let leader_epoch = highest.saturating_add(1);
                    commands.push(
                        BeginLeaderEpoch {
                            partition: PartitionKey { topic_id: topic.id, index }.into(),
                            leader_epoch,
                        }
                        .into(),
                    );
                    mirror.promoted_epochs.push(leader_epoch);
                    if let Some((_, ends)) = source {
                        let end = ends.get(&(Arc::clone(&topic.name), index.get()));
                        mirror
                            .promoted_offsets
                            .push(*end.ok_or("a partition was added just now; repeat the promotion")?);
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
        self.links.change(plan).await
    }
}

/// Names a partition that has not committed the records below these end offsets.
fn behind(ends: &Ends, reports: &Reports) -> Option<String> {
    ends.iter().find_map(|((topic, index), end)| {
        let cause = match reports.partition(topic, *index) {
            None => "has no leader here".to_owned(),
            Some(found) if found.is_verified && *end <= found.high_watermark => return None,
            Some(found) => match &found.problem {
                Some(problem) => format!("cannot be copied: {problem}"),
                None if found.high_watermark < *end => {
                    format!("has a lag of {} records", end - found.high_watermark)
                }
                None => "has not been compared with the source yet".to_owned(),
            },
        };
        Some(format!("{topic}-{index} {cause}"))
    })
}

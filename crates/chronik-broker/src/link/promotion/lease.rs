//! Holds mirrors in the state `promoting`, with the DENY at the source if that is requested, and releases them if the
//! promotion fails.

use std::collections::BTreeSet;
use std::pin::pin;

use chronik_link::LinkError;
use chronik_metadata::{MetadataImage, MirrorImage, MirrorState, SetMirror};
use chronik_types::ErrorCode;
use futures_util::future::{Either, select};

use super::Obstacle::{self, Permanent, Temporary};
use super::{Driver, GRACE_MS, POLL_MS, SOURCE_WAIT_MS};
use crate::link::source::View;
use crate::link::{Links, Session, deny};

/// The time after its last sign of life at which the controller ends a promotion. It is renewed after a third of that.
const LEASE_MS: i64 = 12_000;

impl Links {
    /// Returns the mirrors of failed promotions to `mirroring`, and removes their DENY from the source.
    pub(in crate::link) async fn end_promotions(
        &self,
        session: &Session,
        is_failed: &(impl Fn(&MirrorImage) -> bool + Sync),
    ) -> Result<(), LinkError> {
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
        if !self.image().mirrors_of(link).any(|it| is_denied(it)) {
            return Ok(());
        }
        let remove = async {
            let view = session.source.view(Some(Vec::new())).await?;
            // Another promotion may have taken over a DENY during that wait.
            let (mut denied, mut acls) = (BTreeSet::new(), Vec::new());
            for mirror in self.image().mirrors_of(link).filter(|it| is_denied(it)) {
                denied.insert(mirror.topic.clone());
                acls.extend(deny::added_acls(mirror));
            }
            deny::remove(session, &view.origin, acls).await.map(|()| denied)
        };
        let denied = self.within(SOURCE_WAIT_MS, remove).await?;
        let clear = |mirror: &mut MirrorImage| {
            if is_denied(mirror) && denied.contains(&mirror.topic) {
                (mirror.denies_writes, mirror.allows_everyone, mirror.deadline_ms) = (false, false, 0);
            }
        };
        self.update_mirrors(link, clear).await
    }
}

impl Driver<'_> {
    /// Makes the mirrors `promoting`, and denies writes to the source if that is requested.
    pub(super) async fn begin(&self, view: &View) -> Result<(), Obstacle> {
        if !self.request.denies_writes {
            return self.hold(&BTreeSet::new()).await;
        }
        let existing = self.denied_topics(view).await?;
        let denied = self.topics.iter().filter(|topic| !existing.contains(*topic)).cloned().collect();
        self.hold(&denied).await?;
        let acls = denied.iter().map(|topic| deny::deny_of(topic)).collect();
        self.guarded("denying writes", deny::add(self.session, &view.origin, acls)).await?.map_err(Permanent)
    }

    /// Fails if a requested DENY is missing. The end of an earlier promotion may have removed it late.
    pub(super) async fn check_denied(&self, view: &View) -> Result<(), Obstacle> {
        if !self.request.denies_writes {
            return Ok(());
        }
        let denied = self.denied_topics(view).await?;
        let open = self.topics.iter().find(|topic| !denied.contains(*topic));
        open.map_or(Ok(()), |topic| Err(Permanent(LinkError::Interrupted(topic.clone()))))
    }

    /// Allows everything but writes again on the topics that were open to everyone until they got the DENY.
    pub(super) async fn restore_access(&self) -> Result<(), LinkError> {
        let (session, mirrors) = (self.session, self.mirrors(&self.links.image())?);
        let view = session.source.view(Some(self.topics.clone())).await?;
        let is_locked = |mirror: &MirrorImage| {
            let code = view.topics.get(&*mirror.topic).map(|topic| topic.error_code);
            mirror.denies_writes && code == Some(ErrorCode::TopicAuthorizationFailed.code())
        };
        let locked = mirrors.into_iter().filter(is_locked).map(|it| it.topic).collect();
        let topics = deny::without_other_acls(session, &view.origin, locked).await?;
        let mark = |mirror: &mut MirrorImage| mirror.allows_everyone |= topics.contains(&mirror.topic);
        self.links.update_mirrors(&session.link.name, mark).await?;
        deny::add(session, &view.origin, topics.iter().map(|topic| deny::allow_of(topic)).collect()).await
    }

    pub(super) async fn denied_topics(&self, view: &View) -> Result<BTreeSet<String>, Obstacle> {
        self.guarded("reading the source's ACLs", deny::denied_topics(self.session, &view.origin))
            .await?
            .map_err(Permanent)
    }

    pub(super) fn lease(&self) -> Option<i64> {
        *self.lease_ms.lock()
    }

    /// Fails if the client no longer waits for the result.
    pub(super) fn check_awaited(&self, step: &'static str) -> Result<(), Obstacle> {
        if self.request.connection.is_closed() {
            Err(Permanent(LinkError::Abandoned))
        } else if self.request.deadline().plus_ms(GRACE_MS) <= self.links.now().monotonic {
            Err(Temporary(LinkError::Unfinished(step)))
        } else {
            Ok(())
        }
    }

    /// Waits for work for as long as the client waits, and renews the lease meanwhile.
    pub(super) async fn guarded<T>(
        &self,
        step: &'static str,
        work: impl Future<Output = T>,
    ) -> Result<T, Obstacle> {
        let mut work = pin!(work);
        loop {
            self.check_awaited(step)?;
            if self.lease().is_some_and(|lease_ms| lease_ms - self.links.now().wall.get() < LEASE_MS * 2 / 3)
            {
                self.hold(&BTreeSet::new()).await?;
            }
            if let Either::Left((outcome, _)) =
                select(work.as_mut(), pin!(self.links.cluster.sleep_ms(POLL_MS))).await
            {
                return Ok(outcome);
            }
        }
    }

    /// Returns the mirrors to `mirroring` after a failure, and adds to its cause what is left to the controller.
    pub(super) async fn release(&self, cause: LinkError) -> LinkError {
        let lease_ms = self.lease();
        let is_own = |it: &MirrorImage| {
            Some(it.deadline_ms) == lease_ms && self.topics.binary_search(&it.topic).is_ok()
        };
        let ended = self.links.within(SOURCE_WAIT_MS, self.links.end_promotions(self.session, &is_own)).await;
        let is_denied =
            ended.is_err() && self.request.denies_writes && !matches!(cause, LinkError::OutcomeUnknown(_));
        if is_denied { LinkError::StillDenied(cause.into()) } else { cause }
    }

    /// Makes the mirrors `promoting` for another lease, and records that the `denied` ones get the DENY.
    async fn hold(&self, denied: &BTreeSet<String>) -> Result<(), Obstacle> {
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
        *self.lease_ms.lock() = Some(deadline_ms);
        Ok(())
    }

    /// The mirrors of the promotion, if it can still go on. It takes them over from another promotion at its beginning.
    pub(super) fn mirrors(&self, image: &MetadataImage) -> Result<Vec<MirrorImage>, LinkError> {
        let check = |name: &String| {
            let mirror = image.topic(name).and_then(|topic| image.read_only_mirror(topic));
            let mirror = mirror.ok_or_else(|| LinkError::Superseded(name.clone()))?;
            let is_held =
                mirror.state() == MirrorState::Promoting && Some(mirror.deadline_ms) == self.lease();
            if mirror.state() == MirrorState::Stopped && !self.request.is_failover {
                Err(LinkError::Stopped { topic: name.clone(), reason: mirror.reason.clone() })
            } else if self.lease().is_some() && !is_held {
                Err(LinkError::Interrupted(name.clone()))
            } else {
                Ok(MirrorImage::clone(mirror))
            }
        };
        self.topics.iter().map(check).collect()
    }
}

//! Copies the offsets of the groups that this broker coordinates.
//!
//! A copied offset is capped at the mirror's high watermark.

mod group_configs;
mod read;
mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chronik_controller::OFFSETS_TOPIC;
use chronik_coordinator::CopiedOffset;
use chronik_link::offsets::OffsetFailure;
use chronik_link::{Address, LinkError};
use chronik_metadata::MirrorState;
use chronik_protocol::messages::{ListGroupsRequest, ListGroupsResponse};
use chronik_types::{ErrorCode, TopicId};
use futures_util::future::join_all;
use parking_lot::Mutex;

use super::report::Reports;
use super::{Links, Session, bounded, mirrors};
use crate::cluster::callback;
use crate::source_client::SourceChannel;

use read::{Group, SourceOffset, active_groups, committed_offsets, share_offsets};

/// The interval between two copies.
const INTERVAL_MS: u64 = 5_000;
/// How often a copy checks whether the one before it has ended.
const TURN_MS: u64 = 20;
/// The maximum number of groups in one request, and in one round of writes.
const GROUPS_MAX: usize = 200;

/// A group whose offsets are requested only to learn whether that is allowed.
const PROBE_GROUP: &str = "chronik-link";

/// The state of the copies of one link.
#[derive(Default)]
pub(super) struct State {
    /// Copies run one at a time, so that an older offset never replaces a newer one.
    is_running: AtomicBool,
    /// The failures of the last one.
    failures: Mutex<Vec<OffsetFailure>>,
    /// The groups that had offsets in mirrors when the source last showed them.
    readers: Mutex<BTreeSet<String>>,
    /// The groups whose configs the source has denied.
    denied_configs: Mutex<BTreeSet<String>>,
    /// The start offsets that were last set, by share group, topic id and partition.
    share_offsets: Mutex<BTreeMap<(String, TopicId, i32), i64>>,
}

impl State {
    pub(super) fn failure_count(&self) -> usize {
        self.failures.lock().len()
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        bounded(self.failures.lock().iter().map(ToString::to_string).collect())
    }
}

/// The result of a copy.
#[derive(Default)]
pub(super) struct Copied {
    /// What has failed, and may succeed in the next copy.
    pub(super) failures: Vec<OffsetFailure>,
    /// What the operator should know before a promotion.
    pub(super) notes: Vec<String>,
    /// Whether the source has listed any group.
    has_seen_groups: bool,
    /// The groups with offsets in mirrors.
    readers: BTreeSet<String>,
    /// The groups whose configs follow the source's.
    configured: BTreeSet<String>,
}

impl Copied {
    fn merge(&mut self, other: Self) {
        self.failures.extend(other.failures);
        self.notes.extend(other.notes);
        self.has_seen_groups |= other.has_seen_groups;
        self.readers.extend(other.readers);
        self.configured.extend(other.configured);
    }
}

/// Lets the next copy begin when it is dropped, even if this one is cancelled.
struct Turn<'a>(&'a AtomicBool);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

impl Links {
    /// Copies offsets until the session ends.
    pub(super) async fn keep_copying_offsets(self: Arc<Self>, session: Arc<Session>) {
        while self.pause(&session, INTERVAL_MS).await {
            if self.is_active() {
                self.copy_offsets(&session, &[]).await;
            }
        }
    }

    /// Copies the offsets of all mirrors once. Those of the `promoted` topics must not be part of an open transaction.
    pub(super) async fn copy_offsets(self: &Arc<Self>, session: &Session, promoted: &[String]) -> Copied {
        let (state, mut copied) = (&session.offset_copy, Copied::default());
        while state.is_running.swap(true, Ordering::AcqRel) {
            self.cluster.sleep_ms(TURN_MS).await;
        }
        let _turn = Turn(&state.is_running);
        let mut denials = Vec::new();
        if mirrors(&self.image(), &session.link.name).any(|(mirror, _)| mirror.state().is_copying()) {
            match session.source.view(Some(Vec::new())).await {
                Ok(view) if view.cluster_id == session.link.source_cluster_id => {
                    let requests: Vec<_> =
                        view.brokers.values().map(|it| self.copy_offsets_at(session, it, promoted)).collect();
                    for result in join_all(requests).await {
                        match result {
                            Ok(part) => copied.merge(part),
                            Err(cause) => copied.failures.push(OffsetFailure::Source(cause)),
                        }
                    }
                    if copied.failures.is_empty() {
                        self.forget_other_groups(session, &copied).await;
                        denials = find_denials(session, &view.origin, &copied).await;
                    }
                }
                Ok(view) => {
                    copied.failures.push(OffsetFailure::Source(LinkError::OtherCluster(view.cluster_id)));
                }
                Err(cause) => copied.failures.push(OffsetFailure::Source(cause)),
            }
        }
        // Access may be withheld on purpose, so a denial does not prevent a promotion.
        copied.notes.extend(denials.iter().map(ToString::to_string));
        let failures = [&copied.failures[..], &denials].concat();
        if let Some(first) = failures.first().filter(|_| state.failure_count() == 0) {
            tracing::warn!("Link '{}' will retry: {first}", session.link.name);
        }
        *state.failures.lock() = failures;
        copied
    }

    /// Copies the offsets of the groups that one broker of the source coordinates.
    async fn copy_offsets_at(
        self: &Arc<Self>,
        session: &Session,
        address: &Address,
        promoted: &[String],
    ) -> Result<Copied, LinkError> {
        let (source, to) = (&session.source, (address, SourceChannel::Groups));
        let version = source.version::<ListGroupsRequest>(to, (0, 5)).await?;
        let mut listed: ListGroupsResponse =
            source.call_in(to, version, &ListGroupsRequest::default()).await?;
        if listed.error_code != 0 {
            return Err(LinkError::Code(listed.error_code));
        }
        let mut copied = Copied { has_seen_groups: !listed.groups.is_empty(), ..Copied::default() };
        listed.groups.retain(|group| session.group_filter.is_match(&group.group_id));
        if !listed.groups.is_empty() {
            let (done, created) = callback();
            self.controller.with_internal_topic(OFFSETS_TOPIC, move || done(()));
            created.await;
        }
        let (mut share_ids, mut group_ids) = (Vec::new(), Vec::new());
        for group in &listed.groups {
            match self.groups.coordinates(&group.group_id) {
                Some(true) if group.group_type.eq_ignore_ascii_case("share") => {
                    share_ids.push(group.group_id.clone());
                }
                Some(true) => group_ids.push(group.group_id.clone()),
                Some(false) => {}
                None => copied.failures.push(OffsetFailure::NoCoordinator { group: group.group_id.clone() }),
            }
        }
        let (mut reports, mut moving) = (None, BTreeSet::new());
        let types = listed.groups.iter().map(|it| (&*it.group_id, &*it.group_type)).collect();
        let chunks = group_ids
            .chunks(GROUPS_MAX)
            .map(|ids| (ids, false))
            .chain(share_ids.chunks(GROUPS_MAX).map(|ids| (ids, true)));
        for (ids, are_share_groups) in chunks.collect::<Vec<_>>() {
            let groups = if are_share_groups {
                share_offsets(session, address, ids).await?
            } else {
                committed_offsets(session, address, ids, !promoted.is_empty()).await?
            };
            let is_moving =
                |group: &&Group| group.offsets.iter().any(|it| promoted.binary_search(&it.name).is_ok());
            moving.extend(groups.iter().filter(is_moving).map(|group| group.id.clone()));
            copied.merge(
                self.copy_group_configs((session, address), (&groups, &types), !promoted.is_empty()).await,
            );
            if reports.is_none() {
                reports = Some(self.reports(session, None).await);
            }
            let Some(reports) = &reports else { continue };
            let writes: Vec<_> =
                groups.into_iter().map(|group| self.store(session, group, reports, promoted)).collect();
            for stored in join_all(writes).await {
                copied.merge(stored);
            }
        }
        listed.groups.retain(|group| moving.contains(&group.group_id));
        for id in active_groups(session, address, listed.groups).await? {
            copied.notes.push(format!(
                "Group '{id}' is still active at the source; stop its members, because offsets that they commit \
                 there after the promotion are not copied"
            ));
        }
        Ok(copied)
    }

    /// Stores a group's offsets in mirrors, at most at their high watermarks.
    async fn store(&self, session: &Session, group: Group, reports: &Reports, promoted: &[String]) -> Copied {
        let (image, id, mut copied) = (self.image(), &group.id, Copied::default());
        let (mut offsets, mut left_behind, mut is_promoted) = (Vec::new(), BTreeSet::new(), false);
        let mut failure = (group.error_code != 0)
            .then(|| OffsetFailure::Group { group: id.clone(), cause: LinkError::Code(group.error_code) });
        for SourceOffset { name, partition, offset, metadata } in group.offsets {
            let topic = image.topic(&name);
            let mirror =
                topic.and_then(|topic| image.mirror(topic)).filter(|mirror| mirror.link == session.link.name);
            let is_named = promoted.binary_search(&name).is_ok();
            is_promoted |= is_named;
            if !is_named && mirror.is_none_or(|mirror| mirror.state() != MirrorState::Promoted) {
                left_behind.insert(name.clone());
            }
            let Some(topic) = topic.filter(|_| mirror.is_some_and(|mirror| mirror.state().is_copying()))
            else {
                continue;
            };
            match (offset, reports.partition(&name, partition)) {
                (Ok(..0), _) => {}
                (Ok(offset), Some(report)) => {
                    let (topic_id, offset) = (topic.id, offset.min(report.high_watermark));
                    offsets.push(CopiedOffset {
                        topic: Arc::clone(&topic.name),
                        topic_id,
                        partition,
                        offset,
                        metadata,
                    });
                }
                _ if !promoted.is_empty() && !is_named => {}
                (Ok(_), None) => {
                    failure = Some(OffsetFailure::NoLeader {
                        group: id.clone(),
                        partition: (name.into(), partition),
                    });
                }
                (Err(code), _) => {
                    failure = Some(OffsetFailure::Partition {
                        group: id.clone(),
                        partition: (name.into(), partition),
                        cause: LinkError::Code(code),
                    });
                }
            }
        }
        if is_promoted && !left_behind.is_empty() {
            let names = left_behind.into_iter().take(10).collect::<Vec<_>>().join(", ");
            copied.notes.push(format!("Group '{id}' also reads topics that are not promoted: {names}"));
        }
        copied.readers.extend((!offsets.is_empty()).then(|| id.clone()));
        let code = if group.is_share {
            self.store_start_offsets(session, id, offsets).await
        } else {
            self.commit(id, offsets).await
        };
        if code == ErrorCode::NonEmptyGroup.code() {
            copied.notes.extend(is_promoted.then(|| {
                format!("Group '{id}' is in use here, so it keeps its offsets instead of the source's")
            }));
        } else if code != 0 {
            let error = ErrorCode::from_code(code).map_or("an error", ErrorCode::name);
            failure = Some(OffsetFailure::Store { group: id.clone(), error });
        }
        copied.failures.extend(failure);
        copied
    }
}

/// Whether the link lacks the permission to describe groups in general.
pub(super) async fn are_groups_denied(session: &Session, address: &Address) -> Result<bool, LinkError> {
    let groups = committed_offsets(session, address, &[PROBE_GROUP.to_owned()], false).await?;
    Ok(groups.iter().any(|group| group.error_code == ErrorCode::GroupAuthorizationFailed.code()))
}

/// Finds out whether groups are missing from a copy because the link may not describe them. The source omits such groups
/// from its list without an error. Any of its brokers reports a denial, even if it is not the coordinator.
async fn find_denials(session: &Session, address: &Address, copied: &Copied) -> Vec<OffsetFailure> {
    let (readers, code) = (&session.offset_copy.readers, ErrorCode::GroupAuthorizationFailed.code());
    let mut ids: Vec<_> = readers.lock().difference(&copied.readers).take(GROUPS_MAX).cloned().collect();
    ids.extend((session.wants_groups() && !copied.has_seen_groups).then(|| PROBE_GROUP.to_owned()));
    let probed =
        if ids.is_empty() { Ok(Vec::new()) } else { committed_offsets(session, address, &ids, false).await };
    let groups = match probed {
        Ok(groups) => groups,
        Err(cause) => return vec![OffsetFailure::Source(cause)],
    };
    let (mut known, mut denials) = (copied.readers.clone(), Vec::new());
    for Group { id, .. } in groups.into_iter().filter(|group| group.error_code == code) {
        if id == PROBE_GROUP {
            denials.push(OffsetFailure::NoAccess(LinkError::Code(code)));
        } else {
            known.insert(id.clone());
            denials.push(OffsetFailure::Group { group: id, cause: LinkError::Code(code) });
        }
    }
    *readers.lock() = known;
    denials
}

//! Copies the offsets of the groups that this broker coordinates.
//!
//! A copied offset is capped at the mirror's high watermark.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chronik_controller::OFFSETS_TOPIC;
use chronik_coordinator::{CopiedOffset, Response, StateResult};
use chronik_metadata::MirrorState;
use chronik_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use chronik_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use chronik_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use chronik_protocol::messages::{
    AlterShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse,
    ListGroupsRequest, ListGroupsResponse, OffsetFetchRequest, OffsetFetchResponse,
};
use chronik_share::{SharePartitionId, StateRequest};
use chronik_types::ErrorCode;
use futures_util::future::join_all;
use parking_lot::Mutex;

use super::report::Reports;
use super::source::{Address, SourcePartition, describe_error};
use super::{Links, Session, bounded, mirrors};
use crate::cluster::callback;
use crate::source_client::SourceChannel;

/// The interval between two copies.
const INTERVAL_MS: u64 = 5_000;
/// How often a copy checks whether the one before it has ended.
const TURN_MS: u64 = 20;
/// The maximum number of groups in one request, and in one round of writes.
const GROUPS_MAX: usize = 200;
/// The first version of `OffsetFetch` with several groups, which is also the last that is used.
const BATCH_VERSION: i16 = 8;
/// The first version of `OffsetFetch` that can wait for transactions.
const STABLE_VERSION: i16 = 7;

/// A group whose offsets are requested only to learn whether that is allowed.
const PROBE_GROUP: &str = "chronik-link";

/// The state of the copies of one link.
#[derive(Default)]
pub(super) struct State {
    /// Copies run one at a time, so that an older offset never replaces a newer one.
    is_running: AtomicBool,
    /// The warnings of the last one.
    pub(super) warnings: Mutex<Vec<String>>,
    /// The start offsets that were last set, by share group, topic and partition.
    share_offsets: Mutex<BTreeMap<(String, SourcePartition), i64>>,
}

/// The result of a copy.
#[derive(Default)]
pub(super) struct Copied {
    /// What has failed, and may succeed in the next copy.
    pub(super) failures: Vec<String>,
    /// What the operator should know before a promotion.
    pub(super) notes: Vec<String>,
    /// Whether the source has listed any group.
    has_seen_groups: bool,
}

/// Lets the next copy begin when it is dropped, even if this one is cancelled.
struct Turn<'a>(&'a AtomicBool);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// A group of the source.
struct Group {
    id: String,
    is_share: bool,
    /// The topic, partition, offset or error, and metadata of each offset.
    offsets: Vec<(String, i32, Result<i64, i16>, String)>,
    error_code: i16,
}

/// Converts the topics of either form of an `OffsetFetch` response.
macro_rules! group_of {
    ($id:expr, $response:expr) => {{
        let offsets = $response.topics.into_iter().flat_map(|topic| {
            topic.partitions.into_iter().map(move |it| {
                let offset = if it.error_code == 0 { Ok(it.committed_offset) } else { Err(it.error_code) };
                (topic.name.clone(), it.partition_index, offset, it.metadata.unwrap_or_default())
            })
        });
        Group { id: $id, is_share: false, offsets: offsets.collect(), error_code: $response.error_code }
    }};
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
        let mut denial = None;
        if mirrors(&self.image(), &session.link.name).any(|(mirror, _)| mirror.state().is_copying()) {
            match session.source.view(Some(Vec::new())).await {
                Ok(view) if view.cluster_id == session.link.source_cluster_id => {
                    for address in view.brokers.values() {
                        let result = self.copy_offsets_at(session, address, promoted, &mut copied).await;
                        copied
                            .failures
                            .extend(result.err().map(|cause| format!("Cannot copy group offsets: {cause}")));
                    }
                    if !copied.has_seen_groups {
                        denial = find_denial(session, &view.origin).await;
                    }
                }
                Ok(_) => copied
                    .failures
                    .push("Cannot copy group offsets: the source is another cluster".to_owned()),
                Err(cause) => copied.failures.push(format!("Cannot copy group offsets: {cause}")),
            }
        }
        copied.failures = bounded(copied.failures);
        *state.warnings.lock() = copied.failures.iter().chain(&denial).cloned().collect();
        copied.notes.extend(denial);
        copied
    }

    /// Copies the offsets of the groups that one broker of the source coordinates.
    async fn copy_offsets_at(
        self: &Arc<Self>,
        session: &Session,
        address: &Address,
        promoted: &[String],
        copied: &mut Copied,
    ) -> Result<(), String> {
        let (source, to) = (&session.source, (address, SourceChannel::Groups));
        let version = source.version::<ListGroupsRequest>(to, (0, 5)).await?;
        let mut listed: ListGroupsResponse =
            source.call_in(to, version, &ListGroupsRequest::default()).await?;
        if listed.error_code != 0 {
            return Err(describe_error(listed.error_code));
        }
        copied.has_seen_groups |= !listed.groups.is_empty();
        listed.groups.retain(|group| session.group_filter.is_match(&group.group_id));
        if !listed.groups.is_empty() {
            let (done, created) = callback();
            self.controller.with_internal_topic(OFFSETS_TOPIC, move || done(()));
            created.await;
        }
        let (mut share_ids, mut group_ids) = (Vec::new(), Vec::new());
        for group in listed.groups {
            match self.groups.coordinates(&group.group_id) {
                Some(true) if group.group_type.eq_ignore_ascii_case("share") => {
                    share_ids.push(group.group_id);
                }
                Some(true) => group_ids.push(group.group_id),
                Some(false) => {}
                None => copied.failures.push(format!("Group '{}' has no coordinator here", group.group_id)),
            }
        }
        let mut reports = None;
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
            if reports.is_none() {
                reports = Some(self.reports(session, None).await);
            }
            let Some(reports) = &reports else { continue };
            let writes: Vec<_> =
                groups.into_iter().map(|group| self.store(session, group, reports, promoted)).collect();
            for Copied { failures, notes, .. } in join_all(writes).await {
                copied.failures.extend(failures);
                copied.notes.extend(notes);
            }
        }
        Ok(())
    }

    /// Stores a group's offsets in mirrors, at most at their high watermarks.
    async fn store(&self, session: &Session, group: Group, reports: &Reports, promoted: &[String]) -> Copied {
        let (image, id, mut copied) = (self.image(), &group.id, Copied::default());
        let (mut offsets, mut left_behind, mut is_promoted) = (Vec::new(), BTreeSet::new(), false);
        let mut failure = (group.error_code != 0).then(|| describe_error(group.error_code));
        for (name, partition, offset, metadata) in group.offsets {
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
                (Ok(_), None) => failure = Some(format!("{name}-{partition} has no leader here")),
                (Err(code), _) => failure = Some(format!("for {name}-{partition}, {}", describe_error(code))),
            }
        }
        if is_promoted && !left_behind.is_empty() {
            let names = left_behind.into_iter().take(10).collect::<Vec<_>>().join(", ");
            copied.notes.push(format!("Group '{id}' also reads topics that are not promoted: {names}"));
        }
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
            failure = Some(format!(
                "storing them returned {}",
                ErrorCode::from_code(code).map_or("an error", ErrorCode::name)
            ));
        }
        copied
            .failures
            .extend(failure.map(|cause| format!("Cannot copy the offsets of group '{id}': {cause}")));
        copied
    }

    /// Returns the error code.
    async fn commit(&self, id: &str, copies: Vec<CopiedOffset>) -> i16 {
        if copies.is_empty() {
            return 0;
        }
        let (done, response) = callback();
        self.groups
            .run_own(id, done, |coordinator, now, caller| coordinator.copy_offsets(now, caller, id, copies));
        let Some(Response::OffsetCommit(response)) = response.await else {
            return ErrorCode::NotCoordinator.code();
        };
        response
            .topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .map(|it| it.error_code)
            .find(|code| *code != 0)
            .unwrap_or(0)
    }

    /// A share group's start offsets here, in the partitions of these copies.
    async fn start_offsets(&self, id: &str, copies: &[CopiedOffset]) -> Vec<Result<i64, ErrorCode>> {
        if copies.is_empty() {
            return Vec::new();
        }
        let request = |it: &CopiedOffset| {
            let partition = SharePartitionId { group: id.into(), topic_id: it.topic_id, index: it.partition };
            (partition, StateRequest::Summarize)
        };
        let (done, states) = callback::<Vec<StateResult>>();
        self.share_states.call_all(self.now(), copies.iter().map(request).collect(), move |_, all| done(all));
        let states = states.await.unwrap_or_else(|| vec![Err(ErrorCode::NotCoordinator)]);
        states.into_iter().map(|state| state.map(|state| state.start_offset)).collect()
    }

    /// Resets a share group to the start offsets that have changed. Returns the error code.
    async fn store_start_offsets(&self, session: &Session, id: &str, mut copies: Vec<CopiedOffset>) -> i16 {
        let (stored, key) = (&session.offset_copy.share_offsets, |it: &CopiedOffset| {
            (id.to_owned(), (Arc::clone(&it.topic), it.partition))
        });
        copies.retain(|copy| stored.lock().get(&key(copy)) != Some(&copy.offset));
        // After a restart, it is unknown whether the group has advanced here. If it has, it must not be rewound.
        let (known, unknown): (Vec<_>, Vec<_>) =
            copies.into_iter().partition(|copy| stored.lock().contains_key(&key(copy)));
        copies = known;
        for (current, copy) in self.start_offsets(id, &unknown).await.into_iter().zip(unknown) {
            match current {
                Ok(current) if copy.offset <= current => drop(stored.lock().insert(key(&copy), copy.offset)),
                Ok(_) => copies.push(copy),
                Err(error) => return error.code(),
            }
        }
        copies.sort_by(|one, other| one.topic.cmp(&other.topic));
        if copies.is_empty() {
            return 0;
        }
        let topic = |of_topic: &[CopiedOffset]| AlterShareGroupOffsetsRequestTopic {
            topic_name: of_topic.first().map(|first| first.topic.to_string()).unwrap_or_default(),
            partitions: (of_topic.iter())
                .map(|it| AlterShareGroupOffsetsRequestPartition {
                    partition_index: it.partition,
                    start_offset: it.offset,
                })
                .collect(),
        };
        let topics = copies.chunk_by(|one, other| one.topic == other.topic).map(topic).collect();
        let (request, (done, response)) =
            (AlterShareGroupOffsetsRequest { group_id: id.to_owned(), topics }, callback());
        let topics = self.groups.topics();
        self.groups.run_own(id, done, |coordinator, now, caller| {
            coordinator.alter_share_group_offsets(now, caller, &request, &topics)
        });
        let Some(Response::AlterShareGroupOffsets(response)) = response.await else {
            return ErrorCode::NotCoordinator.code();
        };
        let codes = response.responses.iter().flat_map(|topic| &topic.partitions).map(|it| it.error_code);
        let code = codes.chain([response.error_code]).find(|code| *code != 0).unwrap_or(0);
        // A group that is in use here is not reset later to where the source was at that time.
        if code == 0 || code == ErrorCode::NonEmptyGroup.code() {
            stored.lock().extend(copies.iter().map(|copy| (key(copy), copy.offset)));
        }
        code
    }
}

/// Returns a warning if the link may not describe groups. The source then lists none, without an error.
async fn find_denial(session: &Session, address: &Address) -> Option<String> {
    let code =
        committed_offsets(session, address, &[PROBE_GROUP.to_owned()], false).await.ok()?.pop()?.error_code;
    (code == ErrorCode::GroupAuthorizationFailed.code())
        .then(|| format!("No group offsets are copied, because {}", describe_error(code)))
}

async fn committed_offsets(
    session: &Session,
    address: &Address,
    ids: &[String],
    is_stable: bool,
) -> Result<Vec<Group>, String> {
    let (source, to) = (&session.source, (address, SourceChannel::Groups));
    let version = source.version::<OffsetFetchRequest>(to, (2, BATCH_VERSION)).await?;
    let mut request =
        OffsetFetchRequest { require_stable: is_stable && STABLE_VERSION <= version, ..Default::default() };
    if version == BATCH_VERSION {
        let all_topics = |id: &String| OffsetFetchRequestGroup {
            group_id: id.clone(),
            topics: None,
            ..Default::default()
        };
        request.groups = ids.iter().map(all_topics).collect();
        let response: OffsetFetchResponse = source.call_in(to, version, &request).await?;
        return Ok(response.groups.into_iter().map(|group| group_of!(group.group_id, group)).collect());
    }
    let mut groups = Vec::new();
    for id in ids {
        (request.group_id, request.topics) = (id.clone(), None);
        let response: OffsetFetchResponse = source.call_in(to, version, &request).await?;
        groups.push(group_of!(id.clone(), response));
    }
    Ok(groups)
}

async fn share_offsets(session: &Session, address: &Address, ids: &[String]) -> Result<Vec<Group>, String> {
    let (source, to) = (&session.source, (address, SourceChannel::Groups));
    let version = source.version::<DescribeShareGroupOffsetsRequest>(to, (0, 0)).await?;
    let groups = ids
        .iter()
        .map(|id| DescribeShareGroupOffsetsRequestGroup { group_id: id.clone(), topics: None })
        .collect();
    let response: DescribeShareGroupOffsetsResponse =
        source.call_in(to, version, &DescribeShareGroupOffsetsRequest { groups }).await?;
    let groups = response.groups.into_iter().map(|group| {
        let offsets = group.topics.into_iter().flat_map(|topic| {
            topic.partitions.into_iter().map(move |it| {
                let offset = if it.error_code == 0 { Ok(it.start_offset) } else { Err(it.error_code) };
                (topic.topic_name.clone(), it.partition_index, offset, String::new())
            })
        });
        Group { id: group.group_id, is_share: true, offsets: offsets.collect(), error_code: group.error_code }
    });
    Ok(groups.collect())
}

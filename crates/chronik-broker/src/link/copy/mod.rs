//! Copies the records of the mirrored partitions that this broker leads.
//!
//! One task per link assigns the partitions to their leaders at the source. One task per such leader fetches them
//! (`fetcher`). A partition that fails is unassigned, and must find its last batch at the source again before it
//! continues (`batches`).

mod batches;
mod fetcher;
mod recovery;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_metadata::{MetadataImage, MirrorImage, PartitionKey};
use chronik_types::{ErrorCode, LeaderEpoch, MonotonicMs, Offset, TopicId};
use parking_lot::Mutex;

use super::source::{Address, View, describe_error};
use super::{LinkStats, Links, Session, mirrors};
use crate::partition::Partition;

/// The interval at which changes are looked for.
const TICK_MS: u64 = 50;
/// The interval of the checks that visit all partitions.
const CHECK_MS: u64 = 1_000;
/// The range of the delay before unassigned partitions are tried again, which doubles while some remain.
const RETRY_MS: (u64, u64) = (100, 2_000);
/// The age at which the source's metadata is read again, even though nothing has failed.
const VIEW_AGE_MS_MAX: u64 = 30_000;
/// How long a topic must be missing at the source to count as deleted. A broker's metadata may be outdated.
const MISSING_MS_MAX: u64 = 5_000;
/// How long a caught-up mirror may have a transaction open that has ended at the source.
const UNSTABLE_MS_MAX: u64 = 30_000;

/// The partitions that this broker copies for one link.
#[derive(Default)]
pub(super) struct Copier(Mutex<State>);

#[derive(Default)]
struct State {
    parts: BTreeMap<PartitionKey, Part>,
    /// For each running fetcher, the partitions whose fetch offsets or assignments have changed.
    fetchers: BTreeMap<Address, BTreeSet<PartitionKey>>,
    has_unassigned: bool,
    /// The topics to stop, with the reasons.
    stops: BTreeMap<Arc<str>, String>,
    /// The number of brokers that lead partitions of the link, and share its rate.
    broker_count: u64,
    /// Until when the copied bytes use up this broker's share of the rate, in microseconds.
    spent_until_us: u64,
    copied_bytes: u64,
}

/// Where a partition is fetched.
#[derive(Clone, PartialEq, Eq)]
struct Assignment {
    address: Address,
    leader_epoch: i32,
    topic_id: TopicId,
}

/// A partition that this broker leads in one epoch.
struct Part {
    partition: Arc<Partition>,
    epoch: LeaderEpoch,
    assignment: Option<Assignment>,
    /// Whether its last batch was found at the source since it was assigned.
    is_verified: bool,
    /// Why it is not copied, until a fetch succeeds.
    problem: Option<String>,
    /// The source's log start offset, last stable offset and high watermark at the last fetch, or −1.
    source_offsets: (i64, i64, i64),
    /// The wall-clock time at which it was last known to be fetched.
    fetched_at_ms: Option<i64>,
    /// Whether it was not fetched for so long that the source may have dropped tombstones, and has not caught up since.
    may_miss_tombstones: bool,
    /// The log end offset that must be committed before more is fetched, and the bytes appended after it.
    window: (Offset, u64),
    /// The number of fetches in a row that have found no batch below the source's high watermark.
    empty_count: u32,
    unstable_since: Option<MonotonicMs>,
}

/// What a leader knows about the source of its partition.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) source_end_offset: Option<i64>,
    pub(super) is_verified: bool,
    pub(super) problem: Option<String>,
}

impl Part {
    fn new(partition: Arc<Partition>) -> Self {
        Self {
            epoch: partition.leader_epoch(),
            assignment: None,
            is_verified: false,
            problem: None,
            source_offsets: (-1, -1, -1),
            fetched_at_ms: partition.log().last_append_ms(),
            may_miss_tombstones: false,
            window: (Offset::ZERO, 0),
            empty_count: 0,
            unstable_since: None,
            partition,
        }
    }
}

impl State {
    /// Makes a partition's fetcher look at it again.
    fn mark_changed(&mut self, key: PartitionKey) {
        let assignment = self.parts.get(&key).and_then(|part| part.assignment.as_ref());
        if let Some(changed) = assignment.and_then(|it| self.fetchers.get_mut(&it.address)) {
            changed.insert(key);
        }
    }

    /// Stops fetching a partition until the source's metadata has been read again.
    fn unassign(&mut self, key: PartitionKey, problem: Option<String>) {
        self.mark_changed(key);
        if let Some(part) = self.parts.get_mut(&key) {
            (part.assignment, part.is_verified, self.has_unassigned) = (None, false, true);
            part.problem = problem.or(part.problem.take());
        }
    }
}

impl Copier {
    pub(super) fn progress(&self, key: PartitionKey) -> Progress {
        let state = self.0.lock();
        let part = state.parts.get(&key).filter(|part| part.epoch == part.partition.leader_epoch());
        part.map_or_else(Progress::default, |part| Progress {
            source_end_offset: Some(part.source_offsets.2).filter(|end| 0 <= *end),
            is_verified: part.is_verified,
            problem: part.problem.clone(),
        })
    }

    pub(super) fn stats(&self, name: &str) -> LinkStats {
        let (state, mut lags) = (self.0.lock(), BTreeMap::<_, u64>::new());
        for Part { partition, source_offsets, .. } in state.parts.values() {
            let lag = source_offsets.2.saturating_sub(partition.high_watermark().get().max(source_offsets.0));
            *lags.entry(Arc::clone(&partition.topic)).or_default() += lag.max(0).cast_unsigned();
        }
        LinkStats {
            name: name.to_owned(),
            copied_bytes: state.copied_bytes,
            problem_count: state.parts.values().filter(|part| part.problem.is_some()).count(),
            lag_records: lags.into_iter().collect(),
        }
    }
}

/// Why a mirror cannot continue with the source in a view, if that is so.
pub(super) fn mismatch(session: &Session, view: &View, mirror: &MirrorImage) -> Option<String> {
    let (link, topic, expected) = (&session.link, &mirror.topic, mirror.source_topic_id.get());
    if view.cluster_id != link.source_cluster_id {
        return Some(format!(
            "the source's address now belongs to another cluster, with the cluster id {} instead of {}; correct it with \
             `chronik link alter`, and then resume",
            view.cluster_id, link.source_cluster_id
        ));
    }
    let id = view.topics.get(&**topic).map(|found| found.id).filter(|id| *id != TopicId::ZERO);
    id.filter(|id| expected != TopicId::ZERO && *id != expected).map(|id| {
        format!(
            "the topic was recreated at the source, with the topic id {id} instead of {expected}; keep these records \
             with `chronik link promote --failover`, or replace them with `chronik link resume --truncate`"
        )
    })
}

impl Links {
    /// Keeps the partitions of a link assigned, until its session ends.
    pub(super) async fn copy_records(self: Arc<Self>, session: Arc<Session>) {
        let (mut seen, mut missing_since, mut logged) = (None, BTreeMap::new(), None);
        let (mut check_at, mut viewed_at, mut retry_ms) = (MonotonicMs(0), MonotonicMs(0), 0);
        while self.pause(&session, TICK_MS).await {
            let (image, now) = (self.image(), self.now().monotonic);
            let changes =
                Some((image.links_changed_at(), self.partition_change_count.load(Ordering::Acquire)));
            if !self.is_active() {
                continue;
            }
            if std::mem::replace(&mut seen, changes) != changes && !self.follow_image(&session, &image) {
                // Some partitions do not have their roles yet.
                seen = None;
            }
            if check_at <= now {
                check_at = now.plus_ms(CHECK_MS);
                follow_source_offsets(&mut session.copier.0.lock(), now);
            }
            let stops = std::mem::take(&mut session.copier.0.lock().stops);
            self.stop(&session.link.name, &stops).await;
            let has_unassigned = session.copier.0.lock().has_unassigned;
            if now.since_ms(viewed_at) < if has_unassigned { retry_ms } else { VIEW_AGE_MS_MAX } {
                continue;
            }
            // A partition that fails again and again is assigned in between.
            let is_repeated = now.since_ms(viewed_at) < RETRY_MS.1 + 2 * CHECK_MS;
            retry_ms = if is_repeated { (2 * retry_ms).clamp(RETRY_MS.0, RETRY_MS.1) } else { RETRY_MS.0 };
            let problem = session.copier.0.lock().parts.values().find_map(|part| part.problem.clone());
            if let Some(problem) = problem.as_ref().filter(|_| retry_ms == RETRY_MS.1 && problem != logged) {
                tracing::warn!(
                    "Link '{}' cannot copy some partitions; will retry: {problem}",
                    session.link.name
                );
            }
            logged = if retry_ms == RETRY_MS.1 { problem } else { None };
            self.assign(&session, &mut missing_since).await;
            viewed_at = self.now().monotonic;
        }
    }

    /// Updates the partitions to those that this broker leads. Returns false if some cannot be copied yet.
    fn follow_image(&self, session: &Session, image: &MetadataImage) -> bool {
        let (mut led, mut leaders, mut is_complete) = (BTreeMap::new(), BTreeSet::new(), true);
        for (_, topic) in mirrors(image, &session.link.name).filter(|(mirror, _)| mirror.state().is_copying())
        {
            for (index, state) in topic.partitions() {
                leaders.extend(state.leader);
                if state.leader == Some(self.cluster.node_id()) {
                    match self.partitions.partition_of(topic, index) {
                        Ok(partition)
                            if partition.is_mirror() && state.leader_epoch <= partition.leader_epoch() =>
                        {
                            led.insert(partition.key(), partition);
                        }
                        Ok(_) | Err(_) => is_complete = false,
                    }
                }
            }
        }
        let mut state = session.copier.0.lock();
        state.broker_count = leaders.len() as u64;
        let is_over = |(key, part): &(&PartitionKey, &Part)| {
            led.get(key).is_none_or(|it| it.leader_epoch() != part.epoch || !Arc::ptr_eq(it, &part.partition))
        };
        for key in state.parts.iter().filter(is_over).map(|(key, _)| *key).collect::<Vec<_>>() {
            state.mark_changed(key);
            state.parts.remove(&key);
        }
        for (key, partition) in led {
            state.has_unassigned |= !state.parts.contains_key(&key);
            state.parts.entry(key).or_insert_with(|| Part::new(partition));
        }
        is_complete
    }

    /// Reads the source's metadata, and assigns each partition to its leader there.
    async fn assign(
        self: &Arc<Self>,
        session: &Arc<Session>,
        missing_since: &mut BTreeMap<Arc<str>, MonotonicMs>,
    ) {
        let topics = session
            .copier
            .0
            .lock()
            .parts
            .values()
            .map(|it| it.partition.topic.to_string())
            .collect::<BTreeSet<_>>();
        if topics.is_empty() {
            session.copier.0.lock().has_unassigned = false;
            return;
        }
        let view = session.source.view(Some(topics.into_iter().collect())).await;
        let (image, now, mut state) = (self.image(), self.now().monotonic, session.copier.0.lock());
        let missing_before = std::mem::take(missing_since);
        let keys: Vec<_> =
            state.parts.iter().map(|(key, part)| (*key, Arc::clone(&part.partition.topic))).collect();
        state.has_unassigned = false;
        for (key, name) in keys {
            let view = match &view {
                Ok(view) => view,
                Err(_) if state.parts.get(&key).is_some_and(|part| part.assignment.is_some()) => continue,
                Err(cause) => {
                    state.unassign(key, Some(cause.clone()));
                    continue;
                }
            };
            let error_code = view.topics.get(&name).map(|topic| topic.error_code);
            let mut stop = image.mirror_named(&name).and_then(|mirror| mismatch(session, view, mirror));
            if error_code == Some(ErrorCode::UnknownTopicOrPartition.code()) {
                let since = missing_before.get(&name).copied().unwrap_or(now);
                missing_since.insert(Arc::clone(&name), since);
                let deleted = "the topic was deleted at the source; keep these records with `chronik link promote \
                               --failover`, or delete the topic here";
                stop = stop.or_else(|| (MISSING_MS_MAX <= now.since_ms(since)).then(|| deleted.to_owned()));
            }
            let leader =
                view.leader(&name, key.index.get()).zip(view.topics.get(&name)).filter(|_| stop.is_none());
            let Some(((address, leader_epoch), topic)) = leader else {
                let code =
                    error_code.filter(|code| *code != 0).unwrap_or(ErrorCode::LeaderNotAvailable.code());
                state.unassign(key, Some(describe_error(code)));
                state.stops.extend(stop.map(|reason| (name, reason)));
                continue;
            };
            let assignment = Some(Assignment { address: address.clone(), leader_epoch, topic_id: topic.id });
            if state.parts.get(&key).is_some_and(|part| part.assignment == assignment) {
                continue;
            }
            state.mark_changed(key);
            if let Some(part) = state.parts.get_mut(&key) {
                (part.assignment, part.is_verified) = (assignment, false);
            }
            if !state.fetchers.contains_key(address) {
                state.fetchers.insert(address.clone(), BTreeSet::new());
                self.executor.spawn(Arc::clone(self).fetch_from(Arc::clone(session), address.clone()));
            }
            state.mark_changed(key);
        }
    }
}

/// Follows the source's log start offsets, and stops a mirror that lacks a transaction marker.
fn follow_source_offsets(state: &mut State, now: MonotonicMs) {
    for part in state.parts.values_mut().filter(|part| part.is_verified) {
        let (partition, log, (start, stable, end)) =
            (&part.partition, part.partition.log(), part.source_offsets);
        let start = Offset(start).min(partition.high_watermark());
        // A tiered mirror has its own retention.
        if log.log_start_offset() < start && partition.is_mirror() && !log.config().is_tiered {
            partition.trim(start, "its link".into(), Box::new(drop));
        }
        let is_caught_up = end <= partition.high_watermark().get();
        let open = log
            .first_unstable_offset()
            .filter(|_| is_caught_up && partition.last_stable_offset().get() < stable);
        part.unstable_since = open.map(|_| part.unstable_since.unwrap_or(now));
        if let Some(first) =
            open.filter(|_| UNSTABLE_MS_MAX <= now.since_ms(part.unstable_since.unwrap_or(now)))
        {
            let reason = format!(
                "the transaction at offset {first} of partition {} has ended at the source, which no longer has its \
                 marker; delete the topic here, and copy it again with `chronik link resume`",
                partition.index
            );
            state.stops.insert(Arc::clone(&partition.topic), reason);
        }
    }
}

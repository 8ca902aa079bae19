//! Copies the records of the mirrored partitions that this broker leads.
//!
//! One task per link assigns the partitions to their leaders at the source (`assign`). One task per such leader fetches
//! them (`fetcher`), and hands each to a job (`append`). The rules are in [`chronik_link::copy`].

mod append;
mod assign;
mod fetcher;
mod local;
mod recovery;
mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_link::StopReason;
use chronik_link::copy::PartitionCopy;
use chronik_metadata::{MetadataImage, PartitionKey};
use chronik_types::{MonotonicMs, TimestampMs};

use super::{Links, Session, mirrors};

pub(super) use assign::mismatch;
use local::mirror_log;
pub(super) use state::Copier;
use state::Part;

/// The interval at which changes are looked for.
const TICK_MS: u64 = 50;
/// The interval of the checks that visit all partitions.
const CHECK_MS: u64 = 1_000;
/// The range of the delay before unassigned partitions are tried again, which doubles while some remain.
const RETRY_MS_MIN: u64 = 100;
const RETRY_MS_MAX: u64 = 2_000;
/// The age at which the source's metadata is read again, even though nothing has failed.
const VIEW_AGE_MS_MAX: u64 = 30_000;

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
                self.follow_source_offsets(&mut session.copier.lock(), now);
            }
            let stops = std::mem::take(&mut session.copier.lock().stops);
            self.stop(&session.link.name, &stops).await;
            let has_unassigned = session.copier.lock().has_unassigned;
            if now.since_ms(viewed_at) < if has_unassigned { retry_ms } else { VIEW_AGE_MS_MAX } {
                continue;
            }
            // A partition that fails again and again is assigned in between.
            let is_repeated = now.since_ms(viewed_at) < RETRY_MS_MAX + 2 * CHECK_MS;
            retry_ms =
                if is_repeated { (2 * retry_ms).clamp(RETRY_MS_MIN, RETRY_MS_MAX) } else { RETRY_MS_MIN };
            let problem = session.copier.lock().parts.values().find_map(|part| part.copy.problem.clone());
            if let Some(problem) = problem.as_ref().filter(|_| retry_ms == RETRY_MS_MAX && problem != logged)
            {
                tracing::warn!(
                    "Link '{}' cannot copy some partitions; will retry: {problem}",
                    session.link.name
                );
            }
            logged = if retry_ms == RETRY_MS_MAX { problem } else { None };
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
        let mut state = session.copier.lock();
        state.rate.share(session.link.bytes_per_second, leaders.len());
        let is_over = |(key, part): &(&PartitionKey, &Part)| {
            led.get(key)
                .is_none_or(|it| it.leader_epoch() != part.copy.epoch() || !Arc::ptr_eq(it, &part.partition))
        };
        for key in state.parts.iter().filter(is_over).map(|(key, _)| *key).collect::<Vec<_>>() {
            state.mark_changed(key);
            state.parts.remove(&key);
        }
        for (key, partition) in led {
            state.has_unassigned |= !state.parts.contains_key(&key);
            state.parts.entry(key).or_insert_with(|| {
                let appended_at = partition.log().last_append_ms().map(TimestampMs);
                Part { copy: PartitionCopy::new(partition.leader_epoch(), appended_at), partition }
            });
        }
        is_complete
    }

    /// Follows the source's log start offsets, stops a mirror that lacks a transaction marker, and compares one that has
    /// lost records with its source again.
    fn follow_source_offsets(&self, state: &mut Copier, now: MonotonicMs) {
        let mut damaged = Vec::new();
        for Part { partition, copy } in state.parts.values_mut() {
            let (log, mirror) = (partition.log(), mirror_log(partition));
            if mirror.lost.is_some() && copy.is_verified() {
                damaged.push(partition.key());
            }
            if let Some(start) = copy.wanted_start(&mirror) {
                // The start offset of a tiered partition is in the metadata. The local log follows it.
                if log.config().is_tiered && log.retained_start_offset() < start {
                    self.remote.raise_start(partition, start, drop);
                } else if mirror.start < start {
                    partition.trim(start, "its link".into(), Box::new(drop));
                }
            }
            if copy.lacks_marker(now, &mirror, partition.last_stable_offset())
                && let Some(first) = log.first_unstable_offset()
            {
                let reason = StopReason::MissingMarker { partition: partition.index.get(), first };
                state.stops.insert(Arc::clone(&partition.topic), reason);
            }
        }
        for key in damaged {
            state.unassign(key, None);
        }
    }
}

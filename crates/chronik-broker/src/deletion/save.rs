//! Saves what only this broker knows of the topics that are being deleted: the ends of the logs that it leads, and the
//! offsets of the groups that it coordinates.

use std::collections::{BTreeMap, BTreeSet};

use chronik_controller::{OFFSETS_TOPIC, SHARE_STATE_TOPIC};
use chronik_metadata::{
    Command, MetadataImage, PartitionImage, PartitionKey, SaveForUndelete, SavedOffset, SealedLog, TopicImage,
};
use chronik_types::{Now, PartitionIndex, TopicId};

use super::{Deletions, Pending};

/// How long the markers of transactions that have just ended may take. Then the open ones count as aborted.
const MARKERS_AWAITED_MS: u64 = 2_000;
/// The maximum size of the offsets that one round saves.
const OFFSET_BYTES_MAX: usize = 4 << 20;
/// The encoded size of an offset or a group, without its strings.
const ENTRY_BYTES: usize = 16;

/// The commands of one round.
#[derive(Default)]
struct Reports {
    by_topic: BTreeMap<TopicId, SaveForUndelete>,
    offset_bytes: usize,
}

impl Reports {
    fn of(&mut self, topic_id: TopicId) -> &mut SaveForUndelete {
        let new = || SaveForUndelete { topic_id: topic_id.into(), ..SaveForUndelete::default() };
        self.by_topic.entry(topic_id).or_insert_with(new)
    }

    /// Whether another shard is likely to fit. Otherwise it waits for the next round.
    fn has_room(&self) -> bool {
        self.offset_bytes < OFFSET_BYTES_MAX / 8
    }

    fn add_offset(
        &mut self,
        (group, is_share): (&str, bool),
        (topic_id, index): (TopicId, i32),
        offset: SavedOffset,
    ) {
        let is_new = !self.of(topic_id).groups.contains_key(group);
        self.offset_bytes +=
            ENTRY_BYTES + offset.metadata.len() + if is_new { ENTRY_BYTES + group.len() } else { 0 };
        if OFFSET_BYTES_MAX < self.offset_bytes {
            self.of(topic_id).lacks_groups = true;
        } else {
            let saved = self.of(topic_id).groups.entry(group.to_owned()).or_default();
            saved.is_share = is_share;
            saved.offsets.insert(index, offset);
        }
    }
}

/// A partition's log, if its current leader has sealed it.
pub(super) fn sealed_log(
    saved: &SaveForUndelete,
    index: PartitionIndex,
    state: &PartitionImage,
) -> Option<SealedLog> {
    saved.logs.get(&index.get()).copied().filter(|log| state.leader_epoch.get() <= log.leader_epoch)
}

impl Pending {
    fn awaits_markers(&self, now: Now) -> bool {
        now.monotonic < self.since.plus_ms(MARKERS_AWAITED_MS)
    }
}

impl Deletions {
    /// The commands with what the image lacks, and this broker can report now.
    pub(super) fn save(
        &self,
        now: Now,
        image: &MetadataImage,
        pending: &mut BTreeMap<TopicId, Pending>,
    ) -> Vec<Command> {
        let mut reports = Reports::default();
        for (&id, own) in pending.iter_mut() {
            let Some((topic, saved)) = image.topic_by_id(id).zip(image.pending_deletion(id)) else {
                continue;
            };
            for (index, state) in topic.partitions().filter(|(_, state)| self.leads(state)) {
                if sealed_log(saved, index, state).is_none()
                    && let Some(log) = self.seal(now, image, (topic, index), own)
                {
                    reports.of(id).logs.insert(index.get(), log);
                }
            }
        }
        self.save_committed_offsets(now, image, pending, &mut reports);
        self.save_start_offsets(now, image, &mut reports);
        reports.by_topic.into_values().map(Command::from).collect()
    }

    fn leads(&self, state: &PartitionImage) -> bool {
        state.leader == Some(self.cluster.node_id())
    }

    /// Has a log uploaded, and seals it once it has no open transaction.
    fn seal(
        &self,
        now: Now,
        image: &MetadataImage,
        (topic, index): (&TopicImage, PartitionIndex),
        own: &mut Pending,
    ) -> Option<SealedLog> {
        let key = PartitionKey { topic_id: topic.id, index };
        // Until then, the elected leader is an earlier incarnation.
        self.cluster.epoch_in(image)?;
        if image.remote_head(key).is_none() && self.partitions.log_of(image, key).is_none() {
            return Some(SealedLog {
                leader_epoch: topic.partition(index)?.leader_epoch.get(),
                ..SealedLog::default()
            });
        }
        let partition =
            self.partitions.partition_of(topic, index).ok().filter(|it| it.role().is_leading())?;
        self.remote.visit_soon(key);
        let sealed = partition.seal(own.aborted.contains(&index));
        if sealed.is_none() && !own.awaits_markers(now) && !partition.has_queued_appends() {
            own.aborted.insert(index);
            partition.abort_for_deletion(now);
        }
        sealed
    }

    /// The partitions of an internal topic that this broker leads, each with the deletions that lack its groups.
    fn unsaved_shards(
        &self,
        image: &MetadataImage,
        name: &str,
        saved_shards: fn(&SaveForUndelete) -> &[i32],
    ) -> Vec<(PartitionIndex, BTreeSet<TopicId>)> {
        let all = image.topic(name).into_iter().flat_map(|topic| topic.partitions());
        let led = all.filter(|(_, state)| self.leads(state)).map(|(index, _)| {
            let lacking =
                image.pending_deletions().filter(|saved| !saved_shards(saved).contains(&index.get()));
            (index, lacking.map(|saved| saved.topic_id.get()).collect::<BTreeSet<_>>())
        });
        led.filter(|(_, ids)| !ids.is_empty()).collect()
    }

    fn save_committed_offsets(
        &self,
        now: Now,
        image: &MetadataImage,
        pending: &BTreeMap<TopicId, Pending>,
        reports: &mut Reports,
    ) {
        for (index, ids) in self.unsaved_shards(image, OFFSETS_TOPIC, |saved| &saved.group_shards) {
            let Some(shard) = self.groups.shard_at(now, index).filter(|_| reports.has_room()) else {
                continue;
            };
            let id_of = |name: &str| image.topic(name).map(|topic| topic.id).filter(|id| ids.contains(id));
            let may_wait = ids.iter().filter_map(|id| pending.get(id)).all(|own| own.awaits_markers(now));
            let Some(offsets) = shard.read(now, |it| it.offsets_in_topics(&id_of, may_wait)) else {
                continue;
            };
            for (group, it) in offsets {
                let offset = SavedOffset { offset: it.offset, metadata: it.metadata };
                reports.add_offset((&group, false), (it.topic_id, it.partition), offset);
            }
            for id in ids {
                reports.of(id).group_shards.push(index.get());
            }
        }
    }

    fn save_start_offsets(&self, now: Now, image: &MetadataImage, reports: &mut Reports) {
        for (index, ids) in self.unsaved_shards(image, SHARE_STATE_TOPIC, |saved| &saved.share_shards) {
            let Some(shard) = self.share_states.shard_at(now, index).filter(|_| reports.has_room()) else {
                continue;
            };
            let Some(offsets) = shard.read(now, |it| it.start_offsets(&|id| ids.contains(&id.topic_id)))
            else {
                continue;
            };
            for (id, offset) in offsets {
                let offset = SavedOffset { offset, metadata: String::new() };
                reports.add_offset((&id.group, true), (id.topic_id, id.index), offset);
            }
            for id in ids {
                reports.of(id).share_shards.push(index.get());
            }
        }
    }
}

//! The offsets of a shard: committed, staged and transactional.
//!
//! Each partition of a group has a slot with three parts. Readers see only the committed value. A writer stages a new
//! value or tombstone under the id of its write; the write's commit applies the value, and its failure drops it. A
//! transactional offset moves to the third part instead, and stays pending until the transaction ends (KIP-447).
//! Operations that must account for everything in flight read all three: `DeleteGroups`, for example, must leave no
//! offset behind.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use chronik_types::{Limit, Offset, ProducerId, TimestampMs, TopicId, Usage};

use crate::runtime::WriteId;

/// The estimated memory of a slot, excluding names and metadata, in bytes.
const SLOT_BYTES: usize = 280;
/// The estimated memory of the maps that hold the slots of one topic of one group, in bytes.
const TOPIC_BYTES: u64 = 700;
/// Metadata up to this length, in bytes, may replace shorter metadata regardless of the limit. Kafka Streams commits
/// about 20.
const FREE_METADATA_BYTES: usize = 128;

/// An offset that a group has committed for a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CommittedOffset {
    pub(crate) offset: i64,
    /// −1 if the client sent none.
    pub(crate) leader_epoch: i32,
    pub(crate) metadata: Box<str>,
    pub(crate) commit_timestamp: TimestampMs,
    /// Set only by `OffsetCommit` up to version 4. Otherwise the broker's retention applies.
    pub(crate) expire_timestamp: Option<TimestampMs>,
    /// Zero if the client identified the topic by name.
    pub(crate) topic_id: TopicId,
}

/// The key of a slot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OffsetKey {
    pub(crate) group: Arc<str>,
    pub(crate) topic: Arc<str>,
    pub(crate) partition: i32,
}

impl OffsetKey {
    /// The size that a slot counts as without its values, in bytes. Its names are shared in memory, but each of its
    /// records repeats them.
    fn slot_bytes(&self) -> u64 {
        (SLOT_BYTES + self.group.len() + self.topic.len()) as u64
    }
}

/// The effect of a record on a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    /// Sets the offset, or deletes it if `None`.
    Plain(Option<CommittedOffset>),
    /// Sets the offset if the producer's transaction commits.
    Open(ProducerId, CommittedOffset),
}

#[derive(Clone, Debug, Default)]
struct Slot {
    committed: Option<CommittedOffset>,
    /// The log offset of the committed value's record. Example: a transaction writes offset 7 at log offset 100, and a
    /// plain commit writes 9 at 101. When the transaction commits later, the offset stays 9.
    committed_at: Offset,
    /// In the order of the write ids. Bounded by the shard's bound on writes in flight.
    staged: VecDeque<(WriteId, Value)>,
    /// The newest offset of each open transaction, with the log offset of its record.
    open: Vec<(ProducerId, Offset, CommittedOffset)>,
}

impl Slot {
    /// The memory of the committed metadata and of offsets in open transactions, in bytes.
    fn value_bytes(&self) -> u64 {
        let open: usize = self.open.iter().map(|(.., offset)| SLOT_BYTES + offset.metadata.len()).sum();
        (open + self.committed.as_ref().map_or(0, |offset| offset.metadata.len())) as u64
    }

    fn is_vacant(&self) -> bool {
        self.committed.is_none() && self.is_stable()
    }

    fn is_stable(&self) -> bool {
        self.staged.is_empty() && self.open.is_empty()
    }
}

/// Slots are boxed because a map allocates eleven values at a time, and many groups have few partitions of a topic.
type Partitions = BTreeMap<i32, Box<Slot>>;

/// A group's slots in one topic.
#[derive(Clone, Debug, Default)]
struct Topic {
    partitions: Partitions,
    subscription: Subscription,
}

/// What the coordinator has seen of a group's subscription to a topic. It is not stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Subscription {
    /// The group is subscribed, or was not checked yet.
    #[default]
    Possible,
    /// No member has been subscribed after this time.
    Ended(TimestampMs),
}

/// Every slot of a shard.
#[derive(Clone, Debug, Default)]
pub(crate) struct Offsets {
    groups: BTreeMap<Arc<str>, BTreeMap<Arc<str>, Topic>>,
    /// The slots in which a producer's transaction has an offset.
    open: BTreeMap<ProducerId, BTreeSet<OffsetKey>>,
    /// The memory of all slots, in bytes.
    usage: Usage,
}

impl Offsets {
    /// Creates an empty store whose slots count toward `limit`.
    pub(crate) fn counted_toward(limit: &Arc<Limit>) -> Self {
        let mut offsets = Self::default();
        offsets.usage.attach(limit);
        offsets
    }

    /// The additional memory that a commit with `metadata` needs, in bytes.
    pub(crate) fn growth_bytes(&self, key: &OffsetKey, metadata: &str) -> u64 {
        let Some(slot) = self.slot(&key.group, &key.topic, key.partition) else {
            return key.slot_bytes() + metadata.len() as u64;
        };
        let stored = slot.committed.as_ref().map_or(0, |offset| offset.metadata.len());
        metadata.len().saturating_sub(stored.max(FREE_METADATA_BYTES)) as u64
    }

    fn slot(&self, group: &str, topic: &str, partition: i32) -> Option<&Slot> {
        self.groups.get(group)?.get(topic)?.partitions.get(&partition).map(Box::as_ref)
    }

    fn slot_mut(&mut self, key: &OffsetKey) -> &mut Slot {
        // A lookup first: nearly always the slot exists, and `entry` would clone both names.
        let exists = self.groups.get(&key.group).is_some_and(|topics| topics.contains_key(&key.topic));
        if !exists {
            self.groups.entry(Arc::clone(&key.group)).or_default().entry(Arc::clone(&key.topic)).or_default();
            self.usage.change(0, TOPIC_BYTES);
        }
        let topics = self.groups.get_mut(&key.group).expect("the group was inserted above");
        let topic = topics.get_mut(&key.topic).expect("the topic was inserted above");
        topic.partitions.entry(key.partition).or_insert_with(|| {
            self.usage.change(0, key.slot_bytes());
            Box::default()
        })
    }

    /// Changes the values of a slot, and counts the difference.
    fn change_values<R>(&mut self, key: &OffsetKey, change: impl FnOnce(&mut Slot) -> R) -> R {
        let slot = self.slot_mut(key);
        let before = slot.value_bytes();
        let result = change(slot);
        let after = slot.value_bytes();
        // Empty queues would keep their buffers, which are larger than the slot.
        if slot.is_stable() {
            slot.staged.shrink_to_fit();
            slot.open.shrink_to_fit();
        }
        self.usage.change(before, after);
        result
    }

    fn drop_if_vacant(&mut self, key: &OffsetKey) {
        let Some(topics) = self.groups.get_mut(&key.group) else { return };
        let Some(Topic { partitions, .. }) = topics.get_mut(&key.topic) else { return };
        if partitions.get(&key.partition).is_some_and(|slot| slot.is_vacant()) {
            partitions.remove(&key.partition);
            self.usage.change(key.slot_bytes(), 0);
        }
        if partitions.is_empty() {
            topics.remove(&key.topic);
            self.usage.change(TOPIC_BYTES, 0);
        }
        if topics.is_empty() {
            self.groups.remove(&key.group);
        }
    }

    /// The log offset of the committed offset's record.
    pub(crate) fn committed_at(&self, group: &str, topic: &str, partition: i32) -> Option<Offset> {
        self.slot(group, topic, partition).map(|slot| slot.committed_at)
    }

    /// The committed offset, which readers see.
    pub(crate) fn committed(&self, group: &str, topic: &str, partition: i32) -> Option<&CommittedOffset> {
        self.slot(group, topic, partition)?.committed.as_ref()
    }

    /// Whether the partition has a staged or transactional offset.
    pub(crate) fn is_unstable(&self, group: &str, topic: &str, partition: i32) -> bool {
        self.slot(group, topic, partition).is_some_and(|slot| !slot.is_stable())
    }

    /// Whether the partition has an offset or will have one.
    pub(crate) fn is_known(&self, group: &str, topic: &str, partition: i32) -> bool {
        self.slot(group, topic, partition).is_some()
    }

    /// Whether the group has any slot at all.
    pub(crate) fn has_any(&self, group: &str) -> bool {
        self.groups.contains_key(group)
    }

    /// The groups that have a slot.
    pub(crate) fn group_ids(&self) -> Vec<Arc<str>> {
        self.groups.keys().cloned().collect()
    }

    /// A group's slots by topic and partition: the committed offset, and whether another is pending.
    pub(crate) fn of_group(
        &self,
        group: &str,
    ) -> impl Iterator<Item = (&Arc<str>, i32, Option<&CommittedOffset>, bool)> {
        self.groups.get(group).into_iter().flatten().flat_map(|(topic, Topic { partitions, .. })| {
            partitions
                .iter()
                .map(move |(partition, slot)| (topic, *partition, slot.committed.as_ref(), !slot.is_stable()))
        })
    }

    /// The topics in which a group has a slot, each with the group's subscription.
    pub(crate) fn subscriptions_mut(
        &mut self,
        group: &str,
    ) -> impl Iterator<Item = (&Arc<str>, &mut Subscription)> {
        self.groups.get_mut(group).into_iter().flatten().map(|(name, topic)| (name, &mut topic.subscription))
    }

    /// A group's subscription to a topic in which it has a slot.
    pub(crate) fn subscription(&self, group: &str, topic: &str) -> Option<Subscription> {
        Some(self.groups.get(group)?.get(topic)?.subscription)
    }

    /// Every slot of the shard.
    pub(crate) fn keys(&self) -> impl Iterator<Item = OffsetKey> {
        self.groups.iter().flat_map(|(group, topics)| {
            topics.iter().flat_map(move |(topic, Topic { partitions, .. })| {
                partitions.keys().map(move |partition| OffsetKey {
                    group: Arc::clone(group),
                    topic: Arc::clone(topic),
                    partition: *partition,
                })
            })
        })
    }

    /// Stages the value that `write` carries.
    pub(crate) fn stage(&mut self, key: &OffsetKey, write: WriteId, value: Value) {
        self.slot_mut(key).staged.push_back((write, value));
    }

    /// Applies the values of `write`, which is committed at log offset `at`. Within one write the later value wins, as
    /// in the log.
    pub(crate) fn commit(&mut self, key: &OffsetKey, write: WriteId, at: Offset) {
        // Writes commit in order, so this write's values are at the front.
        while let Some((_, value)) = self.slot_mut(key).staged.pop_front_if(|(id, _)| *id == write) {
            self.apply(key, at, value);
        }
        self.drop_if_vacant(key);
    }

    /// Drops the values of a failed write.
    pub(crate) fn revert(&mut self, key: &OffsetKey, write: WriteId) {
        self.slot_mut(key).staged.retain(|(id, _)| *id != write);
        self.drop_if_vacant(key);
    }

    /// Applies a committed record that was read from the log.
    pub(crate) fn replay(&mut self, key: &OffsetKey, at: Offset, value: Value) {
        self.apply(key, at, value);
        self.drop_if_vacant(key);
    }

    fn apply(&mut self, key: &OffsetKey, at: Offset, value: Value) {
        match value {
            Value::Plain(value) => {
                let dropped = self.change_values(key, |slot| {
                    // A tombstone also drops transactional offsets, so that a later commit marker cannot restore the
                    // offset.
                    let dropped = if value.is_none() { std::mem::take(&mut slot.open) } else { Vec::new() };
                    slot.committed = value;
                    slot.committed_at = at;
                    dropped
                });
                for (producer, ..) in dropped {
                    self.remove_open(producer, key);
                }
            }
            Value::Open(producer, value) => {
                self.change_values(key, |slot| {
                    slot.open.retain(|(other, ..)| *other != producer);
                    slot.open.push((producer, at, value));
                });
                self.open.entry(producer).or_default().insert(key.clone());
            }
        }
    }

    fn remove_open(&mut self, producer: ProducerId, key: &OffsetKey) {
        if let Some(keys) = self.open.get_mut(&producer) {
            keys.remove(key);
            if keys.is_empty() {
                self.open.remove(&producer);
            }
        }
    }

    /// Ends a producer's transaction. Returns the slots in which it had an offset.
    pub(crate) fn end_transaction(&mut self, producer: ProducerId, commits: bool) -> BTreeSet<OffsetKey> {
        let keys = self.open.remove(&producer).unwrap_or_default();
        for key in &keys {
            self.change_values(key, |slot| {
                if let Some(index) = slot.open.iter().position(|(other, ..)| *other == producer) {
                    let (_, at, value) = slot.open.swap_remove(index);
                    if commits && (slot.committed.is_none() || slot.committed_at < at) {
                        slot.committed = Some(value);
                        slot.committed_at = at;
                    }
                }
            });
            self.drop_if_vacant(key);
        }
        keys
    }

    /// Removes all slots.
    pub(crate) fn clear(&mut self) {
        self.groups.clear();
        self.open.clear();
        self.usage.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(partition: i32) -> OffsetKey {
        OffsetKey { group: "g".into(), topic: "t".into(), partition }
    }

    fn at(offset: i64) -> CommittedOffset {
        CommittedOffset {
            offset,
            leader_epoch: -1,
            metadata: "".into(),
            commit_timestamp: TimestampMs(0),
            expire_timestamp: None,
            topic_id: TopicId::ZERO,
        }
    }

    fn seen(offsets: &Offsets, partition: i32) -> Option<i64> {
        offsets.committed("g", "t", partition).map(|committed| committed.offset)
    }

    #[test]
    fn staged_offset_is_visible_once_its_write_commits() {
        let mut offsets = Offsets::default();
        offsets.stage(&key(0), WriteId(1), Value::Plain(Some(at(10))));
        offsets.stage(&key(0), WriteId(2), Value::Plain(Some(at(20))));
        assert_eq!(seen(&offsets, 0), None);
        assert!(offsets.is_unstable("g", "t", 0));
        offsets.commit(&key(0), WriteId(1), Offset(1));
        assert_eq!(seen(&offsets, 0), Some(10));
        assert!(offsets.is_unstable("g", "t", 0));
        offsets.commit(&key(0), WriteId(2), Offset(2));
        assert_eq!(seen(&offsets, 0), Some(20));
        assert!(!offsets.is_unstable("g", "t", 0));
    }

    #[test]
    fn failed_write_leaves_the_slot_unchanged() {
        let mut offsets = Offsets::default();
        offsets.stage(&key(0), WriteId(1), Value::Plain(Some(at(10))));
        offsets.revert(&key(0), WriteId(1));
        assert!(!offsets.has_any("g"));
        offsets.replay(&key(0), Offset(0), Value::Plain(Some(at(5))));
        offsets.stage(&key(0), WriteId(2), Value::Plain(None));
        assert_eq!(seen(&offsets, 0), Some(5));
        offsets.revert(&key(0), WriteId(2));
        assert_eq!(seen(&offsets, 0), Some(5));
        offsets.stage(&key(0), WriteId(3), Value::Plain(None));
        offsets.commit(&key(0), WriteId(3), Offset(3));
        assert!(!offsets.has_any("g"));
    }

    #[test]
    fn later_value_in_one_write_wins() {
        let mut offsets = Offsets::default();
        offsets.stage(&key(0), WriteId(1), Value::Plain(Some(at(10))));
        offsets.stage(&key(0), WriteId(1), Value::Plain(Some(at(11))));
        offsets.commit(&key(0), WriteId(1), Offset(1));
        assert_eq!(seen(&offsets, 0), Some(11));
        assert_eq!(offsets.keys().collect::<Vec<_>>(), [key(0)]);
    }

    /// A transactional offset is invisible until its marker, and does not override a later commit.
    #[test]
    fn transactional_offset_applies_on_commit_unless_a_later_record_exists() {
        let (one, other) = (ProducerId(1), ProducerId(2));
        let mut offsets = Offsets::default();
        offsets.replay(&key(0), Offset(0), Value::Plain(Some(at(5))));
        offsets.stage(&key(0), WriteId(1), Value::Open(one, at(10)));
        offsets.commit(&key(0), WriteId(1), Offset(1));
        assert_eq!(seen(&offsets, 0), Some(5));
        assert!(offsets.is_unstable("g", "t", 0));
        // The plain commit is later in the log, so it wins.
        offsets.replay(&key(0), Offset(2), Value::Plain(Some(at(11))));
        offsets.replay(&key(0), Offset(3), Value::Open(other, at(12)));
        assert_eq!(offsets.end_transaction(one, true), BTreeSet::from([key(0)]));
        assert_eq!(seen(&offsets, 0), Some(11));
        assert!(offsets.is_unstable("g", "t", 0), "the other transaction is open");
        offsets.end_transaction(other, true);
        assert_eq!(seen(&offsets, 0), Some(12));
        assert!(!offsets.is_unstable("g", "t", 0));
        offsets.replay(&key(0), Offset(4), Value::Open(one, at(13)));
        offsets.end_transaction(one, false);
        assert_eq!(seen(&offsets, 0), Some(12));
    }

    #[test]
    fn committing_a_transaction_does_not_restore_a_deleted_offset() {
        let mut offsets = Offsets::default();
        offsets.replay(&key(0), Offset(0), Value::Open(ProducerId(1), at(10)));
        assert!(offsets.has_any("g"));
        offsets.replay(&key(0), Offset(1), Value::Plain(None));
        assert!(offsets.end_transaction(ProducerId(1), true).is_empty());
        assert!(!offsets.has_any("g"));
    }
}

//! SHARE-1 to SHARE-5: follows each record's locks, deliveries and acknowledgements at the brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use chronik_protocol::records::{Record, RecordIter};
use chronik_types::{LeaderEpoch, TopicId};

use super::compaction::Newest;
use super::remote::decided_records;
use super::replicas::{INFLATED_BYTES_MAX, Stored};
use super::{Checkers, PartitionKey, Rule, Value};
use crate::cluster::effects::{Incarnation, node_id};
use crate::cluster::shares::acknowledge_type::{ACCEPT, REJECT, RENEW};
use crate::cluster::shares::{DeadLetterQueue, SharePlan};

/// A process in one leader epoch of a partition. Locks end with either.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::cluster) struct ShareLeader {
    pub(in crate::cluster) incarnation: Incarnation,
    pub(in crate::cluster) epoch: LeaderEpoch,
}

impl fmt::Display for ShareLeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} in leader epoch {}", node_id(self.incarnation.node), self.epoch)
    }
}

/// A member, and the client that it belongs to.
#[derive(Clone, PartialEq, Eq)]
pub(in crate::cluster) struct Holder {
    pub(in crate::cluster) client: usize,
    pub(in crate::cluster) member: Arc<str>,
}

/// The acknowledgement of one record, as it has reached a broker.
pub(in crate::cluster) struct Acknowledgement {
    pub(in crate::cluster) key: PartitionKey,
    pub(in crate::cluster) offset: i64,
    pub(in crate::cluster) kind: i8,
    pub(in crate::cluster) leader: ShareLeader,
    pub(in crate::cluster) at_ms: u64,
}

/// The last delivery of a record by one leader.
struct Delivery {
    leader: ShareLeader,
    holder: Holder,
    count: i16,
    at_ms: u64,
    /// The lock is certainly live before this time. It is 0 once anything may have ended the lock.
    locked_until_ms: u64,
}

#[derive(Default)]
struct RecordHistory {
    /// One per leader.
    deliveries: Vec<Delivery>,
    /// The types of the acknowledgements that have reached a broker. Even those that have failed may be applied.
    received: BTreeSet<i8>,
    /// The first leader epoch in which an accept or reject was confirmed.
    finished_in: Option<LeaderEpoch>,
    /// Whether a reject by the holder of a live lock was confirmed. Brokers also confirm a late reject of a record that
    /// another member has accepted, and ignore it.
    is_rejected: bool,
}

/// The observations of the share group.
#[derive(Default)]
pub(in crate::cluster) struct ShareHistory {
    pub(in crate::cluster) plan: Option<SharePlan>,
    records: BTreeMap<(PartitionKey, i64), RecordHistory>,
    /// The topic name, partition and offset of each dead letter, and the topic id if it contains the record.
    dead_letters: BTreeSet<(String, i32, i64, Option<TopicId>)>,
}

impl ShareHistory {
    pub(in crate::cluster) fn dead_letter_count(&self) -> u64 {
        self.dead_letters.len() as u64
    }
}

impl Checkers {
    /// Checks a delivery, in which the broker has reported this delivery count.
    pub(in crate::cluster) fn delivered(
        &mut self,
        now_ms: u64,
        leader: ShareLeader,
        holder: &Holder,
        (key, offset): (PartitionKey, i64),
        count: i16,
    ) {
        let Some(plan) = self.shares.plan else { return };
        let record = self.shares.records.entry((key, offset)).or_default();
        let previous = record.deliveries.extract_if(.., |it| it.leader == leader).next();
        let locked_until_ms = now_ms + u64::from(plan.lock_ms);
        record.deliveries.push(Delivery {
            leader,
            holder: holder.clone(),
            count,
            at_ms: now_ms,
            locked_until_ms,
        });
        let finished_in = record.finished_in;
        let mut report = |rule, text: String| {
            self.report(rule, format!("{leader} delivered {key} offset {offset} to {}{text}", holder.member));
        };
        // A deposed leader may deliver until it learns of its successor. It cannot confirm anything.
        if let Some(epoch) = finished_in.filter(|epoch| *epoch <= leader.epoch) {
            let when = if epoch == leader.epoch { "the same" } else { "an earlier" };
            report(Rule::ShareRedelivery, format!(" after a confirmed accept or reject in {when} epoch"));
        }
        if let Some(lock) = previous.as_ref().filter(|it| now_ms < it.locked_until_ms) {
            let text = format!(
                " at {now_ms} ms, but {} holds it until {} ms",
                lock.holder.member, lock.locked_until_ms
            );
            report(Rule::ShareLocks, text);
        }
        // Together, these two bound the deliveries by one leader.
        if let Some(previous) = previous.filter(|it| count <= it.count) {
            report(Rule::ShareProgress, format!(" with delivery count {count} after {}", previous.count));
        }
        if !(1..=plan.delivery_limit).contains(&count) {
            let text = format!(" with delivery count {count}, but the limit is {}", plan.delivery_limit);
            report(Rule::ShareProgress, text);
        }
    }

    /// Records an acknowledgement before the broker handles it. Returns whether its sender has a live lock.
    pub(in crate::cluster) fn acknowledgement_arrived(
        &mut self,
        holder: &Holder,
        it: &Acknowledgement,
    ) -> bool {
        let record = self.shares.records.entry((it.key, it.offset)).or_default();
        record.received.insert(it.kind);
        let Some(delivery) = record.delivery_to(holder, it.leader) else { return false };
        let is_live = it.at_ms < delivery.locked_until_ms;
        if it.kind != RENEW {
            delivery.locked_until_ms = 0;
        }
        is_live
    }

    /// Checks an acknowledgement that the broker has confirmed.
    pub(in crate::cluster) fn acknowledgement_confirmed(
        &mut self,
        holder: &Holder,
        it: &Acknowledgement,
        was_held: bool,
    ) {
        let Some(plan) = self.shares.plan else { return };
        let record = self.shares.records.entry((it.key, it.offset)).or_default();
        if it.kind == RENEW
            && let Some(delivery) = record.delivery_to(holder, it.leader)
            && was_held
            && delivery.at_ms <= it.at_ms
            && delivery.locked_until_ms != 0
        {
            delivery.locked_until_ms = delivery.locked_until_ms.max(it.at_ms + u64::from(plan.lock_ms));
        }
        if ![ACCEPT, REJECT].contains(&it.kind) {
            return;
        }
        let epoch = it.leader.epoch;
        record.is_rejected |= it.kind == REJECT && was_held;
        record.finished_in = Some(record.finished_in.map_or(epoch, |earlier| earlier.min(epoch)));
        // A later leader has read the state without this acknowledgement, and should have fenced its write.
        if let Some(later) = record.deliveries.iter().find(|delivery| epoch < delivery.leader.epoch) {
            let text = format!(
                "{} confirmed an accept or reject of {} offset {}, which {} has delivered",
                it.leader, it.key, it.offset, later.leader
            );
            self.report(Rule::ShareRedelivery, text);
        }
    }

    /// Records that a client's sessions with a process may have ended, which releases their records.
    pub(in crate::cluster) fn share_sessions_ended(&mut self, client: usize, incarnation: Incarnation) {
        for delivery in self.shares.records.values_mut().flat_map(|record| &mut record.deliveries) {
            if delivery.holder.client == client && delivery.leader.incarnation == incarnation {
                delivery.locked_until_ms = 0;
            }
        }
    }

    /// Records the final contents of a partition of the dead-letter queue.
    pub(super) fn final_dead_letters(&mut self, batches: &[Stored]) {
        for mut records in batches.iter().filter_map(|it| RecordIter::new(&it.bytes, INFLATED_BYTES_MAX).ok())
        {
            while let Ok(Some(record)) = records.next_record() {
                let Some((name, partition, offset)) = source_of(&record) else {
                    let text =
                        format!("the dead letter at offset {} does not name its source", record.offset);
                    return self.report(Rule::DeadLetters, text);
                };
                let value = record.value.and_then(Value::decode);
                if let Some(value) = value {
                    self.read(PartitionKey { topic: value.topic, partition }, offset, value);
                }
                self.shares.dead_letters.insert((name, partition, offset, value.map(|value| value.topic)));
            }
        }
    }

    /// Checks the deliveries from a partition that transactions write to.
    pub(super) fn final_transactional_shares(&mut self, key: PartitionKey, batches: &[Stored]) {
        let Some(plan) = self.shares.plan else { return };
        let mut visible = BTreeMap::new();
        for (offset, record) in decided_records(batches) {
            let is_delivered =
                self.shares.records.get(&(key, offset)).is_some_and(|it| !it.deliveries.is_empty());
            // The leader may have compacted an aborted record away, and acquired its offset as a gap.
            let is_gap =
                self.is_compacted && self.known.get(&key).is_none_or(|known| !known.contains_key(&offset));
            if record.is_aborted && plan.is_read_committed && is_delivered && !is_gap {
                self.report(
                    Rule::ShareIsolation,
                    format!("{key} offset {offset} is aborted, but was delivered"),
                );
            }
            if !record.is_aborted || !plan.is_read_committed && !self.is_compacted {
                visible.extend(record.value.as_deref().and_then(Value::decode).map(|value| (offset, value)));
            }
        }
        self.final_shares(key, &visible, &Newest::default());
    }

    /// Checks that the group has finished each final record of a partition, and that its rejects are dead letters.
    pub(super) fn final_shares(&mut self, key: PartitionKey, found: &BTreeMap<i64, Value>, newest: &Newest) {
        let (Some(plan), Some(name)) = (self.shares.plan, self.names.get(&key.topic)) else { return };
        let ShareHistory { records, dead_letters, .. } = &self.shares;
        let has_queue = plan.queue != DeadLetterQueue::None;
        let is_dead_letter = |offset| {
            [None, Some(key.topic)]
                .iter()
                .any(|id| dead_letters.contains(&(name.clone(), key.partition, offset, *id)))
        };
        let mut all =
            records.range((key, 0)..=(key, i64::MAX)).map(|((_, offset), record)| (*offset, record));
        let lost = all.find(|(offset, record)| has_queue && record.is_rejected && !is_dead_letter(*offset));
        let lost = lost.map(|(offset, _)| offset);
        let is_finished = |offset| {
            records.get(&(key, offset)).is_some_and(|record| {
                let is_archived = record.received.contains(&REJECT)
                    || record.deliveries.iter().any(|it| plan.delivery_limit <= it.count);
                record.received.contains(&ACCEPT) || is_archived && (!has_queue || is_dead_letter(offset))
            })
        };
        // A power loss can undo a deletion of records that the group has already skipped.
        let skipped = found
            .range(self.deleted_before(key)..)
            .find(|(offset, value)| !newest.is_superseded(**offset, **value) && !is_finished(**offset));
        let skipped = skipped.map(|(offset, _)| {
            let deliveries = records.get(&(key, *offset)).into_iter().flat_map(|record| &record.deliveries);
            (*offset, deliveries.map(|it| it.count).max().unwrap_or(0))
        });
        if let Some(offset) = lost {
            let text = format!("{key} offset {offset} was rejected, but is not in the dead-letter queue");
            self.report(Rule::DeadLetters, text);
        }
        if let Some((offset, count)) = skipped {
            self.report(
                Rule::ShareProgress,
                format!("{key} offset {offset} was skipped after {count} deliveries"),
            );
        }
    }
}

impl RecordHistory {
    fn delivery_to(&mut self, holder: &Holder, leader: ShareLeader) -> Option<&mut Delivery> {
        self.deliveries.iter_mut().find(|it| it.leader == leader && it.holder == *holder)
    }
}

/// The topic, partition and offset in a dead letter's headers.
fn source_of(record: &Record<'_>) -> Option<(String, i32, i64)> {
    let header = |name: &str| {
        let found =
            record.headers.iter().find(|it| it.key.strip_prefix(b"__dlq.errors.") == Some(name.as_bytes()));
        std::str::from_utf8(found?.value?).ok()
    };
    Some((header("topic")?.to_owned(), header("partition")?.parse().ok()?, header("offset")?.parse().ok()?))
}

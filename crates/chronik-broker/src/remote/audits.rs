//! When a leader checks that the bucket still has a partition's objects, and the losses that it could not repair.
//!
//! Each broker checks its partitions in turn, all within a day. It checks one at once if a read misses an object, or if
//! it is elected for evicted records. It checks all of them for a flush and after the bucket may have been exchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use chronik_metadata::{MetadataImage, PartitionKey, RemoteHead, TopicImage};
use chronik_remote::RemoteError;
use chronik_types::MonotonicMs;

use super::{Failure, Remote};

/// The time within which a broker checks all its partitions.
const ROUND_MS_MAX: u64 = 24 * 60 * 60 * 1000;
/// If the round allows it, a check is preceded by this many checkpoint intervals, and one for each upload so far.
const PAUSE_INTERVALS_MIN: u64 = 10;
/// The maximum number of a partition's objects that one check downloads.
const SUSPECTS_MAX: usize = 16;
/// How often the time between the checks of a damaged partition doubles, from one checkpoint interval.
const DOUBLINGS_MAX: u32 = 5;

/// Records that neither the bucket nor the leader has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Damage {
    /// From the first to the last of them.
    pub(super) offsets: Range<i64>,
    /// One line with the partition, an object and the remedy.
    pub(super) message: String,
    /// Identifies the objects that were searched for them in vain.
    pub(super) salvage_digest: Option<u32>,
}

/// What an operator changes to end a damage: the start offset, the abandoning of all objects, and the permission to skip.
pub(super) type Remedies = (i64, u64, bool);

#[derive(Default)]
struct Entry {
    /// The number of requests that no completed check has followed.
    request_count: u64,
    /// The offsets whose objects could not be read.
    suspects: BTreeSet<i64>,
    damage: Option<(Damage, Remedies)>,
    repeat_count: u32,
    repeat_at: MonotonicMs,
}

/// The beginning of a check.
pub(super) struct Ticket {
    request_count: u64,
    pub(super) suspects: BTreeSet<i64>,
}

/// The partitions that this broker leads, and that are damaged or wait for a check.
#[derive(Default)]
pub(super) struct Audits {
    entries: BTreeMap<PartitionKey, Entry>,
    /// Whether all partitions are to be checked once this node may write to the bucket.
    wants_all: bool,
}

impl Audits {
    pub(super) fn damage(&self, key: PartitionKey) -> Option<&Damage> {
        self.entries.get(&key)?.damage.as_ref().map(|(damage, _)| damage)
    }

    /// The damage that a salvage has found, if nothing that could change its outcome has changed since.
    pub(super) fn known_damage(
        &self,
        key: PartitionKey,
        remedies: Remedies,
        digest: Option<u32>,
    ) -> Option<Damage> {
        let (damage, former) = self.entries.get(&key)?.damage.as_ref()?;
        (*former == remedies && damage.salvage_digest? == digest?).then(|| damage.clone())
    }

    pub(super) fn damages(&self) -> impl Iterator<Item = &Damage> {
        self.entries.values().filter_map(|entry| entry.damage.as_ref()).map(|(damage, _)| damage)
    }

    pub(super) fn is_requested(&self, key: PartitionKey) -> bool {
        self.wants_all || self.entries.get(&key).is_some_and(|entry| 0 < entry.request_count)
    }

    /// When a partition's next check is due.
    pub(super) fn due_at(&self, key: PartitionKey, remedies: Remedies) -> Option<MonotonicMs> {
        let entry = self.entries.get(&key)?;
        let is_known = entry.request_count == 0 && entry.damage.as_ref().is_some_and(|it| it.1 == remedies);
        Some(if is_known { entry.repeat_at } else { MonotonicMs(0) })
    }

    pub(super) fn begin(&mut self, key: PartitionKey) -> Ticket {
        let entry = self.entries.entry(key).or_default();
        Ticket { request_count: entry.request_count, suspects: entry.suspects.clone() }
    }

    pub(super) fn complete(
        &mut self,
        key: PartitionKey,
        ticket: &Ticket,
        damage: Option<(Damage, Remedies)>,
        (now, interval_ms): (MonotonicMs, u64),
    ) {
        let Some(entry) = self.entries.get_mut(&key) else { return };
        entry.request_count = entry.request_count.saturating_sub(ticket.request_count);
        let is_lost = |offset: &i64| damage.as_ref().is_some_and(|(damage, _)| *offset < damage.offsets.end);
        entry.suspects.retain(|offset| is_lost(offset) || !ticket.suspects.contains(offset));
        entry.damage = damage;
        entry.repeat_at = now.plus_ms(interval_ms.saturating_mul(1 << entry.repeat_count));
        entry.repeat_count = (entry.repeat_count + 1).min(DOUBLINGS_MAX);
        if entry.request_count == 0 && entry.damage.is_none() {
            self.forget(key);
        }
    }

    pub(super) fn forget(&mut self, key: PartitionKey) {
        self.entries.remove(&key);
    }
}

impl Remote {
    /// Has a partition checked, because the object with an offset was missing or corrupt.
    pub(crate) fn suspect_loss(&self, key: PartitionKey, offset: i64) {
        let mut audits = self.audits.lock();
        let suspects = &mut audits.entries.entry(key).or_default().suspects;
        let is_new = suspects.len() < SUSPECTS_MAX && suspects.insert(offset);
        drop(audits);
        if is_new {
            self.request_audit(key);
        }
    }

    /// Does so if a read for that offset has failed for this reason.
    pub(super) fn read_failure(&self, key: PartitionKey, offset: i64, error: RemoteError) -> Failure {
        if error.is_unusable() {
            self.suspect_loss(key, offset);
        }
        error.into()
    }

    pub(super) fn request_audit(&self, key: PartitionKey) {
        self.audits.lock().entries.entry(key).or_default().request_count += 1;
        self.schedule.lock().visit(key);
    }

    /// Has all partitions checked, once this node may write to the bucket. Salvages are repeated too, because an object
    /// that was corrupt may be intact now, under the same name.
    pub(crate) fn request_all_audits(&self) {
        let mut audits = self.audits.lock();
        audits.wants_all = true;
        for (damage, _) in audits.entries.values_mut().filter_map(|entry| entry.damage.as_mut()) {
            damage.salvage_digest = None;
        }
    }

    /// Of a topic's partitions that this broker leads: how many need no more check, and the losses in these. Only a
    /// tiered partition has a leader that has not downloaded its records.
    pub(crate) fn audit_results(&self, image: &MetadataImage, topic: &TopicImage) -> (usize, Vec<String>) {
        let (mut checked_count, mut losses) = (0, Vec::new());
        for (index, state) in
            topic.partitions().filter(|(_, state)| state.leader == Some(self.cluster.node_id()))
        {
            let key = PartitionKey { topic_id: topic.id, index };
            let needs_check =
                image.remote_head(key).is_some_and(|head| head.is_tiered && head.contents.is_some());
            let has_led = self.schedule.lock().has_led(key, state.leader_epoch);
            let audits = self.audits.lock();
            if !needs_check || has_led && !audits.is_requested(key) {
                checked_count += 1;
                losses.extend(audits.damage(key).map(|damage| damage.message.clone()));
            }
        }
        (checked_count, losses)
    }

    /// Carries out that request.
    pub(super) fn queue_all_audits(&self) {
        let is_writable = self.writable_generation(&self.cluster.metadata.image()).is_some();
        if is_writable && std::mem::take(&mut self.audits.lock().wants_all) {
            self.uploaded_partitions().into_iter().for_each(|(key, _)| self.request_audit(key));
        }
    }

    /// Checks the partitions in turn. The rounds begin at a random one, so that restarts starve none.
    pub(crate) async fn audit_in_turn(&self) {
        let interval_ms = self.cluster.config.remote_log_manager_task_interval_ms;
        let first = u64::from(self.cluster.random.next_u32());
        loop {
            self.cluster.sleep_ms(interval_ms).await;
            let mut round = self.uploaded_partitions();
            let count = round.len().max(1);
            round.rotate_left(usize::try_from((first * count as u64) >> 32).unwrap_or(0));
            for (key, head) in round {
                let pause_ms = interval_ms.saturating_mul(head.version.saturating_add(PAUSE_INTERVALS_MIN));
                self.cluster.sleep_ms(pause_ms.min(ROUND_MS_MAX / count as u64)).await;
                // A flush does not wait for this check.
                self.audits.lock().entries.entry(key).or_default();
                self.schedule.lock().visit(key);
            }
        }
    }

    /// The partitions that this broker leads, and that have objects.
    fn uploaded_partitions(&self) -> Vec<(PartitionKey, Arc<RemoteHead>)> {
        let image = self.cluster.metadata.image();
        let uploaded =
            |key| Some((key, Arc::clone(image.remote_head(key).filter(|it| it.contents.is_some())?)));
        self.led_partitions(&image).into_iter().filter_map(uploaded).collect()
    }
}

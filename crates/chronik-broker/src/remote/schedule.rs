//! Decides what remote storage has to do for each partition, and starts it.
//!
//! A partition is visited after an append or a change of its metadata, when one of its tasks ends, and at its deadline.
//! An idle one costs one visit per retention check.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_metadata::{
    Command, ConfigResource, Delta, MetadataImage, PartitionKey, REMOTE_FORMAT, RemoteHead,
};
use chronik_types::{LeaderEpoch, MonotonicMs, Now};

use super::backlog::{Backlog, Conditions, Extent, Position};
use super::repair::remedies;
use super::retention::{StartChange, plan_start};
use super::schemas::is_uploaded_first;
use super::{Failure, Remote, RemoteStats};
use crate::config::{RemoteSettings, TABLE_MODE};
use crate::partition::{Check, Partition, Proof};

/// The range of the time between two rounds of visits. Short intervals in the settings shorten it.
const TICK_MS: (u64, u64) = (20, 500);
/// The range of the delay after a failed task, which doubles with each failure.
const RETRY_MS: (u64, u64) = (250, 10_000);
/// The maximum number of partitions in one proposal.
const COMMANDS_MAX: usize = 2_000;

/// The kinds of a partition's tasks. One of each kind runs at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    Adoption,
    Upload,
    /// Changes the head's start offset without the bucket.
    Start,
    /// Applies retention to the objects in the manifest.
    Retention,
    Producers,
    /// Checks and repairs the objects. It never runs beside an adoption or an upload.
    Audit,
}

#[derive(Clone, Copy, Default)]
struct Activity {
    is_running: bool,
    failure_count: u32,
    retry_at: MonotonicMs,
}

/// Records that wait for their upload.
#[derive(Clone, Copy)]
struct Pending {
    size_bytes: u64,
    /// None of them is older.
    since: MonotonicMs,
    /// Since when an upload has been due without a break.
    due_since: Option<MonotonicMs>,
}

/// The state of a partition that this broker leads, or that has a task.
#[derive(Clone, Default)]
struct Tracked {
    /// The leader epoch of the last visit as leader.
    leader_epoch: Option<LeaderEpoch>,
    is_adopting: bool,
    activities: [Activity; 6],
    position: Position,
    pending: Option<Pending>,
    /// Whether the pending records were written under an earlier leader, so that their age is unknown.
    is_inherited: bool,
    /// Until then, only their size makes records due.
    next_timed_upload: MonotonicMs,
    retention_at: MonotonicMs,
    deadline: Option<MonotonicMs>,
}

#[derive(Default)]
pub(super) struct Schedule {
    tracked: BTreeMap<PartitionKey, Tracked>,
    deadlines: BTreeSet<(MonotonicMs, PartitionKey)>,
    /// The partitions to visit in the next round, even if they are not open.
    changed: BTreeSet<PartitionKey>,
    /// The current and the writable generation, and whether adoptions waited, when all partitions were last visited.
    visited_all_in: Option<(u64, Option<u64>, bool)>,
    next_tick: MonotonicMs,
}

impl Schedule {
    pub(super) fn add_backlogs_to(&self, now: MonotonicMs, stats: &mut RemoteStats) {
        for tracked in self.tracked.values() {
            stats.adopting_count += usize::from(tracked.is_adopting);
            if let Some(Pending { size_bytes, since, due_since }) = tracked.pending {
                stats.upload_lag_bytes += size_bytes;
                stats.upload_lag_ms = stats.upload_lag_ms.max(now.since_ms(since));
                stats.upload_overdue_ms = stats.upload_overdue_ms.max(now.since_ms(due_since.unwrap_or(now)));
            }
        }
    }

    /// Whether a partition was visited as leader in an epoch, so that the audit of its election is requested.
    pub(super) fn has_led(&self, key: PartitionKey, epoch: LeaderEpoch) -> bool {
        self.tracked.get(&key).is_some_and(|tracked| tracked.leader_epoch == Some(epoch))
    }

    /// Makes the next round visit a partition.
    pub(super) fn visit(&mut self, key: PartitionKey) {
        self.changed.insert(key);
    }

    /// Makes the next round visit all partitions that this broker leads.
    pub(super) fn visit_all(&mut self) {
        self.visited_all_in = None;
    }
}

/// One visit of a partition.
struct Visit<'a> {
    remote: &'a Arc<Remote>,
    now: Now,
    image: &'a MetadataImage,
    partition: &'a Arc<Partition>,
    tracked: &'a mut Tracked,
    /// The commands of this round.
    commands: &'a mut Vec<(PartitionKey, Command)>,
}

impl Remote {
    /// Queues the partitions that a metadata change concerns. Called on the apply thread.
    pub(crate) fn apply(&self, image: &MetadataImage, delta: &Delta) {
        if !self.is_in_use(image) {
            return;
        }
        let changed = delta.partitions_changed.iter().map(|it| (it.topic_id, it.partition));
        let deleted =
            delta.topics_deleted.iter().flat_map(|it| it.partitions().map(|(index, _)| (it.id, index)));
        // A table's commit interval may make an upload due earlier.
        let tables = delta.configs_changed.iter().filter_map(|resource| {
            let ConfigResource::Topic(name) = resource else { return None };
            image.config(resource, TABLE_MODE).and(image.topic(name))
        });
        let tables = tables.flat_map(|it| it.partitions().map(|(index, _)| (it.id, index)));
        let keys =
            changed.chain(deleted).chain(tables).map(|(topic_id, index)| PartitionKey { topic_id, index });
        self.schedule.lock().changed.extend(keys.chain(delta.heads_changed.iter().copied()));
        self.has_news.store(true, Ordering::Release);
        self.wake_if_in_use(image);
    }

    /// Has a partition visited in the next run.
    pub(crate) fn visit_soon(&self, key: PartitionKey) {
        self.schedule.lock().changed.insert(key);
        self.has_news.store(true, Ordering::Release);
    }

    pub(super) fn tick_ms(&self) -> u64 {
        let config = &self.cluster.config;
        let shortest = config
            .remote_log_manager_task_interval_ms
            .min(config.remote_upload_interval_ms)
            .min(config.log_retention_check_interval_ms);
        (shortest / 4).clamp(TICK_MS.0, TICK_MS.1)
    }

    /// Visits the partitions that need it, and returns the time of the next tick.
    pub(super) fn visit_due(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        let image = self.cluster.metadata.image();
        let mut schedule = self.schedule.lock();
        if !self.is_in_use(&image) {
            *schedule = Schedule::default();
            return None;
        }
        let is_tick = schedule.next_tick <= now.monotonic;
        if is_tick {
            schedule.next_tick = now.monotonic.plus_ms(self.tick_ms());
        }
        let next_tick = schedule.next_tick;
        // Until the image is known to be current, the topics' configs may be outdated.
        let is_ready =
            !self.partitions.logs.are_deletions_paused() && REMOTE_FORMAT <= image.format_version();
        if !is_ready || !self.has_news.swap(false, Ordering::AcqRel) && !is_tick {
            return Some(next_tick);
        }
        let mut keys = std::mem::take(&mut schedule.changed);
        while let Some(&(_, key)) = schedule.deadlines.first().filter(|(at, _)| *at <= now.monotonic) {
            schedule.deadlines.pop_first();
            keys.insert(key);
        }
        let claim = Some((
            image.remote_generation(),
            self.writable_generation(&image),
            image.is_adoption_undecided(),
        ));
        if std::mem::replace(&mut schedule.visited_all_in, claim) != claim {
            keys.extend(self.led_partitions(&image));
        }
        drop(schedule);
        if is_tick {
            keys.extend(self.partitions.take_scheduled(Check::Remote).iter().map(|it| it.key()));
            self.access.iter().for_each(|access| access.reader.tick());
            self.buffers.expire(now.monotonic);
            self.upload_window.update(now.monotonic, 0);
            self.start_evictions(now, &image);
            self.queue_all_audits();
        }
        let mut commands = Vec::new();
        for key in keys {
            self.visit(now, key, &mut commands);
        }
        while !commands.is_empty() {
            let (keys, batch): (Vec<_>, _) = commands.drain(..COMMANDS_MAX.min(commands.len())).unzip();
            let remote = Arc::clone(self);
            self.executor.spawn(async move {
                let result = remote.cluster.propose(batch).await;
                for key in keys {
                    remote.end_work(key, Work::Start, result.is_ok());
                }
            });
        }
        Some(next_tick)
    }

    /// The partitions that an image makes this broker lead.
    pub(super) fn led_partitions(&self, image: &MetadataImage) -> Vec<PartitionKey> {
        let led = image.topics().flat_map(|topic| {
            let led = topic.partitions().filter(|(_, state)| state.leader == Some(self.cluster.node_id()));
            led.map(|(index, _)| PartitionKey { topic_id: topic.id, index })
        });
        led.collect()
    }

    pub(super) fn is_elected(&self, image: &MetadataImage, key: PartitionKey) -> bool {
        let state = image.topic_by_id(key.topic_id).and_then(|topic| topic.partition(key.index));
        state.is_some_and(|state| state.leader == Some(self.cluster.node_id()))
    }

    /// Returns a partition. It is opened if this broker leads it, unless it never had a record.
    pub(super) fn partition(&self, image: &MetadataImage, key: PartitionKey) -> Option<Arc<Partition>> {
        let topic = image.topic_by_id(key.topic_id)?;
        let is_led = self.is_elected(image, key);
        let was_used = || image.remote_head(key).is_some() || self.partitions.log_of(image, key).is_some();
        let open = || (is_led && was_used()).then(|| self.partitions.partition_of(topic, key.index).ok())?;
        self.partitions.get(key.topic_id, key.index).or_else(open)
    }

    fn visit(self: &Arc<Self>, now: Now, key: PartitionKey, commands: &mut Vec<(PartitionKey, Command)>) {
        let image = self.cluster.metadata.image();
        let partition = self.partition(&image, key);
        // The visit may read the disk, so it holds no lock. Tasks end on this thread too.
        let mut tracked = self.schedule.lock().tracked.get(&key).cloned().unwrap_or_default();
        let earlier_deadline = tracked.deadline.take();
        match &partition {
            Some(partition) => {
                Visit { remote: self, now, image: &image, partition, tracked: &mut tracked, commands }.run();
            }
            None => tracked = Tracked { activities: tracked.activities, ..Tracked::default() },
        }
        if image.remote_head(key).is_none_or(|head| head.contents.is_none()) || !self.is_elected(&image, key)
        {
            self.audits.lock().forget(key);
        }
        let mut schedule = self.schedule.lock();
        if let Some(at) = earlier_deadline {
            schedule.deadlines.remove(&(at, key));
        }
        schedule.deadlines.extend(tracked.deadline.map(|at| (at, key)));
        if tracked.deadline.is_some() || tracked.activities.iter().any(|it| it.is_running) {
            schedule.tracked.insert(key, tracked);
        } else {
            schedule.tracked.remove(&key);
        }
    }

    /// Records the end of a task, and has its partition visited.
    fn end_work(&self, key: PartitionKey, work: Work, has_succeeded: bool) {
        let mut schedule = self.schedule.lock();
        if let Some(tracked) = schedule.tracked.get_mut(&key) {
            let activity = &mut tracked.activities[work as usize];
            let failure_count = if has_succeeded { 0 } else { activity.failure_count.saturating_add(1) };
            let delay_ms = match failure_count {
                0 => 0,
                count => (RETRY_MS.0 << (count - 1).min(16)).min(RETRY_MS.1),
            };
            *activity = Activity {
                is_running: false,
                failure_count,
                retry_at: self.now().monotonic.plus_ms(delay_ms),
            };
            if !has_succeeded && matches!(work, Work::Start | Work::Retention) {
                tracked.retention_at = activity.retry_at;
            }
        }
        schedule.changed.insert(key);
        drop(schedule);
        self.has_news.store(true, Ordering::Release);
        self.wake_if_in_use(&self.cluster.metadata.image());
    }

    /// Records an upload that began `at`, and whether it had all stable records and was due by time.
    pub(super) fn note_upload(&self, key: PartitionKey, at: MonotonicMs, is_caught_up: bool, is_timed: bool) {
        let mut schedule = self.schedule.lock();
        let Some(tracked) = schedule.tracked.get_mut(&key) else { return };
        if is_caught_up {
            tracked.is_inherited = false;
            tracked.pending = tracked.pending.map(|it| Pending { since: at, due_since: None, ..it });
        }
        if is_timed && self.flush_count.load(Ordering::Acquire) == 0 {
            tracked.next_timed_upload = at.plus_ms(self.cluster.config.remote_upload_interval_ms);
        }
    }
}

impl Visit<'_> {
    fn run(&mut self) {
        let head = self.image.remote_head(self.partition.key()).cloned().unwrap_or_default();
        let adopts_in = self.partition.adopts_in();
        self.tracked.is_adopting = adopts_in.is_some();
        if let Some(epoch) = adopts_in {
            self.revisit_after(RETRY_MS.1);
            self.check_audit(epoch, &head, &self.remote.settings(self.image, &self.partition.topic));
            if !self.image.is_adoption_undecided() && self.may_start(Work::Adoption) {
                let failure_count = self.tracked.activities[Work::Adoption as usize].failure_count;
                self.start(Work::Adoption, |remote, partition| remote.adopt(partition, epoch, failure_count));
            }
        } else if self.may_start(Work::Producers)
            && self.partition.take_idle_producers_request()
            && self.partition.log().retained_start_offset() < self.partition.log().log_start_offset()
        {
            self.start(Work::Producers, Remote::load_idle_producers);
        }
        let epoch = self.partition.check_leader(Proof::None).ok();
        let is_elected = std::mem::replace(&mut self.tracked.leader_epoch, epoch) != epoch;
        if is_elected {
            (self.tracked.pending, self.tracked.position) = (None, Position::default());
            self.tracked.retention_at = self.now.monotonic;
        }
        let Some(epoch) = epoch else {
            if self.partition.follow_head_start(&head).is_err() {
                self.revisit_after(RETRY_MS.1);
            }
            return;
        };
        let settings = self.remote.settings(self.image, &self.partition.topic);
        if !settings.keeps_objects() && head.contents.is_none() && !head.is_tiered && !head.is_untiering {
            self.tracked.pending = None;
            return;
        }
        let log = self.partition.log();
        let backlog = Backlog::of(self.now, log, head.end_offset(), &mut self.tracked.position);
        if is_elected {
            // The former leader may have known of a loss.
            if head.contents.is_some() && log.retained_start_offset() < log.log_start_offset() {
                self.remote.request_audit(self.partition.key());
            }
            let is_old = |first: LeaderEpoch| first < epoch;
            self.tracked.is_inherited = backlog.from < log.log_end_offset()
                && log.epoch_before(backlog.from.next()).is_some_and(is_old);
        }
        self.check_start(epoch, &head, &settings, &backlog);
        self.check_audit(epoch, &head, &settings);
        self.check_upload(epoch, &head, &settings, &backlog);
    }

    fn check_audit(&mut self, epoch: LeaderEpoch, head: &RemoteHead, settings: &RemoteSettings) {
        let due_at = self.remote.audits.lock().due_at(self.partition.key(), remedies(head, settings));
        match due_at.filter(|_| self.remote.writable_generation(self.image).is_some()) {
            Some(at) if self.now.monotonic < at => self.revisit_at(at),
            Some(_) if self.may_start(Work::Audit) => {
                self.start(Work::Audit, |remote, partition| remote.audit(partition, epoch));
            }
            Some(_) | None => {}
        }
    }

    fn check_start(
        &mut self,
        epoch: LeaderEpoch,
        head: &RemoteHead,
        settings: &RemoteSettings,
        backlog: &Backlog,
    ) {
        let (log, start) = (self.partition.log(), chronik_types::Offset(head.start_offset));
        if log.log_start_offset() < start {
            // The followers follow this start offset.
            let deleted = log.delete_records(start.min(self.partition.high_watermark()));
            if !deleted.is_ok_and(|new_start| start <= new_start) {
                self.revisit_after(RETRY_MS.0);
            }
        }
        if !self.may_start(Work::Start) {
            return;
        }
        let is_retention_due = self.tracked.retention_at <= self.now.monotonic;
        if is_retention_due {
            let interval_ms = self.remote.cluster.config.log_retention_check_interval_ms;
            self.tracked.retention_at = self.now.monotonic.plus_ms(interval_ms);
        }
        self.revisit_at(self.tracked.retention_at);
        let leader = (&**self.partition, epoch);
        let conditions = (&*self.remote.proof, is_retention_due);
        match plan_start(self.now, self.image, leader, (head, settings, backlog), conditions) {
            Some(StartChange::Propose(command)) => {
                self.tracked.activities[Work::Start as usize].is_running = true;
                self.commands.push((self.partition.key(), *command));
            }
            Some(StartChange::ReadManifest) if self.may_start(Work::Retention) => {
                self.start(Work::Retention, |remote, partition| remote.expire_objects(partition, epoch));
            }
            Some(StartChange::AwaitReplication) => self.revisit_after(RETRY_MS.0),
            Some(StartChange::ReadManifest) | None => {}
        }
    }

    fn check_upload(
        &mut self,
        epoch: LeaderEpoch,
        head: &RemoteHead,
        settings: &RemoteSettings,
        backlog: &Backlog,
    ) {
        let (now, config) = (self.now, &self.remote.cluster.config);
        let size_bytes = if settings.uploads() { backlog.size_bytes() } else { 0 };
        let new = Pending { size_bytes, since: now.monotonic, due_since: None };
        let mut pending = self.tracked.pending.map_or(new, |pending| Pending { size_bytes, ..pending });
        let interval_end =
            pending.since.plus_ms(config.remote_upload_interval_ms.min(settings.upload_interval_ms_max));
        let last_stable_offset = self.partition.last_stable_offset();
        let conditions = Conditions {
            settings,
            last_stable_offset,
            object_bytes: config.remote.object_bytes,
            has_waited: self.tracked.is_inherited || interval_end <= now.monotonic,
            is_recent: now.monotonic < self.tracked.next_timed_upload,
            is_flushing: 0 < self.remote.flush_count.load(Ordering::Acquire)
                || is_uploaded_first(self.image, &self.partition.topic)
                || self.image.pending_deletion(self.partition.topic_id).is_some(),
        };
        let extent = backlog.due(now, &conditions).filter(|_| 0 < size_bytes);
        pending.due_since = extent.map(|_| pending.due_since.unwrap_or(now.monotonic));
        self.tracked.pending = (0 < size_bytes).then_some(pending);
        if 0 < size_bytes && extent.is_none() {
            // Nothing announces that the last stable offset has advanced.
            let is_unstable = last_stable_offset < self.partition.log().log_end_offset();
            let by_age_ms = backlog.due_at_ms(settings).map(|at_ms| at_ms.saturating_sub(now.wall.get()));
            let by_interval_ms = settings.copy_lag.is_none().then(|| interval_end.since_ms(now.monotonic));
            let by_age_ms = match self.tracked.next_timed_upload.since_ms(now.monotonic) {
                0 => by_age_ms.map(|ms| ms.max(0).cast_unsigned()),
                paused_ms => Some(paused_ms),
            };
            let waits_ms = [is_unstable.then_some(0), by_age_ms, by_interval_ms];
            if let Some(wait_ms) = waits_ms.into_iter().flatten().min() {
                self.revisit_after(wait_ms.max(self.remote.tick_ms()));
            }
        }
        let is_replaced = || self.remote.is_backup_outdated(now, self.partition, head);
        let extent = extent
            .or_else(|| (settings.uploads() && is_replaced()).then_some(Extent::Until(last_stable_offset)));
        let may_write =
            self.remote.writable_generation(self.image).is_some() && head.is_tiered == settings.is_tiered;
        if let Some(extent) = extent.filter(|_| may_write)
            && self.may_start(Work::Upload)
        {
            let failure_count = self.tracked.activities[Work::Upload as usize].failure_count;
            self.start(Work::Upload, move |remote, partition| {
                remote.upload(partition, epoch, extent, (size_bytes, failure_count))
            });
        }
    }

    /// Whether a task of this kind may start now. If it has to wait for its retry, the partition is visited then.
    fn may_start(&mut self, work: Work) -> bool {
        let Activity { is_running, retry_at, .. } = self.tracked.activities[work as usize];
        if self.now.monotonic < retry_at {
            self.revisit_at(retry_at);
        }
        let rivals: &[Work] = match work {
            Work::Audit => &[Work::Adoption, Work::Upload],
            Work::Adoption | Work::Upload => &[Work::Audit],
            Work::Start | Work::Retention | Work::Producers => &[],
        };
        let has_rival = rivals.iter().any(|rival| self.tracked.activities[*rival as usize].is_running);
        !is_running && !has_rival && retry_at <= self.now.monotonic
    }

    fn start<F>(&mut self, work: Work, task: impl FnOnce(Arc<Remote>, Arc<Partition>) -> F)
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        self.tracked.activities[work as usize].is_running = true;
        let (remote, partition) = (Arc::clone(self.remote), Arc::clone(self.partition));
        let (epoch, task) = (partition.leader_epoch(), task(Arc::clone(&remote), Arc::clone(&partition)));
        self.remote.executor.spawn(async move {
            let result = task.await;
            let exists = || remote.cluster.metadata.image().topic_by_id(partition.topic_id).is_some();
            // The failures of a deposed leader, or in a deleted topic, need no attention.
            if let Some(cause) =
                result.as_ref().err().filter(|_| epoch == partition.leader_epoch() && exists())
            {
                let action = match work {
                    Work::Adoption => "download the records needed to lead",
                    Work::Upload => "upload",
                    Work::Start | Work::Retention => "apply retention to the uploaded records of",
                    Work::Audit => "check and repair the objects of",
                    Work::Producers => "load the idle producers of",
                };
                remote
                    .report_failure(format_args!("{action} {}-{}", partition.topic, partition.index), cause);
            }
            remote.end_work(partition.key(), work, result.is_ok());
        });
    }

    fn revisit_at(&mut self, at: MonotonicMs) {
        self.tracked.deadline = Some(self.tracked.deadline.map_or(at, |earlier| earlier.min(at)));
    }

    fn revisit_after(&mut self, delay_ms: u64) {
        self.revisit_at(self.now.monotonic.plus_ms(delay_ms));
    }
}

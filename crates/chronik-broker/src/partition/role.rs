//! Makes a partition leader or follower according to the newest metadata image.
//!
//! The apply thread does this for each changed partition, and a network thread does it for a partition that it needs
//! sooner. Both read the image under the partition's `changing_role` lock, so an older state never replaces a newer
//! one. Waiting requests are completed after that lock is released.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use chronik_log::{AppendError, LogError, wait_for_lock};
use chronik_metadata::{MetadataImage, PartitionImage};
use chronik_replication::{Duty, Effects, Leader, LeaderPartitionState, Plan, RoleEvent, Transition};
use chronik_types::{ErrorCode, LeaderEpoch, Now, Offset};
use parking_lot::{Mutex, MutexGuard};

use super::replicas::{Committing, Replicas, Trimming, fail};
use super::replication::{Deferred, LeaderContext};
use super::{Check, Partition, remote_bounds};

/// How long a role change waits for a write to the partition before it is postponed. A write that hangs must not delay
/// the other partitions.
const ROLE_CHANGE_WAIT: Duration = Duration::from_millis(100);

/// Why a partition does not have the role that the image gives it.
#[derive(Debug)]
pub(crate) enum RoleChangeError {
    /// Another thread holds the partition, or syncs the records that it fetched. The caller tries again later.
    Postponed,
    /// The log has failed.
    Log(LogError),
}

impl From<LogError> for RoleChangeError {
    fn from(error: LogError) -> Self {
        Self::Log(error)
    }
}

/// Work to do after a role change, with no lock held.
#[derive(Default)]
struct Completions {
    /// Requests that waited for the earlier role.
    waiting: Vec<Committing>,
    trimming: Vec<Trimming>,
    deferred: Deferred,
    wake: Wake,
    /// Appends may have been queued while `appending` was held.
    drains: bool,
    /// The end of the records whose sync the new role waits for.
    sync_up_to: Option<Offset>,
}

/// Which parked fetches are woken.
#[derive(Clone, Copy, Default)]
enum Wake {
    #[default]
    None,
    Consumers,
    All,
}

impl Partition {
    /// Takes the role that the newest image gives this partition, or applies the changes within its role.
    pub(crate) fn update_role(
        self: &Arc<Self>,
        now: Now,
        leader_context_in: impl FnOnce(&MetadataImage) -> LeaderContext<'_>,
    ) -> Result<(), RoleChangeError> {
        let mut completions = Completions::default();
        let changing_role = self.lock_for_role_change(&self.changing_role);
        let outcome = if changing_role.is_ok() {
            self.follow_image(now, leader_context_in, &mut completions)
        } else {
            Err(RoleChangeError::Postponed)
        };
        let newest_epoch =
            || self.state_in(&self.services.metadata.image()).map_or(LeaderEpoch::NONE, |it| it.leader_epoch);
        let event = match outcome {
            Ok(()) => RoleEvent::Complete,
            Err(RoleChangeError::Postponed) => RoleEvent::Postpone(newest_epoch()),
            Err(RoleChangeError::Log(_)) => RoleEvent::Fail(newest_epoch()),
        };
        self.apply(&mut self.replicas.lock(), event, &mut completions);
        drop(changing_role);
        if self.role().has_failed {
            self.schedule(Check::Replicas);
        }
        self.schedule(Check::Transactions);
        self.schedule(Check::Remote);
        self.subscribers.mark_changed();
        let Completions { waiting, trimming, deferred, wake, drains, sync_up_to } = completions;
        if let Some(up_to) = sync_up_to {
            self.sync_fetched(up_to);
        }
        fail(now, waiting, trimming);
        self.run(now, deferred);
        match wake {
            Wake::None => {}
            Wake::Consumers => self.wake_consumers(now),
            Wake::All => self.wake_all(now),
        }
        if drains {
            self.drain();
        }
        outcome
    }

    /// Passes an event to the role, publishes its view, and takes the requests that it ends.
    fn apply(&self, replicas: &mut Replicas, event: RoleEvent, completions: &mut Completions) {
        let transition = replicas.role.apply(event);
        self.role.store(replicas.role.view().to_bits(), Ordering::Release);
        if matches!(transition, Transition::Elected | Transition::NotLeading) {
            completions.waiting.extend(replicas.begin_role(self.log.log_end_offset()));
        }
        match transition {
            Transition::None | Transition::Elected => {}
            Transition::LeftIsr => completions.wake = Wake::Consumers,
            Transition::NotLeading => {
                completions.trimming.extend(replicas.take_all_trimming());
                completions.wake = Wake::All;
            }
        }
    }

    /// Applies an event that ends no request: a pause, a handover or the seal.
    pub(crate) fn set_flag(&self, event: RoleEvent) {
        self.apply(&mut self.replicas.lock(), event, &mut Completions::default());
    }

    /// Retires the partition after it was reassigned to other brokers. Its waiting requests have already been
    /// redirected to the new leader.
    pub(crate) fn mark_reassigned(self: &Arc<Self>, now: Now) {
        self.remove(now, RoleEvent::Reassign);
    }

    /// Retires the partition after its topic was deleted: rejects further appends, and wakes all waiting requests.
    pub(crate) fn retire(self: &Arc<Self>, now: Now) {
        self.remove(now, RoleEvent::Delete);
    }

    fn remove(self: &Arc<Self>, now: Now, event: RoleEvent) {
        let mut completions = Completions::default();
        self.apply(&mut self.replicas.lock(), event, &mut completions);
        // An append in progress finishes before the log is removed.
        drop(self.appends.appending.lock());
        for Trimming { done, .. } in completions.trimming {
            done(Err(ErrorCode::UnknownTopicOrPartition));
        }
        for Committing { done, .. } in completions.waiting {
            done(now, Err(AppendError::Log(LogError::Closed)));
        }
        self.wake_all(now);
        self.drain();
    }

    pub(super) fn state_in<'a>(&self, image: &'a MetadataImage) -> Option<&'a Arc<PartitionImage>> {
        image.topic_by_id(self.topic_id)?.partition(self.index)
    }

    /// Only the first attempt waits, and not for an offloaded write: a slow disk has many of those.
    fn role_change_wait(&self) -> Duration {
        let is_slow = self.role().is_postponed || self.appends.backlog.lock().is_delegated;
        if is_slow { Duration::ZERO } else { ROLE_CHANGE_WAIT }
    }

    fn lock_for_role_change<'a>(&self, lock: &'a Mutex<()>) -> Result<MutexGuard<'a, ()>, RoleChangeError> {
        let guard = lock.try_lock().or_else(|| wait_for_lock(|| lock.try_lock_for(self.role_change_wait())));
        guard.ok_or(RoleChangeError::Postponed)
    }

    fn follow_image(
        &self,
        now: Now,
        leader_context_in: impl FnOnce(&MetadataImage) -> LeaderContext<'_>,
        completions: &mut Completions,
    ) -> Result<(), RoleChangeError> {
        let image = self.services.metadata.image();
        let Some(state) = self.state_in(&image).filter(|_| !self.role().is_removed()) else { return Ok(()) };
        self.log.set_remote_bounds(remote_bounds(&image, self.key()), image.applied_index());
        let (leader_context, epoch) = (leader_context_in(&image), state.leader_epoch);
        let duty = self.duty_in(state, leader_context.is_registered);
        let is_in_sync = leader_context.is_registered && state.isr.contains(&self.services.node_id);
        let mut replicas = self.replicas.lock();
        self.apply(
            &mut replicas,
            RoleEvent::Assign { is_replicated: 1 < state.replicas.len(), is_in_sync },
            completions,
        );
        let plan = replicas.role.plan(epoch, duty);
        drop(replicas);
        let event = match duty {
            Duty::Lead => None,
            Duty::Follow { leader, may_truncate } => Some(RoleEvent::Follow { epoch, leader, may_truncate }),
            Duty::Wait => Some(RoleEvent::Wait(epoch)),
        };
        // An update does not take the append lock, so that a slow write cannot delay the metadata.
        match (plan, event) {
            (Plan::Ignore, _) => {}
            (Plan::Update, None) => completions.deferred = self.update_leader(now, state, &leader_context),
            (Plan::Update, Some(event)) => self.apply(&mut self.replicas.lock(), event, completions),
            (Plan::Change, None) => self.lead(now, state, &leader_context, completions)?,
            (Plan::Change, Some(event)) => self.step_back(now, &image, event, completions)?,
        }
        Ok(())
    }

    /// Also begins an initial sync if the duty requires one.
    fn duty_in(&self, state: &PartitionImage, is_registered: bool) -> Duty {
        let node = self.services.node_id;
        if state.leader == Some(node) {
            // If an earlier incarnation was elected, the cluster decides at registration whether this one still has its
            // records. Until then it must write nothing in that epoch, not even the epoch's start offset.
            return if is_registered { Duty::Lead } else { Duty::Wait };
        }
        // While the replica is in the ISR or ELR, the cluster relies on it: this process has not reported any loss yet.
        let is_counted_on = state.isr.contains(&node) || state.elr.contains(&node);
        let is_empty = self.log.log_end_offset() <= self.log.log_start_offset();
        // This also covers a restart during an initial sync.
        self.initial_sync.begin_if(!is_counted_on && is_empty || state.is_copying(node));
        let may_truncate = is_registered && !is_counted_on;
        state.leader.map_or(Duty::Wait, |leader| Duty::Follow { leader, may_truncate })
    }

    /// Becomes the leader. The epoch is persisted before any record is appended in it.
    fn lead(
        &self,
        now: Now,
        state: &PartitionImage,
        leader_context: &LeaderContext<'_>,
        completions: &mut Completions,
    ) -> Result<(), RoleChangeError> {
        let appending = self.lock_for_role_change(&self.appends.appending)?;
        completions.drains = true;
        if self.role().is_removed() {
            return Ok(());
        }
        // Nothing would repeat the first role change, which opens the partition.
        let is_open = self.leader_epoch() != LeaderEpoch::NONE;
        self.await_unsynced_records(completions);
        if self.is_syncing_fetched() || is_open && !self.log.wait_for_writer(self.role_change_wait()) {
            return Err(RoleChangeError::Postponed);
        }
        self.apply_mirror_reset(now, leader_context.image)?;
        self.drop_unreported_records(now, state)?;
        if self.must_adopt(leader_context.image) {
            drop(appending);
            return self.step_back(
                now,
                leader_context.image,
                RoleEvent::Adopt(state.leader_epoch),
                completions,
            );
        }
        self.request_idle_producers();
        let head = leader_context.image.remote_head(self.key());
        self.log.guard_gaps(Offset(head.map_or(0, |head| head.start_offset)));
        self.log.begin_epoch(state.leader_epoch)?;
        // Lost first segments have raised the high watermark with the log start offset, but may not have been committed.
        let committed_end = self.log.high_watermark().max(self.recovered_end(state));
        self.set_follower_high_watermark(self.high_watermark().min(committed_end));
        self.follow_mirror_state(now, leader_context.image, state.leader_epoch)?;
        let topic = leader_context.image.topic_by_id(self.topic_id);
        if topic.is_some_and(|topic| topic.first_leader_epoch() < state.leader_epoch)
            && state.replicas.len() > 1
        {
            self.log.record_election(now);
        }
        if let Some(epoch) = state.recovery_epoch {
            self.log.record_recovery(epoch);
        }
        let end = self.log.log_end_offset();
        self.settle_lost_tail(leader_context.image, Some(end));
        let mut leader = Leader::new(
            now.monotonic,
            self.services.node_id,
            &term_of(state),
            leader_context,
            end,
            self.high_watermark(),
            leader_context.settings,
        );
        // If the leader is the only in-sync replica, its whole log is committed.
        let appended = leader.on_append(now.monotonic, end);
        let configured = leader.configure(now.monotonic, leader_context.settings);
        let effects = Effects {
            high_watermark: configured.high_watermark.or(appended.high_watermark),
            propose: configured.propose,
        };
        let is_mirror = self.read_only_mirror(leader_context.image).is_some();
        let mut replicas = self.replicas.lock();
        if let Some(previous) = replicas.leader() {
            leader.continue_from(previous);
        }
        self.apply(&mut replicas, RoleEvent::Lead { leader: Box::new(leader), is_mirror }, completions);
        let effects = if replicas.leads_in(state.leader_epoch) { effects } else { Effects::default() };
        completions.deferred = self.follow_up(&mut replicas, effects);
        drop(replicas);
        // The controller task repeats this after a failure.
        drop(self.settle_gaps(leader_context.image));
        Ok(())
    }

    /// A new role acknowledges the whole log. With `flush.messages=1`, it therefore waits for the sync of the records
    /// that this replica has appended as leader.
    fn await_unsynced_records(&self, completions: &mut Completions) {
        let end = self.log.log_end_offset();
        if self.log.recovery_point() < end
            && self.log.config().flush_messages == Some(1)
            && self.leader_epoch() != LeaderEpoch::NONE
            && !self.is_syncing_fetched()
            && self.log.check_usable().is_ok()
        {
            self.follower_syncs.begin_record_sync();
            completions.sync_up_to = Some(end);
        }
    }

    /// Applies a change within the current leader epoch.
    fn update_leader(
        &self,
        now: Now,
        state: &PartitionImage,
        leader_context: &LeaderContext<'_>,
    ) -> Deferred {
        let (term, mut replicas) = (term_of(state), self.replicas.lock());
        let Some(leader) = replicas.leader() else { return Deferred::default() };
        let changed = leader.on_partition_change(now.monotonic, &term);
        let entered = leader.on_membership_change(now.monotonic, leader_context);
        let configured = leader.configure(now.monotonic, leader_context.settings);
        let high_watermark = configured.high_watermark.or(entered.high_watermark).or(changed.high_watermark);
        let effects = Effects { high_watermark, propose: changed.propose.or(configured.propose) };
        self.follow_up(&mut replicas, effects)
    }

    /// Takes any role but the leader's.
    fn step_back(
        &self,
        now: Now,
        image: &MetadataImage,
        event: RoleEvent,
        completions: &mut Completions,
    ) -> Result<(), RoleChangeError> {
        let _appending = self.lock_for_role_change(&self.appends.appending)?;
        completions.drains = true;
        self.apply_mirror_reset(now, image)?;
        self.await_unsynced_records(completions);
        self.apply(&mut self.replicas.lock(), event, completions);
        Ok(())
    }
}

fn term_of(state: &PartitionImage) -> LeaderPartitionState {
    LeaderPartitionState {
        replicas: state.replicas.to_vec(),
        isr: state.isr.to_vec(),
        elr: state.elr.to_vec(),
        in_initial_sync: state.replicas.iter().copied().filter(|node| state.is_copying(*node)).collect(),
        is_recovering: state.is_recovering,
        leader_epoch: state.leader_epoch,
        partition_epoch: state.partition_epoch,
    }
}

//! Makes a partition leader or follower according to the newest metadata image.
//!
//! The apply thread does this for each changed partition, and a network thread does it for a partition that it needs
//! sooner. Both read the image under the partition's `changing_role` lock, so an older state never replaces a newer
//! one. Waiting requests are completed after that lock is released.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use chronik_log::{LogError, wait_for_lock};
use chronik_metadata::{MetadataImage, PartitionImage};
use chronik_replication::{Effects, Leader, LeaderPartitionState};
use chronik_types::{LeaderEpoch, NodeId, Now, Offset};
use parking_lot::{Mutex, MutexGuard};

use super::replicas::{Committing, Role, Trimming, fail};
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
        let outcome = self.lock_for_role_change(&self.changing_role).and_then(|_changing_role| {
            let image = self.services.metadata.image();
            let Some(state) = self.state_in(&image).filter(|_| !self.lifecycle.is_removed()) else {
                return Ok(());
            };
            self.log.set_remote_bounds(remote_bounds(&image, self.key()), image.applied_index());
            let outcome = self.change_role(now, state, &leader_context_in(&image), &mut completions);
            if !matches!(outcome, Err(RoleChangeError::Postponed)) {
                self.role_change_failed.store(outcome.is_err(), Ordering::Release);
            }
            outcome
        });
        let is_postponed = matches!(outcome, Err(RoleChangeError::Postponed));
        self.is_role_change_postponed.store(is_postponed, Ordering::Release);
        if outcome.is_err() {
            self.resign_if_deposed(&mut completions);
        }
        if self.role_change_failed.load(Ordering::Acquire) {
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

    pub(super) fn state_in<'a>(&self, image: &'a MetadataImage) -> Option<&'a Arc<PartitionImage>> {
        image.topic_by_id(self.topic_id)?.partition(self.index)
    }

    /// Only the first attempt waits, and not for an offloaded write: a slow disk has many of those.
    fn role_change_wait(&self) -> Duration {
        let is_slow =
            self.is_role_change_postponed.load(Ordering::Acquire) || self.appends.backlog.lock().is_delegated;
        if is_slow { Duration::ZERO } else { ROLE_CHANGE_WAIT }
    }

    fn lock_for_role_change<'a>(&self, lock: &'a Mutex<()>) -> Result<MutexGuard<'a, ()>, RoleChangeError> {
        let guard = lock.try_lock().or_else(|| wait_for_lock(|| lock.try_lock_for(self.role_change_wait())));
        guard.ok_or(RoleChangeError::Postponed)
    }

    /// Stops leading if the leader epoch has ended, without waiting for the write in flight.
    fn resign_if_deposed(&self, completions: &mut Completions) {
        let image = self.services.metadata.image();
        let mut replicas = self.replicas.lock();
        let has_ended = self.state_in(&image).is_some_and(|state| self.leader_epoch() < state.leader_epoch);
        if has_ended && replicas.leader().is_some() {
            self.lifecycle.set_leading(false);
            completions.waiting = replicas.begin(Role::None, self.log.log_end_offset());
            completions.trimming = replicas.take_all_trimming();
            completions.wake = Wake::All;
        }
    }

    fn change_role(
        &self,
        now: Now,
        state: &PartitionImage,
        leader_context: &LeaderContext<'_>,
        completions: &mut Completions,
    ) -> Result<(), RoleChangeError> {
        let (node, image) = (self.services.node_id, leader_context.image);
        self.is_replicated.store(state.replicas.len() > 1, Ordering::Release);
        if self.leaves_isr(leader_context.is_registered && state.isr.contains(&node)) {
            completions.wake = Wake::Consumers;
        }
        match state.leader {
            Some(leader) if leader == node && leader_context.is_registered => {
                self.lead(now, state, leader_context, completions)
            }
            // An earlier incarnation was elected. The cluster decides at registration whether this one still has its
            // records. Until then it must write nothing in that epoch, not even the epoch's start offset.
            Some(leader) if leader == node => {
                self.follow(now, image, None, state.leader_epoch, false, completions)
            }
            leader => {
                // While the replica is in the ISR or ELR, the cluster relies on it: this process has not reported any
                // loss yet.
                let is_counted_on = state.isr.contains(&node) || state.elr.contains(&node);
                let is_empty = self.log.log_end_offset() <= self.log.log_start_offset();
                // This also covers a restart during an initial sync.
                let is_initial_sync = !is_counted_on && is_empty || state.is_copying(node);
                self.initial_sync.begin_if(is_initial_sync);
                let may_truncate = leader_context.is_registered && !is_counted_on;
                self.follow(now, image, leader, state.leader_epoch, may_truncate, completions)
            }
        }
    }

    /// Becomes the leader, or applies an ISR change as leader. The epoch is persisted before any record is appended in
    /// it.
    fn lead(
        &self,
        now: Now,
        state: &PartitionImage,
        leader_context: &LeaderContext<'_>,
        completions: &mut Completions,
    ) -> Result<(), RoleChangeError> {
        let term = LeaderPartitionState {
            replicas: state.replicas.to_vec(),
            isr: state.isr.to_vec(),
            elr: state.elr.to_vec(),
            in_initial_sync: state.replicas.iter().copied().filter(|node| state.is_copying(*node)).collect(),
            is_recovering: state.is_recovering,
            leader_epoch: state.leader_epoch,
            partition_epoch: state.partition_epoch,
        };
        // An append that is blocked on a slow disk must not delay the metadata.
        if let Some(deferred) = self.update_leader_state(now, &term, leader_context) {
            completions.deferred = deferred;
            return Ok(());
        }
        let appending = self.lock_for_role_change(&self.appends.appending)?;
        completions.drains = true;
        if state.leader_epoch < self.leader_epoch() || self.lifecycle.is_removed() {
            return Ok(());
        }
        // Nothing would repeat the first role change, which opens the partition.
        let is_open = self.leader_epoch() != LeaderEpoch::NONE;
        self.await_unsynced_records(completions);
        if self.is_syncing_fetched() || is_open && !self.log.wait_for_writer(self.role_change_wait()) {
            return Err(RoleChangeError::Postponed);
        }
        self.apply_mirror_reset(now, leader_context.image)?;
        if self.begin_adoption_if_behind(leader_context.image, state.leader_epoch) {
            drop(appending);
            return self.follow(now, leader_context.image, None, state.leader_epoch, false, completions);
        }
        let head = leader_context.image.remote_head(self.key());
        self.log.guard_gaps(Offset(head.map_or(0, |head| head.start_offset)));
        self.log.begin_epoch(state.leader_epoch)?;
        self.follow_mirror_state(now, leader_context.image, state.leader_epoch)?;
        if LeaderEpoch(0) < state.leader_epoch && state.replicas.len() > 1 {
            self.log.record_election(now);
        }
        if let Some(epoch) = state.recovery_epoch {
            self.log.record_recovery(epoch);
        }
        let end = self.log.log_end_offset();
        let mut leader = Leader::new(
            now.monotonic,
            self.services.node_id,
            &term,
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
        let mut replicas = self.replicas.lock();
        completions.waiting = replicas.begin(Role::Leader(Box::new(leader)), end);
        self.leader_epoch.store(state.leader_epoch.get(), Ordering::Release);
        self.lifecycle.set_leading(true);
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

    /// Applies a change within the current leader epoch. Returns `None` unless this broker leads in that epoch.
    fn update_leader_state(
        &self,
        now: Now,
        term: &LeaderPartitionState,
        leader_context: &LeaderContext<'_>,
    ) -> Option<Deferred> {
        let mut replicas = self.replicas.lock();
        let leader = replicas.leader().filter(|leader| leader.leader_epoch() == term.leader_epoch)?;
        let changed = leader.on_partition_change(now.monotonic, term);
        let entered = leader.on_membership_change(now.monotonic, leader_context);
        let configured = leader.configure(now.monotonic, leader_context.settings);
        let high_watermark = configured.high_watermark.or(entered.high_watermark).or(changed.high_watermark);
        let effects = Effects { high_watermark, propose: changed.propose.or(configured.propose) };
        Some(self.follow_up(&mut replicas, effects))
    }

    /// Becomes a follower of `leader`, or of no broker, and fails the requests that waited for this broker as leader.
    fn follow(
        &self,
        now: Now,
        image: &MetadataImage,
        leader: Option<NodeId>,
        leader_epoch: LeaderEpoch,
        may_truncate: bool,
        completions: &mut Completions,
    ) -> Result<(), RoleChangeError> {
        if self.already_follows(leader, leader_epoch, may_truncate) {
            return Ok(());
        }
        let _appending = self.lock_for_role_change(&self.appends.appending)?;
        completions.drains = true;
        if leader_epoch < self.leader_epoch() {
            return Ok(());
        }
        self.apply_mirror_reset(now, image)?;
        self.await_unsynced_records(completions);
        self.may_truncate.store(may_truncate, Ordering::Release);
        let mut replicas = self.replicas.lock();
        if replicas.follows(leader, leader_epoch) {
            return Ok(());
        }
        self.lifecycle.set_leading(false);
        self.leader_epoch.store(leader_epoch.get(), Ordering::Release);
        let role = leader.map_or(Role::None, |leader| Role::Follower { leader, leader_epoch });
        completions.waiting = replicas.begin(role, self.log.log_end_offset());
        completions.trimming = replicas.take_all_trimming();
        completions.wake = Wake::All;
        Ok(())
    }

    /// Returns whether the role is unchanged. This avoids the append lock, so that a replicated write cannot delay the
    /// metadata.
    fn already_follows(&self, leader: Option<NodeId>, leader_epoch: LeaderEpoch, may_truncate: bool) -> bool {
        let is_unchanged = self.replicas.lock().follows(leader, leader_epoch);
        if is_unchanged {
            self.may_truncate.store(may_truncate, Ordering::Release);
        }
        is_unchanged
    }
}

//! Replication of one partition as leader.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_metadata::MetadataImage;
use chronik_metadata::{PartitionKey, Standing};
use chronik_replication::{Effects, FollowerFetch, IsrProposal, Leader, LeaderSettings, Membership};
use chronik_types::{BrokerEpoch, ErrorCode, LeaderEpoch, MonotonicMs, NodeId, Now, Offset};

use super::replicas::{Committing, FailedProposal, Replicas, TrimmedDone, Trimming};
use super::{Check, Partition};

/// Work to do after the `replicas` lock is released.
#[derive(Default)]
pub(super) struct Deferred {
    /// The bytes by which the high watermark advanced.
    committed_bytes: Option<u64>,
    done: Vec<Committing>,
    /// The requests that the low watermark now satisfies.
    trimmed: Vec<(TrimmedDone, Offset)>,
    propose: Option<IsrProposal>,
}

/// The broker states and topic settings that a leader needs from the image.
pub(crate) struct LeaderContext<'a> {
    pub(crate) image: &'a MetadataImage,
    pub(crate) key: PartitionKey,
    /// Whether the registered incarnation of this node is this process.
    pub(crate) is_registered: bool,
    pub(crate) settings: LeaderSettings,
}

impl Membership for LeaderContext<'_> {
    fn live_epoch(&self, node: NodeId) -> Option<BrokerEpoch> {
        self.image
            .broker(node)
            .filter(|it| it.is_active() && it.fault(self.key).is_none())
            .map(|broker| broker.epoch)
    }

    fn is_degraded(&self, node: NodeId) -> bool {
        let is_degraded =
            |node| self.image.broker(node).is_some_and(|it| it.automatic_standing() == Standing::Degraded);
        // A reassignment that keeps it may need it in the ISR to complete, but only after the healthy replicas are copied.
        let is_awaited = || {
            let state = self.image.topic_by_id(self.key.topic_id)?.partition(self.key.index)?;
            let target = &state.moving.as_ref()?.target;
            Some(
                target.contains(&node)
                    && target.iter().all(|other| is_degraded(*other) || !state.is_copying(*other)),
            )
        };
        is_degraded(node) && is_awaited() != Some(true)
    }
}

impl Partition {
    /// Applies the effects of a leader event that need the lock, and returns the rest.
    pub(super) fn follow_up(&self, replicas: &mut Replicas, effects: Effects) -> Deferred {
        let mut deferred = Deferred { propose: effects.propose, ..Deferred::default() };
        if let Some(high_watermark) = effects.high_watermark {
            // REPL-1: the high watermark never decreases within a leader epoch, here or in the log.
            if self.high_watermark() < high_watermark {
                self.high_watermark.store(high_watermark.get(), Ordering::SeqCst);
                self.log.set_high_watermark(high_watermark);
            }
            // Records from an earlier role have no known size, but must still wake consumers.
            deferred.committed_bytes = Some(replicas.take_sizes(high_watermark).max(1));
            deferred.done = replicas.take_committed(high_watermark);
        }
        if replicas.leader().is_some_and(|leader| leader.needs_check()) {
            self.schedule(Check::Replicas);
        }
        if replicas.is_trimming()
            && let Some(low_watermark) = self.low_watermark(replicas)
        {
            let trimmed = replicas.take_trimmed(low_watermark);
            deferred.trimmed = trimmed.into_iter().map(|waiting| (waiting.done, low_watermark)).collect();
        }
        deferred
    }

    /// Runs the deferred work. Call it with no lock held.
    pub(super) fn run(self: &Arc<Self>, now: Now, deferred: Deferred) {
        let Deferred { committed_bytes, done, trimmed, propose } = deferred;
        if let Some(bytes) = committed_bytes {
            self.notify_committed(now, bytes);
        }
        for Committing { appended, done } in done {
            done(now, Ok(appended));
        }
        for (done, low_watermark) in trimmed {
            done(Ok(low_watermark));
        }
        if let Some(proposal) = propose {
            self.services.isr_batcher.add(now, self, proposal);
        }
    }

    /// On the leader, returns the lowest log start offset of any live replica (KIP-107).
    fn low_watermark(&self, replicas: &mut Replicas) -> Option<Offset> {
        let own = self.log.log_start_offset();
        replicas.leader().map(|leader| leader.low_watermark(own))
    }

    /// Deletes the records below `before`, and calls `done` once all live replicas have done so. `requester` is logged.
    pub(crate) fn trim(self: &Arc<Self>, before: Offset, requester: Arc<str>, done: TrimmedDone) {
        let partition = Arc::clone(self);
        self.after_identity_sync(move |now| partition.trim_now(now, before, &requester, done));
    }

    fn trim_now(self: &Arc<Self>, now: Now, before: Offset, requester: &str, done: TrimmedDone) {
        let start = self.log.log_start_offset();
        match self.log.delete_records(before) {
            Ok(new_start) if start < new_start => tracing::info!(
                "{}-{} starts at offset {new_start} now, no longer at {start}: records were deleted for {requester}",
                self.topic,
                self.index,
            ),
            Ok(_) => {}
            Err(error) => {
                let (topic, partition) = (&*self.topic, self.index.get());
                tracing::warn!(topic, partition, before = before.get(), "cannot delete records: {error}");
                return done(Err(error.error_code()));
            }
        }
        self.schedule(Check::Remote);
        let abandoned = {
            let mut replicas = self.replicas.lock();
            let Some(low_watermark) = self.low_watermark(&mut replicas) else {
                drop(replicas);
                return done(Err(ErrorCode::NotLeaderOrFollower));
            };
            if before <= low_watermark {
                drop(replicas);
                return done(Ok(low_watermark));
            }
            replicas.wait_for_trim(Trimming { before, done })
        };
        if let Some(abandoned) = abandoned {
            (abandoned.done)(Err(ErrorCode::RequestTimedOut));
        }
        // Wake the parked follower fetches, so that they get the new log start offset.
        self.wake_followers(now);
    }

    /// On the leader, passes an event to the leader state machine and applies its effects.
    fn with_leader(self: &Arc<Self>, now: Now, event: impl FnOnce(&mut Leader) -> Effects) {
        let deferred = {
            let mut replicas = self.replicas.lock();
            let effects = replicas.leader().map_or_default(event);
            self.follow_up(&mut replicas, effects)
        };
        self.run(now, deferred);
    }

    /// Records a follower's progress from its fetch. A fetch from another leader epoch says nothing about this log, and
    /// is ignored.
    pub(crate) fn replica_fetched(self: &Arc<Self>, now: Now, epoch: LeaderEpoch, fetch: FollowerFetch) {
        let mut has_receded = false;
        self.with_leader(now, |leader| {
            if leader.leader_epoch() != epoch {
                return Effects::default();
            }
            has_receded =
                Some(fetch.fetch_offset) < leader.replica(fetch.node).and_then(|it| it.log_end_offset);
            leader.on_fetch(now.monotonic, fetch)
        });
        // The request may have been overtaken on another connection, whose session repeats an offset only after a change.
        if has_receded {
            self.wake_followers(now);
        }
    }

    /// Handles brokers becoming active or inactive.
    pub(crate) fn membership_changed(self: &Arc<Self>, now: Now, leader_context: &LeaderContext<'_>) {
        self.with_leader(now, |leader| leader.on_membership_change(now.monotonic, leader_context));
        self.revisit_out_of_sync_followers();
    }

    /// Makes the followers' next fetches visit this partition, because a replica joins the ISR only through a fetch.
    fn revisit_out_of_sync_followers(&self) {
        if self.replicas.lock().leader().is_some_and(|leader| leader.is_under_replicated()) {
            self.subscribers.mark_changed();
        }
    }

    /// Shrinks the ISR if replicas lag, are degraded or have been silent for `silence_ms_max`, and repeats an ISR proposal
    /// whose outcome is unknown. Passes each follower's delay to `record`.
    pub(crate) fn check_replicas(
        self: &Arc<Self>,
        now: Now,
        silence_ms_max: u64,
        record: impl FnMut(NodeId, u64),
    ) {
        let unknown = self.replicas.lock().unknown_proposal.take();
        self.with_leader(now, |leader| {
            let again = unknown.and_then(|epoch| leader.proposal_to_retry(epoch));
            let effects = leader.check(now.monotonic);
            leader.take_delays(now.monotonic, record);
            let impaired = leader.remove_impaired(now.monotonic, silence_ms_max);
            Effects { propose: effects.propose.or(again).or(impaired), ..effects }
        });
    }

    /// On the leader, returns whether the ISR satisfies `min.insync.replicas`.
    pub(crate) fn has_enough_in_sync(&self) -> Option<bool> {
        self.replicas.lock().leader().map(|leader| leader.has_enough_in_sync())
    }

    /// Returns when this broker began to lead in the current epoch, if it leads.
    pub(crate) fn leads_since(&self) -> Option<MonotonicMs> {
        self.replicas.lock().leader().map(|leader| leader.started_at())
    }

    /// Returns whether this broker leads and `node` is a replica.
    pub(crate) fn has_follower(&self, node: NodeId) -> bool {
        self.replicas.lock().leader().is_some_and(|leader| leader.replica(node).is_some())
    }

    /// Returns whether this broker leads and `node` is in its initial sync of the partition.
    pub(crate) fn is_initial_sync_target(&self, node: NodeId) -> bool {
        self.replicas.lock().leader().is_some_and(|leader| leader.is_in_initial_sync(node))
    }

    /// On the leader, estimates the bytes that replicas in their initial sync still lack. Assumes that all records have
    /// the same size.
    pub(crate) fn bytes_to_copy(&self) -> Option<u64> {
        let start = self.log.log_start_offset();
        let missing_count = self.replicas.lock().leader()?.initial_sync_lag(start)?;
        let count = u128::try_from(self.log.log_end_offset().get() - start.get()).unwrap_or(0).max(1);
        let bytes = u128::from(self.log.size_bytes()) * u128::from(missing_count) / count;
        Some(u64::try_from(bytes).unwrap_or(u64::MAX))
    }

    /// Returns whether this broker leads and its high watermark has caught up since the election (KIP-207).
    pub(crate) fn is_settled(&self) -> bool {
        self.replicas.lock().leader().is_some_and(|leader| leader.is_epoch_start_committed())
    }

    /// On the leader, returns the largest replica lag in records.
    pub(crate) fn replica_lag_max(&self) -> Option<u64> {
        self.replicas.lock().leader().map(|leader| leader.replica_lag_max())
    }

    /// Returns whether this broker leads and has followers.
    pub(crate) fn leads_followers(&self) -> bool {
        self.replicas.lock().leader().is_some_and(|leader| leader.is_replicated())
    }

    /// Handles a proposal of this leader that was not applied, or may not have been.
    pub(super) fn isr_change_failed(
        self: &Arc<Self>,
        now: Now,
        proposal: &IsrProposal,
        outcome: FailedProposal,
    ) {
        if self.replicas.lock().may_take_effect(proposal.partition_epoch, outcome) {
            return;
        }
        self.with_leader(now, |leader| {
            if leader.leader_epoch() == proposal.leader_epoch {
                leader.on_proposal_rejected(now.monotonic, proposal.partition_epoch)
            } else {
                Effects::default()
            }
        });
        self.revisit_out_of_sync_followers();
    }
}

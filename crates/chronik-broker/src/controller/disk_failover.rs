//! Fails this broker's partitions over while its disk is full or stalled, and rejoins afterwards (ADR 33).
//!
//! | disk | the broker | it rejoins by |
//! |---|---|---|
//! | full | stays active, withdraws from its partitions, and fetches as ineligible for the ISR | fetching with its broker epoch again |
//! | one of several is full | reports its replicas, which may then join no ISR, and withdraws from them | reporting again |
//! | has lost records of a log | withdraws from that partition (ADR 75) | fetching them again |
//! | stalled | stops its heartbeats and fences itself | resuming heartbeats |

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chronik_controller::{BrokerChanges, Ranking, Withdrawal, elections};
use chronik_disk::DiskState;
use chronik_metadata::{
    Command, CommandBatch, FenceBroker, MetadataImage, PartitionKey, ProposeError, ReplicaFault,
};
use chronik_types::{MonotonicMs, NodeId, Now, PartitionIndex, TopicId};
use parking_lot::Mutex;

use super::Controller;
use super::append_pause::{self, PausedAppends};
use crate::cluster::Planned;
use crate::partition::Partition;

/// The pause between two attempts to withdraw, in milliseconds.
const WITHDRAWAL_RETRY_MS: u64 = 200;
/// The pause between two attempts of a broker to fence itself, in milliseconds.
const FENCING_RETRY_MS: u64 = 1_000;

/// The progress of a failover.
#[derive(Debug, Default)]
pub(super) struct DiskFailover {
    is_withdrawing: AtomicBool,
    next_withdrawal_at: Mutex<MonotonicMs>,
    /// Whether the last plan was empty, and neither the metadata nor the disk has changed since.
    is_withdrawn: AtomicBool,
    /// The partitions from which this broker withdraws because their logs lack records.
    incomplete: Mutex<BTreeSet<(TopicId, PartitionIndex)>>,
    next_fencing_at: Mutex<MonotonicMs>,
    /// Set from when heartbeats stop until the broker is unfenced again.
    is_silenced: AtomicBool,
}

impl DiskFailover {
    /// Makes a broker with a full disk plan its withdrawal again.
    pub(super) fn invalidate(&self) {
        self.is_withdrawn.store(false, Ordering::Release);
    }
}

/// Whether the next attempt is due. If so, the one after it is due in `pause_ms`.
fn is_due(next_at: &Mutex<MonotonicMs>, now: MonotonicMs, pause_ms: u64) -> bool {
    let mut next_at = next_at.lock();
    let is_due = *next_at <= now;
    if is_due {
        *next_at = now.plus_ms(pause_ms);
    }
    is_due
}

impl Controller {
    /// Acts on the state of this broker's disk. Called on each disk check; takes no lock that is held during disk IO.
    /// After a change to [`DiskState::Full`], the caller must wake the controller task.
    pub fn follow_disk(&self, state: DiskState) {
        let (cluster, failover) = (&self.cluster, &self.disk_failover);
        let has_changed = cluster.disk_state() != state;
        cluster.set_disk_state(state);
        if has_changed {
            failover.invalidate();
        }
        if state == DiskState::Stalled {
            self.fence_self();
        } else if failover.is_silenced.load(Ordering::Acquire) {
            // Repeated, because a busy metadata thread can drop it.
            cluster.metadata.set_broker_incarnation(cluster.incarnation);
            failover.is_silenced.store(!cluster.is_unfenced(), Ordering::Release);
        }
    }

    /// Returns whether this broker has withdrawn because of a stalled disk, so that its clients should be disconnected.
    pub fn is_withdrawn_for_stalled_disk(&self) -> bool {
        self.cluster.disk_state() == DiskState::Stalled
            && self.disk_failover.is_silenced.load(Ordering::Acquire)
    }

    /// The node that should become the controller, if this node is the controller and its disk has failed.
    /// `metadata_disk` is the state of the disk with the metadata log.
    pub fn successor_for_failed_disk(&self, metadata_disk: DiskState) -> Option<NodeId> {
        if self.cluster.disk_state() == DiskState::Healthy && metadata_disk == DiskState::Healthy {
            return None;
        }
        let quorum = Some(self.cluster.metadata.quorum()).filter(|quorum| quorum.is_leader)?;
        let (image, preferences) = (self.cluster.metadata.image(), self.preferences());
        Ranking::new(&image, &preferences).controller_successor(self.cluster.node_id(), true, &quorum.voters)
    }

    /// Fences this broker. Does not depend on callbacks, because their thread may be blocked on the disk.
    fn fence_self(&self) {
        let (cluster, failover) = (&self.cluster, &self.disk_failover);
        let (node, image, now) = (cluster.node_id(), cluster.metadata.image(), cluster.clock.now().monotonic);
        if !image.active_brokers().any(|broker| broker.id != node) {
            return;
        }
        let is_first = !failover.is_silenced.swap(true, Ordering::AcqRel);
        // The controller would not fence it, because its requests for a lease count as heartbeats.
        let must_fence = cluster.registration(&image) == Some(false)
            && is_due(&failover.next_fencing_at, now, FENCING_RETRY_MS);
        if is_first || must_fence {
            // Only the registered incarnation sends heartbeats.
            cluster.metadata.set_broker_incarnation(!cluster.incarnation);
        }
        if !must_fence {
            return;
        }
        let mut commands = vec![FenceBroker::new(node, cluster.epoch_in(&image)).into()];
        // A concurrent partition change rejects the whole batch, so retries leave the elections to the controller.
        // So does a broker whose image may be stale.
        if is_first && cluster.has_quorum_lease(now) {
            let changes = BrokerChanges {
                fenced: BTreeSet::from([node]),
                preferences: self.preferences(),
                ..BrokerChanges::default()
            };
            commands.extend(elections(&image, &changes, &|topic| cluster.topic_rules(&image, topic)));
        }
        let done = Box::new(|outcome: Result<_, ProposeError>| {
            if let Err(error) = outcome {
                tracing::debug!("Cannot fence this broker for its stalled disk: {error}");
            }
        });
        cluster.metadata.propose(CommandBatch::new(commands), done);
    }

    /// Settles set-aside records and the gaps in the logs that this broker leads, and finds the partitions from which it has
    /// to withdraw. Returns when to run again, because a follower's fetch does not wake this task.
    pub(super) fn check_gaps(&self, now: Now) -> Option<MonotonicMs> {
        let (image, mut incomplete, mut is_waiting) = (self.cluster.metadata.image(), BTreeSet::new(), false);
        // Until the registration, the image may be outdated.
        self.cluster.epoch_in(&image)?;
        let logs = self.partitions.logs.logs_with_losses();
        for log in logs.iter().filter(|log| log.hole().is_some() || log.lost_tail().is_some()) {
            let index = log.topic_partition().partition;
            let Ok(partition) = self.partitions.partition_by_id(log.topic_id(), index.get()) else {
                continue;
            };
            partition.settle_lost_tail(&image, None);
            if let Err(error) = partition.settle_gaps(&image) {
                tracing::debug!("Cannot settle the gaps of {}; will retry: {error}", log.topic_partition());
            }
            is_waiting |= log.is_awaiting_repair() || partition.has_passed_hole();
            if partition.must_withdraw(&image) {
                incomplete.insert((partition.topic_id, index));
            }
        }
        let mut known = self.disk_failover.incomplete.lock();
        if *known != incomplete {
            *known = incomplete;
            self.disk_failover.invalidate();
        }
        drop(known);
        let again = is_waiting.then(|| now.monotonic.plus_ms(WITHDRAWAL_RETRY_MS));
        again.into_iter().chain(self.partitions.settle_set_aside(now)).min()
    }

    /// Withdraws from the partitions whose disk is full, including newly assigned ones, and from those whose logs lack
    /// records. Returns when to run again unless the metadata changes first.
    pub(super) fn withdraw(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        if !self.must_withdraw(&self.cluster.metadata.image()) {
            return None;
        }
        let failover = &self.disk_failover;
        let is_due = is_due(&failover.next_withdrawal_at, now.monotonic, WITHDRAWAL_RETRY_MS);
        let again = *failover.next_withdrawal_at.lock();
        if !is_due || failover.is_withdrawing.load(Ordering::Acquire) {
            return Some(again);
        }
        // Set before the image is read, so that a concurrent change clears it.
        if failover.is_withdrawn.swap(true, Ordering::AcqRel)
            || self.plan_withdrawal(&self.cluster.metadata.image(), std::iter::empty()).is_empty()
        {
            return None;
        }
        failover.invalidate();
        failover.is_withdrawing.store(true, Ordering::Release);
        let controller = Arc::clone(self);
        let propose = move |paused: PausedAppends| controller.propose_withdrawal(Arc::new(paused));
        let (image, mut led) = (self.cluster.metadata.image(), self.led_with_others());
        let own =
            image.broker(self.cluster.node_id()).filter(|_| self.cluster.disk_state() != DiskState::Full);
        let incomplete = failover.incomplete.lock().clone();
        led.retain(|it| {
            own.is_none_or(|own| own.fault(PartitionKey { topic_id: it.topic_id, index: it.index }).is_some())
                || incomplete.contains(&(it.topic_id, it.index))
        });
        let catch_up_ms = append_pause::catch_up_ms(led.len());
        append_pause::pause(&self.cluster, led, catch_up_ms, Box::new(propose));
        Some(again)
    }

    fn must_withdraw(&self, image: &MetadataImage) -> bool {
        self.has_full_replicas(image) || !self.disk_failover.incomplete.lock().is_empty()
    }

    fn has_full_replicas(&self, image: &MetadataImage) -> bool {
        let mut faults =
            image.broker(self.cluster.node_id()).into_iter().flat_map(|own| own.directories.faults.values());
        self.cluster.disk_state() == DiskState::Full || faults.any(|fault| *fault == ReplicaFault::Full)
    }

    fn propose_withdrawal(self: Arc<Self>, paused: Arc<PausedAppends>) {
        // Appends stay paused until the proposal ends or times out. If the metadata log is out of space too, this broker
        // may not learn that other brokers now lead.
        let (planner, led) =
            (Arc::clone(&self), paused.partitions.iter().map(|it| it.key()).collect::<BTreeSet<_>>());
        let plan = move |image: &MetadataImage, _is_last: bool| {
            // A partition that has got a successor since the pause began waits for the next one.
            let is_ready = |it: &Arc<Partition>| led.contains(&it.key()) && it.is_all_committed();
            let commands = planner
                .plan_withdrawal(image, planner.led_with_others().into_iter().filter(|it| !is_ready(it)));
            let count = |name: &str| commands.iter().filter(|command| command.name() == name).count();
            Planned { outcome: (count("SetPartitionLeader"), count("UpdateIsr")), commands }
        };
        let done = move |outcome: Result<(usize, usize), ProposeError>| {
            match outcome {
                Ok((_, 0)) => {}
                Ok((_, count)) if !self.has_full_replicas(&self.cluster.metadata.image()) => tracing::warn!(
                    "This node has withdrawn from {count} partitions whose logs lack records, to fetch them from the leaders"
                ),
                Ok((leadership_count, isr_count)) => tracing::warn!(
                    "The disk is full: this node has handed over {leadership_count} leaderships and left {isr_count} ISRs"
                ),
                Err(error) => {
                    tracing::debug!("Cannot withdraw from partitions; will retry: {error}");
                }
            }
            self.disk_failover.is_withdrawing.store(false, Ordering::Release);
        };
        paused.propose(Box::new(plan), Box::new(done));
    }

    /// Plans the withdrawal. Keeps leading the `uncommitted` partitions, whose followers may lack records that were
    /// acknowledged with `acks=1`.
    fn plan_withdrawal(
        &self,
        image: &MetadataImage,
        uncommitted: impl Iterator<Item = Arc<Partition>>,
    ) -> Vec<Command> {
        if !self.must_withdraw(image) || self.cluster.epoch_in(image).is_none() {
            return Vec::new();
        }
        // The plan is repeated if the image is outdated, and the replica may have withdrawn by then.
        let mut incomplete = self.disk_failover.incomplete.lock().clone();
        incomplete
            .retain(|&(id, index)| self.partitions.get(id, index).is_some_and(|it| it.must_withdraw(image)));
        let withdrawal = Withdrawal {
            incomplete: &incomplete,
            node: self.cluster.node_id(),
            is_total: self.cluster.disk_state() == DiskState::Full,
            uncommitted: &uncommitted.map(|partition| (partition.topic_id, partition.index)).collect(),
            preferences: &self.preferences(),
            min_insync: &|topic| self.cluster.min_insync_replicas(image, topic),
        };
        withdrawal.commands(image)
    }
}

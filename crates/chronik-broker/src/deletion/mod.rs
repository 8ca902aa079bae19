//! Deletes topics so that they can be undeleted (ADR 57).
//!
//! 1. The broker that receives the request begins the deletion in the metadata. The topic accepts no more records.
//! 2. Its leaders seal and upload their logs, and the coordinators save its groups' offsets (`save`).
//! 3. The controller finishes the deletion once all have, or once they take too long (`finish`).
//! 4. An undeletion is one metadata entry. The coordinators then store the offsets again (`offsets`).
//! 5. Otherwise the controller expires the deleted topic, which releases its objects (`expiry`).
//!
//! Each round derives its work from the image, so a new leader, coordinator or controller continues it.

mod expiry;
mod finish;
mod offsets;
mod save;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chronik_controller::{TopicOperation, allows};
use chronik_metadata::{
    BeginDeletion, Command, CommandBatch, DELETION_FORMAT, DeleteTopic, Delta, MetadataImage, PartitionKey,
    ProposeError,
};
use chronik_remote::hold::Hold;
use chronik_types::{MonotonicMs, Now, PartitionIndex, TopicId};
use parking_lot::Mutex;

use crate::cluster::Cluster;
use crate::groups::Groups;
use crate::partitions::Partitions;
use crate::remote::Remote;
use crate::share_state::ShareStates;

/// The time between two rounds while a deletion or an undeletion is pending.
const ROUND_MS: u64 = 20;
/// The maximum number of topics for which one round does the same step.
const TOPICS_PER_ROUND_MAX: usize = 1_000;
/// The maximum number of requested deletions that wait to finish. Further ones succeed as soon as they have begun.
const WAITERS_MAX: usize = 100_000;

/// Receives the outcome of a deletion.
type Done = Box<dyn FnOnce(Result<(), ProposeError>) + Send>;

/// A request that waits for a deletion to finish.
struct Waiter {
    topic_id: TopicId,
    deadline: MonotonicMs,
    done: Done,
}

/// This node's own state of a pending deletion.
#[derive(Default)]
struct Pending {
    /// When this node first saw it.
    since: MonotonicMs,
    /// The partitions in which this broker has aborted transactions.
    aborted: BTreeSet<PartitionIndex>,
}

/// The state that only the rounds use.
#[derive(Default)]
struct Rounds {
    pending: BTreeMap<TopicId, Pending>,
    next_round: MonotonicMs,
    next_expiry: MonotonicMs,
    /// The last round in which this node was not the controller.
    followed_at: MonotonicMs,
}

/// This node's part in deletions and undeletions.
pub(crate) struct Deletions {
    cluster: Arc<Cluster>,
    partitions: Arc<Partitions>,
    remote: Arc<Remote>,
    groups: Arc<Groups>,
    share_states: Arc<ShareStates>,
    rounds: Mutex<Rounds>,
    /// Whether the last round's proposal is in flight.
    is_proposing: AtomicBool,
    /// When an upload for any pending deletion was last committed.
    uploaded_at: Mutex<MonotonicMs>,
    waiters: Mutex<Vec<Waiter>>,
    offset_writes: Mutex<offsets::Writes>,
}

impl Deletions {
    pub(crate) fn new(
        partitions: &Arc<Partitions>,
        remote: &Arc<Remote>,
        groups: &Arc<Groups>,
        share_states: &Arc<ShareStates>,
    ) -> Arc<Self> {
        Arc::new(Self {
            cluster: Arc::clone(&partitions.cluster),
            partitions: Arc::clone(partitions),
            remote: Arc::clone(remote),
            groups: Arc::clone(groups),
            share_states: Arc::clone(share_states),
            rounds: Mutex::default(),
            is_proposing: AtomicBool::new(false),
            uploaded_at: Mutex::default(),
            waiters: Mutex::default(),
            offset_writes: Mutex::default(),
        })
    }

    /// Deletes a topic. A deletion that has begun is certain, so it succeeds at `deadline` even if it has not finished.
    pub(crate) fn delete(
        self: &Arc<Self>,
        image: &MetadataImage,
        topic_id: TopicId,
        deadline: MonotonicMs,
        done: Done,
    ) {
        let command: Command = if self.can_be_undeleted(image, topic_id) {
            BeginDeletion { topic_id: topic_id.into() }.into()
        } else {
            DeleteTopic::new(topic_id).into()
        };
        let this = Arc::clone(self);
        // This runs on the apply thread, so `apply` cannot miss the waiter.
        let applied = Box::new(move |outcome: Result<_, _>| {
            let is_pending = this.cluster.metadata.image().pending_deletion(topic_id).is_some();
            if outcome.is_ok() && is_pending && this.waiters.lock().len() < WAITERS_MAX {
                this.waiters.lock().push(Waiter { topic_id, deadline, done });
            } else {
                done(outcome.map(drop));
            }
        });
        self.cluster.metadata.propose(CommandBatch::new(vec![command]), applied);
    }

    fn can_be_undeleted(&self, image: &MetadataImage, topic_id: TopicId) -> bool {
        let Some(topic) = image.topic_by_id(topic_id) else { return false };
        // The leaders may have other defaults than this broker.
        let has_objects = |index| {
            image.remote_head(PartitionKey { topic_id, index }).is_some_and(|it| it.contents.is_some())
        };
        DELETION_FORMAT <= image.format_version()
            && image.remote_state().is_some()
            && allows(image, topic, TopicOperation::KeepAfterDeletion)
            && (self.remote.settings(image, &topic.name).keeps_objects()
                || topic.partitions().any(|(index, _)| has_objects(index)))
    }

    /// The time up to which deleted topics have expired. None expires during a hold, which keeps their objects. But a
    /// cluster that is being restored or recovered may list topics whose objects are deleted already.
    pub(crate) fn expired_until_ms(&self, now: Now) -> i64 {
        match self.remote.proof.hold() {
            None | Some(Hold::Starting) => now.wall.get(),
            Some(_) => i64::MIN,
        }
    }

    /// Follows a metadata change. Called on the apply thread.
    pub(crate) fn apply(&self, image: &MetadataImage, delta: &Delta) {
        if delta.heads_changed.iter().any(|key| image.pending_deletion(key.topic_id).is_some()) {
            *self.uploaded_at.lock() = self.cluster.clock.now().monotonic;
        }
        if !delta.topics_deleted.is_empty() {
            self.complete_waiters(image, |waiter| image.topic_by_id(waiter.topic_id).is_none());
        }
    }

    fn complete_waiters(&self, image: &MetadataImage, is_over: impl Fn(&Waiter) -> bool) {
        let over: Vec<_> = self.waiters.lock().extract_if(.., |waiter| is_over(waiter)).collect();
        for waiter in over {
            if let Some(deleted) = image.deleted_topic(waiter.topic_id)
                && let Some(cause) = chronik_remote::undelete::missing(deleted).first()
            {
                tracing::warn!("Topic '{}' cannot be undeleted completely: {cause}", deleted.name);
            }
            (waiter.done)(Ok(()));
        }
    }

    /// Runs a round if one is due. Returns when to run again unless the metadata changes first.
    pub(crate) fn run(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        // Read first, so that the image has the effect of the last proposal.
        let is_proposing = self.is_proposing.load(Ordering::Acquire);
        let (image, mut rounds) = (self.cluster.metadata.image(), self.rounds.lock());
        let is_idle =
            image.pending_deletions().next().is_none() && image.pending_undeletions().next().is_none();
        if is_idle && image.deleted_topics().next().is_none() {
            return None;
        }
        let due = |it: &Rounds| if is_idle { it.next_expiry.max(it.next_round) } else { it.next_round };
        if now.monotonic < due(&rounds) {
            return Some(due(&rounds));
        }
        rounds.next_round = now.monotonic.plus_ms(ROUND_MS);
        self.complete_waiters(&image, |waiter| waiter.deadline <= now.monotonic);
        let is_controller = self.cluster.metadata.quorum().is_leader;
        if !is_controller {
            rounds.followed_at = now.monotonic;
        }
        // While deletions are paused, the image may be outdated.
        if !is_proposing && !self.partitions.logs.are_deletions_paused() {
            self.propose(self.plan_round(now, &image, &mut rounds, is_controller));
        }
        Some(due(&rounds))
    }

    fn plan_round(
        self: &Arc<Self>,
        now: Now,
        image: &MetadataImage,
        rounds: &mut Rounds,
        is_controller: bool,
    ) -> Vec<Command> {
        rounds.pending.retain(|id, _| image.pending_deletion(*id).is_some());
        for saved in image.pending_deletions() {
            let new = || Pending { since: now.monotonic, ..Pending::default() };
            rounds.pending.entry(saved.topic_id.get()).or_insert_with(new);
        }
        let mut commands = self.save(now, image, &mut rounds.pending);
        if is_controller {
            commands.extend(self.finish(now, image, &rounds.pending, rounds.followed_at));
        }
        commands.extend(self.restore_offsets(now, image));
        if rounds.next_expiry <= now.monotonic {
            rounds.next_expiry =
                now.monotonic.plus_ms(self.cluster.config.remote_log_manager_task_interval_ms);
            if is_controller {
                commands.extend(expiry::plan(image, self.expired_until_ms(now)));
            }
        }
        commands
    }

    /// The next round repeats a proposal that fails.
    fn propose(self: &Arc<Self>, commands: Vec<Command>) {
        if !commands.is_empty() {
            self.is_proposing.store(true, Ordering::Release);
            let this = Arc::clone(self);
            let done = Box::new(move |_| this.is_proposing.store(false, Ordering::Release));
            self.cluster.metadata.propose(CommandBatch::new(commands), done);
        }
    }
}

//! Completes reassignments. A partition's leader proposes the completion once the target replicas are in sync.
//!
//! The leader does this because only it knows the current ISR for certain. The reassignment is stored in the metadata,
//! so any later leader can complete it. This module keeps no state beyond the proposal in flight.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_controller::{Ranking, ReassignmentCompletion, complete_reassignment};
use chronik_metadata::{Command, MetadataImage, ProposeError};
use chronik_types::{MonotonicMs, NodeId, Now, PartitionIndex, TopicId};
use parking_lot::Mutex;

use super::Controller;
use super::append_pause::{self, PausedAppends};
use crate::cluster::Planned;

/// The retry interval for a reassignment that could not be completed, in milliseconds.
const RETRY_MS: u64 = 1_000;

/// The polling interval while a proposal is in flight, in milliseconds. More reassignments may become ready meanwhile,
/// and its end does not wake the controller.
const POLL_MS: u64 = 50;

/// The number of reassignments checked per millisecond. The next scan waits ten times as long as a scan takes, because
/// each of 10,000 reassignments changes the metadata several times.
const CHECKS_PER_MS: usize = 1_000;

/// The maximum number of completions per proposal. Each needs at most three commands.
const COMPLETIONS_PER_PROPOSAL_MAX: usize = 20_000;

/// The longest pause of a leader that leaves, in milliseconds, and the number of doublings that reach it.
const PAUSE_MS_MAX: u64 = 10_000;
const PAUSE_DOUBLINGS_MAX: u32 = 8;

type Key = (TopicId, PartitionIndex);

/// The state of reassignment completion on this broker.
#[derive(Debug, Default)]
pub(super) struct Reassignments(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    is_proposing: bool,
    /// Delays the next scan after a failure, or if there are many reassignments.
    not_before: MonotonicMs,
    /// How many pauses in a row were too short for the replicas. Each doubles the next one.
    short_pause_count: u32,
}

impl Controller {
    /// Completes the reassignments of this broker's partitions that are ready. Returns when to run again.
    pub(super) fn complete_reassignments(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        let image = self.cluster.metadata.image();
        if image.moving_count() == 0 {
            return None;
        }
        let mut state = self.reassignments.0.lock();
        if state.is_proposing {
            return Some(now.monotonic.plus_ms(POLL_MS));
        }
        if now.monotonic < state.not_before {
            return Some(state.not_before);
        }
        let due = self.completable_reassignments(&image);
        let pause_ms = u64::try_from(10 * image.moving_count() / CHECKS_PER_MS).unwrap_or(u64::MAX);
        state.not_before = now.monotonic.plus_ms(pause_ms.min(RETRY_MS));
        if due.is_empty() {
            return None;
        }
        state.is_proposing = true;
        let doubling_count = state.short_pause_count;
        drop(state);
        let leaving: BTreeSet<Key> =
            due.iter().filter(|(_, end)| end.changes_leader).map(|(key, _)| *key).collect();
        let paused: Vec<_> =
            leaving.iter().filter_map(|(topic_id, index)| self.partitions.get(*topic_id, *index)).collect();
        let controller = Arc::clone(self);
        let catch_up_ms = append_pause::catch_up_ms(paused.len()) << doubling_count.min(PAUSE_DOUBLINGS_MAX);
        append_pause::pause(
            &self.cluster,
            paused,
            catch_up_ms.min(PAUSE_MS_MAX),
            Box::new(move |paused| controller.propose_completions(leaving, paused)),
        );
        Some(now.monotonic.plus_ms(RETRY_MS))
    }

    /// Returns the reassignments that this broker leads and that are ready to complete.
    fn completable_reassignments(&self, image: &MetadataImage) -> Vec<(Key, ReassignmentCompletion)> {
        let own: NodeId = self.cluster.node_id();
        let led = image.moving().filter(|(_, _, state)| state.leader == Some(own));
        let active = image.active_brokers().map(|broker| broker.id).collect();
        let preferences = self.preferences();
        let ranking = Ranking::new(image, &preferences);
        let due = led.filter_map(|(topic, index, state)| {
            let min_insync = self.cluster.min_insync_replicas(image, &topic.name);
            Some((
                (topic.id, index),
                complete_reassignment(&ranking, (topic.id, index), state, min_insync, &active)?,
            ))
        });
        due.take(COMPLETIONS_PER_PROPOSAL_MAX).collect()
    }

    /// Completes the reassignments that keep their leader, and those in `leaving` whose records are all committed. The
    /// others are retried later.
    fn propose_completions(self: &Arc<Self>, mut leaving: BTreeSet<Key>, paused: PausedAppends) {
        let mut is_behind = false;
        for partition in paused.partitions.iter().filter(|partition| !partition.is_all_committed()) {
            is_behind = true;
            leaving.remove(&(partition.topic_id, partition.index));
        }
        let paused = Arc::new(paused);
        paused.limit();
        let controller = Arc::clone(self);
        let plan = move |image: &MetadataImage, _is_last| {
            let due = controller.completable_reassignments(image);
            let ends = due.into_iter().filter(|(key, end)| !end.changes_leader || leaving.contains(key));
            let commands: Vec<Command> = ends.flat_map(|(_, end)| end.commands).collect();
            Planned { commands, outcome: () }
        };
        let controller = Arc::clone(self);
        let done = move |outcome: Result<(), ProposeError>| {
            if let Err(error) = &outcome {
                tracing::debug!("Cannot complete reassignments; will retry: {error}");
            }
            let mut state = controller.reassignments.0.lock();
            state.is_proposing = false;
            state.short_pause_count = if is_behind { state.short_pause_count.saturating_add(1) } else { 0 };
            if is_behind || outcome.is_err() {
                state.not_before = controller.cluster.clock.now().monotonic.plus_ms(RETRY_MS);
            }
        };
        paused.propose(Box::new(plan), Box::new(done));
    }
}

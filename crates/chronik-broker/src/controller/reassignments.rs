//! The ends of moves: the leader of a partition leaves it to those to whom it moves, once they are in sync.
//!
//! It alone is sure to know who is. Whoever leads next finds the move in the image, and ends it: nothing of it is remembered here
//! but what is proposed just now.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_controller::{EndOfMove, end_of_move};
use chronik_metadata::{Command, MetadataImage, ProposeError};
use chronik_types::{MonotonicMs, NodeId, Now, PartitionIndex, TopicId};
use parking_lot::Mutex;

use super::Controller;
use super::append_pause::{self, PausedAppends};
use crate::cluster::Planned;

/// How soon a move is looked at again that could not be ended, in milliseconds.
const RETRY_MS: u64 = 1_000;

/// How long writes may wait for the end of a move, in milliseconds. A controller that dies keeps the proposal for longer.
const PAUSE_MS_MAX: u64 = 500;

/// So many moves are looked at in a millisecond, and the next look comes after ten times that time at the earliest: each of 10,000
/// moves changes the metadata several times.
const CHECKS_PER_MS: usize = 1_000;

/// The most moves that one proposal ends. Each takes three commands at most.
const COMPLETIONS_PER_PROPOSAL_MAX: usize = 20_000;

type Key = (TopicId, PartitionIndex);

/// What this broker does about moves.
#[derive(Debug, Default)]
pub(super) struct Reassignments(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    is_proposing: bool,
    /// The last attempt has failed, or there are many.
    not_before: MonotonicMs,
}

impl Controller {
    /// Ends the moves of partitions that this broker leads, where it is time; says when to look again.
    pub(super) fn complete_reassignments(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        let image = self.cluster.metadata.image();
        if image.moving_count() == 0 {
            return None;
        }
        let mut state = self.reassignments.0.lock();
        if state.is_proposing {
            return Some(now.monotonic.plus_ms(RETRY_MS));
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
        drop(state);
        let leaving: BTreeSet<Key> =
            due.iter().filter(|(_, end)| end.is_led_by_another).map(|(key, _)| *key).collect();
        let mut paused = self.partitions.open_partitions();
        paused.retain(|partition| leaving.contains(&(partition.topic_id, partition.index)));
        let controller = Arc::clone(self);
        append_pause::pause(
            &self.cluster,
            paused,
            Box::new(move |paused| controller.propose_completions(leaving, paused)),
        );
        Some(now.monotonic.plus_ms(RETRY_MS))
    }

    /// The partitions that this broker leads and that are to move on now.
    fn completable_reassignments(&self, image: &MetadataImage) -> Vec<(Key, EndOfMove)> {
        let own: NodeId = self.cluster.node_id();
        let led = image.moving().filter(|(_, _, state)| state.leader == Some(own));
        let active = image.active_brokers().map(|broker| broker.id).collect();
        let due = led.filter_map(|(topic, index, state)| {
            let min_insync = self.cluster.min_insync_replicas(image, &topic.name);
            Some(((topic.id, index), end_of_move((topic.id, index), state, min_insync, &active)?))
        });
        due.take(COMPLETIONS_PER_PROPOSAL_MAX).collect()
    }

    /// Ends moves: of partitions whose leader stays, and of those of `leaving` that have committed everything. The others go on and
    /// are tried again.
    fn propose_completions(self: &Arc<Self>, mut leaving: BTreeSet<Key>, paused: PausedAppends) {
        let mut is_behind = false;
        for partition in paused.partitions.iter().filter(|partition| !partition.is_all_committed()) {
            is_behind = true;
            leaving.remove(&(partition.topic_id, partition.index));
        }
        let paused = Arc::new(paused);
        paused.release_in(PAUSE_MS_MAX);
        let controller = Arc::clone(self);
        let plan = move |image: &MetadataImage, _is_last| {
            let due = controller.completable_reassignments(image);
            let ends = due.into_iter().filter(|(key, end)| !end.is_led_by_another || leaving.contains(key));
            let commands: Vec<Command> = ends.flat_map(|(_, end)| end.commands).collect();
            Planned { commands, outcome: () }
        };
        let controller = Arc::clone(self);
        let done = move |outcome: Result<(), ProposeError>| {
            if let Err(error) = &outcome {
                tracing::debug!("Cannot complete reassignments; will retry: {error}");
            }
            paused.release();
            let mut state = controller.reassignments.0.lock();
            state.is_proposing = false;
            if is_behind || outcome.is_err() {
                state.not_before = controller.cluster.clock.now().monotonic.plus_ms(RETRY_MS);
            }
        };
        let image = self.cluster.metadata.image();
        self.cluster.propose_planned(None, &image, Box::new(plan), Box::new(done));
    }
}

//! The leader's view of each metadata replica's progress, for `DescribeQuorum` (KIP-595, KIP-836).

use std::collections::BTreeMap;

use chronik_metadata::ReplicaState;
use chronik_types::{LogIndex, MonotonicMs, NodeId};

use super::RaftNode;
use crate::store::{node_id, raft_id};

/// When each replica last sent a message, and when it was last caught up.
#[derive(Default)]
pub(super) struct Progress {
    /// The term in which this was recorded. It is discarded when the term changes.
    term: u64,
    replicas: BTreeMap<NodeId, Seen>,
}

#[derive(Clone, Copy, Default)]
struct Seen {
    last_message_at: Option<MonotonicMs>,
    /// The time of an earlier message, and the leader's last index then, which the replica has yet to reach.
    awaited: Option<(MonotonicMs, u64)>,
    caught_up_at: Option<MonotonicMs>,
}

impl RaftNode {
    /// Records a message from a replica.
    pub(super) fn record_replica_message(&mut self, from: NodeId) {
        if !self.is_leader() {
            return;
        }
        self.progress.replicas.entry(from).or_default().last_message_at = Some(self.now);
    }

    /// Updates the caught-up times after each step.
    pub(super) fn update_progress(&mut self) {
        let (term, now) = (self.raw.raft.term, self.now);
        if self.progress.term != term {
            self.progress.term = term;
            self.progress.replicas.clear();
        }
        if !self.is_leader() {
            return;
        }
        let (tracker, leader_end) = (self.raw.raft.prs(), self.raw.raft.raft_log.last_index());
        for (node, seen) in &mut self.progress.replicas {
            let matched = tracker.get(raft_id(*node)).map_or(0, |progress| progress.matched);
            if seen.last_message_at != Some(now) {
                continue;
            }
            // Under load a replica always lags by a round trip, in which it may send many messages. It counts as caught
            // up at an earlier one once it has everything that the leader had then.
            if let Some((at, _)) = seen.awaited.take_if(|(_, end)| *end <= matched) {
                seen.caught_up_at = Some(at);
            }
            if leader_end <= matched {
                (seen.caught_up_at, seen.awaited) = (Some(now), None);
            } else {
                seen.awaited.get_or_insert((now, leader_end));
            }
        }
    }

    /// The progress of the voters and learners, sorted by id. Empty except on the leader.
    pub(super) fn replicas(&self) -> Vec<ReplicaState> {
        if !self.is_leader() {
            return Vec::new();
        }
        let state = &self.conf_state;
        let mut found: Vec<ReplicaState> = state
            .voters
            .iter()
            .chain(&state.learners)
            .filter_map(|id| {
                let node = node_id(*id)?;
                if node == self.config.node_id {
                    return Some(ReplicaState {
                        node,
                        log_end_index: self.last_index(),
                        last_fetch: Some(self.now),
                        last_caught_up: Some(self.now),
                    });
                }
                let matched = self.raw.raft.prs().get(*id).map_or(0, |progress| progress.matched);
                let seen = self.progress.replicas.get(&node).copied().unwrap_or_default();
                Some(ReplicaState {
                    node,
                    log_end_index: LogIndex(matched),
                    last_fetch: seen.last_message_at,
                    last_caught_up: seen.caught_up_at,
                })
            })
            .collect();
        found.sort_unstable_by_key(|replica| replica.node);
        found
    }
}

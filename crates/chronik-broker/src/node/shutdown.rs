//! How a node of a cluster ends in good order: partitions first, then the metadata log, then the clients.

use std::sync::Arc;

use chronik_metadata::ProposeError;
use chronik_types::{MonotonicMs, NodeId, Now};
use parking_lot::Mutex;

use super::running::Node;

/// How long handing over may take by default, in milliseconds. It takes one entry of the metadata log; where that has no majority
/// there is nobody to hand over to.
const HAND_OVER_MS_MAX: u64 = 1_500;
/// How long a successor in the lead of the metadata log is awaited, in milliseconds: an election's time.
const SUCCESSOR_MS_MAX: u64 = 500;
/// How often either is looked for, in milliseconds.
const CHECK_MS: u64 = 5;
/// How long clients may still send here what belongs elsewhere by now, in milliseconds. They hear the new leader from
/// the answer, which is faster for them than a connection that closes under their requests.
const LINGER_MS: u64 = 150;

/// What handing over has come to: how many partitions have no other leader, or why nothing was handed over.
type Outcome = Arc<Mutex<Option<Result<usize, ProposeError>>>>;

/// How far a node has come on its way out.
pub struct Exit {
    began: MonotonicMs,
    hand_over_ms_max: u64,
    stage: Stage,
}

impl Exit {
    /// Sets how long the handover may take, in milliseconds.
    #[must_use]
    pub fn with_hand_over_limit(self, hand_over_ms_max: u64) -> Self {
        Self { hand_over_ms_max, ..self }
    }
}

enum Stage {
    HandingOver(Outcome),
    Transferring { to: NodeId, until: MonotonicMs },
    Lingering { until: MonotonicMs },
}

impl Node {
    /// Begins to hand over what this node leads. A single node has nobody to hand over to.
    pub fn begin_to_leave(&self, now: Now) -> Exit {
        let outcome = Outcome::default();
        let slot = Arc::clone(&outcome);
        self.broker.controller.hand_over(Box::new(move |handed_over| *slot.lock() = Some(handed_over)));
        Exit { began: now.monotonic, hand_over_ms_max: HAND_OVER_MS_MAX, stage: Stage::HandingOver(outcome) }
    }

    /// Takes the node a step further, and says when the next one is due; `None` when its clients may be sent away. `connected`
    /// are the nodes that it reaches.
    pub fn leave(&self, shutdown: &mut Exit, connected: &[NodeId], now: Now) -> Option<MonotonicMs> {
        let now = now.monotonic;
        let lingering = Stage::Lingering { until: now.plus_ms(LINGER_MS) };
        match &shutdown.stage {
            Stage::HandingOver(outcome) => {
                let took_ms = now.since_ms(shutdown.began);
                let outcome = outcome.lock().take();
                if outcome.is_none() && took_ms < shutdown.hand_over_ms_max {
                    return Some(now.plus_ms(CHECK_MS));
                }
                // With many partitions on busy cores the apply thread may still be at work. It goes on meanwhile.
                match outcome.or_else(|| self.broker.controller.committed_hand_over().map(Ok)) {
                    None => tracing::warn!(
                        "Stopping without handing over leaderships: no quorum within {} ms",
                        shutdown.hand_over_ms_max
                    ),
                    Some(Ok(0)) => {
                        tracing::info!("Handed over all leaderships in {took_ms} ms");
                    }
                    Some(Ok(kept_count)) => tracing::info!(
                        "Handed over leaderships in {took_ms} ms, except for {kept_count} partitions with no \
                         other in-sync replica"
                    ),
                    Some(Err(error)) => tracing::warn!("Stopping without handing over leaderships: {error}"),
                }
                shutdown.stage = match self.successor(connected) {
                    Some(to) => {
                        self.raft.transfer_leadership(to);
                        Stage::Transferring { to, until: now.plus_ms(SUCCESSOR_MS_MAX) }
                    }
                    None => lingering,
                };
                Some(now.plus_ms(CHECK_MS))
            }
            // A successor that is told is there at once; one that has to find out takes its time.
            Stage::Transferring { to, until } => {
                if *until <= now || self.raft.quorum().leader == Some(*to) {
                    shutdown.stage = lingering;
                }
                Some(now.plus_ms(CHECK_MS))
            }
            Stage::Lingering { until } => Some(*until).filter(|until| now < *until),
        }
    }

    /// Who is to lead the metadata log after this node, where it does now.
    fn successor(&self, connected: &[NodeId]) -> Option<NodeId> {
        let (quorum, image) = (self.raft.quorum(), self.raft.image());
        let is_active = |node: NodeId| image.broker(node).is_some_and(|broker| broker.is_active());
        successor(connected, &quorum.voters, is_active).filter(|_| quorum.is_leader)
    }
}

/// The first of these nodes that votes, in service if there is one: to a learner nothing can be handed over.
fn successor(connected: &[NodeId], voters: &[NodeId], is_active: impl Fn(NodeId) -> bool) -> Option<NodeId> {
    let voting = || connected.iter().copied().filter(|node| voters.contains(node));
    voting().find(|node| is_active(*node)).or_else(|| voting().next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_metadata_log_is_handed_over_to_a_voter() {
        let of = |connected: &[i32], active: &[i32]| {
            let connected: Vec<NodeId> = connected.iter().copied().map(NodeId).collect();
            let voters = [1, 3, 4].map(NodeId);
            successor(&connected, &voters, |node| active.contains(&node.get())).map(NodeId::get)
        };
        assert_eq!(of(&[2, 3, 4], &[2, 4]), Some(4));
        assert_eq!(of(&[2, 3, 4], &[2]), Some(3));
        assert_eq!(of(&[2], &[2]), None);
    }
}

//! Graceful shutdown of a cluster node: it hands over its partitions, then the Raft leadership, and then drains its
//! clients.

use std::sync::Arc;

use chronik_controller::Ranking;
use chronik_metadata::ProposeError;
use chronik_types::{MonotonicMs, NodeId, Now};
use parking_lot::Mutex;

use super::running::Node;

/// The default handover timeout, in milliseconds. A handover is one metadata entry, and is impossible without a quorum.
const HAND_OVER_MS_MAX: u64 = 1_500;
/// How long to wait for the Raft leadership transfer, in milliseconds: about one election.
const SUCCESSOR_MS_MAX: u64 = 500;
/// The polling interval for both steps, in milliseconds.
const CHECK_MS: u64 = 5;
/// How long the node keeps serving after the handover, in milliseconds. Clients find the new leader faster from an
/// error response than from a closed connection.
const LINGER_MS: u64 = 150;

/// The handover's result: the number of partitions with no other possible leader, or an error.
type Outcome = Arc<Mutex<Option<Result<usize, ProposeError>>>>;

/// The progress of a graceful shutdown.
pub struct Shutdown {
    began: MonotonicMs,
    hand_over_ms_max: u64,
    stage: Stage,
}

impl Shutdown {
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
    /// Starts to hand over this node's leaderships. A standalone node has nothing to hand over.
    pub fn begin_shutdown(&self, now: Now) -> Shutdown {
        let outcome = Outcome::default();
        let slot = Arc::clone(&outcome);
        self.broker.controller.hand_over(Box::new(move |handed_over| *slot.lock() = Some(handed_over)));
        Shutdown {
            began: now.monotonic,
            hand_over_ms_max: HAND_OVER_MS_MAX,
            stage: Stage::HandingOver(outcome),
        }
    }

    /// Advances the shutdown. Returns when to call it again, or `None` once client connections may be closed.
    /// `connected` lists the nodes that this node can reach.
    pub fn advance_shutdown(
        &self,
        shutdown: &mut Shutdown,
        connected: &[NodeId],
        now: Now,
    ) -> Option<MonotonicMs> {
        let now = now.monotonic;
        let lingering = Stage::Lingering { until: now.plus_ms(LINGER_MS) };
        match &shutdown.stage {
            Stage::HandingOver(outcome) => {
                let took_ms = now.since_ms(shutdown.began);
                let outcome = outcome.lock().take();
                if outcome.is_none() && took_ms < shutdown.hand_over_ms_max {
                    return Some(now.plus_ms(CHECK_MS));
                }
                // With many partitions and busy cores, the apply thread may still be working on the handover. It
                // continues in the background.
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
            // A transfer is immediate, whereas a successor that must detect the loss of its leader needs an election
            // timeout.
            Stage::Transferring { to, until } => {
                if *until <= now || self.raft.quorum().leader == Some(*to) {
                    shutdown.stage = lingering;
                }
                Some(now.plus_ms(CHECK_MS))
            }
            Stage::Lingering { until } => Some(*until).filter(|until| now < *until),
        }
    }

    /// Returns the next Raft leader, if this node is the current one.
    fn successor(&self, connected: &[NodeId]) -> Option<NodeId> {
        let (quorum, image) = (self.raft.quorum(), self.raft.image());
        let preferences = self.broker.controller.preferences();
        // Learners cannot lead.
        let voters =
            || connected.iter().copied().filter(|node| quorum.is_leader && quorum.voters.contains(node));
        Ranking::new(&image, &preferences).best_controller(voters()).or_else(|| voters().next())
    }
}

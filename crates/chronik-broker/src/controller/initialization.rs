//! The initial partition assignment by a new Raft leader.
//!
//! | state | event | next state |
//! |---|---|---|
//! | any | the first entry of a new term is applied, and this node is the leader | waiting |
//! | any | the same, but another node is the leader | done |
//! | waiting | all known nodes are active, the wait times out, or no topic is unassigned | proposing |
//! | proposing | all topics are assigned | done |
//! | proposing | a proposal fails | waiting, briefly |
//! | done | `__meta` is missing | waiting |
//!
//! The leader computes the placement and proposes it. The state machine rejects partitions that another leader has
//! assigned concurrently, so no partition is assigned twice (META-4).

use std::sync::Arc;

use chronik_controller::{META_TOPIC, Placer};
use chronik_metadata::{Command, CommandBatch, CreateTopic, TopicImage};
use chronik_types::log_event::PROGRESS;
use chronik_types::{MonotonicMs, NodeId, Now, Term};
use parking_lot::Mutex;

use super::{CHECK_MS, Controller};

use super::log_lines::list;

/// How long a new leader waits for all known nodes to become active before it places topics on the registered ones, in
/// milliseconds. Nodes that start together need a fraction of this.
const NODES_AWAITED_MS: u64 = 3_000;

/// The least replication factor of `__meta` under Kafka's quorum settings. With their default of 1, stopping a broker
/// would take a partition offline that the operator never created.
const KRAFT_META_REPLICAS_MIN: i16 = 3;

/// The state of the initial partition assignment.
#[derive(Debug, Default)]
pub(crate) struct Initialization(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The latest term that has been handled.
    term: Term,
    phase: Phase,
}

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Done,
    Waiting {
        until: MonotonicMs,
    },
    Proposing {
        remaining_count: usize,
        has_failed: bool,
    },
}

impl Controller {
    /// Advances the initial partition assignment. Returns when to run again.
    pub(super) fn initialize(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        let (quorum, image) = (self.cluster.metadata.quorum(), self.cluster.metadata.image());
        let soon = Some(now.monotonic.plus_ms(CHECK_MS));
        if quorum.term < image.applied_term()
            || quorum.leader.is_none() && quorum.term == image.applied_term()
        {
            // The quorum state is published slightly after the entries.
            return soon;
        }
        if image.applied_term() < quorum.term {
            // The term's first entry will wake this task.
            return None;
        }
        let mut state = self.initialization.0.lock();
        if state.term != quorum.term {
            state.term = quorum.term;
            if quorum.is_leader {
                tracing::info!(
                    name: PROGRESS,
                    "This node is Raft leader - initializing partition metadata for existing topics"
                );
                state.phase = Phase::Waiting { until: now.monotonic.plus_ms(NODES_AWAITED_MS) };
            } else {
                tracing::info!(
                    name: PROGRESS,
                    "✓ Skipping metadata initialization - this node is a Raft follower (will receive metadata via \
                     Raft replication)"
                );
                state.phase = Phase::Done;
            }
        }
        if !quorum.is_leader {
            return None;
        }
        let is_meta_missing = image.topic(META_TOPIC).is_none();
        if is_meta_missing && matches!(state.phase, Phase::Done) {
            // `__meta` was deleted, and starting nodes wait for it.
            state.phase = Phase::Waiting { until: now.monotonic };
        }
        if image.cluster_id().is_none() {
            // No broker registers before this node, which may first have to wait for a restore's bucket.
            state.phase = Phase::Waiting { until: now.monotonic.plus_ms(NODES_AWAITED_MS) };
            return soon;
        }
        let Phase::Waiting { until } = state.phase else { return None };
        let unassigned: Vec<_> = image.unassigned_topics().collect();
        let active: Vec<NodeId> = image.active_brokers().map(|broker| broker.id).collect();
        let are_missing = self.cluster.nodes(&image).iter().any(|node| !active.contains(node));
        let has_work = is_meta_missing || !unassigned.is_empty();
        if active.is_empty() || has_work && are_missing && now.monotonic < until {
            return soon;
        }
        let registered: Vec<NodeId> = image.brokers().map(|broker| broker.id).collect();
        tracing::info!(name: PROGRESS, "Cluster mode enabled - performing initial partition assignment");
        tracing::info!(name: PROGRESS, "Starting partition assignment for existing topics");
        tracing::info!(name: PROGRESS, "Cluster nodes: {}", list(&registered));
        tracing::info!(
            name: PROGRESS,
            "Found {} topics to assign", unassigned.len() + usize::from(is_meta_missing)
        );
        let mut batches = Vec::new();
        let mut placer = Placer::including_cordoned(&image);
        if is_meta_missing {
            batches.extend(self.plan_meta(&mut placer));
        }
        batches.extend(unassigned.iter().filter_map(|topic| plan_assignment(&mut placer, topic)));
        if batches.is_empty() {
            tracing::info!(name: PROGRESS, "Partition assignment complete");
            state.phase = Phase::Done;
            return None;
        }
        state.phase = Phase::Proposing { remaining_count: batches.len(), has_failed: false };
        let term = state.term;
        drop(state);
        for batch in batches {
            let controller = Arc::clone(self);
            self.cluster.metadata.propose_as_leader(
                term,
                batch,
                Box::new(move |outcome| {
                    if let Err(error) = &outcome {
                        tracing::debug!("A topic was not assigned: {error}");
                    }
                    controller.assigned(term, outcome.is_err());
                }),
            );
        }
        soon
    }

    /// Records the outcome of one topic's assignment.
    fn assigned(&self, term: Term, failed: bool) {
        let mut state = self.initialization.0.lock();
        if state.term != term {
            return;
        }
        let Phase::Proposing { remaining_count, has_failed } = &mut state.phase else { return };
        *remaining_count = remaining_count.saturating_sub(1);
        *has_failed |= failed;
        if 0 < *remaining_count {
            return;
        }
        if *has_failed {
            state.phase = Phase::Waiting { until: MonotonicMs(0) };
        } else {
            tracing::info!(name: PROGRESS, "Partition assignment complete");
            state.phase = Phase::Done;
        }
    }

    /// Plans `__meta`: one partition with the default replication factor.
    fn plan_meta(&self, placer: &mut Placer) -> Option<CommandBatch> {
        let config = &self.cluster.config;
        let least = if config.kraft.is_some() { KRAFT_META_REPLICAS_MIN } else { 1 };
        let wanted_count = i32::from(config.replication_factor.max(least));
        let factor = placer.clamp_factor(wanted_count);
        let topic_id = self.cluster.random.uuid();
        let replicas = placer.place_topic(1, factor).ok()?;
        // The remaining replicas are added once there are enough brokers.
        let mut commands: Vec<Command> = vec![CreateTopic::new(META_TOPIC, topic_id, 1, wanted_count).into()];
        commands.extend(placer.assignment_commands(topic_id, 0, &replicas, None));
        log_proposed(placer, META_TOPIC, &replicas);
        Some(CommandBatch::new(commands))
    }
}

fn plan_assignment(placer: &mut Placer, topic: &TopicImage) -> Option<CommandBatch> {
    let factor = placer.clamp_factor(topic.requested_replication_factor);
    let count = topic.requested_partition_count.max(1);
    let replicas = placer.place_topic(count, factor).ok()?;
    log_proposed(placer, &topic.name, &replicas);
    Some(CommandBatch::new(placer.assignment_commands(topic.id, 0, &replicas, None)))
}

fn log_proposed(placer: &Placer, topic: &str, replicas: &[Vec<NodeId>]) {
    for (index, nodes) in replicas.iter().enumerate() {
        let isr = placer.active_replicas(nodes);
        let leader = isr.first().map_or(-1, |node| node.get());
        let (nodes, isr) = (list(nodes), list(&isr));
        tracing::info!(
            name: PROGRESS,
            "✓ Proposed Raft metadata for {topic}-{index}: replicas={nodes}, leader={leader}, ISR={isr}"
        );
    }
}

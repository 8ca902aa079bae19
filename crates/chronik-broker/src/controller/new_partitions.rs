//! Proposing partitions that have been placed.
//!
//! Their ISR is who was in service when the request was looked at. A broker may begin to stop before the proposal is applied, and
//! the metadata log refuses an ISR with it. The partitions keep their replicas then, and are proposed again with an ISR of today.

use std::sync::Arc;

use chronik_controller::Placer;
use chronik_metadata::{Command, CommandBatch, CommandError, CommandKind, ProposalDone, ProposeError};
use chronik_types::NodeId;

use super::Controller;

/// How often partitions are proposed at most: once more for each broker that stops meanwhile.
const PROPOSALS_MAX: u32 = 5;

impl Controller {
    /// Proposes a batch that makes new partitions, by the commands of [`Placer::assignment_commands`].
    pub(crate) fn propose_new_partitions(self: &Arc<Self>, commands: Vec<Command>, done: ProposalDone) {
        self.propose_within(PROPOSALS_MAX, commands, done);
    }

    fn propose_within(self: &Arc<Self>, proposals_left: u32, commands: Vec<Command>, done: ProposalDone) {
        let controller = Arc::clone(self);
        let batch = CommandBatch::new(commands.clone());
        self.cluster.metadata.propose(
            batch,
            Box::new(move |outcome| match outcome {
                Err(ProposeError::Refused { error: CommandError::IneligibleReplica { .. }, .. })
                    if 1 < proposals_left =>
                {
                    let placer = Placer::new(&controller.cluster.metadata.image());
                    controller.propose_within(proposals_left - 1, with_current_isr(&placer, commands), done);
                }
                outcome => done(outcome),
            }),
        );
    }
}

/// The same partitions, led by and in sync on those of their replicas that are in service.
fn with_current_isr(placer: &Placer, commands: Vec<Command>) -> Vec<Command> {
    let mut renewed = Vec::with_capacity(commands.len());
    for command in commands {
        match &command.kind {
            Some(CommandKind::AssignPartition(assigned)) => {
                let replicas: Vec<NodeId> = assigned.replicas.iter().copied().map(NodeId).collect();
                let (topic_id, index, wanted) = (assigned.topic_id(), assigned.partition, assigned.wanted);
                renewed.extend(placer.assignment_commands(topic_id, index, &[replicas], wanted));
            }
            // They come with the partition.
            Some(CommandKind::SetPartitionLeader(_) | CommandKind::UpdateIsr(_)) => {}
            _ => renewed.push(command),
        }
    }
    renewed
}

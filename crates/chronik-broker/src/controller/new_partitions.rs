//! Proposes newly placed partitions.
//!
//! Their initial ISR consists of the replicas that were active during planning. If one of those brokers starts to shut
//! down before the proposal is applied, the metadata log rejects the ISR. The partitions are then proposed again with
//! the same replicas and a current ISR.

use std::sync::Arc;

use chronik_controller::Placer;
use chronik_metadata::{Command, CommandBatch, CommandError, CommandKind, ProposalDone, ProposeError};
use chronik_types::NodeId;

use super::Controller;

/// The maximum number of attempts. Each broker that stops concurrently costs one.
const PROPOSALS_MAX: u32 = 5;

impl Controller {
    /// Proposes a batch that creates partitions, with commands from [`Placer::assignment_commands`].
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

/// Rebuilds the commands with leaders and ISRs chosen from the currently active replicas.
fn with_current_isr(placer: &Placer, commands: Vec<Command>) -> Vec<Command> {
    let mut renewed = Vec::with_capacity(commands.len());
    for command in commands {
        match &command.kind {
            Some(CommandKind::AssignPartition(assigned)) => {
                let replicas: Vec<NodeId> = assigned.replicas.iter().copied().map(NodeId).collect();
                let (topic_id, index, wanted) = (assigned.topic_id(), assigned.partition, assigned.wanted);
                renewed.extend(placer.assignment_commands(topic_id, index, &[replicas], wanted));
            }
            // `assignment_commands` regenerates these.
            Some(CommandKind::SetPartitionLeader(_) | CommandKind::UpdateIsr(_)) => {}
            _ => renewed.push(command),
        }
    }
    renewed
}

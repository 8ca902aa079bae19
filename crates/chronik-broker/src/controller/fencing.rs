//! Fences and unfences brokers according to the liveness that the Raft leader observes.
//!
//! | liveness change | command | proposed together with |
//! |---|---|---|
//! | `Silent`: no heartbeat within the session timeout | `FenceBroker` | the resulting leader and ISR changes |
//! | `Gone`: the process has exited | `FenceBroker` | the resulting leader and ISR changes |
//! | `Returned`: fenced, but alive and caught up | `UnfenceBroker` | |
//!
//! All changes of one report form one proposal, so that no image has a fenced broker whose partitions have not failed
//! over. If the proposal is lost, the changes are reported again.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_controller::{BrokerChanges, elections, fencing_commands};
use chronik_metadata::{Command, LivenessChange, MetadataImage, ProposeError};
use chronik_types::{NodeId, Term};

use super::Controller;
use crate::cluster::Planned;

impl Controller {
    /// Handles liveness changes that the image does not reflect yet. Called on the Raft thread while this node leads
    /// `term`.
    pub fn liveness_changed(self: &Arc<Self>, term: Term, changes: &[LivenessChange]) {
        let (controller, changes) = (Arc::clone(self), changes.to_vec());
        let plan = move |image: &MetadataImage, is_last: bool| Planned {
            commands: controller.plan_fencing(image, &changes, is_last),
            outcome: (),
        };
        let done = |outcome: Result<(), ProposeError>| {
            if let Err(error) = outcome {
                tracing::debug!(
                    "Cannot update broker fencing; will retry on the next liveness report: {error}"
                );
            }
        };
        let image = self.cluster.metadata.image();
        self.cluster.propose_planned(Some(term), &image, Box::new(plan), Box::new(done));
    }

    /// On the last attempt, only fences the brokers. The controller's next election then moves their leaderships.
    fn plan_fencing(&self, image: &MetadataImage, changes: &[LivenessChange], is_last: bool) -> Vec<Command> {
        let mut commands = fencing_commands(image, changes);
        if commands.is_empty() || is_last {
            return commands;
        }
        let fenced: BTreeSet<NodeId> = changes
            .iter()
            .filter(|change| !matches!(change, LivenessChange::Returned { .. }))
            .map(|change| change.node())
            .collect();
        // The elections precede any unfencing: a returning broker may have lost records, so it must leave the ISRs
        // first.
        let broker_changes = BrokerChanges {
            fenced,
            preferences: self.preferences(),
            awaiting_heartbeat: self.cluster.metadata.unheard_brokers(),
            ..BrokerChanges::default()
        };
        let moves = elections(image, &broker_changes, &|topic| self.cluster.topic_rules(image, topic));
        if !moves.is_empty() {
            tracing::debug!("Moving leaderships to active brokers: {} changes", moves.len());
        }
        let first_return = commands.iter().position(|command| command.name() == "UnfenceBroker");
        let position = first_return.unwrap_or(commands.len());
        commands.splice(position..position, moves);
        commands
    }
}

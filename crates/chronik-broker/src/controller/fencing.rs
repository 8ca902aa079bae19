//! Who is in service: what the leader of the metadata log hears of the brokers becomes fencing and unfencing.
//!
//! | heard | command | together with |
//! |---|---|---|
//! | `Silent`: not heard of for the session timeout | `FenceBroker` | what its partitions need |
//! | `Gone`: its process has ended | `FenceBroker` | what its partitions need |
//! | `Returned`: fenced, heard of, and up to date | `UnfenceBroker` | |
//!
//! All that was heard at once becomes one proposal, so that no image shows a broker fenced and its partitions not yet
//! seen to. What is lost on the way is heard again.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_controller::{BrokerChanges, elections, fencing_commands};
use chronik_metadata::{Command, LivenessChange, MetadataImage, ProposeError};
use chronik_types::{NodeId, Term};

use super::Controller;
use crate::cluster::Planned;

impl Controller {
    /// The leader of the metadata log, which is this node in `term`, has heard what the image does not say yet.
    /// Called on the metadata log's own thread.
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

    /// The active brokers that this controller has not heard from in its term. Each is heard or fenced within the session timeout.
    pub(super) fn unheard_brokers(&self, image: &MetadataImage) -> BTreeSet<NodeId> {
        let replicas = self.cluster.metadata.quorum().replicas;
        let unheard =
            replicas.iter().filter(|replica| replica.last_fetch.is_none()).map(|replica| replica.node);
        unheard.filter(|node| image.broker(*node).is_some_and(|broker| !broker.fenced)).collect()
    }

    /// At the last attempt brokers are fenced alone, and the controller's next election moves their partitions.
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
        // Before anybody is back in service: a broker that was away leaves the ISRs first, whatever it has lost.
        let broker_changes = BrokerChanges {
            fenced,
            returned: self.just_returned(),
            unheard: self.unheard_brokers(image),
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

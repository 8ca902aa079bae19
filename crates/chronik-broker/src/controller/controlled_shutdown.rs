//! Controlled shutdown: a broker hands over its leaderships before it stops (KIP-841).
//!
//! One proposal marks the broker as stopping, moves its leaderships to in-sync replicas, and removes it from every ISR
//! that has other members. After that no request waits for the broker, so its exit disturbs no client. It keeps leading
//! the partitions with no other in-sync replica until it exits.
//!
//! Before the proposal, the broker pauses appends so that its followers can catch up (`append_pause.rs`).

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_controller::{BrokerChanges, TopicRules, elections};
use chronik_metadata::{BeginControlledShutdown, Command, MetadataImage, ProposeError};
use chronik_types::NodeId;

use super::Controller;
use super::append_pause::{self, Handovers, PausedAppends};
use crate::cluster::{Cluster, Planned};
use crate::partition::Partition;

/// Called once with the number of partitions that this broker still leads, or the error that prevented the handover.
pub type HandoverCallback = Box<dyn FnOnce(Result<usize, ProposeError>) + Send>;

impl Controller {
    /// Hands over this broker's leaderships. Calls `done` once this node has applied the handover; by then, parked
    /// requests for the moved partitions have been redirected. An unregistered broker has nothing to hand over.
    pub fn hand_over(self: &Arc<Self>, done: HandoverCallback) {
        let controller = Arc::clone(self);
        // A partition that is not paused may still get a successor before the proposal. Below its minimum ISR, it
        // could not commit the records that would wait.
        let mut led = self.partitions.open_partitions();
        led.retain(|it| it.leads_followers() && it.has_enough_in_sync() == Some(true));
        let handovers = Handovers::begin(led);
        let ready = move |paused: PausedAppends| {
            let done: HandoverCallback = Box::new(move |outcome| {
                drop((handovers, paused));
                done(outcome);
            });
            // Planning on the newest image avoids a retry for stale partition epochs.
            let planner = Arc::clone(&controller);
            controller.cluster.with_fresh_image(move |image| match image {
                Ok(image) => planner.propose_hand_over(&image, done),
                Err(error) => done(Err(error)),
            });
        };
        // The other half of the timeout is left for the proposal.
        let catch_up_ms = self.cluster.config.controlled_shutdown_timeout_ms / 2;
        append_pause::pause_while_progressing(
            &self.cluster,
            self.led_with_others(),
            catch_up_ms,
            Box::new(ready),
        );
    }

    /// If the cluster has committed this broker's handover, the number of partitions that it still leads. The apply
    /// thread may not have applied the handover yet.
    pub fn committed_hand_over(&self) -> Option<usize> {
        let image = self.cluster.metadata.image();
        let own = image.broker(self.cluster.node_id())?;
        (own.incarnation == self.cluster.incarnation && own.in_controlled_shutdown)
            .then(|| led_by(&self.cluster))
    }

    /// Returns the partitions that this broker leads and that have another active in-sync replica.
    pub(super) fn led_with_others(&self) -> Vec<Arc<Partition>> {
        let image = self.cluster.metadata.image();
        let others: BTreeSet<NodeId> = image
            .active_brokers()
            .map(|broker| broker.id)
            .filter(|node| *node != self.cluster.node_id())
            .collect();
        let (own, mut partitions) = (self.cluster.node_id(), Vec::new());
        for topic in image.topics_sharing_isr(own) {
            let led = topic.partitions().filter(|(_, state)| {
                state.leader == Some(own) && state.isr.iter().any(|node| others.contains(node))
            });
            partitions.extend(led.filter_map(|(index, _)| self.partitions.get(topic.id, index)));
        }
        partitions
    }

    fn propose_hand_over(self: &Arc<Self>, image: &MetadataImage, done: HandoverCallback) {
        let controller = Arc::clone(self);
        let plan = move |image: &MetadataImage, is_last: bool| {
            let commands = controller.plan_hand_over(image, is_last);
            Planned { outcome: !commands.is_empty(), commands }
        };
        let cluster = Arc::clone(&self.cluster);
        let handed_over = move |outcome: Result<bool, ProposeError>| {
            done(outcome.map(|was_registered| if was_registered { led_by(&cluster) } else { 0 }));
        };
        self.cluster.propose_planned(None, image, Box::new(plan), Box::new(handed_over));
    }

    /// On the last attempt, only marks the broker as stopping. The controller's next election then moves its
    /// leaderships.
    fn plan_hand_over(&self, image: &MetadataImage, is_last: bool) -> Vec<Command> {
        let own =
            image.broker(self.cluster.node_id()).filter(|own| own.incarnation == self.cluster.incarnation);
        let Some(own) = own else { return Vec::new() };
        let mut commands: Vec<Command> = vec![BeginControlledShutdown::new(own.id, own.epoch).into()];
        if !is_last {
            // Never elect uncleanly here: this broker still has all records and can keep leading.
            let stopping = BTreeSet::from([own.id]);
            let broker_changes =
                BrokerChanges { stopping, preferences: self.preferences(), ..BrokerChanges::default() };
            let rules = |topic: &Arc<str>| TopicRules {
                is_unclean_allowed: false,
                min_insync: self.cluster.min_insync_replicas(image, topic),
            };
            commands.extend(elections(image, &broker_changes, &rules));
        }
        commands
    }
}

/// Returns the number of partitions that this broker leads.
fn led_by(cluster: &Cluster) -> usize {
    cluster.metadata.image().node_counts(cluster.node_id()).leaders
}

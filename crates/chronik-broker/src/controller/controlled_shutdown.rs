//! A broker that is told to end hands over what it leads before it does (KIP-841).
//!
//! One proposal says that the broker is about to stop, gives its partitions to others that have them in sync, and takes
//! it out of the ISRs in which others remain. From then on nothing is waited for on its account, so that its end is no
//! event for anybody. What nobody else has in sync it leads until the end.
//!
//! Before that, what it leads takes no more records, and the others get what they lack still (`append_pause.rs`).

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_controller::{BrokerChanges, TopicRules, elections};
use chronik_metadata::{BeginControlledShutdown, Command, MetadataImage, ProposeError};
use chronik_types::NodeId;

use super::Controller;
use super::append_pause::{self, PausedAppends};
use crate::cluster::{Cluster, Planned};
use crate::partition::Partition;

/// Called once with the number of partitions that this broker still leads, or with why nothing was handed over.
pub type HandoverCallback = Box<dyn FnOnce(Result<usize, ProposeError>) + Send>;

impl Controller {
    /// Hands over what this broker leads. `done` is called when this node has applied that: whoever waits for a
    /// partition that moved has been told the new leader by then. A broker that is not registered has nothing to hand
    /// over.
    pub fn hand_over(self: &Arc<Self>, done: HandoverCallback) {
        let controller = Arc::clone(self);
        let ready = move |paused: PausedAppends| {
            let done: HandoverCallback = Box::new(move |outcome| {
                drop(paused);
                done(outcome);
            });
            // The newest image saves a plan that would meet other partition epochs.
            let planner = Arc::clone(&controller);
            controller.cluster.with_fresh_image(move |image| match image {
                Ok(image) => planner.propose_hand_over(&image, done),
                Err(error) => done(Err(error)),
            });
        };
        append_pause::pause(&self.cluster, self.led_with_others(), Box::new(ready));
    }

    /// If the cluster has committed this broker's handover, the number of partitions that it still leads. The apply thread may not
    /// have applied the handover yet.
    pub fn committed_hand_over(&self) -> Option<usize> {
        let image = self.cluster.metadata.image();
        let own = image.broker(self.cluster.node_id())?;
        (own.incarnation == self.cluster.incarnation && own.in_controlled_shutdown)
            .then(|| led_by(&self.cluster))
    }

    /// What this broker leads and others that stay in service have in sync.
    pub(super) fn led_with_others(&self) -> Vec<Arc<Partition>> {
        let image = self.cluster.metadata.image();
        let others: BTreeSet<NodeId> = image
            .active_brokers()
            .map(|broker| broker.id)
            .filter(|node| *node != self.cluster.node_id())
            .collect();
        let mut partitions = self.partitions.open_partitions();
        partitions.retain(|partition| {
            let topic = image.topic_by_id(partition.topic_id);
            topic.and_then(|topic| topic.partition(partition.index)).is_some_and(|state| {
                state.leader == Some(self.cluster.node_id())
                    && state.isr.iter().any(|node| others.contains(node))
            })
        });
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

    /// At the last attempt the broker only says that it stops, and the controller's next election moves its partitions.
    fn plan_hand_over(&self, image: &MetadataImage, is_last: bool) -> Vec<Command> {
        let own =
            image.broker(self.cluster.node_id()).filter(|own| own.incarnation == self.cluster.incarnation);
        let Some(own) = own else { return Vec::new() };
        let mut commands: Vec<Command> = vec![BeginControlledShutdown::new(own.id, own.epoch).into()];
        if !is_last {
            // Nobody is elected here who lacks anything: the broker can still do better than that.
            let stopping = BTreeSet::from([own.id]);
            let broker_changes =
                BrokerChanges { stopping, returned: self.just_returned(), ..BrokerChanges::default() };
            let rules = |topic: &Arc<str>| TopicRules {
                is_unclean_allowed: false,
                min_insync: self.cluster.min_insync_replicas(image, topic),
            };
            commands.extend(elections(image, &broker_changes, &rules));
        }
        commands
    }
}

/// How many partitions this broker leads.
fn led_by(cluster: &Cluster) -> usize {
    let image = cluster.metadata.image();
    let partitions = image.topics().flat_map(|topic| topic.partitions());
    partitions.filter(|(_, state)| state.leader == Some(cluster.node_id())).count()
}

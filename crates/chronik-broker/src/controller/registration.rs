//! How a broker enters the cluster.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_metadata::{
    Command, CommandBatch, Endpoint, MetadataImage, ProposalDone, ProposeError, RegisterBroker, SetClusterId,
    SetPartitionLeader, UnfenceBroker,
};
use chronik_types::{BrokerEpoch, MonotonicMs, Now};

use super::Controller;
use crate::PreviousLife;
use crate::cluster::REPLICATION;

/// The name of the listener that every broker has.
const LISTENER: &str = "PLAINTEXT";
/// How long until a broker in whose place an earlier life of it is registered looks whether it still is.
const REGISTRATION_CHECK_MS: u64 = 500;
/// How many partitions a node without others leads in another epoch by one entry of the metadata log.
const EPOCHS_PER_ENTRY: usize = 10_000;
/// No broker is ever registered under it.
const UNKNOWN_EPOCH: i64 = -1;

impl Controller {
    /// Whether it makes sense to register now: the cluster has its name, or this node is the one to give it; and it can say
    /// whether its logs have lost something.
    pub fn may_register(&self) -> bool {
        let is_known =
            self.cluster.metadata.is_leader() || self.cluster.metadata.image().cluster_id().is_some();
        is_known && !self.waits_for_room()
    }

    /// Whether this node stays out of its cluster until there is room on its disk to recover its logs. Had it said already
    /// that they may have lost something, the cluster would go on without its copies, which may be the last; had it said
    /// that they have not, the cluster would count on what nobody has looked at.
    pub fn waits_for_room(&self) -> bool {
        self.cluster.is_in_cluster()
            && self.previous_registration().is_some()
            && self.partitions.logs.waits_for_room()
    }

    /// What the logs hold, if nothing of it can have been lost since it was written.
    fn previous_registration(&self) -> Option<&PreviousLife> {
        self.restart_state.previous_registration.as_ref().filter(|_| !self.partitions.logs.has_lost_records())
    }

    /// Registers this broker anew where the image shows an earlier life of it: a message of that life that was late has
    /// put it back, and nobody would hear of this one. Says when to look again, for as long as that is so: the proposal
    /// may fail.
    pub(crate) fn check_registration(
        self: &Arc<Self>,
        now: Now,
        image: &MetadataImage,
    ) -> Option<MonotonicMs> {
        let is_ours = image
            .broker(self.cluster.node_id())
            .is_none_or(|broker| broker.incarnation == self.cluster.incarnation);
        if is_ours || !self.has_registered.load(Ordering::Acquire) {
            return None;
        }
        let again = Some(now.monotonic.plus_ms(REGISTRATION_CHECK_MS));
        if self.is_registering.swap(true, Ordering::AcqRel) {
            return again;
        }
        tracing::warn!("An earlier incarnation of this node replaced its registration; registering again");
        let controller = Arc::clone(self);
        self.register(Box::new(move |outcome| {
            if let Err(error) = outcome {
                tracing::debug!("Registration failed; will retry: {error}");
            }
            controller.is_registering.store(false, Ordering::Release);
        }));
        again
    }

    /// Registers this broker; names the cluster where it has no name yet. `done` is called once this is so. A single
    /// node is in service then; in a cluster the controller puts it into service when it has heard of it.
    pub fn register(self: &Arc<Self>, done: ProposalDone) {
        let (host, port) = self.cluster.config.advertised.as_ref().unwrap_or(&self.cluster.config.reached_at);
        let endpoint = |listener: &str, host: &str, port: u16| Endpoint {
            listener: listener.to_owned(),
            host: host.to_owned(),
            port: u32::from(port),
            security_protocol: 0,
        };
        let external = self.cluster.config.external_endpoints.iter().map(|external| {
            endpoint(&external.listener, external.host.as_ref().unwrap_or(host), external.port)
        });
        let replication = self.cluster.config.replication_address.iter();
        let replication = replication.map(|(host, port)| endpoint(REPLICATION, host, *port));
        // Clients, and nodes that know no address for replication, are told the first.
        let first = std::iter::once(endpoint(LISTENER, host, *port));
        let endpoints = first.chain(external).chain(replication).collect();
        let mut registration =
            RegisterBroker::new(self.cluster.node_id(), self.cluster.incarnation, endpoints);
        registration.rack.clone_from(&self.cluster.config.rack);
        if self.cluster.is_in_cluster() {
            // A node without others has no better copy of anything.
            let previous = self.previous_registration();
            registration.previous_broker_epoch =
                Some(previous.map_or(UNKNOWN_EPOCH, |registration| registration.epoch.get()));
            let incarnations = previous.iter().flat_map(|registration| &registration.incarnations);
            registration.previous_incarnations = incarnations.copied().map(Into::into).collect();
            registration.disk_epoch = self.restart_state.disk_epoch.map(BrokerEpoch::get);
            registration.has_nothing = self.restart_state.is_first_incarnation
                && self.partitions.logs.logs().is_empty()
                && self.partitions.logs.failed().is_empty();
        }
        let mut commands = Vec::new();
        if self.cluster.metadata.image().cluster_id().is_none() {
            commands.push(SetClusterId::new(self.cluster.random.uuid().to_string()).into());
        }
        commands.push(registration.into());
        if !self.cluster.is_in_cluster() {
            commands.push(UnfenceBroker::new(self.cluster.node_id(), None).into());
            if self.previous_registration().is_none() {
                self.bump_leader_epochs();
            }
        }
        self.cluster.metadata.set_broker_incarnation(self.cluster.incarnation);
        let controller = Arc::clone(self);
        let registered: ProposalDone = Box::new(move |outcome| {
            controller.has_registered.fetch_or(outcome.is_ok(), Ordering::AcqRel);
            done(outcome);
        });
        self.cluster.metadata.propose(CommandBatch::new(commands), registered);
    }

    /// Leads in other epochs from now on, as this node may have lost records and has nobody who would be elected in its stead:
    /// who has read those finds out, and does not go on behind what is written in their place (KIP-320).
    fn bump_leader_epochs(&self) {
        let image = self.cluster.metadata.image();
        let led = image
            .topics()
            .flat_map(|topic| topic.partitions().map(|(index, state)| (topic.id, index, state)));
        let led = led.filter(|(_, _, state)| state.leader == Some(self.cluster.node_id()));
        let commands: Vec<Command> = led
            .map(|(topic_id, index, state)| {
                let election = SetPartitionLeader::new(topic_id, index, state.leader);
                SetPartitionLeader { always_new_epoch: true, ..election }.into()
            })
            .collect();
        for commands in commands.chunks(EPOCHS_PER_ENTRY) {
            let done = Box::new(|outcome: Result<_, ProposeError>| {
                if let Err(error) = outcome {
                    tracing::warn!(
                        "Cannot bump leader epochs, so consumers may not detect that this node lost records: {error}"
                    );
                }
            });
            self.cluster.metadata.propose(CommandBatch::new(commands.to_vec()), done);
        }
    }
}

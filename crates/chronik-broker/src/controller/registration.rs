//! Registers this broker with the cluster.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_metadata::{
    Command, CommandBatch, CommandOutput, Endpoint, MetadataImage, PARITY_FORMAT, ProposalDone, ProposeError,
    RECOVERY_FORMAT, RegisterBroker, SetClusterId, SetPartitionLeader, UnfenceBroker, cluster_identity,
};
use chronik_types::{BrokerEpoch, MonotonicMs, Now};

use super::Controller;
use crate::PreviousRegistration;
use crate::cluster::REPLICATION;

/// The name of the listener that every broker has.
const LISTENER: &str = "PLAINTEXT";
/// How often a broker whose registration was replaced by an earlier incarnation checks it again, in milliseconds.
const REGISTRATION_CHECK_MS: u64 = 500;
/// The maximum number of leader epoch bumps per metadata entry on a standalone node.
const EPOCHS_PER_ENTRY: usize = 10_000;
/// A broker epoch that no registration has.
const UNKNOWN_EPOCH: i64 = -1;

impl Controller {
    /// Returns whether this broker can register now: the cluster has an id or this node can assign one, and the broker
    /// knows whether its logs have lost records.
    pub fn may_register(&self) -> bool {
        let is_known =
            self.cluster.metadata.is_leader() || self.cluster.metadata.image().cluster_id().is_some();
        is_known
            && !self.waits_for_disk_space()
            && self.restore_placement()
            && self.release_missing_logs()
            && !self.cannot_report_directories()
    }

    /// Returns whether registration waits for disk space to recover the logs. Reporting possible data loss would make
    /// the cluster discard replicas that may be the last ones. Reporting none would make it trust logs that were never
    /// validated. A broker with several directories reports those logs as offline instead, and serves the others.
    pub fn waits_for_disk_space(&self) -> bool {
        self.cluster.is_in_cluster()
            && (!self.partitions.logs.dirs().are_several()
                || self.cluster.metadata.image().format_version() < PARITY_FORMAT)
            && self.previous_registration().is_some()
            && self.partitions.logs.is_waiting_for_space()
    }

    /// Returns the registration under which the logs were written, unless they may have lost records since.
    fn previous_registration(&self) -> Option<&PreviousRegistration> {
        self.restart_state.previous_registration.as_ref().filter(|_| !self.partitions.logs.has_lost_records())
    }

    /// Registers again if a delayed proposal of an earlier incarnation has replaced this one's registration, which
    /// would make the controller ignore this incarnation's heartbeats. Returns when to check again, because the
    /// proposal may fail.
    pub(crate) fn check_registration(
        self: &Arc<Self>,
        now: Now,
        image: &MetadataImage,
    ) -> Option<MonotonicMs> {
        let is_ours = image
            .registration(self.cluster.node_id())
            .is_none_or(|broker| broker.incarnation == self.cluster.incarnation);
        if is_ours || self.own_epoch.lock().is_none() {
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

    /// Registers this broker, and assigns the cluster id if there is none. Calls `done` once that is applied. A
    /// standalone node is unfenced at once; in a cluster, the controller unfences the broker after its first heartbeat.
    pub fn register(self: &Arc<Self>, done: ProposalDone) {
        if self.needs_format_for_initial_users() {
            return self.register_with_format(done);
        }
        let (host, port) =
            self.cluster.config.advertised.as_ref().unwrap_or(&self.cluster.config.default_address);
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
        let security_protocol =
            self.cluster.config.kraft.as_ref().map_or(0, |kraft| kraft.replication_protocol);
        let replication = replication
            .map(|(host, port)| Endpoint { security_protocol, ..endpoint(REPLICATION, host, *port) });
        // Clients use the first endpoint, and so do nodes that know no replication address.
        let config = &self.cluster.config;
        let main_listener = config.kraft.as_ref().map_or(LISTENER, |kraft| &kraft.main_listener);
        let first = std::iter::once(endpoint(main_listener, host, *port));
        let mut endpoints = first.chain(external).chain(replication).collect();
        if let Some(own) = config.cluster_nodes.iter().find(|node| node.id == config.node_id) {
            config.roles().mark(&mut endpoints, &own.host, own.raft_port);
        }
        config.build.mark(&mut endpoints);
        let mut registration =
            RegisterBroker::new(self.cluster.node_id(), self.cluster.incarnation, endpoints);
        registration.rack.clone_from(&self.cluster.config.rack);
        if self.cluster.is_in_cluster() {
            // A standalone node has no other replica to prefer, so only cluster nodes report data loss.
            // A delayed registration has counted as a loss or as an older disk. The next one brings the current disk back.
            let own_epoch = *self.own_epoch.lock();
            let previous = self.previous_registration().filter(|_| own_epoch.is_none());
            registration.previous_broker_epoch =
                Some(previous.map_or(UNKNOWN_EPOCH, |registration| registration.epoch.get()));
            registration.is_after_unclean_exit = !self.restart_state.was_graceful;
            let incarnations = previous.iter().flat_map(|registration| &registration.incarnations);
            registration.previous_incarnations = incarnations.copied().map(Into::into).collect();
            registration.disk_epoch = own_epoch.or(self.restart_state.disk_epoch).map(BrokerEpoch::get);
            if RECOVERY_FORMAT <= self.cluster.metadata.image().format_version() {
                let incarnations = self.restart_state.disk_incarnations.iter();
                registration.disk_incarnations = incarnations.copied().map(Into::into).collect();
            }
            registration.has_nothing = self.restart_state.is_first_incarnation
                && self.partitions.logs.logs().is_empty()
                && self.partitions.logs.failed().is_empty();
        }
        let mut commands = Vec::new();
        let is_new_cluster = self.cluster.metadata.image().cluster_id().is_none();
        if is_new_cluster {
            self.cluster.unissued_ids.record_bootstrap();
            commands.push(SetClusterId::new(self.new_cluster_identity()).into());
            commands.extend(self.initial_user_commands());
        }
        commands.extend(self.format_at_registration(is_new_cluster));
        commands.extend(self.keep_synced_replicas());
        commands.push(registration.into());
        commands.extend(self.first_directory_report());
        commands.extend(self.skip_ids_of_original());
        let restore = config.restore_request().filter(|it| it.is_open(&self.cluster.metadata.image()));
        commands.extend(restore.map(|it| it.publish(config.node_id, self.cluster.incarnation)));
        if !self.cluster.is_in_cluster() {
            commands.push(UnfenceBroker::new(self.cluster.node_id(), None).into());
            if self.previous_registration().is_none() {
                self.bump_leader_epochs();
            }
        }
        self.cluster.metadata.set_broker_incarnation(self.cluster.incarnation);
        let controller = Arc::clone(self);
        let registered: ProposalDone = Box::new(move |outcome| {
            for output in outcome.iter().flat_map(|applied| &applied.outputs) {
                if let CommandOutput::BrokerRegistered { epoch } = output {
                    *controller.own_epoch.lock() = Some(*epoch);
                }
            }
            done(outcome);
        });
        self.cluster.metadata.propose(CommandBatch::new(commands), registered);
    }

    /// Returns the identity for a cluster that this node bootstraps.
    fn new_cluster_identity(&self) -> String {
        let (config, random) = (&self.cluster.config, || self.cluster.random.uuid().to_string());
        match &config.cluster_id {
            Some(id) => cluster_identity(id, &random()),
            // Broker-only nodes accept only callers that know the suffix, which clients never see.
            None if config.kraft.is_some() => cluster_identity(&random(), &random()),
            None => random(),
        }
    }

    /// Bumps the leader epoch of all partitions of a standalone node that may have lost records. Consumers that read
    /// those records then detect the truncation, instead of skipping the records written at the same offsets (KIP-320).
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

//! The [`Broker`] type, which owns all components and exposes their entry points.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use chronik_executor::Pool;
use chronik_log::LogManager;
use chronik_metadata::{Delta, MetadataImage};
use chronik_protocol::api::ApiKey;
use chronik_security::{Mechanism, Operation, Requester, Resource};
use chronik_types::{MonotonicMs, Now, PartitionIndex, TopicId};

use crate::admission::Admissions;
use crate::authentication::{Authenticator, KerberosAcceptor, SessionSource, TokenCheck};
use crate::authorization::{AccessControl, DenialCounts};
use crate::clock::SharedClock;
use crate::cluster::Cluster;
use crate::config::{BrokerConfig, Loggers, ReloadTls, ValuesListener};
use crate::connection::Connection;
use crate::controller::{BalanceStatus, Controller, RestartState};
use crate::deletion::Deletions;
use crate::fetch_session::FetchSessions;
use crate::groups::Groups;
use crate::link::Links;
use crate::partitions::{MetadataQueue, Partitions};
use crate::peer::requests::{Peers, SerialChannel};
use crate::peer::{PeerChannel, PeerClient};
use crate::producer_ids::ProducerIds;
use crate::quorum_lease::QuorumLease;
use crate::quotas::Quotas;
use crate::random::Random;
use crate::registry::Registry;
use crate::remote::Remote;
use crate::remote_control::RemoteControl;
use crate::replication::{Confirmations, ReplicaFetchers};
use crate::reply::RecordMemory;
use crate::share_state::ShareStates;
use crate::shares::Shares;
use crate::stats::{PartitionChangeCounters, PartitionChanges, RequestCounters, RequestCounts};
use crate::table::Tables;
use crate::telemetry::Telemetry;
use crate::transactions::hanging::{ActiveProducers, HangingTransactions};
use crate::transactions::receiver::MarkerReceiver;
use crate::transactions::{Coordinators, Transactions};

/// The delay before the apply thread retries a postponed role change, in milliseconds.
const ROLE_CHANGE_RETRY_MS: u64 = 20;

/// The threads for work that takes too long for a network thread or a background task.
pub struct Pools {
    /// Hashes passwords.
    pub passwords: Pool,
    /// Parses and compares schemas. Every node needs it, because it may lead the registry's topic.
    pub schemas: Pool,
    /// Validates payloads and serves the registry's GET requests, which therefore never wait for a comparison.
    pub payloads: Pool,
    /// Converts, validates and appends the records of links.
    pub links: Pool,
    /// Builds objects for remote storage, and appends downloaded records.
    pub remote: Pool,
    /// Converts records for Iceberg tables.
    pub tables: Pool,
}

/// The inputs of [`Broker::new`] other than the recovered state.
pub(crate) struct BrokerParts {
    /// The broker's settings.
    pub(crate) config: BrokerConfig,
    /// The metadata log. Its image reflects the entries on this node's disk.
    pub(crate) metadata: Arc<MetadataQueue>,
    /// Sends requests to other brokers.
    pub(crate) peers: Arc<dyn PeerClient>,
    /// The clock.
    pub(crate) clock: SharedClock,
    /// Seeds every random choice: topic ids, fetch session ids and the incarnation id.
    pub(crate) seed: [u8; 32],
    /// The threads for long jobs.
    pub(crate) pools: Pools,
    /// How long the apply thread waits for the deletion of logs.
    pub(crate) removal_wait: Duration,
}

/// A Kafka broker. Each component owns its state and depends only on the components listed before it. Request handlers
/// use all of them.
///
/// Every method may be called from any thread at any time, and blocks only on disk IO.
pub struct Broker {
    /// The cluster metadata and this broker's identity.
    pub cluster: Arc<Cluster>,
    /// The partitions with a replica on this broker.
    pub partitions: Arc<Partitions>,
    /// The replica fetchers, which replicate partitions from their leaders.
    pub fetchers: Arc<ReplicaFetchers>,
    /// Uploads to remote storage, and reads from it.
    pub remote: Arc<Remote>,
    /// The share coordinator, and the client of all share coordinators.
    pub share_states: Arc<ShareStates>,
    /// The group coordinator.
    pub groups: Arc<Groups>,
    /// Deletes topics, and keeps what their undeletion needs.
    pub(crate) deletions: Arc<Deletions>,
    /// The transaction coordinator.
    pub transactions: Arc<Transactions>,
    /// Proposes metadata changes, as the cluster's controller and for this broker itself.
    pub controller: Arc<Controller>,
    /// The share sessions and share partitions.
    pub shares: Arc<Shares>,
    /// The claim on the bucket, checkpoints, cleanup and restore.
    pub(crate) remote_control: Arc<RemoteControl>,
    /// The links to other clusters.
    pub links: Arc<Links>,
    /// The schema registry.
    pub registry: Arc<Registry>,
    /// The Iceberg tables.
    pub tables: Arc<Tables>,
    /// The metrics that clients push.
    pub telemetry: Telemetry,
    /// SASL authentication.
    pub(crate) authenticator: Arc<Authenticator>,
    /// ACL authorization.
    pub(crate) access_control: Arc<AccessControl>,
    /// Client quotas.
    pub(crate) quotas: Quotas,
    pub(crate) fetch_sessions: FetchSessions,
    pub(crate) record_memory: Arc<RecordMemory>,
    pub(crate) producer_ids: Arc<ProducerIds>,
    /// Batches that wait for their transaction coordinator or for the validation of their schemas.
    pub(crate) admissions: Arc<Admissions>,
    /// Writes transaction markers to local partitions.
    pub(crate) marker_receiver: Arc<MarkerReceiver>,
    pub(crate) quorum_lease: QuorumLease,
    pub(crate) confirmations: Arc<Confirmations>,
    pub(crate) health_probes: Arc<SerialChannel>,
    pub(crate) readiness: OnceLock<ReadinessCheck>,
    changes: PartitionChangeCounters,
    pub(crate) requests: RequestCounters,
    metadata_queue: Arc<MetadataQueue>,
    removal_wait: Duration,
}

/// Returns why the node is not ready, if it is not: a machine-readable reason and a message.
type ReadinessCheck = Box<dyn Fn() -> Option<(&'static str, String)> + Send + Sync>;

impl Broker {
    /// Sets the process's readiness check, whose result `DescribeHealth` reports. Later calls are ignored.
    pub fn set_readiness_check(&self, check: ReadinessCheck) {
        self.readiness.get_or_init(|| check);
    }

    /// Creates a broker, which serves the current metadata image from its first request.
    pub(crate) fn new(parts: BrokerParts, logs: Arc<LogManager>, restart_state: RestartState) -> Arc<Self> {
        let BrokerParts { config, metadata, peers, clock, seed, pools, removal_wait } = parts;
        let random = Random::new(seed);
        let session_seed = random.next_u32();
        let metadata_queue = Arc::clone(&metadata);
        let cluster = Arc::new(Cluster::new(config, metadata, clock, random));
        let partitions = Arc::new(Partitions::new(Arc::clone(&cluster), logs));
        partitions.follow_dir_settings(&cluster.metadata.image());
        let requests = Peers::new(&cluster, Arc::clone(&peers));
        let remote = Remote::new(&partitions, &requests, pools.remote);
        let share_states = ShareStates::new(&partitions, Arc::clone(&requests), Groups::catalog(&cluster));
        let groups = Arc::new(Groups::new(&partitions, &share_states));
        let producer_ids = Arc::new(ProducerIds::new(Arc::clone(&cluster)));
        let marker_receiver = MarkerReceiver::new(&partitions, &groups);
        let transactions =
            Transactions::new(&partitions, &producer_ids, &marker_receiver, Arc::clone(&requests));
        let coordinators = Arc::clone(&transactions) as Arc<dyn Coordinators>;
        let fetchers = Arc::new(ReplicaFetchers::new(Arc::clone(&partitions), peers));
        let controller = Arc::new(Controller::new(
            Arc::clone(&groups),
            Arc::clone(&fetchers),
            restart_state,
            &partitions,
            &requests,
        ));
        let creator = Arc::downgrade(&controller);
        share_states.set_topic_creator(Box::new(move || {
            if let Some(controller) = creator.upgrade() {
                controller.with_internal_topic(chronik_controller::SHARE_STATE_TOPIC, || ());
            }
        }));
        let access_control = Arc::new(AccessControl::new(&cluster));
        let registry = Registry::new(
            &partitions,
            &remote,
            &controller,
            &access_control,
            &requests,
            pools.schemas,
            pools.payloads,
        );
        Arc::new(Self {
            admissions: Admissions::new(&partitions, &registry, coordinators),
            tables: Tables::new(&partitions.logs, &remote, &registry, pools.tables),
            registry,
            deletions: Deletions::new(&partitions, &remote, &groups, &share_states),
            shares: Shares::new(&partitions, &remote, &share_states, &controller, &requests),
            remote_control: RemoteControl::new(&partitions, &remote),
            links: Links::new(
                &partitions,
                &remote,
                (&groups, &share_states),
                &controller,
                &requests,
                &fetchers.windows,
                pools.links,
            ),
            share_states,
            controller,
            fetchers,
            remote,
            fetch_sessions: FetchSessions::new(
                cluster.config.max_incremental_fetch_session_cache_slots,
                cluster.config.fetch_session_bytes_max,
                session_seed,
            ),
            record_memory: RecordMemory::new(cluster.config.response_record_bytes_max),
            telemetry: Telemetry::new(&cluster),
            authenticator: Arc::new(Authenticator::new(&cluster, &seed, pools.passwords)),
            access_control,
            quotas: Quotas::new(&cluster),
            marker_receiver,
            transactions,
            health_probes: SerialChannel::new(&requests, PeerChannel::HealthProbes),
            readiness: OnceLock::new(),
            producer_ids,
            quorum_lease: QuorumLease::default(),
            confirmations: Confirmations::new(&cluster, &requests),
            changes: PartitionChangeCounters::default(),
            requests: RequestCounters::new(),
            metadata_queue,
            removal_wait,
            groups,
            partitions,
            cluster,
        })
    }

    /// Drops the parked requests of a client that has disconnected.
    pub fn connection_closed(&self, connection: &Arc<Connection>) {
        connection.close();
        self.groups.connection_closed(connection.id);
    }

    /// Expires all due timers, and returns the next deadline.
    pub fn run_timers(&self, now: Now) -> Option<MonotonicMs> {
        self.cluster.timers.run(now)
    }

    /// Prepares for shutdown: completes all parked requests with the data available, and parks no more.
    pub fn stop_waiting(&self, now: Now) {
        self.cluster.stop_waiting(now);
    }

    /// Sets the listener for changes of the effective broker configs, and calls it with the current values. Call it
    /// once.
    pub fn set_values_listener(&self, listener: ValuesListener) {
        let is_first = self.cluster.configs.set_listener(listener);
        debug_assert!(is_first, "the config listener is set once");
    }

    /// Sets the validator for the OAUTHBEARER tokens of a listener; `None` is the main listener.
    pub fn set_token_check(&self, listener: Option<Arc<str>>, check: TokenCheck) {
        self.authenticator.set_token_check(listener, check);
    }

    /// Sets the Kerberos service of a listener; `None` is the main listener.
    pub fn set_kerberos_acceptor(&self, listener: Option<Arc<str>>, acceptor: KerberosAcceptor) {
        self.authenticator.set_kerberos_acceptor(listener, acceptor);
    }

    /// Sets where the broker finds the sessions that an operator lists or revokes. Call it once.
    pub fn set_session_source(&self, source: Arc<dyn SessionSource>) {
        self.authenticator.set_session_source(source);
    }

    /// Returns the number of authentications, by mechanism and by whether they succeeded.
    pub fn authentication_counts(&self) -> BTreeMap<(Mechanism, bool), u64> {
        self.authenticator.counts()
    }

    /// Returns whether any client quota is set, in which case the caller must measure request time.
    pub fn has_quotas(&self) -> bool {
        self.quotas.are_set()
    }

    /// Whether fetches wait for the memory of unsent responses.
    pub fn lacks_response_memory(&self) -> bool {
        self.record_memory.is_contended(self.cluster.clock.now().monotonic)
    }

    /// Charges a request's processing time to its client's request quota.
    pub fn spend_time(&self, now: MonotonicMs, connection: &Connection, seconds: f64) {
        self.quotas.spend_time(now, connection, seconds);
    }

    /// Applies the connection rate quota of an IP address. Returns `None` to accept a new connection, or how long to
    /// hold it before closing it, in milliseconds.
    pub fn connection_delay_ms(&self, now: MonotonicMs, from: IpAddr) -> Option<u64> {
        self.quotas.connection_delay_ms(now, from)
    }

    /// Returns whether a client of the catalog may load a topic's table. A denial is counted, and logged with `route`.
    pub fn authorize_table(&self, client: &Requester, topic: &str, route: &'static str) -> bool {
        let permissions =
            self.access_control.permissions_for(client.principal(), client.host(), ApiKey::DescribeTables);
        permissions.with_route(route).authorize(Operation::Read, Resource::topic(topic))
    }

    /// Like [`Self::authorize_table`], without recording a denial.
    pub fn may_list_table(&self, client: &Requester, topic: &str) -> bool {
        let permissions =
            self.access_control.permissions_for(client.principal(), client.host(), ApiKey::DescribeTables);
        permissions.is_visible(Operation::Read, Resource::topic(topic))
    }

    /// Returns the counts of ACL denials, both enforced and audit-only.
    pub fn denial_counts(&self) -> DenialCounts {
        self.access_control.counts()
    }

    /// Sets how dynamic configs reload the listeners' certificates. Call it once.
    pub fn set_tls_reload(&self, reload: ReloadTls) {
        let is_first = self.cluster.configs.set_tls_reload(reload);
        debug_assert!(is_first, "the reload is set once");
    }

    /// Sets the loggers that the `BROKER_LOGGER` config resource describes and alters. Call it once.
    pub fn set_loggers(&self, loggers: Box<dyn Loggers>) {
        let is_first = self.cluster.configs.set_loggers(loggers);
        debug_assert!(is_first, "the loggers are set once");
    }

    /// Handles a metadata change. The metadata log calls this in log order, before it completes the change's proposals.
    /// It runs on the Raft thread, so all work on partitions is deferred to [`apply_metadata`](Self::apply_metadata).
    pub(crate) fn metadata_changed(&self, image: &Arc<MetadataImage>, delta: &Delta) {
        let now = self.cluster.clock.now().monotonic;
        let is_replayed = self.controller.is_replayed(image);
        self.partitions.deleted_topics.record(image, delta, now, is_replayed);
        self.cluster.unissued_ids.record_deletions(delta);
        self.controller.log_changes(image, delta, is_replayed);
        self.changes.record(delta, self.cluster.node_id(), is_replayed);
        self.quotas.follow_image(image);
        self.telemetry.follow_image(image, delta);
        self.authenticator.delegation_tokens.follow_image(image);
        self.links.wake_if_in_use(image);
        self.cluster.lost_brokers.record(image, delta, self.cluster.clock.now().monotonic);
        let broker_configs_changed = self.cluster.configs.apply(image, delta);
        self.partitions.follow_dir_settings(image);
        self.partitions.record_removals(delta);
        self.groups.record_topic_changes(image, delta);
        self.share_states.record_topic_changes(image, delta);
        self.controller.follow_image(image, delta);
        self.remote.wake_if_in_use(image);
        self.metadata_queue.push(self.cluster.node_id(), image, delta, broker_configs_changed);
    }

    /// Applies the queued metadata changes to partitions, fetchers and coordinators, and completes the proposals and
    /// barriers that waited for them. Returns when to call it again if it is not woken before.
    pub fn apply_metadata(&self) -> Option<MonotonicMs> {
        self.metadata_queue.drain(|changes| {
            let delta = &changes.delta;
            let configs = self.partitions.apply(delta, changes.broker_configs_changed);
            self.controller.follow_flush_configs(&changes.image, delta, configs);
            if changes.broker_configs_changed {
                self.groups.follow_broker_configs();
            }
            self.fetchers.follow_image(&changes.image, delta);
            self.share_states.apply(delta);
            self.links.apply(&changes.image, delta);
            self.groups.apply(delta);
            self.transactions.apply(delta);
            self.remote.apply(&changes.image, delta);
            self.tables.apply(&changes.image, delta, changes.broker_configs_changed);
            // Last, because it takes longest and no other partition waits for it.
            self.partitions.remove(delta, self.removal_wait);
            self.deletions.apply(&changes.image, delta);
        });
        if self.partitions.has_postponed() {
            self.partitions.retry_postponed();
            self.fetchers.follow_blocked();
        }
        let has_postponed = self.partitions.has_postponed();
        has_postponed.then(|| self.cluster.clock.now().monotonic.plus_ms(ROLE_CHANGE_RETRY_MS))
    }

    /// Starts the periodic checks for lagging replicas, hanging transactions and an expired quorum lease, and the schema
    /// registry. Call it once.
    pub fn start_replica_checks(self: &Arc<Self>, now: Now) {
        self.fetchers.start_checks(now);
        self.start_lease_checks(now);
        self.registry.start();
        let active_producers = Arc::clone(&self.transactions) as Arc<dyn ActiveProducers>;
        HangingTransactions::watch(now, &self.partitions, &self.marker_receiver, active_producers);
    }

    /// Returns the state of automatic balancing. Meaningful only on the controller.
    pub fn balance_status(&self) -> BalanceStatus {
        self.controller.balance_status()
    }

    /// Returns the bytes left to replicate for each partition that this broker leads and that is being reassigned.
    pub fn bytes_to_copy(&self) -> BTreeMap<(TopicId, PartitionIndex), u64> {
        let image = self.cluster.metadata.image();
        let moving = image.moving().filter_map(|(topic, index, _)| self.partitions.get(topic.id, index));
        moving
            .filter_map(|partition| Some(((partition.topic_id, partition.index), partition.bytes_to_copy()?)))
            .collect()
    }

    /// Returns the counts of error codes and fetches since this process started.
    pub fn request_counts(&self) -> RequestCounts {
        self.requests.read()
    }

    /// Returns the counts of leader and ISR changes since this process started.
    pub fn partition_changes(&self) -> PartitionChanges {
        self.changes.read()
    }
}

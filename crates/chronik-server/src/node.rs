//! Assembles this process's node: a [`chronik_broker::node::Node`] on the real disk and clock, with a thread for each
//! background task and sockets to the other nodes.

mod readiness;

use std::error::Error;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use chronik_broker::config::{BrokerConfig, BrokerValues};
use chronik_broker::node::{METADATA_DIR, Node, NodeParts, OpenMetadata, Task, Wake};
use chronik_broker::{
    Broker, Connection, Connections, ControllerChannel, Login, LoginOutcome, NoPeerClient, PeerClient, Pool,
    Pools, Recovered, Recovery, Responder, is_from_node, waits_for_earlier,
};
use chronik_disk::Disk;
use chronik_identity::Process;
use chronik_log::{Cleaner, CleanerOptions, ManagerOptions, SyncExecutor};
use chronik_metadata::MetadataLog as _;
use chronik_net::{Clock, LiveLimits, Service};
use chronik_raft::RaftHandle;
use chronik_remote::Store;
use chronik_types::{LogIndex, MonotonicMs, Now, Term};

use crate::client_limits::ClientLimits;
use crate::config::{Config, Directory, ExternalListeners, ListenerSettings};
use crate::data_dir;
use crate::directory_checks;
use crate::health::{Health, Phase};
use crate::http::NodeSessions;
use crate::link_client::LinkConnector;
use crate::listeners::Listeners;
use crate::memory::MemoryLimits;
use crate::metadata_log;
use crate::metrics::Telemetry;
use crate::node_sources::NodeSources;
use crate::os::{allocator, idle_cores, system};
use crate::peers::{self, Identity, KraftSettings, PeerNetwork, RaftChannels, ReplicaGuard};
use crate::process::{self, ClusterContext, Context, NotReady};
use crate::publisher::RestPublisher;
use crate::remote_storage;
use crate::replica_client::{NodeCredentials, ReplicaClient, Timeouts};
use crate::threads::{
    DiskWatch, JobPool, MetadataThread, OnFailure, OnPanic, Waker, Worker, monitor_disk, start_cleaner,
    start_directory_watch, start_disk_watch, start_kerberos, start_metadata, start_passwords,
    start_sync_pool, start_token_keys,
};

/// The logger of this module and its submodules.
const LOGGER: &str = module_path!();

/// The maximum size of a response from a leader, in bytes. A batch can be as large as a request, and is returned whole
/// regardless of the fetch size.
const REPLICA_RESPONSE_BYTES_MAX: usize = 256 << 20;

/// The memory that justifies one more thread for links and for remote storage. One conversion of old messages can take
/// an eighth of it.
const BYTES_PER_JOB_THREAD: u64 = 256 << 20;

/// How long the apply thread waits for the deletion of logs, so that a response usually follows its end.
const REMOVAL_WAIT: Duration = Duration::from_millis(100);

/// Adapts the broker to the listener's `Service` trait.
struct BrokerService {
    broker: Arc<Broker>,
}

impl Service for BrokerService {
    fn handle(&self, now: Now, connection: &Arc<Connection>, frame: BytesMut, responder: Responder) {
        self.broker.handle(now, connection, frame, responder);
    }

    fn waits_for_earlier(&self, connection: &Connection, frame: &[u8]) -> bool {
        waits_for_earlier(connection, frame)
    }

    fn is_from_node(&self, beginning: &[u8]) -> Option<bool> {
        is_from_node(beginning)
    }

    fn connection_delay_ms(&self, now: MonotonicMs, from: IpAddr) -> Option<u64> {
        self.broker.connection_delay_ms(now, from)
    }

    fn expect_frame(&self, frame_bytes: usize) {
        allocator::expect_frame(frame_bytes);
    }

    fn has_quotas(&self) -> bool {
        self.broker.has_quotas()
    }

    fn lacks_response_memory(&self) -> bool {
        self.broker.lacks_response_memory()
    }

    fn spent(&self, now: Now, connection: &Connection, time: Duration) {
        self.broker.spend_time(now.monotonic, connection, time.as_secs_f64());
    }

    fn certificate_checked(&self, connection: &Connection, outcome: LoginOutcome<'_>) {
        self.broker.cluster.record_login(connection, Login::CERTIFICATE, outcome);
    }

    fn connection_closed(&self, _now: Now, connection: &Arc<Connection>) {
        self.broker.connection_closed(connection);
    }

    fn connections(&self, connections: Arc<dyn Connections>) {
        self.broker.cluster.set_connections(connections);
    }

    fn stopping(&self, now: Now) {
        self.broker.stop_waiting(now);
    }
}

/// Adapts the process's clock to the broker's `Clock` trait.
struct BrokerClock(Clock);

impl chronik_broker::Clock for BrokerClock {
    fn now(&self) -> Now {
        self.0.now()
    }
}

/// Opens the data directory and starts the node's threads. The phases run in order: metadata log, log recovery, broker,
/// Raft port, background workers.
pub fn open(context: Context) -> Result<process::Node, Box<dyn Error>> {
    let Context {
        mut config,
        kafka_port,
        clock,
        open_files_max,
        on_panic,
        on_failure,
        telemetry,
        cluster,
        loggers,
        listeners,
    } = context;
    let disk_health = monitor_disk(&config);
    let disk = disk_health.disk();
    let env = Environment { clock, open_files_max, on_panic, on_failure, telemetry };

    let (store, reader_url) = remote_storage::open(&config, open_files_max)?.unzip();
    let Metadata { raft, replayed_to, channels, worker: metadata_worker } =
        env.open_metadata(&mut config, &disk, cluster.as_ref(), store.as_ref())?;
    let directory_watch = start_directory_watch(&config.data_dir, clock, Arc::clone(&env.on_panic))?;
    let mut broker_config = config.broker(kafka_port);
    broker_config.disk_id = raft.disk_id();
    broker_config.remote.store = store;
    broker_config.remote.reader_url = reader_url;
    broker_config.remote.directory_fingerprint = data_dir::directory_fingerprint(&config.data_dir);
    // Unlike the data directory, it is new also if a mount point is emptied and filled from a backup.
    broker_config.metadata_fingerprint = data_dir::directory_fingerprint(&config.data_dir.join(METADATA_DIR));
    config.apply_dynamic_configs(&broker_config.topic_values.with_image(&raft.image(), config.node_id));

    let recovered = env.recover_logs(&config, &broker_config, &disk, &raft)?;
    let (disk_threads, sync_pool) = env.start_disk_threads(&config)?;
    let (passwords, password_worker) = start_passwords(Arc::clone(&env.on_panic))?;
    let (pools, job_pools) = create_pools(passwords, config.memory().total, config.iceberg_threads);
    let process = Process {
        id: system::random_seed()?.first_chunk().copied().map_or(0, u128::from_le_bytes),
        registration: recovered.disk_epoch,
        incarnations: recovered
            .previous_registration
            .iter()
            .flat_map(|registration| registration.incarnations.clone())
            .collect(),
    };

    let wakers: Arc<[Waker]> = Task::ALL.iter().map(|_| Waker::new()).collect();
    let node = Arc::new(Node::start(NodeParts {
        config: broker_config,
        recovered,
        raft: Arc::new(raft.clone()),
        metadata: Arc::new(raft.clone()),
        replayed_to,
        peers: match cluster.as_ref().zip(channels.as_ref()) {
            Some((cluster, channels)) => env.peer_client(&config, cluster, channels, &raft),
            None => Arc::new(NoPeerClient),
        },
        clock: Arc::new(BrokerClock(clock)),
        seed: system::random_seed()?,
        wake: wake_callback(Arc::clone(&wakers), channels.clone()),
        disk_threads,
        pools,
        removal_wait: REMOVAL_WAIT,
    }));
    let broker = Arc::clone(&node.broker);
    if let Some(log) = env.telemetry.audit_log() {
        broker.cluster.set_audit_log(Arc::clone(log));
    }
    broker.links.set_connector(Arc::new(LinkConnector::new(config.link_oauthbearer_allowed_urls.clone())));
    broker.set_tls_reload(listeners.reload_tls());
    if let Some(publisher) = RestPublisher::of(&config, &broker.tables) {
        broker.tables.set_publisher(Arc::new(publisher));
    }
    if let Some(loggers) = loggers {
        broker.set_loggers(Box::new(loggers));
    }
    env.telemetry.set_node(NodeSources {
        broker: Arc::clone(&broker),
        logs: Arc::clone(&node.logs),
        metadata: raft.clone(),
    });

    let external_ports =
        config.external_listeners.iter().flat_map(ExternalListeners::as_slice).map(|listener| listener.port);
    let disk_watch = DiskWatch {
        disks: disk_health,
        logs: Arc::clone(&node.logs),
        broker: Arc::clone(&broker),
        raft: raft.clone(),
        controller: wakers.get(Task::Controller as usize).cloned().unwrap_or_default(),
        client_ports: external_ports.chain([kafka_port]).collect(),
    };
    let disk_workers = start_disk_watch(disk_watch, clock, &env.on_panic)?;

    let metadata = raft.clone();
    let is_secured = move || metadata.image().is_secured();

    // The Raft port starts only now: messages from peers change the metadata, so every listener must be registered
    // first.
    let network = match channels.zip(cluster) {
        Some((channels, cluster)) => env.start_peer_network(&config, cluster, &channels, process, raft),
        None => None,
    };
    let service: Arc<dyn Service> = Arc::new(BrokerService { broker: Arc::clone(&broker) });
    if let Some(network) = &network {
        network.serve(Arc::clone(&service));
        broker.cluster.set_controller_channel(Arc::clone(network) as Arc<dyn ControllerChannel>);
    }
    let ready = readiness::become_ready(
        Arc::clone(&node),
        clock,
        network.clone(),
        config.expected_cluster_id(),
        config.missing_security_error(),
        is_secured,
        Arc::clone(&env.telemetry.health),
    );
    let (directories, volumes, started) = (config.directories(), config.volumes(), Arc::clone(&node));
    let ready = Box::pin(async move {
        ready.await?;
        directory_checks::record_ids(&directories, &volumes, &started.image()).map_err(NotReady::Failed)
    });
    let removed = Box::pin(readiness::removed(network.clone()));
    let leaving =
        Box::pin(readiness::leave(Arc::clone(&node), clock, network, config.controlled_shutdown_timeout_ms));

    env.start_authentication(&config, &broker)?;
    let mut workers = vec![directory_watch, password_worker];
    workers.extend(disk_workers);
    workers.push(sync_pool);
    workers.extend(env.start_tasks(&node, &wakers)?);
    workers.push(metadata_worker);
    let listening = env.start_cleaning(&config, &node, listeners, &mut workers)?;

    let shut_down = Box::new(move |now| {
        for pool in &job_pools {
            pool.stop();
        }
        Ok(node.shut_down(now)?)
    });
    Ok(process::Node { service, ready, removed, leaving, workers, listening, shut_down })
}

/// Creates the broker's pools, whose threads start on first use. Also returns the handles that stop them.
fn create_pools(passwords: Pool, memory_bytes: u64, table_threads: usize) -> (Pools, [Arc<JobPool>; 5]) {
    let core_count = system::core_count();
    // Even on one core, a job that waits for the disk must not stop all others.
    let disk_threads =
        core_count.min(usize::try_from(memory_bytes / BYTES_PER_JOB_THREAD).unwrap_or(usize::MAX)).max(2);
    let handles = [
        JobPool::new("schemas", 1),
        JobPool::new("payloads", core_count),
        JobPool::new("link-jobs", disk_threads),
        JobPool::new("remote-jobs", disk_threads),
        JobPool::with_setup("table-jobs", table_threads, system::lower_thread_priority),
    ];
    let [schemas, payloads, links, remote, tables] = handles.each_ref().map(JobPool::submitter);
    (Pools { passwords, schemas, payloads, links, remote, tables }, handles)
}

/// The parts of the process that the phases of [`open`] share.
struct Environment {
    clock: Clock,
    open_files_max: Option<u64>,
    on_panic: OnPanic,
    on_failure: OnFailure,
    telemetry: Arc<Telemetry>,
}

/// The open metadata log.
struct Metadata {
    raft: RaftHandle,
    /// The last entry that was replayed from disk.
    replayed_to: (LogIndex, Term),
    /// The channels to the other nodes; `None` for a single node.
    channels: Option<RaftChannels>,
    /// The metadata thread.
    worker: Worker,
}

impl Environment {
    /// Locks the data directory, replays the metadata log and starts the metadata thread.
    fn open_metadata(
        &self,
        config: &mut Config,
        disk: &Arc<dyn Disk>,
        cluster: Option<&ClusterContext>,
        store: Option<&Store>,
    ) -> Result<Metadata, Box<dyn Error>> {
        let (clock, data_dir) = (self.clock, &config.data_dir.clone());
        let directory = Directory::inspect(data_dir);
        let found_cluster_id = cluster.and_then(|cluster| cluster.found_cluster_id.clone());
        let (OpenMetadata { driver, handle: raft, replayed_to, lock }, channels) =
            metadata_log::open(config, disk, found_cluster_id, clock)?;
        directory_checks::check_metadata(config, directory, &raft, store)?;
        if let Some(cluster) = cluster {
            cluster.security.follow(&raft);
        }
        if let Some(channels) = &channels {
            channels.add_known_nodes(config.persisted_members.as_ref(), &raft.image());
        }
        // The metadata log contains the SCRAM credentials.
        data_dir::permissions::restrict_to_owner(&data_dir.join(METADATA_DIR));
        let health = Arc::clone(&self.telemetry.health);
        let on_superseded = Arc::clone(&self.on_failure);
        let thread = MetadataThread { driver, handle: raft.clone(), clock, health, lock, on_superseded };
        let worker = start_metadata(thread, Arc::clone(&self.on_panic))?;
        Ok(Metadata { raft, replayed_to, channels, worker })
    }

    /// Opens and recovers the partition logs.
    fn recover_logs(
        &self,
        config: &Config,
        broker_config: &BrokerConfig,
        disk: &Arc<dyn Disk>,
        raft: &RaftHandle,
    ) -> Result<Recovered, Box<dyn Error>> {
        let (clock, log_dirs) = (self.clock, config.log_dirs());
        let mut options = manager_options(config, self.open_files_max);
        options.dirs.seed = system::random_seed()?.first_chunk().copied().map_or(0, u128::from_le_bytes);
        options.dirs.mount_points = data_dir::log_dirs::mount_points(&log_dirs);
        let thread_count = config.num_recovery_threads_per_data_dir.saturating_mul(log_dirs.len());
        let dirs = (config.data_dir.as_path(), log_dirs);
        let recovery =
            Recovery::begin(Arc::clone(disk), dirs, options, broker_config, raft.image(), clock.now())?;
        recover(&recovery, thread_count, clock, &self.telemetry.health);
        let (is_clustered, starts_alone, raft) =
            (config.own_address.is_some(), config.starts_alone(), raft.clone());
        let has_others = move || is_clustered && (!starts_alone || raft.image().members().len() != 0);
        Ok(recovery.finish(clock.now(), offline_listener(has_others, Arc::clone(&self.on_failure))))
    }

    /// Starts the threads for syncs and other jobs that wait for the disk.
    fn start_disk_threads(&self, config: &Config) -> std::io::Result<(Arc<dyn SyncExecutor>, Worker)> {
        let open_files_max = config.file_shares(self.open_files_max).logs;
        // Each job may open a file.
        let threads_max = MemoryLimits::detect().sync_threads(config.memory().total).min(open_files_max);
        start_sync_pool(
            threads_max,
            config.network_threads(),
            config.log_dirs().len(),
            self.clock,
            &self.on_panic,
        )
    }

    /// Builds the client for requests to other brokers.
    fn peer_client(
        &self,
        config: &Config,
        cluster: &ClusterContext,
        channels: &RaftChannels,
        raft: &RaftHandle,
    ) -> Arc<dyn PeerClient> {
        let timeouts = Timeouts {
            fetch_wait: Duration::from_millis(u64::try_from(config.replica_fetch_wait_max_ms).unwrap_or(0)),
            socket: Duration::from_millis(config.replica_socket_timeout_ms),
        };
        let has_credentials = cluster.security.replication.keys().is_some();
        let client = ReplicaClient::new(
            cluster.runtime.clone(),
            REPLICA_RESPONSE_BYTES_MAX,
            timeouts,
            NodeCredentials { own_id: config.node_id, proof: cluster.security.replication.clone() },
            Arc::clone(&self.on_panic),
        );
        Arc::new(ReplicaGuard::new(
            Arc::new(client),
            has_credentials,
            channels,
            raft.clone(),
            cluster.runtime.clone(),
        ))
    }

    /// Starts serving the Raft port and connecting to peers. Returns `None` for a single node.
    fn start_peer_network(
        &self,
        config: &Config,
        cluster: ClusterContext,
        channels: &RaftChannels,
        process: Process,
        raft: RaftHandle,
    ) -> Option<Arc<PeerNetwork>> {
        let own_address = config.own_address.as_ref()?;
        let _runtime = cluster.peer_runtime.enter();
        let identity = Identity {
            own_address: own_address.clone(),
            disk_id: raft.disk_id(),
            peers: config.cluster_peers.clone(),
            contacts: config.contacts().to_vec(),
            peer_count: config.peer_count(),
            process,
            proof: cluster.security.raft.clone(),
            introduction: peers::introduction(config, 0),
            admin_clients: cluster.admin_clients,
            settings: KraftSettings {
                are_set: config.kraft.is_some(),
                roles: config.roles(),
                // Older builds, which only `cluster.peers` connects to, would take it for a part of the peer list.
                cluster_id: config.kraft.as_ref().and(config.cluster_id.clone()),
                starts_alone: config.starts_alone(),
            },
        };
        let on_failure = Arc::clone(&self.on_failure);
        Some(Arc::new(PeerNetwork::start(cluster.sockets, channels, identity, raft, self.clock, on_failure)))
    }

    /// Starts the threads for OAUTHBEARER and Kerberos, and shows the broker the sessions.
    fn start_authentication(&self, config: &Config, broker: &Broker) -> Result<(), Box<dyn Error>> {
        let listeners = config.all_listener_settings()?;
        let accepts_certificates = listeners.iter().any(ListenerSettings::accepts_certificate_alone);
        let sessions = NodeSessions::new(config, accepts_certificates, &self.telemetry.requests);
        broker.set_session_source(Arc::new(sessions));
        for listener in listeners {
            if let Some(kerberos) = listener.kerberos {
                let directory = config.data_dir.join(METADATA_DIR);
                let acceptor = start_kerberos(&listener.shown, kerberos, &directory, &self.on_panic)?;
                broker.set_kerberos_acceptor(listener.name.clone(), acceptor);
            }
            if let Some(tokens) = listener.tokens {
                let check = start_token_keys(tokens, &listener.shown, &self.telemetry.claim_warnings)?;
                broker.set_token_check(listener.name, check);
            }
        }
        Ok(())
    }

    /// Starts one thread for each of the node's background tasks.
    fn start_tasks(&self, node: &Arc<Node>, wakers: &[Waker]) -> Result<Vec<Worker>, Box<dyn Error>> {
        node.broker.fetchers.set_idle_gauge(idle_cores::gauge());
        let mut workers = Vec::new();
        for (task, waker) in Task::ALL.into_iter().zip(wakers) {
            let node = Arc::clone(node);
            let run = move |now| node.run(task, now);
            workers.push(Worker::start(
                task.name(),
                self.clock,
                waker.clone(),
                run,
                Arc::clone(&self.on_panic),
            )?);
        }
        Ok(workers)
    }

    /// Starts the log cleaner's threads and adds them to `workers`. Returns the callback that subscribes the cleaner
    /// and the connection limits to dynamic broker configs.
    fn start_cleaning(
        &self,
        config: &Config,
        node: &Node,
        listeners: Arc<Listeners>,
        workers: &mut Vec<Worker>,
    ) -> Result<process::Listening, Box<dyn Error>> {
        let cleaners_at_start = config.cleaner_options(hash_secret()?);
        let replicas = Arc::clone(&node.broker.fetchers);
        let cleaner = Cleaner::with_replicas(Arc::clone(&node.logs), cleaners_at_start.clone(), replicas);
        let cleaners = start_cleaners(config, &cleaner, self.clock, &self.on_panic)?;
        let cleaner_wakers: Vec<Waker> = cleaners.iter().map(|worker| worker.waker().clone()).collect();
        workers.extend(cleaners);

        let broker = Arc::clone(&node.broker);
        let at_start = config.limits(self.open_files_max);
        let client_limits = ClientLimits::new(config, broker.limits());
        Ok(Box::new(move |limits: Arc<LiveLimits>| {
            broker.set_values_listener(Box::new(move |values| {
                listeners.follow(&limits, &at_start, values);
                client_limits.follow(values);
                if cleaner.update_options(cleaner_options_in_force(&cleaners_at_start, values)) {
                    cleaner_wakers.iter().for_each(Waker::wake);
                }
            }));
        }))
    }
}

/// Returns the callback with which the node wakes its background tasks.
fn wake_callback(wakers: Arc<[Waker]>, channels: Option<RaftChannels>) -> Wake {
    Arc::new(move |task, at| {
        // The controller task is woken on every metadata change.
        if let Some(channels) = channels.as_ref().filter(|_| task == Task::Controller) {
            channels.members_changed();
        }
        if let Some(waker) = wakers.get(task as usize) {
            waker.wake_at(at);
        }
    })
}

/// Generates the secret with which the cleaner hashes record keys.
fn hash_secret() -> Result<[u64; 2], Box<dyn Error>> {
    let seed = system::random_seed()?;
    let (words, _) = seed.as_chunks::<8>();
    let mut words = words.iter().map(|word| u64::from_le_bytes(*word));
    Ok([words.next().unwrap_or(0), words.next().unwrap_or(0)])
}

/// The cleaner's options from the dynamic broker configs, falling back to the values at startup.
fn cleaner_options_in_force(at_start: &CleanerOptions, values: &BrokerValues) -> CleanerOptions {
    CleanerOptions {
        dedupe_buffer_bytes: values.get_or("log.cleaner.dedupe.buffer.size", at_start.dedupe_buffer_bytes),
        dedupe_buffer_load_factor: values
            .get_or("log.cleaner.io.buffer.load.factor", at_start.dedupe_buffer_load_factor),
        io_buffer_bytes: values.get_or("log.cleaner.io.buffer.size", at_start.io_buffer_bytes),
        io_max_bytes_per_second: values
            .get_or("log.cleaner.io.max.bytes.per.second", at_start.io_max_bytes_per_second),
        backoff_ms: values.get_or("log.cleaner.backoff.ms", at_start.backoff_ms),
        ..at_start.clone()
    }
}

/// Starts the log cleaner's threads, if it is enabled.
fn start_cleaners(
    config: &Config,
    cleaner: &Arc<Cleaner>,
    clock: Clock,
    on_panic: &OnPanic,
) -> Result<Vec<Worker>, Box<dyn Error>> {
    if !config.log_cleaner_enable {
        return Ok(Vec::new());
    }
    let start = |_| Ok(start_cleaner(clock, cleaner.worker(), Arc::clone(on_panic))?);
    (0..config.log_cleaner_threads).map(start).collect()
}

/// The log manager's options, with its share of the limit on open files.
fn manager_options(config: &Config, open_files_max: Option<u64>) -> ManagerOptions {
    let options = ManagerOptions { boot_id: system::boot_id(), ..config.manager_options() };
    let shares = config.file_shares(open_files_max);
    ManagerOptions {
        open_files_max: shares.reading(),
        active_files_max: options.active_files_max.min(shares.logs),
        ..options
    }
}

/// Recovers all logs on `thread_count` threads.
fn recover(recovery: &Recovery, thread_count: usize, clock: Clock, health: &Health) {
    health.recovering(recovery.partition_count());
    let recover = || {
        while recovery.recover_next(clock.now()) {
            health.recovered_one();
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..thread_count.min(recovery.partition_count()) {
            scope.spawn(recover);
        }
        recover();
    });
    health.enter(Phase::Registering);
}

/// Returns the callback for a disk failure that the node cannot confine to one of several directories. A cluster node
/// shuts down, so that other nodes take over its partitions. A single node keeps running, to serve reads.
fn offline_listener(
    has_others: impl Fn() -> bool + Send + Sync + 'static,
    on_failure: OnFailure,
) -> Box<dyn Fn() + Send + Sync> {
    Box::new(move || {
        if has_others() {
            tracing::error!("Log directory failed; shutting down so that its partitions fail over");
            on_failure();
        }
    })
}

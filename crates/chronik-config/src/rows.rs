//! All settings, in the order in which they are documented.
//!
//! Those that also exist in Kafka keep their names and meanings, and usually their defaults. `settings!` in `table.rs`
//! describes the form of a row.

use std::path::PathBuf;

use chronik_security::Secret;
use chronik_types::NodeId;

use crate::table::{default_value, set_field, settings};
use crate::{
    AllowedValues, AssignmentInterval, Assignor, CleanupPolicy, ClientAuth, CompressionType, ConsoleAccess,
    FileSend, Host, Invalid, LogFormat, MigrationPolicy, PasswordLogin, RebalanceProtocols, Scope,
    SecurityMode, SettingDef, StoreType, TagKeys, TimestampType, Value, ValueType,
};

/// The largest of Kafka's 32-bit integers.
const INT: i64 = i32::MAX as i64;
/// The largest of Kafka's 64-bit integers.
const LONG: i64 = i64::MAX;
pub(crate) const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;

settings! {
    "Node" {
        /// The id of this node. It must be unique in the cluster.
        "node.id" node_id: NodeId = "1" in 0..=INT, alias "broker.id";
        /// The rack of this node, such as a data centre. The replicas of a partition are spread across racks.
        "rack" rack: Option<String> = "", alias "broker.rack";
        /// The directory for all data of this node; it is created if missing. In a cluster the default ends in the node
        /// id, as in `./chronik-data-1`, so that several nodes can start from one working directory. The directory of
        /// a stopped single Kafka node is [imported](import.md). If another system has written to the directory, the
        /// node leaves it untouched and refuses to start: use an empty directory.
        "data.dir" data_dir: PathBuf = "./chronik-data", alias "log.dir";
        /// The directory for the metadata log, if it belongs on another disk. A new node creates its `raft` directory
        /// there, and links to it from `data.dir`. An existing metadata log is never moved.
        "metadata.log.dir" metadata_log_dir: Option<PathBuf> = "", shown "`data.dir`";
        /// The memory that this process may use, in bytes or with a unit: `512Mi`, `512MiB` and `512m` are binary, and
        /// `512MB` is decimal. All caches and buffers are sized from it; `operations.md`
        /// lists their shares. The page cache and the kernel's socket buffers are not included. Set it if several nodes
        /// share a machine.
        "memory.bytes" memory_bytes: Option<u64> = "" in 16_777_216..=LONG, shown "the lowest of the cgroup limit, the process limits and physical memory";
    }
    "Cluster" {
        /// Whether this node is part of a cluster. Requires `node.id`, and `cluster.peers` or `cluster.join`.
        "cluster.enabled" cluster_enabled: bool = "false";
        /// The initial nodes of the cluster, as a comma-separated list of `host:kafka_port:raft_port` that is the same
        /// on all of them. Node ids count from 1 in list order; `3@host:9092:9093` sets an id explicitly. The hosts
        /// must be reachable by the other nodes, and by clients unless `advertise` is set. After bootstrap the cluster
        /// metadata defines the members and their addresses; the list then only serves to find the cluster, and may
        /// differ from the actual membership.
        "cluster.peers" (Peers) = "";
        /// Nodes of a running cluster to join, as a comma-separated list of `host:raft_port`; at least one must
        /// respond. Requires a unique `node.id`. The node waits for the cluster and never bootstraps one. Unless
        /// `cluster.peers` lists this node, the others reach it at the host in `advertise`, or else at the machine's
        /// host name.
        "cluster.join" (Contacts) = "";
        /// Whether a node with an empty data directory may bootstrap a cluster, or restore one from a bucket. Turn it off
        /// once the cluster runs, so that a missing volume never becomes a new cluster. The node then joins the other
        /// nodes of its peer list or quorum settings, as with `cluster.join`, and refuses to start if there are none.
        "cluster.bootstrap.enabled" cluster_bootstrap_enabled: bool = "true";
        /// The port for traffic between nodes, including the Raft metadata quorum. With Kafka's quorum settings it is the
        /// controller listener's port, and any free port on a broker-only node.
        "raft.port" raft_port: u16 = "9093" in 1..=65_535, shown "this node's port in `cluster.peers`, otherwise 9093";
        /// The maximum number of voters in the metadata quorum; the other nodes are learners. The number of voters is
        /// kept odd: 3 of 4 nodes, 5 of 6. More voters tolerate more simultaneous failures, but each metadata change
        /// waits for more disks.
        "cluster.voters.max" cluster_voters_max: usize = "5" in 1..=15;
        /// Whether this node votes even though its disk has lost metadata that the cluster relies on. A node with a new
        /// disk regains its vote automatically once it has caught up. Set this only if so many disks are permanently
        /// lost that no leader can be elected; metadata that only those disks held is then lost. Unset it afterwards.
        "vote.after.loss" vote_after_loss: bool = "false";
        /// Set to the cluster id to make this node the only voter after a majority of the nodes is permanently lost.
        /// `chronik-server quorum` shows which node to use and the value to set. The node exits if another node has
        /// newer metadata or if a majority is available. A given value takes effect only once. Never use it if the lost
        /// nodes might return together.
        "quorum.recover" quorum_recover: Option<String> = "";
        /// Whether the cluster reassigns partitions automatically: to new nodes, away from lost or decommissioned
        /// nodes, and to more nodes if a partition has fewer replicas than intended. Turning it off does not cancel
        /// reassignments in progress.
        "cluster.balance.enabled" cluster_balance_enabled: bool = "true" => ClusterWide;
        /// Whether an unstable or degraded node hands over its leaderships by itself, and leaders stop waiting for a
        /// follower that has not fetched for 10 s. Otherwise such nodes are only reported.
        "cluster.demote.enabled" cluster_demote_enabled: bool = "true" => ClusterWide;
        /// How long most other nodes must wait for a node before it counts as degraded, in milliseconds. They must also be
        /// five times faster among themselves. Raise it if one node is deliberately distant.
        "cluster.demote.latency.ms" cluster_demote_latency_ms: u32 = "200" in 1..=INT => ClusterWide;
        /// The racks whose replicas lead if they are in sync, in order of preference. It moves no replica.
        "leader.racks" leader_racks: Vec<String> = "", allowed AllowedValues::TextList,
            topic ("leader.racks", "The racks whose replicas lead if they are in sync, in order of preference. It moves \
                no replica.") => ClusterWide;
        /// Whether an upgrade is finalized as soon as all nodes are online and upgraded, which rules out a rollback.
        /// It takes effect only if every node sets it. Otherwise run `chronik upgrade finalize`.
        "upgrade.auto.finalize" upgrade_auto_finalize: bool = "false";
        /// How long a node may be offline before its replicas are reassigned to other nodes, in milliseconds.
        "cluster.replace.after.ms" cluster_replace_after_ms: u64 = "900000" in 1_000..=LONG => ClusterWide;
        /// The reassignment throttle: how much a node sends, and how much it receives, in bytes per second. A node with
        /// busy CPUs receives less. A throttle set by `kafka-reassign-partitions.sh` overrides it. Set the same value
        /// on all brokers.
        "cluster.move.bytes.per.second" cluster_move_bytes_per_second: u64 = "50000000" in 1..=LONG => Dynamic;
    }
    "Kafka's cluster settings" {
        /// The id that a new cluster reports, as given to `kafka-storage format`. A node whose data directory or cluster
        /// has another id refuses to start. A directory that 0.2.0 or earlier created keeps its own id.
        "cluster.id" cluster_id: Option<String> = "", shown "a random id";
        /// `broker`, `controller`, or both, separated by a comma. A node that is only a controller holds no partitions
        /// and serves no clients. A node that is only a broker never votes, and waits for the controllers.
        "process.roles" process_roles: Option<String> = "", shown "both for a listed voter, otherwise `broker`";
        /// The controllers, as a comma-separated list of `id@host:port`. They bootstrap the cluster, and the other nodes
        /// join it. `cluster.peers` and `cluster.join` override this and the next two settings.
        "controller.quorum.voters" controller_quorum_voters: Option<String> = "";
        /// The controllers, as a comma-separated list of `host:port`, instead of `controller.quorum.voters`. A node
        /// joins the cluster that it finds there. If there is none, `initial.controllers` decides who bootstraps it.
        "controller.quorum.bootstrap.servers" controller_quorum_bootstrap_servers: Option<String> = "";
        /// The controllers that bootstrap a cluster with `controller.quorum.bootstrap.servers`: a list of `id@host:port`
        /// with optional directory ids, `standalone` for this node alone, or `none`. These correspond to
        /// `--initial-controllers`, `--standalone` and `--no-initial-controllers` of `kafka-storage format`.
        "initial.controllers" initial_controllers: Option<String> = "", shown "all bootstrap servers, once all of them run";
        /// The listener at whose advertised address the other brokers replicate from this one.
        "inter.broker.listener.name" inter_broker_listener_name: Option<String> = "", shown "the listener named like `security.inter.broker.protocol`";
        /// The name of the inter-broker listener if `inter.broker.listener.name` is not set.
        "security.inter.broker.protocol" security_inter_broker_protocol: Option<String> = "", shown "`PLAINTEXT`";
        /// The SASL mechanism whose JAAS `username` and `password` authenticate this broker to other brokers.
        "sasl.mechanism.inter.broker.protocol" sasl_mechanism_inter_broker_protocol: Option<String> = "";
        /// The SASL mechanism whose JAAS `username` and `password` authenticate this node on the controller listener.
        "sasl.mechanism.controller.protocol" sasl_mechanism_controller_protocol: Option<String> = "";
        /// A secret of at least 32 characters, the same on all nodes, that authenticates and encrypts the traffic between
        /// them instead of the controller and inter-broker listeners' credentials. Unlike `cluster.secret`, it changes
        /// nothing for clients.
        "node.secret" node_secret: Option<Secret> = "";
    }
    "Timeouts" {
        /// How long the controller waits for a broker's heartbeat before it fences the broker, in milliseconds. A
        /// killed process is detected sooner, by its closed port. Set the same value on all nodes. If unset, it grows
        /// with the next three settings. Kafka's default is 9000.
        "broker.session.timeout.ms" broker_session_timeout_ms: u64 = "1800" in 500..=INT;
        /// How often a broker sends a heartbeat to the controller, in milliseconds; at most half of
        /// `broker.session.timeout.ms`. If unset, it is at most a sixth of that. Kafka's default is 2000.
        "broker.heartbeat.interval.ms" broker_heartbeat_interval_ms: u64 = "300" in 10..=INT;
        /// How long a node that cannot reach a majority keeps leading replicated partitions, in milliseconds. The lease
        /// must expire before the controller fences the node: the maximum, and the value if unset, is
        /// `broker.session.timeout.ms` minus `broker.heartbeat.interval.ms`.
        "quorum.lease.ms" quorum_lease_ms: u64 = "1500" in 250..=INT;
        /// Whether a node without a quorum lease refuses all writes to replicated partitions. Otherwise it keeps serving
        /// those whose replicas are all in sync and still fetch, although it may miss a revoked ACL or a deleted topic.
        "quorum.lease.required" quorum_lease_required: bool = "false";
        /// How long a voter waits for the controller before it starts an election, in milliseconds; less than
        /// `quorum.lease.ms`. If unset, it is at most a third of that, and at least 200. Kafka's default is 1000.
        "controller.quorum.election.timeout.ms" controller_quorum_election_timeout_ms: u64 = "500" in 200..=INT;
        /// Kafka's name for how long a voter waits for the controller, in milliseconds. If it is longer than
        /// `controller.quorum.election.timeout.ms`, it takes that setting's place, also in deriving the others.
        "controller.quorum.fetch.timeout.ms" controller_quorum_fetch_timeout_ms: Option<u64> = "" in 200..=INT, shown "`controller.quorum.election.timeout.ms`";
        /// How long a node that shuts down waits for the transfer of its leaderships, in milliseconds; less than
        /// `shutdown.timeout.ms`. If unset, it is at most half of that.
        "controlled.shutdown.timeout.ms" controlled_shutdown_timeout_ms: u64 = "1500" in 100..=INT;
        /// How long a graceful shutdown may take, in milliseconds. After that the process exits without closing its
        /// logs, and the next start validates them. Keep it two seconds below the supervisor's limit, which is 10 s in
        /// Docker. If unset, it grows with `controlled.shutdown.timeout.ms`.
        "shutdown.timeout.ms" shutdown_timeout_ms: u64 = "8000" in 1_000..=INT;
    }
    "Network" {
        /// The address or host name to listen on. `::` means all IPv4 and IPv6 addresses.
        "bind" bind: Host = "::";
        /// The port for Kafka clients. 0 picks a free port, which the startup message shows. In a cluster the default
        /// is this node's port in `cluster.peers`.
        "kafka.port" kafka_port: u16 = "9092" in 0..=65_535;
        /// The address advertised to clients, as `host` or `host:port`. If unset, a single node advertises to each
        /// client the address that the client connected to, which works unless addresses are translated, as with a
        /// published container port. A cluster node advertises its host and port from `cluster.peers`.
        "advertise" (Advertise) = "", shown "the address that the client connected to";
        /// Additional listeners, each as `NAME:port=host:port`: the port to listen on, and the address advertised to
        /// its clients. These clients receive every node's advertised address for the same listener name. Use it for
        /// clients outside the nodes' network, as with published container ports. `NAME:10.0.0.1:port=host:port`
        /// listens on that address instead of `bind`. Without `=host:port`, the address that the client connected to is
        /// advertised.
        "external.listeners" (ExternalListeners) = "";
        /// The HTTP port for the console, `/cluster`, the `/health` routes and `/metrics`. If unset, the node listens
        /// on 127.0.0.1, on the first free port from 9644 to 9653. 0 picks a free port, which the log shows.
        "http.port" http_port: Option<u16> = "" in 0..=65_535, shown "9644, on 127.0.0.1 only";
        /// The address or host name that the HTTP port listens on. If untrusted clients can reach `bind` and the
        /// cluster is not secured, set this to an address that they cannot reach.
        "http.bind" http_bind: Option<Host> = "", shown "`bind`";
        /// Comma-separated host names that browsers may use for the HTTP port, in addition to IP addresses, `localhost`
        /// and the host in `advertise`. Without TLS the console rejects all other names, so that a web page cannot read
        /// it through a user's browser (DNS rebinding).
        "http.hosts" http_hosts: Option<String> = "";
        /// The IP addresses or networks of reverse proxies, such as `10.0.0.0/24`. For their requests to the console, the
        /// catalog and the schema registry, ACLs, audit events and login delays use the address in `X-Forwarded-For`.
        /// List only hosts that append their client's address to that header.
        "http.trusted.proxies" http_trusted_proxies: Vec<String> = "", allowed AllowedValues::TextList;
        /// The access level of the web console. `read` shows everything, `metadata` hides record keys, values and
        /// headers, and `off` disables the console. `write` also allows changes to topics and groups: subject to ACLs
        /// if users authenticate, and otherwise through the link with a key in the startup message. If unset, it is
        /// `read` with single sign-on, if a listener accepts a password alone, or if no listener offers SASL and the
        /// port listens only on loopback. Passwords are accepted over plain HTTP from other hosts only if this is set,
        /// or if `console.oidc.redirect.url` starts with `https://`.
        "console" console: Option<ConsoleAccess> = "", shown "`read` with passwords, with single sign-on, or on loopback without SASL, otherwise `off`";
        /// A Kafka client properties file, with settings such as `security.protocol` and `ssl.keystore.location`. The
        /// console connects with it for users who do not log in: if the cluster authenticates clients only by
        /// certificate, and for programs that present `metrics.token`.
        "console.client.config" console_client_config: Option<PathBuf> = "";
        /// The URL of an external schema registry, which the console then uses instead of the cluster's own. It may
        /// contain a user and a password, as in `https://user:password@registry:8081`. Separate several URLs with
        /// commas. A token and TLS settings come from the `schema.registry.*` properties in `console.client.config`.
        "console.schema.registry.url" console_schema_registry_url: Option<Secret> = "";
        /// The number of threads that serve connections.
        "num.network.threads" num_network_threads: Option<usize> = "" in 1..=1024, shown "the number of cores, but at most one per 64 MiB of `memory.bytes`" => Accepted;
        /// The maximum size of a request, in bytes. A larger request closes its connection. The default is lowered to a
        /// quarter of `memory.bytes`.
        "socket.request.max.bytes" socket_request_max_bytes: usize = "104857600" in 1024..=INT;
        /// The memory for client requests that are being received or processed, over all connections, in bytes. While
        /// it is exhausted, sockets are not read. Responses and the requests of other nodes have their own budgets. -1
        /// sets no limit. The default is lowered to an eighth of `memory.bytes`.
        "queued.max.request.bytes" queued_max_request_bytes: i64 = "268435456" in -1..=LONG;
        /// The maximum number of client connections; further clients wait until one closes. The open file limit may
        /// lower it. Connections from other nodes do not count and are always accepted. The prefix `listener.name.NAME.`
        /// sets an additional limit for one listener.
        "max.connections" max_connections: usize = "2147483647" in 1..=INT => Dynamic;
        /// The maximum number of client connections from one IP address; further connections are rejected. 0
        /// admits only the addresses in `max.connections.per.ip.overrides`.
        // At run time, 0 could lock out the client that would undo it.
        "max.connections.per.ip" max_connections_per_ip: u32 = "2147483647" in 0..=INT, allowed AllowedValues::Int(1, i32::MAX) => Dynamic;
        /// Limits for particular addresses instead of `max.connections.per.ip`, such as `10.0.0.7:200,app1:0`. Host
        /// names are resolved when the value is set.
        "max.connections.per.ip.overrides" (Text) = "", allowed AllowedValues::AddressLimits => Dynamic;
        /// The maximum number of new client connections per second, with bursts of ten times as many after an idle
        /// period; further connections wait. Connections from other nodes do not count. In a file, the prefix
        /// `listener.name.NAME.` sets an additional limit for one listener.
        "max.connection.creation.rate" max_connection_creation_rate: u32 = "2147483647" in 0..=INT => Dynamic;
        /// How long a connection may be idle before it is closed, in milliseconds. -1 disables the timeout.
        "connections.max.idle.ms" connections_max_idle_ms: i64 = "600000" in -1..=LONG;
        /// The maximum number of connections waiting to be accepted. The operating system may lower it.
        "socket.listen.backlog.size" socket_listen_backlog_size: u32 = "1024" in 1..=INT;
        /// The send buffer of each connection in bytes. -1 leaves it to the operating system, which adapts it.
        "socket.send.buffer.bytes" socket_send_buffer_bytes: i64 = "-1" in -1..=INT;
        /// The receive buffer of each connection in bytes. -1 leaves it to the operating system, which adapts it.
        "socket.receive.buffer.bytes" socket_receive_buffer_bytes: i64 = "-1" in -1..=INT;
        /// When to send records from the page cache with `sendfile`, on Linux and without TLS. `auto` does so from
        /// 32 KiB per partition.
        "socket.sendfile" socket_sendfile: FileSend = "auto";
        /// The maximum size of a fetch response, in bytes. A single larger batch is still returned.
        "fetch.max.bytes" fetch_max_bytes: i32 = "57671680" in 1024..=INT;
        /// How many incremental fetch sessions are kept (KIP-227).
        "max.incremental.fetch.session.cache.slots" max_incremental_fetch_session_cache_slots: usize = "1000" in 0..=INT;
        /// The maximum number of partitions in one `DescribeTopicPartitions` response (KIP-966).
        "max.request.partition.size.limit" max_request_partition_size_limit: i32 = "2000" in 1..=INT;
    }
    "Limits" {
        /// The maximum memory for processing one request, in bytes. It is estimated from the request's lists: about 130
        /// bytes for each partition of an `OffsetFetch`, and 450 for each other entry. Records do not count. A larger
        /// request is rejected. The default is lowered to 1/8 of `memory.bytes`.
        "max.request.memory.bytes" max_request_memory_bytes: u64 = "134217728" in 1_048_576..=LONG => Dynamic;
        /// The maximum number of groups that this node coordinates; further groups are rejected. The default is lowered
        /// to one per 32 KiB of `memory.bytes`.
        "max.groups" max_groups: u64 = "200000" in 1..=LONG => Dynamic;
        /// The memory of group members, with their metadata and assignments, at which new groups are rejected, in
        /// bytes. Existing groups can grow up to twice this value. The default is lowered to 1/16 of `memory.bytes`.
        "max.group.members.bytes" max_group_members_bytes: u64 = "1073741824" in 1..=LONG => Dynamic;
        /// The memory of committed offsets at which new groups are rejected, in bytes. An offset counts as about 300
        /// bytes plus its metadata. Existing groups can add offsets up to twice this value, and can always update their
        /// existing offsets. The default is lowered to 1/16 of `memory.bytes`.
        "max.group.offsets.bytes" max_group_offsets_bytes: u64 = "2147483648" in 1..=LONG => Dynamic;
        /// The maximum number of transactional ids that this node coordinates; further ids are rejected. The default is
        /// lowered to one per 16 KiB of `memory.bytes`.
        "max.transactional.ids" max_transactional_ids: u64 = "200000" in 1..=LONG => Dynamic;
        /// The maximum number of producer ids that one partition tracks. Its leader rejects batches from further
        /// producers, unless their user has few and they fit into a reserve of another quarter.
        "max.producers.per.partition" max_producers_per_partition: u64 = "200000" in 1..=LONG => Dynamic;
        /// The maximum number of producer ids that all replicas on this node track in total; a producer counts once for
        /// each partition that it writes to. At the limit, leaders reject producers that are new to a partition, unless
        /// their user has few in that topic and they fit into a reserve of another quarter. The default is lowered to
        /// one per 3 KiB of `memory.bytes`.
        "max.producer.states" max_producer_states: u64 = "20000000" in 1..=LONG => Dynamic;
        /// The maximum number of delegation tokens in the cluster; further tokens are rejected.
        "max.delegation.tokens" max_delegation_tokens: u64 = "20000" in 1..=LONG => Dynamic;
        /// The memory for the metrics that clients push to this node, in bytes; further pushes are rejected. The default
        /// is lowered to 1/64 of `memory.bytes`.
        "max.client.metrics.bytes" max_client_metrics_bytes: u64 = "134217728" in 1..=LONG => Dynamic;
        /// The memory for the contents of the schema registry, in bytes; further schemas are rejected. The default is
        /// lowered to 1/16 of `memory.bytes`.
        "max.schemas.bytes" max_schemas_bytes: u64 = "1073741824" in 1..=LONG => Dynamic;
    }
    "Security" {
        /// The shared secret of the cluster: at least 32 characters, such as the output of `openssl rand -base64 32`,
        /// and the same on all nodes. Setting it secures the cluster: nodes authenticate each other, clients must
        /// authenticate, and ACLs are enforced. For secret rotation, list several secrets separated by commas: the
        /// first is used, and all are accepted.
        "cluster.secret" cluster_secret: Option<Secret> = "";
        /// A file that contains the secret, instead of `cluster.secret`.
        "cluster.secret.file" cluster_secret_file: Option<PathBuf> = "";
        /// The password of the super user `admin`. This setting alone secures a single node.
        "admin.password" admin_password: Option<Secret> = "", shown "derived from the cluster secret; `chronik-server client-properties` prints it";
        /// A file that contains the password, instead of `admin.password`.
        "admin.password.file" admin_password_file: Option<PathBuf> = "";
        /// The token for reading metrics and `/cluster` from a secured node, sent as `Authorization: Bearer TOKEN`.
        /// Unauthenticated clients get only the health status.
        "metrics.token" metrics_token: Option<Secret> = "", shown "derived from the cluster secret; `chronik-server client-properties` prints it";
        /// A file that contains the token, instead of `metrics.token`.
        "metrics.token.file" metrics_token_file: Option<PathBuf> = "";
        /// Whether authentication and authorization are enforced. `transition` also accepts unauthenticated
        /// connections, so that nodes and clients can be migrated one at a time. `off` disables security on a cluster
        /// that was secured.
        "security" security: Option<SecurityMode> = "", shown "`enforced` with a secret or a password";
        /// The enabled SASL mechanisms: any of `SCRAM-SHA-512`, `SCRAM-SHA-256`, `PLAIN`, `OAUTHBEARER` and `GSSAPI`.
        "sasl.enabled.mechanisms" sasl_enabled_mechanisms: Option<String> = "", shown "both SCRAM mechanisms, PLAIN over TLS, and OAUTHBEARER or GSSAPI if configured";
        /// The maximum size of a request before authentication, such as one with a Kerberos ticket, in bytes.
        "sasl.server.max.receive.size" sasl_server_max_receive_size: usize = "524288" in 1..=INT;
        /// Comma-separated rules that map a Kerberos principal to a user name, in Kafka's syntax:
        /// `RULE:[1:$1@$0](.*@EXAMPLE.COM)s/@.*//`, optionally followed by `/L` or `/U`. `DEFAULT` takes the first
        /// component of a principal in the default realm. If no rule applies, the client is rejected.
        "sasl.kerberos.principal.to.local.rules" (Text) = "DEFAULT", allowed AllowedValues::Text;
        /// The Kerberos configuration file, like the Java system property.
        "java.security.krb5.conf" java_security_krb5_conf: Option<PathBuf> = "", shown "`KRB5_CONFIG`, or `/etc/krb5.conf`";
        /// A JAAS file. A SASL listener without a `sasl.jaas.config` takes its PLAIN users from the section
        /// `LISTENER.KafkaServer`, with the listener's name in lower case, or else from `KafkaServer`.
        "java.security.auth.login.config" java_security_auth_login_config: Option<PathBuf> = "";
        /// The SCRAM users to store when a new cluster forms, as semicolon-separated arguments of `kafka-storage format
        /// --add-scram`: `SCRAM-SHA-512=[name=alice,password=secret]`. It has no effect on an existing cluster.
        "sasl.scram.initial.users" sasl_scram_initial_users: Option<Secret> = "";
        /// The token issuer's JWKS endpoint, as `https://…`, `http://…` or `file:/…`. Clients can authenticate by
        /// OAUTHBEARER with tokens signed by its keys.
        "sasl.oauthbearer.jwks.endpoint.url" sasl_oauthbearer_jwks_endpoint_url: Option<String> = "";
        /// The time between reloads of the issuer's keys, in milliseconds. They are also reloaded when a token names an
        /// unknown key.
        "sasl.oauthbearer.jwks.endpoint.refresh.ms" sasl_oauthbearer_jwks_endpoint_refresh_ms: u64 = "3600000" in 0..=LONG;
        /// The pause after a failed reload of the issuer's keys, in milliseconds. It doubles with each further failure.
        "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms" sasl_oauthbearer_jwks_endpoint_retry_backoff_ms: u64 = "100" in 0..=LONG;
        /// The longest pause after a failed reload of the issuer's keys, in milliseconds.
        "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms" sasl_oauthbearer_jwks_endpoint_retry_backoff_max_ms: u64 = "10000" in 0..=LONG;
        /// A PEM file with the CA certificates used to verify the JWKS endpoint.
        "sasl.oauthbearer.jwks.ca" sasl_oauthbearer_jwks_ca: Option<PathBuf> = "", shown "the system's CA certificates";
        /// The accepted token audiences. A token's `aud` claim must contain one of them.
        "sasl.oauthbearer.expected.audience" sasl_oauthbearer_expected_audience: Option<String> = "";
        /// The accepted token issuer, compared with the `iss` claim.
        "sasl.oauthbearer.expected.issuer" sasl_oauthbearer_expected_issuer: Option<String> = "";
        /// Whether tokens for any audience are accepted if `sasl.oauthbearer.expected.audience` is not set.
        "sasl.oauthbearer.allow.unverified.audience" sasl_oauthbearer_allow_unverified_audience: bool = "false";
        /// Whether tokens from any issuer are accepted if `sasl.oauthbearer.expected.issuer` is not set.
        "sasl.oauthbearer.allow.unverified.issuer" sasl_oauthbearer_allow_unverified_issuer: bool = "false";
        /// The token claim that holds the user name.
        "sasl.oauthbearer.sub.claim.name" sasl_oauthbearer_sub_claim_name: String = "sub";
        /// The allowed clock skew between this node and the token issuer, in seconds.
        "sasl.oauthbearer.clock.skew.seconds" sasl_oauthbearer_clock_skew_seconds: u32 = "30" in 0..=INT;
        /// The token endpoints that links may contact, as complete URLs separated by commas.
        "link.oauthbearer.allowed.urls" link_oauthbearer_allowed_urls: Option<String> = "", shown "HTTPS and loopback URLs";
        /// How long a SASL session lasts before the client must re-authenticate, in milliseconds. Clients do so
        /// automatically. 0 disables re-authentication (KIP-368).
        "connections.max.reauth.ms" connections_max_reauth_ms: u64 = "0" in 0..=LONG;
        /// The delay before a client is notified of failed authentication, in milliseconds.
        "connection.failed.authentication.delay.ms" connection_failed_authentication_delay_ms: u64 = "100" in 0..=INT;
        /// The principals that bypass all ACLs, as `User:alice;User:bob`.
        "super.users" super_users: Option<String> = "";
        /// Kafka's setting to enable ACL authorization without a cluster secret. Kafka's `StandardAuthorizer` and
        /// `AclAuthorizer` are accepted.
        "authorizer.class.name" authorizer_class_name: Option<String> = "";
        /// Whether all users have full access to resources that no ACL matches.
        "allow.everyone.if.no.acl.found" allow_everyone_if_no_acl_found: bool = "false";
        /// Whether the schema registry accepts clients without credentials although a listener requires them. They are
        /// `User:ANONYMOUS`, to whom ACLs apply.
        "schema.registry.allow.anonymous" schema_registry_allow_anonymous: bool = "false";
        /// Whether the schema registry accepts passwords and tokens from other hosts over plain HTTP. Enable it only on
        /// a trusted network, or behind a proxy that terminates TLS.
        "schema.registry.allow.clear.text" schema_registry_allow_clear_text: Option<bool> = "", shown "true if `console` is set, and not to `off`";
        /// A PEM file with the server certificate, followed by its intermediate certificates. Enables TLS for clients,
        /// which then set `security.protocol=SSL`. The file is reloaded when it changes.
        "tls.cert" tls_cert: Option<PathBuf> = "";
        /// A PEM file with the private key for `tls.cert`. If it is encrypted, set `ssl.key.password`.
        "tls.key" tls_key: Option<PathBuf> = "";
        /// A PEM file with CA certificates for mutual TLS. Each client must present a certificate issued by one of
        /// them; its subject is the client's principal.
        "tls.client.ca" tls_client_ca: Option<PathBuf> = "";
        /// The key store of listeners with the SSL or `SASL_SSL` protocol: a JKS, PKCS12 or PEM file with the certificate
        /// and its private key. The file is reloaded when it changes.
        "ssl.keystore.location" ssl_keystore_location: Option<PathBuf> = "";
        /// The format of the key store. Chronik detects the format from the content, so any of these values works.
        "ssl.keystore.type" ssl_keystore_type: StoreType = "JKS";
        /// The password of a JKS or PKCS12 key store.
        "ssl.keystore.password" ssl_keystore_password: Option<Secret> = "";
        /// The password of the private key, in a key store or in PEM format.
        "ssl.key.password" ssl_key_password: Option<Secret> = "", shown "`ssl.keystore.password`";
        /// Any of the JDK's key managers: `SunX509`, `NewSunX509` or `PKIX`. They mean the same here.
        "ssl.keymanager.algorithm" ssl_keymanager_algorithm: String = "SunX509";
        /// The certificate chain in PEM format, instead of a file.
        "ssl.keystore.certificate.chain" ssl_keystore_certificate_chain: Option<Secret> = "";
        /// The private key in PEM format, instead of a file.
        "ssl.keystore.key" ssl_keystore_key: Option<Secret> = "";
        /// The trust store against which client certificates are verified: a JKS, PKCS12 or PEM file.
        "ssl.truststore.location" ssl_truststore_location: Option<PathBuf> = "";
        /// The format of the trust store; see `ssl.keystore.type`.
        "ssl.truststore.type" ssl_truststore_type: StoreType = "JKS";
        /// The password of the trust store. Without it, the integrity of a JKS file is not checked.
        "ssl.truststore.password" ssl_truststore_password: Option<Secret> = "";
        /// Any of the JDK's trust managers, such as `PKIX` or `SunX509`. They mean the same here.
        "ssl.trustmanager.algorithm" ssl_trustmanager_algorithm: String = "PKIX";
        /// The CA certificates in PEM format, instead of a file.
        "ssl.truststore.certificates" ssl_truststore_certificates: Option<Secret> = "";
        /// Whether clients authenticate with a certificate. With `requested`, a client without one is `User:ANONYMOUS`.
        "ssl.client.auth" ssl_client_auth: Option<ClientAuth> = "", shown "`required` with `tls.client.ca`, otherwise `none`";
        /// Comma-separated rules that map a certificate's subject to a user name: `RULE:pattern/replacement/`,
        /// optionally followed by `L` or `U` for lower or upper case, or `DEFAULT` for the subject itself. The first
        /// pattern that matches the whole subject applies. If none matches, the client is rejected. Patterns and
        /// replacements have Java's syntax.
        "ssl.principal.mapping.rules" (PrincipalRules) = "DEFAULT";
        /// Set to an empty value to skip host name verification when this node connects to another node's SSL listener.
        "ssl.endpoint.identification.algorithm" ssl_endpoint_identification_algorithm: Option<String> = "https";
        /// The enabled TLS versions.
        "ssl.enabled.protocols" ssl_enabled_protocols: String = "TLSv1.2,TLSv1.3";
        /// The enabled cipher suites, by their Java names. Unsupported suites are ignored.
        "ssl.cipher.suites" ssl_cipher_suites: Option<String> = "", shown "all secure suites";
    }
    "Topics" {
        /// The default number of partitions of a new topic.
        "num.partitions" num_partitions: i32 = "3" in 1..=INT;
        /// The default replication factor of a new topic, capped at the number of nodes. With Kafka's quorum settings, it
        /// defaults to 1, as in Kafka.
        "replication.factor" replication_factor: i16 = "3" in 1..=32_767, alias "default.replication.factor";
        /// The minimum number of in-sync replicas for a write with `acks=all` to succeed. While it is unset, topics with
        /// three or more replicas have a minimum of 2. That minimum is 1 if the cluster was created with Kafka's file or
        /// variables, by an import, or by release 0.6.0 or earlier.
        "min.insync.replicas" min_insync_replicas: i32 = "1" in 1..=INT, shown "2 for topics with three or more replicas, otherwise 1",
            topic ("min.insync.replicas", "How many replicas must be in sync for a produce with acks=all to be \
                accepted.") => Dynamic;
        /// Whether leadership returns to the preferred replica automatically, a few seconds after that replica is
        /// active and in sync again. If disabled, use `kafka-leader-election.sh`.
        "auto.leader.rebalance.enable" auto_leader_rebalance_enable: bool = "true";
        /// How often leadership returns to the preferred replicas, in seconds. Kafka's default is 300.
        "leader.imbalance.check.interval.seconds" leader_imbalance_check_interval_seconds: Option<u64> = "" in 1..=LONG, shown "a few seconds after a replica is in sync";
        /// Which replica serves a consumer that sets `client.rack`: one in that rack with Kafka's
        /// `org.apache.kafka.common.replica.RackAwareReplicaSelector`, or always the leader with `none`. If the node reads
        /// a `server.properties` or Kafka's variables, the default is `none`, as in Kafka.
        "replica.selector.class" replica_selector_class: Option<String> = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
        /// How long a follower may lag behind its leader before it is removed from the ISR, in milliseconds.
        "replica.lag.time.max.ms" replica_lag_time_max_ms: u64 = "30000" in 1..=LONG;
        /// How long a leader may hold a follower's fetch while there is no new data, in milliseconds.
        "replica.fetch.wait.max.ms" replica_fetch_wait_max_ms: i32 = "500" in 1..=INT;
        /// The maximum bytes per partition in a follower's fetch. A single larger batch is still returned. Unless this
        /// is set, the limit grows up to 64 MiB while the round trip to the leader limits replication.
        "replica.fetch.max.bytes" replica_fetch_max_bytes: i32 = "1048576" in 1..=INT;
        /// The maximum size of the response to a follower's fetch, in bytes. A single larger batch is still returned.
        /// The default is lowered so that the fetches from all leaders fit in a sixteenth of `memory.bytes`. Unless
        /// this is set, the fetchers of a leader share it, and each share grows up to 64 MiB while the round trip limits
        /// replication. All growth together is limited to 1/32 of `memory.bytes`.
        "replica.fetch.response.max.bytes" replica_fetch_response_max_bytes: i32 = "10485760" in 1..=INT;
        /// The number of fetchers that replicate from each leader in parallel. Each has its own connections and an
        /// even share of the partitions. Unless this is set, the default is a maximum: a follower starts with one fetcher
        /// per leader, and uses more while they are busy. A value above 16 counts as 16.
        "num.replica.fetchers" num_replica_fetchers: Option<usize> = "" in 1..=INT, shown "half of `num.network.threads`, from 2 to 16" => Dynamic;
        /// How long a follower waits for an unresponsive leader, beyond `replica.fetch.wait.max.ms`, before it
        /// reconnects, in milliseconds. An unreachable host is detected within a few seconds regardless.
        "replica.socket.timeout.ms" replica_socket_timeout_ms: u64 = "30000" in 1..=INT;
        /// Whether a topic is created automatically when a client first uses it.
        "auto.create.topics.enable" auto_create_topics_enable: bool = "true";
        /// Whether clients may delete topics.
        "delete.topic.enable" delete_topic_enable: bool = "true";
        /// The largest record batch that a producer may send, in bytes, as it is stored.
        "message.max.bytes" message_max_bytes: i32 = "1048588" in 0..=INT,
            topic ("max.message.bytes", "The maximum size of a record batch as stored, in bytes.") => Dynamic;
        /// The largest record that a compressed batch may contain, in bytes after decompression.
        "max.decompressed.message.bytes" max_decompressed_message_bytes: i32 = "2147483639" in 1..=2_147_483_639,
            topic ("max.decompressed.message.bytes", "The largest record that a compressed batch may contain, in bytes \
                after decompression.") => Dynamic;
        /// The compression of stored batches: the producer's (`producer`), none (`uncompressed`), or a specific codec.
        "compression.type" compression_type: CompressionType = "producer", allowed AllowedValues::OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
            topic ("compression.type", "The codec in which batches are stored: \"producer\" keeps what the producer \
                chose, \"uncompressed\" stores without compression.") => Dynamic;
        /// The gzip level, 1 to 9, if `compression.type` makes the broker compress. -1 is gzip's default.
        "compression.gzip.level" compression_gzip_level: i32 = "-1" in -1..=9, allowed AllowedValues::GzipLevel,
            topic ("compression.gzip.level", "The gzip level that the broker uses when compression.type makes it \
                recompress; -1 is gzip's own default.") => Dynamic;
        /// Accepted for compatibility with Kafka. It has no effect: Chronik's LZ4 encoder has a single level.
        "compression.lz4.level" compression_lz4_level: i32 = "9" in 1..=17,
            topic ("compression.lz4.level", "The lz4 level for when compression.type makes the broker recompress. Has \
                no effect: Chronik has a single lz4 level.") => Dynamic;
        /// The zstd level, if `compression.type` makes the broker compress.
        "compression.zstd.level" compression_zstd_level: i32 = "3" in -131_072..=22,
            topic ("compression.zstd.level", "The zstd level that the broker uses when compression.type makes it \
                recompress.") => Dynamic;
        /// Whether an out-of-sync replica may become leader if no in-sync replica is available. This can lose records.
        "unclean.leader.election.enable" unclean_leader_election_enable: bool = "false",
            topic ("unclean.leader.election.enable", "Whether a replica outside the ISR may be elected leader as a \
                last resort, which can lose records.") => Dynamic;
        /// Whether record timestamps are the producer's (`CreateTime`) or the broker's (`LogAppendTime`).
        "log.message.timestamp.type" log_message_timestamp_type: TimestampType = "CreateTime",
            topic ("message.timestamp.type", "Whether record timestamps come from the producer (CreateTime) or the \
                broker (LogAppendTime).") => Dynamic;
        /// How much earlier than the broker's clock a record's timestamp may be, in milliseconds.
        "log.message.timestamp.before.max.ms" log_message_timestamp_before_max_ms: i64 = "9223372036854775807" in 0..=LONG,
            topic ("message.timestamp.before.max.ms", "How far a producer's timestamp may be behind the broker's \
                clock, in milliseconds.") => Dynamic;
        /// How much later than the broker's clock a record's timestamp may be, in milliseconds.
        "log.message.timestamp.after.max.ms" log_message_timestamp_after_max_ms: i64 = "3600000" in 0..=LONG,
            topic ("message.timestamp.after.max.ms", "How far a producer's timestamp may be ahead of the broker's \
                clock, in milliseconds.") => Dynamic;
        /// How long the state of an idle producer is kept to detect duplicates, in milliseconds.
        "producer.id.expiration.ms" producer_id_expiration_ms: i32 = "86400000" in 1..=INT => AfterRestart;
    }
    "Groups" {
        /// How long the first rebalance of an empty classic group waits for more members, in milliseconds.
        "group.initial.rebalance.delay.ms" group_initial_rebalance_delay_ms: u64 = "3000" in 0..=INT;
        /// How long a dynamic member stays in its group after its last connection to the coordinator has closed, in
        /// milliseconds. With -1 it stays until its session expires, as in Kafka. `chronik dev` sets 1000. Do not set it
        /// in production, where a brief network fault would cause a rebalance.
        "group.disconnected.member.timeout.ms" group_disconnected_member_timeout_ms: i64 = "-1" in -1..=INT;
        /// The minimum session timeout that a member of the classic protocol may request, in milliseconds.
        "group.min.session.timeout.ms" group_min_session_timeout_ms: i32 = "6000" in 0..=INT;
        /// The maximum session timeout that a member of the classic protocol may request, in milliseconds.
        "group.max.session.timeout.ms" group_max_session_timeout_ms: i32 = "1800000" in 1..=INT;
        /// The maximum number of members in one classic group.
        "group.max.size" group_max_size: usize = "2147483647" in 1..=INT;
        /// The maximum size of the metadata committed with an offset.
        "offset.metadata.max.bytes" offset_metadata_max_bytes: usize = "4096" in 0..=INT;
        /// How long an offset commit or another group request waits for its records to be replicated, in milliseconds.
        "offsets.commit.timeout.ms" offsets_commit_timeout_ms: u64 = "5000" in 1..=INT;
        /// How long an offset is kept after its last commit and the group's last subscription to its topic, in minutes.
        "offsets.retention.minutes" offsets_retention_minutes: i32 = "10080" in 1..=INT;
        /// How often to check for expired offsets, in milliseconds.
        "offsets.retention.check.interval.ms" offsets_retention_check_interval_ms: u64 = "600000" in 1..=LONG;
        /// The number of partitions of `__consumer_offsets`. The topic is created on the first lookup of a group
        /// coordinator; do not change the number afterwards.
        "offsets.topic.num.partitions" offsets_topic_num_partitions: i32 = "50" in 1..=INT;
        /// The replication factor of `__consumer_offsets`, capped at the number of nodes.
        "offsets.topic.replication.factor" offsets_topic_replication_factor: i16 = "3" in 1..=32_767;
        /// The size of the segments of `__consumer_offsets`, in bytes.
        "offsets.topic.segment.bytes" offsets_topic_segment_bytes: i32 = "104857600" in 1_048_576..=INT;
    }
    "Consumer group protocol" {
        /// The group protocols that this node serves as a coordinator. `classic` is required. `consumer` also needs the
        /// feature `group.version` at level 1, and `streams` needs `streams.version` at level 1. `share` is accepted, but
        /// has no effect: share groups depend only on `share.version`.
        "group.coordinator.rebalance.protocols" group_coordinator_rebalance_protocols: RebalanceProtocols = "classic,consumer,streams";
        /// The time without a heartbeat after which a member is removed from its consumer group, in milliseconds. The
        /// group config `consumer.session.timeout.ms` overrides it.
        "group.consumer.session.timeout.ms" group_consumer_session_timeout_ms: i32 = "45000" in 1..=INT, group "consumer.session.timeout.ms";
        /// The minimum session timeout that this node or a group config may set, in milliseconds.
        "group.consumer.min.session.timeout.ms" group_consumer_min_session_timeout_ms: i32 = "45000" in 1..=INT;
        /// The maximum session timeout that this node or a group config may set, in milliseconds.
        "group.consumer.max.session.timeout.ms" group_consumer_max_session_timeout_ms: i32 = "60000" in 1..=INT;
        /// The heartbeat interval of the members of consumer groups, in milliseconds. The group config
        /// `consumer.heartbeat.interval.ms` overrides it.
        "group.consumer.heartbeat.interval.ms" group_consumer_heartbeat_interval_ms: i32 = "5000" in 1..=INT, group "consumer.heartbeat.interval.ms";
        /// The minimum heartbeat interval that this node or a group config may set, in milliseconds.
        "group.consumer.min.heartbeat.interval.ms" group_consumer_min_heartbeat_interval_ms: i32 = "5000" in 1..=INT;
        /// The maximum heartbeat interval that this node or a group config may set, in milliseconds.
        "group.consumer.max.heartbeat.interval.ms" group_consumer_max_heartbeat_interval_ms: i32 = "15000" in 1..=INT;
        /// The minimum time between two target assignments of a consumer group, in milliseconds. If it is unset, groups
        /// of up to 20 members are assigned at once. The group config `consumer.assignment.interval.ms` overrides it.
        "group.consumer.assignment.interval.ms" group_consumer_assignment_interval_ms: AssignmentInterval = "1000" in 0..=INT, shown "1000, or 0 for up to 20 members", group "consumer.assignment.interval.ms" => Dynamic;
        /// The minimum assignment interval that this node or a group config may set, in milliseconds.
        "group.consumer.min.assignment.interval.ms" group_consumer_min_assignment_interval_ms: i32 = "0" in 0..=INT;
        /// The maximum assignment interval that this node or a group config may set, in milliseconds.
        "group.consumer.max.assignment.interval.ms" group_consumer_max_assignment_interval_ms: i32 = "15000" in 0..=INT;
        /// The maximum number of members in one consumer group.
        "group.consumer.max.size" group_consumer_max_size: usize = "2147483647" in 1..=INT;
        /// The assignors that members may select; the first is the default. The class names of Kafka's
        /// `UniformAssignor` and `RangeAssignor` are accepted too, but no other classes.
        "group.consumer.assignors" group_consumer_assignors: Vec<Assignor> = "uniform,range";
        /// Which conversions a group with members may undergo: `upgrade` from a classic group to a consumer group,
        /// `downgrade` for the reverse, `bidirectional` for both, or `disabled`. An empty group always converts.
        "group.consumer.migration.policy" group_consumer_migration_policy: MigrationPolicy = "bidirectional";
        /// How often a subscribed regular expression is resolved again if no topic or ACL changes, in milliseconds.
        "group.consumer.regex.refresh.interval.ms" group_consumer_regex_refresh_interval_ms: u64 = "600000" in 10_000..=INT;
    }
    "Share groups" {
        /// The time without a heartbeat after which a member is removed from its share group, in milliseconds. The
        /// group config `share.session.timeout.ms` overrides it.
        "group.share.session.timeout.ms" group_share_session_timeout_ms: i32 = "45000" in 1..=INT, group "share.session.timeout.ms";
        /// The minimum session timeout that this node or a group config may set, in milliseconds.
        "group.share.min.session.timeout.ms" group_share_min_session_timeout_ms: i32 = "45000" in 1..=INT;
        /// The maximum session timeout that this node or a group config may set, in milliseconds.
        "group.share.max.session.timeout.ms" group_share_max_session_timeout_ms: i32 = "60000" in 1..=INT;
        /// The heartbeat interval of the members of share groups, in milliseconds. The group config
        /// `share.heartbeat.interval.ms` overrides it.
        "group.share.heartbeat.interval.ms" group_share_heartbeat_interval_ms: i32 = "5000" in 1..=INT, group "share.heartbeat.interval.ms";
        /// The minimum heartbeat interval that this node or a group config may set, in milliseconds.
        "group.share.min.heartbeat.interval.ms" group_share_min_heartbeat_interval_ms: i32 = "5000" in 1..=INT;
        /// The maximum heartbeat interval that this node or a group config may set, in milliseconds.
        "group.share.max.heartbeat.interval.ms" group_share_max_heartbeat_interval_ms: i32 = "15000" in 1..=INT;
        /// The minimum time between two target assignments of a share group, in milliseconds. If it is unset, groups of
        /// up to 20 members are assigned at once. The group config `share.assignment.interval.ms` overrides it.
        "group.share.assignment.interval.ms" group_share_assignment_interval_ms: AssignmentInterval = "1000" in 0..=INT, shown "1000, or 0 for up to 20 members", group "share.assignment.interval.ms" => Dynamic;
        /// The minimum assignment interval that this node or a group config may set, in milliseconds.
        "group.share.min.assignment.interval.ms" group_share_min_assignment_interval_ms: i32 = "0" in 0..=INT;
        /// The maximum assignment interval that this node or a group config may set, in milliseconds.
        "group.share.max.assignment.interval.ms" group_share_max_assignment_interval_ms: i32 = "15000" in 0..=INT;
        /// The maximum number of members in one share group.
        "group.share.max.size" group_share_max_size: usize = "200" in 1..=1000;
        /// How long a member may hold a record before it is delivered again, in milliseconds. The group config
        /// `share.record.lock.duration.ms` overrides it.
        "group.share.record.lock.duration.ms" group_share_record_lock_duration_ms: i32 = "30000" in 1000..=3_600_000, group "share.record.lock.duration.ms";
        /// The minimum lock duration that this node or a group config may set, in milliseconds.
        "group.share.min.record.lock.duration.ms" group_share_min_record_lock_duration_ms: i32 = "15000" in 1000..=30_000;
        /// The maximum lock duration that this node or a group config may set, in milliseconds.
        "group.share.max.record.lock.duration.ms" group_share_max_record_lock_duration_ms: i32 = "60000" in 30_000..=3_600_000;
        /// How often a record is delivered to a share group before it is archived. The group config
        /// `share.delivery.count.limit` overrides it.
        "group.share.delivery.count.limit" group_share_delivery_count_limit: i32 = "5" in 2..=10, group "share.delivery.count.limit";
        /// The minimum delivery count limit that this node or a group config may set.
        "group.share.min.delivery.count.limit" group_share_min_delivery_count_limit: i32 = "2" in 2..=5;
        /// The maximum delivery count limit that this node or a group config may set.
        "group.share.max.delivery.count.limit" group_share_max_delivery_count_limit: i32 = "10" in 5..=25;
        /// The maximum number of records of one partition that are in flight for one share group. The group config
        /// `share.partition.max.record.locks` overrides it.
        "group.share.partition.max.record.locks" group_share_partition_max_record_locks: i32 = "2000" in 100..=10_000, group "share.partition.max.record.locks";
        /// The minimum limit on records in flight that this node or a group config may set.
        "group.share.min.partition.max.record.locks" group_share_min_partition_max_record_locks: i32 = "100" in 100..=2000;
        /// The maximum limit on records in flight that this node or a group config may set.
        "group.share.max.partition.max.record.locks" group_share_max_partition_max_record_locks: i32 = "4000" in 2000..=10_000;
        /// The maximum number of share sessions on this node. A share consumer has one on each node that it fetches
        /// from.
        "group.share.max.share.sessions" group_share_max_share_sessions: usize = "2000" in 1..=INT;
        /// Whether a missing dead-letter queue topic is created when a share group first writes to it.
        "errors.deadletterqueue.auto.create.topics.enable" errors_deadletterqueue_auto_create_topics_enable: bool = "false" => Dynamic;
        /// The prefix that the names of dead-letter queue topics must have. In a `server.properties` or as a dynamic
        /// config, an empty value allows any name.
        "errors.deadletterqueue.topic.name.prefix" errors_deadletterqueue_topic_name_prefix: Option<String> = "dlq." => Dynamic;
        /// How long a change of share state waits for its record to be replicated, in milliseconds.
        "share.coordinator.write.timeout.ms" share_coordinator_write_timeout_ms: u64 = "5000" in 1..=INT;
        /// The number of updates of a share partition after which the share coordinator writes a snapshot.
        "share.coordinator.snapshot.update.records.per.snapshot" share_coordinator_snapshot_update_records_per_snapshot: u32 = "500" in 0..=500;
        /// How often the share coordinator renews old snapshots and deletes obsolete records from
        /// `__share_group_state`, in milliseconds.
        "share.coordinator.state.topic.prune.interval.ms" share_coordinator_state_topic_prune_interval_ms: u64 = "300000" in 1..=INT;
        /// The number of partitions of `__share_group_state`. The topic is created when a share group first needs it;
        /// do not change the number afterwards.
        "share.coordinator.state.topic.num.partitions" share_coordinator_state_topic_num_partitions: i32 = "50" in 1..=INT;
        /// The replication factor of `__share_group_state`, capped at the number of nodes.
        "share.coordinator.state.topic.replication.factor" share_coordinator_state_topic_replication_factor: i16 = "3" in 1..=32_767;
        /// The minimum number of in-sync replicas of `__share_group_state` for acknowledgements to succeed.
        "share.coordinator.state.topic.min.isr" share_coordinator_state_topic_min_isr: i32 = "2" in 1..=32_767;
        /// The size of the segments of `__share_group_state`, in bytes. Values below 1048576 count as 1048576.
        "share.coordinator.state.topic.segment.bytes" share_coordinator_state_topic_segment_bytes: i32 = "104857600" in 1..=INT;
    }
    "Streams groups" {
        /// The time without a heartbeat after which a member is removed from its streams group, in milliseconds. The
        /// group config `streams.session.timeout.ms` overrides it.
        "group.streams.session.timeout.ms" group_streams_session_timeout_ms: i32 = "45000" in 1..=INT, group "streams.session.timeout.ms";
        /// The minimum session timeout that this node or a group config may set, in milliseconds.
        "group.streams.min.session.timeout.ms" group_streams_min_session_timeout_ms: i32 = "45000" in 1..=INT;
        /// The maximum session timeout that this node or a group config may set, in milliseconds.
        "group.streams.max.session.timeout.ms" group_streams_max_session_timeout_ms: i32 = "60000" in 1..=INT;
        /// The heartbeat interval of the members of streams groups, in milliseconds. The group config
        /// `streams.heartbeat.interval.ms` overrides it.
        "group.streams.heartbeat.interval.ms" group_streams_heartbeat_interval_ms: i32 = "5000" in 1..=INT, group "streams.heartbeat.interval.ms";
        /// The minimum heartbeat interval that this node or a group config may set, in milliseconds.
        "group.streams.min.heartbeat.interval.ms" group_streams_min_heartbeat_interval_ms: i32 = "5000" in 1..=INT;
        /// The maximum heartbeat interval that this node or a group config may set, in milliseconds.
        "group.streams.max.heartbeat.interval.ms" group_streams_max_heartbeat_interval_ms: i32 = "15000" in 1..=INT;
        /// The minimum time between two target assignments of a streams group, in milliseconds. If it is unset, groups
        /// of up to 20 members are assigned at once. The group config `streams.assignment.interval.ms` overrides it.
        "group.streams.assignment.interval.ms" group_streams_assignment_interval_ms: AssignmentInterval = "1000" in 0..=INT, shown "1000, or 0 for up to 20 members", group "streams.assignment.interval.ms" => Dynamic;
        /// The minimum assignment interval that this node or a group config may set, in milliseconds.
        "group.streams.min.assignment.interval.ms" group_streams_min_assignment_interval_ms: i32 = "0" in 0..=INT;
        /// The maximum assignment interval that this node or a group config may set, in milliseconds.
        "group.streams.max.assignment.interval.ms" group_streams_max_assignment_interval_ms: i32 = "15000" in 0..=INT;
        /// The maximum number of members in one streams group.
        "group.streams.max.size" group_streams_max_size: usize = "2147483647" in 1..=INT;
        /// The number of standby replicas of each stateful task. The group config `streams.num.standby.replicas`
        /// overrides it.
        "group.streams.num.standby.replicas" group_streams_num_standby_replicas: i32 = "0" in 0..=INT, group "streams.num.standby.replicas";
        /// The maximum number of standby replicas that this node or a group config may set.
        "group.streams.max.standby.replicas" group_streams_max_standby_replicas: i32 = "2" in 0..=INT;
        /// How long an empty streams group waits for more members before it assigns tasks, in milliseconds. The group
        /// config `streams.initial.rebalance.delay.ms` overrides it.
        "group.streams.initial.rebalance.delay.ms" group_streams_initial_rebalance_delay_ms: i32 = "3000" in 0..=INT, group "streams.initial.rebalance.delay.ms";
        /// How often members report the offsets of their tasks, in milliseconds. The group config
        /// `streams.task.offset.interval.ms` overrides it.
        "group.streams.task.offset.interval.ms" group_streams_task_offset_interval_ms: i32 = "60000" in 1..=INT, group "streams.task.offset.interval.ms";
        /// The minimum task offset interval that this node or a group config may set, in milliseconds.
        "group.streams.min.task.offset.interval.ms" group_streams_min_task_offset_interval_ms: i32 = "15000" in 1..=INT;
        /// The changelog lag up to which members consider a task caught up, in offsets. The group config
        /// `streams.acceptable.recovery.lag` overrides it.
        "group.streams.acceptable.recovery.lag" group_streams_acceptable_recovery_lag: i64 = "10000" in 0..=LONG, group "streams.acceptable.recovery.lag";
        /// The keys of the client tags that members are expected to have, as a comma-separated list. The group config
        /// `streams.rack.aware.assignment.tags` overrides it.
        "group.streams.rack.aware.assignment.tags" group_streams_rack_aware_assignment_tags: TagKeys = "", allowed AllowedValues::TagKeys, group "streams.rack.aware.assignment.tags";
    }
    "Transactions" {
        /// The maximum transaction timeout that a producer may request, in milliseconds. A transaction that exceeds its
        /// timeout is aborted.
        "transaction.max.timeout.ms" transaction_max_timeout_ms: i32 = "900000" in 1..=INT;
        /// How long a transactional id may be unused before it expires, in milliseconds.
        "transactional.id.expiration.ms" transactional_id_expiration_ms: i32 = "604800000" in 1..=INT;
        /// How often to check for expired transactional ids, in milliseconds.
        "transaction.remove.expired.transaction.cleanup.interval.ms" transaction_remove_expired_transaction_cleanup_interval_ms: u64 = "3600000" in 1..=INT;
        /// The number of partitions of `__transaction_state`. The topic is created on the first lookup of a transaction
        /// coordinator; do not change the number afterwards.
        "transaction.state.log.num.partitions" transaction_state_log_num_partitions: i32 = "50" in 1..=INT;
        /// The replication factor of `__transaction_state`, capped at the number of nodes.
        "transaction.state.log.replication.factor" transaction_state_log_replication_factor: i16 = "3" in 1..=32_767;
        /// The minimum number of in-sync replicas of `__transaction_state` for transactions to proceed.
        "transaction.state.log.min.isr" transaction_state_log_min_isr: i32 = "2" in 1..=INT;
        /// The size of the segments of `__transaction_state`, in bytes.
        "transaction.state.log.segment.bytes" transaction_state_log_segment_bytes: i32 = "104857600" in 1_048_576..=INT;
    }
    "Storage" {
        /// The default cleanup policy: `delete` removes old segments, `compact` keeps the latest record of each key,
        /// and `compact,delete` does both.
        "log.cleanup.policy" log_cleanup_policy: CleanupPolicy = "delete",
            topic ("cleanup.policy", "The retention policy: \"delete\" removes whole segments by age and size, and \
                \"compact\" keeps the latest record of each key. Both can be combined; an empty list keeps \
                everything.") => Dynamic;
        /// How long records are retained, in milliseconds; -1 sets no limit. Overrides `log.retention.minutes`.
        "log.retention.ms" log_retention_ms: i64 = "" in -1..=LONG, shown "log.retention.minutes",
            topic ("retention.ms", "The maximum age of records before their segments are deleted, in milliseconds; -1 \
                means no limit.") => Dynamic;
        /// How long records are retained, in minutes; -1 sets no limit. Overrides `log.retention.hours`.
        "log.retention.minutes" (Integer) = "" in -1..=INT, shown "log.retention.hours", unit_of ("log.retention.ms", MINUTE_MS);
        /// How long records are retained, in hours; -1 sets no limit.
        "log.retention.hours" (Integer) = "168" in -1..=INT, unit_of ("log.retention.ms", HOUR_MS);
        /// How much of a partition is retained, in bytes; -1 sets no limit.
        "log.retention.bytes" log_retention_bytes: i64 = "-1" in -1..=LONG, allowed AllowedValues::Long(i64::MIN, i64::MAX),
            topic ("retention.bytes", "The maximum size of a partition before its oldest segments are deleted, in \
                bytes; negative means no limit.") => Dynamic;
        /// How often to check for segments that are past their retention, in milliseconds.
        "log.retention.check.interval.ms" log_retention_check_interval_ms: u64 = "300000" in 1..=LONG;
        /// How long a disk operation may make no progress before the disk counts as stalled, in milliseconds. The node
        /// then reports not ready, and other in-sync replicas take over its partitions until the disk responds again.
        "disk.stall.timeout.ms" disk_stall_timeout_ms: u64 = "10000" in 1_000..=LONG;
        /// The size at which a new segment is rolled, in bytes.
        "log.segment.bytes" log_segment_bytes: i32 = "1073741824" in 1_048_576..=INT,
            topic ("segment.bytes", "The size at which a new segment is rolled, in bytes.") => Dynamic;
        /// The age at which a non-empty segment is rolled, in milliseconds. Overrides `log.roll.hours`.
        "log.roll.ms" log_roll_ms: i64 = "" in 1..=LONG, shown "log.roll.hours",
            topic ("segment.ms", "The age at which a new segment is rolled, in milliseconds.") => Dynamic;
        /// The age at which a non-empty segment is rolled, in hours.
        "log.roll.hours" (Integer) = "168" in 1..=INT, unit_of ("log.roll.ms", HOUR_MS);
        /// The maximum random jitter of the roll time, in milliseconds. Overrides `log.roll.jitter.hours`.
        "log.roll.jitter.ms" log_roll_jitter_ms: i64 = "" in 0..=LONG, shown "log.roll.jitter.hours",
            topic ("segment.jitter.ms", "The maximum random jitter subtracted from segment.ms, in milliseconds.") => Dynamic;
        /// The maximum random jitter of the roll time, in hours.
        "log.roll.jitter.hours" (Integer) = "0" in 0..=INT, unit_of ("log.roll.jitter.ms", HOUR_MS);
        /// The number of log bytes between two index entries.
        "log.index.interval.bytes" log_index_interval_bytes: i32 = "4096" in 0..=INT,
            topic ("index.interval.bytes", "The number of log bytes between two offset index entries.") => Dynamic;
        /// The largest index file, in bytes.
        "log.index.size.max.bytes" log_index_size_max_bytes: i32 = "10485760" in 4..=INT,
            topic ("segment.index.bytes", "The offset index size at which a new segment is rolled, in bytes.") => Dynamic;
        /// The delay before the files of a removed segment are deleted, in milliseconds.
        "log.segment.delete.delay.ms" log_segment_delete_delay_ms: i64 = "60000" in 0..=LONG,
            topic ("file.delete.delay.ms", "How long the renamed files of a deleted segment stay on disk, in \
                milliseconds.") => Dynamic;
        /// The number of records after which a partition is flushed to disk (fsync).
        "log.flush.interval.messages" log_flush_interval_messages: i64 = "9223372036854775807" in 1..=LONG,
            topic ("flush.messages", "The number of records after which the log is synced to disk before they are \
                acknowledged; 1 syncs every batch.") => Dynamic;
        /// The time after which a partition is flushed to disk (fsync), in milliseconds. If unset, the operating system
        /// decides.
        "log.flush.interval.ms" log_flush_interval_ms: i64 = "" in 0..=LONG, shown "never",
            topic ("flush.ms", "The longest time that a record stays unsynced, in milliseconds.") => Dynamic;
        /// Whether the log cleaner runs. Compaction requires it.
        "log.cleaner.enable" log_cleaner_enable: bool = "true";
        /// The number of log cleaner threads. The default is raised to half of the cores, as long as each thread keeps
        /// 64 MiB of `log.cleaner.dedupe.buffer.size`.
        "log.cleaner.threads" log_cleaner_threads: usize = "1" in 1..=1024 => AfterRestart;
        /// How long the cleaner sleeps when there is nothing to compact, in milliseconds.
        "log.cleaner.backoff.ms" log_cleaner_backoff_ms: u64 = "15000" in 0..=LONG => Dynamic;
        /// The total memory for deduplicating keys, over all cleaner threads, in bytes. The default is lowered to a
        /// sixteenth of `memory.bytes`.
        "log.cleaner.dedupe.buffer.size" log_cleaner_dedupe_buffer_size: u64 = "134217728" in 0..=LONG => Dynamic;
        /// The total memory for IO buffers, over all cleaner threads, in bytes.
        "log.cleaner.io.buffer.size" log_cleaner_io_buffer_size: usize = "524288" in 0..=INT => Dynamic;
        /// The maximum load factor of the deduplication buffer.
        "log.cleaner.io.buffer.load.factor" log_cleaner_io_buffer_load_factor: f64 = "0.9" in 0..=1 => Dynamic;
        /// How much the cleaner may read and write, in bytes per second.
        "log.cleaner.io.max.bytes.per.second" log_cleaner_io_max_bytes_per_second: f64 = "1.7976931348623157e308" in 0..=LONG => Dynamic;
        /// The minimum ratio of uncompacted to total bytes at which a partition is compacted.
        "log.cleaner.min.cleanable.ratio" log_cleaner_min_cleanable_ratio: f64 = "0.5" in 0..=1,
            topic ("min.cleanable.dirty.ratio", "The share of a compacted log that must be uncompacted before it is \
                compacted again.") => Dynamic;
        /// The minimum time that a record stays uncompacted, in milliseconds.
        "log.cleaner.min.compaction.lag.ms" log_cleaner_min_compaction_lag_ms: i64 = "0" in 0..=LONG,
            topic ("min.compaction.lag.ms", "The minimum time that a record of a compacted topic stays uncompacted, in \
                milliseconds.") => Dynamic;
        /// The maximum time that a record stays uncompacted, in milliseconds.
        "log.cleaner.max.compaction.lag.ms" log_cleaner_max_compaction_lag_ms: i64 = "9223372036854775807" in 1..=LONG,
            topic ("max.compaction.lag.ms", "The maximum time that a record of a compacted topic stays ineligible for \
                compaction, in milliseconds.") => Dynamic;
        /// How long tombstones are retained in compacted topics, in milliseconds.
        "log.cleaner.delete.retention.ms" log_cleaner_delete_retention_ms: i64 = "86400000" in 0..=LONG,
            topic ("delete.retention.ms", "How long a compacted topic keeps tombstones, in milliseconds.") => Dynamic;
        /// How often all stored data is verified against its checksums, in milliseconds; the first scrub begins at
        /// startup. Corrupt data is repaired from another replica.
        "log.scrub.interval.ms" log_scrub_interval_ms: u64 = "86400000" in 1..=LONG;
        /// The maximum read rate of the scrub, in bytes per second. The scrub slows down for five minutes after startup,
        /// and, as far as `log.scrub.interval.ms` allows, while fetches read segment files.
        "log.scrub.max.bytes.per.second" log_scrub_max_bytes_per_second: Option<f64> = "" in 1..=LONG,
            shown "16 MiB/s, raised to what `log.scrub.interval.ms` needs, up to 256 MiB/s";
        /// The number of threads that recover partitions at startup. The default is raised to four per core, up to 32,
        /// as far as `memory.bytes` allows.
        "num.recovery.threads.per.data.dir" num_recovery_threads_per_data_dir: usize = "2" in 1..=1024 => AfterRestart;
    }
    "Remote storage" {
        /// The bucket for tiered storage and backups: `s3://bucket/prefix`, `gs://bucket/prefix`, `az://container/prefix`,
        /// or `file:///path` for a directory that all nodes share. Set the same value on all nodes. The endpoint, the
        /// region and the credentials come from the provider's variables, such as `AWS_ENDPOINT_URL`, `AWS_REGION`,
        /// `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`. The other settings of this section require it.
        "remote.storage.url" remote_storage_url: Option<Secret> = "";
        /// The id of a lost cluster to restore from the bucket; `chronik remote inspect` shows it. The new cluster
        /// reports that id, unless `cluster.id` is set. A cluster that already has metadata ignores this setting.
        "restore" restore: Option<String> = "";
        /// The time to restore to, in RFC 3339, such as `2026-03-01T14:30:00Z`. The restore uses the newest checkpoint at
        /// or before it. It requires `restore`, and the same value on all nodes.
        "restore.time" restore_time: Option<String> = "";
        /// The longest time that a record waits for its upload to begin, in milliseconds. A shorter time reduces what a
        /// restore can lose, and costs more requests.
        "remote.upload.interval.ms" remote_upload_interval_ms: u64 = "600000" in 1..=LONG;
        /// How often the controller writes a checkpoint of the metadata to the bucket, in milliseconds. Records can be
        /// restored, and evicted from disk, once a checkpoint covers them.
        "remote.log.manager.task.interval.ms" remote_log_manager_task_interval_ms: u64 = "30000" in 1..=LONG;
        /// How far back a restore or `chronik topic undelete` can reach, in milliseconds. Checkpoints are kept this long,
        /// fewer with age, and objects are deleted from the bucket only when none of them needs them.
        "remote.checkpoint.retention.ms" remote_checkpoint_retention_ms: u64 = "86400000" in 0..=LONG;
        /// The memory for records and indexes that are read from the bucket, in bytes. The default is lowered to an eighth
        /// of `memory.bytes` and at most 128 MiB, or to 1/32 of it if that is more.
        "remote.cache.bytes" remote_cache_bytes: u64 = "1073741824" in 1_048_576..=LONG;
        /// Whether topics that are not tiered are uploaded for a restore. The topic config `remote.backup.enable`
        /// overrides it.
        "log.remote.backup.enable" log_remote_backup_enable: bool = "true",
            topic ("remote.backup.enable", "Whether the topic is uploaded to remote storage for a restore, even if it \
                is not tiered.") => Dynamic;
        /// How long a tiered topic's uploaded records stay on disk, in milliseconds. -2 means the total retention, and -1
        /// sets no limit.
        "log.local.retention.ms" log_local_retention_ms: i64 = "-2" in -2..=LONG,
            topic ("local.retention.ms", "The age at which a tiered topic's uploaded segments are evicted from disk, \
                in milliseconds; -2 means retention.ms, and -1 no limit.") => Dynamic;
        /// How much of a tiered partition stays on disk once it is uploaded, in bytes. -2 means the total retention, and
        /// -1 sets no limit.
        "log.local.retention.bytes" log_local_retention_bytes: i64 = "-2" in -2..=LONG,
            topic ("local.retention.bytes", "The size of a tiered partition on disk before its oldest uploaded \
                segments are evicted, in bytes; -2 means retention.bytes, and -1 no limit.") => Dynamic;
        /// The age that a tiered topic's segment must reach before its upload, in milliseconds, unless it reaches
        /// `log.remote.copy.lag.bytes` first. 0 means no delay, and -1 the local retention (KIP-1241).
        "log.remote.copy.lag.ms" log_remote_copy_lag_ms: i64 = "0" in -1..=LONG,
            topic ("remote.copy.lag.ms", "Postpones a tiered topic's uploads until a segment has this age in \
                milliseconds, or remote.copy.lag.bytes follow it; 0 means no delay, and -1 local.retention.ms.") => Dynamic;
        /// The bytes that must follow a tiered topic's segment before its upload, unless it reaches
        /// `log.remote.copy.lag.ms` first. 0 means no delay, and -1 the local retention (KIP-1241).
        "log.remote.copy.lag.bytes" log_remote_copy_lag_bytes: i64 = "-1" in -1..=LONG,
            topic ("remote.copy.lag.bytes", "Postpones a tiered topic's uploads until this many bytes follow a \
                segment, or remote.copy.lag.ms has passed; 0 means no delay, and -1 local.retention.bytes.") => Dynamic;
        /// How much this node may upload, in bytes per second.
        "remote.log.manager.copy.max.bytes.per.second" remote_log_manager_copy_max_bytes_per_second: u64 = "9223372036854775807" in 1..=LONG => Dynamic;
        /// How much this node may read from the bucket for consumers, in bytes per second.
        "remote.log.manager.fetch.max.bytes.per.second" remote_log_manager_fetch_max_bytes_per_second: u64 = "9223372036854775807" in 1..=LONG => Dynamic;
        /// How long a fetch waits for records from the bucket, in milliseconds. The download continues afterwards.
        "remote.fetch.max.wait.ms" remote_fetch_max_wait_ms: i32 = "500" in 1..=INT => Dynamic;
        /// How long a timestamp lookup waits for the bucket if the request has no timeout, in milliseconds (KIP-1075).
        "remote.list.offsets.request.timeout.ms" remote_list_offsets_request_timeout_ms: u64 = "30000" in 1..=LONG => Dynamic;
        /// Whether an empty replica of a tiered partition copies only the records that are not uploaded yet, instead of
        /// all that its leader has on disk (KIP-1023).
        "follower.fetch.last.tiered.offset.enable" follower_fetch_last_tiered_offset_enable: bool = "false" => Dynamic;
        /// Kafka's setting to turn tiered storage on. `remote.storage.url` does that here; without it, `true` is an error.
        "remote.log.storage.system.enable" remote_log_storage_system_enable: bool = "false", shown "true with `remote.storage.url`";
        /// How often new records are committed to a table, in milliseconds. The topic config
        /// `iceberg.commit.interval.ms` overrides it. Set the same value on all nodes.
        "log.iceberg.commit.interval.ms" log_iceberg_commit_interval_ms: i64 = "300000" in 100..=LONG,
            topic ("iceberg.commit.interval.ms", "How often new records are committed to the table, in milliseconds. It \
                also limits the topic's upload interval.") => Dynamic;
        /// The number of threads that convert records for [Iceberg tables](tables.md). They start with the first table, and
        /// have a low priority. One table can use a thread for each of its partitions.
        "iceberg.threads" iceberg_threads: usize = "1" in 1..=256, shown "half of the cores, but at most one per 1,184 MiB of `memory.bytes`";
        /// The URL of another Iceberg REST catalog, to which each new version of a table is published. Set it on all
        /// nodes.
        "iceberg.catalog.url" iceberg_catalog_url: Option<String> = "";
        /// The namespace of the tables in that catalog. It is created if missing.
        "iceberg.catalog.namespace" iceberg_catalog_namespace: String = "kafka", allowed AllowedValues::Text;
        /// The OAuth client for that catalog, as `ID:SECRET`.
        "iceberg.catalog.credential" iceberg_catalog_credential: Option<Secret> = "";
        /// A PEM file with the CA certificates used to verify that catalog and its token endpoint.
        "iceberg.catalog.ca" iceberg_catalog_ca: Option<PathBuf> = "", shown "the system's CA certificates";
        /// The warehouse in that catalog, if it has several.
        "iceberg.catalog.warehouse" iceberg_catalog_warehouse: Option<String> = "";
        /// The OAuth scope for that catalog. Polaris needs one such as `PRINCIPAL_ROLE:ALL`.
        "iceberg.catalog.scope" iceberg_catalog_scope: String = "catalog", allowed AllowedValues::Text;
        /// The OAuth token endpoint for that catalog.
        "iceberg.catalog.token.url" iceberg_catalog_token_url: Option<String> = "", shown "the catalog's `v1/oauth/tokens`";
    }
    "Diagnostics" {
        /// The log level (`error`, `warn`, `info`, `debug`, `trace`, `off`), or a list of levels by logger such as
        /// `info,chronik_log=debug`.
        "log" (LogFilter) = "info";
        /// The log format: `text` (Kafka's layout) or `json` (one object per line).
        "log.format" log_format: LogFormat = "text";
        /// The file for the audit log, or `stdout`. Each line is an OCSF event in JSON: a login, an administrative
        /// change, a denial or a user's first access to a topic. The file's directory must exist.
        "audit.log" audit_log: Option<PathBuf> = "";
    }
    "Log directories" {
        /// The log directories that receive no new replicas, or `*` for all of them. A broker whose directories are all
        /// cordoned gets no new partitions.
        "cordoned.log.dirs" cordoned_log_dirs: Vec<String> = "", allowed AllowedValues::TextList => PerBroker;
        /// How long a node tries to report a failed log directory to the controller, in milliseconds. After that it
        /// shuts down, so that its partitions fail over.
        "log.dir.failure.timeout.ms" log_dir_failure_timeout_ms: u64 = "30000" in 1..=LONG;
    }
    "Topic policy" {
        /// A regular expression that the whole name of a new topic must match.
        "topic.policy.name.pattern" topic_policy_name_pattern: Option<String> = "", allowed AllowedValues::Text => ClusterWide;
        /// The allowed values of `partitions`, `replicas` and numeric topic configs, such as
        /// `partitions:1..64,replicas:3..,retention.ms:..604800000`. Bounds are inclusive, and an unlimited retention
        /// exceeds every maximum.
        "topic.policy.ranges" topic_policy_ranges: Vec<String> = "", allowed AllowedValues::TextList => ClusterWide;
        /// A regular expression for the whole names of topics to which the policy does not apply.
        "topic.policy.exempt.pattern" topic_policy_exempt_pattern: Option<String> = "", allowed AllowedValues::Text => ClusterWide;
    }
    "Delegation tokens" {
        /// The key from which the tokens' passwords are derived. Setting it enables delegation tokens. It must be the
        /// same on all nodes, and changing it revokes all tokens.
        "delegation.token.secret.key" delegation_token_secret_key: Option<Secret> = "";
        /// How long a token is valid until it must be renewed, in milliseconds.
        "delegation.token.expiry.time.ms" delegation_token_expiry_time_ms: i64 = "86400000" in 1..=LONG;
        /// The time after which a token can no longer be renewed, in milliseconds.
        "delegation.token.max.lifetime.ms" delegation_token_max_lifetime_ms: i64 = "604800000" in 1..=LONG;
        /// How often expired tokens are deleted, in milliseconds.
        "delegation.token.expiry.check.interval.ms" delegation_token_expiry_check_interval_ms: u64 = "3600000" in 1..=LONG;
    }
    "Groups and single sign-on" {
        /// The token claim that holds the user's groups, or a path such as `$.realm_access.roles`. ACLs and
        /// `super.users` name a group as `Group:NAME`. The console uses the value without a listener prefix.
        "sasl.oauthbearer.groups.claim.name" sasl_oauthbearer_groups_claim_name: Option<String> = "";
        /// The values that a token's claims must have on every port, separated by semicolons, as in
        /// `hd=example.com;groups=ops;groups=dev`. Each claim, or path, needs one of its values. With a listener prefix,
        /// an empty value exempts that listener.
        "sasl.oauthbearer.required.claims" sasl_oauthbearer_required_claims: Option<String> = "";
        /// Whether a user name is accepted although the token marks it as unverified, as `email_verified=false` does for
        /// the claim `email`.
        "sasl.oauthbearer.allow.unverified.user" sasl_oauthbearer_allow_unverified_user: Option<bool> = "", shown "false with single sign-on, otherwise true with a warning";
        /// The issuer URL of an OIDC provider. Setting it enables single sign-on, and makes `console` default to `read`.
        "console.oidc.issuer.url" console_oidc_issuer_url: Option<String> = "";
        /// The console's client id at the provider.
        "console.oidc.client.id" console_oidc_client_id: Option<String> = "";
        /// The console's client secret. A public client has none.
        "console.oidc.client.secret" console_oidc_client_secret: Option<Secret> = "";
        /// A file that contains the client secret.
        "console.oidc.client.secret.file" console_oidc_client_secret_file: Option<PathBuf> = "";
        /// The URL at which browsers open the console, followed by `/api/v1/oidc/callback`. Single sign-on requires it.
        /// Its host is added to `http.hosts`.
        "console.oidc.redirect.url" console_oidc_redirect_url: Option<String> = "";
        /// The scopes that the console requests. `openid` is always among them.
        "console.oidc.scopes" console_oidc_scopes: Vec<String> = "openid,profile,email";
        /// The claim that holds the user name. If unset, `sasl.oauthbearer.sub.claim.name` applies.
        "console.oidc.user.claim" console_oidc_user_claim: Option<String> = "";
        /// The claims that single sign-on requires in addition to `sasl.oauthbearer.required.claims`, in the same form.
        "console.oidc.required.claims" console_oidc_required_claims: Option<String> = "";
        /// How long a session lasts until the provider is asked again, in milliseconds.
        "console.oidc.session.ms" console_oidc_session_ms: u64 = "3600000" in 1_000..=43_200_000;
        /// The users who may log in to the console with a password: `all`, or `admin` for only the built-in user.
        "console.password.login" console_password_login: PasswordLogin = "all";
    }
    "Schema registry" {
        /// The port of the schema registry's REST API, usually 8081. Setting it enables the registry.
        "schema.registry.port" schema_registry_port: Option<u16> = "" in 0..=65_535;
        /// The topic that stores the schemas. It must be the same on all nodes.
        "schema.registry.topic" schema_registry_topic: String = "_schemas", allowed AllowedValues::Text;
    }
    "Client telemetry" {
        /// The maximum size of the metrics that a client pushes at once, in bytes.
        "telemetry.max.bytes" telemetry_max_bytes: i32 = "1048576" in 1..=INT;
    }
    "Quota windows" {
        /// The number of windows for byte rate and request quotas. An idle client may use the quota of all windows but
        /// one in a burst.
        "quota.window.num" quota_window_num: u64 = "11" in 1..=INT;
        /// The length of each of those windows, in seconds.
        "quota.window.size.seconds" quota_window_size_seconds: u64 = "1" in 1..=INT;
        /// The number of windows for controller mutation quotas. An idle client may use the quota of all in a burst.
        "controller.quota.window.num" controller_quota_window_num: u64 = "11" in 1..=INT;
        /// The length of each of those windows, in seconds.
        "controller.quota.window.size.seconds" controller_quota_window_size_seconds: u64 = "1" in 1..=INT;
    }
}

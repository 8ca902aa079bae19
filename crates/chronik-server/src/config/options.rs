//! Every setting, once: name, type, range, default and meaning.
//!
//! Flags, environment variables, the file, `--help`, `docs/configuration.md` and the fields of [`Config`] are all
//! made from this one table. Settings that Kafka has keep Kafka's names, meanings and, where nothing speaks
//! against it, Kafka's defaults.

use std::path::PathBuf;

use chronik_broker::config::TOPIC_CONFIGS;
use chronik_net::tls::{ClientAuth, PrincipalRules};
use chronik_security::Secret;
use chronik_types::NodeId;

use super::advertise::Advertise;
use super::contacts::Contacts;
use super::external::ExternalListeners;
use super::load::Values;
use super::peers::{Peer, Peers};
use super::value::{
    CleanupPolicies, CompressionType, ConsoleAccess, Host, LogFilter, LogFormat, SecurityMode, StoreType,
    TimestampType, Value, ValueType,
};

/// What there is to know of one setting.
#[derive(Clone, Copy, Debug)]
pub struct OptionSpec {
    /// Its name, as in the file.
    pub name: &'static str,
    /// Kafka's name for it, where that is another; it can be used in the same places.
    pub alias: Option<&'static str>,
    /// The heading under which it is explained.
    pub section: &'static str,
    /// The default as text; empty where there is none.
    pub default: &'static str,
    /// What stands for an empty default in the documentation.
    pub default_shown: Option<&'static str>,
    /// The smallest and the largest number, where a number it is.
    pub range: (i64, i64),
    /// What it does.
    pub doc: &'static str,
    /// What kind of value it takes.
    pub value_type: ValueType,
}

macro_rules! options {
    ($($section:literal {
        $(
            $(#[doc = $doc:literal])+
            $name:literal $field:ident: $type:ty = $default:literal
            $(in $min:literal..=$max:expr)?
            $(, alias $alias:literal)? $(, shown $shown:literal)?;
        )+
    })+) => {
        /// Every setting, in the order in which they are documented.
        pub const OPTIONS: &[OptionSpec] = &[$($(
            OptionSpec {
                name: $name,
                alias: options!(@optional $($alias)?),
                section: $section,
                default: $default,
                default_shown: options!(@optional $($shown)?),
                range: options!(@range $type $(, $min, $max)?),
                doc: concat!($($doc),+),
                value_type: <$type as Value>::TYPE,
            },
        )+)+];

        /// The settings in force.
        #[derive(Clone, Debug)]
        pub struct Config {
            $($(
                $(#[doc = $doc])+
                pub $field: $type,
            )+)+
            /// Where each value came from, and what it is as text.
            pub values: Values,
            /// Where the other nodes reach this one; none for a node that is to have no others.
            pub place: Option<Peer>,
            /// The cluster's nodes as this one's data directory remembers them.
            pub remembered: Option<Peers>,
        }

        impl Config {
            pub(super) fn from_values(values: Values) -> Result<Self, super::ConfigError> {
                // A `?` for each setting would get its own code to drop all earlier ones: 255 kB in all.
                let mut refusals = Vec::new();
                let parsed = ($($(values.parse_or_note($name, &mut refusals),)+)+);
                let ($($(Some($field),)+)+) = parsed else { return Err(refusals.remove(0)) };
                Ok(Self { $($($field,)+)+ values, place: None, remembered: None })
            }
        }
    };
    (@optional) => { None };
    (@optional $text:literal) => { Some($text) };
    (@range $type:ty) => { <$type as Value>::RANGE };
    (@range $type:ty, $min:literal, $max:expr) => { ($min, $max) };
}

/// The largest of Kafka's 32-bit integers.
const INT: i64 = i32::MAX as i64;
/// The largest of Kafka's 64-bit integers.
const LONG: i64 = i64::MAX;

options! {
    "Node" {
        /// The number of this node, which no other node of the cluster has.
        "node.id" node_id: NodeId = "1" in 0..=INT, alias "broker.id";
        /// Where this node stands, such as a data centre; the replicas of a partition are spread over racks.
        "rack" rack: Option<String> = "", alias "broker.rack";
        /// The directory that holds everything that this node keeps. It is created where there is none. In a cluster the
        /// default ends in the node's id, as in `./chronik-data-1`, so that several nodes can be started from one place.
        /// A directory that another system has written to, such as Kafka's `log.dirs`, is left as it is, and the start is
        /// refused: name an empty one.
        "data.dir" data_dir: PathBuf = "./chronik-data", alias "log.dir";
        /// The memory that this process may use, in bytes. All caches and buffers are sized from it; `operations.md` lists their shares.
        /// The page cache and the kernel's socket buffers are not included. Set it if several nodes share a machine.
        "memory.bytes" memory_bytes: Option<u64> = "" in 16_777_216..=LONG, shown "the lowest of the cgroup limit, the process limits and physical memory";
    }
    "Cluster" {
        /// Whether this node is part of a cluster. It then needs `node.id` and `cluster.peers` or `cluster.join` too.
        "cluster.enabled" cluster_enabled: bool = "false";
        /// The cluster's first nodes as `host:kafka_port:raft_port`, separated by commas, the same on all of them. Their
        /// ids count from 1 in the order of the list; `3@host:9092:9093` names an id. Hosts are names or addresses that
        /// the other nodes, and clients where `advertise` is unset, can reach. Once the cluster has begun, its metadata says
        /// who belongs to it and where: the list is then only where a node asks for the others, and may be older or newer.
        "cluster.peers" cluster_peers: Option<Peers> = "";
        /// Nodes of a running cluster that this one is to join, as `host:raft_port`, separated by commas: one of them has to
        /// answer. The node needs a `node.id` that no other has. It never begins a cluster by itself, but waits for one. Where
        /// `cluster.peers` does not name it, the others reach it at the host of `advertise`, or else at the machine's name.
        "cluster.join" cluster_join: Option<Contacts> = "";
        /// The port on which the nodes of a cluster agree on metadata.
        "raft.port" raft_port: u16 = "9093" in 1..=65_535, shown "the port that `cluster.peers` gives this node";
        /// How many nodes vote on metadata at the most; the others follow it without a vote. As many as an election needs vote, an
        /// odd number: 3 of 4 nodes, 5 of 6. More survive more failures at once, and each change of metadata waits for more disks.
        "cluster.voters.max" cluster_voters_max: usize = "5" in 1..=15;
        /// Whether this node votes although its disk has lost metadata that the cluster counts on. A node with a new disk gets
        /// its vote back by itself once another has sent it everything. Set this only where more disks are gone for good than
        /// a majority can spare, so that no leader is found any more: what only those had is lost then. Remove it afterwards.
        "vote.after.loss" vote_after_loss: bool = "false";
        /// The id of the cluster, to have this node decide alone after a majority of the cluster is lost for good.
        /// `chronik-server quorum` says which node is to, and what to write. It ends if another has more, or if the majority is
        /// there. The same value has an effect once. Never use it while the lost nodes may come back together.
        "quorum.recover" quorum_recover: Option<String> = "";
        /// Whether the cluster moves partitions by itself: to nodes that join, off nodes that are gone or are to leave, and to more
        /// nodes where they have fewer replicas than they were to have. What is under way goes on when this is turned off.
        "cluster.balance.enabled" cluster_balance_enabled: bool = "true";
        /// How long a node may be away, in milliseconds, until other nodes get its replicas.
        "cluster.replace.after.ms" cluster_replace_after_ms: u64 = "900000" in 1_000..=LONG;
        /// How much a node sends, and how much it takes in, of partitions that move to other nodes, in bytes per second. A node
        /// whose cores are busy takes in less. A throttle of `kafka-reassign-partitions.sh` takes its place. Set it for all brokers alike.
        "cluster.move.bytes.per.second" cluster_move_bytes_per_second: u64 = "50000000" in 1..=LONG;
    }
    "Timeouts" {
        /// How long the controller waits for a broker's heartbeat before it fences the broker, in milliseconds. A killed
        /// process is detected sooner, by its closed port. Set the same value on all nodes. If unset, it grows with the next three
        /// settings. Kafka's default is 9000.
        "broker.session.timeout.ms" broker_session_timeout_ms: u64 = "1800" in 500..=INT;
        /// How often a broker sends a heartbeat to the controller, in milliseconds; at most half of `broker.session.timeout.ms`. If
        /// unset, it is at most a sixth of that. Kafka's default is 2000.
        "broker.heartbeat.interval.ms" broker_heartbeat_interval_ms: u64 = "300" in 10..=INT;
        /// How long a node without contact with a majority keeps leading replicated partitions, in milliseconds. It must end before the
        /// controller fences the node: the maximum, and the value if unset, is `broker.session.timeout.ms` minus
        /// `broker.heartbeat.interval.ms`.
        "quorum.lease.ms" quorum_lease_ms: u64 = "1500" in 250..=INT;
        /// How long a voter waits for the controller before it starts an election, in milliseconds; less than `quorum.lease.ms`. If
        /// unset, it is at most a third of that, and at least 200. Kafka's default is 1000.
        "controller.quorum.election.timeout.ms" controller_quorum_election_timeout_ms: u64 = "500" in 200..=INT;
        /// How long a node that shuts down waits for the handover of its leaderships, in milliseconds; less than
        /// `shutdown.timeout.ms`. If unset, it is at most half of that.
        "controlled.shutdown.timeout.ms" controlled_shutdown_timeout_ms: u64 = "1500" in 100..=INT;
        /// How long a graceful shutdown may take, in milliseconds. After that the process exits without closing its logs, and the
        /// next start validates them. Keep it two seconds below the supervisor's limit, which is 10 s in Docker. If unset, it grows
        /// with `controlled.shutdown.timeout.ms`.
        "shutdown.timeout.ms" shutdown_timeout_ms: u64 = "8000" in 1_000..=INT;
    }
    "Network" {
        /// The address or host name to listen on. `::` stands for all addresses, IPv4 and IPv6.
        "bind" bind: Host = "::";
        /// The port for Kafka clients. 0 has the system choose one, which the start-up message then shows. In a cluster
        /// the default is the port that `cluster.peers` gives this node.
        "kafka.port" kafka_port: u16 = "9092" in 0..=65_535;
        /// The address that clients are told to connect to, as `host` or `host:port`. Unset, each client of a single node
        /// is told the address that it has dialled, which is right unless something between rewrites addresses, as a
        /// published container port does; in a cluster all are told the host and port that `cluster.peers` gives.
        "advertise" advertise: Option<Advertise> = "", shown "the address that the client dialled";
        /// Further listeners, each as `NAME:port=host:port`: the port to listen on, and what clients who come by it
        /// are told of this node. Such a client is told of every node what that node advertises for the same name.
        /// It serves clients outside of the network that the nodes share, as with published container ports. An address
        /// before the port, `NAME:10.0.0.1:port=host:port`, is listened on instead of `bind`; without `=host:port` clients are
        /// told the address that they have dialled.
        "external.listeners" external_listeners: Option<ExternalListeners> = "";
        /// The port for operators: the console, `/cluster`, the `/health` routes and `/metrics` over HTTP. Unset, it is
        /// 9644 of this machine's own address 127.0.0.1, or the next that is free up to 9653; 0 has the system choose one, which the
        /// log then shows.
        "http.port" http_port: Option<u16> = "" in 0..=65_535, shown "9644 on 127.0.0.1 alone";
        /// The address or host name that the HTTP port listens on. Where strangers reach `bind` and the cluster is not secured,
        /// set this to an address that they do not.
        "http.bind" http_bind: Option<Host> = "", shown "`bind`";
        /// Names by which browsers reach the HTTP port, separated by commas, beside addresses, `localhost` and what `advertise` says.
        /// Without TLS the console answers to no other name, or a web page could read it through the browser of who may see it.
        "http.hosts" http_hosts: Option<String> = "";
        /// What the console on the HTTP port shows: `read` is everything, `metadata` leaves out keys, values and headers of records,
        /// and with `off` there is none. With `write` topics and groups can be changed too: as the ACLs allow where visitors log in,
        /// and elsewhere by the link with a key that the start message shows. Unset, it is `read` where the cluster has a log-in or the
        /// port listens on the loopback address alone, and passwords are taken over TLS or loopback only. Set, they are taken in clear text too.
        "console" console: Option<ConsoleAccess> = "", shown "`read` with a log-in or on the loopback address, else `off`";
        /// A file with settings of Kafka's clients, such as `security.protocol` and `ssl.keystore.location`, by which the console connects
        /// for visitors who do not log in: where the cluster knows its clients by certificates alone, and for programs that show `metrics.token`.
        "console.client.config" console_client_config: Option<PathBuf> = "";
        /// The threads that serve connections.
        "num.network.threads" num_network_threads: Option<usize> = "" in 1..=1024, shown "the number of cores, but at most one per 64 MiB of `memory.bytes`";
        /// The longest request that is accepted, in bytes; a longer one closes its connection. The default is lowered to a quarter of
        /// `memory.bytes`.
        "socket.request.max.bytes" socket_request_max_bytes: usize = "104857600" in 1024..=INT;
        /// The memory for client requests that are being received or processed, over all connections, in bytes. If it is spent, sockets
        /// are not read until some is free again. Responses and the requests of other nodes have their own budgets. -1 sets no limit.
        /// The default is lowered to an eighth of `memory.bytes`.
        "queued.max.request.bytes" queued_max_request_bytes: i64 = "268435456" in -1..=LONG;
        /// How many clients may be connected; more wait until one leaves. The limit on open files lowers it. Other nodes of the
        /// cluster do not count, and always come in.
        "max.connections" max_connections: usize = "2147483647" in 1..=INT;
        /// How many clients may be connected from one address; more are refused.
        "max.connections.per.ip" max_connections_per_ip: u32 = "2147483647" in 1..=INT;
        /// How many connections clients may open in a second, and ten times as many at once after a rest; more wait for their turn.
        /// Other nodes of the cluster do not count. In a file `listener.name.NAME.` before it sets a further rate for one listener.
        "max.connection.creation.rate" max_connection_creation_rate: u32 = "2147483647" in 0..=INT;
        /// A connection on which nothing happens for this long is closed, in milliseconds. -1 closes none.
        "connections.max.idle.ms" connections_max_idle_ms: i64 = "600000" in -1..=LONG;
        /// How many clients may stand in line to be accepted; the operating system may lower it.
        "socket.listen.backlog.size" socket_listen_backlog_size: u32 = "1024" in 1..=INT;
        /// The send buffer of each connection in bytes. -1 leaves it to the operating system, which adapts it.
        "socket.send.buffer.bytes" socket_send_buffer_bytes: i64 = "-1" in -1..=INT;
        /// The receive buffer of each connection in bytes. -1 leaves it to the operating system, which adapts it.
        "socket.receive.buffer.bytes" socket_receive_buffer_bytes: i64 = "-1" in -1..=INT;
        /// The largest answer to one fetch, in bytes; a single batch that is larger is still sent.
        "fetch.max.bytes" fetch_max_bytes: i32 = "57671680" in 1024..=INT;
        /// How many incremental fetch sessions are kept (KIP-227).
        "max.incremental.fetch.session.cache.slots" max_incremental_fetch_session_cache_slots: usize = "1000" in 0..=INT;
        /// How many partitions one answer to `DescribeTopicPartitions` holds at most (KIP-966).
        "max.request.partition.size.limit" max_request_partition_size_limit: i32 = "2000" in 1..=INT;
    }
    "Limits" {
        /// The most memory that processing one request may take, in bytes. It is estimated from the request's lists: about 130
        /// bytes for each partition of an `OffsetFetch`, and 450 for each other entry. Records do not count. A larger request is refused.
        /// The default is lowered to 1/8 of `memory.bytes`.
        "max.request.memory.bytes" max_request_memory_bytes: u64 = "134217728" in 1_048_576..=LONG;
        /// The most groups that this node coordinates. New groups are refused beyond it. The default is lowered to one per 32 KiB of
        /// `memory.bytes`.
        "max.groups" max_groups: u64 = "200000" in 1..=LONG;
        /// The memory of group members with their metadata and assignments, in bytes, at which new groups are refused. Existing groups
        /// can grow up to twice this value. The default is lowered to 1/16 of `memory.bytes`.
        "max.group.members.bytes" max_group_members_bytes: u64 = "1073741824" in 1..=LONG;
        /// The memory of committed offsets, in bytes, at which new groups are refused. An offset counts about 300 bytes and its metadata.
        /// Existing groups can add offsets up to twice this value, and can always update the ones that they have. The default is lowered
        /// to 1/16 of `memory.bytes`.
        "max.group.offsets.bytes" max_group_offsets_bytes: u64 = "2147483648" in 1..=LONG;
        /// The most transactional ids that this node coordinates. New ids are refused beyond it. The default is lowered to one per 16 KiB
        /// of `memory.bytes`.
        "max.transactional.ids" max_transactional_ids: u64 = "200000" in 1..=LONG;
        /// The most producer ids that one partition remembers. Its leader refuses batches of new producers beyond it.
        "max.producers.per.partition" max_producers_per_partition: u64 = "200000" in 1..=LONG;
        /// The most producer ids that all replicas on this node remember together; a producer counts once for each partition that it
        /// writes to. Beyond it, leaders refuse producers that are new to a partition. The default is lowered to one per 3 KiB of
        /// `memory.bytes`.
        "max.producer.states" max_producer_states: u64 = "20000000" in 1..=LONG;
    }
    "Security" {
        /// What the nodes of a cluster know and nobody else: at least 32 characters, such as `openssl rand -base64 32` prints, the same on
        /// all. It alone secures a cluster: nodes prove it to each other, clients log in, and may do what ACLs allow. Several may stand
        /// here, with commas between them, while one takes the place of another: the first is used, and all are accepted.
        "cluster.secret" cluster_secret: Option<Secret> = "";
        /// A file with that secret, in its place.
        "cluster.secret.file" cluster_secret_file: Option<PathBuf> = "";
        /// The password of the user `admin`, who may do everything. A node without others needs only this to be secured.
        "admin.password" admin_password: Option<Secret> = "", shown "made from the secret; `chronik-server client-properties` prints it";
        /// A file with that password, in its place.
        "admin.password.file" admin_password_file: Option<PathBuf> = "";
        /// What reads metrics and `/cluster` of a secured node over HTTP, as `Authorization: Bearer TOKEN`. Strangers are told a verdict on
        /// its health only.
        "metrics.token" metrics_token: Option<Secret> = "", shown "made from the secret; `chronik-server client-properties` prints it";
        /// A file with that token, in its place.
        "metrics.token.file" metrics_token_file: Option<PathBuf> = "";
        /// Whether the settings for that are in force. With `transition` whoever does not prove who he is comes in all the same, so that
        /// nodes and clients can learn it one after the other. `off` opens a cluster that was secured.
        "security" security: Option<SecurityMode> = "", shown "`enforced` with a secret or a password";
        /// How clients may log in: `SCRAM-SHA-512`, `SCRAM-SHA-256`, `PLAIN` and `OAUTHBEARER`.
        "sasl.enabled.mechanisms" sasl_enabled_mechanisms: Option<String> = "", shown "both SCRAM, and over TLS PLAIN too, and OAUTHBEARER if it is set up";
        /// Where an issuer of tokens publishes its keys, as `https://…` or `file:/…`: clients may log in by OAUTHBEARER with tokens that
        /// it has signed. They are read again each hour, and when a token names another key.
        "sasl.oauthbearer.jwks.endpoint.url" sasl_oauthbearer_jwks_endpoint_url: Option<String> = "";
        /// A PEM file of the authorities by which that server is trusted.
        "sasl.oauthbearer.jwks.ca" sasl_oauthbearer_jwks_ca: Option<PathBuf> = "", shown "those of the system";
        /// For whom tokens have to be: one of these must be in their `aud`.
        "sasl.oauthbearer.expected.audience" sasl_oauthbearer_expected_audience: Option<String> = "";
        /// By whom tokens have to be: their `iss`.
        "sasl.oauthbearer.expected.issuer" sasl_oauthbearer_expected_issuer: Option<String> = "";
        /// What in a token names the user.
        "sasl.oauthbearer.sub.claim.name" sasl_oauthbearer_sub_claim_name: String = "sub";
        /// How far the clocks of this node and of the issuer may differ, in seconds.
        "sasl.oauthbearer.clock.skew.seconds" sasl_oauthbearer_clock_skew_seconds: u32 = "30" in 0..=3_600;
        /// After how long clients have to log in again, in milliseconds; they do so by themselves. 0 asks for none (KIP-368).
        "connections.max.reauth.ms" connections_max_reauth_ms: u64 = "0" in 0..=LONG;
        /// How long a client waits for the answer that it is not let in, in milliseconds.
        "connection.failed.authentication.delay.ms" connection_failed_authentication_delay_ms: u64 = "100" in 0..=INT;
        /// Who may do everything whatever ACLs say, as `User:alice;User:bob`.
        "super.users" super_users: Option<String> = "";
        /// Kafka's name for having ACLs decide where there is no secret. Only its `StandardAuthorizer` can be meant.
        "authorizer.class.name" authorizer_class_name: Option<String> = "";
        /// Whether everybody may do everything with what no ACL names.
        "allow.everyone.if.no.acl.found" allow_everyone_if_no_acl_found: bool = "false";
        /// A PEM file with the certificate that clients are shown, and behind it those that vouch for it. Clients then speak TLS, and
        /// set `security.protocol=SSL`. The file is read again when it changes.
        "tls.cert" tls_cert: Option<PathBuf> = "";
        /// A PEM file with the key of that certificate, without a password.
        "tls.key" tls_key: Option<PathBuf> = "";
        /// A PEM file of authorities. Each client has to show a certificate of theirs, whose subject is its user.
        "tls.client.ca" tls_client_ca: Option<PathBuf> = "";
        /// A PEM file with both the certificate and its key, for listeners with the protocol SSL.
        "ssl.keystore.location" ssl_keystore_location: Option<PathBuf> = "";
        /// The format of that file. Others than PEM stop the start, which says what converts them.
        "ssl.keystore.type" ssl_keystore_type: StoreType = "PEM";
        /// The certificate itself in PEM form, in place of a file.
        "ssl.keystore.certificate.chain" ssl_keystore_certificate_chain: Option<Secret> = "";
        /// Its key itself in PEM form, in place of a file.
        "ssl.keystore.key" ssl_keystore_key: Option<Secret> = "";
        /// A PEM file of the authorities whose certificates clients may show.
        "ssl.truststore.location" ssl_truststore_location: Option<PathBuf> = "";
        /// The format of that file, as with `ssl.keystore.type`.
        "ssl.truststore.type" ssl_truststore_type: StoreType = "PEM";
        /// The authorities themselves in PEM form, in place of a file.
        "ssl.truststore.certificates" ssl_truststore_certificates: Option<Secret> = "";
        /// Whether clients show certificates. With `requested` whoever shows none is `User:ANONYMOUS`.
        "ssl.client.auth" ssl_client_auth: Option<ClientAuth> = "", shown "`required` with `tls.client.ca`, otherwise `none`";
        /// Which user a certificate's subject stands for: `RULE:pattern/replacement/` with `L` or `U` behind it for small or capital
        /// letters, or `DEFAULT` for the subject itself, separated by commas. The first pattern that matches the whole subject counts.
        /// Where none does, the client is refused.
        "ssl.principal.mapping.rules" ssl_principal_mapping_rules: PrincipalRules = "DEFAULT";
        /// The versions of TLS that clients may speak.
        "ssl.enabled.protocols" ssl_enabled_protocols: String = "TLSv1.2,TLSv1.3";
        /// The ciphers that clients may use, by Java's names. Those that Chronik lacks are passed over.
        "ssl.cipher.suites" ssl_cipher_suites: Option<String> = "", shown "all that are secure";
    }
    "Topics" {
        /// The partitions of a topic that is created without saying how many.
        "num.partitions" num_partitions: i32 = "3" in 1..=INT;
        /// The replicas of each partition of a topic that is created without saying how many; never more than there
        /// are nodes.
        "replication.factor" replication_factor: i16 = "3" in 1..=32_767, alias "default.replication.factor";
        /// How many replicas must have a record before a producer with `acks=all` is told so.
        "min.insync.replicas" min_insync_replicas: i32 = "1" in 1..=INT;
        /// Whether partitions go back to their first replica by themselves, some seconds after that is in service and in sync
        /// again. `kafka-leader-election.sh` gives them back where this is off.
        "auto.leader.rebalance.enable" auto_leader_rebalance_enable: bool = "true";
        /// How long a replica may be behind its leader before it leaves the ISR, in milliseconds.
        "replica.lag.time.max.ms" replica_lag_time_max_ms: u64 = "30000" in 1..=LONG;
        /// How long a leader may hold the fetch of a follower while there is nothing new, in milliseconds.
        "replica.fetch.wait.max.ms" replica_fetch_wait_max_ms: i32 = "500" in 1..=INT;
        /// What a follower takes of one partition at a time, in bytes; a single batch that is larger is still taken.
        "replica.fetch.max.bytes" replica_fetch_max_bytes: i32 = "1048576" in 1..=INT;
        /// What a follower takes at a time, in bytes; a single batch that is larger is still taken. The default is lowered so that
        /// the fetches from all leaders fit a sixteenth of `memory.bytes`.
        "replica.fetch.response.max.bytes" replica_fetch_response_max_bytes: i32 = "10485760" in 1..=INT;
        /// How long a follower waits for a silent leader, beyond `replica.fetch.wait.max.ms`, before it reconnects, in milliseconds.
        /// An unreachable host is detected within a few seconds regardless.
        "replica.socket.timeout.ms" replica_socket_timeout_ms: u64 = "30000" in 1..=INT;
        /// Whether a topic that a client asks for and that does not exist is created.
        "auto.create.topics.enable" auto_create_topics_enable: bool = "true";
        /// Whether clients may delete topics.
        "delete.topic.enable" delete_topic_enable: bool = "true";
        /// The largest record batch that a producer may send, in bytes, as it is stored.
        "message.max.bytes" message_max_bytes: i32 = "1048588" in 0..=INT;
        /// How batches are stored: as the producer compressed them (`producer`), without compression (`uncompressed`), or
        /// with one codec.
        "compression.type" compression_type: CompressionType = "producer";
        /// The level of gzip where `compression.type` has the broker compress, 1 to 9. -1 leaves it to gzip.
        "compression.gzip.level" compression_gzip_level: i32 = "-1" in -1..=9;
        /// The level of lz4 where `compression.type` has the broker compress.
        "compression.lz4.level" compression_lz4_level: i32 = "9" in 1..=17;
        /// The level of zstd where `compression.type` has the broker compress.
        "compression.zstd.level" compression_zstd_level: i32 = "3" in -131_072..=22;
        /// Whether a replica that was not in sync may lead when no other is left, at the price of losing records.
        "unclean.leader.election.enable" unclean_leader_election_enable: bool = "false";
        /// Whether record timestamps are the producer's (`CreateTime`) or the broker's (`LogAppendTime`).
        "log.message.timestamp.type" log_message_timestamp_type: TimestampType = "CreateTime";
        /// How far before the broker's clock a record's timestamp may lie, in milliseconds.
        "log.message.timestamp.before.max.ms" log_message_timestamp_before_max_ms: i64 = "9223372036854775807" in 0..=LONG;
        /// How far after the broker's clock a record's timestamp may lie, in milliseconds.
        "log.message.timestamp.after.max.ms" log_message_timestamp_after_max_ms: i64 = "3600000" in 0..=LONG;
        /// How long a producer that sends nothing is remembered, for telling its duplicates, in milliseconds.
        "producer.id.expiration.ms" producer_id_expiration_ms: i32 = "86400000" in 1..=INT;
    }
    "Groups" {
        /// How long a group that was empty waits for more members after the first, in milliseconds.
        "group.initial.rebalance.delay.ms" group_initial_rebalance_delay_ms: u64 = "3000" in 0..=INT;
        /// The shortest session timeout that a member may ask for, in milliseconds.
        "group.min.session.timeout.ms" group_min_session_timeout_ms: i32 = "6000" in 1..=INT;
        /// The longest session timeout that a member may ask for, in milliseconds.
        "group.max.session.timeout.ms" group_max_session_timeout_ms: i32 = "1800000" in 1..=INT;
        /// The most members of one group.
        "group.max.size" group_max_size: usize = "2147483647" in 1..=INT;
        /// The longest metadata that may be committed with an offset.
        "offset.metadata.max.bytes" offset_metadata_max_bytes: usize = "4096" in 0..=INT;
        /// How long a request of a group waits for what it writes to be replicated, in milliseconds.
        "offsets.commit.timeout.ms" offsets_commit_timeout_ms: u64 = "5000" in 1..=INT;
        /// How long the offsets of a group are kept once it has no members, in minutes.
        "offsets.retention.minutes" offsets_retention_minutes: i32 = "10080" in 1..=INT;
        /// How often to look for offsets that are kept no longer, in milliseconds.
        "offsets.retention.check.interval.ms" offsets_retention_check_interval_ms: u64 = "600000" in 1..=LONG;
        /// The partitions of `__consumer_offsets`. It is created when the first group is looked for, and the number
        /// must not change afterwards.
        "offsets.topic.num.partitions" offsets_topic_num_partitions: i32 = "50" in 1..=INT;
        /// The replicas of each partition of `__consumer_offsets`; never more than there are nodes.
        "offsets.topic.replication.factor" offsets_topic_replication_factor: i16 = "3" in 1..=32_767;
        /// The size of the segments of `__consumer_offsets`, in bytes.
        "offsets.topic.segment.bytes" offsets_topic_segment_bytes: i32 = "104857600" in 1_048_576..=INT;
    }
    "Transactions" {
        /// The longest timeout that a producer may ask for, in milliseconds. A transaction that takes longer than its timeout is
        /// aborted.
        "transaction.max.timeout.ms" transaction_max_timeout_ms: i32 = "900000" in 1..=INT;
        /// After how long without a transaction a transactional id is forgotten, in milliseconds.
        "transactional.id.expiration.ms" transactional_id_expiration_ms: i32 = "604800000" in 1..=INT;
        /// How often to look for such ids, in milliseconds.
        "transaction.remove.expired.transaction.cleanup.interval.ms" transaction_remove_expired_transaction_cleanup_interval_ms: u64 = "3600000" in 1..=INT;
        /// The partitions of `__transaction_state`. It is created when the first transactional id is looked for, and the number
        /// must not change afterwards.
        "transaction.state.log.num.partitions" transaction_state_log_num_partitions: i32 = "50" in 1..=INT;
        /// The replicas of each partition of `__transaction_state`; never more than there are nodes.
        "transaction.state.log.replication.factor" transaction_state_log_replication_factor: i16 = "3" in 1..=32_767;
        /// How many of them must be in sync for transactions to go on.
        "transaction.state.log.min.isr" transaction_state_log_min_isr: i32 = "2" in 1..=INT;
        /// The size of the segments of `__transaction_state`, in bytes.
        "transaction.state.log.segment.bytes" transaction_state_log_segment_bytes: i32 = "104857600" in 1_048_576..=INT;
    }
    "Storage" {
        /// What becomes of old data: `delete` removes it, `compact` keeps the newest record of each key, and
        /// `compact,delete` does both.
        "log.cleanup.policy" log_cleanup_policy: CleanupPolicies = "delete";
        /// How long records are kept, in milliseconds; -1 keeps them for ever. Comes before the same in minutes.
        "log.retention.ms" log_retention_ms: Option<i64> = "" in -1..=LONG, shown "log.retention.minutes";
        /// How long records are kept, in minutes; -1 keeps them for ever. Comes before the same in hours.
        "log.retention.minutes" log_retention_minutes: Option<i32> = "" in -1..=INT, shown "log.retention.hours";
        /// How long records are kept, in hours; -1 keeps them for ever.
        "log.retention.hours" log_retention_hours: i32 = "168" in -1..=INT;
        /// How much of a partition is kept, in bytes; -1 sets no limit.
        "log.retention.bytes" log_retention_bytes: i64 = "-1" in -1..=LONG;
        /// How often to look for data that is kept no longer, in milliseconds.
        "log.retention.check.interval.ms" log_retention_check_interval_ms: u64 = "300000" in 1..=LONG;
        /// How long a disk operation may make no progress before the disk counts as stalled, in milliseconds. The node then reports
        /// not ready, and other in-sync replicas take over its partitions until the disk responds again.
        "disk.stall.timeout.ms" disk_stall_timeout_ms: u64 = "10000" in 1_000..=LONG;
        /// A segment file of this many bytes is followed by a new one.
        "log.segment.bytes" log_segment_bytes: i32 = "1073741824" in 1_048_576..=INT;
        /// A segment with records is followed by a new one after this time, in milliseconds. Comes before the same in
        /// hours.
        "log.roll.ms" log_roll_ms: Option<i64> = "" in 1..=LONG, shown "log.roll.hours";
        /// A segment with records is followed by a new one after this time, in hours.
        "log.roll.hours" log_roll_hours: i32 = "168" in 1..=INT;
        /// By how much at most the time of rolling is varied, in milliseconds. Comes before the same in hours.
        "log.roll.jitter.ms" log_roll_jitter_ms: Option<i64> = "" in 0..=LONG, shown "log.roll.jitter.hours";
        /// By how much at most the time of rolling is varied, in hours.
        "log.roll.jitter.hours" log_roll_jitter_hours: i32 = "0" in 0..=INT;
        /// How many bytes of log lie between two entries of an index.
        "log.index.interval.bytes" log_index_interval_bytes: i32 = "4096" in 0..=INT;
        /// The largest index file, in bytes.
        "log.index.size.max.bytes" log_index_size_max_bytes: i32 = "10485760" in 4..=INT;
        /// How long the file of a removed segment stays, in milliseconds.
        "log.segment.delete.delay.ms" log_segment_delete_delay_ms: i64 = "60000" in 0..=LONG;
        /// After how many records a partition is synced to disk.
        "log.flush.interval.messages" log_flush_interval_messages: i64 = "9223372036854775807" in 1..=LONG;
        /// After how long a partition is synced to disk, in milliseconds. Unset, the operating system decides.
        "log.flush.interval.ms" log_flush_interval_ms: Option<i64> = "" in 0..=LONG, shown "never";
        /// Whether compacted topics are cleaned.
        "log.cleaner.enable" log_cleaner_enable: bool = "true";
        /// The threads that clean compacted topics.
        "log.cleaner.threads" log_cleaner_threads: usize = "1" in 1..=1024;
        /// How long the cleaner rests when there is nothing to clean, in milliseconds.
        "log.cleaner.backoff.ms" log_cleaner_backoff_ms: u64 = "15000" in 0..=LONG;
        /// The memory for the keys of what is being cleaned, over all threads, in bytes. The default is lowered to a sixteenth of
        /// `memory.bytes`.
        "log.cleaner.dedupe.buffer.size" log_cleaner_dedupe_buffer_size: u64 = "134217728" in 0..=LONG;
        /// The memory for reading and writing what is being cleaned, over all threads, in bytes.
        "log.cleaner.io.buffer.size" log_cleaner_io_buffer_size: usize = "524288" in 0..=INT;
        /// How full the memory for keys may become.
        "log.cleaner.io.buffer.load.factor" log_cleaner_io_buffer_load_factor: f64 = "0.9" in 0..=1;
        /// How much the cleaner may read and write, in bytes per second.
        "log.cleaner.io.max.bytes.per.second" log_cleaner_io_max_bytes_per_second: f64 = "1.7976931348623157e308" in 0..=LONG;
        /// The share of a compacted partition that must be uncleaned before it is cleaned.
        "log.cleaner.min.cleanable.ratio" log_cleaner_min_cleanable_ratio: f64 = "0.5" in 0..=1;
        /// How long a record of a compacted topic stays uncleaned at least, in milliseconds.
        "log.cleaner.min.compaction.lag.ms" log_cleaner_min_compaction_lag_ms: i64 = "0" in 0..=LONG;
        /// How long a record of a compacted topic stays uncleaned at most, in milliseconds.
        "log.cleaner.max.compaction.lag.ms" log_cleaner_max_compaction_lag_ms: i64 = "9223372036854775807" in 1..=LONG;
        /// How long delete markers of compacted topics are kept, in milliseconds.
        "log.cleaner.delete.retention.ms" log_cleaner_delete_retention_ms: i64 = "86400000" in 0..=LONG;
        /// How often everything on the disk is read and held against its checksums, in milliseconds, beginning at start.
        /// What is damaged there is repaired with what another replica has.
        "log.scrub.interval.ms" log_scrub_interval_ms: u64 = "86400000" in 1..=LONG;
        /// How much is read for that, in bytes per second.
        "log.scrub.max.bytes.per.second" log_scrub_max_bytes_per_second: f64 = "16777216" in 1..=LONG;
        /// The threads that check partitions at start.
        "num.recovery.threads.per.data.dir" num_recovery_threads_per_data_dir: usize = "2" in 1..=1024;
    }
    "Diagnostics" {
        /// What is logged: a level (`error`, `warn`, `info`, `debug`, `trace`, `off`) or a list such as
        /// `info,chronik_log=debug`.
        "log" log: LogFilter = "info";
        /// How log lines look: `text`, in Kafka's layout, or `json`, one object a line.
        "log.format" log_format: LogFormat = "text";
    }
}

/// What a change at run time does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunTimeChange {
    /// It is in force at once.
    AtOnce,
    /// It is in force from the next start on.
    AtNextStart,
    /// It is accepted, as by Kafka, and changes nothing.
    Accepted,
}

/// What can be changed at run time and is in force from the next start on.
const CHANGED_AT_NEXT_START: &[&str] =
    &["log.cleaner.threads", "num.recovery.threads.per.data.dir", "producer.id.expiration.ms"];

/// What Kafka changes at run time, and is settled here before anything is known of that.
const ACCEPTED_AT_RUN_TIME: &[&str] = &["num.network.threads"];

/// What can be changed at run time beside the defaults of topic configs.
const CHANGED_AT_ONCE: &[&str] = &[
    "cluster.balance.enabled",
    "cluster.move.bytes.per.second",
    "cluster.replace.after.ms",
    "log.cleaner.backoff.ms",
    "log.cleaner.dedupe.buffer.size",
    "log.cleaner.io.buffer.load.factor",
    "log.cleaner.io.buffer.size",
    "log.cleaner.io.max.bytes.per.second",
    "max.connection.creation.rate",
    "max.connections",
    "max.connections.per.ip",
    "max.group.members.bytes",
    "max.group.offsets.bytes",
    "max.groups",
    "max.producer.states",
    "max.producers.per.partition",
    "max.request.memory.bytes",
    "max.transactional.ids",
];

impl OptionSpec {
    /// The environment variable that sets it.
    pub fn env_name(&self) -> String {
        env_name(self.name)
    }

    /// The command-line flag that sets it, without its dashes.
    pub fn flag_name(&self) -> String {
        flag_name(self.name)
    }

    /// Whether its value is shown to nobody.
    pub fn is_secret(&self) -> bool {
        self.value_type == ValueType::Secret
    }

    /// What a value should look like.
    pub fn form(&self) -> String {
        self.value_type.form(self.range)
    }

    /// The text of `doc` on one line.
    pub fn doc_line(&self) -> String {
        self.doc.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// What a change at run time does; `None` where there can be none.
    pub fn run_time_change(&self) -> Option<RunTimeChange> {
        let is_behind_topics = || TOPIC_CONFIGS.iter().any(|def| def.broker_synonym == Some(self.name));
        if CHANGED_AT_ONCE.contains(&self.name) || is_behind_topics() {
            Some(RunTimeChange::AtOnce)
        } else if CHANGED_AT_NEXT_START.contains(&self.name) {
            Some(RunTimeChange::AtNextStart)
        } else if ACCEPTED_AT_RUN_TIME.contains(&self.name) {
            Some(RunTimeChange::Accepted)
        } else {
            None
        }
    }

    /// The default as the documentation shows it.
    pub fn default_text(&self) -> &'static str {
        match self.default_shown {
            Some(shown) => shown,
            None if self.default.is_empty() => "none",
            None => self.default,
        }
    }
}

pub(super) fn env_name(name: &str) -> String {
    format!("CHRONIK_{}", name.to_ascii_uppercase().replace('.', "_"))
}

pub(super) fn flag_name(name: &str) -> String {
    name.replace('.', "-")
}

/// The setting of this name or alias.
pub fn option(name: &str) -> Option<&'static OptionSpec> {
    OPTIONS.iter().find(|spec| spec.name == name || spec.alias == Some(name))
}

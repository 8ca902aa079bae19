//! Derives the configuration of the broker, the logs and the network layer from the settings.

use chronik_broker::config::{
    BrokerConfig, BrokerConfigEntry, BrokerValues, ClusterNode, ConfigType, ExternalEndpoint, KraftConfig,
    Scope, is_kafka_broker_config,
};
use chronik_config::{SETTINGS, SettingDef, Settings, ValueType};
use chronik_log::{CleanerOptions, ManagerOptions};
use chronik_net::{Limits, SocketOptions};

use super::external::ExternalListeners;
use super::load::Origin;
use super::options::Config;
use super::peers::{Peer, is_loopback};
use crate::os::open_files::{FileShares, node_connections_per_peer};

/// The name of the listener that every node has.
const MAIN_LISTENER: &str = "PLAINTEXT";
/// The minimum of the topic config `segment.bytes`. Kafka starts with a smaller setting, and then fails to create the
/// topic.
const SEGMENT_BYTES_MIN: i32 = 1_048_576;
/// Settings that a standalone node reports as 1, because its topics get one replica. The configured value applies to
/// topics created once there are more nodes.
const REPLICATION_FACTORS: &[&str] = &["replication.factor", "offsets.topic.replication.factor"];

impl Config {
    /// Whether this is a container that gives `localhost` to its host's clients (ADR 65).
    pub(crate) fn advertises_localhost(&self) -> bool {
        !self.values.image.host_addresses.is_empty()
    }

    /// The broker's configuration. `kafka_port` is the port that was actually bound.
    pub fn broker(&self, kafka_port: u16) -> BrokerConfig {
        let mut settings = Settings::clone(self);
        settings.cluster_id = self.new_cluster_id();
        settings.schema_registry_port = self.registry_port();
        settings.share_coordinator_state_topic_segment_bytes = self.share_state_segment_bytes();
        BrokerConfig {
            settings: settings.into(),
            external_endpoints: self
                .external_listeners
                .iter()
                .flat_map(ExternalListeners::as_slice)
                .map(|listener| ExternalEndpoint {
                    listener: listener.name.clone(),
                    host: listener.advertised.as_ref().map(|(host, _)| host.clone()),
                    port: listener.advertised.as_ref().map_or(listener.port, |(_, port)| *port),
                })
                .collect(),
            has_kafka_defaults: self.values.has_kafka_source,
            recovers_quorum: self.quorum_recover.is_some(),
            cluster_nodes: self.cluster_nodes(),
            kraft: self.kraft.as_ref().map(|kraft| KraftConfig {
                roles: kraft.roles,
                main_listener: kraft.main.name.clone(),
                replication_protocol: self
                    .inter_broker_login(kraft)
                    .ok()
                    .flatten()
                    .map_or(0, |login| login.protocol_id()),
                starts_alone: kraft.starts_alone,
            }),
            advertised: self
                .advertise
                .as_ref()
                .map(|advertise| (advertise.host.clone(), advertise.port.unwrap_or(kafka_port))),
            localhost_clients: self.values.image.host_addresses.clone(),
            default_address: (
                self.kraft.as_ref().map_or("localhost", |kraft| &kraft.main.host).to_owned(),
                kafka_port,
            ),
            replication_address: self.replication_address(),
            build: chronik_metadata::Build {
                commit: chronik_cli::commit().map(str::to_owned),
                auto_finalizes: self.upgrade_auto_finalize,
                token_key: self.delegation_token_key().map(|key| key.fingerprint()),
                ..Default::default()
            },
            fetch_session_bytes_max: self.memory().fetch_sessions,
            response_record_bytes_max: self.memory().response_records,
            main_listener: self
                .values
                .listener_definition(None)
                .map_or_else(|| MAIN_LISTENER.to_owned(), |main| main.name),
            controller_listener: self.values.listeners().controller_name(),
            schema_cache_bytes_max: usize::try_from(self.memory().parsed_schemas).unwrap_or(usize::MAX),
            parked_batch_bytes_max: match self.queued_max_request_bytes {
                bytes @ 1.. => usize::try_from(bytes).unwrap_or(usize::MAX),
                _ => usize::try_from(self.memory().client_requests).unwrap_or(usize::MAX),
            },
            replica_fetch_max_bytes_grows: !self.values.is_set("replica.fetch.max.bytes"),
            replica_fetch_growth_bytes_max: self.replica_fetch_growth_bytes_max(),
            replica_fetchers: self.replica_fetchers(),
            replica_fetchers_follow_load: self.num_replica_fetchers.is_none(),
            security: self.security_config(),
            remote: self.remote(),
            topic_values: self.topic_values(),
            entries: self.in_kafkas_form(
                SETTINGS
                    .iter()
                    .filter(|spec| self.is_described(spec))
                    .map(|spec| self.entry(spec, kafka_port))
                    .chain(self.address_entries(kafka_port))
                    .collect(),
            ),
            // The ids of the disk are added when the data directory is opened.
            ..BrokerConfig::default()
        }
    }

    pub(super) fn share_state_segment_bytes(&self) -> i32 {
        self.share_coordinator_state_topic_segment_bytes.max(SEGMENT_BYTES_MIN)
    }

    /// Applies the dynamic configs that take effect at startup.
    pub fn apply_dynamic_configs(&mut self, values: &BrokerValues) {
        self.fit_cleaners_to(
            values.get_or("log.cleaner.dedupe.buffer.size", self.log_cleaner_dedupe_buffer_size),
        );
        let specs = SETTINGS.iter().filter(|spec| spec.scope == Scope::AfterRestart);
        let stored = specs.filter_map(|spec| Some((spec.name, values.get(spec.name)?)));
        self.settings = Settings::clone(self).with(stored).into();
    }

    fn cluster_nodes(&self) -> Vec<ClusterNode> {
        let node = |peer: Peer| ClusterNode {
            id: peer.id,
            host: peer.host,
            kafka_port: peer.kafka_port,
            raft_port: peer.raft_port,
        };
        self.known_nodes().into_iter().map(node).collect()
    }

    /// Divides the files that the process may open.
    pub(crate) fn file_shares(&self, open_files_max: Option<u64>) -> FileShares {
        FileShares::of(
            open_files_max.map(|max| max - self.bucket_files(max)),
            self.peer_count(),
            self.replica_fetchers(),
            self.registry_port().is_some(),
        )
    }

    /// The connection limits of a process that may open `open_files_max` files.
    pub fn limits(&self, open_files_max: Option<u64>) -> Limits {
        let by_files = self.file_shares(open_files_max).clients;
        let memory = self.memory();
        Limits {
            node_connections_max: node_connections_per_peer(self.replica_fetchers()) * self.peer_count(),
            connections_max: self.max_connections.min(by_files),
            connections_possible_max: by_files,
            connections_per_ip_overrides: self
                .max_connections_per_ip_overrides
                .clone()
                .map_or_default(|limits| limits.0),
            node_request_bytes_max: memory.node_requests,
            response_bytes_max: memory.response_records + memory.response_metadata,
            file_chunk_bytes_max: memory.file_chunks,
            ..Limits::from(&*self.settings)
        }
    }

    /// The log manager's options.
    pub fn manager_options(&self) -> ManagerOptions {
        ManagerOptions {
            tail_memory_bytes_max: self.memory().tail_rings,
            ..ManagerOptions::from(&*self.settings)
        }
    }

    /// The log cleaner's options. Keys are hashed with `hash_secret`.
    pub fn cleaner_options(&self, hash_secret: [u64; 2]) -> CleanerOptions {
        CleanerOptions { hash_secret, ..CleanerOptions::from(&*self.settings) }
    }

    /// The socket options of the listeners.
    pub fn socket_options(&self) -> SocketOptions {
        SocketOptions::from(&*self.settings)
    }

    /// The topic config defaults and the dynamic settings of features that are set explicitly on this node.
    fn topic_values(&self) -> BrokerValues {
        let is_read_by_name = |spec: &&SettingDef| match spec.scope {
            Scope::Dynamic => spec.topic.is_some() || spec.needs_bucket(),
            Scope::PerBroker | Scope::ClusterWide => true,
            Scope::Static | Scope::AfterRestart | Scope::Accepted => false,
        };
        let mut topic_values = BrokerValues::new();
        for spec in SETTINGS.iter().filter(is_read_by_name) {
            if self.values.is_set(spec.name) && !self.is_unused(spec) {
                let text = self.values.text_or_default(spec);
                let canonical = spec.allowed_values().normalize(spec.name, text);
                topic_values.insert(spec.name.to_owned(), canonical.unwrap_or_else(|_| text.to_owned()));
            }
        }
        if !self.log_cleanup_policy.delete && !self.log_cleanup_policy.compact {
            topic_values.insert("log.cleanup.policy".to_owned(), String::new());
        }
        for (name, text) in self.values.converted_units() {
            topic_values.insert(name.to_owned(), text);
        }
        topic_values
    }

    /// The address from which other nodes replicate: the inter-broker listener, or this node's entry in the
    /// peer list. If only this node's own list
    /// names it `localhost`, the others would reach themselves there, so they get the advertised address.
    fn replication_address(&self) -> Option<(String, u16)> {
        if let Some(kraft) = &self.kraft {
            return Some((kraft.inter_broker.host.clone(), kraft.inter_broker.port));
        }
        let own = self.own_address.as_ref()?;
        let is_found =
            !is_loopback(&own.host) || self.known_nodes().iter().all(|peer| is_loopback(&peer.host));
        is_found.then(|| (own.host.clone(), own.kafka_port))
    }

    /// This node's listeners, advertised listeners and log directory, under the names that Kafka's tools expect.
    fn address_entries(&self, kafka_port: u16) -> [BrokerConfigEntry; 3] {
        let values = &self.values;
        let external = || self.external_listeners.iter().flat_map(ExternalListeners::as_slice);
        let listener = |name: &str, host: &str, port: u16| {
            let host = if host.contains(':') && !host.starts_with('[') {
                format!("[{host}]")
            } else {
                host.to_owned()
            };
            format!("{name}://{host}:{port}")
        };
        // Kafka writes an empty host for the wildcard address.
        let bound = |host: &str| if host == "::" { String::new() } else { host.to_owned() };
        let own = listener(MAIN_LISTENER, &bound(&self.bind.0), kafka_port);
        let additional = external()
            .map(|one| listener(&one.name, &bound(one.bind.as_ref().unwrap_or(&self.bind.0)), one.port));
        let listeners = std::iter::once(own).chain(additional).collect::<Vec<_>>().join(",");
        let own = self
            .advertise
            .iter()
            .map(|address| listener(MAIN_LISTENER, &address.host, address.port.unwrap_or(kafka_port)));
        let additional = external()
            .filter_map(|one| one.advertised.as_ref().map(|(host, port)| listener(&one.name, host, *port)));
        let advertised = own.chain(additional).collect::<Vec<_>>().join(",");
        // If Kafka's own setting is in effect, show it as it was written.
        let as_written = |name: &str, made_of: &[&str]| {
            let is_in_force = made_of.iter().all(|setting| values.written(setting).name == name);
            values.kafka_listeners(name).filter(|_| is_in_force).map(str::to_owned)
        };
        let entry = |name: &str, value: String, made_of: &[&str], documentation: &str| BrokerConfigEntry {
            name: name.to_owned(),
            value: Some(value).filter(|value| !value.is_empty()),
            default: None,
            is_static: made_of.iter().any(|name| values.is_set(name)),
            is_sensitive: false,
            config_type: ConfigType::List,
            dynamic: None,
            documentation: documentation.to_owned(),
        };
        [
            entry(
                "listeners",
                as_written("listeners", &["bind", "kafka.port"]).unwrap_or(listeners),
                &["bind", "kafka.port", "external.listeners", "cluster.peers"],
                "The listeners of this broker, derived from bind, kafka.port and external.listeners.",
            ),
            entry(
                "advertised.listeners",
                as_written("advertised.listeners", &["advertise"]).unwrap_or(advertised),
                &["advertise", "external.listeners", "cluster.peers"],
                "The addresses advertised to clients, derived from advertise and external.listeners. If \
                 empty, a client is given the address that it connected to.",
            ),
            entry(
                "log.dirs",
                self.log_dirs_text(),
                &["data.dir"],
                "The log directories. A single one is the same as data.dir.",
            ),
        ]
    }

    fn entry(&self, spec: &SettingDef, kafka_port: u16) -> BrokerConfigEntry {
        let is_alone = self.cluster_join.is_none() && self.known_nodes().len() <= 1;
        let shown = |text: &str| {
            let is_clamped = is_alone && REPLICATION_FACTORS.contains(&spec.name);
            if is_clamped { "1".to_owned() } else { text.to_owned() }
        };
        BrokerConfigEntry {
            name: spec.alias.filter(|_| !is_kafka_broker_config(spec.name)).unwrap_or(spec.name).to_owned(),
            value: (self.actual_value(spec, kafka_port))
                .or_else(|| self.values.text(spec).filter(|_| !spec.is_secret()).map(shown)),
            default: Some(self.values.default_of(spec)).filter(|text| !text.is_empty()).map(shown),
            is_static: self.values.written(spec.name).origin != Origin::Default,
            is_sensitive: spec.is_secret(),
            config_type: match spec.value_type {
                ValueType::Boolean => ConfigType::Boolean,
                ValueType::Integer if spec.range.1 > i64::from(i32::MAX) => ConfigType::Long,
                ValueType::Integer => ConfigType::Int,
                ValueType::Peers
                | ValueType::Contacts
                | ValueType::ListOf(_)
                | ValueType::ExternalListeners => ConfigType::List,
                ValueType::Number => ConfigType::Double,
                ValueType::Secret => ConfigType::Password,
                ValueType::Text
                | ValueType::PrincipalRules
                | ValueType::Path
                | ValueType::Host
                | ValueType::Advertise
                | ValueType::LogFilter
                | ValueType::OneOf(_) => ConfigType::String,
            },
            dynamic: (spec.scope != Scope::Static).then(|| spec.allowed_values()),
            documentation: spec.doc_line(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use crate::config::{Command, load};

    fn config(flags: &[&str]) -> Config {
        let arguments = ["chronik-server"].iter().chain(flags).map(OsString::from);
        match load(arguments, [], |_| Ok(Vec::new())) {
            Ok(Command::Run(config)) => *config,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn topic_defaults_contain_only_explicit_settings() {
        let values = |flags: &[&str]| {
            let values = config(flags).broker(9092).topic_values;
            let shown = values.layers().flat_map(|(_, layer)| layer);
            shown.map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(values(&[]), "");
        assert_eq!(
            values(&["--log-retention-hours=1", "--message-max-bytes=5"]),
            "log.retention.ms=3600000 message.max.bytes=5"
        );
        assert_eq!(
            values(&["--log-retention-hours=1", "--log-retention-minutes=2"]),
            "log.retention.ms=120000"
        );
        assert_eq!(values(&["--log-retention-minutes=-1"]), "log.retention.ms=-1");
        assert_eq!(values(&["--log-retention-hours=1", "--log-retention-ms=7"]), "log.retention.ms=7");
        assert_eq!(
            values(&["--log-roll-hours=2", "--log-roll-jitter-hours=1"]),
            "log.roll.jitter.ms=3600000 log.roll.ms=7200000"
        );
    }

    #[test]
    fn dynamic_configs_are_described_with_their_ranges() {
        let broker = config(&["--remote-storage-url=file:///bucket"]).broker(9092);
        for spec in SETTINGS.iter().filter(|spec| spec.scope != Scope::Static) {
            let entry = broker.entries.iter().find(|entry| entry.name == spec.name);
            let allowed = entry.and_then(|entry| entry.dynamic);
            let is_unset_number = spec.default.is_empty() && spec.value_type == ValueType::Integer;
            let default = if is_unset_number { "5" } else { spec.default };
            let normalized = allowed.map(|allowed| allowed.normalize(spec.name, default));
            assert!(matches!(normalized, Some(Ok(_))), "{}: {normalized:?}", spec.name);
        }
        let fixed = broker.entries.iter().find(|entry| entry.name == "num.partitions");
        assert_eq!(fixed.and_then(|entry| entry.dynamic), None);
    }

    #[test]
    fn standalone_node_reports_a_replication_factor_of_one() {
        let shown = |flags: &[&str], name: &str| {
            let broker = config(flags).broker(9092);
            let entry = broker.entries.iter().find(|entry| entry.name == name).expect("there");
            (entry.value.clone().expect("set"), entry.is_static, broker.replication_factor)
        };
        for name in ["default.replication.factor", "offsets.topic.replication.factor"] {
            assert_eq!(shown(&[], name), ("1".to_owned(), false, 3));
            let peers = "--cluster-peers=a:1:2,b:1:2";
            let cluster = ["--cluster-enabled=true", peers, "--node-id=1", "--kafka-port=1"];
            assert_eq!(shown(&cluster, name), ("3".to_owned(), false, 3));
        }
        assert_eq!(
            shown(&["--replication-factor=2"], "default.replication.factor"),
            ("1".to_owned(), true, 2)
        );
    }

    #[test]
    fn described_values_are_those_in_effect() {
        let cluster = "--cluster-enabled --node-id=2 --cluster-peers=a:1:2,b:7:8";
        let secured = "--admin-password=p --tls-cert=c --tls-key=k --tls-client-ca=a";
        for (flags, name, value) in [
            (cluster, "log.dir", "./chronik-data-2"),
            (cluster, "kafka.port", "7"),
            (cluster, "raft.port", "8"),
            (cluster, "advertise", "b:7"),
            (secured, "security", "enforced"),
            (secured, "listener.security.protocol.map", "PLAINTEXT:SASL_SSL"),
            (secured, "ssl.client.auth", "requested"),
            (secured, "sasl.enabled.mechanisms", "SCRAM-SHA-512,SCRAM-SHA-256,PLAIN"),
            ("--num-replica-fetchers=99", "num.replica.fetchers", "16"),
        ] {
            let entries = config(&flags.split(' ').collect::<Vec<_>>()).broker(7).entries;
            let entry = entries.into_iter().find(|entry| entry.name == name);
            assert_eq!(entry.and_then(|entry| entry.value).as_deref(), Some(value), "{name}");
        }
    }

    #[test]
    fn an_ignored_password_is_described_without_its_value() {
        let file = b"sasl.oauthbearer.client.credentials.client.secret=hunter2\nqueued.max.requests=7\n";
        let arguments = ["chronik-server", "--properties=p"].map(OsString::from);
        let Ok(Command::Run(config)) = load(arguments, [], |_| Ok(file.to_vec())) else { panic!("refused") };
        let entries = config.broker(7).entries;
        assert!(!format!("{entries:?}").contains("hunter2"));
        let entry = |name: &str| entries.iter().find(|entry| entry.name.ends_with(name)).expect(name);
        assert!(entry("client.secret").is_sensitive);
        assert_eq!(entry("queued.max.requests").value.as_deref(), Some("7"));
    }

    #[test]
    fn only_kafkas_sources_select_kafkas_defaults() {
        assert!(!config(&["--num-partitions=1"]).broker(9092).has_kafka_defaults);
        assert!(config(&["--override", "num.partitions=1"]).broker(9092).has_kafka_defaults);
    }

    #[test]
    fn entries_use_kafkas_names() {
        let broker = config(&["--rack=r", "--advertise=h"]).broker(7);
        assert_eq!(broker.advertised, Some(("h".to_owned(), 7)));
        let entry = |name: &str| broker.entries.iter().find(|entry| entry.name == name).cloned();
        let rack = entry("broker.rack").expect("by Kafka's name");
        assert!(rack.is_static && rack.value.as_deref() == Some("r"));
        let retention = entry("log.retention.ms").expect("there");
        assert!(!retention.is_static && retention.value.is_none());
        assert_eq!(entry("num.partitions").expect("there").config_type, ConfigType::Int);
    }

    #[test]
    fn connection_limits_follow_settings_and_the_open_file_limit() {
        let limits = config(&["--queued-max-request-bytes=-1"]).limits(Some(1000));
        assert_eq!((limits.connections_max, limits.node_connections_max), (654, 0));
        assert!(limits.bytes_in_flight_max > u64::MAX / 4);
        assert_eq!(config(&["--max-connections=5"]).limits(None).connections_max, 5);
        assert_eq!(
            config(&["--socket-send-buffer-bytes=4096"]).socket_options().send_buffer_bytes,
            Some(4096)
        );
    }
}

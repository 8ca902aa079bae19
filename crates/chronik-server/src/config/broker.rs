//! Derives the configuration of the broker, the logs and the network layer from the settings.

use std::str::FromStr;

use chronik_broker::config::{
    AllowedValues, BalanceConfig, BrokerConfig, BrokerConfigEntry, BrokerValues, ClusterNode, ConfigType,
    DelegationTokenSettings, ExternalEndpoint, GroupConfig, KraftConfig, LogDirSettings, QuotaWindows, Scope,
    Setting, TOPIC_CONFIGS, TelemetrySettings, TransactionConfig, is_kafka_broker_config,
};
use chronik_log::{CleanerOptions, ManagerOptions, ScrubberOptions};
use chronik_net::{Limits, SocketOptions};
use chronik_security::DelegationTokenKey;
use chronik_types::DiskId;

use super::external::ExternalListeners;
use super::load::Origin;
use super::options::{Config, OPTIONS, OptionSpec};
use super::peers::{Peer, is_loopback};
use super::remote;
use super::value::ValueType;
use crate::os::open_files::{FileShares, node_connections_per_peer};

/// The name of the listener that every node has.
const MAIN_LISTENER: &str = "PLAINTEXT";
/// Milliseconds per minute.
const MINUTE_MS: i64 = 60_000;
/// Milliseconds per hour.
const HOUR_MS: i64 = 3_600_000;
/// Settings that a standalone node reports as 1, because its topics get one replica. The configured value applies to
/// topics created once there are more nodes.
const REPLICATION_FACTORS: &[&str] = &["replication.factor", "offsets.topic.replication.factor"];

impl Config {
    /// The broker's configuration. `kafka_port` is the port that was actually bound.
    pub fn broker(&self, kafka_port: u16) -> BrokerConfig {
        let delegation_tokens = DelegationTokenSettings::read(|name| self.text_of(name));
        BrokerConfig {
            node_id: self.node_id,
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
            // The real id is read when the data directory is opened.
            disk_id: DiskId::UNKNOWN,
            metadata_fingerprint: 0,
            recovers_quorum: self.quorum_recover.is_some(),
            votes_after_loss: self.vote_after_loss,
            cluster_nodes: self.cluster_nodes(),
            cluster_id: self.new_cluster_id(),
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
            cluster_voters_max: self.cluster_voters_max,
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
            rack: self.rack.clone(),
            build: chronik_metadata::Build {
                commit: chronik_cli::commit().map(str::to_owned),
                auto_finalizes: self.upgrade_auto_finalize,
                token_key: delegation_tokens
                    .secret_key
                    .as_ref()
                    .map(|key| DelegationTokenKey::new(key).fingerprint()),
                ..Default::default()
            },
            initial_format: chronik_metadata::FORMAT_VERSION_MAX,
            num_partitions: self.num_partitions,
            default_replication_factor: self.replication_factor,
            auto_create_topics_enable: self.auto_create_topics_enable,
            delete_topic_enable: self.delete_topic_enable,
            fetch_max_bytes: self.fetch_max_bytes,
            max_incremental_fetch_session_cache_slots: self.max_incremental_fetch_session_cache_slots,
            fetch_session_bytes_max: self.memory().fetch_sessions,
            response_record_bytes_max: self.memory().response_records,
            max_request_partition_size_limit: self.max_request_partition_size_limit,
            auto_leader_rebalance_enable: self.auto_leader_rebalance_enable,
            leader_imbalance_check_interval_ms: self
                .leader_imbalance_check_interval_seconds
                .map(|it| it.saturating_mul(1_000)),
            selects_replica_by_rack: self
                .replica_selector_class
                .as_ref()
                .is_some_and(|it| !it.eq_ignore_ascii_case("none")),
            controller_listener: self.values.listeners().controller_name(),
            delegation_tokens,
            log_dirs: LogDirSettings::read(|name| self.text_of(name)),
            telemetry: TelemetrySettings::read(|name| self.text_of(name)),
            schema_registry: self.schema_registry(),
            schema_cache_bytes_max: usize::try_from(self.memory().parsed_schemas).unwrap_or(usize::MAX),
            parked_batch_bytes_max: match self.queued_max_request_bytes {
                bytes @ 1.. => usize::try_from(bytes).unwrap_or(usize::MAX),
                _ => usize::try_from(self.memory().client_requests).unwrap_or(usize::MAX),
            },
            quota_windows: QuotaWindows::read(|name| self.text_of(name)),
            replica_lag_time_max_ms: self.replica_lag_time_max_ms,
            scrubber: ScrubberOptions {
                max_bytes_per_second: self.log_scrub_max_bytes_per_second,
                interval_ms: self.log_scrub_interval_ms,
            },
            replica_fetch_wait_max_ms: self.replica_fetch_wait_max_ms,
            replica_fetch_max_bytes: self.replica_fetch_max_bytes,
            replica_fetch_response_max_bytes: self.replica_fetch_response_max_bytes,
            replica_fetch_max_bytes_grows: !self.values.is_set("replica.fetch.max.bytes"),
            replica_fetch_growth_bytes_max: self.replica_fetch_growth_bytes_max(),
            num_replica_fetchers: self.replica_fetchers(),
            balance: BalanceConfig {
                is_enabled: self.cluster_balance_enabled,
                replace_after_ms: self.cluster_replace_after_ms,
                move_bytes_per_second: self.cluster_move_bytes_per_second,
                ..BalanceConfig::default()
            },
            groups: self.groups(),
            shares: self.shares(),
            consumer_protocol_enabled: self.group_coordinator_rebalance_protocols.consumer,
            streams_protocol_enabled: self.group_coordinator_rebalance_protocols.streams,
            offsets_topic_num_partitions: self.offsets_topic_num_partitions,
            offsets_topic_replication_factor: self.offsets_topic_replication_factor,
            offsets_topic_segment_bytes: self.offsets_topic_segment_bytes,
            transactions: TransactionConfig {
                transaction_max_timeout_ms: self.transaction_max_timeout_ms,
                transactional_id_expiration_ms: self.transactional_id_expiration_ms.into(),
                expiration_check_interval_ms: self.transaction_remove_expired_transaction_cleanup_interval_ms,
                ..TransactionConfig::default()
            },
            transaction_state_log_num_partitions: self.transaction_state_log_num_partitions,
            transaction_state_log_replication_factor: self.transaction_state_log_replication_factor,
            transaction_state_log_min_isr: self.transaction_state_log_min_isr,
            transaction_state_log_segment_bytes: self.transaction_state_log_segment_bytes,
            security: self.security_config(),
            remote: self.remote(),
            topic_values: self.topic_values(),
            entries: self.in_kafkas_form(
                OPTIONS
                    .iter()
                    .filter(|spec| self.is_described(spec))
                    .map(|spec| self.entry(spec))
                    .chain(self.address_entries(kafka_port))
                    .collect(),
            ),
        }
    }

    /// Applies the dynamic configs that take effect at startup.
    pub fn apply_dynamic_configs(&mut self, values: &BrokerValues) {
        fn take<T: FromStr>(values: &BrokerValues, name: &str, setting: &mut T) {
            if let Some(value) = values.get(name).and_then(|value| value.parse().ok()) {
                *setting = value;
            }
        }
        let mut dedupe_bytes = self.log_cleaner_dedupe_buffer_size;
        take(values, "log.cleaner.dedupe.buffer.size", &mut dedupe_bytes);
        self.fit_cleaners_to(dedupe_bytes);
        take(values, "log.cleaner.threads", &mut self.log_cleaner_threads);
        take(values, "num.recovery.threads.per.data.dir", &mut self.num_recovery_threads_per_data_dir);
        take(values, "producer.id.expiration.ms", &mut self.producer_id_expiration_ms);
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

    /// The group coordinator's configuration.
    fn groups(&self) -> GroupConfig {
        GroupConfig {
            group_min_session_timeout_ms: self.group_min_session_timeout_ms,
            group_max_session_timeout_ms: self.group_max_session_timeout_ms,
            group_initial_rebalance_delay_ms: self.group_initial_rebalance_delay_ms,
            disconnected_member_timeout_ms: u64::try_from(self.group_disconnected_member_timeout_ms).ok(),
            group_max_size: self.group_max_size,
            offsets_commit_timeout_ms: self.offsets_commit_timeout_ms,
            offset_metadata_bytes_max: self.offset_metadata_max_bytes,
            offsets_retention_ms: to_ms(self.offsets_retention_minutes, MINUTE_MS),
            offsets_retention_check_interval_ms: self.offsets_retention_check_interval_ms,
            consumer: self.consumer_groups(),
            share: self.share_groups(),
            streams: self.streams_groups(),
            ..GroupConfig::default()
        }
    }

    /// Divides the files that the process may open.
    pub(crate) fn file_shares(&self, open_files_max: Option<u64>) -> FileShares {
        FileShares::of(
            open_files_max,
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
            connections_per_ip_max: self.max_connections_per_ip,
            connections_per_ip_overrides: self
                .max_connections_per_ip_overrides
                .clone()
                .map(|limits| limits.0)
                .unwrap_or_default(),
            creation_rate_max: self.max_connection_creation_rate,
            frame_bytes_max: self.socket_request_max_bytes,
            // Unlimited is half of what a u64 holds, so that sums stay far from overflowing.
            bytes_in_flight_max: match self.queued_max_request_bytes {
                bytes @ 1.. => bytes.unsigned_abs(),
                _ => u64::MAX / 2,
            },
            node_request_bytes_max: memory.node_requests,
            response_bytes_max: memory.response_records + memory.response_metadata,
            file_chunk_bytes_max: memory.file_chunks,
            file_send: self.socket_sendfile,
            // A negative value disables the timeout.
            idle_ms_max: u64::try_from(self.connections_max_idle_ms).unwrap_or(i64::MAX.unsigned_abs()),
            ..Limits::default()
        }
    }

    /// The log manager's options.
    pub fn manager_options(&self) -> ManagerOptions {
        ManagerOptions {
            retention_check_interval_ms: self.log_retention_check_interval_ms,
            producer_id_expiration_ms: u64::try_from(self.producer_id_expiration_ms).unwrap_or(u64::MAX),
            tail_memory_bytes_max: self.memory().tail_rings,
            ..ManagerOptions::default()
        }
    }

    /// The log cleaner's options. Keys are hashed with `hash_secret`.
    pub fn cleaner_options(&self, hash_secret: [u64; 2]) -> CleanerOptions {
        CleanerOptions {
            thread_count: self.log_cleaner_threads,
            dedupe_buffer_bytes: usize::try_from(self.log_cleaner_dedupe_buffer_size).unwrap_or(usize::MAX),
            dedupe_buffer_load_factor: self.log_cleaner_io_buffer_load_factor,
            io_buffer_bytes: self.log_cleaner_io_buffer_size,
            io_max_bytes_per_second: self.log_cleaner_io_max_bytes_per_second,
            backoff_ms: self.log_cleaner_backoff_ms,
            hash_secret,
        }
    }

    /// The socket options of the listeners.
    pub fn socket_options(&self) -> SocketOptions {
        SocketOptions {
            backlog: self.socket_listen_backlog_size,
            send_buffer_bytes: u32::try_from(self.socket_send_buffer_bytes).ok(),
            receive_buffer_bytes: u32::try_from(self.socket_receive_buffer_bytes).ok(),
            ..SocketOptions::default()
        }
    }

    /// The retention time in milliseconds, from the finest of the three settings that is set.
    pub fn retention_ms(&self) -> i64 {
        self.log_retention_ms.unwrap_or_else(|| {
            match (self.log_retention_minutes, self.log_retention_hours) {
                (Some(minutes), _) => to_ms(minutes, MINUTE_MS),
                (None, hours) => to_ms(hours, HOUR_MS),
            }
        })
    }

    /// The segment roll time in milliseconds, from the finer of the two settings.
    pub fn roll_ms(&self) -> i64 {
        self.log_roll_ms.unwrap_or_else(|| to_ms(self.log_roll_hours, HOUR_MS))
    }

    /// The jitter of the roll time in milliseconds, from the finer of the two settings.
    pub fn roll_jitter_ms(&self) -> i64 {
        self.log_roll_jitter_ms.unwrap_or_else(|| to_ms(self.log_roll_jitter_hours, HOUR_MS))
    }

    /// The topic config defaults and the dynamic settings of features that are set explicitly on this node.
    fn topic_values(&self) -> BrokerValues {
        let mut topic_values: BrokerValues = TOPIC_CONFIGS
            .iter()
            .filter_map(|def| {
                let synonym = def.broker_synonym.filter(|synonym| self.values.is_set(synonym))?;
                let text = self.values.text(super::option(synonym).filter(|spec| !self.is_unused(spec))?)?;
                Some((synonym.to_owned(), def.normalize(text).unwrap_or_else(|_| text.to_owned())))
            })
            .collect();
        let is_read_by_name = |spec: &&OptionSpec| {
            (spec.section == remote::SECTION || Setting::find(spec.name).is_some())
                && spec.scope() != Scope::Static
                && TOPIC_CONFIGS.iter().all(|def| def.broker_synonym != Some(spec.name))
        };
        for spec in OPTIONS.iter().filter(is_read_by_name) {
            let text =
                self.values.text(spec).filter(|_| self.values.is_set(spec.name) && !self.is_unused(spec));
            if let Some(text) = text {
                topic_values.insert(spec.name.to_owned(), canonical(spec, text));
            }
        }
        if !self.log_cleanup_policy.delete && !self.log_cleanup_policy.compact {
            topic_values.insert("log.cleanup.policy".to_owned(), String::new());
        }
        let is_set = |names: &[&str]| names.iter().any(|name| self.values.is_set(name));
        if is_set(&["log.retention.minutes", "log.retention.hours"]) {
            topic_values.insert("log.retention.ms".to_owned(), self.retention_ms().to_string());
        }
        if is_set(&["log.roll.hours"]) {
            topic_values.insert("log.roll.ms".to_owned(), self.roll_ms().to_string());
        }
        if is_set(&["log.roll.jitter.hours"]) {
            topic_values.insert("log.roll.jitter.ms".to_owned(), self.roll_jitter_ms().to_string());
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

    fn entry(&self, spec: &OptionSpec) -> BrokerConfigEntry {
        let is_alone = self.cluster_join.is_none() && self.known_nodes().len() <= 1;
        let shown = |text: &str| {
            let is_clamped = is_alone && REPLICATION_FACTORS.contains(&spec.name);
            if is_clamped { "1".to_owned() } else { text.to_owned() }
        };
        BrokerConfigEntry {
            name: spec.alias.filter(|_| !is_kafka_broker_config(spec.name)).unwrap_or(spec.name).to_owned(),
            value: self.values.text(spec).filter(|_| !spec.is_secret()).map(shown),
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
            // The broker already knows the valid values of topic config defaults.
            dynamic: allowed(spec).filter(|_| spec.scope() != Scope::Static),
            documentation: spec.doc_line(),
        }
    }
}

/// A dynamic setting's value in the form in which a dynamic change stores it.
fn canonical(spec: &OptionSpec, text: &str) -> String {
    allowed(spec)
        .and_then(|allowed| allowed.normalize(spec.name, text).ok())
        .unwrap_or_else(|| text.to_owned())
}

/// The valid values of a dynamic config.
fn allowed(spec: &OptionSpec) -> Option<AllowedValues> {
    if spec.name == "max.connections.per.ip.overrides" {
        return Some(AllowedValues::AddressLimits);
    }
    if let Some(setting) = Setting::find(spec.name) {
        return Some(setting.allowed);
    }
    let (min, max) = spec.range;
    // At run time, 0 could lock out the client that would undo it.
    let min = if spec.name == "max.connections.per.ip" { 1 } else { min };
    match spec.value_type {
        ValueType::Boolean => Some(AllowedValues::Boolean),
        ValueType::Integer => Some(match (i32::try_from(min), i32::try_from(max)) {
            (Ok(min), Ok(max)) => AllowedValues::Int(min, max),
            _ => AllowedValues::Long(min, max),
        }),
        ValueType::OneOf(words) => Some(AllowedValues::OneOf(words)),
        ValueType::ListOf(words) => Some(AllowedValues::ListOf(words)),
        #[expect(clippy::cast_precision_loss, reason = "bounds are either small or mean unbounded")]
        ValueType::Number => {
            Some(AllowedValues::Double(min as f64, if max == i64::MAX { f64::MAX } else { max as f64 }))
        }
        ValueType::Text
        | ValueType::Secret
        | ValueType::PrincipalRules
        | ValueType::Path
        | ValueType::Host
        | ValueType::Advertise
        | ValueType::Peers
        | ValueType::Contacts
        | ValueType::ExternalListeners
        | ValueType::LogFilter => None,
    }
}

/// Converts minutes or hours to milliseconds; −1 is preserved.
fn to_ms(count: i32, unit_ms: i64) -> i64 {
    if count < 0 { -1 } else { i64::from(count).saturating_mul(unit_ms) }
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
    fn setting_defaults_match_topic_config_defaults() {
        let config = config(&[]);
        for def in TOPIC_CONFIGS {
            let Some(spec) = def.broker_synonym.and_then(crate::config::option) else { continue };
            let ours = match spec.name {
                "log.retention.ms" => config.retention_ms().to_string(),
                "log.roll.ms" => config.roll_ms().to_string(),
                "log.roll.jitter.ms" => config.roll_jitter_ms().to_string(),
                "log.flush.interval.ms" => i64::MAX.to_string(),
                _ => spec.default.to_owned(),
            };
            assert_eq!(ours, def.default, "{}", def.name);
        }
    }

    #[test]
    fn dynamic_configs_are_described_with_their_ranges() {
        let broker = config(&["--remote-storage-url=file:///bucket"]).broker(9092);
        for spec in OPTIONS.iter().filter(|spec| spec.scope() != Scope::Static) {
            let entry = broker.entries.iter().find(|entry| entry.name == spec.name);
            let allowed = entry.and_then(|entry| entry.dynamic);
            // The broker knows the valid values of topic config defaults.
            if TOPIC_CONFIGS.iter().any(|def| def.broker_synonym == Some(spec.name)) {
                continue;
            }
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
            (entry.value.clone().expect("set"), entry.is_static, broker.default_replication_factor)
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
    fn group_config_has_explicit_settings_and_kafkas_defaults() {
        assert_eq!(config(&[]).broker(1).groups, GroupConfig::default());
        let groups = config(&["--offsets-retention-minutes=2", "--group-max-size=3"]).broker(1).groups;
        assert_eq!((groups.offsets_retention_ms, groups.group_max_size), (120_000, 3));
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

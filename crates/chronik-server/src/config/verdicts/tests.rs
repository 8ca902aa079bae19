//! Checks each verdict against what loading a configuration does.

use std::ffi::OsString;
use std::io;

use chronik_config::{SettingDef, ValueType};

use super::*;
use crate::config::{Command, Config, load};

const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";

/// The honoured settings whose effect is not visible in `effect`. Other tests cover them.
const TESTED_ELSEWHERE: [&str; 14] = [
    // It is only validated; see `remote`.
    "remote.log.storage.system.enable",
    // In `sources`.
    "config.providers",
    // In `sasl` and `tests/security`.
    "sasl.jaas.config",
    "sasl.oauthbearer.allow.unverified.audience",
    "sasl.oauthbearer.allow.unverified.issuer",
    // In `kraft` and `tests/kraft`.
    "sasl.mechanism.controller.protocol",
    "sasl.mechanism.inter.broker.protocol",
    "security.inter.broker.protocol",
    // It applies only with a keytab; see `kerberos` and `tests/security`.
    "sasl.kerberos.principal.to.local.rules",
    // Only an empty value has an effect; see `config::tests`.
    "ssl.endpoint.identification.algorithm",
    // These are only validated, since a store's format is detected from its contents.
    "ssl.keymanager.algorithm",
    "ssl.keystore.type",
    "ssl.trustmanager.algorithm",
    "ssl.truststore.type",
];

/// Loads a `server.properties`.
fn loaded(properties: &str) -> Result<Config, String> {
    let read = |path: &std::path::Path| match path.to_str() {
        Some("p") => Ok(properties.as_bytes().to_vec()),
        Some("/proc/sys/kernel/hostname") => Ok(b"machine".to_vec()),
        _ => Err(io::ErrorKind::NotFound.into()),
    };
    match load(["chronik-server", "p"].map(OsString::from), [], read) {
        Ok(Command::Run(config)) => Ok(*config),
        Ok(other) => panic!("{other:?}"),
        Err(error) => Err(error.to_string()),
    }
}

/// Everything that the node's components receive from a configuration, without the descriptions of the settings.
fn effect(properties: &str) -> Result<String, String> {
    let config = loaded(properties)?;
    let mut broker = config.broker(config.kafka_port);
    broker.entries.clear();
    let storage = (
        config.manager_options(),
        config.cleaner_options([0; 2]),
        &config.data_dir,
        &config.metadata_log_dir,
    );
    let network = (config.limits(None), config.socket_options(), config.listener_settings());
    let cluster = (config.raft_timeouts(), &config.kraft, &config.own_address, &config.cluster_id);
    // `process` and `node` read these directly.
    let process = (
        config.num_network_threads,
        config.log_cleaner_enable,
        config.num_recovery_threads_per_data_dir,
        config.replica_socket_timeout_ms,
    );
    // The broker holds all settings, whether it uses them or not.
    let broker = format!("{broker:?}").replace(&format!("{:?}", broker.settings), "");
    Ok(format!("{broker} {storage:?} {network:?} {cluster:?} {process:?}"))
}

/// The configurations in which an honoured setting may have its effect.
fn contexts() -> [String; 7] {
    let quorum = "node.id=1\nlisteners=PLAINTEXT://a:1,OTHER://a:2,CONTROLLER://a:3\nnode.secret=0123456789abcdef0123456789abcdef\n\
                  listener.security.protocol.map=OTHER:PLAINTEXT,CONTROLLER:PLAINTEXT\n";
    [
        String::new(),
        "listeners=SSL://:1\nssl.keystore.location=/k\nssl.truststore.location=/t\n".to_owned(),
        "listeners=SASL_PLAINTEXT://:1\nadmin.password=p\nsasl.enabled.mechanisms=PLAIN,OAUTHBEARER\n\
         sasl.oauthbearer.jwks.endpoint.url=https://a/b\nsasl.oauthbearer.expected.audience=a\n\
         sasl.oauthbearer.expected.issuer=i\n"
            .to_owned(),
        format!("{quorum}controller.quorum.voters=1@a:3,2@b:3\n"),
        format!("{quorum}controller.quorum.bootstrap.servers=a:3,b:3\n"),
        quorum.to_owned(),
        "remote.storage.url=file:///bucket\n".to_owned(),
    ]
}

/// Values to try for an honoured setting.
fn samples(name: &str) -> Vec<String> {
    let fixed: &[&str] = match name {
        "advertised.listeners" | "listeners" => &["PLAINTEXT://b:7"],
        "authorizer.class.name" => &["org.apache.kafka.metadata.authorizer.StandardAuthorizer"],
        "controller.listener.names" | "inter.broker.listener.name" => &["OTHER"],
        "controller.quorum.bootstrap.servers" => &["a:3,b:3"],
        "controller.quorum.voters" => &["1@a:3,3@c:3"],
        "cordoned.log.dirs" => &["*"],
        "listener.security.protocol.map" => &["SSL:PLAINTEXT"],
        "max.connections.per.ip.overrides" => &["10.0.0.1:1"],
        "process.roles" => &["broker", "broker,controller"],
        "sasl.enabled.mechanisms" => &["PLAIN"],
        "sasl.oauthbearer.jwks.endpoint.url" => &["https://c/d"],
        "ssl.cipher.suites" => &["TLS_AES_128_GCM_SHA256"],
        "ssl.enabled.protocols" => &["TLSv1.3"],
        "ssl.principal.mapping.rules" => &["RULE:^CN=(.*)$/$1/"],
        _ => match SettingDef::find(name).map(|spec| spec.value_type) {
            Some(ValueType::Boolean) => &["true", "false"],
            Some(ValueType::Integer) | None => &["2", "5", "700", "4000", "6000", "50000", "200000000"],
            Some(ValueType::Number) => &["0.25"],
            Some(ValueType::OneOf(words) | ValueType::ListOf(words)) => words,
            Some(_) => &["sample"],
        },
    };
    fixed.iter().map(ToString::to_string).collect()
}

#[test]
fn every_kafka_config_has_exactly_one_verdict() {
    let names = || kafka_broker_configs().iter().copied();
    assert!(names().count() > 370);
    // The LZ4 level is a setting, since DescribeConfigs reports it.
    let wrong = names().filter(|name| is_honoured(name) == verdict(name).is_some());
    assert_eq!(wrong.collect::<Vec<_>>(), ["compression.lz4.level"]);
    for pattern in ROWS.iter().flat_map(|(patterns, _)| *patterns) {
        assert!(
            names().any(|name| name.starts_with(pattern.trim_end_matches('*'))),
            "{pattern} matches nothing"
        );
    }
}

#[test]
fn every_honoured_config_reaches_the_components() {
    let contexts = contexts().map(|context| (effect(&context), context));
    let has_effect = |name: &str| {
        contexts.iter().any(|(before, context)| {
            let changes = |value: &String| {
                effect(&format!("{context}{name}={value}")).is_ok_and(|after| Ok(after) != *before)
            };
            samples(name).iter().any(changes)
        })
    };
    let core = code_of(&["broker", "config", "controller", "coordinator"]);
    let is_read_directly = |name: &str| SettingDef::find(name).is_some_and(|def| reads_field(&core, def));
    let honoured = kafka_broker_configs()
        .iter()
        .copied()
        .filter(|name| verdict(name).is_none() && !is_read_directly(name));
    let without_effect: Vec<&str> =
        honoured.filter(|name| !TESTED_ELSEWHERE.contains(name) && !has_effect(name)).collect();
    assert_eq!(without_effect, [""; 0]);
}

/// The Rust code below a path, without tests and without the rows.
#[expect(clippy::disallowed_methods, reason = "the test reads the workspace's sources")]
fn code_in(path: &std::path::Path) -> String {
    let name = path.file_name().unwrap().to_string_lossy();
    if name.contains("tests") || name == "rows.rs" {
        String::new()
    } else if path.is_dir() {
        std::fs::read_dir(path).unwrap().map(|entry| code_in(&entry.unwrap().path())).collect()
    } else {
        let is_rust = path.extension().is_some_and(|it| it == "rs");
        let text = if is_rust { std::fs::read_to_string(path).unwrap() } else { String::new() };
        text.split("\nmod tests {").next().unwrap().to_owned()
    }
}

fn code_of(crates: &[&str]) -> String {
    let sources = crates.iter().map(|name| format!("{}/../chronik-{name}/src", env!("CARGO_MANIFEST_DIR")));
    sources.map(|path| code_in(path.as_ref())).collect()
}

fn reads_field(code: &str, def: &SettingDef) -> bool {
    code.contains(&format!(".{}", def.name.replace('.', "_")))
}

/// The components receive all settings, so only their code shows whether they use one.
#[test]
fn every_setting_is_read_by_its_field_or_its_name() {
    let code = code_of(&["broker", "config", "controller", "coordinator", "log", "net", "server"]);
    let is_read = |def: &SettingDef| {
        // A listener composes the names of its token settings.
        let name = def.name.trim_start_matches("sasl.oauthbearer.");
        reads_field(&code, def)
            || code.contains(&format!("{}\"", def.topic.map_or(name, |(topic, _)| topic)))
            || def.unit_of.is_some()
    };
    let unread = SETTINGS.iter().filter(|def| !is_read(def) && !TESTED_ELSEWHERE.contains(&def.name));
    assert_eq!(unread.map(|def| def.name).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn harmless_configs_cause_a_warning_and_change_nothing() {
    let is_harmless = |name: &&str| !is_honoured(name) && matches!(verdict(name), Some(Verdict::Harmless(_)));
    let names: Vec<&str> = kafka_broker_configs().iter().copied().filter(is_harmless).collect();
    for prefix in ["", "listener.name.plaintext.", "listener.name.plaintext.plain."] {
        let lines: Vec<String> = names.iter().map(|name| format!("{prefix}{name}=hunter2")).collect();
        let file = lines.join("\n");
        assert_eq!(effect(&file), effect(""));
        let config = loaded(&file).unwrap();
        assert_eq!(config.values.warnings().len(), names.len());
        assert!(
            config
                .values
                .warnings()
                .iter()
                .all(|line| !line.contains("hunter2") && !line.contains("not a setting"))
        );
    }
}

#[test]
fn refused_configs_prevent_startup_unless_they_have_kafkas_default() {
    for name in kafka_broker_configs() {
        let accepted = match verdict(name) {
            Some(Verdict::Refused { accepted, .. }) => accepted,
            Some(Verdict::Plugin) => &[],
            Some(Verdict::Harmless(_)) | None => continue,
        };
        for full_name in [(*name).to_owned(), format!("listener.name.plaintext.{name}")] {
            let error = loaded(&format!("{full_name}=other")).expect_err(name);
            assert!(error.starts_with(&format!("{full_name} in p")) && error.contains("remove"), "{error}");
            for value in accepted.iter().copied().chain(kafka_broker_default(name)).chain([""]) {
                let config = loaded(&format!("{full_name}={value}")).expect(name);
                assert_eq!(config.values.warnings(), [""; 0]);
            }
        }
    }
}

#[test]
fn kafkas_defaults_are_accepted_together() {
    let with_default = |name: &&str| Some(format!("{name}={}\n", kafka_broker_default(name)?));
    loaded(&kafka_broker_configs().iter().filter_map(with_default).collect::<String>()).unwrap();
}

#[test]
fn limit_for_one_listener_is_applied_or_refused() {
    let config = loaded("listener.name.plaintext.max.connections=5\nmax.connections=9").unwrap();
    assert_eq!(
        (config.listener_settings().unwrap()[0].connections_max, config.max_connections),
        (Some(5), 9)
    );
    for value in ["many", "-1"] {
        let error = loaded(&format!("listener.name.plaintext.max.connections={value}")).unwrap_err();
        assert!(error.contains("listener.name.plaintext.max.connections"), "{error}");
    }
    let error = loaded("listener.name.plaintext.max.connections.per.ip=5").unwrap_err();
    assert!(error.contains("set max.connections.per.ip instead"), "{error}");
    let unknown = loaded("listeners=PLAINTEXT://:1\nlistener.name.other.max.connections=5").unwrap();
    assert!(unknown.values.warnings()[0].contains("no listener of that name"));
    let protects =
        |name: &&str| is_honoured(name) && PROTECT_LISTENER.iter().any(|start| name.starts_with(start));
    for name in kafka_broker_configs().iter().copied().filter(protects) {
        let outcome = judge(&format!("listener.name.a.{name}"), "other", |_| None);
        assert!(matches!(outcome, Outcome::Honoured | Outcome::Refused { .. }), "{name}");
    }
    let jaas = format!("{PLAIN};");
    assert_eq!(judge("listener.name.a.plain.sasl.jaas.config", &jaas, |_| None), Outcome::Honoured);
}

#[test]
fn encryption_by_a_remote_storage_plugin_is_refused() {
    for properties in [
        "rsm.config.encryption.enabled=true",
        "rsm.config.encryption.enabled=TRUE\nremote.storage.url=file:///bucket",
        "remote.log.storage.manager.impl.prefix=aiven.\naiven.encryption.enabled=true",
    ] {
        let error = loaded(properties).unwrap_err();
        assert!(error.contains("encryption.enabled") && error.contains("server-side encryption"), "{error}");
    }
    loaded("rsm.config.encryption.enabled=false").unwrap();
}

#[test]
fn metric_reporters_warn_that_cruise_control_gets_no_metrics() {
    let config = loaded(
        "metric.reporters=com.linkedin.kafka.cruisecontrol.metricsreporter.CruiseControlMetricsReporter",
    )
    .unwrap();
    let [warning] = config.values.warnings() else { panic!("{:?}", config.values.warnings()) };
    assert!(
        warning.contains("Cruise Control gets none") && warning.contains("cluster.balance.enabled"),
        "{warning}"
    );
}

#[test]
fn kafkas_file_enables_follower_reads_only_with_a_selector() {
    let selects = |properties: &str| loaded(properties).unwrap().broker(1).selects_replica_by_rack();
    assert!(!selects("") && !selects("replica.selector.class=") && !selects("replica.selector.class=none"));
    assert!(selects("replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector"));
    let custom = loaded("replica.selector.class=com.example.Own").unwrap();
    assert!(
        custom.broker(1).selects_replica_by_rack()
            && custom.values.warnings()[0].contains("selected by rack")
    );
}

#[test]
fn misspelt_name_causes_a_warning_with_a_suggestion() {
    let config = loaded("num.partition=3").unwrap();
    assert!(
        config.values.warnings()[0].ends_with("did you mean num.partitions?"),
        "{:?}",
        config.values.warnings()
    );
}

/// The settings of the three files in the `config` directory of a Kafka 4 release.
#[test]
fn kafkas_sample_configurations_are_accepted() {
    let common = "controller.quorum.bootstrap.servers=localhost:9093\ncontroller.listener.names=CONTROLLER\n\
        num.network.threads=3\nnum.io.threads=8\nsocket.send.buffer.bytes=102400\nsocket.receive.buffer.bytes=102400\n\
        socket.request.max.bytes=104857600\nlog.dirs=/tmp/kraft-logs\nnum.partitions=1\n\
        num.recovery.threads.per.data.dir=2\noffsets.topic.replication.factor=1\n\
        share.coordinator.state.topic.replication.factor=1\nshare.coordinator.state.topic.min.isr=1\n\
        transaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\nlog.retention.hours=168\n\
        log.segment.bytes=1073741824\nlog.retention.check.interval.ms=300000\n";
    let broker = "inter.broker.listener.name=PLAINTEXT\nlistener.security.protocol.map=CONTROLLER:PLAINTEXT,\
        PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL\n";
    for own in [
        format!(
            "{broker}process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://:9092,CONTROLLER://:9093\n\
             advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093"
        ),
        format!(
            "{broker}process.roles=broker\nnode.id=2\nlisteners=PLAINTEXT://localhost:9092\n\
             advertised.listeners=PLAINTEXT://localhost:9092"
        ),
        "process.roles=controller\nnode.id=1\nlisteners=CONTROLLER://:9093\n\
         advertised.listeners=CONTROLLER://localhost:9093"
            .to_owned(),
    ] {
        let config = loaded(&format!("{common}{own}")).expect(&own);
        assert!(config.values.warnings().iter().all(|line| !line.contains("not a setting")));
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test reads the committed page")]
fn committed_documentation_matches_the_verdicts() {
    let committed =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/kafka-settings.md"));
    assert!(
        committed.is_ok_and(|text| text == markdown()),
        "docs/kafka-settings.md is out of date; regenerate it with \
         `cargo run -- config-docs --kafka > docs/kafka-settings.md`"
    );
}

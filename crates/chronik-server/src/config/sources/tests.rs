//! Tests of Kafka's sources: their precedence, the images' conventions and config providers.

mod containers;

use std::ffi::OsString;
use std::io;
use std::path::Path;

use chronik_broker::node::METADATA_DIR;
use chronik_config::SettingDef;
use chronik_disk::{Disk as _, RealDisk};

use crate::config::{Command, Config, load};

/// Paths with their contents.
type Files<'a> = &'a [(&'a str, &'a str)];

const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
const ENV_PROVIDER: &str = "org.apache.kafka.common.config.provider.EnvVarConfigProvider";
const SASL_LISTENER: &str = "KAFKA_LISTENERS=SASL_PLAINTEXT://:9092\nKAFKA_SASL_ENABLED_MECHANISMS=PLAIN";

/// Runs `load` with space-separated arguments and one variable per line.
fn run(arguments: &str, variables: &str, files: Files<'_>) -> Result<Command, String> {
    let arguments = std::iter::once("chronik-server").chain(arguments.split_whitespace()).map(OsString::from);
    let variables = variables.lines().filter_map(|line| line.trim_start().split_once('='));
    let read = |path: &Path| {
        let found = files.iter().find(|(name, _)| Path::new(name) == path);
        found.map(|(_, text)| text.as_bytes().to_vec()).ok_or(io::ErrorKind::NotFound.into())
    };
    load(arguments, variables.map(|(name, value)| (name.into(), value.into())), read)
        .map_err(|error| error.to_string())
}

#[track_caller]
fn config(arguments: &str, variables: &str, files: Files<'_>) -> Config {
    match run(arguments, variables, files) {
        Ok(Command::Run(config)) => *config,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn assert_refused(arguments: &str, variables: &str, files: Files<'_>, parts: &[&str]) {
    let message = run(arguments, variables, files).map(drop).expect_err(variables);
    assert!(parts.iter().all(|part| message.contains(part)) && !message.contains("hunter2"), "{message}");
}

/// The merged text of a setting, which may have a listener prefix.
fn text<'a>(config: &'a Config, name: &str) -> Option<&'a str> {
    let for_listener = || config.values.listener_setting(name).map(|(text, _)| text);
    SettingDef::find(name).and_then(|spec| config.values.text(spec)).or_else(for_listener)
}

#[test]
fn toml_file_gives_kafka_settings_their_verdicts_and_rejects_typos() {
    let harmless =
        "num.io.threads = 8\ninter.broker.protocol.version = '3.9'\nzookeeper.session.timeout.ms = 1";
    let loaded = config("--config c.toml", "", &[("c.toml", harmless)]);
    assert_eq!(loaded.values.warnings().iter().filter(|it| it.contains("c.toml has no effect")).count(), 3);
    assert_eq!(loaded.num_partitions, config("", "", &[]).num_partitions);
    for line in ["num.partition = 1", "create.topic.policy.class.name = 'a.B'"] {
        assert_refused("--config c.toml", "", &[("c.toml", line)], &["c.toml"]);
    }
    assert_refused("c.TOML", "", &[("c.TOML", "[num]\npartitions = 6")], &["--config c.TOML"]);
}

#[test]
fn each_source_overrides_the_ones_before_it() {
    let files = [("s.properties", "num.partitions=11"), ("c.toml", "num.partitions = 12")];
    let (mut arguments, mut variables) = (String::new(), "KAFKA_NODE_ID=1".to_owned());
    for (argument, variable, expected) in [
        ("", "", 1),
        ("s.properties", "", 11),
        ("--config c.toml", "", 12),
        ("", "KAFKA_NUM_PARTITIONS=13", 13),
        ("", "KAFKA_CFG_NUM_PARTITIONS=14", 14),
        ("", "CHRONIK_NUM_PARTITIONS=15", 15),
        ("--override num.partitions=2 --override=num.partitions=16", "", 16),
        ("--num-partitions 17", "", 17),
    ] {
        arguments = format!("{arguments} {argument}");
        variables = format!("{variables}\n{variable}");
        assert_eq!(config(&arguments, &variables, &files).num_partitions, expected);
    }
    let all = "s.properties, c.toml, KAFKA_* variables, KAFKA_CFG_* variables, CHRONIK_* variables, the command line";
    assert_eq!(config(&arguments, &variables, &files).values.sources().join(", "), all);
    assert_refused("--override hunter2", "", &[], &["NAME=VALUE"]);
}

#[test]
fn variables_of_a_client_change_nothing() {
    let client = "KAFKA_BOOTSTRAP_SERVERS=a:1\nKAFKA_NUM_PARTITIONS=9\nKAFKA_SASL_JAAS_CONFIG=x\nCLUSTER_ID=c\n\
                  KAFKA_SSL_KEYSTORE_CREDENTIALS=x\nKAFKA_CLIENT_USERS=a,b\nKAFKA_LISTENERS=\n\
                  KAFKA_OPTS=-Djava.security.auth.login.config=/client.conf\nCHRONIK_IMAGE=chronik:2";
    let given = config("", client, &[]);
    assert_eq!((given.num_partitions, &given.cluster_id), (3, &None));
    assert!(given.values.sources().is_empty() && given.values.warnings().is_empty());
    assert!(given.values.notes().iter().any(|note| note.starts_with("Ignoring KAFKA_NUM_PARTITIONS")));
    for defining in [
        "KAFKA_LISTENERS=PLAINTEXT://:1",
        "KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://a:1",
        "KAFKA_BROKER_ID=1",
        "KAFKA_CFG_NODE_ID=1",
        "KAFKA_ZOOKEEPER_CONNECT=z:2181",
        "CHRONIK_IMAGE=1",
    ] {
        assert_eq!(
            config("", &format!("{defining}\nKAFKA_NUM_PARTITIONS=9"), &[]).num_partitions,
            9,
            "{defining}"
        );
    }
    assert_eq!(config("", "CHRONIK_IMAGE=1\nKAFKA_BOOTSTRAP_SERVERS=a:1", &[]).num_partitions, 3);
}

#[test]
fn variables_that_are_not_settings_are_skipped_and_unknown_ones_cause_a_warning() {
    let skipped = "KAFKA_NODE_ID=1\nKAFKA_VERSION=4\nKAFKA_HEAP_OPTS=-Xmx1g\nKAFKA_JMX_PORT=1\nKAFKA_LOG4J_LOGGERS=a=b\n\
                   KAFKA_REST_HOST_NAME=h\nKAFKA_PORT=tcp://10.0.0.1:9092\nKAFKA_0_SERVICE_HOST=h\n\
                   KAFKA_PORT_9092_TCP_PORT=9092\nCHRONIK_PORT=tcp://10.0.0.1:9092\nCHRONIK_SERVICE_HOST=h\n\
                   CHRONIK_KAFKA_PORT=tcp://10.0.0.1:9092\nCHRONIK_BINARY=/b\nCHRONIK_RAFT_PORT=";
    assert_eq!(config("", skipped, &[]).values.warnings(), [""; 0]);
    assert!(run("client-properties", "CHRONIK_BINARY=/b", &[]).is_ok());
    let given = config("", "KAFKA_NODE_ID=1\nKAFKA_ADMIN_PASSWORD=hunter2", &[]);
    assert!(given.admin_password.is_none());
    assert_eq!(
        given.values.warnings(),
        ["KAFKA_ADMIN_PASSWORD has no effect: admin.password is not a Kafka broker setting"]
    );
}

#[test]
fn variable_names_and_values_are_converted_as_the_images_do() {
    let name = "listener.name.sasl_plaintext.plain.sasl.jaas.config";
    for variable in ["KAFKA_LISTENER_NAME_SASL__PLAINTEXT", "KAFKA_CFG_LISTENER_NAME_SASL_PLAINTEXT"] {
        let variables =
            format!("{SASL_LISTENER}\n{variable}_PLAIN_SASL_JAAS_CONFIG={PLAIN} user_a=\"\\u0062\";\r");
        assert_eq!(text(&config("", &variables, &[]), name), Some(&*format!("{PLAIN} user_a=\"b\";")));
    }
    let variable = "KAFKA_LISTENER_NAME_TC___0_MAX_CONNECTION_CREATION_RATE";
    let variables = format!(
        "KAFKA_LISTENERS=TC-0://:1\nKAFKA_LISTENER_SECURITY_PROTOCOL_MAP=TC-0:PLAINTEXT\n{variable}=x"
    );
    assert_refused("", &variables, &[], &[&format!("{variable} is 'x'")]);

    let multiline = [("KAFKA_NODE_ID", "1"), ("KAFKA_SSL_KEYSTORE_KEY", "a \\\r\n  b\nc\\nd\n")];
    let variables = multiline.map(|(name, value)| (name.into(), value.into()));
    let Ok(Command::Run(given)) = load([OsString::new()], variables, |_| Ok(Vec::new())) else { panic!() };
    assert_eq!(text(&given, "ssl.keystore.key"), Some("a b\nc\nd"));
}

#[test]
fn every_advertised_port_is_opened_without_listeners() {
    let variables = "KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://kafka:29092,HOST://[::1]:9094\n\
                     KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=HOST:PLAINTEXT";
    let given = config("", variables, &[]);
    assert_eq!((given.bind.0.as_str(), given.kafka_port), ("::", 29092));
    assert_eq!(given.external_listeners.unwrap().as_slice()[0].port, 9094);
    assert_eq!(config("p", "", &[("p", "advertised.listeners=PLAINTEXT://a:1")]).kafka_port, 9092);
}

#[test]
fn kafkas_sources_are_read_as_one_configuration() {
    let files = [("p", "log.dirs=/a, /a,\nnode.id=7\nlisteners=PLAINTEXT://:1,QUORUM://:2")];
    let variables = "KAFKA_BROKER_ID=07\nKAFKA_LOG_DIR=/b\nKAFKA_CONTROLLER_LISTENER_NAMES=QUORUM";
    let given = config("p", variables, &files);
    assert_eq!(
        (given.data_dir.as_path(), given.node_id.0, given.external_listeners.as_ref()),
        (Path::new("/a"), 7, None)
    );
    assert_refused("p", "KAFKA_BROKER_ID=8", &files, &["node.id in p is '7'", "KAFKA_BROKER_ID is '8'"]);
    assert_eq!(config("", "KAFKA_BROKER_ID=-1", &[]).node_id.0, 1);
    assert_eq!(config("", "KAFKA_BROKER_ID=-1\nKAFKA_NODE_ID=4", &[]).node_id.0, 4);
    for variable in ["KAFKA_LOG_DIRS", "KAFKA_LOG_DIR"] {
        let dirs = |more: &str| {
            let given = config("", &format!("KAFKA_NODE_ID=1\n{variable}=/a,/b\n{more}"), &[]);
            format!("{} {:?}", given.data_dir.display(), given.log_dirs())
        };
        assert_eq!(dirs(""), r#"/a ["/a", "/b"]"#);
        assert_eq!(dirs("KAFKA_METADATA_LOG_DIR=/m"), r#"/m ["/a", "/b"]"#);
        assert_eq!(dirs("KAFKA_METADATA_LOG_DIR=/b"), r#"/b ["/b", "/a"]"#);
        assert_eq!(dirs("CHRONIK_DATA_DIR=/c"), r#"/c ["/c"]"#);
        assert_refused(
            "",
            &format!("KAFKA_NODE_ID=1\n{variable}=/a,/a/b"),
            &[],
            &[variable, "one contains the other"],
        );
        let cordoned = format!("KAFKA_NODE_ID=1\n{variable}=/a,/b\nKAFKA_CORDONED_LOG_DIRS=/c");
        assert_refused("", &cordoned, &[], &["Missing entries : /c"]);
    }
}

#[test]
fn special_values_mean_what_they_mean_in_kafka() {
    let with = |lines: &str| config("p", "", &[("p", lines)]);
    let topic_default =
        |lines: &str, name: &str| with(lines).broker(1).topic_values.get(name).map(ToString::to_string);
    assert_eq!(with("log.retention.hours=-5").log_retention_ms, -1);
    assert_eq!(
        with("log.retention.ms=\nlog.retention.minutes=2\nlog.retention.hours=1").log_retention_ms,
        120_000
    );
    assert_eq!(with("log.retention.bytes=-2").log_retention_bytes, -1);
    assert!(!with("delete.topic.enable = true\ndelete.topic.enable : FALSE \t").delete_topic_enable);
    assert_eq!(topic_default("log.cleanup.policy=", "log.cleanup.policy").as_deref(), Some(""));
    let flush = "log.flush.interval.ms";
    assert_eq!(topic_default("log.flush.scheduler.interval.ms=5", flush).as_deref(), Some("5"));
    assert_eq!(
        topic_default("log.flush.scheduler.interval.ms=5\nlog.flush.interval.ms=6", flush).as_deref(),
        Some("6")
    );
    let limits =
        with("max.connections.per.ip=0\nmax.connections.per.ip.overrides=10.0.0.1:5, ::1:6").limits(None);
    assert_eq!(format!("{:?}", limits.connections_per_ip_overrides), "{10.0.0.1: 5, ::1: 6}");
}

#[test]
fn stray_line_of_a_private_key_is_not_logged() {
    let given = config("p", "", &[("p", "ssl.keystore.key=-----BEGIN PRIVATE KEY-----\nMIGHhunter2/x==")]);
    let [warning] = given.values.warnings() else { panic!("{:?}", given.values.warnings()) };
    assert!(warning.starts_with("A line in p is not a setting") && !warning.contains("hunter2"), "{warning}");
}

#[test]
fn memory_bytes_takes_units() {
    for (size, bytes) in [("512Mi", 512 << 20), ("2g", 2 << 30), ("1 GiB", 1 << 30), ("500MB", 500_000_000)] {
        assert_eq!(config("", &format!("CHRONIK_MEMORY_BYTES={size}"), &[]).memory_bytes, Some(bytes));
    }
    for size in ["1,5G", "Mi", "512X", "99999999999T", "512ö"] {
        assert_refused("", &format!("CHRONIK_MEMORY_BYTES={size}"), &[], &[size]);
    }
}

#[test]
fn zookeeper_configuration_starts_alone_unless_it_asks_for_replicas() {
    let zookeeper = "KAFKA_ZOOKEEPER_CONNECT=z:2181\nKAFKA_ZOOKEEPER_SESSION_TIMEOUT_MS=1\nKAFKA_BROKER_ID=1";
    let given = config("", &format!("{zookeeper}\nKAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR=1"), &[]);
    let [warning] = given.values.warnings() else { panic!("{:?}", given.values.warnings()) };
    assert!(warning.contains("KAFKA_ZOOKEEPER_CONNECT") && warning.contains("runs alone"), "{warning}");
    for topic in ["DEFAULT", "OFFSETS_TOPIC", "TRANSACTION_STATE_LOG"] {
        let variables = format!("{zookeeper}\nKAFKA_{topic}_REPLICATION_FACTOR=3");
        assert_refused("", &variables, &[], &[topic, "controller.quorum.voters"]);
        config("--cluster-enabled --cluster-peers=a:1:2,b:1:2", &variables, &[]);
    }
}

/// A data directory as an earlier release leaves it on a single node.
fn earlier_single_node() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let metadata = dir.path().join(METADATA_DIR);
    RealDisk.create_dir_all(&metadata).unwrap();
    RealDisk.replace_file(&metadata.join("wal-0000000001"), b"").unwrap();
    dir
}

#[test]
fn zookeeper_configuration_that_an_earlier_release_ran_alone_keeps_starting() {
    let dir = earlier_single_node();
    let file =
        format!("zookeeper.connect=z:2181\ndefault.replication.factor=3\nlog.dirs={}", dir.path().display());
    let given = config("s.properties", "", &[("s.properties", &file)]);
    assert!(given.values.warnings().iter().any(|warning| warning.contains("runs alone")));
}

#[test]
fn log_dirs_variable_does_not_hide_the_data_of_an_earlier_release() {
    let (earlier, filled, empty) =
        (earlier_single_node(), earlier_single_node(), tempfile::tempdir().unwrap());
    let unused = empty.path().join("unused");
    for (in_file, in_variable, expected) in [
        (earlier.path(), empty.path(), earlier.path()),
        (earlier.path(), filled.path(), filled.path()),
        (unused.as_path(), empty.path(), empty.path()),
    ] {
        let file = format!("log.dirs={}", in_file.display());
        let variables =
            format!("KAFKA_LISTENERS=PLAINTEXT://:9092\nKAFKA_LOG_DIRS={}", in_variable.display());
        let given = config("s.properties", &variables, &[("s.properties", &file)]);
        assert_eq!(given.data_dir, expected);
        let is_reported =
            given.values.warnings().iter().any(|line| line.contains("KAFKA_LOG_DIRS is ignored"));
        assert_eq!(is_reported, expected != in_variable);
    }
}

#[test]
fn controller_with_the_directory_of_an_earlier_single_node_is_told_to_use_an_empty_one() {
    let dir = earlier_single_node();
    let variables = format!(
        "KAFKA_NODE_ID=1\nKAFKA_PROCESS_ROLES=controller\nKAFKA_LISTENERS=CONTROLLER://:9093\n\
         KAFKA_CONTROLLER_QUORUM_VOTERS=1@a:9093\nKAFKA_LOG_DIRS={}",
        dir.path().display()
    );
    assert_refused("", &variables, &[], &["partitions of a single node", "use an empty directory"]);
}

#[test]
fn store_and_credentials_variables_name_files_in_the_secrets_directory() {
    let variables = "KAFKA_ADVERTISED_LISTENERS=SSL://a:9093\nKAFKA_SSL_KEYSTORE_FILENAME=k.jks\n\
                     KAFKA_SSL_KEYSTORE_CREDENTIALS=store\nKAFKA_SSL_KEY_CREDENTIALS=key\n\
                     KAFKA_SSL_TRUSTSTORE_FILENAME=t.jks\nCLUSTER_ID=c2hvcC1kZXYtY2x1c3Rlcg";
    let files = [("/etc/kafka/secrets/store", "\u{feff}hunter2\r\n"), ("/etc/kafka/secrets/key", "other")];
    let given = config("", variables, &files);
    for (name, expected) in [
        ("ssl.keystore.location", "/etc/kafka/secrets/k.jks"),
        ("ssl.truststore.location", "/etc/kafka/secrets/t.jks"),
        ("ssl.keystore.password", "hunter2"),
        ("ssl.key.password", "other"),
        ("cluster.id", "c2hvcC1kZXYtY2x1c3Rlcg"),
    ] {
        assert_eq!(text(&given, name), Some(expected), "{name}");
    }
    assert_refused("", variables, &files[..1], &["/etc/kafka/secrets/key", "KAFKA_SSL_KEY_CREDENTIALS"]);
}

#[test]
fn jaas_file_comes_from_the_jvm_options() {
    let server = format!("KafkaServer {{ {PLAIN} user_a=\"b\"; }};");
    let properties = "listeners=SASL_PLAINTEXT://:9092\nadmin.password=hunter2";
    let files = [("/j", server.as_str()), ("/client", "KafkaClient { };"), ("p", properties)];
    let options = |path: &str| format!("KAFKA_OPTS=-Da=b -Djava.security.auth.login.config={path} -Xss1m");
    let name = "java.security.auth.login.config";
    for path in ["/j", "\"/j\"", "=file:/j"] {
        assert_eq!(
            text(&config("", &format!("{SASL_LISTENER}\n{}", options(path)), &files), name),
            Some("/j")
        );
    }
    assert_eq!(text(&config("p", &options("/j"), &files), name), Some("/j"));
    assert_eq!(text(&config("p", &options("/client"), &files), name), None);
}

const BITNAMI: &str = "KAFKA_CFG_LISTENERS=CLIENT://:9092\nKAFKA_CFG_INTER_BROKER_LISTENER_NAME=CLIENT\n\
                       KAFKA_CLIENT_LISTENER_NAME=CLIENT\nKAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP=CLIENT:";

#[test]
fn bitnami_users_are_created_for_plain_and_scram() {
    let users = format!("{BITNAMI}SASL_PLAINTEXT\nKAFKA_CLIENT_USERS=a,b@c.d");
    let given = config("", &format!("{users}\nKAFKA_CLIENT_PASSWORDS_FILE=/p"), &[("/p", "one;t\"wo\n")]);
    assert_eq!(given.values.warnings(), [""; 0]);
    let security = given.broker(1).security;
    let plain = security.listeners[&None].users[&chronik_security::Mechanism::Plain].iter();
    let plain: Vec<_> = plain.map(|(user, password)| (user.as_str(), password.expose())).collect();
    assert_eq!(plain, [("a", "one"), ("b@c.d", "t\"wo")]);
    let scram = text(&given, "sasl.scram.initial.users").unwrap();
    assert!(
        scram.contains("SCRAM-SHA-512=[name=\"a\",password=\"one\"]") && scram.matches("=[").count() == 4
    );
    assert_refused("", &format!("{users}\nKAFKA_CLIENT_PASSWORDS=hunter2"), &[], &["has 2 entries"]);
    assert_refused(
        "",
        &format!("{users}\nKAFKA_CLIENT_PASSWORDS_FILE=/p"),
        &[],
        &["KAFKA_CLIENT_PASSWORDS_FILE"],
    );
    assert_refused("", &format!("{users}\nKAFKA_NODE_ID_COMMAND=echo 1"), &[], &["KAFKA_CFG_NODE_ID"]);

    let by_default = config("", &format!("{BITNAMI}SASL_PLAINTEXT"), &[]);
    assert!(by_default.values.warnings()[0].contains("default password"));
    let stray = format!("{SASL_LISTENER}\nKAFKA_CFG_NUM_PARTITIONS=2\nCHRONIK_ADMIN_PASSWORD=hunter2");
    assert_eq!(text(&config("", &stray, &[]), "listener.name.sasl_plaintext.plain.sasl.jaas.config"), None);
}

#[test]
fn bitnami_tls_uses_the_mounted_certificates() {
    let jks = config(
        "",
        &format!("{BITNAMI}SSL\nKAFKA_CERTIFICATE_PASSWORD=hunter2"),
        &[("/bitnami/kafka/config/certs/kafka.keystore.jks", "")],
    );
    assert_eq!(text(&jks, "ssl.keystore.location"), Some("/bitnami/kafka/config/certs/kafka.keystore.jks"));
    assert_eq!(text(&jks, "ssl.truststore.password"), Some("hunter2"));
    assert_eq!(text(&jks, "ssl.client.auth"), Some("required"));
    let files = [
        ("/opt/bitnami/kafka/config/certs/kafka.keystore.pem", "chain"),
        ("/opt/bitnami/kafka/config/certs/kafka.keystore.key", "key"),
    ];
    let pem =
        config("", &format!("{BITNAMI}SSL\nKAFKA_TLS_TYPE=PEM\nKAFKA_TLS_CLIENT_CLIENT_AUTH=none"), &files);
    assert_eq!(text(&pem, "ssl.keystore.key"), Some("key"));
    assert_eq!(text(&pem, "listener.name.client.ssl.client.auth"), Some("none"));
}

#[test]
fn image_reads_a_mounted_properties_file() {
    for dir in ["/mnt/shared/config", "/bitnami/kafka/config", "/opt/bitnami/kafka/config"] {
        let path = format!("{dir}/server.properties");
        let files = [(path.as_str(), "num.partitions=5\nnode.id=4")];
        let given = config("", "CHRONIK_IMAGE=1\nKAFKA_NODE_ID=6", &files);
        assert_eq!((given.num_partitions, given.node_id.0), (5, 6));
        assert_eq!(config("", "", &files).num_partitions, 3);
    }
}

#[test]
fn image_keeps_its_data_in_the_volume() {
    let data_dir = |variables: &str, files: Files<'_>| match run(
        "data-dir",
        &format!("CHRONIK_IMAGE=1\n{variables}"),
        files,
    ) {
        Ok(Command::Print(text)) => text.trim_end().to_owned(),
        other => panic!("{other:?}"),
    };
    let apache =
        ("/proc/self/mountinfo", "1 2 8:1 /v /var/lib/chronik rw\n3 2 8:1 /w /var/lib/kafka/data rw");
    let bitnami = ("/proc/self/mountinfo", "3 2 8:1 /w /bitnami rw");
    let own_data = ("/var/lib/chronik/raft/.lock", "");
    assert_eq!(data_dir("CHRONIK_NONSENSE=1\nKAFKA_NUM_PARTITIONS=x", &[]), "/var/lib/chronik");
    assert_eq!(data_dir("", &[apache]), "/var/lib/kafka/data");
    assert_eq!(data_dir("", &[bitnami]), "/bitnami/kafka/data");
    assert_eq!(data_dir("KAFKA_LOG_DIRS=/k", &[apache]), "/k");
    assert_eq!(data_dir("", &[apache, own_data]), "/var/lib/chronik");
    assert_eq!(data_dir("KAFKA_LOG_DIRS=/k", &[own_data]), "/var/lib/chronik");
    assert_eq!(data_dir("KAFKA_LOG_DIRS=/k", &[own_data, ("/k/raft/.lock", "")]), "/k");
    assert_eq!(data_dir("KAFKA_LOG_DIRS=/k\nCHRONIK_DATA_DIR=/c", &[own_data]), "/c");
}

#[test]
fn health_check_finds_the_http_port_of_kafkas_variables() {
    let variables = "KAFKA_LISTENERS=PLAINTEXT://kafka:29092\nKAFKA_NUM_PARTITIONS=x";
    let url = |variables: &str| match run("health", variables, &[]) {
        Ok(Command::Health(url)) => url.to_string(),
        other => panic!("{other:?}"),
    };
    assert_eq!(url(variables), "http://kafka:9644/health/ready");
    assert_eq!(url(&format!("{variables}\nCHRONIK_IMAGE=1")), "http://localhost:9644/health/ready");
}

#[test]
fn placeholders_are_resolved_in_every_source() {
    let properties = format!(
        "config.providers=env\nconfig.providers.env.class={ENV_PROVIDER}\nlisteners=SASL_PLAINTEXT://:9092\n\
         listener.name.sasl_plaintext.plain.sasl.jaas.config={PLAIN} user_app=\"${{env:PW}}\";\n\
         num.partitions=${{env:OVERRIDDEN}}"
    );
    let files = [("p", properties.as_str()), ("c", "rack = \"${env:N}\"")];
    let arguments = "p --config c --max-groups ${env:N}";
    let variables = "N=7\nKAFKA_NODE_ID=${env:N}\nCHRONIK_NUM_PARTITIONS=${env:N}";
    let given = config(arguments, &format!("{variables}\nPW=hunter2"), &files);
    assert_eq!(
        (given.node_id.0, given.num_partitions, given.max_groups, given.rack.as_deref()),
        (7, 7, 7, Some("7"))
    );
    let jaas = text(&given, "listener.name.sasl_plaintext.plain.sasl.jaas.config").unwrap();
    assert!(jaas.ends_with("user_app=\"hunter2\";") && !format!("{given:?}").contains("hunter2"));
    assert_refused(arguments, variables, &files, &["sasl.jaas.config in p", "PW is not set"]);
}

#[test]
fn unresolved_secrets_are_refused_and_resolved_values_are_not_shown() {
    let declared = format!("CHRONIK_CONFIG_PROVIDERS=env\nCHRONIK_CONFIG_PROVIDERS_ENV_CLASS={ENV_PROVIDER}");
    let password = "CHRONIK_ADMIN_PASSWORD=${env:PW}";
    let given = config("", &format!("{declared}\n{password}\nPW=hunter2"), &[]);
    assert_eq!(given.admin_user_password().unwrap().expose(), "hunter2");
    assert_refused("", &format!("{password}\nPW=hunter2"), &[], &["CHRONIK_ADMIN_PASSWORD", "not declared"]);
    assert_refused("", &format!("{declared}\n{password}\nPW="), &[], &["is empty"]);
    for variable in ["CHRONIK_NUM_PARTITIONS", "CHRONIK_LISTENERS", "CHRONIK_SUPER_USERS"] {
        assert_refused("", &format!("{declared}\n{variable}=${{env:PW}}\nPW=hunter2"), &[], &["'${env:PW}'"]);
    }
    let vault =
        "KAFKA_NODE_ID=1\nKAFKA_CONFIG_PROVIDERS=vault\nKAFKA_CONFIG_PROVIDERS_VAULT_CLASS=com.example.Vault";
    assert_refused("", vault, &[], &["KAFKA_CONFIG_PROVIDERS_VAULT_CLASS", "cannot run Java"]);
}

//! Tests of loading and validating the configuration.

use std::path::PathBuf;

use chronik_config::SETTINGS;
use chronik_net::tls::NodeAuthentication;
use chronik_security::Mechanism;

use super::*;

fn run_with(flags: &[&str], variables: &[(&str, &str)], file: Option<&str>) -> Result<Command, ConfigError> {
    run_with_bytes(flags, variables, file.map(str::as_bytes))
}

fn run_with_bytes(
    flags: &[&str],
    variables: &[(&str, &str)],
    file: Option<&[u8]>,
) -> Result<Command, ConfigError> {
    let arguments = ["chronik-server"].iter().chain(flags).map(OsString::from);
    let environment = [("PATH", "/bin"), ("KAFKA_HEAP_OPTS", "-Xmx1g")]
        .iter()
        .chain(variables)
        .map(|(name, value)| (name.into(), value.into()));
    load(arguments, environment, |path| match file {
        Some(bytes) => Ok(bytes.to_owned()),
        None => Err(io::Error::new(io::ErrorKind::NotFound, format!("no {}", path.display()))),
    })
}

fn config(flags: &[&str], variables: &[(&str, &str)], file: Option<&str>) -> Config {
    match run_with(flags, variables, file) {
        Ok(Command::Run(config)) => *config,
        other => panic!("{other:?}"),
    }
}

/// Asserts that loading fails with a one-line error that contains all of `parts`.
fn assert_rejected(flags: &[&str], variables: &[(&str, &str)], file: Option<&str>, parts: &[&str]) {
    match run_with(flags, variables, file) {
        Err(error) => {
            let line = error.to_string();
            assert!(!line.contains('\n'), "{line}");
            for part in parts {
                assert!(line.contains(part), "'{line}' lacks '{part}'");
            }
        }
        Ok(command) => panic!("{flags:?} {variables:?} {file:?} was accepted: {command:?}"),
    }
}

#[test]
fn defaults_need_no_settings() {
    let config = config(&[], &[], None);
    assert_eq!((config.kafka_port, config.node_id.0, config.num_partitions), (9092, 1, 3));
    assert_eq!(config.data_dir, PathBuf::from("./chronik-data"));
    assert_eq!((config.advertise.as_ref(), config.rack.as_ref()), (None, None));
    assert!(!config.cluster_enabled);
}

#[test]
fn defaults_are_valid_and_names_are_unique() {
    let mut names = Vec::new();
    for spec in SETTINGS {
        // A single node has no Raft port to set.
        if !spec.default.is_empty() && spec.name != "raft.port" {
            run_with(&[&format!("--{}={}", spec.flag_name(), spec.default)], &[], None)
                .unwrap_or_else(|error| panic!("{}: {error}", spec.name));
        }
        names.extend([Some(spec.name), spec.alias].into_iter().flatten().map(chronik_config::env_name));
        assert!(spec.doc_line().ends_with('.'), "{}", spec.name);
    }
    let count = names.len();
    names.sort();
    names.dedup();
    assert_eq!(names.len(), count);
}

#[test]
fn precedence_is_flag_then_variable_then_file_then_default() {
    let file = Some("num.partitions = 7\nkafka.port = 7777\nrack = \"file\"");
    let variables = [("CHRONIK_NUM_PARTITIONS", "8"), ("CHRONIK_KAFKA_PORT", "8888")];
    let config = config(&["--num-partitions", "9", "--config", "x.toml"], &variables, file);
    assert_eq!((config.num_partitions, config.kafka_port), (9, 8888));
    assert_eq!(config.rack.as_deref(), Some("file"));
    assert_eq!(config.min_insync_replicas, 1);
    let origin = |name| config.values.written(name).origin;
    assert_eq!(origin("num.partitions"), Origin::Flag);
    assert_eq!(origin("kafka.port"), Origin::Environment);
    assert_eq!(origin("rack"), Origin::File("x.toml".into()));
    assert_eq!(origin("min.insync.replicas"), Origin::Default);
}

#[test]
fn config_file_can_be_named_by_a_variable() {
    assert_eq!(config(&[], &[("CHRONIK_CONFIG", "y.toml")], Some("node.id = 5")).node_id.0, 5);
    assert_eq!(config(&[], &[("CHRONIK_CONFIG", "")], None).node_id.0, 1);
    assert_rejected(&[], &[("CHRONIK_CONFIG", "y.toml")], None, &["y.toml", "CHRONIK_CONFIG"]);
    assert_rejected(&["--config", "z.toml"], &[], None, &["z.toml", "--config"]);
}

#[test]
fn whitespace_and_carriage_returns_around_values_are_trimmed() {
    let variables = [
        ("CHRONIK_DATA_DIR", "/data\r"),
        ("CHRONIK_KAFKA_PORT", " 9095 \r"),
        ("CHRONIK_BIND", "127.0.0.1\r"),
        ("CHRONIK_LOG_CLEANUP_POLICY", "compact\r"),
        ("CHRONIK_ADVERTISED_LISTENERS", "PLAINTEXT://host:1\r"),
        ("CHRONIK_HTTP_PORT", "\r"),
        ("CHRONIK_CONFIG", "x.toml\r"),
    ];
    let given = config(&["--rack=a\r"], &variables, Some("node.id = \" 7\"\r\n"));
    assert_eq!((given.data_dir.as_path(), given.kafka_port), (Path::new("/data"), 9095));
    assert_eq!((given.bind.0.as_str(), given.node_id.0, given.http_port), ("127.0.0.1", 7, None));
    assert_eq!((given.rack.as_deref(), given.log_cleanup_policy.compact), (Some("a"), true));
    assert_eq!(given.advertise.as_ref().map(ToString::to_string).as_deref(), Some("host:1"));
    assert_eq!(given.values.written("node.id").origin, Origin::File("x.toml".into()));
    match run_with(&["health"], &[("CHRONIK_HTTP_PORT", "9645\r")], None) {
        Ok(Command::Health(url)) => assert!(format!("{url:?}").contains("9645"), "{url:?}"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn files_can_be_utf8_or_utf16_and_properties_also_latin1() {
    let rack = |flag: &str, bytes: &[u8]| match run_with_bytes(&[flag], &[], Some(bytes)) {
        Ok(Command::Run(config)) => config.rack.clone(),
        other => panic!("{other:?}"),
    };
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    let toml = "\u{feff}rack = \"größe\"\r\n";
    let properties = "\u{feff}broker.rack=größe\r\n";
    for (flag, text) in [("--config=x", toml), ("--properties=x", properties)] {
        assert_eq!(rack(flag, text.as_bytes()).as_deref(), Some("größe"));
        assert_eq!(rack(flag, &utf16(text)).as_deref(), Some("größe"));
    }
    assert_eq!(rack("--properties=x", b"broker.rack=gr\xf6\xdfe").as_deref(), Some("größe"));
    let error =
        run_with_bytes(&["--config=x.toml"], &[], Some(b"rack = \"gr\xf6\xdfe\"")).expect_err("a code page");
    assert!(
        error.to_string().contains("x.toml") && error.to_string().contains("save it as UTF-8"),
        "{error}"
    );
}

#[test]
fn kafka_alias_works_as_flag_variable_and_in_a_file() {
    assert_eq!(config(&["--broker-rack", "a"], &[], None).rack.as_deref(), Some("a"));
    assert_eq!(config(&["--broker.rack=a"], &[], None).rack.as_deref(), Some("a"));
    assert_eq!(config(&[], &[("CHRONIK_BROKER_RACK", "a")], None).rack.as_deref(), Some("a"));
    let file = "default.replication.factor = 2\n[log]\nsegment.bytes = 1048576\n";
    let config = config(&["--config=x"], &[], Some(file));
    assert_eq!((config.replication_factor, config.log_segment_bytes), (2, 1_048_576));
    assert_rejected(
        &[],
        &[("CHRONIK_RACK", "a"), ("CHRONIK_BROKER_RACK", "b")],
        None,
        &["CHRONIK_RACK", "CHRONIK_BROKER_RACK", "remove one"],
    );
    // In different sources a name and its alias are one setting, and the usual precedence applies.
    assert_eq!(self::config(&["--rack=b"], &[("CHRONIK_BROKER_RACK", "a")], None).rack.as_deref(), Some("b"));
}

#[test]
fn translated_kafka_settings_work_in_every_source() {
    let variables = [
        ("CHRONIK_LISTENERS", "PLAINTEXT://127.0.0.1:9000"),
        ("CHRONIK_LOG_DIRS", "/x"),
        ("CHRONIK_BROKER_ID", "7"),
        ("CHRONIK_LOG_CLEANUP_POLICY", "compact, delete"),
        ("CHRONIK_COMPRESSION_TYPE", "zstd"),
    ];
    let given = config(&["--advertised-listeners", "PLAINTEXT://host:1"], &variables, None);
    assert_eq!((given.bind.0.as_str(), given.kafka_port, given.node_id.0), ("127.0.0.1", 9000, 7));
    assert_eq!(given.data_dir, PathBuf::from("/x"));
    assert_eq!(given.advertise.as_ref().map(ToString::to_string).as_deref(), Some("host:1"));
    assert!(given.log_cleanup_policy.compact && given.log_cleanup_policy.delete);
    assert_eq!(config(&["--config=x"], &[], Some("log.dirs = \"/y\"")).data_dir, PathBuf::from("/y"));
    assert_rejected(
        &[],
        &[("CHRONIK_LISTENERS", "SASL_SSL://:9000")],
        None,
        &["CHRONIK_LISTENERS", "no certificate"],
    );
    // An unsupported Kafka setting must not be ignored silently.
    let only_kafka = "is a Kafka setting that Chronik does not support";
    assert_rejected(&[], &[("CHRONIK_NUM_IO_THREADS", "8")], None, &["CHRONIK_NUM_IO_THREADS", only_kafka]);
}

#[test]
fn properties_file_applies_supported_settings_and_warns_of_others() {
    let file = Some("num.partitions=7\nnum.io.threads=8\nfetch.max.bytes = 2000\n");
    let variables = [("CHRONIK_FETCH_MAX_BYTES", "3000")];
    let given = config(&["--properties", "s.properties"], &variables, file);
    assert_eq!((given.num_partitions, given.fetch_max_bytes), (7, 3000));
    assert_eq!(given.values.warnings().len(), 1);
    assert!(given.values.warnings()[0].contains("num.io.threads"));
    let by_variable = config(&[], &[("CHRONIK_PROPERTIES", "s.properties")], file);
    assert_eq!(by_variable.values.written("num.partitions").origin, Origin::File("s.properties".into()));
    assert_rejected(&["--properties=p"], &[], Some("num.partitions=x"), &["num.partitions in p", "'x'"]);
    assert_rejected(&["--properties=p"], &[], None, &["--properties"]);
    // Both files may be given; the TOML file overrides the properties file.
    let both = load(["chronik-server", "--config=a", "--properties=b"].map(OsString::from), [], |path| {
        Ok(if path == Path::new("a") { "num.partitions = 5" } else { "num.partitions = 6\nnode.id=4" }.into())
    });
    match both {
        Ok(Command::Run(both)) => assert_eq!((both.num_partitions, both.node_id.0), (5, 4)),
        other => panic!("{other:?}"),
    }
}

#[test]
fn boolean_flag_without_a_value_is_true() {
    assert!(!config(&["--auto-create-topics-enable", "false"], &[], None).auto_create_topics_enable);
    let file = Some("auto.create.topics.enable = false");
    assert!(config(&["--auto-create-topics-enable", "--config=x"], &[], file).auto_create_topics_enable);
    assert!(!config(&[], &[("CHRONIK_DELETE_TOPIC_ENABLE", "FALSE")], None).delete_topic_enable);
}

#[test]
fn negative_numbers_parse_and_an_empty_variable_is_unset() {
    assert_eq!(config(&["--log-retention-ms", "-1"], &[], None).log_retention_ms, -1);
    assert_eq!(config(&[], &[("CHRONIK_NODE_ID", "")], None).node_id.0, 1);
}

#[test]
fn invalid_value_error_names_the_setting_and_the_expected_form() {
    let expected = "an integer from 0 to 65535";
    for value in ["99999", "-1", "9092.5", "http", "0x10", "90 92"] {
        assert_rejected(
            &[],
            &[("CHRONIK_KAFKA_PORT", value)],
            None,
            &["CHRONIK_KAFKA_PORT", &format!("'{value}'"), expected],
        );
    }
    assert_rejected(&["--kafka-port", "99999"], &[], None, &["--kafka-port", "'99999'", expected]);
    assert_rejected(
        &["--config=c.toml"],
        &[],
        Some("kafka.port = 99999"),
        &["kafka.port in c.toml", "'99999'", expected],
    );
    assert_rejected(
        &["--config=c.toml"],
        &[],
        Some("kafka.port = true"),
        &["kafka.port in c.toml", "'true'", expected],
    );
    assert_rejected(
        &[],
        &[("CHRONIK_NODE_ID", "2147483648")],
        None,
        &["CHRONIK_NODE_ID", "from 0 to 2147483647"],
    );
    assert_rejected(
        &[],
        &[("CHRONIK_NODE_ID", "4294967297")],
        None,
        &["CHRONIK_NODE_ID", "from 0 to 2147483647"],
    );
    assert_rejected(
        &[],
        &[("CHRONIK_CLUSTER_ENABLED", "yes")],
        None,
        &["CHRONIK_CLUSTER_ENABLED", "'yes'", "true or false"],
    );
    assert_rejected(&[], &[("CHRONIK_LOG", "loud")], None, &["CHRONIK_LOG", "'loud'", "debug"]);
    assert_rejected(
        &[],
        &[("CHRONIK_LOG_FORMAT", "xml")],
        None,
        &["CHRONIK_LOG_FORMAT", "'xml'", "text or json"],
    );
    assert_rejected(
        &[],
        &[("CHRONIK_ADVERTISE", "0.0.0.0:9092")],
        None,
        &["CHRONIK_ADVERTISE", "host:port", "wildcard address"],
    );
    assert_rejected(&[], &[("CHRONIK_BIND", "not a host")], None, &["CHRONIK_BIND", "'not a host'"]);
    assert_rejected(
        &[],
        &[("CHRONIK_LOG_SEGMENT_BYTES", "100")],
        None,
        &["CHRONIK_LOG_SEGMENT_BYTES", "from 1048576"],
    );
    for value in ["shred", "compact,", "compact,shred"] {
        let parts = ["CHRONIK_LOG_CLEANUP_POLICY", "a list of compact and delete"];
        assert_rejected(&[], &[("CHRONIK_LOG_CLEANUP_POLICY", value)], None, &parts);
    }
    assert_rejected(
        &["--compression-gzip-level=0"],
        &[],
        None,
        &["--compression-gzip-level", "between 1 and 9"],
    );
    for value in ["1.5", "-1", "NaN", "half"] {
        let flag = format!("--log-cleaner-min-cleanable-ratio={value}");
        assert_rejected(&[&flag], &[], None, &["--log-cleaner-min-cleanable-ratio", "a number from 0 to 1"]);
    }
    assert_rejected(
        &["--log-cleaner-min-compaction-lag-ms=10"],
        &[("CHRONIK_LOG_CLEANER_MAX_COMPACTION_LAG_MS", "9")],
        None,
        &["--log-cleaner-min-compaction-lag-ms", "CHRONIK_LOG_CLEANER_MAX_COMPACTION_LAG_MS"],
    );
    assert_rejected(
        &[],
        &[("CHRONIK_CLUSTER_PEERS", "node1:9092"), ("CHRONIK_CLUSTER_ENABLED", "true")],
        None,
        &["CHRONIK_CLUSTER_PEERS", "'node1:9092'", "host:kafka_port:raft_port"],
    );
}

#[test]
fn unknown_name_error_suggests_the_nearest_setting() {
    assert_rejected(
        &[],
        &[("CHRONIK_KAFKA_PROT", "1")],
        None,
        &["CHRONIK_KAFKA_PROT", "did you mean CHRONIK_KAFKA_PORT?"],
    );
    assert_rejected(&[], &[("CHRONIK_XYZZY", "1")], None, &["CHRONIK_XYZZY is not a Chronik setting"]);
    assert_rejected(&["--kafka-prot", "1"], &[], None, &["--kafka-prot", "did you mean --kafka-port?"]);
    assert_rejected(&["start"], &[], None, &["start"]);
    assert_rejected(
        &["--config=c.toml"],
        &[],
        Some("num.partition = 1"),
        &["num.partition in c.toml", "did you mean num.partitions?"],
    );
    assert_rejected(
        &["--config=c.toml"],
        &[],
        Some("[kafka]\nport = 1\nhost = 2"),
        &["kafka.host in c.toml"],
    );
}

#[test]
fn syntax_error_names_the_file_and_line() {
    assert_rejected(
        &["--config=c.toml"],
        &[],
        Some("kafka.port = 1\nrack = no quotes\n"),
        &["c.toml, line 2"],
    );
    assert_rejected(
        &["--config=c.toml"],
        &[],
        Some("kafka.port = 1\n\nkafka.port = 2\n"),
        &["c.toml, line 3"],
    );
    assert_rejected(
        &["--config=c.toml"],
        &[],
        Some("kafka.port\n"),
        &["c.toml, line 1", "num.partitions = 3"],
    );
}

#[test]
fn missing_or_repeated_flag_value_is_rejected() {
    assert_rejected(&["--kafka-port"], &[], None, &["--kafka-port"]);
    assert_rejected(&["--rack", "a", "--rack", "b"], &[], None, &["--rack"]);
}

const PEERS: (&str, &str) = ("CHRONIK_CLUSTER_PEERS", "a:9092:9093,b:9092:9093");
const ENABLED: (&str, &str) = ("CHRONIK_CLUSTER_ENABLED", "true");
const NODE_2: (&str, &str) = ("CHRONIK_NODE_ID", "2");

#[test]
fn incomplete_cluster_settings_are_rejected() {
    assert_rejected(
        &[],
        &[ENABLED, NODE_2],
        None,
        &[
            "CHRONIK_CLUSTER_ENABLED is 'true'",
            "CHRONIK_CLUSTER_PEERS is not set",
            "host:kafka_port:raft_port",
        ],
    );
    assert_rejected(
        &[],
        &[PEERS, NODE_2],
        None,
        &["CHRONIK_CLUSTER_PEERS is '1@a:9092:9093,2@b:9092:9093'", "CHRONIK_CLUSTER_ENABLED is not true"],
    );
    assert_rejected(
        &[],
        &[PEERS, ENABLED],
        None,
        &["CHRONIK_NODE_ID is not set", "CHRONIK_CLUSTER_PEERS", "one of 1, 2"],
    );
    assert_rejected(
        &[],
        &[("CHRONIK_RAFT_PORT", "7")],
        None,
        &["CHRONIK_RAFT_PORT is '7'", "CHRONIK_CLUSTER_PEERS"],
    );
    assert_rejected(
        &["--cluster-enabled=true"],
        &[],
        None,
        &["--cluster-enabled is 'true'", "--cluster-peers is not set"],
    );
}

#[test]
fn node_id_and_ports_must_match_the_peer_list() {
    assert_rejected(
        &[],
        &[PEERS, ENABLED, ("CHRONIK_NODE_ID", "3")],
        None,
        &["CHRONIK_NODE_ID is '3'", "the nodes 1, 2", "3@host:kafka_port:raft_port"],
    );
    assert_rejected(
        &[],
        &[PEERS, ENABLED, ("CHRONIK_NODE_ID", "2147483648")],
        None,
        &["CHRONIK_NODE_ID is '2147483648'", "from 0 to 2147483647"],
    );
    assert_rejected(
        &[],
        &[PEERS, ENABLED, NODE_2, ("CHRONIK_KAFKA_PORT", "9094")],
        None,
        &["CHRONIK_KAFKA_PORT is '9094'", "9092"],
    );
    assert_rejected(
        &[],
        &[PEERS, ENABLED, NODE_2, ("CHRONIK_RAFT_PORT", "9094")],
        None,
        &["CHRONIK_RAFT_PORT is '9094'", "9093"],
    );
    assert_rejected(
        &[],
        &[("CHRONIK_CLUSTER_PEERS", "a:1:2,a:3:2"), ENABLED, NODE_2],
        None,
        &["CHRONIK_CLUSTER_PEERS is 'a:1:2,a:3:2'", "port 2 of a is listed twice"],
    );
}

#[test]
fn peer_list_supplies_unset_ports_and_address() {
    let listed = config(&[], &[("CHRONIK_CLUSTER_PEERS", "a:1:2,b:3:4"), ENABLED, NODE_2], None);
    assert_eq!((listed.kafka_port, listed.raft_port), (3, 4));
    assert_eq!(listed.advertise.as_ref().map(ToString::to_string).as_deref(), Some("b:3"));
    assert_eq!(listed.data_dir, Path::new("./chronik-data-2"));
    assert_eq!((listed.num_partitions, listed.replication_factor), (3, 3));
    let given = config(
        &["--data-dir=d", "--advertise=c"],
        &[("CHRONIK_CLUSTER_PEERS", "a:1:2,b:3:4"), ENABLED, NODE_2, ("CHRONIK_KAFKA_PORT", "3")],
        None,
    );
    assert_eq!(given.advertise.as_ref().map(ToString::to_string).as_deref(), Some("c:3"));
    assert_eq!(given.data_dir, Path::new("d"));
    let single = config(&[], &[], None);
    assert_eq!((single.kafka_port, single.advertise.as_ref()), (9092, None));
    assert_eq!(single.data_dir, Path::new("./chronik-data"));
}

/// Loads the settings of a node whose data directory holds this member list.
fn load_with_members(variables: &[(&str, &str)], members: &str) -> Result<Config, ConfigError> {
    let environment = variables.iter().map(|(name, value)| (name.into(), value.into()));
    let read = |path: &Path| match path.to_str() {
        Some("./chronik-data-3/raft/members") => Ok(members.as_bytes().to_vec()),
        Some("/proc/sys/kernel/hostname") => Ok(b"machine\n".to_vec()),
        _ => Err(io::ErrorKind::NotFound.into()),
    };
    match load([OsString::from("chronik-server")], environment, read)? {
        Command::Run(config) => Ok(*config),
        other @ (Command::Print(_)
        | Command::PrintAndWarn { .. }
        | Command::Health(_)
        | Command::ForgetKafka { .. }
        | Command::Check(_)
        | Command::Quorum(_)) => panic!("{other:?}"),
    }
}

#[test]
fn no_flipped_bit_changes_the_persisted_members() {
    let variables = [ENABLED, ("CHRONIK_NODE_ID", "3"), ("CHRONIK_CLUSTER_PEERS", "a:1:2,b:3:4,c:5:6")];
    let members = |text: &str| {
        load_with_members(&variables, text).unwrap().persisted_members.map(|members| members.to_string())
    };
    let text = "1@a:1:2,2@b:3:4,3@c:5:6";
    let contents = chronik_types::with_checksum(text);
    assert_eq!(members(&contents).as_deref(), Some(text));
    for position in 0..contents.len() {
        let mut flipped = contents.clone().into_bytes();
        flipped[position] ^= 1;
        assert_eq!(members(str::from_utf8(&flipped).unwrap()), None, "{position}");
    }
}

#[test]
fn joining_node_needs_an_id_and_derives_its_address() {
    let own_address = |variables: &[(&str, &str)]| {
        let join = [("CHRONIK_CLUSTER_JOIN", "node1:9093"), ("CHRONIK_NODE_ID", "4")];
        let config = load_with_members(&[&join, variables].concat(), "").unwrap();
        config.own_address.map(|own_address| own_address.to_string()).unwrap()
    };
    assert_eq!(own_address(&[]), "4@machine:9092:9093");
    assert_eq!(own_address(&[("CHRONIK_ADVERTISE", "me:1"), ("CHRONIK_RAFT_PORT", "7")]), "4@me:9092:7");
    // As in a compose file, where all nodes have a list in common.
    assert_eq!(own_address(&[PEERS, ENABLED]), "4@machine:9092:9093");
    assert_eq!(own_address(&[ENABLED, ("CHRONIK_CLUSTER_PEERS", "a:1:2,4@d:3:4")]), "4@d:3:4");
    assert_rejected(
        &["--cluster-join=node1:9093"],
        &[],
        None,
        &["--node-id is not set", "unique in the cluster"],
    );
    assert_rejected(
        &["--cluster-join=node1"],
        &[NODE_2],
        None,
        &["--cluster-join is 'node1'", "host:raft_port"],
    );
    assert_rejected(
        &["--cluster-join=node1:9093"],
        &[NODE_2, ("CHRONIK_CLUSTER_ENABLED", "false")],
        None,
        &["--cluster-join is set, but CHRONIK_CLUSTER_ENABLED is 'false'"],
    );
}

/// Node 2 of four was removed from the cluster and the list. Node 3 must not adopt node 4's address.
#[test]
fn shortened_peer_list_does_not_change_a_members_address() {
    let members = "1@n1:1:2,3@n3:1:2,4@n4:1:2";
    let own_address = |list: &str| {
        let variables = [("CHRONIK_CLUSTER_PEERS", list), ENABLED, ("CHRONIK_NODE_ID", "3")];
        load_with_members(&variables, members).unwrap().own_address.unwrap().to_string()
    };
    assert_eq!(own_address("n1:1:2,n3:1:2,n4:1:2"), "3@n3:1:2");
    assert_eq!(own_address("n1:1:2"), "3@n3:1:2", "the list omits the node");
    assert_eq!(own_address("n1:1:2,n2:1:2,elsewhere:3:4"), "3@elsewhere:3:4", "the node has moved");
    assert_eq!(own_address("n1:1:2,3@n4:1:2"), "3@n4:1:2", "the id is explicit");
    let unknown = [("CHRONIK_CLUSTER_PEERS", "n1:1:2"), ENABLED, ("CHRONIK_NODE_ID", "3")];
    assert!(load_with_members(&unknown, "").unwrap_err().to_string().contains("CHRONIK_CLUSTER_JOIN"));
}

#[test]
fn min_isr_above_the_replication_factor_is_accepted_as_in_kafka() {
    let given = config(&["--properties=p"], &[], Some("min.insync.replicas=2\ndefault.replication.factor=1"));
    assert_eq!((given.min_insync_replicas, given.replication_factor), (2, 1));
}

#[test]
fn values_that_kafka_rejects_are_rejected() {
    for (flag, parts) in [
        ("--log-retention-ms=0", ["--log-retention-ms is '0'", "at least 1, or -1"]),
        ("--log-retention-minutes=0", ["--log-retention-minutes is '0'", "at least 1, or -1"]),
        ("--log-retention-hours=0", ["--log-retention-hours is '0'", "at least 1, or -1"]),
        ("--max-connections-per-ip=0", ["--max-connections-per-ip is '0'", "at least 1"]),
        ("--connections-max-idle-ms=100", ["--connections-max-idle-ms is '100'", "more than 100, or -1"]),
        (
            "--log-cleaner-dedupe-buffer-size=1048576",
            ["--log-cleaner-dedupe-buffer-size is '1048576'", "at least 1MB per cleaner thread"],
        ),
        ("--log-cleaner-threads=200", ["--log-cleaner-threads is '200'", "at least 1MB per cleaner thread"]),
        (
            "--replica-lag-time-max-ms=499",
            ["--replica-lag-time-max-ms is '499'", "replica.fetch.wait.max.ms"],
        ),
        (
            "--queued-max-request-bytes=5000",
            ["--queued-max-request-bytes is '5000'", "socket.request.max.bytes"],
        ),
    ] {
        assert_rejected(&[flag], &[], None, &parts);
    }
    // The finest unit takes precedence.
    assert_eq!(config(&["--log-retention-hours=0", "--log-retention-ms=5"], &[], None).log_retention_ms, 5);
    let generous = config(&["--socket-request-max-bytes=500000000"], &[], None);
    assert_eq!(generous.queued_max_request_bytes, 268_435_456, "the default budget is kept");
    let limits =
        config(&["--queued-max-request-bytes=0", "--connections-max-idle-ms=-1"], &[], None).limits(None);
    assert!(limits.bytes_in_flight_max > u64::MAX / 4 && limits.idle_ms_max > u64::MAX / 4);
}

#[test]
fn properties_file_defaults_to_one_partition_as_in_kafka() {
    let flags = ["--properties=p"];
    assert_eq!(config(&flags, &[], Some("broker.id=4")).num_partitions, 1);
    assert_eq!(config(&flags, &[], Some("num.partitions=6")).num_partitions, 6);
    assert_eq!(config(&flags, &[("CHRONIK_NUM_PARTITIONS", "5")], Some("")).num_partitions, 5);
    let given = config(&flags, &[], Some("broker.id=4"));
    assert_eq!((given.replication_factor, given.data_dir.as_path()), (3, Path::new("./chronik-data")));
    let entries = given.broker(9092).entries;
    let shown = entries.iter().find(|entry| entry.name == "num.partitions").expect("there");
    assert_eq!(
        (shown.value.as_deref(), shown.default.as_deref(), shown.is_static),
        (Some("1"), Some("1"), false)
    );
}

#[test]
fn all_client_listeners_of_a_properties_file_are_opened() {
    let file = "listeners=IN://:9092,OUT://10.0.0.1:9094,CONTROLLER://:9093\ncontroller.listener.names=CONTROLLER\n\
                listener.security.protocol.map=IN:PLAINTEXT,OUT:PLAINTEXT,CONTROLLER:PLAINTEXT\n\
                advertised.listeners=OUT://outside:1,IN://inside:2\n";
    let given = config(&["--properties=p"], &[], Some(file));
    assert_eq!((given.bind.0.as_str(), given.kafka_port), ("::", 9092));
    assert_eq!(given.advertise.as_ref().map(ToString::to_string).as_deref(), Some("inside:2"));
    let external = given.external_listeners.as_ref().map_or_default(ExternalListeners::as_slice);
    let expected = ExternalListener {
        name: "OUT".to_owned(),
        bind: Some("10.0.0.1".to_owned()),
        port: 9094,
        advertised: Some(("outside".to_owned(), 1)),
    };
    assert_eq!(external, [expected]);
    assert!(given.values.warnings().is_empty(), "{:?}", given.values.warnings());
    assert_rejected(
        &["--properties=p"],
        &[],
        Some("listeners=SASL_SSL://:9092"),
        &["SASL_SSL", "no certificate"],
    );
}

#[test]
fn addresses_and_directories_are_described_under_kafkas_names() {
    let shown = |config: &Config, name: &str| {
        let entry = config.broker(9092).entries.into_iter().find(|entry| entry.name == name).expect(name);
        assert!(entry.dynamic.is_none(), "{name}");
        assert_eq!(entry.default.as_deref(), chronik_broker::config::kafka_broker_default(name), "{name}");
        (entry.value, entry.is_static)
    };
    let text = |text: &str| Some(text.to_owned());
    let default = config(&[], &[], None);
    assert_eq!(shown(&default, "listeners"), (text("PLAINTEXT://:9092"), false));
    assert_eq!(shown(&default, "advertised.listeners"), (None, false));
    assert_eq!(shown(&default, "log.dirs"), (text("./chronik-data"), false));
    let flags = ["--bind=::1", "--external-listeners=A:7=h:8,B:9", "--advertise=host", "--data-dir=/d"];
    let given = config(&flags, &[], None);
    assert_eq!(shown(&given, "listeners"), (text("PLAINTEXT://[::1]:9092,A://[::1]:7,B://[::1]:9"), true));
    assert_eq!(shown(&given, "advertised.listeners"), (text("PLAINTEXT://host:9092,A://h:8"), true));
    assert_eq!(shown(&given, "log.dirs"), (text("/d"), true));
    let listeners = "listeners=plaintext://localhost:5,CONTROLLER://:6";
    let written = config(&["--properties=p"], &[], Some(listeners));
    assert_eq!(shown(&written, "listeners"), (text("plaintext://localhost:5,CONTROLLER://:6"), true));
    let overruled = config(&["--properties=p", "--kafka-port=7"], &[], Some(listeners));
    assert_eq!(shown(&overruled, "listeners").0, text("PLAINTEXT://localhost:9092"), "the port in use");
}

#[test]
fn help_and_version_are_printed() {
    let print = |flag| match run_with(&[flag], &[("CHRONIK_NONSENSE", "1")], None) {
        Ok(Command::Print(text)) => text,
        other => panic!("{other:?}"),
    };
    let help = print("--help");
    for spec in SETTINGS {
        assert!(help.contains(&format!("--{}", spec.flag_name())), "{}", spec.name);
        assert!(help.contains(&spec.env_name()), "{}", spec.name);
    }
    assert!(print("--version").starts_with("chronik-server 0."));
    assert_eq!(print("config-docs"), markdown());
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test reads the committed page")]
fn committed_documentation_matches_the_settings_table() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/configuration.md");
    let committed = std::fs::read_to_string(path).unwrap_or_default();
    assert!(
        committed == markdown(),
        "docs/configuration.md is out of date; regenerate it with \
         `cargo run -- config-docs > docs/configuration.md`"
    );
}

/// Each listener's name and TLS setup: certificate, CA and client authentication.
fn tls_summary(config: &Config) -> String {
    let shown = |listener: ListenerSettings| {
        let tls = listener.tls.map_or("plain".to_owned(), |tls| {
            let ca = tls.trust_store.map_or("-".to_owned(), |store| store.source.to_string());
            format!("{} {} {ca} {:?}", tls.key_store.chain, tls.key_store.key, tls.client_auth)
        });
        format!("{}: {tls}", listener.shown)
    };
    config.listener_settings().unwrap().into_iter().map(shown).collect::<Vec<_>>().join("; ")
}

#[test]
fn certificate_enables_tls_on_all_listeners() {
    let files = [("CHRONIK_TLS_CERT", "/c"), ("CHRONIK_TLS_KEY", "/k")];
    assert_eq!(tls_summary(&config(&[], &[], None)), "PLAINTEXT: plain");
    assert_eq!(tls_summary(&config(&[], &files, None)), "PLAINTEXT: /c /k - None");
    let further = ["--external-listeners=OUT:9094=h:1"];
    assert_eq!(tls_summary(&config(&further, &files, None)), "PLAINTEXT: /c /k - None; OUT: /c /k - None");
    let with_ca = [files.as_slice(), &[("CHRONIK_TLS_CLIENT_CA", "/ca")]].concat();
    assert_eq!(tls_summary(&config(&[], &with_ca, None)), "PLAINTEXT: /c /k /ca Required");
    assert_eq!(
        tls_summary(&config(&["--ssl-client-auth=requested"], &with_ca, None)),
        "PLAINTEXT: /c /k /ca Requested"
    );
}

#[test]
fn listener_prefix_outranks_every_general_form_of_a_store() {
    let file = "listeners=A://:9092,B://:9094\nlistener.security.protocol.map=A:SSL,B:SSL\n\
                ssl.keystore.key=k\nssl.keystore.certificate.chain=c\nssl.key.password=general\n\
                listener.name.b.ssl.keystore.location=/own\nlistener.name.b.ssl.key.password=own\n";
    let listeners = config(&["--properties=p"], &[], Some(file)).listener_settings().unwrap();
    let stores: Vec<_> = listeners.into_iter().map(|listener| listener.tls.unwrap().key_store).collect();
    assert!(stores[0].key.to_string().starts_with("ssl.keystore.key"));
    assert_eq!(stores[0].key_password.as_ref().unwrap().expose(), "general");
    assert_eq!(stores[1].key.to_string(), "/own");
    assert_eq!(stores[1].key_password.as_ref().unwrap().expose(), "own");
}

#[test]
fn only_an_empty_identification_algorithm_disables_host_name_verification() {
    let name = "ssl.endpoint.identification.algorithm";
    for (lines, expected) in [
        (String::new(), true),
        (format!("{name}="), false),
        (format!("listener.name.ssl.{name}="), false),
        (format!("{name}=\nlistener.name.ssl.{name}=HTTPS"), true),
    ] {
        let file = format!("listeners=SSL://:9092\nssl.keystore.location=/s\n{lines}");
        let listeners = config(&["--properties=p"], &[], Some(&file)).listener_settings().unwrap();
        assert_eq!(listeners[0].tls.as_ref().unwrap().verifies_host_names, expected, "{lines}");
    }
}

#[test]
fn client_auth_applies_to_sasl_ssl_only_with_the_listeners_prefix() {
    let file = "listeners=SSL://:9092,SASL_SSL://:9094\nssl.keystore.location=/s\nssl.truststore.location=/t\n\
                sasl.enabled.mechanisms=SCRAM-SHA-512\nssl.client.auth=required\n";
    let summary = |auth: &str| format!("SSL: /s /s /t Required; SASL_SSL: /s /s /t {auth}");
    let unprefixed = config(&["--properties=p"], &[], Some(file));
    assert_eq!(tls_summary(&unprefixed), summary("None"));
    assert!(unprefixed.listener_settings().unwrap()[1].warnings[0].contains("listener.name.sasl_ssl."));
    let prefixed = format!("{file}listener.name.sasl_ssl.ssl.client.auth=required\n");
    assert_eq!(tls_summary(&config(&["--properties=p"], &[], Some(&prefixed))), summary("Required"));
    let own = config(&["--properties=p", "--ssl-client-auth=required"], &[], Some(file));
    assert_eq!(tls_summary(&own), summary("Required"));
}

#[test]
fn kafka_listeners_use_their_mapped_protocol() {
    let file = "listeners=PLAINTEXT://:9092,OUTSIDE://:9094,INSIDE://:9095\n\
                listener.security.protocol.map=OUTSIDE:SSL,INSIDE:ssl\n\
                ssl.keystore.type=PEM\nssl.keystore.location=/store\nssl.truststore.location=/trust\n\
                listener.name.inside.ssl.client.auth=required\nlistener.name.inside.ssl.keystore.location=/own\n\
                ssl.keystore.password=hunter2\nssl.protocol=TLS\n";
    let given = config(&["--properties=p"], &[], Some(file));
    assert_eq!(
        tls_summary(&given),
        "PLAINTEXT: plain; OUTSIDE: /store /store /trust None; INSIDE: /own /own /trust Required"
    );
    // An empty map from a compose file counts as unset.
    let empty = [("CHRONIK_LISTENER_SECURITY_PROTOCOL_MAP", ""), ("CHRONIK_LISTENERS", "PLAINTEXT://:9092")];
    assert_eq!(tls_summary(&config(&[], &empty, None)), "PLAINTEXT: plain");
    let inline = [
        ("CHRONIK_LISTENERS", "SSL://:9092"),
        ("CHRONIK_SSL_KEYSTORE_KEY", "-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----"),
        ("CHRONIK_SSL_KEYSTORE_CERTIFICATE_CHAIN", "-----BEGIN CERTIFICATE----- x -----END CERTIFICATE-----"),
    ];
    let given = config(&[], &inline, None);
    assert_eq!(
        tls_summary(&given),
        "SSL: CHRONIK_SSL_KEYSTORE_CERTIFICATE_CHAIN CHRONIK_SSL_KEYSTORE_KEY - None"
    );
    assert!(!format!("{given:?}").contains("hunter2"));
    let entry =
        given.broker(9092).entries.into_iter().find(|entry| entry.name == "ssl.keystore.key").unwrap();
    assert!(entry.is_sensitive && entry.is_static && entry.value.is_none());
}

#[test]
fn the_node_and_each_listener_have_a_creation_rate() {
    let file = "listeners=PLAINTEXT://:9092,OUT://:9094\nlistener.security.protocol.map=OUT:PLAINTEXT\n\
                max.connection.creation.rate=50\nlistener.name.out.max.connection.creation.rate=7";
    let given = config(&["--properties=p"], &[], Some(file));
    let own: Vec<_> = given.listener_settings().unwrap().iter().map(|one| one.creation_rate).collect();
    assert_eq!((given.limits(None).creation_rate_max, own), (50, vec![None, Some(7)]));
    assert_rejected(
        &["--properties=p"],
        &[],
        Some(&format!("{file}x")),
        &["listener.name.out.max", "per second"],
    );
}

#[test]
fn oauthbearer_requires_a_key_url_an_audience_and_an_issuer() {
    let url = "sasl.oauthbearer.jwks.endpoint.url=https://idp/keys\n";
    let rules = "sasl.oauthbearer.expected.audience=kafka\nsasl.oauthbearer.expected.issuer=idp\n";
    let file = |text: &str| format!("listeners=SASL_PLAINTEXT://:9092\nadmin.password=hunter2\n{text}");
    for (text, part) in [
        (url.to_owned(), "sasl.oauthbearer.expected.audience"),
        (format!("{url}sasl.oauthbearer.expected.audience=kafka"), "sasl.oauthbearer.expected.issuer"),
        (format!("{rules}sasl.oauthbearer.jwks.endpoint.url=ftp://idp/keys"), "https://issuer/keys"),
        ("sasl.enabled.mechanisms=OAUTHBEARER".to_owned(), "no token issuer"),
    ] {
        assert_rejected(&["--properties=p"], &[], Some(&file(&text)), &[part]);
    }
    let complete = config(
        &["--properties=p"],
        &[],
        Some(&file(&format!("{url}{rules}sasl.enabled.mechanisms=OAUTHBEARER"))),
    );
    assert_eq!(security_summary(&complete), "trusted Enforced admin OAUTHBEARER OAUTHBEARER");
}

#[test]
fn unenforceable_security_settings_prevent_startup() {
    let refused = |file: &str, parts: &[&str]| assert_rejected(&["--properties=p"], &[], Some(file), parts);
    refused("listeners=SSL://:9092", &["listeners in p", "no certificate", "CHRONIK_TLS_CERT"]);
    refused("tls.cert=/c", &["tls.cert in p", "no key"]);
    refused("tls.client.ca=/ca", &["tls.client.ca in p", "no certificate"]);
    refused("listeners=PLAINTEXT://:9092\ntls.cert=/c\ntls.key=/k", &["tls.cert in p", "protocol SSL"]);
    let with_store = "listeners=SSL://:9092\nssl.keystore.location=/s\n";
    refused(
        &format!("{with_store}ssl.client.auth=required"),
        &["ssl.client.auth in p", "no CA is configured"],
    );
    refused(
        &format!("{with_store}listener.name.ssl.ssl.client.auth=maybe"),
        &["listener.name.ssl.ssl.client.auth in p"],
    );
    refused(
        &format!("{with_store}ssl.enabled.protocols=TLSv1.1"),
        &["ssl.enabled.protocols in p", "supports none"],
    );
    for class in [
        "principal.builder.class",
        "ssl.engine.factory.class",
        "listener.name.ssl.plain.sasl.server.callback.handler.class",
    ] {
        refused(&format!("{with_store}{class}=com.example.Mine"), &[class, "cannot run Java"]);
    }
    refused(
        "listeners=SASL_SSL://:9092\nssl.keystore.location=/s",
        &["SASL_SSL", "no user to authenticate as"],
    );
    let cluster = "cluster.enabled=true\nnode.id=1\ncluster.peers=a:1:2,b:1:2,c:1:2\ntls.cert=/c\ntls.key=/k";
    refused(cluster, &["nodes of this cluster connect to each other", "CHRONIK_CLUSTER_SECRET"]);
}

const SECRET: &str = "a secret of the cluster that is long enough";

/// Summarizes a configuration: node authentication, ACLs, users, and SASL mechanisms with and without TLS.
fn security_summary(config: &Config) -> String {
    let security = config.broker(9092).security;
    let nodes = match config.node_proof().unwrap() {
        NodeAuthentication::None => "trusted",
        NodeAuthentication::Optional(_) => "optional",
        NodeAuthentication::Required(_) => "required",
    };
    let plain = security.listeners[&None].users.get(&Mechanism::Plain).into_iter().flatten();
    let admin = security.admin_password.as_ref().map(|_| "admin");
    let users: Vec<&str> = plain.map(|(user, _)| user.as_str()).chain(admin).collect();
    let names =
        |mechanisms: &[Mechanism]| mechanisms.iter().map(|one| one.name()).collect::<Vec<_>>().join("+");
    let main = config.listener_settings().unwrap().remove(0);
    format!(
        "{nodes} {:?} {} {} {}",
        security.authorization,
        users.join("+"),
        names(&main.mechanisms.encrypted),
        names(&main.mechanisms.plain)
    )
}

#[test]
fn one_secret_secures_nodes_and_clients() {
    let secret = ("CHRONIK_CLUSTER_SECRET", SECRET);
    assert_eq!(security_summary(&config(&[], &[], None)), "trusted Off   ");
    let scram = "SCRAM-SHA-512+SCRAM-SHA-256";
    assert_eq!(
        security_summary(&config(&[], &[secret], None)),
        format!("required Enforced admin {scram}+PLAIN {scram}")
    );
    let transition = config(&[], &[secret, ("CHRONIK_SECURITY", "transition")], None);
    let audit_only = chronik_broker::config::Authorization::AuditOnly;
    assert_eq!(security_summary(&transition), format!("optional {audit_only:?} admin {scram}+PLAIN {scram}"));
    assert!(transition.listener_settings().unwrap()[0].is_lenient);
    let off = config(&[], &[secret, ("CHRONIK_SECURITY", "off")], None);
    assert_eq!(
        (security_summary(&off).as_str(), off.broker(1).security.secured_flag),
        ("trusted Off   ", Some(false))
    );
    let password = config(&[], &[("CHRONIK_ADMIN_PASSWORD", "hunter2")], None);
    assert_eq!(security_summary(&password), format!("trusted Enforced admin {scram}+PLAIN {scram}"));
    assert_eq!(password.admin_user_password().unwrap().expose(), "hunter2");
    // An empty secret counts as unset, as in a compose file.
    let empty = config(&[], &[("CHRONIK_CLUSTER_SECRET", "")], None);
    assert!(empty.missing_security_error().is_some() && off.missing_security_error().is_none());
    let file = [("CHRONIK_CLUSTER_SECRET_FILE", "/run/secrets/chronik")];
    assert_eq!(
        config(&[], &file, Some(&format!("{SECRET}\n"))).admin_user_password().unwrap().expose(),
        config(&[], &[secret], None).admin_user_password().unwrap().expose()
    );
}

#[test]
fn password_and_token_files_are_read_in_any_encoding() {
    let text = "\u{feff}größe\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.as_bytes(), &utf16, &utf16[2..]] {
        let files = [("CHRONIK_ADMIN_PASSWORD_FILE", "/password"), ("CHRONIK_METRICS_TOKEN_FILE", "/token")];
        let Ok(Command::Run(config)) = run_with_bytes(&[], &files, Some(bytes)) else { panic!("{bytes:x?}") };
        assert_eq!(config.admin_user_password().unwrap().expose(), "größe");
        assert_eq!(config.token_for_metrics().unwrap().expose(), "größe");
    }
    assert_rejected(
        &[],
        &[("CHRONIK_ADMIN_PASSWORD_FILE", "/password")],
        Some("\u{feff}\r\n"),
        &["is empty"],
    );
}

#[test]
fn jaas_users_and_super_users_are_read() {
    let module = "org.apache.kafka.common.security.plain.PlainLoginModule required";
    let file = format!(
        "listeners=SASL_PLAINTEXT://:9092\nsasl.enabled.mechanisms=PLAIN,GSSAPI\n\
         listener.name.sasl_plaintext.plain.sasl.jaas.config={module} username=\"x\" user_alice=\"hunter2\" user_bob=\"b\";\n\
         authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=User:alice;User:bob\n"
    );
    let given = config(&["--properties=p"], &[], Some(&file));
    assert_eq!(security_summary(&given), "trusted Enforced alice+bob PLAIN PLAIN");
    assert_eq!(given.broker(1).security.super_users.len(), 2);
    assert!(!format!("{given:?}{:?}", given.broker(1).security).contains("hunter2"));
}

#[test]
fn incomplete_security_settings_are_rejected_without_showing_secrets() {
    let refused = |file: &str, parts: &[&str]| {
        assert_rejected(&["--properties=p"], &[], Some(file), parts);
        let line = run_with(&["--properties=p"], &[], Some(file)).unwrap_err().to_string();
        assert!(!line.contains("hunter2"), "{line}");
    };
    refused("cluster.secret=hunter2", &["cluster.secret in p", "7 characters", "openssl rand"]);
    refused(&format!("cluster.secret={SECRET},hunter2"), &["7 characters"]);
    refused("security=enforced", &["security in p", "no secret is configured"]);
    refused(
        "admin.password=hunter2\nadmin.password.file=/f",
        &["admin.password in p", "admin.password.file"],
    );
    refused("authorizer.class.name=com.example.Mine", &["authorizer.class.name in p", "StandardAuthorizer"]);
    refused("super.users=alice", &["super.users in p", "User:alice"]);
    refused(
        "listener.name.x.plain.sasl.jaas.config=com.sun.JndiLoginModule required user_x=\"hunter2\";",
        &["login module"],
    );
    refused("listener.name.x.plain.sasl.jaas.config=user_x=\"hunter2", &["cannot be parsed"]);
    let cluster = "cluster.enabled=true\nnode.id=1\ncluster.peers=a:1:2,b:1:2,c:1:2\n";
    for lone in [
        "admin.password=hunter2",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    ] {
        refused(&format!("{cluster}{lone}"), &["could impersonate a node", "CHRONIK_CLUSTER_SECRET"]);
    }
}

#[test]
fn client_properties_contain_protocol_credentials_and_truststore() {
    let print = |variables: &[(&str, &str)]| match run_with(&["client-properties"], variables, None) {
        Ok(Command::Print(text) | Command::PrintAndWarn { text, .. }) => text,
        other => panic!("{other:?}"),
    };
    assert_eq!(print(&[]), "security.protocol=PLAINTEXT\n");
    for (mechanism, module) in [("SCRAM-SHA-256", "ScramLoginModule"), ("PLAIN", "PlainLoginModule")] {
        let text = print(&[("CHRONIK_ADMIN_PASSWORD", "a"), ("CHRONIK_SASL_ENABLED_MECHANISMS", mechanism)]);
        assert!(text.contains(&format!("sasl.mechanism={mechanism}\n")) && text.contains(module), "{text}");
    }
    let text = print(&[
        ("CHRONIK_ADMIN_PASSWORD", "a\"b\\c"),
        ("CHRONIK_TLS_CERT", "/c"),
        ("CHRONIK_TLS_KEY", "/k"),
    ]);
    let properties = chronik_client::parse_properties(&text).unwrap();
    assert_eq!(properties["security.protocol"], "SASL_SSL");
    assert!(properties["sasl.jaas.config"].ends_with(r#"username="admin" password="a\"b\\c";"#), "{text}");
    assert_eq!(properties["ssl.truststore.location"], "/c");
}

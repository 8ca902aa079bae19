use chronik_net::tls::NodeProof;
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

/// Checks that the start stops with one line that holds all of `parts`.
fn stops(flags: &[&str], variables: &[(&str, &str)], file: Option<&str>, parts: &[&str]) {
    match run_with(flags, variables, file) {
        Err(error) => {
            let line = error.to_string();
            assert!(!line.contains('\n'), "{line}");
            for part in parts {
                assert!(line.contains(part), "'{line}' lacks '{part}'");
            }
        }
        Ok(command) => panic!("{flags:?} {variables:?} {file:?} was taken: {command:?}"),
    }
}

#[test]
fn nothing_need_be_set() {
    let config = config(&[], &[], None);
    assert_eq!((config.kafka_port, config.node_id.0, config.num_partitions), (9092, 1, 3));
    assert_eq!(config.data_dir, PathBuf::from("./chronik-data"));
    assert_eq!((config.advertise, config.rack), (None, None));
    assert!(!config.cluster_enabled);
}

#[test]
fn every_default_lies_within_its_own_range_and_names_are_unique() {
    let mut names = Vec::new();
    for spec in OPTIONS {
        // A single node has no Raft port to set.
        if !spec.default.is_empty() && spec.name != "raft.port" {
            run_with(&[&format!("--{}={}", spec.flag_name(), spec.default)], &[], None)
                .unwrap_or_else(|error| panic!("{}: {error}", spec.name));
        }
        names.extend([Some(spec.name), spec.alias].into_iter().flatten().map(options::env_name));
        assert!(spec.doc_line().ends_with('.'), "{}", spec.name);
    }
    let count = names.len();
    names.sort();
    names.dedup();
    assert_eq!(names.len(), count);
}

#[test]
fn a_flag_comes_before_a_variable_before_the_file_before_the_default() {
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
fn the_file_may_be_named_by_a_variable() {
    assert_eq!(config(&[], &[("CHRONIK_CONFIG", "y.toml")], Some("node.id = 5")).node_id.0, 5);
    assert_eq!(config(&[], &[("CHRONIK_CONFIG", "")], None).node_id.0, 1);
    stops(&[], &[("CHRONIK_CONFIG", "y.toml")], None, &["y.toml", "CHRONIK_CONFIG"]);
    stops(&["--config", "z.toml"], &[], None, &["z.toml", "--config"]);
}

#[test]
fn carriage_returns_and_blanks_around_values_do_not_count() {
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
    assert_eq!(given.advertise.map(|advertise| advertise.to_string()).as_deref(), Some("host:1"));
    assert_eq!(given.values.written("node.id").origin, Origin::File("x.toml".into()));
    match run_with(&["health"], &[("CHRONIK_HTTP_PORT", "9645\r")], None) {
        Ok(Command::Health(url)) => assert!(format!("{url:?}").contains("9645"), "{url:?}"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn files_may_be_saved_in_any_encoding_that_tells_itself_and_properties_in_javas() {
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
fn every_setting_can_be_given_in_all_three_ways_and_by_kafkas_name() {
    assert_eq!(config(&["--broker-rack", "a"], &[], None).rack.as_deref(), Some("a"));
    assert_eq!(config(&["--broker.rack=a"], &[], None).rack.as_deref(), Some("a"));
    assert_eq!(config(&[], &[("CHRONIK_BROKER_RACK", "a")], None).rack.as_deref(), Some("a"));
    let file = "default.replication.factor = 2\n[log]\nsegment.bytes = 1048576\n";
    let config = config(&["--config=x"], &[], Some(file));
    assert_eq!((config.replication_factor, config.log_segment_bytes), (2, 1_048_576));
    stops(
        &[],
        &[("CHRONIK_RACK", "a"), ("CHRONIK_BROKER_RACK", "b")],
        None,
        &["CHRONIK_RACK", "CHRONIK_BROKER_RACK", "leave one"],
    );
    // In different places they are one setting, and the usual order of rank decides.
    assert_eq!(self::config(&["--rack=b"], &[("CHRONIK_BROKER_RACK", "a")], None).rack.as_deref(), Some("b"));
}

#[test]
fn kafkas_names_of_what_chronik_splits_work_everywhere() {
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
    assert_eq!(given.advertise.map(|advertise| advertise.to_string()).as_deref(), Some("host:1"));
    assert!(given.log_cleanup_policy.compact && given.log_cleanup_policy.delete);
    assert_eq!(config(&["--config=x"], &[], Some("log.dirs = \"/y\"")).data_dir, PathBuf::from("/y"));
    stops(&[], &[("CHRONIK_LISTENERS", "SASL_SSL://:9000")], None, &["CHRONIK_LISTENERS", "no certificate"]);
    // An unsupported Kafka setting must not be ignored silently.
    let only_kafka = "is a setting of Kafka that Chronik does not have";
    stops(&[], &[("CHRONIK_NUM_IO_THREADS", "8")], None, &["CHRONIK_NUM_IO_THREADS", only_kafka]);
    stops(&["--config=x"], &[], Some("num.io.threads = 8"), &["num.io.threads in x", only_kafka]);
}

#[test]
fn a_property_file_of_kafkas_is_taken_for_what_chronik_knows() {
    let file = Some("num.partitions=7\nnum.io.threads=8\nfetch.max.bytes = 2000\n");
    let variables = [("CHRONIK_FETCH_MAX_BYTES", "3000")];
    let given = config(&["--properties", "s.properties"], &variables, file);
    assert_eq!((given.num_partitions, given.fetch_max_bytes), (7, 3000));
    assert_eq!(given.values.warnings().len(), 1);
    assert!(given.values.warnings()[0].contains("num.io.threads"));
    let by_variable = config(&[], &[("CHRONIK_PROPERTIES", "s.properties")], file);
    assert_eq!(by_variable.values.written("num.partitions").origin, Origin::File("s.properties".into()));
    stops(&["--properties=p"], &[], Some("num.partitions=x"), &["num.partitions in p", "'x'"]);
    stops(&["--properties=p"], &[], None, &["--properties"]);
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
fn booleans_may_stand_alone_as_flags() {
    assert!(!config(&["--auto-create-topics-enable", "false"], &[], None).auto_create_topics_enable);
    let file = Some("auto.create.topics.enable = false");
    assert!(config(&["--auto-create-topics-enable", "--config=x"], &[], file).auto_create_topics_enable);
    assert!(!config(&[], &[("CHRONIK_DELETE_TOPIC_ENABLE", "FALSE")], None).delete_topic_enable);
}

#[test]
fn negative_numbers_and_an_empty_variable() {
    assert_eq!(config(&["--log-retention-ms", "-1"], &[], None).log_retention_ms, Some(-1));
    assert_eq!(config(&[], &[("CHRONIK_NODE_ID", "")], None).node_id.0, 1);
}

#[test]
fn impossible_values_are_named_with_the_form_that_they_should_have() {
    let whole = "a whole number from 0 to 65535";
    for value in ["99999", "-1", "9092.5", "http", "0x10", "90 92"] {
        stops(
            &[],
            &[("CHRONIK_KAFKA_PORT", value)],
            None,
            &["CHRONIK_KAFKA_PORT", &format!("'{value}'"), whole],
        );
    }
    stops(&["--kafka-port", "99999"], &[], None, &["--kafka-port", "'99999'", whole]);
    stops(&["--config=c.toml"], &[], Some("kafka.port = 99999"), &["kafka.port in c.toml", "'99999'", whole]);
    stops(&["--config=c.toml"], &[], Some("kafka.port = true"), &["kafka.port in c.toml", "'true'", whole]);
    stops(&[], &[("CHRONIK_NODE_ID", "2147483648")], None, &["CHRONIK_NODE_ID", "from 0 to 2147483647"]);
    stops(&[], &[("CHRONIK_NODE_ID", "4294967297")], None, &["CHRONIK_NODE_ID", "from 0 to 2147483647"]);
    stops(
        &[],
        &[("CHRONIK_CLUSTER_ENABLED", "yes")],
        None,
        &["CHRONIK_CLUSTER_ENABLED", "'yes'", "true or false"],
    );
    stops(&[], &[("CHRONIK_LOG", "loud")], None, &["CHRONIK_LOG", "'loud'", "debug"]);
    stops(&[], &[("CHRONIK_LOG_FORMAT", "xml")], None, &["CHRONIK_LOG_FORMAT", "'xml'", "text or json"]);
    stops(
        &[],
        &[("CHRONIK_ADVERTISE", "0.0.0.0:9092")],
        None,
        &["CHRONIK_ADVERTISE", "host:port", "stands for all"],
    );
    stops(&[], &[("CHRONIK_BIND", "not a host")], None, &["CHRONIK_BIND", "'not a host'"]);
    stops(&[], &[("CHRONIK_LOG_SEGMENT_BYTES", "100")], None, &["CHRONIK_LOG_SEGMENT_BYTES", "from 1048576"]);
    for value in ["shred", "compact,", "compact,shred"] {
        let parts = ["CHRONIK_LOG_CLEANUP_POLICY", "a list of compact and delete"];
        stops(&[], &[("CHRONIK_LOG_CLEANUP_POLICY", value)], None, &parts);
    }
    stops(&["--compression-gzip-level=0"], &[], None, &["--compression-gzip-level", "between 1 and 9"]);
    for value in ["1.5", "-1", "NaN", "half"] {
        let flag = format!("--log-cleaner-min-cleanable-ratio={value}");
        stops(&[&flag], &[], None, &["--log-cleaner-min-cleanable-ratio", "a number from 0 to 1"]);
    }
    stops(
        &["--log-cleaner-min-compaction-lag-ms=10"],
        &[("CHRONIK_LOG_CLEANER_MAX_COMPACTION_LAG_MS", "9")],
        None,
        &["--log-cleaner-min-compaction-lag-ms", "CHRONIK_LOG_CLEANER_MAX_COMPACTION_LAG_MS"],
    );
    stops(
        &[],
        &[("CHRONIK_CLUSTER_PEERS", "node1:9092"), ("CHRONIK_CLUSTER_ENABLED", "true")],
        None,
        &["CHRONIK_CLUSTER_PEERS", "'node1:9092'", "host:kafka_port:raft_port"],
    );
}

#[test]
fn unknown_names_are_named_with_what_may_have_been_meant() {
    stops(
        &[],
        &[("CHRONIK_KAFKA_PROT", "1")],
        None,
        &["CHRONIK_KAFKA_PROT", "did you mean CHRONIK_KAFKA_PORT?"],
    );
    stops(&[], &[("CHRONIK_XYZZY", "1")], None, &["CHRONIK_XYZZY is no setting"]);
    stops(&["--kafka-prot", "1"], &[], None, &["--kafka-prot", "did you mean --kafka-port?"]);
    stops(&["start"], &[], None, &["start"]);
    stops(
        &["--config=c.toml"],
        &[],
        Some("num.partition = 1"),
        &["num.partition in c.toml", "did you mean num.partitions?"],
    );
    stops(&["--config=c.toml"], &[], Some("[kafka]\nport = 1\nhost = 2"), &["kafka.host in c.toml"]);
}

#[test]
fn a_broken_file_is_named_with_its_line() {
    stops(&["--config=c.toml"], &[], Some("kafka.port = 1\nrack = no quotes\n"), &["c.toml, line 2"]);
    stops(&["--config=c.toml"], &[], Some("kafka.port = 1\n\nkafka.port = 2\n"), &["c.toml, line 3"]);
    stops(&["--config=c.toml"], &[], Some("kafka.port\n"), &["c.toml, line 1", "num.partitions = 3"]);
}

#[test]
fn a_command_line_that_lacks_a_value_is_told() {
    stops(&["--kafka-port"], &[], None, &["--kafka-port"]);
    stops(&["--rack", "a", "--rack", "b"], &[], None, &["--rack"]);
}

const PEERS: (&str, &str) = ("CHRONIK_CLUSTER_PEERS", "a:9092:9093,b:9092:9093");
const ENABLED: (&str, &str) = ("CHRONIK_CLUSTER_ENABLED", "true");
const NODE_2: (&str, &str) = ("CHRONIK_NODE_ID", "2");

#[test]
fn half_a_cluster_is_refused() {
    stops(
        &[],
        &[ENABLED, NODE_2],
        None,
        &[
            "CHRONIK_CLUSTER_ENABLED is 'true'",
            "CHRONIK_CLUSTER_PEERS is not set",
            "host:kafka_port:raft_port",
        ],
    );
    stops(
        &[],
        &[PEERS, NODE_2],
        None,
        &["CHRONIK_CLUSTER_PEERS is '1@a:9092:9093,2@b:9092:9093'", "CHRONIK_CLUSTER_ENABLED is not true"],
    );
    stops(
        &[],
        &[PEERS, ENABLED],
        None,
        &["CHRONIK_NODE_ID is not set", "CHRONIK_CLUSTER_PEERS", "one of 1, 2"],
    );
    stops(&[], &[("CHRONIK_RAFT_PORT", "7")], None, &["CHRONIK_RAFT_PORT is '7'", "CHRONIK_CLUSTER_PEERS"]);
    stops(
        &["--cluster-enabled=true"],
        &[],
        None,
        &["--cluster-enabled is 'true'", "--cluster-peers is not set"],
    );
}

#[test]
fn a_node_must_be_what_the_list_says() {
    stops(
        &[],
        &[PEERS, ENABLED, ("CHRONIK_NODE_ID", "3")],
        None,
        &["CHRONIK_NODE_ID is '3'", "the nodes 1, 2", "3@host:kafka_port:raft_port"],
    );
    stops(
        &[],
        &[PEERS, ENABLED, ("CHRONIK_NODE_ID", "2147483648")],
        None,
        &["CHRONIK_NODE_ID is '2147483648'", "from 0 to 2147483647"],
    );
    stops(
        &[],
        &[PEERS, ENABLED, NODE_2, ("CHRONIK_KAFKA_PORT", "9094")],
        None,
        &["CHRONIK_KAFKA_PORT is '9094'", "9092"],
    );
    stops(
        &[],
        &[PEERS, ENABLED, NODE_2, ("CHRONIK_RAFT_PORT", "9094")],
        None,
        &["CHRONIK_RAFT_PORT is '9094'", "9093"],
    );
    stops(
        &[],
        &[("CHRONIK_CLUSTER_PEERS", "a:1:2,a:3:2"), ENABLED, NODE_2],
        None,
        &["CHRONIK_CLUSTER_PEERS is 'a:1:2,a:3:2'", "port 2 of a is given twice"],
    );
}

#[test]
fn the_list_fills_in_what_is_not_set() {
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
    assert_eq!((single.kafka_port, single.advertise), (9092, None));
    assert_eq!(single.data_dir, Path::new("./chronik-data"));
}

/// The settings of a node whose data directory remembers these nodes.
fn remembering(variables: &[(&str, &str)], members: &str) -> Result<Config, ConfigError> {
    let environment = variables.iter().map(|(name, value)| (name.into(), value.into()));
    let read = |path: &Path| match path.to_str() {
        Some("./chronik-data-3/raft/members") => Ok(members.as_bytes().to_vec()),
        Some("/proc/sys/kernel/hostname") => Ok(b"machine\n".to_vec()),
        _ => Err(io::ErrorKind::NotFound.into()),
    };
    match load([OsString::from("chronik-server")], environment, read)? {
        Command::Run(config) => Ok(*config),
        other @ (Command::Print(_) | Command::Health(_) | Command::Quorum(_)) => panic!("{other:?}"),
    }
}

#[test]
fn a_node_joins_with_its_id_and_an_address() {
    let place = |variables: &[(&str, &str)]| {
        let join = [("CHRONIK_CLUSTER_JOIN", "node1:9093"), ("CHRONIK_NODE_ID", "4")];
        let config = remembering(&[&join, variables].concat(), "").unwrap();
        config.place.map(|place| place.to_string()).unwrap()
    };
    assert_eq!(place(&[]), "4@machine:9092:9093");
    assert_eq!(place(&[("CHRONIK_ADVERTISE", "me:1"), ("CHRONIK_RAFT_PORT", "7")]), "4@me:9092:7");
    // As in a compose file, where all nodes have a list in common.
    assert_eq!(place(&[PEERS, ENABLED]), "4@machine:9092:9093");
    assert_eq!(place(&[ENABLED, ("CHRONIK_CLUSTER_PEERS", "a:1:2,4@d:3:4")]), "4@d:3:4");
    stops(
        &["--cluster-join=node1:9093"],
        &[],
        None,
        &["--node-id is not set", "no other node of the cluster has"],
    );
    stops(&["--cluster-join=node1"], &[NODE_2], None, &["--cluster-join is 'node1'", "host:raft_port"]);
    stops(
        &["--cluster-join=node1:9093"],
        &[NODE_2, ("CHRONIK_CLUSTER_ENABLED", "false")],
        None,
        &["--cluster-join is set, but CHRONIK_CLUSTER_ENABLED is 'false'"],
    );
}

/// Node 2 of four was removed from the cluster and the list. Node 3 must not adopt node 4's address.
#[test]
fn a_node_that_knows_its_cluster_is_not_moved_by_a_list_that_has_become_shorter() {
    let members = "1@n1:1:2,3@n3:1:2,4@n4:1:2";
    let place = |list: &str| {
        let variables = [("CHRONIK_CLUSTER_PEERS", list), ENABLED, ("CHRONIK_NODE_ID", "3")];
        remembering(&variables, members).unwrap().place.unwrap().to_string()
    };
    assert_eq!(place("n1:1:2,n3:1:2,n4:1:2"), "3@n3:1:2");
    assert_eq!(place("n1:1:2"), "3@n3:1:2", "a list without it");
    assert_eq!(place("n1:1:2,n2:1:2,elsewhere:3:4"), "3@elsewhere:3:4", "it has moved");
    assert_eq!(place("n1:1:2,3@n4:1:2"), "3@n4:1:2", "that is written");
    let unknown = [("CHRONIK_CLUSTER_PEERS", "n1:1:2"), ENABLED, ("CHRONIK_NODE_ID", "3")];
    assert!(remembering(&unknown, "").unwrap_err().to_string().contains("CHRONIK_CLUSTER_JOIN"));
}

#[test]
fn contradictions_are_told() {
    stops(
        &["--min-insync-replicas", "3"],
        &[("CHRONIK_REPLICATION_FACTOR", "2")],
        None,
        &["--min-insync-replicas is '3'", "CHRONIK_REPLICATION_FACTOR is '2'"],
    );
}

#[test]
fn what_kafka_refuses_is_refused() {
    for (flag, parts) in [
        ("--log-retention-ms=0", ["--log-retention-ms is '0'", "from 1 up, or -1"]),
        ("--log-retention-minutes=0", ["--log-retention-minutes is '0'", "from 1 up, or -1"]),
        ("--log-retention-hours=0", ["--log-retention-hours is '0'", "from 1 up, or -1"]),
        ("--max-connections-per-ip=0", ["--max-connections-per-ip is '0'", "from 1 to"]),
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
        stops(&[flag], &[], None, &parts);
    }
    // The finest unit is the one that counts.
    assert_eq!(config(&["--log-retention-hours=0", "--log-retention-ms=5"], &[], None).retention_ms(), 5);
    let generous = config(&["--socket-request-max-bytes=500000000"], &[], None);
    assert_eq!(generous.queued_max_request_bytes, 268_435_456, "a long request takes what there is");
    let limits =
        config(&["--queued-max-request-bytes=0", "--connections-max-idle-ms=-1"], &[], None).limits(None);
    assert!(limits.bytes_in_flight_max > u64::MAX / 4 && limits.idle_ms_max > u64::MAX / 4);
}

#[test]
fn a_property_file_brings_kafkas_number_of_partitions() {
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
fn all_listeners_of_a_property_file_listen() {
    let file = "listeners=IN://:9092,OUT://10.0.0.1:9094,CONTROLLER://:9093\ncontroller.listener.names=CONTROLLER\n\
                listener.security.protocol.map=IN:PLAINTEXT,OUT:PLAINTEXT,CONTROLLER:PLAINTEXT\n\
                advertised.listeners=OUT://outside:1,IN://inside:2\n";
    let given = config(&["--properties=p"], &[], Some(file));
    assert_eq!((given.bind.0.as_str(), given.kafka_port), ("::", 9092));
    assert_eq!(given.advertise.as_ref().map(ToString::to_string).as_deref(), Some("inside:2"));
    let external = given.external_listeners.as_ref().map(ExternalListeners::as_slice).unwrap_or_default();
    let expected = ExternalListener {
        name: "OUT".to_owned(),
        bind: Some("10.0.0.1".to_owned()),
        port: 9094,
        advertised: Some(("outside".to_owned(), 1)),
    };
    assert_eq!(external, [expected]);
    assert!(given.values.warnings().is_empty(), "{:?}", given.values.warnings());
    stops(&["--properties=p"], &[], Some("listeners=SASL_SSL://:9092"), &["SASL_SSL", "no certificate"]);
}

#[test]
fn tools_find_addresses_and_directories_under_kafkas_names() {
    let shown = |config: &Config, name: &str| {
        let entry = config.broker(9092).entries.into_iter().find(|entry| entry.name == name).expect(name);
        assert!(entry.dynamic.is_none() && entry.default.is_none(), "{name}");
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
    for spec in OPTIONS {
        assert!(help.contains(&format!("--{}", spec.flag_name())), "{}", spec.name);
        assert!(help.contains(&spec.env_name()), "{}", spec.name);
    }
    assert!(print("--version").starts_with("chronik-server 0."));
    assert_eq!(print("config-docs"), markdown());
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the committed page is compared with the table")]
fn the_committed_page_is_the_one_that_the_table_makes() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/configuration.md");
    let committed = std::fs::read_to_string(path).unwrap_or_default();
    assert!(
        committed == markdown(),
        "docs/configuration.md is out of date; make it anew with \
         `cargo run -p chronik-server -- config-docs > docs/configuration.md`"
    );
}

/// Each listener's name and TLS setup: certificate, CA and client authentication.
fn spoken(config: &Config) -> String {
    let shown = |listener: ListenerSettings| {
        let tls = listener.tls.map_or("plain".to_owned(), |tls| {
            let ca = tls.client_ca.map_or("-".to_owned(), |ca| ca.to_string());
            format!("{} {} {ca} {:?}", tls.chain, tls.key, tls.client_auth)
        });
        format!("{}: {tls}", listener.shown)
    };
    config.listener_settings().unwrap().into_iter().map(shown).collect::<Vec<_>>().join("; ")
}

#[test]
fn a_certificate_has_all_listeners_speak_tls() {
    let files = [("CHRONIK_TLS_CERT", "/c"), ("CHRONIK_TLS_KEY", "/k")];
    assert_eq!(spoken(&config(&[], &[], None)), "PLAINTEXT: plain");
    assert_eq!(spoken(&config(&[], &files, None)), "PLAINTEXT: /c /k - None");
    let further = ["--external-listeners=OUT:9094=h:1"];
    assert_eq!(spoken(&config(&further, &files, None)), "PLAINTEXT: /c /k - None; OUT: /c /k - None");
    let with_ca = [files.as_slice(), &[("CHRONIK_TLS_CLIENT_CA", "/ca")]].concat();
    assert_eq!(spoken(&config(&[], &with_ca, None)), "PLAINTEXT: /c /k /ca Required");
    assert_eq!(
        spoken(&config(&["--ssl-client-auth=requested"], &with_ca, None)),
        "PLAINTEXT: /c /k /ca Requested"
    );
}

#[test]
fn kafkas_listeners_speak_what_their_protocol_says() {
    let file = "listeners=PLAINTEXT://:9092,OUTSIDE://:9094,INSIDE://:9095\n\
                listener.security.protocol.map=OUTSIDE:SSL,INSIDE:ssl\n\
                ssl.keystore.type=PEM\nssl.keystore.location=/store\nssl.truststore.location=/trust\n\
                listener.name.inside.ssl.client.auth=required\nlistener.name.inside.ssl.keystore.location=/own\n\
                ssl.keystore.password=hunter2\nssl.protocol=TLS\n";
    let given = config(&["--properties=p"], &[], Some(file));
    assert_eq!(
        spoken(&given),
        "PLAINTEXT: plain; OUTSIDE: /store /store /trust None; INSIDE: /own /own /trust Required"
    );
    // An empty map from a compose file counts as unset.
    let empty = [("CHRONIK_LISTENER_SECURITY_PROTOCOL_MAP", ""), ("CHRONIK_LISTENERS", "PLAINTEXT://:9092")];
    assert_eq!(spoken(&config(&[], &empty, None)), "PLAINTEXT: plain");
    let inline = [
        ("CHRONIK_LISTENERS", "SSL://:9092"),
        ("CHRONIK_SSL_KEYSTORE_KEY", "-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----"),
        ("CHRONIK_SSL_KEYSTORE_CERTIFICATE_CHAIN", "-----BEGIN CERTIFICATE----- x -----END CERTIFICATE-----"),
    ];
    let given = config(&[], &inline, None);
    assert_eq!(spoken(&given), "SSL: CHRONIK_SSL_KEYSTORE_CERTIFICATE_CHAIN CHRONIK_SSL_KEYSTORE_KEY - None");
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
    stops(&["--properties=p"], &[], Some(&format!("{file}x")), &["listener.name.out.max", "a second"]);
}

#[test]
fn tokens_are_taken_only_where_it_is_said_whose_and_for_whom() {
    let url = "sasl.oauthbearer.jwks.endpoint.url=https://idp/keys\n";
    let rules = "sasl.oauthbearer.expected.audience=kafka\nsasl.oauthbearer.expected.issuer=idp\n";
    let file = |text: &str| format!("listeners=SASL_PLAINTEXT://:9092\nadmin.password=hunter2\n{text}");
    for (text, part) in [
        (url.to_owned(), "sasl.oauthbearer.expected.audience"),
        (format!("{url}sasl.oauthbearer.expected.audience=kafka"), "sasl.oauthbearer.expected.issuer"),
        (format!("{rules}sasl.oauthbearer.jwks.endpoint.url=http://idp/keys"), "https://issuer/keys"),
        ("sasl.enabled.mechanisms=OAUTHBEARER".to_owned(), "whose tokens count"),
    ] {
        stops(&["--properties=p"], &[], Some(&file(&text)), &[part]);
    }
    let whole = config(
        &["--properties=p"],
        &[],
        Some(&file(&format!("{url}{rules}sasl.enabled.mechanisms=OAUTHBEARER"))),
    );
    assert_eq!(guarded(&whole), "believed Enforced admin OAUTHBEARER OAUTHBEARER");
}

#[test]
fn nothing_starts_less_protected_than_its_settings_promise() {
    let refused = |file: &str, parts: &[&str]| stops(&["--properties=p"], &[], Some(file), parts);
    refused("listeners=SSL://:9092", &["listeners in p", "no certificate", "CHRONIK_TLS_CERT"]);
    refused("tls.cert=/c", &["tls.cert in p", "no key"]);
    refused("tls.client.ca=/ca", &["tls.client.ca in p", "no certificate"]);
    refused("listeners=PLAINTEXT://:9092\ntls.cert=/c\ntls.key=/k", &["tls.cert in p", "protocol SSL"]);
    let with_store = "listeners=SSL://:9092\nssl.keystore.location=/s\n";
    refused(
        &format!("{with_store}ssl.client.auth=required"),
        &["ssl.client.auth in p", "whose certificates"],
    );
    refused(
        &format!("{with_store}listener.name.ssl.ssl.client.auth=maybe"),
        &["listener.name.ssl.ssl.client.auth in p"],
    );
    refused(
        &format!("{with_store}ssl.enabled.protocols=TLSv1.1"),
        &["ssl.enabled.protocols in p", "knows none"],
    );
    for class in [
        "principal.builder.class",
        "ssl.engine.factory.class",
        "listener.name.ssl.plain.sasl.server.callback.handler.class",
    ] {
        refused(&format!("{with_store}{class}=com.example.Mine"), &[class, "no Java"]);
    }
    refused("listeners=SASL_SSL://:9092\nssl.keystore.location=/s", &["SASL_SSL", "nobody who could log in"]);
    let cluster = "cluster.enabled=true\nnode.id=1\ncluster.peers=a:1:2,b:1:2,c:1:2\ntls.cert=/c\ntls.key=/k";
    refused(cluster, &["nodes of this cluster reach each other", "CHRONIK_CLUSTER_SECRET"]);
}

const SECRET: &str = "a secret of the cluster that is long enough";

/// Summarizes a configuration: node authentication, ACLs, users, and SASL mechanisms with and without TLS.
fn guarded(config: &Config) -> String {
    let security = config.broker(9092).security;
    let nodes = match config.node_proof().unwrap() {
        NodeProof::None => "believed",
        NodeProof::Offered(_) => "offer",
        NodeProof::Wanted(_) => "prove",
    };
    let users: Vec<&str> = security.users.iter().map(|(user, _)| user.as_str()).collect();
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
    assert_eq!(guarded(&config(&[], &[], None)), "believed Off   ");
    let scram = "SCRAM-SHA-512+SCRAM-SHA-256";
    assert_eq!(guarded(&config(&[], &[secret], None)), format!("prove Enforced admin {scram}+PLAIN {scram}"));
    let transition = config(&[], &[secret, ("CHRONIK_SECURITY", "transition")], None);
    assert_eq!(guarded(&transition), format!("offer Rehearsed admin {scram}+PLAIN {scram}"));
    assert!(transition.listener_settings().unwrap()[0].is_lenient);
    let off = config(&[], &[secret, ("CHRONIK_SECURITY", "off")], None);
    assert_eq!((guarded(&off).as_str(), off.broker(1).security.noted), ("believed Off   ", Some(false)));
    let password = config(&[], &[("CHRONIK_ADMIN_PASSWORD", "hunter2")], None);
    assert_eq!(guarded(&password), format!("believed Enforced admin {scram}+PLAIN {scram}"));
    assert_eq!(password.password_of_admin().unwrap().expose(), "hunter2");
    // An empty one is unset, as in a compose file.
    let empty = config(&[], &[("CHRONIK_CLUSTER_SECRET", "")], None);
    assert!(empty.is_open_by_accident().is_some() && off.is_open_by_accident().is_none());
    let file = [("CHRONIK_CLUSTER_SECRET_FILE", "/run/secrets/chronik")];
    assert_eq!(
        config(&[], &file, Some(&format!("{SECRET}\n"))).password_of_admin().unwrap().expose(),
        config(&[], &[secret], None).password_of_admin().unwrap().expose()
    );
}

#[test]
fn kafkas_settings_of_users_are_read() {
    let module = "org.apache.kafka.common.security.plain.PlainLoginModule required";
    let file = format!(
        "listeners=SASL_PLAINTEXT://:9092\nsasl.enabled.mechanisms=PLAIN,GSSAPI\n\
         listener.name.sasl_plaintext.plain.sasl.jaas.config={module} username=\"x\" user_alice=\"hunter2\" user_bob=\"b\";\n\
         authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=User:alice;User:bob\n"
    );
    let given = config(&["--properties=p"], &[], Some(&file));
    assert_eq!(guarded(&given), "believed Enforced alice+bob PLAIN PLAIN");
    assert_eq!(given.broker(1).security.super_users.len(), 2);
    assert!(!format!("{given:?}{:?}", given.broker(1).security).contains("hunter2"));
}

#[test]
fn half_a_protection_is_refused_and_no_secret_is_shown() {
    let refused = |file: &str, parts: &[&str]| {
        stops(&["--properties=p"], &[], Some(file), parts);
        let line = run_with(&["--properties=p"], &[], Some(file)).unwrap_err().to_string();
        assert!(!line.contains("hunter2"), "{line}");
    };
    refused("cluster.secret=hunter2", &["cluster.secret in p", "7 characters", "openssl rand"]);
    refused(&format!("cluster.secret={SECRET},hunter2"), &["7 characters"]);
    refused("security=enforced", &["security in p", "nothing to prove"]);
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
    refused("listener.name.x.plain.sasl.jaas.config=user_x=\"hunter2", &["cannot be read"]);
    let cluster = "cluster.enabled=true\nnode.id=1\ncluster.peers=a:1:2,b:1:2,c:1:2\n";
    for lone in [
        "admin.password=hunter2",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    ] {
        refused(&format!("{cluster}{lone}"), &["could pose as one of its nodes", "CHRONIK_CLUSTER_SECRET"]);
    }
}

#[test]
fn clients_are_told_how_to_log_in() {
    let print = |variables: &[(&str, &str)]| match run_with(&["client-properties"], variables, None) {
        Ok(Command::Print(text)) => text,
        other => panic!("{other:?}"),
    };
    assert_eq!(print(&[]), "security.protocol=PLAINTEXT\n");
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

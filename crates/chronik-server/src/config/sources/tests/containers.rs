//! Tests of the defaults that depend on the container, and of the variables of older images.

use std::fmt::Write as _;
use std::io;
use std::net::IpAddr;
use std::path::Path;

use chronik_broker::node::METADATA_DIR;
use chronik_disk::{Disk as _, RealDisk};

use super::{Files, assert_refused, config, earlier_single_node, text};
use crate::config::local_node;
use crate::config::sources::volumes::{KAFKA_DATA_DIRS, OWN_DATA_DIR};

const IMAGE: &str = "CHRONIK_IMAGE=1";
const ZOOKEEPER: &str = "KAFKA_ZOOKEEPER_CONNECT=z:2181\nKAFKA_BROKER_ID=2";

/// The data directory and the warnings with these volumes, each `PATH`, `PATH:ro` or `PATH:tmpfs`, and existing data.
fn placement(variables: &str, volumes: &[&str], filled: &str) -> (String, String) {
    let anonymous = format!("/docker/volumes/{}/_data", "0f".repeat(32));
    let mut mounts = format!("1 0 0:1 / / rw - overlay o\n2 1 8:1 {anonymous} {OWN_DATA_DIR} rw - ext4 d\n");
    for volume in volumes {
        match volume.split_once(':').unwrap_or((volume, "rw")) {
            (point, "tmpfs") => writeln!(mounts, "3 1 0:2 / {point} rw - tmpfs tmpfs"),
            (point, mode) => writeln!(mounts, "3 1 8:1 /docker/volumes/v/_data {point} {mode} - ext4 d"),
        }
        .unwrap();
    }
    let lock = format!("{filled}/raft/.lock");
    let given =
        config("", &format!("{IMAGE}\n{variables}"), &[("/proc/self/mountinfo", &mounts), (&lock, "")]);
    (given.data_dir.display().to_string(), given.values.warnings().join("\n"))
}

#[test]
fn volume_at_or_above_a_default_path_holds_the_data() {
    for path in
        KAFKA_DATA_DIRS.iter().flat_map(|dir| Path::new(dir).ancestors()).filter(|it| it.parent().is_some())
    {
        let (dir, warnings) = placement("", &[path.to_str().unwrap()], "");
        assert!(Path::new(&dir).starts_with(path) && dir != OWN_DATA_DIR, "{dir}");
        assert_eq!(warnings, "");
    }
    assert_eq!(placement("", &["/tmp", "/tmp/kraft-combined-logs"], "").0, "/tmp/kraft-combined-logs");
}

#[test]
fn scratch_space_does_not_attract_the_data() {
    for volumes in [
        &["/tmp:tmpfs"][..],
        &["/kafka:ro"],
        &["/tmp", OWN_DATA_DIR],
        &["/tmp/kafka-logs:tmpfs", OWN_DATA_DIR],
    ] {
        let (dir, warnings) = placement("", volumes, "");
        assert!(dir == OWN_DATA_DIR && !warnings.contains("unused"), "{volumes:?}");
    }
}

#[test]
fn first_start_without_a_named_volume_is_reported() {
    assert!(placement("", &[], "").1.contains("has no named volume"));
    assert_eq!(placement("", &[], OWN_DATA_DIR).1, "");
    assert_eq!(placement("", &[OWN_DATA_DIR], "").1, "");
}

#[test]
fn existing_data_is_kept_and_the_unused_volume_is_reported() {
    for filled in [OWN_DATA_DIR, "/var/lib/kafka/data"] {
        let (dir, warnings) = placement("", &["/tmp/kafka-logs"], filled);
        assert_eq!(dir, filled);
        assert!(
            warnings.contains("/tmp/kafka-logs is unused") && warnings.contains("move the data"),
            "{warnings}"
        );
    }
}

#[test]
fn volume_with_kafkas_data_or_its_copy_is_preferred_to_an_empty_one() {
    let mounts = "3 1 8:1 /a /var/lib/kafka/data rw - ext4 d\n4 1 8:1 /b /tmp rw - ext4 d\n";
    for file in ["meta.properties", "__cluster_metadata-1/kafka-import"] {
        let path = format!("/tmp/kraft-controller-logs/{file}");
        let given = config("", IMAGE, &[("/proc/self/mountinfo", mounts), (&path, "")]);
        assert_eq!(given.data_dir, Path::new("/tmp/kraft-controller-logs"));
    }
}

#[test]
fn volume_at_another_path_is_reported_unless_it_has_a_purpose() {
    let (_, warnings) = placement("", &["/data"], "");
    assert!(warnings.contains("/data is unused") && warnings.contains("is lost"), "{warnings}");
    for variables in ["KAFKA_LOG_DIRS=/other", "KAFKA_METADATA_LOG_DIR=/data/metadata"] {
        assert!(!placement(variables, &["/data"], "").1.contains("unused"), "{variables}");
    }
    assert_eq!(placement("", &["/etc/kafka/secrets", "/scripts:ro", "/dev/mqueue"], OWN_DATA_DIR).1, "");
}

#[test]
fn only_a_new_node_without_address_settings_advertises_localhost_to_its_host() {
    let gateway = [172_u8, 17, 0, 1];
    let routes =
        format!("Iface\tDestination\tGateway\neth0\t00000000\t{:08X}\n", u32::from_ne_bytes(gateway));
    let applies = |variables: &str, files: Files<'_>| {
        let files = [files, &[("/proc/net/route", routes.as_str())]].concat();
        config("", variables, &files).broker(9092).localhost_clients.contains(&IpAddr::from(gateway))
    };
    assert!(applies(IMAGE, &[]) && !applies("", &[]));
    for variable in ["CHRONIK_BIND=::", "CHRONIK_ADVERTISE=a", "KUBERNETES_SERVICE_HOST=k"] {
        assert!(!applies(&format!("{IMAGE}\n{variable}"), &[]), "{variable}");
    }
    let (lock, created_by) = (("/var/lib/chronik/raft/.lock", ""), "/var/lib/chronik/raft/created-by");
    assert!(!applies(IMAGE, &[lock]) && !applies(IMAGE, &[lock, (created_by, "0.1.0\n")]));
    assert!(applies(IMAGE, &[lock, (created_by, "0.4.0\n")]));
}

#[test]
fn zookeeper_broker_with_kafkas_default_replication_is_refused() {
    assert_refused("", ZOOKEEPER, &[], &["is 3 by default", "controller.quorum.voters"]);
    assert_refused("p", "", &[("p", "zookeeper.connect=z\nbroker.id=0")], &["is 3 by default"]);
    assert_refused("", &format!("{ZOOKEEPER}\nKAFKA_CREATE_TOPICS=a:1:2"), &[], &["gives a 2 replicas"]);
    for single in [
        "KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR=1",
        "ALLOW_PLAINTEXT_LISTENER=yes",
        "KAFKA_CFG_ZOOKEEPER_CONNECT=z:2181",
        "KAFKA_ADVERTISED_HOST_NAME=localhost",
        "KAFKA_BROKER_ID=-1",
    ] {
        config("", &format!("{ZOOKEEPER}\n{single}"), &[]);
    }
    let dir = earlier_single_node();
    RealDisk.replace_file(&dir.path().join(METADATA_DIR).join("created-by"), b"0.1.0\n").unwrap();
    config("", &format!("{ZOOKEEPER}\nKAFKA_LOG_DIRS={}", dir.path().display()), &[]);
}

#[test]
fn host_and_port_variables_define_the_listener() {
    for (variables, port, advertised) in [
        ("KAFKA_PORT=tcp://10.0.0.1:1", 9092, "h:9092"),
        ("KAFKA_PORT=7", 7, "h:7"),
        ("KAFKA_ADVERTISED_PORT=8", 9092, "h:8"),
        ("KAFKA_LISTENERS=PLAINTEXT://:6", 6, "h:6"),
        ("KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://a:5", 5, "a:5"),
    ] {
        let given = config("", &format!("{IMAGE}\nKAFKA_ADVERTISED_HOST_NAME=h\n{variables}"), &[]);
        assert_eq!((given.kafka_port, text(&given, "advertise")), (port, Some(advertised)), "{variables}");
        assert_eq!(given.values.warnings(), [""; 0]);
    }
    assert_eq!(text(&config("", &format!("{IMAGE}\nADV_HOST=h"), &[]), "advertise"), Some("h:9092"));
    assert_eq!(text(&config("", "KAFKA_ADVERTISED_HOST_NAME=h", &[]), "advertise"), None);
    assert_refused("", &format!("{IMAGE}\nHOSTNAME_COMMAND=hostname"), &[], &["KAFKA_ADVERTISED_LISTENERS"]);
    config("", &format!("{IMAGE}\nHOSTNAME_COMMAND=hostname\nCHRONIK_ADVERTISE=h"), &[]);
}

#[test]
fn topics_to_create_are_parsed_or_refused() {
    let with = |topics: &str| format!("{IMAGE}\nKAFKA_CREATE_TOPICS={topics}");
    let (topics, _) = config("", &with("a:4:1, b:1:1:compact,"), &[]).initial_topics().unwrap();
    let topics: Vec<_> =
        topics.iter().map(|it| (&*it.name, it.partitions, it.cleanup_policy.as_deref())).collect();
    assert_eq!(topics, [("a", 4, None), ("b", 1, Some("compact"))]);
    for entry in ["a", "a:0:1", "a b:1:1", "a:1:1:x"] {
        assert_refused("", &with(entry), &[], &[entry, "NAME:PARTITIONS:REPLICAS"]);
    }
    let secured = "a:1:1\nCHRONIK_CLUSTER_SECRET=c2hvcC1kZXYtY2x1c3Rlci1zZWNyZXQtMDEyMzQ1Njc4OQ";
    assert_refused("", &with(secured), &[], &["chronik topic create"]);
}

#[test]
fn cli_finds_a_listener_that_works_inside_the_container() {
    let address = |variables: &str, protocol: &str, files: Files<'_>| {
        let variables = variables.lines().filter_map(|line| line.split_once('='));
        let mut read = |path: &Path| -> io::Result<Vec<u8>> {
            let found = files.iter().find(|(name, _)| Path::new(name) == path);
            found.map(|(_, text)| text.as_bytes().to_vec()).ok_or(io::ErrorKind::NotFound.into())
        };
        let node = local_node(variables.map(|(name, value)| (name.into(), value.into())), &mut read);
        node.map_or_default(|node| node.listener(protocol).unwrap().addresses[0].to_string())
    };
    let several = "KAFKA_ADVERTISED_LISTENERS=SSL://k:1,HOST://localhost:2,PUBLIC://p:3,IN://k:4\n\
                   KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=HOST:PLAINTEXT,PUBLIC:PLAINTEXT,IN:PLAINTEXT";
    for (variables, protocol, expected) in [
        ("", "PLAINTEXT", ""),
        ("KAFKA_LISTENERS=CONTROLLER://:9093,PLAINTEXT://kafka:9092", "PLAINTEXT", "kafka:9092"),
        ("CHRONIK_CLUSTER_PEERS=a:1:2,b:3:4\nCHRONIK_NODE_ID=2", "PLAINTEXT", "localhost:3"),
        (several, "ssl", "localhost:1"),
        (several, "PLAINTEXT", "localhost:3"),
        (&*format!("{several}\nKAFKA_INTER_BROKER_LISTENER_NAME=in"), "PLAINTEXT", "localhost:4"),
    ] {
        assert_eq!(address(&format!("{IMAGE}\n{variables}"), protocol, &[]), expected, "{variables}");
    }
    assert_eq!(address(several, "PLAINTEXT", &[]), "");
    let process = [
        ("/proc/1/cmdline", "chronik-server\0server\0--kafka-port=7\0"),
        ("/proc/1/environ", "CHRONIK_IMAGE=1\0CHRONIK_BIND=b\0"),
    ];
    assert_eq!(address(IMAGE, "PLAINTEXT", &process), "b:7");
}

#[test]
fn variables_of_the_compose_file_do_not_disturb_a_node() {
    let compose = concat!(
        include_str!("../../../../../../docker-compose.cluster.yml"),
        include_str!("../../../../../../docker-compose.registry.yml")
    );
    let names: Vec<&str> =
        compose.split("${").skip(1).filter_map(|rest| rest.split([':', '}']).next()).collect();
    assert!(names.contains(&"CHRONIK_HOST"));
    for name in names {
        assert_eq!(config("", &format!("KAFKA_NODE_ID=1\n{name}="), &[]).values.warnings(), [""; 0]);
    }
}

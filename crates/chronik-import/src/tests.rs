//! Tests with hand-written records, for the states that a real Kafka cannot be brought into on demand. `tests/import`
//! checks the encodings against directories that Kafka wrote.

use std::path::Path;

use chronik_disk::{Disk as _, SimDisk};
use chronik_metadata::{ConfigResource, GROUP_VERSION, MetadataImage};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_security::QuotaName;
use chronik_types::{NodeId, Offset, PartitionIndex, TimestampMs, TopicId};

use super::*;

const NODE: i32 = 1;
const FIRST_SEGMENT: &str = "00000000000000000000.log";
const ID: &str = "0123456789abcdef0123456789abcdef";

fn text(text: &str) -> Vec<u8> {
    [&[u8::try_from(text.len() + 1).unwrap()], text.as_bytes()].concat()
}

fn nodes(ids: &[i32]) -> Vec<u8> {
    [u8::try_from(ids.len() + 1).unwrap()]
        .into_iter()
        .chain(ids.iter().flat_map(|id| id.to_be_bytes()))
        .collect()
}

/// A record without tagged fields.
fn record(kind: u8, version: u8, fields: &[&[u8]]) -> Vec<u8> {
    [&[1, kind, version], &fields.concat()[..], &[0]].concat()
}

fn feature(name: &str, level: i16) -> Vec<u8> {
    record(12, 0, &[&text(name), &level.to_be_bytes()])
}

fn broker(id: i32, incarnation: u128) -> Vec<u8> {
    record(0, 0, &[&id.to_be_bytes(), &incarnation.to_be_bytes(), &[0; 8], &[1, 1, 0, 0]])
}

fn topic(name: &str, id: u128) -> Vec<u8> {
    record(2, 0, &[&text(name), &id.to_be_bytes()])
}

/// Partition 0, in leader epoch 7.
fn partition(id: u128, directory: u128) -> Vec<u8> {
    let (own, none, leader) = (nodes(&[NODE]), nodes(&[]), NODE.to_be_bytes());
    let epochs = [0, 0, 0, 7, 0, 0, 0, 9];
    record(
        3,
        1,
        &[
            &[0; 4],
            &id.to_be_bytes(),
            &own,
            &own,
            &none,
            &none,
            &leader,
            &epochs,
            &[2],
            &directory.to_be_bytes(),
        ],
    )
}

fn config(kind: u8, resource: &str, key: &str, value: &str) -> Vec<u8> {
    record(4, 0, &[&[kind], &text(resource), &text(key), &text(value)])
}

fn batch(base_offset: i64, control_key: Option<&[u8]>, records: &[Vec<u8>]) -> Vec<u8> {
    let is_control = control_key.is_some();
    let mut builder = BatchBuilder::new(BatchOptions {
        base_offset: Offset(base_offset),
        is_control,
        ..BatchOptions::default()
    });
    for record in records {
        builder.append(TimestampMs(0), control_key, Some(record), &[]).unwrap();
    }
    builder.finish().unwrap().to_vec()
}

/// Kafka's directory, with a registered broker and the topic `orders`.
struct Kafka {
    disk: SimDisk,
    log: Vec<u8>,
    next_offset: i64,
}

impl Kafka {
    fn new() -> Self {
        let mut kafka = Self { disk: SimDisk::new(), log: Vec::new(), next_offset: 0 };
        let ids = format!("version=1\nnode.id={NODE}\ncluster.id=kafkas\ndirectory.id={}\n", TopicId(500));
        kafka.write(META_PROPERTIES, ids.as_bytes());
        kafka.append(&[
            feature("metadata.version", 30),
            broker(NODE, 11),
            topic("orders", 100),
            partition(100, 500),
        ]);
        kafka.write_partition("orders-0", 100);
        kafka
    }

    fn write(&self, name: &str, contents: &[u8]) {
        let path = Path::new("/kafka").join(name);
        self.disk.create_dir_all(path.parent().unwrap()).unwrap();
        self.disk.replace_file(&path, contents).unwrap();
    }

    fn write_partition(&self, name: &str, id: u128) {
        self.write(
            &format!("{name}/partition.metadata"),
            format!("version: 0\ntopic_id: {}", TopicId(id)).as_bytes(),
        );
        self.write(&format!("{name}/{FIRST_SEGMENT}"), &batch(0, None, &[b"value".to_vec()]));
    }

    fn write_log(&self, contents: &[u8]) {
        self.write(&format!("{METADATA_LOG}/{FIRST_SEGMENT}"), contents);
    }

    fn append(&mut self, records: &[Vec<u8>]) {
        self.log.extend(batch(self.next_offset, None, records));
        self.next_offset += i64::try_from(records.len()).unwrap();
        self.write_log(&self.log);
    }

    fn plan_with(&self, change: impl FnOnce(&mut Source<'_>)) -> Result<Plan, Vec<Refusal>> {
        let mut source = Source {
            log_dir: Path::new("/kafka"),
            metadata_dir: Path::new("/kafka"),
            log_dir_count: 1,
            is_single_node: true,
            node_id: NodeId(NODE),
            cluster_id: None,
            identity_suffix: "suffix",
            token_key: None,
            has_timestamp_limit: false,
            is_open_without_acls: false,
            free_bytes: u64::MAX,
        };
        change(&mut source);
        plan(&self.disk, &source)
    }

    fn plan(&self) -> Plan {
        self.plan_with(|_| ()).unwrap()
    }

    fn refusal(&self) -> String {
        let refusals: Vec<String> =
            self.plan_with(|_| ()).unwrap_err().iter().map(ToString::to_string).collect();
        refusals.join("\n")
    }

    fn image(&self) -> MetadataImage {
        commands::apply(&self.plan().batches).unwrap()
    }

    fn topics(&self) -> Vec<String> {
        self.image().topics().map(|topic| topic.name.to_string()).collect()
    }
}

fn names(names: &[&str]) -> Names {
    names.iter().collect()
}

#[test]
fn partition_without_a_leader_is_led_again_in_a_higher_epoch() {
    let mut kafka = Kafka::new();
    // A graceful shutdown empties the ISR and removes the leader. The second change elects no leader.
    let change = |tags: &[u8]| [&[1, 5, 2, 0, 0, 0, 0], &100_u128.to_be_bytes()[..], tags].concat();
    kafka.append(&[change(&[2, 0, 1, 1, 1, 4, 255, 255, 255, 255]), change(&[1, 0, 1, 1])]);
    kafka.append(&[record(15, 0, &[&[0; 12], &3000_i64.to_be_bytes()])]);
    let image = kafka.image();
    let orders = image.topic("orders").unwrap();
    let state = orders.partition(PartitionIndex(0)).unwrap();
    assert_eq!((orders.id, state.leader, state.leader_epoch.get()), (TopicId(100), Some(NodeId(NODE)), 9));
    assert_eq!((image.cluster_id(), image.next_producer_id().get()), (Some("kafkas"), 3000));
    assert_eq!(image.feature_level(&GROUP_VERSION), 0);
}

#[test]
fn unfinished_and_aborted_metadata_transactions_are_ignored() {
    let mut kafka = Kafka::new();
    let [begin, end, abort] = [23, 24, 25].map(|kind| record(kind, 0, &[]));
    kafka.append(&[begin.clone(), topic("aborted", 101), partition(101, 1), abort]);
    kafka.append(&[begin.clone(), topic("ended", 102)]);
    kafka.append(&[partition(102, 1), end]);
    kafka.append(&[begin, topic("unfinished", 103), record(9, 0, &[&100_u128.to_be_bytes()])]);
    assert_eq!(kafka.topics(), ["ended", "orders"]);
}

#[test]
fn metadata_of_a_newer_kafka_is_refused_by_record_name() {
    let mut kafka = Kafka::new();
    kafka.append(&[
        record(5, 3, &[]),
        record(3, 3, &[]),
        record(30, 0, &[]),
        feature("metadata.version", 34),
    ]);
    let records = names(&["PartitionChangeRecord version 3", "PartitionRecord version 3", "type 30"]);
    assert_eq!(
        kafka.plan_with(|_| ()).unwrap_err(),
        [Refusal::UnknownRecords(records), Refusal::UnknownFeatures(names(&["metadata.version 34"]))]
    );
}

#[test]
fn configs_get_their_canonical_form_and_key_stores_are_left_out() {
    let mut kafka = Kafka::new();
    kafka.append(&[
        config(2, "orders", "preallocate", " TRUE"),
        config(2, "orders", "segment.bytes", "100"),
        config(4, "", "log.cleaner.min.cleanable.ratio", "1"),
        config(4, "1", "listener.name.ssl.ssl.keystore.location", "/keys"),
        config(4, "2", "sasl.enabled.mechanisms", "PLAIN"),
    ]);
    let image = kafka.image();
    let configs = image.config_resources().flat_map(|(_, configs)| configs.values());
    assert_eq!(configs.collect::<Vec<_>>(), ["true", "100", "1.0"]);
    assert!(kafka.plan().warnings[0].ends_with("listener.name.ssl.ssl.keystore.location"));
}

#[test]
fn configs_that_kafka_4_has_removed_are_dropped_with_a_warning() {
    let mut kafka = Kafka::new();
    kafka.append(&[
        config(2, "orders", "message.format.version", "3.0-IV1"),
        config(2, "orders", "message.downconversion.enable", "false"),
        config(4, "", "log.message.downconversion.enable", "false"),
        config(16, "odd", "match", "client_id=("),
    ]);
    assert_eq!(kafka.image().config_resources().count(), 1);
    let warnings = kafka.plan().warnings;
    assert!(
        warnings[0].contains("message.downconversion.enable of the broker, topic orders is"),
        "{warnings:?}"
    );
    assert!(warnings[1].contains("message.format.version of topic orders is"), "{warnings:?}");
    assert!(warnings[2].ends_with("correct their configs: odd"), "{warnings:?}");
}

#[test]
fn cluster_id_is_unescaped_and_matches_in_another_spelling() {
    for (written, configured, stored) in [
        (r"bm90IGEgcmVhbCBjbHVzdA\=\=", "bm90IGEgcmVhbCBjbHVzdA==", "bm90IGEgcmVhbCBjbHVzdA=="),
        ("MkU3OEVBNTcwNTJENDM2Qg", "MkU3OEVBNTcwNTJENDM2Qk", "MkU3OEVBNTcwNTJENDM2Qg"),
        (r"a\:b\u00E9\\", "a:bé\\", "a:bé\\"),
    ] {
        let kafka = Kafka::new();
        kafka.write(
            META_PROPERTIES,
            format!("#\r\nversion=1\r\nnode.id={NODE}\r\ncluster.id={written}\r\n").as_bytes(),
        );
        let plan = kafka.plan_with(|source| source.cluster_id = Some(configured)).unwrap();
        assert_eq!(commands::apply(&plan.batches).unwrap().cluster_id(), Some(stored));
    }
}

#[test]
fn acl_that_matches_no_client_is_skipped_without_opening_its_resource() {
    let acl = |id: u128, name: &str, principal: &str, host: &str| {
        record(18, 0, &[&id.to_be_bytes(), &[2], &text(name), &[3], &text(principal), &text(host), &[3, 3]])
    };
    let mut kafka = Kafka::new();
    kafka.append(&[acl(1, "a", "User:", "*"), acl(2, "b", "User:ann", ""), acl(3, "b", "User:bob", "*")]);
    for (is_open, expected) in
        [(false, &["b User:bob"][..]), (true, &["a Placeholder:no-client", "b User:bob"][..])]
    {
        let plan = kafka.plan_with(|source| source.is_open_without_acls = is_open).unwrap();
        let image = commands::apply(&plan.batches).unwrap();
        let found: Names =
            image.acls().iter().map(|it| format!("{} {}", it.pattern.name, it.entry.principal)).collect();
        assert_eq!(found, names(expected));
        assert!(plan.warnings[0].contains("'User:' from host '*' on 'a'"), "{:?}", plan.warnings);
        assert_eq!(plan.warnings.len(), expected.len());
    }
}

#[test]
fn quota_addresses_get_their_canonical_form_and_invalid_quotas_are_skipped() {
    let quota = |kind: &str, name: &str, value: f64| {
        record(14, 0, &[&[2], &text(kind), &text(name), &[0], &text("rate"), &value.to_be_bytes(), &[0]])
    };
    let mut kafka = Kafka::new();
    kafka.append(&[
        quota("ip", "0:0:0:0:0:0:0:1", 5.0),
        quota("ip", "localhost", 5.0),
        quota("user", "ann", 0.0),
    ]);
    let image = kafka.image();
    let addresses: Vec<_> =
        image.all_client_quotas().map(|(it, _)| it.ip.as_ref().and_then(QuotaName::name)).collect();
    assert_eq!(addresses, [Some("::1")]);
    assert!(kafka.plan().warnings[0].ends_with("quota rate=0 of user ann, quota rate=5 of ip localhost"));
}

#[test]
fn log_ends_at_a_torn_batch() {
    let mut kafka = Kafka::new();
    let complete_bytes = kafka.log.len();
    kafka.append(&[topic("torn", 101), partition(101, 1)]);
    for len_bytes in complete_bytes..kafka.log.len() {
        for padding in [0, 200] {
            // The batch's last two bytes are zero.
            if padding == 0 || len_bytes < kafka.log.len() - 2 {
                kafka.write_log(&[&kafka.log[..len_bytes], &vec![0; padding]].concat());
                assert_eq!(kafka.topics(), ["orders"], "{len_bytes} bytes and {padding} zeros");
            }
        }
    }
}

#[test]
fn corruption_before_the_end_of_the_log_is_refused() {
    let mut kafka = Kafka::new();
    let from = kafka.log.len();
    kafka.append(&[config(2, "orders", "retention.ms", "-1")]);
    let to = kafka.log.len();
    kafka.append(&[record(20, 0, &[])]);
    // The CRC does not cover the base offset and the epoch.
    for at in (from + 8..from + 12).chain(from + 16..to) {
        let mut log = kafka.log.clone();
        log[at] ^= 0x40;
        kafka.write_log(&log);
        assert!(kafka.refusal().contains(&format!("the batch at byte {from} is corrupt")), "byte {at}");
    }
}

#[test]
fn truncated_records_do_not_panic() {
    for whole in [broker(NODE, 11), partition(100, 500), config(2, "orders", "a", "b"), topic("t", 1)] {
        assert!(records::decode(&whole).is_ok());
        for len_bytes in 0..whole.len() - 1 {
            assert!(records::decode(&whole[..len_bytes]).is_err());
        }
    }
}

#[test]
fn newest_snapshot_replaces_the_log_before_it() {
    let mut kafka = Kafka::new();
    kafka.append(&[topic("before", 101), topic("after", 102), partition(102, 1)]);
    let records = [feature("metadata.version", 30), broker(NODE, 11), topic("saved", 103), partition(103, 1)];
    let (contents, footer) = (batch(0, None, &records), batch(4, Some(&[0, 0, 0, 4]), &[vec![0, 0, 0]]));
    let name = |offset: i64| format!("{METADATA_LOG}/{offset:020}-0000000001.checkpoint");
    kafka.write(&name(2), b"older");
    kafka.write(&format!("{}.part", name(7)), b"unfinished");
    kafka.write(&name(5), &[&contents[..], &footer].concat());
    assert_eq!(kafka.topics(), ["after", "saved"]);
    kafka.write_log(&batch(6, None, &[record(20, 0, &[])]));
    assert!(kafka.refusal().contains("the records from offset 5 to 6 are missing"));
    kafka.write(&name(5), &contents);
    assert!(kafka.refusal().contains("the snapshot is corrupt or incomplete"));
}

#[test]
fn deleted_stray_and_future_directories_do_not_become_topics() {
    let mut kafka = Kafka::new();
    kafka.append(&[topic("again", 101), partition(101, 500), config(2, "again", "retention.ms", "1")]);
    kafka.append(&[record(9, 0, &[&101_u128.to_be_bytes()]), topic("again", 102), partition(102, 1)]);
    let others = ["again-0", &format!("orders-0.{ID}-future"), &format!("other-0.{ID}-stray"), "unknown-0"];
    for name in others.into_iter().chain([format!("gone-0.{ID}-delete").as_str()]) {
        kafka.write_partition(name, 101);
    }
    let plan = kafka.plan();
    assert_eq!(plan.logs.iter().map(|log| log.name.as_str()).collect::<Vec<_>>(), ["orders-0"]);
    assert!(plan.warnings[0].ends_with(&others.join(", ")), "{:?}", plan.warnings);
    assert!(plan.warnings[1].ends_with("as they would in Kafka: again-0"), "{:?}", plan.warnings);
    assert_eq!(kafka.topics(), ["again", "orders"]);
    assert_eq!(kafka.image().configs(&ConfigResource::Topic("again".into())), None);
    assert!(is_deleted_log(&format!("gone-0.{ID}-delete")) && !is_deleted_log("do.not-delete"));
}

#[test]
fn files_that_kafka_would_discard_are_not_copied() {
    let kafka = Kafka::new();
    let name = |(offset, extension): (i64, &str)| format!("{offset:020}.{extension}");
    let kept = [(0, "index"), (0, "log"), (0, "log.swap"), (5, "log"), (9, "log"), (9, "snapshot")].map(name);
    let dropped = [(0, "log.deleted"), (5, "index.cleaned"), (5, "log.swap"), (9, "index")].map(name);
    for file in kept.iter().chain(&dropped) {
        kafka.write(&format!("orders-0/{file}"), &[0; 20]);
    }
    let copied =
        || -> Vec<String> { kafka.plan().logs.remove(0).files.into_iter().map(|it| it.name).collect() };
    assert_eq!(copied(), [&kept[..], &["partition.metadata".to_owned()]].concat());
    kafka.write(CLEAN_SHUTDOWN, b"");
    assert!(copied().contains(&name((9, "index"))));
}

#[test]
fn all_reasons_are_reported_at_once() {
    let mut kafka = Kafka::new();
    kafka.append(&[
        broker(2, 12),
        record(27, 0, &[&3_i32.to_be_bytes()]),
        record(21, 0, &[&[1]]),
        config(2, "orders", "remote.storage.enable", "true"),
        config(4, "1", "listener.name.ssl.ssl.client.auth", "required"),
        topic("elsewhere", 101),
        partition(101, 501),
        topic("moving", 102),
        partition(102, 500),
    ]);
    kafka.write_partition(&format!("moving-0.{ID}-future"), 102);
    kafka.write(
        &format!("orders-0/{FIRST_SEGMENT}"),
        &[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 22, 1, 2, 3, 4, 1, 0],
    );
    let refusals = kafka.plan_with(|source| {
        (source.node_id, source.cluster_id) = (NodeId(5), Some("other"));
        (source.is_single_node, source.log_dir_count, source.free_bytes) = (false, 2, 1 << 20);
    });
    let expected = [
        Refusal::ClusterSettings,
        Refusal::SeveralDirectories,
        Refusal::OtherNode { found: NodeId(NODE), configured: NodeId(5) },
        Refusal::OtherCluster { found: "kafkas".to_owned(), configured: "other".to_owned() },
        Refusal::ZooKeeperMigration,
        Refusal::OtherNodes(names(&["2", "3"])),
        Refusal::TieredTopics(names(&["orders"])),
        Refusal::PartitionsElsewhere(names(&["elsewhere-0"])),
        Refusal::UnfinishedMoves(names(&["moving-0"])),
        Refusal::OldFormats(names(&["orders-0"])),
        Refusal::TooLittleSpace { needed_bytes: (64 << 20) + 3 * 4096, free_bytes: 1 << 20 },
        Refusal::DynamicSecurity(names(&["listener.name.ssl.ssl.client.auth"])),
    ];
    assert_eq!(refusals.unwrap_err(), expected);
}

#[test]
fn partitions_without_their_metadata_are_refused() {
    let kafka = Kafka::new();
    let footer = batch(1, Some(&[0, 0, 0, 4]), &[vec![0, 0, 0]]);
    kafka.write(
        "bootstrap.checkpoint",
        &[batch(0, None, &[feature("metadata.version", 21)]), footer].concat(),
    );
    kafka.disk.remove_dir_all(&Path::new("/kafka").join(METADATA_LOG)).unwrap();
    assert!(kafka.refusal().contains("has no metadata of this broker"));
    // Without partitions, the directory has only been formatted.
    kafka.disk.remove_dir_all(Path::new("/kafka/orders-0")).unwrap();
    assert_eq!(kafka.image().cluster_id(), Some("kafkas"));
    kafka.write(META_PROPERTIES, b"version=0\nbroker.id=1\n");
    assert!(kafka.refusal().contains("ZooKeeper mode"));
}

#[test]
fn only_a_new_registration_shows_that_kafka_has_run() {
    let mut kafka = Kafka::new();
    let then = kafka.plan().position;
    let has_run = |kafka: &Kafka| has_broker_run_since(&kafka.disk, Path::new("/kafka"), NodeId(NODE), &then);
    assert_eq!(has_run(&kafka), Ok(false));
    kafka.append(&[record(27, 0, &[&NODE.to_be_bytes()])]);
    assert_eq!(has_run(&kafka), Ok(false));
    kafka.append(&[broker(NODE, 12)]);
    assert_eq!(has_run(&kafka), Ok(true));
}

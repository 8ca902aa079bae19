//! Table tests of the configs of mirrors and copied groups.
//!
//! Configs are written as `a=1 b=2`. At the source, `^` marks a broker's value and `_` a default.

use chronik_metadata::{
    Command, CommandBatch, ConfigResource, CreateTopic, FORMAT_VERSION_MAX, SetFormatVersion, SetSafeMinIsr,
};
use chronik_types::{LogIndex, NodeId, Term, TopicId};

use super::*;
use crate::configs::{BrokerValues, TOPIC_CONFIGS};

fn map(text: &str) -> ConfigMap {
    let text = text.replace("TIERED", "remote.storage.enable=true");
    let pairs = text.split_whitespace().filter_map(|it| it.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn source(text: &str) -> Vec<SourceConfig> {
    let config = |(name, value): (String, String)| {
        let origin = match name.chars().next() {
            Some('^') => Origin::Broker,
            Some('_') => Origin::Default,
            _ => Origin::Own,
        };
        SourceConfig { name: name.trim_start_matches(['^', '_']).to_owned(), value, origin }
    };
    map(text).into_iter().map(config).collect()
}

fn apply(image: &MetadataImage, commands: Vec<Command>) -> MetadataImage {
    let index = LogIndex(image.applied_index().get() + 1);
    image.apply(index, Term(1), &CommandBatch::new(commands)).unwrap().image
}

/// A cluster with the topic `t`, and these configs of a resource. `BUCKET` among the broker's gives it remote storage.
fn cluster(broker: &str, resource: &ConfigResource, own: &str) -> (BrokerConfigs, MetadataImage) {
    let image = apply(&MetadataImage::default(), vec![SetFormatVersion::new(FORMAT_VERSION_MAX).into()]);
    let set = map(own).into_iter().map(|(name, value)| SetConfig::new(resource, name, Some(value)).into());
    let create = Command::from(CreateTopic::new("t".to_owned(), TopicId(7), 1, 1));
    let image = apply(&image, [create].into_iter().chain(set).collect());
    let values =
        map(broker).into_iter().collect::<BrokerValues>().with_remote_storage(broker.contains("BUCKET"));
    (BrokerConfigs::new(NodeId(1), Vec::new(), &values, &image), image)
}

fn kinds(followed: &Followed) -> String {
    let kind = |it: &Difference| format!("{it:?}").split(' ').next().unwrap().to_owned();
    followed.differences.iter().map(kind).collect::<Vec<_>>().join(" ")
}

fn after(own: &str, followed: &Followed) -> ConfigMap {
    let mut configs = map(own);
    for SetConfig { key, value, .. } in &followed.commands {
        configs.remove(key);
        configs.extend(value.clone().map(|value| (key.clone(), value)));
    }
    configs
}

fn new_mirror(broker: &str, link: &str, there: &str) -> Followed {
    let (configs, image) = cluster(broker, &ConfigResource::BrokerDefault, "");
    TopicRules { configs: &configs, image: &image, link_configs: &map(link), new_replica_count: 1 }.follow(
        "new",
        &source(there),
        &map(""),
    )
}

#[test]
fn every_inherited_topic_config_is_copied_or_reported() {
    let racks = new_mirror("BUCKET", "", "leader.racks=a");
    assert!(!racks.copied.contains_key(crate::LEADER_RACKS), "they are the source's racks");
    let is_local = |name| name == crate::LEADER_RACKS || crate::configs::table::is_table_config(name);
    for def in TOPIC_CONFIGS.iter().filter(|def| def.broker_synonym.is_some() && !is_local(def.name)) {
        let values = ["2", "2000000", "0.25", "true", "false", "zstd", "compact", "LogAppendTime"];
        let value =
            values.into_iter().find(|it| *it != def.default && def.normalize(it).is_ok()).unwrap_or("2");
        let followed = new_mirror("BUCKET", "", &format!("TIERED ^{}={value}", def.name));
        let is_reported = followed.differences.iter().any(|it| it.to_string().starts_with(def.name));
        assert_ne!(followed.copied.get(def.name).is_some_and(|it| it == value), is_reported, "{}", def.name);
    }
}

#[test]
fn configs_of_a_newer_format_are_reported_instead_of_copied() {
    let (configs, _) = cluster("BUCKET", &ConfigResource::BrokerDefault, "");
    let image = apply(&MetadataImage::default(), vec![SetFormatVersion::new(8).into()]);
    let (there, none) = (source("TIERED deletion.protection=true remote.upload.first=true"), map(""));
    let rules = TopicRules { configs: &configs, image: &image, link_configs: &none, new_replica_count: 1 };
    let followed = rules.follow("new", &there, &none);
    assert_eq!(followed.copied, map("TIERED"));
    assert_eq!(kinds(&followed), "Value Value");
}

#[test]
fn inherited_minimum_isr_is_compared_with_the_default_for_the_replicas_of_the_mirror() {
    let (configs, image) = cluster("", &ConfigResource::BrokerDefault, "");
    let (image, none) = (apply(&image, vec![SetSafeMinIsr { is_enabled: true }.into()]), map(""));
    // The mirror's replicas, the source, the mirror's configs and the differences.
    for (new_replica_count, there, expected, differences) in [
        (3, "_min.insync.replicas=2", "", ""),
        (3, "_min.insync.replicas=1", "", ""),
        (3, "^min.insync.replicas=1", "", ""),
        (3, "^min.insync.replicas=3", "min.insync.replicas=3", ""),
        (3, "min.insync.replicas=1", "min.insync.replicas=1", ""),
        (1, "_min.insync.replicas=1", "", ""),
        (1, "_min.insync.replicas=2", "min.insync.replicas=2", ""),
    ] {
        let rules = TopicRules { configs: &configs, image: &image, link_configs: &none, new_replica_count };
        let followed = rules.follow("new", &source(there), &none);
        assert_eq!(followed.copied, map(expected), "{new_replica_count} {there}");
        assert_eq!(kinds(&followed), differences, "{new_replica_count} {there}");
    }
}

#[test]
fn new_mirror_gets_the_effective_configs() {
    let limits = "message.timestamp.after.max.ms=5 message.timestamp.before.max.ms=9";
    // This broker, the link, the source, the mirror's configs and the differences.
    for (broker, link, there, expected, differences) in [
        ("", "", "_segment.ms=604800000 _vendor.a=1 leader.replication.throttled.replicas=*", "", ""),
        ("", "", "^min.insync.replicas=2 _retention.ms=5", "min.insync.replicas=2 retention.ms=5", ""),
        ("log.retention.ms=5", "", "_retention.ms=604800000", "retention.ms=604800000", ""),
        ("log.retention.ms=-1", "", "^retention.ms=-1", "retention.ms=-1", ""),
        ("min.insync.replicas=2", "", "_min.insync.replicas=1", "", "Value"),
        ("min.insync.replicas=2", "", "min.insync.replicas=1", "min.insync.replicas=1", ""),
        ("", "", "^message.timestamp.difference.max.ms=9 ^message.timestamp.after.max.ms=5", limits, ""),
        ("", "", "^segment.bytes=100 ^vendor.a=1 vendor.b=1", "", "Refused Unknown Unknown"),
        ("", "retention.ms=9", "retention.ms=5", "retention.ms=9", ""),
        (
            "",
            "",
            "min.compaction.lag.ms=9 ^max.compaction.lag.ms=5",
            "min.compaction.lag.ms=9 max.compaction.lag.ms=9",
            "Value",
        ),
        (
            "BUCKET",
            "",
            "TIERED remote.copy.lag.ms=9 ^retention.ms=5",
            "TIERED remote.copy.lag.ms=5 retention.ms=5",
            "Value",
        ),
        ("", "", "iceberg.mode=text _iceberg.upsert=true", "", ""),
        ("BUCKET", "iceberg.mode=bytes", "iceberg.mode=text", "iceberg.mode=bytes", ""),
        ("BUCKET", "iceberg.mode=bytes", "retention.ms=5", "retention.ms=5", "Refused"),
        ("BUCKET", "", "TIERED remote.lost.objects.skip=true", "TIERED", ""),
        (
            "BUCKET",
            "",
            "cleanup.policy=compact remote.upload.first=true",
            "cleanup.policy=compact remote.upload.first=true",
            "",
        ),
        ("", "", "TIERED local.retention.ms=5", "", "NotTiered"),
        ("BUCKET", "", "TIERED ^local.retention.ms=5", "TIERED local.retention.ms=5", ""),
        (
            "BUCKET",
            "",
            "TIERED remote.log.copy.disable=true remote.log.delete.on.disable=true",
            "TIERED",
            "Value",
        ),
        ("BUCKET", "remote.storage.enable=false", "TIERED", "remote.storage.enable=false", "NotTiered"),
        ("BUCKET", "TIERED local.retention.ms=9", "cleanup.policy=compact", "cleanup.policy=compact", ""),
        (
            "BUCKET",
            "TIERED local.retention.ms=9",
            "retention.ms=5",
            "TIERED retention.ms=5 local.retention.ms=5",
            "",
        ),
    ] {
        let followed = new_mirror(broker, link, there);
        assert_eq!((&followed.copied, &*kinds(&followed)), (&map(expected), differences), "{there}");
    }
}

#[test]
fn existing_mirror_follows_valid_changes_and_keeps_local_ones() {
    let deletable = "TIERED remote.log.delete.on.disable=true";
    // What was copied, the mirror's configs, the source, the configs afterwards and the differences.
    for (before, own, there, expected, differences) in [
        ("segment.ms=1", "segment.ms=1", "_segment.ms=604800000", "", ""),
        ("segment.ms=1", "segment.ms=2", "segment.ms=1", "segment.ms=2", "Value"),
        ("segment.ms=1", "segment.ms=2", "segment.ms=3", "segment.ms=3", ""),
        ("", "segment.ms=2", "^segment.ms=3", "segment.ms=2", "Value"),
        ("TIERED", deletable, "remote.storage.enable=false", deletable, ""),
        ("TIERED", "TIERED", "cleanup.policy=compact segment.ms=1", "TIERED segment.ms=1", "Refused"),
    ] {
        let (configs, image) = cluster("BUCKET", &ConfigResource::Topic("t".into()), own);
        let rules =
            TopicRules { configs: &configs, image: &image, link_configs: &map(""), new_replica_count: 1 };
        let followed = rules.follow("t", &source(there), &map(before));
        assert_eq!((after(own, &followed), &*kinds(&followed)), (map(expected), differences), "{there}");
    }
}

#[test]
fn group_follows_the_source_but_keeps_local_values() {
    let limit = |count: u8| format!("share.delivery.count.limit={count}");
    let (three, four, none) = (&*limit(3), &*limit(4), "");
    let queue = "share.isolation.level=read_committed errors.deadletterqueue.topic.name=dlq.a";
    for (before, own, there, expected, differences) in [
        (none, none, queue, queue, ""),
        (none, none, &format!("^{three} ^consumer.session.timeout.ms=50000"), three, ""),
        (none, none, "streams.num.standby.replicas=1", "streams.num.standby.replicas=1", ""),
        (three, three, four, four, ""),
        (three, three, &format!("_{}", limit(5)), none, ""),
        (none, three, four, three, "Value"),
        (none, none, &format!("{queue} {} share.vendor=1", limit(99)), queue, "Unknown Refused"),
    ] {
        let (configs, image) = cluster("", &ConfigResource::Group("g".into()), own);
        let followed = follow_group((&configs, &image), ("g", "Share"), &source(there), &map(before));
        assert_eq!((after(own, &followed), &*kinds(&followed)), (map(expected), differences), "{there}");
    }
}

/// Case 8.
#[test]
fn validation_is_copied_only_with_the_schemas() {
    let (configs, image) = cluster("", &ConfigResource::BrokerDefault, "");
    let old = apply(&MetadataImage::default(), vec![SetFormatVersion::new(10).into()]);
    let none = map("");
    for own in ["confluent.value.schema.validation=true", "redpanda.key.schema.id.validation=true"] {
        let there = source(&format!("{own} _confluent.key.subject.name.strategy=TopicNameStrategy"));
        for (image, has_schemas, copied, differences) in
            [(&image, true, own, ""), (&image, false, "", "NotValidated"), (&old, true, "", "Value")]
        {
            let rules = TopicRules { configs: &configs, image, link_configs: &none, new_replica_count: 1 };
            let followed = rules.follow_with_schemas(("_schemas", has_schemas), "new", &there, &none);
            assert_eq!((kinds(&followed).as_str(), followed.copied), (differences, map(copied)));
        }
    }
}

#[test]
fn only_the_topic_of_the_local_registry_becomes_managed() {
    let (configs, image) = cluster("", &ConfigResource::BrokerDefault, "");
    let (none, managed) = (map(""), "schema.registry.managed=true");
    let rules = TopicRules { configs: &configs, image: &image, link_configs: &none, new_replica_count: 1 };
    for (topic, copied) in [("_schemas", managed), ("other", "")] {
        let followed = rules.follow_with_schemas(("_schemas", true), topic, &source(managed), &none);
        assert_eq!((kinds(&followed).as_str(), followed.copied), ("", map(copied)));
    }
}

#[test]
fn link_overrides_spare_a_managed_topic() {
    let there = "schema.registry.managed=true cleanup.policy=compact";
    let followed = new_mirror("", "cleanup.policy=delete segment.ms=5", there);
    assert_eq!(followed.copied, map(&format!("{there} segment.ms=5")));
}

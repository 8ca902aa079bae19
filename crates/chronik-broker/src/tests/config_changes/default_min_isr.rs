//! The default of `min.insync.replicas`: which clusters get it, what overrides it, and what depends on it.

use std::sync::Arc;

use bytes::BytesMut;
use chronik_log::AppendOrigin;
use chronik_metadata::{
    AssignPartition, CommandBatch, CreateTopic, FORMAT_VERSION_MAX, MetadataLog as _, SetFormatVersion,
    SetPartitionLeader, SetReplicas, UpdateIsr,
};
use chronik_protocol::messages::create_topics_request::CreatableTopic;
use chronik_protocol::messages::{CreateTopicsRequest, CreateTopicsResponse, ProduceResponse};
use chronik_protocol::records::BatchOptions;
use chronik_types::{ErrorCode, NodeId, Offset, PartitionIndex};

use super::{BROKER, DELETE, SET, TOPIC, change, describe, entry, set};
use crate::config::{BrokerConfig, ClusterNode, MIN_INSYNC_REPLICAS as MIN_ISR, SettingDef};
use crate::partition::Confirmation;
use crate::tests::leadership::{self, INDEX, apply, batch, produce, three_brokers};
use crate::tests::{Fixture, HeldMetadata, StoppedNode, TestDisk, code, take_response};

const RANGES: &str = "topic.policy.ranges";

/// Bootstraps a cluster of three brokers in the newest format. This broker leads `shared-0`, which has three replicas
/// and no configs, and `shared-1`, which has these replicas.
fn new_cluster(config: BrokerConfig, second_replicas: &[i32]) -> Fixture {
    let node = |id: i32| ClusterNode { id: NodeId(id), host: "h".to_owned(), kafka_port: 2, raft_port: 1 };
    let config = BrokerConfig { cluster_nodes: [1, 2, 3].map(node).to_vec(), ..config };
    let metadata = Arc::new(HeldMetadata::new());
    metadata
        .propose(CommandBatch::new(vec![SetFormatVersion::new(FORMAT_VERSION_MAX).into()]), Box::new(drop));
    let fixture = StoppedNode { config, metadata, clock: Arc::default(), disk: TestDisk::default() }.start();
    fixture.add_broker(2, false);
    fixture.add_broker(3, false);
    let mut commands = vec![CreateTopic::new("shared", leadership::TOPIC, 2, 3).into()];
    for (index, replicas) in [(INDEX, nodes(&[1, 2, 3])), (PartitionIndex(1), nodes(second_replicas))] {
        commands.push(AssignPartition::new(leadership::TOPIC, index, &replicas).into());
        commands.push(SetPartitionLeader::new(leadership::TOPIC, index, Some(NodeId(1))).into());
        commands.push(UpdateIsr::new(leadership::TOPIC, index, &replicas, None).into());
    }
    apply(&fixture, commands);
    fixture
}

fn nodes(ids: &[i32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// The value and source that `DescribeConfigs` returns for `shared`. The controller and the leader must use that value.
fn described(fixture: &Fixture) -> (usize, i8) {
    let (value, source, _) = describe(fixture, TOPIC, "shared", MIN_ISR).unwrap();
    let (value, image) = (value.unwrap().parse().unwrap(), fixture.image());
    assert_eq!(fixture.broker.cluster.topic_rules(&image, &"shared".into()).min_insync, value);
    let context = fixture.broker.partitions.leader_context(&image, &fixture.partition("shared", 0));
    assert_eq!(context.settings.min_insync, value);
    (value, source)
}

/// Validates the creation of a topic. Returns the error, and the value and source in the response.
fn create(fixture: &Fixture, replication_factor: i16) -> (ErrorCode, Option<(String, i8)>) {
    let topic =
        CreatableTopic { name: "t".to_owned(), num_partitions: 1, replication_factor, ..Default::default() };
    let request = CreateTopicsRequest { topics: vec![topic], validate_only: true, ..Default::default() };
    let result = fixture.call::<_, CreateTopicsResponse>(7, &request).topics.remove(0);
    let config = result.configs.into_iter().flatten().find(|config| config.name == MIN_ISR);
    (code(result.error_code), config.map(|config| (config.value.unwrap(), config.config_source)))
}

#[test]
fn new_cluster_reports_the_minimum_isr_for_the_replica_count_as_a_default() {
    let fixture = new_cluster(BrokerConfig::default(), &[1, 2, 3]);
    assert_eq!(described(&fixture), (2, 5));
    assert_eq!(describe(&fixture, TOPIC, "shared", MIN_ISR).unwrap().2, ["min.insync.replicas=2 5"]);
    for (replicas, expected) in [(1, "1"), (2, "1"), (3, "2"), (-1, "2")] {
        assert_eq!(
            create(&fixture, replicas),
            (ErrorCode::None, Some((expected.to_owned(), 5))),
            "{replicas}"
        );
    }
}

#[test]
fn upgraded_and_kafka_configured_clusters_keep_a_minimum_isr_of_one() {
    let upgraded = three_brokers();
    set(&upgraded, TOPIC, "shared", &[(DELETE, MIN_ISR, None)]);
    apply(&upgraded, vec![SetFormatVersion::new(FORMAT_VERSION_MAX).into()]);
    assert_eq!(described(&upgraded), (1, 5));
    assert!(!upgraded.restart().image().has_safe_min_isr());
    let config = BrokerConfig { has_kafka_defaults: true, ..BrokerConfig::default() };
    assert_eq!(described(&new_cluster(config, &[1, 2, 3])), (1, 5));
}

#[test]
fn explicit_minimum_isr_of_one_wins_at_every_level() {
    let topic_values = [(MIN_ISR.to_owned(), "1".to_owned())].into_iter().collect();
    let config = BrokerConfig { topic_values, ..BrokerConfig::default() };
    assert_eq!(described(&new_cluster(config, &[1, 2, 3])), (1, 4));
    for (kind, name, source) in [(TOPIC, "shared", 1), (BROKER, "", 3)] {
        let fixture = new_cluster(BrokerConfig::default(), &[1, 2, 3]);
        set(&fixture, kind, name, &[(SET, MIN_ISR, Some("1"))]);
        assert_eq!(described(&fixture), (1, source));
    }
}

#[test]
fn leader_follows_the_default_when_another_partition_changes_its_replica_count() {
    let fixture = new_cluster(BrokerConfig::default(), &[1]);
    let set_second_replicas = |replicas: &[i32]| {
        let (image, index) = (fixture.image(), PartitionIndex(1));
        let epoch = image.topic("shared").unwrap().partition(index).unwrap().partition_epoch;
        apply(
            &fixture,
            vec![SetReplicas::new(leadership::TOPIC, index, epoch, &nodes(replicas), None).into()],
        );
    };
    let write = || {
        let response: ProduceResponse = take_response(&produce(&fixture, 9), 9);
        code(response.responses[0].partition_responses[0].error_code)
    };
    apply(&fixture, vec![UpdateIsr::new(leadership::TOPIC, INDEX, &nodes(&[1]), None).into()]);
    assert_eq!((described(&fixture), write()), ((1, 5), ErrorCode::None));
    set_second_replicas(&[1, 2, 3]);
    assert_eq!((described(&fixture), write()), ((2, 5), ErrorCode::NotEnoughReplicas));
    let (partition, now) = (fixture.partition("shared", 0), fixture.broker.cluster.clock.now());
    let records = BytesMut::from(&batch(BatchOptions::default())[..]);
    partition.append_with(now, records, AppendOrigin::Client, Confirmation::Appended, Box::new(|_, _| ()));
    assert_eq!(partition.high_watermark(), Offset(1), "one replica commits nothing");
    set_second_replicas(&[1, 2]);
    assert_eq!(partition.high_watermark(), Offset(2));
    assert_eq!((described(&fixture), write()), ((1, 5), ErrorCode::None));
}

#[test]
fn topic_policy_checks_the_default_minimum_isr_for_the_replica_count() {
    let entries = vec![entry(RANGES, "", SettingDef::find(RANGES).map(SettingDef::allowed_values))];
    let fixture = new_cluster(BrokerConfig { entries, ..BrokerConfig::default() }, &[1, 2, 3]);
    set(&fixture, BROKER, "", &[(SET, RANGES, Some("min.insync.replicas:2.."))]);
    assert_eq!(
        [2, 3].map(|replicas| create(&fixture, replicas).0),
        [ErrorCode::PolicyViolation, ErrorCode::None]
    );
    assert_eq!(change(&fixture, TOPIC, "shared", &[(SET, MIN_ISR, Some("1"))]).0, ErrorCode::PolicyViolation);
    set(&fixture, TOPIC, "shared", &[(SET, MIN_ISR, Some("3"))]);
    set(&fixture, TOPIC, "shared", &[(DELETE, MIN_ISR, None)]);
}

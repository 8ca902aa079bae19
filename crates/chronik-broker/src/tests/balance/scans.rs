//! The controller's work per tick and per change does not depend on the number of other topics and partitions.

use chronik_controller::Placer;
use chronik_disk::DiskState;
use chronik_metadata::{CreateTopic, visited_count};
use chronik_protocol::messages::create_topics_request::CreatableTopicConfig;
use chronik_types::TopicId;

use super::*;

/// Adds topics that each have a config. Every tenth has one replica, and the others should have three.
fn add_topics(fixture: &Fixture, topic_count: u32, partition_count: i32) {
    let (mut placer, mut commands) = (Placer::new(&fixture.image()), Vec::new());
    for number in 1..=topic_count {
        let (id, factor) = (TopicId(number.into()), if number % 10 == 0 { 1 } else { 3 });
        let mut topic = CreateTopic::new(format!("idle.{number}"), id, partition_count, factor);
        topic.configs.insert("retention.ms".to_owned(), "1000".to_owned());
        commands.push(topic.into());
        let replicas = placer.place_topic(partition_count, placer.clamp_factor(factor)).unwrap();
        commands.extend(placer.assignment_commands(id, 0, &replicas, None));
    }
    apply(fixture, commands);
}

/// Counts the topics and partitions that `change` and the following 90 seconds visit.
fn visits(fixture: &Fixture, change: impl FnOnce()) -> u64 {
    let before = visited_count();
    change();
    for _ in 0..90 {
        fixture.advance(1_000);
        run_controller(fixture);
    }
    visited_count() - before
}

/// Asserts that idle ticks visit nothing, and that a new topic visits as much beside 500 topics as beside 5,000.
fn assert_no_scan(broker_count: i32, prepare: impl Fn(&Fixture)) {
    let [few, many] = [500, 5_000].map(|topic_count| {
        let fixture = brokers(broker_count);
        add_topics(&fixture, topic_count, 1);
        visits(&fixture, || prepare(&fixture));
        assert_eq!(visits(&fixture, || ()), 0, "idle beside {topic_count} topics");
        visits(&fixture, || {
            let config =
                CreatableTopicConfig { name: "retention.ms".to_owned(), value: Some("1000".to_owned()) };
            let topic = CreatableTopic {
                name: "new.topic".to_owned(),
                num_partitions: 12,
                replication_factor: -1,
                configs: vec![config],
                ..Default::default()
            };
            let response: CreateTopicsResponse =
                fixture.call(7, &CreateTopicsRequest { topics: vec![topic], ..Default::default() });
            assert_eq!(response.topics[0].error_code, 0, "{response:?}");
        })
    });
    assert_eq!(few, many);
    assert!((12..100).contains(&many), "{many}");
}

#[test]
fn a_healthy_cluster_scans_no_topics() {
    assert_no_scan(3, |_| ());
}

#[test]
fn a_cluster_with_fewer_brokers_than_wanted_replicas_scans_no_topics() {
    assert_no_scan(2, |_| ());
}

#[test]
fn a_cluster_with_leaderless_partitions_scans_no_topics() {
    assert_no_scan(3, |fixture| fence(fixture, 3));
}

#[test]
fn a_postponed_rebalance_scans_no_topics() {
    assert_no_scan(3, |fixture| {
        let (topic, key) = (ConfigResource::Topic("idle.99".into()), "leader.replication.throttled.replicas");
        apply(fixture, vec![SetConfig::new(&topic, key, Some("*".to_owned())).into()]);
        join(fixture, 4);
    });
}

#[test]
fn a_decommission_with_balancing_disabled_scans_only_internal_topics() {
    let [few, many] = [500, 5_000].map(|topic_count| {
        let fixture = brokers(4);
        add_topics(&fixture, topic_count, 1);
        set(&fixture, "cluster.balance.enabled", "false");
        set(&fixture, NODES_LEAVING_CONFIG, "4");
        visits(&fixture, || ())
    });
    assert_eq!(few, many);
}

#[test]
fn a_broker_with_a_full_disk_scans_no_topics() {
    assert_no_scan(3, |fixture| fixture.broker.controller.follow_disk(DiskState::Full));
}

#[test]
fn an_isr_change_and_a_disk_space_request_do_not_scan_a_large_topic() {
    let fixture = brokers(3);
    add_topics(&fixture, 1, 10_000);
    let (id, index) = (TopicId(1), PartitionIndex(7));
    let leader = fixture.image().topic_by_id(id).unwrap().partition(index).unwrap().leader.unwrap();
    let shrink = UpdateIsr::new(id, index, &[leader], None);
    assert_eq!(visits(&fixture, || apply(&fixture, vec![shrink.into()])), 0);
    let request_space = || {
        let response: DescribeLogDirsResponse =
            fixture.call(4, &DescribeLogDirsRequest { topics: Some(Vec::new()) });
        assert_eq!(response.results.len(), 1);
    };
    assert_eq!(visits(&fixture, request_space), 0);
}

/// Records disk requests, and fails them.
#[derive(Default)]
struct DiskRequests(Mutex<Vec<Bytes>>);

impl PeerClient for DiskRequests {
    fn call(
        &self,
        _to: NodeId,
        channel: PeerChannel,
        _address: (String, u16),
        frame: Bytes,
        done: PeerCallback,
    ) {
        if channel == PeerChannel::Disks {
            self.0.lock().push(frame);
            done(Err(PeerError("no response".to_owned())));
        }
    }
}

#[test]
fn replica_sizes_are_requested_only_while_replicas_may_move() {
    let requests = Arc::new(DiskRequests::default());
    let fixture = brokers(3).kill_and_restart(Arc::clone(&requests) as Arc<dyn PeerClient>);
    let with_sizes = encode_request(0, Some(CLIENT_ID), &DescribeLogDirsRequest { topics: None }, 4).unwrap();
    let requests_sizes = || {
        run_for(&fixture, 3 * MINUTE_MS, true);
        let frames = std::mem::take(&mut *requests.0.lock());
        assert!(!frames.is_empty());
        frames.contains(&with_sizes)
    };
    create(&fixture, "shared", 9);
    assert!(!requests_sizes());
    join(&fixture, 4);
    assert!(requests_sizes());
    assert!(!requests_sizes());
}

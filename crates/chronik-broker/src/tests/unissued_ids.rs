//! Clients that use ids from lost data are reported, and no others (ADR 77).

use chronik_metadata::{DeleteTopic, FORMAT_VERSION_MAX, RaiseProducerId, SetFormatVersion};
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use chronik_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use chronik_protocol::messages::{
    ApiVersionsRequestV5, ConsumerGroupHeartbeatRequest, FetchRequest, HeartbeatRequest, JoinGroupRequest,
    ProduceRequest,
};
use chronik_types::TopicId;

use super::Fixture;
use super::leadership::{TOPIC, apply, idempotent_options, produce_with, three_brokers};

fn is_reported(fixture: &Fixture) -> bool {
    fixture.broker.cluster.has_seen_unissued_id()
}

fn fetch(fixture: &Fixture, topic_id: TopicId) {
    let topics =
        vec![FetchTopic { topic_id, partitions: vec![FetchPartition::default()], ..Default::default() }];
    fixture.send(13, &FetchRequest { replica_id: -1, topics, ..Default::default() });
}

fn produce(fixture: &Fixture, topic_id: TopicId) {
    let partition_data = vec![PartitionProduceData { index: 0, records: None }];
    let topic_data = vec![TopicProduceData { topic_id, partition_data, ..Default::default() }];
    fixture.send(13, &ProduceRequest { acks: 1, topic_data, ..Default::default() });
}

#[test]
fn producer_id_is_reported_unless_the_newest_metadata_has_issued_it() {
    // The producer has the id 9.
    for (next_producer_id, expected) in [(9, true), (10, false)] {
        let fixture = three_brokers().restart();
        fixture.metadata.hold_barriers();
        (0..2).for_each(|sequence| drop(produce_with(&fixture, 9, idempotent_options(sequence))));
        apply(&fixture, vec![RaiseProducerId { next_producer_id }.into()]);
        assert_eq!(fixture.metadata.release_barriers(), 1);
        assert_eq!(is_reported(&fixture), expected);
    }
}

#[test]
fn topic_id_is_reported_unless_its_topic_may_have_been_deleted() {
    for request in [fetch, produce] {
        let fixture = three_brokers();
        request(&fixture, TOPIC);
        assert!(!is_reported(&fixture));
        request(&fixture, TopicId(99));
        assert!(is_reported(&fixture));

        let fixture = three_brokers();
        apply(&fixture, vec![DeleteTopic::new(TOPIC).into()]);
        request(&fixture, TOPIC);
        assert!(!is_reported(&fixture));
        let fixture = fixture.restart();
        request(&fixture, TOPIC);
        assert!(!is_reported(&fixture));
    }
}

#[test]
fn other_cluster_id_is_reported_by_a_node_that_has_bootstrapped() {
    let is_reported_after = |fixture: &Fixture, cluster_id: &str| {
        let (client_software_name, client_software_version) = ("tests".to_owned(), "1".to_owned());
        let request = ApiVersionsRequestV5 {
            client_software_name,
            client_software_version,
            cluster_id: Some(cluster_id.to_owned()),
            node_id: 2,
        };
        fixture.send(5, &request);
        is_reported(fixture)
    };
    let fixture = Fixture::new();
    assert!(!is_reported_after(&fixture, fixture.image().cluster_id().unwrap()));
    assert!(is_reported_after(&fixture, "other"));
    assert!(!is_reported_after(&fixture.restart(), "other"));
}

#[test]
fn heartbeat_is_reported_by_a_new_single_node_until_a_member_joins() {
    fn heartbeat(fixture: &Fixture) {
        fixture.send(4, &HeartbeatRequest { group_id: "g".to_owned(), ..Default::default() });
    }
    fn consumer_heartbeat<const EPOCH: i32>(fixture: &Fixture) {
        let (group_id, member_id) = ("g".to_owned(), "m".to_owned());
        fixture.send(
            1,
            &ConsumerGroupHeartbeatRequest { group_id, member_id, member_epoch: EPOCH, ..Default::default() },
        );
    }
    fn join(fixture: &Fixture) {
        fixture.send(5, &JoinGroupRequest { group_id: "g".to_owned(), ..Default::default() });
    }
    let after = |step: fn(&Fixture)| {
        let fixture = Fixture::new();
        apply(&fixture, vec![SetFormatVersion::new(FORMAT_VERSION_MAX).into()]);
        step(&fixture);
        fixture
    };
    for request in [heartbeat, consumer_heartbeat::<3>] {
        let fixtures = [
            after(|_| ()),
            after(join),
            after(consumer_heartbeat::<0>),
            after(|_| ()).restart(),
            three_brokers(),
        ];
        fixtures.iter().for_each(request);
        assert_eq!(fixtures.each_ref().map(is_reported), [true, false, false, false, false]);
    }
}

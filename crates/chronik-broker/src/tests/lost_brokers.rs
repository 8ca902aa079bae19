//! The responses that clients get after a broker has stopped, but before the controller has fenced it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use chronik_metadata::{AssignPartition, CreateTopic, Delta, FenceBroker, SetPartitionLeader, UpdateIsr};
use chronik_protocol::messages::metadata_request::MetadataRequestTopic;
use chronik_protocol::messages::{
    FindCoordinatorRequest, FindCoordinatorResponse, MetadataRequest, MetadataResponse,
};
use chronik_types::{NodeId, TopicId};

use super::leadership::{INDEX, apply, elect_leader, elect_leader_of, three_brokers};
use super::{Fixture, Pending, take_response};
use crate::clock::Clock as _;
use crate::cluster::LostBrokers;
use crate::{ControllerChannel, ForwardCallback};

/// A controller channel that can report a lost connection to broker 2.
#[derive(Default)]
struct Channel(AtomicBool);

impl ControllerChannel for Channel {
    fn forward(&self, _to: NodeId, _frame: Bytes, done: ForwardCallback) {
        done(None);
    }

    fn has_just_lost(&self, node: NodeId) -> bool {
        node == NodeId(2) && self.0.load(Ordering::Relaxed)
    }
}

/// Broker 2 leads `shared-0`.
fn led_elsewhere() -> (Fixture, Arc<Channel>) {
    let fixture = three_brokers();
    elect_leader(&fixture, 2);
    let channel = Arc::new(Channel::default());
    fixture.broker.cluster.set_controller_channel(Arc::clone(&channel) as Arc<dyn ControllerChannel>);
    (fixture, channel)
}

fn request(fixture: &Fixture) -> Pending {
    let topic = MetadataRequestTopic { name: Some("shared".to_owned()), ..Default::default() };
    fixture.send(9, &MetadataRequest { topics: Some(vec![topic]), ..Default::default() })
}

/// The leader and the brokers in a `Metadata` response.
fn leader_and_brokers(pending: &Pending) -> (i32, Vec<i32>) {
    let response: MetadataResponse = take_response(pending, 9);
    let brokers = response.brokers.iter().map(|broker| broker.node_id).collect();
    (response.topics[0].partitions[0].leader_id, brokers)
}

#[test]
fn metadata_waits_for_the_successor_of_a_leader_that_has_just_stopped() {
    let (fixture, channel) = led_elsewhere();
    assert_eq!(leader_and_brokers(&request(&fixture)), (2, vec![1, 2, 3]));
    channel.0.store(true, Ordering::Relaxed);
    let pending = request(&fixture);
    fixture.advance(100);
    assert!(pending.lock().is_none(), "the controller has not decided yet");
    apply(&fixture, vec![FenceBroker::new(NodeId(2), None).into()]);
    elect_leader(&fixture, 3);
    fixture.advance(5);
    assert_eq!(leader_and_brokers(&pending), (3, vec![1, 2, 3]), "the stopped broker is still listed");
    fixture.advance(8_000);
    assert_eq!(
        leader_and_brokers(&request(&fixture)),
        (3, vec![1, 2, 3]),
        "Kafka clients rely on a broker staying listed for nine seconds"
    );
    fixture.advance(1_000);
    assert_eq!(leader_and_brokers(&request(&fixture)), (3, vec![1, 3]));
}

/// Another thread may build a response after the image changes, but before the fencing is recorded.
#[test]
fn a_fenced_broker_is_not_listed_for_the_java_client() {
    let (fixture, _) = led_elsewhere();
    fixture.connection.set_client_info("tests", "apache-kafka-java", "4.4.0");
    apply(&fixture, vec![FenceBroker::new(NodeId(2), None).into()]);
    elect_leader(&fixture, 3);
    assert_eq!(leader_and_brokers(&request(&fixture)), (3, vec![1, 3]));
}

#[test]
fn a_fenced_broker_stays_listed_before_its_fencing_is_recorded() {
    let (fixture, _) = led_elsewhere();
    let lost_brokers = LostBrokers::default();
    let (image, now) = (fixture.image(), fixture.clock.now().monotonic);
    let delta = Delta { brokers_changed: vec![NodeId(2)], ..Delta::default() };
    lost_brokers.record(&image, &delta, now);
    apply(&fixture, vec![FenceBroker::new(NodeId(2), None).into()]);
    let fenced = fixture.image();
    let broker = fenced.broker(NodeId(2)).unwrap();
    assert!(broker.fenced && lost_brokers.is_listed(broker, now));
    lost_brokers.record(&fenced, &delta, now);
    assert!(lost_brokers.is_listed(broker, now) && !lost_brokers.is_listed(broker, now.plus_ms(9_000)));
}

/// librdkafka sends `FindCoordinator` as soon as its coordinator disconnects, and then waits for the returned broker
/// even if that broker is dead.
#[test]
fn find_coordinator_waits_for_the_successor_of_a_coordinator_that_has_just_stopped() {
    let (fixture, channel) = led_elsewhere();
    let offsets = TopicId(8);
    let replicas = [1, 2, 3].map(NodeId);
    let create = vec![
        CreateTopic::new("__consumer_offsets", offsets, 1, 3).into(),
        AssignPartition::new(offsets, INDEX, &replicas).into(),
        SetPartitionLeader::new(offsets, INDEX, Some(NodeId(2))).into(),
        UpdateIsr::new(offsets, INDEX, &replicas, None).into(),
    ];
    apply(&fixture, create);
    let request =
        || fixture.send(2, &FindCoordinatorRequest { key: "group".to_owned(), ..Default::default() });
    let coordinator = |pending: &Pending| take_response::<FindCoordinatorResponse>(pending, 2).node_id;
    assert_eq!(coordinator(&request()), 2);
    channel.0.store(true, Ordering::Relaxed);
    let pending = request();
    fixture.advance(100);
    assert!(pending.lock().is_none(), "the controller has not decided yet");
    apply(&fixture, vec![FenceBroker::new(NodeId(2), None).into()]);
    elect_leader_of(&fixture, offsets, 3);
    fixture.advance(5);
    assert_eq!(coordinator(&pending), 3);
}

#[test]
fn a_waiting_metadata_request_completes_if_the_broker_returns_or_this_one_shuts_down() {
    let (fixture, channel) = led_elsewhere();
    channel.0.store(true, Ordering::Relaxed);
    let pending = request(&fixture);
    fixture.advance(5);
    channel.0.store(false, Ordering::Relaxed);
    fixture.advance(5);
    assert_eq!(leader_and_brokers(&pending), (2, vec![1, 2, 3]));
    channel.0.store(true, Ordering::Relaxed);
    let pending = request(&fixture);
    fixture.broker.stop_waiting(fixture.clock.now());
    assert_eq!(leader_and_brokers(&pending), (2, vec![1, 2, 3]), "this broker is shutting down");
}

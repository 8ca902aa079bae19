//! What clients are told while a broker has ended, and the controller has not said so yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use chronik_metadata::{AssignPartition, CreateTopic, Delta, FenceBroker, SetPartitionLeader, UpdateIsr};
use chronik_protocol::messages::metadata_request::MetadataRequestTopic;
use chronik_protocol::messages::{
    FindCoordinatorRequest, FindCoordinatorResponse, MetadataRequest, MetadataResponse,
};
use chronik_types::{NodeId, TopicId};

use super::leadership::{INDEX, apply, lead, lead_topic, three_brokers};
use super::{Fixture, Pending, response};
use crate::clock::Clock as _;
use crate::cluster::LostBrokers;
use crate::{ControllerLink, ForwardCallback};

/// A way to the others on which the connection to broker 2 may have ended.
#[derive(Default)]
struct Link(AtomicBool);

impl ControllerLink for Link {
    fn forward(&self, _to: NodeId, _frame: Bytes, done: ForwardCallback) {
        done(None);
    }

    fn has_just_lost(&self, node: NodeId) -> bool {
        node == NodeId(2) && self.0.load(Ordering::Relaxed)
    }
}

/// Broker 2 leads `shared-0`.
fn led_elsewhere() -> (Fixture, Arc<Link>) {
    let fixture = three_brokers();
    lead(&fixture, 2);
    let link = Arc::new(Link::default());
    fixture.broker.cluster.set_controller_link(Arc::clone(&link) as Arc<dyn ControllerLink>);
    (fixture, link)
}

fn ask(fixture: &Fixture) -> Pending {
    let topic = MetadataRequestTopic { name: Some("shared".to_owned()), ..Default::default() };
    fixture.send(9, &MetadataRequest { topics: Some(vec![topic]), ..Default::default() })
}

/// The leader, and the brokers that are named.
fn told(pending: &Pending) -> (i32, Vec<i32>) {
    let answer: MetadataResponse = response(pending, 9);
    let brokers = answer.brokers.iter().map(|broker| broker.node_id).collect();
    (answer.topics[0].partitions[0].leader_id, brokers)
}

#[test]
fn who_asks_for_a_leader_that_has_just_ended_is_told_the_next_one() {
    let (fixture, link) = led_elsewhere();
    assert_eq!(told(&ask(&fixture)), (2, vec![1, 2, 3]));
    link.0.store(true, Ordering::Relaxed);
    let pending = ask(&fixture);
    fixture.pass(100);
    assert!(pending.lock().is_none(), "the controller has not decided yet");
    apply(&fixture, vec![FenceBroker::new(NodeId(2), None).into()]);
    lead(&fixture, 3);
    fixture.pass(5);
    assert_eq!(
        told(&pending),
        (3, vec![1, 2, 3]),
        "who goes on with the next leader is still told of the last one"
    );
    fixture.pass(8_000);
    assert_eq!(told(&ask(&fixture)), (3, vec![1, 2, 3]), "clients of Kafka count on nine seconds");
    fixture.pass(1_000);
    assert_eq!(told(&ask(&fixture)), (3, vec![1, 3]));
}

/// Another thread may answer between the two.
#[test]
fn a_broker_is_named_before_its_end_is_noted() {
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

/// librdkafka asks as soon as its connection to the coordinator ends, and then waits for whoever is named, dead or alive.
#[test]
fn who_asks_for_a_coordinator_that_has_just_ended_is_told_the_next_one() {
    let (fixture, link) = led_elsewhere();
    let offsets = TopicId(8);
    let replicas = [1, 2, 3].map(NodeId);
    let create = vec![
        CreateTopic::new("__consumer_offsets", offsets, 1, 3).into(),
        AssignPartition::new(offsets, INDEX, &replicas).into(),
        SetPartitionLeader::new(offsets, INDEX, Some(NodeId(2))).into(),
        UpdateIsr::new(offsets, INDEX, &replicas, None).into(),
    ];
    apply(&fixture, create);
    let ask = || fixture.send(2, &FindCoordinatorRequest { key: "group".to_owned(), ..Default::default() });
    let coordinator = |pending: &Pending| response::<FindCoordinatorResponse>(pending, 2).node_id;
    assert_eq!(coordinator(&ask()), 2);
    link.0.store(true, Ordering::Relaxed);
    let pending = ask();
    fixture.pass(100);
    assert!(pending.lock().is_none(), "the controller has not decided yet");
    apply(&fixture, vec![FenceBroker::new(NodeId(2), None).into()]);
    lead_topic(&fixture, offsets, 3);
    fixture.pass(5);
    assert_eq!(coordinator(&pending), 3);
}

#[test]
fn who_asks_is_answered_where_the_broker_is_back_or_nobody_decides() {
    let (fixture, link) = led_elsewhere();
    link.0.store(true, Ordering::Relaxed);
    let pending = ask(&fixture);
    fixture.pass(5);
    link.0.store(false, Ordering::Relaxed);
    fixture.pass(5);
    assert_eq!(told(&pending), (2, vec![1, 2, 3]));
    link.0.store(true, Ordering::Relaxed);
    let pending = ask(&fixture);
    fixture.broker.stop_waiting(fixture.clock.now());
    assert_eq!(told(&pending), (2, vec![1, 2, 3]), "this broker ends");
}

//! Rebalancing after racks are set on a running cluster.

use chronik_metadata::{RegisterBroker, UnfenceBroker};

use super::*;

/// Nodes 1 and 2 share a rack, and so do nodes 3 and 4.
fn rack_of(id: i32) -> &'static str {
    if id <= 2 { "a" } else { "b" }
}

/// Registers a node again with a rack, as a restart with that setting does.
fn set_rack(fixture: &Fixture, id: i32, rack: &str) {
    let node = NodeId(id);
    let image = fixture.image();
    let broker = image.broker(node).unwrap();
    let registration = RegisterBroker::new(node, broker.incarnation, broker.endpoints.clone());
    let registration = RegisterBroker { rack: Some(rack.to_owned()), ..registration };
    apply(fixture, vec![registration.into(), UnfenceBroker::new(node, None).into()]);
}

/// Four nodes without racks, and a topic whose partitions have two replicas.
fn four_nodes() -> Fixture {
    let fixture = brokers(4);
    let topic = CreatableTopic {
        name: "pairs".to_owned(),
        num_partitions: 8,
        replication_factor: 2,
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
    let response: CreateTopicsResponse = fixture.call(7, &request);
    assert_eq!(response.topics[0].error_code, 0, "{response:?}");
    run_for(&fixture, 5_000, true);
    assert_eq!(confined_count(&fixture), 2);
    fixture
}

fn confined_count(fixture: &Fixture) -> usize {
    replica_lists(fixture, "pairs")
        .iter()
        .filter(|list| list.iter().all(|id| rack_of(*id) == rack_of(list[0])))
        .count()
}

#[test]
fn replicas_are_spread_when_the_last_node_gets_its_rack() {
    let fixture = four_nodes();
    let before = replica_lists(&fixture, "pairs");
    for id in 1..=3 {
        set_rack(&fixture, id, rack_of(id));
        run_for(&fixture, 2 * MINUTE_MS, true);
    }
    assert_eq!(replica_lists(&fixture, "pairs"), before, "node 4 has no rack yet");
    set_rack(&fixture, 4, rack_of(4));
    run_for(&fixture, 5_000, true);
    let listed =
        || fixture.image().config(&ConfigResource::BrokerDefault, NODES_JOINING_CONFIG).map(str::to_owned);
    assert_eq!(listed().as_deref(), Some("4"), "the next controller would continue");
    run_for(&fixture, 2 * MINUTE_MS, true);
    assert_eq!(confined_count(&fixture), 0, "{:?}", replica_lists(&fixture, "pairs"));
    assert_eq!(listed(), None);
}

#[test]
fn a_rack_change_keeps_a_manual_assignment_if_no_partition_can_spread() {
    let fixture = four_nodes();
    reassign(&fixture, "pairs", Some(&[3, 4]));
    run_for(&fixture, 5_000, true);
    let before = replica_lists(&fixture, "pairs");
    for id in 1..=4 {
        set_rack(&fixture, id, &format!("rack-{id}"));
    }
    run_for(&fixture, 2 * MINUTE_MS, true);
    assert_eq!(replica_lists(&fixture, "pairs"), before);
}

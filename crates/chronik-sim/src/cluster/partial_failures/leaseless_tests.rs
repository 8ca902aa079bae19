//! What a leader without a quorum lease serves, and which leader it names (ADR 98).

use chronik_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use chronik_protocol::messages::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use chronik_protocol::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, ListOffsetsRequest, ListOffsetsResponse, Message,
    MetadataRequest, MetadataResponse, OffsetCommitResponse, OffsetFetchRequest, OffsetFetchResponse,
    ProduceResponse, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use chronik_types::{ErrorCode, PartitionIndex};

use super::tests::settled;
use super::*;
use crate::cluster::direct::{Offsets, Slot, VERSION, commit, read};
use crate::cluster::effects::position;
use crate::cluster::failover::quiet;
use crate::cluster::probe::{Probe, TOPIC, is_acknowledged};

const FAILURE_MS: u64 = 30_000;
/// By this time, a lease has expired, and a working quorum has elected a successor.
const EXPIRED_MS: u64 = 3_000;
const GROUP: &str = "group";

fn list_offsets(index: PartitionIndex) -> ListOffsetsRequest {
    let partitions =
        vec![ListOffsetsPartition { partition_index: index.get(), timestamp: -1, current_leader_epoch: -1 }];
    ListOffsetsRequest {
        replica_id: -1,
        topics: vec![ListOffsetsTopic { name: TOPIC.to_owned(), partitions }],
        ..Default::default()
    }
}

fn offset_fetch() -> OffsetFetchRequest {
    OffsetFetchRequest { group_id: GROUP.to_owned(), topics: None, ..Default::default() }
}

fn end_offset(slot: &Slot) -> Option<i64> {
    let response: ListOffsetsResponse = read(slot, VERSION)?;
    Some(&response.topics[0].partitions[0]).filter(|it| it.error_code == 0).map(|it| it.offset)
}

fn committed_offset(slot: &Slot) -> Option<i64> {
    let response: OffsetFetchResponse = read(slot, VERSION)?;
    (response.error_code == 0).then(|| response.topics[0].partitions[0].committed_offset)
}

impl World {
    /// Sends a request, and gives it time to complete.
    fn ask<Q: Message>(&mut self, node: usize, request: &Q) -> Slot {
        let slot = self.submit(Some(node), VERSION, request);
        self.pass(100);
        slot
    }

    fn writes(&mut self, node: usize, index: PartitionIndex, acks: i16) -> bool {
        let slot = self.ask(node, &Probe::new(index).request(self.now_ms, acks));
        read::<ProduceResponse>(&slot, VERSION).is_some_and(|response| is_acknowledged(&response))
    }

    fn commits(&mut self, node: usize, offset: i64) -> bool {
        let slot = self.ask(node, &commit(GROUP, &Offsets::from([((TOPIC.to_owned(), 0), offset)])));
        let response: Option<OffsetCommitResponse> = read(&slot, VERSION);
        response.is_some_and(|it| it.topics[0].partitions[0].error_code == ErrorCode::None.code())
    }

    /// Creates the offsets topic, and returns the coordinator and a partition that it leads.
    fn coordinator_and_partition(&mut self) -> (usize, PartitionIndex) {
        self.coordinator();
        self.pass(1_000);
        let node = self.coordinator().unwrap();
        assert!(self.commits(node, 1));
        (node, self.partition_led_by(node))
    }

    fn partition_led_by(&self, node: usize) -> PartitionIndex {
        PartitionIndex(self.leaders().iter().position(|leader| *leader == node).unwrap().try_into().unwrap())
    }

    /// The leaders and leader epochs that a node names to a client in the next three seconds.
    fn named_leaders(&mut self, node: usize, index: PartitionIndex) -> Vec<(Option<usize>, i32)> {
        let mut named = Vec::new();
        for _ in 0..30 {
            let slot = self.ask(node, &MetadataRequest { topics: None, ..Default::default() });
            let response: MetadataResponse = read(&slot, VERSION).unwrap();
            let topic = response.topics.iter().find(|it| it.name.as_deref() == Some(TOPIC)).unwrap();
            let state = topic.partitions.iter().find(|it| it.partition_index == index.get()).unwrap();
            named.push((usize::try_from(state.leader_id - 1).ok(), state.leader_epoch));
        }
        named.sort_unstable();
        named.dedup();
        named
    }
}

#[test]
fn cluster_without_a_quorum_serves_producers_and_groups_without_a_gap() {
    let mut world = settled(quiet());
    let (node, index) = world.coordinator_and_partition();
    world.begin_failure(Failure::NoQuorum, 0, FAILURE_MS);
    for count in 1..=60 {
        assert!(world.writes(node, index, if count % 2 == 0 { 1 } else { -1 }), "write {count}");
        assert_eq!(end_offset(&world.ask(node, &list_offsets(index))), Some(count));
        assert!(world.commits(node, count), "commit {count}");
        assert_eq!(committed_offset(&world.ask(node, &offset_fetch())), Some(count));
    }
    assert_eq!((world.named_leaders(node, index), world.coordinator()), (vec![(Some(node), 0)], Some(node)));
    world.pass(FAILURE_MS);
    assert!(world.leader().is_some() && world.writes(node, index, -1));
}

#[test]
fn leader_without_a_quorum_stops_with_any_replica_and_resumes_in_its_epoch() {
    let mut world = settled(quiet());
    let index = world.partition_led_by(0);
    world.begin_failure(Failure::NoQuorum, 0, FAILURE_MS);
    world.pass(EXPIRED_MS);
    world.cut(Endpoint::Node(0), Endpoint::Node(2), world.now_ms + 10_000);
    assert!(!world.writes(0, index, 1), "node 3 may have been elected, and lacks the record");
    world.pass(EXPIRED_MS);
    assert_eq!(world.named_leaders(0, index), [(None, 0)]);
    assert_eq!(end_offset(&world.ask(0, &list_offsets(index))), None);
    world.pass(8_000);
    assert!(world.writes(0, index, 1));
    assert_eq!(
        world.named_leaders(0, index),
        [(Some(0), 0)],
        "an invented epoch would keep Java's clients away"
    );
}

#[test]
fn leader_without_a_quorum_refuses_if_a_replica_fetches_outside_the_isr() {
    let mut world = settled(Plan { replica_lag_ms: 1_000, ..quiet() });
    let (node, other) = ((world.controller() + 1) % 3, (world.controller() + 2) % 3);
    let index = world.partition_led_by(node);
    world.cut(Endpoint::Node(node), Endpoint::Node(other), world.now_ms + 5_000);
    assert!(world.writes(node, index, 1));
    world.pass(EXPIRED_MS);
    assert!(world.writes(node, index, -1), "the ISR has shrunk");
    world.begin_failure(Failure::NoQuorum, 0, FAILURE_MS);
    world.pass(10_000);
    assert!(!world.writes(node, index, 1) && !world.writes(node, index, -1));
}

#[test]
fn isolated_leader_names_no_leader_for_its_epoch() {
    for failure in [Failure::DeadRack, Failure::DeadRaftPorts(0)] {
        let mut world = settled(quiet());
        let index = world.partition_led_by(0);
        world.begin_failure(failure, 0, FAILURE_MS);
        world.pass(EXPIRED_MS + 1_500);
        assert_eq!(world.named_leaders(0, index), [(None, 0)], "{failure:?}");
        assert!(!world.writes(0, index, 1));
    }
}

/// The followers' last fetches wait in the paused leader's sockets, and look fresh when it resumes.
#[test]
fn deposed_leader_that_reads_old_fetches_returns_nothing_stale() {
    let mut world = settled(quiet());
    let (node, index) = world.coordinator_and_partition();
    assert!(world.writes(node, index, -1));
    world.begin_failure(Failure::DeadRaftPorts(0), node, FAILURE_MS);
    // The responses to these two make both followers fetch both partitions again.
    world.submit(Some(node), VERSION, &Probe::new(index).request(world.now_ms, 1));
    world.submit(Some(node), VERSION, &commit(GROUP, &Offsets::from([((TOPIC.to_owned(), 0), 1)])));
    (0..3).filter(|it| *it != node).for_each(|other| world.network.delay(node, other, 20, u64::MAX));
    world.pass(10);
    let resumed_ms = world.now_ms + 4_500;
    world.nodes[node].paused_until_ms = resumed_ms;
    world.at(resumed_ms, Event::Resume { node });

    world.pass(EXPIRED_MS);
    let image = world.newest_image().unwrap();
    let coordinator = image.topic("__consumer_offsets").unwrap().partition(PartitionIndex(0)).unwrap().leader;
    assert!(world.writes(world.leaders()[index.get().unsigned_abs() as usize], index, -1));
    assert!(world.commits(position(coordinator.unwrap()), 2));
    world.pass(resumed_ms + 5 - world.now_ms);

    let metadata = read(
        &world.submit(Some(node), VERSION, &MetadataRequest { topics: None, ..Default::default() }),
        VERSION,
    );
    let topic = metadata
        .and_then(|it: MetadataResponse| it.topics.into_iter().find(|it| it.name.as_deref() == Some(TOPIC)));
    let state = topic.unwrap().partitions.into_iter().find(|it| it.partition_index == index.get()).unwrap();
    assert_eq!(state.leader_id, node_id(node).get(), "it believes that it still serves");
    let listed = world.submit(Some(node), VERSION, &list_offsets(index));
    let fetched = world.submit(Some(node), VERSION, &offset_fetch());
    let written = world.submit(Some(node), VERSION, &Probe::new(index).request(world.now_ms, 1));
    world.pass(EXPIRED_MS);
    assert!(listed.lock().is_some() && fetched.lock().is_some());
    assert_eq!((end_offset(&listed), committed_offset(&fetched)), (None, None));
    assert!(!is_acknowledged(&read(&written, VERSION).unwrap()));
}

#[test]
fn coordinator_without_a_quorum_deletes_no_group_and_ends_no_transaction() {
    let mut world = settled(quiet());
    let (node, _) = world.coordinator_and_partition();
    world.begin_failure(Failure::NoQuorum, 0, FAILURE_MS);
    world.pass(EXPIRED_MS);
    let deleted = world.submit(Some(node), 1, &DeleteGroupsRequest { groups_names: vec![GROUP.to_owned()] });
    let topic = WritableTxnMarkerTopic {
        name: "__consumer_offsets".to_owned(),
        partition_indexes: vec![0],
        ..Default::default()
    };
    let markers = vec![WritableTxnMarker { producer_id: 7, topics: vec![topic], ..Default::default() }];
    let ended = world.submit(Some(node), 1, &WriteTxnMarkersRequest { markers });
    assert!(world.commits(node, 2));
    let (deleted, ended): (DeleteGroupsResponse, WriteTxnMarkersResponse) =
        (read(&deleted, 1).unwrap(), read(&ended, 1).unwrap());
    assert_eq!(deleted.results[0].error_code, ErrorCode::NotCoordinator.code());
    assert_eq!(ended.markers[0].topics[0].partitions[0].error_code, ErrorCode::NotLeaderOrFollower.code());
}

//! A leader that is about to be replaced loses no record that it has acknowledged with `acks=1`.

use std::sync::Arc;

use bytes::Bytes;
use chronik_metadata::{
    AssignPartition, CreateTopic, RECOVERY_FORMAT, SetFormatVersion, SetPartitionLeader, UpdateIsr,
};
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, encode_response};
use chronik_protocol::messages::{ElectLeadersRequest, ElectLeadersResponse};
use chronik_types::{ErrorCode, MonotonicMs, NodeId, TopicId};
use parking_lot::Mutex;

use super::followers::batch;
use super::leadership::{INDEX, TOPIC, apply, elect_leader_of, replica_fetch, three_brokers};
use super::offload::DiskThreads;
use super::produce::request;
use super::reassignment::reassign;
use super::transactions::outcomes;
use super::{Fixture, Pending, Task, code, take_response};
use crate::{PeerCallback, PeerChannel, PeerClient};

const DISPLACED: TopicId = TopicId(8);

/// Holds the `ElectLeaders` requests to other brokers.
#[derive(Default)]
struct Leaders(Mutex<Vec<(NodeId, PeerCallback)>>);

impl PeerClient for Leaders {
    fn call(&self, to: NodeId, _: PeerChannel, _: (String, u16), frame: Bytes, done: PeerCallback) {
        if frame[FRAME_LENGTH_BYTES..].starts_with(&43_i16.to_be_bytes()) {
            self.0.lock().push((to, done));
        }
    }
}

/// Broker 2 is the preferred leader of `shared-0`.
fn led_by(leader: i32) -> (Fixture, Arc<Leaders>) {
    let (peers, replicas) = (Arc::<Leaders>::default(), [2, 1, 3].map(NodeId));
    let fixture = three_brokers().kill_and_restart(Arc::clone(&peers) as Arc<dyn PeerClient>);
    apply(
        &fixture,
        vec![SetFormatVersion::new(RECOVERY_FORMAT).into(), chronik_metadata::DeleteTopic::new(TOPIC).into()],
    );
    let commands = vec![
        CreateTopic::new("shared", DISPLACED, 1, 3).into(),
        AssignPartition::new(DISPLACED, INDEX, &replicas).into(),
        SetPartitionLeader::new(DISPLACED, INDEX, Some(NodeId(leader))).into(),
        UpdateIsr::new(DISPLACED, INDEX, &replicas, None).into(),
    ];
    apply(&fixture, commands);
    (fixture, peers)
}

fn leader(fixture: &Fixture) -> i32 {
    fixture.image().topic("shared").unwrap().partition(INDEX).unwrap().leader.unwrap().get()
}

fn write(fixture: &Fixture) -> Pending {
    fixture.send(8, &request(1, &[("shared", 0, &batch("value"))]))
}

fn is_acknowledged(pending: &Pending) -> bool {
    outcomes(pending, 8)[0].0 == ErrorCode::None
}

/// Sends a request, or waits for the automatic election.
fn begin_election(fixture: &Fixture, is_requested: bool) -> Option<Pending> {
    if is_requested {
        return Some(
            fixture.send(
                2,
                &ElectLeadersRequest { topic_partitions: None, timeout_ms: 9_000, election_type: 0 },
            ),
        );
    }
    fixture.run(Task::Controller);
    fixture.advance(5_000);
    fixture.run(Task::Controller);
    None
}

fn check_result(election: Option<Pending>, expected: ErrorCode) {
    if let Some(pending) = election {
        let results = take_response::<ElectLeadersResponse>(&pending, 2).replica_election_results;
        let topic = results.iter().find(|it| it.topic == "shared").unwrap();
        assert_eq!(code(topic.partition_result[0].error_code), expected);
    }
}

#[test]
fn the_preferred_replica_is_elected_once_it_has_all_records() {
    for is_requested in [false, true] {
        let (fixture, _) = led_by(1);
        assert!(is_acknowledged(&write(&fixture)));
        let election = begin_election(&fixture, is_requested);
        let late = write(&fixture);
        fixture.advance(200);
        assert_eq!((leader(&fixture), late.lock().is_none()), (1, true));
        // Broker 3 has stalled.
        replica_fetch(&fixture, 2, 1, 0);
        fixture.advance(300);
        assert_eq!((leader(&fixture), is_acknowledged(&late)), (2, false));
        check_result(election, ErrorCode::None);
    }
}

#[test]
fn a_preferred_replica_that_does_not_catch_up_is_not_elected() {
    for is_requested in [false, true] {
        let (fixture, _) = led_by(1);
        write(&fixture);
        let election = begin_election(&fixture, is_requested);
        let late = write(&fixture);
        fixture.advance(500);
        assert_eq!((leader(&fixture), is_acknowledged(&late)), (1, true));
        check_result(election, ErrorCode::PreferredLeaderNotAvailable);
    }
}

#[test]
fn a_preferred_election_is_left_to_the_current_leader_unless_it_refuses_the_request() {
    for (is_requested, error) in
        [(false, ErrorCode::None), (true, ErrorCode::None), (true, ErrorCode::ClusterAuthorizationFailed)]
    {
        let (fixture, peers) = led_by(3);
        let election = begin_election(&fixture, is_requested);
        assert_eq!(leader(&fixture), 3);
        let (to, done) = peers.0.lock().pop().unwrap();
        if error.is_none() {
            elect_leader_of(&fixture, DISPLACED, 2);
        }
        let response = ElectLeadersResponse { error_code: error.code(), ..Default::default() };
        done(Ok(encode_response(0, &response, 2).unwrap().slice(FRAME_LENGTH_BYTES..)));
        assert_eq!((to, leader(&fixture)), (NodeId(3), 2));
        check_result(election, ErrorCode::None);
    }
}

#[test]
fn only_replicated_records_are_acknowledged_while_a_reassignment_waits_for_the_quorum() {
    let fixture = three_brokers();
    fixture.partition("shared", 0);
    reassign(&fixture, &[2, 3]);
    fixture.metadata.hold();
    fixture.run(Task::Controller);
    fixture.advance(600);
    let (replicated, lost) = (write(&fixture), write(&fixture));
    replica_fetch(&fixture, 2, 1, 0);
    replica_fetch(&fixture, 3, 1, 0);
    fixture.metadata.release();
    assert_eq!((leader(&fixture), is_acknowledged(&replicated), is_acknowledged(&lost)), (2, true, false));
}

#[test]
fn a_batch_is_rejected_if_the_lease_expires_while_it_is_queued() {
    let fixture = three_brokers();
    write(&fixture);
    let threads = DiskThreads::after_a_pause(&fixture);
    let queued = write(&fixture);
    *fixture.metadata.lease_until.lock() = MonotonicMs(1);
    threads.run();
    assert!(!is_acknowledged(&queued));
}

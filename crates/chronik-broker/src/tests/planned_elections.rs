//! A leader that is about to be replaced loses no record that it has acknowledged with `acks=1`.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use chronik_disk::Crash;
use chronik_metadata::{
    AssignPartition, ConfigResource, CreateTopic, NODES_DEMOTED_CONFIG, ProposeError, RECOVERY_FORMAT, Roles,
    STANDING_FORMAT, SetConfig, SetFormatVersion, SetPartitionLeader, UpdateIsr,
};
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, encode_response};
use chronik_protocol::messages::{ElectLeadersRequest, ElectLeadersResponse};
use chronik_types::{ErrorCode, MonotonicMs, NodeId, PartitionIndex, TopicId};
use parking_lot::Mutex;

use super::followers::batch;
use super::leadership::{INDEX, TOPIC, apply, elect_leader_of, replica_fetch, three_brokers};
use super::offload::DiskThreads;
use super::produce::request;
use super::reassignment::reassign;
use super::transactions::outcomes;
use super::{Fixture, Pending, Task, code, take_response};
use crate::config::KraftConfig;
use crate::{PeerCallback, PeerChannel, PeerClient, PeerError};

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

/// The preferred replica fetches the first record, after a second one was written. Returns a paused write.
fn pause_with_one_unreplicated_record(fixture: &Fixture) -> Pending {
    assert!(is_acknowledged(&write(fixture)));
    replica_fetch(fixture, 2, 1, 0);
    fixture.advance(1);
    write(fixture)
}

fn respond(done: PeerCallback, error: ErrorCode) {
    let response = ElectLeadersResponse { error_code: error.code(), ..Default::default() };
    done(Ok(encode_response(0, &response, 2).unwrap().slice(FRAME_LENGTH_BYTES..)));
}

#[test]
fn the_preferred_replica_is_elected_once_it_has_all_records() {
    for is_requested in [false, true] {
        let (fixture, _) = led_by(1);
        assert!(is_acknowledged(&write(&fixture)));
        let election = begin_election(&fixture, is_requested);
        let late = pause_with_one_unreplicated_record(&fixture);
        fixture.advance(200);
        assert_eq!((leader(&fixture), late.lock().is_none()), (1, true));
        // Broker 3 has stalled.
        replica_fetch(&fixture, 2, 2, 0);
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
        let late = pause_with_one_unreplicated_record(&fixture);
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
        respond(done, error);
        assert_eq!((to, leader(&fixture)), (NodeId(3), 2));
        check_result(election, ErrorCode::None);
    }
}

#[test]
fn a_lagging_preferred_replica_never_pauses_writes() {
    let (fixture, _) = led_by(1);
    // The replica stays 800 ms behind.
    for step in 0..160_i64 {
        assert!(is_acknowledged(&write(&fixture)));
        replica_fetch(&fixture, 2, (step - 7).max(0), 0);
        fixture.run(Task::Controller);
        fixture.advance(100);
    }
    assert_eq!(leader(&fixture), 1);
}

#[test]
fn a_demoted_leader_waits_longer_each_time_for_a_slow_successor() {
    let (fixture, _) = led_by(1);
    let demote = SetConfig::new(&ConfigResource::BrokerDefault, NODES_DEMOTED_CONFIG, Some("1".to_owned()));
    apply(&fixture, vec![SetFormatVersion::new(STANDING_FORMAT).into(), demote.into()]);
    let (partition, mut ends) = (fixture.partition("shared", 0), VecDeque::from([0; 30]));
    // The replicas stay 3 s behind.
    for _ in (0..200).take_while(|_| leader(&fixture) == 1) {
        write(&fixture);
        ends.push_back(partition.log().log_end_offset().get());
        let end = ends.pop_front().unwrap();
        replica_fetch(&fixture, 2, end, 0);
        replica_fetch(&fixture, 3, end, 0);
        fixture.run(Task::Controller);
        fixture.advance(100);
    }
    assert_eq!(leader(&fixture), 2);
}

/// A controller-only node may have no access to the brokers' listener, and leaderships would then never return.
#[test]
fn only_a_controller_only_node_elects_without_the_current_leader() {
    for (roles, expected) in [(Roles::Combined, 3), (Roles::Controller, 2)] {
        let (fixture, peers) = led_by(3);
        let mut stopped = fixture.crash(Crash::Process);
        let main_listener = "PLAINTEXT".to_owned();
        stopped.config.kraft =
            Some(KraftConfig { roles, main_listener, replication_protocol: 0, starts_alone: false });
        let fixture = stopped.start_unregistered_with(None, Arc::clone(&peers) as Arc<dyn PeerClient>);
        let election = SetPartitionLeader::new(DISPLACED, INDEX, Some(NodeId(2)));
        let done = Box::new(|outcome: Result<(), _>| assert!(outcome.is_ok()));
        fixture.broker.controller.elect_preferred(fixture.image(), vec![election], done);
        for _ in 0..2 {
            assert_eq!(leader(&fixture), 3);
            let (_, done) = peers.0.lock().pop().unwrap();
            done(Err(PeerError("connection refused".to_owned())));
        }
        assert_eq!(leader(&fixture), expected);
    }
}

#[test]
fn the_next_step_follows_quickly_only_if_a_leader_was_elected() {
    let (fixture, peers) = led_by(2);
    let (topic_id, replicas) = (TopicId(9), [2, 1, 3].map(NodeId));
    let mut commands = vec![CreateTopic::new("many", topic_id, 502, 3).into()];
    for index in (0..502).map(PartitionIndex) {
        commands.push(AssignPartition::new(topic_id, index, &replicas).into());
        commands.push(SetPartitionLeader::new(topic_id, index, Some(NodeId(3))).into());
        commands.push(UpdateIsr::new(topic_id, index, &replicas, None).into());
    }
    apply(&fixture, commands);
    let request_after = |ms| {
        fixture.advance(ms);
        fixture.run(Task::Controller);
        peers.0.lock().pop().map(|(_, done)| done)
    };
    assert!(request_after(0).is_none());
    let first = request_after(5_000).unwrap();
    // An unrelated change is no progress.
    apply(&fixture, vec![UpdateIsr::new(DISPLACED, INDEX, &replicas[..2], None).into()]);
    respond(first, ErrorCode::None);
    assert!(request_after(4_999).is_none());
    let second = request_after(1).unwrap();
    elect_leader_of(&fixture, topic_id, 2);
    respond(second, ErrorCode::None);
    assert!(request_after(250).is_some());
}

/// As in Kafka, whose preferred election falls back to any clean candidate if the partition has no leader.
#[test]
fn a_preferred_election_succeeds_if_a_leaderless_partition_gets_another_clean_leader() {
    let (fixture, _) = led_by(3);
    let isr = UpdateIsr::new(DISPLACED, INDEX, &[NodeId(3)], None);
    apply(&fixture, vec![isr.into(), SetPartitionLeader::new(DISPLACED, INDEX, None).into()]);
    let election = begin_election(&fixture, true);
    assert_eq!(leader(&fixture), 3);
    check_result(election, ErrorCode::None);
}

#[test]
fn an_unclean_election_waits_for_reports_for_half_of_its_timeout() {
    let (fixture, _) = led_by(3);
    let isr = UpdateIsr::new(DISPLACED, INDEX, &[NodeId(3)], None);
    let fence = chronik_metadata::FenceBroker::new(NodeId(3), None);
    apply(&fixture, vec![isr.into(), fence.into(), SetPartitionLeader::new(DISPLACED, INDEX, None).into()]);
    let request = ElectLeadersRequest { topic_partitions: None, timeout_ms: 1_000, election_type: 1 };
    let election = fixture.send(2, &request);
    fixture.advance(400);
    assert!(election.lock().is_none());
    fixture.advance(100);
    check_result(Some(election), ErrorCode::None);
    assert_ne!(leader(&fixture), 3);
}

/// Stops a leader whose followers fetch one record every 200 ms. Returns the duration of the handover.
fn hand_over_to_slow_followers(record_count: usize) -> i64 {
    let fixture = three_brokers();
    (0..record_count).for_each(|_| assert!(is_acknowledged(&write(&fixture))));
    fixture.broker.controller.hand_over(Box::new(|outcome| assert!(outcome.is_ok())));
    let mut elapsed_ms = 0;
    while leader(&fixture) == 1 {
        elapsed_ms += 50;
        (2..=3).for_each(|node| replica_fetch(&fixture, node, elapsed_ms / 200, 0));
        fixture.advance(50);
    }
    elapsed_ms
}

#[test]
fn a_controlled_shutdown_waits_for_slow_followers_for_up_to_half_of_its_timeout() {
    assert_eq!([1, 3, 100].map(hand_over_to_slow_followers), [200, 600, 750]);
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
fn a_handover_lasts_for_as_long_as_its_proposal_may_take_effect() {
    let fixture = three_brokers();
    fixture.partition("shared", 0);
    reassign(&fixture, &[2, 3]);
    fixture.metadata.hold();
    fixture.run(Task::Controller);
    assert_eq!(fixture.metadata.end_hold(|_, done| done(Err(ProposeError::TimedOut { timeout_ms: 1 }))), 1);
    let unreplicated = write(&fixture);
    assert!(unreplicated.lock().is_none());
    fixture.advance(250);
    assert_eq!((leader(&fixture), is_acknowledged(&unreplicated)), (2, false));
}

#[test]
fn a_stopping_leader_acknowledges_only_what_a_late_successor_has() {
    let fixture = three_brokers();
    let set_isr = |isr: &[NodeId]| apply(&fixture, vec![UpdateIsr::new(TOPIC, INDEX, isr, None).into()]);
    let topic = ConfigResource::Topic("shared".into());
    apply(&fixture, vec![SetConfig::new(&topic, "min.insync.replicas", Some("1".to_owned())).into()]);
    set_isr(&[NodeId(1)]);
    fixture.partition("shared", 0);
    fixture.metadata.hold_barriers();
    fixture.broker.controller.hand_over(Box::new(|outcome| assert!(outcome.is_ok())));
    set_isr(&[NodeId(1), NodeId(2)]);
    let unreplicated = write(&fixture);
    fixture.metadata.release_barriers();
    fixture.broker.apply_metadata();
    assert_eq!((leader(&fixture), is_acknowledged(&unreplicated)), (2, false));
}

#[test]
fn a_stopping_leader_below_its_minimum_isr_acknowledges_at_once() {
    let fixture = three_brokers();
    apply(&fixture, vec![UpdateIsr::new(TOPIC, INDEX, &[NodeId(1)], None).into()]);
    fixture.partition("shared", 0);
    fixture.metadata.hold_barriers();
    fixture.broker.controller.hand_over(Box::new(|_| ()));
    assert!(is_acknowledged(&write(&fixture)));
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

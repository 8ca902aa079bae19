//! Idle partitions cost fetches and periodic checks nothing, and their changes still reach the clients.

use std::collections::BTreeMap;

use chronik_metadata::{
    AssignPartition, CreateTopic, DeleteTopic, FenceBroker, SetPartitionLeader, UnfenceBroker, UpdateIsr,
};
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use chronik_protocol::messages::fetch_response::PartitionData;
use chronik_protocol::messages::{FetchRequest, FetchResponse};
use chronik_protocol::records::BatchOptions;
use chronik_types::{ErrorCode, MonotonicMs, NodeId, Offset, PartitionIndex, TopicId};
use proptest::prelude::*;

use super::leadership::{INDEX, TOPIC, apply, elect_leader, produce, replica_fetch, three_brokers};
use super::{Fixture, NODE, Pending, code, take_response, without_deadlock};
use crate::clock::Clock as _;
use crate::partition::Check;

const VERSION: i16 = 12;
const WAIT_MS: u64 = 500;
const CONSUMER: i32 = -1;
const FOLLOWER: NodeId = NodeId(2);

/// A client with a fetch session for the topic `shared`.
struct Client<'a> {
    fixture: &'a Fixture,
    request: FetchRequest,
}

impl<'a> Client<'a> {
    /// Opens a session at offset 0, and fetches until its partitions are idle.
    fn open(fixture: &'a Fixture, replica_id: i32, partition_count: i32) -> Self {
        let request = FetchRequest {
            replica_id,
            max_wait_ms: i32::try_from(WAIT_MS).unwrap(),
            min_bytes: 1,
            max_bytes: 1 << 20,
            session_epoch: 0,
            ..Default::default()
        };
        let mut client = Self { fixture, request };
        client.fetch(&(0..partition_count).map(|index| (index, 0)).collect::<Vec<_>>());
        client.fetch(&[]);
        client
    }

    /// Sends the next request, with new fetch offsets for some partitions.
    fn send(&mut self, offsets: &[(i32, i64)]) -> Pending {
        let partitions = offsets.iter().map(|&(partition, fetch_offset)| FetchPartition {
            partition,
            fetch_offset,
            current_leader_epoch: if self.request.replica_id == CONSUMER { -1 } else { 0 },
            last_fetched_epoch: -1,
            partition_max_bytes: 1 << 20,
            ..Default::default()
        });
        self.request.topics = vec![FetchTopic {
            topic: "shared".to_owned(),
            partitions: partitions.collect(),
            ..Default::default()
        }];
        let pending = self.fixture.send(VERSION, &self.request);
        self.request.session_epoch += 1;
        pending
    }

    fn receive(&mut self, pending: &Pending) -> Vec<PartitionData> {
        let response: FetchResponse = take_response(pending, VERSION);
        assert_eq!(code(response.error_code), ErrorCode::None);
        self.request.session_id = response.session_id;
        response.responses.into_iter().flat_map(|topic| topic.partitions).collect()
    }

    /// Sends a request, and lets it time out if it is parked.
    fn fetch(&mut self, offsets: &[(i32, i64)]) -> Vec<PartitionData> {
        let pending = self.send(offsets);
        if pending.lock().is_none() {
            self.fixture.advance(WAIT_MS);
        }
        self.receive(&pending)
    }
}

fn has_records(partition: &PartitionData) -> bool {
    partition.records.as_ref().is_some_and(|records| !records.is_empty())
}

fn unreplicated(partition_count: i32) -> Fixture {
    let fixture = Fixture::new();
    fixture.create_topic("shared", partition_count, &[]);
    fixture
}

/// This broker leads all partitions of `shared`, and [`FOLLOWER`] is in sync.
fn replicated(partition_count: i32) -> Fixture {
    let fixture = Fixture::new();
    fixture.add_broker(FOLLOWER.get(), false);
    let mut commands = vec![CreateTopic::new("shared", TOPIC, partition_count, 2).into()];
    for index in (0..partition_count).map(PartitionIndex) {
        commands.push(AssignPartition::new(TOPIC, index, &[NODE, FOLLOWER]).into());
        commands.push(SetPartitionLeader::new(TOPIC, index, Some(NODE)).into());
        commands.push(UpdateIsr::new(TOPIC, index, &[NODE, FOLLOWER], None).into());
    }
    apply(&fixture, commands);
    fixture
}

fn append(fixture: &Fixture, index: i32) {
    fixture.append("shared", index, &[1], BatchOptions::default());
}

fn visit_count(fixture: &Fixture) -> u64 {
    fixture.broker.partitions.traffic().total.fetch_requests
}

fn check_replicas(fixture: &Fixture) -> usize {
    fixture.broker.partitions.check_replicas(fixture.clock.now(), |_, _| {})
}

fn isr(fixture: &Fixture) -> Vec<NodeId> {
    // Let the ISR batcher propose.
    fixture.advance(WAIT_MS);
    fixture.image().topic("shared").unwrap().partition(INDEX).unwrap().isr.to_vec()
}

/// A partition has moved to another of the follower's connections while a request was under way on the first.
#[test]
fn a_late_fetch_does_not_undo_the_acknowledgement_of_a_session() {
    let fixture = three_brokers();
    let mut follower = Client::open(&fixture, FOLLOWER.get(), 1);
    let produced = produce(&fixture, 9);
    assert!(has_records(&follower.fetch(&[])[0]));
    let parked = follower.send(&[(0, 1)]);
    replica_fetch(&fixture, FOLLOWER.get(), 0, 0);
    replica_fetch(&fixture, 3, 1, 0);
    assert!(produced.lock().is_none());
    follower.receive(&parked);
    let _next = follower.send(&[]);
    assert!(produced.lock().is_some());
}

#[test]
fn one_record_costs_the_same_visits_beside_any_number_of_idle_partitions() {
    for partition_count in [1, 1_000, 10_000] {
        let fixture = replicated(partition_count);
        let mut follower = Client::open(&fixture, FOLLOWER.get(), partition_count);
        let mut consumer = Client::open(&fixture, CONSUMER, partition_count);
        let transaction_checks = || fixture.broker.partitions.take_scheduled(Check::Transactions).len();
        check_replicas(&fixture);
        transaction_checks();
        let before = visit_count(&fixture);
        assert!(follower.fetch(&[]).is_empty() && consumer.fetch(&[]).is_empty());
        assert_eq!(
            (visit_count(&fixture) - before, check_replicas(&fixture), transaction_checks()),
            (0, 0, 0)
        );

        let (replicating, consuming) = (follower.send(&[]), consumer.send(&[]));
        let produced = produce(&fixture, 9);
        assert_eq!((check_replicas(&fixture), transaction_checks()), (1, 1));
        assert!(has_records(&follower.receive(&replicating)[0]) && consuming.lock().is_none());
        assert_eq!(follower.fetch(&[(0, 1)])[0].high_watermark, 1);
        assert!(has_records(&consumer.receive(&consuming)[0]) && produced.lock().is_some());
        assert_eq!(visit_count(&fixture) - before, 3, "beside {partition_count} partitions");

        follower.fetch(&[]);
        consumer.fetch(&[(0, 1)]);
        check_replicas(&fixture);
        let before = visit_count(&fixture);
        assert!(follower.fetch(&[]).is_empty() && consumer.fetch(&[]).is_empty());
        assert_eq!((visit_count(&fixture) - before, check_replicas(&fixture)), (0, 0), "idle again");
    }
}

#[test]
fn follower_of_a_long_idle_partition_lags_only_from_its_last_request() {
    for (keeps_fetching, closes_session) in [(true, false), (true, true), (false, false)] {
        let fixture = replicated(1);
        let mut follower = Client::open(&fixture, FOLLOWER.get(), 1);
        let lag_ms_max = fixture.broker.cluster.config.replica_lag_time_max_ms;
        fixture.advance(2 * lag_ms_max);
        if keeps_fetching {
            follower.fetch(&[]);
        }
        if closes_session {
            follower.request.session_epoch = -1;
            follower.fetch(&[]);
        }
        produce(&fixture, 9);
        check_replicas(&fixture);
        assert_eq!(isr(&fixture).contains(&FOLLOWER), keeps_fetching);
        fixture.advance(lag_ms_max);
        check_replicas(&fixture);
        assert_eq!(isr(&fixture), [NODE]);
    }
}

#[test]
fn idle_follower_stays_in_the_isr_after_a_brief_loss_of_the_lease() {
    let fixture = replicated(1);
    let mut follower = Client::open(&fixture, FOLLOWER.get(), 1);
    fixture.advance(2 * fixture.broker.cluster.config.replica_lag_time_max_ms);
    follower.fetch(&[]);
    *fixture.metadata.lease_until.lock() = MonotonicMs(1);
    for _ in 0..3 {
        fixture.partition("shared", 0).on_lease_lost(fixture.clock.now());
    }
    *fixture.metadata.lease_until.lock() = MonotonicMs(u64::MAX);
    produce(&fixture, 9);
    check_replicas(&fixture);
    assert_eq!(isr(&fixture), [NODE, FOLLOWER]);
}

#[test]
fn idle_follower_joins_the_isr_after_it_is_unfenced_and_after_a_rejected_proposal() {
    let fixture = replicated(1);
    apply(
        &fixture,
        vec![UpdateIsr::new(TOPIC, INDEX, &[NODE], None).into(), FenceBroker::new(FOLLOWER, None).into()],
    );
    let mut follower = Client::open(&fixture, FOLLOWER.get(), 1);
    let parked = follower.send(&[]);
    apply(&fixture, vec![UnfenceBroker::new(FOLLOWER, None).into()]);
    fixture.advance(WAIT_MS);
    follower.receive(&parked);
    fixture.metadata.hold();
    follower.fetch(&[]);
    follower.fetch(&[]);
    assert_eq!(fixture.metadata.reject_held(), 1);
    assert_eq!(isr(&fixture), [NODE]);
    follower.fetch(&[]);
    assert_eq!(isr(&fixture), [NODE, FOLLOWER]);

    apply(&fixture, vec![UpdateIsr::new(TOPIC, INDEX, &[NODE], None).into()]);
    follower.fetch(&[]);
    assert_eq!(isr(&fixture), [NODE, FOLLOWER], "it rejoins after the controller has removed it");
}

#[test]
fn idle_partition_reports_a_lost_lease_and_a_new_leader() {
    let fixture = replicated(2);
    let mut consumer = Client::open(&fixture, CONSUMER, 2);
    let errors = |partitions: Vec<PartitionData>| {
        partitions.iter().map(|found| code(found.error_code)).collect::<Vec<_>>()
    };
    *fixture.metadata.lease_until.lock() = MonotonicMs(1);
    assert_eq!(errors(consumer.fetch(&[])), [ErrorCode::NotLeaderOrFollower; 2]);
    *fixture.metadata.lease_until.lock() = MonotonicMs(u64::MAX);
    assert_eq!(errors(consumer.fetch(&[])), [ErrorCode::None; 2]);
    let parked = consumer.send(&[]);
    elect_leader(&fixture, FOLLOWER.get());
    assert_eq!(errors(consumer.receive(&parked)), [ErrorCode::NotLeaderOrFollower]);
    assert_eq!(errors(consumer.fetch(&[])), [ErrorCode::NotLeaderOrFollower]);
}

#[test]
fn session_follows_a_topic_that_is_created_again() {
    let fixture = replicated(1);
    let mut consumer = Client::open(&fixture, CONSUMER, 1);
    apply(&fixture, vec![DeleteTopic::new(TOPIC).into()]);
    let id = TopicId(8);
    apply(
        &fixture,
        vec![
            CreateTopic::new("shared", id, 1, 1).into(),
            AssignPartition::new(id, INDEX, &[NODE]).into(),
            SetPartitionLeader::new(id, INDEX, Some(NODE)).into(),
            UpdateIsr::new(id, INDEX, &[NODE], None).into(),
        ],
    );
    consumer.fetch(&[]);
    let parked = consumer.send(&[]);
    append(&fixture, 0);
    assert!(has_records(&consumer.receive(&parked)[0]));
}

#[test]
fn min_bytes_counts_all_appends_to_idle_partitions() {
    let fixture = unreplicated(2);
    let mut consumer = Client::open(&fixture, CONSUMER, 2);
    append(&fixture, 0);
    consumer.request.min_bytes =
        5 * i32::try_from(fixture.partition("shared", 0).log().size_bytes()).unwrap();
    append(&fixture, 0);
    let parked = consumer.send(&[]);
    for index in [0, 1, 1] {
        assert!(parked.lock().is_none());
        append(&fixture, index);
    }
    assert_eq!(consumer.receive(&parked).iter().filter(|found| has_records(found)).count(), 2);
}

#[test]
fn appends_stop_notifying_abandoned_sessions() {
    let fixture = unreplicated(1);
    let mut consumers: Vec<_> = (0..20).map(|_| Client::open(&fixture, CONSUMER, 1)).collect();
    let subscriber_count = || fixture.partition("shared", 0).subscriber_count();
    assert_eq!(subscriber_count(), 20);
    append(&fixture, 0);
    append(&fixture, 0);
    assert_eq!(subscriber_count(), 0);
    assert!(has_records(&consumers[0].fetch(&[])[0]));
    assert_eq!(subscriber_count(), 1);
    consumers[0].request.session_epoch = -1;
    consumers[0].fetch(&[]);
    assert_eq!(subscriber_count(), 0);
}

#[test]
fn latest_of_pipelined_fetches_gets_the_records() {
    let fixture = unreplicated(1);
    let mut consumer = Client::open(&fixture, CONSUMER, 1);
    let (first, second) = (consumer.send(&[]), consumer.send(&[]));
    append(&fixture, 0);
    assert!(consumer.receive(&first).is_empty());
    assert!(has_records(&consumer.receive(&second)[0]));
}

#[test]
fn produce_and_fetch_complete_while_the_node_wide_locks_are_held() {
    without_deadlock(|| {
        let fixture = replicated(50);
        let mut follower = Client::open(&fixture, FOLLOWER.get(), 50);
        let round = || {
            let parked = follower.send(&[]);
            let produced = produce(&fixture, 9);
            assert!(has_records(&follower.receive(&parked)[0]));
            follower.send(&[(0, 1)]);
            assert!(produced.lock().is_some());
        };
        let on_another_thread = || std::thread::scope(|scope| scope.spawn(round).join().unwrap());
        fixture
            .broker
            .partitions
            .while_locked(|| fixture.broker.fetch_sessions.while_locked(on_another_thread));
    });
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Whenever changes happen, before a fetch or while it is parked, the client ends up with the logs' offsets.
    #[test]
    fn client_learns_of_every_change(steps in prop::collection::vec((0..4_u8, 0..4_i32), 1..60)) {
        let fixture = unreplicated(4);
        let mut consumer = Client::open(&fixture, CONSUMER, 4);
        let mut known: BTreeMap<i32, (i64, i64)> = (0..4).map(|index| (index, (0, 0))).collect();
        let mut pending = consumer.send(&[]);
        for (step, index) in steps.into_iter().chain([(3, 0); 2]) {
            match step {
                0 => append(&fixture, index),
                1 => {
                    fixture.partition("shared", index).log().delete_records(Offset(known[&index].1)).unwrap();
                }
                _ => {
                    fixture.advance(WAIT_MS);
                    let mut offsets = Vec::new();
                    for found in consumer.receive(&pending) {
                        let index = found.partition_index;
                        prop_assert_eq!(has_records(&found), known[&index].1 < found.high_watermark);
                        known.insert(index, (found.log_start_offset, found.high_watermark));
                        offsets.extend(has_records(&found).then_some((index, found.high_watermark)));
                    }
                    pending = consumer.send(&offsets);
                }
            }
        }
        for (index, offsets) in known {
            let partition = fixture.partition("shared", index);
            prop_assert_eq!(offsets, (partition.log().log_start_offset().get(), partition.high_watermark().get()));
        }
    }
}

//! Partitions that this broker is given: how many at a time, how fast, and when they count.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use chronik_disk::Crash;
use chronik_metadata::{
    AssignPartition, ConfigResource, CreateTopic, DeleteTopic, Reassignment, SetConfig, SetPartitionLeader,
    SetReplicas, UpdateIsr,
};
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, encode_response};
use chronik_protocol::messages::FetchResponse;
use chronik_protocol::messages::fetch_response::{EpochEndOffset, FetchableTopicResponse, PartitionData};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_types::{
    LeaderEpoch, NodeId, Offset, PartitionEpoch, PartitionIndex, TimestampMs, TopicId, TopicPartition,
};
use parking_lot::Mutex;

use super::Fixture;
use super::fetchers::request_of;
use super::leadership::{apply, batch, three_brokers};
use crate::node::Task;
use crate::{PeerCallback, PeerChannel, PeerClient};

const MOVED: TopicId = TopicId(8);
const PARTITION_COUNT: i32 = 6;

/// What the session of a lane has, by partition, and who waits for an answer.
type Session = (BTreeMap<i32, i64>, Option<PeerCallback>);

/// Leaders that answer when they are told to, and the `max_bytes` of the last request in each lane.
#[derive(Default)]
struct Leaders(Mutex<BTreeMap<(NodeId, PeerChannel), Session>>, Mutex<BTreeMap<PeerChannel, i32>>);

impl PeerClient for Leaders {
    fn call(&self, to: NodeId, lane: PeerChannel, _address: (String, u16), frame: Bytes, done: PeerCallback) {
        let request = request_of(&frame);
        self.1.lock().insert(lane, request.max_bytes);
        let mut lanes = self.0.lock();
        let (session, waiting) = lanes.entry((to, lane)).or_default();
        if request.session_epoch == 0 {
            session.clear();
        }
        for topic in request.forgotten_topics_data.iter().filter(|topic| topic.topic_id == MOVED) {
            session.retain(|index, _| !topic.partitions.contains(index));
        }
        for topic in request.topics.iter().filter(|topic| topic.topic_id == MOVED) {
            session.extend(topic.partitions.iter().map(|found| (found.partition, found.fetch_offset)));
        }
        assert!(waiting.replace(done).is_none(), "one request is under way in each lane");
    }
}

impl Leaders {
    /// Which partitions a leader is asked for in a lane, and from where.
    fn asked(&self, leader: i32, lane: PeerChannel) -> Vec<(i32, i64)> {
        let lanes = self.0.lock();
        let asked = lanes.get(&(NodeId(leader), lane)).filter(|(_, waiting)| waiting.is_some());
        asked.map_or_else(Vec::new, |(session, _)| session.iter().map(|(index, at)| (*index, *at)).collect())
    }

    /// Leader 2 answers the request under way in the lane of moves with records of one partition, of which so many are committed. Of
    /// the others there are nine, which find no room in the answer.
    fn answer(&self, partition_index: i32, records: &Bytes, high_watermark: i64) {
        let records = Some(records.clone());
        self.answer_in(
            PeerChannel::InitialSync,
            &PartitionData { partition_index, high_watermark, records, ..Default::default() },
        );
    }

    /// Leader 2 answers the request under way in a lane, with `given` for one partition and no records for the others.
    fn answer_in(&self, lane: PeerChannel, given: &PartitionData) {
        let (session, done) = {
            let mut lanes = self.0.lock();
            let (session, waiting) = lanes.get_mut(&(NodeId(2), lane)).expect("it is asked");
            (session.clone(), waiting.take().expect("a request is under way"))
        };
        let partitions = session.into_keys().map(|partition_index| {
            let records = Some(Bytes::new());
            let empty = PartitionData { partition_index, high_watermark: 9, records, ..Default::default() };
            if partition_index == given.partition_index { given.clone() } else { empty }
        });
        let partitions = partitions.collect();
        let topic = FetchableTopicResponse { topic_id: MOVED, partitions, ..Default::default() };
        let body = FetchResponse { session_id: 1, responses: vec![topic], ..Default::default() };
        done(Ok(encode_response(0, &body, 16).unwrap().slice(FRAME_LENGTH_BYTES..)));
    }
}

/// This broker is given the partitions of a topic that brokers 2 and 3 hold. Nothing is synced until it is told to.
fn given() -> (Fixture, Arc<Leaders>) {
    let leader = Arc::new(Leaders::default());
    let fixture = three_brokers().killed(Arc::clone(&leader) as Arc<dyn PeerClient>);
    fixture.hold_syncs();
    let (others, all): (Arc<[NodeId]>, Arc<[NodeId]>) =
        ([2, 3].map(NodeId).into(), [2, 3, 1].map(NodeId).into());
    let mut commands = vec![CreateTopic::new("moved", MOVED, PARTITION_COUNT, 2).into()];
    for index in (0..PARTITION_COUNT).map(PartitionIndex) {
        commands.push(AssignPartition::new(MOVED, index, &others).into());
        commands.push(SetPartitionLeader::new(MOVED, index, Some(NodeId(2))).into());
        commands.push(UpdateIsr::new(MOVED, index, &others, None).into());
    }
    apply(&fixture, commands);
    let epoch =
        fixture.image().topic_by_id(MOVED).unwrap().partition(PartitionIndex(0)).unwrap().partition_epoch;
    let moving = Reassignment { origin: others, target: Arc::clone(&all), is_automatic: false };
    let moves = (0..PARTITION_COUNT).map(PartitionIndex);
    let moves = moves.map(|index| SetReplicas::new(MOVED, index, epoch, &all, Some(&moving)).into());
    apply(&fixture, moves.collect());
    assert!(PartitionEpoch(0) < epoch);
    (fixture, leader)
}

fn record() -> Bytes {
    batch(BatchOptions::default())
}

/// One record of this size, as the leader of the first epoch has stored it.
fn record_at(offset: i64, size_bytes: usize) -> Bytes {
    let options = BatchOptions {
        base_offset: Offset(offset),
        partition_leader_epoch: LeaderEpoch(0),
        ..BatchOptions::default()
    };
    let mut builder = BatchBuilder::new(options);
    builder.append(TimestampMs(1_000_000), None, Some(&vec![7; size_bytes]), &[]).unwrap();
    builder.finish().unwrap().freeze()
}

/// From where partition 1 is asked for in the lane of moves, when no rate holds it up any more.
fn next_copied(fixture: &Fixture, leader: &Leaders) -> Option<i64> {
    fixture.pass(1_000);
    leader.answer(0, &Bytes::new(), 9);
    leader
        .asked(2, PeerChannel::InitialSync)
        .into_iter()
        .find_map(|(index, offset)| (index == 1).then_some(offset))
}

/// Where the log of partition 1 ends after a loss of power.
fn end_after_power_loss(fixture: Fixture, seed: u64) -> Option<Offset> {
    let fixture = fixture.crash(Crash::PowerLoss { seed }).begin(None);
    let name = TopicPartition { topic: "moved".into(), partition: PartitionIndex(1) };
    fixture.broker.partitions.logs.get(&name).map(|log| log.log_end_offset())
}

/// The old replicas may be deleted as soon as the leader has been asked from the end.
#[test]
fn a_copy_that_is_asked_for_from_its_end_survives_a_loss_of_power() {
    for seed in 0..8 {
        let (fixture, leader) = given();
        for offset in 0..3 {
            assert_eq!(next_copied(&fixture, &leader), Some(offset));
            leader.answer(1, &record_at(offset, 5_000), 3);
        }
        fixture.run(Task::Sync);
        assert_eq!(next_copied(&fixture, &leader), Some(3));
        assert_eq!(end_after_power_loss(fixture, seed), Some(Offset(3)), "seed {seed}");
    }
}

/// The records are in the page cache, where the next process finds them.
#[test]
fn a_copy_is_synced_before_the_first_fetch_of_the_next_process() {
    let (fixture, leader) = given();
    leader.answer(1, &record(), 1);
    let leader = Arc::new(Leaders::default());
    let fixture = fixture.killed(Arc::clone(&leader) as Arc<dyn PeerClient>);
    assert!(!leader.asked(2, PeerChannel::InitialSync).contains(&(1, 1)));
    fixture.run(Task::Sync);
    assert_eq!(next_copied(&fixture, &leader), Some(1));
    assert_eq!(end_after_power_loss(fixture, 0), Some(Offset(1)));
}

/// The replica is in sync by then, and the producer of that record waits for its next fetch.
#[test]
fn the_first_record_after_an_empty_copy_waits_for_no_sync() {
    let (fixture, leader) = given();
    let partition = fixture.partition("moved", 1);
    leader.answer(1, &Bytes::new(), 0);
    let first = PartitionData { partition_index: 1, records: Some(record()), ..Default::default() };
    leader.answer_in(PeerChannel::CatchUp, &first);
    assert_eq!((partition.log().log_end_offset(), partition.is_syncing()), (Offset(1), false));
}

/// An answer that cuts the log need not have a high watermark.
#[test]
fn a_copy_that_is_cut_on_its_way_is_still_synced_at_its_end() {
    let (fixture, leader) = given();
    for offset in 0..2 {
        assert_eq!(next_copied(&fixture, &leader), Some(offset));
        leader.answer(1, &record_at(offset, 10), 3);
    }
    assert_eq!(next_copied(&fixture, &leader), Some(2));
    let diverging_epoch = EpochEndOffset { epoch: 0, end_offset: 1 };
    let cut = PartitionData { partition_index: 1, high_watermark: -1, diverging_epoch, ..Default::default() };
    leader.answer_in(PeerChannel::InitialSync, &cut);
    assert_eq!(next_copied(&fixture, &leader), None, "what is left may be all that is committed");
    fixture.run(Task::Sync);
    assert_eq!(next_copied(&fixture, &leader), Some(1));
    leader.answer(1, &record_at(1, 10), 2);
    assert_eq!((next_copied(&fixture, &leader), leader.asked(2, PeerChannel::CatchUp)), (None, vec![]));
    fixture.run(Task::Sync);
    assert_eq!(next_copied(&fixture, &leader), Some(2));
}

/// Were each piece waited for, a disk that syncs in 30 ms would take no more than 140 MB/s of a partition.
#[test]
fn a_copy_goes_on_while_a_piece_is_synced_until_32_mib_wait_behind_it() {
    let (fixture, leader) = given();
    for offset in 0..9 {
        assert_eq!(next_copied(&fixture, &leader), Some(offset));
        leader.answer(1, &record_at(offset, 4 << 20), 99);
    }
    assert_eq!(next_copied(&fixture, &leader), None);
    fixture.run(Task::Sync);
    assert_eq!(next_copied(&fixture, &leader), Some(9));
}

#[test]
fn partitions_are_copied_four_at_a_time_and_are_on_the_disk_before_they_count() {
    let (fixture, leader) = given();
    assert_eq!(leader.asked(2, PeerChannel::InitialSync), [(0, 0), (1, 0), (2, 0), (3, 0)]);
    leader.answer(1, &record(), 1);
    fixture.pass(1_000);
    let unsynced = [(0, 0), (2, 0), (3, 0)];
    assert_eq!(leader.asked(2, PeerChannel::InitialSync), unsynced, "who asks from offset 1 has the record");
    fixture.run(Task::Sync);
    leader.answer(0, &Bytes::new(), 9);
    fixture.pass(5);
    assert_eq!(leader.asked(2, PeerChannel::InitialSync), [(0, 0), (1, 1), (2, 0), (3, 0)]);
    leader.answer(1, &Bytes::new(), 1);
    assert_eq!(leader.asked(2, PeerChannel::CatchUp), [(1, 1)], "it has everything");
    assert_eq!(
        leader.asked(2, PeerChannel::InitialSync),
        [(0, 0), (2, 0), (3, 0), (4, 0)],
        "and makes room for the next"
    );
}

#[test]
fn another_leader_is_asked_for_nothing_either_until_a_copy_is_on_the_disk() {
    let (fixture, leader) = given();
    leader.answer(1, &record(), 1);
    let next = SetPartitionLeader::new(MOVED, PartitionIndex(1), Some(NodeId(3)));
    apply(&fixture, vec![next.into()]);
    fixture.pass(1_000);
    assert_eq!(leader.asked(3, PeerChannel::InitialSync), []);
    fixture.run(Task::Sync);
    fixture.pass(5);
    assert_eq!(leader.asked(3, PeerChannel::InitialSync), [(1, 1)]);
}

#[test]
fn copies_keep_to_a_rate_and_those_that_an_operator_slows_down_to_theirs() {
    let (fixture, leader) = given();
    let len = i64::try_from(record().len()).unwrap();
    let broker = |name: &str, value: i64| {
        SetConfig::new(&ConfigResource::BrokerDefault, name, Some(value.to_string())).into()
    };
    let topic = ConfigResource::Topic("moved".into());
    // One record takes a second, and one of partition 0 takes ten.
    apply(
        &fixture,
        vec![
            broker("cluster.move.bytes.per.second", len),
            broker("follower.replication.throttled.rate", len / 10),
            SetConfig::new(&topic, "follower.replication.throttled.replicas", Some("0:1".to_owned())).into(),
        ],
    );
    fixture.pass(1_000);
    leader.answer(0, &record(), 9);
    assert_eq!(leader.asked(2, PeerChannel::InitialSync), [(1, 0), (2, 0), (3, 0)]);
    leader.answer(1, &record(), 9);
    assert_eq!(leader.asked(2, PeerChannel::InitialSync), []);
    fixture.pass(999);
    assert_eq!(leader.asked(2, PeerChannel::InitialSync), []);
    fixture.pass(1);
    assert_eq!(leader.asked(2, PeerChannel::InitialSync), [(1, 1), (2, 0), (3, 0)]);
    fixture.pass(10_000);
    leader.answer(1, &Bytes::new(), 9);
    assert_eq!(leader.asked(2, PeerChannel::InitialSync), [(0, 1), (1, 1), (2, 0), (3, 0)]);
}

/// Partition 1 gets a megabyte at `offset`. Gives the milliseconds until the leader is asked again.
fn pause_after_a_megabyte(fixture: &Fixture, leader: &Leaders, offset: i64, high_watermark: i64) -> u64 {
    leader.answer(1, &record_at(offset, 1_000_000), high_watermark);
    let mut pause_ms = 0;
    while !leader.asked(2, PeerChannel::InitialSync).contains(&(1, offset + 1)) && pause_ms < 1_000 {
        fixture.pass(1);
        pause_ms += 1;
    }
    pause_ms
}

#[test]
fn a_copy_gains_ground_more_slowly_on_busy_cores_and_still_keeps_up_with_writers() {
    let (fixture, leader) = given();
    let idle_percent = Arc::new(AtomicU64::new(0));
    let told = Arc::clone(&idle_percent);
    fixture.broker.fetchers.set_idle_gauge(Box::new(move |_| Some(told.load(Ordering::Relaxed))));
    let steps = [(90, 50), (25, 50), (0, 50), (0, 51), (0, 51), (35, 51)];
    let pauses_ms = (0..).zip(steps).map(|(offset, (idle, high_watermark))| {
        idle_percent.store(idle, Ordering::Relaxed);
        pause_after_a_megabyte(&fixture, &leader, offset, high_watermark)
    });
    assert_eq!(
        pauses_ms.collect::<Vec<_>>(),
        [20, 40, 100, 20, 100, 20],
        "the fourth only makes up for a new record"
    );
}

/// Partition 0 is old and partition 1 is written as fast as it is copied.
#[test]
fn a_copy_that_gains_nothing_does_not_wait_for_the_gain_of_another() {
    let (fixture, leader) = given();
    fixture.broker.fetchers.set_idle_gauge(Box::new(|_| Some(0)));
    assert_eq!(pause_after_a_megabyte(&fixture, &leader, 0, 9), 100);
    assert_eq!(pause_after_a_megabyte(&fixture, &leader, 1, 10), 20);
    leader.answer(0, &record_at(0, 1_000_000), 9);
    fixture.pass(20);
    assert_eq!(leader.asked(2, PeerChannel::InitialSync), [(1, 2)]);
    leader.answer(1, &record_at(2, 1_000_000), 11);
    fixture.pass(80);
    leader.answer(1, &Bytes::new(), 11);
    assert_eq!(
        leader.asked(2, PeerChannel::InitialSync),
        [(0, 1), (1, 3), (2, 0), (3, 0)],
        "nor does it hold up the others"
    );
}

#[test]
fn a_throttle_of_kafka_holds_on_busy_cores_too() {
    let (fixture, leader) = given();
    fixture.broker.fetchers.set_idle_gauge(Box::new(|_| Some(0)));
    let topic = ConfigResource::Topic("moved".into());
    let rate = Some("50000000".to_owned());
    let commands = vec![
        SetConfig::new(&ConfigResource::BrokerDefault, "follower.replication.throttled.rate", rate).into(),
        SetConfig::new(&topic, "follower.replication.throttled.replicas", Some("*".to_owned())).into(),
    ];
    apply(&fixture, commands);
    assert_eq!(next_copied(&fixture, &leader), Some(0));
    assert_eq!(pause_after_a_megabyte(&fixture, &leader, 0, 9), 20, "all of it is gained ground");
}

/// Broker 2 may send two records in a second of the replicas in this list. No other rate is set.
fn throttle_leader(fixture: &Fixture, leader: &Leaders, list: &str) {
    let (broker, topic) = (ConfigResource::Broker(NodeId(2)), ConfigResource::Topic("moved".into()));
    let rate =
        SetConfig::new(&broker, "leader.replication.throttled.rate", Some((2 * record().len()).to_string()));
    let replicas = SetConfig::new(&topic, "leader.replication.throttled.replicas", Some(list.to_owned()));
    apply(fixture, vec![rate.into(), replicas.into()]);
    fixture.pass(1_000);
    // Bytes count from when they were asked for, which is now.
    leader.answer(0, &Bytes::new(), 9);
}

/// A leader's throttle list names leaders: partition 2 is not throttled, since only its followers are listed.
#[test]
fn the_throttle_of_a_leader_alone_slows_down_the_partitions_that_it_names() {
    let (fixture, leader) = given();
    throttle_leader(&fixture, &leader, "0:2,1:2,2:1,2:3");
    leader.answer(0, &record(), 9);
    assert_eq!(
        leader.asked(2, PeerChannel::InitialSync),
        [(2, 0), (3, 0)],
        "partitions 0 and 1 share the rate"
    );
    fixture.pass(499);
    leader.answer(2, &record(), 9);
    assert_eq!(leader.asked(2, PeerChannel::InitialSync), [(2, 1), (3, 0)]);
    fixture.pass(1);
    leader.answer(3, &Bytes::new(), 9);
    assert_eq!(leader.asked(2, PeerChannel::InitialSync), [(0, 1), (1, 0), (2, 1), (3, 0)]);
}

/// Broker 4 is given two partitions of another topic, and counts once where they come from the same leader.
#[test]
fn the_rate_of_a_leader_is_shared_among_those_that_copy_from_it() {
    for (other_leader, record_ms) in [(2, 1_000), (3, 500)] {
        let (fixture, leader) = given();
        fixture.add_broker(4, false);
        let other = TopicId(9);
        let (origin, target): (Arc<[NodeId]>, Arc<[NodeId]>) =
            ([2, 3].map(NodeId).into(), [2, 3, 4].map(NodeId).into());
        let moving = Reassignment { origin, target, is_automatic: false };
        apply(&fixture, vec![CreateTopic::new("other", other, 2, 2).into()]);
        for index in (0..2).map(PartitionIndex) {
            let commands = vec![
                AssignPartition::new(other, index, &moving.origin).into(),
                SetPartitionLeader::new(other, index, Some(NodeId(other_leader))).into(),
                UpdateIsr::new(other, index, &moving.origin, None).into(),
            ];
            apply(&fixture, commands);
            let epoch = fixture.image().topic_by_id(other).unwrap().partition(index).unwrap().partition_epoch;
            apply(
                &fixture,
                vec![SetReplicas::new(other, index, epoch, &moving.target, Some(&moving)).into()],
            );
        }
        throttle_leader(&fixture, &leader, "*");
        leader.answer(0, &record(), 9);
        fixture.pass(record_ms - 1);
        assert_eq!(leader.asked(2, PeerChannel::InitialSync), [], "broker 4 copies from {other_leader}");
        fixture.pass(1);
        assert_eq!(
            leader.asked(2, PeerChannel::InitialSync),
            [(0, 1), (1, 0), (2, 0), (3, 0)],
            "from {other_leader}"
        );
    }
}

/// The leader's high watermark waits for whoever has been at the end of its log, and producers with it.
#[test]
fn who_has_had_everything_is_held_up_by_no_rate() {
    let (fixture, leader) = given();
    let a_byte_per_second =
        SetConfig::new(&ConfigResource::BrokerDefault, "cluster.move.bytes.per.second", Some("1".to_owned()));
    apply(&fixture, vec![a_byte_per_second.into()]);
    fixture.pass(1_000);
    leader.answer(1, &record(), 1);
    fixture.run(Task::Sync);
    fixture.pass(5);
    assert_eq!(leader.asked(2, PeerChannel::InitialSync), [(1, 1)]);
}

/// A full disk would take all other partitions of a broker out of sync too.
#[test]
fn copies_stop_while_there_is_little_room() {
    let (fixture, leader) = given();
    fixture.disk.set_capacity_bytes(Some(fixture.disk.used_bytes() + 1));
    leader.answer(0, &Bytes::new(), 9);
    fixture.pass(60_000);
    assert_eq!(leader.asked(2, PeerChannel::InitialSync), []);
    add_partition_in_sync(&fixture, MOVED, PARTITION_COUNT);
    assert_eq!(
        leader.asked(2, PeerChannel::CatchUp),
        [(PARTITION_COUNT, 0)],
        "a replica in sync is still fetched"
    );
    fixture.disk.set_capacity_bytes(None);
    fixture.pass(5_000);
    assert_eq!(leader.asked(2, PeerChannel::InitialSync).len(), 4);
}

#[test]
fn answers_hold_milliseconds_of_the_rate_until_producers_may_wait_for_the_copy() {
    let (fixture, leader) = given();
    let max_bytes = || leader.1.lock()[&PeerChannel::InitialSync];
    assert_eq!(max_bytes(), 250_000, "5 ms at 50 MB/s");
    for (took_ms, wanted) in [(20, 2_000_000), (1, 250_000), (20, 250_000)] {
        fixture.pass(took_ms);
        leader.answer(0, &Bytes::new(), 9);
        assert_eq!(
            max_bytes(),
            wanted,
            "a leader that is far away sends more, and one that is busy does not"
        );
    }
    leader.answer(1, &record(), 1);
    fixture.run(Task::Sync);
    fixture.pass(5);
    leader.answer(0, &Bytes::new(), 9);
    assert_eq!(max_bytes(), fixture.broker.cluster.config.replica_fetch_response_max_bytes);
}

/// Brokers 2 and 1 get a partition, which 2 leads.
fn add_partition_in_sync(fixture: &Fixture, topic: TopicId, index: i32) {
    let (index, replicas) = (PartitionIndex(index), [2, 1].map(NodeId));
    let commands = vec![
        AssignPartition::new(topic, index, &replicas).into(),
        SetPartitionLeader::new(topic, index, Some(NodeId(2))).into(),
        UpdateIsr::new(topic, index, &replicas, None).into(),
    ];
    apply(fixture, commands);
}

/// No copy is answered here, and more wait for their turn.
#[test]
fn a_new_partition_is_fetched_at_once_while_copies_wait() {
    let (fixture, leader) = given();
    add_partition_in_sync(&fixture, MOVED, PARTITION_COUNT);
    assert_eq!(leader.asked(2, PeerChannel::CatchUp), [(PARTITION_COUNT, 0)]);
}

#[test]
fn a_topic_that_is_made_again_during_its_move_leaves_no_log() {
    let (fixture, leader) = given();
    let has_log = || fixture.broker.partitions.logs.logs().iter().any(|log| log.topic_id() == MOVED);
    leader.answer(0, &record(), 9);
    assert!(has_log());
    apply(&fixture, vec![DeleteTopic::new(MOVED).into()]);
    apply(&fixture, vec![CreateTopic::new("moved", TopicId(9), PARTITION_COUNT, 2).into()]);
    for index in 0..2 {
        add_partition_in_sync(&fixture, TopicId(9), index);
    }
    // This answer was on its way.
    leader.answer(1, &record(), 9);
    assert!(!has_log());
    for index in 0..2 {
        let partition = fixture.partition("moved", index);
        assert_eq!((partition.log().topic_id(), partition.log().log_end_offset()), (TopicId(9), Offset(0)));
    }
    assert_eq!((leader.asked(2, PeerChannel::InitialSync), fixture.image().moving_count()), (vec![], 0));
}

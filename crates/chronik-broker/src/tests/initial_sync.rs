//! Initial syncs of replicas that a reassignment adds to this broker: their concurrency, throttling and durability.

mod admission;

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
use super::fetchers::decode_fetch;
use super::leadership::{apply, batch, three_brokers};
use crate::node::Task;
use crate::{PeerCallback, PeerChannel, PeerClient};

const MOVED: TopicId = TopicId(8);
const PARTITION_COUNT: i32 = 4;

/// A channel's fetch session as fetch offsets by partition, and the callback of its request in flight.
type Session = (BTreeMap<i32, i64>, Option<PeerCallback>);

/// Mock leaders that respond when a test says so. The second field has the `max_bytes` of each channel's last request.
#[derive(Default)]
struct MockLeaders(Mutex<BTreeMap<(NodeId, PeerChannel), Session>>, Mutex<BTreeMap<PeerChannel, i32>>);

impl PeerClient for MockLeaders {
    fn call(
        &self,
        to: NodeId,
        channel: PeerChannel,
        _address: (String, u16),
        frame: Bytes,
        done: PeerCallback,
    ) {
        let request = decode_fetch(&frame);
        self.1.lock().insert(channel, request.max_bytes);
        let mut channels = self.0.lock();
        let (session, waiting) = channels.entry((to, channel)).or_default();
        if request.session_epoch == 0 {
            session.clear();
        }
        for topic in request.forgotten_topics_data.iter().filter(|topic| topic.topic_id == MOVED) {
            session.retain(|index, _| !topic.partitions.contains(index));
        }
        for topic in request.topics.iter().filter(|topic| topic.topic_id == MOVED) {
            session.extend(topic.partitions.iter().map(|found| (found.partition, found.fetch_offset)));
        }
        assert!(waiting.replace(done).is_none(), "each channel has at most one request in flight");
    }
}

impl MockLeaders {
    /// The partitions and offsets that are being fetched from `leader` on a channel.
    fn fetching(&self, leader: i32, channel: PeerChannel) -> Vec<(i32, i64)> {
        let channels = self.0.lock();
        let in_flight = channels.get(&(NodeId(leader), channel)).filter(|(_, waiting)| waiting.is_some());
        in_flight
            .map_or_else(Vec::new, |(session, _)| session.iter().map(|(index, at)| (*index, *at)).collect())
    }

    /// Leader 2 responds on the initial sync channel with records and a high watermark for one partition. The other
    /// partitions have nine records each, which do not fit in the response.
    fn respond(&self, partition_index: i32, records: &Bytes, high_watermark: i64) {
        let records = Some(records.clone());
        self.respond_on(
            PeerChannel::InitialSync,
            &PartitionData { partition_index, high_watermark, records, ..Default::default() },
        );
    }

    /// Leader 2 responds on a channel, with `given` for one partition and no records for the others.
    fn respond_on(&self, channel: PeerChannel, given: &PartitionData) {
        let partitions = self.fetching(2, channel).into_iter().map(|(partition_index, _)| {
            let records = Some(Bytes::new());
            let empty = PartitionData { partition_index, high_watermark: 9, records, ..Default::default() };
            if partition_index == given.partition_index { given.clone() } else { empty }
        });
        self.complete(channel, partitions.collect());
    }

    /// Leader 2 responds on a channel with exactly these partitions.
    fn complete(&self, channel: PeerChannel, partitions: Vec<PartitionData>) {
        let done = self.0.lock().get_mut(&(NodeId(2), channel)).and_then(|(_, waiting)| waiting.take());
        let done = done.expect("a request is in flight");
        let topic = FetchableTopicResponse { topic_id: MOVED, partitions, ..Default::default() };
        let body = FetchResponse { session_id: 1, responses: vec![topic], ..Default::default() };
        done(Ok(encode_response(0, &body, 16).unwrap().slice(FRAME_LENGTH_BYTES..)));
    }
}

/// A reassignment adds this broker to all partitions of a topic on brokers 2 and 3. The disk syncs only when the test
/// runs the sync task.
fn reassigned_to(target: &[i32], partition_count: i32) -> (Fixture, Arc<MockLeaders>) {
    let leader = Arc::new(MockLeaders::default());
    let fixture = three_brokers().kill_and_restart(Arc::clone(&leader) as Arc<dyn PeerClient>);
    fixture.hold_syncs();
    let others: Arc<[NodeId]> = [2, 3].map(NodeId).into();
    let target: Arc<[NodeId]> = target.iter().copied().map(NodeId).collect();
    let all: Vec<NodeId> =
        target.iter().chain(others.iter().filter(|node| !target.contains(node))).copied().collect();
    let mut commands = vec![CreateTopic::new("moved", MOVED, partition_count, 2).into()];
    for index in (0..partition_count).map(PartitionIndex) {
        commands.push(AssignPartition::new(MOVED, index, &others).into());
        commands.push(SetPartitionLeader::new(MOVED, index, Some(NodeId(2))).into());
        commands.push(UpdateIsr::new(MOVED, index, &others, None).into());
    }
    apply(&fixture, commands);
    let epoch =
        fixture.image().topic_by_id(MOVED).unwrap().partition(PartitionIndex(0)).unwrap().partition_epoch;
    let moving = Reassignment { origin: others, target, is_automatic: false };
    let moves = (0..partition_count).map(PartitionIndex);
    let moves = moves.map(|index| SetReplicas::new(MOVED, index, epoch, &all, Some(&moving)).into());
    apply(&fixture, moves.collect());
    assert!(PartitionEpoch(0) < epoch);
    (fixture, leader)
}

/// This broker replaces broker 3, and its empty logs are ready for their first records.
fn reassigned() -> (Fixture, Arc<MockLeaders>) {
    let (fixture, leader) = reassigned_to(&[2, 1], PARTITION_COUNT);
    sync_topic_ids(&fixture, PARTITION_COUNT);
    (fixture, leader)
}

fn sync_topic_ids(fixture: &Fixture, partition_count: i32) {
    for index in 0..partition_count {
        let partition = fixture.partition("moved", index);
        fixture.broker.partitions.logs.flush_queue().sync_topic_id(partition.log(), Box::new(drop));
    }
    fixture.run(Task::Sync);
}

fn record() -> Bytes {
    batch(BatchOptions::default())
}

/// A batch with one record of `size_bytes`, as stored by the leader of epoch 0.
pub(super) fn record_at(offset: i64, size_bytes: usize) -> Bytes {
    let options = BatchOptions {
        base_offset: Offset(offset),
        partition_leader_epoch: LeaderEpoch(0),
        ..BatchOptions::default()
    };
    let mut builder = BatchBuilder::new(options);
    builder.append(TimestampMs(1_000_000), None, Some(&vec![7; size_bytes]), &[]).unwrap();
    builder.finish().unwrap().freeze()
}

/// The next fetch offset of partition 1 on the initial sync channel, after any throttle has expired.
fn next_fetch_offset(fixture: &Fixture, leader: &MockLeaders) -> Option<i64> {
    fixture.advance(1_000);
    leader.respond(0, &Bytes::new(), 9);
    leader
        .fetching(2, PeerChannel::InitialSync)
        .into_iter()
        .find_map(|(index, offset)| (index == 1).then_some(offset))
}

/// The log end offset of partition 1 after a power loss.
fn end_after_power_loss(fixture: Fixture, seed: u64) -> Option<Offset> {
    let fixture = fixture.crash(Crash::PowerLoss { seed }).start_unregistered(None);
    let name = TopicPartition { topic: "moved".into(), partition: PartitionIndex(1) };
    fixture.broker.partitions.logs.get(&name).map(|log| log.log_end_offset())
}

/// The old replicas may be deleted as soon as the new one has fetched at the log end offset.
#[test]
fn a_new_replica_that_has_fetched_at_the_log_end_survives_a_power_loss() {
    for seed in 0..8 {
        let (fixture, leader) = reassigned();
        for offset in 0..3 {
            assert_eq!(next_fetch_offset(&fixture, &leader), Some(offset));
            leader.respond(1, &record_at(offset, 5_000), 3);
        }
        fixture.run(Task::Sync);
        assert_eq!(next_fetch_offset(&fixture, &leader), Some(3));
        assert_eq!(end_after_power_loss(fixture, seed), Some(Offset(3)), "seed {seed}");
    }
}

/// The next process finds the records in the page cache, but they are not durable yet.
#[test]
fn a_new_replica_is_flushed_before_the_first_fetch_after_a_restart() {
    let (fixture, leader) = reassigned();
    leader.respond(1, &record(), 1);
    let leader = Arc::new(MockLeaders::default());
    let fixture = fixture.kill_and_restart(Arc::clone(&leader) as Arc<dyn PeerClient>);
    assert!(!leader.fetching(2, PeerChannel::InitialSync).contains(&(1, 1)));
    fixture.run(Task::Sync);
    assert_eq!(next_fetch_offset(&fixture, &leader), Some(1));
    assert_eq!(end_after_power_loss(fixture, 0), Some(Offset(1)));
}

/// The replica is in the ISR by then, and the record's producer waits for the replica's next fetch.
#[test]
fn the_first_record_after_an_empty_initial_sync_waits_for_no_flush() {
    let (fixture, leader) = reassigned_to(&[2, 1], PARTITION_COUNT);
    let partition = fixture.partition("moved", 1);
    leader.respond(1, &Bytes::new(), 0);
    let first = PartitionData { partition_index: 1, records: Some(record()), ..Default::default() };
    leader.respond_on(PeerChannel::CatchUp(0), &first);
    // The record is fetched again once the topic id is durable.
    fixture.run(Task::Sync);
    leader.respond_on(PeerChannel::CatchUp(0), &first);
    assert_eq!((partition.log().log_end_offset(), partition.is_syncing()), (Offset(1), false));
}

/// A response with a diverging epoch need not have a high watermark.
#[test]
fn a_replica_truncated_during_its_initial_sync_is_still_flushed_at_the_end() {
    let (fixture, leader) = reassigned();
    for offset in 0..2 {
        assert_eq!(next_fetch_offset(&fixture, &leader), Some(offset));
        leader.respond(1, &record_at(offset, 10), 3);
    }
    assert_eq!(next_fetch_offset(&fixture, &leader), Some(2));
    let diverging_epoch = EpochEndOffset { epoch: 0, end_offset: 1 };
    let diverging =
        PartitionData { partition_index: 1, high_watermark: -1, diverging_epoch, ..Default::default() };
    leader.respond_on(PeerChannel::InitialSync, &diverging);
    assert_eq!(
        next_fetch_offset(&fixture, &leader),
        None,
        "the remaining records may be all that is committed"
    );
    fixture.run(Task::Sync);
    assert_eq!(next_fetch_offset(&fixture, &leader), Some(1));
    leader.respond(1, &record_at(1, 10), 2);
    assert_eq!(
        (next_fetch_offset(&fixture, &leader), leader.fetching(2, PeerChannel::CatchUp(0))),
        (None, vec![])
    );
    fixture.run(Task::Sync);
    assert_eq!(next_fetch_offset(&fixture, &leader), Some(2));
}

/// If the follower waited for each flush, a disk that flushes in 30 ms would limit a partition to 140 MB/s.
#[test]
fn an_initial_sync_continues_during_a_flush_until_32_mib_are_queued() {
    let (fixture, leader) = reassigned();
    for offset in 0..9 {
        assert_eq!(next_fetch_offset(&fixture, &leader), Some(offset));
        leader.respond(1, &record_at(offset, 4 << 20), 99);
    }
    assert_eq!(next_fetch_offset(&fixture, &leader), None);
    fixture.run(Task::Sync);
    assert_eq!(next_fetch_offset(&fixture, &leader), Some(9));
}

#[test]
fn partitions_are_flushed_before_they_count_as_caught_up() {
    let (fixture, leader) = reassigned();
    assert_eq!(leader.fetching(2, PeerChannel::InitialSync), [(0, 0), (1, 0), (2, 0), (3, 0)]);
    leader.respond(1, &record(), 1);
    fixture.advance(1_000);
    let unsynced = [(0, 0), (2, 0), (3, 0)];
    assert_eq!(
        leader.fetching(2, PeerChannel::InitialSync),
        unsynced,
        "a fetch at offset 1 would acknowledge the unflushed record"
    );
    fixture.run(Task::Sync);
    leader.respond(0, &Bytes::new(), 9);
    fixture.advance(5);
    assert_eq!(leader.fetching(2, PeerChannel::InitialSync), [(0, 0), (1, 1), (2, 0), (3, 0)]);
    leader.respond(1, &Bytes::new(), 1);
    assert_eq!(leader.fetching(2, PeerChannel::CatchUp(0)), [(1, 1)], "partition 1 has caught up");
    assert_eq!(leader.fetching(2, PeerChannel::InitialSync), [(0, 0), (2, 0), (3, 0)]);
}

#[test]
fn a_new_leader_is_not_fetched_from_until_the_replica_is_flushed() {
    let (fixture, leader) = reassigned();
    leader.respond(1, &record(), 1);
    let next = SetPartitionLeader::new(MOVED, PartitionIndex(1), Some(NodeId(3)));
    apply(&fixture, vec![next.into()]);
    fixture.advance(1_000);
    assert_eq!(leader.fetching(3, PeerChannel::InitialSync), []);
    fixture.run(Task::Sync);
    fixture.advance(5);
    assert_eq!(leader.fetching(3, PeerChannel::InitialSync), [(1, 1)]);
}

#[test]
fn initial_syncs_respect_the_move_rate_and_the_follower_throttle() {
    let (fixture, leader) = reassigned();
    let len = i64::try_from(record().len()).unwrap();
    let broker = |name: &str, value: i64| {
        SetConfig::new(&ConfigResource::BrokerDefault, name, Some(value.to_string())).into()
    };
    let topic = ConfigResource::Topic("moved".into());
    // One record takes a second, or ten seconds in partition 0.
    apply(
        &fixture,
        vec![
            broker("cluster.move.bytes.per.second", len),
            broker("follower.replication.throttled.rate", len / 10),
            SetConfig::new(&topic, "follower.replication.throttled.replicas", Some("0:1".to_owned())).into(),
        ],
    );
    fixture.advance(1_000);
    leader.respond(0, &record(), 9);
    assert_eq!(leader.fetching(2, PeerChannel::InitialSync), [(1, 0), (2, 0), (3, 0)]);
    leader.respond(1, &record(), 9);
    assert_eq!(leader.fetching(2, PeerChannel::InitialSync), []);
    fixture.advance(999);
    assert_eq!(leader.fetching(2, PeerChannel::InitialSync), []);
    fixture.advance(1);
    assert_eq!(leader.fetching(2, PeerChannel::InitialSync), [(1, 1), (2, 0), (3, 0)]);
    fixture.advance(10_000);
    leader.respond(1, &Bytes::new(), 9);
    assert_eq!(leader.fetching(2, PeerChannel::InitialSync), [(0, 1), (1, 1), (2, 0), (3, 0)]);
}

/// Delivers a megabyte of partition 1 at `offset`, and returns the milliseconds until the partition is fetched again.
fn pause_after_a_megabyte(fixture: &Fixture, leader: &MockLeaders, offset: i64, high_watermark: i64) -> u64 {
    leader.respond(1, &record_at(offset, 1_000_000), high_watermark);
    let mut pause_ms = 0;
    while !leader.fetching(2, PeerChannel::InitialSync).contains(&(1, offset + 1)) && pause_ms < 1_000 {
        fixture.advance(1);
        pause_ms += 1;
    }
    pause_ms
}

#[test]
fn a_busy_cpu_slows_an_initial_sync_but_lets_it_keep_up_with_producers() {
    let (fixture, leader) = reassigned();
    let idle_percent = Arc::new(AtomicU64::new(0));
    let gauge = Arc::clone(&idle_percent);
    fixture.broker.fetchers.set_idle_gauge(Box::new(move |_| Some(gauge.load(Ordering::Relaxed))));
    let steps = [(90, 50), (25, 50), (0, 50), (0, 51), (0, 51), (35, 51)];
    let pauses_ms = (0..).zip(steps).map(|(offset, (idle, high_watermark))| {
        idle_percent.store(idle, Ordering::Relaxed);
        pause_after_a_megabyte(&fixture, &leader, offset, high_watermark)
    });
    assert_eq!(
        pauses_ms.collect::<Vec<_>>(),
        [20, 40, 100, 20, 100, 20],
        "the fourth response only keeps up with a new record"
    );
}

/// Partition 0 has a backlog, and partition 1 is written as fast as it is replicated.
#[test]
fn a_sync_that_only_keeps_up_is_not_delayed_by_one_that_reduces_its_lag() {
    let (fixture, leader) = reassigned();
    fixture.broker.fetchers.set_idle_gauge(Box::new(|_| Some(0)));
    assert_eq!(pause_after_a_megabyte(&fixture, &leader, 0, 9), 100);
    assert_eq!(pause_after_a_megabyte(&fixture, &leader, 1, 10), 20);
    leader.respond(0, &record_at(0, 1_000_000), 9);
    fixture.advance(20);
    assert_eq!(leader.fetching(2, PeerChannel::InitialSync), [(1, 2)]);
    leader.respond(1, &record_at(2, 1_000_000), 11);
    fixture.advance(80);
    leader.respond(1, &Bytes::new(), 11);
    assert_eq!(
        leader.fetching(2, PeerChannel::InitialSync),
        [(0, 1), (1, 3), (2, 0), (3, 0)],
        "the other partitions are not delayed either"
    );
}

#[test]
fn an_explicit_follower_throttle_sets_the_rate_even_on_a_busy_cpu() {
    let (fixture, leader) = reassigned();
    fixture.broker.fetchers.set_idle_gauge(Box::new(|_| Some(0)));
    let topic = ConfigResource::Topic("moved".into());
    let rate = Some("50000000".to_owned());
    let commands = vec![
        SetConfig::new(&ConfigResource::BrokerDefault, "follower.replication.throttled.rate", rate).into(),
        SetConfig::new(&topic, "follower.replication.throttled.replicas", Some("*".to_owned())).into(),
    ];
    apply(&fixture, commands);
    assert_eq!(next_fetch_offset(&fixture, &leader), Some(0));
    assert_eq!(pause_after_a_megabyte(&fixture, &leader, 0, 9), 20, "the whole megabyte reduces the lag");
}

/// Throttles broker 2 as leader to two records a second, for the replicas in `list`. No other rate is set.
fn throttle_leader(fixture: &Fixture, leader: &MockLeaders, list: &str) {
    let (broker, topic) = (ConfigResource::Broker(NodeId(2)), ConfigResource::Topic("moved".into()));
    let rate =
        SetConfig::new(&broker, "leader.replication.throttled.rate", Some((2 * record().len()).to_string()));
    let replicas = SetConfig::new(&topic, "leader.replication.throttled.replicas", Some(list.to_owned()));
    apply(fixture, vec![rate.into(), replicas.into()]);
    fixture.advance(1_000);
    // Bytes count from the time of their request, so start a new request now.
    leader.respond(0, &Bytes::new(), 9);
}

/// A leader's throttle list names leaders: partition 2 is not throttled, since only its followers are listed.
#[test]
fn a_leader_throttle_alone_slows_the_partitions_that_it_lists() {
    let (fixture, leader) = reassigned();
    throttle_leader(&fixture, &leader, "0:2,1:2,2:1,2:3");
    leader.respond(0, &record(), 9);
    assert_eq!(
        leader.fetching(2, PeerChannel::InitialSync),
        [(2, 0), (3, 0)],
        "partitions 0 and 1 share the rate"
    );
    fixture.advance(499);
    leader.respond(2, &record(), 9);
    assert_eq!(leader.fetching(2, PeerChannel::InitialSync), [(2, 1), (3, 0)]);
    fixture.advance(1);
    leader.respond(3, &Bytes::new(), 9);
    assert_eq!(leader.fetching(2, PeerChannel::InitialSync), [(0, 1), (1, 0), (2, 1), (3, 0)]);
}

/// Broker 4 is added to two partitions of another topic. If they have the same leader, it counts as one more follower.
#[test]
fn a_leader_throttle_is_shared_among_the_brokers_that_sync_from_it() {
    for (other_leader, record_ms) in [(2, 1_000), (3, 500)] {
        let (fixture, leader) = reassigned();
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
        leader.respond(0, &record(), 9);
        fixture.advance(record_ms - 1);
        assert_eq!(leader.fetching(2, PeerChannel::InitialSync), [], "broker 4 syncs from {other_leader}");
        fixture.advance(1);
        assert_eq!(
            leader.fetching(2, PeerChannel::InitialSync),
            [(0, 1), (1, 0), (2, 0), (3, 0)],
            "from {other_leader}"
        );
    }
}

/// The leader's high watermark, and so its producers, wait for any replica that has reached the log end.
#[test]
fn a_replica_that_has_caught_up_is_not_throttled() {
    let (fixture, leader) = reassigned();
    let a_byte_per_second =
        SetConfig::new(&ConfigResource::BrokerDefault, "cluster.move.bytes.per.second", Some("1".to_owned()));
    apply(&fixture, vec![a_byte_per_second.into()]);
    fixture.advance(1_000);
    leader.respond(1, &record(), 1);
    fixture.run(Task::Sync);
    fixture.advance(5);
    assert_eq!(leader.fetching(2, PeerChannel::InitialSync), [(1, 1)]);
    let max_bytes = leader.1.lock()[&PeerChannel::InitialSync];
    assert_eq!(max_bytes, fixture.broker.cluster.config.replica_fetch_response_max_bytes);
}

/// A full disk would also push all other partitions of the broker out of their ISRs.
#[test]
fn initial_syncs_pause_while_disk_space_is_low() {
    let (fixture, leader) = reassigned();
    fixture.disk.set_capacity_bytes(Some(fixture.disk.used_bytes() + 1));
    leader.respond(0, &Bytes::new(), 9);
    fixture.advance(60_000);
    assert_eq!(leader.fetching(2, PeerChannel::InitialSync), []);
    add_partition_in_sync(&fixture, MOVED, PARTITION_COUNT);
    assert_eq!(
        leader.fetching(2, PeerChannel::CatchUp(0)),
        [(PARTITION_COUNT, 0)],
        "an in-sync replica is still fetched"
    );
    fixture.disk.set_capacity_bytes(None);
    fixture.advance(5_000);
    assert_eq!(leader.fetching(2, PeerChannel::InitialSync).len(), 4);
}

#[test]
fn fetches_are_sized_by_the_rate_while_any_partition_is_throttled() {
    let (fixture, leader) = reassigned();
    let max_bytes = || leader.1.lock()[&PeerChannel::InitialSync];
    assert_eq!(max_bytes(), 250_000, "5 ms at 50 MB/s");
    for (took_ms, expected) in [(20, 2_000_000), (1, 250_000), (20, 250_000)] {
        fixture.advance(took_ms);
        leader.respond(0, &Bytes::new(), 9);
        assert_eq!(max_bytes(), expected, "fetches grow for a distant leader, but not for a busy one");
    }
    leader.respond(1, &record(), 1);
    fixture.run(Task::Sync);
    fixture.advance(5);
    leader.respond(0, &Bytes::new(), 9);
    assert_eq!(max_bytes(), 250_000, "partition 1 has caught up, but the others must keep to the rate");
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

/// No initial sync gets a response here.
#[test]
fn a_new_partition_is_fetched_immediately_while_initial_syncs_wait() {
    let (fixture, leader) = reassigned();
    add_partition_in_sync(&fixture, MOVED, PARTITION_COUNT);
    assert_eq!(leader.fetching(2, PeerChannel::CatchUp(0)), [(PARTITION_COUNT, 0)]);
}

#[test]
fn a_topic_recreated_during_its_reassignment_leaves_no_old_log() {
    let (fixture, leader) = reassigned();
    let has_log = || fixture.broker.partitions.logs.logs().iter().any(|log| log.topic_id() == MOVED);
    leader.respond(0, &record(), 9);
    assert!(has_log());
    apply(&fixture, vec![DeleteTopic::new(MOVED).into()]);
    apply(&fixture, vec![CreateTopic::new("moved", TopicId(9), PARTITION_COUNT, 2).into()]);
    for index in 0..2 {
        add_partition_in_sync(&fixture, TopicId(9), index);
    }
    // This response was in flight during the deletion.
    leader.respond(1, &record(), 9);
    assert!(!has_log());
    for index in 0..2 {
        let partition = fixture.partition("moved", index);
        assert_eq!((partition.log().topic_id(), partition.log().log_end_offset()), (TopicId(9), Offset(0)));
    }
    assert_eq!((leader.fetching(2, PeerChannel::InitialSync), fixture.image().moving_count()), (vec![], 0));
}

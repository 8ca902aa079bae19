//! The cost and concurrency of replica fetches: idle partitions, parallel fetchers, the window and disk syncs.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chronik_config::Settings;
use chronik_disk::{Fault, FaultRule, Operation};
use chronik_metadata::{
    AssignPartition, BeginLeaderEpoch, Command, ConfigResource, CreateTopic, LinkImage, MirrorImage,
    MirrorState, PartitionKey, SetConfig, SetLink, SetMirror, SetPartitionLeader, UpdateIsr,
};
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, encode_response};
use chronik_protocol::messages::fetch_request::FetchPartition;
use chronik_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use chronik_protocol::messages::{FetchRequest, FetchResponse};
use chronik_types::{ErrorCode, NodeId, Offset, PartitionIndex, TopicId};
use parking_lot::Mutex;

use super::Fixture;
use super::fetchers::decode_fetch;
use super::followers::{as_stored, batch};
use super::leadership::{apply, three_brokers_with};
use super::offload::DiskThreads;
use crate::node::Task;
use crate::{BrokerConfig, PeerCallback, PeerChannel, PeerClient};

mod spread;

const BUSY: TopicId = TopicId(20);
const OTHER: TopicId = TopicId(21);
const MAIN: PeerChannel = PeerChannel::Main(0);
const CATCH_UP: PeerChannel = PeerChannel::CatchUp(0);

#[derive(Default)]
struct Session {
    partitions: BTreeMap<(TopicId, i32), FetchPartition>,
    request: FetchRequest,
    done: Option<PeerCallback>,
    request_count: usize,
    transfer_ms: u64,
}

/// Broker 2, which keeps fetch sessions and responds when a test says so.
#[derive(Default)]
struct MockLeader(Mutex<BTreeMap<PeerChannel, Session>>);

impl PeerClient for MockLeader {
    fn call(
        &self,
        _to: NodeId,
        channel: PeerChannel,
        _address: (String, u16),
        frame: Bytes,
        done: PeerCallback,
    ) {
        let mut sessions = self.0.lock();
        let session = sessions.entry(channel).or_default();
        session.request = decode_fetch(&frame);
        session.request_count += 1;
        if session.request.session_epoch == 0 {
            session.partitions.clear();
        }
        for topic in &session.request.topics {
            session.partitions.extend(
                topic.partitions.iter().map(|fetch| ((topic.topic_id, fetch.partition), fetch.clone())),
            );
        }
        for topic in &session.request.forgotten_topics_data {
            for index in &topic.partitions {
                session.partitions.remove(&(topic.topic_id, *index));
            }
        }
        assert!(session.done.replace(done).is_none(), "each channel has at most one request in flight");
    }

    fn transfer_ms(&self, _to: NodeId, channel: PeerChannel) -> u64 {
        self.0.lock()[&channel].transfer_ms
    }
}

impl MockLeader {
    /// Responds with `data` for each of these partitions, if a request is in flight.
    fn respond(
        &self,
        channel: PeerChannel,
        topic_id: TopicId,
        indexes: impl Iterator<Item = i32>,
        data: &PartitionData,
    ) {
        let Some(done) = self.0.lock().get_mut(&channel).and_then(|session| session.done.take()) else {
            return;
        };
        let partitions =
            indexes.map(|partition_index| PartitionData { partition_index, ..data.clone() }).collect();
        let responses = vec![FetchableTopicResponse { topic_id, partitions, ..Default::default() }];
        let body = FetchResponse { session_id: 1, responses, ..Default::default() };
        done(Ok(encode_response(0, &body, 16).unwrap().slice(FRAME_LENGTH_BYTES..)));
    }

    /// Responds without changes until the caught-up partitions are on main channels.
    fn settle(&self) {
        for _ in 0..4 {
            let channels: Vec<_> = self.0.lock().keys().copied().collect();
            for channel in channels {
                self.respond(channel, BUSY, 0..0, &PartitionData::default());
            }
        }
    }

    /// Responds to the requests without partitions, with which unused channels connect.
    fn connect(&self) {
        let is_empty = |session: &Session| session.done.is_some() && session.partitions.is_empty();
        let channels: Vec<_> = self.0.lock().iter().filter(|it| is_empty(it.1)).map(|it| *it.0).collect();
        for channel in channels {
            assert_eq!(self.0.lock()[&channel].request.max_wait_ms, 0);
            self.respond(channel, BUSY, 0..0, &PartitionData::default());
        }
    }

    /// The fetch offsets of a topic in all requests in flight.
    fn offsets(&self, topic_id: TopicId) -> Vec<i64> {
        let sessions = self.0.lock();
        let all = sessions
            .values()
            .filter(|session| session.done.is_some())
            .flat_map(|session| &session.partitions);
        all.filter(|(key, _)| key.0 == topic_id).map(|(_, fetch)| fetch.fetch_offset).collect()
    }

    /// The number of partitions in each session with a request in flight.
    fn spread(&self) -> Vec<usize> {
        self.0
            .lock()
            .values()
            .filter(|session| session.done.is_some())
            .map(|session| session.partitions.len())
            .collect()
    }

    fn wait_ms(&self) -> i32 {
        self.0.lock()[&MAIN].request.max_wait_ms
    }

    fn partition_max_bytes(&self, channel: PeerChannel, topic_id: TopicId) -> i32 {
        self.0.lock()[&channel].partitions[&(topic_id, 0)].partition_max_bytes
    }
}

fn follower(config: BrokerConfig) -> (Fixture, Arc<MockLeader>) {
    let leader = Arc::new(MockLeader::default());
    (three_brokers_with(config).kill_and_restart(Arc::clone(&leader) as Arc<dyn PeerClient>), leader)
}

/// Creates a topic that broker 2 leads and this broker follows.
fn create(fixture: &Fixture, topic_id: TopicId, partition_count: i32, configs: &[(&str, &str)]) {
    create_with_isr(fixture, topic_id, partition_count, configs, &[2, 1].map(NodeId));
}

fn create_with_isr(
    fixture: &Fixture,
    topic_id: TopicId,
    partition_count: i32,
    configs: &[(&str, &str)],
    isr: &[NodeId],
) {
    apply(fixture, creation(topic_id, partition_count, configs, isr));
}

fn creation(
    topic_id: TopicId,
    partition_count: i32,
    configs: &[(&str, &str)],
    isr: &[NodeId],
) -> Vec<Command> {
    let mut topic = CreateTopic::new(format!("topic-{}", topic_id.0).as_str(), topic_id, partition_count, 2);
    topic.configs.extend(configs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
    let mut commands = vec![topic.into()];
    for index in (0..partition_count).map(PartitionIndex) {
        commands.push(AssignPartition::new(topic_id, index, &[2, 1].map(NodeId)).into());
        commands.push(SetPartitionLeader::new(topic_id, index, Some(NodeId(2))).into());
        commands.push(UpdateIsr::new(topic_id, index, isr, None).into());
    }
    commands
}

fn set_config(fixture: &Fixture, name: &str, value: &str) {
    apply(fixture, vec![SetConfig::new(&ConfigResource::BrokerDefault, name, Some(value.to_owned())).into()]);
}

fn record(offset: i64, size_bytes: i32) -> PartitionData {
    let value = "x".repeat(size_bytes.try_into().unwrap());
    PartitionData { records: Some(as_stored(batch(&value), offset, 0)), ..Default::default() }
}

#[test]
fn partitions_visited_do_not_depend_on_the_idle_ones() {
    let [few, many] = [1_000, 10_000].map(|idle_count| {
        let (fixture, leader) = follower(BrokerConfig::default());
        let visits = |work: &dyn Fn()| {
            let before = fixture.broker.fetchers.visit_count();
            work();
            fixture.broker.fetchers.visit_count() - before
        };
        create(&fixture, BUSY, 1, &[]);
        leader.settle();
        create(&fixture, OTHER, idle_count, &[]);
        let poll = || leader.respond(CATCH_UP, BUSY, 0..0, &PartitionData::default());
        poll();
        let catch_up_round = visits(&poll);
        leader.settle();
        let round = visits(&|| leader.respond(MAIN, BUSY, 0..1, &record(0, 1)));
        let tick = || {
            fixture.advance(1_000);
            leader.settle();
        };
        let backoff = visits(&|| {
            let error_code = ErrorCode::NotLeaderOrFollower.code();
            leader.respond(MAIN, BUSY, 0..1, &PartitionData { error_code, ..Default::default() });
            tick();
        });
        let new_topic = visits(&|| {
            create(&fixture, TopicId(22), 1, &[]);
            leader.settle();
        });
        assert_eq!(leader.offsets(BUSY), [1]);
        [visits(&tick), catch_up_round, round, backoff, new_topic]
    });
    assert_eq!(few, many);
    assert_eq!(many[..3], [0, 0, 3]);
}

#[test]
fn leader_that_does_not_know_a_new_topic_causes_no_logs_to_be_created() {
    let (fixture, leader) = follower(BrokerConfig::default());
    create(&fixture, BUSY, 9, &[]);
    let error_code = ErrorCode::UnknownTopicId.code();
    leader.respond(CATCH_UP, BUSY, 0..9, &PartitionData { error_code, ..Default::default() });
    assert!(leader.offsets(BUSY).is_empty());
    fixture.advance(100);
    assert_eq!(leader.offsets(BUSY), [0; 9]);
    assert!(fixture.broker.partitions.logs.logs().iter().all(|log| log.topic_id() != BUSY));
}

#[test]
fn partitions_are_spread_evenly_over_the_configured_fetchers() {
    let (fixture, leader) = follower(BrokerConfig { replica_fetchers: 4, ..BrokerConfig::default() });
    create(&fixture, BUSY, 1, &[]);
    leader.settle();
    assert_eq!(leader.0.lock().len(), 2, "only one fetcher has connected");
    create(&fixture, OTHER, 47, &[]);
    leader.settle();
    assert_eq!(leader.spread(), [12; 4]);
    for (value, count) in [("3", 3), ("1000", 16), ("1", 1)] {
        set_config(&fixture, "num.replica.fetchers", value);
        leader.settle();
        assert_eq!(leader.spread(), vec![48 / count; count]);
    }
}

#[test]
fn mirror_has_its_own_fetcher_until_it_is_promoted() {
    let (fixture, leader) = follower(BrokerConfig { replica_fetchers: 2, ..BrokerConfig::default() });
    let set_mirror = |version, state: MirrorState| {
        let (topic, link) = (format!("topic-{}", OTHER.0), "old".to_owned());
        let mirror = MirrorImage {
            topic,
            link,
            version,
            topic_id: OTHER.into(),
            state: state.into(),
            ..MirrorImage::default()
        };
        Command::from(SetMirror { mirror, removes: false })
    };
    let link = LinkImage { name: "old".to_owned(), revision: 1, ..LinkImage::default() };
    apply(&fixture, vec![SetLink { link, ..SetLink::default() }.into()]);
    create(&fixture, BUSY, 4, &[]);
    let mut commands = creation(OTHER, 3, &[], &[2, 1].map(NodeId));
    commands.push(set_mirror(0, MirrorState::Mirroring));
    apply(&fixture, commands);
    leader.settle();
    assert_eq!(leader.spread(), [2, 2, 3]);
    set_config(&fixture, "num.replica.fetchers", "1");
    leader.settle();
    assert_eq!(leader.spread(), [4, 3]);

    let begin_epoch = |index| {
        let partition = PartitionKey { topic_id: OTHER, index: PartitionIndex(index) }.into();
        BeginLeaderEpoch { partition, leader_epoch: 9 }.into()
    };
    apply(&fixture, (0..3).map(begin_epoch).chain([set_mirror(1, MirrorState::Promoted)]).collect());
    leader.settle();
    assert_eq!(leader.spread(), [7]);
}

#[test]
fn window_grows_for_a_distant_leader_and_shrinks_with_the_traffic() {
    let (fixture, leader) = follower(BrokerConfig {
        settings: Settings { replica_fetch_max_bytes: 1_000, ..Settings::default() }.into(),
        ..BrokerConfig::default()
    });
    create(&fixture, BUSY, 1, &[]);
    leader.settle();
    let round = |round_trip_ms, percent: i32| {
        fixture.advance(round_trip_ms);
        let size_bytes = leader.partition_max_bytes(MAIN, BUSY) * percent / 100;
        leader.respond(MAIN, BUSY, 0..1, &record(leader.offsets(BUSY)[0], size_bytes));
        leader.partition_max_bytes(MAIN, BUSY) / 1_000
    };
    assert_eq!([0, 1, 30, 30, 30].map(|ms| round(ms, 90)), [1, 1, 2, 4, 8]);
    assert_eq!([30, 2_000, 30, 30, 30].map(|ms| round(ms, 1)), [8, 4, 2, 1, 1]);
}

#[test]
fn throttled_partition_does_not_use_the_window_of_others() {
    let (fixture, leader) = follower(BrokerConfig::default());
    set_config(&fixture, "follower.replication.throttled.rate", "1000000");
    create(&fixture, BUSY, 1, &[]);
    create_with_isr(&fixture, OTHER, 1, &[("follower.replication.throttled.replicas", "*")], &[NodeId(2)]);
    fixture.advance(30);
    leader.respond(CATCH_UP, BUSY, 0..1, &PartitionData { high_watermark: 9, ..record(0, 900_000) });
    assert_eq!([BUSY, OTHER].map(|topic| leader.partition_max_bytes(CATCH_UP, topic) >> 20), [2, 1]);
}

/// Each of the 50 partitions of [`BUSY`] has fetched a record that waits for its sync.
fn syncing_records(high_watermark: i64) -> (Fixture, Arc<MockLeader>) {
    let (fixture, leader) = follower(BrokerConfig::default());
    create(&fixture, BUSY, 50, &[("flush.messages", "1")]);
    create(&fixture, OTHER, 1, &[]);
    leader.settle();
    leader.respond(MAIN, BUSY, 0..50, &PartitionData { high_watermark, ..record(0, 1) });
    (fixture, leader)
}

#[test]
fn only_syncing_partitions_are_held_and_they_are_acknowledged_after_the_sync() {
    let (fixture, leader) = syncing_records(0);
    let synced_count = || {
        (0..50)
            .filter(|index| fixture.partition("topic-20", *index).log().recovery_point() == Offset(1))
            .count()
    };
    fixture.advance(1);
    assert_eq!((synced_count(), leader.offsets(BUSY).len(), leader.wait_ms()), (0, 0, 1));
    fixture.advance(79);
    leader.respond(MAIN, OTHER, 0..1, &record(0, 1));
    assert_eq!((leader.offsets(OTHER), leader.offsets(BUSY).len(), leader.wait_ms()), (vec![1], 0, 10));
    fixture.run(Task::Sync);
    leader.respond(MAIN, OTHER, 0..0, &PartitionData::default());
    assert_eq!((synced_count(), leader.offsets(BUSY), leader.wait_ms()), (50, vec![1; 50], 500));
}

#[test]
fn fast_syncs_are_acknowledged_by_the_next_request() {
    let (fixture, leader) = syncing_records(0);
    fixture.run(Task::Sync);
    assert_eq!(leader.offsets(BUSY), [1; 50]);
}

#[test]
fn failed_sync_is_never_acknowledged() {
    let (fixture, leader) = syncing_records(0);
    fixture.disk.inject(FaultRule::always(Operation::Sync, "", Fault::Io));
    fixture.run(Task::Sync);
    fixture.advance(5_000);
    leader.settle();
    assert!(leader.offsets(BUSY).is_empty());
}

#[test]
fn partition_that_is_demoted_or_changes_its_fetcher_still_waits_for_its_sync() {
    let (fixture, leader) = syncing_records(9);
    set_config(&fixture, "num.replica.fetchers", "2");
    fixture.advance(100);
    leader.settle();
    assert!(leader.offsets(BUSY).is_empty());
    fixture.run(Task::Sync);
    leader.settle();
    assert_eq!(leader.offsets(BUSY), [1; 50]);
}

#[test]
fn elected_follower_leads_once_its_fetched_records_are_synced() {
    let (fixture, _leader) = syncing_records(0);
    let partition = fixture.partition("topic-20", 0);
    apply(&fixture, vec![SetPartitionLeader::new(BUSY, PartitionIndex(0), Some(NodeId(1))).into()]);
    assert!(!partition.role().is_leading());
    fixture.run(Task::Sync);
    fixture.run(Task::Apply);
    assert!(partition.role().is_leading());
}

#[test]
fn topic_id_syncs_of_new_partitions_do_not_delay_another_topic() {
    let (fixture, leader) = follower(BrokerConfig::default());
    create(&fixture, BUSY, 300, &[]);
    create(&fixture, OTHER, 1, &[]);
    leader.settle();
    leader.respond(MAIN, OTHER, 0..1, &record(0, 1));
    fixture.hold_syncs();
    let synced_count =
        || (0..300).filter(|index| fixture.partition("topic-20", *index).log().is_topic_id_durable()).count();
    leader.respond(MAIN, BUSY, 0..300, &record(0, 1));
    fixture.advance(1);
    leader.respond(MAIN, OTHER, 0..1, &record(1, 1));
    assert_eq!((synced_count(), leader.offsets(BUSY).len(), leader.offsets(OTHER)), (0, 0, vec![2]));
    fixture.run(Task::Sync);
    leader.settle();
    assert_eq!((synced_count(), leader.offsets(BUSY)), (300, vec![1; 300]));
}

#[test]
fn new_logs_restart_at_the_leaders_log_start_on_the_sync_threads() {
    let (fixture, leader) = follower(BrokerConfig::default());
    create(&fixture, BUSY, 20, &[]);
    leader.settle();
    fixture.hold_syncs();
    let error_code = ErrorCode::OffsetOutOfRange.code();
    leader.respond(
        MAIN,
        BUSY,
        0..20,
        &PartitionData { error_code, log_start_offset: 7, ..Default::default() },
    );
    fixture.run(Task::Sync);
    leader.settle();
    assert_eq!(leader.offsets(BUSY), [7; 20]);
}

#[test]
fn cold_logs_are_read_on_disk_threads_while_another_topic_is_fetched() {
    let (fixture, leader) = follower(BrokerConfig::default());
    create(&fixture, BUSY, 20, &[]);
    create(&fixture, OTHER, 1, &[]);
    leader.settle();
    leader.respond(MAIN, BUSY, 0..20, &record(0, 1));
    let threads = DiskThreads::after_a_pause(&fixture);
    leader.respond(MAIN, BUSY, 0..20, &record(1, 1));
    fixture.advance(1);
    leader.respond(MAIN, OTHER, 0..1, &record(0, 1));
    assert_eq!((leader.offsets(BUSY).len(), leader.offsets(OTHER)), (0, vec![1]));
    assert_eq!(threads.run(), 20);
    leader.settle();
    assert_eq!(leader.offsets(BUSY), [2; 20]);
}

/// Returns a follower that has received the first records of ten partitions, and is syncing their topic ids.
fn syncing_topic_ids(config: BrokerConfig, configs: &[(&str, &str)]) -> (Fixture, Arc<MockLeader>) {
    let (fixture, leader) = follower(config);
    create(&fixture, BUSY, 10, configs);
    leader.settle();
    fixture.hold_syncs();
    leader.respond(MAIN, BUSY, 0..10, &record(0, 900));
    (fixture, leader)
}

#[test]
fn first_records_are_fetched_again_only_beyond_their_memory_limit() {
    for (replica_fetch_response_max_bytes, repeated_count) in [(5_000, 0), (2_000, 6)] {
        let config = BrokerConfig {
            settings: Settings { replica_fetch_response_max_bytes, ..Settings::default() }.into(),
            ..BrokerConfig::default()
        };
        let (fixture, leader) = syncing_topic_ids(config, &[]);
        let count_repeated = |topic_id| {
            fixture.run(Task::Sync);
            leader.settle();
            10 - leader.offsets(topic_id).iter().sum::<i64>()
        };
        assert_eq!(count_repeated(BUSY), repeated_count);
        create(&fixture, OTHER, 10, &[]);
        leader.settle();
        leader.respond(MAIN, OTHER, 0..10, &record(0, 900));
        assert_eq!(count_repeated(OTHER), repeated_count, "the memory is free again");
    }
}

#[test]
fn first_records_are_not_acknowledged_if_their_own_sync_fails() {
    let (fixture, leader) = syncing_topic_ids(BrokerConfig::default(), &[("flush.messages", "1")]);
    fixture.disk.inject(FaultRule::always(Operation::Sync, "0.log", Fault::Io));
    fixture.run(Task::Sync);
    fixture.advance(5_000);
    leader.settle();
    assert_eq!(fixture.partition("topic-20", 0).log().log_end_offset(), Offset(1));
    assert!(!leader.offsets(BUSY).contains(&1));
}

#[test]
fn first_records_of_a_former_leader_are_dropped() {
    let (fixture, _leader) = syncing_topic_ids(BrokerConfig::default(), &[]);
    apply(&fixture, vec![SetPartitionLeader::new(BUSY, PartitionIndex(0), Some(NodeId(1))).into()]);
    fixture.run(Task::Sync);
    assert_eq!([0, 1].map(|index| fixture.partition("topic-20", index).log().log_end_offset().get()), [0, 1]);
}

#[test]
fn partition_that_joins_an_idle_main_channel_is_in_one_request() {
    let (fixture, leader) = follower(BrokerConfig::default());
    create(&fixture, BUSY, 1, &[]);
    leader.respond(CATCH_UP, BUSY, 0..1, &PartitionData::default());
    assert_eq!(leader.offsets(BUSY), [0]);
}

#[test]
fn new_log_start_offset_is_applied_although_the_topic_id_is_not_synced() {
    let (fixture, leader) = follower(BrokerConfig::default());
    create(&fixture, BUSY, 1, &[]);
    leader.settle();
    leader.respond(MAIN, BUSY, 0..1, &record(0, 1));
    let leader = Arc::new(MockLeader::default());
    let fixture = fixture.kill_and_restart(Arc::clone(&leader) as Arc<dyn PeerClient>);
    leader.settle();
    assert!(!fixture.partition("topic-20", 0).log().is_topic_id_durable());
    fixture.hold_syncs();
    // The leader does not repeat this response.
    let deleted = PartitionData { high_watermark: 1, log_start_offset: 1, ..Default::default() };
    leader.respond(MAIN, BUSY, 0..1, &deleted);
    fixture.run(Task::Sync);
    leader.settle();
    assert_eq!(leader.0.lock()[&MAIN].partitions[&(BUSY, 0)].log_start_offset, 1);
}

//! How the number of fetchers follows the load, and how partitions move between them.

use std::cell::Cell;

use super::*;
use crate::{PeerError, REPLICA_FETCHERS_MAX};

/// Loads are this many times smaller than on a real node, and so is the rate of a fetcher.
const SCALE: u64 = 10_000;
/// The time between two Produce requests.
const ROUND_MS: u64 = 50;

/// The defaults of a node with 32 cores.
fn large_node() -> BrokerConfig {
    BrokerConfig { replica_fetchers: 16, replica_fetchers_follow_load: true, ..BrokerConfig::default() }
}

fn scaled(config: BrokerConfig) -> BrokerConfig {
    BrokerConfig { replica_fetcher_bytes_per_ms: config.replica_fetcher_bytes_per_ms / SCALE, ..config }
}

/// A follower of [`BUSY`], whose partitions all get the same records.
struct Follower {
    fixture: Fixture,
    leader: Arc<MockLeader>,
    partition_count: usize,
    end_offset: Cell<i64>,
}

impl Follower {
    fn new(config: BrokerConfig, partition_count: usize) -> Self {
        let (fixture, leader) = follower(config);
        create(&fixture, BUSY, partition_count.try_into().unwrap(), &[]);
        leader.settle();
        Self { fixture, leader, partition_count, end_offset: Cell::new(0) }
    }

    /// A channel with a request in flight that lacks the newest record, and those of its partitions.
    fn lagging(&self) -> Option<(PeerChannel, Vec<i32>)> {
        let sessions = self.leader.0.lock();
        sessions.iter().filter(|(_, session)| session.done.is_some()).find_map(|(channel, session)| {
            let lagging = session.partitions.values().filter(|it| it.fetch_offset < self.end_offset.get());
            Some((*channel, lagging.map(|it| it.partition).collect::<Vec<_>>())).filter(|it| !it.1.is_empty())
        })
    }

    /// Replicates one batch per partition, and returns the fetches that it took. Each batch must be acknowledged without
    /// waiting for a parked request of a main channel.
    fn produce(&self, batch_bytes: usize) -> usize {
        self.leader.connect();
        self.fixture.advance(ROUND_MS);
        let offset = self.end_offset.replace(self.end_offset.get() + 1);
        let value_bytes = batch_bytes.saturating_sub(batch("").len()).try_into().unwrap();
        let data = PartitionData { high_watermark: offset, ..record(offset, value_bytes) };
        let request_count = || self.leader.0.lock().values().map(|it| it.request_count).sum::<usize>();
        let before = request_count();
        let serve_lagging = || {
            while let Some((channel, indexes)) = self.lagging() {
                self.leader.respond(channel, BUSY, indexes.into_iter(), &data);
            }
        };
        serve_lagging();
        for fetcher in 0..REPLICA_FETCHERS_MAX {
            self.leader.respond(PeerChannel::CatchUp(fetcher), BUSY, 0..0, &PartitionData::default());
            serve_lagging();
        }
        let sessions = self.leader.0.lock();
        let in_flight = sessions.values().filter(|session| session.done.is_some());
        let acknowledged: BTreeMap<_, _> = in_flight.flat_map(|session| &session.partitions).collect();
        assert_eq!(acknowledged.len(), self.partition_count);
        drop(sessions);
        request_count() - before
    }

    /// Produces at a rate for some time, and returns the number of fetchers in use.
    fn run(&self, mb_per_second: u64, duration_ms: u64) -> usize {
        let round_bytes = usize::try_from(mb_per_second * 1_000 * ROUND_MS / SCALE).unwrap();
        for _ in 0..duration_ms / ROUND_MS {
            self.produce(round_bytes / self.partition_count);
        }
        self.fetcher_count()
    }

    fn fetcher_count(&self) -> usize {
        self.leader.settle();
        self.leader.spread().len()
    }

    fn idle(&self, duration_ms: u64) -> usize {
        for _ in 0..duration_ms / 500 {
            self.fixture.advance(500);
            self.leader.settle();
        }
        self.fetcher_count()
    }

    fn fail(&self, channel: PeerChannel) {
        let done = self.leader.0.lock().get_mut(&channel).unwrap().done.take().unwrap();
        done(Err(PeerError("connection refused".to_owned())));
    }
}

#[test]
fn produce_to_twelve_partitions_takes_one_fetch_unless_the_number_of_fetchers_is_set() {
    let fetch_counts = |follower: &Follower| [(); 20].map(|()| follower.produce(1_000));
    let follower = Follower::new(large_node(), 12);
    assert_eq!(fetch_counts(&follower), [1; 20]);
    set_config(&follower.fixture, "num.replica.fetchers", "4");
    assert_eq!(follower.idle(20_000), 4);
    assert_eq!(fetch_counts(&follower), [4; 20]);
}

#[test]
fn two_gigabytes_per_second_spread_over_sixteen_fetchers_within_a_second_and_merge_afterwards() {
    let follower = Follower::new(scaled(large_node()), 32);
    assert_eq!(follower.run(2_200, 1_000), 16);
    assert_eq!(follower.leader.spread(), [2; 16]);
    assert_eq!(follower.run(2_000, 6_000), 16);
    assert_eq!([4_000, 2_000, 5_000, 5_000, 5_000].map(|ms| follower.idle(ms)), [16, 8, 4, 2, 1]);
    for index in 0..32 {
        assert_eq!(follower.fixture.partition("topic-20", index).log().log_end_offset(), Offset(140));
    }
}

#[test]
fn fetchers_are_added_only_while_one_is_half_busy() {
    let count = |mb_per_second, partition_count| {
        Follower::new(scaled(large_node()), partition_count).run(mb_per_second, 2_000)
    };
    assert_eq!([200, 300, 700].map(|rate| count(rate, 8)), [1, 2, 4]);
    let limited = BrokerConfig { replica_fetchers: 3, ..large_node() };
    assert_eq!(Follower::new(scaled(limited), 8).run(2_000, 2_000), 3);
}

#[test]
fn slow_transfers_and_full_responses_of_a_fixed_size_count_as_work() {
    let count = |config: BrokerConfig, transfer_ms| {
        let follower = Follower::new(config, 2);
        follower.leader.0.lock().get_mut(&MAIN).unwrap().transfer_ms = transfer_ms;
        for _ in 0..4 {
            follower.produce(40_000);
        }
        follower.fetcher_count()
    };
    assert_eq!([20, 30].map(|transfer_ms| count(large_node(), transfer_ms)), [1, 2]);
    let fixed = |replica_fetch_response_max_bytes| BrokerConfig {
        settings: Settings { replica_fetch_response_max_bytes, ..Settings::default() }.into(),
        replica_fetch_growth_bytes_max: None,
        ..large_node()
    };
    assert_eq!([200_000, 100_000].map(|bytes| count(fixed(bytes), 0)), [1, 2]);
}

#[test]
fn partition_moves_only_after_its_response_and_the_new_fetcher_acknowledges_it() {
    let Follower { fixture, leader, .. } = Follower::new(large_node(), 2);
    set_config(&fixture, "num.replica.fetchers", "2");
    leader.connect();
    assert_eq!(leader.spread(), [2]);
    leader.respond(MAIN, BUSY, 0..2, &record(0, 1));
    assert_eq!((leader.spread(), leader.offsets(BUSY)), (vec![1, 1], vec![1, 1]));
    assert_eq!(
        leader.0.lock()[&PeerChannel::CatchUp(1)].request_count,
        1,
        "it must not wait behind a backlog"
    );
}

#[test]
fn partitions_stay_and_no_fetcher_is_added_until_the_new_fetcher_has_connected() {
    let Follower { fixture, leader, .. } = Follower::new(scaled(large_node()), 8);
    for offset in 0..40 {
        fixture.advance(ROUND_MS);
        leader.respond(MAIN, BUSY, 0..8, &record(offset, 1_000));
        leader.respond(PeerChannel::Main(1), BUSY, 0..0, &PartitionData::default());
        assert_eq!(leader.0.lock()[&MAIN].partitions.len(), 8);
        assert_eq!(leader.offsets(BUSY), [offset + 1; 8]);
    }
    assert_eq!(leader.spread(), [8, 0]);
    leader.connect();
    leader.respond(MAIN, BUSY, 0..0, &PartitionData::default());
    assert_eq!(leader.spread(), [4, 4]);
}

#[test]
fn partition_that_is_stopped_before_or_after_its_move_is_not_fetched() {
    for has_moved in [false, true] {
        let Follower { fixture, leader, .. } = Follower::new(large_node(), 2);
        set_config(&fixture, "num.replica.fetchers", "2");
        leader.connect();
        if has_moved {
            leader.settle();
        }
        apply(&fixture, vec![SetPartitionLeader::new(BUSY, PartitionIndex(1), Some(NodeId(1))).into()]);
        leader.settle();
        assert_eq!(leader.spread(), [1]);
    }
}

#[test]
fn lagging_partition_keeps_its_throttle_and_stays_off_the_main_channel_when_it_moves() {
    let (fixture, leader) = follower(large_node());
    set_config(&fixture, "follower.replication.throttled.rate", "1000");
    create_with_isr(&fixture, BUSY, 2, &[("follower.replication.throttled.replicas", "*")], &[NodeId(2)]);
    set_config(&fixture, "num.replica.fetchers", "2");
    leader.connect();
    leader.respond(CATCH_UP, BUSY, 0..2, &PartitionData { high_watermark: 9, ..record(0, 5_000) });
    assert!(leader.offsets(BUSY).is_empty());
    fixture.advance(20_000);
    leader.settle();
    assert_eq!(leader.offsets(BUSY), [1, 1]);
    let sessions = leader.0.lock();
    let used = sessions.iter().filter(|it| !it.1.partitions.is_empty()).map(|it| *it.0);
    assert_eq!(used.collect::<Vec<_>>(), [CATCH_UP, PeerChannel::CatchUp(1)]);
}

#[test]
fn partitions_leave_a_fetcher_that_cannot_connect() {
    let follower = Follower::new(scaled(large_node()), 8);
    assert_eq!(follower.run(700, 1_000), 4);
    follower.fail(PeerChannel::Main(2));
    follower.fixture.advance(20);
    assert_eq!(follower.leader.spread(), [2; 4], "one failure changes nothing");
    follower.fail(PeerChannel::Main(2));
    follower.leader.settle();
    assert_eq!(follower.leader.spread(), [4; 2]);
    assert_eq!([4_000, 2_000].map(|ms| follower.run(700, ms)), [2, 4]);
    for _ in 0..2 {
        follower.fail(PeerChannel::Main(2));
        follower.fixture.advance(20);
    }
    follower.leader.settle();
    assert_eq!([9_000, 2_000].map(|ms| follower.run(700, ms)), [2, 4], "the second wait is twice as long");
}

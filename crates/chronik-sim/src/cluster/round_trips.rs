//! Pins the round trips between nodes that a client's operations take. The client is beside each node that it calls.

use chronik_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use chronik_protocol::messages::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, EndTxnRequest, EndTxnResponse,
    FindCoordinatorRequest, FindCoordinatorResponse, InitProducerIdRequest, InitProducerIdResponse, Message,
    OffsetCommitResponse, ProduceRequest, ProduceResponse,
};
use chronik_protocol::records::BatchOptions;
use chronik_types::{PartitionIndex, ProducerEpoch, ProducerId};

use super::direct::{Offsets, Slot, VERSION, commit, read};
use super::effects::position;
use super::failover::quiet;
use super::network::FOREVER_MS;
use super::partial_failures::tests::settled;
use super::plan::Plan;
use super::probe::{Probe, TOPIC, is_acknowledged};
use super::world::World;

/// A timer on the path would add a different number of round trips to each of these.
const ROUND_TRIPS_MS: [u64; 3] = [30, 100, 200];
/// After this time, no write is in flight.
const PAUSE_MS: u64 = 3_000;
const ID: &str = "payments";
const PARTITIONS: [i32; 3] = [0, 1, 2];

/// Three nodes that each lead one partition.
struct Zones {
    world: World,
    round_trip_ms: u64,
}

/// A transactional producer.
struct Producer {
    coordinator: usize,
    id: i64,
    epoch: i16,
    /// Whether it uses `transaction.version` 2.
    bumps_epoch: bool,
    sequence: i32,
}

impl Zones {
    fn new(round_trip_ms: u64) -> Self {
        // A write would take longer if it just missed an idle follower's next fetch.
        let mut world = settled(Plan { replica_wait_ms: 20_000, ..quiet() });
        // These lookups create the internal topics.
        world.coordinator();
        world.submit(None, 1, &find_transaction_coordinator());
        world.pass(PAUSE_MS);
        for (one, other) in [(0, 1), (0, 2), (1, 2)] {
            world.network.delay(one, other, round_trip_ms / 2, FOREVER_MS);
        }
        Self { world, round_trip_ms }
    }

    fn response<R: Message>(&mut self, slot: &Slot, version: i16) -> R {
        while slot.lock().is_none() {
            self.world.pass(1);
        }
        read(slot, version).unwrap()
    }

    fn call<Q: Message, R: Message>(&mut self, node: usize, version: i16, request: &Q) -> R {
        let slot = self.world.submit(Some(node), version, request);
        self.response(&slot, version)
    }

    /// Returns the median of an operation's durations, rounded to half a round trip. At 200 ms, a third of the
    /// transactions take longer, so a few samples would not do.
    fn round_trips(&mut self, pause_ms: u64, mut operation: impl FnMut(&mut Self)) -> f64 {
        let mut halves: Vec<_> = (0..31)
            .map(|_| {
                self.world.pass(pause_ms);
                let began_ms = self.world.now_ms;
                operation(self);
                (2 * (self.world.now_ms - began_ms) + self.round_trip_ms / 2) / self.round_trip_ms
            })
            .collect();
        halves.sort_unstable();
        f64::from(u32::try_from(halves[halves.len() / 2]).unwrap()) / 2.0
    }

    fn leader(&self, partition: i32) -> usize {
        let image = self.world.newest_image().unwrap();
        position(image.topic(TOPIC).unwrap().partition(PartitionIndex(partition)).unwrap().leader.unwrap())
    }

    fn producer(&mut self, bumps_epoch: bool) -> Producer {
        let found: FindCoordinatorResponse = self.call(0, 1, &find_transaction_coordinator());
        let coordinator = usize::try_from(found.node_id - 1).unwrap();
        let request = InitProducerIdRequest {
            transactional_id: Some(ID.to_owned()),
            transaction_timeout_ms: 10_000,
            ..Default::default()
        };
        let given: InitProducerIdResponse = self.call(coordinator, 4, &request);
        assert_eq!(given.error_code, 0);
        let (id, epoch) = (given.producer_id, given.producer_epoch);
        Producer { coordinator, id, epoch, bumps_epoch, sequence: 0 }
    }

    fn send(&mut self, producer: &Producer, partition: i32) -> Slot {
        let options = BatchOptions {
            producer_id: ProducerId(producer.id),
            producer_epoch: ProducerEpoch(producer.epoch),
            base_sequence: producer.sequence,
            is_transactional: true,
            ..BatchOptions::default()
        };
        let request = ProduceRequest {
            transactional_id: Some(ID.to_owned()),
            timeout_ms: 30_000,
            ..Probe::new(PartitionIndex(partition)).request_with(self.world.now_ms, -1, options)
        };
        self.world.submit(Some(self.leader(partition)), producer.produce_version(), &request)
    }

    fn write(&mut self, producer: &Producer) {
        if !producer.bumps_epoch {
            let topic = AddPartitionsToTxnTopic { name: TOPIC.to_owned(), partitions: PARTITIONS.to_vec() };
            let request = AddPartitionsToTxnRequest {
                v3_and_below_transactional_id: ID.to_owned(),
                v3_and_below_producer_id: producer.id,
                v3_and_below_producer_epoch: producer.epoch,
                v3_and_below_topics: vec![topic],
                ..Default::default()
            };
            let _: AddPartitionsToTxnResponse = self.call(producer.coordinator, 3, &request);
        }
        for slot in PARTITIONS.map(|it| self.send(producer, it)) {
            let response: ProduceResponse = self.response(&slot, producer.produce_version());
            assert!(is_acknowledged(&response), "{response:?}");
        }
    }

    fn commit(&mut self, producer: &mut Producer) {
        let request = EndTxnRequest {
            transactional_id: ID.to_owned(),
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            committed: true,
        };
        let version = if producer.bumps_epoch { 5 } else { 3 };
        let ended: EndTxnResponse = self.call(producer.coordinator, version, &request);
        assert_eq!(ended.error_code, 0);
        if producer.bumps_epoch {
            producer.epoch = ended.producer_epoch;
        } else {
            producer.sequence += 1;
        }
    }
}

impl Producer {
    fn produce_version(&self) -> i16 {
        if self.bumps_epoch { 12 } else { 11 }
    }
}

fn find_transaction_coordinator() -> FindCoordinatorRequest {
    FindCoordinatorRequest { key: ID.to_owned(), key_type: 1, ..Default::default() }
}

#[test]
fn write_and_offset_commit_take_one_round_trip() {
    let measure = |round_trip_ms| {
        let mut zones = Zones::new(round_trip_ms);
        let (leader, coordinator) = (zones.leader(0), zones.world.coordinator().unwrap());
        let write = zones.round_trips(0, |zones| {
            let request = Probe::new(PartitionIndex(0)).request(zones.world.now_ms, -1);
            assert!(is_acknowledged(&zones.call(leader, VERSION, &request)));
        });
        let request = commit("group", &Offsets::from([((TOPIC.to_owned(), 0), 1)]));
        let commit = zones.round_trips(0, |zones| {
            let response: OffsetCommitResponse = zones.call(coordinator, VERSION, &request);
            assert_eq!(response.topics[0].partitions[0].error_code, 0);
        });
        (write, commit)
    };
    assert_eq!(ROUND_TRIPS_MS.map(measure), [(1.0, 1.0); 3]);
}

/// Returns the round trips of a transaction with three leaders: after a pause, and in sequence.
fn transaction_round_trips(round_trip_ms: u64, bumps_epoch: bool) -> [f64; 2] {
    let mut zones = Zones::new(round_trip_ms);
    let mut producer = zones.producer(bumps_epoch);
    [PAUSE_MS, 0].map(|pause_ms| {
        zones.round_trips(pause_ms, |zones| {
            zones.write(&producer);
            zones.commit(&mut producer);
        })
    })
}

#[test]
fn transaction_of_version_2_waits_for_no_timer() {
    assert_eq!(ROUND_TRIPS_MS.map(|it| transaction_round_trips(it, true)), [[5.5, 5.5]; 3]);
}

#[test]
fn transaction_of_version_1_waits_for_no_timer() {
    assert_eq!(ROUND_TRIPS_MS.map(|it| transaction_round_trips(it, false)), [[4.0, 6.0]; 3]);
}

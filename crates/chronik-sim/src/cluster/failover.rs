//! How long a partition is without a leader that takes writes, in virtual time: the same on any machine.
//!
//! A record is handed to whoever leads the partition every millisecond, with `acks=all`. The gap of a failover is the
//! longest time between two of those that were acknowledged, from the moment on in which something happens to the
//! leader. A client adds how long it takes to find the next one.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use chronik_broker::{Connection, ConnectionId, Reply};
use chronik_disk::Crash;
use chronik_metadata::MetadataLog as _;
use chronik_protocol::frame::{decode_response, encode_request};
use chronik_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use chronik_protocol::messages::{ProduceRequest, ProduceResponse};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_types::{PartitionIndex, ProducerEpoch, ProducerId, TimestampMs, TopicId};
use parking_lot::Mutex;

use super::effects::{node_id, position};
use super::ending::SET_UP_MS_MAX;
use super::messages::{LENGTH_BYTES, joined};
use super::plan::{AdminPlan, NetworkPlan, Plan};
use super::world::World;
use crate::rng::Rng;

/// A topic that no client of the world writes to.
const TOPIC: &str = "kept";
const PRODUCE_VERSION: i16 = 13;
/// All nodes have been there for longer than the 10 s after which none of them is the last choice any more.
const SETTLED_MS: u64 = 12_000;
/// Seeds differ in when the leader goes: heartbeats come every 300 ms, and 10 steps of 37 ms see all of that.
const SEEDS: u64 = 10;
const STEP_MS: u64 = 37;
/// How long another leader is waited for: far beyond all bounds.
const TAKEN_OVER_MS_MAX: u64 = 10_000;

/// What happens to a leader.
#[derive(Clone, Copy, Debug)]
enum Loss {
    /// Its process ends at once, and its connections with it.
    Killed,
    /// It is told to end, and does so in good order.
    ToldToEnd,
    /// Nothing reaches it or comes from it any more, and its connections stay open.
    CutOff,
}

/// Three nodes whose network takes no time and loses nothing.
fn quiet() -> Plan {
    Plan {
        node_count: 3,
        founder_count: 3,
        removal: None,
        changes_addresses: false,
        replication_factor: 3,
        min_insync: 2,
        is_flushed: false,
        topic_count: 1,
        partition_count: 1,
        is_compacted: false,
        segment_bytes: 1 << 20,
        tail_ring_bytes: 4 << 20,
        checkpoint_ms: 5_000,
        scrub_ms: 60_000,
        balances_soon: false,
        replica_lag_ms: 30_000,
        replica_wait_ms: 500,
        sync_ms_max: 1,
        load_ms: 0,
        faults: Vec::new(),
        fault_pause_ms: 0,
        network: NetworkPlan {
            lost_percent: 0,
            doubled_percent: 0,
            late_percent: 0,
            stalled_per_mille: 0,
            delay_ms_max: 1,
            straggler_ms_max: 1,
        },
        admin: AdminPlan {
            recreates: false,
            deletes_records: false,
            alters_min_insync: false,
            reassigns: false,
            cancels_at_once: false,
        },
        producer_count: 1,
        produce_pause_ms: 50,
        consumer_count: 1,
        group_count: 0,
        member_count: 0,
        transactor_count: 0,
    }
}

/// What is written to one partition, and when that of it which was acknowledged was sent.
struct Probe {
    topic_id: TopicId,
    index: PartitionIndex,
    connection: Arc<Connection>,
    taken_ms: Arc<Mutex<Vec<u64>>>,
}

impl Probe {
    fn new(topic_id: TopicId, index: PartitionIndex) -> Self {
        let address = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9_092);
        Self {
            topic_id,
            index,
            connection: Arc::new(Connection::new(ConnectionId(u64::MAX), address, address)),
            taken_ms: Arc::default(),
        }
    }

    /// A request with one record.
    fn request(&self) -> Bytes {
        let mut batch = BatchBuilder::new(BatchOptions {
            producer_id: ProducerId(-1),
            producer_epoch: ProducerEpoch(-1),
            base_sequence: -1,
            ..BatchOptions::default()
        });
        batch.append(TimestampMs(0), None, Some(b"probe"), &[]).unwrap();
        let records = Some(batch.finish().unwrap().freeze());
        let partition_data = vec![PartitionProduceData { index: self.index.get(), records }];
        let topic =
            TopicProduceData { topic_id: self.topic_id, partition_data, ..TopicProduceData::default() };
        let request = ProduceRequest {
            acks: -1,
            timeout_ms: 1_000,
            topic_data: vec![topic],
            ..ProduceRequest::default()
        };
        encode_request(1, Some("probe"), &request, PRODUCE_VERSION).unwrap()
    }

    /// Hands a record to each node that takes itself for the leader.
    fn send(&self, world: &mut World) {
        for node in &world.nodes {
            let Some(process) = node.serving() else { continue };
            let image = process.handle.image();
            let leader = image.topic(TOPIC).and_then(|topic| topic.partition(self.index)?.leader);
            if leader != Some(node.id) {
                continue;
            }
            let (sent_ms, taken_ms) = (world.now_ms, Arc::clone(&self.taken_ms));
            let now = chronik_broker::Clock::now(&node.clock);
            let body = BytesMut::from(&self.request()[LENGTH_BYTES..]);
            let responder = Box::new(move |reply| {
                if is_taken(reply) {
                    taken_ms.lock().push(sent_ms);
                }
            });
            process.broker.handle(now, &self.connection, body, responder);
        }
        world.settle();
    }
}

fn is_taken(reply: Reply) -> bool {
    let Reply::Response(response) = reply else { return false };
    let frame = joined(&response.parts).unwrap();
    let (_, response) =
        decode_response::<ProduceResponse>(&frame.slice(LENGTH_BYTES..), PRODUCE_VERSION).unwrap();
    response.responses[0].partition_responses[0].error_code == 0
}

/// The gap that a loss leaves, of a leader that leads the metadata log as well, or of one that does not.
fn gap_ms(seed: u64, loss: Loss, is_controller: bool) -> u64 {
    let mut world = World::new(seed, quiet(), Rng::new(seed), None, false);
    assert!(world.until(SET_UP_MS_MAX, "the cluster does not begin", World::not_begun));
    assert!(world.live_until(SETTLED_MS + seed * STEP_MS));
    let controller = world.nodes.iter().position(|node| node.process.as_ref().unwrap().handle.is_leader());
    let controller = node_id(controller.expect("somebody leads the metadata log"));
    let image = world.nodes[0].process.as_ref().unwrap().handle.image();
    let topic = image.topic(TOPIC).unwrap();
    let (index, leader) = topic
        .partitions()
        .filter_map(|(index, state)| Some((index, state.leader?)))
        .find(|(_, leader)| (*leader == controller) == is_controller)
        .expect("each node leads one of the partitions");
    let probe = Probe::new(topic.id, index);
    probe.send(&mut world);
    assert!(world.live_until(world.now_ms + 1));

    let began_ms = world.now_ms;
    match loss {
        Loss::Killed => world.end(position(leader), Crash::Process),
        Loss::ToldToEnd => assert!(world.tell_to_end(position(leader)), "it serves"),
        Loss::CutOff => world.cut_off_for_ever(position(leader)),
    }
    let led_by_another = |world: &World| {
        world.nodes.iter().filter(|node| node.id != leader).filter_map(|node| node.process.as_ref()).any(
            |process| {
                let image = process.handle.image();
                let state = image.topic(TOPIC).and_then(|topic| topic.partition(index));
                state.is_some_and(|state| state.leader.is_some_and(|now| now != leader))
            },
        )
    };
    let mut taken_after_count = 0;
    // Some more records than the first show that the next leader stays one.
    while taken_after_count < 50 {
        assert!(world.now_ms < began_ms + TAKEN_OVER_MS_MAX, "seed {seed}: nobody takes over");
        probe.send(&mut world);
        assert!(world.live_until(world.now_ms + 1), "seed {seed}: {:?}", world.checkers.finding());
        taken_after_count += u64::from(led_by_another(&world));
    }
    let mut taken_ms = probe.taken_ms.lock().clone();
    taken_ms.push(began_ms);
    taken_ms.retain(|at_ms| began_ms <= *at_ms);
    taken_ms.sort_unstable();
    taken_ms.windows(2).map(|pair| pair[1] - pair[0]).max().expect("somebody takes records")
}

/// No seed's gap is longer than this.
fn check(loss: Loss, is_controller: bool, gap_ms_max: u64) {
    // Three of them, unless `scripts/test --long` asks for all.
    let step = if std::env::var_os("CHRONIK_EVERY_CASE").is_some() { 1 } else { 4 };
    let seeds = (0..SEEDS).step_by(step);
    let gaps_ms: Vec<u64> = seeds.map(|seed| gap_ms(seed, loss, is_controller)).collect();
    assert!(
        gaps_ms.iter().all(|gap_ms| *gap_ms <= gap_ms_max),
        "{loss:?}, controller {is_controller}: gaps of {gaps_ms:?} ms by seed, want {gap_ms_max} at most"
    );
}

/// Connections close, and a port refuses: that tells the controller at once.
#[test]
fn a_killed_leader_is_replaced_within_a_tenth_of_a_second() {
    check(Loss::Killed, false, 100);
}

/// Here an election comes first. The world's nodes stagger their campaigns by more than the server's do.
#[test]
fn a_killed_controller_is_replaced_within_a_second() {
    check(Loss::Killed, true, 1_000);
}

/// A leader that stops refuses records for 50 ms at most, until its followers have everything.
#[test]
fn a_planned_stop_hands_over_within_50_ms() {
    check(Loss::ToldToEnd, false, 50);
    check(Loss::ToldToEnd, true, 50);
}

/// The controller takes 1.8 s from the last heartbeat on.
#[test]
fn a_silent_leader_is_replaced_within_two_seconds() {
    check(Loss::CutOff, false, 2_000);
}

/// An election takes half a second, and the next controller waits until the silence has lasted for 1.5 s.
#[test]
fn a_silent_controller_is_replaced_within_two_seconds() {
    check(Loss::CutOff, true, 2_000);
}

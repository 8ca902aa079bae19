//! The fetch requests that this broker sends as a follower.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use chronik_disk::{Crash, Disk as _, Fault, FaultRule, Operation};
use chronik_metadata::{DeleteTopic, UpdateIsr};
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, RequestHeader, decode_request, encode_response};
use chronik_protocol::messages::fetch_request::FetchPartition;
use chronik_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use chronik_protocol::messages::{FetchRequest, FetchResponse};
use chronik_protocol::wire::Reader;
use chronik_types::{NodeId, PartitionIndex};
use parking_lot::Mutex;

use super::leadership::{TOPIC, apply, create_shared, elect_leader, replica_fetch, three_brokers};
use super::{Fixture, LOG_DIR};
use crate::node::Task;
use crate::{PeerCallback, PeerChannel, PeerClient};

/// Mock leaders that record requests and never respond.
#[derive(Default)]
struct SilentLeaders(Mutex<Vec<(NodeId, Bytes, PeerCallback)>>);

impl PeerClient for SilentLeaders {
    fn call(
        &self,
        to: NodeId,
        _channel: PeerChannel,
        _address: (String, u16),
        frame: Bytes,
        done: PeerCallback,
    ) {
        self.0.lock().push((to, frame, done));
    }
}

/// A mock leader that responds when a test says so.
#[derive(Default)]
struct MockLeader(Mutex<BTreeMap<PeerChannel, (FetchRequest, PeerCallback)>>);

impl PeerClient for MockLeader {
    fn call(
        &self,
        _to: NodeId,
        channel: PeerChannel,
        _address: (String, u16),
        frame: Bytes,
        done: PeerCallback,
    ) {
        let earlier = self.0.lock().insert(channel, (decode_fetch(&frame), done));
        assert!(earlier.is_none(), "each channel has at most one request in flight");
    }
}

impl MockLeader {
    /// Whether the request in flight on a channel lists `shared-0`. `None` if no request is in flight.
    fn names(&self, channel: PeerChannel) -> Option<bool> {
        let requests = self.0.lock();
        requests.get(&channel).map(|(request, _)| request.topics.iter().any(|topic| topic.topic_id == TOPIC))
    }

    /// Responds on a channel without records. Reports `high_watermark` for `shared-0`, or omits the partition if it is
    /// `None`.
    fn respond(&self, channel: PeerChannel, high_watermark: Option<i64>) {
        let (_, done) = self.0.lock().remove(&channel).expect("a request is in flight");
        let partition = |high_watermark| PartitionData { high_watermark, ..Default::default() };
        let topics = high_watermark.map(|high_watermark| FetchableTopicResponse {
            topic_id: TOPIC,
            partitions: vec![partition(high_watermark)],
            ..Default::default()
        });
        let session_id = if channel == PeerChannel::Main(0) { 1 } else { 2 };
        let body =
            FetchResponse { session_id, responses: topics.into_iter().collect(), ..Default::default() };
        done(Ok(encode_response(0, &body, 16).unwrap().slice(FRAME_LENGTH_BYTES..)));
    }
}

pub(super) fn decode_fetch(frame: &Bytes) -> FetchRequest {
    let frame = frame.slice(FRAME_LENGTH_BYTES..);
    let mut reader = Reader::new(&frame);
    let header = RequestHeader::decode(&mut reader).unwrap();
    decode_request(&mut reader, &header).unwrap()
}

impl SilentLeaders {
    /// The fetches of [`TOPIC`] so far, each with the leader that it was sent to.
    fn fetches(&self) -> Vec<(NodeId, FetchPartition)> {
        let requests = self.0.lock();
        let of_topic = requests.iter().flat_map(|(to, frame, _)| {
            let topics = decode_fetch(frame).topics.into_iter().filter(|topic| topic.topic_id == TOPIC);
            topics.flat_map(|topic| topic.partitions).map(|partition| (*to, partition))
        });
        of_topic.collect()
    }
}

/// Broker 2 leads the empty partition `shared-0`. This broker cannot recover its replica, because the disk is full or
/// because the directory is unreadable.
fn follower_of_empty(is_full: bool) -> (Fixture, Arc<SilentLeaders>) {
    let fixture = three_brokers();
    fixture.partition("shared", 0);
    elect_leader(&fixture, 2);
    fixture.advance(60_000);
    fixture.run(Task::Maintenance);
    let stopped = fixture.crash(Crash::Process);
    let disk = &stopped.disk;
    if is_full {
        disk.remove_file(&Path::new(LOG_DIR).join("shared-0/partition.metadata")).unwrap();
        disk.set_capacity_bytes(Some(disk.used_bytes()));
    } else {
        disk.inject(FaultRule::always(Operation::ReadDir, "shared-0", Fault::Io));
    }
    let peers = Arc::new(SilentLeaders::default());
    let peer_client = Arc::clone(&peers) as Arc<dyn PeerClient>;
    let fixture = stopped.start_unregistered_with(None, peer_client);
    assert_eq!(fixture.broker.partitions.logs.failed().len(), 1);
    (fixture.finish_startup(), peers)
}

fn advance_seconds(fixture: &Fixture, count: u64) {
    for _ in 0..count {
        fixture.run(Task::Maintenance);
        fixture.advance(1_000);
    }
}

/// A leader assumes that a follower has all records below its fetch offset. For an empty partition, any fetch at offset
/// 0 would admit the follower to the ISR.
#[test]
fn a_replica_that_cannot_open_its_log_does_not_fetch_or_join_the_isr() {
    for is_full in [false, true] {
        let (fixture, peers) = follower_of_empty(is_full);
        for leader in [3, 2] {
            advance_seconds(&fixture, 3);
            elect_leader(&fixture, leader);
        }
        advance_seconds(&fixture, 3);
        assert!(peers.fetches().is_empty(), "{is_full}: {:?}", peers.fetches());
        fixture.disk.clear_faults();
        fixture.disk.set_capacity_bytes(None);
        advance_seconds(&fixture, 60);
        if !is_full {
            assert!(peers.fetches().is_empty(), "an unreadable log is retried only after a restart");
            continue;
        }
        let fetches = peers.fetches();
        let [(leader, partition)] = fetches.as_slice() else {
            panic!("expected one fetch from the leader: {fetches:?}")
        };
        assert_eq!((leader.get(), partition.partition, partition.fetch_offset), (2, 0, 0));
        assert_eq!(partition.current_leader_epoch, fixture.partition("shared", 0).leader_epoch().get());
        assert!(fixture.broker.partitions.logs.failed().is_empty());

        let leader = three_brokers();
        let isr = [1, 3].map(NodeId);
        apply(&leader, vec![UpdateIsr::new(TOPIC, PartitionIndex(0), &isr, None).into()]);
        leader.partition("shared", 0);
        replica_fetch(&leader, 2, partition.fetch_offset, partition.log_start_offset);
        let image = leader.image();
        let state = image.topic_by_id(TOPIC).and_then(|topic| topic.partition(PartitionIndex(0))).unwrap();
        assert!(state.isr.contains(&NodeId(2)), "{:?}", state.isr);
    }
}

/// A response without records does not show that a lagging replica has caught up: other partitions may have filled it.
#[test]
fn a_partition_uses_the_catch_up_channel_only_while_it_lacks_committed_records() {
    let peers = Arc::new(MockLeader::default());
    let fixture = three_brokers().kill_and_restart(Arc::clone(&peers) as Arc<dyn PeerClient>);
    elect_leader(&fixture, 2);
    let (main, catch_up) = (PeerChannel::Main(0), PeerChannel::CatchUp(0));
    assert_eq!((peers.names(catch_up), peers.names(main)), (Some(true), None));
    peers.respond(catch_up, Some(9));
    assert_eq!(
        (peers.names(catch_up), peers.names(main)),
        (Some(false), None),
        "the replica lacks nine records"
    );
    peers.respond(catch_up, None);
    assert_eq!(
        (peers.names(catch_up), peers.names(main)),
        (Some(false), None),
        "the replica still lacks them"
    );
    peers.respond(catch_up, Some(0));
    assert_eq!(peers.names(main), Some(true), "the replica has caught up");
    peers.respond(main, None);
    assert_eq!(peers.names(main), Some(false), "the partition stays on the main channel");
    if peers.names(catch_up).is_some() {
        peers.respond(catch_up, None);
    }
    peers.respond(main, Some(3));
    assert_eq!(
        (peers.names(catch_up), peers.names(main)),
        (Some(true), None),
        "the replica has fallen behind"
    );
    peers.respond(catch_up, None);
    assert_eq!(
        (peers.names(catch_up), peers.names(main)),
        (Some(false), None),
        "the partition stays on the catch-up channel until the leader reports more"
    );
}

/// The fetcher does not retry a partition that this broker no longer follows.
#[test]
fn a_partition_that_failed_to_open_is_not_retried_once_it_is_deleted_or_led_here() {
    let (fixture, peers) = follower_of_empty(true);
    elect_leader(&fixture, 1);
    fixture.disk.set_capacity_bytes(None);
    advance_seconds(&fixture, 60);
    assert!(fixture.partition("shared", 0).role().is_leading());
    assert!(peers.fetches().is_empty(), "{:?}", peers.fetches());

    let (fixture, peers) = follower_of_empty(true);
    apply(&fixture, vec![DeleteTopic::new(TOPIC).into()]);
    fixture.disk.set_capacity_bytes(None);
    advance_seconds(&fixture, 60);
    assert!(peers.fetches().is_empty(), "{:?}", peers.fetches());
    // A new topic with the same name is fetched immediately.
    apply(&fixture, create_shared(TOPIC));
    elect_leader(&fixture, 2);
    assert_eq!(peers.fetches().len(), 1, "{:?}", peers.fetches());
}

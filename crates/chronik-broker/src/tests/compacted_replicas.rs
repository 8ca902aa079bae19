//! Replication of compacted logs, where each replica may lack different records: divergence checks, truncation, and the
//! bound for removing tombstones.

use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};

use bytes::{Bytes, BytesMut};
use chronik_disk::Crash;
use chronik_log::OtherReplicas as _;
use chronik_metadata::{ConfigResource, FenceBroker, SetConfig};
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, RequestHeader, decode_request, encode_response};
use chronik_protocol::messages::fetch_request::ReplicaState;
use chronik_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use chronik_protocol::records::{BatchBuilder, BatchHeader, BatchIter, BatchOptions, RecordIter};
use chronik_protocol::wire::Reader;
use chronik_replication::follower::EpochEnd;
use chronik_types::{ErrorCode, LeaderEpoch, NodeId, Offset, ProducerEpoch, ProducerId, TimestampMs};
use parking_lot::Mutex;

use super::followers::{
    apply_response, as_stored, contents, empty_response, follower_request, only_partition, restart_with_hole,
    update_isr, write,
};
use super::leadership::{apply, elect_leader, three_brokers};
use super::{Fixture, code};
use crate::clock::Clock as _;
use crate::partition::LeaderResponse;
use crate::{PeerCallback, PeerChannel, PeerClient};

/// A batch of one keyed record. Without a value it is a tombstone.
fn keyed(key: &str, value: Option<&str>) -> BytesMut {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(TimestampMs(1_000_000), Some(key.as_bytes()), value.map(str::as_bytes), &[]).unwrap();
    builder.finish().unwrap()
}

fn compacted() -> Fixture {
    let fixture = three_brokers();
    let resource = ConfigResource::Topic("shared".into());
    let set = |name: &str, value: &str| SetConfig::new(&resource, name.to_owned(), Some(value.to_owned()));
    let commands = [set("cleanup.policy", "compact"), set("max.compaction.lag.ms", "1")];
    apply(&fixture, commands.into_iter().map(Into::into).collect());
    fixture
}

/// The latest value of each key, as seen by a consumer that reads the log from its start.
fn state(fixture: &Fixture) -> BTreeMap<String, String> {
    let mut state = BTreeMap::new();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    for batch in BatchIter::new(&contents(&fixture.partition("shared", 0))) {
        let mut records = RecordIter::new(batch.unwrap().bytes, 1 << 20).unwrap();
        while let Some(record) = records.next_record().unwrap() {
            match record.value {
                Some(value) => state.insert(text(record.key.unwrap()), text(value)),
                None => state.remove(&text(record.key.unwrap())),
            };
        }
    }
    state
}

/// Replicates from `leader` in `epoch` until the follower has caught up.
fn catch_up(follower: &Fixture, leader: &Fixture, epoch: i32) {
    let position = follower.partition("shared", 0).fetch_position();
    let mut position = (position.fetch_offset.get(), position.last_fetched_epoch.get());
    for _ in 0..20 {
        let fetched = only_partition(leader.call(16, &follower_request(epoch, position)));
        let diverging = (fetched.diverging_epoch.end_offset >= 0).then_some(EpochEnd {
            leader_epoch: LeaderEpoch(fetched.diverging_epoch.epoch),
            end_offset: Offset(fetched.diverging_epoch.end_offset),
        });
        let records = fetched.records.unwrap_or_default();
        if diverging.is_none() && records.is_empty() && code(fetched.error_code) == ErrorCode::None {
            return;
        }
        let response = LeaderResponse {
            diverging,
            records,
            error: code(fetched.error_code),
            log_start_offset: Offset(fetched.log_start_offset),
            ..empty_response(epoch, position.0, fetched.high_watermark)
        };
        position = apply_response(follower, response);
    }
    panic!("the follower never catches up: {position:?}");
}

/// Node 1 leads in epoch 0, and stops with an unreplicated record. Under the next leader, the first record of epoch 1
/// is superseded and compacted away before a third node replicates the log. That third node is the leader when node 1
/// returns.
#[test]
fn kip_101_an_unreplicated_record_is_truncated_if_the_leader_has_a_compaction_gap_there() {
    let (leader, returning) = (compacted(), compacted());
    for fixture in [&leader, &returning] {
        write(fixture, keyed("k", Some("acknowledged"))).unwrap();
    }
    write(&returning, keyed("k", Some("unreplicated"))).unwrap();
    // The third node's replica, in which offset 1 was compacted away.
    elect_leader(&leader, 2);
    let records = as_stored(keyed("other", Some("value")), 2, 1);
    assert_eq!(apply_response(&leader, LeaderResponse { records, ..empty_response(1, 1, 3) }), (3, 1));
    elect_leader(&leader, 1);
    elect_leader(&returning, 2);
    update_isr(&returning, &[2, 3]);
    elect_leader(&returning, 3);
    catch_up(&returning, &leader, 2);
    assert_eq!(state(&returning), state(&leader), "REPL-3");
}

/// Epoch 0 had records up to offset 2, which were compacted away before this replica fetched the log. A consumer that
/// read them has not diverged.
#[test]
fn kip_320_a_compaction_gap_is_not_reported_to_a_consumer_as_truncation() {
    let leader = compacted();
    write(&leader, keyed("k", Some("value"))).unwrap();
    elect_leader(&leader, 2);
    let records = as_stored(keyed("other", Some("value")), 2, 1);
    assert_eq!(apply_response(&leader, LeaderResponse { records, ..empty_response(1, 1, 3) }), (3, 1));
    elect_leader(&leader, 1);
    let mut request = follower_request(2, (2, 0));
    request.replica_state = ReplicaState { replica_id: -1, replica_epoch: -1 };
    let fetched = only_partition(leader.call(16, &request));
    assert_eq!((code(fetched.error_code), fetched.diverging_epoch.end_offset), (ErrorCode::None, -1));
    request.topics[0].partitions[0].fetch_offset = 3;
    let fetched = only_partition(leader.call(16, &request));
    assert_eq!((fetched.diverging_epoch.epoch, fetched.diverging_epoch.end_offset), (0, 2));
}

/// After an unclean election, the new leader's log ends within the range that this replica has compacted. The leader
/// still has the older records that the truncated ones had superseded.
#[test]
fn a_follower_truncated_below_its_compacted_offset_refetches_the_older_records() {
    truncate_below_the_compacted_offset(|_| {});
}

/// A power loss can take the high watermark back below the compacted offset.
#[test]
fn a_follower_that_has_forgotten_its_high_watermark_refetches_the_older_records_too() {
    truncate_below_the_compacted_offset(|follower| {
        update_isr(follower, &[3]);
        follower.partition("shared", 0).set_follower_high_watermark(Offset::ZERO);
    });
}

fn truncate_below_the_compacted_offset(prepare: impl FnOnce(&Fixture)) {
    let (leader, follower) = (compacted(), compacted());
    let records: Vec<Bytes> = [("k", "older"), ("other", "value"), ("k", "newer"), ("last", "value")]
        .into_iter()
        .enumerate()
        .map(|(at, (key, value))| as_stored(keyed(key, Some(value)), i64::try_from(at).unwrap(), 1))
        .collect();
    for (fixture, count) in [(&leader, 2_usize), (&follower, 4)] {
        elect_leader(fixture, 2);
        let end = i64::try_from(count).unwrap();
        let records = records[..count].concat().into();
        assert_eq!(
            apply_response(fixture, LeaderResponse { records, ..empty_response(1, 0, end) }),
            (end, 1)
        );
    }
    // The active segment rolls before compaction.
    follower.advance(1_000);
    follower.clean_logs();
    assert!(BatchHeader::parse(&contents(&follower.partition("shared", 0))).unwrap().base_offset > Offset(0));
    elect_leader(&leader, 1);
    write(&leader, keyed("new", Some("value"))).unwrap();
    elect_leader(&follower, 3);
    prepare(&follower);
    catch_up(&follower, &leader, 2);
    assert_eq!(state(&follower), state(&leader), "REPL-3");
}

/// An interrupted truncation, or the loss of the first segments, leaves a log that starts after the point of
/// divergence.
#[test]
fn a_replica_with_no_records_in_common_with_its_leader_restarts_at_the_leaders_log_start() {
    let (leader, follower) = (compacted(), compacted());
    elect_leader(&leader, 2);
    let records =
        [as_stored(keyed("k", Some("value")), 0, 1), as_stored(keyed("other", Some("value")), 1, 1)];
    assert_eq!(
        apply_response(
            &leader,
            LeaderResponse { records: records.concat().into(), ..empty_response(1, 0, 2) }
        ),
        (2, 1)
    );
    elect_leader(&leader, 1);
    write(&leader, keyed("new", Some("value"))).unwrap();
    elect_leader(&follower, 2);
    let partition = follower.partition("shared", 0);
    partition.log().truncate_fully_and_start_at(follower.clock.now(), Offset(3)).unwrap();
    let records = as_stored(keyed("lost", Some("value")), 3, 1);
    assert_eq!(apply_response(&follower, LeaderResponse { records, ..empty_response(1, 3, 4) }), (4, 1));
    elect_leader(&follower, 3);
    catch_up(&follower, &leader, 2);
    assert_eq!(partition.log().log_start_offset(), Offset(0));
    assert_eq!(state(&follower), state(&leader), "REPL-3");
}

/// The leader has compacted a key away, and later its expired tombstone. This replica still has both, and loses the
/// part of the log with the tombstone.
#[test]
fn a_replica_truncated_at_a_hole_does_not_resurrect_a_deleted_key() {
    let (leader, follower) = (compacted(), compacted());
    let records = [
        as_stored(keyed("deleted", Some("value")), 0, 1),
        as_stored(keyed("deleted", None), 1, 1),
        as_stored(keyed("other", Some("value")), 2, 1),
    ];
    elect_leader(&leader, 2);
    let left = records[2].clone();
    assert_eq!(apply_response(&leader, LeaderResponse { records: left, ..empty_response(1, 0, 3) }), (3, 1));
    elect_leader(&leader, 1);
    elect_leader(&follower, 2);
    assert_eq!(
        apply_response(
            &follower,
            LeaderResponse { records: records.concat().into(), ..empty_response(1, 0, 3) }
        ),
        (3, 1)
    );
    assert_eq!(state(&follower), state(&leader));
    let follower = restart_with_hole(follower, 1);
    elect_leader(&follower, 3);
    update_isr(&follower, &[2, 3]);
    catch_up(&follower, &leader, 2);
    assert_eq!(state(&follower), state(&leader), "REPL-3");
}

/// Holds the cleaner's requests until a test responds to them.
#[derive(Default)]
struct CompactionPeers(Mutex<BTreeMap<NodeId, (ListOffsetsRequest, PeerCallback)>>);

impl PeerClient for CompactionPeers {
    fn call(
        &self,
        to: NodeId,
        channel: PeerChannel,
        _address: (String, u16),
        frame: Bytes,
        done: PeerCallback,
    ) {
        if channel == PeerChannel::Compaction {
            let frame = frame.slice(FRAME_LENGTH_BYTES..);
            let mut reader = Reader::new(&frame);
            let header = RequestHeader::decode(&mut reader).unwrap();
            let earlier = self.0.lock().insert(to, (decode_request(&mut reader, &header).unwrap(), done));
            assert!(earlier.is_none(), "one request is in flight per broker");
        }
    }
}

/// A follower that has compacted `count` records.
fn compacted_up_to(count: i64) -> Fixture {
    let fixture = compacted();
    elect_leader(&fixture, 2);
    let records: Vec<Bytes> = (0..count).map(|offset| as_stored(keyed("k", Some("v")), offset, 1)).collect();
    apply_response(
        &fixture,
        LeaderResponse { records: records.concat().into(), ..empty_response(1, 0, count) },
    );
    fixture.advance(1_000);
    fixture.clean_logs();
    fixture
}

#[test]
fn the_removal_bound_is_the_lowest_compacted_offset_and_zero_if_a_replica_is_unknown() {
    let peers = Arc::new(CompactionPeers::default());
    let peer_client = Arc::clone(&peers) as Arc<dyn PeerClient>;
    let own =
        compacted_up_to(9).crash(Crash::Process).start_unregistered_with(None, peer_client).finish_startup();
    let (second, third) = (compacted_up_to(7), compacted_up_to(4));
    let query = || {
        let (sender, receiver) = mpsc::channel();
        let done = Box::new(move |offset: Offset| sender.send(offset.get()).unwrap());
        Arc::clone(&own.broker.fetchers).query_compacted_offset(own.partition("shared", 0).log(), done);
        receiver
    };
    let respond = |node: i32, replica: &Fixture, change: fn(&mut ListOffsetsRequest)| {
        let (mut request, done) = peers.0.lock().remove(&NodeId(node)).unwrap();
        change(&mut request);
        let response: ListOffsetsResponse = replica.call(7, &request);
        done(Ok(encode_response(0, &response, 7).unwrap().slice(FRAME_LENGTH_BYTES..)));
    };
    let (first, next) = (query(), query());
    respond(2, &second, |_| ());
    assert!(first.try_recv().is_err(), "broker 3 has not responded");
    respond(3, &third, |_| ());
    assert_eq!(first.try_recv(), Ok(4));
    assert!(next.try_recv().is_err(), "a response to an earlier request does not count");
    // An earlier release does not know the timestamp.
    respond(2, &second, |request| request.topics[0].partitions[0].timestamp -= 1);
    respond(3, &third, |_| ());
    assert_eq!(next.try_recv(), Ok(0));

    update_isr(&third, &[2, 3]);
    let other_metadata = query();
    respond(2, &second, |_| ());
    respond(3, &third, |_| ());
    assert_eq!(other_metadata.try_recv(), Ok(0));

    apply(&own, vec![FenceBroker::new(NodeId(3), None).into()]);
    assert_eq!(query().try_recv(), Ok(0));
    assert!(peers.0.lock().is_empty(), "nothing is sent while a replica is offline");
}

/// An empty replica outside the ISR that has fetched one batch from broker 2, of 10 offsets.
fn initial_sync_from_broker_2(fixture: Fixture, first: BytesMut) -> Fixture {
    elect_leader(&fixture, 2);
    update_isr(&fixture, &[2, 3]);
    let response = LeaderResponse { records: as_stored(first, 0, 1), ..empty_response(1, 0, 10) };
    fixture.partition("shared", 0).apply_from(fixture.clock.now(), NodeId(2), true, response);
    fixture
}

/// Applies a response with the batch at offset 5, and returns the log end offset.
fn continue_from(fixture: &Fixture, leader: i32, is_added: bool) -> i64 {
    let partition = fixture.partition("shared", 0);
    let epoch = partition.leader_epoch().get();
    let response = LeaderResponse {
        records: as_stored(keyed("other", Some("v")), 5, 1),
        ..empty_response(epoch, 1, 10)
    };
    partition.apply_from(fixture.clock.now(), NodeId(leader), is_added, response);
    partition.log().log_end_offset().get()
}

#[test]
fn an_initial_sync_starts_over_if_the_leader_changes_within_a_transaction() {
    let transactional = || {
        let mut builder = BatchBuilder::new(BatchOptions {
            producer_id: ProducerId(5),
            producer_epoch: ProducerEpoch(0),
            base_sequence: 0,
            is_transactional: true,
            ..BatchOptions::default()
        });
        builder.append(TimestampMs(1_000_000), Some(b"k"), Some(b"v"), &[]).unwrap();
        builder.finish().unwrap()
    };
    for (case, fixture, first, leader, end) in [
        ("another leader", compacted(), transactional(), 3, 0),
        ("the same leader", compacted(), transactional(), 2, 6),
        ("no transaction", compacted(), keyed("k", Some("v")), 3, 6),
        ("no compaction", three_brokers(), transactional(), 3, 6),
    ] {
        let fixture = initial_sync_from_broker_2(fixture, first);
        elect_leader(&fixture, leader);
        update_isr(&fixture, &[2, 3]);
        assert_eq!(continue_from(&fixture, leader, true), end, "{case}");
    }
}

//! Repair of corrupt batches on this broker's disk from other replicas.

use std::path::Path;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use chronik_disk::{Disk as _, Fault, FaultRule, Operation};
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, encode_response};
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ReplicaState};
use chronik_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use chronik_protocol::messages::{FetchRequest, FetchResponse};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_types::{ErrorCode, NodeId, Offset};
use parking_lot::Mutex;

use super::fetchers::decode_fetch;
use super::followers::{apply_response, as_stored, batch, empty_response, update_isr, write};
use super::gaps::{consume, consume_with, leader, offer, offsets, reported_lag, settle};
use super::leadership::{TOPIC, elect_leader, produce, replica_fetch, three_brokers};
use super::{Fixture, LOG_DIR, code, take_response};
use crate::clock::Clock as _;
use crate::node::Task;
use crate::partition::LeaderResponse;
use crate::{PeerCallback, PeerChannel, PeerClient};

/// Two batches, which are below the follower's high watermark.
fn records() -> [Bytes; 2] {
    [as_stored(batch("first"), 0, 1), as_stored(batch("second"), 1, 1)]
}

/// A follower of broker 2 that has [`records`].
fn follower() -> Fixture {
    let fixture = three_brokers();
    elect_leader(&fixture, 2);
    let records = records().concat().into();
    assert_eq!(apply_response(&fixture, LeaderResponse { records, ..empty_response(1, 0, 2) }), (2, 1));
    fixture
}

/// Mock brokers that hold repair requests until a test responds to them.
#[derive(Default)]
struct RepairPeers(Mutex<Vec<(NodeId, FetchRequest, PeerCallback)>>);

impl PeerClient for RepairPeers {
    fn call(
        &self,
        to: NodeId,
        channel: PeerChannel,
        _address: (String, u16),
        frame: Bytes,
        done: PeerCallback,
    ) {
        if channel == PeerChannel::Repairs {
            self.0.lock().push((to, decode_fetch(&frame), done));
        }
    }
}

/// Repairs fetch with replica id -2, like Kafka's replica verification tool.
#[test]
fn a_follower_serves_committed_records_to_the_debugging_replica_id() {
    let fixture = follower();
    for (replica_id, expected) in [(-1, ErrorCode::NotLeaderOrFollower), (-2, ErrorCode::None)] {
        for version in [12, 16] {
            let partition = FetchPartition {
                current_leader_epoch: -1,
                last_fetched_epoch: -1,
                partition_max_bytes: 1 << 20,
                ..Default::default()
            };
            let request = FetchRequest {
                replica_id: if version < 15 { replica_id } else { -1 },
                replica_state: ReplicaState {
                    replica_id: if version < 15 { -1 } else { replica_id },
                    ..Default::default()
                },
                max_bytes: 1 << 20,
                session_epoch: -1,
                topics: vec![FetchTopic {
                    topic: "shared".to_owned(),
                    topic_id: TOPIC,
                    partitions: vec![partition],
                }],
                ..Default::default()
            };
            let response: FetchResponse = take_response(&fixture.send(version, &request), version);
            let found = &response.responses[0].partitions[0];
            assert_eq!(code(found.error_code), expected, "version {version}");
            let len_bytes = found.records.as_ref().map_or(0, Bytes::len);
            let expected_bytes = if expected.is_none() { records().concat().len() } else { 0 };
            assert_eq!(len_bytes, expected_bytes, "version {version}");
        }
    }
}

/// Detects this bug: followers never learn that the corrupt batch is committed, so none of them serves its repair.
#[test]
fn a_leader_that_cannot_read_past_a_corrupt_batch_still_sends_its_high_watermark() {
    let fixture = three_brokers();
    drop(produce(&fixture, 9));
    // This kind of append drops the tail ring, so that the next read walks the file.
    let (log, second) = (Arc::clone(fixture.partition("shared", 0).log()), as_stored(batch("second"), 1, 0));
    log.append_as_follower(fixture.clock.now(), second, chronik_types::LeaderEpoch(0)).unwrap();
    replica_fetch(&fixture, 2, 1, 0);
    replica_fetch(&fixture, 3, 1, 0);
    // The sign of the first batch's last offset delta.
    fixture.disk.corrupt(&Path::new(LOG_DIR).join("shared-0/00000000000000000000.log"), 23, 0x80).unwrap();
    let partition = FetchPartition {
        fetch_offset: 1,
        current_leader_epoch: -1,
        last_fetched_epoch: -1,
        partition_max_bytes: 1 << 20,
        ..Default::default()
    };
    let topic = FetchTopic { topic: "shared".to_owned(), topic_id: TOPIC, partitions: vec![partition] };
    let request =
        FetchRequest { replica_id: 2, session_epoch: -1, topics: vec![topic], ..Default::default() };
    let found = fixture.call::<_, FetchResponse>(12, &request).responses.remove(0).partitions.remove(0);
    let len_bytes = found.records.map_or(0, |it| it.len());
    assert_eq!((code(found.error_code), found.high_watermark, len_bytes), (ErrorCode::None, 1, 0));
}

/// A flipped bit in the base offset of a response's last batch looks like a gap that compaction has left.
#[test]
fn a_follower_stores_a_batch_after_a_gap_only_if_the_next_batch_or_the_leader_confirms_it() {
    for (offsets, end) in [(&[2, 1 << 40][..], 3), (&[2, 5, 6], 7), (&[2, 5, 9], 6), (&[5], 6)] {
        let records: Vec<_> = offsets.iter().flat_map(|at| as_stored(batch("value"), *at, 1)).collect();
        let response = LeaderResponse { records: records.into(), ..empty_response(1, 2, 2) };
        assert_eq!(apply_response(&follower(), response), (end, 1), "{offsets:?}");
    }
}

/// The broker tries the leader first, and then another replica.
#[test]
fn a_corrupt_batch_is_overwritten_from_another_replica() {
    let fixture = follower();
    fixture.advance(60_000);
    fixture.run(Task::Maintenance);
    let peers = Arc::new(RepairPeers::default());
    let fixture = fixture.kill_and_restart(Arc::clone(&peers) as Arc<dyn PeerClient>);
    let path = Path::new(LOG_DIR).join("shared-0/00000000000000000000.log");
    let [first, second] = records();
    let intact = [first, second.clone()].concat();
    assert_eq!(fixture.partition("shared", 0).high_watermark(), Offset(2));
    fixture.disk.corrupt_reversibly(&path, intact.len() as u64 - 3, 4).unwrap();
    let scrub = |fixture: &Fixture| {
        for _ in 0..200 {
            fixture.broker.fetchers.scrub(fixture.clock.now());
            fixture.advance(10);
        }
    };
    for (expected, records) in [(NodeId(2), None), (NodeId(3), Some(second))] {
        scrub(&fixture);
        let mut requests = std::mem::take(&mut *peers.0.lock());
        let (to, request, done) = requests.pop().expect("a repair request was sent");
        assert!(requests.is_empty(), "only one repair request is in flight");
        let fetched = &request.topics[0].partitions[0];
        assert_eq!((to, request.replica_state.replica_id, fetched.fetch_offset), (expected, -2, 1));
        assert_ne!(fixture.disk.read_file(&path).unwrap(), intact);
        let data = PartitionData { records, ..Default::default() };
        let topic = FetchableTopicResponse { topic_id: TOPIC, partitions: vec![data], ..Default::default() };
        let body = FetchResponse { responses: vec![topic], ..Default::default() };
        done(Ok(encode_response(0, &body, 16).unwrap().slice(FRAME_LENGTH_BYTES..)));
    }
    assert_eq!(fixture.disk.read_file(&path).unwrap(), intact);
    scrub(&fixture);
    assert!(peers.0.lock().is_empty(), "the batch is repaired");
}

/// Two partitions are corrupt, and every repair request fails. Each partition must still try both other replicas.
#[test]
fn every_replica_is_tried_for_every_corrupt_batch() {
    let fixture = three_brokers();
    let other_topic = chronik_types::TopicId(8);
    let mut commands = super::leadership::create_shared(other_topic);
    commands[0] = chronik_metadata::CreateTopic::new("other", other_topic, 1, 3).into();
    super::leadership::apply(&fixture, commands);
    elect_leader(&fixture, 2);
    super::leadership::elect_leader_of(&fixture, other_topic, 2);
    let now = fixture.clock.now();
    for topic in ["other", "shared"] {
        let log = Arc::clone(fixture.partition(topic, 0).log());
        let records = records().concat().into();
        log.append_as_follower(now, records, chronik_types::LeaderEpoch(1)).unwrap();
        log.set_high_watermark(Offset(2));
    }
    fixture.advance(60_000);
    fixture.run(Task::Maintenance);
    let peers = Arc::new(RepairPeers::default());
    let fixture = fixture.kill_and_restart(Arc::clone(&peers) as Arc<dyn PeerClient>);
    let [first, second] = records();
    for topic in ["other", "shared"] {
        let path = Path::new(LOG_DIR).join(format!("{topic}-0/00000000000000000000.log"));
        fixture.disk.corrupt_reversibly(&path, (first.len() + second.len()) as u64 - 3, 4).unwrap();
    }
    let mut tried = std::collections::BTreeMap::<_, Vec<i32>>::new();
    for _ in 0..2_000 {
        let now = fixture.clock.now();
        let next = fixture.broker.fetchers.scrub(now);
        for (to, request, done) in std::mem::take(&mut *peers.0.lock()) {
            // Fail every request. The test only checks where the requests go.
            tried.entry(request.topics[0].topic_id).or_default().push(to.get());
            done(Err(crate::PeerError("no matching batch".to_owned())));
        }
        fixture.advance(next.0.saturating_sub(now.monotonic.0).max(1));
    }
    for (topic, tried) in tried {
        assert!(
            tried.contains(&2) && tried.contains(&3),
            "for {topic} only broker {:?} was tried, {} times",
            tried[0],
            tried.len()
        );
    }
}

/// Scrubs for `ms`. No other replica responds.
fn scrub_for(fixture: &Fixture, ms: u64) {
    for _ in 0..ms / 10 {
        fixture.run(Task::Scrub);
        fixture.advance(10);
    }
}

/// A bit of the batch at offset 3 flips while the broker is stopped. Then broker `elected` leads.
fn started_with_flipped_bit(byte: u64, elected: i32) -> Fixture {
    let stopped = leader().shut_down();
    let path = Path::new(LOG_DIR).join("shared-0/00000000000000000002.log");
    stopped.disk.corrupt(&path, batch("value").len() as u64 + byte, 0x10).unwrap();
    let fixture = stopped.start();
    update_isr(&fixture, &[1, 2]);
    elect_leader(&fixture, elected);
    replica_fetch(&fixture, 2, 6, 0);
    fixture
}

/// This broker leads ten copies of `batch`. Bits of the one at `index` have flipped while it was stopped.
fn led_with_flipped_batch(batch: &BytesMut, index: u64, (byte, mask): (u64, u8)) -> Fixture {
    let fixture = three_brokers();
    (0..10).for_each(|_| _ = write(&fixture, batch.clone()).unwrap());
    let end = offsets(&fixture).1;
    for node in [2, 3] {
        replica_fetch(&fixture, node, end, 0);
    }
    let stopped = fixture.shut_down();
    let path = Path::new(LOG_DIR).join("shared-0/00000000000000000000.log");
    stopped.disk.corrupt(&path, index * batch.len() as u64 + byte, mask).unwrap();
    let fixture = stopped.start();
    update_isr(&fixture, &[1, 2]);
    elect_leader(&fixture, 1);
    replica_fetch(&fixture, 2, end, 0);
    fixture
}

#[test]
fn a_consumer_gets_no_corrupt_batch_from_the_disk_before_the_scrub_has_found_it() {
    // The base offset moves up within the read, down, and beyond the log. Then the value changes.
    for (byte, mask) in [(7, 2), (7, 4), (2, 1), (68, 1)] {
        // Version 11 hides empty batches, which it does differently in a compacted log.
        for (version, compact) in [(12, false), (11, false), (11, true)] {
            let fixture = led_with_flipped_batch(&batch("value"), 4, (byte, mask));
            let log = Arc::clone(fixture.partition("shared", 0).log());
            let mut config = chronik_log::LogConfig::clone(&log.config());
            config.cleanup_policy.compact = compact;
            log.update_config(config.into());

            let case = format!("byte {byte}, mask {mask}, version {version}, compact {compact}");
            assert_eq!(consume_with(&fixture, version, 2), Ok(vec![(2, 1), (3, 1)]), "{case}");
            assert_eq!(consume_with(&fixture, version, 4).unwrap_or_default(), [], "{case}");
        }
    }
}

#[test]
fn a_consumer_gets_no_batch_that_has_moved_by_less_than_its_length() {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for _ in 0..6 {
        builder.append(chronik_types::TimestampMs(1_000_000), None, Some(b"value"), &[]).unwrap();
    }
    let six_records = builder.finish().unwrap();
    // The batch of offsets 6 to 11 moves down by two, or up by one.
    for (mask, fetch_offset) in [(2, 6), (2, 8), (1, 6), (1, 8)] {
        let fixture = led_with_flipped_batch(&six_records, 1, (7, mask));
        assert_eq!(consume(&fixture, 0), Ok(vec![(0, 6)]), "mask {mask}");
        assert_eq!(consume(&fixture, fetch_offset).unwrap_or_default(), [], "mask {mask} at {fetch_offset}");
    }
}

#[test]
fn a_replica_with_a_batch_that_cannot_be_repaired_withdraws_and_fetches_it_again() {
    // The base offset, the length, the leader epoch, the magic byte and the value.
    for (byte, hole) in [(7, 3), (11, 3), (15, 2), (16, 3), (68, 3)] {
        for elected in [1, 2] {
            let fixture = started_with_flipped_bit(byte, elected);
            scrub_for(&fixture, 500);
            if elected == 1 {
                assert_eq!(consume(&fixture, 2), Ok(vec![(2, 1)]), "byte {byte}");
                assert_eq!(consume(&fixture, 3), Err(ErrorCode::KafkaStorageError), "byte {byte}");
            }
            scrub_for(&fixture, 20_000);
            assert_eq!(settle(&fixture), (2, vec![2]), "byte {byte}");
            offer(&fixture, hole);
            assert_eq!(offsets(&fixture), (0, hole), "byte {byte}");
        }
    }
}

#[test]
fn a_leader_that_cannot_remove_a_corrupt_batch_reports_it_and_hands_over() {
    let fixture = started_with_flipped_bit(68, 1);
    fixture.disk.inject(FaultRule::always(Operation::Open, "damaged-", Fault::Io));
    scrub_for(&fixture, 20_000);
    assert_eq!((consume(&fixture, 3), reported_lag(&fixture)), (Err(ErrorCode::KafkaStorageError), 1));
    assert_eq!(settle(&fixture), (2, vec![2]));
    offer(&fixture, 2);
    assert_eq!((offsets(&fixture), reported_lag(&fixture)), ((0, 2), 0));
}

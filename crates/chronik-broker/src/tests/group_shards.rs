//! Group shards are created and retired with the leadership of their partitions, and load in the background.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use chronik_config::Settings;
use chronik_controller::OFFSETS_TOPIC;
use chronik_disk::{Fault as DiskFault, FaultRule, Operation};
use chronik_log::AppendOrigin;
use chronik_metadata::{CommandBatch, MetadataImage, MetadataLog as _, SetPartitionLeader, UpdateIsr};
use chronik_protocol::messages::{
    HeartbeatRequest, JoinGroupResponse, ListGroupsRequest, ListGroupsResponse,
};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_replication::RoleEvent;
use chronik_types::{ErrorCode, LeaderEpoch, LogIndex, NodeId, PartitionIndex};

use super::groups::{
    DELAY_MS, commit, committed, committed_or_error, coordinating, find_coordinator, heartbeat, join,
    one_member, start_join, states,
};
use super::{Fixture, LOG_DIR, NODE, code, take_response};
use crate::clock::Clock;
use crate::config::BrokerConfig;

/// The partition of `__consumer_offsets` that stores the group `g`.
fn group_partition() -> PartitionIndex {
    PartitionIndex(chronik_coordinator::partition_for("g", 50).unwrap())
}

/// Sets or clears the leader of that partition.
fn set_leader(fixture: &Fixture, leader: Option<NodeId>) {
    let topic_id = fixture.image().topic(OFFSETS_TOPIC).unwrap().id;
    let command = SetPartitionLeader::new(topic_id, group_partition(), leader);
    let batch = CommandBatch::new(vec![command.into()]);
    fixture.metadata.propose(batch, Box::new(|outcome| assert!(outcome.is_ok(), "{outcome:?}")));
}

/// Runs the loader until it has finished. It opens sixteen logs per step.
fn load_all(fixture: &Fixture) {
    for _ in 0..10 {
        fixture.advance(1);
    }
}

/// A coordinator serves its groups only after it has replayed its log.
#[test]
fn requests_during_a_load_get_coordinator_load_in_progress() {
    let fixture = coordinating();
    let joined = one_member(&fixture);
    assert_eq!(commit(&fixture, "g", Some(&joined), 7), ErrorCode::None);
    let fixture = fixture.restart();
    let busy = ErrorCode::CoordinatorLoadInProgress;
    assert_eq!(committed_or_error(&fixture, "g"), Err(busy));
    assert_eq!(commit(&fixture, "g", Some(&joined), 8), busy);
    let refused: JoinGroupResponse = fixture.call(9, &join("", None));
    assert_eq!(code(refused.error_code), busy);
    let listed: ListGroupsResponse = fixture.call(5, &ListGroupsRequest::default());
    assert_eq!(code(listed.error_code), busy, "an incomplete list has an error");
    // Heartbeats succeed during a load, and the member's session timer has not started yet.
    assert_eq!(heartbeat(&fixture, &joined), ErrorCode::None);
    load_all(&fixture);
    assert_eq!(committed(&fixture, &["g"]), [7]);
    assert_eq!(heartbeat(&fixture, &joined), ErrorCode::None);
    assert_eq!(commit(&fixture, "g", Some(&joined), 8), ErrorCode::None);
}

#[test]
fn a_large_log_is_loaded_in_several_steps() {
    let fixture = coordinating();
    let metadata = "n".repeat(4_000);
    for offset in 0..600 {
        let error = super::groups::commit_with_metadata(&fixture, "g", None, offset, &metadata);
        assert_eq!(error, ErrorCode::None);
    }
    let fixture = fixture.restart();
    let mut steps = 0;
    while committed_or_error(&fixture, "g").is_err() {
        fixture.advance(1);
        steps += 1;
        assert!(steps < 1_000, "the load does not finish");
    }
    assert!(steps >= 2, "2.4 MB were read in {steps} steps");
    assert_eq!(committed(&fixture, &["g"]), [599]);
}

#[test]
fn a_lost_leadership_returns_not_coordinator_and_a_later_one_reloads_committed_state() {
    let fixture = coordinating();
    let joined = one_member(&fixture);
    assert_eq!(commit(&fixture, "g", Some(&joined), 7), ErrorCode::None);
    // A second member waits for the first to rejoin.
    let (_, waiting) = start_join(&fixture);
    assert!(waiting.lock().is_none());
    set_leader(&fixture, None);
    let rejected: JoinGroupResponse = take_response(&waiting, 9);
    assert_eq!(code(rejected.error_code), ErrorCode::NotCoordinator);
    assert_eq!(heartbeat(&fixture, &joined), ErrorCode::NotCoordinator);
    assert_eq!(commit(&fixture, "g", Some(&joined), 8), ErrorCode::NotCoordinator);
    assert_eq!(committed_or_error(&fixture, "g"), Err(ErrorCode::NotCoordinator));
    assert_eq!(code(find_coordinator(&fixture).error_code), ErrorCode::CoordinatorNotAvailable);
    assert!(states(&fixture).is_empty());

    set_leader(&fixture, Some(NODE));
    assert_eq!(code(find_coordinator(&fixture).error_code), ErrorCode::None);
    assert_eq!(committed_or_error(&fixture, "g"), Err(ErrorCode::CoordinatorLoadInProgress));
    load_all(&fixture);
    assert_eq!(committed(&fixture, &["g"]), [7]);
    assert_eq!(heartbeat(&fixture, &joined), ErrorCode::None, "the assignment was in the log");
    assert_eq!(commit(&fixture, "g", Some(&joined), 9), ErrorCode::None);
    // The member's session timer starts at the load.
    fixture.advance(10_001);
    assert_eq!(heartbeat(&fixture, &joined), ErrorCode::UnknownMemberId);
}

#[test]
fn losing_leadership_during_a_load_cancels_the_load() {
    let fixture = coordinating();
    assert_eq!(commit(&fixture, "g", None, 7), ErrorCode::None);
    set_leader(&fixture, None);
    set_leader(&fixture, Some(NODE));
    set_leader(&fixture, None);
    load_all(&fixture);
    assert_eq!(committed_or_error(&fixture, "g"), Err(ErrorCode::NotCoordinator));
    // Two leaderships in a row: the first one's load must not complete the second one's.
    set_leader(&fixture, Some(NODE));
    set_leader(&fixture, None);
    set_leader(&fixture, Some(NODE));
    load_all(&fixture);
    assert_eq!(committed(&fixture, &["g"]), [7]);
}

#[test]
fn a_new_epoch_with_the_same_leader_creates_a_new_shard() {
    let fixture = coordinating();
    let joined = one_member(&fixture);
    assert_eq!(commit(&fixture, "g", Some(&joined), 7), ErrorCode::None);
    let (_, waiting) = start_join(&fixture);
    let topic_id = fixture.image().topic(OFFSETS_TOPIC).unwrap().id;
    let again = SetPartitionLeader {
        always_new_epoch: true,
        ..SetPartitionLeader::new(topic_id, group_partition(), Some(NODE))
    };
    fixture
        .metadata
        .propose(CommandBatch::new(vec![again.into()]), Box::new(|outcome| assert!(outcome.is_ok())));
    let rejected: JoinGroupResponse = take_response(&waiting, 9);
    assert_eq!(code(rejected.error_code), ErrorCode::NotCoordinator);
    load_all(&fixture);
    assert_eq!(committed(&fixture, &["g"]), [7]);
}

/// Another broker may have led between two leaderships of this one, and its records may not have arrived yet.
#[test]
fn a_shard_is_not_loaded_before_its_partition_is_in_the_new_epoch() {
    let fixture = coordinating();
    let joined = one_member(&fixture);
    assert_eq!(commit(&fixture, "g", Some(&joined), 7), ErrorCode::None);
    let topic_id = fixture.image().topic(OFFSETS_TOPIC).unwrap().id;
    let mut ahead = MetadataImage::clone(&fixture.image());
    for leader in [None, Some(NODE)] {
        let batch =
            CommandBatch::new(vec![SetPartitionLeader::new(topic_id, group_partition(), leader).into()]);
        let index = LogIndex(ahead.applied_index().get() + 1);
        ahead = ahead.apply(index, ahead.applied_term(), &batch).unwrap().image;
    }
    // Looking up a partition normally applies the newest image to it. Simulate a disk error that prevents this.
    fixture.partition(OFFSETS_TOPIC, group_partition().get()).set_flag(RoleEvent::Fail(LeaderEpoch::NONE));
    *fixture.metadata.unannounced_image.lock() = Some(Arc::new(ahead));
    let busy = Err(ErrorCode::CoordinatorLoadInProgress);
    assert_eq!(committed_or_error(&fixture, "g"), busy);
    for _ in 0..5 {
        fixture.advance(20);
        load_all(&fixture);
        assert_eq!(committed_or_error(&fixture, "g"), busy, "the partition is in an earlier epoch");
    }
    *fixture.metadata.unannounced_image.lock() = None;
    set_leader(&fixture, None);
    set_leader(&fixture, Some(NODE));
    fixture.advance(20);
    load_all(&fixture);
    assert_eq!(committed(&fixture, &["g"]), [7]);
}

#[test]
fn find_coordinator_follows_the_leader_of_the_groups_partition() {
    let fixture = Fixture::new();
    fixture.add_broker(2, false);
    fixture.create_topic("t", 2, &[]);
    assert_eq!(code(find_coordinator(&fixture).error_code), ErrorCode::None);
    let topic_id = fixture.image().topic(OFFSETS_TOPIC).unwrap().id;
    let set_isr = |nodes: &[NodeId]| {
        let in_sync = UpdateIsr::new(topic_id, group_partition(), nodes, None);
        fixture
            .metadata
            .propose(CommandBatch::new(vec![in_sync.into()]), Box::new(|outcome| assert!(outcome.is_ok())));
    };
    for leader in [NodeId(2), NODE, NodeId(2)] {
        set_isr(&[NODE, NodeId(2)]);
        set_leader(&fixture, Some(leader));
        // Broker 2 never fetches in this test, so a write that waits for it would never commit.
        set_isr(&[leader]);
        load_all(&fixture);
        let found = find_coordinator(&fixture);
        assert_eq!((code(found.error_code), found.node_id), (ErrorCode::None, leader.get()));
        let refused: JoinGroupResponse = fixture.call(9, &join("", None));
        let expected = if leader == NODE { ErrorCode::MemberIdRequired } else { ErrorCode::NotCoordinator };
        assert_eq!(code(refused.error_code), expected);
    }
}

#[test]
fn an_undecodable_record_is_skipped_without_losing_others() {
    let fixture = coordinating();
    assert_eq!(commit(&fixture, "g", None, 7), ErrorCode::None);
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let now = fixture.clock.now();
    for (key, value) in
        [(&b"\0\x01"[..], &b"\0"[..]), (b"", b""), (b"\0\x02\0\x05g", b"\0\x03"), (b"\x7f\x01", b"x")]
    {
        builder.append(now.wall, Some(key), Some(value), &[]).unwrap();
    }
    let partition = fixture.partition(OFFSETS_TOPIC, group_partition().get());
    partition.append(
        now,
        builder.finish().unwrap(),
        AppendOrigin::Coordinator,
        Box::new(|_, appended| assert!(appended.is_ok())),
    );
    assert_eq!(commit(&fixture, "h7", None, 1), ErrorCode::None);
    let fixture = fixture.restart();
    load_all(&fixture);
    assert_eq!(committed(&fixture, &["g"]), [7]);
}

/// The load is the first read of these bytes since they were written. The bit flips only once, so a retry reads them
/// correctly.
#[test]
fn a_transient_bit_flip_during_a_load_changes_no_offset() {
    // The base offset, the length, the record count, the key and the value of the commit.
    for position_bytes in [5, 6, 9, 58, 62, 70, 90, 100] {
        for bit in [0, 3, 6] {
            let fixture = coordinating();
            for offset in 0..20 {
                assert_eq!(commit(&fixture, "g", None, offset), ErrorCode::None);
            }
            let fixture = fixture.restart();
            let flip = DiskFault::FlipBit { position_bytes, bit };
            fixture.disk.inject(FaultRule::once(Operation::Read, ".log", flip));
            load_all(&fixture);
            fixture.advance(100);
            load_all(&fixture);
            assert_eq!(committed(&fixture, &["g"]), [19], "byte {position_bytes}, bit {bit}");
        }
    }
}

/// Corruption on the disk is wrong on every read, and a corrupt batch may claim to extend beyond the log end. The group
/// has no coordinator until the batch is repaired, because no commit may be skipped.
#[test]
fn a_corrupt_commit_blocks_the_load_until_it_is_repaired() {
    // The base offset, the length and the offset of the last record.
    for position_bytes in [5, 9, 23, 26] {
        let fixture = coordinating();
        for offset in 0..3 {
            assert_eq!(commit(&fixture, "g", None, offset), ErrorCode::None);
        }
        let path = Path::new(LOG_DIR)
            .join(format!("{OFFSETS_TOPIC}-{}/00000000000000000000.log", group_partition().get()));
        let fixture = fixture.shut_down().start_unregistered(None);
        fixture.disk.corrupt_reversibly(&path, position_bytes, 3).unwrap();
        let fixture = fixture.finish_startup();
        for _ in 0..5 {
            load_all(&fixture);
            fixture.advance(100);
        }
        let result = committed_or_error(&fixture, "g");
        assert!(result.is_err(), "byte {position_bytes}: {result:?}");
        fixture.disk.revert_corruption();
        for _ in 0..100 {
            load_all(&fixture);
            fixture.advance(100);
        }
        assert_eq!(committed(&fixture, &["g"]), [2], "byte {position_bytes}");
    }
}

#[test]
fn a_topic_deleted_during_a_load_loses_its_offsets() {
    let fixture = coordinating();
    assert_eq!(commit(&fixture, "g", None, 7), ErrorCode::None);
    let fixture = fixture.restart();
    assert_eq!(committed_or_error(&fixture, "g"), Err(ErrorCode::CoordinatorLoadInProgress));
    let request = chronik_protocol::messages::DeleteTopicsRequest {
        topic_names: vec!["t".to_owned()],
        timeout_ms: 1_000,
        ..Default::default()
    };
    let _: chronik_protocol::messages::DeleteTopicsResponse = fixture.call(5, &request);
    load_all(&fixture);
    assert_eq!(committed(&fixture, &["g"]), [-1]);
}

#[test]
fn group_config_changes_apply_to_existing_and_later_shards() {
    let fixture = coordinating();
    let joined = one_member(&fixture);
    let mut narrower = fixture.broker.groups.config();
    narrower.group_max_size = 1;
    narrower.group_min_session_timeout_ms = 9_000;
    narrower.group_initial_rebalance_delay_ms = 0;
    fixture.broker.groups.set_config(fixture.clock.now(), &narrower);
    assert_eq!(fixture.broker.groups.config().group_max_size, 1);
    let full: JoinGroupResponse = fixture.call(9, &join("", None));
    assert_eq!(code(full.error_code), ErrorCode::GroupMaxSizeReached);
    assert_eq!(heartbeat(&fixture, &joined), ErrorCode::None, "existing members stay in the group");
    let mut short = join("", None);
    short.session_timeout_ms = 8_999;
    short.group_id = "another".to_owned();
    let refused: JoinGroupResponse = fixture.call(9, &short);
    assert_eq!(code(refused.error_code), ErrorCode::InvalidSessionTimeout);
    // A shard that is created later uses the new config too.
    set_leader(&fixture, None);
    fixture.advance(DELAY_MS);
    set_leader(&fixture, Some(NODE));
    load_all(&fixture);
    let full: JoinGroupResponse = fixture.call(9, &join("", None));
    assert_eq!(code(full.error_code), ErrorCode::GroupMaxSizeReached);
}

#[test]
fn a_replaced_static_member_is_still_fenced_after_a_load() {
    let fixture = coordinating();
    let pending = fixture.send(9, &join("", Some("one")));
    fixture.advance(DELAY_MS);
    let joined: JoinGroupResponse = take_response(&pending, 9);
    let synced = super::groups::sync(&fixture, &joined, &[(&joined.member_id.clone(), "all")]);
    let synced: chronik_protocol::messages::SyncGroupResponse = take_response(&synced, 5);
    assert_eq!(synced.assignment, Bytes::from_static(b"all"));
    let again: JoinGroupResponse = fixture.call(9, &join("", Some("one")));
    let fixture = fixture.restart();
    load_all(&fixture);
    let beat = |member: &JoinGroupResponse| {
        let request = HeartbeatRequest {
            group_id: "g".to_owned(),
            generation_id: member.generation_id,
            member_id: member.member_id.clone(),
            group_instance_id: Some("one".to_owned()),
        };
        let response: chronik_protocol::messages::HeartbeatResponse = fixture.call(4, &request);
        code(response.error_code)
    };
    assert_eq!(beat(&joined), ErrorCode::FencedInstanceId);
    assert_eq!(beat(&again), ErrorCode::None);
}

#[test]
fn compaction_removes_superseded_commits() {
    // The minimum segment size, so that a few commits fill several segments.
    let config = BrokerConfig {
        settings: Settings { offsets_topic_segment_bytes: 1 << 20, ..Settings::default() }.into(),
        ..BrokerConfig::default()
    };
    let fixture = Fixture::with_config(config);
    fixture.create_topic("t", 2, &[]);
    assert_eq!(code(find_coordinator(&fixture).error_code), ErrorCode::None);
    load_all(&fixture);
    let metadata = "n".repeat(4_000);
    for offset in 0..800 {
        let error = super::groups::commit_with_metadata(&fixture, "g", None, offset, &metadata);
        assert_eq!(error, ErrorCode::None);
    }
    let log = Arc::clone(fixture.partition(OFFSETS_TOPIC, group_partition().get()).log());
    let before = log.size_bytes();
    assert!(3 << 20 < before, "{before} bytes");
    fixture.clean_logs();
    assert!(log.size_bytes() < before / 2, "{} of {before} bytes are left", log.size_bytes());
    let fixture = fixture.restart();
    load_all(&fixture);
    assert_eq!(committed(&fixture, &["g"]), [799], "the latest commit is kept");
}

/// A request prioritizes its shard and opens the log, which can take as long as the loader's own step.
#[test]
fn a_shard_is_loaded_if_the_loader_runs_while_a_request_prioritizes_it() {
    let fixture = coordinating();
    assert_eq!(commit(&fixture, "g", None, 7), ErrorCode::None);
    // Load all other shards first, so that no later loader step picks this one up.
    load_all(&fixture);
    set_leader(&fixture, None);
    set_leader(&fixture, Some(NODE));
    fixture.broker.groups.prioritize_around("g", || fixture.advance(1));
    load_all(&fixture);
    assert_eq!(committed(&fixture, &["g"]), [7]);
}

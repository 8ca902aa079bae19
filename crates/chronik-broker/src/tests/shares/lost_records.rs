//! A power loss takes the newest records of a topic, while a share group keeps its state for their offsets.

use chronik_disk::Crash;
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, encode_request};
use chronik_protocol::messages::WriteShareGroupStateRequest as Write;
use chronik_protocol::records::BatchOptions;
use chronik_share::StateRequest;
use chronik_types::{ErrorCode, Offset, TopicId};

use super::{ACCEPT, broker_with, change_state, delivered, fetch, partition_id, pass, reelect};
use crate::config::BrokerConfig;
use crate::peer::CLIENT_ID;
use crate::share_state::messages::StateMessage as _;
use crate::tests::{Fixture, take_response};

/// The group finishes offsets 0 to 3 and 6 to 9. The log then ends at `end_offset`, and grows to 20.
fn after_loss_from(end_offset: i64) -> (Fixture, TopicId) {
    let (fixture, topic_id) = broker_with(BrokerConfig::default(), 5);
    delivered(&fixture.call(2, &fetch(topic_id, "a", 0, &[])));
    delivered(&fixture.call(2, &fetch(topic_id, "a", 1, &[(0, 3, ACCEPT), (6, 9, ACCEPT)])));
    let partition = fixture.partition("t", 0);
    partition.log().truncate_to(fixture.broker.cluster.clock.now(), Offset(end_offset)).unwrap();
    partition.set_follower_high_watermark(Offset(end_offset));
    drop(partition);
    let fixture = fixture.crash(Crash::Process).start();
    for _ in (end_offset..20).step_by(2) {
        fixture.append("t", 0, &[1, 1], BatchOptions::default());
    }
    (fixture, topic_id)
}

/// The ranges that a new member gets in three fetches.
fn acquire(fixture: &Fixture, topic_id: TopicId, member: &str) -> Vec<(i64, i64)> {
    let ranges = (0..3).flat_map(|epoch| {
        pass(fixture, 500);
        delivered(&fixture.call(2, &fetch(topic_id, member, epoch, &[]))).0
    });
    ranges.collect()
}

#[test]
fn new_records_at_lost_offsets_are_delivered_once() {
    for (end_offset, expected) in
        [(0, &[(0, 19)][..]), (2, &[(2, 19)]), (8, &[(4, 5), (8, 19)]), (10, &[(4, 5), (10, 19)])]
    {
        let (fixture, topic_id) = after_loss_from(end_offset);
        assert_eq!(acquire(&fixture, topic_id, "b"), expected);
        let accepted: Vec<_> = expected.iter().map(|&(first, last)| (first, last.min(17), ACCEPT)).collect();
        delivered(&fixture.call(2, &fetch(topic_id, "b", 3, &accepted)));
        reelect(&fixture, topic_id);
        assert_eq!(acquire(&fixture, topic_id, "c"), [(18, 19)]);
    }
}

#[test]
fn a_second_restart_before_the_first_fetch_does_not_hide_the_loss() {
    let (fixture, topic_id) = after_loss_from(2);
    assert_eq!(acquire(&fixture.crash(Crash::Process).start(), topic_id, "b"), [(2, 19)]);
}

#[test]
fn a_reset_after_the_loss_is_kept() {
    let (fixture, topic_id) = after_loss_from(2);
    change_state(&fixture, topic_id, StateRequest::Initialize { state_epoch: 2, start_offset: 16 });
    assert_eq!(acquire(&fixture, topic_id, "b"), [(16, 19)]);
}

/// Other clients get the error that a leader gets from an earlier release.
#[test]
fn only_a_node_can_truncate_the_state_at_another_broker() {
    let (fixture, topic_id) = broker_with(BrokerConfig::default(), 1);
    delivered(&fixture.call(2, &fetch(topic_id, "a", 0, &[])));
    delivered(&fixture.call(2, &fetch(topic_id, "a", 1, &[(0, 1, ACCEPT)])));
    for (client_id, state_epoch, expected) in [
        ("tests", 1, (Some(ErrorCode::InvalidRequest), 2)),
        (CLIENT_ID, 0, (None, 2)),
        (CLIENT_ID, 1, (None, 1)),
    ] {
        let truncate = StateRequest::Truncate { state_epoch, leader_epoch: 0, end_offset: 1 };
        let request =
            Write::from_requests("g", [(&partition_id(topic_id), &*truncate.for_node())].into_iter());
        let frame = encode_request(77, Some(client_id), &request, 1).unwrap();
        let response = take_response(&fixture.send_frame(&frame.slice(FRAME_LENGTH_BYTES..)), 1);
        let start_offset = fixture.broker.share_states.summaries()[0].1.start_offset;
        assert_eq!((Write::results(response).remove(0).1.err(), start_offset), expected);
    }
}

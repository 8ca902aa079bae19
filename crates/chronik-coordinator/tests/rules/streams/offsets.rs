//! Offset commits, and changes of a group's type.

use chronik_protocol::messages::TxnOffsetCommitRequestV6;
use chronik_protocol::messages::txn_offset_commit_request_v6::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};

use super::*;
use crate::common::{Commit, Join, TestTopics};

const OK: ErrorCode = ErrorCode::None;
const STALE: ErrorCode = ErrorCode::StaleMemberEpoch;

fn commit(group: &mut Group, member_id: &str, generation: i32, partition: i32) -> ErrorCode {
    group.commit(&Commit { api_version: 9, member_id, generation, partition, ..Commit::default() })
}

fn commit_in_transaction(
    group: &mut Group,
    version: i16,
    member: &str,
    epoch: i32,
    partition: i32,
) -> ErrorCode {
    let request = TxnOffsetCommitRequestV6 {
        transactional_id: "id".to_owned(),
        group_id: "g".to_owned(),
        generation_id_or_member_epoch: epoch,
        member_id: member.to_owned(),
        topics: vec![TxnOffsetCommitRequestTopic {
            topic_id: if version < 6 { TopicId::ZERO } else { TopicId(1) },
            name: if version < 6 { "t0" } else { "" }.to_owned(),
            partitions: vec![TxnOffsetCommitRequestPartition {
                partition_index: partition,
                ..Default::default()
            }],
        }],
        ..Default::default()
    };
    let (context, now) = (group.context_v(version), group.now);
    let effects = group.coordinator.txn_offset_commit(now, &context, &request, &TestTopics);
    group.execute(effects);
    let Some(Response::TxnOffsetCommit(response)) = group.response(context.request_id) else {
        panic!("no response to the commit")
    };
    error(response.topics[0].partitions[0].error_code)
}

#[test]
fn earlier_epoch_is_valid_only_for_inputs_of_tasks_that_were_active_since_then() {
    let mut group = Group::of_two();
    group.configure(|overrides| overrides.standby_replicas = Some(1));
    assert_eq!(group.call(&beat("a", 3)), assigned(4, "0_0 s0_1"));
    for _ in 0..2 {
        let cases = [(4, 0), (4, 1), (2, 0), (1, 0), (3, 1), (5, 0)];
        let errors = cases.map(|(epoch, partition)| commit(&mut group, "a", epoch, partition));
        assert_eq!(errors, [OK, OK, OK, STALE, STALE, STALE]);
        group.fail_over();
    }
    let own = Commit { api_version: 9, member_id: "a", generation: 3, ..Commit::default() };
    assert_eq!(group.commit(&Commit { topic: "t1", ..own.clone() }), STALE);
    assert_eq!(group.commit(&Commit { api_version: 8, ..own }), ErrorCode::UnsupportedVersion);
    assert_eq!(commit(&mut group, "", -1, 0), ErrorCode::UnknownMemberId);
}

/// Detects this bug: a member commits offsets in a transaction for a partition that it has lost.
#[test]
fn transactional_commit_of_a_former_owner_is_rejected() {
    for (version, stale) in [(5, ErrorCode::IllegalGeneration), (6, STALE)] {
        let mut group = Group::of_two();
        let cases = [("a", 2, 1), ("b", 2, 1), ("a", 2, 0), ("b", 3, 1), ("", -1, 1)];
        let errors =
            cases.map(|(member, epoch, at)| commit_in_transaction(&mut group, version, member, epoch, at));
        assert_eq!(errors, [stale, stale, OK, OK, OK]);
    }
}

/// Detects this bug: a member commits offsets in a transaction for a partition that it has lost, while the former owner
/// is already revoking another task.
#[test]
fn commit_for_a_released_task_is_stale_during_the_next_revocation() {
    let mut group = Group::new();
    for request in [join("a"), join("b"), beat("a", 2)] {
        group.call(&request).unwrap();
    }
    assert_eq!(commit(&mut group, "a", 2, 1), OK);
    group.set_topic("changelog", 0);
    assert_eq!(group.call(&owning("a", 2, "0_0")), assigned(3, ""));
    assert_eq!([0, 1].map(|partition| commit(&mut group, "a", 2, partition)), [OK, STALE]);
}

/// Detects this bug: converting a classic group to a streams group drops its offsets or its members.
#[test]
fn classic_group_is_converted_only_when_empty_and_keeps_its_offsets() {
    let mut group = Group::new();
    let member = group.stable_group("g", 1).remove(0);
    assert_eq!(
        group.commit(&Commit { generation: 1, member_id: &member, offset: 7, ..Commit::default() }),
        OK
    );
    assert_eq!(group.call(&join("a")), Err(ErrorCode::GroupIdNotFound));
    assert_eq!(group.heartbeat("g", 1, &member), OK);
    group.send_leave("g", &[(&member, None)]);
    group.call(&join_with("a", vec![reading(&[])])).unwrap_err();
    assert_eq!(group.listed(), "classic Empty");
    assert_eq!(group.call(&join("a")), assigned(2, "0_0 0_1"));
    group.assert_survives_failover();
    assert_eq!((group.listed().as_str(), group.fetched("g", "t0", 0)), ("streams Stable", 7));

    let classic = group.send_join(&Join::default());
    assert_eq!(error(group.joined(classic).error_code), ErrorCode::InconsistentGroupProtocol);
    group.call(&beat("a", -1)).unwrap();
    group.stable_group("g", 1);
    group.fail_over();
    assert_eq!((group.listed().as_str(), group.fetched("g", "t0", 0)), ("classic Stable", 7));
}

#[test]
fn retention_of_inputs_starts_when_the_group_becomes_empty() {
    let mut group = Group::new();
    (group.config.offsets_retention_minutes, group.config.offsets_retention_check_interval_ms) = (1, 1_000);
    group.config.group_streams_session_timeout_ms = 90_000;
    group.fail_over();
    group.call(&join("a")).unwrap();
    for topic in ["t0", "t1"] {
        let commit =
            Commit { api_version: 9, member_id: "a", generation: 2, topic, offset: 7, ..Commit::default() };
        assert_eq!(group.commit(&commit), OK);
    }
    group.advance(61_000);
    assert_eq!(["t0", "t1"].map(|topic| group.fetched("g", topic, 0)), [7, -1]);
    // The member's session expires after 90 s.
    group.advance(60_000);
    group.fail_over();
    group.advance(28_000);
    assert_eq!(group.fetched("g", "t0", 0), 7);
    group.advance(1_000);
    assert_eq!((group.listed().as_str(), group.config.limits.members.used()), ("", 0));
}

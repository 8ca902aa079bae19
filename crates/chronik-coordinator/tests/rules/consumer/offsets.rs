//! Commits, fetches, expiry and deletion.

use chronik_coordinator::{Coordinator as _, Topics};
use chronik_protocol::messages::TxnOffsetCommitRequestV6;
use chronik_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use chronik_protocol::messages::offset_fetch_response::OffsetFetchResponseGroup;
use chronik_protocol::messages::txn_offset_commit_request_v6::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};

use super::*;
use crate::common::{Commit, TestTopics};

const DAY_MS: u64 = 86_400_000;

fn commit(member_id: &str, generation: i32, partition: i32) -> Commit<'_> {
    Commit { api_version: 9, member_id, generation, partition, offset: 7, ..Commit::default() }
}

/// A tool's request for partition 0 of `t0`. The version decides whether the name or the id counts.
fn fetch_first(topic_id: TopicId) -> OffsetFetchRequestGroup {
    let topic = OffsetFetchRequestTopics { name: "t0".to_owned(), topic_id, partition_indexes: vec![0] };
    OffsetFetchRequestGroup {
        group_id: "g".to_owned(),
        member_id: None,
        member_epoch: -1,
        topics: Some(vec![topic]),
    }
}

fn offsets_in(response: &OffsetFetchResponseGroup) -> (ErrorCode, Vec<i64>) {
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    (error(response.error_code), partitions.map(|partition| partition.committed_offset).collect())
}

/// A cluster whose only topic is `t0`, with this id.
struct OnlyT0(TopicId);

impl Topics for OnlyT0 {
    fn name_of(&self, id: TopicId) -> Option<Arc<str>> {
        (id == self.0).then(|| "t0".into())
    }

    fn id_of(&self, name: &str) -> Option<TopicId> {
        (name == "t0").then_some(self.0)
    }

    fn partition_count(&self, name: &str) -> i32 {
        self.id_of(name).map_or(0, |_| 4)
    }
}

/// Detects this bug: an owner's commit is rejected because its member epoch has just risen.
#[test]
fn older_epoch_commits_only_partitions_that_the_member_has_held_since() {
    let mut group = Group::of_two();
    group.fail_over();
    for (request, expected) in [
        (commit("a", 3, 0), ErrorCode::None),
        (commit("a", 2, 0), ErrorCode::None),
        (Commit { api_version: 10, topic_id: T0, ..commit("a", 2, 0) }, ErrorCode::None),
        (commit("a", 2, 2), ErrorCode::StaleMemberEpoch),
        (Commit { api_version: 10, topic_id: T0, ..commit("a", 2, 2) }, ErrorCode::StaleMemberEpoch),
        (commit("b", 2, 2), ErrorCode::StaleMemberEpoch),
        (commit("a", 4, 0), ErrorCode::StaleMemberEpoch),
        (commit("", -1, 0), ErrorCode::UnknownMemberId),
        (Commit { api_version: 8, ..commit("a", 3, 0) }, ErrorCode::UnsupportedVersion),
    ] {
        assert_eq!(group.commit(&request), expected, "{:?}", request.request());
    }
    assert_eq!([0, 2].map(|partition| group.fetched("g", "t0", partition)), [7, -1]);
    assert_eq!(group.listed().unwrap(), "consumer Stable");
}

/// Detects this bug: a member commits offsets in a transaction for a partition that it has lost.
#[test]
fn former_owner_cannot_commit_in_a_transaction() {
    let mut group = Group::of_two();
    let mut commit = |member_id: &str, generation_id, partition_index| {
        let partitions = vec![TxnOffsetCommitRequestPartition { partition_index, ..Default::default() }];
        let request = TxnOffsetCommitRequestV6 {
            group_id: "g".to_owned(),
            member_id: member_id.to_owned(),
            generation_id_or_member_epoch: generation_id,
            topics: vec![TxnOffsetCommitRequestTopic {
                name: "t0".to_owned(),
                partitions,
                ..Default::default()
            }],
            ..Default::default()
        };
        let (context, now) = (group.context_v(5), group.now);
        let effects = group.coordinator.txn_offset_commit(now, &context, &request, &TestTopics);
        group.execute(effects);
        let Some(Response::TxnOffsetCommit(response)) = group.response(context.request_id) else { panic!() };
        error(response.topics[0].partitions[0].error_code)
    };
    assert_eq!(commit("a", 2, 2), ErrorCode::IllegalGeneration);
    assert_eq!([commit("a", 2, 0), commit("b", 3, 2), commit("", -1, 2)], [ErrorCode::None; 3]);
}

/// Detects this bug: an `OffsetFetch` with a stale epoch looks as if the group had no offset.
#[test]
fn stale_fetch_gets_a_group_error_and_no_offsets() {
    let mut group = Group::of_two();
    group.commit(&commit("a", 3, 0));
    let fetch = |member: &str, member_epoch| {
        let request =
            OffsetFetchRequestGroup { member_id: Some(member.to_owned()), member_epoch, ..fetch_first(T0) };
        offsets_in(&group.coordinator.offset_fetch(9, &request, true, &TestTopics))
    };
    assert_eq!(fetch("a", 3), (ErrorCode::None, vec![7]));
    assert_eq!(fetch("a", 2), (ErrorCode::StaleMemberEpoch, Vec::new()));
    assert_eq!(fetch("c", 3), (ErrorCode::UnknownMemberId, Vec::new()));
}

/// Detects this bug: a recreated topic is read from the offsets of the deleted one.
#[test]
fn offsets_of_a_deleted_topic_are_removed_although_members_subscribe_to_it() {
    let mut group = Group::of_two();
    group.commit(&commit("a", 3, 0));
    assert_eq!(group.fetched("g", "t0", 0), 7);
    let now = group.now;
    let effects = group.coordinator.topics_deleted(now, &["t0".to_owned()].into());
    group.execute(effects);
    group.fail_over();
    assert_eq!(group.fetched("g", "t0", 0), -1);
}

/// Detects this bug: a recreated topic is read from the offsets of the deleted one, with requests that name the topic,
/// as librdkafka's do.
#[test]
fn offset_committed_by_name_is_not_returned_for_a_recreated_topic() {
    let mut group = Group::of_two();
    group.commit(&commit("a", 3, 0));
    group.fail_over();
    let fetch = |version, request: &OffsetFetchRequestGroup, id| {
        offsets_in(&group.coordinator.offset_fetch(version, request, true, &OnlyT0(id))).1
    };
    for version in [9, 10] {
        assert_eq!([T0, TopicId(77)].map(|id| fetch(version, &fetch_first(id), id)), [[7], [-1]]);
        let all = OffsetFetchRequestGroup { topics: None, ..fetch_first(T0) };
        assert_eq!([T0, TopicId(77)].map(|id| fetch(version, &all, id)), [vec![7], Vec::new()]);
    }
}

/// Detects this bug: a recreated topic is read from the offsets of the deleted one. The topic was deleted while the
/// group had no coordinator.
#[test]
fn offset_committed_by_id_is_not_returned_for_a_recreated_topic() {
    let mut group = Group::of_two();
    group.commit(&Commit { api_version: 10, topic_id: T0, ..commit("a", 3, 0) });
    group.fail_over();
    let fetch = |id| offsets_in(&group.coordinator.offset_fetch(10, &fetch_first(id), true, &OnlyT0(id))).1;
    assert_eq!([fetch(T0), fetch(TopicId(77))], [[7], [-1]]);
}

#[test]
fn offsets_of_unsubscribed_topics_expire_and_then_the_empty_group() {
    let mut group =
        Group::with(Settings { group_consumer_session_timeout_ms: i32::MAX, ..Settings::default() });
    group.call(&join("a")).unwrap();
    for topic in ["t0", "t1"] {
        assert_eq!(group.commit(&Commit { topic, ..commit("a", 2, 0) }), ErrorCode::None);
    }
    group.advance(8 * DAY_MS);
    assert_eq!(["t0", "t1"].map(|topic| group.fetched("g", topic, 0)), [7, -1]);
    group.call(&beat("a", -1)).unwrap();
    group.advance(7 * DAY_MS + 600_000);
    assert_eq!((group.fetched("g", "t0", 0), group.listed()), (-1, None));
    group.assert_survives_failover();
}

/// Detects this bug: a consumer without offsets is cut off over an expiry check, and gets a fatal error when it returns.
#[test]
fn a_group_without_offsets_stays_for_a_retention_after_its_member_has_timed_out() {
    let mut group = Group::new();
    group.call(&join("a")).unwrap();
    group.advance(3 * DAY_MS);
    group.assert_survives_failover();
    group.advance(3 * DAY_MS);
    assert_eq!(group.call(&beat("a", 2)), Err(ErrorCode::UnknownMemberId));
    group.advance(2 * DAY_MS);
    assert_eq!(group.listed(), None);
}

/// Detects this bug: the offset of a quiet topic expires while its consumer restarts.
#[test]
fn retention_starts_when_the_last_subscriber_leaves() {
    for (has_other_member, fails_over) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut group =
            Group::with(Settings { group_consumer_session_timeout_ms: i32::MAX, ..Settings::default() });
        group.call(&join("a")).unwrap();
        assert_eq!(group.commit(&commit("a", 2, 0)), ErrorCode::None);
        if has_other_member {
            let mut other = join("b");
            other.subscribed_topic_names = Some(vec!["t1".to_owned()]);
            group.call(&other).unwrap();
        }
        group.advance(8 * DAY_MS);
        group.call(&beat("a", -1)).unwrap();
        if has_other_member {
            group.call(&beat("b", 3)).unwrap();
        }
        group.advance(DAY_MS);
        if fails_over {
            group.fail_over();
        }
        group.advance(6 * DAY_MS - 1);
        assert_eq!(group.fetched("g", "t0", 0), 7);
        group.advance(600_000);
        assert_eq!(group.fetched("g", "t0", 0), -1);
    }
}

#[test]
fn subscription_between_two_checks_restarts_the_retention() {
    let mut group = Group::new();
    group.commit(&Commit { offset: 7, ..Commit::default() });
    for _ in 0..20 {
        group.advance(DAY_MS);
        group.call(&join("a")).unwrap();
        group.call(&beat("a", -1)).unwrap();
    }
    assert_eq!(group.fetched("g", "t0", 0), 7);
}

#[test]
fn only_an_empty_group_is_deleted_and_a_join_during_the_deletion_recreates_it() {
    let mut group = Group::new();
    group.call(&join("a")).unwrap();
    group.commit(&commit("a", 2, 0));
    let refused = group.delete_groups(&["g"]);
    group.call(&beat("a", -1)).unwrap();
    group.auto_commit = false;
    let (deleted, joined) = (group.delete_groups(&["g"]), group.send(&join("b")));
    group.commit_all();
    assert_eq!(
        [refused, deleted].map(|id| group.deleted(id)[0]),
        [ErrorCode::NonEmptyGroup, ErrorCode::None]
    );
    assert_eq!((group.outcome(joined), group.fetched("g", "t0", 0)), (assigned(4, ALL), -1));
    group.assert_survives_failover();
}

/// Detects this bug: a tool shows an active group of a newer type as dead.
#[test]
fn classic_describe_names_the_other_type() {
    let described = Group::of_two().coordinator.describe_group(6, "g");
    assert_eq!(error(described.error_code), ErrorCode::GroupIdNotFound);
    assert_eq!(described.error_message.unwrap(), "Group g is not a classic group.");
}

#[test]
fn stats_have_the_subscribed_topics_and_only_the_offsets_that_a_consumer_would_use() {
    let mut group = Group::of_two();
    let offset_count = |group: &Group| {
        let mut first = chronik_coordinator::FirstGroups::new(1, 1);
        group.coordinator.add_group_stats(&mut first);
        first.groups.pop_first().unwrap().1.topics["t0"].len()
    };
    assert_eq!(offset_count(&group), 0);
    group.commit(&commit("a", 3, 0));
    group.commit(&Commit { offset: -1, ..commit("a", 3, 1) });
    assert_eq!(offset_count(&group), 1);
    group.set_topic("t0", TopicId(77), 4);
    assert_eq!(offset_count(&group), 0);
}

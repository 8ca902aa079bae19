//! Conversion in both directions, and classic members in a consumer group.

use bytes::Bytes;
use chronik_config::MigrationPolicy;
use chronik_coordinator::Record;
use chronik_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use chronik_protocol::messages::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, Message, SyncGroupRequest,
    consumer_protocol_assignment, consumer_protocol_subscription,
};
use chronik_protocol::wire::Writer;

use super::*;
use crate::common::{Commit, Join};

fn embedded(message: &impl Message) -> Bytes {
    let mut writer = Writer::new();
    writer.i16(1);
    message.encode(&mut writer, 1).unwrap();
    writer.into_bytes()
}

fn assignment(partitions: &[i32], user_data: Option<Bytes>) -> Bytes {
    let topic = consumer_protocol_assignment::TopicPartition {
        topic: "t0".to_owned(),
        partitions: partitions.to_vec(),
    };
    let assigned_partitions = Vec::from_iter((!partitions.is_empty()).then_some(topic));
    embedded(&ConsumerProtocolAssignment { assigned_partitions, user_data })
}

/// The member ids of classic members start with `client`, so they sort between `a` and `x`.
impl Group {
    fn join_classic(&mut self, member_id: &str, instance: Option<&str>, owned: &[i32]) -> RequestId {
        let owned = consumer_protocol_subscription::TopicPartition {
            topic: "t0".to_owned(),
            partitions: owned.to_vec(),
        };
        let topics = vec!["t0".to_owned()];
        let metadata = embedded(&ConsumerProtocolSubscription {
            topics,
            owned_partitions: vec![owned],
            ..Default::default()
        });
        self.send_join(&Join { member_id, instance, protocols: &[("range", &metadata)], ..Join::default() })
    }

    /// Joins a consumer group and syncs. Returns the generation and the assignment.
    fn rejoin(&mut self, member_id: &str, owned: &[i32]) -> (i32, Bytes) {
        let joined = self.join_classic(member_id, None, owned);
        let generation = self.joined(joined).generation_id;
        let synced = self.send_sync("g", generation, member_id, &[]);
        (generation, self.synced(synced).assignment)
    }

    /// Makes `g` a Stable classic group in generation 1, and returns the id of its only member.
    fn start_classic(&mut self, assignment: Bytes) -> String {
        let first = self.join_classic("", None, &[]);
        let member_id = self.joined(first).member_id;
        self.join_classic(&member_id, None, &[]);
        self.advance(3_000);
        let request = SyncGroupRequest {
            group_id: "g".to_owned(),
            generation_id: 1,
            member_id: member_id.clone(),
            assignments: vec![SyncGroupRequestAssignment { member_id: member_id.clone(), assignment }],
            ..Default::default()
        };
        let (context, now) = (self.context_v(3), self.now);
        let effects = self.coordinator.sync_group(now, &context, &request);
        self.execute(effects);
        assert_eq!(self.listed().unwrap(), "classic Stable");
        member_id
    }

    /// In epoch 2, the returned classic member has the partitions 0 and 1, and `x` has 2 and 3.
    fn mix(&mut self) -> String {
        let classic = self.start_classic(assignment(ALL, None));
        assert_eq!(self.call(&join("x")), assigned(2, &[]));
        self.assert_survives_failover();
        assert_eq!(self.heartbeat("g", 1, &classic), ErrorCode::RebalanceInProgress);
        assert_eq!(self.rejoin(&classic, ALL), (1, assignment(&[0, 1], None)));
        assert_eq!(self.call(&beat("x", 2)), Ok((2, None)));
        assert_eq!(self.rejoin(&classic, &[0, 1]), (2, assignment(&[0, 1], None)));
        assert_eq!(self.call(&beat("x", 2)), assigned(2, &[2, 3]));
        assert_eq!(self.heartbeat("g", 2, &classic), ErrorCode::None);
        classic
    }
}

#[test]
fn group_upgrades_and_downgrades_with_its_offsets() {
    let mut group = Group::new();
    let classic = group.mix();
    let commit = |generation, partition| Commit {
        member_id: &classic,
        generation,
        partition,
        offset: 7,
        ..Commit::default()
    };
    assert_eq!(group.commit(&commit(1, 0)), ErrorCode::None);
    assert_eq!(group.commit(&commit(1, 2)), ErrorCode::IllegalGeneration);
    assert_eq!(group.call(&beat("x", -1)), Ok((-1, None)));
    assert_eq!(group.listed().unwrap(), "classic PreparingRebalance");
    // The next coordinator must rebalance too, or partitions 2 and 3 would have no owner.
    group.fail_over();
    group.advance(1);
    assert_eq!(group.heartbeat("g", 2, &classic), ErrorCode::RebalanceInProgress);
    let joined = group.join_classic(&classic, None, &[0, 1]);
    assert_eq!((group.joined(joined).generation_id, group.joined(joined).members.len()), (3, 1));
    assert_eq!(group.fetched("g", "t0", 0), 7);
}

/// Detects this bug: a group is not downgraded if its last member of the consumer protocol times out.
#[test]
fn group_is_downgraded_when_its_last_consumer_member_dies() {
    let mut group = Group::new();
    let classic = group.mix();
    for _ in 0..SESSION_MS / 5_000 {
        assert_eq!(group.heartbeat("g", 2, &classic), ErrorCode::None);
        group.advance(5_000);
    }
    assert_eq!(group.listed().unwrap(), "classic PreparingRebalance");
}

#[test]
fn failed_downgrade_is_written_again() {
    let mut group = Group::new();
    group.mix();
    group.append_error = Some(ErrorCode::NotEnoughReplicas);
    assert_eq!(group.call(&beat("x", -1)), Err(ErrorCode::CoordinatorNotAvailable));
    group.advance(1_000);
    let last_values: BTreeMap<_, _> = group.log.iter().map(|record| (&record.key, &record.value)).collect();
    let stored: Vec<u8> =
        last_values.iter().filter(|(_, value)| value.is_some()).map(|(key, _)| key[1]).collect();
    assert_eq!(stored, [2]);
}

#[test]
fn classic_members_keep_rebalancing_if_downgrades_are_disabled() {
    let mut group = Group::with(Settings {
        group_consumer_migration_policy: MigrationPolicy::Upgrade,
        ..Settings::default()
    });
    let classic = group.mix();
    group.call(&beat("x", -1)).unwrap();
    assert_eq!(group.heartbeat("g", 2, &classic), ErrorCode::RebalanceInProgress);
    assert_eq!(group.rejoin(&classic, &[0, 1]), (3, assignment(ALL, None)));
    assert_eq!(group.listed().unwrap(), "consumer Stable");
}

#[test]
fn classic_member_that_does_not_rejoin_is_removed() {
    let mut group = Group::new();
    let classic = group.start_classic(assignment(ALL, None));
    group.call(&join("x")).unwrap();
    for _ in 0..12 {
        assert_eq!(group.heartbeat("g", 1, &classic), ErrorCode::RebalanceInProgress);
        group.call(&beat("x", 2)).unwrap();
        group.advance(5_000);
    }
    assert_eq!(group.call(&beat("x", 2)), assigned(3, ALL));
}

/// Detects this bug: an upgrade leaves a `JoinGroup` or `SyncGroup` without a response.
#[test]
fn upgrade_completes_waiting_joins_and_keeps_the_partitions_of_cooperative_members() {
    let mut group = Group::new();
    let classic = group.start_classic(assignment(ALL, None));
    // The leader rejoins, and another member then interrupts that generation, which discards the assignments.
    group.join_classic(&classic, None, ALL);
    let waiting = group.join_classic("", Some("other"), &[]);
    assert!(group.response(waiting).is_none());
    assert_eq!(group.call(&join("x")), assigned(4, &[]));
    assert_eq!(error(group.joined(waiting).error_code), ErrorCode::RebalanceInProgress);
}

/// Detects this bug: an upgrade leaves a `JoinGroup` or `SyncGroup` without a response.
#[test]
fn upgrade_completes_a_sync_that_waits_for_the_leader() {
    let mut group = Group::new();
    let joins = ["i", "j"].map(|instance| group.join_classic("", Some(instance), &[]));
    group.advance(6_000);
    let mut joined = joins.map(|id| group.joined(id)).into_iter();
    let follower = joined.find(|response| response.member_id != response.leader).unwrap();
    let waiting = group.send_sync("g", 1, &follower.member_id, &[]);
    assert!(group.response(waiting).is_none());
    group.call(&join("x")).unwrap();
    assert_eq!(error(group.synced(waiting).error_code), ErrorCode::RebalanceInProgress);
}

/// Detects this bug: a load fails if compaction has removed the tombstone of an upgrade. The cleaner has removed the
/// upgrade's tombstone, but the load has already read the record before it.
#[test]
fn downgraded_group_loads_without_the_tombstone_of_its_upgrade() {
    let mut group = Group::new();
    let classic = group.mix();
    group.call(&beat("x", -1)).unwrap();
    let is_classic_tombstone = |record: &Record| record.key[1] == 2 && record.value.is_none();
    let position = group.log.iter().position(is_classic_tombstone).unwrap();
    group.log.remove(position);
    group.fail_over();
    group.advance(1);
    assert_eq!(group.listed().unwrap(), "classic PreparingRebalance");
    assert_eq!(group.heartbeat("g", 2, &classic), ErrorCode::RebalanceInProgress);
}

/// Detects this bug: an upgrade discards the user data of a custom assignor.
#[test]
fn upgrade_is_refused_without_disturbing_the_group() {
    let with_policy = |migration_policy| Settings {
        group_consumer_migration_policy: migration_policy,
        ..Settings::default()
    };
    for (config, assignment, cause) in [
        (Settings::default(), assignment(ALL, Some(Bytes::from_static(b"data"))), "user data"),
        (Settings::default(), Bytes::from_static(b"\0"), "malformed"),
        (with_policy(MigrationPolicy::Downgrade), assignment(ALL, None), "disabled"),
        (Settings { group_consumer_max_size: 1, ..Settings::default() }, assignment(ALL, None), "maximum"),
    ] {
        let mut group = Group::with(config);
        let classic = group.start_classic(assignment);
        let refused = group.send(&join("x"));
        assert!(group.received(refused).unwrap().error_message.as_ref().unwrap().contains(cause), "{cause}");
        assert_eq!(group.heartbeat("g", 1, &classic), ErrorCode::None);
        assert_eq!(group.listed().unwrap(), "classic Stable");
    }
}

#[test]
fn empty_groups_convert_under_any_policy() {
    let mut group = Group::with(Settings {
        group_consumer_migration_policy: MigrationPolicy::Disabled,
        ..Settings::default()
    });
    group.commit(&Commit { offset: 7, ..Commit::default() });
    assert_eq!(group.call(&join("a")), assigned(2, ALL));
    let refused = group.join_classic("", None, &[]);
    assert_eq!(error(group.joined(refused).error_code), ErrorCode::InconsistentGroupProtocol);
    group.call(&beat("a", -1)).unwrap();
    group.start_classic(assignment(ALL, None));
    group.assert_survives_failover();
    assert_eq!(group.fetched("g", "t0", 0), 7);
}

#[test]
fn static_classic_member_replaces_the_last_consumer_member_without_a_rebalance() {
    let mut group = Group::new();
    group.call(&as_instance("i", join("a"))).unwrap();
    group.call(&as_instance("i", beat("a", -2))).unwrap();
    let joined = group.join_classic("", Some("i"), &[]);
    let joined = group.joined(joined);
    let synced = group.send_sync("g", joined.generation_id, &joined.member_id, &[]);
    assert_eq!(group.synced(synced).assignment, assignment(ALL, None));
    assert_eq!(group.listed().unwrap(), "classic Stable");
    group.assert_survives_failover();
}

/// Detects this bug: a member keeps the partitions of a regex that it no longer uses, in a group that stays a consumer
/// group and in one that is downgraded.
#[test]
fn classic_successor_of_a_regex_member_does_not_get_its_partitions() {
    for (has_other_member, listed) in [(true, "consumer Assigning"), (false, "classic PreparingRebalance")] {
        let mut group = Group::assigning_every(5_000);
        group.set_topic("u", TopicId(2), 1);
        assert_eq!(group.call(&by_regex("u", as_instance("i", join("a")))), assigned(2, &[0]));
        if has_other_member {
            group.call(&join("x")).unwrap();
        }
        group.call(&as_instance("i", beat("a", -2))).unwrap();
        let joined = group.join_classic("", Some("i"), &[]);
        let joined = group.joined(joined);
        assert_eq!(group.listed().unwrap(), listed);
        if has_other_member {
            let synced = group.send_sync("g", joined.generation_id, &joined.member_id, &[]);
            assert_eq!(group.synced(synced).assignment, assignment(&[], None));
            assert_eq!(group.describe().members[0].subscribed_topic_regex.as_deref(), Some(""));
        }
    }
}

#[test]
fn leave_group_removes_a_static_consumer_member_by_its_instance_id() {
    let mut group = Group::new();
    group.call(&as_instance("i", join("a"))).unwrap();
    let left = group.send_leave("g", &[("", Some("i")), ("", Some("unknown"))]);
    let errors: Vec<_> = group.left(left).members.iter().map(|member| error(member.error_code)).collect();
    assert_eq!(errors, [ErrorCode::None, ErrorCode::UnknownMemberId]);
    assert_eq!(group.listed().unwrap(), "consumer Empty");
}

#[test]
fn leave_group_counts_a_repeated_member_once() {
    let mut group = Group::new();
    let id = "a".repeat(30_000);
    group.call(&as_instance("i", join(&id))).unwrap();
    group.call(&join("b")).unwrap();
    // A reason with the id for each entry would take 9 GB.
    let left = group.send_leave("g", &vec![("", Some("i")); 300_000]);
    assert_eq!((group.left(left).members.len(), group.member_ids()), (300_000, vec!["b".to_owned()]));
}

#[test]
fn upgrade_by_a_static_member_assigns_the_partitions_without_an_owner() {
    let mut group = Group::new();
    let joined = group.join_classic("", Some("i"), &[]);
    group.advance(3_000);
    assert_eq!(group.joined(joined).generation_id, 1);
    let successor = Request { server_assignor: None, ..as_instance("i", join("x")) };
    assert_eq!(group.call(&successor), assigned(2, ALL));
}

#[test]
fn failed_downgrade_waits_for_a_classic_record() {
    let mut group = Group::new();
    let classic = group.mix();
    group.append_error = Some(ErrorCode::NotEnoughReplicas);
    group.call(&beat("x", -1)).unwrap_err();
    group.join_classic(&classic, None, &[0, 1]);
    assert_eq!(group.listed().unwrap(), "classic CompletingRebalance");
    let before = group.log.len();
    group.advance(1_000);
    assert_eq!(group.log.len(), before);
    let assigned = assignment(ALL, Some(Bytes::new()));
    group.send_sync("g", 3, &classic, &[(&classic, str::from_utf8(&assigned).unwrap())]);
    group.advance(1_000);
    assert!(group.log.iter().any(|record| record.key[1] == 3 && record.value.is_none()));
    group.fail_over();
    assert_eq!(group.heartbeat("g", 3, &classic), ErrorCode::None);
}

#[test]
fn only_the_second_join_needs_a_subscription_and_its_errors_have_no_member_id() {
    let mut group = Group::of_two();
    let empty = Join { protocols: &[("range", b"")], ..Join::default() };
    let first = group.send_join(&empty);
    let first = group.joined(first);
    assert_eq!((first.error_code, first.member_id.is_empty()), (ErrorCode::MemberIdRequired.code(), false));
    let member_id = &first.member_id;
    for join in [Join { member_id, ..empty }, Join { member_id, protocol_type: "connect", ..Join::default() }]
    {
        let second = group.send_join(&join);
        let second = group.joined(second);
        assert_eq!(
            (second.error_code, &*second.member_id),
            (ErrorCode::InconsistentGroupProtocol.code(), "")
        );
    }
}

//! Changes of subscriptions, regexes, assignors and topics.

use super::*;

/// Detects this bug: partitions that are added to a topic are never assigned.
#[test]
fn added_partitions_and_a_recreated_topic_are_assigned() {
    let mut group = Group::new();
    group.call(&join("a")).unwrap();
    group.set_topic("t0", T0, 5);
    assert_eq!(group.call(&beat("a", 2)), assigned(3, &[0, 1, 2, 3, 4]));
    group.fail_over();
    group.set_topic("t0", TopicId(77), 1);
    assert_eq!(group.call(&beat("a", 3)), assigned(3, &[]));
    assert_eq!(group.call(&owning("a", 3, &[])), assigned(4, &[0]));
    assert_eq!(group.describe().members[0].assignment.topic_partitions[0].topic_id, TopicId(77));
}

/// Detects this bug: the assignment does not change after the members choose another assignor.
#[test]
fn switching_the_assignor_computes_a_new_target() {
    let mut group = Group::of_two();
    let uniform = |member| Request { server_assignor: Some("uniform".to_owned()), ..beat(member, 3) };
    assert_eq!(group.describe().assignor_name, "range");
    assert_eq!(group.call(&uniform("a")), Ok((4, None)));
    assert_eq!(group.call(&uniform("b")), Ok((4, None)));
    assert_eq!(group.describe().assignor_name, "uniform");
}

/// Detects this bug: the assignment does not change after the members choose another assignor. `uniform` moves the
/// first partitions to the new member, and `range` gives them to the lowest id.
#[test]
fn partitions_move_when_all_members_switch_to_another_assignor() {
    let mut group = Group::new();
    let with_uniform = |member| Request { server_assignor: Some("uniform".to_owned()), ..join(member) };
    let targets = |group: &Group| -> Vec<Vec<i32>> {
        let members = group.describe().members.into_iter();
        members.map(|mut member| member.target_assignment.topic_partitions.remove(0).partitions).collect()
    };
    for member in ["a", "b"] {
        group.call(&with_uniform(member)).unwrap();
    }
    assert_eq!(targets(&group), [[2, 3], [0, 1]]);
    for (member, epoch) in [("a", 2), ("b", 3)] {
        group.call(&Request { server_assignor: Some("range".to_owned()), ..beat(member, epoch) }).unwrap();
    }
    assert_eq!(targets(&group), [[0, 1], [2, 3]]);
}

#[test]
fn regex_is_resolved_with_the_join_and_again_after_a_new_topic() {
    let mut group = Group::new();
    assert_eq!(group.call(&by_regex("t", join("a"))), assigned(2, ALL));
    group.assert_survives_failover();
    assert_eq!(group.call(&beat("a", 2)), Ok((2, None)));
    group.set_topic("t1", TopicId(2), 1);
    group.advance(9_999);
    assert_eq!(group.call(&beat("a", 2)), Ok((2, None)));
    group.advance(1);
    assert_eq!(group.call(&beat("a", 2)), assigned(3, &[0, 1, 2, 3, 0]));
}

/// Detects this bug: a member keeps the partitions of a regex that it no longer uses.
#[test]
fn dropped_regex_revokes_its_partitions_before_the_next_target() {
    let mut group = Group::assigning_every(5_000);
    group.call(&by_regex("t", join("a"))).unwrap();
    let record_count = |group: &Group| group.log.iter().filter(|record| record.key[1] == 16).count();
    assert_eq!(group.call(&by_regex("", beat("a", 2))), assigned(2, &[]));
    assert_eq!((group.listed().unwrap().as_str(), record_count(&group)), ("consumer Assigning", 2));
    group.assert_survives_failover();
}

#[test]
fn regex_that_matches_too_many_topics_is_refused_or_keeps_its_topics() {
    let mut group = Group::new();
    group.call(&by_regex("t", join("a"))).unwrap();
    for number in 0..4_000 {
        group.set_topic(&format!("tt{number:0240}"), TopicId(100 + number), 1);
    }
    group.advance(10_000);
    assert_eq!(group.call(&beat("a", 2)), Ok((2, None)));
    assert_eq!(group.call(&by_regex("tt", join("b"))), Err(ErrorCode::PolicyViolation));
}

#[test]
fn static_member_does_not_inherit_its_predecessors_subscription() {
    let mut group = Group::new();
    group.set_topic("u", TopicId(2), 1);
    let by_regex = |id| Request {
        subscribed_topic_names: None,
        subscribed_topic_regex: Some("u".to_owned()),
        ..as_instance("i", join(id))
    };
    for (request, expected) in
        [(by_regex("a"), ("", "u")), (as_instance("i", join("b")), ("t0", "")), (by_regex("c"), ("", "u"))]
    {
        group.call(&request).unwrap();
        let member = group.describe().members.remove(0);
        let regex = member.subscribed_topic_regex.unwrap_or_default();
        assert_eq!((member.subscribed_topic_names.join(",").as_str(), regex.as_str()), expected);
        group.call(&as_instance("i", beat(&request.member_id, -2))).unwrap();
    }
}

#[test]
fn group_names_at_most_100_000_topics() {
    let mut group = Group::new();
    let naming = |id, numbers: std::ops::Range<u32>| Request {
        subscribed_topic_names: Some(numbers.map(|number| number.to_string()).collect()),
        ..join(id)
    };
    group.call(&naming("a", 0..60_000)).unwrap();
    assert_eq!(group.call(&naming("b", 50_000..100_001)), Err(ErrorCode::PolicyViolation));
    group.call(&naming("b", 50_000..100_000)).unwrap();
}

//! The `range` assignor. Its result equals Kafka's, and does not depend on the previous target.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use chronik_types::TopicId;

use super::subscriptions::Subscriptions;
use super::{Assignment, Subscriber};

pub(super) fn assign(
    members: &[Subscriber<'_>],
    partition_counts: &BTreeMap<TopicId, i32>,
) -> Vec<Assignment> {
    let mut order: Vec<usize> = (0..members.len()).collect();
    order.sort_by(|&a, &b| compare(&members[a], &members[b]));
    let subscriptions = Subscriptions::new(members, order, partition_counts);

    let mut targets = vec![Assignment::new(); members.len()];
    for (index, topic) in subscriptions.topics.iter().enumerate() {
        let subscribers = subscriptions.subscribers(index);
        let count = i32::try_from(subscribers.len()).unwrap_or(i32::MAX);
        let (share, extra) = (topic.partition_count / count, topic.partition_count % count);
        let mut start = 0;
        // Subscribers beyond the number of partitions get nothing.
        for (rank, &member) in (0..topic.partition_count).zip(subscribers) {
            let end = start + share + i32::from(rank < extra);
            targets[member].insert(topic.id, (start..end).collect());
            start = end;
        }
    }
    targets
}

/// Static members come first, by instance id, so that a restart does not change their ranges.
fn compare(a: &Subscriber<'_>, b: &Subscriber<'_>) -> Ordering {
    // Java compares strings by UTF-16 code unit.
    let [a_id, b_id] = [a, b].map(|member| member.instance_id.unwrap_or(member.member_id).encode_utf16());
    a.instance_id.is_none().cmp(&b.instance_id.is_none()).then_with(|| a_id.cmp(b_id))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::Assignor::Range;
    use super::super::testing::{Group, assignment, groups};

    #[test]
    fn topics_of_equal_size_are_co_partitioned_and_the_first_members_get_the_remainder() {
        let group = Group::new(&[5, 5, 1], vec![vec![0, 1, 2]; 3]);
        let expected = [
            assignment(&[(0, &[0, 1]), (1, &[0, 1]), (2, &[0])]),
            assignment(&[(0, &[2, 3]), (1, &[2, 3])]),
            assignment(&[(0, &[4]), (1, &[4])]),
        ];
        assert_eq!(group.assign(Range), expected);
    }

    #[test]
    fn each_topic_is_divided_among_its_own_subscribers() {
        let group = Group::new(&[3, 2], vec![vec![0], vec![], vec![0, 1]]);
        let expected = [assignment(&[(0, &[0, 1])]), assignment(&[]), assignment(&[(0, &[2]), (1, &[0, 1])])];
        assert_eq!(group.assign(Range), expected);
    }

    #[test]
    fn static_members_come_first_and_ids_are_ordered_as_in_java() {
        let ids =
            [("\u{ff5e}", None), ("\u{1f600}", None), ("a", None), ("b", Some("z2")), ("c", Some("z10"))];
        let mut group = Group::new(&[5], vec![vec![0]; 5]);
        for (member, (member_id, instance_id)) in group.members.iter_mut().zip(ids) {
            member.id = member_id.to_owned();
            member.instance_id = instance_id;
        }
        assert_eq!(group.assign(Range), [4, 3, 2, 1, 0].map(|partition| assignment(&[(0, &[partition])])));
    }

    proptest! {
        #[test]
        fn the_result_is_complete_and_ignores_previous_targets_and_input_order(mut group in groups()) {
            let mut targets = group.assign(Range);
            group.assert_complete(&targets);

            group.members.reverse();
            group.set_targets(&vec![assignment(&[]); targets.len()]);
            targets.reverse();
            prop_assert_eq!(group.assign(Range), targets);
        }
    }
}

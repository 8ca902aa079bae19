//! The partition assignors that a member runs when it is the group leader.

use std::collections::{BTreeMap, BTreeSet};

use chronik_protocol::messages::ConsumerProtocolSubscription;
use chronik_types::TopicPartition;

const ROUND_ROBIN: &str = "roundrobin";
const COOPERATIVE: &str = "cooperative-sticky";
/// The supported assignors, in order of preference. They include the defaults of the Java client and librdkafka.
pub(super) const ASSIGNORS: [&str; 3] = ["range", ROUND_ROBIN, COOPERATIVE];

/// Assigns the partitions to the members, which must be in a stable order. Returns each member's partitions, sorted.
///
/// The cooperative protocol gets the round-robin assignment without the partitions that another member still owns.
/// That member revokes them and rejoins, and the next round assigns them.
pub(super) fn assign(
    assignor: &str,
    members: &[ConsumerProtocolSubscription],
    partition_counts: &BTreeMap<String, usize>,
) -> Vec<Vec<TopicPartition>> {
    let mut assigned = vec![Vec::new(); members.len()];
    let mut turn = 0;
    for (topic, count) in partition_counts {
        let subscribers: Vec<usize> =
            (0..members.len()).filter(|it| members[*it].topics.contains(topic)).collect();
        let Some(first) = subscribers.first() else { continue };
        let owners: Vec<usize> = if [ROUND_ROBIN, COOPERATIVE].contains(&assignor) {
            let next = |_| {
                let owner = *subscribers.iter().find(|member| **member >= turn).unwrap_or(first);
                turn = owner + 1;
                owner
            };
            (0..*count).map(next).collect()
        } else {
            let share = |rank| count / subscribers.len() + usize::from(rank < count % subscribers.len());
            subscribers.iter().enumerate().flat_map(|(rank, member)| vec![*member; share(rank)]).collect()
        };
        for (partition, owner) in (0..).zip(owners) {
            assigned[owner].push(TopicPartition::new(topic.as_str(), partition));
        }
    }
    if assignor == COOPERATIVE {
        let owned: Vec<BTreeSet<TopicPartition>> = members.iter().map(owned_partitions).collect();
        for (partitions, own) in assigned.iter_mut().zip(&owned) {
            partitions.retain(|id| own.contains(id) || !owned.iter().any(|other| other.contains(id)));
        }
    }
    assigned
}

fn owned_partitions(member: &ConsumerProtocolSubscription) -> BTreeSet<TopicPartition> {
    let topics = member.owned_partitions.iter();
    topics
        .flat_map(|it| it.partitions.iter().map(|index| TopicPartition::new(it.topic.as_str(), *index)))
        .collect()
}

#[cfg(test)]
mod tests {
    use chronik_protocol::messages::consumer_protocol_subscription::TopicPartition as Owned;

    use super::*;

    #[test]
    fn each_partition_goes_to_one_subscriber() {
        let member = |topics: &[&str], partitions: Vec<i32>| ConsumerProtocolSubscription {
            topics: topics.iter().map(ToString::to_string).collect(),
            owned_partitions: vec![Owned { topic: "a".to_owned(), partitions }],
            ..ConsumerProtocolSubscription::default()
        };
        let members = [member(&["a", "b"], vec![0, 1, 2]), member(&["a"], vec![]), member(&["gone"], vec![])];
        let counts = [("a".to_owned(), 3), ("b".to_owned(), 1), ("unread".to_owned(), 1)].into();
        for (assignor, expected) in [
            ("range", ["a-0 a-1 b-0", "a-2", ""]),
            (ROUND_ROBIN, ["a-0 a-2 b-0", "a-1", ""]),
            (COOPERATIVE, ["a-0 a-2 b-0", "", ""]),
        ] {
            let names =
                |ids: &Vec<TopicPartition>| ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
            let assigned: Vec<String> = assign(assignor, &members, &counts).iter().map(names).collect();
            assert_eq!(assigned, expected, "{assignor}");
        }
    }
}

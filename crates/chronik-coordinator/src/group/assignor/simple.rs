//! The `simple` assignor of share groups: every member gets a partition, and every partition a member.
//!
//! Topics with the same subscribers form a pool. If a pool has more members than partitions, each partition goes to the
//! same number of members. Members keep their partitions as far as an even spread allows.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use chronik_types::TopicId;

use super::{Assignment, Subscriber};

/// Returns the new target of each member, in the order of `members`. `partitions` are those that may be assigned.
pub(crate) fn assign(members: &[Subscriber<'_>], partitions: &Assignment) -> Vec<Assignment> {
    let mut subscribers: BTreeMap<TopicId, Vec<usize>> = BTreeMap::new();
    for (at, member) in members.iter().enumerate() {
        for topic_id in member.topics {
            subscribers.entry(*topic_id).or_default().push(at);
        }
    }
    let mut pools: BTreeMap<Vec<usize>, Vec<(TopicId, i32)>> = BTreeMap::new();
    for (topic_id, subscribers) in subscribers {
        let indexes = partitions.get(&topic_id).into_iter().flatten();
        pools.entry(subscribers).or_default().extend(indexes.map(|index| (topic_id, *index)));
    }
    let mut targets = vec![Assignment::new(); members.len()];
    for (subscribers, pool) in pools.into_iter().filter(|(_, pool)| !pool.is_empty()) {
        assign_pool(members, subscribers, &pool, &mut targets);
    }
    targets
}

fn assign_pool(
    members: &[Subscriber<'_>],
    mut subscribers: Vec<usize>,
    pool: &[(TopicId, i32)],
    targets: &mut [Assignment],
) {
    let sharing = subscribers.len().div_ceil(pool.len());
    let mut vacancies: BTreeMap<(TopicId, i32), usize> =
        pool.iter().map(|partition| (*partition, sharing)).collect();
    let previous = |at: usize| {
        members[at]
            .target
            .iter()
            .flat_map(|(topic_id, indexes)| indexes.iter().map(|index| (*topic_id, *index)))
    };
    // The larger shares go to the members with the least from other pools, and then to those that have the most here.
    subscribers.sort_by_cached_key(|at| {
        let from_other_pools: usize = targets[*at].values().map(BTreeSet::len).sum();
        (from_other_pools, std::cmp::Reverse(previous(*at).filter(|it| vacancies.contains_key(it)).count()))
    });
    let total = sharing * pool.len();
    let share = |rank| total / subscribers.len() + usize::from(rank < total % subscribers.len());
    let mut unfilled = Vec::new();
    for (rank, at) in subscribers.iter().enumerate() {
        let mut missing = share(rank);
        for (topic_id, index) in previous(*at) {
            if let Some(vacant) =
                vacancies.get_mut(&(topic_id, index)).filter(|vacant| 0 < **vacant && 0 < missing)
            {
                (*vacant, missing) = (*vacant - 1, missing - 1);
                targets[*at].entry(topic_id).or_default().insert(index);
            }
        }
        unfilled.push((*at, missing));
    }
    // The partitions with the fewest members come first. Equal indexes are neighbours, so a member gets several topics.
    let mut open: Vec<_> = vacancies.into_iter().filter(|(_, vacant)| 0 < *vacant).collect();
    open.sort_by_key(|((_, index), vacant)| (std::cmp::Reverse(*vacant), *index));
    let mut open = VecDeque::from(open);
    for (at, missing) in unfilled {
        for _ in 0..missing {
            let is_new = |((topic_id, index), _): &((TopicId, i32), usize)| {
                targets[at].get(topic_id).is_none_or(|indexes| !indexes.contains(index))
            };
            let Some(((topic_id, index), vacant)) =
                open.iter().position(is_new).and_then(|it| open.remove(it))
            else {
                break;
            };
            targets[at].entry(topic_id).or_default().insert(index);
            if 1 < vacant {
                open.push_back(((topic_id, index), vacant - 1));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(
        subscriptions: &[&[TopicId]],
        previous: &[Assignment],
        partitions: &Assignment,
    ) -> Vec<Assignment> {
        let none = Assignment::new();
        let member =
            |(at, topics): (usize, &&[TopicId])| (topics.to_vec(), previous.get(at).unwrap_or(&none));
        let members: Vec<_> = subscriptions.iter().enumerate().map(member).collect();
        let members: Vec<_> = members
            .iter()
            .map(|(topics, target)| Subscriber { member_id: "", instance_id: None, topics, target })
            .collect();
        assign(&members, partitions)
    }

    fn size(assignment: &Assignment) -> usize {
        assignment.values().map(BTreeSet::len).sum()
    }

    #[test]
    fn every_member_and_partition_is_used_evenly_as_the_group_grows_and_shrinks() {
        let topic: &[TopicId] = &[TopicId(1)];
        for partition_count in 1..=9 {
            let partitions = Assignment::from([(TopicId(1), (0..partition_count).collect())]);
            let mut targets = Vec::new();
            for member_count in (1..=20).chain((1..20).rev()) {
                targets = run(&vec![topic; member_count], &targets, &partitions);
                let sizes: BTreeSet<_> = targets.iter().map(size).collect();
                assert!(
                    !sizes.contains(&0) && sizes.last().unwrap() - sizes.first().unwrap() <= 1,
                    "{targets:?}"
                );
                let covered: BTreeSet<_> =
                    targets.iter().flat_map(|it| it.values().flatten().copied()).collect();
                assert_eq!(covered, partitions[&TopicId(1)]);
            }
        }
    }

    #[test]
    fn a_join_moves_only_the_new_members_share() {
        let topic: &[TopicId] = &[TopicId(1)];
        let partitions = Assignment::from([(TopicId(1), (0..12).collect())]);
        let before = run(&[topic; 3], &[], &partitions);
        let after = run(&[topic; 4], &before, &partitions);
        for (before, after) in before.iter().zip(&after) {
            assert!(after[&TopicId(1)].is_subset(&before[&TopicId(1)]) && size(after) == 3, "{after:?}");
        }
    }

    #[test]
    fn members_get_only_their_own_topics_and_only_initialized_partitions() {
        let (a, b, c) = (TopicId(1), TopicId(2), TopicId(3));
        let partitions = Assignment::from([(a, BTreeSet::from([0, 1])), (b, BTreeSet::from([1]))]);
        let targets = run(&[&[a], &[a, b], &[c]], &[], &partitions);
        assert_eq!(targets.iter().map(size).collect::<Vec<_>>(), [1, 2, 0]);
        assert_eq!(targets[1][&b], BTreeSet::from([1]));
    }
}

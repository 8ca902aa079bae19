//! Groups for the tests of the assignors. Topics are numbered from 0.

use std::collections::{BTreeMap, BTreeSet};

use chronik_types::TopicId;
use proptest::collection::{btree_map, btree_set, vec};
use proptest::prelude::*;

use super::{Assignment, Assignor, Subscriber};

#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) id: String,
    pub(super) instance_id: Option<&'static str>,
    pub(super) topics: Vec<TopicId>,
    pub(super) target: Assignment,
}

#[derive(Clone, Debug)]
pub(super) struct Group {
    pub(super) partition_counts: BTreeMap<TopicId, i32>,
    pub(super) members: Vec<Member>,
}

impl Group {
    pub(super) fn new(partition_counts: &[i32], subscriptions: Vec<Vec<u128>>) -> Self {
        let partition_counts = (0..).map(TopicId).zip(partition_counts.iter().copied()).collect();
        let mut group = Self { partition_counts, members: Vec::new() };
        for topics in subscriptions {
            group.join(topics);
        }
        group
    }

    pub(super) fn join(&mut self, topics: Vec<u128>) {
        self.members.push(Member {
            id: format!("member-{:05}", self.members.len()),
            instance_id: None,
            topics: topics.into_iter().map(TopicId).collect(),
            target: Assignment::new(),
        });
    }

    pub(super) fn set_targets(&mut self, targets: &[Assignment]) {
        for (member, target) in self.members.iter_mut().zip(targets) {
            member.target.clone_from(target);
        }
    }

    pub(super) fn subscribers(&self) -> Vec<Subscriber<'_>> {
        self.members
            .iter()
            .map(|member| Subscriber {
                member_id: &member.id,
                instance_id: member.instance_id,
                topics: &member.topics,
                target: &member.target,
            })
            .collect()
    }

    pub(super) fn assign(&self, assignor: Assignor) -> Vec<Assignment> {
        super::assign(assignor, &self.subscribers(), &self.partition_counts)
    }

    /// Asserts that each partition of a subscribed topic has exactly one owner, which subscribes to it.
    pub(super) fn assert_complete(&self, targets: &[Assignment]) {
        assert_eq!(targets.len(), self.members.len());
        for (member, target) in self.members.iter().zip(targets) {
            assert!(
                target.iter().all(|(id, set)| member.topics.binary_search(id).is_ok() && !set.is_empty())
            );
        }
        let mut assigned: Vec<_> = targets.iter().flat_map(partitions).collect();
        assigned.sort_unstable();
        let expected: Vec<_> = self
            .partition_counts
            .iter()
            .filter(|(id, _)| self.members.iter().any(|member| member.topics.binary_search(id).is_ok()))
            .flat_map(|(&id, &count)| (0..count).map(move |partition| (id, partition)))
            .collect();
        assert_eq!(assigned, expected);
    }
}

pub(super) fn assignment(topics: &[(u128, &[i32])]) -> Assignment {
    topics.iter().map(|&(id, partitions)| (TopicId(id), partitions.iter().copied().collect())).collect()
}

pub(super) fn partitions(target: &Assignment) -> impl Iterator<Item = (TopicId, i32)> {
    target.iter().flat_map(|(&id, set)| set.iter().map(move |&partition| (id, partition)))
}

/// Small groups. Their targets include unknown, unsubscribed and duplicate partitions.
pub(super) fn groups() -> impl Strategy<Value = Group> {
    let target = btree_map((0..6_u128).prop_map(TopicId), btree_set(-1..20, 1..12), 0..5);
    let members = vec((btree_set(0..6_u128, 0..5), target), 0..9);
    (vec(-1..20, 0..6), members, any::<bool>()).prop_map(|(counts, members, equal)| {
        let (mut subscriptions, targets): (Vec<BTreeSet<u128>>, Vec<Assignment>) =
            members.into_iter().unzip();
        if equal && let Some(first) = subscriptions.first().cloned() {
            subscriptions.fill(first);
        }
        let mut group = Group::new(&counts, subscriptions.into_iter().map(Vec::from_iter).collect());
        group.set_targets(&targets);
        group
    })
}

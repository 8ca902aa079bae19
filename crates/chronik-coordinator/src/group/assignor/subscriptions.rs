//! The subscribers of each topic. Members and topics are identified by their indexes.

use std::collections::BTreeMap;
use std::ptr;

use chronik_types::TopicId;

use super::Subscriber;

#[derive(Clone, Copy)]
pub(super) struct Topic {
    pub(super) id: TopicId,
    /// Always positive.
    pub(super) partition_count: i32,
}

pub(super) struct Subscriptions {
    /// The topics that have partitions and subscribers, sorted by id.
    pub(super) topics: Vec<Topic>,
    subscribers: Subscribers,
}

enum Subscribers {
    /// All topics have these subscribers.
    Shared(Vec<usize>),
    PerTopic(Vec<Vec<usize>>),
}

impl Subscriptions {
    /// Lists the subscribers of each topic in `order`, which holds the indexes of `members`.
    pub(super) fn new(
        members: &[Subscriber<'_>],
        mut order: Vec<usize>,
        partition_counts: &BTreeMap<TopicId, i32>,
    ) -> Self {
        let topic = |&id: &TopicId| {
            let partition_count = *partition_counts.get(&id)?;
            (partition_count > 0).then_some(Topic { id, partition_count })
        };
        order.retain(|&member| !members[member].topics.is_empty());
        let first = order.first().map_or(&[][..], |&member| members[member].topics);
        if order.iter().map(|&member| members[member].topics).all(|ids| ptr::eq(ids, first) || ids == first) {
            return Self {
                topics: first.iter().filter_map(topic).collect(),
                subscribers: Subscribers::Shared(order),
            };
        }

        let topics: Vec<Topic> = partition_counts.keys().filter_map(topic).collect();
        let mut lists = vec![Vec::new(); topics.len()];
        for member in order {
            let mut next = 0;
            for id in members[member].topics {
                // Both lists are sorted, so a large subscription rarely needs a search.
                if let Some(index) = find(&topics, *id, next) {
                    lists[index].push(member);
                    next = index + 1;
                }
            }
        }
        let (topics, lists) = topics.into_iter().zip(lists).filter(|(_, list)| !list.is_empty()).unzip();
        Self { topics, subscribers: Subscribers::PerTopic(lists) }
    }

    /// The subscribers of a topic. Never empty.
    pub(super) fn subscribers(&self, topic: usize) -> &[usize] {
        match &self.subscribers {
            Subscribers::Shared(list) => list,
            Subscribers::PerTopic(lists) => &lists[topic],
        }
    }

    /// The subscribers, if there are topics and all have the same ones.
    pub(super) fn shared_subscribers(&self) -> Option<&[usize]> {
        match &self.subscribers {
            Subscribers::Shared(list) => (!self.topics.is_empty()).then_some(list),
            Subscribers::PerTopic(lists) => {
                let (first, others) = lists.split_first()?;
                others.iter().all(|list| list == first).then_some(first)
            }
        }
    }

    pub(super) fn index_of(&self, id: TopicId) -> Option<usize> {
        find(&self.topics, id, 0)
    }
}

fn find(topics: &[Topic], id: TopicId, guess: usize) -> Option<usize> {
    if topics.get(guess).is_some_and(|topic| topic.id == id) {
        return Some(guess);
    }
    topics.binary_search_by_key(&id, |topic| topic.id).ok()
}

//! Finds the changes for which a stable group of consumers needs a rebalance that none of its members would start (ADR 108).
//!
//! Kafka leaves this to the group leader. But some leaders watch only their own topics, some watch none, and a static member
//! that restarts does not know what has changed meanwhile.
//!
//! An assignor may leave partitions unassigned on purpose. So the group remembers the partitions that it has *offered* to its
//! leader, and rebalances for each other one at most twice. That is not stored: a new coordinator offers them again. A leader may
//! also drop a partition because an isolated broker has not heard of it, so one that has lost its owner gets another rebalance.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use chronik_protocol::messages::{ConsumerProtocolAssignment, ConsumerProtocolSubscription};
use chronik_types::log_event::RebalanceCause;
use chronik_types::{MonotonicMs, TopicId};

use super::{Group, Member, subscription};
use crate::group::catalog::SharedCatalog;
use crate::group::config::UNASSIGNED_GRACE_MS;
use crate::group::consumer::embedded::read;
use crate::group::env::Env;
use crate::group::rebalance::Trigger;

/// How much later than a member the coordinator may learn of a partition.
const RECENT_JOIN_MS: u64 = 10_000;

/// How long a partition may lack the owner that it had. By then, an isolated broker is fenced, and a cooperative rebalance complete.
const DROPPED_GRACE_MS: u64 = 10_000;

/// The id and partition count of a subscribed topic, as far as it was offered to the leader.
pub(super) type Offered = Option<(TopicId, i32)>;

/// The checks that heartbeats have made.
#[derive(Clone, Debug, Default)]
pub(super) struct TopicWatch {
    /// The catalog version of the last check.
    version: Option<u64>,
    /// The end of the time in which members may react to a new partition themselves.
    deadline: Option<MonotonicMs>,
    /// The first heartbeat since a member has joined, or since this coordinator has loaded the group.
    joined_at: Option<MonotonicMs>,
    /// The subscribed topics at the last rebalance that was no offer.
    tried: Vec<Offered>,
    /// Whether a generation has assigned all partitions since the last rebalance for a dropped one.
    was_complete: bool,
    /// The time of that rebalance.
    dropped_deadline: Option<MonotonicMs>,
}

impl Group {
    /// Reads the subscriptions of a new generation. A topic that is new to the group counts as offered if the leader
    /// subscribes to it. Otherwise, the leader may assign it from outdated metadata, and never look again.
    pub(super) fn update_subscribed_topics(&mut self, catalog: &SharedCatalog) {
        let before = self.subscribed_topics.take().unwrap_or_default();
        self.subscribed_topics = self.compute_subscribed_topics();
        let leader = self.leader.as_deref().and_then(|id| self.member(id)).zip(self.protocol_name.as_deref());
        let watched = leader.and_then(|(it, protocol)| topics_of(&it.metadata(protocol))).unwrap_or_default();
        for (name, offered) in self.subscribed_topics.iter_mut().flatten() {
            let first = || catalog.topic(name).filter(|_| watched.contains(name));
            *offered = before.get(name).copied().unwrap_or_else(first);
        }
        let TopicWatch { tried, was_complete, .. } = std::mem::take(&mut self.topic_watch);
        self.topic_watch = TopicWatch { tried, was_complete, ..TopicWatch::default() };
    }

    /// Starts a rebalance if a new or dropped partition has stayed unassigned. Call this for each heartbeat in the Stable state.
    pub(crate) fn watch_topics(&mut self, env: &mut Env<'_>) {
        let (catalog, now) = (&env.config.catalog, env.now.monotonic);
        let joined_at = *self.topic_watch.joined_at.get_or_insert(now);
        if let Some(trigger) = self.dropped_partition_trigger(catalog, now) {
            self.prepare_rebalance(env, &trigger);
            return;
        }
        if self.topic_watch.deadline.take_if(|deadline| *deadline <= now).is_some() {
            if let Some(trigger) = self.offer_partitions(catalog) {
                self.prepare_rebalance(env, &trigger);
            }
            return;
        }
        let version = catalog.version();
        if self.topic_watch.version.replace(version) == Some(version) {
            return;
        }
        let Some(trigger) = self.new_partition_trigger(catalog) else {
            self.topic_watch.deadline = None;
            return self.mark_offered(catalog);
        };
        // A member may have joined for this partition before the leader or the coordinator has seen it. This rebalance is no
        // offer, because the leader's metadata may stay outdated for minutes.
        let topics: Vec<_> =
            self.subscribed_topics.iter().flatten().map(|(name, _)| catalog.topic(name)).collect();
        if now.since_ms(joined_at) <= RECENT_JOIN_MS && self.topic_watch.tried != topics {
            self.topic_watch.tried = topics;
            self.prepare_rebalance(env, &trigger);
        } else {
            self.topic_watch.deadline.get_or_insert(now.plus_ms(UNASSIGNED_GRACE_MS));
        }
    }

    /// The reason to rebalance after a member has joined the stable group unchanged, if there is one.
    pub(crate) fn check_rejoin(&mut self, catalog: &SharedCatalog) -> Option<Trigger> {
        self.topic_watch.joined_at = None;
        self.offer_partitions(catalog)
    }

    /// Marks all partitions as offered. Returns the reason to rebalance if a new one is unassigned.
    fn offer_partitions(&mut self, catalog: &SharedCatalog) -> Option<Trigger> {
        let trigger = self.new_partition_trigger(catalog);
        self.mark_offered(catalog);
        trigger
    }

    /// The reason to rebalance after the static member `before` has restarted as `id`, if there is one. Other metadata, such as
    /// an assignor's user data, changes with every restart.
    pub(crate) fn check_restart(
        &mut self,
        catalog: &SharedCatalog,
        before: &Member,
        id: &str,
    ) -> Option<Trigger> {
        self.subscribed_topics.as_ref()?;
        let protocol_name = self.protocol_name.as_deref()?;
        let (old, new) = (before.metadata(protocol_name), self.member(id)?.metadata(protocol_name));
        let change = if topics_of(&old) != topics_of(&new) {
            "with other topics"
        } else if self.has_unreleased_partition(&old) {
            "before it released its revoked partitions"
        } else {
            return self.check_rejoin(catalog);
        };
        Some(Trigger::new(RebalanceCause::Subscription, format!("static member {id} restarted {change}")))
    }

    /// Whether a cooperative assignor withholds a partition until the owner with this subscription rejoins (KIP-429).
    fn has_unreleased_partition(&self, subscription: &Bytes) -> bool {
        let owned = read::<ConsumerProtocolSubscription>(subscription).unwrap_or_default().owned_partitions;
        let topics = owned.iter().filter(|it| self.is_subscribed_to(&it.topic));
        self.find_unassigned(topics.flat_map(|it| it.partitions.iter().map(|index| (&*it.topic, *index))))
            .is_some()
    }

    /// The reason to rebalance if a partition that was not offered is unassigned.
    fn new_partition_trigger(&self, catalog: &SharedCatalog) -> Option<Trigger> {
        self.unassigned_trigger(catalog, |offered_count, count| offered_count..count)
    }

    /// The reason to rebalance if an offered partition has stayed unassigned, although an earlier generation has assigned all.
    fn dropped_partition_trigger(&mut self, catalog: &SharedCatalog, now: MonotonicMs) -> Option<Trigger> {
        let is_new_generation = self.topic_watch.version.is_none();
        if is_new_generation && self.unassigned_trigger(catalog, |_, count| 0..count).is_none() {
            self.topic_watch.was_complete = true;
        } else if is_new_generation && self.topic_watch.was_complete {
            self.topic_watch.dropped_deadline = Some(now.plus_ms(DROPPED_GRACE_MS));
        }
        self.topic_watch.dropped_deadline.take_if(|deadline| *deadline <= now)?;
        let trigger = self.unassigned_trigger(catalog, |offered_count, _| 0..offered_count)?;
        self.topic_watch.was_complete = false;
        Some(trigger)
    }

    /// The reason to rebalance if a partition is unassigned. `select` gets a topic's offered and current partition counts.
    fn unassigned_trigger(
        &self,
        catalog: &SharedCatalog,
        select: fn(i32, i32) -> Range<i32>,
    ) -> Option<Trigger> {
        let selected = self.subscribed_topics.iter().flatten().filter_map(|(name, offered)| {
            let (id, count) = catalog.topic(name)?;
            let offered_count =
                offered.filter(|(offered_id, _)| *offered_id == id).map_or(0, |(_, count)| count);
            Some(select(offered_count, count).map(|index| (name.as_str(), index)))
        });
        let (topic, index) = self.find_unassigned(selected.flatten())?;
        Some(Trigger::new(RebalanceCause::Other, format!("no member is assigned {topic}-{index}")))
    }

    /// The first of `partitions` that no member is assigned. `None` if an assignment is unreadable.
    fn find_unassigned<'a>(
        &self,
        partitions: impl Iterator<Item = (&'a str, i32)>,
    ) -> Option<(&'a str, i32)> {
        let mut partitions = partitions.peekable();
        partitions.peek()?;
        let assignments = self.members().map(|member| &member.assignment).filter(|bytes| !bytes.is_empty());
        let assignments: Vec<ConsumerProtocolAssignment> = assignments.map(read).collect::<Option<_>>()?;
        let topics = assignments.iter().flat_map(|assignment| &assignment.assigned_partitions);
        let assigned: BTreeSet<(&str, i32)> =
            topics.flat_map(|it| it.partitions.iter().map(|index| (it.topic.as_str(), *index))).collect();
        partitions.find(|partition| !assigned.contains(partition))
    }

    fn mark_offered(&mut self, catalog: &SharedCatalog) {
        for (name, offered) in self.subscribed_topics.iter_mut().flatten() {
            *offered = catalog.topic(name);
        }
    }
}

fn topics_of(subscription: &[u8]) -> Option<BTreeSet<String>> {
    let mut topics = BTreeSet::new();
    subscription::read_topics(subscription, &mut topics).map(|()| topics)
}

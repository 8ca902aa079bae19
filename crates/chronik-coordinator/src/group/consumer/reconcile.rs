//! Moves one member towards its target, so that no partition has two owners (GROUP-3).
//!
//! A member first gives up the partitions that are not in its target, and stays in its epoch until it confirms that.
//! It then enters the target's epoch, and receives each missing partition once no other member holds it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::ConsumerGroup;
use super::member::{Current, Held, Member, MemberState, Partition, partitions_of};
use crate::group::env::Env;

impl ConsumerGroup {
    /// Takes the next step for a member. `owned` is its list of partitions; without one, it holds all that it was given.
    /// Returns whether its assigned partitions have changed.
    pub(super) fn reconcile(
        &mut self,
        env: &mut Env<'_>,
        id: &Arc<str>,
        owned: Option<&BTreeSet<Partition>>,
        has_new_subscription: bool,
    ) -> bool {
        let Some(member) = self.members.get(id) else { return false };
        let current = &member.current;
        let owns_any = |held: &Held| held.keys().any(|it| owned.is_none_or(|owned| owned.contains(it)));
        let may_advance = match current.state {
            MemberState::Stable => current.epoch != self.assignment_epoch,
            MemberState::Unrevoked => !owns_any(&current.revoking),
            MemberState::Unreleased | MemberState::Unknown => true,
        };
        if !may_advance && !has_new_subscription {
            return false;
        }
        let subscribed = self.subscribed_ids(&member.metadata);
        let is_subscribed = |(topic_id, _): &Partition| subscribed.binary_search(topic_id).is_ok();
        let is_in_target = |(topic_id, index): &Partition| {
            member.target.get(topic_id).is_some_and(|all| all.contains(index))
        };
        let (assigned, mut revoking): (Held, Held) = (current.assigned.iter()).partition(|(partition, _)| {
            is_subscribed(partition) && (!may_advance || is_in_target(partition))
        });
        if !may_advance {
            revoking.extend(&current.revoking);
        }
        let mut next = Current { assigned, revoking: Held::new(), ..*current };
        if owns_any(&revoking) {
            (next.state, next.revoking) = (MemberState::Unrevoked, revoking);
        } else if may_advance {
            self.advance(member, &mut next, partitions_of(&member.target).filter(is_subscribed));
        }
        // Only a confirmed revocation restarts the timer, so new targets cannot keep a blocked member in the group.
        if member.metadata.classic.is_none() && (may_advance || current.state != next.state) {
            if next.state == MemberState::Unrevoked {
                self.start_rebalance_timer(env, id);
            } else {
                env.timers.cancel(&self.rebalance_timer(id));
            }
        }
        let is_changed = !next.assigned.keys().eq(current.assigned.keys());
        self.set_current(id, next);
        if is_changed {
            self.rebalanced_at = env.now.monotonic;
        }
        is_changed
    }

    /// Enters the target's epoch, with the partitions of `target` that no other member holds.
    fn advance(&self, member: &Member, next: &mut Current, target: impl Iterator<Item = Partition>) {
        if next.epoch != self.assignment_epoch {
            (next.previous_epoch, next.epoch) = (next.epoch, self.assignment_epoch);
        }
        next.state = MemberState::Stable;
        for partition in target {
            if next.assigned.contains_key(&partition) {
                continue;
            }
            if self.is_held_by_other(member, partition) {
                next.state = MemberState::Unreleased;
            } else {
                next.assigned.insert(partition, self.assignment_epoch);
            }
        }
    }

    /// Whether another member holds a partition that is not assigned to this one.
    pub(super) fn is_held_by_other(&self, member: &Member, partition: Partition) -> bool {
        let own_count = usize::from(member.current.revoking.contains_key(&partition));
        self.holders.0.get(&partition).is_some_and(|count| own_count < *count)
    }
}

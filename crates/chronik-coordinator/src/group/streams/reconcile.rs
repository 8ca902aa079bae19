//! Moves one member towards its target, so that no task is active on two members or is twice in one process.
//!
//! A member first gives up the tasks that are not in its target, and stays behind the target's epoch until it confirms
//! that. It then enters that epoch, and receives each missing task once it is free. A task whose role changes stays
//! with the member, which keeps its state.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::StreamsGroup;
use super::member::{Current, Held, Member, MemberState, Role, Task, Tasks};
use crate::group::env::Env;
use crate::group::modern::epochs::{next_epoch, precedes};

impl StreamsGroup {
    /// Takes the next step for a member. `owned` is its list of tasks; without one, it holds all that it was given.
    /// Returns whether its assigned tasks have changed.
    pub(super) fn reconcile(&mut self, env: &mut Env<'_>, id: &Arc<str>, owned: Option<&Tasks>) -> bool {
        let Some(member) = self.members.get(id) else { return false };
        let current = &member.current;
        let may_advance = match current.state {
            MemberState::Stable => current.epoch != self.assignment_epoch,
            MemberState::Unrevoked => is_revoked(current, owned),
            MemberState::Unreleased | MemberState::Unknown => true,
        };
        if !may_advance {
            return false;
        }
        let mut next = without_surplus(member);
        let epoch = if is_revoked(&next, owned) {
            next.revoking.clear();
            self.grant_free_tasks(member, &mut next);
            env.timers.cancel(&self.rebalance_timer(id));
            self.assignment_epoch
        } else {
            next.state = MemberState::Unrevoked;
            self.start_rebalance_timer(env, id);
            // A new epoch makes commits for the tasks of a confirmed revocation stale.
            let has_confirmed =
                current.state == MemberState::Unrevoked && precedes(current.epoch, self.assignment_epoch);
            if has_confirmed { next_epoch(current.epoch) } else { current.epoch }
        };
        if epoch != next.epoch {
            (next.previous_epoch, next.epoch) = (next.epoch, epoch);
        }
        let is_changed = !next.roles().eq(current.roles());
        self.set_current(id, next);
        if is_changed {
            self.rebalanced_at = env.now.monotonic;
        }
        is_changed
    }

    /// Adds the tasks of the member's target that are free, and sets its state.
    fn grant_free_tasks(&self, member: &Member, next: &mut Current) {
        next.state = MemberState::Stable;
        for (task, role) in &member.target {
            if next.assigned.get(task).is_some_and(|held| held.role == *role) {
                continue;
            }
            if self.is_free(member, task, *role) {
                next.assigned.insert(task.clone(), Held::new(*role, self.assignment_epoch));
            } else {
                next.state = MemberState::Unreleased;
            }
        }
    }

    /// Whether no other member of the same process has a task, and no other member runs it if `role` is active.
    fn is_free(&self, Member { metadata, current, .. }: &Member, task: &Task, role: Role) -> bool {
        let active_count = self.active_holders.0.get(task).copied().unwrap_or(0);
        let is_active_elsewhere = usize::from(current.active_since(task).is_some()) < active_count;
        !(role == Role::Active && is_active_elsewhere)
            && self.count_in_process(&metadata.process_id, task) <= current.entries(task).count()
    }
}

/// Splits a member's assigned tasks into those that it keeps and those that it must revoke.
fn without_surplus(Member { current, target, .. }: &Member) -> Current {
    let mut next = Current { assigned: BTreeMap::new(), revoking: BTreeMap::new(), ..*current };
    for (task, held) in &current.assigned {
        let (kept, is_revoked) = match target.get(task) {
            None => (None, true),
            // A standby remains one until the active task is free.
            Some(Role::Active) => (Some(*held), false),
            Some(role) => (Some(Held::new(*role, 0)), held.role == Role::Active),
        };
        next.assigned.extend(kept.map(|kept| (task.clone(), kept)));
        if is_revoked {
            next.revoking.insert(task.clone(), *held);
        }
    }
    next
}

/// Whether a member's list confirms its revocations. After a lost response, it may list a task in an earlier role.
fn is_revoked(current: &Current, owned: Option<&Tasks>) -> bool {
    current.revoking.keys().all(|task| {
        let is_kept = |role: &Role| *role != Role::Active && current.assigned.contains_key(task);
        owned.is_some_and(|owned| owned.get(task).is_none_or(is_kept))
    })
}

//! The `groups` check: finds groups with lag but no members, offsets outside the log, unassigned partitions, idle or
//! stalled consumers, and repeated or stalled rebalances.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_types::TopicPartition;
use chronik_types::log_event::RebalanceCause;

use super::{Finding, Subject, retention, streams};
use crate::counts::Count;
use crate::doctor::{REBALANCE_STALL, SecondSample};
use crate::events::Event;
use crate::groups::{CLASSIC, Group, Member, OutOfRange};
use crate::snapshot::Snapshot;
use crate::text::{abbreviated_list, counted, shell_quote};
use crate::time::parse_timestamp;

pub(super) const CHECK: &str = "groups";
/// The maximum number of groups reported individually. The rest are only counted.
pub(super) const NAMED_MAX: usize = 3;
/// A group is reported after this many rebalances within `RECENT_MINUTES`, unless its members starting up explains
/// them.
const REBALANCES_MIN: usize = 5;
const RECENT_MINUTES: i64 = 5;
/// The epoch bumps per member that a consumer group needs for a start, two rolling restarts and a stop.
const EPOCHS_PER_MEMBER_MAX: usize = 6;

pub(super) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    let mut abandoned: Vec<(&str, Count)> = snapshot
        .groups
        .groups
        .iter()
        .filter(|group| group.members.is_empty() && group.state == "Empty")
        .filter_map(|group| {
            let lag = snapshot.lag_of(group)?;
            (lag.records > 0).then_some((group.id.as_str(), lag))
        })
        .collect();
    abandoned.sort_by_key(|(_, lag)| std::cmp::Reverse(lag.records));
    let mut findings: Vec<Finding> = abandoned
        .iter()
        .take(NAMED_MAX)
        .map(|(id, lag)| {
            let sentence = format!("{id} has no members, and its lag is {lag}");
            Finding::warning(CHECK, sentence)
                .advise(format!("chronik group describe {}", shell_quote(id)))
                .about(Subject::Group((*id).to_owned()))
        })
        .collect();
    if abandoned.len() > NAMED_MAX {
        let sentence = format!("{} more groups have lag and no members", abandoned.len() - NAMED_MAX);
        findings.push(Finding::warning(CHECK, sentence).advise("chronik group list --sort lag"));
    }
    let mut unknown = snapshot.groups.groups.iter().filter_map(|group| group.offsets_error.as_ref());
    if let Some(why) = unknown.next() {
        let sentence =
            format!("the lag of {} is unknown: {why}", counted(unknown.count() + 1, "share group"));
        findings.push(Finding::note(CHECK, sentence).advise("chronik group list --type share --timeout 60s"));
    }
    findings
}

/// Reports groups whose offsets are outside the log, those that have lost the most first.
pub(super) fn check_offsets(snapshot: &Snapshot) -> Vec<Finding> {
    let groups = snapshot.groups.groups.iter();
    let mut found: Vec<_> = groups
        .filter_map(|group| Some((&group.id, group.out_of_range(&snapshot.starts, &snapshot.ends)?)))
        .collect();
    found.sort_by_key(|(_, it)| std::cmp::Reverse(it.deleted_offset_count));
    let check = |it: &OutOfRange| if it.deleted_offset_count > 0 { retention::CHECK } else { CHECK };
    let named = found.iter().take(NAMED_MAX).map(|(id, it)| {
        Finding::warning(check(it), format!("{id}: {}", it.reason))
            .advise(&it.remedy)
            .about(Subject::Group((*id).clone()))
    });
    let others = found.get(NAMED_MAX).map(|(id, it)| {
        let sentence =
            format!("offsets are outside the log in {}", counted(found.len() - NAMED_MAX, "more group"));
        Finding::warning(check(it), sentence)
            .advise("chronik group list")
            .about(Subject::Group((*id).clone()))
    });
    named.chain(others).collect()
}

/// Reports active groups with unassigned partitions, or idle or stalled members.
pub(super) fn check_consumers(snapshot: &Snapshot, second: &SecondSample) -> Vec<Finding> {
    let mut findings = Vec::new();
    // The members of a share group share partitions, and its start offset trails the records that they acknowledge.
    for group in snapshot.groups.groups.iter().filter(|group| !group.members.is_empty() && !group.is_share())
    {
        let id = &group.id;
        findings
            .extend(second.groups.get(id).and_then(|later| unassigned_partitions(snapshot, group, later)));
        let idle = group.members.iter().filter(|member| member.is_idle()).count();
        // In some groups, such as Kafka Connect's, no member ever has partitions.
        if group.state == "Stable" && idle > 0 && idle < group.members.len() {
            let (members, busy) = (group.members.len(), group.members.len() - idle);
            let sentence = format!("{id} has {members} members, but partitions are assigned to only {busy}");
            let finding = Finding::warning(CHECK, sentence).advise("add partitions, or run fewer consumers");
            findings.push(finding.about(Subject::Group(id.clone())));
        }
        let Some((first, later)) = group.commits.as_ref().zip(second.commits(id)) else { continue };
        // Kafka Streams commits only every 30 s by default, which is longer than the time between the samples.
        for member in group.members.iter().filter(|_| group.topology.is_none()) {
            let stalled = member.partitions.iter().find(|partition| {
                let committed = first.get(*partition).filter(|offset| later.get(*partition) == Some(*offset));
                let range = committed.zip(snapshot.ends.get(*partition));
                range.is_some_and(|(from, end)| {
                    snapshot.counts.between(partition, *from, end.offset).records > 0
                })
            });
            if let Some(partition) = stalled {
                let name = &member.client_id;
                let sentence = format!(
                    "consumer {name} of {id} is stalled: it has lag on {partition}, but its committed offset \
                     is not advancing"
                );
                let advice = format!("chronik consume --next {}", shell_quote(id));
                let finding = Finding::warning(CHECK, sentence).advise(advice);
                findings.push(finding.about(Subject::Group(id.clone())));
            }
        }
    }
    findings
}

/// Reports the partitions that a stable classic group subscribes to, but has not assigned in either sample.
fn unassigned_partitions(snapshot: &Snapshot, first: &Group, later: &Group) -> Option<Finding> {
    let members = first.members.iter().chain(&later.members);
    let assigned: BTreeSet<&TopicPartition> = members.flat_map(|member| &member.partitions).collect();
    let names = first.classic_topics.intersection(&later.classic_topics);
    let topics = names.filter_map(|name| snapshot.layout.topics.get_key_value(name.as_str()));
    let partitions = topics.flat_map(|(name, topic)| {
        topic.partitions.iter().map(|it| TopicPartition::new(Arc::clone(name), it.index))
    });
    let unassigned: Vec<_> = partitions.filter(|id| !assigned.contains(id)).collect();
    (!unassigned.is_empty()).then(|| {
        let sentence = format!("no member of {} is assigned {}", first.id, abbreviated_list(&unassigned));
        let advice = "start a rebalance by adding a consumer; if that does not help, check the assignor, and that every \
                      member may describe all topics of the group";
        Finding::warning(CHECK, sentence).advise(advice).about(Subject::Group(first.id.clone()))
    })
}

/// Reports groups that rebalance repeatedly or do not finish a rebalance, and members that block a revocation.
pub(super) fn check_rebalances(snapshot: &Snapshot, second: &SecondSample) -> Vec<Finding> {
    let since = second.began.0.saturating_sub(RECENT_MINUTES * 60_000);
    let is_rebalancing =
        |group: &Group| matches!(&*group.state, "PreparingRebalance" | "CompletingRebalance");
    let findings = snapshot.groups.groups.iter().filter_map(|group| {
        let id = &group.id;
        let stalled = second.stalled.iter().find(|it| it.id == *id);
        if let Some(finding) = stalled.and_then(|later| blocked_revocation(group, later)) {
            return Some(finding);
        }
        let recent = second.events.iter().filter(|event| {
            event.about.as_ref() == Some(id)
                && event.rebalance_reason().is_some()
                && parse_timestamp(&event.time, second.began).is_some_and(|time| time.0 >= since)
        });
        let rebalances: Vec<&Event> = recent.collect();
        let problem = if is_frequent(group, &rebalances) {
            format!("has rebalanced {} times in {RECENT_MINUTES} minutes", rebalances.len())
        } else if stalled.is_some() {
            format!("is still rebalancing after {} s", REBALANCE_STALL.as_secs())
        } else if is_rebalancing(group)
            && second.groups.groups.iter().any(|it| it.id == *id && is_rebalancing(it))
        {
            format!("is still rebalancing after {} s", second.elapsed_ms / 1_000)
        } else {
            return None;
        };
        let cause = rebalances.last().and_then(|event| event.rebalance_reason());
        let command = if cause.is_none() { "group describe" } else { "events" };
        let cause = cause.map_or_default(|cause| format!("; latest cause: {cause}"));
        let finding = Finding::warning(CHECK, format!("{id} {problem}{cause}"));
        Some(
            finding
                .advise(format!("chronik {command} {}", shell_quote(id)))
                .about(Subject::Group(id.clone())),
        )
    });
    findings.collect()
}

/// Returns whether a group has had more rebalances, given oldest first, than deployments explain.
fn is_frequent(group: &Group, rebalances: &[&Event]) -> bool {
    if rebalances.len() < REBALANCES_MIN || group.members_error.is_some() {
        return false;
    }
    if group.kind == CLASSIC {
        return rebalances.len() > 2 * group.members.len();
    }
    // Each join and each departure bumps the epoch, so undoing them gives the group's earlier sizes.
    let (mut size, mut size_max, mut timeouts) = (group.members.len(), group.members.len(), 0);
    for event in rebalances.iter().rev() {
        match event.cause {
            Some(RebalanceCause::Joined) => size = size.saturating_sub(1),
            Some(RebalanceCause::Left | RebalanceCause::Timeout) => size += 1,
            Some(_) | None => {}
        }
        size_max = size_max.max(size);
        timeouts += usize::from(event.cause == Some(RebalanceCause::Timeout));
    }
    rebalances.len() > EPOCHS_PER_MEMBER_MAX * size_max || (timeouts >= REBALANCES_MIN && timeouts > size_max)
}

/// Returns whether a consumer or streams group is in the same rebalance in both samples, or waits for the same revocation.
pub(crate) fn is_rebalance_stalled(first: &Group, later: &Group) -> bool {
    let is_rebalancing =
        |group: &Group| group.group_epoch.is_some() && matches!(&*group.state, "Assigning" | "Reconciling");
    is_rebalancing(first)
        && is_rebalancing(later)
        && (first.group_epoch == later.group_epoch || !blockers(first, later).is_empty())
}

/// A member that blocks a revocation.
pub(super) struct Blocker<'a> {
    pub(super) member: &'a Member,
    /// The partitions or tasks that it has not revoked.
    pub(super) held: String,
}

/// Returns the members that have to revoke the same partitions or tasks in both samples. A member's epoch advances when
/// it completes a revocation.
fn blockers<'a>(first: &Group, later: &'a Group) -> Vec<Blocker<'a>> {
    if later.topology.is_some() {
        return streams::blockers(first, later);
    }
    let blockers =
        later.members.iter().filter(|member| member.revoking().next().is_some()).filter_map(|member| {
            let before = first.members.iter().find(|it| it.id == member.id && it.epoch == member.epoch)?;
            let pending: BTreeSet<_> = before.revoking().collect();
            let held: Vec<_> = member.revoking().filter(|id| pending.contains(id)).collect();
            (!held.is_empty()).then(|| Blocker { member, held: abbreviated_list(&held) })
        });
    blockers.collect()
}

/// Reports the first member that blocks a revocation, and counts the others.
fn blocked_revocation(first: &Group, later: &Group) -> Option<Finding> {
    let mut blockers = blockers(first, later).into_iter();
    let Blocker { member, held } = blockers.next()?;
    let (id, name) = (&later.id, member.instance_id.as_ref().unwrap_or(&member.id));
    let left = if member.has_left() { "has left and " } else { "" };
    let others = match blockers.count() {
        0 => String::new(),
        count => format!("; {} members block it in total", count + 1),
    };
    let sentence = format!(
        "consumer {} at {} (member {name}) blocks the rebalance of {id}: it {left}has not revoked {held} after {} s{others}",
        member.client_id,
        member.host,
        REBALANCE_STALL.as_secs()
    );
    let advice = format!("chronik group describe {} --members", shell_quote(id));
    Some(Finding::warning(CHECK, sentence).advise(advice).about(Subject::Group(id.clone())))
}

//! The `groups` check: finds groups with lag but no members, idle or stalled consumers, and repeated rebalances.

use super::{Finding, Subject};
use crate::doctor::SecondSample;
use crate::events::Event;
use crate::groups::Group;
use crate::snapshot::Snapshot;
use crate::text::{shell_quote, with_separators};
use crate::time::parse_timestamp;

const CHECK: &str = "groups";
/// The maximum number of groups reported individually. The rest are only counted.
const NAMED_MAX: usize = 3;
/// A group is reported after this many rebalances within `RECENT_MINUTES`, unless its members starting up explains
/// them.
const REBALANCES_MIN: usize = 5;
const RECENT_MINUTES: i64 = 5;

pub(super) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    let mut abandoned: Vec<(&str, u64)> = snapshot
        .groups
        .groups
        .iter()
        .filter(|group| group.members.is_empty() && group.state == "Empty")
        .filter_map(|group| {
            let lag = group.lag(&snapshot.layout, &snapshot.starts, &snapshot.ends)?;
            (lag > 0).then_some((group.id.as_str(), lag))
        })
        .collect();
    abandoned.sort_by_key(|(_, lag)| std::cmp::Reverse(*lag));
    let mut findings: Vec<Finding> = abandoned
        .iter()
        .take(NAMED_MAX)
        .map(|(id, lag)| {
            let sentence = format!("{id} has no members, and its lag is {}", with_separators(*lag));
            Finding::warning(CHECK, sentence)
                .advise(format!("chronik group describe {}", shell_quote(id)))
                .about(Subject::Group((*id).to_owned()))
        })
        .collect();
    if abandoned.len() > NAMED_MAX {
        let sentence = format!("{} more groups have lag and no members", abandoned.len() - NAMED_MAX);
        findings.push(Finding::warning(CHECK, sentence).advise("chronik group list --sort lag"));
    }
    findings
}

/// Reports active groups with idle members, stalled members, or committed offsets that retention has deleted.
pub(super) fn check_consumers(snapshot: &Snapshot, second: &SecondSample) -> Vec<Finding> {
    let mut findings = Vec::new();
    for group in snapshot.groups.groups.iter().filter(|group| !group.members.is_empty()) {
        let id = &group.id;
        let idle = group.members.iter().filter(|member| member.partitions.is_empty()).count();
        // In some groups, such as Kafka Connect's, no member ever has partitions.
        if group.state == "Stable" && idle > 0 && idle < group.members.len() {
            let (members, busy) = (group.members.len(), group.members.len() - idle);
            let sentence = format!("{id} has {members} members, but partitions are assigned to only {busy}");
            let finding = Finding::warning(CHECK, sentence).advise("add partitions, or run fewer consumers");
            findings.push(finding.about(Subject::Group(id.clone())));
        }
        let Some((first, later)) = group.commits.as_ref().zip(second.commits(id)) else { continue };
        for member in &group.members {
            let stalled = member.partitions.iter().find(|partition| {
                let committed = first.get(*partition);
                let end = snapshot.ends.get(*partition).map(|found| found.offset);
                committed.is_some() && committed == later.get(*partition) && committed.copied() < end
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
        let lost = first.iter().find(|(partition, committed)| {
            snapshot.starts.get(*partition).is_some_and(|start| **committed < start.offset)
        });
        if let Some((partition, committed)) = lost {
            let sentence = format!("{id}: offset {committed} of {partition} was deleted before it was read");
            findings.push(
                Finding::warning(CHECK, sentence)
                    .advise(format!("chronik group describe {}", shell_quote(id)))
                    .about(Subject::Group(id.clone())),
            );
        }
    }
    findings
}

/// Reports groups that rebalance repeatedly, or that are rebalancing in both samples.
pub(super) fn check_rebalances(snapshot: &Snapshot, second: &SecondSample) -> Vec<Finding> {
    let since = second.began.0.saturating_sub(RECENT_MINUTES * 60_000);
    let is_rebalancing = |group: &Group| {
        matches!(&*group.state, "PreparingRebalance" | "CompletingRebalance" | "Assigning" | "Reconciling")
    };
    let findings = snapshot.groups.groups.iter().filter_map(|group| {
        let id = &group.id;
        let recent = second.events.iter().filter(|event| {
            event.about.as_ref() == Some(id)
                && parse_timestamp(&event.time, second.began).is_some_and(|time| time.0 >= since)
        });
        let causes: Vec<&str> = recent.filter_map(Event::rebalance_reason).collect();
        let problem = if causes.len() >= REBALANCES_MIN && causes.len() > 2 * group.members.len() {
            format!("has rebalanced {} times in {RECENT_MINUTES} minutes", causes.len())
        } else if is_rebalancing(group)
            && second.groups.groups.iter().any(|it| it.id == *id && is_rebalancing(it))
        {
            format!("is still rebalancing after {} s", second.elapsed_ms / 1_000)
        } else {
            return None;
        };
        let cause = causes.last().map(|cause| format!("; latest cause: {cause}")).unwrap_or_default();
        let command = if causes.is_empty() { "group describe" } else { "events" };
        let finding = Finding::warning(CHECK, format!("{id} {problem}{cause}"));
        Some(
            finding
                .advise(format!("chronik {command} {}", shell_quote(id)))
                .about(Subject::Group(id.clone())),
        )
    });
    findings.collect()
}

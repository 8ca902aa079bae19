//! Summarizes the partition changes of one metadata entry, so that a failover does not fill the event list.
//!
//! There is one line for each cause, with counts, and one for each topic that has lost a leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_controller::is_internal_topic;

use super::change_lines::{Cause, ChangeKind, Line, PartitionName, names};

/// Up to this many changes with one cause need no summary: one partition's leader and ISR.
const UNSUMMARIZED_MAX: usize = 2;
/// The maximum number of offline topics that get a line. The counts include the others.
const OFFLINE_TOPICS_MAX: usize = 256;

/// The changes that have one cause.
#[derive(Default)]
struct Changes {
    /// The number of changes, by the noun for their kind.
    counts: BTreeMap<&'static str, usize>,
    topics: BTreeSet<Arc<str>>,
}

/// The summary of one metadata entry.
#[derive(Default)]
pub(super) struct Summary {
    by_cause: BTreeMap<Option<Cause>, Changes>,
    offline: BTreeMap<(Arc<str>, Option<Cause>), Vec<PartitionName>>,
}

impl Summary {
    pub(super) fn of(lines: &[Line]) -> Self {
        let mut summary = Self::default();
        for line in lines.iter().filter(|line| !may_lose_records(line)) {
            let cause = line.causes.first().copied();
            let changes = summary.by_cause.entry(cause).or_default();
            *changes.counts.entry(noun(line.kind)).or_default() += 1;
            changes.topics.insert(Arc::clone(&line.topic));
            if line.kind == ChangeKind::Leader(None) {
                let partitions = summary.offline.entry((Arc::clone(&line.topic), cause)).or_default();
                partitions.push((Arc::clone(&line.topic), line.partition));
            }
        }
        summary.by_cause.retain(|cause, changes| {
            matches!(cause, Some(Cause::Fenced(_) | Cause::Stopping(_)))
                || UNSUMMARIZED_MAX < changes.counts.values().sum()
        });
        summary
    }

    /// Whether a change is only a detail: the summary accounts for it, or an internal partition returns to normal. The
    /// replicas of a restarted node catch up in many small entries.
    pub(super) fn covers(&self, line: &Line) -> bool {
        let is_recovery = matches!(line.causes.as_slice(), [Cause::CaughtUp(_) | Cause::Preferred]);
        !may_lose_records(line)
            && ((is_recovery && is_internal_topic(&line.topic))
                || line.kind == ChangeKind::Leader(None)
                || self.by_cause.contains_key(&line.causes.first().copied()))
    }

    /// Each topic that has lost a leader, and its line.
    pub(super) fn offline_lines(&self) -> impl Iterator<Item = (&str, String)> {
        self.offline.iter().take(OFFLINE_TOPICS_MAX).map(|((topic, cause), partitions)| {
            let count = counted(partitions.len(), "offline partition");
            let names = names(partitions).into_iter().next().unwrap_or_default();
            (&**topic, format!("Topic '{topic}' has {count} (no leader for {names}){}", because(*cause)))
        })
    }

    /// The line of each cause.
    pub(super) fn cause_lines(&self) -> impl Iterator<Item = String> {
        self.by_cause.iter().map(|(cause, Changes { counts, topics })| {
            let counts: Vec<String> = counts.iter().map(|(noun, count)| counted(*count, noun)).collect();
            let only = topics.first().filter(|_| topics.len() == 1);
            let place =
                only.map_or_else(|| counted(topics.len(), "topic"), |topic| format!("topic '{topic}'"));
            format!("{} in {place}{}", counts.join(", "), because(*cause))
        })
    }
}

/// Such a change is never hidden.
fn may_lose_records(line: &Line) -> bool {
    line.causes.iter().any(|cause| matches!(cause, Cause::Unclean | Cause::MayLackRecords))
}

fn noun(kind: ChangeKind) -> &'static str {
    match kind {
        ChangeKind::Leader(Some(_)) => "leader change",
        ChangeKind::Leader(None) => "offline partition",
        ChangeKind::Isr => "ISR change",
        ChangeKind::Reassigning => "new reassignment",
        ChangeKind::Replicas => "replica change",
    }
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn because(cause: Option<Cause>) -> String {
    match cause {
        None | Some(Cause::Elected) => String::new(),
        Some(Cause::Preferred) => ": the preferred leaders are elected".to_owned(),
        Some(cause) => format!(": {cause}"),
    }
}

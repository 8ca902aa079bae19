//! Decides what the collector refreshes in each round. Intervals grow with the amount of data, so that CPU usage does
//! not.

use std::sync::Arc;
use std::time::Duration;

use chronik_admin::{Group, Snapshot, UpdateScope};

use crate::route::Page;

/// The interval between rounds. Every round at least checks which nodes respond.
pub(crate) const ROUND: Duration = Duration::from_secs(2);
/// The full refresh interval per partition or committed offset: 120 s for 10,000 of each.
const FULL_INTERVAL_PER_ENTRY: Duration = Duration::from_millis(6);
/// The full refresh interval per entry if the metadata has changed: 10 s for the same cluster.
const OUTDATED_INTERVAL_PER_ENTRY: Duration = Duration::from_micros(500);
/// The offset refresh interval per entry: 20 s for the same cluster.
const OFFSETS_INTERVAL_PER_ENTRY: Duration = Duration::from_millis(1);
/// The upper limit of every interval.
const INTERVAL_MAX: Duration = Duration::from_mins(5);

/// The offsets that a page displays.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Interest {
    /// No offsets.
    Nodes,
    /// The offsets of all topics and groups.
    Lists,
    Topic(String),
    Group(String),
}

impl Interest {
    /// Returns the interest of a page. `name` is its topic or group.
    pub(crate) fn of(page: Page, name: &str) -> Self {
        match page {
            Page::Overview | Page::Topics | Page::Groups => Self::Lists,
            Page::Topic => Self::Topic(name.to_owned()),
            Page::Group => Self::Group(name.to_owned()),
            Page::Nodes | Page::Pulse => Self::Nodes,
        }
    }
}

/// The data that a round refreshes.
#[derive(Debug)]
pub(crate) enum Refresh {
    /// Everything.
    Full,
    /// The offsets of all topics and groups.
    Lists,
    /// The offsets of selected topics and groups.
    Selected(UpdateScope),
    /// Only the liveness of the nodes.
    Nodes,
}

/// The time since each kind of refresh.
#[derive(Debug, Default)]
pub(crate) struct Ages {
    full: Duration,
    lists: Duration,
    selected: Duration,
}

impl Ages {
    /// Chooses the next round's refresh. `is_outdated` means that the metadata may have changed since the snapshot.
    pub(crate) fn next_refresh(
        &mut self,
        snapshot: &Snapshot,
        interests: &[Interest],
        is_outdated: bool,
    ) -> Refresh {
        *self = Self { full: self.full + ROUND, lists: self.lists + ROUND, selected: self.selected + ROUND };
        let all = total_entry_count(snapshot);
        if is_due(
            self.full,
            if is_outdated { OUTDATED_INTERVAL_PER_ENTRY } else { FULL_INTERVAL_PER_ENTRY },
            all,
        ) {
            *self = Self::default();
            return Refresh::Full;
        }
        let needs_lists = |interest: &Interest| match interest {
            Interest::Lists => true,
            // The group may be new.
            Interest::Group(id) => snapshot.groups.get(id).is_none(),
            Interest::Nodes | Interest::Topic(_) => false,
        };
        if interests.iter().any(needs_lists) && is_due(self.lists, OFFSETS_INTERVAL_PER_ENTRY, all) {
            *self = Self { full: self.full, ..Self::default() };
            return Refresh::Lists;
        }
        let selection = select(snapshot, interests);
        let groups = selection.groups.iter().filter_map(|id| snapshot.groups.get(id));
        let selected = entry_count(snapshot, selection.topics.iter(), groups);
        if selected > 0 && is_due(self.selected, OFFSETS_INTERVAL_PER_ENTRY, selected) {
            self.selected = Duration::ZERO;
            return Refresh::Selected(selection);
        }
        Refresh::Nodes
    }
}

/// Returns whether waiting another round would exceed the interval.
fn is_due(age: Duration, interval_per_entry: Duration, entry_count: usize) -> bool {
    interval_per_entry.saturating_mul(u32::try_from(entry_count).unwrap_or(u32::MAX)).min(INTERVAL_MAX)
        < age + ROUND
}

/// Counts all partitions and committed offsets.
pub(crate) fn total_entry_count(snapshot: &Snapshot) -> usize {
    entry_count(snapshot, snapshot.layout.topics.keys(), snapshot.groups.groups.iter())
}

/// Counts partitions and committed offsets. A group without commits counts as one.
fn entry_count<'a>(
    snapshot: &Snapshot,
    topics: impl Iterator<Item = &'a Arc<str>>,
    groups: impl Iterator<Item = &'a Group>,
) -> usize {
    let partitions =
        topics.filter_map(|name| snapshot.layout.topics.get(name)).map(|topic| topic.partitions.len());
    partitions
        .chain(groups.map(|group| group.commits.as_ref().map_or(1, |commits| commits.len().max(1))))
        .sum()
}

/// Selects the topics and groups that have open pages, along with the groups that consume those topics and the topics
/// that those groups consume.
fn select(snapshot: &Snapshot, interests: &[Interest]) -> UpdateScope {
    let mut selection = UpdateScope::default();
    for interest in interests {
        match interest {
            Interest::Topic(name) => {
                let name = Arc::from(name.as_str());
                selection.groups.extend(snapshot.groups.consumers_of(&name).map(|group| group.id.clone()));
                selection.topics.insert(name);
            }
            Interest::Group(id) => {
                selection.topics.extend(snapshot.groups.get(id).into_iter().flat_map(Group::topics).cloned());
                selection.groups.insert(id.clone());
            }
            Interest::Nodes | Interest::Lists => {}
        }
    }
    selection
}

#[cfg(test)]
mod tests {
    use chronik_admin::{Partition, Topic};
    use chronik_types::TopicPartition;

    use super::*;

    /// Builds topics with ten partitions, each consumed by a group of the same name.
    fn cluster(topic_count: usize) -> Snapshot {
        let mut snapshot = Snapshot::default();
        for name in (0..topic_count).map(|number| format!("{number:03}")) {
            let topic = Topic { partitions: vec![Partition::default(); 10], ..Topic::default() };
            snapshot.layout.topics.insert(name.as_str().into(), topic);
            snapshot.groups.groups.push(Group {
                commits: Some((0..10).map(|index| (TopicPartition::new(name.as_str(), index), 0)).collect()),
                id: name,
                ..Group::default()
            });
        }
        snapshot
    }

    #[test]
    fn large_cluster_refreshes_only_what_open_pages_show() {
        let refreshes = |topic_count, interest: Interest, is_outdated| -> String {
            let (snapshot, mut ages, interests) = (cluster(topic_count), Ages::default(), [interest]);
            let letter = |_| match ages.next_refresh(&snapshot, &interests, is_outdated) {
                Refresh::Full => 'W',
                Refresh::Lists => 'L',
                Refresh::Selected(_) => 's',
                Refresh::Nodes => '.',
            };
            (0..60).map(letter).collect()
        };
        assert_eq!(refreshes(30, Interest::Nodes, false), "W".repeat(60));
        assert_eq!(refreshes(1_000, Interest::Nodes, false), ".".repeat(59) + "W");
        assert_eq!(refreshes(1_000, Interest::Nodes, true), "....W".repeat(12));
        assert_eq!(refreshes(1_000, Interest::Lists, false), ".........L".repeat(5) + ".........W");
        assert_eq!(refreshes(1_000, Interest::Group("007".to_owned()), false), "s".repeat(59) + "W");
    }

    #[test]
    fn topic_page_refreshes_only_its_consumer_groups() {
        let selection = select(&cluster(1_000), &[Interest::Topic("007".to_owned())]);
        assert_eq!((selection.topics, selection.groups), (["007".into()].into(), ["007".to_owned()].into()));
    }
}

//! The cluster's topics, which grow, are deleted and are created again.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use chronik_coordinator::{Catalog, GroupOverrides, GroupType, Topics};
use chronik_types::TopicId;
use parking_lot::Mutex;

/// The names that a topic can have.
pub(super) const NAMES: [&str; 3] = ["a1", "a2", "b1"];
/// The regexes that a client can subscribe to. Each has `.*` at one end.
pub(super) const REGEXES: [&str; 2] = ["a.*", ".*1"];

/// A partition of one incarnation of a topic.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Partition {
    pub(super) topic_id: TopicId,
    pub(super) index: i32,
}

pub(super) type Partitions = BTreeSet<Partition>;

impl Partition {
    /// The name of the topic, even if it has been deleted.
    pub(super) fn topic(self) -> &'static str {
        name_in(self.topic_id)
    }

    /// Expands one entry of a message's partition list.
    pub(super) fn each(topic_id: TopicId, indexes: &[i32]) -> impl Iterator<Item = Self> {
        indexes.iter().map(move |&index| Self { topic_id, index })
    }
}

impl fmt::Debug for Partition {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}#{}-{}", self.topic(), self.topic_id.0 / 10, self.index)
    }
}

/// The last decimal digit of a topic id is the position of its name, and the others are the version that created it.
fn name_in(id: TopicId) -> &'static str {
    NAMES[(id.0 % 10) as usize]
}

/// Groups partitions by topic, as messages list them.
pub(super) fn by_topic(partitions: impl IntoIterator<Item = Partition>) -> BTreeMap<TopicId, Vec<i32>> {
    let mut topics: BTreeMap<TopicId, Vec<i32>> = BTreeMap::new();
    for partition in partitions {
        topics.entry(partition.topic_id).or_default().push(partition.index);
    }
    topics
}

/// Whether one of [`REGEXES`] matches the whole name.
pub(super) fn is_match(regex: &str, name: &str) -> bool {
    regex.strip_suffix(".*").is_some_and(|prefix| name.starts_with(prefix))
        || regex.strip_prefix(".*").is_some_and(|suffix| name.ends_with(suffix))
}

/// The topics at one metadata version.
#[derive(Clone, Debug, Default)]
pub(super) struct Image {
    pub(super) version: u64,
    /// The version of the last creation or deletion.
    pub(super) names_changed_at: u64,
    /// The id and partition count of each topic.
    pub(super) topics: BTreeMap<&'static str, (TopicId, i32)>,
}

impl Image {
    /// Adds partitions to the topic at this position of [`NAMES`], and creates it if necessary.
    pub(super) fn grow(&mut self, position: usize, count: i32) {
        self.version += 1;
        let topic = self.topics.entry(NAMES[position]).or_insert_with(|| {
            self.names_changed_at = self.version;
            (TopicId(u128::from(self.version) * 10 + position as u128), 0)
        });
        topic.1 += count;
    }

    pub(super) fn delete(&mut self, name: &str) {
        self.version += 1;
        self.names_changed_at = self.version;
        self.topics.remove(name);
    }

    pub(super) fn contains(&self, partition: Partition) -> bool {
        self.id_of(partition.topic()) == Some(partition.topic_id)
    }

    pub(super) fn partitions(&self) -> impl Iterator<Item = Partition> {
        self.topics
            .values()
            .flat_map(|&(topic_id, count)| (0..count).map(move |index| Partition { topic_id, index }))
    }
}

impl Topics for Image {
    fn name_of(&self, id: TopicId) -> Option<Arc<str>> {
        (self.id_of(name_in(id)) == Some(id)).then(|| name_in(id).into())
    }

    fn id_of(&self, name: &str) -> Option<TopicId> {
        self.topics.get(name).map(|topic| topic.0)
    }

    fn partition_count(&self, name: &str) -> i32 {
        self.topics.get(name).map_or(0, |topic| topic.1)
    }
}

/// The image that the coordinator reads.
pub(super) struct PublishedImage(pub(super) Mutex<Image>);

impl Catalog for PublishedImage {
    fn version(&self) -> u64 {
        self.0.lock().version
    }

    fn topic(&self, name: &str) -> Option<(TopicId, i32)> {
        self.0.lock().topics.get(name).copied()
    }

    fn topic_name(&self, id: TopicId) -> Option<Arc<str>> {
        self.0.lock().name_of(id)
    }

    fn overrides(&self, _group_type: GroupType, _group_id: &str) -> GroupOverrides {
        GroupOverrides::default()
    }
}

//! Remembers recently deleted topics, so that producers do not recreate them (ADR 4).
//!
//! A producer keeps sending until it learns that its topic was deleted. Auto-creation would then bring the topic back
//! unintentionally, with default partitions and configs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_metadata::{Delta, MetadataImage};
use chronik_types::{LogIndex, MonotonicMs};
use parking_lot::Mutex;

/// How long a deleted topic is remembered, in milliseconds. The Java producer refreshes its metadata within five
/// minutes, and expires a batch after two.
const RETENTION_MS: u64 = 600_000;

/// The maximum number of remembered topics; the newest are kept. Their names take at most 3 MB.
const TOPICS_MAX: usize = 10_000;

/// The topics that this process has recently seen being deleted. The list is not persisted.
#[derive(Debug, Default)]
pub(crate) struct DeletedTopics(Mutex<Deletions>);

#[derive(Debug, Default)]
struct Deletions {
    /// The last metadata entry whose deletions are recorded.
    recorded_to: LogIndex,
    deleted_at: BTreeMap<Arc<str>, MonotonicMs>,
    /// The same topics, ordered by deletion time.
    by_time: BTreeSet<(MonotonicMs, Arc<str>)>,
}

impl Deletions {
    fn forget(&mut self, name: &Arc<str>) {
        if let Some(deleted_at) = self.deleted_at.remove(name) {
            self.by_time.remove(&(deleted_at, Arc::clone(name)));
        }
    }
}

impl DeletedTopics {
    /// Records the topics that a metadata change deletes or recreates. Ignores replayed entries, whose deletion times
    /// are unknown.
    pub(crate) fn record(&self, image: &MetadataImage, delta: &Delta, now: MonotonicMs, is_replayed: bool) {
        let mut remembered = self.0.lock();
        remembered.recorded_to = image.applied_index();
        if is_replayed {
            return;
        }
        for topic in &delta.topics_deleted {
            remembered.forget(&topic.name);
            remembered.deleted_at.insert(Arc::clone(&topic.name), now);
            remembered.by_time.insert((now, Arc::clone(&topic.name)));
        }
        for topic in &delta.topics_created {
            remembered.forget(&topic.name);
        }
        while let Some((deleted_at, name)) = remembered.by_time.first().cloned()
            && (TOPICS_MAX < remembered.by_time.len() || deleted_at.plus_ms(RETENTION_MS) <= now)
        {
            remembered.forget(&name);
        }
    }

    /// Returns whether a topic is known to have been deleted recently.
    pub(crate) fn includes(&self, name: &str, now: MonotonicMs) -> bool {
        self.0.lock().deleted_at.get(name).is_some_and(|deleted_at| now < deleted_at.plus_ms(RETENTION_MS))
    }

    /// Returns whether a topic missing from `image` was recently deleted, or may have been: an image is published just
    /// before its deletions are recorded.
    pub(crate) fn may_include(&self, image: &MetadataImage, name: &str, now: MonotonicMs) -> bool {
        let is_behind = self.0.lock().recorded_to < image.applied_index();
        is_behind || self.includes(name, now)
    }
}

#[cfg(test)]
mod tests {
    use chronik_metadata::{Command, CommandBatch, CreateTopic, DeleteTopic};
    use chronik_types::{Term, TopicId};

    use super::*;

    #[derive(Default)]
    struct Fixture {
        image: MetadataImage,
        topics: DeletedTopics,
    }

    impl Fixture {
        fn apply(&mut self, commands: Vec<Command>, now_ms: u64) {
            let index = LogIndex(self.image.applied_index().get() + 1);
            let applied = self.image.apply(index, Term(1), &CommandBatch::new(commands)).unwrap();
            self.image = applied.image;
            self.topics.record(&self.image, &applied.delta, MonotonicMs(now_ms), false);
        }

        fn includes(&self, name: &str, now_ms: u64) -> bool {
            self.topics.may_include(&self.image, name, MonotonicMs(now_ms))
        }
    }

    fn create(id: u128) -> Command {
        CreateTopic::new(format!("t{id}"), TopicId(id), 1, 1).into()
    }

    fn delete(id: u128) -> Command {
        DeleteTopic::new(TopicId(id)).into()
    }

    #[test]
    fn deleted_topic_is_remembered_for_ten_minutes_or_until_recreated() {
        let mut fixture = Fixture::default();
        fixture.apply(vec![create(1), create(2)], 0);
        assert!(!fixture.includes("t1", 0) && !fixture.includes("other", 0));
        fixture.apply(vec![delete(1), delete(2)], 5);
        assert!(fixture.includes("t1", 5 + RETENTION_MS - 1) && !fixture.includes("t1", 5 + RETENTION_MS));
        let again = CreateTopic::new("t1", TopicId(3), 1, 1);
        fixture.apply(vec![again.into()], 6);
        assert!(!fixture.includes("t1", 6) && fixture.includes("t2", 6));
        let third = CreateTopic::new("t1", TopicId(4), 1, 1);
        fixture.apply(vec![delete(3), third.into()], 7);
        assert!(!fixture.includes("t1", 7), "it was recreated");
        fixture.apply(Vec::new(), 5 + RETENTION_MS);
        assert!(fixture.topics.0.lock().deleted_at.is_empty());
    }

    #[test]
    fn only_the_newest_deletions_are_remembered() {
        let mut fixture = Fixture::default();
        let count = TOPICS_MAX as u128 + 2;
        fixture.apply((0..count).map(create).collect(), 0);
        fixture.apply(vec![delete(1)], 1);
        fixture.apply((2..count).map(delete).collect(), 2);
        assert!(fixture.includes("t2", 2) && !fixture.includes("t1", 2));
        fixture.apply(vec![delete(0)], 3);
        assert!(fixture.includes("t0", 3));
        let remembered = fixture.topics.0.lock();
        assert_eq!((remembered.deleted_at.len(), remembered.by_time.len()), (TOPICS_MAX, TOPICS_MAX));
    }

    #[test]
    fn any_topic_may_be_deleted_in_an_unrecorded_image() {
        let fixture = Fixture::default();
        let next = fixture.image.skip(LogIndex(1), Term(1));
        assert!(fixture.topics.may_include(&next, "t1", MonotonicMs(0)));
    }
}

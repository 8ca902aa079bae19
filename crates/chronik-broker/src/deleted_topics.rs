//! Topics that were deleted lately.
//!
//! A producer that does not know yet that its topic is gone goes on sending. Were the topic made again for it, it would have
//! other partitions and configs than before, and nobody would have asked for it (ADR 4).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_metadata::{Delta, MetadataImage};
use chronik_types::{LogIndex, MonotonicMs};
use parking_lot::Mutex;

/// How long a deleted topic is remembered, in milliseconds. Java's producer asks for the metadata of its topics again
/// after five minutes at the latest, and gives up a batch after two.
const REMEMBERED_MS: u64 = 600_000;

/// The most topics that are remembered, the latest: their names take 3 MB at most.
const REMEMBERED_MAX: usize = 10_000;

/// Topics that were deleted lately, as this node has seen it happen. A restart forgets them.
#[derive(Debug, Default)]
pub(crate) struct DeletedTopics(Mutex<Remembered>);

#[derive(Debug, Default)]
struct Remembered {
    /// The last entry of the metadata log whose deletions are noted.
    noted_to: LogIndex,
    deleted_at: BTreeMap<Arc<str>, MonotonicMs>,
    /// The same, the earliest first.
    by_time: BTreeSet<(MonotonicMs, Arc<str>)>,
}

impl Remembered {
    fn forget(&mut self, name: &Arc<str>) {
        if let Some(deleted_at) = self.deleted_at.remove(name) {
            self.by_time.remove(&(deleted_at, Arc::clone(name)));
        }
    }
}

impl DeletedTopics {
    /// Notes which topics a change of the image deletes, and which it makes again. What is replayed at a start was deleted at a
    /// time that nobody knows.
    pub(crate) fn note(&self, image: &MetadataImage, delta: &Delta, now: MonotonicMs, is_replayed: bool) {
        let mut remembered = self.0.lock();
        remembered.noted_to = image.applied_index();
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
            && (REMEMBERED_MAX < remembered.by_time.len() || deleted_at.plus_ms(REMEMBERED_MS) <= now)
        {
            remembered.forget(&name);
        }
    }

    /// Whether a topic that the image does not have was deleted lately, or may have been: the image is published a moment
    /// before its deletions are noted.
    pub(crate) fn may_include(&self, image: &MetadataImage, name: &str, now: MonotonicMs) -> bool {
        let remembered = self.0.lock();
        let deleted_at = remembered.deleted_at.get(name);
        remembered.noted_to < image.applied_index()
            || deleted_at.is_some_and(|deleted_at| now < deleted_at.plus_ms(REMEMBERED_MS))
    }
}

#[cfg(test)]
mod tests {
    use chronik_metadata::{Command, CommandBatch, CreateTopic, DeleteTopic};
    use chronik_types::{Term, TopicId};

    use super::*;

    #[derive(Default)]
    struct Noted {
        image: MetadataImage,
        topics: DeletedTopics,
    }

    impl Noted {
        fn apply(&mut self, commands: Vec<Command>, now_ms: u64) {
            let index = LogIndex(self.image.applied_index().get() + 1);
            let applied = self.image.apply(index, Term(1), &CommandBatch::new(commands)).unwrap();
            self.image = applied.image;
            self.topics.note(&self.image, &applied.delta, MonotonicMs(now_ms), false);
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
    fn a_deleted_topic_is_remembered_for_ten_minutes_or_until_it_is_made_again() {
        let mut noted = Noted::default();
        noted.apply(vec![create(1), create(2)], 0);
        assert!(!noted.includes("t1", 0) && !noted.includes("other", 0));
        noted.apply(vec![delete(1), delete(2)], 5);
        assert!(noted.includes("t1", 5 + REMEMBERED_MS - 1) && !noted.includes("t1", 5 + REMEMBERED_MS));
        let again = CreateTopic::new("t1", TopicId(3), 1, 1);
        noted.apply(vec![again.into()], 6);
        assert!(!noted.includes("t1", 6) && noted.includes("t2", 6));
        let third = CreateTopic::new("t1", TopicId(4), 1, 1);
        noted.apply(vec![delete(3), third.into()], 7);
        assert!(!noted.includes("t1", 7), "it is there");
        noted.apply(Vec::new(), 5 + REMEMBERED_MS);
        assert!(noted.topics.0.lock().deleted_at.is_empty());
    }

    #[test]
    fn the_latest_are_remembered_and_no_more_than_so_many() {
        let mut noted = Noted::default();
        let count = REMEMBERED_MAX as u128 + 2;
        noted.apply((0..count).map(create).collect(), 0);
        noted.apply(vec![delete(1)], 1);
        noted.apply((2..count).map(delete).collect(), 2);
        assert!(noted.includes("t2", 2) && !noted.includes("t1", 2));
        noted.apply(vec![delete(0)], 3);
        assert!(noted.includes("t0", 3));
        let remembered = noted.topics.0.lock();
        assert_eq!((remembered.deleted_at.len(), remembered.by_time.len()), (REMEMBERED_MAX, REMEMBERED_MAX));
    }

    #[test]
    fn an_image_whose_deletions_are_not_noted_yet_may_lack_any_topic() {
        let noted = Noted::default();
        let next = noted.image.skip(LogIndex(1), Term(1));
        assert!(noted.topics.may_include(&next, "t1", MonotonicMs(0)));
    }
}

//! An incremental fetch session with one broker of the source (KIP-227).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_metadata::PartitionKey;
use chronik_protocol::messages::FetchRequest;
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use chronik_types::{Offset, TopicId};

use crate::copy::{Assignment, Fetch};
use crate::{FETCH_VERSIONS, LinkError};

/// The last version of `Fetch` that has topic names.
const LAST_NAMED_VERSION: i16 = 12;
/// The versions of a [`probe`].
pub const PROBE_VERSIONS: (i16, i16) = (FETCH_VERSIONS.0, LAST_NAMED_VERSION);

/// A request outside any session for the first batch at or after an offset.
pub fn probe(topic: &str, partition: i32, assignment: &Assignment, offset: Offset) -> FetchRequest {
    let partitions = vec![FetchPartition {
        partition,
        current_leader_epoch: assignment.leader_epoch,
        fetch_offset: offset.get(),
        partition_max_bytes: 1,
        ..Default::default()
    }];
    let topics = vec![FetchTopic { topic: topic.to_owned(), partitions, ..Default::default() }];
    FetchRequest { max_bytes: 1, topics, ..Default::default() }
}

/// A partition as messages name it: by topic name or by topic id, depending on their version.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    topic: Arc<str>,
    topic_id: TopicId,
    index: i32,
}

impl Name {
    fn new(version: i16, topic: &Arc<str>, topic_id: TopicId, index: i32) -> Self {
        if version <= LAST_NAMED_VERSION {
            Self { topic: Arc::clone(topic), topic_id: TopicId::ZERO, index }
        } else {
            Self { topic: Arc::default(), topic_id, index }
        }
    }
}

#[derive(Debug)]
struct Entry {
    topic: Arc<str>,
    fetch: Fetch,
}

impl Entry {
    fn name(&self, version: i16, key: PartitionKey) -> Name {
        Name::new(version, &self.topic, self.fetch.assignment.topic_id, key.index.get())
    }
}

/// The partitions that the source's session has, and the changes for the next request.
#[derive(Debug, Default)]
pub struct FetchSession {
    id: i32,
    /// The epoch of the next request. 0 makes it a full fetch.
    epoch: i32,
    version: i16,
    entries: BTreeMap<PartitionKey, Entry>,
    by_name: BTreeMap<Name, PartitionKey>,
    changed: BTreeSet<PartitionKey>,
    forgotten: BTreeSet<Name>,
}

impl FetchSession {
    /// Its partitions.
    pub fn keys(&self) -> impl Iterator<Item = PartitionKey> {
        self.entries.keys().copied()
    }

    /// A partition's fetch.
    pub fn get(&self, key: PartitionKey) -> Option<&Fetch> {
        self.entries.get(&key).map(|entry| &entry.fetch)
    }

    /// The partition that a response names.
    pub fn key_of(&self, topic: &Arc<str>, topic_id: TopicId, index: i32) -> Option<PartitionKey> {
        self.by_name.get(&Name::new(self.version, topic, topic_id, index)).copied()
    }

    /// Adds or changes a partition. With `needs_response`, the response includes it even if it has no records.
    pub fn set(&mut self, key: PartitionKey, topic: &Arc<str>, fetch: Fetch, needs_response: bool) {
        let topic_id = fetch.assignment.topic_id;
        let before = self.entries.insert(key, Entry { topic: Arc::clone(topic), fetch });
        if before.is_some_and(|before| needs_response || before.fetch.assignment.topic_id != topic_id) {
            self.restart();
        }
        self.changed.insert(key);
    }

    /// Removes a partition.
    pub fn remove(&mut self, key: PartitionKey) {
        self.changed.remove(&key);
        self.forgotten.extend(self.entries.remove(&key).map(|entry| entry.name(self.version, key)));
    }

    /// Makes the next request a full fetch.
    pub const fn restart(&mut self) {
        self.epoch = 0;
    }

    /// Builds the next request, and returns it with its version. In a full fetch, the `starved` partitions come first.
    pub fn request(
        &mut self,
        version_max: i16,
        [partition_max_bytes, max_bytes]: [i32; 2],
        starved: &BTreeSet<PartitionKey>,
    ) -> (i16, FetchRequest) {
        let mut keys: Vec<_> = std::mem::take(&mut self.changed).into_iter().collect();
        let has_ids = self.version != LAST_NAMED_VERSION
            && keys.iter().all(|key| self.entries[key].fetch.assignment.topic_id != TopicId::ZERO);
        let version = if has_ids { version_max } else { version_max.min(LAST_NAMED_VERSION) };
        // A request cannot both forget and add a partition, as for a mirror that was deleted and created again.
        let is_replaced =
            keys.iter().any(|key| self.forgotten.contains(&self.entries[key].name(version, *key)));
        if std::mem::replace(&mut self.version, version) != version || self.epoch == 0 || is_replaced {
            keys = self.keys().collect();
            keys.sort_by_key(|key| !starved.contains(key));
            self.restart();
            self.by_name.clear();
            self.forgotten.clear();
        }
        let mut request = FetchRequest {
            min_bytes: 1,
            max_bytes,
            session_id: self.id,
            session_epoch: self.epoch,
            ..Default::default()
        };
        for name in std::mem::take(&mut self.forgotten) {
            self.by_name.remove(&name);
            let (topic, topic_id) = (name.topic.to_string(), name.topic_id);
            request.forgotten_topics_data.push(ForgottenTopic {
                topic,
                topic_id,
                partitions: vec![name.index],
            });
        }
        for key in keys {
            let entry @ Entry { topic, fetch } = &self.entries[&key];
            self.by_name.insert(entry.name(version, key), key);
            let partition = FetchPartition {
                partition: key.index.get(),
                current_leader_epoch: fetch.assignment.leader_epoch,
                fetch_offset: fetch.offset.get(),
                partition_max_bytes,
                ..Default::default()
            };
            match request.topics.last_mut().filter(|last| *last.topic == **topic) {
                Some(last) => last.partitions.push(partition),
                None => request.topics.push(FetchTopic {
                    topic: topic.to_string(),
                    topic_id: fetch.assignment.topic_id,
                    partitions: vec![partition],
                }),
            }
        }
        (version, request)
    }

    /// Takes the top-level fields of a response. An error ends the session, and is returned for a full fetch.
    pub fn on_response(&mut self, error_code: i16, session_id: i32) -> Result<(), LinkError> {
        if error_code != 0 && self.epoch == 0 {
            return Err(LinkError::Code(error_code));
        }
        // A throttled full fetch has no session.
        let continues = error_code == 0 && session_id != 0;
        (self.id, self.epoch) =
            if continues { (session_id, self.epoch.checked_add(1).unwrap_or(1)) } else { (0, 0) };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use chronik_types::PartitionIndex;

    use super::*;

    fn key(index: i32) -> PartitionKey {
        PartitionKey { topic_id: TopicId(1), index: PartitionIndex(index) }
    }

    fn set(session: &mut FetchSession, key: PartitionKey, source_id: u128, needs_response: bool) {
        let mut fetch = Fetch::default();
        fetch.assignment.topic_id = TopicId(source_id);
        session.set(key, &"orders".into(), fetch, needs_response);
    }

    #[test]
    fn request_has_only_the_changes_unless_the_session_must_restart() {
        type Change = fn(&mut FetchSession);
        let recreate: Change = |it| {
            it.remove(key(0));
            set(it, PartitionKey { topic_id: TopicId(2), ..key(0) }, 7, true);
        };
        let cases: [(Change, &str); 9] = [
            (|_| {}, "v13 epoch 1 +[] -[]"),
            (|it| set(it, key(0), 7, false), "v13 epoch 1 +[0] -[]"),
            (|it| set(it, key(2), 7, true), "v13 epoch 1 +[2] -[]"),
            (|it| it.remove(key(0)), "v13 epoch 1 +[] -[0]"),
            (|it| set(it, key(0), 7, true), "v13 epoch 0 +[1, 0] -[]"),
            (|it| set(it, key(2), 0, true), "v12 epoch 0 +[1, 0, 2] -[]"),
            (|it| it.on_response(70, 0).unwrap(), "v13 epoch 0 +[1, 0] -[]"),
            (|it| it.on_response(0, 0).unwrap(), "v13 epoch 0 +[1, 0] -[]"),
            (recreate, "v13 epoch 0 +[1, 0] -[]"),
        ];
        for (change, expected) in cases {
            let mut session = FetchSession::default();
            (0..2).for_each(|index| set(&mut session, key(index), 7, true));
            session.request(13, [50, 100], &BTreeSet::new());
            assert_eq!(session.on_response(70, 0), Err(LinkError::Code(70)));
            session.on_response(0, 5).unwrap();
            change(&mut session);
            let (version, request) = session.request(13, [50, 100], &[key(1)].into());
            let added: Vec<_> =
                request.topics.iter().flat_map(|it| &it.partitions).map(|it| it.partition).collect();
            let removed: Vec<_> =
                request.forgotten_topics_data.iter().flat_map(|it| &it.partitions).collect();
            assert_eq!(
                format!("v{version} epoch {} +{added:?} -{removed:?}", request.session_epoch),
                expected
            );
            assert_eq!(session.key_of(&"orders".into(), TopicId(7), 1), Some(key(1)));
        }
    }

    #[test]
    fn epoch_wraps_to_one_and_keeps_a_change_made_during_the_request() {
        let mut session = FetchSession::default();
        set(&mut session, key(0), 7, true);
        session.request(13, [50, 100], &BTreeSet::new());
        session.on_response(0, 5).unwrap();
        session.epoch = i32::MAX;
        assert_eq!(session.request(13, [50, 100], &BTreeSet::new()).1.session_epoch, i32::MAX);
        set(&mut session, key(1), 7, true);
        session.on_response(0, 5).unwrap();
        let request = session.request(13, [50, 100], &BTreeSet::new()).1;
        let added: Vec<_> =
            request.topics.iter().flat_map(|it| &it.partitions).map(|it| it.partition).collect();
        assert_eq!((request.session_id, request.session_epoch, added), (5, 1, vec![1]));
    }
}

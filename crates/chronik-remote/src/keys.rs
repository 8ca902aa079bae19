//! The keys of a partition's objects: `data/<topic id>/<partition>/<generation>-<version>-<random>.<kind>`.
//!
//! The topic id is in hexadecimal, because some directories ignore case. The generation and the version are those of
//! the commit that the object was written for. The random part keeps the attempts at one commit apart.

use std::collections::BTreeSet;

use chronik_metadata::PartitionKey;
use chronik_types::{PartitionIndex, TopicId};

use crate::bucket::{BucketError, Store};

/// The prefix of all partitions' objects.
pub const DATA: &str = "data/";

/// The kinds of a partition's objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Batches, and a [`Trailer`](crate::Trailer).
    Data,
    /// A [`Manifest`](crate::Manifest).
    Manifest,
    /// A [`Page`](crate::Page).
    Page,
}

/// The prefix of a topic's objects.
pub fn topic_prefix(topic_id: TopicId) -> String {
    format!("{DATA}{:032x}/", topic_id.0)
}

/// The prefix of a partition's objects.
pub fn partition_prefix(partition: PartitionKey) -> String {
    format!("{}{}/", topic_prefix(partition.topic_id), partition.index)
}

/// The key of a partition's object.
pub fn object_key(partition: PartitionKey, name: &str) -> String {
    partition_prefix(partition) + name
}

/// The name of a new object.
pub fn object_name(generation: u64, version: u64, random: u64, kind: Kind) -> String {
    let extension = match kind {
        Kind::Data => "data",
        Kind::Manifest => "manifest",
        Kind::Page => "page",
    };
    format!("{generation}-{version}-{random:016x}.{extension}")
}

/// The generation and the version in a name. `None` if Chronik writes no such name.
pub fn commit_of(name: &str) -> Option<(u64, u64)> {
    let (stem, _) = name.split_once('.')?;
    let mut parts = stem.splitn(3, '-');
    let (generation, version) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    u64::from_str_radix(parts.next()?, 16).ok()?;
    kind_of(name).map(|_| (generation, version))
}

/// The kind that a name's extension stands for.
pub fn kind_of(name: &str) -> Option<Kind> {
    match name.split_once('.')?.1 {
        "data" => Some(Kind::Data),
        "manifest" => Some(Kind::Manifest),
        "page" => Some(Kind::Page),
        _ => None,
    }
}

/// The topic of a key or a prefix.
pub fn topic_of(key: &str) -> Option<TopicId> {
    let (id, _) = key.strip_prefix(DATA)?.split_once('/').filter(|(id, _)| id.len() == 32)?;
    u128::from_str_radix(id, 16).ok().map(TopicId)
}

/// Lists the topics that have a prefix.
pub(crate) async fn list_topics(store: &Store) -> Result<BTreeSet<TopicId>, BucketError> {
    Ok(store.list_prefixes(DATA).await?.iter().filter_map(|prefix| topic_of(prefix)).collect())
}

/// The partition and the name of a key.
pub fn split_key(key: &str) -> Option<(PartitionKey, &str)> {
    let mut parts = key.splitn(4, '/').skip(2);
    let index = PartitionIndex(parts.next()?.parse().ok()?);
    Some((PartitionKey { topic_id: topic_of(key)?, index }, parts.next()?))
}

/// Parses a number only in the form in which keys have it.
pub(crate) fn parse_number(text: &str) -> Option<u64> {
    text.parse().ok().filter(|number: &u64| number.to_string() == text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_gives_back_its_partition_and_commit() {
        let partition = PartitionKey { topic_id: TopicId(0xab), index: PartitionIndex(3) };
        let key = object_key(partition, &object_name(2, 17, 0xff, Kind::Page));
        assert_eq!(key, "data/000000000000000000000000000000ab/3/2-17-00000000000000ff.page");
        let (found, name) = split_key(&key).unwrap();
        assert_eq!((found, commit_of(name)), (partition, Some((2, 17))));
    }

    #[test]
    fn foreign_names_have_no_commit() {
        for name in ["", "notes.txt", "1-2.data", "1-2-xyz.data", "1-2-ff.data.bak"] {
            assert_eq!(commit_of(name), None, "{name}");
        }
    }
}

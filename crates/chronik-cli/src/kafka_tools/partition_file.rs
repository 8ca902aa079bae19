//! Reads the JSON files in which Kafka's scripts take a list of partitions.

use std::collections::BTreeMap;
use std::path::Path;

use chronik_types::TopicPartition;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::error::{ToolError, fail};
use crate::text_file;

#[derive(Deserialize)]
struct File<T> {
    partitions: Vec<Entry<T>>,
}

#[derive(Deserialize)]
struct Entry<T> {
    topic: String,
    partition: i32,
    #[serde(flatten)]
    fields: T,
}

/// Returns the further fields of each partition.
pub(super) fn read<T: DeserializeOwned>(path: &str) -> Result<BTreeMap<TopicPartition, T>, ToolError> {
    let text =
        text_file::read(Path::new(path)).or_else(|error| fail(format!("cannot read {path}: {error}")))?;
    let file: File<T> = serde_json::from_str(&text).or_else(|error| fail(format!("{path}: {error}")))?;
    let mut partitions = BTreeMap::new();
    for Entry { topic, partition, fields } in file.partitions {
        if partitions.insert(TopicPartition::new(topic.as_str(), partition), fields).is_some() {
            return fail(format!("{path} lists {topic}-{partition} twice; remove one entry"));
        }
    }
    if partitions.is_empty() { fail(format!("{path} lists no partitions")) } else { Ok(partitions) }
}

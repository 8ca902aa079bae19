//! Positions on the command line.

use std::collections::BTreeMap;

use chronik_admin::{AdminError, describe_group};
pub(crate) use chronik_admin::{Position, Selection};
use chronik_client::{Client, Deadline};
use chronik_types::TopicPartition;

use crate::clock::now;

/// The `value_parser` of a position.
pub(crate) fn parse(text: &str) -> Result<Position, String> {
    Position::parse(text, now())
}

/// Returns a group's committed offsets. Partitions without one are omitted.
pub(crate) fn commits(
    client: &Client,
    group: &str,
    deadline: Deadline,
) -> Result<BTreeMap<TopicPartition, i64>, AdminError> {
    let group = describe_group(client, group, deadline)?;
    let commits = group.partitions.into_iter().filter_map(|partition| {
        Some((TopicPartition::new(partition.topic, partition.partition), partition.committed?))
    });
    Ok(commits.collect())
}

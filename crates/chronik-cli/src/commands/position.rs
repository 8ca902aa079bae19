//! Parses positions such as `start`, `5192` or `2h`, and selects the partitions that a command applies to.

use std::collections::BTreeMap;
use std::str::FromStr;

use chronik_admin::{AdminError, Layout, OffsetSpec, describe_group, iso_time, offsets_at, parse_timestamp};
use chronik_client::{Client, Deadline};
use chronik_types::{TimestampMs, TopicPartition};

use crate::clock::now;

/// A position in a partition, as given on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Position {
    /// The log start offset.
    Start,
    /// The log end offset.
    End,
    /// An offset.
    Offset(i64),
    /// A time.
    Time(TimestampMs),
}

impl FromStr for Position {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "start" | "beginning" | "earliest" => return Ok(Self::Start),
            "end" | "latest" => return Ok(Self::End),
            _ => {}
        }
        if let Ok(offset) = text.parse::<i64>()
            && offset >= 0
        {
            return Ok(Self::Offset(offset));
        }
        let moment = parse_timestamp(text, now()).map(Self::Time);
        moment.ok_or_else(|| "expected 'start', 'end', an offset such as 5192, or a time such as 2h, 21:30 or 2026-12-21T21:30".to_owned())
    }
}

impl Position {
    /// Returns the time in ISO 8601 if this position is a time, to show how the argument was interpreted.
    pub(crate) fn as_iso_time(self) -> Option<String> {
        if let Self::Time(time) = self { iso_time(time) } else { None }
    }

    /// Resolves this position to an offset in each partition. A time after the last record gives `i64::MAX`, which
    /// callers clamp to the end.
    pub(crate) fn offsets(
        self,
        client: &Client,
        layout: &Layout,
        ids: &[TopicPartition],
        deadline: Deadline,
    ) -> Result<BTreeMap<TopicPartition, i64>, AdminError> {
        let spec = match self {
            Self::Offset(offset) => return Ok(ids.iter().map(|id| (id.clone(), offset)).collect()),
            Self::Start => OffsetSpec::Start,
            Self::End => OffsetSpec::End,
            Self::Time(time) => OffsetSpec::Time(time),
        };
        let found = offsets_at(client, layout, ids.iter().cloned(), spec, deadline)?;
        // ListOffsets returns -1 if no record has that timestamp or a later one.
        let is_past_end = |offset: i64| offset < 0;
        Ok(found
            .into_iter()
            .map(|(id, found)| (id, if is_past_end(found.offset) { i64::MAX } else { found.offset }))
            .collect())
    }
}

/// The partitions that a command applies to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Selection<'a> {
    /// The topics. If empty, all topics that the group consumes.
    pub(crate) topics: &'a [String],
    /// The partitions of each topic. If empty, all partitions.
    pub(crate) partitions: &'a [i32],
    /// The consumer group, if any.
    pub(crate) group: Option<&'a str>,
}

impl Selection<'_> {
    pub(crate) fn layout(&self, client: &Client, deadline: Deadline) -> Result<Layout, AdminError> {
        match self.group {
            Some(group) if self.topics.is_empty() => {
                let group = describe_group(client, group, deadline)?;
                let topics: std::collections::BTreeSet<String> =
                    group.partitions.iter().map(|partition| partition.topic.to_string()).collect();
                Layout::fetch(client, topics, deadline)
            }
            Some(_) | None => Layout::fetch(client, self.topics, deadline),
        }
    }

    pub(crate) fn ids(&self, layout: &Layout) -> Result<Vec<TopicPartition>, AdminError> {
        for wanted in self.partitions {
            if let Some(topic) =
                layout.topics.iter().find(|(_, topic)| topic.partitions.iter().all(|it| it.index != *wanted))
            {
                let count = topic.1.partitions.len();
                return Err(AdminError::Invalid(format!(
                    "partition {wanted} does not exist: {} has {count} partitions",
                    topic.0
                )));
            }
        }
        let is_selected =
            |id: &TopicPartition| self.partitions.is_empty() || self.partitions.contains(&id.partition.0);
        Ok(layout.ids().filter(is_selected).collect())
    }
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

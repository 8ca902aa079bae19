//! Lists and discards the records that replicas have set aside after a data loss.

mod reader;
mod transactions;

use std::collections::BTreeSet;

use chronik_client::{Client, ClientError, Deadline};
use chronik_protocol::messages::{DiscardSetAsideRequest, ListSetAsideRequest};
use serde::Serialize;

use crate::error::{AdminError, node_failure_message, reason};
use crate::layout::Layout;
use crate::snapshot::fenced;
use crate::text::abbreviated_list;

pub use reader::SetAsideReader;
pub use transactions::find_split_commits;

/// A node's file with set-aside records.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct SetAsideFile {
    /// The topic, or its id if the cluster no longer knows it.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The node.
    pub node: i32,
    /// The first offset.
    pub start_offset: i64,
    /// The offset after the last one.
    pub end_offset: i64,
    /// The size of the file.
    pub size_bytes: u64,
    /// Whether the replica may still get the records back from its leader.
    pub is_pending: bool,
    /// The file's path on the node.
    pub path: String,
}

/// A node's directory with records that belongs to none of its replicas.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct StrayDirectory {
    /// The node.
    pub node: i32,
    /// The path on the node.
    pub path: String,
    /// The size of its segments.
    pub size_bytes: u64,
}

/// The set-aside records of a cluster.
#[derive(Clone, Debug, Default, Serialize)]
pub struct SetAside {
    /// The files, in order.
    pub files: Vec<SetAsideFile>,
    /// The stray directories, in order. A list of one topic has none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stray_directories: Vec<StrayDirectory>,
    /// Why there may be further files.
    pub missing: Vec<String>,
}

impl SetAside {
    /// Lists the files of one topic or of all, on one node or on all.
    pub fn list(
        client: &Client,
        topic: Option<&str>,
        node: Option<i32>,
        deadline: Deadline,
    ) -> Result<Self, AdminError> {
        let (layout, fenced) = (Layout::fetch_all(client, deadline)?, fenced(client, deadline));
        let replicas = layout.partitions().flat_map(|(_, partition)| partition.replicas.iter().copied());
        let known = layout.nodes.iter().map(|it| it.id).chain(fenced.into_keys()).chain(replicas);
        let nodes: BTreeSet<i32> = known.filter(|id| node.is_none_or(|node| node == *id)).collect();
        if let Some(node) = node.filter(|_| nodes.is_empty()) {
            return Err(AdminError::Invalid(format!(
                "node {node} does not exist; run 'chronik node list' to see all nodes"
            )));
        }
        let (active, offline): (Vec<i32>, Vec<i32>) = nodes.into_iter().partition(|id| layout.has_node(*id));
        let mut found = Self::fetch(client, active.into_iter(), topic.unwrap_or_default(), deadline);
        found.missing.extend(offline.iter().map(|node| format!("node {node} is offline")));
        match topic.filter(|topic| !layout.topics.contains_key(*topic)) {
            Some(topic) if found.files.is_empty() && found.missing.is_empty() => {
                Err(AdminError::no_topic(topic))
            }
            Some(_) | None => Ok(found),
        }
    }

    /// Asks these nodes. An empty `topic` selects all.
    pub(crate) fn fetch(
        client: &Client,
        nodes: impl Iterator<Item = i32>,
        topic: &str,
        deadline: Deadline,
    ) -> Self {
        let requests = nodes.map(|node| (node, ListSetAsideRequest { topic: topic.to_owned() })).collect();
        let mut found = Self::default();
        for (node, response) in client.each(requests, deadline) {
            match response {
                Ok(response) => {
                    let error = (response.error_code != 0).then(|| reason(response.error_code, None));
                    found
                        .missing
                        .extend(error.or(response.incomplete_reason).map(|it| format!("node {node}: {it}")));
                    let (strays, files): (Vec<_>, Vec<_>) =
                        response.files.into_iter().partition(|it| it.start_offset < 0);
                    found.stray_directories.extend(strays.into_iter().map(|it| StrayDirectory {
                        node,
                        path: it.path,
                        size_bytes: u64::try_from(it.size_bytes).unwrap_or(0),
                    }));
                    found.files.extend(files.into_iter().map(|file| SetAsideFile {
                        topic: file.topic,
                        partition: file.partition_index,
                        node,
                        start_offset: file.start_offset,
                        end_offset: file.end_offset,
                        size_bytes: u64::try_from(file.size_bytes).unwrap_or(0),
                        is_pending: file.is_pending,
                        path: file.path,
                    }));
                }
                Err(ClientError::Unsupported { .. }) => {
                    found.missing.push(format!("node {node} does not run Chronik 0.6.0 or later"));
                }
                Err(error) => found.missing.push(node_failure_message(node, &error)),
            }
        }
        found.files.sort();
        found.stray_directories.sort();
        found
    }
}

impl SetAsideFile {
    /// Names the first offset ranges of sorted files, and counts the others.
    pub fn summarize(files: &[&Self]) -> String {
        let runs = files.chunk_by(|file, next| file.is_followed_by(next)).filter_map(|run| {
            let Self { topic, partition, node, start_offset, .. } = run.first()?;
            let last = run.last()?.end_offset.saturating_sub(1);
            Some(format!("offsets {start_offset} to {last} of {topic}-{partition} on node {node}"))
        });
        abbreviated_list(&runs.collect::<Vec<_>>())
    }

    /// Whether `next` continues this file on the same replica.
    pub(crate) fn is_followed_by(&self, next: &Self) -> bool {
        (&self.topic, self.partition, self.node, self.end_offset)
            == (&next.topic, next.partition, next.node, next.start_offset)
    }

    /// Deletes the file permanently, or only checks that this is allowed.
    pub fn discard(
        &self,
        client: &Client,
        validate_only: bool,
        deadline: Deadline,
    ) -> Result<(), AdminError> {
        let request =
            DiscardSetAsideRequest { topic: self.topic.clone(), path: self.path.clone(), validate_only };
        let response = client.node(self.node, &request, deadline)?;
        self.check("discard", response.error_code, response.error_message.as_deref())
    }

    fn check(&self, verb: &str, code: i16, message: Option<&str>) -> Result<(), AdminError> {
        if code == 0 {
            return Ok(());
        }
        Err(AdminError::rejected(format!("cannot {verb} {} on node {}", self.path, self.node), code, message))
    }
}

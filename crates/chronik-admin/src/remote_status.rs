//! The state of remote storage, as reported by the nodes' HTTP ports.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_client::{Client, Deadline};
use serde::{Deserialize, Serialize};

use crate::http_port::{broker_config, fetch_from_others};
use crate::probe::Operations;
use crate::snapshot::Snapshot;

/// The broker config that is `true` on nodes with a remote storage URL.
pub(crate) const IS_ENABLED: &str = "remote.log.storage.system.enable";
/// The timeout for HTTP ports, which are often unreachable from other machines.
const HTTP_TIMEOUT: Duration = Duration::from_secs(2);
/// An upload that has been due for this long is late even if no request has failed.
const OVERDUE_MS_MAX: u64 = 60_000;
/// The shortest upload lag from which a write rate is derived.
const FORECAST_LAG_MS_MIN: u64 = 5_000;

/// One node's report. A node that does not use remote storage reports `null`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RemoteReport {
    /// The cluster's state, as this node knows it.
    pub bucket: BucketStatus,
    /// The node's own work.
    pub node: NodeUploads,
    /// The uploaded bytes of the requested partitions that the node leads, by topic and partition.
    pub partitions: BTreeMap<String, BTreeMap<i32, u64>>,
}

impl RemoteReport {
    /// The HTTP path. Its parameter `topic` requests the partitions of a topic.
    pub const PATH: &'static str = "/api/v1/remote-storage";
    /// The value of `topic` that requests all topics.
    pub const ALL_TOPICS: &'static str = "*";

    /// Removes the location and the error texts, which are as sensitive as the node's events.
    #[must_use]
    pub fn without_details(mut self) -> Self {
        (self.bucket.location, self.node.first_damage) = (None, None);
        if let Some(error) = &mut self.node.last_error {
            error.message = None;
        }
        self
    }
}

/// The cluster's use of its bucket, according to the metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BucketStatus {
    /// The URL, without credentials. `None` if the node does not disclose it.
    pub location: Option<String>,
    /// The cluster's claim on the bucket.
    pub state: BucketState,
    /// The nodes that have registered no URL.
    pub nodes_without_url: Vec<i32>,
    /// The nodes whose URL differs from `location`.
    pub nodes_with_other_url: Vec<i32>,
    /// Whether the bucket has a checkpoint.
    pub has_checkpoint: bool,
    /// The age of the newest checkpoint, or of the node's process if there is none.
    pub checkpoint_age_ms: u64,
    /// The configured time between checkpoints.
    pub checkpoint_interval_ms: u64,
    /// The uploaded bytes of tiered topics.
    pub remote_bytes: u64,
    /// The uploaded bytes of the other topics.
    pub backup_bytes: u64,
}

/// Whether a cluster may write to its bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BucketState {
    /// Not all nodes support remote storage yet.
    Upgrading,
    /// The cluster has not claimed the bucket yet.
    Unclaimed,
    /// Uploads are suspended after a forced quorum recovery.
    RolledBack,
    /// The cluster owns the bucket.
    Claimed,
    /// A state of a later version.
    #[default]
    #[serde(other)]
    Unknown,
}

/// The uploads and failures of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeUploads {
    /// The node id.
    pub node: i32,
    /// Whether the node has verified the cluster's claim, and may upload.
    pub is_writable: bool,
    /// The bytes that are not uploaded yet, in the partitions that the node leads.
    pub upload_lag_bytes: u64,
    /// How long the oldest of them have waited.
    pub upload_lag_ms: u64,
    /// How long the most overdue upload has been due.
    pub upload_overdue_ms: u64,
    /// The partitions that the node cannot lead until it has read from the bucket.
    pub adopting_count: usize,
    /// The failed requests since the node started.
    pub error_count: u64,
    /// The latest failure.
    pub last_error: Option<RemoteError>,
    /// Why the node neither evicts records nor deletes objects.
    pub hold: Option<RemoteHold>,
    /// The partitions led by the node that have records which are lost from both tiers.
    pub damaged_count: usize,
    /// The offsets, the object and the remedy for the first of them. `None` if the node does not disclose them.
    pub first_damage: Option<String>,
}

/// A node's doubt about its bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RemoteHold {
    /// The name of the cause, as in the metric `chronik_remote_hold`.
    pub cause: String,
    /// The cause, and after a semicolon the remedy.
    pub message: String,
    /// Whether it lasts until an operator acts.
    pub needs_operator: bool,
}

impl NodeUploads {
    /// Whether work has failed since an upload that is still incomplete became due.
    pub(crate) fn is_failing(&self) -> bool {
        self.last_error.as_ref().is_some_and(|error| error.age_ms < self.upload_overdue_ms)
    }

    /// Whether uploads fail, or do not keep up.
    pub(crate) fn is_late(&self) -> bool {
        self.is_failing() || OVERDUE_MS_MAX <= self.upload_overdue_ms
    }
}

/// Work with the bucket that has failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RemoteError {
    /// The node id.
    pub node: i32,
    /// The time since the failure.
    pub age_ms: u64,
    /// The work and the cause. `None` if the node does not disclose them.
    pub message: Option<String>,
}

/// The state of a cluster's remote storage.
#[derive(Clone, Debug, Default, Serialize)]
pub struct RemoteStatus {
    /// `None` if no node has reported.
    #[serde(flatten)]
    pub summary: Option<RemoteSummary>,
    /// The nodes that have reported.
    pub nodes: Vec<NodeUploads>,
    /// An error message for each node that could not be queried.
    pub missing: Vec<String>,
    /// The uploaded bytes of the requested partitions, by topic and partition.
    #[serde(skip)]
    partitions: BTreeMap<String, BTreeMap<i32, u64>>,
}

/// The totals of the nodes that have reported.
#[derive(Clone, Debug, Serialize)]
pub struct RemoteSummary {
    /// The cluster's use of its bucket.
    #[serde(flatten)]
    pub bucket: BucketStatus,
    /// The bytes that are not uploaded yet.
    pub upload_lag_bytes: u64,
    /// How long the oldest of them have waited.
    pub upload_lag_ms: u64,
    /// How long the most overdue upload has been due.
    pub upload_overdue_ms: u64,
    /// The latest failure of any node.
    pub last_error: Option<RemoteError>,
    /// The disk that late uploads will fill first.
    pub disk_full: Option<DiskForecast>,
}

/// An estimate of when a disk will be full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct DiskForecast {
    /// The node id.
    pub node: i32,
    /// The time left.
    pub in_ms: u64,
}

impl RemoteStatus {
    /// Queries the nodes. `topic` requests the sizes of a topic's partitions, and `own` is the report of the caller's
    /// node, if it runs in one. Returns `None` for a cluster without Chronik's remote storage, and for a user without
    /// `DESCRIBE` and `DESCRIBE_CONFIGS` on the cluster.
    pub fn fetch(
        client: &Client,
        operations: Operations,
        topic: Option<&str>,
        own: Option<RemoteReport>,
        deadline: Deadline,
    ) -> Option<Self> {
        let deadline = deadline.at_most(HTTP_TIMEOUT);
        let is_enabled = || {
            let mut values = broker_config(client, IS_ENABLED, deadline).into_values();
            values.any(|value| matches!(value, Ok(Some(value)) if value == "true"))
        };
        if !(operations.may_describe_events() && (own.is_some() || is_enabled())) {
            return None;
        }
        let path = format!("{}?own=1&topic={}", RemoteReport::PATH, topic.unwrap_or_default());
        let own_id = own.as_ref().map(|report| report.node.node);
        let fetched = fetch_from_others::<Option<RemoteReport>>(client, own_id, &path, "uploads", deadline);
        let (reports, missing) = fetched.ok().or_else(|| own_id.map(|_| Default::default()))?;
        Some(Self::new(reports.into_iter().flatten().chain(own).collect(), missing))
    }

    pub(crate) fn new(mut reports: Vec<RemoteReport>, missing: Vec<String>) -> Self {
        reports.sort_by_key(|report| report.node.node);
        // A node that lags behind the metadata knows an older checkpoint.
        let buckets = || reports.iter().map(|report| &report.bucket);
        let bucket = buckets().min_by_key(|it| (!it.has_checkpoint, it.checkpoint_age_ms));
        let nodes: Vec<NodeUploads> = reports.iter().map(|report| report.node.clone()).collect();
        let summary = bucket.map(|bucket| RemoteSummary {
            bucket: bucket.clone(),
            upload_lag_bytes: nodes.iter().map(|node| node.upload_lag_bytes).fold(0, u64::saturating_add),
            upload_lag_ms: nodes.iter().map(|node| node.upload_lag_ms).max().unwrap_or(0),
            upload_overdue_ms: nodes.iter().map(|node| node.upload_overdue_ms).max().unwrap_or(0),
            last_error: nodes.iter().filter_map(|node| node.last_error.clone()).min_by_key(|it| it.age_ms),
            disk_full: None,
        });
        let mut partitions: BTreeMap<String, BTreeMap<i32, u64>> = BTreeMap::new();
        for (topic, sizes) in reports.into_iter().flat_map(|report| report.partitions) {
            partitions.entry(topic).or_default().extend(sizes);
        }
        Self { summary, nodes, missing, partitions }
    }

    pub(crate) fn without_partitions(&self) -> Self {
        let Self { summary, nodes, missing, .. } = self;
        Self {
            summary: summary.clone(),
            nodes: nodes.clone(),
            missing: missing.clone(),
            partitions: BTreeMap::new(),
        }
    }

    /// Returns the uploaded bytes of a requested partition, if its leader has reported.
    pub fn uploaded_bytes(&self, topic: &str, partition: i32) -> Option<u64> {
        self.partitions.get(topic)?.get(&partition).copied()
    }
}

impl Snapshot {
    /// Adds the state of remote storage, and the disk forecast that follows from it.
    pub fn set_remote(&mut self, mut remote: Option<RemoteStatus>) {
        if let Some(RemoteStatus { summary: Some(summary), nodes, .. }) = &mut remote {
            summary.disk_full = self.forecast_full_disk(nodes);
        }
        self.remote = remote;
    }

    /// Late uploads keep tiered partitions from being evicted. A leader's lag shows how fast its partitions grow. The
    /// estimate spreads that evenly over its tiered ones, and ignores retention.
    fn forecast_full_disk(&self, nodes: &[NodeUploads]) -> Option<DiskForecast> {
        let mut bytes_per_s: BTreeMap<i32, u64> = BTreeMap::new();
        for leader in nodes.iter().filter(|node| node.is_late() && FORECAST_LAG_MS_MIN <= node.upload_lag_ms)
        {
            let led = self
                .layout
                .partitions()
                .filter(|(topic, partition)| partition.leader == Some(leader.node) && self.is_tiered(topic));
            let led: Vec<&[i32]> = led.map(|(_, partition)| partition.replicas.as_slice()).collect();
            let rate = leader.upload_lag_bytes.saturating_mul(1_000) / leader.upload_lag_ms;
            for replica in led.iter().copied().flatten() {
                let sum = bytes_per_s.entry(*replica).or_default();
                *sum = sum.saturating_add(rate / led.len() as u64);
            }
        }
        let forecasts = bytes_per_s.into_iter().filter_map(|(node, rate)| {
            let free_bytes = self.disks.get(&node)?.as_ref().ok()?.free_bytes?;
            Some(DiskForecast { node, in_ms: free_bytes.checked_div(rate)?.saturating_mul(1_000) })
        });
        forecasts.min_by_key(|forecast| forecast.in_ms)
    }
}

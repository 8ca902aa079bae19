//! The latest cluster snapshot and the data derived from it.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_admin::{Overview, Reassignment, Snapshot};
use chronik_types::TimestampMs;
use serde_json::Value;

use crate::history::Recording;

/// The data that the pages are built from.
#[derive(Clone, Debug)]
pub(crate) struct ClusterView {
    /// The time of the last refresh.
    pub(crate) at: TimestampMs,
    /// The error of the latest refresh, if it failed and this view is stale.
    pub(crate) last_error: Option<String>,
    /// Whether the metadata may have changed since the snapshot.
    pub(crate) is_outdated: bool,
    /// The node that hosts the console.
    pub(crate) node: Option<i32>,
    pub(crate) snapshot: Arc<Snapshot>,
    /// The reassignments in progress.
    pub(crate) moves: Arc<Vec<Reassignment>>,
    pub(crate) overview: Arc<Overview>,
    /// Records per second of each topic.
    pub(crate) rates: Arc<BTreeMap<Arc<str>, f64>>,
    /// The series of the plots.
    pub(crate) plots: Arc<Value>,
    /// The samples behind the plots of each topic and group.
    pub(crate) recording: Arc<Recording>,
}

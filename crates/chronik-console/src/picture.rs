//! The cluster as it was a moment ago, and what has been worked out from that.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_admin::{Move, Overview, Snapshot};
use chronik_types::TimestampMs;
use serde_json::Value;

/// What pages show.
#[derive(Clone, Debug)]
pub(crate) struct Picture {
    /// When it was taken.
    pub(crate) at: TimestampMs,
    /// Why there is no newer one, where there should be.
    pub(crate) trouble: Option<String>,
    /// The node that shows it.
    pub(crate) node: Option<i32>,
    pub(crate) snapshot: Arc<Snapshot>,
    /// Partitions on their way to other nodes.
    pub(crate) moves: Arc<Vec<Move>>,
    pub(crate) overview: Arc<Overview>,
    /// Records per second of each topic.
    pub(crate) rates: Arc<BTreeMap<Arc<str>, f64>>,
    /// The lines of the plots.
    pub(crate) plots: Arc<Value>,
}

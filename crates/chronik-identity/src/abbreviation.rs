//! Abbreviates a cluster's identity for logs and messages.

use chronik_metadata::reported_cluster_id;

/// The characters shown after the cluster id: the separator, and enough of the suffix to tell two clusters apart.
const SHOWN_CHARS: usize = 7;

/// The cluster id and the start of the identity's suffix. Messages must not show the whole suffix, because it gives
/// access to the Raft port of a broker-only node.
pub fn abbreviated_identity(identity: &str) -> &str {
    identity.get(..reported_cluster_id(identity).len().saturating_add(SHOWN_CHARS)).unwrap_or(identity)
}

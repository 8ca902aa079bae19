//! Protects the Raft port of a broker-only node, which has no counterpart on Kafka.
//!
//! A Kafka broker takes its metadata only from the controllers that it dials, so an open controller listener can be
//! protected by the network alone. This port must not undo that. It accepts only callers that know the cluster's
//! identity, whose suffix only the controllers' ports disclose, and responds to others' probes without it.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, digest};
use chronik_metadata::{Roles, cluster_identity, reported_cluster_id};

use super::Shared;
use super::handshake::{Greeting, Hello, Rejection, RejectionKind, Stream};

/// The verdict on a caller that has not shown that it belongs to the cluster of this broker-only node. Returns `None`
/// for any other caller, and on any other node.
pub(super) fn verdict_for_stranger(shared: &Shared, hello: &Hello) -> Option<Result<Greeting, Rejection>> {
    if shared.settings.roles != Roles::Broker {
        return None;
    }
    let own = shared.cluster_id();
    let both = own.as_ref().zip(hello.cluster_id.as_ref());
    if both.is_some_and(|(own, theirs)| verify_slices_are_equal(own.as_bytes(), theirs.as_bytes()).is_ok()) {
        return None;
    }
    Some(if hello.stream == Stream::Probe && hello.to == shared.own_id {
        Ok(Greeting { disk_id: shared.disk_id, cluster_id: own.as_deref().map(masked) })
    } else {
        let text = format!("node {} is a broker only, and accepts only nodes of its cluster", shared.own_id);
        Err(Rejection::new(RejectionKind::NotYet, text))
    })
}

/// An identity that differs between clusters like the real one, and does not reveal it.
fn masked(identity: &str) -> String {
    let digest = digest(&SHA256, identity.as_bytes());
    let suffix = digest.as_ref().first_chunk().copied().map_or(0, u64::from_be_bytes);
    cluster_identity(reported_cluster_id(identity), &format!("{suffix:016x}"))
}

//! Reports clients that use ids which this cluster has never issued (ADR 77).
//!
//! A node that has started without its volume, or on a snapshot, has no evidence of that on its disk. But the clients that
//! kept running still use the ids of the lost data.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chronik_metadata::{Delta, MetadataImage};
use chronik_types::{ProducerId, TopicId};

use super::Cluster;

/// An id in a client's request.
#[derive(Clone, Copy)]
pub(crate) enum UsedId {
    Producer(ProducerId),
    Topic(TopicId),
    /// The id of another cluster.
    OtherCluster,
    /// A member id that this cluster cannot have issued.
    OtherMember,
}

impl fmt::Display for UsedId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Producer(id) => write!(f, "producer id {id}"),
            Self::Topic(id) => write!(f, "topic id {id}"),
            Self::OtherCluster => f.write_str("a cluster id"),
            Self::OtherMember => f.write_str("a group member id"),
        }
    }
}

/// What this process knows about such ids.
#[derive(Default)]
pub(crate) struct UnissuedIds {
    /// Whether this process has bootstrapped the cluster, and no topic was deleted since. Otherwise a client may have the id
    /// of a deleted topic, or the address may have been reused.
    is_new_cluster: AtomicBool,
    /// Whether any member has joined a group on this node.
    has_issued_member_id: AtomicBool,
    /// Set while an id is verified, and permanently after the first report.
    is_paused: AtomicBool,
    is_reported: AtomicBool,
}

impl UnissuedIds {
    pub(crate) fn record_bootstrap(&self) {
        self.is_new_cluster.store(true, Ordering::Release);
    }

    pub(crate) fn record_deletions(&self, delta: &Delta) {
        if !delta.topics_deleted.is_empty() {
            self.is_new_cluster.store(false, Ordering::Release);
        }
    }

    fn includes(&self, image: &MetadataImage, id: UsedId) -> bool {
        let is_new_cluster = || self.is_new_cluster.load(Ordering::Acquire);
        match id {
            UsedId::Producer(id) => image.next_producer_id() <= id,
            UsedId::Topic(id) => id != TopicId::ZERO && image.topic_by_id(id).is_none() && is_new_cluster(),
            UsedId::OtherCluster | UsedId::OtherMember => is_new_cluster(),
        }
    }
}

impl Cluster {
    /// Reports a client's id if neither `image` nor the newest metadata has issued it. The request continues meanwhile.
    pub(crate) fn check_issued(self: &Arc<Self>, image: &MetadataImage, id: UsedId, client: SocketAddr) {
        if !self.unissued_ids.includes(image, id) || self.unissued_ids.is_paused.swap(true, Ordering::AcqRel)
        {
            return;
        }
        let cluster = Arc::clone(self);
        self.metadata.barrier(Box::new(move |newest| {
            let ids = &cluster.unissued_ids;
            if newest.is_ok_and(|newest| ids.includes(&newest, id)) {
                ids.is_reported.store(true, Ordering::Release);
                tracing::warn!(
                    "The client at {client} uses {id}, which this cluster has never issued. The cluster may have started \
                     without its volume, or on an older copy of its data. Check the data directory, and restart the clients"
                );
            } else {
                ids.is_paused.store(false, Ordering::Release);
            }
        }));
    }

    /// Reports a group member that has not joined here. Only a single node sees every join.
    pub(crate) fn check_member(self: &Arc<Self>, is_joining: bool, client: SocketAddr) {
        let has_issued = &self.unissued_ids.has_issued_member_id;
        if has_issued.load(Ordering::Acquire) {
            return;
        }
        if is_joining {
            has_issued.store(true, Ordering::Release);
        } else if !self.is_in_cluster() {
            self.check_issued(&self.metadata.image(), UsedId::OtherMember, client);
        }
    }

    /// Whether a client has used an id that this cluster has never issued, since this process started.
    pub fn has_seen_unissued_id(&self) -> bool {
        self.unissued_ids.is_reported.load(Ordering::Acquire)
    }
}

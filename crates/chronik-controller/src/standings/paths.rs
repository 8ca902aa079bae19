//! Finds the node that is to blame for slow or dead paths between brokers.
//!
//! A false demotion is worse than a late one. So a node is blamed only if most of its paths are bad, while most paths
//! between the other nodes are much faster. That spares a cluster that is evenly overloaded, or spread over regions.

use std::collections::BTreeMap;

use chronik_metadata::{MetadataImage, PathDelay, PathReports};
use chronik_types::{MonotonicMs, NodeId};

/// How old a report may be, in milliseconds. Brokers send one per second.
const REPORT_AGE_MS_MAX: u64 = 3_000;

/// The fresh reports of the active brokers.
pub(super) struct Paths {
    delays: BTreeMap<(NodeId, NodeId), PathDelay>,
    /// The active brokers that are not degraded.
    witnesses: Vec<NodeId>,
}

/// The paths of one node.
pub(super) struct Evidence {
    /// A majority of the nodes with a measured path to it, those that wait longest first.
    pub(super) waiting: Vec<NodeId>,
    /// How long each of them waits at least.
    pub(super) wait_ms: u32,
}

impl Paths {
    pub(super) fn new(now: MonotonicMs, image: &MetadataImage, reports: &PathReports) -> Self {
        let is_active = |node: NodeId| image.broker(node).is_some_and(|it| it.is_active());
        let fresh = reports
            .iter()
            .filter(|(from, (at, _))| is_active(**from) && now.since_ms(*at) <= REPORT_AGE_MS_MAX);
        let delays = fresh.flat_map(|(from, (_, delays))| delays.iter().map(move |it| ((*from, it.to), *it)));
        let witnesses = image.active_brokers().filter(|it| super::degradation_of(it).is_none());
        Self {
            delays: delays.filter(|((_, to), _)| is_active(*to)).collect(),
            witnesses: witnesses.map(|broker| broker.id).collect(),
        }
    }

    /// How long `from` waits for `to`. A leader's wait for its follower says nothing against the leader.
    fn wait_ms(&self, from: NodeId, to: NodeId) -> Option<u32> {
        let forward = self.delays.get(&(from, to)).map(|it| it.probe_ms.max(it.replication_ms));
        forward.max(self.delays.get(&(to, from)).map(|it| it.probe_ms))
    }

    /// Returns `None` if no path of the node is measured.
    pub(super) fn evidence(&self, node: NodeId) -> Option<Evidence> {
        let others = self.witnesses.iter().filter(|other| **other != node);
        let mut waits: Vec<_> =
            others.filter_map(|other| Some((self.wait_ms(*other, node)?, *other))).collect();
        waits.sort_unstable_by(|one, other| other.cmp(one));
        waits.truncate(waits.len() / 2 + 1);
        Some(Evidence {
            wait_ms: waits.last()?.0,
            waiting: waits.into_iter().map(|(_, other)| other).collect(),
        })
    }

    /// The median delay between the nodes other than `node`, if any is measured.
    pub(super) fn median_without(&self, node: NodeId) -> Option<u32> {
        let others = || self.witnesses.iter().copied().filter(move |other| *other != node);
        let pairs = others()
            .flat_map(|one| others().filter(move |other| one < *other).map(move |other| (one, other)));
        let mut delays: Vec<u32> =
            pairs.filter_map(|(one, other)| self.wait_ms(one, other).max(self.wait_ms(other, one))).collect();
        delays.sort_unstable();
        delays.get(delays.len() / 2).copied()
    }
}

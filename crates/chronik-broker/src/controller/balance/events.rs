//! Tracks the node events that trigger reassignments. Every node tracks them, so that a new controller can continue.

use std::collections::{BTreeMap, BTreeSet};

use chronik_controller::META_TOPIC;
use chronik_controller::balance::{Cause, NodeState, joining};
use chronik_metadata::MetadataImage;
use chronik_types::{MonotonicMs, NodeId};

use super::racks::Racks;
use crate::config::BalanceConfig;

/// A node that is not the controller assumes that an event was handled after this long without reassignments, in
/// milliseconds.
const EVENT_EXPIRY_MS: u64 = 600_000;

/// The node events that this process has observed.
#[derive(Debug, Default)]
pub(super) struct Events {
    /// The registered nodes, or `None` before the first update.
    known: Option<BTreeSet<NodeId>>,
    racks: Racks,
    /// When each offline node went offline.
    offline: BTreeMap<NodeId, MonotonicMs>,
    /// The nodes that have been offline for so long that their replicas are re-replicated.
    gone: BTreeSet<NodeId>,
    /// The nodes that were being decommissioned at the last update.
    leaving: BTreeSet<NodeId>,
    /// Whether a node has joined, returned, been lost or started to leave since [`Events::take_new_event`].
    has_new_event: bool,
    /// The pending causes for a rebalance, and when each is due.
    uneven: BTreeMap<Cause, MonotonicMs>,
    /// The nodes in `cluster.nodes.joining`, which are to receive replicas.
    listed: BTreeSet<NodeId>,
    /// The listed nodes that have received their replicas, until they are removed from the list.
    served: BTreeSet<NodeId>,
    /// When a reassignment was last in progress.
    moved_at: MonotonicMs,
}

/// Returns the node that is to receive replicas because of `cause`, if any.
fn joining_node(cause: Cause) -> Option<NodeId> {
    match cause {
        Cause::Joined(node) | Cause::Returned(node) | Cause::RackChanged(node) => Some(node),
        Cause::Leaving(_)
        | Cause::Gone(_)
        | Cause::TooFewReplicas
        | Cause::FullDisk(_)
        | Cause::LeaderImbalance => None,
    }
}

impl Events {
    /// Starts from the stored metadata, so that racks that were set during a restart of all nodes count as changed.
    pub(super) fn new(stored: &MetadataImage) -> Self {
        Self { racks: Racks::of(stored), ..Self::default() }
    }

    /// Derives events from the image. Returns when the next offline node counts as lost, or the next new node as
    /// settled.
    pub(super) fn update(
        &mut self,
        now: MonotonicMs,
        image: &MetadataImage,
        config: &BalanceConfig,
    ) -> Option<MonotonicMs> {
        if image.moving_count() > 0 {
            self.moved_at = now;
        }
        let is_registered = |node: &NodeId| image.broker(*node).is_some();
        self.offline.retain(|node, _| is_registered(node));
        self.gone.retain(is_registered);
        self.uneven.retain(|cause, _| !matches!(cause, Cause::Returned(node) if !is_registered(node)));
        let settled_at = now.plus_ms(config.settling_ms);
        self.track_joining(image, settled_at);
        self.track_leaving(image, settled_at);
        if let Some(node) = self.racks.update(image) {
            self.uneven.insert(Cause::RackChanged(node), settled_at);
            self.has_new_event = true;
        }
        let is_first_update = self.known.is_none();
        let known = self.known.get_or_insert_default();
        known.retain(is_registered);
        // The nodes that bootstrap a cluster have no replicas to take over.
        let is_bootstrapped = usize::from(image.topic(META_TOPIC).is_some()) < image.topic_count();
        let mut next = Vec::new();
        for broker in image.brokers() {
            let node = broker.id;
            if known.insert(node) && is_bootstrapped && !is_first_update {
                self.uneven.insert(Cause::Joined(node), settled_at);
                self.has_new_event = true;
            }
            if broker.is_active() {
                self.offline.remove(&node);
                if self.gone.remove(&node) {
                    self.uneven.insert(Cause::Returned(node), settled_at);
                    self.has_new_event = true;
                }
                continue;
            }
            for cause in [Cause::Joined(node), Cause::Returned(node), Cause::RackChanged(node)] {
                self.uneven.entry(cause).and_modify(|due| *due = settled_at);
            }
            let gone_at = self.offline.entry(node).or_insert(now).plus_ms(config.replace_after_ms);
            // A listed node without replicas was replaced before this process started.
            let is_replaced =
                is_first_update && self.listed.contains(&node) && image.node_counts(node).targets == 0;
            if now < gone_at && !is_replaced {
                next.push(gone_at);
            } else if self.gone.insert(node) {
                // This lists it, so that it gets its share from any later controller.
                self.uneven.insert(Cause::Returned(node), settled_at);
                self.has_new_event |= !self.listed.contains(&node);
            }
        }
        next.extend(self.uneven.values().copied().filter(|due| now < *due));
        next.into_iter().min()
    }

    /// Follows `cluster.nodes.joining`. Adopts the entries that an earlier controller or incarnation did not finish.
    /// Drops the events of nodes removed from the list, which were either rebalanced or cancelled by an operator.
    fn track_joining(&mut self, image: &MetadataImage, settled_at: MonotonicMs) {
        let listed = joining(image);
        for node in self.listed.iter().filter(|node| !listed.contains(node)) {
            self.uneven.retain(|cause, _| joining_node(*cause) != Some(*node));
            self.served.remove(node);
        }
        for node in listed.iter().filter(|node| image.broker(**node).is_some() && !self.served.contains(node))
        {
            if !self.uneven.keys().any(|cause| joining_node(*cause) == Some(*node)) {
                let is_active = image.broker(*node).is_some_and(|it| it.is_active());
                let cause = if is_active { Cause::Joined(*node) } else { Cause::Returned(*node) };
                self.uneven.insert(cause, settled_at);
                self.has_new_event = true;
            }
        }
        self.listed = listed;
    }

    /// Tracks the nodes being decommissioned. If a decommission is cancelled, the node counts as returned unless it is
    /// lost.
    fn track_leaving(&mut self, image: &MetadataImage, settled_at: MonotonicMs) {
        let leaving = image.leaving();
        for node in self.leaving.difference(&leaving) {
            if image.broker(*node).is_some() && !self.gone.contains(node) {
                self.uneven.insert(Cause::Returned(*node), settled_at);
                self.has_new_event = true;
            }
        }
        self.has_new_event |= !leaving.is_subset(&self.leaving);
        self.leaving = leaving;
    }

    /// Returns whether a node event occurred since the last call. The end of a plan or of a decommission is not an
    /// event.
    pub(super) fn take_new_event(&mut self) -> bool {
        std::mem::take(&mut self.has_new_event)
    }

    /// Returns the nodes that are to receive replicas, which `cluster.nodes.joining` should list.
    pub(super) fn joining_nodes(&self) -> BTreeSet<NodeId> {
        self.uneven.keys().copied().filter_map(joining_node).collect()
    }

    /// Returns the states of the nodes that are being decommissioned or are lost.
    pub(super) fn states(&self, image: &MetadataImage) -> BTreeMap<NodeId, NodeState> {
        let leaving = image.leaving().into_iter().map(|node| (node, NodeState::Leaving));
        // Being lost takes precedence, because such a node cannot be replicated from.
        leaving.chain(self.gone.iter().map(|node| (*node, NodeState::Gone))).collect()
    }

    /// Returns the nodes that came back during or after the re-replication of their replicas, and have not settled yet.
    pub(super) fn just_returned(&self, now: MonotonicMs) -> impl Iterator<Item = NodeId> {
        let settling = self.uneven.iter().filter(move |(_, due)| now < **due);
        settling.filter_map(|(cause, _)| if let Cause::Returned(node) = cause { Some(*node) } else { None })
    }

    /// Schedules a rebalance now. If the decommissioned or lost node has returned, the rebalance waits until it has
    /// settled instead.
    pub(super) fn schedule_rebalance(&mut self, now: MonotonicMs, cause: Cause) {
        if let Cause::Leaving(node) | Cause::Gone(node) = cause
            && self.uneven.contains_key(&Cause::Returned(node))
            && !self.leaving.contains(&node)
            && !self.gone.contains(&node)
        {
            return;
        }
        self.uneven.insert(cause, now);
    }

    /// Returns the causes for which a rebalance is due.
    pub(super) fn due(&self, now: MonotonicMs) -> Vec<Cause> {
        let is_offline =
            |cause: &Cause| joining_node(*cause).is_some_and(|it| self.offline.contains_key(&it));
        let due = self.uneven.iter().filter(|(cause, due)| **due <= now && !is_offline(cause));
        due.map(|(cause, _)| *cause).collect()
    }

    /// Marks these causes as rebalanced.
    pub(super) fn mark_done(&mut self, causes: &[Cause]) {
        self.uneven.retain(|cause, _| !causes.contains(cause));
        let served =
            causes.iter().copied().filter_map(joining_node).filter(|node| self.listed.contains(node));
        self.served.extend(served);
    }

    /// Drops the events that the controller, another node, must have handled by now.
    pub(super) fn forget_old(&mut self, now: MonotonicMs) {
        let (moved_at, listed) = (self.moved_at, &self.listed);
        self.uneven.retain(|cause, due| {
            joining_node(*cause).is_some_and(|node| listed.contains(&node))
                || now < moved_at.max(*due).plus_ms(EVENT_EXPIRY_MS)
        });
    }
}

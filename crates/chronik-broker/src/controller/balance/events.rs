//! Events of nodes that call for partitions to move. Every node keeps an account of them, so that the next controller has it.

use std::collections::{BTreeMap, BTreeSet};

use chronik_controller::META_TOPIC;
use chronik_controller::balance::{Cause, NodeState, joining};
use chronik_metadata::MetadataImage;
use chronik_types::{MonotonicMs, NodeId};

use super::racks::Racks;
use crate::config::BalanceConfig;

/// A controller that has evened out what there was goes on to other things. Another node takes it that this is so when nothing has moved
/// for this long, in milliseconds.
const EVENT_EXPIRY_MS: u64 = 600_000;

/// What has happened.
#[derive(Debug, Default)]
pub(super) struct Events {
    /// The nodes that have been registered, as far as this process has seen; absent before its first look.
    known: Option<BTreeSet<NodeId>>,
    racks: Racks,
    /// Since when nodes are out of service.
    offline: BTreeMap<NodeId, MonotonicMs>,
    /// Those that have been for so long that others get their replicas.
    gone: BTreeSet<NodeId>,
    /// The nodes that were to leave at the last look.
    leaving: BTreeSet<NodeId>,
    /// A node has joined, returned, gone or begun to leave since [`Events::take_new_event`].
    has_new_event: bool,
    /// What calls for replicas and leads to be evened out, and from when on.
    uneven: BTreeMap<Cause, MonotonicMs>,
    /// The nodes that the metadata lists as those that are to get their share.
    listed: BTreeSet<NodeId>,
    /// Those of them that have it, until the list says so.
    served: BTreeSet<NodeId>,
    /// When a partition was last on its way.
    moved_at: MonotonicMs,
}

/// The node that is to get its share, where that is the cause.
fn joining_node(cause: Cause) -> Option<NodeId> {
    match cause {
        Cause::Joined(node) | Cause::Returned(node) | Cause::RackChanged(node) => Some(node),
        Cause::Leaves(_)
        | Cause::Gone(_)
        | Cause::TooFewReplicas
        | Cause::FullDisk(_)
        | Cause::UnevenLeads => None,
    }
}

impl Events {
    /// Starts from the stored metadata, so that racks that were set during a restart of all nodes count as changed.
    pub(super) fn new(stored: &MetadataImage) -> Self {
        Self { racks: Racks::of(stored), ..Self::default() }
    }

    /// Notes who is there. Gives when the next node will have been away for too long, or in service for long enough.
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
        let settled_at = now.plus_ms(config.settling_ms);
        self.follow_list(image, settled_at);
        self.follow_leaving(image, settled_at);
        if let Some(node) = self.racks.update(image) {
            self.uneven.insert(Cause::RackChanged(node), settled_at);
            self.has_new_event = true;
        }
        let is_first_update = self.known.is_none();
        let known = self.known.get_or_insert_default();
        known.retain(is_registered);
        // Nodes that found a cluster together find nothing that they could have a share of.
        let is_bootstrapped = image.topics().any(|topic| &*topic.name != META_TOPIC);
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
            if gone_at <= now {
                self.has_new_event |= self.gone.insert(node);
            } else {
                next.push(gone_at);
            }
        }
        next.extend(self.uneven.values().copied().filter(|due| now < *due));
        next.into_iter().min()
    }

    /// Takes up what another controller, or another life of this node, has written down and not come to, and leaves what was struck off
    /// the list: somebody has seen to it, or an operator wants no more of it.
    fn follow_list(&mut self, image: &MetadataImage, settled_at: MonotonicMs) {
        let listed = joining(image);
        for node in self.listed.iter().filter(|node| !listed.contains(node)) {
            self.uneven.retain(|cause, _| joining_node(*cause) != Some(*node));
            self.served.remove(node);
        }
        for node in listed.iter().filter(|node| image.broker(**node).is_some() && !self.served.contains(node))
        {
            if !self.uneven.keys().any(|cause| joining_node(*cause) == Some(*node)) {
                self.uneven.insert(Cause::Joined(*node), settled_at);
                self.has_new_event = true;
            }
        }
        self.listed = listed;
    }

    /// Notes which nodes are to leave. A node whose removal is taken back has returned, unless it is gone.
    fn follow_leaving(&mut self, image: &MetadataImage, settled_at: MonotonicMs) {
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

    /// Whether a node has had an event since the last call. The end of a plan or of a removal is no event.
    pub(super) fn take_new_event(&mut self) -> bool {
        std::mem::take(&mut self.has_new_event)
    }

    /// The nodes that are to get their share: what the metadata is to list.
    pub(super) fn joining_nodes(&self) -> BTreeSet<NodeId> {
        self.uneven.keys().copied().filter_map(joining_node).collect()
    }

    /// What is known better of nodes than that they are in service, or are not.
    pub(super) fn states(&self, image: &MetadataImage) -> BTreeMap<NodeId, NodeState> {
        let leaving = image.leaving().into_iter().map(|node| (node, NodeState::Leaves));
        // Whoever is gone cannot be copied from any more.
        leaving.chain(self.gone.iter().map(|node| (*node, NodeState::Gone))).collect()
    }

    /// The nodes that came back when others had got their replicas, or were about to, and have not been there for long.
    pub(super) fn just_returned(&self, now: MonotonicMs) -> impl Iterator<Item = NodeId> {
        let settling = self.uneven.iter().filter(move |(_, due)| now < **due);
        settling.filter_map(|(cause, _)| if let Cause::Returned(node) = cause { Some(*node) } else { None })
    }

    /// From now on replicas are to be evened out. Where the node that left or was gone has returned, they are once it has settled.
    pub(super) fn schedule_rebalance(&mut self, now: MonotonicMs, cause: Cause) {
        if let Cause::Leaves(node) | Cause::Gone(node) = cause
            && self.uneven.contains_key(&Cause::Returned(node))
            && !self.leaving.contains(&node)
            && !self.gone.contains(&node)
        {
            return;
        }
        self.uneven.insert(cause, now);
    }

    /// What calls for replicas to be evened out now.
    pub(super) fn due(&self, now: MonotonicMs) -> Vec<Cause> {
        self.uneven.iter().filter(|(_, due)| **due <= now).map(|(cause, _)| *cause).collect()
    }

    /// All is even that was due.
    pub(super) fn mark_done(&mut self, causes: &[Cause]) {
        self.uneven.retain(|cause, _| !causes.contains(cause));
        let served =
            causes.iter().copied().filter_map(joining_node).filter(|node| self.listed.contains(node));
        self.served.extend(served);
    }

    /// What another node is the controller for, and has done by now.
    pub(super) fn forget_old(&mut self, now: MonotonicMs) {
        let (moved_at, listed) = (self.moved_at, &self.listed);
        self.uneven.retain(|cause, due| {
            joining_node(*cause).is_some_and(|node| listed.contains(&node))
                || now < moved_at.max(*due).plus_ms(EVENT_EXPIRY_MS)
        });
    }
}

//! Decommissioning a node under load. The node either runs until it is unregistered, or fails permanently before that.

use chronik_controller::balance::{NODES_JOINING_CONFIG, joining};
use chronik_disk::Crash;
use chronik_metadata::{MetadataImage, MetadataLog as _};
use chronik_types::NodeId;

use super::budget::Scope;
use super::effects::node_id;
use super::node::disk_id;
use super::world::World;

/// The chance, at each periodic check, that a node with `may_die` fails.
const DIES_PERCENT: u64 = 2;

/// A planned decommissioning.
#[derive(Clone, Copy, Debug)]
pub(super) struct Removal {
    /// The index of the node.
    pub(super) node: usize,
    /// Whether the node may fail permanently first.
    pub(super) may_die: bool,
}

/// A node's membership in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Membership {
    /// The node has not been admitted yet.
    #[default]
    Outside,
    /// The node is a member.
    Member,
    /// The node is a member, but its machine has failed permanently.
    Dead,
    /// The node is unregistered, and its process no longer serves clients.
    Left,
}

impl Membership {
    /// Whether the node will never run again.
    pub(super) fn is_gone(self) -> bool {
        matches!(self, Self::Dead | Self::Left)
    }
}

impl World {
    /// Advances the planned removal: may fail the node permanently, and stops it once it is unregistered.
    pub(super) fn advance_removal(&mut self) {
        let Some(Removal { node, may_die }) = self.plan.removal.filter(|_| self.are_joining()) else {
            return;
        };
        if self.nodes[node].membership == Membership::Left {
            return;
        }
        // An election waits 30 s for a dead member, which is longer than the applications may stall.
        let may_die = may_die && !self.plan.checks_liveness;
        if may_die && !self.is_healed && self.nodes[node].serving().is_some() && self.rng.chance(DIES_PERCENT)
        {
            self.fail_permanently(node);
        }
        let Some(leader) = self.leader() else { return };
        let (image, quorum) = (leader.handle.image(), leader.handle.quorum());
        let is_member = |image: &MetadataImage| image.member(node_id(node)).is_some();
        // If the admin client's own reassignments have blocked the removal, it follows the controller's advice.
        let obstacle = leader.broker.balance_status().obstacle;
        if self.is_healed && obstacle.is_some_and(|text| text.contains(NODES_JOINING_CONFIG)) {
            let listed = joining(&image);
            let mut staying = image.members().map(|member| member.id);
            if let Some(other) = staying.find(|id| *id != node_id(node) && !listed.contains(id)) {
                self.clients.iter_mut().for_each(|client| client.restart_reassignments(other));
            }
        }
        match self.nodes[node].membership {
            // A node can be admitted and unregistered between two checks.
            Membership::Outside if is_member(&image) || image.is_removed(disk_id(node_id(node))) => {
                self.nodes[node].membership = Membership::Member;
            }
            Membership::Member | Membership::Dead if !is_member(&image) => {
                // The node learns of its removal from the last entries that it receives, or when it connects to another
                // node.
                let own = self.nodes[node].process.as_ref().map(|process| process.handle.image());
                let is_informed = quorum.voters.iter().chain(&quorum.learners).any(|id| *id == node_id(node));
                if !is_informed || own.is_none_or(|image| !is_member(&image)) {
                    self.finish_removal(node);
                }
            }
            _ => {}
        }
    }

    /// Fails a machine permanently, if the budget allows it.
    fn fail_permanently(&mut self, node: usize) {
        if !self.admits(node, Scope::Node) {
            return;
        }
        self.trace.record(format_args!("{} node {} fails permanently", self.now_ms, node_id(node)));
        self.damage(node, Scope::Node, |world| world.end(node, Crash::Process));
        self.nodes[node].membership = Membership::Dead;
    }

    fn finish_removal(&mut self, node: usize) {
        self.trace.record(format_args!("{} node {} has left the cluster", self.now_ms, node_id(node)));
        self.end(node, Crash::Process);
        self.nodes[node].membership = Membership::Left;
        // The cluster no longer depends on this node's data.
        self.nodes[node].damages.clear();
        self.counts.nodes_removed += 1;
    }

    /// The number of nodes that are members or will join.
    pub(super) fn staying_count(&self) -> usize {
        self.nodes.iter().filter(|node| node.membership != Membership::Left).count()
    }

    /// Describes why the planned removal is incomplete, if it is.
    pub(super) fn not_removed(&self) -> Option<String> {
        let node = self.plan.removal?.node;
        let id = node_id(node);
        let membership = self.nodes[node].membership;
        if membership != Membership::Left {
            return Some(format!("node {id} should have left, but is {membership:?}"));
        }
        let Some(leader) = self.leader() else { return Some("the metadata log has no leader".to_owned()) };
        find_reference(&leader.handle.image(), id)
    }
}

/// Describes a reference to a removed node in the metadata, if there is one.
fn find_reference(image: &MetadataImage, id: NodeId) -> Option<String> {
    let is_held = image.topics().flat_map(|topic| topic.partitions()).any(|(_, state)| {
        let moving = state.moving.iter().flat_map(|moving| moving.origin.iter().chain(moving.target.iter()));
        state
            .replicas
            .iter()
            .chain(state.isr.iter())
            .chain(state.elr.iter())
            .chain(moving)
            .any(|node| *node == id)
    });
    let what = [
        (is_held, "a partition"),
        (image.broker(id).is_some(), "a registration"),
        (image.leaving().contains(&id), "the list of leaving nodes"),
    ];
    what.into_iter()
        .find(|(names, _)| *names)
        .map(|(_, what)| format!("{what} refers to node {id}, which has left"))
}

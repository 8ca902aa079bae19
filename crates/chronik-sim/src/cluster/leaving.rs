//! A node that leaves the cluster while it works: it lives until it is forgotten, or dies before.

use chronik_controller::balance::{NODES_JOINING_CONFIG, joining};
use chronik_disk::Crash;
use chronik_metadata::{MetadataImage, MetadataLog as _};
use chronik_types::NodeId;

use super::effects::node_id;
use super::node::disk_id;
use super::world::World;

/// How often a node that is to die does so, at each look.
const DIES_PERCENT: u64 = 2;

/// A node that is to leave.
#[derive(Clone, Copy, Debug)]
pub(super) struct Removal {
    /// Its position.
    pub(super) node: usize,
    /// It may die first, and never comes back.
    pub(super) may_die: bool,
}

/// What has become of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Whereabouts {
    /// The cluster has not taken it in yet.
    #[default]
    Outside,
    /// It belongs to the cluster.
    Member,
    /// So it does, and its machine never starts again.
    Dead,
    /// The cluster has forgotten it. Its process serves nobody any more.
    Left,
}

impl Whereabouts {
    /// Whether no process is to run there any more.
    pub(super) fn is_over(self) -> bool {
        matches!(self, Self::Dead | Self::Left)
    }
}

impl World {
    /// Has the node that is to leave die where that is its lot, and go once the cluster has forgotten it.
    pub(super) fn see_off(&mut self) {
        let Some(Removal { node, may_die }) = self.plan.removal.filter(|_| self.are_joining()) else {
            return;
        };
        if self.nodes[node].whereabouts == Whereabouts::Left {
            return;
        }
        if may_die && !self.is_mended && self.nodes[node].serving().is_some() && self.rng.chance(DIES_PERCENT)
        {
            self.die(node);
        }
        let Some(leader) = self.leader() else { return };
        let (image, quorum) = (leader.handle.image(), leader.handle.quorum());
        let is_member = |image: &MetadataImage| image.member(node_id(node)).is_some();
        // The admin does as the controller advises where its own moves have stopped the removal.
        let obstacle = leader.broker.balance_status().obstacle;
        if self.is_mended && obstacle.is_some_and(|text| text.contains(NODES_JOINING_CONFIG)) {
            let listed = joining(&image);
            let mut staying = image.members().map(|member| member.id);
            if let Some(other) = staying.find(|id| *id != node_id(node) && !listed.contains(id)) {
                self.clients.iter_mut().for_each(|client| client.begin_moves_again(other));
            }
        }
        match self.nodes[node].whereabouts {
            // A node may be taken in and forgotten between two looks.
            Whereabouts::Outside if is_member(&image) || image.is_removed(disk_id(node_id(node))) => {
                self.nodes[node].whereabouts = Whereabouts::Member;
            }
            Whereabouts::Member | Whereabouts::Dead if !is_member(&image) => {
                // It learns of it as the last of what it is sent, or when it connects to one of the others.
                let own = self.nodes[node].process.as_ref().map(|process| process.handle.image());
                let is_informed = quorum.voters.iter().chain(&quorum.learners).any(|id| *id == node_id(node));
                if !is_informed || own.is_none_or(|image| !is_member(&image)) {
                    self.leave_for_good(node);
                }
            }
            _ => {}
        }
    }

    /// A machine is lost, if no other has lost anything that is not made up for: two would be too many.
    fn die(&mut self, node: usize) {
        self.note_recoveries();
        if self.nodes.iter().any(|node| node.has_lost) {
            return;
        }
        self.trace.note(format_args!("{} node {} dies", self.now_ms, node_id(node)));
        self.end(node, Crash::Process);
        self.nodes[node].whereabouts = Whereabouts::Dead;
        self.nodes[node].has_lost = true;
    }

    fn leave_for_good(&mut self, node: usize) {
        self.trace.note(format_args!("{} node {} has left the cluster", self.now_ms, node_id(node)));
        self.end(node, Crash::Process);
        self.nodes[node].whereabouts = Whereabouts::Left;
        // Nobody counts on what it had.
        self.nodes[node].has_lost = false;
        self.counts.nodes_removed += 1;
    }

    /// How many nodes belong to the cluster, or are to.
    pub(super) fn staying_count(&self) -> usize {
        self.nodes.iter().filter(|node| node.whereabouts != Whereabouts::Left).count()
    }

    /// What still names the node that is to leave, if anything does.
    pub(super) fn not_left(&self) -> Option<String> {
        let node = self.plan.removal?.node;
        let id = node_id(node);
        let whereabouts = self.nodes[node].whereabouts;
        if whereabouts != Whereabouts::Left {
            return Some(format!("node {id} is to leave, and is {whereabouts:?}"));
        }
        let Some(leader) = self.leader() else { return Some("nobody leads the metadata log".to_owned()) };
        named(&leader.handle.image(), id)
    }
}

/// What names a node that has left.
fn named(image: &MetadataImage, id: NodeId) -> Option<String> {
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
        (image.leaving().contains(&id), "the wish that it leaves"),
    ];
    what.into_iter()
        .find(|(names, _)| *names)
        .map(|(_, what)| format!("{what} names node {id}, which has left"))
}

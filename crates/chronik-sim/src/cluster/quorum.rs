//! Nodes that join a running cluster, and the check of the resulting quorum.

use chronik_controller::wanted_voter_count;
use chronik_metadata::{AdmitNode, CommandBatch, MemberImage, MetadataLog as _};

use super::effects::Task;
use super::node::{Process, disk_id, voters_max};
use super::removal::Membership;
use super::world::World;

impl World {
    /// Whether the nodes that did not bootstrap the cluster have started to join.
    pub(super) fn are_joining(&self) -> bool {
        self.network.is_faulty || self.is_healed
    }

    /// Admits one waiting node, as the Raft leader does when it receives a join request.
    pub(super) fn admit_joiners(&mut self) {
        if !self.are_joining() || self.plan.bootstrap_count == self.plan.node_count {
            return;
        }
        let Some(leader) = self.leader() else { return };
        let (handle, incarnation) = (leader.handle.clone(), leader.incarnation);
        let image = handle.image();
        let joining = self.nodes[self.plan.bootstrap_count..].iter();
        let mut waiting = joining.filter(|node| {
            let is_new = node.membership == Membership::Outside;
            is_new && node.process.is_some() && image.member(node.id).is_none()
        });
        let Some(node) = waiting.next().filter(|_| image.members().len() != 0) else {
            return;
        };
        let member = MemberImage {
            id: node.id,
            disk_id: disk_id(node.id),
            host: node.host.clone(),
            kafka_port: 9_092,
            raft_port: 9_093,
        };
        let batch = CommandBatch::new(vec![AdmitNode::new(&member).into()]);
        handle.propose_as_leader(handle.quorum().term, batch, Box::new(drop));
        self.effects.due(incarnation, Task::Raft, 0);
    }

    /// The Raft leader with the highest term.
    pub(super) fn leader(&self) -> Option<&Process> {
        let processes = self.nodes.iter().filter_map(|node| node.process.as_ref());
        let leaders = processes.filter(|process| process.handle.is_leader());
        leaders.max_by_key(|process| process.handle.quorum().term)
    }

    /// Describes how the quorum differs from the one that its leader aims for, if it does.
    pub(super) fn quorum_mismatch(&self) -> Option<String> {
        if self.plan.bootstrap_count == self.plan.node_count && self.plan.removal.is_none() {
            return None;
        }
        let node_count = self.staying_count();
        let Some(leader) = self.leader() else { return Some("the metadata log has no leader".to_owned()) };
        let quorum = leader.handle.quorum();
        let id = leader.broker.cluster.node_id();
        let image = leader.handle.image();
        let racks: Vec<_> = image.brokers().map(|broker| broker.rack.as_deref()).collect();
        let wanted_count = wanted_voter_count(&racks, voters_max(id));
        let is_wanted =
            quorum.voters.len() == wanted_count && quorum.voters.len() + quorum.learners.len() == node_count;
        (!is_wanted).then(|| {
            format!("{wanted_count} of {node_count} nodes should be voters, but the quorum is {quorum:?}")
        })
    }
}

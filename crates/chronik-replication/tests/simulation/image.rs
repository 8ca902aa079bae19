//! The partition in the metadata log, and the commands that change it, as `chronik-metadata` applies them.

use std::collections::BTreeMap;

/// A reassignment in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reassignment {
    pub(crate) origin: Vec<i32>,
    pub(crate) target: Vec<i32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Image {
    pub(crate) leader: Option<i32>,
    pub(crate) leader_epoch: i32,
    pub(crate) partition_epoch: i32,
    pub(crate) replicas: Vec<i32>,
    pub(crate) isr: Vec<i32>,
    pub(crate) elr: Vec<i32>,
    pub(crate) reassignment: Option<Reassignment>,
    /// The nodes that were removed from the replicas in this leader epoch.
    pub(crate) dropped: Vec<i32>,
    /// The active brokers, with their broker epochs.
    pub(crate) live: BTreeMap<i32, i64>,
}

/// The nodes that meet a condition, in their order.
pub(crate) fn filtered(nodes: &[i32], condition: impl Fn(&i32) -> bool) -> Vec<i32> {
    nodes.iter().copied().filter(condition).collect()
}

impl Image {
    /// Whether a node is in the ISR or the ELR.
    pub(crate) fn may_lead(&self, node: i32) -> bool {
        self.isr.contains(&node) || self.elr.contains(&node)
    }

    /// The new replicas that are still in their initial sync.
    pub(crate) fn copying(&self) -> Vec<i32> {
        let Some(reassignment) = &self.reassignment else { return Vec::new() };
        filtered(&self.replicas, |node| !reassignment.origin.contains(node) && !self.may_lead(*node))
    }

    /// The ELR once the ISR is `isr`.
    pub(crate) fn elr_after(&self, isr: &[i32], min_insync: usize) -> Vec<i32> {
        if min_insync.min(self.replicas.len() - self.copying().len()) <= isr.len() {
            return Vec::new();
        }
        filtered(&self.replicas, |node| self.may_lead(*node) && !isr.contains(node))
    }

    /// `SetPartitionLeader`. A leader from outside the ISR becomes its only member.
    pub(crate) fn set_leader(&mut self, leader: Option<i32>) {
        if let Some(leader) = leader.filter(|leader| !self.isr.contains(leader)) {
            let is_eligible = self.elr.contains(&leader);
            self.elr =
                filtered(&self.replicas, |node| is_eligible && *node != leader && self.may_lead(*node));
            self.isr = vec![leader];
        }
        self.leader = leader;
        self.begin_leader_epoch();
        self.partition_epoch += 1;
    }

    /// `UpdateIsr`.
    pub(crate) fn update_isr(&mut self, isr: Vec<i32>, elr: Vec<i32>) {
        if self.isr != isr || self.elr != elr {
            (self.isr, self.elr) = (isr, elr);
            self.partition_epoch += 1;
        }
    }

    /// `SetReplicas`.
    pub(crate) fn set_replicas(&mut self, replicas: Vec<i32>, reassignment: Option<Reassignment>) {
        if self.replicas == replicas && self.reassignment == reassignment {
            return;
        }
        // MOVE-3.
        if self.dropped.iter().any(|node| replicas.contains(node)) {
            self.begin_leader_epoch();
        }
        self.dropped.extend(filtered(&self.replicas, |node| !replicas.contains(node)));
        (self.replicas, self.reassignment) = (replicas, reassignment);
        self.partition_epoch += 1;
    }

    /// Removes a replica that has lost records from the ISR and the ELR. It must not be the last ISR member.
    pub(crate) fn lose_replica(&mut self, id: i32) {
        if self.leader == Some(id) {
            self.set_leader(None);
        }
        self.update_isr(filtered(&self.isr, |node| *node != id), filtered(&self.elr, |node| *node != id));
    }

    fn begin_leader_epoch(&mut self) {
        self.leader_epoch += 1;
        self.dropped.clear();
    }
}

//! The controller: it changes the ISR, registers and fences brokers, and elects leaders.

use chronik_replication::IsrProposal;
use chronik_types::{BrokerEpoch, NodeId};

use crate::image::{Image, filtered};
use crate::mutation::Mutation;
use crate::network::Message;
use crate::world::World;

impl World {
    pub(crate) fn newest(&self) -> &Image {
        self.images.last().expect("there is a first image")
    }

    /// Accepts an ISR change if its leader, partition and broker epochs are current.
    pub(crate) fn decide(&mut self, from: i32, proposal: &IsrProposal) {
        let image = self.newest();
        let is_live = proposal.isr.iter().zip(&proposal.broker_epochs).all(|(node, reported)| {
            let live = image.live.get(&node.get()).copied().map(BrokerEpoch);
            live.is_some_and(|live| reported.is_none_or(|reported| reported == live))
        });
        if image.partition_epoch != proposal.partition_epoch.get()
            || image.leader_epoch != proposal.leader_epoch.get()
            || !is_live && self.mutation != Mutation::IgnoreBrokerEpochs
        {
            if !self.chance(20) {
                self.network.push(Message::Rejected {
                    to: from,
                    proposal: proposal.clone(),
                    image_version: self.images.len() - 1,
                });
            }
            return;
        }
        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.get()).collect();
        let mut image = image.clone();
        image.update_isr(ids(&proposal.isr), ids(&proposal.elr));
        self.publish(image);
    }

    /// Appends a change to the metadata log, together with any election that it requires.
    pub(crate) fn publish(&mut self, mut image: Image) {
        self.elect(&mut image);
        if image != *self.newest() {
            self.trace_line(format_args!("{image:?}"));
            self.images.push(image);
            self.check_image();
        }
    }

    pub(crate) fn fence(&mut self, id: i32) {
        let mut image = self.newest().clone();
        image.live.remove(&id);
        self.publish(image);
    }

    /// A broker that has lost records leaves the ISR and ELR before it does anything else.
    pub(crate) fn fence_after_loss(&mut self, id: i32) {
        let mut image = self.newest().clone();
        image.live.remove(&id);
        image.lose_replica(id);
        self.publish(image);
    }

    /// Registers a broker and returns its new broker epoch.
    pub(crate) fn register(&mut self, id: i32) -> i64 {
        self.next_broker_epoch += 1;
        let mut image = self.newest().clone();
        if image.leader == Some(id) {
            image.set_leader(None);
        }
        image.live.insert(id, self.next_broker_epoch);
        self.publish(image);
        self.next_broker_epoch
    }

    /// The leader comes from the ISR, or else from the ELR. Fenced brokers leave the ISR, unless none would remain.
    fn elect(&self, image: &mut Image) {
        let live = filtered(&image.replicas, |node| image.live.contains_key(node));
        let active_isr = filtered(&live, |node| image.isr.contains(node));
        if image.leader.is_none_or(|leader| !live.contains(&leader)) {
            let eligible = live.iter().find(|node| image.elr.contains(node));
            let is_unclean = self.mutation == Mutation::ElectAnyone;
            let unclean = live.iter().find(|node| is_unclean && !image.may_lead(**node));
            let leader = unclean.or(active_isr.first()).or(eligible).copied();
            if leader != image.leader {
                image.set_leader(leader);
            }
        }
        if !active_isr.is_empty() && active_isr.len() < image.isr.len() {
            let elr = image.elr_after(&active_isr, self.settings.min_insync);
            image.update_isr(active_isr, elr);
        }
    }
}

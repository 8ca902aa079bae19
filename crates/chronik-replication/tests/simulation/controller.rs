//! The controller: it changes the ISR, fences brokers and elects leaders.

use std::collections::BTreeMap;

use chronik_replication::IsrProposal;
use chronik_types::BrokerEpoch;

use crate::mutation::Mutation;
use crate::network::Message;
use crate::world::World;

#[derive(Clone, Debug)]
pub(crate) struct Image {
    pub(crate) leader: Option<i32>,
    pub(crate) leader_epoch: i32,
    pub(crate) partition_epoch: i32,
    pub(crate) isr: Vec<i32>,
    pub(crate) live: BTreeMap<i32, i64>,
}

impl World {
    pub(crate) fn newest(&self) -> &Image {
        self.images.last().expect("there is a first image")
    }

    /// The controller takes a change of the ISR if it meets the epochs that it was decided in.
    pub(crate) fn decide(&mut self, from: i32, proposal: &IsrProposal) {
        let image = self.newest();
        let is_live = proposal.isr.iter().zip(&proposal.broker_epochs).all(|(node, told)| {
            let live = image.live.get(&node.get()).copied().map(BrokerEpoch);
            live.is_some_and(|live| told.is_none_or(|told| told == live))
        });
        if image.partition_epoch != proposal.partition_epoch.get()
            || image.leader_epoch != proposal.leader_epoch.get()
            || !is_live && self.mutation != Mutation::IgnoreBrokerEpochs
        {
            if !self.chance(20) {
                self.network.push(Message::Refused {
                    to: from,
                    leader_epoch: proposal.leader_epoch.get(),
                    partition_epoch: proposal.partition_epoch,
                });
            }
            return;
        }
        let isr = proposal.isr.iter().map(|node| node.get()).collect();
        let image = Image { isr, partition_epoch: image.partition_epoch + 1, ..image.clone() };
        self.publish(image);
    }

    pub(crate) fn publish(&mut self, image: Image) {
        self.note(&format!("{image:?}"));
        self.images.push(image);
    }

    /// Fences a broker, takes it out of the ISR unless it is the last one there, and elects.
    pub(crate) fn fence(&mut self, id: i32, keep_in_isr: bool) {
        let mut image = self.newest().clone();
        image.live.remove(&id);
        if image.isr.contains(&id) && image.isr.len() > 1 && !keep_in_isr {
            image.isr.retain(|node| *node != id);
            image.partition_epoch += 1;
        }
        if image.leader == Some(id) {
            image.leader = None;
            image.leader_epoch += 1;
            image.partition_epoch += 1;
        }
        self.elect(&mut image);
        self.publish(image);
    }

    pub(crate) fn elect(&self, image: &mut Image) {
        if image.leader.is_some() {
            return;
        }
        let candidates: Vec<i32> = if self.mutation == Mutation::ElectAnyone {
            image
                .live
                .keys()
                .copied()
                .filter(|node| !image.isr.contains(node))
                .chain(image.isr.clone())
                .collect()
        } else {
            image.isr.clone()
        };
        let Some(leader) = candidates.into_iter().find(|node| image.live.contains_key(node)) else { return };
        if !image.isr.contains(&leader) {
            image.isr = vec![leader];
        }
        image.leader = Some(leader);
        image.leader_epoch += 1;
        image.partition_epoch += 1;
    }
}

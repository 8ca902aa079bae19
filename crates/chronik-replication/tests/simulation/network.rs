//! The network, which loses, delays, repeats and reorders messages.

use chronik_replication::IsrProposal;
use chronik_replication::follower::Answer;
use chronik_types::{LeaderEpoch, MonotonicMs, PartitionEpoch};
use rand::RngExt;

use crate::broker::Entry;
use crate::world::World;

#[derive(Clone, Debug)]
pub(crate) enum Message {
    Fetch {
        from: i32,
        to: i32,
        leader_epoch: i32,
        offset: i64,
        last_epoch: i32,
        broker_epoch: i64,
    },
    Answer {
        to: i32,
        leader_epoch: i32,
        fetched_from: i64,
        answer: Answer,
        records: Vec<Entry>,
        leaders_hw: i64,
    },
    Propose {
        from: i32,
        proposal: IsrProposal,
    },
    Refused {
        to: i32,
        leader_epoch: i32,
        partition_epoch: PartitionEpoch,
    },
}

impl World {
    pub(crate) fn some_message(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let at = self.rng.random_range(0..self.network.len());
        let message = self.network.swap_remove(at);
        if self.chance(10) {
            return;
        }
        if self.chance(8) {
            // It will come once more, perhaps much later.
            self.network.push(message.clone());
        }
        self.deliver(message);
    }

    pub(crate) fn deliver(&mut self, message: Message) {
        match message {
            Message::Fetch { from, to, leader_epoch, offset, last_epoch, broker_epoch } => {
                self.serve(from, to, leader_epoch, offset, last_epoch, broker_epoch);
            }
            Message::Answer { to, leader_epoch, fetched_from, answer, records, leaders_hw } => {
                self.take_answer(to, leader_epoch, fetched_from, &answer, records, leaders_hw);
            }
            Message::Propose { from, proposal } => self.decide(from, &proposal),
            Message::Refused { to, leader_epoch, partition_epoch } => {
                let now = MonotonicMs(self.now);
                let node = self.nodes.get_mut(&to).expect("known");
                let Some(leader) = node
                    .leader
                    .as_mut()
                    .filter(|leader| node.is_up && leader.leader_epoch() == LeaderEpoch(leader_epoch))
                else {
                    return;
                };
                let effects = leader.refused(now, partition_epoch);
                self.follow_up(to, effects);
            }
        }
    }
}

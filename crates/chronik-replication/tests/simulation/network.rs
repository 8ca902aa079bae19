//! The network, which loses, delays, repeats and reorders messages.

use chronik_replication::IsrProposal;
use chronik_replication::follower::LeaderResponse;
use rand::RngExt;

use crate::broker::Entry;
use crate::reassignment::Finish;
use crate::world::World;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Fetch {
    pub(crate) from: i32,
    pub(crate) to: i32,
    pub(crate) leader_epoch: i32,
    pub(crate) offset: i64,
    pub(crate) last_epoch: i32,
    pub(crate) broker_epoch: i64,
    /// How many times the sender had crashed or truncated its log.
    pub(crate) truncations: u64,
    /// How many logs the sender had deleted. Only the tally reads it.
    pub(crate) deleted_logs: u64,
}

#[derive(Clone, Debug)]
pub(crate) enum Message {
    Fetch(Fetch),
    Response { fetch: Fetch, response: LeaderResponse, records: Vec<Entry>, leaders_hw: i64 },
    Propose { from: i32, proposal: IsrProposal },
    Rejected { to: i32, proposal: IsrProposal, image_version: usize },
    Finish(Finish),
}

impl World {
    pub(crate) fn deliver_random_message(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let at = self.rng.random_range(0..self.network.len());
        let message = self.network.swap_remove(at);
        if matches!(message, Message::Fetch(_)) && self.chance(25) {
            self.stragglers.push(message.clone());
        }
        if self.chance(10) {
            return;
        }
        if self.chance(8) {
            // Duplicate the message.
            self.network.push(message.clone());
        }
        self.deliver(message);
    }

    /// Delivers a delayed fetch, which may predate a reassignment. Half of them stay queued for another delivery.
    pub(crate) fn deliver_random_straggler(&mut self) {
        if self.stragglers.is_empty() {
            return;
        }
        let at = self.rng.random_range(0..self.stragglers.len());
        let message =
            if self.chance(50) { self.stragglers[at].clone() } else { self.stragglers.swap_remove(at) };
        self.deliver(message);
    }

    pub(crate) fn deliver(&mut self, message: Message) {
        match message {
            Message::Fetch(fetch) => self.serve(fetch),
            Message::Response { fetch, response, records, leaders_hw } => {
                self.on_response(fetch, &response, records, leaders_hw);
            }
            Message::Propose { from, proposal } => self.decide(from, &proposal),
            Message::Rejected { to, proposal, image_version } => {
                // As with `MetadataLog::propose`, a node applies all earlier entries before it sees a rejection.
                for _ in self.nodes[&to].image_version..image_version {
                    self.catch_up_with_metadata(to);
                }
                self.on_rejection(to, &proposal);
            }
            Message::Finish(finish) => self.decide_finish(finish),
        }
    }
}

//! The faults that can make a new producer's later batches overtake its first (ADR 14): a disk with space only for small
//! batches, and requests that arrive while a write is failing.

use chronik_protocol::api::ApiKey;

use super::clients::Client;
use super::messages::LENGTH_BYTES;
use super::network::Endpoint;
use super::world::World;
use crate::rng::Rng;

/// The space on a nearly full disk. A batch of one record fits, and a batch of four does not.
const FREE_BYTES: usize = 600;
/// A disk is nearly full in this percentage of the periods.
const NEARLY_FULL_PERCENT: u64 = 15;
const PERIOD_MS: u64 = 200;

impl World {
    /// Chooses the disks that are nearly full in the current period.
    pub(super) fn draw_nearly_full_disks(&mut self) {
        if !self.plan.has_pipelining || !self.may_delay_writes() {
            return;
        }
        let mut rng = Rng::new(self.seed.rotate_left(32) ^ (self.now_ms / PERIOD_MS));
        for node in &self.nodes {
            let free_bytes = rng.chance(NEARLY_FULL_PERCENT).then_some(FREE_BYTES);
            if node.disk_faults.limit_writes(free_bytes) != free_bytes {
                let state = free_bytes.map_or("has space again", |_| "is nearly full");
                self.trace.record(format_args!("{} FAULT the disk of node {} {state}", self.now_ms, node.id));
            }
        }
    }

    /// Whether a request may arrive during a write. A transactional batch may not, because it can wait for the log's lock.
    pub(super) fn may_overlap(&self, from: Endpoint, frame: &[u8]) -> bool {
        let Endpoint::Client(client) = from else { return false };
        self.plan.has_pipelining
            && matches!(self.clients.get(client), Some(Client::Producer(_)))
            && frame[LENGTH_BYTES..].starts_with(&(ApiKey::Produce as i16).to_be_bytes())
    }
}

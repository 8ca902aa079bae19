//! Nodes that restart at another address. A broker that dials the old one is refused.
//!
//! Messages of the quorum and requests of clients go by node id all the same: finding a peer is the server's work, which
//! `tests/cluster/elastic.py` drives.

use chronik_metadata::MetadataLog as _;

use super::world::World;

/// How many restarts are at another address.
const MOVES_PERCENT: u64 = 60;

impl World {
    /// May give a node that is about to restart another address.
    pub(super) fn readdress(&mut self, position: usize) {
        let node = &mut self.nodes[position];
        if self.plan.changes_addresses && 0 < node.life_count && self.rng.chance(MOVES_PERCENT) {
            node.host = format!("node-{}-{}", node.id, node.life_count);
            self.counts.addresses_changed += 1;
            self.trace.note(format_args!("{} node {} is at {} now", self.now_ms, node.id, node.host));
        }
    }

    /// A member that the metadata has at another address than its own, if there is one.
    pub(super) fn old_address(&self) -> Option<String> {
        let image = self.leader()?.handle.image();
        self.nodes.iter().find_map(|node| {
            let member = image.member(node.id).filter(|member| member.host != node.host)?;
            Some(format!("node {} is at {}, and the metadata has it at {}", node.id, node.host, member.host))
        })
    }
}

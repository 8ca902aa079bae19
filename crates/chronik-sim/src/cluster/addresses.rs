//! Nodes that restart at a new address. A broker that dials the old address is refused.
//!
//! Raft messages and client requests are still routed by node id. Peer discovery belongs to the server, and
//! `tests/cluster/test_elastic.py` tests it.

use chronik_metadata::MetadataLog as _;

use super::world::World;

/// The percentage of restarts that change the address.
const NEW_ADDRESS_PERCENT: u64 = 60;

impl World {
    /// Randomly gives a new address to a node that is about to restart.
    pub(super) fn readdress(&mut self, position: usize) {
        let node = &mut self.nodes[position];
        if self.plan.changes_addresses && 0 < node.incarnation_count && self.rng.chance(NEW_ADDRESS_PERCENT) {
            node.host = format!("node-{}-{}", node.id, node.incarnation_count);
            self.counts.addresses_changed += 1;
            self.trace
                .record(format_args!("{} node {} has the new address {}", self.now_ms, node.id, node.host));
        }
    }

    /// Describes a member whose address in the metadata is out of date, if there is one.
    pub(super) fn stale_address(&self) -> Option<String> {
        let image = self.leader()?.handle.image();
        self.nodes.iter().find_map(|node| {
            let member = image.member(node.id).filter(|member| member.host != node.host)?;
            Some(format!(
                "node {} is at {}, but the metadata lists it at {}",
                node.id, node.host, member.host
            ))
        })
    }
}

//! OWNER: no two clients consume a partition.
//!
//! The checker uses only what the clients know. A client stops counting when its session or rebalance timeout may have
//! expired, so a coordinator that removes a member too early also violates the invariant.
//!
//! The coordinator cannot recognize an outdated join, leave or list of owned partitions. After one arrives, its sender
//! does not count until it joins without partitions.

use crate::consumer_groups::topics::Partition;
use crate::consumer_groups::world::World;

impl World {
    /// The clients that are entitled to consume the partition. A deleted partition has none.
    pub(in crate::consumer_groups) fn owners(&self, partition: Partition) -> impl Iterator<Item = usize> {
        (0..self.clients.len()).filter(move |index| {
            let ownership = &self.clients[*index].member.ownership;
            ownership.is_valid(self.now())
                && ownership.acquisition(partition).is_some()
                && self.image.contains(partition)
        })
    }

    /// Checks the partitions of a client that has received a response.
    pub(in crate::consumer_groups) fn check_single_owner(&self, client: usize) -> Result<(), String> {
        for partition in self.clients[client].member.ownership.partitions() {
            if self.owners(partition).count() > 1 {
                let owners: Vec<usize> = self.owners(partition).collect();
                return Err(format!("OWNER: clients {owners:?} consume {partition:?}"));
            }
        }
        Ok(())
    }
}

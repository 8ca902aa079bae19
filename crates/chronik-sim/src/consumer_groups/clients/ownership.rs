//! The partitions that a client consumes, and how long it may rely on them.

use std::collections::BTreeMap;

use chronik_types::MonotonicMs;

use crate::consumer_groups::topics::{Partition, Partitions};
use crate::rng::Rng;

/// A client's view of its partitions.
#[derive(Debug, Default)]
pub(in crate::consumer_groups) struct Ownership {
    /// The number of each partition's acquisition. A partition that is revoked and assigned again gets a new one.
    owned: BTreeMap<Partition, u64>,
    acquisition_count: u64,
    /// The earliest time at which a session or rebalance timeout can remove the member.
    valid_until: MonotonicMs,
    /// Whether an outdated request may have released the partitions.
    is_forfeited: bool,
}

impl Ownership {
    pub(in crate::consumer_groups) fn partitions(&self) -> Partitions {
        self.owned.keys().copied().collect()
    }

    pub(in crate::consumer_groups) fn acquisition(&self, partition: Partition) -> Option<u64> {
        self.owned.get(&partition).copied()
    }

    /// Whether the coordinator must still treat the client as the owner.
    pub(in crate::consumer_groups) fn is_valid(&self, now: MonotonicMs) -> bool {
        now < self.valid_until && !self.is_forfeited
    }

    pub(super) fn choose(&self, rng: &mut Rng) -> Option<(Partition, u64)> {
        self.owned.iter().nth(rng.index(self.owned.len())).map(|(partition, number)| (*partition, *number))
    }

    pub(super) fn acquire(&mut self, partitions: &Partitions) {
        self.acquisition_count += 1;
        for partition in partitions {
            self.owned.entry(*partition).or_insert(self.acquisition_count);
        }
    }

    /// Revokes the partitions that are not kept, and returns whether there were any.
    pub(super) fn retain(&mut self, is_kept: impl Fn(&Partition) -> bool) -> bool {
        let count = self.owned.len();
        self.owned.retain(|partition, _| is_kept(partition));
        self.owned.len() < count
    }

    pub(super) fn release_all(&mut self) {
        self.owned.clear();
    }

    pub(super) fn renew(&mut self, valid_until: MonotonicMs) {
        self.valid_until = valid_until;
    }

    pub(super) fn forfeit(&mut self) {
        self.is_forfeited = true;
    }

    /// A join without partitions makes the client and the coordinator agree again.
    pub(super) fn on_join(&mut self) {
        self.is_forfeited &= !self.owned.is_empty();
    }
}

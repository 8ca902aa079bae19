//! The loss of all disks, and the history of the cluster that is then restored from the bucket.
//!
//! The new cluster has its own world and checkers. These start with the records of the newest checkpoint as if they had
//! been acknowledged, so every later check also compares the restored records.

use super::bucket::Operation;
use super::calls::{BucketEvent, LATE_MS_MAX, SharedBucket};
use super::{Origin, RemotePlan};
use crate::cluster::checkers::is_checkpoint;
use crate::cluster::event::Event;
use crate::cluster::plan::{AdminPlan, Fault, Plan};
use crate::cluster::planted_bugs::PlantedBug;
use crate::cluster::world::World;
use crate::rng::Rng;

/// The duration of the load in a restored cluster.
const LOAD_MS: u64 = 1_500;
/// How many processes may be killed while the cluster is restored, and within which time.
const KILLS_MAX: u64 = 2;
const KILLS_WITHIN_MS: u64 = 3_000;

impl World {
    /// Replaces this world with a restored cluster and runs its history, if the plan has one and there is a checkpoint.
    pub(in crate::cluster) fn restore(&mut self) {
        let remote = self.plan.remote.clone().filter(|remote| remote.disaster.is_some());
        let (Some(remote), Some(checkpoint)) = (remote, self.checkers.newest_checkpoint()) else { return };
        let Some(cluster_id) = checkpoint.cluster_id().map(str::to_owned).filter(|_| self.checkers.is_ok())
        else {
            return;
        };
        let (seed, mut rng) = (!self.seed, Rng::new(!self.seed));
        let time_ms = remote
            .operator
            .restores_to_time
            .then(|| self.checkers.choose_restore_time(&self.bucket.store, &mut rng))
            .flatten();
        self.counts.operator.timed_restores += u64::from(time_ms.is_some());
        let operator = remote.operator.after_restore();
        let origin = Some(Origin { cluster_id, time_ms, lost_at_ms: self.now_ms });
        let remote = RemotePlan {
            origin,
            operator,
            disaster: None,
            is_quiet: false,
            is_lossy: self.plan.is_lossy(),
            ..remote
        };
        let plan = restored_plan(&self.plan, remote, rng.chance(30) && operator.mistake.is_none());
        let mut restored = Self::new(seed, plan, rng, self.bug, false);
        restored.checkers.only = self.checkers.only;
        restored.configure_checkers();
        restored.bucket = std::mem::replace(&mut self.bucket, SharedBucket::new(seed));
        restored.checkers.restored_from(&mut self.checkers, &restored.bucket.store);
        restored.checkers.begin_restored_history(&self.checkers);
        let (restored_count, lost_count) = restored.checkers.registry_restored(&self.checkers);
        self.counts.registry.restored += restored_count;
        self.counts.registry.lost += lost_count;
        std::mem::swap(&mut restored.trace, &mut self.trace);
        self.collect_counts();
        (restored.hash, restored.counts, restored.logged) = (self.hash, self.counts, self.logged.take());
        *self = restored;

        self.trace.record(format_args!("{} RESTORE with {:?}", self.now_ms, self.plan));
        self.counts.remote.restores += 1;
        self.bucket.disconnect();
        // The writes of the lost cluster still arrive, except for checkpoints, which would change the expected result.
        self.bucket.arriving.retain(|_, (_, operation, _)| match operation {
            Operation::Put { key, .. } => !is_checkpoint(key),
            // A deletion might expire the chosen one.
            other => other.is_write() && time_ms.is_none(),
        });
        for id in self.bucket.arriving.keys().copied().collect::<Vec<_>>() {
            let at_ms = self.now_ms + self.rng.below(LATE_MS_MAX);
            self.at(at_ms, Event::Bucket(BucketEvent::Arrival { id }));
        }
        if self.bug == Some(PlantedBug::RestoreOlderCheckpoint) {
            self.lose_newest_checkpoint();
        }
        self.misconfigure_restore();
        for _ in 0..self.rng.below(KILLS_MAX + 1) {
            let (pause_ms, node) = (self.rng.below(KILLS_WITHIN_MS), self.rng.index(self.plan.node_count));
            if self.run_until(self.now_ms + pause_ms) {
                self.kill(node);
            }
        }
        self.run();
    }
}

/// The plan of a restored cluster: fewer clients, a fixed set of nodes and a shorter load.
fn restored_plan(lost: &Plan, remote: RemotePlan, is_single: bool) -> Plan {
    let (node_count, replication_factor, min_insync) = if is_single { (1, 1, 1) } else { (3, 3, 2) };
    Plan {
        node_count,
        bootstrap_count: node_count,
        is_old: false,
        has_partial_failures: false,
        removal: None,
        balances_soon: false,
        changes_addresses: false,
        replication_factor,
        min_insync,
        load_ms: LOAD_MS,
        faults: if is_single { vec![Fault::Crash] } else { lost.faults.clone() },
        admin: AdminPlan { reassigns: lost.admin.reassigns && !is_single, ..lost.admin },
        group_count: 0,
        member_count: 0,
        consumer_member_count: 0,
        streams_member_count: 0,
        link: None,
        transactor_count: 0,
        shares: None,
        remote: Some(remote),
        ..lost.clone()
    }
}

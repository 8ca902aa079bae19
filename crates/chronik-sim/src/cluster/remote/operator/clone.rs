//! A second cluster on copies of all disks, with the same bucket. It is a world of its own, without clients or faults.

use chronik_remote::checkpoint::CheckpointId;

use crate::cluster::checkers::{Rule, is_checkpoint};
use crate::cluster::event::Event;
use crate::cluster::node::Node;
use crate::cluster::plan::Plan;
use crate::cluster::planted_bugs::PlantedBug;
use crate::cluster::remote::OperatorPlan;
use crate::cluster::remote::bucket::Operation;
use crate::cluster::removal::Membership;
use crate::cluster::tables::table_of;
use crate::cluster::world::World;
use crate::rng::Rng;

pub(super) struct ClusterClone {
    world: World,
    /// The metadata position of the original when it was copied.
    copied_at: CheckpointId,
    is_running: bool,
    is_outdated: bool,
}

impl World {
    /// Copies the disks at the first call, and starts the clone once it is as old as it should be.
    pub(super) fn start_clone(&mut self, is_outdated: bool) -> Option<()> {
        if self.operator.clone.is_none() {
            let copied_at = CheckpointId::of(&*self.checkers.newest_image()?);
            let clone = ClusterClone { world: self.copy_disks(), copied_at, is_running: false, is_outdated };
            self.operator.clone = Some(Box::new(clone));
        }
        let clone = self.operator.clone.as_mut()?;
        if is_outdated && CheckpointId::last_noted(&*self.checkers.newest_checkpoint()?)? <= clone.copied_at {
            return None;
        }
        let is_stable = |(at, node): &(usize, &Node)| {
            node.serving().is_some_and(|it| it.shutdown.is_none())
                && node.damages.is_empty()
                && !node.is_excused(self.now_ms)
                && self.plan.removal.is_none_or(|it| it.node != *at)
        };
        self.operator.witness = Some(self.nodes.iter().enumerate().find(is_stable)?.0);
        clone.world.run_until(self.now_ms);
        clone.is_running = true;
        for (node, original) in self.nodes.iter().enumerate() {
            clone.world.nodes[node].membership = original.membership;
            clone.world.at(self.now_ms, Event::Start { node });
        }
        Some(())
    }

    /// Whether a node must keep running, because it knows that the original was alive when its clone started. If all
    /// nodes restarted, they would take the clone's checkpoint for their own.
    pub(in crate::cluster) fn is_witness(&self, node: usize) -> bool {
        self.operator.witness == Some(node) && !self.is_healed
    }

    fn copy_disks(&self) -> Self {
        let mut plan = Plan {
            is_link_destination: true,
            is_old: false,
            link: None,
            registry: None,
            tables: None,
            removal: None,
            changes_addresses: false,
            ..self.plan.clone()
        };
        if let Some(remote) = &mut plan.remote {
            remote.operator = OperatorPlan::default();
        }
        let seed = self.seed ^ 0xc10e_0000_0000;
        let mut world = Self::new(seed, plan, Rng::new(seed), None, false);
        world.checkers.only = Some(Rule::Defect);
        for (node, original) in world.nodes.iter_mut().zip(&self.nodes) {
            (node.disk, node.boot, node.membership) =
                (original.disk.durable_copy(), original.boot + 1, Membership::Dead);
            node.host.clone_from(&original.host);
        }
        world
    }

    /// Brings the clone to this world's time, and checks its writes.
    pub(super) fn step_clone(&mut self) {
        let Some(mut clone) = self.operator.clone.take_if(|clone| clone.is_running) else { return };
        let world = &mut clone.world;
        world.bucket.writes = Some(Vec::new());
        std::mem::swap(&mut self.bucket.store, &mut world.bucket.store);
        world.run_until(self.now_ms);
        std::mem::swap(&mut self.bucket.store, &mut world.bucket.store);
        self.hash ^= world.hash;
        for line in self.logged.iter().flat_map(crate::log_lines::LogLines::take) {
            self.trace.record(format_args!("{}     CLONE {line}", self.now_ms));
        }
        let mut writes = world.bucket.writes.take().unwrap_or_default();
        if self.bug == Some(PlantedBug::CleanUpAsClone) {
            writes.push(Operation::Delete { keys: self.checkers.replaced_manifests() });
        }
        let mut has_checkpoint = false;
        for write in writes {
            self.trace.record(format_args!("{} CLONE {write}", self.now_ms));
            self.checkers.table_file_diverged(write.key());
            if clone.is_outdated && !has_checkpoint && table_of(write.key()).is_some() {
                self.checkers.report(Rule::TableHolds, format!("an outdated clone sends {write}"));
            }
            match write {
                Operation::Delete { keys } => {
                    self.checkers.clone_deleted(&self.bucket.store, &keys, clone.is_outdated);
                }
                Operation::Put { key, .. } => {
                    has_checkpoint |= is_checkpoint(&key);
                    self.checkers.clone_wrote(&self.bucket.store, &key);
                }
                _ => {}
            }
        }
        // If the original is silent, a clone is its rightful successor. The operator stops it within the retention period.
        if !has_checkpoint {
            self.operator.clone = Some(clone);
        }
    }
}

//! The operator of a cluster with a bucket, who makes a mistake and corrects it, undeletes a topic, and registers schemas.

mod clone;
mod mistakes;
mod plan;
mod remedies;
mod requests;
mod undelete;

use crate::cluster::world::World;

pub use plan::OperatorCounts;
pub(in crate::cluster) use plan::{Mistake, OperatorPlan};

/// The topic of a schema registry, which is uploaded before all others.
pub(in crate::cluster) const SCHEMAS_TOPIC: &str = "_schemas";
/// The name under which `t0` is undeleted.
pub(in crate::cluster) const UNDELETED_TOPIC: &str = "undeleted";
/// A topic with so many objects that its manifest has a page.
pub(super) const PAGED_TOPIC: &str = "paged";
/// The chance of a record for a topic without a producer, at each periodic check.
const WRITE_PERCENT: u64 = 15;

/// What the operator has done so far.
#[derive(Default)]
pub(in crate::cluster) struct Operator {
    /// When the load began.
    began_at_ms: Option<u64>,
    pub(in crate::cluster) mistake: mistakes::Progress,
    clone: Option<Box<clone::ClusterClone>>,
    /// See [`World::is_witness`].
    witness: Option<usize>,
    undelete: undelete::Step,
}

impl World {
    fn operator_plan(&self) -> OperatorPlan {
        self.plan.remote.as_ref().map_or_default(|remote| remote.operator)
    }

    /// Acts at each periodic check, without waiting for responses.
    pub(super) fn operate_bucket(&mut self) {
        let plan = self.operator_plan();
        if self.network.is_faulty {
            self.operator.began_at_ms.get_or_insert(self.now_ms);
            for (name, is_used) in
                [(SCHEMAS_TOPIC, plan.has_schemas), (UNDELETED_TOPIC, plan.undelete_after_ms.is_some())]
            {
                if is_used && self.rng.chance(WRITE_PERCENT) {
                    self.produce(name, b"value");
                }
            }
        }
        let elapsed_ms = self.operator.began_at_ms.map(|at_ms| self.now_ms - at_ms);
        self.advance_mistake(Some(plan.mistake_after_ms) <= elapsed_ms);
        self.step_clone();
        if plan.undelete_after_ms.is_some() && plan.undelete_after_ms <= elapsed_ms {
            self.advance_undelete();
        }
    }

    /// Completes the operator's work after the faults. Returns whether the history should continue.
    pub(in crate::cluster) fn finish_operating(&mut self) -> bool {
        self.correct_mistake();
        if self.finish_undelete() {
            // The undeleted topic may refer to lost objects too.
            self.recover_objects();
        }
        self.checkers.is_ok()
    }
}

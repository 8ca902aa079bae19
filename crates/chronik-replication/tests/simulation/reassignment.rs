//! Starts, retargets, cancels and finishes reassignments, like the real controller does.

use chronik_replication::follower::LocalLog as _;

use crate::image::{Image, Reassignment, filtered};
use crate::mutation::Mutation;
use crate::network::Message;
use crate::world::World;

/// How long a departing leader stops accepting records, so that its followers can catch up.
const HELD_MS: u64 = 50;

/// The completion of a reassignment, planned on one image.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Finish {
    partition_epoch: i32,
    /// The next leader, if the target does not include the current one.
    successor: Option<i32>,
}

impl World {
    /// Starts a reassignment, or retargets the one in progress. Requests are planned on the newest image, as they are
    /// after a read barrier.
    pub(crate) fn reassign(&mut self, target: Vec<i32>) {
        self.trace_line(format_args!("reassign to {target:?}"));
        self.tally.requests += 1;
        let image = self.newest();
        let origin =
            image.reassignment.as_ref().map_or(&image.replicas, |reassignment| &reassignment.origin).clone();
        if image.reassignment.is_none() {
            self.last_origin = self.last_target.clone();
        } else if self.last_target != target {
            self.tally.retargeted += 1;
        }
        self.last_target.clone_from(&target);
        self.publish_target(&Reassignment { origin, target });
    }

    /// Cancels a reassignment by retargeting it to its origin. Does nothing while no replica of the origin is in sync.
    pub(crate) fn cancel(&mut self) {
        let image = self.newest();
        let Some(Reassignment { origin, target }) = image.reassignment.clone() else { return };
        if !origin.iter().any(|node| image.isr.contains(node)) {
            return;
        }
        self.trace_line(format_args!("cancel"));
        self.tally.cancelled += u64::from(target != origin);
        self.last_target = self.last_origin.clone();
        self.publish_target(&Reassignment { target: origin.clone(), origin });
    }

    /// Publishes a new target. A replica in neither the origin nor the target is removed immediately, unless it is
    /// eligible to lead. A reassignment that is already complete and keeps its leader finishes in the same entry.
    fn publish_target(&mut self, reassignment: &Reassignment) {
        let mut image = self.newest().clone();
        let mut others = filtered(&image.replicas, |node| {
            !reassignment.target.contains(node)
                && (reassignment.origin.contains(node) || image.may_lead(*node))
        });
        others.sort_unstable();
        let replicas = [reassignment.target.clone(), others].concat();
        let begun = Image { replicas, reassignment: Some(reassignment.clone()), ..image.clone() };
        if let Some(finish) = self.plan_finish(&begun).filter(|finish| finish.successor.is_none()) {
            self.finish(reassignment, finish);
            return;
        }
        if self.mutation == Mutation::KeepEpochOnReturn {
            image.dropped.clear();
        }
        image.set_replicas(begun.replicas, begun.reassignment);
        self.tally.returned += u64::from(self.newest().leader_epoch < image.leader_epoch);
        self.publish(image);
    }

    /// The leader proposes to finish the reassignment, based on its own metadata image.
    pub(crate) fn propose_finish(&mut self, id: i32) {
        let node = &self.nodes[&id];
        if node.leader.is_none() {
            return;
        }
        let Some(finish) = self.plan_finish(&self.images[node.image_version]) else { return };
        if finish.successor.is_some() {
            let is_all_committed = node.log_end_offset().get() <= node.hw;
            self.node(id).held_until = self.now + HELD_MS;
            if !is_all_committed {
                return;
            }
        }
        self.network.push(Message::Finish(finish));
    }

    /// The controller accepts a finish if its partition epoch is still current.
    pub(crate) fn decide_finish(&mut self, finish: Finish) {
        let image = self.newest();
        if image.partition_epoch == finish.partition_epoch {
            let reassignment = image.reassignment.clone().expect("the finish was planned on this state");
            self.tally.finished += u64::from(reassignment.origin != reassignment.target);
            self.tally.handed_over += u64::from(finish.successor.is_some());
            self.finish(&reassignment, finish);
        }
    }

    fn finish(&mut self, reassignment: &Reassignment, finish: Finish) {
        let mut image = self.newest().clone();
        if finish.successor.is_some() {
            image.set_leader(finish.successor);
        }
        let staying = |nodes: &[i32]| filtered(&reassignment.target, |node| nodes.contains(node));
        let (isr, elr) = (staying(&image.isr), staying(&image.elr));
        if isr.len() < image.isr.len() || elr.len() < image.elr.len() {
            image.update_isr(isr, elr);
        }
        image.set_replicas(reassignment.target.clone(), None);
        self.check_finish(&image);
        self.publish(image);
    }

    fn plan_finish(&self, image: &Image) -> Option<Finish> {
        let reassignment =
            image.reassignment.as_ref().filter(|reassignment| self.is_due(reassignment, &image.isr))?;
        let may_succeed = |node: &i32| image.isr.contains(node) && image.live.contains_key(node);
        let successor = if image.leader.is_some_and(|leader| !reassignment.target.contains(&leader)) {
            Some(reassignment.target.iter().copied().find(may_succeed)?)
        } else {
            None
        };
        Some(Finish { partition_epoch: image.partition_epoch, successor })
    }

    /// Whether the reassignment can finish: the new replicas are in sync, a smaller target is fully in sync, and the
    /// ISR keeps its minimum.
    fn is_due(&self, Reassignment { origin, target }: &Reassignment, isr: &[i32]) -> bool {
        let staying_count = target.iter().filter(|node| isr.contains(node)).count();
        let are_new_in_sync = target.iter().all(|node| origin.contains(node) || isr.contains(node));
        let is_shrinking = target.len() < origin.len();
        let needed = self.settings.min_insync.min(target.len()).min(isr.len());
        (are_new_in_sync || self.mutation == Mutation::FinishBeforeInSync)
            && (!is_shrinking || staying_count == target.len())
            && (needed <= staying_count || self.mutation == Mutation::FinishBelowMinimum && 0 < staying_count)
    }
}

//! The invariants that every history must satisfy.

use std::collections::{BTreeMap, BTreeSet};

use chronik_replication::follower::LocalLog as _;
use chronik_types::{NodeId, Offset};

use crate::broker::Node;
use crate::image::Image;
use crate::world::World;

/// The follower progress that a leader has seen in its epoch, recorded independently of the code under test.
#[derive(Default)]
pub(crate) struct ObservedProgress {
    furthest_fetch_offsets: BTreeMap<i32, i64>,
    once_in_sync: BTreeSet<i32>,
}

impl ObservedProgress {
    pub(crate) fn image(&mut self, image: &Image) {
        self.once_in_sync.extend(&image.isr);
    }

    pub(crate) fn fetch(&mut self, from: i32, offset: i64) {
        let furthest = self.furthest_fetch_offsets.entry(from).or_insert(offset);
        *furthest = offset.max(*furthest);
    }
}

impl World {
    /// Checks MOVE-1 and MOVE-2 on the newest image.
    pub(crate) fn check_image(&mut self) {
        let image = self.newest();
        let is_replica = |node: &i32| image.replicas.contains(node);
        if !image.isr.iter().chain(&image.elr).all(is_replica)
            || image.leader.is_some_and(|leader| !image.isr.contains(&leader))
        {
            self.violate(format!("MOVE-1: {image:?}"));
        } else if !image
            .reassignment
            .iter()
            .all(|reassignment| reassignment.origin.iter().chain(&reassignment.target).all(is_replica))
        {
            self.violate(format!("MOVE-2: {image:?}"));
        }
    }

    /// REPL-2: each member of the ISR and of the ELR holds all committed records.
    pub(crate) fn check_members(&mut self) {
        let image = self.newest();
        if let Some(id) = image.isr.iter().chain(&image.elr).find(|id| !self.holds_committed(**id)) {
            self.violate(format!("REPL-2: node {id} may lead, and lacks committed records"));
        }
    }

    /// When a reassignment finishes, the new replicas must have all committed records. It must not take the ISR below
    /// the minimum, unless it was already below (KAFKA-15665).
    pub(crate) fn check_finish(&mut self, after: &Image) {
        let lacks = |id: &&i32| !self.last_origin.contains(id) && !self.holds_committed(**id);
        let needed = self.settings.min_insync.min(after.replicas.len()).min(self.newest().isr.len());
        if let Some(id) = after.replicas.iter().find(lacks) {
            self.violate(format!("finish: the new replica {id} lacks committed records"));
        } else if after.isr.len() < needed {
            self.violate(format!("finish: the ISR {:?} has fewer than {needed}", after.isr));
        }
    }

    /// Checks MOVE-4 on a leader that has just updated its high watermark: a replica in its initial sync does not count
    /// toward the minimum ISR, and is not awaited while it is far behind.
    pub(crate) fn check_initial_syncs(&mut self, id: i32) {
        let node = &self.nodes[&id];
        let Some(leader) = &node.leader else { return };
        let image = &self.images[node.image_version];
        let origin = image.reassignment.as_ref().map_or(&image.replicas, |reassignment| &reassignment.origin);
        let counts = |replica: &&i32| origin.contains(replica) || image.may_lead(**replica);
        let minimum = self.settings.min_insync.min(image.replicas.iter().filter(counts).count());
        if leader.min_insync() != minimum {
            self.violate(format!(
                "MOVE-4: leader {id} has a minimum of {}, not {minimum}",
                leader.min_insync()
            ));
            return;
        }
        if image.isr.len() < minimum || !image.elr.is_empty() {
            return;
        }
        let pending = node.proposed.and_then(|epoch| leader.proposal_to_retry(epoch));
        let is_proposed = |replica| pending.as_ref().is_some_and(|pending| pending.isr.contains(&replica));
        let mut due = node.log_end_offset();
        for replica in image.replicas.iter().copied().filter(|replica| *replica != id) {
            if is_proposed(NodeId(replica)) || !self.is_far_behind(node, replica) {
                let end = leader.replica(NodeId(replica)).and_then(|state| state.log_end_offset);
                due = due.min(end.unwrap_or(Offset::ZERO));
            }
        }
        if node.hw < due.get() {
            self.violate(format!("MOVE-4: leader {id} holds its high watermark at {}, below {due}", node.hw));
        }
    }

    /// Whether a follower was never in the ISR in this leader epoch, and either has not fetched or lacks a record older
    /// than the maximum lag.
    fn is_far_behind(&self, leader: &Node, follower: i32) -> bool {
        let lacks_old_record = |offset: &i64| {
            let next = leader.log.get(usize::try_from(*offset).expect("small"));
            next.is_some_and(|entry| entry.appended_at + self.settings.lag_ms_max < self.now)
        };
        !leader.observed.once_in_sync.contains(&follower)
            && leader.observed.furthest_fetch_offsets.get(&follower).is_none_or(lacks_old_record)
    }

    fn holds_committed(&self, id: i32) -> bool {
        self.nodes[&id].log.starts_with(&self.committed)
    }

    /// Whether no reassignment is in progress, all nodes know that, and all replicas are in sync with the same
    /// committed log.
    pub(crate) fn has_converged(&self) -> bool {
        let image = self.newest();
        let Some(leader) = image.leader.map(|id| &self.nodes[&id]) else { return false };
        image.reassignment.is_none()
            && image.isr.len() == image.replicas.len()
            && self.nodes.values().all(|node| node.image_version + 1 == self.images.len())
            && image
                .replicas
                .iter()
                .map(|id| &self.nodes[id])
                .all(|node| node.log == leader.log && node.hw == node.log_end_offset().get())
    }

    /// After the faults stop, the replicas must be the last target, have all acknowledged records, and be the only
    /// nodes with a log.
    pub(crate) fn check_end(&mut self) {
        let image = self.newest().clone();
        if !self.has_converged() {
            self.violate(format!("no convergence: {image:?}"));
        }
        if image.replicas != self.last_target {
            self.violate(format!("the replicas are {:?}, not {:?}", image.replicas, self.last_target));
        }
        let is_stray = |id: &&i32| !image.replicas.contains(id) && !self.nodes[id].log.is_empty();
        if let Some(id) = self.nodes.keys().find(is_stray) {
            self.violate(format!("node {id} is not a replica but has a log"));
        }
        let log = self.nodes[&image.replicas[0]].log.clone();
        for (offset, value) in self.acknowledged.clone() {
            let found = usize::try_from(offset).ok().and_then(|at| log.get(at)).map(|entry| entry.value);
            if found != Some(value) {
                self.violate(format!(
                    "REPL-5: {value} was acknowledged at {offset}, where there is {found:?}"
                ));
            }
        }
    }
}

//! The fault budget: fewer than `min.insync.replicas` replicas of a partition have lost data at a time (ADR 76).
//!
//! Every fault that can lose data asks [`World::admits`] first, and runs in [`World::damage`]. A replica then counts as
//! damaged until its files have its records again, whatever the ISR says. A plan that goes further declares an
//! [`Excess`].

use std::collections::BTreeSet;
use std::fmt;
use std::ops::AddAssign;
use std::path::Path;
use std::sync::Arc;

use chronik_broker::Clock as _;
use chronik_disk::Disk as _;
use chronik_log::Log;
use chronik_metadata::{MetadataLog as _, PartitionImage};
use chronik_protocol::records::BatchIter;
use chronik_types::{LeaderEpoch, LogIndex, NodeId, Offset, PartitionIndex};

use super::checkers::{PartitionKey, stored};
use super::corruption::{FlippedBit, contents, files_in, last_base_offset, segments};
use super::disks::{DiskOutage, LOG_DIRS};
use super::effects::position;
use super::node::Node;
use super::plan::Plan;
use super::remote::Mistake;
use super::world::World;

/// A way in which a plan exceeds the budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Excess {
    /// Any number of machines lose power, and the clients' topics are not flushed.
    PowerLosses,
    UncleanElections,
    Restore,
    Clone,
    DamagedBucket,
    LinkFailover,
}

impl Excess {
    const ALL: [Self; 6] = [
        Self::PowerLosses,
        Self::UncleanElections,
        Self::Restore,
        Self::Clone,
        Self::DamagedBucket,
        Self::LinkFailover,
    ];

    fn is_in(self, plan: &Plan) -> bool {
        let mistake = plan.remote.as_ref().and_then(|it| it.operator.mistake);
        match self {
            Self::PowerLosses => plan.is_lossy(),
            Self::UncleanElections => plan.has_unclean_elections(),
            Self::Restore => plan.remote.as_ref().is_some_and(|it| it.disaster.is_some()),
            Self::Clone => mistake.is_some_and(Mistake::is_clone),
            Self::DamagedBucket => mistake.is_some_and(|it| !it.is_clone() && !it.is_of_one_node()),
            Self::LinkFailover => plan.registry.is_some_and(|it| it.failover_after_ms.is_some()),
        }
    }
}

/// The number of histories inside and beyond the budget.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BudgetCounts {
    /// Those that stay inside.
    pub inside: u64,
    /// Those among them in which a replica has lost synced data.
    pub damaged: u64,
    /// Those that declare an excess.
    pub beyond: u64,
    excesses: [u64; Excess::ALL.len()],
}

impl BudgetCounts {
    /// The counts of a history that has not begun.
    pub(super) fn of(plan: &Plan) -> Self {
        let excesses = Excess::ALL.map(|it| u64::from(it.is_in(plan)));
        let beyond = u64::from(excesses.contains(&1));
        Self { inside: 1 - beyond, damaged: 0, beyond, excesses }
    }
}

impl AddAssign for BudgetCounts {
    fn add_assign(&mut self, other: Self) {
        self.inside += other.inside;
        self.damaged += other.damaged;
        self.beyond += other.beyond;
        for (count, more) in self.excesses.iter_mut().zip(other.excesses) {
            *count += more;
        }
    }
}

impl fmt::Display for BudgetCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { inside, damaged, beyond, excesses } = *self;
        let percent = |count: u64, total: u64| count * 100 / total.max(1);
        let each = Excess::ALL.map(|it| format!("{it:?} {}", excesses[it as usize])).join(", ");
        write!(
            f,
            "{inside} seeds inside ({} %), of which {damaged} damage a replica ({} %); {beyond} beyond ({each})",
            percent(inside, inside + beyond),
            percent(damaged, inside)
        )
    }
}

/// What a fault can destroy on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// The data that is not synced.
    Unsynced,
    /// The files of one replica.
    Replica(PartitionKey),
    /// Any file, including the metadata log.
    Node,
}

/// A loss that a node has not recovered from.
#[derive(Clone, Debug)]
pub(super) struct Damage {
    scope: Scope,
    /// The replica. If it is `None`, all count, because the node has not restarted and got its metadata back yet.
    replica: Option<PartitionKey>,
    /// The process that was running or had run last.
    incarnation: u64,
    /// The metadata that the cluster had applied.
    applied_index: LogIndex,
    /// The end of the leader's log when it was first seen afterwards.
    leader_end: Option<Offset>,
    /// Whether it may have destroyed the only copy of uncommitted records.
    pub(super) is_of_only_copy: bool,
    /// Whether it is a flipped bit in a batch, which consumers may read.
    pub(super) is_in_batch: bool,
    /// The flipped bit in any file of the replica. It counts until it is gone, because the next start may act on it.
    pub(super) flipped: Option<FlippedBit>,
}

impl Node {
    /// Whether its replica of a partition, if it has one, may lack data that it had.
    pub(super) fn is_damaged(&self, key: PartitionKey) -> bool {
        self.damages.iter().any(|it| it.replica.is_none_or(|other| other == key))
    }

    /// Whether its metadata log may lack data that it had.
    pub(super) fn has_damaged_metadata(&self) -> bool {
        self.damages.iter().any(|it| it.scope == Scope::Node && it.replica.is_none())
    }

    /// Whether a file that belongs to no replica may be damaged.
    pub(super) fn has_damaged_own_files(&self) -> bool {
        self.damages.iter().any(|it| it.scope == Scope::Node)
    }

    pub(super) fn has_lost_synced_data(&self) -> bool {
        self.damages.iter().any(|it| it.scope != Scope::Unsynced)
    }

    pub(super) fn has_flipped_batch(&self) -> bool {
        self.damages.iter().any(|it| it.is_in_batch)
    }

    /// Whether it has set-aside files that it deletes if its disk is full.
    fn has_pending_files(&self) -> bool {
        let mut files = LOG_DIRS.into_iter().flat_map(|dir| files_in(&self.disk, Path::new(dir), true));
        files.any(|path| path.extension().is_some_and(|it| it == "pending"))
    }

    fn has_full_disk(&self) -> bool {
        0 < self.full_until_ms || self.outage.is_some_and(DiskOutage::is_full)
    }

    /// Its log of a partition, if it is running and has one.
    pub(super) fn log(&self, key: PartitionKey) -> Option<Arc<Log>> {
        let is_wanted = |log: &Arc<Log>| PartitionKey::of(log) == key;
        self.process.as_ref()?.logs.logs().into_iter().find(is_wanted)
    }
}

impl World {
    /// Whether this node may lose such data now.
    pub(super) fn admits(&mut self, node: usize, scope: Scope) -> bool {
        if self.must_not_crash(node) {
            return false;
        } else if self.admits_power_losses() && scope == Scope::Unsynced {
            return true;
        }
        let others = || self.nodes.iter().filter(|other| position(other.id) != node);
        let fits = |key| {
            others().filter(|it| it.is_damaged(key)).count() + 1 < self.min_insync(key)
                && !self.has_only_copy_of_gap(node, key)
        };
        match scope {
            Scope::Replica(key) => fits(key),
            Scope::Node if others().any(Node::has_damaged_metadata) => false,
            Scope::Node | Scope::Unsynced => {
                self.checkers.partition_states().all(|(key, _)| fits(key))
                    && others().filter(|it| it.damages.iter().any(|it| it.replica.is_none())).count() + 1
                        < self.plan.lowest_min_insync()
            }
        }
    }

    /// Whether a node is a clone's witness, or must stay trusted because another has lost an [only copy](Self::admits_only_copy).
    pub(super) fn must_not_crash(&self, node: usize) -> bool {
        let others = self.nodes.iter().filter(|other| position(other.id) != node);
        self.is_witness(node) || others.flat_map(|it| &it.damages).any(|it| it.is_of_only_copy)
    }

    /// Whether any number of nodes may lose unsynced data now. That needs `flush.messages=1`, and exceeds the budget of
    /// the topics that override it.
    pub(super) fn admits_power_losses(&mut self) -> bool {
        self.follow_repairs();
        self.plan.is_flushed
            && self.nodes.iter().flat_map(|it| &it.damages).all(|it| it.scope == Scope::Unsynced)
            && !self.nodes.iter().any(|it| it.has_full_disk() && it.has_pending_files())
    }

    /// Whether a disk of this node may fill up now. It then deletes its removed replicas at once (ADR 95), and beyond the
    /// budget, they may have the last copy of a record.
    pub(super) fn admits_full_disk(&self, node: usize) -> bool {
        self.partitions_beyond_budget().next().is_none() || !self.nodes[node].has_pending_files()
    }

    fn partitions_beyond_budget(&self) -> impl Iterator<Item = (PartitionKey, &PartitionImage)> {
        self.checkers.partition_states().filter(|(key, state)| {
            let damaged = state.replicas.iter().filter(|it| self.nodes[position(**it)].is_damaged(*key));
            self.min_insync(*key) <= damaged.count()
        })
    }

    fn dir_name(&self, key: PartitionKey) -> String {
        format!("{}-{}", self.checkers.topic_name(key), key.partition)
    }

    /// The leader epoch and last offset of each batch on a node's disk.
    fn batches(&self, node: usize, key: PartitionKey) -> Vec<(LeaderEpoch, Option<Offset>)> {
        let (disk, mut all) = (&self.nodes[node].disk, Vec::new());
        for bytes in segments(disk, &self.dir_name(key)).iter().map(|path| contents(disk, path)) {
            let headers = BatchIter::new(&bytes).map_while(Result::ok).map(|it| it.header);
            all.extend(headers.map(|it| (it.partition_leader_epoch, it.last_offset())));
        }
        all
    }

    /// Whether a node has the only copy of a batch that a damaged replica has lost before its last segment. Within the budget, such a
    /// batch is uncommitted. But the damaged replica may win a recovery, which then reports the gap as lost.
    fn has_only_copy_of_gap(&self, node: usize, key: PartitionKey) -> bool {
        let Some(state) = self.checkers.partition_state(key) else { return false };
        let others = || state.replicas.iter().map(|it| position(*it)).filter(|other| *other != node);
        let damaged = others().filter(|other| self.nodes[*other].is_damaged(key));
        let last_base =
            |other: usize| last_base_offset(&self.nodes[other].disk, &self.dir_name(key)).map(Offset);
        let Some(end) = damaged.filter_map(last_base).max() else { return false };
        let copies: BTreeSet<_> = others().flat_map(|other| self.batches(other, key)).collect();
        self.batches(node, key).iter().any(|batch| batch.1 < Some(end) && !copies.contains(batch))
    }

    /// Whether a replica may have records that no other has.
    pub(super) fn may_have_only_copy(&self, node: usize, key: PartitionKey) -> bool {
        let batches = |node: usize| self.batches(node, key);
        // A longer log may have diverged.
        let lacks =
            |other: usize, (epoch, offset)| !batches(other).iter().any(|it| it.0 == epoch && offset <= it.1);
        let Some(state) = self.checkers.partition_state(key) else { return false };
        let mut others = state.replicas.iter().map(|it| position(*it)).filter(|other| *other != node);
        state.leader.map(position) == Some(node)
            || batches(node).pop().is_some_and(|last| others.all(|it| lacks(it, last)))
    }

    /// Whether such a copy may be destroyed. That needs another trusted member: after a recovery, nothing shows that the
    /// records were uncommitted, so their loss is reported, and their offsets stay empty.
    pub(super) fn admits_only_copy(&self, node: usize, key: PartitionKey) -> bool {
        let is_other = |id: &NodeId| position(*id) != node;
        let is_trusted = |it: &Node| {
            it.damages.is_empty()
                && !it.is_stopping
                && it.serving().is_some_and(|it| !it.logs.has_lost_records())
        };
        self.nodes.iter().filter(|it| is_other(&it.id)).all(is_trusted)
            && self.checkers.partition_state(key).is_some_and(|it| {
                it.isr.iter().chain(&*it.elr).any(|id| is_other(id) && !it.rebooted.contains(id))
            })
    }

    fn min_insync(&self, key: PartitionKey) -> usize {
        let replica_count = self.checkers.partition_state(key).map_or(0, |state| state.replicas.len());
        self.plan.lowest_min_insync().min(replica_count)
    }

    /// Runs a fault that destroys data on a node, and tells the checkers about the budgets that it exceeds.
    pub(super) fn damage<T>(&mut self, node: usize, scope: Scope, fault: impl FnOnce(&mut Self) -> T) -> T {
        let applied =
            self.nodes.iter().flat_map(|it| &it.process).map(|it| it.handle.image().applied_index());
        let damage = Damage {
            scope,
            replica: if let Scope::Replica(key) = scope { Some(key) } else { None },
            incarnation: self.nodes[node].incarnation_count,
            applied_index: applied.max().unwrap_or_default(),
            leader_end: None,
            is_of_only_copy: false,
            is_in_batch: false,
            flipped: None,
        };
        self.nodes[node].damages.push(damage);
        if scope != Scope::Unsynced {
            self.counts.budget.damaged = self.counts.budget.inside;
        }
        let id = self.nodes[node].id;
        let states = self.partitions_beyond_budget().filter(|(_, state)| state.replicas.contains(&id));
        for key in states.map(|(key, _)| key).collect::<Vec<_>>() {
            self.checkers.budget_exceeded(key);
        }
        self.note_partitions_without_trusted_member();
        let before = self.checkers.stored_records(&self.nodes);
        let result = fault(self);
        self.checkers.records_destroyed(before, &self.nodes);
        result
    }

    fn note_partitions_without_trusted_member(&mut self) {
        let found = self.checkers.partition_states().filter(|(key, state)| {
            let mut damages = state.replicas.iter().flat_map(|it| &self.nodes[position(*it)].damages);
            damages.any(|it| it.scope != Scope::Unsynced && it.replica.is_none_or(|other| other == *key))
                && state.isr.iter().chain(&*state.elr).all(|it| !self.nodes[position(*it)].damages.is_empty())
        });
        self.missing.offline.extend(found.map(|(key, _)| key));
    }

    /// Removes the replicas that have their records again from the damaged ones. Called at each periodic check.
    pub(super) fn follow_repairs(&mut self) {
        if self.nodes.iter().all(|node| node.damages.is_empty()) {
            return;
        }
        self.note_partitions_without_trusted_member();
        for node in 0..self.nodes.len() {
            let mut left = Vec::new();
            for damage in std::mem::take(&mut self.nodes[node].damages) {
                let own = &self.nodes[node];
                if damage.replica.is_some() || !has_restarted(own, &damage) {
                    left.push(damage);
                } else {
                    let keys = self.checkers.partition_states().map(|(key, _)| key);
                    left.extend(keys.map(|key| Damage { replica: Some(key), ..damage.clone() }));
                }
            }
            left.retain_mut(|damage| {
                let (own, Some(key)) = (&self.nodes[node], damage.replica) else { return true };
                damage.leader_end = damage.leader_end.or(self.leader_offsets(key).map(|(_, end)| end));
                self.find_missing(own, damage).is_some()
                    || damage.flipped.as_ref().is_some_and(|bit| bit.is_on(&own.disk))
            });
            self.nodes[node].damages = left;
        }
    }

    /// The high watermark and the log end offset of a partition's leader, if it is serving.
    fn leader_offsets(&self, key: PartitionKey) -> Option<(Offset, Offset)> {
        let state = self.checkers.partition_state(key)?;
        let leader = &self.nodes[position(state.leader?)];
        let image = leader.serving()?.handle.image();
        let own = image.topic_by_id(key.topic)?.partition(PartitionIndex(key.partition))?;
        let offsets = leader.log(key).map(|log| (log.high_watermark(), log.log_end_offset()));
        (own.leader_epoch == state.leader_epoch).then(|| offsets.unwrap_or((Offset::ZERO, Offset::ZERO)))
    }

    /// Describes what the files of a damaged replica still lack.
    fn find_missing(&self, node: &Node, damage: &Damage) -> Option<String> {
        let key = damage.replica?;
        self.checkers.partition_state(key).filter(|state| state.replicas.contains(&node.id))?;
        let Some((committed, end)) = self.leader_offsets(key).filter(|_| node.serving().is_some()) else {
            return Some("it or its leader is not serving".to_owned());
        };
        // The leader may still count records that the replica had fetched, but that were not committed yet.
        let needed = committed.max(end.min(damage.leader_end.unwrap_or(end)));
        let Some(log) = node.log(key) else {
            return (Offset::ZERO < needed).then(|| "it has no log".to_owned());
        };
        let exists = |base: Offset| node.disk.exists(&log.path().join(format!("{:020}.log", base.get())));
        let segments = log.segments_from(node.clock.now(), log.log_start_offset());
        if log.log_end_offset() < needed || log.hole().is_some() || log.check_usable().is_err() {
            Some(format!("it ends at {} of {needed}, with the hole {:?}", log.log_end_offset(), log.hole()))
        } else if Offset::ZERO < needed && segments.iter().any(|it| !exists(it.base_offset).unwrap_or(false))
        {
            Some("a segment is missing".to_owned())
        } else {
            stored(&node.disk, &log, self.plan.is_compacted || !self.checkers.is_guaranteed(key)).err()
        }
    }

    /// Describes a replica that has lost synced data, and has not got it back.
    pub(super) fn not_repaired(&self) -> Option<String> {
        self.nodes.iter().find_map(|node| {
            node.damages.iter().filter(|it| it.scope != Scope::Unsynced).find_map(|damage| {
                let (key, text) = damage.replica.zip(self.find_missing(node, damage))?;
                Some(format!("node {} has not repaired its disk: {key}: {text}", node.id))
            })
        })
    }
}

/// Whether the damage of a whole node can have no further effect, and its metadata log has caught up.
fn has_restarted(node: &Node, damage: &Damage) -> bool {
    node.serving().is_some_and(|process| {
        damage.incarnation < process.incarnation.number
            && damage.applied_index <= process.handle.image().applied_index()
            && !node.sync_failed
            && node.outage.is_none()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Options;

    fn counts_of(options: &Options) -> BudgetCounts {
        let mut counts = BudgetCounts::default();
        for seed in 0..2_000 {
            let (plan, _) = Plan::of_seed(seed, options.clone());
            let own = BudgetCounts::of(&plan);
            counts += BudgetCounts { damaged: own.inside * u64::from(plan.deletes_files), ..own };
        }
        counts
    }

    #[test]
    fn most_mixed_seeds_stay_inside_and_most_of_those_damage_files() {
        let counts = counts_of(&Options { mixed: true, ..Options::default() });
        assert!(counts.beyond < counts.inside && counts.inside < 2 * counts.damaged, "{counts}");
        assert!(!counts.excesses.contains(&0), "{counts}");
    }

    #[test]
    fn option_keeps_all_seeds_inside() {
        assert_eq!(counts_of(&Options { mixed: true, within_budget: true, ..Options::default() }).beyond, 0);
    }
}

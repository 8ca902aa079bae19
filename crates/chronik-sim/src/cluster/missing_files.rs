//! Damages any file of a stopped or a running node.
//!
//! Under load, this stays within the budget. Once the cluster has converged, the last in-sync replica of a partition is
//! damaged too, while the other replicas are stopped with all its records.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::AddAssign;
use std::sync::Arc;

use chronik_broker::Clock as _;
use chronik_disk::Crash;
use chronik_log::Log;
use chronik_metadata::{MetadataImage, PartitionImage};
use chronik_protocol::messages::elect_leaders_request::TopicPartitions;
use chronik_protocol::messages::{ElectLeadersRequest, ElectLeadersResponse};
use chronik_types::{Offset, TopicPartition};

use super::budget::Scope;
use super::checkers::{PartitionKey, Rule};
use super::convergence::CONVERGENCE_MS_MAX;
use super::corruption::{Target, empty, metadata_dir, segments};
use super::effects::position;
use super::event::Event;
use super::node::Node;
use super::planted_bugs::PlantedBug;
use super::world::{CHECK_INTERVAL_MS, World};
use crate::rng::Rng;

/// The chance of a damage at each periodic check, in percent.
const DAMAGE_PERCENT: u64 = 8;
/// How long a graceful shutdown may wait for a controller that has lost its majority.
const SHUTDOWN_MS_MAX: u64 = 1_000;
/// The longest that a node runs with a damaged file that it reads only at its start.
const UNNOTICED_MS_MAX: u64 = 1_000;
/// The longest that the last in-sync replica runs before the others return.
const ALONE_MS_MAX: u64 = 3_000;
/// How long the last upload of a partition is awaited.
const UPLOAD_MS_MAX: u64 = 2_000;
/// How long a partition has no leader before the operator elects one.
const OFFLINE_MS: u64 = 3_000;
/// A log is chosen in proportion to its segments, up to this many.
const WEIGHT_MAX: usize = 6;
/// Kafka's code for an unclean election.
const UNCLEAN: i8 = 1;

/// The damage that took place.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MissingFileCounts {
    /// The count for each kind.
    pub targets: [u64; Target::ALL.len()],
    /// The damage on a running node.
    pub running: u64,
    /// The damage on the last in-sync replica.
    pub last_in_sync: u64,
    /// The partitions for which the operator had to request an unclean election.
    pub elections: u64,
}

impl AddAssign for MissingFileCounts {
    fn add_assign(&mut self, other: Self) {
        for (count, more) in self.targets.iter_mut().zip(other.targets) {
            *count += more;
        }
        self.running += other.running;
        self.last_in_sync += other.last_in_sync;
        self.elections += other.elections;
    }
}

impl fmt::Display for MissingFileCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { targets, running, last_in_sync, elections } = self;
        let each = Target::ALL.map(|kind| format!("{kind:?} {}", targets[kind as usize])).join(", ");
        write!(
            f,
            "{each}; {running} on a running node, {last_in_sync} on the last in-sync replica, {elections} unclean \
             elections"
        )
    }
}

/// A replica with records.
#[derive(Clone)]
struct Replica {
    node: usize,
    name: TopicPartition,
    key: PartitionKey,
    /// The replicas had committed the records up to here.
    end: Offset,
}

impl Replica {
    fn is_mirror(&self, image: &MetadataImage) -> bool {
        image.topic_by_id(self.key.topic).and_then(|it| image.read_only_mirror(it)).is_some()
    }

    fn is_uploaded(&self, image: &MetadataImage) -> bool {
        image
            .remote_head(self.key.into())
            .is_some_and(|head| head.contents.is_some() && self.end.get() <= head.end_offset())
    }
}

/// The damage of a history. It draws from a generator of its own.
pub(super) struct MissingFiles {
    rng: Rng,
    /// A node that loses files once it has shut down.
    stopping: Option<usize>,
    /// The replicas that are not repaired yet.
    damaged: Vec<Replica>,
    /// The partitions that have lost files while all members of their ISR and ELR were on damaged nodes. Other replicas
    /// have their records, but nothing proves that, so they may wait for the operator (LOG-4).
    pub(super) offline: BTreeSet<PartitionKey>,
    /// Until then, a running node may not have noticed its damage.
    pub(super) scrubbed_at_ms: u64,
}

impl MissingFiles {
    pub(super) fn new(seed: u64) -> Self {
        let rng = Rng::new(seed ^ 0xde1e_7e00);
        Self { rng, stopping: None, damaged: Vec::new(), offline: BTreeSet::new(), scrubbed_at_ms: 0 }
    }
}

impl World {
    /// Checks the damaged logs, and damages files under load. Called at each periodic check.
    pub(super) fn advance_missing_files(&mut self) {
        self.missing.damaged.retain(|it| self.nodes[it.node].is_damaged(it.key));
        if let Some(text) = self.missing.damaged.iter().find_map(|it| self.find_replaced_log(it)) {
            self.checkers.report(Rule::MissingFiles, text);
        }
        self.empty_foreign_dirs();
        let is_quiet = self.plan.remote.as_ref().is_some_and(|remote| remote.is_quiet);
        if !self.plan.deletes_files || !self.network.is_faulty || is_quiet {
            return;
        }
        let target = Target::ALL[self.missing.rng.index(Target::ALL.len())];
        if let Some(node) = self.missing.stopping.take_if(|node| self.nodes[*node].process.is_none()) {
            self.damage_under_load(node, target, |_| {});
        } else if self.missing.rng.chance(DAMAGE_PERCENT) {
            let node = self.missing.rng.index(self.plan.node_count);
            match self.missing.rng.below(4) {
                0 if self.missing.stopping.is_none() && self.request_shutdown(node) => {
                    self.missing.stopping = Some(node);
                }
                choice => {
                    let kills = choice == 1 || matches!(target, Target::Tail | Target::Disk);
                    self.damage_under_load(node, target, |world| _ = kills && world.kill(node));
                }
            }
        }
    }

    /// Damages a node if the budget allows it, after `prepare` has run. Returns whether it did.
    pub(super) fn damage_under_load(
        &mut self,
        node: usize,
        target: Target,
        prepare: impl FnOnce(&mut Self),
    ) -> bool {
        let id = self.nodes[node].id;
        let Some(replica) = self.choose_replica(|state| state.replicas.contains(&id).then_some(node)) else {
            return false;
        };
        let scope = if target.is_of_node() { Scope::Node } else { Scope::Replica(replica.key) };
        if self.nodes[node].is_stopping || self.nodes[node].membership.is_gone() || !self.admits(node, scope)
        {
            return false;
        }
        let is_only_copy = target.is_of_records() && self.may_have_only_copy(node, replica.key);
        if is_only_copy && !self.admits_only_copy(node, replica.key) {
            return false;
        }
        prepare(self);
        let is_damaged = self.damage_files(replica, target);
        if let Some(damage) = self.nodes[node].damages.last_mut().filter(|_| is_damaged) {
            damage.is_of_only_copy = is_only_copy;
        }
        is_damaged
    }

    /// Chooses a replica with records. `node_of` selects the candidate among a partition's replicas.
    fn choose_replica(&mut self, node_of: impl Fn(&PartitionImage) -> Option<usize>) -> Option<Replica> {
        let (image, mut candidates) = (self.newest_image()?, Vec::new());
        for topic in image.topics() {
            for (partition, state) in topic.partitions() {
                let name = TopicPartition { topic: Arc::clone(&topic.name), partition };
                let Some(node) = node_of(state) else { continue };
                // Few logs have a middle segment, so those are preferred.
                let weight = segments(&self.nodes[node].disk, &name.to_string()).len().min(WEIGHT_MAX);
                let key = PartitionKey { topic: topic.id, partition: partition.get() };
                candidates
                    .extend(std::iter::repeat_n(Replica { node, name, key, end: Offset::ZERO }, weight));
            }
        }
        let chosen = candidates.get(self.missing.rng.index(candidates.len()))?;
        // The replicas of an empty mirror skip to its source's start independently (ADR 105).
        let committed_end = |log: Arc<Log>| {
            let is_empty = chosen.is_mirror(&image) && log.high_watermark() <= log.retained_start_offset();
            if is_empty { Offset::ZERO } else { log.high_watermark() }
        };
        let end = self.nodes.iter().filter_map(|node| node.log(chosen.key)).map(committed_end).max()?;
        Some(Replica { end, ..chosen.clone() })
    }

    fn damage_files(&mut self, replica: Replica, target: Target) -> bool {
        let (node, id) = (replica.node, self.nodes[replica.node].id);
        let running = self.nodes[node].process.as_ref().map(|process| process.incarnation);
        let (disk, target) = match target {
            Target::Tail | Target::Disk if running.is_some() => {
                (self.nodes[node].disk.clone(), Target::LastSegment)
            }
            target => (self.nodes[node].disk.clone(), target),
        };
        let segments = segments(&disk, &replica.name.to_string());
        let Some((target, path)) = target.choose(&disk, &segments, &mut self.missing.rng) else {
            return false;
        };
        let scope = if target.is_of_node() { Scope::Node } else { Scope::Replica(replica.key) };
        let outcome = self.damage(node, scope, |world| target.destroy(&disk, &path, &mut world.missing.rng));
        self.trace.record(format_args!(
            "{} FAULT {target:?} {} on node {id}, which is {}: {outcome:?}",
            self.now_ms,
            path.display(),
            if running.is_some() { "running" } else { "stopped" }
        ));
        let is_in_batch = matches!(target, Target::RecordBit | Target::HeaderBit);
        if let Some(damage) = self.nodes[node].damages.last_mut().filter(|_| !target.is_of_node()) {
            damage.is_in_batch = is_in_batch;
            damage.flipped = outcome.ok().flatten();
        }
        if is_in_batch {
            self.checkers.corrupt_until(self.now_ms + CHECK_INTERVAL_MS);
        }
        if let Some(incarnation) = running.filter(|_| target.is_of_node()) {
            let at_ms = self.now_ms + self.missing.rng.below(UNNOTICED_MS_MAX);
            self.at(at_ms, Event::Kill { incarnation });
            // A directory without its lock file looks unmounted.
            if path.ends_with(".lock") {
                self.nodes[node].excuse_incarnation();
            }
        }
        let state = self.checkers.partition_state(replica.key);
        let is_last = state.is_some_and(|state| state.isr.iter().all(|member| *member == id));
        let counts = &mut self.counts.missing_files;
        counts.targets[target as usize] += 1;
        counts.running += u64::from(running.is_some());
        counts.last_in_sync += u64::from(is_last);
        self.checkers.forget_new_replicas(id);
        self.missing.scrubbed_at_ms = self.now_ms + 2 * self.plan.scrub_ms;
        self.missing.damaged.push(replica);
        true
    }

    /// LOG-4: describes a partition whose records neither a replica nor the bucket has any more.
    fn find_replaced_log(&self, replica: &Replica) -> Option<String> {
        let (image, Replica { node, name, key, end }) = (self.newest_image()?, replica);
        // An empty partition may have no log on any node.
        let is_replaced = Offset::ZERO < *end
            && self.nodes.iter().all(|node| node.serving().is_some() || node.membership.is_gone())
            // A link may copy a compacted partition again from its start.
            && !(replica.is_mirror(&image) && self.plan.is_compacted)
            && self.nodes.iter().filter_map(|node| node.log(*key)).all(|log| log.log_end_offset() < *end)
            && !replica.is_uploaded(&image)
            && self.checkers.is_guaranteed(*key)
            && self.checkers.partition_state(*key).is_some_and(|state| state.leader.is_some());
        let id = self.nodes[*node].id;
        is_replaced.then(|| format!("node {id} has lost files of {name}, and no replica reaches {end} now"))
    }

    /// A node without its metadata log learns only later that another directory names a different cluster, and runs on.
    fn empty_foreign_dirs(&mut self) {
        for node in 0..self.nodes.len() {
            let offline = self.nodes[node].process.iter().flat_map(|it| it.logs.dirs().offline());
            let mut causes = offline.map(|(_, cause)| cause.to_string());
            if let Some(cause) = causes.find(|it| it.contains("belongs to another cluster")) {
                drop(causes);
                self.process_failed(node, &cause);
            }
        }
    }

    /// Follows the advice of a node that cannot start because of a damaged file. Returns whether that was the cause.
    pub(super) fn remove_damaged_files(&mut self, node: usize, error: &str) -> bool {
        if !error.contains("join again") || !self.nodes[node].has_damaged_own_files() {
            return false;
        }
        let dir = metadata_dir();
        let outcome = self.damage(node, Scope::Node, |world| empty(&world.nodes[node].disk, &dir));
        self.trace.record(format_args!("{} OPERATOR empties {}: {outcome:?}", self.now_ms, dir.display()));
        true
    }

    /// Stops the followers of a partition in a converged cluster, deletes files of its leader, and starts all nodes.
    /// Returns whether the history should continue.
    pub(super) fn delete_from_last_in_sync_replica(&mut self) -> bool {
        let chosen = self.choose_replica(|state| state.leader.map(position));
        let Some(damaged) = chosen else { return true };
        let replicas =
            self.checkers.partition_state(damaged.key).map_or_default(|state| state.replicas.to_vec());
        if replicas.len() == 1 {
            return self.delete_only_replica(&damaged);
        }
        // The followers then leave the ISR without entering the ELR. No client writes to these topics any more.
        // A mirror or a restored cluster would inherit the config, and has faults.
        let is_last_cluster =
            self.plan.link.is_none() && self.plan.remote.as_ref().is_none_or(|it| it.disaster.is_none());
        if is_last_cluster && self.plan.is_client_topic(&damaged.name.topic) && self.missing.rng.chance(60) {
            self.checkers.min_insync = 0;
            self.set_dynamic_config(Some(&damaged.name.topic), "min.insync.replicas", "1".to_owned());
        }
        let followers: Vec<_> = replicas.into_iter().map(position).filter(|it| *it != damaged.node).collect();
        for &follower in &followers {
            self.nodes[follower].is_held = true;
            self.request_shutdown(follower);
            self.run_while(SHUTDOWN_MS_MAX, |world| {
                world.nodes[follower].process.as_ref().map(|_| String::new())
            });
            self.shut_down(follower);
        }
        let node = &self.nodes[damaged.node];
        if let Some(log) = node.log(damaged.key).filter(|_| self.bug == Some(PlantedBug::HideMissingFiles)) {
            drop(log.truncate_to(node.clock.now(), log.log_start_offset()));
        }
        match self.missing.rng.below(3) {
            0 => self.shut_down(damaged.node),
            1 => self.end(damaged.node, Crash::Process),
            _ => {}
        }
        let targets: Vec<_> = Target::ALL.into_iter().filter(|it| !it.is_of_node()).collect();
        let target = targets[self.missing.rng.index(targets.len())];
        if !self.damage_files(damaged.clone(), target) && self.bug == Some(PlantedBug::HideMissingFiles) {
            self.damage(damaged.node, Scope::Replica(damaged.key), |_| {});
            self.missing.damaged.push(damaged.clone());
        }
        self.at(self.now_ms, Event::Start { node: damaged.node });
        for node in followers {
            let pause_ms = self.missing.rng.below(ALONE_MS_MAX / 2);
            self.run_until(self.now_ms + pause_ms);
            self.nodes[node].is_held = false;
            self.at(self.now_ms, Event::Start { node });
        }
        self.elect_if_offline()
    }

    /// Deletes the directory of a partition's only replica, if the bucket gets all its records.
    fn delete_only_replica(&mut self, damaged: &Replica) -> bool {
        let not_uploaded = |world: &Self| {
            (!world.newest_image().is_some_and(|it| damaged.is_uploaded(&it))).then(String::new)
        };
        if !self.plan.is_client_topic(&damaged.name.topic)
            || self.run_while(UPLOAD_MS_MAX, not_uploaded).is_some()
        {
            return self.checkers.is_ok();
        }
        self.shut_down(damaged.node);
        self.damage_files(damaged.clone(), Target::Directory);
        self.elect_if_offline()
    }

    /// Applies the remedy of `docs/recovery.md` to the partitions that may wait for it. No record may be
    /// lost by that. Returns whether the history should continue.
    pub(super) fn elect_if_offline(&mut self) -> bool {
        let offline = |world: &Self| -> Vec<_> {
            let is_offline =
                |key: &_| world.checkers.partition_state(*key).is_some_and(|it| it.leader.is_none());
            world.missing.offline.iter().copied().filter(is_offline).collect()
        };
        // Until a damaged node has registered again, it can become the only member of a partition.
        if !self.missing.offline.is_empty() || self.nodes.iter().any(Node::has_lost_synced_data) {
            self.wait_until(CONVERGENCE_MS_MAX, "after files were damaged", Self::not_serving);
            self.follow_repairs();
        }
        if self.missing.offline.is_empty() {
            return self.checkers.is_ok();
        }
        // A running node may need this long to notice its loss.
        self.run_while(OFFLINE_MS, Self::not_repaired);
        self.run_while(OFFLINE_MS, |world| offline(world).first().map(ToString::to_string));
        for key in offline(self) {
            let (topic, partitions) = (self.checkers.topic_name(key).to_owned(), vec![key.partition]);
            let request = ElectLeadersRequest {
                election_type: UNCLEAN,
                topic_partitions: Some(vec![TopicPartitions { topic, partitions }]),
                timeout_ms: 2_000,
            };
            let response = self.retry(|world| {
                world.call_any::<_, ElectLeadersResponse>(2, &request).ok_or_else(|| "no response".to_owned())
            });
            self.trace.record(format_args!("{} OPERATOR elects a leader: {response:?}", self.now_ms));
            self.counts.missing_files.elections += 1;
        }
        self.missing.offline.clear();
        self.checkers.is_ok()
    }
}

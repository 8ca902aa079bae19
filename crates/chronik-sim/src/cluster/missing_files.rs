//! Deletes a replica's directory, one of its segments or another of its files, on a stopped or a running node. A stopped
//! one may also lose the end of its last segment.
//!
//! Under load, this stays within the durability guarantee. Once the cluster has converged, the last in-sync replica of a
//! partition loses files too, while the other replicas are stopped with all its records.

use std::fmt;
use std::ops::AddAssign;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_broker::Clock as _;
use chronik_disk::{Crash, Disk as _, OpenMode, SimDisk};
use chronik_log::Log;
use chronik_metadata::{MetadataImage, PartitionImage, PartitionKey};
use chronik_protocol::messages::elect_leaders_request::TopicPartitions;
use chronik_protocol::messages::{ElectLeadersRequest, ElectLeadersResponse};
use chronik_types::{Offset, TopicId, TopicPartition};

use super::checkers::Rule;
use super::convergence::CONVERGENCE_MS_MAX;
use super::corruption::segments;
use super::effects::position;
use super::event::Event;
use super::node::Node;
use super::planted_bugs::PlantedBug;
use super::world::World;
use crate::rng::Rng;

/// The chance of a deletion at each periodic check, in percent.
const DELETION_PERCENT: u64 = 5;
/// How long a graceful shutdown may wait for a controller that has lost its majority.
const SHUTDOWN_MS_MAX: u64 = 1_000;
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

/// What is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    Directory,
    FirstSegment,
    MiddleSegment,
    LastSegment,
    /// An index, a producer snapshot, the leader epochs or the topic id.
    OtherFile,
    /// The end of the last segment, from any byte on.
    Tail,
}

impl Target {
    const ALL: [Self; 6] = [
        Self::Directory,
        Self::FirstSegment,
        Self::MiddleSegment,
        Self::LastSegment,
        Self::OtherFile,
        Self::Tail,
    ];
}

/// The deletions that took place.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MissingFileCounts {
    /// The deletions of directories, of first, middle and last segments, of other files and of tails.
    pub targets: [u64; Target::ALL.len()],
    /// The deletions on a running node.
    pub running: u64,
    /// The deletions on the last in-sync replica.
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

/// A replica that has lost files, and has not been repaired yet.
#[derive(Clone)]
struct Damaged {
    node: usize,
    name: TopicPartition,
    topic_id: TopicId,
    /// The other replicas had the records up to here.
    end: Offset,
    /// Until then, a running node may not have noticed that an index is missing.
    scrubbed_at_ms: u64,
}

impl Damaged {
    fn state<'a>(&self, image: &'a MetadataImage) -> Option<&'a PartitionImage> {
        Some(image.topic_by_id(self.topic_id)?.partition(self.name.partition)?)
    }

    fn is_mirror(&self, image: &MetadataImage) -> bool {
        image.topic_by_id(self.topic_id).and_then(|it| image.read_only_mirror(it)).is_some()
    }

    fn is_uploaded(&self, image: &MetadataImage) -> bool {
        let key = PartitionKey { topic_id: self.topic_id, index: self.name.partition };
        image
            .remote_head(key)
            .is_some_and(|head| head.contents.is_some() && self.end.get() <= head.end_offset())
    }

    fn log_on(&self, node: &Node) -> Option<Arc<Log>> {
        node.process.as_ref()?.logs.get(&self.name).filter(|log| log.topic_id() == self.topic_id)
    }
}

/// The deletions of a history. They draw from a generator of their own.
pub(super) struct MissingFiles {
    rng: Rng,
    /// A node that loses files once it has shut down.
    stopping: Option<usize>,
    damaged: Option<Damaged>,
}

impl MissingFiles {
    pub(super) fn new(seed: u64) -> Self {
        Self { rng: Rng::new(seed ^ 0xde1e_7e00), stopping: None, damaged: None }
    }

    /// Whether a node has lost files, and has not repaired its log yet.
    pub(super) fn concerns(&self, node: usize) -> bool {
        self.damaged.as_ref().is_some_and(|damaged| damaged.node == node)
    }

    /// Describes that log, if there is one.
    pub(super) fn not_repaired(&self, nodes: &[Node]) -> Option<String> {
        self.damaged.as_ref().map(|it| format!("node {} has not repaired {}", nodes[it.node].id, it.name))
    }
}

/// The non-empty segments of a partition on a disk, in order.
fn segments_of(disk: &SimDisk, name: &TopicPartition) -> Vec<PathBuf> {
    let (mut found, name) = (segments(disk), name.to_string());
    found.retain(|path| path.parent().is_some_and(|dir| dir.ends_with(&name)));
    found
}

/// Deletes a target among the files of a log, or its first segment if it has no middle one. Returns what it was.
fn delete(disk: &SimDisk, segments: &[PathBuf], target: Target, rng: &mut Rng) -> Option<(Target, PathBuf)> {
    let dir = segments.first()?.parent()?;
    let files = disk.read_dir(dir).ok()?.into_iter().map(|entry| dir.join(entry.name));
    let is_segment = |path: &Path| path.extension().is_some_and(|extension| extension == "log");
    let others: Vec<_> = files.filter(|path| !is_segment(path)).collect();
    let (target, path) = match target {
        Target::MiddleSegment if 2 < segments.len() => {
            (Target::MiddleSegment, &segments[1 + rng.index(segments.len() - 2)])
        }
        Target::FirstSegment | Target::MiddleSegment => (Target::FirstSegment, segments.first()?),
        Target::LastSegment => (Target::LastSegment, segments.last()?),
        Target::OtherFile => (Target::OtherFile, others.get(rng.index(others.len()))?),
        Target::Tail => {
            let file = disk.open(segments.last()?, OpenMode::ReadWrite).ok()?;
            file.truncate(rng.below(file.len_bytes().ok()?)).ok()?;
            drop(file.sync_data());
            return Some((Target::Tail, segments.last()?.clone()));
        }
        Target::Directory => {
            drop(disk.remove_dir_all(dir).and_then(|()| disk.sync_dir(dir.parent().unwrap_or(dir))));
            return Some((Target::Directory, dir.to_owned()));
        }
    };
    let with_indexes = is_segment(path) && rng.chance(50);
    let indexes = others.iter().filter(|other| with_indexes && other.file_stem() == path.file_stem());
    for path in indexes.chain([path]) {
        drop(disk.remove_file(path));
    }
    drop(disk.sync_dir(dir));
    Some((target, path.clone()))
}

impl World {
    /// Follows the repair of a log, or deletes files under load. Called at each periodic check.
    pub(super) fn advance_missing_files(&mut self) {
        if let Some(damaged) = self.missing.damaged.clone() {
            return self.follow_repair(&damaged);
        }
        let is_quiet = self.plan.remote.as_ref().is_some_and(|remote| remote.is_quiet);
        if !self.plan.deletes_files
            || !self.network.is_faulty
            || !self.plan.survives_a_lost_disk()
            || is_quiet
        {
            return;
        }
        if let Some(node) = self.missing.stopping.take_if(|node| self.nodes[*node].process.is_none()) {
            self.delete_under_load(node, false);
        } else if self.missing.rng.chance(DELETION_PERCENT) {
            let node = self.missing.rng.index(self.plan.node_count);
            match self.missing.rng.below(4) {
                0 if self.missing.stopping.is_none() && self.request_shutdown(node) => {
                    self.missing.stopping = Some(node);
                }
                choice => self.delete_under_load(node, choice == 1),
            }
        }
    }

    fn delete_under_load(&mut self, node: usize, kills: bool) {
        self.update_recoveries();
        // A segment that is copied back would make a reversible corruption permanent.
        let changes_bits = self.plan.faults.iter().any(|fault| fault.changes_bits());
        if self.nodes.iter().any(|node| node.has_lost) || self.nodes[node].is_stopping || changes_bits {
            return;
        }
        let id = self.nodes[node].id;
        let has_other_copy =
            |state: &PartitionImage| state.isr.iter().chain(&*state.elr).any(|other| *other != id);
        let Some(damaged) = self
            .choose_replica(|state| (state.replicas.contains(&id) && has_other_copy(state)).then_some(node))
        else {
            return;
        };
        if kills {
            self.kill(node);
        }
        self.delete_files(damaged, &Target::ALL);
    }

    /// Chooses a replica with records. `node_of` selects the candidate among a partition's replicas.
    fn choose_replica(&mut self, node_of: impl Fn(&PartitionImage) -> Option<usize>) -> Option<Damaged> {
        let (image, mut candidates) = (self.newest_image()?, Vec::new());
        for topic in image.topics() {
            for (partition, state) in topic.partitions() {
                let name = TopicPartition { topic: Arc::clone(&topic.name), partition };
                let Some(node) = node_of(state) else { continue };
                // Few logs have a middle segment, so those are preferred.
                let weight = segments_of(&self.nodes[node].disk, &name).len().min(WEIGHT_MAX);
                let (topic_id, end) = (topic.id, Offset::ZERO);
                let damaged = Damaged { node, name, topic_id, end, scrubbed_at_ms: 0 };
                candidates.extend(std::iter::repeat_n(damaged, weight));
            }
        }
        let chosen = candidates.get(self.missing.rng.index(candidates.len()))?;
        // The replicas of an empty mirror skip to its source's start independently (ADR 105).
        let committed_end = |log: Arc<Log>| {
            let is_empty = chosen.is_mirror(&image) && log.high_watermark() <= log.retained_start_offset();
            if is_empty { Offset::ZERO } else { log.high_watermark() }
        };
        let end = self.nodes.iter().filter_map(|node| chosen.log_on(node)).map(committed_end).max()?;
        Some(Damaged { end, ..chosen.clone() })
    }

    fn delete_files(&mut self, damaged: Damaged, targets: &[Target]) {
        let is_running = self.nodes[damaged.node].process.is_some();
        let target = match targets[self.missing.rng.index(targets.len())] {
            Target::Tail if is_running => Target::LastSegment,
            target => target,
        };
        let is_last = self.newest_image().is_none_or(|image| {
            damaged
                .state(&image)
                .is_some_and(|state| state.isr.iter().all(|id| position(*id) == damaged.node))
        });
        let node = &mut self.nodes[damaged.node];
        let segments = segments_of(&node.disk, &damaged.name);
        let Some((target, path)) = delete(&node.disk, &segments, target, &mut self.missing.rng) else {
            return;
        };
        let counts = &mut self.counts.missing_files;
        self.trace.record(format_args!(
            "{} FAULT {target:?} {} is deleted on node {}, which is {}",
            self.now_ms,
            path.display(),
            node.id,
            if is_running { "running" } else { "stopped" }
        ));
        counts.targets[target as usize] += 1;
        counts.running += u64::from(is_running);
        counts.last_in_sync += u64::from(is_last);
        (node.has_lost, node.lost_file) = (true, Some(path.clone()));
        self.checkers.forget_new_replicas(node.id);
        let is_hidden = is_running && target == Target::OtherFile;
        let scrubbed_at_ms = if is_hidden { self.now_ms + 2 * self.plan.scrub_ms } else { 0 };
        self.missing.damaged = Some(Damaged { scrubbed_at_ms, ..damaged });
    }

    /// Checks that a replica or the bucket still has the records (LOG-4), and notices the end of the repair.
    fn follow_repair(&mut self, damaged: &Damaged) {
        let (Some(image), node) = (self.newest_image(), &self.nodes[damaged.node]) else { return };
        let Some(state) = damaged.state(&image).filter(|state| state.replicas.contains(&node.id)) else {
            // The images of restarted nodes may be too old to have the replica.
            if node.membership.is_gone() || node.serving().is_some() && self.leader().is_some() {
                self.missing.damaged = None;
            }
            return;
        };
        let is_short = |log: Arc<Log>| log.log_end_offset() < damaged.end;
        // An empty partition may have no log on any node.
        if Offset::ZERO < damaged.end
            && self.nodes.iter().all(|node| node.serving().is_some() || node.membership.is_gone())
            // A link may copy a compacted partition again from its start.
            && !(damaged.is_mirror(&image) && self.plan.is_compacted)
            && self.nodes.iter().filter_map(|node| damaged.log_on(node)).all(is_short)
            && !damaged.is_uploaded(&image)
            && state.leader.is_some()
        {
            let Damaged { name, end, .. } = damaged;
            let text =
                format!("only node {} has lost files of {name}, but no replica reaches {end} now", node.id);
            self.checkers.report(Rule::MissingFiles, text);
        }
        let is_whole = |log: Arc<Log>| {
            let exists = |base: Offset| node.disk.exists(&log.path().join(format!("{:020}.log", base.get())));
            let segments = log.segments_from(node.clock.now(), log.log_start_offset());
            damaged.end <= log.log_end_offset()
                && log.hole().is_none()
                && log.check_usable().is_ok()
                && segments.iter().all(|segment| exists(segment.base_offset).unwrap_or(false))
        };
        // The files may have been those of a deleted topic with this name, whose successor has no log yet.
        let needs_no_log = damaged.end == Offset::ZERO && node.serving().is_some();
        if damaged.scrubbed_at_ms <= self.now_ms && damaged.log_on(node).map_or(needs_no_log, is_whole) {
            self.trace
                .record(format_args!("{} node {} has all of {} again", self.now_ms, node.id, damaged.name));
            self.missing.damaged = None;
        }
    }

    /// Stops the followers of a partition in a converged cluster, deletes files of its leader, and starts all nodes.
    /// Returns whether the history should continue.
    pub(super) fn delete_from_last_in_sync_replica(&mut self) -> bool {
        let chosen = self.choose_replica(|state| state.leader.map(position));
        let Some((damaged, image)) = chosen.zip(self.newest_image()) else { return true };
        let replicas = damaged.state(&image).map(|state| state.replicas.to_vec()).unwrap_or_default();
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
        if let Some(log) = damaged.log_on(node).filter(|_| self.bug == Some(PlantedBug::HideMissingFiles)) {
            drop(log.truncate_to(node.clock.now(), log.log_start_offset()));
        }
        match self.missing.rng.below(3) {
            0 => self.shut_down(damaged.node),
            1 => self.end(damaged.node, Crash::Process),
            _ => {}
        }
        self.delete_files(damaged.clone(), &Target::ALL);
        if self.bug == Some(PlantedBug::HideMissingFiles) {
            self.missing.damaged = Some(damaged.clone());
        }
        self.at(self.now_ms, Event::Start { node: damaged.node });
        for node in followers {
            let pause_ms = self.missing.rng.below(ALONE_MS_MAX / 2);
            self.run_until(self.now_ms + pause_ms);
            self.nodes[node].is_held = false;
            self.at(self.now_ms, Event::Start { node });
        }
        self.wait_until(CONVERGENCE_MS_MAX, "after files were deleted", Self::not_started)
            && self.elect_if_offline(&damaged)
    }

    /// Deletes the directory of a partition's only replica, if the bucket gets all its records.
    fn delete_only_replica(&mut self, damaged: &Damaged) -> bool {
        let not_uploaded = |world: &Self| {
            (!world.newest_image().is_some_and(|it| damaged.is_uploaded(&it))).then(String::new)
        };
        if !self.plan.is_client_topic(&damaged.name.topic)
            || self.run_while(UPLOAD_MS_MAX, not_uploaded).is_some()
        {
            return self.checkers.is_ok();
        }
        self.shut_down(damaged.node);
        self.delete_files(damaged.clone(), &[Target::Directory]);
        self.wait_until(CONVERGENCE_MS_MAX, "after files were deleted", Self::not_started)
            && self.elect_if_offline(damaged)
    }

    /// Applies the remedy of `docs/recovery.md` to a partition that stays without a leader.
    fn elect_if_offline(&mut self, damaged: &Damaged) -> bool {
        let offline = |world: &Self| {
            let has_leader =
                |image: Arc<MetadataImage>| damaged.state(&image).is_none_or(|it| it.leader.is_some());
            (!world.newest_image().is_some_and(has_leader)).then(String::new)
        };
        // A running node may need this long to notice its loss.
        self.run_while(OFFLINE_MS, |world| world.missing.not_repaired(&world.nodes));
        if self.run_while(OFFLINE_MS, offline).is_some() && self.checkers.is_ok() {
            let (topic, partitions) = (damaged.name.topic.to_string(), vec![damaged.name.partition.get()]);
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
        self.checkers.is_ok()
    }
}

//! Opens the log directories, and decides which copy of each partition is the current one.
//!
//! | The placement names | Copies found | Outcome |
//! |---|---|---|
//! | a directory with a copy | any others | deleted if a move has left them, otherwise renamed as stray |
//! | an offline directory | any | renamed as stray; the replica is offline |
//! | anything else | one | adopted, as possible data loss |
//! | anything else | several | the replica is lost, and all are renamed as stray once it is released |
//! | a lost directory, or one whose checkpoint or journal shows records | none, or one without files | the replica is lost |

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_disk::Disk;
use chronik_types::{Now, TopicId, TopicPartition};

use super::LogDirs;
use super::identity::DirIdentity;
use super::placement::{DirId, Entry, KnownDir, Placement};
use crate::dir::Shared;
use crate::startup::listing::{self, Listing, Task};
use crate::startup::{FailedLog, Recovered};
use crate::{LogError, ManagerOptions, names};

/// The distance between new ids. They differ in many bits, so that a flipped one does not turn one into another.
const ID_STEP: u128 = 0x9e37_79b9_7f4a_7c15;

/// The id of a directory and its identity file, or why that cannot be read.
type Identified = Result<(DirId, Option<DirIdentity>), LogError>;

/// Splits a mount into its mount point and, for a bind mount, the directory of the file system that it shows.
fn split_mount(mount: &Path) -> (PathBuf, PathBuf) {
    let text = mount.to_string_lossy();
    let (point, root) = text.split_once("//").unwrap_or((&text, ""));
    (point.into(), root.into())
}

/// Whether the disk of the mount `last` is missing: its mount point is gone, or binds another directory, such as the
/// host's bare mount point. A replaced disk has the same root.
fn is_unmounted(last: &Path, current: &Path) -> bool {
    let ((last_point, last_root), (point, root)) = (split_mount(last), split_mount(current));
    !point.as_os_str().is_empty()
        && last_point.starts_with(&point)
        && (last_point != point || !last_root.ends_with(root))
}

impl LogDirs {
    /// Opens the directories, and returns the current copy of each partition. A directory that cannot be used stays
    /// offline, unless it is essential or the last one.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        paths: &[PathBuf],
        options: ManagerOptions,
        now: Now,
    ) -> Result<(Self, Vec<Task>), LogError> {
        let first = paths.first().ok_or(LogError::Closed)?;
        let placement =
            Placement::open(&disk, options.dirs.placement_dir.as_ref().unwrap_or(first), paths.len())?;
        let known = placement.table().dirs().clone();
        let mut dirs = Self::new(disk, Arc::new(Shared::new(options, placement)));
        let (mut copies, mut missing) = (BTreeMap::<TopicPartition, Vec<Task>>::new(), BTreeMap::new());
        dirs.was_blank = known.is_empty();
        let mut last_error = LogError::Closed;
        for (path, found) in paths.iter().zip(dirs.identify(paths, &known)?) {
            match found.and_then(|(id, identity)| dirs.open_one(path, id, identity, &known, now)) {
                Ok(listing) => {
                    for task in listing.tasks {
                        dirs.were_closed &= task.prior.clean;
                        copies.entry(task.partition.clone()).or_default().push(task);
                    }
                    missing.extend(listing.missing);
                    dirs.was_blank &= listing.was_blank;
                    dirs.managed.push(listing.dir);
                }
                Err(error) if dirs.shared.is_essential(path) => return Err(error),
                Err(error) => {
                    tracing::error!(dir = %path.display(), %error, "log directory is offline; its partitions reject requests until the disk is repaired and the broker is restarted");
                    let ids = known.iter().filter(|(_, dir)| dir.path == *path).map(|(id, _)| *id);
                    dirs.unusable_ids.extend(ids);
                    dirs.unusable.push((path.clone(), error.to_string().into()));
                    last_error = error;
                }
            }
        }
        if dirs.managed.is_empty() {
            return Err(last_error);
        }
        dirs.open = dirs.managed.iter().map(|managed_dir| Arc::clone(&managed_dir.dir)).collect();
        let tasks = dirs.choose_copies(copies, &missing, &known, now);
        Ok((dirs, tasks))
    }

    /// Returns the id of each directory, which is a new one if it has no identity yet.
    fn identify(
        &self,
        paths: &[PathBuf],
        known: &BTreeMap<DirId, KnownDir>,
    ) -> Result<Vec<Identified>, LogError> {
        if !self.are_several() {
            return Ok(vec![Ok((DirId::SOLE, None))]);
        }
        let identities = self.read_identities(paths)?;
        let taken: Vec<DirId> = identities.iter().flatten().flatten().map(|identity| identity.id).collect();
        let (seed, steps) = (self.shared.options.dirs.seed, (0..).map(|step| ID_STEP.wrapping_mul(step)));
        let new_ids = steps.map(|step| DirId(seed.wrapping_add(step)));
        let is_free = |id: &DirId| *id != DirId::SOLE && !known.contains_key(id) && !taken.contains(id);
        let identified = identities.into_iter().zip(new_ids.filter(is_free)).map(|(identity, new_id)| {
            identity.map(|identity| (identity.as_ref().map_or(new_id, |identity| identity.id), identity))
        });
        Ok(identified.collect())
    }

    /// Reads the identity of each directory. Fails if any is foreign, or has the id of another.
    fn read_identities(
        &self,
        paths: &[PathBuf],
    ) -> Result<Vec<Result<Option<DirIdentity>, LogError>>, LogError> {
        let (options, mut seen) = (&self.shared.options.dirs, BTreeMap::new());
        let identities: Vec<_> = paths.iter().map(|path| DirIdentity::read(&*self.disk, path)).collect();
        for (path, identity) in paths.iter().zip(&identities) {
            let Ok(Some(identity)) = identity else { continue };
            identity.check_owner(path, options.node_id, options.cluster_id.as_deref())?;
            if let Some(first) = seen.insert(identity.id, path) {
                return Err(LogError::directory(format_args!(
                    "log directories {} and {} have the same id, so one is a copy of the other or a link to it; remove \
                     one from log.dirs",
                    first.display(),
                    path.display()
                )));
            }
        }
        Ok(identities)
    }

    fn open_one(
        &self,
        path: &Path,
        id: DirId,
        identity: Option<DirIdentity>,
        known: &BTreeMap<DirId, KnownDir>,
        now: Now,
    ) -> Result<Listing, LogError> {
        let mount_point = self.shared.options.dirs.mount_points.get(path).cloned().unwrap_or_default();
        let marker = path.join(names::NEW_DISK);
        let earlier = || known.iter().filter(|(_, dir)| dir.path == path);
        if let Some((_, dir)) =
            earlier().find(|(_, dir)| identity.is_none() && is_unmounted(&dir.mount_point, &mount_point))
            && !self.shared.is_essential(path)
            && !self.disk.exists(&marker).unwrap_or(false)
        {
            return Err(LogError::directory(format_args!(
                "no disk is mounted at {}; mount it, or create the file {} to start with an empty directory there",
                split_mount(&dir.mount_point).0.display(),
                marker.display()
            )));
        }
        let is_older = |it: &DirIdentity| known.get(&it.id).is_some_and(|dir| it.generation < dir.generation);
        if identity.as_ref().is_some_and(is_older) && !self.shared.is_essential(path) {
            if !self.disk.exists(&marker).unwrap_or(false) {
                return Err(LogError::directory(format_args!(
                    "it is an older copy of the directory, and may lack acknowledged records; mount the current disk, \
                     empty the directory, or create the file {} to use it anyway",
                    marker.display()
                )));
            }
            self.shared.report_data_loss();
        }
        let generation = identity.as_ref().map_or(0, |identity| identity.generation);
        let mut listing = listing::open(&self.disk, &self.shared, path, id, now)?;
        if !self.shared.is_essential(path) {
            // It confirms one replacement only.
            drop(self.disk.remove_file_if_exists(&marker));
        }
        listing.dir.is_known = identity.is_some();
        listing.dir.identity = identity.into();
        self.shared.place(|table| {
            for (other, dir) in earlier().filter(|(other, _)| **other != id) {
                if table.dirs().get(other).is_some_and(|dir| dir.path == path) {
                    table.set_dir(*other, KnownDir { mount_point: PathBuf::new(), ..dir.clone() });
                }
            }
            table.set_dir(id, KnownDir { path: path.to_owned(), mount_point, generation });
        });
        Ok(listing)
    }

    fn is_open(&self, id: DirId) -> bool {
        self.open.iter().any(|dir| dir.id == id)
    }

    fn choose_copies(
        &mut self,
        copies: BTreeMap<TopicPartition, Vec<Task>>,
        missing: &BTreeMap<TopicPartition, TopicId>,
        known: &BTreeMap<DirId, KnownDir>,
        now: Now,
    ) -> Vec<Task> {
        let mut entries = self.shared.placement.table().entries().clone();
        // The placement in a sole directory is not stored.
        for (partition, topic_id) in missing.iter().filter(|_| self.is_open(DirId::SOLE)) {
            entries.insert(partition.clone(), Entry::new(*topic_id, DirId::SOLE));
        }
        let choose = |(partition, found): (TopicPartition, Vec<Task>)| {
            let entry = entries.get(&partition).copied();
            let chosen = self.choose_copy(&partition, found, entry, now);
            if chosen.is_some() {
                entries.remove(&partition);
            }
            chosen
        };
        let tasks = copies.into_iter().filter_map(choose).collect();
        let mut missing_counts = BTreeMap::<DirId, usize>::new();
        for (partition, entry) in entries {
            if self.is_open(entry.dir) && missing.contains_key(&partition) {
                self.shared
                    .place(|table| table.set(&partition, Some(Entry::new(entry.topic_id, DirId::MISSING))));
            } else if self.is_open(entry.dir) {
                // The log was deleted or never created.
                self.shared.place(|table| table.set(&partition, None));
            } else {
                *missing_counts.entry(entry.dir).or_default() += 1;
            }
        }
        for (id, count) in missing_counts.iter().filter(|(id, _)| !self.unusable_ids.contains(id)) {
            let Some(KnownDir { path, .. }) = known.get(id) else { continue };
            tracing::warn!(
                "The log directory that was at {} with {count} partitions is empty or no longer in log.dirs. Those that \
                 have a leader are copied from it again. The others stay offline until the directory is back, or \
                 until an unclean leader election",
                path.display()
            );
        }
        // While a log is missing, its incomplete copy may be all that is left of it.
        if missing_counts.is_empty() {
            self.remove_futures();
        }
        tasks
    }

    fn choose_copy(
        &mut self,
        partition: &TopicPartition,
        mut found: Vec<Task>,
        entry: Option<Entry>,
        now: Now,
    ) -> Option<Task> {
        let is_in = |task: &Task, dir: Option<DirId>| Some(task.dir.id) == dir;
        if let Some(entry) = entry {
            if let Some(at) = found.iter().position(|task| task.dir.id == entry.dir) {
                let current = found.swap_remove(at);
                for other in &found {
                    self.retire_copy(other, is_in(other, entry.leftover) || is_in(other, entry.target), now);
                }
                return Some(current);
            }
            let is_offline = !self.is_open(entry.dir) && self.unusable_ids.contains(&entry.dir);
            let is_stale =
                |task: &mut Task| is_offline || !self.is_open(entry.dir) && is_in(task, entry.leftover);
            for stale in found.extract_if(.., is_stale) {
                self.retire_copy(&stale, false, now);
            }
        }
        // The placement of a new log is stored only before its first batch. The other copy may be of a deleted topic.
        if let Some(at) = (1 < found.len()).then(|| found.iter().position(Task::is_unwritten)).flatten() {
            self.retire_copy(&found.swap_remove(at), true, now);
            self.shared.report_data_loss();
        }
        if let [first, second, ..] = found.as_slice() {
            let error = LogError::directory(format_args!(
                "both {} and {} contain {partition}, and it is unknown which copy is current; wait until another replica \
                 leads, or stop the broker and move the outdated one out of its log directory",
                first.dir.path.display(),
                second.dir.path.display()
            ));
            tracing::error!(%partition, %error, "the replica is offline");
            self.shared.report_data_loss();
            self.duplicates.get_mut().insert(partition.clone(), (error, found));
            return None;
        }
        let mut only = found.pop()?;
        if let Some(entry) = entry.filter(|entry| entry.dir == DirId::MISSING) {
            only.expected = Some(entry.topic_id);
            if self.check_emptied(&only).is_some() {
                return None;
            }
        }
        if entry.is_some() {
            tracing::warn!(%partition, dir = %only.dir.path.display(), "found the partition in another log directory than before, or after it was missing; using this copy");
            self.shared.report_data_loss();
        }
        Some(only)
    }

    /// Returns the topic id of an expected log whose directory has none of its files, and keeps its last state.
    pub(crate) fn check_emptied(&self, task: &Task) -> Option<TopicId> {
        let topic_id = task.emptied()?;
        self.at(&task.dir.path)?.keep_missing(task.prior.checkpoint.clone(), &task.prior.journal_entries);
        Some(topic_id)
    }

    /// Records that the directory of a failed log is gone, as the next start would. Returns false if it exists.
    pub(crate) fn check_removed(&self, partition: &TopicPartition, failed: &FailedLog) -> bool {
        let is_removed = !self.disk.exists(&failed.dir().partition_path(partition)).unwrap_or(true);
        let Some(dir) = self.at(&failed.dir().path).filter(|_| is_removed) else { return false };
        if failed.expected.is_some() {
            tracing::warn!(dir = %failed.dir().path.display(), %partition, "data was lost: the directory of a non-empty partition is missing");
            dir.keep_missing(failed.prior().checkpoint.clone(), &failed.prior().journal_entries);
        }
        let entry = failed.expected.map(|topic_id| Entry::new(topic_id, DirId::MISSING));
        self.shared.place(|table| table.set(partition, entry));
        true
    }

    /// Gives up all copies of a partition of which none is known to be current.
    pub(crate) fn retire_duplicates(&self, partition: &TopicPartition, now: Now) {
        let copies = self.duplicates.lock().remove(partition).map(|(_, copies)| copies);
        for copy in copies.iter().flatten() {
            self.retire_copy(copy, false, now);
        }
    }

    /// Renames a copy that is not current, so that no later log takes over its files.
    fn retire_copy(&self, task: &Task, is_redundant: bool, now: Now) {
        let Task { dir, partition, .. } = task;
        let suffix = if is_redundant { names::DELETE_DIR } else { names::STRAY_DIR };
        match dir.retire_partition(partition, &self.shared.unique_name(now, partition, suffix)) {
            Ok(path) if is_redundant => dir.removals.push_dir(now.monotonic, path),
            Ok(path) => {
                tracing::warn!(%partition, path = %path.display(), "this copy of the partition is not the current one; renamed it as stray and kept the data");
                self.shared.set_aside.add_stray(path);
            }
            Err(error) => dir.take_offline(&error),
        }
    }

    /// Removes the copies that unfinished moves have left.
    fn remove_futures(&self) {
        for dir in self.open.iter().filter(|dir| dir.id != DirId::SOLE) {
            let entries = self.disk.read_dir(&dir.path).unwrap_or_default();
            for entry in
                entries.iter().filter(|entry| entry.is_dir && entry.name.ends_with(names::FUTURE_DIR))
            {
                let path = dir.path.join(&entry.name);
                if let Err(error) = self.disk.remove_dir_all(&path) {
                    tracing::warn!(path = %path.display(), %error, "cannot remove the path; will retry at the next startup");
                }
            }
        }
    }

    /// Records and stores where the recovered logs are.
    pub(crate) fn confirm(&self, recovered: &Recovered) {
        self.shared.place(|table| {
            for (partition, log) in &recovered.logs {
                table.confirm(partition, log.topic_id(), log.dir.id);
            }
            for (partition, failed) in &recovered.failed {
                let known = table.get(partition).filter(|entry| entry.dir == failed.dir().id);
                table.confirm(
                    partition,
                    known.map_or(TopicId::ZERO, |entry| entry.topic_id),
                    failed.dir().id,
                );
            }
            for (partition, topic_id) in &recovered.emptied {
                table.set(partition, Some(Entry::new(*topic_id, DirId::MISSING)));
            }
            for partition in &recovered.others {
                table.set(partition, None);
            }
        });
        if !self.store() {
            // A disk is often added because the first one is full.
            self.open.iter().for_each(|dir| dir.release_journal_reservation());
            self.store();
        }
    }
}

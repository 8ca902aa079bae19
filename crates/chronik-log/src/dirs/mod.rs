//! [`LogDirs`] is the log directories of a broker: their identity and state, the directory of each partition, and the
//! rules for new logs and moves (ADR 69).
//!
//! A broker with one directory runs the same code as one with several. It only stores less, and its disk fails or fills
//! as a whole; see [`LogDirs::are_several`].

mod description;
mod identity;
mod impairment;
mod mover;
mod opening;
pub(crate) mod placement;
pub(crate) mod slot;
mod temporary;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use chronik_disk::{Disk, DiskLock};
use chronik_types::TopicPartition;
use parking_lot::Mutex;

use crate::LogError;
use crate::checkpoint::PartitionCheckpoint;
use crate::checkpoint::delta::DeltaFile;
use crate::dir::{LogDir, Shared};
use crate::journal::{JournalEntry, JournalEntryKind};
use crate::maintenance::{DirSchedule, Job};
use crate::startup::listing::Task;
use identity::DirIdentity;
use placement::DirId;

pub use description::{FutureReplica, LogDirDescription};
pub use impairment::Impairment;
pub use mover::{MoveError, Mover};

/// A directory gets new partitions last if less than this fraction of its disk is free.
const FREE_DIVISOR: u64 = 10;

/// Which directories may receive logs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DirRules {
    /// Whether only the first directory may, because the broker may return to a release that knows no other.
    pub is_first_only: bool,
    /// `cordoned.log.dirs`: paths, or `*`.
    pub cordoned: Vec<String>,
}

impl DirRules {
    fn is_cordoned(&self, path: &Path) -> bool {
        self.cordoned
            .iter()
            .any(|it| it == "*" || std::path::absolute(it).ok() == std::path::absolute(path).ok())
    }
}

/// A log directory, with the state that its logs do not use.
pub(crate) struct ManagedDir {
    pub(crate) dir: Arc<LogDir>,
    /// Released at shutdown.
    pub(crate) lock: Mutex<Option<Box<dyn DiskLock>>>,
    /// The generations of the journals to delete after the next checkpoint.
    pub(crate) old_journals: Mutex<Vec<u64>>,
    /// Whether the last checkpoint failed because the disk was full.
    pub(crate) was_disk_full: AtomicBool,
    /// The size of the last checkpoint, whether or not it was written.
    pub(crate) checkpoint_bytes: AtomicU64,
    /// `None` if the next checkpoint must be a full one. Held while a checkpoint is written.
    pub(crate) deltas: Mutex<Option<DeltaFile>>,
    /// Held during a maintenance run.
    pub(crate) schedule: Mutex<DirSchedule>,
    pub(crate) job: Mutex<Job>,
    /// The last state of the logs that were missing at startup. Checkpoints keep it while they are, so that an older
    /// copy that is put back is seen to lack records.
    pub(crate) missing: Mutex<Vec<PartitionCheckpoint>>,
    /// The contents of the identity file, once it exists.
    identity: Mutex<Option<DirIdentity>>,
    /// Whether that file existed before this start.
    is_known: bool,
    /// Whether that file needs its next generation.
    is_generation_due: AtomicBool,
}

impl ManagedDir {
    pub(crate) fn new(dir: Arc<LogDir>, lock: Box<dyn DiskLock>, journals: Vec<u64>) -> Self {
        Self {
            dir,
            lock: Mutex::new(Some(lock)),
            old_journals: Mutex::new(journals),
            was_disk_full: AtomicBool::new(false),
            checkpoint_bytes: AtomicU64::new(0),
            deltas: Mutex::default(),
            schedule: Mutex::default(),
            job: Mutex::default(),
            missing: Mutex::default(),
            identity: Mutex::default(),
            is_known: false,
            is_generation_due: AtomicBool::new(true),
        }
    }

    /// Keeps the checkpointed state of a missing log, unless the journal shows that more than appends have followed.
    pub(crate) fn keep_missing(&self, state: Option<PartitionCheckpoint>, journal: &[JournalEntry]) {
        if journal.iter().all(|entry| entry.kind == JournalEntryKind::Append) {
            self.missing.lock().extend(state);
        }
    }
}

/// The log directories of a broker.
pub struct LogDirs {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) shared: Arc<Shared>,
    /// The directories that could be opened.
    pub(crate) managed: Vec<ManagedDir>,
    /// The same, in a form that logs can share.
    pub(crate) open: Arc<[Arc<LogDir>]>,
    /// The configured directories that could not be opened, with the reason.
    unusable: Vec<(PathBuf, Arc<str>)>,
    /// The ids that were last seen at those paths.
    unusable_ids: Vec<DirId>,
    /// The partitions with several copies, none of which is known to be current, and the error that says so.
    duplicates: Mutex<BTreeMap<TopicPartition, (LogError, Vec<Task>)>>,
    rules: Mutex<Arc<DirRules>>,
    cluster_id: Mutex<Option<String>>,
    /// The directories requested for partitions that have no log yet.
    preferred: Mutex<BTreeMap<TopicPartition, DirId>>,
    /// The partition that is being copied, with its target and the bytes so far.
    progress: Mutex<Option<(TopicPartition, DirId, u64)>>,
    full_change_count: AtomicU64,
    is_placement_incomplete: AtomicBool,
    was_blank: bool,
    were_closed: bool,
    /// Held while a temporary file has its name.
    temporary_name: Mutex<()>,
}

impl LogDirs {
    fn new(disk: Arc<dyn Disk>, shared: Arc<Shared>) -> Self {
        Self {
            disk,
            managed: Vec::new(),
            open: Arc::default(),
            unusable: Vec::new(),
            unusable_ids: Vec::new(),
            duplicates: Mutex::default(),
            rules: Mutex::default(),
            cluster_id: Mutex::new(shared.options.dirs.cluster_id.clone()),
            preferred: Mutex::default(),
            progress: Mutex::default(),
            full_change_count: AtomicU64::new(0),
            is_placement_incomplete: AtomicBool::new(false),
            was_blank: false,
            were_closed: true,
            temporary_name: Mutex::default(),
            shared,
        }
    }

    /// Whether the broker has several directories, or once had. Each then has an identity, and a failed or full one
    /// affects only its own replicas.
    pub fn are_several(&self) -> bool {
        self.shared.placement.has_several_dirs()
    }

    /// The directories that could be opened, each with whether it had an identity before this start.
    pub fn paths(&self) -> impl Iterator<Item = (&Path, bool)> {
        self.managed.iter().map(|it| (it.dir.path.as_path(), it.is_known))
    }

    /// Whether nothing on disk showed at startup which logs the broker has had.
    pub const fn was_blank(&self) -> bool {
        self.was_blank
    }

    /// Whether each directory with logs had the checkpoint of a graceful shutdown at startup, which gives their lengths.
    pub const fn were_closed(&self) -> bool {
        self.were_closed
    }

    pub(crate) fn online(&self) -> impl Iterator<Item = &Arc<LogDir>> {
        self.open.iter().filter(|dir| dir.check_online().is_ok())
    }

    /// Replaces the rules for new logs and moves.
    pub fn set_rules(&self, rules: DirRules) {
        *self.rules.lock() = Arc::new(rules);
    }

    fn rules(&self) -> Arc<DirRules> {
        Arc::clone(&self.rules.lock())
    }

    /// Sets the id of the cluster that the broker has joined. Maintenance writes it to the directories.
    pub fn set_cluster_id(&self, cluster_id: &str) {
        self.cluster_id.lock().get_or_insert_with(|| cluster_id.to_owned());
    }

    /// Sets the callback that runs after a directory has gone offline, or a log was moved or recovered late.
    /// Only the first call has an effect.
    pub fn set_waker(&self, wake: Box<dyn Fn() + Send + Sync>) {
        self.shared.dir_waker.get_or_init(|| wake);
    }

    /// Whether the broker cannot continue: no directory is online, or the disk with the placement has failed. Takes no
    /// lock.
    pub fn has_failed(&self) -> bool {
        let offline = || self.open.iter().filter(|dir| dir.check_online().is_err());
        offline().count() == self.open.len()
            || offline().any(|dir| self.shared.is_essential(&dir.path))
            || self.shared.placement.has_failed()
    }

    /// The online directories that the rules allow, even if they are cordoned.
    fn allowed(&self, rules: &DirRules) -> impl Iterator<Item = &Arc<LogDir>> {
        let count = if rules.is_first_only { 1 } else { usize::MAX };
        self.open.iter().take(count).filter(|dir| dir.check_online().is_ok())
    }

    /// Whether every online directory is cordoned.
    pub fn is_cordoned(&self) -> bool {
        let rules = self.rules();
        !rules.cordoned.is_empty() && self.allowed(&rules).all(|dir| rules.is_cordoned(&dir.path))
    }

    /// Records whether writes to a directory fail for lack of space. Returns whether that is a change.
    pub fn set_full(&self, path: &Path, is_full: bool) -> bool {
        let has_changed =
            self.at(path).is_some_and(|it| it.dir.is_full.swap(is_full, Ordering::AcqRel) != is_full);
        self.full_change_count.fetch_add(u64::from(has_changed), Ordering::AcqRel);
        has_changed
    }

    /// Whether every online directory is full.
    pub fn is_full(&self) -> bool {
        let rules = self.rules();
        let mut dirs = self.allowed(&rules).peekable();
        dirs.peek().is_some() && dirs.all(|dir| dir.is_full.load(Ordering::Acquire))
    }

    /// Whether a directory is open, and has not failed.
    pub fn is_online(&self, path: &Path) -> bool {
        self.at(path).is_some_and(|it| it.dir.check_online().is_ok())
    }

    fn at(&self, path: &Path) -> Option<&ManagedDir> {
        self.managed.iter().find(|managed_dir| managed_dir.dir.path == path)
    }

    /// Chooses the directory for a new log: the requested one, or else one with free space that has the fewest
    /// partitions of its topic, and then the fewest in all. A full or cordoned one is the last resort.
    pub(crate) fn choose(&self, partition: &TopicPartition) -> Result<Arc<LogDir>, LogError> {
        let first = self.open.first().ok_or(LogError::Closed)?;
        let (rules, preferred) = (self.rules(), self.preferred.lock().remove(partition));
        let rank = |dir: &&Arc<LogDir>| {
            let is_low =
                self.disk.space(&dir.path).is_ok_and(|it| it.usable_bytes < it.total_bytes / FREE_DIVISOR);
            let is_avoided = (dir.is_full.load(Ordering::Acquire), rules.is_cordoned(&dir.path));
            let table = self.shared.placement.table();
            let counts = (table.topic_count(&partition.topic, dir.id), table.counts().get(&dir.id).copied());
            (is_avoided, preferred != Some(dir.id), is_low, counts)
        };
        // Without a choice, the disk is not queried.
        let best =
            if self.are_several() { self.allowed(&rules).min_by_key(rank) } else { self.online().next() };
        best.map(Arc::clone).ok_or_else(|| first.check_online().err().unwrap_or(LogError::Closed))
    }
}

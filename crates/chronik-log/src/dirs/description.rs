//! Describes the log directories, for `DescribeLogDirs` and metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_disk::DiskSpace;
use chronik_types::TopicPartition;

use super::LogDirs;
use crate::Log;
use crate::dir::LogDir;

/// A directory is filling once less than a fifth of its disk, and less than this, is free.
const AMPLE_FREE_BYTES: u64 = 32 << 30;

/// One log directory as `DescribeLogDirs` shows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogDirDescription {
    /// The directory.
    pub path: PathBuf,
    /// Why it is offline, if it is.
    pub offline_reason: Option<Arc<str>>,
    /// The usable bytes on the directory's file system, or −1 if unknown.
    pub usable_bytes: i64,
    /// The size of the file system, or −1 if unknown.
    pub total_bytes: i64,
    /// See [`LogDirs::set_full`].
    pub is_full: bool,
    /// Whether it is cordoned.
    pub is_cordoned: bool,
    /// Its partitions with the bytes that each holds, including set-aside records, sorted.
    pub partitions: Vec<(TopicPartition, u64)>,
    /// The partitions that are being moved here.
    pub futures: Vec<FutureReplica>,
}

/// The copy of a partition that is being moved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FutureReplica {
    /// The partition.
    pub partition: TopicPartition,
    /// The bytes copied so far.
    pub size_bytes: u64,
    /// The offsets left to copy, estimated from the bytes.
    pub offset_lag: i64,
}

impl LogDirs {
    /// Describes each directory, with those of `logs` that it holds.
    pub fn describe(&self, logs: &[Arc<Log>]) -> Vec<LogDirDescription> {
        let rules = self.rules();
        let mut set_aside = BTreeMap::<_, u64>::new();
        for file in self.shared.set_aside.files() {
            let bytes = set_aside.entry((file.topic_id, file.partition)).or_default();
            *bytes = bytes.saturating_add(file.size_bytes);
        }
        let size_of = |log: &Log| {
            let set_aside = set_aside.get(&(log.topic_id(), log.partition.partition));
            log.size_bytes().saturating_add(set_aside.copied().unwrap_or(0))
        };
        let describe = |path: &Path, offline_reason: Option<Arc<str>>| LogDirDescription {
            path: path.to_owned(),
            offline_reason,
            usable_bytes: -1,
            total_bytes: -1,
            is_cordoned: rules.is_cordoned(path),
            ..LogDirDescription::default()
        };
        let open = self.open.iter().map(|dir| {
            let space = self.disk.space(&dir.path).ok();
            let bytes = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
            let own = logs.iter().filter(|log| Arc::ptr_eq(&log.dir, dir));
            LogDirDescription {
                usable_bytes: space.map_or(-1, |space| bytes(space.usable_bytes)),
                total_bytes: space.map_or(-1, |space| bytes(space.total_bytes)),
                is_full: dir.is_full.load(Ordering::Acquire),
                partitions: own.map(|log| (log.topic_partition().clone(), size_of(log))).collect(),
                futures: logs.iter().filter_map(|log| self.future_in(dir, log)).collect(),
                ..describe(&dir.path, dir.offline_reason())
            }
        });
        let unusable = self.unusable.iter().map(|(path, reason)| describe(path, Some(Arc::clone(reason))));
        open.chain(unusable).collect()
    }

    fn future_in(&self, dir: &Arc<LogDir>, log: &Log) -> Option<FutureReplica> {
        let entry = self.shared.placement.table().get(&log.partition)?;
        if entry.target != Some(dir.id) || Arc::ptr_eq(&log.dir, dir) {
            return None;
        }
        let size_bytes = match &*self.progress.lock() {
            Some((partition, target, bytes)) if *partition == log.partition && *target == dir.id => *bytes,
            Some(_) | None => 0,
        };
        let offset_count = i128::from(log.log_end_offset().get() - log.log_start_offset().get());
        let left = offset_count * i128::from(log.size_bytes().saturating_sub(size_bytes));
        let offset_lag = left.checked_div(log.size_bytes().into()).and_then(|lag| lag.try_into().ok());
        Some(FutureReplica {
            partition: log.partition.clone(),
            size_bytes,
            offset_lag: offset_lag.unwrap_or(0),
        })
    }

    /// The disk space of each online directory, if known.
    pub fn spaces(&self) -> impl Iterator<Item = (&Path, DiskSpace)> {
        self.online().filter_map(|dir| Some((dir.path.as_path(), self.disk.space(&dir.path).ok()?)))
    }

    /// The online directories that have little free space.
    pub fn filling(&self) -> Vec<&Path> {
        let spaces =
            self.spaces().filter(|(_, it)| it.usable_bytes < (it.total_bytes / 5).min(AMPLE_FREE_BYTES));
        spaces.map(|(dir, _)| dir).collect()
    }

    /// The directories that are no longer configured, but still have replicas that were not released.
    pub fn removed(&self) -> BTreeSet<PathBuf> {
        let is_configured =
            |path: &PathBuf| self.at(path).is_some() || self.unusable.iter().any(|(it, _)| it == path);
        let table = self.shared.placement.table();
        let paths = table.counts().keys().filter_map(|id| Some(&table.dirs().get(id)?.path));
        paths.filter(|path| !is_configured(path)).cloned().collect()
    }

    /// The directories that can no longer be written to, with the reason.
    pub fn offline(&self) -> Vec<(PathBuf, Arc<str>)> {
        let failed = self.open.iter().filter_map(|dir| Some((dir.path.clone(), dir.offline_reason()?)));
        failed.chain(self.unusable.iter().cloned()).collect()
    }
}

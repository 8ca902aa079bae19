//! The file that identifies a log directory of a broker with several.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::atomic::Ordering;

use chronik_disk::Disk;
use chronik_types::{NodeId, checked_text, with_checksum};

use super::placement::{DirId, KnownDir};
use super::{LogDirs, ManagedDir};
use crate::{LogError, LogFormat, names};

/// The contents of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DirIdentity {
    pub(super) id: DirId,
    pub(super) node: NodeId,
    /// `None` until the node has joined a cluster.
    pub(super) cluster: Option<String>,
    /// Rises at each start and graceful shutdown, so that an older copy of the directory has a lower one.
    pub(super) generation: u64,
    has_checksum: bool,
}

impl DirIdentity {
    /// Returns `None` if the file is missing or corrupt.
    pub(super) fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, LogError> {
        let path = dir.join(names::DIR_IDENTITY);
        match disk.read_file(&path) {
            Ok(contents) => Ok(Self::parse(&contents)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(source) => Err(LogError::io("read", &path, source)),
        }
    }

    fn parse(contents: &[u8]) -> Option<Self> {
        let text = checked_text(contents)?;
        let value = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        Some(Self {
            id: DirId(u128::from_str_radix(value("directory.id").filter(|id| id.len() == 32)?, 16).ok()?),
            node: NodeId(value("node.id")?.parse().ok()?),
            generation: value("generation")?.parse().ok()?,
            cluster: value("cluster.id").filter(|id| !id.is_empty()).map(str::to_owned),
            has_checksum: text.len() < contents.len(),
        })
    }

    pub(super) fn write(&self, disk: &dyn Disk, dir: &Path) -> Result<(), LogError> {
        let (path, cluster) = (dir.join(names::DIR_IDENTITY), self.cluster.as_deref().unwrap_or_default());
        let Self { id, node, generation, .. } = self;
        let text = format!(
            "version=1\ncluster.id={cluster}\nnode.id={node}\ndirectory.id={:032x}\ngeneration={generation}\n",
            id.0
        );
        let text = if self.has_checksum { with_checksum(&text) } else { text };
        disk.replace_file(&path, text.as_bytes()).map_err(|source| LogError::io("write", &path, source))
    }

    /// Fails if the directory belongs to another node or cluster.
    pub(super) fn check_owner(
        &self,
        dir: &Path,
        node: NodeId,
        cluster: Option<&str>,
    ) -> Result<(), LogError> {
        let owner = match self.cluster.as_deref().zip(cluster).filter(|(found, own)| found != own) {
            Some((found, _)) => format!("another cluster, {found}"),
            None if self.node != node => format!("node {}, but this is node {node}", self.node),
            None => return Ok(()),
        };
        Err(LogError::directory(format_args!(
            "log directory {} belongs to {owner}; mount this node's disk there, remove it from log.dirs, or empty it",
            dir.display()
        )))
    }
}

impl LogDirs {
    /// Takes one of several directories offline if a probe of it has failed, or if it is no longer the directory that
    /// was opened. Writes to open files would still succeed after it was removed or unmounted. Blocks on the disk.
    ///
    /// Returns whether the directory needs further checks.
    pub fn check(&self, path: &Path, probe_error: Option<io::Error>) -> bool {
        let Some(managed_dir) = self.identified().find(|it| it.dir.path == path) else { return false };
        let (dir, is_stored) = (&managed_dir.dir, managed_dir.identity.lock().is_some());
        let error = match (probe_error, DirIdentity::read(&*self.disk, path)) {
            (Some(source), _) => LogError::io("write to", path, source),
            (None, Err(error)) => error,
            (None, Ok(found)) if is_stored && found.as_ref().is_none_or(|found| found.id != dir.id) => {
                LogError::directory(format_args!(
                    "its file {} has disappeared or changed",
                    names::DIR_IDENTITY
                ))
            }
            (None, Ok(_)) => return true,
        };
        if !error.is_transient() {
            dir.take_offline(&error);
        }
        error.is_transient()
    }

    /// The online directories that have an identity file, or are to get one.
    fn identified(&self) -> impl Iterator<Item = &ManagedDir> {
        self.managed.iter().filter(|it| it.dir.id != DirId::SOLE && it.dir.check_online().is_ok())
    }

    /// Raises the generation of each directory, at a graceful shutdown.
    pub(crate) fn store_next_generation(&self) {
        self.managed.iter().for_each(|it| it.is_generation_due.store(true, Ordering::Release));
        self.store();
    }

    /// Writes the identity files and placement entries that are missing. Returns false if some have to wait.
    pub(crate) fn store(&self) -> bool {
        let (node, cluster) = (self.shared.options.dirs.node_id, self.cluster_id.lock().clone());
        let mut is_complete = true;
        for managed_dir in self.identified() {
            match self.store_identity(managed_dir, node, cluster.as_deref()) {
                Ok(()) => {}
                Err(error) if error.is_transient() => is_complete = false,
                Err(error) => managed_dir.dir.take_offline(&error),
            }
        }
        (!self.shared.placement.has_unwritten() || self.shared.sync_placement(None).is_ok()) && is_complete
    }

    fn store_identity(
        &self,
        managed_dir: &ManagedDir,
        node: NodeId,
        cluster: Option<&str>,
    ) -> Result<(), LogError> {
        let (dir, stored) = (&managed_dir.dir, managed_dir.identity.lock().clone());
        stored.as_ref().map_or(Ok(()), |stored| stored.check_owner(&dir.path, node, cluster))?;
        let stored_cluster = stored.as_ref().and_then(|stored| stored.cluster.as_deref());
        // A node that has lost its metadata does not know the format yet.
        let was_checked = stored.as_ref().is_some_and(|stored| stored.has_checksum);
        let has_checksum = was_checked || self.shared.format.includes(LogFormat::CheckedIds);
        if !managed_dir.is_generation_due.load(Ordering::Acquire)
            && was_checked == has_checksum
            && (stored_cluster.is_some() || cluster.is_none())
        {
            return Ok(());
        }
        let generation = stored.as_ref().map_or(0, |stored| stored.generation.saturating_add(1));
        let identity = DirIdentity {
            id: dir.id,
            node,
            cluster: cluster.or(stored_cluster).map(str::to_owned),
            generation,
            has_checksum,
        };
        identity.write(&*self.disk, &dir.path)?;
        *managed_dir.identity.lock() = Some(identity);
        managed_dir.is_generation_due.store(false, Ordering::Release);
        // Only now, so that the placement is never ahead of the directory.
        self.shared.place(|table| {
            if let Some(known) = table.dirs().get(&dir.id).cloned() {
                table.set_dir(dir.id, KnownDir { generation, ..known });
            }
        });
        Ok(())
    }
}

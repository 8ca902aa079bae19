//! The files and directories of the simulated disk. Each has a visible state, which reads return, and a durable state,
//! which survives a power loss.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Component, Path};

use super::{SECTOR_BYTES, SplitMix64};
use crate::DirEntry;

/// The largest file of the simulated disk: far above any test's need, far below the machine's memory.
const FILE_BYTES_MAX: usize = 1 << 30;

/// Identifies a file or directory across renames.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct InodeId(u64);

/// The root directory.
const ROOT: InodeId = InodeId(0);

/// The entries of a directory.
pub(super) type Names = BTreeMap<String, InodeId>;

#[derive(Clone, Debug)]
pub(super) enum Inode {
    File(File),
    /// The visible entries.
    Dir(Names),
}

/// A directory change that is not durable yet.
#[derive(Clone, Debug)]
struct NameChange {
    /// The entries to set (`Some`) or remove (`None`), with their directories. They are applied atomically.
    entries: Vec<(InodeId, String, Option<InodeId>)>,
}

impl NameChange {
    fn touches(&self, dirs: &BTreeSet<InodeId>) -> bool {
        self.entries.iter().any(|(dir, _, _)| dirs.contains(dir))
    }
}

/// All files and directories.
#[derive(Clone, Debug)]
pub(super) struct Tree {
    inodes: BTreeMap<InodeId, Inode>,
    /// The entries of each directory that are guaranteed to survive a power loss.
    durable_names: BTreeMap<InodeId, Names>,
    /// Later directory changes, oldest first.
    pending: Vec<NameChange>,
    next_id: u64,
}

impl Default for Tree {
    fn default() -> Self {
        Self {
            inodes: BTreeMap::from([(ROOT, Inode::Dir(Names::new()))]),
            durable_names: BTreeMap::new(),
            pending: Vec::new(),
            next_id: 1,
        }
    }
}

impl Tree {
    pub(super) fn lookup(&self, path: &Path) -> io::Result<InodeId> {
        let mut current = ROOT;
        for name in names(path)? {
            current = *self.names_of(current)?.get(&name).ok_or_else(|| not_found(path))?;
        }
        Ok(current)
    }

    pub(super) fn inode_mut(&mut self, id: InodeId) -> io::Result<&mut Inode> {
        self.inodes.get_mut(&id).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub(super) fn file_mut(&mut self, id: InodeId) -> io::Result<&mut File> {
        match self.inode_mut(id)? {
            Inode::File(file) => Ok(file),
            Inode::Dir(_) => Err(io::ErrorKind::IsADirectory.into()),
        }
    }

    pub(super) fn create_file(&mut self, path: &Path) -> io::Result<InodeId> {
        let (dir, name) = self.parent(path)?;
        let id = self.add(Inode::File(File::default()));
        self.change(vec![(dir, name, Some(id))])?;
        Ok(id)
    }

    pub(super) fn create_dir_all(&mut self, path: &Path) -> io::Result<()> {
        let mut current = ROOT;
        for name in names(path)? {
            current = if let Some(&id) = self.names_of(current)?.get(&name) {
                id
            } else {
                let id = self.add(Inode::Dir(Names::new()));
                self.change(vec![(current, name, Some(id))])?;
                id
            };
        }
        self.names_of(current).map(|_| ())
    }

    pub(super) fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let dir = self.lookup(path)?;
        let mut entries = Vec::new();
        for (name, id) in self.names_of(dir)? {
            entries.push(match self.inodes.get(id) {
                Some(Inode::File(file)) => {
                    DirEntry { name: name.clone(), is_dir: false, len_bytes: file.contents.len() as u64 }
                }
                Some(Inode::Dir(_)) | None => DirEntry { name: name.clone(), is_dir: true, len_bytes: 0 },
            });
        }
        Ok(entries)
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let moved = self.lookup(from)?;
        let (from_dir, from_name) = self.parent(from)?;
        let (to_dir, to_name) = self.parent(to)?;
        if let Ok(replaced) = self.lookup(to) {
            if replaced == moved {
                return Ok(());
            }
            if matches!(self.inode_mut(replaced)?, Inode::Dir(_)) {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
        }
        self.change(vec![(from_dir, from_name, None), (to_dir, to_name, Some(moved))])
    }

    pub(super) fn hard_link(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let id = self.lookup(from)?;
        self.file_mut(id)?;
        if self.lookup(to).is_ok() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let (dir, name) = self.parent(to)?;
        self.change(vec![(dir, name, Some(id))])
    }

    pub(super) fn remove_file(&mut self, path: &Path) -> io::Result<()> {
        let id = self.lookup(path)?;
        self.file_mut(id)?;
        let (dir, name) = self.parent(path)?;
        self.change(vec![(dir, name, None)])
    }

    pub(super) fn remove_dir_all(&mut self, path: &Path) -> io::Result<()> {
        let id = self.lookup(path)?;
        let (dir, name) = self.parent(path)?;
        // Remove entries one by one, innermost first, so that a power loss can interrupt the removal.
        let mut directories = vec![id];
        let mut position = 0;
        while let Some(&current) = directories.get(position) {
            for child in self.names_of(current)?.values() {
                if matches!(self.inodes.get(child), Some(Inode::Dir(_))) {
                    directories.push(*child);
                }
            }
            position += 1;
        }
        for current in directories.into_iter().rev() {
            let children: Vec<String> = self.names_of(current)?.keys().cloned().collect();
            for child in children {
                self.change(vec![(current, child, None)])?;
            }
        }
        self.change(vec![(dir, name, None)])
    }

    /// Makes the pending changes to a directory durable. As in a journaling file system, this includes earlier changes
    /// that share a directory with them.
    pub(super) fn sync_dir(&mut self, path: &Path) -> io::Result<()> {
        let dir = self.lookup(path)?;
        self.names_of(dir)?;
        let mut dirs = BTreeSet::from([dir]);
        let mut kept = Vec::new();
        let mut durable = Vec::new();
        for change in std::mem::take(&mut self.pending).into_iter().rev() {
            if change.touches(&dirs) {
                dirs.extend(change.entries.iter().map(|(touched, _, _)| *touched));
                durable.push(change);
            } else {
                kept.push(change);
            }
        }
        kept.reverse();
        self.pending = kept;
        for change in durable.into_iter().rev() {
            self.make_durable(change);
        }
        Ok(())
    }

    /// Makes all directory changes and data durable.
    pub(super) fn sync_all(&mut self) {
        for change in std::mem::take(&mut self.pending) {
            self.make_durable(change);
        }
        self.files_mut().for_each(File::sync);
    }

    /// Simulates a failed `syncfs`; see [`File::clear_dirty`].
    pub(super) fn clear_dirty(&mut self) {
        self.files_mut().for_each(File::clear_dirty);
    }

    fn files_mut(&mut self) -> impl Iterator<Item = &mut File> {
        self.inodes.values_mut().filter_map(|inode| match inode {
            Inode::File(file) => Some(file),
            Inode::Dir(_) => None,
        })
    }

    /// Keeps the durable state and a random part of the unsynced state.
    pub(super) fn lose_power(&mut self, random: &mut SplitMix64) {
        // Changes to one directory become durable in order: once one is lost, all later ones are lost too.
        let mut lost_dirs = BTreeSet::new();
        let halt_one_in = 2 + random.next() % 6;
        for change in std::mem::take(&mut self.pending) {
            if change.touches(&lost_dirs) || random.chance(halt_one_in) {
                lost_dirs.extend(change.entries.iter().map(|(dir, _, _)| *dir));
            } else {
                self.make_durable(change);
            }
        }
        for (id, inode) in &mut self.inodes {
            match inode {
                Inode::File(file) => file.lose_power(random),
                Inode::Dir(names) => *names = self.durable_names.get(id).cloned().unwrap_or_default(),
            }
        }
    }

    /// Returns a copy with only the durable state.
    pub(super) fn durable(&self) -> Self {
        let mut durable = self.clone();
        durable.pending.clear();
        for (id, inode) in &mut durable.inodes {
            match inode {
                Inode::File(file) => {
                    file.contents.clone_from(&file.durable);
                    file.reserved_bytes = file.durable_reserved_bytes;
                    file.dirty.clear();
                }
                Inode::Dir(names) => *names = self.durable_names.get(id).cloned().unwrap_or_default(),
            }
        }
        durable
    }

    /// Frees the inodes that are unreachable both now and after a power loss.
    pub(super) fn free_unreachable(&mut self) {
        let mut reachable = BTreeSet::from([ROOT]);
        let mut todo = vec![ROOT];
        while let Some(id) = todo.pop() {
            let mut children: Vec<InodeId> = Vec::new();
            if let Some(Inode::Dir(names)) = self.inodes.get(&id) {
                children.extend(names.values());
            }
            if let Some(names) = self.durable_names.get(&id) {
                children.extend(names.values());
            }
            for change in &self.pending {
                let of_this = change.entries.iter().filter(|(dir, _, _)| *dir == id);
                children.extend(of_this.filter_map(|(_, _, inode)| *inode));
            }
            todo.extend(children.into_iter().filter(|child| reachable.insert(*child)));
        }
        self.inodes.retain(|id, _| reachable.contains(id));
        self.durable_names.retain(|id, _| reachable.contains(id));
    }

    pub(super) fn used_bytes(&self) -> u64 {
        let mut used_bytes = 0_u64;
        let mut todo = vec![ROOT];
        while let Some(id) = todo.pop() {
            match self.inodes.get(&id) {
                Some(Inode::Dir(names)) => todo.extend(names.values()),
                Some(Inode::File(file)) => used_bytes += file.allocated_bytes(),
                None => {}
            }
        }
        used_bytes
    }

    /// Releases all reserved space.
    pub(super) fn release_reservations(&mut self) {
        for inode in self.inodes.values_mut() {
            if let Inode::File(file) = inode {
                (file.reserved_bytes, file.durable_reserved_bytes) = (0, 0);
            }
        }
    }

    /// Undoes all reversible corruption.
    pub(super) fn revert_corruption(&mut self) {
        for inode in self.inodes.values_mut() {
            if let Inode::File(file) = inode {
                file.flipped_bits.clear();
            }
        }
    }

    /// Whether any file has reversible corruption, including deleted files that a power loss could bring back.
    pub(super) fn has_reversible_corruption(&self) -> bool {
        self.inodes.values().any(|inode| matches!(inode, Inode::File(file) if !file.flipped_bits.is_empty()))
    }

    fn add(&mut self, inode: Inode) -> InodeId {
        let id = InodeId(self.next_id);
        self.next_id += 1;
        self.inodes.insert(id, inode);
        id
    }

    fn names_of(&self, id: InodeId) -> io::Result<&Names> {
        match self.inodes.get(&id) {
            Some(Inode::Dir(names)) => Ok(names),
            Some(Inode::File(_)) => Err(io::ErrorKind::NotADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    /// The directory that holds, or will hold, the last name of `path`.
    fn parent(&self, path: &Path) -> io::Result<(InodeId, String)> {
        let mut all = names(path)?;
        let Some(last) = all.pop() else {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the root has no name"));
        };
        let mut current = ROOT;
        for name in all {
            current = *self.names_of(current)?.get(&name).ok_or_else(|| not_found(path))?;
        }
        self.names_of(current)?;
        Ok((current, last))
    }

    /// Applies a change to the visible state and queues it as not yet durable.
    fn change(&mut self, entries: Vec<(InodeId, String, Option<InodeId>)>) -> io::Result<()> {
        for (dir, name, target) in &entries {
            let Inode::Dir(names) = self.inode_mut(*dir)? else {
                return Err(io::ErrorKind::NotADirectory.into());
            };
            match target {
                Some(id) => names.insert(name.clone(), *id),
                None => names.remove(name),
            };
        }
        self.pending.push(NameChange { entries });
        Ok(())
    }

    fn make_durable(&mut self, change: NameChange) {
        for (dir, name, target) in change.entries {
            let names = self.durable_names.entry(dir).or_default();
            match target {
                Some(id) => names.insert(name, id),
                None => names.remove(&name),
            };
        }
    }
}

/// A file's bytes.
#[derive(Clone, Debug, Default)]
pub(super) struct File {
    /// The visible contents.
    contents: Vec<u8>,
    /// The contents that are guaranteed to survive a power loss.
    durable: Vec<u8>,
    /// The sectors that the next sync will make durable.
    dirty: BTreeSet<usize>,
    /// Bit masks by position. Reads return these bits flipped until the byte is rewritten.
    flipped_bits: BTreeMap<usize, u8>,
    /// The length up to which space is reserved. It matters only if it exceeds the file's length.
    reserved_bytes: u64,
    /// The reservation that is guaranteed to survive a power loss.
    durable_reserved_bytes: u64,
}

impl File {
    pub(super) fn contents(&self) -> &[u8] {
        &self.contents
    }

    /// The disk space that the file occupies, including its reservation.
    pub(super) fn allocated_bytes(&self) -> u64 {
        self.reserved_bytes.max(self.contents.len() as u64)
    }

    /// Reserves space for the file to grow to `len_bytes`.
    pub(super) fn reserve(&mut self, len_bytes: u64) {
        self.reserved_bytes = self.reserved_bytes.max(len_bytes);
    }

    /// Reads the visible contents at `start` into `buffer`, and returns the number of bytes read.
    pub(super) fn read(&self, buffer: &mut [u8], start: usize) -> usize {
        let available = self.contents.get(start..).unwrap_or_default();
        let count = available.len().min(buffer.len());
        for (target, source) in buffer.iter_mut().zip(available) {
            *target = *source;
        }
        for (position, mask) in self.flipped_bits.range(start..start.saturating_add(count)) {
            if let Some(byte) = buffer.get_mut(position - start) {
                *byte ^= mask;
            }
        }
        count
    }

    pub(super) fn write(&mut self, bytes: &[u8], start: usize) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        let end = start.checked_add(bytes.len()).filter(|end| *end <= FILE_BYTES_MAX);
        let end = end.ok_or_else(|| io::Error::from(io::ErrorKind::FileTooLarge))?;
        let old_len = self.contents.len();
        if old_len < end {
            self.contents.resize(end, 0);
        }
        if let Some(target) = self.contents.get_mut(start..end) {
            target.copy_from_slice(bytes);
        }
        self.flipped_bits.retain(|position, _| !(start..end).contains(position));
        // A gap between the old end and the write is dirty too.
        self.mark_dirty(start.min(old_len), end);
        Ok(())
    }

    pub(super) fn truncate(&mut self, len: usize) -> io::Result<()> {
        if len > FILE_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let old_len = self.contents.len();
        self.contents.resize(len, 0);
        if len <= old_len {
            self.reserved_bytes = 0;
        }
        self.flipped_bits.retain(|position, _| *position < len);
        self.mark_dirty(len.min(old_len), len.max(old_len));
        Ok(())
    }

    pub(super) fn sync(&mut self) {
        self.durable.resize(self.contents.len(), 0);
        self.durable_reserved_bytes = self.reserved_bytes;
        for sector in std::mem::take(&mut self.dirty) {
            copy_sector(&mut self.durable, &self.contents, sector);
        }
    }

    /// Simulates a failed sync: reads still return the data, but no later sync writes it.
    pub(super) fn clear_dirty(&mut self) {
        self.dirty.clear();
    }

    fn lose_power(&mut self, random: &mut SplitMix64) {
        let (durable_len, seen_len) = (self.durable.len(), self.contents.len());
        let len = match random.next() % 3 {
            0 => durable_len,
            1 => seen_len,
            _ => {
                let shortest = durable_len.min(seen_len);
                let span = durable_len.abs_diff(seen_len) as u64;
                shortest + usize::try_from(random.next() % (span + 1)).unwrap_or_default()
            }
        };
        self.durable.resize(len, 0);
        let keep_one_in = 1 + random.next() % 3;
        for sector in std::mem::take(&mut self.dirty) {
            if random.chance(keep_one_in) {
                copy_sector(&mut self.durable, &self.contents, sector);
            }
        }
        self.contents = self.durable.clone();
        self.flipped_bits.retain(|position, _| *position < len);
        if self.reserved_bytes != self.durable_reserved_bytes && random.chance(2) {
            self.reserved_bytes = self.durable_reserved_bytes;
        }
        self.durable_reserved_bytes = self.reserved_bytes;
    }

    pub(super) fn corrupt(&mut self, position: usize, mask: u8) -> io::Result<()> {
        let byte = self.contents.get_mut(position);
        *byte.ok_or_else(|| io::Error::from(io::ErrorKind::InvalidInput))? ^= mask;
        if let Some(byte) = self.durable.get_mut(position) {
            *byte ^= mask;
        }
        Ok(())
    }

    pub(super) fn corrupt_reversibly(&mut self, position: usize, mask: u8) -> io::Result<()> {
        if self.contents.len() <= position {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        self.flipped_bits.insert(position, mask);
        Ok(())
    }

    fn mark_dirty(&mut self, start: usize, end: usize) {
        self.dirty.extend(start / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES));
    }
}

/// Copies the part of a sector that is within both slices.
fn copy_sector(target: &mut [u8], source: &[u8], sector: usize) {
    let start = sector.saturating_mul(SECTOR_BYTES);
    let end = start.saturating_add(SECTOR_BYTES).min(target.len()).min(source.len());
    if let (Some(target), Some(source)) = (target.get_mut(start..end), source.get(start..end)) {
        target.copy_from_slice(source);
    }
}

/// Splits a path into its components. Absolute and relative paths are equivalent here.
fn names(path: &Path) -> io::Result<Vec<String>> {
    let mut found = Vec::new();
    for component in path.components() {
        match component {
            Component::RootDir | Component::CurDir => {}
            Component::Normal(name) => found.push(name.to_string_lossy().into_owned()),
            Component::ParentDir | Component::Prefix(_) => {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidInput,
                    format!("{}: the simulated disk does not support \"..\"", path.display()),
                ));
            }
        }
    }
    Ok(found)
}

fn not_found(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{}: no such file or directory", path.display()))
}

//! An in-memory disk that simulates the worst behaviour of a real one. A power loss drops unsynced sectors and
//! directory changes, writes tear, failed syncs discard dirty data, the disk fills up, and bits flip.
//!
//! All randomness comes from seeds, so a failing run can be replayed. A [`SimDisk`] is a handle: its clones share one
//! disk. A crash invalidates all open file handles.

mod tree;

use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::{DirEntry, Disk, DiskFile, DiskLock, DiskSpace, FileSystem, OpenMode};
use tree::{Inode, InodeId, Tree};

/// The unit that a disk writes atomically.
pub const SECTOR_BYTES: usize = 512;

/// The size that [`Disk::space`] reports if no capacity is set.
const UNLIMITED_BYTES: u64 = 1 << 50;

/// Linux error numbers, so that callers see the same errors as from a real disk.
const EIO: i32 = 5;
const EBADF: i32 = 9;
const ENOSPC: i32 = 28;

/// The kind of crash to simulate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// The process dies but the kernel keeps running, so all written data and directory changes survive.
    Process,
    /// The power fails, and a random part of the unsynced state is lost.
    PowerLoss {
        /// Decides which sectors, lengths and names survive.
        seed: u64,
    },
}

/// The operations into which a fault can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Opening a file, creating it or not.
    Open,
    /// Creating a directory.
    CreateDir,
    /// Listing a directory.
    ReadDir,
    /// Renaming or linking.
    Rename,
    /// Removing a file or a directory.
    Remove,
    /// Syncing a directory.
    SyncDir,
    /// Reading from a file.
    Read,
    /// Writing to a file.
    Write,
    /// Setting a file's length.
    Truncate,
    /// Reserving disk space for a file.
    Reserve,
    /// Syncing a file.
    Sync,
    /// Syncing a whole file system.
    SyncAll,
}

impl Operation {
    /// Whether the operation can change the state after a crash. Only such operations are counted.
    const fn changes_disk(self) -> bool {
        match self {
            Self::Open | Self::ReadDir | Self::Read | Self::Reserve => false,
            Self::CreateDir
            | Self::Rename
            | Self::Remove
            | Self::SyncDir
            | Self::Write
            | Self::Truncate
            | Self::Sync
            | Self::SyncAll => true,
        }
    }
}

/// An injected fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The operation fails with EIO and changes nothing, except that a failed sync marks the unsynced bytes as
    /// clean: no later sync makes them durable (Rebello et al., "Can Applications Recover from fsync Failures?",
    /// USENIX ATC 2020).
    Io,
    /// The operation fails with ENOSPC and changes nothing.
    NoSpace,
    /// A write stores only its first `written_bytes` and fails with EIO.
    Torn {
        /// The number of bytes that reach the file.
        written_bytes: usize,
    },
    /// A read or write succeeds with one bit of its byte at `position_bytes` (modulo its length) inverted.
    FlipBit {
        /// Which byte of the transfer.
        position_bytes: usize,
        /// Which bit of the byte, 0 to 7.
        bit: u8,
    },
}

/// Specifies which operations get a fault.
#[derive(Clone, Debug)]
pub struct FaultRule {
    /// The kind of operation.
    pub operation: Operation,
    /// Matches only paths that contain this string. The empty string matches every path.
    pub path_contains: String,
    /// How many matching operations pass before the first fault.
    pub skip_count: u64,
    /// How many matching operations fail after that.
    pub fault_count: u64,
    /// The fault to inject.
    pub fault: Fault,
}

impl FaultRule {
    /// Injects `fault` into the next `operation` on a path that contains `path_contains`.
    pub fn once(operation: Operation, path_contains: impl Into<String>, fault: Fault) -> Self {
        Self { operation, path_contains: path_contains.into(), skip_count: 0, fault_count: 1, fault }
    }

    /// Injects `fault` into every `operation` on a path that contains `path_contains`, until the rules are cleared.
    pub fn always(operation: Operation, path_contains: impl Into<String>, fault: Fault) -> Self {
        Self { operation, path_contains: path_contains.into(), skip_count: 0, fault_count: u64::MAX, fault }
    }

    /// Lets the first `skip_count` matching operations succeed.
    #[must_use]
    pub fn after(mut self, skip_count: u64) -> Self {
        self.skip_count = skip_count;
        self
    }
}

/// An in-memory disk that simulates crashes and faults. Clones share the same disk.
#[derive(Clone, Default)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    tree: Tree,
    /// Incremented by every crash, which invalidates the handles of earlier generations.
    generation: u64,
    rules: Vec<FaultRule>,
    capacity_bytes: Option<u64>,
    /// Simulates a file system that cannot reserve space.
    are_reservations_disabled: bool,
    /// Paths of held locks.
    locks: BTreeSet<PathBuf>,
    /// Operations that changed the disk so far.
    operation_count: u64,
    /// How many of those were syncs.
    sync_count: u64,
    /// File and file system syncs that failed because of an injected fault.
    failed_sync_count: u64,
    /// The disk stops when `operation_count` reaches this.
    stop_at: Option<u64>,
    /// All operations fail until the next crash.
    stopped: bool,
}

impl SimDisk {
    /// An empty disk without faults or limits.
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a crash and restart. Invalidates all handles and locks, and drops the data that `crash` loses. Fault
    /// rules and the capacity stay, and a stopped disk works again.
    pub fn crash(&self, crash: Crash) {
        let mut state = self.state.lock();
        state.generation += 1;
        state.locks.clear();
        state.stopped = false;
        state.stop_at = None;
        match crash {
            Crash::Process => {}
            Crash::PowerLoss { seed } => state.tree.lose_power(&mut SplitMix64(seed)),
        }
        state.tree.free_unreachable();
    }

    /// Returns a new disk with only the state that is guaranteed to be durable. Checkers verify durability guarantees
    /// against it.
    #[must_use]
    pub fn durable_copy(&self) -> Self {
        let tree = self.state.lock().tree.durable();
        Self { state: Arc::new(Mutex::new(State { tree, ..State::default() })) }
    }

    /// Adds a fault rule. If several rules match an operation, the first that is due applies, and all of them count the
    /// operation.
    pub fn inject(&self, rule: FaultRule) {
        self.state.lock().rules.push(rule);
    }

    /// Removes all fault rules.
    pub fn clear_faults(&self) {
        self.state.lock().rules.clear();
    }

    /// Limits the total size of all files. A write beyond the limit fills the disk and fails with ENOSPC.
    pub fn set_capacity_bytes(&self, capacity_bytes: Option<u64>) {
        self.state.lock().capacity_bytes = capacity_bytes;
    }

    /// Simulates a file system that cannot reserve space, and drops existing reservations.
    pub fn disable_reservations(&self) {
        let mut state = self.state.lock();
        state.are_reservations_disabled = true;
        state.tree.release_reservations();
    }

    /// The number of operations that changed, or tried to change, the state after a crash.
    pub fn operation_count(&self) -> u64 {
        self.state.lock().operation_count
    }

    /// The number of file and directory syncs, which are the slow operations on a real disk.
    pub fn sync_count(&self) -> u64 {
        self.state.lock().sync_count
    }

    /// The number of file syncs that failed because of an injected fault.
    pub fn failed_sync_count(&self) -> u64 {
        self.state.lock().failed_sync_count
    }

    /// Allows `count` more modifying operations and fails all later ones, until [`SimDisk::crash`]. If the first to
    /// fail is a write, it is torn, as if the process had been killed during it.
    pub fn stop_after(&self, count: u64) {
        let mut state = self.state.lock();
        state.stop_at = Some(state.operation_count.saturating_add(count));
    }

    /// Flips bits of a stored byte, both in the visible and in the durable contents.
    pub fn corrupt(&self, path: &Path, offset_bytes: u64, mask: u8) -> io::Result<()> {
        let mut state = self.state.lock();
        let id = state.tree.lookup(path)?;
        let Inode::File(file) = state.tree.inode_mut(id)? else {
            return Err(io::ErrorKind::IsADirectory.into());
        };
        file.corrupt(usize_from(offset_bytes)?, mask)
    }

    /// Makes reads return flipped bits for a stored byte, until the byte is rewritten or [`SimDisk::revert_corruption`]
    /// is called.
    pub fn corrupt_reversibly(&self, path: &Path, offset_bytes: u64, mask: u8) -> io::Result<()> {
        let mut state = self.state.lock();
        let id = state.tree.lookup(path)?;
        state.tree.file_mut(id)?.corrupt_reversibly(usize_from(offset_bytes)?, mask)
    }

    /// Undoes all reversible corruption.
    pub fn revert_corruption(&self) {
        self.state.lock().tree.revert_corruption();
    }

    /// Whether any reversibly corrupted byte has not been rewritten yet.
    pub fn has_reversible_corruption(&self) -> bool {
        self.state.lock().tree.has_reversible_corruption()
    }

    /// The bytes stored in files or reserved for them.
    pub fn used_bytes(&self) -> u64 {
        self.state.lock().tree.used_bytes()
    }
}

impl State {
    /// Counts an operation and returns the fault to inject, if any.
    fn begin(&mut self, operation: Operation, path: &Path) -> io::Result<Option<Fault>> {
        if self.stopped {
            return Err(stopped());
        }
        if operation.changes_disk() {
            if self.stop_at.is_some_and(|stop_at| stop_at <= self.operation_count) {
                self.stopped = true;
                if operation == Operation::Write {
                    // The torn length depends only on the stop position, so runs are reproducible.
                    let seed = self.operation_count;
                    let written_bytes = usize_from(SplitMix64(seed).next() % 8192)?;
                    return Ok(Some(Fault::Torn { written_bytes }));
                }
                return Err(stopped());
            }
            self.operation_count += 1;
            if matches!(operation, Operation::Sync | Operation::SyncDir | Operation::SyncAll) {
                self.sync_count += 1;
            }
        }
        let path = path.to_string_lossy();
        let mut fault = None;
        for rule in &mut self.rules {
            if rule.operation != operation || !path.contains(&rule.path_contains) {
                continue;
            }
            if rule.skip_count > 0 {
                rule.skip_count -= 1;
            } else if rule.fault_count > 0 && fault.is_none() {
                rule.fault_count -= 1;
                fault = Some(rule.fault);
            }
        }
        Ok(fault)
    }

    /// Like [`State::begin`], for operations that either succeed or fail completely.
    fn begin_name(&mut self, operation: Operation, path: &Path) -> io::Result<()> {
        match self.begin(operation, path)? {
            None => Ok(()),
            Some(Fault::NoSpace) => Err(io::Error::from_raw_os_error(ENOSPC)),
            Some(Fault::Io | Fault::Torn { .. } | Fault::FlipBit { .. }) => {
                Err(io::Error::from_raw_os_error(EIO))
            }
        }
    }

    /// How many of `wanted_bytes` at `offset_bytes` fit on the disk, for a file that already occupies
    /// `allocated_bytes`.
    fn fitting_bytes(
        &self,
        allocated_bytes: u64,
        offset_bytes: u64,
        wanted_bytes: usize,
    ) -> io::Result<usize> {
        let Some(capacity_bytes) = self.capacity_bytes else {
            return Ok(wanted_bytes);
        };
        let free_bytes = capacity_bytes.saturating_sub(self.tree.used_bytes());
        let end_max = allocated_bytes.saturating_add(free_bytes);
        Ok(wanted_bytes.min(usize_from(end_max.saturating_sub(offset_bytes))?))
    }
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.state.lock();
        state.begin_name(Operation::Open, path)?;
        let inode = match (state.tree.lookup(path), mode) {
            (Ok(_), OpenMode::CreateNew) => return Err(io::ErrorKind::AlreadyExists.into()),
            (Ok(id), OpenMode::Read | OpenMode::ReadWrite | OpenMode::Create) => id,
            (Err(error), OpenMode::Create | OpenMode::CreateNew)
                if error.kind() == io::ErrorKind::NotFound =>
            {
                // Creating a file modifies the disk; opening an existing one does not.
                if state.stop_at.is_some_and(|stop_at| stop_at <= state.operation_count) {
                    state.stopped = true;
                    return Err(stopped());
                }
                state.operation_count += 1;
                state.tree.create_file(path)?
            }
            (Err(error), _) => return Err(error),
        };
        if matches!(state.tree.inode_mut(inode)?, Inode::Dir(_)) {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        Ok(Arc::new(SimFile {
            disk: self.clone(),
            path: path.to_owned(),
            inode,
            generation: state.generation,
            writable: mode != OpenMode::Read,
        }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.begin_name(Operation::CreateDir, path)?;
        state.tree.create_dir_all(path)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let mut state = self.state.lock();
        state.begin_name(Operation::ReadDir, path)?;
        state.tree.read_dir(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.begin_name(Operation::Rename, from)?;
        state.tree.rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.begin_name(Operation::Rename, from)?;
        state.tree.hard_link(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.begin_name(Operation::Remove, path)?;
        state.tree.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.begin_name(Operation::Remove, path)?;
        state.tree.remove_dir_all(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.state.lock();
        if state.stopped {
            return Err(stopped());
        }
        match state.tree.lookup(path) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.begin_name(Operation::SyncDir, path)?;
        state.tree.sync_dir(path)
    }

    fn file_system(&self, path: &Path) -> io::Result<Arc<dyn FileSystem>> {
        let generation = self.state.lock().generation;
        Ok(Arc::new(SimFileSystem { disk: self.clone(), path: path.to_owned(), generation }))
    }

    fn space(&self, _path: &Path) -> io::Result<DiskSpace> {
        let state = self.state.lock();
        let total_bytes = state.capacity_bytes.unwrap_or(UNLIMITED_BYTES);
        Ok(DiskSpace { usable_bytes: total_bytes.saturating_sub(state.tree.used_bytes()), total_bytes })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        // The lock's file exists afterwards, as on a real disk.
        self.open(path, OpenMode::Create)?;
        let mut state = self.state.lock();
        if !state.locks.insert(path.to_owned()) {
            return Err(io::Error::new(
                io::ErrorKind::WouldBlock,
                format!("{} is locked by another process", path.display()),
            ));
        }
        Ok(Box::new(SimLock { disk: self.clone(), path: path.to_owned(), generation: state.generation }))
    }
}

struct SimLock {
    disk: SimDisk,
    path: PathBuf,
    generation: u64,
}

impl DiskLock for SimLock {}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut state = self.disk.state.lock();
        if state.generation == self.generation {
            state.locks.remove(&self.path);
        }
    }
}

struct SimFileSystem {
    disk: SimDisk,
    path: PathBuf,
    generation: u64,
}

impl FileSystem for SimFileSystem {
    fn sync(&self) -> io::Result<()> {
        let mut state = self.disk.state.lock();
        if state.generation != self.generation {
            return Err(io::Error::other("the file system handle was opened before a simulated crash"));
        }
        let outcome = state.begin_name(Operation::SyncAll, &self.path);
        if outcome.is_ok() {
            state.tree.sync_all();
        } else if !state.stopped {
            state.failed_sync_count += 1;
            // As for a single file, the kernel reports the failure once and marks the pages clean.
            state.tree.clear_dirty();
        }
        outcome
    }
}

struct SimFile {
    disk: SimDisk,
    path: PathBuf,
    inode: InodeId,
    generation: u64,
    writable: bool,
}

impl SimFile {
    /// Runs `work` on the disk's state, unless a crash has invalidated this handle.
    fn with_state<R>(&self, work: impl FnOnce(&mut State) -> io::Result<R>) -> io::Result<R> {
        let mut state = self.disk.state.lock();
        if state.generation != self.generation {
            return Err(io::Error::other(format!(
                "{}: the file was opened before a simulated crash",
                self.path.display()
            )));
        }
        work(&mut state)
    }

    fn check_writable(&self) -> io::Result<()> {
        if self.writable { Ok(()) } else { Err(io::Error::from_raw_os_error(EBADF)) }
    }
}

impl DiskFile for SimFile {
    fn read_at(&self, buffer: &mut [u8], offset_bytes: u64) -> io::Result<usize> {
        self.with_state(|state| {
            let fault = state.begin(Operation::Read, &self.path)?;
            let count = state.tree.file_mut(self.inode)?.read(buffer, usize_from(offset_bytes)?);
            match fault {
                None => Ok(count),
                Some(Fault::FlipBit { position_bytes, bit }) => {
                    flip_bit(&mut buffer[..count], position_bytes, bit);
                    Ok(count)
                }
                Some(Fault::Io | Fault::NoSpace | Fault::Torn { .. }) => {
                    Err(io::Error::from_raw_os_error(EIO))
                }
            }
        })
    }

    fn write_all_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
        self.check_writable()?;
        self.with_state(|state| {
            let fault = state.begin(Operation::Write, &self.path)?;
            let stopped_now = state.stopped;
            let start = usize_from(offset_bytes)?;
            let allocated_bytes = state.tree.file_mut(self.inode)?.allocated_bytes();
            let fitting = state.fitting_bytes(allocated_bytes, offset_bytes, bytes.len())?;
            let file = state.tree.file_mut(self.inode)?;
            match fault {
                None => file.write(&bytes[..fitting], start)?,
                Some(Fault::FlipBit { position_bytes, bit }) => {
                    let mut flipped = bytes[..fitting].to_vec();
                    flip_bit(&mut flipped, position_bytes, bit);
                    file.write(&flipped, start)?;
                }
                Some(Fault::Io) => return Err(io::Error::from_raw_os_error(EIO)),
                Some(Fault::NoSpace) => return Err(io::Error::from_raw_os_error(ENOSPC)),
                Some(Fault::Torn { written_bytes }) => {
                    file.write(&bytes[..fitting.min(written_bytes)], start)?;
                    return Err(if stopped_now { stopped() } else { io::Error::from_raw_os_error(EIO) });
                }
            }
            if fitting < bytes.len() { Err(io::Error::from_raw_os_error(ENOSPC)) } else { Ok(()) }
        })
    }

    fn write_all_vectored_at(&self, slices: &mut [IoSlice<'_>], offset_bytes: u64) -> io::Result<()> {
        let joined: Vec<u8> = slices.iter().flat_map(|slice| slice.iter().copied()).collect();
        self.write_all_at(&joined, offset_bytes)
    }

    fn truncate(&self, len_bytes: u64) -> io::Result<()> {
        self.check_writable()?;
        self.with_state(|state| {
            state.begin_name(Operation::Truncate, &self.path)?;
            state.tree.file_mut(self.inode)?.truncate(usize_from(len_bytes)?)
        })
    }

    fn reserve(&self, len_bytes: u64) -> io::Result<()> {
        self.check_writable()?;
        self.with_state(|state| {
            state.begin_name(Operation::Reserve, &self.path)?;
            let allocated_bytes = state.tree.file_mut(self.inode)?.allocated_bytes();
            let wanted_bytes = usize_from(len_bytes)?;
            if state.are_reservations_disabled {
                Ok(())
            } else if state.fitting_bytes(allocated_bytes, 0, wanted_bytes)? < wanted_bytes {
                Err(io::Error::from_raw_os_error(ENOSPC))
            } else {
                state.tree.file_mut(self.inode)?.reserve(len_bytes);
                Ok(())
            }
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        self.with_state(|state| {
            let outcome = state.begin_name(Operation::Sync, &self.path);
            let stopped_now = state.stopped;
            if outcome.is_err() && !stopped_now {
                state.failed_sync_count += 1;
            }
            let file = state.tree.file_mut(self.inode)?;
            match outcome {
                Ok(()) => file.sync(),
                // The kernel reports the failure once and marks the pages clean.
                Err(_) if !stopped_now => file.clear_dirty(),
                Err(_) => {}
            }
            outcome
        })
    }

    fn len_bytes(&self) -> io::Result<u64> {
        self.with_state(|state| {
            if state.stopped {
                return Err(stopped());
            }
            Ok(state.tree.file_mut(self.inode)?.contents().len() as u64)
        })
    }
}

/// Steele, Lea and Flood's `SplitMix64`: small, and good enough to choose the data that a crash loses.
struct SplitMix64(u64);

impl SplitMix64 {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// True once in `one_in` draws.
    fn chance(&mut self, one_in: u64) -> bool {
        self.next().is_multiple_of(one_in)
    }
}

fn flip_bit(bytes: &mut [u8], position_bytes: usize, bit: u8) {
    if let Some(position) = position_bytes.checked_rem(bytes.len())
        && let Some(byte) = bytes.get_mut(position)
    {
        *byte ^= 1 << (bit % 8);
    }
}

fn stopped() -> io::Error {
    io::Error::other("the simulated machine has stopped")
}

fn usize_from(value: u64) -> io::Result<usize> {
    usize::try_from(value).map_err(io::Error::other)
}

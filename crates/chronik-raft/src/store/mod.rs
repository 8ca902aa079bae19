//! Raft's durable state: one directory with a snapshot and the write-ahead log that follows it.
//!
//! The snapshot and the entries since it are also kept in memory, with a few earlier ones for slow followers, so the
//! files are read only at startup. Entries are staged in memory first, and are durable once their [`Write`] has run.

mod error;
mod recovery;
mod snapshot_file;
mod state_files;
mod wal;
mod write;

use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{BufMut, Bytes, BytesMut};
use chronik_disk::Disk;
use chronik_metadata::MetadataImage;
use chronik_types::{DiskId, LogIndex, NodeId, Term, invariant};
use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::wire::{self, Reader, WireError};
pub use error::StoreError;
use snapshot_file::SnapshotFile;
pub(crate) use state_files::REJOIN_INDEX_UNKNOWN;
use state_files::REJOINING;
use wal::Wal;
use write::{Change, NewLog, Replacement};
pub(crate) use write::{Write, Written};

/// The maximum size of the entries kept before a snapshot. Sending more would cost more than a typical cluster's
/// snapshot.
const RETAINED_BYTES_MAX: usize = 1 << 20;

/// Every cluster starts from an empty snapshot at this index, with the initial voters. A node that joins later starts
/// before it, which makes the leader send it a snapshot.
pub(crate) const BOOTSTRAP_INDEX: u64 = 1;
const BOOTSTRAP_TERM: u64 = 1;

/// The size of an entry, excluding its data.
const ENTRY_OVERHEAD_BYTES: usize = 32;

/// The record types in a frame of the write-ahead log.
const RECORD_BASE: u8 = 1;
const RECORD_HARD_STATE: u8 = 2;
const RECORD_ENTRY: u8 = 3;
/// The voters that the node was first started with.
const RECORD_VOTERS: u8 = 4;
/// The cluster that the node belongs to.
const RECORD_CLUSTER: u8 = 5;

/// The index and term of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LogPosition {
    index: u64,
    term: u64,
}

/// Raft's durable state.
pub(crate) struct LogStore {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    raft_id: u64,
    /// `None` until a new node's first write, and while a [`Write`] has it.
    wal: Option<Wal>,
    wal_bytes: u64,
    next_sequence: u64,
    /// The entry before the first one that is kept.
    base: LogPosition,
    entries: VecDeque<Entry>,
    /// The last entry in the snapshot; not before `base`.
    snapshot: LogPosition,
    /// Whether the snapshot has a file. The bootstrap snapshot has none.
    snapshot_in_file: bool,
    snapshot_data: Bytes,
    snapshot_conf_state: ConfState,
    hard_state: HardState,
    /// The voters that this node was first started with; `None` if an older build created the directory.
    first_voters: Option<Vec<u64>>,
    /// The cluster that this node belongs to, once it is known.
    cluster_id: Option<Arc<str>>,
    /// Whether the cluster id has yet to be persisted.
    cluster_id_unwritten: bool,
    /// See [`LogStore::rejoining_up_to`].
    rejoining_up_to: Option<u64>,
    /// Whether the rejoin file has yet to be written because the disk was full.
    rejoining_unwritten: bool,
    /// See [`LogStore::disk_id`].
    disk_id: DiskId,
    recovery: recovery::RecoveryState,
    /// Whether a node needs a snapshot whose configuration includes it, and the current one does not.
    is_snapshot_wanted: AtomicBool,
}

/// Whether this is the name of a file in the metadata log's directory, including temporary files.
pub fn is_store_file(name: &str) -> bool {
    let name = name.strip_suffix(".tmp").unwrap_or(name);
    state_files::is_name(name) || snapshot_file::is_name(name) || wal::sequence_of(name).is_some()
}

/// A node's raft id. Raft reserves 0, which is a legal node id.
pub(crate) fn raft_id(node: NodeId) -> u64 {
    u64::from(node.get().unsigned_abs()).saturating_add(1)
}

fn sorted_ids(nodes: &[NodeId]) -> Vec<u64> {
    let ids: BTreeSet<u64> = nodes.iter().copied().map(raft_id).collect();
    ids.into_iter().collect()
}

/// Converts a raft id to a node id, if it is valid.
pub(crate) fn node_id(raft_id: u64) -> Option<NodeId> {
    i32::try_from(raft_id.checked_sub(1)?).ok().map(NodeId)
}

impl LogStore {
    /// Opens a node's directory and returns the image in its snapshot. A directory without a log belongs to a new node,
    /// which starts from the empty bootstrap snapshot with `voters`.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        node: NodeId,
        voters: &[NodeId],
    ) -> Result<(Self, MetadataImage), StoreError> {
        disk.create_dir_all(dir).map_err(|source| StoreError::io("create", dir, source))?;
        // An earlier process may have crashed between creating a file or writing a frame and syncing it. This node will
        // acknowledge everything that it finds, so make it durable first.
        if let Some(parent) = dir.parent() {
            disk.sync_dir(parent).map_err(|source| StoreError::io("sync", parent, source))?;
        }
        let mut store = Self::bootstrap(disk, dir, node, voters);
        let disk = Arc::clone(&store.disk);
        store.load_recovery()?;
        let listed = disk.read_dir(dir).map_err(|source| StoreError::io("list", dir, source))?;
        let names: BTreeSet<String> = listed.into_iter().map(|entry| entry.name).collect();
        let newest = names.iter().filter_map(|name| wal::sequence_of(name)).max();
        let Some(sequence) = newest else {
            // A rejoining node may crash between writing its first snapshot and the log that follows it.
            let orphan = names.iter().find(|name| snapshot_file::is_name(name));
            if let Some(orphan) = orphan.filter(|_| !names.contains(REJOINING)) {
                return Err(StoreError::LogMissing { snapshot: dir.join(orphan) });
            }
            store.rejoining_up_to = state_files::rejoin_index(&names);
            return Ok((store, Self::first_image()));
        };
        let (wal, frames) = Wal::open(disk.as_ref(), dir, sequence)?;
        let expected = sorted_ids(voters);
        disk.sync_dir(dir).map_err(|source| StoreError::io("sync", dir, source))?;
        store.rejoining_up_to = state_files::rejoin_index(&names);
        store.first_voters = None;
        store.next_sequence = sequence.saturating_add(1);
        for frame in frames {
            store.replay(&wal, frame.position_bytes, frame.payload)?;
        }
        // The peer list matters only until the cluster is bootstrapped; then the log defines the voters. A joining node
        // starts without a list.
        let is_bootstrapping = store.cluster_id.is_none() && !voters.is_empty();
        let is_other = |found: &&Vec<u64>| is_bootstrapping && !found.is_empty() && **found != expected;
        if let Some(found) = store.first_voters.as_ref().filter(is_other) {
            return Err(StoreError::OtherVoters {
                path: wal.path().to_owned(),
                found: found.iter().filter_map(|id| node_id(*id)).collect(),
                expected: expected.iter().filter_map(|id| node_id(*id)).collect(),
            });
        }
        if store.last_index() < store.hard_state.commit || store.snapshot.index < store.base.index {
            let reason = format!(
                "its commit index is {} and its snapshot index is {}, but it ends at entry {}",
                store.hard_state.commit,
                store.snapshot.index,
                store.last_index()
            );
            return Err(StoreError::Damaged { path: wal.path().to_owned(), position_bytes: 0, reason });
        }
        store.wal_bytes = wal.len_bytes();
        store.wal = Some(wal);
        let image = store.load_snapshot()?;
        // Entries are never durable before the snapshot that they follow. But the commit index is written lazily, and a
        // snapshot holds only committed entries.
        store.hard_state.commit = store.hard_state.commit.max(store.snapshot.index);
        let snapshot_name = snapshot_file::name(store.snapshot.index, store.snapshot_sequence());
        write::remove_leftovers(disk.as_ref(), dir, &names, sequence, &snapshot_name);
        store.end_recovery()?;
        Ok((store, image))
    }

    fn bootstrap(disk: Arc<dyn Disk>, dir: &Path, node: NodeId, voters: &[NodeId]) -> Self {
        let start = LogPosition { index: BOOTSTRAP_INDEX, term: BOOTSTRAP_TERM };
        let voters = sorted_ids(voters);
        let conf_state = ConfState { voters: voters.clone(), ..ConfState::default() };
        let hard_state = HardState { commit: BOOTSTRAP_INDEX, ..HardState::default() };
        Self {
            disk,
            dir: dir.to_owned(),
            raft_id: raft_id(node),
            wal: None,
            wal_bytes: 0,
            next_sequence: 1,
            base: start,
            entries: VecDeque::new(),
            snapshot: start,
            snapshot_in_file: false,
            snapshot_data: Bytes::new(),
            snapshot_conf_state: conf_state,
            hard_state,
            first_voters: Some(voters),
            cluster_id: None,
            cluster_id_unwritten: false,
            rejoining_up_to: None,
            rejoining_unwritten: false,
            disk_id: DiskId::UNKNOWN,
            recovery: recovery::RecoveryState::default(),
            is_snapshot_wanted: AtomicBool::new(false),
        }
    }

    /// Whether the log has no entry that a majority may have acknowledged.
    pub(crate) fn is_log_empty(&self) -> bool {
        self.last_index() <= BOOTSTRAP_INDEX && !self.snapshot_in_file
    }

    /// Whether the log starts before the bootstrap snapshot, after a [reset](Self::reset_for_snapshot).
    pub(crate) fn awaits_snapshot(&self) -> bool {
        self.snapshot.index < BOOTSTRAP_INDEX
    }

    /// Resets the store to before the bootstrap snapshot, without voters, and returns the empty image.
    ///
    /// A node that is not an initial voter must receive a snapshot. Entries would otherwise be applied to a
    /// configuration that it merely assumes, such as a peer list of four nodes when three bootstrapped the cluster.
    pub(crate) fn reset_for_snapshot(&mut self) -> MetadataImage {
        self.base = LogPosition { index: 0, term: 0 };
        self.snapshot = self.base;
        self.snapshot_conf_state = ConfState::default();
        self.hard_state.commit = 0;
        MetadataImage::default()
    }

    /// Moves the store out, to restart raft with it. `self` must not be used afterwards.
    pub(crate) fn take(&mut self) -> Self {
        let Some(node) = node_id(self.raft_id) else { unreachable!("raft ids are made from node ids") };
        let unused = Self::bootstrap(Arc::clone(&self.disk), &self.dir.clone(), node, &[]);
        std::mem::replace(self, unused)
    }

    /// Whether a node has needed a snapshot that includes it since the last call.
    pub(crate) fn take_snapshot_wanted(&self) -> bool {
        self.is_snapshot_wanted.swap(false, Ordering::Relaxed)
    }

    /// The cluster that this node belongs to, once it is known.
    pub(crate) fn cluster_id(&self) -> Option<&Arc<str>> {
        self.cluster_id.as_ref()
    }

    /// Persists the cluster id. If the disk is full, it is written with the next append.
    pub(crate) fn set_cluster_id(&mut self, cluster_id: &Arc<str>) -> Result<(), StoreError> {
        self.cluster_id = Some(Arc::clone(cluster_id));
        self.cluster_id_unwritten = true;
        let written = self.begin_append(&[]).run();
        match self.finish(written, 0) {
            Err(StoreError::NoSpace { .. }) => Ok(()),
            written => written,
        }
    }

    /// The image of a newly bootstrapped cluster.
    fn first_image() -> MetadataImage {
        MetadataImage::default().skip(LogIndex(BOOTSTRAP_INDEX), Term(BOOTSTRAP_TERM))
    }

    /// Whether the log has a configuration change after this entry.
    pub(crate) fn has_change_after(&self, index: u64) -> bool {
        let mut newer = self.entries.iter().rev().take_while(|entry| index < entry.index);
        newer.any(|entry| entry.get_entry_type() != EntryType::EntryNormal)
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.entries.back().map_or(self.base.index, |entry| entry.index)
    }

    pub(crate) fn snapshot_index(&self) -> u64 {
        self.snapshot.index
    }

    pub(crate) fn snapshot_bytes(&self) -> u64 {
        self.snapshot_data.len() as u64
    }

    pub(crate) fn wal_bytes(&self) -> u64 {
        self.wal_bytes
    }

    pub(crate) fn current_term(&self) -> u64 {
        self.hard_state.term
    }

    /// Whether the disk is full and the log has used half of its reserved space.
    pub(crate) fn is_reservation_low(&self) -> bool {
        self.wal.as_ref().is_some_and(Wal::is_reservation_low)
    }

    /// Updates the hard state and the entries in memory, replacing conflicting entries. The commit index is persisted
    /// together with the next entries and no later.
    ///
    /// A node that acknowledges the entry after a configuration change must still know after a restart that the change
    /// is committed. Otherwise, after adding 4 and then 5 to voters 1, 2 and 3, nodes 2 and 3 could elect one leader
    /// while 1, 4 and 5 elect another in the same term.
    pub(crate) fn stage(&mut self, hard_state: Option<&HardState>, entries: &[Entry]) {
        let (old, last_index) = (&self.hard_state, self.last_index());
        if let Some(first) = entries.first().map(|entry| entry.index) {
            invariant!(
                "RAFT-2",
                first.saturating_sub(1) <= last_index,
                "entry {first} follows entry {last_index}"
            );
            invariant!(
                "RAFT-3",
                old.commit < first,
                "entry {first} is replaced, but {} is committed",
                old.commit
            );
        }
        if let Some(hard_state) = hard_state {
            let keeps_vote = old.term == hard_state.term && [0, hard_state.vote].contains(&old.vote);
            invariant!("RAFT-1", old.term < hard_state.term || keeps_vote, "{old:?} becomes {hard_state:?}");
            self.hard_state.clone_from(hard_state);
        }
        self.put(entries);
    }

    /// Prepares to persist staged entries and the hard state with one write and one sync.
    pub(crate) fn begin_append(&mut self, entries: &[Entry]) -> Write {
        let base = self.wal.is_none().then(|| self.base_record());
        let cluster_id = self.cluster_id.as_ref().filter(|_| self.cluster_id_unwritten || base.is_some());
        let frame = frame_of(base, cluster_id, &self.hard_state, entries);
        self.begin(Change::Append(frame))
    }

    /// Durably replaces the log with a snapshot from the leader.
    pub(crate) fn install(
        &mut self,
        snapshot: &Snapshot,
        hard_state: Option<&HardState>,
        entries: &[Entry],
    ) -> Result<(), StoreError> {
        let metadata = snapshot.get_metadata();
        let position = LogPosition { index: metadata.index, term: metadata.term };
        let mut hard_state = hard_state.unwrap_or(&self.hard_state).clone();
        hard_state.commit = hard_state.commit.max(position.index);
        self.replace_files(
            position,
            metadata.get_conf_state().clone(),
            &snapshot.data,
            hard_state,
            entries.to_vec(),
        )
    }

    /// Prepares to replace the log up to `index`, which must be applied, with a snapshot. At most `retained_max` entries
    /// up to that index are kept.
    pub(crate) fn begin_compaction(
        &mut self,
        index: u64,
        conf_state: ConfState,
        data: Bytes,
        retained_max: usize,
    ) -> Option<Write> {
        let term = self.term_of(index).filter(|_| self.snapshot.index < index)?;
        let before_snapshot = self.entries.iter().rev().skip_while(|entry| index < entry.index);
        let (mut retained_bytes, mut base) = (0_usize, LogPosition { index, term });
        for entry in before_snapshot.take(retained_max) {
            retained_bytes = retained_bytes.saturating_add(cost_bytes(entry));
            if RETAINED_BYTES_MAX < retained_bytes {
                break;
            }
            let before = entry.index.saturating_sub(1);
            let Some(term_before) = self.term_of(before) else { break };
            base = LogPosition { index: before, term: term_before };
        }
        let snapshot = LogPosition { index, term };
        let log_from = |base: LogPosition| {
            let kept: Vec<_> =
                self.entries.iter().filter(|entry| base.index < entry.index).cloned().collect();
            self.new_log(snapshot, base, &conf_state, &self.hard_state, &kept)
        };
        // The retained entries may be most of the size, and followers can use the snapshot instead.
        let (log, shorter_log) = (log_from(base), (base.index < index).then(|| log_from(snapshot)));
        let snapshot = SnapshotFile { index, term, data };
        Some(self.begin(Change::Replace(Box::new(Replacement { snapshot, conf_state, log, shorter_log }))))
    }

    /// Durably replaces the whole log with a snapshot at `base` and the entries that follow it.
    fn replace_files(
        &mut self,
        base: LogPosition,
        conf_state: ConfState,
        data: &Bytes,
        hard_state: HardState,
        entries: Vec<Entry>,
    ) -> Result<(), StoreError> {
        let log = self.new_log(base, base, &conf_state, &hard_state, &entries);
        let snapshot = SnapshotFile { index: base.index, term: base.term, data: data.clone() };
        let replacement = Replacement { snapshot, conf_state, log, shorter_log: None };
        let written = self.begin(Change::Replace(Box::new(replacement))).run();
        self.finish(written, 0)?;
        self.base = base;
        self.hard_state = hard_state;
        self.entries = entries.into();
        Ok(())
    }

    fn new_log(
        &self,
        snapshot: LogPosition,
        base: LogPosition,
        conf_state: &ConfState,
        hard_state: &HardState,
        entries: &[Entry],
    ) -> NewLog {
        let record = BaseRecord {
            raft_id: self.raft_id,
            base,
            snapshot,
            snapshot_sequence: self.next_sequence,
            conf_state: conf_state.clone(),
            first_voters: self.first_voters.clone(),
        };
        let first_frame = frame_of(Some(record), self.cluster_id.as_ref(), hard_state, entries);
        NewLog { base_index: base.index, first_frame }
    }

    /// A log and its snapshot share one sequence number.
    fn snapshot_sequence(&self) -> u64 {
        if self.snapshot_in_file { self.next_sequence.saturating_sub(1) } else { 0 }
    }

    fn base_record(&self) -> BaseRecord {
        BaseRecord {
            raft_id: self.raft_id,
            base: self.base,
            snapshot: self.snapshot,
            snapshot_sequence: self.snapshot_sequence(),
            conf_state: self.snapshot_conf_state.clone(),
            first_voters: self.first_voters.clone(),
        }
    }

    /// Replays the records of one frame at startup.
    fn replay(&mut self, wal: &Wal, position_bytes: u64, payload: Bytes) -> Result<(), StoreError> {
        let corrupt =
            |reason: String| StoreError::Damaged { path: wal.path().to_owned(), position_bytes, reason };
        let from_wire = |error: WireError| corrupt(error.to_string());
        let mut reader = Reader::new("a frame of the metadata log", payload);
        while !reader.is_empty() {
            match reader.u8().map_err(from_wire)? {
                RECORD_BASE => {
                    let record = BaseRecord::read(&mut reader).map_err(from_wire)?;
                    if record.raft_id != self.raft_id {
                        return Err(StoreError::OtherNode {
                            path: wal.path().to_owned(),
                            found: node_id(record.raft_id),
                            expected: node_id(self.raft_id),
                        });
                    }
                    self.base = record.base;
                    self.snapshot = record.snapshot;
                    self.snapshot_in_file = record.snapshot_sequence != 0;
                    self.snapshot_conf_state = record.conf_state;
                }
                RECORD_VOTERS => self.first_voters = Some(reader.ids().map_err(from_wire)?),
                RECORD_CLUSTER => {
                    let cluster_id = reader.bytes().map_err(from_wire)?;
                    let cluster_id = std::str::from_utf8(&cluster_id)
                        .map_err(|_| corrupt("the cluster id is not valid UTF-8".to_owned()))?;
                    self.cluster_id = Some(cluster_id.into());
                }
                RECORD_HARD_STATE => self.hard_state = reader.hard_state().map_err(from_wire)?,
                RECORD_ENTRY => {
                    let entry = reader.entry().map_err(from_wire)?;
                    let next = self.last_index().saturating_add(1);
                    if entry.index <= self.base.index || next < entry.index {
                        let found = entry.index;
                        return Err(corrupt(format!("found entry {found}, expected entry {next}")));
                    }
                    self.put(&[entry]);
                }
                other => return Err(corrupt(format!("unknown record type {other}"))),
            }
        }
        Ok(())
    }

    /// Appends entries in memory, first truncating the log at their first index.
    fn put(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        let keep = first.index.saturating_sub(self.base.index).saturating_sub(1);
        self.entries.truncate(usize::try_from(keep).unwrap_or(usize::MAX));
        self.entries.extend(entries.iter().cloned());
    }

    fn load_snapshot(&mut self) -> Result<MetadataImage, StoreError> {
        if !self.snapshot_in_file {
            return Ok(Self::first_image());
        }
        let path = snapshot_file::path(&self.dir, self.snapshot.index, self.snapshot_sequence());
        let file = SnapshotFile::read(self.disk.as_ref(), &path)?;
        if file.index != self.snapshot.index || file.term != self.snapshot.term {
            return Err(StoreError::Damaged {
                path,
                position_bytes: 0,
                reason: format!(
                    "it is a snapshot at entry {}, expected entry {}",
                    file.index, self.snapshot.index
                ),
            });
        }
        self.snapshot_data = file.data.clone();
        let image = MetadataImage::decode_snapshot(&file.data)
            .map_err(|source| StoreError::SnapshotUnusable { path: path.clone(), source })?;
        if image.applied_index() != LogIndex(self.snapshot.index) {
            return Err(StoreError::Damaged {
                path,
                position_bytes: 0,
                reason: format!("its image is at entry {}", image.applied_index()),
            });
        }
        Ok(image)
    }

    fn term_of(&self, index: u64) -> Option<u64> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        let position = index.checked_sub(self.base.index)?.checked_sub(1)?;
        self.entries.get(usize::try_from(position).ok()?).map(|entry| entry.term)
    }
}

impl Storage for LogStore {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.snapshot_conf_state.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.base.index {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        if self.last_index().saturating_add(1) < high {
            return Err(raft::Error::Store(StorageError::Unavailable));
        }
        let max_bytes = max_size.into().unwrap_or(u64::MAX);
        let first = usize::try_from(low - self.base.index - 1).unwrap_or(usize::MAX);
        let count = usize::try_from(high.saturating_sub(low)).unwrap_or(usize::MAX);
        let mut found: Vec<Entry> = Vec::new();
        let mut found_bytes = 0_u64;
        for entry in self.entries.iter().skip(first).take(count) {
            found_bytes = found_bytes.saturating_add(cost_bytes(entry) as u64);
            // Return at least one entry, or replication would stall.
            if max_bytes < found_bytes && !found.is_empty() {
                break;
            }
            found.push(entry.clone());
        }
        Ok(found)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let missing =
            if index < self.base.index { StorageError::Compacted } else { StorageError::Unavailable };
        self.term_of(index).ok_or(raft::Error::Store(missing))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.base.index.saturating_add(1))
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last_index())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        if self.snapshot.index < request_index {
            return Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        let state = &self.snapshot_conf_state;
        if ![&state.voters, &state.learners, &state.voters_outgoing].into_iter().any(|ids| ids.contains(&to))
        {
            // The snapshot predates this node's addition, and a node rejects a snapshot whose configuration omits it.
            self.is_snapshot_wanted.store(true, Ordering::Relaxed);
            return Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        let data = if self.snapshot_in_file {
            self.snapshot_data.clone()
        } else {
            Self::first_image().encode_snapshot().into()
        };
        let mut metadata = SnapshotMetadata {
            index: self.snapshot.index,
            term: self.snapshot.term,
            ..SnapshotMetadata::default()
        };
        metadata.set_conf_state(self.snapshot_conf_state.clone());
        let mut snapshot = Snapshot::default();
        snapshot.set_metadata(metadata);
        snapshot.data = data;
        Ok(snapshot)
    }
}

/// The first record of each log file, which describes its snapshot.
struct BaseRecord {
    raft_id: u64,
    base: LogPosition,
    snapshot: LogPosition,
    /// Part of the snapshot's file name; 0 if it has no file.
    snapshot_sequence: u64,
    conf_state: ConfState,
    /// Stored as a separate record, which logs of earlier builds lack.
    first_voters: Option<Vec<u64>>,
}

impl BaseRecord {
    fn put(&self, out: &mut BytesMut) {
        out.put_u8(RECORD_BASE);
        out.put_u64(self.raft_id);
        for position in [self.base, self.snapshot] {
            out.put_u64(position.index);
            out.put_u64(position.term);
        }
        out.put_u64(self.snapshot_sequence);
        wire::put_conf_state(out, &self.conf_state);
        if let Some(voters) = &self.first_voters {
            out.put_u8(RECORD_VOTERS);
            wire::put_ids(out, voters);
        }
    }

    fn read(reader: &mut Reader) -> Result<Self, WireError> {
        Ok(Self {
            raft_id: reader.u64()?,
            base: LogPosition { index: reader.u64()?, term: reader.u64()? },
            snapshot: LogPosition { index: reader.u64()?, term: reader.u64()? },
            snapshot_sequence: reader.u64()?,
            conf_state: reader.stored_conf_state()?,
            first_voters: None,
        })
    }
}

fn frame_of(
    base: Option<BaseRecord>,
    cluster_id: Option<&Arc<str>>,
    hard_state: &HardState,
    entries: &[Entry],
) -> Bytes {
    let entry_bytes: usize = entries.iter().map(cost_bytes).sum();
    let mut out = BytesMut::with_capacity(entry_bytes.saturating_add(256));
    if let Some(base) = base {
        base.put(&mut out);
    }
    if let Some(cluster_id) = cluster_id {
        out.put_u8(RECORD_CLUSTER);
        wire::put_bytes(&mut out, cluster_id.as_bytes());
    }
    out.put_u8(RECORD_HARD_STATE);
    wire::put_hard_state(&mut out, hard_state);
    for entry in entries {
        out.put_u8(RECORD_ENTRY);
        wire::put_entry(&mut out, entry);
    }
    out.freeze()
}

fn cost_bytes(entry: &Entry) -> usize {
    entry.data.len().saturating_add(entry.context.len()).saturating_add(ENTRY_OVERHEAD_BYTES)
}

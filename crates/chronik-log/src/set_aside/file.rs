//! The name and the contents of a file with set-aside records.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use chronik_disk::{DirEntry, Disk, OpenMode};
use chronik_protocol::records::BatchHeader;
use chronik_types::{LeaderEpoch, Offset, PartitionIndex, TopicId};

use crate::names::SET_ASIDE;
use crate::scan::{BatchWalker, ScanError};

/// A segment, or its end, that a replica has dropped. The file's name has all fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetAsideFile {
    /// The log directory that holds the file.
    pub log_dir: PathBuf,
    /// The log's topic.
    pub topic_id: TopicId,
    /// The log's partition.
    pub partition: PartitionIndex,
    /// The offsets that are set aside. The file may have batches before and after them.
    pub offsets: Range<Offset>,
    /// The last leader epoch at the truncation, which distinguishes different records at the same offsets.
    pub leader_epoch: LeaderEpoch,
    /// The size of the file.
    pub size_bytes: u64,
    /// Whether it is not known yet that the records are lost.
    pub is_pending: bool,
    /// Only a pending file has this. Without it, all its records may have been committed.
    pub evidence: Option<Evidence>,
}

/// What a replica knew about its records when it dropped them. Release 0.6.0 ignores a file that has this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Evidence {
    /// A leader whose log diverges before this offset may have lost committed records.
    pub committed_end: Offset,
    /// The last leader epoch whose leader is known to have had all of the replica's records.
    pub matched_in: LeaderEpoch,
}

/// A part of a [`SetAsideFile`].
#[derive(Debug, Default)]
pub struct SetAsideChunk {
    /// Whole batches with valid checksums.
    pub batches: Vec<u8>,
    /// The bytes that were skipped because they are corrupt or missing.
    pub corrupt_bytes: u64,
    /// Where the next part starts, if there is one.
    pub next_position: Option<u64>,
}

impl SetAsideFile {
    /// The file's path.
    pub fn path(&self) -> PathBuf {
        let Self { topic_id, partition, offsets, leader_epoch, size_bytes, .. } = self;
        let (start, end) = (offsets.start.get(), offsets.end.get());
        let state = if self.is_pending { "pending" } else { "records" };
        let evidence = self.evidence.map_or_default(|it| format!("_{}_{}", it.committed_end, it.matched_in));
        let prefix = Self::name_prefix(*topic_id, *partition);
        self.log_dir
            .join(format!("{prefix}{start:020}_{end:020}_{leader_epoch}_{size_bytes}{evidence}.{state}"))
    }

    /// The start of the names of a partition's files.
    pub(super) fn name_prefix(TopicId(id): TopicId, partition: PartitionIndex) -> String {
        format!("{SET_ASIDE}{id:032x}_{partition}_")
    }

    pub(super) fn parse(log_dir: &Path, entry: &DirEntry) -> Option<Self> {
        let (stem, state) = entry.name.strip_prefix(SET_ASIDE)?.split_once('.')?;
        let mut fields = stem.split('_');
        let file = Self {
            log_dir: log_dir.to_owned(),
            topic_id: TopicId(u128::from_str_radix(fields.next()?, 16).ok()?),
            partition: PartitionIndex(fields.next()?.parse().ok()?),
            offsets: Offset(fields.next()?.parse().ok()?)..Offset(fields.next()?.parse().ok()?),
            leader_epoch: LeaderEpoch(fields.next()?.parse().ok()?),
            size_bytes: fields.next()?.parse().ok()?,
            is_pending: state == "pending",
            evidence: fields.next().zip(fields.next()).and_then(|(end, epoch)| {
                Some(Evidence {
                    committed_end: Offset(end.parse().ok()?),
                    matched_in: LeaderEpoch(epoch.parse().ok()?),
                })
            }),
        };
        (!entry.is_dir && !file.offsets.is_empty() && file.path().ends_with(&entry.name)).then_some(file)
    }

    pub(super) fn covers(&self, batch: &BatchHeader) -> bool {
        batch.base_offset < self.offsets.end && Some(self.offsets.start) <= batch.last_offset()
    }

    /// Reads the batches that start within `max_bytes` after `position`.
    pub(super) fn read(&self, disk: &dyn Disk, position: u64, max_bytes: u64) -> io::Result<SetAsideChunk> {
        let file = disk.open(&self.path(), OpenMode::Read)?;
        let mut walker = BatchWalker::batches(&*file, position, self.size_bytes);
        let (mut chunk, mut last_offset) = (SetAsideChunk::default(), None);
        while walker.position() - position < max_bytes {
            match walker.next_batch() {
                Ok(Some((found, bytes))) if self.covers(&found.header) => {
                    chunk.batches.extend_from_slice(bytes);
                    last_offset = found.header.last_offset();
                }
                Ok(Some(_)) => {}
                Ok(None) => return Ok(chunk),
                Err(ScanError::Io(error)) => return Err(error),
                Err(ScanError::Batch { position: corrupt, .. }) => {
                    // No checksum covers the length, so it does not show where the next batch starts.
                    let follows = |it: &BatchHeader| self.covers(it) && last_offset < Some(it.base_offset);
                    let next = walker.search_after(corrupt, follows)?;
                    walker.seek(next.map_or(self.size_bytes, |it| it.position));
                    chunk.corrupt_bytes += walker.position() - corrupt;
                }
            }
        }
        Ok(SetAsideChunk { next_position: Some(walker.position()), ..chunk })
    }
}

/// Reads all intact batches of a partition that are set aside in a log directory, including pending ones. It needs no
/// running broker. Offsets may repeat.
pub fn read_set_aside_batches(
    disk: &dyn Disk,
    log_dir: &Path,
    topic_id: TopicId,
    partition: PartitionIndex,
) -> io::Result<Vec<u8>> {
    let mut batches = Vec::new();
    for file in disk.read_dir(log_dir)?.iter().filter_map(|entry| SetAsideFile::parse(log_dir, entry)) {
        if (file.topic_id, file.partition) == (topic_id, partition) {
            batches.extend(file.read(disk, 0, u64::MAX)?.batches);
        }
    }
    Ok(batches)
}

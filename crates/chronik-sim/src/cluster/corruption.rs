//! The ways to destroy synced data: flipped bits, deleted and shortened files, and emptied disks.

use std::io;
use std::path::{Path, PathBuf};

use chronik_disk::{Disk, OpenMode, SimDisk};
use chronik_protocol::records::{Batch, BatchIter};

use super::disks::LOG_DIRS;
use super::node::DATA_DIR;
use crate::rng::Rng;

/// The first byte of a batch that its checksum covers.
const COVERED_FROM: usize = 21;

/// What is destroyed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Directory,
    FirstSegment,
    MiddleSegment,
    LastSegment,
    /// The end of the last segment, from any byte on.
    Tail,
    /// A bit that a batch's checksum covers.
    RecordBit,
    /// A bit of a batch's base offset, length, leader epoch, magic byte or checksum.
    HeaderBit,
    /// An index, a producer snapshot, the leader epochs or the topic id.
    OtherFile,
    OtherFileBit,
    /// A file outside the partitions' directories: the metadata log, a checkpoint, a journal or the registration.
    NodeFile,
    NodeFileBit,
    /// All files.
    Disk,
}

impl Target {
    pub(super) const ALL: [Self; 12] = [
        Self::Directory,
        Self::FirstSegment,
        Self::MiddleSegment,
        Self::LastSegment,
        Self::Tail,
        Self::RecordBit,
        Self::HeaderBit,
        Self::OtherFile,
        Self::OtherFileBit,
        Self::NodeFile,
        Self::NodeFileBit,
        Self::Disk,
    ];

    /// Whether it belongs to no single replica.
    pub(super) fn is_of_node(self) -> bool {
        matches!(self, Self::NodeFile | Self::NodeFileBit | Self::Disk)
    }

    /// Whether it destroys batches of one replica.
    pub(super) fn is_of_records(self) -> bool {
        !self.is_of_node() && !matches!(self, Self::OtherFile | Self::OtherFileBit)
    }

    /// Chooses a file or directory. `segments` are those of one replica. Returns the target that it is.
    pub(super) fn choose(
        self,
        disk: &SimDisk,
        segments: &[PathBuf],
        rng: &mut Rng,
    ) -> Option<(Self, PathBuf)> {
        let mut any = |paths: &[PathBuf]| paths.get(rng.index(paths.len())).cloned();
        let dir = segments.first().and_then(|it| it.parent());
        let path = match self {
            Self::Directory => dir?.to_owned(),
            Self::MiddleSegment if 2 < segments.len() => any(&segments[1..segments.len() - 1])?,
            Self::FirstSegment | Self::MiddleSegment => {
                return Some((Self::FirstSegment, segments.first()?.clone()));
            }
            Self::LastSegment | Self::Tail => segments.last()?.clone(),
            Self::RecordBit | Self::HeaderBit => any(segments)?,
            Self::OtherFile | Self::OtherFileBit => {
                let files = files_in(disk, dir?, self == Self::OtherFileBit);
                any(&files.filter(|path| !is_segment(path)).collect::<Vec<_>>())?
            }
            Self::NodeFile | Self::NodeFileBit => {
                let dirs = LOG_DIRS.into_iter().map(PathBuf::from).chain([metadata_dir()]);
                any(&dirs
                    .flat_map(|dir| files_in(disk, &dir, self == Self::NodeFileBit))
                    .collect::<Vec<_>>())?
            }
            Self::Disk => DATA_DIR.into(),
        };
        Some((self, path))
    }

    /// Destroys the chosen file or directory, or a part of it. Returns the bit, if it has flipped one.
    pub(super) fn destroy(
        self,
        disk: &SimDisk,
        path: &Path,
        rng: &mut Rng,
    ) -> io::Result<Option<FlippedBit>> {
        let dir = path.parent().unwrap_or(path);
        match self {
            Self::Directory => disk.remove_dir_all(path)?,
            Self::Disk => empty(disk, path)?,
            Self::Tail => {
                let file = disk.open(path, OpenMode::ReadWrite)?;
                file.truncate(rng.below(file.len_bytes()?))?;
                file.sync_data()?;
            }
            Self::RecordBit | Self::HeaderBit | Self::OtherFileBit | Self::NodeFileBit => {
                return self.flip(disk, path, rng).map(Some);
            }
            Self::FirstSegment | Self::MiddleSegment | Self::LastSegment if rng.chance(50) => {
                let with_indexes = files_in(disk, dir, false).filter(|it| it.file_stem() == path.file_stem());
                with_indexes.into_iter().try_for_each(|path| disk.remove_file(&path))?;
            }
            _ => disk.remove_file(path)?,
        }
        disk.sync_dir(dir).map(|()| None)
    }

    fn flip(self, disk: &SimDisk, path: &Path, rng: &mut Rng) -> io::Result<FlippedBit> {
        let bytes = contents(disk, path);
        let mut ranges = Vec::new();
        let files = files_in(disk, path.parent().unwrap_or(path), false).filter(|it| is_segment(it));
        let next_segment = files.filter(|it| path < it).min().and_then(|it| base_offset(&it));
        let mut previous_end = base_offset(path);
        let mut batches =
            BatchIter::new(&bytes).map_while(Result::ok).filter(|_| is_segment(path)).peekable();
        while let Some(Batch { header, position, .. }) = batches.next() {
            let end = header.last_offset().map(|last| last.next().get());
            let next = batches.peek().map(|it| it.header.base_offset.get()).or(next_segment).or(end);
            // No checksum covers a base offset, so nothing shows that a batch has moved within a gap.
            let borders_gap = previous_end != Some(header.base_offset.get()) || next != end;
            let range = match self {
                Self::HeaderBit if borders_gap => size_of::<i64>()..COVERED_FROM,
                Self::HeaderBit => 0..COVERED_FROM,
                _ => COVERED_FROM..header.size_bytes,
            };
            ranges.push(position + range.start..position + range.end);
            previous_end = end;
        }
        let range = ranges.get(rng.index(ranges.len())).cloned().unwrap_or(0..bytes.len());
        let (position, mask) = (range.start + rng.index(range.len()), 1 << rng.below(8));
        disk.corrupt(path, position as u64, mask)?;
        Ok(FlippedBit { path: path.to_owned(), position, byte: bytes.get(position).map(|it| it ^ mask) })
    }
}

/// A byte with a flipped bit.
#[derive(Clone, Debug)]
pub(super) struct FlippedBit {
    path: PathBuf,
    position: usize,
    byte: Option<u8>,
}

impl FlippedBit {
    /// Whether a disk still has it.
    pub(super) fn is_on(&self, disk: &SimDisk) -> bool {
        contents(disk, &self.path).get(self.position).copied() == self.byte
    }
}

pub(super) fn metadata_dir() -> PathBuf {
    Path::new(DATA_DIR).join(chronik_broker::node::METADATA_DIR)
}

fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "log")
}

pub(super) fn files_in(
    disk: &SimDisk,
    dir: &Path,
    needs_bytes: bool,
) -> impl Iterator<Item = PathBuf> + use<> {
    let (entries, dir) = (disk.read_dir(dir).unwrap_or_default().into_iter(), dir.to_owned());
    entries
        .filter(move |it| !it.is_dir && (0 < it.len_bytes || !needs_bytes))
        .map(move |it| dir.join(it.name))
}

/// Empties a log directory, as if its disk had been replaced.
pub(super) fn empty(disk: &SimDisk, root: &Path) -> io::Result<()> {
    for entry in disk.read_dir(root)? {
        let path = root.join(&entry.name);
        if entry.is_dir { disk.remove_dir_all(&path)? } else { disk.remove_file(&path)? }
    }
    disk.sync_dir(root)
}

/// The non-empty segment files of a partition, in order.
pub(super) fn segments(disk: &SimDisk, partition: &str) -> Vec<PathBuf> {
    let files = LOG_DIRS.into_iter().flat_map(|root| files_in(disk, &Path::new(root).join(partition), true));
    files.filter(|path| is_segment(path)).collect()
}

/// The base offset of a partition's last segment, which may be empty.
pub(super) fn last_base_offset(disk: &SimDisk, partition: &str) -> Option<i64> {
    let files = LOG_DIRS.into_iter().flat_map(|root| files_in(disk, &Path::new(root).join(partition), false));
    files.filter(|path| is_segment(path)).filter_map(|path| base_offset(&path)).max()
}

fn base_offset(segment: &Path) -> Option<i64> {
    segment.file_stem()?.to_str()?.parse().ok()
}

pub(super) fn contents(disk: &SimDisk, path: &Path) -> Vec<u8> {
    disk.read_file(path).unwrap_or_default()
}

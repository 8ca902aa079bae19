//! Faults that destroy synced data: corrupt bits, lost segment files and lost disks.

use std::io;
use std::path::{Path, PathBuf};

use chronik_disk::{Disk, OpenMode, SimDisk};
use chronik_protocol::records::BatchIter;
use chronik_types::Offset;

use super::disks::LOG_DIRS;
use crate::rng::Rng;

/// The first byte of a batch that its checksum covers. Kafka's readers cannot check the earlier bytes either.
const COVERED_FROM: usize = 21;

/// Flips a bit in a synced and committed batch of a random segment, and returns its location. Returns `None` if the
/// segment has no such batch.
///
/// `committed_end` returns a partition's high watermark. Uncommitted records are spared, because they may have only one
/// copy, and stay in the leader's memory until they are committed.
pub(super) fn flip_bit(
    disk: &SimDisk,
    rng: &mut Rng,
    committed_end: impl Fn(&str) -> Option<Offset>,
) -> Option<String> {
    let durable = disk.durable_copy();
    let segments = segments(&durable);
    if segments.is_empty() {
        return None;
    }
    let path = &segments[rng.index(segments.len())];
    let bytes = contents(&durable, path);
    let end = path.parent().and_then(Path::file_name).and_then(|name| committed_end(name.to_str()?))?;
    let mut ranges = Vec::new();
    let mut start = 0;
    for batch in BatchIter::new(&bytes).map_while(Result::ok) {
        let next = start + batch.bytes.len();
        if batch.header.last_offset().is_some_and(|last| last < end) {
            ranges.push(start + COVERED_FROM..next);
        }
        start = next;
    }
    if ranges.is_empty() {
        return None;
    }
    let range = ranges.swap_remove(rng.index(ranges.len()));
    let position = range.start + rng.index(range.len());
    disk.corrupt_reversibly(path, position as u64, 1 << rng.below(8)).ok()?;
    Some(format!("{} at byte {position}", path.display()))
}

/// Permanently removes a random segment file.
pub(super) fn lose_file(disk: &SimDisk, rng: &mut Rng) -> Option<PathBuf> {
    let mut segments = segments(disk);
    if segments.is_empty() {
        return None;
    }
    let path = segments.swap_remove(rng.index(segments.len()));
    disk.remove_file(&path).ok()?;
    disk.sync_dir(path.parent()?).ok()?;
    Some(path)
}

/// Empties a log directory, as if its disk had been replaced.
pub(super) fn empty(disk: &SimDisk, root: &Path) -> io::Result<()> {
    for entry in disk.read_dir(root)? {
        let path = root.join(&entry.name);
        if entry.is_dir { disk.remove_dir_all(&path)? } else { disk.remove_file(&path)? }
    }
    disk.sync_dir(root)
}

/// The non-empty segment files of all logs.
pub(super) fn segments(disk: &SimDisk) -> Vec<PathBuf> {
    let dirs_in = |root: &'static str| {
        let entries = disk.read_dir(Path::new(root)).unwrap_or_default().into_iter();
        entries.filter(|entry| entry.is_dir).map(move |entry| Path::new(root).join(entry.name))
    };
    let mut found = Vec::new();
    for dir in LOG_DIRS.into_iter().flat_map(dirs_in) {
        let files = disk.read_dir(&dir).unwrap_or_default();
        let logs = files.iter().filter(|file| file.name.ends_with(".log") && file.len_bytes > 0);
        found.extend(logs.map(|file| dir.join(&file.name)));
    }
    found
}

pub(super) fn contents(disk: &SimDisk, path: &Path) -> Vec<u8> {
    let read = || {
        let file = disk.open(path, OpenMode::Read)?;
        let mut bytes = vec![0; usize::try_from(file.len_bytes()?).unwrap_or(0)];
        let count = file.read_at(&mut bytes, 0)?;
        bytes.truncate(count);
        Ok::<_, io::Error>(bytes)
    };
    read().unwrap_or_default()
}

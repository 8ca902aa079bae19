//! The snapshot file. Layout, integers big-endian: magic (8 bytes), version (4), index (8), term (8), data length (8),
//! CRC-32C of the preceding fields (4), CRC-32C of the data (4), data.

use std::path::{Path, PathBuf};

use bytes::{BufMut, Bytes, BytesMut};
use chronik_disk::{Disk, OpenMode};

use super::error::StoreError;
use crate::wire::{Reader, WireError};

const MAGIC: [u8; 8] = *b"CHRONIKS";
const VERSION: u32 = 1;
const HEADER_BYTES: usize = 44;
/// The part of the header that its own CRC covers.
const COVERED_BYTES: usize = 36;

/// A snapshot with the index and term of its last entry.
pub(super) struct SnapshotFile {
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) data: Bytes,
}

/// The file's name. The index is for humans; the sequence makes it unique, because a node may receive the same index
/// twice.
pub(super) fn name(index: u64, sequence: u64) -> String {
    format!("snapshot-{index:020}-{sequence:010}.bin")
}

pub(super) fn path(dir: &Path, index: u64, sequence: u64) -> PathBuf {
    dir.join(name(index, sequence))
}

pub(super) fn is_name(name: &str) -> bool {
    name.starts_with("snapshot-") && Path::new(name).extension().is_some_and(|extension| extension == "bin")
}

impl SnapshotFile {
    /// Writes the file atomically.
    pub(super) fn write(&self, disk: &dyn Disk, path: &Path) -> Result<(), StoreError> {
        let mut out = BytesMut::with_capacity(HEADER_BYTES.saturating_add(self.data.len()));
        out.put_slice(&MAGIC);
        out.put_u32(VERSION);
        out.put_u64(self.index);
        out.put_u64(self.term);
        out.put_u64(self.data.len() as u64);
        let crc = chronik_types::crc32c(&out);
        out.put_u32(crc);
        out.put_u32(chronik_types::crc32c(&self.data));
        out.put_slice(&self.data);
        write_atomically(disk, path, &out)
    }

    pub(super) fn read(disk: &dyn Disk, path: &Path) -> Result<Self, StoreError> {
        let corrupt = |position_bytes: usize, reason: &str| StoreError::Damaged {
            path: path.to_owned(),
            position_bytes: position_bytes as u64,
            reason: reason.to_owned(),
        };
        let contents = Bytes::from(disk.read_file(path).map_err(|source| {
            if source.kind() == std::io::ErrorKind::NotFound {
                corrupt(0, "it is missing")
            } else {
                StoreError::io("read", path, source)
            }
        })?);
        let short = |_: WireError| corrupt(contents.len(), "its header is truncated");
        let mut reader = Reader::new("a snapshot file", contents.clone());
        if reader.take(MAGIC.len()).map_err(short)? != MAGIC[..] {
            return Err(corrupt(0, "it is not a snapshot file"));
        }
        let version = reader.u32().map_err(short)?;
        let (index, term) = (reader.u64().map_err(short)?, reader.u64().map_err(short)?);
        let data_bytes = reader.u64().map_err(short)?;
        let (header_crc, data_crc) = (reader.u32().map_err(short)?, reader.u32().map_err(short)?);
        if contents.get(..COVERED_BYTES).map(chronik_types::crc32c) != Some(header_crc) {
            return Err(corrupt(0, "its header does not match its CRC"));
        }
        if VERSION < version {
            return Err(StoreError::UnknownVersion { path: path.to_owned(), found: version, known: VERSION });
        }
        let data = contents.slice(HEADER_BYTES..);
        if data.len() as u64 != data_bytes {
            return Err(corrupt(contents.len(), "its length does not match its header"));
        }
        if chronik_types::crc32c(&data) != data_crc {
            return Err(corrupt(HEADER_BYTES, "its data does not match its CRC"));
        }
        Ok(Self { index, term, data })
    }
}

/// Writes a temporary file, syncs it, renames it and syncs the directory.
///
/// If the disk is full, nothing is left behind and the write can be retried. After any other error, the state on disk
/// is unknown.
pub(super) fn write_atomically(disk: &dyn Disk, path: &Path, contents: &[u8]) -> Result<(), StoreError> {
    let temporary = path.with_extension("tmp");
    let file =
        disk.open(&temporary, OpenMode::Create).map_err(|source| StoreError::write(&temporary, source))?;
    file.truncate(0).map_err(|source| StoreError::io("truncate", &temporary, source))?;
    if let Err(source) = file.write_all_at(contents, 0) {
        if let Err(error) = disk.remove_file(&temporary) {
            tracing::warn!(path = %temporary.display(), %error, "cannot remove an incomplete temporary file");
        }
        return Err(StoreError::write(&temporary, source));
    }
    file.sync_data().map_err(|source| StoreError::io("sync", &temporary, source))?;
    disk.rename(&temporary, path).map_err(|source| StoreError::io("rename", &temporary, source))?;
    let dir = path.parent().unwrap_or(Path::new("."));
    disk.sync_dir(dir).map_err(|source| StoreError::io("sync", dir, source))
}

//! Detects message formats 0 and 1, from before Kafka 0.11. Kafka still serves such records. Chronik never writes them,
//! and leaves a log that contains any untouched.
//!
//! An old message starts with its offset (8 bytes), the size of the rest (4), a CRC-32 of the rest (4) and the magic
//! (1). The magic is at byte 16, as in a v2 batch, where one flipped bit turns 2 into 0. So the CRC must match too.

use std::io;

use chronik_disk::{DirEntry, DiskFile, OpenMode};

use super::{LastWriter, Recovery};
use crate::{LogError, names};

/// Offset, size, CRC and format.
const HEADER_BYTES: usize = 17;
/// The offset and size fields, which the size excludes.
const OVERHEAD_BYTES: u64 = 12;
/// The position of the first byte that the CRC covers.
const COVERED_FROM: u64 = 16;
/// The size of each read.
const CHUNK_BYTES: usize = 64 * 1024;

impl Recovery<'_> {
    /// Fails if any segment starts with an old-format message. Call this before modifying the directory. If the log has
    /// a checkpoint, an earlier recovery has already checked it.
    pub(super) fn reject_old_formats(&self, entries: &[DirEntry]) -> Result<(), LogError> {
        if self.prior.checkpoint.is_some() {
            return Ok(());
        }
        for entry in entries.iter().filter(|entry| entry.len_bytes > 0) {
            let Some((base_offset, names::LOG)) = names::parse_file(&entry.name) else { continue };
            let path = self.dir.file_path(&self.partition, base_offset, names::LOG);
            let file = self.dir.open(&path, OpenMode::Read);
            let file = file.map_err(|source| LogError::io("open", &path, source))?;
            self.reject_old_format(&*file, base_offset, 0, entry.len_bytes)?;
        }
        Ok(())
    }

    /// Fails if a segment has an old-format message at `position`.
    pub(super) fn reject_old_format(
        &self,
        file: &dyn DiskFile,
        base_offset: i64,
        position: u64,
        end: u64,
    ) -> Result<(), LogError> {
        let path = || self.dir.file_path(&self.partition, base_offset, names::LOG);
        // Skip the CRC check for data that Kafka wrote, and leave even corrupt messages for Kafka to handle.
        let is_written_by_kafka = self.prior.last_writer != LastWriter::Chronik;
        match old_format_at(file, position, end, is_written_by_kafka) {
            Ok(None) => Ok(()),
            Ok(Some(magic)) => Err(LogError::OldFormat { path: path(), position, magic }),
            Err(source) => Err(LogError::io("read", &path(), source)),
        }
    }
}

/// The format of the message at `position`, if it is an old one.
fn old_format_at(file: &dyn DiskFile, position: u64, end: u64, without_crc: bool) -> io::Result<Option<i8>> {
    let mut header = [0; HEADER_BYTES];
    if end.saturating_sub(position) < HEADER_BYTES as u64
        || file.read_at(&mut header, position)? < HEADER_BYTES
    {
        return Ok(None);
    }
    let [_, _, _, _, _, _, _, _, s0, s1, s2, s3, c0, c1, c2, c3, magic] = header;
    let size_bytes = u64::try_from(i32::from_be_bytes([s0, s1, s2, s3])).unwrap_or(0);
    let covered_from = position.saturating_add(COVERED_FROM);
    let message_end = position.saturating_add(OVERHEAD_BYTES).saturating_add(size_bytes);
    if magic > 1 || message_end <= covered_from {
        return Ok(None);
    }
    let magic = i8::from_be_bytes([magic]);
    if without_crc {
        return Ok(Some(magic));
    }
    let is_intact =
        message_end <= end && crc32(file, covered_from, message_end)? == u32::from_be_bytes([c0, c1, c2, c3]);
    Ok(is_intact.then_some(magic))
}

/// The CRC-32 of a file range, as in Ethernet and gzip. This is not the CRC-32C of v2 batches.
fn crc32(file: &dyn DiskFile, from: u64, end: u64) -> io::Result<u32> {
    const POLYNOMIAL: u32 = 0xedb8_8320;
    let mut crc = u32::MAX;
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut position = from;
    while position < end {
        let wanted = usize::try_from(end - position).unwrap_or(usize::MAX).min(CHUNK_BYTES);
        let read = file.read_at(chunk.get_mut(..wanted).unwrap_or_default(), position)?;
        if read == 0 {
            break;
        }
        for byte in chunk.iter().take(read) {
            crc ^= u32::from(*byte);
            for _ in 0..8 {
                crc = if crc & 1 == 1 { (crc >> 1) ^ POLYNOMIAL } else { crc >> 1 };
            }
        }
        position = position.saturating_add(read as u64);
    }
    Ok(!crc)
}

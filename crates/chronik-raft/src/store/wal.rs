//! The write-ahead log file: a header followed by frames. Each frame is synced before the next is written.
//!
//! File header, integers big-endian: magic (8 bytes), version (4), sequence (8), CRC-32C of these (4).
//! Frame: magic (4), payload length (4), payload CRC-32C (4), CRC-32C of the frame's position, length and payload CRC
//! (4), payload, end mark (4).
//!
//! A rename publishes the header and the first frame together, so a file has at least one complete frame, and only its
//! last frame can be torn. A bad frame followed by a good one had been synced, so it is corrupt. A bad last frame is
//! torn if part of it was never written: the file ends early, or one of its sectors is zeroed. If it is complete but
//! wrong, a synced frame has changed, which is also corruption. Corruption is reported with its file and offset. It is
//! never repaired by truncation, because the entries may have been acknowledged.
//!
//! The file reserves disk space beyond its end, because a node with a full disk needs this log to learn what it may
//! delete.

#![cfg_attr(not(test), deny(clippy::indexing_slicing, clippy::arithmetic_side_effects))]

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use chronik_disk::{Disk, DiskFile, OpenMode, SECTOR_BYTES, SpaceReservation, is_disk_full};

use super::error::StoreError;
use super::snapshot_file::write_atomically;
use crate::wire::Reader;

const FILE_MAGIC: [u8; 8] = *b"CHRONIKW";
/// Version 2 added the records for the initial voters and the cluster id.
const FILE_VERSION: u32 = 2;
const FILE_HEADER_BYTES: usize = 24;
const FRAME_MAGIC: u32 = 0x4348_5246;
const FRAME_HEADER_BYTES: usize = 16;
/// Ends every frame, so that its last sector is never all zeros.
const FRAME_END: u32 = 0x4652_4843;
const FRAME_END_BYTES: usize = 4;

/// The space reserved beyond the end of the file, if the disk has it. A start writes a few hundred bytes, or a few
/// thousand after many starts. A follower also writes the entries that it missed: up to 10,000 of 200 to 400 bytes, the
/// size of a small topic's creation, before it receives a snapshot instead.
const RESERVED_BYTES: u64 = 4 << 20;
const RESERVATION_STEP_BYTES: u64 = 512 << 10;

/// An open log file.
pub(super) struct Wal {
    path: PathBuf,
    sequence: u64,
    file: Arc<dyn DiskFile>,
    len_bytes: u64,
    reservation: SpaceReservation,
    /// Whether the disk was too full for the whole reservation.
    is_reservation_short: bool,
}

/// A frame read from a file.
pub(super) struct Frame {
    pub(super) position_bytes: u64,
    pub(super) payload: Bytes,
}

/// The sequence number in the name of a log file.
pub(super) fn sequence_of(name: &str) -> Option<u64> {
    name.strip_prefix("wal-")?.parse().ok()
}

impl Wal {
    /// Creates a file with one frame, which is durable when this returns.
    pub(super) fn create(
        disk: &dyn Disk,
        dir: &Path,
        sequence: u64,
        first_payload: &[u8],
    ) -> Result<Self, StoreError> {
        let path = dir.join(format!("wal-{sequence:010}"));
        let mut contents = BytesMut::with_capacity(first_payload.len().saturating_add(64));
        contents.put_slice(&FILE_MAGIC);
        contents.put_u32(FILE_VERSION);
        contents.put_u64(sequence);
        let crc = chronik_types::crc32c(&contents);
        contents.put_u32(crc);
        put_frame(&mut contents, sequence, FILE_HEADER_BYTES as u64, first_payload);
        write_atomically(disk, &path, &contents)?;
        let file =
            disk.open(&path, OpenMode::ReadWrite).map_err(|source| StoreError::io("open", &path, source))?;
        let mut wal = Self {
            path,
            sequence,
            file,
            len_bytes: contents.len() as u64,
            reservation: SpaceReservation::new(RESERVED_BYTES, RESERVATION_STEP_BYTES),
            is_reservation_short: false,
        };
        wal.reserve_space(0);
        Ok(wal)
    }

    /// Opens a file, truncates a torn last frame, and returns the frames.
    pub(super) fn open(disk: &dyn Disk, dir: &Path, sequence: u64) -> Result<(Self, Vec<Frame>), StoreError> {
        let path = dir.join(format!("wal-{sequence:010}"));
        let contents =
            Bytes::from(disk.read_file(&path).map_err(|source| StoreError::io("read", &path, source))?);
        let corrupt = |position: usize, reason: &str| StoreError::Damaged {
            path: path.clone(),
            position_bytes: position as u64,
            reason: reason.to_owned(),
        };
        check_file_header(&path, &contents, sequence)?;
        let mut frames = Vec::new();
        let mut position = FILE_HEADER_BYTES;
        while position < contents.len() {
            let Some(payload) = read_frame(&contents, sequence, position) else { break };
            let frame_bytes = frame_bytes(payload.len());
            frames.push(Frame { position_bytes: position as u64, payload });
            position = position.saturating_add(frame_bytes);
        }
        if frames.is_empty() {
            return Err(corrupt(position, "its first frame is invalid"));
        }
        let file =
            disk.open(&path, OpenMode::ReadWrite).map_err(|source| StoreError::io("open", &path, source))?;
        if position < contents.len() {
            if !is_torn(&contents, sequence, position) {
                return Err(corrupt(position, "a frame that had been synced does not match its CRC"));
            }
            tracing::warn!(
                path = %path.display(),
                position_bytes = position,
                lost_bytes = contents.len().saturating_sub(position),
                "truncating the metadata log: a crash left its last write incomplete"
            );
            file.truncate(position as u64).map_err(|source| StoreError::io("truncate", &path, source))?;
        }
        // Rewrite and sync the last frame. It may not have been synced, or its sync may have failed; the kernel then
        // marks the pages clean, and syncs them only if they are written again. The sync also makes the truncation
        // durable, so that dropped bytes cannot reappear as part of the next frame.
        if let Some(last) = frames.last()
            && let Some(start) = usize::try_from(last.position_bytes).ok()
            && let Some(bytes) = contents.get(start..position)
        {
            let written = file.write_all_at(bytes, last.position_bytes);
            written.map_err(|source| StoreError::io("rewrite", &path, source))?;
        }
        let mut wal = Self {
            path,
            sequence,
            file,
            len_bytes: position as u64,
            reservation: SpaceReservation::new(RESERVED_BYTES, RESERVATION_STEP_BYTES),
            is_reservation_short: false,
        };
        wal.reserve_space(0);
        wal.file.sync_data().map_err(|source| StoreError::io("sync", &wal.path, source))?;
        Ok((wal, frames))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn len_bytes(&self) -> u64 {
        self.len_bytes
    }

    /// Appends a frame, which is durable when this returns.
    pub(super) fn append(&mut self, payload: &[u8]) -> Result<(), StoreError> {
        let mut frame = BytesMut::with_capacity(frame_bytes(payload.len()));
        put_frame(&mut frame, self.sequence, self.len_bytes, payload);
        // Reserve before the write, so that one sync makes both durable.
        self.reserve_space(frame.len() as u64);
        // Do not start a write that cannot fit: truncating it would release the reserved space.
        let end_bytes = self.len_bytes.saturating_add(frame.len() as u64);
        self.reservation
            .require(&*self.file, end_bytes)
            .map_err(|source| StoreError::write(&self.path, source))?;
        if let Err(source) = self.file.write_all_at(&frame, self.len_bytes) {
            // Durably remove the partial write, so that a retry finds the file unchanged and no crash can mix the two.
            self.release_space(0)?;
            self.file.sync_data().map_err(|source| StoreError::io("truncate", &self.path, source))?;
            return Err(StoreError::write(&self.path, source));
        }
        self.file.sync_data().map_err(|source| StoreError::io("sync", &self.path, source))?;
        self.len_bytes = self.len_bytes.saturating_add(frame.len() as u64);
        Ok(())
    }

    /// Reserves disk space beyond the next `upcoming_bytes`, as far as there is any. A failure is not an error, because
    /// everything works without the reservation until the disk is full.
    pub(super) fn reserve_space(&mut self, upcoming_bytes: u64) {
        let kept = self.reservation.reserve_ahead(&*self.file, self.len_bytes.saturating_add(upcoming_bytes));
        self.is_reservation_short = kept.as_ref().is_err_and(is_disk_full);
        if let Err(error) = kept {
            tracing::debug!(path = %self.path.display(), %error, "cannot reserve more disk space for the metadata log");
        }
    }

    /// Whether the disk is full and half of the reserved space is used.
    pub(super) fn is_reservation_low(&self) -> bool {
        self.is_reservation_short && self.reserved_bytes() < RESERVED_BYTES / 2
    }

    /// The space reserved beyond the end of the file.
    pub(super) fn reserved_bytes(&self) -> u64 {
        self.reservation.reserved_bytes(self.len_bytes)
    }

    /// Truncates the file after its last complete frame, and releases `released_bytes` of the reserved space.
    pub(super) fn release_space(&mut self, released_bytes: u64) -> Result<(), StoreError> {
        let released = self.reservation.release(&*self.file, self.len_bytes, released_bytes);
        released.map_err(|source| StoreError::io("truncate", &self.path, source))
    }
}

fn check_file_header(path: &Path, contents: &Bytes, sequence: u64) -> Result<(), StoreError> {
    let corrupt = |reason: &str| StoreError::Damaged {
        path: path.to_owned(),
        position_bytes: 0,
        reason: reason.to_owned(),
    };
    let mut reader = Reader::new("the header of the metadata log", contents.clone());
    let covered = contents.get(..FILE_HEADER_BYTES.saturating_sub(4)).unwrap_or_default();
    let magic = reader.take(FILE_MAGIC.len()).map_err(|error| corrupt(&error.to_string()))?;
    let version = reader.u32().map_err(|error| corrupt(&error.to_string()))?;
    let found_sequence = reader.u64().map_err(|error| corrupt(&error.to_string()))?;
    let crc = reader.u32().map_err(|error| corrupt(&error.to_string()))?;
    if magic != FILE_MAGIC[..] || crc != chronik_types::crc32c(covered) {
        return Err(corrupt("its header does not match its CRC"));
    }
    if FILE_VERSION < version {
        return Err(StoreError::UnknownVersion {
            path: path.to_owned(),
            found: version,
            known: FILE_VERSION,
        });
    }
    if found_sequence != sequence {
        return Err(corrupt("its sequence number does not match its name"));
    }
    Ok(())
}

fn frame_bytes(payload_bytes: usize) -> usize {
    payload_bytes.saturating_add(FRAME_HEADER_BYTES).saturating_add(FRAME_END_BYTES)
}

fn put_frame(out: &mut BytesMut, sequence: u64, position_bytes: u64, payload: &[u8]) {
    // Entries are far smaller than 4 GiB, and the limits on in-flight entries bound a frame.
    let payload_bytes = u32::try_from(payload.len()).unwrap_or(u32::MAX);
    let payload_crc = chronik_types::crc32c(payload);
    out.put_u32(FRAME_MAGIC);
    out.put_u32(payload_bytes);
    out.put_u32(payload_crc);
    out.put_u32(header_crc(sequence, position_bytes, payload_bytes, payload_crc));
    out.put_slice(payload);
    out.put_u32(FRAME_END);
}

/// Includes the frame's file and position, so that a misplaced frame is invalid.
fn header_crc(sequence: u64, position_bytes: u64, payload_bytes: u32, payload_crc: u32) -> u32 {
    let mut covered = BytesMut::with_capacity(24);
    covered.put_u64(sequence);
    covered.put_u64(position_bytes);
    covered.put_u32(payload_bytes);
    covered.put_u32(payload_crc);
    chronik_types::crc32c(&covered)
}

/// The payload's length and CRC, if there is a valid frame header at this position.
fn read_frame_header(contents: &Bytes, sequence: u64, position: usize) -> Option<(usize, u32)> {
    let header = contents.get(position..position.checked_add(FRAME_HEADER_BYTES)?)?;
    let mut reader = Reader::new("a frame", contents.slice_ref(header));
    let magic = reader.u32().ok()?;
    let (payload_bytes, payload_crc, crc) = (reader.u32().ok()?, reader.u32().ok()?, reader.u32().ok()?);
    let good =
        magic == FRAME_MAGIC && crc == header_crc(sequence, position as u64, payload_bytes, payload_crc);
    good.then_some((payload_bytes as usize, payload_crc))
}

/// The payload of the frame at this position, if it is valid.
fn read_frame(contents: &Bytes, sequence: u64, position: usize) -> Option<Bytes> {
    let (payload_bytes, payload_crc) = read_frame_header(contents, sequence, position)?;
    let start = position.checked_add(FRAME_HEADER_BYTES)?;
    let end = start.checked_add(payload_bytes)?;
    let payload = contents.get(start..end)?;
    let mark = contents.get(end..end.checked_add(FRAME_END_BYTES)?)?;
    (chronik_types::crc32c(payload) == payload_crc && mark == FRAME_END.to_be_bytes())
        .then(|| contents.slice_ref(payload))
}

/// Whether the invalid frame at this position is a write that a crash interrupted.
fn is_torn(contents: &Bytes, sequence: u64, position: usize) -> bool {
    let followed = (position.saturating_add(1)..contents.len()).any(|later| {
        contents.get(later..).is_some_and(|rest| rest.starts_with(&FRAME_MAGIC.to_be_bytes()))
            && read_frame(contents, sequence, later).is_some()
    });
    if followed {
        return false;
    }
    let end = match read_frame_header(contents, sequence, position) {
        Some((payload_bytes, _)) => position.saturating_add(frame_bytes(payload_bytes)),
        None => contents.len().max(position.saturating_add(FRAME_HEADER_BYTES)),
    };
    let Some(frame) = contents.get(position..end) else {
        return true;
    };
    // A zeroed tail means that the file's length was persisted, but its contents were not.
    if frame.ends_with(&[0]) {
        return true;
    }
    // Split the frame at sector boundaries, and look for a zeroed part.
    let first_bytes = SECTOR_BYTES.saturating_sub(position.checked_rem(SECTOR_BYTES).unwrap_or_default());
    let (first, rest) = frame.split_at(first_bytes.min(frame.len()));
    std::iter::once(first).chain(rest.chunks(SECTOR_BYTES)).any(|part| part.iter().all(|byte| *byte == 0))
}

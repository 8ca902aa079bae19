//! The snapshot encoding of an image. A snapshot replaces a prefix of the log, and is sent to followers that are far
//! behind.
//!
//! Layout, integers big-endian: magic (8 bytes), version (4), body length (8), CRC-32C of the body (4), body. The body
//! is a Protocol Buffers message, so fields may be added. A field that is unsafe to ignore requires a higher version,
//! which older nodes reject.

use chronik_types::{LogIndex, Term};
use prost::Message;
use thiserror::Error;

use crate::image::MetadataImage;
use crate::records::Sections;

/// The newest version of snapshots that this build reads and writes.
pub const SNAPSHOT_VERSION_MAX: u32 = 1;

const MAGIC: [u8; 8] = *b"CHRONIKM";
const HEADER_BYTES: usize = 24;

/// Why a snapshot cannot be decoded.
#[derive(Debug, Error)]
pub enum SnapshotError {
    /// The magic or the length is wrong.
    #[error("not a metadata snapshot: {reason}")]
    NotASnapshot {
        /// The cause.
        reason: &'static str,
    },
    /// A newer node wrote it.
    #[error(
        "the metadata snapshot has {what} {found}, but this build supports only up to {known}: upgrade this node"
    )]
    UnknownVersion {
        /// `version` for the snapshot encoding, or `format version` for the metadata format.
        what: &'static str,
        /// Its version.
        found: u32,
        /// The newest version that this build supports.
        known: u32,
    },
    /// The body does not match its checksum.
    #[error("the metadata snapshot is corrupt: its CRC is {found:#010x}, expected {expected:#010x}")]
    Damaged {
        /// The CRC of the body.
        found: u32,
        /// The CRC in the header.
        expected: u32,
    },
    /// The body cannot be decoded.
    #[error("the metadata snapshot cannot be decoded")]
    Undecodable(#[from] prost::DecodeError),
    /// The body decodes to an invalid image.
    #[error("the metadata snapshot is inconsistent: {reason}")]
    Inconsistent {
        /// The cause.
        reason: String,
    },
}

/// The last log entry that the image includes. The sections follow, with tags from 3.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
struct Position {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
}

impl MetadataImage {
    /// Encodes the image. Equal images produce equal bytes.
    pub fn encode_snapshot(&self) -> Vec<u8> {
        let mut body =
            Position { index: self.applied_index.get(), term: self.applied_term.get() }.encode_to_vec();
        self.sections.encode(&mut body);
        let mut encoded = Vec::with_capacity(HEADER_BYTES.saturating_add(body.len()));
        encoded.extend_from_slice(&MAGIC);
        encoded.extend_from_slice(&SNAPSHOT_VERSION_MAX.to_be_bytes());
        encoded.extend_from_slice(&(body.len() as u64).to_be_bytes());
        encoded.extend_from_slice(&chronik_types::crc32c(&body).to_be_bytes());
        encoded.extend_from_slice(&body);
        encoded
    }

    /// Decodes an image from a snapshot.
    pub fn decode_snapshot(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let not_a_snapshot = |reason| SnapshotError::NotASnapshot { reason };
        let (header, body) = bytes
            .split_at_checked(HEADER_BYTES)
            .ok_or_else(|| not_a_snapshot("it is shorter than a header"))?;
        let rest = header.strip_prefix(&MAGIC).ok_or_else(|| not_a_snapshot("the magic number is wrong"))?;
        let (version, rest) = rest.split_first_chunk().ok_or_else(|| not_a_snapshot("no version"))?;
        let (len_bytes, rest) = rest.split_first_chunk().ok_or_else(|| not_a_snapshot("no length"))?;
        let (crc, _) = rest.split_first_chunk().ok_or_else(|| not_a_snapshot("no CRC"))?;
        let found = u32::from_be_bytes(*version);
        if SNAPSHOT_VERSION_MAX < found {
            let known = SNAPSHOT_VERSION_MAX;
            return Err(SnapshotError::UnknownVersion { what: "version", found, known });
        }
        if u64::from_be_bytes(*len_bytes) != body.len() as u64 {
            return Err(not_a_snapshot("its length does not match its header"));
        }
        let (found, expected) = (chronik_types::crc32c(body), u32::from_be_bytes(*crc));
        if found != expected {
            return Err(SnapshotError::Damaged { found, expected });
        }
        let Position { index, term } = Position::decode(body)?;
        let sections = Sections::decode(body)?;
        Ok(Self { applied_index: LogIndex(index), applied_term: Term(term), sections })
    }
}

pub(crate) fn inconsistent(reason: String) -> SnapshotError {
    SnapshotError::Inconsistent { reason }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::tests::busy_image;

    #[test]
    fn snapshots_round_trip() {
        for image in [MetadataImage::default(), busy_image()] {
            let encoded = image.encode_snapshot();
            let decoded = MetadataImage::decode_snapshot(&encoded).unwrap();
            assert_eq!(decoded, image);
            assert_eq!(decoded.encode_snapshot(), encoded);
        }
    }

    /// Snapshots are stored on disk and sent between adjacent releases, so a new field needs a new format.
    #[test]
    fn the_snapshot_encoding_is_stable() {
        let encoded = busy_image().encode_snapshot();
        assert_eq!((encoded.len(), chronik_types::crc32c(&encoded)), (334, 116_319_742));
    }

    #[test]
    fn any_corruption_is_detected() {
        let encoded = busy_image().encode_snapshot();
        for position in 0..encoded.len() {
            let mut damaged = encoded.clone();
            damaged[position] ^= 0x10;
            assert!(MetadataImage::decode_snapshot(&damaged).is_err(), "byte {position}");
            assert!(MetadataImage::decode_snapshot(&encoded[..position]).is_err(), "{position} bytes");
        }
        let mut longer = encoded;
        longer.push(0);
        assert!(MetadataImage::decode_snapshot(&longer).is_err());
    }

    #[test]
    fn a_newer_snapshot_is_rejected_with_its_version() {
        let mut encoded = MetadataImage::default().encode_snapshot();
        encoded[11] = 9;
        let error = MetadataImage::decode_snapshot(&encoded).unwrap_err();
        assert!(error.to_string().contains("version 9") && error.to_string().contains("upgrade"), "{error}");
        let newer = crate::FORMAT_VERSION_MAX + 1;
        let image = MetadataImage::default().with_format_version(newer);
        let error = MetadataImage::decode_snapshot(&image.encode_snapshot()).unwrap_err();
        assert!(error.to_string().contains(&format!("format version {newer}")), "{error}");
    }
}

//! An image as bytes: what a node keeps in place of the log that led to it, and sends to one that is far behind.
//!
//! Layout, integers big-endian: magic (8 bytes), version (4), body length (8), CRC-32C of the body (4), body. The
//! body is a Protocol Buffers message, so fields may be added; what an older node would get wrong by ignoring it
//! comes with a higher version instead, which the older node refuses.

use chronik_types::{LogIndex, Term};
use prost::Message;
use thiserror::Error;

use crate::image::MetadataImage;
use crate::records::Sections;

/// The newest version of snapshots that this build reads and writes.
pub const SNAPSHOT_VERSION_MAX: u32 = 1;

const MAGIC: [u8; 8] = *b"CHRONIKM";
const HEADER_BYTES: usize = 24;

/// Why bytes are no snapshot of an image.
#[derive(Debug, Error)]
pub enum SnapshotError {
    /// The bytes begin otherwise, or end too soon.
    #[error("not a metadata snapshot: {reason}")]
    NotASnapshot {
        /// What is wrong.
        reason: &'static str,
    },
    /// A newer node wrote it.
    #[error(
        "the metadata snapshot has {what} {found}, and this build knows up to {known}: upgrade this node"
    )]
    UnknownVersion {
        /// `version` for the snapshot's own, `format version` for that of the log behind it.
        what: &'static str,
        /// Its version.
        found: u32,
        /// The newest version that this build knows.
        known: u32,
    },
    /// The body is not what was written.
    #[error("the metadata snapshot is damaged: its CRC is {found:#010x} and should be {expected:#010x}")]
    Damaged {
        /// The CRC of the body.
        found: u32,
        /// The CRC in the header.
        expected: u32,
    },
    /// The body cannot be decoded.
    #[error("the metadata snapshot cannot be decoded")]
    Undecodable(#[from] prost::DecodeError),
    /// The body says what no image can be.
    #[error("the metadata snapshot contradicts itself: {reason}")]
    Inconsistent {
        /// What is wrong.
        reason: String,
    },
}

/// The entry up to which the log is in the image. The sections follow, with tags from 3.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
struct Position {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
}

impl MetadataImage {
    /// The image as bytes. Equal images give equal bytes.
    pub fn encode_snapshot(&self) -> Vec<u8> {
        let mut body =
            Position { index: self.applied_index.get(), term: self.applied_term.get() }.encode_to_vec();
        self.sections.encode(&mut body);
        let mut encoded = Vec::with_capacity(HEADER_BYTES.saturating_add(body.len()));
        encoded.extend_from_slice(&MAGIC);
        encoded.extend_from_slice(&SNAPSHOT_VERSION_MAX.to_be_bytes());
        encoded.extend_from_slice(&(body.len() as u64).to_be_bytes());
        encoded.extend_from_slice(&crc32c::crc32c(&body).to_be_bytes());
        encoded.extend_from_slice(&body);
        encoded
    }

    /// The image that these bytes stand for.
    pub fn decode_snapshot(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let not_a_snapshot = |reason| SnapshotError::NotASnapshot { reason };
        let (header, body) = bytes
            .split_at_checked(HEADER_BYTES)
            .ok_or_else(|| not_a_snapshot("it is shorter than a header"))?;
        let rest = header.strip_prefix(&MAGIC).ok_or_else(|| not_a_snapshot("its magic is another"))?;
        let (version, rest) = rest.split_first_chunk().ok_or_else(|| not_a_snapshot("no version"))?;
        let (len_bytes, rest) = rest.split_first_chunk().ok_or_else(|| not_a_snapshot("no length"))?;
        let (crc, _) = rest.split_first_chunk().ok_or_else(|| not_a_snapshot("no CRC"))?;
        let found = u32::from_be_bytes(*version);
        if SNAPSHOT_VERSION_MAX < found {
            let known = SNAPSHOT_VERSION_MAX;
            return Err(SnapshotError::UnknownVersion { what: "version", found, known });
        }
        if u64::from_be_bytes(*len_bytes) != body.len() as u64 {
            return Err(not_a_snapshot("its length is not the one in its header"));
        }
        let (found, expected) = (crc32c::crc32c(body), u32::from_be_bytes(*crc));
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
    fn snapshots_give_back_the_image() {
        for image in [MetadataImage::default(), busy_image()] {
            let encoded = image.encode_snapshot();
            let decoded = MetadataImage::decode_snapshot(&encoded).unwrap();
            assert_eq!(decoded, image);
            assert_eq!(decoded.encode_snapshot(), encoded);
        }
    }

    /// A snapshot is kept on disk, and sent to nodes of neighbouring releases: one more field is one more format.
    #[test]
    fn the_bytes_of_an_image_stay_as_they_are() {
        let encoded = busy_image().encode_snapshot();
        assert_eq!((encoded.len(), crc32c::crc32c(&encoded)), (334, 116_319_742));
    }

    #[test]
    fn any_damage_is_found() {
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
    fn newer_snapshots_are_refused_by_name() {
        let mut encoded = MetadataImage::default().encode_snapshot();
        encoded[11] = 9;
        let error = MetadataImage::decode_snapshot(&encoded).unwrap_err();
        assert!(error.to_string().contains("version 9") && error.to_string().contains("upgrade"), "{error}");
        let image = MetadataImage::default().with_format_version(7);
        let error = MetadataImage::decode_snapshot(&image.encode_snapshot()).unwrap_err();
        assert!(error.to_string().contains("format version 7"), "{error}");
    }
}

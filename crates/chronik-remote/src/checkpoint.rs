//! Checkpoints: snapshots of the cluster's metadata, at `checkpoints/<generation>/<metadata index>`.
//!
//! Their order is that of the generation and then the index, never that of their arrival. So a deposed controller's late
//! write cannot hide a newer checkpoint.
//!
//! Layout: the header's size (4 bytes, big-endian), the header in an envelope, and the snapshot, compressed with
//! Zstandard. The header can be read alone.

use std::fmt;

use bytes::Bytes;
use chronik_metadata::{Lineage, MetadataImage, SNAPSHOT_VERSION_MAX, SnapshotError};
use prost::Message;

use crate::audit::read_checked;
use crate::bucket::Store;
use crate::envelope::{Magic, open, seal};
use crate::error::RemoteError;
use crate::keys::parse_number;

const MAGIC: Magic = *b"CHKC";
/// The prefix of all checkpoints.
pub const PREFIX: &str = "checkpoints/";
/// The header ends within this many bytes.
const HEADER_BYTES_MAX: u64 = 1 << 10;
/// The largest snapshot that is decompressed. A million partitions need a quarter of it.
const SNAPSHOT_BYTES_MAX: usize = 1 << 30;
const COMPRESSION_LEVEL: i32 = 1;

// No checksum covers the version of the snapshot's encoding, so an unknown one counts as corruption.
const _: () = assert!(SNAPSHOT_VERSION_MAX == 1, "a new snapshot encoding needs a new envelope version");

/// Identifies a checkpoint. A greater one is newer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct CheckpointId {
    /// The generation of the cluster that wrote it.
    #[prost(uint64, tag = "1")]
    pub generation: u64,
    /// The metadata index of its image.
    #[prost(uint64, tag = "2")]
    pub index: u64,
}

impl CheckpointId {
    /// The id of an image's checkpoint.
    pub fn of(image: &MetadataImage) -> Self {
        Self { generation: image.remote_generation(), index: image.applied_index().get() }
    }

    /// The id of the latest checkpoint that an image has recorded.
    pub fn last_noted(image: &MetadataImage) -> Option<Self> {
        let state = image.remote_state().filter(|state| 0 < state.checkpointed_index)?;
        Some(Self { generation: state.generation, index: state.checkpointed_index })
    }

    /// The id in a key. `None` if Chronik writes no such key.
    pub fn parse(key: &str) -> Option<Self> {
        let (generation, index) = key.strip_prefix(PREFIX)?.split_once('/')?;
        Some(Self { generation: parse_number(generation)?, index: parse_number(index)? })
    }

    /// The checkpoint's key.
    pub fn key(self) -> String {
        self.to_string()
    }
}

impl fmt::Display for CheckpointId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}/{}", self.generation, self.index)
    }
}

/// The circumstances of a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct CheckpointInfo {
    /// When it was taken, in milliseconds since the epoch.
    #[prost(int64, tag = "1")]
    pub taken_at_ms: i64,
    /// Whether its heads are those of a flush that left no record out.
    #[prost(bool, tag = "2")]
    pub is_complete: bool,
    /// The writer's interval between checkpoints.
    #[prost(uint64, tag = "3")]
    pub interval_ms: u64,
    /// The writer's `remote.upload.interval.ms`.
    #[prost(uint64, tag = "4")]
    pub upload_interval_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
struct Header {
    #[prost(message, required, tag = "1")]
    id: CheckpointId,
    #[prost(message, required, tag = "2")]
    info: CheckpointInfo,
    /// The size of the snapshot before compression. The snapshot has its own checksum.
    #[prost(uint64, tag = "3")]
    snapshot_bytes: u64,
    /// That of the image. 0.3.0 neither writes nor reads it.
    #[prost(message, optional, tag = "4")]
    lineage: Option<Lineage>,
}

impl Header {
    /// Verifies and decodes the header, and returns the bytes after it.
    fn split<'a>(key: &str, bytes: &'a [u8]) -> Result<(Self, &'a [u8]), RemoteError> {
        let parts = bytes
            .split_first_chunk()
            .and_then(|(size, rest)| rest.split_at_checked(usize::try_from(u32::from_be_bytes(*size)).ok()?));
        let (header, body) = parts.ok_or_else(|| RemoteError::corrupt(key, "it is truncated"))?;
        let header: Self = open(MAGIC, key, header)?;
        if CheckpointId::parse(key) != Some(header.id) {
            return Err(RemoteError::corrupt(key, "it was written under another key"));
        }
        Ok((header, body))
    }
}

/// The cluster's metadata at one time.
#[derive(Clone, Debug, PartialEq)]
pub struct Checkpoint {
    /// Its circumstances.
    pub info: CheckpointInfo,
    /// The metadata, with all heads.
    pub image: MetadataImage,
}

impl Checkpoint {
    /// Its id.
    pub fn id(&self) -> CheckpointId {
        CheckpointId::of(&self.image)
    }

    /// Encodes the checkpoint.
    pub fn encode(&self) -> std::io::Result<Bytes> {
        let snapshot = self.image.without_link_settings().encode_snapshot();
        let lineage = Some(self.image.lineage()).filter(|lineage| *lineage != Lineage::default());
        let header =
            Header { id: self.id(), info: self.info, snapshot_bytes: snapshot.len() as u64, lineage };
        let header = seal(MAGIC, &header);
        let size = u32::try_from(header.len()).map_err(std::io::Error::other)?.to_be_bytes();
        Ok([&size[..], &header, &zstd::bulk::compress(&snapshot, COMPRESSION_LEVEL)?].concat().into())
    }

    /// Verifies and decodes the object `key`.
    pub fn decode(key: &str, bytes: &[u8]) -> Result<Self, RemoteError> {
        let (header, body) = Header::split(key, bytes)?;
        let snapshot = usize::try_from(header.snapshot_bytes)
            .ok()
            .filter(|size| *size <= SNAPSHOT_BYTES_MAX)
            .and_then(|size| zstd::bulk::decompress(body, size).ok())
            .ok_or_else(|| RemoteError::corrupt(key, "it cannot be decompressed"))?;
        match MetadataImage::decode_snapshot(&snapshot) {
            Ok(image) => Ok(Self { info: header.info, image }),
            Err(SnapshotError::UnknownVersion { what: "format version", found, .. }) => {
                Err(RemoteError::UnknownVersion { key: key.to_owned(), found })
            }
            Err(_) => Err(RemoteError::corrupt(key, "its metadata snapshot is invalid")),
        }
    }
}

/// Lists the checkpoints of all generations, oldest first.
pub async fn list(store: &Store) -> Result<Vec<CheckpointId>, RemoteError> {
    let mut ids: Vec<_> =
        store.list(PREFIX).await?.iter().filter_map(|it| CheckpointId::parse(&it.key)).collect();
    ids.sort_unstable();
    Ok(ids)
}

/// Downloads a checkpoint.
pub async fn read(store: &Store, id: CheckpointId) -> Result<Checkpoint, RemoteError> {
    read_checked(store, &id.key(), None, Checkpoint::decode).await
}

/// Downloads the newest of these checkpoints that is intact. Also returns why the newer ones were skipped.
pub async fn read_newest(
    store: &Store,
    ids: &[CheckpointId],
) -> Result<(Option<Checkpoint>, Vec<RemoteError>), RemoteError> {
    let mut skipped = Vec::new();
    for &id in ids.iter().rev() {
        match read(store, id).await {
            Err(error) if error.is_unusable() => skipped.push(error),
            result => return Ok((Some(result?), skipped)),
        }
    }
    Ok((None, skipped))
}

/// Downloads only a checkpoint's header.
pub async fn read_info(store: &Store, id: CheckpointId) -> Result<CheckpointInfo, RemoteError> {
    Ok(read_header(store, id).await?.info)
}

/// Downloads only a checkpoint's header, with the lineage of its image.
pub(crate) async fn read_lineage(
    store: &Store,
    id: CheckpointId,
) -> Result<(CheckpointInfo, Lineage), RemoteError> {
    read_header(store, id).await.map(|header| (header.info, header.lineage.unwrap_or_default()))
}

async fn read_header(store: &Store, id: CheckpointId) -> Result<Header, RemoteError> {
    read_checked(store, &id.key(), Some(0..HEADER_BYTES_MAX), |key, bytes| Ok(Header::split(key, bytes)?.0))
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flipped_bit_is_not_reported_as_a_newer_version() {
        let checkpoint = Checkpoint { info: CheckpointInfo::default(), image: MetadataImage::default() };
        let (key, bytes) = (checkpoint.id().key(), checkpoint.encode().unwrap());
        assert!(Checkpoint::decode(&key, &bytes).is_ok());
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let result = Checkpoint::decode(&key, &damaged);
            assert!(matches!(result, Ok(_) | Err(RemoteError::Corrupt { .. })), "bit {bit}: {result:?}");
        }
    }
}

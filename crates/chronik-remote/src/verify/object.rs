//! Checks a data object.

use std::ops::Range;

use chronik_protocol::records::BatchHeader;

use super::{Depth, Problem, Reads};
use crate::error::RemoteError;
use crate::manifest::ObjectEntry;
use crate::object::{Block, Trailer};

/// The blocks that start within the same multiple of this size are downloaded together.
const READ_BYTES: u64 = 2 << 20;
const WRONG_SIZE: &str = "its size differs from that in the manifest";

/// Returns whether the object was found to have only empty batches.
pub(super) async fn check(reads: &Reads<'_>, key: &str, entry: &ObjectEntry) -> Result<bool, Problem> {
    // One more byte shows an object that is too long.
    let Range { start, end } = entry.trailer_range();
    let trailer = reads.get(key, Some(start..end.saturating_add(1)), |key, bytes| {
        if bytes.len() as u64 != entry.trailer_bytes {
            return Err(RemoteError::corrupt(key, WRONG_SIZE));
        }
        Trailer::decode(key, entry, bytes)
    });
    let trailer = trailer.await?;
    if reads.depth != Depth::Records {
        return Ok(false);
    }
    let (mut offset, mut has_records) = (entry.span.base_offset, false);
    for blocks in trailer.blocks.chunk_by(|one, next| one.position / READ_BYTES == next.position / READ_BYTES)
    {
        let (Some(first), Some(last)) = (blocks.first(), blocks.last()) else { continue };
        let range = first.position..last.range().end;
        has_records |=
            reads.get(key, Some(range), |key, bytes| check_blocks(key, blocks, offset, bytes)).await?;
        offset = last.end_offset;
    }
    Ok(!has_records)
}

/// Checks consecutive blocks whose batches start at `offset` or later, and returns whether they have records.
fn check_blocks(key: &str, blocks: &[Block], mut offset: i64, mut bytes: &[u8]) -> Result<bool, RemoteError> {
    let contradiction = || RemoteError::corrupt(key, "its batches contradict its index");
    let mut has_records = false;
    for block in blocks {
        let batches = usize::try_from(block.size_bytes).ok().and_then(|size| bytes.split_off(..size));
        let mut batches = batches.ok_or_else(|| RemoteError::corrupt(key, WRONG_SIZE))?;
        block.verify(key, batches)?;
        while !batches.is_empty() {
            let header = BatchHeader::parse(batches).map_err(|_| contradiction())?;
            let batch = batches.split_off(..header.size_bytes).ok_or_else(contradiction)?;
            header
                .check_crc(batch)
                .map_err(|_| RemoteError::corrupt(key, "the checksum of a batch is wrong"))?;
            let last =
                header.last_offset().filter(|last| (offset..=last.get()).contains(&header.base_offset.get()));
            offset = last.ok_or_else(contradiction)?.get().saturating_add(1);
            has_records |= 0 < header.record_count;
        }
        if offset != block.end_offset {
            return Err(contradiction());
        }
    }
    Ok(has_records)
}

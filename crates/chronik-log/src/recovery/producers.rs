//! Rebuilds the producer state from a snapshot and the batches after it.

use std::collections::BTreeSet;

use chronik_disk::{DiskFile, OpenMode};
use chronik_protocol::records::{BatchHeader, EndTxnMarker};
use chronik_types::TopicPartition;

use crate::dir::LogDir;
use crate::marker::{MARKER_BYTES, correct_flipped_bit, marker_of};
use crate::producer_state::ProducerState;
use crate::scan::{BatchWalker, FoundBatch, ScanError};
use crate::segment::Segment;
use crate::{LogError, names};

/// Reads the marker of a control batch, given its header and position. Corrects the header if it has a flipped bit.
///
/// A transaction whose marker is skipped would get the outcome of its producer's next one, even after a repair.
pub(crate) fn read_marker(
    file: &dyn DiskFile,
    found: &mut FoundBatch,
) -> Result<Option<EndTxnMarker>, ScanError> {
    let BatchHeader { attributes, size_bytes, .. } = found.header;
    let may_be_marker = attributes.is_transactional() && size_bytes == MARKER_BYTES;
    if !attributes.is_control() && !may_be_marker {
        return Ok(None);
    }
    let mut bytes = vec![0; size_bytes];
    let read = file.read_at(&mut bytes, found.position)?;
    bytes.truncate(read);
    if size_bytes == MARKER_BYTES
        && found.header.check_crc(&bytes).is_err()
        && let Some(header) = correct_flipped_bit(&mut bytes)
    {
        found.header = header;
    }
    Ok(marker_of(&found.header, &bytes))
}

/// Rebuilds the producer state at `end_offset` from the last valid snapshot and the batches after it. Also returns the
/// offsets of corrupt snapshots, whose files it removes.
///
/// A snapshot from before the first segment is ignored, because the batches that followed it are deleted. A power loss
/// can bring back such a snapshot. A producer without remaining batches is then unknown and may continue with any
/// sequence, as in Kafka. The stale state would reject it.
pub(crate) fn rebuild_producers(
    dir: &LogDir,
    partition: &TopicPartition,
    segments: &[Segment],
    snapshots: &BTreeSet<i64>,
    end_offset: i64,
) -> Result<(ProducerState, Vec<i64>), LogError> {
    let mut corrupt = Vec::new();
    let mut producers = ProducerState::default();
    let mut from_offset = i64::MIN;
    let first_base = segments.first().map_or(end_offset, |segment| segment.base_offset);
    for &offset in snapshots.range(..=end_offset).rev().take_while(|&&offset| first_base <= offset) {
        let path = dir.file_path(partition, offset, names::SNAPSHOT);
        let snapshot = dir.disk.read_file(&path).ok().as_deref().and_then(ProducerState::from_snapshot);
        if let Some(snapshot) = snapshot {
            producers = snapshot;
            from_offset = offset;
            break;
        }
        tracing::warn!(path = %path.display(), "the producer snapshot is corrupt; falling back to an earlier one");
        corrupt.push(offset);
        let removed = dir.disk.remove_file_if_exists(&path);
        removed.map_err(|source| dir.write_failed("remove", &path, source))?;
    }
    for segment in segments.iter().filter(|segment| from_offset < segment.next_offset) {
        let path = dir.file_path(partition, segment.base_offset, names::LOG);
        let replay = |producers: &mut ProducerState| -> Result<(), ScanError> {
            let file = dir.open(&path, OpenMode::Read)?;
            let mut walker = BatchWalker::headers(&*file, 0, segment.size_bytes).within(segment.offsets());
            while let Some(mut found) = walker.next_header()? {
                if end_offset <= found.header.base_offset.get() {
                    break;
                }
                if from_offset <= found.header.base_offset.get() {
                    let marker = read_marker(&*file, &mut found)?;
                    producers.replay(&found.header, marker);
                }
            }
            Ok(())
        };
        replay(&mut producers).map_err(|error| match error {
            ScanError::Io(source) => LogError::io("read", &path, source),
            ScanError::Batch { position, error } => {
                LogError::Corrupt { path: path.clone(), position, source: error }
            }
        })?;
    }
    Ok((producers, corrupt))
}

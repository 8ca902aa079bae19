//! Rebuilds the producer state from a snapshot and the batches after it.

use std::collections::BTreeSet;

use chronik_disk::{DiskFile, OpenMode};
use chronik_protocol::records::EndTxnMarker;
use chronik_types::TopicPartition;

use crate::dir::LogDir;
use crate::marker::marker_of;
use crate::producer_state::ProducerState;
use crate::scan::{BatchWalker, FoundBatch, ScanError};
use crate::segment::Segment;
use crate::{LogError, names};

/// Reads the marker of a control batch, given its header and position.
pub(crate) fn read_marker(
    file: &dyn DiskFile,
    found: &FoundBatch,
) -> Result<Option<EndTxnMarker>, ScanError> {
    if !found.header.attributes.is_control() {
        return Ok(None);
    }
    let mut bytes = vec![0; found.header.size_bytes];
    let read = file.read_at(&mut bytes, found.position)?;
    bytes.truncate(read);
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
            let mut walker = BatchWalker::headers(&*file, 0, segment.size_bytes);
            while let Some(found) = walker.next_header()? {
                if end_offset <= found.header.base_offset.get() {
                    break;
                }
                if from_offset <= found.header.base_offset.get() {
                    let marker = read_marker(&*file, &found)?;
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

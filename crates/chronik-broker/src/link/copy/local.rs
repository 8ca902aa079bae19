//! Reads what the rules of copying need to know about a mirror's log.

use chronik_link::LinkError;
use chronik_link::copy::MirrorLog;
use chronik_log::{Log, ReadData, ReadRequest};
use chronik_protocol::records::{BATCH_HEADER_BYTES, BatchHeader};
use chronik_types::Offset;

use crate::partition::Partition;

pub(super) fn mirror_log(partition: &Partition) -> MirrorLog {
    let (log, config) = (partition.log(), partition.log().config());
    MirrorLog {
        start: log.log_start_offset(),
        end: log.log_end_offset(),
        high_watermark: partition.high_watermark(),
        lost: partition.irreplaceable_offsets().map(|it| (it.start, it.end)),
        is_compacted: config.cleanup_policy.compact,
        delete_retention_ms: config.delete_retention_ms,
        // It is read last, so that it shows an election during these reads.
        leader_epoch: partition.is_mirror().then(|| partition.leader_epoch()),
    }
}

/// The header of the local batch that contains an offset. `None` if that is deleted, compacted away or lost.
pub(super) fn local_header(log: &Log, offset: Offset) -> Result<Option<BatchHeader>, LinkError> {
    if offset < log.log_start_offset() || log.gaps().iter().any(|gap| gap.contains(&offset)) {
        return Ok(None);
    }
    let unreadable = |cause: &dyn std::fmt::Display| LinkError::Read { offset, cause: cause.to_string() };
    let upper_bound_offset = log.log_end_offset();
    let request =
        ReadRequest { start_offset: offset, max_bytes: 1, at_least_one_batch: true, upper_bound_offset };
    let header = match log.read(request).map_err(|error| unreadable(&error))?.data {
        ReadData::Empty => return Ok(None),
        ReadData::Memory(batches) => BatchHeader::parse(batches.first().map_or(&[], |first| first)),
        ReadData::File(region) => {
            let mut bytes = [0; BATCH_HEADER_BYTES];
            let count =
                region.file.read_at(&mut bytes, region.position).map_err(|error| unreadable(&error))?;
            BatchHeader::parse(bytes.get(..count).unwrap_or_default())
        }
    };
    Ok(Some(header.map_err(|error| unreadable(&error))?).filter(|header| header.base_offset <= offset))
}

//! Reads what the rules of copying need to know about a mirror's log.

use chronik_link::LinkError;
use chronik_link::copy::MirrorLog;
use chronik_log::{Log, ReadData, ReadRequest};
use chronik_protocol::records::BatchHeader;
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
    let read = log.read(request).map_err(|error| unreadable(&error))?;
    let bytes = match read.data {
        ReadData::Empty if read.is_held_back => return Err(unreadable(&"its batch has a corrupt header")),
        ReadData::Empty => return Ok(None),
        ReadData::Memory(batches) => batches.first().cloned().unwrap_or_default(),
        ReadData::File(region) => {
            let mut bytes = vec![0; usize::try_from(region.len_bytes).unwrap_or(0)];
            let count =
                region.file.read_at(&mut bytes, region.position).map_err(|error| unreadable(&error))?;
            bytes.truncate(count);
            bytes.into()
        }
    };
    // A corrupt batch would look like a truncation at the source.
    let verify = |header: BatchHeader| {
        header.check_crc(bytes.get(..header.size_bytes).unwrap_or(&bytes)).map(|()| header)
    };
    let header = BatchHeader::parse(&bytes).and_then(verify).map_err(|error| {
        log.report_suspected_corruption(offset);
        unreadable(&error)
    })?;
    Ok(Some(header).filter(|header| header.base_offset <= offset))
}

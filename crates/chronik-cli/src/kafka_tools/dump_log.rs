//! `kafka-dump-log`: prints the batches and records of segment files.

use std::error::Error;
use std::fs::File;
use std::io::{BufReader, Read as _};
use std::path::Path;

use chronik_protocol::records::{
    BATCH_HEADER_BYTES, BatchError, BatchHeader, ControlType, EndTxnMarker, RECORDS_INFLATED_BYTES_MAX,
    Record, RecordIter, TimestampType,
};
use chronik_types::Offset;

use super::Call;
use super::console_producer::CODECS;
use super::error::{ToolError, fail};
use super::flags::Flags;
use super::print::join;

pub(super) fn run(call: &mut Call) -> Result<(), ToolError> {
    let flags = Flags::parse(call, &["files= print-data-log deep-iteration"])?;
    for path in flags.required("files")?.split(',') {
        let name = Path::new(path).file_name().and_then(|name| name.to_str());
        let Some(start) = name.and_then(|name| name.strip_suffix(".log")?.parse::<u64>().ok()) else {
            return Err(ToolError::Unsupported(format!("files other than segments, such as {path}")));
        };
        call.out.line(&format!("Dumping {path}"));
        call.out.line(&format!("Log starting offset: {start}"));
        dump(call, &flags, path).or_else(|error| fail(format!("cannot read {path}: {error}")))?;
    }
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "the user specifies the files")]
fn dump(call: &mut Call, flags: &Flags, path: &str) -> Result<(), Box<dyn Error>> {
    let mut file = BufReader::new(File::open(path)?);
    let (mut batch, mut position) = (Vec::new(), 0);
    while file.by_ref().take(BATCH_HEADER_BYTES as u64).read_to_end(&mut batch)? > 0 {
        let header = BatchHeader::parse(&batch)?;
        file.by_ref().take(header.size_bytes.saturating_sub(batch.len()) as u64).read_to_end(&mut batch)?;
        if batch.len() < header.size_bytes {
            return Err(format!("the batch at position {position} is incomplete").into());
        }
        call.out.line(&batch_line(&header, position, header.check_crc(&batch).is_ok()));
        if flags.has("print-data-log") || flags.has("deep-iteration") {
            let mut records = RecordIter::new(&batch, RECORDS_INFLATED_BYTES_MAX)?;
            while let Some(record) = records.next_record()? {
                call.out.line(&record_line(&header, &record, flags.has("print-data-log"))?);
            }
        }
        position += batch.len();
        batch.clear();
    }
    Ok(())
}

fn time_label(header: &BatchHeader) -> &'static str {
    if header.attributes.timestamp_type() == TimestampType::CreateTime {
        "CreateTime"
    } else {
        "LogAppendTime"
    }
}

fn batch_line(header: &BatchHeader, position: usize, is_valid: bool) -> String {
    let attributes = header.attributes;
    let horizon = if attributes.has_delete_horizon() {
        format!("[{}]", header.base_timestamp.0)
    } else {
        ".empty".to_owned()
    };
    let codec = CODECS
        .iter()
        .find(|(_, codec)| Some(*codec) == attributes.compression())
        .map_or("unknown", |it| it.0);
    format!(
        "baseOffset: {} lastOffset: {} count: {} baseSequence: {} lastSequence: {} producerId: {} producerEpoch: {} \
         partitionLeaderEpoch: {} isTransactional: {} isControl: {} deleteHorizonMs: OptionalLong{horizon} \
         position: {position} {}: {} size: {} magic: 2 compresscodec: {codec} crc: {} isvalid: {is_valid}",
        header.base_offset.get(),
        header.last_offset().map_or(-1, Offset::get),
        header.record_count,
        header.base_sequence,
        header.last_sequence(),
        header.producer_id.0,
        header.producer_epoch.0,
        header.partition_leader_epoch.0,
        attributes.is_transactional(),
        attributes.is_control(),
        time_label(header),
        header.max_timestamp.0,
        header.size_bytes,
        header.crc,
    )
}

fn record_line(header: &BatchHeader, record: &Record<'_>, has_data: bool) -> Result<String, BatchError> {
    let size = |bytes: Option<&[u8]>| bytes.map_or_else(|| "-1".to_owned(), |bytes| bytes.len().to_string());
    let delta = record.offset.get().saturating_sub(header.base_offset.get());
    let sequence = if header.base_sequence < 0 {
        -1
    } else {
        delta.saturating_add(header.base_sequence.into()) % (1 << 31)
    };
    let mut parts = vec![format!(
        "| offset: {} {}: {} keySize: {} valueSize: {} sequence: {sequence} headerKeys: [{}]",
        record.offset.get(),
        time_label(header),
        record.timestamp.0,
        size(record.key),
        size(record.value),
        join(record.headers.iter().map(|header| String::from_utf8_lossy(header.key)), ","),
    )];
    if header.attributes.is_control() {
        parts.extend(EndTxnMarker::from_record(record)?.map(|marker| {
            let outcome = if marker.control_type == ControlType::Abort { "ABORT" } else { "COMMIT" };
            format!("endTxnMarker: {outcome} coordinatorEpoch: {}", marker.coordinator_epoch)
        }));
    } else if has_data {
        for (name, bytes) in [("key", record.key), ("payload", record.value)] {
            parts.extend(bytes.map(|bytes| format!("{name}: {}", String::from_utf8_lossy(bytes))));
        }
    }
    Ok(parts.join(" "))
}

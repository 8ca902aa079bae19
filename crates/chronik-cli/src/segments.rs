//! Reads Chronik and Kafka segment files directly from disk.
#![expect(clippy::disallowed_methods, reason = "the user specifies the files")]

use std::fs::{self, File};
use std::io::{self, BufReader, Read as _};
use std::path::{Path, PathBuf};

use chronik_protocol::records::{
    BATCH_HEADER_BYTES, BatchHeader, RECORDS_INFLATED_BYTES_MAX, Record, RecordIter,
};
use serde::Serialize;

use crate::error::CliError;

/// The maximum directory depth of the search for segments.
const DEPTH_MAX: usize = 4;
/// A batch length above this limit is treated as corruption.
const BATCH_BYTES_MAX: usize = 1 << 30;

/// The result of reading a segment up to its first corrupt batch.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Segment {
    pub(crate) file: String,
    pub(crate) record_count: u64,
    #[serde(rename = "sound_bytes")]
    pub(crate) valid_bytes: u64,
    /// The corruption found after `valid_bytes`, if any.
    #[serde(rename = "damage")]
    pub(crate) corruption: Option<String>,
}

/// Returns `path` if it is a file, otherwise the segments below it, sorted by partition and base offset.
pub(crate) fn find(path: &Path) -> Result<Vec<PathBuf>, CliError> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let (mut found, mut directories) = (Vec::new(), vec![(path.to_owned(), 0)]);
    while let Some((directory, depth)) = directories.pop() {
        for entry in fs::read_dir(&directory).map_err(unreadable(&directory))? {
            let path = entry.map_err(unreadable(&directory))?.path();
            let offset =
                path.file_name().and_then(|name| name.to_str()?.strip_suffix(".log")?.parse::<u64>().ok());
            if offset.is_some() && partition_of(&path).is_some() {
                found.push(path);
            } else if path.is_dir() && depth < DEPTH_MAX && !path.ends_with("lost+found") {
                directories.push((path, depth + 1));
            }
        }
    }
    if found.is_empty() {
        let path = path.display();
        return Err(CliError::Usage(format!(
            "no segments found in {path}; expected files such as orders-0/00000000000000000000.log"
        )));
    }
    found.sort();
    Ok(found)
}

/// Derives a segment's topic and partition from its directory name.
pub(crate) fn partition_of(segment: &Path) -> Option<(String, i32)> {
    let segment = std::path::absolute(segment).ok()?;
    let (topic, partition) = segment.parent()?.file_name()?.to_str()?.rsplit_once('-')?;
    Some((topic.to_owned(), partition.parse().ok()?))
}

/// Verifies each batch of a segment and passes its records to `on_record`. Transaction markers are verified but
/// skipped.
pub(crate) fn read(
    path: &Path,
    mut on_record: impl FnMut(&Record<'_>) -> io::Result<()>,
) -> Result<Segment, CliError> {
    let mut reader = BufReader::new(File::open(path).map_err(unreadable(path))?);
    let mut fill = |batch: &mut Vec<u8>, size: usize| {
        reader.by_ref().take((size - batch.len()) as u64).read_to_end(batch).map_err(unreadable(path))
    };
    let mut segment = Segment { file: path.display().to_string(), ..Segment::default() };
    let (mut batch, mut last_offset) = (Vec::new(), None);
    let corruption = 'batches: loop {
        batch.clear();
        if fill(&mut batch, BATCH_HEADER_BYTES)? == 0 {
            return Ok(segment);
        }
        let header = match BatchHeader::parse(&batch) {
            Ok(header) => header,
            Err(error) => break error.to_string(),
        };
        if header.size_bytes > BATCH_BYTES_MAX {
            break format!("invalid batch length of {} bytes", header.size_bytes);
        }
        // The checksum does not cover the base offset.
        if Some(header.base_offset) <= last_offset {
            break format!("offsets are out of order: a batch starts at {}", header.base_offset.get());
        }
        fill(&mut batch, header.size_bytes)?;
        let mut records =
            match header.check_crc(&batch).and_then(|()| RecordIter::new(&batch, RECORDS_INFLATED_BYTES_MAX))
            {
                Ok(records) => records,
                Err(error) => break error.to_string(),
            };
        loop {
            match records.next_record() {
                Ok(Some(_)) if header.attributes.is_control() => {}
                Ok(Some(record)) => {
                    segment.record_count += 1;
                    on_record(&record)?;
                }
                Ok(None) => break,
                Err(error) => break 'batches error.to_string(),
            }
        }
        last_offset = header.last_offset();
        segment.valid_bytes += header.size_bytes as u64;
    };
    Ok(Segment { corruption: Some(corruption), ..segment })
}

fn unreadable(path: &Path) -> impl Fn(io::Error) -> CliError {
    move |source| CliError::File { path: path.display().to_string(), source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_field_names_are_stable() {
        let json = serde_json::to_string(&Segment::default()).unwrap();
        assert_eq!(json, r#"{"file":"","record_count":0,"sound_bytes":0,"damage":null}"#);
    }
}

//! `log`: dumps and verifies segment files offline.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use chronik_admin::{Record, counted};
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::clock::now;
use crate::error::{CliError, Exit};
use crate::output::{Progress, RecordFormat, RecordPrinter};
use crate::segments::{self, Segment};
use crate::session::Session;

/// Inspect Chronik or Kafka segment files offline, read-only.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Print the records in segment files, including those of aborted transactions.
    #[command(
        after_help = "The JSON output is valid input for 'produce --format json'.\n\nExamples:\n  chronik log dump \
         chronik-data\n  chronik log dump chronik-data --format json"
    )]
    Dump(Files),
    /// Verify the checksum, offsets and records of every batch in segment files.
    #[command(
        after_help = "Exits with code 10 if a batch is corrupt. A batch that a running node is still writing appears \
         truncated.\n\nExamples:\n  chronik log verify chronik-data\n  chronik log verify chronik-data \
         --format json"
    )]
    Verify(Files),
}

#[derive(Debug, Args)]
pub(crate) struct Files {
    /// Read this segment file, partition directory or data directory.
    #[arg(value_name = "FILE|DIRECTORY")]
    path: PathBuf,
}

#[derive(Serialize)]
struct VerifyOutput<'a> {
    is_well: bool,
    segments: &'a [Segment],
}

pub(crate) fn run(session: &mut Session, command: Command) -> Result<Exit, CliError> {
    match command {
        Command::Dump(files) => dump(session, &files.path),
        Command::Verify(files) => verify(session, &files.path),
    }
}

fn dump(session: &mut Session, path: &Path) -> Result<Exit, CliError> {
    let format = if session.is_json() { RecordFormat::Json } else { RecordFormat::Table };
    let (mut printer, now, mut exit) = (RecordPrinter::new(format, true), now(), Exit::Success);
    let copy = Bytes::copy_from_slice;
    for path in segments::find(path)? {
        let (topic, partition) = segments::partition_of(&path).unwrap_or_default();
        let topic: Arc<str> = topic.into();
        let segment = segments::read(&path, |stored| {
            let (key, value) = (stored.key.map(copy), stored.value.map(copy));
            let headers = stored.headers.iter().map(|it| (copy(it.key), it.value.map(copy))).collect();
            let (topic, offset, timestamp) = (Arc::clone(&topic), stored.offset.get(), stored.timestamp);
            let record = Record { topic, partition, offset, timestamp, key, value, headers };
            printer.print(&mut session.output, &[record], now)
        })?;
        if let Some(corruption) = corruption(&segment) {
            session.output.remark(&corruption)?;
            exit = Exit::Unhealthy;
        }
    }
    Ok(exit)
}

fn verify(session: &mut Session, path: &Path) -> Result<Exit, CliError> {
    let mut progress = Progress::new(None, true);
    let mut segments = Vec::new();
    for path in segments::find(path)? {
        segments.push(segments::read(&path, |_| {
            progress.advance(1);
            Ok(())
        })?);
    }
    drop(progress);
    let corruptions: Vec<String> = segments.iter().filter_map(corruption).collect();
    let is_well = corruptions.is_empty();
    if session.is_json() {
        session.output.json(&VerifyOutput { is_well, segments: &segments })?;
    } else {
        let verdict = if is_well {
            "No corruption in".to_owned()
        } else {
            format!("Corruption in {} of", corruptions.len())
        };
        let records =
            counted(segments.iter().map(|segment| segment.record_count).sum::<u64>(), "valid record");
        session.output.line(&format!("{verdict} {}, with {records}.", counted(segments.len(), "segment")))?;
        corruptions.iter().try_for_each(|corruption| session.output.line(corruption))?;
    }
    Ok(Exit::from_health(is_well))
}

fn corruption(segment: &Segment) -> Option<String> {
    Some(format!("x {} at byte {}: {}", segment.file, segment.valid_bytes, segment.corruption.as_ref()?))
}

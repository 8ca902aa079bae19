//! Checks a bucket for `remote inspect` and `remote verify`, and prints the findings.

use std::cell::Cell;
use std::io;

use chronik_admin::{AdminError, counted, with_separators};
use chronik_object_store::{Caller, block_on};
use chronik_remote::restore::{SourceError, parse_time};
use chronik_remote::verify::{self, Depth, Findings, Problem, ProblemKind, Progress, Verification};
use chronik_remote::{RemoteError, Store};
use clap::Args;
use serde::Serialize;

use crate::clock::now;
use crate::error::{CliError, Exit};
use crate::output::{Output, bytes, note};

/// The time between lines of progress.
const PROGRESS_INTERVAL_MS: u64 = 2_000;
/// How many findings are printed as text.
const PRINTED_MAX: usize = 50;

#[derive(Debug, Args)]
pub(super) struct Bucket {
    /// Read the bucket at this value of remote.storage.url.
    #[arg(value_name = "URL")]
    url: String,
    /// Use the last checkpoint at or before this time, such as 2026-03-01T14:30:00Z. [default: the newest]
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_time(text).map_err(|form| format!("expected {form}")))]
    time: Option<i64>,
}

impl Bucket {
    pub(super) fn open(&self) -> Result<Store, CliError> {
        let opened = chronik_object_store::open(&self.url, Caller::Command);
        let opened = opened.map_err(|error| CliError::Usage(error.to_string()))?;
        for warning in &opened.warnings {
            note(&format!("warning: {warning}"));
        }
        Ok(opened.store)
    }

    /// Runs the check, with its progress on standard error. A listing shows progress only if it is slow.
    pub(super) fn check(&self, store: &Store, depth: Depth) -> Result<Verification, SourceError> {
        let shown_ms = Cell::new(if depth == Depth::Listing { now().0 } else { 0 });
        let observe = |progress| {
            if PROGRESS_INTERVAL_MS <= now().0.abs_diff(shown_ms.get()) {
                shown_ms.set(now().0);
                show_progress(progress);
            }
        };
        block_on(verify::verify(store, self.time, depth, &observe))
    }
}

pub(super) fn show_progress(progress: Progress) {
    note(&format!(
        "checked {} of {}: {}, {} of {}; {}",
        with_separators(progress.done_partition_count as u64),
        counted(progress.partition_count, "partition"),
        counted(progress.object_count, "object"),
        bytes(progress.done_bytes),
        bytes(progress.total_bytes.max(progress.done_bytes)),
        counted(progress.checkpoint_count, "checkpoint"),
    ));
}

pub(super) fn failure(verb: &str, store: &Store, error: &SourceError) -> CliError {
    let (operation, reason) = (format!("cannot {verb} {}", store.location()), error.to_string());
    if matches!(error, SourceError::Remote(RemoteError::Bucket(_))) {
        CliError::Unreachable { origin: None, source: AdminError::Unavailable { operation, reason } }
    } else {
        CliError::Rejected(AdminError::Rejected { operation, reason })
    }
}

/// A closed pipe counts as success, so it must not hide a problem.
pub(super) fn exit(
    problems: &Findings,
    output: &mut Output,
    printed: Result<(), CliError>,
) -> Result<Exit, CliError> {
    match printed.and_then(|()| Ok(output.flush()?)) {
        Err(error) if error.code() == 0 && 0 < problems.count => Err(io::Error::other(format!(
            "the pipe is closed, and the bucket has {}",
            counted(problems.count, "problem")
        ))
        .into()),
        printed => printed.map(|()| Exit::from_health(problems.count == 0)),
    }
}

#[derive(Serialize)]
pub(super) struct Finding {
    kind: &'static str,
    topic: Option<String>,
    partition: Option<i32>,
    start: Option<i64>,
    /// The offset after the last affected one.
    end: Option<i64>,
    key: String,
    cause: String,
    remedy: &'static str,
}

const fn name(kind: ProblemKind) -> &'static str {
    match kind {
        ProblemKind::Missing => "missing",
        ProblemKind::Corrupt => "corrupt",
        ProblemKind::Unchecked => "unchecked",
        ProblemKind::Gap => "gap",
    }
}

pub(super) fn describe(findings: &Findings) -> Vec<Finding> {
    let describe = |problem: &Problem| {
        let (topic, partition) =
            problem.partition.as_ref().map(|(topic, index)| (topic.to_string(), *index)).unzip();
        let (start, end) = partition.and(Some((problem.offsets.start, problem.offsets.end))).unzip();
        let (key, cause) = (problem.key.clone(), problem.cause.clone());
        Finding { kind: name(problem.kind), topic, partition, start, end, key, cause, remedy: problem.remedy }
    };
    findings.listed.iter().map(describe).collect()
}

pub(super) fn print(output: &mut Output, findings: &Findings) -> Result<(), CliError> {
    for Problem { kind, key, partition, offsets, cause, remedy } in findings.listed.iter().take(PRINTED_MAX) {
        let place = partition.as_ref().map(|(topic, index)| {
            format!("{topic}-{index}, offsets {} to {}: ", offsets.start, offsets.end.saturating_sub(1))
        });
        output.line("")?;
        output.line(&format!("{}: {}{key}", name(*kind), place.unwrap_or_default()))?;
        output.line(&format!("  Cause: {cause}"))?;
        output.line(&format!("  Remedy: {remedy}"))?;
    }
    if PRINTED_MAX < findings.count {
        let (count, listed) = (findings.count, findings.listed.len());
        output.line("")?;
        output.line(&format!("These are {PRINTED_MAX} of {count}; --format json lists {listed}."))?;
    }
    Ok(())
}

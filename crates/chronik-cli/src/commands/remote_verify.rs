//! `remote verify`: reads everything that a restore from a bucket needs.

use chronik_admin::{counted, iso_time};
use chronik_remote::checkpoint::CheckpointId;
use chronik_remote::verify::{Depth, Verification};
use chronik_types::TimestampMs;
use clap::Args;
use serde::Serialize;

use super::remote_bucket::{self, Bucket, Finding};
use crate::error::{CliError, Exit};
use crate::output::{Output, Table, bytes, dash};
use crate::session::Session;

/// Check that a restore from a bucket would succeed, with read-only access.
#[derive(Debug, Args)]
#[command(
    after_help = "Downloads the checkpoints and all records of the restore, and verifies their checksums and offsets. The \
     cluster may be running. Credentials and the endpoint come from the provider's variables. Exits with code 10 if an \
     object is missing, corrupt or unreadable.\n\nExamples:\n  chronik remote verify s3://backups/production\n  chronik \
     remote verify file:///mnt/backups --quick --format json"
)]
pub(crate) struct Arguments {
    #[command(flatten)]
    bucket: Bucket,
    /// Read only the index of each object, not its records.
    #[arg(long)]
    quick: bool,
    /// Print JSON, like --format json.
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct Report {
    location: String,
    cluster_id: String,
    is_intact: bool,
    are_records_checked: bool,
    checkpoint: String,
    checkpoint_time: Option<String>,
    offsets_checkpoint: String,
    offsets_time: Option<String>,
    /// The checkpoint of the partitions whose objects the cluster has deleted meanwhile.
    later_checkpoint: Option<String>,
    checkpoint_count: usize,
    partition_count: usize,
    object_count: u64,
    size_bytes: u64,
    problem_count: usize,
    problems: Vec<Finding>,
    gap_count: usize,
    gaps: Vec<Finding>,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let (store, depth) =
        (arguments.bucket.open()?, if arguments.quick { Depth::Indexes } else { Depth::Records });
    let checked = arguments
        .bucket
        .check(&store, depth)
        .map_err(|error| remote_bucket::failure("verify", &store, &error))?;
    let Verification { source, later_checkpoint, progress, problems, gaps } = &checked;
    remote_bucket::show_progress(*progress);
    let report = Report {
        location: store.location().to_owned(),
        cluster_id: source.newest.image.cluster_id().unwrap_or_default().to_owned(),
        is_intact: problems.count == 0,
        are_records_checked: !arguments.quick,
        checkpoint: source.newest.id().key(),
        checkpoint_time: iso_time(TimestampMs(source.newest.info.taken_at_ms)),
        offsets_checkpoint: source.offsets.id().key(),
        offsets_time: iso_time(TimestampMs(source.offsets.info.taken_at_ms)),
        later_checkpoint: later_checkpoint.map(CheckpointId::key),
        checkpoint_count: progress.checkpoint_count,
        partition_count: progress.partition_count,
        object_count: progress.object_count,
        size_bytes: progress.done_bytes,
        problem_count: problems.count,
        problems: remote_bucket::describe(problems),
        gap_count: gaps.count,
        gaps: remote_bucket::describe(gaps),
    };
    let printed = if arguments.json || session.is_json() {
        session.output.json(&report).map_err(CliError::from)
    } else {
        print(&mut session.output, &report, &checked)
    };
    remote_bucket::exit(problems, &mut session.output, printed)
}

fn print(output: &mut Output, report: &Report, checked: &Verification) -> Result<(), CliError> {
    let (objects, partitions) =
        (counted(report.object_count, "object"), counted(report.partition_count, "partition"));
    let mut summary = Table::new(&["", ""]);
    for (name, value) in [
        ("Cluster id", report.cluster_id.clone()),
        ("Checkpoint", dash(report.checkpoint_time.as_ref())),
        ("Group offsets", dash(report.offsets_time.as_ref())),
        ("Verified", format!("{objects} of {partitions}, {}", bytes(report.size_bytes))),
    ] {
        summary.row([name.to_owned(), value]);
    }
    output.table(&summary)?;
    remote_bucket::print(output, &checked.gaps)?;
    remote_bucket::print(output, &checked.problems)?;
    output.line("")?;
    if let Some(key) = &report.later_checkpoint {
        output
            .line(&format!("The checkpoint expired meanwhile, so some partitions were checked by {key}."))?;
    }
    Ok(output.line(&match (report.problem_count, report.are_records_checked) {
        (0, true) => "A restore would succeed.".to_owned(),
        (0, false) => "All objects of a restore are readable. Their records were not checked.".to_owned(),
        (count, _) => format!("Found {}: a restore may fail or be incomplete.", counted(count, "problem")),
    })?)
}

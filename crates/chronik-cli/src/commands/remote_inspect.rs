//! `remote inspect`: shows what a restore from a bucket would return.

use std::collections::BTreeMap;

use chronik_admin::{counted, iso_time};
use chronik_remote::checkpoint::Checkpoint;
use chronik_remote::inspect::{self, TopicBackup};
use chronik_remote::restore::retention;
use chronik_remote::verify::{Depth, Verification};
use chronik_types::TimestampMs;
use clap::Args;
use serde::Serialize;

use super::remote_bucket::{self, Bucket, Finding};
use crate::error::{CliError, Exit};
use crate::output::{Table, bytes, clean, dash};
use crate::session::Session;

/// Show what a restore from a bucket would return, without a cluster.
#[derive(Debug, Args)]
#[command(
    after_help = "Credentials and the endpoint come from the provider's variables, as for a node. Exits with code 1 if the \
     bucket has no intact checkpoint, and with code 10 if objects are missing.\
     \n\nExamples:\n  chronik remote inspect s3://backups/production\n  chronik remote \
     inspect file:///mnt/backups --format json"
)]
pub(crate) struct Arguments {
    #[command(flatten)]
    bucket: Bucket,
}

#[derive(Serialize)]
struct Backup {
    location: String,
    cluster_id: String,
    generation: u64,
    checkpoint: String,
    checkpoint_time: Option<String>,
    is_complete: bool,
    /// The time of the checkpoint with the groups' offsets.
    offsets_time: Option<String>,
    /// The times of the oldest and the newest checkpoint.
    restorable_from: Option<String>,
    restorable_until: Option<String>,
    problem_count: usize,
    problems: Vec<Finding>,
    is_secured: bool,
    topics: Vec<Topic>,
    cluster_config_count: usize,
    configured_group_count: usize,
    acl_count: usize,
    user_count: usize,
    quota_count: usize,
    /// The brokers' settings that decide how long data is kept.
    retention_settings: BTreeMap<String, String>,
    warnings: Vec<&'static str>,
    not_restored: Vec<String>,
    /// Why newer checkpoints were skipped.
    skipped_checkpoints: Vec<String>,
}

#[derive(Serialize)]
struct Topic {
    name: String,
    id: String,
    is_internal: bool,
    is_tiered: bool,
    is_backed_up: bool,
    size_bytes: u64,
    partitions: Vec<Partition>,
}

#[derive(Serialize)]
struct Partition {
    #[serde(rename = "partition")]
    index: i32,
    start: i64,
    end: i64,
    size_bytes: u64,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let store = arguments.bucket.open()?;
    let failure = |error| remote_bucket::failure("inspect", &store, &error);
    let checked = arguments.bucket.check(&store, Depth::Listing).map_err(failure)?;
    let times_ms =
        chronik_object_store::block_on(inspect::times_ms(&store)).map_err(|error| failure(error.into()))?;
    let backup = describe(store.location(), &checked, times_ms);
    let printed = if session.is_json() {
        session.output.json(&backup).map_err(CliError::from)
    } else {
        print(session, &backup).and_then(|()| remote_bucket::print(&mut session.output, &checked.problems))
    };
    remote_bucket::exit(&checked.problems, &mut session.output, printed)
}

fn describe(location: &str, checked: &Verification, times_ms: Option<(i64, i64)>) -> Backup {
    let Verification { source, problems, .. } = checked;
    let (newest, counts) = (&source.newest, inspect::setting_counts(source));
    let time = |checkpoint: &Checkpoint| iso_time(TimestampMs(checkpoint.info.taken_at_ms));
    let topics: Vec<Topic> = inspect::topics(source).into_iter().map(describe_topic).collect();
    let mut not_restored = Vec::new();
    if !newest.info.is_complete {
        not_restored.push("records that were not uploaded at the time of the checkpoint".to_owned());
    }
    let excluded = topics.iter().filter(|topic| !topic.is_backed_up);
    not_restored
        .extend(excluded.map(|topic| format!("the records of {}, whose backup is turned off", topic.name)));
    not_restored.push("open transactions, and the state of transactional ids".to_owned());
    not_restored
        .push("other node settings and secrets, configs of single nodes, and replica assignments".to_owned());
    Backup {
        location: location.to_owned(),
        cluster_id: newest.image.cluster_id().unwrap_or_default().to_owned(),
        generation: newest.id().generation,
        checkpoint: newest.id().key(),
        checkpoint_time: time(newest),
        is_complete: newest.info.is_complete,
        offsets_time: time(&source.offsets),
        restorable_from: times_ms.and_then(|(oldest, _)| iso_time(TimestampMs(oldest))),
        restorable_until: times_ms.and_then(|(_, newest)| iso_time(TimestampMs(newest))),
        problem_count: problems.count,
        problems: remote_bucket::describe(problems),
        is_secured: newest.image.is_secured(),
        topics,
        cluster_config_count: counts.cluster_configs,
        configured_group_count: counts.configured_groups,
        acl_count: counts.acls,
        user_count: counts.users,
        quota_count: counts.quotas,
        retention_settings: retention::recorded(&newest.image),
        warnings: source.warnings(),
        not_restored,
        skipped_checkpoints: source.skipped.iter().map(ToString::to_string).collect(),
    }
}

fn describe_topic(topic: TopicBackup) -> Topic {
    let partitions = topic.partitions.iter().map(|it| Partition {
        index: it.index,
        start: it.start_offset,
        end: it.end_offset,
        size_bytes: it.size_bytes,
    });
    Topic {
        id: topic.id.to_string(),
        is_internal: topic.is_internal,
        is_tiered: topic.is_tiered,
        is_backed_up: !topic.is_excluded,
        size_bytes: topic.partitions.iter().map(|it| it.size_bytes).fold(0, u64::saturating_add),
        partitions: partitions.collect(),
        name: topic.name,
    }
}

fn print(session: &mut Session, backup: &Backup) -> Result<(), CliError> {
    let completeness = if backup.is_complete { "complete" } else { "may lack the latest records" };
    let settings = [
        counted(backup.cluster_config_count, "cluster config"),
        counted(backup.configured_group_count, "configured group"),
        counted(backup.acl_count, "ACL"),
        counted(backup.user_count, "user"),
        counted(backup.quota_count, "quota"),
    ];
    let mut summary = Table::new(&["", ""]);
    for (name, value) in [
        ("Cluster id", backup.cluster_id.clone()),
        ("Generation", backup.generation.to_string()),
        ("Checkpoint", format!("{} ({completeness})", dash(backup.checkpoint_time.as_ref()))),
        (
            "Restorable",
            format!(
                "{} to {}",
                dash(backup.restorable_from.as_ref()),
                dash(backup.restorable_until.as_ref())
            ),
        ),
        ("Group offsets", dash(backup.offsets_time.as_ref())),
        ("Settings", settings.join(", ")),
    ] {
        summary.row([name.to_owned(), value]);
    }
    for (name, value) in &backup.retention_settings {
        if !retention::SETTINGS.contains(&(name, value)) {
            summary.row(["Retention".to_owned(), format!("{name}={value}")]);
        }
    }
    let mut table = Table::new(&["TOPIC", "STORAGE", ">PARTITIONS", ">START", ">END", ">SIZE"]);
    for topic in &backup.topics {
        let sum =
            |offset: fn(&Partition) -> i64| topic.partitions.iter().map(offset).fold(0, i64::saturating_add);
        let storage = match (topic.is_tiered, topic.is_backed_up) {
            (true, _) => "tiered",
            (false, true) => "backup",
            (false, false) => "none",
        };
        table.row([
            topic.name.clone(),
            storage.to_owned(),
            topic.partitions.len().to_string(),
            sum(|it| it.start).to_string(),
            sum(|it| it.end).to_string(),
            bytes(topic.size_bytes),
        ]);
    }
    let output = &mut session.output;
    output.table(&summary)?;
    output.line("")?;
    output.table(&table)?;
    output.line("")?;
    output.line("START and END are sums over the partitions. A restore does not return:")?;
    backup.not_restored.iter().try_for_each(|text| output.line(&format!("- {}", clean(text))))?;
    backup
        .warnings
        .iter()
        .try_for_each(|text| output.line("").and_then(|()| output.line(&format!("Warning: {text}"))))?;
    for cause in &backup.skipped_checkpoints {
        output.remark(&format!("skipped a newer checkpoint: {cause}"))?;
    }
    Ok(())
}

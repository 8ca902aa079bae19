//! `replay`: writes the records of dead letters to their topics again.

use chronik_admin::{Filter, OffsetRanges, Replay, ReplayOptions, WriteTool, counted, with_separators};
use clap::Args;
use clap_complete::engine::ArgValueCompleter;

use super::partitioning::Partitioning;
use super::position::{self, Position};
use crate::clock::now;
use crate::completion::topics;
use crate::confirm::{Confirmation, Plan};
use crate::error::{CliError, Exit};
use crate::interrupt::Interrupt;
use crate::output::{Progress, Table, note, warn};
use crate::session::Session;

/// Write the records of dead letters to the topics that they came from.
#[derive(Debug, Args)]
#[command(
    after_help = "A letter's headers name its topic and partition. Those of share groups, Kafka Connect, Kafka Streams and Spring are \
     recognized. Records get the current time, and are partitioned by key only if they go to another topic, or if \
     no header names their partition. The letters stay in the \
     queue, and every group of a target topic receives the records.\n\nThe command ends at the offsets of its plan. If it \
     fails or is interrupted, it prints the --offsets with which to continue.\n\nExamples:\n  chronik replay dlq.orders \
     --dry-run\n  chronik replay dlq.orders --from 2h --filter 'key = c-1' --to refunds --yes"
)]
pub(crate) struct Arguments {
    /// Read this dead-letter queue.
    #[arg(value_name = "QUEUE", add = ArgValueCompleter::new(topics))]
    queue: String,
    /// Write to this topic. [default: the topic in each letter's headers]
    #[arg(long, value_name = "TOPIC", add = ArgValueCompleter::new(topics))]
    to: Option<String>,
    /// Replay only letters that match this filter, as in 'consume'.
    #[arg(long, value_name = "FILTER", value_parser = Filter::parse)]
    filter: Option<Filter>,
    /// Replay only letters that have exactly this key.
    #[arg(short, long, value_name = "KEY")]
    key: Option<String>,
    /// Start at this offset or time. [default: start]
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, value_parser = position::parse)]
    from: Option<Position>,
    /// Stop before this offset or time. [default: end]
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, value_parser = position::parse)]
    until: Option<Position>,
    /// Read only these partitions of the queue.
    #[arg(short, long, alias = "partition", value_name = "N,…", value_delimiter = ',')]
    partitions: Vec<i32>,
    /// Read only these offsets of the queue, such as 0:15-20,3:7.
    #[arg(long, value_name = "PARTITION:FIRST-LAST,…", conflicts_with_all = ["from", "until", "partitions"])]
    offsets: Option<OffsetRanges>,
    /// Keep the headers that describe the failure.
    #[arg(long)]
    keep_error_headers: bool,
    #[command(flatten)]
    partitioning: Partitioning,
    #[command(flatten)]
    confirmation: Confirmation,
}

impl Arguments {
    fn options(&self, session: &Session) -> ReplayOptions {
        let filter = self.filter.clone().unwrap_or_default();
        ReplayOptions {
            queue: self.queue.clone(),
            partitions: self.partitions.clone(),
            from: self.from,
            until: self.until,
            offsets: self.offsets.clone(),
            filter: self.key.iter().fold(filter, |filter, key| filter.with_key(key)),
            target: self.to.clone(),
            keeps_error_headers: self.keep_error_headers,
            by_key: self.partitioning.by_key,
            partitioner: self.partitioning.partitioner(session),
            tool: WriteTool::Replay,
        }
    }
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    for (label, position) in [("from", arguments.from), ("until", arguments.until)] {
        if let Some(time) = position.and_then(Position::as_iso_time) {
            note(&format!("{label} {time}"));
        }
    }
    if arguments.from.zip(arguments.until).is_some_and(|(from, until)| from.is_after(until)) {
        return Err(CliError::Usage(
            "--from is after --until, which selects no letters; swap them".to_owned(),
        ));
    }
    let options = arguments.options(session);
    let partitioner = options.partitioner.unwrap_or_default();
    let mut replay = Replay::new(session.connect()?, session.decoder()?, options, session.timeout());
    let mut progress = Progress::new(None, true);
    let planned = replay.plan(&mut || {
        progress.advance(1);
        Ok(())
    });
    drop(progress);
    let planned = planned.map_err(|error| session.failure(error))?;
    let queue = &arguments.queue;
    let selected = format!(
        "{} of {}",
        with_separators(planned.record_count() as u64),
        counted(planned.scanned_count, "dead letter")
    );
    if planned.targets.is_empty() {
        note(&format!("nothing to replay: {selected} in {queue} match"));
        arguments.filter.as_ref().and_then(Filter::hint).into_iter().for_each(note);
        return Confirmation::nothing_to_do(session);
    }
    let placement = match planned.by_key_count {
        0 => "return to their partitions".to_owned(),
        count if count == planned.record_count() => format!("are partitioned by key with {partitioner}"),
        count => format!(
            "return to their partitions, except for {} partitioned by key with {partitioner}",
            counted(count, "record")
        ),
    };
    note(&format!("{selected} in {queue} are selected; their records get new timestamps, and {placement}"));
    warn(planned.warnings.iter().cloned());
    let mut table = Table::new(&["TO TOPIC", ">RECORDS", "OFFSETS IN THE QUEUE"]);
    for target in &planned.targets {
        table.row([
            target.topic.clone(),
            with_separators(target.record_count as u64),
            target.offsets.to_string(),
        ]);
    }
    let plan = Plan { changes: planned.targets.clone(), table, deletes: Vec::new() };
    arguments.confirmation.confirm_and_apply(session, &plan, |session| {
        let (interrupt, mut progress) = (Interrupt::install()?, Progress::new(None, true));
        let result = replay.run(&planned, &now, &mut || {
            progress.advance(1);
            if interrupt.is_set() { Err("the command was interrupted".to_owned()) } else { Ok(()) }
        });
        drop(progress);
        result.map_err(|incomplete| {
            let rest = &incomplete.progress.rest;
            session.failure(incomplete.to_error(&format!(
                "run the command with --offsets {rest} instead of any --from, --until and --partitions"
            )))
        })?;
        note(&format!("the letters stay in {queue}, so another replay would write their records again"));
        Ok(())
    })
}

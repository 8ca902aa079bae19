//! `consume`: prints the latest records of topics, or a range of records.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_admin::{
    Layout, OffsetSpec, Range, Reader, Record, counted, last_records, missing_offset_error, offsets_at,
};
use chronik_client::{Client, Deadline};
use chronik_types::TopicPartition;
use clap::Args;
use clap_complete::engine::ArgValueCompleter;

use super::position::{Position, Selection, commits};
use crate::clock::now;
use crate::completion::{groups, topics};
use crate::error::{CliError, Exit};
use crate::output::{Pattern, Progress, RecordFormat, RecordPrinter, note};
use crate::session::Session;

/// The number of records shown without `-n`, as in `tail`.
const TAIL_COUNT: usize = 10;
/// Records are printed in batches of this size, so that table columns can be sized to fit.
const PRINT_BATCH_SIZE: usize = 100;
/// The fetch wait time with `--follow`. It is shorter with several leaders, so that an idle leader does not delay the
/// others.
const FOLLOW_WAIT: Duration = Duration::from_millis(500);
const FOLLOW_WAIT_SHARED: Duration = Duration::from_millis(100);

/// Print the latest records of topics, or read from a given position.
#[derive(Debug, Args)]
#[command(
    after_help = "If the output is piped, only the values are printed. Without -n and --from, --grep scans the whole \
     topic.\n\nTimes are relative (2h, 30m, 7d) or absolute (21:30, 2026-12-21, 2026-12-21T21:30+01:00). The \
     default time zone is UTC.\n\nExamples:\n  chronik consume orders -n 2\n  chronik consume orders --from \
     1h --grep paid --format json"
)]
pub(crate) struct Arguments {
    /// Read these topics; optional with --next.
    #[arg(value_name = "TOPIC", required_unless_present = "next", add = ArgValueCompleter::new(topics))]
    topics: Vec<String>,
    /// Print N records: the latest, or the first from the start position.
    #[arg(short = 'n', long, value_name = "N")]
    count: Option<usize>,
    /// Keep printing new records as they arrive.
    #[arg(short = 'F', long)]
    follow: bool,
    /// Start at 'start', an offset or a time.
    #[arg(long, value_name = "POSITION", conflicts_with = "next")]
    from: Option<Position>,
    /// Stop before this offset or time.
    #[arg(long, value_name = "POSITION", conflicts_with = "follow")]
    until: Option<Position>,
    /// Read only these partitions.
    #[arg(short, long, value_name = "N,…", value_delimiter = ',')]
    partitions: Vec<i32>,
    /// Start at this group's committed offsets; without -n, print one record per partition.
    #[arg(long, value_name = "GROUP", add = ArgValueCompleter::new(groups))]
    next: Option<String>,
    /// Print only records whose key, value or headers contain this text.
    #[arg(long, value_name = "TEXT")]
    grep: Option<String>,
    /// Format records as kcat does: %t topic, %p partition, %o offset, %k key, %s value, %T time in ms, %h headers.
    #[arg(short = 'f', long = "fields", value_name = "PATTERN", conflicts_with = "format")]
    fields: Option<Pattern>,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    for (label, position) in [("from", arguments.from), ("until", arguments.until)] {
        if let Some(time) = position.and_then(Position::as_iso_time) {
            note(&format!("{label} {time}"));
        }
    }
    let client = session.connect()?;
    let (layout, parts) = session.execute(|client, deadline| {
        let selection = Selection {
            topics: &arguments.topics,
            partitions: &arguments.partitions,
            group: arguments.next.as_deref(),
        };
        let layout = selection.layout(client, deadline)?;
        let parts = ranges(arguments, &selection, client, &layout, deadline)?;
        Ok((layout, parts))
    })?;
    let format = match &arguments.fields {
        _ if session.is_json() => RecordFormat::Json,
        Some(pattern) => RecordFormat::Pattern(pattern.clone()),
        None if session.output.is_terminal() => RecordFormat::Table,
        None => RecordFormat::Values,
    };
    let mut printer = Printer {
        records: RecordPrinter::new(format, layout.topics.len() > 1),
        needle: arguments.grep.as_deref().map(str::as_bytes),
        left: usize::MAX,
        seen: 0,
        matched: 0,
        progress: Progress::new(None, false),
    };
    let is_tail = arguments.from.is_none() && arguments.next.is_none() && arguments.grep.is_none();
    if is_tail {
        let count = arguments.count.unwrap_or(TAIL_COUNT);
        let records = last_records(&client, &layout, &parts, count, session.timeout());
        let records = records.map_err(|error| session.failure(error))?;
        printer.print(session, records)?;
    } else {
        printer.left = match (&arguments.next, arguments.count) {
            (Some(_), None) if !arguments.follow && arguments.grep.is_none() => {
                return print_next(session, &client, &layout, parts, &mut printer);
            }
            (_, count) => count.unwrap_or(usize::MAX),
        };
        let offsets = parts.iter().map(|(_, range)| range.until.abs_diff(range.from)).sum();
        printer.progress = Progress::new(Some(offsets), !session.output.is_terminal());
        printer.drain(session, &mut Reader::new(client.clone(), layout.clone(), parts.clone()))?;
        printer.progress = Progress::new(None, false);
    }
    if arguments.follow {
        let ends = parts.into_iter().map(|(id, range)| (id, Range { from: range.until, until: i64::MAX }));
        follow(session, Reader::new(client, layout, ends), &mut printer)?;
    }
    if arguments.grep.is_some() {
        let seen = counted(printer.seen, "record");
        session.output.remark(&format!("{} of {seen} match", printer.matched))?;
    }
    Ok(Exit::Success)
}

/// Resolves the arguments to an offset range for each partition.
fn ranges(
    arguments: &Arguments,
    selection: &Selection<'_>,
    client: &Client,
    layout: &Layout,
    deadline: Deadline,
) -> Result<Vec<(TopicPartition, Range)>, chronik_admin::AdminError> {
    let ids = selection.ids(layout)?;
    let starts = offsets_at(client, layout, ids.clone(), OffsetSpec::Start, deadline)?;
    let ends = offsets_at(client, layout, ids.clone(), OffsetSpec::StableEnd, deadline)?;
    let from = match (&arguments.next, &arguments.from) {
        (Some(group), _) => Some(commits(client, group, deadline)?),
        (None, Some(position)) => Some(position.offsets(client, layout, &ids, deadline)?),
        (None, None) => None,
    };
    let until =
        arguments.until.map(|position| position.offsets(client, layout, &ids, deadline)).transpose()?;
    let mut parts = Vec::with_capacity(ids.len());
    for id in ids {
        let (Some(start), Some(end)) = (starts.get(&id), ends.get(&id)) else {
            return Err(missing_offset_error(client, layout, &id, deadline));
        };
        let (start, end) = (start.offset, end.offset.max(start.offset));
        let offset_or = |offsets: &Option<BTreeMap<TopicPartition, i64>>, otherwise: i64| {
            offsets
                .as_ref()
                .map_or(otherwise, |offsets| offsets.get(&id).copied().unwrap_or(otherwise))
                .clamp(start, end)
        };
        let range = Range { from: offset_or(&from, start), until: offset_or(&until, end) };
        parts.push((id, range));
    }
    Ok(parts)
}

/// Prints the record at the group's committed offset in each partition.
fn print_next(
    session: &mut Session,
    client: &Client,
    layout: &Layout,
    parts: Vec<(TopicPartition, Range)>,
    printer: &mut Printer<'_>,
) -> Result<Exit, CliError> {
    let first = Reader::new(client.clone(), layout.clone(), parts).first_of_each(session.timeout());
    let first = first.map_err(|error| session.failure(error))?;
    if first.is_empty() {
        note("the group has no unread records");
    }
    printer.left = usize::MAX;
    printer.print(session, first)?;
    Ok(Exit::Success)
}

/// Prints new records until the count is reached, if any. Retries while nodes are unreachable.
fn follow(session: &mut Session, mut reader: Reader, printer: &mut Printer<'_>) -> Result<(), CliError> {
    session.output.flush()?;
    let mut last_message = String::new();
    while printer.left > 0 {
        let wait = if reader.leader_count() > 1 { FOLLOW_WAIT_SHARED } else { FOLLOW_WAIT };
        match reader.fetch(wait, Deadline::after(session.timeout())) {
            Ok(_) => {}
            Err(error) if error.is_unavailable() => {
                let message = format!("waiting: {error}");
                if message != last_message {
                    note(&message);
                    last_message = message;
                }
            }
            Err(error) => return Err(session.failure(error)),
        }
        let mut records = Vec::new();
        while let Some(record) = reader.pop() {
            records.push(record);
        }
        printer.print(session, records)?;
        session.output.flush()?;
    }
    Ok(())
}

/// Filters records and prints them up to the requested count.
struct Printer<'a> {
    records: RecordPrinter,
    needle: Option<&'a [u8]>,
    left: usize,
    seen: usize,
    matched: usize,
    progress: Progress,
}

impl Printer<'_> {
    /// Prints the reader's remaining records.
    fn drain(&mut self, session: &mut Session, reader: &mut Reader) -> Result<(), CliError> {
        let mut records = Vec::new();
        while self.left > records.len() {
            let next = reader.next(session.timeout()).map_err(|error| session.failure(error))?;
            let Some(record) = next else { break };
            if !self.matches(&record) {
                continue;
            }
            records.push(record);
            if records.len() == PRINT_BATCH_SIZE {
                self.emit(session, &std::mem::take(&mut records))?;
            }
        }
        self.emit(session, &records)
    }

    fn print(&mut self, session: &mut Session, mut records: Vec<Record>) -> Result<(), CliError> {
        records.retain(|record| self.matches(record));
        records.truncate(self.left);
        self.emit(session, &records)
    }

    fn emit(&mut self, session: &mut Session, records: &[Record]) -> Result<(), CliError> {
        self.left = self.left.saturating_sub(records.len());
        Ok(self.records.print(&mut session.output, records, now())?)
    }

    fn matches(&mut self, record: &Record) -> bool {
        self.seen += 1;
        self.progress.advance(1);
        let Some(needle) = self.needle else { return true };
        let has = |bytes: &[u8]| memchr::memmem::find(bytes, needle).is_some();
        let headers = record.headers.iter().flat_map(|(name, value)| [Some(name), value.as_ref()]);
        let matches = [record.key.as_ref(), record.value.as_ref()]
            .into_iter()
            .chain(headers)
            .flatten()
            .any(|bytes| has(bytes));
        self.matched += usize::from(matches);
        matches
    }
}

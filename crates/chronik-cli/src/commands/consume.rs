//! `consume`: prints the latest records of topics, or a range of records.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_admin::schemas::{DecodedRecord, Part};
use chronik_admin::{
    Filter, HeldBack, Isolation, Layout, OffsetSpec, Range, Reader, Record, counted, last_records,
    missing_offset_error, offsets_at,
};
use chronik_client::{Client, Deadline};
use chronik_types::TopicPartition;
use clap::Args;
use clap_complete::engine::ArgValueCompleter;

use super::console_properties::record_pattern;
use super::consume_decode::Selector;
use super::consume_group;
use super::consume_outcome::{check_held_back, check_idle, incomplete};
use super::position::{Position, Selection, commits};
use crate::clock::now;
use crate::completion::{groups, topics};
use crate::error::{CliError, Exit};
use crate::output::{Pattern, PayloadFormats, Progress, RecordFormat, RecordPrinter, note};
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
#[derive(Clone, Debug, Args)]
#[command(
    after_help = "If the output is piped, only the values are printed. On a terminal, records with a schema are decoded to \
     JSON, and other binary data is shown as hex. With --grep, --filter or --key, the command begins at the start unless it has --from, and -n counts the \
     matches. An open transaction holds back all later records \
     of its partition; the command then fails, as it does whenever its output is incomplete.\n\nWith --group, the command shares the partitions with the group's other members, starts at the \
     committed offsets and commits what it has read. Partitions without a committed offset begin at --from, at \
     auto.offset.reset of --command-config, or at the start. It leaves the group at the end of its partitions, or \
     with --follow on Ctrl-C.\n\n-N is N offsets before the end of each partition, and +N is N after its start.\n\nTimes are relative (2h, 30m, 7d) or absolute (21:30, 2026-12-21, 2026-12-21T21:30+01:00, @1797888600000). The \
     default time zone is UTC.\n\nExamples:\n  chronik consume orders -n 2\n  chronik consume orders --from \
     1h --grep paid --format json"
)]
pub(crate) struct Arguments {
    /// Read these topics; optional with --next.
    #[arg(value_name = "TOPIC", required_unless_present = "next", add = ArgValueCompleter::new(topics))]
    pub(super) topics: Vec<String>,
    /// Print N records: the latest, or the first from the start position. [default: the latest 10]
    #[arg(short = 'n', long, aliases = ["max-messages", "num"], value_name = "N", value_parser = crate::arguments::integer::<usize>)]
    pub(super) count: Option<usize>,
    /// Keep printing new records as they arrive.
    #[arg(short = 'F', long)]
    pub(super) follow: bool,
    /// Start at 'start', an offset or a time.
    #[arg(
        long,
        alias = "offset",
        value_name = "POSITION",
        allow_hyphen_values = true,
        conflicts_with = "next"
    )]
    #[arg(value_parser = super::position::parse)]
    pub(super) from: Option<Position>,
    /// Start at the first record.
    #[arg(long, hide = true, conflicts_with_all = ["from", "next"])]
    from_beginning: bool,
    /// Follow until no record arrives for this many milliseconds.
    #[arg(long, hide = true, value_name = "MS", conflicts_with = "until")]
    timeout_ms: Option<u64>,
    /// Stop before this offset or time.
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, conflicts_with = "follow")]
    #[arg(value_parser = super::position::parse)]
    until: Option<Position>,
    /// Read only these partitions.
    #[arg(short, long, alias = "partition", value_name = "N,…", value_delimiter = ',')]
    partitions: Vec<i32>,
    /// Start at this group's committed offsets; without -n, print one record per partition.
    #[arg(long, value_name = "GROUP", add = ArgValueCompleter::new(groups))]
    next: Option<String>,
    /// Join this consumer group and commit the offsets.
    #[arg(short, long, value_name = "GROUP", conflicts_with_all = ["next", "until", "partitions"],
          add = ArgValueCompleter::new(groups))]
    group: Option<String>,
    #[arg(
        long,
        value_name = "LEVEL",
        help = "With read_uncommitted, also print open and aborted transactions [default: read_committed]"
    )]
    isolation_level: Option<Isolation>,
    /// Print only records whose key, value or headers contain this text, as stored or decoded.
    #[arg(long, value_name = "TEXT")]
    pub(super) grep: Option<String>,
    /// Print only records that match a filter of the console, such as '$.amount > 100 and key:c-41'.
    #[arg(long, value_name = "FILTER", value_parser = Filter::parse)]
    pub(super) filter: Option<Filter>,
    /// Print only records that have exactly this key.
    #[arg(short, long, value_name = "KEY")]
    key: Option<String>,
    /// Format records as kcat does: %t topic, %p partition, %o offset, %k key, %s value, %T time in ms, %h headers.
    #[arg(short = 'f', long = "fields", value_name = "PATTERN", conflicts_with = "format")]
    fields: Option<Pattern>,
    /// Set print.key, key.separator and similar properties.
    #[arg(long = "property", alias = "formatter-property", hide = true, value_name = "NAME=VALUE",
          conflicts_with_all = ["fields", "format"])]
    properties: Vec<String>,
    #[command(flatten)]
    pub(super) payloads: PayloadFormats,
}

impl Arguments {
    pub(super) const fn is_search(&self) -> bool {
        self.grep.is_some() || self.filter.is_some()
    }

    pub(super) fn isolation(&self) -> Isolation {
        self.isolation_level.unwrap_or_default()
    }

    /// How long to wait for open transactions before reading. With `--follow`, the reader waits for them.
    pub(super) fn transaction_wait(&self) -> Duration {
        if self.follow { Duration::ZERO } else { HeldBack::WAIT }
    }
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let configured = session.target.defaults.isolation.as_deref().map(str::parse::<Isolation>);
    let arguments = &Arguments {
        isolation_level: arguments.isolation_level.or(configured.transpose().map_err(CliError::Usage)?),
        from: arguments.from.or(arguments.from_beginning.then_some(Position::Start)),
        follow: arguments.follow || arguments.timeout_ms.is_some(),
        fields: record_pattern(&arguments.properties)?.or_else(|| arguments.fields.clone()),
        filter: match &arguments.key {
            Some(key) => Some(arguments.filter.clone().unwrap_or_default().with_key(key)),
            None => arguments.filter.clone(),
        },
        ..arguments.clone()
    };
    // The parser misses this conflict if --format precedes the command.
    if session.is_json() && arguments.fields.is_some() {
        return Err(CliError::Usage("--format json cannot be combined with -f or --property".to_owned()));
    }
    if session.is_json() && arguments.payloads.has_conversion() {
        let text = "--format json prints exact bytes, so it cannot be combined with --key-format or --value-format, except for schema";
        return Err(CliError::Usage(text.to_owned()));
    }
    for (label, position) in [("from", arguments.from), ("until", arguments.until)] {
        if let Some(time) = position.and_then(Position::as_iso_time) {
            note(&format!("{label} {time}"));
        }
    }
    if let Some(group) = &arguments.group {
        let mut printer = Printer::new(session, arguments, arguments.topics.len())?;
        return consume_group::run(session, arguments, group, &mut printer);
    }
    if let Some(group) = &session.target.defaults.group {
        note(&format!("group.id is not used; to join {group} and commit offsets, add --group"));
    }
    read(session, arguments)
}

/// Reads without joining a group.
fn read(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let client = session.connect()?;
    let (layout, mut parts) = session.execute(|client, deadline| {
        let selection = Selection {
            topics: &arguments.topics,
            partitions: &arguments.partitions,
            group: arguments.next.as_deref(),
        };
        let layout = selection.layout(client, deadline)?;
        let parts = ranges(arguments, &selection, client, &layout, deadline)?;
        Ok((layout, parts))
    })?;
    let isolation = arguments.isolation();
    let held =
        HeldBack::find(&client, &layout, &parts, isolation, arguments.transaction_wait(), session.timeout());
    let held = held.map_err(|error| session.failure(error))?;
    for (id, range) in &mut parts {
        *range = held.readable(id, *range);
    }
    let reader = |parts: Vec<(TopicPartition, Range)>| {
        Reader::new(client.clone(), layout.clone(), parts).with_isolation(isolation)
    };
    let mut printer = Printer::new(session, arguments, layout.topics.len())?;
    let is_tail = arguments.from.is_none() && arguments.next.is_none() && !arguments.is_search();
    if is_tail {
        let count = arguments.count.unwrap_or(TAIL_COUNT);
        // On a terminal the offsets show that there are older records. In a file, nothing would.
        let needs_notice = arguments.count.is_none() && !arguments.follow && !session.output.is_terminal();
        let records = last_records(
            &client,
            &layout,
            &parts,
            isolation,
            count + usize::from(needs_notice),
            session.timeout(),
        );
        let mut records = records.map_err(|error| session.failure(error))?;
        let omitted = records.drain(..records.len().saturating_sub(count)).count();
        printer.print(session, records)?;
        if omitted > 0 {
            session.output.remark(&format!(
                "printed only the last {count} records; use --from start for all, or -n for another count"
            ))?;
        }
    } else {
        printer.left = match (&arguments.next, arguments.count) {
            (Some(_), None) if !arguments.follow && !arguments.is_search() => {
                return print_next(session, reader(parts), held, &mut printer);
            }
            (_, count) => count.unwrap_or(usize::MAX),
        };
        let offsets = parts.iter().map(|(_, range)| range.until.abs_diff(range.from)).sum();
        printer.progress = Progress::new(Some(offsets), !session.output.is_terminal());
        printer.drain(session, &mut reader(parts.clone()))?;
        printer.progress = Progress::new(None, false);
    }
    if arguments.follow {
        if !held.is_empty() {
            session.output.remark(&format!("waiting: {held}"))?;
        }
        let ends = parts.into_iter().map(|(id, range)| (id, Range { from: range.until, until: i64::MAX }));
        follow(session, reader(ends.collect()), isolation, &mut printer)?;
    }
    if arguments.is_search() {
        let seen = counted(printer.seen, "record");
        session.output.remark(&format!("{} of {seen} match", printer.matched))?;
        if let Some(hint) = arguments.filter.as_ref().and_then(Filter::hint).filter(|_| printer.matched == 0)
        {
            note(hint);
        }
    }
    session.output.flush()?;
    if !arguments.follow && printer.left > 0 {
        check_held_back(&held)?;
    }
    printer.outcome()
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
    let ends = offsets_at(client, layout, ids.clone(), OffsetSpec::End, deadline)?;
    let resolve = |position: Position| {
        let resolved = position.resolve_with(client, layout, &ids, Isolation::ReadUncommitted, deadline)?;
        if let Some(problem) = position.past_end(&resolved, |_, _| false) {
            note(&problem);
        }
        Ok::<_, chronik_admin::AdminError>(resolved.into_iter().map(|(id, it)| (id, it.wanted)).collect())
    };
    let from = match &arguments.next {
        Some(group) => Some(commits(client, group, deadline)?),
        // As in Kafka's consumer, the records that an open transaction holds back are still to come.
        None if arguments.follow && arguments.from == Some(Position::End) => {
            let found = offsets_at(client, layout, ids.clone(), arguments.isolation().end(), deadline)?;
            if let Some(id) = ids.iter().find(|id| !found.contains_key(*id)) {
                return Err(missing_offset_error(client, layout, id, deadline));
            }
            Some(found.into_iter().map(|(id, it)| (id, it.offset)).collect())
        }
        None => arguments.from.map(resolve).transpose()?,
    };
    let until = arguments.until.map(resolve).transpose()?;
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
        if let Some(Position::Offset(wanted)) = arguments.from
            && wanted < start
        {
            note(&format!("{id} starts at offset {start}; the earlier records were deleted"));
        }
        let range = Range { from: offset_or(&from, start), until: offset_or(&until, end) };
        parts.push((id, range));
    }
    if parts.iter().all(|(_, range)| range.from >= range.until) {
        let is_reversed =
            arguments.from.zip(arguments.until).is_some_and(|(from, until)| from.is_after(until));
        if arguments.from == Some(Position::End) && !arguments.follow {
            note("--from end selects no records; add --follow to wait for new ones");
        } else if is_reversed || parts.iter().any(|(_, range)| range.from > range.until) {
            note("warning: --until selects no records, because it is before the first position");
        }
    }
    Ok(parts)
}

/// Prints the record at the group's committed offset in each partition.
fn print_next(
    session: &mut Session,
    reader: Reader,
    mut held: HeldBack,
    printer: &mut Printer<'_>,
) -> Result<Exit, CliError> {
    let first = reader.first_of_each(session.timeout());
    let first = first.map_err(|error| session.failure(error))?;
    held.retain(|id| !first.iter().any(|it| it.topic == id.topic && it.partition == id.partition.0));
    if first.is_empty() && held.is_empty() {
        note("the group has no unread records");
    }
    printer.left = usize::MAX;
    let needs_notice = !first.is_empty() && !session.output.is_terminal();
    printer.print(session, first)?;
    if needs_notice {
        session.output.remark("printed only the next record of each partition; use -n for more")?;
    }
    session.output.flush()?;
    check_held_back(&held)?;
    printer.outcome()
}

/// Prints new records until the count is reached, if any. Retries while nodes are unreachable.
fn follow(
    session: &mut Session,
    mut reader: Reader,
    isolation: Isolation,
    printer: &mut Printer<'_>,
) -> Result<(), CliError> {
    session.output.flush()?;
    printer.restart_idle_timer();
    let mut outage = Outage::default();
    while !printer.is_done() {
        outage.tolerate(printer.poll(session, &mut reader))?;
    }
    if printer.left > 0 { check_idle(session, &reader, isolation) } else { Ok(()) }
}

/// Reports why the cluster is unavailable, without repeating itself.
#[derive(Default)]
pub(super) struct Outage(String);

impl Outage {
    /// Passes on a result, except that an unavailable cluster is reported and gives `None`.
    pub(super) fn tolerate<T>(&mut self, result: Result<T, CliError>) -> Result<Option<T>, CliError> {
        let Err(CliError::Unreachable { source, .. }) = &result else { return result.map(Some) };
        let message = format!("waiting: {source}");
        if message != self.0 {
            note(&message);
            self.0 = message;
        }
        Deadline::after(Duration::MAX).pause(FOLLOW_WAIT_SHARED);
        Ok(None)
    }
}

/// Filters records and prints them up to the requested count.
pub(super) struct Printer<'a> {
    records: RecordPrinter,
    selector: Selector<'a>,
    /// The number of records still to print.
    pub(super) left: usize,
    /// With `--timeout-ms`, the time at which to stop if no record arrives.
    idle: Option<Deadline>,
    seen: usize,
    matched: usize,
    progress: Progress,
    /// Whether records were deleted before they could be printed.
    has_gap: bool,
}

impl<'a> Printer<'a> {
    fn new(session: &mut Session, arguments: &'a Arguments, topic_count: usize) -> Result<Self, CliError> {
        let format = match &arguments.fields {
            _ if session.is_json() => RecordFormat::Json,
            Some(pattern) => RecordFormat::Pattern(pattern.clone()),
            None if session.output.is_terminal() => RecordFormat::Table,
            None => RecordFormat::Values,
        };
        let is_table = matches!(format, RecordFormat::Table);
        let records = RecordPrinter::new(format, topic_count > 1).with_payloads(arguments.payloads);
        for part in [Part::Key, Part::Value] {
            if arguments.payloads.of(part).is_some() && !records.shows(part) {
                let name = part.name();
                note(&format!(
                    "warning: --{name}-format has no effect, because no {name}s are printed; use -f '%k %s\\n'"
                ));
            }
        }
        let shows_decoded = records.shows_decoded(&session.output);
        Ok(Self {
            records,
            selector: Selector::new(session, arguments, shows_decoded, is_table)?,
            left: usize::MAX,
            idle: arguments.timeout_ms.map(|ms| Deadline::after(Duration::from_millis(ms))),
            seen: 0,
            matched: 0,
            has_gap: false,
            progress: Progress::new(None, false),
        })
    }

    /// Returns whether the count is reached, or no record has arrived for `--timeout-ms`.
    pub(super) fn is_done(&self) -> bool {
        self.left == 0 || self.idle.is_some_and(|idle| idle.remaining().is_none())
    }

    /// Fails if records were deleted before they could be printed, or could not be decoded.
    pub(super) fn outcome(&self) -> Result<Exit, CliError> {
        if self.has_gap {
            return Err(incomplete(
                "records were deleted during the read; raise the topic's retention".to_owned(),
            ));
        }
        self.selector.outcome()?;
        Ok(Exit::Success)
    }

    fn report_deletions(&mut self, reader: &mut Reader) {
        if let Some(notice) = reader.take_deletion_notice() {
            note(&notice);
            self.has_gap = true;
        }
    }

    /// Restarts the wait of `--timeout-ms`.
    pub(super) fn restart_idle_timer(&mut self) {
        self.idle = self.idle.map(|idle| Deadline::after(idle.limit()));
    }

    /// Fetches once, and prints and flushes the new records. Records beyond the count stay in the reader.
    pub(super) fn poll(&mut self, session: &mut Session, reader: &mut Reader) -> Result<(), CliError> {
        let wait = if reader.leader_count() > 1 { FOLLOW_WAIT_SHARED } else { FOLLOW_WAIT };
        let fetched = reader.fetch(wait, session.deadline());
        self.report_deletions(reader);
        let (mut records, seen) = (Vec::new(), self.seen);
        while records.len() < self.left
            && let Some(record) = reader.pop()
        {
            records.extend(self.select(record));
        }
        self.emit(session, &records)?;
        session.output.flush()?;
        if self.seen > seen {
            self.restart_idle_timer();
        }
        fetched.map(drop).map_err(|error| session.failure(error))
    }

    /// Prints the reader's remaining records.
    fn drain(&mut self, session: &mut Session, reader: &mut Reader) -> Result<(), CliError> {
        let mut records = Vec::new();
        while self.left > records.len() {
            let next = reader.next(session.timeout()).map_err(|error| session.failure(error))?;
            let Some(record) = next else { break };
            records.extend(self.select(record));
            if records.len() == PRINT_BATCH_SIZE {
                self.emit(session, &std::mem::take(&mut records))?;
            }
        }
        self.report_deletions(reader);
        self.emit(session, &records)
    }

    fn print(&mut self, session: &mut Session, records: Vec<Record>) -> Result<(), CliError> {
        let mut records: Vec<_> = records.into_iter().filter_map(|record| self.select(record)).collect();
        records.truncate(self.left);
        self.emit(session, &records)
    }

    fn emit(&mut self, session: &mut Session, records: &[DecodedRecord]) -> Result<(), CliError> {
        self.left = self.left.saturating_sub(records.len());
        Ok(self.records.print_decoded(&mut session.output, records, now())?)
    }

    fn select(&mut self, record: Record) -> Option<DecodedRecord> {
        self.seen += 1;
        self.progress.advance(1);
        self.selector.select(record).inspect(|_| self.matched += 1)
    }
}

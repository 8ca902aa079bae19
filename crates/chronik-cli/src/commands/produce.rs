//! `produce`: writes records from an argument, a file, lines of input or the JSON output of `consume`.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _, Read as _};

use bytes::Bytes;
use chronik_admin::{
    NewRecord, PartitionSource, Producer, RecordHeader, RecordMetadata, TimestampCheck, WriteCheck,
    WriteTool, counted,
};
use chronik_protocol::records::Compression;
use clap::Args;
use clap_complete::engine::ArgValueCompleter;
use serde::Serialize;

use super::console_properties::key_separator;
use super::lines::{LINE_BYTES_MAX, Lines};
use super::partitioning::Partitioning;
use super::produce_schema::{Encoders, SchemaOptions};
use crate::clock::now;
use crate::completion::topics;
use crate::error::{CliError, Exit};
use crate::output::{Progress, note, warn};
use crate::session::Session;

const NEW_TIMESTAMPS: &str = "to write the records with the current time, add --new-timestamps";

/// Write one record from the command line, or one per line of standard input.
#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Records are written with acks=all. Lines may end in LF or CRLF, a byte order mark is removed, and UTF-16 is \
     converted to UTF-8. With --format json, the input is the output of 'consume --format \
     json', and keys, headers, timestamps and partitions are preserved. A timestamp older than the topic's retention gets a \
     warning, because the record can be deleted at once. A key or value that is not a \
     string is written as its JSON text.\n\nWith --value-schema or --key-schema, the input is JSON as 'consume' prints it, so a string needs \
     its quotes. A line that does not match the schema, or has an unknown field, stops the command.\n\nThe command warns if \
     the topic's subjects or latest records show another encoding or partitioner.\n\nExamples:\n  chronik produce \
     orders '{\"order\": 1}' -k c-419 -H trace=7f3a91\n  chronik consume orders -n 5 --format json | chronik \
     produce refunds --format json --by-key"
)]
pub(crate) struct Arguments {
    /// Write to this topic.
    #[arg(value_name = "TOPIC", add = ArgValueCompleter::new(topics))]
    topic: String,
    /// Write this value instead of reading standard input.
    #[arg(value_name = "VALUE", conflicts_with_all = ["file", "null"])]
    value: Option<String>,
    /// Use this key for all records.
    #[arg(short, long, value_name = "KEY", conflicts_with = "separator")]
    key: Option<String>,
    /// Split each line into key and value at this separator; \t means tab.
    #[arg(short = 'K', long, alias = "key-separator", value_name = "SEPARATOR", conflicts_with_all = ["value", "file"])]
    separator: Option<String>,
    /// Add this header to all records; without '=', its value is null.
    #[arg(short = 'H', long = "header", value_name = "NAME=VALUE")]
    headers: Vec<String>,
    /// Write a tombstone for the key of -k; with -K, write empty values as tombstones.
    #[arg(long)]
    null: bool,
    /// Write the entire file, including line endings, as one record; - is standard input.
    #[arg(long, value_name = "FILE", conflicts_with = "null")]
    file: Option<String>,
    /// Write to this partition. [default: by key]
    #[arg(short, long, value_name = "N", conflicts_with_all = ["by_key", "partitioner"])]
    partition: Option<i32>,
    #[command(flatten)]
    partitioning: Partitioning,
    /// Use the current time, even if a JSON record specifies a time.
    #[arg(long)]
    new_timestamps: bool,
    /// Split the input only at LF, and keep all other bytes.
    #[arg(long, alias = "raw")]
    verbatim: bool,
    /// Compress with none, gzip, snappy, lz4 or zstd. [default: compression.type of --command-config, or none]
    #[arg(short = 'z', long, aliases = ["compression-codec", "compression-type"], value_name = "CODEC", value_parser = codec)]
    compression: Option<Compression>,
    #[command(flatten)]
    schemas: SchemaOptions,
    /// Set parse.key or key.separator.
    #[arg(long = "property", alias = "reader-property", hide = true, value_name = "NAME=VALUE",
          conflicts_with_all = ["separator", "key", "value", "file"])]
    properties: Vec<String>,
}

pub(super) fn codec(name: &str) -> Result<Compression, String> {
    match name.to_ascii_lowercase().as_str() {
        "none" => Ok(Compression::None),
        "gzip" => Ok(Compression::Gzip),
        "snappy" => Ok(Compression::Snappy),
        "lz4" => Ok(Compression::Lz4),
        "zstd" => Ok(Compression::Zstd),
        _ => Err("expected none, gzip, snappy, lz4 or zstd".to_owned()),
    }
}

/// Returns the codec of the option, or else that of the client properties.
pub(super) fn compression(session: &Session, option: Option<Compression>) -> Result<Compression, CliError> {
    match (option, &session.target.defaults.compression) {
        (Some(compression), _) => Ok(compression),
        (None, Some(name)) => codec(name)
            .map_err(|expected| CliError::Usage(format!("invalid compression.type '{name}'; {expected}"))),
        (None, None) => Ok(Compression::None),
    }
}

#[derive(Serialize)]
struct ProduceOutput<'a> {
    topic: &'a str,
    record_count: usize,
    partitions: Vec<PartitionOutput>,
}

#[derive(Serialize)]
struct PartitionOutput {
    partition: i32,
    first_offset: i64,
    record_count: usize,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let separator = key_separator(&arguments.properties)?.or_else(|| arguments.separator.clone());
    let arguments = &Arguments { separator, ..arguments.clone() };
    let compression = compression(session, arguments.compression)?;
    let is_json = session.is_json();
    let has_key_or_headers =
        arguments.key.is_some() || arguments.separator.is_some() || !arguments.headers.is_empty();
    if is_json && (has_key_or_headers || arguments.null || arguments.file.is_some()) {
        let text = "--format json cannot be combined with -k, -K, -H, --null or --file; put keys and headers in the \
         JSON records";
        return Err(CliError::Usage(text.to_owned()));
    }
    if arguments.null && arguments.key.is_none() && arguments.separator.is_none() {
        return Err(CliError::Usage(
            "--null requires a key; use -k KEY, or -K SEPARATOR with lines on standard input".to_owned(),
        ));
    }
    if arguments.separator.as_deref() == Some("") {
        return Err(CliError::Usage(
            "the key separator is empty; use one such as -K : or -K '\\t'".to_owned(),
        ));
    }
    if arguments.schemas.encodes_keys()
        && !is_json
        && arguments.key.is_none()
        && arguments.separator.is_none()
    {
        return Err(CliError::Usage(
            "--key-schema requires keys; use -k KEY, -K SEPARATOR or --format json".to_owned(),
        ));
    }
    session.announce_change()?;
    let timestamps = TimestampCheck::new(session.connect()?, &arguments.topic);
    let seed = now().0.unsigned_abs();
    let (topic, partitioner) = (&arguments.topic, arguments.partitioning.partitioner(session));
    // Invalid settings of a registry matter only if a schema is requested.
    let registry = session.registry().ok();
    let (producer, check) = session.execute(|client, deadline| {
        let producer = Producer::new(client.clone(), topic, seed, deadline)?;
        let check = WriteCheck::new(&producer, registry, WriteTool::Produce, partitioner, deadline);
        Ok((producer, check))
    })?;
    let mut writer = Writer {
        producer: producer.with_compression(compression).with_partitioner(partitioner.unwrap_or_default()),
        check,
        partition_source: if arguments.partition.is_some() {
            PartitionSource::User
        } else {
            PartitionSource::Copy
        },
        timestamps,
        sent: BTreeMap::new(),
        progress: Progress::new(None, !io::stdin().is_terminal()),
    };
    let result = write(session, arguments, &mut writer);
    // Clear the progress line before printing anything else.
    writer.progress = Progress::new(None, false);
    if result.is_err() && !writer.sent.is_empty() {
        note(&format!("wrote {} before this error:", counted(writer.count(), "record")));
    }
    if result.as_ref().is_err_and(|error| error.to_string().ends_with("INVALID_TIMESTAMP)")) {
        note(NEW_TIMESTAMPS);
    }
    result?;
    print(session, &arguments.topic, &writer)?;
    Ok(Exit::Success)
}

fn write(session: &mut Session, arguments: &Arguments, writer: &mut Writer) -> Result<(), CliError> {
    let mut encoders = Encoders::new(session, &arguments.topic, &arguments.schemas)?;
    let only = match (&arguments.value, &arguments.file) {
        (Some(value), _) => Some(Some(Bytes::from(value.clone()))),
        (None, Some(path)) => Some(Some(read_file(path)?)),
        (None, None) if arguments.null && arguments.separator.is_none() => Some(None),
        (None, None) => None,
    };
    if let Some(value) = only {
        let record = match value {
            Some(line) if session.is_json() => encoders.encode(parse_json(&line, 1)?, Some(&line), 1)?,
            value => {
                let key = arguments.key.clone().map(Bytes::from);
                encoders.encode(NewRecord { key, value, ..NewRecord::default() }, None, 1)?
            }
        };
        writer.add(session, apply_options(arguments, record))?;
        return writer.send(session);
    }
    if io::stdin().is_terminal() {
        note("enter one record per line; press Ctrl-D to finish");
    }
    let mut lines = Lines::new(io::stdin().lock(), arguments.verbatim);
    // Send buffered records before blocking on more input.
    while let Some(line) = lines.next(|| writer.send(session))? {
        let is_blank = line.trim_ascii().is_empty();
        let number = lines.number();
        let parsed = if session.is_json() {
            parse_json(&line, number).and_then(|record| encoders.encode(record, Some(&line), number))
        } else {
            parse_line(arguments, line, number).and_then(|record| encoders.encode(record, None, number))
        };
        let record = match parsed {
            // A blank line is an empty value if it needs no separator or JSON, and otherwise not a record.
            Err(_) if is_blank => continue,
            parsed => parsed?,
        };
        writer.add(session, apply_options(arguments, record))?;
    }
    writer.send(session)
}

/// Applies the options for headers, partitions and timestamps to a record.
fn apply_options(arguments: &Arguments, mut record: NewRecord) -> NewRecord {
    record.headers.extend(arguments.headers.iter().map(|header| parse_header(header)));
    record.partition =
        if arguments.partitioning.by_key { None } else { arguments.partition.or(record.partition) };
    record.timestamp = record.timestamp.filter(|_| !arguments.new_timestamps);
    record
}

fn parse_header(text: &str) -> RecordHeader {
    match text.split_once('=') {
        Some((name, value)) => (Bytes::from(name.to_owned()), Some(Bytes::from(value.to_owned()))),
        None => (Bytes::from(text.to_owned()), None),
    }
}

fn parse_line(arguments: &Arguments, line: Bytes, number: usize) -> Result<NewRecord, CliError> {
    let Some(separator) = &arguments.separator else {
        let key = arguments.key.clone().map(Bytes::from);
        return Ok(NewRecord { key, value: Some(line), ..NewRecord::default() });
    };
    let separator = if separator == r"\t" { "\t" } else { separator };
    let index = memchr::memmem::find(&line, separator.as_bytes()).ok_or_else(|| {
        CliError::Usage(format!("line {number} has no '{separator}' between key and value"))
    })?;
    let value =
        Some(line.slice(index + separator.len()..)).filter(|value| !(arguments.null && value.is_empty()));
    Ok(NewRecord { key: Some(line.slice(..index)), value, ..NewRecord::default() })
}

fn parse_json(line: &[u8], number: usize) -> Result<NewRecord, CliError> {
    serde_json::from_slice(line).map_err(|error| {
        // Drop serde's position: it is relative to this line, so its line number would be wrong.
        let text = error.to_string();
        let text = text.split(" at line ").next().unwrap_or_default();
        CliError::Usage(format!(
            "line {number} is not a record in the format of 'consume --format json': {text}; write one JSON object per line"
        ))
    })
}

#[expect(clippy::disallowed_methods, reason = "the user specifies the file")]
fn read_file(path: &str) -> Result<Bytes, CliError> {
    if path == "-" {
        let mut content = Vec::new();
        let read = io::stdin().lock().take(LINE_BYTES_MAX as u64 + 1).read_to_end(&mut content);
        read.map_err(|source| CliError::File { path: "standard input".to_owned(), source })?;
        if content.len() > LINE_BYTES_MAX {
            return Err(CliError::Usage(
                "standard input exceeds the maximum record size of 256 MiB".to_owned(),
            ));
        }
        return Ok(Bytes::from(content));
    }
    let content = std::fs::read(path).map_err(|source| CliError::File { path: path.to_owned(), source })?;
    Ok(Bytes::from(content))
}

/// A producer that counts the records it has written.
struct Writer {
    producer: Producer,
    check: WriteCheck,
    partition_source: PartitionSource,
    timestamps: TimestampCheck,
    /// The first offset and the record count for each partition.
    sent: BTreeMap<i32, (i64, usize)>,
    progress: Progress,
}

impl Writer {
    fn add(&mut self, session: &mut Session, record: NewRecord) -> Result<(), CliError> {
        if record.timestamp.is_some()
            && let Some(warning) =
                self.timestamps.warning(record.timestamp, now(), NEW_TIMESTAMPS, session.deadline())
        {
            note(&format!("warning: {warning}"));
        }
        warn(self.check.warnings(&record, self.partition_source));
        let is_full = self.producer.add(record).map_err(|error| session.failure(error))?;
        if is_full { self.send(session) } else { Ok(()) }
    }

    fn send(&mut self, session: &mut Session) -> Result<(), CliError> {
        let result = self.producer.send(now(), session.deadline());
        for &RecordMetadata { partition, first_offset, count } in self.producer.sent() {
            self.progress.advance(count);
            self.sent.entry(partition).or_insert((first_offset, 0)).1 += count;
        }
        result.map_err(|error| session.failure(error))
    }

    fn count(&self) -> usize {
        self.sent.values().map(|(_, count)| count).sum()
    }
}

/// Prints the summary, such as `1 record to orders: 1:4895`.
fn print(session: &mut Session, topic: &str, writer: &Writer) -> io::Result<()> {
    let count = writer.count();
    if session.is_json() {
        let partitions = writer.sent.iter().map(|(partition, (first_offset, count))| PartitionOutput {
            partition: *partition,
            first_offset: *first_offset,
            record_count: *count,
        });
        return session.output.json(&ProduceOutput {
            topic,
            record_count: count,
            partitions: partitions.collect(),
        });
    }
    let location = match writer.sent.iter().next() {
        Some((partition, (offset, 1))) if count == 1 => format!(": {partition}:{offset}"),
        Some(_) if writer.sent.len() > 1 => format!(", in {}", counted(writer.sent.len(), "partition")),
        Some((partition, _)) => format!(", in partition {partition}"),
        None => String::new(),
    };
    session.output.line(&format!("{} to {topic}{location}", counted(count, "record")))
}

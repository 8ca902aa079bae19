//! `kafka-console-producer`: writes each line of standard input as a record.

use std::io::{self, BufRead as _, BufReader, IsTerminal as _, Read as _};

use bytes::Bytes;
use chronik_admin::schemas::Registry;
use chronik_admin::{NewRecord, PartitionSource, Partitioner, Producer, WriteCheck, WriteTool};
use chronik_protocol::records::Compression;
use chronik_types::ErrorCode;
use memchr::memmem;

use super::Call;
use super::connect::{self, Cluster, RETRY_BACKOFF, topic_request};
use super::error::{ToolError, check, fail};
use super::flags::Flags;
use super::record_options::RecordOptions;
use crate::clock::now;
use crate::output::warn;

const FLAGS: &str = "bootstrap-server|broker-list= topic= command-config|producer.config= \
                     command-property|producer-property= reader-property|property= reader-config= \
                     compression-codec=?";
/// Flags that tune Java's producer. The stand-in always uses `acks=all`.
const TUNING_FLAGS: &str = "sync batch-size= request-required-acks= request-timeout-ms= timeout= \
                            message-send-max-retries= retry-backoff-ms= metadata-expiry-ms= max-block-ms= \
                            max-memory-bytes= max-partition-memory-bytes= socket-buffer-size=";
/// Kafka's names for the codecs.
pub(super) const CODECS: [(&str, Compression); 5] = [
    ("none", Compression::None),
    ("gzip", Compression::Gzip),
    ("snappy", Compression::Snappy),
    ("lz4", Compression::Lz4),
    ("zstd", Compression::Zstd),
];
const LINE_BYTES_MAX: u64 = 256 << 20;

pub(super) fn run(call: &mut Call) -> Result<(), ToolError> {
    let flags = Flags::parse(call, &[FLAGS, TUNING_FLAGS])?;
    let topic = flags.required("topic")?;
    let format = LineFormat::new(&RecordOptions::new(&flags, "reader-config", "reader-property")?);
    let properties = connect::properties(call, &flags)?;
    let compression = check_properties(&flags, &properties)?;
    let cluster = Cluster::with_properties(&properties)?;
    let mut input = BufReader::with_capacity(256 << 10, io::stdin());
    let mut opened = None;
    for number in 1_u64.. {
        if io::stdin().is_terminal() {
            call.out.raw(b">")?;
            call.out.flush()?;
        }
        let Some(line) = read_line(&mut input)? else { break };
        // As in Kafka, empty input does not create the topic.
        let (producer, write_check) = match &mut opened {
            Some(opened) => opened,
            None => opened.insert(open(&cluster, topic, compression)?),
        };
        let record = format.parse(line, number);
        warn(record.iter().flat_map(|record| write_check.warnings(record, PartitionSource::User)));
        let is_full = record.as_ref().map_or(Ok(true), |record| producer.add(record.clone()))?;
        // Send before blocking on more input, and before failing on an invalid line.
        if is_full || !input.buffer().contains(&b'\n') {
            producer.send(now(), cluster.deadline())?;
        }
        record?;
    }
    Ok(())
}

/// Rejects the producer properties that the stand-ins cannot follow, and returns the codec.
pub(super) fn check_properties(
    flags: &Flags,
    properties: &connect::Properties,
) -> Result<Compression, ToolError> {
    if let Some(name) =
        ["partitioner.class", "transactional.id"].iter().find(|name| properties.contains_key(**name))
    {
        return Err(ToolError::Unsupported(format!("the property {name}")));
    }
    let codec = flags.one("compression-codec")?.map(|codec| if codec.is_empty() { "gzip" } else { codec });
    let name = codec.or(properties.get("compression.type").map(|codec| codec.trim())).unwrap_or("none");
    match CODECS.iter().find(|(known, _)| *known == name) {
        Some((_, codec)) => Ok(*codec),
        None => fail(format!("unknown codec '{name}'; expected none, gzip, snappy, lz4 or zstd")),
    }
}

/// Opens a producer and its check once the topic exists. The broker creates it, if it is configured to.
pub(super) fn open(
    cluster: &Cluster,
    topic: &str,
    compression: Compression,
) -> Result<(Producer, WriteCheck), ToolError> {
    let deadline = cluster.deadline();
    loop {
        let response = cluster.client.metadata(&topic_request(topic, true), deadline)?;
        let code = response.topics.first().map_or(0, |topic| topic.error_code);
        if !ErrorCode::from_code(code).is_some_and(ErrorCode::is_retriable) {
            check(code, None)?;
            let producer = Producer::new(cluster.client.clone(), topic, now().0.unsigned_abs(), deadline)?;
            let (registry, partitioner) =
                (Some(Registry::of_cluster(&cluster.client)), Some(Partitioner::Murmur2));
            let write_check = WriteCheck::new(&producer, registry, WriteTool::Script, partitioner, deadline);
            return Ok((producer.with_compression(compression), write_check));
        }
        if !deadline.pause(RETRY_BACKOFF) {
            return fail(format!(
                "Topic {topic} not present in metadata after {} ms.",
                deadline.limit().as_millis()
            ));
        }
    }
}

fn read_line(input: &mut BufReader<io::Stdin>) -> Result<Option<Bytes>, ToolError> {
    let mut line = Vec::new();
    let mut limited = input.take(LINE_BYTES_MAX);
    limited
        .read_until(b'\n', &mut line)
        .or_else(|error| fail(format!("cannot read standard input: {error}")))?;
    if limited.limit() == 0 {
        return fail("a line exceeds the maximum length of 256 MiB");
    }
    if line.is_empty() {
        return Ok(None);
    }
    line.pop_if(|last| *last == b'\n');
    line.pop_if(|last| *last == b'\r');
    Ok(Some(line.into()))
}

/// The layout of a line: optional headers, an optional key, and the value.
struct LineFormat {
    /// The text after the headers, between them, and between a name and its value.
    headers: Option<[String; 3]>,
    key_separator: Option<String>,
    null_marker: Option<String>,
    ignores_errors: bool,
}

impl LineFormat {
    fn new(options: &RecordOptions) -> Self {
        let headers =
            [("headers.delimiter", "\t"), ("headers.separator", ","), ("headers.key.separator", ":")];
        Self {
            headers: options
                .is_on("parse.headers")
                .then(|| headers.map(|(name, default)| options.text(name, default))),
            key_separator: options.is_on("parse.key").then(|| options.text("key.separator", "\t")),
            null_marker: options.get("null.marker").map(str::to_owned),
            ignores_errors: options.is_on("ignore.error"),
        }
    }

    fn parse(&self, mut line: Bytes, number: u64) -> Result<NewRecord, ToolError> {
        let split = |rest: &mut Bytes, separator: &str, what: &str| match take_until(rest, separator) {
            None if !self.ignores_errors => fail(format!("No {what} found on line number {number}")),
            front => Ok(front),
        };
        let nullable =
            |bytes: Bytes| Some(bytes).filter(|it| self.null_marker.as_ref().is_none_or(|null| it != null));
        let mut record = NewRecord::default();
        if let Some([delimiter, separator, key_separator]) = &self.headers {
            let mut rest =
                split(&mut line, delimiter, "headers delimiter")?.and_then(nullable).unwrap_or_default();
            while !rest.is_empty() {
                let mut header =
                    take_until(&mut rest, separator).unwrap_or_else(|| std::mem::take(&mut rest));
                record.headers.push(match split(&mut header, key_separator, "header key separator")? {
                    Some(name) => (name, nullable(header)),
                    None => (header, None),
                });
            }
        }
        if let Some(separator) = &self.key_separator {
            record.key = split(&mut line, separator, "key separator")?.and_then(nullable);
        }
        record.value = nullable(line);
        Ok(record)
    }
}

/// Removes the text up to and including the first separator, and returns the text before it.
fn take_until(rest: &mut Bytes, separator: &str) -> Option<Bytes> {
    let index = memmem::find(rest, separator.as_bytes()).filter(|_| !separator.is_empty())?;
    Some(rest.split_to(index + separator.len()).slice(..index))
}

//! `schema infer`: proposes a JSON Schema for the plain JSON in a topic.

mod inference;
mod sample;

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use chronik_admin::schemas::Part;
use chronik_admin::{Record, counted, find_tables, shell_quote, with_separators};
use chronik_schema::SchemaId;
use chronik_schema::json::{Json, quote};
use clap::Args;
use clap_complete::engine::ArgValueCompleter;

use crate::completion::topics;
use crate::error::{CliError, Exit};
use crate::output::note;
use crate::session::Session;

/// How long to wait for the state of the topic's table, which only a hint needs.
const TABLE_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of remarks on single fields that are printed.
const REMARKS_MAX: usize = 10;

/// Print a JSON Schema that fits a sample of a topic's plain JSON records.
#[derive(Debug, Args)]
#[command(
    after_help = "The sample has old and new records of all partitions. The command needs no registry, and changes \
    nothing. See docs/schema-registry.md.\n\nExamples:\n  chronik schema infer clicks\n  chronik schema infer clicks | \
    chronik schema create clicks-value -"
)]
pub(crate) struct Arguments {
    /// Read this topic.
    #[arg(value_name = "TOPIC", add = ArgValueCompleter::new(topics))]
    topic: String,
    /// Read at most this many records.
    #[arg(long, value_name = "N", default_value = "10000")]
    sample: NonZeroU32,
    /// Describe the keys instead of the values.
    #[arg(long)]
    key: bool,
}

/// Why a record adds nothing to the schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Skip {
    Null,
    NamesSchema,
    Envelope,
    NotJson,
}

pub(super) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let (topic, part) = (&arguments.topic, if arguments.key { Part::Key } else { Part::Value });
    let operation = format!("cannot infer a schema for the {}s of topic {topic}", part.name());
    let (client, timeout) = (session.connect()?, session.timeout());
    let sample = sample::read(&client, topic, arguments.sample.get().into(), timeout);
    let sample = sample.map_err(|error| session.failure(error))?;
    if sample.records.is_empty() {
        let cause = "it has no committed records; produce some, and run the command again";
        return Err(CliError::no_data(&operation, &[cause.to_owned()]));
    }
    let (size, remedy) = if sample.is_complete {
        (format!("all of the topic's records ({})", with_separators(sample.records.len() as u64)), "")
    } else {
        (counted(sample.records.len(), "record"), "; --sample reads more")
    };
    let (documents, skipped) = parse_all(sample.records, part);
    if documents.is_empty() {
        return Err(CliError::no_data(&operation, &[format!("{}{remedy}", skipped.join("; "))]));
    }

    let inferred = inference::infer(&documents);
    let text = if session.is_json() { inferred.schema.to_string() } else { indented(&inferred.schema, 0) };
    text.split('\n').try_for_each(|line| session.output.json_line(line))?;
    session.output.remark(&format!("sampled {size}{remedy}"))?;
    for line in skipped.iter().chain(inferred.remarks.iter().take(REMARKS_MAX)) {
        note(line);
    }
    if REMARKS_MAX < inferred.remarks.len() {
        note(&format!("omitted the remarks on {}", counted(inferred.remarks.len() - REMARKS_MAX, "field")));
    }
    let subject = shell_quote(&format!("{topic}-{}", part.name()));
    // A hint moves quoted words that start with a hyphen to its end, and these two must keep their order.
    let input = if topic.starts_with('-') { "'-'" } else { "-" };
    note(&format!("to register the schema, pipe it to 'chronik schema create {subject} {input}'"));
    let has_invalid_rows = part == Part::Value
        && find_tables(&client, topic, session.deadline().at_most(TABLE_TIMEOUT))
            .is_ok_and(|found| found.tables.iter().any(|it| it.has_topic && Some(0) < it.invalid_row_count));
    if has_invalid_rows {
        note(&format!(
            "the topic's table has invalid rows; to decode them again, run 'chronik table rebuild {}' afterwards",
            shell_quote(topic)
        ));
    }
    Ok(Exit::Success)
}

/// Returns the documents, and a sentence on each kind of record that has none.
fn parse_all(records: Vec<Record>, part: Part) -> (Vec<Json>, Vec<String>) {
    let (mut documents, mut skipped) = (Vec::new(), BTreeMap::new());
    for record in records {
        match parse(&record, part) {
            Ok(document) => documents.push(document),
            Err((skip, cause)) => {
                let first = || format!("partition {}, offset {}: {cause}", record.partition, record.offset);
                skipped.entry(skip).or_insert_with(|| (0_usize, first())).0 += 1;
            }
        }
    }
    let describe = |(skip, (count, first)): (Skip, (usize, String))| {
        let kind = match skip {
            Skip::Null => format!("with a null {}", part.name()),
            Skip::NamesSchema => "with a schema id; such records need no other schema".to_owned(),
            Skip::Envelope => {
                "with Kafka Connect's \"schema\" and \"payload\"; such records need no other schema"
                    .to_owned()
            }
            Skip::NotJson => format!("without valid JSON (the first is in {first})"),
        };
        format!("skipped {} {kind}", counted(count, "record"))
    };
    let mut skipped: Vec<_> = skipped.into_iter().map(describe).collect();
    // A stray value would move all fields into a union.
    let other_count = documents.iter().filter(|it| it.as_object().is_none()).count();
    if 0 < other_count && 2 * other_count < documents.len() {
        documents.retain(|it| it.as_object().is_some());
        skipped.push(format!(
            "skipped {} without a JSON object, which most have",
            counted(other_count, "record")
        ));
    }
    (documents, skipped)
}

/// Parses a key or value. The error has the parser's message, if there is one.
fn parse(record: &Record, part: Part) -> Result<Json, (Skip, String)> {
    let bytes = part.of(record).ok_or((Skip::Null, String::new()))?;
    // A small big-endian number begins like the id 0.
    if part.frame(bytes, &record.headers).is_ok_and(|frame| frame.id != SchemaId::Id(0)) {
        return Err((Skip::NamesSchema, String::new()));
    }
    let text = str::from_utf8(bytes).map_err(|cause| (Skip::NotJson, cause.to_string()))?;
    let document = Json::parse(text).map_err(|cause| (Skip::NotJson, cause))?;
    let is_envelope = document.as_object().is_some_and(|members| members.len() == 2)
        && document.get("payload").is_some()
        && document.get("schema").and_then(|schema| schema.get("type")).and_then(Json::as_str).is_some();
    if is_envelope { Err((Skip::Envelope, String::new())) } else { Ok(document) }
}

/// Formats a schema for editing. An object that contains no other has one line.
fn indented(json: &Json, depth: usize) -> String {
    let has_object = |members: &&[(String, Json)]| members.iter().any(|(_, it)| it.as_object().is_some());
    let Some(members) = json.as_object().filter(has_object) else { return json.to_string() };
    let indent = "  ".repeat(depth);
    let lines: Vec<String> = members
        .iter()
        .map(|(name, member)| format!("{indent}  {}: {}", quote(name), indented(member, depth + 1)))
        .collect();
    format!("{{\n{}\n{indent}}}", lines.join(",\n"))
}

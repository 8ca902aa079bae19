//! Prints records as a table, as bare values, with a format string or as JSON.

use std::collections::BTreeMap;
use std::io;

use chronik_admin::schemas::{Decoded, DecodedRecord, Part};
use chronik_admin::{Record, hex, is_binary, schema_id, short_time};
use chronik_schema::SchemaId;
use chronik_schema::json::quote;
use chronik_types::TimestampMs;
use serde::Serialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::clean::clean;
use super::pattern::Pattern;
use super::{Output, PayloadFormats, Table};

/// The number of bytes shown of a binary value.
const BINARY_SHOWN_MAX: usize = 16;
/// The maximum number of characters kept for a table cell. No terminal is this wide.
const LINE_CHARS_MAX: usize = 4_000;

/// The output format of records.
#[derive(Clone, Debug)]
pub(crate) enum RecordFormat {
    /// A table with one row per record.
    Table,
    /// Only the values, one per line.
    Values,
    /// A kcat-style format string.
    Pattern(Pattern),
    /// One JSON document per line.
    Json,
}

/// Prints records incrementally.
#[derive(Debug)]
pub(crate) struct RecordPrinter {
    format: RecordFormat,
    with_topic: bool,
    payloads: PayloadFormats,
    /// The previous table, whose column widths the next one continues.
    table: Option<Table>,
}

impl RecordPrinter {
    pub(crate) const fn new(format: RecordFormat, with_topic: bool) -> Self {
        Self { format, with_topic, payloads: PayloadFormats::AUTO, table: None }
    }

    /// Sets how keys and values are decoded.
    pub(crate) fn with_payloads(self, payloads: PayloadFormats) -> Self {
        Self { payloads, ..self }
    }

    /// Returns whether the output has decoded keys and values although no option requests them.
    pub(crate) fn shows_decoded(&self, output: &Output) -> bool {
        match &self.format {
            RecordFormat::Table | RecordFormat::Json => true,
            RecordFormat::Values => false,
            RecordFormat::Pattern(pattern) => output.is_terminal() && !pattern.has_lengths(),
        }
    }

    /// Returns whether the output has the keys, or the values.
    pub(crate) fn shows(&self, part: Part) -> bool {
        match &self.format {
            RecordFormat::Table | RecordFormat::Json => true,
            RecordFormat::Values => part == Part::Value,
            RecordFormat::Pattern(pattern) => pattern.has_field(if part == Part::Key { "kK" } else { "sSR" }),
        }
    }

    /// Prints a batch of records that may have been decoded with their schemas.
    pub(crate) fn print_decoded(
        &mut self,
        output: &mut Output,
        records: &[DecodedRecord],
        now: TimestampMs,
    ) -> io::Result<()> {
        if matches!(self.format, RecordFormat::Json) {
            return records
                .iter()
                .try_for_each(|record| output.json(&JsonRecord::new(record, self.payloads)));
        }
        let shows_decoded = self.shows_decoded(output);
        let records: Vec<Record> = records.iter().map(|it| self.payloads.apply(it, shows_decoded)).collect();
        self.print(output, &records, now)
    }

    /// Prints a batch of records, widening table columns as needed.
    pub(crate) fn print(
        &mut self,
        output: &mut Output,
        records: &[Record],
        now: TimestampMs,
    ) -> io::Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        match &self.format {
            RecordFormat::Table => {
                let table = self.table(records, now);
                output.table(&table)?;
                self.table = Some(table);
                Ok(())
            }
            RecordFormat::Values => records.iter().try_for_each(|record| {
                output.raw(record.value.as_deref().unwrap_or_default())?;
                output.raw(b"\n")
            }),
            RecordFormat::Pattern(pattern) => {
                let clean = if output.is_terminal() { clean_bytes } else { <[u8]>::to_vec };
                records.iter().try_for_each(|record| output.raw(&pattern.apply(record, clean)))
            }
            RecordFormat::Json => records.iter().try_for_each(|record| output.json(record)),
        }
    }

    fn table(&self, records: &[Record], now: TimestampMs) -> Table {
        let position = if self.with_topic { "TOPIC-PARTITION:OFFSET" } else { "PARTITION:OFFSET" };
        let begin = || Table::new(&["TIME (UTC)", position, "KEY", "VALUE"]);
        let mut table = self.table.as_ref().map_or_else(begin, Table::continued);
        for record in records {
            let position = format!("{}:{}", record.partition, record.offset);
            let position = if self.with_topic { format!("{}-{position}", record.topic) } else { position };
            let (key, value) = (display_bytes(record.key.as_deref()), display_bytes(record.value.as_deref()));
            table.row([short_time(record.timestamp, now), position, key, value]);
        }
        table
    }
}

/// A record with its exact bytes, followed by the results of decoding them.
#[derive(Serialize)]
struct JsonRecord<'a> {
    #[serde(flatten)]
    record: &'a Record,
    #[serde(flatten)]
    results: BTreeMap<String, Box<RawValue>>,
}

impl<'a> JsonRecord<'a> {
    fn new(decoded: &'a DecodedRecord, payloads: PayloadFormats) -> Self {
        let mut results = BTreeMap::new();
        for (part, result) in [(Part::Key, &decoded.key), (Part::Value, &decoded.value)] {
            let mut add = |name: &str, json: String| {
                results.extend(
                    RawValue::from_string(json).map(|json| (format!("{}_{name}", part.name()), json)),
                );
            };
            match result {
                Decoded::Json { id, format, text, message } => {
                    let mut schema = match id {
                        SchemaId::Id(id) => json!({ "id": id, "type": format.name() }),
                        SchemaId::Guid(guid) => json!({ "guid": guid.to_string(), "type": format.name() }),
                    };
                    if let Some(message) = message {
                        schema["message"] = json!(message.name);
                    }
                    add("schema", schema.to_string());
                    add(
                        "decoded",
                        message.as_ref().map_or_else(|| text.clone(), |it| it.without_label(text)),
                    );
                }
                Decoded::Failed { reason, .. } => add("error", quote(reason)),
                Decoded::Plain(cause) if payloads.of(part).is_some() => {
                    add("error", quote(&cause.to_string()));
                }
                Decoded::Plain(_) | Decoded::Absent => {}
            }
        }
        Self { record: &decoded.record, results }
    }
}

/// Formats bytes unambiguously: `null`, `""` if empty, text as it is, and binary data as hex. Text that looks like
/// one of the first two is quoted.
fn display_bytes(bytes: Option<&[u8]>) -> String {
    let Some(bytes) = bytes else { return "null".to_owned() };
    if is_binary(bytes) {
        let digits = hex(&bytes[..bytes.len().min(BINARY_SHOWN_MAX)]);
        let more = if bytes.len() > BINARY_SHOWN_MAX { "…" } else { "" };
        // Eight bytes are more often an integer.
        let schema = schema_id(bytes).filter(|_| bytes.len() != 8).map(|id| format!(", schema id {id}"));
        return format!("0x{digits}{more} ({} bytes{})", bytes.len(), schema.unwrap_or_default());
    }
    match &*String::from_utf8_lossy(bytes) {
        "" => "\"\"".to_owned(),
        text @ ("null" | "\"\"" | "\"null\"") => format!("\"{text}\""),
        text => match text.char_indices().nth(LINE_CHARS_MAX) {
            Some((end, _)) => format!("{}… ({} bytes)", &text[..end], bytes.len()),
            None => text.to_owned(),
        },
    }
}

fn clean_bytes(bytes: &[u8]) -> Vec<u8> {
    if is_binary(bytes) {
        return format!("0x{}", hex(bytes)).into_bytes();
    }
    clean(&String::from_utf8_lossy(bytes)).into_owned().into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_empty_and_binary_are_distinguishable() {
        for (bytes, expected) in [
            (None, "null"),
            (Some(&b""[..]), "\"\""),
            (Some(b"null"), "\"null\""),
            (Some(b"{\"id\": 1152921504606846976}"), "{\"id\": 1152921504606846976}"),
            (Some(b"\x00\xff"), "0x00ff (2 bytes)"),
            (Some(b"\0\0\0\0\0\0\0\x2a"), "0x000000000000002a (8 bytes)"),
            (Some(b"\0\0\0\0\x07\x02a"), "0x00000000070261 (7 bytes, schema id 7)"),
        ] {
            assert_eq!(display_bytes(bytes), expected);
        }
        assert!(display_bytes(Some(&[b'x'; 5_000])).ends_with("x… (5000 bytes)"));
    }
}

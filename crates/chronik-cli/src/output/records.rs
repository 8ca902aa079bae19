//! Records on their way out: a table for people, values for pipes, or as the user says.

use std::io;
use std::str::from_utf8;

use chronik_admin::{Record, short_time};
use chronik_types::TimestampMs;

use super::clean::clean;
use super::pattern::Pattern;
use super::{Output, Table};

/// Bytes of a binary value that are shown.
const BINARY_SHOWN_MAX: usize = 16;
/// Characters of a text that are looked at for a line of a terminal. None is so wide.
const LINE_CHARS_MAX: usize = 4_000;

/// What records look like.
#[derive(Clone, Debug)]
pub(crate) enum RecordFormat {
    /// A line each, under a head.
    Table,
    /// The values alone, each with a line end.
    Values,
    /// As a pattern says.
    Pattern(Pattern),
    /// A JSON document on a line each.
    Json,
}

/// Prints records as they come.
#[derive(Debug)]
pub(crate) struct RecordPrinter {
    format: RecordFormat,
    with_topic: bool,
    /// What was printed last: what comes stands below it.
    table: Option<Table>,
}

impl RecordPrinter {
    pub(crate) const fn new(format: RecordFormat, with_topic: bool) -> Self {
        Self { format, with_topic, table: None }
    }

    /// Prints some records. Columns are as wide as these need.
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
        let place = if self.with_topic { "TOPIC-PARTITION:OFFSET" } else { "PARTITION:OFFSET" };
        let begin = || Table::new(&["TIME (UTC)", place, "KEY", "VALUE"]);
        let mut table = self.table.as_ref().map_or_else(begin, Table::continued);
        for record in records {
            let place = format!("{}:{}", record.partition, record.offset);
            let place = if self.with_topic { format!("{}-{place}", record.topic) } else { place };
            let (key, value) = (shown(record.key.as_deref()), shown(record.value.as_deref()));
            table.row([short_time(record.timestamp, now), place, key, value]);
        }
        table
    }
}

/// Bytes as people can tell them apart: `null`, `""` for nothing in it, text as it is, and else hexadecimal digits. A text
/// that looks like one of these signs is in quotes.
fn shown(bytes: Option<&[u8]>) -> String {
    let Some(bytes) = bytes else { return "null".to_owned() };
    match from_utf8(bytes) {
        Ok("") => "\"\"".to_owned(),
        Ok(text @ ("null" | "\"\"" | "\"null\"")) => format!("\"{text}\""),
        Ok(text) => text.chars().take(LINE_CHARS_MAX).collect(),
        Err(_) => {
            let begin = bytes.iter().take(BINARY_SHOWN_MAX);
            let digits = begin.fold(String::new(), |digits, byte| digits + &format!("{byte:02x}"));
            let more = if bytes.len() > BINARY_SHOWN_MAX { "…" } else { "" };
            format!("0x{digits}{more} ({} bytes)", bytes.len())
        }
    }
}

fn clean_bytes(bytes: &[u8]) -> Vec<u8> {
    clean(&String::from_utf8_lossy(bytes)).into_owned().into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_empty_and_binary_look_different() {
        for (bytes, wanted) in [
            (None, "null"),
            (Some(&b""[..]), "\"\""),
            (Some(b"null"), "\"null\""),
            (Some(b"{\"id\": 1152921504606846976}"), "{\"id\": 1152921504606846976}"),
            (Some(b"\x00\xff"), "0x00ff (2 bytes)"),
        ] {
            assert_eq!(shown(bytes), wanted);
        }
    }
}

//! Forwards the `raft` crate's slog output to `tracing`. Everything but errors is logged at a lower level, because this
//! crate logs the important events itself.

use std::fmt::{self, Write};

use slog::{Drain, Key, Level, Logger, Never, OwnedKVList, Record, Serializer, o};

/// A logger for raft.
pub(crate) fn logger() -> Logger {
    Logger::root(Bridge, o!())
}

struct Bridge;

impl Drain for Bridge {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        if !is_enabled(record.level()) {
            return Ok(());
        }
        let mut text = Text(record.msg().to_string());
        // Writing to a string cannot fail, and a value that fails to format is omitted.
        drop(slog::KV::serialize(&record.kv(), record, &mut text));
        drop(slog::KV::serialize(values, record, &mut text));
        let text = without_data(&text.0);
        match record.level() {
            Level::Critical | Level::Error => tracing::error!(target: "chronik_raft::raft", "{text}"),
            Level::Warning => tracing::info!(target: "chronik_raft::raft", "{text}"),
            Level::Info => tracing::debug!(target: "chronik_raft::raft", "{text}"),
            Level::Debug | Level::Trace => tracing::trace!(target: "chronik_raft::raft", "{text}"),
        }
        Ok(())
    }
}

fn is_enabled(level: Level) -> bool {
    match level {
        Level::Critical | Level::Error => {
            tracing::enabled!(target: "chronik_raft::raft", tracing::Level::ERROR)
        }
        Level::Warning => tracing::enabled!(target: "chronik_raft::raft", tracing::Level::INFO),
        Level::Info => tracing::enabled!(target: "chronik_raft::raft", tracing::Level::DEBUG),
        Level::Debug | Level::Trace => tracing::enabled!(target: "chronik_raft::raft", tracing::Level::TRACE),
    }
}

/// Removes the contents of entries and snapshots, which may hold credentials.
fn without_data(mut text: &str) -> String {
    let mut kept = String::new();
    while let Some((before, quoted)) = text.split_once("data: \"") {
        kept.push_str(before);
        kept.push_str("data: (omitted)");
        let mut is_escaped = false;
        let end = quoted.find(|it| {
            let is_end = it == '"' && !is_escaped;
            is_escaped = it == '\\' && !is_escaped;
            is_end
        });
        text = end.and_then(|end| quoted.get(end + 1..)).unwrap_or_default();
    }
    kept + text
}

struct Text(String);

impl Serializer for Text {
    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        Ok(write!(self.0, " {key}={value}")?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_contents_are_not_logged() {
        let text = r#"entries {data: "a\"secret\\"} entries {data: "b"} commit: 3"#;
        assert_eq!(without_data(text), "entries {data: (omitted)} entries {data: (omitted)} commit: 3");
    }
}

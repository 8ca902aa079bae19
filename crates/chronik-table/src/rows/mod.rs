//! Converts records to rows.

mod blank;
mod cache;
mod decoder;
mod evolution;
mod matching;
mod names;
mod plan;
mod presence;
mod retired;
mod rewrite;
mod shared;
mod sources;
mod types;

use std::borrow::Cow;
use std::sync::Arc;

use chronik_protocol::records::Record;
use chronik_schema::Envelope;
use chronik_schema::limits::TIMESTAMPS_US;
use chronik_types::TimestampMs;

use self::decoder::Decoder;
pub use self::presence::Presences;
pub(crate) use self::retired::{retired, without_expired};
pub use self::rewrite::{Rewrite, Upgrade};
use self::shared::View;
pub(crate) use self::sources::{reused_columns, split_fields, widened_key};
use crate::{Columns, Field, Mode, Part, Schemas, TableError, Type, Typing, Value, field_id};

/// The number of the columns that every table has.
const KAFKA_COLUMNS: usize = 8;
/// The positions of `kafka_tombstone` and `kafka_error`.
const TOMBSTONE_AT: usize = 6;
const ERROR_AT: usize = 7;
/// How the error of a row begins that lacks only some values.
const PARTIAL_ERROR: &str = "some fields are null: ";
const EXTRA: &str = "kafka_extra";
/// The highest id in the columns that every table has.
const LAST_KAFKA_ID: i32 = 11;
/// The headers in a row. An empty one takes fifty times as much memory there as in its record.
const HEADERS_MAX: usize = 1 << 16;

fn optional(id: i32, name: &str, kind: Type) -> Field {
    Field { id, name: name.to_owned(), is_required: false, kind }
}

fn required(id: i32, name: &str, kind: Type) -> Field {
    Field { is_required: true, ..optional(id, name, kind) }
}

/// The columns of an empty table. After a rebuild, the schema id and the ids of the value's fields continue from `former`.
pub fn initial_columns(mode: Mode, typing: Typing, former: Option<&Columns>) -> Columns {
    let header = vec![required(10, "key", Type::String), optional(LAST_KAFKA_ID, "value", Type::Binary)];
    let mut fields = vec![
        required(field_id::PARTITION, "kafka_partition", Type::Int),
        required(field_id::OFFSET, "kafka_offset", Type::Long),
        optional(field_id::TIMESTAMP, "kafka_timestamp", Type::TimestampTz),
        optional(field_id::KEY, "kafka_key", Type::Binary),
        optional(5, "kafka_value", Type::Binary),
        required(6, "kafka_headers", Type::List(required(9, "element", Type::Struct(header)).into())),
        required(7, "kafka_tombstone", Type::Boolean),
        optional(8, "kafka_error", Type::String),
    ];
    let mut last_field_id = former.map_or(LAST_KAFKA_ID, |former| former.last_field_id);
    if mode == Mode::Text {
        last_field_id = last_field_id.saturating_add(1);
        fields.push(optional(last_field_id, "value", Type::String));
    }
    let schema_id = former.map_or(0, |former| former.schema_id.saturating_add(1));
    Columns {
        schema_id,
        fields: fields.into(),
        last_field_id,
        sources: String::new(),
        typing,
        tracks_fields: false,
    }
}

/// The row of a record.
#[derive(Debug)]
pub struct Row<'a> {
    /// The values of the columns. Missing trailing values are null.
    pub values: Vec<Value<'a>>,
    /// The value of `kafka_timestamp`.
    pub timestamp_us: Option<i64>,
    /// Whether it has a `kafka_error`.
    pub is_invalid: bool,
    /// Whether that is because nothing of its value could be decoded.
    pub is_undecoded: bool,
}

/// Converts the records of one commit on one thread.
pub struct Converter {
    mode: Mode,
    view: View,
    schemas: Option<Arc<dyn Schemas>>,
    cache_bytes: usize,
    decoder: Option<Decoder>,
}

impl Converter {
    /// `schemas` is present in the mode `schema`, which caches up to `cache_bytes` of them. Fails if the columns' sources are
    /// unreadable.
    pub fn new(
        mode: Mode,
        (columns, presences): (Columns, Presences),
        schemas: Option<Arc<dyn Schemas>>,
        cache_bytes: usize,
    ) -> Result<Self, TableError> {
        sources::sources(&columns).map_err(|cause| TableError::Unreadable {
            name: "the table's metadata".to_owned(),
            cause: format!("the sources of its columns are invalid: {cause}"),
        })?;
        if mode == Mode::Schema && schemas.is_none() {
            return Err(TableError::Registry("the mode `schema` needs the schema registry".to_owned()));
        }
        Ok(Self { mode, view: View::new(columns, presences), schemas, cache_bytes, decoder: None })
    }

    /// A converter for another thread. Both change the same columns.
    #[must_use]
    pub fn share(&self) -> Self {
        Self { view: self.view.clone(), schemas: self.schemas.clone(), decoder: None, ..*self }
    }

    /// Makes a tombstone of a record whose value is Connect's null, as Debezium's `ExtractNewRecordState` sends for a deletion.
    pub fn normalize<'a>(&self, record: &Record<'a>) -> Record<'a> {
        let has_envelopes = self.mode == Mode::Schema && self.view.columns.typing == Typing::Declared;
        Record { value: record.value.filter(|it| !(has_envelopes && Envelope::is_null(it))), ..*record }
    }

    /// The row of a record. It matches the columns as they are after this call, unless that [blocks](Self::is_blocked).
    pub fn row<'a>(&mut self, partition: i32, record: &Record<'a>) -> Row<'a> {
        let binary = |bytes: Option<&'a [u8]>| bytes.map_or(Value::Null, |bytes| Value::Bytes(bytes.into()));
        let mut values = Vec::with_capacity(self.view.columns.fields.len());
        values.resize_with(KAFKA_COLUMNS, Value::default);
        let filled = self.fill(partition, record, &mut values);
        let is_undecoded = filled.is_err();
        let error = filled.map_or_else(Some, |fault| fault.map(|it| format!("{PARTIAL_ERROR}{it}")));
        let is_invalid = error.is_some();
        let timestamp_us = Some(record.timestamp.0.saturating_mul(1_000))
            .filter(|micros| record.timestamp != TimestampMs::NONE && TIMESTAMPS_US.contains(micros));
        let headers = (record.headers.iter().take(HEADERS_MAX))
            .map(|header| Value::Struct(vec![Value::Bytes(header_key(header.key)), binary(header.value)]));
        values[..KAFKA_COLUMNS].swap_with_slice(&mut [
            Value::Int(partition),
            Value::Long(record.offset.0),
            timestamp_us.map_or(Value::Null, Value::Long),
            binary(record.key),
            binary(record.value.filter(|_| is_invalid || self.mode == Mode::Bytes)),
            Value::List(headers.collect()),
            Value::Boolean(record.value.is_none()),
            error.map_or(Value::Null, |error| Value::Bytes(error.into_bytes().into())),
        ]);
        Row { values, timestamp_us, is_invalid, is_undecoded }
    }

    /// Adds the columns of a record's value and key. Returns why some of the value's are null, or why all are.
    fn fill<'a>(
        &mut self,
        partition: i32,
        record: &Record<'a>,
        values: &mut Vec<Value<'a>>,
    ) -> Result<Option<String>, String> {
        let Self { mode, view, schemas, cache_bytes, decoder } = self;
        let mut decoder = schemas
            .as_ref()
            .filter(|_| *mode == Mode::Schema)
            .map(|schemas| decoder.get_or_insert_with(|| Decoder::new(Arc::clone(schemas), *cache_bytes)));
        loop {
            view.refresh();
            let mut filled = match (record.value, *mode, &mut decoder) {
                _ if record.headers.iter().nth(HEADERS_MAX).is_some() => Err(format!(
                    "the record exceeds the limit of {HEADERS_MAX} headers; its row has only the first ones"
                )),
                (Some(bytes), Mode::Text, _) => push_text(bytes, values).map(|()| None),
                (Some(bytes), _, Some(decoder)) => {
                    decoder.fill(view, (Part::Value, partition), record, bytes, values)
                }
                _ => Ok(None),
            };
            if filled.is_err() {
                values.truncate(KAFKA_COLUMNS);
            }
            // A value's fields choose their names first. Most keys have no schema, so a failure is no error.
            let version = view.version;
            if let (Some(key), Some(decoder), Typing::Declared) =
                (record.key, &mut decoder, view.columns.typing)
                && !view.columns.sources.is_empty()
                && let Ok(Some(fault)) = decoder.fill(view, (Part::Key, partition), record, key, values)
                && let Ok(first @ None) = &mut filled
            {
                *first = Some(format!("in the key, {fault}"));
            }
            // With the key's changes, the view gets those that other threads have made to the value's columns.
            if version == view.version {
                return filled;
            }
            values.truncate(KAFKA_COLUMNS);
        }
    }

    /// Whether a record needs a wider column. The last row is unusable, and none may follow before a [`Rewrite`].
    pub fn is_blocked(&self) -> bool {
        self.view.is_blocked
    }

    /// The columns of the last row. Their sources can change while their schema id stays.
    pub fn columns(&self) -> &Columns {
        &self.view.columns
    }

    /// Adds this thread's last rows to [`latest`](Self::latest).
    pub fn flush(&self) {
        self.decoder.iter().for_each(|decoder| decoder.flush(&self.view));
    }

    /// The columns of all rows of all threads so far, and when their records have had each field.
    pub fn latest(&self) -> (Columns, Presences) {
        self.view.latest()
    }
}

fn push_text<'a>(bytes: &'a [u8], values: &mut Vec<Value<'a>>) -> Result<(), String> {
    str::from_utf8(bytes).map_err(|cause| format!("the value is not UTF-8 text: {cause}"))?;
    values.push(Value::Bytes(bytes.into()));
    Ok(())
}

/// Readers fail on a string that is not UTF-8, so such bytes are written like `\xff`.
fn header_key(key: &[u8]) -> Cow<'_, [u8]> {
    if str::from_utf8(key).is_ok() {
        return key.into();
    }
    key.utf8_chunks().flat_map(|chunk| chunk.valid().bytes().chain(chunk.invalid().escape_ascii())).collect()
}

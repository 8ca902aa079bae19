//! Converts records to rows.

mod decoder;
mod evolution;
mod names;
mod plan;
mod rewrite;
mod sources;
mod types;

use std::borrow::Cow;
use std::sync::Arc;

use chronik_protocol::records::Record;
use chronik_schema::Envelope;
use chronik_schema::limits::TIMESTAMPS_US;
use chronik_types::TimestampMs;

use self::decoder::Decoder;
pub use self::rewrite::{Rewrite, Upgrade};
pub(crate) use self::sources::{split_fields, widened_key};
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
    Columns { schema_id, fields: fields.into(), last_field_id, sources: String::new(), typing }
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

/// Converts the records of one commit.
pub struct Converter {
    mode: Mode,
    columns: Columns,
    decoder: Option<Decoder>,
}

impl Converter {
    /// `schemas` is present in the mode `schema`. Fails if the columns' sources are unreadable.
    pub fn new(mode: Mode, columns: Columns, schemas: Option<Arc<dyn Schemas>>) -> Result<Self, TableError> {
        sources::sources(&columns).map_err(|cause| TableError::Unreadable {
            name: "the table's metadata".to_owned(),
            cause: format!("the sources of its columns are invalid: {cause}"),
        })?;
        if mode == Mode::Schema && schemas.is_none() {
            return Err(TableError::Registry("the mode `schema` needs the schema registry".to_owned()));
        }
        Ok(Self { mode, columns, decoder: schemas.map(Decoder::new) })
    }

    /// Makes a tombstone of a record whose value is Connect's null, as Debezium's `ExtractNewRecordState` sends for a deletion.
    pub fn normalize<'a>(&self, record: &Record<'a>) -> Record<'a> {
        let has_envelopes = self.mode == Mode::Schema && self.columns.typing == Typing::Declared;
        Record { value: record.value.filter(|it| !(has_envelopes && Envelope::is_null(it))), ..*record }
    }

    /// The row of a record. It matches the columns as they are after this call, unless that [blocks](Self::is_blocked).
    pub fn row<'a>(&mut self, partition: i32, record: &Record<'a>) -> Row<'a> {
        let binary = |bytes: Option<&'a [u8]>| bytes.map_or(Value::Null, |bytes| Value::Bytes(bytes.into()));
        let mut values = Vec::with_capacity(self.columns.fields.len());
        values.resize_with(KAFKA_COLUMNS, Value::default);
        let mut filled = match (record.value, self.mode, &mut self.decoder) {
            _ if record.headers.iter().nth(HEADERS_MAX).is_some() => Err(format!(
                "the record exceeds the limit of {HEADERS_MAX} headers; its row has only the first ones"
            )),
            (Some(bytes), Mode::Text, _) => push_text(bytes, &mut values).map(|()| None),
            (Some(bytes), Mode::Schema, Some(decoder)) => {
                decoder.fill(&mut self.columns, Part::Value, record, bytes, &mut values)
            }
            _ => Ok(None),
        };
        let is_undecoded = filled.is_err();
        if is_undecoded {
            values.truncate(KAFKA_COLUMNS);
        }
        // A value's fields choose their names first. Most keys have no schema, so a failure is no error.
        if let (Some(key), Some(decoder), Typing::Declared) =
            (record.key, &mut self.decoder, self.columns.typing)
            && self.mode == Mode::Schema
            && !self.columns.sources.is_empty()
            && let Ok(Some(fault)) = decoder.fill(&mut self.columns, Part::Key, record, key, &mut values)
            && let Ok(first @ None) = &mut filled
        {
            *first = Some(format!("in the key, {fault}"));
        }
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

    /// Whether the last record needs a wider column. Its row is unusable, and none may follow before a [`Rewrite`].
    pub fn is_blocked(&self) -> bool {
        self.decoder.as_ref().is_some_and(Decoder::is_blocked)
    }

    /// The columns of all rows so far. Their sources can change while their schema id stays.
    pub fn columns(&self) -> &Columns {
        &self.columns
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

//! Converts records to rows.
#![allow(warnings, clippy::all, clippy::pedantic, reason = "skeleton")]
use crate::*;
use std::sync::Arc;
use chronik_protocol::records::Record;

/// The columns of an empty table. After a rebuild, the schema id and the ids of the value's fields continue from `former`.
pub fn initial_columns(mode: Mode, former: Option<&Columns>) -> Columns { todo!() }

pub struct Row<'a> { pub values: Vec<Value<'a>>, /** The value of `kafka_timestamp`. */ pub timestamp_us: Option<i64>, /** Whether it has a `kafka_error`. */ pub is_invalid: bool }

/// Converts the records of one commit. It is Send.
pub struct Converter;
impl Converter {
    /// `schemas` is present in the mode `schema`. Fails if the columns' sources are unreadable.
    pub fn new(mode: Mode, columns: Columns, schemas: Option<Arc<dyn Schemas>>) -> Result<Self, TableError> { todo!() }
    /// The row of a record. It matches the columns as they are after this call.
    pub fn row<'a>(&mut self, partition: i32, record: &Record<'a>) -> Row<'a> { todo!() }
    pub fn columns(&self) -> &Columns { todo!() }
}

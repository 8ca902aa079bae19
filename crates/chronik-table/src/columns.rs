//! The columns of a table, in Iceberg's types.

use std::sync::Arc;

/// The ids of the columns that every table has. They are also its first columns, in this order.
pub mod field_id {
    /// `kafka_partition`, a required int.
    pub const PARTITION: i32 = 1;
    /// `kafka_offset`, a required long.
    pub const OFFSET: i32 = 2;
    /// `kafka_timestamp`, which is null if the record has none that readers can represent.
    pub const TIMESTAMP: i32 = 3;
    /// `kafka_key`, optional and binary.
    pub const KEY: i32 = 4;
}

/// An Iceberg type. Each comment names its [`Value`](crate::Value).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Type {
    /// `Boolean`.
    Boolean,
    /// `Int`.
    Int,
    /// `Long`.
    Long,
    /// `Float`.
    Float,
    /// `Double`.
    Double,
    /// `Decimal`.
    Decimal {
        /// The number of digits, from 1 to 38.
        precision: u8,
        /// The number of those after the point.
        scale: u8,
    },
    /// `Int`.
    Date,
    /// `Long`.
    Time,
    /// `Long`, without a time zone.
    Timestamp,
    /// `Long`, an instant.
    TimestampTz,
    /// `Bytes`.
    String,
    /// `Bytes`.
    Binary,
    /// `Struct`. It has at least one field, and missing trailing values are null.
    Struct(Vec<Field>),
    /// `List`, with the field `element`.
    List(Box<Field>),
    /// `Map`, with the required field `key` and the field `value`.
    Map(Box<[Field; 2]>),
}

/// A column, or a part of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field {
    /// Readers match the columns of files by this id. It is never reused.
    pub id: i32,
    /// The name.
    pub name: String,
    /// Whether it is never null.
    pub is_required: bool,
    /// The type.
    pub kind: Type,
}

/// One schema of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Columns {
    /// Increases with every change of `fields`.
    pub schema_id: i32,
    /// The columns.
    pub fields: Arc<[Field]>,
    /// The highest id that a field has ever had.
    pub last_field_id: i32,
    /// What [`rows`](crate::rows) needs to match the fields of records with columns. It is stored as a table property.
    pub sources: String,
}

//! The columns of a table, in Iceberg's types.

use std::fmt;
use std::sync::Arc;

use chronik_schema::Typing;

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

/// Iceberg's name of the type. Metadata files store that of a primitive type.
impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Boolean => f.write_str("boolean"),
            Self::Int => f.write_str("int"),
            Self::Long => f.write_str("long"),
            Self::Float => f.write_str("float"),
            Self::Double => f.write_str("double"),
            Self::Decimal { precision, scale } => write!(f, "decimal({precision}, {scale})"),
            Self::Date => f.write_str("date"),
            Self::Time => f.write_str("time"),
            Self::Timestamp => f.write_str("timestamp"),
            Self::TimestampTz => f.write_str("timestamptz"),
            Self::String => f.write_str("string"),
            Self::Binary => f.write_str("binary"),
            Self::Struct(fields) => {
                let fields: Vec<_> = fields.iter().map(|it| format!("{}: {}", it.name, it.kind)).collect();
                write!(f, "struct<{}>", fields.join(", "))
            }
            Self::List(element) => write!(f, "list<{}>", element.kind),
            Self::Map(parts) => write!(f, "map<{}, {}>", parts[0].kind, parts[1].kind),
        }
    }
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

impl Field {
    /// The fields of a struct, a list or a map.
    pub(crate) fn children(&self) -> &[Self] {
        #[expect(clippy::wildcard_enum_match_arm, reason = "all other types are primitive")]
        match &self.kind {
            Type::Struct(fields) => fields,
            Type::List(element) => std::slice::from_ref(element),
            Type::Map(entry) => &entry[..],
            _ => &[],
        }
    }

    pub(crate) fn children_mut(&mut self) -> &mut [Self] {
        #[expect(clippy::wildcard_enum_match_arm, reason = "all other types are primitive")]
        match &mut self.kind {
            Type::Struct(fields) => fields,
            Type::List(element) => std::slice::from_mut(element),
            Type::Map(entry) => &mut entry[..],
            _ => &mut [],
        }
    }

    /// Counts this field and all fields in it.
    pub(crate) fn count(&self) -> usize {
        1 + self.children().iter().map(Self::count).sum::<usize>()
    }

    /// The type within all lists, and within the values of all maps.
    pub(crate) fn innermost(&self) -> &Type {
        match self.children().last() {
            Some(inner) if !matches!(self.kind, Type::Struct(_)) => inner.innermost(),
            Some(_) | None => &self.kind,
        }
    }

    pub(crate) fn innermost_mut(&mut self) -> &mut Type {
        let Some(last) =
            self.children().len().checked_sub(1).filter(|_| !matches!(self.kind, Type::Struct(_)))
        else {
            return &mut self.kind;
        };
        self.children_mut()[last].innermost_mut()
    }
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
    /// The rules that give fields their columns. They change only with a rebuild.
    pub typing: Typing,
    /// Whether names follow the values, and the table notes when records have each field. Once set, it stays until a rebuild.
    pub tracks_fields: bool,
}

impl Columns {
    /// Replaces the fields. The schema id increases if they differ.
    pub(crate) fn with_fields(self, fields: Vec<Field>) -> Self {
        if *fields == *self.fields {
            return self;
        }
        Self { schema_id: self.schema_id.saturating_add(1), fields: fields.into(), ..self }
    }
}

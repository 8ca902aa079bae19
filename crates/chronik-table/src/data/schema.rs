//! Iceberg's mapping of its types to Parquet's.

use std::sync::Arc;

use parquet::basic::{LogicalType, Repetition, TimeUnit, Type as Physical};
use parquet::errors::Result;
use parquet::schema::types::{SchemaDescPtr, SchemaDescriptor, Type as Node, TypePtr};

use crate::columns::{Field, Type};

/// The reserved id of a delete file's column `file_path`.
pub(crate) const FILE_PATH: i32 = 2_147_483_546;
/// The reserved id of its column `pos`.
pub(crate) const POSITION: i32 = 2_147_483_545;

/// The columns of a delete file.
pub(crate) fn delete_fields() -> Arc<[Field]> {
    let field = |id, name: &str, kind| Field { id, name: name.to_owned(), is_required: true, kind };
    Arc::new([field(FILE_PATH, "file_path", Type::String), field(POSITION, "pos", Type::Long)])
}

/// The number of Parquet columns that store a field.
pub(super) fn column_count(field: &Field) -> usize {
    field.children().iter().map(column_count).sum::<usize>().max(1)
}

/// The size of a stored decimal.
pub(super) fn decimal_bytes(precision: u8) -> u8 {
    match precision {
        ..=9 => 4,
        10..=18 => 8,
        19..=21 => 9,
        22..=23 => 10,
        24..=26 => 11,
        27..=28 => 12,
        29..=31 => 13,
        32..=33 => 14,
        34..=35 => 15,
        36.. => 16,
    }
}

/// Reads a decimal that is stored in `bytes`. Only those of 4 and 8 bytes are little-endian.
pub(super) fn read_decimal(bytes: &[u8]) -> i128 {
    let append = |high: Option<i128>, byte: &u8| {
        Some(high.map_or(byte.cast_signed().into(), |high| high << 8 | i128::from(*byte)))
    };
    if bytes.len() > 8 { bytes.iter().fold(None, append) } else { bytes.iter().rfold(None, append) }
        .unwrap_or(0)
}

fn stored_as(kind: &Type) -> (Option<Physical>, Option<LogicalType>) {
    let (physical, logical) = match *kind {
        Type::Boolean => (Physical::BOOLEAN, None),
        Type::Int => (Physical::INT32, None),
        Type::Long => (Physical::INT64, None),
        Type::Float => (Physical::FLOAT, None),
        Type::Double => (Physical::DOUBLE, None),
        Type::Decimal { precision, scale } => {
            let physical = match decimal_bytes(precision) {
                4 => Physical::INT32,
                8 => Physical::INT64,
                _ => Physical::FIXED_LEN_BYTE_ARRAY,
            };
            (physical, Some(LogicalType::decimal(scale.into(), precision.into())))
        }
        Type::Date => (Physical::INT32, Some(LogicalType::Date)),
        Type::Time => (Physical::INT64, Some(LogicalType::time(false, TimeUnit::MICROS))),
        Type::Timestamp => (Physical::INT64, Some(LogicalType::timestamp(false, TimeUnit::MICROS))),
        Type::TimestampTz => (Physical::INT64, Some(LogicalType::timestamp(true, TimeUnit::MICROS))),
        Type::String => (Physical::BYTE_ARRAY, Some(LogicalType::String)),
        Type::Binary => (Physical::BYTE_ARRAY, None),
        Type::Struct(_) => return (None, None),
        Type::List(_) => return (None, Some(LogicalType::List)),
        Type::Map(_) => return (None, Some(LogicalType::Map)),
    };
    (Some(physical), logical)
}

pub(super) fn to_parquet(fields: &[Field]) -> Result<SchemaDescPtr> {
    let root = Node::group_type_builder("table").with_fields(nodes(fields)?).build()?;
    Ok(Arc::new(SchemaDescriptor::new(Arc::new(root))))
}

fn nodes(fields: &[Field]) -> Result<Vec<TypePtr>> {
    fields.iter().map(|field| node(field).map(Arc::new)).collect()
}

fn node(field: &Field) -> Result<Node> {
    let repetition = if field.is_required { Repetition::REQUIRED } else { Repetition::OPTIONAL };
    let (physical, logical) = stored_as(&field.kind);
    if let Some(physical) = physical {
        let mut leaf = Node::primitive_type_builder(&field.name, physical).with_logical_type(logical);
        if let Type::Decimal { precision, scale } = field.kind {
            leaf = leaf.with_precision(precision.into()).with_scale(scale.into());
            if physical == Physical::FIXED_LEN_BYTE_ARRAY {
                leaf = leaf.with_length(decimal_bytes(precision).into());
            }
        }
        return leaf.with_repetition(repetition).with_id(Some(field.id)).build();
    }
    let mut inner = nodes(field.children())?;
    if let Some(logical) = &logical {
        let entry =
            Node::group_type_builder(if *logical == LogicalType::List { "list" } else { "key_value" });
        inner = vec![Arc::new(entry.with_repetition(Repetition::REPEATED).with_fields(inner).build()?)];
    }
    let group = Node::group_type_builder(&field.name).with_logical_type(logical).with_fields(inner);
    group.with_repetition(repetition).with_id(Some(field.id)).build()
}

/// The fields of a group, if [`to_parquet`] can have produced it.
pub(super) fn from_parquet(group: &Node) -> Option<Vec<Field>> {
    group.is_group().then(|| group.get_fields())?.iter().map(|node| field(node)).collect()
}

fn field(node: &Node) -> Option<Field> {
    use Type::{Binary, Boolean, Date, Double, Float, Int, Long, String, Time, Timestamp, TimestampTz};
    let info = node.get_basic_info();
    let entry = || from_parquet(node.get_fields().first()?);
    let kind = match (node.is_primitive().then(|| node.get_physical_type()), info.logical_type_ref().cloned())
    {
        (None, None) => Type::Struct(from_parquet(node)?),
        (None, Some(LogicalType::List)) => Type::List(Box::new(entry()?.pop()?)),
        (None, Some(LogicalType::Map)) => Type::Map(entry()?.try_into().ok()?),
        (_, Some(LogicalType::Decimal(it))) => {
            Type::Decimal { precision: it.precision.try_into().ok()?, scale: it.scale.try_into().ok()? }
        }
        stored => [Boolean, Int, Long, Float, Double, Date, Time, Timestamp, TimestampTz, String, Binary]
            .into_iter()
            .find(|kind| stored_as(kind) == stored)?,
    };
    let id = info.has_id().then(|| info.id())?;
    Some(Field { id, name: node.name().to_owned(), is_required: !node.is_optional(), kind })
}

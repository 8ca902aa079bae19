//! Schemas and partition specs in JSON.

use serde_json::{Value, json};

use crate::columns::{Field, Type, field_id};
use crate::config::Partitioning;

pub(super) fn encode(schema_id: i32, fields: &[Field]) -> Value {
    let mut schema = encode_struct(fields);
    schema["schema-id"] = schema_id.into();
    schema
}

fn encode_struct(fields: &[Field]) -> Value {
    let field = |it: &Field| json!({"id": it.id, "name": it.name, "required": it.is_required, "type": encode_type(&it.kind)});
    json!({"type": "struct", "fields": fields.iter().map(field).collect::<Value>()})
}

fn encode_type(kind: &Type) -> Value {
    match kind {
        Type::Boolean
        | Type::Int
        | Type::Long
        | Type::Float
        | Type::Double
        | Type::Decimal { .. }
        | Type::Date
        | Type::Time
        | Type::Timestamp
        | Type::TimestampTz
        | Type::String
        | Type::Binary => kind.to_string().into(),
        Type::Struct(fields) => encode_struct(fields),
        Type::List(it) => json!({
            "type": "list", "element-id": it.id, "element": encode_type(&it.kind), "element-required": it.is_required,
        }),
        Type::Map(parts) => json!({
            "type": "map", "key-id": parts[0].id, "key": encode_type(&parts[0].kind),
            "value-id": parts[1].id, "value": encode_type(&parts[1].kind), "value-required": parts[1].is_required,
        }),
    }
}

pub(super) fn decode_id(id: &Value) -> Option<i32> {
    id.as_i64()?.try_into().ok()
}

pub(super) fn decode_struct(json: &Value) -> Option<Vec<Field>> {
    let field = |it: &Value| decode_field(it["name"].as_str()?, &it["id"], &it["required"], &it["type"]);
    json["fields"].as_array()?.iter().map(field).collect()
}

fn decode_field(name: &str, id: &Value, required: &Value, json: &Value) -> Option<Field> {
    let part = |name: &str| {
        decode_field(name, &json[format!("{name}-id")], &json[format!("{name}-required")], &json[name])
    };
    let kind = match json.as_str().or(json["type"].as_str())? {
        "boolean" => Type::Boolean,
        "int" => Type::Int,
        "long" => Type::Long,
        "float" => Type::Float,
        "double" => Type::Double,
        "date" => Type::Date,
        "time" => Type::Time,
        "timestamp" => Type::Timestamp,
        "timestamptz" => Type::TimestampTz,
        "string" => Type::String,
        "binary" => Type::Binary,
        "struct" => Type::Struct(decode_struct(json)?),
        "list" => Type::List(Box::new(part("element")?)),
        "map" => Type::Map(Box::new([part("key")?, part("value")?])),
        other => {
            let (precision, scale) = other.strip_prefix("decimal(")?.strip_suffix(')')?.split_once(", ")?;
            Type::Decimal {
                precision: precision.parse().ok().filter(|it| (1..=38).contains(it))?,
                scale: scale.parse().ok()?,
            }
        }
    };
    Some(Field {
        id: decode_id(id)?,
        name: name.to_owned(),
        is_required: required.as_bool().unwrap_or(true),
        kind,
    })
}

/// The highest field id of these specs. The first is 1000.
pub(super) fn last_partition_id<'a>(specs: impl Iterator<Item = &'a Partitioning>) -> usize {
    999 + specs.filter(|it| **it != Partitioning::None).count()
}

/// The fields of one of a table's specs.
pub(super) fn encode_spec(spec: Partitioning, all: &[Partitioning]) -> Value {
    let name = match spec {
        Partitioning::None => return json!([]),
        Partitioning::Day => "kafka_timestamp_day",
        Partitioning::Hour => "kafka_timestamp_hour",
    };
    let id = last_partition_id(all.iter().take_while(|it| **it != spec)) + 1;
    json!([{"name": name, "transform": spec, "source-id": field_id::TIMESTAMP, "field-id": id}])
}

pub(super) fn decode_spec(spec: &Value) -> Option<Partitioning> {
    let Some(field) = spec["fields"].as_array()?.first() else { return Some(Partitioning::None) };
    serde_json::from_value(field["transform"].clone()).ok()
}

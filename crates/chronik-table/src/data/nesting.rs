//! Splits nested values into columns with definition and repetition levels, and joins them again.

use std::iter::Peekable;

use chronik_schema::Value;

use super::column::{Cell, Column, array};
use super::schema::{column_count, decimal_bytes, read_decimal};
use crate::columns::{Field, Type};

/// The place of a value in a row.
#[derive(Clone, Copy, Default)]
pub(super) struct Levels {
    definition: i16,
    repetition: i16,
    /// The number of enclosing lists and maps.
    depth: i16,
}

impl Levels {
    /// The place of an entry of the list or map that is here.
    fn entry(self, index: usize) -> Self {
        let depth = self.depth + 1;
        Self {
            definition: self.definition + 1,
            repetition: if index == 0 { self.repetition } else { depth },
            depth,
        }
    }
}

/// Appends a row or a struct to the first of `columns`. Returns their number, or the field whose value does not fit.
pub(super) fn split_struct<'f>(
    fields: &'f [Field],
    values: &[Value<'_>],
    at: Levels,
    columns: &mut [Column],
) -> Result<usize, &'f Field> {
    let mut used = 0;
    for (index, field) in fields.iter().enumerate() {
        used += split(field, values.get(index).unwrap_or(&Value::Null), at, &mut columns[used..])?;
    }
    Ok(used)
}

fn split<'f>(
    field: &'f Field,
    value: &Value<'_>,
    mut at: Levels,
    columns: &mut [Column],
) -> Result<usize, &'f Field> {
    at.definition += i16::from(!field.is_required && !matches!(value, Value::Null));
    let mut put = |bytes: &[u8]| columns[0].push_value(bytes, false);
    match (&field.kind, value) {
        (_, Value::Null) if !field.is_required => {}
        (Type::Boolean, Value::Boolean(it)) => put(&[u8::from(*it)]),
        (Type::Int | Type::Date, Value::Int(it)) => put(&it.to_le_bytes()),
        (Type::Long | Type::Time | Type::Timestamp | Type::TimestampTz, Value::Long(it)) => {
            put(&it.to_le_bytes());
        }
        (Type::Float, Value::Float(it)) => put(&it.to_le_bytes()),
        (Type::Double, Value::Double(it)) => put(&it.to_le_bytes()),
        (Type::Decimal { precision, .. }, Value::Decimal(it)) => match usize::from(decimal_bytes(*precision))
        {
            width if !matches!(it >> (8 * width - 1), 0 | -1) => return Err(field),
            width @ ..=8 => put(&it.to_le_bytes()[..width]),
            width => put(&it.to_be_bytes()[16 - width..]),
        },
        (Type::String | Type::Binary, Value::Bytes(it)) => columns[0].push_value(it, true),
        (Type::Struct(fields), Value::Struct(values)) if values.len() <= fields.len() => {
            return split_struct(fields, values, at, columns);
        }
        (Type::List(_), Value::List(values)) if values.is_empty() => {}
        (Type::List(element), Value::List(values)) => {
            return values
                .iter()
                .enumerate()
                .try_fold(0, |_, (index, value)| split(element, value, at.entry(index), columns));
        }
        (Type::Map(_), Value::Map(pairs)) if pairs.is_empty() => {}
        (Type::Map(entry), Value::Map(pairs)) => {
            return pairs.iter().enumerate().try_fold(0, |_, (index, (key, value))| {
                let used = split(&entry[0], key, at.entry(index), columns)?;
                Ok(used + split(&entry[1], value, at.entry(index), &mut columns[used..])?)
            });
        }
        _ => return Err(field),
    }
    let used = if field.children().is_empty() { 1 } else { column_count(field) };
    for column in &mut columns[..used] {
        column.push_levels(at.definition, at.repetition);
    }
    Ok(used)
}

/// Takes the next row or struct from its columns.
pub(super) fn join_struct<'a>(
    fields: &[Field],
    at: Levels,
    mut columns: &mut [Peekable<impl Iterator<Item = Cell<'a>>>],
) -> Option<Vec<Value<'static>>> {
    fields.iter().map(|field| join(field, at, columns.split_off_mut(..column_count(field))?)).collect()
}

fn join<'a>(
    field: &Field,
    mut at: Levels,
    columns: &mut [Peekable<impl Iterator<Item = Cell<'a>>>],
) -> Option<Value<'static>> {
    at.definition += i16::from(!field.is_required);
    let Cell { definition, value, .. } = *columns[0].peek()?;
    let value = match &field.kind {
        _ if definition < at.definition => Value::Null,
        Type::Boolean => Value::Boolean(value? == [1]),
        Type::Int | Type::Date => Value::Int(i32::from_le_bytes(array(value?))),
        Type::Long | Type::Time | Type::Timestamp | Type::TimestampTz => {
            Value::Long(i64::from_le_bytes(array(value?)))
        }
        Type::Float => Value::Float(f32::from_le_bytes(array(value?))),
        Type::Double => Value::Double(f64::from_le_bytes(array(value?))),
        Type::Decimal { .. } => Value::Decimal(read_decimal(value?)),
        Type::String | Type::Binary => Value::Bytes(value?.to_vec().into()),
        Type::Struct(fields) => return join_struct(fields, at, columns).map(Value::Struct),
        Type::List(_) if definition == at.definition => Value::List(Vec::new()),
        Type::Map(_) if definition == at.definition => Value::Map(Vec::new()),
        Type::List(_) | Type::Map(_) => {
            let mut values = Vec::new();
            while values.is_empty() || columns[0].peek().is_some_and(|next| next.repetition > at.depth) {
                values.extend(join_struct(field.children(), at.entry(0), columns)?);
            }
            if matches!(field.kind, Type::List(_)) {
                return Some(Value::List(values));
            }
            let mut values = values.into_iter();
            return Some(Value::Map(std::iter::from_fn(|| values.next().zip(values.next())).collect()));
        }
    };
    columns.iter_mut().all(|column| column.next().is_some()).then_some(value)
}

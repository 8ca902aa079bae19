//! Parquet files: types, nesting, statistics and corruption.

use chronik_table::data::{EncodedFile, FileWriter, read_rows};
use chronik_table::{ColumnMetrics, Field, TableError, Type, Value};
use parquet::basic::{ColumnOrder, Encoding};
use parquet::file::metadata::{ParquetMetaData, ParquetMetaDataReader};

pub(crate) type Row = Vec<Value<'static>>;

pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn below(&mut self, limit: i32) -> i32 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        i32::try_from(self.0 >> 33).unwrap() % limit
    }
}

pub(crate) fn optional(id: i32, name: &str, kind: Type) -> Field {
    Field { id, name: name.to_owned(), is_required: false, kind }
}

pub(crate) fn required(id: i32, name: &str, kind: Type) -> Field {
    Field { is_required: true, ..optional(id, name, kind) }
}

pub(crate) fn bytes(value: impl Into<Vec<u8>>) -> Value<'static> {
    Value::Bytes(value.into().into())
}

/// Fields of every type, with ids from 10.
pub(crate) fn all_types() -> Vec<Field> {
    use Type::{Binary, Boolean, Date, Double, Float, Int, Long, String, Time, Timestamp, TimestampTz};
    let list = |id, kind| Type::List(Box::new(optional(id, "element", kind)));
    let pair = |id, kind| Type::Struct(vec![optional(id, "a", kind), required(id + 1, "b", Long)]);
    let entry = [required(60, "key", String), optional(61, "value", pair(62, list(64, Double)))];
    let nested = [
        list(50, pair(51, String)),
        list(53, list(54, Int)),
        Type::Map(Box::new(entry)),
        pair(70, pair(72, Int)),
    ];
    let decimals = [9, 18, 20, 38].map(|precision| Type::Decimal { precision, scale: 2 });
    let plain = [Boolean, Int, Long, Float, Double, Date, Time, Timestamp, TimestampTz, String, Binary];
    let kinds = plain.into_iter().chain(decimals).chain(nested);
    kinds.zip(10..).map(|(kind, id)| optional(id, &format!("c{id}"), kind)).collect()
}

pub(crate) fn any_row(fields: &[Field], random: &mut Random) -> Row {
    fields.iter().map(|field| any_value(field, random)).collect()
}

fn any_value(field: &Field, random: &mut Random) -> Value<'static> {
    let (number, length) = (i16::try_from(random.below(999) - 499).unwrap(), random.below(4));
    match &field.kind {
        _ if !field.is_required && random.below(4) == 0 => Value::Null,
        Type::Boolean => Value::Boolean(number > 0),
        Type::Int | Type::Date => Value::Int(number.into()),
        Type::Long | Type::Timestamp | Type::TimestampTz => Value::Long(i64::from(number) << 33),
        Type::Time => Value::Long(number.abs().into()),
        Type::Float => Value::Float(number.into()),
        Type::Double => Value::Double(number.into()),
        Type::Decimal { precision, .. } => {
            Value::Decimal(i128::from(number) * 10_i128.pow(u32::from(*precision) - 3))
        }
        Type::String | Type::Binary => bytes("é".repeat(length.try_into().unwrap())),
        Type::Struct(fields) => Value::Struct(any_row(fields, random)),
        Type::List(element) => Value::List((0..length).map(|_| any_value(element, random)).collect()),
        Type::Map(entry) => Value::Map(
            (0..length).map(|key| (bytes(key.to_string()), any_value(&entry[1], random))).collect(),
        ),
    }
}

pub(crate) fn encode(fields: &[Field], rows: &[Row], group_rows: usize) -> EncodedFile {
    let mut writer = FileWriter::new(fields.into());
    for group in rows.chunks(group_rows) {
        for row in group {
            writer.push(row).unwrap();
        }
        writer.end_row_group().unwrap();
    }
    writer.finish().unwrap()
}

pub(crate) fn footer(file: &bytes::Bytes) -> ParquetMetaData {
    ParquetMetaDataReader::new().parse_and_finish(file).unwrap()
}

/// A file with one column, and two values per row group.
fn column(kind: Type, values: &[Value<'static>]) -> EncodedFile {
    let rows: Vec<_> = values.iter().map(|value| vec![value.clone()]).collect();
    encode(&[optional(1, "c", kind)], &rows, 2)
}

fn bounds(kind: Type, values: &[Value<'static>]) -> Option<[Vec<u8>; 2]> {
    let metrics = column(kind, values).metrics.remove(0);
    metrics.lower.zip(metrics.upper).map(Into::into)
}

#[test]
fn all_types_and_null_or_empty_containers_are_read_as_written() {
    let (fields, mut random) = (all_types(), Random(1));
    for count in [0, 1, 2_500] {
        let rows: Vec<_> = (0..count).map(|_| any_row(&fields, &mut random)).collect();
        let file = encode(&fields, &rows, 2_400);
        assert_eq!(file.row_count, count);
        assert_eq!(read_rows("f", file.bytes).unwrap(), (fields.clone(), rows));
    }
}

#[test]
fn the_extreme_decimals_of_each_precision_are_read_as_written() {
    for precision in 1..=38 {
        let values = [1, -1].map(|sign| Value::Decimal(sign * (10_i128.pow(u32::from(precision)) - 1)));
        let file = column(Type::Decimal { precision, scale: precision }, &values);
        assert_eq!(read_rows("f", file.bytes).unwrap().1.concat(), values);
    }
}

#[test]
fn missing_trailing_values_are_null() {
    let fields =
        [optional(1, "s", Type::Struct(vec![optional(3, "a", Type::Int)])), optional(2, "b", Type::Int)];
    let file = encode(&fields, &[vec![Value::Struct(Vec::new())]], 1);
    assert_eq!(read_rows("f", file.bytes).unwrap().1, [[Value::Struct(vec![Value::Null]), Value::Null]]);
}

#[test]
fn a_row_of_the_wrong_type_fails_the_file() {
    let fields = [required(1, "price", Type::Decimal { precision: 9, scale: 0 })];
    for row in [vec![], vec![Value::Int(1)], vec![Value::Decimal(1 << 31)], vec![Value::Decimal(1); 2]] {
        let mut writer = FileWriter::new(fields.clone().into());
        assert!(matches!(writer.push(&row), Err(TableError::Encoding(_))));
        assert!(writer.finish().is_err());
    }
}

#[test]
fn files_use_only_encodings_and_orders_that_old_readers_know() {
    let (fields, mut random) = (all_types(), Random(2));
    let rows: Vec<_> = (0..100).map(|_| any_row(&fields, &mut random)).collect();
    let footer = footer(&encode(&fields, &rows, 100).bytes);
    let orders = footer.file_metadata().column_orders().unwrap();
    assert!(orders.iter().all(|order| matches!(order, ColumnOrder::TYPE_DEFINED_ORDER(_))));
    let chunks = footer.row_group(0).columns();
    for chunk in chunks {
        assert!(
            chunk
                .encodings()
                .all(|it| matches!(it, Encoding::PLAIN | Encoding::RLE | Encoding::RLE_DICTIONARY))
        );
    }
    let has_dictionary = |path| {
        chunks.iter().find(|it| it.column_path().string() == path).unwrap().dictionary_page_offset().is_some()
    };
    assert!(has_dictionary("c27.key_value.key") && !has_dictionary("c25.list.element.b"));
}

#[test]
fn the_bounds_of_long_values_are_short_and_enclose_them() {
    for unit in ["a", "\u{7f}", "é", "\u{d7ff}", "\u{ffff}", "\u{10ffff}"] {
        let value = format!("m{}", unit.repeat(100));
        let [lower, upper] =
            bounds(Type::String, &[bytes(value.clone())]).unwrap().map(|it| String::from_utf8(it).unwrap());
        assert!(lower <= value && value < upper && lower.len().max(upper.len()) <= 32, "{unit:?}");
    }
    for (kind, value) in
        [(Type::String, bytes("\u{10ffff}".repeat(9_000))), (Type::Binary, bytes([0xff; 9_000]))]
    {
        let file = column(kind, &[bytes("a"), bytes("b"), value]);
        assert_eq!(file.metrics[0].upper, None);
        assert!(file.bytes.len() < 1_000);
    }
}

#[test]
fn a_nan_removes_the_bounds_and_a_zero_includes_both_signs() {
    let file = column(Type::Double, &[1.0, f64::NAN, 2.0, 3.0].map(Value::Double));
    assert_eq!(file.metrics, [ColumnMetrics { field_id: 1, nan_count: Some(1), ..ColumnMetrics::default() }]);
    assert_eq!(footer(&file.bytes).row_group(0).column(0).statistics().unwrap().max_bytes_opt(), None);
    let zeros = [-0.0_f32, 0.0];
    for zero in zeros {
        assert_eq!(bounds(Type::Float, &[Value::Float(zero)]).unwrap(), zeros.map(f32::to_le_bytes));
    }
}

#[test]
fn bounds_span_all_row_groups_in_the_binary_form_of_iceberg() {
    let longs = [Value::Long(256), Value::Long(1), Value::Null, Value::Null, Value::Long(-2)];
    assert_eq!(bounds(Type::Long, &longs).unwrap(), [-2, 256].map(i64::to_le_bytes));
    assert_eq!(column(Type::Long, &longs).metrics[0].null_count, 2);
    let doubles = [-1.0, -2.0, -3.0].map(Value::Double);
    assert_eq!(bounds(Type::Double, &doubles).unwrap(), [-3.0, -1.0].map(f64::to_le_bytes));
    assert_eq!(bounds(Type::Boolean, &[true, true, false].map(Value::Boolean)).unwrap(), [[0], [1]]);
    for precision in [9, 18, 38] {
        let found = bounds(Type::Decimal { precision, scale: 1 }, &[128, -1, -128].map(Value::Decimal));
        assert_eq!(found.unwrap(), [vec![0x80], vec![0, 0x80]]);
    }
}

#[test]
fn top_level_columns_and_the_first_fields_of_each_struct_have_metrics() {
    let wide = |first: i32| {
        Type::Struct((first..first + 100).map(|id| optional(id, &id.to_string(), Type::Int)).collect())
    };
    let fields =
        [optional(1, "before", wide(100)), optional(2, "after", wide(200)), optional(3, "ts_ms", Type::Long)];
    let ids = encode(&fields, &[vec![]], 1).metrics.into_iter().map(|it| it.field_id);
    assert!(ids.eq((100..150).chain(200..249).chain([3])));
}

#[test]
fn only_the_first_hundred_columns_outside_lists_have_metrics() {
    let mut fields: Vec<_> = (1..200).map(|id| optional(id, &format!("c{id}"), Type::Int)).collect();
    fields[0].kind = Type::List(Box::new(optional(200, "element", Type::Int)));
    assert!(encode(&fields, &[vec![]], 1).metrics.iter().map(|it| it.field_id).eq(2..102));
}

#[test]
fn ending_a_row_group_frees_its_rows() {
    let mut writer = FileWriter::new([optional(1, "c", Type::Binary)].into());
    let empty = writer.buffered_bytes();
    writer.push(&[bytes(vec![0; 100_000])]).unwrap();
    assert!(writer.buffered_bytes() > 100_000 && empty < 1_000);
    writer.end_row_group().unwrap();
    assert!(writer.buffered_bytes() == empty && (1..5_000).contains(&writer.encoded_bytes()));
}

#[test]
fn any_changed_or_missing_byte_makes_a_file_unreadable() {
    let file = column(Type::String, &[bytes("one"), Value::Null, bytes("three")]).bytes;
    for at in 0..file.len() {
        let mut changed = file.to_vec();
        changed[at] ^= 1 << (at % 8);
        for corrupt in [changed.into(), file.slice(..at), file.slice(at + 1..)] {
            assert!(matches!(read_rows("f", corrupt), Err(TableError::Unreadable { .. })), "byte {at}");
        }
    }
}

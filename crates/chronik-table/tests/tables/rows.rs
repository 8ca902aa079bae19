//! Records as rows: the three modes, the three schema formats, and the evolution of columns.
//!
//! These tables have the basic typing, whose columns must never change. `sources` has those with declared types.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_protocol::records::{BatchBuilder, BatchOptions, Header, RecordIter};
use chronik_schema::{Format, Schema, SchemaId, Strictness, VALUE_HEADER};
use chronik_table::rows::{Converter, Presences, initial_columns};
use chronik_table::{Columns, Field, Mode, Part, Schemas, TableError, Type, Typing, Value};
use chronik_types::TimestampMs;
use proptest::prelude::*;
use serde_json::{Value as Json, json};

/// A schema's id, and the first byte of its GUID, is its position from 1.
pub(crate) struct Registry(pub(crate) Vec<Arc<Schema>>);

impl Schemas for Registry {
    fn find(&self, part: Part, id: Option<SchemaId>) -> Result<(i32, Arc<Schema>), String> {
        let id = match id {
            Some(SchemaId::Id(id)) => id,
            Some(SchemaId::Guid(guid)) => guid.0[0].into(),
            None if part == Part::Key => 0,
            None => self.0.len().try_into().unwrap(),
        };
        (1..).zip(self.0.iter().cloned()).find(|found| found.0 == id).ok_or("it is unknown".to_owned())
    }
}

pub(crate) fn parse(format: Format, text: &str) -> Arc<Schema> {
    Schema::parse(format, text, &[], Strictness::New).unwrap().into()
}

pub(crate) fn record(name: &str, fields: &[(&str, Json)]) -> Json {
    let field = |(names, kind): &(&str, Json)| {
        let names: Vec<_> = names.split(" alias ").collect();
        json!({"name": names[0], "aliases": names[1..], "type": kind})
    };
    json!({"type": "record", "name": name, "fields": fields.iter().map(field).collect::<Vec<_>>()})
}

pub(crate) fn avro(fields: &[(&str, Json)]) -> Arc<Schema> {
    parse(Format::Avro, &record("Root", fields).to_string())
}

pub(crate) fn logical(kind: &str, name: &str) -> Json {
    json!({"type": kind, "logicalType": name})
}

fn decimal(precision: u8) -> Json {
    json!({"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": 2})
}

pub(crate) fn proto(text: &str) -> Arc<Schema> {
    parse(Format::Protobuf, &format!("syntax = 'proto3'; {text}"))
}

pub(crate) fn object(properties: &str) -> Arc<Schema> {
    parse(Format::Json, &format!(r#"{{"type":"object","properties":{{{properties}}}}}"#))
}

/// A struct without its nulls. Fails unless the values have the fields' types.
pub(crate) fn show_struct(fields: &[Field], values: &[Value<'_>]) -> Json {
    assert!(!fields.is_empty() && values.len() <= fields.len());
    assert_eq!(
        fields.iter().map(|field| field.name.to_lowercase()).collect::<BTreeSet<_>>().len(),
        fields.len()
    );
    let pairs = fields.iter().zip(values.iter().chain(std::iter::repeat(&Value::Null)));
    pairs
        .map(|(field, value)| (field.name.clone(), show(field, value)))
        .filter(|(_, json)| !json.is_null())
        .collect()
}

fn show(field: &Field, value: &Value<'_>) -> Json {
    match (&field.kind, value) {
        (_, Value::Null) if !field.is_required => Json::Null,
        (Type::Boolean, Value::Boolean(value)) => json!(value),
        (Type::Int | Type::Date, Value::Int(number)) => json!(number),
        (Type::Long | Type::Time | Type::Timestamp | Type::TimestampTz, Value::Long(number)) => json!(number),
        (Type::Float, Value::Float(number)) => json!(number),
        (Type::Double, Value::Double(number)) => json!(number),
        (Type::Decimal { precision, scale }, Value::Decimal(number))
            if number.abs() < 10_i128.pow((*precision).into()) =>
        {
            json!(format!("{number}e-{scale}"))
        }
        (Type::String, Value::Bytes(bytes)) => json!(str::from_utf8(bytes).unwrap()),
        (Type::Binary, Value::Bytes(bytes)) => json!(bytes),
        (Type::Struct(fields), Value::Struct(values)) => show_struct(fields, values),
        (Type::List(element), Value::List(values)) => {
            values.iter().map(|value| show(element, value)).collect()
        }
        (Type::Map(entry), Value::Map(entries)) => {
            entries.iter().map(|(key, value)| json!([show(&entry[0], key), show(&entry[1], value)])).collect()
        }
        _ => panic!("{value:?} does not match {field:?}"),
    }
}

fn converter(mode: Mode, columns: Columns, registry: &Arc<Registry>) -> Result<Converter, TableError> {
    Converter::new(mode, (columns, Presences::default()), Some(registry.clone()), 0)
}

struct Table {
    mode: Mode,
    registry: Arc<Registry>,
    converter: Converter,
}

impl Table {
    fn with_mode(mode: Mode, schemas: &[Arc<Schema>]) -> Self {
        let registry = Arc::new(Registry(schemas.to_vec()));
        let converter = converter(mode, initial_columns(mode, Typing::Basic, None), &registry).unwrap();
        Self { mode, registry, converter }
    }

    fn new(schemas: &[Arc<Schema>]) -> Self {
        Self::with_mode(Mode::Schema, schemas)
    }

    fn columns(&self) -> Columns {
        self.converter.columns().clone()
    }

    fn kind(&self, name: &str) -> Type {
        self.columns().fields.iter().find(|field| field.name == name).unwrap().kind.clone()
    }

    /// Also checks that a node that takes over gets the same row and columns.
    fn first_row(&mut self, batch: &[u8]) -> Json {
        let mut records = RecordIter::new(batch, usize::MAX).unwrap();
        let (record, before) = (records.next_record().unwrap().unwrap(), self.columns());
        let mut successor = converter(self.mode, before.clone(), &self.registry).unwrap();
        let (row, after) = (self.converter.row(3, &record), self.columns());
        let shown = show_struct(&after.fields, &row.values);
        assert_eq!(shown, show_struct(&after.fields, &successor.row(3, &record).values));
        assert_eq!(&after, successor.columns());
        assert_eq!(after.schema_id, before.schema_id + i32::from(after.fields != before.fields));
        assert_eq!(
            (row.is_invalid, row.timestamp_us),
            (shown["kafka_error"].is_string(), shown["kafka_timestamp"].as_i64())
        );
        assert_eq!(
            shown["kafka_value"],
            json!(record.value.filter(|_| row.is_invalid || self.mode == Mode::Bytes))
        );
        shown
    }

    fn row(&mut self, timestamp_ms: i64, value: Option<&[u8]>, headers: &[Header<'_>]) -> Json {
        let mut batch = BatchBuilder::new(BatchOptions::default());
        batch.append(TimestampMs(timestamp_ms), None, value, headers).unwrap();
        self.first_row(&batch.finish().unwrap())
    }

    /// The columns that depend on the value.
    fn raw(&mut self, bytes: impl AsRef<[u8]>) -> Json {
        let mut row = self.row(-1, Some(bytes.as_ref()), &[]);
        for name in ["partition", "offset", "value", "headers", "tombstone"] {
            row.as_object_mut().unwrap().remove(&format!("kafka_{name}"));
        }
        row
    }

    fn encode(&self, id: i32, value: &Json) -> Vec<u8> {
        self.registry
            .find(Part::Value, Some(SchemaId::Id(id)))
            .unwrap()
            .1
            .encode(id, None, &value.to_string())
            .unwrap()
    }

    fn put(&mut self, id: i32, value: &Json) -> Json {
        self.raw(self.encode(id, value))
    }

    /// A record whose only field does not fit its column.
    #[track_caller]
    fn loses_field(&mut self, bytes: impl AsRef<[u8]>, cause: &str) {
        let row = self.raw(bytes);
        let error = row["kafka_error"].as_str().and_then(|it| it.strip_prefix("some fields are null: "));
        assert!(error.is_some_and(|it| it.contains(cause)), "{row}");
    }

    #[track_caller]
    fn refuses(&mut self, bytes: impl AsRef<[u8]>, cause: &str) {
        let (before, row) = (self.columns(), self.raw(bytes));
        assert!(row["kafka_error"].as_str().is_some_and(|error| error.contains(cause)), "{row}");
        assert_eq!((row.as_object().unwrap().len(), self.columns()), (1, before));
    }
}

fn framed(id: u8, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, 0, 0, id], payload].concat()
}

#[test]
fn every_mode_keeps_headers_and_tombstones() {
    for mode in [Mode::Bytes, Mode::Text, Mode::Schema] {
        let mut table = Table::with_mode(mode, &[]);
        let headers = [Header { key: b"a\xff", value: None }, Header { key: b"", value: Some(&[7]) }];
        let expected = json!({"kafka_partition": 3, "kafka_offset": 0, "kafka_timestamp": 5_000,
            "kafka_tombstone": true, "kafka_headers": [{"key": "a\\xff"}, {"key": "", "value": [7]}]});
        assert_eq!(table.row(5, None, &headers), expected);
        assert_eq!(table.row(5, Some(b""), &[])["kafka_tombstone"], false);
    }
}

#[test]
fn text_must_be_utf8() {
    let mut table = Table::with_mode(Mode::Text, &[]);
    table.refuses(b"a\xff", "not UTF-8");
    assert_eq!(table.raw("ä"), json!({"value": "ä"}));
}

#[test]
fn a_rebuild_reuses_no_id_and_corrupt_sources_are_refused() {
    let former = initial_columns(Mode::Text, Typing::Basic, None);
    let next = initial_columns(Mode::Text, Typing::Declared, Some(&former));
    assert!(former.schema_id < next.schema_id && former.fields[8].id < next.fields[8].id);
    let corrupt = Columns { sources: "{".to_owned(), ..next };
    assert!(converter(Mode::Text, corrupt, &Arc::new(Registry(Vec::new()))).is_err());
}

/// Case 14.
#[test]
fn record_timestamps_keep_their_instants_or_are_null() {
    let mut table = Table::with_mode(Mode::Bytes, &[]);
    for unusable in [-1, 253_402_300_800_000, i64::MAX] {
        assert_eq!(table.row(unusable, None, &[])["kafka_timestamp"], Json::Null);
    }
    let mut batch =
        BatchBuilder::new(BatchOptions { log_append_time: Some(TimestampMs(77)), ..BatchOptions::default() });
    batch.append(TimestampMs(5), None, None, &[]).unwrap();
    assert_eq!(table.first_row(&batch.finish().unwrap())["kafka_timestamp"], 77_000);
}

/// Case 11.
#[test]
fn an_older_schema_neither_renames_nor_narrows() {
    let old = avro(&[("a", json!("int")), ("f", json!("float")), ("d", decimal(4))]);
    let new = avro(&[("d", decimal(9)), ("b alias a", json!("long")), ("f", json!("double"))]);
    let values = |id| json!({if id == 1 { "a" } else { "b" }: 7, "f": 0.5, "d": 1});
    for order in [[1, 2], [2, 1]] {
        let mut table = Table::new(&[old.clone(), new.clone()]);
        for id in order {
            table.put(id, &values(id));
        }
        let settled = table.columns();
        for id in [1, 2, 1] {
            assert_eq!(table.put(id, &values(id)), json!({"b": 7, "f": 0.5, "d": "100e-2"}));
        }
        assert_eq!((settled.last_field_id, table.columns()), (14, settled));
        assert_eq!(
            ["b", "f", "d"].map(|name| table.kind(name)),
            [Type::Long, Type::Double, Type::Decimal { precision: 9, scale: 2 }]
        );
    }
}

#[test]
fn a_name_that_returns_after_a_rename_or_changes_its_type_gets_a_new_column() {
    let int = |name| (name, json!("int"));
    let mut table = Table::new(&[
        avro(&[int("a")]),
        avro(&[int("b alias a")]),
        avro(&[int("a"), ("b", json!("string"))]),
    ]);
    table.put(1, &json!({"a": 1}));
    table.put(2, &json!({"b": 1}));
    assert_eq!(table.put(3, &json!({"a": 1, "b": "x"})), json!({"a": 1, "b_2": "x"}));
    assert_eq!(table.put(1, &json!({"a": 1})), json!({"b": 1}));
}

/// Case 12.
#[test]
fn structs_in_lists_and_maps_evolve() {
    let schema = |fields: &[_]| {
        let list = json!(["null", {"type": "array", "items": ["null", record("Item", fields)]}]);
        avro(&[("list", list), ("map", json!(["null", {"type": "map", "values": ["null", "Item"]}]))])
    };
    let mut table =
        Table::new(&[schema(&[("x", json!("int"))]), schema(&[("y", json!("int")), ("x", json!("long"))])]);
    for (id, item) in [(1, json!({"x": 1})), (2, json!({"x": 1, "y": 2})), (1, json!({"x": 1}))] {
        let row = table.put(id, &json!({"list": [item, null], "map": {"a": item, "b": null}}));
        assert_eq!(row, json!({"list": [item, null], "map": [["a", item], ["b", null]]}));
        assert_eq!(table.put(id, &json!({"list": [], "map": {}})), json!({"list": [], "map": []}));
        assert_eq!(table.put(id, &json!({"list": null, "map": null})), json!({}));
    }
}

/// Case 13.
#[test]
fn records_convert_after_garbage_and_unknown_ids() {
    let mut table = Table::new(&[avro(&[("s", json!("string"))])]);
    table.refuses("garbage", "not JSON");
    table.refuses("", "not JSON");
    table.refuses("[]", "expected 'Root'");
    table.loses_field(framed(1, b"\x02\xff"), "is not UTF-8 text");
    table.refuses(framed(1, b"\x02xy"), "ends after 2 of 3 bytes");
    for id in 2..=255 {
        table.refuses(framed(id, b""), "it is unknown");
    }
    assert_eq!(table.raw(framed(1, b"\x02x")), json!({"s": "x"}));
    assert_eq!(table.raw("\u{feff}{\"s\":\"x\"}\r\n"), json!({"s": "x"}));
    let header = |value| Header { key: VALUE_HEADER.as_bytes(), value: Some(value) };
    assert_eq!(table.row(0, Some(b"\x02x"), &[header(&[9]), header(&[1; 17])])["s"], "x");
    assert!(table.row(0, Some(b"\x02x"), &[header(&[9])])["kafka_error"].to_string().contains(VALUE_HEADER));
}

/// Case 20.
#[test]
fn colliding_names_get_suffixes() {
    let names = ["id", "ID", "id_2", "kafka_offset", "kafka_extra", "", "a.b", "c.d"];
    let properties = names.map(|name| format!(r#""{name}":{{"type":"integer"}}"#)).join(",");
    let mut table = Table::new(&[object(&format!(r#""a":{{"properties":{{"b":{{}}}}}},{properties}"#))]);
    let expected = ["id", "ID_3", "id_2", "kafka_offset_2", "kafka_extra_2", "_", "a_b_2", "c.d"];
    assert_eq!(
        table.put(1, &names.into_iter().zip(0..).collect()),
        expected.into_iter().zip(0..).collect::<Json>()
    );
}

#[test]
fn avro_types_convert_if_they_fit() {
    let uuid = "095d71cf-1255-6b9d-5e33-0ad575b3df5d";
    let fixed = |name, size| json!({"type": "fixed", "name": "F", "size": size, "logicalType": name});
    for (schema, value, kind, expected) in [
        (logical("int", "date"), json!(-1), Type::Date, json!(-1)),
        (logical("int", "time-millis"), json!(2), Type::Time, json!(2_000)),
        (logical("long", "timestamp-nanos"), json!(-1_001), Type::TimestampTz, json!(-2)),
        (logical("long", "local-timestamp-millis"), json!(2), Type::Timestamp, json!(2_000)),
        (logical("string", "uuid"), json!(uuid), Type::String, json!(uuid)),
        (fixed("uuid", 16), json!(uuid), Type::String, json!(uuid)),
        (fixed("duration", 12), json!("a".repeat(12)), Type::Binary, json!(vec![97; 12])),
        (decimal(38), json!(-3.5), Type::Decimal { precision: 38, scale: 2 }, json!("-350e-2")),
        (decimal(39), json!(-3.5), Type::String, json!("-3.50")),
        (json!({"type": "enum", "name": "E", "symbols": ["A"]}), json!("A"), Type::String, json!("A")),
        (record("Empty", &[]), json!({}), Type::String, json!("{}")),
    ] {
        let mut table = Table::new(&[parse(Format::Avro, &schema.to_string())]);
        assert_eq!((table.put(1, &value), table.kind("value")), (json!({"value": expected}), kind));
    }
    let mut table = Table::new(
        &[decimal(2), logical("long", "timestamp-millis"), logical("long", "time-micros")]
            .map(|kind| avro(&[("x", kind)])),
    );
    table.loses_field(framed(1, &[2, 100]), "not a decimal of the declared size");
    table.loses_field(framed(1, &[40; 21]), "not a decimal of the declared size");
    table.loses_field(table.encode(2, &json!({"x": i64::MAX})), "years 1 to 9999");
    table.loses_field(framed(3, &[1]), "-00:00:00.000001 does not fit its column's type time");
}

/// For each format: a schema with an envelope like Debezium's and many kinds of types, a value, and its row.
fn samples() -> [(Arc<Schema>, Json, Json); 3] {
    let avro = avro(&[
        ("before", json!(["null", record("Value", &[("id", json!("int"))])])),
        ("after", json!(["null", "Value"])),
        ("either", json!(["int", "null", "Value"])),
        ("trees", json!({"type": "array", "items": record("Tree", &[("next", json!(["null", "Tree"]))])})),
    ]);
    let proto = proto(
        "import 'google/protobuf/timestamp.proto'; import 'google/protobuf/wrappers.proto';
        import 'google/protobuf/struct.proto';
        message Envelope { message Value { sint32 id = 1; } enum Op { C = 0; }
          Value before = 1; Value after = 2; repeated Op ops = 3; uint32 small = 4; uint64 large = 5;
          google.protobuf.Timestamp at = 6; google.protobuf.Int32Value wrapped = 7; google.protobuf.Struct any = 8;
          oneof choice { int32 x = 9; int32 y = 10; } optional int32 absent = 11; string implicit = 12;
          map<int64, Value> by_id = 13; }",
    );
    let json = object(
        r##""before":{"oneOf":[{"type":"null"},{"type":"object","properties":{"id":{"type":"integer"}}}]},
        "after":{"allOf":[{"$ref":"#/properties/before"},{"properties":{"op":{"enum":["c",null]}}}]},
        "items":{"type":"array","items":{"$ref":"#/properties/before"}}, "either":{"type":["string","number"]},
        "counts":{"type":"object","additionalProperties":{"const":1}}, "next":{"$ref":"#"}, "any":{},
        "at":{"type":"string","format":"date-time"}, "day":{"type":"string","format":"date"}"##,
    );
    [
        (
            avro,
            json!({"before": null, "after": {"id": 1}, "either": {"id": 2}, "trees": [{"next": null}, {"next": null}]}),
            json!({"after": {"id": 1}, "either": {"Value": {"id": 2}}, "trees": vec![r#"{"next":null}"#; 2]}),
        ),
        (
            proto,
            json!({"after": {"id": -2}, "ops": [0, 9], "small": u32::MAX, "large": u64::MAX, "wrapped": 0,
                "at": "1969-12-31T23:59:59.000001Z", "any": {"a": true}, "y": 0, "by_id": {"4": {}}}),
            json!({"after": {"id": -2}, "ops": ["C", "9"], "small": u32::MAX, "large": "18446744073709551615e-0",
                "wrapped": 0, "at": -999_999, "any": r#"{"a":true}"#, "y": 0, "implicit": "", "by_id": [[4, {"id": 0}]]}),
        ),
        (
            json,
            json!({"before": null, "after": {"id": 1.0, "op": "c"}, "items": [null, {"u": 1}], "either": "\n", "z": [],
                "counts": {"a": 1}, "next": {}, "any": "x", "at": "1970-01-01T01:00:01+01:00", "day": "1970-01-03"}),
            json!({"after": {"id": 1, "op": "c"}, "items": [null, {}], "either": {"string": "\n"}, "next": "{}",
                "counts": [["a", 1]], "any": "\"x\"", "at": 1_000_000, "day": 2,
                "kafka_extra": r#"{"items":{"1":{"u":1}},"z":[]}"#}),
        ),
    ]
}

/// Includes the Protobuf timestamp of case 14.
#[test]
fn envelopes_convert_with_and_without_a_schema_id() {
    for (schema, value, row) in samples() {
        let mut table = Table::new(&[schema]);
        assert_eq!(table.put(1, &value), row);
        assert_eq!(table.raw(format!("\u{feff}{value}\r\n")), row);
    }
}

#[test]
fn plain_json_keeps_what_fits_in_every_format() {
    let item = record("Item", &[("n", json!("long"))]);
    let avro = avro(&[
        ("id", json!("long")),
        ("bad", json!("long")),
        ("one", json!(["null", item])),
        ("many", json!({"type": "array", "items": "Item"})),
        ("named", json!({"type": "map", "values": "Item"})),
        ("absent", json!("string")),
    ]);
    let proto = proto(
        "message M { int64 id = 1; int64 bad = 2; Item one = 3; repeated Item many = 4; map<string, Item> named = 5;
          optional string absent = 6; } message Item { int64 n = 1; }",
    );
    let json = object(
        r##""id":{"type":"integer"},"bad":{"type":"integer"},"one":{"properties":{"n":{"type":"integer"}}},
        "many":{"type":"array","items":{"$ref":"#/properties/one"}},"absent":{"type":"string"},
        "named":{"type":"object","additionalProperties":{"$ref":"#/properties/one"}}"##,
    );
    for schema in [avro, proto, json] {
        let mut table = Table::new(&[schema]);
        let row = table.raw(r#"{"id":7,"bad":1,"campaign":"spring"}"#);
        assert_eq!((&row["id"], &row["kafka_error"]), (&json!(7), &Json::Null), "{row}");
        assert_eq!(row["kafka_extra"], r#"{"campaign":"spring"}"#);
        let mut row = table.raw(
            r#"{"id":"7","bad":"x","one":{"n":1,"u":2},"many":[{"n":3},{"n":true}],"named":{"k":{"n":4,"u":5}}}"#,
        );
        let error = row["kafka_error"].take().to_string();
        assert!(
            ["some fields are null", "'bad'", "'many[1].n'"].iter().all(|it| error.contains(it)),
            "{error}"
        );
        let expected = json!({"id": 7, "one": {"n": 1}, "many": [{"n": 3}, {}], "named": [["k", {"n": 4}]],
            "kafka_extra": r#"{"one":{"u":2},"named":{"k":{"u":5}}}"#, "kafka_error": null});
        assert_eq!(row, expected);
    }
}

#[test]
fn plain_json_with_undeclared_members_keeps_its_formats_own_encodings() {
    for (schema, mut value, mut row) in samples() {
        value["undeclared"] = json!(1);
        let mut found = Table::new(&[schema]).raw(value.to_string());
        assert!(found["kafka_extra"].take().as_str().unwrap().contains(r#""undeclared":1"#));
        row["kafka_extra"] = Json::Null;
        assert_eq!(found, row);
    }
}

#[test]
fn json_of_another_type_is_null() {
    let mut table =
        Table::new(&[object(r#""n":{"type":"integer"},"x":{"type":"number"},"s":{"type":"string"}"#)]);
    for number in ["1.5", "9223372036854775808", "1e999999999999", "\"x\"", "[]"] {
        table.loses_field(format!(r#"{{"n":{number}}}"#), &format!("field 'n': {number} is not"));
    }
    table.loses_field(r#"{"x":1e999}"#, "range of a double");
    table.loses_field(r#"{"s":"\ud800"}"#, "not a Unicode string");
    table.refuses("[]", "is not an object");
    table.refuses("{} {}", "not JSON");
    table.refuses(format!(r#"{{"deep":{}"#, "[".repeat(50_000)), "not JSON");
    assert_eq!(table.raw(r#"{"\u006e": 9007199254740993.0 }"#), json!({"n": 9_007_199_254_740_993_i64}));
}

#[test]
fn json_time_without_an_offset_is_utc() {
    let mut table =
        Table::new(&[object(r#""at":{"anyOf":[{"type":"string","format":"date-time"},{"type":"null"}]}"#)]);
    table.loses_field(r#"{"at":"soon"}"#, "not a date and time");
    assert_eq!(table.raw(r#"{"at":"1970-01-01T00:00:01.000002"}"#), json!({"at": 1_000_002}));
}

#[test]
fn connect_decimals_convert_from_base64_and_from_numbers() {
    let mut table = Table::new(&[object(
        r#""price":{"oneOf":[{"type":"null"},{"type":"number","title":"org.apache.kafka.connect.data.Decimal",
        "connect.type":"bytes","connect.parameters":{"scale":"2"}}]},
        "tax":{"type":"string","title":"org.apache.kafka.connect.data.Decimal","connect.parameters":{"scale":"1"}}"#,
    )]);
    assert_eq!(table.raw(r#"{"tax":"ZA=="}"#), json!({"tax": "100e-1"}));
    for price in ["0.001", "1e36", "true", r#""?""#] {
        table.loses_field(format!(r#"{{"price":{price}}}"#), "not a decimal");
    }
    for price in ["-3.5", r#""/qI=""#] {
        assert_eq!(table.raw(format!(r#"{{"price":{price}}}"#)), json!({"price": "-350e-2"}));
    }
}

#[test]
fn headers_of_a_row_are_bounded() {
    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.append(TimestampMs(0), None, None, &vec![Header { key: b"", value: None }; 65_537]).unwrap();
    let batch = batch.finish().unwrap();
    let mut records = RecordIter::new(&batch, usize::MAX).unwrap();
    let row = Table::new(&[]).converter.row(0, &records.next_record().unwrap().unwrap());
    assert!(row.is_invalid && matches!(&row.values[5], Value::List(headers) if headers.len() == 65_536));
}

#[test]
fn protobuf_fields_match_by_number_within_their_message() {
    let mut table = Table::new(&[
        proto("message A { int32 x = 1; int32 y = 2; int32 z = 3; }"),
        proto(
            "message A { int32 y = 1; int32 x = 2; string z = 3; } message B { int32 w = 1; int32 x = 5; }",
        ),
    ]);
    let old = json!({"x": 1, "y": 2, "z": 3});
    assert_eq!(table.put(1, &old), old);
    assert_eq!(table.put(2, &json!({"y": 1, "z": "s"})), json!({"y": 1, "x": 0, "z_2": "s"}));
    assert_eq!(table.put(2, &json!({"@type": "B", "w": 4, "x": 5})), json!({"w": 4, "x": 5}));
    assert_eq!(table.put(1, &old), json!({"y": 1, "x": 2, "z": 3}));
}

#[test]
fn proto2_keeps_presence_unknown_fields_and_the_last_of_equal_keys() {
    let text = "message A { optional string s = 1 [default = 'x']; map<bool, int32> m = 2; }";
    let mut table = Table::new(&[parse(Format::Protobuf, text)]);
    table.loses_field(framed(1, &[0, 10, 1, 0xff]), "not UTF-8");
    assert_eq!(table.raw(framed(1, &[0, 18, 2, 16, 1, 18, 2, 16, 2])), json!({"m": [[false, 2]]}));
    assert_eq!(table.raw(framed(1, &[0, 24, 1])), json!({"m": [], "kafka_extra": r#"{"@bytes":"GAE="}"#}));
}

#[test]
fn schemas_and_values_beyond_the_limits_are_invalid() {
    let doubling = (1..20).fold(record("T0", &[]), |inner, level| {
        record(&format!("T{level}"), &[("a", inner), ("b", json!(format!("T{}", level - 1)))])
    });
    let nested = |depth| (0..depth).fold(json!("null"), |inner, _| json!({"type": "array", "items": inner}));
    let symbols =
        json!({"type": "array", "items": {"type": "enum", "name": "E", "symbols": ["A".repeat(1_024)]}});
    let mut table = Table::new(&[doubling, nested(24), nested(1), symbols].map(|kind| avro(&[("x", kind)])));
    table.refuses(framed(1, &[]), "limit of 3000 fields");
    table.refuses(framed(2, &[0]), "limit of 24 levels");
    table.refuses(framed(3, &[0x80, 0x80, 0x80, 0x80, 8, 0]), "too complex");
    table.refuses(
        framed(4, &[&[0x80, 0x80, 4][..], &vec![0; 32_769]].concat()),
        "decoded value exceeds the limit",
    );
}

#[test]
fn columns_and_rows_are_bounded() {
    let tree = (1..=10).fold(record("T0", &[]), |inner, level| {
        record(&format!("T{level}"), &[("a", inner), ("b", json!(format!("T{}", level - 1)))])
    });
    let mut table = Table::new(
        &["x", "y"].map(|name| avro(&[(name, json!({"type": "array", "items": ["null", tree]}))])),
    );
    assert_eq!(table.raw(framed(1, &[0])), json!({"x": []}));
    table.refuses(framed(2, &[0]), "limit of 4000 columns");
    table.refuses(table.encode(1, &json!({"x": vec![(); 600]})), "values in a row");
}

/// `Table::first_row` has the assertions.
#[test]
fn any_bytes_give_a_row_that_matches_the_columns() {
    let samples = samples();
    let schemas = samples.clone().map(|sample| sample.0);
    let valid: Vec<_> =
        (1..).zip(&samples).map(|(id, sample)| Table::new(&schemas).encode(id, &sample.1)).collect();
    let edits = prop::collection::vec(any::<(prop::sample::Index, u8)>(), 0..3);
    let edited = (prop::sample::select(valid), edits).prop_map(|(mut bytes, edits)| {
        for (at, byte) in edits {
            *at.get_mut(&mut bytes) = byte;
        }
        bytes
    });
    let values = prop::collection::vec(prop_oneof![4 => edited, 1 => any::<Vec<u8>>()], 8);
    proptest!(ProptestConfig::with_cases(64), |(values in values)| {
        let mut table = Table::new(&schemas);
        for value in values {
            table.raw(value);
        }
    });
}

//! What a query returns for the records of real sources, in every format, while their schemas change.

use chronik_metadata::TABLE_TYPES_FORMAT;
use chronik_protocol::records::BatchBuilder;
use serde_json::{Value as Json, json};

use crate::rows::{avro, logical, object, proto, record};
use crate::source_table::Source::{self, Connect, Plain, Registered};
use crate::source_table::{Table, connect};
use crate::world::{APPEND, Fault, UPSERT};

fn connect_decimal(name: &str, precision: u8, scale: u8) -> Json {
    let parameters = json!({"scale": scale.to_string(), "connect.decimal.precision": precision.to_string()});
    json!({"field": name, "type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": parameters})
}

fn avro_decimal(precision: u8, scale: u8) -> Json {
    json!({"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale})
}

/// Two versions of a field `x`, a value of each, the column's final type, and the two values in it.
fn widenings() -> Vec<([Source; 2], Json, &'static str, Json)> {
    let avros = |kinds: [Json; 2]| kinds.map(|kind| Registered(avro(&[("x", kind)])));
    let protos =
        |kinds: [&str; 2]| kinds.map(|kind| Registered(proto(&format!("message M {{ {kind} x = 1; }}"))));
    let objects = |kinds: [&str; 2]| kinds.map(|kind| object(&format!(r#""x":{{"type":"{kind}"}}"#)));
    let connects = |fields: [Json; 2]| fields.map(|field| Connect(json!([field])));
    let items = |kind| json!({"type": "array", "items": record("Item", &[("y", kind)])});
    let number = json!({"field": "x", "type": "struct", "name": "io.debezium.data.VariableScaleDecimal",
        "fields": [connect("scale", "int32"), connect("value", "bytes")]});
    vec![
        (avros([json!("int"), json!("double")]), json!([7, 0.5]), "double", json!([7.0, 0.5])),
        (avros([json!("long"), json!("float")]), json!([7, 0.5]), "double", json!([7.0, 0.5])),
        (avros([json!("float"), json!("int")]), json!([0.5, 7]), "double", json!([0.5, 7.0])),
        (avros([json!("string"), json!("bytes")]), json!(["a", "b"]), "binary", json!([[97], [98]])),
        (
            avros([avro_decimal(10, 2), avro_decimal(12, 4)]),
            json!([-1.5, 0.0625]),
            "decimal(12, 4)",
            json!(["-15000e-4", "625e-4"]),
        ),
        (
            avros([avro_decimal(38, 0), avro_decimal(38, 30)]),
            json!([3, 0.5]),
            "string",
            json!(["3", format!("0.5{:029}", 0)]),
        ),
        (
            avros([logical("int", "date"), logical("long", "timestamp-micros")]),
            json!([1, 5]),
            "timestamptz",
            json!([86_400_000_000_i64, 5]),
        ),
        (
            avros([items(json!("int")), items(json!("double"))]),
            json!([[{"y": 1}, {"y": 2}], [{"y": 0.5}]]),
            "list<struct<y: double>>",
            json!([[{"y": 1.0}, {"y": 2.0}], [{"y": 0.5}]]),
        ),
        (
            avros([avro_decimal(38, 0), avro_decimal(20, 18)]),
            json!([3, 1]),
            "string",
            json!(["3", format!("1.{:018}", 0)]),
        ),
        (protos(["int32", "uint64"]), json!([7, 8]), "decimal(20, 0)", json!(["7e-0", "8e-0"])),
        (protos(["bool", "int32"]), json!([true, 8]), "int", json!([1, 8])),
        (
            protos(["repeated int32", "repeated uint64"]),
            json!([[1, 2], []]),
            "list<decimal(20, 0)>",
            json!([["1e-0", "2e-0"], []]),
        ),
        (objects(["integer", "number"]).map(Registered), json!([7, 0.5]), "double", json!([7.0, 0.5])),
        (
            connects([connect_decimal("x", 10, 2), connect_decimal("x", 12, 4)]),
            json!(["ZA==", "ZA=="]),
            "decimal(12, 4)",
            json!(["10000e-4", "100e-4"]),
        ),
        (
            connects([connect("x", "int32"), connect_decimal("x", 12, 2)]),
            json!([7, "ZA=="]),
            "decimal(12, 2)",
            json!(["700e-2", "100e-2"]),
        ),
        (
            connects([connect_decimal("x", 10, 2), number]),
            json!(["/w==", {"scale": 3, "value": "ZA=="}]),
            "string",
            json!(["-0.01", "0.100"]),
        ),
        (objects(["integer", "number"]).map(Plain), json!([7, 0.5]), "double", json!([7.0, 0.5])),
    ]
}

#[test]
fn a_widened_field_has_one_column_for_all_rows() {
    for (sources, values, kind, expected) in widenings() {
        for layout in [APPEND, UPSERT] {
            let mut table = Table::new(layout, &sources);
            // Plain JSON always has the latest schema.
            let versions = if matches!(sources[0], Plain(_)) { &[0, 0, 1][..] } else { &[0, 0, 1, 0, 1] };
            for (key, version) in versions.iter().enumerate() {
                table.produce(&key.to_string(), *version, &json!({"x": values[version]}));
                if key != 2 || versions.len() == 3 {
                    table.settle();
                }
            }
            let rows = table.rows();
            table.expire();
            assert_eq!(table.columns(), [format!("x {kind}")]);
            // Only the replaced column has gone.
            assert!(
                rows.iter()
                    .zip(table.rows())
                    .all(|(before, it)| it["x"].is_array() || it["x"] == before["x"])
            );
            assert_eq!(
                table.rows(),
                versions.iter().map(|it| json!({"x": expected[it]})).collect::<Vec<_>>()
            );
            assert_eq!(table.warnings(), [""; 0]);
        }
    }
}

#[test]
fn an_interrupted_rewrite_loses_no_value_in_any_snapshot() {
    let sources = [json!("int"), json!("double")].map(|kind| Registered(avro(&[("x", kind)])));
    for (fault, layout) in [(Fault::Refuse, APPEND), (Fault::LoseResponse, UPSERT)] {
        for failing in 0.. {
            let mut table = Table::new(layout, &sources);
            (0..6).for_each(|key| table.produce(&key.to_string(), 0, &json!({"x": key})));
            table.settle();
            table.produce("0", 0, &json!({"x": 6}));
            table.produce("1", 1, &json!({"x": 7.0}));
            let mut count = 0;
            table.node.world.requests.lock().clear();
            table.node.world.set_faults(move |_, _| {
                count += 1;
                (count == failing + 1).then_some(fault)
            });
            (0..2).for_each(|_| drop(table.node.step()));
            let is_last = table.node.world.requests.lock().len() <= failing;
            table.node.world.set_faults(|_, _| None);
            table.node.restart();
            table.settle();
            let metadata = table.node.metadata();
            for snapshot in &metadata.snapshots {
                let values = table
                    .rows_at(&metadata, snapshot)
                    .into_iter()
                    .map(|it| it["x"].as_f64().unwrap().to_string());
                assert!(values.eq(table.node.offsets(snapshot).iter().map(i64::to_string)));
            }
            assert_eq!(
                (table.columns(), table.rows().len()),
                (vec!["x double".to_owned(), "x_old int".to_owned()], if layout.is_upsert { 6 } else { 8 })
            );
            if is_last {
                break;
            }
        }
    }
}

#[test]
fn an_unreadable_file_keeps_a_rewrite_from_ending() {
    let mut table = Table::new(APPEND, &widenings()[0].0);
    table.produce("", 0, &json!({"x": 7}));
    table.settle();
    let name = table.node.names("data/").pop_first().unwrap();
    let bytes = table.node.get(&name);
    table.node.put(&name, "corrupt");
    table.produce("", 1, &json!({"x": 0.5}));
    for _ in 0..3 {
        table.node.step().unwrap_err();
        table.node.world.advance(600_000);
    }
    assert!(table.warnings()[0].contains("new rows wait") && table.columns()[0] == "x int");
    table.node.put(&name, bytes);
    table.settle();
    assert_eq!(table.rows(), [json!({"x": 7.0, "x_old": 7}), json!({"x": 0.5})]);
}

#[test]
fn an_existing_table_keeps_its_columns_and_warns_until_it_is_rebuilt() {
    let mut table = Table::with_format(TABLE_TYPES_FORMAT - 1, 1, APPEND, &widenings()[0].0);
    table.produce("", 0, &json!({"x": 7}));
    table.settle();
    let stored = table.node.get(&chronik_table::format::metadata_name(table.node.metadata().state.version));
    let stored: Json = serde_json::from_slice(&stored).unwrap();
    assert_eq!(stored["properties"]["chronik.format"], "1");
    assert_eq!(stored["properties"]["chronik.sources"], r#"{"12":{"schema":1,"name":"x"}}"#);
    assert!(!stored.to_string().contains("recent"));
    table.node.world.topic.lock().data_format = TABLE_TYPES_FORMAT;
    table.produce("", 1, &json!({"x": 0.5}));
    table.settle();
    assert_eq!(table.columns(), ["x int", "x_2 double"]);
    assert!(table.warnings()[0].contains("x (int), and others in x_2 (double)"));
    table.node.rebuild().unwrap();
    table.settle();
    table.expire();
    assert_eq!((table.rows(), table.warnings().len()), (vec![json!({"x": 7.0}), json!({"x": 0.5})], 0));
}

#[test]
fn earlier_schemas_get_the_default_of_an_added_field_but_later_ones_do_not() {
    let with_default = json!({"type": "record", "name": "Root", "fields": [
        {"name": "id", "type": "long"}, {"name": "cur", "type": "string", "default": "EUR"}]});
    let id = r#""id":{"type":"integer"}"#;
    let cur = json!({"field": "cur", "type": "string", "default": "EUR"});
    let cases = [
        (
            avro(&[("id", json!("long"))]),
            crate::rows::parse(chronik_schema::Format::Avro, &with_default.to_string()),
            "EUR",
        ),
        (object(id), object(&format!(r#"{id},"cur":{{"type":"string","default":"EUR"}}"#)), "EUR"),
        (proto("message M { int64 id = 1; }"), proto("message M { int64 id = 1; string cur = 2; }"), ""),
    ]
    .map(|(old, new, default)| (Registered(old), Registered(new), default));
    let embedded =
        (Connect(json!([connect("id", "int64")])), Connect(json!([connect("id", "int64"), cur])), "EUR");
    for (old, new, default) in cases.into_iter().chain([embedded]) {
        let mut table = Table::new(APPEND, &[old.clone(), new, old.clone()]);
        table.produce("", 0, &json!({"id": 0}));
        table.produce_bytes(b"", None);
        table.produce_bytes(b"", Some(b"garbage"));
        table.settle();
        table.produce("", 1, &json!({"id": 1, "cur": "USD"}));
        table.settle();
        // Only a timestamp shows which embedded schema is older.
        let late = table.encode(0, &json!({"id": 2}));
        let mut batch = BatchBuilder::new(table.node.world.next_batch(0));
        batch.append(chronik_types::TimestampMs(1_800_000_000_000), None, Some(&late), &[]).unwrap();
        table.node.world.upload(0, &[batch.finish().unwrap().to_vec()], Vec::new());
        table.settle();
        table.produce("", 2, &json!({"id": 3}));
        table.settle();
        let values: Vec<_> = table.rows().iter().map(|it| it["cur"].clone()).collect();
        assert_eq!(json!(values), json!([default, null, null, "USD", default, null]));
    }
}

#[test]
fn another_kind_of_record_gets_no_default() {
    let other = crate::rows::parse(
        chronik_schema::Format::Avro,
        &record("Other", &[("id", json!("long"))]).to_string(),
    );
    let mut table = Table::new(
        APPEND,
        &[Registered(other), Registered(proto("message M { int64 id = 1; int32 n = 2; }"))],
    );
    for version in [0, 1, 0] {
        table.produce("", version, &json!({"id": 1}));
        table.settle();
    }
    assert_eq!(table.rows(), [json!({"id": 1}), json!({"id": 1, "n": 0}), json!({"id": 1})]);
}

#[test]
fn a_field_that_changes_its_type_gets_no_default_and_a_warning() {
    let mut table = Table::new(
        APPEND,
        &["string", "int32"].map(|it| Registered(proto(&format!("message M {{ {it} x = 1; }}")))),
    );
    for (version, value) in [(0, json!("paid")), (1, json!(1)), (0, json!("new"))] {
        table.produce("", version, &json!({"x": value}));
        table.settle();
    }
    assert_eq!(table.rows(), [json!({"x_2": "paid"}), json!({"x": 1}), json!({"x_2": "new"})]);
    assert!(table.warnings()[0].contains("x_2 (string)"));
}

#[test]
fn a_dropped_field_has_no_default_after_a_change_to_a_registry() {
    let cur = json!({"field": "cur", "type": "string", "default": "EUR"});
    let mut table = Table::new(
        APPEND,
        &[Connect(json!([connect("id", "int64"), cur])), Registered(object(r#""id":{"type":"integer"}"#))],
    );
    table.produce("", 0, &json!({"id": 0, "cur": "USD"}));
    table.produce("", 1, &json!({"id": 1}));
    table.settle();
    assert_eq!(table.rows(), [json!({"id": 0, "cur": "USD"}), json!({"id": 1})]);
}

#[test]
fn only_rows_with_a_decoded_key_get_the_default_of_a_keys_field() {
    let sources =
        ["", "int32 region = 2;"].map(|it| Registered(proto(&format!("message M {{ int64 id = 1; {it} }}"))));
    let mut table = Table::new(APPEND, &sources);
    let [old, new] = [0, 1].map(|version| table.encode(version, &json!({"id": 1_000})));
    for (key, value) in [(&b"text"[..], Some(&old[..])), (&old, None), (&new, None)] {
        table.produce_bytes(key, value);
        table.settle();
    }
    assert_eq!(
        json!(table.rows().iter().map(|it| it["region"].clone()).collect::<Vec<_>>()),
        json!([null, 0, 0])
    );
}

/// The formats of a record with the integer `id`, and a string with the given name.
fn formats(name: &str) -> [Source; 4] {
    [
        Registered(avro(&[("id", json!("long")), (name, json!("string"))])),
        Registered(proto(&format!("message M {{ int64 id = 1; string {name} = 2; }}"))),
        Registered(object(&format!(r#""id":{{"type":"integer"}},"{name}":{{"type":"string"}}"#))),
        Connect(json!([connect("id", "int64"), connect(name, "string")])),
    ]
}

#[test]
fn the_fields_of_a_key_are_columns_and_reserved_names_get_a_suffix() {
    for (key, value) in formats("sku").into_iter().zip(formats("_deleted")) {
        let mut table = Table::new(APPEND, &[key, value]);
        let (key, value) = (
            table.encode(0, &json!({"id": 1, "sku": "ab"})),
            table.encode(1, &json!({"id": 2, "_deleted": "no"})),
        );
        table.produce_bytes(&key, Some(&value));
        table.produce_bytes(&key, None);
        // This number begins like the id of the first schema, and ends like its payload.
        table.produce_bytes(&[0, 0, 0, 0, 1, 2, 2, 97], Some(&value));
        table.settle();
        let expected = json!([{"id": 2, "_deleted_2": "no", "key_id": 1, "sku": "ab"}, {"key_id": 1, "sku": "ab"},
            {"id": 2, "_deleted_2": "no"}]);
        assert_eq!((json!(table.rows()), table.warnings().len()), (expected, 0));
    }
}

#[test]
fn connects_null_deletes_a_key_also_after_its_type_has_widened() {
    let sources = ["int32", "int64"].map(|kind| Connect(json!([connect("id", kind)])));
    let mut table = Table::new(UPSERT, &sources);
    for (version, id, is_deleted) in
        [(0, 1, false), (0, 2, false), (0, 3, false), (1, 1, false), (1, 2, true)]
    {
        let key = table.encode(version, &json!({"id": id}));
        table.produce_bytes(
            &key,
            Some(&if is_deleted { table.encode(version, &Json::Null) } else { key.clone() }),
        );
        table.settle();
    }
    assert_eq!(table.rows(), [3, 1].map(|id| json!({"id": id, "key_id": id})));
    assert_eq!(table.warnings(), [""; 0]);
}

#[test]
fn a_keys_field_that_does_not_fit_has_an_error() {
    let mut table = Table::new(APPEND, &[Connect(json!([connect("id", "int32")]))]);
    table.produce_bytes(&table.encode(0, &json!({"id": "x"})), Some(&table.encode(0, &json!({"id": 1}))));
    table.settle();
    assert!(table.rows()[0]["kafka_error"].as_str().unwrap().contains("in the key, field 'id'"));
}

#[test]
fn a_key_with_another_schema_id_causes_a_warning() {
    let mut table = Table::new(UPSERT, &["int", "long"].map(|kind| Registered(avro(&[("id", json!(kind))]))));
    for version in [0, 1] {
        let key = table.encode(version, &json!({"id": 1}));
        table.produce_bytes(&key, Some(&key));
    }
    table.settle();
    assert!(table.rows().len() == 2 && table.warnings()[0].starts_with("The key's field id has changed"));
}

#[test]
fn a_time_is_text_and_a_value_that_does_not_fit_costs_only_its_field() {
    let time =
        |name, kind| json!({"field": name, "type": "int64", "name": format!("io.debezium.time.{kind}")});
    let sources = [
        Registered(avro(&[
            ("t", logical("long", "time-micros")),
            ("at", logical("long", "timestamp-millis")),
        ])),
        Connect(json!([time("t", "MicroTime"), time("at", "Timestamp")])),
    ];
    for source in sources {
        let mut table = Table::new(UPSERT, &[source]);
        table.produce("", 0, &json!({"t": 3_723_000_004_i64, "at": 9_223_372_036_825_200_000_i64}));
        table.settle();
        let row = table.rows().remove(0);
        assert_eq!((&row["t"], &row["at"]), (&json!("01:02:03.000004"), &Json::Null));
        assert!(row["kafka_error"].as_str().unwrap().starts_with("some fields are null: "), "{row}");
        assert_eq!(table.warnings(), [""; 0]);
    }
}

#[test]
fn mostly_invalid_new_rows_cause_a_warning_until_valid_ones_follow() {
    let mut table = Table::new(APPEND, &formats("name")[..1]);
    let valid = table.encode(0, &json!({"id": 1, "name": ""}));
    for (value, count, warns) in [(&valid[..], 300, false), (b"garbage", 100, true), (&valid, 100, false)] {
        (0..count).for_each(|_| table.produce_bytes(b"", Some(value)));
        table.settle();
        assert_eq!(table.warnings().iter().any(|it| it.starts_with("Most new rows")), warns);
    }
}

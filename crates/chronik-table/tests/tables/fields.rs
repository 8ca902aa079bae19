//! Which column has a field's name, and what incremental readers get, while a source guesses, drops and renumbers its fields.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use chronik_metadata::TABLE_FIELDS_FORMAT;
use chronik_schema::{Format, Schema, SchemaId};
use chronik_table::format::metadata_name;
use chronik_table::{Part, Schemas};
use serde_json::{Value as Json, json};

use crate::rows::{avro, logical, object, parse, proto, record};
use crate::source_table::Source::{self, Connect, Plain, Registered};
use crate::source_table::{Table, connect};
use crate::world::{APPEND, UPSERT};

/// The schema that Debezium derives from a document. It declares a null as a string.
pub(crate) fn derived(value: &Json) -> Json {
    match value {
        Json::Null | Json::String(_) => json!({"type": "string"}),
        Json::Bool(_) => json!({"type": "boolean"}),
        Json::Number(number) => json!({"type": if number.is_f64() { "double" } else { "int32" }}),
        Json::Array(items) => {
            json!({"type": "array", "items": derived(items.first().unwrap_or(&Json::Null))})
        }
        Json::Object(members) => {
            let field = |(name, value): (&String, _)| {
                let mut field = derived(value);
                field["field"] = json!(name);
                field
            };
            json!({"type": "struct", "fields": members.iter().map(field).collect::<Json>()})
        }
    }
}

fn produce_document(table: &Table, document: &Json) {
    table.encode(0, &Json::Null);
    let envelope = json!({"schema": derived(document), "payload": document});
    table.produce_bytes(b"", Some(envelope.to_string().as_bytes()));
}

fn prices() -> [Source; 2] {
    ["int", "double"].map(|kind| Registered(avro(&[("price", json!(kind))])))
}

fn stored_format(table: &Table) -> Json {
    let stored = table.node.get(&metadata_name(table.node.metadata().state.version));
    serde_json::from_slice::<Json>(&stored).unwrap()["properties"]["chronik.format"].take()
}

#[test]
fn incremental_read_finds_each_value_of_a_widened_field_until_its_snapshots_expire() {
    for format in [TABLE_FIELDS_FORMAT - 1, TABLE_FIELDS_FORMAT] {
        let mut table = Table::with_format(format, 1, APPEND, &prices());
        for (version, price) in [(0, 10), (0, 20), (0, 30), (1, 40)] {
            table.produce("", version, &json!({"price": price}));
            table.settle();
        }
        let rows: Json = table.appended_after(Some(0)).unwrap().into_values().collect();
        assert_eq!(rows, json!([{"price_old": 20}, {"price_old": 30}, {"price": 40.0}]));
        assert!(table.warnings()[0].contains("the column price_old instead of price."));
        table.expire();
        assert_eq!((table.columns(), table.warnings().len()), (vec!["price double".to_owned()], 0));
        assert_eq!(table.rows(), [10.0, 20.0, 30.0, 40.0].map(|it| json!({"price": it})));
    }
}

#[test]
fn incremental_read_does_not_cross_a_rebuild() {
    let mut table = Table::new(APPEND, &prices());
    for price in [10, 20] {
        table.produce("", 0, &json!({"price": price}));
        table.settle();
    }
    table.node.rebuild().unwrap();
    table.settle();
    assert_eq!(table.appended_after(Some(0)), None);
    assert_eq!(table.appended_after(None).unwrap().into_values().collect::<Vec<_>>(), table.rows());
    let metadata = table.node.metadata();
    assert_eq!((metadata.hidden_count, table.rows_at(&metadata, &metadata.snapshots[1])), (0, table.rows()));
}

#[test]
fn null_and_empty_list_claim_no_type_in_any_order() {
    let blank =
        json!({"_id": 1, "at": {"zip": null}, "lines": [{"n": null}], "meta": {}, "price": null, "tags": []});
    let full = json!({"_id": 2, "at": {"zip": 7}, "lines": [{"n": 3}], "meta": {"a": true}, "price": 9.5, "tags": [1, 2]});
    let (nulls, sparse) = (json!({"_id": 3, "at": null, "meta": null, "tags": null}), json!({"_id": 3}));
    let blank_row = json!({"_id": 1, "at": {}, "lines": [{}], "meta": {}, "tags": []});
    let documents = [(&blank, &blank_row), (&full, &full), (&nulls, &sparse)];
    for order in [[0, 1, 2, 0], [1, 0, 2, 1], [2, 0, 1, 2], [2, 1, 0, 1]] {
        for commits_each in [false, true] {
            let mut table = Table::new(APPEND, &[Connect(json!([]))]);
            for at in order {
                produce_document(&table, documents[at].0);
                if commits_each {
                    table.settle();
                }
            }
            table.settle();
            let mut columns = table.columns();
            columns.sort();
            let expected =
                ["_id int", "at struct<zip: int>", "lines list<struct<n: int>>", "meta struct<a: boolean>"];
            assert_eq!(columns, [&expected[..], &["price double", "tags list<int>"]].concat());
            assert_eq!(
                (table.rows(), table.warnings()),
                (order.map(|at| documents[at].1.clone()).to_vec(), vec![])
            );
        }
    }
}

#[test]
fn inferred_null_type_gives_way_to_the_real_one() {
    let schema = |kind| {
        object(&format!(r#""x":{{"type":"{kind}"}},"l":{{"type":"array","items":{{"type":"{kind}"}}}}"#))
    };
    let mut table = Table::new(APPEND, &["null", "integer"].map(|it| Plain(schema(it))));
    for (version, value) in [json!({"x": null, "l": []}), json!({"x": 1, "l": [2]})].iter().enumerate() {
        table.produce("", version, value);
        table.settle();
    }
    assert_eq!(table.columns(), ["x long", "l list<long>"]);
    assert_eq!((table.rows(), table.warnings()), (vec![json!({"l": []}), json!({"x": 1, "l": [2]})], vec![]));
}

#[test]
fn name_follows_the_newest_schema_but_not_alternating_records() {
    let sources = ["int", "string", "int"].map(|kind| Registered(avro(&[("x", json!(kind))])));
    let mut table = Table::new(APPEND, &sources);
    for (version, value, named) in
        [(0, json!(1), "int"), (1, json!("a"), "string"), (0, json!(2), "string"), (2, json!(3), "int")]
    {
        table.produce("", version, &json!({"x": value}));
        table.settle();
        assert!(table.columns().contains(&format!("x {named}")), "{:?}", table.columns());
    }
    assert_eq!(json!(table.rows()), json!([{"x": 1}, {"x_2": "a"}, {"x": 2}, {"x": 3}]));
}

#[test]
fn guess_is_replaced_even_if_it_could_hold_the_value() {
    let mut table = Table::new(APPEND, &["double", "int64"].map(|kind| Connect(json!([connect("x", kind)]))));
    table.produce("", 0, &json!({}));
    table.produce("", 1, &json!({"x": i64::MAX}));
    table.settle();
    assert_eq!(table.rows(), [json!({}), json!({"x": i64::MAX})]);
}

#[test]
fn retyped_field_stays_named_across_a_rename_of_its_record_or_itself() {
    let of = |name, field, kind| {
        Registered(parse(Format::Avro, &record(name, &[(field, json!(kind))]).to_string()))
    };
    let mut table =
        Table::new(APPEND, &[of("A", "x", "int"), of("B", "x", "string"), of("B", "y alias x", "string")]);
    for (version, value) in [json!({"x": 1}), json!({"x": "a"}), json!({"y": "b"})].iter().enumerate() {
        table.produce("", version, value);
        table.settle();
        assert_eq!(table.warnings().len(), version.min(1));
    }
}

#[test]
fn retired_column_gives_way_to_a_field_of_its_name() {
    let [narrow, wide] = prices();
    let mut table = Table::new(APPEND, &[narrow, wide, Registered(avro(&[("price_old", json!("string"))]))]);
    for (version, value) in
        [json!({"price": 1}), json!({"price": 2}), json!({"price_old": "a"})].iter().enumerate()
    {
        table.produce("", version, value);
        table.settle();
    }
    assert_eq!(table.columns(), ["price double", "price_old_2 int", "price_old string"]);
    table.expire();
    assert_eq!(table.columns(), ["price double", "price_old string"]);
}

#[test]
fn table_keeps_its_columns_and_its_format_until_the_cluster_is_finalized() {
    let mut table = Table::with_format(TABLE_FIELDS_FORMAT - 1, 1, APPEND, &[Connect(json!([]))]);
    let produce = |table: &mut Table, name: &str| {
        for value in [Json::Null, json!(9.5)] {
            produce_document(table, &json!({"_id": 1, name: value}));
        }
        table.settle();
    };
    produce(&mut table, "a");
    let metadata = table.node.metadata();
    assert!(
        !metadata.columns.sources.contains("held")
            && !json!(metadata.progress).to_string().contains("presences")
    );
    assert_eq!(stored_format(&table), "2");
    table.node.world.topic.lock().data_format = TABLE_FIELDS_FORMAT;
    produce(&mut table, "a");
    produce(&mut table, "b");
    assert_eq!(stored_format(&table), "3");
    assert_eq!(table.columns(), ["_id int", "a string", "a_2 double", "b double"]);
    table.node.rebuild().unwrap();
    table.settle();
    assert_eq!(table.columns(), ["_id int", "a double", "b double"]);
}

/// Whether a table warns after records of these versions, of which the odd ones have the field `note`.
fn warns_after(is_upsert: bool, is_embedded: bool, versions: &[usize]) -> bool {
    let sources = [false, true, false, true].map(|has_note| {
        let names = &["id", "note"][..=usize::from(has_note)];
        if is_embedded {
            Connect(names.iter().map(|it| connect(it, "int32")).collect())
        } else {
            Registered(avro(&names.iter().map(|it| (*it, json!("int"))).collect::<Vec<_>>()))
        }
    });
    let mut table = Table::new(if is_upsert { UPSERT } else { APPEND }, &sources);
    for (key, version) in versions.iter().enumerate() {
        let value = if version % 2 == 1 { json!({"id": 0, "note": 1}) } else { json!({"id": 0}) };
        table.produce(&key.to_string(), *version, &value);
    }
    table.settle();
    table.warnings().iter().any(|it| it.contains("again") && it.contains("the column note."))
}

#[test]
fn field_that_is_dropped_and_added_again_is_named_unless_the_schemas_alternate() {
    for (is_upsert, is_embedded) in [(false, false), (false, true), (true, false), (true, true)] {
        let warns = |versions: &[usize]| warns_after(is_upsert, is_embedded, versions);
        assert!(warns(&[1, 2, 3]) && warns(&[0, 1, 2, 1]) && !warns(&[0, 1, 1, 2]));
        assert!(!warns(&[1, 2].repeat(5)));
        // This is a rolling upgrade of producers, unless a database sends its earlier schema again.
        assert_eq!(warns(&[0, 1, 0, 1]), is_upsert || is_embedded);
    }
}

#[test]
fn renumbered_protobuf_fields_keep_their_values_and_a_reused_number_gets_a_new_column() {
    let names = [&["id", "a", "b"][..], &["id", "b"], &["id"], &["id", "c"], &["id", "new", "c"]];
    let sources = names.map(|names| {
        let fields =
            names.iter().zip(1..).map(|(name, number)| format!("optional string {name} = {number};"));
        Registered(proto(&format!("message Value {{ {} }}", fields.collect::<String>())))
    });
    let (mut table, mut expected) = (Table::new(APPEND, &sources), Vec::new());
    for version in [0, 1, 2, 3, 4, 1, 0] {
        expected.push(names[version].iter().map(|it| (*it, *it)).collect::<Json>());
        table.produce("", version, &expected[expected.len() - 1]);
    }
    table.settle();
    assert_eq!(table.rows(), expected);
}

#[test]
fn time_can_be_a_duration() {
    let time = json!({"field": "t", "type": "int64", "name": "io.debezium.time.MicroTime"});
    let annotated = json!({"type": "long", "connect.name": "io.debezium.time.MicroTime"});
    let sources = [annotated, logical("long", "time-micros")].map(|it| Registered(avro(&[("t", it)])));
    for source in sources.into_iter().chain([Connect(json!([time]))]) {
        let mut table = Table::new(APPEND, &[source]);
        let hour = 3_600_000_000_i64;
        for micros in [24 * hour, 838 * hour + 1, -hour, -1] {
            table.produce("", 0, &json!({"t": micros}));
        }
        table.settle();
        let expected = ["24:00:00.000000", "838:00:00.000001", "-01:00:00.000000", "-00:00:00.000001"];
        assert_eq!(table.rows(), expected.map(|it| json!({"t": it})));
    }
}

/// A registry that counts its lookups.
struct Counting(Arc<Schema>, AtomicUsize);

impl Schemas for Counting {
    fn find(&self, part: Part, id: Option<SchemaId>) -> Result<(i32, Arc<Schema>), String> {
        let (Part::Value, Some(SchemaId::Id(id))) = (part, id) else { return Err(String::new()) };
        self.1.fetch_add(1, Ordering::Relaxed);
        Ok((id, Arc::clone(&self.0)))
    }
}

/// All caches of schemas are of one kind, and only this one can be observed.
#[test]
fn cycle_of_schemas_just_beyond_a_cache_still_mostly_hits() {
    let (schema, mut table) = (avro(&[("x", json!("int"))]), Table::new(APPEND, &[]));
    let registry = Arc::new(Counting(Arc::clone(&schema), 0.into()));
    *table.node.world.schemas.lock() = Some(registry.clone());
    for id in (1..=140).cycle().take(1_400) {
        table.produce_bytes(b"", Some(&schema.encode(id, None, r#"{"x":1}"#).unwrap()));
    }
    table.settle();
    let count = registry.1.load(Ordering::Relaxed);
    assert!(table.rows().len() == 1_400 && count < 500, "{count} lookups");
}

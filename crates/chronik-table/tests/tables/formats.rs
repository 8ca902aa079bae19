//! Metadata files, manifests and manifest lists.

use chronik_table::format::{
    ManifestEntry, ManifestWriter, Metadata, Status, metadata_name, name_of, parse_manifest,
    parse_manifest_list,
};
use chronik_table::{
    Attempt, ColumnMetrics, Columns, Content, Entry, Field, Layout, Partitioning, TableFile, Type, Typing,
};
use serde_json::{Value, json};

use crate::node::Node;
use crate::world::APPEND;

/// The JSON of a key in the header of an Avro file.
fn header(file: &[u8], key: &str) -> Value {
    let key = [&[u8::try_from(2 * key.len()).unwrap()], key.as_bytes()].concat();
    let rest = &file[file.windows(key.len()).position(|it| it == key).unwrap() + key.len()..];
    let value = &rest[rest.iter().position(|it| *it < 0x80).unwrap() + 1..];
    serde_json::Deserializer::from_slice(value).into_iter().next().unwrap().unwrap()
}

#[test]
fn manifests_have_javas_names_the_tables_schema_and_typed_partition_values() {
    let date = json!({"type": "int", "logicalType": "date"});
    for (partitioning, kind, value) in
        [(Partitioning::Day, date, 20_833), (Partitioning::Hour, json!("int"), 500_000)]
    {
        let node = Node::with_rows(Layout { partitioning, ..APPEND }, 1);
        let (snapshot, table): (_, Value) =
            (node.current(), serde_json::from_slice(&node.get(&metadata_name(2))).unwrap());
        let manifest = &node.manifests(&snapshot)[0];
        assert_eq!(
            (manifest.partition_bounds, node.files(&snapshot)[0].partition),
            ([Some(value); 2], Some(value))
        );
        let bytes = node.get(&manifest.name);
        assert_eq!(header(&bytes, "schema"), table["schemas"][0]);
        assert_eq!(header(&bytes, "partition-spec"), table["partition-specs"][0]["fields"]);
        let (entry, list) = (
            header(&bytes, "avro.schema"),
            header(&node.get(name_of(&snapshot.manifest_list)), "avro.schema"),
        );
        let file = &entry["fields"][4]["type"];
        let (partition, bounds) = (&file["fields"][3]["type"], &file["fields"][10]["type"][1]);
        let names = [&list, &entry, file, partition, &bounds["items"]].map(|it| it["name"].as_str().unwrap());
        assert_eq!(names, ["manifest_file", "manifest_entry", "r2", "r102", "k126_v127"]);
        assert_eq!(bounds["logicalType"], "map");
        assert_eq!(
            (&partition["fields"][0]["type"][1], &partition["fields"][0]["field-id"]),
            (&kind, &json!(1000))
        );
    }
}

#[test]
fn entries_and_their_statistics_round_trip() {
    let (metadata, mut writer) =
        (Node::with_rows(APPEND, 0).metadata(), ManifestWriter::new(Content::Data, 7, 9));
    let entries =
        [(Status::Added, None, 9), (Status::Existing, Some(i32::MIN), 4), (Status::Deleted, Some(5), 2)].map(
            |(status, partition, sequence_number)| {
                let file = TableFile {
                    name: "data/a".into(),
                    content: Content::Data,
                    partition,
                    row_count: 1 << 40,
                    size_bytes: 1,
                    max_timestamp_us: Some(-1),
                };
                let metrics = vec![
                    ColumnMetrics {
                        field_id: 20,
                        null_count: 1,
                        nan_count: Some(2),
                        lower: Some(Vec::new()),
                        upper: None,
                    },
                    ColumnMetrics { field_id: 3, upper: Some(vec![0xff; 8]), ..ColumnMetrics::default() },
                ];
                let entry =
                    ManifestEntry { status, snapshot_id: 7, sequence_number, entry: Entry { file, metrics } };
                writer.push(&metadata, &entry);
                entry
            },
        );
    let (manifest, bytes) = writer.finish(&metadata, &mut Attempt::new(9, 0));
    assert_eq!(parse_manifest("manifest", &bytes).unwrap(), entries);
    assert_eq!((manifest.min_sequence_number, manifest.oldest_timestamp_us()), (4, Some(-1)));
    assert_eq!((manifest.has_null_partition, manifest.partition_bounds), (true, [Some(i32::MIN), Some(5)]));
}

#[test]
fn metadata_with_every_type_round_trips() {
    let field = |id, name: &str, kind| Field { id, name: name.into(), is_required: name == "key", kind };
    let map = Type::Map(Box::new([
        field(50, "key", Type::String),
        field(51, "value", Type::Decimal { precision: 20, scale: 2 }),
    ]));
    let list = Type::List(Box::new(field(52, "element", Type::Struct(vec![field(53, "\"é", map)]))));
    let kinds = [Type::Boolean, Type::Float, Type::Double, Type::Date, Type::Time, Type::Timestamp, list];
    let fields = (20..).zip(kinds).map(|(id, kind)| field(id, &id.to_string(), kind)).collect();
    let mut metadata = Node::with_rows(APPEND, 2).metadata();
    metadata.set_columns(Columns {
        schema_id: 5,
        fields,
        last_field_id: 53,
        sources: "{\"".into(),
        typing: Typing::Basic,
        tracks_fields: false,
    });
    metadata.specs.extend([Partitioning::None, Partitioning::Hour]);
    assert_eq!(Metadata::parse(&metadata_name(3), &metadata.encode().unwrap()), Ok(metadata));
}

#[test]
fn corrupt_or_truncated_avro_never_gives_other_files() {
    fn check<T: PartialEq>(bytes: &[u8], parse: fn(&str, &[u8]) -> Result<T, chronik_table::TableError>) {
        let intact = parse("file", bytes).unwrap();
        for index in 0..bytes.len() {
            assert!(parse("file", &bytes[..index]).is_err());
            for mask in [0x02, 0x80] {
                let mut bytes = bytes.to_vec();
                bytes[index] ^= mask;
                assert!(parse("file", &bytes).ok().is_none_or(|it| it == intact), "{index}");
            }
        }
    }
    let node = Node::with_rows(APPEND, 3);
    check(&node.get(name_of(&node.current().manifest_list)), parse_manifest_list);
    check(&node.get(&node.manifests(&node.current())[0].name), parse_manifest);
}

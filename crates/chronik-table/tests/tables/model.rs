//! Seeded histories of schemas and records, in each format.
//!
//! The property: a full scan and each incremental read return every record's values under its fields' names, and no value that
//! the source lacks. The only exception is a column that a warning names.

use std::collections::{BTreeMap, BTreeSet};

use chronik_metadata::TABLE_FIELDS_FORMAT;
use chronik_schema::Format;
use chronik_table::Host as _;
use serde_json::{Map, Value as Json, json};

use crate::fields::derived;
use crate::files::Random;
use crate::rows::{object, parse, proto};
use crate::source_table::Source::{self, Connect, Plain, Registered};
use crate::source_table::{Rows, Table};
use crate::world::{APPEND, UPSERT};

const NAMES: [&str; 4] = ["fa", "fb", "fc", "fd"];
const STEP_COUNT: usize = 30;
/// More returns of a field count as alternating schemas, and get no warning.
const ADDITIONS_MAX: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    Avro,
    Protobuf,
    /// Each field's number is its position, as Confluent's converter gives it.
    ProtobufByPosition,
    JsonSchema,
    Connect,
    /// Connect's JSON, with a schema that is derived from each document.
    Documents,
    /// Plain JSON, with a JSON Schema that is inferred again from the last record.
    Inferred,
    PlainAvro,
    PlainProtobuf,
}

const ENCODINGS: [Encoding; 9] = {
    use Encoding::{
        Avro, Connect, Documents, Inferred, JsonSchema, PlainAvro, PlainProtobuf, Protobuf,
        ProtobufByPosition,
    };
    [Avro, Protobuf, ProtobufByPosition, JsonSchema, Connect, Documents, Inferred, PlainAvro, PlainProtobuf]
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Int,
    Long,
    Double,
    Text,
    Ints,
    Doubles,
    Struct,
}

const KINDS: [Kind; 7] =
    [Kind::Int, Kind::Long, Kind::Double, Kind::Text, Kind::Ints, Kind::Doubles, Kind::Struct];

impl Kind {
    /// A value that no other field and no other record has.
    fn value(self, serial: i32) -> Json {
        match self {
            Self::Int | Self::Long => json!(serial),
            Self::Double => json!(f64::from(serial) + 0.5),
            Self::Text => json!(format!("v{serial}")),
            Self::Ints => json!([serial]),
            Self::Doubles => json!([Self::Double.value(serial)]),
            Self::Struct => json!({"n": serial}),
        }
    }

    fn is_list(self) -> bool {
        matches!(self, Self::Ints | Self::Doubles)
    }

    fn avro(self, name: &str) -> Json {
        match self {
            Self::Int => json!("int"),
            Self::Long => json!("long"),
            Self::Double => json!("double"),
            Self::Text => json!("string"),
            Self::Ints => json!({"type": "array", "items": "int"}),
            Self::Doubles => json!({"type": "array", "items": "double"}),
            Self::Struct => json!({"type": "record", "name": name, "fields": [{"name": "n", "type": "int"}]}),
        }
    }

    fn protobuf(self) -> &'static str {
        match self {
            Self::Int => "optional int32",
            Self::Long => "optional int64",
            Self::Double => "optional double",
            Self::Text => "optional string",
            Self::Ints => "repeated int32",
            Self::Doubles => "repeated double",
            Self::Struct => "Inner",
        }
    }
}

/// The JSON Schema that `chronik schema infer` gives a value.
fn inferred(value: &Json) -> Json {
    let kind = |name| json!([name, "null"]);
    match value {
        Json::Null | Json::Bool(_) => json!({"type": "null"}),
        Json::Number(number) => json!({"type": kind(if number.is_f64() { "number" } else { "integer" })}),
        Json::String(_) => json!({"type": kind("string")}),
        Json::Array(items) => {
            json!({"type": kind("array"), "items": inferred(items.first().unwrap_or(&Json::Null))})
        }
        Json::Object(members) => {
            let properties: Json = members.iter().map(|(name, it)| (name.clone(), inferred(it))).collect();
            json!({"type": kind("object"), "properties": properties})
        }
    }
}

/// A field of the source. One that is added again has a new number.
#[derive(Clone, Copy, Debug)]
struct Column {
    name: &'static str,
    number: usize,
    kind: Kind,
}

struct Record {
    values: Map<String, Json>,
    /// The source's fields at that time.
    columns: Vec<Column>,
}

struct History {
    random: Random,
    encoding: Encoding,
    table: Table,
    /// Whether fields are only added and dropped, which needs no warning.
    is_calm: bool,
    columns: Vec<Column>,
    additions: Vec<&'static str>,
    serial: i32,
    records: BTreeMap<[i64; 2], Record>,
    /// The latest record of each key, unless that is a tombstone.
    latest: BTreeMap<(usize, usize), [i64; 2]>,
}

impl History {
    fn new(seed: u64) -> Self {
        let mut random = Random(seed);
        let encoding = ENCODINGS[usize::try_from(seed).unwrap() % ENCODINGS.len()];
        let mut below = |limit| usize::try_from(random.below(limit)).unwrap();
        let table = Table::with_format(TABLE_FIELDS_FORMAT, 1 + below(3), [APPEND, UPSERT][below(2)], &[]);
        *table.node.world.spare_steps.lock() = below(3);
        let is_calm = below(3) == 0;
        let (columns, additions, records, latest) = Default::default();
        Self { random, encoding, table, is_calm, columns, additions, serial: 0, records, latest }
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random.below(limit.try_into().unwrap()).try_into().unwrap()
    }

    /// Adds, drops or retypes a field.
    fn alter(&mut self) {
        let (name, kind) = (NAMES[self.below(NAMES.len())], KINDS[self.below(KINDS.len())]);
        let (is_drop, place) = (self.is_calm || self.below(2) == 0, self.below(self.columns.len() + 1));
        let additions_max = if self.is_calm { 1 } else { ADDITIONS_MAX };
        match self.columns.iter().position(|it| it.name == name) {
            Some(at) if is_drop => _ = self.columns.remove(at),
            Some(at) => self.columns[at].kind = kind,
            None if self.additions.iter().filter(|it| **it == name).count() < additions_max => {
                self.additions.push(name);
                self.columns.insert(place, Column { name, number: 1 + self.additions.len(), kind });
            }
            None => {}
        }
    }

    fn source(&self, values: &Map<String, Json>) -> Source {
        let (columns, by_position) = (self.columns.iter(), self.encoding == Encoding::ProtobufByPosition);
        let samples =
            columns.clone().map(|it| (it.name, it.kind.value(0))).chain([("id", json!(0))]).collect();
        let avro = || {
            let field = |it: &Column| json!({"name": it.name, "type": ["null", it.kind.avro(it.name)], "default": null});
            let fields: Json = [json!({"name": "id", "type": "int"})]
                .into_iter()
                .chain(columns.clone().map(field))
                .collect();
            parse(Format::Avro, &json!({"type": "record", "name": "Value", "fields": fields}).to_string())
        };
        let protobuf = || {
            let fields = columns.clone().zip(2..).map(|(it, position)| {
                format!(
                    "{} {} = {};",
                    it.kind.protobuf(),
                    it.name,
                    if by_position { position } else { it.number }
                )
            });
            proto(&format!(
                "message Value {{ int32 id = 1; {} }} message Inner {{ int32 n = 1; }}",
                fields.collect::<String>()
            ))
        };
        let json = |value: &Json| {
            let text = inferred(value)["properties"].to_string();
            object(&text[1..text.len() - 1])
        };
        match self.encoding {
            Encoding::Avro => Registered(avro()),
            Encoding::Protobuf | Encoding::ProtobufByPosition => Registered(protobuf()),
            Encoding::JsonSchema => Registered(json(&samples)),
            Encoding::Connect => Connect(derived(&samples)["fields"].take()),
            Encoding::Documents => Connect(derived(&json!(values))["fields"].take()),
            Encoding::Inferred => Plain(json(&json!(values))),
            Encoding::PlainAvro => Plain(avro()),
            Encoding::PlainProtobuf => Plain(protobuf()),
        }
    }

    fn produce(&mut self, is_altered: bool) {
        let partition_count = self.table.node.world.topic().heads.len();
        let (partition, key) = (self.below(partition_count), self.below(5));
        let place = [
            partition.try_into().unwrap(),
            self.table.node.world.head(partition.try_into().unwrap()).end_offset(),
        ];
        let is_document = self.encoding == Encoding::Documents;
        let mut values = Map::from_iter([(if is_document { "_id" } else { "id" }.to_owned(), json!(1))]);
        for column in self.columns.clone() {
            self.serial += 1;
            let value = match self.below(6) {
                0 if is_document => continue,
                1 if column.kind.is_list() => json!([]),
                ..=2 => Json::Null,
                _ => column.kind.value(self.serial),
            };
            values.insert(column.name.to_owned(), value);
        }
        let is_plain =
            matches!(self.encoding, Encoding::Inferred | Encoding::PlainAvro | Encoding::PlainProtobuf);
        if is_altered || is_document || self.encoding == Encoding::Inferred {
            if is_plain {
                // Plain JSON gets the latest schema, so the earlier records go first.
                self.table.settle();
            }
            self.table.sources.push(self.source(&values));
        }
        if is_plain && self.encoding != Encoding::Inferred && self.below(4) == 0 {
            values.insert("undeclared".to_owned(), json!(self.serial));
        }
        let bytes = self.table.encode(self.table.sources.len() - 1, &json!(values));
        let is_tombstone = !is_altered && self.below(8) == 0;
        self.table.produce_to(partition, key.to_string().as_bytes(), (!is_tombstone).then_some(&bytes));
        if is_tombstone {
            values.clear();
            self.latest.remove(&(partition, key));
        } else {
            self.latest.insert((partition, key), place);
        }
        self.records.insert(place, Record { values, columns: self.columns.clone() });
    }

    fn check(&mut self) {
        self.table.settle();
        let (metadata, warnings) = (self.table.node.metadata(), self.table.warnings());
        assert!(
            !self.is_calm || self.encoding == Encoding::ProtobufByPosition || warnings.is_empty(),
            "{warnings:?}"
        );
        let text = warnings.join(" ");
        let named: BTreeSet<_> = text.split(|it: char| !it.is_alphanumeric() && it != '_').collect();
        let is_upsert = metadata.state.layout.is_upsert;
        let rows = metadata.snapshots.last().map_or_default(|it| self.table.scan(&metadata, it));
        let expected: BTreeSet<_> =
            if is_upsert { self.latest.values().collect() } else { self.records.keys().collect() };
        assert_eq!(rows.keys().collect::<BTreeSet<_>>(), expected);
        self.check_rows(&rows, &named, false);
        // Each later start reads a part of these rows.
        let appended = self.table.appended_after(None).unwrap();
        assert!(is_upsert || appended.keys().eq(rows.keys()));
        self.check_rows(&appended, &named, true);
    }

    fn check_rows(&self, rows: &Rows, named: &BTreeSet<&str>, is_incremental: bool) {
        for (place, row) in rows {
            let (record, mut row) = (&self.records[place], row.as_object().unwrap().clone());
            let context = format!("{place:?}: {row:?} for {:?}; warnings name {named:?}", record.values);
            if let Some(extra) = row.remove("kafka_extra") {
                row.extend(serde_json::from_str::<Map<_, _>>(extra.as_str().unwrap()).unwrap());
            }
            // Protobuf does not tell an empty list from none.
            let is_protobuf = format!("{:?}", self.encoding).contains("Protobuf");
            for (column, value) in row.iter().filter(|it| !(is_protobuf && *it.1 == json!([]))) {
                let is_own = |name: &str| record.values.get(name).is_some_and(|it| is_same(it, value));
                let is_stale = self.is_stale(record, column) && *value != json!([]);
                let is_right = is_own(column) && !is_stale || column.contains("_old") && is_own(&column[..2]);
                assert!(is_right || named.contains(&**column), "{column} is wrong at {context}");
                assert!(
                    record.values.values().any(|it| is_same(it, value)),
                    "{column} is foreign at {context}"
                );
            }
            // Like a default, an empty list gets a new column only in a rewrite.
            let is_needed =
                |it: &Json| !it.is_null() && !(*it == json!([]) && (is_incremental || is_protobuf));
            for (name, value) in record.values.iter().filter(|it| is_needed(it.1)) {
                let has = |(column, it): (&String, _)| {
                    is_same(it, value) && (column == name || named.contains(&**column))
                };
                assert!(row.iter().any(has), "{name} is lost at {context}");
            }
        }
    }

    /// Whether the source has dropped a record's field, and has another one of that name. Documents have no such changes.
    fn is_stale(&self, record: &Record, name: &str) -> bool {
        let number = |columns: &[Column]| columns.iter().find(|it| it.name == name).map(|it| it.number);
        let has_declarations =
            matches!(self.table.sources[0], Registered(_)) || self.encoding == Encoding::Connect;
        has_declarations
            && number(&self.columns).zip(number(&record.columns)).is_some_and(|(now, then)| now != then)
    }

    fn run(&mut self) {
        self.produce(true);
        for _ in 0..STEP_COUNT {
            match self.below(10) {
                0..4 => {
                    self.alter();
                    self.produce(true);
                }
                4..8 => self.produce(false),
                8 => self.check(),
                _ => self.table.node.restart(),
            }
        }
        self.check();
    }
}

/// A wider type keeps a number's value.
fn is_same(first: &Json, second: &Json) -> bool {
    match (first, second) {
        (Json::Number(first), Json::Number(second)) => first.as_f64() == second.as_f64(),
        (Json::Array(first), Json::Array(second)) => {
            first.len() == second.len()
                && first.iter().zip(second).all(|(first, second)| is_same(first, second))
        }
        _ => first == second,
    }
}

fn run(seeds: std::ops::Range<u64>) {
    let fails = |seed: &u64| std::panic::catch_unwind(|| History::new(*seed).run()).is_err();
    let failed: Vec<_> =
        seeds.filter(fails).map(|seed| (seed, History::new(seed).encoding)).take(10).collect();
    assert_eq!(failed, []);
}

#[test]
fn each_reader_gets_the_sources_values() {
    run(0..90);
}

/// `TABLE_MODEL_SEEDS` selects others, as in `1000..20000`.
#[test]
#[ignore = "it takes several seconds; scripts/test runs it"]
fn each_reader_gets_the_sources_values_in_many_histories() {
    let seeds = std::env::var("TABLE_MODEL_SEEDS").unwrap_or_else(|_| "90..540".to_owned());
    let (first, end) = seeds.split_once("..").unwrap();
    run(first.parse().unwrap()..end.parse().unwrap());
}

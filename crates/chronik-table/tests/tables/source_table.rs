//! A table in the mode `schema`, with a producer and the reads of a query engine.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_metadata::TABLE_FIELDS_FORMAT;
use chronik_protocol::records::BatchBuilder;
use chronik_schema::Schema;
use chronik_table::data::read_rows;
use chronik_table::format::{Metadata, Snapshot};
use chronik_table::{Content, Field, Host as _, Layout, Mode, TableFile, Type, Value};
use serde_json::{Value as Json, json};

use self::Source::{Connect, Plain, Registered};
use crate::node::{DAY_MS, Node};
use crate::rows::{Registry, object, show_struct};
use crate::world::World;

/// By partition and offset.
pub(crate) type Rows = BTreeMap<[i64; 2], Json>;

/// One version of a source's schema.
#[derive(Clone)]
pub(crate) enum Source {
    Registered(Arc<Schema>),
    /// A registered schema whose records have no id. It must be the last one.
    Plain(Arc<Schema>),
    /// The fields of an embedded schema.
    Connect(Json),
}

pub(crate) fn connect(name: &str, kind: &str) -> Json {
    json!({"field": name, "type": kind, "optional": true})
}

pub(crate) struct Table {
    pub(crate) node: Node,
    pub(crate) sources: Vec<Source>,
}

impl Table {
    pub(crate) fn with_format(
        data_format: u32,
        partition_count: usize,
        layout: Layout,
        sources: &[Source],
    ) -> Self {
        let world = World::new(partition_count, Layout { mode: Mode::Schema, ..layout });
        world.topic.lock().data_format = data_format;
        world.topic.lock().config.snapshot_retention_ms = DAY_MS;
        let mut node = Node::start(&world);
        node.step().unwrap();
        Self { node, sources: sources.to_vec() }
    }

    pub(crate) fn new(layout: Layout, sources: &[Source]) -> Self {
        Self::with_format(TABLE_FIELDS_FORMAT, 1, layout, sources)
    }

    pub(crate) fn encode(&self, version: usize, value: &Json) -> Vec<u8> {
        let schemas = self.sources.iter().map(|it| match it {
            Registered(schema) | Plain(schema) => Arc::clone(schema),
            Connect(_) => object(""),
        });
        let count = if matches!(self.sources[version], Plain(_)) { version + 1 } else { usize::MAX };
        *self.node.world.schemas.lock() = Some(Arc::new(Registry(schemas.take(count).collect())));
        match &self.sources[version] {
            Registered(schema) => {
                schema.encode(i32::try_from(version + 1).unwrap(), None, &value.to_string()).unwrap()
            }
            Plain(_) => value.to_string().into(),
            Connect(fields) => {
                json!({"schema": {"type": "struct", "fields": fields}, "payload": value}).to_string().into()
            }
        }
    }

    pub(crate) fn produce_bytes(&self, key: &[u8], value: Option<&[u8]>) {
        self.produce_to(0, key, value);
    }

    pub(crate) fn produce_to(&self, partition: usize, key: &[u8], value: Option<&[u8]>) {
        let world = &self.node.world;
        world.advance(1_000);
        let mut batch = BatchBuilder::new(world.next_batch(partition));
        batch.append(world.now().wall, Some(key), value, &[]).unwrap();
        world.upload(partition, &[batch.finish().unwrap().to_vec()], Vec::new());
    }

    pub(crate) fn produce(&self, key: &str, version: usize, value: &Json) {
        self.produce_bytes(key.as_bytes(), Some(&self.encode(version, value)));
    }

    /// Lets all earlier snapshots expire.
    pub(crate) fn expire(&mut self) {
        self.node.world.advance(DAY_MS);
        self.node.run_for(DAY_MS / 2);
    }

    pub(crate) fn settle(&mut self) {
        self.node.run_for(3_000);
    }

    /// The rows of files with these columns, by partition and offset. They lack nulls, and most of Kafka's columns.
    fn read(&self, fields: &[Field], files: impl IntoIterator<Item = TableFile>) -> Rows {
        let (mut rows, mut deleted) = (BTreeMap::new(), Vec::new());
        for file in files {
            let (stored, values) = read_rows(&file.name, self.node.get(&file.name)).unwrap();
            if file.content == Content::Deletes {
                deleted.extend(values);
                continue;
            }
            let url = Value::Bytes(self.node.place.url(&file.name).into_bytes().into());
            for (position, row) in (0..).zip(values) {
                let Json::Object(mut row) = show_struct(fields, &project(&stored, &row, fields)) else {
                    panic!()
                };
                let place = ["kafka_partition", "kafka_offset"].map(|it| row[it].as_i64().unwrap());
                row.retain(|name, _| {
                    !name.starts_with("kafka_") || ["kafka_error", "kafka_extra"].contains(&&**name)
                });
                let former =
                    rows.insert(place, (vec![url.clone(), Value::Long(position)], Json::Object(row)));
                assert!(former.is_none(), "{place:?} has two rows");
            }
        }
        rows.into_iter().filter(|(_, it)| !deleted.contains(&it.0)).map(|(place, it)| (place, it.1)).collect()
    }

    /// A full scan of a snapshot, with its schema.
    pub(crate) fn scan(&self, metadata: &Metadata, snapshot: &Snapshot) -> Rows {
        let fields = metadata.former_schemas.get(&snapshot.schema_id).unwrap_or(&metadata.columns.fields);
        self.read(fields, self.node.files(snapshot))
    }

    /// An incremental read after the snapshot at this index, or from the start: the files that `append` snapshots have added,
    /// with the current schema. `None` if that snapshot is no ancestor of the current one.
    pub(crate) fn appended_after(&self, index: Option<usize>) -> Option<Rows> {
        let metadata = self.node.metadata();
        let (mut files, start) = (Vec::new(), index.map_or(0, |it| it + 1));
        for snapshot in metadata.snapshots[start..].iter().rev() {
            if snapshot.summary.get("operation") == Some("append") {
                let prefix = format!("data/{}-", snapshot.sequence_number);
                files.extend(self.node.files(snapshot).into_iter().filter(|it| it.name.starts_with(&prefix)));
            }
            if snapshot.parent_snapshot_id.is_none() {
                return index.is_none().then(|| self.read(&metadata.columns.fields, files));
            }
        }
        Some(self.read(&metadata.columns.fields, files))
    }

    pub(crate) fn rows_at(&self, metadata: &Metadata, snapshot: &Snapshot) -> Vec<Json> {
        self.scan(metadata, snapshot).into_values().collect()
    }

    pub(crate) fn rows(&self) -> Vec<Json> {
        self.rows_at(&self.node.metadata(), &self.node.current())
    }

    pub(crate) fn columns(&self) -> Vec<String> {
        let fields = self.node.metadata().columns.fields;
        fields
            .iter()
            .filter(|it| !it.name.starts_with("kafka_"))
            .map(|it| format!("{} {}", it.name, it.kind))
            .collect()
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        self.node.writer.summary().unwrap().warnings
    }
}

/// Reads a struct as engines do: by field id, and with only Iceberg's promotions.
fn project(stored: &[Field], values: &[Value<'static>], wanted: &[Field]) -> Vec<Value<'static>> {
    let find = |field: &Field| {
        let at = stored.iter().position(|it| it.id == field.id)?;
        Some(project_value(&stored[at].kind, values.get(at)?, &field.kind))
    };
    wanted.iter().map(|field| find(field).unwrap_or_default()).collect()
}

fn project_value(stored: &Type, value: &Value<'static>, wanted: &Type) -> Value<'static> {
    match (stored, value, wanted) {
        (Type::Struct(stored), Value::Struct(values), Type::Struct(wanted)) => {
            Value::Struct(project(stored, values, wanted))
        }
        (Type::List(stored), Value::List(values), Type::List(wanted)) => {
            Value::List(values.iter().map(|it| project_value(&stored.kind, it, &wanted.kind)).collect())
        }
        (Type::Map(stored), Value::Map(entries), Type::Map(wanted)) => Value::Map(
            entries
                .iter()
                .map(|(key, it)| (key.clone(), project_value(&stored[1].kind, it, &wanted[1].kind)))
                .collect(),
        ),
        (Type::Int, Value::Int(number), Type::Long) => Value::Long((*number).into()),
        (Type::Float, Value::Float(number), Type::Double) => Value::Double((*number).into()),
        (Type::Decimal { scale, .. }, _, Type::Decimal { scale: other, .. }) if scale != other => {
            panic!("{stored} as {wanted}")
        }
        _ => value.clone(),
    }
}

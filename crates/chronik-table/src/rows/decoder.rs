//! The mode `schema`: finds a record's schema, and fills the columns of its fields.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_protocol::records::Headers;
use chronik_schema::{Format, Frame, Member, Members, Payload, Schema, SchemaId, Shape, VALUE_HEADER};

use super::evolution::{Mapping, evolve};
use super::plan::{place, set};
use crate::{Columns, Schemas, Value};

/// The entries of each cache. A full cache is emptied.
const CACHED_MAX: usize = 128;

type Found = Result<(i32, Arc<Schema>), String>;

pub(super) struct Decoder {
    schemas: Arc<dyn Schemas>,
    /// Plain JSON has no id.
    found: BTreeMap<Option<SchemaId>, Found>,
    plans: Plans,
}

impl Decoder {
    pub(super) fn new(schemas: Arc<dyn Schemas>) -> Self {
        Self { schemas, found: BTreeMap::new(), plans: Plans::default() }
    }

    /// Adds the fields of a record's value to its row.
    pub(super) fn fill<'a>(
        &mut self,
        columns: &mut Columns,
        headers: Headers<'a>,
        bytes: &'a [u8],
        row: &mut Vec<Value<'a>>,
    ) -> Result<(), String> {
        let header = headers.iter().filter(|header| header.key == VALUE_HEADER.as_bytes()).last();
        let header = header.and_then(|header| header.value);
        let frame = match Frame::parse(header, bytes) {
            Err(cause) if header.is_some() => {
                return Err(format!("cannot read the header {VALUE_HEADER}: {cause}"));
            }
            frame => frame.ok(),
        };
        let named = frame.map(|frame| frame.id);
        let found = cached(&mut self.found, named, || match named {
            Some(id) => self.schemas.find(id).map_err(|cause| format!("cannot use schema {id}: {cause}")),
            None => self
                .schemas
                .latest()
                .map_err(|cause| format!("cannot decode a value without a schema id: {cause}")),
        });
        let (id, schema) = found.as_ref().map_err(String::clone)?;
        let filled = self.plans.fill(columns, *id, schema, frame, bytes, row);
        filled.map_err(|cause| format!("cannot decode the value with schema {id}: {cause}"))
    }
}

/// By schema id and Protobuf message.
#[derive(Default)]
struct Plans {
    shapes: BTreeMap<(i32, usize), Result<Shape, String>>,
    /// For the current columns, with and without undeclared data.
    mappings: BTreeMap<(i32, usize, bool), Result<Mapping, String>>,
}

impl Plans {
    fn fill<'a>(
        &mut self,
        columns: &mut Columns,
        id: i32,
        schema: &Schema,
        frame: Option<Frame<'a>>,
        bytes: &'a [u8],
        row: &mut Vec<Value<'a>>,
    ) -> Result<(), String> {
        let payload = match (frame, Payload::plain(schema, bytes)) {
            (Some(frame), _) => Payload::framed(schema, &frame).map_err(|error| error.0)?,
            (None, Some(payload)) => payload,
            (None, None) => return self.fill_from_json(columns, id, schema, bytes, row),
        };
        let shape =
            cached(&mut self.shapes, (id, payload.root()), || payload.shape().map_err(|error| error.0));
        let shape = shape.as_ref().map_err(String::clone)?;
        // Decoding comes first, so that garbage that happens to name a schema adds no columns.
        let (value, extra) = payload.decode(shape).map_err(|error| error.0)?;
        let is_struct = matches!(shape, Shape::Struct(_));
        let needs_extra = extra.is_some() || (is_struct && schema.format() == Format::Json);
        let (key, mut is_changed) = ((id, payload.root(), needs_extra), false);
        let mapping = cached(&mut self.mappings, key, || {
            let (next, mapping) = if let Shape::Struct(members) = shape {
                evolve(columns, id, members, needs_extra)?
            } else {
                let only = Member {
                    name: "value".to_owned(),
                    aliases: Vec::new(),
                    number: None,
                    shape: shape.clone(),
                };
                evolve(columns, id, &Members::new(vec![only]), needs_extra)?
            };
            is_changed = next != *columns;
            *columns = next;
            Ok(mapping)
        });
        let mapping = mapping.as_ref().map_err(String::clone)?;
        let members = match (value, is_struct) {
            (Value::Struct(members), true) => members,
            (value, _) => vec![value],
        };
        let placed = place(&mapping.slots, members, row, &mut 0);
        if let Some((at, extra)) = mapping.extra.zip(extra) {
            set(row, at, Value::Bytes(extra.into_bytes().into()));
        }
        if is_changed {
            self.mappings.retain(|other, _| *other == key);
        }
        placed
    }

    /// Plain JSON with an Avro or Protobuf schema gives the same row as its binary encoding.
    fn fill_from_json(
        &mut self,
        columns: &mut Columns,
        id: i32,
        schema: &Schema,
        bytes: &[u8],
        row: &mut Vec<Value<'_>>,
    ) -> Result<(), String> {
        let text = str::from_utf8(bytes).map_err(|cause| format!("it is not JSON: {cause}"))?;
        let encoded = schema.encode(id, None, text).map_err(|error| error.0)?;
        let (frame, mut values) =
            (Frame::parse(None, &encoded).map_err(|cause| cause.to_string())?, Vec::new());
        self.fill(columns, id, schema, Some(frame), &encoded, &mut values)?;
        for value in values.into_iter().skip(row.len()) {
            row.push(value.into_owned());
        }
        Ok(())
    }
}

fn cached<K: Ord, V>(cache: &mut BTreeMap<K, V>, key: K, create: impl FnOnce() -> V) -> &V {
    if CACHED_MAX <= cache.len() && !cache.contains_key(&key) {
        cache.clear();
    }
    cache.entry(key).or_insert_with(create)
}

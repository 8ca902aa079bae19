//! The mode `schema`: finds the schema of a record's key or value, and fills the columns of its fields.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_protocol::records::Record;
use chronik_schema::{
    Decoded, Envelope, Format, Frame, KEY_HEADER, Member, Members, Payload, Schema, SchemaId, Shape, Typed,
    Typing, VALUE_HEADER,
};

use super::evolution::{Mapping, Origin, evolve};
use super::plan::{Placing, set};
use crate::{Columns, Part, Schemas, Value};

/// The entries of each cache. A full cache is emptied.
const CACHED_MAX: usize = 128;
/// The size of the embedded schemas in the cache.
const EMBEDDED_BYTES_MAX: usize = 2 << 20;
/// A key of this size that seems to have a schema id is usually a number.
const LONG_BYTES: usize = 8;

type Found = Result<(i32, Arc<Schema>), String>;
/// Why some fields are null, or why all are.
type Filled = Result<Option<String>, String>;

pub(super) struct Decoder {
    schemas: Arc<dyn Schemas>,
    /// Plain JSON has no id.
    found: BTreeMap<(Part, Option<SchemaId>), Found>,
    /// By schema id and Protobuf message.
    registered: BTreeMap<(Part, i32, usize), Result<Known, String>>,
    /// For keys and for values, by the text of the schema.
    embedded: [BTreeMap<String, Result<Known, String>>; 2],
    changes: Changes,
}

/// What the mappings have done to the columns.
#[derive(Default)]
struct Changes {
    count: u64,
    is_blocked: bool,
}

/// A schema that records have used.
struct Known {
    typed: Typed,
    origin: Origin,
    /// Whether its values can have undeclared data, so that its tables always have a column for that.
    is_open: bool,
    /// Without and with undeclared data, each with the number of changes after which it is valid.
    mappings: [Option<(u64, Result<Mapping, String>)>; 2],
}

impl Decoder {
    pub(super) fn new(schemas: Arc<dyn Schemas>) -> Self {
        let (found, registered, embedded, changes) = Default::default();
        Self { schemas, found, registered, embedded, changes }
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.changes.is_blocked
    }

    /// Adds the fields of a record's key or value to its row.
    pub(super) fn fill<'a>(
        &mut self,
        columns: &mut Columns,
        part: Part,
        record: &Record<'a>,
        bytes: &'a [u8],
        row: &mut Vec<Value<'a>>,
    ) -> Filled {
        let name = if part == Part::Key { KEY_HEADER } else { VALUE_HEADER };
        let header = record.headers.iter().filter(|header| header.key == name.as_bytes()).last();
        let header = header.and_then(|header| header.value);
        let frame = match Frame::parse(header, bytes) {
            Err(cause) if header.is_some() => return Err(format!("cannot read the header {name}: {cause}")),
            frame => frame.ok(),
        };
        if frame.is_none()
            && columns.typing == Typing::Declared
            && let Some(envelope) = Envelope::parse(bytes)
        {
            let origin = Origin { part, is_embedded: true, order: record.timestamp.get().max(1) };
            let filled = self.fill_from_envelope(columns, origin, &envelope, row);
            return filled
                .map_err(|cause| format!("cannot decode the value with its embedded schema: {cause}"));
        }
        let is_number = part == Part::Key && header.is_none() && bytes.len() == LONG_BYTES;
        if part == Part::Key && (frame.is_none() || is_number) && self.find(part, None).is_err() {
            return Ok(None);
        }
        let (id, schema) = self.find(part, frame.map(|frame| frame.id)).clone()?;
        let filled = self.fill_registered(columns, (part, id, &schema), frame, bytes, row);
        filled.map_err(|cause| format!("cannot decode the value with schema {id}: {cause}"))
    }

    fn find(&mut self, part: Part, named: Option<SchemaId>) -> &Found {
        cached(&mut self.found, (part, named), || {
            self.schemas.find(part, named).map_err(|cause| match named {
                Some(id) => format!("cannot use schema {id}: {cause}"),
                None => format!("cannot decode a value without a schema id: {cause}"),
            })
        })
    }

    fn fill_from_envelope<'a>(
        &mut self,
        columns: &mut Columns,
        origin: Origin,
        envelope: &Envelope<'a>,
        row: &mut Vec<Value<'a>>,
    ) -> Filled {
        let cache = &mut self.embedded[usize::from(origin.part == Part::Value)];
        if !cache.contains_key(envelope.schema()) {
            if CACHED_MAX <= cache.len() || EMBEDDED_BYTES_MAX < cache.keys().map(String::len).sum() {
                cache.clear();
            }
            let known = envelope.typed().map(|typed| Known::new(typed, origin, false));
            cache.insert(envelope.schema().to_owned(), known.map_err(|error| error.0));
        }
        let Some(known) = cache.get_mut(envelope.schema()) else { return Ok(None) };
        let known = known.as_mut().map_err(|cause| cause.clone())?;
        let decoded = envelope.decode(&known.typed).map_err(|error| error.0)?;
        known.fill(columns, &mut self.changes, decoded, row)
    }

    fn fill_registered<'a>(
        &mut self,
        columns: &mut Columns,
        (part, id, schema): (Part, i32, &Schema),
        frame: Option<Frame<'a>>,
        bytes: &'a [u8],
        row: &mut Vec<Value<'a>>,
    ) -> Filled {
        let payload = match (frame, Payload::plain(schema, bytes)) {
            (Some(frame), _) => Payload::framed(schema, &frame).map_err(|error| error.0)?,
            (None, Some(payload)) => payload,
            (None, None) => return self.fill_from_json(columns, (part, id, schema), bytes, row),
        };
        let known = cached(&mut self.registered, (part, id, payload.root()), || {
            let typed = payload.typed(columns.typing).map_err(|error| error.0)?;
            let is_open = schema.format() == Format::Json && matches!(typed.shape, Shape::Struct(_));
            Ok(Known::new(typed, Origin { part, is_embedded: false, order: id.into() }, is_open))
        });
        let known = known.as_mut().map_err(|cause| cause.clone())?;
        // Decoding comes first, so that garbage that happens to name a schema adds no columns.
        let decoded = payload.decode(&known.typed).map_err(|error| error.0)?;
        known.fill(columns, &mut self.changes, decoded, row)
    }

    /// Plain JSON with an Avro or Protobuf schema gives the same row as its binary encoding.
    fn fill_from_json(
        &mut self,
        columns: &mut Columns,
        (part, id, schema): (Part, i32, &Schema),
        bytes: &[u8],
        row: &mut Vec<Value<'_>>,
    ) -> Filled {
        let text = str::from_utf8(bytes).map_err(|cause| format!("it is not JSON: {cause}"))?;
        let encoded = schema.encode(id, None, text).map_err(|error| error.0)?;
        let (frame, mut values) =
            (Frame::parse(None, &encoded).map_err(|cause| cause.to_string())?, Vec::new());
        let fault = self.fill_registered(columns, (part, id, schema), Some(frame), &encoded, &mut values)?;
        for (at, value) in values.into_iter().enumerate().filter(|it| it.1 != Value::Null) {
            set(row, at, value.into_owned());
        }
        Ok(fault)
    }
}

impl Known {
    fn new(typed: Typed, origin: Origin, is_open: bool) -> Self {
        Self { typed, origin, is_open, mappings: [None, None] }
    }

    fn fill<'a>(
        &mut self,
        columns: &mut Columns,
        changes: &mut Changes,
        decoded: Decoded<'a>,
        row: &mut Vec<Value<'a>>,
    ) -> Filled {
        let Decoded { value, extra, fault } = decoded;
        // `kafka_key` has all of a key.
        let needs_extra = self.origin.part == Part::Value && (extra.is_some() || self.is_open);
        let (shape, origin) = (&self.typed.shape, self.origin);
        let slot = &mut self.mappings[usize::from(needs_extra)];
        slot.take_if(|it| it.0 != changes.count);
        let (_, mapping) = slot.get_or_insert_with(|| {
            let mapping = map(columns, origin, shape, needs_extra).map(|(next, mapping)| {
                changes.count += u64::from(next != *columns);
                changes.is_blocked = mapping.is_blocked;
                *columns = next;
                mapping
            });
            (changes.count, mapping)
        });
        let mapping = mapping.as_ref().map_err(String::clone)?;
        let members = match (value, shape) {
            (Value::Struct(members), Shape::Struct(_)) => members,
            (_, Shape::Struct(_)) => return Ok(fault),
            (value, _) => vec![value],
        };
        let mut placing = Placing::new(fault, extra.is_some());
        placing.place(&mapping.placement, members, row)?;
        if let Some((at, extra)) = mapping.extra.zip(extra).filter(|_| needs_extra) {
            set(row, at, Value::Bytes(extra.into_bytes().into()));
        }
        Ok(placing.fault)
    }
}

/// A key or a value without fields gets one column.
fn map(
    columns: &Columns,
    origin: Origin,
    shape: &Shape,
    needs_extra: bool,
) -> Result<(Columns, Mapping), String> {
    if let Shape::Struct(members) = shape {
        return evolve(columns, origin, members, needs_extra);
    }
    let name = if origin.part == Part::Key { "key" } else { "value" }.to_owned();
    let only = Member { name, aliases: Vec::new(), number: None, default: None, shape: shape.clone() };
    evolve(columns, origin, &Members::new(vec![only]), needs_extra)
}

fn cached<K: Ord, V>(cache: &mut BTreeMap<K, V>, key: K, create: impl FnOnce() -> V) -> &mut V {
    if CACHED_MAX <= cache.len() && !cache.contains_key(&key) {
        cache.clear();
    }
    cache.entry(key).or_insert_with(create)
}

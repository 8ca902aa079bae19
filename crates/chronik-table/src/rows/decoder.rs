//! The mode `schema`: finds the schema of a record's key or value, and fills the columns of its fields.

use std::sync::Arc;

use chronik_protocol::records::Record;
use chronik_schema::{
    Decoded, Envelope, Format, Frame, KEY_HEADER, Member, Members, Payload, Schema, SchemaError, SchemaId,
    Shape, Typed, Typing, VALUE_HEADER,
};

use super::cache::Cache;
use super::evolution::{Mapping, Origin};
use super::plan::{Placing, set};
use super::presence::{Moment, Roll};
use super::shared::View;
use crate::{Part, Schemas, Value};

/// The least memory of each cache.
const CACHE_BYTES_MIN: usize = 2 << 20;
/// What a parsed schema counts for. The registry has a cache of its own for them.
const PARSED_BYTES: usize = 64 << 10;
/// The approximate memory of a type with its plan and its mapping.
const TYPE_BYTES: usize = 320;
/// A key of this size that seems to have a schema id is usually a number.
const LONG_BYTES: usize = 8;

type Found = Result<(i32, Arc<Schema>), String>;
/// Why some fields are null, or why all are.
type Filled = Result<Option<String>, String>;

pub(super) struct Decoder {
    schemas: Arc<dyn Schemas>,
    /// Plain JSON has no id.
    found: Cache<(Part, Option<SchemaId>), Found>,
    /// By schema id and Protobuf message.
    registered: Cache<(Part, i32, usize), Result<Known, String>>,
    /// For keys and for values, by the text of the schema.
    embedded: [Cache<Arc<str>, Result<Known, String>>; 2],
    runs: Runs,
}

/// Finds the first and the last of consecutive records of one partition with one mapping.
#[derive(Default)]
struct Runs {
    mapping_count: u64,
    /// For keys and for values.
    open: [Option<Run>; 2],
}

struct Run {
    /// The mapping, the partition, and whether the records have undeclared data.
    key: (u64, i32, bool),
    roll: Arc<Roll>,
    last: Moment,
}

impl Run {
    fn note(&self, view: &View) {
        view.note(&self.roll, self.last, self.key.2);
    }
}

/// A schema that records have used.
struct Known {
    typed: Typed,
    origin: Origin,
    /// Whether its values can have undeclared data, so that its tables always have a column for that.
    is_open: bool,
    /// Without and with undeclared data.
    mappings: [Option<Mapped>; 2],
}

struct Mapped {
    serial: u64,
    /// The version of the columns for which it is valid.
    version: u64,
    mapping: Result<Mapping, String>,
}

impl Decoder {
    pub(super) fn new(schemas: Arc<dyn Schemas>, cache_bytes: usize) -> Self {
        let bytes = cache_bytes.max(CACHE_BYTES_MIN);
        let embedded = [Cache::new(bytes), Cache::new(bytes)];
        Self {
            schemas,
            found: Cache::new(bytes),
            registered: Cache::new(bytes),
            embedded,
            runs: Runs::default(),
        }
    }

    /// Adds the fields of a record's key or value to its row.
    pub(super) fn fill<'a>(
        &mut self,
        view: &mut View,
        (part, partition): (Part, i32),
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
        let moment = Moment { ms: record.timestamp.get(), partition, offset: record.offset.get(), schema: 0 };
        if frame.is_none()
            && view.columns.typing == Typing::Declared
            && let Some(envelope) = Envelope::parse(bytes)
        {
            let filled = self.fill_from_envelope(view, (part, moment), &envelope, row);
            return filled
                .map_err(|cause| format!("cannot decode the value with its embedded schema: {cause}"));
        }
        let is_number = part == Part::Key && header.is_none() && bytes.len() == LONG_BYTES;
        if part == Part::Key && (frame.is_none() || is_number) && self.find(part, None).is_err() {
            return Ok(None);
        }
        let (id, schema) = self.find(part, frame.map(|frame| frame.id)).clone()?;
        // Plain JSON gets the schema that is the latest when it is converted, so only that id orders it.
        let moment = match frame {
            Some(_) => Moment { schema: id, ..moment },
            None => Moment { ms: 0, partition: -1, offset: id.into(), schema: id },
        };
        let filled = self.fill_registered(view, (part, moment, &schema), frame, bytes, row);
        filled.map_err(|cause| format!("cannot decode the value with schema {id}: {cause}"))
    }

    /// Notes the latest records.
    pub(super) fn flush(&self, view: &View) {
        self.runs.open.iter().flatten().for_each(|run| run.note(view));
    }

    fn find(&mut self, part: Part, named: Option<SchemaId>) -> &Found {
        self.found.get(&(part, named), || {
            let found = self.schemas.find(part, named).map_err(|cause| match named {
                Some(id) => format!("cannot use schema {id}: {cause}"),
                None => format!("cannot decode a value without a schema id: {cause}"),
            });
            ((part, named), found, PARSED_BYTES)
        })
    }

    fn fill_from_envelope<'a>(
        &mut self,
        view: &mut View,
        (part, moment): (Part, Moment),
        envelope: &Envelope<'a>,
        row: &mut Vec<Value<'a>>,
    ) -> Filled {
        let text = envelope.schema();
        let known = self.embedded[usize::from(part == Part::Value)].get(text, || {
            let origin = Origin { part, is_embedded: true, order: moment.ms.max(1) };
            let (known, size_bytes) = Known::new(envelope.typed(), origin, false);
            (text.into(), known, text.len() + size_bytes + mapping_bytes(view))
        });
        let known = known.as_mut().map_err(|cause| cause.clone())?;
        let decoded = envelope.decode(&known.typed).map_err(|error| error.0)?;
        known.fill(view, &mut self.runs, moment, decoded, row)
    }

    fn fill_registered<'a>(
        &mut self,
        view: &mut View,
        (part, moment, schema): (Part, Moment, &Schema),
        frame: Option<Frame<'a>>,
        bytes: &'a [u8],
        row: &mut Vec<Value<'a>>,
    ) -> Filled {
        let payload = frame.map_or_else(|| Payload::plain(schema, bytes), |it| Payload::framed(schema, &it));
        let payload = payload.map_err(|error| error.0)?;
        let key = (part, moment.schema, payload.root());
        let known = self.registered.get(&key, || {
            let origin = Origin { part, is_embedded: false, order: moment.schema.into() };
            let typed = payload.typed(view.columns.typing);
            let (known, size_bytes) = Known::new(typed, origin, schema.format() == Format::Json);
            (key, known, size_bytes + mapping_bytes(view))
        });
        let known = known.as_mut().map_err(|cause| cause.clone())?;
        // Decoding comes first, so that garbage that happens to name a schema adds no columns.
        let decoded = payload.decode(&known.typed).map_err(|error| error.0)?;
        known.fill(view, &mut self.runs, moment, decoded, row)
    }
}

impl Known {
    /// Also returns its size.
    fn new(
        typed: Result<Typed, SchemaError>,
        origin: Origin,
        is_json: bool,
    ) -> (Result<Self, String>, usize) {
        let size_bytes =
            TYPE_BYTES + typed.as_ref().map_or_else(|error| error.0.len(), |it| shape_bytes(&it.shape));
        let known = typed.map(|typed| {
            let is_open = is_json && matches!(typed.shape, Shape::Struct(_));
            Self { typed, origin, is_open, mappings: [None, None] }
        });
        (known.map_err(|error| error.0), size_bytes)
    }

    fn fill<'a>(
        &mut self,
        view: &mut View,
        runs: &mut Runs,
        moment: Moment,
        Decoded { value, extra, fault }: Decoded<'a>,
        row: &mut Vec<Value<'a>>,
    ) -> Filled {
        let (shape, origin) = (&self.typed.shape, &mut self.origin);
        let (is_null, members) = match (value, shape) {
            (Value::Struct(members), Shape::Struct(_)) => (false, members),
            (_, Shape::Struct(_)) => (true, Vec::new()),
            (value, _) => (false, vec![value]),
        };
        // `kafka_key` has all of a key.
        let needs_extra = origin.part == Part::Value && (extra.is_some() || self.is_open);
        let slot = &mut self.mappings[usize::from(needs_extra)];
        slot.take_if(|it| it.version != view.version);
        let is_exceeded =
            |it: &mut Mapped| it.mapping.as_ref().is_ok_and(|it| it.placement.is_exceeded(&members));
        if slot.take_if(is_exceeded).is_some() && origin.is_embedded {
            origin.order = origin.order.max(moment.ms);
        }
        let Mapped { serial, mapping, .. } = slot.get_or_insert_with(|| {
            let mapping = map(view, *origin, shape, &members, needs_extra);
            runs.mapping_count += 1;
            Mapped { serial: runs.mapping_count, version: view.version, mapping }
        });
        let mapping = mapping.as_ref().map_err(String::clone)?;
        let key = (*serial, moment.partition, extra.is_some());
        match &mut runs.open[usize::from(origin.part == Part::Value)] {
            Some(run) if run.key == key => run.last = moment,
            open => {
                if let Some(ended) = open {
                    ended.note(view);
                }
                open.insert(Run { key, roll: Arc::clone(&mapping.roll), last: moment }).note(view);
            }
        }
        if is_null {
            return Ok(fault);
        }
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
    view: &mut View,
    origin: Origin,
    shape: &Shape,
    values: &[Value<'_>],
    needs_extra: bool,
) -> Result<Mapping, String> {
    if let Shape::Struct(members) = shape {
        return view.map(origin, members, values, needs_extra);
    }
    let name = if origin.part == Part::Key { "key" } else { "value" }.to_owned();
    let only = Member { name, aliases: Vec::new(), number: None, default: None, shape: shape.clone() };
    view.map(origin, &Members::new(vec![only]), values, needs_extra)
}

/// A mapping also lists the columns that its schema lacks, with their defaults.
fn mapping_bytes(view: &View) -> usize {
    view.columns.sources.len() / 2
}

fn shape_bytes(shape: &Shape) -> usize {
    TYPE_BYTES
        + match shape {
            Shape::Scalar(_) => 0,
            Shape::List(inner) | Shape::Map(_, inner) => shape_bytes(inner),
            Shape::Struct(members) | Shape::Union(members) => {
                members.all.iter().map(|it| it.name.len() + shape_bytes(&it.shape)).sum()
            }
        }
}

//! The type of a payload as a finite tree, whatever its format.

use std::collections::{BTreeMap, BTreeSet};

use crate::limits::{SHAPE_DEPTH_MAX, SHAPE_NAME_BYTES_MAX, SHAPE_TYPES_MAX};
use crate::{Budget, SchemaError, Typing, Value};

/// A type without parts. Each comment names its [`Value`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scalar {
    /// `Boolean`.
    Boolean,
    /// `Int`.
    Int,
    /// `Long`.
    Long,
    /// `Float`.
    Float,
    /// `Double`.
    Double,
    /// `Decimal`, with a precision of at most 38, and a scale.
    Decimal(u8, u8),
    /// `Bytes`, an exact decimal number as plain text, such as `-12.500`. Only [`Typing::Declared`] has it.
    Number,
    /// `Int`.
    Date,
    /// `Long`, a time of day. It can be negative or exceed a day, because some databases also use it for durations.
    Time,
    /// `Long`, without a time zone.
    Timestamp,
    /// `Long`.
    Instant,
    /// `Bytes`.
    String,
    /// `Bytes`, the JSON text of a type that is recursive, empty or undeclared.
    Json,
    /// `Bytes`.
    Binary,
}

/// A type. Every value but the key of a map can be null.
#[derive(Clone, Debug)]
pub enum Shape {
    /// A type without parts.
    Scalar(Scalar),
    /// A record, message or object.
    Struct(Members),
    /// A struct with one member for each type. Only one of them has a value.
    Union(Members),
    /// A list of this type.
    List(Box<Shape>),
    /// A map with distinct keys.
    Map(Scalar, Box<Shape>),
}

/// The fields of a struct. There is at least one.
#[derive(Clone, Debug)]
pub struct Members {
    /// The fields, in the order of their values.
    pub all: Vec<Member>,
    /// The full name of the Avro record, Protobuf message or Connect struct. It is empty if there is none.
    pub record: String,
    /// The full name of the Protobuf message, which gives the numbers their meaning.
    pub message: String,
    /// The positions, sorted by name.
    sorted: Vec<usize>,
}

impl Members {
    /// The fields of a struct without a name.
    pub fn new(all: Vec<Member>) -> Self {
        let mut sorted: Vec<_> = (0..all.len()).collect();
        sorted.sort_by_key(|at| &all[*at].name);
        Self { all, record: String::new(), message: String::new(), sorted }
    }

    /// The position of the field with this name.
    pub fn position(&self, name: &str) -> Option<usize> {
        Some(self.sorted[self.sorted.binary_search_by_key(&name, |at| &self.all[*at].name).ok()?])
    }
}

/// A field of a struct.
#[derive(Clone, Debug)]
pub struct Member {
    /// Its name, which can be any text.
    pub name: String,
    /// Its aliases in Avro.
    pub aliases: Vec<String>,
    /// Its number in Protobuf.
    pub number: Option<u32>,
    /// Its type.
    pub shape: Shape,
    /// With [`Typing::Declared`], the value that a consumer reads for a record without this field. It is `None` if that
    /// is null, invalid, not finite or too large, or if the shape contains a struct or union.
    pub default: Option<Value<'static>>,
}

/// Bounds the expansion of a schema's graph to a tree, which can be exponentially larger.
pub(crate) struct Expander {
    pub(crate) typing: Typing,
    type_count: usize,
    name_bytes: usize,
    budget: Budget,
    recursive: BTreeMap<usize, bool>,
}

impl Expander {
    pub(crate) fn new(typing: Typing) -> Self {
        Self {
            typing,
            type_count: 0,
            name_bytes: 0,
            budget: Budget::for_comparison(),
            recursive: BTreeMap::new(),
        }
    }

    /// Counts a part of a type at `depth`, and returns the part's depth.
    pub(crate) fn descend(&mut self, depth: usize) -> Result<usize, SchemaError> {
        self.type_count += 1;
        check(self.type_count, SHAPE_TYPES_MAX, "fields")?;
        check(depth + 1, SHAPE_DEPTH_MAX, "levels")?;
        Ok(depth + 1)
    }

    pub(crate) fn name(&mut self, name: &str) -> Result<String, SchemaError> {
        self.name_bytes += size_of::<String>() + name.len();
        check(self.name_bytes, SHAPE_NAME_BYTES_MAX, "bytes of names")?;
        Ok(name.to_owned())
    }

    pub(crate) fn spend(&mut self, steps: usize) -> Result<(), SchemaError> {
        self.budget.spend(steps as u64).map_err(|cause| SchemaError(format!("it is too complex: {cause}")))
    }

    /// Whether a type contains itself. `parts` gives the types that one refers to.
    pub(crate) fn is_recursive(
        &mut self,
        id: usize,
        parts: &dyn Fn(usize) -> Vec<usize>,
    ) -> Result<bool, SchemaError> {
        if let Some(known) = self.recursive.get(&id) {
            return Ok(*known);
        }
        let (mut pending, mut seen) = (vec![id], BTreeSet::new());
        while let Some(next) = pending.pop().filter(|_| !seen.contains(&id)) {
            let parts = parts(next);
            self.spend(parts.len())?;
            pending.extend(parts.into_iter().filter(|part| seen.insert(*part)));
        }
        Ok(*self.recursive.entry(id).or_insert(seen.contains(&id)))
    }
}

fn check(count: usize, limit: usize, unit: &str) -> Result<(), SchemaError> {
    if limit < count {
        return Err(SchemaError(format!("with its nested types, it exceeds the limit of {limit} {unit}")));
    }
    Ok(())
}

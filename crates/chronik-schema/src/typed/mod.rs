//! A shape together with the encodings of its values, and the rules that all formats share.

pub(crate) mod connect;
pub(crate) mod convert;
pub(crate) mod envelope;
pub(crate) mod faults;
pub(crate) mod plain;
#[cfg(test)]
pub(crate) mod tests;

use serde::{Deserialize, Serialize};

use crate::avro::logical::Time;
use crate::limits::DEFAULT_BYTES_MAX;
use crate::shape::{Expander, Member, Members, Scalar, Shape};
use crate::value::Builder;
use crate::{SchemaError, Value};

/// The rules by which declared types become shapes. A table keeps those with which it began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Typing {
    /// The types of the format itself. These rules never change.
    #[default]
    Basic,
    /// Also the logical types of Kafka Connect and Debezium, further types of each format, and defaults.
    Declared,
}

/// The type of a payload, and what decoding needs to know about it.
#[derive(Clone, Debug)]
pub struct Typed {
    /// The type of the decoded values.
    pub shape: Shape,
    plan: Plan,
}

/// A decoded payload.
#[derive(Clone, Debug, PartialEq)]
pub struct Decoded<'p> {
    /// A value of the shape.
    pub value: Value<'p>,
    /// A JSON object with any undeclared properties or unknown fields, nested as in the payload.
    pub extra: Option<String>,
    /// The first values that do not fit their types and have become null, each with its path and the reason.
    pub fault: Option<String>,
}

/// How a payload represents a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// As the format represents its shape.
    #[default]
    Plain,
    /// A time as a count of units.
    Count { unit: Time, has_infinity: bool },
    /// A time or a decimal as a string.
    Text,
    /// A decimal as the bytes of its unscaled value, with this scale. JSON may have the number instead.
    Unscaled(i32),
    /// A decimal whose value includes its scale.
    Scaled,
    /// A UUID in 16 bytes.
    Uuid,
    /// A date or a time of day as a message with a field for each unit.
    Units,
    /// A floating-point number in JSON that may also be `"NaN"`, `"Infinity"` or `"-Infinity"`.
    NonFinite,
    /// A struct of two members as a JSON array.
    Pair,
}

/// A scalar with its encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Leaf(pub(crate) Scalar, pub(crate) Encoding);

impl Leaf {
    pub(crate) const fn time(unit: Time) -> Self {
        Self(unit.scalar(), Encoding::Count { unit, has_infinity: false })
    }
}

/// A tree of the same form as a shape.
#[derive(Clone, Debug, Default)]
struct Plan {
    encoding: Encoding,
    /// For the members, the element, or the key and the value.
    parts: Vec<Plan>,
    /// The positions of the members that have a default.
    defaults: Vec<usize>,
    /// For a map that the payload has as a list of entries: that list.
    entries: Option<Box<Typed>>,
}

impl From<Leaf> for Typed {
    fn from(Leaf(scalar, encoding): Leaf) -> Self {
        Self { shape: Shape::Scalar(scalar), plan: Plan { encoding, ..Plan::default() } }
    }
}

impl From<Scalar> for Typed {
    fn from(scalar: Scalar) -> Self {
        Leaf(scalar, Encoding::Plain).into()
    }
}

impl Typed {
    pub(crate) fn list(item: Self) -> Self {
        Self {
            shape: Shape::List(item.shape.into()),
            plan: Plan { parts: vec![item.plan], ..Plan::default() },
        }
    }

    pub(crate) fn map(Leaf(key, encoding): Leaf, value: Self) -> Self {
        let parts = vec![Plan { encoding, ..Plan::default() }, value.plan];
        Self { shape: Shape::Map(key, value.shape.into()), plan: Plan { parts, ..Plan::default() } }
    }

    /// Makes a map of a list of structs with a scalar `key` and a `value`. Any other type stays as it is.
    pub(crate) fn into_map(self) -> Self {
        if let Shape::List(entry) = &self.shape
            && let Shape::Struct(members) = &**entry
            && let [key, value] = &members.all[..]
            && (&*key.name, &*value.name) == ("key", "value")
            && let Shape::Scalar(key) = key.shape
            && key != Scalar::Json
        {
            let shape = Shape::Map(key, value.shape.clone().into());
            return Self { shape, plan: Plan { entries: Some(self.into()), ..Plan::default() } };
        }
        self
    }

    pub(crate) fn encoded(mut self, encoding: Encoding) -> Self {
        self.plan.encoding = encoding;
        self
    }

    pub(crate) const fn part(&self) -> Part<'_> {
        Part { shape: &self.shape, plan: &self.plan }
    }

    /// The value of [`Member::default`] for a member of this type. `read` decodes the default.
    pub(crate) fn default_value(
        &self,
        typing: Typing,
        read: impl FnOnce(Part<'_>, &mut Builder) -> Option<Value<'static>>,
    ) -> Option<Value<'static>> {
        let mut inner = &self.shape;
        while let Shape::List(item) | Shape::Map(_, item) = inner {
            inner = item;
        }
        if typing == Typing::Basic || !matches!(inner, Shape::Scalar(_)) {
            return None;
        }
        let mut out = Builder::default();
        let Decoded { value, fault, .. } = read(self.part(), &mut out).map(|value| out.finish(value))?;
        let is_valid = value != Value::Null && fault.is_none() && value.is_finite();
        (is_valid && value.heap_bytes() <= DEFAULT_BYTES_MAX).then_some(value)
    }
}

/// Collects the members of a struct or union.
#[derive(Default)]
pub(crate) struct Fields {
    members: Vec<Member>,
    plan: Plan,
}

impl Fields {
    pub(crate) fn add(
        &mut self,
        expander: &mut Expander,
        name: &str,
        typed: Typed,
        default: Option<Value<'static>>,
    ) -> Result<&mut Member, SchemaError> {
        let (at, name) = (self.members.len(), expander.name(name)?);
        self.plan.defaults.extend(default.is_some().then_some(at));
        self.plan.parts.push(typed.plan);
        self.members.push(Member { name, aliases: Vec::new(), number: None, shape: typed.shape, default });
        Ok(&mut self.members[at])
    }

    /// `message` is the name again if it is that of a Protobuf message.
    pub(crate) fn into_struct(self, record: String, message: String) -> Typed {
        let mut members = Members::new(self.members);
        (members.record, members.message) = (record, message);
        Typed { shape: Shape::Struct(members), plan: self.plan }
    }

    pub(crate) fn into_union(self) -> Typed {
        Typed { shape: Shape::Union(Members::new(self.members)), plan: self.plan }
    }
}

/// A [`Typed`], or a type within it.
#[derive(Clone, Copy)]
pub(crate) struct Part<'a> {
    pub(crate) shape: &'a Shape,
    plan: &'a Plan,
}

impl<'a> Part<'a> {
    #[inline]
    pub(crate) const fn encoding(self) -> Encoding {
        self.plan.encoding
    }

    /// The member at a position, with its shape.
    #[inline]
    pub(crate) fn member(self, at: usize, shape: &'a Shape) -> Self {
        Self { shape, plan: &self.plan.parts[at] }
    }

    /// The element of a list or the value of a map, with its shape.
    #[inline]
    pub(crate) fn item(self, shape: &'a Shape) -> Self {
        self.member(self.plan.parts.len() - 1, shape)
    }

    pub(crate) fn key_encoding(self) -> Encoding {
        self.plan.parts[0].encoding
    }

    /// The positions of the members that have a default.
    pub(crate) fn defaults(self) -> &'a [usize] {
        &self.plan.defaults
    }

    /// The list that represents this map in the payload.
    #[inline]
    pub(crate) fn entries(self) -> Option<Self> {
        self.plan.entries.as_deref().map(Typed::part)
    }
}

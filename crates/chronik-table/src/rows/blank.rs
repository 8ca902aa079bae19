//! Nulls and empty containers. They claim no type, because a source that derives its schemas from values only guesses theirs.

use chronik_schema::{Scalar, Shape};
use serde::{Deserialize, Serialize};

use crate::{Type, Value};

/// The most that a column has held, or that a value is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Held {
    Nulls,
    /// Also empty objects, and lists without values.
    Empties,
    #[default]
    Values,
}

/// Which empty containers a type has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Scalar,
    /// JSON text, which is also the type of a struct without fields.
    Json,
    /// A struct or a map.
    Object,
    /// This many nested lists.
    Lists(usize),
}

impl Form {
    pub(super) fn of_shape(shape: &Shape) -> Self {
        match shape {
            Shape::Scalar(Scalar::Json) => Self::Json,
            Shape::Scalar(_) => Self::Scalar,
            Shape::Struct(_) | Shape::Union(_) | Shape::Map(..) => Self::Object,
            Shape::List(element) => Self::of_shape(element).in_list(),
        }
    }

    pub(super) fn of_column(kind: &Type, is_encoded: bool) -> Self {
        if let Type::List(element) = kind {
            Self::of_column(&element.kind, is_encoded).in_list()
        } else if empty_object(kind).is_some() {
            Self::Object
        } else if is_encoded {
            Self::Json
        } else {
            Self::Scalar
        }
    }

    const fn in_list(self) -> Self {
        Self::Lists(if let Self::Lists(depth) = self { depth + 1 } else { 1 })
    }

    /// What a value of this form is.
    pub(super) fn held(self, value: &Value<'_>) -> Held {
        fn is_blank(value: &Value<'_>) -> bool {
            if let Value::List(items) = value { items.iter().all(is_blank) } else { *value == Value::Null }
        }
        match (self, value) {
            (_, Value::Null) => Held::Nulls,
            (Self::Json, Value::Bytes(text)) if **text == *b"{}" => Held::Empties,
            (Self::Object, Value::Map(entries)) if entries.is_empty() => Held::Empties,
            (Self::Lists(_), _) if is_blank(value) => Held::Empties,
            _ => Held::Values,
        }
    }

    /// The most of this form that a column of another type can hold.
    pub(super) const fn held_by(self, column: Self) -> Held {
        match (self, column) {
            (Self::Json | Self::Object, Self::Object) => Held::Empties,
            (Self::Lists(depth), Self::Lists(other)) if depth <= other => Held::Empties,
            _ => Held::Nulls,
        }
    }
}

/// The empty value of a struct or a map. An empty list is the same in every type.
pub(super) const fn empty_object(kind: &Type) -> Option<Value<'static>> {
    if let Type::Struct(_) = kind {
        Some(Value::Struct(Vec::new()))
    } else if let Type::Map(_) = kind {
        Some(Value::Map(Vec::new()))
    } else {
        None
    }
}

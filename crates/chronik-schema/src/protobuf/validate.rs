//! Checks a payload against a message type, without building its values.

use super::descriptor::{Label, Type};
use super::types::{FieldType, MessageType, Types};
use super::wire::{Raw, Reader};
use crate::error::PayloadError;
use crate::limits::{Budget, BudgetExceeded, DEPTH_MAX};

/// The names of a path that an error shows.
const PATH_NAMES_MAX: usize = 10;

/// Why a value does not match its type.
pub(super) struct Mismatch {
    /// The fields that lead to the value, the innermost first.
    path: Vec<String>,
    cause: String,
}

impl Mismatch {
    pub(super) fn within(mut self, name: &str) -> Self {
        if self.path.len() < PATH_NAMES_MAX {
            self.path.push(name.to_owned());
        } else if self.path.len() == PATH_NAMES_MAX {
            self.path.push("…".to_owned());
        }
        self
    }

    pub(super) fn into_error(mut self, message: &MessageType) -> PayloadError {
        self.path.reverse();
        PayloadError(if self.path.is_empty() {
            format!("the message `{}`: {}", message.name, self.cause)
        } else {
            format!("the field `{}` of `{}`: {}", self.path.join("."), message.name, self.cause)
        })
    }
}

impl From<String> for Mismatch {
    fn from(cause: String) -> Self {
        Self { path: Vec::new(), cause }
    }
}

impl From<&str> for Mismatch {
    fn from(cause: &str) -> Self {
        cause.to_owned().into()
    }
}

impl From<BudgetExceeded> for Mismatch {
    fn from(error: BudgetExceeded) -> Self {
        PayloadError::from(error).0.into()
    }
}

/// The depth of a message within one at `depth`.
pub(super) fn inner_depth(depth: usize) -> Result<usize, Mismatch> {
    if DEPTH_MAX <= depth {
        return Err(format!("the nesting exceeds the limit of {DEPTH_MAX} levels").into());
    }
    Ok(depth + 1)
}

/// The bytes that a string of proto3 may have. proto2 allows any.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Strings {
    Utf8,
    Any,
}

/// Unknown fields and enum values are valid, because a producer's schema may be newer.
pub(super) fn validate(
    types: &Types,
    message: &MessageType,
    payload: &[u8],
    strings: Strings,
    depth: usize,
    budget: &mut Budget,
) -> Result<(), Mismatch> {
    let (depth, mut reader, mut present) = (inner_depth(depth)?, Reader(payload), Vec::new());
    while !reader.0.is_empty() {
        budget.spend(1)?;
        let (number, wire_type) = reader.key()?;
        let raw = reader.value(number, wire_type);
        if let Ok(Raw::Group(body)) = raw {
            // Finding the end of a group reads all the groups in it.
            budget.spend(body.len() as u64)?;
        }
        let Some(field) = message.field(number) else {
            raw.map_err(|cause| format!("{cause}, in the unknown field {number}"))?;
            continue;
        };
        let checked =
            raw.map_err(Mismatch::from).and_then(|raw| value(types, field, raw, strings, depth, budget));
        checked.map_err(|mismatch| mismatch.within(&field.name))?;
        if field.label == Label::Required {
            present.push(number);
        }
    }
    present.sort_unstable();
    let missing = message.required.iter().find(|number| present.binary_search(number).is_err());
    match missing.and_then(|number| message.field(*number)) {
        Some(field) => Err(Mismatch::from("it is required, but missing").within(&field.name)),
        None => Ok(()),
    }
}

fn value(
    types: &Types,
    field: &FieldType,
    raw: Raw<'_>,
    strings: Strings,
    depth: usize,
    budget: &mut Budget,
) -> Result<(), Mismatch> {
    let mut count = 0;
    field.unpack(raw, |_| count += 1)?;
    budget.spend(count)?;
    if let Some(message) = types.message_of(field) {
        return validate(types, message, raw.bytes(), strings, depth, budget);
    }
    let needs_utf8 = field.kind == Type::String && field.is_proto3 && strings == Strings::Utf8;
    if needs_utf8 && str::from_utf8(raw.bytes()).is_err() {
        return Err("the string is not UTF-8".into());
    }
    Ok(())
}

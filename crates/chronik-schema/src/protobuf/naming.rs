//! Names the message of a decoded payload, if its file has several.

use super::types::{MessageType, Types};
use super::well_known::WellKnown;
use super::wire::Raw;
use super::{decode, encode};
use crate::json::{Json, quote};
use crate::limits::Budget;

/// The member of a JSON object that names its message, as in the JSON form of `google.protobuf.Any`.
pub(super) const TYPE_MEMBER: &str = "@type";
/// The other messages with the same field names that are tried. If there are more, the fields count as ambiguous.
const RIVALS_MAX: usize = 16;

/// The message of a payload whose Protobuf file has several.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The full name.
    pub name: String,
    /// Whether another message prints the same JSON, or the file's first message accepts it.
    pub is_ambiguous: bool,
}

impl Message {
    /// Adds the message's name to its decoded JSON, if that is ambiguous. The encoder reads the name.
    pub fn label(&self, text: String) -> String {
        match text.strip_prefix('{').filter(|_| self.is_ambiguous) {
            Some(rest) => [self.label_start().as_str(), if rest == "}" { "" } else { "," }, rest].concat(),
            None => text,
        }
    }

    /// The JSON that [`Self::label`] was given.
    pub fn without_label(&self, text: &str) -> String {
        let rest = text.strip_prefix(self.label_start().as_str()).filter(|_| self.is_ambiguous);
        rest.map_or_else(|| text.to_owned(), |rest| ["{", rest.trim_start_matches(',')].concat())
    }

    fn label_start(&self) -> String {
        format!("{{{}:{}", quote(TYPE_MEMBER), quote(&self.name))
    }
}

/// Returns `None` if the file has only this message.
pub(super) fn describe(types: &Types, message: &MessageType, text: &str) -> Option<Message> {
    let (mut all, mut pending) = (Vec::new(), vec![&types.top]);
    while let Some(nested) = pending.pop() {
        for found in nested.ordinary.iter().map(|index| &types.messages[*index]) {
            pending.push(&found.nested);
            all.push(found);
        }
    }
    if all.len() < 2 {
        return None;
    }
    // A well-known type has a JSON form of its own, to which no member can be added.
    let value = Json::parse(text).ok().filter(|_| WellKnown::of(message).is_none());
    let is_ambiguous = value.is_some_and(|value| has_rival(types, &all, message, text, &value));
    Some(Message { name: message.name.clone(), is_ambiguous })
}

fn has_rival(types: &Types, all: &[&MessageType], message: &MessageType, text: &str, value: &Json) -> bool {
    let members = value.as_object().unwrap_or_default();
    let has_fields = |other: &MessageType| {
        members.iter().all(|(name, _)| name == decode::RAW_MEMBER || other.field_named(name).is_some())
    };
    let accepts = |is_first: bool, other: &MessageType| {
        encode::encode(types, other, value, 0).is_ok_and(|payload| {
            let budget = &mut Budget::for_payload(payload.len());
            is_first
                || decode::decode(types, other, &[Raw::Bytes(&payload)], budget)
                    .is_ok_and(|printed| printed == text)
        })
    };
    let others = all.iter().copied().enumerate().filter(|(_, other)| other.name != message.name);
    // Another message always prints its fields that have no presence.
    let mut rivals =
        others.filter(|&(at, other)| (at == 0 || other.implicit.len() <= members.len()) && has_fields(other));
    rivals.by_ref().take(RIVALS_MAX).any(|(at, other)| accepts(at == 0, other)) || rivals.next().is_some()
}

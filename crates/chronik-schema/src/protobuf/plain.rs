//! The types of a schema, for reading plain JSON.

use super::ProtobufSchema;
use super::encode::{self, Encoder};
use super::naming::TYPE_MEMBER;
use super::typed::{Decoder, parts_of};
use super::types::{FieldType, MessageType, Types};
use super::validate::Mismatch;
use super::wire::{self, Raw};
use crate::json::Json;
use crate::typed::Part;
use crate::typed::plain::{self, Node};
use crate::value::Builder;
use crate::{Budget, PayloadError, Value};

/// A message, or one of its fields.
#[derive(Clone, Copy)]
struct ProtobufNode<'s> {
    types: &'s Types,
    message: &'s MessageType,
    field: Option<&'s FieldType>,
    /// Whether it is one item of a repeated field, or the value of a map's entry.
    is_item: bool,
}

impl ProtobufSchema {
    /// The position of the message that JSON names, or else of the first. This removes that name.
    pub(crate) fn plain_root(&self, json: &mut Json) -> Result<usize, PayloadError> {
        let (_, message) = self.find(json.get(TYPE_MEMBER).and_then(Json::as_str))?;
        if let Json::Object(members) = json {
            members.retain(|(name, _)| name != TYPE_MEMBER);
        }
        Ok(self.types.messages.element_offset(message).unwrap_or_default())
    }

    pub(crate) fn plain_value(
        &self,
        root: usize,
        part: Part<'_>,
        json: &Json,
        budget: &mut Budget,
        out: &mut Builder,
    ) -> Result<Value<'static>, PayloadError> {
        let message = &self.types.messages[root];
        let root = ProtobufNode { types: &self.types, message, field: None, is_item: false };
        plain::value(root, part, json, budget, out)
    }
}

impl ProtobufNode<'_> {
    fn convert(
        self,
        part: Part<'_>,
        json: Option<&Json>,
        decoder: &mut Decoder<'_>,
    ) -> Result<Value<'static>, Mismatch> {
        let (encoder, json) = (Encoder { types: self.types, depth: 1 }, json.unwrap_or(&Json::Null));
        let Some(field) = self.field else {
            let bytes = encode::encode(self.types, self.message, json, 0)?;
            return decoder.message(self.message, part, &[Raw::Bytes(&bytes)]).map(Value::into_owned);
        };
        let mut bytes = Vec::new();
        if self.is_item {
            encoder.value(field, json, |raw| wire::put(field.number, raw, &mut bytes))?;
        } else {
            bytes = encoder.fields(self.message, [(&*field.name, json)])?;
        }
        let fields = self.message.gather(&[Raw::Bytes(&bytes)])?;
        let value = match parts_of(&fields, field) {
            parts if self.is_item => decoder.single(field, part, parts),
            [] if !field.is_implicit() => Ok(Value::Null),
            parts => decoder.field(field, part, parts),
        };
        value.map(Value::into_owned)
    }

    fn is_repeated(self) -> bool {
        !self.is_item && self.field.is_some_and(FieldType::is_repeated)
    }
}

impl Node for ProtobufNode<'_> {
    fn exact(
        self,
        part: Part<'_>,
        json: Option<&Json>,
        budget: &mut Budget,
        out: &mut Builder,
    ) -> Result<Value<'static>, PayloadError> {
        self.convert(part, json, &mut Decoder { types: self.types, budget, out })
            .map_err(|mismatch| mismatch.into_error(self.message))
    }

    fn open(self, json: &Json) -> Option<(Self, usize, &Json)> {
        let node = match self.field.filter(|_| !self.is_repeated()) {
            Some(field) => {
                Self { message: self.types.message_of(field)?, field: None, is_item: false, ..self }
            }
            None => self,
        };
        Some((node, 0, json))
    }

    fn position(self, name: &str) -> Option<usize> {
        self.message.by_name.get(name).copied()
    }

    fn child(self, at: usize) -> Option<Self> {
        let Some(field) = self.field else {
            return self.message.fields.get(at).map(|field| Self { field: Some(field), ..self });
        };
        Some(match self.types.map_of(field) {
            Some([_, value]) => {
                Self { message: self.types.message_of(field)?, field: Some(value), is_item: true, ..self }
            }
            None => Self { is_item: true, ..self },
        })
    }
}

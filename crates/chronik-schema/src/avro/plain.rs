//! The types of a schema, for reading plain JSON.

use super::model::{Field, Kind, TypeId, Types};
use super::{AvroSchema, encode, typed};
use crate::json::Json;
use crate::typed::Part;
use crate::typed::plain::{self, Node};
use crate::value::Builder;
use crate::{Budget, PayloadError, Value};

#[derive(Clone, Copy)]
struct AvroNode<'s> {
    types: &'s Types,
    id: TypeId,
    field: Option<&'s Field>,
}

impl AvroSchema {
    pub(crate) fn plain_value(
        &self,
        part: Part<'_>,
        json: &Json,
        out: &mut Builder,
    ) -> Result<Value<'static>, PayloadError> {
        let root = AvroNode { types: &self.types, id: self.root, field: None };
        plain::value(root, part, json, &mut encode::budget(self, json), out)
    }
}

impl Node for AvroNode<'_> {
    fn exact(
        self,
        part: Part<'_>,
        json: Option<&Json>,
        budget: &mut Budget,
        out: &mut Builder,
    ) -> Result<Value<'static>, PayloadError> {
        let Some(given) = json.or_else(|| self.field?.default.as_ref()) else { return Ok(Value::Null) };
        let bytes = encode::part(self.types, self.id, given, json.is_none(), budget)?;
        typed::value(self.types, self.id, part, &bytes, &mut Budget::for_payload(bytes.len()), out)
            .map(Value::into_owned)
    }

    fn open(self, json: &Json) -> Option<(Self, usize, &Json)> {
        let fits = |id: TypeId, json: &Json| {
            matches!(
                (&self.types[id].kind, json),
                (Kind::Record(_) | Kind::Map(_), Json::Object(_)) | (Kind::Array(_), Json::Array(_))
            )
        };
        let Kind::Union(branches) = &self.types[self.id].kind else {
            return fits(self.id, json).then_some((self, 0, json));
        };
        let branches = || typed::without_null(self.types, branches).map(|id| Self { id, ..self }).enumerate();
        // Avro's JSON encoding names the branch.
        if let Some([(label, inner)]) = json.as_object()
            && let Some((at, node)) = branches().find(|(_, it)| self.types[it.id].label() == *label)
            && fits(node.id, inner)
            && node.position(label).is_none()
        {
            return Some((node, at, inner));
        }
        let mut fitting = branches().filter(|(_, it)| fits(it.id, json));
        fitting.next().filter(|_| fitting.next().is_none()).map(|(at, node)| (node, at, json))
    }

    fn position(self, name: &str) -> Option<usize> {
        let Kind::Record(record) = &self.types[self.id].kind else { return None };
        record.positions.get(name).copied()
    }

    fn child(self, at: usize) -> Option<Self> {
        let kind = &self.types[self.id].kind;
        if let Kind::Array(id) | Kind::Map(id) = *kind {
            return Some(Self { id, field: None, ..self });
        }
        let Kind::Record(record) = kind else { return None };
        record.fields.get(at).map(|field| Self { id: field.type_id, field: Some(field), ..self })
    }
}

//! Reads plain JSON with an Avro or Protobuf schema.
//!
//! What the schema's encoder accepts gets the value of its binary encoding. The rest is read as under a JSON Schema: undeclared
//! members are kept as extra data, and a part that does not fit becomes null.

use super::faults::Step;
use super::{Encoding, Leaf, Part};
use crate::json::{Json, quote};
use crate::json_schema::typed::scalar;
use crate::shape::{Members, Scalar, Shape};
use crate::text::shorten;
use crate::value::Builder;
use crate::{Budget, PayloadError, Value};

/// A type in a schema.
pub(crate) trait Node: Copy {
    /// The value of JSON that matches this type completely, or the default of a field for `None`.
    fn exact(
        self,
        part: Part<'_>,
        json: Option<&Json>,
        budget: &mut Budget,
        out: &mut Builder,
    ) -> Result<Value<'static>, PayloadError>;

    /// The struct, list or map that an object or an array stands for, its position in a union, and its JSON.
    fn open(self, json: &Json) -> Option<(Self, usize, &Json)>;

    /// The position of a struct's field.
    fn position(self, name: &str) -> Option<usize>;

    /// The field of a struct at this position, or the item of a list or a map.
    fn child(self, at: usize) -> Option<Self>;
}

/// Fails if the JSON is of another kind than the root, or exceeds a limit.
pub(crate) fn value(
    root: impl Node,
    part: Part<'_>,
    json: &Json,
    budget: &mut Budget,
    out: &mut Builder,
) -> Result<Value<'static>, PayloadError> {
    root.exact(part, Some(json), budget, out)
        .or_else(|error| Reader { budget, out }.parts(root, part, json).map_err(PayloadError)?.ok_or(error))
}

struct Reader<'a> {
    budget: &'a mut Budget,
    out: &'a mut Builder,
}

impl Reader<'_> {
    /// The shape bounds the depth.
    fn nested(
        &mut self,
        step: Step<'_>,
        node: Option<impl Node>,
        part: Part<'_>,
        json: Option<&Json>,
    ) -> Result<Value<'static>, String> {
        self.budget.spend(1).map_err(|cause| PayloadError::from(cause).0)?;
        let (Some(node), start) = (node, self.out.mark()) else { return Ok(Value::Null) };
        let value = match (node.exact(part, json, self.budget, self.out), json) {
            (Ok(value), _) => value,
            (Err(_), None | Some(Json::Null)) => Value::Null,
            (Err(_), Some(json)) => {
                self.parts(node, part, json)?.map_or_else(|| self.leaf(part, json), Ok)?
            }
        };
        self.out.nest(start, step).map(|()| value)
    }

    fn leaf(&mut self, part: Part<'_>, json: &Json) -> Result<Value<'static>, String> {
        let text = json.to_string();
        // Each format has its own text for bytes.
        let fit = match (part.shape, part.encoding()) {
            (Shape::Scalar(kind), Encoding::Plain) if *kind != Scalar::Binary => {
                scalar(Leaf(*kind, Encoding::Plain), &text).map(Value::into_owned)
            }
            _ => Err("of the declared type"),
        };
        self.out.fit(fit, || shorten(&text))
    }

    /// Reads each part by itself. `None` unless this is an object or an array that the type can stand for.
    fn parts(
        &mut self,
        node: impl Node,
        part: Part<'_>,
        json: &Json,
    ) -> Result<Option<Value<'static>>, String> {
        if let Some(list) = part.entries() {
            return Ok(self.parts(node, list, json)?.map(|list| self.out.map_of(list)));
        }
        let Some((node, branch, json)) = node.open(json) else { return Ok(None) };
        Ok(Some(match (part.shape, json) {
            (Shape::Union(members), _) => {
                let part = part.member(branch, &members.all[branch].shape);
                let Some(value) = self.parts(node, part, json)? else { return Ok(None) };
                self.out.union(members.all.len(), branch, value)?
            }
            (Shape::Struct(members), Json::Object(given)) => self.object(node, part, members, given)?,
            (Shape::List(shape), Json::Array(items)) => {
                self.out.add_values(items.len())?;
                let read = |(index, json)| {
                    self.nested(Step::Index(index), node.child(0), part.item(shape), Some(json))
                };
                Value::List(items.iter().enumerate().map(read).collect::<Result<_, _>>()?)
            }
            (Shape::Map(kind, shape), Json::Object(given)) => {
                self.out.add_values(2 * given.len())?;
                let mut entries = Vec::new();
                for (name, json) in given {
                    let key = scalar(Leaf(*kind, Encoding::Plain), &quote(name)).map(Value::into_owned);
                    let key = self.out.fit(key, || format!("the key {}", shorten(&quote(name))))?;
                    if key != Value::Null {
                        entries.push((
                            key,
                            self.nested(Step::Name(name), node.child(0), part.item(shape), Some(json))?,
                        ));
                    }
                }
                Value::map(entries)
            }
            _ => return Ok(None),
        }))
    }

    fn object(
        &mut self,
        node: impl Node,
        part: Part<'_>,
        members: &Members,
        given: &[(String, Json)],
    ) -> Result<Value<'static>, String> {
        let (mut values, mut found) = (self.out.nulls(members.all.len())?, vec![None; members.all.len()]);
        for (name, json) in given {
            match node.position(name).and_then(|at| found.get_mut(at)) {
                Some(slot @ None) => *slot = Some(json),
                Some(Some(_)) | None => self.out.add_extra(name, &json.to_string())?,
            }
        }
        for (at, (member, json)) in members.all.iter().zip(found).enumerate() {
            values[at] =
                self.nested(Step::Name(&member.name), node.child(at), part.member(at, &member.shape), json)?;
        }
        Ok(Value::Struct(values))
    }
}

//! JSON Schema, drafts 4 to 2020-12.
//!
//! A schema and its imports become one [`Graph`], in which references are edges and the drafts no longer differ.
//! Comparison and validation both walk that graph.

mod compare;
mod graph;
mod keywords;
mod parse;
mod pattern;
mod selector;
mod shape;
mod stack;
#[cfg(test)]
mod tests;
pub(crate) mod typed;
mod validate;
mod values;

use self::graph::Graph;
use crate::comparison::{Comparison, Policy};
use crate::error::{PayloadError, SchemaError};
use crate::json::Json;
use crate::limits::{self, Budget, BudgetExceeded};
use crate::schema::{Import, Strictness};
use crate::text;

/// A parsed JSON Schema.
#[derive(Debug)]
pub(crate) struct JsonSchema {
    canonical: String,
    title: Option<String>,
    graph: Graph,
}

impl JsonSchema {
    pub(crate) fn parse(
        text: &str,
        imports: &[Import<'_>],
        strictness: Strictness,
    ) -> Result<Self, SchemaError> {
        limits::check_text(text)?;
        limits::check_imports(imports)?;
        let root = Json::parse(text).map_err(|cause| SchemaError(format!("it is not JSON: {cause}")))?;
        let mut documents = Vec::new();
        for Import { name, text } in imports {
            match Json::parse(text) {
                Ok(document) => documents.push((*name, document)),
                Err(_) if strictness == Strictness::Stored => {}
                Err(cause) => {
                    return Err(SchemaError(format!(
                        "the reference {} is not JSON: {cause}",
                        text::excerpt(name)
                    )));
                }
            }
        }
        Ok(Self {
            graph: parse::parse(&root, &documents, strictness)?,
            title: root.get("title").and_then(Json::as_str).map(str::to_owned),
            canonical: root.to_string(),
        })
    }

    pub(crate) fn canonical(&self) -> String {
        self.canonical.clone()
    }

    pub(crate) fn normalized(&self) -> String {
        let Ok(mut root) = Json::parse(&self.canonical) else { return self.canonical() };
        sort_members(&mut root);
        root.to_string()
    }

    pub(crate) fn can_read(
        &self,
        writer: &Self,
        policy: Policy,
        budget: &mut Budget,
    ) -> Result<Comparison, BudgetExceeded> {
        compare::compare(&self.graph, &writer.graph, policy, budget)
    }

    pub(crate) fn record_name(&self) -> Option<String> {
        self.title.clone()
    }

    pub(crate) fn validate(&self, payload: &[u8], budget: &mut Budget) -> Result<(), PayloadError> {
        let text = utf8(payload)?;
        let value = serde_json::from_str(text.strip_prefix('\u{feff}').unwrap_or(text)).map_err(not_json)?;
        validate::validate(&self.graph, &value, budget)
    }

    pub(crate) fn decode(payload: &[u8]) -> Result<String, PayloadError> {
        let mut text = String::with_capacity(payload.len());
        // JSON allows some control characters in strings, which terminals would act on.
        for found in Json::parse(utf8(payload)?).map_err(not_json)?.to_string().chars() {
            if found.is_control() {
                let escape = format!("\\u{:04x}", u32::from(found));
                text.push_str(&escape);
            } else {
                text.push(found);
            }
        }
        Ok(text)
    }

    pub(crate) fn encode(&self, value: &Json) -> Result<Vec<u8>, PayloadError> {
        let payload = value.to_string().into_bytes();
        self.validate(&payload, &mut Budget::for_payload(payload.len()))?;
        Ok(payload)
    }
}

fn utf8(payload: &[u8]) -> Result<&str, PayloadError> {
    str::from_utf8(payload).map_err(not_json)
}

fn not_json(cause: impl std::fmt::Display) -> PayloadError {
    PayloadError(format!("the payload is not JSON: {cause}"))
}

/// Sorts members in the order of Java's strings, so that the GUID is the same as in Confluent's registry.
fn sort_members(value: &mut Json) {
    match value {
        Json::Array(items) => items.iter_mut().for_each(sort_members),
        Json::Object(members) => {
            members.sort_by(|(left, _), (right, _)| left.encode_utf16().cmp(right.encode_utf16()));
            for (_, member) in members {
                sort_members(member);
            }
        }
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::String(_) => {}
    }
}

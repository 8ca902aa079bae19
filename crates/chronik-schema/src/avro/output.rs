//! Prints decoded values as readable JSON.

use super::decimal::Unscaled;
use super::decode::{Event, Visitor};
use super::encode::needs_name;
use super::logical::Logical;
use super::model::{Kind, TypeId, Types};
use super::text::{non_finite_name, push, push_quoted};
use crate::json::quote;
use crate::limits::OUTPUT_BYTES_MAX;
use crate::{Budget, Guid};

/// The member that wraps a decimal with more digits than its precision. The encoder refuses such a plain number.
pub(super) const OVERSIZED_DECIMAL: &str = "decimal";
/// The member that wraps the bytes of a decimal or a UUID. The encoder takes no plain string as their bytes.
pub(super) const RAW_BYTES: &str = "bytes";
/// The steps for finding out which values of unions are ambiguous. Afterwards, all of them are named.
const NAMING_STEPS: u64 = 50_000_000;

pub(super) struct JsonOutput<'a> {
    types: &'a Types,
    text: String,
    needs_comma: bool,
    /// Where the value of each open union starts.
    union_starts: Vec<usize>,
    naming: Budget,
}

impl<'a> JsonOutput<'a> {
    pub(super) const fn new(types: &'a Types) -> Self {
        let naming = Budget::new(NAMING_STEPS);
        Self { types, text: String::new(), needs_comma: false, union_starts: Vec::new(), naming }
    }

    pub(super) fn take_text(&mut self) -> String {
        self.needs_comma = false;
        self.union_starts.clear();
        std::mem::take(&mut self.text)
    }

    /// Stops just beyond the limit. Escaping all control characters makes the text safe for terminals.
    fn string(&mut self, text: impl Iterator<Item = char>, is_escaped: impl Fn(char) -> bool) {
        let allowed = OUTPUT_BYTES_MAX.saturating_sub(self.text.len());
        push_quoted(&mut self.text, text.take(allowed), is_escaped);
    }

    fn floating(&mut self, number: f64, shortest: impl std::fmt::Debug) {
        match non_finite_name(number) {
            Some(name) => push(&mut self.text, format_args!("\"{name}\"")),
            None => push(&mut self.text, format_args!("{shortest:?}")),
        }
    }

    fn bytes(&mut self, bytes: &[u8], logical: Option<Logical>) {
        if let Some(Logical::Decimal(decimal)) = logical
            && let Some(unscaled) = Unscaled::from_bytes(bytes)
        {
            let digits = unscaled.to_text(decimal.scale);
            if unscaled.precision() <= decimal.precision {
                self.text.push_str(&digits);
            } else {
                push(&mut self.text, format_args!("{{\"{OVERSIZED_DECIMAL}\":{digits}}}"));
            }
        } else if let (Some(Logical::Uuid), Ok(uuid)) = (logical, bytes.try_into()) {
            push(&mut self.text, format_args!("\"{}\"", Guid(uuid)));
        } else {
            let start = self.text.len();
            // As in Avro's JSON encoding, each character is one byte.
            self.string(bytes.iter().copied().map(char::from), |found| '~' < found);
            if logical.is_some() {
                self.wrap(start, RAW_BYTES);
            }
        }
    }

    /// Names the branch of a union, as Avro's JSON encoding does, unless its value alone identifies it.
    fn end_union(&mut self, id: TypeId, position: usize) {
        let (types, start) = (self.types, self.union_starts.pop().unwrap_or_default());
        let Kind::Union(branches) = &types[id].kind else { return };
        let is_null = |branch: &TypeId| matches!(types[*branch].kind, Kind::Null);
        let has_rival = 2 < branches.len() || (branches.len() == 2 && !branches.iter().any(is_null));
        if has_rival
            && !is_null(&branches[position])
            && needs_name(types, id, position, &self.text[start..], &mut self.naming)
        {
            self.wrap(start, &types[branches[position]].label());
        }
    }

    /// Makes the text from `start` the only member of an object.
    fn wrap(&mut self, start: usize, name: &str) {
        self.text.insert_str(start, &format!("{{{}:", quote(name)));
        self.text.push('}');
    }
}

impl Visitor for JsonOutput<'_> {
    fn visit(&mut self, event: Event<'_>) {
        if self.needs_comma && !matches!(event, Event::EndArray | Event::EndObject | Event::EndUnion(..)) {
            self.text.push(',');
        }
        self.needs_comma =
            !matches!(event, Event::StartArray | Event::StartObject | Event::Key(_) | Event::StartUnion);
        match event {
            Event::Null => self.text.push_str("null"),
            Event::Boolean(value) => push(&mut self.text, value),
            Event::Integer(number, of) => {
                if let Some(Logical::Time(time)) = of.logical
                    && let Some(text) = time.to_text(number)
                {
                    push(&mut self.text, format_args!("\"{text}\""));
                } else {
                    push(&mut self.text, number);
                }
            }
            Event::Float(number) => self.floating(number.into(), number),
            Event::Double(number) => self.floating(number, number),
            Event::Bytes(bytes, of) => self.bytes(bytes, of.logical),
            Event::Text(text) => self.string(text.chars(), char::is_control),
            Event::StartArray => self.text.push('['),
            Event::EndArray => self.text.push(']'),
            Event::StartObject => self.text.push('{'),
            Event::Key(name) => {
                self.string(name.chars(), char::is_control);
                self.text.push(':');
            }
            Event::EndObject => self.text.push('}'),
            Event::StartUnion => self.union_starts.push(self.text.len()),
            Event::EndUnion(id, position) => self.end_union(id, position),
        }
    }

    fn is_full(&self) -> bool {
        OUTPUT_BYTES_MAX < self.text.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Strictness;
    use crate::avro::AvroSchema;
    use crate::avro::decode::decode;

    /// Case 27.
    #[test]
    fn output_beyond_the_limit_is_refused() {
        let schema = AvroSchema::parse(r#"{"type":"array","items":"null"}"#, &[], Strictness::New).unwrap();
        let mut output =
            JsonOutput { text: " ".repeat(OUTPUT_BYTES_MAX - 10), ..JsonOutput::new(&schema.types) };
        let error = decode(&schema, &[20, 0], &mut Budget::new(100), &mut output).unwrap_err();
        assert!(error.0.contains("the JSON text exceeds the limit"), "{error}");
    }
}

//! Seeded properties of generated schemas and documents.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Map, Value, json};

use super::{DRAFT_2020, JsonSchema, compare, parse, validate};
use crate::json::Json;
use crate::{Budget, Comparison, Policy, Strictness};

const NAMES: [&str; 3] = ["a", "ab", "c"];
const TYPES: [&str; 7] = ["object", "array", "string", "integer", "number", "null", "boolean"];

/// The choices that make a schema or a document. Changing one gives a similar schema.
struct Choices<'a> {
    rest: std::slice::Iter<'a, u8>,
    /// Whether to leave out the keywords for which Confluent's rules accept more than a subset.
    is_exact: bool,
}

impl Choices<'_> {
    fn below(&mut self, count: usize) -> usize {
        self.rest.next().map_or(0, |choice| usize::from(*choice) % count)
    }

    fn pick(&mut self, options: &[&'static str]) -> &'static str {
        options[self.below(options.len())]
    }

    fn document(&mut self, depth: usize) -> Value {
        match self.below(if depth == 0 { 5 } else { 10 }) {
            0 => Value::Null,
            1 => json!(self.below(5)),
            2 => json!([0.5, 2.0, 2.5][self.below(3)]),
            3 => json!(self.pick(&["", "a", "ab", "cab"])),
            4 => json!(true),
            5 | 6 => (0..self.below(4)).map(|_| self.document(depth - 1)).collect(),
            _ => (0..self.below(4)).map(|_| (self.pick(&NAMES), self.document(depth - 1))).collect(),
        }
    }

    fn schema(&mut self, depth: usize) -> Value {
        if self.below(8) == 7 {
            return json!(self.below(3) != 0);
        }
        let mut schema: Map<_, _> = (0..self.below(4)).map(|_| self.keyword(depth)).collect();
        if self.is_exact || self.below(2) == 0 {
            let (first, second) = (self.pick(&TYPES), self.pick(&TYPES));
            schema.insert(
                "type".to_owned(),
                if first < second { json!([first, second]) } else { json!(first) },
            );
        }
        schema.into()
    }

    /// The schema of a member or an item, which may be the whole schema again.
    fn child(&mut self, depth: usize) -> Value {
        if self.below(8) == 7 { json!({"$ref": "#"}) } else { self.schema(depth - 1) }
    }

    fn keyword(&mut self, depth: usize) -> (String, Value) {
        let counts = ["maxLength", "minLength", "maxItems", "minItems", "maxProperties", "minProperties"];
        let limits = ["maximum", "minimum", "exclusiveMaximum", "exclusiveMinimum", "multipleOf"];
        let (keyword, value) = match self.below(if depth == 0 { 7 } else { 24 }) {
            0 => (self.pick(&counts), json!(self.below(3))),
            1 => (self.pick(&limits), json!(1 + self.below(4))),
            2 => ("pattern", json!(self.pick(&["^a", "b$"]))),
            3 => ("enum", json!([self.document(1), "other"])),
            4 => ("required", json!([self.pick(&NAMES)])),
            5 => ("dependentRequired", json!({self.pick(&NAMES): [self.pick(&NAMES)]})),
            6 => ("uniqueItems", json!(true)),
            7 | 8 => {
                ("properties", (0..=self.below(2)).map(|_| (self.pick(&NAMES), self.child(depth))).collect())
            }
            9 => ("patternProperties", json!({self.pick(&["^a", "^c"]): self.child(depth)})),
            10 => (self.pick(&["additionalProperties", "items"]), self.child(depth)),
            11 => ("prefixItems", (0..=self.below(2)).map(|_| self.child(depth)).collect()),
            12 => ("dependentSchemas", json!({self.pick(&NAMES): self.schema(depth - 1)})),
            13 => ("not", self.schema(depth - 1)),
            14 | 15 => (
                self.pick(&["anyOf", "allOf"]),
                (0..=self.below(3)).map(|_| self.schema(depth - 1)).collect(),
            ),
            16 => (
                if self.is_exact { "anyOf" } else { "oneOf" },
                (0..=self.below(3)).map(|_| self.schema(depth - 1)).collect(),
            ),
            17 | 18 => (self.pick(&["if", "if", "then", "else"]), self.schema(depth - 1)),
            19 => (self.pick(&["contains", "propertyNames"]), self.child(depth)),
            20 if self.is_exact => {
                (self.pick(&["minContains", "maxContains", "const"]), json!(self.below(3)))
            }
            20 => (self.pick(&["minContains", "maxContains", "const", "default"]), json!(self.below(3))),
            _ => (
                self.pick(&["unevaluatedProperties", "unevaluatedItems"]),
                json!({"type": self.pick(&TYPES)}),
            ),
        };
        (keyword.to_owned(), value)
    }
}

fn schema(choices: &[u8], is_exact: bool) -> Value {
    let mut schema = Choices { rest: choices.iter(), is_exact }.schema(3);
    if let Some(keywords) = schema.as_object_mut() {
        keywords.insert("$schema".to_owned(), DRAFT_2020.into());
    }
    schema
}

fn documents(choices: &[u8]) -> Vec<Value> {
    let mut choices = Choices { rest: choices.iter(), is_exact: false };
    (0..40).map(|_| choices.document(2)).collect()
}

fn choices(count: usize) -> impl Strategy<Value = Vec<u8>> {
    // Bytes from one seed are much cheaper to generate than a strategy for each of them.
    any::<u64>().prop_map(move |seed| {
        let next = |state: &u64| Some(state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
        std::iter::successors(Some(seed), next).take(count).map(|state| state.to_be_bytes()[0]).collect()
    })
}

fn config() -> ProptestConfig {
    ProptestConfig { rng_seed: RngSeed::Fixed(58), failure_persistence: None, ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn schema_reads_its_own_printed_forms(choices in choices(100)) {
        let parsed = parse(&schema(&choices, false));
        for text in [parsed.canonical(), parsed.normalized()] {
            let again = JsonSchema::parse(&text, &[], Strictness::New).unwrap();
            prop_assert_eq!((again.canonical(), again.normalized()), (text.clone(), parsed.normalized()));
            prop_assert_eq!(compare(&again, &parsed, Policy::Strict), Comparison::default(), "{}", text);
        }
    }

    #[test]
    fn verdicts_on_payloads_match_the_complete_validator(choices in choices(100), samples in choices(300)) {
        let schema = schema(&choices, false);
        let (parsed, reference) = (parse(&schema), jsonschema::options().offline().build(&schema).unwrap());
        for document in documents(&samples) {
            let encoded = parsed.encode(&Json::parse(&document.to_string()).unwrap());
            prop_assert_eq!(encoded.is_ok(), reference.is_valid(&document), "{} {}", schema, document);
            if let Ok(payload) = encoded {
                prop_assert_eq!(JsonSchema::decode(&payload).unwrap(), document.to_string());
            }
        }
    }

    #[test]
    fn decoded_payload_encodes_to_the_same_text(choices in choices(100), samples in choices(300)) {
        let parsed = parse(&schema(&choices, false));
        for document in documents(&samples) {
            // These spellings change in a float, or on a terminal.
            let text = document.to_string().replace("2.5", "2.50").replace('4', "123456789012345678901");
            let text = text.replace("cab", "c\u{9b}é\\n");
            if parsed.validate(text.as_bytes(), &mut Budget::for_payload(text.len())).is_ok() {
                let decoded = Json::parse(&JsonSchema::decode(text.as_bytes()).unwrap()).unwrap();
                prop_assert_eq!(parsed.encode(&decoded), Ok(text.into_bytes()));
            }
        }
    }

    #[test]
    fn compatible_reader_accepts_the_writers_documents(
        choices in choices(100),
        changes in vec((0..24_usize, any::<u8>()), 6),
        samples in choices(300),
    ) {
        let (old, documents) = (schema(&choices, true), documents(&samples));
        for (at, choice) in changes {
            let mut choices = choices.clone();
            choices[at] = choice;
            let new = schema(&choices, true);
            for (reader, writer) in [(&old, &new), (&new, &old)].into_iter().filter(|_| old != new) {
                let (reads, writes) = (parse(reader), parse(writer));
                if compare(&reads, &writes, Policy::Strict).is_compatible() {
                    let is_lost = |it: &&Value| validate(&writes, it).is_ok() && validate(&reads, it).is_err();
                    prop_assert_eq!(documents.iter().find(is_lost), None, "{} reads {}", reader, writer);
                }
            }
        }
    }

    #[test]
    fn damaged_schema_is_refused_or_usable(
        choices in choices(100),
        damage in vec((any::<usize>(), prop::sample::select(&b"0-\"#/~a({}[],\\"[..])), 1..3),
    ) {
        let original = schema(&choices, false);
        let mut text = original.to_string().into_bytes();
        for (at, byte) in damage {
            let at = at % text.len();
            text[at] = byte;
        }
        let parse_as = |strictness| JsonSchema::parse(str::from_utf8(&text).unwrap(), &[], strictness);
        let (stored, new) = (parse_as(Strictness::Stored), parse_as(Strictness::New));
        prop_assert!(stored.is_ok() || new.is_err());
        let validated = parse(&original).validate(&text, &mut Budget::for_payload(text.len()));
        prop_assert!(stored.is_ok() || validated.is_err());
        if let Ok(stored) = stored {
            prop_assert!(compare(&stored, &stored, Policy::Strict).is_compatible());
            prop_assert!(stored.can_read(&parse(&original), Policy::Lenient, &mut Budget::for_comparison()).is_ok());
            prop_assert!(validate(&stored, &original).err().is_none_or(|error| !error.is_empty()));
        }
    }
}

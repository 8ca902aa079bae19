//! A fuzz target for the three formats, Connect's envelope and the wire format, which mutates schemas, values and payloads.
//!
//! `CHRONIK_FUZZ_ITERATIONS`, `CHRONIK_FUZZ_SEED` and `CHRONIK_FUZZ_FORMAT` select the run. Without them, it is short.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::typed::tests::check;
use crate::{Budget, Envelope, Format, Frame, Import, Payload, Policy, Schema, Strictness, Typing};

const DEFAULT_ITERATIONS: u64 = 300;
/// The mutants that are kept for further mutation, besides the seeds.
const CORPUS_MAX: usize = 200;
const TEXT_BYTES_MAX: usize = 4_096;
const PAYLOADS_PER_SCHEMA: usize = 4;

struct Seeds {
    import: Import<'static>,
    /// Schemas, each with a valid value.
    examples: &'static [(&'static str, &'static str)],
}

const AVRO: Seeds = Seeds {
    import: Import { name: "n.Id", text: r#"{"type":"fixed","name":"n.Id","size":16,"logicalType":"uuid"}"# },
    examples: &[
        (
            r#"{"type":"record","name":"A","namespace":"n","aliases":["B"],"doc":"d","fields":[
            {"name":"id","type":"Id"},{"name":"next","type":["null","A"],"default":null,"aliases":["n"]},
            {"name":"e","type":{"type":"enum","name":"m.E","symbols":["X","Y"],"default":"X"},"default":"Y"},
            {"name":"f","type":"float","default":1.5e3,"order":"ignore","x":{"b":1,"a":[2.0]}}]}"#,
            r#"{"id":"095d71cf-1255-6b9d-5e33-0ad575b3df5d","next":{"id":{"bytes":"0123456789abcdef"}}}"#,
        ),
        (
            r#"{"type":"map","values":{"type":"array","items":["double","string","boolean",
            {"type":"bytes","logicalType":"decimal","precision":6,"scale":2},
            {"type":"long","logicalType":"timestamp-micros"},{"type":"int","logicalType":"date"}]}}"#,
            r#"{"a":[0.5,"é",true,-12.34,{"long":1700000000000000},{"int":"2026-01-31"}],"b":[]}"#,
        ),
        (
            r#"/* c */ ["L",{"type":"error","name":"R","fields":[{"name":"l","type":{"type":"record","name":"L",
            "fields":[{"name":"t","type":{"type":"int","logicalType":"time-millis"},"default":0}]},"default":{}}]}]"#,
            r#"{"l":{"t":"12:30:00.250"}}"#,
        ),
        (r#"{"type":"bytes"}"#, r#""\u0000\u00ff""#),
    ],
};

const JSON: Seeds = Seeds {
    import: Import { name: "id.json", text: r#"{"type":"integer","minimum":0}"# },
    examples: &[
        (
            r##"{"title":"A","type":"object","properties":{"id":{"$ref":"id.json"},"next":{"$ref":"#"},
            "s":{"type":["string","null"],"pattern":"^a+$","maxLength":5},"e":{"enum":["X",1.5]}},
            "required":["id"],"additionalProperties":false,"dependencies":{"s":["e"]}}"##,
            r#"{"id":1,"next":{"id":2},"s":"aa","e":"X"}"#,
        ),
        (
            r##"{"$schema":"https://json-schema.org/draft/2020-12/schema","type":"array","uniqueItems":true,
            "prefixItems":[{"const":true}],"items":{"oneOf":[{"$ref":"#/$defs/n"},{"not":{"type":"number"}}]},
            "$defs":{"n":{"allOf":[{"type":"number","multipleOf":0.5},{"exclusiveMaximum":10}]}}}"##,
            r#"[true,2.5,"a"]"#,
        ),
    ],
};

const PROTOBUF: Seeds = Seeds {
    import: Import {
        name: "id.proto",
        text: r#"syntax = "proto3"; package n; message Id { bytes id = 1; }"#,
    },
    examples: &[
        (
            r#"syntax = "proto3"; package n; import "id.proto"; import "google/protobuf/timestamp.proto";
            option java_package = "n"; // c
            message A { Id id = 1; repeated sint64 l = 2; map<string, A> m = 3; optional double d = 4;
            oneof o { string s = 5; E e = 6; } google.protobuf.Timestamp t = 7; reserved 9 to 11;
            enum E { X = 0; Y = 1 [deprecated = true]; } }"#,
            r#"{"id":{"id":"AQI="},"l":[-1,2],"m":{"k":{"s":"é"}},"d":0.5,"e":"Y","t":"2026-01-31T12:30:00Z"}"#,
        ),
        (
            r#"syntax = "proto2"; message B { required fixed32 a = 1; optional string s = 2 [default = "x\n"];
            repeated bool b = 3 [packed = true]; optional C c = 4; message C { optional float f = 1; }
            extensions 100 to max; } service S { rpc R (B) returns (stream B); }"#,
            r#"{"a":7,"b":[true,false],"c":{"f":1.5}}"#,
        ),
    ],
};

/// They are mutated along with JSON Schema.
const ENVELOPES: [&str; 2] = [
    r#"{"schema":{"type":"struct","name":"n.A","fields":[{"field":"s","type":"string","default":"EUR"},
    {"field":"d","type":"bytes","name":"org.apache.kafka.connect.data.Decimal","parameters":{"scale":"2"}},
    {"field":"t","type":"int64","name":"io.debezium.time.NanoTimestamp","default":0},
    {"field":"z","type":"string","name":"io.debezium.time.ZonedTimestamp"},
    {"field":"v","type":"struct","name":"io.debezium.data.VariableScaleDecimal","fields":[]}]},
    "payload":{"d":"BOI=","t":1,"z":"2026-01-31T12:30:00Z","v":{"scale":3,"value":"zyw="},"x":[true]}}"#,
    r#"{"payload":[[1,{"a":[0.5,"NaN",null]}],[2,{}]],"schema":{"type":"map","keys":{"type":"int16"},
    "values":{"type":"map","keys":{"type":"string"},"values":{"type":"array","items":{"type":"float"}}}}}"#,
];

/// The generator `SplitMix64`, whose sequence no library's release can change.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub(crate) fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.next() % bound as u64).unwrap()
    }

    pub(crate) fn pick<'a, T>(&mut self, options: &'a [T]) -> &'a T {
        &options[self.below(options.len())]
    }

    /// Replaces, inserts or removes a few bytes.
    pub(crate) fn mutate_bytes(&mut self, bytes: &[u8]) -> Vec<u8> {
        let any = [self.next().to_le_bytes()[0]];
        let pieces: [&[u8]; 7] =
            [&[], &[0], &[1], &[0x80], &[0xfe, 0xff, 0xff, 0xff, 0x0f], &[0xff; 10], &any];
        let start = self.below(bytes.len() + 1);
        let end = start.saturating_add(*self.pick(&[0, 1, 1, 1, 2, usize::MAX])).min(bytes.len());
        [&bytes[..start], *self.pick(&pieces), &bytes[end..]].concat()
    }

    /// Mostly replaces a word with another, which keeps the syntax valid.
    pub(crate) fn mutate_text(&mut self, text: &str, donor: &str) -> String {
        const WORDS: [&str; 10] = ["", "0", "-1", "2147483648", "1e308", "null", "é", ".", "\\u0000", "a.b"];
        let is_word = |token: &str| token.starts_with(char::is_alphanumeric);
        let (mut tokens, donated) = (tokens(text), tokens(donor));
        let words: Vec<_> = (0..tokens.len()).filter(|at| is_word(tokens[*at])).collect();
        if words.is_empty() || donated.is_empty() || self.below(10) == 0 {
            return String::from_utf8_lossy(&self.mutate_bytes(text.as_bytes())).into_owned();
        }
        let at = *self.pick(&words);
        let start = self.below(donated.len());
        match self.below(5) {
            0 => tokens[at] = *self.pick(&WORDS),
            1 => {
                let (end, taken) = ((at + self.below(12)).min(tokens.len()), self.below(12));
                tokens.splice(at..end, donated[start..].iter().copied().take(taken));
            }
            _ => {
                tokens[at] =
                    donated[start..].iter().copied().find(|token| is_word(token)).unwrap_or_default();
            }
        }
        tokens.concat()
    }
}

/// Splits a text into words and the runs between them.
fn tokens(mut text: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    while let Some(first) = text.chars().next() {
        let end = text.find(|found: char| found.is_alphanumeric() != first.is_alphanumeric());
        let (token, rest) = text.split_at(end.unwrap_or(text.len()));
        tokens.push(token);
        text = rest;
    }
    tokens
}

/// A schema's text, a value as JSON, and a framed payload. The last two may not match the schema.
#[derive(Clone, Debug)]
struct Input {
    text: String,
    value: String,
    payload: Vec<u8>,
}

struct Fuzzer {
    format: Format,
    imports: [Import<'static>; 1],
    random: Random,
}

impl Fuzzer {
    fn parse(&self, text: &str, strictness: Strictness) -> Result<Schema, crate::SchemaError> {
        Schema::parse(self.format, text, &self.imports, strictness)
    }

    /// Returns whether the schema is usable. `input` always holds the input in use.
    fn check(&mut self, input: &mut Input, parent: &Input) -> bool {
        let is_valid = self.parse(&input.text, Strictness::New).is_ok();
        let Ok(schema) = self.parse(&input.text, Strictness::Stored) else {
            assert!(!is_valid, "a new schema must also parse as a stored one");
            return false;
        };
        let strictness = if is_valid { Strictness::New } else { Strictness::Stored };
        let (canonical, normalized) = (schema.canonical(), schema.normalized());
        let printed = self.parse(&canonical, strictness).unwrap();
        assert_eq!(printed.canonical(), canonical);
        assert_eq!(self.parse(&normalized, strictness).unwrap().normalized(), normalized);
        if let Some(serialized) = schema.serialized() {
            self.parse(&serialized, Strictness::Stored).unwrap();
        }
        let original = self.parse(&parent.text, Strictness::Stored).unwrap();
        for policy in [Policy::Strict, Policy::Lenient] {
            for (reader, writer) in [(&schema, &original), (&original, &schema), (&schema, &printed)] {
                let comparison =
                    reader.can_read(writer, policy, &mut Budget::new(100_000)).unwrap_or_default();
                for found in comparison.incompatibilities {
                    assert!(!found.reason.is_empty() && !found.remedy.is_empty(), "{found:?}");
                }
            }
        }
        // An invalid Protobuf schema may repeat a field's name or lack its type, so its JSON need not encode again.
        let encodes_again = is_valid || self.format != Format::Protobuf;
        let check_payload =
            |header: Option<&[u8]>, bytes: &[u8]| check_payload(&schema, header, bytes, encodes_again);
        for _ in 0..PAYLOADS_PER_SCHEMA {
            input.value = self.random.mutate_text(&parent.value, &parent.value);
            if let Ok(payload) = schema.encode(1, None, &input.value) {
                input.payload = payload;
                assert!(check_payload(None, &input.payload), "an encoded value must be valid");
            }
            input.payload = self.random.mutate_bytes(&parent.payload);
            check_payload(None, &input.payload);
            let (header, rest) = input.payload.split_at(self.random.below(input.payload.len().min(20) + 1));
            check_payload(Some(header), rest);
        }
        true
    }
}

/// Returns whether the payload is valid.
fn check_payload(schema: &Schema, header: Option<&[u8]>, bytes: &[u8], encodes_again: bool) -> bool {
    let Ok(frame) = Frame::parse(header, bytes) else { return false };
    let name = schema.record_name(&frame);
    let is_valid = schema.validate(&frame, &mut Budget::for_payload(bytes.len())).is_ok();
    let decoded = schema.decode(&frame, &mut Budget::for_payload(bytes.len()));
    for typing in [Typing::Basic, Typing::Declared] {
        if let Ok(payload) = Payload::framed(schema, &frame)
            && let Ok(typed) = payload.typed(typing)
            && let Ok(decoded) = payload.decode(&typed)
        {
            check(&typed, &decoded);
        }
    }
    if is_valid {
        let decoded = decoded.expect("a valid payload must decode");
        let message = name.filter(|_| schema.format() == Format::Protobuf);
        let encoded = schema.encode(1, message.as_deref(), &decoded);
        assert!(encoded.is_ok() || !encodes_again, "{decoded}: {encoded:?}");
    }
    is_valid
}

fn run_envelopes(seed: u64, iterations: u64) {
    let (mut random, mut decoded_count) = (Random(seed), 0);
    for iteration in 0..iterations {
        let mut text = (*random.pick(&ENVELOPES)).to_owned();
        for _ in 0..=random.below(3) {
            let donor = *random.pick(&ENVELOPES);
            text = random.mutate_text(&text, donor);
        }
        let decode = || {
            let envelope = Envelope::parse(text.as_bytes())?;
            let typed = envelope.typed().ok()?;
            envelope.decode(&typed).ok().map(|decoded| check(&typed, &decoded))
        };
        let result = catch_unwind(decode).unwrap_or_else(|_| {
            panic!("an envelope failed with the seed {seed} in iteration {iteration}\n{text}")
        });
        decoded_count += u64::from(result.is_some());
    }
    assert!(iterations / 50 <= decoded_count, "only {decoded_count} mutants were envelopes");
}

fn run(format: Format, seed: u64, iterations: u64) {
    let seeds = match format {
        Format::Avro => AVRO,
        Format::Json => JSON,
        Format::Protobuf => PROTOBUF,
    };
    let mut fuzzer = Fuzzer { format, imports: [seeds.import], random: Random(seed) };
    let examples = seeds.examples.iter().map(|(text, value)| {
        let payload = fuzzer.parse(text, Strictness::New).unwrap().encode(1, None, value).unwrap();
        Input { text: (*text).to_owned(), value: (*value).to_owned(), payload }
    });
    let mut corpus: Vec<_> = examples.collect();
    let mut usable_count = 0;
    for iteration in 0..iterations {
        let choices = if iteration % 2 == 0 { &corpus[..seeds.examples.len()] } else { &corpus };
        let (parent, donor) = (fuzzer.random.pick(choices), fuzzer.random.pick(&corpus));
        let mut input =
            Input { text: fuzzer.random.mutate_text(&parent.text, &donor.text), ..parent.clone() };
        let is_usable = catch_unwind(AssertUnwindSafe(|| fuzzer.check(&mut input, parent))).unwrap_or_else(|_| {
            panic!("{format:?} failed with the seed {seed} in iteration {iteration}\n{input:?}\nfrom {parent:?}")
        });
        if is_usable && input.text.len() <= TEXT_BYTES_MAX {
            usable_count += 1;
            corpus.push(Input { text: input.text, ..parent.clone() });
            if CORPUS_MAX < corpus.len() - seeds.examples.len() {
                corpus.swap_remove(seeds.examples.len() + fuzzer.random.below(CORPUS_MAX));
            }
        }
    }
    assert!(iterations / 50 <= usable_count, "only {usable_count} mutants of {format:?} were schemas");
}

#[test]
#[ignore = "the long tier runs it with many iterations"]
fn mutated_schemas_and_payloads_break_no_rule() {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let only = std::env::var("CHRONIK_FUZZ_FORMAT").ok().map(|name| Format::from_name(&name).unwrap());
    for format in Format::ALL.into_iter().filter(|format| only.is_none_or(|only| only == *format)) {
        let (seed, iterations) =
            (number("CHRONIK_FUZZ_SEED", 1), number("CHRONIK_FUZZ_ITERATIONS", DEFAULT_ITERATIONS));
        run(format, seed, iterations);
        if format == Format::Json {
            run_envelopes(seed, iterations);
        }
    }
}

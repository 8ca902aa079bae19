//! Properties of the oracle's generated files, and of seeded mutants of them.

use super::oracle::examples;
use super::*;
use crate::fuzz::Random;

const SEED: u64 = 58;

/// Mutants per example. `CHRONIK_FUZZ_ITERATIONS` raises it.
fn mutant_count(default: usize) -> usize {
    std::env::var("CHRONIK_FUZZ_ITERATIONS").map_or(default, |text| text.parse().unwrap())
}

fn check_round_trips(schema: &Schema) {
    let (canonical, normalized) = (schema.canonical(), schema.normalized());
    let printed = parse(&canonical);
    assert_eq!((printed.canonical(), printed.normalized()), (canonical, normalized.clone()));
    for text in [&normalized, &schema.serialized().unwrap()] {
        let other = parse(text);
        assert_eq!(other.normalized(), normalized);
        assert_eq!(
            [compare(&other, schema), compare(schema, &other)],
            <[Comparison; 2]>::default(),
            "{text}"
        );
    }
}

#[test]
fn printed_texts_and_descriptors_parse_to_the_same_schema() {
    for example in examples() {
        check_round_trips(&parse(&example.text));
    }
}

#[test]
fn a_mutated_text_or_descriptor_is_refused_or_survives_the_round_trips() {
    let (mut random, examples, mut valid_count) = (Random(SEED), examples(), 0);
    for example in &examples {
        let bytes = STANDARD.decode(&example.descriptor).unwrap();
        for _ in 0..mutant_count(1) {
            let donor = &random.pick(&examples).text;
            let mut changed = bytes.clone();
            changed[random.below(bytes.len())] ^= 1 << random.below(8);
            for text in [random.mutate_text(&example.text, donor), STANDARD.encode(changed)] {
                if let Ok(schema) = try_new(&text) {
                    valid_count += 1;
                    check_round_trips(&schema);
                } else if let Ok(stored) = try_parse(&text, &[], Strictness::Stored) {
                    assert!(compare(&stored, &stored).is_compatible(), "{}", stored.normalized());
                    assert!(stored.serialized().is_some());
                }
            }
        }
    }
    assert!(10 < valid_count, "{valid_count}");
}

#[test]
fn a_mutated_payload_is_refused_or_encodes_to_the_same_value() {
    let (mut random, mut counts) = (Random(SEED), [0, 0]);
    for example in examples() {
        let schema = parse(&example.text);
        for payload in &example.payloads {
            let name = payload["message"].as_str();
            let valid = schema.encode(1, name, &payload["json"].to_string()).unwrap();
            let (indexes, body) = Frame::parse(None, &valid).unwrap().message().unwrap();
            // Indexes within a message can mean either of two messages.
            for _ in 0..if indexes.len() == 1 { mutant_count(40) } else { 0 } {
                let decoded = decode_framed(&schema, &framed(&indexes, &random.mutate_bytes(body)));
                counts[usize::from(decoded.is_ok())] += 1;
                let Ok(decoded) = decoded else { continue };
                let encoded =
                    schema.encode(1, name, &decoded).unwrap_or_else(|error| panic!("{decoded}: {error}"));
                let again = decode_framed(&schema, &encoded).unwrap();
                // Encoding drops the defaults that a payload need not have.
                assert!(again == decoded || again.len() < decoded.len(), "{decoded}\n{again}");
                assert_eq!(schema.encode(1, name, &again).unwrap(), encoded, "{decoded}");
            }
        }
    }
    assert!(counts.iter().all(|count| 500 < *count), "{counts:?}");
}

#[test]
fn labelled_text_with_unknown_fields_encodes_to_the_same_bytes_or_not_at_all() {
    let (mut random, mut count) = (Random(SEED), 0);
    for example in examples() {
        let schema = parse(&example.text);
        for payload in &example.payloads {
            let name = payload["message"].as_str();
            let mut bytes = schema.encode(1, name, &payload["json"].to_string()).unwrap();
            // No generated file has this field number.
            bytes.extend(
                [0xf8, 0xff, 0xff, 0x07, random.next().to_le_bytes()[0] & 0x7f].repeat(random.below(3)),
            );
            let text = decode_framed(&schema, &bytes).unwrap();
            assert_eq!(schema.encode(1, name, &text).unwrap(), bytes, "{text}");
            let Some(message) = schema.message(&Frame::parse(None, &bytes).unwrap(), &text) else { continue };
            assert_eq!(schema.encode(1, Some(&message.name), &text).unwrap(), bytes, "{text}");
            if let Ok(encoded) = schema.encode(1, None, &message.label(text)) {
                assert_eq!(encoded, bytes, "{message:?} in {}", example.text);
                count += 1;
            }
        }
    }
    assert!(10 < count, "{count}");
}

/// All layouts of three fields, of which each is absent, outside any oneof, or in one of two.
#[test]
fn a_change_of_oneofs_is_refused_if_it_loses_a_value_and_accepted_if_it_keeps_all_members() {
    let layouts = (0..64).map(|bits| {
        let places = [bits & 3, bits >> 2 & 3, bits >> 4];
        let fields = |place| {
            let numbers = (1..).zip(places).filter(|(_, at)| *at == place);
            numbers.map(|(number, _)| format!("bool f{number} = {number};")).collect::<Vec<_>>().concat()
        };
        let oneofs = [2, 3].map(|at| {
            if places.contains(&at) { format!("oneof o{at} {{ {} }}", fields(at)) } else { String::new() }
        });
        (places, parse(&proto3(&format!("message M {{ {} {} }}", fields(1), oneofs.concat()))))
    });
    let layouts: Vec<_> = layouts.collect();
    let are_exclusive = |places: &[i32; 3], a: usize, b: usize| 2 <= places[a] && places[a] == places[b];
    for (new, reader) in &layouts {
        for (old, writer) in &layouts {
            let loses_value = [(0, 1), (0, 2), (1, 2)].into_iter().any(|(a, b)| {
                old[a] != 0 && old[b] != 0 && !are_exclusive(old, a, b) && are_exclusive(new, a, b)
            });
            let keeps_members = old.iter().zip(new).all(|(old, new)| *old < 2 || old == new);
            if loses_value || keeps_members {
                assert_eq!(compare(reader, writer).is_compatible(), !loses_value, "from {old:?} to {new:?}");
            }
        }
    }
}

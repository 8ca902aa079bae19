//! Properties of generated schemas and payloads.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::avro::decimal::Unscaled;
use crate::avro::model::{Kind, TypeId};
use crate::fuzz::Random;

const LEAVES: [&str; 16] = [
    "'null'",
    "'boolean'",
    "'int'",
    "'long'",
    "'float'",
    "'double'",
    "{'type':'bytes','z':1.50,'a':{'y':'é','x':[]}}",
    "{'type':'string'}",
    "{'type':'enum','name':'NAME','symbols':['A','B'],'aliases':['m.X','Y']}",
    "{'type':'fixed','name':'NAME','namespace':'','size':3}",
    "{'type':'fixed','name':'NAME','size':16,'logicalType':'uuid'}",
    "{'type':'fixed','name':'NAME','size':20,'logicalType':'decimal','precision':47,'scale':9}",
    "{'type':'bytes','logicalType':'decimal','precision':6,'scale':2}",
    "{'type':'int','logicalType':'date'}",
    "{'type':'long','logicalType':'time-micros'}",
    "{'type':'long','logicalType':'timestamp-millis'}",
];

fn schemas() -> impl Strategy<Value = AvroSchema> {
    let leaf = prop::sample::select(&LEAVES[..]).prop_map(str::to_owned);
    let tree = leaf.prop_recursive(4, 24, 4, |inner| {
        let several = prop::collection::vec(inner.clone(), 1..4);
        let branches = prop::collection::vec(inner.clone(), 1..6);
        prop_oneof![
            inner.clone().prop_map(|item| format!("{{'type':'array','items':{item}}}")),
            inner.prop_map(|item| format!("{{'type':'map','values':{item}}}")),
            branches.clone().prop_map(|branches| format!("[{}]", branches.join(","))),
            branches.prop_map(|types| {
                let twin = |it: &String| record("NAME", &format!("{{'type':{it},'name':'f0'}}"));
                format!("[{},{}]", types[0], types.iter().map(twin).collect::<Vec<_>>().join(","))
            }),
            (several, prop::sample::select(&["NAME", "n.NAME"][..])).prop_map(|(types, name)| {
                let fields =
                    types.iter().enumerate().map(|(at, it)| format!("{{'type':{it},'name':'f{at}'}}"));
                record(name, &fields.collect::<Vec<_>>().join(","))
            }),
        ]
    });
    tree.prop_filter_map("a union is invalid", |text| {
        let parts = text
            .split_inclusive("NAME")
            .enumerate()
            .map(|(at, part)| part.replace("NAME", &format!("N{at}")));
        try_parse(&parts.collect::<String>(), Strictness::New).ok()
    })
}

fn push_long(out: &mut Vec<u8>, number: impl TryInto<i64>) {
    let number = number.try_into().ok().unwrap();
    prost::encoding::encode_varint(((number << 1) ^ (number >> 63)).cast_unsigned(), out);
}

/// Appends a valid value in its shortest encoding. Half of the scalars are values that other types print too.
fn generate(schema: &AvroSchema, id: TypeId, random: &mut Random, out: &mut Vec<u8>) {
    const TEXTS: [&str; 7] = ["A", "abc", "NaN", "1.50", "1970-01-01", "1970-01-01T00:00:00.000Z", ""];
    let (is_common, of) = (random.below(2) == 0, &schema.types[id]);
    let noise: Vec<_> = (0..20).map(|_| random.next().to_le_bytes()[0]).collect();
    let common = *random.pick(&[0.0, -0.0, 1.25, f32::NAN, f32::INFINITY]);
    match &of.kind {
        Kind::Null => {}
        Kind::Boolean => out.push(noise[0] & 1),
        Kind::Float if is_common => out.extend(common.to_le_bytes()),
        Kind::Double if is_common && common.is_nan() => out.extend(f64::NAN.to_le_bytes()),
        Kind::Double if is_common => out.extend(f64::from(common).to_le_bytes()),
        // One cleared bit of the exponent excludes the other forms of NaN.
        Kind::Float => out.extend([&noise[..3], &[noise[3] & 0xfe]].concat()),
        Kind::Double => out.extend([&noise[..7], &[noise[7] & 0xfe]].concat()),
        Kind::Fixed(3) if is_common => out.extend(b"abc"),
        Kind::Fixed(size) => out.extend(&noise[..*size]),
        Kind::Bytes if of.logical.is_some() && is_common => {
            out.extend(*random.pick(&[&[2_u8, 125][..], &[0]]));
        }
        Kind::Bytes if of.logical.is_some() => out.extend([6, (noise[0] & 0xfe) | 2, noise[1], noise[2]]),
        Kind::Bytes | Kind::String => {
            let other = String::from_utf8_lossy(&noise[..4]).into_owned();
            let text = if is_common { *random.pick(&TEXTS) } else { other.as_str() };
            push_long(out, text.len());
            out.extend(text.bytes());
        }
        Kind::Int | Kind::Long if is_common => out.push(0),
        Kind::Int => push_long(out, random.next().cast_signed() >> (32 + random.below(32))),
        Kind::Long => push_long(out, random.next().cast_signed() >> random.below(64)),
        Kind::Enum(enumeration) => push_long(out, random.below(enumeration.symbols.len())),
        Kind::Union(branches) => {
            let position = random.below(branches.len());
            push_long(out, position);
            generate(schema, branches[position], random, out);
        }
        Kind::Record(record) => record.fields.iter().for_each(|it| generate(schema, it.type_id, random, out)),
        kind @ (Kind::Array(item) | Kind::Map(item)) => {
            let keys = [*random.pick(&["f0", "long", "map", "string", "bytes", "null"]), "f1", "é"];
            let count = *random.pick(&[0, 1, 1, 2, 3]);
            if 0 < count {
                push_long(out, count);
            }
            for key in &keys[..count] {
                if matches!(kind, Kind::Map(_)) {
                    push_long(out, key.len());
                    out.extend(key.bytes());
                }
                generate(schema, *item, random, out);
            }
            out.push(0);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(58),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn printed_text_parses_to_an_equivalent_schema(schema in schemas()) {
        let (canonical, normalized) = (parse(&schema.canonical()), parse(&schema.normalized()));
        prop_assert_eq!(canonical.canonical(), schema.canonical());
        prop_assert_eq!(canonical.normalized(), schema.normalized());
        prop_assert_eq!(normalized.canonical(), schema.normalized());
        prop_assert_eq!(normalized.normalized(), schema.normalized());
        prop_assert_eq!(compare(&normalized, &schema), Comparison::default());
    }

    #[test]
    fn decoded_text_encodes_to_the_same_bytes(schema in schemas(), seed: u64) {
        let (mut random, mut payload) = (Random(seed), Vec::new());
        let encode = |text: &str| schema.encode(&Json::parse(text).unwrap()).unwrap();
        for _ in 0..20 {
            payload.clear();
            generate(&schema, schema.root, &mut random, &mut payload);
            let text = decode(&schema, &payload).unwrap();
            prop_assert_eq!(&encode(&text), &payload, "{} in {}", text, schema.canonical());
        }
        if let Ok(text) = decode(&schema, &random.mutate_bytes(&payload)) {
            prop_assert!(decode(&schema, &encode(&text)).is_ok());
        }
    }

    #[test]
    fn a_mutated_schema_is_refused_or_prints_stably(schema in schemas(), seed: u64) {
        let text = Random(seed).mutate_text(&schema.canonical(), &json(&LEAVES.concat()));
        let printed = |text: &str| AvroSchema::parse(text, &[], Strictness::Stored).map(|it| it.canonical());
        if let Ok(canonical) = printed(&text) {
            prop_assert_eq!(printed(&canonical).unwrap(), canonical);
        }
    }

    #[test]
    fn decimals_convert_like_native_integers(number: i128, shift in 0..128_u32) {
        let number = number >> shift;
        let unscaled = Unscaled::from_bytes(&number.to_be_bytes()).unwrap();
        prop_assert_eq!(unscaled.to_text(0), number.to_string());
        prop_assert_eq!(Unscaled::parse(&unscaled.to_text(5), 5).unwrap().to_bytes(16), number.to_be_bytes());
    }
}

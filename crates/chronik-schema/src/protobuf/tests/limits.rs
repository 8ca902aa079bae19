//! Case 27: schemas and payloads beyond the limits are refused, and large ordinary ones work.

use super::*;
use crate::limits::{DEPTH_MAX, MESSAGE_DEPTH_MAX, REFERENCES_MAX, SCHEMA_BYTES_MAX};
use crate::protobuf::wire::{self, Raw};

fn numbered(count: usize, part: impl Fn(usize) -> String) -> String {
    (1..=count).map(part).collect()
}

fn nested(start: &str, inner: &str, end: &str, depth: usize) -> String {
    [start.repeat(depth), inner.to_owned(), end.repeat(depth)].concat()
}

/// Case 27.
#[test]
fn definitions_nest_up_to_the_limit_in_text_and_in_descriptors() {
    let deepest = parse(&nested("message M {", "map<int32, M> m = 1;", "}", MESSAGE_DEPTH_MAX));
    assert_eq!(parse(&deepest.serialized().unwrap()).normalized(), deepest.normalized());
    assert_eq!(decode_framed(&deepest, &framed(&[0; MESSAGE_DEPTH_MAX], &[])).unwrap(), r#"{"m":{}}"#);
    for (depth, in_descriptor) in [(MESSAGE_DEPTH_MAX + 1, "limit of 31 levels"), (3_000, "recursion limit")]
    {
        assert_fails(try_new(&nested("message M {", "", "}", depth)), "limit of 31 levels");
        let groups = nested("optional group G = 1 {", "", "}", depth);
        assert_fails(try_new(&format!("message M {{ {groups} }}")), "limit of 31 levels");
        let mut bytes = Vec::new();
        for level in (0..depth).rev() {
            let body = [b"\x0a\x01M", &*std::mem::take(&mut bytes)].concat();
            wire::put(if level == 0 { 4 } else { 3 }, Raw::Bytes(&body), &mut bytes);
        }
        assert_fails(try_new(&STANDARD.encode(bytes)), in_descriptor);
    }
}

/// Case 27.
#[test]
fn deep_options_and_packages_are_refused() {
    for text in [
        format!("option (a) = {};", nested("{ b ", "{}", "}", 3_000)),
        format!("option (a) = {};", nested("[", "", "]", 3_000)),
        format!("option {} = 1;", vec!["(a)"; 3_000].join(".")),
        format!("package {};", ["a"; 100].join(" . ")),
    ] {
        assert_fails(try_new(&text), "limit of 31 levels");
    }
}

/// Case 27.
#[test]
fn long_texts_and_names_are_refused() {
    assert_fails(try_new(&" ".repeat(SCHEMA_BYTES_MAX + 1)), "the schema exceeds the limit of 4194304 bytes");
    assert_fails(try_new(&format!("message {} {{}}", "M".repeat(2_000))), "the name exceeds the limit");
    let spaced = format!("message M {{ optional {}a f = 1; }}", "a . ".repeat(2_000));
    for text in [spaced, nested(&format!("message {} {{", "M".repeat(600)), "", "}", 2)] {
        let error = try_new(&text).unwrap_err();
        assert!(
            error.contains("limit of 1024 bytes with its scope; shorten it") && error.len() < 200,
            "{error}"
        );
    }
    let long_string = format!("option java_package = '{}';", "\\n".repeat(50_000));
    assert_eq!(descriptor(&parse(&long_string)).options.unwrap().java_package().len(), 50_000);
}

/// Case 27.
#[test]
fn a_small_text_cannot_expand_to_gigabytes() {
    let (start, ranges) = (format!("message {} {{", "M".repeat(1_000)), numbered(500, |at| format!("{at},")));
    for text in [
        nested(&start, &numbered(2_000, |at| format!("message A{at} {{}}")), "}", 30),
        format!("message M {{ extensions {ranges} 999 [(a) = '{}']; }}", "x".repeat(20_000)),
    ] {
        assert_fails(
            try_parse(&text, &[], Strictness::Stored),
            "the qualified names and options exceed the limit",
        );
    }
}

/// Case 27: each file imports the two before it, so the paths through them grow exponentially.
#[test]
fn exponential_references_are_read_and_compared_once_each() {
    let file = |at: usize| {
        let (a, b) = (at.saturating_sub(1), at.saturating_sub(2));
        format!("import '{a}'; import '{b}'; message M{at} {{ optional M{a} a = 1; optional M{b} b = 2; }}")
    };
    let files: Vec<_> = (0..100).map(|at| (at.to_string(), file(at))).collect();
    let imports: Vec<_> = files.iter().map(|(name, text)| Import { name, text }).collect();
    let schema = try_parse(&file(100), &imports, Strictness::New).unwrap();
    assert!(schema.can_read(&schema, <_>::default(), &mut Budget::new(1_000)).unwrap().is_compatible());
    assert!(schema.can_read(&schema, <_>::default(), &mut Budget::new(200)).is_err());
    assert_fails(try_parse(&file(1), &vec![imports[0]; REFERENCES_MAX + 1], Strictness::New), "1000 schemas");
}

/// Case 27.
#[test]
fn payloads_nest_up_to_the_limit() {
    let schema = parse(&proto3("message M { M m = 1; }"));
    let wrap = |body: Vec<u8>, _| {
        let mut payload = Vec::new();
        wire::put(1, Raw::Bytes(&body), &mut payload);
        payload
    };
    let deepest = (1..DEPTH_MAX).fold(Vec::new(), wrap);
    assert_eq!(encode(&schema, &decode(&schema, &deepest).unwrap()).unwrap(), deepest);
    let error = decode(&schema, &wrap(deepest, 0)).unwrap_err();
    assert!(error.contains("the nesting exceeds the limit of 100 levels") && error.len() < 200, "{error}");
    assert_fails(decode(&schema, &vec![0x13; 100_000]), "the nesting of groups exceeds the limit");
}

/// Case 27.
#[test]
fn a_payload_exhausts_its_budget() {
    let schema = parse(&proto3("message M { repeated bool b = 1; }"));
    let bytes = framed(&[0], &[b"\x0a\x64", &[1; 100][..]].concat());
    let result = schema.validate(&Frame::parse(None, &bytes).unwrap(), &mut Budget::new(100));
    assert_fails(result.map_err(|error| error.0), "more than the limit of 100 steps");
}

#[test]
fn a_file_with_500_messages_options_and_services_works() {
    let definitions = numbered(500, |at| {
        format!(
            "message M{at} {{ required string name = 1 [(common.rule) = {{ in: ['a'] }}]; map<string, M1> m = 2;
            optional group G = 3 {{ optional int32 n = 1 [default = {at}]; }} extensions 100 to max; }}
            extend M1 {{ optional M{at} e{at} = 100{at}; }}
            service S{at} {{ rpc Get (M{at}) returns (M1) {{ option (common.quota).min = {at}; }} }}"
        )
    });
    let schema = parse(&proto2(&format!("import 'common.proto'; {definitions}")));
    assert_eq!(descriptor(&schema).service.len(), 500);
    assert!(compare(&schema, &schema).is_compatible());
    let json = r#"{"name":"a","m":{"k":{"name":"b","m":{},"[p.e7]":{"name":"c","m":{}}}},"g":{"n":1}}"#;
    assert_eq!(decode_framed(&schema, &schema.encode(1, Some("M500"), json).unwrap()).unwrap(), json);
}

//! Encoding, validation and decoding. The oracle covers ordinary values of all types.

use super::*;

fn with_fields(fields: &str) -> Schema {
    let imports = ["any", "duration", "empty", "field_mask", "struct", "timestamp", "wrappers"]
        .map(|name| format!("import 'google/protobuf/{name}.proto';"));
    let imports = if fields.contains("google") { imports.concat() } else { String::new() };
    parse(&proto3(&format!("{imports} message M {{ {fields} }} enum E {{ X = 0; Y = 1; }}")))
}

fn with_type(name: &str) -> Schema {
    with_fields(&format!("optional {name} f = 1;"))
}

#[track_caller]
fn assert_both_ways(schema: &Schema, json: &str, payload: &[u8]) {
    assert_eq!(encode(schema, json).unwrap(), payload, "{json}");
    assert_eq!(decode(schema, payload).unwrap(), json);
}

#[test]
fn each_scalar_type_has_its_encoding() {
    let minus_one = b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";
    let cases: [(&str, &str, &[u8]); 20] = [
        ("int32", "-1", minus_one),
        ("int64", "-1", minus_one),
        ("uint32", "4294967295", b"\x08\xff\xff\xff\xff\x0f"),
        ("uint64", "18446744073709551615", minus_one),
        ("sint32", "-2147483648", b"\x08\xff\xff\xff\xff\x0f"),
        ("sint64", "-9223372036854775808", minus_one),
        ("fixed32", "258", b"\x0d\x02\x01\0\0"),
        ("sfixed32", "-2", b"\x0d\xfe\xff\xff\xff"),
        ("fixed64", "9007199254740993", b"\x09\x01\0\0\0\0\0\x20\0"),
        ("sfixed64", "-2", b"\x09\xfe\xff\xff\xff\xff\xff\xff\xff"),
        ("float", "0.1", b"\x0d\xcd\xcc\xcc\x3d"),
        ("float", "'-Infinity'", b"\x0d\0\0\x80\xff"),
        ("double", "-0.0", b"\x09\0\0\0\0\0\0\0\x80"),
        ("double", "'NaN'", b"\x09\0\0\0\0\0\0\xf8\x7f"),
        ("bool", "false", b"\x08\0"),
        ("string", "'é\\n'", b"\x0a\x03\xc3\xa9\n"),
        ("string", "'nan'", b"\x0a\x03nan"),
        ("bytes", "'+/8='", b"\x0a\x02\xfb\xff"),
        ("E", "'Y'", b"\x08\x01"),
        ("E", "7", b"\x08\x07"),
    ];
    for (name, value, payload) in cases {
        assert_both_ways(&with_type(name), &format!("{{'f':{value}}}"), payload);
    }
}

#[test]
fn protobufs_standard_json_is_accepted() {
    let schema =
        with_fields("int64 user_id = 1; bytes b = 2 [json_name = 'raw']; E e = 3; float f = 4; M m = 5;");
    let payload = encode(&schema, "{'m':null,'f':'1.5','e':1,'raw':'-_8','userId':'1.2e1'}").unwrap();
    assert_eq!(decode(&schema, &payload).unwrap(), "{'user_id':12,'b':'+/8=','e':'Y','f':1.5}");
}

#[test]
fn defaults_are_written_only_for_fields_with_presence() {
    let schema = with_fields(
        "int32 a = 1; optional int32 b = 2; oneof o { string c = 3; } M m = 4; repeated E r = 5;",
    );
    assert_eq!(encode(&schema, "{'a':0,'b':0,'c':'','m':{},'r':[]}").unwrap(), b"\x10\0\x1a\0\x22\0");
}

#[test]
fn omitted_fields_without_presence_show_their_defaults() {
    let schema = with_fields(
        "int32 a = 1; optional int32 b = 2; oneof o { string c = 3; } M m = 4; repeated E r = 5; bool t = 6; E e = 7;",
    );
    assert_both_ways(&schema, "{'a':0,'r':[],'t':false,'e':'X'}", b"");
    assert_both_ways(&schema, "{'a':0,'r':[],'t':true,'e':'X'}", b"\x30\x01");
}

#[test]
fn many_sparse_messages_stay_within_the_budget() {
    let fields: Vec<_> = (1..=100).map(|number| format!("bool f{number} = {number};")).collect();
    let schema = with_fields(&format!("message S {{ {} }} repeated S s = 1;", fields.concat()));
    let text = decode(&schema, &b"\x0a\0".repeat(1_000)).unwrap();
    assert_eq!(text.matches("false").count(), 100 * 1_000);
}

#[test]
fn repeated_numbers_are_packed_as_declared_and_read_in_both_forms() {
    let schema = with_fields("repeated int32 a = 1; repeated int32 b = 2 [packed = false];");
    assert_both_ways(&schema, "{'a':[1,2],'b':[3,4]}", b"\x0a\x02\x01\x02\x10\x03\x10\x04");
    assert_eq!(decode(&schema, b"\x08\x01\x12\x02\x03\x04\x0a\x01\x02").unwrap(), "{'a':[1,2],'b':[3,4]}");
}

#[test]
fn a_map_has_string_keys_defaults_and_the_last_value_of_a_key() {
    let schema = with_fields("map<sint32, E> a = 1; map<bool, M> b = 2;");
    assert_both_ways(
        &schema,
        "{'a':{'-1':'Y'},'b':{'true':{'a':{},'b':{}}}}",
        b"\x0a\x04\x08\x01\x10\x01\x12\x04\x08\x01\x12\0",
    );
    assert_eq!(
        decode(&schema, b"\x0a\x02\x10\x01\x0a\0\x12\0").unwrap(),
        "{'a':{'0':'X'},'b':{'false':{'a':{},'b':{}}}}"
    );
}

#[test]
fn repeated_occurrences_replace_scalars_and_oneofs_and_merge_messages() {
    let schema = with_fields("int32 a = 1; oneof o { int32 b = 2; int32 c = 3; } M m = 4;");
    let payload = b"\x08\x01\x18\x01\x22\x02\x08\x05\x08\x02\x10\x03\x22\x02\x10\x06";
    assert_eq!(decode(&schema, payload).unwrap(), "{'a':2,'b':3,'m':{'a':5,'b':6}}");
}

#[test]
fn unknown_fields_of_all_wire_types_are_valid_and_kept() {
    let payload = b"\x08\x07\x10\x01\x19abcdefgh\x22\x01x\x2b\x33\x34\x2c\x3dabcd";
    let text = format!("{{'f':7,'@bytes':'{}'}}", STANDARD.encode(&payload[2..]));
    assert_both_ways(&with_type("int32"), &text, payload);
    let newer = with_fields("int32 f = 1; int32 g = 2;");
    assert_eq!(decode(&newer, &encode(&newer, "{'f':7,'@bytes':'EAE='}").unwrap()).unwrap(), "{'f':7,'g':1}");
    assert_fails(encode(&newer, "{'g':7,'@bytes':'EAE='}"), "`@bytes` has a field with the same number");
}

#[test]
fn a_value_that_its_json_form_would_change_is_shown_as_bytes() {
    let cases: [(&str, &[u8]); 6] = [
        ("Value", b""),
        ("Value", b"\x08\x01"),
        ("Value", b"\x11\0\0\0\0\0\0\xf8\x7f"),
        ("Struct", b"\x0a\x0c\x0a\x06@bytes\x12\x02\x1a\0"),
        ("BoolValue", b"\x08\x01\x18\x01"),
        ("Timestamp", b"\x18\x01"),
    ];
    for (name, body) in cases {
        let payload = [&[0x0a, body.len().try_into().unwrap()], body].concat();
        let text = format!("{{'f':{{'@bytes':'{}'}}}}", STANDARD.encode(body));
        assert_both_ways(&with_type(&format!("google.protobuf.{name}")), &text, &payload);
    }
    let map = parse(&proto2("message M { map<string, bool> m = 1; }"));
    assert_both_ways(&map, "{'m':[{'key':{'@bytes':'/w=='},'value':true}]}", b"\x0a\x05\x0a\x01\xff\x10\x01");
}

#[test]
fn a_message_is_labelled_only_if_its_fields_are_ambiguous() {
    let schema = parse(&proto3(
        "message First { int64 n = 1; bool b = 2; } message Part { int64 n = 1; } message Text { string id = 1; }
        message Created { int64 id = 1; } message Deleted { int64 id = 1; }",
    ));
    for (name, given, expected) in [
        ("p.First", r#"{"n":7,"b":false}"#, r#"{"n":7,"b":false}"#),
        ("p.Part", r#"{"n":7}"#, r#"{"@type":"p.Part","n":7}"#),
        ("p.Text", r#"{"id":"7"}"#, r#"{"id":"7"}"#),
        ("p.Created", r#"{"id":7}"#, r#"{"@type":"p.Created","id":7}"#),
        ("p.Deleted", r#"{"id":7}"#, r#"{"@type":"p.Deleted","id":7}"#),
    ] {
        let bytes = schema.encode(1, Some(name), given).unwrap();
        let message = schema.message(&Frame::parse(None, &bytes).unwrap(), given).unwrap();
        assert_eq!((message.name.as_str(), message.label(given.to_owned()).as_str()), (name, expected));
        assert_eq!(message.without_label(expected), given);
        assert_eq!(schema.encode(1, None, expected).ok(), (name != "p.Text").then_some(bytes));
    }
    let single = with_fields("map<string, E> m = 1;");
    assert_eq!(single.message(&Frame::parse(None, &framed(&[0], &[])).unwrap(), r#"{"m":{}}"#), None);
}

#[test]
fn proto2_has_groups_extensions_and_required_fields() {
    let schema = parse(&proto2(
        "message M { repeated group G = 1 { required string s = 2; } extensions 5; } extend M { optional bool x = 5; }",
    ));
    assert_both_ways(&schema, "{'g':[{'s':''}],'[p.x]':false}", b"\x0b\x12\0\x0c\x28\0");
    assert_both_ways(&schema, "{'g':[{'s':{'@bytes':'/w=='}}]}", b"\x0b\x12\x01\xff\x0c");
    assert_fails(decode(&schema, b"\x0b\x0c"), "the field `g.s` of `p.M`: it is required, but missing");
    assert_fails(encode(&schema, "{'g':[{}]}"), "the field `g.s` of `p.M`: it is required, but missing");
}

#[test]
fn well_known_types_have_their_json_forms() {
    let cases: [(&str, &str, &[u8]); 11] = [
        ("Timestamp", "'1970-01-01T00:01:00.000001Z'", b"\x08\x3c\x10\xe8\x07"),
        ("Timestamp", "{'nanos':1000000000}", b"\x10\x80\x94\xeb\xdc\x03"),
        ("Duration", "'3.000000001s'", b"\x08\x03\x10\x01"),
        ("FieldMask", "'aB,c.d'", b"\x0a\x03a_b\x0a\x03c.d"),
        ("BoolValue", "false", b""),
        ("BytesValue", "'AQ=='", b"\x0a\x01\x01"),
        ("Value", "null", b"\x08\0"),
        ("ListValue", "[true]", b"\x0a\x02\x20\x01"),
        ("Struct", "{'k':'v'}", b"\x0a\x08\x0a\x01k\x12\x03\x1a\x01v"),
        ("Empty", "{}", b""),
        ("Any", "{'type_url':'t/x','value':'AQ=='}", b"\x0a\x03t/x\x12\x01\x01"),
    ];
    for (name, value, body) in cases {
        let payload = [&[0x0a, body.len().try_into().unwrap()], body].concat();
        assert_both_ways(
            &with_type(&format!("google.protobuf.{name}")),
            &format!("{{'f':{value}}}"),
            &payload,
        );
    }
    let schema = with_fields("google.protobuf.Any f = 1; google.protobuf.Timestamp t = 2;");
    let payload = encode(&schema, "{'f':{'@type':'t/p.M','t':'1970-01-01T01:00:01+01:00'}}").unwrap();
    assert_eq!(payload, b"\x0a\x0d\x0a\x05t/p.M\x12\x04\x12\x02\x08\x01");
}

#[test]
fn a_value_that_does_not_match_is_refused_with_its_field() {
    let schema = with_fields(
        "int32 i = 1; M m = 2; E e = 3; oneof o { bool a = 4; float b = 5; } repeated bytes r_s = 6;
        google.protobuf.Timestamp t = 7; google.protobuf.Any y = 8;",
    );
    for (json, expected) in [
        ("[]", "the message `p.M`: expected an object, but found []"),
        (
            "{'m':{'z':1}}",
            "the field `m` of `p.M`: the field \"z\" is unknown; the fields are: i, m, e, a, b",
        ),
        (
            "{'m':{'i':2147483648}}",
            "`m.i` of `p.M`: expected a value of the type int32, but found 2147483648",
        ),
        ("{'i':1.5}", "expected a value of the type int32"),
        ("{'a':1}", "expected a value of the type bool"),
        ("{'b':1e39}", "expected a value of the type float"),
        ("{'e':'Z'}", "expected one of X, Y, but found \"Z\""),
        ("{'a':true,'b':1}", "`a` and `b` are in the same oneof; set only one"),
        ("{'r_s':[],'rS':[]}", "it is given under two names"),
        ("{'r_s':'AA=='}", "expected an array"),
        ("{'r_s':['*']}", "expected bytes in base64"),
        ("{'t':'2030-01-31'}", "expected a time such as"),
        ("{'y':{'@type':'t/q.N'}}", "the schema does not define \"t/q.N\"; give `type_url`"),
    ] {
        assert_fails(encode(&schema, json), expected);
    }
}

#[test]
fn a_message_is_chosen_by_name_and_found_by_its_indexes() {
    let schema = parse(&proto3(
        "enum E { X = 0; } message A { message N {} } message B { message N {} message C { int32 c = 1; } }",
    ));
    for name in ["C", "B.C", "p.B.C", ".p.B.C"] {
        assert_eq!(schema.encode(9, Some(name), r#"{"c":1}"#).unwrap(), b"\0\0\0\0\x09\x04\x02\x02\x08\x01");
    }
    assert_eq!(decode_framed(&schema, &framed(&[1, 1], b"\x08\x01")).unwrap(), r#"{"c":1}"#);
    assert_eq!(record_name(&schema, &[1, 0]).unwrap(), "p.B.N");
    assert_eq!(record_name(&schema, &[2]), None);
    let choose = |name| schema.encode(1, Some(name), "{}").map_err(|error| error.0);
    assert_fails(choose("N"), "several messages named \"N\"; use one of: p.B.N, p.A.N");
    assert_fails(choose("E"), "no message named \"E\"; use one of: p.A, p.B");
}

/// Case 28.
#[test]
fn a_truncated_or_foreign_payload_is_refused_with_the_reason() {
    let schema = with_fields("M m = 1; string s = 2; repeated fixed32 r = 3; double d = 4; int64 i = 5;");
    let whole = encode(&schema, "{'m':{'s':'abc','r':[1,2],'d':1,'i':-1}}").unwrap();
    for length in 1..whole.len() {
        assert_fails(
            decode(&schema, &whole[..length]),
            "the field `m` of `p.M`: the payload ends within a value",
        );
    }
    let cases: [(&[u8], &str); 8] = [
        (b"\x0a\x03\x12\x01\xff", "the field `m.s` of `p.M`: the string is not UTF-8"),
        (b"\x1a\x03abc", "the field `r` of `p.M`: the payload ends within a value"),
        (b"\x10\x01", "the field `s` of `p.M`: the wire type does not match"),
        (b"\x28\xff\xff\xff\xff\xff\xff\xff\xff\xff\x7f", "a number has more than 64 bits"),
        (b"\x32\xff\xff\xff\xff\x0f", "the payload ends within a value, in the unknown field 6"),
        (b"\x33\x3c", "a group ends with another number"),
        (b"\x0f", "the wire type is invalid"),
        (b"\0", "a field number is invalid"),
    ];
    for (payload, expected) in cases {
        assert_fails(decode(&schema, payload), expected);
    }
}

/// Case 28.
#[test]
fn an_integer_that_resembles_a_frame_is_refused_with_the_reason() {
    let schema = with_type("int32");
    assert_fails(decode_framed(&schema, &(1_u64 << 24 | 7).to_be_bytes()), "a field number is invalid");
    assert_fails(decode_framed(&schema, &(1_u64 << 24 | 7 << 16).to_be_bytes()), "message indexes");
}

//! Decoding and encoding.

use super::*;

const DECIMAL: &str = "{'type':'bytes','logicalType':'decimal','precision':4,'scale':2}";

fn logical(kind: &str, name: &str) -> String {
    format!("{{'type':'{kind}','logicalType':'{name}'}}")
}

#[test]
fn values_have_a_readable_form_that_encodes_to_the_same_bytes() {
    let uuid = "{'type':'fixed','name':'U','size':16,'logicalType':'uuid'}";
    let fixed_decimal = "{'type':'fixed','name':'D','size':3,'logicalType':'decimal','precision':5}";
    let cases: &[(&str, &[u8], &str)] = &[
        ("'long'", &[0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1], "9223372036854775807"),
        ("'float'", &0.1_f32.to_le_bytes(), "0.1"),
        ("'float'", &f32::NEG_INFINITY.to_le_bytes(), "'-Infinity'"),
        ("'double'", &f64::MAX.to_le_bytes(), "1.7976931348623157e308"),
        ("'string'", b"\x0a\x1b\xc2\x9b\xc3\xa9", r"'\u001B\u009Bé'"),
        ("'bytes'", b"a\x00\xff", r"'a\u0000\u00FF'"),
        ("['null','bytes']", b"\x02\x02a", "'a'"),
        ("['float','long']", &[2, 2], "1"),
        (
            "{'type':'map','values':{'type':'array','items':'boolean'}}",
            b"\x02\x02k\x04\x01\0\0\0",
            "{'k':[true,false]}",
        ),
        ("['string',{'type':'map','values':'string'}]", b"\x02\x02\x0cstring\x02a\0", "{'string':'a'}"),
        (DECIMAL, &[0x04, 0xce], "12.30"),
        (DECIMAL, &[0x80], "-1.28"),
        (DECIMAL, &[0, 0x80], "1.28"),
        (DECIMAL, &[0], "0.00"),
        (DECIMAL, &[0x27, 0x10], "{'decimal':100.00}"),
        (DECIMAL, &[], "{'bytes':''}"),
        (fixed_decimal, &[0xff; 3], "-1"),
        (uuid, &[0xab; 16], "'abababab-abab-abab-abab-abababababab'"),
        (&logical("int", "date"), &[1], "'1969-12-31'"),
        (&logical("int", "date"), &[0xfe, 0xff, 0xff, 0xff, 0x0f], "2147483647"),
        (&logical("int", "time-millis"), &[2], "'00:00:00.001'"),
        (&logical("long", "time-micros"), &[1], "-1"),
        (&logical("long", "timestamp-millis"), &[1], "'1969-12-31T23:59:59.999Z'"),
        (&logical("long", "local-timestamp-nanos"), &[2], "'1970-01-01T00:00:00.000000001'"),
        (&logical("long", "date"), &[2], "1"),
    ];
    for (schema, payload, text) in cases {
        let schema = parse(schema);
        assert_eq!(decode(&schema, payload).unwrap(), json(text));
        assert_eq!(encode(&schema, text).unwrap(), *payload, "{text}");
    }
    assert_eq!(decode(&parse("{'type':'array','items':'int'}"), &[1, 2, 2, 2, 4, 0]).unwrap(), "[1,2]");
}

#[test]
fn other_spellings_and_defaults_are_encoded() {
    let user = record(
        "n.U",
        "{'name':'a','type':['null','int'],'default':null},{'name':'b','type':'int','default':7}",
    );
    let (optional, timestamp) = (format!("['null',{user}]"), logical("long", "timestamp-millis"));
    for (schema, given, expected) in [
        ("['null','string']", "{'string':'a'}", "'a'"),
        (&optional, "{'n.U':{'a':{'int':1}}}", "{'a':1,'b':7}"),
        (&optional, "{}", "{'a':null,'b':7}"),
        ("['float','double']", "16777217", "16777217.0"),
        ("['int','long']", "1", "{'int':1}"),
        ("'int'", "1.0e2", "100"),
        (&timestamp, "1000", "'1970-01-01T00:00:01.000Z'"),
        (&timestamp, "'2026-01-31T12:30:00+01:00'", "'2026-01-31T11:30:00.000Z'"),
        (&timestamp, "253402300799999", "'9999-12-31T23:59:59.999Z'"),
        (&timestamp, "'9999-12-31T23:59:59.999Z'", "'9999-12-31T23:59:59.999Z'"),
        (DECIMAL, "12", "12.00"),
        (DECIMAL, "'-1.5'", "-1.50"),
        (DECIMAL, r"{'bytes':'\u0004\u00ce'}", "12.30"),
        (&format!("['null',{DECIMAL}]"), "{'bytes':'1'}", "0.49"),
        (&record("R", &format!("{{'name':'d','type':{DECIMAL},'default':'1'}}")), "{}", "{'d':0.49}"),
    ] {
        let schema = parse(schema);
        assert_eq!(decode(&schema, &encode(&schema, given).unwrap()).unwrap(), json(expected));
    }
}

#[test]
fn a_value_that_does_not_match_is_refused_with_its_field() {
    let item = record("I", "{'name':'n','type':['null','int']}");
    let order = record("O", &format!("{{'name':'items','type':['null',{{'type':'array','items':{item}}}]}}"));
    let timestamp = logical("long", "timestamp-millis");
    for (schema, given, expected) in [
        (&*order, "{'items':[{'n':1},{'m':1}]}", "field 'items[1].m': 'I' has no such field"),
        (&order, "{'items':[{}]}", "field 'items[0].n': it is missing, and has no default"),
        (&order, "{'items':[{'n':'1'}]}", "expected one of ['null', 'int'], but found the string '1'"),
        (&order, "{'items':[{'n':2147483648}]}", "is out of range for 'int'"),
        (&order, "{'items':[{'n':{'int':1.5}}]}", "the number 1.5 is not an integer"),
        ("'float'", "1e39", "out of range"),
        ("'bytes'", "'€'", "is not bytes"),
        ("{'type':'fixed','name':'F','size':2}", "'a'", "has 1 bytes, but 'F' has 2"),
        ("{'type':'enum','name':'E','symbols':['A'],'default':'A'}", "'B'", "is not a symbol of 'E'"),
        (DECIMAL, "1.234", "more than 2 digits after the point"),
        (DECIMAL, "100", "too many digits for decimal(4, 2)"),
        (DECIMAL, "'12'", "write a number without quotes"),
        (&timestamp, "'2026-01-31T12:30:00'", "write it like '1970-01-01T00:00:00.000Z'"),
        (&timestamp, "'2026-01-31T12:30:00.0001Z'", "is not a 'timestamp-millis'"),
    ] {
        assert_fails(encode(&parse(schema), given), expected);
    }
}

#[test]
fn a_string_is_not_taken_as_the_bytes_of_a_decimal_or_a_uuid() {
    let fixed = "{'type':'fixed','name':'D','size':5,'logicalType':'decimal','precision':9,'scale':2}";
    for schema in [DECIMAL, fixed, &format!("['null',{DECIMAL}]")] {
        for given in ["'12,50'", "'+5.00'", "'.5'", "' 1.50'", "'$5'", "'1e3'", "'n/a'", "''"] {
            assert_fails(encode(&parse(schema), given), "write a number without quotes");
        }
    }
    let uuid = parse("{'type':'fixed','name':'U','size':16,'logicalType':'uuid'}");
    assert_fails(encode(&uuid, "'0123456789abcdef'"), "is not a UUID");
    let big = parse(&logical("bytes", "big-decimal"));
    assert_fails(encode(&big, "'12.50'"), "is not a 'big-decimal'");
    assert_eq!(encode(&big, r"'\u0002\u0007\u0004'").unwrap(), [2, 7, 4]);
}

#[test]
fn a_branch_is_named_only_if_its_value_is_ambiguous() {
    let event = |name| record(name, "{'name':'id','type':'long'}");
    let other = record("Other", "{'name':'name','type':'long'}");
    let events = format!("['null',{},{},{other}]", event("n.Paid"), event("Paid"));
    let with_map = format!("[{},{{'type':'map','values':'long'}},'int','long']", event("R"));
    let texts = format!("['string',{},{{'type':'enum','name':'E','symbols':['A']}}]", logical("int", "date"));
    let cases: &[(&str, &[u8], &str)] = &[
        (&events, &[0], "null"),
        (&events, &[2, 14], "{'n.Paid':{'id':7}}"),
        (&events, &[4, 14], "{'Paid':{'id':7}}"),
        (&events, &[6, 14], "{'name':7}"),
        (&with_map, &[0, 14], "{'R':{'id':7}}"),
        (&with_map, b"\x02\x02\x04id\x0e\0", "{'map':{'id':7}}"),
        (&with_map, b"\x02\x02\x02x\x0e\0", "{'x':7}"),
        (&with_map, b"\x02\x02\x08long\x0e\0", "{'map':{'long':7}}"),
        (&with_map, &[6, 14], "{'long':7}"),
        (&with_map, &[6, 0x80, 0x80, 0x80, 0x80, 0x10], "2147483648"),
        (&texts, b"\0\x02B", "'B'"),
        (&texts, b"\0\x02A", "{'string':'A'}"),
        (&texts, &[2, 0], "{'int':'1970-01-01'}"),
        (&texts, &[4, 0], "{'E':'A'}"),
        ("['float','double']", &[2, 0, 0, 0, 0, 0, 0, 0xf8, 0x3f], "{'double':1.5}"),
        ("['string','double']", &[2, 0, 0, 0, 0, 0, 0, 0xf8, 0x7f], "{'double':'NaN'}"),
        ("['string','bytes']", b"\x02\x02a", "{'bytes':'a'}"),
    ];
    for (schema, payload, text) in cases {
        let schema = parse(schema);
        assert_eq!(decode(&schema, payload).unwrap(), json(text));
        assert_eq!(encode(&schema, text).unwrap(), *payload, "{text}");
    }
    assert_fails(encode(&parse(&events), "{'id':7}"), "fits both 'n.Paid' and 'Paid'; name its type");
    let same_name = parse(&format!("[{},{}]", event("a.R"), event("b.R")));
    assert_fails(encode(&same_name, "{'R':{'id':7}}"), "fits both 'a.R' and 'b.R'");
}

#[test]
fn many_values_of_a_wide_union_or_with_many_defaults_fit_the_budget() {
    let fields: Vec<_> =
        (0..300).map(|at| format!("{{'name':'f{at}','type':['null','int'],'default':null}}")).collect();
    let events: Vec<_> =
        (0..300).map(|at| record(&format!("E{at}"), &format!("{{'name':'e{at}','type':'int'}}"))).collect();
    for (items, item) in
        [(record("R", &fields.join(",")), "{}"), (format!("[{}]", events.join(",")), "{'e299':1}")]
    {
        let schema = parse(&format!("{{'type':'array','items':{items}}}"));
        assert_eq!(encode(&schema, &format!("[{}]", [item; 600].join(","))).map(drop), Ok(()));
    }
}

/// Case 28.
#[test]
fn a_truncated_or_malformed_payload_is_refused_with_the_reason() {
    let schema = parse(&record("R", "{'name':'a','type':['null','double']},{'name':'b','type':'string'}"));
    let payload = encode(&schema, "{'a':1,'b':'text'}").unwrap();
    for length in 0..payload.len() {
        let field = if length < 9 { "a" } else { "b" };
        assert_fails(decode(&schema, &payload[..length]), &format!("field '{field}': the payload ends"));
    }
    assert_fails(decode(&schema, &[0, 0, 0]), "the value ends after 2 of 3 bytes");
    assert_fails(decode(&schema, &[4]), "the index 2 is none of the 2 types of the union");
    assert_fails(decode(&schema, &[0, 1]), "the length -1 is invalid");
    assert_fails(decode(&schema, &[0, 2, 0xff]), "field 'b': the string is not valid UTF-8");
    assert_fails(decode(&parse("'long'"), &[0xff; 11]), "more than 64 bits");
    assert_fails(decode(&parse("'int'"), &[0x80, 0x80, 0x80, 0x80, 0x10]), "out of range for an int");
    assert_fails(decode(&parse("'boolean'"), &[2]), "not a boolean");
}

/// Case 27.
#[test]
fn a_billion_nulls_deep_recursion_and_exponential_references_exhaust_a_limit() {
    let billion = encode(&parse("'long'"), "1000000000").unwrap();
    assert_fails(decode(&parse("{'type':'array','items':'null'}"), &billion), "too complex");

    let list = parse(&record("L", "{'name':'n','type':['null','L']}"));
    let nested = |depth: usize| [vec![2; depth - 1], vec![0]].concat();
    assert_eq!(encode(&list, &decode(&list, &nested(100)).unwrap()).unwrap(), nested(100));
    assert_fails(decode(&list, &nested(100_000)), "100 levels");
    let endless = parse(&record("L", "{'name':'n','type':'L','default':{}}"));
    assert_fails(decode(&endless, &[]), "100 levels");
    assert_fails(encode(&endless, "{}"), "100 levels");

    let fields = "{'name':'a','type':'PREVIOUS','default':{}},{'name':'b','type':'PREVIOUS','default':{}}";
    let doubling = parse(&chain(60, "", fields));
    assert_fails(decode(&doubling, &[120]), "too complex");
    assert_fails(encode(&doubling, "{'R60':{}}"), "too complex");
}

/// Case 27.
#[test]
fn nested_unions_of_similar_records_take_no_exponential_time() {
    let twin = |name, last| {
        record(name, &format!("{{'name':'n','type':['null','A','B']}},{{'name':'x','type':'{last}'}}"))
    };
    let twins = format!("[{},{}]", twin("A", "int"), twin("B", "string"));
    let value = |innermost| "{'n':".repeat(60) + innermost + &",'x':'s'}".repeat(60);
    let schema = parse(&twins);
    assert_eq!(decode(&schema, &encode(&schema, &value("null")).unwrap()).unwrap(), json(&value("null")));
    assert_fails(encode(&schema, &value("1")), "but found the number 1");
    let with_default =
        |innermost| record("R", &format!("{{'name':'f','type':{twins},'default':{}}}", value(innermost)));
    assert!(try_parse(&with_default("null"), Strictness::New).is_ok());
    assert_fails(try_parse(&with_default("1"), Strictness::New), "invalid default");
}

#[test]
fn a_record_with_2000_fields_is_evolved_and_carries_a_megabyte() {
    let version = |count| {
        let field = |at| format!("{{'name':'f{at}','type':['null','string'],'default':null}}");
        parse(&record("R", &(0..count).map(field).collect::<Vec<_>>().join(",")))
    };
    let (old, new) = (version(2_000), version(2_001));
    assert!(compare(&new, &old).is_compatible() && compare(&old, &new).is_compatible());
    let members: Vec<_> = (0..2_000).map(|at| format!("'f{at}':'{}'", "a".repeat(500))).collect();
    let value = format!("{{{}}}", members.join(","));
    assert_eq!(decode(&old, &encode(&old, &value).unwrap()).unwrap(), json(&value));
}

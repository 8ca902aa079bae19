//! One table of cases over all formats, and the limits.

use crate::limits::{DEFAULT_BYTES_MAX, FAULT_BYTES_MAX, SHAPE_DEPTH_MAX, TIMESTAMPS_US};
use crate::{
    Decoded, Envelope, Format, Frame, Member, Members, Payload, Scalar, Schema, Shape, Strictness, Typed,
    Typing, Value,
};

const PREFIX: [u8; 5] = [0, 0, 0, 0, 1];
const IMPORTS: [&str; 7] = [
    "google/protobuf/timestamp",
    "google/protobuf/wrappers",
    "google/protobuf/struct",
    "google/type/date",
    "google/type/timeofday",
    "google/type/decimal",
    "confluent/type/decimal",
];

/// Asserts what holds for every decoded payload.
pub(crate) fn check(typed: &Typed, decoded: &Decoded<'_>) {
    assert!(conforms(&typed.shape, &decoded.value), "{decoded:?} is no {:?}", typed.shape);
    assert!(decoded.fault.as_ref().is_none_or(|fault| fault.len() <= FAULT_BYTES_MAX), "{decoded:?}");
}

fn conforms(shape: &Shape, value: &Value<'_>) -> bool {
    match (shape, value) {
        (_, Value::Null) => true,
        (Shape::Scalar(scalar), _) => match (scalar, value) {
            (Scalar::Boolean, Value::Boolean(_))
            | (Scalar::Int | Scalar::Date, Value::Int(_))
            | (Scalar::Long | Scalar::Time, Value::Long(_))
            | (Scalar::Float, Value::Float(_))
            | (Scalar::Double, Value::Double(_))
            | (Scalar::Binary, Value::Bytes(_)) => true,
            (Scalar::Timestamp | Scalar::Instant, Value::Long(micros)) => TIMESTAMPS_US.contains(micros),
            (Scalar::Decimal(digits, _), Value::Decimal(number)) => {
                number.unsigned_abs() < 10_u128.pow((*digits).into())
            }
            (Scalar::String | Scalar::Json, Value::Bytes(bytes)) => str::from_utf8(bytes).is_ok(),
            (Scalar::Number, Value::Bytes(bytes)) => bytes.iter().all(|byte| b"-.0123456789".contains(byte)),
            _ => false,
        },
        (Shape::Struct(members) | Shape::Union(members), Value::Struct(values)) => {
            let fits = |(member, value): (&Member, _)| {
                conforms(&member.shape, value)
                    && member.default.iter().all(|value| conforms(&member.shape, value))
            };
            members.all.len() == values.len() && members.all.iter().zip(values).all(fits)
        }
        (Shape::List(shape), Value::List(values)) => values.iter().all(|value| conforms(shape, value)),
        (Shape::Map(scalar, shape), Value::Map(entries)) => entries.iter().all(|(key, value)| {
            *key != Value::Null && conforms(&Shape::Scalar(*scalar), key) && conforms(shape, value)
        }),
        _ => false,
    }
}

fn join(parts: impl Iterator<Item = String>) -> String {
    parts.collect::<Vec<_>>().join(",")
}

fn show_shape(shape: &Shape) -> String {
    let all = |members: &Members| {
        join(members.all.iter().map(|it| format!("{}:{}", it.name, show_shape(&it.shape))))
    };
    match shape {
        Shape::Scalar(scalar) => format!("{scalar:?}"),
        Shape::Struct(members) => format!("{{{}}}", all(members)),
        Shape::Union(members) => format!("({})", all(members)),
        Shape::List(item) => format!("[{}]", show_shape(item)),
        Shape::Map(key, value) => format!("<{key:?},{}>", show_shape(value)),
    }
}

fn show(value: &Value<'_>) -> String {
    match value {
        Value::Null => "null".to_owned(),
        Value::Boolean(value) => value.to_string(),
        Value::Int(number) => number.to_string(),
        Value::Long(number) => number.to_string(),
        Value::Decimal(number) => number.to_string(),
        Value::Float(number) => format!("{number:?}"),
        Value::Double(number) => format!("{number:?}"),
        Value::Bytes(bytes) => format!("\"{}\"", bytes.escape_ascii()).replace("\\\"", "\""),
        Value::Struct(values) => format!("{{{}}}", join(values.iter().map(show))),
        Value::List(values) => format!("[{}]", join(values.iter().map(show))),
        Value::Map(entries) => {
            format!("<{}>", join(entries.iter().map(|(key, value)| show(key) + ":" + &show(value))))
        }
    }
}

/// The result for the field `a`, as the cases have it.
fn result(typed: &Typed, decoded: &Decoded<'_>, record: &str) -> String {
    check(typed, decoded);
    let (Shape::Struct(members), Value::Struct(values)) = (&typed.shape, &decoded.value) else {
        panic!("{decoded:?}")
    };
    assert_eq!((&*members.record, show(&values[1])), (record, "7".to_owned()));
    let marked = |mark: &str, text: Option<&String>| text.map_or_default(|text| mark.to_owned() + text);
    [
        show_shape(&members.all[0].shape),
        marked("=", members.all[0].default.as_ref().map(show).as_ref()),
        marked(" ", Some(&show(&values[0]))),
        marked(" + ", decoded.extra.as_ref()),
        marked(" ! ", decoded.fault.as_ref()),
    ]
    .concat()
}

fn parse(format: Format, text: &str) -> Schema {
    Schema::parse(format, text, &[], Strictness::Stored).expect(text)
}

/// The results in each way that a format has. An envelope has no basic typing.
fn results(format: &str, kind: &str, value: &str, typing: Typing) -> Vec<String> {
    let json = if value == "-" { r#"{"z":7}"#.to_owned() } else { format!(r#"{{"a":{value},"z":7}}"#) };
    let decode = |payload: Payload<'_, '_>, record| {
        let typed = payload.typed(typing).unwrap();
        result(&typed, &payload.decode(&typed).expect(kind), record)
    };
    let framed = |schema: &Schema, bytes: &[u8], record| {
        decode(Payload::framed(schema, &Frame::parse(None, bytes).unwrap()).expect(kind), record)
    };
    let binary = |schema: Schema, indexes: &[u8], z: &[u8]| {
        let bytes = if let Some(hex) = value.strip_prefix("x ").map(|hex| hex.replace(' ', "")) {
            let a: Vec<_> = (0..hex.len())
                .step_by(2)
                .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap())
                .collect();
            [&PREFIX, indexes, &a, z].concat()
        } else {
            schema.encode(1, None, &json).expect(kind)
        };
        vec![framed(&schema, &bytes, "n.R")]
    };
    match (format, typing) {
        ("avro", _) => {
            let fields = format!(r#"[{{"name":"a","type":{kind}}},{{"name":"z","type":"int"}}]"#);
            binary(
                parse(Format::Avro, &format!(r#"{{"type":"record","name":"n.R","fields":{fields}}}"#)),
                &[],
                &[14],
            )
        }
        ("proto", _) => {
            let imports = IMPORTS.map(|path| format!("import '{path}.proto';")).concat();
            let text =
                format!("syntax = 'proto3'; package n; {imports} message R {{ {kind}; int32 z = 2; }}");
            let schema = parse(Format::Protobuf, &text);
            let descriptor = parse(Format::Protobuf, &schema.serialized().unwrap());
            [schema, descriptor].into_iter().flat_map(|schema| binary(schema, &[0], &[16, 7])).collect()
        }
        ("json", _) => {
            let schema =
                parse(Format::Json, &format!(r#"{{"properties":{{"a":{kind},"z":{{"type":"integer"}}}}}}"#));
            let plain = decode(Payload::plain(&schema, json.as_bytes()).unwrap(), "");
            vec![plain, framed(&schema, &[&PREFIX, json.as_bytes()].concat(), "")]
        }
        (_, Typing::Basic) => Vec::new(),
        _ => {
            let fields = format!(r#"[{{{kind},"field":"a"}},{{"type":"int8","field":"z"}}]"#);
            let text = format!(
                r#"{{"schema":{{"type":"struct","name":"n.R","fields":{fields}}},"payload":{json}}}"#
            );
            let envelope = Envelope::parse(text.as_bytes()).expect(kind);
            let typed = envelope.typed().expect(kind);
            vec![result(&typed, &envelope.decode(&typed).expect(kind), "n.R")]
        }
    }
}

#[test]
fn each_format_gives_the_declared_type_and_nulls_only_a_value_that_does_not_fit() {
    let cases =
        include_str!("cases.txt").replace("$c", "org.apache.kafka.connect.data").replace("$d", "io.debezium");
    let mut failures = Vec::new();
    for line in cases.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let cells: Vec<_> = line.split(" | ").collect();
        for (typing, expected) in [(Typing::Declared, cells[3]), (Typing::Basic, cells[cells.len() - 1])] {
            for found in results(cells[0], cells[1], cells[2], typing) {
                if found != expected && !(expected.contains(" ! ") && found.starts_with(expected)) {
                    failures.push(format!("{line}\n    {typing:?}: {found}"));
                }
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn only_a_malformed_payload_or_a_root_of_another_kind_fails() {
    let (object, integer) = (r#"{"properties":{"a":{"type":"integer"}}}"#, r#"{"type":"integer"}"#);
    for (schema, payload, error) in [
        (object, "[1]", Some("[1] is not an object")),
        (object, r#" "a""#, Some("is not an object")),
        (object, r#"{"a":[}"#, Some("not JSON")),
        (object, r#"{"a":{}} x"#, Some("not JSON")),
        (object, "", Some("not JSON")),
        (object, " null", None),
        (integer, r#""x""#, Some("is not a signed 64-bit integer")),
        (integer, "1.5", None),
        (r#"{"type":["integer","boolean"]}"#, "{}", Some("is not of a declared type")),
    ] {
        let schema = parse(Format::Json, schema);
        let plain = Payload::plain(&schema, payload.as_bytes()).unwrap();
        match (plain.decode(&plain.typed(Typing::Basic).unwrap()), error) {
            (Ok(decoded), None) => assert_eq!(decoded.value, Value::Null),
            (Err(found), Some(error)) => assert!(found.0.contains(error), "{payload}: {found}"),
            (found, _) => panic!("{payload}: {found:?}"),
        }
    }
}

#[test]
fn only_connects_envelope_is_recognized() {
    for (text, is_envelope) in [
        (r#"{"schema":{"type":"int8"},"payload":null}"#, true),
        (" {\n\"payload\" : 1, \"schema\" : { \"optional\": true, \"type\": \"int8\" } }\n", true),
        (r#"{"schema":null,"payload":1}"#, false),
        (r#"{"payload":1,"schema":["int8"]}"#, false),
        (r#"{"schema":{"type":"object"},"payload":{}}"#, false),
        (r#"{"schema":{"type":"int8"}}"#, false),
        (r#"{"schema":{"type":"int8"},"payload":1,"id":2}"#, false),
        (r#"{"schema":{"type":"int8"},"payload":1} x"#, false),
        ("\0\0\0\0\x01", false),
    ] {
        assert_eq!(Envelope::parse(text.as_bytes()).is_some(), is_envelope, "{text}");
    }
}

#[test]
fn an_invalid_or_deep_schema_of_an_envelope_is_refused() {
    let levels = SHAPE_DEPTH_MAX + 1;
    let deep = r#"{"type":"array","items":"#.repeat(levels) + r#"{"type":"int8"}"# + &"}".repeat(levels);
    for (schema, cause) in [
        (r#"{"type":"array"}"#, "'items' is missing"),
        (r#"{"type":"struct","fields":[{"field":"a","type":"int"}]}"#, "field 'a': 'int' is not a type"),
        (r#"{"type":"struct","fields":[{"field":"a","type":"int8"},{"field":"a","type":"int8"}]}"#, "twice"),
        (&deep, "limit of 24 levels"),
    ] {
        let text = format!(r#"{{"schema":{schema},"payload":null}}"#);
        let envelope = Envelope::parse(text.as_bytes()).unwrap();
        assert_eq!(envelope.schema(), schema);
        let error = envelope.typed().unwrap_err();
        assert!(error.0.contains(cause), "{error}");
    }
}

#[test]
fn faults_and_defaults_are_bounded() {
    let items = join((0..100).map(|_| format!("\"{}\"", "é".repeat(1_000))));
    let found = results(
        "connect",
        r#""type":"array","items":{"type":"int8"}"#,
        &format!("[{items}]"),
        Typing::Declared,
    );
    assert!(found[0].ends_with("é... is not a signed 32-bit integer; and 96 more"), "{found:?}");
    for size in [DEFAULT_BYTES_MAX, DEFAULT_BYTES_MAX + 1] {
        let default = format!(r#""default":"{}""#, "x".repeat(size));
        for (format, kind) in [
            ("avro", format!(r#""string",{default}"#)),
            ("json", format!(r#"{{"type":"string",{default}}}"#)),
            ("connect", format!(r#""type":"string",{default}"#)),
        ] {
            let found = results(format, &kind, r#""""#, Typing::Declared);
            assert_eq!(found[0].starts_with("String="), size == DEFAULT_BYTES_MAX, "{format}");
        }
    }
}

#[test]
fn a_stored_value_is_read_back_unchanged() {
    let value = Value::Map(vec![(
        Value::Bytes(b"\xff"[..].into()),
        Value::List(vec![Value::Decimal(-10_i128.pow(37)), Value::Double(0.1), Value::Null]),
    )]);
    let read: Value<'static> = serde_json::from_str(&serde_json::to_string(&value).unwrap()).unwrap();
    assert_eq!(read, value);
}

//! The compatibility levels.

use super::*;

fn field(name: &str, kind: &str) -> Value {
    record("R", &format!(r#"{{"name":"{name}","type":"{kind}"}}"#))
}

#[test]
fn each_level_checks_its_directions_and_versions() {
    // The first version has the field `a`, and the latest has no field.
    let candidates =
        [field("b", "int"), numbered(1), record("R", r#"{"name":"a","type":"string","default":""}"#)];
    let only_backward = record("R", r#"{"name":"a","type":"long","default":0}"#);
    for (level, expected) in [
        ("NONE", [true, true, true, true]),
        ("BACKWARD", [false, true, true, true]),
        ("BACKWARD_TRANSITIVE", [false, true, false, true]),
        ("FORWARD", [true, true, true, true]),
        ("FORWARD_TRANSITIVE", [false, false, false, false]),
        ("FULL", [false, true, true, true]),
        ("FULL_TRANSITIVE", [false, false, false, false]),
    ] {
        for (candidate, is_compatible) in candidates.iter().chain([&only_backward]).zip(expected) {
            let mut registry = Registry::new();
            registry.register("a", &field("a", "int"));
            registry.register("a", &record("R", ""));
            registry.configure("a", &json!({ "compatibility": level }));
            let verdict = registry.send("POST /compatibility/subjects/a/versions", candidate);
            assert_eq!(verdict, json!({ "is_compatible": is_compatible }), "{level} {candidate}");
            assert_eq!(code(&registry.post("a", candidate)), if is_compatible { 200 } else { 409 });
        }
    }
}

/// Case 2: each is compatible with the state that its node saw, but the writer checks them in turn.
#[test]
fn of_two_mutually_incompatible_versions_the_second_gets_409() {
    let mut registry = Registry::new();
    registry.register("a", &record("R", ""));
    let rivals = [r#"{"name":"x","type":"int","default":0}"#, r#"{"name":"x","type":"string","default":""}"#];
    let rivals = rivals.map(|field| record("R", field));
    for rival in &rivals {
        assert_eq!(
            registry.send("POST /compatibility/subjects/a/versions/latest", rival)["is_compatible"],
            true
        );
    }
    assert_eq!(rivals.map(|rival| code(&registry.post("a", &rival))), [200, 409]);
}

#[test]
fn a_refusal_gives_the_kind_version_path_field_remedy_and_level() {
    let mut registry = Registry::new();
    registry.register("a", &record("R", ""));
    let refusal = registry.post("a", &field("age", "int"));
    for part in [
        "Schema being registered is incompatible with an earlier schema for subject \"a\"",
        "READER_FIELD_MISSING_DEFAULT_VALUE at /fields/0, compared with version 1",
        "age",
        "new schema",
        "Remedy: ",
        "level is BACKWARD",
        "PUT /config/a",
        "{oldSchemaVersion: 1}",
        "compatibility: 'BACKWARD'",
    ] {
        assert_error(&refusal, 409, part);
    }
    assert!(!refusal["message"].as_str().unwrap().contains("reader's schema"));
}

#[test]
fn a_check_compares_with_the_requested_version_and_ignores_deleted_ones() {
    let mut registry = Registry::new();
    let check = |registry: &mut Registry, path: &str| {
        registry.send(&format!("POST /compatibility/subjects/a/{path}"), &avro("\"int\""))
    };
    assert_eq!(
        check(&mut registry, "versions/latest?verbose=true"),
        json!({ "is_compatible": true, "messages": [] })
    );
    assert_eq!(code(&check(&mut registry, "versions/1")), 40402);
    registry.register("a", &avro("\"int\""));
    registry.register("a", &avro("\"long\""));
    assert_eq!(check(&mut registry, "versions/1"), json!({ "is_compatible": true }));
    assert!(
        check(&mut registry, "versions/2?verbose=True")["messages"][0]
            .as_str()
            .unwrap()
            .contains("TYPE_MISMATCH")
    );
    registry.delete("/subjects/a/versions/2");
    assert_eq!(check(&mut registry, "versions"), json!({ "is_compatible": true }));
    assert_eq!(code(&registry.send("POST /compatibility/subjects/a/versions", &avro("{"))), 42201);
    assert_eq!(
        registry.send("POST /compatibility/subjects/a/versions?verbose=true", &avro("{"))["is_compatible"],
        false
    );
}

#[test]
fn only_versions_of_the_same_group_are_compared() {
    let mut registry = Registry::new();
    registry.configure("a", &json!({ "compatibilityGroup": "major" }));
    let mut post = |text, major| {
        code(
            &registry
                .post("a", &with(avro(text), &json!({ "metadata": { "properties": { "major": major } } }))),
        )
    };
    assert_eq!(
        [post("\"int\"", 1), post("\"string\"", 2), post("\"bytes\"", 1), post("\"long\"", 1)],
        [200, 200, 409, 200]
    );
}

#[test]
fn a_doubtful_change_is_accepted_with_a_warning() {
    let mut registry = Registry::new();
    let timestamp = |unit: &str| avro(&format!(r#"{{"type":"long","logicalType":"timestamp-{unit}"}}"#));
    assert_eq!(registry.post("a", &timestamp("millis"))["warnings"], Value::Null);
    assert!(
        registry.send("POST /compatibility/subjects/a/versions", &timestamp("micros"))["warnings"][0]
            .is_string()
    );
    assert!(registry.post("a", &timestamp("micros"))["warnings"][0].is_string());
}

#[test]
fn the_policy_lenient_lets_an_open_json_object_gain_a_property() {
    let mut registry = Registry::new();
    let object = |properties: Value| json!({ "schemaType": "JSON", "schema": json!({ "type": "object", "properties": properties }).to_string() });
    registry.register("a", &object(json!({})));
    let grown = object(json!({ "age": { "type": "integer" } }));
    assert_error(&registry.post("a", &grown), 409, "age");
    registry.configure("a", &json!({ "compatibilityPolicy": "LENIENT" }));
    registry.register("a", &grown);
    assert_error(&registry.post("a", &numbered(1)), 409, "SCHEMA_TYPE_CHANGED");
}

#[test]
fn a_long_history_of_cheap_comparisons_does_not_exhaust_the_budget() {
    let mut registry = Registry::new();
    // Each comparison takes one step for each symbol, and all of them take 6 million.
    let symbols: Vec<_> = (0..20_000).map(|number| format!("S{number}")).collect();
    let schema =
        avro(&json!({ "type": "enum", "name": "E", "symbols": symbols, "default": "S0" }).to_string());
    for number in 1..=150 {
        registry.foreign_schema("a", number, 1, schema.clone());
    }
    registry.configure("a", &json!({ "compatibility": "FULL_TRANSITIVE" }));
    let changed = with(schema, &json!({ "metadata": { "properties": { "owner": "x" } } }));
    assert_eq!(registry.post("a", &changed)["version"], 151);
}

//! References between schemas.

use chronik_schema::limits::REFERENCES_MAX;

use super::*;

/// Case 18: a schema that is read by its id needs its references.
#[test]
fn a_referenced_version_cannot_be_deleted() {
    let mut registry = Registry::new();
    registry.register("Part", &record("Part", ""));
    registry.register("User", &referring("User", &[("Part", 1)]));
    assert_eq!(registry.get("/subjects/Part/versions/latest/referencedby"), json!([2]));
    for target in ["/subjects/Part", "/subjects/Part/versions/1"] {
        assert_error(&registry.delete(target), 42206, "One or more references exist to the schema");
    }
    registry.delete("/subjects/User");
    assert_eq!(registry.get("/subjects/Part/versions/1/referencedby"), json!([]));
    assert_eq!(registry.delete("/subjects/Part"), json!([1]));
    assert_error(&registry.post("Other", &referring("Other", &[("Part", 1)])), 42201, "does not exist");
    let check =
        registry.send("POST /compatibility/subjects/Other/versions", &referring("Other", &[("Part", 1)]));
    assert_error(&check, 42201, "does not exist");
    assert_error(&registry.delete("/subjects/Part?permanent=true"), 42206, "subject 'User' permanently");
    registry.purge("/subjects/User");
    registry.purge("/subjects/Part");
}

/// Case 18: only another registry can have stored a cycle.
#[test]
fn missing_and_cyclic_references_are_refused() {
    let mut registry = Registry::new();
    assert_error(
        &registry.post("User", &referring("User", &[("User", 1)])),
        42201,
        "version 1 of subject 'User'",
    );
    registry.foreign_schema("A", 1, 1, referring("A", &[("B", 1)]));
    registry.foreign_schema("B", 1, 2, referring("B", &[("A", 1)]));
    assert_error(&registry.post("User", &referring("User", &[("A", 1)])), 42201, "cycle");
}

/// Case 18: a later version of the target must not change what the id means.
#[test]
fn the_version_minus_one_is_pinned() {
    let mut registry = Registry::new();
    registry.register("R", &numbered(1));
    let user = referring("User", &[("R", -1)]);
    assert_eq!([registry.register("User", &user), registry.register("User", &user)], [2, 2]);
    registry.register("R", &numbered(2));
    assert_eq!(
        registry.get("/schemas/ids/2")["references"],
        json!([{ "name": "R", "subject": "R", "version": 1 }])
    );
    assert_eq!(registry.post("User", &user)["references"][0]["version"], 2);
}

/// Case 27: each level doubles the paths to the first schema.
#[test]
fn exponential_references_are_visited_once() {
    let mut registry = Registry::new();
    let level = |depth: i32| [format!("A{depth}"), format!("B{depth}")];
    for depth in 0..40 {
        let below = level(depth - 1);
        let targets = if depth == 0 { vec![] } else { vec![(&*below[0], 1), (&*below[1], 1)] };
        for (at, name) in (1..).zip(level(depth)) {
            registry.foreign_schema(&name, 1, 2 * depth + at, referring(&name, &targets));
        }
    }
    assert_eq!(registry.register("Top", &referring("Top", &[("A39", 1)])), 81);
    registry.acls = Acls::only(&[]);
    assert_eq!(code(&registry.get("/schemas/ids/1")), 40301);
}

/// Case 27: the limits apply before any schema is parsed.
#[test]
fn too_many_references_and_deep_nesting_are_refused_and_others_continue() {
    let mut registry = Registry::new();
    let count = i32::try_from(REFERENCES_MAX).unwrap() + 1;
    registry.foreign_schema("T1", 1, 1, record("T1", ""));
    for id in 2..=count {
        let name = format!("T{id}");
        registry.foreign_schema(&name, 1, id, referring(&name, &[(&format!("T{}", id - 1), 1)]));
    }
    assert_error(
        &registry.post("a", &referring("A", &[(&format!("T{count}"), 1)])),
        42201,
        "limit of 1000 schemas",
    );
    assert_error(
        &registry.post("a", &referring("A", &vec![("T1", 1); REFERENCES_MAX + 1])),
        42201,
        "limit of 1000",
    );
    let nested = r#"{"type":"array","items":"#.repeat(5_000) + "\"int\"" + &"}".repeat(5_000);
    assert_error(&registry.post("a", &avro(&nested)), 42201, "100");
    registry.register("a", &referring("A", &[("T3", 1)]));
}

/// Case 26: a reference resolves only to stored schemas.
#[test]
fn an_undeclared_reference_to_a_url_or_file_is_refused() {
    let mut registry = Registry::new();
    for (format, text) in [
        ("JSON", r#"{"$ref":"http://127.0.0.1:1/a.json"}"#),
        ("JSON", r#"{"properties":{"a":{"$ref":"file:///missing/a.json"}}}"#),
        ("PROTOBUF", r#"syntax = "proto3"; import "Cargo.toml"; message A {}"#),
    ] {
        assert_error(
            &registry.post("a", &json!({ "schemaType": format, "schema": text })),
            42201,
            "Invalid schema",
        );
    }
    assert!(registry.log.is_empty());
}

#[test]
fn normalization_sorts_references() {
    let mut registry = Registry::new();
    registry.register("A", &record("A", ""));
    registry.register("B", &record("B", ""));
    let mut user = referring("User", &[("B", 1), ("A", 1)]);
    assert_eq!(
        registry.send("POST /subjects/u/versions?normalize=true", &user)["references"][0]["name"],
        "A"
    );
    user["references"].as_array_mut().unwrap().reverse();
    assert_eq!(registry.send("POST /subjects/v/versions?normalize=true", &user)["id"], 3);
}

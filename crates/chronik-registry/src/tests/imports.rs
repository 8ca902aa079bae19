//! What another registry has accepted is imported and stays usable, although it would be refused as new input.

use super::*;
use crate::{SUBJECT_BYTES_MAX, TEXT_BYTES_MAX};

fn import(registry: &mut Registry, subject: &str, id: i32, body: &Value) -> Value {
    registry.post(subject, &with(body.clone(), &json!({ "id": id, "version": id })))
}

#[test]
fn a_schema_that_cannot_be_parsed_is_imported_as_text_and_found_again() {
    let nested = r#"{"type":"array","items":"#.repeat(5_000) + "\"int\"" + &"}".repeat(5_000);
    let protobuf = json!({ "schemaType": "PROTOBUF", "schema": "message A { optional int32 = ; }" });
    for body in [avro(&nested), protobuf] {
        let mut registry = Registry::new();
        registry.set_mode("", "IMPORT");
        import(&mut registry, "a", 1, &numbered(1));
        assert!(import(&mut registry, "a", 2, &body)["warnings"][0].is_string());
        assert_eq!(
            [import(&mut registry, "a", 2, &body), import(&mut registry, "b", 2, &body)].map(|it| code(&it)),
            [200; 2]
        );
        registry.set_mode("", "READWRITE");
        assert_eq!(registry.compacted().get("/schemas/ids/2")["schema"], body["schema"]);
        assert_eq!(registry.lookup("a", &body)["version"], 2);
        registry.delete("/subjects/b");
        assert_eq!([registry.register("b", &body), registry.register("c", &body)], [2, 2]);
        assert_eq!(code(&registry.post(":.other:a", &body)), 42201);
        assert_error(&registry.post("a", &numbered(2)), 409, "level NONE");
        registry.configure("a", &json!({ "compatibility": "NONE" }));
        registry.register("a", &numbered(2));
    }
}

#[test]
fn names_rules_and_sizes_are_not_checked_for_an_import_or_for_what_exists() {
    let mut registry = Registry::new();
    let long_name = "x".repeat(SUBJECT_BYTES_MAX + 1);
    let large = avro(
        &json!({ "type": "fixed", "name": "F", "size": 1, "doc": "x".repeat(TEXT_BYTES_MAX) }).to_string(),
    );
    let untyped_rule = with(numbered(1), &json!({ "ruleSet": { "domainRules": [{ "name": "two words" }] } }));
    registry.set_mode("", "IMPORT");
    assert_eq!(import(&mut registry, &long_name, 1, &untyped_rule)["id"], 1);
    assert_eq!(import(&mut registry, "large", 2, &large)["id"], 2);
    assert_eq!(code(&import(&mut registry, ":.c:", 3, &numbered(3))), 42208);
    registry.set_mode("", "READWRITE");
    registry.configure(&long_name, &json!({ "compatibility": "FULL" }));
    assert_eq!(registry.set_mode(&long_name, "READWRITE"), 200);
    assert_eq!([registry.register(&long_name, &numbered(2)), registry.register("b", &large)], [3, 2]);
}

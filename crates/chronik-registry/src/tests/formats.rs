//! Which texts are the same schema.

use chronik_schema::{Budget, Frame, SchemaId};

use super::*;

const ORDER: &str = "syntax = \"proto3\";\npackage shop;\n// An order.\nmessage Order { Item item = 1; map<string, int32> counts = 2; }\n\
                     message Item { string name = 1; }";
/// What `protoc` makes of a message `Account` with a map, and then the messages `Credit` and `Debit`.
const ACCOUNT_DESCRIPTOR: &str = "Cg1hY2NvdW50LnByb3RvIpQBCgdBY2NvdW50EiQKBmxhYmVscxgBIAMoCzIULkFjY291bnQuTGFiZWxz\
    RW50cnkaLQoLTGFiZWxzRW50cnkSCwoDa2V5GAEgASgJEg0KBXZhbHVlGAIgASgJOgI4ARoaCgZDcmVk\
    aXQSEAoIY3JlZGl0ZWQYASABKAMaGAoFRGViaXQSDwoHZGViaXRlZBgBIAEoA2IGcHJvdG8z";

fn protobuf(text: &str) -> Value {
    json!({ "schemaType": "PROTOBUF", "schema": text })
}

fn descriptor() -> Value {
    let mut registry = Registry::new();
    registry.register("a", &protobuf(ORDER));
    protobuf(registry.get("/schemas/ids/1?format=serialized")["schema"].as_str().unwrap())
}

/// Case 19: identity is the canonical text.
#[test]
fn spellings_of_a_type_are_one_schema_but_a_changed_doc_is_another() {
    let mut registry = Registry::new();
    assert_eq!(registry.register("a", &avro(r#"{ "type": "string" }"#)), 1);
    assert_eq!(
        [registry.register("a", &avro("\"string\"")), registry.register("b", &avro(" \"string\"\r\n"))],
        [1, 1]
    );
    let documented =
        |doc: &str| avro(&format!(r#"{{"type":"record","name":"R","doc":"{doc}","fields":[]}}"#));
    assert_eq!(["one", "two"].map(|doc| registry.post("c", &documented(doc))["version"].clone()), [1, 2]);
}

#[test]
fn an_avro_schema_with_its_references_inlined_is_the_version_with_the_references() {
    let mut registry = Registry::new();
    registry.register("Item", &record("Item", ""));
    let id = registry.register("a", &referring("Order", &[("Item", 1)]));
    let inlined = |fields: &str| {
        let item = format!(r#"{{"type":"record","name":"Item","fields":[{fields}]}}"#);
        record("Order", &format!(r#"{{"name":"f0","type":{item}}}"#))
    };
    assert_eq!(registry.lookup("a", &inlined(""))["id"], id);
    assert_eq!(registry.register("a", &inlined("")), id);
    assert_eq!(registry.get("/subjects/a/versions"), json!([1]));
    assert_eq!(code(&registry.lookup("a", &inlined(r#"{"name":"n","type":"int"}"#))), 40403);
}

#[test]
fn normalization_also_applies_to_inlined_references() {
    for (stored, sent) in [
        (r#""type":"int","z":1,"a":2"#, r#""type":"int","a":2,"z":1"#),
        (r#""type":"int","a":2,"z":1"#, r#""type":"int","z":1,"a":2"#),
        (r#""type":{"type":"int","p":{"z":1,"a":2}}"#, r#""type":{"type":"int","p":{"a":2,"z":1}}"#),
        (r#""type":"int","aliases":["z","a"]"#, r#""type":"int","aliases":["a","z"]"#),
        (r#""type":"int","doc":"""#, r#""type":"int""#),
        (r#""type":"double","default":1"#, r#""type":"double","default":1.0"#),
    ] {
        let mut registry = Registry::new();
        let item = |members| record("Item", &format!(r#"{{"name":"n",{members}}}"#));
        registry.register("Item", &item(stored));
        let id = registry.register("a", &referring("Order", &[("Item", 1)]));
        let inlined =
            record("Order", &format!(r#"{{"name":"f0","type":{}}}"#, item(sent)["schema"].as_str().unwrap()));
        assert_eq!(code(&registry.lookup("a", &inlined)), 40403, "{sent}");
        assert_eq!(registry.lookup("a?normalize=true", &inlined)["id"], id, "{sent}");
        registry.configure("a", &json!({ "normalize": true }));
        assert_eq!(registry.register("a", &inlined), id, "{sent}");
    }
}

#[test]
fn normalization_is_asked_for_by_a_parameter_or_a_config() {
    let mut registry = Registry::new();
    let texts = [r#"{"type":"object","title":"A"}"#, r#"{"title":"A","type":"object"}"#];
    let [first, second] = texts.map(|text| json!({ "schemaType": "JSON", "schema": text }));
    registry.register("a", &first);
    assert_eq!(code(&registry.lookup("a", &second)), 40403);
    assert_eq!(registry.lookup("a?normalize=true", &second)["id"], 1);
    registry.configure("b", &json!({ "normalize": true }));
    assert_eq!(registry.register("b", &first), registry.register("b", &second));
}

#[test]
fn a_stored_text_that_is_not_canonical_is_found_and_never_rewritten() {
    let mut registry = Registry::new();
    let stored = avro(r#"{"fields": [], "name": "R", "type": "record"}"#);
    registry.foreign_schema("a", 1, 7, stored.clone());
    assert_eq!(registry.lookup("a", &record("R", ""))["id"], 7);
    assert_eq!([registry.register("a", &record("R", "")), registry.register("b", &stored)], [7, 7]);
    registry.delete("/subjects/a/versions/1");
    assert_eq!(registry.register("a", &record("R", "")), 7);
    assert_eq!(registry.compacted().get("/subjects/a/versions/2")["schema"], stored["schema"]);
}

/// Case 16: older registries accepted such schemas.
#[test]
fn a_stored_schema_with_an_invalid_default_or_name_is_served_found_decoded_and_evolved() {
    let mut registry = Registry::new();
    let invalid = r#"{"name":"a-b","type":"int","default":"x"}"#;
    assert_eq!(code(&registry.post("a", &record("R", invalid))), 42201);
    registry.foreign_schema("a", 1, 1, record("R", invalid));
    assert_eq!(registry.get("/schemas/ids/1")["schema"], record("R", invalid)["schema"]);
    assert_eq!(registry.lookup("a", &record("R", &format!(" {invalid}")))["id"], 1);
    assert_eq!(registry.register("a", &record("R", invalid)), 1);
    let schema = registry.cache.parsed(&registry.state, ".", SchemaId::Id(1)).unwrap().unwrap();
    let frame = Frame::parse(None, &[0, 0, 0, 0, 1, 6]).unwrap();
    assert_eq!(schema.decode(&frame, &mut Budget::for_payload(1)).unwrap(), r#"{"a-b":3}"#);
    let evolved =
        registry.post("a", &record("R", &format!(r#"{invalid},{{"name":"c","type":"int","default":0}}"#)));
    assert!(evolved["version"] == 2 && evolved["warnings"][0].is_string(), "{evolved}");
    assert_eq!(registry.post("a", &numbered(1))["version"], 3);
}

#[test]
fn an_invalid_default_is_accepted_if_the_context_has_the_schema_or_the_config_allows_it() {
    let mut registry = Registry::new();
    let invalid = |name| record(name, r#"{"name":"a","type":"string","default":null}"#);
    registry.foreign_schema("a", 1, 1, invalid("Old"));
    assert_eq!(registry.register("b", &invalid("Old")), 1);
    assert_error(&registry.post("c", &invalid("New")), 42201, "validateNewSchemas");
    registry.configure("c", &json!({ "validateNewSchemas": false }));
    assert!(registry.post("c", &invalid("New"))["warnings"][0].is_string());
    assert_eq!(code(&registry.post("c", &avro("\"unknown\""))), 42201);
}

#[test]
fn the_format_resolved_defines_the_referenced_avro_types_unless_they_nest_too_deeply() {
    let mut registry = Registry::new();
    registry.register("T0", &record("T0", ""));
    let created = registry.send("POST /subjects/a/versions?format=resolved", &referring("A", &[("T0", 1)]));
    let part = record("T0", "");
    let resolved = record("A", &format!(r#"{{"name":"f0","type":{}}}"#, part["schema"].as_str().unwrap()));
    for response in [created, registry.get("/schemas/ids/2?format=resolved")] {
        assert_eq!(response["schema"], resolved["schema"]);
    }
    assert_eq!(registry.get("/schemas/ids/2")["schema"], referring("A", &[("T0", 1)])["schema"]);
    for depth in 1..=200 {
        let name = format!("T{depth}");
        registry.foreign_schema(&name, 1, depth + 2, referring(&name, &[(&format!("T{}", depth - 1), 1)]));
    }
    assert_error(&registry.get("/subjects/T200/versions/1?format=resolved"), 42201, "100");
}

/// Case 20: Python's serializer sends descriptors, whose names are qualified.
#[test]
fn protobuf_that_is_registered_as_text_is_found_by_its_descriptor() {
    let mut registry = Registry::new();
    registry.register("a", &protobuf(ORDER));
    assert_eq!(registry.lookup("a", &descriptor())["id"], 1);
    registry.writer = Writer::ReadOnly("The topic is a mirror.".into());
    assert_eq!(registry.register("a", &descriptor()), 1);
}

/// Records count the entry type of a map in the indexes of the messages that follow it in a descriptor.
#[test]
fn two_forms_share_an_id_only_if_their_messages_have_the_same_indexes() {
    let (map, nested) = (
        "map<string,string> labels = 1;",
        "message Credit { int64 credited = 1; } message Debit { int64 debited = 1; }",
    );
    let entry = "repeated LabelsEntry labels = 1; \
                 message LabelsEntry { option map_entry = true; string key = 1; string value = 2; }";
    let file = |members: [&str; 2]| {
        protobuf(&format!("syntax = \"proto3\"; message Account {{ {} }}", members.join(" ")))
    };
    for query in ["", "?normalize=true"] {
        let mut registry = Registry::new();
        let register = |registry: &mut Registry, subject: &str, body: &Value| {
            registry.send(&format!("POST /subjects/{subject}/versions{query}"), body)["id"].clone()
        };
        assert_eq!(register(&mut registry, "a", &file([map, nested])), 1);
        let compiled = protobuf(ACCOUNT_DESCRIPTOR);
        // Java's serializer sends the descriptor as text.
        let (printed, lookup) = (file([entry, nested]), format!("a{query}"));
        for body in [&compiled, &printed] {
            assert_eq!(code(&registry.lookup(&lookup, body)), 40403, "{query}");
        }
        assert_eq!([0; 2].map(|_| register(&mut registry, "a", &compiled)), [2, 2], "{query}");
        let found = [&file([map, nested]), &compiled, &printed]
            .map(|body| registry.lookup(&lookup, body)["id"].clone());
        assert_eq!(found, [1, 2, 2], "{query}");
        let schema = registry.cache.parsed(&registry.state, ".", SchemaId::Id(2)).unwrap().unwrap();
        let frame = Frame::parse(None, &[0, 0, 0, 0, 2, 4, 0, 2, 8, 7]).unwrap();
        assert_eq!(schema.record_name(&frame).unwrap(), "Account.Credit");

        // An entry type after the other messages changes no index.
        let id = register(&mut registry, "b", &file([nested, map]));
        assert_eq!(registry.lookup(&format!("b{query}"), &file([nested, entry]))["id"], id);
    }
}

#[test]
fn a_protobuf_text_of_release_4_is_found_in_every_subject_and_keeps_its_id() {
    let source = protobuf("syntax = \"proto3\"; message A { message B { int32 x = 1; enum E { Z = 0; } } }");
    let stored = "syntax = \"proto3\";\n\nmessage A {\n  message B {\n    int32 x = 1;\n\n    enum E {\n      Z = 0;\n    }\n  }\n}\n";
    for query in ["", "?normalize=true"] {
        let mut registry = Registry::new();
        registry.foreign_schema("a", 1, 7, protobuf(stored));
        for subject in ["a", "b"] {
            let response = registry.send(&format!("POST /subjects/{subject}/versions{query}"), &source);
            assert_eq!((&response["id"], &response["version"]), (&json!(7), &json!(1)));
            assert_eq!(registry.lookup(&format!("{subject}{query}"), &source)["schema"], stored);
        }
        registry.purge("/subjects/a");
        registry.purge("/subjects/b");
        registry.set_mode("", "IMPORT");
        assert_eq!(registry.post("a", &with(source.clone(), &json!({ "id": 7 })))["schema"], stored);
    }
}

/// Case 21: a deserializer that shares the client expects a descriptor in its cache.
#[test]
fn registering_a_descriptor_returns_a_descriptor() {
    let mut registry = Registry::new();
    for _ in 0..2 {
        assert_eq!(registry.post("a", &descriptor())["schema"], descriptor()["schema"]);
    }
    assert!(registry.get("/schemas/ids/1")["schema"].as_str().unwrap().contains("message Order {"));
    assert_eq!(registry.get("/subjects/a/versions/1/schema?format=serialized"), descriptor()["schema"]);
    assert_eq!(registry.lookup("a", &protobuf(ORDER))["id"], 1);

    let read = operation("GET /schemas/ids/1?format=serialized", "").unwrap();
    registry.with_environment(|environment| {
        assert_eq!(read.respond_at_once(environment), None);
        assert_eq!(
            parse(&read.respond_locally(environment, true).unwrap())["schema"],
            descriptor()["schema"]
        );
    });
}

//! The GUIDs of schemas with metadata and rule sets.

use chronik_schema::SchemaId;

use super::*;

const PLAIN: &str = "71887db5-fdaf-74d7-ef7c-e39baa76c98e";
const WITH_EMPTY_METADATA: &str = "456447ce-55e7-4e66-a9cf-b995c945f058";
const WITH_OWNER: &str = "604e1a5b-a913-0af6-bccf-919ad1413e32";
const WITH_OWNER_IN_RELEASE_4: &str = "cc1b25b2-c32d-18fe-5626-927ed343e458";

fn annotated(members: &Value) -> Value {
    with(record("G", r#"{"name":"a","type":"int"}"#), members)
}

fn owned() -> Value {
    annotated(&json!({ "metadata": { "properties": { "owner": "x" } } }))
}

#[test]
fn a_guid_is_confluents_after_a_registration_an_adoption_a_deletion_and_an_export() {
    for (body, expected) in [
        (annotated(&json!({ "metadata": null })), PLAIN),
        (annotated(&json!({ "metadata": {} })), WITH_EMPTY_METADATA),
        (annotated(&json!({ "metadata": {}, "ruleSet": {} })), "125ff000-7e9c-efd3-96be-bdc9cdb65d88"),
        (owned(), WITH_OWNER),
    ] {
        assert_eq!(Registry::new().post("a", &body)["guid"], expected);
        let (mut source, mut target) = (Registry::new(), Registry::new());
        source.foreign_schema("a", 1, 1, body.clone());
        assert_eq!(source.post("b", &body)["guid"], expected);
        source.delete("/subjects/a/versions/1");
        let exported = source.compacted().get("/subjects/a/versions/1?deleted=true");
        target.set_mode("", "IMPORT");
        target.register("a", &exported);
        assert_eq!(target.get("/schemas/ids/1")["guid"], expected);
        assert_eq!(target.get(&format!("/schemas/guids/{expected}"))["id"], 1);
    }
}

#[test]
fn the_guid_of_release_4_resolves_until_the_schema_is_deleted_permanently() {
    let mut registry = Registry::new();
    registry.register("a", &owned());
    for guid in [WITH_OWNER, WITH_OWNER_IN_RELEASE_4] {
        let found = registry.at_once(&format!("/schemas/guids/{guid}")).unwrap();
        assert_eq!((&found["id"], &found["guid"]), (&json!(1), &json!(guid)));
        assert_eq!(registry.get(&format!("/schemas/guids/{guid}/ids")), json!([{ "context": ".", "id": 1 }]));
        assert!(registry.state.subject_has_schema(".", "a", SchemaId::Guid(guid.parse().unwrap())));
    }
    registry.purge("/subjects/a");
    for guid in [WITH_OWNER, WITH_OWNER_IN_RELEASE_4] {
        assert_eq!(code(&registry.get(&format!("/schemas/guids/{guid}"))), 40403);
    }
    assert_eq!(registry.state.counts(), only_deleted_ids(1));
    // 0.4.0 compares an import with the GUID in this record.
    let mut values = registry.log.iter().filter_map(|(_, record)| record.value.as_ref());
    assert!(values.any(|value| String::from_utf8_lossy(value).contains(WITH_OWNER_IN_RELEASE_4)));
}

#[test]
fn responses_have_the_guid_of_release_4_while_a_node_runs_it() {
    let mut registry = Registry { has_release_4_node: true, ..Registry::new() };
    for response in
        [registry.post("a", &owned()), registry.lookup("a", &owned()), registry.get("/schemas/ids/1")]
    {
        assert_eq!(response["guid"], WITH_OWNER_IN_RELEASE_4);
    }
    registry.has_release_4_node = false;
    assert_eq!(registry.lookup("a", &owned())["guid"], WITH_OWNER);
}

#[test]
fn an_import_with_the_guid_of_release_4_keeps_its_text() {
    let mut source = Registry { has_release_4_node: true, ..Registry::new() };
    source.foreign_schema("a", 1, 1, with(owned(), &avro("{ \"type\": \"int\" }")));
    let (exported, mut target) = (source.get("/subjects/a/versions/1"), Registry::new());
    target.set_mode("", "IMPORT");
    target.register("a", &exported);
    let found = target.get(&format!("/schemas/guids/{}", exported["guid"].as_str().unwrap()));
    assert_eq!(found["schema"], exported["schema"]);
}

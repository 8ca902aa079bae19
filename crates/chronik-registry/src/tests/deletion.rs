//! Soft and permanent deletion.

use super::*;

fn with_versions(count: usize) -> Registry {
    let mut registry = Registry::new();
    for number in 1..=count {
        registry.register("a", &numbered(number));
    }
    registry
}

#[test]
fn a_version_is_deleted_softly_before_it_is_deleted_permanently() {
    let mut registry = with_versions(3);
    assert_error(&registry.delete("/subjects/b/versions/1"), 40401, "Subject 'b' not found.");
    assert_error(&registry.delete("/subjects/a/versions/4"), 40402, "Version 4 not found.");
    assert_error(
        &registry.delete("/subjects/a/versions/3?permanent=true"),
        40407,
        "Version 3 was not deleted first",
    );
    assert_eq!(registry.delete("/subjects/a/versions/latest"), 3);
    assert_error(&registry.delete("/subjects/a/versions/3"), 40406, "Subject 'a' Version 3 was soft deleted");
    assert_eq!(code(&registry.get("/subjects/a/versions/3")), 40402);
    assert_eq!(registry.get("/subjects/a/versions/3?deleted=true")["deleted"], true);
    assert_eq!(registry.get("/subjects/a/versions/latest")["version"], 2);
    assert_eq!(code(&registry.lookup("a", &numbered(3))), 40403);
    assert_eq!(registry.lookup("a?deleted=true", &numbered(3))["version"], 3);
    assert_eq!(registry.delete("/subjects/a/versions/-1?permanent=true"), 3);
    assert_eq!(code(&registry.get("/schemas/ids/3")), 40403);
}

#[test]
fn a_subject_is_deleted_softly_with_its_settings_before_it_is_deleted_permanently() {
    let mut registry = with_versions(3);
    registry.configure("a", &json!({ "compatibility": "FULL" }));
    registry.set_mode("a", "READWRITE");
    registry.delete("/subjects/a/versions/3");
    assert_error(&registry.delete("/subjects/a?permanent=true"), 40405, "Subject 'a' was not deleted first");
    assert_eq!(registry.delete("/subjects/a"), json!([1, 2]));
    assert_error(&registry.delete("/subjects/a"), 40404, "Subject 'a' was soft deleted");
    let targets = ["/subjects/a/versions", "/subjects/a/versions/1", "/config/a", "/mode/a"];
    assert_eq!(targets.map(|target| code(&registry.get(target))), [40401, 40401, 40408, 40409]);
    assert_eq!(registry.delete("/subjects/a?permanent=true"), json!([1, 2, 3]));
    assert_eq!(code(&registry.delete("/subjects/a")), 40401);
    assert_eq!(registry.post("a", &numbered(1))["version"], 1);
    assert_eq!(registry.compacted().get("/subjects/a/versions/1")["id"], 4);
}

/// Case 17: records that were written with the schema remain.
#[test]
fn a_soft_deleted_schema_is_read_by_id_and_keeps_its_id_in_a_new_version() {
    let mut registry = with_versions(2);
    registry.delete("/subjects/a");
    assert_eq!(registry.get("/schemas/ids/1")["schema"], numbered(1)["schema"]);
    let again = registry.post("a", &numbered(1));
    assert_eq!((&again["id"], &again["version"]), (&json!(1), &json!(3)));
    assert_eq!(registry.compacted().get("/subjects/a/versions"), json!([3]));
    assert_eq!(registry.get("/subjects/a/versions?deleted=true"), json!([2, 3]));
}

#[test]
fn deleting_a_subject_copies_no_text() {
    let mut registry = Registry::new();
    for number in 1..=200 {
        registry.foreign_schema("a", number, number, avro(&format!("{number:0>2000}")));
    }
    registry.purge("/subjects/a");
    let written = registry.log[200..].iter().filter_map(|(_, record)| record.value.as_ref());
    assert!(written.map(bytes::Bytes::len).all(|size_bytes| size_bytes < 100));
    assert_eq!(registry.state.counts(), only_deleted_ids(200));
}

/// The `DELETE_SUBJECT` record gets no tombstone, because Karapace could not read the topic after its release.
#[test]
fn a_permanently_deleted_subject_leaves_its_ids_and_one_record() {
    let mut registry = with_versions(1);
    registry.purge("/subjects/a");
    let compacted = registry.compacted();
    assert_eq!(compacted.state.counts(), only_deleted_ids(1));
    let keys: Vec<_> = compacted.log.iter().map(|(_, record)| String::from_utf8_lossy(&record.key)).collect();
    let expected = [
        r#"{"keytype":"DELETE_SUBJECT","subject":"a","magic":0}"#,
        r#"{"keytype":"NOOP","subject":"deleted-id-1","magic":0}"#,
        r#"{"keytype":"NOOP","magic":0}"#,
    ];
    assert_eq!(keys, expected);
}

//! The decoder and the import against a fake registry.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use chronik_client::Deadline;
use chronik_types::TimestampMs;
use serde_json::{Value, json};

use super::*;
use crate::records::{Filter, Record};

const TIMEOUT: Duration = Duration::from_mins(1);

/// Responds to `METHOD target` from a table. Other reads get a 404, and other changes succeed. An import into a subject
/// without responses adds them.
#[derive(Debug, Default)]
struct Fake {
    responses: Mutex<BTreeMap<String, Value>>,
    requests: Mutex<Vec<String>>,
}

impl Transport for Fake {
    fn send(
        &self,
        method: &str,
        target: &str,
        body: &[u8],
        _: Deadline,
    ) -> Result<(u16, Bytes), RegistryError> {
        let line = format!("{method} {target}");
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        let mode = body["mode"].as_str().map_or_default(|mode| format!(" {mode}"));
        self.requests.lock().unwrap().push(format!("{line}{mode}"));
        let mut responses = self.responses.lock().unwrap();
        if let Some(number) = body["version"].as_i64() {
            let mut version = body.clone();
            version["subject"] = json!(target.split('/').nth(2));
            responses.entry(format!("GET {target}?deleted=true")).or_insert(json!([number]));
            responses.entry(format!("GET {target}/{number}?deleted=true")).or_insert(version);
        }
        let default =
            if method == "GET" { json!({"error_code": 40403, "message": "Not found"}) } else { body };
        let response = responses.get(&line).or_else(|| responses.get("*")).unwrap_or(&default);
        let status = response["error_code"].as_u64().map_or(200, |code| code / 100);
        Ok((status.try_into().unwrap(), response.to_string().into()))
    }
}

fn fake(responses: &[(&str, Value)]) -> (Arc<Fake>, Registry) {
    let responses = responses.iter().map(|(line, response)| ((*line).to_owned(), response.clone())).collect();
    let fake = Arc::new(Fake { responses: Mutex::new(responses), ..Fake::default() });
    (Arc::clone(&fake), Registry::new(fake))
}

fn decoder(responses: &[(&str, Value)]) -> (Arc<Fake>, Decoder) {
    let (fake, registry) = fake(responses);
    (fake, Decoder::new(registry, None, TIMEOUT))
}

fn record(value: &[u8]) -> Record {
    let value = Some(Bytes::copy_from_slice(value));
    Record {
        topic: "t".into(),
        partition: 0,
        offset: 0,
        timestamp: TimestampMs(0),
        key: None,
        value,
        headers: Vec::new(),
    }
}

fn framed(id: i32, payload: &[u8]) -> Record {
    record(&[&[0][..], &id.to_be_bytes(), payload].concat())
}

fn reason(decoded: &Decoded) -> &str {
    if let Decoded::Failed { reason, .. } = decoded { reason } else { panic!("{decoded:?}") }
}

#[test]
fn references_resolve_in_the_schemas_context_and_are_fetched_once() {
    let outer = r#"{"type":"record","name":"O","fields":[{"name":"inner","type":"I"}]}"#;
    let inner = r#"{"type":"record","name":"I","fields":[{"name":"n","type":"long"}]}"#;
    let references = json!([{"name": "I", "subject": "i/1", "version": 2}]);
    let (fake, mut decoder) = decoder(&[
        (
            "GET /schemas/ids/7?subject=t-value",
            json!({"subject": ":.c:t-value", "schema": outer, "references": references}),
        ),
        (
            "GET /subjects/%3A.c%3Ai%2F1/versions/2?deleted=true",
            json!({"subject": ":.c:i/1", "version": 2, "id": 1, "schema": inner, "references": references, "metadata": null}),
        ),
    ]);
    for _ in 0..2 {
        let readable = decoder.decode_record(framed(7, &[84])).readable();
        assert_eq!(readable.value.as_deref(), Some(&br#"{"inner":{"n":42}}"#[..]));
        assert!(Filter::parse("$.inner.n > 41").unwrap().matches(&readable));
    }
    assert_eq!(fake.requests.lock().unwrap().len(), 2);
}

#[test]
fn a_guid_in_the_last_header_and_an_id_of_another_subject_are_found() {
    let schema = json!({"schema": "\"long\""});
    let by_guid = "GET /schemas/guids/01010101-0101-0101-0101-010101010101";
    let (_, mut decoder) = decoder(&[(by_guid, schema.clone()), ("GET /schemas/ids/3", schema)]);
    let header = |value: &'static [u8]| (Bytes::from(Part::Value.header()), Some(Bytes::from(value)));
    let with_headers = Record { headers: vec![header(&[9]), header(&[1; 17])], ..record(&[2]) };
    assert_eq!(decoder.decode(&with_headers, Part::Value).text(), Some("1"));
    assert_eq!(decoder.decode(&framed(3, &[4]), Part::Value).text(), Some("2"));
}

/// Case 28
#[test]
fn an_integer_or_a_truncated_payload_stays_raw_with_the_reason() {
    let (_, mut decoder) = decoder(&[("GET /schemas/ids/3", json!({"schema": "\"string\""}))]);
    for (record, expected) in [
        (record(&42_i64.to_be_bytes()), "the registry has no schema 0"),
        (framed(3, &[10, b'a']), "does not match schema 3"),
    ] {
        let result = decoder.decode_record(record.clone());
        assert!(reason(&result.value).contains(expected), "{result:?}");
        assert_eq!((result.readable(), result.key), (record, Decoded::Absent));
    }
    assert!(matches!(decoder.decode(&record(b"text"), Part::Value), Decoded::Plain(_)));
}

#[test]
fn an_unavailable_registry_or_unknown_ids_cost_a_bounded_number_of_requests() {
    let unavailable = [("*", json!({"error_code": 50004, "message": "No leader"}))];
    for (responses, requests_max) in [(&unavailable[..], 1), (&[], 200)] {
        let (fake, mut decoder) = decoder(responses);
        for id in 0..300 {
            assert!(reason(&decoder.decode(&framed(id, &[]), Part::Value)).contains(&format!("schema {id}")));
        }
        assert_eq!(fake.requests.lock().unwrap().len(), requests_max);
    }
}

#[test]
fn a_cached_schema_is_denied_after_reauthorization() {
    let target = "GET /schemas/ids/3?subject=t-value";
    let (fake, mut decoder) = decoder(&[(target, json!({"schema": "\"long\""}))]);
    for _ in 0..2 {
        decoder.reauthorize();
        assert_eq!(decoder.decode(&framed(3, &[4]), Part::Value).text(), Some("2"));
    }
    *fake.responses.lock().unwrap() =
        [("*".to_owned(), json!({"error_code": 40301, "message": "Denied"}))].into();
    assert_eq!(decoder.decode(&framed(3, &[4]), Part::Value).text(), Some("2"));
    decoder.reauthorize();
    assert!(matches!(
        decoder.decode(&framed(3, &[4]), Part::Value),
        Decoded::Failed { is_blocked: true, .. }
    ));
}

#[test]
fn a_change_with_an_unknown_outcome_is_repeated_unless_it_is_a_deletion() {
    /// Fails every other request.
    #[derive(Debug, Default)]
    struct Flaky(AtomicUsize);
    impl Transport for Flaky {
        fn send(&self, _: &str, _: &str, _: &[u8], _: Deadline) -> Result<(u16, Bytes), RegistryError> {
            let failure = (500, r#"{"error_code":50003,"message":"No response"}"#.into());
            Ok(if self.0.fetch_add(1, Ordering::Relaxed).is_multiple_of(2) {
                failure
            } else {
                (200, r#"{"id":7}"#.into())
            })
        }
    }
    let (registry, deadline) = (Registry::new(Arc::new(Flaky::default())), Deadline::after(TIMEOUT));
    assert_eq!(registry.register("a", &Definition::default(), false, deadline).unwrap().id, 7);
    assert!(matches!(registry.delete("a", None, false, deadline), Err(RegistryError::Unavailable(_))));
}

#[test]
fn a_list_that_is_too_large_is_read_in_smaller_pages() {
    let page = |limit| format!("GET /schemas?latestOnly=true&subjectPrefix=a&offset=0&limit={limit}");
    let (_, registry) = fake(&[
        (&page(500), json!({"error_code": 42209, "message": "Too large"})),
        (&page(50), json!([{"subject": "a", "version": 1, "id": 1, "schema": "\"int\""}])),
    ]);
    assert_eq!(registry.latest_versions("a", Deadline::after(TIMEOUT)).unwrap().len(), 1);
}

/// A soft-deleted version that refers to one with a higher id, a read-only subject, and a permanently deleted id.
fn export() -> Export {
    let references = json!([{"name": "B", "subject": "b", "version": 1}]);
    let document = json!({
        "versions": [
            {"subject": "a", "version": 3, "id": 1, "deleted": true, "type": "AVRO", "schema": "\"B\"", "references": references},
            {"subject": "b", "version": 1, "id": 2, "deleted": true, "type": "JSON", "schema": "{}"},
        ],
        "settings": [{"subject": null, "mode": "READWRITE"}, {"subject": "a", "config": {"normalize": true}, "mode": "READONLY"}],
        "max_ids": {".": 9},
    });
    serde_json::from_value(document).unwrap()
}

/// The changes that an import requests, and its error.
fn import(responses: &[(&str, Value)]) -> (Vec<String>, Option<String>) {
    let (fake, registry) = fake(&[&[("GET /subjects?deleted=true", json!([]))], responses].concat());
    let result = ImportPlan::new(&registry, None, &export(), TIMEOUT)
        .and_then(|plan| plan.apply(&registry, &export(), TIMEOUT));
    let mut requests = fake.requests.lock().unwrap().clone();
    requests.retain(|request| !request.starts_with("GET"));
    (requests, result.err().map(|error| error.to_string()))
}

/// A registry in the mode IMPORT that has version 1 of subject `b`, with this id.
fn interrupted(id: i32) -> [(&'static str, Value); 5] {
    let version = json!({"subject": "b", "version": 1, "id": id, "schemaType": "JSON", "schema": "{}"});
    [
        ("GET /mode?defaultToGlobal=false", json!({"mode": "IMPORT"})),
        ("GET /subjects?deleted=true", json!(["b"])),
        ("GET /subjects/b/versions?deleted=true", json!([1])),
        ("GET /subjects/b/versions?deleted=false", json!([1])),
        ("GET /subjects/b/versions/1?deleted=true", version),
    ]
}

#[test]
fn an_import_follows_the_references_and_continues_after_an_interruption() {
    let mut expected = vec![
        "PUT /mode?force=true IMPORT",
        "POST /subjects/b/versions",
        "POST /subjects/a/versions",
        "DELETE /subjects/a/versions/3?permanent=false",
        "DELETE /subjects/b/versions/1?permanent=false",
        "POST /subjects/chronik-import-placeholder/versions",
        "DELETE /subjects/chronik-import-placeholder?permanent=false",
        "DELETE /subjects/chronik-import-placeholder?permanent=true",
        "PUT /config/a",
        "PUT /mode/a?force=true READONLY",
        "PUT /mode?force=true READWRITE",
    ];
    assert_eq!(import(&[]).0, expected);
    expected.remove(1);
    assert_eq!(import(&interrupted(2)).0, expected);
}

#[test]
fn a_conflicting_import_changes_nothing_and_a_failed_one_restores_the_mode() {
    let (changes, error) = import(&interrupted(5));
    assert!(changes.is_empty() && error.unwrap().contains("conflicts"));
    let (changes, error) = import(&[
        ("GET /mode?defaultToGlobal=false", json!({"mode": "READONLY"})),
        ("POST /subjects/a/versions", json!({"error_code": 42201, "message": "Invalid schema"})),
    ]);
    assert_eq!(changes.last().unwrap(), "PUT /mode?force=true READONLY");
    assert_eq!(error.unwrap(), "cannot import version 3 of subject a: Invalid schema (error 42201)");
}

#[test]
fn an_import_fails_if_the_registry_does_not_keep_a_version() {
    let (_, error) = import(&[("GET /subjects/a/versions?deleted=true", json!([]))]);
    assert_eq!(
        error.unwrap(),
        "cannot import version 3 of subject a: the registry has not kept it with the id 1"
    );
}

#[test]
fn an_export_without_a_referenced_version_is_incomplete() {
    let mut export = export();
    assert_eq!(export.dangling_reference(), None);
    export.versions.pop();
    assert!(export.dangling_reference().unwrap().contains("version 1 of subject b"));
}

/// Chronik's registry, in memory.
#[derive(Debug)]
struct Own {
    replica: replica::Replica,
    status: Value,
}

impl Transport for Own {
    fn send(
        &self,
        method: &str,
        target: &str,
        body: &[u8],
        deadline: Deadline,
    ) -> Result<(u16, Bytes), RegistryError> {
        if target.starts_with("/chronik/status") {
            return Ok((200, self.status.to_string().into()));
        }
        self.replica.send(method, target, body, deadline)
    }
}

fn own_registry(writable: bool, stored_bytes_max: u64) -> Registry {
    let mut status = json!(RegistryStatus { writable, ..RegistryStatus::default() });
    status["stored_bytes_max"] = json!(stored_bytes_max);
    Registry::new(Arc::new(Own { replica: replica::Replica::new(&Export::default(), None), status }))
}

fn export_of(versions: &Value, settings: &Value) -> Export {
    serde_json::from_value(json!({ "versions": versions, "settings": settings })).unwrap()
}

#[test]
fn a_plan_lists_every_problem_and_changes_nothing() {
    let absent = json!([{"name": "A", "subject": "absent", "version": 1}]);
    let export = export_of(
        &json!([
            {"subject": "", "version": 1, "id": 1, "schema": "\"int\""},
            {"subject": "dangling", "version": 1, "id": 2, "schema": "\"A\"", "references": absent},
            {"subject": "first", "version": 1, "id": 3, "schema": "\"long\""},
            {"subject": "second", "version": 1, "id": 3, "deleted": true, "schema": "\"string\""},
        ]),
        &json!([{"subject": "first", "config": {"compatibilityLevel": "SOME"}, "mode": "FORWARD"}]),
    );
    let registry = own_registry(false, 100);
    let plan = ImportPlan::new(&registry, None, &export, TIMEOUT).unwrap();
    let expected = [
        "empty subject name",
        "subject absent, which is missing",
        "read-only",
        "subject second: Overwrite",
        "config of subject first",
        "mode of subject first",
        "max.schemas.bytes is 100",
    ];
    assert_eq!(plan.problems.len(), expected.len(), "{:#?}", plan.problems);
    for (problem, part) in plan.problems.iter().zip(expected) {
        assert!(problem.contains(part), "{problem}");
    }
    assert!(plan.apply(&registry, &export, TIMEOUT).is_err());
    assert!(registry.subjects(true, Deadline::after(TIMEOUT)).unwrap().is_empty());
}

#[test]
fn a_schema_that_cannot_be_parsed_is_imported_once_with_a_warning() {
    let versions = json!([{"subject": "a", "version": 1, "id": 1, "schema": "{", "metadata": {"tags": {}}}]);
    let (export, registry) = (export_of(&versions, &json!([])), own_registry(true, u64::MAX));
    let plan = ImportPlan::new(&registry, None, &export, TIMEOUT).unwrap();
    assert!(plan.warnings[0].starts_with("version 1 of subject a: It is stored as text"), "{plan:?}");
    plan.apply(&registry, &export, TIMEOUT).unwrap();
    assert!(ImportPlan::new(&registry, None, &export, TIMEOUT).unwrap().is_empty());
}

#[test]
fn a_deletion_is_obstructed_by_references_from_what_remains_and_by_the_mode() {
    let part = json!([{"name": "P", "subject": "part", "version": 1}]);
    let export = export_of(
        &json!([
            {"subject": "part", "version": 1, "id": 1, "schema": r#"{"type":"fixed","name":"P","size":1}"#},
            {"subject": "part", "version": 2, "id": 2, "schema": "[\"P\"]", "references": part},
            {"subject": "user", "version": 1, "id": 3, "deleted": true, "schema": "\"P\"", "references": part},
        ]),
        &json!([{"subject": "user", "mode": "READONLY"}]),
    );
    let registry = Registry::new(Arc::new(replica::Replica::new(&export, None)));
    let obstacle = |range: std::ops::Range<usize>, permanent| {
        registry.deletion_obstacle(&export.versions[range], permanent, TIMEOUT).unwrap()
    };
    assert_eq!(obstacle(0..2, false), None);
    assert!(obstacle(0..1, false).unwrap().contains("id 2"));
    assert!(obstacle(0..2, true).unwrap().contains("id 3"));
    assert!(obstacle(2..3, true).unwrap().contains("READONLY"));
}

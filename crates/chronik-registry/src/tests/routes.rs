//! Paths, parameters, the members of responses, and limits.

use super::*;
use crate::{REQUEST_BYTES_MAX, SUBJECT_BYTES_MAX};

const STRING_GUID: &str = "095d71cf-1255-6b9d-5e33-0ad575b3df5d";

#[test]
fn responses_have_the_members_of_confluent_8() {
    let mut registry = Registry::new();
    let schema = json!({ "guid": STRING_GUID, "schemaType": "AVRO", "schema": "\"string\"", "version": 1 });
    let registered = with(schema, &json!({ "id": 1 }));
    assert_eq!(registry.post("a", &avro("\"string\"")), registered);
    assert_eq!(registry.post("a", &avro("\"string\"")), registered);

    let stored = json!({ "subject": "a", "ts": 1_000, "deleted": false });
    let version = with(registered, &stored);
    for number in ["1", "latest", "-1", "LATEST/"] {
        assert_eq!(registry.get(&format!("/subjects/a/versions/{number}")), version);
    }
    assert_eq!(registry.lookup("a?normalize=False", &avro("\"string\"")), version);
    assert_eq!(registry.get("/schemas"), json!([version]));
    assert_eq!(registry.get("/schemas/ids/1"), version);
    assert_eq!(registry.get(&format!("/schemas/guids/{STRING_GUID}")), version);
    assert_eq!(
        registry.get(&format!("/schemas/guids/{STRING_GUID}/ids")),
        json!([{ "context": ".", "id": 1 }])
    );
    assert_eq!(registry.get("/schemas/ids/1?fetchMaxId=true")["maxId"], 1);
    assert_eq!(registry.get("/schemas/ids/1/schema"), "string");
    assert_eq!(registry.get("/subjects/a/versions/1/schema"), "string");
    assert_eq!(registry.get("/schemas/ids/1/subjects"), json!(["a"]));
    assert_eq!(registry.get("/schemas/ids/1/versions"), json!([{ "subject": "a", "version": 1 }]));
}

#[test]
fn constant_routes_and_known_ids_are_served_at_once() {
    let mut registry = Registry::new();
    registry.register("a", &avro("\"string\""));
    assert_eq!(registry.at_once("/"), Some(json!({})));
    assert_eq!(registry.at_once("/schemas/types"), Some(json!(["JSON", "PROTOBUF", "AVRO"])));
    assert_eq!(registry.at_once("/associations/resources/-/orders?resourceType=topic"), Some(json!([])));
    assert_eq!(registry.at_once("/v1/metadata/id").unwrap()["scope"]["clusters"]["kafka-cluster"], "cluster");
    assert!(registry.at_once("/v1/metadata/version").unwrap()["version"].is_string());
    for target in ["/schemas/ids/1", "/schemas/ids/1?subject=a", &format!("/schemas/guids/{STRING_GUID}")] {
        assert_eq!(registry.at_once(target), Some(registry.get(target)));
    }
    for target in ["/schemas/ids/2", "/schemas/ids/1?fetchMaxId=true", "/schemas/ids/1/versions", "/subjects"]
    {
        assert_eq!(registry.at_once(target), None, "{target}");
    }
}

#[test]
fn missing_objects_and_invalid_paths_have_their_codes() {
    let mut registry = Registry::new();
    registry.register("a", &numbered(1));
    for (target, expected, text) in [
        ("/subjects/b/versions", 40401, "Subject 'b' not found."),
        ("/subjects/b/versions/1", 40401, "Subject 'b' not found."),
        ("/subjects/b/metadata?key=a&value=b", 40401, "not found"),
        ("/subjects/a/versions/2", 40402, "Version 2 not found."),
        ("/subjects/a/versions/2/referencedby", 40402, "Version 2 not found."),
        ("/subjects/a/metadata?key=a&value=b", 40403, "Schema not found"),
        ("/schemas/ids/2", 40403, "Schema 2 not found"),
        ("/schemas/ids/2/subjects", 40403, "not found"),
        ("/schemas/guids/x", 40403, "not found"),
        ("/subjects/a/versions/0", 42202, "not a valid version id"),
        ("/subjects/a/versions/-2", 42202, "not a valid version id"),
        ("/subjects/a/versions/2147483648", 42202, "not a valid version id"),
        ("/subjects/%FF/versions", 42208, "UTF-8"),
        ("/subjects?limit=many", 422, "limit"),
        ("/schemas/ids/one", 404, "Not Found"),
        ("/subjects//versions", 404, "Not Found"),
        ("/exporters", 404, "Not Found"),
        ("/subjects/a", 405, "Not Allowed"),
    ] {
        assert_error(&registry.get(target), expected, text);
    }
    assert_error(&registry.lookup("b", &numbered(1)), 40401, "Subject 'b' not found.");
    assert_error(&registry.lookup("a", &numbered(2)), 40403, "Schema not found");
    assert_eq!(operation("POST /subjects/a/versions", "").unwrap().name(), "register");
}

#[test]
fn invalid_bodies_change_nothing() {
    let mut registry = Registry::new();
    registry.register("a", &numbered(1));
    for (body, expected) in [
        ("", 422),
        ("[]", 400),
        ("{\"schema\":", 400),
        ("{}", 42201),
        (r#"{"schema":{}}"#, 42201),
        (r#"{"schema":"{"}"#, 42201),
        (r#"{"schema":"\"int\"","schemaType":"XML"}"#, 42201),
        (r#"{"schema":"\"int\"","references":[{"name":"a"}]}"#, 42201),
        (&" ".repeat(REQUEST_BYTES_MAX + 1), 413),
    ] {
        let Outcome::Respond(response) = registry.outcome("POST /subjects/a/versions", body) else {
            panic!("{body}")
        };
        assert_eq!(code(&parse(&response)), expected, "{body:.60}");
    }
    let saved = format!("\u{feff}{}\r\n", numbered(2));
    assert!(matches!(registry.outcome("POST /subjects/a/versions", &saved), Outcome::Write { .. }));
}

/// Case 23: clients send null members, members of other versions, and subjects with slashes.
#[test]
fn null_and_unknown_members_and_encoded_slashes_are_accepted() {
    let mut registry = Registry::new();
    let nulls = json!({ "metadata": null, "ruleSet": null, "references": null, "schemaType": null, "id": null, "x": [1] });
    assert_eq!(registry.register("a%2Fb+c%20%C3%A4", &with(numbered(1), &nulls)), 1);
    let empty =
        json!({ "metadata": { "tags": null }, "ruleSet": {}, "references": [], "id": -1, "version": 0 });
    assert_eq!(registry.register("b", &with(numbered(1), &empty)), 1);
    assert_eq!(registry.get("/subjects/"), json!(["a/b+c ä", "b"]));
    assert_eq!(registry.get("/subjects/a%2fb%2Bc%20ä/versions"), json!([1]));
}

#[test]
fn quoted_numbers_and_booleans_are_accepted() {
    let mut registry = Registry::new();
    registry.register("Part", &record("Part", ""));
    let mut user = referring("User", &[("Part", 1)]);
    user["references"][0]["version"] = "1".into();
    assert_eq!(registry.post("User", &user)["references"][0]["version"], 1);
    user["references"][0]["version"] = "one".into();
    assert_eq!(code(&registry.post("User", &user)), 42201);
    registry.set_mode("a", "IMPORT");
    assert_eq!(registry.register("a", &with(numbered(1), &json!({ "id": "9", "version": "3" }))), 9);
    assert_eq!(registry.send("PUT /config", &json!({ "normalize": "True" })), json!({ "normalize": true }));
}

#[test]
fn lists_are_filtered_and_paged() {
    let mut registry = Registry::new();
    for (subject, number) in [("a1", 1), ("a1", 2), ("a1", 3), ("a2", 1), ("b", 1)] {
        registry.register(subject, &numbered(number));
    }
    registry.delete("/subjects/a2");
    registry.delete("/subjects/a1/versions/3");
    for (target, expected) in [
        ("/subjects", json!(["a1", "b"])),
        ("/subjects?deleted=True&subjectPrefix=a", json!(["a1", "a2"])),
        ("/subjects?deletedOnly=true", json!(["a2"])),
        ("/subjects?deleted=true&offset=1&limit=1", json!(["a2"])),
        ("/subjects?offset=0&limit=-1", json!(["a1", "b"])),
        ("/subjects/a1/versions?offset=1", json!([2])),
        ("/subjects/a1/versions?deleted=true", json!([1, 2, 3])),
        ("/subjects/a1/versions?deletedOnly=true", json!([3])),
        ("/schemas/ids/1/subjects", json!(["a1", "b"])),
        ("/schemas/ids/1/subjects?deleted=true&limit=2", json!(["a1", "a2"])),
        ("/schemas/ids/3/versions", json!([])),
    ] {
        assert_eq!(registry.get(target), expected, "{target}");
    }
    let ids = |target| {
        json!(registry.get(target).as_array().unwrap().iter().map(|found| &found["id"]).collect::<Vec<_>>())
    };
    assert_eq!(ids("/schemas"), json!([1, 2, 1]));
    assert_eq!(ids("/schemas?latestOnly=true"), json!([2, 1]));
    assert_eq!(ids("/schemas?subjectPrefix=a&deleted=true&offset=2"), json!([3, 1]));
}

#[test]
fn invalid_subjects_and_large_schemas_are_refused() {
    let mut registry = Registry::new();
    for subject in ["a%0Ab", "__GLOBAL", ":.c:", ":*:a", ":.__GLOBAL:a", &"x".repeat(SUBJECT_BYTES_MAX + 1)] {
        assert_error(&registry.post(subject, &numbered(1)), 42208, "not a valid subject");
    }
    registry.register(&"x".repeat(SUBJECT_BYTES_MAX), &numbered(1));
    let documented =
        |doc: String| avro(&json!({ "type": "fixed", "name": "F", "size": 1, "doc": doc }).to_string());
    for line in ["POST /subjects/a/versions", "POST /compatibility/subjects/a/versions"] {
        assert_error(&registry.send(line, &documented("x".repeat(1_000_000))), 42209, "1000000");
    }
    assert_eq!(code(&registry.send("POST /compatibility/subjects/__GLOBAL/versions", &numbered(1))), 42208);
    // The limit applies to the stored text, not to the request's or to the record that escapes it again.
    registry.register("a", &documented("\"".repeat(490_000)));
    registry.register("b", &avro(&format!("{}\"int\"", " ".repeat(1_500_000))));
}

#[test]
fn a_full_registry_refuses_only_new_state() {
    let mut registry = Registry::new();
    registry.register("a", &numbered(1));
    registry.configure("a", &json!({ "compatibility": "FULL" }));
    registry.stored_bytes_max = 0;
    assert_error(&registry.post("a", &numbered(2)), 42209, "The registry is full.");
    assert_eq!(code(&registry.send("PUT /config/b", &json!({ "compatibility": "FULL" }))), 42209);
    assert_eq!(registry.register("a", &numbered(1)), 1);
    registry.configure("a", &json!({ "compatibility": "NONE" }));
    registry.purge("/subjects/a");
    assert_eq!(registry.state.counts(), only_deleted_ids(1));
}

#[test]
fn only_changes_need_the_writer() {
    let mut registry = Registry::new();
    registry.register("a", &numbered(1));
    let changes = [
        ("POST /subjects/a/versions", avro("\"int\"")),
        ("DELETE /subjects/a", Value::Null),
        ("DELETE /subjects/a/versions/1", Value::Null),
        ("PUT /config", json!({ "compatibility": "NONE" })),
        ("PUT /mode/a", json!({ "mode": "READONLY" })),
    ];
    for (line, body) in changes {
        registry.writer = Writer::Remote;
        assert_eq!(registry.outcome(line, &body.to_string()), Outcome::NeedsWriter, "{line}");
        assert_eq!(registry.register("a", &numbered(1)), 1);
        registry.writer = Writer::ReadOnly("The topic is a mirror.".into());
        assert_eq!(
            registry.send(line, &body),
            json!({ "error_code": 42205, "message": "The topic is a mirror." })
        );
        assert_eq!(registry.register("a", &numbered(1)), 1);
    }
}

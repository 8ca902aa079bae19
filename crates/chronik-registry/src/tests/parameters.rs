//! The query parameters of Confluent's API that few clients send.

use super::*;

#[test]
fn recursive_deletes_the_modes_in_one_context() {
    let names = [":.team:", ":.team:a", ":.team:unregistered", ":.teams:a", "a", ""];
    for (target, old, kept) in [
        (":.team:?recursive=true", json!("READONLY"), &names[3..]),
        (":.team:", json!("READONLY"), &names[1..]),
        (
            ":.team:a?recursive=true",
            json!("READONLY"),
            &[":.team:", ":.team:unregistered", ":.teams:a", "a", ""][..],
        ),
        (
            ":.teams:?recursive=true",
            Value::Null,
            &[":.team:", ":.team:a", ":.team:unregistered", "a", ""][..],
        ),
        (":.none:?recursive=true", Value::Null, &names[..]),
        ("?recursive=true", json!("READONLY"), &names[..4]),
    ] {
        let mut registry = Registry::new();
        assert_eq!(names.map(|name| registry.set_mode(name, "READONLY")), [200; 6]);
        assert_eq!(registry.delete(&format!("/mode/{target}")), json!({ "mode": old }), "{target}");
        let state = registry.compacted().state;
        assert_eq!(
            names.into_iter().filter(|it| state.own_mode(it).is_some()).collect::<Vec<_>>(),
            kept,
            "{target}"
        );
    }
}

#[test]
fn recursive_and_force_need_the_permission_to_configure_each_subject() {
    let mut registry = Registry::new();
    registry.register("a", &avro("\"int\""));
    registry.set_mode(":.team:secret", "READONLY");
    registry.acls = Acls { is_cluster_denied: false, ..Acls::only(&[(Action::Register, "a")]) };
    let denied = registry.delete("/mode/:.team:?recursive=true");
    assert!(code(&denied) == 40301 && !denied.to_string().contains("secret"), "{denied}");
    let forced =
        |registry: &mut Registry| registry.send("POST /subjects/a/versions?force=true", &avro("\"string\""));
    assert_error(&forced(&mut registry), 40301, "ALTER_CONFIGS");
    registry.acls = Acls::default();
    assert_eq!(code(&registry.post("a", &avro("\"string\""))), 409);
    let response = forced(&mut registry);
    assert!(response["version"] == 2 && response["warnings"][0].is_string(), "{response}");
}

#[test]
fn lists_follow_their_parameters() {
    let mut registry = Registry::new();
    for number in 1..=3 {
        registry.register("orders", &numbered(number));
    }
    registry.delete("/subjects/orders/versions/2");
    registry.configure("short", &json!({ "alias": "orders" }));
    assert_eq!(registry.get("/subjects/orders/versions?deletedAsNegative=true"), json!([1, -2, 3]));
    for (query, count, aliases) in [
        ("subjectPrefix=sh", 0, Value::Null),
        ("subjectPrefix=sh&aliases=true", 2, json!(["short"])),
        ("aliases=true", 2, json!(["short"])),
        ("resourceType=topic", 0, Value::Null),
        ("associationType=value", 0, Value::Null),
        ("lifecycle=STRONG", 0, Value::Null),
        ("lifecycle=STRONG&lifecycle=NONE", 2, Value::Null),
    ] {
        let found = registry.get(&format!("/schemas?{query}"));
        assert_eq!((found.as_array().unwrap().len(), &found[0]["aliases"]), (count, &aliases), "{query}");
    }
}

#[test]
fn ignore_extensions_omits_them() {
    let mut registry = Registry::new();
    let text = "syntax = \"proto2\"; message A { optional B b = 1; message B { extensions 5 to 9; } } \
                extend A.B { optional int32 more = 5; }";
    registry.register("a", &json!({ "schemaType": "PROTOBUF", "schema": text }));
    let printed = registry.get("/schemas/ids/1?format=ignore_extensions")["schema"].to_string();
    assert!(printed.contains("optional B b = 1") && !printed.contains("exten"), "{printed}");
}

#[test]
fn find_tags_is_refused_if_the_schema_has_tags() {
    let mut registry = Registry::new();
    registry.register("plain", &numbered(1));
    registry.register("tagged", &record("R", r#"{"name":"a","type":"int","confluent:tags":["PII"]}"#));
    assert_eq!(registry.get("/subjects/plain/versions/1?findTags=PII")["id"], 1);
    for path in ["/subjects/tagged/versions/1", "/schemas/ids/2"] {
        assert_error(&registry.get(&format!("{path}?findTags=PII")), 422, "findTags");
    }
}

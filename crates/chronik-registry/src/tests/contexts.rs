//! Contexts, which have their own subjects and ids.

use chronik_schema::SchemaId;

use super::*;

fn with_contexts() -> Registry {
    let mut registry = Registry::new();
    assert_eq!(registry.register(":.:a", &numbered(1)), 1);
    assert_eq!(registry.register(":.c:b", &numbered(2)), 1);
    assert_eq!(registry.send("POST /contexts/.c/subjects/a/versions", &numbered(1))["id"], 2);
    registry
}

#[test]
fn lists_select_a_context_by_prefix_or_path() {
    let registry = with_contexts();
    for (target, expected) in [
        ("/contexts", json!([".", ".c"])),
        ("/contexts?offset=1", json!([".c"])),
        ("/subjects", json!([":.c:a", ":.c:b", "a"])),
        ("/subjects?subjectPrefix=:*:a", json!([":.c:a", "a"])),
        ("/subjects?subjectPrefix=:.:", json!(["a"])),
        ("/subjects?subjectPrefix=", json!(["a"])),
        ("/subjects?subjectPrefix=%3A.c%3A", json!([":.c:a", ":.c:b"])),
        ("/contexts/.c/subjects?subjectPrefix=b", json!([":.c:b"])),
        ("/contexts/:.c:/subjects/b/versions", json!([1])),
        ("/contexts/./subjects", json!(["a"])),
        ("/contexts/c/schemas/ids/2/versions", json!([{ "subject": ":.c:a", "version": 1 }])),
    ] {
        assert_eq!(registry.get(target), expected, "{target}");
    }
    assert_eq!(code(&registry.get("/subjects/b/versions/1")), 40401);
    let guid = registry.get("/schemas/ids/1")["guid"].as_str().unwrap().to_owned();
    let ids = json!([{ "context": ".", "id": 1 }, { "context": ".c", "id": 2 }]);
    assert_eq!(registry.get(&format!("/schemas/guids/{guid}/ids")), ids);
}

#[test]
fn the_parameter_subject_selects_the_context_of_an_id() {
    let registry = with_contexts();
    for (query, expected) in
        [("", "a"), ("a", "a"), ("other", "a"), (":.c:", ":.c:b"), (":.c:x", ":.c:b"), ("b", ":.c:b")]
    {
        assert_eq!(registry.get(&format!("/schemas/ids/1?subject={query}"))["subject"], expected, "{query}");
    }
    assert_eq!(code(&registry.get("/schemas/ids/2")), 40403);
    assert_eq!(code(&registry.get("/contexts/./schemas/ids/2?subject=a")), 40403);
}

#[test]
fn an_id_that_the_subject_lacks_in_its_own_context_is_served_only_after_catching_up() {
    let locally = |registry: &Registry, subject: &str| {
        let read = operation(&format!("GET /schemas/ids/1?subject={subject}"), "").unwrap();
        let is_served = |can_catch_up| {
            registry.with_environment(|environment| read.respond_locally(environment, can_catch_up)).is_some()
        };
        [true, false].map(is_served)
    };
    let mut registry = Registry::new();
    registry.register("a", &numbered(1));
    // A newer state may have the subject in a first context.
    assert_eq!([locally(&registry, "a"), locally(&registry, "b")], [[true, true], [false, true]]);
    registry.register(":.c:b", &numbered(2));
    for (subject, expected) in [("a", true), (":.c:b", true), (":.c:", true), ("b", false), ("other", false)]
    {
        assert_eq!(locally(&registry, subject), [expected; 2], "{subject}");
    }
}

#[test]
fn validation_finds_ids_and_guids_by_context_subject_and_alias() {
    let mut registry = with_contexts();
    registry.configure(":.c:alias", &json!({ "alias": "b" }));
    registry.delete("/subjects/:.c:b");
    let guid =
        SchemaId::Guid(registry.get("/contexts/.c/schemas/ids/1")["guid"].as_str().unwrap().parse().unwrap());
    let state = &registry.state;
    for id in [SchemaId::Id(1), guid] {
        assert!(state.has_schema(".c", id) && !state.has_schema(".d", id));
        assert!(state.subject_has_schema(".c", "b", id) && state.subject_has_schema(".c", "alias", id));
        assert!(!state.subject_has_schema(".c", "a", id) && !state.subject_has_schema(".", "b", id));
    }
}

#[test]
fn a_reference_is_in_the_context_of_its_user_unless_it_is_qualified() {
    let mut registry = Registry::new();
    registry.register("Shared", &record("Shared", ""));
    registry.register(":.c:Part", &record("Part", ""));
    assert_eq!(code(&registry.post(":.c:User", &referring("User", &[("Shared", 1)]))), 42201);
    registry.register(":.c:User", &referring("User", &[("Part", 1), (":.:Shared", 1)]));
    assert_eq!(code(&registry.delete("/subjects/Shared")), 42206);
    assert_eq!(registry.get("/subjects/Part/versions/1")["subject"], ":.c:Part");
    let qualified = registry.get("/subjects/:.c:User/versions/1?referenceFormat=qualified");
    assert_eq!(qualified["references"][0]["subject"], ":.c:Part");
}

#[test]
fn only_an_empty_context_is_deleted_and_its_ids_stay_taken() {
    let mut registry = with_contexts();
    assert_error(&registry.delete("/contexts/.c"), 42211, "not empty");
    registry.purge("/subjects/:.c:a");
    registry.purge("/contexts/.c/subjects/b");
    assert_eq!(registry.get("/contexts"), json!([".", ".c"]));
    assert_eq!(registry.delete("/contexts/.c"), "");
    assert_eq!(registry.get("/contexts"), json!(["."]));
    assert_eq!(registry.compacted().register(":.c:a", &numbered(1)), 3);
}

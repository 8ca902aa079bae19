//! What a caller may do and see.

use super::*;

/// `User` references `Middle`, which references `Part`. Nothing references `secret`.
fn with_acls(subjects: &[(Action, &'static str)]) -> Registry {
    let mut registry = Registry::new();
    registry.register("Part", &record("Part", ""));
    registry.register("Middle", &referring("Middle", &[("Part", 1)]));
    registry.register("User", &referring("User", &[("Middle", 1)]));
    registry.register("secret", &numbered(1));
    registry.register(":.c:secret", &numbered(1));
    registry.configure("alias", &json!({ "alias": "secret" }));
    Registry { acls: Acls::only(subjects), ..registry }
}

#[test]
fn each_route_needs_its_action_whether_or_not_the_subject_exists() {
    let routes = [
        (Action::Read, "GET /subjects/S/versions"),
        (Action::Read, "GET /subjects/S/versions/1"),
        (Action::Read, "GET /subjects/S/versions/1/schema"),
        (Action::Read, "GET /subjects/S/versions/1/referencedby"),
        (Action::Read, "GET /subjects/S/metadata"),
        (Action::Read, "POST /subjects/S"),
        (Action::Read, "POST /compatibility/subjects/S/versions/1"),
        (Action::Read, "GET /config/S"),
        (Action::Read, "GET /mode/S"),
        (Action::Register, "POST /subjects/S/versions"),
        (Action::Delete, "DELETE /subjects/S"),
        (Action::Delete, "DELETE /subjects/S/versions/1"),
        (Action::Configure, "PUT /config/S"),
        (Action::Configure, "DELETE /config/S"),
        (Action::Configure, "PUT /mode/S"),
        (Action::Configure, "DELETE /mode/S"),
    ];
    let body = with(numbered(1), &json!({ "mode": "READWRITE" }));
    for (needed, line) in routes {
        let mut registry = with_acls(&[]);
        for subject in ["secret", "missing"] {
            let line = line.replace("/S", &format!("/{subject}"));
            for granted in [
                None,
                Some(Action::Read),
                Some(Action::Register),
                Some(Action::Delete),
                Some(Action::Configure),
            ] {
                registry.acls = Acls::only(&Vec::from_iter(granted.map(|action| (action, subject))));
                let is_allowed = granted.is_some_and(|granted| granted == needed || needed == Action::Read);
                assert_eq!(
                    code(&registry.send(&line, &body)) != 40301,
                    is_allowed,
                    "{line} with {granted:?}"
                );
            }
        }
    }
}

#[test]
fn lists_are_filtered_without_logging_denials() {
    let mut registry = with_acls(&[]);
    registry.acls = Acls::default();
    registry.register("open", &numbered(1));
    registry.acls = Acls::only(&[(Action::Read, "open"), (Action::Read, "Part")]);
    assert_eq!(registry.get("/subjects?offset=1"), json!(["open"]));
    assert_eq!(registry.get("/schemas?subjectPrefix=:*:").as_array().unwrap().len(), 2);
    assert_eq!(registry.get("/contexts"), json!(["."]));
    assert_eq!(registry.get("/schemas/ids/4?subject=secret")["subject"], "open");
    assert_eq!(registry.get("/schemas/ids/4/subjects"), json!(["open"]));
    assert_eq!(registry.get("/subjects/Part/versions/1/referencedby"), json!([]));
    let guid = registry.get("/schemas/ids/4")["guid"].as_str().unwrap().to_owned();
    assert_eq!(registry.get(&format!("/schemas/guids/{guid}/ids")), json!([{ "context": ".", "id": 4 }]));
    assert_eq!(registry.acls.denials.get(), 0);
}

#[test]
fn a_schema_is_readable_through_a_subject_that_references_it() {
    let registry = with_acls(&[(Action::Read, "User")]);
    let part = registry.at_once("/schemas/ids/1").unwrap();
    assert_eq!((&part["schema"], &part["subject"]), (&record("Part", "")["schema"], &Value::Null));
    assert_eq!(registry.get(&format!("/schemas/guids/{}", part["guid"].as_str().unwrap())), part);
    assert_eq!(registry.get("/subjects/Part/versions/1?deleted=true")["id"], 1);
    assert_eq!(registry.acls.denials.get(), 0);
    for target in [
        "/subjects/Part/versions/latest",
        "/subjects/Part/versions",
        "/schemas/ids/4",
        "/schemas/ids/4/schema",
    ] {
        assert_eq!((code(&registry.get(target)), registry.at_once(target)), (40301, None), "{target}");
    }
    assert_eq!(registry.acls.denials.get(), 4);
    assert!(!registry.get("/schemas/ids/4").to_string().contains("secret"));
}

#[test]
fn a_new_reference_or_alias_needs_read_on_its_target() {
    let mut registry =
        with_acls(&[(Action::Register, "User"), (Action::Register, "new"), (Action::Configure, "new")]);
    assert_eq!(registry.register("User", &referring("User", &[("Middle", 1)])), 3);
    for target in ["Middle", "secret", "missing"] {
        assert_eq!(code(&registry.post("new", &referring("New", &[(target, 1)]))), 40301, "{target}");
        assert_eq!(code(&registry.send("PUT /config/new", &json!({ "alias": target }))), 40301);
    }
    assert_eq!(
        code(&registry.send("POST /compatibility/subjects/new/versions", &referring("N", &[("secret", 1)]))),
        40301
    );
    registry.register("new", &referring("New", &[("User", 1)]));
}

#[test]
fn an_alias_is_authorized_on_both_names() {
    let (alias, secret) = ((Action::Register, "alias"), (Action::Register, "secret"));
    for (acls, expected) in
        [(vec![alias, (Action::Read, "secret")], 40301), (vec![secret], 40301), (vec![alias, secret], 200)]
    {
        assert_eq!(code(&with_acls(&acls).post("alias", &numbered(2))), expected);
    }
}

#[test]
fn the_settings_of_a_context_are_read_only_by_its_users() {
    for (acls, expected) in [((Action::Read, "User"), 40301), ((Action::Read, ":.c:secret"), 200)] {
        let registry = with_acls(&[acls]);
        for target in ["/config/:.c:?defaultToGlobal=true", "/contexts/.c/mode?defaultToGlobal=true"] {
            assert_eq!(code(&registry.get(target)), expected, "{target}");
        }
    }
}

#[test]
fn global_changes_and_imports_need_the_cluster() {
    let mut registry = Registry::new();
    registry.set_mode("a", "IMPORT");
    registry.acls.is_cluster_denied = true;
    for (line, body) in [
        ("PUT /config", json!({ "compatibility": "NONE" })),
        ("PUT /config/:.:", json!({ "compatibility": "NONE" })),
        ("PUT /contexts/.c/config", json!({ "compatibility": "NONE" })),
        ("DELETE /config/:.c", Value::Null),
        ("PUT /mode", json!({ "mode": "READONLY" })),
        ("DELETE /mode/:.c:", Value::Null),
        ("DELETE /contexts/.c", Value::Null),
        ("PUT /mode/b", json!({ "mode": "IMPORT" })),
        ("POST /subjects/a/versions", with(numbered(1), &json!({ "id": 5 }))),
    ] {
        assert_error(&registry.send(line, &body), 40301, "ALTER_CONFIGS on the cluster");
    }
    registry.acls = Acls::only(&[]);
    assert_eq!([code(&registry.get("/config")), code(&registry.get("/mode"))], [200, 200]);
}

#[test]
fn a_dry_run_learns_whether_a_change_is_authorized() {
    let registry = with_acls(&[(Action::Register, "User"), (Action::Delete, "new")]);
    let codes = |subject: &str| {
        ["register", "delete", "configure"]
            .map(|action| code(&registry.get(&format!("/subjects/{subject}/versions?authorize={action}"))))
    };
    assert_eq!([codes("User"), codes("new")], [[200, 40301, 40301], [40301, 40401, 40301]]);
}

#[test]
fn a_denial_names_the_resource_whose_acls_apply() {
    let mut registry = Registry::new();
    registry.acls = Acls::only(&[]);
    for (subject, wanted) in [
        ("a-key", "topic 'a'"),
        ("a-key-value", "topic 'a-key'"),
        (":.:a-value", "topic 'a'"),
        ("orders-shop.Order", "resource '@orders-shop.Order'"),
        ("-value", "resource '@-value'"),
        ("@a-value", "resource '@@a-value'"),
        (":.team:orders-value", "resource '@:.team:orders-value'"),
    ] {
        assert!(wanted.ends_with(&format!("'{}'", crate::acl_topic(subject))), "{subject}");
        for (line, operation) in [
            ("GET /subjects/%/versions", "DESCRIBE"),
            ("POST /subjects/%/versions", "WRITE"),
            ("DELETE /subjects/%", "DELETE"),
            ("PUT /config/%", "ALTER_CONFIGS"),
        ] {
            let denied = registry.send(&line.replace('%', subject), &numbered(1));
            assert_error(&denied, 40301, &format!("Grant {operation} on the {wanted}"));
        }
    }
}

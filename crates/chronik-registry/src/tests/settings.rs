//! Configs, modes, metadata and rule sets.

use super::*;

fn properties(members: &Value) -> Value {
    json!({ "properties": members })
}

fn rules(rules: &[(&str, &str)]) -> Value {
    let rule = |(name, expr): &(&str, &str)| json!({ "name": name, "kind": "CONDITION", "mode": "WRITE", "type": "CEL", "expr": expr });
    json!({ "domainRules": rules.iter().map(rule).collect::<Vec<_>>() })
}

#[test]
fn a_config_is_inherited_member_by_member() {
    let mut registry = Registry::new();
    assert_eq!(registry.get("/config"), json!({ "compatibilityLevel": "BACKWARD" }));
    assert_error(
        &registry.get("/config/a"),
        40408,
        "Subject 'a' does not have subject-level compatibility configured",
    );
    assert_eq!(
        registry.send("PUT /config/", &json!({ "compatibility": "full" })),
        json!({ "compatibility": "FULL" })
    );
    registry.configure(":.c:", &json!({ "compatibility": "NONE", "normalize": true }));
    registry.configure(":.c:a", &json!({ "compatibilityGroup": "major" }));
    assert_eq!(registry.get("/config/a?defaultToGlobal=true"), json!({ "compatibilityLevel": "FULL" }));
    assert_eq!(
        registry.get("/contexts/.c/config"),
        json!({ "compatibilityLevel": "NONE", "normalize": true })
    );
    let own = json!({ "compatibilityLevel": "NONE", "compatibilityGroup": "major" });
    assert_eq!(
        registry.get("/config/:.c:a?defaultToGlobal=true"),
        with(own.clone(), &json!({ "normalize": true }))
    );
    assert_eq!(registry.delete("/config/:.c:a"), own);
    assert_eq!(code(&registry.delete("/config/:.c:a")), 40401);
    assert_eq!(registry.delete("/config"), json!({ "compatibilityLevel": "FULL" }));
    assert_eq!(registry.delete("/config"), json!({ "compatibilityLevel": "BACKWARD" }));
}

#[test]
fn an_update_keeps_the_other_members_including_unknown_ones() {
    let mut registry = Registry::new();
    let stored = r#"{"subject":"a","compatibilityLevel":"NONE","future":{"x":[1]},"normalize":true}"#;
    registry.foreign(r#"{"keytype":"CONFIG","subject":"a","magic":0}"#, Some(stored));
    registry.send("PUT /config/a", &json!({ "compatibility": "FULL", "typo": 1 }));
    let expected = json!({ "compatibilityLevel": "FULL", "future": { "x": [1] }, "normalize": true });
    assert_eq!(registry.compacted().get("/config/a"), expected);
}

#[test]
fn null_removes_a_member_of_a_config() {
    let mut registry = Registry::new();
    registry.configure("", &json!({ "compatibility": "FULL" }));
    registry.configure(
        "a",
        &json!({ "compatibility": "NONE", "normalize": true, "compatibilityGroup": "major" }),
    );
    assert_eq!(
        registry.send("PUT /config/a", &json!({ "compatibility": null, "normalize": null })),
        json!({})
    );
    assert_eq!(
        registry.get("/config/a"),
        json!({ "compatibilityLevel": "FULL", "compatibilityGroup": "major" })
    );
}

#[test]
fn a_context_inherits_the_global_contexts_config_but_not_the_default_contexts() {
    let mut registry = Registry::new();
    let levels = |registry: &Registry| {
        ["a?defaultToGlobal=true", ":.c:a?defaultToGlobal=true", ":.__GLOBAL:"]
            .map(|name| registry.get(&format!("/config/{name}"))["compatibilityLevel"].clone())
    };
    registry.configure("", &json!({ "compatibility": "NONE" }));
    assert_eq!(levels(&registry), ["NONE", "BACKWARD", "BACKWARD"]);
    registry.configure(":.__GLOBAL:", &json!({ "compatibility": "FULL" }));
    assert_eq!(levels(&registry), ["NONE", "FULL", "FULL"]);
    registry.delete("/config");
    assert_eq!(levels(&registry), ["FULL", "FULL", "FULL"]);
}

#[test]
fn a_rule_gets_its_default_kind_and_mode_and_the_guid_that_confluent_gives_it() {
    let mut registry = Registry::new();
    let body = |rule: &Value| with(avro("\"int\""), &json!({ "ruleSet": { "domainRules": [rule] } }));
    let short = json!({ "name": "r", "type": "CEL", "expr": "true" });
    let response = registry.post("a", &body(&short));
    let full = with(short, &json!({ "kind": "TRANSFORM", "mode": "WRITEREAD" }));
    assert_eq!(response["ruleSet"]["domainRules"][0], full);
    // The MD5 of `"int"`, the byte 1, and `rTRANSFORMWRITEREADCELtrue`. 0.4.0 left out that byte.
    assert_eq!(response["guid"], "b7b2880d-294f-62a4-0ef8-ce3025c56e79");
    assert_eq!(registry.get("/schemas/guids/8b7774f3-be69-e6c4-5bce-12d7814fd0fc")["id"], 1);
    assert_eq!(registry.register("a", &body(&with(full, &json!({ "doc": "", "disabled": false })))), 1);
    registry.register("b", &numbered(1));
    assert_eq!(registry.get("/schemas?ruleType=CEL"), json!([registry.get("/schemas/ids/1")]));
}

#[test]
fn invalid_configs_modes_and_rule_sets_are_refused() {
    let mut registry = Registry::new();
    for (line, body, expected) in [
        ("PUT /config", json!({ "compatibility": "SOME" }), 42203),
        ("PUT /config", json!({ "compatibilityPolicy": "SOME" }), 42203),
        ("PUT /config", json!({ "normalize": "yes" }), 422),
        ("PUT /config", json!({ "defaultRuleSet": rules(&[("r", "a"), ("r", "b")]) }), 42210),
        ("PUT /config", json!({ "defaultRuleSet": rules(&[("two words", "a")]) }), 42210),
        ("PUT /config/a%00", json!({ "compatibility": "FULL" }), 42208),
        (
            "PUT /config/a",
            json!({ "defaultMetadata": properties(&json!({ "a": "x".repeat(1_000_000) })) }),
            42209,
        ),
        ("PUT /mode", json!({ "mode": "SOME" }), 42204),
        ("PUT /mode", json!({}), 42204),
        ("POST /subjects/a/versions", with(numbered(1), &json!({ "ruleSet": rules(&[("", "a")]) })), 42210),
        (
            "POST /subjects/a/versions",
            with(
                numbered(1),
                &json!({ "ruleSet": { "migrationRules": rules(&[("r", "a")])["domainRules"] } }),
            ),
            42210,
        ),
    ] {
        assert_eq!(code(&registry.send(line, &body)), expected, "{:.100}", body.to_string());
    }
    assert!(registry.log.is_empty());
}

#[test]
fn read_only_modes_refuse_changes_but_find_existing_schemas() {
    let mut registry = Registry::new();
    registry.register("a", &numbered(1));
    assert_eq!(registry.get("/mode"), json!({ "mode": "READWRITE" }));
    assert_error(&registry.get("/mode/a"), 40409, "Subject 'a' does not have subject-level mode configured");
    registry.set_mode("", "readonly");
    assert_eq!(registry.get("/mode/a?defaultToGlobal=true"), json!({ "mode": "READONLY" }));
    assert_eq!(registry.register("a", &numbered(1)), 1);
    assert_error(&registry.post("a", &numbered(2)), 42205, "Subject a is in read-only mode");
    assert_eq!(code(&registry.delete("/subjects/a")), 42205);
    assert_eq!(code(&registry.delete("/subjects/a/versions/1")), 42205);
    assert_eq!(code(&registry.send("PUT /config/a", &json!({ "compatibility": "NONE" }))), 42205);

    registry.set_mode("a", "READWRITE");
    registry.register("a", &numbered(2));
    registry.set_mode("", "READONLY_OVERRIDE");
    assert_eq!(code(&registry.post("a", &numbered(3))), 42205);
    assert_eq!(registry.delete("/mode/a"), json!({ "mode": "READWRITE" }));
    assert_eq!(code(&registry.delete("/mode/a")), 40401);
}

#[test]
fn the_mode_import_needs_force_beside_existing_subjects() {
    let mut registry = Registry::new();
    registry.register("ab", &numbered(1));
    registry.register(":.c:a", &numbered(1));
    let codes =
        ["", "ab", ":.c:", "a", ":.d:", "ab?force=true"].map(|name| registry.set_mode(name, "IMPORT"));
    assert_eq!(codes, [42205, 42205, 42205, 200, 200, 200]);
}

#[test]
fn an_alias_stands_for_its_subject() {
    let mut registry = Registry::new();
    registry.configure("short", &json!({ "alias": "long" }));
    registry.configure("long", &json!({ "alias": "" }));
    registry.register("short", &numbered(1));
    assert_eq!(registry.get("/subjects"), json!(["long"]));
    assert_eq!(registry.get("/subjects/short/versions/1")["subject"], "long");
    assert_eq!(registry.lookup("short", &numbered(1))["id"], 1);
    assert_eq!(registry.get("/config/short")["alias"], "long");
}

#[test]
fn annotations_are_inherited_and_merged_between_defaults_and_overrides() {
    let mut registry = Registry::new();
    registry.configure(
        "a",
        &json!({
            "defaultMetadata": properties(&json!({ "owner": "default", "team": "default" })),
            "overrideMetadata": properties(&json!({ "tier": "override" })),
            "defaultRuleSet": rules(&[("r1", "default"), ("r2", "default")]),
            "overrideRuleSet": rules(&[("r3", "override")]),
        }),
    );
    let own = json!({ "metadata": properties(&json!({ "owner": "own", "tier": "own" })), "ruleSet": rules(&[("r2", "own")]) });
    let first = with(numbered(1), &own);
    for (body, version) in [(&first, 1), (&first, 1), (&numbered(1), 1), (&numbered(2), 2), (&numbered(2), 2)]
    {
        let response = registry.post("a", body);
        assert_eq!(response["version"], version);
        assert_eq!(
            response["metadata"],
            properties(&json!({ "owner": "own", "team": "default", "tier": "override" }))
        );
        assert_eq!(response["ruleSet"], rules(&[("r1", "default"), ("r2", "own"), ("r3", "override")]));
    }
    assert_eq!(registry.lookup("a", &first)["version"], 1);
    assert_eq!(registry.compacted().get("/schemas"), registry.get("/schemas"));
}

#[test]
fn a_lookup_of_the_text_alone_tries_the_latest_versions_metadata_and_rules() {
    for members in [
        json!({ "metadata": properties(&json!({ "owner": "billing" })) }),
        json!({ "ruleSet": rules(&[("r", "true")]) }),
        json!({ "metadata": properties(&json!({ "owner": "billing" })), "version": 1 }),
    ] {
        let mut registry = Registry::new();
        registry.register("a", &with(numbered(1), &members));
        registry.register("a", &numbered(2));
        assert_eq!([1, 2].map(|number| registry.lookup("a", &numbered(number))["version"].clone()), [1, 2]);
        let other = with(numbered(1), &json!({ "metadata": properties(&json!({ "owner": "other" })) }));
        assert_eq!(code(&registry.lookup("a", &other)), 40403);
    }
}

#[test]
fn a_request_to_edit_tags_is_refused() {
    let tags = json!([{ "schemaEntity": { "entityPath": "R.f1" }, "tags": ["PII"] }]);
    let mut registry = Registry::new();
    let response = registry.post("a", &with(numbered(1), &json!({ "schemaTagsToAdd": tags })));
    assert_error(&response, 42201, "not supported");
    registry.register("a", &with(numbered(1), &json!({ "schemaTagsToAdd": [], "schemaTagsToRemove": null })));
}

#[test]
fn metadata_is_part_of_the_identity_and_finds_a_version() {
    let mut registry = Registry::new();
    registry.register("a", &numbered(1));
    let major =
        |major: i32| json!({ "metadata": { "properties": { "major": major }, "tags": { "R.f1": ["PII"] } } });
    assert_eq!([registry.register("a", &major(1)), registry.register("a", &major(2))], [2, 3]);
    let found = registry.get("/subjects/a/metadata?key=major&value=1");
    assert_eq!((&found["version"], &found["schema"]), (&json!(2), &numbered(1)["schema"]));
    assert_ne!(found["guid"], registry.get("/schemas/ids/1")["guid"]);
    assert_eq!(registry.lookup("a", &numbered(1))["version"], 1);
    assert_eq!(registry.post("a", &with(numbered(2), &json!({ "metadata": {} })))["metadata"], Value::Null);
}

#[test]
fn a_guid_never_names_two_schemas() {
    let mut registry = Registry::new();
    let annotated = |members: Value| with(numbered(1), &json!({ "metadata": properties(&members) }));
    registry.register("a", &annotated(json!({ "ab": "c" })));
    assert_error(&registry.post("b", &annotated(json!({ "a": "bc" }))), 42201, "GUID");
}

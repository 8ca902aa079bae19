//! An id never names two schemas.

use super::*;

fn lose(registry: &mut Registry, log_id: &str, count: u64) -> Losses {
    let losses = Losses { log_id: log_id.into(), count, copy_position: 0 };
    registry.writer = Writer::Local(losses.clone());
    losses
}

fn imported(number: usize, id: i64, version: i32) -> Value {
    with(numbered(number), &json!({ "id": id, "version": version }))
}

/// Case 1: three nodes have the same state, and forward their registrations to the writer.
#[test]
fn concurrent_registrations_give_equal_schemas_one_id_and_others_distinct_ids() {
    let (mut writer, mut follower) =
        (Registry::new(), Registry { writer: Writer::Remote, ..Registry::new() });
    let requests = [("a", 1), ("a", 1), ("b", 1), ("b", 2), ("c", 3)];
    for (subject, number) in requests {
        assert_eq!(follower.post(subject, &numbered(number)), "needs the writer");
    }
    assert_eq!(
        requests.map(|(subject, number)| writer.register(subject, &numbered(number))),
        [1, 1, 1, 2, 3]
    );
    assert_eq!(writer.get("/subjects/a/versions"), json!([1]));
    assert_eq!((writer.state.counts().subjects, writer.state.counts().schemas), (3, 3));
}

/// Case 5: Confluent's registry would assign the id again.
#[test]
fn the_highest_id_is_not_reused_after_deletion_compaction_and_a_reload() {
    let mut registry = Registry::new();
    for subject in ["a", ":.c:a"] {
        registry.register(subject, &numbered(1));
        registry.register(subject, &numbered(2));
        registry.purge(&format!("/subjects/{subject}/versions/2"));
    }
    let mut registry = registry.compacted();
    assert_eq!([registry.register("a", &numbered(3)), registry.register(":.c:a", &numbered(3))], [3, 3]);
}

#[test]
fn a_null_noop_lowers_no_counter_and_the_next_change_restores_the_record() {
    let mut registry = Registry::new();
    registry.register("a", &numbered(1));
    registry.purge("/subjects/a");
    assert!(registry.foreign(r#"{"keytype":"NOOP","magic":0}"#, None));
    registry.configure("", &json!({ "compatibility": "FULL" }));
    assert_eq!(registry.compacted().register("a", &numbered(2)), 2);
    assert_eq!(registry.register("a", &numbered(2)), 2);
}

/// Case 7: the lost records may have had ids in any context.
#[test]
fn a_loss_skips_ids_once_in_every_context_including_new_ones() {
    let mut registry = Registry::new();
    registry.register("a", &numbered(1));
    registry.register(":.c:a", &numbered(1));
    let losses = lose(&mut registry, "log", 1);
    assert_eq!(registry.register("a", &numbered(2)), 100_002);
    assert_eq!(registry.state.skip_lost_ids(&losses), None);
    let mut registry = registry.compacted();
    let ids = ["a", ":.c:a", ":.new:a"].map(|subject| registry.register(subject, &numbered(3)));
    assert_eq!(ids, [100_003, 100_002, 100_001]);

    let losses = lose(&mut registry, "log", 3);
    registry.append(registry.state.skip_lost_ids(&losses).unwrap());
    assert_eq!(registry.register("a", &numbered(4)), 300_004);
    lose(&mut registry, "mirror", 0);
    assert_eq!(registry.register("a", &numbered(5)), 300_005);
    lose(&mut registry, "mirror", 3);
    assert_eq!(registry.register("a", &numbered(6)), 600_006);
    lose(&mut registry, "mirror", 2);
    assert_eq!(registry.register("a", &numbered(7)), 700_007);
}

#[test]
fn a_copy_skips_as_many_ids_as_its_position_has_advanced() {
    let mut registry = Registry::new();
    let steps = [
        (0, 1),
        (5_000_000, 5_000_002),
        (5_000_000, 5_000_003),
        // Producer ids that are issued advance it too.
        (5_000_007, 5_000_004),
        (5_100_007, 5_100_012),
        // The topic was promoted in other clusters.
        (0, 5_100_013),
        (200_000, 5_200_014),
    ];
    for (number, (copy_position, id)) in steps.into_iter().enumerate() {
        registry = registry.compacted();
        registry.writer = Writer::Local(Losses { log_id: "log".into(), count: 0, copy_position });
        assert_eq!(registry.register("a", &numbered(number + 1)), id);
    }
}

#[test]
fn ids_and_versions_end_instead_of_overflowing() {
    let mut registry = Registry::new();
    registry.foreign_schema("a", i32::MAX, i32::MAX - 1, numbered(1));
    assert_error(&registry.post("a", &numbered(2)), 42205, "highest possible version");
    assert_eq!(registry.register("b", &numbered(2)), i64::from(i32::MAX));
    assert_error(&registry.post("b", &numbered(3)), 42205, "no ids left");
    assert_eq!(registry.register("c", &numbered(2)), i64::from(i32::MAX));
    lose(&mut registry, "log", u64::MAX);
    assert_error(&registry.post(":.c:a", &numbered(1)), 42205, "no ids left");
}

#[test]
fn the_counters_of_many_contexts_fit_into_one_record() {
    let mut registry = Registry::new();
    let subject = |number: i32| format!(":.{number:0>900}:a");
    for number in 1..=300 {
        registry.foreign_schema(&subject(number), 1, number, numbered(1));
    }
    for number in [1, 300] {
        registry.purge(&format!("/subjects/{}", subject(number)));
    }
    assert!(
        registry
            .log
            .iter()
            .all(|(_, record)| record.value.as_ref().is_none_or(|value| value.len() < 200_000))
    );
    let mut registry = registry.compacted();
    assert!(1 < registry.register(&subject(1), &numbered(2)));
    assert_eq!(registry.register(&subject(300), &numbered(2)), 301);
}

/// Case 24: an import keeps what clients have seen.
#[test]
fn an_import_keeps_ids_and_versions_skips_compatibility_and_raises_the_next_id() {
    let mut registry = Registry::new();
    assert_error(&registry.post("a", &imported(1, 50, 7)), 42205, "Subject a is not in import mode");
    assert_eq!(registry.set_mode("", "IMPORT"), 200);
    assert_error(&registry.post("a", &numbered(1)), 42205, "not in read-write mode");
    for _ in 0..2 {
        assert_eq!(registry.register("a", &imported(1, 50, 7)), 50);
    }
    assert_eq!(registry.register("a", &with(avro("\"int\""), &json!({ "id": 20, "version": 3 }))), 20);
    assert_eq!(registry.register("a", &imported(1, 50, 9)), 50);
    assert_eq!(registry.register("b", &imported(1, 40, 1)), 40);
    assert_eq!(registry.get("/subjects/a/versions"), json!([3, 7, 9]));

    assert_error(
        &registry.post("c", &imported(2, 50, 1)),
        42205,
        "Overwrite new schema with id 50 is not permitted.",
    );
    assert_error(&registry.post("a", &imported(2, 51, 7)), 42205, "Version 7");
    assert_error(&registry.post("a", &imported(1, 51, 7)), 42207, "with id 50 instead of input id 51");
    assert_eq!(registry.set_mode("", "READWRITE"), 200);
    assert_eq!(registry.register("a", &imported(1, 50, 7)), 50);
    let next = registry.post("a", &numbered(2));
    assert_eq!((&next["id"], &next["version"]), (&json!(51), &json!(10)));
}

/// Case 24: records may still have the id, and importing its schema is how a permanent deletion is undone.
#[test]
fn a_permanently_deleted_id_is_imported_only_with_the_schema_that_it_had() {
    for (subject, other) in [("a", "b"), (":.c:a", ":.c:b")] {
        let mut registry = Registry::new();
        registry.register(subject, &numbered(1));
        assert_eq!(registry.set_mode("", "IMPORT"), 42205);
        registry.delete(&format!("/subjects/{subject}"));
        assert_eq!(registry.set_mode("", "IMPORT"), 200);
        assert_eq!(code(&registry.post(other, &imported(2, 1, 1))), 42205);
        registry.purge(&format!("/subjects/{subject}"));
        registry.delete("/contexts/.c");
        for mut node in [registry.compacted(), registry] {
            assert_error(&node.post(other, &imported(2, 1, 1)), 42205, "deleted permanently");
            assert_eq!(node.register(":.unused:a", &imported(2, 1, 1)), 1);
            assert_eq!(node.register(other, &imported(1, 1, 1)), 1);
            let restored = node.compacted().get(&format!("/schemas/ids/1?subject={other}"));
            assert_eq!(restored["schema"], numbered(1)["schema"]);
        }
    }
}

#[test]
fn an_import_over_a_soft_deleted_version_keeps_its_id_taken() {
    let mut registry = Registry::new();
    registry.register("a", &numbered(1));
    registry.delete("/subjects/a");
    registry.set_mode("", "IMPORT");
    assert_eq!(registry.register("a", &imported(2, 2, 1)), 2);
    assert_error(&registry.compacted().post("b", &imported(3, 1, 1)), 42205, "deleted permanently");
}

/// Case 5: the other registry has not recorded its next id.
#[test]
fn the_repairs_after_an_adoption_keep_a_deleted_id_taken() {
    let mut registry = Registry::new();
    registry.foreign_schema("a", 1, 7, numbered(1));
    registry.foreign(&schema_key("a", 1), None);
    for record in registry.state.repairs() {
        registry.append(record);
    }
    assert_eq!(registry.state.repairs(), []);
    let mut registry = registry.compacted();
    assert_eq!(registry.register("a", &numbered(2)), 8);
    registry.set_mode("b", "IMPORT");
    assert_error(&registry.post("b", &imported(2, 7, 1)), 42205, "deleted permanently");
}

#[test]
fn a_text_in_two_formats_has_two_ids_and_its_guid_keeps_naming_the_first() {
    for formats in [["AVRO", "JSON"], ["JSON", "AVRO"]] {
        let mut registry = Registry::new();
        let responses = formats.map(|format| {
            registry.post(format, &json!({ "schemaType": format, "schema": r#"{"type":"string","x":1}"# }))
        });
        assert_eq!((&responses[0]["guid"], &responses[1]["id"]), (&responses[1]["guid"], &json!(2)));
        let found = registry.get(&format!("/schemas/guids/{}", responses[0]["guid"].as_str().unwrap()));
        assert_eq!(found["schemaType"], formats[0]);
    }
}

#[test]
fn an_import_with_a_guid_keeps_the_text_that_has_it() {
    let (mut source, mut target) = (Registry::new(), Registry::new());
    source.foreign_schema("a", 1, 1, avro("{ \"type\": \"int\" }"));
    target.set_mode("", "IMPORT");
    let exported = source.get("/subjects/a/versions/1");
    target.register("a", &exported);
    assert_eq!(target.get("/schemas/ids/1")["guid"], exported["guid"]);
}

#[test]
fn a_requested_version_must_be_the_next_one() {
    let mut registry = Registry::new();
    registry.register("a", &numbered(1));
    let versioned = |version: i32| with(numbered(1), &json!({ "version": version }));
    assert_error(&registry.post("a", &versioned(3)), 42201, "Version is not one more than previous version");
    let second = registry.post("a", &versioned(2));
    assert_eq!(
        (&second["id"], &second["metadata"]["properties"]),
        (&json!(2), &json!({ "confluent:version": "2" }))
    );
    assert_eq!(registry.post("a", &versioned(-1)), second);
    assert_eq!(registry.post("a", &numbered(2))["metadata"]["properties"]["confluent:version"], "3");
    assert_eq!(registry.post("a", &numbered(2))["version"], 3);
}

#[test]
fn an_import_of_the_last_id_refuses_only_new_schemas_of_its_context() {
    let mut registry = Registry::new();
    registry.register("a", &numbered(1));
    registry.set_mode("b", "IMPORT");
    assert_eq!(registry.register("b", &imported(2, i32::MAX.into(), i32::MAX)), i64::from(i32::MAX));
    let mut registry = registry.compacted();
    assert_error(&registry.post("a", &numbered(3)), 42205, "no ids left");
    assert_eq!([registry.register("c", &numbered(1)), registry.register(":.c:a", &numbered(3))], [1, 1]);
}

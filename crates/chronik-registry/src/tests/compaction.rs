//! Random operations: compaction changes no response, and an id never names two schemas.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

const SUBJECTS: [&str; 3] = ["a", "b", ":.c:a"];

/// A kind of step, a subject and two small numbers.
type Step = (u8, usize, u8, u8);

/// Everything that a client or the next change can observe.
fn observe(registry: &Registry) -> Value {
    let mut targets = vec!["/schemas?subjectPrefix=:*:&deleted=true".to_owned(), "/contexts".to_owned()];
    for name in SUBJECTS.iter().chain(&[""]) {
        targets.extend([format!("/config/{name}"), format!("/mode/{name}")]);
    }
    let counts = Counts { skipped_records: 0, ..registry.state.counts() };
    let next_ids = [".", ".c", ".new"].map(|context| registry.state.counters.next_id(context));
    let Writer::Local(losses) = &registry.writer else { panic!("the node is the writer") };
    let responses: Vec<_> = targets.iter().map(|target| registry.get(target)).collect();
    json!([responses, format!("{counts:?}"), next_ids, registry.state.skip_lost_ids(losses).is_some()])
}

/// Appends a record as another registry might: in any spelling, malformed, or with an id that is taken.
fn write_foreign(registry: &mut Registry, (kind, subject, first, second): Step) {
    let (subject, version) = (SUBJECTS[subject], first % 3 + 1);
    let spell = |keytype: &str, members: &str, magic: u8| match second % 3 {
        0 => format!(r#"{{"subject":"{subject}",{members}"magic":{magic},"keytype":"{keytype}"}}"#),
        _ => format!(r#"{{"keytype":"{keytype}","subject":"{subject}",{members}"magic":{magic}}}"#),
    };
    let (schema_key, config_key) =
        (spell("SCHEMA", &format!(r#""version":{version},"#), 1), spell("CONFIG", "", 0));
    let schema =
        with(numbered(usize::from(second % 2)), &json!({ "id": first % 4 + 1, "deleted": kind == 0 }));
    match kind {
        0..=7 => registry.foreign(&schema_key, Some(&schema.to_string())),
        8 | 9 => registry.foreign(&schema_key, None),
        10 => registry.foreign(&schema_key, Some("malformed")),
        11 | 12 => registry
            .foreign(&spell("DELETE_SUBJECT", "", 0), Some(&json!({ "version": version }).to_string())),
        13 => registry.foreign(&spell("DELETE_SUBJECT", "", 0), (first < 3).then_some("malformed")),
        14 => registry.foreign(&spell("CLEAR_SUBJECT", "", 0), Some("{}")),
        15 | 16 => registry.foreign(&config_key, Some(r#"{"compatibilityLevel":"FULL"}"#)),
        17 => registry.foreign(&config_key, (first < 3).then_some("malformed")),
        _ => registry.foreign(r#"{"keytype":"NOOP","magic":0}"#, None),
    };
}

fn operate(registry: &mut Registry, (kind, subject, first, second): Step, unused_id: i64) {
    let (subject, version, schema) = (SUBJECTS[subject], first % 4 + 1, numbered(first.into()));
    match kind {
        0..=3 => registry.post(subject, &schema),
        6 => {
            let reference = json!({ "name": "x", "subject": format!(":.:{}", SUBJECTS[usize::from(second % 3)]), "version": -1 });
            registry.post(subject, &json!({ "schema": "\"int\"", "references": [reference] }))
        }
        7 | 8 => registry.delete(&format!("/subjects/{subject}/versions/{version}")),
        9 | 10 => {
            registry.delete(&format!("/subjects/{subject}/versions/{version}"));
            registry.delete(&format!("/subjects/{subject}/versions/{version}?permanent=true"))
        }
        11 | 12 => registry.delete(&format!("/subjects/{subject}")),
        13 => registry.delete(&format!("/subjects/{subject}?permanent=true")),
        14 => registry.send(&format!("PUT /config/{subject}"), &json!({ "compatibility": "NONE" })),
        15 => registry.delete(&format!("/config/{subject}")),
        4 | 5 | 16 => {
            registry.set_mode(&format!("{subject}?force=true"), "IMPORT");
            let id = (unused_id - i64::from(second)).max(1);
            registry.post(subject, &with(schema, &json!({ "id": id, "version": version })));
            registry.delete(&format!("/mode/{subject}"))
        }
        17 => {
            registry.writer = Writer::Local(Losses {
                log_id: (second % 2).to_string(),
                count: first.into(),
                copy_position: 0,
            });
            Value::Null
        }
        _ => {
            *registry = registry.compacted();
            Value::Null
        }
    };
}

fn steps(count_max: usize) -> impl Strategy<Value = Vec<Step>> {
    proptest::collection::vec((0..19_u8, 0..SUBJECTS.len(), 0..6_u8, 0..6_u8), 0..count_max)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 64,
        rng_seed: RngSeed::Fixed(58),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn compaction_changes_nothing_and_an_id_keeps_its_schema(
        foreign in steps(16),
        operations in steps(30),
        cleaned_percent in 0..100_i64,
    ) {
        let mut registry = Registry::new();
        for step in foreign {
            write_foreign(&mut registry, step);
        }
        // The first change after an adoption settles what the other registry left behind.
        registry.configure("", &json!({ "compatibility": "BACKWARD" }));
        let mut meanings = BTreeMap::new();
        for step in [(15, 0, 0, 0)].into_iter().chain(operations) {
            let unused_id = [".", ".c"].map(|context| registry.state.counters.max_id(context) + 2).into_iter().max();
            operate(&mut registry, step, unused_id.unwrap());
            let observed = observe(&registry);
            prop_assert_eq!(registry.state.repairs(), []);
            for version in observed[0][0].as_array().unwrap() {
                let id = (version["subject"].as_str().unwrap().starts_with(":.c:"), version["id"].as_i64());
                let meaning = meanings.entry(id).or_insert_with(|| version["guid"].clone());
                prop_assert_eq!(&*meaning, &version["guid"]);
            }
            prop_assert_eq!(&observe(&registry.compacted()), &observed);
        }
        let end_offset = registry.next_offset * cleaned_percent / 100;
        for (end_offset, keeps_tombstones) in [(i64::MAX, true), (end_offset, true), (end_offset, false)] {
            prop_assert_eq!(observe(&registry.compacted_up_to(end_offset, keeps_tombstones)), observe(&registry));
        }
    }
}

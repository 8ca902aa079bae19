//! No record is uploaded before the schemas that preceded it (TIER-6).

use chronik_metadata::{ConfigResource, SetConfig};
use chronik_protocol::records::BatchOptions;

use super::{Setup, TOPIC, UPLOAD_INTERVAL_MS, apply};

fn with_schemas(name: &str, configs: &[(&str, &str)]) -> Setup {
    let setup = Setup::new(&[]);
    setup.fixture.create_topic(name, 1, configs);
    add_schema(&setup, name);
    setup
}

fn add_schema(setup: &Setup, topic: &str) {
    setup.fixture.append(topic, 0, &[setup.now_ms()], BatchOptions::default());
}

fn uploaded_end(setup: &Setup, topic: &str) -> i64 {
    let key = setup.fixture.partition(topic, 0).key();
    setup.fixture.image().remote_head(key).map_or(0, |head| head.end_offset())
}

#[test]
fn schema_topics_do_not_wait_for_the_upload_interval() {
    for (name, value, end) in
        [("_schemas", "auto", 1), ("journal", "true", 1), ("_schemas", "false", 0), ("b", "auto", 0)]
    {
        let setup = with_schemas(name, &[("remote.upload.first", value)]);
        setup.pass(1_000);
        assert_eq!(uploaded_end(&setup, name), end, "{name} with {value}");
    }
}

#[test]
fn schemas_are_uploaded_although_the_brokers_default_excludes_topics() {
    let setup = with_schemas("_schemas", &[]);
    let off =
        SetConfig::new(&ConfigResource::BrokerDefault, "log.remote.backup.enable", Some("false".into()));
    apply(&setup.fixture, vec![off.into()]);
    setup.pass(1_000);
    assert_eq!(uploaded_end(&setup, "_schemas"), 1);
}

#[test]
fn offline_schema_topic_stalls_uploads_visibly_until_it_returns_or_is_released() {
    for is_released in [false, true] {
        let setup = with_schemas("journal", &[("remote.upload.first", "true")]);
        let schemas = setup.fixture.partition("journal", 0);
        setup.set_leader_of(&schemas, false);
        setup.append(3);
        setup.pass(10 * UPLOAD_INTERVAL_MS);
        assert_eq!(uploaded_end(&setup, TOPIC), 0);
        let message = setup.fixture.broker.remote.stats().unwrap().last_failure.unwrap().message;
        assert!(message.contains("remote.upload.first=false on journal"), "{message}");
        if is_released {
            let off = SetConfig::new(
                &ConfigResource::Topic("journal".into()),
                "remote.upload.first",
                Some("false".into()),
            );
            apply(&setup.fixture, vec![off.into()]);
        } else {
            setup.set_leader_of(&schemas, true);
        }
        setup.pass(UPLOAD_INTERVAL_MS);
        assert_eq!(setup.head().end_offset(), 3);
    }
}

#[test]
fn uploads_that_wait_for_slow_schemas_leave_memory_for_them() {
    const PARTITIONS: i32 = 80;
    let setup = with_schemas("_schemas", &[]);
    setup.fixture.create_topic("wide", PARTITIONS, &[]);
    *setup.bucket.held_puts.lock() = Some(Vec::new());
    setup.pass(1_000);
    let held = setup.bucket.held_puts.lock().take().unwrap();
    add_schema(&setup, "_schemas");
    for index in 0..PARTITIONS {
        setup.fixture.append("wide", index, &[setup.now_ms(); 1_000], BatchOptions::default());
    }
    let ends = || ["_schemas", "wide"].map(|topic| uploaded_end(&setup, topic));
    setup.pass(2 * UPLOAD_INTERVAL_MS);
    assert_eq!(ends(), [0, 0]);
    for put in held {
        (put.done)(Ok(()));
    }
    setup.pass(3_000);
    assert_eq!(ends(), [2, 1_000]);
}

//! Iceberg tables: their configs, their writers and the commands for them.

use std::sync::Arc;

use chronik_metadata::{SetFormatVersion, SetRemoteLocation, TABLE_FORMAT, TABLE_TYPES_FORMAT};
use chronik_protocol::messages::describe_tables_response::DescribedTable;
use chronik_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use chronik_protocol::messages::{self as m, Message};
use chronik_protocol::records::BatchOptions;
use chronik_security::{Operation, Resource};
use chronik_types::ErrorCode;
use parking_lot::Mutex;

use super::retention::{delete_records, set_config};
use super::undelete::{create, delete, setup_in, undelete_as};
use super::{EVICTION_MS, NODE, Setup, TIERED, TOPIC, apply};
use crate::config::resource_type;
use crate::node::Task;
use crate::table::{PublishDone, Publisher};
use crate::tests::authorization::{allow, connect_as};
use crate::tests::{Fixture, code, take_response};

const TABLE: [(&str, &str); 2] = [("iceberg.mode", "text"), ("iceberg.commit.interval.ms", "1000")];
/// Enough for two commit intervals and a checkpoint, and less than the node's upload interval.
const COMMIT_MS: u64 = 6_000;
const DROP: bool = true;
const REBUILD: bool = false;

fn with_rows(count: usize) -> Setup {
    let setup = setup_in(TABLE_FORMAT, &TABLE);
    commit(&setup, count);
    setup
}

fn commit(setup: &Setup, count: usize) {
    setup.append(count);
    setup.pass(COMMIT_MS);
}

fn call<R: Message>(setup: &Setup, request: &impl Message) -> R {
    let pending = setup.fixture.send(0, request);
    setup.await_reply(&pending);
    take_response(&pending, 0)
}

fn list(setup: &Setup) -> Vec<DescribedTable> {
    let mut tables = call::<m::DescribeTablesResponse>(setup, &m::DescribeTablesRequest::default()).tables;
    tables.sort_by_key(|table| table.state.clone());
    tables
}

/// The topic, the state and the number of rows of each table.
fn shown(setup: &Setup) -> Vec<String> {
    list(setup).iter().map(|it| format!("{} {} {}", it.topic, it.state, it.row_count)).collect()
}

/// Returns the number of lost rows.
fn alter(
    setup: &Setup,
    table: &DescribedTable,
    is_drop: bool,
    validate_only: bool,
) -> Result<i64, ErrorCode> {
    let request =
        m::AlterTableRequest { topic: table.topic.clone(), table_id: table.table_id, is_drop, validate_only };
    let response: m::AlterTableResponse = call(setup, &request);
    if response.error_code == 0 { Ok(response.lost_row_count) } else { Err(code(response.error_code)) }
}

fn files(setup: &Setup) -> Vec<String> {
    setup.keys("").into_iter().filter(|key| key.starts_with("iceberg/")).collect()
}

/// Sets configs of a topic, or of all brokers. Returns the message of `INVALID_CONFIG`.
fn configure(fixture: &Fixture, topic: &str, configs: &str) -> Option<String> {
    configure_all(fixture, &[(topic, configs)]).remove(0)
}

fn configure_all(fixture: &Fixture, changes: &[(&str, &str)]) -> Vec<Option<String>> {
    let config = |(name, value): (&str, &str)| AlterableConfig {
        name: name.to_owned(),
        config_operation: 0,
        value: Some(value.to_owned()),
    };
    let resource = |&(topic, configs): &(&str, &str)| AlterConfigsResource {
        resource_type: if topic.is_empty() { resource_type::BROKER } else { resource_type::TOPIC },
        resource_name: topic.to_owned(),
        configs: configs.split(' ').filter_map(|it| it.split_once('=')).map(config).collect(),
    };
    let resources = changes.iter().map(resource).collect();
    let request = m::IncrementalAlterConfigsRequest { resources, validate_only: false };
    let results = fixture.call::<_, m::IncrementalAlterConfigsResponse>(1, &request).responses;
    let messages = results.into_iter().map(|result| {
        assert!([ErrorCode::None, ErrorCode::InvalidConfig].contains(&code(result.error_code)), "{result:?}");
        (result.error_code != 0).then(|| result.error_message.unwrap())
    });
    messages.collect()
}

#[test]
fn one_request_cannot_give_a_table_a_conflict_through_a_broker_default() {
    let (table, default) = ((TOPIC, "iceberg.mode=text"), ("", "log.retention.ms=1000"));
    for changes in [[table, default], [default, table]] {
        let messages = configure_all(&setup_in(TABLE_FORMAT, &[]).fixture, &changes);
        assert_eq!(messages.iter().map(Option::is_some).collect::<Vec<_>>(), changes.map(|it| it == default));
    }
}

#[test]
fn conflict_is_named_whichever_config_comes_last() {
    for (topic, other, named) in [
        (TOPIC, "remote.backup.enable=false", "remote.backup.enable=false"),
        (TOPIC, "remote.storage.enable=true remote.copy.lag.ms=5", "remote.copy.lag.ms=5"),
        (TOPIC, "remote.copy.lag.bytes=5", "remote.copy.lag.bytes=5"),
        (TOPIC, "remote.log.copy.disable=true", "remote.log.copy.disable=true"),
        (TOPIC, "retention.ms=1199999", "retention.ms=1199999"),
        (TOPIC, "cleanup.policy=compact iceberg.partition.by=day", "iceberg.partition.by=day"),
        (TOPIC, "iceberg.upsert=true iceberg.retention.ms=5", "iceberg.retention.ms=5"),
        ("", "log.retention.ms=1199999", "retention.ms=1199999"),
        ("", "log.remote.backup.enable=false", "remote.backup.enable=false"),
    ] {
        let (table, other) = ((TOPIC, "iceberg.mode=bytes"), (topic, other));
        for (first, second) in [(table, other), (other, table)] {
            let setup = Setup::new(&[]);
            assert_eq!(configure(&setup.fixture, first.0, first.1), None);
            let message = configure(&setup.fixture, second.0, second.1).unwrap_or_default();
            assert!(message.contains(named), "{named}: {message}");
        }
    }
}

#[test]
fn table_needs_its_format_a_bucket_and_a_user_topic() {
    let fixture = Fixture::new();
    fixture.create_topic(TOPIC, 1, &[]);
    assert!(configure(&fixture, TOPIC, "iceberg.upsert=false").unwrap().contains("format 13"));
    apply(&fixture, vec![SetFormatVersion::new(TABLE_FORMAT).into()]);
    assert!(configure(&fixture, TOPIC, "iceberg.mode=text").unwrap().contains("remote.storage.url"));
    let setup = Setup::new(&[]);
    assert_eq!(create(&setup.fixture, "__consumer_offsets", TABLE[0]), ErrorCode::InvalidConfig);
    assert_eq!(setup.fixture.run(Task::Tables), None, "nothing runs without a table");
}

#[test]
fn mode_schema_needs_a_registry_only_in_earlier_formats() {
    let (old, new) = (setup_in(TABLE_TYPES_FORMAT - 1, &[]), setup_in(TABLE_TYPES_FORMAT, &[]));
    let message = configure(&old.fixture, TOPIC, "iceberg.mode=schema").unwrap();
    for remedy in ["schema.registry.port", "iceberg.mode=text", "chronik upgrade finalize"] {
        assert!(message.contains(remedy), "{message}");
    }
    assert_eq!(configure(&new.fixture, TOPIC, "iceberg.mode=schema"), None);
    assert_eq!(create(&old.fixture, "other", ("iceberg.mode", "schema")), ErrorCode::InvalidConfig);
    assert_eq!(create(&new.fixture, "other", ("iceberg.mode", "schema")), ErrorCode::None);
    let message = configure(&new.fixture, TOPIC, "confluent.value.schema.validation=true").unwrap();
    assert!(message.contains("schema.registry.port") && !message.contains("iceberg"), "{message}");
}

#[test]
fn compacted_topic_needs_only_a_mode() {
    let setup = Setup::new(&[TABLE[0], ("cleanup.policy", "compact"), ("retention.ms", "1")]);
    setup.pass(COMMIT_MS);
    let table = list(&setup).remove(0);
    assert_eq!((&*table.state, table.is_upsert, &*table.partition_by), ("active", true, "none"));
}

#[test]
fn conflict_from_the_settings_of_a_node_pauses_the_table_until_it_is_resolved() {
    let setup = Setup::new(&TABLE);
    let setup =
        setup.restart_with(|config| config.topic_values.insert("log.retention.ms".into(), "3999".into()));
    setup.pass(COMMIT_MS);
    assert_eq!(shown(&setup), ["a paused 0"]);
    assert!(list(&setup).remove(0).last_error.unwrap().contains("retention.ms=3999"));
    for change in ["segment.ms=100000", "retention.ms=-1"] {
        assert_eq!(configure(&setup.fixture, TOPIC, change), None);
    }
    commit(&setup, 2);
    assert_eq!(shown(&setup), ["a active 2"]);
}

#[test]
fn writer_remains_after_repeated_elections() {
    let setup = with_rows(1);
    for round in 0..10 {
        setup.append(1);
        setup.set_leader(false);
        if round % 2 == 0 {
            setup.pass(250);
            assert!(setup.fixture.broker.tables.statuses().is_empty());
        }
        setup.set_leader(true);
        setup.pass(750);
    }
    commit(&setup, 1);
    assert_eq!(shown(&setup), ["a active 12"]);
}

#[test]
fn new_table_gets_the_evicted_records() {
    let setup = Setup::new(&TIERED);
    setup.upload(3);
    setup.pass(EVICTION_MS);
    assert_eq!(setup.local_offsets(), 6..6);
    set_config(&setup, "iceberg.mode", "bytes");
    setup.pass(COMMIT_MS);
    assert_eq!(shown(&setup), ["a active 6"]);
}

#[test]
fn recreated_topic_gets_a_new_table_and_the_old_one_stays_until_it_is_dropped() {
    let setup = with_rows(3);
    delete(&setup);
    setup.fixture.create_topic(TOPIC, 1, &TABLE);
    commit(&setup, 2);
    setup.pass(EVICTION_MS);
    assert_eq!(shown(&setup), ["a active 2", "a deleted 3"]);
    let old = list(&setup).remove(1);
    assert_eq!(alter(&setup, &old, REBUILD, false), Err(ErrorCode::PolicyViolation));
    assert_eq!(alter(&setup, &old, DROP, false), Ok(3));
    assert_eq!(alter(&setup, &old, DROP, false), Err(ErrorCode::ResourceNotFound));
    assert_eq!(shown(&setup), ["a active 2"]);
    assert!(files(&setup).iter().all(|key| !key.contains(&format!("{:032x}", old.table_id.0))));
}

#[test]
fn undeletion_under_another_name_continues_the_table() {
    let setup = with_rows(3);
    let id = delete(&setup);
    // A default that conflicts with the table must not prevent the undeletion.
    assert_eq!(configure(&setup.fixture, "", "log.retention.ms=3999"), None);
    assert_eq!(undelete_as(&setup, id, "b"), ErrorCode::None);
    assert_eq!(configure(&setup.fixture, "", "log.retention.ms=-1"), None);
    setup.pass(COMMIT_MS);
    setup.fixture.append("b", 0, &[setup.now_ms()], BatchOptions::default());
    setup.pass(COMMIT_MS);
    assert_eq!(shown(&setup), ["b active 4"]);
    assert_eq!(list(&setup)[0].table_id, id);
}

#[test]
fn restore_continues_the_table_of_an_undeleted_topic() {
    let setup = Setup::new(&[TABLE[0], TABLE[1], ("retention.ms", "-1")]);
    commit(&setup, 3);
    let id = delete(&setup);
    assert_eq!(undelete_as(&setup, id, TOPIC), ErrorCode::None);
    setup.pass(COMMIT_MS);
    let mut setup = super::restores::replace(setup, None);
    apply(&setup.fixture, vec![SetFormatVersion::new(TABLE_FORMAT).into()]);
    setup.pass(10_000);
    setup.fixture = setup.fixture.restart();
    setup.pass(20_000);
    commit(&setup, 1);
    assert_eq!(shown(&setup), ["a active 4"]);
    assert_eq!(list(&setup)[0].table_id, id);
}

#[test]
fn table_that_is_off_continues_later_or_is_dropped() {
    let setup = with_rows(3);
    let table = list(&setup).remove(0);
    assert_eq!(alter(&setup, &table, DROP, false), Err(ErrorCode::PolicyViolation));
    for (mode, expected) in [("off", "a off 3"), ("text", "a active 5"), ("off", "a off 5")] {
        set_config(&setup, "iceberg.mode", mode);
        commit(&setup, 1);
        assert_eq!(shown(&setup), [expected]);
    }
    assert_eq!(alter(&setup, &table, DROP, false), Ok(5));
    assert!(list(&setup).is_empty() && setup.keys(".parquet").is_empty());
    set_config(&setup, "iceberg.mode", "bytes");
    setup.pass(COMMIT_MS);
    assert_eq!(shown(&setup), ["a active 6"]);
}

#[test]
fn changed_mode_pauses_the_table_until_a_rebuild_that_tells_its_loss() {
    let setup = with_rows(5);
    delete_records(&setup, 2);
    set_config(&setup, "iceberg.mode", "bytes");
    commit(&setup, 1);
    let table = list(&setup).remove(0);
    assert!(table.lag_offsets == 1 && 0 < table.lag_ms, "{table:?}");
    for (validate_only, expected) in [(true, "a paused 5"), (false, "a active 4")] {
        assert_eq!(alter(&setup, &table, REBUILD, validate_only), Ok(2));
        setup.pass(COMMIT_MS);
        assert_eq!(shown(&setup), [expected]);
    }
}

#[test]
fn table_has_the_acls_of_its_own_topic() {
    let mut setup = with_rows(1);
    let table = list(&setup).remove(0);
    allow(&setup.fixture, "eve", Operation::Delete, Resource::topic("b"));
    connect_as(&mut setup.fixture, "eve");
    assert!(list(&setup).is_empty());
    for (name, error) in [
        (TOPIC, ErrorCode::TopicAuthorizationFailed),
        ("b", ErrorCode::ResourceNotFound),
        ("", ErrorCode::ResourceNotFound),
    ] {
        let named = DescribedTable { topic: name.to_owned(), ..table.clone() };
        assert_eq!(alter(&setup, &named, REBUILD, false), Err(error));
    }
}

/// The requests that a catalog has not responded to.
#[derive(Default)]
struct Catalog(Mutex<Vec<(String, PublishDone)>>);

impl Publisher for Catalog {
    fn publish(&self, _name: &str, metadata_url: &str, done: PublishDone) {
        self.0.lock().push((metadata_url.to_owned(), done));
    }
}

impl Catalog {
    fn of(setup: &Setup) -> Arc<Self> {
        let catalog = Arc::<Self>::default();
        setup.fixture.broker.tables.set_publisher(Arc::<Self>::clone(&catalog));
        catalog
    }

    fn respond(&self, setup: &Setup, result: Result<(), &str>) -> String {
        let (url, done) = self.0.lock().pop().unwrap();
        done(result.map_err(str::to_owned));
        setup.pass(1_000);
        url
    }
}

#[test]
fn publishing_is_repeated_and_delays_no_commit() {
    let setup = Setup::new(&TABLE);
    let catalog = Catalog::of(&setup);
    commit(&setup, 2);
    assert_eq!(shown(&setup), ["a active 2"]);
    let first = catalog.respond(&setup, Err("it is down"));
    assert_eq!(list(&setup)[0].publish_error.as_deref(), Some("it is down"));
    assert_eq!(catalog.respond(&setup, Ok(())), first);
    let (last, table) = (catalog.respond(&setup, Ok(())), list(&setup).remove(0));
    assert_eq!(
        (last, table.published_version, table.publish_error),
        (table.metadata_location, table.version, None)
    );
}

#[test]
fn hold_stops_commits_commands_and_publishing() {
    let setup = Setup::new(&TABLE);
    let catalog = Catalog::of(&setup);
    commit(&setup, 2);
    // A node without the URL causes a hold, during which uploads continue.
    setup.fixture.add_broker(2, false);
    let before = files(&setup);
    catalog.respond(&setup, Ok(()));
    commit(&setup, 1);
    assert_eq!(shown(&setup), ["a held 2"]);
    assert_eq!(alter(&setup, &list(&setup)[0], REBUILD, false), Err(ErrorCode::PolicyViolation));
    assert_eq!((files(&setup), catalog.0.lock().len()), (before, 0));
    let location = setup.fixture.image().remote_location_of(NODE).unwrap().to_owned();
    apply(&setup.fixture, vec![SetRemoteLocation { node_id: 2, location }.into()]);
    setup.pass(COMMIT_MS);
    assert_eq!(shown(&setup), ["a active 3"]);
}

#[test]
fn table_whose_directory_is_lost_pauses_until_a_rebuild() {
    let setup = with_rows(2);
    set_config(&setup, "iceberg.mode", "off");
    setup.pass(COMMIT_MS);
    chronik_remote::Bucket::delete(&*setup.bucket, files(&setup), Box::new(Result::unwrap));
    set_config(&setup, "iceberg.mode", "text");
    setup.pass(COMMIT_MS);
    assert_eq!((shown(&setup), files(&setup)), (vec!["a paused 0".to_owned()], vec![]));
    assert_eq!(alter(&setup, &list(&setup).remove(0), REBUILD, false), Ok(-1));
    setup.pass(COMMIT_MS);
    assert_eq!(shown(&setup), ["a active 2"]);
}

//! The deletion and the undeletion of topics.

use std::cell::Cell;
use std::sync::Arc;
use std::thread;

use chronik_metadata::{
    ConfigResource, DELETION_FORMAT, ReportRetentionSettings, SetConfig, SetFormatVersion,
};
use chronik_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use chronik_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use chronik_protocol::messages::delete_topics_request::DeleteTopicState;
use chronik_protocol::messages::describe_deleted_topics_response::DeletedTopicSummary;
use chronik_protocol::messages::{self as m, DeleteTopicsRequest, DeleteTopicsResponse};
use chronik_protocol::records::BatchOptions;
use chronik_remote::{Bucket, Store};
use chronik_security::{Operation, Principal, Resource};
use chronik_types::{ErrorCode, Offset, ProducerEpoch, ProducerId, TopicId};
use futures_util::FutureExt as _;

use super::proof::reclaim;
use super::{EVICTION_MS, Setup, TIERED, TOPIC, TestBucket, UPLOAD_INTERVAL_MS};
use crate::clock::Clock as _;
use crate::config::{Authorization, DELETION_PROTECTION};
use crate::tests::authorization::{allow, connect_as};
use crate::tests::disk::BlockedWrite;
use crate::tests::groups::{commit_request, committed_or_error, find_coordinator};
use crate::tests::leadership::apply;
use crate::tests::{Fixture, Pending, code, produce, released, take_response};

const RETENTION_MS: u64 = 100_000;

/// A node with ACLs and two partitions of [`TOPIC`], to which a super user is connected.
pub(super) fn setup_in(format: u32, configs: &[(&str, &str)]) -> Setup {
    let mut setup = Setup::without_topic(format, |config| {
        config.remote_checkpoint_retention_ms = RETENTION_MS;
        config.security.authorization = Authorization::Enforced;
        config.security.super_users = vec![Principal::user("admin")];
        config.offsets_topic_num_partitions = 1;
        config.share_coordinator_state_topic_num_partitions = 2;
    });
    connect_as(&mut setup.fixture, "admin");
    setup.fixture.create_topic(TOPIC, 2, configs);
    setup
}

pub(super) fn setup(configs: &[(&str, &str)]) -> Setup {
    setup_in(DELETION_FORMAT, configs)
}

fn begin_deletion(setup: &Setup, timeout_ms: i32) -> Pending {
    let topic_names = vec![TOPIC.to_owned()];
    setup.fixture.send(5, &DeleteTopicsRequest { topic_names, timeout_ms, ..Default::default() })
}

/// Deletes the topic, which takes at most `limit_ms`.
fn delete_within(setup: &Setup, limit_ms: u64) -> TopicId {
    let id = setup.fixture.image().topic(TOPIC).unwrap().id;
    let pending = begin_deletion(setup, 30_000);
    setup.pass(limit_ms);
    assert_eq!(take_response::<DeleteTopicsResponse>(&pending, 5).responses[0].error_code, 0);
    assert!(setup.fixture.image().topic(TOPIC).is_none());
    id
}

pub(super) fn delete(setup: &Setup) -> TopicId {
    delete_within(setup, 1_000)
}

pub(super) fn create(fixture: &Fixture, name: &str, (config, value): (&str, &str)) -> ErrorCode {
    let configs = vec![CreatableTopicConfig { name: config.to_owned(), value: Some(value.to_owned()) }];
    let topic = CreatableTopic {
        name: name.to_owned(),
        num_partitions: -1,
        replication_factor: -1,
        configs,
        ..Default::default()
    };
    let request = m::CreateTopicsRequest { topics: vec![topic], timeout_ms: 1_000, validate_only: false };
    code(fixture.call::<_, m::CreateTopicsResponse>(7, &request).topics[0].error_code)
}

pub(super) fn undelete_as(setup: &Setup, id: TopicId, name: &str) -> ErrorCode {
    let request = m::UndeleteTopicRequest {
        deleted_topic_id: id,
        name: name.to_owned(),
        timeout_ms: 1_000,
        validate_only: false,
    };
    code(setup.fixture.call::<_, m::UndeleteTopicResponse>(0, &request).error_code)
}

fn undelete(setup: &Setup, id: TopicId) {
    assert_eq!(undelete_as(setup, id, TOPIC), ErrorCode::None);
    setup.pass(2_000);
}

fn list(fixture: &Fixture) -> Result<Vec<DeletedTopicSummary>, String> {
    let response: m::DescribeDeletedTopicsResponse =
        fixture.call(0, &m::DescribeDeletedTopicsRequest::default());
    response.error_message.map_or(Ok(response.topics), Err)
}

fn missing(setup: &Setup) -> String {
    list(&setup.fixture).unwrap()[0].missing.join("; ")
}

fn object_count(setup: &Setup, id: TopicId) -> usize {
    let store = Store::new(Arc::clone(&setup.bucket) as Arc<dyn Bucket>);
    store.list(&chronik_remote::keys::topic_prefix(id)).now_or_never().unwrap().unwrap().len()
}

/// Appends records to partition 1, and commits an offset in it for the group `g`.
fn append_and_commit(setup: &Setup, count: usize, offset: i64) {
    find_coordinator(&setup.fixture);
    setup.pass(250);
    setup.fixture.append(TOPIC, 1, &vec![setup.now_ms(); count], BatchOptions::default());
    let response: m::OffsetCommitResponse =
        setup.fixture.call(8, &commit_request(TOPIC, "g", None, offset, ""));
    assert_eq!(response.topics[0].partitions[0].error_code, 0);
}

#[test]
fn topic_without_any_upload_returns_with_its_records_configs_and_start_offset() {
    let setup = setup(&[("retention.ms", "86400001")]);
    setup.append(5);
    setup.fixture.partition(TOPIC, 0).log().delete_records(Offset(2)).unwrap();
    let id = delete(&setup);
    assert_eq!(missing(&setup), "");
    undelete(&setup, id);
    setup.append(1);
    assert_eq!((setup.local_offsets(), setup.consume(2)), (2..6, vec![2, 3, 4, 5]));
    let image = setup.fixture.image();
    assert_ne!(image.topic(TOPIC).unwrap().id, id, "META-5");
    assert_eq!(image.config(&ConfigResource::Topic(TOPIC.into()), "retention.ms"), Some("86400001"));
    assert_eq!(undelete_as(&setup, id, "twice"), ErrorCode::UnknownTopicId);
}

#[test]
fn undeleted_topic_is_exempt_from_the_topic_policy() {
    const NAME: &str = "topic.policy.name.pattern";
    let setup = Setup::without_topic(DELETION_FORMAT, |config| {
        config.remote_checkpoint_retention_ms = RETENTION_MS;
        config.topic_values = [(NAME.to_owned(), TOPIC.to_owned())].into_iter().collect();
    });
    setup.fixture.create_topic(TOPIC, 2, &[]);
    let id = delete(&setup);
    assert_eq!(create(&setup.fixture, "other", ("retention.ms", "1")), ErrorCode::PolicyViolation);
    assert_eq!(undelete_as(&setup, id, "other"), ErrorCode::None);
}

#[test]
fn tiered_topic_keeps_its_objects_through_undeletions_until_its_last_deletion_expires() {
    let setup = setup(&TIERED);
    let first_id = setup.fixture.image().topic(TOPIC).unwrap().id;
    for round in 1..=2 {
        setup.append(2);
        setup.pass(EVICTION_MS);
        setup.append(1);
        let id = delete(&setup);
        setup.pass(RETENTION_MS * 9 / 10);
        undelete(&setup, id);
        setup.pass(EVICTION_MS);
        assert_eq!(setup.local_offsets(), 3 * round..3 * round);
        assert_eq!(setup.consume(0), (0..3 * round).collect::<Vec<_>>());
        assert_eq!(setup.list_offset(0).unwrap().0, 0);
        assert_eq!(
            i64::try_from(object_count(&setup, first_id)),
            Ok(2 * round + 1),
            "data, and one manifest"
        );
    }
    assert!(setup.fixture.broker.remote.stats().unwrap().last_failure.is_none());
    let id = delete(&setup);
    setup.pass(RETENTION_MS * 13 / 10);
    assert_eq!((object_count(&setup, first_id), object_count(&setup, id)), (0, 0));
    assert_eq!(
        (list(&setup.fixture), undelete_as(&setup, id, TOPIC)),
        (Ok(vec![]), ErrorCode::UnknownTopicId)
    );
}

#[test]
fn groups_get_no_response_until_they_have_their_offsets_back() {
    let setup = setup(&[]);
    append_and_commit(&setup, 5, 3);
    let partitions = vec![AlterShareGroupOffsetsRequestPartition { partition_index: 1, start_offset: 4 }];
    let topics = vec![AlterShareGroupOffsetsRequestTopic { topic_name: TOPIC.to_owned(), partitions }];
    setup.await_reply(
        &setup.fixture.send(0, &m::AlterShareGroupOffsetsRequest { group_id: "s".to_owned(), topics }),
    );
    let offsets = || {
        let shares = setup.fixture.broker.share_states.summaries();
        (committed_or_error(&setup.fixture, "g"), shares.first().map(|(_, state)| state.start_offset))
    };
    let id = delete(&setup);
    assert_eq!(offsets(), (Ok(-1), None));
    assert_eq!(undelete_as(&setup, id, "other"), ErrorCode::None);
    assert_eq!(offsets().0, Err(ErrorCode::NotCoordinator));
    let image = setup.fixture.image();
    assert_eq!(chronik_metadata::MetadataImage::decode_snapshot(&image.encode_snapshot()).unwrap(), *image);
    setup.pass(2_000);
    assert_eq!((offsets(), missing(&setup)), ((Ok(3), Some(4)), String::new()));
}

#[test]
fn deletion_during_an_outage_is_prompt_and_the_undeletion_names_the_lost_offsets() {
    let setup = setup(&[]);
    append_and_commit(&setup, 2, 1);
    setup.pass(2 * UPLOAD_INTERVAL_MS);
    setup.set_down(true);
    append_and_commit(&setup, 3, 5);
    let id = delete_within(&setup, 6_000);
    setup.set_down(false);
    undelete(&setup, id);
    assert!(missing(&setup).starts_with("partition 1 lacks the offsets 2 to 4"), "{}", missing(&setup));
    assert_eq!(committed_or_error(&setup.fixture, "g"), Ok(2));
}

#[test]
fn pending_deletion_rejects_records_meets_a_short_timeout_and_survives_a_restart() {
    let setup = setup(&[]);
    setup.append(3);
    setup.set_down(true);
    let pending = begin_deletion(&setup, 2_000);
    let request = produce::request(-1, &[(TOPIC, 0, &produce::keyed(setup.now_ms()))]);
    let response: m::ProduceResponse = setup.fixture.call(9, &request);
    assert_eq!(
        code(response.responses[0].partition_responses[0].error_code),
        ErrorCode::UnknownTopicOrPartition
    );
    setup.pass(1_750);
    assert_eq!(take_response::<DeleteTopicsResponse>(&pending, 5).responses[0].error_code, 0);
    let image = setup.fixture.image();
    assert_eq!(chronik_metadata::MetadataImage::decode_snapshot(&image.encode_snapshot()).unwrap(), *image);
    setup.set_down(false);
    let mut setup = Setup { fixture: setup.fixture.restart(), ..setup };
    connect_as(&mut setup.fixture, "admin");
    setup.pass(6_000);
    undelete(&setup, image.topic(TOPIC).unwrap().id);
    assert_eq!(setup.consume(0), [0, 1, 2]);
}

#[test]
fn offline_partitions_and_coordinators_are_reported_and_leave_nothing_to_a_later_topic() {
    let setup = setup(&[]);
    append_and_commit(&setup, 5, 3);
    let offsets = setup.fixture.partition("__consumer_offsets", 0);
    setup.set_leader(false);
    setup.set_leader_of(&offsets, false);
    delete(&setup);
    let missing = missing(&setup);
    assert!(
        missing.contains("partition 0 may lack records") && missing.contains("groups may lack"),
        "{missing}"
    );
    setup.fixture.create_topic(TOPIC, 2, &[]);
    setup.set_leader_of(&offsets, true);
    setup.pass(1_000);
    assert_eq!(committed_or_error(&setup.fixture, "g"), Ok(-1));
}

#[test]
fn open_transaction_is_aborted_so_that_later_records_return() {
    let setup = setup(&[]);
    let (producer_id, producer_epoch) = (ProducerId(1), ProducerEpoch(0));
    let options =
        BatchOptions { producer_id, producer_epoch, is_transactional: true, ..BatchOptions::default() };
    setup.fixture.append(TOPIC, 0, &[setup.now_ms()], options);
    setup.append(2);
    undelete(&setup, delete_within(&setup, 4_000));
    let found = setup.fetch(0);
    assert_eq!((found.last_stable_offset, found.aborted_transactions.unwrap().len()), (4, 1));
    assert!(missing(&setup).contains("open transaction"));
}

#[test]
fn transaction_that_a_write_in_flight_opens_is_aborted_too() {
    thread_local! {
        /// A write that continues once this thread waits for a lock.
        static BLOCKED: Cell<Option<BlockedWrite>> = const { Cell::new(None) };
    }
    chronik_log::set_lock_waiter(|_| drop(BLOCKED.take()));
    let setup = setup(&[]);
    setup.append(1);
    let (fixture, id) = (&setup.fixture, setup.fixture.partition(TOPIC, 0).topic_id);
    let (producer_id, producer_epoch) = (ProducerId(1), ProducerEpoch(0));
    let options =
        BatchOptions { producer_id, producer_epoch, is_transactional: true, ..BatchOptions::default() };
    let _pending = begin_deletion(&setup, 30_000);
    thread::scope(|scope| {
        let blocked = fixture.disk.block_next_write();
        scope.spawn(|| fixture.append(TOPIC, 0, &[setup.now_ms()], options));
        blocked.wait_until_started();
        BLOCKED.set(Some(blocked));
        fixture.broker.deletions.run(fixture.clock.now());
        drop(BLOCKED.take());
    });
    setup.pass(10_000);
    assert_eq!(missing(&setup), "partition 0 had an open transaction, which the deletion has aborted");
    undelete(&setup, id);
    assert_eq!(setup.consume(0), [0, 1, 2]);
}

#[test]
fn each_deletion_of_a_name_can_be_undone_but_never_replaces_a_topic() {
    let setup = setup(&[]);
    setup.append(3);
    let first = delete(&setup);
    setup.fixture.create_topic(TOPIC, 1, &[]);
    setup.append(1);
    assert_eq!(undelete_as(&setup, first, TOPIC), ErrorCode::TopicAlreadyExists);
    assert_eq!(undelete_as(&setup, first, "__transaction_state"), ErrorCode::InvalidTopicException);
    let second = delete(&setup);
    let listed: Vec<_> =
        list(&setup.fixture).unwrap().iter().map(|it| (it.topic_id, it.record_count)).collect();
    assert_eq!(listed, [(second, 1), (first, 3)]);
    assert_eq!(undelete_as(&setup, second, "other"), ErrorCode::None);
    undelete(&setup, first);
    assert_eq!(setup.consume(0), [0, 1, 2]);
}

#[test]
fn another_name_requires_each_permission_of_a_copy() {
    use Operation::{Create, Delete, DescribeConfigs, Read, Write};
    let needed =
        [(Delete, TOPIC), (Read, TOPIC), (DescribeConfigs, TOPIC), (Create, "mine"), (Write, "mine")];
    let mut setup = setup(&[]);
    let id = delete(&setup);
    for lacking in 0..=needed.len() {
        let user = format!("user-{lacking}");
        connect_as(&mut setup.fixture, &user);
        assert_eq!(list(&setup.fixture), Ok(vec![]));
        for (_, (operation, name)) in needed.iter().enumerate().filter(|(at, _)| *at != lacking) {
            allow(&setup.fixture, &user, *operation, Resource::topic(name));
        }
        let expected = needed.get(lacking).map_or(ErrorCode::None, |_| ErrorCode::TopicAuthorizationFailed);
        assert_eq!(undelete_as(&setup, id, "mine"), expected, "{user}");
    }
}

#[test]
fn only_another_name_requires_read_on_the_groups() {
    let mut setup = setup(&[]);
    append_and_commit(&setup, 5, 3);
    connect_as(&mut setup.fixture, "user");
    allow(&setup.fixture, "user", Operation::All, Resource::topic("*"));
    undelete(&setup, delete(&setup));
    let id = delete(&setup);
    assert_eq!(undelete_as(&setup, id, "mine"), ErrorCode::GroupAuthorizationFailed);
    allow(&setup.fixture, "user", Operation::Read, Resource::group("g"));
    assert_eq!(undelete_as(&setup, id, "mine"), ErrorCode::None);
}

#[test]
fn deletion_is_final_in_an_earlier_format_without_a_backup_or_without_a_bucket() {
    let old = setup_in(DELETION_FORMAT - 1, &[]);
    old.append(1);
    old.pass(2 * UPLOAD_INTERVAL_MS);
    let id = delete(&old);
    assert!(list(&old.fixture).unwrap_err().contains("chronik upgrade finalize"));
    assert_eq!(create(&old.fixture, "b", (DELETION_PROTECTION, "true")), ErrorCode::InvalidConfig);
    assert_eq!((old.fixture.image().deleted_topics().count(), object_count(&old, id)), (0, 2));
    old.pass(RETENTION_MS * 13 / 10);
    assert_eq!(object_count(&old, id), 0);
    let excluded = setup(&[("remote.backup.enable", "false")]);
    delete(&excluded);
    assert_eq!(list(&excluded.fixture), Ok(vec![]));
    assert!(list(&Fixture::new()).unwrap_err().contains("remote.storage.url"));
}

#[test]
fn protected_topic_is_deleted_neither_by_name_nor_by_id() {
    let plain = Setup { fixture: Fixture::new(), bucket: Arc::default() };
    apply(&plain.fixture, vec![SetFormatVersion::new(DELETION_FORMAT).into()]);
    assert_eq!(create(&plain.fixture, TOPIC, (DELETION_PROTECTION, "TRUE")), ErrorCode::None);
    for setup in [plain, setup(&[(DELETION_PROTECTION, "true")])] {
        let id = setup.fixture.image().topic(TOPIC).unwrap().id;
        for (name, topic_id) in [(Some(TOPIC.to_owned()), TopicId::ZERO), (None, id)] {
            let topics = vec![DeleteTopicState { name, topic_id }];
            let request = DeleteTopicsRequest { topics, timeout_ms: 1_000, ..Default::default() };
            let result = setup.fixture.call::<_, DeleteTopicsResponse>(6, &request).responses.remove(0);
            assert_eq!(code(result.error_code), ErrorCode::PolicyViolation);
            assert!(
                result.error_message.unwrap().contains("chronik topic alter a deletion.protection=false")
            );
        }
        let resource = ConfigResource::Topic(TOPIC.into());
        apply(
            &setup.fixture,
            vec![SetConfig::new(&resource, DELETION_PROTECTION, Some("false".to_owned())).into()],
        );
        delete(&setup);
    }
}

#[test]
fn records_return_although_backups_were_turned_off_after_the_deletion() {
    let setup = setup(&[]);
    setup.append(3);
    let id = delete(&setup);
    let off =
        SetConfig::new(&ConfigResource::BrokerDefault, "log.remote.backup.enable", Some("false".into()));
    apply(&setup.fixture, vec![off.into()]);
    undelete(&setup, id);
    assert_eq!(setup.consume(0), [0, 1, 2]);
}

#[test]
fn leader_of_an_undeleted_topic_reports_a_lost_object_although_the_topic_skipped_them() {
    for configs in [&TIERED[..], &[]] {
        let setup = setup(&[configs, &[("remote.lost.objects.skip", "true")]].concat());
        setup.upload(3);
        let id = delete(&setup);
        let key = setup.keys(".data").remove(1);
        setup.bucket.inner.objects().remove(&key);
        undelete(&setup, id);
        setup.pass(5_000);
        let summary = list(&setup.fixture).unwrap().remove(0);
        assert_eq!((summary.checked_count, summary.losses.len()), (2, 1));
        assert!(summary.losses[0].contains(&key), "{summary:?}");
    }
}

#[test]
fn upload_that_outlasts_the_deletion_is_reported_as_missing() {
    let setup = setup(&[]);
    setup.upload(1);
    setup.append(3);
    *setup.bucket.held_puts.lock() = Some(Vec::new());
    let id = delete_within(&setup, 6_000);
    let held = setup.bucket.held_puts.lock().take();
    held.into_iter().flatten().for_each(|put| (put.done)(Ok(())));
    undelete(&setup, id);
    assert!(missing(&setup).starts_with("partition 0 lacks the offsets 2 to 4"), "{}", missing(&setup));
    assert_eq!(setup.consume(0), [0, 1]);
}

#[test]
fn deleted_topic_does_not_expire_during_a_hold() {
    let setup = setup(&[]);
    setup.append(3);
    let id = delete(&setup);
    setup.set_down(true);
    setup.pass(2 * RETENTION_MS);
    undelete(&setup, id);
    setup.set_down(false);
    setup.pass(30_000);
    assert_eq!(setup.consume(0), [0, 1, 2]);
}

#[test]
fn creation_waits_for_a_deletion_that_has_outlasted_its_request() {
    let setup = setup(&[]);
    setup.append(1);
    setup.set_down(true);
    let (old, deletion) = (setup.fixture.image().topic(TOPIC).unwrap().id, begin_deletion(&setup, 2_000));
    setup.await_reply(&deletion);
    assert!(setup.fixture.image().pending_deletion(old).is_some());
    let topic = CreatableTopic {
        name: TOPIC.to_owned(),
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    };
    let creation = setup
        .fixture
        .send(7, &m::CreateTopicsRequest { topics: vec![topic], timeout_ms: 30_000, validate_only: false });
    setup.await_reply(&creation);
    assert_eq!(take_response::<m::CreateTopicsResponse>(&creation, 7).topics[0].error_code, 0);
    assert_ne!(setup.fixture.image().topic(TOPIC).unwrap().id, old);
}

#[test]
fn deleted_topic_returns_after_a_start_without_the_url_or_with_an_empty_bucket() {
    let empty = TestBucket { location: Some("memory://mistyped"), ..TestBucket::default() };
    for mut store in [None, Some(Store::new(Arc::new(empty)))] {
        let mut setup = setup(&TIERED);
        setup.append(3);
        append_and_commit(&setup, 5, 3);
        let id = delete(&setup);
        for expected in [ErrorCode::PolicyViolation, ErrorCode::None] {
            setup = setup.restart_with(|config| std::mem::swap(&mut config.remote.store, &mut store));
            connect_as(&mut setup.fixture, "admin");
            setup.pass(25_000);
            assert_eq!(undelete_as(&setup, id, TOPIC), expected);
        }
        assert_eq!(missing(&setup), "");
        setup.pass(3 * RETENTION_MS);
        assert_eq!((setup.consume(0), committed_or_error(&setup.fixture, "g")), (vec![0, 1, 2], Ok(3)));
    }
}

#[test]
fn objects_of_a_deleted_topic_expire_after_a_reclaim() {
    let setup = setup(&[]);
    setup.append(3);
    let id = delete(&setup);
    assert_eq!((reclaim(&setup), object_count(&setup, id)), (Vec::new(), 2));
    setup.pass(2 * RETENTION_MS);
    assert_eq!(object_count(&setup, id), 0);
}

#[test]
fn longest_retention_of_all_nodes_applies() {
    let setup = setup(&[]);
    let values = [("remote.checkpoint.retention.ms".to_owned(), "777000".to_owned())].into();
    setup.fixture.add_broker(2, true);
    apply(&setup.fixture, vec![ReportRetentionSettings { node_id: 2, values }.into()]);
    delete(&setup);
    let summary = list(&setup.fixture).unwrap().remove(0);
    assert_eq!(summary.expires_at_ms - summary.deleted_at_ms, 777_000);
}

#[test]
fn released_forms_list_and_undelete_a_topic() {
    let setup = setup(&[]);
    setup.append(3);
    let id = delete(&setup);
    let DeletedTopicSummary { deleted_at_ms, expires_at_ms, .. } = list(&setup.fixture).unwrap().remove(0);
    let expected = format!(
        "name={TOPIC} id={id} deleted.at.ms={deleted_at_ms} expires.at.ms={expires_at_ms} partitions=2 records=3 \
         groups=0 checked.partitions=0 losses= missing="
    );
    assert_eq!(released::describe(&setup.fixture, 100, &[]), Ok(vec![expected]));
    assert_eq!(
        create(&setup.fixture, TOPIC, ("chronik.undelete.topic.id", &id.to_string())),
        ErrorCode::None
    );
    setup.pass(2_000);
    assert_eq!(setup.consume(0), [0, 1, 2]);
    assert!(
        released::describe(&setup.fixture, 100, &[]).unwrap()[0].ends_with(&format!(" undeleted.as={TOPIC}"))
    );
}

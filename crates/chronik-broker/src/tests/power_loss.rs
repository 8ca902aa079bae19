//! What a replica syncs before the cluster relies on it across a power loss, and which exits leave it trusted (ADR 94).

use std::path::Path;
use std::sync::Arc;

use chronik_disk::{Crash, Disk as _};
use chronik_metadata::{
    ConfigResource, CreateTopic, DeleteTopic, FenceBroker, GUARANTEE_FORMAT, LogReport, RECOVERY_FORMAT,
    SetConfig, SetFormatVersion, SetPartitionLeader, UpdateIsr,
};
use chronik_types::{BrokerEpoch, NodeId, Offset, TopicId};

use super::followers::replicate_first_record;
use super::leadership::{INDEX, TOPIC, apply, elect_leader, produce, replica_fetch, three_brokers};
use super::{Fixture, LOG_DIR, NODE};
use crate::PreviousRegistration;
use crate::node::Task;
use crate::registration_file::RegistrationFile;

/// A follower with one unsynced record.
fn follower(format: u32) -> Fixture {
    let fixture = three_brokers();
    apply(&fixture, vec![SetFormatVersion::new(format).into()]);
    elect_leader(&fixture, 2);
    replicate_first_record(&fixture, "a");
    fixture
}

fn set_flush_messages(fixture: &Fixture, value: &str) {
    let topic = ConfigResource::Topic("shared".into());
    apply(fixture, vec![SetConfig::new(&topic, "flush.messages", Some(value.to_owned())).into()]);
}

fn run_controller(fixture: &Fixture) {
    fixture.advance(1_000);
    fixture.run(Task::Controller);
}

fn is_in_sync_after_power_loss(fixture: Fixture, deletes_segment: bool) -> bool {
    let stopped = fixture.crash(Crash::PowerLoss { seed: 0 });
    if deletes_segment {
        stopped.disk.remove_file(&Path::new(LOG_DIR).join("shared-0/00000000000000000000.log")).unwrap();
    }
    let unknown = PreviousRegistration { epoch: BrokerEpoch(-1), incarnations: Vec::new() };
    let image = stopped.start_unregistered(Some(unknown)).register().image();
    image.topic_by_id(TOPIC).unwrap().partition(INDEX).unwrap().isr.contains(&NODE)
}

#[test]
fn replica_is_trusted_only_after_a_graceful_shutdown_with_its_checkpoint() {
    for (is_killed, deleted, is_member, is_trusted) in [
        (false, None, true, true),
        (true, None, true, false),
        (false, Some(".kafka_cleanshutdown"), true, false),
        (false, Some("chronik-checkpoint"), false, false),
    ] {
        let fixture = follower(GUARANTEE_FORMAT);
        let epoch = fixture.broker.cluster.registered_epoch().unwrap();
        let stopped = if is_killed { fixture.crash(Crash::Process) } else { fixture.shut_down() };
        if let Some(name) = deleted {
            stopped.disk.remove_file(&Path::new(LOG_DIR).join(name)).unwrap();
        }
        let previous = PreviousRegistration { epoch, incarnations: Vec::new() };
        let image = stopped.start_unregistered(Some(previous)).register().image();
        let state = image.topic_by_id(TOPIC).unwrap().partition(INDEX).unwrap();
        let stays = state.isr.contains(&NODE);
        assert_eq!((stays, stays && state.rebooted.is_empty()), (is_member, is_trusted), "{deleted:?}");
    }
}

#[test]
fn log_is_reported_only_after_it_is_synced() {
    let fixture = follower(RECOVERY_FORMAT);
    apply(
        &fixture,
        vec![
            UpdateIsr::new(TOPIC, INDEX, &[NodeId(2)], None).into(),
            FenceBroker::new(NodeId(2), None).into(),
            SetPartitionLeader::new(TOPIC, INDEX, None).into(),
        ],
    );
    let report = || -> Option<LogReport> {
        (0..3).for_each(|_| run_controller(&fixture));
        fixture.image().topic_by_id(TOPIC)?.partition(INDEX)?.report_of(NODE).cloned()
    };
    assert_eq!(report(), None);
    fixture.run(Task::Sync);
    assert_eq!(report().map(|it| (it.end_offset, it.epochs[0].epoch)), Some((1, 1)));
}

#[test]
fn flush_config_is_trusted_only_after_earlier_records_are_synced_and_the_upgrade_is_finalized() {
    for (format, has_run, is_trusted) in
        [(RECOVERY_FORMAT, false, false), (RECOVERY_FORMAT - 1, true, false), (RECOVERY_FORMAT, true, true)]
    {
        let fixture = follower(format);
        set_flush_messages(&fixture, "1");
        if has_run {
            run_controller(&fixture);
        }
        assert_eq!(fixture.partition("shared", 0).log().recovery_point(), Offset(is_trusted.into()));
        assert_eq!(is_in_sync_after_power_loss(fixture, false), is_trusted);
    }
}

#[test]
fn broker_flush_config_is_resolved_on_the_apply_thread_also_for_new_topics() {
    let fixture = follower(RECOVERY_FORMAT);
    let file = RegistrationFile::new(Arc::new(fixture.disk.clone()), Path::new(LOG_DIR), String::new());
    let is_listed_after = |task, topic_id| {
        fixture.run(task);
        run_controller(&fixture);
        file.synced_topics().contains(&topic_id)
    };
    fixture.hold_applies();
    let config =
        SetConfig::new(&ConfigResource::BrokerDefault, "log.flush.interval.messages", Some("1".to_owned()));
    let created = TopicId(8);
    for (command, topic_id) in
        [(config.into(), TOPIC), (CreateTopic::new("new", created, 1, 1).into(), created)]
    {
        apply(&fixture, vec![command]);
        assert_eq!(
            [Task::Controller, Task::Apply].map(|task| is_listed_after(task, topic_id)),
            [false, true]
        );
    }
    apply(&fixture, vec![DeleteTopic::new(created).into()]);
    assert!(!is_listed_after(Task::Apply, created));
}

#[test]
fn damaged_log_is_not_trusted() {
    let fixture = follower(RECOVERY_FORMAT);
    set_flush_messages(&fixture, "1");
    run_controller(&fixture);
    fixture.advance(60_000);
    fixture.run(Task::Maintenance);
    assert!(!is_in_sync_after_power_loss(fixture, true));
}

#[test]
fn every_record_is_synced_until_the_marker_is_removed() {
    let fixture = follower(RECOVERY_FORMAT);
    set_flush_messages(&fixture, "1");
    run_controller(&fixture);
    set_flush_messages(&fixture, "100");
    let in_force = || fixture.partition("shared", 0).log().config().flush_messages;
    assert_eq!(in_force(), Some(1));
    run_controller(&fixture);
    assert_eq!(in_force(), Some(100));
    assert!(!is_in_sync_after_power_loss(fixture, false));
}

#[test]
fn unsynced_records_count_in_no_later_role() {
    for leader in [1, 2] {
        let fixture = three_brokers();
        set_flush_messages(&fixture, "1");
        drop(produce(&fixture, 9));
        let election = SetPartitionLeader::new(TOPIC, INDEX, Some(NodeId(leader)));
        apply(&fixture, vec![SetPartitionLeader { always_new_epoch: true, ..election }.into()]);
        let partition = fixture.partition("shared", 0);
        let counts = || {
            (2..=3).for_each(|node| replica_fetch(&fixture, node, 1, 0));
            if leader == 1 { partition.high_watermark() == Offset(1) } else { !partition.is_syncing() }
        };
        assert!(!counts(), "leader {leader}");
        fixture.run(Task::Sync);
        fixture.run(Task::Apply);
        assert!(counts(), "leader {leader}");
    }
}

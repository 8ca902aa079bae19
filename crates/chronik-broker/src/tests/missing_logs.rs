//! A broker with one log directory that starts without some or all of its logs (LOG-4).

use std::path::Path;
use std::sync::Arc;

use chronik_disk::{Crash, Disk};
use chronik_metadata::{
    BrokerDirectories, PARITY_FORMAT, PartitionImage, PartitionKey, RECOVERY_FORMAT, ReplicaFault,
    SetBrokerDirectories, SetFormatVersion, SetPartitionLeader, UpdateIsr,
};
use chronik_protocol::records::BatchOptions;
use chronik_types::{BrokerEpoch, ErrorCode, NodeId, Offset, TopicId};

use super::followers::write;
use super::leadership::{INDEX, TOPIC, apply, batch, three_brokers};
use super::{Fixture, LOG_DIR, NODE};
use crate::PreviousRegistration;
use crate::clock::Clock as _;
use crate::node::{Startup, Task};

/// This broker is the last in-sync replica of `shared-0`, which has a record.
fn last_in_sync(format: u32) -> Fixture {
    let fixture = three_brokers();
    apply(&fixture, vec![SetFormatVersion::new(format).into()]);
    write(&fixture, batch(BatchOptions::default()).into()).unwrap();
    apply(&fixture, vec![UpdateIsr::new(TOPIC, INDEX, &[NODE], None).into()]);
    fixture
}

/// Stops the broker, deletes the entries of its directory that match, and lets it register if it will.
fn restart_without(fixture: Fixture, is_deleted: fn(&str) -> bool) -> Fixture {
    let epoch = fixture.broker.cluster.registered_epoch().unwrap_or(BrokerEpoch(-1));
    let stopped = fixture.shut_down();
    let (disk, dir) = (&stopped.disk, Path::new(LOG_DIR));
    for entry in disk.read_dir(dir).unwrap().iter().filter(|entry| is_deleted(&entry.name)) {
        let path = dir.join(&entry.name);
        if entry.is_dir { disk.remove_dir_all(&path) } else { disk.remove_file(&path) }.unwrap();
    }
    disk.create_dir_all(&dir.join("raft")).unwrap();
    // Without the registration file, a broker knows no epoch. This value only gives the process a new incarnation.
    let epoch = if is_deleted("chronik-checkpoint") { BrokerEpoch(-1) } else { epoch };
    let fixture = stopped.start_unregistered(Some(PreviousRegistration { epoch, incarnations: Vec::new() }));
    let mut startup = Startup::default();
    for _ in 0..2 {
        fixture.node.advance_startup(&mut startup, fixture.clock.now()).unwrap();
    }
    fixture
}

fn state(fixture: &Fixture) -> Arc<PartitionImage> {
    Arc::clone(fixture.image().topic_by_id(TOPIC).unwrap().partition(INDEX).unwrap())
}

fn elect_another(fixture: &Fixture) {
    let election = SetPartitionLeader::new(TOPIC, INDEX, Some(NodeId(2)));
    apply(fixture, vec![SetPartitionLeader { unclean: true, ..election }.into()]);
}

#[test]
fn last_in_sync_replica_without_its_log_is_offline_until_another_replica_leads() {
    let fixture = restart_without(last_in_sync(PARITY_FORMAT), |name| name == "shared-0").finish_startup();
    fixture.run(Task::Controller);
    assert!(state(&fixture).leader.is_none() && fixture.image().is_replica_offline(NODE, TOPIC, INDEX));
    let opened = fixture.broker.partitions.partition_by_name("shared", 0);
    assert_eq!(opened.err(), Some(ErrorCode::KafkaStorageError));
    elect_another(&fixture);
    fixture.advance(1_000);
    fixture.run(Task::Controller);
    assert!(!fixture.image().is_replica_offline(NODE, TOPIC, INDEX));
    assert_eq!(fixture.partition("shared", 0).log().log_end_offset(), Offset(0));
}

#[test]
fn broker_that_cannot_report_its_missing_log_registers_only_after_another_replica_leads() {
    let fixture = restart_without(last_in_sync(PARITY_FORMAT - 2), |name| name == "shared-0");
    let controller = &fixture.broker.controller;
    assert_eq!(fixture.broker.cluster.registered_epoch(), None);
    assert!(controller.missing_log_wait_reason().unwrap().contains("leader elect shared -p 0 --unclean"));
    elect_another(&fixture);
    assert!(controller.may_register() && controller.missing_log_wait_reason().is_none());
}

/// `rm -r *-*` takes the checkpoint and the journal too, but leaves the registration file.
#[test]
fn directory_without_logs_and_checkpoint_counts_as_a_new_disk() {
    let fixture = restart_without(last_in_sync(PARITY_FORMAT), |name| name.contains('-'));
    assert_eq!(*state(&fixture).isr, [], "broker 1 would lead, and the others would truncate their records");
}

#[test]
fn missing_log_without_another_replica_starts_empty_and_is_counted() {
    let fixture = Fixture::new();
    apply(&fixture, vec![SetFormatVersion::new(PARITY_FORMAT).into()]);
    fixture.create_topic("sole", 1, &[]);
    fixture.append("sole", 0, &[1, 2], BatchOptions::default());
    let fixture = restart_without(fixture, |name| name == "sole-0");
    assert_eq!(fixture.append("sole", 0, &[3], BatchOptions::default()), 0);
    assert_eq!(fixture.broker.controller.recreated_log_count(), 1);
}

/// A process reports the loss of another log, and the next one finds a registration file without its epoch.
#[test]
fn unpersisted_report_of_a_missing_log_costs_intact_logs_their_isr_only_on_an_older_disk() {
    for (is_older_disk, expected) in [(false, &[NODE][..]), (true, &[])] {
        let path = Path::new(LOG_DIR).join("registration");
        let stopped = restart_without(last_in_sync(RECOVERY_FORMAT), |_| false).crash(Crash::Process);
        let before_start = stopped.disk.read_file(&path).unwrap();
        let fixture = stopped.start_unregistered(None);
        let before_registration = fixture.disk.read_file(&path).unwrap();
        let fixture = fixture.register();
        let fault = (PartitionKey { topic_id: TopicId(404), index: INDEX }, ReplicaFault::Lost);
        let report = BrokerDirectories { faults: [fault].into_iter().collect(), is_cordoned: false };
        apply(&fixture, vec![SetBrokerDirectories::new(NODE, None, &report).into()]);
        let stopped = fixture.crash(Crash::Process);
        let contents = if is_older_disk { before_start } else { before_registration };
        stopped.disk.replace_file(&path, &contents).unwrap();
        let unknown = PreviousRegistration { epoch: BrokerEpoch(-1), incarnations: Vec::new() };
        let state = state(&stopped.start_unregistered(Some(unknown)).register());
        assert_eq!((&*state.isr, state.is_recovering), (expected, true), "older disk: {is_older_disk}");
    }
}

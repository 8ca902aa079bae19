//! Broker registration, and what it reports about possible data loss (KIP-966).

use std::path::Path;

use chronik_controller::OFFSETS_TOPIC;
use chronik_disk::{Crash, Disk};
use chronik_metadata::{
    AssignPartition, BrokerDirectories, CreateTopic, Delta, MetadataImage, PartitionKey, RegisterBroker,
    ReplicaFault, SetBrokerDirectories, SetPartitionLeader, UpdateIsr,
};
use chronik_types::{BrokerEpoch, NodeId, PartitionIndex, TopicId};

use super::disk::TestDisk;
use super::leadership::{INDEX, TOPIC, apply, elect_leader, three_brokers};
use super::{LOG_DIR, NODE, StoppedNode};
use crate::PreviousRegistration;
use crate::node::Task;

/// A broker that has lost records must leave the ISR. A full disk loses no records, but it can delay the recovery that
/// would detect a loss.
#[test]
fn kip_966_a_broker_with_a_full_disk_registers_only_after_it_has_recovered_its_logs() {
    for has_lost_records in [false, true] {
        let fixture = three_brokers();
        elect_leader(&fixture, 2);
        super::followers::replicate_first_record(&fixture, "a");
        fixture.partition("shared", 0).log().sync().unwrap();
        fixture.advance(60_000);
        fixture.run(Task::Maintenance);
        let epoch = fixture.broker.cluster.registered_epoch().unwrap();
        let stopped = fixture.crash(Crash::Process);
        let disk = stopped.disk.clone();
        let dir = Path::new(LOG_DIR).join("shared-0");
        disk.remove_file(&dir.join("partition.metadata")).unwrap();
        if has_lost_records {
            disk.remove_file(&dir.join("00000000000000000000.log")).unwrap();
        }
        disk.set_capacity_bytes(Some(disk.used_bytes()));
        let previous_registration = PreviousRegistration { epoch, incarnations: Vec::new() };
        let fixture = stopped.start_unregistered(Some(previous_registration));
        let broker = &fixture.broker;
        assert!(broker.controller.waits_for_disk_space() && !broker.controller.may_register());
        disk.set_capacity_bytes(None);
        fixture.run(Task::Maintenance);
        assert!(!broker.controller.waits_for_disk_space() && broker.controller.may_register());
        let image = fixture.register().image();
        let state = image.topic_by_id(TOPIC).and_then(|topic| topic.partition(PartitionIndex(0))).unwrap();
        assert_eq!(state.isr.contains(&NODE), !has_lost_records, "{:?}", state.isr);
        assert!(state.isr.contains(&NodeId(2)));
    }
}

/// A late registration from an earlier incarnation replaces the current one. The proposal that corrects this may be
/// lost, and no further metadata change need follow.
#[test]
fn a_broker_retries_its_registration_until_it_succeeds() {
    let fixture = three_brokers();
    let endpoints = fixture.image().broker(NODE).unwrap().endpoints.clone();
    apply(&fixture, vec![RegisterBroker::new(NODE, 99, endpoints).into()]);
    let check_registration =
        || fixture.broker.controller.check_registration(fixture.broker.cluster.clock.now(), &fixture.image());
    fixture.metadata.hold();
    assert!(check_registration().is_some(), "the broker schedules another check");
    assert!(check_registration().is_some(), "also while a proposal is in flight");
    assert_eq!(fixture.metadata.reject_held(), 1);
    fixture.metadata.hold();
    assert!(check_registration().is_some());
    assert_eq!(fixture.metadata.release(), 1);
    assert!(fixture.broker.cluster.registered_epoch().is_some());
    assert_eq!(check_registration(), None);
}

/// The broker has reported a lost replica, so the late registration looks like that of a disk that was replaced.
#[test]
fn a_late_registration_does_not_cost_the_last_isr_member_its_place() {
    let fixture = three_brokers();
    let broker = fixture.image().broker(NODE).unwrap().clone();
    let mut directories = BrokerDirectories::default();
    directories.faults.insert_mut(PartitionKey { topic_id: TopicId(9), index: INDEX }, ReplicaFault::Lost);
    let mut late = RegisterBroker::new(NODE, 99, broker.endpoints.clone());
    late.previous_broker_epoch = Some(broker.epoch.get() - 1);
    apply(&fixture, vec![UpdateIsr::new(TOPIC, INDEX, &[NODE], None).into()]);
    apply(&fixture, vec![SetBrokerDirectories::new(NODE, None, &directories).into(), late.into()]);
    let isr = || fixture.image().topic_by_id(TOPIC).unwrap().partition(INDEX).unwrap().isr.to_vec();
    assert_eq!(isr(), []);
    fixture.broker.controller.check_registration(fixture.broker.cluster.clock.now(), &fixture.image());
    assert_eq!(isr(), [NODE]);
}

/// Broker 1 was the last ISR member of `shared`, and the others have nearly all records. It restarts with an empty
/// disk. Before it can register, it applies metadata in which it leads a partition of `__consumer_offsets`.
#[test]
fn kip_966_a_broker_with_an_empty_disk_reports_data_loss_even_if_it_led_groups() {
    let fixture = three_brokers();
    let (groups, replicas) = (TopicId(8), [1, 2, 3].map(NodeId));
    apply(
        &fixture,
        vec![
            CreateTopic::new(OFFSETS_TOPIC, groups, 1, 3).into(),
            AssignPartition::new(groups, INDEX, &replicas).into(),
            SetPartitionLeader::new(groups, INDEX, Some(NODE)).into(),
            UpdateIsr::new(groups, INDEX, &replicas, None).into(),
            UpdateIsr::new(TOPIC, INDEX, &[NODE], None).into(),
        ],
    );
    let stopped = StoppedNode { disk: TestDisk::default(), ..fixture.into_stopped() };
    // The previous registration is unknown. This value only gives the process a new incarnation.
    let unknown = PreviousRegistration { epoch: BrokerEpoch(-1), incarnations: Vec::new() };
    let fixture = stopped.start_unregistered(Some(unknown));
    let image = fixture.image();
    fixture.broker.metadata_changed(&image, &Delta::between(&MetadataImage::default(), &image));
    fixture.run(Task::Apply);
    fixture.run(Task::Timers);
    let image = fixture.register().image();
    let state = image.topic_by_id(TOPIC).and_then(|topic| topic.partition(INDEX)).unwrap();
    assert_eq!(*state.isr, [], "broker 1 would lead, and the others would truncate their records");
}

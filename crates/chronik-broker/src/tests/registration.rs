//! What a broker tells its cluster when it enters it.

use std::path::Path;

use chronik_controller::OFFSETS_TOPIC;
use chronik_disk::{Crash, Disk};
use chronik_metadata::{
    AssignPartition, CreateTopic, Delta, MetadataImage, RegisterBroker, SetPartitionLeader, UpdateIsr,
};
use chronik_types::{BrokerEpoch, NodeId, PartitionIndex, TopicId};

use super::disk::TestDisk;
use super::leadership::{INDEX, TOPIC, apply, lead, three_brokers};
use super::{LOG_DIR, NODE, Remains};
use crate::PreviousRegistration;
use crate::node::Task;

/// KIP-966, replication point 6. A full disk loses nothing, and may hide what is lost.
#[test]
fn kip_966_a_broker_tells_what_its_logs_hold_once_it_has_room_to_look_at_them() {
    for is_damaged in [false, true] {
        let fixture = three_brokers();
        lead(&fixture, 2);
        super::followers::follow_first(&fixture, "a");
        fixture.partition("shared", 0).log().sync().unwrap();
        fixture.pass(60_000);
        fixture.run(Task::Maintenance);
        let epoch = fixture.broker.cluster.registered_epoch().unwrap();
        let remains = fixture.crash(Crash::Process);
        let disk = remains.disk.clone();
        let dir = Path::new(LOG_DIR).join("shared-0");
        disk.remove_file(&dir.join("partition.metadata")).unwrap();
        if is_damaged {
            disk.remove_file(&dir.join("00000000000000000000.log")).unwrap();
        }
        disk.set_capacity_bytes(Some(disk.used_bytes()));
        let previous_life = PreviousRegistration { epoch, incarnations: Vec::new() };
        let fixture = remains.begin(Some(previous_life));
        let broker = &fixture.broker;
        assert!(broker.controller.waits_for_disk_space() && !broker.controller.may_register());
        disk.set_capacity_bytes(None);
        fixture.run(Task::Maintenance);
        assert!(!broker.controller.waits_for_disk_space() && broker.controller.may_register());
        let image = fixture.registered().image();
        let state = image.topic_by_id(TOPIC).and_then(|topic| topic.partition(PartitionIndex(0))).unwrap();
        assert_eq!(state.isr.contains(&NODE), !is_damaged, "{:?}", state.isr);
        assert!(state.isr.contains(&NodeId(2)));
    }
}

/// An earlier life's message that was late puts it back; the proposal that corrects it may be lost, and the metadata need
/// not change any more.
#[test]
fn a_broker_registers_again_until_it_is_registered() {
    let fixture = three_brokers();
    let endpoints = fixture.image().broker(NODE).unwrap().endpoints.clone();
    apply(&fixture, vec![RegisterBroker::new(NODE, 99, endpoints).into()]);
    let minded =
        || fixture.broker.controller.check_registration(fixture.broker.cluster.clock.now(), &fixture.image());
    fixture.metadata.hold();
    assert!(minded().is_some(), "it looks again");
    assert!(minded().is_some(), "and while a proposal is under way");
    assert_eq!(fixture.metadata.refuse(), 1);
    fixture.metadata.hold();
    assert!(minded().is_some());
    assert_eq!(fixture.metadata.release(), 1);
    assert!(fixture.broker.cluster.registered_epoch().is_some());
    assert_eq!(minded(), None);
}

/// Broker 1 was the last in sync of `shared`, and the others have nearly everything. It comes with an empty disk, and hears of
/// the metadata, in which it has led a partition of groups, before it can register.
#[test]
fn kip_966_a_broker_with_an_empty_disk_says_so_though_it_has_led_groups() {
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
    let remains = Remains { disk: TestDisk::default(), ..fixture.remains() };
    // Nothing is known of the last registration; it only makes this another process.
    let unknown = PreviousRegistration { epoch: BrokerEpoch(-1), incarnations: Vec::new() };
    let fixture = remains.begin(Some(unknown));
    let image = fixture.image();
    fixture.broker.metadata_changed(&image, &Delta::between(&MetadataImage::default(), &image));
    fixture.run(Task::Apply);
    fixture.run(Task::Timers);
    let image = fixture.registered().image();
    let state = image.topic_by_id(TOPIC).and_then(|topic| topic.partition(INDEX)).unwrap();
    assert_eq!(*state.isr, [], "it would lead, and the others would throw away what they have");
}

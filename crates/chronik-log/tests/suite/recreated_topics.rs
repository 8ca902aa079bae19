//! A topic that is recreated with the name of a deleted one inherits nothing from it, after any power loss.

use crate::common::*;
use chronik_disk::{Crash, Disk, OpenMode};
use chronik_log::{LogConfig, LogError};
use chronik_types::{Offset, TopicId, TopicPartition};

const NEXT_TOPIC: TopicId = TopicId(0x9abc);
/// Each seed loses a different part of the unsynced data.
const SEEDS: u64 = 200;
const NEXT_END: i64 = 5;

fn append_up_to(log: &chronik_log::Log, end: i64) {
    while log.log_end_offset().get() < end {
        append(log, batch(BASE_MS, &[b"value"])).unwrap();
    }
}

/// Applies `change` to a log and deletes it. Then recreates the topic and syncs some records.
fn recreated_after(change: impl Fn(&chronik_log::Log)) -> Node {
    let node = Node::new(small_segments());
    let log = node.log();
    append_up_to(&log, 40);
    log.set_high_watermark(Offset(40));
    change(&log);
    assert!(node.manager.delete(now_at(10), &partition()).unwrap());
    let next = node.manager.get_or_create(&partition(), NEXT_TOPIC, node.config.clone()).unwrap();
    append_up_to(&next, NEXT_END);
    next.set_high_watermark(Offset(NEXT_END));
    next.sync().unwrap();
    node
}

fn check(change: impl Fn(&chronik_log::Log) + Copy, what: &str) {
    for seed in (0..SEEDS).step_by(sample_step(7)) {
        let node = recreated_after(change).restart(Crash::PowerLoss { seed }, "boot-2");
        let log = match node.manager.get_or_create(&partition(), NEXT_TOPIC, node.config.clone()) {
            Ok(log) => log,
            Err(LogError::InconsistentTopicId { .. }) => {
                panic!("{what}, seed {seed}: the directory has the deleted topic's id")
            }
            Err(error) => panic!("{what}, seed {seed}: {error}"),
        };
        let range = (log.log_start_offset(), log.log_end_offset(), log.hole());
        assert_eq!(range, (Offset(0), Offset(NEXT_END), None), "{what}, seed {seed}");
        let found = all_records(&log, 0, 500).into_iter().map(|(offset, _)| offset);
        assert!(found.eq(0..NEXT_END), "{what}, seed {seed}");
        assert!(node.disk.exists(&partition_dir()).unwrap());
    }
}

#[test]
fn a_recreated_topic_does_not_inherit_the_log_start_offset() {
    check(|log| assert_eq!(log.delete_records(Offset(30)).unwrap(), Offset(30)), "records were deleted");
}

#[test]
fn a_recreated_topic_does_not_inherit_a_truncation() {
    check(|log| assert!(log.truncate_to(now_at(5), Offset(2)).unwrap()), "it was truncated");
}

#[test]
fn a_recreated_topic_does_not_inherit_a_full_truncation() {
    check(|log| log.truncate_fully_and_start_at(now_at(5), Offset(70)).unwrap(), "it was emptied");
}

/// An interrupted attempt to write the id leaves a temporary file.
#[test]
fn a_lost_topic_id_is_restored_from_the_checkpoint() {
    let node = Node::new(small_segments());
    let log = node.log();
    append_up_to(&log, NEXT_END);
    log.sync().unwrap();
    node.manager.maintain(now_at(10_000));
    node.disk.remove_file(&file("partition.metadata")).unwrap();
    node.disk.open(&file("partition.metadata.tmp"), OpenMode::Create).unwrap();
    let node = node.restart(Crash::Process, "boot-1");
    let log = node.log();
    assert_eq!((log.topic_id(), log.log_end_offset()), (TOPIC_ID, Offset(NEXT_END)));
    append_up_to(&log, NEXT_END + 1);
}

/// Until the first checkpoint, only the journal records that a follower restarted its log at the leader's log start
/// offset.
#[test]
fn a_log_restarted_before_its_first_batch_keeps_its_start_offset() {
    for seed in (0..SEEDS).step_by(sample_step(7)) {
        let node = Node::new(small_segments());
        node.log().truncate_fully_and_start_at(now_at(5), Offset(50)).unwrap();
        let node = node.restart(Crash::PowerLoss { seed }, "boot-2");
        let log = node.log();
        assert_eq!((log.log_start_offset(), log.log_end_offset()), (Offset(50), Offset(50)), "seed {seed}");
    }
}

/// After a process crash, the next process trusts the checkpoint and assumes that the topic id is durable. So it must
/// be.
#[test]
fn the_topic_id_of_a_checkpointed_log_survives_a_power_loss() {
    for seed in (0..SEEDS * 2).step_by(sample_step(7)) {
        let node = Node::new(LogConfig::default());
        let other = TopicPartition::new("other", 0);
        node.manager.get_or_create(&other, TopicId(3), node.config.clone()).unwrap();
        node.manager.maintain(now_at(10_000));
        drop(node.log());
        node.manager.maintain(now_at(20_000));
        let node = node.restart(Crash::Process, "boot-1");
        append_up_to(&node.log(), 5);
        // The topic is deleted and recreated while this node is offline.
        let node = node.restart(Crash::PowerLoss { seed }, "boot-2");
        match node.manager.get_or_create(&partition(), NEXT_TOPIC, node.config.clone()) {
            Ok(log) => assert_eq!(log.log_end_offset(), Offset(0), "seed {seed}"),
            Err(error) => {
                assert!(matches!(error, LogError::InconsistentTopicId { .. }), "seed {seed}: {error}");
            }
        }
    }
}

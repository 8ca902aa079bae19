//! The limits of what the checkers of remote storage allow.

use chronik_metadata::{
    AssignPartition, CommandBatch, CreateTopic, Endpoint, RegisterBroker, RemoteHead, SetLogStart,
};
use chronik_remote::MemoryBucket;
use chronik_types::{LogIndex, NodeId, Offset, Term, TopicId};

use super::*;
use crate::cluster::failover::quiet;

const KEY: PartitionKey = PartitionKey { topic: TopicId(1), partition: 0 };

#[test]
fn objects_may_lack_only_a_recovered_gap_in_a_history_that_allows_losses() {
    let is_allowed = |is_lossy, start, end| {
        let mut checkers = Checkers::default();
        checkers.declare_losses(is_lossy, false);
        checkers.topic_created("t1", KEY.topic);
        checkers.budget_exceeded(KEY);
        checkers.gap_recovered(KEY, Offset(start)..Offset(end));
        checkers.check_contents(
            KEY,
            "t1",
            &RemoteHead::default(),
            Contents::of_spans(&[(0, 21), (73, 92)], 1),
        );
        checkers.is_ok()
    };
    assert!(is_allowed(true, 0, 73));
    assert!(!is_allowed(false, 0, 73) && !is_allowed(true, 22, 73) && !is_allowed(true, 0, 72));
}

#[test]
fn retention_counts_new_records_before_a_periodic_check_has_seen_the_adopted_log() {
    let is_allowed = |size_bytes| {
        let mut checkers = Checkers::default();
        let plan = checkers.remote.plan.insert(RemotePlan::draw(0, &mut quiet(), false, false));
        (plan.retention_ms, plan.retention_bytes) = (None, Some(20_000));
        let contents = Contents::of_spans(&[(0, 134), (134, 229)], size_bytes);
        checkers.remote.uploads.insert(KEY, Uploads { contents, ..Uploads::default() });
        checkers.check_start(
            KEY,
            &RemoteHead { start_offset: 134, is_tiered: true, ..RemoteHead::default() },
            0,
        );
        checkers.is_ok()
    };
    assert_eq!([19_900, 1_000].map(is_allowed), [true, false]);
}

#[test]
fn restored_partition_is_old_only_if_its_checkpoint_is() {
    const OLD: i64 = 1 << 32;
    let apply = |image: &MetadataImage, index, commands| {
        image.apply(LogIndex(index), Term(1), &CommandBatch::new(commands)).unwrap().image
    };
    let key = chronik_metadata::PartitionKey::from(KEY);
    let endpoint = Endpoint { host: "h".to_owned(), port: 1, ..Endpoint::default() };
    let broker = RegisterBroker::new(NodeId(1), 1, vec![endpoint]);
    let assignment = AssignPartition::new(KEY.topic, key.index, &[NodeId(1)]);
    let image = apply(
        &MetadataImage::default(),
        1,
        vec![broker.into(), CreateTopic::new("t0", KEY.topic, 1, 1).into(), assignment.into()],
    );
    let leader_epoch = image.topic("t0").unwrap().partition(key.index).unwrap().leader_epoch.get();
    for start_offset in [OLD, 0] {
        let start =
            SetLogStart { partition: key.into(), leader_epoch, start_offset, ..SetLogStart::default() };
        let checkpoint = apply(&image, 2, vec![start.into()]);
        let (mut lost, mut restored) = (Checkers::default(), Checkers::default());
        lost.first_offsets.insert(KEY, OLD);
        lost.remote.checkpoints.insert(CheckpointId::of(&checkpoint), Arc::new(checkpoint));
        restored.restored_from(&mut lost, &MemoryBucket::default());
        assert_eq!(restored.first_offset(KEY), start_offset);
    }
}

//! Compaction leaves gaps between segments, and so does a loss. These tests cover how recovery tells them apart.

use std::path::Path;
use std::sync::Arc;

use crate::common::*;
use chronik_disk::{Crash, Disk, Fault, FaultRule, OpenMode, Operation, SimDisk};
use chronik_log::{AppendOrigin, Cleaner, CleanerOptions, CleanupPolicy, Log, LogConfig};
use chronik_protocol::records::{BatchBuilder, BatchIter, BatchOptions};
use chronik_types::{LeaderEpoch, Offset, TimestampMs};

/// A node with a compacted log of several segments that has been cleaned. The replaced files await removal.
fn cleaned() -> Node {
    cleaned_after(true, false)
}

fn compacted_config() -> LogConfig {
    LogConfig {
        cleanup_policy: CleanupPolicy { compact: true, delete: true },
        min_cleanable_dirty_ratio: 0.0,
        retention_ms: None,
        ..small_segments()
    }
}

fn compacted_node() -> Node {
    Node::new(compacted_config())
}

fn append_keys(log: &Log, has_unique_keys: bool) {
    let start = log.log_end_offset().get();
    for at in start..start + 40 {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        let key = format!("{}", if has_unique_keys || at % 2 == 0 { at } else { 1 });
        builder.append(TimestampMs(0), Some(key.as_bytes()), Some(b"some value"), &[]).unwrap();
        log.append(now_at(0), builder.finish().unwrap(), AppendOrigin::Client, LeaderEpoch(0)).unwrap();
    }
    log.set_high_watermark(log.log_end_offset());
    log.sync().unwrap();
}

fn try_to_clean(node: &Node) {
    let mut cleaner = Cleaner::new(Arc::clone(&node.manager), CleanerOptions::default()).worker();
    while cleaner.step(now_at(10_500)) <= now_at(10_500).monotonic || cleaner.is_busy() {}
}

fn run_cleaner(node: &Node) {
    try_to_clean(node);
    assert!(node.log().cleaned_up_to().is_some());
}

fn cleaned_after(checkpoint: bool, has_unique_keys: bool) -> Node {
    let node = compacted_node();
    node.disk.disable_reservations();
    append_keys(&node.log(), has_unique_keys);
    if checkpoint {
        node.manager.maintain(now_at(10_000));
    }
    run_cleaner(&node);
    node
}

/// Compaction removes the last record of epoch 0. Another replica that still has it must not take it for lost.
#[test]
fn recovery_keeps_the_start_of_an_epoch_after_a_compaction_gap() {
    let node = compacted_node();
    let log = node.log();
    log.begin_epoch(LeaderEpoch(0)).unwrap();
    node.manager.maintain(now_at(5_000));
    for at in 0..40 {
        let (epoch, key) = (LeaderEpoch(i32::from(2 <= at)), if at == 1 { 3 } else { at }.to_string());
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(TimestampMs(0), Some(key.as_bytes()), Some(b"some value"), &[]).unwrap();
        log.begin_epoch(epoch).unwrap();
        log.append(now_at(0), builder.finish().unwrap(), AppendOrigin::Client, epoch).unwrap();
    }
    log.set_high_watermark(log.log_end_offset());
    log.sync().unwrap();
    run_cleaner(&node);
    let epochs = log.newest_epochs(2);
    assert_eq!(node.restart(Crash::Process, "boot-1").log().newest_epochs(2), epochs);
}

/// The segment that is deleted on the full disk was cleaned since the checkpoint.
#[test]
fn a_cleaned_segment_deleted_on_a_full_disk_is_not_reported_as_lost() {
    let node = cleaned();
    let bases = bases(&node.disk);
    assert!(bases.len() > 2, "{bases:?}");
    node.disk.set_capacity_bytes(Some(node.disk.used_bytes() / 2));
    node.log().delete_records(Offset(bases[1])).unwrap();
    node.manager.maintain(now_at(11_000));
    assert!(!node.disk.exists(&segment(bases[0], "log")).unwrap());
    let (disk, config) = (node.disk.clone(), LogConfig::clone(&node.config));
    disk.crash(Crash::Process);
    disk.set_capacity_bytes(None);
    let node = Node::on(disk, config, "boot-1");
    assert_eq!((node.log().hole(), node.manager.has_lost_records()), (None, false));
}

/// After a clean shutdown, the disk loses the first segment, which was cleaned just before.
#[test]
fn a_lost_cleaned_segment_is_not_mistaken_for_a_deleted_one() {
    let node = cleaned();
    node.manager.shutdown(now_at(11_000)).unwrap();
    let first = bases(&node.disk)[0];
    node.disk.remove_file(&segment(first, "log")).unwrap();
    let (disk, config) = (node.disk.clone(), LogConfig::clone(&node.config));
    drop(node);
    let node = Node::on(disk, config, "boot-2");
    assert_eq!((node.log().hole(), node.manager.has_lost_records()), (Some(Offset(first)), true));
}

/// The power fails before the first checkpoint, and the disk loses a cleaned segment. With unique keys, the cleaner has
/// left it unchanged.
#[test]
fn a_cleaned_segment_lost_before_the_first_checkpoint_is_detected() {
    for has_unique_keys in [false, true] {
        let node = cleaned_after(false, has_unique_keys);
        let gone = bases(&node.disk)[1];
        let (disk, config) = (node.disk.clone(), LogConfig::clone(&node.config));
        drop(node);
        disk.crash(Crash::PowerLoss { seed: 1 });
        disk.remove_file(&segment(gone, "log")).unwrap();
        let node = Node::on(disk, config, "boot-2");
        assert_eq!((node.log().hole(), node.manager.has_lost_records()), (Some(Offset(gone)), true));
    }
}

/// The file ends at a batch boundary, so only the journal or the checkpoint shows that compaction did not leave the gap.
#[test]
fn a_cleaned_segment_that_loses_whole_batches_before_the_next_checkpoint_has_a_hole() {
    for (checkpoint, has_unique_keys) in [(false, false), (false, true), (true, false)] {
        for kept_count in [None, Some(0), Some(1)] {
            let node = cleaned_after(checkpoint, has_unique_keys);
            let (base, disk) = (bases(&node.disk)[1], node.disk.clone());
            drop(node);
            disk.crash(Crash::Process);
            let bytes = disk.read_file(&segment(base, "log")).unwrap();
            let hole = kept_count.map(|count| {
                let kept: Vec<_> = BatchIter::new(&bytes).take(count).map(Result::unwrap).collect();
                let len_bytes = kept.iter().map(|it| it.bytes.len() as u64).sum();
                disk.open(&segment(base, "log"), OpenMode::ReadWrite).unwrap().truncate(len_bytes).unwrap();
                // Each batch has one record.
                Offset(kept.last().map_or(base, |it| it.header.base_offset.get() + 1))
            });
            let node = Node::on(disk, compacted_config(), "boot-1");
            assert_eq!((node.log().hole(), node.manager.has_lost_records()), (hole, hole.is_some()));
        }
    }
}

/// Kills a node, and removes the last batch of a segment.
fn assert_lost_batch_is_a_hole(node: Node, base: i64) {
    let disk = node.disk.clone();
    drop(node);
    disk.clear_faults();
    disk.crash(Crash::Process);
    let bytes = disk.read_file(&segment(base, "log")).unwrap();
    let batches: Vec<_> = BatchIter::new(&bytes).map(Result::unwrap).collect();
    let [.., kept, lost] = &batches[..] else { panic!("the segment is too short") };
    let file = disk.open(&segment(base, "log"), OpenMode::ReadWrite).unwrap();
    file.truncate((bytes.len() - lost.bytes.len()) as u64).unwrap();
    let node = Node::on(disk, compacted_config(), "boot-1");
    assert_eq!(node.log().hole(), Some(Offset(kept.header.base_offset.get() + 1)));
}

#[test]
fn an_unchanged_segment_that_has_grown_since_the_checkpoint_has_a_hole_if_it_loses_a_batch() {
    let node = compacted_node();
    append_keys(&node.log(), true);
    node.manager.maintain(now_at(10_000));
    let active = *bases(&node.disk).last().unwrap();
    append_keys(&node.log(), true);
    run_cleaner(&node);
    assert_lost_batch_is_a_hole(node, active);
}

#[test]
fn an_incomplete_swap_hides_no_loss_in_an_earlier_segment() {
    let node = compacted_node();
    append_keys(&node.log(), false);
    let last_closed = bases(&node.disk).into_iter().nth_back(1).unwrap();
    node.disk.inject(FaultRule::always(Operation::Rename, format!("{last_closed:020}.log"), Fault::NoSpace));
    try_to_clean(&node);
    assert_lost_batch_is_a_hole(node, 0);
}

/// Kills a node after `count` disk operations of a cleaning. Returns `None` if the cleaning has fewer.
fn killed_while_cleaning(merges: bool, count: u64) -> Option<SimDisk> {
    let node = compacted_node();
    append_keys(&node.log(), false);
    node.manager.maintain(now_at(10_000));
    if merges {
        node.log().update_config(Arc::new(LogConfig { segment_bytes: 2000, ..compacted_config() }));
    }
    let (disk, before) = (node.disk.clone(), node.disk.operation_count());
    disk.stop_after(count);
    try_to_clean(&node);
    let is_interrupted = before + count <= disk.operation_count();
    drop(node);
    disk.crash(Crash::Process);
    is_interrupted.then_some(disk)
}

/// Shortens a file to before its last record with a unique key, and returns that record's offset.
fn lose_last_unique_key(disk: &SimDisk, path: &Path) -> Offset {
    let bytes = disk.read_file(path).unwrap();
    let batches: Vec<_> = BatchIter::new(&bytes).map(Result::unwrap).collect();
    let lost_at = batches.iter().rposition(|it| it.header.base_offset.get() % 2 == 0).unwrap();
    let len_bytes = batches[..lost_at].iter().map(|it| it.bytes.len() as u64).sum();
    disk.open(path, OpenMode::ReadWrite).unwrap().truncate(len_bytes).unwrap();
    batches[lost_at].header.base_offset
}

#[test]
fn a_kill_at_any_step_of_a_swap_neither_causes_a_hole_nor_hides_one() {
    let lost_from_swaps = [false, true].map(|merges| {
        let mut lost_from_swap = None;
        for (count, intact) in (0..).map_while(|count| Some((count, killed_while_cleaning(merges, count)?))) {
            let node = Node::on(intact, compacted_config(), "boot-1");
            assert_eq!(
                (node.log().hole(), node.manager.has_lost_records()),
                (None, false),
                "{merges} {count}"
            );

            let disk = killed_while_cleaning(merges, count).unwrap();
            let is_committed = disk.exists(&segment(0, "log.swap")).unwrap();
            let lost =
                lose_last_unique_key(&disk, &segment(0, if is_committed { "log.swap" } else { "log" }));
            let hole = Node::on(disk, compacted_config(), "boot-1").log().hole();
            assert!(hole.is_some_and(|it| it <= lost), "{merges} {count}: {hole:?}");
            lost_from_swap = lost_from_swap.or(is_committed.then_some(lost));
        }
        lost_from_swap.unwrap()
    });
    assert!(lost_from_swaps[0] < lost_from_swaps[1], "no segments were merged");
}

/// Kills a node whose checkpoint is older than its compacted log, and removes these files of the second segment.
fn assert_unlisted_loss_is_detected(is_cleaned: bool, extensions: &[&str]) {
    let earlier = Node::new(compacted_config());
    earlier.manager.shutdown(now_at(0)).unwrap();
    let disk = earlier.disk.clone();
    drop(earlier);
    let node = Node::on(disk.clone(), compacted_config(), "boot-1");
    append_keys(&node.log(), true);
    if is_cleaned {
        run_cleaner(&node);
    }
    disk.crash(Crash::Process);
    drop(node);
    let gone = bases(&disk)[1];
    for extension in extensions {
        disk.remove_file(&segment(gone, extension)).unwrap();
    }
    let node = Node::on(disk, compacted_config(), "boot-1");
    assert_eq!((node.log().hole(), node.manager.has_lost_records()), (Some(Offset(gone)), true));
}

#[test]
fn the_loss_of_an_unlisted_unchanged_segment_and_its_indexes_is_detected() {
    assert_unlisted_loss_is_detected(true, &["log", "index", "timeindex"]);
}

#[test]
fn the_loss_of_an_unlisted_dirty_segment_is_detected_by_its_index() {
    assert_unlisted_loss_is_detected(false, &["log"]);
}

#[test]
fn files_of_a_truncation_do_not_explain_the_loss_of_a_new_first_segment() {
    let node = cleaned();
    node.log().truncate_fully_and_start_at(now_at(10_000), Offset::ZERO).unwrap();
    append_keys(&node.log(), true);
    run_cleaner(&node);
    node.disk.remove_file(&segment(0, "log")).unwrap();
    assert_eq!(node.restart(Crash::Process, "boot-1").log().hole(), Some(Offset::ZERO));
}

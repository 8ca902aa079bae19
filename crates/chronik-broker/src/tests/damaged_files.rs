//! Leaders, followers and single nodes whose files are deleted or emptied between two appends.

use std::path::Path;

use chronik_disk::{Disk as _, OpenMode};
use chronik_metadata::{ConfigResource, SetConfig};
use chronik_types::Offset;

use super::disk_syncs::{base_offset, produce};
use super::followers::{apply_response, as_stored, batch, empty_response, update_isr};
use super::leadership::{INDEX, apply, elect_leader, replica_fetch, three_brokers};
use super::{Fixture, LOG_DIR, NODE, Task};
use crate::partition::LeaderResponse;

fn single_node() -> Fixture {
    let fixture = Fixture::new();
    fixture.create_topic("shared", 1, &[]);
    fixture
}

fn flush_every_second_record(fixture: &Fixture) {
    let topic = ConfigResource::Topic("shared".into());
    apply(fixture, vec![SetConfig::new(&topic, "flush.messages".to_owned(), Some("2".to_owned())).into()]);
}

fn delete_directory(fixture: &Fixture) {
    fixture.disk.remove_dir_all(&Path::new(LOG_DIR).join("shared-0")).unwrap();
}

fn empty_segment(fixture: &Fixture) {
    let path = Path::new(LOG_DIR).join("shared-0/00000000000000000000.log");
    fixture.disk.open(&path, OpenMode::ReadWrite).unwrap().truncate(0).unwrap();
}

fn run_tasks(fixture: &Fixture, ms: u64) {
    for _ in 0..ms / 100 {
        for task in [Task::Sync, Task::Scrub, Task::Maintenance, Task::Controller, Task::Apply] {
            fixture.run(task);
        }
        fixture.advance(100);
    }
}

fn replicate(fixture: &Fixture, offset: i64, high_watermark: i64) {
    let records = as_stored(batch("value"), offset, 1);
    apply_response(fixture, LeaderResponse { records, ..empty_response(1, offset, high_watermark) });
}

fn commit(fixture: &Fixture, offset: i64) {
    let pending = produce(fixture, "shared", 0);
    if fixture.partition("shared", 0).role().is_replicated {
        replica_fetch(fixture, 2, offset + 1, 0);
        replica_fetch(fixture, 3, offset + 1, 0);
    }
    run_tasks(fixture, 300);
    assert_eq!(base_offset(&pending), offset);
}

#[test]
fn a_leader_keeps_committing_if_its_directory_is_deleted_before_a_sync() {
    for fixture in [single_node(), three_brokers()] {
        flush_every_second_record(&fixture);
        commit(&fixture, 0);
        delete_directory(&fixture);
        (1..4).for_each(|offset| commit(&fixture, offset));
        assert_eq!(fixture.partition("shared", 0).log().recovery_point(), Offset(4));
    }
}

#[test]
fn a_follower_keeps_fetching_if_its_directory_is_deleted_before_a_sync() {
    for is_initial_sync in [false, true] {
        let fixture = three_brokers();
        elect_leader(&fixture, 2);
        if is_initial_sync {
            update_isr(&fixture, &[2, 3]);
        } else {
            flush_every_second_record(&fixture);
        }
        replicate(&fixture, 0, 2);
        delete_directory(&fixture);
        replicate(&fixture, 1, 2);
        let partition = fixture.partition("shared", 0);
        fixture.run(Task::Sync);
        assert!(partition.is_syncing());
        run_tasks(&fixture, 300);
        assert_eq!((partition.is_syncing(), partition.log().recovery_point()), (false, Offset(2)));
    }
}

#[test]
fn a_replica_whose_active_segment_is_emptied_leaves_the_isr() {
    for leads in [true, false] {
        let fixture = three_brokers();
        if !leads {
            elect_leader(&fixture, 2);
        }
        let append =
            |offset| if leads { commit(&fixture, offset) } else { replicate(&fixture, offset, offset + 1) };
        (0..3).for_each(append);
        empty_segment(&fixture);
        for offset in 3..5 {
            append(offset);
        }
        // No replica responds to the repair request.
        run_tasks(&fixture, 25_000);
        assert!(!fixture.image().topic("shared").unwrap().partition(INDEX).unwrap().isr.contains(&NODE));
    }
}

#[test]
fn a_single_node_whose_active_segment_is_emptied_reports_the_loss_and_keeps_later_records() {
    let fixture = single_node();
    (0..3).for_each(|offset| commit(&fixture, offset));
    empty_segment(&fixture);
    commit(&fixture, 3);
    run_tasks(&fixture, 13_000);
    let partition = fixture.partition("shared", 0);
    assert_eq!((partition.log().lost_offset_count(), partition.log().log_start_offset()), (3, Offset(3)));
    commit(&fixture, 4);
}

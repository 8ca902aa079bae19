//! Merging, retention, expiry and cleanup, and their cost.

use chronik_table::format::{Metadata, metadata_name};
use chronik_table::{Host as _, Publication, TableError};

use crate::node::{DAY_MS, Node};
use crate::world::{APPEND, Fault, UPSERT};

#[test]
fn offsets_survive_the_expiry_of_the_last_append() {
    let mut node = Node::with_rows(APPEND, 8);
    node.assert_settles();
    assert_eq!((node.current().summary.get("operation"), node.names("data/").len()), (Some("replace"), 1));
    node.restart();
    node.produce();
    node.assert_settles();
}

#[test]
fn snapshot_expires_counting_from_when_it_was_superseded() {
    let mut node = Node::with_rows(APPEND, 1);
    let first = node.current();
    node.run_for(60_000);
    node.commit_rows(1);
    node.run_for(10_000);
    assert_eq!((&node.metadata().snapshots[0], node.offsets(&first)), (&first, vec![0]));
    node.run_for(3_000);
    assert_eq!(node.metadata().snapshots.len(), 1);
}

#[test]
fn orphans_of_an_idle_table_are_deleted_and_unknown_files_stay() {
    let mut node = Node::with_rows(APPEND, 1);
    let unknown = ["data/1-copy-1.parquet", "manifests/notes", "metadata/v01.metadata.json"];
    for name in unknown.iter().chain(&["data/3-0123456789abcdef-1-0.parquet"]) {
        node.put(name, "bytes");
    }
    node.run_for(30_000);
    for name in unknown {
        node.remove(name);
    }
    node.assert_settles();
    assert_eq!(node.metadata().state.version, 3);
}

#[test]
fn files_of_failed_attempts_are_deleted_before_any_snapshot_expires() {
    let mut node = Node::with_rows(APPEND, 2);
    node.world.topic.lock().config.snapshot_retention_ms = DAY_MS;
    // A new name commits the failed attempt's version without a snapshot.
    for (name, file_count) in [("clicks", 3), ("views", 4)] {
        node.produce();
        node.world.set_faults(|operation, key| {
            (operation == "put" && key.contains(".metadata.json")).then_some(Fault::Refuse)
        });
        node.step().unwrap_err();
        assert_eq!(node.names("data/").len(), file_count);
        node.world.set_faults(|_, _| None);
        node.world.topic.lock().name = name.into();
        node.restart();
        node.step().unwrap();
        assert_eq!((node.names("data/").len(), node.metadata().snapshots.len()), (file_count, file_count));
        node.assert_readable();
    }
}

#[test]
fn files_of_a_thinned_snapshot_stay() {
    let mut node = Node::with_rows(APPEND, 3);
    let mut metadata = node.metadata();
    let thinned = metadata.snapshots.remove(1);
    node.put(&metadata_name(metadata.state.version), metadata.encode().unwrap());
    node.restart();
    node.step().unwrap();
    assert_eq!(node.offsets(&thinned), [0, 1]);
}

#[test]
fn retries_write_nothing_until_a_missing_file_is_restored() {
    for (layout, directory) in [(APPEND, "manifests/"), (UPSERT, "data/")] {
        let mut node = Node::with_rows(layout, 1);
        let name = node.names(directory).pop_first().unwrap();
        let bytes = node.get(&name);
        node.remove(&name);
        if layout.is_upsert {
            node.restart();
        }
        for writes in [!layout.is_upsert, false, false] {
            node.produce();
            node.world.advance(60_000);
            node.world.requests.lock().clear();
            assert!(matches!(node.step(), Err(TableError::Unreadable { .. })));
            assert_eq!(node.world.requests.lock().iter().any(|it| it.0 == "put"), writes);
        }
        node.put(&name, bytes);
        node.assert_settles();
    }
}

#[test]
fn idle_table_makes_few_requests_with_the_default_configs() {
    let mut node = Node::with_rows(APPEND, 3);
    node.world.topic.lock().config.commit_interval_ms = 300_000;
    node.world.topic.lock().config.snapshot_retention_ms = DAY_MS / 4;
    node.run_for(DAY_MS);
    node.world.requests.lock().clear();
    node.run_for(DAY_MS);
    let requests = node.world.requests.lock();
    assert!(requests.len() < 64 && requests.iter().all(|it| it.0 != "put"), "{requests:?}");
}

#[test]
fn corrupt_manifest_stops_deletion_until_a_rebuild() {
    let mut node = Node::with_rows(APPEND, 3);
    node.put(&node.manifests(&node.current())[0].name, "corrupt");
    let names = node.names("");
    node.world.advance(60_000);
    assert!(matches!(node.step(), Err(TableError::Unreadable { .. })));
    assert!(names.is_subset(&node.names("")));
    node.rebuild().unwrap();
    node.assert_settles();
}

#[test]
fn corrupt_data_file_stops_neither_appends_nor_other_merges() {
    let mut node = Node::with_rows(APPEND, 7);
    node.put(node.names("data/").first().unwrap(), "corrupt");
    node.produce();
    assert!(matches!(node.step(), Err(TableError::Unreadable { .. })));
    node.commit_rows(1);
    assert_eq!(node.writer.summary().map(|it| (it.row_count, it.file_count)), Some((9, 2)));
}

#[test]
fn retention_removes_files_of_an_idle_table_by_their_newest_row() {
    let mut node = Node::with_rows(APPEND, 0);
    node.world.topic.lock().config.retention_ms = Some(60_000);
    let now_ms = node.world.now().wall.get();
    node.world.produce(0, &[0, now_ms - 70_000, now_ms, -1].map(|time| (time, None, Some("value"))));
    node.run_for(59_000);
    assert_eq!(node.offsets(&node.current()), [1, 2, 3]);
    node.run_for(2_000);
    assert_eq!(node.offsets(&node.current()), [3]);
}

#[test]
fn deleted_row_is_purged_after_a_day_across_restarts() {
    let mut node = Node::with_rows(UPSERT, 8);
    node.world.produce(0, &[(0, Some("0"), None)]);
    for delete_count in [1, 1, 0] {
        node.restart();
        node.step().unwrap();
        assert_eq!(node.metadata().counter("total-position-deletes"), delete_count);
        assert_eq!(node.offsets(&node.current()), [1, 2, 3, 4, 5, 6, 7]);
        assert_eq!(node.writer.summary().unwrap().row_count, 7);
        node.world.advance(DAY_MS / 2 + 1_000);
    }
}

#[test]
fn published_versions_stay_readable_for_a_successor_until_a_newer_one_or_a_week() {
    for is_confirmed in [false, true] {
        let mut node = Node::with_rows(APPEND, 1);
        node.publication = Publication { is_enabled: true, confirmed: Some(2), pending: None };
        node.commit_rows(3);
        // The node may have sent version 5 before it stopped.
        node.restart();
        node.publication.confirmed = None;
        node.commit_rows(10);
        node.run_for(30_000);
        node.commit_rows(5);
        for (name, count) in [(metadata_name(2), 1), (metadata_name(5), 4)] {
            let published = Metadata::parse(&name, &node.get(&name)).unwrap();
            assert_eq!(node.offsets(published.snapshots.last().unwrap()).len(), count);
        }
        assert!(!node.names("").contains(&metadata_name(3)));
        if is_confirmed {
            node.publication.confirmed = Some(node.metadata().state.version);
        } else {
            node.world.advance(7 * DAY_MS);
        }
        node.assert_settles();
        assert!(!node.names("").contains(&metadata_name(2)));
    }
}

#[test]
fn commit_reads_no_full_manifest() {
    let mut node = Node::with_rows(APPEND, 0);
    let records: Vec<_> = (0..1_100).map(|day| (day * DAY_MS.cast_signed(), None, Some("value"))).collect();
    node.world.produce(0, &records);
    node.run_for(0);
    let mut full = node.manifests(&node.current());
    full.retain(|it| (512..=1_024).contains(&it.live_count()));
    node.world.topic.lock().config.snapshot_retention_ms = DAY_MS;
    node.world.topic.lock().config.retention_ms = Some(30_000 * DAY_MS);
    node.world.requests.lock().clear();
    node.commit_rows(8);
    assert_eq!(node.writer.summary().unwrap().file_count, 1_101);
    assert!(node.world.requests.lock().iter().all(|it| !it.1.ends_with(&full[0].name)));
}

/// Checks the bounds after every hundred commits. Their requests stand for their time. The full tier makes 10,000.
#[test]
fn files_metadata_and_requests_level_off() {
    let mut node = Node::with_rows(APPEND, 0);
    for _ in 0..std::env::var("CHRONIK_TABLE_COMMITS").map_or(100, |it| it.parse().unwrap()) / 100 {
        node.commit_rows(100);
        let (summary, requests) =
            (node.writer.summary().unwrap(), std::mem::take(&mut *node.world.requests.lock()));
        assert!(summary.file_count <= 30 && summary.snapshot_count <= 256, "{summary:?}");
        assert!(
            node.get(&metadata_name(summary.version)).len() < 200_000 && node.names("metadata/").len() <= 100
        );
        assert!(node.manifests(&node.current()).len() <= 4 && requests.len() < 2_000, "{}", requests.len());
        node.assert_readable();
    }
    node.assert_settles();
}

#[test]
fn version_before_an_unconfirmed_commit_stays_for_its_publication() {
    let mut node = Node::with_rows(APPEND, 1);
    node.publication = Publication { is_enabled: true, confirmed: Some(2), pending: None };
    // The step commits the new generation as version 3, and the row as version 4.
    node.world.topic.lock().generation += 1;
    node.produce();
    node.world.set_faults(|_, key| key.ends_with(&metadata_name(4)).then_some(Fault::LoseResponse));
    node.step().unwrap_err();
    node.world.set_faults(|_, _| None);
    assert_eq!((node.writer.summary().unwrap().version, node.metadata().state.version), (3, 4));
    node.publication.confirmed = Some(3);
    node.commit_rows(2);
    node.run_for(30_000);
    node.commit_rows(10);
    assert!(node.names("").contains(&metadata_name(3)));
}

/// A cancelled step leaves the summary at any of its versions, and the node publishes that one.
#[test]
fn all_versions_of_a_step_stay_until_the_next_one() {
    let mut node = Node::with_rows(APPEND, 1);
    node.publication = Publication { is_enabled: true, confirmed: Some(1), pending: None };
    let pinned = |node: &Node| node.metadata().state.pins.iter().map(|it| it.version).collect::<Vec<_>>();
    // The step commits the new generation as version 3, and the row as version 4.
    node.world.topic.lock().generation += 1;
    node.produce();
    node.step().unwrap();
    assert_eq!(pinned(&node), [2, 3]);
    node.commit_rows(1);
    assert_eq!(pinned(&node), [4]);
}

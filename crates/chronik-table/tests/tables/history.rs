//! The snapshots that readers see have no holes, whatever limits them.

use chronik_metadata::TABLE_TYPES_FORMAT;
use chronik_table::format::{Metadata, Snapshot, metadata_name};
use chronik_table::{Field, Publication, Type};
use serde_json::Value as Json;

use crate::files::optional;
use crate::node::{DAY_MS, Node};
use crate::world::APPEND;

const SNAPSHOTS_MAX: usize = 6_144;

fn with_long_retention(row_count: usize) -> Node {
    let mut node = Node::with_rows(APPEND, 0);
    node.world.topic.lock().config.snapshot_retention_ms = 30 * DAY_MS;
    node.commit_rows(row_count);
    node
}

/// Replaces the newest version.
fn edit(node: &mut Node, change: impl FnOnce(&mut Metadata)) {
    let mut metadata = node.metadata();
    change(&mut metadata);
    node.put(&metadata_name(metadata.state.version), metadata.encode().unwrap());
    node.restart();
}

/// Adds snapshots with the current one's files.
fn repeat_snapshot(node: &Node, metadata: &mut Metadata, count: usize) {
    let bytes = node.get(chronik_table::format::name_of(&node.current().manifest_list));
    for _ in 0..count {
        let (last, version) = (metadata.snapshots.last().unwrap().clone(), metadata.state.version + 1);
        let name = format!("manifests/{version}-{:016x}-1-list.avro", 0);
        node.put(&name, bytes.clone());
        metadata.state.version = version;
        metadata.snapshots.push(Snapshot {
            sequence_number: version,
            snapshot_id: version,
            parent_snapshot_id: Some(last.snapshot_id),
            manifest_list: node.place.url(&name),
            ..last
        });
    }
}

/// The numbers of the listed and of the logged snapshots. The logged ones must be the last, and be connected.
fn counts(node: &Node) -> (usize, usize) {
    let json: Json =
        serde_json::from_slice(&node.get(&metadata_name(node.metadata().state.version))).unwrap();
    let [listed, logged] = ["snapshots", "snapshot-log"].map(|it| json[it].as_array().unwrap());
    let last = &listed[listed.len() - logged.len()..];
    assert!(last.iter().zip(logged).all(|(it, entry)| it["snapshot-id"] == entry["snapshot-id"]));
    assert!(last.is_sorted_by(|former, next| former["snapshot-id"] == next["parent-snapshot-id"]));
    (listed.len(), logged.len())
}

fn warns(node: &Node) -> bool {
    node.writer.summary().unwrap().warnings.iter().any(|it| it.contains("reach back only"))
}

#[test]
#[ignore = "it takes several seconds; scripts/test runs it"]
fn every_commit_within_the_retention_stays_connected() {
    let node = with_long_retention(420);
    assert_eq!(node.offsets(&node.metadata().snapshots[0]), [0]);
    assert!(420 <= counts(&node).1 && !warns(&node));
}

#[test]
#[ignore = "it takes several seconds; scripts/test runs it"]
fn beyond_the_limit_the_oldest_snapshots_go_with_a_warning_and_a_published_one_keeps_its_files() {
    for format in [TABLE_TYPES_FORMAT - 1, TABLE_TYPES_FORMAT] {
        let mut node = with_long_retention(0);
        node.world.topic.lock().data_format = format;
        node.commit_rows(1);
        let (first, mut metadata) = (node.current(), node.metadata());
        repeat_snapshot(&node, &mut metadata, SNAPSHOTS_MAX - 10);
        edit(&mut node, |it| *it = metadata);
        node.commit_rows(1);
        assert!(!warns(&node) && counts(&node).1 == SNAPSHOTS_MAX - 8);
        let mut metadata = node.metadata();
        repeat_snapshot(&node, &mut metadata, 200);
        edit(&mut node, |it| *it = metadata);
        node.commit_rows(1);
        assert!(warns(&node) && counts(&node) == (SNAPSHOTS_MAX, SNAPSHOTS_MAX));
        let hides = format == TABLE_TYPES_FORMAT;
        assert_eq!(
            (node.metadata().snapshots[0] == first, node.metadata().hidden_count),
            (hides, 64 * usize::from(hides))
        );
        node.world.advance(31 * DAY_MS);
        node.world.topic.lock().config.snapshot_retention_ms = 10_000;
        node.assert_settles();
        assert!(!warns(&node));
    }
}

#[test]
fn holes_of_an_earlier_release_are_hidden_from_time_travel_and_keep_their_files() {
    for (format, expected) in [(TABLE_TYPES_FORMAT - 1, (5, 3)), (TABLE_TYPES_FORMAT, (3, 3))] {
        let mut node = with_long_retention(5);
        node.world.topic.lock().data_format = format;
        node.publication = Publication { is_enabled: true, ..Publication::default() };
        let former = node.metadata().snapshots;
        edit(&mut node, |it| drop(it.snapshots.remove(2)));
        node.commit_rows(1);
        assert_eq!(counts(&node), expected);
        assert!(former.iter().zip(1..).all(|(snapshot, count)| node.offsets(snapshot).len() == count));
    }
}

#[test]
fn many_schemas_shorten_the_history_only_if_they_are_large() {
    for (width, listed_count) in [(10, 41), (4_000, 32)] {
        let mut node = with_long_retention(1);
        let mut metadata = node.metadata();
        let fields: Vec<Field> = (0..width).map(|id| optional(id, "", Type::Int)).collect();
        for id in 0..39 {
            metadata.former_schemas.insert(id, fields.clone().into());
            repeat_snapshot(&node, &mut metadata, 1);
            metadata.snapshots.last_mut().unwrap().schema_id = id;
        }
        metadata.columns.schema_id = 39;
        edit(&mut node, |it| *it = metadata);
        node.commit_rows(1);
        assert_eq!(counts(&node).0, listed_count + usize::from(width == 4_000));
    }
}

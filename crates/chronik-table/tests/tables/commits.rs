//! The commit protocol, pauses, rebuilds and drops.

use std::sync::Arc;

use chronik_table::format::{metadata_name, name_of};
use chronik_table::{Context, Partitioning, Place, Publication, TableError, Writer, versions};

use crate::node::{HINT, Node};
use crate::world::{APPEND, Fault, TOPIC_ID, UPSERT, World, run, try_run};

/// A node whose next step appends, merges, expires snapshots and deletes files.
fn busy_node() -> Node {
    let node = Node::with_rows(APPEND, 7);
    node.world.advance(20_000);
    node.produce();
    node.world.requests.lock().clear();
    node
}

/// Runs a test for each request of that step, on a node that has just started.
fn at_each_request(test: impl Fn(Node, usize)) {
    let mut node = busy_node();
    let (objects, now) = (node.world.bucket.objects().clone(), *node.world.now.lock());
    node.restart();
    node.step().unwrap();
    let requests = node.world.requests.lock().clone();
    assert_eq!(requests.last().unwrap().0, "delete");
    for index in 0..requests.len() {
        node.world.bucket.objects().clone_from(&objects);
        *node.world.now.lock() = now;
        node.world.requests.lock().clear();
        test(Node::start(&node.world), index);
    }
}

fn fail_request(node: &Node, index: usize, fault: Fault) {
    let mut indexes = 0..;
    node.world.set_faults(move |_, _| (indexes.next() == Some(index)).then_some(fault));
}

fn assert_stops(node: &mut Node, reason: &str) {
    node.produce();
    node.world.advance(60_000);
    let before = node.world.bucket.objects().clone();
    let error = node.step().unwrap_err().to_string();
    assert!(error.contains(reason), "{error}");
    assert_eq!(before, *node.world.bucket.objects());
}

#[test]
fn first_rows_are_due_at_once_and_later_ones_after_the_interval() {
    let mut node = Node::with_rows(APPEND, 0);
    assert_eq!((node.metadata().snapshots.len(), node.get(HINT)), (0, "1".into()));
    for _ in 0..2 {
        node.world.produce(0, &[(0, None, Some("value"))]);
        node.step().unwrap();
        assert_eq!(node.offsets(&node.current()), [0]);
    }
    node.run_for(1_000);
    assert_eq!(node.offsets(&node.current()), [0, 1]);
}

#[test]
fn writer_killed_at_any_request_adds_no_row_twice_even_if_the_request_arrives_late() {
    at_each_request(|mut node, index| {
        fail_request(&node, index, Fault::Delay);
        assert!(try_run(node.writer.step(&node.world.topic(), node.publication)).is_none());
        node.restart();
        node.run_for(15_000);
        node.world.release();
        node.assert_settles();
    });
}

#[test]
fn lost_response_to_any_request_loses_nothing() {
    at_each_request(|mut node, index| {
        fail_request(&node, index, Fault::LoseResponse);
        let result = node.step();
        let (operation, key) = node.world.requests.lock()[index].clone();
        assert!(result.is_ok() || operation != "put" || !key.contains(".metadata.json"));
        node.assert_readable();
        // The read cache remembers a failure for a while.
        node.world.advance(10_000);
        node.assert_settles();
    });
}

#[test]
fn commits_and_cleanup_of_another_writer_at_any_request_keep_live_files() {
    at_each_request(|mut node, index| {
        let (mut other, topic) = (Node::start(&node.world), node.world.topic());
        fail_request(&node, index, Fault::Delay);
        let mut step = Box::pin(node.writer.step(&topic, node.publication));
        assert!(try_run(&mut step).is_none());
        other.step().unwrap();
        other.world.release();
        drop(run(step));
        other.assert_readable();
        other.assert_settles();
    });
}

#[test]
fn hold_that_begins_at_any_request_stops_commits_and_deletions() {
    at_each_request(|mut node, index| {
        let (world, mut indexes) = (Arc::clone(&node.world), 0..);
        *world.hold.lock() = None;
        node.world.set_faults(move |_, _| {
            *world.hold.lock() = (indexes.next() >= Some(index)).then(|| "a hold".to_owned());
            None
        });
        assert_eq!(node.step().and(node.step()).unwrap_err(), TableError::Held("a hold".into()));
        assert!(node.rebuild().is_err() && run(node.writer.drop_table(1, true)).is_err());
        for (operation, key) in &node.world.requests.lock()[index + 1..] {
            assert!(
                *operation != "delete" && !(*operation == "put" && key.contains("/metadata/")),
                "{operation} {key}"
            );
        }
    });
}

#[test]
fn deposed_writer_that_recreates_a_deleted_version_changes_nothing_else() {
    let mut node = busy_node();
    let (mut other, topic) = (Node::start(&node.world), node.world.topic());
    let name = metadata_name(node.metadata().state.version + 1);
    node.world.set_faults(|operation, key| {
        (operation == "put" && key.contains(".metadata.json")).then_some(Fault::Delay)
    });
    let mut step = Box::pin(node.writer.step(&topic, Publication::default()));
    assert!(try_run(&mut step).is_none());
    other.world.set_faults(|_, _| None);
    other.commit_rows(20);
    let (mut names, hint) = (other.names(""), other.get(HINT));
    assert!(names.insert(name.clone()));
    other.world.release();
    assert!(matches!(run(step), Err(TableError::Conflict(_))));
    assert_eq!((other.names(""), other.get(HINT)), (names, hint));
    other.assert_settles();
    assert!(!other.names("").contains(&name));
}

#[test]
fn wrong_hint_of_an_idle_table_is_repaired() {
    let mut node = Node::with_rows(APPEND, 2);
    for hint in ["1", "999", "garbage"] {
        node.put(HINT, hint);
        node.step().unwrap();
        assert_eq!(node.get(HINT), "3");
    }
}

#[test]
fn timestamps_increase_when_the_clock_goes_back() {
    let mut node = Node::with_rows(APPEND, 1);
    node.world.now.lock().wall.0 -= 600_000;
    node.commit_rows(2);
    assert!(node.metadata().snapshots.is_sorted_by(|a, b| a.timestamp_ms < b.timestamp_ms));
}

#[test]
fn lost_or_corrupt_metadata_stops_the_table_until_a_rebuild() {
    let check = |reason: &str, damage: fn(&Node)| {
        let mut node = Node::with_rows(APPEND, 3);
        damage(&node);
        assert_stops(&mut node, reason);
        node.restart();
        assert_stops(&mut node, reason);
        node.rebuild().unwrap();
        node.assert_settles();
    };
    check("version 4 of the table is missing", |node| node.remove(&metadata_name(4)));
    check("version 4 of the table is missing", |node| {
        node.names("metadata/").iter().for_each(|it| node.remove(it));
    });
    check("cannot read metadata/v4", |node| node.put(&metadata_name(4), "{"));
    check("another program", |node| node.put(&metadata_name(5), node.get(&metadata_name(4))));
    check("does not exist", |node| node.remove(name_of(&node.current().manifest_list)));
}

#[test]
fn newer_generation_or_table_format_stops_every_change() {
    let mut node = Node::with_rows(APPEND, 1);
    node.world.topic.lock().generation = 2;
    node.step().unwrap();
    node.world.topic.lock().generation = 1;
    assert_stops(&mut node, "generation 2");
    assert!(node.rebuild().is_err() && run(node.writer.drop_table(1, true)).is_err());

    let json = String::from_utf8(node.get(&metadata_name(3)).into()).unwrap();
    node.put(&metadata_name(3), json.replace(r#""chronik.format":"2""#, r#""chronik.format":"4""#));
    node.world.topic.lock().generation = 2;
    assert_stops(&mut node, "upgrade this node");
    assert!(node.rebuild().is_err() && run(node.writer.drop_table(2, true)).is_err());
}

#[test]
fn changed_layout_pauses_until_a_rebuild_which_keeps_earlier_snapshots() {
    let mut node = Node::with_rows(APPEND, 3);
    node.world.topic.lock().config.layout = UPSERT;
    assert_stops(&mut node, "the topic has iceberg.upsert=true");
    node.rebuild().unwrap();
    let metadata = node.metadata();
    assert_eq!(metadata.specs, [Partitioning::Day, Partitioning::None]);
    assert_eq!(metadata.snapshots.iter().map(|it| node.offsets(it).len()).collect::<Vec<_>>(), [3, 0]);
    node.assert_settles();

    node.world.change_head(0, |head| head.start_offset = 3);
    assert_eq!(
        run(versions::newest(&node.place)).unwrap().unwrap().lost_row_count(&node.world.topic()),
        Ok(3)
    );
}

#[test]
fn table_is_created_after_a_rebuild_that_precedes_it_fails_at_any_request() {
    for was_dropped in [false, true] {
        for index in 0.. {
            let mut node = Node::start(&World::new(1, APPEND));
            if was_dropped {
                node.step().unwrap();
                run(node.writer.drop_table(1, true)).unwrap();
            }
            node.produce();
            fail_request(&node, index, Fault::Refuse);
            let result = node.rebuild();
            node.world.set_faults(|_, _| None);
            node.restart();
            node.assert_settles();
            if result.is_ok() {
                break;
            }
        }
    }
}

#[test]
fn copied_table_is_unchanged_until_a_rebuild_at_its_new_location() {
    let mut node = Node::with_rows(APPEND, 3);
    node.place = Place::new(node.place.store, "s3://copy", TOPIC_ID);
    node.writer = Writer::new(Context { place: node.place.clone(), ..node.world.context() });
    assert_stops(&mut node, "is a copy");
    node.rebuild().unwrap();
    assert!(!format!("{:?}", node.metadata()).contains("s3://bucket"));
    node.assert_settles();
}

#[test]
fn interrupted_drop_can_be_repeated_and_a_later_table_continues_the_versions() {
    let mut node = Node::with_rows(APPEND, 3);
    let uuid = node.metadata().uuid;
    node.world.set_faults(|operation, _| (operation == "delete").then_some(Fault::Refuse));
    assert!(run(node.writer.drop_table(1, true)).is_err());
    assert!(run(versions::newest(&node.place)).unwrap().is_none());
    node.world.set_faults(|_, _| None);
    assert_eq!([(); 2].map(|()| run(node.writer.drop_table(1, true))), [Ok(true), Ok(false)]);
    assert_eq!(node.names(""), [metadata_name(5)].into());

    node.assert_settles();
    assert!(node.metadata().state.version > 5 && node.metadata().uuid != uuid);
    assert_eq!(run(versions::table_ids(&node.place.store)).unwrap(), [TOPIC_ID]);
    assert_eq!([(); 2].map(|()| run(node.writer.drop_table(1, false))), [Ok(true), Ok(false)]);
    assert!(node.names("").is_empty());
}

#[test]
fn writer_that_loses_a_version_to_another_does_not_take_it_for_its_own() {
    let mut node = Node::with_rows(APPEND, 1);
    node.produce();
    let (mut other, topic) = (Node::start(&node.world), node.world.topic());
    node.world.set_faults(|operation, _| (operation == "put").then_some(Fault::Delay));
    let mut step = Box::pin(node.writer.step(&topic, node.publication));
    assert!(try_run(&mut step).is_none());
    other.world.set_faults(|_, _| None);
    other.step().unwrap();
    other.world.release();
    assert_eq!(run(step).unwrap_err(), TableError::Conflict(3));
    node.assert_settles();
}

#[test]
fn table_stays_paused_after_retention_has_passed_the_divergence() {
    let mut node = Node::with_rows(APPEND, 2);
    node.world.topic.lock().generation += 1;
    node.world.change_head(0, |head| head.contents.as_mut().unwrap().end_offset = 1);
    assert!(matches!(node.step(), Err(TableError::Paused(_))));
    node.world.change_head(0, |head| (head.start_offset, head.contents) = (9, None));
    node.restart();
    assert!(matches!(node.step(), Err(TableError::Paused(_))));
    node.rebuild().unwrap();
    node.step().unwrap();
}

#[test]
fn changed_digit_of_an_offset_is_detected() {
    let mut node = Node::with_rows(APPEND, 2);
    let name = metadata_name(node.metadata().state.version);
    let json = String::from_utf8(node.get(&name).to_vec()).unwrap();
    node.put(&name, json.replace(r#"next_offset\":2"#, r#"next_offset\":3"#));
    node.restart();
    assert!(matches!(node.step(), Err(TableError::Unreadable { .. })));
}

#[test]
fn lost_data_file_fails_every_step_until_a_rebuild() {
    let mut node = Node::with_rows(APPEND, 2);
    node.remove(&node.files(&node.current())[0].name);
    node.restart();
    for _ in 0..2 {
        assert!(matches!(node.step(), Err(TableError::Unreadable { .. })));
    }
    node.rebuild().unwrap();
    node.step().unwrap();
    assert_eq!(node.offsets(&node.current()), [0, 1]);
}

//! The checks on clusters that are written down here.

use std::collections::BTreeMap;

use chronik_client::{Address, Node};

use super::{check, check_without};
use crate::disks::NodeDisks;
use crate::layout::{Layout, Partition, Topic};
use crate::overview::Overview;
use crate::snapshot::{Snapshot, TopicSettings};

/// Three voters and the nodes of `here`, with topics as `NAME MIN REPLICAS/IN-SYNC…`; the first in sync leads.
fn cluster(here: &[i32], topics: &[&str]) -> Snapshot {
    let address = |id: &i32| Address { host: format!("node-{id}"), port: 9092 };
    let nodes = here.iter().map(|id| Node { id: *id, address: address(id), rack: None });
    let mut snapshot = Snapshot {
        layout: Layout { nodes: nodes.collect(), controller: Some(1), ..Layout::default() },
        voters: (1..=3).map(|id| (id, here.contains(&id))).collect(),
        disks: here.iter().map(|id| (*id, Ok(NodeDisks::default()))).collect::<BTreeMap<_, _>>(),
        ..Snapshot::default()
    };
    for line in topics {
        let mut words = line.split(' ');
        let (name, min) = (words.next().unwrap(), words.next().unwrap().parse().unwrap());
        let ids = |text: &str| text.split(',').filter_map(|id| id.parse().ok()).collect::<Vec<i32>>();
        let partitions = words.zip(0..).map(|(word, index)| {
            let (replicas, in_sync) = word.split_once('/').unwrap();
            let in_sync = ids(in_sync);
            Partition { index, leader: in_sync.first().copied(), replicas: ids(replicas), in_sync }
        });
        let topic = Topic { is_internal: false, partitions: partitions.collect() };
        snapshot.layout.topics.insert(name.into(), topic);
        let settings = TopicSettings {
            min_in_sync: min,
            is_compacted: false,
            retention_ms: None,
            retention_bytes: None,
        };
        snapshot.settings.insert(name.into(), settings);
    }
    snapshot
}

fn sentences(snapshot: &Snapshot) -> Vec<String> {
    check(snapshot).into_iter().map(|finding| finding.sentence).collect()
}

#[test]
fn a_whole_cluster_is_well() {
    let snapshot = cluster(&[1, 2, 3], &["orders 2 1,2,3/1,2,3 2,3,1/2,3,1"]);
    assert_eq!(sentences(&snapshot), [""; 0]);
    assert_eq!(Overview::of(&snapshot).verdict, "All 3 nodes are ready.");
}

#[test]
fn a_missing_node_and_what_it_takes_along_are_named() {
    let snapshot = cluster(&[1, 3], &["orders 2 1,2,3/1,3", "audit 2 2,1/1", "notes 1 2/"]);
    let wanted = [
        "node 2 is away",
        "notes-0 is offline: no replica that has all records is in service",
        "audit-0 refuses acks=all: 1 of 2 needed replicas in sync",
        "2 partitions have replicas that are not in sync: audit-0, orders-0",
        "2 of 3 voters take part: the next loss stops every change",
        "notes: there is one copy, which goes with its node",
        "audit: min.insync.replicas equals the replicas, so one stopped node stops all writes",
    ];
    assert_eq!(sentences(&snapshot), wanted);
    let overview = Overview::of(&snapshot);
    assert_eq!(overview.verdict, "2 of 3 nodes are ready: node 2 is away. 4 things are wrong.");
    assert!(!overview.is_well);
}

#[test]
fn a_node_may_stop_where_the_others_suffice() {
    let check = |here: &[i32], topics: &[&str], node: i32, wanted: &[&str]| {
        let findings = check_without(&cluster(here, topics), node);
        let sentences: Vec<&str> = findings.iter().map(|finding| finding.sentence.as_str()).collect();
        assert_eq!(sentences, wanted, "{topics:?} without {node}");
    };
    check(&[1, 2, 3], &["orders 2 1,2,3/1,2,3"], 1, &[]);
    // A replica that is behind counts for nothing, and one that would leave may be the one too many.
    check(
        &[1, 2, 3],
        &["orders 2 1,2,3/1,2"],
        1,
        &["orders-0 refuses acks=all: 1 of 2 needed replicas in sync"],
    );
    check(&[1, 2, 3], &["orders 2 1,2,3/1,2"], 3, &[]);
    // One replica is enough where there is only one; it must not stop all the same.
    check(
        &[1, 2, 3],
        &["notes 2 3/3"],
        3,
        &["notes-0 is offline: no replica that has all records is in service"],
    );
    check(
        &[1, 2],
        &["orders 1 1,2/1,2"],
        2,
        &["1 of 3 voters take part, and 2 are needed: nothing can be changed without 2, 3"],
    );
}

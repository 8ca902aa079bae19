//! Tests for quorum recovery after a majority is permanently lost.

use chronik_metadata::QuorumChange::{AddLearner, AddVoter};
use chronik_metadata::SetClusterId;

use super::quorum::change;
use super::*;

/// Three stopped nodes of cluster `one`, with topic 0. Node 0's log also has topic 1, which is uncommitted.
fn survivor() -> Cluster {
    let mut cluster = Cluster::with_leader();
    cluster.submit(0, CommandBatch::new(vec![SetClusterId::new("one").into()]));
    cluster.create(0, 0);
    cluster.pass_ms(200);
    cluster.lost_kinds = vec![MessageKind::AppendResponse];
    cluster.submit(0, topic(1));
    cluster.settle();
    (0..3).for_each(|at| cluster.stop(at));
    cluster.heal();
    cluster
}

fn recover(setting: &str) -> fn(&mut RaftConfig) {
    match setting {
        "one" => |config| config.recovery = "one".parse().ok(),
        "one:2" => |config| config.recovery = "one:2".parse().ok(),
        "one:7" => |config| config.recovery = "one:7".parse().ok(),
        _ => |config| config.recovery = "another".parse().ok(),
    }
}

fn refusal(error: Option<RaftError>) -> String {
    match error {
        Some(RaftError::NotRecovered { reason }) => reason,
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_surviving_node_recovers_with_its_whole_log() {
    let mut cluster = survivor();
    cluster.config = recover("one");
    cluster.start(0).unwrap();
    cluster.pass_ms(9_000);
    assert_eq!(cluster.leaders(), [] as [usize; 0], "it listens");
    cluster.pass_ms(2_000);
    assert_eq!((cluster.leaders(), cluster.node(0).recovery()), (vec![0], 1));
    assert!(cluster.has(0, 0) && cluster.has(0, 1));
    cluster.create(0, 2);
    // Restarting with the same setting does not repeat the recovery.
    cluster.stop(0);
    cluster.start(0).unwrap();
    cluster.settle();
    assert_eq!((cluster.leaders(), cluster.node(0).recovery()), (vec![0], 1));
    assert!(cluster.has(0, 2));
    // A node that returns with its old log causes no election, learns of the recovery, and receives all metadata.
    cluster.config = |_| {};
    cluster.start(1).unwrap();
    let term = cluster.node(0).term();
    cluster.pass_ms(2_000);
    assert_eq!((cluster.leaders(), cluster.node(0).term()), (vec![0], term));
    change(&mut cluster, 0, AddLearner(node(1)));
    assert!(matches!(cluster.stopped[1].take(), Some(RaftError::Superseded)));
    cluster.start(1).unwrap();
    assert_eq!((cluster.node(1).recovery(), cluster.node(1).last_index()), (1, LogIndex(0)));
    cluster.pass_ms(1_000);
    change(&mut cluster, 0, AddVoter(node(1)));
    // A node with an empty disk has nothing to discard.
    let at = cluster.add_node();
    change(&mut cluster, 0, AddLearner(node(at)));
    cluster.create(1, 3);
    for at in [1, at] {
        assert!([0, 1, 2, 3].into_iter().all(|number| cluster.has(at, number)), "node {at}");
        assert_eq!(cluster.node(at).recovery(), 1);
    }
}

#[test]
fn a_corrupt_recovery_number_costs_no_other_node_its_log() {
    let mut cluster = Cluster::with_leader();
    cluster.create(0, 0);
    cluster.stop(2);
    cluster.disks[2].replace_file(&Path::new(DIR).join("recovery"), b"2").unwrap();
    cluster.start(2).unwrap();
    cluster.pass_ms(5_000);
    assert!(cluster.stopped.iter().all(Option::is_none), "{:?}", cluster.stopped);
    cluster.create(0, 1);
    assert!(cluster.has(1, 0) && cluster.has(1, 1));
}

#[test]
fn a_recovery_ends_a_rejoin() {
    let mut cluster = survivor();
    cluster.disks[0].replace_file(&Path::new(DIR).join("rejoining"), b"99").unwrap();
    cluster.config = recover("one");
    cluster.start(0).unwrap();
    cluster.pass_ms(11_000);
    assert_eq!((cluster.leaders(), cluster.node(0).is_rejoining()), (vec![0], false));
}

#[test]
fn recovery_is_refused_while_other_nodes_may_have_more_metadata() {
    let mut cluster = survivor();
    for (setting, reason) in [("another", "belongs to one"), ("one:7", "the next recovery is one")] {
        cluster.config = recover(setting);
        let error = refusal(cluster.start(0).err());
        assert!(error.contains(reason), "{error}");
    }
    cluster.config = |_| {};
    cluster.start(0).unwrap();
    cluster.config = recover("one");
    // Node 0 has one more entry, and node 1's vote does not reach it.
    cluster.start(1).unwrap();
    cluster.cut.insert((1, 0));
    cluster.pass_ms(9_000);
    assert!(refusal(cluster.stopped[1].take()).contains("node 0 has more metadata"));
    cluster.heal();
    cluster.config = |_| {};
    cluster.start(2).unwrap();
    cluster.pass_ms(3_000);
    cluster.config = recover("one");
    cluster.start(1).unwrap();
    cluster.pass_ms(3_000);
    assert!(refusal(cluster.stopped[1].take()).contains("a majority is available"));
}

/// The node crashes after each possible number of disk operations.
#[test]
fn a_recovery_interrupted_by_a_crash_completes_or_restarts() {
    for operation_count in 0..25 {
        let mut cluster = survivor();
        cluster.config = recover("one");
        cluster.start(0).unwrap();
        cluster.pass_ms(9_900);
        let disk = cluster.disks[0].clone();
        disk.stop_after(operation_count);
        cluster.pass_ms(1_000);
        cluster.stop(0);
        disk.crash(chronik_disk::Crash::PowerLoss { seed: operation_count });
        cluster.start(0).unwrap_or_else(|error| panic!("{operation_count}: {error:?}"));
        cluster.pass_ms(11_000);
        assert_eq!((cluster.leaders(), cluster.node(0).recovery()), (vec![0], 1), "{operation_count}");
        assert!(cluster.has(0, 0) && cluster.has(0, 1), "{operation_count}");
        // The same holds for a node that drops its obsolete metadata.
        cluster.config = |_| {};
        cluster.start(1).unwrap();
        change(&mut cluster, 0, AddLearner(node(1)));
        assert!(matches!(cluster.stopped[1].take(), Some(RaftError::Superseded)));
        let disk = cluster.disks[1].clone();
        disk.stop_after(operation_count);
        drop(cluster.start(1));
        cluster.stop(1);
        disk.crash(chronik_disk::Crash::PowerLoss { seed: operation_count });
        cluster.start(1).unwrap_or_else(|error| panic!("{operation_count}: {error:?}"));
        assert_eq!((cluster.node(1).recovery(), cluster.node(1).last_index()), (1, LogIndex(0)));
    }
}

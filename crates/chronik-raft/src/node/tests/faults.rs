//! Tests for full disks, foreign data directories and newer nodes.

use super::*;
use chronik_metadata::{FORMAT_VERSION_MAX, SetClusterId};
use prost::Message as _;
use raft::eraftpb::{Message, MessageType};

#[test]
fn a_leader_with_a_full_disk_rejects_proposals_and_is_replaced() {
    let mut cluster = Cluster::with_leader();
    cluster.create(0, 0);
    cluster.disks[0].disable_reservations();
    cluster.disks[0].set_capacity_bytes(Some(cluster.disks[0].used_bytes() + 20));
    let stuck = cluster.submit(0, topic(1));
    cluster.settle();
    let refused = cluster.submit(0, topic(2)).lock().take();
    assert!(matches!(refused, Some(Err(ProposeError::DiskFull))), "{refused:?}");
    assert!(cluster.has(0, 0), "reads still work");
    // It neither leads nor votes while it cannot write. The other two nodes form a majority.
    cluster.pass_ms(1_500);
    assert_eq!(cluster.leaders().last(), Some(&1));
    let elsewhere = cluster.submit(2, topic(3));
    cluster.pass_ms(500);
    elsewhere.lock().take().expect("it has completed").unwrap();
    assert!(!cluster.has(0, 3));
    cluster.disks[0].set_capacity_bytes(None);
    cluster.pass_ms(1_500);
    assert_eq!(cluster.leaders(), [1]);
    assert!((0..3).all(|at| cluster.has(at, 3)));
    stuck.lock().take().expect("it has completed").unwrap();
    assert!((0..3).all(|at| cluster.has(at, 1) && !cluster.has(at, 2)));
}

#[test]
fn a_stalled_node_has_no_deadline_before_its_next_tick() {
    let mut cluster = Cluster::with_leader();
    cluster.disks[1].disable_reservations();
    cluster.disks[1].set_capacity_bytes(Some(cluster.disks[1].used_bytes()));
    let stuck = cluster.submit(1, topic(1));
    // Long enough for a retry to be overdue, which must wait while nothing can be written.
    cluster.pass_ms(1_500);
    assert!(cluster.node(1).is_stalled());
    assert_eq!(cluster.node(1).next_deadline(), None);
    cluster.disks[1].set_capacity_bytes(None);
    cluster.pass_ms(1_500);
    stuck.lock().take().expect("it has completed").unwrap();
}

#[test]
fn a_follower_with_a_full_disk_does_not_vote() {
    let mut cluster = Cluster::with_leader();
    cluster.disks[1].disable_reservations();
    cluster.disks[1].set_capacity_bytes(Some(cluster.disks[1].used_bytes()));
    cluster.stop(0);
    cluster.delivered.clear();
    cluster.pass_ms(4_000);
    assert_eq!(cluster.leaders(), [] as [usize; 0], "no candidate gets a second vote");
    let votes =
        cluster.delivered.iter().filter(|(from, _, kind)| *from == 1 && *kind == MessageKind::VoteResponse);
    assert_eq!(votes.count(), 0);
    cluster.disks[1].set_capacity_bytes(None);
    cluster.pass_ms(3_000);
    assert_eq!(cluster.leaders().len(), 1);
}

/// Freeing disk space depends on the metadata, so a node with a full disk must still follow the log.
#[test]
fn a_node_whose_disk_is_full_starts_votes_and_follows() {
    let mut cluster = Cluster::with_leader();
    for disk in &cluster.disks {
        disk.set_capacity_bytes(Some(disk.used_bytes()));
    }
    for at in 0..3 {
        cluster.stop(at);
    }
    for at in 0..3 {
        cluster.start(at).unwrap();
    }
    cluster.pass_ms(2_000);
    let leader = cluster.leaders()[0];
    for number in 0..200 {
        cluster.create(leader, number);
    }
    assert!((0..3).all(|at| cluster.has(at, 199) && !cluster.node(at).is_stalled()));
}

/// The snapshot that it receives is written while the disk is already full.
#[test]
fn a_node_far_behind_whose_disk_is_full_takes_a_snapshot() {
    let mut cluster = Cluster::with_config(|config| {
        config.snapshot_entries_max = 2;
        config.retained_entries_max = 0;
    })
    .elect_first();
    cluster.stop(2);
    for number in 0..100 {
        cluster.create(0, number);
    }
    cluster.disks[2].set_capacity_bytes(Some(cluster.disks[2].used_bytes()));
    cluster.start(2).unwrap();
    cluster.pass_ms(2_000);
    assert!(cluster.has(2, 99));
    cluster.create(0, 100);
    assert!(cluster.has(2, 100), "it keeps following the log");
}

#[test]
fn a_directory_with_a_different_peer_list_is_rejected() {
    let mut cluster = Cluster::with_leader();
    cluster.stop(1);
    cluster.config = |config| config.voters.push(NodeId(7));
    let error = cluster.start(1).unwrap_err();
    let RaftError::Store(error @ StoreError::OtherVoters { .. }) = error else { panic!("{error}") };
    let text = error.to_string();
    assert!(
        text.contains("created for a cluster of nodes [NodeId(0)") || text.contains("of nodes [0, 1, 2]"),
        "{text}"
    );
    cluster.config = |config| config.voters.reverse();
    cluster.start(1).expect("the order does not matter");
}

#[test]
fn a_directory_remembers_its_cluster_and_refuses_another() {
    let mut cluster = Cluster::with_config(|config| {
        config.snapshot_entries_max = 2;
        config.retained_entries_max = 0;
    })
    .elect_first();
    assert_eq!(cluster.node(1).cluster_id(), None);
    cluster.submit(2, CommandBatch::new(vec![SetClusterId::new("one").into()]));
    cluster.settle();
    for at in 0..3 {
        cluster.stop(at);
        cluster.start(at).unwrap();
        assert_eq!(
            cluster.node(at).cluster_id().map(AsRef::as_ref),
            Some("one"),
            "before it receives any message"
        );
    }
    // Once the cluster exists, the log defines the voters and the peer list is ignored.
    let config = std::mem::replace(&mut cluster.config, |config| config.voters.push(NodeId(7)));
    cluster.stop(1);
    cluster.start(1).unwrap();
    cluster.config = config;
    // Node 2 gets the disk of another cluster's node 2.
    let mut other = Cluster::with_leader();
    other.submit(0, CommandBatch::new(vec![SetClusterId::new("two").into()]));
    other.settle();
    other.stop(2);
    cluster.stop(2);
    cluster.disks[2] = other.disks[2].clone();
    cluster.pass_ms(1_000);
    for number in 0..6 {
        cluster.create(0, number);
    }
    cluster.start(2).unwrap();
    cluster.pass_ms(3_000);
    match &cluster.stopped[2] {
        Some(RaftError::OtherCluster { own, found, .. }) => {
            assert_eq!((&own[..], &found[..]), ("two", "one"));
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn nodes_stop_at_a_newer_format_and_report_its_version() {
    let mut cluster = Cluster::with_leader();
    // Simulate a newer leader that writes a format which this build does not support.
    let mut batch = topic(1);
    batch.format_version = FORMAT_VERSION_MAX + 1;
    cluster.node_mut(0).raw.propose(Vec::new(), batch.encode_to_vec()).unwrap();
    cluster.settle();
    for stopped in &cluster.stopped[..3] {
        let Some(RaftError::Apply(error)) = stopped else { panic!("{stopped:?}") };
        let text = error.to_string();
        let version = format!("format version {}", FORMAT_VERSION_MAX + 1);
        assert!(text.contains(&version) && text.contains("upgrade this node"), "{text}");
    }
}

#[test]
fn a_newer_snapshot_stops_the_node_and_loses_nothing() {
    let mut cluster = Cluster::with_leader();
    cluster.create(0, 1);
    let mut image = cluster.node(0).image().encode_snapshot();
    image[11] = 9;
    let mut message = Message { to: 3, from: 1, term: 1, ..Message::default() };
    message.set_msg_type(MessageType::MsgSnapshot);
    let snapshot = message.mut_snapshot();
    snapshot.data = image.into();
    let metadata = snapshot.mut_metadata();
    (metadata.index, metadata.term) = (100, 1);
    metadata.set_conf_state(cluster.node(0).conf_state.clone());
    let now = cluster.now;
    cluster.node_mut(2).step(now, node(0), Frame::raft(message).encode()).unwrap();
    cluster.turn(2);
    let Some(RaftError::Snapshot(error)) = &cluster.stopped[2] else { panic!("{:?}", cluster.stopped[2]) };
    assert!(error.to_string().contains("version 9") && error.to_string().contains("upgrade"), "{error}");
    cluster.start(2).unwrap();
    cluster.pass_ms(1_000);
    assert!(cluster.has(2, 1));
}

#[test]
fn a_standalone_node_raises_the_format_before_its_broker_registers() {
    let mut cluster = Cluster::with_config(|config| {
        *config = RaftConfig::new(config.node_id, vec![config.node_id], config.incarnation);
    });
    cluster.pass_ms(1_000);
    assert_eq!(cluster.node(0).image.format_version(), FORMAT_VERSION_MAX);
}

#[test]
fn a_batch_may_use_the_format_that_it_has_raised() {
    let mut cluster = Cluster::with_leader();
    let raise = || chronik_metadata::SetFormatVersion::new(FORMAT_VERSION_MAX).into();
    let newer = || chronik_metadata::SetSafeMinIsr { is_enabled: true }.into();
    for (commands, is_accepted) in [(vec![newer(), raise()], false), (vec![raise(), newer()], true)] {
        let outcome = cluster.submit(1, CommandBatch::new(commands));
        cluster.pass_ms(500);
        assert_eq!(outcome.lock().take().expect("it has completed").is_ok(), is_accepted);
        assert_eq!(cluster.node(0).image.has_safe_min_isr(), is_accepted);
    }
}

#[test]
fn the_format_rises_only_by_a_proposal_and_stops_nodes_that_lack_it() {
    let mut cluster = Cluster::with_leader();
    for at in 0..3 {
        cluster.register(at, 10 + at as u128, true);
    }
    cluster.pass_ms(70_000);
    assert_eq!(cluster.node(0).image.format_version(), 1);
    let (now, newer) = (cluster.now, FORMAT_VERSION_MAX + 1);
    let batch = CommandBatch::new(vec![chronik_metadata::SetFormatVersion::new(newer).into()]);
    cluster.node_mut(0).propose(now, batch, None, Box::new(drop));
    cluster.pass_ms(1_000);
    for stopped in &cluster.stopped {
        let Some(RaftError::Apply(error)) = stopped else { panic!("{stopped:?}") };
        assert!(error.to_string().contains(&format!("format version {newer}")), "{error}");
    }
}

#[test]
fn any_damage_to_a_snapshot_file_names_the_remedy() {
    let mut cluster = Cluster::with_config(|config| config.snapshot_entries_max = 2).elect_first();
    (1..8).for_each(|number| drop(cluster.create(0, number)));
    cluster.stop(1);
    let disk = cluster.disks[1].clone();
    let files = disk.read_dir(Path::new(DIR)).unwrap();
    let file = files.iter().rfind(|it| it.name.starts_with("snapshot-")).unwrap();
    let path = Path::new(DIR).join(&file.name);
    let mut assert_remedy = || {
        let error = cluster.start(1).unwrap_err();
        assert!(matches!(error, RaftError::Store(StoreError::Damaged { .. })), "{error}");
    };
    for position in 0..file.len_bytes {
        disk.corrupt(&path, position, 0x20).unwrap();
        assert_remedy();
        disk.corrupt(&path, position, 0x20).unwrap();
    }
    disk.remove_file(&path).unwrap();
    assert_remedy();
}

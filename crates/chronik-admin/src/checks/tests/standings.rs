//! Tests of the checks and plans that depend on standings and racks.

use super::*;
use crate::standings::{Handover, NodeStanding};

/// Gives the nodes, from 1, the normal standing and one letter of `racks` each.
fn with_racks(mut snapshot: Snapshot, racks: &str) -> Snapshot {
    let node = |rack: char| NodeStanding {
        standing: "normal".to_owned(),
        rack: Some(rack.to_string()),
        ..NodeStanding::default()
    };
    snapshot.ranking.nodes = (1..).zip(racks.chars().map(node)).collect();
    snapshot
}

fn set_standing(snapshot: &mut Snapshot, node: i32, standing: &str) {
    let node = snapshot.ranking.nodes.entry(node).or_default();
    (node.standing, node.is_demoted) = (standing.to_owned(), standing == "demoted");
}

fn prefer(snapshot: &mut Snapshot, racks: &str) {
    snapshot.ranking.racks.insert("orders".into(), racks.split(',').map(str::to_owned).collect());
}

fn levels(findings: Vec<Finding>) -> Vec<(Level, String)> {
    findings.into_iter().map(|finding| (finding.level, finding.sentence)).collect()
}

#[test]
fn demoted_node_is_a_note_and_the_cluster_is_well() {
    let mut snapshot = cluster(&[1, 2, 3], &[]);
    set_standing(&mut snapshot, 3, "demoted");
    let overview = Overview::new(&snapshot);
    assert_eq!((overview.is_well, &*overview.verdict), (true, "All 3 nodes are ready."));
    let wanted = "node 3 is demoted: it leads only if no better replica is in sync";
    assert_eq!(levels(overview.findings), [(Level::Note, wanted.to_owned())]);
}

#[test]
fn impairment_is_reported_also_if_it_is_not_enforced() {
    for (standing, level) in
        [("degraded", Level::Error), ("unstable", Level::Warning), ("normal", Level::Warning)]
    {
        let mut snapshot = cluster(&[1, 2, 3], &[]);
        set_standing(&mut snapshot, 3, standing);
        snapshot.ranking.nodes.get_mut(&3).unwrap().impairment = Some("the evidence".to_owned());
        assert_eq!(levels(check(&snapshot)), [(level, "the evidence".to_owned())], "{standing}");
    }
}

#[test]
fn rack_that_the_quorum_depends_on_is_reported() {
    let run = |racks: &str, voter_count: i32| {
        let mut snapshot = with_racks(Snapshot::default(), racks);
        snapshot.assessment.quorum.voters = (1..=voter_count).map(|id| (id, true)).collect();
        messages(quorum::check_racks(&snapshot))
    };
    assert_eq!(run("aaabbbccc", 5), ["rack a has 3 of 5 voters, so its failure loses the metadata quorum"]);
    assert_eq!(run("ab", 2), ["rack a has 1 of 2 voters, so its failure loses the metadata quorum"]);
    for (racks, voter_count) in [("aabbc", 5), ("abc", 3), ("aaa", 3), ("", 3), ("ab", 0)] {
        assert_eq!(run(racks, voter_count), [""; 0], "{racks}");
    }
    let mut dedicated = with_racks(Snapshot::default(), "ab");
    dedicated.assessment.quorum.voters = [(3, true)].into();
    set_standing(&mut dedicated, 3, "normal");
    assert!(quorum::check_racks(&dedicated).unwrap().sentence.ends_with("voters without a rack: 3"));
    // Kafka has no standings.
    let mut kafka = cluster(&[1, 2, 3], &[]);
    for (node, rack) in kafka.layout.nodes.iter_mut().zip(["a", "b", "b"]) {
        node.rack = Some(rack.to_owned());
    }
    assert!(quorum::check_racks(&kafka).unwrap().sentence.starts_with("rack b has 2 of 3 voters"));
}

#[test]
fn preferred_rack_without_a_replica_or_a_node_is_reported() {
    let mut snapshot = with_racks(cluster(&[1, 2, 3], &["orders 1 1,2/1,2 2,3/2,3"]), "abc");
    prefer(&mut snapshot, "a,b,x");
    let wanted = [
        (
            Level::Note,
            "leader.racks prefers rack a, which has no replica of 1 partition: orders-1".to_owned(),
        ),
        (Level::Warning, "leader.racks of orders prefers rack x, but no node is in that rack".to_owned()),
    ];
    assert_eq!(levels(balance::check(&snapshot)), wanted);
}

#[test]
fn leaders_that_the_ranking_concentrates_are_not_an_imbalance() {
    let topic = format!("orders 1{}", " 1,2,3/1,2,3 2,3,1/1,2,3 3,1,2/1,2,3".repeat(4));
    let snapshot = with_racks(cluster(&[1, 2, 3], &[&topic]), "abc");
    let findings = balance::check(&snapshot);
    assert_eq!(findings[0].sentence, "node 1 leads 12 partitions; an even share is 4");
    assert_eq!(findings[1].advice.as_deref(), Some("chronik leader elect orders"));
    let mut pinned = snapshot.clone();
    prefer(&mut pinned, "a");
    assert_eq!(balance::check(&pinned), []);
    let mut demoted = snapshot;
    set_standing(&mut demoted, 3, "demoted");
    assert_eq!(balance::check(&demoted).len(), 2, "node 2 could lead half of them");
    set_standing(&mut demoted, 2, "unstable");
    assert_eq!(balance::check(&demoted), []);
}

#[test]
fn topic_with_uneven_leaders_and_even_replicas_is_reported() {
    let run = |leaders: [i32; 12]| {
        let partitions = leaders.iter().map(|leader| {
            let group = if *leader <= 3 { [1, 2, 3] } else { [4, 5, 6] };
            let others = group.iter().filter(|node| *node != leader).map(ToString::to_string);
            let list = [leader.to_string()].into_iter().chain(others).collect::<Vec<_>>().join(",");
            format!("{list}/{list}")
        });
        let topic = format!("orders 1 {}", partitions.collect::<Vec<_>>().join(" "));
        messages(balance::check(&cluster(&[1, 2, 3, 4, 5, 6], &[&topic])))
    };
    assert_eq!(
        run([1, 1, 2, 2, 3, 3, 4, 4, 4, 4, 4, 4]),
        ["node 4 leads 6 of the 12 partitions of orders; an even share is 2"]
    );
    assert_eq!(run([1, 1, 2, 2, 3, 3, 4, 4, 4, 4, 5, 6]), [""; 0]);
}

#[test]
fn preferred_leader_follows_standing_then_rack_then_order() {
    let run = |partition: &str, standing: &str, racks: Option<&str>| {
        let mut snapshot = with_racks(cluster(&[1, 2, 3], &[&format!("orders 1 {partition}")]), "abc");
        set_standing(&mut snapshot, 1, standing);
        if let Some(racks) = racks {
            prefer(&mut snapshot, racks);
        }
        snapshot.ranking.preferred_successor("orders", snapshot.layout.partition(&orders(0)).unwrap())
    };
    assert_eq!(run("1,2,3/1,2,3", "normal", None), None);
    assert_eq!(run("1,2,3/2,1,3", "settling", None), Some(1));
    assert_eq!(run("1,2,3/3,2", "normal", None), Some(1), "it is preferred although it is out of sync");
    assert_eq!(run("1,2,3/3,1,2", "demoted", None), None, "nodes 2 and 3 rank equally");
    assert_eq!(run("1,2,3/1,3", "demoted", None), Some(3));
    assert_eq!(run("1,2,3/1,2,3", "normal", Some("c,b")), Some(3));
    assert_eq!(run("1,2,3/1,2", "normal", Some("c,b")), Some(2));
    assert_eq!(run("1,2,3/2,1,3", "demoted", Some("a,b")), None);
}

#[test]
fn handover_lists_the_leaderships_that_stay() {
    let mut snapshot = cluster(&[1, 2, 3], &["orders 1 1,2/1,2 1/1 1,2/1 1,3/1,3 2,1/2,1"]);
    set_standing(&mut snapshot, 3, "demoted");
    let plan = |voters: &[i32]| Handover::new(&snapshot.layout, &snapshot.ranking, 1, voters.iter().copied());
    let wanted = [
        "node 1 keeps leading 1 partition, because no in-sync replica has a better standing: orders-3",
        "node 1 keeps leading 1 partition, because no other replica exists: orders-1",
        "node 1 keeps leading 1 partition, because no other replica is in sync: orders-2",
    ];
    assert_eq!(plan(&[]).describe_staying(1), wanted);
    assert_eq!(plan(&[]).moving_count, 1);
    assert_eq!([plan(&[1, 2]).moves_controller, plan(&[1, 3]).moves_controller], [true, false]);
}

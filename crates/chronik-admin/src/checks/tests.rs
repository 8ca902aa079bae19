//! Tests of the checks against synthetic snapshots.

use std::collections::BTreeMap;

use chronik_client::{Address, Node};
use chronik_protocol::messages::DescribeHealthResponse;
use chronik_types::TopicPartition;
use chronik_types::log_event::RebalanceCause;

use super::*;
use crate::assessment::{Assessment, Report};
use crate::disks::NodeDisks;
use crate::events::{Event, EventKind};
use crate::groups::{Group, Member, Topology};
use crate::layout::{Layout, Partition, Topic};
use crate::offsets::{OffsetAndTimestamp, Offsets};
use crate::overview::Overview;
use crate::quorum::Quorum;
use crate::snapshot::{Retention, Snapshot, TopicSettings};

mod assessment;
mod falling_behind;
mod remote;
mod standings;

fn healthy() -> DescribeHealthResponse {
    DescribeHealthResponse {
        is_confirmed: true,
        has_quorum_lease: true,
        voters: vec![1, 2, 3],
        ..Default::default()
    }
}

/// Builds a cluster with three voters and the given active nodes. Each topic is `NAME MIN_ISR REPLICAS/ISR…`; the first
/// in-sync replica is the leader.
fn cluster(active: &[i32], topics: &[&str]) -> Snapshot {
    let address = |id: &i32| Address { host: format!("node-{id}"), port: 9092 };
    let nodes = active.iter().map(|id| Node { id: *id, address: address(id), rack: None });
    let mut snapshot = Snapshot {
        layout: Layout { nodes: nodes.collect(), controller: Some(1), ..Layout::default() },
        assessment: Assessment {
            reports: active.iter().map(|id| (*id, Report::Health(healthy()))).collect(),
            quorum: Quorum {
                leader: active.first().copied(),
                voters: (1..=3).map(|id| (id, active.contains(&id))).collect(),
                ..Quorum::default()
            },
            ..Assessment::default()
        },
        disks: active.iter().map(|id| (*id, Ok(NodeDisks::default()))).collect::<BTreeMap<_, _>>(),
        ..Snapshot::default()
    };
    for line in topics {
        let mut words = line.split(' ');
        let (name, min) = (words.next().unwrap(), words.next().unwrap().parse().unwrap());
        let ids = |text: &str| text.split(',').filter_map(|id| id.parse().ok()).collect::<Vec<i32>>();
        let partitions = words.zip(0..).map(|(word, index)| {
            let (replicas, in_sync) = word.split_once('/').unwrap();
            let in_sync = ids(in_sync);
            Partition {
                index,
                leader: in_sync.first().copied(),
                replicas: ids(replicas),
                in_sync,
                offline: Vec::new(),
            }
        });
        let topic = Topic { is_internal: false, partitions: partitions.collect() };
        snapshot.layout.topics.insert(name.into(), topic);
        let settings = TopicSettings {
            min_in_sync: min,
            is_compacted: false,
            retention_ms: None,
            retention_bytes: None,
            local_retention: None,
        };
        snapshot.settings.insert(name.into(), settings);
    }
    snapshot
}

fn sentences(snapshot: &Snapshot) -> Vec<String> {
    check(snapshot).into_iter().map(|finding| finding.sentence).collect()
}

#[test]
fn healthy_cluster_has_no_findings() {
    let snapshot = cluster(&[1, 2, 3], &["orders 2 1,2,3/1,2,3 2,3,1/2,3,1"]);
    assert_eq!(sentences(&snapshot), [""; 0]);
    assert_eq!(Overview::new(&snapshot).verdict, "All 3 nodes are ready.");
}

#[test]
fn voter_that_has_never_started_is_offline() {
    let mut snapshot = cluster(&[1, 2], &[]);
    let overview = Overview::new(&snapshot);
    assert_eq!(overview.verdict, "2 of 3 nodes are ready: node 3 is offline. 1 error found.");
    assert!(!overview.is_well);
    snapshot.assessment.reports.clear();
    assert!(snapshot.offline_nodes().is_empty(), "in Kafka, it may be a controller that has run");
}

#[test]
fn offline_node_and_its_effects_are_reported() {
    let snapshot = cluster(&[1, 3], &["orders 2 1,2,3/1,3", "audit 2 2,1/1", "notes 1 2/"]);
    let wanted = [
        "node 2 is offline",
        "notes-0 is offline: no in-sync replica is available",
        "audit-0 rejects acks=all: 1 of 2 required replicas in sync",
        "2 partitions are under-replicated: audit-0, orders-0",
        "2 of 3 voters are active: losing another blocks all metadata changes",
        "notes: the replication factor is 1, so losing a node loses data",
        "audit: min.insync.replicas is not below the replication factor, so one stopped node blocks writes",
    ];
    assert_eq!(sentences(&snapshot), wanted);
    let overview = Overview::new(&snapshot);
    assert_eq!(overview.verdict, "2 of 3 nodes are ready: node 2 is offline. 4 errors found.");
    assert!(!overview.is_well);
}

#[test]
fn stray_directory_is_a_warning_that_names_it() {
    let mut snapshot = cluster(&[1, 2, 3], &["orders 2 1,2,3/1,2,3"]);
    let path = "/data/orders-0.00ff-stray".to_owned();
    snapshot.stray_directories = vec![crate::StrayDirectory { node: 2, path, size_bytes: 1 }];
    let wanted = "node 2 has records that belong to none of its replicas: /data/orders-0.00ff-stray";
    assert_eq!(sentences(&snapshot), [wanted]);
    assert!(Overview::new(&snapshot).is_well);
}

#[test]
fn missing_log_of_the_last_in_sync_replica_is_named_with_both_remedies() {
    let mut snapshot = cluster(&[1, 2, 3], &["orders 2 1,2,3/"]);
    assert_eq!(sentences(&snapshot), ["orders-0 is offline: the log of its last in-sync replica is missing"]);
    let partition = &mut snapshot.layout.topics.get_mut("orders").unwrap().partitions[0];
    (partition.in_sync, partition.offline) = (vec![1], vec![1]);
    let finding = check(&snapshot).remove(0);
    assert!(finding.level == Level::Error && finding.sentence.ends_with("is missing on node 1"));
    assert!(finding.advice.unwrap().ends_with("chronik leader elect orders -p 0 --unclean"));
    snapshot.layout.nodes.remove(0);
    assert!(
        sentences(&snapshot).contains(&"orders-0 is offline: no in-sync replica is available".to_owned())
    );
}

#[test]
fn election_that_waits_for_logs_is_named() {
    let mut snapshot = cluster(&[1, 2, 3], &["orders 2 1,2,3/"]);
    snapshot.layout.topics.get_mut("orders").unwrap().partitions[0].in_sync = vec![1];
    assert_eq!(sentences(&snapshot), ["orders-0 is offline until its election ends"]);
}

#[test]
fn node_whose_only_directory_has_failed_is_not_ready() {
    let mut snapshot = cluster(&[1, 2, 3], &[]);
    let dirs = vec![crate::LogDirUsage { is_offline: true, ..crate::LogDirUsage::default() }];
    snapshot
        .disks
        .insert(2, Ok(NodeDisks { failed: vec!["/data".to_owned()], dirs, ..NodeDisks::default() }));
    assert_eq!(Overview::new(&snapshot).verdict, "2 of 3 nodes are ready: node 2 is faulty. 1 error found.");
}

#[test]
fn node_is_safe_to_stop_only_if_the_others_suffice() {
    let check = |active: &[i32], topics: &[&str], node: i32, wanted: &[&str]| {
        let findings = check_without(&cluster(active, topics), node);
        let sentences: Vec<&str> = findings.iter().map(|finding| finding.sentence.as_str()).collect();
        assert_eq!(sentences, wanted, "{topics:?} without {node}");
    };
    check(&[1, 2, 3], &["orders 2 1,2,3/1,2,3"], 1, &[]);
    // Node 3 is out of sync, so it can stop, but the in-sync node 1 cannot.
    check(
        &[1, 2, 3],
        &["orders 2 1,2,3/1,2"],
        1,
        &["orders-0 rejects acks=all: 1 of 2 required replicas in sync"],
    );
    check(&[1, 2, 3], &["orders 2 1,2,3/1,2"], 3, &[]);
    // With a replication factor of 1, one replica satisfies `min.insync.replicas`, but its node must not stop.
    check(&[1, 2, 3], &["notes 2 3/3"], 3, &["notes-0 is offline: no in-sync replica is available"]);
    check(
        &[1, 2],
        &["orders 1 1,2/1,2"],
        2,
        &["1 of 3 voters are active, but 2 are required: metadata changes are blocked; offline voters: 2, 3"],
    );
}

fn messages(findings: impl IntoIterator<Item = Finding>) -> Vec<String> {
    findings.into_iter().map(|finding| finding.sentence).collect()
}

fn orders(partition: i32) -> TopicPartition {
    TopicPartition::new("orders", partition)
}

fn offsets(offset: i64, timestamp: i64) -> Offsets {
    Offsets::from([(orders(0), OffsetAndTimestamp { offset, timestamp: TimestampMs(timestamp) })])
}

/// Builds the disk of node 1, with its free space and the sizes of the partitions of `orders` in MB.
fn disk(free_mb: u64, sizes_mb: &[u64]) -> BTreeMap<i32, Result<NodeDisks, String>> {
    let partitions = (0..).map(orders).zip(sizes_mb.iter().map(|mb| mb * 1_000_000)).collect();
    BTreeMap::from([(
        1,
        Ok(NodeDisks { free_bytes: Some(free_mb * 1_000_000), partitions, ..NodeDisks::default() }),
    )])
}

#[test]
fn node_with_a_full_disk_is_not_ready() {
    let mut snapshot = cluster(&[1, 2, 3], &[]);
    snapshot.disks.extend(disk(0, &[]));
    assert_eq!(
        sentences(&snapshot),
        ["the disk of node 1 is full: the node rejects writes until space is freed"]
    );
    assert_eq!(Overview::new(&snapshot).verdict, "2 of 3 nodes are ready: node 1 is full. 1 error found.");
}

#[test]
fn disk_forecast_counts_only_log_growth_within_retention() {
    let mut snapshot = Snapshot { disks: disk(90_000, &[100]), ..cluster(&[1], &["orders 1 1/1"]) };
    let run = |snapshot: &Snapshot, disks| {
        messages(run_sample_checks(
            snapshot,
            &SecondSample { disks, elapsed_ms: 5_000, ..SecondSample::default() },
        ))
    };
    let wanted = "the disk of node 1 will be full within 9 h at the current rate; orders is growing fastest";
    assert_eq!(run(&snapshot, disk(90_000, &[115])), [wanted]);
    assert_eq!(run(&snapshot, disk(1_000, &[100])), [""; 0], "another program used the space");
    snapshot.settings.get_mut("orders").unwrap().retention_ms = Some(3_600_000);
    assert_eq!(run(&snapshot, disk(90_000, &[115])), [""; 0], "retention limits the growth");
    let settings = snapshot.settings.get_mut("orders").unwrap();
    settings.local_retention = Some(Retention { ms: settings.retention_ms.take(), bytes: None });
    assert_eq!(run(&snapshot, disk(90_000, &[115])), [""; 0], "local retention limits the growth");
}

#[test]
fn records_that_expire_on_arrival_are_reported() {
    let mut snapshot = Snapshot { ends: offsets(0, 0), ..cluster(&[1], &["orders 1 1/1"]) };
    snapshot.settings.get_mut("orders").unwrap().retention_ms = Some(1_000);
    let run = |newest| {
        let (ends, began) = (offsets(1, 0), TimestampMs(9_000_000));
        messages(run_sample_checks(
            &snapshot,
            &SecondSample { ends, newest, began, elapsed_ms: 5_000, ..SecondSample::default() },
        ))
    };
    assert_eq!(run(offsets(0, 9_000_001)), [""; 0]);
    assert_eq!(
        run(offsets(0, 1_800_000)),
        [
            "orders: records are 2 hours old on arrival and expire immediately, because retention.ms is 1 second"
        ]
    );
}

#[test]
fn retention_bytes_applies_per_partition() {
    let mut snapshot = Snapshot { disks: disk(5_000, &[]), ..cluster(&[1], &["orders 1 1/1 1/1"]) };
    for (limit, count) in [(2_000_000_000, 0), (3_000_000_000, 1)] {
        snapshot.settings.get_mut("orders").unwrap().retention_bytes = Some(limit);
        assert_eq!(retention::check_disk_space(&snapshot).len(), count);
    }
}

#[test]
fn only_local_retention_of_a_tiered_topic_needs_disk_space() {
    let mut snapshot = Snapshot { disks: disk(5_000, &[]), ..cluster(&[1], &["orders 1 1/1 1/1"]) };
    let total = Some(900_000_000_000);
    let mut run = |ms, bytes| {
        let settings = snapshot.settings.get_mut("orders").unwrap();
        (settings.retention_bytes, settings.local_retention) = (total, Some(Retention { ms, bytes }));
        messages(retention::check_disk_space(&snapshot))
    };
    assert_eq!(run(None, Some(2_000_000_000)), [""; 0]);
    assert_eq!(run(Some(3_600_000), total), [""; 0]);
    let wanted = "orders: local.retention.bytes applies per partition, so the topic can grow by 6 GB on node 1, which \
                  has 5 GB free";
    assert_eq!(run(None, Some(3_000_000_000)), [wanted]);
}

#[test]
fn imbalance_is_reported() {
    let topic = format!("orders 1{}", " 1/1".repeat(12));
    let snapshot = Snapshot { disks: disk(0, &[20, 180, 20]), ..cluster(&[1, 2, 3], &[&topic]) };
    let wanted = [
        "orders-1 is 9 times the size of the other partitions; check for a hot key",
        "node 1 leads 12 partitions; an even share is 4",
        "node 1 hosts 12 replicas; an even share is 4",
    ];
    assert_eq!(messages(balance::check(&snapshot)), wanted);
}

#[test]
fn node_that_leads_the_busy_topics_is_reported() {
    let run = |leaders: [i32; 4], size_mb: u64| {
        let lines =
            leaders.iter().zip("abcd".chars()).map(|(leader, name)| format!("{name} 1 {leader}/{leader}"));
        let lines: Vec<_> = lines.chain(["idle 1 1/1 2/2 3/3".to_owned()]).collect();
        let mut snapshot = cluster(&[1, 2, 3], &lines.iter().map(String::as_str).collect::<Vec<_>>());
        for (leader, name) in leaders.iter().zip(["a", "b", "c", "d"]) {
            let disks = snapshot.disks.get_mut(leader).unwrap().as_mut().unwrap();
            disks.partitions.insert(TopicPartition::new(name, 0), size_mb * 1_000_000);
        }
        messages(balance::check(&snapshot))
    };
    assert_eq!(run([1, 1, 1, 2], 1), ["node 1 leads 75 % of all data, mostly in a-0, b-0, c-0"]);
    assert_eq!(run([1, 1, 2, 3], 100), [""; 0]);
    assert_eq!(run([1, 1, 1, 1], 0), [""; 0]);
}

#[test]
fn minimum_isr_of_internal_topics_is_checked() {
    let run = |topic: &str| {
        let mut snapshot = cluster(&[1, 2, 3], &[topic]);
        snapshot.layout.topics.values_mut().for_each(|topic| topic.is_internal = true);
        messages(loss::check(&snapshot).into_iter().chain(loss::check_internal_replicas(&snapshot)))
    };
    assert_eq!(run("__consumer_offsets 2 1,2,3/1,2,3"), [""; 0]);
    assert_eq!(
        run("__consumer_offsets 1 1,2,3/1,2,3"),
        ["__consumer_offsets: min.insync.replicas is 1, so acks=all may write to only one replica"]
    );
    assert_eq!(
        run("__transaction_state 2 1,2/1,2"),
        ["__transaction_state has 2 of 3 replicas: losing a node may lose the outcomes of transactions"]
    );
}

#[test]
fn offsets_topic_with_too_few_replicas_is_reported() {
    let run = |active: &[i32]| {
        messages(loss::check_internal_replicas(&cluster(active, &["__consumer_offsets 1 1/1"])))
    };
    assert_eq!(run(&[1]), [""; 0]);
    assert_eq!(
        run(&[1, 2, 3]),
        ["__consumer_offsets has 1 of 3 replicas: losing a node may lose committed offsets"]
    );
    assert_eq!(
        messages(loss::check_internal_replicas(&cluster(&[1, 2, 3], &["__share_group_state 1 1,2/1,2"]))),
        ["__share_group_state has 2 of 3 replicas: losing a node may lose acknowledgements of share groups"]
    );
}

#[test]
fn idle_stalled_and_rebalancing_groups_are_reported() {
    let run = |state: &str, committed: i64, rebalanced_at: &str| {
        let member = |partitions| Member {
            id: "m".into(),
            client_id: "reader".into(),
            partitions,
            ..Member::default()
        };
        let mut snapshot = Snapshot { starts: offsets(20, 0), ends: offsets(30, 0), ..Snapshot::default() };
        snapshot.groups.groups.push(Group {
            id: "billing".into(),
            state: state.into(),
            kind: "classic".into(),
            coordinator: 1,
            members: vec![member(vec![orders(0)]), member(Vec::new())],
            commits: Some(BTreeMap::from([(orders(0), committed)])),
            ..Group::default()
        });
        let json = serde_json::json!({
            "time": format!("1970-01-01T{rebalanced_at}:00.000Z"),
            "node": 1,
            "number": 1,
            "is_warning": false,
            "about": "billing",
            "text": "preparing to rebalance: member m joined",
        });
        let event: Event = serde_json::from_value(json).unwrap();
        let (groups, events, began) = (snapshot.groups.clone(), vec![event; 5], TimestampMs(3_600_000));
        messages(run_sample_checks(
            &snapshot,
            &SecondSample { groups, events, began, elapsed_ms: 5_000, ..SecondSample::default() },
        ))
    };
    let wanted = [
        "billing has 2 members, but partitions are assigned to only 1",
        "consumer reader of billing is stalled: it has lag on orders-0, but its committed offset is not advancing",
        "billing has rebalanced 5 times in 5 minutes; latest cause: member m joined",
    ];
    assert_eq!(run("Stable", 10, "00:58"), wanted);
    assert_eq!(run("PreparingRebalance", 30, "00:10"), ["billing is still rebalancing after 5 s"]);
}

#[test]
fn share_and_streams_groups_are_not_stalled_by_an_unchanged_offset() {
    let run = |kind: &str, topology| {
        let mut snapshot = Snapshot { starts: offsets(0, 0), ends: offsets(30, 0), ..Snapshot::default() };
        snapshot.groups.groups.push(Group {
            kind: kind.into(),
            members: vec![Member { partitions: vec![orders(0)], ..Member::default() }],
            commits: Some(BTreeMap::from([(orders(0), 10)])),
            topology,
            ..Group::default()
        });
        let second = SecondSample { groups: snapshot.groups.clone(), ..SecondSample::default() };
        groups::check_consumers(&snapshot, &second).len()
    };
    assert_eq!(
        [run("consumer", None), run("share", None), run("streams", Some(Topology::default()))],
        [1, 0, 0]
    );
}

#[test]
fn partition_that_is_unassigned_in_both_samples_is_reported() {
    let group = |partitions| {
        let members = vec![Member { partitions, ..Member::default() }];
        let classic_topics = ["orders", "missing"].map(str::to_owned).into();
        vec![Group { id: "billing".into(), members, classic_topics, ..Group::default() }]
    };
    let mut snapshot = cluster(&[1], &["orders 1 1/1"]);
    snapshot.groups.groups = group(Vec::new());
    let run = |later| {
        let mut second = SecondSample::default();
        second.groups.groups = later;
        messages(groups::check_consumers(&snapshot, &second))
    };
    assert_eq!(run(group(Vec::new())), ["no member of billing is assigned orders-0"]);
    assert_eq!([run(group(vec![orders(0)])), run(Vec::new())], [[""; 0]; 2]);
}

#[test]
fn unknown_lag_of_share_groups_is_a_note() {
    let mut snapshot = Snapshot::default();
    snapshot.groups.groups = vec![Group { offsets_error: Some("timed out".into()), ..Group::default() }; 2];
    let findings: Vec<_> = groups::check(&snapshot).into_iter().map(|it| (it.level, it.sentence)).collect();
    assert_eq!(findings, [(Level::Note, "the lag of 2 share groups is unknown: timed out".to_owned())]);
}

/// Builds a reconciling consumer group whose member `m` owns partitions 0 and 1 of `orders`.
fn reconciling(group_epoch: i32, member_epoch: i32, target: &[i32]) -> Group {
    let member = Member {
        id: "m".into(),
        client_id: "reader".into(),
        host: "10.0.0.3".into(),
        partitions: vec![orders(0), orders(1)],
        epoch: Some(member_epoch),
        target: Some(target.iter().copied().map(orders).collect()),
        ..Member::default()
    };
    Group {
        id: "billing".into(),
        state: "Reconciling".into(),
        kind: "consumer".into(),
        group_epoch: Some(group_epoch),
        members: vec![member],
        ..Group::default()
    }
}

#[test]
fn only_a_stalled_consumer_group_rebalance_is_reported() {
    let run = |later: Group| {
        let (first, mut snapshot, mut second) =
            (reconciling(3, 2, &[0]), Snapshot::default(), SecondSample::default());
        second.stalled.extend(is_rebalance_stalled(&first, &later).then(|| later.clone()));
        snapshot.groups.groups.push(first);
        second.groups.groups.push(later);
        messages(groups::check_rebalances(&snapshot, &second))
    };
    let blocked = "consumer reader at 10.0.0.3 (member m) blocks the rebalance of billing: it has not revoked orders-1 after 20 s";
    assert_eq!(run(reconciling(3, 2, &[0])), [blocked]);
    assert_eq!(run(reconciling(9, 2, &[])), [blocked], "other members joined meanwhile");
    assert_eq!(run(reconciling(3, 3, &[0, 1])), ["billing is still rebalancing after 20 s"]);
    assert_eq!(run(reconciling(9, 8, &[0])), [""; 0], "a later revocation of the same partition");
    assert_eq!(run(reconciling(4, 2, &[1])), [""; 0], "a revocation of another partition");
    assert_eq!(run(Group { state: "Stable".into(), ..reconciling(3, 3, &[0, 1]) }), [""; 0]);
}

#[test]
fn deployments_of_a_consumer_group_are_not_frequent_rebalances() {
    use RebalanceCause::{Joined, Left, Timeout};

    let is_reported = |member_count, causes: &[Vec<RebalanceCause>]| {
        let mut snapshot = Snapshot::default();
        snapshot
            .groups
            .groups
            .push(Group { members: vec![Member::default(); member_count], ..reconciling(1, 1, &[]) });
        let event = |cause| Event {
            time: "1970-01-01T00:00:00.000Z".into(),
            about: Some("billing".into()),
            kind: Some(EventKind::RebalanceStarted),
            cause: Some(cause),
            ..Event::default()
        };
        let events = causes.concat().into_iter().map(event).collect();
        !groups::check_rebalances(&snapshot, &SecondSample { events, ..SecondSample::default() }).is_empty()
    };
    let (start, restart, stop) = (vec![Joined; 10], [Left, Joined].repeat(10), vec![Left; 10]);
    assert!(!is_reported(9, &[start.clone(), restart.clone(), vec![Left]]));
    assert!(!is_reported(0, &[start, restart.clone(), restart.clone(), stop]));
    assert!(!is_reported(0, &[vec![Timeout; 10]]), "all members were killed once");
    assert!(is_reported(2, &[restart]));
    assert!(is_reported(3, &[[Timeout, Joined].repeat(5)]));
}

#[test]
fn builds_that_differ_only_in_their_commit_are_reported() {
    let check = |commits: [&str; 3]| {
        let builds = commits.map(|commit| crate::NodeBuild {
            version: "1.0".to_owned(),
            commit: Some(commit.to_owned()),
            data_format_max: Some(9),
            auto_finalizes: false,
        });
        let builds = (1..).zip(builds).collect();
        versions::check_builds(&crate::Versions {
            data_format: 9,
            data_format_max: 9,
            builds,
            reporter: None,
        })
    };
    assert_eq!(check(["a"; 3]), None);
    let wanted = "the nodes run different releases: 1.0 (a) on nodes 1, 3; 1.0 (b) on node 2";
    assert_eq!(check(["a", "b", "a"]).unwrap().sentence, wanted);
}

#[test]
fn problems_in_node_metrics_are_reported() {
    let scrape = |file_system, address, login| {
        format!(
            "chronik_data_dir_info{{file_system=\"{file_system}\"}} 1\n\
             chronik_listener_requires_login{{address=\"{address}\"}} {login}\n"
        )
    };
    let texts = [scrape("xfs", "[::1]:1", 0), scrape("ext4", "[::]:2", 1), scrape("overlay", "0.0.0.0:3", 0)];
    let scrapes: Vec<(i32, &str)> = (1..).zip(texts.iter().map(String::as_str)).collect();
    let run = |scrapes| messages([data::check, exposed::check].map(|check| check(scrapes)).concat());
    assert_eq!(run(&scrapes[..2]), [""; 0]);
    let wanted = [
        "the data directory of node 3 is in the container's writable layer and is lost when the container is \
         removed (overlay)",
        "port 3 of node 3 requires no authentication: without ACLs, any client that reaches it can delete topics",
    ];
    assert_eq!(run(&scrapes), wanted);
}

#[test]
fn records_that_a_leader_lacks_are_reported() {
    let mut snapshot = cluster(&[1, 2, 3], &["orders 1 1,2,3/1 2,1,3/2"]);
    let missing_offsets =
        [(TopicPartition::new("orders", 0), 20), (TopicPartition::new("orders", 1), 5)].into();
    snapshot.disks.insert(1, Ok(NodeDisks { missing_offsets, ..NodeDisks::default() }));
    let waiting = "node 1 has lost 20 offsets of orders-0, which it leads: reads of them wait for a replica that has them";
    assert_eq!(messages(data::check_missing(&snapshot)), [waiting]);
}

#[test]
fn losses_in_a_health_report_are_reported() {
    let mut snapshot = cluster(&[1, 2, 3], &["orders 2 1,2,3/1,2,3"]);
    let metrics = [
        (1, "# TYPE chronik_log_lost_offsets gauge\nchronik_recreated_logs 0\nchronik_unissued_id_seen 0\n"),
        (2, "chronik_log_lost_offsets{topic=\"a\",partition=\"3\"} 7\n"),
        (3, "chronik_recreated_logs 2\nchronik_unissued_id_seen 1\n"),
    ];
    for (node, text) in metrics {
        snapshot.assessment.reports.insert(node, Report::Health(lost_data::from_metrics(text)));
    }
    let [lost, recreated, unissued] = &messages(lost_data::check(&snapshot))[..] else {
        panic!("three findings")
    };
    assert_eq!(
        lost,
        "node 2 has lost 7 offsets of a-3, and no other replica had them: consumers miss their records"
    );
    assert!(recreated.starts_with("node 3 started without the only log of 2 of"), "{recreated}");
    assert!(unissued.starts_with("a client of node 3 uses an id"), "{unissued}");
}

#[test]
fn partitions_in_too_few_racks_are_reported() {
    let check = |racks: [Option<&str>; 4], topics: &[&str], wanted: &[&str]| {
        let mut snapshot = cluster(&[1, 2, 3, 4], topics);
        for (node, rack) in snapshot.layout.nodes.iter_mut().zip(racks) {
            node.rack = rack.map(str::to_owned);
        }
        assert_eq!(messages(racks::check(&snapshot)), wanted, "{racks:?}, {topics:?}");
    };
    let racks = ["a", "a", "b", "c"].map(Some);
    check(
        racks,
        &["orders 1 1,2/1,2 1,3/1,3 1,2,3/1,2,3 1,3,4/1,3,4 1/1 1,2,3,4/1,2,3,4"],
        &[
            "1 partition with all replicas in one rack: orders-0",
            "1 partition in fewer racks than possible: orders-2",
        ],
    );
    // Node 5 is offline, and may be in any rack.
    check(racks, &["orders 1 1,5/1"], &[]);
    check([None; 4], &["orders 1 1,2/1,2"], &[]);
    check([Some("a"); 4], &["orders 1 1,2/1,2"], &[]);
    check(
        [Some("a"), None, Some("b"), Some("b")],
        &["orders 1 1,2/1,2"],
        &["replicas are not spread over racks, because no rack is set on node 2"],
    );
}

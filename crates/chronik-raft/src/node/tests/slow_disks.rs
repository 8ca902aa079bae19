//! Tests of nodes that write in the background. A disk stalls while its writer does not run.

use chronik_metadata::{FenceBroker, SetClusterId};

use super::*;

/// Three nodes with unfenced brokers and frequent snapshots. Node 0 leads.
fn cluster_with_stalled(stalled: &[usize]) -> Cluster {
    let mut cluster = Cluster::with_config(|config| config.snapshot_entries_max = 5).elect_first();
    cluster.submit(0, CommandBatch::new(vec![SetClusterId::new("one").into()]));
    for at in 0..3 {
        cluster.register(at, 10 + at as u128, true);
    }
    cluster.pass_ms(500);
    for at in stalled {
        cluster.node_mut(*at).write_in_background(Box::new(|| {}));
    }
    cluster
}

fn run_writer(cluster: &Cluster, at: usize) -> bool {
    cluster.node(at).writer.as_ref().is_some_and(RaftWriter::run)
}

fn finish_writes(cluster: &mut Cluster) {
    while (0..3).any(|at| run_writer(cluster, at)) {
        cluster.settle();
    }
}

fn has_lease(cluster: &Cluster, at: usize) -> bool {
    cluster.now <= cluster.node(at).contact_until()
}

#[test]
fn stall_delays_only_commits_that_need_the_disk() {
    for stalled in [&[0][..], &[1], &[0, 1], &[1, 2], &[0, 1, 2]] {
        let mut cluster = cluster_with_stalled(stalled);
        let operation_count = cluster.disks[stalled[0]].operation_count();
        // More entries than the leader's window of appends.
        for number in 0..90 {
            cluster.submit(1, topic(number));
            cluster.pass_ms(100);
            for at in 0..3 {
                let (barrier, now) = (cluster.barrier(at), cluster.now);
                cluster.settle();
                assert!(barrier.lock().take().unwrap().is_ok() && has_lease(&cluster, at));
                assert_eq!(cluster.node_mut(at).liveness_changes(now), []);
                assert_eq!(cluster.has(at, number), stalled.len() == 1, "{stalled:?}: node {at}");
            }
        }
        assert_eq!(cluster.disks[stalled[0]].operation_count(), operation_count);
        finish_writes(&mut cluster);
        assert!((0..3).all(|at| cluster.has(at, 89)));
        assert_eq!(cluster.terms(), [1, 1, 1]);
    }
}

#[test]
fn stalled_follower_keeps_its_lease_after_a_lost_append_and_under_a_new_leader() {
    let mut cluster = cluster_with_stalled(&[2]);
    cluster.create(0, 1);
    cluster.isolate(2);
    cluster.create(0, 2);
    cluster.heal();
    cluster.pass_ms(2_000);
    assert!(cluster.has(2, 2) && has_lease(&cluster, 2));
    cluster.node_mut(0).transfer_leadership(node(1));
    cluster.settle();
    cluster.create(1, 3);
    cluster.pass_ms(2_000);
    assert_eq!(cluster.leaders(), [1]);
    assert!(cluster.has(2, 3) && has_lease(&cluster, 2));
}

#[test]
fn stalled_follower_receives_more_than_one_append_holds_after_a_lost_one() {
    let mut cluster = cluster_with_stalled(&[2]);
    cluster.create(0, 1);
    cluster.isolate(2);
    cluster.create(0, 2);
    cluster.heal();
    for number in 3..6 {
        cluster.pass_ms(500);
        let mut large = CreateTopic::new(format!("large-{number}"), TopicId(100 + number), 1, 1);
        large.configs.extend([("name".to_owned(), "x".repeat(600 << 10))]);
        cluster.submit(0, CommandBatch::new(vec![large.into()]));
    }
    cluster.pass_ms(2_000);
    assert!(cluster.node(2).image().topic("large-5").is_some() && has_lease(&cluster, 2));
}

#[test]
fn node_gets_no_lease_while_its_fencing_waits_for_the_disks() {
    let mut cluster = cluster_with_stalled(&[0, 1, 2]);
    cluster.isolate(2);
    cluster.pass_ms(2_000);
    cluster.submit(0, CommandBatch::new(vec![FenceBroker::new(node(2), None).into()]));
    cluster.heal();
    cluster.pass_ms(2_000);
    assert!(has_lease(&cluster, 1) && !has_lease(&cluster, 2));
    finish_writes(&mut cluster);
    cluster.pass_ms(500);
    assert!(has_lease(&cluster, 2) && cluster.node(2).image().broker(node(2)).unwrap().fenced);
}

#[test]
fn node_whose_disk_is_always_behind_still_compacts() {
    let mut cluster = cluster_with_stalled(&[1]);
    let before = cluster.node(1).metrics().snapshots_written_count;
    for number in 0..20 {
        cluster.create(0, 2 * number);
        cluster.create(0, 2 * number + 1);
        assert!(run_writer(&cluster, 1));
    }
    assert!(before + 4 < cluster.node(1).metrics().snapshots_written_count);
    cluster.stop(1);
    cluster.start(1).unwrap();
    assert!(cluster.has(1, 25));
}

#[test]
fn election_ends_however_long_the_votes_take_to_sync() {
    let times_ms = [0, 300, 700, 1_500, 4_000, 9_000];
    for sync_ms in times_ms.into_iter().flat_map(|one| times_ms.map(|other| [0, one, other])) {
        let mut cluster = cluster_with_stalled(&[1, 2]);
        cluster.stop(0);
        // A vote request, a vote and the leader's first entry are synced in turn, and one election may be split.
        let end = cluster.now.plus_ms(3_000 + 4 * (sync_ms[1] + sync_ms[2]));
        let (applied, mut writing_ms) = (cluster.node(1).image().applied_index(), [0; 3]);
        while cluster.node(1).image().applied_index() == applied {
            assert!(cluster.now < end, "syncs of {sync_ms:?} ms: terms {:?}", cluster.terms());
            cluster.pass_ms(TICK_MS);
            for at in [1, 2] {
                writing_ms[at] =
                    if cluster.node(at).in_flight.is_some() { writing_ms[at] + TICK_MS } else { 0 };
                if sync_ms[at] <= writing_ms[at] && run_writer(&cluster, at) {
                    writing_ms[at] = 0;
                    cluster.settle();
                }
            }
        }
    }
}

#[test]
fn leader_outlasts_the_silence_of_voters_only_until_the_cluster_has_an_id() {
    let mut cluster = Cluster::new();
    for at in 0..3 {
        cluster.node_mut(at).write_in_background(Box::new(|| {}));
    }
    let responses = vec![MessageKind::AppendResponse, MessageKind::HeartbeatResponse];
    cluster.lost_kinds.clone_from(&responses);
    cluster.pass_ms(10_000);
    assert_eq!((cluster.leaders(), cluster.terms()), (vec![0], vec![1, 1, 1]));

    cluster.heal();
    cluster.submit(0, CommandBatch::new(vec![SetClusterId::new("one").into()]));
    cluster.pass_ms(500);
    assert!((0..3).all(|at| cluster.node(at).cluster_id().is_some()));
    cluster.lost_kinds = responses;
    cluster.pass_ms(1_000);
    assert!(!cluster.node(0).is_leader());
}

#[test]
fn retried_proposal_succeeds_although_each_commit_outlasts_the_timeout() {
    let mut cluster = cluster_with_stalled(&[0, 1, 2]);
    let outcomes = [1, 2].map(|number| {
        let outcome = cluster.submit(1, topic(number));
        cluster.pass_ms(8_000);
        finish_writes(&mut cluster);
        outcome.lock().take().unwrap().is_ok()
    });
    assert_eq!(outcomes, [false, true]);
}

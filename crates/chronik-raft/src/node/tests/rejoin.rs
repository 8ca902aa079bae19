//! Tests for a node that has lost its metadata log. Its vote must never elect a node that lacks an entry that it had
//! acknowledged.

use super::*;

/// Stops a node and gives it an empty disk.
pub(super) fn replace_disk(cluster: &mut Cluster, at: usize) {
    cluster.stop(at);
    cluster.disks[at] = SimDisk::new();
    cluster.disks[at].create_dir_all(Path::new("/data")).unwrap();
    cluster.disks[at].sync_dir(Path::new("/")).unwrap();
}

#[test]
fn a_node_with_a_new_disk_is_sent_everything_again() {
    for snapshot_entries_max in [10_000, 2] {
        let mut cluster = if snapshot_entries_max == 2 {
            Cluster::with_config(|config| {
                config.snapshot_entries_max = 2;
                config.retained_entries_max = 0;
            })
            .elect_first()
        } else {
            Cluster::with_leader()
        };
        for number in 0..20 {
            cluster.create(0, number);
        }
        replace_disk(&mut cluster, 2);
        cluster.start(2).unwrap();
        cluster.pass_ms(1_000);
        assert_eq!(cluster.leaders(), [0], "without another election");
        assert!((0..20).all(|number| cluster.has(2, number)));
        cluster.create(2, 20);
        // It can vote again.
        cluster.stop(1);
        cluster.pass_ms(500);
        cluster.create(0, 21);
        cluster.stop(0);
        cluster.start(1).unwrap();
        cluster.pass_ms(4_000);
        assert_eq!(cluster.leaders(), [2], "the only one that has the last entry");
        assert!(cluster.has(1, 21));
    }
}

/// Only the leader and the replaced disk have the last entry, and the leader stops before resending it.
#[test]
fn a_node_with_a_new_disk_does_not_vote_before_it_has_caught_up() {
    let mut cluster = Cluster::with_leader();
    cluster.create(0, 0);
    cluster.isolate(1);
    cluster.create(0, 1);
    replace_disk(&mut cluster, 2);
    cluster.start(2).unwrap();
    // It detects the loss, but receives no entries yet.
    cluster.lost_kinds = vec![MessageKind::Append, MessageKind::Snapshot];
    cluster.pass_ms(200);
    assert!(cluster.node(2).is_rejoining());
    cluster.stop(0);
    cluster.heal();
    for _ in 0..2 {
        cluster.pass_ms(5_000);
        assert_eq!(cluster.leaders(), [] as [usize; 0], "the entry would be gone");
        // A restart does not restore its vote either.
        cluster.stop(2);
        cluster.start(2).unwrap();
    }
    cluster.start(0).unwrap();
    cluster.pass_ms(5_000);
    assert_eq!(cluster.leaders(), [0]);
    assert!((0..3).all(|at| cluster.has(at, 1)));
}

/// If the leader stops or its reply is lost, the node sends its rejoin request to the next leader.
#[test]
fn a_rejoin_request_is_retried_until_it_is_accepted() {
    let mut cluster = Cluster::with_leader();
    cluster.create(0, 0);
    replace_disk(&mut cluster, 2);
    cluster.start(2).unwrap();
    cluster.lost_kinds = vec![MessageKind::TakenBack];
    cluster.pass_ms(1_000);
    assert!(
        cluster.node(2).is_rejoining() && !cluster.has(2, 0),
        "it does not replicate before it is accepted"
    );
    cluster.heal();
    cluster.stop(0);
    cluster.pass_ms(3_000);
    assert_eq!(cluster.leaders(), [] as [usize; 0], "it cannot know whether the log is complete");
    cluster.start(0).unwrap();
    cluster.pass_ms(3_000);
    assert!(!cluster.node(2).is_rejoining());
}

#[test]
fn a_flipped_bit_in_the_rejoin_index_does_not_cost_the_vote() {
    let mut cluster = Cluster::with_leader();
    cluster.create(0, 0);
    replace_disk(&mut cluster, 2);
    cluster.start(2).unwrap();
    cluster.lost_kinds = vec![MessageKind::TakenBack];
    cluster.pass_ms(1_000);
    cluster.stop(2);
    cluster.disks[2].corrupt(&Path::new(DIR).join("rejoining"), 1, 8).unwrap();
    cluster.heal();
    cluster.start(2).unwrap();
    cluster.pass_ms(3_000);
    assert!(!cluster.node(2).is_rejoining());
}

/// Its log then starts before the bootstrap snapshot, although nothing else shows that it is rejoining.
#[test]
fn a_node_that_awaits_its_snapshot_restarts_without_the_rejoin_file() {
    let mut cluster = Cluster::with_leader();
    cluster.create(0, 0);
    replace_disk(&mut cluster, 2);
    cluster.start(2).unwrap();
    cluster.lost_kinds = vec![MessageKind::Snapshot];
    cluster.pass_ms(1_000);
    cluster.stop(2);
    cluster.disks[2].remove_file(&Path::new(DIR).join("rejoining")).unwrap();
    cluster.heal();
    cluster.start(2).unwrap();
    cluster.node_mut(0).snapshot_finished(node(2), false);
    cluster.pass_ms(3_000);
    assert!(cluster.has(2, 0) && !cluster.node(2).is_rejoining());
}

/// A topic that is large enough to need its own message.
fn large_topic(number: u32) -> CommandBatch {
    let id = TopicId(u128::from(number) + 1);
    let mut create = CreateTopic::new(format!("topic-{number}"), id, 1, 1);
    create.configs.insert("stands.for.many.partitions".to_owned(), "x".repeat(1 << 20));
    CommandBatch::new(vec![create.into()])
}

/// Topic 1 was committed by node 0 and by node 2, whose disk is then replaced. Node 1 is partitioned.
fn committed_with_a_disk_that_is_gone() -> Cluster {
    let mut cluster = Cluster::with_leader();
    cluster.create(0, 0);
    cluster.isolate(1);
    let result = cluster.submit(0, large_topic(1));
    cluster.settle();
    result.lock().take().expect("it is committed by 0 and 2").unwrap();
    replace_disk(&mut cluster, 2);
    cluster
}

/// The node must not vote until it has every committed entry (ADR 17). A newly elected leader does not know the commit
/// index yet: the last entry was committed by that leader before its restart, together with the lost disk.
#[test]
fn a_newly_elected_leader_does_not_restore_a_vote_too_early() {
    let mut cluster = committed_with_a_disk_that_is_gone();
    cluster.start(2).unwrap();
    // It detects the loss, and receives nothing else before the leader stops.
    cluster.lost_kinds = vec![MessageKind::Append, MessageKind::Snapshot, MessageKind::TakenBack];
    cluster.pass_ms(200);
    assert!(cluster.node(2).is_rejoining());
    cluster.stop(0);
    cluster.start(0).unwrap();
    cluster.heal();
    cluster.lost_kinds = vec![MessageKind::Append];
    for _ in 0..100 {
        if cluster.leaders() == [0] {
            break;
        }
        cluster.pass_ms(TICK_MS);
    }
    assert_eq!(cluster.leaders(), [0], "node 1 votes for it, and node 2 has no vote");
    // The leader reaches only node 2, and stops as soon as that node considers itself caught up, if it ever does.
    cluster.heal();
    cluster.isolate(1);
    'reached: for _ in 0..100 {
        cluster.now = cluster.now.plus_ms(TICK_MS);
        for node in cluster.nodes.iter_mut().flatten() {
            node.tick();
        }
        for _ in 0..100 {
            for at in 0..3 {
                cluster.turn(at);
            }
            if !cluster.node(2).is_rejoining() {
                break 'reached;
            }
            let sent = std::mem::take(&mut *cluster.wires.lock());
            for (from, to, message) in sent {
                cluster.deliver(from, to, &message);
            }
        }
    }
    let has_all = cluster.has(2, 1) || cluster.node(2).last_index() >= cluster.node(0).last_index();
    cluster.stop(0);
    cluster.heal();
    cluster.pass_ms(5_000);
    assert!(
        has_all || cluster.leaders().is_empty(),
        "node {:?} leads, and lacks a topic whose creation was acknowledged",
        cluster.leaders()
    );
}

/// A node that loses its disk forgets its vote. Voting again in the same term would give that term two leaders, and
/// conflicting entries with equal index and term that Raft can never detect.
#[test]
fn a_replaced_disk_never_gives_a_term_two_leaders() {
    let mut cluster = Cluster::with_leader();
    cluster.create(0, 0);
    cluster.isolate(0);
    cluster.pass_ms(3_000);
    assert_eq!(cluster.leaders(), [1]);
    cluster.create(1, 1);
    // Node 1 is briefly offline while node 2 returns with a new disk, so no running node knows what it has lost.
    cluster.stop(1);
    replace_disk(&mut cluster, 2);
    cluster.start(2).unwrap();
    cluster.heal();
    cluster.pass_ms(5_000);
    if cluster.leaders() == [0] {
        cluster.create(0, 2);
    }
    cluster.start(1).unwrap();
    cluster.pass_ms(5_000);
    assert_eq!(cluster.leaders().len(), 1);
    cluster.create(0, 3);
    cluster.pass_ms(1_000);
    for number in 0..4 {
        let shown: Vec<bool> = (0..3).map(|at| cluster.has(at, number)).collect();
        assert!(shown.iter().all(|has| *has == shown[0]), "META-1: topic {number} is there on {shown:?}");
    }
}

/// A leader elected after the disk replacement does not know about the old disk, so its heartbeats reveal no missing
/// entries.
#[test]
fn a_node_with_a_new_disk_has_no_vote_under_a_leader_that_never_knew_the_old_one() {
    let mut cluster = committed_with_a_disk_that_is_gone();
    cluster.stop(0);
    cluster.start(0).unwrap();
    cluster.heal();
    cluster.lost_kinds = vec![MessageKind::Append];
    cluster.pass_ms(3_000);
    assert_eq!(cluster.leaders(), [0], "with the vote of node 1");
    cluster.start(2).unwrap();
    cluster.pass_ms(200);
    cluster.stop(0);
    cluster.heal();
    cluster.pass_ms(5_000);
    assert_eq!(cluster.leaders(), [] as [usize; 0], "the entry would be gone");
    cluster.start(0).unwrap();
    cluster.pass_ms(5_000);
    assert!((0..3).all(|at| cluster.has(at, 1)));
}

/// Two of three disks are permanently lost. Only an operator can decide to stop waiting for their entries.
#[test]
fn vote_after_loss_restores_the_vote_when_a_majority_of_disks_is_lost() {
    for votes_after_loss in [false, true] {
        let mut cluster = Cluster::with_leader();
        cluster.create(0, 0);
        cluster.pass_ms(200);
        cluster.stop(0);
        replace_disk(&mut cluster, 2);
        if votes_after_loss {
            cluster.config = |config| config.votes_after_loss = config.node_id == node(2);
        }
        cluster.start(2).unwrap();
        cluster.pass_ms(5_000);
        let leaders: &[usize] = if votes_after_loss { &[1] } else { &[] };
        assert_eq!(cluster.leaders(), leaders);
        assert_eq!(cluster.has(2, 0), votes_after_loss);
    }
}

/// Leader 0 is paused. Node 1 takes over and commits with node 2, whose disk is then replaced. Node 1 is partitioned
/// when node 0 resumes, still considering itself the leader.
fn resumed_leader_with_new_disk() -> Cluster {
    let mut cluster = Cluster::with_leader();
    cluster.create(0, 0);
    cluster.pass_ms(200);
    let paused = cluster.nodes[0].take();
    cluster.pass_ms(3_000);
    resume_with_new_disk(&mut cluster, paused);
    cluster
}

/// Leader 1 commits with node 2, whose disk is then replaced. Node 1 is partitioned, and node 0 resumes.
pub(super) fn resume_with_new_disk(cluster: &mut Cluster, paused: Option<RaftNode>) {
    assert_eq!(cluster.leaders(), [1]);
    cluster.create(1, 1);
    replace_disk(cluster, 2);
    cluster.isolate(1);
    cluster.start(2).unwrap();
    cluster.nodes[0] = paused;
}

/// Checks that a barrier on the resumed leader never returns an image that lacks an acknowledged topic.
pub(super) fn check_barrier_of_resumed(cluster: &mut Cluster) {
    let result = cluster.barrier(0);
    cluster.pass_ms(3_000);
    let image = result.lock().take().and_then(Result::ok);
    assert!(image.is_none_or(|image| image.topic("topic-1").is_some()), "topic 1 was acknowledged before");
}

#[test]
fn a_resumed_stale_leader_does_not_restore_the_vote_of_a_new_disk() {
    let mut cluster = resumed_leader_with_new_disk();
    cluster.pass_ms(5_000);
    let led = cluster.leaders().contains(&0);
    let result = cluster.submit(0, topic(2));
    cluster.pass_ms(1_000);
    let completed = result.lock().take();
    cluster.heal();
    cluster.pass_ms(5_000);
    let shown = |number| {
        (0..3).map(|at| cluster.nodes[at].as_ref().map(|_| cluster.has(at, number))).collect::<Vec<_>>()
    };
    let text = format!(
        "0 kept leading: {led}, and returned {completed:?}; topic 1, which is acknowledged: {:?}; topic 2: {:?}; stopped: {:?}",
        shown(1),
        shown(2),
        cluster.stopped
    );
    assert!((0..3).all(|at| cluster.nodes[at].is_some() && cluster.has(at, 1)), "{text}");
}

#[test]
fn a_resumed_stale_leader_never_completes_a_barrier_with_a_stale_image() {
    check_barrier_of_resumed(&mut resumed_leader_with_new_disk());
}

/// An operator restores a node's vote with `vote.after.loss`. Removing the setting afterwards must not take the vote
/// away again.
#[test]
fn vote_after_loss_stays_in_effect_when_the_setting_is_removed() {
    let mut cluster = Cluster::with_leader();
    cluster.create(0, 0);
    cluster.pass_ms(200);
    replace_disk(&mut cluster, 1);
    cluster.start(1).unwrap();
    // Node 0 is permanently lost before its reply arrives.
    cluster.lost_kinds = vec![MessageKind::TakenBack];
    cluster.pass_ms(300);
    assert!(cluster.node(1).is_rejoining());
    cluster.stop(0);
    cluster.heal();
    cluster.pass_ms(3_000);
    assert_eq!(cluster.leaders(), [] as [usize; 0]);
    // Both are started, one of them with the setting.
    cluster.stop(1);
    cluster.stop(2);
    cluster.config = |config| config.votes_after_loss = config.node_id == node(1);
    cluster.start(1).unwrap();
    cluster.start(2).unwrap();
    cluster.pass_ms(5_000);
    let leader = cluster.leaders()[0];
    cluster.create(leader, 1);
    cluster.pass_ms(60_000);
    // The manual says to remove the setting afterwards.
    cluster.stop(1);
    cluster.config = |_| {};
    cluster.start(1).unwrap();
    cluster.pass_ms(20_000);
    assert_eq!(cluster.leaders().len(), 1, "node {leader} led, and now there is no leader");
}

/// The rejoin state cannot be persisted on the full disk, but must still prevent voting.
#[test]
fn a_node_with_a_full_new_disk_does_not_vote() {
    let mut cluster = Cluster::with_leader();
    cluster.create(0, 0);
    cluster.isolate(1);
    cluster.create(0, 1);
    cluster.pass_ms(100);
    replace_disk(&mut cluster, 2);
    cluster.stop(0);
    cluster.heal();
    let disk = cluster.disks[2].clone();
    disk.set_capacity_bytes(Some(disk.used_bytes()));
    cluster.start(2).unwrap();
    for _ in 0..100 {
        if cluster.node(2).is_stalled() {
            break;
        }
        cluster.pass_ms(TICK_MS);
    }
    // Disk space is freed.
    disk.set_capacity_bytes(None);
    cluster.pass_ms(3_000);
    assert_eq!(cluster.leaders(), [] as [usize; 0], "topic 1 was acknowledged, and node 1 lacks it");
}

/// Nodes stop, are partitioned and return, sometimes with a new disk. A disk is replaced only after the previous
/// replacement has caught up and can vote. Every acknowledged proposal must end up on all nodes.
#[test]
fn disks_that_are_replaced_one_at_a_time_lose_nothing() {
    // Set `REJOIN_SEEDS=32..33` to run a single seed.
    let wanted = std::env::var("REJOIN_SEEDS").unwrap_or_else(|_| "0..60".to_owned());
    let (first, end) = wanted.split_once("..").unwrap();
    for seed in (first.parse::<u64>().unwrap()..end.parse().unwrap()).step_by(case_step(4)) {
        let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let mut below = move |bound: u64| {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            (state >> 20) % bound
        };
        let mut cluster = if below(2) == 0 {
            Cluster::with_config(|config| {
                config.snapshot_entries_max = 3;
                config.retained_entries_max = 0;
            })
            .elect_first()
        } else {
            Cluster::with_leader()
        };
        cluster.create(0, 0);
        cluster.pass_ms(200);
        let mut number = 0;
        let mut submitted = Vec::new();
        let mut replaced: Option<usize> = None;
        for _ in 0..60 {
            match below(10) {
                0..=3 => {
                    if let [leader, ..] = cluster.leaders()[..] {
                        number += 1;
                        let batch = if below(3) == 0 { large_topic(number) } else { topic(number) };
                        submitted.push((number, cluster.submit(leader, batch)));
                    }
                }
                4 => {
                    let at = usize::try_from(below(3)).unwrap();
                    if cluster.nodes[at].is_some() {
                        cluster.stop(at);
                    }
                }
                5 => {
                    let at = usize::try_from(below(3)).unwrap();
                    let is_whole = (0..3).all(|at| {
                        cluster.nodes[at].as_ref().is_some_and(|node| {
                            !node.is_rejoining() && node.last_index() == node.image().applied_index()
                        })
                    }) && cluster.leaders().len() == 1
                        && (0..3).all(|at| cluster.node(at).last_index() == cluster.node(0).last_index());
                    if is_whole || replaced.is_none() {
                        replaced = Some(at);
                        // Sometimes the disk acknowledges one more entry, possibly with only one other node.
                        if below(2) == 0 {
                            let other = (at + 1 + usize::try_from(below(2)).unwrap()) % 3;
                            if cluster.leaders().first().is_some_and(|leader| *leader != other) {
                                cluster.isolate(other);
                                let leader = cluster.leaders()[0];
                                number += 1;
                                submitted.push((number, cluster.submit(leader, large_topic(number))));
                                cluster.settle();
                            }
                        }
                        replace_disk(&mut cluster, at);
                    }
                }
                6 => cluster.isolate(usize::try_from(below(3)).unwrap()),
                7 => cluster.heal(),
                _ => {
                    let at = usize::try_from(below(3)).unwrap();
                    if cluster.nodes[at].is_none() {
                        cluster.start(at).unwrap_or_else(|error| panic!("seed {seed}: {error:?}"));
                    }
                }
            }
            cluster.advance_randomly(&mut below);
            for (at, error) in cluster.stopped.iter().enumerate() {
                assert!(error.is_none(), "seed {seed}: node {at} has stopped: {error:?}");
            }
        }
        cluster.heal();
        for at in 0..3 {
            if cluster.nodes[at].is_none() {
                cluster.start(at).unwrap_or_else(|error| panic!("seed {seed}: {error:?}"));
            }
        }
        cluster.pass_ms(15_000);
        assert_eq!(cluster.leaders().len(), 1, "seed {seed}");
        for (number, result) in &submitted {
            let shown: Vec<bool> = (0..3).map(|at| cluster.has(at, *number)).collect();
            assert!(
                shown.iter().all(|has| *has == shown[0]),
                "seed {seed}: topic {number} is there on {shown:?}"
            );
            let is_acknowledged = matches!(&*result.lock(), Some(Ok(_)));
            assert!(!is_acknowledged || shown[0], "seed {seed}: topic {number} was acknowledged and is gone");
        }
    }
}

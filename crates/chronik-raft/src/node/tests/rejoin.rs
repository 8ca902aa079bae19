//! A node that has lost its metadata log comes back, and nobody is elected with its vote who lacks what it had confirmed.

use super::*;

/// What puts another disk into a machine.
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
            Cluster::led()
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
        // It has a voice again.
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

/// The last entry is on the leader's disk and on the one that is replaced. The leader is gone before it has sent it again.
#[test]
fn a_node_with_a_new_disk_elects_nobody_before_it_has_all_again() {
    let mut cluster = Cluster::led();
    cluster.create(0, 0);
    cluster.isolate(1);
    cluster.create(0, 1);
    replace_disk(&mut cluster, 2);
    cluster.start(2).unwrap();
    // It hears that it has lost something, and is sent nothing yet.
    cluster.lost_kinds = vec![MessageKind::Append, MessageKind::Snapshot];
    cluster.pass_ms(200);
    assert!(cluster.node(2).is_rejoining());
    cluster.stop(0);
    cluster.heal();
    for _ in 0..2 {
        cluster.pass_ms(5_000);
        assert_eq!(cluster.leaders(), [] as [usize; 0], "the entry would be gone");
        // Nor after a restart.
        cluster.stop(2);
        cluster.start(2).unwrap();
    }
    cluster.start(0).unwrap();
    cluster.pass_ms(5_000);
    assert_eq!(cluster.leaders(), [0]);
    assert!((0..3).all(|at| cluster.has(at, 1)));
}

/// The leader that was told ends, or its answer is lost: the next one is asked.
#[test]
fn a_node_that_comes_back_asks_until_it_is_answered() {
    let mut cluster = Cluster::led();
    cluster.create(0, 0);
    replace_disk(&mut cluster, 2);
    cluster.start(2).unwrap();
    cluster.lost_kinds = vec![MessageKind::TakenBack];
    cluster.pass_ms(1_000);
    assert!(cluster.node(2).is_rejoining() && !cluster.has(2, 0), "it takes part in nothing before");
    cluster.heal();
    cluster.stop(0);
    cluster.pass_ms(3_000);
    assert_eq!(cluster.leaders(), [] as [usize; 0], "it does not know whether that is all");
    cluster.start(0).unwrap();
    cluster.pass_ms(3_000);
    assert!(!cluster.node(2).is_rejoining());
}

/// A topic of many partitions, which travels in a message of its own.
fn large_topic(number: u32) -> CommandBatch {
    let id = TopicId(u128::from(number) + 1);
    let mut create = CreateTopic::new(format!("topic-{number}"), id, 1, 1);
    create.configs.insert("stands.for.many.partitions".to_owned(), "x".repeat(1 << 20));
    CommandBatch::new(vec![create.into()])
}

/// Topic 1 was committed by node 0 and by the disk of node 2, which is replaced; node 1 is cut off.
fn committed_with_a_disk_that_is_gone() -> Cluster {
    let mut cluster = Cluster::led();
    cluster.create(0, 0);
    cluster.isolate(1);
    let answer = cluster.ask(0, large_topic(1));
    cluster.settle();
    answer.lock().take().expect("it is committed by 0 and 2").unwrap();
    replace_disk(&mut cluster, 2);
    cluster
}

/// ADR 17: it has no vote until it has all that was committed. A leader that has just been elected does not know yet what
/// that is: the last entry was committed by itself before a restart, and by the disk that is gone.
#[test]
fn a_leader_that_has_just_begun_gives_no_voice_back_too_early() {
    let mut cluster = committed_with_a_disk_that_is_gone();
    cluster.start(2).unwrap();
    // It hears that it has lost something, and no more than that before the leader ends.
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
    // It reaches node 2 alone, and ends when that believes to have everything, or never does.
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
                cluster.carry(from, to, &message);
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

/// A node that has lost its disk has lost its vote with it. If it gives it again, in the same term, that term has two leaders,
/// and entries with one index and one term that differ: nobody ever finds out.
#[test]
fn a_disk_that_is_gone_gives_no_term_two_leaders() {
    let mut cluster = Cluster::led();
    cluster.create(0, 0);
    cluster.isolate(0);
    cluster.pass_ms(3_000);
    assert_eq!(cluster.leaders(), [1]);
    cluster.create(1, 1);
    // Node 1 is away for a moment, and node 2 comes back with another disk. Nobody is left to tell it what it has lost.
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

/// A leader that was elected after the disk was replaced does not know that there was another one: its heartbeats speak of
/// nothing that the node lacks.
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

/// Two of three disks are gone for good. An operator has to say that what they had is not worth waiting for.
#[test]
fn where_nobody_is_left_who_knows_more_an_operator_can_give_a_node_its_vote_back() {
    for votes_after_loss in [false, true] {
        let mut cluster = Cluster::led();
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

/// Node 0 led and is asleep, node 1 leads since and commits with node 2, whose disk is replaced. Node 1 is cut off when node 0
/// wakes up, and takes itself for the leader still.
fn woken_leader_meets_a_new_disk() -> Cluster {
    let mut cluster = Cluster::led();
    cluster.create(0, 0);
    cluster.pass_ms(200);
    let asleep = cluster.nodes[0].take();
    cluster.pass_ms(3_000);
    wake_before_a_new_disk(&mut cluster, asleep);
    cluster
}

/// Node 1 leads and commits with node 2, whose disk is replaced; it is cut off, and node 0 wakes up.
pub(super) fn wake_before_a_new_disk(cluster: &mut Cluster, asleep: Option<RaftNode>) {
    assert_eq!(cluster.leaders(), [1]);
    cluster.create(1, 1);
    replace_disk(cluster, 2);
    cluster.isolate(1);
    cluster.start(2).unwrap();
    cluster.nodes[0] = asleep;
}

/// Whoever asks the woken leader is given no image that lacks what was acknowledged since.
pub(super) fn check_barrier_of_woken(cluster: &mut Cluster) {
    let answer = cluster.barrier(0);
    cluster.pass_ms(3_000);
    let image = answer.lock().take().and_then(Result::ok);
    assert!(image.is_none_or(|image| image.topic("topic-1").is_some()), "topic 1 was acknowledged before");
}

#[test]
fn a_leader_that_was_asleep_gives_a_new_disk_no_voice() {
    let mut cluster = woken_leader_meets_a_new_disk();
    cluster.pass_ms(5_000);
    let led = cluster.leaders().contains(&0);
    let answer = cluster.ask(0, topic(2));
    cluster.pass_ms(1_000);
    let answered = answer.lock().take();
    cluster.heal();
    cluster.pass_ms(5_000);
    let shown = |number| {
        (0..3).map(|at| cluster.nodes[at].as_ref().map(|_| cluster.has(at, number))).collect::<Vec<_>>()
    };
    let text = format!(
        "0 led on: {led}, and answered {answered:?}; topic 1, which is acknowledged: {:?}; topic 2: {:?}; stopped: {:?}",
        shown(1),
        shown(2),
        cluster.stopped
    );
    assert!((0..3).all(|at| cluster.nodes[at].is_some() && cluster.has(at, 1)), "{text}");
}

#[test]
fn a_leader_that_was_asleep_lets_no_old_image_through_a_barrier() {
    check_barrier_of_woken(&mut woken_leader_meets_a_new_disk());
}

/// An operator gives the node its vote back, and it leads itself. Once the setting is gone, it has no vote again.
#[test]
fn an_operators_word_holds_when_the_setting_is_removed() {
    let mut cluster = Cluster::led();
    cluster.create(0, 0);
    cluster.pass_ms(200);
    replace_disk(&mut cluster, 1);
    cluster.start(1).unwrap();
    // Node 0 is gone for good before it has answered.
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
    // "Remove it afterwards."
    cluster.stop(1);
    cluster.config = |_| {};
    cluster.start(1).unwrap();
    cluster.pass_ms(20_000);
    assert_eq!(cluster.leaders().len(), 1, "node {leader} led, and now nobody does");
}

/// The note that it has no vote finds no room, and so it votes.
#[test]
fn a_new_disk_that_is_full_gives_no_vote() {
    let mut cluster = Cluster::led();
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
    // Somebody makes room.
    disk.set_capacity_bytes(None);
    cluster.pass_ms(3_000);
    assert_eq!(cluster.leaders(), [] as [usize; 0], "topic 1 was acknowledged, and node 1 lacks it");
}

/// Nodes end, are cut off and come back, now and then with another disk: one at a time, and the next only when that one has a
/// voice again and all have everything. Whatever was acknowledged is there in the end, on all nodes alike.
#[test]
fn disks_that_are_replaced_one_at_a_time_lose_nothing() {
    // `REJOIN_SEEDS=32..33` for one of them.
    let wanted = std::env::var("REJOIN_SEEDS").unwrap_or_else(|_| "0..60".to_owned());
    let (first, end) = wanted.split_once("..").unwrap();
    for seed in (first.parse::<u64>().unwrap()..end.parse().unwrap()).step_by(each(4)) {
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
            Cluster::led()
        };
        cluster.create(0, 0);
        cluster.pass_ms(200);
        let mut number = 0;
        let mut asked = Vec::new();
        let mut replaced: Option<usize> = None;
        for _ in 0..60 {
            match below(10) {
                0..=3 => {
                    if let [leader, ..] = cluster.leaders()[..] {
                        number += 1;
                        let batch = if below(3) == 0 { large_topic(number) } else { topic(number) };
                        asked.push((number, cluster.ask(leader, batch)));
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
                        // Something more is confirmed by the disk, and perhaps by one other alone.
                        if below(2) == 0 {
                            let other = (at + 1 + usize::try_from(below(2)).unwrap()) % 3;
                            if cluster.leaders().first().is_some_and(|leader| *leader != other) {
                                cluster.isolate(other);
                                let leader = cluster.leaders()[0];
                                number += 1;
                                asked.push((number, cluster.ask(leader, large_topic(number))));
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
            cluster.go_on(&mut below);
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
        for (number, answer) in &asked {
            let shown: Vec<bool> = (0..3).map(|at| cluster.has(at, *number)).collect();
            assert!(
                shown.iter().all(|has| *has == shown[0]),
                "seed {seed}: topic {number} is there on {shown:?}"
            );
            let is_acknowledged = matches!(&*answer.lock(), Some(Ok(_)));
            assert!(!is_acknowledged || shown[0], "seed {seed}: topic {number} was acknowledged and is gone");
        }
    }
}

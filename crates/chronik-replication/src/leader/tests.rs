//! Tests of the leader's high watermark and ISR changes.

use super::*;

const LAG_MS: u64 = 10_000;

fn nodes(ids: &[i32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

#[expect(clippy::unnecessary_wraps, reason = "the signature must match a membership lookup")]
/// All brokers are active, each with ten times its id as its epoch.
fn all(node: NodeId) -> Option<BrokerEpoch> {
    Some(BrokerEpoch(i64::from(node.get()) * 10))
}

fn without(gone: i32) -> impl Fn(NodeId) -> Option<BrokerEpoch> {
    move |node| all(node).filter(|_| node.get() != gone)
}

fn at(ms: u64) -> MonotonicMs {
    MonotonicMs(ms)
}

fn leader(isr: &[i32], end: i64, high_watermark: i64, min_insync: usize) -> Leader {
    let term = LeaderPartitionState {
        replicas: nodes(&[1, 2, 3]),
        isr: nodes(isr),
        elr: Vec::new(),
        in_initial_sync: Vec::new(),
        is_recovering: false,
        leader_epoch: LeaderEpoch(4),
        partition_epoch: PartitionEpoch(7),
    };
    Leader::new(
        at(0),
        NodeId(1),
        &term,
        &all,
        Offset(end),
        Offset(high_watermark),
        LeaderSettings { min_insync, lag_ms_max: LAG_MS },
    )
}

fn fetch(leader: &mut Leader, now_ms: u64, node: i32, offset: i64) -> Effects {
    let fetch = FollowerFetch {
        node: NodeId(node),
        broker_epoch: Some(BrokerEpoch(i64::from(node) * 10)),
        fetch_offset: Offset(offset),
        log_start_offset: Offset(0),
    };
    leader.on_fetch(at(now_ms), fetch)
}

/// The next leader may get the later records from the bucket.
#[test]
fn a_limited_epoch_start_admits_a_follower_but_is_not_the_latest_offset() {
    let mut leader = leader(&[1], 82, 0, 2);
    assert!(leader.limit_epoch_start(Offset(7)));
    assert!(fetch(&mut leader, 1, 2, 7).propose.is_some());
    change(&mut leader, at(2), &[1, 2], &[], 8);
    fetch(&mut leader, 3, 2, 7);
    assert_eq!((leader.high_watermark(), leader.is_epoch_start_committed()), (Offset(7), false));
}

/// Applies a new ISR and ELR from the metadata log.
fn change(leader: &mut Leader, now: MonotonicMs, isr: &[i32], elr: &[i32], partition_epoch: i32) -> Effects {
    let term = LeaderPartitionState {
        replicas: nodes(&[1, 2, 3]),
        isr: nodes(isr),
        elr: nodes(elr),
        in_initial_sync: Vec::new(),
        is_recovering: false,
        leader_epoch: leader.leader_epoch(),
        partition_epoch: PartitionEpoch(partition_epoch),
    };
    leader.on_partition_change(now, &term)
}

fn moved(to: i64) -> Effects {
    Effects { high_watermark: Some(Offset(to)), propose: None }
}

#[test]
fn the_high_watermark_is_the_smallest_end_of_the_isr() {
    let mut leader = leader(&[1, 2, 3], 0, 0, 2);
    assert_eq!(leader.on_append(at(1), Offset(10)), Effects::default());
    assert_eq!(fetch(&mut leader, 2, 2, 10), Effects::default(), "replica 3 has not fetched yet");
    assert_eq!(fetch(&mut leader, 3, 3, 6), moved(6));
    assert_eq!(fetch(&mut leader, 4, 3, 10), moved(10));
    assert_eq!(fetch(&mut leader, 5, 3, 2), Effects::default(), "REPL-1");
    assert_eq!(leader.high_watermark(), Offset(10));
}

#[test]
fn kip_966_nothing_is_committed_while_too_few_are_in_sync() {
    let mut leader = leader(&[1], 5, 5, 2);
    assert_eq!(leader.on_append(at(1), Offset(9)), Effects::default());
    assert!(!leader.has_enough_in_sync());
    let effects = fetch(&mut leader, 2, 2, 9);
    let proposal = effects.propose.expect("replica 2 has caught up");
    assert_eq!((proposal.isr, effects.high_watermark), (nodes(&[1, 2]), None));
    assert_eq!(change(&mut leader, at(3), &[1, 2], &[], 8), moved(9));
}

#[test]
fn kip_497_a_proposed_isr_member_counts_before_the_change_is_committed() {
    let mut leader = leader(&[1, 2], 10, 10, 1);
    fetch(&mut leader, 1, 2, 10);
    let proposal = fetch(&mut leader, 1, 3, 10).propose.expect("caught up");
    assert_eq!((proposal.isr, proposal.partition_epoch), (nodes(&[1, 2, 3]), PartitionEpoch(7)));
    leader.on_append(at(2), Offset(20));
    assert_eq!(fetch(&mut leader, 3, 2, 20), Effects::default(), "replica 3 may be in the ISR already");
    assert_eq!(fetch(&mut leader, 4, 3, 20), moved(20));
    assert_eq!(
        leader.proposal_to_retry(PartitionEpoch(7)).map(|proposal| proposal.isr),
        Some(nodes(&[1, 2, 3]))
    );
    assert!(leader.has_pending_proposal());
    leader.on_proposal_rejected(at(5), PartitionEpoch(7));
    assert!(!leader.has_pending_proposal());
}

#[test]
fn kip_497_a_lagging_replica_counts_until_its_removal_is_committed() {
    let mut leader = leader(&[1, 2, 3], 10, 10, 1);
    leader.on_append(at(1), Offset(20));
    fetch(&mut leader, LAG_MS + 1, 2, 20);
    let proposal = leader.check(at(LAG_MS + 2)).propose.expect("replica 3 lags");
    assert_eq!((proposal.isr, proposal.cause), (nodes(&[1, 2]), IsrCause::Lagging(nodes(&[3]))));
    assert_eq!(leader.high_watermark(), Offset(10));
    assert_eq!(leader.check(at(LAG_MS + 3)).propose, None, "one change at a time");
    assert_eq!(change(&mut leader, at(LAG_MS + 4), &[1, 2], &[], 8), moved(20));
}

#[test]
fn a_replica_at_the_end_of_an_idle_log_stays_in_sync() {
    let mut leader = leader(&[1, 2, 3], 10, 10, 1);
    fetch(&mut leader, 1, 2, 10);
    fetch(&mut leader, 1, 3, 10);
    assert_eq!(leader.check(at(LAG_MS * 100)).propose, None);
}

#[test]
fn a_replica_that_keeps_up_with_a_busy_log_stays_in_sync() {
    let mut leader = leader(&[1, 2], 0, 0, 1);
    for round in 1..100 {
        let now_ms = u64::try_from(round).expect("small") * LAG_MS / 4;
        leader.on_append(at(now_ms), Offset(round * 10));
        // The follower is always one round behind.
        fetch(&mut leader, now_ms, 2, (round - 1) * 10);
        assert_eq!(leader.check(at(now_ms)).propose, None, "round {round}");
    }
    let stuck = LAG_MS / 4 * 99;
    assert_eq!(leader.check(at(stuck + LAG_MS / 2)).propose, None);
    assert!(leader.check(at(stuck + 2 * LAG_MS)).propose.is_some());
}

#[test]
fn kip_841_and_903_a_fenced_or_restarted_replica_does_not_join_the_isr() {
    let mut leader = leader(&[1, 2], 10, 10, 1);
    leader.on_membership_change(at(1), &without(3));
    assert_eq!(fetch(&mut leader, 1, 3, 10).propose, None, "it is fenced");
    leader.on_membership_change(at(2), &|_: NodeId| Some(BrokerEpoch(99)));
    assert_eq!(fetch(&mut leader, 2, 3, 10).propose, None, "the fetch is from an earlier incarnation");
    leader.on_membership_change(at(3), &all);
    assert!(fetch(&mut leader, 3, 3, 10).propose.is_some());
}

/// A delayed fetch must not acknowledge records for the broker's next incarnation, which may have lost them.
#[test]
fn kip_903_a_fetch_from_an_earlier_incarnation_acknowledges_nothing() {
    let restarted =
        |node: NodeId| all(node).map(|epoch| if node == NodeId(2) { BrokerEpoch(25) } else { epoch });
    let mut leader = leader(&[1, 2, 3], 10, 10, 1);
    leader.on_append(at(1), Offset(20));
    fetch(&mut leader, 1, 3, 20);
    let of_new_incarnation = FollowerFetch {
        node: NodeId(2),
        broker_epoch: Some(BrokerEpoch(25)),
        fetch_offset: Offset(10),
        log_start_offset: Offset(0),
    };
    // The metadata image may show the new incarnation before or after its first fetch.
    for is_image_first in [true, false] {
        let mut leader = leader.clone();
        if is_image_first {
            leader.on_membership_change(at(2), &restarted);
        }
        leader.on_fetch(at(2), of_new_incarnation);
        assert_eq!(fetch(&mut leader, 3, 2, 20), Effects::default(), "replica 2 has lost these");
        leader.on_membership_change(at(3), &restarted);
        assert_eq!(leader.high_watermark(), Offset(10));
        let caught_up = FollowerFetch { fetch_offset: Offset(20), ..of_new_incarnation };
        assert_eq!(leader.on_fetch(at(4), caught_up), moved(20));
    }
    leader.on_membership_change(at(2), &restarted);
    assert_eq!(fetch(&mut leader, 3, 2, 20), Effects::default(), "before the new incarnation has fetched");
    assert_eq!(leader.high_watermark(), Offset(10));
}

#[test]
fn kip_207_a_new_leader_reports_when_its_epoch_start_is_committed() {
    let mut leader = leader(&[1, 2], 10, 4, 1);
    assert!(!leader.is_epoch_start_committed());
    assert_eq!(fetch(&mut leader, 1, 2, 10), moved(10));
    assert!(leader.is_epoch_start_committed());
}

#[test]
fn a_replica_below_the_epoch_start_does_not_join_the_isr() {
    let mut leader = leader(&[1], 10, 4, 1);
    // As the only ISR member, the leader commits its whole log at the next event.
    assert_eq!(fetch(&mut leader, 1, 3, 6), moved(10));
    assert_eq!(fetch(&mut leader, 2, 3, 9).propose, None);
    assert!(fetch(&mut leader, 3, 3, 10).propose.is_some());
}

/// Replicas 1 and 2 are in sync. Replica 3 has caught up, but the proposal to add it was rejected.
fn leader_with_close_third() -> Leader {
    let mut leader = leader(&[1, 2], 10, 10, 1);
    fetch(&mut leader, 1, 2, 10);
    fetch(&mut leader, 1, 3, 10);
    leader.on_proposal_rejected(at(1), PartitionEpoch(7));
    leader
}

#[test]
fn a_caught_up_replica_outside_the_isr_is_awaited_while_it_is_active() {
    let mut leader = leader_with_close_third();
    leader.on_append(at(2), Offset(12));
    assert_eq!(fetch(&mut leader, 3, 2, 12), Effects::default());
    assert_eq!(
        leader.on_membership_change(at(4), &without(3)),
        moved(12),
        "an offline replica is not awaited"
    );
}

#[test]
fn a_returning_replica_is_awaited_only_once_it_has_caught_up() {
    let mut leader = leader_with_close_third();
    leader.on_membership_change(at(2), &without(3));
    leader.on_append(at(2), Offset(20));
    assert_eq!(fetch(&mut leader, 3, 2, 20), moved(20));
    leader.on_membership_change(at(4), &all);
    leader.on_append(at(5), Offset(30));
    fetch(&mut leader, 6, 3, 12);
    assert_eq!(
        fetch(&mut leader, 7, 2, 30),
        moved(30),
        "replica 3 is far behind, although it was caught up recently"
    );
}

#[test]
fn the_minimum_isr_is_capped_at_the_replica_count() {
    let term = LeaderPartitionState {
        replicas: nodes(&[1]),
        isr: nodes(&[1]),
        elr: Vec::new(),
        in_initial_sync: Vec::new(),
        is_recovering: false,
        leader_epoch: LeaderEpoch(0),
        partition_epoch: PartitionEpoch(0),
    };
    let mut leader = Leader::new(
        at(0),
        NodeId(1),
        &term,
        &all,
        Offset(0),
        Offset(0),
        LeaderSettings { min_insync: 2, lag_ms_max: LAG_MS },
    );
    assert_eq!(leader.min_insync(), 1);
    assert_eq!(leader.on_append(at(1), Offset(3)), moved(3));
}

#[test]
fn stale_partition_updates_change_nothing() {
    let mut leader = leader(&[1, 2, 3], 10, 10, 1);
    assert_eq!(change(&mut leader, at(1), &[1], &[], 7), Effects::default());
    assert_eq!(leader.isr(), nodes(&[1, 2, 3]));
    assert_eq!(leader.on_proposal_rejected(at(1), PartitionEpoch(3)), Effects::default());
    assert_eq!(fetch(&mut leader, 1, 9, 10), Effects::default(), "node 9 is not a replica");
}

#[test]
fn the_lag_is_that_of_the_replica_furthest_behind() {
    let mut leader = leader(&[1, 2], 10, 6, 1);
    assert_eq!(leader.replica_lag_max(), 10, "nothing is known of replica 3");
    fetch(&mut leader, 1, 3, 8);
    assert_eq!(leader.replica_lag_max(), 4, "replica 2 is in sync");
    fetch(&mut leader, 2, 2, 10);
    assert_eq!(leader.replica_lag_max(), 2);
    fetch(&mut leader, 3, 3, 10);
    assert_eq!(leader.replica_lag_max(), 0);
}

#[test]
fn kip_107_the_low_watermark_is_that_of_the_live_replicas() {
    let mut leader = leader(&[1, 2, 3], 10, 10, 1);
    assert_eq!(leader.low_watermark(Offset(5)), Offset(0));
    for (node, start) in [(2, 4), (3, 3)] {
        leader.on_fetch(
            at(1),
            FollowerFetch {
                node: NodeId(node),
                broker_epoch: None,
                fetch_offset: Offset(10),
                log_start_offset: Offset(start),
            },
        );
    }
    assert_eq!(leader.low_watermark(Offset(5)), Offset(3));
    leader.on_membership_change(at(2), &without(3));
    assert_eq!(leader.low_watermark(Offset(5)), Offset(4));
    assert_eq!(leader.replica(NodeId(2)).and_then(|state| state.log_start_offset), Some(Offset(4)));
    assert!(Offset(4) <= leader.highest_log_start_offset(Offset::ZERO));
}

#[test]
fn kip_966_below_the_minimum_removed_replicas_join_the_elr_and_nothing_is_committed() {
    let mut leader = leader(&[1, 2], 10, 10, 2);
    leader.on_append(at(1), Offset(12));
    let proposal = leader.check(at(LAG_MS + 1)).propose.expect("replica 2 lags");
    assert_eq!((proposal.isr, proposal.elr), (nodes(&[1]), nodes(&[2])));
    let now = at(LAG_MS + 2);
    assert_eq!(change(&mut leader, now, &[1], &[2], 8), Effects::default());
    let settings = LeaderSettings { min_insync: 1, lag_ms_max: LAG_MS };
    let effects = leader.configure(now, settings);
    let proposal = effects.propose.expect("one replica meets the new minimum, so the ELR is cleared");
    assert_eq!((effects.high_watermark, proposal.cause), (None, IsrCause::EnoughInSync));
    assert_eq!((proposal.isr, proposal.elr), (nodes(&[1]), nodes(&[])));
    assert_eq!(
        leader.on_append(now, Offset(13)),
        Effects::default(),
        "the metadata log has not cleared the ELR yet"
    );
    assert_eq!(change(&mut leader, now, &[1], &[], 9), moved(13));
}

#[test]
fn kip_966_the_elr_is_cleared_when_the_isr_reaches_the_minimum() {
    let mut leader = leader(&[1], 10, 10, 2);
    assert_eq!(change(&mut leader, at(1), &[1], &[2], 8), Effects::default());
    let proposal = fetch(&mut leader, 2, 3, 10).propose.expect("replica 3 has caught up");
    assert_eq!((proposal.isr, proposal.elr), (nodes(&[1, 3]), nodes(&[])));
}

#[test]
fn kip_966_an_unneeded_elr_is_cleared_without_waiting_for_the_next_check() {
    let mut leader = leader(&[1, 2], 10, 10, 1);
    leader.on_append(at(1), Offset(12));
    let effects = change(&mut leader, at(LAG_MS + 2), &[1], &[2], 8);
    assert_eq!(effects.high_watermark, None);
    let proposal = effects.propose.expect("the controller used a larger minimum");
    assert_eq!(
        (proposal.isr, proposal.elr, proposal.cause),
        (nodes(&[1]), nodes(&[]), IsrCause::EnoughInSync)
    );
    assert_eq!(change(&mut leader, at(LAG_MS + 3), &[1], &[], 9), moved(12));
}

/// After an unclean election the partition is in recovery until its leader reports otherwise.
#[test]
fn kip_704_no_replica_joins_the_isr_until_the_leader_has_recovered() {
    let mut term = LeaderPartitionState {
        replicas: nodes(&[1, 2, 3]),
        isr: nodes(&[1]),
        elr: Vec::new(),
        in_initial_sync: Vec::new(),
        is_recovering: true,
        leader_epoch: LeaderEpoch(4),
        partition_epoch: PartitionEpoch(7),
    };
    let settings = LeaderSettings { min_insync: 1, lag_ms_max: LAG_MS };
    let mut leader = Leader::new(at(0), NodeId(1), &term, &all, Offset(10), Offset(4), settings);
    let proposal = leader.configure(at(0), settings).propose.expect("the leader reports its recovery");
    assert_eq!((proposal.isr, proposal.cause), (nodes(&[1]), IsrCause::Recovered));
    assert_eq!(fetch(&mut leader, 1, 2, 10).propose, None, "one change at a time");
    leader.on_proposal_rejected(at(2), PartitionEpoch(7));
    assert_eq!(fetch(&mut leader, 3, 2, 10).propose, None, "the metadata log does not have the recovery yet");
    assert_eq!(
        leader.check(at(4)).propose.map(|proposal| proposal.cause),
        Some(IsrCause::Recovered),
        "proposed again"
    );
    term.is_recovering = false;
    term.partition_epoch = PartitionEpoch(8);
    leader.on_partition_change(at(5), &term);
    let proposal = fetch(&mut leader, 6, 2, 10).propose.expect("replica 2 may join");
    assert_eq!((proposal.isr, proposal.cause), (nodes(&[1, 2]), IsrCause::CaughtUp(NodeId(2))));
}

/// Node 1 leads a partition that is reassigned from `[1, 2]` to `[4, 2]`, so node 4 does an initial sync.
#[test]
fn a_replica_in_its_initial_sync_is_not_awaited_until_it_has_caught_up() {
    let mut term = LeaderPartitionState {
        replicas: nodes(&[1, 2]),
        isr: nodes(&[1, 2]),
        elr: Vec::new(),
        in_initial_sync: Vec::new(),
        is_recovering: false,
        leader_epoch: LeaderEpoch(4),
        partition_epoch: PartitionEpoch(7),
    };
    let settings = LeaderSettings { min_insync: 3, lag_ms_max: LAG_MS };
    let mut leader = Leader::new(at(0), NodeId(1), &term, &all, Offset(10), Offset(10), settings);
    fetch(&mut leader, 1, 2, 10);
    term.replicas = nodes(&[4, 2, 1]);
    term.in_initial_sync = nodes(&[4]);
    term.partition_epoch = PartitionEpoch(8);
    leader.on_partition_change(at(2), &term);
    leader.on_membership_change(at(2), &all);
    assert_eq!(leader.min_insync(), 2, "node 4 does not count yet");
    leader.on_append(at(3), Offset(20));
    assert_eq!(fetch(&mut leader, 4, 2, 20), moved(20), "node 4 is not awaited");
    assert_eq!((leader.replica_lag_max(), leader.low_watermark(Offset(0))), (0, Offset(0)));
    assert_eq!(fetch(&mut leader, 5, 4, 12), Effects::default());
    let proposal = fetch(&mut leader, 6, 4, 20).propose.expect("node 4 has caught up");
    assert_eq!(proposal.isr, nodes(&[4, 2, 1]));
    term.isr = nodes(&[4, 2, 1]);
    term.in_initial_sync = Vec::new();
    term.partition_epoch = PartitionEpoch(9);
    leader.on_partition_change(at(7), &term);
    assert_eq!(leader.min_insync(), 3, "node 4 counts now");
    // The reassignment completes and removes node 2.
    term.replicas = nodes(&[4, 1]);
    term.isr = nodes(&[4, 1]);
    term.partition_epoch = PartitionEpoch(10);
    leader.on_partition_change(at(8), &term);
    leader.on_append(at(9), Offset(30));
    assert_eq!(fetch(&mut leader, 10, 2, 30), Effects::default(), "node 2 is not a replica");
    assert_eq!(fetch(&mut leader, 11, 4, 30), moved(30));
    assert!(leader.replica(NodeId(2)).is_none() && leader.replica(NodeId(4)).is_some());
}

#[test]
fn a_follower_with_a_full_disk_is_neither_awaited_nor_admitted_but_reports_its_log_start() {
    let ineligible = |leader: &mut Leader, now_ms: u64, offset: i64| {
        let fetch = FollowerFetch {
            node: NodeId(3),
            broker_epoch: Some(INELIGIBLE_EPOCH),
            fetch_offset: Offset(offset),
            log_start_offset: Offset(4),
        };
        leader.on_fetch(at(now_ms), fetch)
    };
    let mut leader = leader(&[1, 2, 3], 5, 5, 2);
    fetch(&mut leader, 1, 3, 5);
    leader.on_append(at(2), Offset(9));
    fetch(&mut leader, 3, 2, 9);
    assert_eq!(
        change(&mut leader, at(4), &[1, 2], &[], 8),
        Effects::default(),
        "replica 3 was caught up just now"
    );
    assert_eq!(ineligible(&mut leader, 5, 5), moved(9));
    assert_eq!(ineligible(&mut leader, 6, 9), Effects::default());
    assert_eq!(leader.replica(NodeId(3)).unwrap().log_start_offset, Some(Offset(4)));

    leader.on_append(at(7), Offset(12));
    fetch(&mut leader, 8, 3, 7);
    assert_eq!(fetch(&mut leader, 9, 2, 12), moved(12), "it is not awaited while it catches up");
    assert_eq!(fetch(&mut leader, 10, 3, 12).propose.unwrap().isr, nodes(&[1, 2, 3]));
}

/// All brokers are active, and one is degraded.
struct Degraded(i32);

impl Membership for Degraded {
    fn live_epoch(&self, node: NodeId) -> Option<BrokerEpoch> {
        all(node)
    }

    fn is_degraded(&self, node: NodeId) -> bool {
        node.get() == self.0
    }
}

#[test]
fn degraded_follower_is_waited_for_until_its_removal_commits_and_returns_only_if_it_is_needed() {
    let mut leader = leader(&[1, 2, 3], 10, 10, 2);
    leader.on_membership_change(at(1), &Degraded(3));
    leader.on_append(at(1), Offset(20));
    assert_eq!(leader.remove_impaired(at(2), LAG_MS).map(|it| it.isr), Some(nodes(&[1, 2])));
    assert_eq!(fetch(&mut leader, 3, 2, 20), Effects::default());
    assert_eq!(change(&mut leader, at(4), &[1, 2], &[], 8), moved(20));
    assert_eq!(fetch(&mut leader, 5, 3, 20), Effects::default(), "it has caught up, but stays out");
    leader.on_append(at(6), Offset(30));
    assert_eq!(fetch(&mut leader, 7, 2, 30), moved(30));
    change(&mut leader, at(8), &[1], &[2], 9);
    assert_eq!(fetch(&mut leader, 9, 3, 30).propose.map(|it| it.isr), Some(nodes(&[1, 3])));
}

#[test]
fn lead_2_no_early_removal_leaves_fewer_than_two_or_the_minimum() {
    for (isr, min_insync) in [(&[1, 3][..], 1), (&[1, 2, 3], 3)] {
        let mut leader = leader(isr, 10, 10, min_insync);
        leader.on_membership_change(at(1), &Degraded(3));
        leader.on_append(at(1), Offset(20));
        fetch(&mut leader, 5_000, 2, 5);
        assert_eq!(leader.remove_impaired(at(5_000), 1_000), None);
    }
}

#[test]
fn silent_follower_is_removed_early_only_if_the_other_one_fetches() {
    let mut leader = leader(&[1, 2, 3], 10, 10, 1);
    leader.on_append(at(1), Offset(20));
    assert_eq!(leader.remove_impaired(at(2_000), 1_000), None, "the fault may be the leader's");
    fetch(&mut leader, 2_000, 2, 20);
    assert_eq!(leader.remove_impaired(at(2_000), 2_001), None);
    assert_eq!(leader.remove_impaired(at(2_000), 1_000).map(|it| it.isr), Some(nodes(&[1, 2])));
    assert_eq!(change(&mut leader, at(2_001), &[1, 2], &[], 8), moved(20));
}

//! Rebalances are counted by cause.

use chronik_types::ErrorCode;
use chronik_types::log_event::RebalanceCause;

use crate::common::{Harness, Join};

/// The non-zero counts.
fn counts(harness: &Harness) -> Vec<(&'static str, u64)> {
    let counts = RebalanceCause::ALL.map(|cause| (cause.label(), harness.config.rebalances.get(cause)));
    counts.into_iter().filter(|(_, count)| *count > 0).collect()
}

/// The counts after forming a stable group of two members, the leader first, and then running `action`.
fn counts_after(action: impl FnOnce(&mut Harness, &[String])) -> Vec<(&'static str, u64)> {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 2);
    action(&mut harness, &members);
    counts(&harness)
}

#[test]
fn members_that_join_together_count_as_one_rebalance() {
    assert_eq!(counts_after(|_, _| ()), [("joined", 1)]);
}

#[test]
fn leaving_member_counts_as_left() {
    let counts = counts_after(|harness, members| {
        harness.send_leave("g", &[(&members[1], None)]);
    });
    assert_eq!(counts, [("joined", 1), ("left", 1)]);
}

#[test]
fn rejoining_leader_counts_as_rejoined() {
    let counts = counts_after(|harness, members| {
        harness.send_join(&Join { member_id: &members[0], ..Join::default() });
    });
    assert_eq!(counts, [("joined", 1), ("rejoined", 1)]);
}

#[test]
fn changed_metadata_counts_as_subscription() {
    let counts = counts_after(|harness, members| {
        let protocols = [(Join::default().protocols[0].0, &b"changed"[..])];
        harness.send_join(&Join { member_id: &members[1], protocols: &protocols, ..Join::default() });
    });
    assert_eq!(counts, [("joined", 1), ("subscription", 1)]);
}

#[test]
fn expired_session_counts_as_timeout() {
    let session_ms = u64::try_from(Join::default().session_timeout_ms).unwrap();
    assert_eq!(counts_after(|harness, _| harness.advance(session_ms + 1)), [("joined", 1), ("timeout", 1)]);
}

#[test]
fn failed_assignment_write_counts_as_other() {
    let mut harness = Harness::new();
    let (_, id) = harness.send_new(&Join::default());
    harness.advance(harness.config.group_initial_rebalance_delay_ms);
    harness.append_error = Some(ErrorCode::NotEnoughReplicas);
    harness.send_sync("g", 1, &id, &[(&id, "all")]);
    assert_eq!(counts(&harness), [("joined", 1), ("other", 1)]);
}

#[test]
fn ids_chosen_by_clients_do_not_affect_the_cause() {
    for instance in ["app;v2", "members left"] {
        let mut harness = Harness::new();
        harness.send_join(&Join { instance: Some(instance), ..Join::default() });
        assert_eq!(counts(&harness), [("joined", 1)], "{instance}");
    }
}

#[test]
fn counts_survive_a_shard_reload() {
    assert_eq!(counts_after(|harness, _| harness.fail_over()), [("joined", 1)]);
}

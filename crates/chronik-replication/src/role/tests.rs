//! Applies every event to every reachable state, and decides every write in each.

use std::collections::{BTreeMap, BTreeSet};

use chronik_types::{ErrorCode, MonotonicMs, Offset, PartitionEpoch};

use super::*;
use crate::{LeaderPartitionState, LeaderSettings};

const EPOCHS: [LeaderEpoch; 3] = [LeaderEpoch(0), LeaderEpoch(1), LeaderEpoch(2)];
const COUNT_MAX: u32 = 2;
const BOTH: [bool; 2] = [false, true];

fn leader_in(leader_epoch: LeaderEpoch) -> Box<Leader> {
    let term = LeaderPartitionState {
        replicas: vec![NodeId(1)],
        isr: vec![NodeId(1)],
        elr: Vec::new(),
        in_initial_sync: Vec::new(),
        is_recovering: false,
        leader_epoch,
        partition_epoch: PartitionEpoch(0),
    };
    let settings = LeaderSettings { min_insync: 1, lag_ms_max: 1 };
    Box::new(Leader::new(MonotonicMs(0), NodeId(1), &term, &|_| None, Offset::ZERO, Offset::ZERO, settings))
}

fn events() -> Vec<RoleEvent> {
    use RoleEvent as E;
    let mut events = vec![
        E::Complete,
        E::Pause,
        E::Resume,
        E::BeginHandover,
        E::EndHandover,
        E::Seal,
        E::Delete,
        E::Reassign,
    ];
    for is_replicated in BOTH {
        events.extend(BOTH.map(|is_in_sync| E::Assign { is_replicated, is_in_sync }));
    }
    for epoch in EPOCHS {
        events.extend([E::Adopt, E::Wait, E::Postpone, E::Fail].map(|event| event(epoch)));
        events.extend(BOTH.map(|is_mirror| E::Lead { leader: leader_in(epoch), is_mirror }));
        for leader in [2, 3].map(NodeId) {
            events.extend(BOTH.map(|may_truncate| E::Follow { epoch, leader, may_truncate }));
        }
    }
    events
}

/// Calls `check` with the states before and after each transition. Returns the views of all states.
fn explore(check: impl Fn(&Role, &RoleEvent, Transition, &Role)) -> BTreeSet<RoleView> {
    let key = |it: &Role| {
        (it.view(), it.follows(NodeId(2), it.epoch), it.is_sealed, it.pause_count, it.handover_count)
    };
    let (mut seen, mut open) = (BTreeSet::from([key(&Role::default())]), vec![Role::default()]);
    let events = events();
    while let Some(before) = open.pop() {
        for event in &events {
            let mut after = before.clone();
            let transition = after.apply(event.clone());
            check(&before, event, transition, &after);
            if after.pause_count.max(after.handover_count) <= COUNT_MAX && seen.insert(key(&after)) {
                open.push(after);
            }
        }
    }
    seen.into_iter().map(|key| key.0).collect()
}

/// The epoch and the duty for which an event has prepared the log.
#[expect(clippy::wildcard_enum_match_arm, reason = "no other event begins a role")]
fn duty_of(event: &RoleEvent) -> Option<(LeaderEpoch, Duty)> {
    match *event {
        RoleEvent::Lead { ref leader, .. } => Some((leader.leader_epoch(), Duty::Lead)),
        RoleEvent::Adopt(epoch) => Some((epoch, Duty::Lead)),
        RoleEvent::Follow { epoch, leader, may_truncate } => {
            Some((epoch, Duty::Follow { leader, may_truncate }))
        }
        RoleEvent::Wait(epoch) => Some((epoch, Duty::Wait)),
        _ => None,
    }
}

#[test]
fn every_event_keeps_the_rules_in_every_state() {
    let views = explore(|before, event, transition, after| {
        let (old, new) = (before.view(), after.view());
        let holds = |is_true: bool, rule: &str| assert!(is_true, "{rule}: {before:?}, {event:?}, {after:?}");
        holds(old.epoch <= new.epoch, "the epoch never falls");
        let is_kept = new.epoch == old.epoch && (new.phase == old.phase || new.phase == Phase::Reassigned);
        holds(!old.is_removed() || is_kept, "a removal is final");
        let is_deposed = old.is_leading() && !new.is_leading();
        holds(!is_deposed || transition == Transition::NotLeading, "leaving the lead fails all requests");
        holds(transition != Transition::NotLeading || !new.is_leading(), "no leader fails all requests");
        let is_elected = new.is_leading() && !old.leads_in(new.epoch);
        holds(!is_elected || transition == Transition::Elected, "a new epoch fails the appends of the last");
        holds(!is_elected || matches!(event, RoleEvent::Lead { .. }), "only a prepared log leads");
        let leader_epoch = after.clone().leader().map(|it| it.leader_epoch());
        holds(leader_epoch == new.is_leading().then_some(new.epoch), "the view shows the leader's epoch");
        holds(!before.is_sealed || new.is_paused, "a seal is final");
        holds(
            (old.is_in_sync && !new.is_in_sync) == (transition == Transition::LeftIsr),
            "consumers are woken",
        );
        holds(RoleView::from_bits(new.to_bits()) == new, "the view fits into its bits");
        if let RoleEvent::Postpone(epoch) | RoleEvent::Fail(epoch) = *event {
            holds(
                new.is_leading() == (old.is_leading() && epoch <= old.epoch),
                "only an ended epoch is resigned",
            );
        }
        if let RoleEvent::Delete | RoleEvent::Reassign = event {
            holds(new.is_removed(), "every state can be removed");
        }
        match duty_of(event).map(|(epoch, duty)| (epoch, duty, before.plan(epoch, duty))) {
            Some((_, _, Plan::Ignore)) => {
                holds(new == old && transition == Transition::None, "an ignored role");
            }
            Some((epoch, _, Plan::Change)) => {
                holds(new.epoch == epoch && transition != Transition::None, "a change");
            }
            Some((_, Duty::Follow { may_truncate, .. }, Plan::Update)) => {
                holds(
                    new.may_truncate() == may_truncate && transition == Transition::None,
                    "a follower's update",
                );
            }
            Some((epoch, _, Plan::Update)) => holds(old.leads_in(epoch), "a leader's update"),
            None => holds(new.epoch == old.epoch, "only a role changes the epoch"),
        }
    });
    // Eight phases in three epochs and three before the first role, each with six flags.
    assert_eq!(views.len(), (8 * 3 + 3) << 6);
}

#[test]
fn pauses_and_handovers_are_counted() {
    use RoleEvent::{BeginHandover, EndHandover, Pause, Resume};
    let mut role = Role::default();
    let flags =
        [Pause, BeginHandover, Pause, BeginHandover, Resume, EndHandover, Resume, EndHandover].map(|event| {
            assert_eq!(role.apply(event), Transition::None);
            u8::from(role.view().is_paused) + u8::from(role.view().is_handing_over)
        });
    assert_eq!(flags, [1, 2, 2, 2, 2, 2, 1, 0]);
}

#[test]
fn every_write_gets_the_verdict_of_the_first_matching_row() {
    use Confirmation::{Appended, Committed};
    let mut all_terms = Vec::new();
    for only_in in EPOCHS.map(Some).into_iter().chain([None]) {
        all_terms.extend([Appended, Committed].map(|confirmation| WriteTerms { confirmation, only_in }));
    }
    let mut counts = BTreeMap::<usize, u32>::new();
    for role in explore(|_, _, _, _| ()) {
        for lease in [Lease::Valid, Lease::Waived, Lease::Expired] {
            for &terms in &all_terms {
                let has_no_lease = role.is_replicated && lease != Lease::Valid;
                let rows = [
                    (role.is_leading() && role.is_paused, Verdict::StayQueued),
                    (terms.only_in.is_some_and(|it| it != role.epoch), Verdict::Refuse),
                    (!role.is_leading(), Verdict::Refuse),
                    (role.phase == Phase::Leading { is_mirror: true }, Verdict::Refuse),
                    (terms.confirmation == Committed, Verdict::Write(Committed)),
                    (has_no_lease && lease == Lease::Expired, Verdict::Refuse),
                    (has_no_lease, Verdict::Write(Committed)),
                    (role.is_handing_over, Verdict::Write(Committed)),
                    (true, Verdict::Write(Appended)),
                ];
                let row = rows.iter().position(|(matches, _)| *matches).unwrap();
                assert_eq!(
                    decide_write(role, terms, || lease),
                    rows[row].1,
                    "{role:?}, {terms:?}, {lease:?}"
                );
                *counts.entry(row).or_default() += 1;
            }
        }
    }
    assert_eq!(counts.len(), 9, "every row is reached");
}

#[test]
fn only_a_replicated_leader_needs_a_proof() {
    let leading = RoleView {
        epoch: LeaderEpoch(i32::MAX),
        phase: Phase::Leading { is_mirror: false },
        ..Role::default().view()
    };
    let replicated = RoleView::from_bits(RoleView { is_replicated: true, ..leading }.to_bits());
    assert_eq!([leading.check_leader(|| false), replicated.check_leader(|| true)], [Ok(leading.epoch); 2]);
    assert_eq!(replicated.check_leader(|| false), Err(ErrorCode::NotLeaderOrFollower));
    let errors = [Phase::Adopting, Phase::Reassigned, Phase::Deleted]
        .map(|phase| RoleView { phase, ..leading }.check_leader(|| true).unwrap_err());
    assert_eq!(
        errors,
        [ErrorCode::NotLeaderOrFollower, ErrorCode::NotLeaderOrFollower, ErrorCode::UnknownTopicOrPartition]
    );
}

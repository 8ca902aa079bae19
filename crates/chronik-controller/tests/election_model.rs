//! An exhaustive search of the elections of one partition with three replicas (ADR 94 and 95). It runs no product
//! code: change a rule here first. Comments name the functions that a step stands for.
//!
//! Only the number of records is bounded. Any wait may time out, and any broker may be fenced. A fault takes effect
//! when its broker registers. With [`Variant::Kill`], only the faults are restricted, and no loss is allowed. Metadata changes are atomic, and so are an election and its reports, because logs do not
//! change without a leader and a registration removes a report.
//!
//! Gaps, retention, compaction, reassignments, the return of an old disk and liveness are not modelled.

#![cfg(test)]

use std::collections::HashSet;
use std::fmt::Write as _;
use std::iter::successors;

use Role::{Elr, Isr, Leader, Out};
use Variant::{Flush, Kill, Toggle, Unclean, Undo, VolatileCache};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Property {
    /// REPL-5: a leader has all committed records. After an unclean election it may lack any. After
    /// `min.insync.replicas` members have failed without `flush.messages=1`, it may lack those that the base lacks.
    Safe,
    /// REPL-6: a replica sets a committed record aside before it truncates it.
    Kept,
    /// If the newest record is committed and a replica reports it, the winner of a clean recovery has it.
    Newest,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Variant {
    /// All replicas have `flush.messages=1` from the start.
    Flush,
    /// Each replica's `flush.messages` changes at any time.
    Toggle,
    /// A power loss can undo a truncation. The product syncs each one.
    Undo,
    /// Any replica can be elected uncleanly, with or without a report.
    Unclean,
    /// One power loss can also lose synced records. Only [`Property::Kept`] is checked.
    VolatileCache,
    /// A killed replica may return with any prefix of its log. Faults and timeouts stay within the guarantee's budget.
    Kill,
    // The alternatives that ADR 94 rejects.
    TrustAfterKill,
    FirstReportWins,
    LongestWins,
    NoBase,
    ReportWithoutSync,
    TrustCurrentSetting,
}

/// A set of records, with one bit for each in the order of their appends. So a prefix is a subset, and comparing two
/// logs as numbers compares their last epochs and then their end offsets.
type Log = u8;
const RECORDS_MAX: u32 = 5;

fn contains(log: Log, part: Log) -> bool {
    part & !log == 0
}

fn first(log: Log) -> Log {
    log.isolate_lowest_one()
}

fn last(log: Log) -> Log {
    log.checked_ilog2().map_or(0, |bit| 1 << bit)
}

fn prefixes(log: Log) -> impl Iterator<Item = Log> {
    successors(Some(log), |log| (*log != 0).then(|| log ^ last(*log)))
}

/// A *member* is in the ISR or the ELR. In a recovery, the only member is the *base*.
#[derive(Clone, Copy, Debug, Default, PartialEq, PartialOrd)]
enum Role {
    #[default]
    Out,
    Elr,
    Isr,
    Leader,
}

#[derive(Clone, Copy, Default, PartialEq)]
struct Replica {
    role: Role,
    log: Log,
    synced: Log,
    /// The log before a truncation that is not synced yet.
    before_truncation: Log,
    /// Whether its registration file lists the topic, so that it acknowledges only synced records.
    flushes: bool,
    is_rebooted: bool,
    /// Whether it has lost data, and has neither led nor joined the ISR since. Set only with [`Variant::Kill`].
    is_damaged: bool,
}

impl Replica {
    fn sync(&mut self) {
        (self.synced, self.before_truncation) = (self.log, 0);
    }

    fn acknowledged(self) -> Log {
        if self.flushes { self.synced } else { self.log }
    }
}

#[derive(Clone, Copy, Default, PartialEq)]
struct State {
    replicas: [Replica; 3],
    appended: Log,
    /// The leader's log at its election.
    epoch_start: Log,
    /// The records of the epochs before the latest recovery epoch.
    before_recovery: Log,
    is_recovering: bool,
    has_cache_failed: bool,
    committed: Log,
    /// The committed records that no election was allowed to lose. It is also the leader's high watermark.
    owed: Log,
    /// The members' power losses and emptied disks since the ISR last reached its minimum.
    fault_count: u8,
}

impl State {
    fn leader(&self) -> Option<Replica> {
        self.replicas.iter().find(|it| it.role == Leader).copied()
    }

    fn count(&self, least: Role) -> u8 {
        let [a, b, c] = &self.replicas;
        u8::from(least <= a.role) + u8::from(least <= b.role) + u8::from(least <= c.role)
    }

    fn replace_role(&mut self, from: Role, to: Role) {
        self.replicas.iter_mut().filter(|it| it.role == from).for_each(|it| it.role = to);
    }

    /// Equal for states that differ only in the order of their replicas. A new field must be added here.
    fn key(&self) -> u128 {
        let mut keys = self.replicas.map(|it| {
            let flags = (it.role as u8) << 2 | u8::from(it.flushes) << 1 | u8::from(it.is_rebooted);
            u32::from_le_bytes([
                it.log,
                it.synced,
                it.before_truncation,
                flags << 1 | u8::from(it.is_damaged),
            ])
        });
        keys.sort_unstable();
        let flags =
            self.fault_count << 2 | u8::from(self.is_recovering) << 1 | u8::from(self.has_cache_failed);
        let epoch_start = if self.count(Leader) == 0 { 0 } else { self.epoch_start | self.owed };
        let mut key = u128::from(keys[0]) << 64 | u128::from(keys[1]) << 32 | u128::from(keys[2]);
        for part in [self.appended, epoch_start, self.before_recovery, self.committed, self.owed, flags] {
            key = key << RECORDS_MAX | u128::from(part);
        }
        key
    }
}

/// Takes a step's name, the property that the step itself violates, and its change.
type Step<'a> = dyn FnMut(&'static str, Option<Property>, &dyn Fn(&mut State)) + 'a;

#[derive(Debug)]
struct Model {
    record_count: u32,
    min_isr: u8,
    variants: &'static [Variant],
}

impl Model {
    fn has(&self, variant: Variant) -> bool {
        self.variants.contains(&variant)
    }

    /// Whether faults of these replicas, one bit each, stay within the budget. Earlier faults count as damaged members,
    /// and as members that are missing from the minimum ISR.
    fn allows_faults(&self, state: &State, faulty: u8) -> bool {
        let members = state.replicas.iter().enumerate().filter(|(_, it)| it.role != Out);
        let count = members.filter(|(i, it)| faulty >> i & 1 == 1 || it.is_damaged).count();
        !self.has(Kill) || count < self.min_isr.min(state.count(Elr)).into()
    }

    /// Replica `i` registers after a power loss with `log`; `None` is an empty disk.
    fn reboot(&self, state: &mut State, i: usize, log: Option<Log>) {
        state.replicas[i].is_damaged = self.has(Kill);
        self.register(state, i, log, state.replicas[i].flushes);
    }

    /// `distrust_replica` if it `keeps_place`, and otherwise `lose_replica`.
    fn register(&self, state: &mut State, i: usize, log: Option<Log>, keeps_place: bool) {
        let is_last = state.count(Elr) == 1;
        let replica = &mut state.replicas[i];
        replica.log = log.unwrap_or(0);
        replica.sync();
        if replica.role == Out {
            return;
        }
        state.fault_count = self.min_isr.min(state.fault_count + u8::from(!self.has(Kill)));
        if log.is_some() && (keeps_place || is_last) {
            replica.is_rebooted |= !is_last;
            replica.role = if replica.role == Leader { Isr } else { replica.role };
            state.is_recovering |= is_last;
            return;
        }
        (replica.role, replica.is_rebooted) = (Out, false);
        if state.count(Isr) == 0 {
            state.replace_role(Elr, Isr);
        }
        let is_last_rebooted = state.count(Elr) == 1 && state.replicas.iter().any(|it| it.is_rebooted);
        state.is_recovering |= is_last || is_last_rebooted;
    }

    fn fault_steps(&self, state: &State, i: usize, step: &mut Step<'_>) {
        let (replica, may_lose_data) = (state.replicas[i], self.allows_faults(state, 1 << i));
        for log in
            prefixes(replica.log).filter(|log| self.has(Kill) && (may_lose_data || *log == replica.log))
        {
            step("is killed", None, &|next| {
                next.replicas[i].is_damaged |= log != replica.log;
                if self.has(Variant::TrustAfterKill) {
                    (next.replicas[i].log, next.replicas[i].synced) = (log, replica.synced & log);
                } else {
                    self.register(next, i, Some(log), true);
                }
            });
        }
        if !may_lose_data {
            return;
        }
        for log in prefixes(replica.log).chain(prefixes(replica.before_truncation)) {
            if contains(log, replica.synced) {
                step("loses power", None, &|next| self.reboot(next, i, Some(log)));
            } else if self.has(VolatileCache) && !state.has_cache_failed {
                step("loses its cache", None, &|next| {
                    next.has_cache_failed = true;
                    self.reboot(next, i, Some(log));
                });
            }
        }
        step("is emptied", None, &|next| self.reboot(next, i, None));
    }

    fn common_steps(&self, state: &State, i: usize, step: &mut Step<'_>) {
        let replica = state.replicas[i];
        if replica.flushes {
            step("syncs", None, &|next| next.replicas[i].sync());
        }
        if self.has(Toggle) {
            step("changes flush", None, &|next| {
                next.replicas[i].flushes = !replica.flushes;
                if !replica.flushes && !self.has(Variant::TrustCurrentSetting) {
                    next.replicas[i].sync();
                }
            });
        }
        let is_trusted = |j: usize| j != i && Isr <= state.replicas[j].role && !state.replicas[j].is_rebooted;
        if replica.role == Isr && (0..3).any(is_trusted) {
            step("leaves the ISR", None, &|next| {
                let is_needed = state.count(Isr) <= self.min_isr;
                next.replicas[i].role = if is_needed { Elr } else { Out };
                next.replicas[i].is_rebooted &= is_needed;
            });
        }
    }

    /// `SetPartitionLeader` and `may_leader_lack_records`. `reported` has a bit for each replica with a report.
    fn elect(&self, state: &mut State, i: usize, reported: u8) {
        let winner = state.replicas[i];
        let mut rebooted_report_count = 0;
        for (j, replica) in state.replicas.iter_mut().enumerate() {
            if reported >> j & 1 == 1 && !self.has(Variant::ReportWithoutSync) {
                replica.sync();
            }
            let is_compared = replica.is_rebooted && replica.log <= winner.log;
            rebooted_report_count += reported >> i & reported >> j & u8::from(is_compared);
            if winner.role == Out {
                (replica.role, replica.is_rebooted) = (Out, false);
            } else if winner.role == Elr && replica.role == Isr {
                replica.role = Elr;
            }
        }
        state.is_recovering |= winner.role == Out;
        if state.is_recovering || winner.is_rebooted && rebooted_report_count < 2 {
            state.before_recovery = state.appended;
        }
        (state.replicas[i].role, state.replicas[i].is_rebooted) = (Leader, false);
        state.replicas[i].is_damaged = false;
        state.epoch_start = winner.log;
        if self.has(VolatileCache) {
            state.owed &= winner.log;
        }
    }

    /// `rebooted_winner`. A member that has been fenced since its report misses the wait, and so may have more.
    fn may_win(&self, state: &State, i: usize, reported: u8) -> bool {
        let (mut compared_count, mut late) = (0, 0);
        for (j, member) in state.replicas.iter().enumerate().filter(|(_, it)| it.role != Out) {
            let is_compared =
                reported >> j & 1 == 1 && member.is_rebooted && member.log <= state.replicas[i].log;
            compared_count += u8::from(is_compared);
            late |= u8::from(!is_compared) << j;
        }
        let wanted_count = if self.has(Variant::FirstReportWins) { 1 } else { self.min_isr.max(2) };
        wanted_count.min(state.count(Elr)) <= compared_count || self.allows_faults(state, late)
    }

    /// `elections::elect` and `requested_elections`.
    fn election_steps(&self, state: &State, i: usize, step: &mut Step<'_>) {
        let replica = state.replicas[i];
        let rank = |log: Log| if self.has(Variant::LongestWins) { log.count_ones() } else { log.into() };
        if replica.role != Out && !replica.is_rebooted && !state.is_recovering {
            step("is elected", None, &|next| self.elect(next, i, 0));
        }
        let base = state.replicas.iter().position(|it| it.role == Isr).filter(|_| state.is_recovering);
        for reported in (0..8).filter(|set: &u8| set >> i & 1 == 1) {
            if let Some(base) = base.filter(|base| reported >> base & 1 == 1) {
                // `Comparison::winner`. The report of a fenced broker counts as none.
                let base_log = state.replicas[base].log;
                let is_candidate = |log| contains(log, base_log) || self.has(Variant::NoBase);
                let logs = (0..3).filter(|j| reported >> j & 1 == 1).map(|j| state.replicas[j].log);
                let best = logs.clone().filter(|log| is_candidate(*log)).map(rank).max();
                let loses_tie = i != base && rank(replica.log) == rank(base_log);
                if is_candidate(replica.log) && best == Some(rank(replica.log)) && !loses_tie {
                    let newest = last(state.appended) & state.owed;
                    let lacks_newest = logs.clone().any(|log| !contains(replica.log, log & newest));
                    // An undone truncation can give the base a record that excludes the best log.
                    let violated = (lacks_newest && !self.has(Undo)).then_some(Property::Newest);
                    step("wins the recovery", violated, &|next| {
                        if state.fault_count == self.min_isr && !self.has(Flush) {
                            next.owed &= base_log;
                        }
                        self.elect(next, i, reported);
                    });
                }
            } else if replica.is_rebooted && !state.is_recovering && self.may_win(state, i, reported) {
                step("wins among members", None, &|next| self.elect(next, i, reported));
            }
        }
        for reported in (0..8).filter(|_| self.has(Unclean)) {
            step("is elected uncleanly", None, &|next| {
                self.elect(next, i, reported);
                // `await_unsynced_records`.
                if replica.flushes {
                    next.replicas[i].sync();
                }
                if next.is_recovering {
                    (next.owed, next.fault_count) = (next.owed & replica.log, self.min_isr);
                }
            });
        }
    }

    fn leader_steps(&self, state: &State, i: usize, step: &mut Step<'_>) {
        step("is fenced", None, &|next| next.replicas[i].role = Isr);
        if state.is_recovering {
            step("ends the recovery", None, &|next| next.is_recovering = false);
        }
        if state.appended.count_ones() < self.record_count {
            step("appends", None, &|next| {
                next.replicas[i].log |= state.appended + 1;
                next.appended |= state.appended + 1;
            });
        }
        let isr = state.replicas.iter().filter(|it| Isr <= it.role);
        let has_enough = self.min_isr <= state.count(Isr) && state.count(Elr) == state.count(Isr);
        if has_enough && isr.clone().all(|it| contains(state.replicas[i].log, it.log)) {
            let record = first(isr.fold(!state.owed, |all, it| all & it.acknowledged()));
            step("commits", None, &|next| {
                (next.committed, next.owed) = (state.committed | record, state.owed | record);
            });
        }
    }

    fn follower_steps(&self, state: &State, i: usize, leader: Log, step: &mut Step<'_>) {
        let replica = state.replicas[i];
        if contains(leader, replica.log) {
            step("fetches", None, &|next| next.replicas[i].log |= first(leader & !replica.log));
            let has_caught_up = contains(replica.acknowledged(), state.owed | state.epoch_start);
            if replica.role < Isr && has_caught_up && !state.is_recovering {
                step("joins the ISR", None, &|next| {
                    (next.replicas[i].role, next.replicas[i].is_rebooted) = (Isr, false);
                    next.replicas[i].is_damaged = false;
                    if self.min_isr <= next.count(Isr) {
                        next.replicas.iter_mut().for_each(|it| it.is_rebooted &= it.role != Elr);
                        next.replace_role(Elr, Out);
                        next.fault_count = 0;
                    }
                });
            }
            return;
        }
        // `offsets_at_risk`. The product otherwise sets aside the records below its high watermark. That can lag by
        // any amount, so the model assumes the worst case, zero.
        // A truncation can take several rounds (KIP-279), each with its own decision.
        for log in prefixes(replica.log).skip(1).filter(|log| contains(*log, replica.log & leader)) {
            let is_lost = !contains(log | state.before_recovery, replica.log & state.committed);
            step("truncates", is_lost.then_some(Property::Kept), &|next| {
                (next.replicas[i].log, next.replicas[i].synced) = (log, replica.synced & log);
                if self.has(Undo) && replica.before_truncation == 0 {
                    next.replicas[i].before_truncation = replica.log;
                }
            });
        }
    }

    /// Visits each step's replica, name, next state and violated property.
    fn steps(&self, state: &State, mut visit: impl FnMut(usize, &str, State, Option<Property>)) {
        for i in 0..3 {
            let step: &mut Step<'_> = &mut |name, violated, change| {
                let mut next = *state;
                change(&mut next);
                if next != *state {
                    let is_unsafe = next.leader().is_some_and(|it| !contains(it.log, next.owed));
                    let violated = if is_unsafe { Some(Property::Safe) } else { violated };
                    visit(
                        i,
                        name,
                        next,
                        violated.filter(|it| *it == Property::Kept || !self.has(VolatileCache)),
                    );
                }
            };
            self.fault_steps(state, i, step);
            self.common_steps(state, i, step);
            match state.leader() {
                None => self.election_steps(state, i, step),
                Some(_) if state.replicas[i].role == Leader => self.leader_steps(state, i, step),
                Some(leader) => self.follower_steps(state, i, leader.log, step),
            }
        }
    }

    /// Returns the first violated property, and prints a shortest trace for it.
    fn search(&self) -> Option<Property> {
        assert!(self.record_count <= RECORDS_MAX && !(self.has(Flush) && self.has(Toggle)));
        let replica = Replica { flushes: self.has(Flush), ..Replica::default() };
        let replicas = [Leader, Isr, Isr].map(|role| Replica { role, ..replica });
        let start = State { replicas, ..State::default() };
        // Each state is queued with the position of its predecessor.
        let (mut seen, mut queue, mut at) = (HashSet::from([start.key()]), vec![(start, 0)], 0);
        while let Some(&(state, _)) = queue.get(at) {
            let mut violation = None;
            self.steps(&state, |_, _, next, violated| {
                violation = violation.or(violated.map(|property| (property, next)));
                if seen.insert(next.key()) {
                    queue.push((next, at));
                }
            });
            if let Some((property, end)) = violation {
                let path = successors(Some(at), |at| (*at != 0).then(|| queue[*at].1)).map(|at| queue[at].0);
                let path: Vec<State> = [end].into_iter().chain(path).collect();
                println!("{self:?} violates {property:?}:");
                path.windows(2).rev().for_each(|pair| println!("{}", self.describe(&pair[1], &pair[0])));
                return Some(property);
            }
            at += 1;
        }
        println!("{self:?} has {} states", seen.len());
        None
    }

    fn describe(&self, from: &State, to: &State) -> String {
        let text = |log: Log| -> String {
            ('a'..).zip(0..RECORDS_MAX).filter(|(_, bit)| log >> bit & 1 == 1).map(|it| it.0).collect()
        };
        let mut line = String::new();
        self.steps(from, |i, name, next, _| {
            if next == *to && line.is_empty() {
                line = format!("{} {name:20}", i + 1);
            }
        });
        for it in to.replicas {
            let role = format!("{:?}{}", it.role, if it.is_rebooted { ", rebooted" } else { "" });
            write!(line, " | {role:13} {:5}", text(it.log)).expect("a string accepts any text");
        }
        format!("{line} | committed: {:5} before recovery: {}", text(to.committed), text(to.before_recovery))
    }
}

fn search(record_count: u32, min_isr: u8, variants: &'static [Variant]) -> Option<Property> {
    Model { record_count, min_isr, variants }.search()
}

#[test]
fn rules_hold_within_small_bounds() {
    for min_isr in [1, 2] {
        assert_eq!(search(2, min_isr, &[]), None);
        assert_eq!(search(1, min_isr, &[Toggle, Unclean]), None);
    }
    assert_eq!(search(2, 2, &[Flush]), None);
}

#[test]
fn kills_lose_no_record_within_the_budget() {
    for min_isr in [1, 2, 3] {
        assert_eq!(search(2, min_isr, &[Kill]), None);
    }
}

#[test]
fn trust_in_a_killed_replica_can_lose_a_committed_record() {
    assert_eq!(search(1, 2, &[Kill, Variant::TrustAfterKill]), Some(Property::Safe));
    assert_eq!(search(1, 2, &[Kill, Variant::FirstReportWins]), Some(Property::Safe));
}

#[test]
#[ignore = "it takes minutes; the long tier runs it"]
fn rules_hold_within_full_bounds() {
    for min_isr in [1, 2] {
        assert_eq!(search(3, min_isr, &[Unclean]), None);
        assert_eq!(search(3, min_isr, &[Flush, Unclean]), None);
        assert_eq!(search(2, min_isr, &[Toggle, Unclean]), None);
        assert_eq!(search(2, min_isr, &[Undo, Unclean]), None);
        assert_eq!(search(2, min_isr, &[Flush, Undo, Unclean]), None);
        assert_eq!(search(3, min_isr, &[Flush, VolatileCache]), None);
        assert_eq!(search(3, min_isr + 1, &[Kill]), None);
    }
}

#[test]
fn longest_log_can_lack_the_newest_committed_record() {
    assert_eq!(search(3, 1, &[Variant::LongestWins]), Some(Property::Newest));
}

#[test]
fn latest_epoch_without_a_base_can_lack_a_committed_record() {
    assert_eq!(search(2, 1, &[Variant::NoBase]), Some(Property::Safe));
}

#[test]
fn report_without_a_sync_can_lose_a_committed_record() {
    assert_eq!(search(2, 1, &[Flush, Variant::ReportWithoutSync]), Some(Property::Safe));
}

#[test]
fn trust_in_the_current_flush_setting_can_lose_a_committed_record() {
    assert_eq!(search(1, 2, &[Toggle, Variant::TrustCurrentSetting]), Some(Property::Safe));
}

#[test]
fn volatile_cache_costs_no_record_that_another_replica_has() {
    assert_eq!(search(1, 2, &[Flush, VolatileCache]), None);
}

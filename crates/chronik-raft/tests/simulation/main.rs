//! Deterministic simulation of Raft clusters on one thread. It uses virtual time, a network that loses, delays,
//! duplicates and reorders messages, crashing nodes, and disks that stall, fill up or lose unsynced data. Each seed determines
//! one run, and checkers verify every step.
//!
//! `CHRONIK_SIMULATION_SEEDS=10000` sets the number of runs, and `CHRONIK_SIMULATION_SEED=77` runs a single seed.

#![expect(clippy::unwrap_used, reason = "a simulation that cannot be set up has failed")]

mod checkers;
mod client;
mod lying_disk;
mod planted_bugs;
mod quorum;
mod random;
mod world;

use checkers::Rule;
use planted_bugs::PlantedBug;
use world::World;

/// How long faults are injected, in virtual time.
const FAULTS_MS: u64 = 5_000;

/// The deadline for recovering after the faults end.
const SETTLE_MS: u64 = 15_000;

/// The number of runs unless `CHRONIK_SIMULATION_SEEDS` is set. `scripts/test --long` uses 2,000.
const SEED_COUNT: u64 = 200;

/// Runs one seed to completion.
fn run(seed: u64) -> World {
    let mut world = World::new(seed, PlantedBug::None, None);
    world.run_with_faults(FAULTS_MS);
    world.heal_and_settle(SETTLE_MS);
    world
}

fn from_environment(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().unwrap())
}

/// Runs every fourth seed from `first`, so that four threads share the work.
fn every_rule_holds_from(first: u64) {
    let count = from_environment("CHRONIK_SIMULATION_SEEDS").unwrap_or(SEED_COUNT);
    let seeds: Vec<u64> = match from_environment("CHRONIK_SIMULATION_SEED") {
        Some(seed) if seed % 4 == first => vec![seed],
        Some(_) => return,
        None => (first..count).step_by(4).collect(),
    };
    let (mut applied_count, mut refused_count, mut barrier_count) = (0, 0, 0);
    let (mut crash_count, mut snapshot_count, mut full_disk_count, mut fence_count) = (0, 0, 0, 0);
    let mut term_max = 0;
    let (mut replaced_count, mut change_count, mut write_count) = (0, 0, 0);
    for seed in &seeds {
        let world = run(*seed);
        let violations = world.violations();
        assert!(
            violations.is_empty(),
            "CHRONIK_SIMULATION_SEED={seed} cargo test -p chronik-raft --test simulation: {violations:#?}"
        );
        let client = world.client().lock();
        applied_count += client.applied_count();
        refused_count += client.refused_count();
        barrier_count += client.barrier_count;
        write_count += world.background_write_count;
        crash_count += world.crash_count;
        replaced_count += world.replaced_count;
        change_count += world.change_count;
        snapshot_count += world.snapshot_count;
        full_disk_count += world.full_disk_count;
        fence_count += world.fence_count();
        term_max = term_max.max(world.term_max());
    }
    // Check that the runs exercised enough faults and requests.
    let seed_count = seeds.len();
    if seed_count < 20 {
        return;
    }
    let report = format!(
        "{seed_count} histories: {applied_count} applied, {refused_count} refused, {barrier_count} barriers, \
         {crash_count} crashes, {snapshot_count} snapshots sent, {full_disk_count} full disks, {write_count} background writes, \
         {fence_count} fencings, {term_max} terms, {replaced_count} disks replaced, {change_count} changes of quorums"
    );
    assert!(4 * seed_count < applied_count && seed_count / 2 < refused_count, "{report}");
    assert!(15 * seed_count < barrier_count, "{report}");
    let seed_count = seed_count as u64;
    assert!(20 * seed_count <= write_count, "{report}");
    assert!(2 * seed_count <= crash_count && seed_count / 5 <= snapshot_count, "{report}");
    assert!(seed_count / 20 <= replaced_count && 3 * seed_count <= change_count, "{report}");
    assert!(seed_count / 2 <= full_disk_count && 3 * seed_count < fence_count && 3 < term_max, "{report}");
}

#[test]
fn every_rule_holds_for_every_seed_1() {
    every_rule_holds_from(0);
}

#[test]
fn every_rule_holds_for_every_seed_2() {
    every_rule_holds_from(1);
}

#[test]
fn every_rule_holds_for_every_seed_3() {
    every_rule_holds_from(2);
}

#[test]
fn every_rule_holds_for_every_seed_4() {
    every_rule_holds_from(3);
}

#[test]
fn a_seed_determines_the_whole_run() {
    for seed in [3, 77] {
        let (first, second) = (run(seed), run(seed));
        assert_eq!(first.trace_hash(), second.trace_hash(), "seed {seed}");
        assert_ne!(first.trace_hash(), run(seed + 1).trace_hash());
    }
}

/// Plants a bug, and returns the first seed at which the rule's checker detects it.
fn first_seed_that_breaks(rule: Rule, bug: PlantedBug) -> Option<u64> {
    (0..300).find(|seed| {
        let mut world = World::new(*seed, bug, Some(rule));
        world.run_with_faults(FAULTS_MS);
        // A run with a planted bug may never settle, so most rules are checked only during the faults.
        if matches!(rule, Rule::ExactlyOnce | Rule::Liveness) {
            world.heal_and_settle(5_000);
        }
        world.violations().iter().any(|violation| violation.rule == rule)
    })
}

fn assert_detected(rule: Rule, bug: PlantedBug) {
    assert!(first_seed_that_breaks(rule, bug).is_some(), "{bug:?} is not detected");
}

#[test]
fn forged_votes_give_a_term_two_leaders() {
    assert_detected(Rule::OneLeaderPerTerm, PlantedBug::ForgedVotes);
}

#[test]
fn entries_corrupted_in_transit_make_logs_differ() {
    assert_detected(Rule::LogsMatch, PlantedBug::ChangedEntries);
}

#[test]
fn entries_corrupted_in_transit_make_images_differ() {
    assert_detected(Rule::EqualImages, PlantedBug::ChangedEntries);
}

#[test]
fn disks_that_lie_lose_committed_entries() {
    assert_detected(Rule::CommittedSurvives, PlantedBug::LyingDisk);
}

#[test]
fn disks_that_lie_break_promises() {
    assert_detected(Rule::PromisesAreDurable, PlantedBug::LyingDisk);
}

#[test]
fn a_request_under_two_ids_takes_effect_twice() {
    assert_detected(Rule::ExactlyOnce, PlantedBug::ForgedRequests);
}

#[test]
fn a_barrier_that_completes_early_returns_a_stale_image() {
    assert_detected(Rule::Barrier, PlantedBug::EarlyBarriers);
}

#[test]
fn a_node_that_receives_nothing_never_catches_up() {
    assert_detected(Rule::Liveness, PlantedBug::DeafNode);
}

#[test]
fn a_change_without_an_epoch_bump_is_detected() {
    assert_detected(Rule::PartitionEpochs, PlantedBug::KeptEpoch);
}

#[test]
fn an_isr_member_that_is_not_a_replica_is_detected() {
    assert_detected(Rule::IsrWithinReplicas, PlantedBug::ForeignIsr);
}

#[test]
fn a_second_assignment_is_detected() {
    assert_detected(Rule::AssignedOnce, PlantedBug::MovedPartition);
}

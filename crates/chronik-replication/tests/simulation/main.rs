//! Simulates one partition that is reassigned among five brokers. The network loses, delays, duplicates and reorders
//! messages. Brokers crash, lose unsynced records and receive metadata late. Records acknowledged with `acks=all` must
//! never be lost.
//!
//! `CHRONIK_SIM_SEED=n` runs one seed and prints its trace. `CHRONIK_SIM_SEEDS=n` sets the number of seeds.

mod broker;
mod checks;
mod controller;
mod history;
mod image;
mod mutation;
mod network;
mod reassignment;
mod world;

use crate::mutation::Mutation;
use crate::world::{Tally, World};

/// The default number of seeds. `scripts/test --long` runs 3,000.
const SEEDS: u64 = 500;
/// The number of seeds within which a planted bug must be detected.
const MUTATED_SEEDS_MAX: u64 = 30_000;

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
fn acknowledged_records_are_never_lost() {
    if let Some(seed) = setting("CHRONIK_SIM_SEED") {
        let world = World::new(seed, Mutation::None).traced().run();
        println!("{}", world.trace.unwrap_or_default());
        assert_eq!(world.violation, None, "seed {seed}");
        return;
    }
    let seeds = setting("CHRONIK_SIM_SEEDS").unwrap_or(SEEDS);
    let mut tallies = Vec::new();
    for seed in 0..seeds {
        let world = World::new(seed, Mutation::None).run();
        assert_eq!(world.violation, None, "replay with CHRONIK_SIM_SEED={seed}");
        tallies.push(world.tally);
    }
    let expect = |what: &str, per_100_seeds: u64, count: fn(&Tally) -> u64| {
        let total: u64 = tallies.iter().map(count).sum();
        println!("{total} {what}");
        assert!(total >= per_100_seeds * seeds / 100, "{seeds} seeds have only {total} {what}");
    };
    expect("records acknowledged", 300, |tally| tally.acknowledged);
    expect("histories without reassignments", 20, |tally| u64::from(tally.requests == 0));
    expect("reassignments finished", 30, |tally| tally.finished);
    expect("finishes with another leader", 10, |tally| tally.handed_over);
    expect("second targets", 50, |tally| tally.retargeted);
    expect("reassignments cancelled", 50, |tally| tally.cancelled);
    expect("returns in the leader epoch of the drop", 20, |tally| tally.returned);
    expect("logs deleted", 50, |tally| tally.deleted_logs);
    expect("fetches of deleted logs", 50, |tally| tally.fetches_of_deleted_logs);
}

#[test]
fn a_seed_is_deterministic() {
    for seed in 0..50 {
        let trace = || World::new(seed, Mutation::None).traced().run().trace;
        assert_eq!(trace(), trace());
    }
}

#[test]
fn every_planted_bug_is_detected() {
    let mutations = [
        Mutation::CommitAlone,
        Mutation::TruncateToHighWatermark,
        Mutation::ElectAnyone,
        Mutation::IgnoreBrokerEpochs,
        Mutation::ForgetProposals,
        Mutation::TrustUncleanRestart,
        Mutation::KeepEpochOnReturn,
        Mutation::FinishBeforeInSync,
        Mutation::FinishBelowMinimum,
        Mutation::CountInitialSyncs,
        Mutation::DeleteBeforeFinish,
    ];
    for mutation in mutations {
        let found = (0..MUTATED_SEEDS_MAX)
            .find_map(|seed| World::new(seed, mutation).run().violation.map(|what| (seed, what)));
        println!("{mutation:?}: {found:?}");
        let Some((seed, _)) = found else { panic!("{mutation:?} is never detected") };
        let unbroken = World::new(seed, Mutation::None).run();
        assert_eq!(unbroken.violation, None, "seed {seed} fails without {mutation:?}");
    }
}

//! One partition on three brokers over a network that loses, delays, repeats and reorders, with brokers that crash,
//! lose their unsynced tail, and hear of the metadata late. What was acknowledged with `acks=all` must stay.
//!
//! `CHRONIK_SIM_SEED=n` runs one seed and prints its trace; `CHRONIK_SIM_SEEDS=n` says how many seeds to run.

mod broker;
mod controller;
mod history;
mod mutation;
mod network;
mod world;

use crate::mutation::Mutation;
use crate::world::World;

const STEPS_MAX: usize = 600;
/// Seeds in an ordinary run; `scripts/test --long` has 3,000.
const SEEDS: u64 = 500;
/// Seeds in which a broken rule must show.
const MUTATED_SEEDS_MAX: u64 = 30_000;

struct Outcome {
    violation: Option<String>,
    trace: String,
    acknowledged: usize,
}

fn run(seed: u64, mutation: Mutation) -> Outcome {
    let mut world = World::new(seed, mutation);
    for _ in 0..STEPS_MAX {
        world.step();
        if world.violation.is_some() {
            break;
        }
    }
    world.heal();
    Outcome { violation: world.violation, trace: world.trace, acknowledged: world.acknowledged.len() }
}

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
fn what_was_acknowledged_stays() {
    if let Some(seed) = setting("CHRONIK_SIM_SEED") {
        let outcome = run(seed, Mutation::None);
        println!("{}", outcome.trace);
        assert_eq!(outcome.violation, None, "seed {seed}");
        return;
    }
    let seeds = setting("CHRONIK_SIM_SEEDS").unwrap_or(SEEDS);
    let mut acknowledged = 0;
    for seed in 0..seeds {
        let outcome = run(seed, Mutation::None);
        assert_eq!(outcome.violation, None, "CHRONIK_SIM_SEED={seed} shows how");
        acknowledged += outcome.acknowledged as u64;
    }
    println!("{acknowledged} records acknowledged");
    assert!(acknowledged > 3 * seeds, "the simulation must get something done: {acknowledged}");
}

#[test]
fn a_seed_runs_the_same_twice() {
    for seed in 0..50 {
        assert_eq!(run(seed, Mutation::None).trace, run(seed, Mutation::None).trace);
    }
}

#[test]
fn every_broken_rule_is_found() {
    let mutations = [
        Mutation::CommitAlone,
        Mutation::TruncateToHighWatermark,
        Mutation::ElectAnyone,
        Mutation::IgnoreBrokerEpochs,
        Mutation::ForgetProposals,
        Mutation::TrustUncleanRestart,
    ];
    for mutation in mutations {
        let found =
            (0..MUTATED_SEEDS_MAX).find_map(|seed| run(seed, mutation).violation.map(|what| (seed, what)));
        println!("{mutation:?}: {found:?}");
        assert!(found.is_some(), "{mutation:?} is never noticed");
    }
}

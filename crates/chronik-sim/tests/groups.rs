//! Runs `groups` histories, and checks that each planted bug is detected.

use std::collections::BTreeSet;

use chronik_sim::groups::{PlantedBug, run};

/// The number of seeds run here. `scripts/test --long simulation` runs 10,000.
const SEEDS: u64 = 400;
/// The number of parallel tests that share the seeds.
const SHARES: u64 = 4;
/// The number of seeds within which a planted bug must be detected.
const SEARCH_SEEDS: u64 = 200;

fn check_share(share: u64) {
    for seed in (0..SEEDS).filter(|seed| seed % SHARES == share) {
        if let Err(violation) = run(seed, None, false) {
            let found = &violation.finding;
            panic!(
                "seed {seed}: {found}\nreplay with: cargo run --bin chronik-sim -- groups --seeds {seed} --trace"
            );
        }
    }
}

#[test]
fn invariants_hold_in_first_share_of_seeds() {
    check_share(0);
}

#[test]
fn invariants_hold_in_second_share_of_seeds() {
    check_share(1);
}

#[test]
fn invariants_hold_in_third_share_of_seeds() {
    check_share(2);
}

#[test]
fn invariants_hold_in_fourth_share_of_seeds() {
    check_share(3);
}

#[test]
fn same_seed_gives_same_history_and_other_seeds_differ() {
    let traced = |seed| run(seed, None, true).unwrap();
    let mut hashes = BTreeSet::new();
    for seed in 0..40 {
        let (hash, lines) = traced(seed);
        assert_eq!((hash, &lines), (traced(seed).0, &traced(seed).1), "seed {seed}");
        assert!(lines.len() > 50, "seed {seed} has only {} trace lines", lines.len());
        hashes.insert(hash);
    }
    assert_eq!(hashes.len(), 40);
}

#[test]
fn every_planted_bug_is_detected() {
    for (bug, checker) in [
        (PlantedBug::ReplyBeforeCommit, "GROUP-1"),
        (PlantedBug::LoseCommittedOffsets, "GROUP-2"),
        (PlantedBug::AssignTwice, "OWNER"),
        (PlantedBug::WrongLeader, "GENERATION"),
        (PlantedBug::StaleGeneration, "GROWTH"),
        (PlantedBug::SkipReplayedRecord, "REPLAY"),
        (PlantedBug::RespondTwice, "RESPONSES"),
        (PlantedBug::ForgetHeartbeats, "RESPONSES"),
        (PlantedBug::WrongResponseVersion, "WIRE"),
        (PlantedBug::LoseResponses, "LIVENESS"),
    ] {
        let detected = (0..SEARCH_SEEDS).find_map(|seed| run(seed, Some(bug), true).err());
        let violation = detected.unwrap_or_else(|| panic!("{bug:?} is not detected"));
        let finding = &violation.finding;
        assert!(finding.starts_with(checker), "{bug:?} is detected by another checker: {finding}");
        assert!(!violation.lines.is_empty(), "a violation includes its trace");
    }
}

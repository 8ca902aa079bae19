//! Runs `consumer-groups` histories, and checks that each planted bug is detected.

use std::collections::BTreeSet;

use chronik_sim::consumer_groups::{PlantedBug, run};

/// The number of seeds run here. `scripts/test --long simulation` runs 10,000.
const SEEDS: u64 = 60;
/// The number of parallel tests that share the seeds.
const SHARES: u64 = 2;
/// The number of seeds within which a planted bug must be detected.
const SEARCH_SEEDS: u64 = 200;

fn check_share(share: u64) {
    for seed in (0..SEEDS).filter(|seed| seed % SHARES == share) {
        if let Err(violation) = run(seed, None, false) {
            let found = &violation.finding;
            panic!(
                "seed {seed}: {found}\nreplay with: cargo run --bin chronik-sim -- consumer-groups --seeds {seed} --trace"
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
fn same_seed_gives_same_history_and_other_seeds_differ() {
    let hash = |seed| run(seed, None, true).unwrap().0;
    let hashes: Vec<u64> = (0..5).map(hash).collect();
    assert_eq!(hashes, (0..5).map(hash).collect::<Vec<_>>());
    assert_eq!(hashes.iter().collect::<BTreeSet<_>>().len(), hashes.len());
}

#[test]
fn every_planted_bug_is_detected() {
    for (bug, checker) in [
        (PlantedBug::AssignUnreleased, "OWNER"),
        (PlantedBug::LowerMemberEpoch, "EPOCH"),
        (PlantedBug::OmitAssignment, "CONVERGE"),
        (PlantedBug::CompactLiveRecord, "FOLD"),
        (PlantedBug::RejectEarlierEpoch, "COMMIT"),
        (PlantedBug::AcceptStaleEpoch, "COMMIT"),
        (PlantedBug::LoseOffsetsInUpgrade, "CONVERT"),
        (PlantedBug::ForgetWaitingJoin, "CONVERT"),
        (PlantedBug::RespondTwice, "RESPONSES"),
        (PlantedBug::ForgetCommits, "RESPONSES"),
    ] {
        let detected = (0..SEARCH_SEEDS).find_map(|seed| run(seed, Some(bug), false).err());
        let violation = detected.unwrap_or_else(|| panic!("{bug:?} is not detected"));
        let (seed, finding) = (violation.seed, &violation.finding);
        assert!(finding.starts_with(checker), "{bug:?} is detected by another checker: {finding}");
        assert!(run(seed, None, false).is_ok(), "seed {seed} also fails without {bug:?}");
    }
}

//! Runs `transactions` histories, and checks that each planted bug is detected.

use std::collections::BTreeSet;

use chronik_sim::transactions::{PlantedBug, run};

/// The number of seeds run here. `scripts/test --long simulation` runs 10,000.
const SEEDS: u64 = 400;
/// The number of seeds within which a planted bug must be detected.
const SEARCH_SEEDS: u64 = 200;
/// The number of trace lines shown for a failed history.
const LINES_SHOWN: usize = 150;

#[test]
fn invariants_hold_in_every_history() {
    for seed in 0..SEEDS {
        if let Err(violation) = run(seed, None, false) {
            let lines = run(seed, None, true).expect_err("the same seed fails again").lines;
            let end =
                lines.iter().skip(lines.len().saturating_sub(LINES_SHOWN)).map(|line| format!("{line}\n"));
            panic!("{}seed {seed}: {}", end.collect::<String>(), violation.finding);
        }
    }
}

#[test]
fn same_seed_gives_same_history_and_other_seeds_differ() {
    let mut hashes = BTreeSet::new();
    for seed in 0..20 {
        let (hash, lines) = run(seed, None, true).unwrap();
        assert_eq!(run(seed, None, true).unwrap(), (hash, lines.clone()), "seed {seed}");
        assert!(lines.len() > 50, "seed {seed} has only {} trace lines", lines.len());
        hashes.insert(hash);
    }
    assert_eq!(hashes.len(), 20);
}

#[test]
fn every_planted_bug_is_detected() {
    for (bug, checkers) in [
        (PlantedBug::ReplyBeforeCommit, &["LOG"][..]),
        (PlantedBug::LoseMarkers, &["ZOMBIE", "ATOMIC", "LIVENESS", "MARKER"]),
        (PlantedBug::ApplyOldMarkers, &["ATOMIC", "MARKER"]),
        (PlantedBug::SkipVerification, &["ATOMIC", "LIVENESS", "ZOMBIE"]),
        (PlantedBug::MixConnections, &["ATOMIC"]),
        (PlantedBug::ReuseProducerId, &["TRANSITION", "UNIQUE"]),
        (PlantedBug::RejectNextProducerId, &["CURRENT"]),
        (PlantedBug::SkipReplayedRecord, &["REPLAY"]),
        (PlantedBug::RespondTwice, &["RESPONSES"]),
    ] {
        let detected = (0..SEARCH_SEEDS).find_map(|seed| run(seed, Some(bug), true).err());
        let violation = detected.unwrap_or_else(|| panic!("{bug:?} is not detected"));
        let finding = &violation.finding;
        let is_expected = checkers.iter().any(|checker| finding.starts_with(checker));
        assert!(is_expected, "{bug:?} is detected by another checker: {finding}");
        assert!(!violation.lines.is_empty(), "a violation includes its trace");
    }
}

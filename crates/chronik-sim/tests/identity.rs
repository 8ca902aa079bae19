//! Runs `identity` histories, and checks that each planted bug is detected.

use chronik_sim::identity::{PlantedBug, run};

/// `chronik-sim identity --seeds 0..10000` runs more.
const SEEDS: u64 = 30;
/// A member restarts with metadata that lacks the wiped node's last change of address.
const REGRESSION_SEED: u64 = 49;
/// The number of trace lines shown for a failed history.
const LINES_SHOWN: usize = 60;

#[test]
fn every_checker_holds_in_every_history() {
    for seed in (0..SEEDS).chain([REGRESSION_SEED]) {
        if let Err(violation) = run(seed, None, true) {
            let shown = &violation.lines[violation.lines.len().saturating_sub(LINES_SHOWN)..];
            panic!("{}\nseed {seed}: {}", shown.join("\n"), violation.finding);
        }
    }
}

#[test]
fn a_seed_always_has_the_same_history() {
    let hash = |seed| run(seed, None, true).unwrap().0;
    assert_eq!(hash(1), hash(1));
    assert_ne!(hash(1), hash(2));
}

#[test]
fn every_planted_bug_is_detected() {
    for (bug, checker) in [
        (PlantedBug::SkipSurvey, "SPLIT"),
        (PlantedBug::IgnoreConflict, "SPLIT"),
        (PlantedBug::DialFormerAddresses, "ISOLATED"),
        (PlantedBug::TrustNewAddress, "DISPLACED"),
        (PlantedBug::SkipAdmissionCheck, "DISPLACED"),
    ] {
        let mut violations = (0..SEEDS).filter_map(|seed| run(seed, Some(bug), false).err());
        assert!(
            violations.any(|violation| violation.finding.starts_with(checker)),
            "{checker} misses {bug:?}"
        );
    }
}

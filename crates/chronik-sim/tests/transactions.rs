//! Hundreds of histories of transactions, and the proof that each checker would find what it is there for.

use std::collections::BTreeSet;

use chronik_sim::transactions::{Sabotage, run};

/// How many histories are lived through; `scripts/test --long simulation` goes on to 10,000.
const SEEDS: u64 = 400;
/// Histories within which a sabotage must be found.
const SABOTAGED_SEEDS: u64 = 200;
/// How much of a history that breaks a rule is shown.
const LINES_SHOWN: usize = 150;

#[test]
fn every_checker_holds_in_every_history() {
    for seed in 0..SEEDS {
        if let Err(violation) = run(seed, None, false) {
            let told = run(seed, None, true).expect_err("a seed is one history").lines;
            let end =
                told.iter().skip(told.len().saturating_sub(LINES_SHOWN)).map(|line| format!("{line}\n"));
            panic!("{}seed {seed}: {}", end.collect::<String>(), violation.finding);
        }
    }
}

#[test]
fn a_seed_always_tells_the_same_history_and_another_seed_another() {
    let mut hashes = BTreeSet::new();
    for seed in 0..20 {
        let (hash, lines) = run(seed, None, true).unwrap();
        assert_eq!((hash, &lines), (run(seed, None, true).unwrap().0, &lines), "seed {seed}");
        assert!(lines.len() > 50, "seed {seed} has hardly a history: {} lines", lines.len());
        hashes.insert(hash);
    }
    assert_eq!(hashes.len(), 20);
}

#[test]
fn every_checker_bites() {
    for (sabotage, checkers) in [
        (Sabotage::AnswerBeforeCommit, &["LOG"][..]),
        (Sabotage::LoseMarkers, &["ZOMBIE", "ATOMIC", "LIVENESS", "MARKER"]),
        (Sabotage::TakeOldMarkers, &["ATOMIC", "MARKER"]),
        (Sabotage::AdmitEverything, &["ATOMIC", "LIVENESS", "ZOMBIE"]),
        (Sabotage::MixConnections, &["ATOMIC"]),
        (Sabotage::GiveProducerIdAgain, &["TRANSITION", "GIVEN"]),
        (Sabotage::SkipReplayedRecord, &["REPLAY"]),
        (Sabotage::AnswerTwice, &["ANSWERS"]),
    ] {
        let bitten = (0..SABOTAGED_SEEDS).find_map(|seed| run(seed, Some(sabotage), true).err());
        let violation = bitten.unwrap_or_else(|| panic!("{sabotage:?} goes unnoticed"));
        let finding = &violation.finding;
        let is_expected = checkers.iter().any(|checker| finding.starts_with(checker));
        assert!(is_expected, "{sabotage:?} is noticed by another checker: {finding}");
        assert!(!violation.lines.is_empty(), "a violation tells its history");
    }
}

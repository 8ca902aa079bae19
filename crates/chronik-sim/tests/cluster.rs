//! Runs `cluster` histories. `scripts/test simulation` runs more seeds.

use std::collections::BTreeSet;

use chronik_sim::cluster::{
    Counts, Fault, MessageCounts, Options, PlantedBug, RegistryCounts, RemoteCounts, ShareCounts,
    TableCounts, run,
};

/// The number of seeds run here. `scripts/test simulation` draws new ones.
const SEEDS: u64 = 40;
/// The number of seeds that also run with transactional producers.
const TRANSACTIONAL_SEEDS: u64 = 12;
/// The number of seeds that also run with a share group.
const SHARE_SEEDS: u64 = 8;
/// The number of seeds that also run with remote storage.
const REMOTE_SEEDS: u64 = 8;
/// The number of seeds that also run with a link.
const LINK_SEEDS: u64 = 6;
/// The number of seeds that also start old.
const OLD_SEEDS: u64 = 6;
/// The number of seeds that also run with the features that they choose.
const MIXED_SEEDS: u64 = 20;

#[test]
fn invariants_hold_under_every_kind_of_fault() {
    let mut seen = Counts::default();
    let mut idle_count = 0;
    for seed in 0..SEEDS {
        let outcome = run(seed, Options::default());
        if let Some(finding) = outcome.finding {
            panic!(
                "seed {seed}: {finding}\nreplay with: cargo run --profile checked --bin chronik-sim -- cluster --plain --seeds {seed} --trace"
            );
        }
        // A history's only topic can be deleted before its first record, and recreated only at the end.
        idle_count += u64::from(outcome.counts.acknowledged == 0);
        seen += outcome.counts;
    }
    assert!(idle_count <= 2, "{idle_count} histories have no acknowledged record");
    let MessageCounts { lost, duplicated, late, late_requests } = seen.messages;
    for count in [lost, duplicated, late, late_requests, seen.topics_deleted, seen.nodes_removed] {
        assert!(count > 0, "{seen:?}");
    }
    // Force each kind of fault that none of these seeds has chosen.
    for fault in Fault::ALL.into_iter().filter(|fault| seen.faults.of(*fault) == 0) {
        let options = Options { faults: vec![fault], ..Options::default() };
        let takes_effect = |seed| run(seed, options.clone()).counts.faults.of(fault) > 0;
        assert!((0..40).any(takes_effect), "{fault:?} never took effect");
    }
}

#[test]
fn c12_same_seed_gives_same_history_and_other_seeds_differ() {
    let mut hashes = BTreeSet::new();
    for seed in 0..4 {
        let traced = run(seed, Options { is_traced: true, ..Options::default() });
        let again = run(seed, Options::default());
        assert_eq!((traced.hash, traced.counts), (again.hash, again.counts), "seed {seed}");
        assert!(traced.lines.len() > 50, "seed {seed} has only {} trace lines", traced.lines.len());
        hashes.insert(traced.hash);
    }
    assert_eq!(hashes.len(), 4);
    let depending = Options { bug: Some(PlantedBug::Nondeterminism), ..Options::default() };
    let differs = |seed| run(seed, depending.clone()).hash != run(seed, depending.clone()).hash;
    assert!((0..12).any(differs), "nondeterminism must change the hash");
}

#[test]
fn pipelined_batches_keep_their_order_on_nearly_full_disks() {
    let mut overlapped_count = 0;
    for seed in 0..4 {
        let outcome = run(seed, Options { pipelining: true, ..Options::default() });
        assert_eq!(outcome.finding, None, "chronik-sim cluster --plain --pipelining --seeds {seed} --trace");
        overlapped_count += outcome.counts.jobs.overlapped;
    }
    assert!(overlapped_count > 0);
}

/// Checks C4 and C5, and that each number is committed exactly once.
#[test]
fn transactions_are_atomic() {
    let options = Options { transactions: true, ..Options::default() };
    let mut acknowledged = 0;
    for seed in 0..TRANSACTIONAL_SEEDS {
        let outcome = run(seed, options.clone());
        if let Some(finding) = outcome.finding {
            panic!(
                "seed {seed}: {finding}\nreplay with: cargo run --profile checked --bin chronik-sim -- cluster --plain --transactions --seeds \
                 {seed} --trace"
            );
        }
        acknowledged += outcome.counts.acknowledged;
    }
    assert!(acknowledged > 500, "{acknowledged}");
}

#[test]
fn cluster_converges_after_nodes_change_address() {
    let options = Options { new_addresses: true, ..Options::default() };
    let mut changed_count = 0;
    for seed in 0..4 {
        let outcome = run(seed, options.clone());
        assert_eq!(
            outcome.finding, None,
            "chronik-sim cluster --plain --new-addresses --seeds {seed} --trace"
        );
        changed_count += outcome.counts.addresses_changed;
    }
    assert!(changed_count > 0);
}

#[test]
fn invariants_hold_while_reassignments_are_cancelled() {
    let options = Options { cancels: true, nodes: Some(5), ..Options::default() };
    let mut cancelled_count = 0;
    let are_enough = |seed| {
        let outcome = run(seed, options.clone());
        assert_eq!(
            outcome.finding, None,
            "chronik-sim cluster --plain --cancels --nodes 5 --seeds {seed} --trace"
        );
        cancelled_count += outcome.counts.moves_cancelled;
        5 <= cancelled_count
    };
    assert!((0..SEEDS).any(are_enough));
}

/// Checks SHARE-1 to SHARE-4.
#[test]
fn share_groups_finish_every_record() {
    let mut seen = ShareCounts::default();
    for seed in 0..SHARE_SEEDS {
        let outcome = run(seed, Options { shares: true, ..Options::default() });
        assert_eq!(outcome.finding, None, "chronik-sim cluster --plain --shares --seeds {seed} --trace");
        seen += outcome.counts.shares;
    }
    assert!(seen.confirmed > 1_000 && seen.redeliveries > 100 && seen.dead_letters > 50, "{seen}");
}

/// Checks TIER-1 to TIER-4, reads across both tiers, and restores.
#[test]
fn remote_storage_keeps_every_record() {
    let mut seen = RemoteCounts::default();
    for seed in 0..REMOTE_SEEDS {
        let outcome = run(seed, Options { remote: true, ..Options::default() });
        assert_eq!(outcome.finding, None, "chronik-sim cluster --plain --remote --seeds {seed} --trace");
        seen += outcome.counts.remote;
    }
    let RemoteCounts { puts, gets, deleted, failures, late_writes, corrupt_reads, outages, restores } = seen;
    assert!(500 < puts.min(gets).min(deleted), "{seen}");
    assert!(![failures, late_writes, corrupt_reads, outages, restores].contains(&0), "{seen}");
}

/// Checks TIER-5, TIER-6, the remedies and undeletions.
#[test]
fn cluster_recovers_from_an_operators_mistakes() {
    let mut seen = Counts::default();
    for seed in 0..REMOTE_SEEDS {
        let outcome =
            run(seed, Options { mistakes: true, undelete: true, schemas: true, ..Options::default() });
        assert_eq!(
            outcome.finding, None,
            "chronik-sim cluster --plain --mistakes --undelete --schemas --seeds {seed}"
        );
        seen += outcome.counts;
    }
    assert!(
        REMOTE_SEEDS / 2 <= seen.operator.mistake_count().min(seen.operator.undeletes),
        "{}",
        seen.operator
    );
}

/// Checks TABLE-1 to TABLE-6.
#[test]
fn tables_have_each_committed_record_once() {
    let mut seen = TableCounts::default();
    let are_enough = |seed| {
        let outcome = run(seed, Options { tables: true, ..Options::default() });
        assert_eq!(outcome.finding, None, "chronik-sim cluster --plain --tables --seeds {seed} --trace");
        seen += outcome.counts.tables;
        let TableCounts { commits, merges, rebuilds, upserts, deleted, publications, failed, .. } = seen;
        100 <= commits && ![merges, rebuilds, upserts, deleted, publications, failed].contains(&0)
    };
    assert!((0..SEEDS).any(are_enough), "{seen}");
}

#[test]
fn tables_continue_after_an_undeletion_and_a_restore_and_replay_exactly() {
    let options = Options { tables: true, undelete: true, restore: true, ..Options::default() };
    let has_both = |seed| {
        let (outcome, again) = (run(seed, options.clone()), run(seed, options.clone()));
        assert_eq!(
            outcome.finding, None,
            "chronik-sim cluster --plain --tables --undelete --restore --seeds {seed} --trace"
        );
        assert_eq!((outcome.hash, outcome.counts), (again.hash, again.counts), "seed {seed}");
        0 < outcome.counts.operator.undeletes.min(outcome.counts.remote.restores)
    };
    assert!((0..SEEDS).any(has_both));
}

#[test]
fn invariants_hold_when_the_seed_chooses_the_features() {
    for seed in 0..MIXED_SEEDS {
        let outcome = run(seed, Options { mixed: true, ..Options::default() });
        assert_eq!(outcome.finding, None, "chronik-sim cluster --seeds {seed} --trace");
    }
}

#[test]
fn mirrors_equal_a_source_that_has_truncated_them() {
    let truncates = |seed| {
        let outcome = run(seed, Options { truncation: true, ..Options::default() });
        assert_eq!(outcome.finding, None, "chronik-sim cluster --plain --truncation --seeds {seed} --trace");
        0 < outcome.counts.truncated
    };
    assert!((0..SEEDS).any(truncates));
}

/// Checks LINK-1 and LINK-2.
#[test]
fn promoted_topics_equal_their_source() {
    let mut promoted = 0;
    for seed in 0..LINK_SEEDS {
        let outcome = run(seed, Options { link: true, ..Options::default() });
        assert_eq!(outcome.finding, None, "chronik-sim cluster --plain --link --seeds {seed} --trace");
        promoted += outcome.counts.promoted;
    }
    assert!(3_000 < promoted, "{promoted}");
}

/// Runs seeds with the schema registry until they have reached the situations that a test is about.
fn assert_registry_survives(options: &Options, flags: &str, has_reached: impl Fn(RegistryCounts) -> bool) {
    let mut seen = RegistryCounts::default();
    let are_enough = |seed| {
        let outcome = run(seed, Options { registry: true, ..options.clone() });
        assert_eq!(
            outcome.finding, None,
            "chronik-sim cluster --plain --registry {flags} --seeds {seed} --trace"
        );
        seen += outcome.counts.registry;
        has_reached(seen)
    };
    assert!((0..SEEDS).any(are_enough), "{seen}");
}

/// Cases 1 to 5: REG-1 and REG-2 hold while registrations race, leaders fail, and nodes load a compacted topic.
#[test]
fn registry_keeps_ids_and_schemas_through_failovers_and_compaction() {
    let options = Options { compacted: true, faults: vec![Fault::Crash, Fault::Pause], ..Options::default() };
    assert_registry_survives(&options, "--compacted --faults Crash,Pause", |seen| {
        let RegistryCounts { found, retried, refused, removed, new_leaders, compacted_starts, .. } = seen;
        100 <= found && [retried, refused, removed, new_leaders, compacted_starts].iter().all(|it| 3 <= *it)
    });
}

/// Cases 7 and 9: a mirror serves schemas, a promotion loses none, and a failover reuses no id.
#[test]
fn registry_keeps_ids_at_the_destination_of_a_link() {
    let options = Options { link: true, ..Options::default() };
    assert_registry_survives(&options, "--link", |seen| 0 < seen.promotions.min(seen.failovers));
}

/// Case 7: a restore that lacks the latest registrations serves the others, and reuses no id.
#[test]
fn registry_keeps_ids_after_a_restore() {
    let options = Options { restore: true, ..Options::default() };
    assert_registry_survives(&options, "--restore", |seen| 0 < seen.restored.min(seen.lost));
}

#[test]
fn invariants_hold_with_several_disks() {
    let mut seen = chronik_sim::cluster::DiskCounts::default();
    let are_enough = |seed| {
        let outcome = run(seed, Options { disks: true, ..Options::default() });
        assert_eq!(outcome.finding, None, "chronik-sim cluster --plain --disks --seeds {seed} --trace");
        seen += outcome.counts.disks;
        50 <= seen.moves && 2 <= seen.filled.min(seen.replaced) && seen.replaced < seen.failed
    };
    assert!((0..50).any(are_enough));
}

#[test]
fn old_clusters_cross_the_limits_of_their_counters() {
    let mut rotations = 0;
    for seed in 0..OLD_SEEDS {
        let outcome = run(seed, Options { old: true, transactions: true, ..Options::default() });
        assert_eq!(
            outcome.finding, None,
            "chronik-sim cluster --plain --old --transactions --seeds {seed} --trace"
        );
        rotations += outcome.counts.rotations;
    }
    assert!(OLD_SEEDS / 2 <= rotations, "{rotations}");
}

/// Checks LOG-4.
#[test]
fn deleted_files_cost_no_record() {
    let mut seen = chronik_sim::cluster::MissingFileCounts::default();
    let are_enough = |seed| {
        let outcome = run(seed, Options { missing_files: true, ..Options::default() });
        assert_eq!(
            outcome.finding, None,
            "chronik-sim cluster --plain --missing-files --seeds {seed} --trace"
        );
        seen += outcome.counts.missing_files;
        !seen.targets.contains(&0) && 5 <= seen.running.min(seen.last_in_sync)
    };
    assert!((0..SEEDS).any(are_enough), "{seen}");
}

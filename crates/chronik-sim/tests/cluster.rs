//! Runs `cluster` histories, and checks that each planted bug is detected. `scripts/test simulation` runs thousands
//! more seeds.

use std::collections::BTreeSet;

use chronik_sim::cluster::{
    Counts, Fault, MessageCounts, Options, PlantedBug, RemoteCounts, Rule, ShareCounts, run,
};

/// The number of seeds run here. `scripts/test simulation` continues with the following seeds.
const SEEDS: u64 = 40;
/// The number of seeds that also run with transactional producers.
const TRANSACTIONAL_SEEDS: u64 = 12;
/// The number of seeds that also run with a share group.
const SHARE_SEEDS: u64 = 8;
/// The number of seeds that also run with remote storage.
const REMOTE_SEEDS: u64 = 8;
/// The number of seeds that also run with a link.
const LINK_SEEDS: u64 = 6;
/// The number of seeds within which a planted bug must be detected.
const SEARCH_SEEDS: u64 = 400;

#[test]
fn invariants_hold_under_every_kind_of_fault() {
    let mut seen = Counts::default();
    let mut idle_count = 0;
    for seed in 0..SEEDS {
        let outcome = run(seed, Options::default());
        if let Some(finding) = outcome.finding {
            panic!(
                "seed {seed}: {finding}\nreplay with: cargo run --release -p chronik-sim -- cluster --seeds {seed} --trace"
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

/// Asserts that a planted bug violates `rule`, with a message that contains `words`. `known` is a seed that has exposed
/// the bug before. If a code change has invalidated it, this searches for another.
fn assert_detected(known: u64, bug: PlantedBug, faults: &[Fault], rule: Rule, words: &str) {
    assert_detected_with(&Options::default(), known, bug, faults, rule, words);
}

#[expect(clippy::print_stderr, reason = "prints the new seed for the table")]
fn assert_detected_with(
    options: &Options,
    known: u64,
    bug: PlantedBug,
    faults: &[Fault],
    rule: Rule,
    words: &str,
) {
    let options = Options { bug: Some(bug), faults: faults.to_vec(), only: Some(rule), ..options.clone() };
    let seeds = std::iter::once(known).chain(0..SEARCH_SEEDS);
    let mut findings = seeds.filter_map(|seed| Some((seed, run(seed, options.clone()).finding?)));
    let Some((seed, finding)) = findings.find(|(_, finding)| finding.text.contains(words)) else {
        panic!("{bug:?} is not detected by {rule:?}");
    };
    assert_eq!(finding.rule, rule);
    if seed != known {
        eprintln!(
            "{bug:?} under {faults:?} now violates {rule:?} {words:?} at seed {seed}, instead of {known}"
        );
    }
    // The same history must pass without the bug. Other tests already run the first seeds with default options.
    let covered_seeds = if options.shares {
        SHARE_SEEDS
    } else if options.remote {
        REMOTE_SEEDS
    } else if options.link {
        LINK_SEEDS
    } else if options.transactions {
        TRANSACTIONAL_SEEDS
    } else {
        SEEDS
    };
    let is_covered =
        seed < covered_seeds && faults.is_empty() && !options.compacted && !options.new_addresses;
    if !is_covered {
        let control = run(seed, Options { bug: None, ..options }).finding;
        assert_eq!(control, None, "seed {seed} without {bug:?}");
    }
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
                "seed {seed}: {finding}\nreplay with: cargo run --release -p chronik-sim -- cluster --transactions --seeds \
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
        assert_eq!(outcome.finding, None, "chronik-sim cluster --new-addresses --seeds {seed} --trace");
        changed_count += outcome.counts.addresses_changed;
    }
    assert!(changed_count > 0);
    assert_detected_with(
        &options,
        1,
        PlantedBug::KeepOldAddresses,
        &[],
        Rule::Convergence,
        "the metadata lists it at",
    );
}

#[test]
fn invariants_hold_while_reassignments_are_cancelled() {
    let options = Options { cancels: true, nodes: Some(5), ..Options::default() };
    let mut cancelled_count = 0;
    let are_enough = |seed| {
        let outcome = run(seed, options.clone());
        assert_eq!(outcome.finding, None, "chronik-sim cluster --cancels --nodes 5 --seeds {seed} --trace");
        cancelled_count += outcome.counts.moves_cancelled;
        5 <= cancelled_count
    };
    assert!((0..SEEDS).any(are_enough));
}

/// The planted bugs that need transactional producers.
const TRANSACTIONAL_BUGS: [PlantedBug; 13] = [
    PlantedBug::HideAborts,
    PlantedBug::ReadUncommitted,
    PlantedBug::ListOldAborts,
    PlantedBug::StaleStableOffsets,
    PlantedBug::InvertMarkers,
    PlantedBug::RepeatMarkers,
    PlantedBug::LoseMarkers,
    PlantedBug::IgnoreVerification,
    PlantedBug::TakeNewestEpoch,
    PlantedBug::AcknowledgeLostCommits,
    PlantedBug::CountAbortedOffsets,
    PlantedBug::ForgetOpenTransactions,
    PlantedBug::LoseAbortIndexes,
];

#[test]
fn detects_transaction_bugs() {
    let options = Options { transactions: true, ..Options::default() };
    for (known, bug, words) in [
        (0, PlantedBug::HideAborts, "is visible"),
        (0, PlantedBug::ReadUncommitted, "is visible"),
        (3, PlantedBug::InvertMarkers, "was read"),
        (0, PlantedBug::ListOldAborts, "was read"),
        (0, PlantedBug::StaleStableOffsets, "decreased"),
        (1, PlantedBug::RepeatMarkers, "was read"),
        (4, PlantedBug::TakeNewestEpoch, "its producer was fenced"),
        (25, PlantedBug::AcknowledgeLostCommits, "was committed, but another attempt or none was read"),
        (0, PlantedBug::CountAbortedOffsets, "was read"),
        (0, PlantedBug::LoseAbortIndexes, "cannot be read"),
    ] {
        assert_detected_with(&options, known, bug, &[], Rule::Transactions, words);
    }
    for (known, bug) in [
        (7, PlantedBug::LoseMarkers),
        (8, PlantedBug::IgnoreVerification),
        (28, PlantedBug::ForgetOpenTransactions),
    ] {
        assert_detected_with(
            &options,
            known,
            bug,
            &[],
            Rule::Convergence,
            "the read_committed consumer of copies",
        );
    }
}

/// Checks SHARE-1 to SHARE-4.
#[test]
fn share_groups_finish_every_record() {
    let mut seen = ShareCounts::default();
    for seed in 0..SHARE_SEEDS {
        let outcome = run(seed, Options { shares: true, ..Options::default() });
        assert_eq!(outcome.finding, None, "chronik-sim cluster --shares --seeds {seed} --trace");
        seen += outcome.counts.shares;
    }
    assert!(seen.confirmed > 1_000 && seen.redeliveries > 100 && seen.dead_letters > 50, "{seen}");
}

/// Like `planted_bug_tests`, for histories with one of the options. It also lists the bugs and their rules in a constant.
macro_rules! option_bug_tests {
    ($option:ident, $list:ident; $($name:ident at $seed:literal: $bug:ident breaks $rule:ident $words:literal;)+) => {
        $(
            #[test]
            fn $name() {
                let options = Options { $option: true, ..Options::default() };
                assert_detected_with(&options, $seed, PlantedBug::$bug, &[], Rule::$rule, $words);
            }
        )+

        const $list: &[(PlantedBug, Rule)] = &[$((PlantedBug::$bug, Rule::$rule),)+];
    };
}

option_bug_tests! {
    shares, SHARE_BUGS;
    detects_locks_that_expire_early at 2: ExpireLocksEarly breaks ShareLocks "holds it until";
    detects_ignored_renewals at 0: ReleaseOnRenewal breaks ShareLocks "holds it until";
    detects_redelivery_by_the_same_leader at 0: ReleaseOnAccept breaks ShareRedelivery "in the same epoch";
    detects_redelivery_by_a_later_leader at 1: LoseShareStateWrites breaks ShareRedelivery "in an earlier epoch";
    detects_records_that_a_share_group_skips at 0: AdvanceShareStarts breaks ShareProgress "was skipped";
    detects_share_lag_that_remains at 10: NeverExpireLocks breaks ShareProgress "start offset and lag";
    detects_deliveries_beyond_the_limit at 0: ExceedDeliveryLimit breaks ShareProgress "but the limit is";
    detects_missing_dead_letters at 0: AcceptOnReject breaks DeadLetters "is not in the dead-letter queue";
    detects_decreasing_share_member_epochs at 0: StaleMemberEpochs breaks ShareEpochs "decreased";
}

/// Checks TIER-1 to TIER-4, reads across both tiers, and restores.
#[test]
fn remote_storage_keeps_every_record() {
    let mut seen = RemoteCounts::default();
    for seed in 0..REMOTE_SEEDS {
        let outcome = run(seed, Options { remote: true, ..Options::default() });
        assert_eq!(outcome.finding, None, "chronik-sim cluster --remote --seeds {seed} --trace");
        seen += outcome.counts.remote;
    }
    let RemoteCounts { puts, gets, deleted, failures, late_writes, corrupt_reads, outages, restores } = seen;
    assert!(500 < puts.min(gets).min(deleted), "{seen}");
    assert!(![failures, late_writes, corrupt_reads, outages, restores].contains(&0), "{seen}");
}

option_bug_tests! {
    remote, REMOTE_BUGS;
    detects_evictions_without_a_checkpoint at 0: LoseCheckpoints breaks Reachable "the newest checkpoint ends at";
    detects_evictions_before_the_upload at 0: EvictEarly breaks Reachable "the newest checkpoint ends at";
    detects_altered_uploads at 0: AlterUploads breaks FinalOffsets "was uploaded as";
    detects_lost_uploads at 0: LoseUploads breaks Checkpoints "is committed, but";
    detects_deleted_objects_of_checkpoints at 0: DeleteManifestsEarly breaks Checkpoints "checkpoints/";
    detects_uploads_that_never_catch_up at 0: RejectUploads breaks RemoteProgress "but uploaded up to";
    detects_replicas_that_never_evict at 0: NeverEvict breaks RemoteProgress "has not evicted";
    detects_garbage_that_remains at 0: IgnoreDeletions breaks RemoteProgress "is not deleted";
    detects_start_offsets_without_evicted_records at 0: ForgetEvictedRecords breaks RemoteReads "no deletion or retention";
    detects_consumer_resets_by_the_bucket at 1: ResetOnBucketErrors breaks RemoteReads "but out of range";
    detects_skipped_uploaded_records at 0: SkipUploadedBatches breaks RemoteReads "skips to";
    detects_visible_aborted_uploads at 0: HideUploadedAborts breaks RemoteReads "is_aborted: true";
    detects_wrong_timestamp_lookups at 0: FindLaterOffsets breaks RemoteReads "is found at";
    detects_producers_that_wait_for_the_bucket at 23: BlockOnBucket breaks Outage "is not acknowledged";
    detects_backups_that_revive_deleted_keys at 104: DropTombstonesEarly breaks Restores "was deleted at";
    detects_restores_of_older_checkpoints at 26: RestoreOlderCheckpoint breaks Restores "is restored as";
}

/// Checks LINK-1 and LINK-2.
#[test]
fn promoted_topics_equal_their_source() {
    let mut promoted = 0;
    for seed in 0..LINK_SEEDS {
        let outcome = run(seed, Options { link: true, ..Options::default() });
        assert_eq!(outcome.finding, None, "chronik-sim cluster --link --seeds {seed} --trace");
        promoted += outcome.counts.promoted;
    }
    assert!(3_000 < promoted, "{promoted}");
}

option_bug_tests! {
    link, LINK_BUGS;
    detects_batches_that_a_link_skips at 0: SkipSourceBatches breaks Mirrors "differs";
    detects_writes_to_mirrors at 0: PromoteUnderLoad breaks Mirrors "has accepted a record";
    detects_lossy_promotions at 0: PromoteUnderLoad breaks Promotions "but continues at";
    detects_rewound_group_offsets at 0: RewindCopiedOffsets breaks Promotions "but continues at";
}

/// Compacted logs have separate checks for missing records.
#[test]
fn detects_missing_records_in_compacted_logs() {
    let compacted = Options { compacted: true, ..Options::default() };
    for (known, bug, faults, rule, words) in [
        (
            57,
            PlantedBug::LyingDisk,
            &[Fault::PowerLoss][..],
            Rule::Acknowledged,
            "was acknowledged, but the log has None",
        ),
        (3, PlantedBug::SkipRecords, &[], Rule::Skips, "is the latest record of its key, but was skipped"),
        (2, PlantedBug::StoreOtherBytes, &[], Rule::SameBytes, "holds"),
    ] {
        assert_detected_with(&compacted, known, bug, faults, rule, words);
    }
}

/// Defines one test per row. A row gives a seed that exposes the bug, the bug, the faults to force if few seeds choose
/// them, and the only rule to check. If the rule has several checks, the row ends with part of the expected message.
macro_rules! planted_bug_tests {
    ($($name:ident at $seed:literal: $bug:ident $(under $($fault:ident)|+)? breaks $rule:ident $($words:literal)?;)+) => {
        $(
            #[test]
            fn $name() {
                assert_detected($seed, PlantedBug::$bug, &[$($(Fault::$fault),+)?], Rule::$rule, concat!($($words)?));
            }
        )+

        #[test]
        fn every_rule_and_every_planted_bug_has_a_test() {
            // `Nondeterminism` violates no broker invariant. It makes two runs of a seed differ.
            let bugs = [$(PlantedBug::$bug,)+ PlantedBug::Nondeterminism, PlantedBug::KeepOldAddresses];
            let (option_bugs, option_rules): (Vec<_>, Vec<_>) = SHARE_BUGS.iter().chain(REMOTE_BUGS).chain(LINK_BUGS).copied().unzip();
            let bugs = [&bugs[..], &TRANSACTIONAL_BUGS, &option_bugs].concat();
            assert_eq!(PlantedBug::ALL.into_iter().find(|bug| !bugs.contains(bug)), None);
            let rules = [&[$(Rule::$rule,)+ Rule::Defect, Rule::Transactions][..], &option_rules].concat();
            assert_eq!(Rule::ALL.into_iter().find(|rule| !rules.contains(rule)), None);
        }
    };
}

planted_bug_tests! {
    detects_lost_records at 74: LyingDisk under PowerLoss breaks Acknowledged "was acknowledged, but the log has None";
    detects_unreported_unclean_shutdowns at 161: HideUncleanShutdowns under PowerLoss | Pause | Shutdown breaks Acknowledged "but the log has";
    detects_rejections_reported_as_acknowledged at 0: AcknowledgeRejected breaks Acknowledged "is missing";
    detects_rejections_reported_as_duplicates at 0: ReportRejectedAsDuplicate breaks Acknowledged "is missing";
    detects_unrequested_record_deletions at 2: DeleteUnrequested breaks Acknowledged "beyond any requested deletion";
    detects_deletions_from_the_wrong_partition at 2: DeleteElsewhere breaks Acknowledged "beyond any requested deletion";
    detects_unrequested_topic_deletions at 0: DeleteTopicsUnrequested breaks Acknowledged "were requested, but";
    detects_two_values_at_one_offset at 19: HideUncleanShutdowns under PowerLoss | Pause | Shutdown breaks OneValue "was Value";
    detects_different_values_for_late_consumers at 0: AlterLateReads breaks OneValue "is read there";
    detects_records_in_the_wrong_topic at 0: WriteToAnotherTopic breaks OneValue "which was written to another topic";
    detects_duplicate_records at 2: DisableIdempotence breaks Order "comes after its record";
    detects_records_sent_twice at 2: SendTwice breaks Order "and again at";
    detects_sequence_gaps at 13: AcknowledgeRejected breaks Order "was rejected with";
    detects_shared_producer_ids at 1: ReuseProducerIds breaks Order "was assigned to two producers";
    detects_skipped_records at 0: SkipRecords breaks Skips "expected offset";
    detects_skipped_records_despite_bit_flips at 0: SkipRecords under FlipRead breaks Skips "expected offset";
    detects_deletion_of_unread_records at 2: DeleteUnrequested breaks Skips "beyond any requested deletion";
    detects_records_lost_after_being_read at 79: LyingDisk under PowerLoss breaks Skips "consumed records were lost";
    detects_stale_high_watermarks at 5: StaleWatermarks breaks Watermarks "the high watermark decreased";
    detects_uncommitted_reads at 0: StaleWatermarks breaks Watermarks "was read";
    detects_stale_log_start_offsets at 17: StaleLogStarts breaks Watermarks "the log start offset decreased";
    detects_overstated_fetch_offsets at 0: AcknowledgeAhead breaks InSync;
    detects_overstated_fetch_offsets_after_power_loss at 1: AcknowledgeAheadAfterRestart under PowerLoss breaks InSync;
    detects_two_leaders_in_one_epoch at 0: SeeAnotherLeader breaks OneLeader;
    detects_diverging_isrs at 0: SeeAnotherIsr breaks Images "but was";
    detects_non_replica_in_isr at 0: SeeForeignIsr breaks Images "is not a replica";
    detects_original_replica_dropped_early at 0: SeeOriginDropped breaks Images "replica of the reassignment is missing";
    detects_replica_readded_in_one_epoch at 0: SeeReturnInOneEpoch breaks Images "in which it was dropped";
    detects_unsynced_replica_in_elr at 0: SeeUnsyncedInElr breaks Images "in initial sync is in the ELR";
    detects_reassignments_completed_early at 2: SeeEarlyFinish breaks Images "below its minimum";
    detects_wrong_reassignment_targets at 2: MoveElsewhere breaks Reassignments "its last acknowledged target";
    detects_new_replicas_not_on_disk at 14: LyingDisk breaks Reassignments "synced only up to";
    detects_logs_deleted_by_replay at 0: DeleteByReplay breaks InSync;
    detects_leader_outside_isr at 0: SeeLeaderOutOfIsr breaks Images "the leader is not in the ISR";
    detects_shared_topic_ids at 0: ReuseTopicIds breaks Images "was created with the id";
    detects_altered_metadata_entries at 0: ChangeEntries breaks Images "their images differ";
    detects_diverging_replicas at 0: StoreOtherBytes breaks SameBytes;
    detects_advanced_log_start_offsets at 0: AdvanceLogStarts breaks SameBytes "beyond any requested deletion";
    detects_corrupt_segments at 0: CorruptDisks breaks Logs "the batch checksum is";
    detects_corrupt_reads at 0: CorruptReads breaks Logs "the batch checksum is";
    detects_corrupt_reads_despite_bit_flips at 0: CorruptReads under FlipRead breaks Logs "the batch checksum is";
    detects_wrong_batch_offsets at 0: MoveBatches breaks Logs "follows offset";
    detects_decreasing_leader_epochs at 0: AgeBatches breaks Logs "follows offset";
    detects_torn_batches at 0: TearLogs breaks Logs "ends in the middle of a batch";
    detects_lost_first_segments at 0: LoseFirstSegments breaks Logs "follows offset None";
    detects_ignored_sync_failures at 23: IgnoreFailedSyncs breaks FailedSync;
    detects_lost_commits at 1: ForgetCommits breaks Commits;
    detects_partitions_with_two_owners at 1: AssignTwice breaks Groups "belongs to";
    detects_assignments_in_stale_generations at 75: StaleGenerations breaks Groups "received an assignment";
    detects_commits_in_stale_generations at 2: StaleGenerations breaks Groups "a member of generation";
    detects_lost_member_commits at 2: ForgetGroupCommits breaks Groups "fetched";
    detects_lost_final_member_commits at 2: ForgetLastGroupCommits breaks Groups "fetched";
    detects_nodes_that_never_serve at 0: StartIsolated breaks Convergence "is not serving";
    detects_permanent_network_partitions at 0: NeverHeal breaks Convergence "incomplete ISR";
    detects_stuck_producers at 2: AcknowledgeRejected breaks Convergence "is waiting for responses";
    detects_unassigned_partitions at 2: AssignNever breaks Convergence "have an owner";
    detects_preferred_leaders_not_restored at 1: StopControllers under Pause | CutNode breaks Convergence "is led by";
    detects_logs_stuck_after_full_disk at 68: StopMaintenance under DiskFull | PowerLossAll breaks Convergence "incomplete ISR";
    detects_unrepaired_corruption at 0: StopScrubbers under CorruptOnDisk breaks Convergence "has not repaired its disk";
    detects_stale_follower_high_watermarks at 0: StaleFollowerWatermarks breaks Convergence "high watermarks and log end offsets";
    detects_unread_records at 0: HideLastRecords breaks Convergence "is read up to";
    detects_panics at 0: Panic breaks Panic "panic: planted bug";
    detects_offline_log_directories at 2: FailLogSyncs breaks Panic "its log directory is offline";
    detects_metadata_log_failures at 0: FailMetadataSyncs breaks Panic "the metadata log failed";
    detects_startup_failures at 0: RefuseLocks breaks Panic "failed to start";
    detects_busy_loops at 0: BusyLoop breaks Panic "busy loop";
    detects_fatal_producer_errors at 4: SpuriousErrors breaks Errors "producer";
    detects_fatal_fetch_errors at 1: SpuriousErrors breaks Errors "a fetch of";
    detects_fatal_member_errors at 187: SpuriousErrors breaks Errors "of group";
    detects_unrequested_partitions_in_responses at 0: UnrequestedPartitions breaks Errors "was not requested";
}

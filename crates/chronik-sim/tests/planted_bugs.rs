//! Checks that the checkers of `cluster` histories detect each planted bug.
//!
//! `planted_bug_seeds.txt` records a seed that exposes each bug. A change to the broker or the simulator can make a seed
//! stale. Its test then fails, and `scripts/test --update-seeds` searches for another seed and records it.
#![expect(clippy::disallowed_methods, clippy::unwrap_used, reason = "the recorded seeds are in a file")]

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::{env, fs};

use chronik_sim::cluster::{Fault, Options, PlantedBug, Rule, run};
use parking_lot::Mutex;

/// The number of seeds within which an update must find each planted bug.
const SEARCH_SEEDS: u64 = 3_000;
/// The file with one line per test: its name and its seed. Tests update it in parallel.
static SEEDS_FILE: Mutex<&str> =
    Mutex::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/planted_bug_seeds.txt"));

fn read_seeds(path: &str) -> BTreeMap<String, u64> {
    let text = fs::read_to_string(path).unwrap();
    let rows = text.lines().filter_map(|line| line.split_once(' '));
    rows.map(|(name, seed)| (name.to_owned(), seed.parse().unwrap())).collect()
}

fn record_seed(name: &str, seed: u64) {
    let path = SEEDS_FILE.lock();
    let mut seeds = read_seeds(&path);
    seeds.insert(name.to_owned(), seed);
    let mut text = String::new();
    for (name, seed) in seeds {
        writeln!(text, "{name} {seed}").unwrap();
    }
    fs::write(*path, text).unwrap();
}

/// Asserts that the test's seed violates `options.only` with a message that contains `words`, and that the same seed
/// passes without the bug.
fn assert_detected(name: &str, options: Options, words: &str) {
    let exposes_bug = |seed: &u64| {
        let finding = run(*seed, options.clone()).finding;
        finding.is_some_and(|finding| Some(finding.rule) == options.only && finding.text.contains(words))
    };
    let recorded = read_seeds(&SEEDS_FILE.lock()).get(name).copied();
    let seed = recorded.filter(exposes_bug).unwrap_or_else(|| {
        assert!(
            env::var_os("CHRONIK_UPDATE_SEEDS").is_some(),
            "the recorded seed ({recorded:?}) does not expose the bug; run `scripts/test --update-seeds`"
        );
        let found = (0..SEARCH_SEEDS).find(exposes_bug).expect("no seed exposes the bug to this checker");
        record_seed(name, found);
        found
    });
    assert_eq!(run(seed, Options { bug: None, ..options }).finding, None, "seed {seed} without the bug");
}

/// Defines one test per row, in groups that share the options of their histories. A row gives the bug, the faults to
/// force if few seeds choose them, and the only rule to check. If the rule has several checks, the row ends with part
/// of the expected message.
macro_rules! planted_bug_tests {
    (@options [$($option:ident),*]) => {
        Options { $($option: true,)* ..Options::default() }
    };
    ($(with $options:tt {
        $($name:ident: $bug:ident $(under $($fault:ident)|+)? breaks $rule:ident $($words:literal)?;)+
    })+) => {
        $($(
            #[test]
            fn $name() {
                let options = Options {
                    bug: Some(PlantedBug::$bug),
                    faults: vec![$($(Fault::$fault),+)?],
                    only: Some(Rule::$rule),
                    ..planted_bug_tests!(@options $options)
                };
                assert_detected(stringify!($name), options, concat!($($words)?));
            }
        )+)+

        #[test]
        fn every_rule_and_every_planted_bug_has_a_test() {
            // `Nondeterminism` violates no broker invariant. It makes two runs of a seed differ.
            let bugs = [$($(PlantedBug::$bug,)+)+ PlantedBug::Nondeterminism];
            assert_eq!(PlantedBug::ALL.into_iter().find(|bug| !bugs.contains(bug)), None);
            let rules = [$($(Rule::$rule,)+)+ Rule::Defect];
            assert_eq!(Rule::ALL.into_iter().find(|rule| !rules.contains(rule)), None);
        }
    };
}

planted_bug_tests! {
    with [] {
        detects_lost_records: LyingDisk under PowerLoss breaks Acknowledged "but the log lacks it";
        detects_records_that_one_replica_does_not_serve: ShortenOneReplica breaks Acknowledged "but the log lacks it";
        detects_unreported_unclean_shutdowns: HideUncleanShutdowns under PowerLoss | Pause | Shutdown breaks Acknowledged "but the log lacks it";
        detects_rejections_reported_as_acknowledged: AcknowledgeRejected breaks Acknowledged "is missing";
        detects_rejections_reported_as_duplicates: ReportRejectedAsDuplicate breaks Acknowledged "is missing";
        detects_unrequested_record_deletions: DeleteUnrequested breaks Acknowledged "beyond any requested deletion";
        detects_deletions_from_the_wrong_partition: DeleteElsewhere breaks Acknowledged "beyond any requested deletion";
        detects_unrequested_topic_deletions: DeleteTopicsUnrequested breaks Topics;
        detects_two_values_at_one_offset: HideUncleanShutdowns under PowerLoss | Pause | Shutdown breaks OneValue "was replaced by";
        detects_different_values_for_late_consumers: AlterLateReads breaks OneValue "was replaced by";
        detects_records_in_the_wrong_topic: WriteToAnotherTopic breaks Sent "was never sent there";
        detects_refused_records_that_appear: ReportStoredAsRefused breaks Sent "was refused";
        detects_duplicate_records: DisableIdempotence breaks Order "comes after its record";
        detects_records_sent_twice: SendTwice breaks Retries;
        detects_sequence_gaps: AcknowledgeRejected breaks Sequence;
        detects_shared_producer_ids: ReuseProducerIds breaks Order "was assigned to two producers";
        detects_skipped_records: SkipRecords breaks Skips "skipped";
        detects_skipped_records_despite_bit_flips: SkipRecords under FlipRead breaks Skips "skipped";
        detects_deletion_of_unread_records: DeleteUnrequested breaks Skips "beyond any requested deletion";
        detects_records_lost_after_being_read: LyingDisk under PowerLoss breaks StableReads "is out of range";
        detects_stale_high_watermarks: StaleWatermarks breaks Watermarks "the high watermark decreased";
        detects_uncommitted_reads: StaleWatermarks breaks Watermarks "was read";
        detects_stale_log_start_offsets: StaleLogStarts breaks Watermarks "the log start offset decreased";
        detects_overstated_fetch_offsets: AcknowledgeAhead breaks InSync;
        detects_overstated_fetch_offsets_after_power_loss: AcknowledgeAheadAfterRestart under PowerLoss breaks InSync;
        detects_two_leaders_in_one_epoch: SeeAnotherLeader breaks OneLeader;
        detects_responses_that_name_two_leaders: NameAnotherLeader breaks NamedLeaders;
        detects_diverging_isrs: SeeAnotherIsr breaks Images "but was";
        detects_non_replica_in_isr: SeeForeignIsr breaks Images "is not a replica";
        detects_original_replica_dropped_early: SeeOriginDropped breaks Images "replica of the reassignment is missing";
        detects_replica_readded_in_one_epoch: SeeReturnInOneEpoch breaks Images "in which it was dropped";
        detects_unsynced_replica_in_elr: SeeUnsyncedInElr breaks Images "in initial sync is in the ELR";
        detects_reassignments_completed_early: SeeEarlyFinish breaks Images "below its minimum";
        detects_wrong_reassignment_targets: MoveElsewhere breaks Reassignments "its last acknowledged target";
        detects_new_replicas_not_on_disk: LyingDisk breaks Reassignments "synced only up to";
        detects_logs_deleted_by_replay: DeleteByReplay breaks InSync;
        detects_leader_outside_isr: SeeLeaderOutOfIsr breaks Images "the leader is not in the ISR";
        detects_shared_topic_ids: ReuseTopicIds breaks Images "was created with the id";
        detects_altered_metadata_entries: ChangeEntries breaks Images "their images differ";
        detects_diverging_replicas: StoreOtherBytes breaks SameBytes;
        detects_advanced_log_start_offsets: AdvanceLogStarts breaks SameBytes "beyond any requested deletion";
        detects_corrupt_segments: CorruptDisks breaks Logs "the batch checksum is";
        detects_corrupt_reads: CorruptReads breaks Logs "the batch checksum is";
        detects_corrupt_reads_despite_bit_flips: CorruptReads under FlipRead breaks Logs "the batch checksum is";
        detects_wrong_batch_offsets: MoveBatches breaks Logs "follows offset";
        detects_decreasing_leader_epochs: AgeBatches breaks Logs "follows offset";
        detects_torn_batches: TearLogs breaks Logs "ends in the middle of a batch";
        detects_lost_first_segments: LoseFirstSegments breaks Logs "follows offset None";
        detects_ignored_sync_failures: IgnoreFailedSyncs breaks FailedSync;
        detects_dropped_append_jobs: DropAppendJobs breaks Convergence "is waiting for responses";
        detects_writes_that_never_succeed: DropAppendJobs breaks Deadline;
        detects_lost_commits: ForgetCommits breaks Commits;
        detects_partitions_with_two_owners: AssignTwice breaks Groups "belongs to";
        detects_assignments_in_stale_generations: StaleGenerations breaks Groups "received an assignment";
        detects_commits_in_stale_generations: StaleGenerations breaks Groups "a member of generation";
        detects_lost_member_commits: ForgetGroupCommits breaks Commits;
        detects_lost_final_member_commits: ForgetLastGroupCommits breaks Commits;
        detects_nodes_that_never_serve: StartIsolated breaks Convergence "is not serving";
        detects_permanent_network_partitions: NeverHeal breaks Convergence "incomplete ISR";
        detects_stuck_producers: NeverAcknowledge breaks Convergence "is waiting for responses";
        detects_unassigned_partitions: AssignNever breaks Convergence "have an owner";
        detects_preferred_leaders_not_restored: StopControllers under Pause | CutNode breaks Convergence "is led by";
        detects_unrepaired_corruption: StopScrubbers under CorruptOnDisk breaks Convergence "has not repaired its disk";
        detects_stale_follower_high_watermarks: StaleFollowerWatermarks breaks Convergence "high watermarks and log end offsets";
        detects_unread_records: HideLastRecords breaks Convergence "is read up to";
        detects_panics: Panic breaks Panic "panic: planted bug";
        detects_offline_log_directories: FailLogSyncs breaks Panic "its log directory is offline";
        detects_metadata_log_failures: FailMetadataSyncs breaks Panic "the metadata log failed";
        detects_startup_failures: RefuseLocks breaks Panic "failed to start";
        detects_busy_loops: BusyLoop breaks Panic "busy loop";
        detects_fatal_producer_errors: SpuriousErrors breaks Errors "producer";
        detects_fatal_fetch_errors: SpuriousErrors breaks Errors "a fetch of";
        detects_fatal_member_errors: SpuriousErrors breaks Errors "of group";
        detects_unrequested_partitions_in_responses: UnrequestedPartitions breaks Errors "was not requested";
    }
    with [compacted] {
        detects_lost_records_in_compacted_logs: LyingDisk under PowerLoss breaks Acknowledged "but the log lacks it";
        detects_skipped_records_in_compacted_logs: SkipRecords breaks Skips "was skipped";
        detects_diverging_compacted_replicas: StoreOtherBytes breaks SameBytes "holds";
    }
    with [liveness] {
        detects_stalled_producers: StallProducers breaks Liveness "has not written";
        detects_unassigned_new_partitions: IgnoreNewPartitions breaks Liveness "has not consumed";
        detects_skipped_records_of_recreated_topics: KeepOldPositions breaks Liveness "has not consumed";
        detects_expiry_of_used_offsets: ExpireUsedOffsets breaks Liveness "has expired";
    }
    with [pipelining] {
        detects_overtaken_first_batches: ForgetRejectedBatches breaks Acknowledged "was acknowledged, but is missing";
    }
    with [partial_failures] {
        detects_writes_that_wait_for_a_degraded_node: KeepDegradedNodes breaks Leadership "took no steady writes";
    }
    with [power_cuts] {
        detects_truncation_of_surviving_records: TruncateSurvivors breaks Survivors;
    }
    // Only the recovery of unsynced records needs disk space, and the outage of one disk often outlasts a restart.
    with [power_cuts, disks] {
        detects_logs_stuck_after_full_disk: StopMaintenance under DiskFull | PowerLossAll breaks Convergence "incomplete ISR";
    }
    with [missing_files] {
        detects_empty_logs_that_replace_complete_ones: HideMissingFiles breaks MissingFiles "no replica reaches";
    }
    with [new_addresses] {
        detects_stale_addresses: KeepOldAddresses breaks Convergence "the metadata lists it at";
    }
    with [transactions] {
        detects_hidden_aborts: HideAborts breaks Isolation;
        detects_reads_of_open_transactions: ReadUncommitted breaks Isolation;
        detects_reads_beyond_the_stable_offset: ReadUncommitted breaks Transactions "is visible";
        detects_inverted_markers: InvertMarkers breaks Atomicity;
        detects_outdated_aborts: ListOldAborts breaks Atomicity;
        detects_stale_stable_offsets: StaleStableOffsets breaks Transactions "decreased";
        detects_repeated_markers: RepeatMarkers breaks Atomicity;
        detects_commits_of_fenced_producers: TakeNewestEpoch breaks Fencing;
        detects_lost_transaction_commits: AcknowledgeLostCommits breaks Atomicity;
        detects_offsets_of_aborted_transactions: CountAbortedOffsets breaks TransactionOffsets;
        detects_lost_abort_indexes: LoseAbortIndexes breaks Transactions "cannot be read";
        detects_lost_markers: LoseMarkers breaks Convergence "the read_committed consumer of copies";
        detects_unverified_transactional_writes: IgnoreVerification breaks Convergence "the read_committed consumer of copies";
        detects_forgotten_open_transactions: ForgetOpenTransactions breaks Convergence "the read_committed consumer of copies";
    }
    with [shares] {
        detects_locks_that_expire_early: ExpireLocksEarly breaks ShareLocks "holds it until";
        detects_ignored_renewals: ReleaseOnRenewal breaks ShareLocks "holds it until";
        detects_redelivery_by_the_same_leader: ReleaseOnAccept breaks ShareRedelivery "in the same epoch";
        detects_redelivery_by_a_later_leader: LoseShareStateWrites breaks ShareRedelivery "in an earlier epoch";
        detects_records_that_a_share_group_skips: AdvanceShareStarts breaks ShareProgress "was skipped";
        detects_share_lag_that_remains: NeverExpireLocks breaks ShareProgress "start offset and lag";
        detects_deliveries_beyond_the_limit: ExceedDeliveryLimit breaks ShareProgress "but the limit is";
        detects_missing_dead_letters: AcceptOnReject breaks DeadLetters "is not in the dead-letter queue";
        detects_decreasing_share_member_epochs: StaleMemberEpochs breaks ShareEpochs "decreased";
    }
    with [remote] {
        detects_evictions_without_a_checkpoint: LoseCheckpoints breaks Reachable "the newest checkpoint ends at";
        detects_evictions_before_the_upload: EvictEarly breaks Reachable "the newest checkpoint ends at";
        detects_altered_uploads: AlterUploads breaks FinalOffsets "was uploaded as";
        detects_lost_uploads: LoseUploads breaks Checkpoints "is committed, but";
        detects_deleted_objects_of_checkpoints: DeleteManifestsEarly breaks Checkpoints "checkpoints/";
        detects_uploads_that_never_catch_up: RejectUploads breaks RemoteProgress "but uploaded up to";
        detects_replicas_that_never_evict: NeverEvict breaks RemoteProgress "has not evicted";
        detects_garbage_that_remains: IgnoreDeletions breaks RemoteProgress "is not deleted";
        detects_start_offsets_without_evicted_records: ForgetEvictedRecords breaks RemoteReads "no deletion or retention";
        detects_consumer_resets_by_the_bucket: ResetOnBucketErrors breaks RemoteReads "but out of range";
        detects_skipped_uploaded_records: SkipUploadedBatches breaks RemoteReads "skips to";
        detects_visible_aborted_uploads: HideUploadedAborts breaks RemoteReads "is_aborted: true";
        detects_wrong_timestamp_lookups: FindLaterOffsets breaks RemoteReads "is found at";
        detects_producers_that_wait_for_the_bucket: BlockOnBucket breaks Outage "is not acknowledged";
        detects_backups_that_revive_deleted_keys: DropTombstonesEarly breaks Restores "was deleted at";
        detects_restores_of_older_checkpoints: RestoreOlderCheckpoint breaks Restores "is restored as";
    }
    with [consumer_protocol] {
        detects_consumers_that_share_a_partition: KeepRevokedPartitions breaks Groups "has two owners";
        detects_lost_consumer_commits: ForgetOwnerCommits breaks Commits;
    }
    with [streams] {
        detects_tasks_with_two_owners: KeepRevokedPartitions breaks Groups "has two owners";
        detects_lost_streams_commits: ForgetOwnerCommits breaks Commits;
    }
    with [shares, transactions] {
        detects_aborted_share_deliveries: IgnoreShareIsolation breaks ShareIsolation;
    }
    with [restore] {
        detects_restored_offsets_that_skip_records: AdvanceRestoredOffsets breaks RestoredOffsets "has not committed";
        detects_restored_offsets_beyond_the_log: AdvanceRestoredOffsets breaks RestoredOffsets "outside the log";
        detects_groups_that_a_restore_loses: ForgetRestoredGroups breaks RestoredOffsets "without its offset";
    }
    with [mistakes] {
        detects_evictions_into_the_wrong_bucket: EvictWithoutProof breaks Proof "the cluster's bucket lacks";
        detects_deletions_by_a_clone: CleanUpAsClone breaks Proof "an outdated clone";
        detects_holds_without_a_mistake: LoseCheckpoints breaks Proof "without a mistake";
        detects_holds_that_never_end: IgnoreReclaims breaks Remedies "has the hold";
        detects_unreported_losses: HideLosses breaks Remedies "is not reported";
    }
    with [schemas] {
        detects_records_uploaded_before_their_schemas: UploadSchemasLate breaks Schemas;
    }
    with [undelete] {
        detects_records_that_an_undeletion_loses: AlterUploads breaks Undeletes "lacks";
        detects_groups_that_an_undeletion_loses: ForgetRestoredGroups breaks Undeletes "the group has None";
    }
    with [tables] {
        detects_rows_that_a_commit_loses: LoseAppendedRows breaks TableRows "has no row";
        detects_records_that_a_table_reads_twice: ForgetTableOffsets breaks TableRows;
        detects_deleted_files_of_snapshots: DeleteLiveTableFiles breaks TableSnapshots "is deleted";
        detects_rows_that_a_merge_loses: LoseMergedRows breaks TableMerges "has no row";
        detects_statistics_that_exclude_rows: RaiseLowerBounds breaks TableMerges "but the bounds";
        detects_tables_that_block_others: FailAllTables breaks TableIsolation;
        detects_unreferenced_table_files: KeepTableFiles breaks TableGarbage "is not deleted";
        detects_table_deletions_during_holds: DeleteDuringHolds under Crash breaks TableHolds "during the hold";
        detects_tables_that_never_catch_up: RejectTableFiles breaks TableProgress;
    }
    with [tables, mistakes] {
        detects_rows_lost_after_an_unmount: LoseRowsAfterRemount breaks TableRows "has no row";
    }
    with [link] {
        detects_batches_that_a_link_skips: SkipSourceBatches breaks Mirrors "differs";
        detects_writes_to_mirrors: PromoteUnderLoad breaks Mirrors "has accepted a record";
        detects_lossy_promotions: PromoteUnderLoad breaks Promotions "but continues at";
        detects_rewound_group_offsets: RewindCopiedOffsets breaks Promotions "but continues at";
    }
    with [registry] {
        detects_ids_that_a_new_leader_reuses: SkipFollowedSchemas under Crash breaks SchemaIds;
        detects_schema_reads_that_do_not_catch_up: HideNewestSchemas under Crash breaks SchemaReads "does not find";
        detects_schemas_from_another_context: ReadOtherContexts breaks SchemaReads "by IdInSubject, and returns another text";
        detects_second_versions_from_retries: RegisterRetriesAgain breaks SchemaVersions "repeat a registration";
        detects_incompatible_versions: SkipCompatibilityChecks breaks SchemaVersions "are incompatible";
    }
    with [registry, compacted] {
        detects_ids_that_compaction_frees: LoseNextIds under CrashAll | Crash breaks SchemaIds;
        detects_schemas_lost_in_a_compacted_log: StopLoadingAtGaps under Crash breaks SchemaReads;
    }
    with [registry, link] {
        detects_ids_reused_after_a_link_failover: ReuseIdsAfterFailover breaks SchemaIds "at the link's source";
        detects_schemas_that_a_promotion_loses: SkipSourceBatches breaks SchemaReads "at the destination";
    }
    with [registry, restore] {
        detects_ids_reused_after_a_restore: ReuseIdsAfterRestore breaks SchemaIds "in the lost cluster";
        detects_schemas_that_a_restore_loses: RestoreOlderCheckpoint breaks SchemaReads;
    }
}

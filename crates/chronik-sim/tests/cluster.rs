//! Hundreds of histories of whole clusters, and the proof that each checker would find what it is there for.
//! `scripts/test simulation` lives through thousands.

use std::collections::BTreeSet;

use chronik_sim::cluster::{Counts, Fault, MessageCounts, Options, Rule, Sabotage, run};

/// How many histories are lived through here. `scripts/test simulation` goes on with the seeds behind them.
const SEEDS: u64 = 40;
/// How many of those have producers that work in transactions.
const TRANSACTIONAL_SEEDS: u64 = 12;
/// Histories within which a sabotage must be found.
const SABOTAGED_SEEDS: u64 = 400;

#[test]
fn every_checker_holds_while_every_kind_of_fault_strikes() {
    let mut seen = Counts::default();
    let mut idle_count = 0;
    for seed in 0..SEEDS {
        let outcome = run(seed, Options::default());
        if let Some(finding) = outcome.finding {
            panic!(
                "seed {seed}: {finding}\nwhat led there: cargo run --release -p chronik-sim -- cluster --seeds {seed} --trace"
            );
        }
        // The only topic of a history may be deleted before its first record, and made again when all is over.
        idle_count += u64::from(outcome.counts.acknowledged == 0);
        seen += outcome.counts;
    }
    assert!(idle_count <= 2, "{idle_count} histories have no acknowledged record");
    let MessageCounts { lost, doubled, late, late_requests } = seen.messages;
    for count in [lost, doubled, late, late_requests, seen.topics_deleted, seen.nodes_removed] {
        assert!(count > 0, "{seen:?}");
    }
    // Kinds that no seed up to here has drawn strike where they are asked for.
    for fault in Fault::ALL.into_iter().filter(|fault| seen.faults.of(*fault) == 0) {
        let options = Options { faults: vec![fault], ..Options::default() };
        let strikes = |seed| run(seed, options.clone()).counts.faults.of(fault) > 0;
        assert!((0..40).any(strikes), "{fault:?} has struck nothing");
    }
}

#[test]
fn c12_a_seed_always_tells_the_same_history_and_another_seed_another() {
    let mut hashes = BTreeSet::new();
    for seed in 0..4 {
        let told = run(seed, Options { is_traced: true, ..Options::default() });
        let again = run(seed, Options::default());
        assert_eq!((told.hash, told.counts), (again.hash, again.counts), "seed {seed}");
        assert!(told.lines.len() > 50, "seed {seed} tells {} lines", told.lines.len());
        hashes.insert(told.hash);
    }
    assert_eq!(hashes.len(), 4);
    let depending = Options { sabotage: Some(Sabotage::DependOnThePast), ..Options::default() };
    let differs = |seed| run(seed, depending.clone()).hash != run(seed, depending.clone()).hash;
    assert!((0..12).any(differs), "it would be noticed");
}

/// Whether a breach of this rule alone, told in these words, is found where something is broken on purpose. `known` is a seed that
/// has shown it; where what ships has changed since, another one shows it, and is searched for.
fn bites(known: u64, sabotage: Sabotage, faults: &[Fault], rule: Rule, words: &str) {
    bites_where(&Options::default(), known, sabotage, faults, rule, words);
}

#[expect(clippy::print_stderr, reason = "whoever changes the table reads it")]
fn bites_where(options: &Options, known: u64, sabotage: Sabotage, faults: &[Fault], rule: Rule, words: &str) {
    let options =
        Options { sabotage: Some(sabotage), faults: faults.to_vec(), only: Some(rule), ..options.clone() };
    let seeds = std::iter::once(known).chain(0..SABOTAGED_SEEDS);
    let mut findings = seeds.filter_map(|seed| Some((seed, run(seed, options.clone()).finding?)));
    let Some((seed, finding)) = findings.find(|(_, finding)| finding.text.contains(words)) else {
        panic!("{sabotage:?} goes unnoticed by {rule:?}");
    };
    assert_eq!(finding.rule, rule);
    if seed != known {
        eprintln!(
            "{sabotage:?} under {faults:?} breaks {rule:?} {words:?} at {seed} now, and did at {known}"
        );
    }
    // What ships breaks no rule in the same history. The first ones are lived through as they are anyway.
    let lived_through = if options.transactions { TRANSACTIONAL_SEEDS } else { SEEDS };
    let is_lived_through =
        seed < lived_through && faults.is_empty() && !options.compacted && !options.new_addresses;
    if !is_lived_through {
        let control = run(seed, Options { sabotage: None, ..options }).finding;
        assert_eq!(control, None, "seed {seed} without {sabotage:?}");
    }
}

/// C4 and C5 of the design of transactions, and that each number is committed once.
#[test]
fn transactions_are_seen_as_a_whole_or_not_at_all() {
    let options = Options { transactions: true, ..Options::default() };
    let mut acknowledged = 0;
    for seed in 0..TRANSACTIONAL_SEEDS {
        let outcome = run(seed, options.clone());
        if let Some(finding) = outcome.finding {
            panic!(
                "seed {seed}: {finding}\nwhat led there: cargo run --release -p chronik-sim -- cluster --transactions --seeds \
                 {seed} --trace"
            );
        }
        acknowledged += outcome.counts.acknowledged;
    }
    assert!(acknowledged > 500, "{acknowledged}");
}

#[test]
fn nodes_that_restart_at_other_addresses_are_followed() {
    let options = Options { new_addresses: true, ..Options::default() };
    let mut changed_count = 0;
    for seed in 0..4 {
        let outcome = run(seed, options.clone());
        assert_eq!(outcome.finding, None, "chronik-sim cluster --new-addresses --seeds {seed} --trace");
        changed_count += outcome.counts.addresses_changed;
    }
    assert!(changed_count > 0);
    bites_where(&options, 1, Sabotage::KeepOldAddresses, &[], Rule::Convergence, "the metadata has it at");
}

#[test]
fn every_checker_holds_while_moves_are_cancelled() {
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

/// Those that take producers of transactions.
const TRANSACTIONAL_SABOTAGES: [Sabotage; 13] = [
    Sabotage::HideAborts,
    Sabotage::ReadUndecided,
    Sabotage::NameOldAborts,
    Sabotage::TellOldStableOffsets,
    Sabotage::TurnMarkers,
    Sabotage::RepeatMarkers,
    Sabotage::LoseMarkers,
    Sabotage::AdmitRefused,
    Sabotage::TakeNewestEpoch,
    Sabotage::AcknowledgeLostCommits,
    Sabotage::CountAbortedOffsets,
    Sabotage::ForgetOpenTransactions,
    Sabotage::LoseAbortIndexes,
];

#[test]
fn torn_transactions_bite() {
    let options = Options { transactions: true, ..Options::default() };
    for (known, sabotage, words) in [
        (0, Sabotage::HideAborts, "is read"),
        (0, Sabotage::ReadUndecided, "is read"),
        (2, Sabotage::TurnMarkers, "was read"),
        (0, Sabotage::NameOldAborts, "was read"),
        (0, Sabotage::TellOldStableOffsets, "went back"),
        (10, Sabotage::RepeatMarkers, "was read"),
        (4, Sabotage::TakeNewestEpoch, "its producer had been replaced"),
        (25, Sabotage::AcknowledgeLostCommits, "was committed, and another one was read, or none"),
        (0, Sabotage::CountAbortedOffsets, "was read"),
        (0, Sabotage::LoseAbortIndexes, "cannot be read"),
    ] {
        bites_where(&options, known, sabotage, &[], Rule::Transactions, words);
    }
    for (known, sabotage) in
        [(7, Sabotage::LoseMarkers), (8, Sabotage::AdmitRefused), (28, Sabotage::ForgetOpenTransactions)]
    {
        bites_where(&options, known, sabotage, &[], Rule::Convergence, "what is decided in copies");
    }
}

/// Where only the last record of each key is kept, other checks find that one is missing.
#[test]
fn what_is_missing_bites_where_logs_are_compacted() {
    let compacted = Options { compacted: true, ..Options::default() };
    for (known, sabotage, faults, rule, words) in [
        (
            57,
            Sabotage::LyingDisk,
            &[Fault::PowerLoss][..],
            Rule::Acknowledged,
            "was acknowledged, and None is there",
        ),
        (3, Sabotage::SkipRecords, &[], Rule::Skips, "is the last of its key, and was passed over"),
        (2, Sabotage::StoreOtherBytes, &[], Rule::SameBytes, "holds"),
    ] {
        bites_where(&compacted, known, sabotage, faults, rule, words);
    }
}

/// One test for each way to break a rule on purpose: a seed that shows it, what is broken, the faults that it takes where few
/// seeds have them, the only rule whose checker is looked at, and what it says where it looks at several things.
macro_rules! sabotages {
    ($($name:ident at $seed:literal: $sabotage:ident $(under $($fault:ident)|+)? breaks $rule:ident $($words:literal)?;)+) => {
        $(
            #[test]
            fn $name() {
                bites($seed, Sabotage::$sabotage, &[$($(Fault::$fault),+)?], Rule::$rule, concat!($($words)?));
            }
        )+

        #[test]
        fn every_rule_is_broken_and_every_sabotage_breaks_one() {
            // What depends on the past breaks no rule of brokers: two histories of a seed differ.
            let sabotages = [$(Sabotage::$sabotage,)+ Sabotage::DependOnThePast, Sabotage::KeepOldAddresses];
            let sabotages: Vec<Sabotage> = sabotages.into_iter().chain(TRANSACTIONAL_SABOTAGES).collect();
            assert_eq!(Sabotage::ALL.into_iter().find(|sabotage| !sabotages.contains(sabotage)), None);
            let rules = [$(Rule::$rule,)+ Rule::Defect, Rule::Transactions];
            assert_eq!(Rule::ALL.into_iter().find(|rule| !rules.contains(rule)), None);
        }
    };
}

sabotages! {
    lost_records_bite at 74: LyingDisk under PowerLoss breaks Acknowledged "was acknowledged, and None is there";
    forgotten_unclean_ends_bite at 161: ForgetUncleanEnds under PowerLoss | Pause | Shutdown breaks Acknowledged "is there";
    acknowledged_refusals_bite at 0: AcknowledgeRefused breaks Acknowledged "is nowhere";
    refusals_told_as_known_bite at 0: CallRefusedKnown breaks Acknowledged "is nowhere";
    deletions_bite at 2: DeleteUnasked breaks Acknowledged "nobody has deleted that much";
    deletions_elsewhere_bite at 2: DeleteElsewhere breaks Acknowledged "nobody has deleted that much";
    deletions_of_topics_bite at 0: DeleteTopicsUnasked breaks Acknowledged "were asked for, and";
    two_values_bite at 19: ForgetUncleanEnds under PowerLoss | Pause | Shutdown breaks OneValue "was Value";
    other_values_for_late_readers_bite at 0: GiveOthersLate breaks OneValue "is read there";
    records_of_other_topics_bite at 0: WriteToAnotherTopic breaks OneValue "which was written to another topic";
    doubled_records_bite at 2: ForgetProducers breaks Order "comes after its record";
    records_sent_twice_bite at 2: SendTwice breaks Order "and again at";
    missing_sequences_bite at 13: AcknowledgeRefused breaks Order "is refused with";
    shared_producer_ids_bite at 1: GiveIdsAgain breaks Order "was given to two producers";
    skipped_records_bite at 0: SkipRecords breaks Skips "was to come";
    skipped_records_bite_where_bits_flip at 0: SkipRecords under FlipRead breaks Skips "was to come";
    unread_deletions_bite at 2: DeleteUnasked breaks Skips "nobody has deleted that much";
    records_gone_after_they_were_read_bite at 79: LyingDisk under PowerLoss breaks Skips "what was read is gone";
    old_watermarks_bite at 5: TellOldWatermarks breaks Watermarks "the high watermark went back";
    uncommitted_reads_bite at 0: TellOldWatermarks breaks Watermarks "was read";
    old_beginnings_bite at 17: TellOldBeginnings breaks Watermarks "the log's beginning went back";
    acknowledgements_ahead_bite at 0: AcknowledgeAhead breaks InSync;
    acknowledgements_ahead_after_a_loss_bite at 1: AcknowledgeAheadAgain under PowerLoss breaks InSync;
    another_leader_bites at 0: SeeAnotherLeader breaks OneLeader;
    another_isr_bites at 0: SeeAnotherIsr breaks Images "and was";
    a_foreign_isr_bites at 0: SeeForeignIsr breaks Images "who is no replica";
    a_closed_way_back_bites at 0: SeeClosedWay breaks Images "the way there or back is not open";
    a_return_in_one_epoch_bites at 0: SeeReturnInOneEpoch breaks Images "in which it was dropped";
    copies_that_are_counted_on_bite at 0: SeeEligibleCopy breaks Images "who is still being sent the log";
    early_ends_of_moves_bite at 2: SeeEarlyFinish breaks Images "below its minimum";
    other_targets_bite at 2: MoveElsewhere breaks Moves "its last acknowledged target";
    copies_that_are_not_synced_bite at 14: LyingDisk breaks Moves "on its disk up to";
    logs_deleted_by_replay_bite at 0: DeleteByReplay breaks InSync;
    a_leader_out_of_the_isr_bites at 0: SeeLeaderOutOfIsr breaks Images "the leader is not in sync";
    shared_topic_ids_bite at 0: GiveTopicIdsAgain breaks Images "was made with the id";
    changed_entries_bite at 0: ChangeEntries breaks Images "have applied the same and differ";
    other_bytes_bite at 0: StoreOtherBytes breaks SameBytes;
    lost_beginnings_bite at 0: LoseBeginnings breaks SameBytes "nobody has deleted that much";
    damaged_disks_bite at 0: DamageDisks breaks Logs "the batch checksum is";
    damaged_reads_bite at 0: DamageReads breaks Logs "the batch checksum is";
    damaged_reads_bite_where_bits_flip at 0: DamageReads under FlipRead breaks Logs "the batch checksum is";
    moved_batches_bite at 0: MoveBatches breaks Logs "follows offset";
    old_epochs_bite at 0: AgeBatches breaks Logs "follows offset";
    torn_logs_bite at 0: TearLogs breaks Logs "ends within a batch";
    lost_first_segments_bite at 0: LoseFirstSegments breaks Logs "follows offset None";
    ignored_failed_syncs_bite at 23: IgnoreFailedSyncs breaks FailedSync;
    forgotten_commits_bite at 1: ForgetCommits breaks Commits;
    partitions_of_two_owners_bite at 1: AssignTwice breaks Groups "belongs to";
    old_generations_bite at 75: TellOldGenerations breaks Groups "is told what it owns";
    commits_of_old_generations_bite at 2: TellOldGenerations breaks Groups "commits";
    forgotten_commits_of_members_bite at 2: ForgetGroupCommits breaks Groups "is told";
    forgotten_last_commits_of_members_bite at 2: ForgetLastGroupCommits breaks Groups "is told";
    nodes_that_never_start_bite at 0: StartApart breaks Convergence "does not serve";
    nodes_that_never_meet_bite at 0: NeverHeal breaks Convergence "in sync at";
    producers_without_an_answer_bite at 2: AcknowledgeRefused breaks Convergence "waits for answers";
    partitions_without_an_owner_bite at 2: AssignNever breaks Convergence "have an owner";
    leaders_that_do_not_come_back_bite at 1: StopControllers under Pause | CutNode breaks Convergence "is led by";
    logs_that_wait_for_room_bite at 19: StopMaintenance under DiskFull | PowerLossAll breaks Convergence "in sync at";
    rotten_records_bite at 0: StopScrubbers under Rot breaks Convergence "has not repaired its disk";
    ends_that_nobody_hears_of_bite at 0: TellFollowersOldWatermarks breaks Convergence "high watermarks and ends";
    unread_records_bite at 0: HideLastRecords breaks Convergence "is read up to";
    panics_bite at 0: Panic breaks Panic "panic: sabotage";
    logs_that_go_offline_bite at 2: FailLogSyncs breaks Panic "its log directory is offline";
    metadata_logs_that_end_bite at 0: FailMetadataSyncs breaks Panic "the metadata log ends";
    nodes_that_do_not_start_bite at 0: RefuseLocks breaks Panic "does not start";
    duties_without_a_pause_bite at 0: NeverWait breaks Panic "goes round in circles";
    refused_producers_bite at 4: TellErrors breaks Errors "producer";
    refused_fetches_bite at 1: TellErrors breaks Errors "a fetch of";
    refused_members_bite at 187: TellErrors breaks Errors "of group";
    unasked_answers_bite at 0: AnswerUnasked breaks Errors "was not asked for";
}

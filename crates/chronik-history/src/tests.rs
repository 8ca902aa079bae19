//! Each assertion fails on a minimal history, and holds on the nearest legal one.

use std::ops::Range;

use crate::Assertion::{
    self, Acknowledged, Atomicity, Deadline, Fencing, GroupOffsets, Isolation, NoSkips, OneLeader, OneValue,
    Order, Retries, Sent, Sequence, StableReads, Topics, TransactionOffsets,
};
use crate::Delivery::{Idempotent, Plain, Transactional};
use crate::Outcome::{Refusal, Success, Unknown};
use crate::{
    Call, Delivery, GroupOffset, Operation, Outcome, Partition, Produce, Read, Run, TopicConfig, Value, check,
};

const PARTITION: Partition = Partition { topic: 1, index: 0 };
const COMPACTED: TopicConfig =
    TopicConfig { is_compacted: true, is_tiered: false, retention_ms: None, retention_bytes: None };

type Step = (Outcome, Operation);

/// Makes one call every 10 ms.
fn history(steps: &[Step]) -> Vec<Call> {
    let topic = (Success, Operation::Topic { name: "t".to_owned(), id: 1 });
    let steps = (0..).step_by(10).zip([topic].into_iter().chain(steps.iter().cloned()));
    steps
        .map(|(start_ms, (outcome, operation))| Call { start_ms, end_ms: start_ms + 5, outcome, operation })
        .collect()
}

#[track_caller]
fn assert_violates(steps: &[Step], expected: &[Assertion]) {
    let mut calls = history(steps);
    for _ in 0..2 {
        let violations = check(&calls);
        let mut found: Vec<_> = violations.iter().map(|it| it.assertion).collect();
        found.sort_unstable();
        found.dedup();
        assert_eq!(found, expected, "{violations:#?}");
        calls.reverse();
    }
}

fn value(number: u64) -> Value {
    Value { producer: 0, number }
}

/// A record of 100 bytes, whose key is the last digit of its number.
fn record(delivery: Delivery, number: u64, offset: Option<i64>) -> Produce {
    let (first, key) = (value(number), Some(number % 10));
    Produce {
        partition: PARTITION,
        delivery,
        first,
        count: 1,
        key,
        size_bytes: 100,
        offset,
        is_out_of_sequence: false,
    }
}

fn stored(delivery: Delivery, number: u64, offset: i64) -> Step {
    (Success, Operation::Produce(record(delivery, number, Some(offset))))
}

fn sent(outcome: Outcome, delivery: Delivery, number: u64) -> Step {
    (outcome, Operation::Produce(record(delivery, number, None)))
}

fn read(offsets: Range<i64>, records: &[(i64, u64)]) -> Read {
    let runs =
        records.iter().map(|&(offset, number)| Run { offset, first: value(number), count: 1 }).collect();
    Read { partition: PARTITION, is_read_committed: true, offsets, runs }
}

fn fetch(offsets: Range<i64>, records: &[(i64, u64)]) -> Step {
    (Success, Operation::Fetch(read(offsets, records)))
}

fn scan(offsets: Range<i64>, records: &[(i64, u64)]) -> Step {
    (Success, Operation::Scan(read(offsets, records)))
}

fn configure(config: TopicConfig) -> Step {
    (Success, Operation::Configure("t".to_owned(), config))
}

fn delete(index: i32, before: i64) -> Step {
    (Unknown, Operation::DeleteRecords { name: "t".to_owned(), index, before })
}

fn commit(outcome: Outcome, transaction: u64) -> Step {
    (outcome, Operation::CommitTransaction { id: "x".to_owned(), producer: (7, 0), transaction })
}

fn init(epoch: i16) -> Step {
    (Success, Operation::InitTransactions("x".to_owned(), (7, epoch)))
}

fn group_offset(generation: i32, offset: i64) -> GroupOffset {
    GroupOffset { group: "g".to_owned(), index: 0, generation, offset }
}

fn commit_offset(outcome: Outcome, offset: i64) -> Step {
    (outcome, Operation::CommitOffset(group_offset(0, offset), None))
}

fn fetch_offset(offset: i64) -> Step {
    (Success, Operation::FetchOffset(group_offset(0, offset)))
}

#[test]
fn acknowledged_value_must_be_in_each_later_scan() {
    assert_violates(&[stored(Plain, 1, 0), scan(0..1, &[(0, 1)])], &[]);
    assert_violates(&[stored(Plain, 1, 0), scan(0..1, &[(0, 1)]), scan(0..0, &[])], &[Acknowledged]);
    assert_violates(&[scan(0..0, &[]), stored(Plain, 1, 0)], &[]);
    assert_violates(&[sent(Unknown, Plain, 1), scan(0..0, &[])], &[]);
}

#[test]
fn violation_lists_the_lost_records_of_a_run() {
    let run = Produce { count: 3, ..record(Idempotent, 4, Some(0)) };
    let [violation] = &check(&history(&[(Success, Operation::Produce(run)), scan(0..1, &[(0, 4)])]))[..]
    else {
        panic!("there must be one violation");
    };
    assert_eq!(violation.partition, Some(PARTITION));
    assert_eq!(violation.records, [(Some(1), value(5)), (Some(2), value(6))]);
    let text = "Acknowledged at 25 ms: t-0: record 5 of producer 0 at offset 1 was acknowledged, but the log lacks it \
                (the first of 2 records)";
    assert_eq!(violation.to_string(), text);
}

#[test]
fn value_acknowledged_without_an_offset_must_be_somewhere() {
    let duplicate = || sent(Success, Idempotent, 2);
    assert_violates(&[duplicate(), scan(0..1, &[(0, 2)])], &[]);
    assert_violates(&[duplicate(), scan(0..0, &[])], &[Acknowledged]);
    assert_violates(&[duplicate(), delete(0, 1), scan(1..1, &[])], &[]);
    assert_violates(
        &[stored(Idempotent, 1, 1), duplicate(), delete(0, 1), scan(1..2, &[(1, 1)])],
        &[Acknowledged],
    );
    assert_violates(
        &[configure(COMPACTED), duplicate(), stored(Idempotent, 12, 1), scan(0..2, &[(1, 12)])],
        &[],
    );
}

#[test]
fn only_an_earlier_request_for_that_partition_deletes_records() {
    let (write, empty) = (|| stored(Plain, 1, 0), || scan(1..1, &[]));
    assert_violates(&[write(), delete(0, 1), empty()], &[]);
    assert_violates(&[write(), delete(0, 0), empty()], &[Acknowledged]);
    assert_violates(&[write(), delete(1, 1), empty()], &[Acknowledged]);
    assert_violates(&[write(), empty(), delete(0, 1)], &[Acknowledged]);
    assert_violates(&[write(), (Success, Operation::StartOffset(PARTITION, 1))], &[NoSkips]);
}

#[test]
fn retention_deletes_only_records_beyond_its_limits() {
    let steps = |retention_ms, retention_bytes| {
        let config = TopicConfig { retention_ms, retention_bytes, ..TopicConfig::default() };
        [configure(config), stored(Plain, 1, 0), stored(Plain, 2, 1), scan(1..2, &[(1, 2)])]
    };
    assert_violates(&steps(Some(25), None), &[]);
    assert_violates(&steps(Some(26), None), &[Acknowledged]);
    assert_violates(&steps(None, Some(100)), &[]);
    assert_violates(&steps(None, Some(101)), &[Acknowledged]);
}

#[test]
fn compaction_removes_only_superseded_records() {
    let steps = |config, second| {
        [configure(config), stored(Plain, 1, 0), stored(Plain, second, 1), scan(0..2, &[(1, second)])]
    };
    assert_violates(&steps(COMPACTED, 11), &[]);
    assert_violates(&steps(COMPACTED, 2), &[Acknowledged]);
    assert_violates(&steps(TopicConfig::default(), 11), &[Acknowledged]);
    let skipped = [configure(COMPACTED), stored(Plain, 1, 0), fetch(0..1, &[]), scan(0..1, &[(0, 1)])];
    assert_violates(&skipped, &[NoSkips]);
    assert_violates(&skipped[..3], &[]);
}

#[test]
fn only_retries_duplicate_a_plain_value() {
    let twice = || fetch(0..2, &[(0, 1), (1, 1)]);
    assert_violates(&[sent(Unknown, Plain, 1), stored(Plain, 1, 1), twice()], &[]);
    assert_violates(&[sent(Refusal, Plain, 1), stored(Plain, 1, 1), twice()], &[Retries]);
}

#[test]
fn unsent_or_refused_value_must_not_appear() {
    assert_violates(&[sent(Unknown, Plain, 1), sent(Refusal, Plain, 1), fetch(0..1, &[(0, 1)])], &[]);
    assert_violates(&[sent(Refusal, Plain, 1), fetch(0..1, &[(0, 1)])], &[Sent]);
    assert_violates(&[sent(Unknown, Plain, 1), fetch(0..1, &[(0, 2)])], &[Sent]);
}

#[test]
fn idempotent_values_appear_once_and_in_order() {
    let retried =
        |last| [sent(Unknown, Idempotent, 1), fetch(0..1, &[(0, 1)]), last, stored(Idempotent, 1, 1)];
    assert_violates(&retried(delete(0, 0)), &[Order]);
    assert_violates(&retried(delete(0, 1)), &[]);
    assert_violates(&[&retried(delete(0, 1))[..], &[scan(0..2, &[(0, 1), (1, 1)])]].concat(), &[Order]);
    assert_violates(&[stored(Idempotent, 2, 0), stored(Idempotent, 1, 1)], &[Order]);
    assert_violates(&[stored(Plain, 2, 0), stored(Plain, 1, 1)], &[]);
}

#[test]
fn only_the_retry_of_a_removed_batch_may_be_out_of_sequence() {
    let steps = |first, cause, last| {
        let retry = Produce { is_out_of_sequence: true, ..record(Idempotent, 1, None) };
        [sent(first, Idempotent, 1), cause, (Refusal, Operation::Produce(retry)), last]
    };
    let tiered = || configure(TopicConfig { is_tiered: true, ..TopicConfig::default() });
    assert_violates(&steps(Unknown, tiered(), scan(0..1, &[(0, 1)])), &[]);
    assert_violates(&steps(Unknown, delete(0, 1), scan(1..1, &[])), &[]);
    assert_violates(&steps(Unknown, delete(0, 0), scan(0..1, &[(0, 1)])), &[Sequence]);
    assert_violates(&steps(Unknown, tiered(), scan(0..0, &[])), &[Sequence]);
    assert_violates(&steps(Refusal, delete(0, 1), scan(1..1, &[])), &[Sequence]);
}

#[test]
fn transaction_is_visible_completely_or_not_at_all() {
    let steps = |outcome, records: &[_]| {
        [
            stored(Transactional(1), 1, 0),
            stored(Transactional(1), 2, 1),
            commit(outcome, 1),
            scan(0..3, records),
        ]
    };
    for outcome in [Success, Unknown] {
        assert_violates(&steps(outcome, &[(0, 1), (1, 2)]), &[]);
        assert_violates(&steps(outcome, &[(0, 1)]), &[Atomicity]);
    }
    assert_violates(&steps(Unknown, &[]), &[]);
    assert_violates(&steps(Success, &[]), &[Atomicity]);
}

#[test]
fn open_or_aborted_transaction_is_hidden_from_read_committed() {
    let (write, visible) = (|| stored(Transactional(1), 1, 0), || read(0..1, &[(0, 1)]));
    assert_violates(&[write(), (Success, Operation::Fetch(visible()))], &[Isolation]);
    assert_violates(&[write(), (Success, Operation::Fetch(visible())), commit(Success, 1)], &[Isolation]);
    assert_violates(
        &[write(), (Success, Operation::Fetch(Read { is_read_committed: false, ..visible() }))],
        &[],
    );
}

#[test]
fn fenced_producer_commits_nothing() {
    let (write, visible) = (|| stored(Transactional(1), 1, 0), || fetch(0..1, &[(0, 1)]));
    assert_violates(&[init(0), write(), commit(Unknown, 1), init(1), commit(Success, 1), visible()], &[]);
    assert_violates(&[init(0), write(), init(1), commit(Unknown, 1), visible()], &[Fencing]);
    assert_violates(&[init(0), write(), init(1), commit(Success, 1)], &[Fencing]);
}

#[test]
fn offsets_share_the_outcome_of_their_transaction() {
    let steps = |offset, records: &[_]| {
        let offsets = (Success, Operation::CommitOffset(group_offset(0, 5), Some(1)));
        [
            stored(Transactional(1), 1, 0),
            offsets,
            commit(Unknown, 1),
            init(1),
            fetch_offset(offset),
            scan(0..2, records),
        ]
    };
    assert_violates(&steps(5, &[(0, 1)]), &[]);
    assert_violates(&steps(-1, &[]), &[]);
    assert_violates(&steps(5, &[]), &[TransactionOffsets]);
    assert_violates(&steps(-1, &[(0, 1)]), &[TransactionOffsets]);
}

#[test]
fn offset_has_one_value() {
    assert_violates(&[stored(Plain, 1, 0), stored(Plain, 2, 1)], &[]);
    assert_violates(&[stored(Plain, 1, 0), stored(Plain, 2, 0)], &[OneValue]);
}

#[test]
fn record_that_was_read_must_not_disappear() {
    let after_read = |last| [sent(Unknown, Plain, 1), fetch(0..1, &[(0, 1)]), last];
    assert_violates(&after_read(scan(0..1, &[(0, 1)])), &[]);
    assert_violates(&after_read(scan(0..0, &[])), &[StableReads]);
    assert_violates(&after_read((Success, Operation::OutOfRange(PARTITION, 1))), &[StableReads]);
    assert_violates(&after_read((Success, Operation::OutOfRange(PARTITION, 2))), &[]);
    assert_violates(
        &[stored(Plain, 1, 0), delete(0, 1), (Success, Operation::OutOfRange(PARTITION, 0))],
        &[],
    );
}

#[test]
fn consumer_receives_each_record_that_it_passes_once() {
    let after_writes = |last| [stored(Plain, 1, 0), stored(Plain, 2, 1), last];
    assert_violates(&after_writes(fetch(1..2, &[(1, 2)])), &[]);
    assert_violates(&after_writes(fetch(0..2, &[(1, 2)])), &[NoSkips]);
    assert_violates(&after_writes(fetch(0..3, &[(0, 1), (1, 2)])), &[NoSkips]);
    assert_violates(&after_writes(fetch(0..2, &[(0, 1), (1, 2), (1, 2)])), &[NoSkips]);
}

#[test]
fn partition_without_records_may_have_a_marker() {
    assert_violates(&[fetch(0..1, &[])], &[]);
}

#[test]
fn offset_fetch_returns_the_last_commit_or_an_unknown_one() {
    let steps =
        |second, fetched| [commit_offset(Success, 1), commit_offset(second, 2), fetch_offset(fetched)];
    for (second, fetched) in [(Success, 2), (Unknown, 1), (Unknown, 2), (Refusal, 1)] {
        assert_violates(&steps(second, fetched), &[]);
    }
    for (second, fetched) in [(Success, 1), (Refusal, 2), (Unknown, -1), (Unknown, 3)] {
        assert_violates(&steps(second, fetched), &[GroupOffsets]);
    }
    assert_violates(&[&steps(Unknown, 2)[..], &[fetch_offset(1)]].concat(), &[GroupOffsets]);
}

#[test]
fn delayed_commit_takes_effect_only_within_its_generation() {
    let steps = |generation| {
        let later = (Success, Operation::CommitOffset(group_offset(generation, 2), None));
        [commit_offset(Unknown, 1), later, fetch_offset(1)]
    };
    assert_violates(&steps(0), &[]);
    assert_violates(&steps(1), &[GroupOffsets]);
}

#[test]
fn leader_epoch_has_one_leader() {
    let leader = |epoch, node| (Success, Operation::Leader { partition: PARTITION, epoch, node });
    assert_violates(&[leader(0, 1), leader(1, 2), leader(0, 1)], &[]);
    assert_violates(&[leader(0, 1), leader(0, 2)], &[OneLeader]);
}

#[test]
fn each_request_deletes_one_topic() {
    let steps = |listed| {
        let recreated = (Success, Operation::Topic { name: "t".to_owned(), id: 2 });
        [
            (Unknown, Operation::DeleteTopic("t".to_owned())),
            recreated,
            (Success, Operation::ListTopics(listed)),
        ]
    };
    assert_violates(&steps(vec![2]), &[]);
    assert_violates(&steps(vec![]), &[Topics]);
}

#[test]
fn retries_succeed_within_the_deadline() {
    let writes = [sent(Unknown, Idempotent, 1), stored(Idempotent, 1, 0)];
    let offsets = [commit_offset(Refusal, 1), commit_offset(Success, 2)];
    for [failure, success] in [writes, offsets, [commit(Unknown, 1), commit(Success, 1)]] {
        let steps = |within_ms| {
            [failure.clone(), (Success, Operation::Deadline(within_ms)), failure.clone(), success.clone()]
        };
        assert_violates(&steps(15), &[]);
        assert_violates(&steps(14), &[Deadline]);
    }
}

//! Requests that wait for the previous transaction, or for another addition.

use chronik_coordinator::{RequestId, Write};
use chronik_types::ErrorCode::{self, ConcurrentTransactions, ProducerFenced};

use crate::harness::{COMPLETE_COMMIT, Harness, ONGOING, PARK_MS, Producer};

/// The version of `AddPartitionsToTxn` that partition leaders send, and the last one of clients.
const LEADER: i16 = 5;
const CLIENT: i16 = 3;

/// Returns the producer of the next transaction, while the markers of the previous one are in flight.
fn ending() -> (Harness, Producer) {
    let mut harness = Harness::new();
    let producer = harness.init(None).expect("the producer initializes");
    harness.add(LEADER, producer, 9).expect("the transaction begins");
    harness.auto_write_markers = false;
    let next = harness.end(5, producer, true).expect("the transaction commits");
    harness.auto_commit = false;
    (harness, next)
}

fn partitions(harness: &Harness) -> Vec<i32> {
    let topics = harness.last().into_iter().filter_map(|it| it.transaction_partitions).flatten();
    topics.flat_map(|it| it.partition_ids).collect()
}

fn errors<const N: usize>(harness: &mut Harness, requests: [RequestId; N]) -> [Option<ErrorCode>; N] {
    requests.map(|request| harness.response(request).err())
}

#[test]
fn additions_share_the_write_of_the_completion() {
    let (mut harness, producer) = ending();
    let additions = [0, 1, 1, 2].map(|partition| harness.send_add(LEADER, producer, partition));
    harness.advance(PARK_MS - 1);
    harness.write_all_markers();
    assert_eq!(harness.appended.iter().map(Write::records).map(<[_]>::len).collect::<Vec<_>>(), [2]);
    assert!(harness.responses.is_empty(), "the write is not committed");
    harness.commit_all();
    assert_eq!(errors(&mut harness, additions), [None; 4]);
    assert_eq!((harness.state(), partitions(&harness)), ((ONGOING, producer), vec![0, 1, 2]));
    harness.log.pop();
    assert_eq!(harness.state(), (COMPLETE_COMMIT, producer));
}

#[test]
fn request_behind_a_shared_write_sees_all_its_changes() {
    let (mut harness, producer) = ending();
    let first = harness.send_add(LEADER, producer, 0);
    harness.write_all_markers();
    let later = [1, 2].map(|partition| harness.send_add(LEADER, producer, partition));
    harness.commit_all();
    assert_eq!(errors(&mut harness, [first, later[0], later[1]]), [None; 3]);
    assert_eq!(partitions(&harness), [0, 1, 2]);
}

#[test]
fn addition_does_not_overtake_a_new_producer() {
    let (mut harness, producer) = ending();
    let requests = [harness.send_init(5, None), harness.send_add(LEADER, producer, 0)];
    harness.write_all_markers();
    harness.commit_all();
    assert_eq!(errors(&mut harness, requests), [None, Some(ProducerFenced)]);
}

#[test]
fn failed_shared_write_fails_the_additions_and_repeats_the_completion() {
    let (mut harness, producer) = ending();
    let addition = harness.send_add(LEADER, producer, 0);
    harness.append_error = Some(ErrorCode::NotEnoughReplicas);
    harness.write_all_markers();
    assert_eq!(harness.response(addition), Err(ErrorCode::CoordinatorNotAvailable));
    harness.auto_commit = true;
    harness.advance(PARK_MS);
    assert_eq!(harness.state(), (COMPLETE_COMMIT, producer));
}

#[test]
fn leaders_do_not_wait_for_markers_that_have_failed_or_are_overdue() {
    for has_failed in [true, false] {
        let (mut harness, producer) = ending();
        harness.advance(PARK_MS - 100);
        let [of_leader, of_client] = [LEADER, CLIENT].map(|version| harness.send_add(version, producer, 0));
        if has_failed {
            let effects = harness.coordinator.markers_delayed(harness.now, harness.markers[0].number);
            harness.execute(effects);
        } else {
            harness.advance(100);
        }
        assert_eq!(harness.response(of_leader), Err(ConcurrentTransactions));
        assert_eq!(harness.add(LEADER, producer, 0), Err(ConcurrentTransactions));
        harness.write_all_markers();
        let of_leader = harness.send_add(LEADER, producer, 1);
        harness.commit_all();
        assert_eq!(errors(&mut harness, [of_client, of_leader]), [None; 2]);
    }
}

#[test]
fn leaders_do_not_wait_behind_a_write_that_is_overdue() {
    let (mut harness, producer) = ending();
    harness.write_all_markers();
    harness.advance(PARK_MS);
    assert_eq!(harness.add(LEADER, producer, 0), Err(ConcurrentTransactions));
}

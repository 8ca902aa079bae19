//! Of all who use a transactional id only the last can write.

use chronik_types::ErrorCode::{ConcurrentTransactions, CoordinatorNotAvailable, ProducerFenced};

use crate::harness::{COMPLETE_ABORT, Harness, ONGOING, PATIENCE_MS};

#[test]
fn whoever_begins_ends_the_transaction_of_the_one_before() {
    let mut harness = Harness::new();
    let old = harness.init(None).unwrap();
    harness.add(3, old, 0).unwrap();
    let new = harness.init(None).unwrap();
    assert_eq!(new, (old.0, 2), "the epoch between keeps the old one out, and is given to nobody");
    assert_eq!(harness.add(3, old, 0), Err(ProducerFenced));
    harness.add(3, new, 0).unwrap();
}

/// Point 5.
#[test]
fn a_fence_that_cannot_be_written_uses_no_epoch() {
    let mut harness = Harness::new();
    let old = harness.init(None).unwrap();
    harness.add(3, old, 0).unwrap();
    for _ in 0..3 {
        harness.append_error = Some(chronik_types::ErrorCode::NotEnoughReplicas);
        assert_eq!(harness.init(None), Err(CoordinatorNotAvailable));
        assert_eq!(harness.state(), (ONGOING, old));
    }
    harness.places_at_once = false;
    let asked = harness.send_init(5, None);
    harness.advance(PATIENCE_MS);
    assert_eq!(harness.answer(asked), Err(ConcurrentTransactions));
    harness.place_all();
    assert_eq!(harness.state(), (COMPLETE_ABORT, (old.0, 1)));
    assert_eq!(harness.init(None), Ok((old.0, 2)));
}

/// Point 6.
#[test]
fn of_two_that_begin_at_once_no_two_have_the_same_epoch() {
    let mut harness = Harness::new();
    harness.commits_at_once = false;
    let asked: Vec<_> = (0..3).map(|_| harness.send_init(5, None)).collect();
    while !harness.appended.is_empty() {
        harness.commit_all();
    }
    let epochs: Vec<_> = asked.into_iter().map(|asked| harness.answer(asked).unwrap().1).collect();
    assert_eq!(epochs, [0, 1, 2]);
}

/// Point 3: a client that has just been given another producer id is not fenced by its own past.
#[test]
fn a_transition_under_way_is_looked_at_before_producer_and_epoch() {
    let last = i16::MAX - 1;
    let mut harness = Harness::with(&crate::harness::value(ONGOING, last));
    harness.places_at_once = false;
    let next = harness.end(5, (7, last), true).unwrap();
    harness.commits_at_once = false;
    harness.place_all();
    let add = harness.send_add(5, next, 0);
    assert!(!harness.answers.contains_key(&add), "the record with the new id is on its way");
    harness.commit_all();
    harness.answer(add).unwrap();
}

#[test]
fn a_fenced_producer_that_ends_again_is_not_given_the_epoch_of_its_successor() {
    let mut harness = Harness::new();
    let old = harness.init(None).unwrap();
    let new = harness.init(None).unwrap();
    harness.add(3, new, 0).unwrap();
    harness.end(4, new, false).unwrap();
    assert_eq!(harness.end(5, old, false), Err(ProducerFenced));
}

/// On Kafka 4.3.1 it aborts that transaction, and both are fenced.
#[test]
fn a_fenced_producer_that_goes_on_leaves_the_transaction_of_its_successor_alone() {
    let mut harness = Harness::new();
    let old = harness.init(None).unwrap();
    let new = harness.init(None).unwrap();
    harness.add(3, new, 0).unwrap();
    assert_eq!(harness.init(Some(old)), Err(ProducerFenced));
    assert_eq!(harness.state(), (ONGOING, new));
    // Who has it open may still abort it in this way, and goes on.
    assert_eq!(harness.init(Some(new)), Ok((new.0, new.1 + 1)));
}

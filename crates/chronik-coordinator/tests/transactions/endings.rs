//! A transaction that is to end ends, whatever becomes of its coordinator, and once.

use std::collections::BTreeSet;

use chronik_types::ErrorCode::{InvalidTxnState, ProducerFenced};

use crate::harness::{
    COMPLETE_ABORT, COMPLETE_COMMIT, EMPTY, Harness, ONGOING, PREPARE_COMMIT, TIMEOUT_MS, value,
};

/// Point 2.
#[test]
fn an_end_whose_answer_was_lost_is_answered_the_same_again_also_by_the_next_coordinator() {
    for version in [4, 5] {
        let mut harness = Harness::new();
        let producer = harness.init(None).unwrap();
        harness.add(version, producer, 0).unwrap();
        let answered = harness.end(version, producer, true).unwrap();
        assert_eq!(harness.end(version, producer, true), Ok(answered));
        harness.fail_over();
        assert_eq!(harness.end(version, producer, true), Ok(answered));
    }
}

/// The same for `InitProducerId`: Kafka's next coordinator fences the client instead (KAFKA-20357).
#[test]
fn a_producer_that_goes_on_is_given_its_epoch_again_also_by_the_next_coordinator() {
    let mut harness = Harness::new();
    let first = harness.init(None).unwrap();
    let next = harness.init(Some(first)).unwrap();
    assert_eq!(next, (first.0, 1));
    assert_eq!(harness.init(Some(first)), Ok(next));
    harness.fail_over();
    assert_eq!(harness.init(Some(first)), Ok(next));
}

/// Point 11.
#[test]
fn each_coordinator_goes_on_with_an_end_until_all_markers_are_placed() {
    let mut harness = Harness::new();
    let producer = harness.init(None).unwrap();
    harness.add(3, producer, 0).unwrap();
    harness.add(3, producer, 1).unwrap();
    harness.places_at_once = false;
    harness.end(4, producer, true).unwrap();
    let mut numbers = BTreeSet::new();
    for _ in 0..3 {
        harness.fail_over();
        let markers = harness.markers.pop().unwrap();
        assert!(markers.commits);
        assert_eq!(markers.partitions.iter().count(), 2, "nobody remembers which have arrived");
        assert_eq!(harness.state().0, PREPARE_COMMIT);
        numbers.insert(markers.number);
        harness.markers.push(markers);
    }
    assert_eq!(numbers.len(), 1, "it is one end");
    let markers = harness.markers.pop().unwrap();
    let effects = harness.coordinator.markers_placed(harness.now, markers.number, &markers.partitions);
    harness.carry_out(effects);
    assert_eq!(harness.state().0, COMPLETE_COMMIT);
}

#[test]
fn an_end_that_cannot_be_written_down_is_written_later() {
    let mut harness = Harness::new();
    let producer = harness.init(None).unwrap();
    harness.add(3, producer, 0).unwrap();
    harness.places_at_once = false;
    harness.end(4, producer, true).unwrap();
    harness.append_error = Some(chronik_types::ErrorCode::NotEnoughReplicas);
    harness.place_all();
    assert_eq!(harness.state().0, PREPARE_COMMIT);
    harness.advance(1_000);
    assert_eq!(harness.state().0, COMPLETE_COMMIT);
}

/// Point 29.
#[test]
fn an_abort_of_nothing_is_served_and_a_commit_of_nothing_is_not() {
    let mut harness = Harness::new();
    let producer = harness.init(None).unwrap();
    assert_eq!(harness.end(5, producer, true), Err(InvalidTxnState));
    let next = harness.end(5, producer, false).unwrap();
    assert_eq!(next, (producer.0, 1));
    assert_eq!(harness.state(), (COMPLETE_ABORT, next));
}

/// librdkafka may wait in `send_offsets_to_transaction` for a broker that is gone, until one of its connections ends.
#[test]
fn the_connection_of_a_producer_ends_where_its_transaction_does_or_moves_without_it() {
    let mut harness = Harness::new();
    harness.connection = 5;
    let producer = harness.init(None).unwrap();
    for commits in [true, false] {
        harness.add(3, producer, 0).unwrap();
        harness.end(3, producer, commits).unwrap();
    }
    harness.connection = 6;
    harness.add(3, producer, 0).unwrap();
    harness.advance(u64::from(TIMEOUT_MS.unsigned_abs()) - 1);
    assert_eq!(harness.ended_connections, [0; 0]);
    harness.advance(1);
    assert_eq!((harness.state().0, &*harness.ended_connections), (COMPLETE_ABORT, &[6][..]));
    // Who takes over knows of none, so that it ends with the coordinator before.
    let producer = harness.init(None).unwrap();
    harness.fail_over();
    assert_eq!(harness.ended_connections, [6], "no transaction is open");
    harness.add(3, producer, 0).unwrap();
    harness.fail_over();
    assert_eq!(harness.ended_connections, [6, 6]);
    harness.advance(TIMEOUT_MS.unsigned_abs().into());
    assert_eq!((harness.state().0, harness.ended_connections.len()), (COMPLETE_ABORT, 2));
}

/// Points 7 and 8.
#[test]
fn a_transaction_that_takes_too_long_is_aborted_and_its_producer_fenced() {
    for (end, add) in [(4, 3), (5, 5)] {
        let mut harness = Harness::new();
        let producer = harness.init(None).unwrap();
        harness.add(add, producer, 0).unwrap();
        harness.advance(TIMEOUT_MS.unsigned_abs().into());
        assert_eq!(harness.state(), (COMPLETE_ABORT, (producer.0, 1)), "the epoch is raised once");
        assert_eq!(harness.end(end, producer, true), Err(ProducerFenced));
        assert_eq!(harness.add(3, producer, 0), Err(ProducerFenced));
        // The client may go on, since nobody has taken over.
        assert_eq!(harness.init(Some(producer)), Ok((producer.0, 1)));
    }
}

/// Point 45.
#[test]
fn after_a_load_a_transaction_has_what_is_left_of_its_time() {
    let mut harness = Harness::new();
    let producer = harness.init(None).unwrap();
    harness.add(3, producer, 0).unwrap();
    harness.advance(20_000);
    harness.fail_over();
    harness.advance(39_999);
    assert_eq!(harness.state().0, ONGOING);
    harness.advance(1);
    assert_eq!(harness.state().0, COMPLETE_ABORT);
    // By another clock it may have begun tomorrow.
    let mut begun = value(ONGOING, 5);
    begun.transaction_start_timestamp_ms += 86_400_000;
    let mut harness = Harness::with(&begun);
    harness.advance(TIMEOUT_MS.unsigned_abs().into());
    assert_eq!(harness.state().0, COMPLETE_ABORT);
}

/// Point 4.
#[test]
fn an_id_whose_epochs_are_used_up_goes_on_with_another_producer_id() {
    let last = i16::MAX - 1;
    let mut harness = Harness::with(&value(ONGOING, last));
    let next = harness.end(5, (7, last), true).unwrap();
    assert_ne!(next.0, 7);
    assert_eq!(next.1, 0);
    assert_eq!(harness.state(), (COMPLETE_COMMIT, next));
    assert_eq!(harness.end(5, (7, last), true), Ok(next), "its answer may have been lost");

    let mut harness = Harness::with(&value(ONGOING, last));
    harness.advance(TIMEOUT_MS.unsigned_abs().into());
    let (status, after_timeout) = harness.state();
    assert_eq!((status, after_timeout.1), (COMPLETE_ABORT, 0));
    assert_ne!(after_timeout.0, 7);

    let mut harness = Harness::with(&value(EMPTY, last));
    let after_init = harness.init(None).unwrap();
    assert_eq!(after_init.1, 0);
    assert_ne!(after_init.0, 7);
}

/// Point 44: the level of the cluster changes nothing for a transaction that has begun.
#[test]
fn markers_carry_the_epoch_that_their_client_expects() {
    for (version, add, epoch, transaction_version) in [(4, 3, 0, 0), (5, 5, 1, 2)] {
        let mut harness = Harness::new();
        let producer = harness.init(None).unwrap();
        harness.add(add, producer, 0).unwrap();
        harness.places_at_once = false;
        harness.end(version, producer, true).unwrap();
        let markers = &harness.markers[0];
        assert_eq!(markers.producer.epoch.get(), epoch);
        assert_eq!(markers.transaction_version, transaction_version);
    }
}

#[test]
fn a_wall_clock_that_jumps_moves_no_timeout() {
    for jump_ms in [86_400_000, -86_400_000] {
        let mut harness = Harness::new();
        let producer = harness.init(None).unwrap();
        harness.add(3, producer, 0).unwrap();
        harness.now.wall.0 += jump_ms;
        harness.add(3, producer, 1).unwrap();
        harness.advance(u64::from(TIMEOUT_MS.unsigned_abs()) - 1);
        assert_eq!(harness.state().0, ONGOING, "{jump_ms}");
        harness.advance(1);
        assert_eq!(harness.state().0, COMPLETE_ABORT, "{jump_ms}");
    }
}

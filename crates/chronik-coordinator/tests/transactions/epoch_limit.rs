//! A producer whose epochs run out continues under a new id, with the same results as after any other epoch.

use chronik_types::ErrorCode::{self, ConcurrentTransactions, ProducerFenced};

use crate::harness::{EMPTY, Harness, ONGOING, PARK_MS, Producer, TIMEOUT_MS, value};

/// The highest epoch that a producer receives.
const LAST: i16 = i16::MAX - 1;
/// An ordinary epoch, and the one whose bump needs a new producer id.
const EPOCHS: [i16; 2] = [5, LAST];

/// Commits a transaction of producer 7, and holds its markers back. Returns the producer of the next transaction.
fn committing(epoch: i16) -> (Harness, Producer) {
    let mut harness = Harness::with(&value(EMPTY, epoch));
    harness.add(5, (7, epoch), 0).expect("the partition is added");
    harness.auto_write_markers = false;
    let next = harness.end(5, (7, epoch), true).expect("the commit is decided");
    assert_eq!((next.0 != 7, harness.markers.len()), (epoch == LAST, 1));
    (harness, next)
}

#[test]
fn next_transaction_waits_for_the_markers() {
    for (epoch, fails_over) in EPOCHS.into_iter().flat_map(|epoch| [(epoch, false), (epoch, true)]) {
        let (mut harness, next) = committing(epoch);
        if fails_over {
            harness.fail_over();
        }
        assert_eq!(harness.verify(next, 0), ConcurrentTransactions, "{epoch}");
        let late = harness.send_add(5, next, 0);
        harness.advance(PARK_MS);
        assert_eq!(harness.response(late), Err(ConcurrentTransactions), "{epoch}");

        // A leader's request waits only for markers that are not overdue yet.
        let (mut harness, next) = committing(epoch);
        if fails_over {
            harness.fail_over();
        }
        let adds = [harness.send_add(5, next, 0), harness.send_add(3, next, 1)];
        harness.write_all_markers();
        for add in adds {
            harness.response(add).unwrap();
        }
        assert_eq!(harness.state(), (ONGOING, next));
        assert_eq!(harness.verify(next, 1), ErrorCode::None);
    }
}

/// An application aborts a transaction whose first batch is still waiting.
#[test]
fn abort_of_the_next_transaction_waits_for_the_markers() {
    for epoch in EPOCHS {
        let (mut harness, next) = committing(epoch);
        let abort = harness.send_end(5, next, false);
        harness.write_all_markers();
        assert_eq!(harness.response(abort), Ok((next.0, next.1 + 1)), "{epoch}");
    }
}

#[test]
fn reinitialization_waits_for_the_markers() {
    for epoch in EPOCHS {
        let (mut harness, next) = committing(epoch);
        let init = harness.send_init(5, Some(next));
        harness.write_all_markers();
        assert_eq!(harness.response(init), Ok((next.0, next.1 + 1)), "{epoch}");
    }
}

#[test]
fn every_retry_of_an_initialization_gets_the_same_producer() {
    for epoch in EPOCHS {
        let mut harness = Harness::with(&value(EMPTY, epoch));
        let next = harness.init(Some((7, epoch))).unwrap();
        for _ in 0..3 {
            assert_eq!(harness.init(Some((7, epoch))), Ok(next), "{epoch}");
            harness.fail_over();
        }
        harness.init(None).unwrap();
        assert_eq!(harness.init(Some((7, epoch))), Err(ProducerFenced), "{epoch}");
    }
}

/// A batch then gets `INVALID_PRODUCER_EPOCH`, after which the Java producer may abort. An unknown id would be fatal.
#[test]
fn producer_aborts_and_continues_after_a_timeout() {
    for epoch in EPOCHS {
        let mut harness = Harness::with(&value(ONGOING, epoch));
        harness.advance(TIMEOUT_MS.unsigned_abs().into());
        assert_eq!(harness.add(5, (7, epoch), 0), Err(ProducerFenced), "{epoch}");
        let next = harness.end(5, (7, epoch), false).unwrap();
        harness.add(5, next, 0).unwrap();
        assert_eq!(harness.state(), (ONGOING, next));
    }
}

//! Only unused transactional ids expire.

use chronik_types::ErrorCode::InvalidProducerIdMapping;

use crate::harness::{Harness, ID, ONGOING, PREPARE_COMMIT};

/// `transactional.id.expiration.ms`, and the interval of the expiry check.
const EXPIRATION_MS: u64 = 604_800_000;
const CHECK_INTERVAL_MS: u64 = 3_600_000;

/// The producer must initialize again, and gets a new producer id.
#[test]
fn expired_id_is_unknown_to_its_old_producer() {
    let mut harness = Harness::new();
    let producer = harness.init(None).unwrap();
    harness.advance(EXPIRATION_MS - 1);
    assert!(harness.last().is_some());
    harness.advance(CHECK_INTERVAL_MS);
    assert_eq!(harness.last(), None);
    assert_eq!(harness.add(3, producer, 0), Err(InvalidProducerIdMapping));
    assert_eq!(harness.end(4, producer, true), Err(InvalidProducerIdMapping));
    let next = harness.init(None).unwrap();
    assert_ne!(next.0, producer.0, "the old id's epoch is lost");
}

/// Only the id's record lists the partitions that still need markers.
#[test]
fn incomplete_transaction_never_expires_and_requests_wait_for_a_pending_tombstone() {
    let mut harness = Harness::new();
    let producer = harness.init(None).unwrap();
    harness.add(3, producer, 0).unwrap();
    harness.auto_write_markers = false;
    harness.end(4, producer, true).unwrap();
    harness.advance(EXPIRATION_MS + CHECK_INTERVAL_MS);
    assert_eq!(harness.state().0, PREPARE_COMMIT);
    harness.write_all_markers();
    harness.auto_commit = false;
    harness.advance(EXPIRATION_MS + CHECK_INTERVAL_MS);
    let init = harness.send_init(5, None);
    assert!(!harness.responses.contains_key(&init), "{ID} has a pending tombstone");
    harness.auto_commit = true;
    harness.commit_all();
    let next = harness.response(init).unwrap();
    assert_ne!(next.0, producer.0);
    harness.add(3, next, 0).unwrap();
    assert_eq!(harness.state().0, ONGOING);
}

//! Ids that nobody uses are forgotten, and no others.

use chronik_types::ErrorCode::InvalidProducerIdMapping;

use crate::harness::{Harness, ID, ONGOING, PREPARE_COMMIT};

/// `transactional.id.expiration.ms`, and the time between two looks.
const EXPIRATION_MS: u64 = 604_800_000;
const LOOK_MS: u64 = 3_600_000;

/// Point 9.
#[test]
fn an_id_that_has_expired_is_unknown_to_whoever_still_uses_it() {
    let mut harness = Harness::new();
    let producer = harness.init(None).unwrap();
    harness.advance(EXPIRATION_MS - 1);
    assert!(harness.last().is_some());
    harness.advance(LOOK_MS);
    assert_eq!(harness.last(), None);
    assert_eq!(harness.add(3, producer, 0), Err(InvalidProducerIdMapping));
    assert_eq!(harness.end(4, producer, true), Err(InvalidProducerIdMapping));
    let next = harness.init(None).unwrap();
    assert_ne!(next.0, producer.0, "nobody remembers the epochs of the first");
}

/// Point 10.
#[test]
fn an_id_with_anything_open_never_expires_and_a_tombstone_on_its_way_is_waited_for() {
    let mut harness = Harness::new();
    let producer = harness.init(None).unwrap();
    harness.add(3, producer, 0).unwrap();
    harness.places_at_once = false;
    harness.end(4, producer, true).unwrap();
    harness.advance(EXPIRATION_MS + LOOK_MS);
    assert_eq!(harness.state().0, PREPARE_COMMIT);
    harness.place_all();
    harness.commits_at_once = false;
    harness.advance(EXPIRATION_MS + LOOK_MS);
    let init = harness.send_init(5, None);
    assert!(!harness.answers.contains_key(&init), "{ID} may be forgotten with the next commit");
    harness.commits_at_once = true;
    harness.commit_all();
    let next = harness.answer(init).unwrap();
    assert_ne!(next.0, producer.0);
    harness.add(3, next, 0).unwrap();
    assert_eq!(harness.state().0, ONGOING);
}

use super::AcknowledgeType::{Accept, Gap, Reject, Release, Renew};
use super::*;
use crate::ShareState;

const SETTINGS: Settings = Settings {
    lock_duration_ms: 100,
    delivery_count_limit: 5,
    record_locks_max: 30,
    has_dead_letter_queue: false,
    backoff: Backoff { initial_ms: 0, max_ms: 0 },
};

/// A leader of a log with batches of ten records, and the state at its share coordinator.
struct Leader {
    partition: SharePartition,
    settings: Settings,
    log: Vec<Batch>,
    stored: ShareState,
    now: MonotonicMs,
}

impl Leader {
    fn new(settings: Settings) -> Self {
        let log = (0..10).map(|at| Batch { first: at * 10, last: at * 10 + 9, is_skipped: false }).collect();
        Self {
            partition: SharePartition::starting_at(0),
            settings,
            log,
            stored: ShareState::default(),
            now: MonotonicMs(0),
        }
    }

    fn acquire(&mut self, member: &str, max_records: i64, completes_batches: bool) -> Vec<(i64, i64, i16)> {
        let Some(from) = self.partition.next_offset(&self.settings) else { return Vec::new() };
        let demand = Demand { member: &member.into(), max_records, completes_batches, is_first: true };
        let acquired = self.partition.acquire(self.now, demand, (from, &self.log), &self.settings);
        acquired.iter().map(|it| (it.first, it.last, it.delivery_count)).collect()
    }

    fn fetch(&mut self, member: &str, max_records: i64) -> Vec<(i64, i64, i16)> {
        self.acquire(member, max_records, false)
    }

    fn ack(
        &mut self,
        member: &str,
        all: &[(i64, i64, AcknowledgeType)],
    ) -> Result<Version, AcknowledgeError> {
        let all: Vec<_> =
            all.iter().map(|&(first, last, kind)| Acknowledgement { first, last, kind }).collect();
        self.partition.acknowledge(self.now, member, &all, &self.settings)
    }

    fn store(&mut self) {
        let (version, changes) = self.partition.changes().unwrap();
        self.stored.merge(&changes);
        self.partition.mark_stored(version);
    }

    fn fail_over(&mut self) {
        self.partition = SharePartition::load(&self.stored, &self.settings);
    }

    fn advance(&mut self, ms: u64) -> i64 {
        self.now = self.now.plus_ms(ms);
        self.partition.end_delays(self.now, &self.settings);
        self.partition.expire_locks(self.now, &self.settings)
    }
}

#[test]
fn members_get_disjoint_records_up_to_their_limit_or_the_end_of_a_batch() {
    let mut leader = Leader::new(SETTINGS);
    assert_eq!(leader.fetch("a", 3), [(0, 2, 1)]);
    assert_eq!(leader.acquire("b", 8, true), [(3, 19, 1)]);
    assert_eq!(leader.partition.acquired_count(), 20);
}

/// Detects this bug: the limit on record locks is exceeded, or holds back released records.
#[test]
fn a_full_window_blocks_new_records_but_not_released_ones() {
    let mut leader = Leader::new(SETTINGS);
    assert_eq!(leader.acquire("a", 500, true), [(0, 29, 1)]);
    assert_eq!(leader.partition.next_offset(&SETTINGS), None);
    leader.ack("a", &[(5, 6, Release), (7, 29, Accept)]).unwrap();
    assert_eq!(leader.acquire("b", 500, true), [(5, 6, 2)]);
    leader.ack("a", &[(0, 4, Accept)]).unwrap();
    assert_eq!(leader.acquire("a", 500, true), [(30, 34, 1)]);
}

#[test]
fn acknowledgements_apply_together_or_not_at_all() {
    let mut leader = Leader::new(SETTINGS);
    leader.fetch("a", 5);
    leader.fetch("b", 5);
    assert_eq!(leader.ack("a", &[(0, 1, Accept), (4, 5, Accept)]), Err(AcknowledgeError::NotHeld(5)));
    assert_eq!(leader.ack("b", &[(5, 10, Accept)]), Err(AcknowledgeError::PastTheEnd(10)));
    assert_eq!(leader.ack("b", &[(10, 11, Accept)]), Err(AcknowledgeError::NotHeld(10)));
    assert_eq!((leader.partition.start_offset(), leader.partition.acquired_count()), (0, 10));
}

/// Detects these bugs: the lock of an acquired record never expires; records stay locked after their consumer has
/// disconnected.
#[test]
fn every_lock_ends_with_its_duration_or_its_session_unless_it_is_renewed() {
    let mut leader = Leader::new(SETTINGS);
    leader.fetch("a", 4);
    leader.fetch("b", 2);
    assert_eq!((leader.advance(99), leader.partition.next_deadline()), (0, Some(MonotonicMs(100))));
    assert_eq!(leader.ack("a", &[(0, 0, Renew)]), Ok(Version::default()), "a renewal needs no write");
    assert_eq!(leader.partition.release_member(leader.now, "b", &SETTINGS), 2);
    assert_eq!(leader.advance(1), 3);
    assert_eq!(leader.ack("a", &[(1, 1, Accept)]), Err(AcknowledgeError::NotHeld(1)));
    assert_eq!(leader.fetch("c", 6), [(1, 5, 2), (6, 6, 1)]);
    assert_eq!(leader.advance(99), 1);
}

/// Detects this bug: a write that completes late undoes a lock expiry or a move of the log start offset.
#[test]
fn a_write_that_completes_late_reverts_nothing() {
    let mut leader = Leader::new(SETTINGS);
    leader.fetch("a", 10);
    leader.ack("a", &[(0, 4, Release)]).unwrap();
    let (version, changes) = leader.partition.changes().unwrap();
    leader.advance(100);
    leader.partition.skip(0, 2);
    leader.stored.merge(&changes);
    leader.partition.mark_stored(version);
    assert_eq!(leader.partition.start_offset(), 3);
    leader.store();
    leader.fail_over();
    assert_eq!(leader.fetch("b", 7), [(3, 9, 2)]);
}

/// Detects this bug: a former leader still accepts acknowledgements, or the new one skips their records.
#[test]
fn a_new_leader_delivers_everything_except_the_stored_acknowledgements() {
    let mut leader = Leader::new(SETTINGS);
    leader.fetch("a", 10);
    leader.ack("a", &[(0, 1, Accept), (3, 3, Reject), (4, 4, Release), (5, 6, Accept)]).unwrap();
    leader.fetch("b", 1);
    leader.store();
    assert_eq!((leader.stored.lag(100), leader.partition.lag(100)), (Some(95), 95));
    leader.ack("a", &[(7, 9, Accept)]).unwrap();
    leader.fail_over();
    assert_eq!(leader.fetch("c", 5), [(2, 2, 1), (4, 4, 2), (7, 9, 1)]);
}

/// Detects this bug: valid records reach the delivery limit together with a poison record.
#[test]
fn a_poison_record_is_archived_without_its_neighbours() {
    let mut leader = Leader::new(SETTINGS);
    leader.log.truncate(2);
    let (mut accepted, mut poison_deliveries) = (0, 0);
    while let [first, ..] = leader.acquire("a", 500, true)[..] {
        if (first.0..=first.1).contains(&13) {
            poison_deliveries += 1;
            leader.advance(100);
        } else {
            leader.ack("a", &[(first.0, first.1, Accept)]).unwrap();
            accepted += first.1 - first.0 + 1;
        }
    }
    assert_eq!((accepted, poison_deliveries, leader.partition.start_offset()), (19, 5, 20));
}

#[test]
fn gaps_and_skipped_batches_are_archived_without_a_delivery_or_a_dead_letter() {
    let mut leader = Leader::new(Settings { has_dead_letter_queue: true, record_locks_max: 100, ..SETTINGS });
    leader.log.retain(|batch| ![0, 30].contains(&batch.first));
    leader.log[1].is_skipped = true;
    assert_eq!(leader.fetch("a", 12), [(10, 19, 1), (40, 41, 1)]);
    assert_eq!(leader.partition.start_offset(), 10);
    leader.ack("a", &[(10, 18, Accept), (19, 39, Gap)]).unwrap();
    leader.store();
    assert_eq!((leader.partition.start_offset(), leader.partition.dead_letters().count()), (40, 0));
}

/// Detects this bug: a dead letter is lost if its leader dies or the dead-letter topic is offline.
#[test]
fn dead_letters_are_stored_before_they_are_written_and_survive_the_leader() {
    let mut leader =
        Leader::new(Settings { has_dead_letter_queue: true, delivery_count_limit: 2, ..SETTINGS });
    leader.fetch("a", 2);
    leader.ack("a", &[(0, 0, Reject), (1, 1, Release)]).unwrap();
    assert_eq!(leader.partition.dead_letters().count(), 0);
    leader.fetch("a", 1);
    leader.advance(100);
    leader.store();
    leader.fail_over();
    let letters: Vec<_> =
        leader.partition.dead_letters().map(|it| (it.first, it.delivery_count, it.is_rejected)).collect();
    assert_eq!((letters, leader.partition.start_offset()), (vec![(0, 1, true), (1, 2, false)], 0));
    leader.partition.finish_dead_letters(0, 1);
    leader.store();
    assert!(leader.partition.is_settled() && leader.stored.start_offset == 2);
}

const WITH_BACKOFF: Settings = Settings { backoff: Backoff { initial_ms: 1_000, max_ms: 5_000 }, ..SETTINGS };

#[test]
fn the_delay_doubles_up_to_its_maximum_however_a_delivery_ends() {
    let endings: [fn(&mut Leader); 3] = [
        |leader| assert!(leader.ack("a", &[(0, 0, Release)]).is_ok()),
        |leader| assert_eq!(leader.advance(100), 1),
        |leader| assert_eq!(leader.partition.release_member(leader.now, "a", &WITH_BACKOFF), 1),
    ];
    for end in endings {
        let mut leader = Leader::new(WITH_BACKOFF);
        for (count, delay_ms) in (1..).zip([1_000, 2_000, 4_000, 5_000]) {
            assert_eq!(leader.fetch("a", 1), [(0, 0, count)]);
            end(&mut leader);
            assert_eq!(leader.partition.next_deadline(), Some(leader.now.plus_ms(delay_ms)));
            leader.advance(delay_ms - 1);
            assert_eq!(leader.partition.next_offset(&WITH_BACKOFF), Some(1));
            leader.advance(1);
        }
        assert_eq!(leader.fetch("a", 1), [(0, 0, 5)]);
        end(&mut leader);
        assert_eq!(leader.partition.start_offset(), 1, "the last delivery is not followed by a delay");
    }
}

#[test]
fn later_records_pass_a_delayed_one_and_a_changed_backoff_applies_to_it() {
    let mut leader = Leader::new(WITH_BACKOFF);
    leader.fetch("a", 1);
    leader.ack("a", &[(0, 0, Release)]).unwrap();
    assert_eq!(leader.ack("a", &[(0, 0, Accept)]), Err(AcknowledgeError::NotHeld(0)));
    assert_eq!(leader.fetch("a", 2), [(1, 2, 1)]);
    leader.settings = SETTINGS;
    leader.advance(1);
    assert_eq!(leader.fetch("a", 1), [(0, 0, 2)]);
}

#[test]
fn a_delivery_count_at_its_maximum_ends_in_the_archive_while_other_records_are_held() {
    let mut leader = Leader::new(Settings { delivery_count_limit: i16::MAX, ..SETTINGS });
    let stored = |offset, delivery_count| crate::StateBatch {
        first_offset: offset,
        last_offset: offset,
        delivery_state: crate::StateBatch::AVAILABLE,
        delivery_count,
    };
    leader.stored.batches = vec![stored(0, i16::MAX - 1), stored(1, i16::MAX)];
    leader.fail_over();
    let fetched = ["a", "b", "c"].map(|member| leader.fetch(member, 2));
    assert_eq!(fetched, [[(0, 0, i16::MAX)], [(1, 1, i16::MAX)], [(2, 3, 1)]]);
    leader.ack("a", &[(0, 0, Release)]).unwrap();
    leader.ack("b", &[(1, 1, Release)]).unwrap();
    assert_eq!((leader.partition.start_offset(), leader.partition.acquired_count()), (2, 2));
}

/// A client can reset a group to any offset.
#[test]
fn the_window_ends_at_the_last_offset() {
    const LAST: i64 = i64::MAX - 1;
    let mut leader = Leader::new(SETTINGS);
    leader.partition = SharePartition::starting_at(LAST - 3);
    leader.log = vec![Batch { first: LAST - 9, last: LAST, is_skipped: false }];
    assert_eq!(leader.fetch("a", 2), [(LAST - 3, LAST - 2, 1)]);
    assert_eq!(leader.acquire("b", 500, true), [(LAST - 1, LAST, 1)]);
    leader.ack("b", &[(LAST - 1, LAST, Accept)]).unwrap();
    leader.store();
    leader.fail_over();
    assert_eq!(leader.fetch("a", 500), [(LAST - 3, LAST - 2, 1)]);
    leader.ack("a", &[(LAST - 3, LAST - 2, Accept)]).unwrap();
    assert_eq!((leader.partition.start_offset(), leader.partition.lag(0)), (i64::MAX, 0));
    assert_eq!(leader.fetch("a", 500), []);
}

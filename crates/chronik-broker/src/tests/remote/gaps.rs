//! The only replica loses a segment of a partition that is uploaded.

use super::adoption::lose_from;
use super::retention::set_config;
use super::{EVICTION_MS, Setup, TIERED, TOPIC, UPLOAD_INTERVAL_MS};
use crate::node::Task;
use crate::tests::gaps::{remove_segment, use_small_segments};

#[test]
fn the_bucket_keeps_and_serves_the_records_of_a_lost_segment() {
    let tiered = [("remote.storage.enable", "true")];
    for (configs, base_offset) in [(&[][..], 0), (&[], 2), (&[], 4), (&tiered, 0), (&tiered, 2)] {
        let setup = Setup::new(configs);
        use_small_segments(&setup.fixture.partition(TOPIC, 0));
        setup.append(6);
        setup.pass(2 * UPLOAD_INTERVAL_MS);
        let mut setup = setup.restart_with(|_| ());
        remove_segment(&setup.fixture.disk, TOPIC, base_offset);
        for end in [7, 8] {
            for task in [Task::Scrub, Task::Scrub, Task::Controller] {
                setup.fixture.run(task);
            }
            setup.append(1);
            setup.pass(2 * UPLOAD_INTERVAL_MS);
            assert_eq!((setup.head().start_offset, setup.head().end_offset()), (0, end));
            assert_eq!(setup.consume(0), (0..end).collect::<Vec<_>>(), "{configs:?}, segment {base_offset}");
            assert_eq!(setup.list_offset(0).map(|(offset, _)| offset), Ok(0), "{configs:?}");
            assert_eq!(setup.fixture.partition(TOPIC, 0).log().lost_offset_count(), 0);
            setup = setup.restart_with(|_| ());
        }
    }
}

#[test]
fn a_gap_counts_as_lost_once_its_backup_has_ended() {
    let setup = Setup::new(&[]);
    use_small_segments(&setup.fixture.partition(TOPIC, 0));
    setup.append(6);
    setup.pass(2 * UPLOAD_INTERVAL_MS);
    let setup = setup.restart_with(|_| ());
    remove_segment(&setup.fixture.disk, TOPIC, 0);
    for (is_backed_up, lost_count) in [("true", 0), ("false", 2)] {
        set_config(&setup, "remote.backup.enable", is_backed_up);
        setup.pass(2 * UPLOAD_INTERVAL_MS);
        for task in [Task::Scrub, Task::Scrub, Task::Controller] {
            setup.fixture.run(task);
        }
        setup.pass(2 * UPLOAD_INTERVAL_MS);
        assert_eq!(setup.fixture.partition(TOPIC, 0).log().lost_offset_count(), lost_count);
    }
}

#[test]
fn election_keeps_the_records_after_lost_segments_that_had_all_uploaded_ones() {
    let setup = Setup::new(&[]);
    use_small_segments(&setup.fixture.partition(TOPIC, 0));
    setup.upload(2);
    setup.set_down(true);
    setup.append(2);
    let stopped = setup.fixture.shut_down();
    for base_offset in [0, 2] {
        remove_segment(&stopped.disk, TOPIC, base_offset);
    }
    let setup = Setup { fixture: stopped.start(), bucket: setup.bucket };
    assert_eq!((setup.local_offsets(), setup.head().end_offset()), (0..6, 4));
    lose_from(&setup, 6);
    setup.set_down(false);
    setup.pass(EVICTION_MS);
    assert_eq!(setup.consume(0), (0..6).collect::<Vec<_>>());
}

#[test]
fn records_that_are_lost_before_their_upload_leave_a_gap_that_readers_and_new_leaders_skip() {
    for configs in [&[][..], &TIERED] {
        let setup = Setup::new(configs);
        setup.upload(1);
        use_small_segments(&setup.fixture.partition(TOPIC, 0));
        setup.append(4);
        let stopped = setup.fixture.shut_down();
        remove_segment(&stopped.disk, TOPIC, 2);
        let setup = Setup { fixture: stopped.start(), bucket: setup.bucket };
        setup.pass(EVICTION_MS);
        assert_eq!((setup.head().end_offset(), setup.consume(0)), (6, vec![0, 1, 4, 5]), "{configs:?}");
        lose_from(&setup, 0);
        setup.pass(2_000);
        assert_eq!((setup.stats().damaged_count, setup.consume(0)), (0, vec![0, 1, 4, 5]), "{configs:?}");
    }
}

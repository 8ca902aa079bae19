//! A node that starts on a copy of its directory skips the ids that the original may have issued.

use chronik_metadata::SetFormatVersion;
use chronik_types::TimestampMs;

use super::leadership::apply;
use super::{Fixture, NODE};
use crate::config::BrokerConfig;
use crate::controller::copy_position;
use crate::node::Task;

const DAY_MS: u64 = 86_400_000;

/// Restarts the node on a directory with this fingerprint.
fn restart_in(fixture: Fixture, fingerprint: u64) -> Fixture {
    let mut stopped = fixture.shut_down();
    stopped.config.metadata_fingerprint = fingerprint;
    let fixture = stopped.start();
    fixture.run(Task::Controller);
    assert_eq!(fixture.image().bucket_report(NODE).directory_fingerprint, fingerprint);
    fixture
}

/// A node that has recorded the fingerprint 1.
fn original() -> Fixture {
    let fixture = Fixture::with_config(BrokerConfig::default());
    if fixture.image().format_version() < chronik_metadata::FORMAT_VERSION_MAX {
        apply(&fixture, vec![SetFormatVersion::new(chronik_metadata::FORMAT_VERSION_MAX).into()]);
    }
    restart_in(fixture, 1)
}

#[test]
fn only_the_first_start_on_a_copy_skips_ids() {
    let fixture = restart_in(original(), 1);
    assert_eq!(fixture.image().next_producer_id().get(), 0);

    let fixture = restart_in(fixture, 2);
    let position = copy_position(&fixture.image());
    assert!(100_000 <= position && 1 << 52 < fixture.image().next_producer_id().get());
    let fixture = restart_in(fixture, 2);
    assert_eq!(copy_position(&fixture.image()), position);
    assert!(position + 100_000 <= copy_position(&restart_in(fixture, 3).image()));
}

#[test]
fn later_restore_of_the_same_backup_gets_later_ids_and_a_wrong_clock_leaves_some() {
    let restored_after = |days: u64| {
        let fixture = original();
        let TimestampMs(now_ms) = fixture.broker.cluster.clock.now().wall;
        fixture.advance(1_800_000_000_000_u64.saturating_sub(now_ms.cast_unsigned()) + days * DAY_MS);
        restart_in(fixture, 2).image()
    };
    let [first, second, last] = [0, 1, 100_000].map(restored_after);
    assert_eq!(copy_position(&second) - copy_position(&first), 86_400);
    assert!(copy_position(&last) < 1 << 30 && last.next_producer_id().get() < 1 << 53);
}

#[test]
fn restores_of_a_backup_of_a_recent_copy_differ_too() {
    let restored_after = |hours: u64| {
        let fixture = original();
        let TimestampMs(now_ms) = fixture.broker.cluster.clock.now().wall;
        fixture.advance(1_800_000_000_000_u64.saturating_sub(now_ms.cast_unsigned()));
        let fixture = restart_in(fixture, 2);
        fixture.advance(hours * DAY_MS / 24);
        copy_position(&restart_in(fixture, 3).image())
    };
    assert_eq!(restored_after(2) - restored_after(1), 3_600);
}

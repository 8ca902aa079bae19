//! `share.retry.backoff.ms` with parked fetches, idle share partitions and new leaders.

use super::*;

/// Offsets 0 and 1 were released just now by a session that has closed.
fn released(backoff_ms: &str) -> (Fixture, TopicId) {
    let (fixture, topic_id) = broker_with(BrokerConfig::default(), 1);
    configure(&fixture, "share.retry.backoff.ms", backoff_ms);
    assert_eq!(visit(&fixture, topic_id), [(0, 1)]);
    (fixture, topic_id)
}

/// Opens a session, fetches once, and closes it.
fn visit(fixture: &Fixture, topic_id: TopicId) -> Vec<(i64, i64)> {
    let acquired = delivered(&fixture.call(2, &fetch(topic_id, "a", 0, &[]))).0;
    delivered(&fixture.call(2, &fetch(topic_id, "a", -1, &[])));
    acquired
}

#[test]
fn a_parked_fetch_gets_the_records_exactly_when_they_are_due() {
    let (fixture, topic_id) = released("7000");
    configure(&fixture, "share.retry.backoff.max.ms", "10000");
    for (epoch, acknowledged, delay_ms) in [(0, &[][..], 7_000), (1, &[(0, 1, RELEASE)], 10_000)] {
        let request = ShareFetchRequest { max_wait_ms: 60_000, ..fetch(topic_id, "b", epoch, acknowledged) };
        let parked = fixture.send(2, &request);
        fixture.advance(delay_ms - 1);
        assert!(parked.lock().is_none());
        fixture.advance(1);
        assert_eq!(delivered(&take_response(&parked, 2)).0, [(0, 1)]);
    }
}

#[test]
fn a_group_without_members_neither_skips_nor_repeats_a_delay() {
    let (fixture, topic_id) = released("400000");
    pass(&fixture, 399_000);
    assert_eq!(visit(&fixture, topic_id), []);
    pass(&fixture, 1_000);
    assert_eq!(fixture.broker.shares.stats().in_flight, []);
    assert_eq!(visit(&fixture, topic_id), [(0, 1)]);
}

#[test]
fn a_new_leader_counts_the_delay_from_its_election_and_delivers_new_records_at_once() {
    let (fixture, topic_id) = released("20000");
    pass(&fixture, 5_000);
    reelect(&fixture, topic_id);
    pass(&fixture, 19_000);
    fixture.append("t", 0, &[1], BatchOptions::default());
    assert_eq!(visit(&fixture, topic_id), [(2, 2)]);
    pass(&fixture, 1_000);
    assert_eq!(visit(&fixture, topic_id), [(0, 1)]);
}

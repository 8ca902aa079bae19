//! Syncs of many partitions from a leader that is 30 ms away.

use super::*;

const ROUND_TRIP_MS: u64 = 30;
const BATCH_BYTES: usize = 32_000;
/// The number of batches in a partition of 32 GB.
const HUGE: i64 = 1_000_000;

/// Passes a round trip, and one round of disk syncs. The leader returns a batch for each partition while the response
/// has space, and serves the lowest offsets first. Returns the number of batches.
fn round_trip(fixture: &Fixture, leader: &MockLeaders, end_of: impl Fn(i32) -> i64) -> usize {
    let mut fetching = leader.fetching(2, PeerChannel::InitialSync);
    fixture.advance(ROUND_TRIP_MS);
    let mut batch_count = 0;
    if !fetching.is_empty() {
        fetching.sort_by_key(|(_, offset)| *offset);
        let batches_max = usize::try_from(leader.1.lock()[&PeerChannel::InitialSync]).unwrap() / BATCH_BYTES;
        let partitions = fetching.into_iter().map(|(partition_index, offset)| {
            let high_watermark = end_of(partition_index);
            let has_batch = offset < high_watermark && batch_count < batches_max;
            batch_count += usize::from(has_batch);
            let records = has_batch.then(|| record_at(offset, BATCH_BYTES));
            PartitionData { partition_index, high_watermark, records, ..Default::default() }
        });
        leader.complete(PeerChannel::InitialSync, partitions.collect());
    }
    fixture.run(Task::Sync);
    batch_count
}

#[test]
fn two_hundred_small_partitions_sync_in_a_few_round_trips() {
    let (fixture, leader) = reassigned_to(&[2, 3, 1], 200);
    let batch_counts = [(); 8].map(|()| round_trip(&fixture, &leader, |_| 1));
    assert_eq!(batch_counts.iter().sum::<usize>(), 200, "{batch_counts:?}");
    assert_eq!(leader.fetching(2, PeerChannel::InitialSync), []);
    let is_synced = |index| {
        let partition = fixture.partition("moved", index);
        partition.log().log_end_offset() == Offset(1) && !partition.is_syncing()
    };
    assert!((0..200).all(is_synced));
}

#[test]
fn the_channel_does_not_wait_for_a_topic_id_and_the_first_records_are_flushed() {
    let (fixture, leader) = reassigned_to(&[2, 3, 1], 2);
    leader.respond(1, &record(), 1);
    assert!(!fixture.partition("moved", 1).log().is_topic_id_durable());
    assert_eq!(next_fetch_offset(&fixture, &leader), None);
    fixture.run(Task::Sync);
    assert_eq!(next_fetch_offset(&fixture, &leader), Some(1));
    assert_eq!(end_after_power_loss(fixture, 0), Some(Offset(1)));
}

#[test]
fn huge_partitions_sync_four_at_a_time_and_small_ones_pass_them() {
    let (fixture, leader) = reassigned_to(&[2, 3, 1], 20);
    let running_after = |first_end: i64| {
        for _ in 0..8 {
            round_trip(&fixture, &leader, |index| match index {
                0 => first_end,
                1..10 => HUGE,
                _ => 2,
            });
        }
        leader.fetching(2, PeerChannel::InitialSync).iter().map(|(index, _)| *index).collect::<Vec<_>>()
    };
    assert_eq!(running_after(HUGE), [0, 1, 2, 3]);
    assert!((4..20).all(|index| fixture.partition("moved", index).log().log_end_offset() == Offset(2)));
    assert_eq!(running_after(9), [1, 2, 3, 4]);
}

/// The leader's session may still have the partition, and then omits it from a full response.
#[test]
fn a_resumed_sync_is_not_complete_if_a_response_omits_it() {
    let (fixture, leader) = reassigned_to(&[2, 3, 1], 5);
    for _ in 0..4 {
        round_trip(&fixture, &leader, |_| HUGE);
    }
    apply(&fixture, vec![SetPartitionLeader::new(MOVED, PartitionIndex(0), None).into()]);
    for _ in 0..2 {
        leader.complete(PeerChannel::InitialSync, Vec::new());
    }
    assert!(leader.fetching(2, PeerChannel::InitialSync).contains(&(4, 2)));
}

#[test]
fn small_partitions_together_keep_to_the_rate() {
    let (fixture, leader) = reassigned_to(&[2, 3, 1], 200);
    let rate = Some("2000000".to_owned());
    apply(
        &fixture,
        vec![SetConfig::new(&ConfigResource::BrokerDefault, "cluster.move.bytes.per.second", rate).into()],
    );
    leader.respond(0, &Bytes::new(), 9);
    next_fetch_offset(&fixture, &leader);
    let batch_count: usize = (0..1_000 / ROUND_TRIP_MS).map(|_| round_trip(&fixture, &leader, |_| 1)).sum();
    assert!((1_000_000..2_200_000).contains(&(batch_count * BATCH_BYTES)), "{batch_count}");
}

#[test]
fn a_busy_cpu_does_not_slow_a_partition_below_its_replication_factor() {
    let (fixture, leader) = reassigned_to(&[2, 3, 1], 2);
    sync_topic_ids(&fixture, 2);
    fixture.broker.fetchers.set_idle_gauge(Box::new(|_| Some(0)));
    assert_eq!(pause_after_a_megabyte(&fixture, &leader, 0, 9), 20, "50 MB/s");
}

//! Lookups by timestamp.

use std::cmp::Reverse;

use chronik_protocol::records::{BatchBuilder, BatchOptions, Compression};
use chronik_types::{LeaderEpoch, Offset, TimestampMs};
use proptest::prelude::*;

use super::world::*;
use crate::{FoundRecord, PAGE_ENTRIES};

/// A batch of records with these timestamps, whose leader epoch is its base offset.
fn timed(base_offset: i64, timestamps: &[i64], value_bytes: usize, compression: Compression) -> Vec<u8> {
    let partition_leader_epoch = LeaderEpoch(i32::try_from(base_offset).unwrap());
    let base_offset = Offset(base_offset);
    let mut builder = BatchBuilder::new(BatchOptions {
        base_offset,
        partition_leader_epoch,
        compression,
        ..BatchOptions::default()
    });
    for &timestamp in timestamps {
        builder.append(TimestampMs(timestamp), None, Some(&vec![0; value_bytes]), &[]).unwrap();
    }
    builder.finish().unwrap().into()
}

proptest! {
    #[test]
    fn lookups_agree_with_a_scan_of_all_records(
        objects in prop::collection::vec(prop::collection::vec(prop::collection::vec(-1..40_i64, 1..6), 1..4), 1..5),
        compression in prop::sample::select(vec![Compression::None, Compression::Snappy]),
        queries in prop::collection::vec((0..50_i64, 0..50_i64, 0..42_i64), 20),
        cache_bytes in prop::sample::select(vec![0, MIB]),
    ) {
        let world = World::new(cache_bytes);
        let (mut partition, mut records, mut offset) = (world.empty_partition(0), Vec::new(), 0);
        for object in objects {
            let mut batches = Vec::new();
            for timestamps in object {
                batches.push(timed(offset, &timestamps, 1, compression));
                let leader_epoch = i32::try_from(offset).unwrap();
                for timestamp in timestamps {
                    records.push(FoundRecord { offset, timestamp, leader_epoch });
                    offset += 1;
                }
                offset += offset % 2;
            }
            partition.write(&batches, &[]);
        }
        partition.commit();
        let (reader, Partition { key, head, .. }) = (&world.reader, &partition);
        for (start, count, timestamp) in queries {
            let offsets = start..start + count;
            let matching = || records.iter().copied().filter(|it| offsets.contains(&it.offset) && timestamp <= it.timestamp);
            let first = world.finish(reader.find_timestamp(*key, head, offsets.clone(), timestamp));
            prop_assert_eq!(first, Ok(matching().next()));
            let largest = world.finish(reader.find_max_timestamp(*key, head, offsets.clone(), timestamp));
            prop_assert_eq!(largest, Ok(matching().min_by_key(|it| Reverse(it.timestamp))));
        }
    }
}

#[test]
fn lookup_reads_only_the_page_object_and_block_that_can_match() {
    let uploaded = || {
        let world = World::new(8 * MIB);
        let mut partition = world.empty_partition(0);
        for at in (0..).take(2 * PAGE_ENTRIES + 9) {
            let (value_bytes, peak) = if at == 300 { (600 << 10, 9000) } else { (1, at) };
            let batch =
                |index, timestamp| timed(3 * at + index, &[timestamp], value_bytes, Compression::None);
            partition.write(&[batch(0, at), batch(1, peak), batch(2, at)], &[]);
        }
        partition.commit();
        (world, partition)
    };
    let expected = Ok(Some(FoundRecord { offset: 901, timestamp: 9000, leader_epoch: 901 }));
    let (world, Partition { key, head, .. }) = uploaded();
    assert_eq!(world.finish(world.reader.find_timestamp(key, &head, 0..i64::MAX, 9001)), Ok(None));
    assert_eq!(world.finish(world.reader.find_timestamp(key, &head, 0..768, 5000)), Ok(None));
    assert_eq!(world.history().len(), 1);
    assert_eq!(world.finish(world.reader.find_timestamp(key, &head, 0..i64::MAX, 5000)), expected);
    assert_eq!(world.history().len(), 4);
    let (world, Partition { key, head, .. }) = uploaded();
    assert_eq!(world.finish(world.reader.find_max_timestamp(key, &head, 0..i64::MAX, -1)), expected);
    assert_eq!(world.history().len(), 4);
}

#[test]
fn unreadable_batch_counts_as_one_record() {
    let world = World::new(MIB);
    let mut partition = world.empty_partition(0);
    let mut garbage = timed(1, &[10, 20], 1, Compression::None);
    // The attributes now claim gzip.
    garbage[22] |= 1;
    partition.write(&[timed(0, &[5], 1, Compression::None), garbage], &[]);
    partition.commit();
    let (reader, Partition { key, head, .. }) = (&world.reader, &partition);
    let expected = Ok(Some(FoundRecord { offset: 1, timestamp: 20, leader_epoch: 1 }));
    assert_eq!(world.finish(reader.find_timestamp(*key, head, 0..3, 6)), expected);
    assert_eq!(world.finish(reader.find_max_timestamp(*key, head, 0..3, 0)), expected);
}

#[test]
fn lookup_fails_instead_of_skipping_an_object_that_it_cannot_read() {
    let world = World::new(MIB);
    let partition = world.partition(0, 2, 1, 100);
    partition.delete(&partition.manifest.objects[0].name);
    let lookup = world.reader.find_timestamp(partition.key, &partition.head, 0..4, 0);
    assert!(world.finish(lookup).unwrap_err().is_not_found());
}

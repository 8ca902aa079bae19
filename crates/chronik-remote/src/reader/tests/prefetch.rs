//! The rate and the requests of sequential readers.

use super::world::*;
use crate::RemoteRequest;

const LATENCY_MS: u64 = 50;

/// Reads a partition, taking `fetch_ms` for each read. Returns the time at which it has last waited.
fn consume(world: &World, partition: &Partition, fetch_ms: u64) -> u64 {
    let (mut consumer, mut waited_at_ms) = (Consumer::new(0, 500), 0);
    while consumer.offset < partition.head.end_offset() {
        let has_read = consumer.run(world, partition);
        if !has_read {
            waited_at_ms = world.now_ms();
        }
        world.step(if has_read { fetch_ms } else { 1 }, LATENCY_MS);
        assert!(world.now_ms() < 20_000);
    }
    waited_at_ms
}

fn downloaded_bytes(world: &World) -> u64 {
    world.block_gets().iter().map(Get::size_bytes).sum()
}

#[test]
fn sequential_reader_stops_waiting_after_a_few_round_trips_and_needs_one_get_per_4_mib() {
    let world = World::new(128 * MIB);
    let partition = world.partition(0, 6, 128, 256 * KIB);
    let waited_at_ms = consume(&world, &partition, 2);
    assert!(waited_at_ms < 6 * LATENCY_MS, "{waited_at_ms}");
    assert!(downloaded_bytes(&world) <= 192 * MIB);
    // The first two blocks are read on demand, which leaves a smaller GET at the end of their object.
    assert_eq!(world.block_gets().len(), 192 / 4 + 2);
    assert_eq!(world.history().len() - world.block_gets().len(), 1 + 6);
}

#[test]
fn sequential_reader_of_small_objects_finds_trailers_and_pages_prefetched() {
    for (object_count, object_bytes, fetch_ms) in [(160, MIB, 2), (900, 256 * KIB, 1)] {
        let world = World::new(128 * MIB);
        let partition = world.partition(0, object_count, 1, object_bytes);
        let waited_at_ms = consume(&world, &partition, fetch_ms);
        assert!(waited_at_ms < 9 * LATENCY_MS, "{object_bytes}: {waited_at_ms}");
        assert_eq!(world.history().len(), 1 + partition.manifest.pages.len() + 2 * object_count);
    }
}

#[test]
fn sequential_readers_share_a_small_cache_without_repeating_downloads() {
    let world = World::new(2 * MIB);
    let partitions: Vec<_> = (0..6).map(|index| world.partition(index, 60, 1, 32 * KIB)).collect();
    let mut consumers: Vec<_> = partitions.iter().map(|_| Consumer::new(0, 500)).collect();
    while consumers.iter().any(|it| it.read_count < 60) {
        for (consumer, partition) in consumers.iter_mut().zip(&partitions) {
            consumer.run(&world, partition);
        }
        world.step(1, LATENCY_MS);
        assert!(world.buffer_bytes() <= 2 * MIB);
        assert!(world.now_ms() < 60 * LATENCY_MS, "without prefetch, each object takes two round trips");
    }
    assert_eq!(world.block_gets().len(), 6 * 60);
}

#[test]
fn cache_of_a_large_node_has_enough_in_flight_for_a_gigabyte_per_second_and_is_rarely_locked() {
    // A GET of 4 MiB from a slow bucket.
    const GET_MS: u64 = 300;
    for (cache_bytes, mb_per_s) in [(128 * MIB, 150..250), (1_024 * MIB, 1_000..1_500)] {
        let world = World::new(cache_bytes);
        let first = world.partition(0, 2, 128, 256 * KIB);
        let mut readers: Vec<_> = (0..10).map(|index| (Consumer::new(0, 500), first.copy(index))).collect();
        let mut in_flight_bytes = 0;
        while readers.iter().any(|(consumer, _)| consumer.offset < first.head.end_offset()) {
            for (consumer, partition) in &mut readers {
                while consumer.offset < first.head.end_offset() && consumer.run(&world, partition) {}
            }
            in_flight_bytes = in_flight_bytes.max(world.in_flight().iter().map(Get::size_bytes).sum());
            world.step(50, GET_MS);
        }
        assert!(mb_per_s.contains(&(in_flight_bytes / GET_MS / 1_000)), "{in_flight_bytes}");
        assert!(world.lock_count() < 3 * downloaded_bytes(&world) / MIB, "{}", world.lock_count());
    }
}

#[test]
fn random_reader_gets_no_prefetch() {
    let world = World::new(8 * MIB);
    let partition = world.partition(0, 100, 1, KIB);
    for step in 0..50 {
        world.read(&partition, step * 7 % 50 * 2 * BATCH_RECORDS);
    }
    assert_eq!(world.history().len(), 1 + 2 * 50);
}

#[test]
fn prefetch_ends_at_the_given_offset() {
    let world = World::new(64 * MIB);
    let partition = world.partition(0, 2, 8, MIB);
    for offset in [0, 2] {
        world.try_read(&partition, RemoteRequest { prefetch_end_offset: 7, ..request(offset) }).unwrap();
    }
    world.complete_all();
    assert_eq!(downloaded_bytes(&world).div_ceil(MIB), 4);
    assert_eq!(world.history().len(), 5);
}

#[test]
fn repeating_a_read_keeps_its_stream() {
    let world = World::new(8 * MIB);
    let partition = world.partition(0, 40, 2, KIB);
    for offset in (0..160).step_by(4) {
        world.try_read(&partition, RemoteRequest { max_bytes: 1, ..request(offset) }).unwrap();
        world.read(&partition, offset);
        world.complete_all();
    }
    assert_eq!(world.reader.stats().miss_count, 2);
}

#[test]
fn passed_blocks_are_evicted_before_those_of_other_readers() {
    let world = World::new(MIB);
    let (other, long) = (world.partition(0, 1, 1, 32 * KIB), world.partition(1, 100, 1, 32 * KIB));
    world.read(&other, 0);
    consume(&world, &long, 20);
    assert!(world.poll(&other, 0).is_ready());
}

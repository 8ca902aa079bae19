//! The memory bound, and progress within it.

use std::sync::Arc;

use proptest::prelude::*;

use super::super::cache::{CONFIRM_MS, GETS_MAX, IDLE_MS};
use super::super::state::WAITS_MIN;
use super::super::waits::PIN_MS;
use super::world::*;
use crate::{PAGE_ENTRIES, RemoteRequest};

fn assert_within(world: &World, limit_bytes: u64) {
    let (real, counted) = (world.buffer_bytes(), world.reader.stats().cache_bytes);
    assert!(real <= counted && counted <= limit_bytes, "{real} <= {counted} <= {limit_bytes}");
}

#[test]
fn fifty_partitions_of_one_fetch_all_advance() {
    let world = World::new(256 * KIB);
    let partitions: Vec<_> = (0..50).map(|index| world.partition(index, 8, 2, 16 * KIB)).collect();
    let mut consumers: Vec<_> = partitions.iter().map(|_| Consumer::new(0, 500)).collect();
    let mut read_at_ms = [0; 50];
    while consumers.iter().any(|it| it.read_count < 8) {
        for ((consumer, partition), at_ms) in consumers.iter_mut().zip(&partitions).zip(&mut read_at_ms) {
            if consumer.run(&world, partition) || consumer.read_count == 8 {
                *at_ms = world.now_ms();
            }
            // Six blocks fit at a time, so one round of all partitions takes about half a second.
            assert!(world.now_ms() - *at_ms <= 1000);
        }
        world.step(10, 50);
        assert_within(&world, 256 * KIB);
    }
    assert_eq!(world.block_gets().len(), 50 * 8);
}

/// A fetch that also has an idle local partition is repeated without reading what it has asked for.
#[test]
fn repeated_fetches_that_read_nothing_keep_memory_flat() {
    let world = World::new(8 * MIB);
    let partitions: Vec<_> = (0..4).map(|index| world.partition(index, 8, 2, 16 * KIB)).collect();
    let mut sizes = Vec::new();
    for _ in 0..2000 {
        for partition in &partitions {
            let request = RemoteRequest { max_bytes: 0, at_least_one_batch: false, ..request(0) };
            drop(world.poll_with(partition, request, &Arc::default()));
        }
        world.step(10, 50);
        sizes.push(world.reader.stats().cache_bytes);
    }
    assert!(sizes[20..].iter().all(|&size| size == sizes[20]));
    assert_eq!(world.history().len(), 4 * 3);
}

#[test]
fn two_hundred_consumers_that_seek_at_random_all_advance_within_the_limit() {
    let world = World::new(512 * KIB);
    let partition = world.partition(0, 2 * PAGE_ENTRIES + 9, 2, 16 * KIB);
    let (mut random, end_offset) = (Random(7), partition.head.end_offset());
    let mut consumers: Vec<_> = (0..200).map(|_| Consumer::new(random.below(end_offset), 500)).collect();
    while consumers.iter().any(|it| it.read_count < 5) {
        for consumer in &mut consumers {
            if consumer.run(&world, &partition) {
                consumer.offset = random.below(end_offset);
            }
        }
        world.step(10, 50);
        assert_within(&world, 512 * KIB);
        assert!(world.now_ms() < 10_000);
    }
    let read_count: usize = consumers.iter().map(|it| it.read_count).sum();
    assert!(
        world.block_gets().len() <= read_count + consumers.len(),
        "no block is evicted before it is read"
    );
}

#[test]
fn downloaded_block_stays_until_it_is_read_or_its_pin_expires() {
    for is_read in [true, false] {
        let world = World::new(100 * KIB);
        let partition = world.partition(0, 2, 1, 64 * KIB);
        let wakes = Arc::default();
        assert!(world.poll(&partition, 0).is_pending());
        assert!(world.poll_with(&partition, request(2), &wakes).is_pending());
        world.complete_all();
        world.pass(PIN_MS - 1);
        assert_eq!((world.block_gets().len(), wakes.count()), (1, 0));
        if is_read {
            assert!(world.poll(&partition, 0).is_ready());
        } else {
            world.pass(1);
        }
        assert_eq!(wakes.count(), 1);
        assert_eq!(world.read(&partition, 2).first_offset, 2);
    }
}

#[test]
fn abandoned_reads_are_skipped_and_keep_their_turn() {
    let world = World::new(100 * KIB);
    let partition = world.partition(0, 8, 1, 64 * KIB);
    for offset in [0, 2, 4, 6] {
        assert!(world.poll(&partition, offset).is_pending());
    }
    world.complete_all();
    world.pass(CONFIRM_MS);
    world.read(&partition, 0);
    assert_eq!(world.in_flight(), []);
    for offset in [10, 14] {
        assert!(world.poll(&partition, offset).is_pending());
    }
    world.complete_all();
    assert!(world.poll(&partition, 6).is_pending());
    for offset in [10, 6, 14] {
        assert!(world.poll(&partition, offset).is_ready(), "{offset}");
        world.complete_all();
    }
    assert_eq!(world.block_gets().len(), 4);
}

#[test]
fn indexes_load_while_blocks_hang() {
    // First the memory is exhausted, and then the number of GETs.
    for (cache_bytes, batch_bytes) in [(256 * KIB, 8 * KIB), (8 * MIB, 100)] {
        let world = World::new(cache_bytes);
        let (busy, other) = (world.partition(0, 200, 1, batch_bytes), world.partition(1, 1, 1, 100));
        for offset in (0..400).step_by(2) {
            assert!(world.poll(&busy, offset).is_pending());
        }
        world.complete_matching(|get| !get.is_block);
        let hung_count = world.in_flight().len();
        assert!((20..=GETS_MAX).contains(&hung_count), "{hung_count}");
        let mut load = std::pin::pin!(world.reader.manifest(other.key, other.manifest_name()));
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        assert!(load.as_mut().poll(&mut context).is_pending());
        world.complete_matching(|get| !get.is_block);
        assert!(load.poll(&mut context).map(Result::unwrap).is_ready());
        assert_within(&world, cache_bytes);
    }
}

#[test]
fn reads_beyond_the_limit_on_waits_are_woken_to_try_again() {
    let world = World::new(MIB);
    let partition = world.partition(0, 1, WAITS_MIN, 100);
    for offset in (0..).take(WAITS_MIN) {
        assert!(world.poll(&partition, offset).is_pending());
    }
    let wakes = Arc::default();
    assert!(world.poll_with(&partition, request(2000), &wakes).is_pending());
    assert_eq!(world.reader.state.lock().waits.len(), WAITS_MIN);
    world.step(1000, 0);
    assert_eq!(wakes.count(), 1);
    assert!(world.poll(&partition, 2000).is_ready());
}

#[derive(Clone, Debug)]
enum Action {
    Poll(usize),
    Seek(usize, i64),
    Complete(usize, Option<usize>),
    Pass(u64),
    Upload,
}

fn action() -> impl Strategy<Value = Action> {
    let fault = prop::option::weighted(0.1, 0..FAULTS.len());
    prop_oneof![
        8 => (0..6_usize).prop_map(Action::Poll),
        2 => (0..6_usize, 0..80_i64).prop_map(|(consumer, offset)| Action::Seek(consumer, offset)),
        10 => (0..8_usize, fault).prop_map(|(index, fault)| Action::Complete(index, fault)),
        1 => (0..3000_u64).prop_map(Action::Pass),
        1 => Just(Action::Upload),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn memory_stays_within_the_limit_and_every_reader_finishes(
        cache_bytes in prop_oneof![0..40 * KIB, 0..400 * KIB],
        actions in prop::collection::vec(action(), 0..400),
    ) {
        let world = World::new(cache_bytes);
        let mut partitions = [world.partition(0, 20, 2, 8 * KIB), world.partition(1, 40, 1, 100)];
        let mut consumers: Vec<_> = (0..6).map(|_| Consumer::new(0, u64::MAX)).collect();
        // The largest item is a block of 16 KiB, with its entry.
        let limit_bytes = cache_bytes.max(17 * KIB);
        for action in actions {
            match action {
                Action::Poll(at) => drop(consumers[at].run(&world, &partitions[at % 2])),
                Action::Seek(at, offset) => consumers[at] = Consumer::new(offset, u64::MAX),
                Action::Complete(index, fault) => {
                    if let Some(index) = index.checked_rem(world.in_flight().len()) {
                        world.complete(index, fault.map(|at| FAULTS[at]));
                    }
                }
                Action::Pass(ms) => world.pass(ms),
                Action::Upload => partitions[1].upload(1, 1, 100),
            }
            assert_within(&world, limit_bytes);
        }
        // No fetch times out, so a lost wake leaves its consumer behind.
        let deadline_ms = world.now_ms() + 300_000;
        while consumers.iter().any(|it| it.offset < 80) {
            for (at, consumer) in consumers.iter_mut().enumerate().filter(|(_, it)| it.offset < 80) {
                consumer.run(&world, &partitions[at % 2]);
            }
            world.step(100, 100);
            assert_within(&world, limit_bytes);
            prop_assert!(world.now_ms() < deadline_ms);
        }
        for _ in 0..60 {
            world.step(1000, 0);
        }
        world.pass(IDLE_MS + 1000);
        assert_within(&world, 0);
        prop_assert!(world.reader.state.lock().waits.is_empty());
    }
}

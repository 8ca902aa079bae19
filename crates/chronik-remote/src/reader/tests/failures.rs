//! Failed, short, missing and corrupt GETs.

use std::task::Poll;

use super::super::state::BACKOFF_MS;
use super::world::*;
use crate::PAGE_ENTRIES;

#[test]
fn failure_at_any_step_is_returned_during_the_backoff_and_then_retried() {
    for fault in FAULTS {
        for good_count in 0..4 {
            let world = World::new(MIB);
            let partition = world.partition(0, PAGE_ENTRIES + 1, 1, 100);
            let wakes = std::sync::Arc::default();
            assert!(world.poll_with(&partition, request(0), &wakes).is_pending());
            (0..good_count).for_each(|_| world.complete(0, None));
            world.complete(0, Some(fault));
            assert_eq!(wakes.count(), 1);
            for ms in [0, BACKOFF_MS - 1] {
                world.pass(ms);
                assert!(matches!(world.poll(&partition, 0), Poll::Ready(Err(_))), "{fault:?} {good_count}");
            }
            assert_eq!(world.in_flight(), []);
            world.pass(1);
            assert_eq!(world.read(&partition, 0).batches, [batch(0, 100)]);
            let is_corrupt = matches!(fault, Fault::Short | Fault::Corrupt);
            assert_eq!(world.reader.stats().corrupt_count, u64::from(is_corrupt));
            assert_eq!(world.history().len(), 5);
        }
    }
}

#[test]
fn failure_is_reported_to_a_reader_that_returns_after_the_backoff() {
    let world = World::new(MIB);
    let partition = world.partition(0, 1, 1, 100);
    assert!(world.poll(&partition, 0).is_pending());
    world.complete(0, Some(Fault::Failed));
    world.pass(2000);
    assert!(matches!(world.poll(&partition, 0), Poll::Ready(Err(_))));
    assert_eq!(world.read(&partition, 0).first_offset, 0);
}

#[test]
fn missing_index_is_not_requested_again_during_the_backoff() {
    let world = World::new(MIB);
    let partition = world.partition(0, 1, 1, 100);
    let object = &partition.manifest.objects[0];
    partition.delete(&object.name);
    for (ms, get_count) in [(0, 1), (BACKOFF_MS - 1, 1), (1, 2)] {
        world.pass(ms);
        assert!(world.finish(world.reader.trailer(partition.key, object)).unwrap_err().is_not_found());
        assert_eq!(world.history().len(), get_count);
    }
}

#[test]
fn failed_prefetches_never_fail_a_read() {
    for fault in FAULTS {
        let world = World::new(64 * MIB);
        let partition = world.partition(0, 4, 8, 512 * KIB);
        let (mut consumer, mut failed) = (Consumer::new(0, u64::MAX), Vec::new());
        let first_object = &partition.manifest.objects[0].name;
        while consumer.offset < partition.head.end_offset() {
            while consumer.run(&world, &partition) {}
            assert_eq!(consumer.error_count, 0);
            let Some(get) = world.in_flight().into_iter().next() else { continue };
            // Only a prefetch asks for several blocks, and it is the first to ask for a later object's trailer.
            let is_later_trailer = get.range.is_some() && !get.is_block && !get.key.ends_with(first_object);
            let is_prefetch = MIB < get.size_bytes() || (is_later_trailer && !failed.contains(&get));
            world.complete(0, is_prefetch.then_some(fault));
            failed.extend(is_prefetch.then_some(get));
        }
        assert!(failed.iter().any(|get| get.is_block) && failed.iter().any(|get| !get.is_block));
    }
}

#[test]
fn read_of_a_removed_object_is_planned_again_from_the_current_head() {
    let world = World::new(MIB);
    let mut partition = world.partition(0, 2, 1, 100);
    world.read(&partition, 2);
    assert!(world.poll(&partition, 0).is_pending());
    let removed = std::mem::take(&mut partition.manifest.objects);
    partition.write(&[batch(0, 100), batch(2, 100)], &[]);
    partition.commit();
    partition.delete(&removed[0].name);
    world.complete_all();
    assert_eq!(world.read(&partition, 0).batches, [[batch(0, 100), batch(2, 100)].concat()]);
}

#[test]
fn read_of_an_object_that_retention_has_removed_continues_at_the_new_start() {
    let world = World::new(MIB);
    let mut partition = world.partition(0, 2, 1, 100);
    assert!(world.poll(&partition, 0).is_pending());
    partition.head.start_offset = 2;
    partition.delete(&partition.manifest.objects[0].name);
    world.complete_all();
    assert_eq!(world.read(&partition, 0).first_offset, 2);
}

#[test]
fn lost_object_is_an_error_even_if_the_head_keeps_changing() {
    let world = World::new(MIB);
    let mut partition = world.partition(0, 1, 1, 100);
    partition.delete(&partition.manifest.objects[0].name);
    let mut consumer = Consumer::new(0, 500);
    while consumer.error_count == 0 {
        partition.upload(1, 1, 100);
        consumer.run(&world, &partition);
        world.step(100, 300);
        assert!(world.now_ms() < 2000);
    }
}

#[test]
fn manifest_that_ends_before_its_head_is_an_error() {
    let world = World::new(MIB);
    let mut partition = world.partition(0, 1, 1, 100);
    partition.head.contents.as_mut().unwrap().end_offset = 9;
    let error = world.try_read(&partition, request(5)).unwrap_err();
    assert!(error.to_string().contains(partition.manifest_name()), "{error}");
}

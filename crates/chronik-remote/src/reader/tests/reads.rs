//! What a read returns, and which objects it needs.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use super::super::waits::WAKERS_MAX;
use super::world::*;
use crate::{Aborted, PAGE_ENTRIES, RemoteRequest};

#[test]
fn miss_follows_manifest_page_and_trailer_and_wakes_once() {
    let world = World::new(8 * MIB);
    let partition = world.partition(0, PAGE_ENTRIES + 1, 2, 100);
    let read = world.read(&partition, 7);
    assert_eq!((read.first_offset, read.next_offset), (6, 8));
    let kinds: Vec<_> =
        world.history().iter().map(|get| get.key.rsplit('.').next().unwrap().to_owned()).collect();
    assert_eq!(kinds, ["manifest", "page", "data", "data"]);
    assert_eq!(world.poll(&partition, 7), Poll::Ready(Ok(Some(read))));
    let stats = world.reader.stats();
    assert_eq!((stats.miss_count, stats.hit_count, world.history().len()), (1, 1, 4));
}

#[test]
fn read_returns_the_whole_batches_that_fit() {
    let world = World::new(8 * MIB);
    let mut partition = world.empty_partition(0);
    let mut random = Random(1);
    let mut size_bytes = |at: i64| 100 + random.below(if at % 7 == 0 { 20_000 } else { 900 }).cast_unsigned();
    let batches: Vec<_> = (0..80).map(|at| batch(at * BATCH_RECORDS, size_bytes(at))).collect();
    partition.write(&batches, &[]);
    partition.commit();
    for offset in 0..partition.head.end_offset() {
        let rest = &batches[usize::try_from(offset / BATCH_RECORDS).unwrap()..];
        let exact: usize = rest.iter().take(9).map(Vec::len).sum();
        for max_bytes in [0, 99, 1000, 4096, exact - 1, exact, 30_000, usize::MAX] {
            for at_least_one_batch in [false, true] {
                let mut expected = Vec::new();
                let fits = |batch: &&Vec<u8>| {
                    let fits = expected.len() + batch.len() <= max_bytes
                        || (expected.is_empty() && at_least_one_batch);
                    fits.then(|| expected.extend_from_slice(batch)).is_some()
                };
                let count = i64::try_from(rest.iter().take_while(fits).count()).unwrap();
                let request = RemoteRequest { max_bytes, at_least_one_batch, ..request(offset) };
                let read = world.try_read(&partition, request).unwrap().unwrap();
                assert!(read.batches.concat() == expected, "{request:?}");
                let next_offset =
                    if count == 0 { offset } else { (offset / BATCH_RECORDS + count) * BATCH_RECORDS };
                assert_eq!(read.next_offset, next_offset);
            }
        }
    }
}

#[test]
fn read_joins_cached_blocks_but_stays_within_one_object() {
    let world = World::new(32 * MIB);
    let partition = world.partition(0, 2, 2, MIB);
    for offset in [6, 4, 2, 0] {
        world.read(&partition, offset);
    }
    let read =
        world.try_read(&partition, RemoteRequest { max_bytes: usize::MAX, ..request(0) }).unwrap().unwrap();
    assert_eq!((read.batches.len(), read.next_offset), (2, 4));
}

#[test]
fn read_at_the_end_or_without_contents_needs_no_get() {
    let world = World::new(MIB);
    assert_eq!(world.poll(&world.partition(0, 1, 2, 100), 4), Poll::Ready(Ok(None)));
    assert_eq!(world.poll(&world.empty_partition(1), 0), Poll::Ready(Ok(None)));
    assert_eq!(world.history(), []);
}

#[test]
fn poll_without_room_starts_the_download() {
    let world = World::new(MIB);
    let partition = world.partition(0, 1, 2, 100);
    let full = RemoteRequest { max_bytes: 0, at_least_one_batch: false, ..request(0) };
    assert!(world.try_read(&partition, full).unwrap().unwrap().batches.is_empty());
    assert!(world.poll(&partition, 0).is_ready());
}

#[test]
fn objects_and_pages_below_the_start_are_not_read() {
    let world = World::new(8 * MIB);
    let mut partition = world.partition(0, PAGE_ENTRIES + 3, 1, 100);
    partition.head.start_offset = partition.manifest.objects[1].span.base_offset;
    partition.delete(&partition.manifest.pages[0].name);
    partition.delete(&partition.manifest.objects[0].name);
    let start_offset = partition.head.start_offset;
    assert_eq!(world.read(&partition, 0).first_offset, start_offset);
    let (reader, Partition { key, head, .. }) = (&world.reader, &partition);
    assert_eq!(
        world.finish(reader.find_timestamp(*key, head, 0..i64::MAX, 0)).unwrap().unwrap().offset,
        start_offset
    );
    assert_eq!(
        world.finish(reader.find_max_timestamp(*key, head, 0..i64::MAX, 0)).unwrap().unwrap().offset,
        start_offset
    );
}

#[test]
fn gets_slower_than_the_fetch_wait_download_each_block_once() {
    let world = World::new(16 * MIB);
    let partition = world.partition(0, 3, 16, 512 * KIB);
    let mut consumers = [Consumer::new(0, 100), Consumer::new(0, 300)];
    while consumers.iter().any(|it| it.offset < partition.head.end_offset()) {
        for consumer in &mut consumers {
            consumer.run(&world, &partition);
        }
        world.step(10, 2000);
        assert!(world.now_ms() < 60_000);
    }
    let uploaded: u64 = partition.manifest.objects.iter().map(|object| object.span.size_bytes).sum();
    assert_eq!(world.block_gets().iter().map(Get::size_bytes).sum::<u64>(), uploaded);
    assert_eq!(world.history().len() - world.block_gets().len(), 4, "the manifest and three trailers");
}

#[test]
fn cancelling_during_an_index_load_does_not_affect_later_reads() {
    let world = World::new(MIB);
    let partition = world.partition(0, 2, 2, 100);
    let mut lookup = Box::pin(world.reader.find_timestamp(partition.key, &partition.head, 0..8, 0));
    assert!(lookup.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    assert!(world.poll(&partition, 0).is_pending());
    drop(lookup);
    world.complete(0, None);
    assert_eq!(world.read(&partition, 2).first_offset, 2);
    assert_eq!(world.history().len(), 3);
}

#[test]
fn aborted_transactions_come_from_the_object_that_is_read() {
    let world = World::new(MIB);
    let mut partition = world.empty_partition(0);
    let aborted =
        |first_offset, marker_offset| Aborted { marker_offset, producer_id: first_offset, first_offset };
    let (early, open, late) = (aborted(0, 1), aborted(2, 9), aborted(4, 5));
    let object = partition.write(&[batch(0, 100), batch(2, 100), batch(4, 100)], &[open, late, early]);
    partition.write(&[batch(6, 100), batch(8, 100)], &[open]);
    partition.commit();
    assert_eq!(world.read(&partition, 0).aborted, [early, late, open]);
    let one_batch = |offset| world.try_read(&partition, RemoteRequest { max_bytes: 1, ..request(offset) });
    assert_eq!(one_batch(2).unwrap().unwrap().aborted, [open]);
    assert_eq!(one_batch(1).unwrap().unwrap().aborted, [early]);
    assert!(world.history().iter().skip(1).all(|get| get.key.ends_with(&object.name)));
}

#[test]
fn reads_cross_gaps_within_and_between_blocks_objects_and_pages() {
    let world = World::new(16 * MIB);
    let mut partition = world.empty_partition(0);
    let mut bases = vec![10, 20, 30];
    partition.write(&[batch(10, 100), batch(20, 600 * KIB), batch(30, 600 * KIB)], &[]);
    for base_offset in (40..).step_by(5).take(PAGE_ENTRIES + 2) {
        partition.write(&[batch(base_offset, 100)], &[]);
        bases.push(base_offset);
    }
    partition.commit();
    for offset in 0..partition.head.end_offset() {
        let expected = bases.iter().find(|&&base| offset < base + BATCH_RECORDS).unwrap();
        assert_eq!(world.read(&partition, offset).first_offset, *expected, "{offset}");
    }
    assert_eq!(world.block_gets().len(), PAGE_ENTRIES + 4);
}

#[test]
fn new_manifest_is_needed_only_for_new_objects() {
    let world = World::new(MIB);
    let mut partition = world.partition(0, 2, 1, 100);
    world.read(&partition, 2);
    partition.upload(1, 1, 100);
    assert!(world.poll(&partition, 2).is_ready());
    world.read(&partition, 0);
    let manifest_count = || world.history().iter().filter(|get| get.range.is_none()).count();
    assert_eq!(manifest_count(), 1);
    assert_eq!(world.read(&partition, 4).first_offset, 4);
    assert_eq!(manifest_count(), 2);
}

#[test]
fn uploads_faster_than_gets_do_not_starve_a_reader() {
    for cache_bytes in [1, MIB] {
        let world = World::new(cache_bytes);
        let mut partition = world.partition(0, 1, 1, 100);
        let mut consumer = Consumer::new(0, 50);
        while consumer.read_count < 10 {
            partition.upload(1, 1, 100);
            consumer.run(&world, &partition);
            world.step(100, 300);
            assert!(world.now_ms() < 12_000);
        }
    }
}

#[test]
fn committed_manifest_serves_its_head_and_the_previous_one() {
    for is_cached_early in [false, true] {
        let world = World::new(MIB);
        let mut partition = world.partition(0, 3, 1, 100);
        world.read(&partition, 4);
        let previous = partition.clone();
        partition.upload(2, 1, 100);
        let (old_name, name) = (previous.manifest_name(), partition.manifest_name());
        if is_cached_early {
            world.reader.replace_manifest(partition.key, None, name, Arc::new(partition.manifest.clone()));
        }
        world.reader.replace_manifest(
            partition.key,
            Some(old_name),
            name,
            Arc::new(partition.manifest.clone()),
        );
        world.read(&previous, 0);
        world.read(&partition, 8);
        assert_eq!(*world.finish(world.reader.manifest(partition.key, name)).unwrap(), partition.manifest);
        assert_eq!(world.history().iter().filter(|get| get.range.is_none()).count(), 1);
    }
}

#[test]
fn blocks_of_replaced_contents_are_not_served() {
    let changes: [fn(&mut Partition); 3] = [
        |it| it.head.generation += 1,
        |it| it.head.cleared_version = it.head.version,
        |it| it.head.contents.as_mut().unwrap().full_upload_ms += 1,
    ];
    for change in changes {
        let world = World::new(MIB);
        let mut partition = world.partition(0, 1, 1, 100);
        world.read(&partition, 0);
        change(&mut partition);
        partition.manifest.objects.clear();
        partition.write(&[batch(0, 200)], &[]);
        partition.commit();
        assert_eq!(world.read(&partition, 0).batches, [batch(0, 200)]);
    }
}

#[test]
fn all_readers_of_an_offset_are_woken_even_beyond_the_limit_of_the_list() {
    let world = World::new(MIB);
    let partition = world.partition(0, 1, 1, 100);
    let all: Vec<Arc<Wakes>> = (0..WAKERS_MAX + 3).map(|_| Arc::default()).collect();
    for wakes in &all {
        assert!(world.poll_with(&partition, request(0), wakes).is_pending());
    }
    assert_eq!(all.iter().map(|wakes| wakes.count()).sum::<usize>(), 3);
    world.complete_all();
    assert!(all.iter().all(|wakes| wakes.count() == 1));
    assert_eq!(world.history().len(), 3);
}

#[test]
fn threads_share_a_bucket_that_completes_gets_before_they_return() {
    struct Unpark(std::thread::Thread);
    impl std::task::Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let world = World::new(0);
    let partition = world.partition(0, PAGE_ENTRIES + 20, 4, KIB);
    for cache_bytes in [0, 20 * KIB, 200 * KIB, 8 * MIB] {
        let reader = world.immediate_reader(cache_bytes);
        let consume = || {
            let (waker, mut offset) = (Arc::new(Unpark(std::thread::current())).into(), 0);
            while offset < partition.head.end_offset() {
                let Poll::Ready(read) =
                    reader.poll_read(partition.key, &partition.head, request(offset), &waker)
                else {
                    std::thread::park();
                    continue;
                };
                let read = read.unwrap().unwrap();
                assert_eq!(read.first_offset, offset);
                offset = read.next_offset;
            }
        };
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(consume);
            }
        });
    }
}

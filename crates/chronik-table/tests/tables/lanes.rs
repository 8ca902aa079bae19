//! One table's partitions are converted by several threads.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, Waker};

use chronik_executor::Executor;
use chronik_table::{Context, Layout, Writer};
use parking_lot::Mutex;

use crate::node::Node;
use crate::world::{APPEND, NewRecord, UPSERT, World};

const PARTITION_COUNT: usize = 8;

type Jobs = Arc<Mutex<VecDeque<Box<dyn FnOnce() + Send>>>>;

/// Converts a backlog in which each partition has 40 keys, each twice. Returns the most jobs that were queued at once.
fn backfill(layout: Layout, spare_steps: usize, context: impl FnOnce(Context) -> Context) -> (Node, usize) {
    let world = World::new(PARTITION_COUNT, layout);
    let (mut node, jobs) = (Node::start(&world), Jobs::default());
    node.step().unwrap();
    *world.spare_steps.lock() = spare_steps;
    let keys: Vec<_> = (0..40).map(|key| key.to_string()).collect();
    for value in ["first", "last"] {
        let records: Vec<NewRecord<'_>> = keys.iter().map(|key| (1, Some(&**key), Some(value))).collect();
        (0..PARTITION_COUNT).for_each(|partition| world.produce(partition, &records));
    }
    let queue = Arc::clone(&jobs);
    let executor = Executor::with_pool(Box::new(move |job| {
        queue.lock().push_back(job);
        true
    }));
    let (mut writer, topic, mut most) =
        (Writer::new(context(Context { executor, ..world.context() })), world.topic(), 0);
    let mut step = pin!(writer.step(&topic, node.publication));
    loop {
        if let Poll::Ready(result) = step.as_mut().poll(&mut std::task::Context::from_waker(Waker::noop())) {
            result.unwrap();
            assert_eq!(Arc::strong_count(&world.loans), 1);
            return (node, most);
        }
        most = most.max(jobs.lock().len());
        // The newest job runs first, so that lanes overtake each other.
        let job = jobs.lock().pop_back();
        if let Some(job) = job {
            job();
        }
    }
}

#[test]
fn backfill_has_a_job_for_each_thread_and_keeps_the_latest_row_of_each_key() {
    for (layout, offsets) in [(APPEND, 0..80), (UPSERT, 40..80)] {
        let (node, most) = backfill(layout, 100, |it| it);
        let expected: Vec<_> = offsets.flat_map(|it| [it; PARTITION_COUNT]).collect();
        assert_eq!((most, node.offsets(&node.current())), (8, expected));
    }
}

#[test]
fn threads_memory_and_backlog_each_limit_the_jobs() {
    assert_eq!(backfill(APPEND, 100, |it| Context { thread_count: 3, ..it }).1, 3);
    assert_eq!(backfill(APPEND, 1, |it| it).1, 2);
    let (node, most) = backfill(APPEND, 100, |it| Context { thread_backlog_bytes: 4 << 20, ..it });
    assert_eq!((most, node.files(&node.current()).len()), (1, 1));
}

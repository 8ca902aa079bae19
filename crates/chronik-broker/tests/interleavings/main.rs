//! Searches the thread interleavings of the broker's three lock protocols with Shuttle (ADR 107).
//!
//! The protocols' source files are compiled here a second time, with Shuttle's locks. Each test passes with the calls that
//! the broker makes, and must fail with each planted bug.

#![expect(dead_code, reason = "the tests use only a part of the broker's files")]

#[path = "../../src/partition/append_queue.rs"]
mod append_queue;
#[path = "../../src/coordination/outcomes.rs"]
mod outcomes;
#[path = "../../src/partition/subscribers.rs"]
mod subscribers;

mod appends;
mod fetches;
mod shards;

use std::fmt::Debug;
use std::panic::catch_unwind;

use shuttle::scheduler::{PctScheduler, RandomScheduler};
use shuttle::{Config, FailurePersistence, Runner};

const SEED: u64 = 1;
const SCHEDULE_COUNT: usize = 10_000;
/// The number of orderings that a bug may need.
const DEPTH: usize = 4;

/// The broker's locks, on Shuttle's.
mod sync {
    use shuttle::sync::MutexGuard;

    pub(crate) type IoMutex<T> = Mutex<T>;

    #[derive(Default)]
    pub(crate) struct Mutex<T>(shuttle::sync::Mutex<T>);

    impl<T> Mutex<T> {
        pub(crate) fn new(value: T) -> Self {
            Self(shuttle::sync::Mutex::new(value))
        }

        pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
            self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
        }

        pub(crate) fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
            self.0.try_lock().ok()
        }
    }
}

/// Runs `scenario` under many schedules: without a bug, and then with each of them.
fn search<B: Copy + Debug + Send + Sync + std::panic::RefUnwindSafe + 'static>(
    scenario: fn(Option<B>),
    bugs: &[B],
) {
    let run = |bug: Option<B>| {
        let mut config = Config::new();
        (config.failure_persistence, config.silence_warnings) = (FailurePersistence::None, true);
        Runner::new(RandomScheduler::new_from_seed(SEED, SCHEDULE_COUNT), config.clone())
            .run(move || scenario(bug));
        Runner::new(PctScheduler::new_from_seed(SEED, DEPTH, SCHEDULE_COUNT), config)
            .run(move || scenario(bug));
    };
    run(None);
    for bug in bugs {
        assert!(catch_unwind(|| run(Some(*bug))).is_err(), "no schedule finds {bug:?}");
    }
}

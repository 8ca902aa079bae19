//! Counts the items that the image's iterators yield, so that tests can assert that an operation does not scan.

use std::cell::Cell;

thread_local! {
    static VISITED_COUNT: Cell<u64> = const { Cell::new(0) };
}

/// The number of topics, partitions and config resources that this thread has iterated over, in any image.
#[doc(hidden)]
pub fn visited_count() -> u64 {
    VISITED_COUNT.get()
}

pub(crate) fn counted<I: Iterator>(items: I) -> impl Iterator<Item = I::Item> {
    items.inspect(|_| VISITED_COUNT.set(VISITED_COUNT.get().wrapping_add(1)))
}

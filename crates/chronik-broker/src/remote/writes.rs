//! Overlaps the writes of one commit's data objects (ADR 117).
//!
//! An upload has a permit for one object. A further write borrows memory that no other upload waits for, and returns it
//! when it ends. So an upload never waits for memory while it holds some.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;

use super::Failure;
use super::upload_window::UploadWindow;
use crate::budget::Permit;

/// The writes in flight. They advance only while one of the methods is awaited.
pub(super) struct Writes<'a> {
    window: &'a UploadWindow,
    /// The upload's own permit, which one write at a time shares. It also bounds the manifests and commits in flight.
    permit: Arc<Permit>,
    /// Each returns its size and its result.
    in_flight: FuturesUnordered<BoxFuture<'a, (u64, Result<(), Failure>)>>,
    in_flight_bytes: u64,
    /// The first failure.
    result: Result<(), Failure>,
}

impl<'a> Writes<'a> {
    pub(super) fn new(window: &'a UploadWindow, permit: Permit) -> Self {
        let (permit, in_flight) = (Arc::new(permit), FuturesUnordered::new());
        Self { window, permit, in_flight, in_flight_bytes: 0, result: Ok(()) }
    }

    pub(super) fn count(&self) -> usize {
        self.in_flight.len()
    }

    /// Waits for the memory of another object. Returns `None` once a write has failed.
    pub(super) async fn reserve(&mut self) -> Option<Arc<Permit>> {
        poll_fn(|context| {
            self.advance(context);
            if self.result.is_err() {
                Poll::Ready(None)
            } else if Arc::strong_count(&self.permit) == 1 {
                Poll::Ready(Some(Arc::clone(&self.permit)))
            } else if self.is_window_open()
                && let Some(borrowed) = self.permit.try_clone()
            {
                Poll::Ready(Some(Arc::new(borrowed)))
            } else {
                Poll::Pending
            }
        })
        .await
    }

    /// Advances the writes until other work is complete.
    pub(super) async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|context| {
            self.advance(context);
            work.as_mut().poll(context)
        })
        .await
    }

    /// Adds a write, which holds the reserved memory until it ends.
    pub(super) fn push(
        &mut self,
        reserved: Arc<Permit>,
        size_bytes: u64,
        write: impl Future<Output = Result<(), Failure>> + Send + 'a,
    ) {
        self.in_flight_bytes += size_bytes;
        self.in_flight.push(Box::pin(async move {
            let _reserved = reserved;
            (size_bytes, write.await)
        }));
    }

    /// Waits for all writes, also after a failure: the bucket's client has their buffers until then.
    pub(super) async fn finish(&mut self) -> Result<(), Failure> {
        poll_fn(|context| {
            self.advance(context);
            if self.in_flight.is_empty() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        std::mem::replace(&mut self.result, Ok(()))
    }

    /// Whether the writes in flight and another of their average size are no more than was written recently.
    fn is_window_open(&self) -> bool {
        let average_bytes = self.in_flight_bytes / self.count().max(1) as u64;
        self.in_flight_bytes + average_bytes <= self.window.recent_bytes()
    }

    fn advance(&mut self, context: &mut Context<'_>) {
        while let Poll::Ready(Some((size_bytes, result))) = self.in_flight.poll_next_unpin(context) {
            self.in_flight_bytes -= size_bytes;
            if self.result.is_ok() {
                self.result = result;
            }
        }
    }
}

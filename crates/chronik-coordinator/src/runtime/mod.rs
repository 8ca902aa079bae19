//! The interface and building blocks that all coordinators share.
//!
//! A coordinator is a state machine backed by one partition of an internal topic, such as `__consumer_offsets`. The
//! broker that leads the partition drives it through [`Coordinator`]: it replays the partition's log, calls the
//! coordinator under a lock with requests and the time, and executes the [`Effects`] of each call.
//!
//! Coordinators are built from [`Env`], [`Timers`] and [`Writes`].

mod effects;
mod env;
mod phase;
mod request;
mod timers;

use std::collections::BTreeSet;

use chronik_protocol::records::EndTxnMarker;
use chronik_types::{ErrorCode, MonotonicMs, Now, Offset};

pub use effects::{Batch, Completion, Effects, Producer, Record, Write, WriteId};
pub(crate) use env::{CoordinatorTypes, Env, IntoError, PendingWrite, Writes, append_error};
pub(crate) use phase::Phase;
pub(crate) use request::Waiter;
pub use request::{RequestContext, RequestId};
pub(crate) use timers::Timers;

/// The size at which the records of a request are split into batches, in bytes: just below the default
/// `max.message.bytes`.
pub(crate) const BATCH_BYTES_MAX: usize = 1_040_000;
/// The batch size for expiry tombstones, which must also succeed with a much lower `max.message.bytes`.
pub(crate) const EXPIRY_BATCH_BYTES_MAX: usize = 100_000;
/// The maximum overhead of a record in a batch, excluding its key and value, in bytes.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 15;

/// The coordinator of one partition of an internal topic.
///
/// # Durable state
///
/// The log is the source of truth: a coordinator that has replayed the committed log has all of its predecessor's
/// durable state. This is easiest to guarantee if only [`replay`](Self::replay) changes durable state. Such a
/// coordinator keeps the records of each [`Write`] until [`committed`](Self::committed) reports their offset, and then
/// replays them. For example, if a write of two records commits at offset 40, it replays them at 40 and 41, as a load
/// would. Classic groups are an exception: they apply a separate change, which must match the result of `replay`.
pub trait Coordinator: Send + Sized + 'static {
    /// The internal topic whose partitions hold the state.
    const TOPIC: &'static str;
    /// The coordinator's subject in log lines, such as `groups`.
    const KIND: &'static str;
    /// The loaded state in log lines, such as `groups and offsets`.
    const STATE: &'static str;
    /// The settings.
    type Config: Clone + Send + Sync;
    /// The response to a request.
    type Response: Send;
    /// Why a record could not be read.
    type ReplayError: std::error::Error;
    /// Work outside the log, such as a request to another broker; [`Infallible`](std::convert::Infallible) if there is
    /// none.
    type ExternalAction: Send;

    /// Creates an empty coordinator, which rejects requests with `COORDINATOR_LOAD_IN_PROGRESS`. `seed` seeds its
    /// random choices, and differs for every coordinator.
    fn new(config: Self::Config, seed: u64) -> Self;

    /// Applies new settings.
    fn set_config(&mut self, now: Now, config: Self::Config);

    /// Sets the end offsets that restores of the cluster gave this coordinator's log, the latest first. Call it before
    /// the first record.
    fn set_restored_ends(&mut self, _end_offsets: &[i64]) {}

    /// Sets the latest offset at which this coordinator's log may have lost committed records. Call it before the first
    /// record.
    fn set_loss_offset(&mut self, _offset: Offset) {}

    /// Applies one committed record. Records arrive in offset order. `producer` is set if the record belongs to a
    /// transaction, whose marker decides whether it takes effect. An unreadable record is skipped.
    fn replay(
        &mut self,
        offset: Offset,
        producer: Option<Producer>,
        record: &Record,
    ) -> Result<(), Self::ReplayError>;

    /// Applies the marker that ends a transaction of `producer` in this partition.
    fn replay_marker(&mut self, offset: Offset, producer: Producer, marker: EndTxnMarker);

    /// Starts serving requests, after the whole log has been replayed.
    fn loaded(&mut self, now: Now) -> Effects<Self::Response>;

    /// Stops serving, because this broker no longer leads the partition. Waiting and later requests fail with
    /// `NOT_COORDINATOR`. Nothing is written.
    fn unload(&mut self) -> Effects<Self::Response>;

    /// Reports that `write` is committed, with its batch at `first_offset`. Called once for each write that has not
    /// failed, in the order of their ids.
    fn committed(&mut self, now: Now, write: WriteId, first_offset: Offset) -> Effects<Self::Response>;

    /// Reports that `write` is not in the log and never will be. `error` is `DUPLICATE_SEQUENCE_NUMBER` for the marker
    /// of a transaction that has already ended.
    fn failed(&mut self, now: Now, write: WriteId, error: ErrorCode) -> Effects<Self::Response>;

    /// Reports that the topics with these names were deleted.
    fn topics_deleted(&mut self, now: Now, names: &BTreeSet<String>) -> Effects<Self::Response>;

    /// The time at which to call [`poll`](Self::poll) next.
    fn next_deadline(&self) -> Option<MonotonicMs>;

    /// Fires all timers that are due.
    fn poll(&mut self, now: Now) -> Effects<Self::Response>;

    /// Takes the external actions requested since the last call. The broker reports each outcome through a method
    /// specific to the coordinator.
    fn take_external_actions(&mut self) -> Vec<Self::ExternalAction> {
        Vec::new()
    }
}

//! What every coordinator has in common, whatever it coordinates.
//!
//! A coordinator is a state machine behind one partition of an internal topic, such as `__consumer_offsets`. The broker
//! that leads the partition drives it through [`Coordinator`]: it reads the partition's log into it, calls it under a lock
//! with requests and with the time, and carries out the [`Effects`] of each call.
//!
//! [`Env`], [`Timers`] and [`Writes`] are what a coordinator is built from.

mod effects;
mod env;
mod phase;
mod request;
mod timers;

use std::collections::BTreeSet;

use chronik_protocol::records::EndTxnMarker;
use chronik_types::{ErrorCode, MonotonicMs, Now, Offset};

pub use effects::{Batch, Completion, Effects, Producer, Record, Write, WriteId};
pub(crate) use env::{Env, Parts, PendingWrite, Refuse, Writes, append_error};
pub(crate) use phase::Phase;
pub(crate) use request::Waiter;
pub use request::{RequestContext, RequestId};
pub(crate) use timers::Timers;

/// The size at which the records of a request are split into batches, in bytes: just below the default `max.message.bytes`.
pub(crate) const BATCH_BYTES_MAX: usize = 1_040_000;
/// The same for the tombstones of an expiry, which must also succeed with a much lower `max.message.bytes`.
pub(crate) const EXPIRY_BATCH_BYTES_MAX: usize = 100_000;
/// The most that a record takes in a batch beside its key and value, in bytes.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 15;

/// The coordinator of one partition of an internal topic.
///
/// # One way to hold state
///
/// The log is the truth: a coordinator that has replayed the committed log knows all that the one before it knew. That is
/// easiest to keep where [`replay`](Self::replay) is the only function that changes durable state. Such a coordinator keeps
/// the records of each [`Write`] until [`committed`](Self::committed) tells where they are, and then replays them itself.
/// Say that a write of two records is committed at offset 40: it replays the records at 40 and 41, as a load would. Classic
/// groups are older than this rule: they apply a change of their own instead, which `replay` has to agree with.
pub trait Coordinator: Send + Sized + 'static {
    /// The internal topic whose partitions hold the state.
    const TOPIC: &'static str;
    /// What is coordinated, as log lines call it: `groups`.
    const KIND: &'static str;
    /// What a load brings back, as log lines call it: `groups and offsets`.
    const STATE: &'static str;
    /// The settings.
    type Config: Clone + Send + Sync;
    /// The answer to a request.
    type Response: Send;
    /// Why a record could not be read.
    type ReplayError: std::error::Error;
    /// What it takes beside the log, such as a request to another broker; [`Infallible`](std::convert::Infallible) where that is
    /// nothing.
    type Errand: Send;

    /// A coordinator that has read nothing yet, and refuses requests with `COORDINATOR_LOAD_IN_PROGRESS`. `seed` is for its
    /// random choices; no two coordinators get the same one.
    fn new(config: Self::Config, seed: u64) -> Self;

    /// Puts other settings in force.
    fn set_config(&mut self, now: Now, config: Self::Config);

    /// Takes in one committed record of the log. Records come in the order of their offsets. `producer` is given where the
    /// record belongs to a transaction, whose marker decides on it. A record that cannot be read is passed over.
    fn replay(
        &mut self,
        offset: Offset,
        producer: Option<Producer>,
        record: &Record,
    ) -> Result<(), Self::ReplayError>;

    /// Takes in the marker that ends a transaction of `producer` in this partition.
    fn replay_marker(&mut self, offset: Offset, producer: Producer, marker: EndTxnMarker);

    /// The whole log has been replayed: requests are served from now on.
    fn loaded(&mut self, now: Now) -> Effects<Self::Response>;

    /// This broker does not lead the partition any more: every request that waits is refused with `NOT_COORDINATOR`, and so
    /// is every later one. Nothing is written.
    fn unload(&mut self) -> Effects<Self::Response>;

    /// `write` is committed, and its batch begins at `first_offset`. Called once for each write that has not failed, in the
    /// order of their ids.
    fn committed(&mut self, now: Now, write: WriteId, first_offset: Offset) -> Effects<Self::Response>;

    /// `write` is not in the log and never will be; `error` says why. It is `DUPLICATE_SEQUENCE_NUMBER` for the marker of a
    /// transaction that has ended already.
    fn failed(&mut self, now: Now, write: WriteId, error: ErrorCode) -> Effects<Self::Response>;

    /// The topics with these names have been deleted.
    fn topics_deleted(&mut self, now: Now, names: &BTreeSet<String>) -> Effects<Self::Response>;

    /// When [`poll`](Self::poll) has something to do next.
    fn next_deadline(&self) -> Option<MonotonicMs>;

    /// Does everything whose time has come.
    fn poll(&mut self, now: Now) -> Effects<Self::Response>;

    /// What is to be done beside the log since this was asked last. The outcome of each errand is told by a method of the
    /// coordinator's own.
    fn take_errands(&mut self) -> Vec<Self::Errand> {
        Vec::new()
    }
}

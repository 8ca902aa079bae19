//! Kafka's coordinators as pure state machines.
//!
//! A [`Coordinator`] holds the state of one partition of an internal topic. It reads no clock, opens no file and starts no
//! thread: the broker that leads the partition calls it under a lock, with the time, and carries out the [`Effects`] of each
//! call: it appends the writes to the partition and sends the completions. [`GroupCoordinator`] is for the groups and offsets
//! in `__consumer_offsets`, [`TransactionCoordinator`] for the transactional ids in `__transaction_state`.
//!
//! # How the broker drives a coordinator
//!
//! ```text
//! replay(offset, producer, record)…       the partition's log, up to its end; replay_marker for ends of transactions
//! loaded(now)                             from here on requests are served
//! join_group(now, context, request) …     one method per API, beside the trait; each gives Effects
//! committed(now, write, first_offset)     the high watermark has passed this write
//! failed(now, write, error)               this write is not in the log
//! poll(now), next_deadline()              sessions, rebalances, expiry
//! unload()                                another broker leads the partition; all who wait hear NOT_COORDINATOR
//! ```
//!
//! Writes are appended in the order of their ids, and committed in that order. An append that fails at once (a full disk, a
//! broker that does not lead any more) is reported by [`Coordinator::failed`], which may be called from within the loop that
//! carries out effects. Every request that takes a [`RequestContext`] is completed exactly once, at once or by a later call.
//!
//! # A reply follows the commit of its records (GROUP-1)
//!
//! A call that changes something durable gives a [`Write`]; its reply is held until the broker reports the write committed,
//! and turned into a refusal if the write fails. In between no other client sees what the write carries. In the group
//! coordinator:
//!
//! - Offsets, and tombstones of offsets, are staged beside the committed value. Readers see the committed value;
//!   the commit moves the staged one over, the failure drops it.
//! - The leader's assignment, a static member's new id and the end of a group wait in the write as a change that
//!   is applied by its commit. A failure undoes what the group had to do meanwhile.
//! - A new group is not shown before its first record is committed.
//! - Who is in a group and which generation it has reached is memory only, until the assignment is written. A
//!   new coordinator starts from the last committed assignment, and members that it does not know join again.
//!
//! A write that takes too long to be committed has its reply refused by [`Coordinator::poll`], and counts when it is
//! committed after all. Reads (`OffsetFetch`, `DescribeGroups`, `ListGroups`) answer at once and change nothing.
//!
//! # Not here yet
//!
//! Groups of the consumer protocol (KIP-848) belong beside `group`, and their records into `records`, which passes over them
//! today.

mod group;
mod partition;
mod runtime;
mod transactions;

pub use group::{
    GroupConfig, GroupCoordinator, GroupLimits, GroupStats, RebalanceCounts, ReplayError, Response, Topics,
    offset_fetch_groups, offset_fetch_response, refuse_offset_fetch,
};
pub use partition::partition_for;
pub use runtime::{
    Batch, Completion, Coordinator, Effects, Producer, Record, RequestContext, RequestId, Write, WriteId,
};
pub use transactions::{
    Errand, Markers, Partitions, TransactionConfig, TransactionCoordinator, TransactionFilter,
    TransactionReplayError, TransactionResponse, TransactionStateName,
};

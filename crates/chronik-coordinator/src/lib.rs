//! Kafka's group, share and transaction coordinators as pure state machines.
//!
//! A [`Coordinator`] holds the state of one partition of an internal topic, called a shard. It does no IO, reads no
//! clock and starts no thread. The broker that leads the partition calls it under a lock, passes in the time, and
//! executes the returned [`Effects`]: it appends the writes to the partition and sends the responses.
//! [`GroupCoordinator`] manages the groups and offsets in `__consumer_offsets`, [`ShareCoordinator`] the state of share
//! partitions in `__share_group_state`, and [`TransactionCoordinator`] the transactional ids in `__transaction_state`.
//!
//! # How the broker drives a coordinator
//!
//! ```text
//! replay(offset, producer, record)…       load the partition's log; replay_marker for transaction markers
//! loaded(now)                             start serving requests
//! join_group(now, context, request) …     one inherent method per API; each returns Effects
//! committed(now, write, first_offset)     the high watermark has passed this write
//! failed(now, write, error)               this write is not in the log
//! poll(now), next_deadline()              timers for sessions, rebalances and expiry
//! unload()                                leadership has moved; waiting requests get NOT_COORDINATOR
//! ```
//!
//! Writes are appended and committed in the order of their ids. An append that fails immediately (a full disk, or lost
//! leadership) is reported through [`Coordinator::failed`], which may be called from within the loop that executes
//! effects. Every request that takes a [`RequestContext`] is completed exactly once, by the same call or a later one.
//!
//! # A response waits for the commit of its records (GROUP-1)
//!
//! A call that changes durable state returns a [`Write`]. Its response is held until the broker reports the write as
//! committed, and becomes an error if the write fails. Until then no other client sees the change. In the group
//! coordinator:
//!
//! - Offsets and offset tombstones are staged next to the committed value, which readers see. A commit applies the
//!   staged value, and a failure drops it.
//! - The leader's assignment, a static member's new id and the deletion of a group are attached to the write and
//!   applied when it commits. A failure rolls back any provisional change to the group.
//! - A new group is not visible until its first record is committed.
//! - Membership and generation exist only in memory until the assignment is written. A new coordinator starts from the
//!   last committed assignment, and members that it does not know rejoin.
//!
//! If a write is not committed in time, [`Coordinator::poll`] fails its response, but the write still takes effect if
//! it commits later. Reads (`OffsetFetch`, `DescribeGroups`, `ListGroups`) return immediately and change nothing.
//!
//! Consumer groups, share groups and streams groups change in memory first, and their members' responses wait for the
//! commit. `group::modern::writes` describes this.

mod group;
mod partition;
mod restored;
mod runtime;
mod share_state;
mod transactions;

pub use group::{
    Catalog, CopiedOffset, FirstGroups, GroupConfig, GroupCoordinator, GroupLimits, GroupOverrides,
    GroupStats, GroupType, InternalTopic, RebalanceCounts, ReplayError, ResolvedRegex, Response,
    SharedCatalog, StateChange, StateChangeId, StreamsOverrides, StreamsStatus, Topics, offset_fetch_error,
    offset_fetch_groups, offset_fetch_response,
};
pub use partition::partition_for;
pub use runtime::{
    Batch, Completion, Coordinator, Effects, Producer, Record, RequestContext, RequestId, Write, WriteId,
};
pub use share_state::{Prune, ShareCoordinator, ShareCoordinatorConfig, ShareReplayError, StateResult};
pub use transactions::{
    ExternalAction, Markers, Partitions, TransactionConfig, TransactionCoordinator, TransactionFilter,
    TransactionReplayError, TransactionResponse, TransactionStateName,
};

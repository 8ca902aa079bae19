//! Reads the partitions of a fetch.

use std::ops::Range;
use std::sync::Arc;

use chronik_log::{AbortedTransaction, EpochEndOffset, FETCH_READ_AHEAD_BYTES_MAX, ReadData, ReadRequest};
use chronik_replication::FollowerFetch;
use chronik_replication::follower::{LEADER_HAS_GAPS, decode_hole_end};
use chronik_types::{BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, Now, Offset};

use crate::cluster::ControllerChannel;
use crate::fetch_session::{PartitionFetch, PartitionSummary, Target, Turn};
use crate::partition::{Isolation, PASS_HOLE, Partition, Proof, Reader};
use crate::partition_reader::{PartitionReader, Records, Selection, readable_end};
use crate::remote::{DownloadWaker, Remote};
use crate::replication::ConfirmedEpochs;
use crate::reply::{RecordLease, RecordMemory};

use super::rack::Rack;

/// The partitions for which one fetch starts reads, so that it leaves most of the node's queue to other fetches.
const READ_AHEAD_PARTITIONS_MAX: usize = 1024;

/// The parameters that apply to all partitions of a fetch.
#[derive(Clone)]
pub(crate) struct FetchLimits {
    pub(crate) max_wait_ms: i32,
    pub(crate) min_bytes: i32,
    pub(crate) max_bytes: i32,
    /// The consumer's isolation level.
    pub(crate) isolation: Isolation,
    /// The fetching follower, if any. Followers read uncommitted records, which commits them.
    pub(crate) replica: Option<Replica>,
    /// Whether it reads from any replica (see [`ANY_REPLICA_READER`](crate::replication::ANY_REPLICA_READER)).
    pub(crate) any_replica: bool,
    /// Whether the response leaves out empty batches.
    pub(crate) hides_empty_batches: bool,
    /// The consumer's rack.
    pub(crate) rack: Rack,
    /// Set if the consumer may be redirected to another rack.
    pub(crate) channel: Option<Arc<dyn ControllerChannel>>,
    /// Bounds the records that responses to consumers keep in memory.
    pub(crate) record_memory: Arc<RecordMemory>,
    pub(crate) remote: Arc<Remote>,
    /// Set if this fetch may wait for evicted records.
    pub(crate) download_waker: Option<Arc<DownloadWaker>>,
    /// The epochs that the replicas have confirmed since this fetch arrived.
    pub(crate) confirmed: ConfirmedEpochs,
}

impl FetchLimits {
    /// Returns the kind of client, which decides the changes that wake this fetch.
    pub(super) fn reader(&self) -> Reader {
        self.replica.map_or(Reader::Consumer(self.isolation), |replica| Reader::Follower(replica.node))
    }

    /// Returns whether a partition's records are being downloaded.
    pub(super) fn awaits_download(&self) -> bool {
        self.download_waker.as_ref().is_some_and(|waker| waker.is_awaited())
    }

    /// Returns whether this fetch is from a client, and not from another broker.
    pub(super) fn is_client(&self) -> bool {
        self.replica.is_none() && !self.any_replica
    }

    fn partition_reader<'a>(
        &'a self,
        partition: &'a Partition,
        preceding_bytes: u64,
        partition_count: usize,
    ) -> PartitionReader<'a> {
        PartitionReader {
            partition,
            isolation: self.isolation,
            remote: self.is_client().then_some(&*self.remote),
            // The number of followers and `replica.fetch.response.max.bytes` bound their responses.
            memory: self.replica.is_none().then_some(&self.record_memory),
            preceding_bytes,
            partition_count,
            download_waker: self.download_waker.as_ref(),
        }
    }

    /// Fails if this broker's role does not allow it to serve this fetch.
    pub(super) fn check_role(&self, partition: &Partition) -> Result<(), ErrorCode> {
        match partition.check_leader(Proof::None) {
            Err(ErrorCode::NotLeaderOrFollower) if self.any_replica => Ok(()),
            Err(ErrorCode::NotLeaderOrFollower) if self.rack == Rack::Own => partition.check_follower(),
            checked => checked.map(drop),
        }
    }

    /// Returns the offset up to which this fetch may currently read a partition.
    pub(crate) fn end_of(&self, partition: &Partition) -> Offset {
        match self.replica {
            Some(_) => partition.log().log_end_offset(),
            None => readable_end(partition, self.isolation),
        }
    }

    /// Returns whether a consumer is reading from this broker as a follower, which knows less than the leader.
    fn reads_from_follower(&self, partition: &Partition) -> bool {
        self.rack == Rack::Own && partition.check_leader(Proof::None) == Err(ErrorCode::NotLeaderOrFollower)
    }

    /// Returns the follower from which the consumer should read `offset` instead of from this leader.
    fn preferred_replica(&self, partition: &Partition, offset: Offset) -> Option<NodeId> {
        match &self.rack {
            Rack::Other(nodes) => {
                partition.preferred_of(nodes, offset)?;
                // The controller may not have fenced a broker that has just stopped. Finding that out takes a
                // node-wide lock, so only a redirect does it.
                let has_ended =
                    |node| self.channel.as_ref().is_some_and(|channel| channel.has_just_lost(node));
                let running: Vec<_> = nodes.iter().copied().filter(|node| !has_ended(*node)).collect();
                partition.preferred_of(&running, offset)
            }
            Rack::Own | Rack::Unnamed => None,
        }
    }
}

/// A follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Replica {
    pub(crate) node: NodeId,
    /// The follower's broker epoch, if the request has one (KIP-903).
    pub(crate) broker_epoch: Option<BrokerEpoch>,
}

/// Records a follower's progress: it has all records below its fetch offset, unless its log diverges from this one.
pub(crate) fn record_follower_fetch(now: Now, replica: Replica, target: &Target) {
    let Ok(partition) = &target.partition else { return };
    let fetch = &target.fetch;
    let is_current = partition.role().leads_in(LeaderEpoch(fetch.current_leader_epoch))
        && fetch.fetch_offset <= partition.log().log_end_offset().get()
        && matches!(divergence(partition, fetch, true), Ok(None));
    if is_current {
        partition.replica_fetched(
            now,
            LeaderEpoch(fetch.current_leader_epoch),
            FollowerFetch {
                node: replica.node,
                broker_epoch: replica.broker_epoch,
                fetch_offset: Offset(fetch.fetch_offset),
                log_start_offset: Offset(fetch.log_start_offset),
            },
        );
    }
}

/// The result of reading one partition.
#[expect(clippy::struct_excessive_bools, reason = "independent properties of a read")]
pub(crate) struct Outcome {
    pub(crate) error: ErrorCode,
    pub(crate) high_watermark: i64,
    pub(crate) last_stable_offset: i64,
    pub(crate) log_start_offset: i64,
    pub(crate) diverging_epoch: Option<EpochEndOffset>,
    /// The replica to read from instead.
    pub(crate) preferred_replica: Option<NodeId>,
    pub(crate) data: ReadData,
    /// The part of `data` that is sent.
    pub(super) selection: Selection,
    /// The offsets that `data` covers.
    pub(crate) offsets: Range<Offset>,
    /// The reservation for `data`, if a consumer reads it from memory.
    pub(crate) lease: Option<RecordLease>,
    /// The aborted transactions in `data`, which a `read_committed` consumer must skip.
    pub(crate) aborted: Option<Vec<AbortedTransaction>>,
    pub(crate) len_bytes: u64,
    /// Whether more data follows the data that was read.
    has_more: bool,
    /// Whether the fetch offset is at the readable end.
    is_at_end: bool,
    /// Whether this broker is a follower whose high watermark is below the fetch offset.
    is_ahead: bool,
    /// Whether a leader without a lease withholds a result that would move the consumer's position.
    pub(super) needs_confirmation: bool,
}

impl Outcome {
    fn error(error: ErrorCode) -> Self {
        Self {
            error,
            high_watermark: -1,
            last_stable_offset: -1,
            log_start_offset: -1,
            diverging_epoch: None,
            preferred_replica: None,
            data: ReadData::Empty,
            selection: Selection::default(),
            offsets: Offset(0)..Offset(0),
            lease: None,
            aborted: None,
            len_bytes: 0,
            has_more: false,
            is_at_end: false,
            is_ahead: false,
            needs_confirmation: false,
        }
    }

    /// Returns whether the client must continue at another offset or on another replica.
    fn is_redirect(&self) -> bool {
        self.diverging_epoch.is_some() || self.preferred_replica.is_some()
    }

    /// Returns the fields that a fetch session tracks.
    pub(crate) fn summary(&self) -> PartitionSummary {
        PartitionSummary {
            high_watermark: self.high_watermark,
            log_start_offset: self.log_start_offset,
            turn: match self.len_bytes {
                0 if self.is_at_end => Turn::Nothing,
                0 => Turn::None,
                _ => Turn::Records,
            },
            is_redirect: self.is_redirect(),
            is_error: self.error != ErrorCode::None,
        }
    }
}

/// The result of reading all partitions once.
pub(crate) struct Reading {
    pub(crate) outcomes: Vec<Outcome>,
    /// The size of the batches, apart from the empty ones that only move a consumer's position.
    pub(crate) bytes: u64,
    /// Whether to respond regardless of `min_bytes`: an existing partition has an error or a redirect, or more data is
    /// already available, for example in the next segment.
    pub(crate) is_urgent: bool,
    is_timed_out: bool,
}

impl Reading {
    /// Returns whether this satisfies the fetch's `min_bytes`.
    pub(crate) fn is_enough(&self, limits: &FetchLimits) -> bool {
        self.is_urgent || self.bytes >= u64::try_from(limits.min_bytes).unwrap_or(0)
    }

    /// Handles the timeout: redirects a consumer that is ahead of this follower's high watermark to the leader. Doing
    /// so earlier would make it alternate between the two brokers while other partitions have records.
    pub(crate) fn time_out(&mut self) {
        self.is_timed_out = true;
        for outcome in self.outcomes.iter_mut().filter(|outcome| outcome.is_ahead) {
            *outcome = Outcome::error(ErrorCode::OffsetNotAvailable);
        }
    }

    /// Returns whether there is an empty batch, and no other.
    pub(super) fn has_only_empty_batches(&self) -> bool {
        self.bytes == 0 && self.outcomes.iter().any(|outcome| outcome.selection.is_empty_batch)
    }

    /// Removes such batches from a response that ends the wait early. kafka-go keeps its position at them only if the
    /// fetch has timed out.
    pub(super) fn withhold_empty_batches(&mut self) {
        if self.bytes == 0 && !self.is_timed_out {
            for outcome in self.outcomes.iter_mut().filter(|outcome| outcome.selection.is_empty_batch) {
                (outcome.data, outcome.selection, outcome.len_bytes) = Default::default();
            }
        }
    }
}

/// Reads all targets in order, within the limits. The first batch is returned even if it exceeds them, so that a large
/// batch cannot block a consumer (KIP-74).
pub(crate) fn read_all(limits: &FetchLimits, targets: &[Target]) -> Reading {
    let mut reading = Reading {
        outcomes: Vec::with_capacity(targets.len()),
        bytes: 0,
        is_urgent: false,
        is_timed_out: false,
    };
    let max_bytes = u64::try_from(limits.max_bytes).unwrap_or(0);
    let lagging_count = lagging(targets).count();
    let (mut rest, mut has_missed) = (targets.iter(), false);
    while let Some(target) = rest.next() {
        let outcome = match &target.partition {
            Err(error) => {
                // As on Kafka, unknown and unauthorized topics do not end the wait. Other errors do.
                reading.is_urgent |= !matches!(
                    error,
                    ErrorCode::UnknownTopicOrPartition
                        | ErrorCode::UnknownTopicId
                        | ErrorCode::TopicAuthorizationFailed
                );
                Outcome::error(*error)
            }
            Ok(partition) => {
                let remaining = max_bytes.saturating_sub(reading.bytes);
                let wanted = remaining.min(u64::try_from(target.fetch.max_bytes).unwrap_or(0));
                let reader = limits.partition_reader(partition, reading.bytes, lagging_count);
                let outcome = read_one(limits, &reader, &target.fetch, wanted);
                if !has_missed && matches!(&outcome.data, ReadData::File(region) if region.is_cold) {
                    has_missed = true;
                    // The next fetch starts with the partitions that do not fit into this one.
                    read_ahead(limits, rest.as_slice(), remaining + max_bytes);
                }
                // A failing bucket is reported after the wait, so that clients do not repeat their fetches at once.
                let is_evicted = || target.fetch.fetch_offset < partition.log().log_start_offset().get();
                let is_delayed = outcome.error == ErrorCode::KafkaStorageError && is_evicted();
                reading.is_urgent |= outcome.error != ErrorCode::None && !is_delayed
                    || outcome.is_redirect()
                    || outcome.has_more;
                outcome
            }
        };
        reading.bytes += if outcome.selection.is_empty_batch { 0 } else { outcome.len_bytes };
        reading.outcomes.push(outcome);
    }
    reading
}

/// Returns the targets whose fetch offset is below the log end offset.
fn lagging(targets: &[Target]) -> impl Iterator<Item = &Target> {
    targets.iter().filter(|target| {
        target
            .partition
            .as_ref()
            .is_ok_and(|partition| target.fetch.fetch_offset < partition.log().log_end_offset().get())
    })
}

/// Starts the disk reads of `targets` concurrently. Those beyond `max_bytes` are only located.
fn read_ahead(limits: &FetchLimits, targets: &[Target], max_bytes: u64) {
    let mut left_bytes = max_bytes.min(FETCH_READ_AHEAD_BYTES_MAX);
    for Target { partition, fetch, .. } in lagging(targets).take(READ_AHEAD_PARTITIONS_MAX) {
        let offset = Offset(fetch.fetch_offset);
        if let Ok(partition) = partition
            && offset < limits.end_of(partition)
            && limits.check_role(partition).is_ok()
        {
            let wanted = left_bytes.min(u64::try_from(fetch.max_bytes).unwrap_or(0));
            left_bytes -= partition.log().read_ahead_from(offset, wanted);
        }
    }
}

fn read_one(
    limits: &FetchLimits,
    reader: &PartitionReader<'_>,
    fetch: &PartitionFetch,
    max_bytes: u64,
) -> Outcome {
    let (partition, read) = (reader.partition, try_read(limits, reader, fetch, max_bytes));
    let has_records = read.as_ref().is_ok_and(|outcome| outcome.len_bytes > 0);
    // Committed records are always safe to return, but only the current leader can report that there are no more.
    if limits.is_client() && !has_records && partition.may_be_deposed() {
        let is_served = partition.check_leader(Proof::LeaseOrReplicas).is_ok();
        let resets_consumer =
            read.as_ref().map_or_else(|error| *error == ErrorCode::OffsetOutOfRange, Outcome::is_redirect);
        if !is_served || resets_consumer && !limits.confirmed.includes(partition) {
            return Outcome {
                needs_confirmation: is_served,
                ..Outcome::error(ErrorCode::NotLeaderOrFollower)
            };
        }
    }
    match read {
        Ok(outcome) => outcome,
        // A follower may have lost these records or deleted them early, while other replicas still have them.
        Err(ErrorCode::OffsetOutOfRange) if limits.reads_from_follower(partition) => {
            Outcome::error(ErrorCode::NotLeaderOrFollower)
        }
        Err(error) => {
            let mut outcome = Outcome::error(error);
            if error == ErrorCode::OffsetOutOfRange && limits.replica.is_some() {
                // A follower below the log start offset restarts from there.
                outcome.log_start_offset = partition.log().log_start_offset().get();
            }
            outcome
        }
    }
}

fn try_read(
    limits: &FetchLimits,
    reader: &PartitionReader<'_>,
    fetch: &PartitionFetch,
    max_bytes: u64,
) -> Result<Outcome, ErrorCode> {
    let partition = reader.partition;
    // Check the epoch first, as Kafka does, so that a follower that learned of the election before this leader did
    // retries at once.
    partition.check_leader_epoch(fetch.current_leader_epoch)?;
    limits.check_role(partition)?;
    check_follower(limits, partition, fetch)?;
    let gaps_end = limits.replica.and_then(|_| partition.awaited_gaps_end());
    let hole_end = decode_hole_end(Offset(fetch.log_start_offset));
    if hole_end.is_some() && hole_end < gaps_end {
        return Err(PASS_HOLE);
    }
    let log = partition.log();
    let preferred_replica = limits.preferred_replica(partition, Offset(fetch.fetch_offset));
    let diverging_epoch = match preferred_replica {
        Some(_) => None,
        None => divergence(partition, fetch, limits.replica.is_some())?,
    };
    // The high watermark is read before the data, so that a response never shows records above it.
    let high_watermark = partition.high_watermark();
    let last_stable_offset = log.last_stable_offset(high_watermark);
    let mut outcome = Outcome {
        error: ErrorCode::None,
        high_watermark: high_watermark.get(),
        last_stable_offset: gaps_end.map_or(last_stable_offset, |_| LEADER_HAS_GAPS).get(),
        log_start_offset: reader.start_offset().get(),
        diverging_epoch,
        preferred_replica,
        data: ReadData::Empty,
        selection: Selection::default(),
        offsets: Offset(0)..Offset(0),
        lease: None,
        aborted: (limits.isolation == Isolation::ReadCommitted).then(Vec::new),
        len_bytes: 0,
        has_more: false,
        is_at_end: false,
        is_ahead: high_watermark.get() < fetch.fetch_offset && limits.reads_from_follower(partition),
        needs_confirmation: false,
    };
    if outcome.is_ahead {
        return Ok(outcome);
    }
    if outcome.is_redirect() {
        partition.check_leader(Proof::None)?;
        partition.check_leader_epoch(fetch.current_leader_epoch)?;
        return Ok(outcome);
    }
    let request = ReadRequest {
        start_offset: Offset(fetch.fetch_offset),
        max_bytes: usize::try_from(max_bytes).unwrap_or(usize::MAX),
        at_least_one_batch: reader.preceding_bytes == 0,
        upper_bound_offset: match limits.replica {
            Some(_) => log.log_end_offset(),
            None if limits.isolation == Isolation::ReadCommitted => last_stable_offset,
            None => high_watermark,
        },
    };
    let read = match limits.replica {
        Some(_) => reader.read_for_follower(request, &limits.remote, LeaderEpoch(fetch.last_fetched_epoch)),
        None if limits.hides_empty_batches => reader.read_nonempty(request, &mut outcome.selection),
        None => reader.read(request).and_then(|read| read.map(|it| it.verified(partition)).transpose()),
    };
    let read = match read {
        // The follower still needs the high watermark: it serves the repair of a batch only if that is below it.
        // One at a hole needs the error, so that it keeps its log.
        Err(ErrorCode::KafkaStorageError)
            if limits.replica.is_some() && hole_end.is_none() && log.check_usable().is_ok() =>
        {
            Ok(None)
        }
        read => read,
    };
    // A leader that was deposed during the read may have truncated its log, which invalidates the result.
    limits.check_role(partition)?;
    partition.check_leader_epoch(fetch.current_leader_epoch)?;
    if let Some(Records { start_offset, read, aborted, lease }) = read? {
        outcome.aborted = outcome.aborted.and(Some(aborted));
        outcome.is_at_end = request.upper_bound_offset <= start_offset;
        // An empty batch is sent only after the wait, so it must not end that.
        outcome.has_more = read.len_bytes > 0
            && !outcome.selection.is_empty_batch
            && read.next_offset < request.upper_bound_offset;
        outcome.offsets = start_offset..read.next_offset;
        (outcome.data, outcome.len_bytes, outcome.lease) = (read.data, read.len_bytes, lease);
    }
    Ok(outcome)
}

/// Checks that a follower is a replica, because only replicas may read uncommitted records. As on Kafka, an unknown
/// follower gets a retriable error if it sent a leader epoch, and must look up the leader again otherwise.
fn check_follower(
    limits: &FetchLimits,
    partition: &Partition,
    fetch: &PartitionFetch,
) -> Result<(), ErrorCode> {
    match limits.replica {
        Some(replica) if !partition.has_follower(replica.node) => {
            // A leader that was just deposed has no followers.
            partition.check_leader(Proof::None)?;
            let names_epoch = LeaderEpoch::NONE.get() < fetch.current_leader_epoch;
            Err(if names_epoch { ErrorCode::UnknownLeaderEpoch } else { ErrorCode::NotLeaderOrFollower })
        }
        _ => Ok(()),
    }
}

/// Returns the diverging epoch if the client's log diverges from this one before the fetch offset (KIP-320, KIP-595).
fn divergence(
    partition: &Partition,
    fetch: &PartitionFetch,
    is_replica: bool,
) -> Result<Option<EpochEndOffset>, ErrorCode> {
    if fetch.last_fetched_epoch < 0 {
        return Ok(None);
    }
    let log = partition.log();
    let (epoch, end_of) = (LeaderEpoch(fetch.last_fetched_epoch), |epoch| log.end_offset_for_epoch(epoch));
    let end = if is_replica { end_of(epoch) } else { partition.client_epoch_end(epoch, end_of) };
    let end = end.ok_or(ErrorCode::OffsetOutOfRange)?;
    let start = if is_replica { log.log_start_offset() } else { log.retained_start_offset() };
    if fetch.fetch_offset < start.get() {
        return Err(ErrorCode::OffsetOutOfRange);
    }
    // No checksum covers a batch's epoch, so a follower's recovery may have adopted one that began later. The copy of a
    // compacted log does not know where an epoch began.
    let is_too_late = |own: &LeaderEpoch| is_replica && *own < epoch && !log.config().cleanup_policy.compact;
    if let Some(own) = log.epoch_before(Offset(fetch.fetch_offset)).filter(is_too_late)
        && end.leader_epoch == epoch
    {
        return Ok(end_of(own));
    }
    let diverges = |end: &EpochEndOffset| {
        end.leader_epoch.get() < fetch.last_fetched_epoch || end.end_offset.get() < fetch.fetch_offset
    };
    let end = Some(end).filter(diverges);
    if end.is_none() || is_replica {
        return Ok(end);
    }
    Ok(partition.client_epoch_end(epoch, |epoch| log.end_offset_for_consumers(epoch)).filter(diverges))
}

//! Planted bugs. Each violates an invariant on purpose, to show that a checker detects the violation.
//!
//! All of them act outside the brokers, on the data that brokers write, send and receive. Production code has no
//! switches for them.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use chronik_broker::{PeerChannel, PreviousRegistration};
use chronik_disk::Disk;
use chronik_metadata::{MetadataImage, PartitionImage};
use chronik_protocol::api::ApiKey;
use chronik_protocol::frame::{
    FRAME_LENGTH_BYTES, RequestHeader, decode_request, decode_response, encode_request, encode_response,
};
use chronik_protocol::messages::{
    AddPartitionsToTxnResponse, FetchRequest, FetchResponse, Message, MetadataResponse,
    WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use chronik_protocol::records::BatchIter;
use chronik_protocol::wire::Reader;
use chronik_types::{ErrorCode, NodeId, PartitionEpoch};

use super::broken_disk::{Breakage, BrokenDisk};
use super::clients::TIMEOUT_MS;
use super::effects::Incarnation;
use super::registry;
use super::shares::planted_bugs::advance_start_offsets;
use crate::rng::Rng;

/// The `Fetch` version that followers use.
pub(super) const FETCH_VERSION: i16 = 16;
/// The versions of `WriteTxnMarkers` and `AddPartitionsToTxn` that brokers send to each other.
const MARKERS_VERSION: i16 = 2;
const VERIFICATION_VERSION: i16 = 5;
/// The position of a batch's checksum, and the first byte that it covers.
const CRC_AT: std::ops::Range<usize> = 17..21;
const CRC_FROM: usize = 21;
/// Transaction states, as encoded in `__transaction_state`.
const EMPTY: u8 = 0;
const ONGOING: u8 = 1;
/// A node id that no cluster uses.
const NO_NODE: NodeId = NodeId(99);
/// The prefix of the host name in a broker's registration.
const HOST: &[u8] = b"node-";

/// A bug that a test can plant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlantedBug {
    /// Syncs of log segments report success without syncing.
    LyingDisk,
    /// A failed sync is reported as successful.
    IgnoreFailedSyncs,
    /// After a power loss, a broker does not report that it may have lost records (KIP-966).
    HideUncleanShutdowns,
    /// A log that loses its files leaves no evidence that it had records.
    HideMissingFiles,
    /// Elections compare no logs, and no records are set aside.
    TruncateSurvivors,
    /// Slow and unreachable nodes keep their leaderships, and stay in the ISRs.
    KeepDegradedNodes,
    /// One sync of each log segment fails, although no fault was injected.
    FailLogSyncs,
    /// One sync of each metadata log segment fails, although no fault was injected.
    FailMetadataSyncs,
    /// No process can lock its directory.
    RefuseLocks,
    /// Producers retry without idempotence, so retried batches are stored twice.
    DisableIdempotence,
    /// Producers with `acks=1` retry requests that got no response.
    SendTwice,
    /// All producers receive the same producer id.
    ReuseProducerIds,
    /// Rejected batches are reported to producers as acknowledged.
    AcknowledgeRejected,
    /// Every batch is reported to its producer as timed out.
    NeverAcknowledge,
    /// Rejected batches are reported to producers as duplicates.
    ReportRejectedAsDuplicate,
    /// Stored batches are reported to the producer with `acks=1` as refused.
    ReportStoredAsRefused,
    /// One node names another leader in its `Metadata` responses, with the same leader epoch.
    NameAnotherLeader,
    /// In the final reads, one replica serves each partition without its last record.
    ShortenOneReplica,
    /// Some records are written to the wrong topic.
    WriteToAnotherTopic,
    /// Some records are not delivered to consumers.
    SkipRecords,
    /// The consumer that starts after the faults receives different records.
    AlterLateReads,
    /// Consumers receive stale high watermarks.
    StaleWatermarks,
    /// Consumers do not receive the last record.
    HideLastRecords,
    /// Consumers receive corrupt records.
    CorruptReads,
    /// Consumers receive stale log start offsets.
    StaleLogStarts,
    /// Fetch responses contain partitions that were not requested.
    UnrequestedPartitions,
    /// Clients receive spurious errors.
    SpuriousErrors,
    /// Records are deleted without a request that the checkers know of.
    DeleteUnrequested,
    /// Records are deleted from the wrong partition.
    DeleteElsewhere,
    /// Topics are deleted without a request that the checkers know of.
    DeleteTopicsUnrequested,
    /// All topics are reported with the same id.
    ReuseTopicIds,
    /// `read_committed` consumers do not receive the list of aborted transactions.
    HideAborts,
    /// `read_committed` consumers read beyond the last stable offset.
    ReadUncommitted,
    /// `read_committed` consumers receive long-completed transactions in the aborted list.
    ListOldAborts,
    /// `read_committed` consumers receive stale last stable offsets.
    StaleStableOffsets,
    /// Some commit markers become abort markers, and the reverse.
    InvertMarkers,
    /// Markers are sent again when the producer's next transaction is open.
    RepeatMarkers,
    /// Markers are not retried if a partition rejects them.
    LoseMarkers,
    /// Any batch can open a transaction, even if the coordinator rejects it.
    IgnoreVerification,
    /// Fenced producers use the epoch of the producer that replaced them.
    TakeNewestEpoch,
    /// A commit is reported as successful even if it failed or got no response.
    AcknowledgeLostCommits,
    /// Producers fetch the offset of a transaction that was not committed.
    CountAbortedOffsets,
    /// A new transaction coordinator knows of no open transactions.
    ForgetOpenTransactions,
    /// Writes to the transaction indexes are dropped.
    LoseAbortIndexes,
    /// Standalone committers fetch stale offsets.
    ForgetCommits,
    /// The group leader assigns a partition to every member.
    AssignTwice,
    /// The group leader leaves a partition unassigned.
    AssignNever,
    /// Members see an earlier generation.
    StaleGenerations,
    /// Members fetch stale offsets.
    ForgetGroupCommits,
    /// Members fetch stale offsets, but only at the end.
    ForgetLastGroupCommits,
    /// Consumer-protocol and streams members keep consuming partitions that they report as revoked.
    KeepRevokedPartitions,
    /// Consumer-protocol and streams members fetch the offset before the committed one.
    ForgetOwnerCommits,
    /// A `read_committed` share group reads uncommitted records.
    IgnoreShareIsolation,
    /// Restored group offsets are one record too high.
    AdvanceRestoredOffsets,
    /// A restore returns no group offsets.
    ForgetRestoredGroups,
    /// Replicas evict without reading the objects.
    EvictWithoutProof,
    /// A clone of the cluster deletes objects.
    CleanUpAsClone,
    /// A reclaim has no effect.
    IgnoreReclaims,
    /// Leaders report no lost records.
    HideLosses,
    /// The schemas are uploaded like any other topic.
    UploadSchemasLate,
    /// Brokers end the locks of a share group after half their duration.
    ExpireLocksEarly,
    /// Brokers release the records whose locks a member renews.
    ReleaseOnRenewal,
    /// Brokers release the records that a member accepts.
    ReleaseOnAccept,
    /// Share coordinators store the start offset, but not the states of later records.
    LoseShareStateWrites,
    /// Share coordinators report a start offset that is one record too high.
    AdvanceShareStarts,
    /// The locks of a share group never expire.
    NeverExpireLocks,
    /// Brokers deliver a record once more than the limit allows.
    ExceedDeliveryLimit,
    /// Brokers treat rejected records as accepted, and write no dead letters for them.
    AcceptOnReject,
    /// Members of a share group see an earlier member epoch.
    StaleMemberEpochs,
    /// The bucket acknowledges checkpoints without storing them.
    LoseCheckpoints,
    /// Replicas evict records that are not uploaded.
    EvictEarly,
    /// The bucket stores other records than those that were uploaded, with valid checksums.
    AlterUploads,
    /// The bucket acknowledges some data objects without storing them.
    LoseUploads,
    /// The cleanup deletes replaced manifests that the newest checkpoint still refers to.
    DeleteManifestsEarly,
    /// The bucket rejects all objects of partitions, even after the faults.
    RejectUploads,
    /// Replicas never evict records.
    NeverEvict,
    /// The bucket acknowledges the deletion of objects without deleting them.
    IgnoreDeletions,
    /// Leaders report the end of the evictable records as the start of the partition.
    ForgetEvictedRecords,
    /// Consumers receive `OFFSET_OUT_OF_RANGE` if the bucket fails.
    ResetOnBucketErrors,
    /// Consumers that read old records miss the first batch of each response.
    SkipUploadedBatches,
    /// `read_committed` consumers that read old records do not receive the list of aborted transactions.
    HideUploadedAborts,
    /// Lookups by timestamp return the offset after the right one.
    FindLaterOffsets,
    /// A node stalls while it waits for a bucket that is down.
    BlockOnBucket,
    /// Compaction removes tombstones that are not uploaded.
    DropTombstonesEarly,
    /// A restore ignores the newest checkpoint.
    RestoreOlderCheckpoint,
    /// A link skips some batches of its source.
    SkipSourceBatches,
    /// A link copies group offsets that are one record too low.
    RewindCopiedOffsets,
    /// A promotion does not wait for the source to be quiet.
    PromoteUnderLoad,
    /// A node skips the schemas that it reads from the registry's leader, and writes without them once it leads.
    SkipFollowedSchemas,
    /// A node does not catch up with the last change of the registry's leader.
    HideNewestSchemas,
    /// The next ids reach no other node, so compaction removes the last trace of a deleted id.
    LoseNextIds,
    /// A node loads no schemas after a batch that compaction has removed.
    StopLoadingAtGaps,
    /// A link's failover looks like a complete promotion, so the registry skips no ids.
    ReuseIdsAfterFailover,
    /// Clients receive the ids that a restored registry would assign if it skipped none.
    ReuseIdsAfterRestore,
    /// The registry takes the retry of a registration for another schema.
    RegisterRetriesAgain,
    /// The registry accepts incompatible versions.
    SkipCompatibilityChecks,
    /// A read by id and subject returns the schema that has both in another context.
    ReadOtherContexts,
    /// A commit of a table advances its offsets without its rows.
    LoseAppendedRows,
    /// The same, but only after the bucket was unmounted and has returned.
    LoseRowsAfterRemount,
    /// A table's writer reads its topic from the start at each commit.
    ForgetTableOffsets,
    /// A table's cleanup deletes all its Parquet files.
    DeleteLiveTableFiles,
    /// A merge removes all rows of a table.
    LoseMergedRows,
    /// The manifests of tables have lower bounds that are too high.
    RaiseLowerBounds,
    /// The failure of one table stops all others.
    FailAllTables,
    /// The bucket acknowledges the deletion of a table's files without deleting them.
    KeepTableFiles,
    /// A node deletes a file of a table during a hold.
    DeleteDuringHolds,
    /// The bucket rejects all Parquet files, even after the faults.
    RejectTableFiles,
    /// Followers report a fetch offset beyond their log end.
    AcknowledgeAhead,
    /// Followers report a fetch offset beyond their log end, but only after a restart.
    AcknowledgeAheadAfterRestart,
    /// Followers store different bytes from their leader.
    StoreOtherBytes,
    /// Followers never learn that the last record is committed.
    StaleFollowerWatermarks,
    /// One node sees a different leader from the others.
    SeeAnotherLeader,
    /// One node sees a different ISR from the others.
    SeeAnotherIsr,
    /// All nodes see an ISR member that is not a replica.
    SeeForeignIsr,
    /// All nodes see a leader that is not in the ISR.
    SeeLeaderOutOfIsr,
    /// All nodes see a reassignment in progress that has lost one of its original replicas.
    SeeOriginDropped,
    /// All nodes see a replica added back in the leader epoch in which it was dropped.
    SeeReturnInOneEpoch,
    /// All nodes see a replica in the ELR that is still in initial sync.
    SeeUnsyncedInElr,
    /// All nodes see a reassignment complete with only the leader in sync.
    SeeEarlyFinish,
    /// A reassignment request lists the replicas in a different order from the acknowledged target.
    MoveElsewhere,
    /// A node that restarts at a new address advertises its original one.
    KeepOldAddresses,
    /// On every partition change, a node deletes each log that was ever moved off it, even if it is a replica again.
    DeleteByReplay,
    /// Entries of the metadata log are altered in transit.
    ChangeEntries,
    /// The controller task stops when the faults end.
    StopControllers,
    /// Log maintenance stops when the faults end.
    StopMaintenance,
    /// The scrubber stops when the faults end.
    StopScrubbers,
    /// While faults are injected, disk threads accept append jobs and never run them.
    DropAppendJobs,
    /// Some first batches of producers are rejected without their partition's knowledge, so later ones overtake them.
    ForgetRejectedBatches,
    /// An application's producer never learns that its batches are stored.
    StallProducers,
    /// The leader of a classic group assigns only the first partition of each topic.
    IgnoreNewPartitions,
    /// A consumer keeps its position in a recreated topic.
    KeepOldPositions,
    /// A group's committed offsets are reported as missing.
    ExpireUsedOffsets,
    /// One node is isolated from the start.
    StartIsolated,
    /// A network partition between two nodes never heals.
    NeverHeal,
    /// At the end, a bit is flipped in each segment on one disk.
    CorruptDisks,
    /// At the end, batches on one disk get wrong offsets.
    MoveBatches,
    /// At the end, batches on one disk get older leader epochs.
    AgeBatches,
    /// At the end, the last batch of each segment on one disk is truncated.
    TearLogs,
    /// At the end, one node moves the start offset of each log to its high watermark.
    AdvanceLogStarts,
    /// At the end, one node loses the first segment of each log.
    LoseFirstSegments,
    /// A node panics.
    Panic,
    /// A task is due again as soon as it has run.
    BusyLoop,
    /// Message latency depends on earlier histories in the same process.
    Nondeterminism,
}

/// A counter that survives from one history to the next, which deliberately breaks determinism.
static SHARED_COUNTER: AtomicU64 = AtomicU64::new(0);

impl PlantedBug {
    /// Every planted bug.
    pub const ALL: [Self; 143] = [
        Self::LyingDisk,
        Self::IgnoreFailedSyncs,
        Self::HideUncleanShutdowns,
        Self::HideMissingFiles,
        Self::TruncateSurvivors,
        Self::KeepDegradedNodes,
        Self::FailLogSyncs,
        Self::FailMetadataSyncs,
        Self::RefuseLocks,
        Self::DisableIdempotence,
        Self::SendTwice,
        Self::ReuseProducerIds,
        Self::AcknowledgeRejected,
        Self::NeverAcknowledge,
        Self::ReportRejectedAsDuplicate,
        Self::ReportStoredAsRefused,
        Self::NameAnotherLeader,
        Self::ShortenOneReplica,
        Self::WriteToAnotherTopic,
        Self::SkipRecords,
        Self::AlterLateReads,
        Self::StaleWatermarks,
        Self::HideLastRecords,
        Self::CorruptReads,
        Self::StaleLogStarts,
        Self::UnrequestedPartitions,
        Self::SpuriousErrors,
        Self::DeleteUnrequested,
        Self::DeleteElsewhere,
        Self::DeleteTopicsUnrequested,
        Self::ReuseTopicIds,
        Self::HideAborts,
        Self::ReadUncommitted,
        Self::ListOldAborts,
        Self::StaleStableOffsets,
        Self::InvertMarkers,
        Self::RepeatMarkers,
        Self::LoseMarkers,
        Self::IgnoreVerification,
        Self::TakeNewestEpoch,
        Self::AcknowledgeLostCommits,
        Self::CountAbortedOffsets,
        Self::ForgetOpenTransactions,
        Self::LoseAbortIndexes,
        Self::ForgetCommits,
        Self::AssignTwice,
        Self::AssignNever,
        Self::StaleGenerations,
        Self::ForgetGroupCommits,
        Self::ForgetLastGroupCommits,
        Self::KeepRevokedPartitions,
        Self::ForgetOwnerCommits,
        Self::IgnoreShareIsolation,
        Self::AdvanceRestoredOffsets,
        Self::ForgetRestoredGroups,
        Self::EvictWithoutProof,
        Self::CleanUpAsClone,
        Self::IgnoreReclaims,
        Self::HideLosses,
        Self::UploadSchemasLate,
        Self::ExpireLocksEarly,
        Self::ReleaseOnRenewal,
        Self::ReleaseOnAccept,
        Self::LoseShareStateWrites,
        Self::AdvanceShareStarts,
        Self::NeverExpireLocks,
        Self::ExceedDeliveryLimit,
        Self::AcceptOnReject,
        Self::StaleMemberEpochs,
        Self::LoseCheckpoints,
        Self::EvictEarly,
        Self::AlterUploads,
        Self::LoseUploads,
        Self::DeleteManifestsEarly,
        Self::RejectUploads,
        Self::NeverEvict,
        Self::IgnoreDeletions,
        Self::ForgetEvictedRecords,
        Self::ResetOnBucketErrors,
        Self::SkipUploadedBatches,
        Self::HideUploadedAborts,
        Self::FindLaterOffsets,
        Self::BlockOnBucket,
        Self::DropTombstonesEarly,
        Self::RestoreOlderCheckpoint,
        Self::SkipSourceBatches,
        Self::RewindCopiedOffsets,
        Self::PromoteUnderLoad,
        Self::SkipFollowedSchemas,
        Self::HideNewestSchemas,
        Self::LoseNextIds,
        Self::StopLoadingAtGaps,
        Self::ReuseIdsAfterFailover,
        Self::ReuseIdsAfterRestore,
        Self::RegisterRetriesAgain,
        Self::SkipCompatibilityChecks,
        Self::ReadOtherContexts,
        Self::LoseAppendedRows,
        Self::LoseRowsAfterRemount,
        Self::ForgetTableOffsets,
        Self::DeleteLiveTableFiles,
        Self::LoseMergedRows,
        Self::RaiseLowerBounds,
        Self::FailAllTables,
        Self::KeepTableFiles,
        Self::DeleteDuringHolds,
        Self::RejectTableFiles,
        Self::AcknowledgeAhead,
        Self::AcknowledgeAheadAfterRestart,
        Self::StoreOtherBytes,
        Self::StaleFollowerWatermarks,
        Self::SeeAnotherLeader,
        Self::SeeAnotherIsr,
        Self::SeeForeignIsr,
        Self::SeeLeaderOutOfIsr,
        Self::SeeOriginDropped,
        Self::SeeReturnInOneEpoch,
        Self::SeeUnsyncedInElr,
        Self::SeeEarlyFinish,
        Self::MoveElsewhere,
        Self::KeepOldAddresses,
        Self::DeleteByReplay,
        Self::ChangeEntries,
        Self::StopControllers,
        Self::StopMaintenance,
        Self::StopScrubbers,
        Self::DropAppendJobs,
        Self::ForgetRejectedBatches,
        Self::StallProducers,
        Self::IgnoreNewPartitions,
        Self::KeepOldPositions,
        Self::ExpireUsedOffsets,
        Self::StartIsolated,
        Self::NeverHeal,
        Self::CorruptDisks,
        Self::MoveBatches,
        Self::AgeBatches,
        Self::TearLogs,
        Self::AdvanceLogStarts,
        Self::LoseFirstSegments,
        Self::Panic,
        Self::BusyLoop,
        Self::Nondeterminism,
    ];

    /// Wraps a node's disk, if the bug affects disks.
    pub(super) fn disk(self, disk: Arc<dyn Disk>) -> Arc<dyn Disk> {
        let breakage = match self {
            Self::LyingDisk => Breakage::SyncsNothing,
            Self::IgnoreFailedSyncs => Breakage::HidesFailedSyncs,
            Self::FailLogSyncs => Breakage::FailsSyncs(".log"),
            Self::FailMetadataSyncs => Breakage::FailsSyncs("wal-"),
            Self::RefuseLocks => Breakage::LocksNothing,
            Self::LoseAbortIndexes => Breakage::LosesWrites("txnindex"),
            _ => return disk,
        };
        Arc::new(BrokenDisk { disk, breakage })
    }

    /// Alters the node's record of its previous registration.
    pub(super) fn previous_registration(
        self,
        previous_registration: Option<PreviousRegistration>,
        image: &MetadataImage,
        node: NodeId,
    ) -> Option<PreviousRegistration> {
        if self == Self::HideUncleanShutdowns {
            let broker = image.broker(node)?;
            return Some(PreviousRegistration { epoch: broker.epoch, incarnations: Vec::new() });
        }
        previous_registration
    }

    /// Alters a request from one broker to another.
    pub(super) fn follower_request(self, incarnation: Incarnation, frame: Bytes, rng: &mut Rng) -> Bytes {
        if self == Self::InvertMarkers {
            return invert_markers(frame, rng);
        }
        let is_again = self == Self::AcknowledgeAheadAfterRestart && 1 < incarnation.number;
        if self != Self::AcknowledgeAhead && !is_again || !rng.chance(20) {
            return frame;
        }
        let body = frame.slice(FRAME_LENGTH_BYTES..);
        let mut reader = Reader::new(&body);
        let Ok(header) = RequestHeader::decode(&mut reader) else { return frame };
        let Ok(mut request) = decode_request::<FetchRequest>(&mut reader, &header) else { return frame };
        for partition in request.topics.iter_mut().flat_map(|topic| topic.partitions.iter_mut()) {
            partition.fetch_offset += 1;
        }
        encode_request(header.correlation_id, None, &request, FETCH_VERSION).unwrap_or(frame)
    }

    /// Alters a response from one broker to another.
    pub(super) fn follower_response(self, channel: PeerChannel, frame: Bytes, rng: &mut Rng) -> Bytes {
        assert!(self != Self::Panic || !rng.chance(2), "planted bug");
        if let Some(altered) = registry::planted_bugs::alter_response(self, channel, &frame) {
            return altered;
        }
        match (self, channel) {
            (Self::LoseMarkers, PeerChannel::Markers) => return clear_marker_errors(&frame).unwrap_or(frame),
            (Self::AdvanceShareStarts, PeerChannel::ShareState(_)) => {
                return advance_start_offsets(&frame).unwrap_or(frame);
            }
            (Self::IgnoreVerification, PeerChannel::Verification(_)) => {
                return clear_verification_errors(&frame).unwrap_or(frame);
            }
            _ => {}
        }
        let is_affected = match self {
            Self::StoreOtherBytes => rng.chance(20),
            Self::StaleFollowerWatermarks | Self::ForgetOpenTransactions => true,
            _ => false,
        };
        if !is_affected {
            return frame;
        }
        let Ok((id, mut response)) = decode_response::<FetchResponse>(&frame, FETCH_VERSION) else {
            return frame;
        };
        for partition in response.responses.iter_mut().flat_map(|topic| topic.partitions.iter_mut()) {
            if self == Self::StaleFollowerWatermarks {
                partition.high_watermark = partition.high_watermark.saturating_sub(1).max(0);
            } else {
                let change =
                    if self == Self::ForgetOpenTransactions { erase_open_transactions } else { alter_record };
                partition.records = partition.records.take().map(|records| change(&records));
            }
        }
        match encode_response(id, &response, FETCH_VERSION) {
            Ok(frame) => frame.slice(FRAME_LENGTH_BYTES..),
            Err(_) => frame,
        }
    }

    /// Alters a node's partition state before the checkers see it.
    pub(super) fn seen(self, node: usize, state: &mut Arc<PartitionImage>) {
        let Some(leader) = state.leader else { return };
        match self {
            Self::SeeAnotherLeader if node == 0 => {
                let state = Arc::make_mut(state);
                state.leader = state.replicas.last().copied();
                // Use a partition epoch that no other node has seen.
                state.partition_epoch = PartitionEpoch(state.partition_epoch.get() + 1_000_000);
                state.isr = Arc::clone(&state.replicas);
            }
            Self::SeeAnotherIsr if node == 0 => Arc::make_mut(state).isr = [leader].into(),
            Self::SeeOriginDropped => {
                let state = Arc::make_mut(state);
                let origin = state.moving.as_ref().map(|moving| Arc::clone(&moving.origin));
                let gone = origin.and_then(|origin| origin.iter().copied().find(|node| *node != leader));
                let others =
                    |nodes: &[NodeId]| nodes.iter().copied().filter(|node| Some(*node) != gone).collect();
                (state.replicas, state.isr) = (others(&state.replicas), others(&state.isr));
            }
            Self::SeeReturnInOneEpoch => Arc::make_mut(state).dropped = [leader].into(),
            Self::SeeUnsyncedInElr => {
                let state = Arc::make_mut(state);
                state.elr = state.replicas.iter().copied().filter(|node| state.is_copying(*node)).collect();
            }
            Self::SeeEarlyFinish if state.moving.is_none() => Arc::make_mut(state).isr = [leader].into(),
            Self::SeeForeignIsr => Arc::make_mut(state).isr = [leader, NO_NODE].into(),
            Self::SeeLeaderOutOfIsr => {
                let others = state.replicas.iter().copied().filter(|replica| *replica != leader).collect();
                Arc::make_mut(state).isr = others;
            }
            _ => {}
        }
    }

    /// Alters a Raft message.
    pub(super) fn raft_message(self, bytes: Bytes, rng: &mut Rng) -> Bytes {
        if self != Self::ChangeEntries || !rng.chance(50) {
            return bytes;
        }
        let position = bytes.windows(HOST.len()).position(|window| window == HOST);
        let Some(position) = position else { return bytes };
        let mut bytes = bytes.to_vec();
        bytes[position] = b'N';
        bytes.into()
    }

    /// Alters the error code and base offset in a produce response.
    pub(super) fn reported_outcome(self, (code, offset): (i16, i64), rng: &mut Rng) -> (i16, i64) {
        // Out-of-order errors result from the false acknowledgement, and are left unchanged.
        let follows = code == ErrorCode::OutOfOrderSequenceNumber.code();
        if self == Self::AcknowledgeRejected && code != 0 && !follows {
            (0, -1)
        } else if self == Self::NeverAcknowledge {
            (ErrorCode::RequestTimedOut.code(), -1)
        } else if self == Self::ReportRejectedAsDuplicate && code != 0 && !follows {
            (ErrorCode::DuplicateSequenceNumber.code(), -1)
        } else {
            (self.reported_error(code, rng), offset)
        }
    }

    /// Alters a node's response to a client.
    pub(super) fn client_response(self, node: usize, response: &mut dyn Any) {
        let metadata = response.downcast_mut::<MetadataResponse>();
        let metadata = metadata.filter(|_| self == Self::NameAnotherLeader && node == 0);
        for partition in metadata.into_iter().flat_map(|it| &mut it.topics).flat_map(|it| &mut it.partitions)
        {
            partition.leader_id = partition.replica_nodes.last().copied().unwrap_or(partition.leader_id);
        }
    }

    /// Alters the error code that a client sees.
    pub(super) fn reported_error(self, code: i16, rng: &mut Rng) -> i16 {
        if self == Self::SpuriousErrors && rng.chance(10) {
            ErrorCode::UnknownServerError.code()
        } else {
            code
        }
    }

    /// The extra latency of a request.
    pub(super) fn delay_ms(self) -> u64 {
        if self == Self::Nondeterminism { SHARED_COUNTER.fetch_add(1, Ordering::Relaxed) % 7 } else { 0 }
    }
}

/// Changes a response that has no length prefix.
pub(super) fn alter<M: Message>(frame: &Bytes, version: i16, change: impl FnOnce(&mut M)) -> Option<Bytes> {
    let (id, mut response) = decode_response::<M>(frame, version).ok()?;
    change(&mut response);
    Some(encode_response(id, &response, version).ok()?.slice(FRAME_LENGTH_BYTES..))
}

/// Clears all errors in a `WriteTxnMarkers` response.
fn clear_marker_errors(frame: &Bytes) -> Option<Bytes> {
    let (id, mut response) = decode_response::<WriteTxnMarkersResponse>(frame, MARKERS_VERSION).ok()?;
    let topics = response.markers.iter_mut().flat_map(|marker| &mut marker.topics);
    topics.flat_map(|topic| &mut topic.partitions).for_each(|partition| partition.error_code = 0);
    let frame = encode_response(id, &response, MARKERS_VERSION).ok()?;
    Some(frame.slice(FRAME_LENGTH_BYTES..))
}

/// Clears all errors in an `AddPartitionsToTxn` response.
fn clear_verification_errors(frame: &Bytes) -> Option<Bytes> {
    let (id, mut response) =
        decode_response::<AddPartitionsToTxnResponse>(frame, VERIFICATION_VERSION).ok()?;
    let topics = response.results_by_transaction.iter_mut().flat_map(|result| &mut result.topic_results);
    topics
        .flat_map(|topic| &mut topic.results_by_partition)
        .for_each(|result| result.partition_error_code = 0);
    let frame = encode_response(id, &response, VERIFICATION_VERSION).ok()?;
    Some(frame.slice(FRAME_LENGTH_BYTES..))
}

/// Removes the transaction numbers, by which brokers recognize duplicates, from a `WriteTxnMarkers` request.
pub(super) fn strip_marker_numbers(frame: &Bytes) -> Option<Bytes> {
    let body = frame.slice(FRAME_LENGTH_BYTES..);
    let mut reader = Reader::new(&body);
    let header = RequestHeader::decode(&mut reader).ok()?;
    let mut request = decode_request::<WriteTxnMarkersRequest>(&mut reader, &header).ok()?;
    request.markers.iter_mut().for_each(|marker| marker.transaction_number = 0);
    encode_request(header.correlation_id, None, &request, header.api_version).ok()
}

/// Swaps commit and abort in some `WriteTxnMarkers` requests.
fn invert_markers(frame: Bytes, rng: &mut Rng) -> Bytes {
    let body = frame.slice(FRAME_LENGTH_BYTES..);
    let mut reader = Reader::new(&body);
    let Ok(header) = RequestHeader::decode(&mut reader) else { return frame };
    if header.api_key != ApiKey::WriteTxnMarkers || !rng.chance(20) {
        return frame;
    }
    let Ok(mut request) = decode_request::<WriteTxnMarkersRequest>(&mut reader, &header) else {
        return frame;
    };
    for marker in &mut request.markers {
        marker.transaction_result = !marker.transaction_result;
    }
    encode_request(header.correlation_id, None, &request, header.api_version).unwrap_or(frame)
}

/// Changes every `Ongoing` transaction state in these batches to `Empty`.
fn erase_open_transactions(records: &[u8]) -> Bytes {
    // In `__transaction_state`, the state follows the transaction timeout.
    let with_state = |state| [&TIMEOUT_MS.to_be_bytes()[..], &[state]].concat();
    replace_in_batches(records, &with_state(ONGOING), &with_state(EMPTY))
}

/// Replaces some bytes in these batches with as many others, and recomputes the checksums.
pub(super) fn replace_in_batches(records: &[u8], old: &[u8], new: &[u8]) -> Bytes {
    let mut bytes = records.to_vec();
    let mut start = 0;
    for batch in BatchIter::new(records).map_while(Result::ok) {
        let end = start + batch.bytes.len();
        let places: Vec<usize> = (start..end).filter(|at| bytes[*at..end].starts_with(old)).collect();
        for at in &places {
            bytes[*at..at + new.len()].copy_from_slice(new);
        }
        if !places.is_empty() {
            let crc = chronik_types::crc32c(&bytes[start + CRC_FROM..end]);
            bytes[start + CRC_AT.start..start + CRC_AT.end].copy_from_slice(&crc.to_be_bytes());
        }
        start = end;
    }
    bytes.into()
}

/// Changes one byte in the last record of the first batch, and recomputes the checksum.
pub(super) fn alter_record(records: &[u8]) -> Bytes {
    let mut bytes = records.to_vec();
    let size = BatchIter::new(records).next().and_then(Result::ok).map_or(0, |batch| batch.bytes.len());
    if CRC_FROM + 50 < size {
        // The last byte is the header count. The byte before it belongs to the value.
        bytes[size - 2] ^= 0x55;
        let crc = chronik_types::crc32c(&bytes[CRC_FROM..size]);
        bytes[CRC_AT].copy_from_slice(&crc.to_be_bytes());
    }
    bytes.into()
}

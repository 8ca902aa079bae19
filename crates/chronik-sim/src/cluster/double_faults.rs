//! The failures of `docs/contributing/double-faults.md` that histories can reach (ADR 76).
//!
//! A checker recognizes one only on evidence that both faults have happened to the same member, partition or object. It
//! then allows the documented effect and nothing else.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::AddAssign;

use bytes::Bytes;
use chronik_controller::OFFSETS_TOPIC;
use chronik_metadata::{MetadataImage, MetadataLog as _, PartitionImage};
use chronik_protocol::api::ApiKey;
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, RequestHeader, decode_request};
use chronik_protocol::messages::{DescribeGroupsRequest, DescribeGroupsResponse, LeaveGroupRequest};
use chronik_protocol::wire::Reader;
use chronik_types::{LeaderEpoch, PartitionIndex, TopicPartition};

use super::clients::GROUP;
use super::direct::read;
use super::effects::position;
use super::plan::Plan;
use super::world::World;

/// A run may exceed each rate by this many histories, so that a short one cannot fail by chance.
const SLACK: u64 = 6;

/// A documented failure that needs two faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DoubleFault {
    /// A member has left while its coordinator could not write, and the next coordinator waits for its session.
    ///
    /// If a later coordinator still has that member, C11 waits for the session to expire.
    UnwrittenDeparture,
    /// A compacted topic is deleted before its lost manifest is repaired, and its objects do not show that they are complete.
    ///
    /// If the undeleted partition has a lost manifest or page, no log, and gaps between its objects, its leader may
    /// report a loss. The operator then puts the object back.
    UnrepairedManifest,
    /// A leader repairs objects in an older copy of the bucket, and the right one returns during an eviction.
    ///
    /// TIER-5 allows the eviction if an object that is only in the copy replaces one that a node has seen in the right
    /// bucket.
    RepairInOlderCopy,
    /// An upload ends within a transaction, and an unclean election chooses a replica that has lost its marker.
    ///
    /// If the leader's log starts after that transaction, it may stay open on a follower, or have another outcome
    /// there.
    LostMarker,
    /// Tiering is turned off, and on again before a stalled leader has recorded that.
    ///
    /// The log start offset may return to the one that its head had meanwhile.
    UndoneUntiering,
    /// Committed records may be lost, and a partition ends up starting after segments that a power loss has destroyed.
    ///
    /// A replica's recovery must have reported them as lost.
    LostFirstSegments,
    /// The registry has skipped ids, and a restored or promoted cluster lacks even the record of that skip.
    ///
    /// An id that the earlier cluster assigned after the skip may name another schema.
    SameSkippedIds,
    /// A topic is not flushed, and its in-sync replicas fail together.
    ///
    /// If a replica has recovered less than it had, a leader was elected from outside the ISR, or a producer has given
    /// up its batches, that partition's records may be missing, replaced or reordered.
    LostRecords,
    /// A producer's records are deleted or lost, and a power loss destroys the brokers' state for it (ADR 14).
    ///
    /// If a leader keeps asking it to retry after the cluster has converged, C11 waits for another minute.
    LostProducerState,
    /// A mistake affects a table's writes: one reaches the wrong bucket, is lost with the bucket, or comes from a clone.
    ///
    /// Only TABLE-6 holds for that table.
    DivergedTable,
    /// A clone ends a transaction and uploads its marker, and all nodes restart before they have written a checkpoint.
    ///
    /// The cluster adopts that upload, so a replica may have its own marker there, with the same outcome. TIER-6
    /// does not apply to the clone's head, whose offsets the cluster has not written.
    AdoptedMarker,
    /// A batch's response is lost, and a replica that starts after the batch's upload is elected before the retry.
    ///
    /// If the bucket has the batch before that replica's local start, the retry may be rejected as out of order.
    RetryOfSkippedBatch,
    /// The latest checkpoint is lost, and three downloads of a manifest in a row are corrupt.
    ///
    /// The controller may take the bucket for an older copy. The operator then reclaims it, as the hold advises.
    UnreadableManifest,
    /// An object is lost, and a follower with its records lags behind its leader's local start.
    ///
    /// TIER-5 allows that follower to discard its whole log, if it restarts exactly there.
    DiscardedLaggingLog,
    /// A power loss undoes or precedes the deletion of a removed replica, and the remaining replicas lose records too.
    ///
    /// REPL-6 allows those records to be in a directory that the removed replica has renamed as stray. It may delete
    /// them if its removal was committed before its process exited.
    UndoneRemoval,
}

impl DoubleFault {
    /// Every double fault.
    pub const ALL: [Self; 15] = [
        Self::UnwrittenDeparture,
        Self::UnrepairedManifest,
        Self::RepairInOlderCopy,
        Self::LostMarker,
        Self::UndoneUntiering,
        Self::LostFirstSegments,
        Self::SameSkippedIds,
        Self::LostRecords,
        Self::LostProducerState,
        Self::DivergedTable,
        Self::AdoptedMarker,
        Self::RetryOfSkippedBatch,
        Self::UnreadableManifest,
        Self::DiscardedLaggingLog,
        Self::UndoneRemoval,
    ];

    /// Whether a plan has the features that this double fault needs.
    fn is_possible_in(self, plan: &Plan) -> bool {
        let has_mistake = plan.remote.as_ref().is_some_and(|it| it.operator.mistake.is_some());
        let has_restore = plan.remote.as_ref().is_some_and(|it| it.disaster.is_some());
        match self {
            Self::UnwrittenDeparture | Self::LostProducerState => true,
            Self::UnrepairedManifest
            | Self::RepairInOlderCopy
            | Self::AdoptedMarker
            | Self::UnreadableManifest
            | Self::DiscardedLaggingLog => has_mistake,
            Self::LostMarker | Self::LostFirstSegments | Self::LostRecords => plan.is_lossy(),
            Self::UndoneRemoval => plan.cuts_power,
            Self::UndoneUntiering | Self::RetryOfSkippedBatch => plan.remote.is_some(),
            Self::SameSkippedIds => plan.registry.is_some() && (plan.link.is_some() || has_restore),
            Self::DivergedTable => plan.tables.is_some() && has_mistake,
        }
    }

    /// The percentage of those histories that may have it.
    fn percent_max(self) -> u64 {
        match self {
            Self::UnwrittenDeparture
            | Self::UnrepairedManifest
            | Self::RepairInOlderCopy
            | Self::AdoptedMarker
            | Self::RetryOfSkippedBatch
            | Self::UndoneRemoval
            | Self::DiscardedLaggingLog
            | Self::UnreadableManifest
            | Self::UndoneUntiering => 2,
            Self::LostMarker | Self::LostFirstSegments | Self::LostProducerState => 15,
            Self::SameSkippedIds => 20,
            Self::DivergedTable => 30,
            Self::LostRecords => 95,
        }
    }
}

/// The number of histories with each double fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DoubleFaultCounts {
    recognized: [u64; DoubleFault::ALL.len()],
    /// The histories that could have had it.
    possible: [u64; DoubleFault::ALL.len()],
}

impl DoubleFaultCounts {
    /// The counts with which a history begins.
    pub(super) fn new(plan: &Plan) -> Self {
        Self { possible: DoubleFault::ALL.map(|fault| fault.is_possible_in(plan).into()), ..Self::default() }
    }

    /// Describes a double fault that is too frequent, so that its allowance may hide a bug.
    pub fn find_excess(&self) -> Option<String> {
        DoubleFault::ALL.into_iter().find_map(|fault| {
            let (count, possible) = (self.of(fault), self.possible[fault as usize]);
            let bound = SLACK + possible * fault.percent_max() / 100;
            (bound < count).then(|| {
                format!(
                    "{fault:?} was recognized in {count} of {possible} histories, but the bound is {bound}"
                )
            })
        })
    }

    /// Records that this history has a double fault.
    pub(super) fn recognize(&mut self, fault: DoubleFault) {
        self.recognized[fault as usize] = 1;
    }

    /// Adds the double faults of another cluster in this history.
    pub(super) fn merge(&mut self, other: Self) {
        self.recognized = std::array::from_fn(|index| self.recognized[index].max(other.recognized[index]));
    }

    /// The count for one double fault.
    pub fn of(&self, fault: DoubleFault) -> u64 {
        self.recognized[fault as usize]
    }
}

impl AddAssign for DoubleFaultCounts {
    fn add_assign(&mut self, other: Self) {
        for index in 0..DoubleFault::ALL.len() {
            self.recognized[index] += other.recognized[index];
            self.possible[index] += other.possible[index];
        }
    }
}

impl fmt::Display for DoubleFaultCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |fault| format!("{fault:?} {} of {}", self.of(fault), self.possible[fault as usize]);
        f.write_str(&DoubleFault::ALL.map(describe).join(", "))
    }
}

/// The members that have sent `LeaveGroup`, each with the epoch of a coordinator that could not write its departure.
pub(super) type Departures = BTreeMap<String, Option<LeaderEpoch>>;

fn offsets_partition(image: &MetadataImage) -> Option<&PartitionImage> {
    Some(image.topic(OFFSETS_TOPIC)?.partition(PartitionIndex(0))?)
}

impl World {
    /// Notes whether the coordinator can write when a `LeaveGroup` request reaches it.
    pub(super) fn observe_departure(&mut self, node: usize, frame: &Bytes) -> Option<()> {
        let body = frame.slice(FRAME_LENGTH_BYTES..);
        let mut reader = Reader::new(&body);
        let header = RequestHeader::decode(&mut reader).ok().filter(|it| it.api_key == ApiKey::LeaveGroup)?;
        let member = decode_request::<LeaveGroupRequest>(&mut reader, &header).ok()?.members.pop()?.member_id;
        let node = &self.nodes[node];
        let process = node.process.as_ref()?;
        let image = process.handle.image();
        let state = offsets_partition(&image).filter(|state| state.leader == Some(node.id))?;
        let log = process
            .logs
            .get(&TopicPartition { topic: OFFSETS_TOPIC.into(), partition: PartitionIndex(0) })?;
        let is_retry = self.departures.contains_key(&member);
        let cannot_write = state.isr.len() < self.plan.min_insync.unsigned_abs().into()
            || 0 < node.full_until_ms
            || node.outage.is_some()
            || node.is_stopping
            || is_retry && log.high_watermark() < log.log_end_offset();
        let unwritten_in = self.departures.entry(member).or_default();
        *unwritten_in = unwritten_in.or(cannot_write.then_some(state.leader_epoch));
        Some(())
    }

    /// Whether the group still has a member whose departure an earlier coordinator could not write.
    pub(super) fn has_unwritten_departure(&mut self) -> bool {
        let image = self.newest_image();
        let Some((state, leader)) =
            image.as_deref().and_then(offsets_partition).and_then(|it| Some((it, it.leader?)))
        else {
            return false;
        };
        let request = DescribeGroupsRequest { groups: vec![GROUP.to_owned()], ..Default::default() };
        let response: Option<DescribeGroupsResponse> =
            read(&self.submit(Some(position(leader)), 5, &request), 5);
        response.iter().flat_map(|it| &it.groups).flat_map(|group| &group.members).any(|member| {
            self.departures
                .get(&member.member_id)
                .copied()
                .flatten()
                .is_some_and(|it| it < state.leader_epoch)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Options;

    /// The verdict on a run of mixed seeds in which the first `count` histories that can have a double fault have it.
    fn excess(fault: DoubleFault, count: u64, seed_count: u64) -> Option<String> {
        let mut total = DoubleFaultCounts::default();
        for seed in 0..seed_count {
            let (plan, _) = Plan::of_seed(seed, Options { mixed: true, ..Options::default() });
            let mut counts = DoubleFaultCounts::new(&plan);
            if fault.is_possible_in(&plan) && total.of(fault) < count {
                counts.recognize(fault);
            }
            total += counts;
        }
        total.find_excess()
    }

    #[test]
    fn double_fault_in_every_possible_history_fails_a_long_run_but_not_a_short_one() {
        for fault in DoubleFault::ALL {
            assert_eq!(excess(fault, u64::MAX, 6), None);
            assert!(
                excess(fault, u64::MAX, 3_000).is_some_and(|it| it.starts_with(&format!("{fault:?} "))),
                "{fault:?}"
            );
        }
    }

    #[test]
    fn measured_counts_pass_and_three_times_as_many_fail() {
        assert_eq!(excess(DoubleFault::SameSkippedIds, 43, 3_000), None);
        assert!(excess(DoubleFault::SameSkippedIds, 3 * 43, 3_000).is_some());
    }
}

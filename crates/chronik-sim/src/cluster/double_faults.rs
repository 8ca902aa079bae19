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
use super::world::World;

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
    /// A link copies a compacted partition again, and a follower that still has the earlier copy is elected.
    ///
    /// REPL-2 allows an in-sync replica that was truncated to lag.
    EarlierCopyLeads,
    /// A node is killed, and loses a log's newest segment before a checkpoint has listed it.
    ///
    /// If recovery finds no trace of the segment, or the node knows only its checkpointed part and leads, the history
    /// ends, because committed records may be lost.
    ShortenedAfterKill,
    /// Committed records may be lost, and a partition ends up starting after segments that a power loss has destroyed.
    ///
    /// A replica's recovery must have reported them as lost.
    LostFirstSegments,
    /// The registry has skipped ids, and a restored or promoted cluster lacks even the record of that skip.
    ///
    /// An id that the earlier cluster assigned after the skip may name another schema.
    SameSkippedIds,
}

impl DoubleFault {
    /// Every double fault.
    pub const ALL: [Self; 8] = [
        Self::UnwrittenDeparture,
        Self::UnrepairedManifest,
        Self::RepairInOlderCopy,
        Self::LostMarker,
        Self::EarlierCopyLeads,
        Self::ShortenedAfterKill,
        Self::LostFirstSegments,
        Self::SameSkippedIds,
    ];
}

/// The number of histories with each double fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DoubleFaultCounts([u64; DoubleFault::ALL.len()]);

impl DoubleFaultCounts {
    /// Records that this history has a double fault.
    pub(super) fn recognize(&mut self, fault: DoubleFault) {
        self.0[fault as usize] = 1;
    }

    /// Adds the double faults of another cluster in this history.
    pub(super) fn merge(&mut self, other: Self) {
        self.0 = std::array::from_fn(|index| self.0[index].max(other.0[index]));
    }

    /// The count for one double fault.
    pub fn of(&self, fault: DoubleFault) -> u64 {
        self.0[fault as usize]
    }
}

impl AddAssign for DoubleFaultCounts {
    fn add_assign(&mut self, other: Self) {
        for (count, more) in self.0.iter_mut().zip(other.0) {
            *count += more;
        }
    }
}

impl fmt::Display for DoubleFaultCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&DoubleFault::ALL.map(|fault| format!("{fault:?} {}", self.of(fault))).join(", "))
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

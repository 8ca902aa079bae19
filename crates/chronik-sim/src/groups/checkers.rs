//! The invariant checkers. They decode the committed log with the generated codec, independently of the coordinator's
//! reader.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chronik_coordinator::Record;
use chronik_protocol::messages::{
    GroupMetadataKey, GroupMetadataValue, JoinGroupResponse, Message, OffsetCommitKey, OffsetCommitValue,
};
use chronik_protocol::wire::Reader;

/// The reason that decoding the log cannot fail.
const READABLE: &str = "the coordinator's records match Kafka's schemas";

/// Everything that the committed log has ever contained.
#[derive(Default)]
pub(super) struct CommittedLog {
    /// Group, partition, offset.
    offsets: BTreeSet<(String, i32, i64)>,
    /// Each member's assignment, by group and generation.
    assignments: BTreeMap<(String, i32), BTreeMap<String, Bytes>>,
    /// The highest generation of each existing group.
    last_generations: BTreeMap<String, i32>,
    /// The number of times each group was deleted.
    deletions: BTreeMap<String, u32>,
}

impl CommittedLog {
    pub(super) fn add(&mut self, record: &Record) {
        let mut key = Reader::new(&record.key);
        let key_type = key.i16().expect(READABLE);
        let mut value = record.value.as_ref().map(Reader::new);
        let version = value.as_mut().map(|value| value.i16().expect(READABLE));
        match (key_type, value.as_mut().zip(version)) {
            (1, Some((value, version))) => {
                let key = OffsetCommitKey::decode(&mut key, 0).expect(READABLE);
                let value = OffsetCommitValue::decode(value, version).expect(READABLE);
                self.offsets.insert((key.group, key.partition, value.offset));
            }
            (2, Some((value, version))) => {
                let key = GroupMetadataKey::decode(&mut key, 0).expect(READABLE);
                let value = GroupMetadataValue::decode(value, version).expect(READABLE);
                let members =
                    value.members.into_iter().map(|member| (member.member_id, member.assignment)).collect();
                let last = self.last_generations.entry(key.group.clone()).or_insert(-1);
                *last = value.generation.max(*last);
                self.assignments.insert((key.group, value.generation), members);
            }
            (2, None) => {
                let key = GroupMetadataKey::decode(&mut key, 0).expect(READABLE);
                self.last_generations.remove(&key.group);
                *self.deletions.entry(key.group).or_default() += 1;
            }
            (1, None) => {}
            (other, _) => panic!("the coordinator wrote a key of type {other}"),
        }
    }

    /// The number of times the group was deleted. Its generations restart at 1 each time.
    pub(super) fn deletions(&self, group: &str) -> u32 {
        self.deletions.get(group).copied().unwrap_or(0)
    }

    /// The highest generation in the log since the group's last deletion, or -1 if there is none.
    pub(super) fn last_generation(&self, group: &str) -> i32 {
        self.last_generations.get(group).copied().unwrap_or(-1)
    }

    /// Checks that an acknowledged offset commit is in the log.
    pub(super) fn check_offset(&self, group: &str, partition: i32, offset: i64) -> Result<(), String> {
        if self.offsets.contains(&(group.to_owned(), partition, offset)) {
            return Ok(());
        }
        Err(format!("GROUP-1: {group}-{partition}: offset {offset} was acknowledged, but is not in the log"))
    }

    /// Checks that an assignment returned to a member is in the log.
    pub(super) fn check_assignment(
        &self,
        group: &str,
        generation: i32,
        member: &str,
        assignment: &Bytes,
    ) -> Result<(), String> {
        let written = self.assignments.get(&(group.to_owned(), generation));
        if written.and_then(|members| members.get(member)) == Some(assignment) {
            return Ok(());
        }
        Err(format!(
            "GROUP-1: {group}: the assignment of {member} in generation {generation} is not in the log"
        ))
    }
}

/// Checks that a partition has one owner per generation.
#[derive(Default)]
pub(super) struct Owners {
    /// The owner's instance id or member id, by group, deletion count, generation and partition.
    owners: BTreeMap<(String, u32, i32, u8), String>,
}

impl Owners {
    pub(super) fn check(
        &mut self,
        group: &str,
        deletions: u32,
        generation: i32,
        owner: &str,
        assignment: &Bytes,
    ) -> Result<(), String> {
        for partition in assignment {
            let key = (group.to_owned(), deletions, generation, *partition);
            let first = self.owners.entry(key).or_insert_with(|| owner.to_owned());
            if first != owner {
                return Err(format!(
                    "OWNER: {group}: partition {partition} of generation {generation} belongs to {first} and {owner}"
                ));
            }
        }
        Ok(())
    }
}

/// The coordinator incarnation, the group's deletion count, the group and the generation.
type Generation = (u64, u32, String, i32);

/// Checks that all members of a generation receive the same leader and protocol. A new coordinator may restart a
/// generation that the previous one did not complete.
#[derive(Default)]
pub(super) struct Generations {
    returned: BTreeMap<Generation, (String, Option<String>)>,
    /// The groups in which a static member may have been replaced.
    replaced: BTreeSet<String>,
}

impl Generations {
    /// Records that a new member may have replaced a static member of the group.
    pub(super) fn replaced(&mut self, group: &str) {
        self.replaced.insert(group.to_owned());
    }

    pub(super) fn check(
        &mut self,
        incarnation: u64,
        deletions: u32,
        group: &str,
        response: &JoinGroupResponse,
    ) -> Result<(), String> {
        // A static leader's member id can change within a generation, so compare only the protocol then.
        let leader = if self.replaced.contains(group) { String::new() } else { response.leader.clone() };
        let returned = (leader, response.protocol_name.clone());
        let key = (incarnation, deletions, group.to_owned(), response.generation_id);
        let first = self.returned.entry(key).or_insert_with(|| returned.clone());
        let differs =
            first.1 != returned.1 || (!returned.0.is_empty() && !first.0.is_empty() && first.0 != returned.0);
        if differs {
            return Err(format!(
                "GENERATION: {group}: members of generation {} received {first:?} and {returned:?}",
                response.generation_id
            ));
        }
        Ok(())
    }
}

/// Checks that the generations in `JoinGroup` responses never decrease. A new coordinator may restart a generation only
/// if it did not reach the log.
#[derive(Default)]
pub(super) struct GenerationOrder {
    /// The highest generation, by coordinator incarnation, deletion count and group.
    returned: BTreeMap<(u64, u32, String), i32>,
}

impl GenerationOrder {
    pub(super) fn check(
        &mut self,
        incarnation: u64,
        deletions: u32,
        group: &str,
        generation: i32,
        last_in_log: i32,
    ) -> Result<(), String> {
        let last = self.returned.entry((incarnation, deletions, group.to_owned())).or_insert(last_in_log);
        *last = last_in_log.max(*last);
        if generation < *last {
            return Err(format!("GROWTH: {group}: generation {generation} was returned after {last}"));
        }
        *last = generation;
        Ok(())
    }
}

/// Checks that fetched offsets never decrease.
#[derive(Default)]
pub(super) struct FetchedOffsets {
    offsets: BTreeMap<(String, i32), i64>,
}

impl FetchedOffsets {
    pub(super) fn check(&mut self, group: &str, partition: i32, offset: i64) -> Result<(), String> {
        let last = self.offsets.entry((group.to_owned(), partition)).or_insert(-1);
        if offset < *last {
            return Err(format!(
                "GROUP-2: {group}-{partition}: the offset decreased from {last} to {offset}"
            ));
        }
        *last = offset;
        Ok(())
    }

    /// Forgets a group whose offsets were deleted on request.
    pub(super) fn forget(&mut self, group: &str) {
        self.offsets.retain(|(of, _), _| of != group);
    }
}
